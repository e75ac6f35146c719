//! A working copy of one service's tasks, grouped by slot. A slot is one replica, with its current task and its earlier
//! tasks. The control loops edit the copy, and the edits then become a transaction (the plan).

use crate::planning::change_group::ChangeGroup;
use crate::planning::context::ServiceContext;
use crate::planning::inherit;
use crate::planning::task_id::{TaskIdSeed, next_task_id};
use crate::traffic_ports::{entrances, port_check, serving_tasks};
use model::{
    Meta, PortCheck, ServiceId, SlotId, SlotKey, StopReason, Task, TaskCause, TaskId, TaskState, TaskStatus, Timestamp,
    limits,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of dead tasks that one change group deletes. The limit leaves space in the transaction for other
/// changes.
const MAX_PRUNED_PER_GROUP: usize = 1000;

/// The slots of a service that have tasks.
pub type Slots = BTreeMap<SlotKey, Slot>;

/// The tasks of one slot, oldest first.
#[derive(Debug)]
pub struct Slot {
    /// The identity of the slot.
    pub key: SlotKey,
    pub(crate) items: Vec<SlotTask>,
}

/// A task and its pending edit.
#[derive(Debug)]
pub struct SlotTask {
    /// The task, including the edit.
    pub task: Arc<Task>,
    edit: Edit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Edit {
    None,
    Created,
    Changed,
    Removed,
    /// Created and removed by the same plan.
    Dropped,
}

/// Loads the tasks of a service, which may have been removed.
pub fn load(snapshot: &Snapshot, id: &ServiceId) -> Slots {
    let mut slots = Slots::new();
    for task in snapshot.tasks_of_service(id) {
        get_or_insert(&mut slots, task.slot_key()).items.push(SlotTask { task: task.clone(), edit: Edit::None });
    }
    slots.values_mut().for_each(Slot::sort);
    slots
}

/// Returns the slot with this key, creating it if necessary.
pub(crate) fn get_or_insert(slots: &mut Slots, key: SlotKey) -> &mut Slot {
    slots.entry(key.clone()).or_insert_with(|| Slot { key, items: Vec::new() })
}

/// How a task is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopMode {
    /// Shuts the task down and keeps it in the history.
    Shutdown,
    /// Shuts the task down and records the reason.
    Because(StopReason),
    /// Shuts the task down at this time, but does not tell its node yet (see `failover`).
    Provisional(Timestamp),
    /// Shuts the task down and deletes it, because its slot is removed or its failover is canceled.
    Remove,
}

/// The restart state that a new task inherits from its predecessors.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RestartState {
    /// The earliest start time.
    pub(crate) run_after: Option<Timestamp>,
    /// The number of consecutive failures.
    pub(crate) failures: u32,
}

/// A running task and its standby: the replacement that is prepared, but not started until the running task has
/// stopped.
pub struct Handover<'a> {
    /// The running task.
    pub old: &'a Task,
    /// Its replacement.
    pub standby: &'a Task,
}

// === impl SlotTask ===

impl SlotTask {
    pub(crate) fn edit(&mut self) -> &mut Task {
        if self.edit == Edit::None {
            self.edit = Edit::Changed;
        }
        Arc::make_mut(&mut self.task)
    }

    /// Returns true if this plan creates the task.
    pub(crate) fn is_new(&self) -> bool {
        self.edit == Edit::Created
    }

    /// Returns true unless this plan deletes the task.
    pub(crate) fn is_present(&self) -> bool {
        !matches!(self.edit, Edit::Removed | Edit::Dropped)
    }

    /// Returns true if the task has not been told to stop, whether or not it has ended.
    pub fn is_wanted(&self) -> bool {
        self.is_present() && self.task.should_run()
    }

    /// Returns true if the task does not match the service's spec.
    pub(crate) fn is_dirty(&self, context: &ServiceContext<'_>) -> bool {
        !context.is_up_to_date(&self.task)
    }

    /// Returns true if the task needs a node.
    pub(crate) fn is_unplaced(&self) -> bool {
        self.is_wanted() && self.task.node_id.is_none() && !self.task.status.state.is_terminal()
    }

    pub(crate) fn remove(&mut self) {
        self.edit = if self.edit == Edit::Created { Edit::Dropped } else { Edit::Removed };
    }

    /// Requests that the task stops. A task that was never assigned is deleted instead.
    pub(crate) fn stop(&mut self, mode: StopMode) {
        let desired = if mode == StopMode::Remove { TaskState::Remove } else { TaskState::Shutdown };
        if self.task.node_id.is_none() && !self.task.status.state.is_terminal() {
            self.remove();
        } else if self.task.desired < desired {
            let task = self.edit();
            task.failover.was_held_back |= task.is_held_back();
            task.desired = desired;
            task.failover.lost_at = if let StopMode::Provisional(at) = mode { Some(at) } else { None };
            if let StopMode::Because(reason) = mode {
                task.status.set_stop_reason(reason);
            }
        }
    }

    /// Like [`SlotTask::stop`], with a user's grace period in place of the spec's.
    pub(crate) fn stop_within(&mut self, mode: StopMode, timeout: Option<Duration>) {
        self.stop(mode);
        if self.is_present() && timeout.is_some() {
            self.edit().stop_timeout = timeout;
        }
    }

    /// Returns the time at which the task started running. If it never ran, returns the time of its last state change.
    /// The node's clock may differ from the leader's, so the time is clamped between the task's creation and its last
    /// update.
    pub fn since(&self) -> Timestamp {
        let (status, meta) = (&self.task.status, &self.task.meta);
        status.running_at.unwrap_or(status.at).max(meta.created_at).min(meta.updated_at)
    }

    /// Returns true if the task ended without being told to stop, and not with its node or engine.
    pub fn ended_on_its_own(&self) -> bool {
        matches!(self.task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
            && !self.was_suspended()
            && self.task.status.cause != Some(TaskCause::Interrupted)
    }

    /// Returns true if the task was told to stop for a while: with its service, for a restart, or for a move, backup or
    /// restore of its volume.
    pub(crate) fn was_suspended(&self) -> bool {
        matches!(
            self.task.status.stop_reason(),
            Some(StopReason::VolumeOperation | StopReason::ServiceStopped | StopReason::Restart)
        )
    }

    /// Returns true if the migration from Docker Swarm interrupted the task.
    pub(crate) fn was_stopped_for_migration(&self) -> bool {
        self.task.status.state == TaskState::Shutdown && self.task.status.cause == Some(TaskCause::Migration)
    }
}

// === impl Slot ===

impl Slot {
    /// Loads the slot of one task.
    pub(crate) fn of(snapshot: &Snapshot, task: &Task) -> Slot {
        let items =
            snapshot.tasks_of_slot(task).map(|task| SlotTask { task: task.clone(), edit: Edit::None }).collect();
        let mut slot = Slot { key: task.slot_key(), items };
        slot.sort();
        slot
    }

    /// Sorts the tasks from oldest to newest. Timestamps are unreliable because clocks can jump, so a task that has not
    /// been told to stop always sorts last. Tasks that are being deleted, such as discarded replacements, sort first.
    pub(crate) fn sort(&mut self) {
        self.items.sort_by(|a, b| {
            let age = |i: &SlotTask| {
                let (task, is_kept) = (&i.task, i.task.desired < TaskState::Remove);
                (task.should_run(), is_kept, task.spec_version, !task.is_departing(), task.meta.created_at)
            };
            age(a).cmp(&age(b)).then_with(|| a.task.id.cmp(&b.task.id))
        });
    }

    /// Returns the tasks that this plan does not delete, oldest first.
    pub fn present(&self) -> impl DoubleEndedIterator<Item = &SlotTask> {
        self.items.iter().filter(|i| i.is_present())
    }

    pub(crate) fn present_mut(&mut self) -> impl Iterator<Item = &mut SlotTask> {
        self.items.iter_mut().filter(|i| i.is_present())
    }

    /// Returns true if the slot counts as one of the service's replicas.
    pub fn is_occupied(&self) -> bool {
        self.present().any(|i| i.task.desired < TaskState::Remove)
    }

    /// Returns true if the slot has a task that has not been told to stop.
    pub fn is_wanted(&self) -> bool {
        self.present().any(SlotTask::is_wanted)
    }

    /// Returns the newest task, which represents the slot whatever its state.
    pub fn newest(&self) -> Option<&SlotTask> {
        self.present().next_back()
    }

    /// Returns the task that keeps running on a drained node until other tasks can take its traffic.
    pub(crate) fn departing(&self) -> Option<&SlotTask> {
        self.present().find(|i| i.task.is_departing())
    }

    /// Returns the slot's standby and the task that it replaces, if the slot has a standby.
    pub fn handover(&self) -> Option<Handover<'_>> {
        let wanted = || self.present().filter(|i| i.is_wanted()).map(|i| i.task.as_ref());
        let standby = wanted().rfind(|t| t.is_held_back())?;
        let old = wanted().find(|t| !t.is_held_back() && t.node_id.is_some())?;
        Some(Handover { old, standby })
    }

    /// Returns true if the slot's next task starts only after all earlier ones have ended. A start-first replacement
    /// runs alongside the old task instead.
    pub(crate) fn starts_alone(&self) -> bool {
        self.handover().is_some() || !self.present().any(|i| i.is_wanted() && i.task.node_id.is_some())
    }

    /// Adds the slot's next task, unassigned and with the desired state `Ready`.
    pub(crate) fn add(&mut self, context: &ServiceContext<'_>, next: RestartState) {
        let service = context.service;
        let id = self.next_id(context);
        let (slot, for_node) = match &self.key.slot {
            SlotId::Number(n) => (*n, None),
            SlotId::Node(id) => (0, Some(id.clone())),
        };
        let outdated = self.present().filter(|item| item.task.status.listeners.is_some() && item.is_dirty(context));
        let old = outdated.min_by_key(|item| !item.task.should_run());
        let mut inherited = context.inherited();
        let check = inherit::port_check(context.snapshot, service, old.map(|item| &*item.task));
        if let Some(check) = self.drained_ports(context).or(check) {
            Arc::make_mut(inherited.get_or_insert_default()).port_check = Some(check);
        }
        let mut task = Task {
            id,
            meta: Meta { created_at: context.now, updated_at: context.now, ..Meta::default() },
            service_id: service.id.clone(),
            service_name: service.spec.name.clone(),
            slot,
            for_node,
            job_iteration: self.key.run,
            failures: next.failures,
            inherited,
            spec: service.spec.task.clone(),
            spec_version: service.spec_version,
            host_ports: service.host_ports(),
            node_id: None,
            generic: Vec::new(),
            attachments: Vec::new(),
            desired: TaskState::Ready,
            required_volumes: Vec::new(),
            inherited_volumes: model::AnonymousVolumes::new(),
            data: None,
            parked: None,
            stop_timeout: None,
            failover: model::Failover::default(),
            run_after: next.run_after,
            status: TaskStatus {
                state: TaskState::Pending,
                at: context.now,
                message: "pending task scheduling".into(),
                ..TaskStatus::default()
            },
        };
        // A canary runs beside the task that has the volumes.
        let kept = service.kept_volumes().filter(|_| service.progress.canary.is_none());
        let kept_volumes = kept.map(|(path, name)| (path.clone(), name.clone())).collect::<BTreeMap<_, _>>();
        task.set_data(model::TaskData { kept_volumes, ..model::TaskData::default() });
        self.items.push(SlotTask { task: Arc::new(task), edit: Edit::Created });
    }

    /// Returns the ports that the slot's task serves on a drained node. Its replacement must open them too.
    fn drained_ports(&self, context: &ServiceContext<'_>) -> Option<PortCheck> {
        let is_drained = |i: &&SlotTask| i.task.failover.departure.is_some() && !i.task.status.state.is_terminal();
        let old = self.present().rfind(is_drained).filter(|i| !i.is_dirty(context))?;
        Slot::served_ports(context, &old.task)
    }

    /// Returns the ports on which a task receives the service's traffic. Returns `None` if an equal replica has run
    /// without them for longer than a drain waits, and no other has them: the service then listens in only one replica,
    /// such as the holder of a lock, and a replacement may never be that one.
    pub(crate) fn served_ports(context: &ServiceContext<'_>, task: &Task) -> Option<PortCheck> {
        let (spec, listeners) = (&context.service.spec, task.status.listeners.as_ref()?);
        let mut check = port_check(&entrances(spec), listeners, spec, |_| true);
        check.needs_any_port = !listeners.ports.is_empty();
        if !check.needs_any_port && check.ports.is_empty() {
            return None;
        }
        let mut has_passive_replica = false;
        for other in serving_tasks(context.snapshot, context.service).filter(|other| other.id != task.id) {
            let Some(open) = &other.status.listeners else { continue };
            if check.fault(open).is_none() {
                return Some(check);
            }
            let age = context.now.since(other.status.at.max(other.meta.created_at));
            has_passive_replica |= age >= limits::DRAIN_TIMEOUT
                && (other.spec == task.spec || context.is_up_to_date(other) && context.is_up_to_date(task));
        }
        (!has_passive_replica).then_some(check)
    }

    /// Derives the next task's ID from its predecessor. After a clock jump the wrong predecessor may be chosen, which
    /// yields an ID that is already taken. In that case, another ID is derived from the taken one.
    fn next_id(&self, context: &ServiceContext<'_>) -> TaskId {
        let node = self.key.node().and_then(|id| context.snapshot.node(id));
        // A canary deployment plans the canaries (new spec) separately from the stable tasks (old spec). Within a slot,
        // the first task of each kind has no predecessor, so both would get the same ID. To keep the IDs distinct, a
        // canary's seed uses the bitwise complement of the service version.
        let (version, is_canary) = (context.service.meta.version, context.service.progress.canary.is_some());
        // A canceled failover deletes the successors of the kept task. The next successor needs another seed.
        let version = self.items.iter().map(|i| i.task.failover.kept_at_index).fold(version, u64::max);
        let seed = TaskIdSeed {
            service: &context.service.id,
            service_version: if is_canary { !version } else { version },
            slot: &self.key,
            node_version: node.map_or(0, |n| n.meta.version),
            predecessor: self.predecessor().map(|i| &i.task.id),
        };
        let mut id = next_task_id(seed);
        while self.items.iter().any(|i| i.task.id == id) {
            id = next_task_id(TaskIdSeed { predecessor: Some(&id), ..seed });
        }
        id
    }

    /// Returns the task from which the next ID is derived, normally the last one in the slot.
    ///
    /// If a replacement fails during a start-first update, the old task keeps running and therefore sorts last.
    /// Deriving an ID from the old task again would repeat the failed replacement's ID, so the latest replacement is
    /// returned instead.
    fn predecessor(&self) -> Option<&SlotTask> {
        let age = |i: &&SlotTask| (i.task.spec_version, i.task.meta.created_at);
        match self.items.last() {
            Some(last) if last.is_wanted() => self.items.iter().max_by_key(age),
            last => last,
        }
    }

    /// Converts the edits to change groups. Pruning a long history may take several transactions.
    pub(crate) fn into_groups(self) -> Vec<ChangeGroup> {
        if self.items.iter().all(|i| i.edit == Edit::None) {
            return Vec::new();
        }
        let in_doubt = self.items.iter().filter(|i| !i.task.status.state.is_terminal() || i.edit == Edit::Changed);
        let nodes = in_doubt.filter_map(|i| i.task.node_id.clone()).collect();
        let mut group = ChangeGroup { nodes, owner_node: self.key.node().cloned(), ..ChangeGroup::default() };
        let mut dead = Vec::new();
        for item in self.items {
            match item.edit {
                Edit::None | Edit::Dropped => {}
                Edit::Created => group.create.push(item.task),
                Edit::Changed => group.update.push(item.task),
                Edit::Removed if item.task.status.state.is_terminal() => dead.push(item.task),
                Edit::Removed => group.remove.push(item.task),
            }
        }
        let rest = dead.split_off(dead.len().min(MAX_PRUNED_PER_GROUP));
        group.remove.append(&mut dead);
        let any = !(group.create.is_empty() && group.update.is_empty() && group.remove.is_empty());
        let rest = rest
            .chunks(MAX_PRUNED_PER_GROUP)
            .map(|chunk| ChangeGroup { remove: chunk.to_vec(), ..ChangeGroup::default() });
        any.then_some(group).into_iter().chain(rest).collect()
    }
}
