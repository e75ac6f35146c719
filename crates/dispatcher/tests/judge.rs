//! Who is ready and who is down, as tables.

use crate::common::{cluster, id, node};
use model::{BugSwitch, EngineDescription, Node, NodeDescription, NodeId, NodeState, NodeTls, Role, Timestamp};
use rpc::proto::cluster::SessionReport;
use seams::RandExt as _;
use std::collections::BTreeSet;
use std::time::Duration;
use store::{Change, Object, Snapshot, Store, Transaction};
use swarmlite_dispatcher::{Brake, Canary, GOSSIPING_MAX, SessionsSeen, World, gossips, judge};
use tokio::time::Instant;

/// One node's circumstances: its state, how long its session is silent (`None`: never heard), goodbye said, suspected.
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
    store.apply(1, &tx).expect("an empty store takes it");
    store.snapshot()
}

/// The states written, by node number, the brake, and when to look again (from now).
fn verdict(
    cases: &[Case],
    led_for: Duration,
    canary: Canary,
) -> (Vec<(u64, NodeState)>, Option<Brake>, Option<Duration>) {
    let snapshot = snapshot(cases, Timestamp(0));
    let leader_since = Instant::now();
    let now = leader_since + led_for;
    let mut sessions = SessionsSeen::default();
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
    let judgement =
        judge(&snapshot, World { sessions: &sessions, suspects: &suspects, leader_since, now, wall, canary });
    let written = judgement.transaction.changes.iter().map(|change| match change {
        Change::Put(Object::Node(n)) => (n.id.as_str().parse().expect("digits"), n.status.state),
        other => panic!("unexpected {other:?}"),
    });
    (written.collect(), judgement.brake, judgement.wake_at.map(|at| at - now))
}

const fn case(state: NodeState, silent_ms: Option<u64>, closed: bool, suspect: bool) -> Case {
    Case { state, silent_ms, closed, suspect }
}

const GOOD: Case = case(NodeState::Ready, Some(200), false, false);

#[tokio::test(start_paused = true)]
async fn two_machines_that_are_one_node_are_told_of_now_and_then() {
    let (began, second) = (Instant::now(), Duration::from_secs(1));
    let told = |addresses: &[&str], seconds: u32| {
        let mut sessions = SessionsSeen::default();
        let heard = (0..seconds).zip(addresses.iter().cycle()).filter_map(|(n, addr)| {
            let (now, addr) = (began + second * n, (*addr).to_owned());
            sessions.record(&id(1), &SessionReport { addr, ..SessionReport::default() }, None, now);
            sessions.two_machines(&id(1), now)
        });
        heard.collect::<Vec<_>>()
    };
    let copied = told(&["10.0.0.1", "10.0.0.2"], 1500);
    assert_eq!(copied.len(), 3, "every ten minutes");
    assert!(copied.iter().all(|both| both.contains(&"10.0.0.1".into()) && both.contains(&"10.0.0.2".into())));
    let left = [["10.0.0.1", "10.0.0.2"].repeat(10), vec!["10.0.0.1"; 1500]].concat();
    assert_eq!(told(&left, 1500).len(), 1, "the copy has left");
    assert!(told(&["10.0.0.1"], 1500).is_empty(), "it is restarted again and again");
    let moved = [vec!["10.0.0.1", "10.0.0.2", "10.0.0.1"], vec!["10.0.0.2"; 100]].concat();
    assert!(told(&moved, 100).is_empty(), "a late report of where it was before");
}

// Promise: node-down
#[tokio::test(start_paused = true)]
async fn one_node_among_good_ones() {
    use NodeState::{Disconnected, Down, Ready, Unknown};
    let s = Duration::from_secs;
    // (circumstances, how long the leader leads, what is written, when to look again)
    let table = [
        ("a session makes it ready", case(Unknown, Some(0), false, false), 10, Some(Ready), None),
        ("a session brings it back", case(Down, Some(900), false, false), 10, Some(Ready), None),
        ("suspicion alone is nothing", case(Ready, Some(1000), false, true), 10, None, Some(s(2))),
        (
            "a short silence is nothing",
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
        ("goodbye for good", case(Disconnected, Some(6000), true, true), 10, Some(Down), None),
        ("back after goodbye", case(Disconnected, Some(0), false, false), 10, Some(Ready), None),
        ("new leader, not heard", case(Ready, None, false, false), 3, None, Some(s(9))),
        ("new leader, lapsed", case(Ready, Some(7000), false, true), 2, None, Some(s(1))),
        ("new leader, suspected", case(Ready, None, false, true), 1, None, Some(s(2))),
        ("new leader, suspected, later", case(Ready, None, false, true), 4, None, Some(s(2))),
        ("new leader, suspected for long", case(Ready, None, false, true), 6, Some(Down), None),
        ("new leader, never heard", case(Ready, None, false, false), 12, Some(Down), None),
        ("never had a session", case(Unknown, None, false, false), 20, None, Some(s(10))),
        ("never had one for long", case(Unknown, None, false, false), 30, Some(Down), None),
    ];
    for (what, case, led_for, expected, wake) in table {
        let (written, brake, wake_at) = verdict(&[GOOD, GOOD, case], s(led_for), Canary::default());
        assert_eq!(written, expected.map(|state| (3, state)).into_iter().collect::<Vec<_>>(), "{what}");
        assert_eq!(brake, None, "{what}");
        // The good nodes are looked at again when they would lapse.
        let good = Duration::from_millis(2800);
        assert_eq!(wake_at, Some(wake.map_or(good, |w| w.min(good))), "{what}");
    }
}

// Promise: node-down
#[tokio::test(start_paused = true)]
async fn a_node_that_never_came_is_given_up_whatever_the_clocks_say() {
    let s = Duration::from_secs;
    let (leader_since, wall) = (Instant::now(), Timestamp::from_unix(s(100_000)));
    let now = leader_since + s(3600);
    let (sessions, suspects) = (SessionsSeen::default(), BTreeSet::new());
    // (when it was created, how long it is waited for)
    for (created_at, waits) in [
        (wall, Some(s(30))),
        (Timestamp::from_unix(s(99_980)), Some(s(10))),
        (Timestamp::from_unix(s(99_970)), None),
        (wall.plus(s(5)), Some(s(25))),
        (wall.plus(s(3600)), None),
    ] {
        let snapshot = snapshot(&[case(NodeState::Unknown, None, false, false)], created_at);
        let canary = Canary::default();
        let world = World { sessions: &sessions, suspects: &suspects, leader_since, now, wall, canary };
        let judgement = judge(&snapshot, world);
        let waited = judgement.wake_at.map(|at| at - now);
        assert_eq!((waited, judgement.transaction.is_empty()), (waits, waits.is_some()), "{created_at:?}");
    }
}

// Promise: brake
#[tokio::test(start_paused = true)]
async fn the_brake_holds_while_more_than_half_are_silent() {
    let led = Duration::from_secs(60);
    let gone = |silent| case(NodeState::Ready, Some(silent), false, true);
    // Three of five vanish: the first to lapse is not alone, the others have just not lapsed yet.
    let (written, brake, _) = verdict(&[GOOD, GOOD, gone(3000), gone(2400), gone(2001)], led, Canary::default());
    assert_eq!((written, brake), (vec![], Some(Brake { silent: 3, ready: 5 })));
    // Two of five do not brake.
    let (written, brake, _) = verdict(&[GOOD, GOOD, GOOD, gone(3000), gone(2400)], led, Canary::default());
    assert_eq!((written, brake), (vec![(4, NodeState::Down)], None));
    // Exactly half does not brake: a worker beside its only manager must be able to go down.
    let (written, brake, _) = verdict(&[GOOD, gone(3000)], led, Canary::default());
    assert_eq!((written, brake), (vec![(2, NodeState::Down)], None));
    // Those that stay away are down in the end, and the verdict wakes for it.
    let (written, brake, wake) = verdict(&[GOOD, gone(29_000), gone(29_000)], led, Canary::default());
    assert_eq!((written, brake.is_some(), wake), (vec![], true, Some(Duration::from_secs(1))));
    let (written, ..) = verdict(&[GOOD, gone(30_000), gone(30_000)], led, Canary::default());
    assert_eq!(written, vec![(2, NodeState::Down), (3, NodeState::Down)]);
    // Behind a new leader: two were never heard, and count as silent long before they would be put down themselves.
    let unheard = case(NodeState::Ready, None, false, true);
    let after = Duration::from_secs(3);
    let (written, brake, _) = verdict(&[GOOD, GOOD, gone(3000), unheard, unheard], after, Canary::default());
    assert_eq!((written, brake), (vec![], Some(Brake { silent: 3, ready: 5 })));
    // From its first moment: what it has not heard it cannot tell from what is gone.
    let at_once = Duration::from_millis(900);
    let (written, brake, _) = verdict(&[GOOD, GOOD, gone(3000), unheard, unheard], at_once, Canary::default());
    assert_eq!((written, brake), (vec![], Some(Brake { silent: 3, ready: 5 })));
    // A goodbye is no vanishing.
    let bye = case(NodeState::Disconnected, Some(7000), true, true);
    let (written, brake, _) = verdict(&[GOOD, bye, bye], led, Canary::default());
    assert_eq!((written.len(), brake), (2, None));
}

#[tokio::test(start_paused = true)]
async fn the_canaries_are_bugs() {
    let led = Duration::from_secs(60);
    let gone = case(NodeState::Ready, Some(60_000), false, true);
    let blind = Canary { count_down_as_ready: BugSwitch::ON, ..Default::default() };
    assert_eq!(verdict(&[GOOD, GOOD, gone], led, blind).0, vec![]);
    let unbraked = Canary { forget_brake: BugSwitch::ON, ..Default::default() };
    let soon = case(NodeState::Ready, Some(3000), false, true);
    assert_eq!(verdict(&[GOOD, soon, soon], led, unbraked).0.len(), 2);
    assert_eq!(verdict(&[GOOD, soon, soon], led, Canary::default()).0.len(), 0);
}

// Promise: agent-described
#[tokio::test(start_paused = true)]
async fn a_description_that_an_earlier_sessions_late_report_replaced_is_asked_for_again() {
    let now = Instant::now() + Duration::from_secs(60);
    let named = |hostname: &str| Some(NodeDescription { hostname: hostname.into(), ..Default::default() });
    let report = |description_mark| SessionReport { description_mark, ..Default::default() };
    let mut sessions = SessionsSeen::default();
    assert!(sessions.record(&id(1), &report(2), named("new"), now));
    // It was under way for longer than anybody can tell.
    let later = now + Duration::from_secs(1);
    assert!(sessions.record(&id(1), &report(1), named("old"), later));
    let later = later + Duration::from_secs(1);
    assert!(!sessions.record(&id(1), &report(2), None, later));
    assert!(sessions.record(&id(1), &report(2), named("new"), later));
    assert!(sessions.record(&id(1), &report(2), None, later));
    assert_eq!(sessions.get(&id(1)).and_then(|s| s.description.clone()), named("new"));
}

#[tokio::test(start_paused = true)]
async fn what_a_session_says_is_written_once_and_a_late_report_changes_nothing() {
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
    let mut sessions = SessionsSeen::default();
    sessions.record(&id(1), &report(100, "10.0.0.1", false), Some(described.clone()), now);
    // From the manager that it left before: older than what is known.
    sessions.record(&id(1), &report(5000, "10.9.9.9", true), None, now);
    let suspects = BTreeSet::new();
    let world = World {
        sessions: &sessions,
        suspects: &suspects,
        leader_since: now,
        now,
        wall: Timestamp(5),
        canary: Canary::default(),
    };
    let first = judge(&snapshot, world).transaction;
    let Some(Change::Put(Object::Node(node))) = first.changes.first() else { panic!("{first:?}") };
    assert_eq!((node.status.addr.as_str(), node.description.as_ref()), ("10.0.0.1", Some(&described)));
    let store = Store::new();
    store.restore(&Store::encode(&snapshot)).expect("it was just written");
    store.apply(2, &first).expect("nothing changed meanwhile");
    assert!(judge(&store.snapshot(), world).transaction.is_empty());
}

// Promise: agent-described
#[tokio::test(start_paused = true)]
async fn a_session_that_began_before_its_engine_answered_takes_nothing_from_what_is_known() {
    let engine = EngineDescription { version: "29.0".into(), ..Default::default() };
    let known = node(1, NodeState::Ready).description.map(|d| NodeDescription { engine, ..d }).expect("it has one");
    let store = Store::new();
    let mut tx = Transaction::new(Timestamp(0));
    tx.create(cluster());
    tx.create(Node { description: Some(known.clone()), ..node(1, NodeState::Ready) });
    store.apply(1, &tx).expect("an empty store takes it");
    let now = Instant::now() + Duration::from_secs(60);
    let mut sessions = SessionsSeen::default();
    let suspects = BTreeSet::new();
    let mut description_after = |index, said: &NodeDescription| {
        sessions.record(&id(1), &SessionReport::default(), Some(said.clone()), now);
        let (wall, canary) = (Timestamp(5), Canary::default());
        let world = World { sessions: &sessions, suspects: &suspects, leader_since: now, now, wall, canary };
        store.apply(index, &judge(&store.snapshot(), world).transaction).expect("nothing changed meanwhile");
        assert!(judge(&store.snapshot(), world).transaction.is_empty(), "it is written once");
        store.snapshot().node(&id(1)).and_then(|n| n.description.clone())
    };
    // What the node knows without its engine is news all the same.
    let tls = Some(NodeTls { granted: true, ..Default::default() });
    let without = NodeDescription { tls: tls.clone(), ..Default::default() };
    assert_eq!(description_after(2, &without), Some(NodeDescription { tls, ..known.clone() }));
    let smaller = NodeDescription { resources: Default::default(), ..known };
    assert_eq!(description_after(3, &smaller), Some(smaller.clone()), "an engine's own word counts");
}

#[tokio::test(start_paused = true)]
async fn what_the_leader_slept_through_is_forgiven() {
    let snapshot = snapshot(&[GOOD, GOOD], Timestamp(0));
    let mut sessions = SessionsSeen::default();
    let heard = Instant::now();
    for n in 1..=2 {
        sessions.record(
            &id(n),
            &SessionReport { node_id: id::<NodeId>(n).to_string(), ..Default::default() },
            None,
            heard,
        );
    }
    let away = Duration::from_secs(7);
    tokio::time::advance(away).await;
    let suspects = BTreeSet::new();
    let judge_at = |sessions: &SessionsSeen, now| {
        let canary = Canary { forget_brake: BugSwitch::ON, ..Default::default() };
        let world = World { sessions, suspects: &suspects, leader_since: heard, now, wall: Timestamp(5), canary };
        judge(&snapshot, world).transaction.changes.len()
    };
    assert_eq!(judge_at(&sessions, Instant::now()), 2);
    sessions.forgive(away);
    assert_eq!(judge_at(&sessions, Instant::now() + Duration::from_secs(2)), 0);
    assert_eq!(judge_at(&sessions, Instant::now() + away), 2);
}

// Promise: gossip-large
#[test]
fn in_a_large_swarm_the_managers_and_some_others_gossip() {
    let ids: Vec<NodeId> = (0..10_000).map(|_| seams::real::OsRand.id25().parse().expect("an id")).collect();
    let gossiping = |count: usize| {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(0));
        for (n, id) in ids[..count].iter().enumerate() {
            let mut node = Node { id: id.clone(), ..node(1, NodeState::Ready) };
            node.spec.role = if n < 7 { Role::Manager } else { Role::Worker };
            tx.create(node);
        }
        store.apply(1, &tx).expect("an empty store takes it");
        let state = store.snapshot();
        ids[..count].iter().filter(|id| gossips(&state, id)).cloned().collect::<BTreeSet<_>>()
    };
    assert_eq!(gossiping(GOSSIPING_MAX).len(), GOSSIPING_MAX);
    let (some, of_one_less) = (gossiping(10_000), gossiping(9_999));
    // Twenty is what chance makes of it, usually.
    assert!(some.len().abs_diff(GOSSIPING_MAX) < 150, "{}", some.len());
    assert!(ids[..7].iter().all(|manager| some.contains(manager)));
    assert!(some.symmetric_difference(&of_one_less).count() < 10, "a newcomer changes little");
}
