//! Encryption and decryption of tunnel datagrams, without I/O.
//!
//! ```text
//! header:     version u8 | network u24 | key id u32 | session id (12 bytes) | number u32
//! encrypted:  payload | authentication tag (16 bytes)
//! AAD:        header | the receiver's address
//! ```
//! Integers are big-endian.
//!
//! AES-GCM must never use a nonce twice with the same key. A counter alone cannot ensure that, because many nodes share
//! a network's key and no node persists its counter. Each sender therefore starts a session: it picks a random session
//! ID and derives a session key from that ID and the network's key. The nonce is the datagram's number in the session.
//! `renewal.rs` decides when a session ends.

use super::path_message::octets;
use super::replay_notice::ReplayNotice;
use super::replay_window::ReplayWindow;
use model::{SharedKey, Vni};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

const VERSION: u8 = 1;
/// The size of the plaintext header.
const HEADER_BYTES: usize = 24;
/// The size of the authentication tag.
const TAG_BYTES: usize = 16;
/// The bytes that a datagram adds to its payload.
pub(super) const ENCRYPTION_OVERHEAD: usize = HEADER_BYTES + TAG_BYTES;
/// The maximum number of sessions that keep a derived key and a full replay window. A node has one session for its
/// frames on a network, and one for its pings.
const MAX_ACTIVE_SESSIONS: usize = 4096;
/// The number of active sessions per peer: its two current sessions, and their predecessors.
const ACTIVE_SESSIONS_PER_PEER: usize = 4;
/// The maximum number of active and inactive sessions together. An inactive session keeps only its highest datagram
/// number. At this limit, new sessions are rejected until the key rotates. Sessions are never evicted to make space,
/// because an evicted session's datagrams could be replayed.
pub(super) const MAX_SESSIONS: usize = 262_144;

/// A random session identifier.
pub(super) type SessionId = [u8; 12];

/// Identifies a session by the ID of its network key and its session ID. Both are authenticated, unlike a datagram's
/// source address.
type SessionKey = (u32, SessionId);

/// The highest accepted datagram number of each inactive session.
pub(super) type SessionHistory = BTreeMap<SessionKey, u32>;

/// The plaintext header of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PacketHeader {
    pub(super) network: Vni,
    key: u32,
    session: SessionId,
    number: u32,
}

/// Encrypts this node's datagrams for one network.
#[cfg_attr(test, derive(Clone))]
pub(super) struct Encryptor {
    next: Option<PacketHeader>,
    key: LessSafeKey,
}

/// Decrypts other nodes' datagrams for one network.
pub(super) struct Decryptor {
    /// This node's data path address.
    local: IpAddr,
    keys: Vec<SharedKey>,
    active: BTreeMap<SessionKey, Session>,
    /// The keys of `active`, oldest first.
    order: VecDeque<SessionKey>,
    max_active: usize,
    history: SessionHistory,
}

struct Session {
    key: LessSafeKey,
    window: ReplayWindow,
}

/// The reason why a datagram is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DropReason {
    Malformed,
    UnknownKey,
    Forged,
    Replayed,
    /// The frame's source MAC address does not belong to a container on the node that sent the datagram, or a ping or
    /// pong is not expected from there.
    WrongSender,
    TooManySessions,
}

fn derive_session_key(session: &SessionId, key: &SharedKey) -> LessSafeKey {
    let secret = Salt::new(HKDF_SHA256, session).extract(&key.key);
    let derived =
        secret.expand(&[b"swarmlite tunnel session"], &AES_256_GCM).expect("HKDF supports the AES key length");
    LessSafeKey::new(UnboundKey::from(derived))
}

// === impl PacketHeader ===

impl PacketHeader {
    /// Parses a datagram's header. Returns `None` if it is too short or has another version.
    pub(super) fn read(datagram: &[u8]) -> Option<PacketHeader> {
        let [VERSION, n0, n1, n2, k0, k1, k2, k3, rest @ ..] = datagram.first_chunk::<HEADER_BYTES>()? else {
            return None;
        };
        let (session, number) = (rest.first_chunk()?, rest.last_chunk()?);
        Some(PacketHeader {
            network: Vni(u32::from_be_bytes([0, *n0, *n1, *n2])),
            key: u32::from_be_bytes([*k0, *k1, *k2, *k3]),
            session: *session,
            number: u32::from_be_bytes(*number),
        })
    }

    fn bytes(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&self.network.0.to_be_bytes());
        bytes[0] = VERSION;
        bytes[4..8].copy_from_slice(&self.key.to_be_bytes());
        bytes[8..20].copy_from_slice(&self.session);
        bytes[20..].copy_from_slice(&self.number.to_be_bytes());
        bytes
    }

    fn nonce(&self) -> Nonce {
        let mut nonce = [0; 12];
        nonce[8..].copy_from_slice(&self.number.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    /// Returns the AEAD associated data: the header and the receiver's address. The address prevents a datagram from
    /// being replayed to another node.
    fn associated_data(&self, to: IpAddr) -> Aad<[u8; HEADER_BYTES + 16]> {
        let mut bytes = [0; HEADER_BYTES + 16];
        bytes[..HEADER_BYTES].copy_from_slice(&self.bytes());
        bytes[HEADER_BYTES..].copy_from_slice(&octets(to));
        Aad::from(bytes)
    }

    /// Returns two pairs of session ID and datagram number: one for this datagram, and one for the sender's next
    /// datagram.
    pub(super) fn sequence_positions(&self) -> ((SessionId, u32), (SessionId, u32)) {
        ((self.session, self.number), (self.session, self.number.wrapping_add(1)))
    }
}

// === impl Encryptor ===

impl Encryptor {
    /// Starts a session, whose ID must be random.
    pub(super) fn new(network: Vni, key: &SharedKey, session: SessionId) -> Encryptor {
        let next = Some(PacketHeader { network, key: key.id, session, number: 0 });
        Encryptor { next, key: derive_session_key(&session, key) }
    }

    /// Returns true if the session can continue with this key. Otherwise, the caller must start a new session.
    pub(super) fn can_continue(&self, key: &SharedKey) -> bool {
        self.next.is_some_and(|next| next.key == key.id)
    }

    /// Returns true if a peer has received a number that this session has not used yet.
    pub(super) fn is_behind(&self, notice: &ReplayNotice) -> bool {
        self.next.is_some_and(|next| next.session == notice.session && next.number <= notice.newest)
    }

    /// Appends a datagram whose payload `write` appends. Returns `false` if the session's counter is exhausted.
    pub(super) fn encrypt(&mut self, to: IpAddr, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let Some(header) = self.next else { return false };
        self.next = header.number.checked_add(1).map(|number| PacketHeader { number, ..header });
        out.extend(header.bytes());
        let begin = out.len();
        write(out);
        let tag = self.key.seal_in_place_separate_tag(header.nonce(), header.associated_data(to), &mut out[begin..]);
        out.extend(tag.expect("a payload is shorter than 64 GiB").as_ref());
        true
    }
}

// === impl Decryptor ===

impl Decryptor {
    /// Creates a decryptor that has no keys yet. It treats the datagrams recorded in `history` as replays.
    pub(super) fn new(local: IpAddr, history: SessionHistory) -> Decryptor {
        let (active, order) = (BTreeMap::new(), VecDeque::new());
        Decryptor { local, keys: Vec::new(), active, order, max_active: MAX_ACTIVE_SESSIONS, history }
    }

    /// Limits the active sessions to those that this many peers need. Most older ones have ended.
    pub(super) fn set_peers(&mut self, peers: usize) {
        self.max_active = (ACTIVE_SESSIONS_PER_PEER * (peers + 1)).min(MAX_ACTIVE_SESSIONS);
    }

    /// Returns the notice for the sender of a replayed datagram, or `None` if its session is unknown.
    pub(super) fn notice(&self, header: &PacketHeader) -> Option<ReplayNotice> {
        let id = (header.key, header.session);
        let active = self.active.get(&id).map(|session| session.window.newest());
        Some(ReplayNotice { session: header.session, newest: active.or_else(|| self.history.get(&id).copied())? })
    }

    /// Drops the keys and returns the replay state, for the network's next decryptor.
    pub(super) fn close(&mut self) -> SessionHistory {
        self.keys.clear();
        while self.deactivate_oldest() {}
        std::mem::take(&mut self.history)
    }

    /// Sets the keys. Datagrams encrypted with any other key are rejected from now on.
    pub(super) fn set_keys(&mut self, keys: Vec<SharedKey>) {
        let key = |keys: &[SharedKey], id: u32| keys.iter().find(|key| key.id == id).map(|key| key.key);
        self.active.retain(|(id, _), _| key(&keys, *id) == key(&self.keys, *id));
        self.order.retain(|session| self.active.contains_key(session));
        self.history.retain(|(id, _), _| key(&keys, *id).is_some());
        self.keys = keys;
    }

    /// Decrypts a datagram in place. The replay state changes only if the datagram is authentic and `admit` accepts
    /// its payload. Otherwise, an attacker could copy a datagram and send it from another address. If the copy arrived
    /// first, the original would be rejected as a replay.
    pub(super) fn decrypt<'a, T>(
        &mut self,
        header: &PacketHeader,
        datagram: &'a mut [u8],
        admit: impl FnOnce(&'a [u8]) -> Result<T, DropReason>,
    ) -> Result<T, DropReason> {
        let ciphertext = datagram.get_mut(HEADER_BYTES..).ok_or(DropReason::Malformed)?;
        let (id, associated) = ((header.key, header.session), header.associated_data(self.local));
        let verify = move |key: &LessSafeKey| {
            let buffer = ciphertext;
            let plaintext = key.open_in_place(header.nonce(), associated, buffer).map_err(|_| DropReason::Forged)?;
            admit(plaintext)
        };
        if let Some(session) = self.active.get_mut(&id) {
            let payload = verify(&session.key)?;
            return if session.window.accept(header.number) { Ok(payload) } else { Err(DropReason::Replayed) };
        }
        let key = self.keys.iter().find(|key| key.id == header.key).ok_or(DropReason::UnknownKey)?;
        let key = derive_session_key(&header.session, key);
        let payload = verify(&key)?;
        let mut window = match self.history.get(&id) {
            Some(highest) => ReplayWindow::after(*highest),
            None if self.active.len() + self.history.len() >= MAX_SESSIONS => return Err(DropReason::TooManySessions),
            None => ReplayWindow::new(),
        };
        if !window.accept(header.number) {
            return Err(DropReason::Replayed);
        }
        while self.active.len() >= self.max_active && self.deactivate_oldest() {}
        self.history.remove(&id);
        self.order.push_back(id);
        self.active.insert(id, Session { key, window });
        Ok(payload)
    }

    /// Moves the oldest active session to the history, which keeps only its highest datagram number. Returns `false` if
    /// no session is active.
    fn deactivate_oldest(&mut self) -> bool {
        let Some(id) = self.order.pop_front() else { return false };
        self.history.extend(self.active.remove(&id).map(|session| (id, session.window.newest())));
        true
    }
}

#[cfg(test)]
mod tests;
