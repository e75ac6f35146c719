//! Encryption keys and their text form.

use crate::aead::{self, Cipher, Framing};
use crate::{DecryptError, KeyId};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use seams::Rand;
use std::fmt;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// The length of a key in bytes.
pub const KEY_BYTES: usize = 32;

/// An XChaCha20-Poly1305 key. It is omitted from `Debug`, compared in constant time and zeroized on drop.
#[derive(Clone)]
pub struct Key(Zeroizing<[u8; KEY_BYTES]>);

/// The text form of a key: a prefix for its purpose, then 43 characters of unpadded base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFormat {
    /// `SWMKEY-1-…`: unlocks managers (SwarmKit `manager/encryption`).
    Unlock,
    /// `SWMBAK-1-…`: decrypts a backup.
    Backup,
}

/// An error from parsing a key. It does not quote the input, which may be part of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// The prefix is wrong.
    #[error("invalid key string: it must begin with `{}`", .0.prefix())]
    Prefix(KeyFormat),
    /// The text after the prefix is not 32 bytes of base64.
    #[error("invalid key string: after `{}` there must be 43 characters of base64; check that you copied the whole key", .0.prefix())]
    Base64(KeyFormat),
}

// === impl KeyFormat ===

impl KeyFormat {
    /// Returns the prefix of the text form.
    pub fn prefix(self) -> &'static str {
        match self {
            KeyFormat::Unlock => "SWMKEY-1-",
            KeyFormat::Backup => "SWMBAK-1-",
        }
    }
}

// === impl Key ===

impl Key {
    /// Generates a random key.
    pub fn generate(rand: &dyn Rand) -> Key {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        rand.fill(&mut *bytes);
        Key(bytes)
    }

    /// Creates a key from raw bytes.
    pub fn from_bytes(bytes: [u8; KEY_BYTES]) -> Key {
        Key(Zeroizing::new(bytes))
    }

    /// Returns the raw bytes, which are secret.
    pub fn as_bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// Returns the text form, which is secret.
    pub fn to_text(&self, format: KeyFormat) -> String {
        format!("{}{}", format.prefix(), STANDARD_NO_PAD.encode(*self.0))
    }

    /// Parses the text form, ignoring surrounding whitespace from copying and pasting.
    ///
    /// # Errors
    /// Fails if the prefix or the base64 part is invalid.
    pub fn parse(format: KeyFormat, text: &str) -> Result<Key, InvalidKey> {
        let code = text.trim().strip_prefix(format.prefix()).ok_or(InvalidKey::Prefix(format))?;
        let bytes = Zeroizing::new(STANDARD_NO_PAD.decode(code).map_err(|_| InvalidKey::Base64(format))?);
        let bytes = <[u8; KEY_BYTES]>::try_from(bytes.as_slice()).map_err(|_| InvalidKey::Base64(format))?;
        Ok(Key::from_bytes(bytes))
    }

    /// Encrypts a message. Decryption requires the same key and `context`, which should identify the message's kind and
    /// location. The result is [`crate::OVERHEAD_BYTES`] longer than the plaintext.
    pub fn seal(&self, rand: &dyn Rand, context: &[u8], plaintext: &[u8]) -> Vec<u8> {
        aead::seal(&self.cipher(), KeyId::NONE, rand, Framing { prefix: b"", context }, plaintext.into())
    }

    /// Decrypts the output of [`Key::seal`].
    ///
    /// # Errors
    /// Returns [`DecryptError::AuthenticationFailed`] if the key or context differs or the ciphertext was modified.
    pub fn open(&self, context: &[u8], ciphertext: Bytes) -> Result<Bytes, DecryptError> {
        match aead::key_id(&ciphertext)? {
            KeyId::NONE => aead::open(&self.cipher(), context, ciphertext),
            other => Err(DecryptError::UnknownKey(other)),
        }
    }

    pub(crate) fn cipher(&self) -> Cipher {
        aead::cipher(&self.0)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.0.as_slice().ct_eq(other.0.as_slice()).into()
    }
}
impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use seams::real::OsRand;

    proptest! {
        #[test]
        fn key_text_round_trips(bytes: [u8; KEY_BYTES]) {
            let key = Key::from_bytes(bytes);
            for format in [KeyFormat::Unlock, KeyFormat::Backup] {
                let text = key.to_text(format);
                prop_assert_eq!(text.len(), 9 + 43);
                prop_assert_eq!(&Key::parse(format, &format!(" {text}\n")).unwrap(), &key);
            }
        }

        #[test]
        fn random_text_is_rejected(text in ".{0,80}") {
            prop_assert!(Key::parse(KeyFormat::Unlock, &text).is_err());
        }
    }

    // Promise: rest-shown
    #[test]
    fn invalid_key_text_reports_reason() {
        let text = Key::generate(&OsRand).to_text(KeyFormat::Unlock);
        for (bad, starts) in [
            (String::new(), "invalid key string: it must begin with `SWMKEY-1-`"),
            (text.replace("SWMKEY", "SWMTKN"), "invalid key string: it must begin"),
            (text[..text.len() - 1].to_owned(), "invalid key string: after `SWMKEY-1-` there must be 43"),
            (format!("{text}A"), "invalid key string: after"),
            (format!("{text}="), "invalid key string: after"),
        ] {
            let message = Key::parse(KeyFormat::Unlock, &bad).unwrap_err().to_string();
            assert!(message.starts_with(starts), "{message}");
        }
        assert!(Key::parse(KeyFormat::Backup, &text).is_err(), "an unlock key is not a backup key");
    }

    // Promise: rest-shown
    #[test]
    fn debug_output_hides_key() {
        assert_eq!(format!("{:?}", Key::generate(&OsRand)), "Key(..)");
    }
}
