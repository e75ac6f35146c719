//! The server through which daemons control the data path process, which runs a host's networks. Each daemon sends its
//! node's desired networks and allocates container addresses on request. A host has several daemons only if several
//! nodes share it.

use super::build_id;
use super::client::empty_state;
use super::wire::{FromDaemon, FromDataPath, Query, Welcome};
use crate::driver::{AddressAllocator, DriverState, NO_DAEMON};
use crate::{DesiredNetworks, FabricError, frames};
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipnet::IpNet;
use model::{AddressRequest, EncryptionStage, EndpointRecord, PeerPath};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// How long an address request waits for a daemon, which may be restarting. This is shorter than the engine's own
/// 30-second timeout for the request.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(25);
/// The maximum number of address requests that wait to be sent to a daemon, and of its queries that wait to be handled.
const MAX_QUEUED_REQUESTS: usize = 64;

/// An address request and the channel for its reply.
type PendingRequest = (AddressRequest, oneshot::Sender<Result<IpNet, String>>);

/// A callback that probes the encrypted paths to peers. See [`crate::DataPath::check_paths`].
pub type CheckPaths = Arc<dyn Fn(Vec<IpAddr>) -> BoxFuture<'static, BTreeMap<IpAddr, PeerPath>> + Send + Sync>;

/// The connected daemons of this host's nodes.
pub struct DaemonSessions {
    /// The build ID of this process at startup.
    build: String,
    /// The sessions in the order in which they connected.
    sessions: Mutex<BTreeMap<u64, Session>>,
    /// The oldest session. Its daemon handles the engine's standalone containers.
    primary: watch::Sender<Option<u64>>,
    /// The merged desired state of all daemons. `None` until a daemon has sent a state.
    desired: watch::Sender<Option<Arc<DesiredNetworks>>>,
    /// Whether a daemon has told this process to exit so that a different build can replace it.
    replaced: watch::Sender<bool>,
    /// When the last daemon disconnected.
    last_disconnect: Mutex<Option<Instant>>,
}

struct Session {
    desired: Option<Arc<DesiredNetworks>>,
    requests: mpsc::Sender<PendingRequest>,
}

/// The status that the data path reports to daemons.
#[derive(Clone)]
pub struct DataPathStatus {
    /// The reason why this host cannot run overlay networks, if any.
    pub unavailable: Option<String>,
    /// Whether a service manager restarts the process when it exits.
    pub is_supervised: bool,
    /// The engine's networks and endpoints.
    pub state: watch::Receiver<Arc<DriverState>>,
    /// The error of the last reconciliation.
    pub last_error: watch::Receiver<Option<FabricError>>,
    /// The encryption stage that the data path has applied.
    pub encryption: watch::Receiver<EncryptionStage>,
    /// The handler of path checks.
    pub check_paths: CheckPaths,
}

impl Default for DataPathStatus {
    /// Returns an empty status that never changes.
    fn default() -> DataPathStatus {
        let (state, last_error) = (watch::Sender::default(), watch::Sender::default());
        DataPathStatus {
            unavailable: None,
            is_supervised: false,
            state: state.subscribe(),
            last_error: last_error.subscribe(),
            encryption: watch::Sender::default().subscribe(),
            check_paths: Arc::new(|_| Box::pin(async { BTreeMap::new() })),
        }
    }
}

/// Removes its session when dropped.
struct SessionHandle<'a> {
    daemons: &'a DaemonSessions,
    number: u64,
}

// === impl DaemonSessions ===

impl Default for DaemonSessions {
    fn default() -> DaemonSessions {
        DaemonSessions {
            build: build_id(),
            sessions: Mutex::default(),
            primary: watch::Sender::new(None),
            desired: watch::Sender::new(None),
            replaced: watch::Sender::new(false),
            last_disconnect: Mutex::default(),
        }
    }
}

impl DaemonSessions {
    /// Subscribes to the merged desired state.
    pub fn desired(&self) -> watch::Receiver<Option<Arc<DesiredNetworks>>> {
        self.desired.subscribe()
    }

    /// Serves daemons until the future is dropped.
    pub async fn serve(self: Arc<Self>, listener: UnixListener, status: DataPathStatus, tasks: Tasks) {
        loop {
            let (stream, _) = seams::accept_with_retry("a daemon's connection", || listener.accept()).await;
            let (daemons, status) = (Arc::clone(&self), status.clone());
            tasks.spawn("daemon session", async move {
                if let Err(error) = daemons.serve_session(stream, status).await {
                    tracing::debug!(%error, "a daemon disconnected");
                }
            });
        }
    }

    /// Waits until the process should exit. Returns `true` if another build takes over, and `false` if the last daemon
    /// has disconnected and no networks remain.
    pub async fn wait_until_unneeded(&self, mut state: watch::Receiver<Arc<DriverState>>) -> bool {
        let (mut primary, mut replaced) = (self.primary.subscribe(), self.replaced.subscribe());
        loop {
            let is_needed = primary.borrow_and_update().is_some();
            let was_needed = self.last_disconnect.lock().is_some();
            let has_networks = !state.borrow_and_update().networks.is_empty()
                || self.desired.borrow().as_ref().is_some_and(|desired| !desired.networks.is_empty());
            let is_replaced = *replaced.borrow_and_update();
            if is_replaced || was_needed && !is_needed && !has_networks {
                return is_replaced;
            }
            // `self` owns the senders, so these channels stay open.
            tokio::select! {
                biased;
                _ = replaced.changed() => {}
                _ = primary.changed() => {}
                Ok(()) = state.changed() => {}
            }
        }
    }

    async fn serve_session(&self, stream: UnixStream, status: DataPathStatus) -> io::Result<()> {
        let (reader, mut writer) = stream.into_split();
        let welcome = Welcome {
            build: self.build.clone(),
            unavailable: status.unavailable.clone(),
            has_state: self.desired.borrow().is_some(),
            is_supervised: status.is_supervised,
            encryption: Some(*status.encryption.borrow()),
        };
        frames::write(&mut writer, &FromDataPath::Welcome(welcome)).await?;
        let (requests, waiting) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let session = self.open(requests);
        let pending = Mutex::default();
        let (query_sender, queries) = mpsc::channel(MAX_QUEUED_REQUESTS);
        tokio::select! {
            biased;
            result = session.receive(reader, query_sender, &pending) => result,
            result = session.send(writer, status, waiting, queries, &pending) => result,
        }
    }

    /// Requests an address from a daemon. Returns `None` if the daemon disconnects or the deadline passes.
    async fn request_address(
        &self,
        number: Option<u64>,
        address_request: &AddressRequest,
        until: Instant,
    ) -> Option<Result<IpNet, String>> {
        let requests = self.sessions.lock().get(&number?)?.requests.clone();
        let (reply, reply_receiver) = oneshot::channel();
        requests.send((address_request.clone(), reply)).await.ok()?;
        timeout_at(until, reply_receiver).await.ok()?.ok()
    }

    fn open(&self, requests: mpsc::Sender<PendingRequest>) -> SessionHandle<'_> {
        let mut sessions = self.sessions.lock();
        let number = sessions.last_key_value().map_or(0, |(last, _)| last + 1);
        sessions.insert(number, Session { desired: None, requests });
        self.primary.send_if_modified(|first| first.is_none() && first.replace(number).is_none());
        SessionHandle { daemons: self, number }
    }

    /// Publishes the merged desired state. Without any daemon, the last state stays in effect.
    fn merge_desired(&self, sessions: &BTreeMap<u64, Session>) {
        let state = || sessions.values().filter_map(|session| session.desired.as_ref());
        // A node outside a swarm has an empty state, which must not override the states of other nodes.
        let mut members = state().filter(|state| !state.data_path.is_unspecified());
        let desired = match members.next() {
            Some(first) => Some(merge_shared_host(first, members)),
            None => state().next().cloned(),
        };
        if desired.is_some() {
            self.desired.send_replace(desired);
        }
    }
}

#[async_trait]
impl AddressAllocator for DaemonSessions {
    async fn allocate(&self, address_request: AddressRequest) -> Result<IpNet, String> {
        let no_daemon = || Err(NO_DAEMON.into());
        if self.desired.borrow().is_none() {
            // The host has just booted, and the engine started before the daemon.
            return no_daemon();
        }
        let mut primary = self.primary.subscribe();
        // If no daemon is connected, measure the timeout from the last disconnect, so that consecutive requests do not
        // each wait the full timeout.
        let last_disconnect = self.last_disconnect.lock().filter(|_| primary.borrow().is_none());
        let until = last_disconnect.unwrap_or_else(Instant::now) + ALLOCATION_TIMEOUT;
        loop {
            let number = *primary.borrow_and_update();
            if let Some(result) = self.request_address(number, &address_request, until).await {
                return result;
            }
            // If the daemon disconnects before it replies, wait until it reconnects or another daemon becomes the
            // primary.
            if timeout_at(until, primary.changed()).await.is_err() {
                return no_daemon();
            }
        }
    }
}

/// Merges the desired states of nodes that share one data path. Such nodes have loopback addresses and can reach only
/// their own host, so the merged state treats all containers as local.
fn merge_shared_host<'a>(
    first: &Arc<DesiredNetworks>,
    others: impl Iterator<Item = &'a Arc<DesiredNetworks>>,
) -> Arc<DesiredNetworks> {
    if !first.data_path.is_loopback() {
        return Arc::clone(first);
    }
    let mut all = DesiredNetworks::clone(first);
    for other in others {
        all.networks.extend(other.networks.clone());
        all.services.extend(other.services.clone());
        all.endpoints.extend(other.endpoints.values().cloned());
        all.keys.extend(other.keys.clone());
        all.has_egress.extend(other.has_egress.clone());
    }
    all.nodes.retain(|_, node| node.data_path == all.data_path);
    let merged = all.endpoints.clone();
    for endpoint in merged.values().filter(|endpoint| endpoint.data_path() != first.data_path) {
        all.endpoints.insert(EndpointRecord { data_path: first.data_path, ..endpoint.unpack() }.into());
    }
    Arc::new(all)
}

// === impl SessionHandle ===

impl SessionHandle<'_> {
    async fn receive(
        &self,
        mut reader: OwnedReadHalf,
        queries: mpsc::Sender<Query>,
        pending: &Mutex<BTreeMap<u64, oneshot::Sender<Result<IpNet, String>>>>,
    ) -> io::Result<()> {
        let mut state = empty_state();
        loop {
            match frames::read(&mut reader).await? {
                FromDaemon::Update(mut update) => {
                    if let Some(current) = self.daemons.desired.borrow().as_deref() {
                        update.share_endpoints(current);
                    }
                    let has_more = update.has_more;
                    update.apply(&mut state);
                    if has_more {
                        continue;
                    }
                    let mut sessions = self.daemons.sessions.lock();
                    if let Some(session) = sessions.get_mut(&self.number) {
                        session.desired = Some(Arc::new(state.clone()));
                    }
                    self.daemons.merge_desired(&sessions);
                }
                FromDaemon::AddressReply(number, result) => {
                    if let Some(reply) = pending.lock().remove(&number) {
                        // The requester may have timed out.
                        let _closed = reply.send(result);
                    }
                }
                FromDaemon::Exit => {
                    self.daemons.replaced.send_replace(true);
                }
                FromDaemon::Query(query) => queries.send(query).await.map_err(io::Error::other)?,
            }
        }
    }

    async fn send(
        &self,
        mut writer: OwnedWriteHalf,
        mut status: DataPathStatus,
        mut requests: mpsc::Receiver<PendingRequest>,
        mut queries: mpsc::Receiver<Query>,
        pending: &Mutex<BTreeMap<u64, oneshot::Sender<Result<IpNet, String>>>>,
    ) -> io::Result<()> {
        let mut primary = self.daemons.primary.subscribe();
        primary.mark_changed();
        status.last_error.mark_changed();
        status.encryption.mark_changed();
        let mut follows_encryption = false;
        let mut checks: FuturesUnordered<BoxFuture<'static, FromDataPath>> = FuturesUnordered::new();
        for number in 0.. {
            let message = tokio::select! {
                biased;
                Some((address_request, reply)) = requests.recv() => {
                    pending.lock().insert(number, reply);
                    FromDataPath::AddressRequest(number, address_request)
                }
                Some(query) = queries.recv() => {
                    match query {
                        Query::FollowEncryption => follows_encryption = true,
                        Query::CheckPaths(check, peers) => {
                            let paths = (status.check_paths)(peers);
                            checks.push(Box::pin(async move { FromDataPath::Paths(check, paths.await) }));
                        }
                    }
                    continue;
                }
                Some(paths) = checks.next() => paths,
                Ok(()) = status.encryption.changed(), if follows_encryption => {
                    FromDataPath::Encryption(*status.encryption.borrow_and_update())
                }
                Ok(()) = status.last_error.changed() => FromDataPath::LastError(status.last_error.borrow_and_update().clone()),
                Ok(()) = primary.changed() => {
                    status.state.mark_changed();
                    continue;
                }
                Ok(()) = status.state.changed() => {
                    let state = Arc::clone(&status.state.borrow_and_update());
                    if *primary.borrow() != Some(self.number) {
                        continue;
                    }
                    FromDataPath::State(state)
                }
                else => return Ok(()),
            };
            frames::write(&mut writer, &message).await?;
        }
        Ok(())
    }
}

impl Drop for SessionHandle<'_> {
    fn drop(&mut self) {
        let mut sessions = self.daemons.sessions.lock();
        // A daemon's check for a hang sends no state, and must not cause a reconciliation.
        if sessions.remove(&self.number).is_some_and(|session| session.desired.is_some()) {
            self.daemons.merge_desired(&sessions);
        }
        let next = sessions.first_key_value().map(|(number, _)| *number);
        if next.is_none() {
            *self.daemons.last_disconnect.lock() = Some(Instant::now());
        }
        seams::send_if_changed(&self.daemons.primary, next);
    }
}

#[cfg(test)]
mod tests;
