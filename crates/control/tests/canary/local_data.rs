//! Tests of the data in bind mounts and anonymous volumes while old and new tasks run together.

use super::{Fixture, container, rotate, with_secret};
use crate::common::World;
use diagnostics::dry_run::{DryRunOptions, simulate};
use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::anonymous_volumes::{bind_warnings, warning};

/// Returns a service with a bind mount. The fourth node is empty, so the scheduler prefers it.
fn with_bind(canaries: u64, order: UpdateOrder, max_replicas: u64) -> Fixture {
    Fixture::in_world(World::with_nodes(4), canaries, |spec| {
        let path = "/srv/data";
        let mount = Mount { kind: MountKind::Bind, source: path.into(), target: path.into(), ..Mount::default() };
        container(spec).mounts.push(mount);
        Arc::make_mut(&mut spec.task).placement = Some(Placement { max_replicas, ..Placement::default() });
        spec.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
    })
}

fn nodes(web: &Fixture) -> BTreeMap<u64, Option<NodeId>> {
    web.world.running(&web.id).iter().map(|task| (task.slot, task.node_id.clone())).collect()
}

/// Applies the change, and returns its warnings about bind mounts. The plan and the command must agree on them.
fn apply(web: &mut Fixture, change: &Transaction) -> Vec<String> {
    let before = web.world.snapshot();
    let plan = simulate(&before, std::slice::from_ref(change), web.world.now, &DryRunOptions::default()).unwrap();
    web.world.apply(change).unwrap();
    let warnings = bind_warnings(&before, &web.service());
    assert_eq!(plan.warnings, warnings);
    web.world.settle();
    warnings
}

fn deploy(web: &mut Fixture) -> Vec<String> {
    let change = web.request(false, |spec| container(spec).image = "v2".into()).unwrap();
    apply(web, &change)
}

// Promise: data-safety
#[test]
fn slots_stay_with_their_bind_mounts() {
    for canaries in [0, 1, 3] {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let mut web = with_bind(canaries, order, 0);
            let before = nodes(&web);
            assert_eq!(deploy(&mut web), [""; 0]);
            if canaries > 0 {
                web.promote();
            }
            assert_eq!((web.images().as_str(), nodes(&web)), ("v2 v2 v2", before), "{canaries}, {order:?}");
        }
    }
}

// Promise: data-safety
#[test]
fn update_warns_if_the_new_task_does_not_fit_next_to_the_old_one() {
    let cases = [(0, UpdateOrder::StopFirst, 0), (0, UpdateOrder::StartFirst, 3), (1, UpdateOrder::StopFirst, 1)];
    for (canaries, order, moved) in cases {
        let mut web = with_bind(canaries, order, 1);
        let before = nodes(&web);
        let warnings = deploy(&mut web);
        if canaries > 0 {
            web.promote();
        }
        let after = nodes(&web);
        let slots: Vec<u64> = (1..=3).filter(|slot| before[slot] != after[slot]).collect();
        assert_eq!((slots.len(), warnings.len()), (moved, moved), "{canaries}, {order:?}: {warnings:?}");
        for (slot, line) in slots.iter().zip(&warnings) {
            assert!(line.starts_with(&format!("web.{slot} ")) && line.contains("bind mounts (/srv/data)"), "{line}");
        }
    }
}

#[test]
fn rollback_of_a_canary_on_another_node_keeps_the_data() {
    let mut web = with_bind(1, UpdateOrder::StopFirst, 1);
    let before = nodes(&web);
    deploy(&mut web);
    let rollback = web.request(true, |_| {}).unwrap();
    assert_eq!(apply(&mut web, &rollback), [""; 0]);
    for id in web.ids("v1") {
        web.world.set_status(&id, TaskState::Failed);
        web.world.settle();
    }
    assert_eq!(nodes(&web), before);
}

fn with_anonymous_volume() -> Fixture {
    let mut web = with_secret("roll");
    let mut task = Task::clone(&web.world.running(&web.id)[0]);
    let reported = task.status.container.insert(ContainerStatus::default());
    reported.anonymous_volumes = vec!["/data".into()];
    reported.anonymous_names = [("/data".into(), "f".repeat(64).parse().unwrap())].into();
    web.world.commit(|t| _ = t.update(task));
    web
}

#[test]
fn canaries_of_new_secret_data_warn_about_anonymous_volumes() {
    let mut web = with_anonymous_volume();
    let before = web.world.snapshot();
    rotate(&mut web, "two");
    assert!(warning(&before, &web.service()).is_some_and(|line| line.contains("/data")));
}

#[test]
fn update_of_a_stopped_service_warns_about_anonymous_volumes() {
    let mut web = with_anonymous_volume();
    crate::stop::stop(&mut web.world, &[&web.id]);
    web.world.settle();
    let before = web.world.snapshot();
    web.world.change_service(&web.id, |spec| container(spec).image = "v2".into());
    assert!(warning(&before, &web.service()).is_some_and(|line| line.contains("/data")));
}
