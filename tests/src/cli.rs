//! Runs the unmodified `docker` CLI or the `swarmlite` CLI against a node's socket.

use crate::node::{Node, binary};
use crate::{Outcome, wait};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

/// The default timeout for one command. It allows for commands that wait until a service converges.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

/// How much output the error of a command that timed out contains.
const LINES_AFTER_TIMEOUT: usize = 30;

/// A command-line client.
#[derive(Debug, Clone)]
pub struct Cli {
    program: PathBuf,
    /// The `DOCKER_CONFIG` directory, which is separate from the user's.
    config: PathBuf,
    /// Additional environment variables.
    env: Vec<(String, String)>,
    working_dir: PathBuf,
    timeout: Duration,
}

/// The result of a command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The command line, for error messages.
    pub command: String,
    /// The exit code, or -1 if a signal ended the command.
    pub code: i32,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

// === impl Cli ===

impl Cli {
    /// Returns the unmodified `docker` CLI from `PATH`.
    pub fn docker() -> Self {
        Self::at(PathBuf::from("docker"))
    }

    /// Returns the `swarmlite` CLI under test.
    pub fn swarmlite() -> Self {
        Self::at(binary())
    }

    /// Returns a Docker-compatible CLI at a path.
    pub fn at(program: PathBuf) -> Self {
        let config = std::env::temp_dir().join("swarmlite-test-docker-config");
        Self { program, config, env: Vec::new(), working_dir: ".".into(), timeout: COMMAND_TIMEOUT }
    }

    /// Sets the working directory.
    pub fn in_dir(self, working_dir: PathBuf) -> Self {
        Self { working_dir, ..self }
    }

    /// Sets the timeout for each command.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Adds an environment variable.
    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Returns the program's file name.
    pub fn name(&self) -> String {
        self.program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Runs a command against a node. A nonzero exit code is not an error.
    pub async fn run(&self, node: &Node, args: &[&str]) -> Outcome<CommandOutput> {
        self.run_with(node, args, "").await
    }

    /// Like [`Cli::run`], with data on standard input.
    pub async fn run_with(&self, node: &Node, args: &[&str], stdin: &str) -> Outcome<CommandOutput> {
        self.run_at(&node.host(), args, stdin).await
    }

    /// Like [`Cli::run_with`], against any API address.
    pub async fn run_at(&self, host: &str, args: &[&str], stdin: &str) -> Outcome<CommandOutput> {
        let mut all: Vec<OsString> = vec!["-H".into(), host.into()];
        all.extend(args.iter().map(OsString::from));
        let mut command = Command::new(&self.program);
        command.args(&all).env_remove("DOCKER_HOST").env_remove("DOCKER_CONTEXT").env("DOCKER_CONFIG", &self.config);
        command.envs(self.env.iter().map(|(name, value)| (name, value))).current_dir(&self.working_dir);
        CommandOutput::capture(command, format!("{} {}", self.name(), args.join(" ")), Some(stdin), self.timeout).await
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub async fn ok(&self, node: &Node, args: &[&str]) -> Outcome<String> {
        let output = self.run(node, args).await?;
        if output.code == 0 { Ok(output.stdout) } else { Err(output.report("expected success")) }
    }

    /// Runs a command that must exit with `code` and print `expected_error` to standard error.
    pub async fn fails(&self, node: &Node, args: &[&str], code: i32, expected_error: &str) -> Outcome<()> {
        let output = self.run(node, args).await?;
        if output.code != code {
            return Err(output.report(&format!("expected exit code {code}")));
        }
        if output.stderr.contains(expected_error) {
            Ok(())
        } else {
            Err(output.report(&format!("expected the error {expected_error:?}")))
        }
    }

    /// Runs a command until its output satisfies a condition.
    pub async fn until(
        &self,
        node: &Node,
        args: &[&str],
        expectation: &str,
        condition: impl Fn(&str) -> bool,
    ) -> Outcome<String> {
        wait::until_command(expectation, Duration::from_secs(60), || async {
            let output = self.ok(node, args).await?;
            if condition(&output) {
                Ok(output)
            } else {
                Err(format!("`{} {}` printed:\n{output}", self.name(), args.join(" ")))
            }
        })
        .await
    }
}

// === impl CommandOutput ===

impl CommandOutput {
    /// Runs a command, and kills it after `limit`. Errors name it as `line`.
    pub(crate) async fn capture(
        mut command: Command,
        line: String,
        stdin: Option<&str>,
        limit: Duration,
    ) -> Outcome<Self> {
        command.stdin(stdin.map_or_else(Stdio::null, |_| Stdio::piped()));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| format!("failed to start `{line}`: {error}"))?;
        if let Some((mut pipe, stdin)) = child.stdin.take().zip(stdin) {
            // Ignore the error: a command that does not read its input may close the pipe.
            let _ = pipe.write_all(stdin.as_bytes()).await;
        }
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let mut pipes = child.stdout.take().zip(child.stderr.take()).ok_or("the command has no output pipes")?;
        let finished = async {
            tokio::try_join!(child.wait(), pipes.0.read_to_end(&mut stdout), pipes.1.read_to_end(&mut stderr))
        };
        let finished = tokio::time::timeout(limit, finished).await;
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let Ok(finished) = finished else {
            // The summary of a test run keeps only the first lines of an error.
            let newest: Vec<&str> = stdout.lines().chain(stderr.lines()).rev().take(LINES_AFTER_TIMEOUT).collect();
            let newest = newest.join("\n");
            return Err(format!("`{line}` took longer than {limit:?}; its output, last line first:\n{newest}"));
        };
        let (status, ..) = finished.map_err(|error| error.to_string())?;
        Ok(Self { command: line, code: status.code().unwrap_or(-1), stdout, stderr })
    }

    /// Formats an error message with the command, the unmet expectation and the output.
    pub fn report(&self, expectation: &str) -> String {
        format!(
            "`{}`: {expectation}; the exit code was {} and the output was:\n{}{}",
            self.command, self.code, self.stdout, self.stderr
        )
    }
}
