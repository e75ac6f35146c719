//! Tests of secret rotation. Each change to a secret's data creates a numbered data version. The tests check which
//! version each service uses and when an old version is pruned. A label selects the update policy: `roll` (the default)
//! replaces the tasks, `signal` updates the data in running tasks, and `keep` leaves the old version in use.
use crate::common::*;
use model::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Conflict, Snapshot, Transaction};
use swarmlite_control::change::secret::{self, SecretUpdate};
use swarmlite_control::change::{self, Rejection};
use swarmlite_control::{Budget, data_versions};

fn labels(update: &str) -> BTreeMap<String, String> {
    if update.is_empty() { BTreeMap::new() } else { [(UpdateBy::LABEL.to_owned(), update.to_owned())].into() }
}

fn data(text: &str) -> Data {
    Data::of_secret(text.as_bytes()).unwrap()
}

/// Returns the ID of the secret named `s{n}`, if it exists. A re-created secret has a new ID.
fn existing(snapshot: &Snapshot, n: u8) -> Option<SecretId> {
    snapshot.secrets().find(|s| s.spec.name.as_str() == format!("s{n}")).map(|s| s.id.clone())
}

fn create(world: &mut World, n: u8, update: &str) -> SecretId {
    let spec = DependencySpec { name: format!("s{n}").parse().unwrap(), labels: labels(update), templating: None };
    let id: SecretId = format!("secret{:019}", world.snapshot().index()).parse().unwrap();
    let new = Dependency::new(id.clone().into(), spec);
    let tx = secret::create(&world.snapshot(), new, data("one"), world.now).unwrap();
    world.apply(&tx).unwrap();
    id
}

/// Builds the transaction for a user's update of the secret.
fn changed(
    world: &World,
    id: &SecretId,
    labels: BTreeMap<String, String>,
    text: &str,
) -> Result<Transaction, Rejection> {
    let snapshot = world.snapshot();
    let old = snapshot.dependency(&id.clone().into()).unwrap();
    let request = SecretUpdate { version: old.meta.version, labels, data: Some(data(text)) };
    secret::update(&snapshot, &old, request, world.now)
}

/// Stores new data. Returns false if the update is rejected.
fn update(world: &mut World, id: &SecretId, text: &str) -> bool {
    let labels = world.snapshot().secret(id).unwrap().spec.labels.clone();
    let Ok(tx) = changed(world, id, labels, text) else { return false };
    assert_eq!(tx.changes.len(), 2, "a new version");
    world.apply(&tx).unwrap();
    true
}

fn removal(world: &World, id: &SecretId) -> Result<Transaction, Rejection> {
    let snapshot = world.snapshot();
    secret::remove(&snapshot, &snapshot.dependency(&id.clone().into()).unwrap(), world.now)
}

fn remove(world: &mut World, id: &SecretId) -> Result<(), String> {
    match removal(world, id) {
        Ok(tx) => world.apply(&tx).map_err(|e| e.to_string()),
        Err(Rejection::InUse(by)) => Err(by.to_string()),
        Err(other) => Err(format!("{other:?}")),
    }
}

fn reference(id: &SecretId) -> SecretReference {
    SecretReference {
        secret_id: id.clone(),
        secret_name: "s".parse().unwrap(),
        target: FileTarget {
            path: id.as_str().parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: FileMode::DEFAULT,
            is_directory: false,
        },
        given: DataSelection::default(),
        variables: Default::default(),
    }
}

fn using(ids: &[&SecretId]) -> TaskSpec {
    let mut task = image("v1");
    task.container_mut().unwrap().secrets = ids.iter().map(|id| reference(id)).collect();
    task
}

/// Returns the version of the first secret in each running task.
fn versions(world: &World, id: &ServiceId) -> Vec<u64> {
    let version = |t: &Arc<Task>| t.spec.container().unwrap().secrets[0].given.version.unwrap();
    world.running(id).iter().map(version).collect()
}

fn stored_versions(world: &World, id: &SecretId) -> Vec<u64> {
    world.snapshot().payloads_of(&DependencyId::Secret(id.clone())).map(|p| p.id.version).collect()
}

fn force(world: &mut World, id: &ServiceId) {
    world.change_service(id, |s| {
        let task = Arc::make_mut(&mut s.task);
        task.force_update += 1;
        // Clear the data versions, because a real client does not send them.
        task.container_mut().unwrap().secrets.iter_mut().for_each(|r| r.given = DataSelection::default());
    });
}

#[test]
fn rollback_reverts_data_merged_into_update() {
    let mut world = World::with_nodes(2);
    let secret = create(&mut world, 1, "");
    let mut task = using(&[&secret]);
    task.container_mut().unwrap().secrets[0].secret_name = "s1".parse().unwrap();
    let id = world.create_service("web", 2, task);
    world.settle();
    assert!(update(&mut world, &secret, "two"));
    world.control();
    change_by_user(&mut world, &id, Some("v2"));
    world.settle();
    assert_eq!(versions(&world, &id), [2, 2]);
    change_by_user(&mut world, &id, None);
    world.settle();
    assert_eq!(versions(&world, &id), [1, 1]);
    assert_eq!(world.running(&id)[0].spec.container().unwrap().image, "v1");
}

/// Updates the image, or rolls the service back if `image` is `None`.
fn change_by_user(world: &mut World, id: &ServiceId, image: Option<&str>) {
    let service = world.service(id);
    let mut spec = service.spec.clone();
    let container = Arc::make_mut(&mut spec.task).container_mut().unwrap();
    container.image = image.unwrap_or_default().into();
    container.secrets[0].secret_name = "s1".parse().unwrap();
    let request = change::service::ServiceUpdate { version: service.meta.version, spec, rollback: image.is_none() };
    let tx = change::service::update(&world.snapshot(), &service, request, world.now).unwrap();
    world.apply(&tx).unwrap();
}

#[test]
fn deferred_update_also_defers_new_data() {
    let mut world = World::with_nodes(2);
    let secret = create(&mut world, 1, "");
    let id = world.create_service_with("web", 1, using(&[&secret]), |s| {
        s.after = [("db".parse().unwrap(), DependencyCondition::Running)].into();
    });
    world.settle();
    assert!(update(&mut world, &secret, "two"));
    world.settle();
    assert_eq!(versions(&world, &id), [2], "the service is not waiting");

    change_by_user(&mut world, &id, Some("v2"));
    world.settle();
    assert!(update(&mut world, &secret, "three"));
    let node = world.running(&id)[0].node_id.clone().unwrap();
    world.change_node(&node, |n| n.spec.availability = Availability::Drain);
    world.settle();
    assert_eq!((versions(&world, &id), stored_versions(&world, &secret)), (vec![2], vec![1, 2, 3]));
    assert_eq!(world.running(&id)[0].spec.container().unwrap().image, "v1");

    world.create_service("db", 1, image("db"));
    world.settle();
    assert_eq!(versions(&world, &id), [3]);
    assert_eq!(world.running(&id)[0].spec.container().unwrap().image, "v2");
}

fn ids(tasks: &[Arc<Task>]) -> Vec<TaskId> {
    tasks.iter().map(|t| t.id.clone()).collect()
}

// Promise: secret-wait
#[test]
fn new_data_rolls_out_like_any_update() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "");
    let id = world.create_service("web", 3, using(&[&secret]));
    world.settle();
    assert_eq!(versions(&world, &id), [1, 1, 1]);
    let service = world.service(&id);
    assert_eq!((service.spec_version, service.update_status, service.previous_spec), (1, None, None), "no update");
    // A client's scale request omits the data versions. The omission must not cause any task to be replaced.
    let before = ids(&world.running(&id));
    let old = world.service(&id).spec;
    world.change_service(&id, |s| {
        s.mode = Mode::Replicated { replicas: 4 };
        Arc::make_mut(&mut s.task).container_mut().unwrap().secrets[0].given = DataSelection::default();
        s.keep_data_versions(&old);
    });
    world.settle();
    assert!(before.iter().all(|t| ids(&world.running(&id)).contains(t)));
    assert_eq!(world.update_state(&id), None);

    assert!(update(&mut world, &secret, "two"));
    world.control();
    assert_eq!(world.update_state(&id), Some((UpdateState::Updating, "update in progress".into())));
    assert_eq!(world.active(&id).iter().filter(|t| t.status.state != TaskState::Running).count(), 1, "one at a time");
    assert_eq!(stored_versions(&world, &secret), [1, 2], "the old version is kept while it is in use");
    world.settle();
    assert_eq!(versions(&world, &id), [2; 4]);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);
    assert_eq!(stored_versions(&world, &secret), [1, 2], "the user may want to roll back");
    assert!(update(&mut world, &secret, "three"));
    world.settle();
    assert_eq!((versions(&world, &id), stored_versions(&world, &secret)), (vec![3; 4], vec![2, 3]));
}

// Promise: secret-wait
#[test]
fn identical_data_creates_no_version() {
    let mut world = World::with_nodes(1);
    let secret = create(&mut world, 1, "");
    let id = world.create_service("web", 1, using(&[&secret]));
    world.settle();
    let before = ids(&world.running(&id));
    let tx = changed(&world, &secret, labels("keep"), "one").unwrap();
    assert_eq!(tx.changes.len(), 1, "no new version");
    world.apply(&tx).unwrap();
    world.settle();
    assert_eq!(ids(&world.running(&id)), before);
    assert_eq!(world.snapshot().secret(&secret).unwrap().spec.labels, labels("keep"));
}

// Promise: secret-roll
#[test]
fn keep_policy_pins_data_until_service_update() {
    let mut world = World::with_nodes(2);
    let secret = create(&mut world, 1, "keep");
    let id = world.create_service("web", 2, using(&[&secret]));
    let rolls = world.create_service_with("rolls", 1, using(&[&secret]), |s| s.labels = labels("roll"));
    world.settle();
    let before = ids(&world.running(&id));
    assert!(update(&mut world, &secret, "two"));
    world.settle();
    assert_eq!(
        (ids(&world.running(&id)), versions(&world, &rolls)),
        (before, vec![2]),
        "the service's label takes precedence"
    );
    world.scale(&id, 3);
    world.settle();
    assert_eq!(versions(&world, &id), [1, 1, 1], "all tasks of a service use the same version");
    force(&mut world, &id);
    world.settle();
    assert_eq!(versions(&world, &id), [2, 2, 2]);
}

// Promise: secret-roll
#[test]
fn signal_policy_updates_running_tasks() {
    let mut world = World::with_nodes(2);
    let secret = create(&mut world, 1, "signal:SIGUSR1");
    let id = world.create_service("web", 3, using(&[&secret]));
    world.settle();
    let before = ids(&world.running(&id));
    assert!(update(&mut world, &secret, "two"));
    world.settle();
    assert_eq!((ids(&world.running(&id)), versions(&world, &id)), (before, vec![2, 2, 2]));
    let usr1 = Signal::parse("SIGUSR1");
    assert!(world.running(&id).iter().all(|t| t.spec.container().unwrap().secrets[0].given.signal == usr1));
    assert_eq!((world.service(&id).spec_version, world.update_state(&id)), (1, None), "no update");
    assert_eq!(stored_versions(&world, &secret), [2]);
    // If a second secret of the service has the `roll` policy and changes too, the tasks are replaced.
    let other = create(&mut world, 2, "roll");
    let both = world.create_service("both", 1, using(&[&secret, &other]));
    world.settle();
    let before = ids(&world.running(&both));
    world.apply(&Transaction::new(world.now)).unwrap();
    assert!(update(&mut world, &secret, "three"));
    assert!(update(&mut world, &other, "two"));
    world.settle();
    let now = world.running(&both);
    assert_ne!(ids(&now), before);
    assert_eq!(now[0].spec.payloads().map(|p| p.version).collect::<Vec<_>>(), [3, 2]);
}

// Promise: secret-wait
#[test]
fn new_registry_auth_keeps_signaled_tasks() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "signal");
    let id = world.create_service("web", 2, using(&[&secret]));
    world.settle();
    assert!(update(&mut world, &secret, "two"));
    world.settle();
    let before = ids(&world.running(&id));
    // Simulate `service update --with-registry-auth --replicas 3`.
    let old = world.service(&id).spec;
    world.change_service(&id, |s| {
        s.mode = Mode::Replicated { replicas: 3 };
        let container = Arc::make_mut(&mut s.task).container_mut().unwrap();
        container.registry_auth = Some(RegistryAuth("new".into()));
        container.secrets[0].given = DataSelection::default();
        s.keep_data_versions(&old);
    });
    world.settle();
    assert!(before.iter().all(|t| ids(&world.running(&id)).contains(t)));
    assert_eq!(versions(&world, &id), [2; 3]);
    let auth = world.service(&id).spec.task.container().unwrap().registry_auth.clone();
    assert_eq!(auth, Some(RegistryAuth("new".into())), "the new credentials are stored for the next pull");
    // The tasks still receive new data by signal instead of being replaced.
    let before = ids(&world.running(&id));
    assert!(update(&mut world, &secret, "three"));
    world.settle();
    assert_eq!((ids(&world.running(&id)), versions(&world, &id)), (before, vec![3; 3]));
}

// Promise: secret-roll
#[test]
fn bad_data_pauses_update_until_user_acts() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "");
    let id = world.create_service("web", 3, using(&[&secret]));
    world.settle();
    assert!(update(&mut world, &secret, "bad"));
    world.control();
    let new = world.active(&id).into_iter().find(|t| t.spec_version == 2).unwrap();
    world.set_status(&new.id, TaskState::Rejected);
    world.run_for(SECOND);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
    assert_eq!(versions(&world, &id), [1, 1, 1]);
    world.change_leader();
    world.run_for(SECOND * 3);
    assert_eq!(versions(&world, &id), [1, 1, 1], "a new leader leaves it paused");
    // New data does not resume the update, because the data may come from automation that is unaware of the failure.
    let before = world.service(&id).previous_spec;
    assert!(update(&mut world, &secret, "good"));
    world.run_for(SECOND * 600);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
    assert!(!versions(&world, &id).contains(&3) && world.service(&id).previous_spec == before);
    // Any change to the service resumes the update, with the current data.
    world.change_service(&id, |s| _ = s.labels.insert("seen".into(), "to".into()));
    world.control();
    let new = world.active(&id).into_iter().filter(|t| t.spec_version > 2);
    assert!(new.flat_map(|t| t.spec.payloads().map(|p| p.version).collect::<Vec<_>>()).all(|v| v == 3));
    world.settle();
    assert_eq!(versions(&world, &id), [3, 3, 3]);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Completed);
}

// Promise: secret-roll
#[test]
fn rolled_back_data_is_not_retried() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "");
    let id = world.create_service_with("web", 3, using(&[&secret]), |s| {
        s.update = Some(UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() });
    });
    world.settle();
    assert!(update(&mut world, &secret, "bad"));
    world.control();
    let new = world.active(&id).into_iter().find(|t| t.spec_version == 2).unwrap();
    world.set_status(&new.id, TaskState::Rejected);
    world.settle();
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::RollbackCompleted);
    assert_eq!((versions(&world, &id), stored_versions(&world, &secret)), (vec![1, 1, 1], vec![1, 2]));
    world.change_leader();
    world.run_for(SECOND * 600);
    assert_eq!(versions(&world, &id), [1, 1, 1]);
    assert!(update(&mut world, &secret, "good"));
    world.settle();
    assert_eq!(versions(&world, &id), [3, 3, 3]);
}

#[test]
fn rollback_to_removed_secret_pauses() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "");
    let id = world.create_service_with("web", 3, using(&[&secret]), |s| {
        s.update = Some(UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() });
    });
    world.settle();
    world.change_service(&id, |s| s.task = Arc::new(image("crash")));
    assert_eq!(remove(&mut world, &secret), Ok(()), "the current spec no longer references the secret");
    world.run_for(SECOND * 60);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
    // The running tasks still have the data.
    assert!(!versions_left(&world, &id).is_empty() && stored_versions(&world, &secret) == [1]);
    world.set_image(&id, "v2");
    world.settle();
    assert!(stored_versions(&world, &secret).is_empty());
}

// Promise: secret-roll
#[test]
fn rollback_uses_current_data_if_old_is_pruned() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "keep");
    let id = world.create_service_with("web", 1, using(&[&secret]), |s| {
        s.update = Some(UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() });
    });
    world.settle();
    world.change_service(&id, |s| s.task = Arc::new(image("crash")));
    assert!(update(&mut world, &secret, "two"));
    // The update stops the only task that uses version 1, so that version is pruned. The replacement task then fails.
    world.run_for(SECOND * 60);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::RollbackCompleted);
    assert_eq!(
        (versions(&world, &id), stored_versions(&world, &secret)),
        (vec![2], vec![2]),
        "the rollback uses the current version"
    );
}

// Promise: secret-largest
#[test]
fn rollout_to_many_services_fits_log_entries() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "");
    let mut task = using(&[&secret]);
    task.container_mut().unwrap().env = (0..200).map(|n| format!("VARIABLE_{n}={}", "x".repeat(100))).collect();
    let services: Vec<ServiceId> = (0..64).map(|n| world.create_service(&format!("web{n}"), 1, task.clone())).collect();
    world.control();
    assert!(update(&mut world, &secret, "two"));
    let batch =
        swarmlite_control::reconcile_services(&world.snapshot(), services.clone(), world.now, Budget::default());
    assert_eq!(batch.transaction.encode().map(|_| ()), Ok(()));
    // Services that did not fit into this transaction are scheduled for another pass immediately.
    assert!(!batch.transaction.is_empty() && batch.wakes.values().any(|at| *at == world.now));
    world.control();
    let version_of = |id| world.service(id).spec.task.container().unwrap().secrets[0].given.version;
    assert!(services.iter().all(|id| version_of(id) == Some(2)));
}

fn versions_left(world: &World, id: &ServiceId) -> Vec<PayloadId> {
    world.running(id).iter().flat_map(|t| t.spec.payloads().collect::<Vec<_>>()).collect()
}

// Promise: S23
#[test]
fn removing_used_secret_fails_and_names_users() {
    let mut world = World::with_nodes(1);
    let secret = create(&mut world, 1, "");
    let web = world.create_service("web", 1, using(&[&secret]));
    assert_eq!(remove(&mut world, &secret).unwrap_err(), "secret 's1' is in use by the following service: web");
    let api = world.create_service("api", 1, using(&[&secret]));
    assert_eq!(remove(&mut world, &secret).unwrap_err(), "secret 's1' is in use by the following services: web, api");
    world.settle();
    let spec = world.service(&web).spec;
    // A service starts to use the secret between validation and commit.
    world.remove_service(&api);
    world.remove_service(&web);
    let tx = removal(&world, &secret).unwrap();
    let between = world.create_service("between", 1, using(&[&secret]));
    assert!(matches!(world.apply(&tx), Err(Conflict::Referenced { by, .. }) if by == between));
    world.remove_service(&between);
    assert_eq!(remove(&mut world, &secret), Ok(()));
    let mut late = Transaction::new(world.now);
    data_versions::check_references(&mut late, &spec);
    assert!(matches!(world.apply(&late), Err(Conflict::Missing(_))));
    world.settle();
    assert!(stored_versions(&world, &secret).is_empty(), "all data versions are pruned");
}

// Promise: S22
#[test]
fn removed_unused_secret_leaves_no_data() {
    let mut world = World::with_nodes(1);
    let secret = create(&mut world, 1, "");
    world.settle();
    assert_eq!(stored_versions(&world, &secret), [1]);
    assert_eq!(remove(&mut world, &secret), Ok(()));
    world.control();
    assert!(stored_versions(&world, &secret).is_empty());
}

#[test]
fn versions_in_use_are_limited() {
    let mut world = World::with_nodes(1);
    let secret = create(&mut world, 1, "keep");
    for n in 1..limits::DATA_VERSIONS_MAX {
        world.create_service(&format!("user{n}"), 1, using(&[&secret]));
        world.settle();
        assert!(update(&mut world, &secret, &format!("version {n}")));
    }
    world.settle();
    assert_eq!(stored_versions(&world, &secret).len(), limits::DATA_VERSIONS_MAX);
    assert!(!update(&mut world, &secret, "one too many"));
    let Err(Rejection::TooManyVersions(error)) = changed(&world, &secret, BTreeMap::new(), "x") else {
        panic!("another version should exceed the limit");
    };
    assert!(error.to_string().starts_with("secret s1 has 16 versions of its data in use"), "{error}");
    let first = world.snapshot().services().next().unwrap().id.clone();
    world.remove_service(&first);
    world.settle();
    assert!(update(&mut world, &secret, "now it fits"));
}

#[derive(Debug, Clone)]
enum Op {
    Create(u8, &'static str),
    Update(u8, u8),
    Remove(u8),
    Service(u8, Vec<u8>),
    Change(u8, Vec<u8>),
    Scale(u8, u64),
    RemoveService(u8),
    Fail(u8),
    Pass(u8),
    Leader,
}

fn op() -> impl Strategy<Value = Op> {
    let some = || prop::collection::vec(0..3_u8, 0..3);
    let policy = prop::sample::select(vec!["", "roll", "keep", "signal", "nonsense"]);
    prop_oneof![
        3 => (0..3_u8, policy).prop_map(|(n, policy)| Op::Create(n, policy)),
        4 => (0..3_u8, any::<u8>()).prop_map(|(n, v)| Op::Update(n, v)),
        2 => (0..3_u8).prop_map(Op::Remove),
        3 => (0..3_u8, some()).prop_map(|(n, s)| Op::Service(n, s)),
        2 => (0..3_u8, some()).prop_map(|(n, s)| Op::Change(n, s)),
        1 => (0..3_u8, 0..4_u64).prop_map(|(n, r)| Op::Scale(n, r)),
        1 => (0..3_u8).prop_map(Op::RemoveService),
        2 => (0..3_u8).prop_map(Op::Fail),
        3 => (0..40_u8).prop_map(Op::Pass),
        1 => Just(Op::Leader),
    ]
}

fn do_op(world: &mut World, op: Op) {
    let snapshot = world.snapshot();
    let service = |n: u8| snapshot.service_named(&format!("web{n}").parse().unwrap()).map(|s| s.id.clone());
    let spec = |which: &[u8]| {
        let ids: Vec<SecretId> = which.iter().filter_map(|n| existing(&snapshot, *n)).collect();
        let mut once: Vec<&SecretId> = ids.iter().collect();
        once.sort();
        once.dedup();
        using(&once)
    };
    match op {
        Op::Create(n, policy) if existing(&snapshot, n).is_none() => _ = create(world, n, policy),
        Op::Update(n, v) => {
            if let Some(id) = existing(&snapshot, n) {
                let text = format!("{v} {}", snapshot.index());
                update(world, &id, &text);
            }
        }
        Op::Remove(n) => {
            if let Some(id) = existing(&snapshot, n) {
                let _rejected_if_in_use = remove(world, &id);
            }
        }
        Op::Service(n, which) if service(n).is_none() => _ = world.create_service(&format!("web{n}"), 2, spec(&which)),
        Op::Change(n, which) => {
            if let Some(id) = service(n) {
                let task = Arc::new(spec(&which));
                world.change_service(&id, |s| s.task = task);
            }
        }
        Op::Scale(n, replicas) => {
            if let Some(id) = service(n) {
                world.scale(&id, replicas);
            }
        }
        Op::RemoveService(n) => {
            if let Some(id) = service(n) {
                world.remove_service(&id);
            }
        }
        Op::Fail(n) => {
            if let Some(task) = service(n).and_then(|id| world.running(&id).pop()) {
                world.set_status(&task.id, TaskState::Failed);
            }
        }
        Op::Pass(seconds) => world.run_for(SECOND * seconds.into()),
        Op::Leader => world.change_leader(),
        Op::Create(..) | Op::Service(..) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    /// The cluster converges after any sequence of operations. Every task then uses the data versions in its service's
    /// spec, and all unused versions are pruned. The harness also checks the invariants at each commit.
    // Promise: S22
    #[test]
    fn random_operations_converge_without_leaks(ops in prop::collection::vec(op(), 1..40)) {
        let mut world = World::with_nodes(2);
        for op in ops {
            do_op(&mut world, op);
            world.control();
        }
        // A paused update does not resume automatically, so force an update of every service.
        let paused: Vec<ServiceId> = world.snapshot().services().map(|s| s.id.clone()).collect();
        world.run_for(SECOND * 100);
        paused.iter().for_each(|id| force(&mut world, id));
        world.settle();
        let snapshot = world.snapshot();
        for service in snapshot.services() {
            for task in world.running(&service.id) {
                let has: Vec<PayloadId> = task.spec.payloads().collect();
                prop_assert_eq!(&has, &service.spec.task.payloads().collect::<Vec<_>>());
                prop_assert!(has.iter().all(|id| snapshot.payload(id).is_some()));
            }
        }
    }
}

// Promise: secret-wait
#[test]
fn new_data_waits_for_running_or_paused_update() {
    let mut world = World::with_nodes(3);
    let secret = create(&mut world, 1, "");
    let id = world.create_service("web", 3, using(&[&secret]));
    world.settle();
    let good = world.service(&id).spec;
    world.set_image(&id, "reject");
    world.run_for(SECOND);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused);
    assert!(update(&mut world, &secret, "two"));
    world.run_for(SECOND * 60);
    assert_eq!(world.update_state(&id).unwrap().0, UpdateState::Paused, "new data does not resume the update");
    assert_eq!(world.service(&id).previous_spec, Some(good), "the rollback target is unchanged");
    assert_eq!(versions(&world, &id), [1, 1, 1]);
    // Once the user changes the service, the new data is rolled out too.
    world.set_image(&id, "v3");
    world.settle();
    assert_eq!(versions(&world, &id), [2; 3]);
    assert_eq!(world.images(&id), ["v3"; 3]);
    // New data does not interrupt an update in progress, so the rollback target stays the same.
    let before = world.service(&id).spec;
    world.set_image(&id, "v4");
    world.control();
    assert!(update(&mut world, &secret, "three"));
    world.control();
    assert_eq!(world.service(&id).previous_spec, Some(before));
    world.settle();
    assert_eq!((versions(&world, &id), world.images(&id)), (vec![3; 3], vec!["v4".to_owned(); 3]));
}
