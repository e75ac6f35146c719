//! The threads that a manager has beside the runtime that its node runs in.

use seams::DedicatedRuntime;
use std::num::NonZero;
use std::thread::available_parallelism;

/// Threads that keep a manager's long and many chores from Raft's heartbeats. The default has none, as the simulation needs it.
#[derive(Debug, Clone, Default)]
pub struct ManagerThreads {
    /// For the connections of workers, with their sessions.
    pub(crate) workers: DedicatedRuntime,
    /// For the leader's control loops.
    pub(crate) control: DedicatedRuntime,
    /// For snapshots and backups: two, so that one can be read for a follower while the next is made.
    pub(crate) snapshots: DedicatedRuntime,
}

// === impl ManagerThreads ===

impl ManagerThreads {
    /// As many as this machine has use for. None is started before a manager needs it.
    pub fn real() -> ManagerThreads {
        let processors = available_parallelism().map_or(1, NonZero::get);
        ManagerThreads {
            workers: DedicatedRuntime::new("workers", processors),
            control: DedicatedRuntime::new("control", 1),
            snapshots: DedicatedRuntime::new("snapshots", 2),
        }
    }
}
