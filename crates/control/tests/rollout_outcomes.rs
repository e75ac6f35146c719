//! Tests how the services that a deployment leaves unchanged affect its outcome.

use crate::common::*;
use crate::volume_holds::{hold, release};
use crate::volumes::{database, mounting, only_on};
use model::RolloutState::{Failed, InProgress, Succeeded, Superseded};
use model::*;
use rollouts::{RolloutRequest, UnsetOptions};
use swarmlite_control::change::stop::services_of;
use swarmlite_control::{STACK_RECORD_PREFIX, stack_record};

const STACK: &str = "shop";

/// A running stack of three services. Only `web` changes in its deployments.
struct Shop {
    world: World,
    web: ServiceId,
    worker: ServiceId,
    db: ServiceId,
}

impl Shop {
    fn start() -> Shop {
        let (mut world, db, _) = database();
        let web = world.create_service("web", 1, image("v0"));
        let worker = world.create_service("worker", 1, only_on("b", image("v0")));
        for id in [&web, &worker, &db] {
            world.edit_service(id, |service| _ = service.spec.labels.insert(STACK_LABEL.into(), STACK.into()));
        }
        let record = testing::config(&format!("{STACK_RECORD_PREFIX}{STACK}"));
        let data = testing::payload(record.payload_id(), *b"{}");
        world.commit(|t| _ = t.create(record).create(data));
        world.run_for(60 * SECOND);
        Shop { world, web, worker, db }
    }

    fn deploy(&mut self, version: u64) {
        let before = self.world.snapshot();
        self.world.set_image(&self.web, &format!("v{version}"));
        let after = self.world.snapshot();
        let request = RolloutRequest {
            stack: STACK,
            version,
            replaces: version - 1,
            recorded: None,
            services: services_of(&after, STACK).map(|s| (s.spec.name.clone(), UnsetOptions::default())).collect(),
            policy: model::DeploymentPolicy::DEPLOY,
            restores: None,
            timeout: 600 * SECOND,
            answers: &rollouts::ProbeRound::default(),
            retired: Default::default(),
            is_partial: false,
            may_run: &|_| true,
        };
        let transaction = rollouts::begin(&before, &after, &request, self.world.now).unwrap();
        self.world.apply(&transaction).unwrap();
    }

    /// Runs the cluster and the leader's judgment for this many seconds.
    fn judge_for(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.world.run_for(SECOND);
            let new_id = || unreachable!("no service is re-created");
            let (state, observed) = (self.world.snapshot(), rollouts::Observations::default());
            if let Some(rollouts::Step::Commit(step, _)) =
                rollouts::next_step(&state, STACK, &observed, &new_id, self.world.now)
            {
                self.world.apply(&step).unwrap();
            }
        }
    }

    /// Like `judge_for`, but each task of the worker exits within a second.
    fn crash_worker_for(&mut self, seconds: u32) {
        for _ in 0..seconds {
            for task in self.world.running(&self.worker) {
                self.world.set_status(&task.id, TaskState::Failed);
            }
            self.judge_for(1);
        }
    }

    fn outcome(&self, version: u64) -> (RolloutState, bool) {
        let record = stack_record(&self.world.snapshot(), STACK).unwrap();
        let outcome = &record.rollouts.as_ref().unwrap().versions[&version];
        (outcome.state.unwrap(), outcome.has_worked)
    }
}

#[test]
fn crashes_of_an_unchanged_service_fail_the_deployment() {
    let mut shop = Shop::start();
    shop.deploy(1);
    shop.crash_worker_for(120);
    assert_eq!(shop.outcome(1), (Failed, true));
    assert_eq!(shop.world.images(&shop.web), ["v1"]);
}

#[test]
fn crashes_during_the_backup_of_another_service_do_not_fail_the_deployment() {
    let mut shop = Shop::start();
    shop.deploy(1);
    let backup = hold(&mut shop.world, None);
    shop.crash_worker_for(120);
    assert_eq!(shop.outcome(1).0, InProgress);
    release(&mut shop.world, &backup, OperationOutcome::Succeeded);
    shop.judge_for(400);
    assert_eq!(shop.outcome(1).0, Succeeded);
}

#[test]
fn backup_of_one_replica_is_not_awaited() {
    let mut shop = Shop::start();
    let mut task = mounting(&["rows"]);
    task.placement.get_or_insert_default().max_replicas = 1;
    shop.world
        .change_service(&shop.db, |spec| (spec.mode, spec.task) = (Mode::Replicated { replicas: 2 }, task.into()));
    shop.world.run_for(60 * SECOND);
    assert_eq!(shop.world.running(&shop.db).len(), 2);
    shop.deploy(1);
    hold(&mut shop.world, None);
    shop.judge_for(60);
    assert_eq!((shop.world.running(&shop.db).len(), shop.outcome(1).0), (1, Succeeded));
}

#[test]
fn replaced_deployment_has_succeeded_only_if_its_unchanged_services_work() {
    for (breaks_before, breaks_after, expected) in
        [(false, false, Succeeded), (true, false, Superseded), (false, true, Superseded)]
    {
        let mut shop = Shop::start();
        let node = shop.world.running(&shop.worker)[0].node_id.clone().unwrap();
        let drain_if = |shop: &mut Shop, breaks: bool| {
            if breaks {
                shop.world.set_availability(&node, Availability::Drain);
                shop.world.run_for(5 * SECOND);
            }
        };
        drain_if(&mut shop, breaks_before);
        shop.deploy(1);
        drain_if(&mut shop, breaks_after);
        shop.world.run_for(20 * SECOND);
        shop.deploy(2);
        assert_eq!(shop.outcome(1), (expected, true), "{breaks_before} {breaks_after}");
    }
}
