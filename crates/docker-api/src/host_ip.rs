//! The label that binds published ports to node addresses, and its conversion to and from [`PortConfig::host_ips`].
//!
//! The value is a comma-separated list of `ADDRESS:PUBLISHED[/PROTOCOL]` entries. If the swarm chooses the published
//! port, the entry names the target port instead: `ADDRESS::TARGET[/PROTOCOL]`. Ports can be ranges.

use crate::{PortConfig, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The service label that binds published ports to node addresses.
pub const HOST_IP_LABEL: &str = labels::PUBLISH_HOST_IP;

/// The maximum number of addresses that one port can be bound to.
const HOST_IPS_MAX: usize = 16;
const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];
const ALL_ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

/// An entry of [`HOST_IP_LABEL`] that cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid entry {entry:?} in the service label {HOST_IP_LABEL}: {reason}")]
pub struct InvalidHostIp {
    entry: String,
    reason: String,
}

/// The protocol and port number by which the label identifies a port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PortKey {
    protocol: &'static str,
    /// Whether `number` is the target port. True if the spec leaves the published port for the swarm to choose.
    is_target: bool,
    number: u32,
}

/// Parses the address that a port is bound to. An IPv6 address may be in brackets.
///
/// # Errors
/// The text is not an address, or is a multicast or IPv6 link-local address.
pub fn parse_host_ip(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let invalid = |advice: &str| format!("invalid host IP `{text:.64}`: {advice}");
    let address: IpAddr = bare.parse().map_err(|_| invalid("use an IP address such as 127.0.0.1 or [::1]"))?;
    match address.to_canonical() {
        address if address.is_multicast() => Err(invalid("use a unicast address")),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Err(invalid("use an address that is not link-local")),
        address => Ok(address),
    }
}

/// Formats an address as it appears in front of `:PORT`.
pub fn host_prefix(address: IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

fn known_protocol(text: &str) -> Option<&'static str> {
    if text.is_empty() { Some("tcp") } else { PROTOCOLS.into_iter().find(|known| known.eq_ignore_ascii_case(text)) }
}

impl PortKey {
    fn of(port: &PortConfig) -> PortKey {
        // The API rejects a port with an unknown protocol.
        let protocol = known_protocol(&port.protocol).unwrap_or("tcp");
        let is_target = port.published_port == 0;
        PortKey { protocol, is_target, number: if is_target { port.target_port } else { port.published_port } }
    }
}

/// Returns an entry's address, and the first and last port of its range.
fn parse_entry(entry: &str) -> Result<(IpAddr, PortKey, u32), String> {
    let syntax = || "use ADDRESS:PUBLISHED[/PROTOCOL], such as 127.0.0.1:8080 or [::1]:5000-5010/udp".to_owned();
    let (rest, protocol) = entry.split_once('/').unwrap_or((entry, ""));
    let protocol = known_protocol(protocol).ok_or_else(syntax)?;
    let (address, ports) = rest.rsplit_once(':').ok_or_else(syntax)?;
    let (address, is_target) = address.strip_suffix(':').map_or((address, false), |address| (address, true));
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if first <= last => {
            Ok((parse_host_ip(address)?, PortKey { protocol, is_target, number: first.into() }, last.into()))
        }
        _ => Err(syntax()),
    }
}

/// Adds an entry's address to every port that the entry names. On an error, no port is changed.
fn apply_entry(entry: &str, addresses: &mut BTreeMap<PortKey, Vec<IpAddr>>) -> Result<(), String> {
    let (address, first, last) = parse_entry(entry)?;
    for number in first.number..=last {
        let protocol = first.protocol;
        match addresses.get(&PortKey { number, ..first }) {
            None if first.is_target => {
                return Err(format!(
                    "the service has no automatically assigned port for target port {number}/{protocol}; use \
                     ADDRESS:PUBLISHED for a fixed port, or remove the entry from the label"
                ));
            }
            None => {
                return Err(format!(
                    "the service does not publish port {number}/{protocol}; publish it, or remove the entry from the label"
                ));
            }
            Some(known) if known.len() >= HOST_IPS_MAX => {
                return Err(format!("port {number}/{protocol} can be bound to at most {HOST_IPS_MAX} addresses"));
            }
            Some(_) => {}
        }
    }
    addresses.range_mut(first..=PortKey { number: last, ..first }).for_each(|(_, known)| known.push(address));
    Ok(())
}

fn normalize(addresses: &mut Vec<IpAddr>) {
    addresses.sort();
    addresses.dedup();
    // A wildcard (`0.0.0.0` or `::`) covers all addresses of its IP family. Drop the specific addresses of that family,
    // because an engine cannot bind them in addition to the wildcard.
    for wildcard in ALL_ADDRESSES {
        if addresses.contains(&wildcard) {
            addresses.retain(|address| *address == wildcard || address.is_ipv4() != wildcard.is_ipv4());
        }
    }
    if *addresses == ALL_ADDRESSES {
        addresses.clear();
    }
}

/// Merges bound ports that differ only in their addresses.
fn merge_bound(ports: &mut Vec<PortConfig>) {
    let mut positions = BTreeMap::new();
    for port in std::mem::take(ports) {
        let mut at = ports.len();
        if !port.host_ips.is_empty() {
            at = *positions.entry((PortKey::of(&port), port.target_port, port.publish_mode.clone())).or_insert(at);
        }
        match ports.get_mut(at) {
            Some(first) => first.host_ips.extend(port.host_ips),
            None => ports.push(port),
        }
    }
}

impl ServiceSpec {
    /// Moves the entries of [`HOST_IP_LABEL`] into the `host_ips` of the ports.
    ///
    /// # Errors
    /// An entry is invalid, or refers to a port that the service does not publish. That entry and all later ones stay
    /// in the label. Skipping such an entry would be unsafe, because a port could end up open on all addresses.
    pub fn load_host_ips(&mut self) -> Result<(), InvalidHostIp> {
        let Some(label) = self.labels.remove(HOST_IP_LABEL) else { return Ok(()) };
        let ports = self.endpoint_spec.as_mut().map_or(&mut [][..], |endpoint| &mut endpoint.ports);
        let mut addresses = ports.iter().map(|port| (PortKey::of(port), Vec::new())).collect::<BTreeMap<_, _>>();
        let entries: Vec<&str> = label.split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect();
        let failure =
            entries.iter().enumerate().find_map(|(at, entry)| Some((at, apply_entry(entry, &mut addresses).err()?)));
        for port in ports {
            port.host_ips.extend(addresses.get(&PortKey::of(port)).into_iter().flatten());
            normalize(&mut port.host_ips);
        }
        let Some((at, reason)) = failure else { return Ok(()) };
        self.labels.insert(HOST_IP_LABEL.to_owned(), entries[at..].join(","));
        Err(InvalidHostIp { entry: entries[at].chars().take(64).collect(), reason })
    }

    /// Moves the `host_ips` of the ports into [`HOST_IP_LABEL`]. The addresses are stored in a label for two reasons.
    /// First, every client preserves labels. Second, a manager that is too old to support host IPs rejects this label.
    /// If the addresses were in a new field, that manager would ignore them and publish the ports on all addresses.
    pub fn store_host_ips(&mut self) {
        let Some(endpoint) = &mut self.endpoint_spec else { return };
        merge_bound(&mut endpoint.ports);
        let mut bound = BTreeSet::new();
        for port in &mut endpoint.ports {
            normalize(&mut port.host_ips);
            let key = PortKey::of(port);
            bound.extend(port.host_ips.drain(..).map(|address| (address, key)));
        }
        if bound.is_empty() {
            return;
        }
        let bound = Vec::from_iter(bound);
        let ranges =
            bound.chunk_by(|(address, key), next| *next == (*address, PortKey { number: key.number + 1, ..*key }));
        let entry = |range: &[(IpAddr, PortKey)]| {
            let (address, PortKey { protocol, is_target, number }) = range[0];
            let last = if range.len() > 1 { format!("-{}", range[range.len() - 1].1.number) } else { String::new() };
            format!("{}:{}{number}{last}/{protocol}", host_prefix(address), if is_target { ":" } else { "" })
        };
        let entries: Vec<String> = ranges.map(entry).chain(self.labels.remove(HOST_IP_LABEL)).collect();
        self.labels.insert(HOST_IP_LABEL.to_owned(), entries.join(","));
    }

    /// Changes the published ports and keeps [`HOST_IP_LABEL`] consistent with them. The `edit` closure receives the
    /// ports with `host_ips` filled in, and may change that field.
    pub fn edit_ports<T>(&mut self, edit: impl FnOnce(&mut Vec<PortConfig>) -> T) -> T {
        // Ignore the error, because an entry that cannot be applied yet may refer to a port that `edit` adds. The entry
        // stays in the label, and the API rejects it if it is still invalid.
        let _ = self.load_host_ips();
        let result = match &mut self.endpoint_spec {
            Some(endpoint) => edit(&mut endpoint.ports),
            None => edit(&mut Vec::new()),
        };
        self.store_host_ips();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EndpointSpec;

    /// A spec with ports given as (address, published port, protocol). Their target is 80.
    fn spec(ports: &[(&str, u32, &str)]) -> ServiceSpec {
        let port = |(address, published_port, protocol): &(&str, u32, &str)| PortConfig {
            protocol: (*protocol).into(),
            target_port: 80,
            published_port: *published_port,
            host_ips: parse_host_ip(address).into_iter().collect(),
            ..PortConfig::default()
        };
        let endpoint = EndpointSpec { ports: ports.iter().map(port).collect(), ..EndpointSpec::default() };
        ServiceSpec { endpoint_spec: Some(endpoint), ..ServiceSpec::default() }
    }

    fn addresses(spec: &ServiceSpec) -> Vec<String> {
        spec.endpoint_spec.iter().flat_map(|e| &e.ports).map(|port| format!("{:?}", port.host_ips)).collect()
    }

    #[test]
    fn addresses_round_trip_through_the_label() {
        let mut spec = spec(&[
            ("127.0.0.1", 8080, "tcp"),
            ("[::1]", 8080, "tcp"),
            ("::ffff:127.0.0.1", 8081, ""),
            ("", 8080, "udp"),
            ("::1", 0, "udp"),
            ("0.0.0.0", 443, "tcp"),
            ("::", 443, "tcp"),
        ]);
        spec.store_host_ips();
        assert_eq!(spec.labels[HOST_IP_LABEL], "127.0.0.1:8080-8081/tcp,[::1]:8080/tcp,[::1]::80/udp");
        assert_eq!(addresses(&spec), ["[]"; 5]);
        spec.load_host_ips().unwrap();
        assert_eq!(addresses(&spec), ["[127.0.0.1, ::1]", "[127.0.0.1]", "[]", "[::1]", "[]"]);
        assert!(spec.labels.is_empty());
    }

    #[test]
    fn invalid_entries_are_rejected_and_kept() {
        let too_many = (0..=HOST_IPS_MAX).map(|n| format!("10.0.0.{n}:8080")).collect::<Vec<_>>().join(",");
        for (label, reason) in [
            ("127.0.0.1", "use ADDRESS:PUBLISHED"),
            ("127.0.0.1:8080/http", "use ADDRESS:PUBLISHED"),
            ("127.0.0.1:9-1", "use ADDRESS:PUBLISHED"),
            ("localhost:8080", "invalid host IP `localhost`"),
            (":8080", "invalid host IP ``"),
            ("[fe80::1]:8080", "link-local"),
            ("224.0.0.1:8080", "unicast"),
            ("127.0.0.1:8080-8081", "does not publish port 8081/tcp"),
            ("127.0.0.1:8080/udp", "does not publish port 8080/udp"),
            ("127.0.0.1::80", "no automatically assigned port for target port 80/tcp"),
            (too_many.as_str(), "at most 16 addresses"),
        ] {
            let mut spec = spec(&[("", 8080, "tcp")]);
            spec.labels.insert(HOST_IP_LABEL.into(), label.into());
            spec.edit_ports(|_| ());
            let error = spec.load_host_ips().unwrap_err().to_string();
            assert!(error.contains(reason), "{label}: {error}");
        }
    }

    #[test]
    fn removing_a_port_removes_its_entry() {
        let mut spec = spec(&[("127.0.0.1", 1, "tcp"), ("127.0.0.1", 2, "tcp"), ("127.0.0.1", 3, "tcp")]);
        spec.store_host_ips();
        spec.edit_ports(|ports| ports.retain(|port| port.published_port != 2));
        assert_eq!(spec.labels[HOST_IP_LABEL], "127.0.0.1:1/tcp,127.0.0.1:3/tcp");
        spec.edit_ports(Vec::clear);
        assert!(spec.labels.is_empty());
    }
}
