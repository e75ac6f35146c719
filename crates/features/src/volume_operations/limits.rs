//! Limits how long a phase of a volume operation may take, and how often it is attempted.

use model::OperationPhase::{
    Activating, CleaningUp, Copying, Finalizing, Finished, Preparing, Queued, Removing, Stopping,
};
use model::{OperationKind, Timestamp, VolumeOperation};
use std::ops::Range;
use std::time::Duration;

pub(super) const HOUR: Duration = Duration::from_secs(3600);
/// The maximum number of attempts at one phase.
pub(super) const ATTEMPTS_MAX: u32 = 8;
/// Limits retries while tasks are stopped. Once the phase has lasted this long, a failed attempt is not retried.
const HELD_RETRY_PERIOD: Duration = Duration::from_secs(30);
/// The time window for detecting an unreachable backup repository, measured from the start of the phase. If a retry
/// fails within the window, the repository is considered unreachable and no further attempt is made. Failures before or
/// after the window are retried, up to [`ATTEMPTS_MAX`] attempts. A failure after the window is assumed to mean that a
/// long transfer was interrupted.
const UNREACHABLE_PERIOD: Range<Duration> = Duration::from_secs(30)..Duration::from_secs(120);
/// The minimum time limit of the final copy pass, which runs while tasks are stopped.
const FINAL_PASS_TIMEOUT_MIN: Duration = Duration::from_secs(120);
/// The assumed speed of the final pass. The time to copy the volumes at this speed is added to the pass's time limit.
const FINAL_PASS_BYTES_PER_SECOND: u64 = 20 << 20;

/// Returns the time limit of the current phase.
pub(super) fn timeout(operation: &VolumeOperation) -> Duration {
    match operation.phase {
        Queued | Copying | Finished => 24 * HOUR,
        Preparing | Removing | CleaningUp => 2 * HOUR,
        Finalizing => {
            let bytes = operation.volumes.values().filter_map(|volume| volume.bytes).fold(0, u64::saturating_add);
            // An estimate from the size alone is too short for slow disks or many small files. These also slow down the
            // earlier phases, so add the duration of those phases.
            let earlier_phases = operation.stopped_at.unwrap_or_default().since(operation.meta.created_at);
            let for_size = Duration::from_secs(bytes / FINAL_PASS_BYTES_PER_SECOND);
            (FINAL_PASS_TIMEOUT_MIN + for_size + earlier_phases).min(2 * HOUR)
        }
        Stopping => HOUR / 4,
        Activating => HOUR / 12,
    }
}

/// Returns true while a restore is swapping its data into the current copies. Aborting at that point could leave some
/// volumes restored and others not. The same holds on any node for the restore of a stack.
pub fn is_replacing_in_place(operation: &VolumeOperation) -> bool {
    operation.phase == Activating && (operation.source == operation.target || operation.restored_stack().is_some())
}

/// Returns true if the current phase gets another attempt after this number of failed ones.
pub(super) fn may_repeat(operation: &VolumeOperation, failures: u32, now: Timestamp) -> bool {
    let elapsed = now.since(operation.phase_since);
    let uses_repository = match operation.kind {
        OperationKind::Backup(_) | OperationKind::StateBackup => operation.phase != Preparing,
        OperationKind::Restore { .. } => operation.phase < Stopping,
        OperationKind::RepositoryCheck { .. } => true,
        OperationKind::Move | OperationKind::Remove { .. } => false,
    };
    let is_unreachable = uses_repository && failures >= 2 && UNREACHABLE_PERIOD.contains(&elapsed);
    let is_held_too_long = matches!(operation.phase, Finalizing | Activating) && elapsed >= HELD_RETRY_PERIOD;
    is_replacing_in_place(operation) || failures < ATTEMPTS_MAX && !is_unreachable && !is_held_too_long
}
