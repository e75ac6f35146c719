//! The shared context of all commands: the daemon client, the terminal and the clock.

use crate::client::Client;
use crate::error::{CliError, EXIT_INTERRUPTED, EXIT_PIPE};
use crate::format::screen::{Color, Screen};
use crate::format::view::{Row, TableView};
use crate::project_flags::ProjectFlags;
use bytes::Bytes;
use docker_api::client::Transport;
use futures::future::LocalBoxFuture;
use seams::{Clock, Disk};
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use provision::cannot_read;

/// The size limit for a file given in a flag, and for files that such a file references.
pub(crate) const MAX_FILE_BYTES: usize = 4 << 20;
/// The read limit for the answer to a prompt.
const MAX_ANSWER_BYTES: u64 = 256;

/// The environment in which a command runs.
#[derive(Clone)]
pub(crate) struct Context {
    /// The client for the daemon.
    pub(crate) client: Client,
    /// Wall-clock time.
    pub(crate) clock: Arc<dyn Clock>,
    /// Access to the files given in flags.
    pub(crate) disk: Arc<dyn Disk>,
    /// The Compose project that the command line selects.
    pub(crate) project: ProjectFlags,
    /// Whether output goes to standard error, because standard output is reserved for a JSON document.
    pub(crate) is_redirected: bool,
}

// === impl Context ===

impl Context {
    /// Returns a context for the daemon on another machine. The first request opens the SSH connection.
    pub(crate) fn over_ssh(&self, destination: &provision::ssh::Destination, tasks: &seams::Tasks) -> Context {
        let host = crate::client::Host::Ssh(Box::new(destination.clone()));
        let client = Client::new(host, None, seams::real::env().net, tasks.clone());
        Context { client, ..self.clone() }
    }

    /// Writes text to standard output, without adding a newline.
    pub(crate) fn out(&self, text: &str) -> Result<(), CliError> {
        self.out_bytes(text.as_bytes())
    }

    /// Writes bytes to standard output.
    pub(crate) fn out_bytes(&self, bytes: &[u8]) -> Result<(), CliError> {
        if self.is_redirected {
            return self.err_bytes(bytes);
        }
        let mut out = std::io::stdout().lock();
        map_write_error(out.write_all(bytes).and_then(|()| out.flush()))
    }

    /// Writes bytes to standard error.
    pub(crate) fn err_bytes(&self, bytes: &[u8]) -> Result<(), CliError> {
        map_write_error(std::io::stderr().lock().write_all(bytes))
    }

    /// Writes a line to standard output.
    pub(crate) fn line(&self, text: impl std::fmt::Display) -> Result<(), CliError> {
        self.out(&format!("{text}\n"))
    }

    /// Prints the rows of one of Swarmlite's own lists, whose default table adapts to a terminal.
    pub(crate) fn list(
        &self,
        view: &TableView,
        rows: &[Row],
        format: Option<&str>,
        quiet: bool,
    ) -> Result<(), CliError> {
        self.out(&view.render_for(self.screen(), rows, format, quiet)?)
    }

    /// Writes a line to standard error.
    pub(crate) fn note(&self, text: impl std::fmt::Display) {
        let mut text = text.to_string();
        if let Some(word) = ["Warning:", "WARNING:"].into_iter().find(|word| text.trim_start().starts_with(word)) {
            text = text.replacen(word, &Screen::detect(std::io::stderr().is_terminal()).paint(Color::Yellow, word), 1);
        }
        // If stderr is closed, there is nowhere to report that.
        let _ = writeln!(std::io::stderr().lock(), "{text}");
    }

    /// Prompts for confirmation. Anything but `y`, including end of input, means no. Ctrl-C ends the command with exit
    /// code 0, as in Docker.
    pub(crate) async fn confirm(&self, question: &str) -> Result<bool, CliError> {
        Ok(self.prompt(&format!("{question} [y/N] "), 0).await? == "y")
    }

    /// Asks a question of Swarmlite's own, which also accepts whole words. Returns `None` for any other answer.
    pub(crate) async fn choose(&self, question: &str) -> Result<Option<bool>, CliError> {
        Ok(match self.prompt(&format!("{question} [y/N] "), EXIT_INTERRUPTED).await?.as_str() {
            "y" | "yes" => Some(true),
            "n" | "no" => Some(false),
            _ => None,
        })
    }

    /// Shows a question, and returns the answer in lowercase. Ctrl-C ends the command with `exit_code`.
    async fn prompt(&self, question: &str, exit_code: u8) -> Result<String, CliError> {
        let failed = |e: std::io::Error| CliError::text(format!("cannot read the confirmation from stdin: {e}"));
        // Install the handler before the prompt appears.
        let mut interrupted = signal(SignalKind::interrupt()).map_err(failed)?;
        self.out(question)?;
        let mut input = BufReader::new(tokio::io::stdin().take(MAX_ANSWER_BYTES));
        let mut input_line = String::new();
        tokio::select! {
            biased;
            _ = interrupted.recv() => {
                self.line("")?;
                Err(CliError::Silent(exit_code))
            }
            read = input.read_line(&mut input_line) => {
                read.map_err(failed)?;
                Ok(input_line.trim().to_ascii_lowercase())
            }
        }
    }

    /// Returns whether standard output is a terminal.
    pub(crate) fn is_terminal(&self) -> bool {
        !self.is_redirected && std::io::stdout().is_terminal()
    }

    /// Returns the abilities of standard output.
    pub(crate) fn screen(&self) -> Screen {
        Screen::detect(self.is_terminal())
    }

    /// Returns whether a user can answer a question. A CI job may have a terminal too, and must not hang.
    pub(crate) fn has_user(&self) -> bool {
        self.is_terminal() && crate::terminal::stdin_is_terminal() && std::env::var_os("CI").is_none()
    }

    /// Time since the Unix epoch.
    pub(crate) fn now(&self) -> Duration {
        self.clock.unix_now()
    }

    /// Reads a small text file, detecting its encoding.
    pub(crate) async fn read_text(&self, path: &Path) -> Result<String, CliError> {
        let bytes = self.read_file(path).await.map_err(|reason| cannot_read(path, reason))?;
        text::decode(&bytes).map_err(|reason| cannot_read(path, reason))
    }

    /// Reads a file of at most [`MAX_FILE_BYTES`].
    pub(crate) async fn read_file(&self, path: &Path) -> Result<Bytes, String> {
        let bytes = self.disk.read_prefix(path, MAX_FILE_BYTES as u64 + 1).await.map_err(|e| e.to_string())?;
        let bytes = bytes.ok_or("no such file or directory")?;
        if bytes.len() > MAX_FILE_BYTES {
            return Err(format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20));
        }
        Ok(bytes)
    }
}

impl deploy::Context for Context {
    fn client(&self) -> &dyn Transport {
        &self.client
    }

    fn unix_now(&self) -> Duration {
        self.now()
    }

    fn step(&self, text: &str) -> Result<(), CliError> {
        self.line(text)
    }

    fn is_terminal(&self) -> bool {
        Context::is_terminal(self)
    }

    fn warn(&self, text: &str) {
        self.note(text);
    }

    fn ask<'a>(&'a self, question: &'a str) -> LocalBoxFuture<'a, Result<String, CliError>> {
        Box::pin(self.prompt(question, EXIT_INTERRUPTED))
    }
}

pub(crate) fn map_write_error(result: std::io::Result<()>) -> Result<(), CliError> {
    result.map_err(|e| match e.kind() {
        std::io::ErrorKind::BrokenPipe => CliError::Silent(EXIT_PIPE),
        _ => CliError::text(format!("cannot write the output: {e}")),
    })
}

/// Runs `one` for each name, continuing after failures. Prints every error, and fails at the end if any call failed. A
/// [`CliError::Silent`] sets the exit code only if no other error occurs. `Silent` is not always a failure: `--plan`
/// returns it to report changes. Ctrl-C skips the remaining names.
macro_rules! each {
    ($ctx:expr, $names:expr, $one:expr) => {{
        let mut code = 0;
        for name in $names {
            if let Err(error) = $one(name).await {
                if matches!(error, $crate::error::CliError::Silent($crate::error::EXIT_INTERRUPTED)) {
                    code = error.code();
                    break;
                } else if matches!(error, $crate::error::CliError::Silent(_)) {
                    code = if code == 0 { error.code() } else { code };
                } else {
                    $ctx.note(&error);
                    code = error.code();
                }
            }
        }
        if code == 0 { Ok(()) } else { Err($crate::error::CliError::Silent(code)) }
    }};
}
pub(crate) use each;

#[cfg(test)]
mod tests {
    use super::*;

    struct Quiet;

    impl Quiet {
        fn note(&self, error: &CliError) {
            panic!("printed {error}");
        }
    }

    #[tokio::test]
    async fn only_ctrl_c_skips_the_remaining_names() {
        let mut seen = Vec::new();
        let mut fail = async |code| {
            seen.push(code);
            Err::<(), _>(CliError::Silent(code))
        };
        let result = each!(Quiet, [1, EXIT_INTERRUPTED, 2], fail);
        assert_eq!((result.unwrap_err().code(), seen), (EXIT_INTERRUPTED, vec![1, EXIT_INTERRUPTED]));
    }
}
