//! Tests of canary deployments. A canary is an extra task that runs a service's new spec, while the regular tasks keep
//! running the previous (stable) spec. Promotion rolls the new spec out to all tasks. At every commit, the test harness
//! checks that the stable spec and its tasks are preserved until promotion (invariant S46 in
//! `docs/internals/specification.md`).

mod local_data;
mod wording;

use crate::common::*;
use diagnostics::alerts::conditions;
use diagnostics::dry_run::{DryRunOptions, StepAction, simulate};
use diagnostics::why;
use model::*;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::canary::{AUTO_PROMOTE_LABEL, COUNT_LABEL, TRAFFIC_LABEL, rollback_reason, traffic_percent};
use swarmlite_control::change::secret::{self, SecretUpdate};
use swarmlite_control::change::service::ServiceUpdate;
use swarmlite_control::change::{self, Rejection};
use swarmlite_control::load::Load;
use swarmlite_control::{RaftGroup, promotion};

type SpecChange = fn(&mut ServiceSpec);

/// A value for the auto-promote label. With `on-timeout=promote`, the service does not need an HTTP route.
const AUTOMATIC: &str = "after=60s,on-timeout=promote";

/// A service with three replicas of the image `v1`, on three nodes.
struct Fixture {
    world: World,
    id: ServiceId,
}

fn label(spec: &mut ServiceSpec, name: &str, value: &str) {
    spec.labels.insert(name.into(), value.into());
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    Arc::make_mut(&mut spec.task).container_mut().unwrap()
}

impl Fixture {
    fn new(canaries: u64, vary: impl FnOnce(&mut ServiceSpec)) -> Fixture {
        Fixture::in_world(World::with_nodes(3), canaries, vary)
    }

    fn in_world(mut world: World, canaries: u64, vary: impl FnOnce(&mut ServiceSpec)) -> Fixture {
        let id = world.create_service_with("web", 3, image("v1"), |spec| {
            label(spec, COUNT_LABEL, &canaries.to_string());
            vary(spec);
        });
        world.settle();
        Fixture { world, id }
    }

    /// Returns the service with one running canary of `v2`.
    fn deployed() -> Fixture {
        let mut web = Fixture::new(1, |_| {});
        web.deploy("v2");
        web
    }

    fn service(&self) -> Service {
        self.world.service(&self.id)
    }

    fn request(&self, rollback: bool, edit: impl FnOnce(&mut ServiceSpec)) -> Result<Transaction, Rejection> {
        let service = self.service();
        let mut spec = service.spec.clone();
        // Clear the data version of each secret reference, because a real client does not send it.
        container(&mut spec).secrets.iter_mut().for_each(|secret| secret.given = DataSelection::default());
        edit(&mut spec);
        let request = ServiceUpdate { version: service.meta.version, spec, rollback };
        change::service::update(&self.world.snapshot(), &service, request, self.world.now)
    }

    fn apply(&mut self, tx: &Transaction) {
        self.world.apply(tx).unwrap();
        self.world.settle();
    }

    fn update(&mut self, edit: impl FnOnce(&mut ServiceSpec)) {
        self.apply(&self.request(false, edit).unwrap());
    }

    fn deploy(&mut self, image: &str) {
        self.update(|spec| container(spec).image = image.into());
    }

    fn roll_back(&mut self) {
        self.apply(&self.request(true, |_| {}).unwrap());
    }

    fn promotion(&self) -> Result<Transaction, String> {
        promotion::promote(&self.world.snapshot(), &self.service(), self.world.now).map_err(|error| error.to_string())
    }

    fn promote(&mut self) {
        self.apply(&self.promotion().unwrap());
    }

    fn images(&self) -> String {
        let mut images = self.world.images(&self.id);
        images.sort();
        images.join(" ")
    }

    fn ids(&self, image: &str) -> BTreeSet<TaskId> {
        let running = self.world.running(&self.id);
        running.iter().filter(|task| task.spec.image_reference() == image).map(|task| task.id.clone()).collect()
    }

    fn state(&self) -> UpdateState {
        self.world.update_state(&self.id).unwrap().0
    }

    /// Records 200 requests for each running task. For each canary, `errors` of the 200 are recorded as failed.
    fn serve(&self, load: &mut Load, errors: u64) {
        let (service, mut report) = (self.service(), UsageReport::default());
        let traffic = report.traffic.services.entry(self.id.clone()).or_default();
        for task in self.world.running(&self.id) {
            let counts = traffic.tasks.entry(task.id.clone()).or_default();
            (0..200).for_each(|n| counts.record(SECOND / 100, service.is_canary(&task) && n < errors));
        }
        report.traffic.interval_micros = 1_000_000;
        load.record(&self.world.snapshot(), &self.world.node_ids()[0], &report, self.world.now);
    }

    fn decision(&self, load: &Load) -> Option<Transaction> {
        promotion::next_decision(&self.world.snapshot(), load, self.world.now).map(|(tx, _)| tx)
    }
}

// Promise: canary-keep
#[test]
fn old_tasks_run_until_promotion() {
    let mut web = Fixture::new(1, |_| {});
    let old = web.ids("v1");
    web.deploy("v2");
    web.world.change_leader();
    web.world.run_for(3600 * SECOND);
    let canaries = web.ids("v2");
    assert_eq!((web.ids("v1"), canaries.len()), (old, 1));
    assert_eq!(web.world.update_state(&web.id), Some((UpdateState::Updating, "canary: waiting for promotion".into())));
    assert_eq!((&web.service().active_canary().unwrap().tasks, traffic_percent(&web.service())), (&canaries, 25));

    web.promote();
    assert_eq!((web.images(), web.state()), ("v2 v2 v2".into(), UpdateState::Completed));
    assert!(web.ids("v2").is_superset(&canaries), "the canary became a regular task");
    web.roll_back();
    assert_eq!(web.images(), "v1 v1 v1", "a rollback uses no canaries");
}

#[test]
fn blue_green_switches_all_tasks_together() {
    let mut web = Fixture::new(1000, |spec| label(spec, TRAFFIC_LABEL, "0"));
    web.deploy("v2");
    let green = web.ids("v2");
    assert_eq!((web.images(), traffic_percent(&web.service())), ("v1 v1 v1 v2 v2 v2".into(), 0));
    web.world.apply(&web.promotion().unwrap()).unwrap();
    web.world.control();
    assert_eq!((web.images(), web.ids("v2")), ("v2 v2 v2".into(), green));
}

// Promise: canary-keep
#[test]
fn lost_and_added_tasks_use_the_stable_spec() {
    let mut web = Fixture::deployed();
    web.ids("v1").iter().for_each(|task| web.world.set_status(task, TaskState::Failed));
    web.world.settle();
    assert_eq!(web.images(), "v1 v1 v1 v2");

    let nodes = web.world.node_ids();
    web.world.set_availability(&nodes[0], Availability::Drain);
    web.world.node_down(&nodes[1]);
    web.world.settle();
    assert_eq!(web.images(), "v1 v1 v1 v2");

    let canaries = web.ids("v2");
    web.update(|spec| spec.mode = Mode::Replicated { replicas: 4 });
    // The autoscaler changes the count without a new spec version.
    web.world.edit_service(&web.id, |service| service.spec.mode = Mode::Replicated { replicas: 5 });
    web.world.settle();
    assert_eq!((web.images(), web.ids("v2")), ("v1 v1 v1 v1 v1 v2".into(), canaries));
    for (replicas, images) in [(0, ""), (1, "v1 v2")] {
        web.update(|spec| spec.mode = Mode::Replicated { replicas });
        assert_eq!(web.images(), images);
    }
    web.roll_back();
    assert_eq!(web.images(), "v1");
}

// Promise: canary-keep
#[test]
fn unpromoted_spec_is_never_a_rollback_target() {
    let mut web = Fixture::deployed();
    let old = web.ids("v1");
    web.deploy("v3");
    assert_eq!(web.images(), "v1 v1 v1 v3");
    web.roll_back();
    assert_eq!((web.images(), web.ids("v1"), web.state()), ("v1 v1 v1".into(), old, UpdateState::RollbackCompleted));
    assert!(web.world.tasks(&web.id).iter().any(|task| task.spec.image_reference() == "v3"), "v3 is in history");
    assert!(matches!(web.request(true, |_| {}), Err(Rejection::NoPreviousSpec(_))));
}

#[test]
fn rollback_restores_the_previous_replica_count() {
    for (image, replicas) in [("v2", 1), ("v2", 5), ("reject", 1)] {
        let mut web = Fixture::new(1, |spec| label(spec, AUTO_PROMOTE_LABEL, AUTOMATIC));
        web.update(|spec| {
            spec.mode = Mode::Replicated { replicas };
            container(spec).image = image.into();
        });
        if image == "v2" {
            web.update(|spec| label(spec, TRAFFIC_LABEL, "10"));
            web.deploy("v3");
            web.roll_back();
        }
        assert_eq!(web.images(), "v1 v1 v1", "{image} {replicas}");
    }
}

/// Returns the kinds of the swarm's current problems.
fn problems(web: &Fixture) -> Vec<String> {
    let found = conditions(&web.world.snapshot(), &RaftGroup::default(), SECOND, web.world.now);
    found.into_iter().map(|condition| condition.key.kind).collect()
}

#[test]
fn missing_replica_alerts_despite_a_running_canary() {
    for victim in 0..3 {
        let mut web = Fixture::deployed();
        assert_eq!(problems(&web), ["canary-waiting"]);
        let task = web.ids("v1").into_iter().nth(victim).unwrap();
        web.world.set_status(&task, TaskState::Failed);
        assert_eq!(problems(&web), ["service-degraded", "canary-waiting"]);
    }
}

#[test]
fn canary_that_never_starts_raises_an_alert() {
    let unplaceable: SpecChange = |spec| {
        let constraints = vec!["node.labels.typo==1".parse().unwrap()];
        Arc::make_mut(&mut spec.task).placement = Some(Placement { constraints, ..Placement::default() });
    };
    let cases: [SpecChange; 3] =
        [unplaceable, |spec| container(spec).image = "sick".into(), |spec| container(spec).image = "slow/900s".into()];
    for edit in cases {
        let mut web = Fixture::new(1, |_| {});
        web.world.apply(&web.request(false, edit).unwrap()).unwrap();
        web.world.run_for(590 * SECOND);
        assert_eq!(problems(&web), [""; 0]);
        web.world.run_for(20 * SECOND);
        assert_eq!(problems(&web), ["update-failed"]);
    }
}

#[test]
fn stopping_canaries_receive_no_requests() {
    for rollback in [false, true] {
        let mut web = Fixture::deployed();
        let stopping = web.ids("v2");
        web.world.apply(&web.request(rollback, |spec| container(spec).image = "v3".into()).unwrap()).unwrap();
        web.world.control();
        assert!(web.service().progress.canary.unwrap().tasks.is_superset(&stopping));
        assert_eq!(traffic_percent(&web.service()), 0);
        web.world.settle();
        assert!(web.service().progress.canary.is_none_or(|canary| canary.tasks.is_disjoint(&stopping)));
    }
}

#[test]
fn redeploying_the_stable_spec_stops_canaries() {
    let mut web = Fixture::deployed();
    let old = web.ids("v1");
    web.deploy("v1");
    assert_eq!((web.images(), web.ids("v1"), web.service().progress.canary), ("v1 v1 v1".into(), old, None));
}

#[test]
fn disabling_canaries_starts_a_rolling_update() {
    let mut web = Fixture::deployed();
    web.update(|spec| {
        label(spec, COUNT_LABEL, "0");
        container(spec).image = "v3".into();
    });
    assert_eq!(web.images(), "v3 v3 v3");
    web.roll_back();
    assert_eq!(web.images(), "v1 v1 v1");
}

#[test]
fn skipping_canaries_promotes_nothing() {
    for (mut web, images) in [(Fixture::new(1, |_| {}), "v0 v0 v0"), (Fixture::deployed(), "v0 v1 v1 v1")] {
        let (service, snapshot) = (web.service(), web.world.snapshot());
        let mut request = ServiceUpdate { version: service.meta.version, spec: service.spec.clone(), rollback: false };
        container(&mut request.spec).image = "v0".into();
        web.apply(&change::service::update_without_canaries(&snapshot, &service, request, web.world.now).unwrap());
        assert_eq!(web.images(), images);
    }
}

#[test]
fn scaling_starts_no_canaries() {
    let mut web = Fixture::new(1, |_| {});
    web.update(|spec| spec.mode = Mode::Replicated { replicas: 2 });
    assert_eq!((web.images(), web.world.update_state(&web.id)), ("v1 v1".into(), None));
    assert!(web.promotion().unwrap_err().contains("no canary deployment"));
}

#[test]
fn failed_canary_pauses_or_rolls_back() {
    let rolls_back: SpecChange = |spec| {
        spec.update = Some(UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() });
    };
    let continues_automatically: SpecChange = |spec| {
        spec.update = Some(UpdateConfig { failure_action: FailureAction::Continue, ..UpdateConfig::default() });
        label(spec, AUTO_PROMOTE_LABEL, AUTOMATIC);
    };
    let cases: [(SpecChange, UpdateState); 4] = [
        (continues_automatically, UpdateState::RollbackCompleted),
        (|_| {}, UpdateState::Paused),
        (rolls_back, UpdateState::RollbackCompleted),
        (|spec| label(spec, AUTO_PROMOTE_LABEL, AUTOMATIC), UpdateState::RollbackCompleted),
    ];
    for (vary, state) in cases {
        for image in ["reject", "crash/40s"] {
            let mut web = Fixture::new(2, vary);
            let old = web.ids("v1");
            web.deploy(image);
            web.world.run_for(100 * SECOND);
            assert_eq!((web.state(), web.ids("v1"), web.world.active(&web.id).len()), (state, old, 3), "{image}");
            assert!(web.promotion().is_err());
            web.deploy("v3");
            assert_eq!(web.images(), "v1 v1 v1 v3 v3");
        }
    }
}

#[test]
fn resuming_a_promoted_update_keeps_its_rollback_target() {
    let mut web = Fixture::deployed();
    web.world.apply(&web.promotion().unwrap()).unwrap();
    web.world.edit_service(&web.id, |service| service.update_status.as_mut().unwrap().state = UpdateState::Paused);
    web.world.settle();
    web.update(|spec| Arc::make_mut(&mut spec.task).force_update += 1);
    assert_eq!(web.images(), "v2 v2 v2");
    web.roll_back();
    assert_eq!(web.images(), "v1 v1 v1");
}

#[test]
fn unschedulable_canary_displaces_no_old_task() {
    let placement = Some(Placement { max_replicas: 1, ..Placement::default() });
    let mut web = Fixture::new(1, |spec| Arc::make_mut(&mut spec.task).placement = placement);
    web.deploy("v2");
    web.world.run_for(3600 * SECOND);
    assert_eq!(web.images(), "v1 v1 v1");
    assert!(web.promotion().unwrap_err().contains("not all of its canaries are running"));
    web.world.add_node();
    web.world.settle();
    assert_eq!(web.images(), "v1 v1 v1 v2");
}

#[test]
fn canaries_wait_for_dependencies() {
    let mut web = Fixture::deployed();
    web.update(|spec| {
        spec.after.insert("db".parse().unwrap(), DependencyCondition::Running);
        container(spec).image = "v3".into();
    });
    assert_eq!((web.images(), web.service().effective_spec().task.image_reference()), ("v1 v1 v1".into(), "v1"));
    web.world.create_service("db", 1, image("db"));
    web.world.settle();
    assert_eq!(web.images(), "v1 v1 v1 v3");
}

// === Secrets ===

fn with_secret(update_by: &str) -> Fixture {
    let (mut world, stored) = (World::with_nodes(3), testing::secret("key"));
    let (new, data) = (Dependency::new(stored.id.clone().into(), stored.spec), Data::of_secret(&b"one"[..]).unwrap());
    world.apply(&secret::create(&world.snapshot(), new, data, world.now).unwrap()).unwrap();
    let path = "key".parse().unwrap();
    let reference = SecretReference {
        secret_id: stored.id,
        secret_name: "key".parse().unwrap(),
        target: FileTarget { path, uid: 0, gid: 0, mode: FileMode::DEFAULT, is_directory: false },
        given: DataSelection::default(),
        variables: Default::default(),
    };
    Fixture::in_world(world, 1, |spec| {
        label(spec, UpdateBy::LABEL, update_by);
        container(spec).secrets.push(reference);
    })
}

fn rotate(web: &mut Fixture, text: &str) {
    let snapshot = web.world.snapshot();
    let old = snapshot.dependency(&testing::secret("key").id.into()).unwrap();
    let data = Some(Data::of_secret(text.as_bytes()).unwrap());
    let request = SecretUpdate { version: old.meta.version, labels: Default::default(), data };
    web.apply(&secret::update(&snapshot, &old, request, web.world.now).unwrap());
}

/// Returns the secret version that each running task uses, in ascending order.
fn versions(web: &Fixture) -> Vec<u64> {
    let running = web.world.running(&web.id);
    let mut versions: Vec<u64> = running.iter().flat_map(|task| task.spec.payloads()).map(|id| id.version).collect();
    versions.sort_unstable();
    versions
}

#[test]
fn secret_rotation_uses_canaries() {
    let mut web = with_secret("roll");
    rotate(&mut web, "two");
    assert_eq!(versions(&web), [1, 1, 1, 2]);
    rotate(&mut web, "three");
    assert_eq!(versions(&web), [1, 1, 1, 3]);
    web.roll_back();
    assert_eq!(versions(&web), [1, 1, 1], "the rolled-back secret version is not deployed again");
    rotate(&mut web, "four");
    web.promote();
    assert_eq!(versions(&web), [4, 4, 4]);
}

#[test]
fn restarted_canaries_use_the_corrected_secret() {
    let mut web = with_secret("roll");
    web.deploy("v2");
    web.ids("v2").iter().for_each(|task| web.world.set_status(task, TaskState::Failed));
    web.world.settle();
    rotate(&mut web, "two");
    web.update(|spec| Arc::make_mut(&mut spec.task).force_update += 1);
    assert_eq!(versions(&web), [1, 1, 1, 2]);
    web.roll_back();
    assert_eq!((web.images(), versions(&web)), ("v1 v1 v1".into(), vec![1, 1, 1]));
}

#[test]
fn pending_secret_starts_no_canaries_in_a_resumed_update() {
    let mut web = with_secret("roll");
    web.deploy("v2");
    web.world.apply(&web.promotion().unwrap()).unwrap();
    web.world.edit_service(&web.id, |service| service.update_status.as_mut().unwrap().state = UpdateState::Paused);
    rotate(&mut web, "two");
    web.update(|_| {});
    assert_eq!((web.images(), versions(&web)), ("v2 v2 v2".into(), vec![2, 2, 2]));
    web.roll_back();
    assert_eq!(web.images(), "v1 v1 v1");
}

#[test]
fn signaled_secret_reaches_both_versions() {
    let mut web = with_secret("signal:HUP");
    web.deploy("v2");
    let old = web.ids("v1");
    rotate(&mut web, "two");
    assert_eq!(versions(&web), [2, 2, 2, 2]);
    web.roll_back();
    assert_eq!((versions(&web), web.ids("v1")), (vec![2, 2, 2], old));
}

// === Automatic promotion ===

/// Returns a service with automatic promotion and one running canary, together with empty traffic statistics.
fn analyzed() -> (Fixture, Load) {
    let mut world = World::with_nodes(3);
    world.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(Vec::new()));
    let mut web = Fixture::in_world(world, 1, |spec| label(spec, AUTO_PROMOTE_LABEL, AUTOMATIC));
    web.deploy("v2");
    (web, Load::default())
}

// Promise: canary-analysis
#[test]
fn failing_requests_roll_the_update_back() {
    let (mut web, mut load) = analyzed();
    web.serve(&mut load, 40);
    web.apply(&web.decision(&load).unwrap());
    assert_eq!((web.images(), web.state()), ("v1 v1 v1".into(), UpdateState::RollbackCompleted));
    assert!(rollback_reason(&web.service()).unwrap().starts_with("20.0% of 200 requests"));
}

#[test]
fn second_update_restarts_the_analysis() {
    let (mut web, mut load) = analyzed();
    web.serve(&mut load, 0);
    web.world.pass(60 * SECOND);
    let late = web.decision(&load).unwrap();
    web.deploy("v3");
    assert!(web.world.apply(&late).is_err(), "the decision was about v2");
    web.world.pass(60 * SECOND);
    assert_eq!(web.decision(&load), None, "the requests to v2 do not count");
    web.serve(&mut load, 0);
    web.apply(&web.decision(&load).unwrap());
    assert_eq!(web.images(), "v3 v3 v3");
}

#[test]
fn analysis_starts_again_if_the_clock_is_set_back() {
    let (mut web, mut load) = analyzed();
    web.serve(&mut load, 0);
    web.world.now = Timestamp(web.world.now.0 / 2);
    web.apply(&web.decision(&load).unwrap());
    web.serve(&mut load, 0);
    assert_eq!(web.decision(&load), None);
    web.world.pass(60 * SECOND);
    web.apply(&web.decision(&load).unwrap());
    assert_eq!(web.images(), "v2 v2 v2");
}

#[test]
fn time_without_replicas_is_not_analyzed() {
    let (mut web, mut load) = analyzed();
    web.serve(&mut load, 0);
    web.update(|spec| spec.mode = Mode::Replicated { replicas: 0 });
    web.deploy("v3");
    web.world.pass(3600 * SECOND);
    web.update(|spec| spec.mode = Mode::Replicated { replicas: 1 });
    assert_eq!((web.images(), web.decision(&load)), ("v1 v3".into(), None));
}

#[test]
fn canaries_that_serve_nothing_are_not_promoted() {
    let ((mut web, mut load), mut report) = (analyzed(), UsageReport::default());
    let traffic = report.traffic.services.entry(web.id.clone()).or_default();
    traffic.tasks.entry(web.ids("v1").pop_first().unwrap()).or_default().requests = 200;
    report.traffic.interval_micros = 1_000_000;
    load.record(&web.world.snapshot(), &web.world.node_ids()[0], &report, web.world.now);
    web.world.pass(3600 * SECOND);
    web.apply(&web.decision(&load).unwrap());
    assert!(rollback_reason(&web.service()).unwrap().contains("served none of 200 requests"));
}

#[test]
fn restarted_leader_observes_a_full_period() {
    let (mut web, mut load) = analyzed();
    web.world.pass(3600 * SECOND);
    assert_eq!(web.decision(&load), None, "missing data is not a timeout");
    web.serve(&mut load, 0);
    assert_eq!(web.decision(&load), None);
    web.world.pass(60 * SECOND);
    assert!(web.decision(&load).is_some());
}

// === Nodes that return (see also `scenarios/canary.txt`) ===

fn set_all_nodes(world: &mut World, availability: Availability) {
    world.node_ids().iter().for_each(|node| world.set_availability(node, availability));
}

/// Takes a node away for three seconds, and calls `meanwhile` before it returns.
fn hiccup(web: &mut Fixture, node: &NodeId, can_replace: bool, meanwhile: impl FnOnce(&mut Fixture)) {
    web.world.withholds_provisional_stops = true;
    set_all_nodes(&mut web.world, if can_replace { Availability::Active } else { Availability::Pause });
    web.world.node_down(node);
    web.world.run_for(3 * SECOND);
    meanwhile(web);
    web.world.run();
    web.world.node_up(node);
    web.world.run_for(10 * SECOND);
}

// Promise: S47
#[test]
fn promotion_needs_a_running_canary_and_revives_no_old_task() {
    for (index, can_replace) in (0..3).flat_map(|index| [(index, false), (index, true)]) {
        let (mut web, mut load) = analyzed();
        web.serve(&mut load, 0);
        web.world.pass(60 * SECOND);
        let (node, canaries) = (web.world.node_ids()[index].clone(), web.ids("v2"));
        let lost: BTreeSet<_> = web.world.snapshot().tasks_on_node(&node).map(|task| task.id.clone()).collect();
        let has_canary = can_replace || lost.is_disjoint(&canaries);
        hiccup(&mut web, &node, can_replace, |web| {
            assert_eq!((web.decision(&load).is_some(), web.promotion().is_ok()), (has_canary, has_canary));
            web.decision(&load).iter().for_each(|tx| web.world.apply(tx).unwrap());
        });
        if has_canary {
            assert!(web.world.active(&web.id).iter().all(|task| !lost.contains(&task.id)), "node {index}");
        } else {
            assert_eq!((web.images(), web.ids("v2")), ("v1 v1 v1 v2".into(), canaries));
            web.world.apply(&web.decision(&load).unwrap()).unwrap();
        }
        set_all_nodes(&mut web.world, Availability::Active);
        web.world.run_for(300 * SECOND);
        assert_eq!((web.images(), web.state()), ("v2 v2 v2".into(), UpdateState::Completed), "node {index}");
    }
}

#[test]
fn canary_that_died_with_its_node_is_replaced() {
    for (seconds, images, state) in
        [(50, "v1 v1 v1 v2", UpdateState::Updating), (600, "v1 v1 v1", UpdateState::RollbackCompleted)]
    {
        let (mut web, _) = analyzed();
        let canary = web.ids("v2").pop_first().unwrap();
        let node = web.world.snapshot().task(&canary).unwrap().node_id.clone().unwrap();
        hiccup(&mut web, &node, false, |_| {});
        set_all_nodes(&mut web.world, Availability::Active);
        web.world.run_for(seconds * SECOND);
        web.world.set_status(&canary, TaskState::Failed);
        web.world.run_for(60 * SECOND);
        assert_eq!((web.images(), web.state()), (images.into(), state), "reported after {seconds} s");
    }
}

// === Validation and explanations ===

#[test]
fn unsuitable_settings_are_rejected() {
    let volume: SpecChange = |spec| {
        container(spec).mounts.push(Mount { kind: MountKind::Volume, source: "data".into(), ..Mount::default() });
    };
    let cases: [(SpecChange, &str); 11] = [
        (|spec| label(spec, COUNT_LABEL, "-1"), "expected 0 to 1000"),
        (|spec| label(spec, TRAFFIC_LABEL, "101"), "expected 0 to 100,"),
        (|spec| spec.labels = [(TRAFFIC_LABEL.into(), "5".into())].into(), "it requires"),
        (|spec| label(spec, AUTO_PROMOTE_LABEL, "on"), "needs an HTTP route"),
        (|spec| label(spec, AUTO_PROMOTE_LABEL, "errors=NaN"), "percentage points"),
        (|spec| label(spec, AUTO_PROMOTE_LABEL, "soon"), "a list of after="),
        (|spec| label(spec, AUTO_PROMOTE_LABEL, "after=2m,timeout=1m"), "at least as long"),
        (volume, "local volume data"),
        (|spec| spec.endpoint = Some(host_port(80)), "published ports"),
        (|spec| spec.routes = vec!["a.org".parse().unwrap()], "routed ports"),
        (|spec| label(spec, "traefik.http.services.a.loadbalancer.server.port", "81"), "routed ports"),
    ];
    let assert_rejected = |result: Result<Transaction, Rejection>, text: &str| {
        assert!(matches!(&result, Err(Rejection::Canary(e)) if e.to_string().contains(text)), "{text}: {result:?}");
    };
    let web = Fixture::deployed();
    for (edit, text) in cases {
        assert_rejected(web.request(false, edit), text);
    }
    let web = Fixture::new(1, |_| {});
    assert_rejected(web.request(false, |spec| spec.endpoint = Some(host_port(80))), "host port 80");
    assert_rejected(Fixture::new(1, |spec| spec.mode = Mode::Global).request(false, |_| {}), "replicated");
}

#[test]
fn plan_and_why_describe_the_canary_phase() {
    let mut web = Fixture::new(1, |_| {});
    let update = [web.request(false, |spec| container(spec).image = "v2".into()).unwrap()];
    let plan = simulate(&web.world.snapshot(), &update, web.world.now, &DryRunOptions::default()).unwrap();
    let actions: Vec<_> =
        plan.steps.iter().map(|step| step.action).filter(|a| *a != StepAction::UpdateStatus).collect();
    assert_eq!(actions, [StepAction::Create, StepAction::Start]);
    assert!(plan.notes.iter().any(|note| note.contains("after the promotion")), "{:?}", plan.notes);

    web.apply(&update[0]);
    let why = why::explain_service(&web.world.snapshot(), &web.service(), web.world.now);
    assert!(why.tasks.is_empty() && why.lines[0].contains("`swarmlite service promote web`"), "{why:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    // Promise: canary-keep
    #[test]
    fn interleaved_changes_converge(steps in prop::collection::vec((0..12_u8, 0..4_usize), 1..40), small: bool) {
        let mut web = Fixture::new(2, |_| {});
        if small {
            web.world.budget.changes = 2;
        }
        let node = web.world.node_ids().remove(0);
        for (action, n) in steps {
            let request = match action {
                0 | 1 => web.request(false, |spec| container(spec).image = format!("v{n}")).ok(),
                2 => web.request(false, |spec| spec.mode = Mode::Replicated { replicas: n as u64 }).ok(),
                3 => web.request(true, |_| {}).ok(),
                4 => web.promotion().ok(),
                _ => None,
            };
            request.iter().for_each(|tx| web.world.apply(tx).unwrap());
            let (victim, world) = (web.world.running(&web.id).into_iter().nth(n), &mut web.world);
            match action {
                5 => victim.iter().for_each(|task| world.set_status(&task.id, TaskState::Failed)),
                6 => world.set_availability(&node, if n < 2 { Availability::Drain } else { Availability::Active }),
                7 => world.control_and_verify(),
                8 => _ = world.agents(),
                9.. => world.run_for(3 * SECOND),
                _ => {}
            }
        }
        web.world.settle();
        web.deploy("last");
        if web.service().active_canary().is_some() {
            web.promote();
        }
        prop_assert_eq!(Some(web.ids("last").len() as u64), web.service().spec.replicas());
    }
}
