//! `init --force-new-cluster`: after quorum loss, creates a single-manager cluster from this manager's state. The
//! operation is first saved to disk as a [`ForceNewIntent`], so that it can be completed after a crash.

use super::{Node, OpenError, State};
use crate::addr;
use crate::manager::Manager;
use crate::member::Member;
use crate::member::join::{self, internal};
use crate::recovery::force_new::{ForceNewIntent, GroupOrigin};
use crate::storage::disk_keys::DiskKeys;
use api::{InitOptions, SwarmError};
use model::{NodeId, Role, Timestamp};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, StoreClient as _, Transaction};

/// How long the other managers of a swarm with an outdated state may take to leave its Raft group.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a majority of the managers to respond. If a majority is still alive, forcing a new cluster
/// would result in two clusters with the same nodes.
const QUORUM_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long this manager waits to become the leader of the new cluster.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

// === impl Node (force new cluster) ===

impl Node {
    /// Forces a new cluster. The caller must hold the node's `changing` lock.
    pub(super) async fn force_new_cluster(
        &self,
        member: Arc<Member>,
        options: &InitOptions,
    ) -> Result<NodeId, SwarmError> {
        let intent = self.intent(&member, options)?;
        self.check_listen_addr(intent.listen_addr).await?;
        if keep_working_side(&member).await? {
            return Ok(member.identity().node_id.clone());
        }
        ensure_only_manager(&member).await?;
        let (keys, layout) = (member.disk_keys(), &self.inner.layout);
        let disk = keys.encrypted_context(&self.inner.context).env.disk;
        intent.save(layout, &*disk).await.map_err(internal)?;
        self.set_state(State::Pending(intent.advertise_addr.ip().to_string()));
        member.stop().await;
        drop(member);
        // Restart the member from disk. During startup, it finds the `ForceNewIntent` saved above and carries it out.
        let failed = match self.resume_with(keys.clone()).await {
            Ok(member) => {
                self.set_state(State::Active(member.clone()));
                return wait_for_leadership(&member).await;
            }
            Err(e) => e,
        };
        if !left_disk_unchanged(&failed) {
            return self.finish(keys, &failed).await;
        }
        // Rolls back to the previous membership.
        let removed = ForceNewIntent::remove(layout, &*disk).await;
        let resumed = match removed {
            Ok(()) => self.resume_with(keys).await.map_err(|e| e.to_string()),
            Err(e) => Err(e.to_string()),
        };
        let text = match resumed {
            Ok(member) => {
                self.set_state(State::Active(member));
                format!("failed to create a new cluster: {failed}; this manager is unchanged")
            }
            Err(reason) => self.mark_broken(format!(
                "failed to create a new cluster: {failed}; this manager also failed to restart ({reason}): fix the \
                 cause and restart its daemon"
            )),
        };
        Err(SwarmError::Internal(text))
    }

    /// Retries starting the member after a failure. A rollback is not possible at this point, because the new Raft
    /// group may already be on disk with a new Raft ID. If the retry fails too, the next daemon start completes any
    /// remaining steps.
    async fn finish(&self, keys: DiskKeys, failed: &OpenError) -> Result<NodeId, SwarmError> {
        match self.resume_with(keys).await {
            Ok(member) => {
                self.set_state(State::Active(member.clone()));
                wait_for_leadership(&member).await
            }
            Err(retried) => {
                let (first, last) = (failed.to_string(), retried.to_string());
                let reason = if first == last { first } else { format!("{first}; a retry also failed: {last}") };
                Err(SwarmError::Internal(self.mark_broken(format!(
                    "the new cluster was only partly created: {reason}. Fix the cause and restart this daemon, which \
                     will complete it"
                ))))
            }
        }
    }

    fn mark_broken(&self, text: String) -> String {
        self.set_state(State::Broken(text.clone()));
        text
    }

    /// Rejects an address that this host does not have. Once saved, such an address would make every later start fail.
    /// `AddrInUse` is ignored, because this manager may still be listening on the address itself.
    async fn check_listen_addr(&self, listen_addr: SocketAddr) -> Result<(), SwarmError> {
        match self.inner.context.env.net.listen(listen_addr).await {
            Err(e) if e.kind() != io::ErrorKind::AddrInUse => {
                Err(SwarmError::Invalid(format!("cannot listen on {listen_addr}: {e}; choose another --listen-addr")))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn intent(&self, member: &Member, options: &InitOptions) -> Result<ForceNewIntent, SwarmError> {
        let now = member.membership();
        let (old_listen, old_advertise) = (now.listen_addr.to_string(), now.advertise_addr.to_string());
        // An address that the user did not specify keeps its current value. If the user omits `--listen-addr`, Docker's
        // client sends the default address, so treat the default as unspecified too.
        let listen = if addr::is_default_listen(&options.listen_addr) { &old_listen } else { &options.listen_addr };
        let advertise = if options.advertise_addr.is_empty() { &old_advertise } else { &options.advertise_addr };
        let (config, context) = (&self.inner.config, &self.inner.context);
        let family = model::AddressFamily::of(now.advertise_addr.ip());
        let (listen_addr, advertise_addr) = join::addresses(config, context, listen, advertise, family)?;
        let raft_id = join::new_raft_id(&*self.inner.context.env.rand);
        let known = member.last_round().map(|round| {
            let mut forks = round.own.forks.clone();
            round.update(&mut forks, Timestamp::from_unix(context.env.clock.unix_now()));
            forks
        });
        Ok(ForceNewIntent { raft_id, listen_addr, advertise_addr, origin: GroupOrigin::Forced(known) })
    }
}

fn left_disk_unchanged(error: &OpenError) -> bool {
    matches!(error, OpenError::ForceNew(e) if e.left_disk_unchanged())
}

/// Chooses this side of a fork, if it has a quorum. Returns true if that is all that the command has to do.
async fn keep_working_side(member: &Member) -> Result<bool, SwarmError> {
    let has_rivals = |state: Snapshot| state.cluster().is_some_and(|cluster| !cluster.forks.rivals.is_empty());
    let Some(manager) = member.manager().filter(|manager| has_rivals(manager.client.local())) else { return Ok(false) };
    let Ok(Ok(state)) = tokio::time::timeout(QUORUM_CHECK_TIMEOUT, manager.client.current()).await else {
        return Ok(false);
    };
    let now = Timestamp::from_unix(manager.env.clock.unix_now());
    let Some(tx) = control::history::choose_own_side(&state, now) else { return Ok(false) };
    let failed =
        |error| SwarmError::Unavailable(format!("failed to record the choice of this side: {error}; try again"));
    manager.client.propose(tx).await.map_err(failed)?;
    Ok(!control::outdated_state::is_reported(&state))
}

/// Fails on a worker, which has no state to recover from. Also fails if a majority of the managers is alive, because no
/// new cluster is needed then, unless their state is outdated.
async fn ensure_only_manager(member: &Member) -> Result<(), SwarmError> {
    if let Some(loss) = member.state_loss() {
        return member.check_is_last_manager(&loss).await.map_err(SwarmError::Invalid);
    }
    let Some(manager) = member.manager() else {
        return Err(SwarmError::Invalid(
            "this node is not a manager, so it has no state to create a new cluster from: run this command on a surviving manager".into(),
        ));
    };
    if manager.raft.view().voters.len() < 2 {
        return Ok(());
    }
    match tokio::time::timeout(QUORUM_CHECK_TIMEOUT, manager.client.current()).await {
        Ok(Ok(state)) if control::outdated_state::is_reported(&state) => demote_others(member, &manager, &state).await,
        Ok(Ok(_)) => Err(SwarmError::Invalid(
            "the swarm has a leader and a majority of its managers, so creating a new cluster would leave two swarms that claim the same nodes. Use --force-new-cluster only after quorum is lost; to remove a lost manager, run `node rm`".into(),
        )),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

/// Removes the other managers from the old Raft group, so that they cannot continue it beside the new one.
async fn demote_others(member: &Member, manager: &Manager, state: &Snapshot) -> Result<(), SwarmError> {
    let (own_id, mut tx) =
        (member.membership().node_id, Transaction::new(Timestamp::from_unix(manager.env.clock.unix_now())));
    for (node, _) in state.managers().filter(|(node, _)| node.id != own_id) {
        let mut node = model::Node::clone(node);
        node.spec.role = Role::Worker;
        tx.update(node);
    }
    let failed =
        |reason: String| SwarmError::Unavailable(format!("failed to demote the other managers: {reason}; try again"));
    manager.client.propose(tx).await.map_err(|error| failed(error.to_string()))?;
    let is_alone = |view: &raft::RaftView| view.role == raft::Role::Leader && view.voters.len() == 1;
    manager
        .raft
        .wait_view("them to leave", DEMOTION_TIMEOUT, is_alone)
        .await
        .map(drop)
        .map_err(|error| failed(error.to_string()))
}

async fn wait_for_leadership(member: &Member) -> Result<NodeId, SwarmError> {
    let manager = member
        .manager()
        .ok_or_else(|| internal("internal error: the new cluster was created, but its manager did not start"))?;
    let leads = manager.raft.wait_view("to lead", ELECTION_TIMEOUT, |v| v.role == raft::Role::Leader);
    leads.await.map_err(internal)?;
    Ok(member.identity().node_id.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::StoreBugs;
    use crate::context::{NodeConfig, NodeContext};
    use crate::recovery::force_new::{NewManager, open_offline, write_new_group};
    use crate::storage::disk_keys::FoundKeys;
    use crate::storage::state::{Layout, Membership};
    use crate::storage::store_machine::StoreMachine;
    use crate::testing::{FaultyDisk, test_context};
    use api::{LocalState, Swarm as _};
    use seams::Env;
    use std::sync::atomic::Ordering;
    use store::Store;

    /// Once the new Raft group is on disk, the operation cannot be rolled back. If a later write fails, the next start
    /// must complete the operation.
    // Promise: force-new-crash
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn partial_force_new_completes_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let config = NodeConfig { listen_addr: "127.65.0.2:2377".into(), ..NodeConfig::new(dir.path()) };
        let plain = test_context();
        let disk = FaultyDisk::new(plain.env.disk.clone(), Duration::ZERO);
        let unencrypted = NodeContext { env: Env { disk: disk.clone(), ..plain.env.clone() }, ..plain };
        let mut node = Node::open(config.clone(), unencrypted.clone()).await.unwrap();
        let id = node.init(InitOptions::default()).await.unwrap();
        let force = || InitOptions { force_new_cluster: true, ..Default::default() };

        let elsewhere = InitOptions { listen_addr: "192.0.2.1:2377".into(), ..force() };
        let message = node.init(elsewhere).await.unwrap_err().to_string();
        assert!(message.contains("cannot listen on 192.0.2.1:2377"), "{message}");
        assert_eq!(node.local().state, LocalState::Manager, "a rejected address leaves the manager running");

        // A transient failure is retried automatically.
        disk.failures.store(1, Ordering::SeqCst);
        assert_eq!(node.init(force()).await, Ok(id.clone()));

        disk.failures.store(u32::MAX, Ordering::SeqCst);
        let message = node.init(force()).await.unwrap_err().to_string();
        assert!(message.contains("was only partly created") && message.contains("restart this daemon"), "{message}");
        // No other swarm can be created or joined over the partial one, and the node's state reports the problem.
        assert_eq!(node.local().state, LocalState::Error(message.clone()));
        assert_eq!(node.init(InitOptions::default()).await, Err(SwarmError::AlreadyInSwarm));
        assert_eq!(node.leave(true).await, Err(SwarmError::Unavailable(message)));
        node.shutdown().await;

        disk.failures.store(0, Ordering::SeqCst);
        node = Node::open(config, unencrypted).await.unwrap();
        let member = node.member().unwrap();
        assert_eq!(wait_for_leadership(&member).await.unwrap(), id);
        drop(member);
        node.shutdown().await;
    }

    /// Wherever the daemon crashes, its next start completes the new cluster.
    // Promise: force-new-crash
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn next_start_completes_a_crashed_force_new() {
        let dir = tempfile::tempdir().unwrap();
        let config = NodeConfig { listen_addr: "127.65.0.1:2377".into(), ..NodeConfig::new(dir.path()) };
        let (layout, unencrypted) = (Layout::new(dir.path()), test_context());
        let node = Node::open(config.clone(), unencrypted.clone()).await.unwrap();
        let id = node.init(InitOptions::default()).await.unwrap();
        node.shutdown().await;
        for written in ["nothing but the intent", "the new group too"] {
            let Ok(FoundKeys::Open(keys)) = DiskKeys::find(&layout, &unencrypted).await else { panic!("no keys") };
            let encrypted = keys.encrypted_context(&unencrypted);
            let disk = &*encrypted.env.disk;
            let old = Membership::load(&layout, disk).await.unwrap().unwrap();
            let raft_id = join::new_raft_id(&*encrypted.env.rand);
            let (listen_addr, advertise_addr) = (old.listen_addr, old.advertise_addr);
            let origin = GroupOrigin::default();
            ForceNewIntent { raft_id, listen_addr, advertise_addr, origin: origin.clone() }
                .save(&layout, disk)
                .await
                .unwrap();
            if written == "the new group too" {
                let raft = open_offline(&layout, &encrypted).await.unwrap();
                let store = Arc::new(Store::new());
                let last = raft.replay(&StoreMachine::new(store.clone(), StoreBugs::default())).await.unwrap();
                let founder =
                    NewManager { node_id: id.clone(), raft_id, addr: advertise_addr.to_string(), backup_time: None };
                write_new_group(&raft, &store, last, (&founder, &origin), &encrypted.env).await.unwrap();
            }
            drop((encrypted, keys));
            let node = Node::open(config.clone(), unencrypted.clone()).await.unwrap();
            let member = node.member().unwrap();
            assert_eq!(wait_for_leadership(&member).await.unwrap(), id, "{written}");
            let view = member.manager().unwrap().raft.view();
            assert_eq!((view.raft_id, view.voters), (raft_id, [raft_id].into()), "{written}");
            assert_eq!(member.membership().raft_id, raft_id);
            assert!(ForceNewIntent::load(&layout, &*encrypted_disk(&member)).await.unwrap().is_none(), "{written}");
            drop(member);
            node.shutdown().await;
        }
    }

    fn encrypted_disk(member: &Member) -> Arc<dyn seams::Disk> {
        member.disk_keys().encrypted_context(&test_context()).env.disk
    }
}
