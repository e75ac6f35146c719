//! Test oracles that check each manager's commits and its Raft view (its role, term and log indexes). The `layer2` and
//! `layer3` simulations both use them. IDs such as S1 name invariants in `docs/internals/specification.md`.

use invariants::{
    AddressReuseChecker, HistoryChecker, LocalDataChecker, StateHash, Violation, VolumeChecker, check_commit,
    check_state, state_hash,
};
use raft::{RaftView, Role};
use std::collections::BTreeMap;
use store::{Change, Commit, Delta, Object, Snapshot, Store, Transaction};

/// The log that all managers apply, reconstructed from their commits.
///
/// The oracle derives its own copy of the state from the commits. It can therefore check each commit against the states
/// before and after it, however late the commit is observed.
#[derive(Default)]
pub struct CommitOracle {
    state: Store,
    /// The hash of each commit, which must be the same on every manager (S3, S6).
    commits: BTreeMap<u64, u64>,
    witness: HistoryChecker,
    turns: AddressReuseChecker,
    volumes: VolumeChecker,
    local_data: LocalDataChecker,
    /// The first state hash seen at each compared log index. All managers must have the same hash there (S4).
    hashes: BTreeMap<u64, StateHash>,
}

/// The history of the managers' Raft views.
#[derive(Debug, Default)]
pub struct RaftViewOracle {
    /// The leader of each term (S1).
    leaders: BTreeMap<u64, u64>,
    /// The latest view of each member's current process.
    last: BTreeMap<String, RaftView>,
}

/// The number of commit hashes to keep.
const COMMITS_KEPT: usize = 20_000;
/// The number of commits between comparisons of the managers' complete states.
const COMPARE_INTERVAL: u64 = 16;

// === impl CommitOracle ===

impl CommitOracle {
    /// Returns the state after the latest observed commit.
    pub fn state(&self) -> Snapshot {
        self.state.snapshot()
    }

    /// Checks a manager's commit. Returns whether the commit is new, and any violations.
    // Promise: S6
    pub fn observe(&mut self, manager_name: &str, commit: &Commit) -> (bool, Vec<Violation>) {
        let hash = commit_hash(commit);
        let before = self.state.snapshot();
        if commit.index <= before.index() {
            let differs = self.commits.get(&commit.index).is_some_and(|seen| *seen != hash);
            let message =
                || format!("{manager_name} and another manager applied different commits at index {}", commit.index);
            return (false, differs.then(|| Violation::new("S6", message())).into_iter().collect());
        }
        let transaction = transaction(commit);
        self.state.apply(commit.index, &transaction).expect("a transaction without checks always applies");
        let after = self.state.snapshot();
        self.commits.insert(commit.index, hash);
        if self.commits.len() > COMMITS_KEPT {
            self.commits.pop_first();
        }
        let mut violations = self.witness.observe(commit);
        violations.extend(check_commit(&before, commit, &after));
        violations.extend(self.turns.observe(commit, &after));
        violations.extend(self.volumes.observe(&before, commit, &after));
        violations.extend(self.local_data.observe(&before, commit, &after));
        violations.extend(check_state(&after));
        (true, violations)
    }

    /// Skips ahead to a manager's state if it contains commits that were never observed.
    pub fn catch_up(&mut self, snapshot: &Snapshot) {
        if snapshot.index() > self.state.snapshot().index() {
            self.state.restore(&Store::encode(snapshot)).expect("an encoded snapshot can be restored");
            self.turns = AddressReuseChecker::default();
            self.volumes = VolumeChecker::default();
            self.local_data = LocalDataChecker::default();
        }
    }

    /// Compares a manager's state with that of other managers at the same index (S4). Only some indexes are checked.
    // Promise: S4
    pub fn compare(&mut self, manager_name: &str, snapshot: &Snapshot) -> Option<Violation> {
        let index = snapshot.index();
        if !index.is_multiple_of(COMPARE_INTERVAL) {
            return None;
        }
        let hash = state_hash(snapshot);
        let first = *self.hashes.entry(index).or_insert(hash);
        (first != hash).then(|| {
            Violation::new("S4", format!("{manager_name} and another manager have different states at index {index}"))
        })
    }
}

/// Builds a transaction that reproduces a commit's objects, including their timestamps.
fn transaction(commit: &Commit) -> Transaction {
    let at = commit.deltas.iter().find_map(|d| d.after.as_ref()).map(|o| o.meta().updated_at);
    let mut transaction = Transaction::new(at.unwrap_or_default());
    transaction.changes = commit
        .deltas
        .iter()
        .map(|delta| match &delta.after {
            Some(object) => Change::Put(object.clone()),
            None => Change::Remove(delta.id()),
        })
        .collect();
    transaction
}

/// Returns the FNV-1a hash of a commit's changes.
fn commit_hash(commit: &Commit) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
    };
    for delta in &commit.deltas {
        add(delta.id().as_str().as_bytes());
        if let Some(object) = &delta.after {
            add(&model::persisted::encode(object).expect("objects are serializable"));
        }
    }
    hash
}

/// Describes a change for the trace. Returns `None` for changes that are not of interest.
pub fn describe_delta(delta: &Delta, name: impl Fn(&model::NodeId) -> String) -> Option<String> {
    match (&delta.before, &delta.after) {
        (before, Some(Object::Task(task))) => {
            let old = match before {
                Some(Object::Task(old)) => Some((old.status.state, old.desired)),
                _ => None,
            };
            let now = (task.status.state, task.desired);
            let node_name = task.node_id.as_ref().map(&name).unwrap_or_else(|| "nowhere".into());
            let err = if task.status.err.is_empty() { String::new() } else { format!(" ({})", task.status.err) };
            let left = task.data().left_behind.iter().map(|l| format!(", left {} on {}", l.source, name(&l.node)));
            let left = left.collect::<Vec<_>>().concat();
            (old != Some(now))
                .then(|| format!("task {} on {node_name}: {}, desired {}{err}{left}", task.name(), now.0, now.1))
        }
        (Some(Object::Task(task)), None) => Some(format!("task {} is gone", task.name())),
        (before, Some(Object::Node(node))) => {
            let old = match before {
                Some(Object::Node(old)) => Some((old.status.state, old.spec.role)),
                _ => None,
            };
            let now = (node.status.state, node.spec.role);
            (old != Some(now))
                .then(|| format!("node {} is {:?} ({:?}) {}", name(&node.id), now.0, now.1, node.status.message))
        }
        (_, Some(Object::Service(service))) => Some(format!(
            "service {} has {} replicas of {}, write ID {}{}{}",
            service.spec.name,
            service.spec.replicas().map_or(service.spec.mode.as_str().to_owned(), |n| n.to_string()),
            service.spec.task.image_reference(),
            service.spec.labels.get("mark").map_or("", String::as_str),
            if service.progress.data.is_compose { ", Compose" } else { "" },
            service.spec.labels.get(model::OnNodeLoss::LABEL).map(|value| format!(", {value}")).unwrap_or_default()
        )),
        // Keys and tokens must not appear in the trace, so print only IDs and counts.
        (_, Some(Object::Cluster(cluster))) => Some(format!(
            "the cluster: gossip keys {:?}, {}, {} nodes removed",
            cluster.gossip_keys.iter().map(|k| k.id).collect::<Vec<_>>(),
            if cluster.security.root_rotation.is_some() { "two roots" } else { "one root" },
            cluster.removed_nodes.len()
        )),
        (Some(Object::Service(service)), None) => Some(format!("service {} is gone", service.spec.name)),
        _ => None,
    }
}

// === impl RaftViewOracle ===

impl RaftViewOracle {
    /// Checks a member's Raft view. Each term must have at most one leader (S1). The snapshot index must not exceed the
    /// applied index, which must not exceed the last log index (S7). The term, the applied index and the snapshot index
    /// must not decrease while the process runs (S8).
    // Promise: S1, S7, S8
    pub fn observe(&mut self, manager_name: &str, view: &RaftView) -> Vec<Violation> {
        let mut violations = Vec::new();
        if self.last.get(manager_name) == Some(view) {
            return violations;
        }
        if view.role == Role::Leader {
            let leader = *self.leaders.entry(view.term).or_insert(view.raft_id);
            if leader != view.raft_id {
                violations.push(Violation::new(
                    "S1",
                    format!("two leaders of term {}: {leader:x} and {:x}", view.term, view.raft_id),
                ));
            }
        }
        let indexes = [("snapshot", view.snapshot), ("applied", view.last_applied), ("last", view.last_log)];
        for ((a, low), (b, high)) in indexes.iter().zip(&indexes[1..]) {
            if low > high {
                violations.push(Violation::new("S7", format!("{manager_name}: {a} {low:?} is beyond {b} {high:?}")));
            }
        }
        let went_back = |last: &&RaftView| {
            view.term < last.term || view.last_applied < last.last_applied || view.snapshot < last.snapshot
        };
        if let Some(last) = self.last.get(manager_name).filter(went_back) {
            violations.push(Violation::new(
                "S8",
                format!("{manager_name} went back from {} to {}", describe_indexes(last), describe_indexes(view)),
            ));
        }
        self.last.insert(manager_name.to_owned(), view.clone());
        violations
    }

    /// Forgets the view of a member that has exited. The member restarts from the state on its disk, so its indexes and
    /// its term may be lower than before. If the member then votes twice in one term and a second leader is elected,
    /// the S1 check still detects that leader.
    pub fn forget_process(&mut self, manager_name: &str) {
        self.last.remove(manager_name);
    }
}

fn describe_indexes(view: &RaftView) -> String {
    format!("term {} applied {:?} snapshot {:?}", view.term, view.last_applied, view.snapshot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::Timestamp;
    use std::collections::BTreeSet;

    fn view(raft_id: u64, term: u64, role: Role, applied: u64) -> RaftView {
        RaftView {
            raft_id,
            term,
            role,
            leader: None,
            last_applied: Some(applied),
            last_log: Some(applied),
            snapshot: None,
            purged: None,
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            nodes: BTreeMap::new(),
            followers: BTreeMap::new(),
            applied_term: 0,
            hung: BTreeSet::new(),
            quorum_silent_for: None,
            stopped: None,
            broken: false,
        }
    }

    // Promise: S1, S8, sim-checks
    #[test]
    fn detects_two_leaders_and_index_regression() {
        let mut log = RaftViewOracle::default();
        assert!(log.observe("n1", &view(1, 3, Role::Leader, 5)).is_empty());
        assert!(log.observe("n2", &view(2, 4, Role::Leader, 5)).is_empty());
        assert_eq!(log.observe("n3", &view(3, 4, Role::Leader, 5))[0].invariant, "S1");
        assert_eq!(log.observe("n1", &view(1, 3, Role::Follower, 4))[0].invariant, "S8");
        log.forget_process("n1");
        assert!(log.observe("n1", &view(1, 3, Role::Follower, 2)).is_empty());
    }

    // Promise: S6, sim-checks
    #[test]
    fn detects_diverging_commits() {
        let node = |id: u64, name: &str| model::Node {
            id: model::testing::id(id),
            spec: model::NodeSpec { name: name.into(), ..Default::default() },
            ..model::testing::node("h1")
        };
        let manager = Store::new();
        let mut changes = manager.changes();
        let mut tx = Transaction::new(Timestamp(7));
        tx.create(node(1, "a"));
        manager.apply(3, &tx).unwrap();
        let store::Event::Commit(commit) = changes.try_next().unwrap() else { panic!("expected a commit") };
        let mut log = CommitOracle::default();
        assert_eq!(log.observe("n1", &commit), (true, vec![]));
        assert_eq!(state_hash(&log.state()), state_hash(&manager.snapshot()));
        assert_eq!(log.observe("n2", &commit), (false, vec![]));
        let mut other = Commit::clone(&commit);
        other.deltas[0].after = Some(node(1, "b").into());
        assert_eq!(log.observe("n2", &other).1[0].invariant, "S6");
    }
}
