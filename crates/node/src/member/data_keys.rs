//! Maintains the data keys, which encrypt this node's state on disk. The keys are rotated when they reach a maximum
//! age, and are locked while autolock is on.

use super::Member;
use crate::manager::Manager;
use model::{Role, UnlockKey};
use seams::RetryLog;
use std::sync::Arc;
use std::time::Duration;
use store::{Event, Snapshot, StoreClient as _};

/// The maximum interval between two checks of the data key's age.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The minimum interval between two checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns the cluster's unlock key: `Some(None)` if autolock is off, and `None` if the state has no cluster yet.
fn desired_unlock_key(state: &Snapshot) -> Option<Option<UnlockKey>> {
    state.cluster().map(|c| c.security.unlock_key.clone())
}

// === impl Member ===

impl Member {
    /// Rotates the data key when it is old. After any rotation, re-encrypts the disk and deletes the older keys. If a
    /// crash interrupted that work, it is resumed. Not cancel safe: dropping the future could interrupt a write of the
    /// key file.
    pub(super) async fn maintain_data_keys(self: Arc<Self>) {
        let (mut changes, mut identity) = (self.keys.store().changes(), self.identity.subscribe());
        let mut log = RetryLog::default();
        loop {
            changes.borrow_and_update();
            identity.borrow_and_update();
            let wait = match self.check_data_keys().await {
                Ok(next) => {
                    if let Some(outage) = log.succeeded() {
                        tracing::info!("updated this node's data encryption keys {outage}");
                    }
                    next
                }
                Err(reason) => {
                    if let Some(reason) = log.failed(reason) {
                        tracing::warn!(reason, "failed to update this node's data encryption keys; retrying");
                    }
                    RETRY_DELAY
                }
            };
            tokio::select! {
                biased;
                () = self.tasks.stopped() => return,
                changed = changes.changed() => if changed.is_err() { return },
                changed = identity.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Unlocks, rotates and retires data keys as needed. Returns the delay until the next check.
    async fn check_data_keys(&self) -> Result<Duration, String> {
        let (store, now) = (self.keys.store(), self.context.env.clock.unix_now());
        let is_manager = self.identity().role == Role::Manager;
        // A log that is not open cannot be re-encrypted, and its keys must stay.
        if self.state_loss().is_some() || self.has_leftover_log().await {
            return Ok(MIN_CHECK_INTERVAL);
        }
        // Only managers use autolock. If a worker's keys are locked, it is a demoted manager and must unlock them.
        if !is_manager && !self.keys.matches_lock(None).await {
            let unlocked = self.keys.unlock_worker(now, &self.tasks).await;
            unlocked.map_err(|e| format!("cannot turn off autolock on this demoted manager: {e}"))?;
            tracing::info!("this node is no longer a manager, so it no longer needs the unlock key to start");
        }
        if now.saturating_sub(store.current_since().await) >= self.data_key_max_age {
            let key = store.rotate(now).await.map_err(|e| e.to_string())?;
            tracing::info!(%key, "rotated this node's data encryption key because it reached its maximum age");
        }
        let manager = self.manager();
        let retired = self.keys.retire_older(is_manager, manager.as_ref().map(|m| &m.raft), &self.tasks).await;
        retired.map_err(|e| e.to_string())?;
        let age = now.saturating_sub(store.current_since().await);
        Ok(self.data_key_max_age.saturating_sub(age).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL))
    }

    /// Keeps the key file in sync with the cluster's autolock setting. While autolock is on, the file is encrypted with
    /// the unlock key. Changes made while this manager was offline are applied too. Like
    /// [`Member::maintain_data_keys`], it must not be canceled.
    pub(super) async fn follow_autolock(self: Arc<Self>, manager: Arc<Manager>) {
        let (mut state, mut keys) = (manager.client.changes().of_cluster_and_nodes(), self.keys.store().changes());
        loop {
            keys.borrow_and_update();
            let desired = tokio::select! {
                biased;
                () = manager.tasks().stopped() => return,
                desired = self.pending_lock_change(&manager) => desired,
            };
            let applied = match desired {
                Ok(Some(desired)) => self.apply_lock(desired).await,
                Ok(None) => Ok(()),
                Err(reason) => Err(reason),
            };
            let wait = match applied {
                Ok(()) => MAX_CHECK_INTERVAL,
                Err(reason) => {
                    tracing::warn!(
                        reason,
                        "failed to apply the swarm's autolock setting to this manager's disk; retrying"
                    );
                    RETRY_DELAY
                }
            };
            tokio::select! {
                biased;
                () = manager.tasks().stopped() => return,
                event = state.next() => if matches!(event, Event::Closed) { return },
                changed = keys.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Returns the change that the key file needs: `Some(Some(key))` to lock it, `Some(None)` to unlock it, or `None`
    /// for no change.
    async fn pending_lock_change(&self, manager: &Manager) -> Result<Option<Option<UnlockKey>>, String> {
        let Some(local) = desired_unlock_key(&manager.client.local()) else { return Ok(None) };
        if self.keys.matches_lock(local.as_ref()).await {
            return Ok(None);
        }
        // The local state may be stale. It may show an old unlock key, or wrongly show that autolock is off. In the
        // second case, the data keys would be written in plaintext. Confirm the setting with a linearizable read.
        let current = manager.client.current().await.map_err(|e| e.to_string())?;
        Ok(desired_unlock_key(&current))
    }

    pub(super) async fn apply_lock(&self, desired: Option<UnlockKey>) -> Result<(), String> {
        let now = self.context.env.clock.unix_now();
        if self.keys.set_lock(desired.as_ref(), now).await.map_err(|e| e.to_string())? {
            let generation = desired.map(|k| k.generation);
            tracing::info!(
                autolock = generation.is_some(),
                unlock_key_version = generation,
                "applied the swarm's autolock setting to this manager"
            );
        }
        Ok(())
    }
}
