//! Stops a manager whose disk is full, and starts it again once there is space. The rest of the member keeps running:
//! the agent continues with another manager, and the API reports the cause.

use super::Member;
use crate::manager::ManagerError;
use api::NotManager;
use raft::OpenLogError;
use std::sync::Arc;
use std::sync::atomic::Ordering;

// === impl Member ===

impl Member {
    /// Returns whether this node's manager is stopped because the disk is full.
    pub(crate) fn is_waiting_for_space(&self) -> bool {
        self.waiting_for_space.load(Ordering::Relaxed)
    }

    /// Stops the manager until there is space.
    pub(super) async fn suspend_manager(&self) {
        self.set_waiting_for_space(true);
        self.stop_manager().await;
    }

    /// Starts the manager. Returns false if the disk is full, and the caller must then try again later.
    pub(super) async fn start_manager_if_space(self: &Arc<Self>) -> Result<bool, ManagerError> {
        let is_started = match self.start_manager().await {
            Ok(()) => true,
            Err(ManagerError::Log(OpenLogError::DiskFull { .. })) => false,
            Err(error) => return Err(error),
        };
        self.set_waiting_for_space(!is_started);
        Ok(is_started)
    }

    pub(super) fn set_waiting_for_space(&self, is_waiting: bool) {
        match (self.waiting_for_space.swap(is_waiting, Ordering::Relaxed), is_waiting) {
            (false, true) => tracing::error!(data_dir = %self.layout.root().display(), "{}", NotManager::DiskFull),
            (true, false) => tracing::info!("this manager has disk space again and has restarted"),
            _ => {}
        }
    }
}
