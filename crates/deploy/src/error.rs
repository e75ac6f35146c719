//! The error of a command. The CLI uses it for all its commands, because a deployment calls back into them.

use docker_api::client::ClientError;
use docker_api::errors::OUT_OF_SEQUENCE;
use stack::Diagnostic;

/// How many times to retry an update after a version conflict.
pub(crate) const MAX_CONFLICT_RETRIES: u32 = 10;

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The daemon returned an error or could not be reached.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Any other error, as a complete message.
    #[error("{0}")]
    Text(String),
    /// An error that has its own exit code.
    #[error("{message}")]
    WithCode {
        /// The exit code.
        code: u8,
        /// The complete message.
        message: String,
    },
    /// Exit with this code and print nothing more. A deployment cleans nothing up.
    #[error("exit code {0}")]
    Silent(u8),
}

impl CommandError {
    /// Creates an error from a complete message.
    pub fn text(text: impl Into<String>) -> CommandError {
        CommandError::Text(text.into())
    }

    /// The process's exit code.
    pub fn code(&self) -> u8 {
        match self {
            CommandError::Client(_) | CommandError::Text(_) => 1,
            CommandError::WithCode { code, .. } | CommandError::Silent(code) => *code,
        }
    }

    /// Returns whether another writer changed the object after it was read, in which case a retry may succeed.
    pub(crate) fn is_version_conflict(&self) -> bool {
        matches!(self, CommandError::Client(ClientError::Daemon { message, .. }) if message.ends_with(OUT_OF_SEQUENCE))
    }
}

impl From<Vec<Diagnostic>> for CommandError {
    fn from(errors: Vec<Diagnostic>) -> CommandError {
        CommandError::Text(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}
