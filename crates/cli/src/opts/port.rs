//! Parses `--publish` in its short and long syntax.

use docker_api::{PortConfig, parse_host_ip};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The ports that one flag publishes. A range yields several.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Ports(pub(crate) Vec<PortConfig>);

/// A `--publish-rm` value, which selects the ports to remove. It has the syntax of `--publish-add`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PortSelector {
    text: String,
    ports: Vec<PortConfig>,
    /// `true` if the value has no `mode=` field. The selector then matches both ingress and host ports.
    any_mode: bool,
}

/// Parses a `--publish-rm` value.
pub(crate) fn port_selector(text: &str) -> Result<PortSelector, String> {
    let any_mode = !text.to_ascii_lowercase().split(',').any(|field| field.trim().starts_with("mode"));
    Ok(PortSelector { text: text.to_owned(), ports: port(text)?.0, any_mode })
}

// === impl PortSelector ===

impl PortSelector {
    /// Returns the value as the user wrote it.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Removes the matching ports from `published`, and returns whether there were any. If the selector is a single
    /// number, such as `80`, it means a target port, as in Docker. If no target port matches, the number is compared
    /// with the published ports.
    pub(crate) fn remove_from(&self, published: &mut Vec<PortConfig>) -> bool {
        // Maps each target and published port number to its indexes in `published`.
        let mut positions: BTreeMap<u32, BTreeSet<usize>> = BTreeMap::new();
        for (at, port) in published.iter().enumerate() {
            for number in [port.target_port, port.published_port] {
                positions.entry(number).or_default().insert(at);
            }
        }
        let (mut removed, mut is_changed) = (BTreeSet::new(), false);
        for selected in &self.ports {
            let is_compatible = |p: &PortConfig| {
                p.protocol == selected.protocol
                    && (self.any_mode || p.publish_mode == selected.publish_mode)
                    && selected.host_ips.iter().all(|address| p.host_ips.contains(address))
            };
            // If the swarm assigned the published port automatically, its number in the spec is 0. A 0 in either the
            // spec or the selector matches any published port.
            let either_unset = |p: &PortConfig| selected.published_port == 0 || p.published_port == 0;
            let is_target = |p: &PortConfig| {
                is_compatible(p)
                    && p.target_port == selected.target_port
                    && (either_unset(p) || p.published_port == selected.published_port)
            };
            let is_published = |p: &PortConfig| {
                is_compatible(p) && selected.published_port == 0 && p.published_port == selected.target_port
            };
            let candidates = positions.get(&selected.target_port).into_iter().flatten().copied();
            let mut matches: Vec<usize> = candidates.filter(|at| !removed.contains(at)).collect();
            let by_target = matches.iter().any(|at| is_target(&published[*at]));
            matches.retain(|at| if by_target { is_target(&published[*at]) } else { is_published(&published[*at]) });
            for at in matches {
                is_changed = true;
                // Specifying an address removes only that address. The port itself is removed once no address is left.
                published[at]
                    .host_ips
                    .retain(|address| !selected.host_ips.is_empty() && !selected.host_ips.contains(address));
                if published[at].host_ips.is_empty() {
                    removed.insert(at);
                }
            }
        }
        let kept = std::mem::take(published).into_iter().enumerate().filter(|(at, _)| !removed.contains(at));
        published.extend(kept.map(|(_, port)| port));
        is_changed
    }

    /// Returns whether `port` has one of the selected numbers, regardless of protocol and mode.
    pub(crate) fn shares_number(&self, port: &PortConfig) -> bool {
        // The selector's target ports form one contiguous range, and so do its published ports.
        let (Some(first), Some(last)) = (self.ports.first(), self.ports.last()) else { return false };
        let ranges = [first.target_port..=last.target_port, first.published_port..=last.published_port];
        [port.target_port, port.published_port].iter().any(|n| *n != 0 && ranges.iter().any(|range| range.contains(n)))
    }
}

/// Returns the `HOST` part of `HOST:PORT` for each host IP of the port, or `*` if the port is open on all addresses.
pub(crate) fn host_prefixes(port: &PortConfig) -> Vec<String> {
    if port.host_ips.is_empty() {
        return vec!["*".to_owned()];
    }
    port.host_ips.iter().copied().map(docker_api::host_prefix).collect()
}

/// Formats a port in the long syntax of `--publish`.
pub(crate) fn long_form(port: &PortConfig) -> String {
    let published =
        if port.published_port == 0 { String::new() } else { format!("published={},", port.published_port) };
    format!("{published}target={},protocol={},mode={}", port.target_port, port.protocol, port.publish_mode)
}

/// Parses `8080:80`, `8080-8082:80-82/udp`, `80`, `127.0.0.1:8080:80`, or
/// `published=8080,target=80,protocol=tcp,mode=host,host_ip=::1`.
pub(crate) fn port(text: &str) -> Result<Ports, String> {
    if text.contains('=') { long(text) } else { short(text) }
}

fn long(text: &str) -> Result<Ports, String> {
    let (mut target, mut published, mut host_ips) = (None, None, Vec::new());
    let (mut protocol, mut mode) = ("tcp".to_owned(), "ingress".to_owned());
    for field in text.split(',') {
        let (key, value) = field.split_once('=').ok_or_else(|| format!("invalid field: {field}"))?;
        let (key, value) = (key.trim().to_ascii_lowercase(), value.trim().to_ascii_lowercase());
        match key.as_str() {
            "protocol" => protocol = known_protocol(&value)?,
            "host_ip" | "host-ip" => host_ips.push(parse_host_ip(&value)?),
            "mode" if value == "ingress" || value == "host" => mode = value,
            "mode" => return Err(format!("invalid publish mode value ({value}): must be either 'ingress' or 'host'")),
            "target" => target = Some(range(&value).map_err(|()| invalid_port(&key, &value))?),
            "published" if value == "0" => published = None,
            "published" => published = Some(range(&value).map_err(|()| invalid_port(&key, &value))?),
            _ => return Err(format!("invalid field key: {key}")),
        }
    }
    let target = target.ok_or_else(|| format!("invalid port publish, target is required: {text}"))?;
    pair(published, target, &protocol, &mode, &host_ips)
        .ok_or_else(|| format!("invalid port range in {text}: published and target must be of equal length"))
}

/// Returns Docker's error for an invalid `target=` or `published=` value.
fn invalid_port(key: &str, value: &str) -> String {
    let is_numeric = value.splitn(2, '-').all(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit()));
    let reason = if is_numeric { "value out of range" } else { "invalid syntax" };
    format!("invalid {key} port ({value}): value must be an integer: {reason}")
}

fn short(text: &str) -> Result<Ports, String> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = known_protocol(&protocol.to_ascii_lowercase())?;
    let (published, target) = match ports.rsplit_once(':') {
        Some((published, target)) => (Some(published), target),
        None => (None, ports),
    };
    let (host_ip, published) = match published.and_then(|before| before.rsplit_once(':')) {
        Some((address, published)) => (Some(parse_host_ip(address)?), Some(published)),
        None => (None, published),
    };
    let target = range(target).map_err(|()| format!("invalid containerPort: {target}"))?;
    let published = match published {
        None | Some("" | "0") => None,
        Some(published) => Some(range(published).map_err(|()| format!("invalid hostPort: {published}"))?),
    };
    pair(published, target, &protocol, "ingress", host_ip.as_slice())
        .ok_or_else(|| format!("invalid ranges specified for container and host Ports: {text}"))
}

fn known_protocol(protocol: &str) -> Result<String, String> {
    match protocol {
        "tcp" | "udp" | "sctp" => Ok(protocol.to_owned()),
        _ => Err(format!("invalid protocol value {protocol}: must be tcp, udp or sctp")),
    }
}

fn range(text: &str) -> Result<RangeInclusive<u32>, ()> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| {
        let digits = text.bytes().all(|b| b.is_ascii_digit());
        text.parse::<u16>().ok().filter(|n| digits && *n > 0).map(u32::from).ok_or(())
    };
    let (first, last) = (port(first)?, port(last)?);
    if first <= last { Ok(first..=last) } else { Err(()) }
}

fn pair(
    published: Option<RangeInclusive<u32>>,
    target: RangeInclusive<u32>,
    protocol: &str,
    mode: &str,
    host_ips: &[IpAddr],
) -> Option<Ports> {
    let targets: Vec<u32> = target.collect();
    let published: Vec<u32> = match published {
        None => vec![0; targets.len()],
        Some(range) => range.collect(),
    };
    (published.len() == targets.len()).then(|| {
        let ports = published.into_iter().zip(targets).map(|(published_port, target_port)| PortConfig {
            protocol: protocol.to_owned(),
            target_port,
            published_port,
            publish_mode: mode.to_owned(),
            host_ips: host_ips.to_vec(),
            ..PortConfig::default()
        });
        Ports(ports.collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> Result<Vec<String>, String> {
        let show = |p: &PortConfig| format!("{}:{}/{} {}", p.published_port, p.target_port, p.protocol, p.publish_mode);
        port(text).map(|ports| ports.0.iter().map(show).collect())
    }

    // Promise: cli-json
    #[test]
    fn both_forms_publish_the_same_ports() {
        for (text, want) in [
            ("8080:80", vec!["8080:80/tcp ingress"]),
            ("53:53/udp", vec!["53:53/udp ingress"]),
            ("80", vec!["0:80/tcp ingress"]),
            ("0:80", vec!["0:80/tcp ingress"]),
            ("published=0,target=80", vec!["0:80/tcp ingress"]),
            ("8080-8081:80-81", vec!["8080:80/tcp ingress", "8081:81/tcp ingress"]),
            ("published=8080,target=80,mode=host", vec!["8080:80/tcp host"]),
            ("target=80,protocol=UDP", vec!["0:80/udp ingress"]),
        ] {
            assert_eq!(shown(text).unwrap(), want, "{text}");
        }
    }

    // Promise: cli-removal
    #[test]
    fn removal_affects_only_matching_ports() {
        let all = ["8080:80", "8081:80", "80:9000/udp", "published=8443,target=443,mode=host", "7000"];
        let all: Vec<PortConfig> = all.iter().flat_map(|text| port(text).unwrap().0).collect();
        for (text, removed) in [
            ("80", &[0_usize, 1] as &[usize]),
            ("80/udp", &[2]),
            ("80:9000/udp", &[2]),
            ("target=80", &[0, 1]),
            ("8081:80", &[1]),
            ("published=8081,target=80", &[1]),
            ("8081", &[1]),
            ("8080-8081:80-81", &[0]),
            ("443", &[3]),
            ("8443", &[3]),
            ("8443:443", &[3]),
            ("mode=host,target=443", &[3]),
            ("mode=ingress,target=443", &[]),
            ("7000", &[4]),
            ("30000:7000", &[4]),
            ("9090:80", &[]),
            ("9000", &[]),
            ("1", &[]),
        ] {
            let (mut left, selected) = (all.clone(), port_selector(text).unwrap());
            assert_eq!(selected.remove_from(&mut left), !removed.is_empty(), "{text}");
            let want: Vec<_> =
                all.iter().enumerate().filter(|(n, _)| !removed.contains(n)).map(|(_, p)| p.clone()).collect();
            assert_eq!(left, want, "{text}");
            assert_eq!(all.iter().any(|p| selected.shares_number(p)), text != "1", "{text}");
        }
    }

    #[test]
    fn invalid_ports_give_docker_errors() {
        assert_eq!(shown("foo").unwrap_err(), "invalid containerPort: foo");
        assert_eq!(shown("80:x").unwrap_err(), "invalid containerPort: x");
        for bad in [
            "",
            ":",
            "80:0",
            "1:70000",
            "80:80/foo",
            "1-2:3",
            "9-1:1-9",
            "127.0.0.1:80",
            "localhost:80:80",
            "target=80,host_ip=",
            "published=80",
            "target=x",
            "target=1,mode=x",
            "x=1",
            "target=1,x",
        ] {
            assert!(shown(bad).is_err(), "{bad}");
        }
    }
}
