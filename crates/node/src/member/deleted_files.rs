//! Replaces a running manager's Raft log and data keys if someone deletes them, typically to free space. Nothing else
//! would fail before the next start, when their content is no longer in memory.

use super::Member;
use crate::manager::Manager;
use raft::StateLoss;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

impl Member {
    /// Runs until the manager stops. Not cancel safe, because it may write the key file.
    pub(super) async fn watch_for_deleted_files(self: Arc<Self>, manager: Arc<Manager>) {
        while tokio::time::timeout(CHECK_INTERVAL, manager.tasks().stopped()).await.is_err() {
            if self.check_files().await {
                manager.raft.record_state_loss(StateLoss::Damaged);
            }
        }
    }

    /// Does the last check of an only manager that has stopped.
    pub(super) async fn replace_deleted_files(&self, manager: &Manager) {
        if manager.raft.view().voters == BTreeSet::from([manager.raft.raft_id()])
            && self.state_loss().is_none()
            && self.check_files().await
            && let Err(error) = self.rewrite_from_memory(manager).await
        {
            tracing::error!(%error, "failed to replace the deleted Raft log; the swarm must be restored from a backup");
        }
    }

    /// Replaces a deleted key file, and returns whether the log was deleted.
    async fn check_files(&self) -> bool {
        let files = self.context.env.disk.list(self.layout.root()).await.unwrap_or_default();
        // Without the membership file, assume that the administrator is resetting the node.
        if !files.contains(&self.layout.membership()) {
            return false;
        }
        if !files.contains(&self.layout.key_file()) {
            // A rotation writes all keys.
            match self.keys.store().rotate(self.context.env.clock.unix_now()).await {
                Ok(_) => tracing::warn!("{} was deleted; wrote it again", self.layout.key_file().display()),
                Err(error) => tracing::error!(%error, "failed to replace the deleted data keys; take a backup now"),
            }
        }
        self.context.raft_logs.is_deleted(&self.layout.raft())
    }
}
