//! Maps a change in the store to the services that must be reconciled.

use crate::autoscale_settings::can_sleep;
use crate::backup_settings::SwarmBackup;
use crate::planning::kept_places::may_claim_resources;
use crate::planning::preemption::services_of_copies;
use crate::volume_location::{VolumeLocator, needs_neighbors};
use model::{
    Availability, Cluster, Node, OnNodeLoss, RebalancePolicy, ServiceId, Task, TaskState, VirtualIp, VolumeName,
    VolumeOperation,
};
use std::collections::BTreeSet;
use store::{Delta, Object, ObjectId, Snapshot};

/// A unit of work for the control loops. Each key stands for a set of services.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReconcileKey {
    /// A service (or the remaining tasks of a removed one), and the services that are waiting for it as a dependency.
    Service(model::ServiceId),
    /// The services with tasks on a node. The node may no longer exist.
    Node(model::NodeId),
    /// The services with tasks that wait for a node: unassigned tasks, and tasks that still run on a drained node until
    /// their volumes have moved. Also the services of stack copies, if such a task could preempt them.
    Unplaced,
    /// The global services and global jobs.
    Global,
    /// The services that the cluster's policy rebalances when a node starts to accept tasks.
    NodeJoined,
    /// The services that reference a secret or config. The secret or config may no longer exist.
    Dependency(ObjectId),
    /// The services that mount a local volume.
    Volume(VolumeName),
    /// The single replicas in the Compose project of a service, if they work only on one node.
    Project(model::ServiceId),
    /// All services. Used at startup and after missed changes.
    All,
}

/// Returns the keys whose reconciliation the change may affect.
pub fn affected(delta: &Delta) -> BTreeSet<ReconcileKey> {
    let mut keys = affected_by_kind(delta);
    keys.extend(affected_by_volumes(delta));
    if let (Some(Object::Task(b)), Some(Object::Task(a))) = (&delta.before, &delta.after) {
        let runs = |task: &Task| task.should_run() && task.status.state == TaskState::Running;
        keys.extend((a.data().is_compose && runs(a) && !runs(b)).then(|| ReconcileKey::Project(a.service_id.clone())));
    }
    keys
}

/// Returns the key to reconcile if the change matters to local volumes. Such a change either reveals which node holds a
/// volume, or may unblock a task that is waiting for that node.
fn affected_by_volumes(delta: &Delta) -> Option<ReconcileKey> {
    let format = |n: &Node| n.description.as_ref().map(|own| own.reads_format);
    let repository = |c: &Cluster| SwarmBackup::requested_location(&c.spec).map(str::to_owned);
    let policy = |c: &Cluster| (OnNodeLoss::from_labels(None, Some(c)), repository(c));
    match (delta.before.as_ref()?, &delta.after) {
        (Object::Task(b), Some(Object::Task(a))) => {
            (!b.has_started() && a.has_started() && (a.has_local_volumes() || a.data().is_compose))
                .then(|| ReconcileKey::Service(a.service_id.clone()))
        }
        (Object::Service(b), Some(Object::Service(a))) if b.spec_version == a.spec_version => None,
        (Object::Service(b), _) => b.has_local_volumes().then_some(ReconcileKey::Unplaced),
        (Object::Cluster(b), Some(Object::Cluster(a))) => {
            (policy(b) != policy(a) || b.stack_copies != a.stack_copies).then_some(ReconcileKey::Unplaced)
        }
        // The running services get their records once the last node has been upgraded.
        (Object::Node(b), Some(Object::Node(a))) => {
            (format(b) < format(a) && format(b).is_some()).then_some(ReconcileKey::All)
        }
        (Object::Node(b), None) => {
            format(b).is_some_and(|old| old < model::persisted::FORMAT).then_some(ReconcileKey::All)
        }
        _ => None,
    }
}

fn affected_by_kind(delta: &Delta) -> BTreeSet<ReconcileKey> {
    match (&delta.before, &delta.after) {
        (Some(Object::Task(b)), Some(Object::Task(a))) => task_changed(b, a),
        (Some(Object::Task(t)), _) | (_, Some(Object::Task(t))) => {
            let freed = delta.after.is_none() && t.holds_resources();
            service_keys(&t.service_id, freed || may_claim_resources(t))
        }
        (Some(Object::Node(b)), Some(Object::Node(a))) => node_changed(b, a),
        (Some(Object::Node(n)), _) | (_, Some(Object::Node(n))) => {
            [ReconcileKey::Node(n.id.clone()), ReconcileKey::Unplaced, ReconcileKey::Global, ReconcileKey::NodeJoined]
                .into()
        }
        (before, Some(Object::Service(a))) => {
            let is_gone = |held: &VirtualIp| !a.endpoint.addresses.contains(held);
            let freed = matches!(before, Some(Object::Service(b)) if b.endpoint.addresses.iter().any(is_gone));
            // A service that can no longer sleep gives up its kept place.
            let slept = matches!(before, Some(Object::Service(b)) if can_sleep(&b.spec) && !can_sleep(&a.spec));
            service_keys(&a.id, freed || slept)
        }
        (Some(Object::Service(s)), None) => service_keys(&s.id, !s.endpoint.addresses.is_empty()),
        // A network is created before the services that reference it and removed after them, so neither change affects
        // a service. The exception is the ingress network, which services use without naming it.
        (_, Some(Object::Network(n))) | (Some(Object::Network(n)), None) if !n.spec.ingress => BTreeSet::new(),
        (_, Some(Object::Secret(_) | Object::Config(_))) | (Some(Object::Secret(_) | Object::Config(_)), None) => {
            [ReconcileKey::Dependency(delta.id())].into()
        }
        // A task may be waiting for the freed address.
        (Some(Object::NetworkAttachment(_)), None) => [ReconcileKey::Unplaced].into(),
        (_, Some(Object::NetworkAttachment(_))) => BTreeSet::new(),
        (_, Some(Object::Volume(_))) | (Some(Object::Volume(_)), None) => [ReconcileKey::Unplaced].into(),
        (Some(Object::VolumeOperation(b)), Some(Object::VolumeOperation(a)))
            if (b.holds_tasks(), b.is_in_progress(), b.has_result(), &b.target)
                == (a.holds_tasks(), a.is_in_progress(), a.has_result(), &a.target) =>
        {
            BTreeSet::new()
        }
        (_, Some(Object::VolumeOperation(o))) | (Some(Object::VolumeOperation(o)), None) => operation_keys(o),
        // A payload is one version of a secret's or config's data. It affects no service by itself: it is written
        // together with its secret or config, and is removed only when it is unused.
        (_, Some(Object::Payload(_))) | (Some(Object::Payload(_)), None) => BTreeSet::new(),
        (_, Some(Object::MountRecord(_) | Object::Standby(_)))
        | (Some(Object::MountRecord(_) | Object::Standby(_)), None) => BTreeSet::new(),
        // Tasks may be waiting for nodes that the policy `encryption=all` excluded.
        (Some(Object::Cluster(b)), Some(Object::Cluster(a)))
            if b.encryption != a.encryption && a.encryption == model::EncryptionStage::Off =>
        {
            [ReconcileKey::All].into()
        }
        (Some(Object::Cluster(b)), Some(Object::Cluster(a)))
            if b.spec.task_history_retention_limit == a.spec.task_history_retention_limit =>
        {
            if b.spec.policy.rebalance == a.spec.policy.rebalance {
                BTreeSet::new()
            } else {
                [ReconcileKey::NodeJoined].into()
            }
        }
        _ => [ReconcileKey::All].into(),
    }
}

/// Returns the services that the keys stand for in this snapshot.
pub fn expand<'a>(snapshot: &Snapshot, keys: impl IntoIterator<Item = &'a ReconcileKey>) -> BTreeSet<ServiceId> {
    let mut services = BTreeSet::new();
    let and_waiting = |id: &ServiceId| {
        let waiting = snapshot.service(id).into_iter().flat_map(|s| snapshot.waiting_for(&s.spec.name));
        // The dependencies of a stopped service may be waiting for its tasks to end.
        let stopped = snapshot.service(id).filter(|s| s.is_stopped());
        let dependencies =
            stopped.into_iter().flat_map(|s| s.spec.after.keys()).filter_map(|name| snapshot.service_named(name));
        let stopping = dependencies.filter(|s| s.is_stopped()).map(|s| s.id.clone());
        waiting.map(|s| s.id.clone()).chain(stopping).chain([id.clone()]).collect::<Vec<_>>()
    };
    let mut locator = VolumeLocator::new(snapshot);
    for key in keys {
        match key {
            ReconcileKey::Project(id) => {
                let members = snapshot.service(id).map(|service| locator.project(service)).unwrap_or_default();
                if members.iter().any(|member| needs_neighbors(member)) {
                    services.extend(members.iter().map(|member| member.id.clone()));
                }
            }
            ReconcileKey::Service(id) => services.extend(and_waiting(id)),
            ReconcileKey::Node(id) => services.extend(snapshot.tasks_on_node(id).map(|t| t.service_id.clone())),
            ReconcileKey::Unplaced => {
                let drained = snapshot.nodes().filter(|n| n.spec.availability == Availability::Drain);
                let staying = drained.flat_map(|n| snapshot.tasks_on_node(&n.id)).filter(|t| t.is_active());
                services.extend(snapshot.unplaced_tasks().chain(staying).map(|t| t.service_id.clone()));
                if snapshot.unplaced_tasks().any(|task| may_claim_resources(task)) {
                    services.extend(services_of_copies(snapshot).map(|service| service.id.clone()));
                }
            }
            ReconcileKey::Volume(name) => {
                services.extend(snapshot.tasks_mounting(name).map(|t| t.service_id.clone()));
                services.extend(crate::volume_location::path_writers(snapshot, name).iter().map(|(s, _)| s.id.clone()));
                services.extend(snapshot.services_referencing(&name.into()).map(|s| s.id.clone()));
            }
            ReconcileKey::Global => services.extend(snapshot.global_services().flat_map(and_waiting)),
            ReconcileKey::NodeJoined
                if snapshot.cluster().is_some_and(|c| c.spec.policy.rebalance == RebalancePolicy::OnJoin) =>
            {
                services.extend(snapshot.services().filter(|s| s.spec.replicas().is_some()).map(|s| s.id.clone()));
            }
            ReconcileKey::NodeJoined => {}
            ReconcileKey::Dependency(id) => services.extend(snapshot.services_referencing(id).map(|s| s.id.clone())),
            ReconcileKey::All => {
                services.extend(snapshot.services().map(|s| s.id.clone()));
                services.extend(snapshot.services_with_tasks().cloned());
            }
        }
    }
    services
}

/// Returns the keys to reconcile when a volume operation starts or ends, or when it blocks or unblocks the tasks that
/// use its volumes.
fn operation_keys(operation: &VolumeOperation) -> BTreeSet<ReconcileKey> {
    operation.volumes.keys().cloned().map(ReconcileKey::Volume).chain([ReconcileKey::Unplaced]).collect()
}

/// Returns the key of the service, plus `Unplaced` if the change `freed` a resource that pending tasks may need.
fn service_keys(service: &ServiceId, freed: bool) -> BTreeSet<ReconcileKey> {
    let mut keys = BTreeSet::from([ReconcileKey::Service(service.clone())]);
    if freed {
        keys.insert(ReconcileKey::Unplaced);
    }
    keys
}

fn task_changed(before: &Task, after: &Task) -> BTreeSet<ReconcileKey> {
    let (b, a) = (before.status.state, after.status.state);
    // Intermediate states matter only to the agent. The exception is a standby (a replacement prepared in advance) that
    // becomes ready, because the old task can then be stopped.
    let is_prepared = a == TaskState::Ready && after.is_held_back();
    // A dependent may wait only for the start of the container.
    let has_started = after.awaits_health_check() && !before.awaits_health_check();
    let is_significant = has_started || a != b && (a.is_terminal() || a == TaskState::Running || is_prepared);
    let claim_ended = may_claim_resources(before) && !may_claim_resources(after);
    if is_significant || claim_ended || before.desired != after.desired || before.node_id != after.node_id {
        service_keys(&after.service_id, claim_ended || before.holds_resources() && !after.holds_resources())
    } else {
        BTreeSet::new()
    }
}

fn node_changed(before: &Node, after: &Node) -> BTreeSet<ReconcileKey> {
    if scheduling_properties(before) == scheduling_properties(after) {
        return BTreeSet::new();
    }
    let mut keys = BTreeSet::from([ReconcileKey::Node(after.id.clone()), ReconcileKey::Unplaced, ReconcileKey::Global]);
    if before.status.takes_tasks_since != after.status.takes_tasks_since {
        keys.insert(ReconcileKey::NodeJoined);
    }
    keys
}

/// Returns the node properties that filters and constraints can read. Changes to other properties, such as the node's
/// certificate or Raft membership, never move a task.
fn scheduling_properties(node: &Node) -> impl PartialEq + '_ {
    let description = node.description.as_ref().map(|d| {
        let (engine, platform) = (&d.engine, &d.platform);
        (
            &d.hostname,
            platform,
            d.resources,
            &d.generic,
            &engine.labels,
            &engine.plugins,
            &engine.id,
            &d.no_networks,
            d.is_disk_full,
        )
    });
    let spec = &node.spec;
    (node.status.state, &node.status.addr, spec.availability, spec.role, &spec.labels, description)
}
