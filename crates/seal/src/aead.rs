//! Encrypts and decrypts single messages with XChaCha20-Poly1305. A ciphertext has this format (sizes in bytes):
//!
//! ```text
//! header:     version u8 | key id u32 | nonce 24
//! encrypted:  the message (+ tag 16)
//! AAD:        "swarmlite-seal" | version | key id | context
//! ```
//!
//! Numbers are big-endian. Nonces are random. They have 192 bits, so in practice they never repeat.

use bytes::{Bytes, BytesMut};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{AeadInOut as _, KeyInit as _};
use seams::Rand;
use std::borrow::Cow;
use std::fmt;

pub(crate) type Cipher = XChaCha20Poly1305;

const VERSION: u8 = 1;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
const HEADER_BYTES: usize = 1 + 4 + NONCE_BYTES;
/// The number of bytes that encryption adds to a message.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;

/// An error from decrypting a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The input is too short.
    #[error("it is truncated")]
    Truncated,
    /// The version byte is unknown: another release wrote the input, or it is not encrypted.
    #[error(
        "it has an unsupported encryption format (version {0}, expected {VERSION}): it is damaged, or another release \
         wrote it. If you changed releases, first try the one that wrote it"
    )]
    Version(u8),
    /// The required key is missing.
    #[error("it is encrypted with data key {0}, which this node does not have in its data-keys file")]
    UnknownKey(KeyId),
    /// The authentication tag does not match.
    #[error("it failed authentication: it was modified, moved from another location, or encrypted with another key")]
    AuthenticationFailed,
}

pub(crate) fn cipher(key: &[u8; 32]) -> Cipher {
    XChaCha20Poly1305::new(key.into())
}

fn associated_data(key: KeyId, context: &[u8]) -> Vec<u8> {
    let mut aad = Vec::with_capacity(14 + 1 + 4 + context.len());
    aad.extend_from_slice(b"swarmlite-seal");
    aad.push(VERSION);
    aad.extend_from_slice(&key.0.to_be_bytes());
    aad.extend_from_slice(context);
    aad
}

/// The unencrypted inputs to `seal`. `prefix` is written before the header. `context`, such as a file name, is
/// authenticated but not stored. Decryption needs the same context, which binds the ciphertext to its location.
pub(crate) struct Framing<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) context: &'a [u8],
}

/// Encrypts a message. An owned plaintext is encrypted in its own buffer. A borrowed plaintext is copied once, into a
/// buffer that has the exact size of the result, and is encrypted there.
pub(crate) fn seal(
    cipher: &Cipher,
    key: KeyId,
    rand: &dyn Rand,
    framing: Framing<'_>,
    plaintext: Cow<'_, [u8]>,
) -> Vec<u8> {
    let Framing { prefix, context } = framing;
    let mut nonce = [0; NONCE_BYTES];
    rand.fill(&mut nonce);
    let (mut out, borrowed) = match plaintext {
        Cow::Owned(buffer) => (buffer, &b""[..]),
        Cow::Borrowed(bytes) => (Vec::new(), bytes),
    };
    out.reserve_exact(prefix.len() + OVERHEAD_BYTES + borrowed.len());
    out.splice(..0, prefix.iter().copied().chain([VERSION]).chain(key.0.to_be_bytes()).chain(nonce));
    out.extend_from_slice(borrowed);
    let aad = associated_data(key, context);
    let tag = cipher
        .encrypt_inout_detached(&nonce.into(), &aad, (&mut out[prefix.len() + HEADER_BYTES..]).into())
        .expect("encryption fails only above 256 GiB, which does not fit in memory");
    out.extend_from_slice(&tag);
    out
}

/// Returns the ID of the key that a ciphertext needs, or `None` if its header is invalid.
pub fn key_id_of(ciphertext: &[u8]) -> Option<KeyId> {
    key_id(ciphertext).ok()
}

pub(crate) fn key_id(ciphertext: &[u8]) -> Result<KeyId, DecryptError> {
    if ciphertext.len() < OVERHEAD_BYTES {
        return Err(DecryptError::Truncated);
    }
    let (version, rest) = ciphertext.split_first().ok_or(DecryptError::Truncated)?;
    if *version != VERSION {
        return Err(DecryptError::Version(*version));
    }
    let id = rest.first_chunk().ok_or(DecryptError::Truncated)?;
    Ok(KeyId(u32::from_be_bytes(*id)))
}

/// Decrypts a message, in place if its buffer is not shared.
pub(crate) fn open(cipher: &Cipher, context: &[u8], ciphertext: Bytes) -> Result<Bytes, DecryptError> {
    let key = key_id(&ciphertext)?;
    let mut buffer = ciphertext.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
    let header = buffer.split_to(HEADER_BYTES);
    let tag = buffer.split_off(buffer.len() - TAG_BYTES);
    let aad = associated_data(key, context);
    let nonce = header.last_chunk::<NONCE_BYTES>().ok_or(DecryptError::Truncated)?;
    let tag = tag.first_chunk::<TAG_BYTES>().ok_or(DecryptError::Truncated)?;
    cipher
        .decrypt_inout_detached(nonce.into(), &aad, (&mut buffer[..]).into(), tag.into())
        .map_err(|_| DecryptError::AuthenticationFailed)?;
    Ok(buffer.freeze())
}

/// The ID of one of a node's data keys. IDs start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u32);

// === impl KeyId ===

impl KeyId {
    /// The ID in ciphertexts made with a standalone [`crate::Key`] instead of a data key.
    pub(crate) const NONE: KeyId = KeyId(0);
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;
    use proptest::prelude::*;
    use seams::real::OsRand;

    proptest! {
        #[test]
        fn encryption_round_trips(plaintext in prop::collection::vec(any::<u8>(), 0..2000), context in prop::collection::vec(any::<u8>(), 0..40)) {
            let key = Key::generate(&OsRand);
            let ciphertext = Bytes::from(key.seal(&OsRand, &context, &plaintext));
            prop_assert_eq!(ciphertext.len(), plaintext.len() + OVERHEAD_BYTES);
            // First with a shared buffer, then in place.
            prop_assert_eq!(&key.open(&context, ciphertext.clone()).unwrap(), &plaintext);
            prop_assert_eq!(&key.open(&context, ciphertext).unwrap(), &plaintext);
        }

        // Promise: rest-moved
        #[test]
        fn attack_25_tampering_or_wrong_key_is_detected(
            plaintext in prop::collection::vec(any::<u8>(), 0..300), at: prop::sample::Index, bit in 0..8_u8
        ) {
            let key = Key::generate(&OsRand);
            let ciphertext = key.seal(&OsRand, b"here", &plaintext);
            let mut corrupted = ciphertext.clone();
            corrupted[at.index(ciphertext.len())] ^= 1 << bit;
            prop_assert!(key.open(b"here", corrupted.into()).is_err());
            prop_assert_eq!(key.open(b"there", ciphertext.clone().into()), Err(DecryptError::AuthenticationFailed));
            prop_assert_eq!(Key::generate(&OsRand).open(b"here", ciphertext.clone().into()), Err(DecryptError::AuthenticationFailed));
            let cut = at.index(ciphertext.len());
            prop_assert!(key.open(b"here", Bytes::copy_from_slice(&ciphertext[..cut])).is_err());
        }

        #[test]
        fn random_input_is_rejected_without_panic(input in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Key::generate(&OsRand).open(b"", input.into()).is_err());
        }
    }

    #[test]
    fn encryption_is_randomized() {
        let key = Key::generate(&OsRand);
        assert_ne!(key.seal(&OsRand, b"", b"piece"), key.seal(&OsRand, b"", b"piece"));
    }
}
