//! Tests the invariant checks for rolling updates (S21, S49) and canary deployments (S46). The checks must report
//! each violation and accept valid commits.

use model::*;
use std::sync::Arc;
use store::{Change, Event, Object, Store, Transaction};
use swarmlite_invariants::check_commit;

/// A service with four healthy replicas on one node and an update parallelism of two. Its spec has just been updated to
/// another image.
struct Fixture {
    store: Store,
    index: u64,
}

fn id<T: std::str::FromStr<Err = InvalidId>>(c: char) -> T {
    c.to_string().repeat(25).parse().expect("a valid ID")
}

fn image(name: &str) -> Arc<TaskSpec> {
    Arc::new(TaskSpec {
        runtime: ContainerSpec { image: name.into(), ..ContainerSpec::default() }.into(),
        ..TaskSpec::default()
    })
}

fn node() -> Node {
    Node { id: id('n'), ..testing::node("h1") }
}

fn service(version: u64) -> Service {
    let web = testing::service("web");
    let spec = |name| ServiceSpec {
        task: image(name),
        mode: Mode::Replicated { replicas: 4 },
        update: Some(UpdateConfig { parallelism: 2, ..UpdateConfig::default() }),
        rollback: Some(UpdateConfig { parallelism: 1, ..UpdateConfig::default() }),
        ..web.spec.clone()
    };
    Service {
        id: id('s'),
        spec: spec(if version == 1 { "v1" } else { "v2" }),
        spec_version: version,
        previous_spec: (version > 1).then(|| spec("v1")),
        ..web
    }
}

fn in_state(state: UpdateState) -> Service {
    let service = service(2);
    let update_status = Some(UpdateStatus {
        state,
        started_at: Timestamp(1),
        completed_at: None,
        message: String::new(),
        spec_version: service.spec_version,
        details: Default::default(),
    });
    Service { update_status, ..service }
}

/// Returns the task of a slot and version. Its ID repeats one character, chosen by the slot: `1` to `4` for version 1,
/// and `a` to `d` for version 2.
fn task(slot: u64, version: u64, state: TaskState) -> Task {
    let names = if version == 1 { ['1', '2', '3', '4'] } else { ['a', 'b', 'c', 'd'] };
    Task {
        id: id(names[slot as usize - 1]),
        service_id: id('s'),
        slot,
        spec: image(if version == 1 { "v1" } else { "v2" }),
        spec_version: version,
        node_id: Some(id('n')),
        desired: if version == 1 { TaskState::Running } else { TaskState::Ready },
        status: TaskStatus { state, ..TaskStatus::default() },
        ..testing::task()
    }
}

/// Returns the changes that replace the slots' tasks: the new tasks are ready, and the old ones are told to stop.
fn replace(slots: std::ops::RangeInclusive<u64>) -> Vec<Change> {
    let stopped = |slot| Task { desired: TaskState::Shutdown, ..task(slot, 1, TaskState::Running) };
    slots.flat_map(|slot| [put(stopped(slot)), put(task(slot, 2, TaskState::Ready))]).collect()
}

fn put(object: impl Into<Object>) -> Change {
    Change::Put(object.into())
}

impl Fixture {
    fn new(service: Service) -> Fixture {
        let mut fixture = Fixture { store: Store::new(), index: 0 };
        let tasks = (1..=4).map(|slot| put(task(slot, 1, TaskState::Running)));
        fixture.commit([put(node()), put(service)].into_iter().chain(tasks).collect());
        fixture
    }

    fn commit(&mut self, changes: Vec<Change>) -> Vec<String> {
        let (before, mut stream) = (self.store.snapshot(), self.store.changes());
        self.index += 1;
        let transaction = Transaction { at: Timestamp(self.index), changes, ..Transaction::default() };
        self.store.apply(self.index, &transaction).expect("the transaction has no preconditions");
        let Some(Event::Commit(commit)) = stream.try_next() else { panic!("nothing was changed") };
        let all = check_commit(&before, &commit, &self.store.snapshot());
        all.into_iter().filter(|v| ["S21", "S46", "S49"].contains(&v.invariant)).map(|v| v.message).collect()
    }
}

// Promise: S21
#[test]
fn exceeding_parallelism_is_a_violation() {
    let mut fixture = Fixture::new(service(2));
    assert_eq!(fixture.commit(replace(1..=2)), [""; 0], "two at once");
    let third = fixture.commit(replace(3..=3));
    assert!(third[0].starts_with("3 tasks of service") && third[0].ends_with("the parallelism is 2"), "{third:?}");
    let mut fixture = Fixture::new(service(2));
    assert_eq!(fixture.commit(replace(1..=4)).len(), 1, "all at once");
}

// Promise: S21
#[test]
fn stop_before_replacement_is_ready_is_a_violation() {
    let stopped = Task { desired: TaskState::Shutdown, ..task(1, 1, TaskState::Running) };
    let found = Fixture::new(service(2)).commit(vec![put(stopped), put(task(1, 2, TaskState::Preparing))]);
    assert!(matches!(&found[..], [only] if only.contains("was stopped before its replacement")), "{found:?}");
}

// Promise: S49
#[test]
fn old_version_restarts_only_beside_a_waiting_task() {
    let ended = |version| Task { desired: TaskState::Shutdown, ..task(1, version, TaskState::Failed) };
    let restarted = Task { id: id('r'), ..task(1, 1, TaskState::Assigned) };
    let waiting = Task { id: id('w'), node_id: None, ..task(1, 2, TaskState::Pending) };
    let mut has_run = ended(2);
    has_run.status.running_at = Some(Timestamp(1));
    for (history, new, problem) in [
        (vec![waiting.clone()], restarted.clone(), None),
        (vec![], restarted.clone(), Some("no task of the new version waits for a node")),
        (vec![waiting.clone(), has_run], restarted.clone(), Some("the new version has run in its slot")),
        (vec![waiting], Task { node_id: None, ..restarted }, Some("it has no node")),
    ] {
        let mut fixture = Fixture::new(in_state(UpdateState::Updating));
        fixture.commit(history.into_iter().chain([ended(1)]).map(put).collect());
        let found = fixture.commit(vec![put(new)]);
        assert_eq!(found.first().and_then(|message| message.split("although ").nth(1)), problem);
    }
}

#[test]
fn running_replacements_free_up_parallelism() {
    let mut fixture = Fixture::new(service(2));
    assert_eq!(fixture.commit(replace(1..=2)), [""; 0]);
    let runs = |slot| put(task(slot, 2, TaskState::Running));
    assert_eq!(fixture.commit(vec![runs(1), runs(2)]), [""; 0]);
    assert_eq!(fixture.commit(replace(3..=4)), [""; 0]);
}

#[test]
fn zero_parallelism_is_unlimited() {
    let mut unbounded = service(2);
    unbounded.spec.update = Some(UpdateConfig { parallelism: 0, ..UpdateConfig::default() });
    assert_eq!(Fixture::new(unbounded).commit(replace(1..=4)), [""; 0]);
}

#[test]
fn default_parallelism_is_one() {
    let mut unconfigured = service(2);
    unconfigured.spec.update = None;
    assert_eq!(Fixture::new(unconfigured.clone()).commit(replace(1..=1)), [""; 0]);
    assert_eq!(Fixture::new(unconfigured).commit(replace(1..=2)).len(), 1);
}

#[test]
fn rollback_uses_its_own_parallelism() {
    let mut fixture = Fixture::new(in_state(UpdateState::RollbackStarted));
    assert_eq!(fixture.commit(replace(1..=1)), [""; 0]);
    assert_eq!(fixture.commit(replace(2..=2)).len(), 1);
}

// Promise: S21
#[test]
fn replacing_while_paused_is_a_violation() {
    for state in [UpdateState::Paused, UpdateState::RollbackPaused] {
        let found = Fixture::new(in_state(state)).commit(replace(1..=1));
        assert!(found[0].contains("is paused, and replaces 1 tasks"), "{found:?}");
    }
}

/// Replacing a task that failed, or whose node is drained or down, is not part of the update and is allowed even while
/// the update is paused.
#[test]
fn forced_replacements_are_not_violations() {
    let replaced_after = |change: &dyn Fn(&mut Fixture)| {
        let mut fixture = Fixture::new(in_state(UpdateState::Paused));
        change(&mut fixture);
        fixture.commit(replace(1..=4))
    };
    let on = |f: fn(&mut Node)| {
        let mut node = node();
        f(&mut node);
        replaced_after(&|fixture| _ = fixture.commit(vec![put(node.clone())]))
    };
    assert_eq!(on(|n| n.spec.availability = Availability::Drain), [""; 0], "drained");
    assert_eq!(on(|n| n.status.state = NodeState::Down), [""; 0], "down");
    assert!(!on(|n| n.spec.availability = Availability::Pause).is_empty(), "a paused node keeps its tasks");
    let failed = replaced_after(&|fixture| {
        let failed = (1..=4).map(|slot| put(task(slot, 1, TaskState::Failed)));
        assert_eq!(fixture.commit(failed.collect()), [""; 0]);
    });
    assert_eq!(failed, [""; 0], "failed tasks may be replaced");
}

#[test]
fn evicted_task_does_not_count_as_an_update() {
    let mut fixture = Fixture::new(in_state(UpdateState::Paused));
    let mut changes = replace(1..=1);
    let mut left = Task { desired: TaskState::Shutdown, ..task(1, 1, TaskState::Running) };
    left.status.set_stop_reason(StopReason::NodeUnsuitable);
    changes[0] = put(left);
    assert_eq!(fixture.commit(changes), [""; 0]);
}

/// Two kinds of replacement do not count toward the parallelism. In the first, the old task already matches the
/// service's spec. In the second, the service's spec changes in the same commit.
#[test]
fn only_outdated_tasks_count() {
    let mut same = service(2);
    same.spec.task = image("v1");
    let mut fixture = Fixture::new(same);
    let mut changes = replace(1..=4);
    changes.retain(|c| !matches!(c, Change::Put(Object::Task(t)) if t.spec_version == 1));
    assert_eq!(fixture.commit(changes), [""; 0]);
    let mut fixture = Fixture::new(service(1));
    let mut changes = vec![put(service(2))];
    changes.extend(replace(1..=4));
    assert_eq!(fixture.commit(changes), [""; 0], "the service changed in the same commit");
}

// Promise: S21
#[test]
fn rollback_must_restore_the_previous_spec() {
    let rolled_back = |to: Arc<TaskSpec>, mode: Mode| {
        let mut fixture = Fixture::new(service(2));
        let mut back = in_state(UpdateState::RollbackStarted);
        back.spec_version = 3;
        back.update_status.as_mut().expect("an update status").spec_version = 3;
        (back.spec.task, back.spec.mode, back.previous_spec) = (to, mode, None);
        fixture.commit(vec![put(back)])
    };
    let four = Mode::Replicated { replicas: 4 };
    assert_eq!(rolled_back(image("v1"), four.clone()), [""; 0]);
    assert!(rolled_back(image("v0"), four)[0].contains("to a spec other than its previous one"));
    assert_eq!(rolled_back(image("v1"), Mode::Replicated { replicas: 5 }).len(), 1, "another number of replicas");
}

// Promise: S46
#[test]
fn losing_the_stable_version_is_a_violation() {
    let mut deploying = in_state(UpdateState::Updating);
    deploying.progress.canary = Some(Box::new(CanaryDeployment {
        stable: service(1).spec,
        stable_version: 1,
        tasks: Default::default(),
        running_since: None,
        is_withdrawn: false,
    }));
    let found = |change: Change| Fixture::new(deploying.clone()).commit(vec![change]).join("; ");
    let canary = task(1, 2, TaskState::Assigned);
    assert_eq!(found(put(canary.clone())), "");
    for desired in [TaskState::Shutdown, TaskState::Remove] {
        assert!(found(put(Task { desired, ..task(1, 1, TaskState::Running) })).contains("before the promotion"));
    }
    assert!(found(put(Task { slot: 5, ..canary.clone() })).contains("without a stable task"));
    assert!(found(put(Task { spec_version: 1, ..canary })).contains("not created from the stable spec"));
    let overwritten = Service { previous_spec: Some(service(2).spec), ..deploying.clone() };
    assert!(found(put(overwritten)).contains("rollback target"));
}
