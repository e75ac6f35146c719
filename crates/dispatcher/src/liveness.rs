//! Failure detection: a pure function that decides which nodes are ready and which are down.
//!
//! The leader calls [`evaluate_liveness`], which combines three signals:
//!
//! - Heartbeats. Each node's agent has a session with one manager and sends one heartbeat per period. That manager
//!   reports the heartbeats to the leader.
//! - Gossip. Nodes monitor each other, and *suspect* a node that stops responding.
//! - Fast gossip heartbeats. These are separate from the session's heartbeats, and help to detect a crash early.
//!
//! A suspected node is marked down after the short timeout, also called the grace period ([`GRACE_PERIODS`]). Other
//! nodes normally get the long timeout ([`LONG_GRACE_PERIODS`]).
//!
//! In a large swarm, the *period* that timeouts count is longer than the *interval* at which agents send heartbeats, so
//! that busy managers lose no nodes. The leader counts intervals instead if it can rule out the managers as the cause:
//! the node's own manager reports that the node is missing, and the other nodes' heartbeats arrive on time.

use crate::{DispatcherBugs, FIRST_SESSION_TIMEOUT, GRACE_PERIODS, LONG_GRACE_PERIODS, MASS_FAILURE_PERIODS};
use model::{Feature, Node, NodeDescription, NodeId, NodeState, Role, Timestamp};
use rpc::proto::cluster::SessionReport;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Transaction};
use tokio::time::Instant;

/// Maximum number of node changes per decision. The rest follow immediately in the next one.
const MAX_CHANGES: usize = 500;
/// The default heartbeat period.
const DEFAULT_PERIOD: Duration = Duration::from_secs(1);
/// In a large swarm, the default heartbeat period is multiplied by `nodes / NODES_PER_PERIOD`, rounded down. When
/// thousands of agents reconnect or start tasks at the same time, the managers need that long to serve them.
const NODES_PER_PERIOD: usize = 1000;
/// If at least this many nodes have recently had a late heartbeat, the leader assumes that the managers or their
/// network are overloaded. The threshold is `nodes / NODES_PER_LATE_NODE` if that is larger. Overload extends every
/// node's timeout, so a few slow hosts must not be enough to trigger it.
const MIN_LATE_NODES: usize = 10;
const NODES_PER_LATE_NODE: usize = 200;
/// The number of gossiping nodes that must fail together to confirm an outage. During a confirmed outage, the short
/// timeout also applies to nodes that do not take part in gossip.
const MIN_OUTAGE_SAMPLE: usize = 5;
/// The number of nodes that must fail together to be marked down in one transaction.
const MIN_GROUP_NODES: usize = 10;
/// The largest share of unresponsive nodes at which a large swarm counts timeouts in intervals. The margin below the
/// mass-failure guard's half means that many late heartbeats arrive first when a partition heals.
const MAX_LOST_PERCENT: usize = 40;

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

/// The target number of nodes that take part in gossip. In a swarm of at most this size, all nodes take part. In a
/// larger swarm, about this many nodes take part, including all managers.
///
/// The limit exists because each gossip message lists every node that its sender knows. A message has space for twice
/// this number of nodes, because a restarted node is listed twice for a while.
pub const MAX_GOSSIP_NODES: usize = 400;
/// A node's rank is the last `RANK_CHARS` characters of its random ID, read as a base-36 number. In a large swarm, the
/// nodes with the lowest ranks take part in gossip.
const RANK_CHARS: usize = 8;
/// The number of possible ranks.
const RANKS: u64 = 36_u64.pow(RANK_CHARS as u32);

/// The sessions reported to the current leader. This is kept only in memory, because a new leader receives fresh
/// reports.
#[derive(Debug, Clone, Default)]
pub struct SessionRecords(BTreeMap<NodeId, SessionRecord>);

/// The leader's record of one node's session.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionRecord {
    /// The time of its last heartbeat.
    pub last_heartbeat: Instant,
    /// Whether the agent closed the session gracefully, with a goodbye message, after its last heartbeat.
    pub closed: bool,
    /// Whether the agent's side ended the session without a goodbye message after its last heartbeat.
    aborted: bool,
    /// The time of the latest report, since the last heartbeat, in which a manager listed the node as overdue.
    overdue_at: Option<Instant>,
    /// When a heartbeat last arrived a whole period late.
    late_at: Option<Instant>,
    /// When a heartbeat last arrived after [`GRACE_PERIODS`] default intervals or more.
    delayed_at: Option<Instant>,
    /// The start of gossip's current suspicion.
    suspected_since: Option<Instant>,
    /// Whether that suspicion is no evidence of a failure, because heartbeats have continued.
    lacks_gossip: bool,
    /// The address that it connected from.
    pub addr: String,
    /// The node's description, if this leader has received it.
    pub description: Option<NodeDescription>,
    /// The digest of that description, as computed by the node's manager.
    pub description_digest: u64,
    address_changes: AddressChanges,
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

/// The inputs of failure detection, other than the store.
#[derive(Debug, Clone, Copy)]
pub struct LivenessInputs<'a> {
    /// The reported sessions.
    pub sessions: &'a SessionRecords,
    /// Nodes that gossip's failure detector suspects.
    pub suspects: &'a BTreeSet<NodeId>,
    /// Nodes whose fast gossip heartbeats have stopped.
    pub unresponsive: &'a BTreeSet<NodeId>,
    /// When this manager became the leader.
    pub leader_since: Instant,
    /// The current monotonic time.
    pub now: Instant,
    /// The current wall-clock time.
    pub wall: Timestamp,
    /// Injected bugs.
    pub injected_bugs: DispatcherBugs,
}

/// The result of one failure detection pass.
#[derive(Debug)]
pub struct LivenessDecision {
    /// The node changes, which may be empty.
    pub transaction: Transaction,
    /// When to run the next pass if no report arrives earlier.
    pub wake_at: Option<Instant>,
    /// Set while the mass-failure guard is active.
    pub mass_failure_guard: Option<MassFailureGuard>,
    /// Whether so many heartbeats arrive late that the timeout is extended to [`MASS_FAILURE_PERIODS`].
    pub is_overloaded: bool,
}

/// The state of the mass-failure guard, which delays marking nodes down while more than half of the ready nodes are
/// unresponsive. The likely cause is then a network partition that isolates the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MassFailureGuard {
    /// The number of ready nodes that are unresponsive.
    pub unresponsive: usize,
    /// The total number of ready nodes.
    pub ready: usize,
}

/// Observations about the whole swarm that explain why a single node may be missing heartbeats.
#[derive(Clone, Copy)]
struct SwarmConditions {
    /// Many heartbeats arrived late. The nodes that sent them were alive, so a node whose heartbeat is still overdue is
    /// probably alive too.
    is_overloaded: bool,
    /// A manager has recently stopped responding. It forwards no heartbeats, and its agents move to another manager
    /// only when their connections time out.
    is_manager_missing: bool,
    /// Several gossiping nodes have just exceeded the grace period, and gossip suspects every one of them. Gossiping
    /// nodes are a random sample of the swarm. Nodes outside gossip that exceed the grace period are therefore assumed
    /// to have failed too.
    is_outage_confirmed: bool,
}

/// The decision for one node.
enum NodeDecision {
    /// No change. Check again at this time, if any.
    Wait(Option<Instant>),
    /// The node's session is healthy.
    Ready,
    /// The node closed its session gracefully.
    Disconnected,
    /// The node is down after `silence` without a heartbeat, which is at least its `timeout`.
    Down { silence: Duration, timeout: Duration, reason: &'static str },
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
        let session = self.0.entry(node.clone()).or_insert_with(|| SessionRecord {
            last_heartbeat: last,
            closed: report.closed,
            aborted: report.aborted,
            overdue_at: None,
            late_at: None,
            delayed_at: None,
            suspected_since: None,
            lacks_gossip: false,
            addr: report.addr.clone(),
            description: None,
            description_digest: 0,
            address_changes: AddressChanges::default(),
        });
        // Ignore an abort that follows a graceful close. The agent may still have had an older session on another
        // manager, which reports that session as aborted when the daemon exits.
        if last >= session.last_heartbeat && !(report.aborted && session.closed) {
            let period = Duration::from_millis(report.grace_ms) / GRACE_PERIODS;
            let gap = now.saturating_duration_since(session.last_heartbeat);
            let was_expected = !period.is_zero() && !session.closed && !report.aborted;
            if was_expected && gap >= period * 2 {
                session.late_at = Some(now);
            }
            if was_expected && gap >= DEFAULT_PERIOD * GRACE_PERIODS {
                session.delayed_at = Some(now);
            }
            session.overdue_at = None;
            session.lacks_gossip |= session.suspected_since.is_some_and(|since| last >= since + WITHOUT_GOSSIP_AFTER);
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
        if let Some(session) = self.0.get_mut(node)
            && now.saturating_duration_since(session.last_heartbeat) >= overdue_after(DEFAULT_PERIOD)
        {
            session.overdue_at = Some(now);
        }
    }

    /// Returns the addresses of two hosts that both claim to be this node, if a warning is due. This happens when a
    /// host is cloned while it is a member. Cloned managers are not detected, because a manager's address is read from
    /// the store and not from its connection.
    pub fn detect_clone(&mut self, node: &NodeId, now: Instant) -> Option<[String; 2]> {
        let session = self.0.get_mut(node)?;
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
        self.0.get(node)
    }

    /// Moves the nodes' last heartbeats forward by `silence`, at most to now. [`Duration::MAX`] sets them to now. Nodes
    /// that are down are skipped. Otherwise they would appear to have sent a heartbeat, and would be marked ready.
    pub fn extend_deadlines(&mut self, snapshot: &Snapshot, silence: Duration) {
        let now = Instant::now();
        for (id, session) in &mut self.0 {
            if snapshot.node(id).is_some_and(|node| node.status.state != NodeState::Down) {
                session.last_heartbeat = session.last_heartbeat.checked_add(silence).map_or(now, |at| at.min(now));
                (session.aborted, session.overdue_at) = (false, None);
            }
        }
    }

    /// Records since when gossip suspects each node.
    pub fn track_suspects(&mut self, suspects: &BTreeSet<NodeId>, now: Instant) {
        for (id, session) in &mut self.0 {
            session.suspected_since = suspects.contains(id).then(|| session.suspected_since.unwrap_or(now));
            session.lacks_gossip &= session.suspected_since.is_some();
        }
    }

    /// Drops the records of nodes that are no longer members.
    pub fn retain_members(&mut self, snapshot: &Snapshot) {
        self.0.retain(|id, _| snapshot.node(id).is_some());
    }
}

// === impl SessionRecord ===

impl SessionRecord {
    /// Returns whether the node's manager saw its session abort, or still lists it as overdue. A goodbye does not
    /// count: when thousands of daemons restart together, the managers need the long timeouts to accept them again.
    fn is_missed(&self, now: Instant) -> bool {
        !self.closed && (self.aborted || is_within(self.overdue_at, overdue_after(DEFAULT_PERIOD), now))
    }
}

fn is_within(at: Option<Instant>, window: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now.saturating_duration_since(at) < window)
}

// === impl AddressChanges ===

impl AddressChanges {
    fn add(&mut self, from: String, now: Instant) {
        let is_soon = is_within(self.last, CLONE_CHANGE_WINDOW, now);
        self.count = if is_soon { self.count.saturating_add(1) } else { 1 };
        (self.from, self.last) = (from, Some(now));
    }
}

// === impl SwarmConditions ===

impl SwarmConditions {
    /// `was_late` returns whether one of a session's recent heartbeats was late for this `period`.
    fn observe(
        snapshot: &Snapshot,
        inputs: LivenessInputs<'_>,
        period: Duration,
        was_late: impl Fn(&SessionRecord) -> bool,
    ) -> SwarmConditions {
        let (grace, long) = (period * GRACE_PERIODS, period * LONG_GRACE_PERIODS);
        let (mut late, mut sampled, mut suspected, mut is_manager_missing) = (0, 0, 0, false);
        for (id, session) in inputs.sessions.0.iter().filter(|(_, session)| !session.closed) {
            let is_recently_late = was_late(session);
            let silence = inputs.now.saturating_duration_since(session.last_heartbeat);
            late += usize::from(is_recently_late);
            // A manager whose own heartbeat was recently late still counts as missing. It has only just returned, and
            // may not have forwarded all of its agents' heartbeats yet.
            if is_recently_late || (overdue_after(period)..long * 2).contains(&silence) {
                is_manager_missing |= snapshot.node(id).is_some_and(|node| node.manager.is_some());
            }
            if (grace..long).contains(&silence) && gossips(snapshot, id) && !session.lacks_gossip {
                sampled += 1;
                suspected += usize::from(inputs.suspects.contains(id));
            }
        }
        SwarmConditions {
            is_overloaded: late >= MIN_LATE_NODES.max(snapshot.nodes().len() / NODES_PER_LATE_NODE),
            is_manager_missing,
            is_outage_confirmed: sampled >= MIN_OUTAGE_SAMPLE && suspected == sampled && !is_manager_missing,
        }
    }

    /// Returns the conditions for timeouts that count heartbeat intervals, or `None` if too many heartbeats are late
    /// or overdue for such timeouts.
    fn if_punctual(snapshot: &Snapshot, inputs: LivenessInputs<'_>, interval: Duration) -> Option<SwarmConditions> {
        // An agent's attempt to reconnect to a busy manager can take longer than the long timeout.
        let was_late = |s: &SessionRecord| is_within(s.delayed_at, interval * 2 * LONG_GRACE_PERIODS, inputs.now);
        let conditions = SwarmConditions::observe(snapshot, inputs, interval, was_late);
        let MassFailureGuard { unresponsive, ready } = count_unresponsive(snapshot, inputs, interval);
        (!conditions.is_overloaded && unresponsive * 100 <= ready * MAX_LOST_PERCENT).then_some(conditions)
    }
}

// === Gossip membership ===

/// Returns whether a node takes part in gossip.
///
/// Nodes outside gossip are tracked by their sessions alone. Gossip never suspects them, so the longer timeout applies
/// unless they fail together with gossiping nodes.
///
/// The selection needs no stored state. When a node joins or leaves, the result stays the same for most other nodes.
pub fn gossips(snapshot: &Snapshot, node: &NodeId) -> bool {
    let nodes = snapshot.nodes().len();
    if nodes <= MAX_GOSSIP_NODES
        || snapshot.node(node).is_some_and(|n| n.spec.role == Role::Manager || n.manager.is_some())
    {
        return true;
    }
    let id = node.as_str();
    let digits = id.chars().skip(id.len().saturating_sub(RANK_CHARS)).map(|c| u64::from(c.to_digit(36).unwrap_or(0)));
    let rank = digits.fold(0, |rank, digit| rank * 36 + digit);
    rank.saturating_mul(nodes as u64) < RANKS * MAX_GOSSIP_NODES as u64
}

// === Failure detection ===

/// Returns the interval between a node's heartbeats. Managers up to 0.2.0 request [`heartbeat_period`] instead.
pub(crate) fn heartbeat_interval(snapshot: &Snapshot) -> Duration {
    // A zero interval would make every loop spin. The API rejects it, but an old store may contain it.
    snapshot.cluster().map_or(DEFAULT_PERIOD, |c| c.spec.heartbeat_period).max(Duration::from_millis(10))
}

/// Returns the unit of the timeouts. It is longer than [`heartbeat_interval`] only in a large swarm with the default
/// setting.
pub(crate) fn heartbeat_period(snapshot: &Snapshot) -> Duration {
    match heartbeat_interval(snapshot) {
        DEFAULT_PERIOD => DEFAULT_PERIOD * size_factor(snapshot),
        configured => configured,
    }
}

/// Returns the factor by which the swarm's size lengthens the default timeouts.
fn size_factor(snapshot: &Snapshot) -> u32 {
    (snapshot.nodes().len() / NODES_PER_PERIOD).max(1) as u32
}

/// Returns how long a worker whose daemon has died may take to reconnect. This is enough for systemd to restart it.
fn restart_timeout(period: Duration) -> Duration {
    period * 7 / 4
}

/// Returns whether the node's daemon can restart within [`restart_timeout`]. A manager cannot, because it takes longer
/// to start. A worker is also too slow if it runs the release that added networks. That release's systemd unit waits a
/// second before restarting. Older releases need no check: they send no fast gossip heartbeats, so they are never
/// detected as crashed.
fn restarts_quickly(node: &Node) -> bool {
    node.manager.is_none() && (node.supports(Feature::QuickRestarts) || !node.supports(Feature::Networks))
}

/// Returns whether gossip suspects the node, and does reach it while it is healthy.
fn is_suspected(node: &NodeId, inputs: LivenessInputs<'_>) -> bool {
    inputs.suspects.contains(node) && inputs.sessions.get(node).is_none_or(|session| !session.lacks_gossip)
}

/// Returns whether the node's daemon has died. Both of these conditions must hold:
///
/// - The session was aborted. This rules out a pause or a partition, because neither closes the connection.
/// - The node takes part in gossip, and its fast heartbeats have stopped. This rules out an agent that is only
///   switching managers.
fn has_crashed(snapshot: &Snapshot, node: &NodeId, inputs: LivenessInputs<'_>) -> bool {
    inputs.unresponsive.contains(node)
        && inputs.sessions.get(node).is_some_and(|s| s.aborted)
        && gossips(snapshot, node)
}

/// Returns the time without a heartbeat after which a node is overdue. Overdue nodes count toward a mass failure.
///
/// Nodes that fail together reach their timeouts up to one heartbeat period apart. All of them must be overdue before
/// the first one times out, so this time must be at least one period shorter than the grace period. Subtracting 1.25
/// periods leaves a margin, and the result is still longer than the interval between a healthy node's reports.
pub(crate) fn overdue_after(period: Duration) -> Duration {
    period * GRACE_PERIODS - period * 5 / 4
}

/// Evaluates the liveness of every node.
pub fn evaluate_liveness(snapshot: &Snapshot, inputs: LivenessInputs<'_>) -> LivenessDecision {
    let (interval, period) = (heartbeat_interval(snapshot), heartbeat_period(snapshot));
    let guard = mass_failure_guard(snapshot, inputs, period);
    let was_late = |session: &SessionRecord| is_within(session.late_at, period * LONG_GRACE_PERIODS, inputs.now);
    let conditions = SwarmConditions::observe(snapshot, inputs, period, was_late);
    let mut decision = LivenessDecision {
        transaction: Transaction::new(inputs.wall),
        wake_at: None,
        mass_failure_guard: guard,
        is_overloaded: conditions.is_overloaded,
    };
    let waits_longest = guard.is_some() || conditions.is_overloaded;
    // A new leader has no earlier heartbeats to compare with, so it cannot tell whether the managers are busy.
    let may_count_intervals = interval < period
        && inputs.now.saturating_duration_since(inputs.leader_since) >= period * GRACE_PERIODS
        && inputs.sessions.0.values().any(|session| session.is_missed(inputs.now));
    let punctual = if may_count_intervals { SwarmConditions::if_punctual(snapshot, inputs, interval) } else { None };
    let decide = |node: &Node| {
        let is_missed = || inputs.sessions.get(&node.id).is_some_and(|session| session.is_missed(inputs.now));
        let (conditions, unit) = punctual.filter(|_| is_missed()).map_or((conditions, period), |c| (c, interval));
        match evaluate_node(snapshot, node, inputs, conditions, unit) {
            NodeDecision::Down { silence, .. } if waits_longest && silence < period * MASS_FAILURE_PERIODS => {
                NodeDecision::Wait(Some(inputs.now + (period * MASS_FAILURE_PERIODS - silence)))
            }
            node_decision => node_decision,
        }
    };
    let mut decisions: Vec<(&Arc<Node>, NodeDecision)> = snapshot.nodes().map(|node| (node, decide(node))).collect();
    wait_for_group(&mut decisions, inputs, interval);
    for (node, node_decision) in decisions {
        if let Some(at) = apply_decision(&mut decision.transaction, node, node_decision, inputs) {
            decision.wake_at = Some(decision.wake_at.map_or(at, |w| w.min(at)));
        }
        if decision.transaction.changes.len() >= MAX_CHANGES {
            decision.wake_at = Some(inputs.now);
            break;
        }
    }
    decision
}

/// Postpones marking nodes down until those that failed with them have timed out too, for at most 1.25 intervals.
///
/// Their last heartbeats are up to one interval apart. If they were marked down one after another, the scheduler would
/// move tasks from the first ones to the last ones, and each of its plans would conflict with the next node change.
fn wait_for_group(decisions: &mut [(&Arc<Node>, NodeDecision)], inputs: LivenessInputs<'_>, interval: Duration) {
    let overdue_by = |(_, decision): &(&Arc<Node>, NodeDecision)| match decision {
        NodeDecision::Down { silence, timeout, .. } => Some(silence.saturating_sub(*timeout)),
        _ => None,
    };
    let Some(longest) = decisions.iter().filter_map(overdue_by).max() else { return };
    let deadline = inputs.now + (interval * 5 / 4).saturating_sub(longest);
    let follows = |(node, decision): &&(&Arc<Node>, NodeDecision)| {
        matches!(decision, NodeDecision::Wait(Some(at)) if *at < deadline)
            && time_since_heartbeat(&node.id, inputs).0 >= overdue_after(interval)
    };
    let (due, following) = (decisions.iter().filter_map(overdue_by).count(), decisions.iter().filter(follows).count());
    if following == 0 || due + following < MIN_GROUP_NODES {
        return;
    }
    for (_, decision) in decisions {
        if matches!(decision, NodeDecision::Down { .. }) {
            *decision = NodeDecision::Wait(Some(deadline));
        }
    }
}

/// Returns the time since the node's last heartbeat, and whether this leader has received any heartbeat from the node.
/// If not, the time counts from when this manager became the leader.
fn time_since_heartbeat(node: &NodeId, inputs: LivenessInputs<'_>) -> (Duration, bool) {
    let session = inputs.sessions.get(node);
    let last = session.map_or(inputs.leader_since, |s| s.last_heartbeat);
    (inputs.now.saturating_duration_since(last), session.is_some())
}

fn evaluate_node(
    snapshot: &Snapshot,
    node: &Node,
    inputs: LivenessInputs<'_>,
    conditions: SwarmConditions,
    period: Duration,
) -> NodeDecision {
    let (silence, has_heartbeat) = time_since_heartbeat(&node.id, inputs);
    let (closed, aborted) = inputs.sessions.get(&node.id).map_or((false, false), |s| (s.closed, s.aborted));
    let at = |bound: Duration| NodeDecision::Wait(Some(inputs.now + bound.saturating_sub(silence)));
    let is_down = node.status.state == NodeState::Down;
    if inputs.injected_bugs.shorten_timeout.is_on() && has_heartbeat && !is_down && silence >= period / 2 {
        return NodeDecision::Down { silence, timeout: silence, reason: "heartbeat failure" };
    }
    // A node may have been marked down after a timeout in intervals. Its old heartbeat must not make it ready again.
    let max_silence = GRACE_PERIODS * if is_down { heartbeat_interval(snapshot) } else { period };
    if has_heartbeat && !closed && !aborted && silence < max_silence {
        let is_up_to_date = node.status.state == NodeState::Ready && is_description_stored(node, inputs);
        return if is_up_to_date { at(period * GRACE_PERIODS) } else { NodeDecision::Ready };
    }
    if is_down || inputs.injected_bugs.count_down_as_ready.is_on() {
        return NodeDecision::Wait(None);
    }
    if closed && node.status.state == NodeState::Ready {
        return NodeDecision::Disconnected;
    }
    if !has_heartbeat && node.status.state == NodeState::Unknown {
        let (created, wall) = (node.meta.created_at, inputs.wall);
        // A clock that was ahead may have recorded a creation time in the future. Use the absolute difference as the
        // age, so that such a node still times out.
        let age = wall.since(created).max(created.since(wall));
        let remaining = (FIRST_SESSION_TIMEOUT * size_factor(snapshot)).saturating_sub(age.min(silence));
        return if remaining.is_zero() {
            // The node has no tasks, so it need not wait for a group.
            let reason = "heartbeat failure for node in \"unknown\" state";
            NodeDecision::Down { silence, timeout: Duration::ZERO, reason }
        } else {
            NodeDecision::Wait(Some(inputs.now + remaining))
        };
    }
    // If this leader has not heard from the node yet, double the timeouts. After a leader change, the node may need
    // time to find a manager again.
    let (grace, long, reason) = if has_heartbeat {
        (GRACE_PERIODS, LONG_GRACE_PERIODS, "heartbeat failure")
    } else {
        (LONG_GRACE_PERIODS, 2 * LONG_GRACE_PERIODS, "heartbeat failure for node in \"unknown\" state")
    };
    // Until it has had time to hear from all nodes, a new leader cannot distinguish one failure from a mass failure.
    let time_as_leader = inputs.now.saturating_duration_since(inputs.leader_since);
    if time_as_leader < period * GRACE_PERIODS {
        return NodeDecision::Wait(Some(inputs.leader_since + period * GRACE_PERIODS));
    }
    let timeout = if closed {
        // A node that stopped gracefully has left gossip but may return soon, so ignore gossip and use the long
        // timeout.
        period * long
    } else if has_crashed(snapshot, &node.id, inputs) && restarts_quickly(node) {
        restart_timeout(period)
    } else if is_suspected(&node.id, inputs) || conditions.is_outage_confirmed && !gossips(snapshot, &node.id) {
        period * grace
    } else if conditions.is_manager_missing && node.manager.is_none() {
        period * 2 * LONG_GRACE_PERIODS
    } else {
        period * long
    };
    if silence >= timeout { NodeDecision::Down { silence, timeout, reason } } else { at(timeout) }
}

/// Returns whether the store already has the session's address and description.
fn is_description_stored(node: &Node, inputs: LivenessInputs<'_>) -> bool {
    inputs.sessions.get(&node.id).is_none_or(|session| {
        (session.addr.is_empty() || session.addr == node.status.addr)
            && merged_description(node, session).is_none_or(|reported| node.description.as_ref() == Some(&*reported))
    })
}

/// Returns the description to store for the node, or `None` if the session has not reported one.
///
/// A session that started before Docker Engine responded has no engine information. In that case, the stored values are
/// kept. Without them, the node would appear to have no CPUs and lose its tasks.
fn merged_description<'a>(node: &Node, session: &'a SessionRecord) -> Option<Cow<'a, NodeDescription>> {
    let reported = session.description.as_ref()?;
    let has_engine = |of: &NodeDescription| !of.engine.version.is_empty();
    let Some(known) = node.description.as_ref().filter(|known| has_engine(known) && !has_engine(reported)) else {
        return Some(Cow::Borrowed(reported));
    };
    let hostname = if reported.hostname.is_empty() { &known.hostname } else { &reported.hostname };
    Some(Cow::Owned(NodeDescription {
        hostname: hostname.clone(),
        platform: known.platform.clone(),
        resources: known.resources,
        generic: known.generic.clone(),
        engine: known.engine.clone(),
        ..reported.clone()
    }))
}

fn apply_decision(
    tx: &mut Transaction,
    node: &Arc<Node>,
    node_decision: NodeDecision,
    inputs: LivenessInputs<'_>,
) -> Option<Instant> {
    let (state, message) = match node_decision {
        NodeDecision::Wait(at) => return at,
        NodeDecision::Ready => (NodeState::Ready, ""),
        NodeDecision::Disconnected => (NodeState::Disconnected, "the node's daemon stopped; its tasks keep running"),
        NodeDecision::Down { reason, .. } => (NodeState::Down, reason),
    };
    let mut node = Node::clone(node);
    if node.status.state != state {
        node.status.since = inputs.wall;
        if state == NodeState::Ready {
            node.status.takes_tasks_since = inputs.wall;
        }
    }
    node.status.state = state;
    node.status.message = message.to_owned();
    if let Some(session) = inputs.sessions.get(&node.id) {
        if !session.addr.is_empty() {
            node.status.addr.clone_from(&session.addr);
        }
        if let Some(reported) = merged_description(&node, session) {
            node.description = Some(reported.into_owned());
        }
    }
    tx.update(node);
    None
}

/// Returns the mass-failure guard if more than half of the ready nodes are unresponsive.
///
/// The guard counts a node well before its timeout: once its heartbeat is overdue or its daemon has crashed. Otherwise,
/// nodes that fail together would be marked down one at a time, and the count would never exceed half.
///
/// A new leader immediately counts every node that it has not heard from as unresponsive. The first reports take up to
/// a period to arrive, and until then the leader cannot tell which nodes have failed.
fn mass_failure_guard(snapshot: &Snapshot, inputs: LivenessInputs<'_>, period: Duration) -> Option<MassFailureGuard> {
    if inputs.injected_bugs.disable_mass_failure_guard.is_on() {
        return None;
    }
    Some(count_unresponsive(snapshot, inputs, period)).filter(|count| count.unresponsive * 2 > count.ready)
}

fn count_unresponsive(snapshot: &Snapshot, inputs: LivenessInputs<'_>, period: Duration) -> MassFailureGuard {
    let ready = || snapshot.nodes().filter(|n| n.status.state == NodeState::Ready);
    let unresponsive = ready()
        .filter(|n| {
            let (silence, has_heartbeat) = time_since_heartbeat(&n.id, inputs);
            let closed = inputs.sessions.get(&n.id).is_some_and(|s| s.closed);
            !closed && (!has_heartbeat || silence >= overdue_after(period) || has_crashed(snapshot, &n.id, inputs))
        })
        .count();
    MassFailureGuard { unresponsive, ready: ready().count() }
}
