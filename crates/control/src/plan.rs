//! Plans, and the budget of one transaction.

use crate::InjectedBugs;
use crate::eligibility::is_down;
use crate::endpoint::{AllocationError, Allocations};
use crate::scheduler::ClusterView;
use crate::volume_location::VolumeLocator;
use model::{
    Attachment, Availability, NodeId, RebalancePolicy, Service, ServiceId, StopReason, Task, TaskMove, TaskSpec,
    TaskState, Timestamp, Volume, limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Check, Object, ObjectId, Snapshot, Transaction, bytes_of, bytes_of_task};

/// What one run of a control loop wants done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The changes, with the checks that make them safe; may be empty.
    pub transaction: Transaction,
    /// When to look again though nothing changed: a delay runs out, or (`now`) the rest did not fit the transaction.
    pub wake_at: Option<Timestamp>,
}

/// What a run over several services wants done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The changes, with the checks that make them safe; may be empty.
    pub transaction: Transaction,
    /// When to look again at which service. `now` means that its rest did not fit the transaction.
    pub wakes: BTreeMap<ServiceId, Timestamp>,
}

/// How much goes into one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Changes.
    pub changes: usize,
    /// Bytes, by an estimate that errs on the large side.
    pub bytes: usize,
}

/// One transaction in the making.
pub(crate) struct Planner<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) now: Timestamp,
    /// Simulation only: all off unless it turns one on.
    pub(crate) bugs: InjectedBugs,
    budget: Budget,
    transaction: Transaction,
    /// A group was added.
    has_groups: bool,
    checked: BTreeSet<ObjectId>,
    wakes: BTreeMap<ServiceId, Timestamp>,
    view: Option<ClusterView>,
    /// Nodes that run a task less by this plan; for the view, once there is one.
    vacated: Vec<NodeId>,
    /// The view is without the tasks that are being moved away.
    moves_counted: bool,
    /// The node that came to take tasks last, if that is a reason to spread services anew; looked for once.
    joined: Option<Option<(NodeId, Timestamp)>>,
    /// The addresses and ports that this plan gives.
    pub(crate) allocations: Allocations,
    /// The locations of volumes, including this plan's placements.
    pub(crate) volumes: VolumeLocator<'a>,
    /// The last task spec that was measured, and the size of a task that has it.
    measured: Option<(Arc<TaskSpec>, usize)>,
}

/// Changes that are made together or not at all.
#[derive(Default)]
pub(crate) struct ChangeGroup {
    pub(crate) create: Vec<Arc<Task>>,
    pub(crate) update: Vec<Arc<Task>>,
    pub(crate) remove: Vec<Arc<Task>>,
    /// Nodes on which something of the slot may run: that they are away may be why the changes are made.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The node whose place it is: what the node is like is why the changes are made.
    pub(crate) owner_node: Option<NodeId>,
}

/// A node that came to take tasks is a reason to spread services anew for so long. It bounds what a join can set off, without
/// a write to each service that had no use for it.
const JOIN_WINDOW: Duration = Duration::from_secs(600);

/// Bytes that a change takes beside its task: field names, ids and versions of the change and of its check.
const CHANGE_OVERHEAD_BYTES: usize = 300;

// === impl Budget ===

impl Default for Budget {
    /// As much as the log takes, with room for checks.
    fn default() -> Self {
        Budget { changes: limits::TRANSACTION_CHANGES_MAX, bytes: limits::TRANSACTION_BYTES_MAX * 3 / 4 }
    }
}

impl Budget {
    /// Half of it, but always room for one slot.
    pub fn halved(self) -> Budget {
        Budget { changes: (self.changes / 2).max(16), bytes: (self.bytes / 2).max(64 * 1024) }
    }
}

// === impl ChangeGroup ===

impl ChangeGroup {
    /// 0: something ends, and nothing begins. 1: both. 2: something begins, or gets a node, and nothing ends.
    pub(crate) fn order(&self, snapshot: &Snapshot) -> u8 {
        let had_node = |t: &Arc<Task>| snapshot.task(&t.id).is_some_and(|b| b.node_id.is_some());
        let starts = !self.create.is_empty() || self.update.iter().any(|t| t.node_id.is_some() && !had_node(t));
        let stops = !self.remove.is_empty() || self.update.iter().any(|t| !t.should_run());
        match (stops, starts) {
            (_, false) => 0,
            (true, true) => 1,
            (false, true) => 2,
        }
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
            wakes: BTreeMap::new(),
            view: None,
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

    /// Changes that still fit: a loop need not plan more than this.
    pub(crate) fn remaining_changes(&self) -> usize {
        self.budget.changes.saturating_sub(self.transaction.changes.len())
    }

    /// True when nothing fits any more.
    pub(crate) fn is_full(&self) -> bool {
        self.remaining_changes() == 0 || self.budget.bytes == 0
    }

    /// Asks to look at the service again at `at`, or before.
    pub(crate) fn wake(&mut self, service: &ServiceId, at: Timestamp) {
        self.wakes.entry(service.clone()).and_modify(|w| *w = at.min(*w)).or_insert(at);
    }

    /// The scheduler's view of the nodes, with what this plan has placed.
    pub(crate) fn view(&mut self) -> &mut ClusterView {
        let view = self.view.get_or_insert_with(|| ClusterView::new(self.snapshot));
        for node in self.vacated.drain(..) {
            view.discount_task(&node);
        }
        view
    }

    /// The same, for spreading tasks anew: as it will be when the moves are through that are under way.
    pub(crate) fn view_after_moves(&mut self) -> &mut ClusterView {
        if !std::mem::replace(&mut self.moves_counted, true) {
            self.vacated.extend(move_sources(self.snapshot));
        }
        self.view()
    }

    /// The node that came to take tasks lately, and when, where the cluster's policy is to make use of it.
    pub(crate) fn recent_join(&mut self) -> Option<(NodeId, Timestamp)> {
        self.joined.get_or_insert_with(|| recent_join(self.snapshot, self.now)).clone()
    }

    /// Addresses for one more task of the service.
    pub(crate) fn attach(&mut self, service: &Service) -> Result<Vec<Attachment>, AllocationError> {
        self.allocations.attach(self.snapshot, service)
    }

    /// Notes that a task on the node is no longer wanted.
    pub(crate) fn discount_task(&mut self, node: &NodeId) {
        self.vacated.push(node.clone());
    }

    /// Checks something, once.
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

    /// True when the plan holds only while this object is there, or is as it was seen.
    pub(crate) fn relies_on(&self, id: &ObjectId) -> bool {
        self.checked.contains(id)
    }

    /// Removes an object that nobody changed.
    pub(crate) fn remove(&mut self, id: impl Into<ObjectId>, version: u64) {
        self.take_bytes(CHANGE_OVERHEAD_BYTES);
        self.transaction.remove(id, version);
    }

    /// Replaces a service. It always fits; what comes after it may not.
    pub(crate) fn update(&mut self, service: Service) {
        self.check(Check::Unchanged { id: (&service.id).into(), version: service.meta.version });
        let service = Object::from(service);
        self.check_addresses(&service);
        self.take_bytes(bytes_of(&service) as usize + CHANGE_OVERHEAD_BYTES);
        self.transaction.changes.push(Change::Put(service));
    }

    /// Creates or replaces the record of a volume. Groups that follow have to fit the remaining budget.
    pub(crate) fn put_volume(&mut self, volume: Volume) {
        let id = ObjectId::from(&volume.id);
        self.check(match self.snapshot.volume(&volume.id) {
            Some(stored) => Check::Unchanged { id, version: stored.meta.version },
            None => Check::Absent { id },
        });
        let volume = Object::from(volume);
        self.has_groups = true;
        self.take_bytes(bytes_of(&volume) as usize + CHANGE_OVERHEAD_BYTES);
        self.transaction.changes.push(Change::Put(volume));
    }

    /// Returns true if the plan creates or replaces the record of a volume.
    pub(crate) fn writes_volumes(&self) -> bool {
        self.transaction.changes.iter().any(|change| matches!(change, Change::Put(Object::Volume(_))))
    }

    /// Adds the group if it fits; false when it does not. The first group always fits, also beside a change of its service:
    /// what is noted there may be about the group, and would be taken back if that never came.
    pub(crate) fn add(&mut self, group: ChangeGroup) -> bool {
        let changes = group.create.len() + group.update.len() + group.remove.len();
        let puts: Vec<Arc<Task>> = group.create.iter().chain(&group.update).cloned().collect();
        let bytes = puts.iter().map(|t| self.measure(t)).sum::<usize>() + changes * CHANGE_OVERHEAD_BYTES;
        if self.has_groups && (changes > self.remaining_changes() || bytes > self.budget.bytes) {
            // What might still fit is not worth a look at all the other services.
            self.budget.bytes = 0;
            return false;
        }
        self.has_groups = true;
        self.take_bytes(bytes);
        puts.iter().for_each(|t| self.check_placement(t));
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

    /// Containers that are no tasks get addresses at any time: nobody must have been given one that this plan gives.
    fn check_addresses(&mut self, to: &Object) {
        let had = self.snapshot.get(&to.id()).map(|before| before.addresses()).unwrap_or_default();
        for (network, address) in to.addresses().into_iter().filter(|held| !had.contains(held)) {
            self.check(Check::AddressFree { network, address });
        }
    }

    /// A task that is placed now is placed on the node as it was seen, and leaves it as it was seen.
    fn check_placement(&mut self, task: &Task) {
        let placed_before = self.snapshot.task(&task.id).is_some_and(|t| t.node_id.is_some());
        let node = task.node_id.as_ref().and_then(|n| self.snapshot.node(n));
        let is_evicted = !task.should_run() && task.status.stop_reason() == Some(StopReason::NodeUnsuitable);
        if let (true, Some(node)) = (!placed_before || is_evicted, node) {
            self.check(Check::Unchanged { id: (&node.id).into(), version: node.meta.version });
        }
        if !placed_before {
            task.attachments.iter().for_each(|a| self.check(Check::Exists { id: (&a.network).into() }));
        }
    }

    /// What is done because a node is away, or to leave it, is done only while it is so.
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

    /// The node is as it was seen, or still gone.
    fn check_node(&mut self, id: &NodeId) {
        self.check(match self.snapshot.node(id) {
            Some(node) => Check::Unchanged { id: id.into(), version: node.meta.version },
            None => Check::Absent { id: id.into() },
        });
    }

    fn take_bytes(&mut self, bytes: usize) {
        self.budget.bytes = self.budget.bytes.saturating_sub(bytes);
    }

    /// The size of a task: that of its spec is measured once, the rest is small and estimated.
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

// === What the loops of all services have in common of spreading tasks anew ===

/// The nodes that are relieved as soon as the moves are through that are under way.
fn move_sources(snapshot: &Snapshot) -> Vec<NodeId> {
    let moves = snapshot.moving_services().filter_map(|s| s.progress.rebalance.as_ref()?.moving.as_ref());
    // Once the new task runs, the old one is not wanted any more.
    let in_progress =
        |m: &&TaskMove| snapshot.task(&m.task).is_some_and(|t| t.is_active() && t.status.state < TaskState::Running);
    moves.filter(in_progress).map(|m| m.from.clone()).collect()
}

/// The node that came to take tasks last, if that was lately and the cluster's policy is to make use of it.
fn recent_join(snapshot: &Snapshot, now: Timestamp) -> Option<(NodeId, Timestamp)> {
    snapshot.cluster().filter(|c| c.spec.policy.rebalance == RebalancePolicy::OnJoin)?;
    let last = snapshot.newest_schedulable_node()?;
    let at = last.status.takes_tasks_since;
    (at != Timestamp::default() && now.since(at) <= JOIN_WINDOW).then(|| (last.id.clone(), at))
}
