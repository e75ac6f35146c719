//! Applies the updates that a manager sends over the agent's session: the list of managers, the gossip keys and the
//! desired certificate.

use super::certificate::{RenewalState, START_RETRY_DELAY};
use super::{Member, seeds};
use crate::manager::Manager;
use crate::storage::state::KnownManager;
use agent::SessionInfo;
use control::gossip_keys;
use std::sync::Arc;

// === impl Member ===

impl Member {
    /// Applies every session update until the session watch closes.
    pub(super) async fn follow_session(self: Arc<Self>) {
        let mut session = self.session.clone();
        self.finish_demotion().await;
        let mut renewal = RenewalState::new(&self.identity(), &*self.context.env.rand);
        renewal.manager_is_missing = self.is_waiting_for_space() || self.state_loss().is_some();
        let mut applied_managers = Vec::new();
        loop {
            let mut session_info = session.borrow_and_update().clone();
            // Apply the list of an ended session only once, because a manager may have been found at a new address
            // since.
            if session_info.connected || session_info.managers != applied_managers {
                applied_managers.clone_from(&session_info.managers);
            } else {
                session_info.managers.clear();
            }
            self.update_membership(&session_info).await;
            let wait = self.maintain_certificate(&session_info, &mut renewal).await;
            tokio::select! {
                biased;
                manager = self.manager_failed() => {
                    renewal.manager_is_missing = true;
                    if let Some(loss) = manager.raft.state_loss() {
                        self.stop_after_loss(&manager, loss).await;
                    } else {
                        self.suspend_manager().await;
                        // The next start may succeed only to fail at the same write, such as a large snapshot.
                        tokio::time::sleep(START_RETRY_DELAY).await;
                    }
                }
                changed = session.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Resolves when the running manager's Raft has stopped, because the disk is full or has lost state.
    async fn manager_failed(&self) -> Arc<Manager> {
        if let Some(manager) = self.manager() {
            // The channel closes when Raft stops, so both results mean that it has stopped.
            let _ = manager.views.clone().wait_for(|view| view.stopped.is_some()).await;
            if manager.can_recover() {
                return manager;
            }
        }
        std::future::pending().await
    }

    async fn update_membership(&self, session_info: &SessionInfo) {
        if !session_info.session_id.is_empty() {
            self.gossip.set_enabled(session_info.gossips);
        }
        let managers: Vec<KnownManager> = session_info
            .managers
            .iter()
            .filter_map(|(id, addr)| Some(KnownManager { node_id: id.parse().ok()?, addr: addr.parse().ok()? }))
            .collect();
        let changed = self.membership.send_if_modified(|m| {
            let mut next = m.clone();
            if !managers.is_empty() {
                next.managers = managers;
                // The store may not have this node's new address yet.
                next.set_manager_addr(&m.node_id, m.advertise_addr);
            }
            let known = if session_info.is_from_other_history { &[][..] } else { &next.gossip_keys };
            if gossip_keys::may_replace(known, &session_info.gossip_keys) {
                next.gossip_keys.clone_from(&session_info.gossip_keys);
            }
            if let Some(ticks) = session_info.raft_ticks {
                next.raft_ticks = ticks;
            }
            let changed = next != *m;
            *m = next;
            changed
        });
        if changed {
            self.gossip.set_seeds(seeds(&self.membership.borrow()));
            self.save().await;
        }
    }

    /// Saves the membership. The write completes even if the caller is dropped, and [`Member::stop`] waits for it. This
    /// matters when the node leaves the swarm, which deletes the membership file and its encryption keys. A write that
    /// finished after the deletion would leave a file that cannot be decrypted.
    pub(crate) async fn save(&self) {
        let (layout, disk) = (self.layout.clone(), self.context.env.disk.clone());
        let membership = self.membership.borrow().clone();
        let saved = self.tasks.spawn_graceful("save membership", async move {
            if let Err(e) = membership.save(&layout, &*disk).await {
                // The node continues with its in-memory state. If it restarts, it uses the manager addresses from the
                // last successful save.
                tracing::error!(
                    error = %e,
                    "failed to save this node's swarm membership; a restart would use the last saved manager addresses"
                );
            }
        });
        if let Err(e) = saved.await {
            tracing::error!(
                error = %e,
                "internal error while saving this node's swarm membership; a restart would use the last saved \
                 manager addresses"
            );
        }
    }
}
