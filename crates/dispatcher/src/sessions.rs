//! Tracks the sessions that agents have with this manager. Also records which heartbeats, node descriptions and
//! disconnects have not yet been reported to the leader.

use crate::{MAX_REGISTRATIONS, REGISTRATION_WINDOW};
use model::{IdentityClaim, NodeDescription, NodeId};
use rpc::proto::cluster::{Instance, SessionReport};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Target size of the node descriptions in one report. A new leader needs every description, and in a large swarm they
/// exceed the gRPC message size limit. Descriptions that do not fit are sent in later reports.
const REPORT_DESCRIPTION_BYTES: usize = model::limits::RPC_MESSAGE_BYTES_MAX / 4;

/// The sessions by node. A node has at most one, and a new session ends the old one.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    by_node: BTreeMap<NodeId, Session>,
    registrations: BTreeMap<NodeId, VecDeque<Instant>>,
    /// The number of nodes in `registrations` after expired entries were last evicted.
    len_after_eviction: usize,
    /// Disconnects that have not been reported to the leader, with their time and the session's address.
    disconnects: BTreeMap<NodeId, (Disconnect, Instant, String)>,
    /// Whether the leader has been unreachable for so long that agents should use another manager.
    cut_off: bool,
}

#[derive(Debug)]
struct Session {
    id: String,
    addr: String,
    last: Instant,
    description: NodeDescription,
    /// The digest of the description.
    digest: u64,
    /// The last heartbeat that the leader has acknowledged.
    reported_heartbeat: Option<Instant>,
    description_reported: bool,
    ended: CancellationToken,
    /// The daemon's claim to the node ID, and the source address of its connection.
    claimant: (IdentityClaim, String),
}

/// The way in which the agent's side ended a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The agent is stopping gracefully.
    Goodbye,
    /// The stream or its connection was closed without a `Goodbye` message.
    Abort,
}

/// The reason why a session cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenSessionError {
    /// The node opens sessions faster than a well-behaved agent would. The message is SwarmKit's.
    #[error("node {0} exceeded rate limit count of registrations")]
    RateLimited(NodeId),
    /// This manager cannot reach the leader, so it could not forward the session's heartbeats.
    #[error("the manager cannot reach the leader")]
    CutOff,
}

/// A batch of session reports. Pass it to [`Sessions::acknowledge`] once the leader has accepted it.
#[derive(Debug, Default)]
pub(crate) struct SessionReportBatch {
    pub(crate) reports: Vec<SessionReport>,
    at: Option<Instant>,
}

// === impl Sessions ===

impl Sessions {
    /// Opens a session and returns the token that is canceled when it ends.
    pub(crate) fn open(
        &mut self,
        node: &NodeId,
        id: String,
        addr: String,
        description: NodeDescription,
        now: Instant,
    ) -> Result<CancellationToken, OpenSessionError> {
        if self.cut_off {
            return Err(OpenSessionError::CutOff);
        }
        // Eviction scans the whole map, so it runs only when the map has doubled. A scan per call would be too slow
        // when another manager fails and thousands of its agents connect to this one.
        if self.registrations.len() > 2 * self.len_after_eviction {
            self.registrations.retain(|_, times| times.back().is_some_and(|t| now - *t < REGISTRATION_WINDOW));
            self.len_after_eviction = self.registrations.len();
        }
        let times = self.registrations.entry(node.clone()).or_default();
        while times.front().is_some_and(|t| now - *t >= REGISTRATION_WINDOW) {
            times.pop_front();
        }
        if times.len() >= MAX_REGISTRATIONS {
            return Err(OpenSessionError::RateLimited(node.clone()));
        }
        times.push_back(now);
        self.disconnects.remove(node);
        let ended = CancellationToken::new();
        let (description_digest, reported_heartbeat, description_reported) = (digest(&description), None, false);
        let session = Session {
            id,
            addr,
            last: now,
            description,
            digest: description_digest,
            reported_heartbeat,
            description_reported,
            ended: ended.clone(),
            claimant: Default::default(),
        };
        if let Some(older) = self.by_node.insert(node.clone(), session) {
            older.ended.cancel();
        }
        Ok(ended)
    }

    /// Records which daemon has opened a session.
    pub(crate) fn set_claimant(&mut self, node: &NodeId, id: &str, claim: IdentityClaim, source: String) {
        if let Some(session) = self.current(node, id) {
            session.claimant = (claim, source);
        }
    }

    /// Describes the daemon that has the node's session.
    pub(crate) fn instance(&self, node: &NodeId, now: Instant) -> Option<Instance> {
        let Session { claimant: (claim, addr), last, .. } = self.by_node.get(node)?;
        Some(Instance {
            claim: model::persisted::encode(claim).ok()?,
            addr: addr.clone(),
            silent_ms: ms(now.saturating_duration_since(*last)),
        })
    }

    /// Records a heartbeat. Returns `false` if this is not the node's current session.
    pub(crate) fn heartbeat(&mut self, node: &NodeId, id: &str, now: Instant) -> bool {
        self.current(node, id).map(|s| s.last = now).is_some()
    }

    /// Records a new description. Returns `false` if this is not the node's current session.
    pub(crate) fn describe(&mut self, node: &NodeId, id: &str, description: NodeDescription, now: Instant) -> bool {
        let Some(session) = self.current(node, id) else { return false };
        session.last = now;
        if session.description != description {
            (session.digest, session.description_reported) = (digest(&description), false);
            session.description = description;
        }
        true
    }

    /// Ends a session. If `disconnect` is set, it is queued for the next report to the leader.
    pub(crate) fn close(&mut self, node: &NodeId, id: &str, disconnect: Option<Disconnect>, now: Instant) {
        if self.current(node, id).is_none() {
            return;
        }
        if let Some(session) = self.by_node.remove(node) {
            session.ended.cancel();
            if let Some(disconnect) = disconnect {
                self.disconnects.insert(node.clone(), (disconnect, now, session.addr));
            }
        }
    }

    /// Returns the cancellation token of an open session.
    pub(crate) fn end_token(&self, node: &NodeId, id: &str) -> Option<CancellationToken> {
        self.by_node.get(node).filter(|s| s.id == id).map(|s| s.ended.clone())
    }

    /// Returns the time of a session's last heartbeat.
    pub(crate) fn last_heartbeat(&self, node: &NodeId, id: &str) -> Option<Instant> {
        self.by_node.get(node).filter(|s| s.id == id).map(|s| s.last)
    }

    /// Returns the number of open sessions.
    pub(crate) fn count(&self) -> usize {
        self.by_node.len()
    }

    /// Returns the IDs of the nodes that have a session, but have sent no heartbeat for `limit`. Returns none if that
    /// is true of most sessions. The likely cause is then this manager's network, and its agents are about to move.
    pub(crate) fn overdue(&self, now: Instant, limit: Duration) -> Vec<String> {
        let overdue = self.by_node.iter().filter(|(_, s)| now.saturating_duration_since(s.last) >= limit);
        let ids: Vec<String> = overdue.map(|(node, _)| node.to_string()).collect();
        if ids.len() * 2 > self.by_node.len() { Vec::new() } else { ids }
    }

    /// Returns whether a session opened, closed or changed since the last acknowledged report. Such changes should be
    /// reported immediately.
    pub(crate) fn has_urgent_changes(&self) -> bool {
        !self.disconnects.is_empty()
            || self.by_node.values().any(|s| s.reported_heartbeat.is_none() || !s.description_reported)
    }

    /// Builds the reports that the leader has not acknowledged yet.
    pub(crate) fn report(&self, now: Instant, grace: Duration) -> SessionReportBatch {
        let report = |node: &NodeId, addr: &str, last: Instant, closed: bool, description: Vec<u8>| SessionReport {
            node_id: node.to_string(),
            silent_ms: ms(now.saturating_duration_since(last)),
            grace_ms: ms(grace),
            addr: addr.to_owned(),
            description,
            closed,
            description_mark: 0,
            aborted: false,
        };
        let open = self
            .by_node
            .iter()
            .filter(|(_, s)| !s.description_reported || s.reported_heartbeat.is_none_or(|t| t < s.last));
        let mut description_bytes = 0;
        let mut reports: Vec<SessionReport> = open
            .map(|(node, s)| {
                let is_omitted = s.description_reported || description_bytes >= REPORT_DESCRIPTION_BYTES;
                let description = if is_omitted { Vec::new() } else { encode(&s.description) };
                description_bytes += description.len();
                SessionReport { description_mark: s.digest, ..report(node, &s.addr, s.last, false, description) }
            })
            .collect();
        reports.extend(self.disconnects.iter().map(|(node, (disconnect, at, addr))| match disconnect {
            Disconnect::Goodbye => report(node, addr, *at, true, Vec::new()),
            // Omit the address, because the node may already have a newer session from a different address.
            Disconnect::Abort => SessionReport { aborted: true, ..report(node, "", *at, false, Vec::new()) },
        }));
        SessionReportBatch { reports, at: Some(now) }
    }

    /// Marks a batch as received by the leader. `needs_description` lists the nodes whose descriptions the leader still
    /// needs. Those descriptions are sent again.
    pub(crate) fn acknowledge(&mut self, batch: &SessionReportBatch, needs_description: &[String]) {
        let Some(at) = batch.at else { return };
        let needs_description: BTreeSet<&String> = needs_description.iter().collect();
        for report in &batch.reports {
            if report.closed || report.aborted {
                if self.disconnects.get(report.node_id.as_str()).is_some_and(|(_, ended_at, _)| *ended_at <= at) {
                    self.disconnects.remove(report.node_id.as_str());
                }
            } else if let Some(session) = self.by_node.get_mut(report.node_id.as_str()) {
                let heartbeat_at = at - Duration::from_millis(report.silent_ms);
                session.reported_heartbeat =
                    Some(session.reported_heartbeat.map_or(heartbeat_at, |t| t.max(heartbeat_at)));
                // A description that changed while the report was in flight is sent again.
                let is_current = report.description.is_empty() || report.description == encode(&session.description);
                let was_sent = session.description_reported || !report.description.is_empty();
                session.description_reported = was_sent && is_current && !needs_description.contains(&report.node_id);
            }
        }
    }

    /// Ends all sessions and rejects new ones until [`Sessions::reconnected`]. Call this when the leader is
    /// unreachable, so that the agents move to other managers. If they stayed, the leader would miss their heartbeats
    /// and mark healthy nodes as down.
    pub(crate) fn cut_off(&mut self) {
        self.cut_off = true;
        for (_, session) in std::mem::take(&mut self.by_node) {
            session.ended.cancel();
        }
    }

    /// Accepts sessions again after the leader was reached.
    pub(crate) fn reconnected(&mut self) {
        self.cut_off = false;
    }

    /// Marks everything as unreported, for a new leader.
    pub(crate) fn mark_unreported(&mut self) {
        for session in self.by_node.values_mut() {
            session.reported_heartbeat = None;
            session.description_reported = false;
        }
    }

    fn current(&mut self, node: &NodeId, id: &str) -> Option<&mut Session> {
        self.by_node.get_mut(node).filter(|s| s.id == id)
    }
}

fn encode(description: &NodeDescription) -> Vec<u8> {
    model::persisted::encode(description).expect("a description is plain data, which always encodes")
}

/// Returns the digest of a description. It is never 0, because 0 in a report means that there is no digest.
fn digest(description: &NodeDescription) -> u64 {
    let mut hasher = DefaultHasher::new();
    encode(description).hash(&mut hasher);
    hasher.finish().max(1)
}

fn ms(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> NodeId {
        "0000000000000000000000001".parse().unwrap()
    }

    // Promise: agent-described
    #[tokio::test(start_paused = true)]
    async fn unaccepted_description_is_resent() {
        let mut sessions = Sessions::default();
        let (grace, now) = (Duration::from_secs(3), Instant::now());
        sessions.open(&node(), "a".into(), String::new(), NodeDescription::default(), now).unwrap();
        let batch = sessions.report(now, grace);
        sessions.acknowledge(&batch, &[node().to_string()]);
        assert!(sessions.has_urgent_changes());
        let again = sessions.report(now, grace);
        assert_eq!(again.reports[0].description, batch.reports[0].description);
        sessions.acknowledge(&again, &[]);
        assert!(!sessions.has_urgent_changes());
    }

    #[tokio::test(start_paused = true)]
    async fn new_session_replaces_the_old_one() {
        let mut sessions = Sessions::default();
        let now = Instant::now();
        let first = sessions.open(&node(), "a".into(), "1".into(), NodeDescription::default(), now).unwrap();
        let second = sessions.open(&node(), "b".into(), "2".into(), NodeDescription::default(), now).unwrap();
        assert!(first.is_cancelled() && !second.is_cancelled());
        assert!(!sessions.heartbeat(&node(), "a", now) && sessions.heartbeat(&node(), "b", now));
        sessions.close(&node(), "a", Some(Disconnect::Goodbye), now);
        assert!(sessions.end_token(&node(), "b").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn descriptions_are_spread_over_several_reports() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let description = NodeDescription { hostname: "h".repeat(50_000), ..NodeDescription::default() };
        for n in 1..=100 {
            sessions.open(&model::testing::id(n), "s".into(), String::new(), description.clone(), now).unwrap();
        }
        let mut counts = Vec::new();
        while sessions.has_urgent_changes() {
            let batch = sessions.report(now, Duration::from_secs(3));
            counts.push((batch.reports.len(), batch.reports.iter().filter(|r| !r.description.is_empty()).count()));
            sessions.acknowledge(&batch, &[]);
        }
        assert_eq!(counts, [(100, 21), (79, 21), (58, 21), (37, 21), (16, 16)], "(heartbeats, descriptions)");
    }

    // Promise: node-down-large
    #[tokio::test(start_paused = true)]
    async fn manager_that_misses_most_sessions_lists_none() {
        let (mut sessions, start, second) = (Sessions::default(), Instant::now(), Duration::from_secs(1));
        for (n, at) in [(1, start), (2, start + second), (3, start + second * 2)] {
            sessions.open(&model::testing::id(n), "s".into(), String::new(), NodeDescription::default(), at).unwrap();
        }
        assert_eq!([1, 2, 3].map(|n| sessions.overdue(start + second * n, second * 2).len()), [0, 1, 0]);
    }

    // Promise: limit-sessions
    #[tokio::test(start_paused = true)]
    async fn registration_limit_applies_and_expires() {
        let mut sessions = Sessions::default();
        let mut open = |now| sessions.open(&node(), "s".into(), String::new(), NodeDescription::default(), now);
        let now = Instant::now();
        assert!((0..MAX_REGISTRATIONS).all(|_| open(now).is_ok()));
        assert!(open(now).unwrap_err().to_string().contains("exceeded rate limit count of registrations"));
        assert!(open(now + REGISTRATION_WINDOW).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn reports_are_incremental_until_leader_changes() {
        let mut sessions = Sessions::default();
        let start = Instant::now();
        let grace = Duration::from_secs(3);
        sessions.open(&node(), "s".into(), "a".into(), NodeDescription::default(), start).unwrap();
        assert!(sessions.has_urgent_changes());
        let batch = sessions.report(start, grace);
        assert!(!batch.reports[0].description.is_empty());
        sessions.acknowledge(&batch, &[]);
        assert!(!sessions.has_urgent_changes());
        assert!(sessions.report(start, grace).reports.is_empty());
        let later = start + Duration::from_secs(1);
        sessions.heartbeat(&node(), "s", later);
        let batch = sessions.report(later + Duration::from_millis(20), grace);
        assert_eq!((batch.reports[0].silent_ms, batch.reports[0].description.len()), (20, 0));
        sessions.acknowledge(&batch, &[]);
        sessions.mark_unreported();
        assert!(!sessions.report(later, grace).reports[0].description.is_empty());
        sessions.close(&node(), "s", Some(Disconnect::Goodbye), later);
        let batch = sessions.report(later, grace);
        assert!(batch.reports[0].closed);
        sessions.acknowledge(&batch, &[]);
        assert!(!sessions.has_urgent_changes());
    }
}
