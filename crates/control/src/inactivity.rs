//! The reasons why a service runs no task although nothing has failed.
//!
//! The reason is derived from a snapshot and never stored. Each question about it is one exhaustive match, so that a
//! new reason must answer all of them.

use crate::autoscale_settings::can_sleep;
use crate::volume_location::{hold_on, missing_data};
use model::{Service, StopReason, Task, TaskState};
use std::fmt;
use store::Snapshot;

/// The reason why a service does not run. Its last tasks may still be stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inactivity {
    /// A user has stopped it.
    Stopped,
    /// A user has started it again, and the leader has yet to release its tasks.
    StartingAfterDependencies,
    /// It has no replicas, and no request wakes it.
    ScaledToZero,
    /// It has no replicas until the next request.
    Asleep,
    /// It is a new service or a job, and waits for `depends_on`. A deferred update keeps its earlier tasks running.
    WaitingForDependencies,
    /// It is a scheduled job without a run in progress.
    BetweenRuns,
    /// A backup, restore or move holds the volumes of its tasks.
    VolumeOperation,
    /// It belongs to a stack copy that lacks its data or its other services.
    CopyWithoutData,
    /// It belongs to a stack copy, and gave its capacity to another service.
    Preempted,
    /// It is a one-off command to which no client has attached.
    CommandWithoutClient,
}

// === impl Inactivity ===

impl Inactivity {
    /// Returns the reason, or `None` if nothing holds the whole service back. Reads no other service's tasks.
    pub fn of(snapshot: &Snapshot, service: &Service) -> Option<Inactivity> {
        let (spec, progress) = (&service.spec, &service.progress);
        if service.is_stopped() {
            Some(Self::Stopped)
        } else if spec.replicas() == Some(0) {
            Some(if can_sleep(spec) { Self::Asleep } else { Self::ScaledToZero })
        } else if progress.stop.is_some() {
            Some(Self::StartingAfterDependencies)
        } else if progress.one_off.as_ref().is_some_and(|job| !job.is_attached) {
            Some(Self::CommandWithoutClient)
        } else if progress.waits.as_ref().is_some_and(|change| change.before.is_none()) {
            Some(Self::WaitingForDependencies)
        } else {
            let mut active = snapshot.tasks_of_service(&service.id).filter(|task| task.is_active());
            let Some(first) = active.next() else {
                return (spec.mode.is_job() && spec.cron.is_some()).then_some(Self::BetweenRuns);
            };
            Self::of_task(snapshot, first).filter(|_| active.all(|task| Self::of_task(snapshot, task).is_some()))
        }
    }

    fn of_task(snapshot: &Snapshot, task: &Task) -> Option<Inactivity> {
        let follows_preemption = || {
            let earlier = snapshot.tasks_of_slot(task).filter(|other| other.node_id.is_some());
            let last = earlier.max_by_key(|other| other.meta.created_at);
            last.is_some_and(|last| last.status.stop_reason() == Some(StopReason::Preempted))
        };
        if task.status.state == TaskState::Running {
            None
        } else if task.node_id.is_none() && missing_data(snapshot, task).is_some() {
            Some(Self::CopyWithoutData)
        } else if hold_on(snapshot, task).is_some() {
            Some(Self::VolumeOperation)
        } else {
            (task.node_id.is_none() && follows_preemption()).then_some(Self::Preempted)
        }
    }

    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::StartingAfterDependencies => "starting-after-dependencies",
            Self::ScaledToZero => "scaled-to-zero",
            Self::Asleep => "asleep",
            Self::WaitingForDependencies => "waiting-for-dependencies",
            Self::BetweenRuns => "between-runs",
            Self::VolumeOperation => "volume-operation",
            Self::CopyWithoutData => "copy-without-data",
            Self::Preempted => "preempted",
            Self::CommandWithoutClient => "command-without-client",
        }
    }

    /// Returns true if a user has asked for the service to run now, and still waits for it.
    pub fn is_outage(self) -> bool {
        match self {
            Self::StartingAfterDependencies | Self::WaitingForDependencies | Self::CopyWithoutData => true,
            Self::Stopped | Self::ScaledToZero | Self::Asleep | Self::BetweenRuns => false,
            Self::VolumeOperation | Self::Preempted | Self::CommandWithoutClient => false,
        }
    }

    /// Returns true if a task may start and write to the service's data at a time that no user has chosen.
    pub fn may_write_at_any_moment(self) -> bool {
        match self {
            Self::Stopped | Self::ScaledToZero | Self::BetweenRuns => false,
            Self::StartingAfterDependencies | Self::Asleep | Self::WaitingForDependencies => true,
            Self::VolumeOperation | Self::CopyWithoutData | Self::Preempted | Self::CommandWithoutClient => true,
        }
    }

    /// Returns true if the service's routes should work. Otherwise they answer with an error on purpose.
    pub fn expects_requests(self) -> bool {
        match self {
            Self::Stopped | Self::ScaledToZero => false,
            Self::StartingAfterDependencies | Self::Asleep | Self::WaitingForDependencies | Self::BetweenRuns => true,
            Self::VolumeOperation | Self::CopyWithoutData | Self::Preempted | Self::CommandWithoutClient => true,
        }
    }

    /// Returns true if the service's tasks may start once they have a node, so that it makes sense to wait for them.
    pub fn lets_tasks_start(self) -> bool {
        match self {
            Self::Stopped | Self::StartingAfterDependencies | Self::CommandWithoutClient => false,
            Self::ScaledToZero | Self::Asleep => false,
            Self::WaitingForDependencies | Self::BetweenRuns => true,
            Self::VolumeOperation | Self::CopyWithoutData | Self::Preempted => true,
        }
    }
}

/// A phrase that completes "the service is".
impl fmt::Display for Inactivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::StartingAfterDependencies => "starting after its dependencies",
            Self::ScaledToZero => "scaled to 0",
            Self::Asleep => "asleep until the next request",
            Self::WaitingForDependencies => "waiting for its dependencies",
            Self::BetweenRuns => "waiting for its next run",
            Self::VolumeOperation => "waiting for a volume operation",
            Self::CopyWithoutData => "waiting for the data of its stack copy",
            Self::Preempted => "preempted by another service",
            Self::CommandWithoutClient => "waiting for its client",
        })
    }
}
