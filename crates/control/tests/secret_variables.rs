//! Tests of secrets that services receive as environment variables: validation and updates.
use crate::common::*;
use model::*;
use std::sync::Arc;
use swarmlite_control::change::Rejection;
use swarmlite_control::change::secret::{self, SecretUpdate};
use swarmlite_control::change::service::{self, ServiceUpdate};

/// Returns a swarm of two nodes with the secret `db`.
fn with_secret(data: &[u8], edit: impl FnOnce(&mut DependencySpec)) -> World {
    let mut world = World::with_nodes(2);
    let Secret { id, mut spec, .. } = testing::secret("db");
    edit(&mut spec);
    let new = Dependency::new(DependencyId::Secret(id), spec);
    let tx = secret::create(&world.snapshot(), new, Data::of_secret(data).unwrap(), world.now).unwrap();
    world.apply(&tx).unwrap();
    world
}

/// Returns a task spec that receives `db` as a file, and as this number of variables.
fn receiving(variables: usize) -> TaskSpec {
    let mut task = image("v1");
    task.container_mut().unwrap().secrets = vec![SecretReference {
        secret_id: testing::secret("db").id,
        secret_name: "db".parse().unwrap(),
        target: FileTarget {
            path: "db".parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: FileMode::DEFAULT,
            is_directory: false,
        },
        given: DataSelection::default(),
        variables: (0..variables).map(|n| format!("V{n}")).collect(),
    }];
    task
}

fn check_create(world: &World, task: TaskSpec) -> Result<(), Rejection> {
    let spec = ServiceSpec { task: Arc::new(task), ..testing::service("new").spec };
    service::create(&world.snapshot(), testing::id(900), spec, world.now).map(drop)
}

fn update_service(world: &mut World, id: &ServiceId, task: TaskSpec) -> Result<(), Rejection> {
    let old = world.service(id);
    let spec = ServiceSpec { task: Arc::new(task), ..old.spec.clone() };
    let request = ServiceUpdate { version: old.meta.version, spec, rollback: false };
    let tx = service::update(&world.snapshot(), &old, request, world.now)?;
    world.apply(&tx).unwrap();
    Ok(())
}

fn update_secret(world: &mut World, data: &[u8]) -> Result<(), Rejection> {
    let snapshot = world.snapshot();
    let old = snapshot.dependency(&DependencyId::Secret(testing::secret("db").id)).unwrap();
    let data = Some(Data::of_secret(data).unwrap());
    let request = SecretUpdate { version: old.meta.version, labels: old.spec.labels.clone(), data };
    let tx = secret::update(&snapshot, &old, request, world.now)?;
    world.apply(&tx).unwrap();
    Ok(())
}

fn reason(result: Result<(), Rejection>) -> String {
    match result {
        Err(Rejection::SecretVariable { reason, .. }) => reason,
        other => panic!("expected an invalid secret variable, got {other:?}"),
    }
}

// Promise: secret-env
#[test]
fn unusable_data_is_rejected_for_services_and_secrets() {
    let large = "x".repeat(secret_env::VALUE_BYTES_MAX + 1);
    let cases: [(&[u8], &str); 3] =
        [(b"marker\0", "NUL byte"), (b"marker\xff", "not valid UTF-8"), (large.as_bytes(), "larger than")];
    for (data, cause) in cases {
        let world = with_secret(data, |_| {});
        assert_eq!(check_create(&world, receiving(0)), Ok(()));
        let message = reason(check_create(&world, receiving(1)));
        assert!(message.contains(cause) && !message.contains("marker"), "{message}");

        let mut world = with_secret(b"one", |_| {});
        let id = world.create_service("web", 1, receiving(1));
        world.settle();
        assert!(reason(update_secret(&mut world, data)).contains(cause));
        update_service(&mut world, &id, receiving(0)).unwrap();
        assert_eq!(update_secret(&mut world, data), Ok(()));
    }
    let world = with_secret(&large.as_bytes()[1..], |_| {});
    assert_eq!(check_create(&world, receiving(16)), Ok(()));
    assert!(reason(check_create(&world, receiving(17))).contains("in total"));
    let world = with_secret(b"one", |spec| spec.templating = Some(Templating::Golang));
    assert!(reason(check_create(&world, receiving(1))).contains("it is a template"));
}

// Promise: secret-env
#[test]
fn new_data_replaces_tasks_under_every_policy() {
    for policy in ["roll", "signal", "keep"] {
        let mut world = with_secret(b"one", |spec| spec.labels = [(UpdateBy::LABEL.into(), policy.into())].into());
        let id = world.create_service("web", 1, receiving(1));
        world.settle();
        let before = world.running(&id)[0].id.clone();
        update_secret(&mut world, b"two").unwrap();
        world.settle();
        let after = world.running(&id);
        assert_eq!(after.len(), 1, "{policy}");
        assert_ne!(after[0].id, before, "{policy}");
        assert_eq!(after[0].spec.payloads().map(|payload| payload.version).collect::<Vec<_>>(), [2], "{policy}");
    }
}

// Promise: secret-env
#[test]
fn changing_the_variables_replaces_tasks() {
    let mut world = with_secret(b"one", |_| {});
    let id = world.create_service("web", 1, receiving(0));
    world.settle();
    for (variables, is_replaced) in [(1, true), (1, false), (2, true), (0, true)] {
        let before = world.running(&id)[0].id.clone();
        update_service(&mut world, &id, receiving(variables)).unwrap();
        world.settle();
        assert_eq!(world.running(&id)[0].id != before, is_replaced, "{variables}");
    }
}
