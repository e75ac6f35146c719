//! The async tasks that run the pure functions of `control` and `features` on the leader and propose their
//! transactions. Their integration tests are among those of `control`.
//!
//! This crate must never keep progress that a new leader needs in memory.

#![forbid(unsafe_code)]

pub mod autoscale;
pub mod drills;
pub mod host_paths;
pub mod protection;
pub mod reconcile;
pub mod rollouts;
pub mod stack_copies;
pub mod standby;
pub mod volume_operations;

use seams::Backoff;
use std::time::Duration;

/// The backoff after a failed proposal or read.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(10), max: Duration::from_secs(2) };
/// The longest sleep. Wall-clock deadlines are then checked again, in case the clock was changed.
const MAX_SLEEP: Duration = Duration::from_secs(30);

/// Signals that a driver must stop.
struct Stopped;
