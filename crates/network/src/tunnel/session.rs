//! Sealed datagrams, and who seals and opens them. Pure.
//!
//! ```text
//! clear:   version u8 | network u24 | key id u32 | session 12 | number u32
//! sealed:  a segment of a frame      (+ tag 16)
//! AAD:     all that is clear | the receiver's address
//! ```
//! Numbers are big-endian. No two datagrams are sealed with the same key and nonce, though many nodes share a network's key and none
//! of them remembers anything: whoever begins to send chooses a session at random, seals with a key that follows from it, and counts.

use super::frame::Segment;
use super::window::Window;
use model::{SharedKey, Vni};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

const VERSION: u8 = 1;
/// Before what is sealed.
const CLEAR_BYTES: usize = 24;
/// After it.
const TAG_BYTES: usize = 16;
/// What a datagram has beside the segment.
pub(super) const SEAL_BYTES: usize = CLEAR_BYTES + TAG_BYTES;
/// Sessions that keep a derived key and a full replay window. A node starts a session when it begins to send on a network, with each
/// new key, and after 2^32 datagrams.
const ACTIVE_MAX: usize = 4096;
/// Sessions that are tracked in all. Further ones are rejected until the key rotates, because evicting one would allow replays.
const SESSIONS_MAX: usize = 262_144;

/// Names a session.
pub(super) type SessionId = [u8; 12];

/// The id of a network key, and a session under it. Both are authenticated, unlike a datagram's source address.
type SessionKey = (u32, SessionId);

/// The highest accepted datagram number of each inactive session.
pub(super) type SessionHistory = BTreeMap<SessionKey, u32>;

/// What is clear of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Clear {
    pub(super) network: Vni,
    key: u32,
    session: SessionId,
    number: u32,
}

/// Seals what this node sends on a network.
pub(super) struct Sealer {
    next: Option<Clear>,
    key: LessSafeKey,
}

/// Opens what other nodes send on a network.
pub(super) struct Opener {
    /// The address at which this node takes it.
    here: IpAddr,
    keys: Vec<SharedKey>,
    active: BTreeMap<SessionKey, Session>,
    /// The keys of `active`, oldest first.
    order: VecDeque<SessionKey>,
    history: SessionHistory,
}

struct Session {
    key: LessSafeKey,
    window: Window,
}

/// Why a datagram is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bad {
    Malformed,
    UnknownKey,
    Forged,
    Replayed,
    /// The frame's sender is not on the node that the datagram came from.
    WrongSender,
    TooManySessions,
}

fn key_of(session: &SessionId, key: &SharedKey) -> LessSafeKey {
    let secret = Salt::new(HKDF_SHA256, session).extract(&key.key);
    let derived = secret.expand(&[b"swarmlite tunnel session"], &AES_256_GCM).expect("the length of a key is allowed");
    LessSafeKey::new(UnboundKey::from(derived))
}

// === impl Clear ===

impl Clear {
    /// Reads what is clear of a datagram; `None` when it is none of ours.
    pub(super) fn read(datagram: &[u8]) -> Option<Clear> {
        let [VERSION, n0, n1, n2, k0, k1, k2, k3, rest @ ..] = datagram.first_chunk::<CLEAR_BYTES>()? else {
            return None;
        };
        let (session, number) = (rest.first_chunk()?, rest.last_chunk()?);
        Some(Clear {
            network: Vni(u32::from_be_bytes([0, *n0, *n1, *n2])),
            key: u32::from_be_bytes([*k0, *k1, *k2, *k3]),
            session: *session,
            number: u32::from_be_bytes(*number),
        })
    }

    fn bytes(&self) -> [u8; CLEAR_BYTES] {
        let mut bytes = [0; CLEAR_BYTES];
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

    /// With the receiver's address, so that nobody can send it to another node.
    fn associated(&self, to: IpAddr) -> Aad<[u8; CLEAR_BYTES + 16]> {
        let to = match to {
            IpAddr::V4(v4) => v4.to_ipv6_mapped(),
            IpAddr::V6(v6) => v6,
        };
        let mut bytes = [0; CLEAR_BYTES + 16];
        bytes[..CLEAR_BYTES].copy_from_slice(&self.bytes());
        bytes[CLEAR_BYTES..].copy_from_slice(&to.octets());
        Aad::from(bytes)
    }

    /// Which datagram it is, and which one the sender seals after it.
    pub(super) fn place(&self) -> ((SessionId, u32), (SessionId, u32)) {
        ((self.session, self.number), (self.session, self.number.wrapping_add(1)))
    }
}

// === impl Sealer ===

impl Sealer {
    /// Begins a session, whose id must be random.
    pub(super) fn new(network: Vni, key: &SharedKey, session: SessionId) -> Sealer {
        let next = Some(Clear { network, key: key.id, session, number: 0 });
        Sealer { next, key: key_of(&session, key) }
    }

    /// Whether it can go on under this key; else another session has to begin.
    pub(super) fn goes_on(&self, key: &SharedKey) -> bool {
        self.next.is_some_and(|next| next.key == key.id)
    }

    /// Adds a datagram with a segment; `false` when the session has come to its end.
    pub(super) fn seal(&mut self, segment: &Segment<'_>, to: IpAddr, out: &mut Vec<u8>) -> bool {
        let Some(clear) = self.next else { return false };
        self.next = clear.number.checked_add(1).map(|number| Clear { number, ..clear });
        out.extend(clear.bytes());
        let begin = out.len();
        segment.write(out);
        let tag = self.key.seal_in_place_separate_tag(clear.nonce(), clear.associated(to), &mut out[begin..]);
        out.extend(tag.expect("a segment is shorter than 64 GiB").as_ref());
        true
    }
}

// === impl Opener ===

impl Opener {
    /// Creates an opener without keys that rejects the datagrams recorded in `history`.
    pub(super) fn new(here: IpAddr, history: SessionHistory) -> Opener {
        Opener { here, keys: Vec::new(), active: BTreeMap::new(), order: VecDeque::new(), history }
    }

    /// Drops the keys and returns the replay state, for the network's next opener.
    pub(super) fn close(&mut self) -> SessionHistory {
        self.keys.clear();
        while self.deactivate_oldest() {}
        std::mem::take(&mut self.history)
    }

    /// Changes the keys. What was sealed under one that is not among them opens no more.
    pub(super) fn set_keys(&mut self, keys: Vec<SharedKey>) {
        let key = |keys: &[SharedKey], id: u32| keys.iter().find(|key| key.id == id).map(|key| key.key);
        self.active.retain(|(id, _), _| key(&keys, *id) == key(&self.keys, *id));
        self.order.retain(|session| self.active.contains_key(session));
        self.history.retain(|(id, _), _| key(&keys, *id).is_some());
        self.keys = keys;
    }

    /// Decrypts a datagram in place. The replay state changes only if the datagram is authentic and `is_sender_valid` accepts it, so
    /// a copy from another address cannot displace the original.
    pub(super) fn open<'a>(
        &mut self,
        clear: &Clear,
        datagram: &'a mut [u8],
        is_sender_valid: impl FnOnce(&Segment<'a>) -> bool,
    ) -> Result<Segment<'a>, Bad> {
        let sealed = datagram.get_mut(CLEAR_BYTES..).ok_or(Bad::Malformed)?;
        let (id, associated) = ((clear.key, clear.session), clear.associated(self.here));
        let verify = move |key: &LessSafeKey| {
            let buffer = sealed;
            let opened = key.open_in_place(clear.nonce(), associated, buffer).map_err(|_| Bad::Forged)?;
            let segment = Segment::read(opened).ok_or(Bad::Malformed)?;
            if is_sender_valid(&segment) { Ok(segment) } else { Err(Bad::WrongSender) }
        };
        if let Some(session) = self.active.get_mut(&id) {
            let segment = verify(&session.key)?;
            return if session.window.take(clear.number) { Ok(segment) } else { Err(Bad::Replayed) };
        }
        let key = self.keys.iter().find(|key| key.id == clear.key).ok_or(Bad::UnknownKey)?;
        let key = key_of(&clear.session, key);
        let segment = verify(&key)?;
        let mut window = match self.history.get(&id) {
            Some(highest) => Window::after(*highest),
            None if self.active.len() + self.history.len() >= SESSIONS_MAX => return Err(Bad::TooManySessions),
            None => Window::new(),
        };
        if !window.take(clear.number) {
            return Err(Bad::Replayed);
        }
        if self.active.len() == ACTIVE_MAX {
            self.deactivate_oldest();
        }
        self.history.remove(&id);
        self.order.push_back(id);
        self.active.insert(id, Session { key, window });
        Ok(segment)
    }

    /// Reduces the oldest active session to its highest number. Returns `false` if there is none.
    fn deactivate_oldest(&mut self) -> bool {
        let Some(id) = self.order.pop_front() else { return false };
        self.history.extend(self.active.remove(&id).map(|session| (id, session.window.newest())));
        true
    }
}

#[cfg(test)]
mod tests;
