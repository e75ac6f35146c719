//! Derives the reason for a dry run step from the task, its predecessor and the state. In this module, `base` is the
//! state before the user's change, and `after` is the state after the step.

use super::{StepAction, describe};
use control::allocator::endpoint::is_in_mesh;
use control::orchestrator::rebalance;
use model::{Availability, Mode, NodeId, NodeState, Service, Task, TaskState, UpdateState};
use std::collections::BTreeMap;
use store::Snapshot;

type NodeNames = BTreeMap<NodeId, String>;

/// Returns the action and the reason for assigning a task to a node. `predecessor` is the previous task in its slot.
pub(super) fn placed(
    base: &Snapshot,
    after: &Snapshot,
    predecessor: Option<&Task>,
    task: &Task,
    names: &NodeNames,
) -> (StepAction, String) {
    let service = after.service(&task.service_id);
    if service.is_some_and(|s| s.is_canary(task)) {
        return (StepAction::Create, "canary: the old task keeps running until the promotion".into());
    }
    let before = predecessor.filter(|f| f.desired != TaskState::Remove && f.job_iteration == task.job_iteration);
    let Some(before) = before else { return (StepAction::Create, created(base, service.map(AsRef::as_ref), task)) };
    if let Some(reason) = node_unavailable(after, before, names) {
        return (StepAction::Move, reason);
    }
    if let Some(reason) = ended(before) {
        return (StepAction::Restart, reason);
    }
    let moves = before.node_id != task.node_id;
    match service {
        Some(s) if is_outdated(s, before) => (StepAction::Restart, updated(s, before)),
        Some(s) if rebalance::is_requested(&s.progress) && moves => (StepAction::Move, REBALANCED.into()),
        Some(s) if s.needs_ingress() && base.task(&before.id).is_some_and(|old| !is_in_mesh(after, s, old)) => {
            let action = if moves { StepAction::Move } else { StepAction::Restart };
            (action, "the task must join the ingress network".into())
        }
        _ if moves => (StepAction::Move, unsuited(before, names)),
        _ => (StepAction::Restart, "a new task replaces the previous one on the same node".into()),
    }
}

/// Returns the reason why a task is stopped without an immediate replacement.
pub(super) fn stopped(after: &Snapshot, task: &Task, names: &NodeNames) -> String {
    let service = after.service(&task.service_id);
    node_unavailable(after, task, names).unwrap_or_else(|| match service {
        None => SERVICE_REMOVED.into(),
        Some(s) if s.is_canary(task) => "the canary is withdrawn".into(),
        Some(s) if is_outdated(s, task) => updated(s, task),
        Some(s) if rebalance::is_requested(&s.progress) => REBALANCED.into(),
        Some(_) => unsuited(task, names),
    })
}

/// Returns the reason why a task is stopped and deleted.
pub(super) fn removed(base: &Snapshot, after: &Snapshot, task: &Task, names: &NodeNames) -> String {
    let Some(service) = after.service(&task.service_id) else { return SERVICE_REMOVED.into() };
    if let Some(scaled) = scaled(base, service) {
        return scaled;
    }
    let run = service.progress.job.map(|j| j.iteration);
    if task.job_iteration.is_some() && task.job_iteration != run {
        return "the task belongs to an earlier run of the job".into();
    }
    node_unavailable(after, task, names).unwrap_or_else(|| unsuited(task, names))
}

const SERVICE_REMOVED: &str = "the service is removed";
const REBALANCED: &str = "the service is rebalanced";

fn created(base: &Snapshot, service: Option<&Service>, task: &Task) -> String {
    let Some(service) = service else { return String::new() };
    if let Some(run) = task.job_iteration {
        return format!("run #{} of the job", run.saturating_add(1));
    }
    if base.service(&service.id).is_none() {
        return "the service is new".into();
    }
    scaled(base, service).unwrap_or_else(|| match service.spec.mode {
        Mode::Global | Mode::GlobalJob => "the node is now eligible".into(),
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => "a task is missing".into(),
    })
}

fn scaled(base: &Snapshot, service: &Service) -> Option<String> {
    let before = base.service(&service.id)?.spec.replicas()?;
    let now = service.spec.replicas()?;
    (before != now).then(|| format!("replicas {before} -> {now}"))
}

fn node_unavailable(after: &Snapshot, task: &Task, names: &NodeNames) -> Option<String> {
    let id = task.node_id.as_ref()?;
    let name = names.get(id).map_or(id.as_str(), String::as_str);
    let Some(node) = after.node(id) else { return Some(format!("node {name} was removed")) };
    match (node.status.state, node.spec.availability) {
        (NodeState::Down, _) => Some(format!("node {name} is down")),
        (_, Availability::Drain) => Some(format!("node {name} is drained")),
        _ => None,
    }
}

fn ended(task: &Task) -> Option<String> {
    let how = match task.status.state {
        TaskState::Failed => "has already failed",
        TaskState::Rejected => "was rejected",
        TaskState::Complete => "ended",
        _ => return None,
    };
    let err = if task.status.err.is_empty() { String::new() } else { format!(": {}", task.status.err) };
    Some(format!("the previous task {how}{err}"))
}

/// Returns true if the task's spec differs from the service's. This does not imply that the task must be replaced; the
/// control loops decide that.
fn is_outdated(service: &Service, task: &Task) -> bool {
    task.spec_version != service.spec_version
        && (task.spec != service.spec.task || task.host_ports != service.host_ports())
}

fn updated(service: &Service, old: &Task) -> String {
    let is_rollback = service.current_update().is_some_and(|u| u.state == UpdateState::RollbackStarted);
    let mut changes = describe::task(&old.spec, &service.spec.task);
    if old.host_ports != service.host_ports() {
        changes.push("published ports".into());
    }
    let changes = if changes.is_empty() { String::new() } else { format!(": {}", changes.join(", ")) };
    format!("{}{changes}", if is_rollback { "rollback" } else { "update" })
}

fn unsuited(task: &Task, names: &NodeNames) -> String {
    let name = task.node_id.as_ref().and_then(|id| names.get(id));
    name.map_or_else(String::new, |name| format!("node {name} no longer meets the task's requirements"))
}
