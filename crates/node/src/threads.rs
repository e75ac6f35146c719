//! A manager's dedicated runtimes, in addition to the node's main runtime.

use seams::DedicatedRuntime;
use std::num::NonZero;
use std::thread::available_parallelism;

/// The runtimes that keep a manager's heavy work from delaying Raft's heartbeats. The default value starts no threads
/// and runs all work on the caller's runtime, as the simulation requires.
#[derive(Debug, Clone, Default)]
pub struct ManagerThreads {
    /// Serves the workers' connections and sessions.
    pub(crate) workers: DedicatedRuntime,
    /// Runs the leader's control loops.
    pub(crate) control: DedicatedRuntime,
    /// Handles snapshots and backups. It has two threads, so that one snapshot can be read for a follower while the
    /// next is created.
    pub(crate) snapshots: DedicatedRuntime,
    /// Runs the connections that carry volume and image data. Unlike the other runtimes, it is also used on worker
    /// nodes.
    pub(crate) transfers: DedicatedRuntime,
}

// === impl ManagerThreads ===

impl ManagerThreads {
    /// Creates runtimes sized for this host. No thread starts until it is needed.
    pub fn real() -> ManagerThreads {
        let processors = available_parallelism().map_or(1, NonZero::get);
        ManagerThreads {
            workers: DedicatedRuntime::new("workers", processors),
            control: DedicatedRuntime::new("control", 1),
            snapshots: DedicatedRuntime::new("snapshots", 2),
            // Use at most three threads, because a volume transfer has at most three connections on the leader. Two
            // relay the data. The third exists if the leader itself is the sender or receiver.
            transfers: DedicatedRuntime::new("transfers", processors.min(3)),
        }
    }
}
