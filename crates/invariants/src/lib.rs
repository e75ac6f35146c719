//! What must always hold, as pure checks on snapshots and commits.
//!
//! **Owns** the invariants that can be seen in the replicated state, each under the number that the documentation uses:
//! S4, S10, S12–S23, S25–S27, S30, S32–S34 and S37 (safety), L4, L5, L9 ([`settled`]) and L12 ([`check_network_view`]: liveness). The simulation runs them at every step, the
//! chaos tests at the end.
//!
//! **Must never** know how the control loops do it: it depends on `model` and `store` only, so that a loop's mistake is
//! not repeated in the check.

#![forbid(unsafe_code)]

mod addresses;
mod convergence;
mod history;
mod identity;
mod network_view;
mod placement;
mod secrets;
mod slots;
mod state;
mod tasks;
mod updates;
mod volumes;

pub use addresses::AddressReuseChecker;
pub use convergence::{Divergence, check_converged, check_history};
pub use history::{HistoryChecker, check_acknowledged, check_cas};
pub use identity::{AccessClass, ObservedCall, check_call, check_claims};
pub use network_view::{NetworkView, check_network_view, is_on_every_node};
pub use placement::{check_drained, check_node_suitability};
pub use secrets::check_pruned;
pub use state::{StateHash, check_same_state, state_hash};
pub use volumes::VolumeChecker;

use std::fmt;
use store::{Commit, Snapshot};

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// Its number.
    pub invariant: &'static str,
    /// What was found, with the ids of what is concerned.
    pub message: String,
}

// === impl Violation ===

impl Violation {
    /// A promise, by its id, and how it was broken.
    pub fn new(invariant: &'static str, message: impl Into<String>) -> Violation {
        Violation { invariant, message: message.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.message)
    }
}

/// What one commit must not do: S12 (identity), S13 and S14 (task states), S17 (slots), S19 and S20 (placement), S21
/// (updates), S25 (removed nodes). `before` and `after` are the states around it.
pub fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot) -> Vec<Violation> {
    let mut violations = Vec::new();
    tasks::check_commit(before, commit, &mut violations);
    slots::check_commit(commit, after, &mut violations);
    slots::check_predecessors_ended(before, commit, after, &mut violations);
    placement::check_commit(commit, after, &mut violations);
    identity::check_commit(before, commit, after, &mut violations);
    updates::check_commit(before, commit, after, &mut violations);
    violations
}

/// What must hold in every state: S15, S16 (task states), S17 (slots), S23 (secrets and configs in use), S32 and S34
/// (addresses and published ports).
pub fn check_state(snapshot: &Snapshot) -> Vec<Violation> {
    let mut violations = Vec::new();
    tasks::check_state(snapshot, &mut violations);
    slots::check_state(snapshot, &mut violations);
    secrets::check_state(snapshot, &mut violations);
    addresses::check_state(snapshot, &mut violations);
    violations
}
