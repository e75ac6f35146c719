//! Tests of the warning for updates that discard data in anonymous volumes.

use crate::common::*;
use diagnostics::dry_run::{DryRunOptions, simulate};
use model::*;
use std::sync::Arc;

/// Returns the warnings from a dry run of `change`. The service's task reports anonymous volumes at `paths`.
fn warnings(paths: &[&str], change: impl FnOnce(&mut ServiceSpec)) -> Vec<String> {
    let mut world = World::with_nodes(1);
    let id = world.create_service("db", 1, image("postgres"));
    world.settle();
    let anonymous_volumes = paths.iter().map(|path| (*path).to_owned()).collect();
    world.set_status_with(&world.running(&id)[0].id, TaskState::Running, |status| {
        status.container = Some(ContainerStatus { anonymous_volumes, ..ContainerStatus::default() });
    });
    world.planned = Some(Vec::new());
    world.change_service(&id, change);
    let plan =
        simulate(&world.snapshot(), &world.planned.take().unwrap(), world.now, &DryRunOptions::default()).unwrap();
    plan.warnings
}

fn add_variable(spec: &mut ServiceSpec) {
    Arc::make_mut(&mut spec.task).container_mut().unwrap().env.push("A=1".into());
}

// Promise: update-anonymous-volumes
#[test]
fn plan_warns_when_a_task_with_anonymous_volumes_is_replaced() {
    let found = warnings(&["/a", "/b"], add_variable);
    assert_eq!(found.len(), 1);
    assert!(found[0].starts_with("service db: this update discards the data in /a, /b,"), "{found:?}");
}

#[test]
fn plan_does_not_warn_when_no_data_is_discarded() {
    assert_eq!(warnings(&[], add_variable), [""; 0]);
    assert_eq!(warnings(&["/a"], |s| s.mode = Mode::Replicated { replicas: 2 }), [""; 0]);
}
