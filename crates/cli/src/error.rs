//! Command errors and their exit codes.

use crate::format::template::TemplateError;

pub(crate) use deploy::CommandError as CliError;

/// Docker's code for flags that cannot be parsed.
pub(crate) const EXIT_USAGE: u8 = 125;
/// Docker's exit code for an invalid template (`EX_USAGE`).
const EXIT_TEMPLATE: u8 = 64;
/// The shell's exit code for SIGINT.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;
/// The shell's exit code for SIGPIPE. The Docker CLI exits with this code when its output pipe is closed.
pub(crate) const EXIT_PIPE: u8 = 141;

/// Runs `work` until it ends or the user presses Ctrl-C.
pub(crate) async fn until_interrupted<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(CliError::Silent(EXIT_INTERRUPTED)),
        result = work => result,
    }
}

impl From<TemplateError> for CliError {
    fn from(error: TemplateError) -> CliError {
        CliError::WithCode { code: EXIT_TEMPLATE, message: error.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::ClientError;

    #[test]
    fn errors_keep_their_message_and_code() {
        let daemon = ClientError::Daemon { status: 404, message: "no such service".into() };
        for (error, message, code) in [
            (CliError::from(TemplateError("a".into())), "template parsing error: a", EXIT_TEMPLATE),
            (CliError::from(daemon), "Error response from daemon: no such service", 1),
            (CliError::text("a"), "a", 1),
            (CliError::Silent(EXIT_PIPE), "exit code 141", EXIT_PIPE),
        ] {
            assert_eq!((error.to_string().as_str(), error.code()), (message, code));
        }
    }
}
