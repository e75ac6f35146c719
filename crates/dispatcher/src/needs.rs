//! Defines what the managers must send to each node's agent: assignments (tasks, secrets and configs) and network
//! records. This module does no I/O.
//!
//! To add a kind of data, add an [`Assignment`] variant and extend three places: [`required_assignments`] (which nodes
//! need it), [`affected_nodes`] (which nodes a change affects) and the `assign` module (which message fields carry it).
//! The new data is then tracked, sent and revoked automatically.
//!
//! **The content behind an ID never changes**, so agents can report by ID what they have, and many nodes can be sent
//! the same bytes. For example, each version of a secret has its own ID. Only a task can change while it keeps its ID.
//! To tell which version of a task an agent has, the manager uses the Raft log index of the agent's last update.
//!
//! A network record describes one member of a network, such as a service or a task. Unlike assignments, records are not
//! tracked per agent, because there are too many. A swarm of 1,000 nodes may need 100,000 records. This module builds
//! the records and decides which networks each node needs. The `networks` module tracks the changes.

use control::rehearsal;
use control::routing::is_users_file;
use model::{
    Cluster, EndpointRecord, KeysRecord, Network, NetworkAttachment, NetworkId, NetworkTarget, Node, NodeId,
    NodeRecord, NodeState, Payload, PayloadId, PublishMode, STACK_LABEL, Secret, Service, ServiceRecord, SharedKey,
    Task, TaskId, TaskState,
};
use ring::hmac;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use store::{Delta, Kind, Object, Snapshot};

/// An object that is sent to a node because the node needs it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Assignment {
    /// One version of the data of a secret or config.
    Payload(Arc<Payload>),
    /// A task that the node runs or has run.
    Task(Arc<Task>),
}

/// Identifies an assignment. Assignments are sent in ID order, so payloads come before tasks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AssignmentId {
    Payload(PayloadId),
    Task(TaskId),
}

/// All assignments of a node.
pub(crate) type NodeAssignments = BTreeMap<AssignmentId, Assignment>;

/// Returns the node's tasks, and the payloads of the tasks that are running or may still run. A node that serves HTTP
/// routes also gets the TLS certificates and the users files (password lists for basic authentication).
pub(crate) fn required_assignments(snapshot: &Snapshot, node: &NodeId) -> NodeAssignments {
    let assigned = snapshot.tasks_on_node(node).filter(|t| t.status.state >= TaskState::Assigned);
    let tasks: Vec<Arc<Task>> = assigned.map(|task| rehearsal::isolate_task(snapshot, Task::for_agent(task))).collect();
    // A task that is stopping no longer needs its payloads.
    let payloads = tasks.iter().filter(|t| t.is_active()).flat_map(|t| t.spec.payloads());
    let payloads = payloads.chain(certificates(snapshot, node).map(|secret| secret.payload_id()));
    let secrets = serves_routes(snapshot, node).then(|| snapshot.objects_of(Kind::Secret));
    let users_files = secrets.into_iter().flatten().filter(is_users_file).filter_map(|object| object.dependency());
    let payloads = payloads.chain(users_files.map(|secret| secret.payload_id()));
    let payloads = payloads.filter_map(|id| snapshot.payload(&id)).cloned().map(Assignment::Payload);
    payloads.chain(tasks.iter().cloned().map(Assignment::Task)).map(|a| (a.id(), a)).collect()
}

/// Returns the secrets that hold TLS certificates for routes, if the node serves routes.
pub(crate) fn certificates<'a>(snapshot: &'a Snapshot, node: &NodeId) -> impl Iterator<Item = Arc<Secret>> + 'a {
    let secrets = serves_routes(snapshot, node).then(|| snapshot.objects_of(Kind::Secret));
    secrets.into_iter().flatten().filter_map(|object| match object {
        Object::Secret(secret) if secret.spec.is_certificate() => Some(secret),
        _ => None,
    })
}

/// Returns whether the node serves HTTP routes. A former route node does so while DNS failover may send clients to it.
pub(crate) fn serves_routes(snapshot: &Snapshot, node: &NodeId) -> bool {
    let Some((cluster, node)) = snapshot.cluster().zip(snapshot.node(node)) else { return false };
    let policy = &cluster.spec.policy;
    policy.is_route_node(node)
        || policy.route_nodes.is_some() && cluster.route_dns.nodes_in_use().any(|id| *id == node.id)
}

/// Returns the networks that a node needs: those of its tasks, and those that every node joins (`everywhere`).
pub(crate) fn required_networks(
    snapshot: &Snapshot,
    node: &NodeId,
    everywhere: &BTreeSet<NetworkId>,
) -> BTreeSet<NetworkId> {
    let tasks = snapshot.tasks_on_node(node).filter(|t| !t.status.state.is_terminal());
    tasks.flat_map(|t| &t.attachments).map(|a| &a.network).chain(everywhere).cloned().collect()
}

/// Returns whether every node joins this network, which is true of the ingress network and attachable networks.
pub(crate) fn is_on_all_nodes(network: &Network) -> bool {
    network.spec.ingress || network.spec.attachable
}

/// Returns the nodes whose assignments a change may affect. The `networks` module adds the nodes that share a network
/// with the changed object. A payload affects no node by itself, because it is written before any task uses it and
/// deleted only when no task uses it anymore.
pub(crate) fn affected_nodes(delta: &Delta) -> impl Iterator<Item = &NodeId> {
    [&delta.before, &delta.after].into_iter().flatten().filter_map(|object| match object {
        // The node's properties decide whether it serves routes.
        Object::Node(node) => Some(&node.id),
        object => task_node(Some(object)).map(|(node, _)| node),
    })
}

/// Returns whether a change may affect all nodes' assignments. This is true of changes to a TLS certificate, a basic
/// authentication users file, the selection of nodes that serve routes, or the encryption stage.
pub(crate) fn affects_all(delta: &Delta) -> bool {
    let is_certificate = |object: &Option<Object>| matches!(object, Some(Object::Secret(s)) if s.spec.is_certificate());
    match (&delta.before, &delta.after) {
        (Some(Object::Cluster(before)), Some(Object::Cluster(after))) if before.encryption != after.encryption => true,
        (Some(Object::Cluster(before)), Some(Object::Cluster(after))) => {
            before.spec.policy.route_nodes != after.spec.policy.route_nodes
                || before.route_dns.nodes_in_use().ne(after.route_dns.nodes_in_use())
        }
        (before, after) if before.iter().chain(after).any(is_users_file) => true,
        (before, after) => is_certificate(before) || is_certificate(after),
    }
}

/// Returns the node and ID of a task that has a node.
pub(crate) fn task_node(object: Option<&Object>) -> Option<(&NodeId, &TaskId)> {
    match object {
        Some(Object::Task(task)) => task.node_id.as_ref().map(|node| (node, &task.id)),
        _ => None,
    }
}

/// Returns whether a task has changed enough to be resent to its agent. Any field counts, including fields added later,
/// unless it is excluded here.
pub(crate) fn needs_resend(sent: &Arc<Task>, now: &Arc<Task>) -> bool {
    if Arc::ptr_eq(sent, now) {
        return false;
    }
    // Ignore status changes, because the agent reports them itself. The exceptions are `Orphaned`, which the managers
    // set, and the names of anonymous volumes, which the agent repeats until it sees that they are stored.
    let has_names = |task: &Task| task.status.container.as_ref().is_some_and(|c| !c.anonymous_names.is_empty());
    let is_orphaned = |task: &Task| task.status.state == TaskState::Orphaned;
    let unchanged = Task { meta: now.meta.clone(), status: now.status.clone(), ..Task::clone(sent) };
    is_orphaned(sent) != is_orphaned(now) || has_names(sent) != has_names(now) || unchanged != **now
}

// === Network records ===

/// Builds a service's record, or `None` if the service is not on the network. A stack neither becomes a copy nor stops
/// being one while it has services, so the record changes only with the service.
pub(crate) fn service_record(snapshot: &Snapshot, service: &Service, network: &Network) -> Option<ServiceRecord> {
    let spec = service.effective_spec();
    let copy = snapshot.cluster().and_then(|cluster| cluster.stack_copy_of(&service.spec));
    let requested = spec.task.networks.iter().find(|n| n.network == NetworkTarget::Swarm(network.id.clone()));
    let addresses = service.endpoint.addresses.iter().filter(|a| a.network == network.id);
    let serving = |port: &model::PortConfig| match port.protocol {
        model::Protocol::Tcp => {
            model::PortConfig { target_port: service.progress.serving_port(port.target_port), ..port.clone() }
        }
        _ => port.clone(),
    };
    let record = ServiceRecord {
        network: network.id.clone(),
        service: service.id.clone(),
        name: service.spec.name.clone(),
        aliases: requested.map(|n| n.aliases.clone()).unwrap_or_default(),
        mode: spec.endpoint.as_ref().map(|e| e.mode).unwrap_or_default(),
        addresses: addresses.map(|a| a.address.addr()).collect(),
        ports: match network.spec.ingress {
            true => service.endpoint.ports.iter().filter(|p| p.mode == PublishMode::Ingress).map(serving).collect(),
            false => Vec::new(),
        },
        prefer_local: network.spec.ingress && spec.prefer_local,
        local_ports: if network.spec.ingress { service.local_ports() } else { Default::default() },
        shutdown_delay: spec.shutdown_delay,
        has_routes: network.spec.ingress && spec.has_routes(),
        stack: service.spec.labels.get(STACK_LABEL).filter(|_| !network.spec.ingress).cloned(),
        copy_of: copy.filter(|_| !network.spec.ingress).map(|copy| copy.source.clone()),
    };
    let is_present = !record.addresses.is_empty() || !record.ports.is_empty() || record.has_routes;
    (requested.is_some() || is_present).then_some(record)
}

/// Builds a task's endpoint record, or `None` if the task is not on the network.
///
/// The record exists from the task's assignment until the task ends or its node is down. Removing the record at that
/// point keeps clients from waiting for a task that cannot respond. The endpoint becomes ready when the task is
/// `Running`, which requires a passed health check if the task has one. It stops being ready as soon as the task's
/// shutdown is requested.
pub(crate) fn endpoint_record(task: &Task, node: &Node, network: &Network) -> Option<EndpointRecord> {
    let attachment = task.attachments.iter().find(|a| a.network == network.id)?;
    // Include the container's short ID and hostname, because members of a clustered application find each other by
    // them.
    let own = task.short_container_id().map(str::to_owned).into_iter().chain(task.hostname_on(node));
    // The ingress network has no names, and nodes store a record more compactly if its replica has no alias of its own.
    let own = own.chain(task.compose_container_name().filter(|_| !network.spec.ingress));
    let listeners = task.status.listeners.as_ref().filter(|_| network.spec.ingress);
    let is_starting = task.status.state == TaskState::Starting && task.should_run();
    (!task.status.state.is_terminal()).then_some(EndpointRecord {
        network: network.id.clone(),
        task: task.id.clone(),
        service: task.service_id.clone(),
        is_standalone: false,
        default_route_port: listeners.and_then(|listeners| listeners.default_route_port()),
        name: task.name(),
        aliases: attachment.aliases.iter().cloned().chain(own).collect(),
        addresses: attachment.addresses.iter().map(|a| a.addr()).collect(),
        node: node.id.clone(),
        data_path: reachable_data_path(node)?,
        is_ready: task.status.state == TaskState::Running && task.should_run(),
        is_yet_to_start: task.status.state < TaskState::Starting,
        is_starting,
        awaits_health_check: task.awaits_health_check(),
        is_confined: network.spec.ingress && task.is_confined(),
        network_order: task.spec.swarm_networks().position(|id| *id == network.id).unwrap_or_default(),
    })
}

/// Builds a standalone container's endpoint record, or `None` if it is not on the network.
pub(crate) fn attachment_record(at: &NetworkAttachment, node: &Node, network: &Network) -> Option<EndpointRecord> {
    let (id, attachment) = (at.id.as_str(), &at.attachment);
    // The record requires a service ID, but a standalone container has no service. Use the container's ID instead,
    // truncated to the length of a service ID. That length is `id.len()`, because attachment IDs and service IDs have
    // the same format.
    let container_id = at.container.as_ref().and_then(|container| container.id.get(..id.len())?.parse().ok());
    Some(EndpointRecord {
        network: network.id.clone(),
        task: id.parse().ok()?,
        service: container_id.or_else(|| id.parse().ok())?,
        is_standalone: true,
        default_route_port: None,
        name: at.container.as_ref().map_or(id, |container| &container.name).to_owned(),
        aliases: attachment.aliases.clone(),
        addresses: attachment.addresses.iter().map(|a| a.addr()).collect(),
        node: node.id.clone(),
        data_path: reachable_data_path(node)?,
        is_ready: at.container.is_some(),
        is_yet_to_start: at.container.is_none(),
        is_starting: false,
        awaits_health_check: false,
        is_confined: false,
        network_order: 0,
    })
    .filter(|_| attachment.network == network.id)
}

/// Returns the address for overlay traffic to a node's containers, or `None` if the node is down.
pub(crate) fn reachable_data_path(node: &Node) -> Option<IpAddr> {
    node.data_path().filter(|_| node.status.state != NodeState::Down)
}

/// Builds a node's record. Only the ingress network has node records.
pub(crate) fn node_record(node: &Node, network: &Network) -> Option<NodeRecord> {
    let data_path = node.data_path().filter(|_| network.spec.ingress)?;
    Some(NodeRecord { network: network.id.clone(), node: node.id.clone(), data_path })
}

/// Builds a network's key record, or `None` if it needs no keys. The keys are derived from the cluster's key ring
/// and the network's ID, so they cannot decrypt another network's traffic.
pub(crate) fn keys_record(cluster: &Cluster, network: &Network) -> Option<KeysRecord> {
    if !control::tunnel_keys::has_keys(cluster, network) {
        return None;
    }
    let own = |key: &SharedKey| {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.key), network.id.as_str().as_bytes());
        SharedKey { id: key.id, key: derived.as_ref().try_into().expect("SHA-256 has 32 bytes") }
    };
    let keys = cluster.tunnel_keys.keys.iter().map(own).collect();
    Some(KeysRecord { network: network.id.clone(), keys })
}

// === impl Assignment ===

impl Assignment {
    pub(crate) fn id(&self) -> AssignmentId {
        match self {
            Assignment::Payload(payload) => AssignmentId::Payload(payload.id.clone()),
            Assignment::Task(task) => AssignmentId::Task(task.id.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};
    use model::{DataSelection, DependencyId, FileMode, FileTarget, SecretReference, TaskSpec, TaskStatus, Timestamp};
    use store::{Change, Event, Store, Transaction};

    /// Returns a task that uses the first version of this secret.
    fn task(n: u64, node: Option<u64>, state: TaskState, secret: u64) -> Task {
        let mut spec = TaskSpec::default();
        spec.container_mut().unwrap().secrets.push(SecretReference {
            secret_id: id(secret),
            secret_name: "s".parse().unwrap(),
            target: FileTarget {
                path: "s".parse().unwrap(),
                uid: 0,
                gid: 0,
                mode: FileMode::DEFAULT,
                is_directory: false,
            },
            given: DataSelection { version: Some(1), signal: None, templating: None },
            variables: Default::default(),
        });
        Task {
            id: id(n),
            slot: n,
            spec: Arc::new(spec),
            node_id: node.map(id),
            status: TaskStatus { state, ..TaskStatus::default() },
            ..testing::task()
        }
    }

    fn put_payload(secret: u64) -> Change {
        let id = PayloadId { of: DependencyId::Secret(id(secret)), version: 1 };
        Change::Put(testing::payload(id, *b"x").into())
    }

    #[test]
    fn changed_assignments_mark_the_node_affected() {
        use TaskState::{Assigned, Failed, Pending, Running, Shutdown};
        let store = Store::new();
        let mut changes = store.changes();
        let put = |task: Task| Change::Put(task.into());
        let steps = [
            vec![put_payload(50), put_payload(51)],
            vec![put(task(10, None, Pending, 50)), put(task(11, Some(2), Assigned, 50))],
            vec![put(task(10, Some(1), Assigned, 50))],
            vec![put(task(10, Some(1), Running, 50))],
            vec![put(task(10, Some(1), Running, 51))],
            vec![put(Task { desired: Shutdown, ..task(10, Some(1), Running, 51) }), put(task(11, Some(2), Failed, 50))],
            vec![Change::Remove(id::<TaskId>(10).into()), Change::Remove(id::<TaskId>(11).into())],
        ];
        let mut sizes = Vec::new();
        for (index, step) in (1..).zip(steps) {
            let before = store.snapshot();
            store.apply(index, &Transaction { changes: step, ..Transaction::new(Timestamp(index)) }).unwrap();
            let Some(Event::Commit(commit)) = changes.try_next() else { panic!("expected a commit event") };
            let affected: Vec<&NodeId> = commit.deltas.iter().flat_map(affected_nodes).collect();
            for node in [id(1), id(2)] {
                let now = required_assignments(&store.snapshot(), &node);
                assert!(now == required_assignments(&before, &node) || affected.contains(&&node), "{index}: {node}");
                sizes.push(now.len());
            }
        }
        assert_eq!(sizes, [0, 0, 0, 2, 2, 2, 2, 2, 2, 2, 1, 1, 0, 0], "tasks, and the payloads of active tasks");
    }

    #[test]
    fn stop_reaches_the_node_only_when_it_is_final() {
        for (lost_at, expected) in [(Some(Timestamp(1)), TaskState::Running), (None, TaskState::Shutdown)] {
            let failover = model::Failover { lost_at, ..model::Failover::default() };
            let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
            tx.create(Task { node_id: Some(id(1)), desired: TaskState::Shutdown, failover, ..testing::task() });
            store.apply(1, &tx).unwrap();
            let sent: Vec<Assignment> = required_assignments(&store.snapshot(), &id(1)).into_values().collect();
            assert!(matches!(&sent[..], [Assignment::Task(task)] if task.desired == expected), "{sent:?}");
        }
    }

    #[test]
    fn provisional_stop_does_not_reach_the_node() {
        let failover = model::Failover { lost_at: Some(Timestamp(1)), ..model::Failover::default() };
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
        tx.create(Task { node_id: Some(id(1)), desired: TaskState::Shutdown, failover, ..testing::task() });
        store.apply(1, &tx).unwrap();
        let sent: Vec<Assignment> = required_assignments(&store.snapshot(), &id(1)).into_values().collect();
        assert!(matches!(&sent[..], [Assignment::Task(task)] if task.desired == TaskState::Running), "{sent:?}");
    }

    #[test]
    fn node_gets_the_isolated_form_of_a_task_in_a_rehearsal() {
        for is_rehearsal in [false, true] {
            let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
            tx.create(Cluster { is_rehearsal, ..testing::cluster() });
            tx.create(Node { id: id(1), ..testing::node("spare") });
            tx.create(Task { desired: TaskState::Running, ..task(10, Some(1), TaskState::Assigned, 50) });
            store.apply(1, &tx).unwrap();
            let sent: Vec<Assignment> = required_assignments(&store.snapshot(), &id(1)).into_values().collect();
            let [Assignment::Task(task)] = &sent[..] else { panic!("{sent:?}") };
            assert_eq!((task.should_run(), task.spec.networks.is_empty()), (true, !is_rehearsal));
        }
    }

    #[test]
    fn task_is_resent_except_for_status_changes() {
        let sent = Arc::new(task(10, Some(1), TaskState::Assigned, 50));
        let is_resent = |change: fn(&mut Task)| {
            let mut now = Task::clone(&sent);
            now.meta.version += 1;
            change(&mut now);
            needs_resend(&sent, &Arc::new(now))
        };
        assert!(!is_resent(|_| {}));
        assert!(!is_resent(
            |t| t.status = TaskStatus { state: TaskState::Failed, err: "1".into(), ..Default::default() }
        ));
        assert!(is_resent(|t| t.status.state = TaskState::Orphaned));
        assert!(is_resent(|t| t.desired = TaskState::Shutdown));
        assert!(is_resent(|t| t.spec = Arc::default()));
        assert!(is_resent(|t| t.failures += 1), "any other field counts too");
    }
}
