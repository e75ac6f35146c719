//! Follows the tasks of a move or a restore to the target node, and takes the volumes back if they do not run there.
//!
//! Going back is a second operation, called a *return*. After a move, the return is an ordinary move in the opposite
//! direction, so it keeps whatever the tasks wrote on the target. After a restore, it makes the source's copies current
//! again, which undoes the restore.

use super::revert::stale_nodes;
use super::start::new_operation;
use super::{foreign, records};
use control::eligibility::is_down;
use control::inactivity::Inactivity;
use control::setup_service::has_finished;
use control::volume_location::node_name;
use control::volume_moves::group::{Group, locate, unfinished_tasks};
use control::volume_moves::require_reachable;
use model::{
    Availability, NodeId, OperationKind, OperationPhase, RestoreFrom, Service, ServiceId, Task, TaskState, Timestamp,
    UpdateState, VolumeOperation, VolumeOperationId,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Snapshot, Transaction};

/// After one failed task, a service gets this long for a second attempt, counted from the release of the volumes.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
/// A service whose container is not running after this long has failed.
const START_TIMEOUT: Duration = Duration::from_mins(2);
/// The longest wait. A container that is still running then stays on the target, even if it is not healthy yet.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// What is known about the awaited services on the target.
pub(super) enum Arrival {
    /// They run, or are no longer expected to.
    Confirmed,
    /// It is too early to tell. Check again after a change, or at this time.
    Pending(Timestamp),
    /// A service does not run, for this reason.
    Failed(String),
}

/// Returns the specs whose images the operation's target pulls in advance.
pub(crate) fn arriving_specs(snapshot: &Snapshot, operation: &VolumeOperation) -> Vec<std::sync::Arc<model::TaskSpec>> {
    let services = Group::of_operation(snapshot, operation).unwrap_or_default().services;
    let of_tasks = arriving_tasks(snapshot, operation).into_iter().map(|task| task.spec);
    of_tasks.chain(services.into_iter().map(|service| service.spec.task.clone())).collect()
}

/// Returns tasks like those that will start on the operation's target, one for each service. Omits services that start
/// no task on their own: those without replicas, and jobs without a schedule.
pub fn arriving_tasks(snapshot: &Snapshot, operation: &VolumeOperation) -> Vec<Task> {
    if operation.source == operation.target {
        return Vec::new();
    }
    let arriving = |service: &Service| {
        let own = || tasks_of(snapshot, operation, &service.id);
        if own().any(|task| task.node_id == operation.target && task.holds_resources()) {
            return None;
        }
        let recurs =
            |task: &&Task| if service.spec.mode.is_job() { service.spec.cron.is_some() } else { task.should_run() };
        let task = own().filter(recurs).max_by_key(|task| (is_running(task), task.meta.created_at))?;
        let mut new = Task { node_id: operation.target.clone(), ..task.clone() };
        // While an update is paused, the replacement of a running task keeps that task's spec.
        let update = service.current_update().map(|update| update.state);
        if !is_running(task) || !matches!(update, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
            (new.spec, new.host_ports) = (service.spec.task.clone(), service.host_ports());
        }
        Some(new)
    };
    let services = Group::of_operation(snapshot, operation).unwrap_or_default().services;
    services.into_iter().filter_map(|service| arriving(service)).collect()
}

/// Returns the services to wait for on the target: those that run on the source now. A service that already fails there
/// would gain nothing from a return.
pub(super) fn awaited_services(snapshot: &Snapshot, operation: &VolumeOperation) -> BTreeSet<ServiceId> {
    let can_return = operation.target.is_some()
        && operation.source != operation.target
        && !is_down(operation.source.as_ref().and_then(|id| snapshot.node(id)))
        && operation.details.undoes.is_none()
        && operation.restored_stack().is_none()
        && operation.details.restore_from == RestoreFrom::Backup;
    let running = unfinished_tasks(snapshot, operation).filter(|task| {
        can_return && task.node_id == operation.source && task.job_iteration.is_none() && is_running(task)
    });
    running.map(|task| task.service_id.clone()).collect()
}

/// Judges the awaited services of an operation whose volumes are on the target.
pub(super) fn judge(snapshot: &Snapshot, operation: &VolumeOperation, now: Timestamp) -> Arrival {
    let target = operation.target.as_ref().and_then(|id| snapshot.node(id));
    if is_down(target) {
        return Arrival::Failed("the node went down or was removed".into());
    }
    // A drain moves the volumes on. A start time in the future means that the clock was set back.
    if target.is_some_and(|node| node.spec.availability == Availability::Drain)
        || operation.phase_since.since(now) > WAIT_MAX
    {
        return Arrival::Confirmed;
    }
    let mut wake_at: Option<Timestamp> = None;
    for service in operation.details.awaited.iter().filter_map(|id| snapshot.service(id)) {
        match judge_service(snapshot, operation, service, now) {
            Arrival::Confirmed => {}
            Arrival::Pending(at) => wake_at = Some(wake_at.map_or(at, |earlier| earlier.min(at))),
            Arrival::Failed(reason) => return Arrival::Failed(format!("service {}: {reason}", service.spec.name)),
        }
    }
    wake_at.map_or(Arrival::Confirmed, Arrival::Pending)
}

fn judge_service(snapshot: &Snapshot, operation: &VolumeOperation, service: &Service, now: Timestamp) -> Arrival {
    let active: Vec<&Task> = tasks_of(snapshot, operation, &service.id).filter(|task| task.is_active()).collect();
    let ended: Vec<&Task> = ended_on_target(snapshot, operation, &service.id).collect();
    let (since, end) = (operation.phase_since, operation.phase_since.plus(WAIT_MAX));
    let may_start = Inactivity::of(snapshot, service).is_none_or(Inactivity::lets_tasks_start);
    if !may_start || active.is_empty() && ended.is_empty() || ended.iter().any(|task| has_finished(service, task)) {
        return Arrival::Confirmed;
    }
    if let Some(task) = active.iter().find(|task| is_running(task) || task.awaits_health_check()) {
        // As in an update, a task that has just started can still fail.
        // A time in the future means that the clock was set back, and the phase has then started again.
        let started_at = if task.meta.updated_at > now { since } else { task.meta.updated_at };
        let stable_at = started_at.plus(service.spec.update.clone().unwrap_or_default().monitor_period());
        let at = if is_running(task) { stable_at.min(end) } else { end };
        return if now >= at { Arrival::Confirmed } else { Arrival::Pending(at) };
    }
    let deadline = since.plus(match ended.len() {
        0 => START_TIMEOUT,
        1 => RETRY_PERIOD,
        _ => Duration::ZERO,
    });
    if now < deadline {
        return Arrival::Pending(deadline);
    }
    let last = ended.iter().max_by_key(|task| task.meta.created_at).or(active.first());
    Arrival::Failed(match last.map(|task| &task.status) {
        Some(status) if !status.err.is_empty() => status.err.clone(),
        Some(status) if status.state.is_terminal() => "its container exited".into(),
        _ => format!("its task did not start within {} minutes", START_TIMEOUT.as_secs() / 60),
    })
}

/// Ends the wait. The volumes stay on the target, and the cleanup follows.
pub(super) fn confirm(operation: &VolumeOperation, now: Timestamp) -> Transaction {
    let mut transaction = Transaction::new(now);
    transaction.update(without_wait(operation, None, now));
    transaction
}

/// Records why the tasks do not run on the target, and starts the return with the ID `id` if one is possible.
pub fn give_up(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    reason: &str,
    id: VolumeOperationId,
    now: Timestamp,
) -> Transaction {
    let (Some(source), Some(target)) = (&operation.source, &operation.target) else { return confirm(operation, now) };
    let (from, to) = (node_name(snapshot, source), node_name(snapshot, target));
    let mut transaction = Transaction::new(now);
    let consequence = match plan_return(snapshot, operation, source, target, id, now) {
        Ok(back) => {
            for name in back.volumes.keys() {
                records::write(snapshot, &mut transaction, records::read(snapshot, name));
            }
            let data = match (&back.kind, &operation.kind) {
                (OperationKind::Move, _) => "the latest data",
                (_, OperationKind::Move) => "the data from before the move",
                _ => "the data from before the restore",
            };
            transaction.create(back);
            format!("they go back to node {from} with {data}")
        }
        Err(obstacle) => format!("the data stays on node {to}, and cannot go back to node {from}: {obstacle}"),
    };
    let failure = format!("the tasks do not run on node {to} ({reason}); {consequence}");
    transaction.update(without_wait(operation, Some(failure), now));
    transaction
}

fn plan_return(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    source: &NodeId,
    target: &NodeId,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<VolumeOperation, String> {
    for id in [source, target] {
        require_reachable(snapshot, id, node_name(snapshot, id))?;
    }
    let volumes = operation.volumes.keys().cloned().collect::<BTreeSet<_>>();
    // The services are down, so the return does not wait in the queue.
    let mut back = VolumeOperation {
        source: Some(target.clone()),
        target: Some(source.clone()),
        phase: OperationPhase::Preparing,
        ..new_operation(id, OperationKind::Move, &volumes, now)
    };
    back.details.undoes = Some(operation.id.clone());
    let group = Group::of_operation(snapshot, &back).map_err(|error| error.to_string())?;
    let is_allowed =
        |service: &Service| snapshot.node(source).is_some_and(|node| service.spec.task.is_allowed_on(node));
    if let Some(service) = group.services.iter().find(|service| !is_allowed(service)) {
        return Err(format!("the constraints of service {} exclude that node", service.spec.name));
    }
    if snapshot.node(source).is_some_and(|node| node.spec.availability == Availability::Pause) {
        return Err("that node is paused".into());
    }
    for name in &volumes {
        if snapshot.operations_of(name).any(|other| other.is_in_progress()) {
            return Err(format!("volume {name} has another unfinished operation"));
        }
        if !stale_nodes(&locate(snapshot, name), name).contains(source) {
            return Err(format!("that node no longer has its copy of volume {name}"));
        }
    }
    // An original is used again as it is, unless a task ran on the target and may have accepted writes there.
    let has_run = |task: &Task| task.node_id.as_ref() == Some(target) && task.status.running_at.is_some();
    let keeps_original = volumes.iter().any(|name| foreign::is_original(snapshot, name, source))
        && !volumes.iter().flat_map(|name| snapshot.tasks_mounting(name)).any(|task| has_run(task));
    let may_undo = operation.kind != OperationKind::Move || keeps_original;
    // A service that does run on the target has accepted writes there, which undoing the operation would discard.
    if may_undo && !unfinished_tasks(snapshot, &back).any(|task| is_running(task)) {
        back.kind = OperationKind::Restore { at: None };
        let copies: BTreeMap<_, _> = volumes.iter().map(|name| (name.clone(), name.clone())).collect();
        back.details.restore_from = RestoreFrom::StaleCopies(copies);
    }
    Ok(back)
}

/// Deletes the tasks that failed on the node that a return has left, if their restart policy has given up. Their
/// services then get a new task. A task that is waiting for its restart delay starts at once.
pub(super) fn revive_services(snapshot: &Snapshot, transaction: &mut Transaction, back: &VolumeOperation) {
    let Some(undone) = back.details.undoes.as_ref().and_then(|id| snapshot.volume_operation(id)) else { return };
    let services = Group::of_operation(snapshot, back).unwrap_or_default().services;
    let mut failed = BTreeMap::new();
    for service in services.into_iter().filter(|service| !service.spec.mode.is_job()) {
        let is_delayed = |task: &&Task| task.is_active() && task.node_id.is_none() && task.run_after.is_some();
        for task in tasks_of(snapshot, back, &service.id).filter(is_delayed) {
            transaction.update(Task { run_after: None, failures: 0, ..task.clone() });
        }
        if !tasks_of(snapshot, back, &service.id).any(Task::should_run) {
            failed.extend(ended_on_target(snapshot, undone, &service.id).map(|task| (&task.id, task.meta.version)));
        }
    }
    for (id, version) in failed {
        transaction.remove(id, version);
    }
}

fn without_wait(operation: &VolumeOperation, failure: Option<String>, now: Timestamp) -> VolumeOperation {
    let mut operation = VolumeOperation { phase_since: now, ..operation.clone() };
    (operation.details.awaited, operation.details.start_failure) = (BTreeSet::new(), failure);
    operation
}

fn is_running(task: &Task) -> bool {
    task.should_run() && task.status.state == TaskState::Running
}

/// Returns the service's tasks that mount one of the operation's volumes, including those that have no node yet.
fn tasks_of<'a>(
    snapshot: &'a Snapshot,
    operation: &VolumeOperation,
    service: &ServiceId,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    let is_affected = |task: &&Task| task.local_mounts().any(|mount| operation.volumes.contains_key(&mount.name));
    Vec::from_iter(snapshot.tasks_of_service(service).map(AsRef::as_ref).filter(is_affected)).into_iter()
}

/// Returns the service's tasks that have ended on their own since the operation took the volumes to the target.
fn ended_on_target<'a>(
    snapshot: &'a Snapshot,
    operation: &'a VolumeOperation,
    service: &ServiceId,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    tasks_of(snapshot, operation, service).filter(|task| {
        matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
            && task.desired != TaskState::Remove
            && task.node_id == operation.target
            && task.meta.updated_at >= operation.released_at.unwrap_or_default()
            && task.meta.created_at >= operation.meta.created_at
    })
}
