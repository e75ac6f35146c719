//! Who is ready and who is down: the leader's verdict, as a pure function.

use crate::{DispatcherBugs, FIRST_SESSION_TIMEOUT, GRACE_PERIODS, LONG_GRACE_PERIODS, MASS_FAILURE_PERIODS};
use model::{Node, NodeDescription, NodeId, NodeState, Role, Timestamp};
use rpc::proto::cluster::SessionReport;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Transaction};
use tokio::time::Instant;

/// Node changes in one verdict; the rest follow in the next, at once.
const MAX_CHANGES: usize = 500;
/// What a cluster without a cluster object would have; never used once there is one.
const DEFAULT_PERIOD: Duration = Duration::from_secs(1);

/// A node whose address changes so often, each time soon after the last, is two machines. One that moves changes it
/// once, and perhaps back and forth while a report of its last session is late.
const CLONE_ADDRESS_CHANGES: u32 = 6;
/// Two machines with one node's certificate end each other's sessions every few seconds, or are with two managers.
const CLONE_CHANGE_WINDOW: Duration = Duration::from_secs(30);
/// How often people are told of it.
const CLONE_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Up to so many nodes all gossip; of more, about as many do, managers always. Each message names every node that its sender knows,
/// one that was started again twice for a while, and has room for twice as many.
pub const MAX_GOSSIP_NODES: usize = 400;
/// Characters at the end of a node's id that say where it stands among all, and what they count to: ids are random, in base 36.
const RANK_CHARS: usize = 8;
const RANKS: u64 = 36_u64.pow(RANK_CHARS as u32);

/// What the leader has heard of the sessions of all nodes since it leads. In memory only: a new leader hears of them anew.
#[derive(Debug, Clone, Default)]
pub struct SessionRecords(BTreeMap<NodeId, SessionRecord>);

/// What the leader has heard of one node's session.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionRecord {
    /// Its last heartbeat.
    pub last_heartbeat: Instant,
    /// It said goodbye after that.
    pub closed: bool,
    /// The address it came from.
    pub addr: String,
    /// What the node says of itself, if it was told to this leader.
    pub description: Option<NodeDescription>,
    /// What its manager calls that description.
    pub description_digest: u64,
    address_changes: AddressChanges,
}

/// How the address changes that a node comes from.
#[derive(Debug, Clone, PartialEq, Default)]
struct AddressChanges {
    /// The address before the present one.
    from: String,
    /// So many changes, each soon after the one before.
    count: u32,
    last: Option<Instant>,
    warned_at: Option<Instant>,
}

/// What a verdict rests on beside the store.
#[derive(Debug, Clone, Copy)]
pub struct LivenessInputs<'a> {
    /// The sessions.
    pub sessions: &'a SessionRecords,
    /// Nodes that gossip's failure detector suspects.
    pub suspects: &'a BTreeSet<NodeId>,
    /// Since when this manager leads.
    pub leader_since: Instant,
    /// Now.
    pub now: Instant,
    /// Now, by the wall clock.
    pub wall: Timestamp,
    /// Deliberate bugs.
    pub injected_bugs: DispatcherBugs,
}

/// A verdict.
#[derive(Debug)]
pub struct LivenessDecision {
    /// What changes; empty when nothing does.
    pub transaction: Transaction,
    /// When to judge again if nothing is heard before.
    pub wake_at: Option<Instant>,
    /// Set while the brake holds.
    pub mass_failure_guard: Option<MassFailureGuard>,
}

/// So many nodes fell silent at once that it is more likely the leader that is cut off: nobody is put down for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MassFailureGuard {
    /// Ready nodes that are silent.
    pub unresponsive: usize,
    /// Ready nodes in all.
    pub ready: usize,
}

/// What is to be done about one node.
enum NodeDecision {
    /// Nothing, until then.
    Wait(Option<Instant>),
    /// Its session is good.
    Ready,
    /// It said goodbye.
    Disconnected,
    /// It is gone since `silence`, for this reason.
    Down { silence: Duration, reason: &'static str },
}

// === impl SessionRecords ===

impl SessionRecords {
    /// Notes what a manager reports at `now`. Reports may come late and out of order: the last heartbeat wins. False when the
    /// session's description is to be told again: it was not taken for that reason, or an earlier session's was taken since.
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
            addr: report.addr.clone(),
            description: None,
            description_digest: 0,
            address_changes: AddressChanges::default(),
        });
        if last >= session.last_heartbeat {
            session.last_heartbeat = last;
            session.closed = report.closed;
            if !report.addr.is_empty() && report.addr != session.addr {
                let from = std::mem::replace(&mut session.addr, report.addr.clone());
                session.address_changes.add(from, now);
            }
            // One that cannot be read is not asked for again.
            if description.is_some() || !report.description.is_empty() {
                session.description_digest = report.description_mark;
            }
            if description.is_some() {
                session.description = description;
            }
            // A manager of an earlier release marks nothing.
            return report.description_mark == 0 || report.description_mark == session.description_digest;
        }
        description.is_none()
    }

    /// The addresses of two machines that both say they are this node, when it is time to tell people of them: one is a
    /// copy of the other, made while it was a member. Copies of managers are not found, as the state says their
    /// address.
    pub fn detect_clone(&mut self, node: &NodeId, now: Instant) -> Option<[String; 2]> {
        let session = self.0.get_mut(node)?;
        let within = |at: Option<Instant>, time| at.is_some_and(|at| now.saturating_duration_since(at) < time);
        let is_cloned = session.address_changes.count >= CLONE_ADDRESS_CHANGES
            && within(session.address_changes.last, CLONE_CHANGE_WINDOW);
        if !is_cloned || within(session.address_changes.warned_at, CLONE_WARNING_INTERVAL) {
            return None;
        }
        session.address_changes.warned_at = Some(now);
        Some([session.address_changes.from.clone(), session.addr.clone()])
    }

    /// What was heard of one node.
    pub fn get(&self, node: &NodeId) -> Option<&SessionRecord> {
        self.0.get(node)
    }

    /// Takes so much off everybody's silence; [`Duration::MAX`] takes all of it.
    pub fn extend_deadlines(&mut self, silence: Duration) {
        let now = Instant::now();
        self.0.values_mut().for_each(|session| {
            session.last_heartbeat = session.last_heartbeat.checked_add(silence).map_or(now, |at| at.min(now))
        });
    }

    /// Forgets the nodes that are no members any more.
    pub fn retain_members(&mut self, snapshot: &Snapshot) {
        self.0.retain(|id, _| snapshot.node(id).is_some());
    }
}

// === impl AddressChanges ===

impl AddressChanges {
    fn add(&mut self, from: String, now: Instant) {
        let is_soon = self.last.is_some_and(|at| now.saturating_duration_since(at) < CLONE_CHANGE_WINDOW);
        self.count = if is_soon { self.count.saturating_add(1) } else { 1 };
        (self.from, self.last) = (from, Some(now));
    }
}

// === who gossips ===

/// Whether a node takes part in gossip. The others live by their sessions alone: nobody suspects them, so that their silence has to
/// last for the longer bound. As nodes come and go few change sides, and nobody has to remember which.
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

// === the verdict ===

/// Judges every node.
pub fn evaluate_liveness(snapshot: &Snapshot, inputs: LivenessInputs<'_>) -> LivenessDecision {
    let period = snapshot.cluster().map_or(DEFAULT_PERIOD, |c| c.spec.heartbeat_period);
    let guard = mass_failure_guard(snapshot, inputs, period);
    let mut decision =
        LivenessDecision { transaction: Transaction::new(inputs.wall), wake_at: None, mass_failure_guard: guard };
    for node in snapshot.nodes() {
        let node_decision = match evaluate_node(node, inputs, period) {
            // `Down` under the brake waits for the longest bound.
            NodeDecision::Down { silence, .. } if guard.is_some() && silence < period * MASS_FAILURE_PERIODS => {
                NodeDecision::Wait(Some(inputs.now + (period * MASS_FAILURE_PERIODS - silence)))
            }
            node_decision => node_decision,
        };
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

/// How long the leader has not heard of a node, and whether it has at all. A node that it has not heard of counts from when
/// the leader began to lead.
fn time_since_heartbeat(node: &NodeId, inputs: LivenessInputs<'_>) -> (Duration, bool) {
    let session = inputs.sessions.get(node);
    let last = session.map_or(inputs.leader_since, |s| s.last_heartbeat);
    (inputs.now.saturating_duration_since(last), session.is_some())
}

fn evaluate_node(node: &Node, inputs: LivenessInputs<'_>, period: Duration) -> NodeDecision {
    let (silence, has_heartbeat) = time_since_heartbeat(&node.id, inputs);
    let closed = inputs.sessions.get(&node.id).is_some_and(|s| s.closed);
    let at = |bound: Duration| NodeDecision::Wait(Some(inputs.now + bound.saturating_sub(silence)));
    if has_heartbeat && !closed && silence < period * GRACE_PERIODS {
        let is_up_to_date = node.status.state == NodeState::Ready && is_description_stored(node, inputs);
        return if is_up_to_date { at(period * GRACE_PERIODS) } else { NodeDecision::Ready };
    }
    if node.status.state == NodeState::Down || inputs.injected_bugs.count_down_as_ready.is_on() {
        return NodeDecision::Wait(None);
    }
    if closed && node.status.state == NodeState::Ready {
        return NodeDecision::Disconnected;
    }
    if !has_heartbeat && node.status.state == NodeState::Unknown {
        let (created, wall) = (node.meta.created_at, inputs.wall);
        // A clock that was ahead has noted a time that is still to come: one that is far off is as good as long ago.
        let age = wall.since(created).max(created.since(wall));
        let remaining = FIRST_SESSION_TIMEOUT.saturating_sub(age.min(silence));
        return if remaining.is_zero() {
            NodeDecision::Down { silence, reason: "heartbeat failure for node in \"unknown\" state" }
        } else {
            NodeDecision::Wait(Some(inputs.now + remaining))
        };
    }
    // A new leader gives everybody time to find a manager again, twice what it gives a node that it knows.
    let (grace, long, reason) = if has_heartbeat {
        (GRACE_PERIODS, LONG_GRACE_PERIODS, "heartbeat failure")
    } else {
        (LONG_GRACE_PERIODS, 2 * LONG_GRACE_PERIODS, "heartbeat failure for node in \"unknown\" state")
    };
    // Before it has had the time to hear of everybody, a new leader cannot tell one that is gone from many.
    let time_as_leader = inputs.now.saturating_duration_since(inputs.leader_since);
    if time_as_leader < period * GRACE_PERIODS {
        return NodeDecision::Wait(Some(inputs.leader_since + period * GRACE_PERIODS));
    }
    // Who said goodbye may be back soon, and no longer gossips: its silence alone must tell.
    let suspected = inputs.suspects.contains(&node.id) && !closed;
    if silence >= period * long || suspected && silence >= period * grace {
        NodeDecision::Down { silence, reason }
    } else if suspected {
        at(period * grace)
    } else {
        at(period * long)
    }
}

/// True when the store has what the session says of the node.
fn is_description_stored(node: &Node, inputs: LivenessInputs<'_>) -> bool {
    inputs.sessions.get(&node.id).is_none_or(|session| {
        (session.addr.is_empty() || session.addr == node.status.addr)
            && merged_description(node, session).is_none_or(|reported| node.description.as_ref() == Some(&*reported))
    })
}

/// What is to be known of the node by its session's word; `None` when that was not told. A session that began before
/// the engine answered knows nothing of it: what was known stays, or tasks would have to leave a node without CPUs.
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
        NodeDecision::Disconnected => (NodeState::Disconnected, "the node has stopped; its tasks go on"),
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

/// Nodes that fall silent together are noticed up to a heartbeat period apart, and each is found out alone. So the brake
/// counts a node as silent before it lapses: by more than a period and the way of a report, less than the grace. A node
/// that a new leader has not heard of counts from the first moment: it hears of the others within a period, and until it
/// does, it cannot tell who is gone.
fn mass_failure_guard(snapshot: &Snapshot, inputs: LivenessInputs<'_>, period: Duration) -> Option<MassFailureGuard> {
    if inputs.injected_bugs.disable_mass_failure_guard.is_on() {
        return None;
    }
    let ready = || snapshot.nodes().filter(|n| n.status.state == NodeState::Ready);
    let unresponsive = ready()
        .filter(|n| {
            let (silence, has_heartbeat) = time_since_heartbeat(&n.id, inputs);
            let closed = inputs.sessions.get(&n.id).is_some_and(|s| s.closed);
            !closed && (!has_heartbeat || silence + period * 5 / 4 >= period * GRACE_PERIODS)
        })
        .count();
    let ready = ready().count();
    (unresponsive * 2 > ready).then_some(MassFailureGuard { unresponsive, ready })
}
