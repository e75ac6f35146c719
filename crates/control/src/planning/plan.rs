//! Collects the changes of a reconcile pass into one transaction (a plan).
//!
//! [`Planner`] keeps the transaction within a size [`Budget`]. It also adds checks: preconditions that make the commit
//! fail if the state that the plan relied on has changed.

use crate::InjectedBugs;
use crate::allocator::endpoint::{AllocationError, Allocations};
use crate::eligibility::is_down;
use crate::planning::change_group::ChangeGroup;
use crate::planning::kept_places;
use crate::planning::preemption::Preemption;
use crate::scheduler::ClusterView;
use crate::volume_location::{VolumeLocator, operation_in_progress};
use model::{
    Attachment, Availability, NodeId, RebalancePolicy, Service, ServiceId, StopReason, Task, TaskMove, TaskSpec,
    TaskState, Timestamp, Volume, VolumeName, limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Check, Object, ObjectId, Snapshot, Transaction, bytes_of, bytes_of_task};

/// The result of one reconcile pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The changes, with the checks that make them safe; may be empty.
    pub transaction: Transaction,
    /// When to reconcile again even if nothing changes. This is the end of a pending delay, or the current time if the
    /// work exceeded the budget.
    pub wake_at: Option<Timestamp>,
}

/// The result of a reconcile pass over several services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The changes, with the checks that make them safe; may be empty.
    pub transaction: Transaction,
    /// When to reconcile each service again. This is the current time if the service's work exceeded the budget.
    pub wakes: BTreeMap<ServiceId, Timestamp>,
}

/// The size limits of one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// The number of changes.
    pub changes: usize,
    /// The number of bytes, by a conservative estimate.
    pub bytes: usize,
}

/// Builds one transaction.
pub(crate) struct Planner<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) now: Timestamp,
    /// Injected bugs, which only the simulation turns on.
    pub(crate) bugs: InjectedBugs,
    budget: Budget,
    transaction: Transaction,
    /// Whether a change group has been added.
    has_groups: bool,
    checked: BTreeSet<ObjectId>,
    /// The volumes whose records this plan creates or replaces.
    written_volumes: BTreeSet<VolumeName>,
    wakes: BTreeMap<ServiceId, Timestamp>,
    view: Option<ClusterView>,
    /// The cached result of [`Planner::preemption`].
    preemption: Option<Arc<Preemption>>,
    /// The nodes on which this plan stops a task. Their task counts in `view` are reduced when it is next used.
    vacated: Vec<NodeId>,
    /// Whether the view already excludes the tasks that are being moved away.
    moves_counted: bool,
    /// The most recently joined node, if it should trigger a rebalance. Computed once.
    joined: Option<Option<(NodeId, Timestamp)>>,
    /// The addresses and ports that this plan has allocated.
    pub(crate) allocations: Allocations,
    /// The locations of volumes, including this plan's placements.
    pub(crate) volumes: VolumeLocator<'a>,
    /// The last task spec that was measured, and the size of a task with that spec.
    measured: Option<(Arc<TaskSpec>, usize)>,
}

/// The period during which a node can trigger a rebalance, counted from when the node starts to accept tasks.
///
/// Without this limit, the node could trigger rebalances indefinitely. To prevent that, even a balanced service would
/// have to record that it has considered the node, at the cost of one store write per service.
const JOIN_WINDOW: Duration = Duration::from_secs(600);

/// The estimated size of a change, excluding its task: the field names, IDs and versions in the change and its check.
const CHANGE_OVERHEAD_BYTES: usize = 300;

// === impl Budget ===

impl Default for Budget {
    /// Returns the limits of a log entry, less a margin for checks.
    fn default() -> Self {
        Budget { changes: limits::TRANSACTION_CHANGES_MAX, bytes: limits::TRANSACTION_BYTES_MAX * 3 / 4 }
    }
}

impl Budget {
    /// Returns half of the budget, but always enough for one slot.
    pub fn halved(self) -> Budget {
        Budget { changes: (self.changes / 2).max(16), bytes: (self.bytes / 2).max(64 * 1024) }
    }
}

// === impl Planner ===

impl<'a> Planner<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, now: Timestamp, budget: Budget, bugs: InjectedBugs) -> Self {
        Planner {
            snapshot,
            now,
            bugs,
            budget,
            transaction: Transaction::new(now),
            has_groups: false,
            checked: BTreeSet::new(),
            written_volumes: BTreeSet::new(),
            wakes: BTreeMap::new(),
            view: None,
            preemption: None,
            vacated: Vec::new(),
            moves_counted: false,
            joined: None,
            allocations: Allocations::new(bugs),
            volumes: VolumeLocator::new(snapshot),
            measured: None,
        }
    }

    pub(crate) fn finish(self) -> Batch {
        Batch { transaction: self.transaction, wakes: self.wakes }
    }

    /// Returns how many more changes fit. A loop need not plan more than this.
    pub(crate) fn remaining_changes(&self) -> usize {
        self.budget.changes.saturating_sub(self.transaction.changes.len())
    }

    /// Returns true if the budget is exhausted.
    pub(crate) fn is_full(&self) -> bool {
        self.remaining_changes() == 0 || self.budget.bytes == 0
    }

    /// Requests that the service is reconciled again no later than `at`.
    pub(crate) fn wake(&mut self, service: &ServiceId, at: Timestamp) {
        self.wakes.entry(service.clone()).and_modify(|w| *w = at.min(*w)).or_insert(at);
    }

    /// Returns the scheduler's view of the nodes, including this plan's placements.
    pub(crate) fn view(&mut self) -> &mut ClusterView {
        let view = self.view.get_or_insert_with(|| kept_places::view(self.snapshot));
        for node in self.vacated.drain(..) {
            view.discount_task(&node);
        }
        view
    }

    /// Returns the tasks and resources that other services preempt from stack copies.
    pub(crate) fn preemption(&mut self) -> Arc<Preemption> {
        self.preemption.get_or_insert_with(|| Arc::new(Preemption::of(self.snapshot))).clone()
    }

    /// Returns the view as it will be once the moves in progress have finished, for rebalancing.
    pub(crate) fn view_after_moves(&mut self) -> &mut ClusterView {
        if !std::mem::replace(&mut self.moves_counted, true) {
            self.vacated.extend(move_sources(self.snapshot));
        }
        self.view()
    }

    /// Returns the node that recently started to accept tasks, and the time at which it started. Returns `None` unless
    /// the cluster's policy rebalances on joins.
    pub(crate) fn recent_join(&mut self) -> Option<(NodeId, Timestamp)> {
        self.joined.get_or_insert_with(|| recent_join(self.snapshot, self.now)).clone()
    }

    /// Allocates addresses for a new task of the service.
    pub(crate) fn attach(&mut self, service: &Service) -> Result<Vec<Attachment>, AllocationError> {
        self.allocations.attach(self.snapshot, service)
    }

    /// Records that this plan stops a task on the node.
    pub(crate) fn discount_task(&mut self, node: &NodeId) {
        self.vacated.push(node.clone());
    }

    /// Adds a check, unless the object is already checked.
    pub(crate) fn check(&mut self, check: Check) {
        let id = match &check {
            Check::Unchanged { id, .. } | Check::Exists { id } | Check::Absent { id } => id,
            Check::NameFree { .. } | Check::Unreferenced { .. } | Check::AddressFree { .. } => {
                self.transaction.check(check);
                return;
            }
        };
        if self.checked.insert(id.clone()) {
            self.transaction.check(check);
        }
    }

    /// Returns true if the transaction has a check on this object.
    pub(crate) fn relies_on(&self, id: &ObjectId) -> bool {
        self.checked.contains(id)
    }

    /// Removes an object, provided that it is unchanged.
    pub(crate) fn remove(&mut self, id: impl Into<ObjectId>, version: u64) {
        self.take_bytes(CHANGE_OVERHEAD_BYTES);
        self.transaction.remove(id, version);
    }

    /// Replaces a service. The change is added even if it exceeds the budget, and reduces the budget for later changes.
    pub(crate) fn update(&mut self, service: Service) {
        self.check(Check::Unchanged { id: (&service.id).into(), version: service.meta.version });
        let service = Object::from(service);
        self.check_addresses(&service);
        self.take_bytes(bytes_of(&service) as usize + CHANGE_OVERHEAD_BYTES);
        self.transaction.changes.push(Change::Put(service));
    }

    /// Creates or replaces the record of a volume. [`Self::add`] lets only the first change group exceed the budget.
    /// This write counts as a group, so all groups that follow it must fit.
    pub(crate) fn put_volume(&mut self, volume: Volume) {
        let id = ObjectId::from(&volume.id);
        self.check(match self.snapshot.volume(&volume.id) {
            Some(stored) => Check::Unchanged { id, version: stored.meta.version },
            None => Check::Absent { id },
        });
        self.written_volumes.insert(volume.id.clone());
        let volume = Object::from(volume);
        self.has_groups = true;
        self.take_bytes(bytes_of(&volume) as usize + CHANGE_OVERHEAD_BYTES);
        self.transaction.changes.push(Change::Put(volume));
    }

    /// Creates or replaces the record of a service's mounts.
    pub(crate) fn put_mount_record(&mut self, record: model::MountRecord) {
        let id = ObjectId::from(&record.id);
        self.check(match self.snapshot.mount_record(&record.id) {
            Some(stored) => Check::Unchanged { id, version: stored.meta.version },
            None => Check::Absent { id },
        });
        let record = Object::from(record);
        self.take_bytes(bytes_of(&record) as usize + CHANGE_OVERHEAD_BYTES);
        self.transaction.changes.push(Change::Put(record));
    }

    /// Returns true if the plan creates or replaces the record of a volume.
    pub(crate) fn writes_volumes(&self) -> bool {
        !self.written_volumes.is_empty()
    }

    /// Returns true if the plan creates or replaces the record of this volume.
    pub(crate) fn writes_volume(&self, name: &VolumeName) -> bool {
        self.written_volumes.contains(name)
    }

    /// Adds the group if it fits, and returns false otherwise.
    ///
    /// The first group is always accepted, even if [`Self::update`] has used up the budget. The service that `update`
    /// wrote may record progress that assumes the group's task changes. If it were committed without them, a later pass
    /// would undo that progress.
    pub(crate) fn add(&mut self, group: ChangeGroup) -> bool {
        let changes = group.create.len() + group.update.len() + group.remove.len();
        let puts: Vec<Arc<Task>> = group.create.iter().chain(&group.update).cloned().collect();
        let bytes = puts.iter().map(|t| self.measure(t)).sum::<usize>() + changes * CHANGE_OVERHEAD_BYTES;
        if self.has_groups && (changes > self.remaining_changes() || bytes > self.budget.bytes) {
            // Mark the budget as exhausted, because too little is left to justify reconciling the remaining services.
            self.budget.bytes = 0;
            return false;
        }
        self.has_groups = true;
        self.take_bytes(bytes);
        puts.iter().for_each(|t| self.check_placement(t));
        puts.iter().for_each(|t| self.check_volumes(t));
        puts.iter().for_each(|t| self.check_addresses(&Object::Task(Arc::clone(t))));
        group.nodes.iter().for_each(|n| self.check_absence(n));
        group.owner_node.iter().for_each(|n| self.check_node(n));
        group.create.into_iter().for_each(|t| _ = self.transaction.create(t));
        group.update.into_iter().for_each(|t| _ = self.transaction.update(t));
        for task in group.remove {
            self.transaction.remove(&task.id, task.meta.version);
        }
        true
    }

    /// Checks that newly allocated addresses are still free at commit time, because standalone containers can get
    /// addresses at any time.
    fn check_addresses(&mut self, to: &Object) {
        let had = self.snapshot.get(&to.id()).map(|before| before.addresses()).unwrap_or_default();
        for (network, address) in to.addresses().into_iter().filter(|held| !had.contains(held)) {
            self.check(Check::AddressFree { network, address });
        }
    }

    /// Adds a check that the task's node is unchanged. This applies if the plan assigns the task to the node, decides
    /// on its provisional stop, or evicts the task because the node is unsuitable.
    fn check_placement(&mut self, task: &Task) {
        let placed_before = self.snapshot.task(&task.id).is_some_and(|t| t.node_id.is_some());
        let node = task.node_id.as_ref().and_then(|n| self.snapshot.node(n));
        let is_evicted = !task.should_run() && task.status.stop_reason() == Some(StopReason::NodeUnsuitable);
        let was_lost = self.snapshot.task(&task.id).is_some_and(|t| t.is_stop_provisional());
        if let (true, Some(node)) = (!placed_before || was_lost || is_evicted, node) {
            self.check(Check::Unchanged { id: (&node.id).into(), version: node.meta.version });
        }
        if !placed_before {
            task.attachments.iter().for_each(|a| self.check(Check::Exists { id: (&a.network).into() }));
        }
    }

    /// Adds volume checks for a task that this plan assigns or starts. The commit must fail if a volume operation has
    /// meanwhile moved one of the task's volumes, or now requires the volume's tasks to be stopped.
    ///
    /// A new operation rewrites the volume's record, so the record's version is checked. An existing operation is
    /// rewritten when it begins to stop tasks, so its version is checked too.
    fn check_volumes(&mut self, task: &Task) {
        let snapshot = self.snapshot;
        let is_unchanged = |before: &Arc<Task>| before.node_id.is_some() && before.desired == task.desired;
        if task.node_id.is_none() || !task.should_run() || snapshot.task(&task.id).is_some_and(is_unchanged) {
            return;
        }
        for mount in task.local_mounts() {
            let record = snapshot.volume(&mount.name).map(|v| (ObjectId::from(&v.id), v.meta.version));
            let operation = operation_in_progress(snapshot, &mount.name).map(|o| ((&o.id).into(), o.meta.version));
            for (id, version) in record.into_iter().chain(operation) {
                if !self.relies_on(&id) {
                    self.take_bytes(CHANGE_OVERHEAD_BYTES);
                    self.check(Check::Unchanged { id, version });
                }
            }
        }
    }

    /// Checks that a removed, down or drained node is still in that state, because the changes may depend on it.
    fn check_absence(&mut self, id: &NodeId) {
        let node = self.snapshot.node(id);
        match node {
            None => self.check(Check::Absent { id: id.into() }),
            Some(n) if is_down(node) || n.spec.availability == Availability::Drain => {
                self.check(Check::Unchanged { id: id.into(), version: n.meta.version });
            }
            Some(_) => {}
        }
    }

    /// Checks that the node is unchanged, or still absent.
    fn check_node(&mut self, id: &NodeId) {
        self.check(match self.snapshot.node(id) {
            Some(node) => Check::Unchanged { id: id.into(), version: node.meta.version },
            None => Check::Absent { id: id.into() },
        });
    }

    fn take_bytes(&mut self, bytes: usize) {
        self.budget.bytes = self.budget.bytes.saturating_sub(bytes);
    }

    /// Estimates the size of a task. The size of the spec is cached. The other fields are small, so a rough estimate is
    /// enough for them.
    fn measure(&mut self, task: &Task) -> usize {
        let texts = task.status.message.len() + task.status.err.len();
        let ports = 120 * (task.host_ports.len() + task.status.ports.len() + task.attachments.len());
        let with_spec = match &self.measured {
            Some((measured, size)) if Arc::ptr_eq(measured, &task.spec) => *size,
            _ => {
                let size = bytes_of_task(&task.spec) as usize;
                self.measured = Some((task.spec.clone(), size));
                size
            }
        };
        with_spec + texts + ports
    }
}

// === Rebalancing state shared by all services ===

/// Returns the nodes that lose a task once the moves in progress have finished.
fn move_sources(snapshot: &Snapshot) -> Vec<NodeId> {
    let moves = snapshot.moving_services().filter_map(|s| s.progress.rebalance.as_ref()?.moving.as_ref());
    // Skip a move whose new task is running, because its old task is already being stopped.
    let in_progress =
        |m: &&TaskMove| snapshot.task(&m.task).is_some_and(|t| t.is_active() && t.status.state < TaskState::Running);
    moves.filter(in_progress).map(|m| m.from.clone()).collect()
}

/// Returns the node that most recently started to accept tasks, if that was within `JOIN_WINDOW` and the cluster's
/// policy rebalances on joins.
fn recent_join(snapshot: &Snapshot, now: Timestamp) -> Option<(NodeId, Timestamp)> {
    snapshot.cluster().filter(|c| c.spec.policy.rebalance == RebalancePolicy::OnJoin)?;
    let last = snapshot.newest_schedulable_node()?;
    let at = last.status.takes_tasks_since;
    (at != Timestamp::default() && now.since(at) <= JOIN_WINDOW).then(|| (last.id.clone(), at))
}
