//! Creates a single-manager cluster from an existing cluster's state, either after quorum loss (`init
//! --force-new-cluster`) or from a backup. The state is kept, but the Raft group is new and contains only this node,
//! under a new Raft ID.
//!
//! A `--force-new-cluster` request is first recorded in a file ([`ForceNewIntent`]). The node carries out the request
//! when it next starts. Normally, the same API call starts the node. After a crash, the restarted daemon does.

use crate::context::NodeContext;
use crate::context::StoreBugs;
use crate::recovery::volume_operations;
use crate::storage::state::{KnownManager, Layout, Membership, StateError};
use crate::storage::store_machine::StoreMachine;
use bytes::Bytes;
use control::backup_settings::SwarmBackup;
use control::key_ring::MAX_KEYS;
use control::volume_location::node_name;
use docker_api::GoTime;
use model::{
    AuditEntry, Forks, ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus, Role, SharedKey, Timestamp,
};
use raft::{LogPosition, OfflineError, OfflineStorage, OpenLogError};
use seams::{Disk, Env, RandExt as _};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use store::{Snapshot, Store, Transaction};

/// The number of gossip key IDs that the new cluster skips. The old cluster may have kept running and rotating its keys
/// after this copy of its state was made. The new IDs must be higher, so that no node considers the new keys older than
/// its own.
const KEY_IDS_AHEAD: u32 = 1 << 16;

/// The status messages of nodes that have no session yet: a worker from a backup, and a manager of the old cluster.
const RESTORED_NODE_MESSAGE: &str = "no heartbeat received since the swarm was restored from a backup";
const FORMER_MANAGER_MESSAGE: &str = "demoted by a restore or --force-new-cluster; no heartbeat received since";

/// An error from creating a new cluster from the old one's state.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewError {
    /// The Raft log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenLogError),
    /// The Raft state on disk cannot be read or written.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// This node's state files cannot be read or written.
    #[error(transparent)]
    State(#[from] StateError),
    /// The state contains no cluster.
    #[error("the Raft log and the snapshot hold no cluster: this manager had not received the cluster state yet")]
    NoCluster,
    /// The state rejected the required changes.
    #[error("internal error: failed to update the swarm state for the new cluster: {0}")]
    Conflict(#[from] store::Conflict),
}

/// A pending `--force-new-cluster` request. Its file is written before the first change to the disk and removed after
/// the last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForceNewIntent {
    /// The node's new Raft ID.
    pub(crate) raft_id: u64,
    /// The node's new listen address.
    pub(crate) listen_addr: SocketAddr,
    /// The node's new advertised address.
    pub(crate) advertise_addr: SocketAddr,
    /// The cause of the new group.
    #[serde(default)]
    pub(crate) origin: GroupOrigin,
}

/// The reason for a new Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GroupOrigin {
    /// An administrator has given up the other managers. If this one had stopped, the value has the forks that it knew.
    Forced(Option<Forks>),
    /// All managers have stopped voting, and this one has the newest state. The others stay managers.
    Regrouped,
}

impl Default for GroupOrigin {
    fn default() -> Self {
        GroupOrigin::Forced(None)
    }
}

/// The manager of the new cluster.
#[derive(Debug, Clone)]
pub(crate) struct NewManager {
    pub(crate) node_id: NodeId,
    pub(crate) raft_id: u64,
    pub(crate) addr: String,
    /// The creation time of the backup that it restores, or `None` if it keeps its own state.
    pub(crate) backup_time: Option<Timestamp>,
}

/// Returns the transaction that turns the state into the new cluster's: this node is the only manager, all others are
/// workers until they are promoted again, gossip has a new key, unfinished volume operations end, backups start
/// a new history, and the audit log records the recovery. Returns `None` if the state has no cluster. Has no side effects.
pub(crate) fn new_cluster_transaction(
    state: &Snapshot,
    new_manager: &NewManager,
    key: [u8; 32],
    now: Timestamp,
) -> Option<Transaction> {
    let mut cluster = model::Cluster::clone(state.cluster()?);
    let newest = cluster.gossip_keys.iter().map(|k| k.id).max().unwrap_or_default();
    // The new gossip key's ID is at least the Unix time in seconds, so that a cluster created later gets a higher ID,
    // even from an older copy of the state.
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
    // The old cluster may still run, and write to the same repository.
    if new_manager.backup_time.is_some() || SwarmBackup::requested_location(&cluster.spec).is_some() {
        let history = format!("{:016x}{seconds:09x}", new_manager.raft_id);
        cluster.fork_history(history.parse().expect("25 hexadecimal digits are a valid ID"), now);
    }
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    // This node is missing from the state only when a backup is restored. A worker that was ready at the time of the
    // backup may be down by now.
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
            // The former manager is most likely gone, so it should get no new tasks. If it is alive, it has the usual
            // grace period to open a session, and its tasks stay in place.
            node.status.state = NodeState::Unknown;
            node.status.message = FORMER_MANAGER_MESSAGE.to_owned();
            tx.update(node);
        }
    }
    volume_operations::end_unfinished(state, is_restored, now, &mut tx);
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
                status: NodeStatus::admitted(model::persisted::FORMAT),
                manager,
            });
        }
    }
    tx.audit.push(audit_entry(state, new_manager, now).pack());
    Some(tx)
}

/// Returns the transaction that makes this node the only member of the Raft group. The old group can never commit again,
/// so nothing else has to change.
fn regroup_transaction(state: &Snapshot, new_manager: &NewManager, now: Timestamp) -> Option<Transaction> {
    let (mut cluster, mut tx) = (model::Cluster::clone(state.cluster()?), Transaction::new(now));
    for node in state.nodes().filter(|node| node.manager.is_some() || node.id == new_manager.node_id) {
        let mut node = Node::clone(node);
        if let Some(old) = node.manager.take().filter(|old| old.raft_id != new_manager.raft_id) {
            cluster.retire_raft_id(old.raft_id, &node.id);
        }
        if node.id == new_manager.node_id {
            node.spec.role = Role::Manager;
            node.manager = Some(ManagerStatus { raft_id: new_manager.raft_id, addr: new_manager.addr.clone() });
        } else {
            let cause = "too many managers had lost their state for a quorum".to_owned();
            node.status.disk_incident = Some((model::DiskIncident::Healed { cause }, now));
        }
        tx.update(node);
    }
    tx.update(cluster);
    Some(tx)
}

/// Returns the transaction that records what an administrator has given up, and ends a pause.
fn choice_transaction(
    state: &Snapshot,
    new_manager: &NewManager,
    known: Option<&Forks>,
    at: (u64, Timestamp),
) -> Transaction {
    let mut tx = Transaction::new(at.1);
    control::outdated_state::resume(state, &mut tx);
    if let Some(cluster) = state.cluster() {
        let mut cluster = model::Cluster::clone(cluster);
        cluster.forks = known.cloned().unwrap_or(cluster.forks);
        let others = state.managers().filter(|(node, _)| node.id != new_manager.node_id);
        cluster.forks.former_managers.extend(others.map(|(node, status)| (node.id.clone(), status.addr.clone())));
        // A backup may be restored beside its original, which must not be disturbed.
        cluster.forks.former_managers.retain(|_, _| new_manager.backup_time.is_none());
        cluster.forks.overrule_rivals(at.1);
        cluster.forks.forced = Some(at);
        tx.update(cluster);
    }
    tx
}

/// Describes the recovery. The entry has no user, because the node is stopped while it recovers.
fn audit_entry(state: &Snapshot, new_manager: &NewManager, at: Timestamp) -> AuditEntry {
    let (action, origin) = match new_manager.backup_time {
        Some(time) => ("swarm restore", format!("backup of {}, ", GoTime::from_unix_ns(time.0))),
        None => ("swarm force-new-cluster", String::new()),
    };
    AuditEntry {
        at,
        from: "host".to_owned(),
        node: node_name(state, &new_manager.node_id).to_owned(),
        action: action.to_owned(),
        object: "swarm".to_owned(),
        detail: format!("{origin}only manager {}", new_manager.addr),
        ..AuditEntry::default()
    }
}

/// Opens the Raft storage of a stopped manager. `context` must be able to decrypt the manager's disk.
pub(crate) async fn open_offline(layout: &Layout, context: &NodeContext) -> Result<OfflineStorage, OpenLogError> {
    let log = context.raft_logs.open(&layout.raft()).await?;
    Ok(OfflineStorage::new(log, context.env.disk.clone(), layout.snapshots()))
}

/// Applies the necessary changes to `store`, writes it as a new Raft group, and returns the resulting state.
pub(crate) async fn write_new_group(
    raft: &OfflineStorage,
    store: &Store,
    last: LogPosition,
    (new_manager, origin): (&NewManager, &GroupOrigin),
    env: &Env,
) -> Result<Snapshot, ForceNewError> {
    let since_epoch = env.clock.unix_now();
    let at = last.of_next_group(since_epoch);
    let mut key = [0; 32];
    env.rand.fill(&mut key);
    let now = Timestamp::from_unix(since_epoch);
    let epoch = env.rand.next_u64().max(1);
    let tx = match origin {
        GroupOrigin::Regrouped => regroup_transaction(&store.snapshot(), new_manager, now),
        GroupOrigin::Forced(known) => {
            let choice = choice_transaction(&store.snapshot(), new_manager, known.as_ref(), (at.index - 1, now));
            // The name makes it a user's change.
            store.apply(at.index - 1, &Transaction { epoch, by: "host".to_owned(), ..choice })?;
            new_cluster_transaction(&store.snapshot(), new_manager, key, now)
        }
    };
    store.apply(at.index, &Transaction { epoch, ..tx.ok_or(ForceNewError::NoCluster)? })?;
    let state = store.snapshot();
    let me = raft::Member { addr: new_manager.addr.clone(), node_id: new_manager.node_id.to_string() };
    raft.force_new_group(new_manager.raft_id, me, at, &Bytes::from(Store::encode(&state))).await?;
    Ok(state)
}

// === impl ForceNewError ===

impl ForceNewError {
    /// Returns true if the error is known to have occurred before the new Raft group was written to disk.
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
    /// Reads the intent, or returns `None` if there is none.
    pub(crate) async fn load(layout: &Layout, disk: &dyn Disk) -> Result<Option<ForceNewIntent>, StateError> {
        let path = layout.force_new();
        let read = disk.read(&path).await;
        let read = read.map_err(|source| StateError::Io { verb: "read", path: path.clone(), source })?;
        let Some(bytes) = read else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|source| StateError::Damaged { path, source })
    }

    /// Writes the intent.
    pub(crate) async fn save(&self, layout: &Layout, disk: &dyn Disk) -> Result<(), StateError> {
        let path = layout.force_new();
        let bytes = serde_json::to_vec(self).expect("an intent is plain data, which always encodes");
        let written = disk.write_atomic(&path, bytes.into(), 0o600).await;
        written.map_err(|source| StateError::Io { verb: "write", path, source })
    }

    /// Removes the intent.
    pub(crate) async fn remove(layout: &Layout, disk: &dyn Disk) -> Result<(), StateError> {
        let path = layout.force_new();
        disk.remove(&path).await.map_err(|source| StateError::Io { verb: "remove", path, source })
    }

    /// Carries out the intent on a stopped node's disk and returns the updated membership. Safe to repeat after a crash
    /// at any step.
    pub(crate) async fn execute(
        self,
        layout: &Layout,
        context: &NodeContext,
        mut membership: Membership,
    ) -> Result<Membership, ForceNewError> {
        let store = Arc::new(Store::new());
        let copy = context.raft_logs.inspect(&layout.raft()).await?;
        let machine = StoreMachine::new(store.clone(), StoreBugs::default());
        let last = OfflineStorage::new(copy, context.env.disk.clone(), layout.snapshots()).replay(&machine).await?;
        let raft = open_offline(layout, context).await?;
        let addr = self.advertise_addr.to_string();
        let new_manager =
            NewManager { node_id: membership.node_id.clone(), raft_id: self.raft_id, addr, backup_time: None };
        let state = write_new_group(&raft, &store, last, (&new_manager, &self.origin), &context.env).await?;
        tracing::warn!(
            from = ?last,
            services = state.services().count(),
            nodes = state.nodes().count(),
            "created a new single-manager cluster from this manager's state"
        );
        membership.raft_id = self.raft_id;
        membership.listen_addr = self.listen_addr;
        membership.advertise_addr = self.advertise_addr;
        membership.former_addr = None;
        membership.managers = vec![KnownManager { node_id: new_manager.node_id, addr: self.advertise_addr }];
        if let Some(cluster) = state.cluster() {
            membership.gossip_keys.clone_from(&cluster.gossip_keys);
            membership.raft_ticks = cluster.spec.raft.ticks;
        }
        membership.save(layout, &*context.env.disk).await?;
        let path = layout.state_loss();
        context.env.disk.remove(&path).await.map_err(|source| StateError::Io { verb: "remove", path, source })?;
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
        // Node 1 is in the state, as with `--force-new-cluster`. Node 9 is new, as with a restore.
        for (new_manager, count) in [(1, 4), (9, 5)] {
            let store = store(&nodes);
            let before = store.snapshot();
            let backup_time = (new_manager == 9).then_some(Timestamp(0));
            let me = NewManager { node_id: id(new_manager), raft_id: 99, addr: "127.0.0.9:2377".into(), backup_time };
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
            // After a restore, the worker's state is reset to unknown.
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
            assert_eq!(new.gossip_keys[1..], old.gossip_keys[..], "the old key still decrypts");
        }
        assert!(
            new_cluster_transaction(
                &Store::new().snapshot(),
                &NewManager { node_id: id(1), raft_id: 1, addr: String::new(), backup_time: None },
                [0; 32],
                Timestamp(1)
            )
            .is_none()
        );
    }

    // Promise: audit-log
    #[test]
    fn recovery_is_audited() {
        let backup_time = Timestamp(1_700_000_000_000_000_000);
        for (n, backup_time, action, detail) in [
            (1, None, "swarm force-new-cluster", "only manager a:1"),
            (9, Some(backup_time), "swarm restore", "backup of 2023-11-14T22:13:20Z, only manager a:1"),
        ] {
            let store = store(&[node(1, Role::Manager, Some(11)), node(2, Role::Manager, Some(12))]);
            let me = NewManager { node_id: id(n), raft_id: 99, addr: "a:1".into(), backup_time };
            store.apply(2, &new_cluster_transaction(&store.snapshot(), &me, [7; 32], Timestamp(5)).unwrap()).unwrap();
            let state = store.snapshot();
            let entries: Vec<_> = state.audit_entries().map(|entry| (entry.at, entry.action, entry.detail)).collect();
            assert_eq!(entries, [(Timestamp(5), action.to_owned(), detail.to_owned())]);
        }
    }
}
