//! Command errors and their exit codes.

use crate::client::ClientError;
use crate::format::template::TemplateError;

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
    /// The daemon returned an error or could not be reached.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// `--format` is not a valid template.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// Any other error, as a complete message.
    #[error("{0}")]
    Text(String),
    /// Exit with this code and print nothing more.
    #[error("exit code {0}")]
    Silent(u8),
}

/// Docker's code for flags that cannot be parsed.
pub(crate) const EXIT_USAGE: u8 = 125;
/// Docker's exit code for an invalid template (`EX_USAGE`).
const EXIT_TEMPLATE: u8 = 64;
/// The shell's exit code for SIGINT.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;
/// The shell's exit code for SIGPIPE. The Docker CLI exits with this code when its output pipe is closed.
pub(crate) const EXIT_PIPE: u8 = 141;

/// Runs `work` until it ends or the user presses Ctrl-C.
pub(crate) async fn until_interrupted(work: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(CliError::Silent(EXIT_INTERRUPTED)),
        result = work => result,
    }
}

// === impl CliError ===

impl CliError {
    /// Creates an error from a complete message.
    pub(crate) fn text(text: impl Into<String>) -> CliError {
        CliError::Text(text.into())
    }

    /// Returns whether another writer changed the object after it was read, in which case a retry may succeed.
    pub(crate) fn is_version_conflict(&self) -> bool {
        let CliError::Client(ClientError::Daemon { message, .. }) = self else { return false };
        message.ends_with(docker_api::errors::OUT_OF_SEQUENCE)
    }

    /// The process's exit code.
    pub(crate) fn code(&self) -> u8 {
        match self {
            CliError::Client(_) | CliError::Text(_) => 1,
            CliError::Template(_) => EXIT_TEMPLATE,
            CliError::Silent(code) => *code,
        }
    }
}
