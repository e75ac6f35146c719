//! Checks the safety invariants at every step of a run. IDs such as S3 refer to `docs/internals/specification.md`.
//!
//! The *mass-failure guard* stops a leader from marking nodes down while more than half of the ready nodes are
//! unresponsive. A *decision* is a Raft command proposed by a leader's control loops or by its failure detection.

use super::worker::HEARTBEAT;
use crate::coverage::Coverage;
use crate::oracle::{CommitOracle, RaftViewOracle, describe_delta};
use crate::trace;
use agent::Position;
use invariants::{Violation, check_cas};
use model::{NodeId, NodeState};
use raft::{RaftView, Role};
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Change, Commit, Conflict, Object, Snapshot, Transaction};
use tokio::time::Instant;

/// After this long without a heartbeat, every leader must consider a node unresponsive.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(5);
/// A node that has sent no heartbeat for this long may be marked down even while the mass-failure guard is active. The
/// leader's own limit is 30 heartbeat periods (30 s). This value is lower because the leader may have missed heartbeats
/// that the checker saw, and so may reach its limit sooner.
const GUARD_MIN_DURATION: Duration = Duration::from_secs(25);

/// Observes all managers and workers, and keeps the history needed to check the invariants.
#[derive(Default)]
pub(super) struct Checker {
    log: CommitOracle,
    raft: RaftViewOracle,
    /// The hash of the command at each index (S2, S3, S6).
    commands: BTreeMap<u64, u64>,
    /// The term in which a leader decided on each command, by command hash (S31).
    decision_terms: BTreeMap<u64, u64>,
    /// The applied index at which the leader of each term started making decisions (S31).
    term_start_index: BTreeMap<u64, u64>,
    /// The last index that each manager's current process has applied (S8).
    applied: BTreeMap<String, u64>,
    /// The last time that any leader received a heartbeat from each node.
    last_heartbeat: BTreeMap<NodeId, Instant>,
    /// The version (term and log index) of the last assignments that each worker accepted (S28).
    positions: BTreeMap<NodeId, Position>,
    roles: BTreeMap<String, (u64, Role)>,
    violations: Vec<Violation>,
    pub(super) leader_changes: u64,
    pub(super) commits: u64,
    /// The control-loop actions that have occurred (M3).
    pub(super) coverage: Coverage,
}

// === impl Checker ===

impl Checker {
    pub(super) fn add(&mut self, violations: Vec<Violation>) {
        for violation in &violations {
            trace::event("judge", format_args!("{violation}"));
        }
        self.violations.extend(violations);
    }

    fn report(&mut self, invariant: &'static str, what: String) {
        self.add(vec![Violation { invariant, message: what }]);
    }

    /// Returns the violations found so far.
    pub(super) fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns the state after the latest commit.
    pub(super) fn state(&self) -> Snapshot {
        self.log.state()
    }

    /// Discards the state kept for a manager process that has exited.
    pub(super) fn forget_process(&mut self, actor: &str) {
        self.raft.forget_process(actor);
        self.applied.remove(actor);
        self.roles.remove(actor);
    }

    /// Checks a manager's Raft view (S1, S7, S8).
    // Promise: S1, S7, S8
    pub(super) fn observe_view(&mut self, actor: &str, view: &RaftView) {
        let violations = self.raft.observe(actor, view);
        self.add(violations);
        let role = (view.term, view.role);
        if self.roles.insert(actor.to_owned(), role) != Some(role) && view.role == Role::Leader {
            self.leader_changes += 1;
        }
    }

    /// Checks that a process applies each index once and in order, and that all managers apply the same command (S3,
    /// S6, S8).
    // Promise: S3, S6, S8
    pub(super) fn observe_apply(&mut self, actor: &str, index: u64, command: Option<&[u8]>) {
        let hash = command.map_or(0, hash);
        let mut is_new = false;
        let first = *self.commands.entry(index).or_insert_with(|| {
            is_new = true;
            hash
        });
        if first != hash {
            self.report("S3", format!("{actor} disagrees with an earlier manager on the command at {index}"));
        }
        if is_new {
            self.check_decision_order(index, hash);
        }
        match self.applied.insert(actor.to_owned(), index) {
            Some(last) if index != last + 1 => self.report("S8", format!("{actor} applies {index} after {last}")),
            _ => {}
        }
    }

    /// Records that the leader of `term` proposed a decision.
    pub(super) fn observe_decision(&mut self, term: u64, command: &[u8]) {
        let newest = self.decision_terms.entry(hash(command)).or_default();
        *newest = term.max(*newest);
    }

    /// Records that a leader started making decisions at `index`.
    pub(super) fn observe_leader_start(&mut self, term: u64, index: u64) {
        self.term_start_index.insert(term, index);
        let late: Vec<(u64, u64)> = self.commands.range(index + 1..).map(|(index, hash)| (*index, *hash)).collect();
        late.into_iter().for_each(|(index, hash)| self.check_decision_order(index, hash));
    }

    /// Checks that once a new leader has started, no decision from an earlier term is committed (S31).
    // Promise: S31
    fn check_decision_order(&mut self, index: u64, hash: u64) {
        let Some(term) = self.decision_terms.get(&hash).copied() else { return };
        if let Some((later, start_index)) =
            self.term_start_index.range(term + 1..).find(|(_, start_index)| **start_index < index)
        {
            let what =
                format!("a decision of term {term} is at index {index}, but term {later} began at index {start_index}");
            self.report("S31", what);
        }
    }

    pub(super) fn observe_restore(&mut self, actor: &str, index: u64) {
        match self.applied.insert(actor.to_owned(), index) {
            Some(last) if index < last => self.report("S8", format!("{actor} restores {index} after {last}")),
            _ => {}
        }
    }

    /// Checks that all managers reach the same state, that no stale write is applied, and that no accepted write or
    /// removal is lost (S4, S10).
    // Promise: S4, S10
    pub(super) fn check_apply_result(
        &mut self,
        actor: &str,
        index: u64,
        before: &Snapshot,
        command: &[u8],
        outcome: &Result<(), Option<Conflict>>,
        after: &Snapshot,
    ) {
        let Ok(transaction) = Transaction::decode(command) else { return };
        let outcome = match outcome {
            Ok(()) => Ok(()),
            Err(Some(conflict)) => Err(conflict.clone()),
            Err(None) => return self.report("S10", format!("{actor} returned an undecodable apply result")),
        };
        let mut violations = check_cas(before, &transaction, &outcome);
        if outcome.is_ok() {
            violations.extend(invariants::check_acknowledged(index, &transaction, after));
        }
        violations.extend(self.log.compare(actor, after));
        self.add(violations);
    }

    /// Checks a commit (S6, S12 to S20).
    pub(super) fn observe_commit(&mut self, actor: &str, commit: &Commit, name: impl Fn(&NodeId) -> String) {
        let (new, violations) = self.log.observe(actor, commit);
        if new {
            self.commits += 1;
            self.coverage.observe(commit, &self.log.state());
            for delta in &commit.deltas {
                if let Some(description) = describe_delta(delta, &name) {
                    trace::event("log", format_args!("{}: {description}", commit.index));
                }
            }
        }
        self.add(violations);
    }

    /// Checks that an acknowledged write is in the log (S10). S3 guarantees that it stays there.
    pub(super) fn check_acknowledged(&mut self, index: u64, command: &[u8]) {
        if self.commands.get(&index) != Some(&hash(command)) {
            self.report("S10", format!("the write acknowledged at index {index} is not in that log entry"));
        }
    }

    /// Checks that a worker never accepts older assignments (S28).
    // Promise: S28
    pub(super) fn observe_position(&mut self, node: &NodeId, to: Position) {
        if let Some(from) = self.positions.insert(node.clone(), to)
            && (to.term < from.term || to.index < from.index)
        {
            self.report("S28", format!("node {node} went back from {from:?} to {to:?}"));
        }
    }

    /// Resets the position of a worker that lost its disk.
    pub(super) fn forget_position(&mut self, node: &NodeId) {
        self.positions.remove(node);
    }

    pub(super) fn record_heartbeat(&mut self, node: &NodeId, now: Instant) {
        self.last_heartbeat.insert(node.clone(), now);
    }

    /// Checks that no node is marked down while more than half of the ready nodes are unresponsive.
    // Promise: brake
    pub(super) fn check_mass_failure_guard(
        &mut self,
        actor: &str,
        state: &Snapshot,
        tx: &Transaction,
        since: Instant,
        now: Instant,
    ) {
        let since_heartbeat = |id: &NodeId| {
            let last = self.last_heartbeat.get(id).map_or(since, |at| since.max(*at));
            now.saturating_duration_since(last)
        };
        let ready = || state.nodes().filter(|n| n.status.state == NodeState::Ready);
        let unresponsive = ready().filter(|n| since_heartbeat(&n.id) >= UNRESPONSIVE_AFTER).count();
        let marked_down = |change: &Change| match change {
            Change::Put(Object::Node(n)) if n.status.state == NodeState::Down => Some(n.id.clone()),
            _ => None,
        };
        let down: Vec<NodeId> =
            tx.changes.iter().filter_map(marked_down).filter(|id| since_heartbeat(id) < GUARD_MIN_DURATION).collect();
        let all = ready().count();
        if unresponsive * 2 > all && !down.is_empty() {
            let what = format!("{actor} marked {} of {all} nodes down with {unresponsive} unresponsive", down.len());
            self.report("brake", what);
        }
    }

    /// Returns the nodes whose recorded state does not match reality (L7).
    pub(super) fn nodes_in_wrong_state<'a>(
        &self,
        state: &'a Snapshot,
        gone: impl Fn(&NodeId) -> bool + 'a,
    ) -> Vec<&'a NodeId> {
        let expected = |n: &model::Node| if gone(&n.id) { NodeState::Down } else { NodeState::Ready };
        state.nodes().filter(|n| n.status.state != expected(n)).map(|n| &n.id).collect()
    }
}

// The checker must not consider a node unresponsive before the leader does. The leader needs at most 4.75 (19 / 4)
// heartbeat periods, and `UNRESPONSIVE_AFTER` adds a margin for network delay.
const _: () = assert!(UNRESPONSIVE_AFTER.as_millis() >= HEARTBEAT.as_millis() * 19 / 4);

fn hash(command: &[u8]) -> u64 {
    // Never zero, because zero represents an entry without a command.
    command.iter().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x100_0000_01b3)) | 1
}
