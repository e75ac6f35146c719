//! Checks that a cluster has converged to its desired state, and that its task history is bounded. Codes such as L4
//! (liveness) and S30 (safety) are invariant IDs.

use crate::Violation;
use crate::addresses::waits_despite_free_address;
use crate::lost_tasks::is_awaited;
use crate::placement::tasks_on_unsuitable_nodes;
use model::{
    Availability, Mode, Node, NodeState, RestartCondition, Service, ServiceId, SlotId, SlotKey, Task, TaskState,
    UpdateState, are_same_ports, limits,
};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use store::Snapshot;

/// A difference between the desired and the observed state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Divergence {
    /// The affected service.
    pub service: ServiceId,
    /// The affected slot. `None` for the whole service.
    pub slot: Option<SlotKey>,
    /// A description of the difference.
    pub message: String,
    /// Whether the user can see the cause (L9), for example in the status of an unschedulable task.
    pub explained: bool,
    /// Whether the difference ends when the update proceeds.
    awaits_update: bool,
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = if self.slot.is_some() { "L4" } else { "L5" };
        write!(f, "{number}: service {}", self.service)?;
        self.slot.iter().try_for_each(|s| write!(f, ", {s}"))?;
        write!(f, ": {}", self.message)
    }
}

/// Checks that the cluster has converged.
///
/// * L4: every service has exactly its desired running, up-to-date tasks, and no job run is in progress.
/// * L5: removed services have no tasks left.
/// * S18: no task should run on an unsuitable node.
///
/// A slot counts as converged if its restart policy allows no further task. Outdated tasks that a paused update left
/// behind also count as converged. Tasks on nodes that are down are ignored.
// Promise: L4, L5, L9
pub fn check_converged(snapshot: &Snapshot) -> Result<(), Vec<Divergence>> {
    let mut divergences = Vec::new();
    for service in snapshot.services() {
        check_service(snapshot, service, &mut divergences);
    }
    for removed in snapshot.services_with_tasks().filter(|s| snapshot.service(s).is_none()) {
        divergences.push(Divergence {
            service: removed.clone(),
            slot: None,
            message: "it was removed but still has tasks".into(),
            explained: false,
            awaits_update: false,
        });
    }
    for (task, node, message) in tasks_on_unsuitable_nodes(snapshot) {
        divergences.push(Divergence {
            service: task.service_id.clone(),
            slot: Some(task.slot_key()),
            message: format!("task {} should still run on node {}, {message}", task.id, node.id),
            explained: false,
            awaits_update: false,
        });
    }
    if divergences.is_empty() { Ok(()) } else { Err(divergences) }
}

fn check_service(snapshot: &Snapshot, service: &Service, out: &mut Vec<Divergence>) {
    if service.holds_back_tasks() {
        return out.extend(running_despite_stop(snapshot, service));
    }
    if service.progress.is_run_skipped {
        return;
    }
    let before = out.len();
    check_slots(snapshot, service, out);
    let of_service = &mut out[before..];
    if service.progress.waits.is_some() {
        of_service.iter_mut().for_each(|u| u.explained = true);
    }
    // If an update is waiting for an unschedulable task, that also explains the outdated tasks and the unfinished
    // update.
    let updating = service.current_update().is_some_and(|u| u.state.is_in_progress());
    if (updating || service.progress.restart.is_some()) && of_service.iter().any(|u| u.explained) {
        of_service.iter_mut().filter(|u| u.awaits_update).for_each(|u| u.explained = true);
    }
    // A job's unschedulable tasks count toward its concurrency limit, and can keep it from creating more tasks. They
    // therefore also explain the job's unfilled slots.
    if service.spec.mode.is_job() && of_service.iter().any(|u| u.explained) {
        of_service.iter_mut().filter(|u| u.slot.is_none()).for_each(|u| u.explained = true);
    }
}

/// Finds a task that a stopped service still runs.
fn running_despite_stop(snapshot: &Snapshot, service: &Service) -> Option<Divergence> {
    let mut tasks = snapshot.tasks_of_service(&service.id).filter(|_| service.is_stopped());
    let task = tasks.find(|task| !task.is_held_back() && runs_somewhere(snapshot, task))?;
    let message = format!("task {} is {}, but the service is stopped", task.id, task.status.state);
    Some(Divergence {
        service: service.id.clone(),
        slot: Some(task.slot_key()),
        message,
        explained: false,
        awaits_update: false,
    })
}

fn check_slots(snapshot: &Snapshot, service: &Service, out: &mut Vec<Divergence>) {
    let mut slots: BTreeMap<SlotKey, Vec<&Arc<Task>>> = BTreeMap::new();
    for task in snapshot.tasks_of_service(&service.id).filter(|task| !service.is_canary(task)) {
        slots.entry(task.slot_key()).or_default().push(task);
    }
    let update = service.current_update().map(|u| u.state);
    let paused = matches!(update, Some(UpdateState::Paused | UpdateState::RollbackPaused));
    let divergence = |slot: Option<SlotKey>, message: String, explained: bool| Divergence {
        service: service.id.clone(),
        slot,
        message,
        explained,
        awaits_update: false,
    };
    let mut filled = Vec::new();
    for (slot, tasks) in &slots {
        let mut report = |message: String, explained| out.push(divergence(Some(slot.clone()), message, explained));
        let stopping = tasks.iter().find(|t| !t.should_run() && runs_somewhere(snapshot, t));
        if let Some(task) = stopping {
            report(format!("task {} is {} and should stop", task.id, task.status.state), false);
        }
        let desired: Vec<_> = tasks.iter().filter(|t| t.should_run()).collect();
        match desired[..] {
            [] if tasks.iter().all(|t| t.desired == TaskState::Remove) => continue,
            // A slot of an earlier job run holds only finished tasks, which are kept as history.
            [] if slot.run.is_some_and(|run| service.progress.job.is_some_and(|j| run < j.iteration)) => {}
            // A job's task may have completed although it was told to stop.
            [] if slot.run.is_some() && tasks.iter().any(|t| t.status.state == TaskState::Complete) => {}
            [] if may_end(service, tasks) || !is_fillable(snapshot, service, slot) => {}
            [] => report("the slot has no task that should run".into(), false),
            [task] if slot.run.is_some() => {
                if task.status.state != TaskState::Complete {
                    report(
                        format!("job task {} is {} ({})", task.id, task.status.state, task.status.err),
                        is_explained(snapshot, task),
                    );
                }
            }
            [task] => {
                let paused = paused || service.active_canary().is_some() || !is_fillable(snapshot, service, slot);
                if let Some(message) = task_divergence(snapshot, service, task, paused) {
                    let awaits_update = (task.status.state, task.desired) == (TaskState::Running, TaskState::Running);
                    let found = divergence(Some(slot.clone()), message, is_explained(snapshot, task));
                    out.push(Divergence { awaits_update, ..found });
                }
            }
            // A start-first update stalls if there is no capacity for two tasks.
            _ => {
                report(format!("{} tasks should run", desired.len()), desired.iter().any(|t| is_explained(snapshot, t)))
            }
        }
        filled.push(slot);
    }
    let found = match (slot_count_mismatch(snapshot, service, &filled), update) {
        (Some(missing), _) => divergence(None, missing, false),
        (None, Some(UpdateState::Updating)) if service.active_canary().is_some() => {
            let mut canaries =
                snapshot.tasks_of_service(&service.id).filter(|t| service.is_canary(t) && t.should_run());
            let explained = canaries.all(|t| t.status.state == TaskState::Running || is_explained(snapshot, t));
            divergence(None, "its canaries have not been promoted".into(), explained)
        }
        (None, Some(u)) if u.is_in_progress() => {
            Divergence { awaits_update: true, ..divergence(None, "its update is in progress".into(), false) }
        }
        _ if service.progress.restart.is_some() => {
            let explained = out.iter().any(|other| other.service == service.id && other.explained);
            divergence(None, "its restart is in progress".into(), explained)
        }
        _ => return,
    };
    out.push(found);
}

/// Describes missing or surplus slots of a service.
fn slot_count_mismatch(snapshot: &Snapshot, service: &Service, filled: &[&SlotKey]) -> Option<String> {
    // For a scheduled job, check only the most recently started run. Before the first run, no slots are expected.
    let run = match (&service.spec.cron, service.spec.mode.is_job()) {
        (_, false) => None,
        (None, true) => Some(service.progress.job.map_or(0, |j| j.iteration)),
        (Some(_), true) => Some(service.progress.cron.as_ref().and_then(|c| c.started)?),
    };
    let of_run = filled.iter().filter(|s| s.run == run);
    match service.spec.mode {
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => {
            let desired = match service.spec.mode {
                Mode::Replicated { replicas } => replicas,
                _ => service.completions_of(run.unwrap_or_default()),
            };
            let filled = of_run.count() as u64;
            (filled != desired).then(|| format!("{filled} of {desired} slots are filled"))
        }
        // Nodes that joined later wait for the next run.
        Mode::GlobalJob if service.spec.cron.is_some() => None,
        Mode::Global | Mode::GlobalJob => {
            let mut eligible = snapshot.nodes().filter(|n| is_eligible(service, n));
            let unfilled =
                eligible.find(|n| !filled.iter().any(|s| s.run == run && s.slot == SlotId::Node(n.id.clone())));
            unfilled.map(|n| format!("node {} has no task", n.id))
        }
    }
}

/// Returns true if the slot can get a new task. A replicated service's slot always can. A global service's slot needs
/// an eligible node.
fn is_fillable(snapshot: &Snapshot, service: &Service, slot: &SlotKey) -> bool {
    slot.node().is_none_or(|id| snapshot.node(id).is_some_and(|n| is_eligible(service, n)))
}

/// Returns true if the node should run a task of the global service.
fn is_eligible(service: &Service, node: &Node) -> bool {
    let ready = node.status.state == NodeState::Ready && node.spec.availability == Availability::Active;
    ready && service.spec.task.is_allowed_on(node)
}

/// Returns true if the task is unscheduled and reports a valid reason, or is prepared and waits for a lost task.
fn is_explained(snapshot: &Snapshot, task: &Task) -> bool {
    task.node_id.is_none() && !task.status.err.is_empty() && !waits_despite_free_address(snapshot, task)
        || task.is_held_back()
            && snapshot.tasks_of_service(&task.service_id).any(|old| {
                (old.slot_key() == task.slot_key() || old.job_iteration != task.job_iteration)
                    && is_awaited(snapshot, old)
            })
}

/// Returns true if an update has no reason to replace the task.
fn is_current(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    let mut spec = task.spec.as_ref().clone();
    let target = &service.spec.task;
    spec.set_registry_auth(target.registry_auth().cloned()); // new credentials do not replace a task
    let node = task.node_id.as_ref().and_then(|n| snapshot.node(n));
    if node.is_some_and(|n| target.is_allowed_on(n)) {
        spec.placement.clone_from(&target.placement); // new placement rules do not replace a task whose node satisfies them
    }
    spec.is_equivalent_to(target) && are_same_ports(&task.host_ports, &service.host_ports())
}

fn task_divergence(snapshot: &Snapshot, service: &Service, task: &Task, paused: bool) -> Option<String> {
    let (state, desired) = (task.status.state, task.desired);
    if (state, desired) != (TaskState::Running, TaskState::Running) {
        Some(format!("task {} is {state}, but should be {desired} ({})", task.id, task.status.err))
    } else if !paused && !is_current(snapshot, service, task) {
        Some(format!("task {} is outdated", task.id))
    } else {
        None
    }
}

fn runs_somewhere(snapshot: &Snapshot, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|n| snapshot.node(n));
    let up = node.is_some_and(|n| n.status.state != NodeState::Down);
    up && !task.status.state.is_terminal()
}

/// Returns true if at least one of the slot's tasks has a restart policy that may leave the slot without a new task.
fn may_end(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    tasks.iter().any(|t| {
        let policy = t.spec.restart_policy();
        let done = t.status.state == TaskState::Complete;
        match policy.condition() {
            RestartCondition::None => true,
            RestartCondition::OnFailure => done || policy.max_attempts.unwrap_or(0) > 0,
            RestartCondition::Any if service.progress.data.is_compose && service.spec.task.restart.is_none() => done,
            RestartCondition::Any => policy.max_attempts.unwrap_or(0) > 0,
        }
    })
}

/// The number of finished tasks that a slot may keep during an update. The updater needs the last outdated task and up
/// to four of the update's own tasks: the first to fail, the last to fail, the last created (by timestamp), and the
/// last modified (by Raft log index). Timestamps and log indexes can give different orders if a clock was set back.
const UPDATE_HISTORY_MAX: u64 = 5;

/// S30: each slot keeps a bounded number of finished tasks. The bound is the cluster's history limit, or more if the
/// restart policy or an unfinished update needs more. This holds after the task reaper has deleted old tasks, not at
/// every commit.
// Promise: S30
pub fn check_history(snapshot: &Snapshot) -> Vec<Violation> {
    let limit = snapshot.cluster().map_or(limits::TASK_HISTORY_DEFAULT, |c| c.spec.task_history_retention_limit);
    let Ok(limit) = u64::try_from(limit) else { return Vec::new() };
    let mut violations = Vec::new();
    for service in snapshot.services() {
        let mut slots: BTreeMap<SlotKey, Vec<&Arc<Task>>> = BTreeMap::new();
        for task in snapshot.tasks_of_service(&service.id) {
            slots.entry(task.slot_key()).or_default().push(task);
        }
        for (slot, tasks) in slots {
            let dead = tasks.iter().filter(|task| !task.should_run() && task.status.state.is_terminal()).count() as u64;
            let keep = history_bound(snapshot, service, &tasks, limit);
            if dead > keep {
                let message = format!("{slot} of service {} keeps {dead} dead tasks, of {keep} allowed", service.id);
                violations.push(Violation::new("S30", message));
            }
        }
    }
    violations
}

/// Returns how many finished tasks the slot with these tasks may keep.
fn history_bound(snapshot: &Snapshot, service: &Service, tasks: &[&Arc<Task>], limit: u64) -> u64 {
    let attempts = service.spec.task.restart_policy().max_attempts.unwrap_or(0);
    // An update that has paused, or has tolerated a failure, is unfinished in the slots that run an outdated task.
    let keeps_old = || tasks.iter().any(|task| task.should_run() && !is_current(snapshot, service, task));
    let updating = service.current_update().is_some_and(|update| update.state.is_in_progress() || keeps_old());
    let keep = limit.max(if attempts == 0 { 0 } else { attempts.saturating_add(1) });
    let keep = keep.max(if updating { UPDATE_HISTORY_MAX } else { 1 });
    // The last tasks that have a slot's anonymous volumes are kept in addition.
    let has_volumes = tasks.iter().any(|task| !task.anonymous_volumes().is_empty());
    let keep = keep.saturating_add(if has_volumes { 3 } else { 0 });
    // So is the last one that ran with a bind mount.
    let keep = keep.saturating_add(u64::from(tasks.iter().any(|task| task.spec.data_binds().next().is_some())));
    // A slot's canaries and its stable tasks have separate histories.
    service.progress.canary.as_ref().map_or(keep, |canary| {
        let attempts = canary.stable.task.restart_policy().max_attempts.unwrap_or(0);
        keep.max(attempts.saturating_add(1)).saturating_mul(2)
    })
}
