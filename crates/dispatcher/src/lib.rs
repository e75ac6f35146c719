//! The manager's side of the agent protocol. An agent is the component that runs tasks on each node.
//!
//! This crate:
//!
//! - tracks agents' sessions and heartbeats;
//! - streams assignments (tasks, secrets and configs) to agents;
//! - reports heartbeats and task statuses to the leader;
//! - detects failed nodes on the leader ([`evaluate_liveness`]);
//! - relays users' log and exec requests to agents.
//!
//! It must never decide what should run, send one node's tasks or secrets to another node, or trust a caller's claimed
//! identity: the node ID comes from the caller's certificate. A Raft follower serves its agents from its own copy of
//! the state. As a result, the leader's load does not grow with the number of nodes, and a leader change does not
//! interrupt agents' sessions.
//!
//! Every manager runs a [`Dispatcher`] and one [`Relay`] each for [`TaskLogs`] and [`ExecCalls`], all as tonic
//! services. The leader also runs [`LeaderReports::lead`], and handles the `Cluster.Report` RPC with
//! [`LeaderReports::report`].
#![forbid(unsafe_code)]

mod assign;
mod attachments;
mod data_path_address;
mod encoder;
mod history;
mod last_lines;
mod leader;
mod leases;
mod liveness;
mod needs;
mod networks;
mod notifier;
mod pace;
mod peer;
mod positions;
mod relay;
mod report;
mod server;
mod session_update;
mod sessions;
mod status;

pub use leader::LeaderReports;
pub use liveness::{
    LivenessDecision, LivenessInputs, MAX_GOSSIP_NODES, MassFailureGuard, SessionRecord, SessionRecords,
    evaluate_liveness, gossips,
};
pub use positions::HistorySearch;
pub use relay::{ExecCalls, OtherManagers, Relay, RelayError, RelayedRequest, TaskLogs};
pub use server::{Dispatcher, DispatcherParts};

use async_trait::async_trait;
use model::BugSwitch;
use rpc::proto::cluster::{Accepted, ReportRequest};
use std::time::Duration;

/// Sends reports to the current leader. The node implements it with [`LeaderReports::report`] if this manager leads,
/// and with `Cluster.Report` over gRPC otherwise.
#[async_trait]
pub trait LeaderClient: Send + Sync + 'static {
    /// Sends a report. If it contains statuses, returns once they are committed. Reports are idempotent, so it is safe
    /// to retry.
    async fn report(&self, request: ReportRequest) -> Result<Accepted, ReportError>;

    /// Returns for how long the leader has found a Raft member unresponsive or stalled, as of the last linearizable read.
    fn lag(&self, raft_id: u64) -> Option<std::time::Duration>;
}

/// The error for a report that the leader did not confirm. It is always safe to resend the report.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReportError {
    /// The receiving manager is not the leader.
    #[error(
        "the leader has changed (the new leader is {})",
        if leader_addr.is_empty() { "unknown" } else { leader_addr }
    )]
    NotLeader {
        /// The leader's address, or empty if unknown.
        leader_addr: String,
    },
    /// The leader does not recognize the sender as a manager. The sender was demoted, and may not know that yet.
    #[error("the leader rejects the heartbeats and task statuses that this node forwards: {reason}")]
    Denied {
        /// The leader's message.
        reason: String,
    },
    /// No leader was reachable, or it could not commit.
    #[error("cannot record node heartbeats and task statuses: {reason}")]
    Unavailable {
        /// The cause of the failure.
        reason: String,
    },
}

/// Injected bugs for the simulation to catch. Only builds with the `injected-bugs` feature can turn them on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DispatcherBugs {
    /// Never marks a node down.
    pub count_down_as_ready: BugSwitch,
    /// Marks a node down before its next heartbeat is due.
    pub shorten_timeout: BugSwitch,
    /// Disables the [`MassFailureGuard`], which delays marking nodes down while most nodes are unresponsive.
    pub disable_mass_failure_guard: BugSwitch,
    /// Sends an agent all its assignments from this manager's stale state, even if the agent already has assignments
    /// from a newer state.
    pub serve_from_behind: BugSwitch,
    /// Sends every secret and config to every node.
    pub grant_everything: BugSwitch,
    /// Announces tasks as ready for connections before they are running.
    pub offer_early: BugSwitch,
    /// Tells nodes to require encryption as soon as the switch begins.
    pub skip_encryption_stages: BugSwitch,
    /// Gives a session to a node that has seen a newer state, without asking where the volumes are.
    pub skip_witnesses: BugSwitch,
}

/// A session expires after this many heartbeat periods without a heartbeat (SwarmKit's grace multiplier).
pub const GRACE_PERIODS: u32 = 3;
/// A node is marked down after this many periods without a heartbeat, even if the gossip protocol considers it alive.
/// If gossip suspects that the node has failed, the timeout is normally only [`GRACE_PERIODS`]. After a leader change,
/// both timeouts are doubled until the node's first heartbeat (SwarmKit also doubles its grace period then).
pub const LONG_GRACE_PERIODS: u32 = 6;
/// A manager that has not reached the leader for this many periods redirects its agents to other managers. This is
/// longer than a normal election, but still lets the agents reconnect within [`LONG_GRACE_PERIODS`].
pub const CUT_OFF_PERIODS: u32 = 3;
/// While more than half of the nodes are unresponsive, or many heartbeats arrive late, a node is marked down only after
/// this many periods without a heartbeat.
pub const MASS_FAILURE_PERIODS: u32 = 30;
/// How long a new node may take to open its first session before it is marked down. In a large swarm, this timeout
/// grows with the number of nodes, by the same factor as the default heartbeat period.
pub const FIRST_SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of sessions that one node may open on one manager per [`REGISTRATION_WINDOW`]. SwarmKit allows only
/// 3, which would lock agents out during a failover. With a backoff that doubles from 100 ms, an agent makes 7 attempts
/// per window.
pub const MAX_REGISTRATIONS: usize = 8;
/// The window of [`MAX_REGISTRATIONS`] (SwarmKit manager/dispatcher/nodes.go).
pub const REGISTRATION_WINDOW: Duration = Duration::from_secs(8);
/// After sending assignments to an agent, the manager batches further changes for this long. The first change
/// after an idle period is sent immediately. SwarmKit's 100 ms would delay each step of a restart.
pub const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// A batch with this many changes is sent before the interval ends (as in SwarmKit).
pub const BATCH_CHANGES: usize = 100;
/// Maximum number of statuses queued for the leader on one manager (SwarmKit's `maxBatchItems`).
pub const MAX_PENDING_STATUSES: usize = 10_000;
/// How long a status report waits for a leader before the agent has to retry. Shorter than the agent's RPC timeout
/// (5 s).
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a lagging manager may take to catch up with the state that an agent has already received. After this
/// timeout, the agent is redirected to another manager.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Size limit for a node description.
pub const MAX_DESCRIPTION_BYTES: usize = 64 << 10;
/// Target size of the assignments in one message. It is only a quarter of the gRPC message limit, so that a message
/// still has room for one large task or a config of the maximum size.
pub const ASSIGNMENT_BYTES: usize = model::limits::RPC_MESSAGE_BYTES_MAX / 4;
/// Maximum number of secret and config versions that an agent may list as already received. The limit is high enough
/// for all of one node's tasks.
pub const MAX_PAYLOAD_IDS: usize = 65_536;
