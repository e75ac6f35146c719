//! How a call to an engine fails.

use std::time::Duration;

/// A call to the engine that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The engine did not answer (is it running?).
    #[error("cannot reach the container engine at {endpoint}: {reason}; {}", remedy(reason))]
    Unreachable {
        /// Where it should be.
        endpoint: String,
        /// Why not.
        reason: String,
    },
    /// It did not answer in time.
    #[error("the container engine did not {call} within {after:?}")]
    Timeout {
        /// What was asked.
        call: &'static str,
        /// How long it had.
        after: Duration,
    },
    /// No such image, container, network or volume.
    #[error("{0}")]
    NotFound(String),
    /// The name is taken, or the container is in the wrong state.
    #[error("{0}")]
    Conflict(String),
    /// It is still at what it was asked before: ask again later.
    #[error("{0}")]
    Busy(String),
    /// It refused, and would refuse again.
    #[error("{0}")]
    Rejected(String),
    /// It failed; another try may succeed.
    #[error("{0}")]
    Failed(String),
}

// === impl EngineError ===

impl EngineError {
    /// True when nothing is known of the call's effect, and the engine itself is what is wrong: ask again when it is back.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, EngineError::Unreachable { .. } | EngineError::Timeout { .. })
    }
}

/// What to do about an engine that cannot be reached.
fn remedy(reason: &str) -> &'static str {
    if reason.contains("ermission denied") {
        "do this as root, or as a member of the group that the socket belongs to"
    } else {
        "is it running?"
    }
}
