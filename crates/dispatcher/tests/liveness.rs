//! Tests of failure detection, in which the leader decides which nodes to mark as down.
//!
//! The leader combines two signals: the heartbeats of each node's session, and the set of nodes that the gossip
//! protocol suspects of having failed. The mass-failure guard delays the decision while most nodes are unresponsive.
//! An agent that stops gracefully ends its session with a goodbye message.

use crate::common::{cluster, id, node};
use model::{BugSwitch, EngineDescription, Node, NodeDescription, NodeId, NodeState, NodeTls, Role, Timestamp};
use rpc::proto::cluster::SessionReport;
use seams::{Rand, RandExt as _};
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::time::Duration;
use store::{Change, Object, Snapshot, Store, Transaction};
use swarmlite_dispatcher::{
    DispatcherBugs, LivenessInputs, MAX_GOSSIP_NODES, MassFailureGuard, SessionRecords, evaluate_liveness, gossips,
};
use tokio::time::Instant;

/// One node's situation: its state, the time since its last heartbeat (`None`: never), whether it disconnected
/// gracefully, and whether gossip suspects it.
#[derive(Clone, Copy)]
struct Case {
    state: NodeState,
    silent_ms: Option<u64>,
    closed: bool,
    suspect: bool,
}

fn snapshot(cases: &[Case], created_at: Timestamp) -> Snapshot {
    let store = Store::new();
    let mut tx = Transaction::new(created_at);
    tx.create(cluster());
    for (n, case) in cases.iter().enumerate() {
        tx.create(node(n as u64 + 1, case.state));
    }
    store.apply(1, &tx).expect("the initial state commits");
    store.snapshot()
}

/// Runs one failure detection pass. Returns the (node number, new state) pairs that it writes, the mass-failure guard,
/// and the delay until the next check.
fn evaluate(
    cases: &[Case],
    led_for: Duration,
    injected_bugs: DispatcherBugs,
) -> (Vec<(u64, NodeState)>, Option<MassFailureGuard>, Option<Duration>) {
    let snapshot = snapshot(cases, Timestamp(0));
    let leader_since = Instant::now();
    let now = leader_since + led_for;
    let mut sessions = SessionRecords::default();
    let mut suspects = BTreeSet::new();
    for (n, case) in (1..).zip(cases) {
        if case.suspect {
            suspects.insert(id::<NodeId>(n));
        }
        if let Some(silent_ms) = case.silent_ms {
            let report = SessionReport {
                node_id: id::<NodeId>(n).to_string(),
                silent_ms,
                closed: case.closed,
                ..Default::default()
            };
            sessions.record(&id(n), &report, None, now);
        }
    }
    let wall = Timestamp::from_unix(Duration::from_secs(60));
    let decision = evaluate_liveness(
        &snapshot,
        LivenessInputs {
            sessions: &sessions,
            suspects: &suspects,
            unresponsive: &suspects,
            leader_since,
            now,
            wall,
            injected_bugs,
        },
    );
    let written = decision.transaction.changes.iter().map(|change| match change {
        Change::Put(Object::Node(n)) => (n.id.as_str().parse().expect("digits"), n.status.state),
        other => panic!("unexpected {other:?}"),
    });
    (written.collect(), decision.mass_failure_guard, decision.wake_at.map(|at| at - now))
}

const fn case(state: NodeState, silent_ms: Option<u64>, closed: bool, suspect: bool) -> Case {
    Case { state, silent_ms, closed, suspect }
}

const GOOD: Case = case(NodeState::Ready, Some(200), false, false);

#[tokio::test(start_paused = true)]
async fn cloned_node_warning_is_rate_limited() {
    let (started_at, second) = (Instant::now(), Duration::from_secs(1));
    let warnings = |addresses: &[&str], seconds: u32| {
        let mut sessions = SessionRecords::default();
        let reports = (0..seconds).zip(addresses.iter().cycle()).filter_map(|(n, addr)| {
            let (now, addr) = (started_at + second * n, (*addr).to_owned());
            sessions.record(&id(1), &SessionReport { addr, ..SessionReport::default() }, None, now);
            sessions.detect_clone(&id(1), now)
        });
        reports.collect::<Vec<_>>()
    };
    let cloned = warnings(&["10.0.0.1", "10.0.0.2"], 1500);
    assert_eq!(cloned.len(), 3, "every ten minutes");
    assert!(cloned.iter().all(|both| both.contains(&"10.0.0.1".into()) && both.contains(&"10.0.0.2".into())));
    let left = [["10.0.0.1", "10.0.0.2"].repeat(10), vec!["10.0.0.1"; 1500]].concat();
    assert_eq!(warnings(&left, 1500).len(), 1, "the clone has left");
    assert!(warnings(&["10.0.0.1"], 1500).is_empty(), "a node that keeps restarting is not a clone");
    let moved = [vec!["10.0.0.1", "10.0.0.2", "10.0.0.1"], vec!["10.0.0.2"; 100]].concat();
    assert!(warnings(&moved, 100).is_empty(), "a late report from the old address is not a clone");
}

// Promise: node-down
#[tokio::test(start_paused = true)]
async fn single_node_state_transitions() {
    use NodeState::{Disconnected, Down, Ready, Unknown};
    let s = Duration::from_secs;
    // (name, situation, seconds as leader, state written, delay until the next check)
    let table = [
        ("a session makes it ready", case(Unknown, Some(0), false, false), 10, Some(Ready), None),
        ("a session brings it back", case(Down, Some(900), false, false), 10, Some(Ready), None),
        ("suspicion alone changes nothing", case(Ready, Some(1000), false, true), 10, None, Some(s(2))),
        (
            "a short silence changes nothing",
            case(Ready, Some(2500), false, false),
            10,
            None,
            Some(Duration::from_millis(500)),
        ),
        ("silent and suspected", case(Ready, Some(3000), false, true), 10, Some(Down), None),
        ("silent but still gossiping", case(Ready, Some(3000), false, false), 10, None, Some(s(3))),
        ("silent for long", case(Ready, Some(6000), false, false), 10, Some(Down), None),
        ("down stays down", case(Down, Some(6000), false, true), 10, None, None),
        ("goodbye", case(Ready, Some(0), true, false), 10, Some(Disconnected), None),
        ("goodbye is not yet down", case(Disconnected, Some(4000), true, true), 10, None, Some(s(2))),
        ("goodbye without return", case(Disconnected, Some(6000), true, true), 10, Some(Down), None),
        ("back after goodbye", case(Disconnected, Some(0), false, false), 10, Some(Ready), None),
        ("new leader, no heartbeat yet", case(Ready, None, false, false), 3, None, Some(s(9))),
        ("new leader, session expired", case(Ready, Some(7000), false, true), 2, None, Some(s(1))),
        ("new leader, suspected", case(Ready, None, false, true), 1, None, Some(s(2))),
        ("new leader, suspected, later", case(Ready, None, false, true), 4, None, Some(s(2))),
        ("new leader, suspected for long", case(Ready, None, false, true), 6, Some(Down), None),
        ("new leader, no heartbeat for 12 s", case(Ready, None, false, false), 12, Some(Down), None),
        ("never had a session", case(Unknown, None, false, false), 20, None, Some(s(10))),
        ("no session for 30 s", case(Unknown, None, false, false), 30, Some(Down), None),
    ];
    for (name, case, led_for, expected, wake) in table {
        let (written, guard, wake_at) = evaluate(&[GOOD, GOOD, case], s(led_for), DispatcherBugs::default());
        assert_eq!(written, expected.map(|state| (3, state)).into_iter().collect::<Vec<_>>(), "{name}");
        assert_eq!(guard, None, "{name}");
        // The healthy nodes are checked again when their sessions would expire. The timeout is 3 s, and their last
        // heartbeat was 200 ms ago.
        let good = Duration::from_millis(2800);
        assert_eq!(wake_at, Some(wake.map_or(good, |w| w.min(good))), "{name}");
    }
}

// Promise: node-down
#[tokio::test(start_paused = true)]
async fn node_without_session_goes_down_despite_skew() {
    let s = Duration::from_secs;
    let (leader_since, wall) = (Instant::now(), Timestamp::from_unix(s(100_000)));
    let now = leader_since + s(3600);
    let (sessions, suspects) = (SessionRecords::default(), BTreeSet::new());
    // (creation time, remaining wait)
    for (created_at, waits) in [
        (wall, Some(s(30))),
        (Timestamp::from_unix(s(99_980)), Some(s(10))),
        (Timestamp::from_unix(s(99_970)), None),
        (wall.plus(s(5)), Some(s(25))),
        (wall.plus(s(3600)), None),
    ] {
        let snapshot = snapshot(&[case(NodeState::Unknown, None, false, false)], created_at);
        let injected_bugs = DispatcherBugs::default();
        let inputs = LivenessInputs {
            sessions: &sessions,
            suspects: &suspects,
            unresponsive: &suspects,
            leader_since,
            now,
            wall,
            injected_bugs,
        };
        let decision = evaluate_liveness(&snapshot, inputs);
        let waited = decision.wake_at.map(|at| at - now);
        assert_eq!((waited, decision.transaction.is_empty()), (waits, waits.is_some()), "{created_at:?}");
    }
}

// Promise: brake
#[tokio::test(start_paused = true)]
async fn guard_holds_while_majority_is_unresponsive() {
    let led = Duration::from_secs(60);
    let gone = |silent| case(NodeState::Ready, Some(silent), false, true);
    // Three of five nodes fail. When the first node's session expires, the other two sessions are close to expiring.
    let (written, guard, _) =
        evaluate(&[GOOD, GOOD, gone(3000), gone(2400), gone(2001)], led, DispatcherBugs::default());
    assert_eq!((written, guard), (vec![], Some(MassFailureGuard { unresponsive: 3, ready: 5 })));
    // Two failures among five nodes do not activate the guard.
    let (written, guard, _) = evaluate(&[GOOD, GOOD, GOOD, gone(3000), gone(2400)], led, DispatcherBugs::default());
    assert_eq!((written, guard), (vec![(4, NodeState::Down)], None));
    // The guard stays inactive if exactly half of the nodes fail. Otherwise, it would delay marking the worker of a
    // two-node swarm as down.
    let (written, guard, _) = evaluate(&[GOOD, gone(3000)], led, DispatcherBugs::default());
    assert_eq!((written, guard), (vec![(2, NodeState::Down)], None));
    // Nodes that never return are marked down despite the guard, after 30 s. The next check is scheduled for that time.
    let (written, guard, wake) = evaluate(&[GOOD, gone(29_000), gone(29_000)], led, DispatcherBugs::default());
    assert_eq!((written, guard.is_some(), wake), (vec![], true, Some(Duration::from_secs(1))));
    let (written, ..) = evaluate(&[GOOD, gone(30_000), gone(30_000)], led, DispatcherBugs::default());
    assert_eq!(written, vec![(2, NodeState::Down), (3, NodeState::Down)]);
    // A new leader has received no heartbeat from two nodes. The guard counts them as unresponsive long before they
    // would be marked down.
    let unheard = case(NodeState::Ready, None, false, true);
    let after = Duration::from_secs(3);
    let (written, guard, _) = evaluate(&[GOOD, GOOD, gone(3000), unheard, unheard], after, DispatcherBugs::default());
    assert_eq!((written, guard), (vec![], Some(MassFailureGuard { unresponsive: 3, ready: 5 })));
    // Those two nodes count as unresponsive as soon as the leadership starts, because the leader cannot distinguish
    // them from failed nodes.
    let early = Duration::from_millis(900);
    let (written, guard, _) = evaluate(&[GOOD, GOOD, gone(3000), unheard, unheard], early, DispatcherBugs::default());
    assert_eq!((written, guard), (vec![], Some(MassFailureGuard { unresponsive: 3, ready: 5 })));
    // A graceful disconnect does not count as unresponsive.
    let bye = case(NodeState::Disconnected, Some(7000), true, true);
    let (written, guard, _) = evaluate(&[GOOD, bye, bye], led, DispatcherBugs::default());
    assert_eq!((written.len(), guard), (2, None));
}

#[tokio::test(start_paused = true)]
async fn injected_bugs_change_the_decision() {
    let led = Duration::from_secs(60);
    let gone = case(NodeState::Ready, Some(60_000), false, true);
    let blind = DispatcherBugs { count_down_as_ready: BugSwitch::ON, ..Default::default() };
    assert_eq!(evaluate(&[GOOD, GOOD, gone], led, blind).0, vec![]);
    let hasty = DispatcherBugs { shorten_timeout: BugSwitch::ON, ..Default::default() };
    let healthy = case(NodeState::Ready, Some(700), false, false);
    assert_eq!(evaluate(&[GOOD, GOOD, healthy], led, hasty).0, vec![(3, NodeState::Down)]);
    let unguarded = DispatcherBugs { disable_mass_failure_guard: BugSwitch::ON, ..Default::default() };
    let soon = case(NodeState::Ready, Some(3000), false, true);
    assert_eq!(evaluate(&[GOOD, soon, soon], led, unguarded).0.len(), 2);
    assert_eq!(evaluate(&[GOOD, soon, soon], led, DispatcherBugs::default()).0.len(), 0);
}

// Promise: agent-described
#[tokio::test(start_paused = true)]
async fn overwritten_description_is_requested_again() {
    let now = Instant::now() + Duration::from_secs(60);
    let named = |hostname: &str| Some(NodeDescription { hostname: hostname.into(), ..Default::default() });
    let report = |description_mark| SessionReport { description_mark, ..Default::default() };
    let mut sessions = SessionRecords::default();
    assert!(sessions.record(&id(1), &report(2), named("new"), now));
    // A delayed report of the old session arrives. The leader cannot tell that the report is old, so it overwrites the
    // description.
    let later = now + Duration::from_secs(1);
    assert!(sessions.record(&id(1), &report(1), named("old"), later));
    let later = later + Duration::from_secs(1);
    assert!(!sessions.record(&id(1), &report(2), None, later));
    assert!(sessions.record(&id(1), &report(2), named("new"), later));
    assert!(sessions.record(&id(1), &report(2), None, later));
    assert_eq!(sessions.get(&id(1)).and_then(|s| s.description.clone()), named("new"));
}

#[tokio::test(start_paused = true)]
async fn late_report_does_not_overwrite_session_info() {
    let snapshot = snapshot(&[GOOD], Timestamp(0));
    let now = Instant::now() + Duration::from_secs(60);
    let report = |silent_ms, addr: &str, closed| SessionReport {
        node_id: id::<NodeId>(1).to_string(),
        silent_ms,
        addr: addr.into(),
        closed,
        ..Default::default()
    };
    let described = NodeDescription { hostname: "h".into(), ..Default::default() };
    let mut sessions = SessionRecords::default();
    sessions.record(&id(1), &report(100, "10.0.0.1", false), Some(described.clone()), now);
    // An older report from the node's previous manager.
    sessions.record(&id(1), &report(5000, "10.9.9.9", true), None, now);
    let suspects = BTreeSet::new();
    let inputs = LivenessInputs {
        sessions: &sessions,
        suspects: &suspects,
        unresponsive: &suspects,
        leader_since: now,
        now,
        wall: Timestamp(5),
        injected_bugs: DispatcherBugs::default(),
    };
    let first = evaluate_liveness(&snapshot, inputs).transaction;
    let Some(Change::Put(Object::Node(node))) = first.changes.first() else { panic!("{first:?}") };
    assert_eq!((node.status.addr.as_str(), node.description.as_ref()), ("10.0.0.1", Some(&described)));
    let store = Store::new();
    store.restore(&Store::encode(&snapshot)).expect("it was just written");
    store.apply(2, &first).expect("nothing changed meanwhile");
    assert!(evaluate_liveness(&store.snapshot(), inputs).transaction.is_empty());
}

// Promise: agent-described
#[tokio::test(start_paused = true)]
async fn session_without_engine_keeps_known_engine_info() {
    let engine = EngineDescription { version: "29.0".into(), ..Default::default() };
    let known = node(1, NodeState::Ready).description.map(|d| NodeDescription { engine, ..d }).expect("described");
    let store = Store::new();
    let mut tx = Transaction::new(Timestamp(0));
    tx.create(cluster());
    tx.create(Node { description: Some(known.clone()), ..node(1, NodeState::Ready) });
    store.apply(1, &tx).expect("the initial state commits");
    let now = Instant::now() + Duration::from_secs(60);
    let mut sessions = SessionRecords::default();
    let suspects = BTreeSet::new();
    let mut description_after = |index, reported: &NodeDescription| {
        sessions.record(&id(1), &SessionReport::default(), Some(reported.clone()), now);
        let (wall, injected_bugs) = (Timestamp(5), DispatcherBugs::default());
        let inputs = LivenessInputs {
            sessions: &sessions,
            suspects: &suspects,
            unresponsive: &suspects,
            leader_since: now,
            now,
            wall,
            injected_bugs,
        };
        store
            .apply(index, &evaluate_liveness(&store.snapshot(), inputs).transaction)
            .expect("nothing changed meanwhile");
        assert!(evaluate_liveness(&store.snapshot(), inputs).transaction.is_empty(), "it is written once");
        store.snapshot().node(&id(1)).and_then(|n| n.description.clone())
    };
    // Information that does not come from the engine is still updated.
    let tls = Some(NodeTls { attested: true, ..Default::default() });
    let without = NodeDescription { tls: tls.clone(), reads_format: known.reads_format, ..Default::default() };
    assert_eq!(description_after(2, &without), Some(NodeDescription { tls, ..known.clone() }));
    let smaller = NodeDescription { resources: Default::default(), ..known };
    assert_eq!(description_after(3, &smaller), Some(smaller.clone()), "the engine's own values take precedence");
}

#[tokio::test(start_paused = true)]
async fn leader_stall_extends_heartbeat_deadlines() {
    let snapshot = snapshot(&[GOOD, GOOD], Timestamp(0));
    let mut sessions = SessionRecords::default();
    let last_heartbeat = Instant::now();
    for n in 1..=2 {
        sessions.record(
            &id(n),
            &SessionReport { node_id: id::<NodeId>(n).to_string(), ..Default::default() },
            None,
            last_heartbeat,
        );
    }
    let stall = Duration::from_secs(7);
    tokio::time::advance(stall).await;
    let suspects = BTreeSet::new();
    let evaluate_at = |sessions: &SessionRecords, now| {
        let injected_bugs = DispatcherBugs { disable_mass_failure_guard: BugSwitch::ON, ..Default::default() };
        let inputs = LivenessInputs {
            sessions,
            suspects: &suspects,
            unresponsive: &suspects,
            leader_since: last_heartbeat,
            now,
            wall: Timestamp(5),
            injected_bugs,
        };
        evaluate_liveness(&snapshot, inputs).transaction.changes.len()
    };
    assert_eq!(evaluate_at(&sessions, Instant::now()), 2);
    sessions.extend_deadlines(&snapshot, stall);
    assert_eq!(evaluate_at(&sessions, Instant::now() + Duration::from_secs(2)), 0);
    assert_eq!(evaluate_at(&sessions, Instant::now() + stall), 2);
}

/// Uniformly distributed bytes that depend only on the seed.
struct HashedSeed(u64);

impl Rand for HashedSeed {
    fn fill(&self, buf: &mut [u8]) {
        for (n, byte) in buf.iter_mut().enumerate() {
            *byte = BuildHasherDefault::<DefaultHasher>::default().hash_one((self.0, n)) as u8;
        }
    }
}

// Promise: gossip-large
#[test]
fn large_swarm_gossips_with_managers_and_a_subset() {
    let ids: Vec<NodeId> = (0..10_000).map(|n| HashedSeed(n).id25().parse().expect("an id")).collect();
    let gossiping = |count: usize| {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(0));
        for (n, id) in ids[..count].iter().enumerate() {
            let mut node = Node { id: id.clone(), ..node(1, NodeState::Ready) };
            node.spec.role = if n < 7 { Role::Manager } else { Role::Worker };
            tx.create(node);
        }
        store.apply(1, &tx).expect("the initial state commits");
        let state = store.snapshot();
        ids[..count].iter().filter(|id| gossips(&state, id)).cloned().collect::<BTreeSet<_>>()
    };
    assert_eq!(gossiping(MAX_GOSSIP_NODES).len(), MAX_GOSSIP_NODES);
    let (some, of_one_less) = (gossiping(10_000), gossiping(9_999));
    // The size of the subset is random, with a standard deviation of about 20.
    assert!(some.len().abs_diff(MAX_GOSSIP_NODES) < 150, "{}", some.len());
    assert!(ids[..7].iter().all(|manager| some.contains(manager)));
    assert!(some.symmetric_difference(&of_one_less).count() < 10, "one more node barely changes the subset");
}

#[test]
fn default_timeout_grows_with_the_number_of_nodes() {
    let case = |silent_ms| Case { state: NodeState::Ready, silent_ms: Some(silent_ms), closed: false, suspect: false };
    for (nodes, silent_ms, is_down) in [(1999, 6000, true), (3000, 17_000, false), (3000, 18_000, true)] {
        let mut cases = vec![case(0); nodes];
        cases[0] = case(silent_ms);
        let (changes, ..) = evaluate(&cases, Duration::from_secs(600), DispatcherBugs::default());
        assert_eq!(changes.contains(&(1, NodeState::Down)), is_down, "{nodes} nodes, {silent_ms} ms");
    }
}

/// A swarm of ready nodes in which node 0 is a manager. In a large swarm, the nodes with even numbers gossip.
struct Swarm {
    snapshot: Snapshot,
    ids: Vec<NodeId>,
    sessions: SessionRecords,
    started: Instant,
}

impl Swarm {
    /// Creates a swarm in which every node sends a heartbeat at second 0.
    fn new(size: usize) -> Swarm {
        let rank = |n: usize| if n.is_multiple_of(2) { "00000000" } else { "zzzzzzzz" };
        let ids: Vec<NodeId> = (0..size).map(|n| format!("{n:017}{}", rank(n)).parse().expect("a valid ID")).collect();
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(0)));
        tx.create(cluster());
        for (n, id) in ids.iter().enumerate() {
            let manager = (n == 0).then(|| model::ManagerStatus { raft_id: 1, addr: "10.0.0.1:2377".into() });
            let description =
                Some(NodeDescription { reads_format: model::persisted::FORMAT, ..NodeDescription::default() });
            tx.create(Node { id: id.clone(), manager, description, ..node(1, NodeState::Ready) });
        }
        store.apply(1, &tx).expect("the initial state commits");
        let mut swarm =
            Swarm { snapshot: store.snapshot(), ids, sessions: SessionRecords::default(), started: Instant::now() };
        swarm.heartbeats(0..size, [0]);
        swarm
    }

    fn heartbeats(&mut self, nodes: Range<usize>, seconds: impl IntoIterator<Item = u64>) {
        let grace_ms = 3000 * (self.ids.len() as u64 / 1000).max(1);
        let report = SessionReport { grace_ms, ..SessionReport::default() };
        for second in seconds {
            for id in &self.ids[nodes.clone()] {
                self.sessions.record(id, &report, None, self.started + Duration::from_secs(second));
            }
        }
    }

    /// Returns the number of nodes that are marked down at `second` seconds after the start. Of the nodes in `lost`,
    /// those that take part in gossip are treated as suspected.
    fn marked_down(&self, second: u64, lost: Range<usize>) -> usize {
        let suspects = self.ids[lost].iter().filter(|id| gossips(&self.snapshot, id)).cloned().collect();
        let inputs = LivenessInputs {
            sessions: &self.sessions,
            suspects: &suspects,
            unresponsive: &suspects,
            leader_since: self.started,
            now: self.started + Duration::from_secs(second),
            wall: Timestamp(0),
            injected_bugs: DispatcherBugs::default(),
        };
        let is_down = |c: &&Change| matches!(c, Change::Put(Object::Node(n)) if n.status.state == NodeState::Down);
        evaluate_liveness(&self.snapshot, inputs).transaction.changes.iter().filter(is_down).count()
    }
}

/// Only some nodes of a large swarm take part in gossip. When many sessions expire together, the gossip members among
/// those nodes serve as a sample. If gossip suspects every node in the sample, the expired nodes outside gossip are
/// marked down too.
#[tokio::test(start_paused = true)]
async fn gossip_confirms_an_outage_for_nodes_outside_it() {
    for (name, expired, lost, expected) in [
        ("all expired gossip members are suspected", 20, 20, 20),
        ("one expired gossip member is not suspected", 20, 18, 9),
        ("too few gossip members have expired", 8, 8, 4),
    ] {
        let mut swarm = Swarm::new(500);
        swarm.heartbeats(0..500 - expired, 1..=3);
        assert_eq!(swarm.marked_down(3, 500 - lost..500), expected, "{name}");
    }
}

// Promise: node-down-large
#[tokio::test(start_paused = true)]
async fn large_swarm_counts_intervals_only_with_evidence() {
    // The lost nodes send their last heartbeat at second `lost_at`, and are last listed as overdue at `listed_at`.
    for (name, lost, lost_at, listed_at, delayed, expected) in [
        ("their managers miss them", 100, 6, 12, 0, 100),
        ("their manager no longer lists them", 100, 6, 9, 0, 0),
        ("the leader is new", 100, 2, 8, 0, 0),
        ("a few other heartbeats were delayed", 100, 6, 12, 14, 100),
        ("many other heartbeats were delayed", 100, 6, 12, 15, 0),
        ("almost half of the nodes are unresponsive", 1300, 6, 12, 0, 0),
    ] {
        let mut swarm = Swarm::new(3000);
        let (healthy, now) = (3000 - lost, lost_at + 6);
        swarm.heartbeats(0..healthy - delayed, 1..=now);
        swarm.heartbeats(healthy - delayed..healthy, 3..=now);
        swarm.heartbeats(healthy..3000, 1..=lost_at);
        for id in &swarm.ids[healthy..] {
            swarm.sessions.record_overdue(id, swarm.started + Duration::from_secs(listed_at));
        }
        assert_eq!(swarm.marked_down(now, 0..0), expected, "{name}");
    }
}

// Promise: node-down-large
#[tokio::test(start_paused = true)]
async fn large_swarm_gives_a_restarting_node_the_long_timeout() {
    let mut swarm = Swarm::new(2000);
    swarm.heartbeats(0..1999, 1..=6);
    let goodbye = SessionReport { closed: true, ..SessionReport::default() };
    swarm.sessions.record(&swarm.ids[1999], &goodbye, None, swarm.started);
    // A node is marked down only after it has been stored as disconnected.
    let mut node = Node::clone(swarm.snapshot.node(&swarm.ids[1999]).expect("a member"));
    node.status.state = NodeState::Disconnected;
    let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(0)));
    store.restore(&Store::encode(&swarm.snapshot)).expect("it was just written");
    tx.update(node);
    store.apply(2, &tx).expect("nothing changed meanwhile");
    swarm.snapshot = store.snapshot();
    assert_eq!(swarm.marked_down(6, 0..0), 0);
    swarm.heartbeats(0..1999, 7..=12);
    assert_eq!(swarm.marked_down(12, 0..0), 1);
}

// Promise: node-down-large
#[tokio::test(start_paused = true)]
async fn nodes_that_fail_together_are_marked_down_together() {
    for (name, first, later, at_six) in [("a group", 5, 5, 0), ("too few for a group", 5, 4, 5)] {
        let mut swarm = Swarm::new(50);
        swarm.heartbeats(0..50 - first, [1]);
        swarm.heartbeats(0..50 - first - later, 2..=6);
        assert_eq!(swarm.marked_down(6, 0..0), at_six, "{name}");
        assert_eq!(swarm.marked_down(7, 0..0), first + later, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn agents_of_a_lost_manager_get_time_to_move() {
    let mut swarm = Swarm::new(7);
    swarm.heartbeats(3..7, 1..=11);
    assert_eq!(swarm.marked_down(11, 0..1), 1, "only the manager");
    assert_eq!(swarm.marked_down(11, 0..2), 2, "a suspected worker gets no extra time");
    assert_eq!(swarm.marked_down(12, 0..1), 3, "the extra time is limited");
}

#[tokio::test(start_paused = true)]
async fn late_heartbeats_extend_the_timeout() {
    for (name, late, late_until, second, expected) in [
        ("a few slow nodes", 9, 8, 8, 1),
        ("many late heartbeats", 10, 28, 28, 0),
        ("the extension is limited", 10, 30, 30, 1),
        ("the overload has just ended", 10, 8, 13, 0),
        ("the overload is over", 10, 8, 14, 1),
    ] {
        let mut swarm = Swarm::new(50);
        swarm.heartbeats(0..49 - late, 1..=second);
        swarm.heartbeats(49 - late..49, (2..late_until).step_by(2).chain(late_until..=second));
        assert_eq!(swarm.marked_down(second, 49..50), expected, "{name}");
    }
}

// Promise: node-goodbye
#[tokio::test(start_paused = true)]
async fn abort_of_an_older_session_keeps_the_goodbye() {
    let mut swarm = Swarm::new(3);
    swarm.heartbeats(0..2, 1..=5);
    for closed in [true, false] {
        let report = SessionReport { closed, aborted: !closed, ..SessionReport::default() };
        swarm.sessions.record(&swarm.ids[2], &report, None, swarm.started);
    }
    assert_eq!(swarm.marked_down(5, 2..3), 0);
}

#[tokio::test(start_paused = true)]
async fn outage_is_unconfirmed_while_a_manager_is_overdue() {
    let mut swarm = Swarm::new(500);
    swarm.heartbeats(0..1, 1..=2);
    swarm.heartbeats(1..480, 1..=4);
    assert_eq!(swarm.marked_down(4, 480..500), 10, "non-gossiping nodes may only have lost their manager");
}

#[tokio::test(start_paused = true)]
async fn crash_timeout_spares_majorities() {
    for (name, first_crashed, expected) in [("one worker", 4, 1), ("a majority, a few milliseconds apart", 2, 0)] {
        let mut swarm = Swarm::new(5);
        swarm.heartbeats(0..5, 1..=3);
        swarm.heartbeats(0..first_crashed, 4..=5);
        let report = SessionReport { aborted: true, ..SessionReport::default() };
        for (id, at_ms) in swarm.ids[first_crashed..].iter().zip(3250..) {
            swarm.sessions.record(id, &report, None, swarm.started + Duration::from_millis(at_ms));
        }
        assert_eq!(swarm.marked_down(5, first_crashed..5), expected, "{name}");
    }
}
