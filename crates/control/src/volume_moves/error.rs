//! The error for a request that cannot start or cancel a volume operation.

/// The reason why an operation cannot be started or canceled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The volume, node or operation does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request or the settings are wrong.
    #[error("{0}")]
    Invalid(String),
    /// The current state of the swarm does not allow the request.
    #[error("{0}")]
    Conflict(String),
}
