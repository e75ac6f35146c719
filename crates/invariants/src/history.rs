//! Invariant checks based on the commit history. They detect lost or stale writes (S10), reused task IDs (S12), secrets
//! on the wrong node (S22) and reused Raft IDs (S25). These numbers refer to `docs/internals/specification.md`.

use crate::Violation;
use model::{NodeId, PayloadId, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Check, Commit, Conflict, Object, Snapshot, Transaction};

/// Observes every commit of a log once, in order.
#[derive(Debug, Clone, Default)]
pub struct HistoryChecker {
    index: u64,
    tasks: BTreeSet<TaskId>,
    /// The node that each Raft ID was assigned to.
    raft_ids: BTreeMap<u64, NodeId>,
    /// The secret and config payloads that were ever assigned to each node's tasks.
    assigned: BTreeMap<NodeId, BTreeSet<PayloadId>>,
}

// === impl HistoryChecker ===

impl HistoryChecker {
    /// Creates a checker with no history.
    pub fn new() -> HistoryChecker {
        HistoryChecker::default()
    }

    /// S12: a task ID is never reused, even after the task is deleted. S25: a Raft ID belongs to one node permanently.
    // Promise: S8, S12, S25
    pub fn observe(&mut self, commit: &Commit) -> Vec<Violation> {
        let mut violations = Vec::new();
        if commit.index <= self.index {
            violations.push(Violation::new("S8", format!("commit {} came after commit {}", commit.index, self.index)));
        }
        self.index = commit.index;
        for delta in &commit.deltas {
            if let Some(Object::Node(node)) = &delta.after
                && let Some(manager) = &node.manager
            {
                let owner = self.raft_ids.entry(manager.raft_id).or_insert_with(|| node.id.clone());
                if *owner != node.id {
                    let message =
                        format!("Raft id {:x} of node {owner} was given to node {}", manager.raft_id, node.id);
                    violations.push(Violation::new("S25", message));
                }
            }
        }
        for delta in &commit.deltas {
            if let Some(Object::Task(task)) = &delta.after
                && let Some(node) = &task.node_id
            {
                let mut payloads = task.spec.payloads().peekable();
                if payloads.peek().is_some() {
                    self.assigned.entry(node.clone()).or_default().extend(payloads);
                }
            }
        }
        for delta in commit.deltas.iter().filter(|d| d.before.is_none()) {
            if let Some(Object::Task(t)) = &delta.after
                && !self.tasks.insert(t.id.clone())
            {
                violations.push(Violation::new("S12", format!("task id {} was used twice", t.id)));
            }
        }
        violations
    }
}

// === S22 ===

impl HistoryChecker {
    /// S22: a node holds only the secret and config versions that were assigned to its tasks. `held` lists the versions
    /// that the node's agent has in memory or has written to the host. The check does not cover a manager's replicated
    /// store, which contains every secret.
    // Promise: S22
    pub fn check_held<'a>(&self, node: &NodeId, held: impl IntoIterator<Item = &'a PayloadId>) -> Vec<Violation> {
        let assigned = self.assigned.get(node);
        let unexpected = held.into_iter().filter(|id| assigned.is_none_or(|g| !g.contains(id)));
        unexpected
            .map(|id| {
                Violation::new("S22", format!("node {node} has {id}, which was not assigned to any of its tasks"))
            })
            .collect()
    }
}

/// S10: a transaction is applied only if the objects that it read are unchanged (compare-and-swap). `before` is the
/// state just before the transaction.
// Promise: S10
pub fn check_cas(before: &Snapshot, transaction: &Transaction, outcome: &Result<(), Conflict>) -> Vec<Violation> {
    let stale = transaction.checks.iter().find_map(|c| match c {
        Check::Unchanged { id, version } => {
            let actual = before.get(id).map(|o| o.meta().version);
            (actual != Some(*version)).then(|| format!("{id} was read at version {version} and had {actual:?}"))
        }
        _ => None,
    });
    match (stale, outcome) {
        (Some(stale), Ok(())) => vec![Violation::new("S10", format!("a stale transaction was applied: {stale}"))],
        _ => Vec::new(),
    }
}

/// S10: every write and removal of a transaction that was acknowledged at an index has taken effect at that index.
/// `after` is the state just after the transaction.
// Promise: S10
pub fn check_acknowledged(index: u64, transaction: &Transaction, after: &Snapshot) -> Vec<Violation> {
    // The last change to an object decides its version. A removed object has none.
    let mut versions = BTreeMap::new();
    for change in &transaction.changes {
        match change {
            Change::Put(object) => versions.insert(object.id(), Some(index)),
            Change::Remove(id) => versions.insert(id.clone(), None),
        };
    }
    let mut violations = Vec::new();
    if after.index() != index {
        let found = after.index();
        violations.push(Violation::new("S10", format!("the write acknowledged at {index} was committed at {found}")));
    }
    for (id, version) in versions {
        if after.get(&id).map(|object| object.meta().version) != version {
            let change = if version.is_some() { "write" } else { "removal" };
            let message = format!("the {change} of {id} at {index} was acknowledged and lost");
            violations.push(Violation::new("S10", message));
        }
    }
    violations
}
