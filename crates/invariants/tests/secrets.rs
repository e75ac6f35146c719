//! Tests that the checker detects violations of these invariants in `docs/internals/specification.md`:
//!
//! - S12: a task's identity never changes.
//! - S22: secret and config data reaches only the nodes that need it, and is deleted once it is unused.
//! - S23: the secrets and configs that a service references exist, with their data.

use model::*;
use std::sync::Arc;
use store::{Change, Event, Snapshot, Store, Transaction};
use swarmlite_invariants::{HistoryChecker, check_commit, check_pruned, check_state};

fn id<T: std::str::FromStr<Err = InvalidId>>(c: char) -> T {
    c.to_string().repeat(25).parse().unwrap()
}

fn secret(data_version: u64) -> Secret {
    Secret { id: id('k'), data_version, ..testing::secret("key") }
}

fn version(version: u64) -> PayloadId {
    PayloadId { of: DependencyId::Secret(id('k')), version }
}

fn payload(n: u64) -> Payload {
    testing::payload(version(n), *b"x")
}

fn spec(version: Option<u64>, signal: Option<&str>) -> Arc<TaskSpec> {
    let mut spec = TaskSpec::default();
    spec.container_mut().unwrap().secrets = vec![SecretReference {
        secret_id: id('k'),
        secret_name: "key".parse().unwrap(),
        target: FileTarget {
            path: "key".parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: FileMode::DEFAULT,
            is_directory: false,
        },
        given: DataSelection { version, signal: signal.and_then(Signal::parse), templating: None },
        variables: Default::default(),
    }];
    Arc::new(spec)
}

fn service(task: Arc<TaskSpec>) -> Service {
    let web = testing::service("web");
    Service { id: id('s'), spec: ServiceSpec { task, ..web.spec }, ..web }
}

fn task(spec: Arc<TaskSpec>, desired: TaskState) -> Task {
    Task { id: id('t'), service_id: id('s'), spec, node_id: Some(id('n')), desired, ..testing::task() }
}

/// Applies the commits in order, and returns the final state and the invariants that the last commit violated.
fn apply_commits(commits: Vec<Vec<Change>>) -> (Snapshot, Vec<&'static str>) {
    let store = Store::new();
    let mut changes = store.changes();
    let mut violated = Vec::new();
    for (n, commit) in commits.into_iter().enumerate() {
        let before = store.snapshot();
        let transaction = Transaction { changes: commit, ..Transaction::default() };
        store.apply(n as u64 + 1, &transaction).unwrap();
        let Some(Event::Commit(commit)) = changes.try_next() else { panic!("expected a commit") };
        violated = check_commit(&before, &commit, &store.snapshot()).iter().map(|v| v.invariant).collect();
    }
    (store.snapshot(), violated)
}

fn put(object: impl Into<store::Object>) -> Change {
    Change::Put(object.into())
}

// Promise: S23
#[test]
fn s23_detects_missing_secret_or_data() {
    let violated =
        |changes| check_state(&apply_commits(vec![changes]).0).iter().map(ToString::to_string).collect::<Vec<_>>();
    assert!(violated(vec![put(secret(1)), put(payload(1)), put(service(spec(None, None)))]).is_empty());
    let gone = violated(vec![put(service(spec(None, None)))]);
    assert_eq!(gone, [format!("S23: service web uses secret {}, which does not exist", "k".repeat(25))]);
    let empty = violated(vec![put(secret(2)), put(payload(1))]);
    assert_eq!(empty, [format!("S23: secret {} version 2 is current, but its data does not exist", "k".repeat(25))]);
}

// Promise: S22
#[test]
fn s22_detects_unused_data() {
    let kept = |changes| check_pruned(&apply_commits(vec![changes]).0).len();
    let base = || vec![put(secret(2)), put(payload(1)), put(payload(2))];
    assert_eq!(kept(base()), 1, "version 1 is unused");
    let with = |change| base().into_iter().chain([change]).collect();
    assert_eq!(kept(with(put(service(spec(Some(1), None))))), 0);
    assert_eq!(kept(with(put(service(spec(Some(2), None))))), 1);
    let rolled = Service { previous_spec: Some(service(spec(Some(1), None)).spec), ..service(spec(Some(2), None)) };
    assert_eq!(kept(with(put(rolled))), 0, "it is needed for a rollback");
    assert_eq!(kept(with(put(task(spec(Some(1), None), TaskState::Running)))), 0);
    assert_eq!(kept(with(put(task(spec(Some(1), None), TaskState::Shutdown)))), 1);
    assert_eq!(kept(vec![put(payload(1))]), 1, "its secret is gone");
}

// Promise: S22
#[test]
fn s22_detects_unassigned_data_on_a_node() {
    let store = Store::new();
    let mut changes = store.changes();
    let mut checker = HistoryChecker::new();
    let change = put(task(spec(Some(1), None), TaskState::Running));
    store.apply(1, &Transaction { changes: vec![change], ..Transaction::default() }).unwrap();
    let Some(Event::Commit(commit)) = changes.try_next() else { panic!("expected a commit") };
    assert!(checker.observe(&commit).is_empty());
    assert!(checker.check_held(&id('n'), &[version(1)]).is_empty());
    assert_eq!(checker.check_held(&id('n'), &[version(1), version(2)]).len(), 1, "another version");
    let elsewhere = checker.check_held(&id('m'), &[version(1)]);
    assert!(elsewhere[0].to_string().starts_with("S22: node mmm"), "{elsewhere:?}");
}

// Promise: S12
#[test]
fn s12_allows_only_signaled_data_changes() {
    let change = |from: Arc<TaskSpec>, to: Arc<TaskSpec>| {
        let task = |spec| vec![put(task(spec, TaskState::Running))];
        apply_commits(vec![task(from), task(to)]).1
    };
    assert!(change(spec(Some(1), None), spec(Some(2), Some("HUP"))).is_empty());
    assert_eq!(change(spec(Some(1), None), spec(Some(2), None)), ["S12"]);
    let mut other = spec(Some(2), Some("HUP")).as_ref().clone();
    other.container_mut().unwrap().image = "other".into();
    assert_eq!(change(spec(Some(1), None), Arc::new(other)), ["S12"]);
}
