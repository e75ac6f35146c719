//! I/O traits: the interfaces between Swarmlite and the outside world.
//!
//! **Owns** the traits for the clock, randomness, sockets and the disk, their production implementations ([`real`]) and
//! an in-memory disk ([`MemoryDisk`]). It also provides task groups, thread pools, the detection of panics and hangs
//! ([`supervise`]), retry backoff ([`Backoff`]) and the logging of retries ([`RetryLog`]).
//!
//! **Must never** contain application logic or interpret the data that passes through it. Code that needs I/O receives
//! an [`Env`], or one of its parts, at startup. Simulation tests can therefore run production code with a simulated
//! `Env`. Durations and timers use `tokio::time`, which the simulation controls directly.

#![forbid(unsafe_code)]

mod backoff;
mod blocking;
mod clock;
mod dedicated_runtime;
mod disk;
mod memory;
mod net;
mod rand;
mod retry_log;
mod supervision;
mod tasks;
mod threads;
mod watch;

pub use backoff::Backoff;
pub use blocking::{run_blocking_work_inline, spawn_blocking};
pub use clock::Clock;
pub use dedicated_runtime::DedicatedRuntime;
pub use disk::Disk;
pub use memory::MemoryDisk;
pub use net::{BoxStream, DatagramSocket, DetachedStream, Listener, Net, Stream, TcpOptions, accept_with_retry};
pub use rand::{Rand, RandExt};
pub use retry_log::RetryLog;
pub use supervision::{
    Fault, RESTART_DELAY, catch_panic, essential, essential_thread, must_finish, report, restart_on_panic, supervise,
    timeout_while_running,
};
pub use tasks::Tasks;
pub use threads::ThreadPerCore;
pub use watch::send_if_changed;

use std::sync::Arc;

/// The I/O environment of one node, created at startup and passed to each component.
#[derive(Clone)]
pub struct Env {
    /// Wall-clock time, for timestamps and certificate validity. Never use it to measure durations.
    pub clock: Arc<dyn Clock>,
    /// Randomness for IDs, tokens and jitter.
    pub rand: Arc<dyn Rand>,
    /// TCP and UDP.
    pub net: Arc<dyn Net>,
    /// Regular files. The Raft log has its own trait in the `raft` crate.
    pub disk: Arc<dyn Disk>,
}

/// The production implementations.
pub mod real {
    pub use crate::clock::SystemClock;
    pub use crate::disk::FileDisk;
    pub use crate::net::{TokioDatagramSocket, TokioListener, TokioNet};
    pub use crate::rand::OsRand;
    use std::sync::Arc;

    /// Returns the environment of a production node.
    pub fn env() -> crate::Env {
        crate::Env {
            clock: Arc::new(SystemClock),
            rand: Arc::new(OsRand),
            net: Arc::new(TokioNet),
            disk: Arc::new(FileDisk),
        }
    }
}
