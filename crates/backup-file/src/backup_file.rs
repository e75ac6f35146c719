//! The backup file: the whole replicated state, encrypted.
//!
//! ```text
//! plaintext: "SWMLBAK1" | length u32 | header (JSON: format, cluster, time, Raft term and index, key check)
//! encrypted: the state as `Store::encode` writes it (associated data: all of the above)
//! ```
//! Numbers are big-endian. The state includes the root CA key, the join tokens, the unlock key and every secret.

use bytes::{BufMut as _, Bytes, BytesMut};
use model::{ClusterId, NodeId};
use seal::{DecryptError, InvalidKey, Key, KeyFormat};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use store::{Kind, Snapshot, Store};

/// The format that this release writes and reads.
const FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"SWMLBAK1";
/// The magic bytes of a gzip file.
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const MAX_HEADER_BYTES: usize = 64 << 10;
/// The maximum size of a backup: the largest snapshot that Raft sends (512 MiB), plus overhead.
pub const BACKUP_BYTES_MAX: usize = (512 << 20) + (1 << 20);
/// The AEAD associated data for the header's `key_check`, which is an encrypted empty message. If `key_check` fails to
/// decrypt, the key is wrong. If only the state fails to decrypt, the file is damaged.
const KEY_CHECK: &[u8] = b"backup key check";

/// The key that encrypts a backup. `Debug` does not print it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupKey(pub Key);

/// The part of a backup that is readable without its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BackupHeader {
    /// The format version of the file.
    pub format: u32,
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// The manager that created the backup.
    pub node_id: NodeId,
    /// The release that created the backup.
    pub version: String,
    /// The creation time in seconds since the Unix epoch, by that manager's clock.
    pub created_at: u64,
    /// The manager's Raft term.
    pub term: u64,
    /// The log index that the state reflects.
    pub index: u64,
    /// A hex-encoded value that only the right key decrypts.
    key_check: String,
}

/// A decrypted backup.
#[derive(Debug, Clone)]
pub struct Backup {
    /// The backup's metadata.
    pub header: BackupHeader,
    /// The cluster state.
    pub state: Snapshot,
}

/// An error for an unusable backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("this file is not a Swarmlite backup")]
    NotABackup,
    /// The file is compressed.
    #[error("the backup file is compressed: unpack it first, for example with `gunzip`")]
    Compressed,
    /// A newer release created the backup.
    #[error(
        "the backup has format {found}, this release reads format {FORMAT}: use the release that made it, or a newer one"
    )]
    Format {
        /// The backup's format version.
        found: u32,
    },
    /// The file is intact, but this release cannot decode the state in it.
    #[error("this release cannot read the backup ({0}): use the release that made it, or a newer one")]
    UnsupportedState(String),
    /// The file was truncated or modified.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// The key belongs to another backup.
    #[error("the key does not match this backup of cluster {cluster}, made at {}", ca::format_utc(Duration::from_secs(*created_at)))]
    WrongKey {
        /// The cluster's ID.
        cluster: ClusterId,
        /// The creation time in seconds since the Unix epoch.
        created_at: u64,
    },
    /// The text is not a valid key.
    #[error(transparent)]
    Key(#[from] InvalidKey),
}

// === impl BackupKey ===

impl BackupKey {
    /// Generates a random key.
    pub fn generate(rand: &dyn seams::Rand) -> BackupKey {
        BackupKey(Key::generate(rand))
    }

    /// Parses a key of the form `SWMBAK-1-…`.
    ///
    /// # Errors
    /// Fails if the text is not a valid key.
    pub fn parse(text: &str) -> Result<BackupKey, BackupError> {
        Ok(BackupKey(Key::parse(KeyFormat::Backup, text)?))
    }

    /// Formats the key as `SWMBAK-1-…`. The result is secret.
    pub fn to_text(&self) -> String {
        self.0.to_text(KeyFormat::Backup)
    }
}

// === impl Backup ===

impl Backup {
    /// Returns the number of objects of each kind, with the kind's name. Internal kinds are omitted: the cluster
    /// object, the payloads of secrets and configs, and the records of volumes, volume operations and images.
    pub fn contents(&self) -> impl Iterator<Item = (usize, &'static str)> {
        let counted = Kind::ALL.iter().filter(|kind| {
            !matches!(
                kind,
                Kind::Cluster
                    | Kind::Payload
                    | Kind::Volume
                    | Kind::VolumeOperation
                    | Kind::Image
                    | Kind::MountRecord
                    | Kind::Standby
            )
        });
        let kind_name = |kind: &Kind| if *kind == Kind::NetworkAttachment { "attachment" } else { kind.as_str() };
        counted.map(move |kind| (self.state.objects_of(*kind).count(), kind_name(kind)))
    }

    /// Encodes and encrypts a state as a backup file.
    pub fn encrypt(mut header: BackupHeader, state: &Snapshot, key: &Key, rand: &dyn seams::Rand) -> Bytes {
        header.key_check = hex::encode(key.seal(rand, KEY_CHECK, &[]));
        let header = serde_json::to_vec(&header).expect("a header is plain data, which always encodes");
        let mut file = BytesMut::with_capacity(header.len() + 64);
        file.put_slice(MAGIC);
        file.put_u32(u32::try_from(header.len()).unwrap_or(u32::MAX));
        file.put_slice(&header);
        let ciphertext = key.seal(rand, &file, &Store::encode(state));
        file.put_slice(&ciphertext);
        file.freeze()
    }

    /// Decrypts and decodes a whole backup file.
    ///
    /// # Errors
    /// [`BackupError`]. No part of the file is used in that case.
    pub fn decrypt(file: &Bytes, BackupKey(key): &BackupKey) -> Result<Backup, BackupError> {
        let (header, ciphertext) = BackupHeader::split(file)?;
        let check =
            hex::decode(&header.key_check).map_err(|_| damaged("the KeyCheck field in its header is not valid hex"))?;
        match key.open(KEY_CHECK, check.into()) {
            Ok(_) => {}
            Err(DecryptError::AuthenticationFailed) => {
                return Err(BackupError::WrongKey { cluster: header.cluster_id, created_at: header.created_at });
            }
            Err(e) => return Err(damaged(format_args!("the KeyCheck field in its header is invalid: {e}"))),
        }
        let associated_data = file.slice(..file.len() - ciphertext.len());
        // The key check has passed, so a failure here means damage.
        let plaintext = key.open(&associated_data, ciphertext).map_err(|_| {
            damaged("it was truncated or modified; copy the original file again, or use another backup")
        })?;
        let store = Store::new();
        store.restore(&plaintext).map_err(|e| BackupError::UnsupportedState(e.to_string()))?;
        let state = store.snapshot();
        match state.cluster() {
            Some(cluster) if cluster.id == header.cluster_id => Ok(Backup { header, state }),
            _ => Err(damaged("its contents do not belong to the cluster named in its header")),
        }
    }
}

// === impl BackupHeader ===

impl BackupHeader {
    /// Returns the header of a backup that this release creates at `unix_now`.
    pub fn new(cluster_id: ClusterId, node_id: NodeId, unix_now: Duration, term: u64, index: u64) -> BackupHeader {
        let (version, created_at) = (env!("CARGO_PKG_VERSION").into(), unix_now.as_secs());
        BackupHeader { format: FORMAT, cluster_id, node_id, version, created_at, term, index, key_check: String::new() }
    }

    /// Splits a file into its header and the encrypted rest. The header is unauthenticated until the rest is decrypted.
    fn split(file: &Bytes) -> Result<(BackupHeader, Bytes), BackupError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Format {
            format: u32,
        }
        if file.starts_with(GZIP_MAGIC) {
            return Err(BackupError::Compressed);
        }
        if !file.starts_with(MAGIC) {
            return Err(BackupError::NotABackup);
        }
        if file.len() > BACKUP_BYTES_MAX {
            return Err(damaged(format_args!("it is larger than any valid backup ({} bytes)", file.len())));
        }
        let cut_off = || damaged("the file is truncated");
        let length = file[MAGIC.len()..].first_chunk::<4>().ok_or_else(cut_off)?;
        let length = u32::from_be_bytes(*length) as usize;
        let begin = MAGIC.len() + 4;
        if length > MAX_HEADER_BYTES {
            return Err(damaged("its header is too long"));
        }
        let header = file.get(begin..begin + length).ok_or_else(cut_off)?;
        let unreadable = |e: serde_json::Error| damaged(format_args!("its header cannot be read: {e}"));
        let format: Format = serde_json::from_slice(header).map_err(unreadable)?;
        if format.format != FORMAT {
            return Err(BackupError::Format { found: format.format });
        }
        Ok((serde_json::from_slice(header).map_err(unreadable)?, file.slice(begin + length..)))
    }
}

fn damaged(reason: impl std::fmt::Display) -> BackupError {
    BackupError::Damaged(reason.to_string())
}
