//! What a node must know, by kind: the one place that says it. Pure.
//!
//! One more kind is one more [`Assignment`]: [`needs`] says which node needs it, [`concerned`] whose needs a change touches, and
//! `assign` in which fields of a message it is sent. What an agent has, lacks and is to forget follows from that.
//!
//! **What an id names never changes**: so agents can say by id what they have, and many nodes can be sent the same bytes. What does
//! change has its version in its id, as data has. Only tasks change under their id, and what an agent has of them follows from its
//! position.
//!
//! Who is on a network is no such kind: there may be a hundred thousand of them, on a thousand nodes. Here is what nodes are told of
//! each, and which node needs which network; `networks` knows what is new of one.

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

/// Something that a node is sent because it needs it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Assignment {
    /// One version of the data of a secret or config.
    Payload(Arc<Payload>),
    /// A task that it runs, or has run.
    Task(Arc<Task>),
}

/// Names an assignment. They are sent in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AssignmentId {
    Payload(PayloadId),
    Task(TaskId),
}

/// All that a node needs.
pub(crate) type NodeAssignments = BTreeMap<AssignmentId, Assignment>;

/// What the node needs: its tasks, and the data of those that run there or may come to.
pub(crate) fn required_assignments(snapshot: &Snapshot, node: &NodeId) -> NodeAssignments {
    let tasks = || snapshot.tasks_on_node(node).filter(|t| t.status.state >= TaskState::Assigned);
    // What a task is asked to stop with it does not need again.
    let payloads = tasks().filter(|t| t.is_active()).flat_map(|t| t.spec.payloads());
    let payloads = payloads.chain(certificates(snapshot, node).map(|secret| secret.payload_id()));
    let payloads = payloads.filter_map(|id| snapshot.payload(&id)).cloned().map(Assignment::Payload);
    payloads.chain(tasks().cloned().map(Assignment::Task)).map(|a| (a.id(), a)).collect()
}

/// The secrets that are certificates for hosts, where the node takes requests for them.
pub(crate) fn certificates<'a>(snapshot: &'a Snapshot, node: &NodeId) -> impl Iterator<Item = Arc<Secret>> + 'a {
    let secrets = serves_routes(snapshot, node).then(|| snapshot.objects_of(Kind::Secret));
    secrets.into_iter().flatten().filter_map(|object| match object {
        Object::Secret(secret) if secret.spec.is_certificate() => Some(secret),
        _ => None,
    })
}

/// Whether the node takes HTTP requests for services' routes.
pub(crate) fn serves_routes(snapshot: &Snapshot, node: &NodeId) -> bool {
    let policy = snapshot.cluster().map(|cluster| &cluster.spec.policy);
    policy.zip(snapshot.node(node)).is_some_and(|(policy, node)| policy.is_route_node(node))
}

/// The networks that a node needs: those that its tasks' containers are on, and those that every node is on.
pub(crate) fn required_networks(
    snapshot: &Snapshot,
    node: &NodeId,
    everywhere: &BTreeSet<NetworkId>,
) -> BTreeSet<NetworkId> {
    let tasks = snapshot.tasks_on_node(node).filter(|t| !t.status.state.is_terminal());
    tasks.flat_map(|t| &t.attachments).map(|a| &a.network).chain(everywhere).cloned().collect()
}

/// Every node is on the ingress network, and on each that any container may join at any time.
pub(crate) fn is_on_all_nodes(network: &Network) -> bool {
    network.spec.ingress || network.spec.attachable
}

/// The nodes whose needs a change may touch: their streams look again. (Those that are on a network with whoever changed,
/// `networks` names.) Data is written before the first task that has it, and
/// forgotten after the last, so that it concerns nobody by itself.
pub(crate) fn affected_nodes(delta: &Delta) -> impl Iterator<Item = &NodeId> {
    [&delta.before, &delta.after].into_iter().flatten().filter_map(|object| match object {
        // What it is like decides whether it takes requests.
        Object::Node(node) => Some(&node.id),
        object => task_node(Some(object)).map(|(node, _)| node),
    })
}

/// Whether a change may touch the needs of all nodes: a certificate, or which of them take requests for hosts.
pub(crate) fn affects_all(delta: &Delta) -> bool {
    let is_certificate = |object: &Option<Object>| matches!(object, Some(Object::Secret(s)) if s.spec.is_certificate());
    match (&delta.before, &delta.after) {
        (Some(Object::Cluster(before)), Some(Object::Cluster(after))) => {
            before.spec.policy.route_nodes != after.spec.policy.route_nodes
        }
        (before, after) => is_certificate(before) || is_certificate(after),
    }
}

/// A task that has a node, and its node.
pub(crate) fn task_node(object: Option<&Object>) -> Option<(&NodeId, &TaskId)> {
    match object {
        Some(Object::Task(task)) => task.node_id.as_ref().map(|node| (node, &task.id)),
        _ => None,
    }
}

/// True when the agent that was sent a task must hear of what it is now. Every field counts that is not named here, also one that
/// is yet to be added.
pub(crate) fn needs_resend(sent: &Arc<Task>, now: &Arc<Task>) -> bool {
    if Arc::ptr_eq(sent, now) {
        return false;
    }
    // What the agent itself reported, it knows; that its task was given up, it does not.
    let is_orphaned = |task: &Task| task.status.state == TaskState::Orphaned;
    let unchanged = Task { meta: now.meta.clone(), status: now.status.clone(), ..Task::clone(sent) };
    is_orphaned(sent) != is_orphaned(now) || unchanged != **now
}

// === what nodes are told of networks ===

/// Of a service; `None` when it is not on the network.
pub(crate) fn service_record(service: &Service, network: &Network) -> Option<ServiceRecord> {
    let spec = service.effective_spec();
    let requested = spec.task.networks.iter().find(|n| n.network == NetworkTarget::Swarm(network.id.clone()));
    let addresses = service.endpoint.addresses.iter().filter(|a| a.network == network.id);
    let record = ServiceRecord {
        network: network.id.clone(),
        service: service.id.clone(),
        name: service.spec.name.clone(),
        aliases: requested.map(|n| n.aliases.clone()).unwrap_or_default(),
        mode: spec.endpoint.as_ref().map(|e| e.mode).unwrap_or_default(),
        addresses: addresses.map(|a| a.address.addr()).collect(),
        ports: match network.spec.ingress {
            true => service.endpoint.ports.iter().filter(|p| p.mode == PublishMode::Ingress).cloned().collect(),
            false => Vec::new(),
        },
        prefer_local: network.spec.ingress && spec.prefer_local,
        shutdown_delay: spec.shutdown_delay,
        has_routes: network.spec.ingress && spec.has_routes(),
        stack: service.spec.labels.get(STACK_LABEL).filter(|_| !network.spec.ingress).cloned(),
    };
    let is_present = !record.addresses.is_empty() || !record.ports.is_empty() || record.has_routes;
    (requested.is_some() || is_present).then_some(record)
}

/// Characters of a container's id by which engines call it.
const SHORT_ID_LEN: usize = 12;

/// Of a container, from when its task has a node until it has ended, or its node is down: whoever is connected to it waits for nobody
/// then. `None` when it is not on the network. It takes new connections when it runs, which it does only when it is healthy, and no more
/// from the commit on that asks it to stop.
pub(crate) fn endpoint_record(task: &Task, node: &Node, network: &Network) -> Option<EndpointRecord> {
    let attachment = task.attachments.iter().find(|a| a.network == network.id)?;
    let short_id = task.status.container.as_ref().and_then(|container| container.id.get(..SHORT_ID_LEN));
    // What the container takes for its own name, and tells others: members of a cluster find each other by it.
    let own = short_id.map(str::to_owned).into_iter().chain(task.hostname_on(node));
    let listeners = task.status.listeners.as_ref().filter(|_| network.spec.ingress);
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
        is_starting: task.status.state == TaskState::Starting && task.should_run(),
        network_order: task.spec.swarm_networks().position(|id| *id == network.id).unwrap_or_default(),
    })
}

/// Of a container that is no task; `None` when it is not on the network.
pub(crate) fn attachment_record(at: &NetworkAttachment, node: &Node, network: &Network) -> Option<EndpointRecord> {
    let (id, attachment) = (at.id.as_str(), &at.attachment);
    // All ids look alike, and an engine's is long enough for one.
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
        network_order: 0,
    })
    .filter(|_| attachment.network == network.id)
}

/// Where packets to a node's containers go; `None` when it is down.
pub(crate) fn reachable_data_path(node: &Node) -> Option<IpAddr> {
    node.data_path().filter(|_| node.status.state != NodeState::Down)
}

/// Of a node; `None` but on the ingress network.
pub(crate) fn node_record(node: &Node, network: &Network) -> Option<NodeRecord> {
    let data_path = node.data_path().filter(|_| network.spec.ingress)?;
    Some(NodeRecord { network: network.id.clone(), node: node.id.clone(), data_path })
}

/// Of the keys of a network; `None` where it is not encrypted. They follow from the cluster's ring and open nothing of other networks.
pub(crate) fn keys_record(cluster: &Cluster, network: &Network) -> Option<KeysRecord> {
    let own = |key: &SharedKey| {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.key), network.id.as_str().as_bytes());
        SharedKey { id: key.id, key: derived.as_ref().try_into().expect("SHA-256 has 32 bytes") }
    };
    let keys = cluster.tunnel_keys.keys.iter().map(own).collect();
    network.spec.is_encrypted().then(|| KeysRecord { network: network.id.clone(), keys })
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

    /// A task with the first version of this secret.
    fn task(n: u64, node: Option<u64>, state: TaskState, secret: u64) -> Task {
        let mut spec = TaskSpec::default();
        spec.container_mut().unwrap().secrets.push(SecretReference {
            secret_id: id(secret),
            secret_name: "s".parse().unwrap(),
            target: FileTarget { path: "s".parse().unwrap(), uid: 0, gid: 0, mode: FileMode::DEFAULT },
            given: DataSelection { version: Some(1), signal: None, templating: None },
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
            let Some(Event::Commit(commit)) = changes.try_next() else { panic!("a commit is told") };
            let affected: Vec<&NodeId> = commit.deltas.iter().flat_map(affected_nodes).collect();
            for node in [id(1), id(2)] {
                let now = required_assignments(&store.snapshot(), &node);
                assert!(now == required_assignments(&before, &node) || affected.contains(&&node), "{index}: {node}");
                sizes.push(now.len());
            }
        }
        assert_eq!(sizes, [0, 0, 0, 2, 2, 2, 2, 2, 2, 2, 1, 1, 0, 0], "tasks, and the data of those that run");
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
        assert!(is_resent(|t| t.failures += 1), "a field that nobody thought of");
    }
}
