//! A daemon's way to its data path.

use super::build_id;
use super::update::DesiredUpdate;
use super::wire::{FromDaemon, FromDataPath, Welcome};
use crate::driver::{AddressAllocator, DriverState};
use crate::{DesiredNetworks, FabricError, frames};
use futures::future::BoxFuture;
use ipnet::IpNet;
use seams::Tasks;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

/// For a data path that is there to say who it is.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// For a data path to be started and to answer.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// For a service manager to start it again, before the daemon does.
const SUPERVISOR_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// Between two starts, of which one has found another there that was about to end.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// Between two tries to reach it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// For a data path to end that nobody needs.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(10);
/// For the daemon to duplicate the DNS sockets of a data path that it replaces.
const STAND_IN_TIMEOUT: Duration = Duration::from_secs(10);
/// Answers that wait to be written.
const MAX_QUEUED_REPLIES: usize = 64;

/// Starts to answer DNS queries for the data path with this process id.
pub type StandIn = Box<dyn Fn(i32) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// Where the data path is, and how it is started.
pub struct DataPathLauncher {
    /// Its socket.
    pub socket: PathBuf,
    /// Starts it. One that finds another there ends.
    pub start: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
    /// Runs before a data path of another build is asked to exit.
    pub stand_in: StandIn,
}

/// What the data path says to a daemon, for as long as the daemon's tasks run.
#[derive(Debug)]
pub struct DataPathConnection {
    /// What the engine has.
    pub state: watch::Receiver<Arc<DriverState>>,
    /// Why the kernel is not as it should be; `None` while it is.
    pub last_error: watch::Receiver<Option<FabricError>>,
}

/// A connection, and who is at its other end.
type Handshake = (UnixStream, Welcome);

struct DataPathClient {
    launcher: DataPathLauncher,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    is_synced: watch::Receiver<bool>,
    allocator: Arc<dyn AddressAllocator>,
    state: watch::Sender<Arc<DriverState>>,
    last_error: watch::Sender<Option<FabricError>>,
    tasks: Tasks,
}

// === impl DataPathLauncher ===

impl DataPathLauncher {
    /// Connects to the data path, which is started where it is not there. From then on it is told what is `wanted`, and asks for
    /// `addresses`. One that was told already goes on with that until managers are `heard`, as a daemon that is started again remembers
    /// what was a moment before its end. Then it is started again, too, if it is another program's.
    ///
    /// # Errors
    /// Why this machine has none.
    pub async fn connect(
        self,
        desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
        is_synced: watch::Receiver<bool>,
        allocator: Arc<dyn AddressAllocator>,
        tasks: &Tasks,
    ) -> Result<DataPathConnection, String> {
        let handshake = self.connect_or_start(false).await?;
        let (state, last_error) = (watch::Sender::default(), watch::Sender::new(None));
        let connection = DataPathConnection { state: state.subscribe(), last_error: last_error.subscribe() };
        let client =
            DataPathClient { launcher: self, desired, is_synced, allocator, state, last_error, tasks: tasks.clone() };
        tasks.spawn("data path followed", client.run(handshake));
        Ok(connection)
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
                "cannot share the data path's DNS sockets, which requires Linux 5.6 and ptrace permission; lookups in \
                 containers may fail briefly while it is replaced"
            );
        }
    }

    /// A connection. Where others may start it, they come first.
    async fn connect_or_start(&self, is_supervised: bool) -> Result<Handshake, String> {
        let since = Instant::now();
        let (mut start_at, mut is_started) = (since + SUPERVISOR_GRACE_PERIOD, false);
        loop {
            let reason = match timeout(WELCOME_TIMEOUT, read_welcome(&self.socket)).await {
                Ok(Ok((_, Welcome { unavailable: Some(reason), .. }))) => return Err(reason),
                Ok(Ok(handshake)) => return Ok(handshake),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it says nothing".to_owned(),
            };
            if since.elapsed() >= START_TIMEOUT {
                return Err(format!("its data path does not answer at {}: {reason}", self.socket.display()));
            }
            // An exiting data path closes its connections before it removes its socket. Tunnels are down from then on.
            let is_gone = !is_supervised && !is_started && !self.socket.exists();
            if is_gone || Instant::now() >= start_at {
                (self.start)().map_err(|error| format!("its data path cannot be started: {error}"))?;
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
        _ => Err(io::Error::other("it does not say who it is")),
    }
}

/// Has a data path that no daemon uses forget all that managers have told. It takes that back and ends, unless containers are still on
/// its networks; `false` then.
pub async fn retire(socket: &Path) -> io::Result<bool> {
    let mut stream = match timeout(WELCOME_TIMEOUT, read_welcome(socket)).await {
        Ok(Ok((stream, _))) => stream,
        // None was there.
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            return Ok(true);
        }
        Ok(Err(error)) => return Err(error),
        Err(_) => return Err(ErrorKind::TimedOut.into()),
    };
    frames::write(&mut stream, &FromDaemon::Update(Box::new(DesiredUpdate::between(&empty_state(), &empty_state()))))
        .await?;
    drop(stream);
    let since = Instant::now();
    while socket.exists() && since.elapsed() < RETIRE_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    Ok(!socket.exists())
}

/// What a data path has heard from a daemon that has said nothing yet.
pub(super) fn empty_state() -> DesiredNetworks {
    DesiredNetworks::empty(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0)
}

// === impl DataPathClient ===

impl DataPathClient {
    async fn run(mut self, mut handshake: Handshake) {
        let mut may_be_replaced = true;
        loop {
            let (stream, welcome) = handshake;
            let replaces = may_be_replaced && welcome.build != build_id();
            let (has_state, is_supervised) = (welcome.has_state, welcome.is_supervised);
            if let Err(error) = self.run_session(stream, has_state, replaces).await {
                match replaces {
                    true => tracing::info!("this node's networks go on with the daemon's program"),
                    false => {
                        tracing::warn!(%error, "the data path of this node's networks is gone; it is started again")
                    }
                }
            }
            // Two daemons of different programs on one machine would do it by turns.
            may_be_replaced = false;
            handshake = loop {
                match self.launcher.connect_or_start(is_supervised).await {
                    Ok(handshake) => break handshake,
                    Err(reason) => {
                        tracing::warn!(reason, "this node's networks are not looked after");
                        self.last_error.send_replace(Some(FabricError::new("look after this node's networks", reason)));
                        sleep(RESTART_DELAY).await;
                    }
                }
            };
        }
    }

    async fn run_session(&mut self, stream: UnixStream, has_state: bool, replaces: bool) -> io::Result<()> {
        let (reader, writer) = stream.into_split();
        let (reply_sender, replies) = mpsc::channel(MAX_QUEUED_REPLIES);
        let mut desired = self.desired.clone();
        desired.mark_changed();
        let sender =
            UpdateSender { desired, is_synced: self.is_synced.clone(), replies, waits_for_sync: has_state, replaces };
        tokio::select! {
            biased;
            result = self.receive(reader, reply_sender) => result,
            result = sender.run(writer, &self.launcher) => result,
        }
    }

    async fn receive(
        &self,
        mut reader: OwnedReadHalf,
        reply_sender: mpsc::Sender<(u64, Result<IpNet, String>)>,
    ) -> io::Result<()> {
        loop {
            match frames::read(&mut reader).await? {
                FromDataPath::Welcome(..) => {}
                FromDataPath::State(state) => drop(self.state.send_replace(state)),
                FromDataPath::LastError(last_error) => drop(self.last_error.send_replace(last_error)),
                FromDataPath::AddressRequest(number, address_request) => {
                    let (allocator, reply_sender) = (Arc::clone(&self.allocator), reply_sender.clone());
                    self.tasks.spawn("an address wished for", async move {
                        let result = allocator.allocate(address_request).await;
                        // The data path may be gone.
                        let _closed = reply_sender.send((number, result)).await;
                    });
                }
            }
        }
    }
}

/// What a daemon has to say over a connection.
struct UpdateSender {
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    is_synced: watch::Receiver<bool>,
    replies: mpsc::Receiver<(u64, Result<IpNet, String>)>,
    /// Nothing is told before managers are heard.
    waits_for_sync: bool,
    /// What would be told is told to a new data path.
    replaces: bool,
}

// === impl UpdateSender ===

impl UpdateSender {
    /// Tells what is new of what is wanted, and answers.
    async fn run(mut self, mut writer: OwnedWriteHalf, launcher: &DataPathLauncher) -> io::Result<()> {
        let (mut sent, mut is_ending) = (Arc::new(empty_state()), false);
        loop {
            let message = tokio::select! {
                biased;
                Some((number, result)) = self.replies.recv() => FromDaemon::AddressReply(number, result),
                () = wait_until_synced(&mut self.is_synced), if self.waits_for_sync => {
                    self.waits_for_sync = false;
                    continue;
                }
                Ok(()) = self.desired.changed(), if !self.waits_for_sync && !is_ending => {
                    let Some(now) = self.desired.borrow_and_update().clone() else { continue };
                    is_ending = self.replaces;
                    if is_ending {
                        launcher.prepare_replacement(writer.as_ref()).await;
                        // It answers those who wait, and ends.
                        FromDaemon::Exit
                    } else {
                        let update = DesiredUpdate::between(&sent, &now);
                        sent = now;
                        FromDaemon::Update(Box::new(update))
                    }
                }
                else => return Ok(()),
            };
            frames::write(&mut writer, &message).await?;
        }
    }
}

/// Waits until managers have spoken.
async fn wait_until_synced(is_synced: &mut watch::Receiver<bool>) {
    if is_synced.wait_for(|is_synced| *is_synced).await.is_err() {
        // They never do to a daemon that stops.
        std::future::pending().await
    }
}
