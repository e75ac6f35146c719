//! Simulates a developer's machine outside the swarm, with its own Docker Engine and a project directory.

use crate::cli::CommandOutput;
use crate::private_engine::PrivateEngine;
use crate::{Cluster, Node, Outcome, node, programs};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::sync::watch;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_LINE_END: &[u8] = b" HTTP/1.1\r\n";

/// A host that is on the test cluster's network but is not a swarm node. Commands run in the project directory. The
/// methods that run commands split `args` at whitespace.
pub struct Laptop {
    /// The engine that builds the images.
    pub engine: PrivateEngine,
    /// The network namespace in which commands run. Defaults to the engine's namespace.
    pub namespace: PathBuf,
    /// The time limit for each command.
    pub timeout: Duration,
    dir: TempDir,
}

/// The requests that a command has sent through a relay.
#[derive(Clone, Copy, Default)]
struct Sent {
    bytes: u64,
    requests: usize,
}

/// Downloads a statically linked busybox, and returns its path.
pub fn busybox() -> Outcome<PathBuf> {
    let programs = programs::from_debian("busybox-static")?;
    // Before Debian 13, the program is in /bin.
    let mut paths = programs.ancestors().take(3).map(|dir| dir.join("bin/busybox"));
    paths.find(|path| path.is_file()).ok_or_else(|| "the package busybox-static has no busybox".into())
}

// === impl Laptop ===

impl Laptop {
    /// Starts the engine with additional arguments for `dockerd`. The cluster must have been started with the
    /// `private_engines` option.
    pub async fn start(cluster: &Cluster, engine_args: &[String]) -> Outcome<Self> {
        let dir = tempfile::Builder::new().prefix("sl-").tempdir().map_err(|error| error.to_string())?;
        let host = cluster.nodes.len();
        let mut engine = PrivateEngine::new(host, dir.path().join("e")).with_args(engine_args);
        engine.up(cluster.network()).await?;
        Ok(Self { engine, namespace: cluster.network().namespace_path(host), timeout: COMMAND_TIMEOUT, dir })
    }

    /// Writes a file in the project directory.
    pub fn write(&self, name: &str, text: &str) -> Outcome<()> {
        self.create(name, |path| fs::write(path, text))
    }

    /// Writes a file that cannot be compressed.
    pub fn write_random(&self, name: &str, bytes: u64) -> Outcome<()> {
        self.create(name, |path| io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut File::create(path)?))
    }

    /// Copies a file into the project directory.
    pub fn copy(&self, from: &Path, name: &str) -> Outcome<()> {
        self.create(name, |path| fs::copy(from, path))
    }

    fn create<T>(&self, name: &str, write: impl FnOnce(&Path) -> io::Result<T>) -> Outcome<()> {
        let path = self.dir.path().join(name);
        let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| write(&path));
        written.map(drop).map_err(|error| format!("failed to write {name}: {error}"))
    }

    /// Runs a `docker` command that must succeed. Without `-H`, it uses the laptop's engine.
    pub async fn docker(&self, args: &str) -> Outcome<CommandOutput> {
        self.run(Path::new("docker"), args, 0).await
    }

    /// Runs a `swarmlite` command that must exit with `code`.
    pub async fn swarmlite(&self, node: &Node, args: &str, code: i32) -> Outcome<CommandOutput> {
        self.run(&node::binary(), &format!("-H {} {args}", node.host()), code).await
    }

    /// Runs a `swarmlite` command that must succeed. Also returns the number of bytes that the command sent to the
    /// node, including HTTP headers.
    pub async fn count_sent(&self, node: &Node, args: &str) -> Outcome<(CommandOutput, u64)> {
        let sent = watch::channel(Sent::default()).0;
        let output = self.run_through_relay(node::binary(), node.socket(), args, &sent).await?;
        let bytes = sent.borrow().bytes;
        Ok((output, bytes))
    }

    /// Runs a command that must succeed against a socket, and returns the number of its HTTP requests.
    pub async fn count_requests(&self, program: PathBuf, socket: PathBuf, args: &str) -> Outcome<usize> {
        let sent = watch::channel(Sent::default()).0;
        self.run_through_relay(program, socket, args, &sent).await?;
        Ok(sent.borrow().requests)
    }

    /// Runs a `swarmlite` command, and kills it once it has sent `bytes`.
    pub async fn kill_after_sending(&self, node: &Node, args: &str, bytes: u64) -> Outcome<()> {
        let (sent, mut progress) = watch::channel(Sent::default());
        tokio::select! {
            biased;
            _ = progress.wait_for(|total| total.bytes >= bytes) => Ok(()),
            output = self.run_through_relay(node::binary(), node.socket(), args, &sent) => Err(output?.report("it ended before it was killed")),
        }
    }

    async fn run_through_relay(
        &self,
        program: PathBuf,
        server: PathBuf,
        args: &str,
        sent: &watch::Sender<Sent>,
    ) -> Outcome<CommandOutput> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let socket = dir.path().join("relay.sock");
        let listener = UnixListener::bind(&socket).map_err(|error| error.to_string())?;
        let args = format!("-H unix://{} {args}", socket.display());
        let mut command = std::pin::pin!(self.run(&program, &args, 0));
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                output = &mut command => return output,
                accepted = listener.accept() => {
                    connections.push(relay(accepted.map_err(|error| error.to_string())?.0, server.clone(), sent));
                }
                // The command itself reports a broken connection.
                Some(_) = connections.next() => {}
            }
        }
    }

    async fn run(&self, program: &Path, args: &str, code: i32) -> Outcome<CommandOutput> {
        self.run_command(self.command(program, args), format!("{} {args}", program.display()), code).await
    }

    /// Returns a command that runs on the laptop.
    pub fn command(&self, program: &Path, args: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace.display())).arg("--").arg(program).args(args.split_whitespace());
        command.env("DOCKER_HOST", self.engine.address()).env("DOCKER_CONFIG", self.dir.path().join(".docker"));
        command.env_remove("DOCKER_CONTEXT").current_dir(self.dir.path());
        command
    }

    /// Runs a prepared command that must exit with `code`. Errors name it as `line`.
    pub async fn run_command(&self, command: Command, line: String, code: i32) -> Outcome<CommandOutput> {
        let output = CommandOutput::capture(command, line, None, self.timeout).await?;
        if output.code == code { Ok(output) } else { Err(output.report(&format!("expected exit code {code}"))) }
    }
}

/// Uses `skip_until`, which scans an uploaded image quickly, even in a debug build.
fn count_request_lines(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    loop {
        let rest = bytes;
        let Ok(length @ 1..) = io::BufRead::skip_until(&mut bytes, b'\n') else { return count };
        count += usize::from(rest[..length].ends_with(REQUEST_LINE_END));
    }
}

/// Forwards a connection until either side closes it, and adds the client's bytes and requests to `sent`.
async fn relay(client: UnixStream, socket: PathBuf, sent: &watch::Sender<Sent>) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_node, mut to_node) = UnixStream::connect(socket).await?.into_split();
    let requests = async {
        let mut buffer = vec![0_u8; 64 << 10];
        // A request line can span two reads.
        let mut unscanned: Vec<u8> = Vec::new();
        while let length @ 1.. = from_client.read(&mut buffer).await? {
            to_node.write_all(&buffer[..length]).await?;
            unscanned.extend(&buffer[..length]);
            let requests = count_request_lines(&unscanned);
            unscanned.drain(..unscanned.len().saturating_sub(REQUEST_LINE_END.len() - 1));
            sent.send_modify(|total| {
                total.bytes += length as u64;
                total.requests += requests;
            });
            // Yield, so that `kill_after_sending` sees the new total before more data is forwarded.
            tokio::task::yield_now().await;
        }
        Ok::<(), io::Error>(())
    };
    tokio::select! {
        biased;
        result = requests => result,
        result = tokio::io::copy(&mut from_node, &mut to_client) => result.map(drop),
    }
}
