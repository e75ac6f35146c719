//! Performs the I/O of volume operations on the leader: requests to agents, data channels, backups of the swarm's
//! state and checks of the repository.

use crate::recovery::backup_source::BackupSource;
use crate::recovery::image_backups::ImageBackups;
use async_trait::async_trait;
use backup_file::BackupKey;
use control_drivers::volume_operations::{ChannelLease, VolumeExecutor};
use dispatcher::{ExecCalls, Relay};
use features::volume_operations::repository_check::require_last_backups;
use model::{
    BackupInfo, BackupRepository, BackupRetention, ClusterId, DataChannel, NodeId, Timestamp, VolumeCall,
    VolumeFailure, VolumeResponse,
};
use restic::{BackupOptions, Restic, Subject};
use rpc::volume_data::DataRelay;
use std::net::SocketAddr;
use std::sync::Arc;
use store::StoreClient as _;
use store::{Snapshot, Transaction};

/// A manager's [`VolumeExecutor`].
pub(crate) struct ManagerExecutor {
    pub(crate) calls: Relay<ExecCalls>,
    pub(crate) data: DataRelay,
    /// The advertised address at the time the manager started.
    pub(crate) initial_addr: SocketAddr,
    pub(crate) source: BackupSource,
    pub(crate) restic: Option<Arc<Restic>>,
    pub(crate) images: Arc<ImageBackups>,
}

// === impl ManagerExecutor ===

impl ManagerExecutor {
    /// Returns the address at which other nodes reach this manager.
    fn control_addr(&self) -> SocketAddr {
        let view = self.source.views.borrow();
        view.nodes.get(&view.raft_id).and_then(|member| member.addr.parse().ok()).unwrap_or(self.initial_addr)
    }

    fn restic(&self) -> Result<&Restic, VolumeFailure> {
        self.restic.as_deref().ok_or_else(|| {
            VolumeFailure::permanent("the leader is a simulated node, which cannot use a backup repository")
        })
    }

    fn history_id(&self) -> Result<ClusterId, VolumeFailure> {
        let id = self.source.client.local().cluster().map(|cluster| cluster.history_id().clone());
        id.ok_or_else(|| VolumeFailure::transient("the leader has not loaded the swarm state yet"))
    }
}

#[async_trait]
impl VolumeExecutor for ManagerExecutor {
    async fn call(&self, node: &NodeId, call: VolumeCall) -> Result<VolumeResponse, VolumeFailure> {
        crate::agent_calls::call_volume(&self.calls, node, &call).await
    }

    fn open_channel(&self, sender: &NodeId, receiver: &NodeId) -> ChannelLease {
        let guard = self.data.issue(sender, receiver, &*self.source.env.rand);
        let channel = DataChannel { manager: self.control_addr(), ticket: guard.ticket().to_owned() };
        ChannelLease { channel, guard: Box::new(guard) }
    }

    async fn back_up_state(
        &self,
        repository: &BackupRepository,
        key: &str,
        time: Timestamp,
        create_repository: bool,
    ) -> Result<BackupInfo, VolumeFailure> {
        let restic = self.restic()?;
        let BackupKey(key) = BackupKey::parse(key).map_err(|error| {
            VolumeFailure::permanent(format!("invalid SWARM_BACKUP_KEY in the backup secret: {error}"))
        })?;
        let not_created = |error: api::SwarmError| VolumeFailure {
            retryable: matches!(error, api::SwarmError::Unavailable(_)),
            ..VolumeFailure::permanent(format!("cannot create a backup of the swarm's state: {error}"))
        };
        let state = self.source.read_state().await.map_err(not_created)?;
        let file = self.source.encrypt(state.clone(), &key).await.map_err(not_created)?;
        let swarm = self.history_id()?;
        let options = BackupOptions { swarm, time, create_repository };
        let ancestors = state.cluster().into_iter().flat_map(|cluster| &cluster.backup_history.ancestors);
        let ancestors = Vec::from_iter(ancestors.map(|(id, _)| id));
        let (backup, has_images) = restic.backup_state(repository, &options, &ancestors, &file).await?;
        drop(file);
        // One empty backup follows the removal of the last image, so that the earlier backups can expire.
        if !has_images && state.images().next().is_none() {
            return Ok(backup);
        }
        self.images.back_up(restic, repository, options, &state).await.map_err(|error| VolumeFailure {
            message: format!("the state was saved, but not all pushed images: {error}"),
            ..error
        })?;
        Ok(backup)
    }

    async fn expire_state_backups(
        &self,
        repository: &BackupRepository,
        retention: BackupRetention,
        prune: bool,
    ) -> Result<(), VolumeFailure> {
        let now = Timestamp::from_unix(self.source.env.clock.unix_now());
        self.restic()?.expire_states(repository, &self.history_id()?, retention, prune, now).await
    }

    async fn find_successor(&self, repository: &BackupRepository) -> Result<Option<BackupInfo>, VolumeFailure> {
        self.restic()?.successor(repository, &self.history_id()?).await
    }

    fn roll_back(&self, snapshot: &Snapshot, request: &str, now: Timestamp) -> Result<Transaction, String> {
        api::pending_rollback(snapshot, request, &*self.source.env.rand, now)
    }

    async fn check_repository(&self, repository: &BackupRepository, part: u8, parts: u8) -> Result<(), VolumeFailure> {
        self.restic()?.check(repository, part, parts).await?;
        let listed =
            self.restic()?.list_all(repository).await?.into_iter().filter_map(|(subject, backup)| match subject {
                Subject::Volume(name) => Some((Some(name), backup)),
                Subject::SwarmState => Some((None, backup)),
                Subject::Images => None,
            });
        require_last_backups(&self.source.client.local(), &repository.location, &Vec::from_iter(listed))
    }
}
