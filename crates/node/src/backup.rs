//! Creates a backup of the replicated state, and restores a cluster from one.

pub use crate::recovery::from_repository::RecoveryRequest;
pub use backup_file::{BACKUP_BYTES_MAX, Backup, BackupError, BackupHeader, BackupKey};

use crate::addr::AddrError;
use crate::context::{NodeConfig, NodeContext, SledLogOpener};
use crate::daemon::data_dir::lock;
use crate::daemon::error::DaemonError;
use crate::daemon::host_interfaces::HostInterfaces;
use crate::node::Node;
use crate::recovery::force_new::{ForceNewError, GroupOrigin, NewManager, open_offline, write_new_group};
use crate::recovery::from_repository::{Found, find_state};
use crate::recovery::lost_nodes::{self, Loss};
use crate::storage::disk_keys::DiskKeys;
use crate::storage::state::{FORMAT as MEMBERSHIP_FORMAT, KnownManager, Layout, Membership, StateError};
use crate::threads::ManagerThreads;
use crate::{addr, member::join};
use api::SwarmError;
use bytes::Bytes;
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use futures::future::BoxFuture;
use model::{AddressFamily, HistoryChoice, NodeId, Timestamp};
use raft::LogPosition;
use seal::Key;
use seams::{Env, RandExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Store};

/// An error from a restore. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup is unusable.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The data directory is not empty.
    #[error(
        "the data directory {path} is not empty (it contains `{found}`): a backup can only be restored into an \
         empty one. Reset this host first (see \"Starting over\" in the manual), or specify another --data-dir"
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
    /// The new manager's certificate could not be saved.
    #[error("cannot save the certificate of the new manager: {0}")]
    SaveCertificate(String),
    /// The repository has no state that may be recovered, for this reason.
    #[error("{0}")]
    Repository(String),
    /// The state rejected the changes of a recovery.
    #[error("cannot prepare the state for the new hosts: {0}")]
    Recovery(String),
    /// The restore failed, and its files could not be removed.
    #[error("{restore}; cleaning up the data directory also failed: {cleanup}")]
    Cleanup {
        /// Why the restore failed.
        restore: String,
        /// Why the files could not be removed.
        cleanup: String,
    },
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

/// The result of [`recover_on_host`].
pub enum Recovered {
    /// The data directory has the state.
    Restored {
        /// The key with which the manager must be unlocked, if the swarm has one.
        unlock_key: Option<Key>,
    },
    /// Nothing was restored, because the user has to choose one of these backup histories.
    Choices(Vec<HistoryChoice>),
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
        manager.backups.create_backup(key).await
    }
}

// --- restore ---

/// Restores a backup into an empty data directory. Creates a Raft group that holds the backup's state and has one new
/// manager. The cluster's root CA issues that manager's certificate. To run the manager, start a daemon on the
/// directory.
///
/// # Errors
/// [`RestoreError`]. The directory stays empty, unless the cleanup fails too.
pub fn restore<'a>(
    file: &'a Bytes,
    key: &'a BackupKey,
    config: &'a NodeConfig,
    context: &'a NodeContext,
) -> BoxFuture<'a, Result<Restored, RestoreError>> {
    Box::pin(async move { restore_backup(Backup::decrypt(file, key)?, None, config, context).await })
}

fn restore_backup<'a>(
    backup: Backup,
    loss: Option<Loss>,
    config: &'a NodeConfig,
    context: &'a NodeContext,
) -> BoxFuture<'a, Result<Restored, RestoreError>> {
    Box::pin(async move {
        let layout = Layout::new(&config.data_dir);
        ensure_empty(&layout, &context.env).await?;
        let (listen_addr, advertise_addr) = addr::listen_and_advertise(
            &config.listen_addr,
            &config.advertise_addr,
            AddressFamily::Ipv4,
            &*context.interfaces,
        )?;
        let member = Membership {
            format: MEMBERSHIP_FORMAT,
            cluster_id: backup.header.cluster_id.clone(),
            node_id: context.env.rand.id25().parse().expect("id25 returns a valid ID"),
            raft_id: join::new_raft_id(&*context.env.rand),
            listen_addr,
            advertise_addr,
            gossip_port: config.gossip_port,
            data_path_port: config.data_path_port,
            data_path_addr: None,
            advertise_interface: None,
            interface_addr: None,
            former_addr: None,
            host: Default::default(),
            former_managers: Vec::new(),
            managers: Vec::new(),
            gossip_keys: Vec::new(),
            raft_ticks: Default::default(),
        };
        let restored = write_data_dir(backup, loss, &layout, context, member).await;
        if let Err(failed) = &restored
            && let Err(e) = layout.wipe(&*context.env.disk).await
        {
            return Err(RestoreError::Cleanup { restore: failed.to_string(), cleanup: e.to_string() });
        }
        restored
    })
}

/// Runs [`restore`] on this host, locking the data directory as a daemon does.
///
/// # Errors
/// [`RestoreError`]. The directory stays empty, unless the cleanup fails too.
pub fn restore_on_host<'a>(
    file: &'a Bytes,
    key: &'a BackupKey,
    config: &'a NodeConfig,
) -> BoxFuture<'a, Result<Restored, RestoreError>> {
    Box::pin(async move {
        // Checks the file and key first, so that a mistake creates nothing on disk.
        let backup = Backup::decrypt(file, key)?;
        let _lock = lock(&config.data_dir)?;
        restore_backup(backup, None, config, &host_context()).await
    })
}

/// Like [`restore_on_host`], for a swarm that has lost all its nodes. The state comes from the backup repository, and
/// `work_dir` gets the temporary files.
///
/// # Errors
/// [`RestoreError`]. The directory stays empty, unless the cleanup fails too.
pub fn recover_on_host<'a>(
    request: RecoveryRequest,
    work_dir: &'a Path,
    config: &'a NodeConfig,
) -> BoxFuture<'a, Result<Recovered, RestoreError>> {
    Box::pin(async move {
        let context = host_context();
        let (backup, loss) =
            match find_state(request, work_dir, &context.env).await.map_err(RestoreError::Repository)? {
                Found::State(found) => *found,
                Found::Choices(choices) => return Ok(Recovered::Choices(choices)),
            };
        let _lock = lock(&config.data_dir)?;
        let Restored { state, .. } = restore_backup(backup, Some(loss), config, &context).await?;
        let unlock_key = state.cluster().and_then(|cluster| cluster.security.unlock_key.as_ref());
        Ok(Recovered::Restored { unlock_key: unlock_key.map(|own| Key::from_bytes(own.key)) })
    })
}

fn host_context() -> NodeContext {
    let env = seams::real::env();
    // The engine is unused, but a context requires one.
    let engine = EmbeddedEngine::new(EmbeddedOptions::default(), env.clock.clone(), env.rand.clone());
    NodeContext {
        env,
        engine: Arc::new(engine),
        engine_api: None,
        networks: Arc::default(),
        interfaces: Arc::new(HostInterfaces::subscribe()),
        raft_logs: Arc::new(SledLogOpener),
        threads: ManagerThreads::default(),
        restic: None,
    }
}

async fn ensure_empty(layout: &Layout, env: &Env) -> Result<(), RestoreError> {
    let path = layout.root().to_owned();
    let list = env.disk.list(&path).await;
    let list = list.map_err(|source| RestoreError::Disk { path: path.clone(), source })?;
    // Ignore these files. They hold no swarm state, and can exist even if the daemon was never in a swarm.
    let no_state = [
        layout.last_fault(),
        layout.lock(),
        layout.networks(),
        layout.networks_lock(),
        layout.networks_socket(),
        layout.proxy_lock(),
        layout.proxy_socket(),
        layout.shared_proxy_ports(),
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
    loss: Option<Loss>,
    layout: &Layout,
    unencrypted: &NodeContext,
    mut member: Membership,
) -> Result<Restored, RestoreError> {
    let Backup { header, state } = backup;
    let cluster = state.cluster().cloned().ok_or(ForceNewError::NoCluster)?;
    let node_id = member.node_id.clone();
    layout.set_unfinished(&*unencrypted.env.disk, true).await?;
    // If the cluster has an unlock key, the data keys are locked with it from the start.
    let context = DiskKeys::create(layout, unencrypted, cluster.security.unlock_key.as_ref())
        .await?
        .encrypted_context(unencrypted);
    let disk = &*context.env.disk;
    let addr = member.advertise_addr.to_string();
    let backup_time = Some(Timestamp::from_unix(Duration::from_secs(header.created_at)));
    let manager = NewManager { node_id: node_id.clone(), raft_id: member.raft_id, addr, backup_time };
    let last = LogPosition { term: header.term, index: header.index };
    let store: Arc<Store> = state.into();
    if let Some(loss) = loss {
        let config = context.env.rand.id25().parse().expect("id25 returns a valid ID");
        lost_nodes::forget(&store, loss, &node_id, config).map_err(RestoreError::Recovery)?;
    }
    let raft = open_offline(layout, &context).await.map_err(ForceNewError::from)?;
    let state = write_new_group(&raft, &store, last, (&manager, &GroupOrigin::default()), &context.env).await?;
    // A certificate records the Raft log index at which it was issued. Use the index of the new group's initial state.
    let identity = identity::bootstrap_identity(&cluster, state.index(), &node_id, &context.env).await;
    let identity = identity.map_err(|e| RestoreError::Certificate(e.to_string()))?;
    let saved = identity.save(disk, layout.root()).await;
    saved.map_err(|e| RestoreError::SaveCertificate(e.to_string()))?;
    member.data_path_port = cluster.data_path_port;
    member.managers = vec![KnownManager { node_id: node_id.clone(), addr: member.advertise_addr }];
    member.gossip_keys = state.cluster().map(|c| c.gossip_keys.clone()).unwrap_or_default();
    member.raft_ticks = state.cluster().map(|c| c.spec.raft.ticks).unwrap_or_default();
    // Write the membership file last. Once it exists, a daemon treats the directory as complete.
    member.create(layout, disk).await?;
    Ok(Restored { header, state, node_id, advertise_addr: member.advertise_addr })
}
