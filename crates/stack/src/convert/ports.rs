//! Converts a Compose service's `ports` to the Docker API's `PortConfig` entries.

use super::reader::Field;
use docker_api::PortConfig;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The limit on a service's ports after expanding ranges.
const MAX_PORTS: usize = 65_535;

/// The approximate memory of one expanded port, in bytes.
const PORT_WEIGHT: usize = 256;

/// Returns the ports, and adds the numbers of those that have `mode: ingress` to `explicit`.
pub(super) fn ports(field: Option<Field<'_>>, explicit: &mut Vec<u16>) -> Vec<PortConfig> {
    let mut ports = Vec::new();
    for field in field.map(|field| field.items()).unwrap_or_default() {
        let before = ports.len();
        // Stop if the stack has already exceeded its size limit.
        if !field.spend(|| 0) {
            return Vec::new();
        }
        match field.scalar() {
            Some(text) => match parse_short(&text) {
                Ok((found, address)) => match host_ips(&address.unwrap_or_default()) {
                    Ok(host_ips) => {
                        ports.extend(found.into_iter().map(|port| PortConfig { host_ips: host_ips.clone(), ..port }));
                    }
                    Err(reason) => field.error(reason),
                },
                Err(reason) => field.error(reason),
            },
            None => ports.extend(parse_long(&field, explicit)),
        }
        field.spend(|| (ports.len() - before) * PORT_WEIGHT);
        if ports.len() > MAX_PORTS {
            field.error(format_args!(
                "the service publishes more than {MAX_PORTS} ports: use smaller ranges, or `network_mode: host`"
            ));
            return Vec::new();
        }
    }
    // Sort like the Docker CLI, so that reordering the file changes nothing.
    ports.sort_by_key(|port| port.published_port);
    without_repeats(ports)
}

/// Removes exact duplicates of a published port. Other entries for the same port are kept. If they differ only in their
/// host IP, a later step merges them. If they conflict, the API rejects them.
fn without_repeats(ports: Vec<PortConfig>) -> Vec<PortConfig> {
    let mut first = BTreeMap::new();
    let mut kept: Vec<PortConfig> = Vec::new();
    for port in ports {
        let at = *first.entry((port.published_port, port.protocol.clone())).or_insert(kept.len());
        if port.published_port == 0 || kept.get(at) != Some(&port) {
            kept.push(port);
        }
    }
    kept
}

fn parse_long(field: &Field<'_>, explicit: &mut Vec<u16>) -> Vec<PortConfig> {
    let mut port = field.section();
    // If `published` is empty, for example because a variable is unset, the swarm chooses the port.
    let published = port.take("published").filter(|published| published.scalar().as_deref() != Some(""));
    let published = published.and_then(|published| published.parse(range)).unwrap_or(0..=0);
    let mode = port.text("mode");
    let one = PortConfig {
        name: port.text("name"),
        protocol: port.text_or("protocol", "tcp"),
        target_port: port.take("target").and_then(|target| target.number()).unwrap_or_default(),
        publish_mode: if mode.is_empty() { "ingress".to_owned() } else { mode.clone() },
        host_ips: port.take("host_ip").and_then(|address| address.parse(host_ips)).unwrap_or_default(),
        ..PortConfig::default()
    };
    port.ignore(&[("app_protocol", "the routing mesh forwards any application protocol")]);
    port.end();
    if one.target_port == 0 {
        field.error("a port requires a valid `target` port in the container");
    }
    if !field.spend(|| published.clone().count() * (one.name.len() + one.protocol.len() + one.publish_mode.len())) {
        return Vec::new();
    }
    let numbers = published.clone().map(|number| if number == 0 { one.target_port } else { number });
    explicit.extend(
        numbers.filter(|_| mode.eq_ignore_ascii_case("ingress")).filter_map(|number| u16::try_from(number).ok()),
    );
    published.map(|published_port| PortConfig { published_port, ..one.clone() }).collect()
}

/// Parses the address that a port is bound to. An empty string means none.
fn host_ips(address: &str) -> Result<Vec<IpAddr>, String> {
    if address.is_empty() { Ok(Vec::new()) } else { Ok(vec![docker_api::parse_host_ip(address)?]) }
}

/// Parses `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, with ranges. The address is returned separately.
fn parse_short(text: &str) -> Result<(Vec<PortConfig>, Option<String>), String> {
    let (ports, protocol) = text.trim().split_once('/').unwrap_or((text.trim(), "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(format!("invalid protocol `{protocol}`: expected tcp, udp or sctp"));
    }
    let (before, target) = ports.rsplit_once(':').map_or((None, ports), |(before, target)| (Some(before), target));
    let (address, published) = match before.map(|before| before.rsplit_once(':').ok_or(before)) {
        Some(Ok((address, published))) => (Some(address.to_owned()).filter(|at| !at.is_empty()), published),
        Some(Err(published)) => (None, published),
        None => (None, ""),
    };
    let targets = range(target)?;
    let published = if published.is_empty() { None } else { Some(range(published)?) };
    let (published_count, target_count) = (published.clone().map_or(0, Iterator::count), targets.clone().count());
    if published.is_some() && published_count != target_count && target_count != 1 {
        return Err(format!(
            "the published and target ranges in `{text}` differ in length: make them equal, or list each port separately"
        ));
    }
    let port = |(published_port, target_port)| PortConfig {
        protocol: protocol.clone(),
        target_port,
        published_port,
        publish_mode: "ingress".to_owned(),
        ..PortConfig::default()
    };
    let ports = match published {
        None => targets.map(|target| port((0, target))).collect(),
        // Several published ports can map to one target port.
        Some(published) => published.zip(targets.cycle()).map(port).collect(),
    };
    Ok((ports, address))
}

/// Parses `8080` or `8080-8085`.
pub(super) fn range(text: &str) -> Result<RangeInclusive<u32>, String> {
    let port = |text: &str| text.trim().parse::<u16>().ok().map(u32::from);
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (port(first), port(last)) {
        (Some(first), Some(last)) if first <= last => Ok(first..=last),
        _ => Err(format!("invalid port `{text}`: expected a number up to 65535, or a range such as `8080-8085`")),
    }
}
