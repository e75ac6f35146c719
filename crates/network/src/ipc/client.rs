//! The daemon's side of the connection to the data path process. That process (the data path, for short) runs the
//! node's networks and outlives the daemon.

use super::build_id;
use super::update::DesiredUpdate;
use super::wire::{FromDaemon, FromDataPath, Query, Welcome};
use crate::driver::{AddressAllocator, DriverState};
use crate::{DesiredNetworks, FabricError, frames};
use futures::future::BoxFuture;
use ipnet::IpNet;
use model::{EncryptionStage, PeerPath};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

/// The timeout for a running data path to send its welcome message.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a data path to start and respond.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the service manager gets to restart the data path before the daemon starts it.
const SUPERVISOR_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// The grace period after a replacement, when a restart is certain and the daemon answers DNS queries meanwhile. If the
/// daemon started the process first, it would run outside its own unit until the next boot.
const REPLACEMENT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The delay between two attempts to start the data path. An attempt may have to be repeated, because a new process
/// exits if the previous one is still running.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// The interval between connection attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout for a data path to exit after [`retire`] has sent it an empty state.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for duplicating the DNS sockets of a data path that is being replaced.
const STAND_IN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of address replies that wait to be written.
const MAX_QUEUED_REPLIES: usize = 64;
/// The maximum number of path checks that wait to be written.
const MAX_QUEUED_CHECKS: usize = 16;
/// The timeout for a path check. The data path itself waits at most 2 s for its peers.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of endpoints in one message, which bounds the buffers of both processes.
const MAX_ENDPOINTS_PER_PART: usize = 256;

/// A callback that keeps DNS working while the data path process is replaced. It takes the old process's PID, and
/// starts serving queries on that process's sockets.
pub type StandIn = Box<dyn Fn(i32) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// The location of the data path process, and how to start it.
pub struct DataPathLauncher {
    /// The path of its Unix socket.
    pub socket: PathBuf,
    /// Starts the process, which exits if another one is already running.
    pub start: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
    /// Takes over DNS during an upgrade. The daemon calls this just before it tells the old data path to exit.
    pub stand_in: StandIn,
}

/// The updates that a daemon receives from the data path. They stop when the task group passed to `connect` stops.
#[derive(Debug)]
pub struct DataPathConnection {
    /// The engine's networks and endpoints.
    pub state: watch::Receiver<Arc<DriverState>>,
    /// The error of the last reconciliation, or `None` after a success.
    pub last_error: watch::Receiver<Option<FabricError>>,
    /// The encryption stage that the data path has applied.
    pub encryption: watch::Receiver<EncryptionStage>,
    /// The handle for path checks.
    pub paths: PathChecker,
}

/// A handle that asks the data path to probe the encrypted paths to other nodes.
#[derive(Debug, Clone)]
pub struct PathChecker(mpsc::Sender<PathCheck>);

/// The channel for the result of a path check.
type PathsReply = oneshot::Sender<BTreeMap<IpAddr, PeerPath>>;
/// The peers to probe, and the channel for the result.
type PathCheck = (Vec<IpAddr>, PathsReply);
/// The path checks that were sent on a connection and have no reply yet, by number.
type SentChecks = Mutex<BTreeMap<u64, PathsReply>>;

/// A connection and the data path's welcome message.
type Handshake = (UnixStream, Welcome);

struct DataPathClient {
    launcher: DataPathLauncher,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    is_synced: watch::Receiver<bool>,
    allocator: Arc<dyn AddressAllocator>,
    state: watch::Sender<Arc<DriverState>>,
    last_error: watch::Sender<Option<FabricError>>,
    encryption: watch::Sender<EncryptionStage>,
    tasks: Tasks,
}

// === impl PathChecker ===

impl PathChecker {
    /// Probes the peers with these data path addresses, and returns those that replied. Returns `None` if the data path
    /// is unreachable or about to be replaced.
    pub async fn check_paths(&self, peers: Vec<IpAddr>) -> Option<BTreeMap<IpAddr, PeerPath>> {
        let (reply, paths) = oneshot::channel();
        self.0.try_send((peers, reply)).ok()?;
        timeout(CHECK_TIMEOUT, paths).await.ok()?.ok()
    }
}

// === impl DataPathLauncher ===

impl DataPathLauncher {
    /// Connects to the data path, starting it if needed. A background task then sends `desired` to the data path and
    /// serves address requests with `allocator`.
    ///
    /// A restarted daemon's stored state may be stale. So if the data path already has a desired state, the daemon
    /// waits until `is_synced` reports contact with a manager. Only then does the daemon send updates, or replace a
    /// data path that runs a different build.
    ///
    /// # Errors
    /// Returns the reason why this host has no working data path.
    pub fn connect(
        self,
        desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
        is_synced: watch::Receiver<bool>,
        allocator: Arc<dyn AddressAllocator>,
        tasks: &Tasks,
    ) -> BoxFuture<'_, Result<DataPathConnection, String>> {
        Box::pin(async move {
            let handshake = self.connect_or_start(false, false).await?;
            let (state, last_error) = (watch::Sender::default(), watch::Sender::new(None));
            let encryption = watch::Sender::new(handshake.1.encryption.unwrap_or_default());
            let (check_sender, checks) = mpsc::channel(MAX_QUEUED_CHECKS);
            let connection = DataPathConnection {
                state: state.subscribe(),
                last_error: last_error.subscribe(),
                encryption: encryption.subscribe(),
                paths: PathChecker(check_sender),
            };
            let client = DataPathClient {
                launcher: self,
                desired,
                is_synced,
                allocator,
                state,
                last_error,
                encryption,
                tasks: tasks.clone(),
            };
            tasks.spawn("data path client", client.run(handshake, checks));
            Ok(connection)
        })
    }

    /// Keeps DNS available while the data path is replaced. A failure does not prevent the upgrade.
    async fn prepare_replacement(&self, data_path: &UnixStream) {
        let stand_in = async {
            let pid = data_path.peer_cred()?.pid().ok_or(ErrorKind::NotFound)?;
            timeout(STAND_IN_TIMEOUT, (self.stand_in)(pid)).await?
        };
        if let Err(error) = stand_in.await {
            tracing::warn!(
                %error,
                "DNS lookups in containers may fail briefly while the data path process restarts: the daemon failed \
                 to take over its DNS sockets (this requires Linux 5.6 or later and ptrace permission)"
            );
        }
    }

    /// Connects to the data path, and starts it if needed. A service manager gets the first chance to start it.
    async fn connect_or_start(&self, is_supervised: bool, is_replaced: bool) -> Result<Handshake, String> {
        let since = Instant::now();
        let grace = if is_supervised && is_replaced { REPLACEMENT_GRACE_PERIOD } else { SUPERVISOR_GRACE_PERIOD };
        let (mut start_at, mut is_started) = (since + grace, false);
        loop {
            let reason = match timeout(WELCOME_TIMEOUT, read_welcome(&self.socket)).await {
                Ok(Ok((_, Welcome { unavailable: Some(reason), .. }))) => return Err(reason),
                Ok(Ok(handshake)) => return Ok(handshake),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the connection handshake timed out".to_owned(),
            };
            if since.elapsed() >= START_TIMEOUT {
                let socket = self.socket.display();
                return Err(format!(
                    "cannot connect to the automatically started `swarmlite data-path` process at {socket}: {reason}"
                ));
            }
            // An exiting data path closes its connections first, and removes its socket once its tunnels are down. If
            // the socket is gone and no service manager will restart the process, start it without delay.
            let is_gone = !is_supervised && !is_started && !self.socket.exists();
            if is_gone || Instant::now() >= start_at {
                (self.start)().map_err(|error| format!("failed to run `swarmlite data-path`: {error}"))?;
                (start_at, is_started) = (Instant::now() + RESTART_DELAY, true);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn read_welcome(socket: &Path) -> io::Result<Handshake> {
    let mut stream = UnixStream::connect(socket).await?;
    match frames::read(&mut stream).await? {
        FromDataPath::Welcome(welcome) => Ok((stream, welcome)),
        _ => Err(io::Error::other("it sent an unexpected message during the connection handshake")),
    }
}

/// Shuts down a data path that no daemon uses. This sends an empty desired state, which makes the process remove its
/// networks and exit. Returns `false` if the process keeps running because containers are still attached.
pub async fn retire(socket: &Path) -> io::Result<bool> {
    let mut stream = match timeout(WELCOME_TIMEOUT, read_welcome(socket)).await {
        Ok(Ok((stream, _))) => stream,
        // No data path is running.
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            return Ok(true);
        }
        Ok(Err(error)) => return Err(error),
        Err(_) => return Err(ErrorKind::TimedOut.into()),
    };
    let update = DesiredUpdate::without_endpoints(&empty_state(), &empty_state());
    frames::write(&mut stream, &FromDaemon::Update(Box::new(update))).await?;
    // Close only the sending side. After a full close, the data path would fail to write its status, and would drop the
    // connection without reading the update.
    tokio::io::AsyncWriteExt::shutdown(&mut stream).await?;
    let since = Instant::now();
    while socket.exists() && since.elapsed() < RETIRE_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    Ok(!socket.exists())
}

/// Returns an empty desired state. The first update on each connection is a diff against this state.
pub(super) fn empty_state() -> DesiredNetworks {
    DesiredNetworks::empty(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0)
}

// === impl DataPathClient ===

impl DataPathClient {
    async fn run(self, mut handshake: Handshake, mut checks: mpsc::Receiver<PathCheck>) {
        let mut may_be_replaced = true;
        loop {
            let (stream, welcome) = handshake;
            let replaces = may_be_replaced && welcome.build != build_id();
            if let Err(error) = self.run_session(stream, &welcome, replaces, &mut checks).await {
                match replaces {
                    true => tracing::info!("restarting the data path process: its build differs from the daemon's"),
                    false => {
                        tracing::warn!(
                            %error,
                            "lost the connection to the network data path process; reconnecting or restarting it"
                        )
                    }
                }
            }
            // Replace the data path process only once. Otherwise, two daemons with different builds on one host would
            // keep replacing each other's data path forever.
            may_be_replaced = false;
            handshake = loop {
                match self.launcher.connect_or_start(welcome.is_supervised, replaces).await {
                    Ok(handshake) => break handshake,
                    Err(reason) => {
                        tracing::warn!(why = reason, "the network data path process is unavailable; retrying");
                        self.last_error.send_replace(Some(FabricError::new("manage this node's networks", reason)));
                        sleep(RESTART_DELAY).await;
                    }
                }
            };
        }
    }

    async fn run_session(
        &self,
        stream: UnixStream,
        welcome: &Welcome,
        replaces: bool,
        checks: &mut mpsc::Receiver<PathCheck>,
    ) -> io::Result<()> {
        seams::send_if_changed(&self.encryption, welcome.encryption.unwrap_or_default());
        let sent_checks = SentChecks::default();
        let (reader, writer) = stream.into_split();
        let (reply_sender, replies) = mpsc::channel(MAX_QUEUED_REPLIES);
        let mut desired = self.desired.clone();
        desired.mark_changed();
        let sender = UpdateSender {
            desired,
            is_synced: self.is_synced.clone(),
            replies,
            waits_for_sync: welcome.has_state,
            replaces,
        };
        tokio::select! {
            biased;
            result = self.receive(reader, reply_sender, &sent_checks) => result,
            result = sender.run(writer, &self.launcher, checks, &sent_checks) => result,
        }
    }

    async fn receive(
        &self,
        mut reader: OwnedReadHalf,
        reply_sender: mpsc::Sender<(u64, Result<IpNet, String>)>,
        sent_checks: &SentChecks,
    ) -> io::Result<()> {
        loop {
            match frames::read(&mut reader).await? {
                FromDataPath::Welcome(..) => {}
                FromDataPath::State(state) => drop(self.state.send_replace(state)),
                FromDataPath::LastError(last_error) => drop(self.last_error.send_replace(last_error)),
                FromDataPath::Encryption(stage) => _ = seams::send_if_changed(&self.encryption, stage),
                FromDataPath::Paths(number, paths) => {
                    if let Some(reply) = sent_checks.lock().remove(&number) {
                        // The requester may have timed out.
                        let _closed = reply.send(paths);
                    }
                }
                FromDataPath::AddressRequest(number, address_request) => {
                    let (allocator, reply_sender) = (Arc::clone(&self.allocator), reply_sender.clone());
                    self.tasks.spawn("address allocation", async move {
                        let result = allocator.allocate(address_request).await;
                        // The data path may have disconnected.
                        let _closed = reply_sender.send((number, result)).await;
                    });
                }
            }
        }
    }
}

/// Sends a daemon's messages over one connection.
struct UpdateSender {
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    is_synced: watch::Receiver<bool>,
    replies: mpsc::Receiver<(u64, Result<IpNet, String>)>,
    /// Whether updates are withheld until the daemon has synced with a manager.
    waits_for_sync: bool,
    /// Whether the data path must be replaced. If true, `Exit` is sent instead of the next update.
    replaces: bool,
}

// === impl UpdateSender ===

impl UpdateSender {
    /// Sends changes of the desired state, replies to address requests, and path checks.
    async fn run(
        mut self,
        mut writer: OwnedWriteHalf,
        launcher: &DataPathLauncher,
        checks: &mut mpsc::Receiver<PathCheck>,
        sent_checks: &SentChecks,
    ) -> io::Result<()> {
        let (mut sent, mut is_ending, mut check_number) = (Arc::new(empty_state()), false, 0);
        if !self.replaces {
            frames::write(&mut writer, &FromDaemon::Query(Query::FollowEncryption)).await?;
        }
        loop {
            let message = tokio::select! {
                biased;
                Some((number, result)) = self.replies.recv() => FromDaemon::AddressReply(number, result),
                Some((peers, reply)) = checks.recv() => {
                    if self.replaces || reply.is_closed() {
                        continue;
                    }
                    check_number += 1;
                    sent_checks.lock().insert(check_number, reply);
                    FromDaemon::Query(Query::CheckPaths(check_number, peers))
                }
                () = wait_until_synced(&mut self.is_synced), if self.waits_for_sync => {
                    self.waits_for_sync = false;
                    continue;
                }
                Ok(()) = self.desired.changed(), if !self.waits_for_sync && !is_ending => {
                    let Some(now) = self.desired.borrow_and_update().clone() else { continue };
                    is_ending = self.replaces;
                    if is_ending {
                        launcher.prepare_replacement(writer.as_ref()).await;
                        // The data path finishes its pending requests and exits.
                        FromDaemon::Exit
                    } else {
                        let parts = DesiredUpdate::parts(&sent, &now, MAX_ENDPOINTS_PER_PART);
                        sent = now;
                        for part in parts {
                            frames::write(&mut writer, &FromDaemon::Update(Box::new(part))).await?;
                        }
                        continue;
                    }
                }
                else => return Ok(()),
            };
            frames::write(&mut writer, &message).await?;
        }
    }
}

/// Waits until the daemon has received its state from a manager.
async fn wait_until_synced(is_synced: &mut watch::Receiver<bool>) {
    if is_synced.wait_for(|is_synced| *is_synced).await.is_err() {
        // The daemon is stopping and will never sync.
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn service_manager_gets_time_to_restart_a_replaced_process() {
        let dir = tempfile::TempDir::new().unwrap();
        let launcher = DataPathLauncher {
            socket: dir.path().join("missing"),
            start: Box::new(|| Err(ErrorKind::NotFound.into())),
            stand_in: Box::new(|_| Box::pin(async { Ok(()) })),
        };
        for (is_supervised, is_replaced, seconds) in [(true, true, 10), (true, false, 0), (false, true, 0)] {
            let since = Instant::now();
            let error = launcher.connect_or_start(is_supervised, is_replaced).await.err().unwrap();
            assert!(error.starts_with("failed to run `swarmlite data-path`"), "{error}");
            assert_eq!(since.elapsed().as_secs(), seconds);
        }
    }
}
