//! The error of a deployment.

use stack::Diagnostic;

/// The error of a deployment or of one of its requests.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeployError {
    /// The daemon returned an error.
    #[error("Error response from daemon: {message}")]
    Daemon {
        /// HTTP status.
        status: u16,
        /// The daemon's error message.
        message: String,
    },
    /// The daemon did not respond in time. Holds the complete message.
    #[error("{0}")]
    Timeout(String),
    /// Any other error, as a complete message.
    #[error("{0}")]
    Text(String),
    /// The caller is about to exit with this code, for example because its output was closed. Nothing is cleaned up.
    #[error("exit code {0}")]
    Silent(u8),
}

impl DeployError {
    pub(crate) fn text(text: impl Into<String>) -> DeployError {
        DeployError::Text(text.into())
    }

    /// Returns whether another writer changed the object after it was read, in which case a retry may succeed.
    pub(crate) fn is_version_conflict(&self) -> bool {
        matches!(self, DeployError::Daemon { message, .. } if message.ends_with(docker_api::errors::OUT_OF_SEQUENCE))
    }
}

impl From<Vec<Diagnostic>> for DeployError {
    fn from(errors: Vec<Diagnostic>) -> DeployError {
        DeployError::Text(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}
