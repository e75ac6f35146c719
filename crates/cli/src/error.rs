//! Command errors and their exit codes.

use crate::client::ClientError;
use crate::format::template::TemplateError;
use deploy::DeployError;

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

    /// The process's exit code.
    pub(crate) fn code(&self) -> u8 {
        match self {
            CliError::Client(_) | CliError::Text(_) => 1,
            CliError::Template(_) => EXIT_TEMPLATE,
            CliError::Silent(code) => *code,
        }
    }
}

impl From<DeployError> for CliError {
    fn from(error: DeployError) -> CliError {
        match error {
            DeployError::Daemon { status, message } => CliError::Client(ClientError::Daemon { status, message }),
            DeployError::Timeout(text) | DeployError::Text(text) => CliError::Text(text),
            DeployError::Silent(code) => CliError::Silent(code),
        }
    }
}

impl From<CliError> for DeployError {
    fn from(error: CliError) -> DeployError {
        match error {
            CliError::Client(ClientError::Daemon { status, message }) => DeployError::Daemon { status, message },
            CliError::Client(error @ ClientError::Timeout { .. }) => DeployError::Timeout(error.to_string()),
            CliError::Silent(code) => DeployError::Silent(code),
            error => DeployError::Text(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Host;

    #[test]
    fn errors_keep_their_cause_message_and_code_through_a_deployment() {
        let host = Host::Unix("/run/x.sock".into());
        let timeout = ClientError::Timeout { host, operation: "GET /info".into(), after: std::time::Duration::ZERO };
        assert_eq!(DeployError::from(CliError::Client(timeout.clone())), DeployError::Timeout(timeout.to_string()));
        let daemon = ClientError::Daemon { status: 404, message: "no such service".into() };
        for error in
            [CliError::Client(timeout), CliError::Client(daemon), CliError::text("a"), CliError::Silent(EXIT_PIPE)]
        {
            let (message, code) = (error.to_string(), error.code());
            let inside = DeployError::from(error);
            assert_eq!(inside.to_string(), message);
            let outside = CliError::from(inside);
            assert_eq!((outside.to_string(), outside.code()), (message, code));
        }
    }
}
