//! A cluster of one, made of what is left of a larger one: after a lost majority (`init --force-new-cluster`), or from a
//! backup. The state is kept; the Raft group is new, with this node alone in it under a Raft id that nobody had.
//!
//! What is to be done is noted in a file first and then done by whoever starts the node: the call that asked for it, or the
//! next start of the daemon after a crash in between.

use crate::context::NodeContext;
use crate::state::{KnownManager, Layout, Membership, StateError};
use crate::store_machine::{StoreBugs, StoreMachine};
use bytes::Bytes;
use control::key_ring::MAX_KEYS;
use model::{ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus, Role, SharedKey, Timestamp};
use raft::{LogPosition, OfflineError, OfflineStorage, OpenLogError};
use seams::{Disk, Env};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use store::{Snapshot, Store, Transaction};

/// Gossip keys of the new cluster are numbered from so far on: the old one may have gone on after this copy of its state
/// was made, and a node must never take the new keys for older ones than it has.
const KEY_IDS_AHEAD: u32 = 1 << 16;

/// What is shown of a node until it has a session: of a backup's, and of a manager of the old cluster.
const RESTORED_NODE_MESSAGE: &str = "restored from a backup; not heard of since";
const FORMER_MANAGER_MESSAGE: &str = "managed the cluster that this one was made of; not heard of since";

/// A new cluster that could not be made of the old one's remains.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewError {
    /// The Raft log.
    #[error(transparent)]
    Log(#[from] OpenLogError),
    /// What is on the disk.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// This node's own files.
    #[error(transparent)]
    State(#[from] StateError),
    /// There is no cluster in the state.
    #[error("the Raft log and the snapshot hold no cluster: this manager had not been told of it yet")]
    NoCluster,
    /// The state does not take what has to be changed in it.
    #[error("the state cannot be changed: {0}")]
    Conflict(#[from] store::Conflict),
}

/// What was asked for: written before anything is done, removed when all is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForceNewIntent {
    /// The Raft id that this node will have.
    pub(crate) raft_id: u64,
    /// Where it will listen.
    pub(crate) listen_addr: SocketAddr,
    /// Where others will reach it.
    pub(crate) advertise_addr: SocketAddr,
}

/// The manager of the new cluster.
#[derive(Debug, Clone)]
pub(crate) struct NewManager {
    pub(crate) node_id: NodeId,
    pub(crate) raft_id: u64,
    pub(crate) addr: String,
}

/// What is different in the new cluster: this node is its only manager, the others are workers until somebody promotes them
/// again, and gossip has a new key. `None` when the state holds no cluster. Pure.
pub(crate) fn new_cluster_transaction(
    state: &Snapshot,
    new_manager: &NewManager,
    key: [u8; 32],
    now: Timestamp,
) -> Option<Transaction> {
    let mut cluster = model::Cluster::clone(state.cluster()?);
    let newest = cluster.gossip_keys.iter().map(|k| k.id).max().unwrap_or_default();
    // By the clock too, so that what is made later has the higher one, even from an older copy.
    let seconds = u32::try_from(now.since(Timestamp(0)).as_secs()).unwrap_or_default();
    cluster.gossip_keys.insert(0, SharedKey { id: newest.saturating_add(KEY_IDS_AHEAD).max(seconds), key });
    cluster.gossip_keys.truncate(MAX_KEYS);
    cluster.security.gossip_key_since = now;
    cluster.security.gossip_rotation.asked = false;
    cluster.tunnel_keys.asked = true;
    cluster.security.prune_tokens(now);
    for node in state.nodes() {
        if let Some(manager) = node.manager.as_ref().filter(|m| m.raft_id != new_manager.raft_id) {
            cluster.retire_raft_id(manager.raft_id, &node.id);
        }
    }
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    // A backup knows nothing of who lives now.
    let is_restored = state.node(&new_manager.node_id).is_none();
    for node in state.nodes().filter(|n| n.id != new_manager.node_id) {
        if node.spec.role == Role::Worker && node.manager.is_none() {
            if is_restored && node.status.state == NodeState::Ready {
                let mut node = Node::clone(node);
                node.status.state = NodeState::Unknown;
                node.status.message = RESTORED_NODE_MESSAGE.to_owned();
                tx.update(node);
            }
        } else {
            let mut node = Node::clone(node);
            node.spec.role = Role::Worker;
            node.manager = None;
            // Most likely it is gone, and nothing new should be put there. If it is not, it has the time of a first session
            // to be heard of, and its tasks stay where they are.
            node.status.state = NodeState::Unknown;
            node.status.message = FORMER_MANAGER_MESSAGE.to_owned();
            tx.update(node);
        }
    }
    let manager = Some(ManagerStatus { raft_id: new_manager.raft_id, addr: new_manager.addr.clone() });
    match state.node(&new_manager.node_id) {
        Some(node) => {
            let mut node = Node::clone(node);
            node.spec.role = Role::Manager;
            node.manager = manager;
            tx.update(node);
        }
        None => {
            tx.create(Node {
                id: new_manager.node_id.clone(),
                meta: Meta::default(),
                spec: NodeSpec { role: Role::Manager, ..Default::default() },
                description: None,
                status: NodeStatus::default(),
                manager,
            });
        }
    }
    Some(tx)
}

/// The Raft state of a manager that does not run; the world is the one in which its disk can be read.
pub(crate) async fn open_offline(layout: &Layout, context: &NodeContext) -> Result<OfflineStorage, OpenLogError> {
    let log = context.raft_logs.open(&layout.raft()).await?;
    Ok(OfflineStorage::new(log, context.env.disk.clone(), layout.snapshots()))
}

/// Writes the new group with the state in `store`, which is changed as it has to be; gives the state as it is then.
pub(crate) async fn write_new_group(
    raft: &OfflineStorage,
    store: &Store,
    last: LogPosition,
    new_manager: &NewManager,
    env: &Env,
) -> Result<Snapshot, ForceNewError> {
    let since_epoch = env.clock.unix_now();
    let at = last.of_next_group(since_epoch);
    let mut key = [0; 32];
    env.rand.fill(&mut key);
    let now = Timestamp::from_unix(since_epoch);
    let tx = new_cluster_transaction(&store.snapshot(), new_manager, key, now).ok_or(ForceNewError::NoCluster)?;
    store.apply(at.index, &tx)?;
    let state = store.snapshot();
    let me = raft::Member { addr: new_manager.addr.clone(), node_id: new_manager.node_id.to_string() };
    raft.force_new_group(new_manager.raft_id, me, at, &Bytes::from(Store::encode(&state))).await?;
    Ok(state)
}

// === impl ForceNewError ===

impl ForceNewError {
    /// Whether the disk holds the former group for certain, as nothing that decides was written.
    pub(crate) fn left_disk_unchanged(&self) -> bool {
        match self {
            ForceNewError::Log(_) | ForceNewError::NoCluster | ForceNewError::Conflict(_) => true,
            ForceNewError::Offline(e) => !matches!(e, OfflineError::Write(_)),
            ForceNewError::State(_) => false,
        }
    }
}

// === impl ForceNewIntent ===

impl ForceNewIntent {
    /// Reads it; `None` when nothing is to be done.
    pub(crate) async fn load(layout: &Layout, disk: &dyn Disk) -> Result<Option<ForceNewIntent>, StateError> {
        let path = layout.force_new();
        let read = disk.read(&path).await;
        let read = read.map_err(|source| StateError::Io { verb: "read", path: path.clone(), source })?;
        let Some(bytes) = read else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|source| StateError::Damaged { path, source })
    }

    /// Writes it.
    pub(crate) async fn save(&self, layout: &Layout, disk: &dyn Disk) -> Result<(), StateError> {
        let path = layout.force_new();
        let bytes = serde_json::to_vec(self).expect("an intent is plain data, which always encodes");
        let written = disk.write_atomic(&path, bytes.into(), 0o600).await;
        written.map_err(|source| StateError::Io { verb: "write", path, source })
    }

    /// Removes it.
    pub(crate) async fn remove(layout: &Layout, disk: &dyn Disk) -> Result<(), StateError> {
        let path = layout.force_new();
        disk.remove(&path).await.map_err(|source| StateError::Io { verb: "remove", path, source })
    }

    /// Does what was asked for with the disk of a node that does not run, and gives its membership as it is then. May be done
    /// again after a crash at any step.
    pub(crate) async fn execute(
        self,
        layout: &Layout,
        context: &NodeContext,
        mut membership: Membership,
    ) -> Result<Membership, ForceNewError> {
        let store = Arc::new(Store::new());
        let raft = open_offline(layout, context).await?;
        let last = raft.replay(&StoreMachine::new(store.clone(), StoreBugs::default())).await?;
        let addr = self.advertise_addr.to_string();
        let new_manager = NewManager { node_id: membership.node_id.clone(), raft_id: self.raft_id, addr };
        let state = write_new_group(&raft, &store, last, &new_manager, &context.env).await?;
        tracing::warn!(
            from = ?last,
            services = state.services().count(),
            nodes = state.nodes().count(),
            "this manager is a cluster of its own now, with the state that it had"
        );
        membership.raft_id = self.raft_id;
        membership.listen_addr = self.listen_addr;
        membership.advertise_addr = self.advertise_addr;
        membership.managers = vec![KnownManager { node_id: new_manager.node_id, addr: self.advertise_addr }];
        if let Some(cluster) = state.cluster() {
            membership.gossip_keys.clone_from(&cluster.gossip_keys);
            membership.raft_ticks = cluster.spec.raft.ticks;
        }
        membership.save(layout, &*context.env.disk).await?;
        ForceNewIntent::remove(layout, &*context.env.disk).await?;
        Ok(membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};

    fn node(n: u64, role: Role, raft_id: Option<u64>) -> Node {
        Node {
            id: id(n),
            spec: NodeSpec { role, ..Default::default() },
            manager: raft_id.map(|raft_id| ManagerStatus { raft_id, addr: format!("127.0.0.{n}:2377") }),
            ..testing::node("h1")
        }
    }

    fn store(nodes: &[Node]) -> Store {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(1));
        tx.create(crate::testing::cluster());
        nodes.iter().for_each(|n| _ = tx.create(n.clone()));
        store.apply(1, &tx).unwrap();
        store
    }

    // Promise: force-new
    #[test]
    fn new_cluster_has_one_manager_and_keeps_the_rest() {
        use Role::{Manager, Worker};
        let mut nodes =
            [node(1, Manager, Some(11)), node(2, Manager, Some(12)), node(3, Worker, None), node(4, Manager, None)];
        nodes[2].status.state = NodeState::Ready;
        for (new_manager, count) in [(1, 4), (9, 5)] {
            let store = store(&nodes);
            let before = store.snapshot();
            let me = NewManager { node_id: id(new_manager), raft_id: 99, addr: "127.0.0.9:2377".into() };
            let tx = new_cluster_transaction(&before, &me, [7; 32], Timestamp(5)).unwrap();
            store.apply(1 << 36, &tx).unwrap();
            let after = store.snapshot();
            assert_eq!(after.nodes().count(), count);
            for node in after.nodes() {
                let manages = node.id == id(new_manager);
                assert_eq!((node.spec.role == Manager, node.manager.is_some()), (manages, manages), "{node:?}");
                let waited_for =
                    node.status.message == FORMER_MANAGER_MESSAGE && node.status.state == NodeState::Unknown;
                assert_eq!(waited_for, !manages && node.id != id(3), "{node:?}");
            }
            assert_eq!(
                after.node(&id(new_manager)).unwrap().manager,
                Some(ManagerStatus { raft_id: 99, addr: me.addr })
            );
            // Who has a backup does not know which workers live.
            let mut worker = Node::clone(before.node(&id(3)).unwrap());
            if new_manager == 9 {
                worker.status.state = NodeState::Unknown;
                worker.status.message = RESTORED_NODE_MESSAGE.into();
            }
            let is_left_alone = after.node(&id(3)).is_some_and(|n| n.spec == worker.spec && n.status == worker.status);
            assert!(is_left_alone, "{:?}", after.node(&id(3)));
            let (old, new) = (before.cluster().unwrap(), after.cluster().unwrap());
            assert_eq!(new.security.certificates.retired_raft_ids, [(11, id(1)), (12, id(2))]);
            assert_eq!(
                (&old.root_ca, &old.join_tokens, &old.spec, &old.id),
                (&new.root_ca, &new.join_tokens, &new.spec, &new.id)
            );
            assert!(control::gossip_keys::may_replace(&old.gossip_keys, &new.gossip_keys));
            assert_eq!(new.gossip_keys[1..], old.gossip_keys[..], "the old key still opens");
        }
        assert!(
            new_cluster_transaction(
                &Store::new().snapshot(),
                &NewManager { node_id: id(1), raft_id: 1, addr: String::new() },
                [0; 32],
                Timestamp(1)
            )
            .is_none()
        );
    }
}
