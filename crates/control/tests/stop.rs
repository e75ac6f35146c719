//! Tests stopped services: what they keep, what pauses, and how they start again.
use crate::common::*;
use crate::volume_holds::{hold, release};
use crate::volume_operations as operations;
use crate::volume_operations_swarm::Swarm;
use crate::volumes::{database, explain, hosts};
use features::one_off;
use model::*;
use swarmlite_control::change;

pub(crate) fn stop(world: &mut World, ids: &[&ServiceId]) {
    let snapshot = world.snapshot();
    let services: Vec<&Service> = ids.iter().map(|id| &**snapshot.service(id).unwrap()).collect();
    world.apply(&change::stop::stop(&services, None, None, world.now).unwrap()).unwrap();
}

pub(crate) fn start(world: &mut World, ids: &[&ServiceId]) {
    let snapshot = world.snapshot();
    let services: Vec<&Service> = ids.iter().map(|id| &**snapshot.service(id).unwrap()).collect();
    let transaction = change::stop::start(&services, StartOrder::AfterDependencies, world.now);
    if !transaction.is_empty() {
        world.apply(&transaction).unwrap();
    }
}

// Promise: stop-start, S50
#[test]
fn services_return_as_they_were_regardless_of_mode_and_restart_policy() {
    let mut world = World::with_nodes(3);
    let never = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
    let web = world.create_service("web", 4, with_policy(image("v1"), never));
    let agent = world.create_service_with("agent", 0, image("v1"), |spec| spec.mode = Mode::Global);
    world.settle();
    stop(&mut world, &[&web, &agent]);
    world.add_node();
    world.change_leader();
    world.run_for(SECOND * 3600);
    assert_eq!((world.running(&web).len(), world.running(&agent).len()), (0, 0));
    assert!(explain(&world, &web).concat().contains("stopped"));
    start(&mut world, &[&web, &agent]);
    world.run();
    assert_eq!((world.running(&web).len(), world.running(&agent).len()), (4, 4));
    assert_eq!(world.update_state(&web), None);
}

#[test]
fn stopped_service_keeps_its_host_port() {
    let mut world = World::with_nodes(1);
    let web = world.create_service_with("web", 1, image("v1"), |spec| spec.endpoint = Some(host_port(80)));
    world.settle();
    let rival = world.create_service_with("rival", 1, image("v1"), |spec| spec.endpoint = Some(host_port(80)));
    stop(&mut world, &[&web]);
    world.run_for(SECOND * 3600);
    start(&mut world, &[&web]);
    world.settle();
    assert_eq!((world.running(&web).len(), world.running(&rival).len()), (1, 0));
}

#[test]
fn volume_moves_without_starting_its_stopped_service() {
    let (mut world, db, _) = database();
    stop(&mut world, &[&db]);
    world.settle();
    let operation = hold(&mut world, Some("b"));
    world.run();
    release(&mut world, &operation, OperationOutcome::Succeeded);
    world.run_for(SECOND * 600);
    assert_eq!(hosts(&world, &db), "");
    start(&mut world, &[&db]);
    world.settle();
    assert_eq!(hosts(&world, &db), "b");
}

#[test]
fn only_the_new_version_starts_and_a_broken_one_rolls_back() {
    for (new, expected) in [("v2", "v2"), ("crash", "v1")] {
        let mut world = World::with_nodes(2);
        let update = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
        let web = world.create_service_with("web", 2, image("v1"), |spec| spec.update = Some(update));
        world.settle();
        stop(&mut world, &[&web]);
        world.settle();
        world.set_image(&web, new);
        world.run_for(SECOND * 600);
        assert!(world.running(&web).is_empty());
        assert!(world.active(&web).iter().all(|task| task.spec.container().unwrap().image == new));
        start(&mut world, &[&web]);
        world.run_for(SECOND * 600);
        assert_eq!(world.images(&web), [expected; 2]);
    }
}

#[test]
fn start_repeats_no_completed_job_and_no_skipped_run() {
    let mut world = World::with_nodes(1);
    let mode = || Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    let cron = CronSpec {
        schedule: "*/2 * * * *".parse().unwrap(),
        timezone: "UTC".parse().unwrap(),
        missed_run_window: SECOND * 3600,
        concurrency: Concurrency::Forbid,
        history: 9,
    };
    let migration = world.create_service_with("migration", 0, image("done"), |spec| spec.mode = mode());
    world.settle();
    let report = world.create_service_with("report", 0, image("done"), |s| (s.mode, s.cron) = (mode(), Some(cron)));
    world.run();
    stop(&mut world, &[&migration, &report]);
    world.run_for(SECOND * 600);
    start(&mut world, &[&migration, &report]);
    world.run();
    assert_eq!((world.tasks(&migration).len(), world.tasks(&report).len()), (1, 0));
    world.run_for(SECOND * 120);
    assert_eq!(world.tasks(&report).len(), 1);
}

#[test]
fn dependency_stops_last_and_starts_first() {
    let mut world = World::with_nodes(1);
    let db = world.create_service("db", 1, image("v1"));
    let after = [("db".parse().unwrap(), DependencyCondition::Running)].into();
    let web = world.create_service_with("web", 1, image("v1"), |spec| spec.after = after);
    world.settle();
    let are_held = |world: &World| [&db, &web].map(|id| world.active(id).iter().all(|task| task.is_held_back()));
    stop(&mut world, &[&db, &web]);
    world.control();
    assert_eq!(are_held(&world), [false, true]);
    world.run_for(SECOND * 2);
    assert_eq!(are_held(&world), [true, true]);
    start(&mut world, &[&db, &web]);
    world.control();
    assert_eq!(are_held(&world), [false, true]);
    world.run_for(SECOND * 30);
    assert_eq!(world.running(&web).len(), 1);
}

#[test]
fn start_order_passes_through_a_job_even_if_its_last_run_failed() {
    let mut world = World::with_nodes(1);
    let after = |name: &str, until| [(name.parse().unwrap(), until)].into();
    let db = world.create_service("db", 1, image("v1"));
    let migration = world.create_service_with("migration", 0, image("done"), |spec| {
        spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        spec.after = after("db", DependencyCondition::Running);
    });
    let web = world
        .create_service_with("web", 1, image("v1"), |s| s.after = after("migration", DependencyCondition::Complete));
    world.settle();
    for version in ["done", "crash"] {
        world.set_image(&migration, version);
        world.run_for(SECOND * 60);
        stop(&mut world, &[&db, &migration, &web]);
        world.run_for(SECOND * 60);
        start(&mut world, &[&db, &migration, &web]);
        world.control();
        assert!(world.active(&web)[0].is_held_back());
        world.run_for(SECOND * 30);
        assert_eq!(world.running(&web).len(), 1);
    }
}

async fn stop_in(swarm: &Swarm, service: &str) {
    swarm.commit(change::stop::stop(&[&swarm.service(service)], None, None, swarm.now()).unwrap()).await;
    tokio::time::sleep(SECOND * 10).await;
}

#[tokio::test(start_paused = true)]
async fn stopped_service_is_backed_up_without_its_command_unless_a_one_off_command_writes() {
    let swarm = operations::database(&[("swarmlite.backup.command", "dump")]).await;
    stop_in(&swarm, "db").await;
    assert_eq!(swarm.finish(&operations::back_up(&swarm).await).await, OperationOutcome::Succeeded);
    assert!(!swarm.state().calls.contains(&"command"));

    let id = "j".repeat(25).parse().unwrap();
    let created = one_off::create(&swarm.snapshot(), &swarm.service("db"), &id, &Default::default(), swarm.now());
    swarm.commit(created.unwrap().0).await;
    swarm.commit(one_off::renew(swarm.snapshot().service(&id).unwrap(), true, swarm.now())).await;
    tokio::time::sleep(SECOND * 5).await;
    let backup = operations::back_up(&swarm).await;
    tokio::time::sleep(SECOND * 5).await;
    let failure = swarm.snapshot().volume_operation(&backup).unwrap().last_failure.clone();
    assert!(failure.unwrap().1.contains("cannot run the backup command"));
}

#[tokio::test(start_paused = true)]
async fn stopped_job_does_not_delay_a_move() {
    let swarm = operations::database(&[]).await;
    let mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    let spec = ServiceSpec { name: "report".parse().unwrap(), mode, ..swarm.service("db").spec };
    let id = "j".repeat(25).parse().unwrap();
    swarm.commit(change::service::create(&swarm.snapshot(), id, spec, swarm.now()).unwrap()).await;
    tokio::time::sleep(SECOND * 5).await;
    stop_in(&swarm, "report").await;
    assert_eq!(swarm.finish(&operations::move_to(&swarm, "b").await).await, OperationOutcome::Succeeded);
    assert_eq!(swarm.running_on("report"), None);
}

#[test]
fn drain_stops_a_dependency_last() {
    let mut world = World::with_nodes(1);
    let db = world.create_service("db", 1, image("v1"));
    let after = [("db".parse().unwrap(), DependencyCondition::Running)].into();
    let web = world.create_service_with("web", 1, image("v1"), |spec| spec.after = after);
    world.settle();
    let old = [&db, &web].map(|id| world.running(id)[0].id.clone());
    let are_wanted =
        |world: &World| old.each_ref().map(|id| world.snapshot().task(id).is_some_and(|task| task.should_run()));
    world.set_availability(&world.node_ids()[0], Availability::Drain);
    world.control();
    assert_eq!(are_wanted(&world), [true, false]);
    world.run_for(SECOND * 2);
    assert_eq!(are_wanted(&world), [false, false]);
}

fn restart(world: &mut World, id: &ServiceId) {
    let restarted = change::stop::restarted(&world.snapshot(), &world.service(id), Some(SECOND), world.now);
    world.edit_service(id, |service| *service = restarted);
}

#[test]
fn restart_takes_one_replica_at_a_time_after_the_dependencies() {
    let mut world = World::with_nodes(2);
    let db = world.create_service("db", 1, image("v1"));
    let after = [("db".parse().unwrap(), DependencyCondition::Running)].into();
    let web = world.create_service_with("web", 3, image("v1"), |spec| spec.after = after);
    world.settle();
    let (old, version) = (world.running(&web), world.service(&web).spec_version);
    restart(&mut world, &web);
    restart(&mut world, &db);
    for round in 0..100 {
        world.control();
        world.agents();
        let running = [&db, &web].map(|id| world.running(id).len());
        assert!(running[0] + running[1] >= 3, "{running:?}");
        world.pass(SECOND / 10);
        if round == 5 {
            world.change_leader();
        }
    }
    let service = world.service(&web);
    assert_eq!((service.progress.restart, service.spec_version, world.running(&web).len()), (None, version, 3));
    for task in old.iter().map(|task| world.snapshot().task(&task.id).cloned().unwrap()) {
        assert_eq!((task.status.state, task.stop_grace_period()), (TaskState::Shutdown, SECOND));
    }
}

#[test]
fn failed_restart_leaves_the_other_replicas_running() {
    let mut world = World::with_nodes(1);
    let web = world.create_service("web", 3, image("v1"));
    world.settle();
    let old = world.running(&web);
    restart(&mut world, &web);
    world.control();
    world.agents();
    world.control();
    let successor = world.active(&web).into_iter().find(|task| old.iter().all(|old| old.id != task.id)).unwrap();
    world.set_status(&successor.id, TaskState::Failed);
    world.run_for(SECOND * 60);
    let kept = world.running(&web).iter().filter(|task| old.iter().any(|old| old.id == task.id)).count();
    assert_eq!((kept, world.service(&web).progress.restart), (2, None));
}

#[test]
fn compose_service_restarts_at_once_on_its_node_and_then_backs_off() {
    let mut world = World::with_nodes(3);
    let web = world.create_service("web", 1, image("v1"));
    world.edit_service(&web, |service| service.progress.data.is_compose = true);
    world.run_for(SECOND * 600);
    let node = world.running(&web)[0].node_id.clone();
    for delay in [0, 500, 1000, 2000] {
        world.set_status(&world.running(&web)[0].id.clone(), TaskState::Failed);
        let crashed_at = world.now;
        world.run();
        while world.running(&web).is_empty() {
            world.run_for(SECOND / 10);
        }
        assert_eq!((world.now.since(crashed_at).as_millis(), &world.running(&web)[0].node_id), (delay, &node));
    }
}
