//! Keeps a published port of a Compose service restricted until its user widens it explicitly.
//!
//! Docker's clients discard a port's address, and a forgotten file or a rollback can lack a label. The new spec then gets
//! the old restriction, but not its label, so that it still equals the user's file. A restriction that admits everyone,
//! such as the address `0.0.0.0`, is the explicit way to open a port.

use model::{PortConfig, Protocol, PublishMode, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Returns, for each port of `new`, the port of `old` that it continues: the one with its number, or else one with its
/// target whose number is gone.
fn predecessors<'a>(old: &'a [PortConfig], new: &ServiceSpec) -> Vec<Option<&'a PortConfig>> {
    let key = |port: &PortConfig| (port.protocol, port.published_port == 0, port.number());
    let (by_number, remaining): (_, BTreeSet<_>) = (
        old.iter().map(|port| (key(port), port)).collect::<BTreeMap<_, _>>(),
        new.ports().iter().map(key).collect::<BTreeSet<_>>(),
    );
    let renumbered =
        old.iter().filter(|port| !remaining.contains(&key(port)) && (port.is_bound() || port.limits_sources()));
    let by_target: BTreeMap<(Protocol, u16), _> =
        renumbered.map(|port| ((port.protocol, port.target_port), port)).collect();
    new.ports()
        .iter()
        .map(|port| by_number.get(&key(port)).or_else(|| by_target.get(&(port.protocol, port.target_port))).copied())
        .collect()
}

/// Gives the ports of `new` the restrictions of `old` that they lack.
pub(crate) fn keep(old: &[PortConfig], new: &mut ServiceSpec) {
    let earlier = predecessors(old, new);
    for (port, old) in new.endpoint.iter_mut().flat_map(|endpoint| &mut endpoint.ports).zip(earlier) {
        if let Some(old) = old.filter(|old| port.host_ips.is_empty() && old.is_bound()) {
            port.host_ips.clone_from(&old.host_ips);
        }
        let can_have_sources = port.mode == PublishMode::Ingress && port.published_port != 0;
        if let Some(old) = old.filter(|old| port.allow_from.is_empty() && old.limits_sources() && can_have_sources) {
            port.allow_from.clone_from(&old.allow_from);
        }
    }
}

/// Returns a port of `new` that [`keep`] could not restrict, because only an ingress port with a fixed number can have
/// sources.
pub(crate) fn opened<'a>(old: &[PortConfig], new: &'a ServiceSpec) -> Option<&'a PortConfig> {
    let mut pairs = new.ports().iter().zip(predecessors(old, new));
    pairs
        .find(|(port, old)| port.allow_from.is_empty() && old.is_some_and(PortConfig::limits_sources))
        .map(|(port, _)| port)
}

/// Returns the warning for a new service whose ports have restrictions that no label of its spec asks for.
pub(crate) fn inheritance_warning(spec: &ServiceSpec) -> Option<String> {
    let mut sent = spec.clone();
    for port in sent.endpoint.iter_mut().flat_map(|endpoint| &mut endpoint.ports) {
        port.host_ips.retain(|_| spec.labels.contains_key(labels::PUBLISH_HOST_IP));
        port.allow_from.retain(|_| spec.labels.contains_key(PortConfig::ALLOW_FROM_LABEL));
    }
    warning(spec.ports(), &sent)
}

/// Returns the warning for a request with the spec `sent`, if a port keeps a restriction that this spec lacks.
pub fn warning(old: &[PortConfig], sent: &ServiceSpec) -> Option<String> {
    let mut kept = sent.clone();
    keep(old, &mut kept);
    let (asked, port) = sent.ports().iter().zip(kept.ports().iter()).find(|(asked, kept)| asked != kept)?;
    let (name, number, target) = (&sent.name, port.number(), port.target_port);
    Some(if asked.host_ips == port.host_ips {
        format!(
            "port {number} of service {name} still accepts only its earlier source addresses; to open it to all, set the \
             label {}={number}=0.0.0.0/0,{number}=::/0",
            PortConfig::ALLOW_FROM_LABEL
        )
    } else {
        format!(
            "port {number} of service {name} stays bound to {}; to open it on all addresses, publish it as \
             0.0.0.0:{number}:{target} with `swarmlite deploy`, or set the label {}=0.0.0.0:{number}",
            Vec::from_iter(port.host_ips.iter().map(ToString::to_string)).join(", "),
            labels::PUBLISH_HOST_IP
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{EndpointSpec, testing};

    /// Parses ports such as `8080:80`, `127.0.0.1 8080:80` and `10.0.0.0/8 8080:80`.
    fn spec(text: &str) -> ServiceSpec {
        let port = |text: &str| {
            let (restriction, numbers) = text.split_once(' ').unwrap_or(("", text));
            let (published, target) = numbers.split_once(':').unwrap();
            PortConfig {
                name: String::new(),
                protocol: Protocol::Tcp,
                target_port: target.parse().unwrap(),
                published_port: published.parse().unwrap(),
                mode: PublishMode::Ingress,
                host_ips: restriction.parse().into_iter().collect(),
                allow_from: restriction.parse().into_iter().collect(),
            }
        };
        let endpoint = EndpointSpec { ports: text.split(", ").map(port).collect(), ..Default::default() };
        ServiceSpec { endpoint: Some(endpoint), ..testing::service("db").spec }
    }

    #[test]
    fn an_omitted_restriction_stays() {
        for (old, sent, expected) in [
            ("127.0.0.1 5432:5432", "5432:5432", "127.0.0.1 5432:5432"),
            ("127.0.0.1 5432:5432", "5433:5432", "127.0.0.1 5433:5432"),
            ("127.0.0.1 5432:5432", "0:5432", "127.0.0.1 0:5432"),
            ("10.0.0.0/8 5432:5432", "5432:5433", "10.0.0.0/8 5432:5433"),
            ("127.0.0.1 8080:80", "8080:80, 80:80", "127.0.0.1 8080:80, 80:80"),
            ("127.0.0.1 5432:5432", "0.0.0.0 5432:5432", "0.0.0.0 5432:5432"),
            ("0.0.0.0 5432:5432", "5432:5432", "5432:5432"),
            ("0.0.0.0/0 5432:5432", "5432:5432", "5432:5432"),
        ] {
            let mut new = spec(sent);
            keep(spec(old).ports(), &mut new);
            assert_eq!(new.endpoint, spec(expected).endpoint, "{old} -> {sent}");
            assert_eq!(warning(spec(old).ports(), &spec(sent)).is_some(), sent != expected, "{old} -> {sent}");
            assert_eq!(opened(spec(old).ports(), &new), None);
        }
    }

    #[test]
    fn a_port_without_a_fixed_number_cannot_keep_its_sources() {
        let (old, mut new) = (spec("10.0.0.0/8 5432:5432"), spec("0:5432"));
        keep(old.ports(), &mut new);
        assert_eq!(opened(old.ports(), &new).map(PortConfig::number), Some(5432));
    }
}
