//! The local end of one network's encrypted tunnel, which moves frames between a TAP device and the shared socket.

use super::batch::Batch;
use super::fragment::Defragmenter;
use super::frame::{self, MAX_FRAME_BYTES, Reassembler};
use super::path::Outgoing;
use super::path_message::{MessageKind, PathMessage};
use super::path_mtu::MIN_MTU;
use super::payload::{Payload, capacity, for_each_payload};
use super::peers::Peers;
use super::renewal::{Sending, Sessions};
use super::replay_notice::ReplayNotice;
use super::session::{Decryptor, DropReason, ENCRYPTION_OVERHEAD, PacketHeader, SessionHistory, SessionId};
use super::shared_socket::SharedSocket;
use super::tap::Tap;
use crate::Mac;
use crate::overlay::Tunnel;
use model::{SharedKey, Vni};
use parking_lot::{Mutex, RwLock};
use seams::Env;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The minimum time between two notices about replayed datagrams.
const NOTICE_INTERVAL: Duration = Duration::from_millis(100);

/// The socket that tunnels share.
pub(super) type Socket = SharedSocket<EncryptedTunnel>;

/// The local endpoint of one network's encrypted tunnel.
pub(super) struct EncryptedTunnel {
    pub(super) network: Vni,
    pub(super) tunnel: Tunnel,
    tap: Tap,
    socket: Arc<Socket>,
    env: Env,
    peers: RwLock<Peers>,
    /// The network's keys. The first one is used for encryption.
    keys: RwLock<Vec<SharedKey>>,
    incoming: Mutex<ReceiveState>,
    /// No other lock is acquired while this one is held.
    sessions: Mutex<SendSessions>,
    is_closed: AtomicBool,
}

/// Frames have sessions of their own, because reassembly relies on consecutive numbers.
#[derive(Default)]
struct SendSessions {
    frames: Sessions,
    messages: Sessions,
}

struct ReceiveState {
    decryptor: Decryptor,
    defragmenter: Defragmenter<(SessionId, u32)>,
    reassembler: Reassembler<(SessionId, u32)>,
    /// The earliest time for the next [`ReplayNotice`].
    next_notice: Duration,
}

#[derive(Default)]
struct SendState {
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
        env: Env,
    ) -> Arc<EncryptedTunnel> {
        let identity = tunnel.encrypted_for.unwrap_or(tunnel.local);
        socket.paths.write().set_identity(identity);
        let incoming = ReceiveState {
            decryptor: Decryptor::new(identity, history),
            defragmenter: Defragmenter::default(),
            reassembler: Reassembler::default(),
            next_notice: Duration::ZERO,
        };
        let endpoint = Arc::new(EncryptedTunnel {
            network,
            tunnel: tunnel.clone(),
            tap,
            socket,
            env,
            peers: RwLock::default(),
            keys: RwLock::default(),
            incoming: Mutex::new(incoming),
            sessions: Mutex::default(),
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
        let count = peers.count();
        // The receiving thread takes these two locks in the opposite order.
        drop(peers);
        self.incoming.lock().decryptor.set_peers(count);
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
        let (SendState { batch, oversized }, sending) = (state, self.sending(&key));
        let send = |datagrams: &[u8], size: usize| self.socket.udp.send(datagrams, size, route.address);
        for_each_payload(frame, source, max_len, oversized, |len, write| {
            let out = batch.append(ENCRYPTION_OVERHEAD + len, send);
            self.sessions.lock().frames.encryptor(&sending).encrypt(node, out, write);
        });
        batch.flush(send);
    }

    /// Sends a ping or a pong. Does nothing if the network has no key yet.
    pub(super) fn send_path_message(&self, outgoing: &Outgoing) {
        let Outgoing { node, to, message, .. } = *outgoing;
        let min_len = if message.kind == MessageKind::Ping { capacity(message.probe, node) } else { 0 };
        let Some(datagram) = self.encrypt_message(node, |out| message.write(min_len, out)) else { return };
        let sent = if min_len > 0 {
            self.socket.udp.send_probe(&datagram, to)
        } else {
            self.socket.udp.try_send(&datagram, to)
        };
        if let Err(error) = sent {
            tracing::trace!(%to, %error, "failed to send an encrypted ping or pong");
        }
    }

    /// Returns the datagram for a message to a node, or `None` if the network has no key yet.
    fn encrypt_message(&self, node: IpAddr, write: impl FnOnce(&mut Vec<u8>)) -> Option<Vec<u8>> {
        let key = self.keys.read().first().cloned()?;
        let (sending, mut datagram) = (self.sending(&key), Vec::new());
        self.sessions.lock().messages.encryptor(&sending).encrypt(node, &mut datagram, write).then_some(datagram)
    }

    fn sending<'a>(&'a self, key: &'a SharedKey) -> Sending<'a> {
        let (network, peers, rand) = (self.network, self.peers.read().count(), &*self.env.rand);
        Sending { network, key, peers, now: self.socket.now(), unix_now: self.env.clock.unix_now(), rand }
    }

    /// Sends a notice over the node's path, so that a replay from another address gets no response.
    fn send_notice(&self, node: IpAddr, notice: &ReplayNotice) {
        let Some(datagram) = self.encrypt_message(node, |out| notice.write(out)) else { return };
        let to = self.socket.paths.read().route(node).address;
        if let Err(error) = self.socket.udp.try_send(&datagram, to) {
            tracing::trace!(%to, %error, "failed to report a replayed packet to its sender");
        }
    }

    /// Ends the sessions of all networks if the notice proves that this node's memory was rolled back.
    fn receive_notice(&self, notice: &ReplayNotice) {
        let is_behind =
            |sessions: &SendSessions| sessions.frames.is_behind(notice) || sessions.messages.is_behind(notice);
        if !is_behind(&self.sessions.lock()) {
            return;
        }
        tracing::warn!(
            "this node has repeated the numbers of encrypted packets, probably because its memory was restored from a \
             snapshot; starting new sessions"
        );
        let tunnels: Vec<_> = self.socket.tunnels.read().values().filter_map(Weak::upgrade).collect();
        for tunnel in tunnels {
            let SendSessions { frames, messages } = &mut *tunnel.sessions.lock();
            frames.end();
            messages.end();
        }
    }

    /// Handles a datagram from another node. Returns its content if that is a valid ping or pong.
    pub(super) fn receive(&self, from: SocketAddr, header: &PacketHeader, datagram: &mut [u8]) -> Option<PathMessage> {
        let ReceiveState { decryptor, defragmenter, reassembler, next_notice } = &mut *self.incoming.lock();
        let (positions, deliver) = (header.sequence_positions(), |frame: &[u8]| self.tap.write(frame));
        let mut sender = None;
        let decrypted = decryptor.decrypt(header, datagram, |plaintext| {
            let payload = Payload::read(plaintext).ok_or(DropReason::Malformed)?;
            sender = self.admit(from, &payload)?;
            Ok(payload)
        });
        match decrypted {
            Ok(Payload::Segment(segment)) => reassembler.add(&segment, positions, deliver),
            Ok(Payload::Fragment(fragment)) => {
                let ((session, number), _) = positions;
                let first = number.wrapping_sub(fragment.index.into());
                let next = first.wrapping_add(fragment.count.into());
                let segment = defragmenter.add(&fragment, (session, first))?;
                reassembler.add(&segment, ((session, first), (session, next)), deliver);
            }
            Ok(Payload::Path(message)) => return Some(message),
            Ok(Payload::Replay(notice)) => self.receive_notice(&notice),
            Err(reason) => {
                if reason == DropReason::Replayed
                    && *next_notice <= self.socket.now()
                    && let Some((node, notice)) = sender.zip(decryptor.notice(header))
                {
                    *next_notice = self.socket.now() + NOTICE_INTERVAL;
                    self.send_notice(node, &notice);
                }
                tracing::trace!(vxlan_id = %self.network, %from, ?reason, "dropped an encrypted overlay packet");
            }
        }
        None
    }

    /// Checks that an authentic payload may come from this address. Returns the node that sent it, unless it is a
    /// notice, which is valid from anywhere and is never answered.
    fn admit(&self, from: SocketAddr, payload: &Payload<'_>) -> Result<Option<IpAddr>, DropReason> {
        let host_of = |mac: [u8; 6]| self.node(Mac(mac)).filter(|node| self.socket.is_source_of(*node, from));
        let sender = match payload {
            Payload::Segment(segment) => segment.mac_addresses().and_then(|(_, source)| host_of(source)),
            Payload::Fragment(fragment) => host_of(fragment.source),
            Payload::Path(message) => {
                self.socket.paths.read().accepts(self.network, from, message).then_some(message.sender)
            }
            Payload::Replay(_) => return Ok(None),
        };
        sender.map(Some).ok_or(DropReason::WrongSender)
    }

    /// Delivers a partly reassembled frame. Called when the socket has no more datagrams, or the next datagram belongs
    /// to another network.
    pub(super) fn flush(&self) {
        self.incoming.lock().reassembler.flush(|frame| self.tap.write(frame));
    }
}

#[cfg(test)]
mod tests;
