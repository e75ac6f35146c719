//! A node's data keys: the current one for encryption, and older ones for decryption.

use crate::aead::{self, Cipher, DecryptError, Framing, KeyId};
use crate::{Key, key_file::DataKey};
use bytes::Bytes;
use parking_lot::RwLock;
use seams::Rand;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The data keys in use. It is cheap to share: encryption and decryption block only during a key change.
pub struct Keyring {
    ring: RwLock<Ring>,
    rand: Arc<dyn Rand>,
}

struct Ring {
    current: KeyId,
    ciphers: BTreeMap<KeyId, Arc<Cipher>>,
}

// === impl Keyring ===

impl Keyring {
    /// Creates a keyring with one random key that is never stored, for tests and benchmarks.
    pub fn ephemeral(rand: Arc<dyn Rand>) -> Arc<Keyring> {
        let first = DataKey { id: KeyId(1), created_unix_s: 0, key: Key::generate(&*rand) };
        Keyring::from_keys(std::slice::from_ref(&first), rand)
    }

    /// Creates a keyring from these keys. The newest key is used for encryption.
    pub(crate) fn from_keys(keys: &[DataKey], rand: Arc<dyn Rand>) -> Arc<Keyring> {
        Arc::new(Keyring { ring: RwLock::new(Ring::from_keys(keys)), rand })
    }

    /// Replaces all keys. The newest key is used for encryption from now on.
    pub(crate) fn replace(&self, keys: &[DataKey]) {
        *self.ring.write() = Ring::from_keys(keys);
    }

    /// Returns the ID of the key that encrypts.
    pub fn current(&self) -> KeyId {
        self.ring.read().current
    }

    /// Returns true if there are older keys, which only decrypt.
    pub fn has_older(&self) -> bool {
        self.ring.read().ciphers.len() > 1
    }

    /// Encrypts a message with the current key. Decryption requires the same `context`, which should identify the
    /// message's kind and location.
    pub fn seal(&self, context: &[u8], plaintext: &[u8]) -> (KeyId, Bytes) {
        self.seal_framed(Framing { prefix: b"", context }, plaintext.into())
    }

    pub(crate) fn seal_framed(&self, framing: Framing<'_>, plaintext: Cow<'_, [u8]>) -> (KeyId, Bytes) {
        let (id, cipher) = {
            let ring = self.ring.read();
            (ring.current, ring.ciphers[&ring.current].clone())
        };
        (id, aead::seal(&cipher, id, &*self.rand, framing, plaintext).into())
    }

    /// Decrypts a message, in place if its buffer is not shared.
    ///
    /// # Errors
    /// Fails if the ciphertext is corrupt, has a different context, or needs a missing key.
    pub fn open(&self, context: &[u8], ciphertext: Bytes) -> Result<Bytes, DecryptError> {
        let id = aead::key_id(&ciphertext)?;
        let cipher = self.ring.read().ciphers.get(&id).cloned().ok_or(DecryptError::UnknownKey(id))?;
        aead::open(&cipher, context, ciphertext)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").field("current", &self.current()).finish_non_exhaustive()
    }
}

// === impl Ring ===

impl Ring {
    fn from_keys(keys: &[DataKey]) -> Ring {
        let ciphers: BTreeMap<_, _> = keys.iter().map(|k| (k.id, Arc::new(k.key.cipher()))).collect();
        let current = ciphers.last_key_value().map(|(id, _)| *id).expect("a key file holds at least one key");
        Ring { current, ciphers }
    }
}
