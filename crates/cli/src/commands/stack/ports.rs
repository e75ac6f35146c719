//! Published ports that go from one service of a stack to another.

use docker_api::{PortConfig, Service, ServiceSpec};
use stack::DEPENDS_ON_LABEL;
use std::collections::{BTreeMap, BTreeSet};

/// The order in which services are to be changed, as their places among `wanted`: who gives up a port comes before who gets it, as far
/// as `depends_on` lets it. Otherwise they stay as they were.
pub(super) fn order(wanted: &[ServiceSpec], there: &BTreeMap<String, Service>) -> Vec<usize> {
    let positions: BTreeMap<&str, usize> = wanted.iter().map(|spec| spec.name.as_str()).zip(0..).collect();
    let holders = PortHolders::of(wanted.iter().filter_map(|spec| there.get(&spec.name)));
    // For each service, how many dependencies and port holders are still to come; and the reverse edges.
    let (mut waits, mut unblocks) = (vec![[0_usize; 2]; wanted.len()], vec![Vec::new(); wanted.len()]);
    for (at, spec) in wanted.iter().enumerate() {
        let givers = holders.in_conflict_with(spec).into_iter().map(|giver| (1, giver.spec.name.as_str()));
        for (kind, name) in dependencies(spec).map(|name| (0, name)).chain(givers) {
            if let Some(&first) = positions.get(name).filter(|first| **first != at) {
                waits[at][kind] += 1;
                unblocks[first].push((at, kind));
            }
        }
    }
    // Unblocked services come first, then those that only wait for a port, then those in a cycle.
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
        by_name.into_values().filter(|other| other.spec.name != spec.name && clash(spec, &other.spec)).collect()
    }
}

/// Returns those of `ordered` that take a port from another one or give one up, which are the only ones that [`in_the_way`] needs.
pub(super) fn moving<'a>(ordered: &[&'a ServiceSpec], there: &BTreeMap<String, Service>) -> Vec<&'a ServiceSpec> {
    let holders = PortHolders::of(ordered.iter().filter_map(|spec| there.get(&spec.name)));
    let mut involved = BTreeSet::new();
    for spec in ordered {
        involved.extend(holders.in_conflict_with(spec).into_iter().flat_map(|giver| [&giver.spec.name, &spec.name]));
    }
    ordered.iter().copied().filter(|spec| involved.contains(&spec.name)).collect()
}

/// Services that have to give up ports before their turn, as they are without these: of two that swap ports, one; and those whose own
/// change may wait for others. Jobs keep theirs, since every change of them is another run.
pub(super) fn in_the_way(ordered: &[&ServiceSpec], there: &BTreeMap<String, Service>) -> Vec<ServiceSpec> {
    let without = |(at, late): (usize, &&ServiceSpec)| {
        let mut spec = there.get(&late.name)?.spec.clone();
        let may_wait = late.labels.contains_key(DEPENDS_ON_LABEL);
        let others = ordered.iter().enumerate().filter(|(other, _)| *other < at || may_wait && *other > at);
        let wanted = PortSet::of(others.flat_map(|(_, other)| ports(other)));
        let is_less = ports(&spec).any(|port| wanted.conflicts(port));
        spec.edit_ports(|ports| ports.retain(|port| !wanted.conflicts(port)));
        let is_job = spec.mode.replicated_job.is_some() || spec.mode.global_job.is_some();
        (is_less && !is_job).then_some(spec)
    };
    ordered.iter().enumerate().filter_map(without).collect()
}

/// Has the swarm choose in place of the ports that these services give up. A plan is asked about one service at a time, where they still
/// have them, and a port's number changes nothing in where tasks go.
pub(super) fn take_as_free<'a>(spec: &mut ServiceSpec, givers: impl Iterator<Item = &'a Service>) {
    let own = spec.name.clone();
    let given = PortSet::of(givers.filter(|s| s.spec.name != own).flat_map(|s| ports(&s.spec)));
    spec.edit_ports(|ports| {
        ports.iter_mut().filter(|port| given.conflicts(port)).for_each(|port| port.published_port = 0);
    });
}

fn dependencies(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let before = spec.labels.get(DEPENDS_ON_LABEL).into_iter().flat_map(|label| label.split(','));
    before.filter_map(|one| one.trim().split(':').next())
}

fn clash(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    let other = PortSet::of(ports(b));
    ports(a).any(|port| other.conflicts(port))
}

/// Those whose number somebody has named.
fn ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| port.published_port != 0)
}

/// Published ports as (number, protocol, is in host mode).
struct PortSet(BTreeSet<(u32, String, bool)>);

impl PortSet {
    fn of<'a>(ports: impl Iterator<Item = &'a PortConfig>) -> PortSet {
        PortSet(ports.map(|port| (port.published_port, port.protocol.clone(), port.publish_mode == "host")).collect())
    }

    /// Whether another service cannot have this port. Two in host mode do not conflict: the scheduler keeps their tasks apart.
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

    fn there(specs: &[ServiceSpec]) -> BTreeMap<String, Service> {
        let service = |spec: &ServiceSpec| Service { spec: spec.clone(), ..Service::default() };
        specs.iter().map(|spec| (spec.name.clone(), service(spec))).collect()
    }

    /// The names in order, and who has to give up ports first, with what is left.
    fn changed(wanted: &[ServiceSpec], before: &[ServiceSpec]) -> (String, Vec<(String, Vec<u32>)>) {
        let there = there(before);
        let ordered: Vec<&ServiceSpec> = order(wanted, &there).into_iter().map(|at| &wanted[at]).collect();
        let names: Vec<&str> = ordered.iter().map(|spec| spec.name.as_str()).collect();
        let left = |spec: ServiceSpec| (spec.name.clone(), ports(&spec).map(|p| p.published_port).collect());
        (names.join(" "), in_the_way(&moving(&ordered, &there), &there).into_iter().map(left).collect())
    }

    #[test]
    fn who_gives_up_a_port_comes_before_who_gets_it() {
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
        let mut wanted: Vec<ServiceSpec> = (0..5000).map(link).collect();
        wanted.push(spec("s5000", &(50_001..65_000).collect::<Vec<_>>(), ""));
        let (names, in_the_way) = changed(&wanted, &wanted);
        assert!(names.split(' ').eq((0..=5000).rev().map(|n| format!("s{n}"))) && in_the_way.is_empty());
    }

    #[test]
    fn where_no_order_helps_one_gives_its_port_up_first() {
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
    fn a_plan_leaves_the_number_of_a_port_open_that_another_service_gives_up() {
        let there = there(&[spec("a", &[1], ""), spec("b", &[2], "")]);
        let mut wanted = spec("b", &[1, 2, 3], "");
        take_as_free(&mut wanted, there.values());
        let ports = wanted.endpoint_spec.unwrap().ports;
        assert_eq!(ports.iter().map(|port| port.published_port).collect::<Vec<_>>(), [0, 2, 3]);
    }
}
