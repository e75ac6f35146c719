//! The service label that restricts published ports to source addresses.
//!
//! The value is a comma-separated list of `PUBLISHED[/PROTOCOL]=SOURCE` entries. The port can be a range, and the
//! source is an address or a CIDR range. An entry is never skipped, because its port would be open to every source.

use docker_api::Failure;
use ipnet::IpNet;
use model::{PortConfig, Protocol, PublishMode};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The name of the label.
pub(super) const LABEL: &str = PortConfig::ALLOW_FROM_LABEL;

/// The maximum number of sources of one port.
const SOURCES_MAX: usize = 256;
/// The maximum number of sources of all ports of a service. Each port of a range stores its own list.
const TOTAL_MAX: usize = 20_000;
const SYNTAX: &str = "use PUBLISHED[/PROTOCOL]=SOURCE, such as 5432=203.0.113.0/24 or 5000-5010/udp=2001:db8::7";

struct Entry {
    numbers: RangeInclusive<u16>,
    /// `None` covers every protocol that a number is published with.
    protocol: Option<Protocol>,
    source: IpNet,
}

/// Sets the `allow_from` of the ports that the label names.
pub(super) fn apply(labels: &BTreeMap<String, String>, ports: &mut [PortConfig]) -> Result<(), Failure> {
    let Some(label) = labels.get(LABEL) else { return Ok(()) };
    let mut by_number: BTreeMap<u16, Vec<&mut PortConfig>> = BTreeMap::new();
    for port in ports.iter_mut().filter(|port| port.published_port != 0) {
        by_number.entry(port.published_port).or_default().push(port);
    }
    let mut total = 0;
    for text in label.split(',').map(str::trim) {
        parse_entry(text).and_then(|entry| apply_entry(&entry, &mut by_number, &mut total)).map_err(|reason| {
            let text: String = text.chars().take(64).collect();
            Failure::invalid(format_args!("invalid entry {text:?} in the service label {LABEL}: {reason}"))
        })?;
    }
    Ok(())
}

/// Rejects the label on a container. There it would restrict nothing, and the user would believe that it does.
pub(super) fn check_container_labels(labels: &BTreeMap<String, String>) -> Result<(), Failure> {
    if labels.contains_key(LABEL) {
        return Err(Failure::invalid(format_args!(
            "the container label {LABEL} restricts no port: set it as a service label, with --label or under \
             deploy.labels in a Compose file"
        )));
    }
    Ok(())
}

fn parse_entry(text: &str) -> Result<Entry, String> {
    let (ports, source) = text.split_once('=').ok_or(SYNTAX)?;
    let (numbers, protocol) = match ports.to_ascii_lowercase().split_once('/') {
        None => (parse_numbers(ports), None),
        Some((numbers, "tcp")) => (parse_numbers(numbers), Some(Protocol::Tcp)),
        Some((numbers, "udp")) => (parse_numbers(numbers), Some(Protocol::Udp)),
        Some((numbers, "sctp")) => (parse_numbers(numbers), Some(Protocol::Sctp)),
        Some(_) => return Err(SYNTAX.to_owned()),
    };
    Ok(Entry { numbers: numbers.ok_or(SYNTAX)?, protocol, source: parse_source(source)? })
}

fn parse_numbers(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last).then_some(first..=last)
}

fn parse_source(text: &str) -> Result<IpNet, String> {
    let parsed = || match text.split_once('/') {
        Some((address, length)) => IpNet::new(address.parse().ok()?, length.parse().ok()?).ok(),
        None => text.parse::<IpAddr>().ok().map(IpNet::from),
    };
    let source = parsed().ok_or("the source must be an IP address or a CIDR range, such as 203.0.113.0/24")?;
    let (address, range) = (source.addr(), source.trunc());
    if address != address.to_canonical() {
        return Err(format!("write the source in IPv4 notation, as {}", address.to_canonical()));
    }
    if source != range {
        return Err(format!("the source has host bits set; use {address} for one address, or {range} for the range"));
    }
    Ok(source)
}

/// Adds an entry's source to its ports. `total` counts the sources of all ports.
fn apply_entry(
    entry: &Entry,
    by_number: &mut BTreeMap<u16, Vec<&mut PortConfig>>,
    total: &mut usize,
) -> Result<(), String> {
    for number in entry.numbers.clone() {
        let before = *total;
        let ports = by_number.get_mut(&number).into_iter().flatten();
        for port in ports.filter(|port| entry.protocol.is_none_or(|protocol| protocol == port.protocol)) {
            // The engine publishes a host-mode port with its own rules and processes. A separate filter would leave the
            // port open whenever the firewall is reloaded.
            if port.mode == PublishMode::Host {
                return Err(format!(
                    "port {number} is published in host mode, which cannot be restricted; publish it in ingress mode"
                ));
            }
            if let Err(at) = port.allow_from.binary_search(&entry.source) {
                port.allow_from.insert(at, entry.source);
            }
            *total += 1;
            if port.allow_from.len() > SOURCES_MAX || *total > TOTAL_MAX {
                return Err(format!(
                    "a port can have at most {SOURCES_MAX} sources, and all ports together {TOTAL_MAX}; combine \
                     addresses into CIDR ranges"
                ));
            }
        }
        if *total == before {
            let protocol = entry.protocol.map(|protocol| format!("/{}", protocol.as_str())).unwrap_or_default();
            return Err(format!(
                "the service does not publish port {number}{protocol}; publish it with this fixed number, or remove \
                 the entry from the label"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::port;

    /// Applies the label to 53/tcp, 53/udp, 54/tcp, a dynamic port and the host-mode port 443. Returns their sources.
    fn sources(label: &str) -> Result<Vec<String>, String> {
        let udp = PortConfig { protocol: Protocol::Udp, ..port(53) };
        let mut ports = [port(53), udp, port(54), port(0), PortConfig { mode: PublishMode::Host, ..port(443) }];
        apply(&[(LABEL.to_owned(), label.to_owned())].into(), &mut ports).map_err(|failure| failure.message)?;
        let list = |port: &PortConfig| port.allow_from.iter().map(IpNet::to_string).collect::<Vec<_>>().join(" ");
        Ok(ports.iter().map(list).collect())
    }

    #[test]
    fn entries_add_sources_to_their_ports() {
        assert_eq!(sources("53=192.0.2.7").unwrap(), ["192.0.2.7/32", "192.0.2.7/32", "", "", ""]);
        assert_eq!(
            sources("53/UDP=2001:db8::/32, 53-54/tcp=10.0.0.0/8,54=::1,54=10.0.0.0/8").unwrap(),
            ["10.0.0.0/8", "2001:db8::/32", "10.0.0.0/8 ::1/128", "", ""]
        );
    }

    // Promise: network-allow-from
    #[test]
    fn invalid_entries_are_rejected() {
        let too_many = (0..=SOURCES_MAX).map(|n| format!("54=2001:db8::{n}")).collect::<Vec<_>>().join(",");
        let too_long = vec!["54=::1"; TOTAL_MAX + 1].join(",");
        for (label, reason) in [
            ("", SYNTAX),
            ("10.0.0.0/8", SYNTAX),
            ("53=10.0.0.1,10.0.0.2", SYNTAX),
            ("53/http=10.0.0.1", SYNTAX),
            ("54-53=10.0.0.1", SYNTAX),
            ("53=", "must be an IP address"),
            ("53=example.org", "must be an IP address"),
            ("53=10.0.0.0/33", "must be an IP address"),
            ("53=::ffff:10.0.0.1", "IPv4 notation, as 10.0.0.1"),
            ("53=10.1.2.3/8", "use 10.1.2.3 for one address, or 10.0.0.0/8 for the range"),
            ("53-55=10.0.0.1", "does not publish port 55;"),
            ("54/udp=10.0.0.1", "does not publish port 54/udp;"),
            ("0=10.0.0.1", "does not publish port 0;"),
            ("443=10.0.0.1", "port 443 is published in host mode"),
            (too_many.as_str(), "at most 256 sources"),
            (too_long.as_str(), "all ports together 20000"),
        ] {
            let error = sources(label).unwrap_err();
            assert!(error.contains(reason), "{label:.64}: {error}");
        }
    }
}
