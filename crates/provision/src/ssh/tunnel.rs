//! The client end of the SSH tunnel to a remote daemon. One `ssh` process runs `swarmlite dial-stdio` on the remote
//! host, and carries each of the CLI's connections as an HTTP/2 stream.

use super::channel::{FRAME_BYTES, Reader, STREAM_WINDOW_BYTES, TUNNEL_WINDOW_BYTES, Writer, enlarge_pipe};
use super::destination::Destination;
use super::error::{SshError, last_line};
use super::process::{CONNECT_TIMEOUT, EarlyExit, SshProcess, read_tail};
use super::relay::{EXIT_DENIED, EXIT_NO_LEADER, EXIT_UNAVAILABLE};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use h2::client::{Connection, SendRequest};
use seams::{BoxStream, Stream, Tasks};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::Mutex;

/// The SSH connect timeout that applies when there is another manager to fall back to.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a manager has for a login before the next one is tried at the same time.
const HEAD_START: Duration = Duration::from_millis(700);
/// The shell's exit code for a program that does not exist.
const EXIT_NOT_FOUND: i32 = 127;

/// A tunnel to the first available daemon of a list. It opens on first use, and again after it has been lost.
///
/// It chooses the daemon before a request is sent and never repeats a request, so no write is applied twice.
pub struct Tunnel {
    first: Destination,
    fallbacks: Vec<Destination>,
    /// If set, a manager of any other swarm counts as unavailable.
    swarm_id: Option<String>,
    tasks: Tasks,
    /// Receives the messages of a slow login, and the reason for trying another manager.
    warn: fn(&str),
    /// `None` before the first use. If the first login fails, its error is kept and returned for all later requests, so
    /// that a refused login is not repeated.
    state: Mutex<Option<Result<Link, SshError>>>,
    /// The destination that was reached last.
    current: parking_lot::Mutex<Destination>,
}

/// Opens streams on an HTTP/2 connection.
type Link = SendRequest<Bytes>;

/// A failed attempt to open the tunnel.
struct DialError {
    error: SshError,
    /// Whether the manager was only slow or had no leader. Such a manager is tried again if all others fail.
    is_degraded: bool,
}

impl From<SshError> for DialError {
    fn from(error: SshError) -> DialError {
        DialError { error, is_degraded: false }
    }
}

// === impl Tunnel ===

impl Tunnel {
    /// Creates a tunnel that is not open yet. Stopping `tasks` closes it.
    pub fn new(
        first: Destination,
        fallbacks: Vec<Destination>,
        swarm_id: Option<String>,
        tasks: Tasks,
        warn: fn(&str),
    ) -> Tunnel {
        Tunnel { current: first.clone().into(), first, fallbacks, swarm_id, tasks, warn, state: Mutex::new(None) }
    }

    /// Returns the destination that was reached most recently, or `first` if the tunnel has never been open.
    pub fn destination(&self) -> Destination {
        self.current.lock().clone()
    }

    /// Logs in, unless the tunnel is open already.
    pub async fn open(&self) -> Result<(), SshError> {
        self.link().await.map(drop)
    }

    /// Opens a connection to the daemon.
    pub async fn connect(&self) -> Result<BoxStream, SshError> {
        open_stream(self.link().await?).map_err(|error| lost(&self.destination(), &error))
    }

    async fn link(&self) -> Result<Link, SshError> {
        let mut state = self.state.lock().await;
        if let Some(known) = state.clone()
            && let Ok(link) = known?.ready().await
        {
            return Ok(link);
        }
        let result = self.dial_first_available().await;
        if result.is_ok() || state.is_none() {
            *state = Some(result.clone());
        }
        result
    }

    /// Tries each manager in order, and then retries the managers that were slow or had no leader.
    async fn dial_first_available(&self) -> Result<Link, SshError> {
        let mut remaining: VecDeque<_> = self.fallbacks.iter().map(|fallback| (fallback, false)).collect();
        let (mut destination, mut is_retry) = (&self.first, false);
        loop {
            let is_strict = !is_retry && !remaining.is_empty();
            let others = Vec::from_iter(remaining.iter().filter(|(_, is_retry)| !is_retry).map(|(other, _)| *other));
            let dialed = tokio::select! {
                biased;
                dialed = self.dial(destination, is_strict, &[]) => dialed,
                link = self.overtake(destination, &others) => Ok(link),
            };
            let DialError { error, is_degraded } = match dialed {
                Ok(link) => return Ok(link),
                Err(failure) => failure,
            };
            if is_strict && is_degraded {
                remaining.push_back((destination, true));
            }
            let Some(next) = remaining.pop_front() else { return Err(error) };
            (destination, is_retry) = next;
            (self.warn)(&format!("WARNING: {error}. Trying {destination}."));
        }
    }

    /// Returns the first of the `others` that answers, so that no command waits for the timeout of a dead manager. These
    /// logins ask no questions, because the one to `slow` may be doing that. If they all fail, this never returns.
    async fn overtake(&self, slow: &Destination, others: &[&Destination]) -> Link {
        let mut attempts = FuturesUnordered::new();
        for (&other, turn) in others.iter().zip(1_u32..) {
            attempts.push(async move {
                tokio::time::sleep(HEAD_START * turn).await;
                self.dial(other, true, &["BatchMode=yes"]).await
            });
        }
        while let Some(dialed) = attempts.next().await {
            if let Ok(link) = dialed {
                (self.warn)(&format!("WARNING: {slow} has not answered yet. Using {}.", self.destination()));
                return link;
            }
        }
        std::future::pending().await
    }

    /// Logs in with these further `ssh` options. If `is_strict`, the host must respond quickly, and its daemon must be a
    /// manager with a leader.
    async fn dial(&self, destination: &Destination, is_strict: bool, options: &[&str]) -> Result<Link, DialError> {
        let timeout = if is_strict { FAILOVER_TIMEOUT } else { CONNECT_TIMEOUT };
        let (timeout, host) =
            (format!("ConnectTimeout={}", timeout.as_secs()), format!("unix://{}", destination.socket()));
        let mut words = vec!["swarmlite", "-H", &host, "dial-stdio"];
        words.extend(is_strict.then_some("--require-manager"));
        words.extend(self.swarm_id.iter().flat_map(|id| ["--swarm-id", id]));
        // This `ssh` process is killed when the CLI exits. `ControlMaster=no` keeps the user's other SSH sessions from
        // sharing its connection and being closed with it.
        let mut process = SshProcess::spawn(destination, &[&[&timeout, "ControlMaster=no"], options].concat(), &words)?;
        let mut ready = process.wait_ready(self.warn).await;
        if ready.as_ref().is_err_and(|exit| exit.code == Some(EXIT_DENIED.into())) {
            // `ssh` may have reused a login from before the user was added to the socket's group. Force a new login.
            process = SshProcess::spawn(destination, &[&[&timeout, "ControlPath=none"], options].concat(), &words)?;
            ready = process.wait_ready(self.warn).await;
        }
        ready.map_err(|exit| DialError { error: explain(destination, &exit), is_degraded: is_degraded(&exit) })?;
        let SshProcess { child, stdin, stdout, stderr } = process;
        enlarge_pipe(&stdin);
        enlarge_pipe(stdout.get_ref());
        let (link, connection) =
            handshake(tokio::io::join(stdout, stdin)).await.map_err(|error| lost(destination, &error))?;
        self.tasks.spawn("ssh errors", async move { read_tail(stderr, &mut Vec::new()).await });
        self.tasks.spawn("ssh tunnel", async move {
            // An error can be ignored here, because the pending requests also receive it.
            let _ = connection.await;
            drop(child);
        });
        *self.current.lock() = destination.clone();
        Ok(link)
    }
}

async fn handshake<T: Stream>(transport: T) -> Result<(Link, Connection<T, Bytes>), h2::Error> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(STREAM_WINDOW_BYTES).initial_connection_window_size(TUNNEL_WINDOW_BYTES);
    builder.max_frame_size(FRAME_BYTES);
    builder.handshake(transport).await
}

fn open_stream(mut link: Link) -> Result<BoxStream, h2::Error> {
    let mut request = http::Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = http::Uri::from_static("http://swarmlite/");
    let (response, body) = link.send_request(request, false)?;
    Ok(Box::new(tokio::io::join(Reader::Waiting(response), Writer(body))))
}

fn lost(destination: &Destination, error: &h2::Error) -> SshError {
    SshError::new(destination, format!("the connection was lost ({error}); run the command again"))
}

/// Returns whether the manager has no leader or is slow to reach. `ConnectTimeout` includes the time spent in a jump
/// host or a proxy command. If one of them is too slow, `ssh` reports a timeout during the banner exchange.
fn is_degraded(exit: &EarlyExit) -> bool {
    exit.code == Some(EXIT_NO_LEADER.into()) || exit.stderr.contains("timed out during banner exchange")
}

/// Explains why `dial-stdio` did not start.
fn explain(destination: &Destination, exit: &EarlyExit) -> SshError {
    let (login, socket) = (destination.login_command(), destination.socket());
    let reason = match exit.code {
        // A granted key gets here if sshd runs another command. Access to the socket would make it an administrator.
        Some(code) if destination.is_for_granted_keys() && [EXIT_NOT_FOUND, EXIT_DENIED.into()].contains(&code) => {
            return exit.to_error(destination);
        }
        Some(EXIT_NOT_FOUND) => format!(
            "`swarmlite` is not in the SSH user's PATH; to install it and make the machine a swarm node, run \
             `swarmlite node add {destination}`"
        ),
        Some(code) if code == i32::from(EXIT_DENIED) => format!(
            "the user has no permission to use {socket}; run `usermod -aG swarmlite USER` as root on that machine"
        ),
        Some(code) if code == i32::from(EXIT_UNAVAILABLE) || code == i32::from(EXIT_NO_LEADER) => {
            format!("{}; check `swarmlite info` and `journalctl -u swarmlite` there", last_line(&exit.stderr))
        }
        _ if exit.stderr.contains("unknown command") && exit.stderr.contains("dial-stdio") => format!(
            "its Swarmlite release does not support ssh://; upgrade it, or run the command there with \
             `{login} swarmlite COMMAND`"
        ),
        _ => return exit.to_error(destination),
    };
    SshError::after_login(destination, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssh::relay::serve;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{UnixListener, UnixStream};

    #[tokio::test]
    async fn streams_are_independent_support_half_close_and_outlive_the_leader() {
        let (directory, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
        let socket = directory.path().join("s");
        let listener = UnixListener::bind(&socket).unwrap();
        let ((near, far), relays) = (tokio::io::duplex(64 << 10), tasks.clone());
        let (lose_leader, leader_lost) = tokio::sync::oneshot::channel::<()>();
        tasks.spawn("dial-stdio", async move {
            let socket = socket.as_path();
            let connect = || async move { Ok(Box::new(UnixStream::connect(socket).await.unwrap()) as BoxStream) };
            drop(serve(far, connect, &relays, async { drop(leader_lost.await) }).await)
        });
        let (link, connection) = handshake(near).await.unwrap();
        tasks.spawn("tunnel", async move { drop(connection.await) });
        let open = async || {
            let stream = open_stream(link.clone().ready().await.unwrap()).unwrap();
            (stream, listener.accept().await.unwrap().0)
        };
        let (idle, mut idle_daemon) = open().await;
        let (mut stream, mut daemon) = open().await;

        // Without a leader, the link becomes unusable, so the next request chooses a manager again.
        drop(lose_leader);
        let closed = async {
            while link.clone().ready().await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), closed).await.expect("the link closes");

        // Send more than one flow-control window, then half-close. The daemon echoes the data only after EOF.
        let sent = vec![7; STREAM_WINDOW_BYTES as usize + 1];
        let mut received = Vec::new();
        let cli = async {
            stream.write_all(&sent).await.unwrap();
            stream.shutdown().await.unwrap();
            stream.read_to_end(&mut received).await.unwrap();
        };
        let echo = async move {
            let mut input = Vec::new();
            daemon.read_to_end(&mut input).await.unwrap();
            daemon.write_all(&input).await.unwrap();
        };
        tokio::join!(cli, echo);
        assert!(received == sent, "received {} bytes", received.len());

        drop(idle);
        assert_eq!(idle_daemon.read(&mut [0]).await.unwrap(), 0);
        tasks.stop();
    }

    #[test]
    fn remote_failures_say_what_to_do() {
        for (code, stderr, expected) in [
            (127, "sh: swarmlite: not found", "node add ann@one"),
            (77, "permission denied", "usermod -aG swarmlite"),
            (69, "Welcome\nit is not an active manager\n", "ann@one: it is not an active manager;"),
            (1, "swarmlite: unknown command: swarmlite dial-stdio", "`ssh ann@one swarmlite COMMAND`"),
            (75, "it has no contact with a leader", "ann@one: it has no contact with a leader;"),
            (142, "", "ended early (Log in as bob)"),
            (1, "Banner\n", "ended early (Log in as bob; Banner)"),
        ] {
            let stdout = "Log in as bob.\n".to_owned();
            let exit = EarlyExit { code: Some(code), stdout, stderr: stderr.into(), is_aborted: false };
            assert_eq!(is_degraded(&exit), code == 75);
            let error = explain(&"ann@one".parse().unwrap(), &exit);
            assert!(error.to_string().contains(expected), "{error}");
            let granted = explain(&"swarmlite-ssh@one".parse().unwrap(), &exit).to_string();
            assert!(!granted.contains("usermod") && !granted.contains("node add"), "{granted}");
        }
    }
}
