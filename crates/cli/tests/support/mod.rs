//! A fake daemon with scripted responses on a Unix socket, and helpers that run the real CLI against it.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use seams::Tasks;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

/// The note of a deployment to a [`FakeDaemon`], which cannot commit a set of changes.
pub(crate) const NOT_ATOMIC: &str = "Note: this deployment is not atomic, because the daemon is Docker's\n";

/// A response: status, content type and body.
#[derive(Clone)]
pub(crate) struct Reply(u16, &'static str, Bytes);

/// A fake daemon. Each route returns its responses in order, and then repeats the last one.
pub(crate) struct FakeDaemon {
    pub(crate) socket: PathBuf,
    state: Arc<Mutex<DaemonState>>,
    tasks: Tasks,
    _directory: tempfile::TempDir,
}

#[derive(Default)]
struct DaemonState {
    replies: BTreeMap<String, VecDeque<Reply>>,
    requests: Vec<(String, String)>,
    registry_auth: Vec<String>,
    /// The `Server` header, if not the default `Swarmlite/test (linux)`.
    server: Option<&'static str>,
    hijacks: BTreeMap<String, Hijack>,
    /// The input received on hijacked connections.
    stdin: Vec<u8>,
}

/// The scripted output of a hijacked connection.
#[derive(Clone)]
struct Hijack {
    output: Bytes,
    /// Whether to read the client's input to its end before writing `output`.
    after_input: bool,
}

/// The result of running the CLI.
#[derive(Debug)]
pub(crate) struct RunOutput {
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) code: Option<i32>,
}

impl Reply {
    pub(crate) fn json(body: serde_json::Value) -> Reply {
        Reply(200, "application/json", body.to_string().into())
    }

    pub(crate) fn error(status: u16, message: &str) -> Reply {
        Reply(status, "application/json", serde_json::json!({"message": message}).to_string().into())
    }

    pub(crate) fn raw(status: u16, content_type: &'static str, body: impl Into<Bytes>) -> Reply {
        Reply(status, content_type, body.into())
    }
}

impl FakeDaemon {
    pub(crate) fn start() -> FakeDaemon {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("daemon.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let (state, tasks) = (Arc::new(Mutex::new(DaemonState::default())), Tasks::new());
        let (served, connections) = (state.clone(), tasks.clone());
        tasks.spawn("fake daemon", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = served.clone();
                let streams = connections.clone();
                let service = service_fn(move |request| respond(state.clone(), streams.clone(), request));
                connections.spawn("connection", async move {
                    let server = hyper::server::conn::http1::Builder::new();
                    // A client that disconnects early is not an error.
                    let _ = server.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
                });
            }
        });
        FakeDaemon { socket, state, tasks, _directory: directory }
    }

    /// Adds a response for `route`, such as `GET /nodes` (without version or query).
    pub(crate) fn on(self, route: &str, reply: Reply) -> FakeDaemon {
        self.state.lock().unwrap().replies.entry(route.to_owned()).or_default().push_back(reply);
        self
    }

    /// Makes `route` hijack the connection and write `output`, either immediately or after the end of the input.
    pub(crate) fn hijack(self, route: &str, output: impl Into<Bytes>, after_input: bool) -> FakeDaemon {
        let hijack = Hijack { output: output.into(), after_input };
        self.state.lock().unwrap().hijacks.insert(route.to_owned(), hijack);
        self
    }

    /// Sets the `Server` header.
    pub(crate) fn named(self, server: &'static str) -> FakeDaemon {
        self.state.lock().unwrap().server = Some(server);
        self
    }

    /// Returns the input received on hijacked connections so far.
    pub(crate) fn stdin(&self) -> String {
        String::from_utf8_lossy(&self.state.lock().unwrap().stdin).into_owned()
    }

    /// Returns the request line (`METHOD /v1.52/path?query`) and the body of each request received so far.
    pub(crate) fn requests(&self) -> Vec<(String, String)> {
        self.state.lock().unwrap().requests.clone()
    }

    /// The `X-Registry-Auth` headers so far.
    pub(crate) fn registry_auth(&self) -> Vec<String> {
        self.state.lock().unwrap().registry_auth.clone()
    }

    /// Returns the body of the only request whose line starts with `start`.
    pub(crate) fn body_of(&self, start: &str) -> serde_json::Value {
        let requests = self.requests();
        let mut found = requests.iter().filter(|(line, _)| line.starts_with(start));
        let (_, body) = found.next().unwrap_or_else(|| panic!("no {start} in {requests:?}"));
        assert!(found.next().is_none(), "more than one {start} in {requests:?}");
        serde_json::from_str(body).unwrap()
    }

    /// Returns a CLI command that targets this daemon.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = swarmlite(args);
        command.env("SWARMLITE_HOST", format!("unix://{}", self.socket.display()));
        command
    }

    /// Runs the CLI against this daemon.
    pub(crate) async fn run(&self, args: &[&str]) -> RunOutput {
        finish(self.command(args)).await
    }
}

impl Drop for FakeDaemon {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

/// Returns a command that runs a shell's `line` in a pseudoterminal, with the environment of `cli`. `$CLI` is its program.
pub(crate) fn in_terminal(cli: &Command, line: &str) -> Command {
    let mut command = Command::new("script");
    command.args(["-qec", line, "/dev/null"]).env_remove("CI");
    command.envs(cli.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.env("CLI", cli.as_std().get_program()).env("SHELL", "/bin/sh");
    command
}

/// Presses Ctrl-C at the command's first question, and returns its exit code.
pub(crate) async fn interrupt_at_prompt(mut command: Command) -> Option<i32> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // Keep stdin open, as for a user who has typed nothing.
    let _input = child.stdin.take().unwrap();
    let (mut output, mut shown) = (child.stdout.take().unwrap(), Vec::new());
    while !shown.ends_with(b"[y/N] ") {
        assert_ne!(output.read_buf(&mut shown).await.unwrap(), 0, "the command exited before prompting");
    }
    let pid = child.id().unwrap().to_string();
    assert!(Command::new("kill").args(["-INT", &pid]).status().await.unwrap().success());
    child.wait().await.unwrap().code()
}

/// Returns the binary that runs these arguments. If `SWARMLITE_TEST_CLIENT` names a client build, that build runs every
/// command that it has.
pub(crate) fn binary(args: &[&str]) -> PathBuf {
    let needs_daemon = matches!(args, ["daemon" | "dev" | "restore", ..]);
    let client = std::env::var_os("SWARMLITE_TEST_CLIENT").filter(|_| !needs_daemon);
    client.map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_swarmlite")), PathBuf::from)
}

/// Returns a CLI command without a daemon address.
pub(crate) fn swarmlite(args: &[&str]) -> Command {
    let mut command = Command::new(binary(args));
    command.args(args).env_remove("SWARMLITE_HOST").env_remove("DOCKER_HOST").kill_on_drop(true);
    // Select the default context, so that tests never connect to a real swarm through the developer's saved contexts.
    command.env("SWARMLITE_CONTEXT", "default");
    command
}

/// A real daemon. Dropping it kills the process, and fails the test if the daemon has panicked.
pub(crate) struct RealDaemon {
    pub(crate) process: Child,
    log: tempfile::NamedTempFile,
}

impl Drop for RealDaemon {
    fn drop(&mut self) {
        assert_no_panic(&read_log(self.log.path()));
    }
}

#[allow(clippy::disallowed_methods)] // reads the log of a real process
pub(crate) fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Fails if a daemon's log contains a panic, unless the test is already failing.
pub(crate) fn assert_no_panic(log: &str) {
    assert!(std::thread::panicking() || !log.contains("panicked at "), "a daemon has panicked:\n{log}");
}

/// Runs `down`, which removes the logs of the `dev` cluster in `dir`, and then fails if they contained a panic.
pub(crate) fn check_dev_logs<T>(dir: &Path, down: impl FnOnce() -> T) -> T {
    let nodes = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let logs: String = nodes.map(|node| read_log(&node.path().join("daemon.log"))).collect();
    let output = down();
    assert_no_panic(&logs);
    output
}

/// Starts a real daemon, and waits until it is ready.
pub(crate) async fn start_daemon(mut command: Command) -> RealDaemon {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut process = command.stderr(log.reopen().unwrap()).spawn().unwrap();
    let ready = async {
        while !read_log(log.path()).contains("the daemon is ready") {
            assert!(process.try_wait().unwrap().is_none(), "the daemon exited: {}", read_log(log.path()));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), ready).await.expect("the daemon becomes ready in time");
    RealDaemon { process, log }
}

/// Runs a command to completion.
pub(crate) async fn finish(mut command: Command) -> RunOutput {
    run_of(&command.output().await.unwrap())
}

fn run_of(output: &std::process::Output) -> RunOutput {
    RunOutput {
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        code: output.status.code(),
    }
}

/// Runs the CLI against `daemon` with `input` on stdin.
pub(crate) async fn with_input(daemon: &FakeDaemon, args: &[&str], input: &[u8]) -> RunOutput {
    finish_with_input(daemon.command(args), input).await
}

/// Runs a command to completion with `input` on stdin.
pub(crate) async fn finish_with_input(mut command: Command, input: &[u8]) -> RunOutput {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).await.unwrap();
    run_of(&child.wait_with_output().await.unwrap())
}

async fn respond(
    state: Arc<Mutex<DaemonState>>,
    tasks: Tasks,
    mut request: http::Request<Incoming>,
) -> Result<http::Response<Full<Bytes>>, Infallible> {
    let line = format!("{} {}", request.method(), request.uri());
    let path = request.uri().path().strip_prefix("/v1.52").expect("a versioned path").to_owned();
    let route = format!("{} {path}", request.method());
    let auth = request.headers().get("X-Registry-Auth").map(|v| v.to_str().unwrap().to_owned());
    let upgrade = hyper::upgrade::on(&mut request);
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let hijack = {
        let mut state = state.lock().unwrap();
        state.registry_auth.extend(auth);
        state.requests.push((line, String::from_utf8_lossy(&body).into_owned()));
        state.hijacks.get(&route).cloned()
    };
    if let Some(hijack) = hijack {
        tasks.spawn("hijacked", serve_hijacked(state, upgrade, hijack));
        let response = http::Response::builder().status(101).header("Connection", "Upgrade").header("Upgrade", "tcp");
        return Ok(response.body(Full::default()).unwrap());
    }
    let mut state = state.lock().unwrap();
    let reply = match state.replies.get_mut(&route) {
        Some(replies) if replies.len() > 1 => replies.pop_front().unwrap(),
        Some(replies) => replies[0].clone(),
        None if route == "GET /_ping" => Reply::raw(200, "text/plain", "OK"),
        None => Reply::error(404, &format!("{route} not found")),
    };
    let response = http::Response::builder()
        .status(reply.0)
        .header("Content-Type", reply.1)
        .header("Server", state.server.unwrap_or("Swarmlite/test (linux)"));
    Ok(response.body(Full::new(reply.2)).unwrap())
}

async fn serve_hijacked(state: Arc<Mutex<DaemonState>>, upgrade: hyper::upgrade::OnUpgrade, hijack: Hijack) {
    let mut stream = TokioIo::new(upgrade.await.unwrap());
    let mut stdin = Vec::new();
    if hijack.after_input {
        stream.read_to_end(&mut stdin).await.unwrap();
    }
    state.lock().unwrap().stdin.extend(stdin);
    stream.write_all(&hijack.output).await.unwrap();
    stream.shutdown().await.unwrap();
}
