//! The ways in which a member loses state, and the check of its storage before it starts.

use crate::error::StartError;
use crate::log::{LogAdapter, LogStore};
use crate::snapshot_file::SnapshotFiles;
use crate::types::{LogId, Member};
use futures::future::BoxFuture;
use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;
use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::TokioRuntime;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The reason why a member must never vote under its Raft ID again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum StateLoss {
    /// The log is gone.
    #[error("its Raft log is missing")]
    Missing,
    /// The log or the snapshot cannot be read.
    #[error("its Raft log or snapshot is damaged")]
    Damaged,
    /// The log lacks entries that the member has acknowledged.
    #[error("its disk was restored from an older copy, or has lost acknowledged writes")]
    Outdated {
        /// The member that knows this. The restored disk may not list it.
        witness: Option<Member>,
    },
    /// The member has applied something other than a majority has.
    #[error("its state differs from that of the majority")]
    Diverged,
    /// The member's history has forked from another member's, and yields to it.
    #[error("its history differs from that of the manager at {}, and {reason}", rival.addr)]
    Yielded {
        /// The other member.
        rival: Member,
        /// A description of the rule that has decided.
        reason: String,
    },
    /// The member is on the smaller side of a fork that awaits an administrator's choice.
    #[error("its history differs from that of the manager at {}, whose side has more nodes", rival.addr)]
    Contested {
        /// The other member.
        rival: Member,
    },
    /// The member has a quorum, but so does a group that has removed it.
    #[error("the manager at {addr} has demoted or removed this node, and leads a swarm with another history")]
    Revoked {
        /// The address of a member of that group.
        addr: String,
    },
    /// The member's state is intact, but its group can never have a quorum again.
    #[error("too many of the other managers have lost their state for a quorum")]
    Outnumbered,
}

impl StateLoss {
    /// Returns the other member from which the loss is known. A restored disk may not list it.
    pub fn witness(&self) -> Option<&Member> {
        match self {
            StateLoss::Outdated { witness } => witness.as_ref(),
            StateLoss::Yielded { rival, .. } | StateLoss::Contested { rival } => Some(rival),
            _ => None,
        }
    }
}

/// The content of a member's storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredState {
    /// Whether the log has a vote, which a member writes before anything else.
    pub has_log: bool,
    /// The last index in the log or the snapshot.
    pub last_index: Option<u64>,
}

/// Verifies the storage of a stopped member, without writing to it.
///
/// # Errors
/// As for starting the member.
pub fn verify_storage(
    log: Arc<dyn LogStore>,
    disk: Arc<dyn seams::Disk>,
    snapshot_dir: PathBuf,
) -> BoxFuture<'static, Result<StoredState, StartError>> {
    Box::pin(async move {
        check_storage::<TokioRuntime>(&SnapshotFiles::new(disk, snapshot_dir), LogAdapter::new(log)).await
    })
}

/// Validates the newest snapshot and checks that it covers every purged entry, before openraft starts. openraft's own
/// error does not say why a snapshot is damaged. openraft may also not notice that the newest snapshot is missing, and
/// would then start from an older snapshot, with a gap in the state.
pub(crate) async fn check_storage<RT: AsyncRuntime>(
    files: &SnapshotFiles,
    mut log: LogAdapter<RT>,
) -> Result<StoredState, StartError> {
    let storage = |e: io::Error| match e.kind() {
        io::ErrorKind::InvalidData => StartError::Damaged(e.to_string()),
        _ => StartError::Storage(e.to_string()),
    };
    let newest = files.newest::<RT>().await.map_err(storage)?;
    let covered = newest.and_then(|s| s.meta.last_log_id).map(|id| id.index);
    let state = log.get_log_state().await.map_err(storage)?;
    if let Some(purged) = state.last_purged_log_id.map(|id| id.index).filter(|purged| covered < Some(*purged)) {
        return Err(StartError::MissingSnapshot { purged, covered: covered.unwrap_or_default() });
    }
    let has_log = log.read_vote().await.map_err(storage)?.is_some();
    Ok(StoredState { has_log, last_index: state.last_log_id.map(|id| id.index).max(covered) })
}

/// Returns whether two entries cannot be in one log, in which terms never decrease.
pub(crate) fn contradict<RT: AsyncRuntime>(a: LogId<RT>, b: LogId<RT>) -> bool {
    let by_term = a.leader_id.term.cmp(&b.leader_id.term);
    by_term.is_ne() && by_term != a.index.cmp(&b.index)
}
