//! Test support: an in-memory network, a manual clock and identities.

use async_trait::async_trait;
use ca::{CertificateGrant, Csr, Identity, LocalCa, NodeKey};
use model::{ClusterId, NodeId, Role, RootCa};
use parking_lot::Mutex;
use seams::real::{FileDisk, OsRand};
use seams::{BoxStream, Clock, DatagramSocket, DedicatedRuntime, Env, Listener, Net, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use swarmlite_rpc::{Admission, ChannelTimings, Channels, ServeConfig, ServerLimits, serve};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::{mpsc, watch};
use tonic::service::Routes;

pub(crate) const START: Duration = Duration::from_secs(1_800_000_000);
pub(crate) const OTHER_MANAGER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) fn id<T: std::str::FromStr>(c: char) -> T
where
    T::Err: std::fmt::Debug,
{
    String::from(c).repeat(25).parse().unwrap()
}

/// A clock that the test sets, in seconds since the epoch.
#[derive(Clone)]
pub(crate) struct ManualClock(Arc<AtomicU64>);

impl ManualClock {
    pub(crate) fn set(&self, to: Duration) {
        self.0.store(to.as_secs(), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn unix_now(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::SeqCst))
    }
}

type Incoming = (BoxStream, SocketAddr);

/// An in-memory network that can drop all traffic to simulate a partition.
#[derive(Clone, Default)]
pub(crate) struct MemNet {
    listeners: Arc<Mutex<BTreeMap<SocketAddr, mpsc::UnboundedSender<Incoming>>>>,
    pub(crate) partitioned: Arc<AtomicBool>,
    pub(crate) connections: Arc<AtomicU64>,
    /// Overrides the source address of new connections.
    pub(crate) source: Arc<Mutex<Option<Ipv4Addr>>>,
}

struct MemListener {
    addr: SocketAddr,
    incoming: tokio::sync::Mutex<mpsc::UnboundedReceiver<Incoming>>,
}

/// One end of an in-memory connection. During a partition, reads block and writes are discarded.
struct Wire {
    inner: DuplexStream,
    partitioned: Arc<AtomicBool>,
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.partitioned.load(Ordering::SeqCst) {
            return Poll::Pending;
        }
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.partitioned.load(Ordering::SeqCst) {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[async_trait]
impl Net for MemNet {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let n = self.connections.fetch_add(1, Ordering::SeqCst);
        let (near, far) = tokio::io::duplex(256 * 1024);
        let from = SocketAddr::from((self.source.lock().unwrap_or(Ipv4Addr::new(10, 0, 9, 9)), 40_000 + n as u16));
        let listeners = self.listeners.lock();
        let listener = listeners.get(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        // Both directions of the connection share the partition flag.
        let partitioned = self.partitioned.clone();
        listener
            .send((Box::new(Wire { inner: far, partitioned: partitioned.clone() }), from))
            .map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(Wire { inner: near, partitioned }))
    }

    async fn listen(&self, on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let (tx, rx) = mpsc::unbounded_channel();
        self.listeners.lock().insert(on, tx);
        Ok(Box::new(MemListener { addr: on, incoming: tokio::sync::Mutex::new(rx) }))
    }

    async fn bind_udp(&self, _on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[async_trait]
impl Listener for MemListener {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        self.incoming.lock().await.recv().await.ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }
}

/// The roles in the cluster state, which the test sets.
#[derive(Clone, Default)]
pub(crate) struct FakeAdmission(pub(crate) Arc<Mutex<BTreeMap<NodeId, Role>>>);

impl Admission for FakeAdmission {
    fn current_role(&self, node: &NodeId, _issued: &ca::IssuanceClaim) -> Option<Role> {
        self.0.lock().get(node).copied()
    }

    fn has_manager_at(&self, address: std::net::IpAddr) -> bool {
        address == OTHER_MANAGER
    }
}

/// A test cluster that creates identities, servers and channels on demand.
pub(crate) struct TestCluster {
    pub(crate) net: MemNet,
    pub(crate) clock: ManualClock,
    pub(crate) state: FakeAdmission,
    pub(crate) root: RootCa,
    pub(crate) tasks: Tasks,
    /// The runtime for worker connections. By default it has no threads and runs its work on the test's runtime,
    /// because most tests pause that runtime's clock.
    pub(crate) workers: DedicatedRuntime,
    /// Has no threads by default, like `workers`.
    pub(crate) transfers: DedicatedRuntime,
}

pub(crate) const MANAGER_ADDR: &str = "10.0.0.1:2377";

impl TestCluster {
    pub(crate) fn new() -> TestCluster {
        let clock = ManualClock(Arc::default());
        clock.set(START);
        let root = ca::generate_root(START, &OsRand).unwrap();
        TestCluster {
            net: MemNet::default(),
            clock,
            state: FakeAdmission::default(),
            root,
            tasks: Tasks::new(),
            workers: DedicatedRuntime::default(),
            transfers: DedicatedRuntime::default(),
        }
    }

    pub(crate) fn env(&self) -> Env {
        let (clock, net) = (Arc::new(self.clock.clone()), Arc::new(self.net.clone()));
        Env { clock, rand: Arc::new(OsRand), net, disk: Arc::new(FileDisk) }
    }

    /// Issues an identity and adds its node to the state.
    pub(crate) fn member(&self, node: char, role: Role) -> Arc<Identity> {
        self.state.0.lock().insert(id(node), role);
        self.identity(node, role, 'c', &self.root, 24 * HOUR)
    }

    pub(crate) fn identity(
        &self,
        node: char,
        role: Role,
        cluster: char,
        root: &RootCa,
        expiry: Duration,
    ) -> Arc<Identity> {
        let key = NodeKey::generate().unwrap();
        let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
        let authority = LocalCa::new(root, id::<ClusterId>(cluster)).unwrap();
        let grant = CertificateGrant { node_id: id(node), role, expiry };
        let chain = authority.issue(&csr, &grant, self.clock.unix_now(), &OsRand).unwrap();
        Arc::new(Identity::new(chain, key.key_pem(), root.cert_pem.clone()).unwrap())
    }

    pub(crate) async fn serve(&self, addr: &str, identity: Arc<Identity>, routes: Routes, limits: ServerLimits) {
        let (_, identity) = watch::channel(Some(identity));
        self.serve_as(addr, identity, routes, limits).await;
    }

    pub(crate) async fn serve_as(
        &self,
        addr: &str,
        identity: watch::Receiver<Option<Arc<Identity>>>,
        routes: Routes,
        limits: ServerLimits,
    ) {
        let listener = self.net.listen(addr.parse().unwrap()).await.unwrap();
        let (admission, clock) = (Arc::new(self.state.clone()), Arc::new(self.clock.clone()));
        serve(
            listener,
            ServeConfig {
                identity,
                admission,
                clock,
                limits,
                workers: self.workers.clone(),
                transfers: self.transfers.clone(),
            },
            routes,
            &self.tasks,
        );
    }

    pub(crate) fn channels(&self, identity: Option<Arc<Identity>>) -> Channels {
        let (_, identity) = watch::channel(identity);
        Channels::new(self.env(), identity, ChannelTimings::default())
    }
}
