//! Encrypted tunnels between nodes. They run in user space, so that they work the same on every kernel.
//!
//! Instead of a VXLAN device, the network's bridge has a TAP port that passes frames to this process. The process
//! splits each frame into segments, encrypts them and sends them over UDP. A received frame is accepted only from the
//! node that hosts its source MAC address. A frame is sent only if its destination is a known remote container.
//! Broadcasts are never sent.
//!
//! A node's data path address identifies it. The address and the MTU with which its packets actually travel are its
//! path, which the tunnels of a socket find with pings. See ADR 21.

mod batch;
mod endpoint;
mod fragment;
mod frame;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod path;
mod path_message;
mod path_mtu;
mod path_table;
mod payload;
mod peers;
mod receive_loop;
mod renewal;
mod replay_notice;
mod replay_window;
mod session;
mod shared_socket;
mod socket;
mod tap;

use crate::Mac;
use crate::namespace::inside;
use crate::overlay::Tunnel;
use endpoint::{EncryptedTunnel, Socket};
use frame::SEGMENT_HEADER_BYTES;
use model::{PeerPath, SharedKey, Vni};
use parking_lot::Mutex;
use payload::UDP_HEADER_BYTES;
use seams::Env;
use session::{ENCRYPTION_OVERHEAD, SessionHistory};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tap::Tap;
use tokio::time::Instant;

/// The bytes that the tunnel adds to a packet: the UDP header, the encryption overhead, the segment header and the
/// inner Ethernet header. The outer IP header is not included.
pub(crate) const OVERHEAD: u32 = (UDP_HEADER_BYTES + ENCRYPTION_OVERHEAD + SEGMENT_HEADER_BYTES + 14) as u32;

/// The maximum number of removed tunnels whose replay state is kept.
const MAX_REMOVED: usize = 256;

/// The time that [`EncryptedTunnels::check_paths`] waits for replies.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which it looks for them.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// This node's encrypted tunnels.
pub(crate) struct EncryptedTunnels {
    env: Env,
    /// The tunnel of each network, or the error from creating it.
    tunnels: Mutex<BTreeMap<Vni, Result<Arc<EncryptedTunnel>, String>>>,
    sockets: Mutex<BTreeMap<SocketAddr, Weak<Socket>>>,
    /// The replay protection state of removed tunnels, oldest first. When a container joins the network again, the
    /// tunnel is recreated. The new tunnel needs this state to keep rejecting replayed datagrams.
    removed: Mutex<VecDeque<(Vni, SessionHistory)>>,
}

// === impl EncryptedTunnels ===

impl EncryptedTunnels {
    pub(crate) fn new(env: &Env) -> EncryptedTunnels {
        EncryptedTunnels {
            env: env.clone(),
            tunnels: Mutex::default(),
            sockets: Mutex::default(),
            removed: Mutex::default(),
        }
    }

    /// Creates a network's tunnel, as a TAP device named `link` in `namespace`. It starts without peers and keys.
    pub(crate) async fn create(
        &self,
        network: Vni,
        tunnel: &Tunnel,
        namespace: &Arc<OwnedFd>,
        link: &'static str,
    ) -> io::Result<()> {
        self.remove(network);
        let created = async {
            let wire = self.shared_socket(SocketAddr::new(tunnel.local, tunnel.port))?;
            let tap = inside(namespace, move || Tap::open(link)).await?;
            self.start(network, tunnel, tap, wire)
        };
        let created = created.await;
        let known = created.as_ref().map(Arc::clone).map_err(ToString::to_string);
        self.tunnels.lock().insert(network, known);
        created.map(drop)
    }

    fn shared_socket(&self, at: SocketAddr) -> io::Result<Arc<Socket>> {
        let mut sockets = self.sockets.lock();
        sockets.retain(|_, wire| wire.strong_count() > 0);
        if let Some(wire) = sockets.get(&at).and_then(Weak::upgrade) {
            return Ok(wire);
        }
        let shared = Arc::new(Socket::open(at, Arc::clone(&self.env.rand))?);
        let weak = Arc::downgrade(&shared);
        spawn_thread("swarmlite-open", move || receive_loop::run(&weak))?;
        sockets.insert(at, Arc::downgrade(&shared));
        Ok(shared)
    }

    fn start(&self, network: Vni, tunnel: &Tunnel, tap: Tap, wire: Arc<Socket>) -> io::Result<Arc<EncryptedTunnel>> {
        let history = {
            let mut removed = self.removed.lock();
            removed.iter().position(|(vni, _)| *vni == network).and_then(|at| removed.remove(at)).unzip().1
        };
        let endpoint = EncryptedTunnel::open(network, tunnel, tap, wire, history.unwrap_or_default(), self.env.clone());
        let sender = Arc::clone(&endpoint);
        spawn_thread("swarmlite-seal", move || sender.send_loop())?;
        Ok(endpoint)
    }

    /// Removes a network's tunnel and its TAP device.
    pub(crate) fn remove(&self, network: Vni) {
        if let Some(Ok(endpoint)) = self.tunnels.lock().remove(&network) {
            let history = endpoint.close();
            let mut removed = self.removed.lock();
            if removed.len() == MAX_REMOVED {
                removed.pop_front();
            }
            removed.push_back((network, history));
        }
    }

    fn get(&self, network: Vni) -> Option<Arc<EncryptedTunnel>> {
        self.tunnels.lock().get(&network)?.as_ref().ok().cloned()
    }

    /// Returns the settings of a network's tunnel, if it is encrypted.
    pub(crate) fn tunnel(&self, network: Vni) -> Option<Tunnel> {
        self.get(network).map(|endpoint| endpoint.tunnel.clone())
    }

    /// Returns the node that hosts a MAC address.
    pub(crate) fn node(&self, network: Vni, mac: Mac) -> Option<IpAddr> {
        self.get(network)?.node(mac)
    }

    /// Sets or removes the node for a MAC address. Does nothing if the network has no encrypted tunnel.
    pub(crate) fn set_node(&self, network: Vni, mac: Mac, node: Option<IpAddr>) {
        if let Some(endpoint) = self.get(network) {
            endpoint.set_node(mac, node);
        }
    }

    /// Returns a network's keys.
    pub(crate) fn keys(&self, network: Vni) -> Vec<SharedKey> {
        self.get(network).map(|endpoint| endpoint.keys()).unwrap_or_default()
    }

    /// Sets a network's keys. The first key is used to encrypt. Any of the keys can be used to decrypt.
    pub(crate) fn set_keys(&self, network: Vni, keys: &[SharedKey]) {
        if let Some(endpoint) = self.get(network) {
            endpoint.set_keys(keys);
        }
    }

    /// Checks that a container may join a network. An encrypted network needs a working tunnel with a key.
    pub(crate) fn check(&self, network: Vni) -> io::Result<()> {
        let reason = match self.tunnels.lock().get(&network) {
            None => return Ok(()),
            Some(Ok(endpoint)) if !endpoint.keys().is_empty() => return Ok(()),
            Some(Ok(_)) => "the managers have not sent the encryption key yet",
            Some(Err(reason)) => &reason.clone(),
        };
        Err(io::Error::other(format!("the network is encrypted, but its tunnel on this node is not ready: {reason}")))
    }

    /// Pings the peers with these data path addresses and measures the MTU of their paths, for at most 2 s. Returns the
    /// peers that have answered. A node that shares no encrypted tunnel with this node is not pinged.
    pub(crate) async fn check_paths(&self, peers: &[IpAddr]) -> BTreeMap<IpAddr, PeerPath> {
        let sockets: Vec<(Arc<Socket>, Duration)> = {
            let sockets = self.sockets.lock();
            sockets.values().filter_map(Weak::upgrade).map(|socket| (Arc::clone(&socket), socket.now())).collect()
        };
        for (socket, _) in &sockets {
            socket.change_paths(|paths| peers.iter().for_each(|peer| paths.start_search(*peer)));
        }
        let is_searching = |socket: &Socket| peers.iter().any(|peer| socket.paths.read().is_searching(*peer));
        let last_check = Instant::now() + (CHECK_TIMEOUT - CHECK_INTERVAL);
        while Instant::now() < last_check && sockets.iter().any(|(socket, _)| is_searching(socket)) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let path =
            |peer: IpAddr| sockets.iter().find_map(|(socket, since)| socket.paths.read().answered_since(peer, *since));
        peers.iter().filter_map(|peer| Some((*peer, path(*peer)?))).collect()
    }
}

impl Drop for EncryptedTunnels {
    fn drop(&mut self) {
        for endpoint in self.tunnels.get_mut().values().flatten() {
            endpoint.close();
        }
    }
}

/// Spawns a dedicated thread, because encryption would block the runtime's threads.
fn spawn_thread(name: &'static str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(seams::essential_thread(name, work)).map(drop)
}
