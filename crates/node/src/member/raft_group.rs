//! The member's way into the Raft group, and out of it.

use super::{Member, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::manager::Manager;
use api::SwarmError;
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The leader works on an admission for up to 15 s.
const JOIN_GROUP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long who leaves waits for a leader. Patient managers take some seconds to elect one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two questions of a manager whether it still is in the group.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// A manager did not take this node into the Raft group.
struct JoinFailure {
    reason: String,
    /// Who leads, when it named somebody.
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
    /// Asks to be taken into the Raft group until it is, and goes on asking now and then: a member that was removed is not
    /// told so, and one that was demoted and promoted again before it noticed would wait for a leader for ever.
    pub(super) async fn stay_in_group(self: Arc<Self>, manager: Arc<Manager>) {
        loop {
            let view = manager.raft.view();
            let joined = if view.role == raft::Role::Leader { Ok(()) } else { self.join_via_any(&view).await };
            let wait = match joined {
                Ok(()) => CONFIRM_INTERVAL,
                Err(reason) => {
                    tracing::debug!(reason, "no leader says that this manager is in the Raft group");
                    RETRY_DELAY
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// The leader first, as far as known, then every other manager: one of them knows it. Itself it need not ask.
    async fn join_via_any(&self, view: &raft::RaftView) -> Result<(), String> {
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
            match self.join_via(&addr, view.raft_id).await {
                Ok(()) => return Ok(()),
                Err(JoinFailure { reason, leader_addr }) => {
                    last = format!("{addr}: {reason}");
                    // It may be one that this node has not heard of.
                    queue.extend(leader_addr);
                }
            }
        }
        Err(last)
    }

    async fn join_via(&self, addr: &str, raft_id: u64) -> Result<(), JoinFailure> {
        use rpc::proto::cluster::join_response::Outcome;
        let channel = self.channels.manager(addr).map_err(|e| e.to_string())?;
        let my_addr = self.membership.borrow().advertise_addr.to_string();
        let request = rpc::proto::cluster::JoinRequest { raft_id, addr: my_addr };
        let mut client = rpc::cluster_client(channel);
        let response = tokio::time::timeout(JOIN_GROUP_TIMEOUT, client.join(request)).await;
        let response = response.map_err(|_| "no answer in time".to_owned())?.map_err(|s| rpc::describe(&s))?;
        match response.into_inner().outcome {
            Some(Outcome::Joined(_)) => Ok(()),
            Some(Outcome::NotLeader(n)) => Err(JoinFailure {
                reason: format!("it is not the leader; the leader is `{}`", n.leader_addr),
                leader_addr: Some(n.leader_addr).filter(|addr| !addr.is_empty()),
            }),
            Some(Outcome::Refused(reason)) => Err(reason.into()),
            None => Err("its answer could not be understood".to_owned().into()),
        }
    }

    /// The managers' addresses, other nodes' first: this node may be the one with the trouble.
    pub(super) fn manager_addrs(&self) -> Vec<String> {
        let membership = self.membership.borrow();
        let mut addrs: Vec<SocketAddr> = membership.managers.iter().map(|m| m.addr).collect();
        addrs.sort_by_key(|a| *a == membership.advertise_addr);
        addrs.iter().map(ToString::to_string).collect()
    }

    /// Leaves the Raft group, with the consent of the other managers.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), SwarmError> {
        if let Some(manager) = self.manager()
            && let Err(reason) = self.leave_group(&manager, force).await
        {
            if !force {
                return Err(SwarmError::Unavailable(reason));
            }
            tracing::warn!(reason, "leaving without the consent of the other managers");
        }
        Ok(())
    }

    async fn leave_group(&self, manager: &Manager, force: bool) -> Result<(), String> {
        use rpc::proto::cluster::leave_response::Outcome;
        let view = manager.raft.view();
        if view.voters.iter().all(|v| *v == view.raft_id) {
            return Ok(());
        }
        // The leader has to be another one: this one is about to be gone.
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
