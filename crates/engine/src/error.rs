//! The error type for engine calls.

use std::time::Duration;

/// A failed engine call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The connection to the engine failed.
    #[error("cannot reach the container engine at {endpoint}: {reason}; {}", remedy(.reason))]
    Unreachable {
        /// The engine's address.
        endpoint: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The connection was closed because of an oversized progress line. The value is the engine's address.
    #[error(
        "invalid response from the container engine at {0}: a progress message of an image load or plugin pull exceeds \
         64 KiB"
    )]
    OversizedProgress(String),
    /// The engine did not respond in time.
    #[error("the container engine did not {call} within {after:?}")]
    Timeout {
        /// The operation, as a verb phrase such as "start a container".
        call: &'static str,
        /// The timeout that expired.
        after: Duration,
    },
    /// No such image, container, network or volume.
    #[error("{0}")]
    NotFound(String),
    /// The name is taken, or the container is in the wrong state.
    #[error("{0}")]
    Conflict(String),
    /// An earlier operation on the object is still in progress. Retry later.
    #[error("{0}")]
    Busy(String),
    /// The engine rejected the request, and a retry would fail too.
    #[error("{0}")]
    Rejected(String),
    /// The call failed, but a retry may succeed.
    #[error("{0}")]
    Failed(String),
}

// === impl EngineError ===

impl EngineError {
    /// Returns the status with which Docker's API reports the error.
    pub fn http_status(&self) -> u16 {
        match self {
            EngineError::NotFound(_) => 404,
            EngineError::Conflict(_) | EngineError::Busy(_) => 409,
            EngineError::Rejected(_) => 400,
            EngineError::Failed(_) => 500,
            EngineError::Unreachable { .. } | EngineError::OversizedProgress(_) | EngineError::Timeout { .. } => 503,
        }
    }

    /// Returns whether the engine itself is unavailable. The call's outcome is then unknown, and it should be retried
    /// once the engine is back.
    pub fn is_unavailable(&self) -> bool {
        matches!(
            self,
            EngineError::Unreachable { .. } | EngineError::OversizedProgress(_) | EngineError::Timeout { .. }
        )
    }
}

/// Returns advice for an unreachable engine, based on the error text of the operating system.
fn remedy(reason: &str) -> &'static str {
    if reason.contains("ermission denied") {
        "run as root, or as a member of the group that owns the socket"
    } else {
        "is the engine running?"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_progress_is_retried_like_a_lost_connection() {
        let error = EngineError::OversizedProgress("e".into());
        assert!(error.is_unavailable());
        assert!(error.to_string().starts_with("invalid response from the container engine at e: "), "{error}");
    }
}
