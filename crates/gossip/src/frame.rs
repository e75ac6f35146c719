//! The format and encryption of gossip datagrams. A message is split into fragments, one per datagram.
//!
//! ```text
//! header:     'S' 'G' | version u8 | key id u32 | nonce 24
//! encrypted:  sender 25 | unix time ms u64 | message id u64 | index u8 | count u8 | payload      (+ tag 16)
//! AAD:        "swarmlite-gossip" | version | key id | cluster id
//! ```
//! Sizes are in bytes, and numbers are big-endian. The AAD is the additional authenticated data.
//!
//! Each fragment is encrypted separately, so unauthenticated data is never buffered for reassembly.

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use model::{ClusterId, NodeId, SharedKey};
use seams::Clock;

/// The maximum datagram size. It fits within IPv6's minimum MTU of 1280 bytes, and within the MTU of common tunnels
/// over Ethernet.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1200;
/// The nonce length. Random 192-bit nonces never repeat in practice.
pub(crate) const NONCE_BYTES: usize = 24;
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 2 + 1 + 4 + NONCE_BYTES;
const SENDER_BYTES: usize = 25;
const INNER_BYTES: usize = SENDER_BYTES + 8 + 8 + 1 + 1;
const TAG_BYTES: usize = 16;
/// The maximum payload of one datagram.
pub(crate) const PAYLOAD_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEADER_BYTES - INNER_BYTES - TAG_BYTES;
/// The maximum number of fragments of a message. The gossip library, chitchat, sends messages of at most 65507 bytes.
pub(crate) const FRAGMENTS_MAX: usize = 60;

const _: () = assert!(PAYLOAD_BYTES_MAX * FRAGMENTS_MAX >= 65_507);

/// A nonce in its wire form.
pub(crate) type Nonce = [u8; NONCE_BYTES];

/// A decrypted fragment of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fragment {
    pub(crate) sender: NodeId,
    pub(crate) sent_unix_ms: u64,
    pub(crate) message_id: u64,
    pub(crate) index: u8,
    pub(crate) count: u8,
    pub(crate) payload: Vec<u8>,
}

/// The reason why a datagram is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameError {
    Oversized,
    Malformed,
    UnknownKey,
    Forged,
}

/// A datagram with its header parsed and its body still encrypted.
pub(crate) struct EncryptedDatagram<'a> {
    pub(crate) key_id: u32,
    pub(crate) nonce: Nonce,
    ciphertext: &'a [u8],
}

fn associated_data(cluster: &ClusterId, key_id: u32) -> Vec<u8> {
    let mut aad = b"swarmlite-gossip".to_vec();
    aad.push(VERSION);
    aad.extend(key_id.to_be_bytes());
    aad.extend(cluster.as_str().bytes());
    aad
}

// === impl EncryptedDatagram ===

impl<'a> EncryptedDatagram<'a> {
    /// Parses the unencrypted header.
    pub(crate) fn parse(datagram: &'a [u8]) -> Result<EncryptedDatagram<'a>, FrameError> {
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return Err(FrameError::Oversized);
        }
        let Some((header, ciphertext)) = datagram.split_first_chunk::<HEADER_BYTES>() else {
            return Err(FrameError::Malformed);
        };
        let [b'S', b'G', VERSION, k0, k1, k2, k3, nonce @ ..] = header else { return Err(FrameError::Malformed) };
        if ciphertext.len() < INNER_BYTES + TAG_BYTES {
            return Err(FrameError::Malformed);
        }
        Ok(EncryptedDatagram { key_id: u32::from_be_bytes([*k0, *k1, *k2, *k3]), nonce: *nonce, ciphertext })
    }

    /// Decrypts the datagram with the key that its header names.
    pub(crate) fn open(&self, cluster: &ClusterId, keys: &[SharedKey]) -> Result<Fragment, FrameError> {
        let key = keys.iter().find(|k| k.id == self.key_id).ok_or(FrameError::UnknownKey)?;
        let aad = associated_data(cluster, key.id);
        let encrypted = Payload { msg: self.ciphertext, aad: &aad };
        let inner = XChaCha20Poly1305::new(&key.key.into())
            .decrypt(&self.nonce.into(), encrypted)
            .map_err(|_| FrameError::Forged)?;
        Fragment::parse(&inner).ok_or(FrameError::Malformed)
    }
}

// === impl Fragment ===

impl Fragment {
    fn parse(inner: &[u8]) -> Option<Fragment> {
        let (sender, rest) = inner.split_first_chunk::<SENDER_BYTES>()?;
        let (sent, rest) = rest.split_first_chunk::<8>()?;
        let (message_id, rest) = rest.split_first_chunk::<8>()?;
        let ([index, count], payload) = rest.split_first_chunk::<2>()?;
        if index >= count || usize::from(*count) > FRAGMENTS_MAX {
            return None;
        }
        Some(Fragment {
            sender: std::str::from_utf8(sender).ok()?.parse().ok()?,
            sent_unix_ms: u64::from_be_bytes(*sent),
            message_id: u64::from_be_bytes(*message_id),
            index: *index,
            count: *count,
            payload: payload.to_vec(),
        })
    }

    /// Encrypts the fragment into a datagram. Returns `None` if the payload is too long, which [`split`] prevents.
    pub(crate) fn seal(&self, cluster: &ClusterId, key: &SharedKey, nonce: &Nonce) -> Option<Vec<u8>> {
        let mut inner = Vec::with_capacity(INNER_BYTES + self.payload.len());
        inner.extend(self.sender.as_str().bytes());
        inner.extend(self.sent_unix_ms.to_be_bytes());
        inner.extend(self.message_id.to_be_bytes());
        inner.extend([self.index, self.count]);
        inner.extend(&self.payload);
        let aad = associated_data(cluster, key.id);
        let plaintext = Payload { msg: &inner, aad: &aad };
        let ciphertext = XChaCha20Poly1305::new(&key.key.into()).encrypt(nonce.into(), plaintext).ok()?;
        let mut datagram = Vec::with_capacity(HEADER_BYTES + ciphertext.len());
        datagram.extend([b'S', b'G', VERSION]);
        datagram.extend(key.id.to_be_bytes());
        datagram.extend(nonce);
        datagram.extend(ciphertext);
        (datagram.len() <= DATAGRAM_BYTES_MAX).then_some(datagram)
    }
}

/// Splits a message into payloads. Returns `None` if it is too long.
pub(crate) fn split(message: &[u8]) -> Option<Vec<&[u8]>> {
    if message.is_empty() {
        return Some(vec![message]);
    }
    let payloads: Vec<&[u8]> = message.chunks(PAYLOAD_BYTES_MAX).collect();
    (payloads.len() <= FRAGMENTS_MAX).then_some(payloads)
}

/// Returns the timestamp for outgoing messages.
pub(crate) fn unix_ms(clock: &dyn Clock) -> u64 {
    u64::try_from(clock.unix_now().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cluster(c: char) -> ClusterId {
        String::from(c).repeat(25).parse().unwrap()
    }

    fn fragment(payload: Vec<u8>) -> Fragment {
        let sender = "n".repeat(25).parse().unwrap();
        Fragment { sender, sent_unix_ms: 7, message_id: 9, index: 0, count: 1, payload }
    }

    fn key(id: u32) -> SharedKey {
        SharedKey { id, key: [id as u8; 32] }
    }

    #[test]
    fn full_fragment_fills_a_datagram_and_round_trips() {
        let sent = fragment(vec![5; PAYLOAD_BYTES_MAX]);
        let datagram = sent.seal(&cluster('c'), &key(1), &[3; 24]).unwrap();
        assert_eq!(datagram.len(), DATAGRAM_BYTES_MAX);
        let encrypted = EncryptedDatagram::parse(&datagram).unwrap();
        assert_eq!(encrypted.open(&cluster('c'), &[key(2), key(1)]), Ok(sent));
        assert!(fragment(vec![5; PAYLOAD_BYTES_MAX + 1]).seal(&cluster('c'), &key(1), &[3; 24]).is_none());
    }

    #[test]
    fn invalid_datagrams_report_their_reason() {
        let datagram = fragment(b"hello".to_vec()).seal(&cluster('c'), &key(1), &[3; 24]).unwrap();
        let encrypted = EncryptedDatagram::parse(&datagram).unwrap();
        assert_eq!(encrypted.open(&cluster('x'), &[key(1)]), Err(FrameError::Forged), "another cluster");
        assert_eq!(encrypted.open(&cluster('c'), &[key(2)]), Err(FrameError::UnknownKey));
        assert_eq!(
            encrypted.open(&cluster('c'), &[SharedKey { id: 1, key: [9; 32] }]),
            Err(FrameError::Forged),
            "another key"
        );
        assert_eq!(EncryptedDatagram::parse(&[0; DATAGRAM_BYTES_MAX + 1]).err(), Some(FrameError::Oversized));
        assert_eq!(EncryptedDatagram::parse(b"SG").err(), Some(FrameError::Malformed));
        assert_eq!(EncryptedDatagram::parse(&[0; 200]).err(), Some(FrameError::Malformed));
        let mut other_version = datagram.clone();
        other_version[2] = 2;
        assert_eq!(EncryptedDatagram::parse(&other_version).err(), Some(FrameError::Malformed));
        for invalid in [Fragment { index: 1, ..fragment(vec![]) }, Fragment { count: 61, ..fragment(vec![]) }] {
            let datagram = invalid.seal(&cluster('c'), &key(1), &[3; 24]).unwrap();
            assert_eq!(
                EncryptedDatagram::parse(&datagram).unwrap().open(&cluster('c'), &[key(1)]),
                Err(FrameError::Malformed)
            );
        }
    }

    #[test]
    fn split_enforces_the_message_size_limit() {
        assert_eq!(split(&[0; 65_507]).map(|p| p.len()), Some(60));
        assert!(split(&[0; PAYLOAD_BYTES_MAX * FRAGMENTS_MAX + 1]).is_none());
        assert_eq!(split(&[]).map(|p| p.len()), Some(1));
    }

    proptest! {
        // Promise: gossip-sealed
        #[test]
        fn any_flipped_bit_is_detected(at in 0..200_usize, bit in 0..8_u8) {
            let mut datagram = fragment(vec![1; 80]).seal(&cluster('c'), &key(1), &[3; 24]).unwrap();
            let at = at % datagram.len();
            datagram[at] ^= 1 << bit;
            let opened = EncryptedDatagram::parse(&datagram).and_then(|s| s.open(&cluster('c'), &[key(1)]));
            prop_assert!(opened.is_err());
        }

        // Promise: noise-gossip
        #[test]
        fn random_input_is_dropped_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..1300)) {
            let opened = EncryptedDatagram::parse(&bytes).and_then(|s| s.open(&cluster('c'), &[key(1)]));
            prop_assert!(opened.is_err());
        }

        // Promise: noise-gossip
        #[test]
        fn random_plaintext_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            if let Some(fragment) = Fragment::parse(&bytes) {
                prop_assert!(fragment.index < fragment.count);
            }
        }
    }
}
