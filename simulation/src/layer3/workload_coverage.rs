//! Counts the volume operations, image pushes, autoscaling steps and canary deployments in simulation runs. Each run
//! has its own seed. A batch of runs fails if a required event never occurs, because the code for that event was then
//! not tested (requirement M4 in `docs/internals/specification.md`).

use model::OperationPhase::{self, Activating, CleaningUp, Copying, Finalizing, Finished, Preparing, Queued, Stopping};
use model::RolloutState;
use std::collections::BTreeMap;
use std::fmt;

/// An event that a batch of runs must cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadEvent {
    /// A move of a volume to another node succeeded.
    Move,
    /// Draining a node triggered a move, and the move succeeded.
    DrainMove,
    /// A move failed or was canceled.
    AbortedMove,
    /// A move failed or was canceled after it had begun to stop the tasks.
    AbortedMoveAfterStop,
    /// The volumes went back to their previous node, because the tasks did not run on the new one.
    Return,
    /// A return happened in addition to the one that some runs force before the faults.
    UnforcedReturn,
    /// Another manager became the leader during a move.
    LeaderChangeDuringMove,
    /// A volume was restored from a backup on the node that already had the volume.
    RestoreInPlace,
    /// A restore to another node succeeded.
    RestoreElsewhere,
    /// A volume was restored on another node, and a container on the lost node still wrote to the old copy.
    WriteOnLostNode,
    /// Stale copies were deleted.
    Removal,
    /// A move began from the node that has a foreign volume.
    MoveFromForeignVolume,
    /// A move began to the node that has a foreign volume of the same name.
    MoveToForeignVolume,
    /// A task was assigned away from its slot's data.
    DataLeftBehind,
    /// A container of a Compose service found its predecessor's data in an anonymous volume.
    AnonymousVolumeKept,
    /// An image push was acknowledged, and the managers' disks were checked for copies of the image.
    ImagePush,
    /// The autoscaler added tasks.
    ScaleUp,
    /// The autoscaler removed some of the tasks.
    ScaleDown,
    /// An idle service was scaled to zero.
    Sleep,
    /// A request woke a service.
    Wake,
    /// A task of a woken service began to run.
    WokenTaskRuns,
    /// A canary deployment began to start its canaries.
    CanaryStarting,
    /// The canaries began to wait for a user's decision.
    CanaryWaiting,
    /// A canary failed, which paused the deployment.
    CanaryPaused,
    /// The analysis of the canaries began.
    CanaryAnalyzing,
    /// A canary deployment was promoted.
    CanaryPromoted,
    /// A canary deployment was rolled back.
    CanaryRolledBack,
    /// The autoscaler added tasks during a canary deployment.
    ScalingDuringCanary,
    /// Another manager became the leader during a canary deployment.
    LeaderChangeDuringCanary,
    /// A restore drill passed.
    DrillPassed,
    /// A restore drill failed.
    DrillFailed,
    /// Another manager became the leader during a restore drill.
    LeaderChangeDuringDrill,
    /// The deployment of a stack succeeded.
    DeploymentSucceeded,
    /// The leader rolled a stack back.
    DeploymentRolledBack,
    /// A deployment began before the previous one was judged.
    DeploymentSuperseded,
    /// A release whose route gets errors replaced one that answered.
    FailingSiteDeployed,
    /// The rollback of a stack left an object as it was.
    KeptByRollback,
    /// A user rolled a stack back.
    RequestedStackRollback,
    /// A commit was refused, because the stack had changed since the client read it.
    OutdatedCommit,
    /// A client could not tell whether its commit had succeeded.
    InterruptedCommit,
    /// A client was killed during its commit request.
    ClientKilledDuringCommit,
    /// The leader was killed before it had judged a deployment.
    LeaderKilledDuringDeployment,
    /// The leader was killed while it rolled a stack back.
    LeaderKilledDuringRollback,
    /// A move entered this phase.
    MovePhase(OperationPhase),
    /// A backup of volumes entered this phase.
    BackupPhase(OperationPhase),
    /// A restore entered this phase.
    RestorePhase(OperationPhase),
}

/// One of every `RETURN_SEEDS` runs forces a return before the faults, because random operations rarely cause one.
pub(super) const RETURN_SEEDS: u64 = 13;
/// Pairs of an event and a batch size. The event must occur in every batch with at least that many seeds. The sizes are
/// large enough that a batch does not miss an event by chance.
const REQUIRED: &[(WorkloadEvent, u64)] = &[
    (WorkloadEvent::ImagePush, 12),
    (WorkloadEvent::Move, 12),
    (WorkloadEvent::AbortedMove, 12),
    (WorkloadEvent::DrainMove, 50),
    (WorkloadEvent::AbortedMoveAfterStop, 50),
    (WorkloadEvent::LeaderChangeDuringMove, 50),
    (WorkloadEvent::RestoreInPlace, 50),
    (WorkloadEvent::RestoreElsewhere, 50),
    (WorkloadEvent::Removal, 50),
    (WorkloadEvent::MoveFromForeignVolume, 50),
    (WorkloadEvent::MoveToForeignVolume, 100),
    (WorkloadEvent::DataLeftBehind, 50),
    (WorkloadEvent::Return, RETURN_SEEDS),
    (WorkloadEvent::UnforcedReturn, 200),
    (WorkloadEvent::WriteOnLostNode, 200),
    (WorkloadEvent::DrillPassed, 50),
    (WorkloadEvent::DrillFailed, 100),
    (WorkloadEvent::LeaderChangeDuringDrill, 100),
    (WorkloadEvent::ScaleUp, 12),
    (WorkloadEvent::ScaleDown, 50),
    (WorkloadEvent::Sleep, 12),
    (WorkloadEvent::Wake, 12),
    (WorkloadEvent::WokenTaskRuns, 12),
    (WorkloadEvent::CanaryStarting, 12),
    (WorkloadEvent::CanaryWaiting, 12),
    (WorkloadEvent::CanaryPaused, 12),
    (WorkloadEvent::CanaryAnalyzing, 12),
    (WorkloadEvent::CanaryPromoted, 12),
    (WorkloadEvent::CanaryRolledBack, 12),
    (WorkloadEvent::ScalingDuringCanary, 100),
    (WorkloadEvent::LeaderChangeDuringCanary, 100),
];
/// Like [`REQUIRED`], for the deployment scenario.
const REQUIRED_OF_DEPLOYMENTS: &[(WorkloadEvent, u64)] = &[
    (WorkloadEvent::DeploymentSucceeded, 4),
    (WorkloadEvent::DeploymentRolledBack, 4),
    (WorkloadEvent::DeploymentSuperseded, 4),
    (WorkloadEvent::AnonymousVolumeKept, 4),
    (WorkloadEvent::FailingSiteDeployed, 12),
    (WorkloadEvent::KeptByRollback, 12),
    (WorkloadEvent::RequestedStackRollback, 12),
    (WorkloadEvent::OutdatedCommit, 4),
    (WorkloadEvent::InterruptedCommit, 12),
    (WorkloadEvent::ClientKilledDuringCommit, 4),
    (WorkloadEvent::LeaderKilledDuringDeployment, 4),
    (WorkloadEvent::LeaderKilledDuringRollback, 12),
];
/// The phases of a move. A backup has no `Activating` phase, and a restore has no `Finalizing` phase.
const PHASES: [OperationPhase; 8] =
    [Queued, Preparing, Copying, Stopping, Finalizing, Activating, CleaningUp, Finished];
/// The start of the line with a run's counts.
const PREFIX: &str = "workload events:";

/// The number of times that each event occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkloadCoverage(BTreeMap<WorkloadEvent, u64>);

/// Returns the pairs of [`REQUIRED`], and one for each phase of a move, a backup and a restore.
fn required() -> impl Iterator<Item = (WorkloadEvent, u64)> {
    let moves = PHASES.into_iter().map(WorkloadEvent::MovePhase);
    let backups = PHASES.into_iter().filter(|phase| *phase != Activating).map(WorkloadEvent::BackupPhase);
    let restores = PHASES.into_iter().filter(|phase| *phase != Finalizing).map(WorkloadEvent::RestorePhase);
    REQUIRED.iter().copied().chain(moves.chain(backups).chain(restores).map(|event| (event, 12)))
}

// === impl WorkloadEvent ===

impl WorkloadEvent {
    /// Returns the event for a deployment that enters this state.
    pub(super) fn of_rollout(state: RolloutState) -> Option<WorkloadEvent> {
        match state {
            RolloutState::Succeeded => Some(WorkloadEvent::DeploymentSucceeded),
            RolloutState::RolledBack => Some(WorkloadEvent::DeploymentRolledBack),
            RolloutState::Superseded => Some(WorkloadEvent::DeploymentSuperseded),
            RolloutState::InProgress | RolloutState::RollingBack | RolloutState::Failed => None,
        }
    }
}

// === impl WorkloadCoverage ===

impl WorkloadCoverage {
    pub(super) fn count(&mut self, event: WorkloadEvent, happened: bool) {
        if happened {
            *self.0.entry(event).or_default() += 1;
        }
    }

    pub(super) fn occurrences(&self, event: WorkloadEvent) -> u64 {
        self.0.get(&event).copied().unwrap_or(0)
    }

    /// Adds the counts that another process printed as a line of `output`.
    pub fn add_printed(&mut self, output: &str) {
        let counts = output.lines().filter_map(|line| line.strip_prefix(PREFIX)).flat_map(str::split_whitespace);
        for (name, count) in counts.filter_map(|pair| pair.split_once('=')) {
            let mut known = required().chain(REQUIRED_OF_DEPLOYMENTS.iter().copied());
            if let Some((event, _)) = known.find(|(event, _)| format!("{event:?}") == name) {
                *self.0.entry(event).or_default() += count.parse().unwrap_or(0);
            }
        }
    }

    /// Returns the events that should have occurred in this many seeds, but did not.
    // Promise: M4
    pub fn missing(&self, seeds: u64) -> Vec<WorkloadEvent> {
        self.missing_among(required(), seeds)
    }

    /// Like [`Self::missing`], for the deployment scenario.
    pub fn missing_of_deployments(&self, seeds: u64) -> Vec<WorkloadEvent> {
        self.missing_among(REQUIRED_OF_DEPLOYMENTS.iter().copied(), seeds)
    }

    fn missing_among(&self, required: impl Iterator<Item = (WorkloadEvent, u64)>, seeds: u64) -> Vec<WorkloadEvent> {
        let is_missing = |(event, from): &(WorkloadEvent, u64)| seeds >= *from && !self.0.contains_key(event);
        required.filter(is_missing).map(|(event, _)| event).collect()
    }
}

impl fmt::Display for WorkloadCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        self.0.iter().try_for_each(|(event, count)| write!(f, " {event:?}={count}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_counts_add_up_and_missing_events_are_listed() {
        let (mut run, mut total) = (WorkloadCoverage::default(), WorkloadCoverage::default());
        run.count(WorkloadEvent::Move, true);
        run.count(WorkloadEvent::AbortedMove, false);
        total.add_printed(&format!("seed 1: passed\n{run}\n{run}\n"));
        assert_eq!(total.to_string(), "workload events: Move=2");
        assert_eq!(total.missing(11), []);
        assert_eq!(total.missing(12)[..2], [WorkloadEvent::ImagePush, WorkloadEvent::AbortedMove]);
        assert!(total.missing(RETURN_SEEDS).contains(&WorkloadEvent::Return));
    }

    #[test]
    fn each_phase_is_required_separately() {
        let (mut run, mut total) = (WorkloadCoverage::default(), WorkloadCoverage::default());
        run.count(WorkloadEvent::MovePhase(Copying), true);
        total.add_printed(&run.to_string());
        assert_eq!(total.to_string(), "workload events: MovePhase(Copying)=1");
        let missing = total.missing(12);
        assert!(!missing.contains(&WorkloadEvent::MovePhase(Copying)));
        assert!(missing.contains(&WorkloadEvent::MovePhase(Stopping)));
        assert!(missing.contains(&WorkloadEvent::RestorePhase(Copying)));
    }
}
