//! The inputs and the result of one decision about a copy.

use super::timer::Deadlines;
use control::InjectedBugs;
use control::certificate_use::ParseCertificate;
use model::{Cluster, NodeId, NodeState, StackCopy, Timestamp, VolumeName, VolumeOperationId};
use store::{Snapshot, Transaction};

/// The maximum length of a stored reason, in characters. All records must fit into one transaction.
const REASON_CHARS_MAX: usize = 400;

/// The next thing to do for a copy.
#[derive(Debug)]
pub enum Step {
    /// Commit this transaction.
    Commit(Transaction),
    /// Look for volumes whose label [`StackCopy::VOLUME_LABEL`] does not name the copy, and commit the result of
    /// [`super::record_search`].
    Search(SearchScope),
    /// Delete volumes whose label names the copy, and commit the result of [`super::record_sweep`]. This finds those
    /// without a record, such as the volumes of a service with several replicas.
    Sweep(SearchScope),
    /// Wait until the state changes or a deadline passes, or at most until this time.
    Wait(Option<Timestamp>),
}

/// The volumes that a step looks for, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchScope {
    /// The nodes to search.
    pub nodes: Vec<NodeId>,
    /// The names to look for.
    pub volumes: Vec<VolumeName>,
}

/// The inputs of a decision, other than the snapshot.
pub struct Inputs<'a> {
    /// The current time.
    pub now: Timestamp,
    /// The deadlines that have passed.
    pub deadlines: Deadlines,
    /// Returns the ID of a new operation.
    pub new_id: &'a dyn Fn() -> VolumeOperationId,
    /// Reads the hosts of a certificate.
    pub parse_certificate: ParseCertificate,
    /// The deliberate bugs of the simulation.
    pub bugs: InjectedBugs,
}

/// A copy in a snapshot.
pub(super) struct Pass<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) cluster: &'a Cluster,
    pub(super) stack: &'a str,
    pub(super) copy: &'a StackCopy,
    pub(super) inputs: &'a Inputs<'a>,
}

impl Pass<'_> {
    /// Replaces the copy's record.
    pub(super) fn store(&self, copy: StackCopy) -> Step {
        Step::Commit(store_copy(self.cluster, self.stack, copy, self.inputs.now))
    }

    /// Records the obstacle, which may be empty, and then waits.
    pub(super) fn wait(&self, obstacle: &str, until: Option<Timestamp>) -> Step {
        let waiting = shortened(obstacle);
        if waiting == self.copy.waiting {
            return Step::Wait(until);
        }
        self.store(StackCopy { waiting, ..self.copy.clone() })
    }
}

/// Returns the transaction that stores a copy's record.
pub(super) fn store_copy(cluster: &Cluster, stack: &str, copy: StackCopy, now: Timestamp) -> Transaction {
    let (mut cluster, mut transaction) = (cluster.clone(), Transaction::new(now));
    cluster.stack_copies.insert(stack.to_owned(), copy);
    transaction.update(cluster);
    transaction
}

/// Returns true while a node has yet to connect, which takes a moment after an election or a restart.
pub(super) fn is_connecting(snapshot: &Snapshot) -> bool {
    snapshot.nodes().any(|node| matches!(node.status.state, NodeState::Unknown | NodeState::Disconnected))
}

/// Shortens a reason for the record.
pub(super) fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}
