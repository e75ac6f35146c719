//! The size limit of the state. If the state outgrew the maximum snapshot size, no snapshot could be taken: the
//! managers' logs would grow without bound, and no manager could join or catch up.

use model::limits::{STATE_BYTES_MAX, STATE_GROWTH_ALLOWANCE_BYTES};
use model::{Mode, Service};
use store::{Change, Conflict, Kind, Object, Snapshot, Transaction, bytes_of, bytes_of_task};

/// Rejects a transaction that would make the state too large, counting the tasks that will be created as a result. A
/// transaction always passes if it shrinks the state or only slightly enlarges existing objects.
pub fn check_state_quota(state: &Snapshot, transaction: &Transaction) -> Result<(), Conflict> {
    let grown = transaction.changes.iter().map(|change| growth(state, change)).sum::<i128>();
    let brings = u64::try_from(grown.max(0)).unwrap_or(u64::MAX);
    let holds = state.bytes();
    let fits = holds.saturating_add(brings) <= STATE_BYTES_MAX;
    if fits
        || brings == 0
        || (brings <= STATE_GROWTH_ALLOWANCE_BYTES && !transaction.changes.iter().any(|c| creates(state, c)))
    {
        return Ok(());
    }
    Err(Conflict::Full { holds, brings, max: STATE_BYTES_MAX })
}

/// Returns true if the change creates a user-defined object.
fn creates(state: &Snapshot, change: &Change) -> bool {
    let Change::Put(object) = change else { return false };
    let id = object.id();
    !matches!(
        id.kind(),
        Kind::Cluster
            | Kind::Node
            | Kind::Task
            | Kind::Volume
            | Kind::VolumeOperation
            | Kind::MountRecord
            | Kind::Standby
    ) && state.get(&id).is_none()
}

fn growth(state: &Snapshot, change: &Change) -> i128 {
    let (before, after) = match change {
        Change::Put(object) => (state.get(&object.id()), Some(object)),
        Change::Remove(id) => (state.get(id), None),
    };
    let bytes = |object: &Object| i128::from(bytes_of(object)) + task_bytes(state, object);
    after.map_or(0, bytes) - before.as_ref().map_or(0, bytes)
}

/// Returns the estimated size of the tasks that a service requires.
fn task_bytes(state: &Snapshot, object: &Object) -> i128 {
    let Object::Service(service) = object else { return 0 };
    i128::from(desired_tasks(state, service)) * i128::from(bytes_of_task(&service.spec.task))
}

fn desired_tasks(state: &Snapshot, service: &Service) -> u64 {
    match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        Mode::ReplicatedJob { total_completions, .. } => total_completions,
        Mode::Global | Mode::GlobalJob => state.nodes().len() as u64,
    }
}
