//! Tests that each invariant check detects violations. IDs such as S12 and L4 name the invariants in
//! `docs/internals/specification.md`. The simulation and the control loops' property tests show that there are no false
//! positives.

use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Commit, Event, Object, Snapshot, Store, Transaction};
use swarmlite_invariants::*;

struct Fixture {
    store: Store,
    index: u64,
}

fn id<T: std::str::FromStr<Err = InvalidId>>(c: char) -> T {
    c.to_string().repeat(25).parse().unwrap()
}

impl Fixture {
    /// Creates two nodes, `n` and `m`, with one CPU each, and a service `s` with one replica.
    fn new() -> Fixture {
        let mut fixture = Fixture { store: Store::new(), index: 0 };
        fixture.put(node('n'));
        fixture.put(node('m'));
        fixture.put(service());
        fixture
    }

    fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    fn commit(&mut self, changes: Vec<Change>) -> (Snapshot, Arc<Commit>, Snapshot) {
        let (before, mut stream) = (self.snapshot(), self.store.changes());
        self.index += 1;
        let at = Timestamp(self.index);
        self.store.apply(self.index, &Transaction { at, changes, ..Transaction::default() }).unwrap();
        let Some(Event::Commit(commit)) = stream.try_next() else { panic!("nothing was changed") };
        (before, commit, self.snapshot())
    }

    fn put(&mut self, object: impl Into<Object>) -> Vec<&'static str> {
        self.change(vec![Change::Put(object.into())])
    }

    /// Commits the changes and returns the IDs of the violated invariants.
    fn change(&mut self, changes: Vec<Change>) -> Vec<&'static str> {
        let (before, commit, after) = self.commit(changes);
        let mut violated: Vec<_> = check_commit(&before, &commit, &after)
            .into_iter()
            .chain(check_state(&after))
            .map(|v| v.invariant)
            .collect();
        violated.dedup();
        violated
    }

    fn divergences(&self) -> Vec<String> {
        check_converged(&self.snapshot()).err().unwrap_or_default().iter().map(ToString::to_string).collect()
    }
}

fn node(c: char) -> Node {
    Node {
        id: id(c),
        description: Some(NodeDescription {
            resources: Resources { nano_cpus: 1_000_000_000, memory_bytes: 1 << 30 },
            ..NodeDescription::default()
        }),
        ..testing::node("h1")
    }
}

fn service() -> Service {
    Service { id: id('s'), ..testing::service("web") }
}

fn task(c: char, state: TaskState) -> Task {
    Task {
        id: id(c),
        service_id: id('s'),
        node_id: (state >= TaskState::Assigned).then(|| id('n')),
        status: TaskStatus { state, ..TaskStatus::default() },
        ..testing::task()
    }
}

fn with(mut task: Task, f: impl FnOnce(&mut Task)) -> Task {
    f(&mut task);
    task
}

#[test]
fn provisional_stop_is_canceled_unless_a_replacement_has_run() {
    use TaskState::{Assigned, Remove, Running, Shutdown};
    for (replacement, desired, expected) in
        [(Assigned, Running, vec![]), (Running, Running, vec!["S47"]), (Running, Shutdown, vec![])]
    {
        let mut fixture = Fixture::new();
        let old = with(task('a', Running), |t| t.desired = desired);
        fixture.put(with(old.clone(), |t| (t.desired, t.failover.lost_at) = (Shutdown, Some(Timestamp(1)))));
        let new = with(task('b', replacement), |t| t.node_id = Some(id('m')));
        fixture.put(new.clone());
        let new = with(new, |t| t.desired = if desired == Running { Remove } else { Running });
        let violated = fixture.change(vec![Change::Put(old.into()), Change::Put(new.into())]);
        assert_eq!(violated, expected, "{replacement}, {desired}");
    }
}

#[test]
fn normal_task_lifecycle_has_no_violations() {
    use TaskState::{Assigned, Complete, Failed, Orphaned, Pending, Preparing, Running};
    for lifecycle in [
        vec![Pending, Assigned, Preparing, Running, Failed],
        vec![Assigned, Running, Complete],
        vec![Assigned, Failed, Orphaned],
    ] {
        let mut fixture = Fixture::new();
        for state in lifecycle {
            assert!(fixture.put(task('t', state)).is_empty(), "{state}");
        }
        assert!(fixture.change(vec![Change::Remove(id::<TaskId>('t').into())]).is_empty());
    }
}

// Promise: S12, S13, S14
#[test]
fn invalid_transitions_are_violations() {
    use TaskState::{Accepted, Assigned, Failed, Pending, Preparing, Running, Shutdown};
    for (from, to, violated) in [
        (None, Accepted, "S13"),
        (Some(Pending), Running, "S13"),
        (Some(Running), Preparing, "S14"),
        (Some(Shutdown), Failed, "S14"),
        (Some(Assigned), Pending, "S12"),
    ] {
        let mut fixture = Fixture::new();
        from.map(|s| fixture.put(task('t', s)));
        assert!(fixture.put(task('t', to)).contains(&violated), "{from:?} -> {to}");
    }
}

// Promise: S13
#[test]
fn deleting_a_live_task_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.put(task('t', TaskState::Running));
    let remove = || vec![Change::Remove(id::<TaskId>('t').into())];
    assert_eq!(fixture.change(remove()), ["S13"]);
    let mut fixture = Fixture::new();
    fixture.put(task('t', TaskState::Running));
    let mut down = node('n');
    down.status.state = NodeState::Down;
    fixture.put(down);
    assert!(fixture.change(remove()).is_empty(), "a node that is down cannot report the end");
}

// Promise: S12, S14
#[test]
fn changing_immutable_task_fields_is_a_violation() {
    let changes: [fn(&mut Task); 6] = [
        |t| t.slot = 2,
        |t| t.service_id = id('x'),
        |t| t.spec_version = 2,
        |t| t.node_id = Some(id('m')),
        |t| Arc::make_mut(&mut t.spec).force_update = 1,
        |t| t.host_ports = ports(),
    ];
    for change in changes {
        let mut fixture = Fixture::new();
        fixture.put(task('t', TaskState::Running));
        assert!(fixture.put(with(task('t', TaskState::Running), change)).contains(&"S12"));
    }
    let mut fixture = Fixture::new();
    fixture.put(with(task('t', TaskState::Running), |t| t.desired = TaskState::Shutdown));
    assert_eq!(fixture.put(task('t', TaskState::Running)), ["S14"], "the desired state only rises");
}

// Promise: S15, S16
#[test]
fn inconsistent_state_and_node_is_a_violation() {
    let mut fixture = Fixture::new();
    assert!(fixture.put(with(task('t', TaskState::Assigned), |t| t.node_id = None)).contains(&"S15"));
    let mut fixture = Fixture::new();
    assert!(fixture.put(with(task('t', TaskState::Pending), |t| t.node_id = Some(id('n')))).contains(&"S15"));
    let mut fixture = Fixture::new();
    assert!(fixture.put(task('t', TaskState::Remove)).contains(&"S16"));
    let mut fixture = Fixture::new();
    assert!(fixture.put(with(task('t', TaskState::Pending), |t| t.desired = TaskState::Failed)).contains(&"S16"));
}

// Promise: S17
#[test]
fn task_must_wait_for_its_predecessor() {
    let stopping = |t: &mut Task| t.desired = TaskState::Shutdown;
    let ready = |t: &mut Task| t.desired = TaskState::Ready;
    let mut fixture = Fixture::new();
    fixture.put(with(task('t', TaskState::Running), stopping));
    assert!(fixture.put(with(task('u', TaskState::Assigned), ready)).is_empty(), "the new task waits");
    assert_eq!(fixture.put(task('u', TaskState::Assigned)), ["S17"], "the old task is still stopping");
    let mut fixture = Fixture::new();
    fixture.put(with(task('t', TaskState::Running), stopping));
    assert!(fixture.put(task('u', TaskState::Pending)).is_empty(), "without a node nothing runs");
    assert_eq!(fixture.put(task('u', TaskState::Assigned)), ["S17"]);
    // The new task may start once the old task has ended or its node is down.
    let mut fixture = Fixture::new();
    fixture.put(with(task('t', TaskState::Shutdown), stopping));
    assert!(fixture.put(task('u', TaskState::Assigned)).is_empty());
    let mut fixture = Fixture::new();
    fixture.put(with(task('t', TaskState::Running), stopping));
    let mut down = node('n');
    down.status.state = NodeState::Down;
    fixture.put(down);
    let elsewhere = |t: &mut Task| t.node_id = Some(id('m'));
    assert!(fixture.put(with(task('u', TaskState::Assigned), elsewhere)).is_empty());
}

// Promise: S17
#[test]
fn second_task_in_a_slot_requires_start_first() {
    let mut fixture = Fixture::new();
    fixture.put(task('t', TaskState::Running));
    assert_eq!(fixture.put(task('u', TaskState::Pending)), ["S17"]);
    let outdated = |t: &mut Task| t.spec_version = 0;
    let mut fixture = Fixture::new();
    fixture.put(with(task('t', TaskState::Running), outdated));
    assert_eq!(fixture.put(task('u', TaskState::Pending)), ["S17"], "stop-first");
    let mut fixture = Fixture::new();
    let mut start_first = service();
    start_first.spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    fixture.put(start_first);
    fixture.put(with(task('t', TaskState::Running), outdated));
    assert!(fixture.put(task('u', TaskState::Pending)).is_empty());
    assert_eq!(fixture.put(task('v', TaskState::Pending)), ["S17"], "a third task is never allowed");
}

fn ports() -> Vec<PortConfig> {
    vec![PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target_port: 80,
        published_port: 80,
        mode: PublishMode::Host,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    }]
}

fn reserving(t: &mut Task) {
    let reservations = Some(Resources { nano_cpus: 600_000_000, memory_bytes: 0 });
    Arc::make_mut(&mut t.spec).resources =
        Some(ResourceRequirements { limits: None, reservations, ..ResourceRequirements::default() });
}

// Promise: S19, S20
#[test]
fn overcommitting_a_node_is_a_violation() {
    for (configure, violated) in [(reserving as fn(&mut Task), "S19"), (|t: &mut Task| t.host_ports = ports(), "S20")] {
        let second = |t: &mut Task| {
            configure(t);
            t.slot = 2;
        };
        let mut fixture = Fixture::new();
        assert!(fixture.put(with(task('t', TaskState::Assigned), configure)).is_empty());
        assert_eq!(fixture.put(with(task('u', TaskState::Assigned), second)), [violated]);
        // The second task fits on another node, or on the same node once the first task has ended.
        let mut fixture = Fixture::new();
        fixture.put(with(task('t', TaskState::Assigned), configure));
        let elsewhere = with(task('u', TaskState::Assigned), |t| (second(t), t.node_id = Some(id('m'))).0);
        assert!(fixture.put(elsewhere).is_empty());
        fixture.put(with(task('t', TaskState::Failed), configure));
        let mut third = with(task('v', TaskState::Assigned), second);
        third.slot = 3;
        assert!(fixture.put(third).is_empty());
        // A stopping task keeps its resources. Only its successor in the same slot may reuse them.
        let mut fixture = Fixture::new();
        let stopping = |t: &mut Task| (configure(t), t.desired = TaskState::Shutdown).0;
        fixture.put(with(task('t', TaskState::Assigned), configure));
        fixture.put(with(task('t', TaskState::Assigned), stopping));
        let successor = |t: &mut Task| (configure(t), t.desired = TaskState::Ready).0;
        assert!(fixture.put(with(task('w', TaskState::Assigned), successor)).is_empty());
        assert_eq!(fixture.put(with(task('u', TaskState::Assigned), second)), [violated]);
    }
}

// Promise: S18
#[test]
fn task_on_a_drained_node_is_a_violation() {
    let drained = || {
        let mut node = node('n');
        node.spec.availability = Availability::Drain;
        node
    };
    let mut fixture = Fixture::new();
    fixture.put(drained());
    assert_eq!(fixture.put(task('t', TaskState::Assigned)), ["S18"]);
    let mut fixture = Fixture::new();
    fixture.put(task('t', TaskState::Assigned));
    fixture.put(drained());
    let late = |fixture: &Fixture, now| {
        check_drained(&fixture.snapshot(), Timestamp(now), Duration::from_nanos(100), &BTreeMap::new())
    };
    assert!(late(&fixture, 50).is_empty(), "still within the time limit");
    assert_eq!(late(&fixture, 500).len(), 1);
    fixture.change(vec![Change::Remove(id::<NodeId>('n').into())]);
    let removed = [(id('n'), Timestamp(1_000))].into();
    let check = |now| check_drained(&fixture.snapshot(), Timestamp(now), Duration::from_nanos(100), &removed).len();
    assert_eq!((check(1_050), check(2_000)), (0, 1));
    fixture.put(with(task('t', TaskState::Assigned), |t| t.desired = TaskState::Shutdown));
    assert!(late(&fixture, 5_000).is_empty());
}

// Promise: S18
#[test]
fn task_on_an_unsuitable_node_is_a_violation() {
    let with_placement = |placement: Placement| {
        with(task('t', TaskState::Assigned), |t| Arc::make_mut(&mut t.spec).placement = Some(placement))
    };
    let constraints = |text: &str| Placement { constraints: vec![text.parse().unwrap()], ..Placement::default() };
    let arm = Platform { architecture: "arm64".into(), os: "linux".into() };
    let platforms = Placement { platforms: vec![arm], ..Placement::default() };
    for bad in [constraints("node.labels.disk==ssd"), constraints("node.colour!=red"), platforms] {
        assert_eq!(Fixture::new().put(with_placement(bad.clone())), ["S18"], "{bad:?}");
    }
    assert_eq!(Fixture::new().put(with(task('t', TaskState::Assigned), |t| t.for_node = Some(id('m')))), ["S18"]);
    let two = Placement { max_replicas: 2, ..Placement::default() };
    let replica = |c: char, slot| with(with_placement(two.clone()), |t| (t.id, t.slot) = (id(c), slot));
    let mut fixture = Fixture::new();
    assert!(fixture.put(replica('a', 1)).is_empty() && fixture.put(replica('b', 2)).is_empty());
    assert_eq!(fixture.put(replica('c', 3)), ["S18"]);
    // The node's labels change after the task was placed.
    let labeled = |disk: &str| {
        let mut node = node('n');
        node.spec.labels.insert("disk".into(), disk.into());
        node
    };
    let mut fixture = Fixture::new();
    fixture.put(labeled("ssd"));
    assert!(fixture.put(with_placement(constraints("node.labels.disk==ssd"))).is_empty());
    assert!(fixture.put(labeled("hdd")).is_empty(), "the control loops get time to react");
    let late = |fixture: &Fixture, now| {
        check_node_suitability(&fixture.snapshot(), Timestamp(now), Duration::from_nanos(100)).len()
    };
    assert_eq!(late(&fixture, 500), 0, "the service no longer has the constraint");
    let mut constrained = service();
    Arc::make_mut(&mut constrained.spec.task).placement = Some(constraints("node.labels.disk==ssd"));
    fixture.put(constrained);
    assert_eq!((late(&fixture, 50), late(&fixture, 500)), (0, 1));
    let mut paused = labeled("hdd");
    paused.spec.availability = Availability::Pause;
    fixture.put(paused);
    assert_eq!(late(&fixture, 500), 0);
}

// Promise: S19
#[test]
fn sharing_generic_resources_is_a_violation() {
    let gpu = |name: &str| GenericResource::Named { kind: "gpu".into(), value: name.into() };
    let ssd = |amount| GenericResource::Discrete { kind: "ssd".into(), amount };
    let fixture = || {
        let mut fixture = Fixture::new();
        let mut node = node('n');
        node.description.as_mut().unwrap().generic = vec![gpu("a"), gpu("b"), ssd(3)];
        fixture.put(node);
        fixture
    };
    let holds = |c: char, slot, requested: &[(&str, i64)], assigned: &[GenericResource]| {
        with(task(c, TaskState::Assigned), |t| {
            (t.id, t.slot, t.generic) = (id(c), slot, assigned.to_vec());
            let generic = requested.iter().map(|(k, n)| GenericRequest { kind: (*k).into(), amount: *n }).collect();
            let resources = ResourceRequirements { generic, ..ResourceRequirements::default() };
            Arc::make_mut(&mut t.spec).resources = Some(resources);
        })
    };
    let mut good = fixture();
    assert!(good.put(holds('t', 1, &[("gpu", 1), ("ssd", 2)], &[gpu("a"), ssd(2)])).is_empty());
    assert!(good.put(holds('u', 2, &[("gpu", 1)], &[gpu("b")])).is_empty());
    assert_eq!(good.put(holds('v', 3, &[("ssd", 2)], &[ssd(2)])), ["S19"], "4 held, capacity 3");
    for (requested, assigned, case) in [
        (&[("gpu", 2)][..], &[gpu("b")][..], "fewer GPUs than requested"),
        (&[("gpu", 1)], &[gpu("a")], "another task holds the GPU"),
        (&[("gpu", 1)], &[gpu("c")], "the node has no such GPU"),
    ] {
        let mut fixture = fixture();
        fixture.put(holds('t', 1, &[("gpu", 1)], &[gpu("a")]));
        assert_eq!(fixture.put(holds('u', 2, requested, assigned)), ["S19"], "{case}");
    }
    // A successor in the same slot may have the resource once its predecessor is stopping.
    let mut fixture = fixture();
    fixture.put(holds('t', 1, &[("gpu", 1)], &[gpu("a")]));
    fixture.put(with(holds('t', 1, &[("gpu", 1)], &[gpu("a")]), |t| t.desired = TaskState::Shutdown));
    assert!(fixture.put(with(holds('u', 1, &[("gpu", 1)], &[gpu("a")]), |t| t.desired = TaskState::Ready)).is_empty());
    // The node's capacity drops from 2 to 1 while the predecessor still holds 2. A successor that requests 1 fits.
    let mut fixture = Fixture::new();
    let has = |amount| {
        let mut node = node('n');
        node.description.as_mut().unwrap().generic = vec![ssd(amount)];
        node
    };
    fixture.put(has(2));
    fixture.put(holds('t', 1, &[("ssd", 2)], &[ssd(2)]));
    fixture.put(has(1));
    fixture.put(with(holds('t', 1, &[("ssd", 2)], &[ssd(2)]), |t| t.desired = TaskState::Shutdown));
    assert!(fixture.put(with(holds('u', 1, &[("ssd", 1)], &[ssd(1)]), |t| t.desired = TaskState::Ready)).is_empty());
    assert_eq!(fixture.put(holds('v', 2, &[("ssd", 1)], &[ssd(1)])), ["S19"], "2 held, capacity 1");
}

// Promise: S8, S12
#[test]
fn task_id_reuse_is_a_violation() {
    let (mut fixture, mut checker) = (Fixture::new(), HistoryChecker::new());
    let (_, commit, _) = fixture.commit(vec![Change::Put(task('t', TaskState::Pending).into())]);
    assert!(checker.observe(&commit).is_empty());
    fixture.change(vec![Change::Remove(id::<TaskId>('t').into())]);
    let (_, again, _) = fixture.commit(vec![Change::Put(task('t', TaskState::Pending).into())]);
    assert_eq!(checker.observe(&again)[0].invariant, "S12");
    assert_eq!(checker.observe(&commit)[0].invariant, "S8", "commits come in order");
}

// Promise: S10
#[test]
fn stale_and_lost_writes_are_detected() {
    let mut fixture = Fixture::new();
    let mut transaction = Transaction::new(Timestamp(1));
    transaction.update(service()); // read at version 0
    assert_eq!(check_cas(&fixture.snapshot(), &transaction, &Ok(()))[0].invariant, "S10");
    let rejected = Err(store::Conflict::Missing(id::<ServiceId>('s').into()));
    assert!(check_cas(&fixture.snapshot(), &transaction, &rejected).is_empty());
    let (_, commit, after) = fixture.commit(vec![Change::Put(service().into())]);
    assert!(check_acknowledged(commit.index, &transaction, &after).is_empty());
    assert_eq!(check_acknowledged(commit.index + 1, &transaction, &after)[0].invariant, "S10");
    let (_, other, after) = fixture.commit(vec![Change::Put(node('m').into())]);
    assert_eq!(check_acknowledged(other.index, &transaction, &after)[0].invariant, "S10");
}

// Promise: S10
#[test]
fn lost_removals_are_detected() {
    let mut fixture = Fixture::new();
    let remove = |c: char| Change::Remove(id::<NodeId>(c).into());
    let (_, commit, after) = fixture.commit(vec![remove('m')]);
    let check = |changes: Vec<Change>| {
        check_acknowledged(commit.index, &Transaction { changes, ..Transaction::default() }, &after)
    };
    assert_eq!(check(vec![remove('m'), remove('n')])[0].invariant, "S10");
    assert!(check(vec![remove('m'), remove('x')]).is_empty(), "removing an absent object changes nothing");
    assert!(check(vec![Change::Put(node('m').into()), remove('m')]).is_empty(), "the last change decides");
}

// Promise: S4
#[test]
fn equal_indexes_mean_equal_states() {
    let (a, mut b) = (Fixture::new(), Fixture::new());
    assert!(check_same_state(&a.snapshot(), &b.snapshot()).is_empty());
    assert_eq!(state_hash(&a.snapshot()), state_hash(&b.snapshot()));
    b.put(node('x'));
    assert!(check_same_state(&a.snapshot(), &b.snapshot()).is_empty(), "different indexes are not compared");
    let mut c = Fixture::new();
    c.put(node('y'));
    let violations = check_same_state(&b.snapshot(), &c.snapshot());
    assert_eq!(violations[0].to_string(), format!("S4: two managers at index 4 differ in node {}", "x".repeat(25)));
}

// Promise: L4, L5
#[test]
fn convergence_check_describes_differences() {
    let mut fixture = Fixture::new();
    let has = |fixture: &Fixture, expected: &str| {
        let found = fixture.divergences();
        assert!(found.iter().any(|u| u.contains(expected)), "{expected}: {found:?}");
    };
    has(&fixture, "0 of 1 slots are filled");
    fixture.put(with(task('t', TaskState::Pending), |t| t.status.err = "no suitable node".into()));
    has(&fixture, "is pending, but should be running (no suitable node)");
    assert!(check_converged(&fixture.snapshot()).unwrap_err()[0].explained);
    fixture.put(task('t', TaskState::Assigned));
    has(&fixture, "is assigned, but should be running");
    fixture.put(task('t', TaskState::Running));
    assert_eq!(fixture.divergences(), Vec::<String>::new());
    let mut changed = service();
    Arc::make_mut(&mut changed.spec.task).force_update = 1;
    changed.spec_version = 2;
    fixture.put(changed.clone());
    has(&fixture, "is outdated");
    let status = |state| UpdateStatus {
        state,
        started_at: Timestamp(0),
        completed_at: None,
        message: String::new(),
        spec_version: 2,
        details: Default::default(),
    };
    changed.update_status = Some(status(UpdateState::Paused));
    fixture.put(changed);
    assert_eq!(fixture.divergences(), Vec::<String>::new(), "paused");
    fixture.put(service());
    fixture.put(with(task('t', TaskState::Running), |t| t.desired = TaskState::Shutdown));
    has(&fixture, "should stop");
    has(&fixture, "no task that should run");
    fixture.put(with(task('t', TaskState::Shutdown), |t| t.desired = TaskState::Shutdown));
    fixture.change(vec![Change::Remove(id::<ServiceId>('s').into())]);
    has(&fixture, "L5: service");
}

// Promise: S30
#[test]
fn history_is_bounded() {
    let mut fixture = Fixture::new();
    for c in "abcde".chars() {
        fixture.put(with(task(c, TaskState::Failed), |t| t.desired = TaskState::Shutdown));
    }
    assert!(check_history(&fixture.snapshot()).is_empty());
    fixture.put(with(task('f', TaskState::Failed), |t| t.desired = TaskState::Shutdown));
    assert_eq!(check_history(&fixture.snapshot())[0].invariant, "S30");
}

/// Returns an operation that moves the volume `rows` from node `n` to node `m`. It is in the `Stopping` phase, in which
/// tasks that mount the volume must not start.
fn holding_move(c: char) -> VolumeOperation {
    VolumeOperation {
        id: id(c),
        meta: Meta::default(),
        kind: OperationKind::Move,
        trigger: OperationTrigger::User,
        volumes: [("rows".parse().unwrap(), OperationVolume::default())].into(),
        source: Some(id('n')),
        target: Some(id('m')),
        phase: OperationPhase::Stopping,
        phase_since: Timestamp(0),
        live_passes: 0,
        failures: 0,
        last_failure: None,
        stopped_at: None,
        released_at: None,
        outcome: None,
        details: model::OperationDetails::default(),
    }
}

fn finished_move() -> VolumeOperation {
    VolumeOperation { phase: OperationPhase::Finished, outcome: Some(OperationOutcome::Succeeded), ..holding_move('o') }
}

/// Returns a task that is assigned to node `n` and mounts the volume `rows`.
fn task_with_volume() -> Task {
    let mounts = vec![Mount { source: "rows".into(), target: "/data".into(), ..Mount::default() }];
    let spec = TaskSpec { runtime: ContainerSpec { mounts, ..ContainerSpec::default() }.into(), ..TaskSpec::default() };
    let status = TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() };
    Task { service_id: id('s'), node_id: Some(id('n')), spec: Arc::new(spec), status, ..testing::task() }
}

#[test]
fn volume_operation_overlaps_with_a_task_or_another_operation() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.put(holding_move('o')), [""; 0]);
    assert_eq!(fixture.put(task_with_volume()), ["S38"]);
    assert_eq!(fixture.put(holding_move('p')), ["S39"]);
    assert_eq!(fixture.put(finished_move()), ["S38"]);
}

#[test]
fn volume_returns_although_no_move_has_failed() {
    let mut back = holding_move('p');
    back.details.undoes = Some(id('o'));
    assert_eq!(Fixture::new().put(back), ["S39"]);
}

#[test]
fn move_returns_without_its_data() {
    for (origin, running_at, is_valid) in [
        (CopyOrigin::Volume, None, true),
        (CopyOrigin::Volume, Some(Timestamp(1)), false),
        (CopyOrigin::Swarm, None, false),
    ] {
        let mut fixture = Fixture::new();
        let (hostname, engine_id, since, services) = Default::default();
        let copies = vec![VolumeCopy { node: id('n'), hostname, engine_id, since, services, origin, staleness: None }];
        fixture.put(Volume { copies, ..Volume::new("rows".parse().unwrap()) });
        let status = TaskStatus { state: TaskState::Failed, running_at, ..TaskStatus::default() };
        fixture.put(Task { node_id: Some(id('m')), status, ..task_with_volume() });
        let mut arrived = VolumeOperation { phase: OperationPhase::CleaningUp, ..finished_move() };
        arrived.details.awaited.insert(id('s'));
        fixture.put(arrived);

        let (mut failed, mut back) = (finished_move(), holding_move('p'));
        failed.details.start_failure = Some("no such device".into());
        std::mem::swap(&mut back.source, &mut back.target);
        (back.kind, back.details.undoes) = (OperationKind::Restore { at: None }, Some(id('o')));
        let violated = fixture.change(vec![Change::Put(failed.into()), Change::Put(back.into())]);
        assert_eq!(!violated.contains(&"S39"), is_valid, "{running_at:?}");
    }
}

#[test]
fn task_is_placed_on_a_stale_copy() {
    let (mut fixture, mut checker) = (Fixture::new(), VolumeChecker::default());
    for (object, violations) in [(Object::from(finished_move()), 0), (task_with_volume().into(), 1)] {
        let (before, commit, after) = fixture.commit(vec![Change::Put(object)]);
        assert_eq!(checker.observe(&before, &commit, &after).len(), violations);
    }
}
