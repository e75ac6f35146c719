//! The local end of one network's encrypted tunnel, which moves frames between a TAP device and the shared socket.

use super::batch::Batch;
use super::fragment::Defragmenter;
use super::frame::{self, MAX_FRAME_BYTES, Reassembler};
use super::path::Outgoing;
use super::path_message::{MessageKind, PathMessage};
use super::path_mtu::MIN_MTU;
use super::payload::{Payload, capacity, for_each_payload};
use super::peers::Peers;
use super::session::{Decryptor, DropReason, ENCRYPTION_OVERHEAD, Encryptor, PacketHeader, SessionHistory, SessionId};
use super::shared_socket::SharedSocket;
use super::tap::Tap;
use crate::Mac;
use crate::overlay::Tunnel;
use model::{SharedKey, Vni};
use parking_lot::{Mutex, RwLock};
use seams::Rand;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The socket that tunnels share.
pub(super) type Socket = SharedSocket<EncryptedTunnel>;

/// The local endpoint of one network's encrypted tunnel.
pub(super) struct EncryptedTunnel {
    pub(super) network: Vni,
    pub(super) tunnel: Tunnel,
    tap: Tap,
    socket: Arc<Socket>,
    rand: Arc<dyn Rand>,
    peers: RwLock<Peers>,
    /// The network's keys. The first one is used for encryption.
    keys: RwLock<Vec<SharedKey>>,
    incoming: Mutex<ReceiveState>,
    /// The session of pings and pongs. Frames have their own, because reassembly relies on consecutive numbers.
    path_encryptor: Mutex<Option<Encryptor>>,
    is_closed: AtomicBool,
}

struct ReceiveState {
    decryptor: Decryptor,
    defragmenter: Defragmenter<(SessionId, u32)>,
    reassembler: Reassembler<(SessionId, u32)>,
}

#[derive(Default)]
struct SendState {
    encryptor: Option<Encryptor>,
    batch: Batch,
    /// The encoded segment that is being fragmented.
    oversized: Vec<u8>,
}

// === impl EncryptedTunnel ===

impl EncryptedTunnel {
    /// Creates an endpoint without peers and keys, and registers it with the socket.
    pub(super) fn open(
        network: Vni,
        tunnel: &Tunnel,
        tap: Tap,
        socket: Arc<Socket>,
        history: SessionHistory,
        rand: Arc<dyn Rand>,
    ) -> Arc<EncryptedTunnel> {
        let identity = tunnel.encrypted_for.unwrap_or(tunnel.local);
        socket.paths.write().set_identity(identity);
        let incoming = ReceiveState {
            decryptor: Decryptor::new(identity, history),
            defragmenter: Defragmenter::default(),
            reassembler: Reassembler::default(),
        };
        let endpoint = Arc::new(EncryptedTunnel {
            network,
            tunnel: tunnel.clone(),
            tap,
            socket,
            rand,
            peers: RwLock::default(),
            keys: RwLock::default(),
            incoming: Mutex::new(incoming),
            path_encryptor: Mutex::default(),
            is_closed: AtomicBool::new(false),
        });
        endpoint.socket.tunnels.write().insert(network, Arc::downgrade(&endpoint));
        endpoint
    }

    /// Stops the tunnel. Returns the replay state, for the network's next tunnel.
    pub(super) fn close(&self) -> SessionHistory {
        self.is_closed.store(true, Ordering::Relaxed);
        self.socket.tunnels.write().remove(&self.network);
        let peers = std::mem::take(&mut *self.peers.write());
        self.socket.change_paths(|paths| peers.nodes().for_each(|node| paths.remove(node, self.network)));
        self.incoming.lock().decryptor.close()
    }

    /// Returns the node that hosts a MAC address.
    pub(super) fn node(&self, mac: Mac) -> Option<IpAddr> {
        self.peers.read().node(mac)
    }

    /// Sets or removes the node for a MAC address.
    pub(super) fn set_node(&self, mac: Mac, node: Option<IpAddr>) {
        let mut peers = self.peers.write();
        let (previous, added) = (peers.node(mac), node.filter(|node| !peers.has(*node)));
        match node {
            Some(node) => peers.put(mac, node),
            None => peers.remove(mac),
        }
        if let Some(node) = added {
            self.socket.change_paths(|paths| paths.add(node, self.network));
        }
        if let Some(node) = previous.filter(|node| !peers.has(*node)) {
            self.socket.change_paths(|paths| paths.remove(node, self.network));
        }
    }

    pub(super) fn keys(&self) -> Vec<SharedKey> {
        self.keys.read().clone()
    }

    pub(super) fn set_keys(&self, keys: &[SharedKey]) {
        self.incoming.lock().decryptor.set_keys(keys.to_vec());
        *self.keys.write() = keys.to_vec();
    }

    /// Sends the frames from the TAP device until the tunnel is closed.
    pub(super) fn send_loop(&self) {
        let (mut buffer, mut state) = (vec![0; MAX_FRAME_BYTES], SendState::default());
        while !self.is_closed.load(Ordering::Relaxed) {
            match self.tap.read(&mut buffer) {
                Ok(None) => {}
                Ok(Some(frame)) => self.send(frame, &mut state),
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

    fn send(&self, frame: &[u8], state: &mut SendState) {
        let Some((destination, source)) = frame::mac_addresses(frame) else { return };
        let Some(node) = self.node(Mac(destination)) else { return };
        let Some(key) = self.keys.read().first().cloned() else { return };
        let route = self.socket.paths.read().route(node);
        if frame.len() > capacity(MIN_MTU, node) && route.next_search.is_some_and(|at| at <= self.socket.now()) {
            self.socket.change_paths(|paths| paths.start_search(node));
        }
        // Without a path MTU, the kernel fragments the packets that exceed the MTU of its route.
        let max_len = route.mtu.map_or(usize::MAX, |mtu| capacity(mtu, node));
        let SendState { encryptor, batch, oversized } = state;
        let send = |datagrams: &[u8], size: usize| self.socket.udp.send(datagrams, size, route.address);
        for_each_payload(frame, source, max_len, oversized, |len, write| {
            let out = batch.append(ENCRYPTION_OVERHEAD + len, send);
            self.session(encryptor, &key).encrypt(node, out, write);
        });
        batch.flush(send);
    }

    /// Sends a ping or a pong. Does nothing if the network has no key yet.
    pub(super) fn send_path_message(&self, outgoing: &Outgoing) {
        let Outgoing { node, to, message, .. } = *outgoing;
        let Some(key) = self.keys.read().first().cloned() else { return };
        let min_len = if message.kind == MessageKind::Ping { capacity(message.probe, node) } else { 0 };
        let (mut encryptor, mut datagram) = (self.path_encryptor.lock(), Vec::new());
        self.session(&mut encryptor, &key).encrypt(node, &mut datagram, |out| message.write(min_len, out));
        let sent = if min_len > 0 {
            self.socket.udp.send_probe(&datagram, to)
        } else {
            self.socket.udp.try_send(&datagram, to)
        };
        if let Err(error) = sent {
            tracing::trace!(%to, %error, "failed to send an encrypted ping or pong");
        }
    }

    /// Returns an encryptor that can encrypt one more datagram with `key`, starting a session if necessary.
    fn session<'a>(&self, encryptor: &'a mut Option<Encryptor>, key: &SharedKey) -> &'a mut Encryptor {
        if encryptor.as_ref().is_some_and(|encryptor| !encryptor.can_continue(key)) {
            *encryptor = None;
        }
        encryptor.get_or_insert_with(|| {
            let mut session = SessionId::default();
            self.rand.fill(&mut session);
            Encryptor::new(self.network, key, session)
        })
    }

    /// Handles a datagram from another node. Returns its content if that is a valid ping or pong.
    pub(super) fn receive(&self, from: SocketAddr, header: &PacketHeader, datagram: &mut [u8]) -> Option<PathMessage> {
        let ReceiveState { decryptor, defragmenter, reassembler } = &mut *self.incoming.lock();
        let (positions, deliver) = (header.sequence_positions(), |frame: &[u8]| self.tap.write(frame));
        match decryptor.decrypt(header, datagram, |plaintext| self.admit(from, plaintext)) {
            Ok(Payload::Segment(segment)) => reassembler.add(&segment, positions, deliver),
            Ok(Payload::Fragment(fragment)) => {
                let ((session, number), _) = positions;
                let first = number.wrapping_sub(fragment.index.into());
                let next = first.wrapping_add(fragment.count.into());
                let segment = defragmenter.add(&fragment, (session, first))?;
                reassembler.add(&segment, ((session, first), (session, next)), deliver);
            }
            Ok(Payload::Path(message)) => return Some(message),
            Err(reason) => {
                tracing::trace!(vxlan_id = %self.network, %from, ?reason, "dropped an encrypted overlay packet");
            }
        }
        None
    }

    /// Decodes an authentic plaintext, and checks that it may come from this address.
    fn admit<'a>(&self, from: SocketAddr, plaintext: &'a [u8]) -> Result<Payload<'a>, DropReason> {
        let payload = Payload::read(plaintext).ok_or(DropReason::Malformed)?;
        let is_hosted = |mac: [u8; 6]| self.node(Mac(mac)).is_some_and(|node| self.socket.is_source_of(node, from));
        let is_valid = match &payload {
            Payload::Segment(segment) => segment.mac_addresses().is_some_and(|(_, source)| is_hosted(source)),
            Payload::Fragment(fragment) => is_hosted(fragment.source),
            Payload::Path(message) => self.socket.paths.read().accepts(self.network, from, message),
        };
        if is_valid { Ok(payload) } else { Err(DropReason::WrongSender) }
    }

    /// Delivers a partly reassembled frame. Called when the socket has no more datagrams, or the next datagram belongs
    /// to another network.
    pub(super) fn flush(&self) {
        self.incoming.lock().reassembler.flush(|frame| self.tap.write(frame));
    }
}
