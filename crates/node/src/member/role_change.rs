//! Waits until a promotion or a demotion has changed the quorum, and until a demoted node has become a worker.

use super::Member;
use model::{NodeId, Role};
use std::time::Duration;
use store::{Snapshot, StoreClient as _};
use tokio::time::Instant;

/// How long a role change may take. Clients wait 60 s for a response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a manager tries to read its role from the leader, if it has no other sign of a demotion.
const ROLE_READ_TIMEOUT: Duration = Duration::from_secs(5);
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

    /// See [`api::Swarm::wait_for_own_demotion`]. A demotion is complete when the node has left the Raft group, because
    /// the node may be off. Only then can it get its worker certificate, so until that arrives it looks like a manager.
    pub(crate) async fn wait_for_own_demotion(&self) -> Result<(), String> {
        let mut identity = self.identity.subscribe();
        tokio::select! {
            biased;
            _ = identity.wait_for(|own| own.as_ref().is_none_or(|own| own.role == Role::Worker)) => Ok(()),
            () = self.rule_out_demotion() => Ok(()),
            () = tokio::time::sleep(TIMEOUT) => Err(format!(
                "this node was demoted, but has not become a worker within {TIMEOUT:?}; check that it reaches the \
                 managers and that they have a quorum, or use --force"
            )),
        }
    }

    /// Resolves if the leader confirms that this node is a manager, or does not respond while nothing says otherwise.
    /// The local state alone is no proof, because a manager may be removed before it receives its demotion.
    async fn rule_out_demotion(&self) {
        let id = self.identity().node_id.clone();
        let is_worker = |state: &Snapshot| state.node(&id).is_some_and(|node| node.spec.role == Role::Worker);
        let read = async {
            if let Some(client) = self.manager().map(|manager| manager.client.clone())
                && let Ok(state) = client.current().await
            {
                return is_worker(&state);
            }
            // The leader rejects the reads of a removed member, which then learns of its demotion from its session.
            std::future::pending().await
        };
        let is_demoted = tokio::time::timeout(ROLE_READ_TIMEOUT, read).await.unwrap_or_else(|_| {
            self.session.borrow().desired_role == Some(Role::Worker)
                || self.manager().is_some_and(|manager| is_worker(&manager.client.local()))
        });
        if is_demoted {
            std::future::pending().await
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
