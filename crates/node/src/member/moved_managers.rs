//! Spreads the new address of a manager. The manager records it in the store, and sessions carry it to the other nodes.
//! The workers of an only manager have no session then, so they learn the address through gossip or from the user.

use super::{Member, REQUEST_TIMEOUT, seeds};
use crate::manager::Manager;
use crate::storage::state::Membership;
use gossip::metadata_key;
use model::{ManagerStatus, Node, NodeId, Role, Timestamp};
use rpc::proto::ca::GetRootCertificateRequest;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::{StoreClient as _, Transaction};
use tokio::time::Instant;
use tonic::transport::Channel;

/// The interval at which a node without a session looks for managers in gossip.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be without a session before it logs the remedy for a changed address.
const ADVISE_AFTER: Duration = Duration::from_secs(30);
/// The maximum number of workers that a manager with a new address contacts. They pass the address on.
const WORKER_SEEDS_MAX: usize = 400;

// === impl Member ===

impl Member {
    /// On the leader, records this node's address in the store if it has changed. Other managers send theirs when they
    /// confirm their membership. `has_moved` remembers the change between calls.
    pub(super) async fn publish_own_addr(&self, manager: &Manager, has_moved: &mut bool) -> Result<(), String> {
        let (membership, state) = (self.membership(), manager.client.local());
        let own = ManagerStatus { raft_id: membership.raft_id, addr: membership.advertise_addr.to_string() };
        let outdated = state.node(&membership.node_id).filter(|node| {
            node.manager.as_ref().is_some_and(|stored| stored.raft_id == own.raft_id && stored.addr != own.addr)
        });
        *has_moved |= outdated.is_some();
        if *has_moved {
            let workers = state.nodes().filter(|node| node.manager.is_none()).take(WORKER_SEEDS_MAX);
            let addrs = workers
                .filter_map(|node| Some(SocketAddr::new(node.status.addr.parse().ok()?, membership.gossip_port)));
            self.gossip.set_seeds(addrs.chain(seeds(&membership)).collect::<BTreeSet<_>>());
        }
        let Some(node) = outdated else { return Ok(()) };
        let mut tx = Transaction::new(Timestamp::from_unix(self.context.env.clock.unix_now()));
        tx.update(Node { manager: Some(own), ..Node::clone(node) });
        manager.client.propose(tx).await.map_err(|e| e.to_string())?;
        let addr = membership.advertise_addr;
        tracing::warn!(
            "this manager's address is now {addr}. If a worker stays down, run `swarmlite join --token TOKEN {addr}` \
             on it, without leaving the swarm first; `swarmlite swarm join-token worker` prints the command"
        );
        Ok(())
    }

    /// While this node has no session, follows the managers that announce a new address through gossip.
    pub(super) async fn follow_moved_managers(self: Arc<Self>) {
        let mut session = self.session.clone();
        while session.wait_for(|session| !session.connected).await.is_ok() {
            let (mut since, mut has_advised) = (Instant::now(), false);
            loop {
                tokio::time::sleep(SEARCH_INTERVAL).await;
                if session.borrow().connected {
                    break;
                }
                let metadata = self.gossip.metadata();
                for known in self.membership().managers {
                    let announced = metadata.get(&known.node_id).and_then(|entries| entries.get(metadata_key::ADDR));
                    let addr = announced.and_then(|text| text.parse::<SocketAddr>().ok());
                    if let Some(addr) = addr.filter(|addr| *addr != known.addr) {
                        self.follow_manager(&known.node_id, addr).await;
                    }
                }
                for former in self.membership().former_managers {
                    self.follow_manager(&former.node_id, former.addr).await;
                }
                // A node without an engine has ended its session itself.
                // One that has seen a newer state has logged the remedy.
                if *self.context.networks.engine_lost.borrow() || session.borrow().outdated_state.is_some() {
                    since = Instant::now();
                }
                if !has_advised && since.elapsed() >= ADVISE_AFTER {
                    has_advised = true;
                    self.advise_on_lost_managers();
                }
            }
        }
    }

    fn advise_on_lost_managers(&self) {
        let remedy = match self.manager() {
            Some(_) => {
                "If half or more of the managers have new addresses, give them their old ones back, or run `swarmlite \
                 init --force-new-cluster` on one (see \"A changed address\" in the manual)"
            }
            None => {
                "If the managers have changed or moved, run `swarmlite swarm join-token worker` on one, and the command that \
                 it prints on this node, without leaving the swarm first"
            }
        };
        let addrs = self.manager_addrs().join(", ");
        tracing::warn!("this node has had no session with a manager ({addrs}) for {ADVISE_AFTER:?}. {remedy}");
    }

    /// Looks for a manager of this swarm at the new ones among `addrs`, and returns whether it found one.
    pub(crate) async fn find_manager_at(&self, addrs: &[SocketAddr]) -> bool {
        let Membership { managers, node_id, .. } = self.membership();
        for addr in addrs {
            if managers.iter().any(|known| known.addr == *addr) {
                continue;
            }
            // This node answers at all of its own addresses, which is no sign that it has moved.
            for known in managers.iter().filter(|known| known.node_id != node_id) {
                if self.follow_manager(&known.node_id, *addr).await {
                    return true;
                }
            }
            // A restored worker may know none of today's managers.
            if self.identity().role == Role::Worker && self.is_any_manager_at(*addr).await {
                self.link.refer_to(*addr);
                return true;
            }
        }
        false
    }

    /// Opens a new connection, because a cached channel reports the failure of an attempt that an earlier call has
    /// abandoned, however long ago.
    async fn is_any_manager_at(&self, addr: SocketAddr) -> bool {
        self.channels.evict(&addr.to_string());
        is_manager_at(self.channels.manager(&addr.to_string())).await
    }

    /// Saves `addr` as the manager's address if the manager answers there. The TLS handshake proves its identity, so
    /// another node cannot redirect this one.
    async fn follow_manager(&self, node_id: &NodeId, addr: SocketAddr) -> bool {
        if !is_manager_at(self.channels.dedicated_manager_node(&addr.to_string(), node_id)).await {
            return false;
        }
        tracing::info!("manager {node_id} has moved to {addr}; reconnecting there");
        self.membership.send_modify(|membership| {
            let Membership { managers, former_managers, .. } = membership;
            let is_return = former_managers.iter().any(|former| former.addr == addr);
            former_managers.retain(|former| {
                former.node_id != *node_id && managers.iter().any(|known| known.node_id == former.node_id)
            });
            former_managers.extend(managers.iter().filter(|known| known.node_id == *node_id && !is_return).cloned());
            membership.set_manager_addr(node_id, addr);
        });
        self.gossip.set_seeds(seeds(&self.membership()));
        self.save().await;
        true
    }
}

async fn is_manager_at(channel: Result<Channel, rpc::InvalidAddress>) -> bool {
    let Ok(mut client) = channel.map(rpc::node_ca_client) else { return false };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.get_root_certificate(GetRootCertificateRequest {}));
    matches!(response.await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use crate::{Node, NodeConfig};
    use api::{InitOptions, Swarm as _};

    /// `swarm join` would report success on a node that has just created a swarm.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn manager_does_not_find_itself_at_another_address() {
        let dir = tempfile::tempdir().unwrap();
        let (listen_addr, advertise_addr) = ("0.0.0.0:23977".into(), "127.65.1.2:23977".into());
        let config = NodeConfig { listen_addr, advertise_addr, gossip_port: 23978, ..NodeConfig::new(dir.path()) };
        let node = Node::open(config, crate::testing::test_context()).await.unwrap();
        node.init(InitOptions::default()).await.unwrap();
        assert!(!node.member().unwrap().find_manager_at(&["127.65.1.3:23977".parse().unwrap()]).await);
        node.shutdown().await;
    }

    /// `swarm join` would refuse to name the manager to a worker that has called it while it was down.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn manager_is_found_after_an_abandoned_connection_attempt() {
        let (dir, context) = (tempfile::tempdir().unwrap(), crate::testing::test_context());
        let config = NodeConfig { listen_addr: "127.65.1.4:2377".into(), ..NodeConfig::new(dir.path()) };
        let (net, node) = (context.env.net.clone(), Node::open(config, context).await.unwrap());
        node.init(InitOptions::default()).await.unwrap();
        let (member, relay) = (node.member().unwrap(), net.listen("127.65.1.5:0".parse().unwrap()).await.unwrap());
        let addr = relay.local_addr().unwrap();
        tokio::select! {
            biased;
            accepted = relay.accept() => drop(accepted.unwrap()),
            _ = member.is_any_manager_at(addr) => panic!("the relay has not answered yet"),
        }
        let forward = async {
            let (mut client, _) = relay.accept().await.unwrap();
            let mut manager = net.connect(member.membership().advertise_addr).await.unwrap();
            tokio::io::copy_bidirectional(&mut client, &mut manager).await
        };
        tokio::select! {
            biased;
            is_found = member.is_any_manager_at(addr) => assert!(is_found),
            copied = forward => panic!("the connection has ended: {copied:?}"),
        }
        drop(member);
        node.shutdown().await;
    }
}
