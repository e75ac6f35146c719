//! The system's invariants, as pure checks on snapshots and commits.
//!
//! **Owns** the invariants that are visible in the replicated state. Each has an ID, which the documentation also uses.
//! The safety invariants are S4, S10, S12–S23, S25–S27, S30, S32–S34, S37–S39, S45–S52, S54, S60 and S61. The liveness
//! invariants are L4, L5 and L9 ([`check_converged`]), and L12 ([`check_network_view`]). The simulation runs the checks
//! at every step. The chaos tests run them at the end of a test.
//!
//! **Must never** depend on the control loops. It uses only `model` and `store`, so that a check cannot share a bug
//! with a loop.

#![forbid(unsafe_code)]

mod addresses;
mod autoscale;
mod canary;
mod convergence;
mod drain;
mod failover;
mod history;
mod identity;
mod local_data;
mod lost_tasks;
mod network_view;
mod placement;
mod restarts;
mod secrets;
mod slots;
mod state;
mod tasks;
mod updates;
mod volume_operations;
mod volumes;

pub use addresses::AddressReuseChecker;
pub use convergence::{Divergence, check_converged, check_history};
pub use history::{HistoryChecker, check_acknowledged, check_cas};
pub use identity::{AccessClass, ObservedCall, check_call, check_claims};
pub use local_data::LocalDataChecker;
pub use network_view::{NetworkView, check_network_view, is_on_every_node};
pub use placement::{check_drained, check_node_suitability};
pub use secrets::check_pruned;
pub use state::{StateHash, check_same_state, state_hash};
pub use volumes::VolumeChecker;

use std::fmt;
use store::{Commit, Snapshot};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// The invariant's ID.
    pub invariant: &'static str,
    /// A description, with the IDs of the affected objects.
    pub message: String,
}

// === impl Violation ===

impl Violation {
    /// Creates a violation from an invariant's ID and a description.
    pub fn new(invariant: &'static str, message: impl Into<String>) -> Violation {
        Violation { invariant, message: message.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.message)
    }
}

/// Checks the invariants of one commit: S12 (identity), S13 and S14 (task states), S17 (slots), S19, S20 and S48
/// (placement), S21 and S49 (updates), S25 (removed nodes), S38 and S39 (volume operations), S45 (autoscaling), S46
/// (canaries), S47 (failover), S50 (stops), S54 (drains), S60 (lost tasks) and S61 (restarts). `before` and `after` are the states
/// around the commit.
pub fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot) -> Vec<Violation> {
    let mut violations = Vec::new();
    tasks::check_commit(before, commit, &mut violations);
    tasks::check_held_back(commit, after, &mut violations);
    slots::check_commit(commit, after, &mut violations);
    slots::check_predecessors_ended(before, commit, after, &mut violations);
    placement::check_commit(commit, after, &mut violations);
    placement::check_kept_places(before, after, &mut violations);
    identity::check_commit(before, commit, after, &mut violations);
    updates::check_commit(before, commit, after, &mut violations);
    canary::check_commit(before, commit, after, &mut violations);
    failover::check_commit(before, commit, after, &mut violations);
    lost_tasks::check_commit(before, commit, after, &mut violations);
    drain::check_commit(before, commit, after, &mut violations);
    restarts::check_commit(commit, after, &mut violations);
    autoscale::check_commit(commit, &mut violations);
    volume_operations::check_commit(before, commit, after, &mut violations);
    violations
}

/// Checks the invariants of a state: S15 and S16 (task states), S17 (slots), S23 (secrets and configs in use), and S32
/// and S34 (addresses and published ports).
pub fn check_state(snapshot: &Snapshot) -> Vec<Violation> {
    let mut violations = Vec::new();
    tasks::check_state(snapshot, &mut violations);
    slots::check_state(snapshot, &mut violations);
    secrets::check_state(snapshot, &mut violations);
    addresses::check_state(snapshot, &mut violations);
    violations
}
