//! Rebalancing: redistributes a service's tasks, one move at a time.
//!
//! A rebalance is requested by a user. If the cluster's policy allows, it is also requested automatically when a node
//! starts to accept tasks. The request stays in the service's [`model::ServiceProgress::rebalance`] until the rebalance
//! is complete.
//!
//! A move starts a replacement on the node that the scheduler would choose now, and stops the old task once the
//! replacement runs, so no capacity is lost. Only a Compose service follows its update order, as in a drain. The
//! replacement is monitored as in an update, and the next move waits for the monitoring period and the update delay. A
//! failed move ends the rebalance.
//!
//! A move is made only if it improves the balance. The source and target nodes are compared by three task counts, in
//! order. The first is the number of the service's tasks in the node's branch (the nodes that share a value of a
//! placement preference, such as a zone). The second is the number of the service's tasks on the node, and the third is
//! the number of all tasks on the node. The moved task is not counted. The first count that differs between the two
//! nodes decides: the move is made if that count is higher for the source.
//!
//! This rule guarantees that rebalancing terminates. Each move evens out the deciding count: the sum of its squares
//! over all branches or nodes falls. The counts that are compared before it do not become less even.
//!
//! A task is never moved if data ties it to its node, or if it must not run twice (`lost_tasks`). One that belongs with
//! other services moves only to their node. It does so without a request if its Compose project works only on one node.

use crate::orchestrator::placement::assign;
use crate::planning::context::ServiceContext;
use crate::planning::order::{drain_order, is_exclusive};
use crate::planning::plan::Planner;
use crate::planning::slot::{self, RestartState, Slot, SlotTask, Slots, StopMode};
use crate::planning::slot_history::{is_disposable, unmanaged_data};
use crate::planning::ties::Ties;
use crate::scheduler::{ClusterView, NodeAssignment, TaskDistribution, TaskRequirements};
use crate::volume_location::{follows_project, is_tmpfs_volume, needs_neighbors, operation_in_progress};
use model::{
    Mode, NodeId, Preference, Rebalance, Service, ServiceProgress, SlotKey, Task, TaskMove, TaskState, UpdateOrder,
    limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// Returns true if a rebalance was requested and has not been aborted.
pub fn is_requested(progress: &ServiceProgress) -> bool {
    progress.rebalance.as_ref().is_some_and(|r| r.given_up.is_none())
}

/// Describes the progress of the rebalance for the user, or returns `None` if none was requested.
pub fn status_line(service: &Service) -> Option<String> {
    let rebalance = service.progress.rebalance.as_ref()?;
    Some(match (&rebalance.given_up, &rebalance.moving) {
        (Some(task), _) => format!(
            "rebalancing was aborted: replacement task {task} failed; fix the cause and request the rebalance again"
        ),
        (None, Some(candidate)) => {
            format!(
                "rebalancing is in progress, one task at a time; task {} is starting or being monitored",
                candidate.task
            )
        }
        (None, None) => {
            "rebalancing was requested; it starts once all tasks are running and no update is in progress".to_owned()
        }
    })
}

/// Returns the task to keep when a slot has two active tasks. The task that the current move created is preferred,
/// regardless of timestamps. If the slot has no such task, the newest task is kept.
///
/// The exception is a task with a later spec version, which an update created. It takes precedence over the move's
/// task. Without this exception, the update and the move would stop each other's tasks for as long as the move is
/// monitored.
pub(crate) fn task_to_keep<'s>(service: &Service, slot: &'s Slot) -> Option<&'s SlotTask> {
    let current_move = service.progress.rebalance.as_ref().and_then(|r| r.moving.as_ref()).map(|m| &m.task);
    let newest = slot.newest();
    let is_latest = |i: &&SlotTask| newest.is_none_or(|n| n.task.spec_version <= i.task.spec_version);
    let stays = |i: &&SlotTask| i.is_wanted() && !i.task.is_departing();
    slot.present().filter(is_latest).filter(stays).find(|i| Some(&i.task.id) == current_move).or(newest)
}

/// Advances the rebalance by one step. Returns the service if its stored progress changes.
pub(crate) fn advance(
    context: &mut ServiceContext<'_>,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
) -> Option<Service> {
    let service = context.service;
    if !matches!(service.spec.mode, Mode::Replicated { .. }) {
        return None;
    }
    let mut progress = service.progress.clone();
    if let Some(rebalance) = progress.rebalance.as_mut().filter(|r| r.moving.is_some()) {
        monitor_move(context, slots, rebalance)?;
    }
    // Ignore nodes that joined before the service was created: the scheduler has already considered them.
    let known = progress.joins_considered.max(service.meta.created_at);
    let join = planner.recent_join().filter(|(_, at)| *at > known);
    let mut helps = || !is_converged(context, slots) || best_move(context, slots, planner).is_some();
    if let Some((node, at)) = join.filter(|_| !is_requested(&progress) && helps()) {
        progress.rebalance = Some(Rebalance { asked_at: context.now, because_of: Some(node), ..Rebalance::default() });
        progress.joins_considered = at;
    }
    if progress.rebalance.is_none()
        && follows_project(service)
        && is_converged(context, slots)
        && may_move_unasked(service, slots)
        && planner.volumes.project(service).into_iter().any(needs_neighbors)
        && best_move(context, slots, planner).is_some_and(|candidate| candidate.ties.home().is_some())
    {
        progress.rebalance = Some(Rebalance { asked_at: context.now, ..Rebalance::default() });
    }
    if is_requested(&progress) && is_converged(context, slots) && !has_volume_operation(context, slots) {
        let moving =
            best_move(context, slots, planner).and_then(|candidate| start_move(context, slots, planner, candidate));
        progress.rebalance = progress.rebalance.filter(|_| moving.is_some()).map(|r| Rebalance { moving, ..r });
    }
    (progress != service.progress).then(|| Service { progress, ..service.clone() })
}

/// Returns true for a server or a proxy of which two tasks can run for a moment. A worker never runs twice.
fn may_move_unasked(service: &Service, slots: &Slots) -> bool {
    let listens = |task: &&Arc<Task>| task.status.listeners.as_ref().is_none_or(|open| !open.ports.is_empty());
    let mut spec = model::TaskSpec::clone(&service.spec.task);
    spec.container_mut().into_iter().for_each(|container| container.mounts.retain(|mount| !is_tmpfs_volume(mount)));
    !is_exclusive(&spec) && (needs_neighbors(service) || active_tasks(slots).iter().all(listens))
}

/// Monitors the current move. Returns `None` while the replacement is starting or being monitored. Otherwise, records
/// the move's outcome in `rebalance`.
fn monitor_move(context: &mut ServiceContext<'_>, slots: &Slots, rebalance: &mut Rebalance) -> Option<()> {
    let current_move = rebalance.moving.as_ref()?;
    let config = context.service.spec.update.clone().unwrap_or_default();
    let monitor = config.monitor.unwrap_or(limits::UPDATE_MONITOR_DEFAULT);
    let slot = slots.values().find(|s| s.items.iter().any(|i| i.task.id == current_move.task));
    let was_wanted = |i: &&SlotTask| context.snapshot.task(&i.task.id).is_some_and(|t| t.should_run());
    // Keep the move record while the stored state has two active tasks in the slot. Even if the current plan stops one
    // of them, the stop might not be stored, because the plan's transaction has a size limit.
    if slot.is_some_and(|s| s.items.iter().filter(was_wanted).count() > 1) {
        return None;
    }
    let item = slot.into_iter().flat_map(Slot::present).find(|i| i.task.id == current_move.task);
    if let Some(item) = item {
        let status = &item.task.status;
        if item.ended_on_its_own() {
            let soon = status.running_at.is_none_or(|ran| status.at.since(ran) <= monitor);
            rebalance.given_up = soon.then(|| current_move.task.clone());
        } else if item.is_wanted() {
            let since = status.running_at.filter(|_| status.state == TaskState::Running).map(|_| item.since())?;
            // Evaluate both timers without short-circuiting, so that each requests its wake-up.
            let (delay_elapsed, monitored) =
                (context.has_elapsed(since, config.delay), context.has_elapsed(since, monitor));
            if !(delay_elapsed && monitored) {
                return None;
            }
        }
    }
    rebalance.moving = None;
    Some(())
}

/// Returns true if the service has converged: no update is in progress, and each slot either runs exactly one
/// up-to-date task or has no task that is meant to run.
fn is_converged(context: &ServiceContext<'_>, slots: &Slots) -> bool {
    let updating = context.service.current_update().is_some_and(|u| u.state.is_in_progress());
    let runs = |i: &SlotTask| {
        let is_good = i.task.status.state == TaskState::Running && i.task.desired == TaskState::Running;
        is_good && !i.is_dirty(context) && !i.task.is_departing()
    };
    let is_stable = |slot: &Slot| {
        let mut wanted = slot.present().filter(|i| i.is_wanted());
        let first = wanted.next();
        first.is_none_or(runs) && wanted.next().is_none()
    };
    !updating && slots.values().filter(|s| s.is_occupied()).all(is_stable)
}

/// Returns true if an operation is in progress on a volume of the tasks. A move could then start a task on a node where
/// the volume is held.
fn has_volume_operation(context: &ServiceContext<'_>, slots: &Slots) -> bool {
    let mut mounts = active_tasks(slots).into_iter().flat_map(|task| task.local_mounts());
    mounts.any(|mount| operation_in_progress(context.snapshot, &mount.name).is_some())
}

/// A move that would improve the balance.
struct CandidateMove {
    slot: SlotKey,
    from: NodeId,
    ties: Ties,
}

/// Returns the first move that improves the balance, trying the fullest nodes first.
fn best_move(context: &ServiceContext<'_>, slots: &Slots, planner: &mut Planner<'_>) -> Option<CandidateMove> {
    if context.stored_service().never_runs_twice() {
        return None;
    }
    let tasks = active_tasks(slots);
    let (service, mut all) = (context.service, BTreeMap::new());
    for task in &tasks {
        let ties = Ties::of(&mut planner.volumes, service, (slots.get(&task.slot_key())?, None), task);
        // A status that release 0.2.0 stored has anonymous volumes without names, which tie the task to no node.
        if ties.data_node().is_some() || !is_disposable(service) && !unmanaged_data(service, task).is_empty() {
            return None;
        }
        all.insert(&task.id, ties);
    }
    if all.values().any(|ties| ties.home().is_some())
        && tasks.iter().all(|task| all[&task.id].home() == task.node_id.as_ref())
    {
        return None;
    }
    let view = planner.view_after_moves();
    let counts = BranchCounts::of(context.snapshot, context.service, &tasks);
    // Only the fullest node of each branch matters: if moving a task off that node does not improve the balance, no
    // other move from the branch will.
    let mut fullest: BTreeMap<Vec<&str>, (usize, usize, &NodeId)> = BTreeMap::new();
    let nodes: BTreeSet<&NodeId> = tasks.iter().filter_map(|t| t.node_id.as_ref()).collect();
    for node in nodes {
        let Some(path) = counts.path(node) else { continue };
        let fill = (counts.tasks_on(node), view.active_on(node), node);
        let most = fullest.entry(path).or_insert(fill);
        *most = (*most).max(fill);
    }
    let mut sources: Vec<_> = fullest.into_values().collect();
    sources.sort_by(|a, b| b.cmp(a));
    for (_, _, from) in sources {
        let Some(task) = tasks.iter().filter(|t| t.node_id.as_ref() == Some(from)).max_by_key(|t| t.slot_key()) else {
            continue;
        };
        let (mut trial, ties) = (view.clone(), all.remove(&task.id)?);
        let Some(assignment) = best_node(context, slots, &mut trial, task, &ties) else { continue };
        // Compare both nodes without the task that would move.
        let mut without = view.clone();
        without.discount_task(from);
        if assignment.node != *from
            && (ties.home().is_some() || counts.improves_balance(&without, from, &assignment.node))
        {
            return Some(CandidateMove { slot: task.slot_key(), from: from.clone(), ties });
        }
    }
    None
}

/// Creates the replacement, and starts it unless the old task must stop first. Does nothing if there are not enough
/// addresses for both.
fn start_move(
    context: &ServiceContext<'_>,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
    candidate: CandidateMove,
) -> Option<TaskMove> {
    let attachments = planner.attach(context.service).ok()?;
    let old = slots.get(&candidate.slot).and_then(|s| s.newest()).map(|i| i.task.clone());
    let is_with_project = candidate.ties.home().is_some() && may_move_unasked(context.service, slots);
    let stops_first = context.service.progress.data.is_compose
        && !is_with_project
        && old.as_ref().is_some_and(|old| drain_order(context.service, old) == UpdateOrder::StopFirst);
    let assignment = old.and_then(|task| best_node(context, slots, planner.view_after_moves(), &task, &candidate.ties));
    let slot = slot::get_or_insert(slots, candidate.slot);
    slot.items.iter_mut().filter(|item| stops_first && item.is_wanted()).for_each(|item| item.stop(StopMode::Shutdown));
    slot.add(context, RestartState::default());
    let new = slot.items.last_mut().expect("a task was just added");
    if let Some(assignment) = assignment {
        assign(new, assignment, attachments, &candidate.ties, context);
        planner.volumes.record_placement(&new.task, context.service);
    }
    if !stops_first {
        new.edit().desired = TaskState::Running;
    }
    Some(TaskMove { task: new.task.id.clone(), from: candidate.from })
}

/// Returns the node that the scheduler would choose for the task if it were new.
fn best_node(
    context: &ServiceContext<'_>,
    slots: &Slots,
    view: &mut ClusterView,
    task: &Task,
    ties: &Ties,
) -> Option<NodeAssignment> {
    task.node_id.iter().for_each(|from| view.discount_task(from));
    let others = slots.values().flat_map(Slot::present).map(|i| i.task.as_ref()).filter(|t| t.id != task.id);
    // The scheduler avoids nodes on which tasks failed to start. Ignore such failures from before the rebalance was
    // requested, so that those nodes get another chance.
    let asked_at = context.service.progress.rebalance.as_ref().map(|r| r.asked_at);
    let never_ran = |t: &Task| t.status.state.is_terminal() && t.status.running_at.is_none();
    let others = others.filter(|t| !(never_ran(t) && Some(t.status.at) <= asked_at));
    let mut spread = TaskDistribution::of(others, context.service.spec_version, context.now);
    let (spec, ports) = (&context.service.spec.task, context.service.host_ports());
    let request = TaskRequirements::new(spec, &ports).with_paths(ties.paths());
    let placed = view.without_nodes(&ties.avoided(), |view| match ties.home() {
        Some(home) => view.place_on(home, &request, &mut spread, &[]),
        None => view.place(&request, &mut spread, 1),
    });
    placed.assignments.into_iter().next()
}

fn active_tasks(slots: &Slots) -> Vec<&Arc<Task>> {
    let items = slots.values().flat_map(Slot::present);
    items.map(|i| &i.task).filter(|t| t.is_active() && t.node_id.is_some()).collect()
}

/// The distribution of a service's tasks, from the outermost placement preference down to the nodes.
struct BranchCounts<'a> {
    snapshot: &'a Snapshot,
    preferences: &'a [Preference],
    /// The number of tasks in each branch, keyed by the branch's path (its placement preference values, outermost
    /// first).
    branches: BTreeMap<Vec<&'a str>, usize>,
    /// The number of tasks on each node.
    nodes: BTreeMap<NodeId, usize>,
}

// === impl BranchCounts ===

impl<'a> BranchCounts<'a> {
    fn of(snapshot: &'a Snapshot, service: &'a Service, tasks: &[&Arc<Task>]) -> BranchCounts<'a> {
        let preferences = service.spec.task.placement.as_ref().map_or(&[][..], |p| &p.preferences);
        let mut counts = BranchCounts { snapshot, preferences, branches: BTreeMap::new(), nodes: BTreeMap::new() };
        for node in tasks.iter().filter_map(|t| t.node_id.as_ref()) {
            *counts.nodes.entry(node.clone()).or_default() += 1;
            let Some(path) = counts.path(node) else { continue };
            for depth in 1..=path.len() {
                *counts.branches.entry(path[..depth].to_vec()).or_default() += 1;
            }
        }
        counts
    }

    /// Returns the node's value for each placement preference.
    fn path(&self, node: &NodeId) -> Option<Vec<&'a str>> {
        let node = self.snapshot.node(node)?;
        Some(self.preferences.iter().filter_map(|p| p.value_on(node)).collect())
    }

    fn tasks_on(&self, node: &NodeId) -> usize {
        self.nodes.get(node).copied().unwrap_or(0)
    }

    /// Returns true if moving a task from `from` to `to` improves the balance. `view` must exclude the task.
    fn improves_balance(&self, view: &ClusterView, from: &NodeId, to: &NodeId) -> bool {
        let (Some(old), Some(new)) = (self.path(from), self.path(to)) else { return false };
        let count = |path: &[&str]| self.branches.get(path).copied().unwrap_or(0);
        for depth in 1..=old.len().min(new.len()) {
            let (a, b) = (&old[..depth], &new[..depth]);
            // A branch that contains both nodes is unaffected.
            if a != b && count(a).saturating_sub(1) != count(b) {
                return count(a).saturating_sub(1) > count(b);
            }
        }
        let (here, there) = (self.tasks_on(from).saturating_sub(1), self.tasks_on(to));
        if here == there { view.active_on(from) > view.active_on(to) } else { here > there }
    }
}
