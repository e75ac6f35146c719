//! Backups: the whole replicated state in one encrypted file, and restoring a cluster from it.
//!
//! ```text
//! plaintext: "SWMLBAK1" | length u32 | header (JSON: format, cluster, time, Raft term and index, key check)
//! encrypted: the state as `Store::encode` writes it (associated data: all of the above)
//! ```
//! Numbers are big-endian. The state includes the root CA key, the join tokens, the unlock key and every secret.

use crate::addr::AddrError;
use crate::context::{NodeConfig, NodeContext, SledLogOpener};
use crate::daemon::HostInterfaces;
use crate::daemon::data_dir::lock;
use crate::daemon::error::DaemonError;
use crate::manager::threads::ManagerThreads;
use crate::node::Node;
use crate::recovery::force_new::{ForceNewError, NewManager, open_offline, write_new_group};
use crate::storage::disk_keys::DiskKeys;
use crate::storage::state::{FORMAT as MEMBERSHIP_FORMAT, KnownManager, Layout, Membership, StateError};
use crate::{addr, member::join};
use api::SwarmError;
use bytes::{BufMut as _, Bytes, BytesMut};
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use model::{ClusterId, NodeId};
use raft::LogPosition;
use seal::{DecryptError, InvalidKey, Key, KeyFormat};
use seams::{Env, RandExt as _};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::{Kind, Snapshot, Store, StoreClient as _};

/// The format that this release writes and reads.
const FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"SWMLBAK1";
/// The magic bytes of a gzip file.
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const MAX_HEADER_BYTES: usize = 64 << 10;
/// The maximum size of a backup: the largest snapshot that Raft sends (512 MiB), plus overhead.
pub const BACKUP_BYTES_MAX: usize = (512 << 20) + (1 << 20);
/// The associated data of the key check: an empty encrypted message in the header, used to tell a wrong key from a
/// damaged file.
const KEY_CHECK: &[u8] = b"backup key check";

/// The key that encrypts a backup. `Debug` does not print it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupKey(Key);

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
    #[error("this file is compressed: unpack it first, for example with `gunzip`")]
    Compressed,
    /// A newer release created the backup.
    #[error(
        "the backup has format {found}, this release reads format {FORMAT}: use the release that made it, or a newer one"
    )]
    Format {
        /// The backup's format version.
        found: u32,
    },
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

/// An error from a restore. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup is unusable.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The data directory is not empty.
    #[error(
        "the data directory {path} is not empty (it holds {found}): a backup can only be restored into an empty one. Reset this host first (see \"Starting over\" in the manual), or specify another --data-dir"
    )]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// The name of one file in it.
        found: String,
    },
    /// An address is invalid.
    #[error(transparent)]
    Addr(#[from] AddrError),
    /// The data directory cannot be read.
    #[error("cannot use the data directory {path}: {source}")]
    Disk {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The new Raft group could not be created.
    #[error(transparent)]
    Group(#[from] ForceNewError),
    /// The node's state files could not be written.
    #[error(transparent)]
    State(#[from] StateError),
    /// Another daemon is using the directory, or it cannot be created.
    #[error(transparent)]
    Locked(#[from] DaemonError),
    /// The data key could not be created.
    #[error(transparent)]
    KeyStore(#[from] seal::KeyStoreError),
    /// The new manager's certificate could not be created.
    #[error("cannot create the certificate of the new manager: {0}")]
    Certificate(String),
}

/// The result of a restore.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The metadata of the backup.
    pub header: BackupHeader,
    /// The state that the new manager starts with.
    pub state: Snapshot,
    /// The new manager's node ID.
    pub node_id: NodeId,
    /// The new manager's advertised address.
    pub advertise_addr: std::net::SocketAddr,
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
    /// object, the payloads of secrets and configs, and volume records.
    pub fn contents(&self) -> impl Iterator<Item = (usize, &'static str)> {
        let counted = Kind::ALL.iter().filter(|kind| !matches!(kind, Kind::Cluster | Kind::Payload | Kind::Volume));
        let kind_name = |kind: &Kind| if *kind == Kind::NetworkAttachment { "attachment" } else { kind.as_str() };
        counted.map(move |kind| (self.state.objects_of(*kind).count(), kind_name(kind)))
    }

    /// Encodes and encrypts a state as a backup file.
    pub(crate) fn encrypt(mut header: BackupHeader, state: &Snapshot, key: &Key, rand: &dyn seams::Rand) -> Bytes {
        header.key_check = hex(&key.seal(rand, KEY_CHECK, &[]));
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
        let check = unhex(&header.key_check).ok_or_else(|| damaged("its key check is not valid hex"))?;
        match key.open(KEY_CHECK, check.into()) {
            Ok(_) => {}
            Err(DecryptError::AuthenticationFailed) => {
                return Err(BackupError::WrongKey { cluster: header.cluster_id, created_at: header.created_at });
            }
            Err(e) => return Err(damaged(format_args!("its key check is damaged: {e}"))),
        }
        let associated_data = file.slice(..file.len() - ciphertext.len());
        // The key check has passed, so a failure here means damage.
        let plaintext =
            key.open(&associated_data, ciphertext).map_err(|_| damaged("it was cut off or changed; copy it again"))?;
        let store = Store::new();
        store.restore(&plaintext).map_err(damaged)?;
        let state = store.snapshot();
        match state.cluster() {
            Some(cluster) if cluster.id == header.cluster_id => Ok(Backup { header, state }),
            _ => Err(damaged("its state does not match the cluster ID in its header")),
        }
    }
}

// === impl BackupHeader ===

impl BackupHeader {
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
            return Err(damaged(format_args!("it is too large ({} bytes)", file.len())));
        }
        let cut_off = || damaged("it is cut off");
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

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text.chars().map(|c| c.to_digit(16).map(|d| d as u8)).collect::<Option<_>>()?;
    digits.len().is_multiple_of(2).then(|| digits.chunks(2).map(|d| (d[0] << 4) | d[1]).collect())
}

// === impl Node (backup) ===

impl Node {
    /// Creates a backup from a linearizable read, encrypted with the user's key. The cluster keeps running meanwhile.
    pub(crate) async fn create_backup(&self, key: &Key) -> Result<Bytes, SwarmError> {
        let member = self.member().ok_or(SwarmError::NotInSwarm)?;
        let manager = member.manager();
        let manager = manager.ok_or_else(|| {
            SwarmError::Unavailable("this node is not a manager: create the backup on a manager".into())
        })?;
        let state = manager.client.current().await.map_err(|e| SwarmError::Unavailable(e.to_string()))?;
        let cluster = state.cluster();
        let cluster = cluster.ok_or_else(|| SwarmError::Unavailable("this manager has no state yet".into()))?;
        let env = &self.context().env;
        let header = BackupHeader {
            format: FORMAT,
            cluster_id: cluster.id.clone(),
            node_id: member.identity().node_id.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            created_at: env.clock.unix_now().as_secs(),
            term: manager.raft.view().term,
            index: state.index(),
            key_check: String::new(),
        };
        let (key, rand) = (key.clone(), Arc::clone(&env.rand));
        let file =
            self.context().threads.snapshots.run(async move { Backup::encrypt(header, &state, &key, &*rand) }).await;
        if file.len() > BACKUP_BYTES_MAX {
            return Err(SwarmError::Internal(format!("a backup of {} bytes is too large", file.len())));
        }
        Ok(file)
    }
}

// --- restore ---

/// Restores a backup into an empty data directory. It creates a new manager with a certificate from the cluster's root
/// CA, as the only member of a new Raft group with the backup's state. Start a daemon on the directory to run it.
///
/// # Errors
/// [`RestoreError`]. The directory stays empty.
pub async fn restore(
    file: &Bytes,
    key: &BackupKey,
    config: &NodeConfig,
    context: &NodeContext,
) -> Result<Restored, RestoreError> {
    let backup = Backup::decrypt(file, key)?;
    let layout = Layout::new(&config.data_dir);
    ensure_empty(&layout, &context.env).await?;
    let listen_addr = addr::parse(&config.listen_addr, addr::CONTROL_PORT, &*context.interfaces)?;
    let advertise_addr = addr::advertise(&config.advertise_addr, listen_addr, &*context.interfaces)?;
    let member = Membership {
        format: MEMBERSHIP_FORMAT,
        cluster_id: backup.header.cluster_id.clone(),
        node_id: context.env.rand.id25().parse().expect("id25 makes ids"),
        raft_id: join::new_raft_id(&*context.env.rand),
        listen_addr,
        advertise_addr,
        gossip_port: config.gossip_port,
        data_path_port: config.data_path_port,
        data_path_addr: None,
        advertise_interface: None,
        managers: Vec::new(),
        gossip_keys: Vec::new(),
        raft_ticks: Default::default(),
    };
    let restored = write_data_dir(backup, &layout, context, member).await;
    if restored.is_err()
        && let Err(e) = layout.wipe(&*context.env.disk).await
    {
        tracing::warn!(error = %e, "failed to clean up after the failed restore");
    }
    restored
}

/// Runs [`restore`] on this host, locking the data directory as a daemon does.
///
/// # Errors
/// [`RestoreError`]. The directory stays empty.
pub async fn restore_on_host(file: &Bytes, key: &BackupKey, config: &NodeConfig) -> Result<Restored, RestoreError> {
    let env = seams::real::env();
    // The engine is unused, but a context requires one.
    let engine = EmbeddedEngine::new(EmbeddedOptions::default(), env.clock.clone(), env.rand.clone());
    let context = NodeContext {
        env,
        engine: Arc::new(engine),
        engine_api: None,
        networks: Arc::default(),
        interfaces: Arc::new(HostInterfaces),
        raft_logs: Arc::new(SledLogOpener),
        threads: ManagerThreads::default(),
    };
    // Checks the file and key first, so that a mistake creates nothing on disk.
    Backup::decrypt(file, key)?;
    let _lock = lock(&config.data_dir)?;
    restore(file, key, config, &context).await
}

async fn ensure_empty(layout: &Layout, env: &Env) -> Result<(), RestoreError> {
    let path = layout.root().to_owned();
    let list = env.disk.list(&path).await;
    let list = list.map_err(|source| RestoreError::Disk { path: path.clone(), source })?;
    // The files left by a daemon that was never in a swarm.
    let no_state = [
        layout.lock(),
        layout.networks(),
        layout.networks_lock(),
        layout.networks_socket(),
        layout.proxy_lock(),
        layout.proxy_socket(),
        // Created by the file system.
        layout.root().join("lost+found"),
    ];
    match list.into_iter().find(|path| !no_state.contains(path)) {
        None => Ok(()),
        Some(found) => {
            let found = found.file_name().unwrap_or_default().to_string_lossy().into_owned();
            Err(RestoreError::NotEmpty { path, found })
        }
    }
}

async fn write_data_dir(
    backup: Backup,
    layout: &Layout,
    unencrypted: &NodeContext,
    mut member: Membership,
) -> Result<Restored, RestoreError> {
    let Backup { header, state } = backup;
    let cluster = state.cluster().cloned().ok_or(ForceNewError::NoCluster)?;
    let node_id = member.node_id.clone();
    // If the cluster has an unlock key, the data keys are locked with it from the start.
    let context = DiskKeys::create(layout, unencrypted, cluster.security.unlock_key.as_ref())
        .await?
        .encrypted_context(unencrypted);
    let disk = &*context.env.disk;
    let addr = member.advertise_addr.to_string();
    let manager = NewManager { node_id: node_id.clone(), raft_id: member.raft_id, addr };
    let last = LogPosition { term: header.term, index: header.index };
    let store: Arc<Store> = state.into();
    let raft = open_offline(layout, &context).await.map_err(ForceNewError::from)?;
    let state = write_new_group(&raft, &store, last, &manager, &context.env).await?;
    // The certificate is issued from the new cluster's initial state.
    let identity = identity::bootstrap_identity(&cluster, state.index(), &node_id, &context.env).await;
    let identity = identity.map_err(|e| RestoreError::Certificate(e.to_string()))?;
    let saved = identity.save(disk, layout.root()).await;
    saved.map_err(|e| RestoreError::Certificate(e.to_string()))?;
    member.data_path_port = cluster.data_path_port;
    member.managers = vec![KnownManager { node_id: node_id.clone(), addr: member.advertise_addr }];
    member.gossip_keys = state.cluster().map(|c| c.gossip_keys.clone()).unwrap_or_default();
    member.raft_ticks = state.cluster().map(|c| c.spec.raft.ticks).unwrap_or_default();
    // Written last, because its presence marks the directory as a member's.
    member.save(layout, disk).await?;
    Ok(Restored { header, state, node_id, advertise_addr: member.advertise_addr })
}
