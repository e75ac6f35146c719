//! Requests to stop, start and restart services. `stop` and `user_restart` in `orchestrator` carry them out.

use super::Rejection;
use super::stack_copy::is_in_stack;
use crate::planning::slot;
use model::{STACK_LABEL, Service, ServiceRestart, ServiceStop, StartOrder, StopCause, Task, TaskState, Timestamp};
use std::collections::BTreeSet;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// Returns the services that stop and start with a stack. Its one-off commands go on.
pub fn services_of<'a>(state: &'a Snapshot, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    let all = state.services().map(AsRef::as_ref);
    all.filter(move |service| is_in_stack(&service.spec.labels, stack) && service.progress.one_off.is_none())
}

/// Stops services. A `page` also replaces the maintenance page of those that are already stopped. A
/// `timeout` replaces the grace period of their tasks.
///
/// # Errors
/// Fails for a one-off command.
pub fn stop(
    services: &[&Service],
    page: Option<&str>,
    timeout: Option<Duration>,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    let mut tx = Transaction::new(now);
    for &service in services {
        if service.progress.one_off.is_some() {
            return Err(Rejection::OneOff(service.spec.name.clone()));
        }
        let mut stopped = stopped(service, StopCause::User, now);
        if let (Some(stop), Some(page)) = (&mut stopped.progress.stop, page.filter(|_| service.spec.has_routes())) {
            page.clone_into(&mut stop.page);
        }
        stopped.progress.stop.iter_mut().for_each(|stop| stop.timeout = timeout);
        if stopped != *service {
            tx.update(stopped);
        }
    }
    Ok(tx)
}

/// Returns the service with a stop that has this cause.
pub fn stopped(service: &Service, cause: StopCause, now: Timestamp) -> Service {
    let mut stopped = service.clone();
    let stop = stopped.progress.stop.get_or_insert_with(|| new_stop(service, now));
    (stop.start, stop.cause) = (None, cause);
    (stopped.progress.rebalance, stopped.progress.restart) = (None, None);
    stopped
}

/// Starts those of the services that are stopped.
pub fn start(services: &[&Service], order: StartOrder, now: Timestamp) -> Transaction {
    let mut tx = Transaction::new(now);
    for &service in services {
        let mut started = service.clone();
        if let Some(stop) = started.progress.stop.as_mut().filter(|stop| stop.start != Some(order)) {
            stop.start = Some(order);
            started.progress.resumed_at = Some(now);
            tx.update(started);
        }
    }
    tx
}

/// Returns the service with a request to restart its replicas. A stopped service starts instead.
pub fn restarted(state: &Snapshot, service: &Service, timeout: Option<Duration>, now: Timestamp) -> Service {
    let mut restarted = service.clone();
    if let Some(stop) = &mut restarted.progress.stop {
        stop.start = Some(StartOrder::AfterDependencies);
        restarted.progress.resumed_at = Some(now);
        return restarted;
    }
    let slots = slot::load(state, &service.id);
    let newest = slots.values().filter(|slot| slot.is_occupied()).filter_map(slot::Slot::newest);
    // A replica that an earlier request is still starting must be ready before the next one stops.
    let is_starting = |task: &Task| {
        let is_successor = service.progress.restart.as_ref().is_some_and(|earlier| !earlier.tasks.contains(&task.id));
        is_successor && task.is_active() && task.status.state < TaskState::Running
    };
    let tasks =
        newest.filter(|item| !is_starting(&item.task)).map(|item| item.task.id.clone()).collect::<BTreeSet<_>>();
    (restarted.progress.restart, restarted.progress.rebalance) =
        (Some(Box::new(ServiceRestart { tasks, timeout })), None);
    restarted
}

/// Returns the reason why a user may not start the service now.
pub fn start_obstacle(state: &Snapshot, service: &Service) -> Option<String> {
    let stack = service.spec.labels.get(STACK_LABEL)?;
    if let Some(restore) = crate::volume_location::holding_restore(state, stack) {
        return Some(restore_refusal(restore));
    }
    let is_torn = service.is_stopped()
        && matches!(
            service.progress.stop.as_ref()?.cause,
            StopCause::PartialRestore | StopCause::PartialRestoreOfStopped
        );
    is_torn.then(|| {
        format!(
            "a restore has replaced only a part of the data of stack {stack}; restore it again, or run `swarmlite backup \
             undo {stack}`; to use the data as it is, stop the stack and then start it"
        )
    })
}

/// Explains why a stack cannot change while a restore keeps it stopped.
pub fn restore_refusal(restore: &model::VolumeOperation) -> String {
    format!(
        "stack {} is being restored; wait until that has finished, or, if it keeps failing or its node is down, run \
         `swarmlite volume cancel {}`",
        restore.restored_stack().unwrap_or_default(),
        restore.id
    )
}

/// Returns true if the stack has services, and all of them are stopped.
fn is_stack_stopped(state: &Snapshot, stack: &str) -> bool {
    services_of(state, stack).next().is_some() && services_of(state, stack).all(Service::is_stopped)
}

/// Stops a new service if all other services of its stack are stopped.
pub(super) fn follow_stack(state: &Snapshot, service: &mut Service, now: Timestamp) {
    let Some(stack) = service.spec.labels.get(STACK_LABEL) else { return };
    if is_stack_stopped(state, stack) {
        let mut stop = new_stop(service, now);
        let pages = services_of(state, stack).filter_map(|other| Some(&other.progress.stop.as_ref()?.page));
        stop.page = pages.max().filter(|_| service.spec.has_routes()).cloned().unwrap_or_default();
        service.progress.stop = Some(stop);
    }
}

fn new_stop(service: &Service, at: Timestamp) -> Box<ServiceStop> {
    Box::new(ServiceStop {
        at,
        spec_version: service.spec_version,
        page: String::new(),
        start: None,
        cause: StopCause::User,
        timeout: None,
    })
}
