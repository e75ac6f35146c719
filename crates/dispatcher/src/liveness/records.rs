//! The leader's records of the sessions that managers report.

use super::timing::{DEFAULT_PERIOD, Unit, is_within, overdue_after};
use crate::{GRACE_PERIODS, LONG_GRACE_PERIODS};
use model::{NodeDescription, NodeId, NodeState};
use rpc::proto::cluster::SessionReport;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;
use tokio::time::Instant;

/// If a node still sends heartbeats after gossip has suspected it for this long, gossip does not reach the node.
const WITHOUT_GOSSIP_AFTER: Duration = Duration::from_secs(10);

/// This many address changes in quick succession mean that two hosts use the node's identity. When a node merely moves
/// to a new address, the leader sees one change, or a few if reports of the old session arrive late.
const CLONE_ADDRESS_CHANGES: u32 = 6;
/// The longest interval between address changes that counts as quick. When two hosts share a certificate, the node's
/// address changes more often than this. If the hosts connect to the same manager, they end each other's sessions every
/// few seconds. If they connect to different managers, both sessions are reported to the leader.
const CLONE_CHANGE_WINDOW: Duration = Duration::from_secs(30);
/// Interval between warnings about a cloned node.
const CLONE_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The sessions reported to the current leader. This is kept only in memory, because a new leader receives fresh
/// reports.
#[derive(Debug, Clone, Default)]
pub struct SessionRecords {
    by_node: BTreeMap<NodeId, SessionRecord>,
    /// The previous leader and the time of its last Raft message, if its machine no longer answers.
    pub lost_leader: Option<(NodeId, Instant)>,
}

/// The leader's record of one node's session.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionRecord {
    /// The time of its last heartbeat.
    pub last_heartbeat: Instant,
    /// Whether the agent closed the session gracefully, with a goodbye message, after its last heartbeat.
    pub closed: bool,
    /// Whether the agent's side ended the session without a goodbye message after its last heartbeat.
    pub(super) aborted: bool,
    /// The time of the latest report, since the last heartbeat, in which a manager listed the node as overdue.
    overdue_at: Option<Instant>,
    pub(super) late_heartbeats: LateHeartbeats,
    suspicion: Suspicion,
    /// The address that it connected from.
    pub addr: String,
    /// The node's description, if this leader has received it.
    pub description: Option<NodeDescription>,
    /// The digest of that description, as computed by the node's manager.
    pub description_digest: u64,
    address_changes: AddressChanges,
}

/// The times at which a node's heartbeats last arrived late. Each [`Unit`] has its own threshold for that.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct LateHeartbeats {
    /// When a heartbeat last arrived a whole period late.
    for_periods: Option<Instant>,
    /// When a heartbeat last arrived after [`GRACE_PERIODS`] default intervals or more.
    for_intervals: Option<Instant>,
}

/// Gossip's current suspicion of a node.
#[derive(Debug, Clone, PartialEq, Default)]
struct Suspicion {
    since: Option<Instant>,
    /// Whether the suspicion is no evidence of a failure, because heartbeats have continued.
    is_refuted: bool,
}

/// Tracks changes of a node's source address.
#[derive(Debug, Clone, PartialEq, Default)]
struct AddressChanges {
    /// The previous address.
    from: String,
    /// The number of changes in quick succession.
    count: u32,
    last: Option<Instant>,
    warned_at: Option<Instant>,
}

// === impl SessionRecords ===

impl SessionRecords {
    /// Records a session report received at `now`. Reports may be late or out of order, and the latest heartbeat wins.
    ///
    /// Returns `false` if the reporting manager must resend the node's description. That happens if this report carried
    /// the description but arrived out of order, or if a late report from an earlier session has overwritten the
    /// recorded description.
    pub fn record(
        &mut self,
        node: &NodeId,
        report: &SessionReport,
        description: Option<NodeDescription>,
        now: Instant,
    ) -> bool {
        let last = now.checked_sub(Duration::from_millis(report.silent_ms)).unwrap_or(now);
        let session = self.by_node.entry(node.clone()).or_insert_with(|| SessionRecord {
            last_heartbeat: last,
            closed: report.closed,
            aborted: report.aborted,
            overdue_at: None,
            late_heartbeats: LateHeartbeats::default(),
            suspicion: Suspicion::default(),
            addr: report.addr.clone(),
            description: None,
            description_digest: 0,
            address_changes: AddressChanges::default(),
        });
        // Ignore an abort that follows a graceful close. The agent may still have had an older session on another
        // manager, which reports that session as aborted when the daemon exits.
        if last >= session.last_heartbeat && !(report.aborted && session.closed) {
            let period = Duration::from_millis(report.grace_ms) / GRACE_PERIODS;
            let was_expected = !period.is_zero() && !session.closed && !report.aborted;
            if was_expected {
                let gap = session.silence(now);
                session.late_heartbeats.record(gap, period, now);
            }
            session.overdue_at = None;
            session.suspicion.record_heartbeat(last);
            session.aborted = report.aborted;
            session.last_heartbeat = last;
            session.closed = report.closed;
            if !report.addr.is_empty() && report.addr != session.addr {
                let from = std::mem::replace(&mut session.addr, report.addr.clone());
                session.address_changes.add(from, now);
            }
            // Record the digest even if the description cannot be decoded, so that it is not requested again.
            if description.is_some() || !report.description.is_empty() {
                session.description_digest = report.description_mark;
            }
            if description.is_some() {
                session.description = description;
            }
            // A manager of an earlier release sends no digest.
            return report.description_mark == 0 || report.description_mark == session.description_digest;
        }
        description.is_none()
    }

    /// Records that a manager misses the heartbeats of a node that has a session with it. This has no effect if the
    /// node has recently sent a heartbeat to another manager.
    pub fn record_overdue(&mut self, node: &NodeId, now: Instant) {
        if let Some(session) = self.by_node.get_mut(node)
            && session.silence(now) >= overdue_after(DEFAULT_PERIOD)
        {
            session.overdue_at = Some(now);
        }
    }

    /// Returns the addresses of two hosts that both claim to be this node, if a warning is due. This happens when a
    /// host is cloned while it is a member. Cloned managers are not detected, because a manager's address is read from
    /// the store and not from its connection.
    pub fn detect_clone(&mut self, node: &NodeId, now: Instant) -> Option<[String; 2]> {
        let session = self.by_node.get_mut(node)?;
        let is_cloned = session.address_changes.count >= CLONE_ADDRESS_CHANGES
            && is_within(session.address_changes.last, CLONE_CHANGE_WINDOW, now);
        if !is_cloned || is_within(session.address_changes.warned_at, CLONE_WARNING_INTERVAL, now) {
            return None;
        }
        session.address_changes.warned_at = Some(now);
        Some([session.address_changes.from.clone(), session.addr.clone()])
    }

    /// Returns the record of one node's session.
    pub fn get(&self, node: &NodeId) -> Option<&SessionRecord> {
        self.by_node.get(node)
    }

    /// Moves the nodes' last heartbeats forward by `silence`, at most to now. [`Duration::MAX`] sets them to now. Nodes
    /// that are down are skipped. Otherwise they would appear to have sent a heartbeat, and would be marked ready.
    pub fn extend_deadlines(&mut self, snapshot: &Snapshot, silence: Duration) {
        let now = Instant::now();
        for (id, session) in &mut self.by_node {
            if snapshot.node(id).is_some_and(|node| node.status.state != NodeState::Down) {
                session.last_heartbeat = session.last_heartbeat.checked_add(silence).map_or(now, |at| at.min(now));
                (session.aborted, session.overdue_at) = (false, None);
            }
        }
    }

    /// Records since when gossip suspects each node.
    pub fn track_suspects(&mut self, suspects: &BTreeSet<NodeId>, now: Instant) {
        for (id, session) in &mut self.by_node {
            session.suspicion.track(suspects.contains(id), now);
        }
    }

    /// Drops the records of nodes that are no longer members.
    pub fn retain_members(&mut self, snapshot: &Snapshot) {
        self.by_node.retain(|id, _| snapshot.node(id).is_some());
    }

    /// Returns the sessions that have not ended with a goodbye.
    pub(super) fn without_goodbye(&self) -> impl Iterator<Item = (&NodeId, &SessionRecord)> {
        self.by_node.iter().filter(|(_, session)| !session.closed)
    }
}

// === impl SessionRecord ===

impl SessionRecord {
    /// Returns the time since the last heartbeat.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.last_heartbeat)
    }

    /// Returns whether gossip does not reach the node even while it is healthy.
    pub(super) fn lacks_gossip(&self) -> bool {
        self.suspicion.is_refuted
    }

    /// Returns whether the node's manager saw its session abort, or still lists it as overdue. A goodbye does not
    /// count: when thousands of daemons restart together, the managers need the long timeouts to accept them again.
    pub(super) fn is_missed(&self, now: Instant) -> bool {
        !self.closed && (self.aborted || is_within(self.overdue_at, overdue_after(DEFAULT_PERIOD), now))
    }
}

// === impl LateHeartbeats ===

impl LateHeartbeats {
    /// Records a heartbeat that arrives `gap` after the previous one.
    fn record(&mut self, gap: Duration, period: Duration, now: Instant) {
        if gap >= period * 2 {
            self.for_periods = Some(now);
        }
        if gap >= DEFAULT_PERIOD * GRACE_PERIODS {
            self.for_intervals = Some(now);
        }
    }

    /// Returns whether a recent heartbeat was late for timeouts that count `unit`.
    pub(super) fn is_recent(&self, unit: Unit, now: Instant) -> bool {
        match unit {
            Unit::Period(period) => is_within(self.for_periods, period * LONG_GRACE_PERIODS, now),
            // An agent's attempt to reconnect to a busy manager can take longer than the long timeout.
            Unit::Interval(interval) => is_within(self.for_intervals, interval * (2 * LONG_GRACE_PERIODS), now),
        }
    }
}

// === impl Suspicion ===

impl Suspicion {
    fn track(&mut self, is_suspected: bool, now: Instant) {
        if is_suspected {
            self.since = self.since.or(Some(now));
        } else {
            *self = Suspicion::default();
        }
    }

    fn record_heartbeat(&mut self, at: Instant) {
        self.is_refuted |= self.since.is_some_and(|since| at >= since + WITHOUT_GOSSIP_AFTER);
    }
}

// === impl AddressChanges ===

impl AddressChanges {
    fn add(&mut self, from: String, now: Instant) {
        let is_soon = is_within(self.last, CLONE_CHANGE_WINDOW, now);
        self.count = if is_soon { self.count.saturating_add(1) } else { 1 };
        (self.from, self.last) = (from, Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::fixture::{Swarm, ms, node_id};

    #[test]
    fn each_unit_has_its_own_late_heartbeats() {
        let (start, period) = (Instant::now(), ms(5000));
        // (gap, time since the heartbeat, late for periods, late for intervals)
        for (gap_ms, age_ms, for_periods, for_intervals) in [
            (2999, 0, false, false),
            (3000, 0, false, true),
            (9999, 0, false, true),
            (10_000, 11_999, true, true),
            (10_000, 12_000, true, false),
            (10_000, 29_999, true, false),
            (10_000, 30_000, false, false),
        ] {
            let mut late = LateHeartbeats::default();
            late.record(ms(gap_ms), period, start);
            let units = [Unit::Period(period), Unit::Interval(ms(1000))];
            let is_recent = units.map(|unit| late.is_recent(unit, start + ms(age_ms)));
            assert_eq!(is_recent, [for_periods, for_intervals], "{gap_ms} ms, {age_ms} ms ago");
        }
    }

    #[test]
    fn heartbeats_refute_a_lasting_suspicion() {
        let (start, mut suspicion) = (Instant::now(), Suspicion::default());
        suspicion.track(true, start);
        suspicion.track(true, start + ms(5000));
        suspicion.record_heartbeat(start + ms(9999));
        assert!(!suspicion.is_refuted);
        suspicion.record_heartbeat(start + ms(10_000));
        assert!(suspicion.is_refuted);
        suspicion.track(false, start + ms(11_000));
        assert_eq!(suspicion, Suspicion::default());
    }

    #[test]
    fn aborted_or_overdue_session_is_missed() {
        let mut swarm = Swarm::new(5);
        swarm.abort(0, 0);
        swarm.heartbeats(1..4, 6000);
        swarm.goodbye(4, 6000);
        for (n, listed_ms_ago) in [(1, 1749), (2, 1750), (4, 0)] {
            swarm.sessions.record_overdue(&node_id(n), swarm.now - ms(listed_ms_ago));
        }
        assert_eq!([0, 1, 2, 3, 4].map(|n| swarm.evidence(n).is_missed), [true, true, false, false, false]);
    }
}
