//! The error types of this crate, one for each operation on a Raft member. Each swarm manager runs one member.

use crate::Member;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// A committed command that this release cannot apply. Skipping it would make this manager diverge from the others, so
/// the Raft member stops.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot apply Raft log entry {index}: {reason}; skipping it would make this manager diverge from the others; \
     upgrade Swarmlite on this node"
)]
pub struct ApplyError {
    /// The entry's log index.
    pub index: u64,
    /// Why the entry cannot be applied.
    pub reason: String,
}

/// Damage that was found while reading the log.
#[derive(Debug, thiserror::Error)]
#[error("the Raft log is damaged: {0}")]
pub(crate) struct DamagedLog(pub(crate) String);

/// Returns an `InvalidData` error that wraps a [`DamagedLog`].
pub(crate) fn damaged(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, DamagedLog(reason.to_string()))
}

/// An error from opening the log.
#[derive(Debug, thiserror::Error)]
pub enum OpenLogError {
    /// Acknowledged entries or votes are missing or damaged. If this member started, it could vote in conflict with its
    /// earlier votes and acknowledgments.
    #[error("the Raft log in {dir} is damaged or unusable: {reason}")]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// Another process, or another member in this process, has the log open.
    #[error("the Raft log in {dir} is in use: is another daemon running on this data directory?")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The disk is full, and the log's reserve is used up. The log can be opened once there is space.
    #[error("cannot open the Raft log in {dir}: the disk is full; free some space")]
    DiskFull {
        /// The directory.
        dir: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot open the Raft log in {dir}: {source}")]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// An error from starting a member.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error("invalid Raft settings: {0}")]
    Config(String),
    /// The log, the snapshot or the state machine failed to load.
    #[error("cannot start Raft from the data on disk: {0}")]
    Storage(String),
    /// The log or the snapshot is damaged.
    #[error("cannot start Raft from the data on disk: {0}")]
    Damaged(String),
    /// Old log entries were purged, but the snapshot that replaced them is missing.
    #[error(
        "cannot start Raft from the data on disk: a snapshot is missing: the log was purged up to entry {purged}, and \
         no snapshot reaches that entry"
    )]
    MissingSnapshot {
        /// The last purged entry.
        purged: u64,
        /// The last entry that the newest snapshot covers, or zero if there is none.
        covered: u64,
    },
}

/// An error from initializing a new group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InitializeError {
    /// The disk already holds a group.
    #[error("this node's data directory already holds the Raft state of a swarm")]
    AlreadyInitialized,
    /// The member has stopped.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// An error for a proposal that was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader, or its term differs from the one that the caller required. Nothing was appended.
    #[error("this manager is not the Raft leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<(u64, Member)>,
    },
    /// This member is the leader but temporarily accepts no proposals, because it is transferring leadership or its
    /// lease has expired. It may resume in the same term. Nothing was appended.
    #[error("this manager is the Raft leader but is temporarily not accepting changes")]
    NotAccepting {
        /// The likely next leader, if known.
        leader: Option<(u64, Member)>,
    },
    /// The command does not fit in an entry. Nothing was appended.
    #[error("a change of {bytes} bytes is too large for the Raft log (at most {} bytes)", crate::COMMAND_BYTES_MAX)]
    TooLarge {
        /// The command's size.
        bytes: usize,
    },
    /// The member had stopped before the proposal was made. Nothing was appended.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
    /// The command may have been applied, or may be applied later.
    #[error("the outcome of the change is unknown (it may still take effect): {reason}")]
    Unknown {
        /// The cause.
        reason: String,
    },
}

/// An error for a read that could not be confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Only a leader can confirm reads.
    #[error("this manager is not the Raft leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<(u64, Member)>,
    },
    /// No majority confirmed this manager's leadership in time.
    #[error("no majority of the managers confirmed the leader within {waited:?}")]
    NoQuorum {
        /// The time spent waiting.
        waited: Duration,
    },
    /// The member has stopped.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// An error from waiting for a condition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// The wait timed out.
    #[error("timed out after {waited:?} waiting for {what}")]
    Timeout {
        /// A description of the condition.
        what: String,
        /// The time spent waiting.
        waited: Duration,
    },
    /// The member has stopped.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// An error for a membership change that failed or whose outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader can change the membership.
    #[error("this manager is not the Raft leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<(u64, Member)>,
    },
    /// Too few of the remaining voters are reachable.
    #[error(
        "can't change the managers: it would result in a loss of quorum ({reachable} of {voters} remaining managers are reachable, {needed} are needed)"
    )]
    QuorumWouldBeLost {
        /// The number of voters after the change.
        voters: usize,
        /// The number of those voters that responded recently.
        reachable: usize,
        /// The size of a majority.
        needed: usize,
    },
    /// The last voter cannot be removed.
    #[error("can't remove the last manager of the swarm")]
    LastVoter,
    /// The learner has not caught up with the log.
    #[error(
        "the manager with Raft id {id} has not caught up with the Raft log: {behind} entries behind after {waited:?}; \
         check its network connection"
    )]
    NotCaughtUp {
        /// The learner's Raft ID.
        id: u64,
        /// The number of entries that it lacks.
        behind: u64,
        /// The time spent waiting.
        waited: Duration,
    },
    /// No such member.
    #[error("no manager has the Raft id {id}")]
    NotFound {
        /// The Raft ID.
        id: u64,
    },
    /// The Raft ID belongs to another node. IDs are never reused.
    #[error("Raft id {id} already belongs to node {node_id} at {addr}")]
    IdTaken {
        /// The Raft ID.
        id: u64,
        /// The node that owns it.
        node_id: String,
        /// The owner's address.
        addr: String,
    },
    /// Another change is in progress.
    #[error("another change to the set of managers is in progress: try again")]
    InProgress,
    /// No other voter is eligible to take over.
    #[error("cannot transfer leadership: no other manager is reachable and up to date")]
    NoSuccessor,
    /// The successor did not take over in time.
    #[error("the manager with Raft id {id} did not take over the leadership within {waited:?}")]
    TransferTimeout {
        /// The successor's Raft ID.
        id: u64,
        /// The time spent waiting.
        waited: Duration,
    },
    /// The change may have been made, or may take effect later.
    #[error("the outcome of the membership change is unknown: {reason}")]
    Unknown {
        /// The cause.
        reason: String,
    },
    /// The member has stopped.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// Returns whether a read failed because of wrong data or a bad sector.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}
