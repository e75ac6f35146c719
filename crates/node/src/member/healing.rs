//! Heals a manager that has lost state, or whose history has lost against another. It stays stopped, and changes no file,
//! until `control::history` finds a manager with a quorum that can supply the state. It then sets its Raft files aside,
//! and joins under a new Raft ID. If all managers have stopped, the one with the newest state starts a new Raft group.
//! The rest of the member keeps running meanwhile. See ADR 24.

use super::certificate::START_RETRY_DELAY;
use super::join::new_raft_id;
use super::{Member, REQUEST_TIMEOUT};
use crate::context::NodeContext;
use crate::history::StoppedHistory;
use crate::manager::{Manager, ManagerError};
use crate::recovery::force_new::{ForceNewIntent, GroupOrigin, open_offline};
use crate::storage::state::{KnownManager, Layout, Membership};
use control::history::{HistoryReport, ManagerStep, Round, Verdict, describe_fork, next_step};
use futures::future::select_ok;
use raft::{LogPosition, MemoryLog, OfflineStorage, OpenLogError, StartError, StateLoss};
use rpc::proto::cluster::{FindLocalInstancesRequest, ReadIndexRequest, read_index_response::Outcome};
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use store::{Store, StoreClient as _};

/// The number of times that files can be set aside before the oldest are deleted.
const SET_ASIDE_MAX: usize = 3;

type HealError = Box<dyn Error + Send + Sync>;

/// The progress of healing.
#[derive(Default)]
pub(super) enum Healing {
    /// No state is lost.
    #[default]
    Unneeded,
    /// The manager must not start.
    Waiting(Box<StoppedManager>),
    /// The manager has a new Raft ID and an empty log.
    Replaced(StateLoss),
}

/// A manager that has stopped voting.
pub(super) struct StoppedManager {
    loss: StateLoss,
    history: Option<Arc<StoppedHistory>>,
    last_round: Option<Round>,
}

/// The result of [`inspect_storage`].
pub(crate) enum StorageCondition {
    Intact,
    /// The manager must heal before it starts.
    Lost(StateLoss),
    /// There is no space for the copy of the log that is verified.
    DiskFull,
}

/// Verifies a manager's Raft files without changing them.
///
/// # Errors
/// Fails if they are unusable, and `membership` lists no other manager that could replace them.
pub(crate) async fn inspect_storage(
    layout: &Layout,
    context: &NodeContext,
    membership: &Membership,
) -> Result<StorageCondition, ManagerError> {
    let recorded = context.env.disk.read(&layout.state_loss()).await.ok().flatten();
    if let Some((raft_id, loss)) = recorded.and_then(|json| serde_json::from_slice::<(u64, StateLoss)>(&json).ok())
        && raft_id == membership.raft_id
    {
        return Ok(StorageCondition::Lost(loss));
    }
    let has_peers = membership.other_managers().next().is_some();
    let stored = async {
        let log = context.raft_logs.inspect(&layout.raft()).await?;
        Ok(raft::verify_storage(log, context.env.disk.clone(), layout.snapshots()).await?)
    };
    match stored.await {
        Ok(stored) if stored.has_log => Ok(StorageCondition::Intact),
        // With a snapshot, the administrator can force a new cluster.
        Ok(stored) if has_peers || stored.last_index.is_some() => Ok(StorageCondition::Lost(StateLoss::Missing)),
        Ok(_) => Err(ManagerError::LastCopy(format!("the Raft log in {} is missing", layout.raft().display()))),
        Err(
            damage @ (ManagerError::Log(OpenLogError::Damaged { .. })
            | ManagerError::Raft(StartError::Damaged(_) | StartError::MissingSnapshot { .. })),
        ) => {
            if !has_peers {
                return Err(ManagerError::LastCopy(damage.to_string()));
            }
            tracing::error!("{damage}");
            Ok(StorageCondition::Lost(StateLoss::Damaged))
        }
        Err(ManagerError::Log(OpenLogError::DiskFull { .. })) => Ok(StorageCondition::DiskFull),
        Err(error) => Err(error),
    }
}

// === impl Member ===

impl Member {
    /// Returns the loss that keeps the manager stopped.
    pub(crate) fn state_loss(&self) -> Option<StateLoss> {
        self.with_stopped(|stopped| stopped.loss.clone())
    }

    /// Returns the last comparison of a stopped manager with the others.
    pub(crate) fn last_round(&self) -> Option<Round> {
        self.with_stopped(|stopped| stopped.last_round.clone())?
    }

    fn with_stopped<T>(&self, visit: impl FnOnce(&mut StoppedManager) -> T) -> Option<T> {
        if let Healing::Waiting(stopped) = &mut *self.healing.lock() { Some(visit(stopped)) } else { None }
    }

    /// Describes the fork whose smaller side this stopped manager is on.
    pub(crate) fn contested_fork(&self) -> Option<String> {
        let (loss, round) = (self.state_loss()?, self.last_round());
        let is_known = |rival: &raft::Member| round.iter().flat_map(|r| &r.peers).any(|peer| peer.addr == rival.addr);
        let absent = match &loss {
            StateLoss::Contested { rival } if !is_known(rival) => Some(rival.addr.as_str()),
            _ => None,
        };
        describe_fork(round.iter().flat_map(Round::rivals).map(|rival| rival.addr.as_str()).chain(absent))
    }

    /// Describes the loss after which the manager got its Raft ID, or returns an empty text.
    pub(super) fn healed_loss(&self) -> String {
        if let Healing::Replaced(loss) = &*self.healing.lock() { loss.to_string() } else { String::new() }
    }

    /// Returns why this manager must not answer from its state, with the remedy.
    pub(crate) fn state_error(&self) -> Option<String> {
        let Some(loss) = self.state_loss() else {
            let is_demoted = self.session.borrow().desired_role == Some(model::Role::Worker);
            if let Some(addr) = self.manager()?.history.revoked_by.lock().as_ref().filter(|_| !is_demoted) {
                return Some(format!(
                    "this node is no longer a manager: the manager at {addr} has removed or demoted it, and the swarm works \
                     without it. A demoted node becomes a worker by itself. To use a removed node again, run \
                     `swarmlite leave --force` here, and join it; the data in its volumes may be outdated"
                ));
            }
            let text = "this manager does not answer, because its state differs from the leader's: run `swarmlite \
                        doctor` on another manager";
            return self.manager()?.raft.differs_from_leader().then(|| text.to_owned());
        };
        if let Some(fork) = self.contested_fork() {
            return Some(format!("this manager has stopped, because {fork}"));
        }
        let remedy = match self.membership.borrow().other_managers().next() {
            _ if matches!(loss, StateLoss::Revoked { .. }) => {
                "To join that swarm again, run `swarmlite leave --force` here. To keep this one instead, switch the \
                 other's managers off, and run `swarmlite init --force-new-cluster` here"
            }
            Some(_) => {
                "It continues by itself once its disk accepts writes, and the other managers have a quorum or all \
                 answer. If one is lost for good, run `swarmlite init --force-new-cluster` on the manager with the \
                 newest state"
            }
            None if loss == StateLoss::Damaged => {
                "It is writing the state from its memory to new files. Do not restart the daemon; its log says if \
                 that fails"
            }
            None => {
                "It is the only manager. Put the log back and restart the daemon, or run `swarmlite init \
                 --force-new-cluster` to continue from the last snapshot, without the later changes"
            }
        };
        Some(format!("this manager has stopped, because {loss}; that stops no container. {remedy}"))
    }

    /// Returns whether the manager may start. Otherwise, records why not.
    pub(super) fn accept_storage(&self, storage: StorageCondition) -> bool {
        match storage {
            StorageCondition::Intact => return true,
            StorageCondition::Lost(loss) => self.begin_healing(loss),
            StorageCondition::DiskFull => self.set_waiting_for_space(true),
        }
        false
    }

    /// Returns whether a manager that waits for space may continue. Someone may have deleted its files to free some.
    pub(super) async fn inspect_after_full_disk(&self) -> Result<bool, ManagerError> {
        if !self.is_waiting_for_space() {
            return Ok(true);
        }
        Ok(self.accept_storage(inspect_storage(&self.layout, &self.context, &self.membership()).await?))
    }

    /// Checks that a new cluster from this manager's incomplete state would replace no better one.
    pub(crate) async fn check_is_last_manager(&self, loss: &StateLoss) -> Result<(), String> {
        let (membership, round) = (self.membership(), self.last_round());
        if round.iter().flat_map(Round::rivals).next().is_some() {
            return Ok(());
        }
        if *loss == StateLoss::Damaged && membership.other_managers().next().is_none()
            || self.others_have_quorum().await
        {
            return Err(self.state_error().unwrap_or_else(|| "this manager has just rejoined its swarm".into()));
        }
        for KnownManager { addr, .. } in membership.other_managers() {
            let mut client = rpc::cluster_client(self.channels.manager(&addr.to_string()).map_err(|e| e.to_string())?);
            // Only a running manager serves this call, and it needs no leader.
            let call =
                client.find_local_instances(FindLocalInstancesRequest { node_id: membership.node_id.to_string() });
            if matches!(tokio::time::timeout(REQUEST_TIMEOUT, call).await, Ok(Ok(_))) {
                return Err(format!(
                    "cannot create a new cluster from this manager, because {loss}: run the command on the manager at \
                     {addr}, or stop that one first to give up its state"
                ));
            }
        }
        Ok(())
    }

    fn begin_healing(&self, loss: StateLoss) {
        self.add_witness(&loss);
        *self.healing.lock() = Healing::Waiting(Box::new(StoppedManager { loss, history: None, last_round: None }));
        self.waiting_for_space.store(false, std::sync::atomic::Ordering::Relaxed);
        tracing::error!("{}", self.state_error().unwrap_or_default());
    }

    /// Stops a running manager that has lost state.
    pub(super) async fn stop_after_loss(&self, manager: &Manager, loss: StateLoss) {
        let view = manager.raft.view();
        self.begin_healing(loss.clone());
        // Stopping takes a while, and an outdated manager that restarts meanwhile would vote again.
        let is_recorded = matches!(loss, StateLoss::Outdated { .. }) && self.record_loss(manager, &loss).await.is_ok();
        self.stop_manager().await;
        // The swarm that has revoked this manager does not record its branch, and would be paused by its agent.
        if let StateLoss::Revoked { .. } = loss {
            self.forget_position().await;
        }
        if loss == StateLoss::Damaged && view.voters == BTreeSet::from([view.raft_id]) {
            while let Err(error) = self.rewrite_from_memory(manager).await {
                tracing::error!(%error, "failed to replace the damaged Raft log; retrying. A restart may lose the swarm's state");
                tokio::time::sleep(START_RETRY_DELAY).await;
            }
            *self.healing.lock() = Healing::Unneeded;
            tracing::warn!("replaced the damaged Raft log with the state in this manager's memory");
        } else if !is_recorded && let Err(error) = self.record_loss(manager, &loss).await {
            tracing::error!(%error, "failed to record that this manager has lost state; do not restart it until it has rejoined");
        }
    }

    /// Keeps the manager stopped after a restart, when the manager that noticed the loss may be down.
    async fn record_loss(&self, manager: &Manager, loss: &StateLoss) -> Result<(), HealError> {
        let json = serde_json::to_vec(&(manager.raft.raft_id(), loss))?;
        self.context.env.disk.write_atomic(&self.layout.state_loss(), json.into(), 0o600).await?;
        if *loss == StateLoss::Damaged && !self.others_have_quorum().await {
            self.save_memory(manager).await?;
        }
        Ok(())
    }

    /// Saves the state in memory, which may be the last copy, and then sets the damaged log aside. A new cluster can be
    /// forced from the result.
    async fn save_memory(&self, manager: &Manager) -> Result<(raft::Member, LogPosition), HealError> {
        let (view, state) = (manager.raft.view(), manager.client.local());
        let me = view.nodes.get(&view.raft_id).ok_or("this manager is not in its Raft group")?;
        let at = LogPosition { term: view.term + 1, index: view.last_log.unwrap_or_default().max(state.index()) };
        let files =
            OfflineStorage::new(Arc::new(MemoryLog::new()), self.context.env.disk.clone(), self.layout.snapshots());
        files.write_snapshot(view.raft_id, me.clone(), at, &Store::encode(&state).into()).await?;
        self.set_aside(&[self.layout.raft_log()]).await?;
        Ok((me.clone(), at))
    }

    /// Replaces the files of the only voter, which has applied everything that it has acknowledged.
    pub(super) async fn rewrite_from_memory(&self, manager: &Manager) -> Result<(), HealError> {
        let (me, last) = self.save_memory(manager).await?;
        let (at, store) =
            (last.of_next_group(self.context.env.clock.unix_now()), Arc::<Store>::from(manager.client.local()));
        store.advance(at.index);
        let storage = open_offline(&self.layout, &self.context).await?;
        Ok(storage.force_new_group(manager.raft.raft_id(), me, at, &Store::encode(&store.snapshot()).into()).await?)
    }

    /// Prepares the manager to start after a loss. Returns false if it must wait.
    pub(super) async fn try_heal(&self) -> bool {
        let Some(loss) = self.state_loss() else { return true };
        self.add_witness(&loss);
        let round = match self.compare_histories(&loss).await {
            Ok(round) => round,
            Err(error) => {
                tracing::warn!(%error, "failed to compare this manager's history with the others'; retrying");
                return false;
            }
        };
        let healed = match next_step(&round) {
            ManagerStep::Regroup if !self.injected_bugs.history.never_regroup.is_on() => self.regroup().await,
            ManagerStep::Heal(supplier) => self.take_state(&loss, supplier).await,
            _ => Ok(false),
        };
        healed.unwrap_or_else(|error| {
            tracing::error!(%error, "failed to replace this manager's Raft files; retrying");
            false
        })
    }

    async fn compare_histories(&self, loss: &StateLoss) -> Result<Round, HealError> {
        let history = match self.with_stopped(|stopped| stopped.history.clone()).flatten() {
            Some(history) => history,
            None => {
                let (files, channels) = ((&self.layout, &self.context), self.channels.clone());
                let (membership, identity) = (self.membership.subscribe(), self.identity.subscribe());
                Arc::new(StoppedHistory::start(loss, files, membership, identity, channels, &self.tasks).await?)
            }
        };
        self.with_stopped(|stopped| stopped.history = Some(history.clone()));
        let (round, _) = history.exchange.round().await.ok_or("this manager has no report")?;
        self.with_stopped(|stopped| stopped.last_round = Some(round.clone()));
        Ok(round)
    }

    /// Fails if this manager has changes that only an administrator may give up. The other side of a fork may list it as a
    /// worker, and a demotion deletes its files.
    pub(super) async fn check_may_be_demoted(&self) -> Result<(), String> {
        let round = match (self.manager(), self.state_loss()) {
            (Some(manager), _) => manager.history.round().await.map(|(round, _)| round),
            (None, Some(loss)) => self.compare_histories(&loss).await.ok(),
            (None, None) => return Ok(()),
        };
        let is_kept = |(peer, verdict): (&HistoryReport, _)| {
            peer.has_quorum() && matches!(verdict, Verdict::Contested { .. } | Verdict::Prevails(_))
        };
        match round {
            Some(round) if round.verdicts().any(is_kept) => {
                Err("this manager's history differs from the swarm's".into())
            }
            None if self.manager().is_some_and(|manager| manager.raft.view().stopped.is_none()) => {
                Err("this manager has not compared its history yet".into())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Stops answering for a state that is about to change, and releases the manager's port.
    pub(super) async fn stop_comparing(&self) {
        if let Some(history) = self.with_stopped(|stopped| stopped.history.take()).flatten() {
            history.stop().await;
        }
    }

    /// Starts a new Raft group from this manager's state. Returns whether it did.
    async fn regroup(&self) -> Result<bool, HealError> {
        if self.clone_guard.search().await.is_some() {
            return Ok(false);
        }
        self.stop_comparing().await;
        let membership = self.membership();
        let (raft_id, Membership { listen_addr, advertise_addr, .. }) =
            (new_raft_id(&*self.context.env.rand), &membership);
        let (listen_addr, advertise_addr) = (*listen_addr, *advertise_addr);
        let intent = ForceNewIntent { raft_id, listen_addr, advertise_addr, origin: GroupOrigin::Regrouped };
        intent.save(&self.layout, &*self.context.env.disk).await?;
        match intent.execute(&self.layout, &self.context, membership).await {
            Ok(membership) => drop(self.membership.send_replace(membership)),
            Err(error) => {
                // Another manager may be the newest by the next start.
                if error.left_disk_unchanged() {
                    ForceNewIntent::remove(&self.layout, &*self.context.env.disk).await?;
                }
                return Err(error.into());
            }
        }
        tracing::warn!("no quorum was left, and this manager has the newest state; the others will take it from here");
        *self.healing.lock() = Healing::Unneeded;
        Ok(true)
    }

    /// Sets this manager's files aside, if the other managers have a quorum without it. Returns whether it did.
    async fn take_state(&self, loss: &StateLoss, supplier: &HistoryReport) -> Result<bool, HealError> {
        self.add_manager(supplier.node.as_str(), &supplier.addr);
        // The other side answers no read of a node that is no manager there.
        let is_manager_there = supplier.managers.contains_key(&self.identity().node_id);
        // The log of a clone is outdated too, but a clone must not replace its original.
        if is_manager_there && !self.others_have_quorum().await || self.clone_guard.search().await.is_some() {
            return Ok(false);
        }
        self.stop_comparing().await;
        self.replace_raft_id().await?;
        let old_files = self.layout.set_aside();
        tracing::warn!(old_files = %old_files.display(), "this manager is rejoining under a new Raft ID, because {loss}");
        *self.healing.lock() = Healing::Replaced(loss.clone());
        Ok(true)
    }

    /// Keeps the agent from presenting a branch that the swarm has not overruled, as if the swarm had gone back in time.
    async fn forget_position(&self) {
        let forget = self
            .agent
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .as_ref()
            .map(agent::Agent::forget_position);
        if let Some(forget) = forget {
            forget.await;
        }
    }

    /// Adds the manager that reported the loss to the known ones. It may have joined after this disk was copied.
    fn add_witness(&self, loss: &StateLoss) {
        if let Some(witness) = loss.witness() {
            self.add_manager(&witness.node_id, &witness.addr);
        }
    }

    fn add_manager(&self, node_id: &str, addr: &str) {
        if let (Ok(node_id), Ok(addr)) = (node_id.parse(), addr.parse())
            && !self.membership().managers.iter().any(|known| known.node_id == node_id)
        {
            self.membership.send_modify(|membership| membership.managers.push(KnownManager { node_id, addr }));
        }
    }

    /// Returns whether a leader confirms a read, which it does only with a majority. The agent's session keeps the list
    /// of managers up to date.
    async fn others_have_quorum(&self) -> bool {
        let mut reads = Vec::new();
        for known in self.membership().other_managers() {
            let Ok(channel) = self.channels.manager(&known.addr.to_string()) else { continue };
            reads.push(Box::pin(async move {
                let response =
                    rpc::cluster_client(channel).read_index(ReadIndexRequest::default()).await.map_err(drop)?;
                matches!(response.into_inner().outcome, Some(Outcome::Index(_))).then_some(()).ok_or(())
            }));
        }
        !reads.is_empty() && matches!(tokio::time::timeout(REQUEST_TIMEOUT, select_ok(reads)).await, Ok(Ok(_)))
    }

    /// After a crash between these steps, the log is missing, so the next start heals again.
    async fn replace_raft_id(&self) -> Result<(), HealError> {
        let disk = &*self.context.env.disk;
        self.membership().save(&self.layout, disk).await?;
        self.set_aside(&[self.layout.raft_log(), self.layout.snapshots()]).await?;
        disk.remove(&self.layout.state_loss()).await?;
        self.membership.send_modify(|membership| membership.raft_id = new_raft_id(&*self.context.env.rand));
        Ok(self.membership().save(&self.layout, disk).await?)
    }

    /// Moves Raft directories into a numbered one, with copies of the files that are needed to open them.
    async fn set_aside(&self, dirs: &[PathBuf]) -> io::Result<()> {
        let (layout, disk) = (&self.layout, self.keys.plain_disk());
        let present = disk.list(&layout.raft()).await?;
        if !dirs.iter().any(|dir| present.contains(dir)) {
            return Ok(());
        }
        let earlier = disk.list(&layout.set_aside()).await?;
        let numbers: Vec<u32> = earlier.iter().filter_map(|dir| dir.file_name()?.to_str()?.parse().ok()).collect();
        let numbered = |number: u32| layout.set_aside().join(format!("{number:04}"));
        let target = numbered(numbers.iter().max().map_or(1, |last| last.saturating_add(1)));
        for file in [layout.key_file(), layout.membership()] {
            let content = disk.read(&file).await?.unwrap_or_default();
            disk.write_atomic(&target.join(file.file_name().unwrap_or_default()), content, 0o600).await?;
        }
        for dir in dirs {
            self.context.raft_logs.move_dir(dir, &target.join(dir.file_name().unwrap_or_default())).await?;
        }
        for number in numbers.into_iter().rev().skip(SET_ASIDE_MAX - 1) {
            disk.remove_dir(&numbered(number)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_context;
    use crate::{Node, NodeConfig};
    use api::{InitOptions, Swarm as _};
    use std::time::Duration;

    // Promise: disk-last-copy
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_manager_replaces_its_damaged_log_from_memory() {
        let dir = tempfile::tempdir().unwrap();
        let config = NodeConfig { listen_addr: "127.65.1.1:2377".into(), ..NodeConfig::new(dir.path()) };
        let node = Node::open(config, test_context()).await.unwrap();
        let id = node.init(InitOptions::default()).await.unwrap();
        let member = node.member().unwrap();
        member.manager().unwrap().raft.record_state_loss(StateLoss::Damaged);
        let restarted = async {
            loop {
                match member.manager().filter(|manager| manager.raft.state_loss().is_none()) {
                    Some(manager) => return manager.client.current().await.unwrap(),
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let state = tokio::time::timeout(Duration::from_secs(60), restarted).await.unwrap();
        assert!(state.node(&id).is_some() && state.cluster().is_some());
        assert!(dir.path().join("raft/set-aside/0001/log").is_dir());
        node.shutdown().await;
    }
}
