//! Joining and leaving the Raft group.

use super::{Member, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::manager::Manager;
use api::SwarmError;
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for a request to join or leave the Raft group. It is longer than the leader's own timeout for the
/// request (`MEMBERSHIP_TIMEOUT`, 15 s).
const JOIN_GROUP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a leaving manager waits for a leader. An election takes several seconds if the swarm is configured with
/// long Raft timeouts.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a manager confirms that it is still in the group.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// A failed attempt to join the Raft group.
struct JoinFailure {
    reason: String,
    /// The leader's address, if the manager reported one.
    leader_addr: Option<String>,
}

// === impl JoinFailure ===

impl From<String> for JoinFailure {
    fn from(reason: String) -> JoinFailure {
        JoinFailure { reason, leader_addr: None }
    }
}

// === impl Member ===

impl Member {
    /// Asks to join the Raft group until that succeeds, then repeats the request periodically. Raft does not notify
    /// removed members. If this node is demoted and quickly promoted again, it may not notice that the demotion removed
    /// it from the group. Without the repeated request, it would wait for a leader forever.
    pub(super) async fn stay_in_group(self: Arc<Self>, manager: Arc<Manager>) {
        let mut has_moved = false;
        loop {
            let view = manager.raft.view();
            let joined = if view.role == raft::Role::Leader {
                self.publish_own_addr(&manager, &mut has_moved).await
            } else {
                self.join_via_any(&manager.raft, &view).await
            };
            let wait = match joined {
                Ok(()) => CONFIRM_INTERVAL,
                Err(reason) => {
                    tracing::debug!(reason, "failed to join the Raft group or to confirm membership in it; retrying");
                    RETRY_DELAY
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Sends the join request to the last known leader. If that fails, tries the other managers, which can report the
    /// current leader's address.
    async fn join_via_any(&self, raft: &raft::Raft, view: &raft::RaftView) -> Result<(), String> {
        let me = self.membership.borrow().advertise_addr.to_string();
        let mut tried = BTreeSet::from([me]);
        let mut queue = VecDeque::from(self.manager_addrs());
        if let Some((_, leader)) = view.leader_member() {
            queue.push_front(leader.addr);
        }
        let mut last = "no other manager is known".to_owned();
        while let Some(addr) = queue.pop_front() {
            if !tried.insert(addr.clone()) {
                continue;
            }
            match self.join_via(&addr, raft).await {
                Ok(()) => return Ok(()),
                Err(JoinFailure { reason, leader_addr }) => {
                    last = format!("{addr}: {reason}");
                    // The leader may be a manager that this node does not know yet.
                    queue.extend(leader_addr);
                }
            }
        }
        Err(last)
    }

    async fn join_via(&self, addr: &str, raft: &raft::Raft) -> Result<(), JoinFailure> {
        use rpc::proto::cluster::join_response::Outcome;
        let channel = self.channels.manager(addr).map_err(|e| e.to_string())?;
        let admitted = tokio::time::timeout(JOIN_GROUP_TIMEOUT, self.clone_guard.admit(&channel)).await;
        admitted.map_err(|_| "no answer in time".to_owned())??;
        let my_addr = self.membership.borrow().advertise_addr.to_string();
        let request =
            rpc::proto::cluster::JoinRequest { raft_id: raft.raft_id(), addr: my_addr, lost_state: self.healed_loss() };
        let mut client = rpc::cluster_client(channel);
        let response = tokio::time::timeout(JOIN_GROUP_TIMEOUT, client.join(request)).await;
        let response = response.map_err(|_| "no answer in time".to_owned())?.map_err(|s| rpc::describe(&s))?;
        if response.get_ref().replaced {
            raft.record_state_loss(raft::StateLoss::Outdated { witness: None });
        }
        match response.into_inner().outcome {
            Some(Outcome::Joined(_)) => Ok(()),
            Some(Outcome::NotLeader(n)) => Err(JoinFailure {
                reason: format!("the contacted manager is not the leader; the leader is `{}`", n.leader_addr),
                leader_addr: Some(n.leader_addr).filter(|addr| !addr.is_empty()),
            }),
            Some(Outcome::Refused(reason)) => Err(reason.into()),
            None => Err("invalid response".to_owned().into()),
        }
    }

    /// Returns the managers' addresses. This node's own address comes last, because the local manager may not be
    /// working.
    pub(super) fn manager_addrs(&self) -> Vec<String> {
        let membership = self.membership.borrow();
        let mut addrs: Vec<SocketAddr> = membership.managers.iter().map(|m| m.addr).collect();
        addrs.sort_by_key(|a| *a == membership.advertise_addr);
        addrs.iter().map(ToString::to_string).collect()
    }

    /// Leaves the Raft group, with the consent of the other managers.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), SwarmError> {
        if self.is_waiting_for_space() && !force {
            return Err(SwarmError::Unavailable(
                "this manager cannot leave the swarm safely, because its disk is full: free some space first, or use \
                 --force, which deletes its copy of the swarm's state"
                    .into(),
            ));
        }
        if let Some(text) = self.state_error().filter(|_| !force) {
            return Err(SwarmError::Unavailable(format!(
                "{text}. To delete its copy of the state anyway, use --force"
            )));
        }
        if let Some(manager) = self.manager()
            && let Err(reason) = self.leave_group(&manager, force).await
        {
            if !force {
                return Err(SwarmError::Unavailable(reason));
            }
            tracing::warn!(
                reason,
                "leaving the swarm because of --force; any other managers may still count this node toward their quorum"
            );
        }
        Ok(())
    }

    async fn leave_group(&self, manager: &Manager, force: bool) -> Result<(), String> {
        use rpc::proto::cluster::leave_response::Outcome;
        let view = manager.raft.view();
        if view.voters.iter().all(|v| *v == view.raft_id) {
            return Ok(());
        }
        // Transfer leadership before leaving.
        if view.role == raft::Role::Leader {
            manager.raft.transfer_leadership(REQUEST_TIMEOUT).await.map_err(|e| e.to_string())?;
        }
        let (mut last, mut attempts) = ("there is no leader".to_owned(), 0);
        let until = Instant::now() + ELECTION_TIMEOUT;
        while attempts < 3 {
            let Some((_, leader)) = manager.raft.view().leader_member() else {
                if Instant::now() >= until {
                    break;
                }
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            attempts += 1;
            let channel = self.channels.manager(&leader.addr).map_err(|e| e.to_string())?;
            let mut client = rpc::cluster_client(channel);
            let request = rpc::proto::cluster::LeaveRequest { force };
            match tokio::time::timeout(JOIN_GROUP_TIMEOUT, client.leave(request)).await {
                Ok(Ok(response)) => match response.into_inner().outcome {
                    Some(Outcome::Index(_)) => return Ok(()),
                    Some(Outcome::Refused(reason)) => return Err(reason),
                    Some(Outcome::NotLeader(_)) | None => last = "the leader changed".into(),
                },
                Ok(Err(status)) => last = rpc::describe(&status),
                Err(_) => last = format!("the leader at {} did not answer in time", leader.addr),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(last)
    }
}
