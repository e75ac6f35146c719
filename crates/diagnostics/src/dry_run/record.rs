//! Records a simulated run: converts its commits to steps, and counts the running tasks over time.

use super::agents::SimulatedAgents;
use super::{DryRunStep, StepAction, describe, reasons};
use model::{NodeId, Service, ServiceId, Task, TaskId, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Delta, Object, Snapshot};

/// The record of a simulated run.
pub(super) struct RunRecord {
    pub(super) steps: Vec<DryRunStep>,
    /// The number of steps that were dropped because `steps` was full.
    pub(super) omitted: usize,
    /// For each service, a time series of its number of running tasks. The first entry is for the start of the run.
    pub(super) running: BTreeMap<ServiceId, Vec<(Duration, u64)>>,
    /// The duration of the run.
    pub(super) duration: Duration,
}

/// Observes each commit of a simulated run.
pub(super) struct Recorder {
    base: Snapshot,
    names: BTreeMap<NodeId, String>,
    /// The newest task of each slot. Canary tasks are ignored.
    newest: BTreeMap<SlotId, Arc<Task>>,
    /// Maps each task that is waiting for a node to the previous task in its slot.
    predecessors: BTreeMap<TaskId, Option<Arc<Task>>>,
    records: RunRecord,
    steps_max: usize,
}

/// Identifies a slot of a service in any mode.
type SlotId = (ServiceId, u64, Option<NodeId>);

fn slot_id(task: &Task) -> SlotId {
    (task.service_id.clone(), task.slot, task.for_node.clone())
}

// === impl Recorder ===

impl Recorder {
    /// Creates a recorder for a run that starts from `changed`, which is `base` with the user's transactions applied.
    pub(super) fn new(base: &Snapshot, changed: &Snapshot, agents: &SimulatedAgents, steps_max: usize) -> Recorder {
        let nodes = base.nodes().chain(changed.nodes());
        let mut recorder = Recorder {
            base: base.clone(),
            names: nodes.map(|n| (n.id.clone(), describe::node_name(n))).collect(),
            newest: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            records: RunRecord { steps: Vec::new(), omitted: 0, running: BTreeMap::new(), duration: Duration::ZERO },
            steps_max,
        };
        let age = |t: &Task| (t.should_run(), t.spec_version, t.meta.created_at, t.id.clone());
        for task in changed.tasks().filter(|t| !is_canary(changed, t)) {
            let newest = recorder.newest.entry(slot_id(task)).or_insert_with(|| task.clone());
            if age(newest) < age(task) {
                *newest = task.clone();
            }
        }
        for task in changed.tasks().filter(|t| agents.is_running(t)) {
            let runs =
                recorder.records.running.entry(task.service_id.clone()).or_insert_with(|| vec![(Duration::ZERO, 0)]);
            runs[0].1 += 1;
        }
        recorder
    }

    /// Records a commit, given the state `after` it.
    pub(super) fn observe(&mut self, commit: &Commit, after: &Snapshot, agents: &SimulatedAgents, at: Duration) {
        let created = commit.deltas.iter().filter(|d| d.before.is_none());
        let replaced_slots: BTreeSet<SlotId> = created.filter_map(|d| task_of(&d.after)).map(|t| slot_id(t)).collect();
        for delta in &commit.deltas {
            if let (Some(Object::Service(b)), Some(Object::Service(a))) = (&delta.before, &delta.after) {
                self.observe_service(b, a, at);
            } else {
                self.observe_task(delta, &replaced_slots, after, agents, at);
            }
        }
    }

    fn observe_service(&mut self, before: &Service, after: &Service, at: Duration) {
        let state = |s: &Service| s.current_update().map(|u| (u.state, u.message.clone()));
        if let Some((now, message)) = state(after).filter(|a| state(before).as_ref() != Some(a)) {
            let reason = format!("{}: {message}", now.as_str());
            self.step(at, StepAction::UpdateStatus, after.spec.name.to_string(), 0, None, (None, None), reason);
        }
    }

    fn observe_task(
        &mut self,
        delta: &Delta,
        replaced_slots: &BTreeSet<SlotId>,
        after: &Snapshot,
        agents: &SimulatedAgents,
        at: Duration,
    ) {
        let (before, task) = (task_of(&delta.before), task_of(&delta.after));
        let Some(any) = task.or(before) else { return };
        let runs = |t: Option<&Arc<Task>>| t.is_some_and(|t| agents.is_running(t));
        if runs(before) != runs(task) {
            self.count(&any.service_id, runs(task), at);
        }
        if before.is_none() {
            // A task that never got a node is no predecessor, so look past it.
            let newest = self.newest.get(&slot_id(any));
            let predecessor = newest.and_then(|t| self.predecessors.get(&t.id).cloned().unwrap_or(Some(t.clone())));
            self.predecessors.insert(any.id.clone(), predecessor);
        }
        let was_placed = before.is_some_and(|t| t.node_id.is_some());
        // The tasks of a stopped service only hold their places.
        let is_stopped = after.service(&any.service_id).is_some_and(|service| service.is_stopped());
        if let Some(task) = task.filter(|t| t.node_id.is_some() && !was_placed && !is_stopped) {
            let predecessor = self.predecessors.remove(&task.id).flatten().or_else(|| self.previous_in_slot(task));
            let (action, reason) = reasons::placed(&self.base, after, predecessor.as_deref(), task, &self.names);
            let from = predecessor.filter(|_| action != StepAction::Create).and_then(|f| f.node_id.clone());
            self.task_step(at, action, task, (from, task.node_id.clone()), reason);
        }
        if let Some(before) = before.filter(|b| b.should_run() && task.is_none_or(|t| !t.should_run())) {
            self.observe_stop(before, task, replaced_slots, after, agents, at);
        }
        let state = |t: Option<&Arc<Task>>| t.map(|t| t.status.state);
        if let Some(task) = task.filter(|t| runs(Some(t)) && state(before) != Some(TaskState::Running)) {
            self.task_step(at, StepAction::Start, task, (None, task.node_id.clone()), String::new());
        }
        if !is_canary(after, any) {
            self.track_newest(task, before);
        }
    }

    /// Records that a task's desired state is no longer running.
    fn observe_stop(
        &mut self,
        before: &Arc<Task>,
        task: Option<&Arc<Task>>,
        replaced_slots: &BTreeSet<SlotId>,
        after: &Snapshot,
        agents: &SimulatedAgents,
        at: Duration,
    ) {
        // No step has mentioned a task that the run created and never placed.
        if self.predecessors.contains_key(&before.id) {
            return;
        }
        let service = after.service(&before.service_id).or_else(|| self.base.service(&before.service_id));
        let is_stopped = service.is_some_and(|service| service.is_stopped());
        // Such a task only holds a place, so neither its creation nor its end is a step.
        if is_stopped && before.is_held_back() {
            return;
        }
        let from = before.node_id.clone();
        // A standby is a replacement task that was assigned to a node in advance. Its assignment was already recorded
        // as a restart or move, so the old task needs no separate stop step.
        let is_standby = |t: &Arc<Task>| t.id != before.id && t.is_held_back() && t.node_id.is_some();
        let is_replaced =
            replaced_slots.contains(&slot_id(before)) || self.newest.get(&slot_id(before)).is_some_and(is_standby);
        if task.is_none_or(|t| t.desired == TaskState::Remove) {
            let reason = reasons::removed(&self.base, after, before, &self.names);
            self.task_step(at, StepAction::Remove, before, (from, None), reason);
        } else if is_stopped {
            self.task_step(at, StepAction::Stop, before, (from, None), "the service is stopped".into());
        } else if !is_replaced && agents.is_on_ready_node(before) && !before.status.state.is_terminal() {
            let reason = reasons::stopped(after, before, &self.names);
            self.task_step(at, StepAction::Stop, before, (from, None), reason);
        }
    }

    fn previous_in_slot(&self, task: &Task) -> Option<Arc<Task>> {
        self.newest.get(&slot_id(task)).filter(|n| n.id != task.id).cloned()
    }

    fn track_newest(&mut self, task: Option<&Arc<Task>>, before: Option<&Arc<Task>>) {
        if let Some(task) = task {
            let known = self.newest.get(&slot_id(task));
            if before.is_none() || known.is_none_or(|n| n.id == task.id) {
                self.newest.insert(slot_id(task), task.clone());
            }
        } else if let Some(gone) = before
            && self.newest.get(&slot_id(gone)).is_some_and(|n| n.id == gone.id)
        {
            self.newest.remove(&slot_id(gone));
        }
    }

    fn count(&mut self, service: &ServiceId, increment: bool, at: Duration) {
        let runs = self.records.running.entry(service.clone()).or_insert_with(|| vec![(Duration::ZERO, 0)]);
        let now = runs.last().map_or(0, |(_, n)| *n);
        let now = if increment { now + 1 } else { now.saturating_sub(1) };
        // Merge changes that happen at the same instant.
        match runs.last_mut().filter(|(then, _)| *then == at) {
            Some(last) => last.1 = now,
            None => runs.push((at, now)),
        }
    }

    fn task_step(
        &mut self,
        at: Duration,
        action: StepAction,
        task: &Task,
        nodes: (Option<NodeId>, Option<NodeId>),
        reason: String,
    ) {
        let id = self.base.task(&task.id).map(|t| t.id.clone());
        self.step(at, action, task.service_name.to_string(), task.slot, id, nodes, reason);
    }

    #[expect(clippy::too_many_arguments, reason = "the arguments are the fields of `DryRunStep`")]
    fn step(
        &mut self,
        at: Duration,
        action: StepAction,
        service: String,
        slot: u64,
        task: Option<TaskId>,
        (from, to): (Option<NodeId>, Option<NodeId>),
        reason: String,
    ) {
        if self.records.steps.len() >= self.steps_max {
            self.records.omitted += 1;
            return;
        }
        let name = |id: Option<NodeId>| id.map(|id| self.names.get(&id).cloned().unwrap_or_else(|| id.to_string()));
        let (from_node, to_node) = (name(from), name(to));
        self.records.steps.push(DryRunStep { at, action, service, slot, task, from_node, to_node, reason });
    }

    /// Returns the record at the end of the run.
    pub(super) fn finish(mut self, duration: Duration) -> RunRecord {
        self.records.duration = duration;
        self.records
    }
}

fn is_canary(snapshot: &Snapshot, task: &Task) -> bool {
    snapshot.service(&task.service_id).is_some_and(|service| service.is_canary(task))
}

fn task_of(object: &Option<Object>) -> Option<&Arc<Task>> {
    match object {
        Some(Object::Task(task)) => Some(task),
        _ => None,
    }
}
