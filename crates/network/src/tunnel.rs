//! Encrypted tunnels between nodes. They run in user space, so that they work the same on every kernel.
//!
//! Instead of a VXLAN device, the network's bridge has a TAP port that passes frames to this process. The process
//! splits each frame into segments, encrypts them and sends them over UDP. A received frame is accepted only from the
//! node that hosts its source MAC address. A frame is sent only if its destination is a known remote container.
//! Broadcasts are never sent.

mod frame;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
mod peers;
mod replay_window;
mod session;
mod socket;
mod tap;

use crate::Mac;
use crate::namespace::inside;
use crate::overlay::Tunnel;
use frame::{MAX_FRAME_BYTES, Reassembler, SEGMENT_HEADER_BYTES, Segment};
use model::{SharedKey, Vni};
use parking_lot::{Mutex, RwLock};
use peers::Peers;
use seams::Rand;
use session::{Decryptor, ENCRYPTION_OVERHEAD, Encryptor, PacketHeader, SessionHistory, SessionId};
use socket::TunnelSocket;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use tap::Tap;

/// The bytes that the tunnel adds to a packet: the UDP header, the encryption overhead, the segment header and the
/// inner Ethernet header. The outer IP header is not included.
pub(crate) const OVERHEAD: u32 = 8 + ENCRYPTION_OVERHEAD as u32 + SEGMENT_HEADER_BYTES as u32 + 14;

/// The maximum number of removed tunnels whose replay state is kept.
const MAX_REMOVED: usize = 256;

/// This node's encrypted tunnels.
pub(crate) struct EncryptedTunnels {
    rand: Arc<dyn Rand>,
    /// The tunnel of each network, or the error from creating it.
    tunnels: Mutex<BTreeMap<Vni, Result<Arc<EncryptedTunnel>, String>>>,
    sockets: Mutex<BTreeMap<SocketAddr, Weak<SharedSocket>>>,
    /// The replay protection state of removed tunnels, oldest first. When a container joins the network again, the
    /// tunnel is recreated. The new tunnel needs this state to keep rejecting replayed datagrams.
    removed: Mutex<VecDeque<(Vni, SessionHistory)>>,
}

/// The local endpoint of one network's encrypted tunnel.
struct EncryptedTunnel {
    network: Vni,
    tunnel: Tunnel,
    tap: Tap,
    socket: Arc<SharedSocket>,
    peers: RwLock<Peers>,
    /// The network's keys. The first one is used for encryption.
    keys: RwLock<Vec<SharedKey>>,
    incoming: Mutex<ReceiveState>,
    is_closed: AtomicBool,
}

struct ReceiveState {
    decryptor: Decryptor,
    reassembler: Reassembler<(SessionId, u32)>,
}

/// A UDP socket and the tunnels that share it.
struct SharedSocket {
    udp: TunnelSocket,
    tunnels: RwLock<BTreeMap<Vni, Weak<EncryptedTunnel>>>,
}

// === impl EncryptedTunnels ===

impl EncryptedTunnels {
    pub(crate) fn new(rand: Arc<dyn Rand>) -> EncryptedTunnels {
        EncryptedTunnels { rand, tunnels: Mutex::default(), sockets: Mutex::default(), removed: Mutex::default() }
    }

    /// Creates a network's tunnel, as a TAP device named `link` in the network's namespace. It starts without peers and
    /// keys.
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

    fn shared_socket(&self, at: SocketAddr) -> io::Result<Arc<SharedSocket>> {
        let mut sockets = self.sockets.lock();
        sockets.retain(|_, wire| wire.strong_count() > 0);
        if let Some(wire) = sockets.get(&at).and_then(Weak::upgrade) {
            return Ok(wire);
        }
        let wire =
            TunnelSocket::open(at).map_err(|error| io::Error::new(error.kind(), format!("UDP {at}: {error}")))?;
        let shared = Arc::new(SharedSocket { udp: wire, tunnels: RwLock::default() });
        let weak = Arc::downgrade(&shared);
        spawn_thread("swarmlite-open", move || SharedSocket::receive_loop(&weak))?;
        sockets.insert(at, Arc::downgrade(&shared));
        Ok(shared)
    }

    fn start(
        &self,
        network: Vni,
        tunnel: &Tunnel,
        tap: Tap,
        wire: Arc<SharedSocket>,
    ) -> io::Result<Arc<EncryptedTunnel>> {
        let history = {
            let mut removed = self.removed.lock();
            removed.iter().position(|(vni, _)| *vni == network).and_then(|at| removed.remove(at)).unzip().1
        };
        let decryptor = Decryptor::new(tunnel.encrypted_for.unwrap_or(tunnel.local), history.unwrap_or_default());
        let incoming = ReceiveState { decryptor, reassembler: Reassembler::default() };
        let endpoint = Arc::new(EncryptedTunnel {
            network,
            tunnel: tunnel.clone(),
            tap,
            socket: wire,
            peers: RwLock::default(),
            keys: RwLock::default(),
            incoming: Mutex::new(incoming),
            is_closed: AtomicBool::new(false),
        });
        endpoint.socket.tunnels.write().insert(network, Arc::downgrade(&endpoint));
        let (sender, rand) = (Arc::clone(&endpoint), Arc::clone(&self.rand));
        spawn_thread("swarmlite-seal", move || sender.send_loop(&*rand))?;
        Ok(endpoint)
    }

    /// Removes a network's tunnel and its TAP device.
    pub(crate) fn remove(&self, network: Vni) {
        if let Some(Ok(endpoint)) = self.tunnels.lock().remove(&network) {
            endpoint.close();
            let history = endpoint.incoming.lock().decryptor.close();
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
        self.get(network)?.peers.read().node(mac)
    }

    /// Sets or removes the node for a MAC address. Returns `false` if the network's tunnel is not encrypted.
    pub(crate) fn set_node(&self, network: Vni, mac: Mac, node: Option<IpAddr>) -> bool {
        let Some(endpoint) = self.get(network) else { return false };
        let mut peers = endpoint.peers.write();
        match node {
            Some(node) => peers.put(mac, node),
            None => peers.remove(mac),
        }
        true
    }

    /// Returns a network's keys.
    pub(crate) fn keys(&self, network: Vni) -> Vec<SharedKey> {
        self.get(network).map(|endpoint| endpoint.keys.read().clone()).unwrap_or_default()
    }

    /// Sets a network's keys. The first key is used to encrypt. Any of the keys can be used to decrypt.
    pub(crate) fn set_keys(&self, network: Vni, keys: &[SharedKey]) {
        if let Some(endpoint) = self.get(network) {
            endpoint.incoming.lock().decryptor.set_keys(keys.to_vec());
            *endpoint.keys.write() = keys.to_vec();
        }
    }

    /// Checks that a container may join a network. An encrypted network needs a working tunnel with a key.
    pub(crate) fn check(&self, network: Vni) -> io::Result<()> {
        let reason = match self.tunnels.lock().get(&network) {
            None => return Ok(()),
            Some(Ok(endpoint)) if !endpoint.keys.read().is_empty() => return Ok(()),
            Some(Ok(_)) => "the managers have not sent the encryption key yet",
            Some(Err(reason)) => &reason.clone(),
        };
        Err(io::Error::other(format!("the network is encrypted, but its tunnel on this node is not ready: {reason}")))
    }
}

impl Drop for EncryptedTunnels {
    fn drop(&mut self) {
        self.tunnels.get_mut().values().flatten().for_each(|endpoint| endpoint.close());
    }
}

/// Spawns a dedicated thread, because encryption would block the runtime's threads.
fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(work).map(drop)
}

// === impl EncryptedTunnel ===

impl EncryptedTunnel {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.socket.tunnels.write().remove(&self.network);
    }

    /// Sends the frames from the TAP device until the tunnel is closed.
    fn send_loop(&self, rand: &dyn Rand) {
        let (mut buffer, mut datagrams) = (vec![0; MAX_FRAME_BYTES], Vec::with_capacity(2 * socket::MAX_BATCH_BYTES));
        let mut encryptor = None;
        while !self.is_closed.load(Ordering::Relaxed) {
            match self.tap.read(&mut buffer) {
                Ok(None) => {}
                Ok(Some(frame)) => self.send(frame, &mut encryptor, &mut datagrams, rand),
                Err(error) => {
                    return tracing::debug!(
                        vxlan_id = %self.network,
                        %error,
                        "stopped reading an encrypted network's TAP device; this is expected if the tunnel was removed"
                    );
                }
            }
        }
    }

    fn send(&self, frame: &[u8], encryptor: &mut Option<Encryptor>, datagrams: &mut Vec<u8>, rand: &dyn Rand) {
        let mut segments = Segment::split(frame).peekable();
        let node = segments.peek().and_then(Segment::mac_addresses).and_then(|(to, _)| self.peers.read().node(Mac(to)));
        let Some((node, key)) = node.zip(self.keys.read().first().cloned()) else { return };
        let to = SocketAddr::new(node, self.tunnel.port);
        datagrams.clear();
        let (mut datagram_size, mut count) = (0, 0);
        for segment in segments {
            let len = ENCRYPTION_OVERHEAD + segment.len();
            if count == socket::MAX_BATCH_DATAGRAMS || datagrams.len() + len > socket::MAX_BATCH_BYTES {
                self.socket.udp.send(datagrams, datagram_size, to);
                datagrams.clear();
                count = 0;
            }
            if count == 0 {
                datagram_size = len;
            }
            let encryptor = match encryptor {
                Some(encryptor) if encryptor.can_continue(&key) => encryptor,
                _ => {
                    let mut session = SessionId::default();
                    rand.fill(&mut session);
                    encryptor.insert(Encryptor::new(self.network, &key, session))
                }
            };
            encryptor.encrypt(&segment, node, datagrams);
            count += 1;
        }
        if count > 0 {
            self.socket.udp.send(datagrams, datagram_size, to);
        }
    }

    /// Handles a datagram from another node.
    fn receive(&self, from: IpAddr, header: &PacketHeader, datagram: &mut [u8]) {
        if !self.peers.read().has(from) {
            return;
        }
        let ReceiveState { decryptor, reassembler } = &mut *self.incoming.lock();
        let is_sender_valid = |segment: &Segment<'_>| {
            segment.mac_addresses().is_some_and(|(_, sender)| self.peers.read().node(Mac(sender)) == Some(from))
        };
        match decryptor.decrypt(header, datagram, is_sender_valid) {
            Ok(segment) => reassembler.add(&segment, header.sequence_positions(), |frame| self.tap.write(frame)),
            Err(reason) => {
                tracing::trace!(vxlan_id = %self.network, %from, ?reason, "dropped an encrypted overlay packet")
            }
        }
    }

    /// Delivers a partly reassembled frame. Called when the socket has no more datagrams, or the next datagram belongs
    /// to another network.
    fn flush(&self) {
        self.incoming.lock().reassembler.flush(|frame| self.tap.write(frame));
    }
}

// === impl SharedSocket ===

impl SharedSocket {
    /// Receives datagrams until no tunnel uses the socket.
    fn receive_loop(this: &Weak<SharedSocket>) {
        let mut buffer = vec![0; socket::MAX_BATCH_BYTES];
        let mut last: Option<Arc<EncryptedTunnel>> = None;
        while let Some(shared) = this.upgrade() {
            match shared.udp.receive(&mut buffer) {
                Ok(Some(received)) => {
                    for datagram in buffer[..received.bytes].chunks_mut(received.datagram_size) {
                        let Some(header) = PacketHeader::read(datagram) else { continue };
                        if last.as_ref().is_none_or(|endpoint| endpoint.network != header.network) {
                            last.take().inspect(|endpoint| endpoint.flush());
                            last = shared.tunnels.read().get(&header.network).and_then(Weak::upgrade);
                        }
                        if let Some(endpoint) = &last {
                            endpoint.receive(received.from, &header, datagram);
                        }
                    }
                }
                Ok(None) => {
                    last.take().inspect(|endpoint| endpoint.flush());
                    shared.udp.wait();
                }
                // An ICMP error for an earlier datagram. The socket is still usable.
                Err(error) => tracing::trace!(%error, "failed to read from the UDP socket of encrypted networks"),
            }
        }
    }
}
