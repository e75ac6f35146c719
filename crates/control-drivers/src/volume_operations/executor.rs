//! The interface through which the leader reaches nodes and the backup repository while it runs volume operations.

use async_trait::async_trait;
use model::{
    BackupInfo, BackupRepository, BackupRetention, DataChannel, NodeId, Timestamp, VolumeCall, VolumeFailure,
    VolumeResponse,
};
use store::{Snapshot, Transaction};

/// Performs the I/O of volume operations. Dropping a future abandons its request.
#[async_trait]
pub trait VolumeExecutor: Send + Sync {
    /// Sends a request to a node and waits for the result.
    async fn call(&self, node: &NodeId, call: VolumeCall) -> Result<VolumeResponse, VolumeFailure>;

    /// Allows two nodes to open one data connection to each other through this manager.
    fn open_channel(&self, sender: &NodeId, receiver: &NodeId) -> ChannelLease;

    /// Encrypts the swarm's state with `key` and uploads it, and then the pushed images that its services use.
    async fn back_up_state(
        &self,
        repository: &BackupRepository,
        key: &str,
        time: Timestamp,
        create_repository: bool,
    ) -> Result<BackupInfo, VolumeFailure>;

    /// Deletes the backups of this swarm's state that the retention policy does not keep. With `prune`, also frees the
    /// space of all data that no backup uses.
    async fn expire_state_backups(
        &self,
        repository: &BackupRepository,
        retention: BackupRetention,
        prune: bool,
    ) -> Result<(), VolumeFailure>;

    /// Returns the newest backup of the state that a swarm took which was restored from this one.
    async fn find_successor(&self, repository: &BackupRepository) -> Result<Option<BackupInfo>, VolumeFailure>;

    /// Returns the transaction for a [`model::PendingRollback::request`], or the reason why it is no longer valid.
    fn roll_back(&self, snapshot: &Snapshot, request: &str, now: Timestamp) -> Result<Transaction, String>;

    /// Checks the structure of the repository, and reads one of `parts` parts of its data. `part` counts from 1.
    async fn check_repository(&self, repository: &BackupRepository, part: u8, parts: u8) -> Result<(), VolumeFailure>;
}

/// A data channel that stays open until the lease is dropped.
pub struct ChannelLease {
    /// The address that both nodes connect to, and the ticket that authorizes their connections.
    pub channel: DataChannel,
    /// Closes the channel when it is dropped.
    pub guard: Box<dyn Send + Sync>,
}

impl std::fmt::Debug for ChannelLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChannelLease").finish_non_exhaustive()
    }
}
