//! Generates the nftables rules for a container's network namespace. They load balance connections to service virtual
//! IPs (VIPs), and redirect DNS queries to Swarmlite.

use super::host_address::{self, HostAddress};
use super::script::{NftScript, nat_chains, write_random_choice};
use super::{Flow, Rules, protocol_number};
use crate::DesiredNetworks;
use model::{NetworkId, PackedEndpoint, Protocol};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// One container's rules: the backends of each reachable VIP, the DNS redirection, and the host name's address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VipRules {
    services: BTreeMap<IpAddr, Arc<Backends>>,
    dns: Option<DnsRedirect>,
    host: Option<HostAddress>,
}

/// The ports of Swarmlite's DNS server inside a container. Queries to the Docker engine's resolver are redirected to
/// these ports. The redirection also works in standalone containers, which are not configured to use the network's DNS
/// server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsRedirect {
    /// The UDP port.
    pub udp: u16,
    /// The TCP port.
    pub tcp: u16,
}

/// The containers behind a VIP, as sorted addresses of the VIP's family.
#[derive(Debug, Default, PartialEq, Eq)]
struct Backends {
    /// The containers that receive new connections. If there are none, connections are refused.
    ready: Vec<IpAddr>,
    /// The containers that only keep their existing connections.
    draining: Vec<IpAddr>,
}

/// The nftables keywords of an address family.
#[derive(Debug, Clone, Copy)]
struct Family {
    table: &'static str,
    address: &'static str,
    contains: fn(&IpAddr) -> bool,
}

const FAMILIES: [Family; 2] = [
    Family { table: "ip", address: "ipv4_addr", contains: IpAddr::is_ipv4 },
    Family { table: "ip6", address: "ipv6_addr", contains: IpAddr::is_ipv6 },
];

/// Computes the rules for a container on these networks.
pub fn vip_rules<'a>(desired: &DesiredNetworks, networks: impl IntoIterator<Item = &'a NetworkId>) -> VipRules {
    let mut found = VipRules::default();
    for network in networks {
        let services = desired.services_on(network).filter(|service| !service.addresses.is_empty());
        let mut by_service: BTreeMap<_, (_, Vec<_>)> =
            services.map(|service| (&service.service, (&service.addresses, Vec::new()))).collect();
        for endpoint in desired.endpoints_on(network) {
            if let Some((_, endpoints)) = by_service.get_mut(&endpoint.service) {
                endpoints.push(endpoint);
            }
        }
        for (addresses, endpoints) in by_service.values() {
            found
                .services
                .extend(addresses.iter().map(|address| (*address, Arc::new(Backends::of(*address, endpoints)))));
        }
    }
    found
}

// === impl VipRules ===

impl VipRules {
    /// Adds the rules of another network.
    pub fn extend(&mut self, other: &VipRules) {
        self.services.extend(other.services.iter().map(|(address, backends)| (*address, backends.clone())));
    }

    /// Redirects the container's DNS queries to these ports. With `None`, the engine's resolver answers the queries.
    pub fn set_dns_redirect(&mut self, dns: Option<DnsRedirect>) {
        self.dns = dns;
    }

    /// Sets the address that receives the published traffic for which no other socket listens.
    pub fn set_host_address(&mut self, host: Option<HostAddress>) {
        self.host = host;
    }

    /// Drops the optional rule that asks most of the kernel. Returns false if there is none left.
    pub(crate) fn drop_optional_rule(&mut self) -> bool {
        match &mut self.host {
            Some(host) if host.forwards_udp => host.forwards_udp = false,
            host => return host.take().is_some(),
        }
        true
    }

    #[cfg(test)]
    pub(crate) fn has_host_address(&self) -> bool {
        self.host.is_some()
    }
}

impl DnsRedirect {
    /// The address of the engine's resolver in every container.
    pub const ENGINE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
    /// Queries from this source address bypass the redirection and reach the engine.
    pub const ENGINE_QUERY_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);

    /// Returns true if `flow` is a conntrack entry for UDP queries that the container's previous DNS server answered.
    /// Such a flow must be deleted. Otherwise, a client that reuses its socket would keep sending to that server's
    /// closed port. An unanswered flow is kept, because its answer may still arrive.
    fn supersedes(self, flow: &Flow) -> bool {
        flow.protocol == protocol_number(Protocol::Udp)
            && flow.has_reply
            && flow.destination == (Self::ENGINE, 53).into()
            && flow.source.ip() != Self::ENGINE_QUERY_SOURCE
            && flow.backend.port() != self.udp
    }

    fn write(self, text: &mut String) {
        let (engine, ours) = (Self::ENGINE, Self::ENGINE_QUERY_SOURCE);
        let rule = |(protocol, port): (&str, u16)| {
            format!("ip saddr != {ours} ip daddr {engine} {protocol} dport 53 dnat to {engine}:{port}")
        };
        let chains = nat_chains("ask", "output", -105, &[("udp", self.udp), ("tcp", self.tcp)].map(rule).join("\n  "));
        let _ = writeln!(text, "table ip swarmlite_names {{\n{chains}}}");
    }
}

impl Rules for VipRules {
    fn full_script(&self) -> NftScript {
        let mut text = String::from("table ip swarmlite_names\ndelete table ip swarmlite_names\n");
        self.dns.iter().for_each(|dns| dns.write(&mut text));
        host_address::write(&mut text, self.host.as_ref());
        for family in FAMILIES {
            let Family { table, address, .. } = family;
            // Declare the table first, because deleting a missing table is an error.
            let _ = writeln!(text, "table {table} swarmlite\ndelete table {table} swarmlite");
            if !self.services.keys().any(family.contains) {
                continue;
            }
            let rule = format!("{table} daddr vmap @services");
            let balance = nat_chains("balance", "output", -105, &rule);
            // Also balance the traffic that the container forwards, for example from a VPN or from nested containers.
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
  meta l4proto tcp reject with tcp reset
  reject
 }}
 chain refuse_own {{
  type filter hook output priority 0; policy accept;
  {table} daddr @virtual jump refuse
 }}
 chain refuse_passing {{
  type filter hook forward priority 0; policy accept;
  {table} daddr @virtual jump refuse
 }}
}}
"
            );
            for (address, backends) in self.services.iter().filter(|(address, _)| (family.contains)(address)) {
                write_vip(&mut text, family, *address, backends);
            }
        }
        NftScript::new(text)
    }

    fn changes_from(&self, previous: &VipRules) -> Option<NftScript> {
        if self.dns != previous.dns || self.host != previous.host {
            return Some(self.full_script());
        }
        let mut text = String::new();
        for family in FAMILIES {
            let has_any = |rules: &VipRules| rules.services.keys().any(family.contains);
            if has_any(self) != has_any(previous) {
                return Some(self.full_script());
            }
            let table = family.table;
            for address in previous
                .services
                .keys()
                .filter(|address| (family.contains)(address) && !self.services.contains_key(address))
            {
                let chain = chain_name(*address);
                let _ = write!(
                    text,
                    "delete element {table} swarmlite services {{ {address} }}
delete element {table} swarmlite virtual {{ {address} }}
flush chain {table} swarmlite {chain}
delete chain {table} swarmlite {chain}
"
                );
            }
            for (address, backends) in self.services.iter().filter(|(address, _)| (family.contains)(address)) {
                match previous.services.get(address) {
                    None => write_vip(&mut text, family, *address, backends),
                    Some(before) if before.ready != backends.ready => {
                        let _ = writeln!(text, "flush chain {table} swarmlite {}", chain_name(*address));
                        write_dnat_rule(&mut text, family, *address, backends);
                    }
                    Some(_) => {}
                }
            }
        }
        (!text.is_empty()).then_some(NftScript::new(text))
    }

    fn forbids_more_than(&self, previous: &VipRules) -> bool {
        if self.dns.is_some() && self.dns != previous.dns {
            return true;
        }
        previous.services.iter().any(|(address, before)| match self.services.get(address) {
            Some(now) if Arc::ptr_eq(now, before) => false,
            Some(now) => {
                before.ready.iter().any(|backend| now.ready.binary_search(backend).is_err())
                    || before.draining.iter().any(|backend| !now.has(backend))
            }
            None => true,
        })
    }

    /// An established connection may continue while its backend is ready or draining. Other flows to a VIP, such as
    /// UDP, must go to a ready backend. Flows to a removed VIP or to a replaced DNS server are forbidden. Unrelated
    /// flows are allowed.
    fn allows(&self, before: Option<&VipRules>, flow: &Flow) -> bool {
        if self.dns.is_some_and(|dns| dns.supersedes(flow)) {
            return false;
        }
        match self.services.get(&flow.destination.ip()) {
            Some(backends) if flow.is_established() => backends.has(&flow.backend.ip()),
            Some(backends) => backends.ready.binary_search(&flow.backend.ip()).is_ok(),
            None => before.is_none_or(|before| !before.services.contains_key(&flow.destination.ip())),
        }
    }
}

/// Writes the chain and set elements for a new VIP.
fn write_vip(text: &mut String, family: Family, address: IpAddr, backends: &Backends) {
    let (table, chain) = (family.table, chain_name(address));
    let _ = writeln!(text, "add chain {table} swarmlite {chain}");
    write_dnat_rule(text, family, address, backends);
    let _ = writeln!(text, "add element {table} swarmlite virtual {{ {address} }}");
    let _ = writeln!(text, "add element {table} swarmlite services {{ {address} : goto {chain} }}");
}

/// Writes the DNAT rule in a VIP's chain. If no backend is ready, no rule is written: packets then keep the VIP as
/// their destination and are rejected.
fn write_dnat_rule(text: &mut String, family: Family, address: IpAddr, backends: &Backends) {
    if backends.ready.is_empty() {
        return;
    }
    let _ = write!(text, "add rule {} swarmlite {} dnat to ", family.table, chain_name(address));
    write_random_choice(text, &backends.ready);
    text.push('\n');
}

/// Returns the name of a VIP's chain: `to_` and the address in hexadecimal.
fn chain_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => format!("to_{:08x}", v4.to_bits()),
        IpAddr::V6(v6) => format!("to_{:032x}", v6.to_bits()),
    }
}

// === impl Backends ===

impl Backends {
    fn of(address: IpAddr, endpoints: &[&PackedEndpoint]) -> Backends {
        let (mut ready, mut others) = (Vec::new(), Vec::new());
        // While no task is healthy, tasks that await their health check receive the connections. The replicas of a
        // clustered application often become healthy only after they reach each other. A container that is not running
        // yet is excluded: the client's SYN would be lost, and retransmitted only after one second.
        let has_ready = endpoints.iter().any(|endpoint| endpoint.is_ready);
        for endpoint in endpoints {
            let is_target = if has_ready { endpoint.is_ready } else { endpoint.awaits_health_check };
            let of_family = endpoint.addresses().iter().filter(|other| other.is_ipv4() == address.is_ipv4());
            if is_target { &mut ready } else { &mut others }.extend(of_family.copied());
        }
        ready.sort_unstable();
        others.sort_unstable();
        Backends { ready, draining: others }
    }

    fn has(&self, address: &IpAddr) -> bool {
        self.ready.binary_search(address).is_ok() || self.draining.binary_search(address).is_ok()
    }
}
