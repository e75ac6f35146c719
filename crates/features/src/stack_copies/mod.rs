//! Stack copies: temporary stacks that start with the data of another stack.
//!
//! A copy is a [`model::StackCopy`] in the cluster object. `request` turns the requests of a deployment into that
//! record. The leader then calls [`next_step`] until there is nothing to do: `fill` restores the volumes, and `removal`
//! deletes the copy once `timer` says that it has expired.
//!
//! The driver is `control_drivers::stack_copies`. In `control`, `change::stack_copy` checks the services of a copy, and
//! `planning::preemption` makes its tasks give way to others. `deploy::copy` rewrites a stack as a copy.

mod fill;
mod mounts;
mod pass;
mod removal;
mod request;
mod search;
mod timer;
mod tracking;

pub use fill::stopped_services;
pub use mounts::uncopied_volume_notes;
pub use pass::{Inputs, SearchScope, Step};
pub use removal::record_sweep;
pub use request::{CopyError, CopyRequest, is_expired, prepare, remove, start};
pub use search::record_search;
pub use timer::{Deadlines, Timer, expected_expiry};

use model::{Cluster, CopyPhase, StackCopy};
use pass::{Pass, store_copy};
use store::Snapshot;

/// The maximum number of expired copies whose names are kept.
const EXPIRED_MAX: usize = 500;

/// Decides what the leader does next for the copy `stack`.
pub fn next_step(snapshot: &Snapshot, stack: &str, inputs: &Inputs<'_>) -> Step {
    let Some(cluster) = snapshot.cluster() else { return Step::Wait(None) };
    let Some(copy) = cluster.stack_copies.get(stack) else { return Step::Wait(None) };
    let pass = Pass { snapshot, cluster, stack, copy, inputs };
    let mut new = StackCopy { phase: next_phase(&pass), ..tracking::updated(&pass) };
    if new.phase == CopyPhase::Removing {
        let unchecked = std::mem::take(&mut new.unchecked);
        new.volumes.retain(|name, _| !unchecked.contains(name));
    }
    if new != *copy {
        let waiting = if new.phase == copy.phase { new.waiting.clone() } else { String::new() };
        let mut cluster = Cluster::clone(cluster);
        if new.phase == CopyPhase::Removing && copy.phase != new.phase && !copy.is_drill {
            remember_expiry(&mut cluster.expired_copies, stack);
        }
        return Step::Commit(store_copy(&cluster, stack, StackCopy { waiting, ..new }, inputs.now));
    }
    if copy.phase == CopyPhase::Removing { removal::next_step(&pass) } else { fill::next_step(&pass) }
}

fn remember_expiry(names: &mut Vec<String>, stack: &str) {
    names.retain(|name| name != stack);
    names.push(stack.to_owned());
    names.drain(..names.len().saturating_sub(EXPIRED_MAX));
}

fn next_phase(pass: &Pass<'_>) -> CopyPhase {
    let (copy, deadlines) = (pass.copy, pass.inputs.deadlines);
    let is_abandoned = copy.phase == CopyPhase::Deploying && deadlines.is_deployment_over;
    // If a copy disappeared during a deployment, the client would create the remaining services as an ordinary stack.
    if deadlines.is_expired && (copy.phase != CopyPhase::Deploying || is_abandoned) {
        CopyPhase::Removing
    } else if is_abandoned && !copy.volumes.is_empty() {
        // An earlier deployment is complete.
        CopyPhase::Deployed
    } else if is_abandoned && mounts::services(pass.snapshot, pass.stack).is_empty() {
        CopyPhase::Removing
    } else {
        copy.phase
    }
}
