//! Heals a manager that has lost state. It stays stopped, and changes no file, until the other managers show that they
//! have a quorum without it. It then sets its Raft files aside, and joins under a new Raft ID. The rest of the member
//! keeps running meanwhile. See ADR 24.

use super::certificate::START_RETRY_DELAY;
use super::join::new_raft_id;
use super::{Member, REQUEST_TIMEOUT};
use crate::context::NodeContext;
use crate::manager::{Manager, ManagerError};
use crate::recovery::force_new::open_offline;
use crate::storage::state::{KnownManager, Layout, Membership};
use futures::future::select_ok;
use raft::{LogPosition, OpenLogError, StartError, StateLoss};
use rpc::proto::cluster::{ReadIndexRequest, read_index_response::Outcome};
use std::error::Error;
use std::io;
use std::sync::Arc;
use store::{Store, StoreClient as _};

/// The number of times that files can be set aside before the oldest are deleted.
const SET_ASIDE_MAX: usize = 3;

type HealError = Box<dyn Error + Send + Sync>;

/// The progress of healing.
#[derive(Debug, Clone, Default)]
pub(super) enum Healing {
    /// No state is lost.
    #[default]
    Unneeded,
    /// The manager must not start.
    Waiting(StateLoss),
    /// The manager has a new Raft ID and an empty log.
    Replaced(StateLoss),
}

/// Verifies a manager's Raft files without changing them, and returns the loss that it must heal from.
///
/// # Errors
/// Fails if they are unusable, and `membership` lists no other manager that could replace them.
pub(crate) async fn inspect_storage(
    layout: &Layout,
    context: &NodeContext,
    membership: &Membership,
) -> Result<Option<StateLoss>, ManagerError> {
    let has_peers = membership.other_managers().next().is_some();
    let stored = async {
        let log = context.raft_logs.inspect(&layout.raft()).await?;
        Ok(raft::verify_storage(log, context.env.disk.clone(), layout.snapshots()).await?)
    };
    match stored.await {
        Ok(stored) if stored.has_log => Ok(None),
        // With a snapshot, the administrator can force a new cluster.
        Ok(stored) if has_peers || stored.last_index.is_some() => Ok(Some(StateLoss::Missing)),
        Ok(_) => Err(ManagerError::LastCopy(format!("the Raft log in {} is missing", layout.raft().display()))),
        Err(
            damage @ (ManagerError::Log(OpenLogError::Damaged { .. })
            | ManagerError::Raft(StartError::Damaged(_) | StartError::MissingSnapshot { .. })),
        ) => {
            if !has_peers {
                return Err(ManagerError::LastCopy(damage.to_string()));
            }
            tracing::error!("{damage}");
            Ok(Some(StateLoss::Damaged))
        }
        Err(error) => Err(error),
    }
}

// === impl Member ===

impl Member {
    /// Returns the loss that keeps the manager stopped.
    pub(crate) fn state_loss(&self) -> Option<StateLoss> {
        if let Healing::Waiting(loss) = &*self.healing.lock() { Some(loss.clone()) } else { None }
    }

    /// Describes the loss after which the manager got its Raft ID, or returns an empty text.
    pub(super) fn healed_loss(&self) -> String {
        if let Healing::Replaced(loss) = &*self.healing.lock() { loss.to_string() } else { String::new() }
    }

    /// Returns why this manager must not answer from its state, with the remedy.
    pub(crate) fn state_error(&self) -> Option<String> {
        let Some(loss) = self.state_loss() else {
            let text = "this manager does not answer, because its state differs from the leader's: run `swarmlite \
                        doctor` on another manager";
            return self.manager()?.raft.differs_from_leader().then(|| text.to_owned());
        };
        let remedy = match self.membership.borrow().other_managers().next() {
            Some(_) => {
                "It rejoins as soon as the other managers have a quorum without it. If they cannot, run `swarmlite \
                 init --force-new-cluster` on the manager with the newest state"
            }
            None => {
                "It is the only manager. Put the log back and restart the daemon, or run `swarmlite init \
                 --force-new-cluster` to continue from the last snapshot, without the later changes"
            }
        };
        Some(format!("this manager has stopped, because {loss}; its containers keep running. {remedy}"))
    }

    pub(super) fn begin_healing(&self, loss: StateLoss) {
        self.add_witness(&loss);
        *self.healing.lock() = Healing::Waiting(loss);
        tracing::error!("{}", self.state_error().unwrap_or_default());
    }

    /// Stops a running manager that has lost state.
    pub(super) async fn stop_after_loss(&self, manager: &Manager, loss: StateLoss) {
        let view = manager.raft.view();
        if loss != StateLoss::Damaged || view.voters != compact::set([view.raft_id]) {
            self.begin_healing(loss);
            return self.stop_manager().await;
        }
        self.stop_manager().await;
        let mut is_set_aside = false;
        while let Err(error) = self.rewrite_from_memory(manager, &mut is_set_aside).await {
            tracing::error!(%error, "failed to replace the damaged Raft log; retrying. A restart would lose the swarm's state");
            tokio::time::sleep(START_RETRY_DELAY).await;
        }
        tracing::warn!("replaced the damaged Raft log with the state in this manager's memory");
    }

    /// Replaces the files of the only voter, which has applied everything that it has acknowledged.
    async fn rewrite_from_memory(&self, manager: &Manager, is_set_aside: &mut bool) -> Result<(), HealError> {
        let (view, store) = (manager.raft.view(), Arc::<Store>::from(manager.client.local()));
        let me = view.nodes.get(&view.raft_id).ok_or("this manager is not in its Raft group")?;
        let last = LogPosition { term: view.term, index: view.last_log.unwrap_or_default() };
        let at = last.of_next_group(self.context.env.clock.unix_now());
        store.advance(at.index);
        let state = Store::encode(&store.snapshot()).into();
        if !*is_set_aside {
            self.set_files_aside().await?;
            *is_set_aside = true;
        }
        Ok(open_offline(&self.layout, &self.context)
            .await?
            .force_new_group(view.raft_id, me.clone(), at, &state)
            .await?)
    }

    /// Prepares the manager to start after a loss. Returns false if it must wait.
    pub(super) async fn try_heal(&self) -> bool {
        let Some(loss) = self.state_loss() else { return true };
        self.add_witness(&loss);
        // The log of a clone is outdated too, but a clone must not replace its original.
        if !self.others_have_quorum().await || self.clone_guard.search().await.is_some() {
            return false;
        }
        if let Err(error) = self.replace_raft_id().await {
            tracing::error!(%error, "failed to set this manager's Raft files aside; retrying");
            return false;
        }
        let old_files = self.layout.set_aside();
        tracing::warn!(old_files = %old_files.display(), "this manager is rejoining under a new Raft ID, because {loss}");
        *self.healing.lock() = Healing::Replaced(loss);
        true
    }

    /// Adds the manager that reported the loss to the known ones. It may have joined after this disk was copied.
    fn add_witness(&self, loss: &StateLoss) {
        if let StateLoss::Outdated { witness: Some(witness) } = loss
            && let (Ok(node_id), Ok(addr)) = (witness.node_id.parse(), witness.addr.parse())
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
        self.set_files_aside().await?;
        self.membership.send_modify(|membership| membership.raft_id = new_raft_id(&*self.context.env.rand));
        Ok(self.membership().save(&self.layout, disk).await?)
    }

    /// Moves the log and the snapshots into a numbered directory, with copies of the files that are needed to open them.
    async fn set_files_aside(&self) -> io::Result<()> {
        let (layout, disk) = (&self.layout, self.keys.plain_disk());
        let (dirs, present) = ([layout.raft_log(), layout.snapshots()], disk.list(&layout.raft()).await?);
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
            self.context.raft_logs.move_dir(&dir, &target.join(dir.file_name().unwrap_or_default())).await?;
        }
        for number in numbers.into_iter().rev().skip(SET_ASIDE_MAX - 1) {
            disk.remove_dir(&numbered(number)).await?;
        }
        Ok(())
    }
}
