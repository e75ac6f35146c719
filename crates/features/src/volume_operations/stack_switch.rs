//! The steps that the operations of a stack's restore take together.
//!
//! Each downloads its data while the stack runs. One transaction then stops the stack, and a second one lets all replace
//! their data. The second also commits the code of a rollback. The operation that ends last starts the stack.
//!
//! **Invariant: nothing starts the stack between the second transaction and the success of all operations.** A failure
//! before that transaction starts the stack as it was.

use control::change::service::with_new_run;
use control::change::stop::{self, services_of};
use control::eligibility::is_down;
use model::{OperationOutcome, RestoreFrom, Service, StartOrder, StopCause, Task, Timestamp, VolumeOperation};
use std::collections::{BTreeMap, BTreeSet};
use store::{Draft, Snapshot, Transaction};

/// Returns the operations that switch together with this one, including itself. The first leads.
pub(super) fn batch<'a>(snapshot: &'a Snapshot, operation: &VolumeOperation) -> Vec<&'a VolumeOperation> {
    operation.details.batch.iter().filter_map(|id| snapshot.volume_operation(id)).map(AsRef::as_ref).collect()
}

/// Returns the reason why an operation must end before it has replaced any data.
pub(super) fn reason_to_abort(snapshot: &Snapshot, operation: &VolumeOperation) -> Option<OperationOutcome> {
    let stack = operation.restored_stack()?;
    let pending = operation.details.rollback.as_ref();
    if pending.is_some_and(|own| own.revision != super::stack_restore::revision(snapshot, stack)) {
        let reason = format!("another command has changed stack {stack} meanwhile; try again");
        return Some(OperationOutcome::Failed(reason));
    }
    batch(snapshot, operation).into_iter().find_map(|other| other.outcome.clone())
}

/// Returns a task of the stack that may still run.
pub(super) fn running_task<'a>(snapshot: &'a Snapshot, stack: &'a str) -> Option<&'a Task> {
    let mut tasks = services_of(snapshot, stack).flat_map(|service| snapshot.tasks_of_service(&service.id));
    let is_up = |task: &Task| task.node_id.as_ref().is_some_and(|node| !is_down(snapshot.node(node)));
    tasks.find(|task| task.has_started() && !task.status.state.is_terminal() && is_up(task)).map(AsRef::as_ref)
}

/// Stops those of the stack's services that `selects`, and records the cause.
pub(super) fn stop_services(
    snapshot: &Snapshot,
    stack: &str,
    cause: StopCause,
    selects: impl Fn(&Service) -> bool,
    now: Timestamp,
) -> Transaction {
    let mut transaction = Transaction::new(now);
    for service in services_of(snapshot, stack).filter(|service| selects(service)) {
        transaction.update(stop::stopped(service, cause, now));
    }
    transaction
}

/// Returns the cause of the service's stop.
pub(super) fn stop_cause(service: &Service) -> Option<StopCause> {
    service.progress.stop.as_ref().filter(|_| service.is_stopped()).map(|stop| stop.cause)
}

/// Extends the transaction that ends an operation. If that is the last of a stack's restore, it starts the stack.
pub(super) fn release(snapshot: &Snapshot, operation: &VolumeOperation, end: Transaction) -> Transaction {
    let Some(stack) = operation.restored_stack() else { return end };
    let (mut draft, now) = (Draft::new(snapshot.clone()), end.at);
    if draft.apply(end.clone()).is_err() {
        return end;
    }
    let state = draft.snapshot();
    let operations = batch(&state, operation);
    if operations.iter().all(|other| !other.is_in_progress()) {
        let has_succeeded = operations.iter().all(|other| other.outcome == Some(OperationOutcome::Succeeded));
        // Each step is built from the state to which it applies, so none can conflict.
        if has_succeeded {
            let is_of_user = |service: &Service| stop_cause(service) == Some(StopCause::PartialRestoreOfStopped);
            _ = draft.apply(stop_services(&state, stack, StopCause::User, is_of_user, now));
            _ = draft.apply(repeat_migrations(&draft.snapshot(), stack, &operations, now));
        }
        let state = draft.snapshot();
        let may_start = |service: &&Service| match stop_cause(service) {
            Some(StopCause::Restore) => true,
            Some(StopCause::PartialRestore) => has_succeeded,
            Some(StopCause::User | StopCause::PartialRestoreOfStopped) | None => false,
        };
        let services = Vec::from_iter(services_of(&state, stack).filter(may_start));
        _ = draft.apply(stop::start(&services, StartOrder::AfterDependencies, now));
    }
    let mut transaction = Transaction { audit: end.audit, ..draft.merged(now) };
    // Two operations that end at once would each leave the start to the other.
    for id in &operation.details.batch {
        super::records::require_unchanged(snapshot, &mut transaction, id.into());
    }
    transaction
}

/// Runs the jobs again that other services wait for, if they have run since the backup. The restored data lacks their
/// work, such as a migration. A rollback brings the code of its data along instead.
fn repeat_migrations(snapshot: &Snapshot, stack: &str, operations: &[&VolumeOperation], now: Timestamp) -> Transaction {
    let mut transaction = Transaction::new(now);
    let keeps_code =
        |own: &&VolumeOperation| own.details.rollback.is_none() && own.details.restore_from == RestoreFrom::Backup;
    let backups = operations.iter().flat_map(|own| own.volumes.values()).filter_map(|volume| volume.backup.as_ref());
    let Some(time) = backups.map(|backup| backup.time).min().filter(|_| operations.iter().all(keeps_code)) else {
        return transaction;
    };
    let is_awaited =
        |job: &Service| services_of(snapshot, stack).any(|own| own.spec.after.contains_key(&job.spec.name));
    let is_later = |job: &&Service| {
        job.spec.mode.is_job()
            && job.spec.cron.is_none()
            && (is_awaited(job) || job.progress.start_rules.as_ref().is_some_and(|rules| rules.is_implied_job))
            && snapshot.tasks_of_service(&job.id).any(|task| task.has_started() && task.status.at > time)
    };
    let jobs = services_of(snapshot, stack).filter(is_later).filter_map(|job| with_new_run(snapshot, job, now));
    let mut changed = jobs.map(|job| (job.spec.name.clone(), job)).collect::<BTreeMap<_, _>>();
    let jobs = changed.keys().cloned().collect::<BTreeSet<_>>();
    for service in services_of(snapshot, stack).filter(|own| own.spec.after.keys().any(|name| jobs.contains(name))) {
        let dependent = changed.entry(service.spec.name.clone()).or_insert_with(|| service.clone());
        // Only a version that has not run before its stop waits for a job.
        dependent.progress.stop.iter_mut().for_each(|stop| stop.spec_version = 0);
    }
    changed.into_values().for_each(|service| _ = transaction.update(service));
    transaction
}
