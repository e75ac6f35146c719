//! The state machine of a volume operation (a move, backup, restore or removal). It advances an operation to its next
//! phase, retries a failed phase, or ends the operation.
//!
//! A volume can have a copy on several nodes. A copy is *current* if services use it, and *stale* otherwise. A move or
//! restore first writes to a staging volume on the target node. It then *activates* that data by swapping it into the
//! real volume. While an operation *holds* its volumes, the tasks that use them may not run.

use super::arrival::{self, Arrival};
use super::limits::{ATTEMPTS_MAX, HOUR, may_repeat, timeout};
use super::staging::staging_name;
use super::{backup_result, damage, foreign, records, remove, repository_check, stack_switch};
use crate::standby::{self, lease};
use control::eligibility::is_down;
use control::volume_location::{host, node_name};
use control::volume_moves::OperationError;
use control::volume_moves::Targets;
use control::volume_moves::group::tasks_to_stop;
use control::volume_moves::group::{Group, current_copies, locate};
use model::OperationPhase::{
    Activating, CleaningUp, Copying, Finalizing, Finished, Preparing, Queued, Removing, Stopping,
};
use model::{
    Availability, BackupMethod, CopyOrigin, LeaseState, NodeId, NodeState, OperationKind, OperationOutcome,
    OperationPhase, OperationTrigger, RestoreFrom, Task, Timestamp, VolumeFailure, VolumeName, VolumeOperation,
    VolumeOperationId,
};
use model::{PreviousData, StopCause};
use seams::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;
use store::Draft;
use store::{Snapshot, Transaction};

pub use super::limits::is_replacing_in_place;
pub use super::phase_result::PhaseResult;

/// The delay between attempts while tasks run.
const BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(30) };
/// The delay between attempts while tasks are stopped. All attempts together take about 20 seconds, which is enough
/// for the nodes to connect to a new leader.
const HELD_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(500), max: Duration::from_secs(4) };
/// How long a backup waits for a lock on the repository while its tasks run. That covers the 30 minutes after which
/// restic discards the lock of a process that has died.
const LOCK_TIMEOUT: Duration = HOUR;
/// The maximum number of live passes, which copy the data while tasks are still running.
const LIVE_PASSES_MAX: u32 = 4;
/// If a live pass transfers at most this many bytes, another pass would not shorten the downtime.
const SMALL_PASS_BYTES: u64 = 16 << 20;
/// Before an operation stops tasks, it waits for running jobs to finish. It fails if that wait exceeds this limit.
const JOB_TIMEOUT: Duration = HOUR;
/// The maximum length of a stored error, in characters.
const ERROR_CHARS_MAX: usize = 2000;
/// Appended to the error message when a restore keeps failing to replace the current copies.
const CANCEL_HINT: &str = "; `swarmlite volume cancel` stops the attempts, even if only some volumes are restored";

/// The next thing to do for an operation.
pub enum Step {
    /// Commit this transaction.
    Commit(Transaction),
    /// Wait until the state changes, or at most until this time.
    Wait(Timestamp),
    /// Send the requests of the current phase.
    Run,
    /// Take the volumes back, because the tasks do not run on the target for this reason.
    Return(String),
    /// Pass the result of this [`model::PendingRollback::request`] to [`switch`].
    RollBack(String),
}

/// Cancels an operation. The current copies stay as they are, and stopped tasks start again.
///
/// A restore that is replacing the current copies can be canceled only after repeated failures, or, if it keeps a
/// whole stack stopped, while its node is down. It then counts as failed, because some of its volumes may already have the restored data. An operation that only
/// waits for its tasks on the target stops waiting, and the volumes stay there.
///
/// # Errors
/// Fails if the operation does not exist, has ended, or has begun a step that cannot be undone.
pub fn cancel(snapshot: &Snapshot, id: &VolumeOperationId, now: Timestamp) -> Result<Transaction, OperationError> {
    let operation = snapshot
        .volume_operation(id)
        .ok_or_else(|| OperationError::NotFound(format!("volume operation {id} not found")))?;
    if operation.awaits_tasks() {
        return Ok(arrival::confirm(operation, now));
    }
    let reason = if !operation.is_in_progress() {
        "it has already ended"
    } else if is_replacing_in_place(operation) {
        let repeated = operation.last_failure.as_ref().filter(|_| operation.failures >= ATTEMPTS_MAX);
        let is_down =
            operation.restored_stack().is_some() && operation.target.iter().any(|node| is_down(snapshot.node(node)));
        let lost = is_down.then_some("the node is down");
        if let Some(error) = repeated.map(|(_, error)| error.trim_end_matches(CANCEL_HINT)).or(lost) {
            let remedy = match operation.restored_stack() {
                Some(stack) => format!(
                    "the stack stays stopped until you restore it again, or run `swarmlite backup undo {stack}`"
                ),
                None => "run `swarmlite volume restore VOLUME` again".to_owned(),
            };
            let reason = format!(
                "canceled while replacing volume data, so the restore of {} may be incomplete; {remedy}. The last error \
                 was: {error}",
                operation.volumes.keys().map(VolumeName::as_str).collect::<Vec<_>>().join(", ")
            );
            return Ok(abort(snapshot, operation, OperationOutcome::Failed(reason), now));
        }
        "the restore is already replacing the volume's data; wait until it has finished (it can be canceled only \
         after it has failed repeatedly)"
    } else if operation.phase == Removing {
        "the removal is already deleting the selected copies of the volume; wait until it has finished"
    } else {
        return Ok(abort(snapshot, operation, OperationOutcome::Canceled, now));
    };
    Err(OperationError::Conflict(format!("cannot cancel volume operation {id}: {reason}")))
}

/// Decides what an unfinished operation does next.
pub fn next_step(snapshot: &Snapshot, operation: &VolumeOperation, now: Timestamp) -> Step {
    if operation.awaits_tasks() {
        return match arrival::judge(snapshot, operation, now) {
            Arrival::Confirmed => Step::Commit(arrival::confirm(operation, now)),
            Arrival::Pending(until) => Step::Wait(until),
            Arrival::Failed(reason) => Step::Return(reason),
        };
    }
    let deadline = operation.phase_since.plus(timeout(operation));
    if operation.phase == CleaningUp {
        let node = operation.target.as_ref().or(operation.source.as_ref());
        // The cleanup of a backup blocks other backups, so abandon the cleanup if its node is down. A backup is
        // recognized here by having no `target`.
        let is_lost =
            |id: &NodeId| snapshot.node(id).is_none() || operation.target.is_none() && is_down(snapshot.node(id));
        if now >= deadline || node.is_some_and(is_lost) {
            let reason = match node.filter(|&id| is_lost(id)) {
                Some(id) if snapshot.node(id).is_none() => format!("node {id} was removed from the swarm"),
                Some(id) => format!("node {} is down", node_name(snapshot, id)),
                None if super::queue::cleanup_must_wait(snapshot, operation) => {
                    "other operations kept using the repository; the next backup tries again".to_owned()
                }
                None => {
                    let place = node.map(|id| format!(" on node {}", node_name(snapshot, id))).unwrap_or_default();
                    format!("timed out after {} minutes{place}", timeout(operation).as_secs() / 60)
                }
            };
            return Step::Commit(abandon_cleanup(snapshot, operation, &reason, now));
        }
    } else if let Some(outcome) = reason_to_abort(snapshot, operation, now >= deadline) {
        return Step::Commit(abort(snapshot, operation, outcome, now));
    }
    let is_ready = |id: &NodeId| snapshot.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
    let waits_for_target = operation.phase == CleaningUp || is_replacing_in_place(operation);
    match operation.phase {
        Queued | Finished => Step::Wait(deadline),
        CleaningUp if super::queue::cleanup_must_wait(snapshot, operation) => Step::Wait(deadline),
        Copying | Stopping if operation.restored_stack().is_some() && is_downloaded(operation) => {
            next_common_step(snapshot, operation, now).unwrap_or(Step::Wait(deadline))
        }
        Stopping if blocking_task(snapshot, operation).is_some() => Step::Wait(deadline),
        Stopping => {
            let phase = if matches!(operation.kind, OperationKind::Restore { .. }) { Activating } else { Finalizing };
            Step::Commit(proceed(snapshot, operation.clone(), phase, now))
        }
        _ if waits_for_target && !operation.target.iter().all(is_ready) => Step::Wait(now.plus(BACKOFF.max)),
        _ => {
            let backoff = if operation.holds_tasks() { HELD_BACKOFF } else { BACKOFF };
            // Ignore a failure whose timestamp is in the future, which means that the clock was set back.
            let failed_at = operation.last_failure.as_ref().map(|(at, _)| *at).filter(|at| *at <= now);
            let retry_at = failed_at.map(|at| at.plus(backoff.delay(operation.failures)));
            retry_at.filter(|at| *at > now).map_or(Step::Run, Step::Wait)
        }
    }
}

fn is_downloaded(operation: &VolumeOperation) -> bool {
    operation.live_passes > 0
}

/// Returns the step with which the leading operation of a stack's restore takes all into the next phase, once they are
/// ready for it.
fn next_common_step(snapshot: &Snapshot, lead: &VolumeOperation, now: Timestamp) -> Option<Step> {
    let (batch, stack) = (stack_switch::batch(snapshot, lead), lead.restored_stack()?);
    if batch.first()?.id != lead.id || !batch.iter().all(|other| is_downloaded(other)) {
        return None;
    }
    if lead.phase == Stopping {
        if batch.iter().any(|other| blocking_task(snapshot, other).is_some()) {
            return None;
        }
        return Some(match &lead.details.rollback {
            Some(rollback) => Step::RollBack(rollback.request.clone()),
            None => Step::Commit(switch(snapshot, lead, Ok(Transaction::new(now)), now)),
        });
    }
    if batch.iter().any(|other| running_job(snapshot, other).is_some()) {
        return None;
    }
    let stop = stack_switch::stop_services(snapshot, stack, StopCause::Restore, |own| !own.is_stopped(), now);
    let steps = advance_batch(snapshot, lead, stop, |state, other| proceed(state, other.clone(), Stopping, now));
    Some(Step::Commit(
        steps.map_or_else(|reason| abort(snapshot, lead, OperationOutcome::Failed(reason), now), |own| own.merged(now)),
    ))
}

/// Lets all operations of a stack's restore replace their data. `code` is the rollback that goes with it, or its error.
pub fn switch(
    snapshot: &Snapshot,
    lead: &VolumeOperation,
    code: Result<Transaction, String>,
    now: Timestamp,
) -> Transaction {
    let activate = |state: &Snapshot, other: &VolumeOperation| {
        let (mut transaction, mut other) = (Transaction::new(now), other.clone());
        require_same_context(state, &mut transaction, &other, &Group::of_operation(state, &other).unwrap_or_default());
        other.details.rollback.iter_mut().for_each(|rollback| rollback.request.clear());
        transaction.update(enter(other, Activating, now));
        transaction
    };
    let switched = code.and_then(|code| advance_batch(snapshot, lead, code, activate)).and_then(|mut draft| {
        // The stack must run for the leader to judge a rollback, so that also starts what a user has stopped.
        let stays_stopped = |own: &model::Service| {
            lead.details.rollback.is_none()
                && matches!(stack_switch::stop_cause(own), Some(StopCause::User | StopCause::PartialRestoreOfStopped))
        };
        let (state, stack) = (draft.snapshot(), lead.restored_stack().unwrap_or_default());
        for (cause, stays) in [(StopCause::PartialRestore, false), (StopCause::PartialRestoreOfStopped, true)] {
            let mark = stack_switch::stop_services(&state, stack, cause, |own| stays_stopped(own) == stays, now);
            draft.apply(mark).map_err(|conflict| conflict.to_string())?;
        }
        let transaction = draft.merged(now);
        transaction.encode().map(|_| transaction).map_err(|error| error.to_string())
    });
    switched.unwrap_or_else(|reason| abort(snapshot, lead, OperationOutcome::Failed(reason), now))
}

/// Applies `first`, and then a `step` for each operation of a stack's restore. Fails if one of them cannot proceed.
fn advance_batch(
    snapshot: &Snapshot,
    lead: &VolumeOperation,
    first: Transaction,
    step: impl Fn(&Snapshot, &VolumeOperation) -> Transaction,
) -> Result<Draft, String> {
    let (batch, mut draft) = (stack_switch::batch(snapshot, lead), Draft::new(snapshot.clone()));
    batch.iter().try_for_each(|other| verify(snapshot, other).map(drop))?;
    draft.apply(first).map_err(|conflict| conflict.to_string())?;
    for other in batch {
        draft.apply(step(&draft.snapshot(), other)).map_err(|conflict| conflict.to_string())?;
    }
    Ok(draft)
}

/// Returns a task of a job that the operation would have to interrupt.
fn running_job<'a>(snapshot: &'a Snapshot, operation: &'a VolumeOperation) -> Option<&'a Task> {
    let is_stopped =
        |task: &Task| task.is_held_back() && snapshot.service(&task.service_id).is_some_and(|job| job.is_stopped());
    let is_running_job =
        |task: &&Task| task.job_iteration.is_some() && !is_stopped(task) && !is_on_lost_node(snapshot, task);
    tasks_to_stop(snapshot, operation).map(AsRef::as_ref).find(is_running_job)
}

fn reason_to_abort(snapshot: &Snapshot, operation: &VolumeOperation, timed_out: bool) -> Option<OperationOutcome> {
    let failed = |reason: String| Some(OperationOutcome::Failed(reason));
    if let Some(outcome) = stack_switch::reason_to_abort(snapshot, operation).filter(|_| operation.phase < Activating) {
        return Some(outcome);
    }
    let is_restore = matches!(operation.kind, OperationKind::Restore { .. });
    for id in operation.source.iter().filter(|_| !is_restore).chain(&operation.target) {
        if snapshot.node(id).is_none() {
            let role = if operation.target.as_ref() == Some(id) { "target" } else { "source" };
            return failed(format!("the {role} node {id} was removed from the swarm"));
        }
        if is_down(snapshot.node(id)) && !is_replacing_in_place(operation) {
            return failed(format!("node {} went down; try again when it is back", node_name(snapshot, id)));
        }
    }
    // For a stack copy's volume, the leader starts the removal again without that node.
    if let OperationKind::Remove { copies, .. } = &operation.kind
        && let Some((id, _)) = copies.iter().find(|(id, _)| is_down(snapshot.node(id)))
    {
        return failed(match snapshot.node(id) {
            Some(_) => format!("node {} went down; try again when it is back", node_name(snapshot, id)),
            None => format!("node {id} was removed from the swarm; try again"),
        });
    }
    let source = operation.source.as_ref().and_then(|id| snapshot.node(id));
    let cause_is_gone = match operation.trigger {
        OperationTrigger::Drain => {
            !operation.holds_tasks() && source.is_some_and(|node| node.spec.availability != Availability::Drain)
        }
        // Only the expired lease proves that the old instance does not run.
        OperationTrigger::NodeLoss if operation.details.standby_time.is_some() => {
            let lease = source.and_then(|node| lease::state_for(snapshot, &node.id, operation.volumes.keys()));
            operation.phase < Activating && (lease != Some(LeaseState::Expired) || !is_down(source))
        }
        OperationTrigger::NodeLoss => {
            // A service with the policy `start-empty` also leaves a drained node.
            let is_back = |node: &model::Node| match operation.details.restore_from {
                RestoreFrom::Empty => node.is_schedulable(),
                _ => node.status.state == NodeState::Ready,
            };
            operation.phase < Activating && source.is_some_and(|node| is_back(node))
        }
        OperationTrigger::User | OperationTrigger::Schedule | OperationTrigger::Copy | OperationTrigger::Standby => {
            false
        }
    };
    if cause_is_gone {
        return Some(OperationOutcome::Canceled);
    }
    if !timed_out || is_replacing_in_place(operation) {
        return None;
    }
    let minutes = timeout(operation).as_secs() / 60;
    failed(match blocking_task(snapshot, operation).filter(|_| operation.phase == Stopping) {
        Some(task) => format!("task {} did not stop within {minutes} minutes; check its node", task.name()),
        None if operation.phase == Activating => {
            format!("timed out after {minutes} minutes while switching to the new copy; that copy will not be used")
        }
        None => format!("timed out: the \"{}\" phase did not end within {minutes} minutes", operation.phase.as_str()),
    })
}

/// Returns a task that may still use the volumes. A restore presumes that a task has ended if its node is down, any
/// lease of that node has expired, and the task has been told to stop.
fn blocking_task<'a>(snapshot: &'a Snapshot, operation: &'a VolumeOperation) -> Option<&'a Task> {
    let is_restore = matches!(operation.kind, OperationKind::Restore { .. });
    let has_lease = |node: &NodeId| lease::is_held_on_any(snapshot, node, operation.volumes.keys());
    let is_presumed = |task: &Task| {
        is_restore
            && !task.should_run()
            && is_on_lost_node(snapshot, task)
            && !task.node_id.as_ref().is_some_and(has_lease)
    };
    let of_stack = || stack_switch::running_task(snapshot, operation.restored_stack()?);
    tasks_to_stop(snapshot, operation).map(AsRef::as_ref).find(|task| !is_presumed(task)).or_else(of_stack)
}

pub(super) fn is_on_lost_node(snapshot: &Snapshot, task: &Task) -> bool {
    is_down(task.node_id.as_ref().and_then(|id| snapshot.node(id)))
}

/// Records the result of the current phase, whose requests ended at `ended_at`. Returns `None` while the next phase has
/// to wait for a job.
pub fn complete(
    snapshot: &Snapshot,
    before: &VolumeOperation,
    result: &PhaseResult,
    ended_at: Timestamp,
    now: Timestamp,
) -> Option<Transaction> {
    if !result.corrections.is_empty() {
        return Some(foreign::record(snapshot, before, &result.corrections, now));
    }
    let mut operation = VolumeOperation { volumes: result.volumes.clone(), ..before.clone() };
    let phase = match (&before.kind, before.phase) {
        (_, CleaningUp) => {
            let last_failure = result.warning.clone().map(|warning| (now, warning));
            let finished = VolumeOperation { last_failure, ..enter(operation, Finished, now) };
            return Some(finish_cleanup(snapshot, finished, result, now));
        }
        // A backup does not skip `Copying`, even if no task is running. That phase uploads the data without holding the
        // volume. If it were skipped, a new task would have to wait for the whole upload.
        (_, Preparing) => Copying,
        (OperationKind::Move, Copying) => {
            operation.live_passes += 1;
            if needs_another_pass(before, &operation) { Copying } else { Stopping }
        }
        (OperationKind::Restore { .. }, Copying) if before.restored_stack().is_some() => {
            operation.live_passes = 1;
            Copying
        }
        (OperationKind::Backup(BackupMethod::Stop) | OperationKind::Restore { .. }, Copying) => Stopping,
        (OperationKind::Move, Finalizing) => Activating,
        _ => return Some(succeed(snapshot, operation, result, now)),
    };
    if let Some(job) = running_job(snapshot, before).filter(|_| phase == Stopping) {
        let minutes = JOB_TIMEOUT.as_secs() / 60;
        let reason = format!(
            "job task {} was still using the volume after {minutes} minutes; try again when it has finished",
            job.name()
        );
        return (now.since(ended_at) >= JOB_TIMEOUT)
            .then(|| abort(snapshot, &operation, OperationOutcome::Failed(reason), now));
    }
    Some(proceed(snapshot, operation, phase, now))
}

/// Returns true if the last live pass was large, but clearly smaller than the average of the earlier ones.
fn needs_another_pass(before: &VolumeOperation, after: &VolumeOperation) -> bool {
    let total = |o: &VolumeOperation| o.volumes.values().map(|v| v.transferred_bytes).fold(0, u64::saturating_add);
    let last = total(after).saturating_sub(total(before));
    let shrinks = total(before).checked_div(before.live_passes.into()).is_none_or(|average| last < average / 2);
    after.live_passes < LIVE_PASSES_MAX && last > SMALL_PASS_BYTES && shrinks
}

/// Enters the next phase, or fails the operation if its assumptions no longer hold.
fn proceed(snapshot: &Snapshot, mut operation: VolumeOperation, phase: OperationPhase, now: Timestamp) -> Transaction {
    let mut transaction = Transaction::new(now);
    let group = match verify(snapshot, &operation) {
        Ok(group) => group,
        Err(reason) => return abort(snapshot, &operation, OperationOutcome::Failed(reason), now),
    };
    if phase == Stopping {
        operation.details.awaited = arrival::awaited_services(snapshot, &operation);
        // The control loops assign no task once they see that the operation holds the volumes. An assignment that was
        // planned earlier may still be in flight. Incrementing the nodes' versions makes its commit fail, so the
        // operation only has to wait for tasks that already exist.
        records::fence_nodes(snapshot, &mut transaction, operation.source.iter().chain(&operation.target));
        if operation.target.is_some() {
            // A failover (`on-node-loss=start-empty`) may also be in flight. It could assign a task to a node other
            // than the source and the target. Its transaction checks the service's version, so increment the services'
            // versions to make it fail.
            let services: BTreeMap<_, _> = group.services.iter().map(|service| (&service.id, service)).collect();
            services.values().for_each(|service| _ = transaction.update(model::Service::clone(service)));
        }
    } else if phase == Activating {
        require_same_context(snapshot, &mut transaction, &operation, &group);
    }
    transaction.update(enter(operation, phase, now));
    transaction
}

/// Makes the transaction fail if the operation's nodes or services change after the snapshot.
fn require_same_context(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    operation: &VolumeOperation,
    group: &Group<'_>,
) {
    let nodes = operation.source.iter().chain(&operation.target).map(Into::into);
    let ids = nodes.chain(group.services.iter().map(|service| (&service.id).into()));
    ids.for_each(|id| records::require_unchanged(snapshot, transaction, id));
}

/// Checks that the source still has the current copies, that stopped tasks are still stopped, and that the target can
/// still run the services. Returns the [`Group`] of volumes and services that the operation now affects.
fn verify<'a>(snapshot: &'a Snapshot, operation: &VolumeOperation) -> Result<Group<'a>, String> {
    let is_restore = matches!(operation.kind, OperationKind::Restore { .. });
    if is_replacing_in_place(operation) || operation.source.is_none() && !is_restore {
        return Ok(Group::default());
    }
    for name in operation.volumes.keys().filter(|name| name.host_path().is_none()) {
        let volume = locate(snapshot, name);
        let at_source = current_copies(&volume).any(|copy| Some(&copy.node) == operation.source.as_ref());
        let mut others = current_copies(&volume).filter(|copy| Some(&copy.node) != operation.source.as_ref());
        let moved_to = if at_source {
            others.find(|copy| copy.since > operation.meta.created_at)
        } else {
            others.find(|copy| operation.source.is_some() || Some(&copy.node) != operation.target.as_ref())
        };
        if let Some(copy) = moved_to {
            return Err(format!(
                "a service began to use another copy of volume {name}, on node {}, during the operation; check which \
                 copy you need, and try again",
                host(copy)
            ));
        }
        if !at_source && !is_restore {
            return Err(format!("no copy of volume {name} is recorded as current anymore; see `swarmlite volume ls`"));
        }
    }
    if let Some(task) = blocking_task(snapshot, operation).filter(|_| operation.phase > Stopping && !is_restore) {
        return Err(format!("task {} was started while its volume was being copied; try again", task.name()));
    }
    let group = Group::of_operation(snapshot, operation).map_err(|error| error.to_string())?;
    if let Some(target) = operation.target.as_ref().filter(|_| operation.target != operation.source) {
        if let Some(added) = group.volumes.iter().find(|name| !operation.volumes.contains_key(*name)) {
            return Err(format!(
                "a service began to mount volume {added} during the operation; try again to include it, because a \
                 task's volumes must be on the same node"
            ));
        }
        let source = operation.source.as_ref();
        let pinned =
            if is_restore { group.require_restorable(snapshot, source, target) } else { group.require_pinned() };
        pinned.map_err(|error| error.to_string())?;
        // A return takes the volumes to the node on which their services last ran, even if that node is drained.
        // Host paths arrive only with the activation, so their target was checked at the start.
        if operation.details.undoes.is_none() && operation.volumes.keys().all(|name| name.host_path().is_none()) {
            let targets = Targets::new(snapshot, &group, operation.source.as_ref(), VolumeOperation::holds_tasks);
            targets.validate(target).map_err(|error| error.to_string())?;
        }
    }
    Ok(group)
}

/// Records the operation's effect, sets its outcome and releases its tasks, all in one transaction.
fn succeed(snapshot: &Snapshot, mut operation: VolumeOperation, result: &PhaseResult, now: Timestamp) -> Transaction {
    let group = match verify(snapshot, &operation) {
        Ok(group) => group,
        Err(reason) => return abort(snapshot, &operation, OperationOutcome::Failed(reason), now),
    };
    let mut transaction = Transaction::new(now);
    if operation.kind.is_repository_check() {
        repository_check::record_success(
            snapshot,
            &mut transaction,
            &operation,
            &result.repository,
            result.verified_after,
        );
        let finished = enter(operation, Finished, now);
        transaction.update(VolumeOperation { outcome: Some(OperationOutcome::Succeeded), ..finished });
        return transaction;
    }
    let mut phase = CleaningUp;
    if operation.target.is_some() {
        require_same_context(snapshot, &mut transaction, &operation, &group);
        records::record_arrival(snapshot, &mut transaction, &operation, &result.replaced, now);
        note_previous_data(&mut operation, result, |_| true);
        arrival::revive_services(snapshot, &mut transaction, &operation);
    } else if let OperationKind::Remove { copies, .. } = &operation.kind {
        operation.volumes.keys().for_each(|name| remove::finish(snapshot, &mut transaction, name, copies));
        standby::record_recycled(snapshot, &operation, &mut transaction);
        phase = Finished;
    }
    backup_result::record(snapshot, &mut transaction, &mut operation, result);
    if result.has_marked {
        records::record_marks(&mut transaction, &operation);
    }
    transaction
        .update(VolumeOperation { outcome: Some(OperationOutcome::Succeeded), ..enter(operation.clone(), phase, now) });
    stack_switch::release(snapshot, &operation, transaction)
}

/// Records what the undo of a stack's restore needs to know about the volumes that have been replaced.
fn note_previous_data(
    operation: &mut VolumeOperation,
    result: &PhaseResult,
    is_replaced: impl Fn(&VolumeName) -> bool,
) {
    let is_of_stack = operation.restored_stack().is_some();
    for (name, volume) in operation.volumes.iter_mut().filter(|(name, _)| is_of_stack && is_replaced(name)) {
        volume.previous = Some(if result.replaced.contains(name) { PreviousData::Kept } else { PreviousData::Empty });
    }
}

/// Records a failed attempt at the current phase. Ends the operation if another attempt would not help.
pub fn fail(snapshot: &Snapshot, operation: &VolumeOperation, failure: &VolumeFailure, now: Timestamp) -> Transaction {
    let mut message: String = failure.message.chars().take(ERROR_CHARS_MAX).collect();
    let failures = operation.failures.saturating_add(1);
    if failure.retryable && is_replacing_in_place(operation) && failures >= ATTEMPTS_MAX {
        message = format!("{message}{CANCEL_HINT}");
    }
    // A check does not wait, because it would delay the backups behind it. A reader's lock does not block those.
    let is_check = operation.kind.is_repository_check();
    let waits_for_lock = failure.repository_locked
        && !is_check
        && operation.phase == Copying
        && now.since(operation.phase_since) < LOCK_TIMEOUT;
    if waits_for_lock || failure.retryable && may_repeat(operation, failures, now) {
        let mut transaction = Transaction::new(now);
        transaction.update(VolumeOperation { failures, last_failure: Some((now, message)), ..operation.clone() });
        transaction
    } else if operation.phase == CleaningUp {
        abandon_cleanup(snapshot, operation, &message, now)
    } else if failure.repository_full && !is_check {
        // Run the cleanup to delete the partial upload. Otherwise, the upload would keep the repository full for all
        // volumes, and a stricter retention policy would never take effect. After other failures, the partial upload
        // stays so that the next backup can reuse it.
        abort_to(snapshot, operation, OperationOutcome::Failed(message), CleaningUp, now)
    } else {
        abort(snapshot, operation, OperationOutcome::Failed(message), now)
    }
}

/// Ends the operation without changing the current copies, and releases its tasks.
fn abort(snapshot: &Snapshot, operation: &VolumeOperation, outcome: OperationOutcome, now: Timestamp) -> Transaction {
    let phase = if operation.target.is_some() && operation.phase != Queued { CleaningUp } else { Finished };
    abort_to(snapshot, operation, outcome, phase, now)
}

/// Like [`abort`], but the caller chooses whether a cleanup follows.
fn abort_to(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    outcome: OperationOutcome,
    phase: OperationPhase,
    now: Timestamp,
) -> Transaction {
    let mut transaction = Transaction::new(now);
    if let OperationOutcome::Failed(reason) = &outcome {
        records::change_backup_status(snapshot, &mut transaction, operation, |_, status| {
            status.last_failure = Some((now, reason.clone()));
        });
    }
    if let Some(target) = operation.target.as_ref().filter(|_| operation.phase == Activating) {
        // Record a stale copy on the target. The target may already have activated the staged data, and its report may
        // never arrive.
        for name in operation.volumes.keys() {
            let mut volume = records::read(snapshot, name);
            records::add_stale(snapshot, &mut volume, target, operation.meta.created_at);
            records::write(snapshot, &mut transaction, volume);
        }
    }
    standby::reopen_after(snapshot, operation, &mut transaction);
    if operation.target.is_some() && phase == Finished {
        for name in operation.volumes.keys() {
            records::remove_if_empty(snapshot, &mut transaction, name, operation);
        }
    }
    if let (OperationOutcome::Failed(reason), model::OperationTrigger::User) = (&outcome, operation.trigger) {
        let action = format!("volume {}", operation.kind.as_str());
        let entry =
            |name: &model::VolumeName| model::AuditEntry::failure(now, &action, name.as_str(), "", reason.to_string());
        transaction.audit.extend(operation.volumes.keys().map(entry));
    }
    transaction.update(VolumeOperation { outcome: Some(outcome), ..enter(operation.clone(), phase, now) });
    stack_switch::release(snapshot, operation, transaction)
}

/// Finishes an operation whose cleanup failed. The outcome stays, and `last_failure` reports the error. Staging volumes
/// are recorded as replaced copies, so that the user can find and remove them.
fn abandon_cleanup(snapshot: &Snapshot, operation: &VolumeOperation, reason: &str, now: Timestamp) -> Transaction {
    let staged = operation.volumes.iter().filter(|(_, volume)| volume.staging.is_some() && volume.directory.is_none());
    let result = PhaseResult { replaced: staged.map(|(name, _)| name.clone()).collect(), ..PhaseResult::default() };
    let message = match operation.kind {
        OperationKind::Move | OperationKind::Restore { .. } => {
            format!("temporary volumes may remain on the target node: {reason}")
        }
        // Old backups may have been kept on purpose, and `service why` already says that they were not deleted.
        OperationKind::Backup(_) => reason.to_owned(),
        OperationKind::StateBackup => format!("old backups were not deleted: {reason}"),
        OperationKind::Remove { .. } | OperationKind::RepositoryCheck { .. } => {
            format!("the cleanup is incomplete: {reason}")
        }
    };
    let last_failure = Some((now, message));
    let finished = VolumeOperation { last_failure, ..enter(operation.clone(), Finished, now) };
    finish_cleanup(snapshot, finished, &result, now)
}

/// Stores the finished operation, and records any data that remains on the target after a failure or cancellation.
fn finish_cleanup(
    snapshot: &Snapshot,
    mut finished: VolumeOperation,
    result: &PhaseResult,
    now: Timestamp,
) -> Transaction {
    let mut transaction = Transaction::new(now);
    if let Some(target) = finished.target.as_ref().filter(|_| finished.outcome != Some(OperationOutcome::Succeeded)) {
        let is_volume = |name: &&VolumeName| finished.volumes.get(*name).is_some_and(|own| own.directory.is_none());
        for name in result.activated.union(&result.replaced).filter(is_volume) {
            let mut volume = records::read(snapshot, name);
            let staging = staging_name(&finished, name);
            if result.activated.contains(name) {
                records::add_stale(snapshot, &mut volume, target, finished.meta.created_at);
                records::exchange(snapshot, &mut volume, target, &staging, result.replaced.contains(name), now);
            } else {
                // If the tasks were stopped, an unreported activation may have put foreign data into this volume.
                let previous = volume.copy_on(target).map(|copy| copy.origin.clone());
                let origin = previous.filter(|origin| *origin == CopyOrigin::Volume && finished.stopped_at.is_some());
                records::add_replaced(snapshot, &mut volume, target, &staging, origin.unwrap_or_default(), now);
            }
            records::write(snapshot, &mut transaction, volume);
        }
        let left_no_data = |name: &&VolumeName| !result.activated.contains(*name) && !result.replaced.contains(*name);
        for name in finished.volumes.keys().filter(left_no_data) {
            records::remove_if_empty(snapshot, &mut transaction, name, &finished);
        }
    }
    if finished.outcome != Some(OperationOutcome::Succeeded) && finished.source == finished.target {
        note_previous_data(&mut finished, result, |name| result.activated.contains(name));
    }
    damage::record_verification(snapshot, &mut transaction, &finished, result.verified_after);
    if result.has_pruned && snapshot.is_upgraded() {
        records::change_cluster(snapshot, &mut transaction, |cluster| cluster.backups.pruned_at = now);
    }
    transaction.update(finished);
    transaction
}

fn enter(mut operation: VolumeOperation, phase: OperationPhase, now: Timestamp) -> VolumeOperation {
    if phase != operation.phase {
        (operation.phase, operation.phase_since) = (phase, now);
    }
    (operation.failures, operation.last_failure) = (0, None);
    if phase == Stopping {
        operation.stopped_at = Some(now);
    } else if phase >= CleaningUp && operation.stopped_at.is_some() {
        operation.released_at.get_or_insert(now);
    }
    if phase >= CleaningUp {
        operation.details.rollback.take_if(|rollback| !rollback.request.is_empty());
    }
    operation
}
