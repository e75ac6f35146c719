//! Channels to managers.

use crate::connector::{ConnectError, Connector, TlsSource};
use crate::proto::ca::GetRootCertificateRequest;
use crate::server::{CONNECTION_WINDOW, STREAM_WINDOW};
use crate::services::node_ca_client;
use crate::status::describe;
use ca::{ExpectedServer, Identity, JoinToken, RootMismatch, TlsError};
use model::{AttestationKey, NodeId};
use parking_lot::Mutex;
use seams::Env;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

/// Channels kept. A cluster has at most a dozen managers; beyond this the cache starts over.
const MAX_CACHED_CHANNELS: usize = 128;
/// A root certificate has about 600 bytes.
const MAX_ROOT_RESPONSE_BYTES: usize = 64 * 1024;

/// Makes channels to managers and keeps them. Cheap to clone; clones share the channels.
///
/// A channel connects when it is first used and connects again by itself. A channel that was made under an identity that
/// has since been renewed is replaced at the next request for it.
#[derive(Clone)]
pub struct Channels {
    shared: Arc<Shared>,
}

struct Shared {
    seams: Env,
    identity: watch::Receiver<Option<Arc<Identity>>>,
    timings: ChannelTimings,
    cache: Mutex<BTreeMap<CacheKey, CachedChannel>>,
    /// A manager's own: the key of the marks in certificates.
    attestation_key: watch::Sender<Option<AttestationKey>>,
    /// Where channels do their work. It would be wherever the first caller is, and that may be among a manager's thousands of workers.
    runtime: Option<Handle>,
}

type CacheKey = (SocketAddr, Option<NodeId>);

struct CachedChannel {
    /// The identity it was made under; `None` when there was none yet.
    identity: Option<Arc<Identity>>,
    channel: Channel,
}

/// How long a channel waits for what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelTimings {
    /// For TCP; TLS may take four times as long.
    pub connect_timeout: Duration,
    /// Between HTTP/2 pings. A connection that a partition has half killed is found by these and by nothing else.
    pub keep_alive_interval: Duration,
    /// For the answer to a ping.
    pub keep_alive_timeout: Duration,
    /// For the whole call of [`Channels::fetch_root`].
    pub fetch_root_timeout: Duration,
}

impl Default for ChannelTimings {
    fn default() -> Self {
        ChannelTimings {
            connect_timeout: Duration::from_secs(3),
            // 6 s to notice a dead path: slower than elections and sessions, which have timeouts of their own, and slow
            // enough that machines which get the processor every few seconds do not lose their connections.
            keep_alive_interval: Duration::from_secs(2),
            keep_alive_timeout: Duration::from_secs(4),
            fetch_root_timeout: Duration::from_secs(10),
        }
    }
}

/// Not an address that can be connected to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an address: give an IP address and a port, as in 192.0.2.1:2377 (host names are not resolved)")]
pub struct InvalidAddress(pub String);

/// The cluster's root certificate could not be had from a manager.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The address.
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    /// It is another cluster's.
    #[error(transparent)]
    WrongRoot(#[from] RootMismatch),
    /// The manager did not answer.
    #[error("cannot get the root certificate from {addr}: {reason}")]
    NoResponse {
        /// The manager.
        addr: String,
        /// In words.
        reason: String,
    },
}

// === impl Channels ===

impl Channels {
    /// Channels that show the identity in `identity` (its latest value, at each new connection).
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

    /// A channel to whichever manager of our cluster listens at `addr` (`IP:port`). Does not wait: connecting happens at
    /// the first call, and fails that call with `UNAVAILABLE` (see [`crate::describe`] and [`crate::not_sent`]).
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn manager(&self, addr: &str) -> Result<Channel, InvalidAddress> {
        Ok(self.get_or_open(parse(addr)?, None))
    }

    /// As [`Channels::manager`], but the other end must be this very node.
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn manager_node(&self, addr: &str, node: &NodeId) -> Result<Channel, InvalidAddress> {
        Ok(self.get_or_open(parse(addr)?, Some(node.clone())))
    }

    /// As [`Channels::manager_node`], but a connection of its own that is not kept: for a caller whose messages must not wait
    /// behind others'.
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn dedicated_manager_node(&self, addr: &str, node: &NodeId) -> Result<Channel, InvalidAddress> {
        let to = parse(addr)?;
        Ok(self.open(to, self.member_tls_source(to, Some(node.clone()))))
    }

    /// For a manager: from now on new connections are judged by this key of the marks in certificates, too (docs/internals/adr/0009).
    pub fn set_attestation_key(&self, attestation_key: Option<AttestationKey>) {
        let changed = self.shared.attestation_key.send_if_modified(|known| {
            let changed = *known != attestation_key;
            *known = attestation_key;
            changed
        });
        if changed {
            self.shared.cache.lock().clear();
        }
    }

    /// Changes with the key that new connections are judged by: whoever keeps a channel of its own has to open another one then, since
    /// connections that stand were judged by the key of before, or by none.
    pub fn watch_attestation_key(&self) -> watch::Receiver<Option<AttestationKey>> {
        self.shared.attestation_key.subscribe()
    }

    /// Forgets the channels to an address, so that the next one connects afresh. Calls under way are not disturbed.
    pub fn evict(&self, addr: &str) {
        if let Ok(addr) = parse(addr) {
            self.shared.cache.lock().retain(|(cached, _), _| *cached != addr);
        }
    }

    /// For a joiner: fetches the root certificate (PEM) from a manager that may be anybody, and checks it against the
    /// token. Nothing but the empty request is sent.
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

    /// For a joiner that knows the root: a channel without a client certificate to a manager of that root's cluster.
    /// Not kept.
    ///
    /// # Errors
    /// [`InvalidAddress`].
    pub fn anonymous(&self, addr: &str, root_pem: &str) -> Result<Channel, InvalidAddress> {
        let to = parse(addr)?;
        let (clock, root_pem) = (self.shared.seams.clock.clone(), root_pem.to_owned());
        Ok(self.open(to, tls_source(to, move || ca::anonymous_client_config(&root_pem, clock.clone()))))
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
            // One whose time has not come is as good: members bear with clocks that were ahead.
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
        let ChannelTimings { connect_timeout, keep_alive_interval, keep_alive_timeout, .. } = self.shared.timings;
        let net = self.shared.seams.net.clone();
        let _entered = self.shared.runtime.as_ref().map(Handle::enter);
        // TLS is the connector's, so the scheme is plain as far as tonic knows. The authority is not used by anybody.
        Endpoint::from_static("http://swarm-manager")
            .http2_keep_alive_interval(keep_alive_interval)
            .keep_alive_timeout(keep_alive_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .connect_with_connector_lazy(Connector { net, to, timeout: connect_timeout, tls })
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
