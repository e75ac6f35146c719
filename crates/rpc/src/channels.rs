//! Creates and caches the gRPC channels from this node to managers.
//!
//! Channels use mutual TLS with the node's [`Identity`]: its certificate, key and trusted root CAs. If this node is a
//! manager, it also checks the *attestation* in the server's certificate. The attestation proves that the swarm's
//! managers issued that certificate.

use crate::connector::{ConnectError, Connector, TlsSource};
use crate::proto::ca::GetRootCertificateRequest;
use crate::server::{
    CONNECTION_WINDOW, DATA_CHUNK_BYTES, DATA_KEEP_ALIVE_TIMEOUT, DATA_PROTOCOL, DATA_WINDOW, FRAME_BYTES,
    STREAM_WINDOW,
};
use crate::services::node_ca_client;
use crate::status::describe;
use ca::{ExpectedServer, Identity, JoinToken, RootMismatch, TlsError};
use model::{AttestationKey, NodeId, Role};
use parking_lot::Mutex;
use seams::{Env, TcpOptions};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

/// The maximum number of cached channels. The cache is cleared when it is full. This is rare, because a cluster has at
/// most a dozen managers.
const MAX_CACHED_CHANNELS: usize = 128;
/// The size limit for a root certificate response. A root certificate is about 600 bytes.
const MAX_ROOT_RESPONSE_BYTES: usize = 64 * 1024;
/// The maximum TCP segment size, which fits an IPv6 packet of 1280 bytes. Paths with a smaller MTU than their ends
/// often drop ICMP too, and Linux by default never recovers from that.
const SEGMENT_BYTES_MAX: u32 = 1220;
/// How long a manager's kernel may take to acknowledge a worker's data. A NAT router that has forgotten a connection
/// may drop its packets silently, and pings detect that only when the worker is about to be marked down. Unlike the
/// response to a ping, an acknowledgment does not wait for an overloaded process. It applies only from a private to a
/// public address, because it also ends connections in short outages that they would otherwise survive.
const WORKER_ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates and caches channels to managers. Clones are cheap and share the cache.
///
/// A channel connects on first use and reconnects automatically. A channel created before the identity was renewed is
/// replaced the next time it is requested.
#[derive(Clone)]
pub struct Channels {
    shared: Arc<Shared>,
}

struct Shared {
    seams: Env,
    identity: watch::Receiver<Option<Arc<Identity>>>,
    timings: ChannelTimings,
    cache: Mutex<BTreeMap<CacheKey, CachedChannel>>,
    /// On a manager, the key that verifies the attestations in certificates.
    attestation_key: watch::Sender<Option<AttestationKey>>,
    /// The runtime that drives the channels. Without it, a channel would run on its first caller's runtime, which may
    /// be busy serving thousands of workers.
    runtime: Option<Handle>,
}

type CacheKey = (SocketAddr, Option<NodeId>);

struct CachedChannel {
    /// The identity at the time the channel was created, or `None` if there was none yet.
    identity: Option<Arc<Identity>>,
    channel: Channel,
}

/// The timeouts of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelTimings {
    /// The TCP connect timeout. The TLS handshake may take four times as long.
    pub connect_timeout: Duration,
    /// The interval between HTTP/2 pings. Only pings can detect a half-open connection after a network partition.
    pub keep_alive_interval: Duration,
    /// The timeout for the response to a ping.
    pub keep_alive_timeout: Duration,
    /// The timeout for the whole [`Channels::fetch_root`] call.
    pub fetch_root_timeout: Duration,
}

impl Default for ChannelTimings {
    fn default() -> Self {
        ChannelTimings {
            connect_timeout: Duration::from_secs(3),
            // The ping interval and timeout together detect a dead connection within 6 s. Elections and sessions react
            // sooner, through their own timeouts. Shorter values would disconnect overloaded hosts that get CPU time
            // only every few seconds.
            keep_alive_interval: Duration::from_secs(2),
            keep_alive_timeout: Duration::from_secs(4),
            fetch_root_timeout: Duration::from_secs(10),
        }
    }
}

/// An error for a string that is not an IP address with a port.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not an address: specify an IP address and a port, such as 192.0.2.1:2377 (host names are not resolved)"
)]
pub struct InvalidAddress(pub String);

/// An error from fetching the cluster's root certificate from a manager.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    /// The certificate belongs to another cluster.
    #[error(transparent)]
    WrongRoot(#[from] RootMismatch),
    /// The manager did not respond.
    #[error("cannot get the root certificate from {addr}: {reason}")]
    NoResponse {
        /// The manager's address.
        addr: String,
        /// The cause.
        reason: String,
    },
}

// === impl Channels ===

impl Channels {
    /// Creates a cache whose channels present the latest value of `identity` on each new connection.
    pub fn new(env: Env, identity: watch::Receiver<Option<Arc<Identity>>>, timings: ChannelTimings) -> Channels {
        Channels {
            shared: Arc::new(Shared {
                seams: env,
                identity,
                timings,
                cache: Mutex::default(),
                attestation_key: watch::Sender::new(None),
                runtime: Handle::try_current().ok(),
            }),
        }
    }

    /// Returns a channel to any manager of this cluster at `addr` (`IP:port`). The channel connects on the first call.
    /// If connecting fails, the call returns `UNAVAILABLE` (see [`crate::describe`] and [`crate::not_sent`]).
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn manager(&self, addr: &str) -> Result<Channel, InvalidAddress> {
        Ok(self.get_or_open(parse(addr)?, None))
    }

    /// Like [`Channels::manager`], but the server must be `node`.
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn manager_node(&self, addr: &str, node: &NodeId) -> Result<Channel, InvalidAddress> {
        Ok(self.get_or_open(parse(addr)?, Some(node.clone())))
    }

    /// Like [`Channels::manager_node`], but with a dedicated, uncached connection, for messages that must not queue
    /// behind others.
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn dedicated_manager_node(&self, addr: &str, node: &NodeId) -> Result<Channel, InvalidAddress> {
        let to = parse(addr)?;
        Ok(self.open(to, self.member_tls_source(to, Some(node.clone()))))
    }

    /// Sets the key that verifies the attestation in server certificates. It applies to new connections
    /// (docs/internals/adr/0009).
    pub fn set_attestation_key(&self, attestation_key: Option<AttestationKey>) {
        if seams::send_if_changed(&self.shared.attestation_key, attestation_key) {
            self.shared.cache.lock().clear();
        }
    }

    /// Watches the attestation key. When it changes, the holder of a dedicated channel must open a new one, because
    /// existing connections were verified with the previous key or with none.
    pub fn watch_attestation_key(&self) -> watch::Receiver<Option<AttestationKey>> {
        self.shared.attestation_key.subscribe()
    }

    /// Evicts the channels to an address, so that the next channel opens a new connection. Calls in flight are not
    /// affected.
    pub fn evict(&self, addr: &str) {
        if let Ok(addr) = parse(addr) {
            self.shared.cache.lock().retain(|(cached, _), _| *cached != addr);
        }
    }

    /// For a joining node: fetches the root certificate (PEM) from an unverified manager and checks it against the
    /// token. Only an empty request is sent.
    ///
    /// # Errors
    /// [`JoinError`].
    pub async fn fetch_root(&self, addr: &str, token: &JoinToken) -> Result<String, JoinError> {
        let to = parse(addr)?;
        let no_response = |reason: String| JoinError::NoResponse { addr: addr.to_owned(), reason };
        let clock = self.shared.seams.clock.clone();
        let channel = self.open(to, tls_source(to, move || ca::unverified_client_config(clock.clone())));
        let mut client = node_ca_client(channel).max_decoding_message_size(MAX_ROOT_RESPONSE_BYTES);
        let timeout = self.shared.timings.fetch_root_timeout;
        let response =
            match tokio::time::timeout(timeout, client.get_root_certificate(GetRootCertificateRequest {})).await {
                Ok(Ok(response)) => response.into_inner(),
                Ok(Err(status)) => return Err(no_response(describe(&status))),
                Err(_elapsed) => return Err(no_response(format!("no answer within {} s", timeout.as_secs()))),
            };
        token.check_root(&response.certificate_pem)?;
        Ok(response.certificate_pem)
    }

    /// Returns an uncached channel that presents no client certificate, for use by a joining node. The server must be a
    /// manager whose certificate chains to `root_pem`.
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn anonymous(&self, addr: &str, root_pem: &str) -> Result<Channel, InvalidAddress> {
        let to = parse(addr)?;
        let (clock, root_pem) = (self.shared.seams.clock.clone(), root_pem.to_owned());
        Ok(self.open(to, tls_source(to, move || ca::anonymous_client_config(&root_pem, clock.clone()))))
    }

    /// Returns an uncached channel for volume or image data to the manager at `to`. Unlike other channels, it runs on
    /// the caller's runtime.
    pub fn open_for_bulk_data(&self, to: SocketAddr) -> Channel {
        let member_tls = self.member_tls_source(to, None);
        let tls: TlsSource = Arc::new(move || {
            let mut config = member_tls()?;
            Arc::make_mut(&mut config).alpn_protocols = vec![DATA_PROTOCOL.to_vec()];
            Ok(config)
        });
        self.endpoint()
            .keep_alive_timeout(DATA_KEEP_ALIVE_TIMEOUT)
            .initial_stream_window_size(DATA_WINDOW)
            .initial_connection_window_size(DATA_WINDOW)
            .max_frame_size(DATA_CHUNK_BYTES)
            .connect_with_connector_lazy(self.connector(to, tls, None))
    }

    fn get_or_open(&self, to: SocketAddr, node: Option<NodeId>) -> Channel {
        let identity = self.shared.identity.borrow().clone();
        let mut cache = self.shared.cache.lock();
        let key = (to, node);
        if let Some(found) = cache.get(&key)
            && is_same_identity(&found.identity, &identity)
        {
            return found.channel.clone();
        }
        if cache.len() >= MAX_CACHED_CHANNELS {
            cache.clear();
        }
        let channel = self.open(to, self.member_tls_source(to, key.1.clone()));
        cache.insert(key, CachedChannel { identity, channel: channel.clone() });
        channel
    }

    fn member_tls_source(&self, to: SocketAddr, node: Option<NodeId>) -> TlsSource {
        let (identity, clock) = (self.shared.identity.clone(), self.shared.seams.clock.clone());
        let expected = node.map_or(ExpectedServer::AnyManager, ExpectedServer::Manager);
        let shared = Arc::downgrade(&self.shared);
        Arc::new(move || {
            let attestation_key = shared.upgrade().and_then(|shared| shared.attestation_key.borrow().clone());
            let identity = identity.borrow().clone().ok_or(ConnectError::NoIdentity { to })?;
            let subject = format!("this node ({})", identity.node_id);
            // Check only whether this node's certificate has expired. Other nodes accept a certificate that is not
            // valid yet, because the issuer's clock may have been ahead.
            if let Some(reason) =
                ca::validity_error(&subject, (Duration::ZERO, identity.validity().1), clock.unix_now())
            {
                return Err(ConnectError::NotValid { to, reason });
            }
            ca::manager_client_config(&identity, clock.clone(), &expected, attestation_key)
                .map_err(|source| ConnectError::TlsConfig { to, source })
        })
    }

    fn open(&self, to: SocketAddr, tls: TlsSource) -> Channel {
        let _entered = self.shared.runtime.as_ref().map(Handle::enter);
        let is_worker = self.shared.identity.borrow().as_ref().is_some_and(|identity| identity.role == Role::Worker);
        let ack_timeout = (is_worker && model::is_internet_address(to.ip())).then_some(WORKER_ACK_TIMEOUT);
        self.endpoint().connect_with_connector_lazy(self.connector(to, tls, ack_timeout))
    }

    fn connector(&self, to: SocketAddr, tls: TlsSource, ack_timeout: Option<Duration>) -> Connector {
        let segment_bytes_max = (!to.ip().to_canonical().is_loopback()).then_some(SEGMENT_BYTES_MAX);
        let options = TcpOptions { segment_bytes_max, ack_timeout };
        Connector { net: self.shared.seams.net.clone(), to, options, timeout: self.shared.timings.connect_timeout, tls }
    }

    fn endpoint(&self) -> Endpoint {
        let ChannelTimings { keep_alive_interval, keep_alive_timeout, .. } = self.shared.timings;
        // The connector handles TLS, so tonic sees a plain scheme. The URI's authority is unused.
        Endpoint::from_static("http://swarm-manager")
            .user_agent(format!("{}{}", crate::authorize::FORMAT_PRODUCT, model::persisted::FORMAT))
            .expect("a name and a number are a valid header")
            .http2_keep_alive_interval(keep_alive_interval)
            .keep_alive_timeout(keep_alive_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_BYTES)
    }
}

impl fmt::Debug for Channels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channels").finish_non_exhaustive()
    }
}

fn tls_source<F>(to: SocketAddr, make: F) -> TlsSource
where
    F: Fn() -> Result<Arc<rustls::ClientConfig>, TlsError> + Send + Sync + 'static,
{
    Arc::new(move || make().map_err(|source| ConnectError::TlsConfig { to, source }))
}

fn parse(addr: &str) -> Result<SocketAddr, InvalidAddress> {
    addr.parse().map_err(|_| InvalidAddress(addr.chars().take(256).collect()))
}

fn is_same_identity(a: &Option<Arc<Identity>>, b: &Option<Arc<Identity>>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => Arc::ptr_eq(a, b),
        (None, None) => true,
        _ => false,
    }
}
