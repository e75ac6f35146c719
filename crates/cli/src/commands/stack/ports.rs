//! Published ports that go from one service of a stack to another.

use docker_api::{PortConfig, Service, ServiceSpec};
use stack::DEPENDS_ON_LABEL;
use std::collections::{BTreeMap, BTreeSet};

/// The order in which services are to be changed, as their places among `wanted`: who gives up a port comes before who gets it, as far
/// as `depends_on` lets it. Otherwise they stay as they were.
pub(super) fn order(wanted: &[ServiceSpec], there: &BTreeMap<String, Service>) -> Vec<usize> {
    let mut left: Vec<usize> = (0..wanted.len()).collect();
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let others = |at: usize| left.iter().filter(move |other| **other != at).map(|other| &wanted[*other].name);
        let may = |at: &usize| !others(*at).any(|name| comes_after(&wanted[*at], name));
        let can = |at: &usize| !others(*at).any(|name| there.get(name).is_some_and(|s| clash(&wanted[*at], &s.spec)));
        let next = left.iter().position(|at| may(at) && can(at)).or_else(|| left.iter().position(may));
        ordered.push(left.remove(next.unwrap_or(0)));
    }
    ordered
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

fn comes_after(spec: &ServiceSpec, name: &str) -> bool {
    let before = spec.labels.get(DEPENDS_ON_LABEL).into_iter().flat_map(|label| label.split(','));
    before.filter_map(|one| one.trim().split(':').next()).any(|one| one == name)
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
        (names.join(" "), in_the_way(&ordered, &there).into_iter().map(left).collect())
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
