//! Explains why one task is not in its desired state.

use super::format::{by_reason, format_duration, ordinal};
use super::{Explainer, NodeRejection};
use control::allocator::endpoint::allocation_error;
use control::eligibility::{Eligibility, down_since, eligibility, is_down, is_unconfirmed};
use control::lost_tasks;
use control::orchestrator::restart::{ShutdownState, may_restart, must_precede, restart_delay, shutdown_state};
use control::planning::kept_places;
use control::planning::slot::{Slot, SlotTask};
use control::planning::ties::Ties;
use control::scheduler::TaskRequirements;
use model::{
    NodeId, NodeState, RestartCondition, Runtime, StopReason, Task, TaskCause, TaskState, Timestamp, UpdateState,
    limits,
};
use std::sync::Arc;

/// The maximum number of nodes that are listed for each reason.
const NODES_NAMED_MAX: usize = 3;

/// Returns the nodes that cannot take an unassigned task.
pub(super) fn rejections(explainer: &mut Explainer<'_>, slot: &Slot, task: &Task, ties: &Ties) -> Vec<NodeRejection> {
    if task.node_id.is_some() || !task.should_run() || ties.is_blocked() {
        return Vec::new();
    }
    let old = kept_places::reusable(&explainer.view, slot);
    let request = TaskRequirements::new(&task.spec, &task.host_ports).with_paths(ties.paths());
    explainer.view.rejections(&request, &explainer.spread, ties.required_node(), &old)
}

/// Returns the explanation for a task that cannot be scheduled because of its volume.
pub(super) fn volume_line(explainer: &Explainer<'_>, ties: &Ties, rejected: &[NodeRejection]) -> Option<String> {
    let awaits_dependency =
        explainer.blocked_reason.is_some() && explainer.service.revision_before_pending_change().is_none();
    ties.explain(rejected.first().map(|rejection| rejection.reason.as_str())).filter(|_| !awaits_dependency)
}

/// Explains the task's state in one sentence.
pub(super) fn line(explainer: &Explainer<'_>, slot: &Slot, task: &Task, rejected: &[NodeRejection]) -> String {
    if !explainer.needs_explanation(task) && task.should_run() {
        return describe_converged(explainer, task);
    }
    if task.should_run() {
        return describe_active(explainer, slot, task, rejected);
    }
    if task.holds_resources() {
        return describe_stopping(explainer, task);
    }
    let replaced = slot.newest().filter(|n| n.is_wanted() && n.task.id != task.id);
    match replaced {
        Some(newer) => {
            format!("{}; it was replaced by {}", describe_end(task), explainer.names.task_with_id(&newer.task))
        }
        None => format!("{}; {}", describe_end(task), describe_restart_decision(explainer, slot, task)),
    }
}

fn describe_converged(explainer: &Explainer<'_>, task: &Task) -> String {
    let node = task.node_id.as_ref().map(|id| explainer.names.node(id)).unwrap_or_default();
    match task.status.state {
        TaskState::Complete => format!("completed on node {node}"),
        _ => format!("is running on node {node}"),
    }
}

fn describe_active(explainer: &Explainer<'_>, slot: &Slot, task: &Task, rejected: &[NodeRejection]) -> String {
    let state = task.status.state;
    let Some(node) = &task.node_id else { return describe_unassigned(explainer, slot, task, rejected) };
    let name = explainer.names.node(node);
    if state.is_terminal() {
        return format!("{}; {}", describe_end(task), describe_restart_decision(explainer, slot, task));
    }
    if is_down(explainer.snapshot.node(node)) {
        let decision = describe_restart_decision(explainer, slot, task);
        return format!("was on node {name}, which was removed or is down; {decision}");
    }
    if is_unconfirmed(explainer.snapshot.node(node)) {
        return format!("waiting for a heartbeat from node {name} (last known task state: {state})");
    }
    if let Some(handover) = slot.handover().filter(|_| explainer.service.progress.canary.is_none()) {
        return match handover.standby.id == task.id {
            true => format!("{}{}", describe_starting(explainer, task, &name), error_suffix(task)),
            false => format!("is running on node {name} until its replacement has its image and is ready to start"),
        };
    }
    if task.desired < TaskState::Running {
        let prepared = if state < TaskState::Ready { format!(" (meanwhile {state} on {name})") } else { String::new() };
        return format!("{}{prepared}", describe_held_back(explainer, slot, task));
    }
    if state == TaskState::Running {
        return format!("{}{}", describe_outdated(explainer, task, &name), replacement_error(explainer, slot));
    }
    // A task whose health check never passes spends most of its life in this state.
    let failure = describe_previous_failure(slot, task).filter(|_| state == TaskState::Starting && task.failures > 0);
    format!(
        "{}{}{}{}",
        describe_starting(explainer, task, &name),
        describe_old_task(explainer, slot, task),
        error_suffix(task),
        failure.map_or_else(String::new, |failure| format!("; {failure}"))
    )
}

fn describe_unassigned(explainer: &Explainer<'_>, slot: &Slot, task: &Task, rejected: &[NodeRejection]) -> String {
    if let Some(blocked) =
        explainer.blocked_reason.as_ref().filter(|_| explainer.service.revision_before_pending_change().is_none())
    {
        return blocked.clone();
    }
    if let Some(obstacle) = control::rehearsal::obstacle(explainer.snapshot, &task.spec) {
        return obstacle.to_string();
    }
    if let Some(obstacle) = lost_tasks::obstacle(explainer.snapshot, task) {
        return obstacle;
    }
    if let Some(error) = allocation_error(explainer.snapshot, explainer.service) {
        return error.to_string();
    }
    let reason = |r: &NodeRejection| (explainer.names.node(&r.node), r.reason.clone());
    match (&task.for_node, rejected.len()) {
        (Some(_), 0) => describe_predecessor_wait(explainer, slot)
            .unwrap_or_else(|| "the node fits; the task is about to be assigned to it".into()),
        (Some(node), _) => format!("waiting for node {}: {}", explainer.names.node(node), rejected[0].reason),
        (None, 0) if explainer.snapshot.nodes().len() == 0 => "the swarm has no nodes".into(),
        // `rejected` lacks the nodes that are excluded only because they have a stale copy of a volume.
        (None, n) if n < explainer.snapshot.nodes().len() && task.status.cause == Some(TaskCause::StaleCopy) => {
            task.status.err.clone()
        }
        (None, n) if n < explainer.snapshot.nodes().len() => describe_predecessor_wait(explainer, slot)
            .unwrap_or_else(|| "a node fits; the task is about to be assigned".into()),
        (None, _) => {
            // Only a few reasons are listed, so start with a lack of capacity, which the user can fix.
            let (capacity, others): (Vec<_>, Vec<_>) = rejected.iter().partition(|r| r.filter.is_capacity());
            let reasons: Vec<(String, String)> = capacity.into_iter().chain(others).map(reason).collect();
            format!("no node fits: {}", by_reason(&reasons, NODES_NAMED_MAX))
        }
    }
}

/// Explains a task that is held in the `Ready` state.
fn describe_held_back(explainer: &Explainer<'_>, slot: &Slot, task: &Task) -> String {
    if let Some(reason) = control::orchestrator::stop::awaited_dependency(explainer.snapshot, explainer.service) {
        return format!("{reason}; to start it now, run `swarmlite service start {}`", task.service_name);
    }
    if explainer.service.holds_back_tasks() {
        return format!("is prepared for the start{}", error_suffix(task));
    }
    let delay = restart_delay(explainer.service, task.failures);
    // If `run_after` is more than one restart delay in the future, the clock was set back. Treat the delay as over.
    if let Some(at) = task.run_after.filter(|at| *at > explainer.now && at.since(explainer.now) <= delay) {
        let cause = describe_previous_failure(slot, task).map_or_else(String::new, |failure| format!(": {failure}"));
        return format!("restarts in {}{cause}", format_duration(at.since(explainer.now)));
    }
    describe_predecessor_wait(explainer, slot).unwrap_or_else(|| "is about to start".into())
}

/// Describes an earlier task in the slot that is not known to have stopped.
fn describe_predecessor_wait(explainer: &Explainer<'_>, slot: &Slot) -> Option<String> {
    let before = explainer.snapshot.tasks_of_service(&explainer.service.id).filter(|t| !t.should_run());
    let mut before = before.filter(|t| must_precede(explainer.service, &t.slot_key(), &slot.key));
    before.find_map(|old| match shutdown_state(explainer.snapshot, old) {
        ShutdownState::Ended => None,
        ShutdownState::Lost => {
            lost_tasks::awaited_node(explainer.snapshot, old).map(|node| lost_tasks::explain(explainer.snapshot, node))
        }
        ShutdownState::Stopping => Some(format!("waiting for old task {} to stop", name_with_node(explainer, old))),
        ShutdownState::Unconfirmed(since, time) => {
            let remaining = time_left(explainer, since, time);
            let old = name_with_node(explainer, old);
            (!remaining.is_zero()).then(|| {
                format!("waiting {} more for old task {old} to stop; that node went down", format_duration(remaining))
            })
        }
    })
}

/// Describes the last other task of the slot that ended on its own, such as `3rd failure in a row, last error: …`.
fn describe_previous_failure(slot: &Slot, task: &Task) -> Option<String> {
    let last = slot.present().rfind(|i| i.task.id != task.id && !i.is_wanted() && i.ended_on_its_own())?;
    let error = match last.task.status.err.as_str() {
        "" => format!("the previous task {}", describe_end(&last.task)),
        err => format!("last error: {err}"),
    };
    Some(if task.failures > 1 { format!("{} failure in a row, {error}", ordinal(task.failures)) } else { error })
}

fn describe_starting(explainer: &Explainer<'_>, task: &Task, node: &str) -> String {
    let since = format_duration(explainer.now.since(task.status.at));
    match task.status.state {
        TaskState::Assigned => format!("has been waiting for node {node} to accept it for {since}"),
        TaskState::Accepted => format!("was accepted by node {node} {since} ago and is not being prepared yet"),
        TaskState::Preparing | TaskState::Starting if task.status.cause == Some(TaskCause::WaitingForVolume) => {
            format!("has been {} on node {node} for {since}", task.status.state)
        }
        TaskState::Preparing => {
            let activity = match &task.spec.runtime {
                Runtime::Container(container) => format!("pulling {} or creating the container", container.image),
                Runtime::Plugin(plugin) => format!("installing the plugin {}", plugin.remote),
            };
            format!("has been preparing on node {node} for {since}: {activity}")
        }
        TaskState::Ready => format!("has been ready on node {node} for {since} but has not started"),
        TaskState::Starting if task.spec.container().is_some_and(|c| c.healthcheck.is_some()) => {
            format!("has been starting on node {node} for {since}; it is reported as running once it is healthy")
        }
        state => format!("has been {state} on node {node} for {since}"),
    }
}

/// In a start-first update, describes the old task that keeps running until `task` is running.
fn describe_old_task(explainer: &Explainer<'_>, slot: &Slot, task: &Task) -> String {
    let old = slot.present().find(|i| i.is_wanted() && i.task.id != task.id);
    let old = old.filter(|_| explainer.service.progress.canary.is_none());
    old.map_or_else(String::new, |i| format!("; {} runs until this task is up", name_with_node(explainer, &i.task)))
}

fn error_suffix(task: &Task) -> String {
    let err = &task.status.err;
    match task.status.cause == Some(TaskCause::NetworkDriver) {
        true => format!(
            " ({err}); the node's engine cannot reach the swarm's network driver: check that the Swarmlite \
             daemon is running there and listens on the socket that the engine uses (--network-socket)"
        ),
        false if err.is_empty() => String::new(),
        false => format!(" ({err})"),
    }
}

/// Explains a running task that does not match the service's spec.
fn describe_outdated(explainer: &Explainer<'_>, task: &Task, node: &str) -> String {
    let is_kept =
        |id: &NodeId| eligibility(explainer.snapshot, id, &explainer.service.spec.task) == Eligibility::KeepExisting;
    let is_ready = |id: &NodeId| explainer.snapshot.node(id).is_some_and(|n| n.status.state == NodeState::Ready);
    if let Some(blocked) = &explainer.blocked_reason {
        return format!("is running on node {node} with the previous spec; the update is {blocked}");
    }
    let waits = match explainer.service.current_update().map(|u| u.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => "the update is paused",
        _ if task.for_node.as_ref().is_some_and(is_kept) => match task.for_node.as_ref().is_some_and(is_ready) {
            true => "the task is not replaced while its node is paused",
            false => "the task is not replaced until its node reconnects",
        },
        Some(UpdateState::Completed | UpdateState::RollbackCompleted) => {
            "its replacement failed and is retried periodically"
        }
        _ => "the update has not replaced it yet",
    };
    format!("is running on node {node} with the previous spec; {waits}")
}

/// Returns the error of the slot's most recent replacement task that has failed, or cannot finish its start.
fn replacement_error(explainer: &Explainer<'_>, slot: &Slot) -> String {
    let has_fault = |i: &SlotTask| {
        i.ended_on_its_own() || i.task.status.state == TaskState::Starting && !i.task.status.err.is_empty()
    };
    let of_update = |i: &&SlotTask| has_fault(i) && i.task.spec_version == explainer.service.spec_version;
    let error = slot.present().rfind(of_update).map(|i| &i.task.status.err).filter(|error| !error.is_empty());
    error.map_or_else(String::new, |error| format!(" (last error: {error})"))
}

fn describe_stopping(explainer: &Explainer<'_>, task: &Task) -> String {
    let Some(node) = &task.node_id else { return "is about to be deleted".into() };
    let name = explainer.names.node(node);
    match explainer.snapshot.node(node) {
        None => format!("node {name} was removed; the task is about to be marked as orphaned"),
        Some(_) if lost_tasks::awaited_node(explainer.snapshot, task).is_some() => {
            format!("node {name} is down; the task may still be running there, so no replacement starts")
        }
        Some(n) if is_down(Some(n)) => {
            let remaining = time_left(explainer, down_since(n), limits::NODE_ORPHAN_PERIOD);
            format!(
                "node {name} is down; the task's state is unknown until the node returns, and it will be marked as orphaned in {}",
                format_duration(remaining)
            )
        }
        Some(_) if task.status.stop_reason() == Some(StopReason::NodeUnsuitable) => {
            format!("is leaving node {name}, which no longer meets its constraints or resource reservations")
        }
        Some(_) if task.status.stop_reason() == Some(StopReason::Preempted) => {
            format!("is leaving node {name}, because a service that is not part of a stack copy needs its resources")
        }
        Some(_) => match &task.spec.runtime {
            Runtime::Container(_) => {
                let grace = task.stop_grace_period();
                // `updated_at` approximates the time of the stop request: the request updates the task, and the node
                // sends no further status until the task has stopped.
                let delay = control::orchestrator::stop_order::shutdown_delay(explainer.snapshot, task);
                let limit = delay.saturating_add(grace).saturating_add(limits::KILL_MARGIN);
                let late = explainer.now.since(task.meta.updated_at.plus(limit));
                if late.is_zero() {
                    return format!(
                        "is being stopped on node {name}; its stop grace period is {}",
                        format_duration(grace)
                    );
                }
                format!(
                    "should have been killed on node {name} {} ago: check the engine on that node; no replacement starts until the task has stopped or the node is down or removed",
                    format_duration(late)
                )
            }
            Runtime::Plugin(_) => format!("its plugin is being disabled on node {name}"),
        },
    }
}

/// Describes how the task ended.
fn describe_end(task: &Task) -> String {
    let how = match task.status.state {
        TaskState::Complete => "completed",
        TaskState::Failed => "failed",
        TaskState::Rejected => "was rejected",
        TaskState::Orphaned => "was orphaned because its node was down or removed",
        _ => "was stopped",
    };
    let code = task.status.container.as_ref().and_then(|c| c.exit_code).filter(|c| *c != 0);
    match (&task.status.err, code) {
        (err, _) if !err.is_empty() => format!("{how}: {err}"),
        (_, Some(code)) => format!("{how} with exit code {code}"),
        _ => how.into(),
    }
}

fn describe_restart_decision(explainer: &Explainer<'_>, slot: &Slot, task: &Task) -> String {
    let policy = task.spec.restart_policy();
    let newest = slot.newest().filter(|n| n.task.id == task.id);
    match (policy.condition(), newest) {
        _ if explainer.is_of_old_run(slot) => "the job run that it belongs to has finished".into(),
        (_, Some(n)) if may_restart(explainer.service, slot, n) => {
            let ineligible = slot.key.node().filter(|id| {
                let status = eligibility(explainer.snapshot, id, &explainer.service.spec.task);
                status != Eligibility::Eligible
            });
            match ineligible {
                Some(id) => format!("it will be replaced when node {} accepts tasks again", explainer.names.node(id)),
                None if control::outdated_state::is_paused(explainer.snapshot) => {
                    "it is not replaced while the swarm is paused".into()
                }
                None => "it is about to be replaced".into(),
            }
        }
        (RestartCondition::None, _) => "it will not restart (condition: none)".into(),
        (RestartCondition::OnFailure, _) if task.status.state == TaskState::Complete => {
            "it will not restart (condition: on-failure)".into()
        }
        _ if task.status.state == TaskState::Complete && task.job_iteration.is_some() => "no restart is needed".into(),
        (_, Some(_)) if control::setup_service::has_finished(explainer.service, task) => {
            "it runs again when a deployment changes its stack; to keep it running, set `restart: always`".into()
        }
        _ => match policy.max_attempts.filter(|n| *n > 0 && newest.is_some()) {
            Some(1) => "its only restart attempt is used up".into(),
            Some(attempts) => format!("its {attempts} restart attempts are used up"),
            None => "it is no longer the current task of its replica".into(),
        },
    }
}

fn name_with_node(explainer: &Explainer<'_>, task: &Arc<Task>) -> String {
    let node = task.node_id.as_ref().map(|n| format!(" on node {}", explainer.names.node(n)));
    format!("{}{}", explainer.names.task_with_id(task), node.unwrap_or_default())
}

/// Returns the remaining part of a period that began at `start`.
pub(super) fn time_left(explainer: &Explainer<'_>, start: Timestamp, time: std::time::Duration) -> std::time::Duration {
    start.plus(time).since(explainer.now).min(time)
}
