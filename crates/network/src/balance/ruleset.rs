//! What virtual addresses stand for, and the rules that say so.

use super::script::{Script, nat_chains, one_of};
use super::{Flow, Rules, number};
use crate::Wanted;
use model::{EndpointRecord, NetworkId, Protocol};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The virtual addresses that a container can connect to, and who shares the connections to each; and whom it asks for names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ruleset {
    services: BTreeMap<IpAddr, Arc<Backends>>,
    names: Option<DnsRedirect>,
}

/// Where a container's questions for names go before its engine answers them: to these ports of a server of ours in the container.
/// Tasks' engines are told of the network's name server; whoever starts a container by hand knows nothing of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsRedirect {
    /// For datagrams.
    pub udp: u16,
    /// For connections.
    pub tcp: u16,
}

/// The containers behind a virtual address, by their addresses of its family, sorted.
#[derive(Debug, Default, PartialEq, Eq)]
struct Backends {
    /// Those that new connections go to. When there is none they are refused.
    ready: Vec<IpAddr>,
    /// Those that keep the connections that they have.
    others: Vec<IpAddr>,
}

/// An address family's words.
#[derive(Debug, Clone, Copy)]
struct Family {
    table: &'static str,
    address: &'static str,
    is_it: fn(&IpAddr) -> bool,
}

const FAMILIES: [Family; 2] = [
    Family { table: "ip", address: "ipv4_addr", is_it: IpAddr::is_ipv4 },
    Family { table: "ip6", address: "ipv6_addr", is_it: IpAddr::is_ipv6 },
];

/// The rules for whoever is on these networks.
pub fn rules<'a>(wanted: &Wanted, networks: impl IntoIterator<Item = &'a NetworkId>) -> Ruleset {
    let mut found = Ruleset::default();
    for network in networks {
        let services = wanted.services_on(network).filter(|service| !service.addresses.is_empty());
        let mut behind: BTreeMap<_, (_, Vec<_>)> =
            services.map(|service| (&service.service, (&service.addresses, Vec::new()))).collect();
        for endpoint in wanted.endpoints_on(network) {
            if let Some((_, endpoints)) = behind.get_mut(&endpoint.service) {
                endpoints.push(&**endpoint);
            }
        }
        for (addresses, endpoints) in behind.values() {
            found
                .services
                .extend(addresses.iter().map(|address| (*address, Arc::new(Backends::of(*address, endpoints)))));
        }
    }
    found
}

// === impl Ruleset ===

impl Ruleset {
    /// Adds the rules of another network.
    pub fn extend(&mut self, other: &Ruleset) {
        self.services.extend(other.services.iter().map(|(address, backends)| (*address, backends.clone())));
    }

    /// Has the container ask this server for names, or its engine again.
    pub fn redirect(&mut self, names: Option<DnsRedirect>) {
        self.names = names;
    }
}

impl DnsRedirect {
    /// Where engines answer in containers.
    pub const ENGINE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
    /// Questions from here are for the engine.
    pub const ASKING_ENGINE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);

    /// Returns true for a UDP flow that an earlier server answered. A resolver that reuses its socket would stay on that closed port.
    /// An unanswered flow is kept, because its answer may still arrive.
    fn supersedes(self, flow: &Flow) -> bool {
        flow.protocol == number(Protocol::Udp)
            && flow.is_answered
            && flow.to == (Self::ENGINE, 53).into()
            && flow.from.ip() != Self::ASKING_ENGINE
            && flow.at.port() != self.udp
    }

    fn write(self, text: &mut String) {
        let (engine, ours) = (Self::ENGINE, Self::ASKING_ENGINE);
        let rule = |(protocol, port): (&str, u16)| {
            format!("ip saddr != {ours} ip daddr {engine} {protocol} dport 53 dnat to {engine}:{port}")
        };
        let ask = nat_chains("ask", "output", -105, &[("udp", self.udp), ("tcp", self.tcp)].map(rule).join("\n  "));
        let _ = writeln!(text, "table ip swarmlite_names {{\n{ask}}}");
    }
}

impl Rules for Ruleset {
    fn whole(&self) -> Script {
        let mut text = String::from("table ip swarmlite_names\ndelete table ip swarmlite_names\n");
        self.names.iter().for_each(|names| names.write(&mut text));
        for family in FAMILIES {
            let Family { table, address, .. } = family;
            // To delete what is not there would be an error.
            let _ = writeln!(text, "table {table} swarmlite\ndelete table {table} swarmlite");
            if !self.services.keys().any(family.is_it) {
                continue;
            }
            let rule = format!("{table} daddr vmap @services");
            let balance = nat_chains("balance", "output", -105, &rule);
            // What passes through is a VPN's, say, or of containers within this one.
            let passing = nat_chains("balance_passing", "prerouting", -105, &rule);
            let _ = write!(
                text,
                "table {table} swarmlite {{
 set virtual {{
  type {address}
 }}
 map services {{
  type {address} : verdict
 }}
{balance}{passing} chain refuse {{
  {table} daddr @virtual meta l4proto tcp reject with tcp reset
  {table} daddr @virtual reject
 }}
 chain refuse_own {{
  type filter hook output priority 0; policy accept;
  jump refuse
 }}
 chain refuse_passing {{
  type filter hook forward priority 0; policy accept;
  jump refuse
 }}
}}
"
            );
            for (address, backends) in self.services.iter().filter(|(address, _)| (family.is_it)(address)) {
                add(&mut text, family, *address, backends);
            }
        }
        Script::new(text)
    }

    fn changes_from(&self, made: &Ruleset) -> Option<Script> {
        if self.names != made.names {
            return Some(self.whole());
        }
        let mut text = String::new();
        for family in FAMILIES {
            let has_any = |rules: &Ruleset| rules.services.keys().any(family.is_it);
            if has_any(self) != has_any(made) {
                return Some(self.whole());
            }
            let table = family.table;
            for address in
                made.services.keys().filter(|address| (family.is_it)(address) && !self.services.contains_key(address))
            {
                let chain = chain_of(*address);
                let _ = write!(
                    text,
                    "delete element {table} swarmlite services {{ {address} }}
delete element {table} swarmlite virtual {{ {address} }}
flush chain {table} swarmlite {chain}
delete chain {table} swarmlite {chain}
"
                );
            }
            for (address, backends) in self.services.iter().filter(|(address, _)| (family.is_it)(address)) {
                match made.services.get(address) {
                    None => add(&mut text, family, *address, backends),
                    Some(before) if before.ready != backends.ready => {
                        let _ = writeln!(text, "flush chain {table} swarmlite {}", chain_of(*address));
                        spread(&mut text, family, *address, backends);
                    }
                    Some(_) => {}
                }
            }
        }
        (!text.is_empty()).then_some(Script::new(text))
    }

    fn forbids_more_than(&self, made: &Ruleset) -> bool {
        if self.names.is_some() && self.names != made.names {
            return true;
        }
        made.services.iter().any(|(address, before)| match self.services.get(address) {
            Some(now) if Arc::ptr_eq(now, before) => false,
            Some(now) => {
                before.ready.iter().any(|backend| now.ready.binary_search(backend).is_err())
                    || before.others.iter().any(|backend| !now.has(backend))
            }
            None => true,
        })
    }

    /// A connection may go on while its container is behind the virtual address. What needs none, such as questions over UDP, goes
    /// to whoever is ready. All that is not to a virtual address is no business of ours.
    fn allows(&self, before: Option<&Ruleset>, flow: &Flow) -> bool {
        if self.names.is_some_and(|names| names.supersedes(flow)) {
            return false;
        }
        match self.services.get(&flow.to.ip()) {
            Some(backends) if flow.is_bound() => backends.has(&flow.at.ip()),
            Some(backends) => backends.ready.binary_search(&flow.at.ip()).is_ok(),
            None => before.is_none_or(|before| !before.services.contains_key(&flow.to.ip())),
        }
    }
}

/// A virtual address that was not there.
fn add(text: &mut String, family: Family, address: IpAddr, backends: &Backends) {
    let (table, chain) = (family.table, chain_of(address));
    let _ = writeln!(text, "add chain {table} swarmlite {chain}");
    spread(text, family, address, backends);
    let _ = writeln!(text, "add element {table} swarmlite virtual {{ {address} }}");
    let _ = writeln!(text, "add element {table} swarmlite services {{ {address} : goto {chain} }}");
}

/// The rule in an address's chain. Without one, packets keep the virtual address and are refused.
fn spread(text: &mut String, family: Family, address: IpAddr, backends: &Backends) {
    if backends.ready.is_empty() {
        return;
    }
    let _ = write!(text, "add rule {} swarmlite {} dnat to ", family.table, chain_of(address));
    one_of(text, &backends.ready);
    text.push('\n');
}

/// The chain of a virtual address: `to_` and the address in hexadecimal digits.
fn chain_of(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => format!("to_{:08x}", v4.to_bits()),
        IpAddr::V6(v6) => format!("to_{:032x}", v6.to_bits()),
    }
}

// === impl Backends ===

impl Backends {
    fn of(address: IpAddr, endpoints: &[&EndpointRecord]) -> Backends {
        let (mut ready, mut others) = (Vec::new(), Vec::new());
        // Cluster members often become healthy only after they reach each other, so starting tasks stand in while none is healthy.
        let has_ready = endpoints.iter().any(|endpoint| endpoint.is_ready);
        for endpoint in endpoints {
            let is_target = if has_ready { endpoint.is_ready } else { endpoint.is_starting };
            let of_family = endpoint.addresses.iter().filter(|other| other.is_ipv4() == address.is_ipv4());
            if is_target { &mut ready } else { &mut others }.extend(of_family.copied());
        }
        ready.sort_unstable();
        others.sort_unstable();
        Backends { ready, others }
    }

    fn has(&self, address: &IpAddr) -> bool {
        self.ready.binary_search(address).is_ok() || self.others.binary_search(address).is_ok()
    }
}
