//! Runs the commands of a scenario, and records them so that a person can repeat them.

use crate::compose::SECRET_MARKERS;
use crate::finding::{Checked, fail_finally};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{Node, Outcome, node, panics};
use tokio::process::{Child, Command};
use tokio::time::Instant;

/// How long a command may take. It exceeds the timeouts that the commands get as flags.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The user and the program that run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Client {
    Administrator,
    /// An administrator with the `docker` CLI.
    Docker,
    /// A Unix user with a grant.
    Limited(&'static str),
}

/// A working directory, and the record of what happened in it.
pub(crate) struct Shell {
    /// It is in `/run`, of which each host has its own. A relative mount stays a bind mount if a node has its path.
    dir: tempfile::TempDir,
    shared_dir: tempfile::TempDir,
    files: BTreeMap<String, String>,
    started: Instant,
    /// The server through which administrators reach the nodes, unless they use the sockets.
    pub(crate) ssh: Option<SshServer>,
    /// The address of the engine that builds images.
    pub(crate) builder: Option<String>,
    /// The commands that change something, and the faults.
    pub(crate) script: Vec<String>,
    /// All commands and faults, with their times and output.
    pub(crate) log: String,
}

pub(crate) struct RunningCommand {
    line: String,
    child: Child,
    output: tempfile::NamedTempFile,
}

pub(crate) struct Output {
    pub(crate) line: String,
    /// `None` if the command was killed.
    pub(crate) code: Option<i32>,
    /// Standard output and standard error.
    pub(crate) text: String,
}

// === impl Shell ===

impl Shell {
    pub(crate) fn new() -> Outcome<Self> {
        let failed = |error| format!("failed to create a temporary directory: {error}");
        let (dir, shared_dir) = (tempfile::tempdir_in("/run").map_err(failed)?, tempfile::tempdir().map_err(failed)?);
        Ok(Self {
            dir,
            shared_dir,
            files: BTreeMap::new(),
            started: Instant::now(),
            ssh: None,
            builder: None,
            script: Vec::new(),
            log: String::new(),
        })
    }

    /// Returns a directory that all hosts can reach.
    pub(crate) fn shared_dir(&self) -> &Path {
        self.shared_dir.path()
    }

    fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Adds a line to the script and to the log.
    pub(crate) fn record(&mut self, line: String) {
        self.remark(&line);
        self.script.push(line);
    }

    /// Adds text only to the log.
    pub(crate) fn remark(&mut self, text: &str) {
        self.log.push_str(&format!("[{:5.1}] {text}\n", self.started.elapsed().as_secs_f64()));
    }

    pub(crate) fn write(&mut self, name: &str, text: &str) -> Outcome<()> {
        if self.files.insert(name.into(), text.into()).as_deref() == Some(text) {
            return Ok(());
        }
        if let Some((parent, _)) = name.rsplit_once('/') {
            self.record(format!("mkdir -p {parent}"));
            let created = std::fs::create_dir_all(self.dir().join(parent));
            created.map_err(|error| format!("failed to create {parent}: {error}"))?;
        }
        self.record(match text.lines().count() {
            1 => format!("echo {} >{name}", text.trim()),
            _ => format!("cat >{name} <<'END'\n{text}END"),
        });
        // A concurrent command must not read half of the file.
        let staged = self.dir().join("staged");
        let written = std::fs::write(&staged, text).and_then(|()| std::fs::rename(&staged, self.dir().join(name)));
        written.map_err(|error| format!("failed to write {name}: {error}"))
    }

    /// Starts a command. Spaces separate the arguments.
    pub(crate) fn start(&mut self, client: Client, node: &Node, args: &str) -> Outcome<RunningCommand> {
        let (mut command, socket, program) = match client {
            Client::Administrator => (Command::new(node::binary()), node.socket(), "swarmlite".to_owned()),
            Client::Docker => (Command::new("docker"), node.socket(), "docker".to_owned()),
            Client::Limited(user) => (as_user(user), access_socket(node), format!("sudo -u {user} swarmlite")),
        };
        let line = format!("{program} {}", args.replace('*', "\\*"));
        let failed = |error: std::io::Error| format!("failed to start `{line}`: {error}");
        let output = tempfile::NamedTempFile::new().map_err(failed)?;
        let file = output.as_file();
        let ssh = self.ssh.as_ref().filter(|_| !matches!(client, Client::Limited(_)));
        let server = if ssh.is_some() { "ssh://good" } else { "unix://" };
        command.envs(ssh.map(|ssh| ("PATH", ssh.search_path())));
        command.arg("-H").arg(format!("{server}{}", socket.display())).args(args.split_whitespace());
        command.current_dir(self.dir()).env("HOME", self.dir()).env_remove("DOCKER_HOST").env_remove("DOCKER_CONTEXT");
        if let Some(builder) = &self.builder {
            // buildx may be missing, and needs a home directory that each user can write to.
            command.env("DOCKER_HOST", builder).env("DOCKER_BUILDKIT", "0");
        }
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().map_err(failed)?)
            .stderr(file.try_clone().map_err(failed)?);
        let child = command.kill_on_drop(true).spawn().map_err(failed)?;
        self.record(line.replacen(&program, &format!("{program} -H \"${{{}:?}}\"", node.name().to_uppercase()), 1));
        Ok(RunningCommand { line, child, output })
    }

    /// Logs the output of a command, and checks that it has no panic and no secret.
    pub(crate) fn review(&mut self, output: &Output) -> Checked {
        let lines = output.text.lines().map(|line| format!("\n        {}", line.chars().take(400).collect::<String>()));
        let end = output.code.map_or("was killed".into(), |code| format!("exited with {code}"));
        self.remark(&format!("`{}` {end}{}", output.line, lines.take(80).collect::<String>()));
        check_text(&format!("`{}`", output.line), &output.text)
    }

    /// Runs a command to its end.
    pub(crate) async fn run(&mut self, client: Client, node: &Node, args: &str) -> Checked<Output> {
        let output = self.start(client, node, args)?.finish(COMMAND_TIMEOUT).await;
        self.review(&output)?;
        output.require_end()?;
        Ok(output)
    }

    /// Runs a command that changes nothing, and leaves it out of the script.
    pub(crate) async fn query(&mut self, client: Client, node: &Node, args: &str) -> Checked<Output> {
        let output = self.run(client, node, args).await?;
        self.script.pop();
        Ok(output)
    }

    /// Runs an administrator's command that has no reason to fail.
    pub(crate) async fn require(&mut self, node: &Node, args: &str) -> Checked<Output> {
        let output = self.run(Client::Administrator, node, args).await?;
        if output.code == Some(0) { Ok(output) } else { fail_finally("commands/succeeds", output.describe()) }
    }
}

/// Checks that output or a log has neither a panic nor the value of a secret.
pub(crate) fn check_text(source: &str, text: &str) -> Checked {
    panics::check(source, text).or_else(|message| fail_finally("leaks/panic", message))?;
    match text.lines().find(|line| SECRET_MARKERS.iter().any(|marker| line.contains(marker))) {
        Some(line) => fail_finally("leaks/secret", format!("{source} shows the value of a secret: {line}")),
        None => Ok(()),
    }
}

/// The capability lets the user reach the binary and the files, wherever they are. It does not open the API socket.
fn as_user(user: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--reuid", user, "--regid", "nogroup", "--clear-groups"]);
    command.args(["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]).arg(node::binary());
    command
}

pub(crate) fn access_socket(node: &Node) -> PathBuf {
    node.socket().with_file_name("s-access.sock")
}

// === impl RunningCommand ===

impl RunningCommand {
    /// Waits for the command, and kills it after `limit`.
    pub(crate) async fn finish(mut self, limit: Duration) -> Output {
        let status = tokio::time::timeout(limit, self.child.wait()).await.ok().and_then(Result::ok);
        // This fails only if the command has ended.
        let _ = self.child.kill().await;
        let text = String::from_utf8_lossy(&std::fs::read(self.output.path()).unwrap_or_default()).into_owned();
        Output { line: self.line, code: status.and_then(|status| status.code()), text }
    }
}

// === impl Output ===

impl Output {
    /// Returns the object that `deploy --format json` printed among its progress lines, or null.
    pub(crate) fn deployment(&self, stack: &str) -> Value {
        let parse = |start: usize| serde_json::Deserializer::from_str(&self.text[start..]).into_iter().next()?.ok();
        let mut objects = self.text.match_indices('{').filter_map(|(start, _)| parse(start));
        objects.find(|object: &Value| object["Stack"] == stack).unwrap_or_default()
    }

    pub(crate) fn require_end(&self) -> Checked {
        if self.code.is_some() { Ok(()) } else { fail_finally("commands/ends", self.describe()) }
    }

    pub(crate) fn describe(&self) -> String {
        let end = self.code.map_or("did not end".into(), |code| format!("exited with {code}"));
        let lines: Vec<&str> = self.text.lines().filter(|line| line.len() < 1000).collect();
        format!("`{}` {end}:\n{}", self.line, lines[lines.len().saturating_sub(25)..].join("\n"))
    }
}
