//! Published ports over IPv6. The ingress network is IPv4 only, so a user-space relay accepts IPv6 clients and relays
//! their TCP connections and UDP datagrams to the containers.

mod tcp;
mod udp;

use crate::balance::{Restrictions, Upstream};
use model::Protocol;
use seams::Tasks;
use socket2::{Domain, Socket, Type};
use sources::ConnectionLimiter;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddrV4, SocketAddrV6};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The limits on TCP connections, as `(total, per source)`. All ports share these limits. UDP flows have the same
/// limits, but are counted separately.
const MAX_CLIENTS: (usize, usize) = (10_000, 8_000);
/// The listen backlog; the kernel may allow less.
const BACKLOG: i32 = 4096;
/// The interval between attempts to bind a port that another program uses.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The relay's listeners.
pub(super) struct Ipv6Relay {
    tasks: Tasks,
    connections: ConnectionLimiter,
    flows: ConnectionLimiter,
    listeners: BTreeMap<(Protocol, SocketAddrV6), Listener>,
    /// Separate from the listeners, because a TCP connection outlives its listener.
    restrictions: watch::Sender<Restrictions>,
}

struct Listener {
    upstream: watch::Sender<Upstream>,
    task: JoinHandle<()>,
}

/// Round-robin selection among a port's current backends.
struct BackendSelector {
    upstream: watch::Receiver<Upstream>,
    restrictions: watch::Receiver<Restrictions>,
    port: (Protocol, u16),
    turn: usize,
}

// === impl Ipv6Relay ===

impl Ipv6Relay {
    /// Creates a relay without listeners.
    pub(super) fn new(tasks: Tasks) -> Ipv6Relay {
        let slots = || ConnectionLimiter::new(MAX_CLIENTS.0, MAX_CLIENTS.1);
        let restrictions = watch::Sender::new(Restrictions::default());
        Ipv6Relay { tasks, connections: slots(), flows: slots(), listeners: BTreeMap::new(), restrictions }
    }

    /// Opens and closes listeners to match `desired`. A listener stays open while its backends change, and established
    /// TCP connections continue unless the port no longer allows their client.
    pub(super) async fn update(
        &mut self,
        mut desired: BTreeMap<(Protocol, SocketAddrV6), Upstream>,
        restrictions: &Restrictions,
    ) {
        // Each change wakes all connections.
        if *self.restrictions.borrow() != *restrictions {
            self.restrictions.send_replace(restrictions.clone());
        }
        // Without a listener, a client with both address families is refused and falls back to IPv4.
        desired.retain(|_, upstream| upstream.sources.allows_ipv6());
        let closed: Vec<_> = self.listeners.extract_if(.., |key, _| !desired.contains_key(key)).collect();
        closed.iter().for_each(|(_, listener)| listener.task.abort());
        for (_, listener) in closed {
            // The port is free once the task has ended.
            let _ = listener.task.await;
        }
        for ((protocol, at), upstream) in desired {
            if let Some(listener) = self.listeners.get(&(protocol, at)) {
                listener.upstream.send_replace(upstream);
                continue;
            }
            let (kind, slots) = match protocol {
                Protocol::Tcp => (Type::STREAM, self.connections.clone()),
                Protocol::Udp => (Type::DGRAM, self.flows.clone()),
                Protocol::Sctp => continue,
            };
            let (upstream, receiver) = watch::channel(upstream);
            let (restrictions, port) = (self.restrictions.subscribe(), (protocol, at.port()));
            let backends = BackendSelector { upstream: receiver, restrictions, port, turn: 0 };
            let tasks = self.tasks.clone();
            // Try to bind before spawning the task, so that the port is open when this function returns.
            let bound = bind(kind, at);
            let task = self.tasks.spawn("IPv6 listener of a published port", async move {
                let Some(socket) = retry_bind(bound, kind, at).await else { return };
                let served = match protocol {
                    Protocol::Udp => udp::serve(socket, backends, slots).await,
                    _ => tcp::serve(socket, backends, slots, tasks).await,
                };
                if let Err(error) = served {
                    tracing::warn!(%error, "failed to serve published port {at} over IPv6; not retrying");
                }
            });
            self.listeners.insert((protocol, at), Listener { upstream, task });
        }
    }
}

/// Retries a failed bind until it succeeds. Returns `None` if the host has no IPv6.
async fn retry_bind(first: io::Result<Socket>, kind: Type, at: SocketAddrV6) -> Option<Socket> {
    match first {
        Ok(socket) => return Some(socket),
        Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => return None,
        Err(error) => tracing::warn!(%error, "failed to open published port {at}; retrying"),
    }
    loop {
        sleep(RETRY_INTERVAL).await;
        if let Ok(socket) = bind(kind, at) {
            return Some(socket);
        }
    }
}

fn bind(kind: Type, at: SocketAddrV6) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, kind, None)?;
    // The nftables rules handle IPv4.
    socket.set_only_v6(true)?;
    // Allow binding to an address that this host does not have: it may belong to another node, or appear later.
    socket.set_freebind_v6(true)?;
    socket.set_nonblocking(true)?;
    if kind == Type::STREAM {
        socket.set_reuse_address(true)?;
        socket.bind(&at.into())?;
        socket.listen(BACKLOG)?;
    } else {
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv6RecvPacketInfo, &true)?;
        socket.bind(&at.into())?;
    }
    Ok(socket)
}

// === impl BackendSelector ===

impl BackendSelector {
    fn allows(&self, client: IpAddr) -> bool {
        // `restrictions` changes first, and `upstream` keeps its sources until a removed port's listener has closed.
        let is_excluded = self.restrictions.borrow().excludes(self.port, client);
        !is_excluded && self.upstream.borrow().sources.allows(client)
    }

    /// Returns a future that completes when the port no longer allows the client.
    fn exclusion(&self, client: IpAddr) -> impl Future<Output = ()> + Send + use<> {
        let (mut restrictions, port) = (self.restrictions.clone(), self.port);
        async move {
            // An error means that the relay is gone, and with it any way to end the connection later.
            let _ = restrictions.wait_for(|restrictions| restrictions.excludes(port, client)).await;
        }
    }

    fn select(&mut self) -> Option<SocketAddrV4> {
        let upstream = self.upstream.borrow();
        self.turn = (self.turn + 1).checked_rem(upstream.addresses.len())?;
        Some(SocketAddrV4::new(upstream.addresses[self.turn], upstream.port))
    }

    fn contains(&self, backend: SocketAddrV4) -> bool {
        let upstream = self.upstream.borrow();
        upstream.port == backend.port() && upstream.addresses.binary_search(backend.ip()).is_ok()
    }
}
