//! Encryption at rest for the data on a node's disk.
//!
//! **Owns** the ciphertext format (XChaCha20-Poly1305 with random nonces), keys and their text form (`SWMKEY-1-…`), the
//! key file, and a [`seams::Disk`] that encrypts whole files. The key file holds the node's data keys. With autolock
//! on, the key file is encrypted with the cluster's unlock key.
//!
//! **Must never** interpret the data that it encrypts, decide when to rotate a key, or reveal a key in a message, a log
//! or `Debug` output.
//!
//! # Components
//!
//! * [`Key`] encrypts and decrypts single messages, such as a backup or a key file. [`KeyFormat`] is a key's text form.
//! * [`Keyring`] encrypts with the newest data key and decrypts with any key that it still has. Each ciphertext names
//!   its key. The Raft log uses the keyring to encrypt each entry separately.
//! * [`KeyStore`] is a keyring with its file. It orders changes so that, after a crash at any point, the file has every
//!   key that the data on disk needs.
//! * [`EncryptedDisk`] encrypts files as they are written.
//!
//! # Guarantees
//!
//! A ciphertext cannot be read or modified without its key. It also cannot be swapped with another, because its context
//! (a file name or a log index) is authenticated with it. There is no rollback protection: an attacker with write
//! access to the disk can restore an *older* ciphertext of the same context. With autolock off, the key file is
//! unencrypted, so read access to the whole directory reveals everything.
#![forbid(unsafe_code)]

mod aead;
mod disk;
mod key;
mod key_file;
mod keyring;
mod store;

pub use aead::{DecryptError, KeyId, OVERHEAD_BYTES, key_id_of};
pub use disk::EncryptedDisk;
pub use key::{InvalidKey, KEY_BYTES, Key, KeyFormat};
pub use key_file::{KEYS_MAX, KeyFileError};
pub use keyring::Keyring;
pub use store::{KeyFileLock, KeyStore, KeyStoreError, LoadedKeyStore, LockedStore, WrongKey};
