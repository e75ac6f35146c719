//! Tracks a node's published ports, and generates their chains and set elements for the routing mesh's nftables table.
//!
//! The time to load the rules must stay linear in the number of ports. For anonymous (inline) nftables maps, the
//! kernel's load time is quadratic in the number of maps. To keep that number low, a service normally gets plain rules
//! without such maps. It gets maps only if it has more than [`MAX_PLAIN_RULES`] ports or backends.

use super::script::{elements, write_random_choice};
use ipnet::IpNet;
use model::{PortConfig, Protocol};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;

/// A service with at most this many ports and backends gets a chain per port, with a rule per backend.
const MAX_PLAIN_RULES: usize = 8;

/// A protocol and a published port number.
pub(super) type Port = (Protocol, u16);

/// The ready containers behind a service's ports. Both lists are sorted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Backends {
    /// The containers that receive new connections.
    pub(super) active: Arc<[Ipv4Addr]>,
    /// The containers that keep their UDP flows but receive no new connections. While a service prefers local
    /// containers, its containers on other nodes are listed here.
    pub(super) standby: Vec<Ipv4Addr>,
}

/// The containers that a published port forwards to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Upstream {
    /// Their addresses: sorted, and never empty.
    pub addresses: Arc<[Ipv4Addr]>,
    /// Their port.
    pub port: u16,
    /// The clients that may reach them.
    pub sources: Sources,
}

/// The source addresses that may use a port. Empty means all.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sources(Arc<[IpNet]>);

/// The sources of each restricted port. A port without backends is included, because it can still have connections to
/// containers that are not ready.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Restrictions(BTreeMap<Port, Sources>);

/// The published ports that have at least one backend.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PortTable {
    ports: BTreeMap<Port, Entry>,
    /// Each chain is named after its lowest port.
    chains: BTreeMap<Port, Chain>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    chain: Port,
    target: u16,
    /// The host addresses that the port is bound to. Empty means all addresses.
    host_ips: Vec<IpAddr>,
}

/// Ports of one protocol that share their backends and sources.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Chain {
    backends: Arc<Backends>,
    sources: Sources,
    /// Target ports by published port.
    targets: BTreeMap<u16, u16>,
}

/// An element of an nftables verdict map, which sends a port's packets to its chain. It holds the bound IPv4 address
/// (`None` for all addresses), the port, and the port that the chain is named after.
type Element = (Option<Ipv4Addr>, Port, Port);

// === impl Sources ===

impl Sources {
    /// Whether this client may use the port.
    pub(crate) fn allows(&self, client: IpAddr) -> bool {
        !self.is_restricted() || self.0.iter().any(|source| source.contains(&client))
    }

    /// Whether any IPv6 client may use the port.
    pub(crate) fn allows_ipv6(&self) -> bool {
        !self.is_restricted() || self.0.iter().any(|source| source.addr().is_ipv6())
    }

    fn is_restricted(&self) -> bool {
        !self.0.is_empty()
    }
}

// === impl Restrictions ===

impl Restrictions {
    pub(super) fn of<'a>(ports: impl Iterator<Item = &'a PortConfig>) -> Restrictions {
        let entry = |port: &PortConfig| Some((port.fixed()?, Sources(port.allow_from.as_slice().into())));
        Restrictions(ports.filter(|port| !port.allow_from.is_empty()).filter_map(entry).collect::<BTreeMap<_, _>>())
    }

    /// Whether the port is restricted to sources other than this client.
    pub(crate) fn excludes(&self, port: Port, client: IpAddr) -> bool {
        self.0.get(&port).is_some_and(|sources| !sources.allows(client))
    }

    /// Whether a port may exclude a client that it did not exclude before.
    pub(super) fn may_exclude_more_than(&self, previous: &Restrictions) -> bool {
        self.0.iter().any(|(port, sources)| previous.0.get(port) != Some(sources))
    }
}

// === impl Entry ===

impl Entry {
    /// The IPv4 addresses that the port is open on; `None` stands for all.
    fn ipv4(&self) -> impl Iterator<Item = Option<Ipv4Addr>> {
        let bound = self.host_ips.iter().filter_map(|address| match address {
            IpAddr::V4(v4) => Some(Some(*v4).filter(|v4| !v4.is_unspecified())),
            IpAddr::V6(_) => None,
        });
        bound.chain(self.host_ips.is_empty().then_some(None))
    }

    /// The IPv6 addresses that the port is open on.
    fn ipv6(&self) -> impl Iterator<Item = Ipv6Addr> {
        let bound = self.host_ips.iter().filter_map(|ip| if let IpAddr::V6(v6) = ip { Some(*v6) } else { None });
        bound.chain(self.host_ips.is_empty().then_some(Ipv6Addr::UNSPECIFIED))
    }
}

// === impl PortTable ===

impl PortTable {
    /// Adds the ports of one service or container. A port that is already in the table keeps its backends.
    ///
    /// `restrictions` also apply to a host-mode port, which an old task keeps while its service moves to ingress mode.
    pub(super) fn add<'a>(
        &mut self,
        ports: impl IntoIterator<Item = &'a PortConfig>,
        backends: Backends,
        restrictions: &Restrictions,
    ) {
        if backends.active.is_empty() {
            return;
        }
        let ports = ports.into_iter().filter_map(|port| Some((port.fixed()?, port)));
        let ports: BTreeMap<Port, &PortConfig> = ports.filter(|(key, _)| !self.ports.contains_key(key)).collect();
        let shares_chains = ports.len().max(backends.active.len()) > MAX_PLAIN_RULES;
        let (backends, mut lowest) = (Arc::new(backends), BTreeMap::new());
        for (key, port) in ports {
            let sources = restrictions.0.get(&key);
            let chain = if shares_chains { *lowest.entry((port.protocol, sources)).or_insert(key) } else { key };
            let new = || Chain {
                backends: Arc::clone(&backends),
                sources: sources.cloned().unwrap_or_default(),
                targets: BTreeMap::new(),
            };
            self.chains.entry(chain).or_insert_with(new).targets.insert(port.published_port, port.target_port);
            self.ports.insert(key, Entry { chain, target: port.target_port, host_ips: port.host_ips.clone() });
        }
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = Port> {
        self.ports.keys().copied()
    }

    /// Returns the containers that receive a port's new connections.
    pub(super) fn upstream(&self, port: Port) -> Option<Upstream> {
        let entry = self.ports.get(&port)?;
        let sources = self.chains[&entry.chain].sources.clone();
        Some(Upstream { addresses: Arc::clone(&self.backends(entry).active), port: entry.target, sources })
    }

    /// Returns the IPv6 addresses that a port is open on.
    pub(super) fn ipv6_addresses(&self, port: Port) -> impl Iterator<Item = Ipv6Addr> {
        self.ports.get(&port).into_iter().flat_map(Entry::ipv6)
    }

    fn backends(&self, entry: &Entry) -> &Backends {
        &self.chains[&entry.chain].backends
    }

    /// Whether the rules translate connections to this address and port.
    pub(super) fn is_open(&self, protocol: Protocol, at: SocketAddrV4) -> bool {
        let entry = self.ports.get(&(protocol, at.port()));
        entry.is_some_and(|entry| entry.ipv4().any(|address| address.is_none_or(|address| address == *at.ip())))
    }

    /// Returns true if a flow to `published` may still be forwarded to `container`. This check is for UDP and other
    /// flows without an established connection.
    pub(super) fn forwards(&self, protocol: Protocol, published: SocketAddrV4, container: SocketAddrV4) -> bool {
        let is_backend = |entry: &Entry| entry.target == container.port() && self.backends(entry).has(container.ip());
        self.is_open(protocol, published) && self.ports.get(&(protocol, published.port())).is_some_and(is_backend)
    }

    /// Whether tracked UDP flows may be stale: a port was opened, closed or rebound, or lost a backend.
    pub(super) fn invalidates_udp_flows(&self, previous: &PortTable) -> bool {
        let is_udp = |(port, _): &(&Port, &Entry)| port.0 == Protocol::Udp;
        if !self.ports.iter().filter(is_udp).map(|p| p.0).eq(previous.ports.iter().filter(is_udp).map(|p| p.0)) {
            return true;
        }
        let mut compared = BTreeSet::new();
        self.ports.iter().filter(is_udp).any(|(port, now)| {
            let before = &previous.ports[port];
            let (old, new) = (previous.backends(before), self.backends(now));
            (before.target, &before.host_ips) != (now.target, &now.host_ips)
                || compared.insert((before.chain, now.chain))
                    && !old.active.iter().chain(&old.standby).all(|address| new.has(address))
        })
    }

    /// Writes the commands that turn `previous` into this table. `marking` holds the nftables statements to insert
    /// before each `dnat` statement.
    pub(super) fn write_changes(&self, previous: &PortTable, marking: &str, text: &mut String) {
        let (before, now) = (previous.elements(), self.elements());
        write_elements(text, "delete", before.difference(&now));
        for (name, old) in previous.chains.iter().filter(|(name, _)| !self.chains.contains_key(name)) {
            write_chain_removal(&chain_name(name), text);
            old.write_filter_removal(name, text);
        }
        for (name, chain) in &self.chains {
            let old = previous.chains.get(name);
            let verb = match old {
                None => "add",
                Some(old) if old.has_same_rules(chain) => continue,
                Some(_) => "flush",
            };
            let _ = writeln!(text, "{verb} chain ip swarmlite_mesh {}", chain_name(name));
            if let Some(old) = old {
                old.write_filter_removal(name, text);
            }
            chain.write_filter(name, text);
            chain.write_rules(name, marking, text);
        }
        write_elements(text, "add", now.difference(&before));
    }

    fn elements(&self) -> BTreeSet<Element> {
        self.ports.iter().flat_map(|(port, entry)| entry.ipv4().map(|address| (address, *port, entry.chain))).collect()
    }
}

// === impl Backends, Chain ===

impl Backends {
    fn has(&self, address: &Ipv4Addr) -> bool {
        self.active.binary_search(address).is_ok() || self.standby.binary_search(address).is_ok()
    }
}

impl Chain {
    fn has_same_rules(&self, other: &Chain) -> bool {
        self.backends.active == other.backends.active && self.targets == other.targets && self.sources == other.sources
    }

    /// Writes the first rule of a restricted chain: a jump to a chain that drops all other sources. The filter is on
    /// the only path to the `dnat` rules, so removing the table closes the port instead of opening it.
    fn write_filter(&self, name: &Port, text: &mut String) {
        if !self.sources.is_restricted() {
            return;
        }
        let filter = filter_name(name);
        let _ = writeln!(text, "add chain ip swarmlite_mesh {filter}");
        for source in self.sources.0.iter().filter(|source| source.addr().is_ipv4()) {
            let _ = writeln!(text, "add rule ip swarmlite_mesh {filter} ip saddr {source} return");
        }
        let _ = writeln!(text, "add rule ip swarmlite_mesh {filter} drop");
        let _ = writeln!(text, "add rule ip swarmlite_mesh {} jump {filter}", chain_name(name));
    }

    /// Removes the chain that [`Chain::write_filter`] added. The jump to it must be gone.
    fn write_filter_removal(&self, name: &Port, text: &mut String) {
        if self.sources.is_restricted() {
            write_chain_removal(&filter_name(name), text);
        }
    }

    fn write_rules(&self, name: &Port, marking: &str, text: &mut String) {
        let (protocol, backends) = (name.0.as_str(), &self.backends.active);
        let rule = format!("add rule ip swarmlite_mesh {} meta l4proto {protocol}", chain_name(name));
        let target = match (self.targets.len(), self.targets.first_key_value()) {
            (1, Some((_, target))) => format!(" : {target}"),
            _ if self.targets.iter().all(|(published, target)| published == target) => String::new(),
            _ => {
                let pairs: Vec<String> = self.targets.iter().map(|(from, to)| format!("{from} : {to}")).collect();
                format!(" : {protocol} dport map {{ {} }}", pairs.join(", "))
            }
        };
        if self.targets.len() > 1 || backends.len() > MAX_PLAIN_RULES {
            let _ = write!(text, "{rule} {marking} dnat to ");
            write_random_choice(text, backends);
            let _ = writeln!(text, "{target}");
            return;
        }
        // Each rule takes 1/`left` of the connections that reach it, where `left` counts the remaining backends. With
        // three backends, the rules take a third, half of the rest, and all that remains, so the shares are equal.
        for (backend, left) in backends.iter().zip((1..=backends.len()).rev()) {
            let share = if left > 1 { format!(" numgen random mod {left} == 0") } else { String::new() };
            let _ = writeln!(text, "{rule}{share} {marking} dnat to {backend}{target}");
        }
    }
}

fn write_elements<'a>(text: &mut String, verb: &str, all: impl Iterator<Item = &'a Element>) {
    let (bound, unbound): (Vec<&Element>, Vec<&Element>) = all.partition(|(address, ..)| address.is_some());
    let key = |(address, (protocol, port), _): &Element| {
        let address = address.map(|address| format!("{address} . ")).unwrap_or_default();
        format!("{address}{} . {port}", protocol.as_str())
    };
    let with_verdict = |element: &Element| match verb {
        "add" => format!("{} : goto {}", key(element), chain_name(&element.2)),
        _ => key(element),
    };
    for (map, set, changed) in [("ports", "open", unbound), ("bound_ports", "bound_open", bound)] {
        elements(text, verb, map, changed.iter().copied().map(with_verdict));
        elements(text, verb, set, changed.iter().copied().map(key));
    }
}

fn write_chain_removal(name: &str, text: &mut String) {
    let _ = writeln!(text, "flush chain ip swarmlite_mesh {name}\ndelete chain ip swarmlite_mesh {name}");
}

fn filter_name(chain: &Port) -> String {
    format!("{}_sources", chain_name(chain))
}

fn chain_name((protocol, port): &Port) -> String {
    format!("{}_{port}", protocol.as_str())
}
