//! What a run of the loops amounts to: its commits as steps, and how many tasks run at each time.

use super::agents::Agents;
use super::{Action, Step, describe, why};
use model::{NodeId, Service, ServiceId, Task, TaskId, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Delta, Object, Snapshot};

/// What happened in a run.
pub(super) struct Records {
    pub(super) steps: Vec<Step>,
    /// Steps beyond those that are kept.
    pub(super) omitted: usize,
    /// How many tasks of each service ran from which time on; the first entry is from the start.
    pub(super) running: BTreeMap<ServiceId, Vec<(Duration, u64)>>,
    /// When the run was over.
    pub(super) over: Duration,
}

/// Takes note of each commit of a run.
pub(super) struct Recorder {
    base: Snapshot,
    names: BTreeMap<NodeId, String>,
    /// The newest task of each slot.
    newest: BTreeMap<Place, Arc<Task>>,
    /// What each task that waits for a node follows.
    follows: BTreeMap<TaskId, Option<Arc<Task>>>,
    records: Records,
    steps_max: usize,
}

/// A slot of a service, whatever its mode.
type Place = (ServiceId, u64, Option<NodeId>);

fn place(task: &Task) -> Place {
    (task.service_id.clone(), task.slot, task.for_node.clone())
}

// === impl Recorder ===

impl Recorder {
    /// For a run from `changed`, which is `base` with the direct changes.
    pub(super) fn new(base: &Snapshot, changed: &Snapshot, agents: &Agents, steps_max: usize) -> Recorder {
        let nodes = base.nodes().chain(changed.nodes());
        let mut recorder = Recorder {
            base: base.clone(),
            names: nodes.map(|n| (n.id.clone(), describe::node_name(n))).collect(),
            newest: BTreeMap::new(),
            follows: BTreeMap::new(),
            records: Records { steps: Vec::new(), omitted: 0, running: BTreeMap::new(), over: Duration::ZERO },
            steps_max,
        };
        let age = |t: &Task| (t.is_wanted(), t.spec_version, t.meta.created_at, t.id.clone());
        for task in changed.tasks() {
            let newest = recorder.newest.entry(place(task)).or_insert_with(|| task.clone());
            if age(newest) < age(task) {
                *newest = task.clone();
            }
        }
        for task in changed.tasks().filter(|t| agents.runs(t)) {
            let runs =
                recorder.records.running.entry(task.service_id.clone()).or_insert_with(|| vec![(Duration::ZERO, 0)]);
            runs[0].1 += 1;
        }
        recorder
    }

    /// Takes note of a commit that led to `after`.
    pub(super) fn see(&mut self, commit: &Commit, after: &Snapshot, agents: &Agents, at: Duration) {
        let created = commit.deltas.iter().filter(|d| d.before.is_none());
        let succeeded: BTreeSet<Place> = created.filter_map(|d| task_of(&d.after)).map(|t| place(t)).collect();
        for delta in &commit.deltas {
            if let (Some(Object::Service(b)), Some(Object::Service(a))) = (&delta.before, &delta.after) {
                self.see_service(b, a, at);
            } else {
                self.see_task(delta, &succeeded, after, agents, at);
            }
        }
    }

    fn see_service(&mut self, before: &Service, after: &Service, at: Duration) {
        let state = |s: &Service| s.current_update().map(|u| (u.state, u.message.clone()));
        if let Some((now, message)) = state(after).filter(|a| state(before).as_ref() != Some(a)) {
            let why = format!("{}: {message}", now.as_str());
            self.step(at, Action::UpdateStatus, after.spec.name.to_string(), 0, None, (None, None), why);
        }
    }

    fn see_task(
        &mut self,
        delta: &Delta,
        succeeded: &BTreeSet<Place>,
        after: &Snapshot,
        agents: &Agents,
        at: Duration,
    ) {
        let (before, task) = (task_of(&delta.before), task_of(&delta.after));
        let Some(any) = task.or(before) else { return };
        let runs = |t: Option<&Arc<Task>>| t.is_some_and(|t| agents.runs(t));
        if runs(before) != runs(task) {
            self.count(&any.service_id, runs(task), at);
        }
        if before.is_none() {
            let follows = self.newest.get(&place(any)).cloned();
            self.follows.insert(any.id.clone(), follows);
        }
        let was_placed = before.is_some_and(|t| t.node_id.is_some());
        if let Some(task) = task.filter(|t| t.node_id.is_some() && !was_placed) {
            let follows = self.follows.remove(&task.id).flatten().or_else(|| self.predecessor(task));
            let (action, why) = why::placed(&self.base, after, follows.as_deref(), task, &self.names);
            let from = follows.filter(|_| action != Action::Create).and_then(|f| f.node_id.clone());
            self.task_step(at, action, task, (from, task.node_id.clone()), why);
        }
        if let Some(before) = before.filter(|b| b.is_wanted() && task.is_none_or(|t| !t.is_wanted())) {
            self.see_end(before, task, succeeded, after, agents, at);
        }
        let state = |t: Option<&Arc<Task>>| t.map(|t| t.status.state);
        if let Some(task) = task.filter(|t| runs(Some(t)) && state(before) != Some(TaskState::Running)) {
            self.task_step(at, Action::Start, task, (None, task.node_id.clone()), String::new());
        }
        self.note_newest(task, before);
    }

    /// A task is not wanted any more.
    fn see_end(
        &mut self,
        before: &Arc<Task>,
        task: Option<&Arc<Task>>,
        succeeded: &BTreeSet<Place>,
        after: &Snapshot,
        agents: &Agents,
        at: Duration,
    ) {
        let from = before.node_id.clone();
        // The step that placed a standby already stands for the end of the old task.
        let is_standby = |t: &Arc<Task>| t.id != before.id && t.is_held_back() && t.node_id.is_some();
        let is_replaced = succeeded.contains(&place(before)) || self.newest.get(&place(before)).is_some_and(is_standby);
        if task.is_none_or(|t| t.desired == TaskState::Remove) {
            let why = why::removed(&self.base, after, before, &self.names);
            self.task_step(at, Action::Remove, before, (from, None), why);
        } else if !is_replaced && agents.is_there(before) && !before.status.state.is_terminal() {
            let why = why::stopped(after, before, &self.names);
            self.task_step(at, Action::Stop, before, (from, None), why);
        }
    }

    fn predecessor(&self, task: &Task) -> Option<Arc<Task>> {
        self.newest.get(&place(task)).filter(|n| n.id != task.id).cloned()
    }

    fn note_newest(&mut self, task: Option<&Arc<Task>>, before: Option<&Arc<Task>>) {
        if let Some(task) = task {
            let known = self.newest.get(&place(task));
            if before.is_none() || known.is_none_or(|n| n.id == task.id) {
                self.newest.insert(place(task), task.clone());
            }
        } else if let Some(gone) = before
            && self.newest.get(&place(gone)).is_some_and(|n| n.id == gone.id)
        {
            self.newest.remove(&place(gone));
        }
    }

    fn count(&mut self, service: &ServiceId, one_more: bool, at: Duration) {
        let runs = self.records.running.entry(service.clone()).or_insert_with(|| vec![(Duration::ZERO, 0)]);
        let now = runs.last().map_or(0, |(_, n)| *n);
        let now = if one_more { now + 1 } else { now.saturating_sub(1) };
        // What is over within the same instant is not worth telling.
        match runs.last_mut().filter(|(then, _)| *then == at) {
            Some(last) => last.1 = now,
            None => runs.push((at, now)),
        }
    }

    fn task_step(
        &mut self,
        at: Duration,
        action: Action,
        task: &Task,
        nodes: (Option<NodeId>, Option<NodeId>),
        why: String,
    ) {
        let id = self.base.task(&task.id).map(|t| t.id.clone());
        self.step(at, action, task.service_name.to_string(), task.slot, id, nodes, why);
    }

    #[expect(clippy::too_many_arguments, reason = "they are the fields of a step, in its order")]
    fn step(
        &mut self,
        at: Duration,
        action: Action,
        service: String,
        slot: u64,
        task: Option<TaskId>,
        (from, to): (Option<NodeId>, Option<NodeId>),
        why: String,
    ) {
        if self.records.steps.len() >= self.steps_max {
            self.records.omitted += 1;
            return;
        }
        let name = |id: Option<NodeId>| id.map(|id| self.names.get(&id).cloned().unwrap_or_else(|| id.to_string()));
        let (from_node, to_node) = (name(from), name(to));
        self.records.steps.push(Step { at, action, service, slot, task, from_node, to_node, why });
    }

    /// What was noted, at the end of the run.
    pub(super) fn finish(mut self, over: Duration) -> Records {
        self.records.over = over;
        self.records
    }
}

fn task_of(object: &Option<Object>) -> Option<&Arc<Task>> {
    match object {
        Some(Object::Task(task)) => Some(task),
        _ => None,
    }
}
