//! Builds the cluster information that a node receives in its session, and decides which store changes affect that
//! information. This module does no I/O.
//!
//! Thousands of sessions call these functions, so the functions must not iterate over all nodes.

use crate::liveness::{gossips, heartbeat_interval};
use crate::needs;
use control::canary::traffic_percent;
use control::routing;
use model::{NodeId, RoutePolicy};
use rpc::proto::dispatcher::{GossipKey, Manager, RoutedService, Routing, SessionMessage};
use store::{Delta, Object, Snapshot};

/// Builds the session message for a node, or `None` if it is not a member.
pub(crate) fn for_member(snapshot: &Snapshot, node: &NodeId, id: &str) -> Option<SessionMessage> {
    let spec = &snapshot.node(node)?.spec;
    let promoted = snapshot.cluster().and_then(|c| c.security.certificates.promoted_after.get(node).copied());
    Some(SessionMessage {
        desired_role: spec.role.as_str().to_owned(),
        availability: spec.availability.as_str().to_owned(),
        certificate_after: promoted.unwrap_or_default(),
        routing: needs::serves_routes(snapshot, node).then(|| routing(snapshot, node)),
        ..common_message(snapshot, node, id)
    })
}

/// Builds the routing settings for a node that serves HTTP routes.
fn routing(snapshot: &Snapshot, node: &NodeId) -> Routing {
    let challenges = snapshot.cluster().into_iter().flat_map(|cluster| cluster.acme.challenge_responses());
    let policy = snapshot.cluster().map(|cluster| &cluster.spec.policy.routes);
    let (services, input) = routing::route_input(snapshot);
    let services = services.into_iter().zip(routes::wire::encode(&input)).map(|(service, labels)| RoutedService {
        service_id: service.id.to_string(),
        name: service.spec.name.to_string(),
        labels: labels.into_iter().collect(),
        canary_tasks: service.progress.canary.iter().flat_map(|c| &c.tasks).map(ToString::to_string).collect(),
        canary_percent: traffic_percent(service).into(),
    });
    Routing {
        certificates: needs::certificates(snapshot, node).map(|secret| secret.id.to_string()).collect(),
        answers: challenges.map(|(token, response)| (token.clone(), response.clone())).collect(),
        services: services.collect(),
        is_logged: policy.is_some_and(|policy| policy.is_logged),
        balancers: policy.into_iter().flat_map(|policy| &policy.balancers).map(ToString::to_string).collect(),
        trusted_proxies: policy
            .into_iter()
            .flat_map(|policy| &policy.trusted_proxies)
            .map(ToString::to_string)
            .collect(),
        keyed_cookies: true,
    }
}

/// Builds the part of the session message that does not depend on the node's spec.
pub(crate) fn common_message(snapshot: &Snapshot, node: &NodeId, id: &str) -> SessionMessage {
    let managers = snapshot.managers().map(|(n, m)| Manager { node_id: n.id.to_string(), addr: m.addr.clone() });
    let cluster = snapshot.cluster();
    let ticks = cluster.map(|c| c.spec.raft.ticks);
    let keys = cluster.map(|c| c.gossip_keys.iter().map(|k| GossipKey { id: k.id, key: k.key.to_vec() }).collect());
    SessionMessage {
        forget_position: false,
        session_id: id.to_owned(),
        managers: managers.collect(),
        heartbeat_period_ms: u64::try_from(heartbeat_interval(snapshot).as_millis()).unwrap_or(u64::MAX),
        desired_role: String::new(),
        gossip_keys: keys.unwrap_or_default(),
        root_certificate_pem: cluster.map(|c| c.trusted_roots_pem()).unwrap_or_default(),
        // An external CA chooses the validity period itself. The value 0 makes the node accept any period.
        node_cert_expiry_s: cluster.filter(|c| !c.uses_external_ca()).map_or(0, |c| c.spec.node_cert_expiry.as_secs()),
        certificate_after: 0,
        cluster_version: cluster.map_or(0, |c| c.meta.version),
        certificate_marked: cluster.is_some_and(|c| c.security.attestation.is_some()),
        raft_heartbeat_tick: ticks.map_or(0, |t| t.heartbeat),
        raft_election_tick: ticks.map_or(0, |t| t.election),
        gossip_off: !gossips(snapshot, node),
        availability: String::new(),
        routing: None,
        unreachable: cluster.is_some_and(|c| c.route_dns.is_excluded(node)),
    }
}

/// Returns whether a change may affect every node's session message.
pub(crate) fn affects_all(delta: &Delta) -> bool {
    match (&delta.before, &delta.after) {
        (Some(Object::Node(before)), Some(Object::Node(after))) => before.manager != after.manager,
        // Adding or removing a node affects the other nodes, because the swarm's size determines which nodes take part
        // in gossip.
        (Some(Object::Node(_) | Object::Cluster(_)), _) | (_, Some(Object::Node(_) | Object::Cluster(_))) => true,
        _ => needs::affects_all(delta) || affects_routes(delta),
    }
}

/// Returns the single node that a change affects, if any.
pub(crate) fn affected_node(delta: &Delta) -> Option<&NodeId> {
    if let Some(Object::Node(node)) = &delta.after { Some(&node.id) } else { None }
}

/// Returns whether a change affects the routing settings.
fn affects_routes(delta: &Delta) -> bool {
    let routing_inputs = |object: &Option<Object>| match object {
        Some(Object::Service(service)) => {
            // Networks matter because a `forwardauth` middleware can refer to its auth service by a network alias.
            let networks = service.effective_spec().task.networks.clone();
            let canaries = service.progress.canary.as_ref().map(|c| (c.tasks.clone(), traffic_percent(service)));
            Some((
                routing::serving_input(service, &RoutePolicy::default()),
                networks,
                canaries,
                service.progress.is_authenticator,
                service.maintenance_page().cloned(),
            ))
        }
        _ => None,
    };
    routing_inputs(&delta.before).unwrap_or_default() != routing_inputs(&delta.after).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};
    use model::{Availability, ManagerStatus, Node, NodeState, Service, Timestamp};
    use store::{Change, Event, Store, Transaction};

    fn node(n: u64, change: impl FnOnce(&mut Node)) -> Change {
        let mut node = Node { id: id(n), ..testing::node("h1") };
        change(&mut node);
        Change::Put(node.into())
    }

    fn service(change: impl FnOnce(&mut Service)) -> Change {
        let mut service = testing::service("web");
        change(&mut service);
        Change::Put(service.into())
    }

    // Promise: dns-drain
    #[test]
    fn former_route_node_serves_while_clients_may_have_its_address() {
        use model::DnsPhase::{Absent, Cached, Leaving};
        let store = Store::new();
        for (index, phase, expected) in [(1, Leaving, true), (2, Cached, true), (3, Absent, false)] {
            let mut cluster = testing::cluster();
            cluster.spec.policy.route_nodes = Some(vec!["node.role==manager".parse().unwrap()]);
            let entry = model::DnsNode { phase, since: Timestamp(1), failures: 1, addresses: Default::default() };
            cluster.route_dns.nodes.insert(id(1), entry);
            let changes = vec![Change::Put(cluster.into()), node(1, |_| {})];
            store.apply(index, &Transaction { changes, ..Transaction::new(Timestamp(index)) }).unwrap();
            assert_eq!(for_member(&store.snapshot(), &id(1), "session").unwrap().routing.is_some(), expected);
        }
    }

    // Promise: dns-probes
    #[test]
    fn only_an_excluded_node_is_told_to_fail_its_health_check() {
        let (store, mut cluster, address) = (Store::new(), testing::cluster(), [192, 0, 2, 1].into());
        cluster.route_dns.faults =
            [(id(1), model::ProxyFault::LinkDown(address)), (id(2), model::ProxyFault::Unverified(address))].into();
        let changes = vec![Change::Put(cluster.into()), node(1, |_| {}), node(2, |_| {})];
        store.apply(1, &Transaction { changes, ..Transaction::new(Timestamp(1)) }).unwrap();
        assert_eq!([1, 2].map(|n| for_member(&store.snapshot(), &id(n), "s").unwrap().unreachable), [true, false]);
    }

    // Promise: agent-many
    #[test]
    fn change_wakes_only_the_affected_sessions() {
        let store = Store::new();
        let mut changes = store.changes();
        let mut cluster = testing::cluster();
        cluster.spec.policy.route_nodes = Some(Vec::new());
        let manages = |addr: &str| Some(ManagerStatus { raft_id: 1, addr: addr.into() });
        let routed = |host: &str| vec![host.parse().unwrap()];
        let mut certificate = testing::secret("a.org");
        certificate.spec.labels.insert(model::DependencySpec::CERTIFICATE.into(), "a.org".into());
        let stopped = |page: &str| {
            let stop = model::ServiceStop {
                timeout: None,
                cause: model::StopCause::User,
                at: Timestamp(1),
                spec_version: 0,
                page: page.into(),
                start: None,
            };
            service(|s| (s.spec.routes, s.progress.stop) = (routed("b.org"), Some(stop.into())))
        };
        let steps: [(&str, Change, &[u64]); 17] = [
            ("a node joins", node(1, |_| {}), &[1, 2]),
            ("a second node joins", node(2, |_| {}), &[1, 2]),
            ("the cluster changes", Change::Put(cluster.into()), &[1, 2]),
            ("a node is down", node(2, |n| n.status.state = NodeState::Down), &[2]),
            ("the node is drained", node(2, |n| n.spec.availability = Availability::Drain), &[2]),
            ("the node becomes a manager", node(2, |n| n.manager = manages("10.0.0.2:2377")), &[1, 2]),
            ("the manager's address changes", node(2, |n| n.manager = manages("10.0.0.3:2377")), &[1, 2]),
            ("a service without routes", service(|_| {}), &[]),
            ("a task is created", Change::Put(testing::task().into()), &[]),
            ("the service becomes an authenticator", service(|s| s.progress.is_authenticator = true), &[1, 2]),
            ("the service gets a route", service(|s| s.spec.routes = routed("a.org")), &[1, 2]),
            ("the route changes", service(|s| s.spec.routes = routed("b.org")), &[1, 2]),
            ("the service is stopped", stopped(""), &[1, 2]),
            ("its maintenance page changes", stopped("Closed"), &[1, 2]),
            ("a certificate is created", Change::Put(certificate.into()), &[1, 2]),
            ("the service is removed", Change::Remove(testing::service("web").id.into()), &[1, 2]),
            ("the manager is removed", Change::Remove(id::<NodeId>(2).into()), &[1, 2]),
        ];
        for (index, (step, change, expected)) in (1..).zip(steps) {
            let before = store.snapshot();
            store.apply(index, &Transaction { changes: vec![change], ..Transaction::new(Timestamp(index)) }).unwrap();
            let Some(Event::Commit(commit)) = changes.try_next() else { panic!("{step}: expected a commit event") };
            for n in [1, 2] {
                let is_woken = commit.deltas.iter().any(|d| affects_all(d) || affected_node(d) == Some(&id(n)));
                let is_same = for_member(&before, &id(n), "s") == for_member(&store.snapshot(), &id(n), "s");
                assert!(is_woken || is_same, "{step}: node {n} is not notified");
                assert_eq!(is_woken, expected.contains(&n), "{step}: node {n}");
            }
        }
    }
}
