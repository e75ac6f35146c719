//! Waits until a promotion or a demotion has changed the quorum.

use super::Member;
use model::{NodeId, Role};
use std::time::Duration;
use store::StoreClient as _;
use tokio::time::Instant;

/// How long a role change may take. Clients wait 60 s for a response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two checks. They read only memory.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

enum Progress {
    Complete,
    /// The change continues. The text names the missing step and a remedy.
    Pending(&'static str),
    /// The node was removed, or has the other role again.
    Superseded,
}

impl Member {
    /// See [`api::Swarm::wait_for_role`].
    pub(crate) async fn wait_for_role(&self, node: &NodeId, role: Role) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.role_progress(node, role) {
                Progress::Complete => return Ok(()),
                Progress::Superseded => return Err("its role was changed again; see `swarmlite node ls`".to_owned()),
                Progress::Pending(reason) if Instant::now() >= deadline => {
                    return Err(format!(
                        "after {TIMEOUT:?}, {reason}. The change continues in the background: stop no manager until \
                         `swarmlite node ls` shows the new number of reachable managers"
                    ));
                }
                Progress::Pending(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn role_progress(&self, id: &NodeId, role: Role) -> Progress {
        // A manager receives no log after its own removal. The evidence is its worker certificate, which the leader
        // issues only after that removal.
        let identity = self.identity();
        if role == Role::Worker && identity.node_id == *id && identity.role == Role::Worker {
            return Progress::Complete;
        }
        let Some(manager) = self.manager() else {
            return Progress::Pending("the manager that received the request is not running; ask another one");
        };
        let state = manager.client.local();
        let node = state.node(id);
        if node.map_or(Role::Worker, |node| node.spec.role) != role {
            return Progress::Superseded;
        }
        match (role, node.and_then(|node| node.manager.as_ref())) {
            (Role::Worker, None) => Progress::Complete,
            (Role::Worker, Some(_)) => {
                Progress::Pending("it still counts toward the quorum; check that the other managers are reachable")
            }
            (Role::Manager, None) => {
                Progress::Pending("it has not started as a manager; see `journalctl -u swarmlite` on it")
            }
            (Role::Manager, Some(status)) if manager.raft.is_established_voter(status.raft_id) => Progress::Complete,
            (Role::Manager, Some(_)) => Progress::Pending(
                "it has not received the swarm's state; check that the managers can reach its port (by default 2377/tcp)",
            ),
        }
    }
}
