//! Prepares the state of a swarm that has lost all its nodes, before the daemon of its new manager first starts.
//!
//! The old nodes are removed, so they are never contacted and their certificates are rejected. Until the CLI has
//! restored the volumes, the services are stopped, and all of them wait for their volumes whatever their own policy is.
//! No task can then start empty, and the leader restores nothing on its own. The [`Recovery`] record tells the CLI how
//! to undo that.

use super::lost_volumes;
use super::successors::Successors;
use control::backup_settings::{REPOSITORY_LABEL, RecoveryFile, SwarmBackup, credentials};
use control::change::{Rejection, node, secret, stop};
use control::volume_location::bound_paths;
use model::{
    Cluster, Constraint, CopyPhase, Data, Dependency, DependencyId, DependencySpec, Meta, Node, OnNodeLoss, Recovery,
    RestartCondition, Role, STACK_LABEL, Service, Task, Timestamp, Volume, VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Kind, Snapshot, Store, Transaction};

/// The policy for node loss with which a task waits for its volume.
const WAIT: &str = "wait";

/// The facts about a recovery that the state does not have.
pub(crate) struct Loss {
    /// The names of the new hosts, beginning with this one.
    pub(crate) hostnames: Vec<String>,
    /// The volumes that have a backup.
    pub(crate) backed_up: BTreeSet<VolumeName>,
    /// The recovery file. Its location and credentials can be newer than those of the state.
    pub(crate) file: RecoveryFile,
    /// The beginning of the record.
    pub(crate) recovery: Recovery,
}

/// Applies all changes to `store`. `manager` is the ID of the new manager, and `config` that of the record's config.
///
/// # Errors
/// Fails with the reason if the state rejects a change.
pub(crate) fn forget(
    store: &Store,
    loss: Loss,
    manager: &model::NodeId,
    config: model::ConfigId,
) -> Result<(), String> {
    let Loss { hostnames, backed_up, file, mut recovery } = loss;
    let now = recovery.started_at;
    let apply = |tx: Result<Transaction, Rejection>| {
        let tx = tx.map_err(|rejection| format!("{rejection:?}"))?;
        store.apply(store.snapshot().index() + 1, &tx).map_err(|conflict| conflict.to_string())
    };
    apply(end_earlier_recovery(&store.snapshot(), now))?;
    apply(use_repository(&store.snapshot(), &file, now))?;

    let state = store.snapshot();
    let successors = Successors::new(&state, &hostnames, manager);
    recovery.manager = Some(manager.clone());
    (recovery.managers, recovery.node_labels) = (successors.managers(), successors.labels());
    let volumes = lost_volumes::plan(&state, &backed_up, &successors, &mut recovery);
    let mut tx = Transaction::new(now);
    replace_volumes(&state, volumes, &mut tx);
    for service in state.services() {
        if state.is_of_stack_copy(service) {
            tx.remove(&service.id, service.meta.version);
        } else {
            let is_saved = |path: &str| {
                let is_wanted = !control::backup_settings::ServiceBackup::excludes(
                    service,
                    &model::DataSource::Bind(path.to_owned()),
                );
                let names = stack_of(service)
                    .into_iter()
                    .flat_map(|stack| control::volume_location::names_of_path(stack, path));
                is_wanted && names.into_iter().any(|name| backed_up.contains(&name))
            };
            let lost_paths = service.spec.task.data_binds().filter(|path| !is_saved(path)).collect::<BTreeSet<_>>();
            note_host_paths(&state, service, &lost_paths, &mut recovery);
            note_unpinned_volumes(&state, service, &mut recovery);
            let waits = bound_paths(&state, service).iter().any(|path| lost_paths.contains(path.as_str()));
            tx.update(prepare_service(&state, Service::clone(service), waits, &successors, &mut recovery));
        }
    }
    if let Some(cluster) = state.cluster() {
        tx.update(prepare_cluster(&state, Cluster::clone(cluster), &successors, &mut recovery));
    }
    apply(Ok(tx))?;

    for old in state.nodes() {
        let mut demoted = Node::clone(old);
        demoted.spec.role = Role::Worker;
        apply(node::remove(&store.snapshot(), &demoted, true, None, now))?;
    }
    let prepared = store.snapshot();
    for service in prepared.services().filter(|service| !service.is_stopped()) {
        let Some(obstacle) = control::rehearsal::obstacle(&prepared, &service.spec.task) else { continue };
        recovery.waiting.insert(service.spec.name.clone());
        recovery.notes.push(format!("Service {} is {obstacle}.", service.spec.name));
    }
    apply(stop_services(&store.snapshot(), &mut recovery))?;

    let json = serde_json::to_vec(&recovery).expect("a record is plain data, which always encodes");
    let data = Data::of_config(json).map_err(|error| error.to_string())?;
    let name = Recovery::CONFIG.parse().expect("the name of the record is valid");
    let spec = DependencySpec { name, labels: BTreeMap::new(), templating: None };
    let id = DependencyId::Config(config);
    let record = Dependency { id, meta: Meta::default(), spec, data_version: 1, rollouts: None };
    // The quota for the data of configs does not apply, because it must not prevent a recovery.
    let mut tx = Transaction::new(now);
    tx.create(model::Payload { id: record.payload_id(), meta: Meta::default(), data }).create(record);
    apply(Ok(tx))
}

/// Removes the record of an earlier recovery. If the state was backed up during that recovery, also undoes its changes,
/// which would otherwise count as the user's.
fn end_earlier_recovery(state: &Snapshot, now: Timestamp) -> Result<Transaction, Rejection> {
    let Some(config) = state.named(Kind::Config, Recovery::CONFIG).and_then(|object| object.dependency()) else {
        return Ok(Transaction::new(now));
    };
    let mut tx = secret::remove(state, &config, now)?;
    let is_finished = config.spec.labels.contains_key(Recovery::FINISHED_LABEL);
    let payload = state.payload(&config.payload_id()).filter(|_| !is_finished);
    let Some(earlier) = payload.and_then(|own| serde_json::from_slice::<Recovery>(own.data.expose()).ok()) else {
        return Ok(tx);
    };
    for service in state.services() {
        let mut service = Service::clone(service);
        let is_in_stopped_stack = stack_of(&service).is_some_and(|stack| earlier.stopped_stacks.contains(stack));
        if is_in_stopped_stack || earlier.stopped_services.contains(&service.spec.name) {
            service.progress.stop = None;
        }
        if let Some(policy) = earlier.service_policies.get(&service.spec.name) {
            service.spec.labels.insert(OnNodeLoss::LABEL.into(), policy.clone());
        }
        tx.update(service);
    }
    if let Some((cluster, policy)) = state.cluster().zip(earlier.swarm_policy) {
        let mut cluster = Cluster::clone(cluster);
        match policy.as_str() {
            "" => cluster.spec.labels.remove(OnNodeLoss::POLICY_LABEL),
            _ => cluster.spec.labels.insert(OnNodeLoss::POLICY_LABEL.into(), policy),
        };
        tx.update(cluster);
    }
    Ok(tx)
}

/// Points the swarm at the repository that the state came from. The team may have revoked the lost servers' access key,
/// or may be recovering from a mirror.
fn use_repository(state: &Snapshot, file: &RecoveryFile, now: Timestamp) -> Result<Transaction, Rejection> {
    let mut tx = Transaction::new(now);
    let Some((cluster, settings)) = state.cluster().zip(SwarmBackup::of(state)) else { return Ok(tx) };
    if credentials(state) == file.credentials() {
        return Ok(tx);
    }
    if let Some(old) = state.named(Kind::Secret, &settings.secret).and_then(|object| object.dependency()) {
        let (version, labels) = (old.meta.version, old.spec.labels.clone());
        let data = Data::of_secret(file.secret.as_bytes()).ok();
        tx = secret::update(state, &old, secret::SecretUpdate { version, labels, data }, now)?;
    }
    let mut cluster = Cluster::clone(cluster);
    cluster.spec.labels.insert(REPOSITORY_LABEL.into(), file.location.clone());
    tx.update(cluster);
    Ok(tx)
}

fn stack_of(service: &Service) -> Option<&String> {
    service.spec.labels.get(STACK_LABEL)
}

/// Stores the new records. Removes the operations of the old nodes, and the tasks that would keep a slot from starting.
fn replace_volumes(state: &Snapshot, volumes: BTreeMap<VolumeName, Option<Volume>>, tx: &mut Transaction) {
    // Such a task would bring back the record of its volume.
    let mounts_dropped_volume =
        |task: &Task| task.local_mounts().any(|mount| volumes.get(&mount.name).is_some_and(Option::is_none));
    let is_never_replaced = |task: &Task| {
        let restarts = task.spec.restart_policy().condition() != RestartCondition::None;
        !restarts && task.is_active() && task.job_iteration.is_none()
    };
    let stuck =
        state.tasks().filter(|task| is_never_replaced(task)).map(|task| &task.service_id).collect::<BTreeSet<_>>();
    for task in state.tasks().filter(|task| stuck.contains(&task.service_id) || mounts_dropped_volume(task)) {
        tx.remove(&task.id, task.meta.version);
    }
    for operation in state.volume_operations() {
        tx.remove(&operation.id, operation.meta.version);
    }
    for (stored, record) in volumes.into_iter().filter_map(|(name, record)| Some((state.volume(&name)?, record))) {
        match record {
            Some(volume) => tx.update(volume),
            None => tx.remove(&stored.id, stored.meta.version),
        };
    }
}

fn note_host_paths(state: &Snapshot, service: &Service, lost: &BTreeSet<&str>, recovery: &mut Recovery) {
    let (name, bound) = (&service.spec.name, bound_paths(state, service));
    for &path in lost {
        let consequence = if bound.iter().any(|own| own == path) {
            recovery.waiting.insert(name.clone());
            format!("The service waits for it; `swarmlite service why {name}` has the remedies.")
        } else {
            "Copy its files to the new hosts.".to_owned()
        };
        recovery.notes.push(format!("The host path {path} of service {name} is in no backup. {consequence}"));
    }
}

/// Each node has separate data for such a volume, so at most one of them gets a backup.
fn note_unpinned_volumes(state: &Snapshot, service: &Service, recovery: &mut Recovery) {
    let name = &service.spec.name;
    for mount in service.local_mounts(1).filter(|mount| !mount.is_pinned_in(service)) {
        let volume = &mount.name;
        if recovery.volumes.iter().any(|lost| lost.name == *volume) {
            recovery.notes.push(format!(
                "Volume {volume} is restored on one node. Any task of service {name} on another node starts without it."
            ));
        } else if !mount.read_only && state.volume(volume).is_none() {
            recovery.notes.push(format!("Volume {volume} has no backup, and starts empty for {name}."));
        }
    }
}

fn list(constraints: &[Constraint]) -> String {
    Vec::from_iter(constraints.iter().map(ToString::to_string)).join(",")
}

/// `waits` tells whether the service needs a host path that has no backup.
fn prepare_service(
    state: &Snapshot,
    mut service: Service,
    waits: bool,
    hosts: &Successors,
    recovery: &mut Recovery,
) -> Service {
    service.progress.data.project_node = None;
    let name = service.spec.name.clone();
    let constraints = service.spec.task.placement.as_ref().map_or(&[][..], |placement| &placement.constraints);
    if !constraints.is_empty() && waits {
        // With any constraint, the scheduler would assume that the user has copied the files.
        recovery.notes.push(format!(
            "Service {name} no longer has the constraints `{}`, so that it does not start without its host paths. Copy \
             their files to a node before you deploy it.",
            list(constraints)
        ));
        Arc::make_mut(&mut service.spec.task).placement.get_or_insert_default().constraints.clear();
    } else if let Some(adapted) = hosts.adapt(constraints) {
        let new = if adapted.is_empty() { "has none".to_owned() } else { format!("has `{}`", list(&adapted)) };
        recovery.notes.push(format!(
            "No new host meets the constraints `{}` of service {name}, so it now {new}. Make the same change in its \
             Compose file before you deploy it.",
            list(constraints)
        ));
        Arc::make_mut(&mut service.spec.task).placement.get_or_insert_default().constraints = adapted;
    }
    // The update that puts the label back would run a finished job again.
    let is_finished_job = service.spec.mode.is_job()
        && service.spec.cron.is_none()
        && !state.tasks_of_service(&service.id).any(|task| task.is_active());
    if service.has_local_volumes()
        && !is_finished_job
        && let Some(policy) = service.spec.labels.get_mut(OnNodeLoss::LABEL).filter(|policy| policy.trim() != WAIT)
    {
        recovery.service_policies.insert(name, std::mem::replace(policy, WAIT.to_owned()));
    }
    service
}

fn prepare_cluster(state: &Snapshot, mut cluster: Cluster, hosts: &Successors, recovery: &mut Recovery) -> Cluster {
    cluster.is_rehearsal = recovery.is_rehearsal;
    if cluster.security.unlock_key.is_some() {
        let note =
            "A manager needs the unlock key after each restart. Save it now: `swarmlite swarm unlock-key` prints it.";
        recovery.notes.push(note.to_owned());
    }
    for node in state.nodes() {
        node.manager.iter().for_each(|manager| cluster.retire_raft_id(manager.raft_id, &node.id));
    }
    for status in
        [&mut cluster.state_backup, &mut cluster.repository_check].into_iter().chain(cluster.backups.paths.values_mut())
    {
        if !status.schedule.is_empty() {
            status.scheduled_until = recovery.started_at;
        }
    }
    let policy = OnNodeLoss::from_labels(None, Some(&cluster)).unwrap_or(cluster.spec.initial_on_node_loss);
    if !matches!(policy, OnNodeLoss::Wait | OnNodeLoss::Failover) {
        let own = cluster.spec.labels.insert(OnNodeLoss::POLICY_LABEL.into(), WAIT.into());
        recovery.swarm_policy = Some(own.unwrap_or_default());
    }
    let route_nodes = cluster.spec.labels.get(labels::ROUTE_NODES).map_or("", String::as_str);
    let constraints: Result<Vec<Constraint>, _> = route_nodes.split(',').map(|text| text.trim().parse()).collect();
    if let Some(adapted) = constraints.ok().and_then(|constraints| hosts.adapt(&constraints)) {
        let new = if adapted.is_empty() { "all".to_owned() } else { list(&adapted) };
        recovery.notes.push(format!("No new host meets `--route-nodes {route_nodes}`, so the setting is now `{new}`."));
        recovery.route_nodes = Some(new);
    }
    for (stack, copy) in &mut cluster.stack_copies {
        if !copy.is_drill && copy.phase != CopyPhase::Removing {
            recovery.notes.push(format!("Stack copy {stack} was removed, because copies have no backups."));
        }
        (copy.phase, copy.nodes, copy.operations) = (CopyPhase::Removing, BTreeSet::new(), BTreeMap::new());
    }
    cluster
}

/// Stops the services that the user has not stopped. A stack without a stopped service later starts as a whole, in the
/// order of its dependencies.
fn stop_services(state: &Snapshot, recovery: &mut Recovery) -> Result<Transaction, Rejection> {
    let all = state.services().map(AsRef::as_ref).filter(|service: &&Service| service.progress.one_off.is_none());
    let (stopped, running): (Vec<&Service>, Vec<&Service>) = all.partition(|service| service.is_stopped());
    let partly_stopped = stopped.into_iter().filter_map(stack_of).collect::<BTreeSet<_>>();
    for service in &running {
        match stack_of(service).filter(|stack| !partly_stopped.contains(stack)) {
            Some(stack) => recovery.stopped_stacks.insert(stack.clone()),
            None => recovery.stopped_services.insert(service.spec.name.clone()),
        };
    }
    stop::stop(&running, None, None, recovery.started_at)
}

#[cfg(test)]
mod tests;
