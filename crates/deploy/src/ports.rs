//! Handles published ports that move from one service of a stack to another.

use crate::lookup::dependencies;
use docker_api::{PortConfig, Service, ServiceSpec};
use stack::DEPENDS_ON_LABEL;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the order in which to apply services, as indexes into `desired`. A service that releases a port comes before
/// the one that takes it, as far as `depends_on` allows. Otherwise the order is unchanged.
pub(super) fn order(desired: &[ServiceSpec], existing: &BTreeMap<String, Service>) -> Vec<usize> {
    let positions: BTreeMap<&str, usize> = desired.iter().map(|spec| spec.name.as_str()).zip(0..).collect();
    let holders = PortHolders::of(desired.iter().filter_map(|spec| existing.get(&spec.name)));
    // A topological sort. `waits[i][0]` counts the dependencies that service `i` still waits for. `waits[i][1]` counts
    // the services that still hold a port that `i` needs. `unblocks[i]` lists the services that wait for `i`, each with
    // the index of the counter to decrement.
    let (mut waits, mut unblocks) = (vec![[0_usize; 2]; desired.len()], vec![Vec::new(); desired.len()]);
    for (at, spec) in desired.iter().enumerate() {
        let conflicting = holders.in_conflict_with(spec).into_iter().map(|holder| (1, holder.spec.name.as_str()));
        for (kind, name) in dependencies(spec).map(|name| (0, name)).chain(conflicting) {
            if let Some(&first) = positions.get(name).filter(|first| **first != at) {
                waits[at][kind] += 1;
                unblocks[first].push((at, kind));
            }
        }
    }
    // Unblocked services come first, then those that wait only for a port, then those that wait for a dependency. A
    // blocked service is picked only if there is a cycle.
    let rank = |waits: [usize; 2], at: usize| (waits[0] > 0, waits != [0, 0], at);
    let mut left: BTreeSet<_> = waits.iter().enumerate().map(|(at, waits)| rank(*waits, at)).collect();
    let mut ordered = Vec::new();
    while let Some((.., next)) = left.pop_first() {
        ordered.push(next);
        for &(at, kind) in &unblocks[next] {
            if left.remove(&rank(waits[at], at)) {
                waits[at][kind] -= 1;
                left.insert(rank(waits[at], at));
            }
        }
    }
    ordered
}

/// An index of existing services by the ports that they publish.
pub(super) struct PortHolders<'a>(BTreeMap<u32, Vec<&'a Service>>);

impl<'a> PortHolders<'a> {
    pub(super) fn of(services: impl Iterator<Item = &'a Service>) -> PortHolders<'a> {
        let mut by_port: BTreeMap<u32, Vec<&Service>> = BTreeMap::new();
        for service in services {
            ports(&service.spec).for_each(|port| by_port.entry(port.published_port).or_default().push(service));
        }
        PortHolders(by_port)
    }

    /// Returns the other services that hold a port which `spec` needs.
    pub(super) fn in_conflict_with(&self, spec: &ServiceSpec) -> Vec<&'a Service> {
        let sharing = ports(spec).filter_map(|port| self.0.get(&port.published_port)).flatten();
        let by_name: BTreeMap<&String, &Service> = sharing.map(|service| (&service.spec.name, *service)).collect();
        by_name.into_values().filter(|other| other.spec.name != spec.name && has_conflict(spec, &other.spec)).collect()
    }
}

/// Returns the services in `ordered` that are the old or the new owner of a moving port. Only these services need to be
/// passed to [`early_releases`].
pub(super) fn with_moving_ports<'a>(
    ordered: &[&'a ServiceSpec],
    existing: &BTreeMap<String, Service>,
) -> Vec<&'a ServiceSpec> {
    let holders = PortHolders::of(ordered.iter().filter_map(|spec| existing.get(&spec.name)));
    let mut involved = BTreeSet::new();
    for spec in ordered {
        involved.extend(holders.in_conflict_with(spec).into_iter().flat_map(|holder| [&holder.spec.name, &spec.name]));
    }
    ordered.iter().copied().filter(|spec| involved.contains(&spec.name)).collect()
}

/// Returns interim specs for services that must release ports before their own update is applied. An interim spec is
/// the service's current spec without those ports. It is needed when two services swap ports. It is also needed when
/// the port's old owner has `depends_on`, which may delay its update. Jobs get no interim spec, because any update
/// reruns them.
pub(super) fn early_releases(ordered: &[&ServiceSpec], existing: &BTreeMap<String, Service>) -> Vec<ServiceSpec> {
    let without = |(at, late): (usize, &&ServiceSpec)| {
        let mut spec = existing.get(&late.name)?.spec.clone();
        let may_wait = late.labels.contains_key(DEPENDS_ON_LABEL);
        let others = ordered.iter().enumerate().filter(|(other, _)| *other < at || may_wait && *other > at);
        let desired = PortSet::of(others.flat_map(|(_, other)| ports(other)));
        let releases_port = ports(&spec).any(|port| desired.conflicts(port));
        spec.edit_ports(|ports| ports.retain(|port| !desired.conflicts(port)));
        let is_job = spec.mode.replicated_job.is_some() || spec.mode.global_job.is_some();
        (releases_port && !is_job).then_some(spec)
    };
    ordered.iter().enumerate().filter_map(without).collect()
}

/// Prepares `spec` for a dry run (`--plan`): sets each port that it takes over from `holders` to 0, which requests an
/// automatically assigned port. The real port number would cause a conflict, because `holders` keep their ports during
/// the dry run. A port's number does not affect placement.
pub(super) fn unpin_released_ports<'a>(spec: &mut ServiceSpec, holders: impl Iterator<Item = &'a Service>) {
    let own = spec.name.clone();
    let released = PortSet::of(holders.filter(|s| s.spec.name != own).flat_map(|s| ports(&s.spec)));
    spec.edit_ports(|ports| {
        ports.iter_mut().filter(|port| released.conflicts(port)).for_each(|port| port.published_port = 0);
    });
}

fn has_conflict(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    let other = PortSet::of(ports(b));
    ports(a).any(|port| other.conflicts(port))
}

/// Returns the ports with an explicit published port number.
fn ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| port.published_port != 0)
}

/// Published ports as (number, protocol, is in host mode).
struct PortSet(BTreeSet<(u32, String, bool)>);

impl PortSet {
    fn of<'a>(ports: impl Iterator<Item = &'a PortConfig>) -> PortSet {
        PortSet(
            ports
                .map(|port| (port.published_port, port.protocol.clone(), port.publish_mode == "host"))
                .collect::<BTreeSet<_>>(),
        )
    }

    /// Returns whether `port` conflicts with a port in the set. Two host-mode ports do not conflict, because the
    /// scheduler puts their tasks on different nodes.
    fn conflicts(&self, port: &PortConfig) -> bool {
        let has = |is_host| self.0.contains(&(port.published_port, port.protocol.clone(), is_host));
        has(false) || port.publish_mode != "host" && has(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::EndpointSpec;

    fn spec(name: &str, published: &[u32], after: &str) -> ServiceSpec {
        let port = |published_port: &u32| PortConfig {
            published_port: *published_port,
            protocol: "tcp".into(),
            publish_mode: "ingress".into(),
            ..PortConfig::default()
        };
        let endpoint = EndpointSpec { ports: published.iter().map(port).collect(), ..EndpointSpec::default() };
        let labels = [(DEPENDS_ON_LABEL.to_owned(), after.to_owned())].into_iter().filter(|_| !after.is_empty());
        ServiceSpec {
            name: name.into(),
            labels: labels.collect(),
            endpoint_spec: Some(endpoint),
            ..ServiceSpec::default()
        }
    }

    fn by_name(specs: &[ServiceSpec]) -> BTreeMap<String, Service> {
        let service = |spec: &ServiceSpec| Service { spec: spec.clone(), ..Service::default() };
        specs.iter().map(|spec| (spec.name.clone(), service(spec))).collect()
    }

    /// Returns the service names in deployment order, and the name and remaining ports of each interim spec.
    fn changed(desired: &[ServiceSpec], before: &[ServiceSpec]) -> (String, Vec<(String, Vec<u32>)>) {
        let services = by_name(before);
        let ordered: Vec<&ServiceSpec> = order(desired, &services).into_iter().map(|at| &desired[at]).collect();
        let names: Vec<&str> = ordered.iter().map(|spec| spec.name.as_str()).collect();
        let left = |spec: ServiceSpec| (spec.name.clone(), ports(&spec).map(|p| p.published_port).collect());
        (
            names.join(" "),
            early_releases(&with_moving_ports(&ordered, &services), &services).into_iter().map(left).collect(),
        )
    }

    #[test]
    fn port_is_released_before_it_is_taken() {
        let before = [spec("web", &[80, 81], ""), spec("db", &[], "")];
        let none = Vec::new();
        let moved = [spec("proxy", &[80], ""), spec("db", &[], ""), spec("web", &[81], "")];
        assert_eq!(changed(&moved, &before), ("db web proxy".into(), none.clone()));
        let kept = [spec("proxy", &[82], ""), spec("web", &[80, 81], ""), spec("db", &[], "web")];
        assert_eq!(changed(&kept, &before), ("proxy web db".into(), none.clone()));
        let chain = [spec("c", &[2], ""), spec("b", &[1], ""), spec("a", &[], "")];
        assert_eq!(changed(&chain, &[spec("a", &[1], ""), spec("b", &[2], "")]), ("a b c".into(), none));
    }

    // Sized so that a quadratic algorithm would run for minutes.
    #[test]
    fn long_chain_with_port_ranges_is_ordered() {
        let link = |n: u32| spec(&format!("s{n}"), &[10 * n + 1, 10 * n + 2], &format!("s{}", n + 1));
        let mut desired: Vec<ServiceSpec> = (0..5000).map(link).collect();
        desired.push(spec("s5000", &(50_001..65_000).collect::<Vec<_>>(), ""));
        let (names, early_releases) = changed(&desired, &desired);
        assert!(names.split(' ').eq((0..=5000).rev().map(|n| format!("s{n}"))) && early_releases.is_empty());
    }

    #[test]
    fn port_is_released_early_if_no_order_works() {
        let before = [spec("a", &[1, 3], ""), spec("b", &[2, 4], "")];
        let first = vec![("b".to_owned(), vec![4])];
        let swapped = [spec("a", &[2, 3], ""), spec("b", &[1, 4], "")];
        assert_eq!(changed(&swapped, &before), ("a b".into(), first.clone()));
        let after_it = [spec("a", &[2], ""), spec("b", &[], "other, a:complete")];
        assert_eq!(changed(&after_it, &before), ("a b".into(), first.clone()));
        let may_wait = [spec("a", &[2], ""), spec("b", &[], "db")];
        assert_eq!(changed(&may_wait, &before), ("b a".into(), first));
    }

    #[test]
    fn plan_unpins_ports_released_by_others() {
        let services = by_name(&[spec("a", &[1], ""), spec("b", &[2], "")]);
        let mut desired = spec("b", &[1, 2, 3], "");
        unpin_released_ports(&mut desired, services.values());
        let ports = desired.endpoint_spec.unwrap().ports;
        assert_eq!(ports.iter().map(|port| port.published_port).collect::<Vec<_>>(), [0, 2, 3]);
    }
}
