//! Tests what happens to tasks while their volume is moved, backed up or restored. Such an operation places a *hold* on
//! the volume: service tasks that mount the volume are stopped, and none may start until the hold is released. The
//! tests write the operation records directly to the store instead of running real operations.
use crate::common::*;
use crate::volumes::{assert_pending, database, explain, hosts, mounting, node, only_on, set_label, warnings};
use diagnostics::dry_run::{DryRunOptions, DryRunOutcome, simulate, what_if};
use features::backup_health::{self, BackupHealth, OVERDUE_AFTER};
use model::*;
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::backup_settings::{self, REPOSITORY_LABEL, SCHEDULE_LABEL, SECRET_LABEL};
use swarmlite_control::change::{self, Rejection};
use swarmlite_control::volume_moves::{Targets, group::Group};

fn rows(world: &World) -> Volume {
    Volume::clone(world.snapshot().volume(&"rows".parse().unwrap()).unwrap())
}

/// Creates an operation that holds the volume `rows` on node `a`. The operation is a move to `target`, or a backup if
/// `target` is `None`.
pub(crate) fn hold(world: &mut World, target: Option<&str>) -> VolumeOperationId {
    hold_volume(world, "rows", target)
}

pub(crate) fn hold_volume(world: &mut World, name: &str, target: Option<&str>) -> VolumeOperationId {
    let volume = Volume::clone(world.snapshot().volume(&name.parse().unwrap()).unwrap());
    let operation = VolumeOperation {
        id: world.id().parse().unwrap(),
        meta: Meta::default(),
        kind: if target.is_some() { OperationKind::Move } else { OperationKind::Backup(BackupMethod::Stop) },
        trigger: OperationTrigger::User,
        volumes: [(volume.id.clone(), OperationVolume::default())].into(),
        source: Some(node(world, "a")),
        target: target.map(|hostname| node(world, hostname)),
        phase: OperationPhase::Stopping,
        phase_since: world.now,
        live_passes: 0,
        failures: 0,
        last_failure: None,
        stopped_at: Some(world.now),
        released_at: None,
        outcome: None,
        details: model::OperationDetails::default(),
    };
    let id = operation.id.clone();
    world.commit(|transaction| _ = transaction.create(operation).update(volume));
    id
}

/// Ends the operation. After a successful move, services use the copy of the volume on the target node.
pub(crate) fn release(world: &mut World, id: &VolumeOperationId, outcome: OperationOutcome) {
    let mut operation = VolumeOperation::clone(world.snapshot().volume_operation(id).unwrap());
    let mut volume = Volume::clone(world.snapshot().volume(operation.volumes.keys().next().unwrap()).unwrap());
    if let Some(target) = operation.target.clone().filter(|_| outcome == OperationOutcome::Succeeded) {
        let services = std::mem::take(&mut volume.copies[0].services);
        let (hostname, engine_id) = Default::default();
        volume.copies.push(VolumeCopy {
            node: target,
            hostname,
            engine_id,
            since: world.now,
            services,
            origin: model::CopyOrigin::Swarm,
            staleness: None,
        });
    }
    (operation.phase, operation.outcome) = (OperationPhase::Finished, Some(outcome));
    world.commit(|transaction| _ = transaction.update(operation).update(volume));
}

fn back_up(world: &mut World) {
    world.pass(SECOND);
    let backup = hold(world, None);
    world.run();
    release(world, &backup, OperationOutcome::Succeeded);
    world.run();
}

fn set_policy(world: &mut World, db: &ServiceId, policy: RestartPolicy) {
    world.change_service(db, |spec| spec.task = Arc::new(with_policy(mounting(&["rows"]), policy)));
    world.run_for(60 * SECOND);
}

fn set_repository(world: &mut World) {
    let labels = [(REPOSITORY_LABEL, "/backups"), (SECRET_LABEL, "backup")];
    world.change_cluster(|c| c.spec.labels.extend(labels.map(|(label, value)| (label.into(), value.into()))));
}

fn change_status(world: &mut World, change: impl FnOnce(&mut BackupStatus)) {
    let mut volume = rows(world);
    change(&mut volume.backup);
    world.commit(|transaction| _ = transaction.update(volume));
}

fn record_backup(world: &mut World) {
    let backup = BackupInfo {
        id: "1".into(),
        time: world.now,
        swarm: String::new(),
        bytes: None,
        files: 0,
        is_on_own_disk: false,
    };
    change_status(world, |status| (status.last_success, status.repository) = (Some(backup), "/backups".into()));
}

#[track_caller]
fn assert_explains(world: &World, service: &ServiceId, text: &str) {
    let lines = explain(world, service);
    assert!(lines.iter().any(|line| line.contains(text)), "{lines:#?}");
}

// Promise: S38
#[test]
fn move_replaces_the_task_on_the_target_whatever_the_restart_policy() {
    let (mut world, db, _) = database();
    set_policy(&mut world, &db, RestartPolicy { condition: Some(RestartCondition::None), ..Default::default() });
    let moving = hold(&mut world, Some("b"));
    let reader = world.create_service("reader", 1, mounting(&["rows"]));
    world.run();
    assert_pending(&world, &db, "volume rows is being moved to node b");
    assert_pending(&world, &reader, "volume rows is being moved to node b");
    release(&mut world, &moving, OperationOutcome::Succeeded);
    world.run();
    assert_eq!((hosts(&world, &db), hosts(&world, &reader)), ("b".into(), "b".into()));
    assert_explains(&world, &db, "swarmlite volume rm --stale rows");
}

// Promise: S38
#[test]
fn plan_from_before_the_hold_cannot_start_a_task() {
    let (mut world, _, _) = database();
    world.create_service("reader", 1, mounting(&["rows"]));
    let outdated = world.plan();
    hold(&mut world, None);
    assert!(world.apply(&outdated).is_err());
}

// Promise: S38
#[test]
fn task_of_any_mode_waits_for_the_hold() {
    let job = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    for mode in [Mode::Global, Mode::GlobalJob, Mode::Replicated { replicas: 3 }, job] {
        for target in [None, Some("b")] {
            let (mut world, _, _) = database();
            let operation = hold(&mut world, target);
            let reader = world.create_service_with("reader", 0, mounting(&["rows"]), |spec| spec.mode = mode.clone());
            world.run();
            let held: Vec<_> = target.into_iter().chain(["a"]).map(|hostname| node(&world, hostname)).collect();
            let is_on_held_node = |task: &Arc<Task>| task.node_id.as_ref().is_some_and(|id| held.contains(id));
            assert!(!world.tasks(&reader).iter().any(is_on_held_node), "{mode:?}, {target:?}");
            release(&mut world, &operation, OperationOutcome::Succeeded);
            world.run();
            assert_eq!(world.running(&reader).len(), world.tasks(&reader).len(), "{mode:?}, {target:?}");
        }
    }
}

#[test]
fn backup_stops_a_global_task_once_and_only_on_its_node() {
    let (mut world, db, _) = database();
    let reader = world.create_service_with("reader", 0, mounting(&["rows"]), |spec| spec.mode = Mode::Global);
    world.run();
    let backup = hold(&mut world, None);
    world.run();
    assert_eq!((world.running(&reader).len(), world.tasks(&reader).len()), (2, 4));
    let is_waiting = |task: &Arc<Task>| task.node_id.is_none() && task.status.err.contains("is being backed up");
    assert!(world.active(&reader).iter().any(is_waiting));
    release(&mut world, &backup, OperationOutcome::Succeeded);
    world.run();
    assert_eq!((world.running(&reader).len(), hosts(&world, &db)), (3, "a".into()));
}

#[test]
fn hold_stops_a_standby_without_pausing_the_update() {
    let (mut world, db, _) = database();
    world.set_image(&db, "postgres:2");
    world.control();
    assert_eq!(world.active(&db).len(), 2);
    back_up(&mut world);
    world.settle();
    assert_eq!(world.images(&db), ["postgres:2"]);
    assert_eq!(world.update_state(&db).unwrap().0, UpdateState::Completed);
}

#[test]
fn backup_does_not_roll_out_a_paused_update() {
    let (mut world, db, _) = database();
    world.set_image(&db, "reject");
    world.run_for(60 * SECOND);
    assert_eq!(world.update_state(&db).unwrap().0, UpdateState::Paused);
    for _ in 0..8 {
        back_up(&mut world);
        assert_eq!(world.images(&db), ["postgres"]);
    }
}

/// Returns the image `postgres:2` with the volume `rows`.
fn next_version() -> TaskSpec {
    let mut spec = mounting(&["rows"]);
    spec.container_mut().unwrap().image = "postgres:2".into();
    spec
}

#[test]
fn old_version_returns_while_an_update_waits() {
    for (order, limit) in [(UpdateOrder::StopFirst, 5), (UpdateOrder::StopFirst, 0), (UpdateOrder::StartFirst, 5)] {
        let (mut world, db, _) = database();
        world.set_history_limit(limit);
        world.change_service(&db, |spec| {
            spec.task = Arc::new(only_on("b", next_version()));
            spec.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
        });
        world.run_for(60 * SECOND);
        // This clears the status of the update.
        set_label(&mut world, &db, "wait");
        world.run();
        assert_eq!(world.update_state(&db).unwrap().0, UpdateState::Updating);
        for _ in 0..8 {
            back_up(&mut world);
            assert_eq!(world.images(&db), ["postgres"], "after a backup: {order:?}, {limit}");
        }

        world.pass(SECOND);
        let canceled = hold(&mut world, Some("b"));
        world.run();
        assert_eq!(hosts(&world, &db), "");
        release(&mut world, &canceled, OperationOutcome::Canceled);
        world.run();
        assert_eq!(world.images(&db), ["postgres"], "after a canceled move: {order:?}, {limit}");

        world.set_status(&world.running(&db)[0].id.clone(), TaskState::Failed);
        world.run();
        assert_eq!(hosts(&world, &db), "", "the restart delay applies");
        world.change_leader();
        world.run_for(60 * SECOND);
        assert_eq!(world.images(&db), ["postgres"], "after a crash: {order:?}, {limit}");

        let moving = hold(&mut world, Some("b"));
        world.run();
        release(&mut world, &moving, OperationOutcome::Succeeded);
        world.run_for(60 * SECOND);
        assert_eq!((hosts(&world, &db), world.images(&db)), ("b".into(), vec!["postgres:2".into()]));
        assert_eq!(world.update_state(&db).unwrap().0, UpdateState::Completed);
    }
}

#[test]
fn old_version_keeps_its_reservation_while_an_update_waits() {
    let (mut world, db, _) = database();
    for (task, gib) in [(mounting(&["rows"]), 5), (next_version(), 100)] {
        world.pass(SECOND);
        world.change_service(&db, |spec| spec.task = Arc::new(with_reservation(task, 0, gib << 30)));
        world.run_for(60 * SECOND);
    }
    let rival = world.create_service("rival", 1, with_reservation(only_on("a", image("rival")), 0, 5 << 30));
    back_up(&mut world);
    assert_eq!((world.images(&db), hosts(&world, &rival)), (vec!["postgres".into()], String::new()));
}

#[test]
fn paused_node_takes_back_the_task_that_a_backup_stopped() {
    for limit in [5, 0] {
        let (mut world, db, a) = database();
        world.set_history_limit(limit);
        world.set_availability(&a, Availability::Pause);
        back_up(&mut world);
        assert_eq!(hosts(&world, &db), "a");

        world.set_image(&db, "postgres:2");
        world.run_for(60 * SECOND);
        back_up(&mut world);
        assert_eq!(world.images(&db), ["postgres"]);

        world.set_status(&world.running(&db)[0].id.clone(), TaskState::Failed);
        world.run_for(60 * SECOND);
        assert_pending(&world, &db, "volume rows is on node a, which is paused");
        world.set_availability(&a, Availability::Active);
        world.run();
        assert_eq!(world.images(&db), ["postgres:2"]);
    }
}

#[test]
fn paused_node_takes_back_unpinned_tasks() {
    for (mode, limit) in [(Mode::Global, 5), (Mode::Global, 0), (Mode::Replicated { replicas: 3 }, 5)] {
        let (mut world, _, a) = database();
        world.set_history_limit(limit);
        let reader = world.create_service_with("reader", 0, mounting(&["rows"]), |spec| spec.mode = mode.clone());
        world.run();
        let spec_on_a = |world: &World| {
            world.running(&reader).iter().find(|task| task.node_id.as_ref() == Some(&a)).map(|task| task.spec.clone())
        };
        let first = spec_on_a(&world).unwrap();
        world.set_availability(&a, Availability::Pause);
        back_up(&mut world);
        assert_eq!(spec_on_a(&world).as_ref(), Some(&first), "{mode:?}, {limit}");

        world.set_image(&reader, "postgres:2");
        world.run_for(60 * SECOND);
        back_up(&mut world);
        assert_eq!(spec_on_a(&world), mode.is_global().then_some(first), "{mode:?}, {limit}");
        world.set_availability(&a, Availability::Active);
        world.settle();
        assert_eq!(world.images(&reader), ["postgres:2"; 3]);
    }
}

#[test]
fn old_version_returns_after_an_eviction_while_an_update_waits() {
    type NodeEvent = fn(&mut World, &NodeId);
    let drain: NodeEvent = |world, node| world.set_availability(node, Availability::Drain);
    let activate: NodeEvent = |world, node| world.set_availability(node, Availability::Active);
    for (leave, come_back) in [(drain, activate), (World::node_down, World::node_up)] {
        for (volumes, meanwhile) in [(&[][..], &["postgres"][..]), (&["logs"], &[])] {
            let (mut world, _, _) = database();
            let web = world.create_service("web", 1, mounting(volumes));
            world.run();
            let home = world.running(&web)[0].node_id.clone().unwrap();
            world.change_service(&web, |spec| spec.task = Arc::new(with_reservation(mounting(volumes), 0, 1 << 50)));
            world.run_for(60 * SECOND);
            leave(&mut world, &home);
            world.run_for(60 * SECOND);
            assert_eq!(world.images(&web), meanwhile);
            if meanwhile.is_empty() && world.snapshot().node(&home).unwrap().spec.availability == Availability::Drain {
                assert_explains(
                    &world,
                    &web,
                    "with its unfinished update, which `swarmlite service rollback web` undoes",
                );
            }
            come_back(&mut world, &home);
            world.run_for(60 * SECOND);
            assert_eq!(world.images(&web), ["postgres"], "{volumes:?}");
            assert_eq!(world.update_state(&web).unwrap().0, UpdateState::Updating);
        }
    }
}

#[test]
fn unpinned_reader_is_named_as_the_obstacle_to_moves_and_restores() {
    let (mut world, db, a) = database();
    set_label(&mut world, &db, "restore");
    set_repository(&mut world);
    record_backup(&mut world);
    let mut task = mounting(&["rows"]);
    task.container_mut().unwrap().mounts[0].read_only = true;
    let reader = world.create_service_with("reader", 0, task, |spec| spec.mode = Mode::Global);
    assert!(warnings(&world, &reader).contains("volume rows of service db cannot be moved or fail over"));
    world.set_image(&reader, "postgres:2");
    assert_eq!(warnings(&world, &reader), "");
    assert_explains(&world, &db, "the task waits for it; the volume cannot be moved or fail over: service reader");
    world.node_down(&a);
    world.settle();
    assert_pending(&world, &db, "cannot be restored automatically: service reader also mounts it");
}

#[test]
fn status_names_no_service_of_another_stack() {
    for mode in [Mode::Global, Mode::Replicated { replicas: 1 }] {
        let (mut world, db, a) = database();
        set_label(&mut world, &db, "restore");
        set_repository(&mut world);
        record_backup(&mut world);
        world.create_service_with("ops_reader", 0, mounting(&["rows"]), |spec| {
            (spec.mode, spec.labels) = (mode, [(STACK_LABEL.into(), "ops".into())].into());
        });
        world.settle();
        world.node_down(&a);
        world.settle();
        assert_pending(&world, &db, "a service of another stack also");
        assert!(world.tasks(&db).iter().all(|task| !task.status.err.contains("ops_reader")));
    }
}

// Promise: S49
#[test]
fn old_version_stays_away_after_the_new_one_ran() {
    for limit in [0, 1, 2, 5] {
        let (mut world, _, a) = database();
        world.set_history_limit(limit);
        let web = world.create_service("web", 1, only_on("a", image("v1")));
        world.run();
        world.change_service(&web, |spec| {
            spec.task = Arc::new(with_reservation(only_on("a", image("v2")), 0, 1 << 30));
            spec.update = Some(UpdateConfig { monitor: Some(3600 * SECOND), ..UpdateConfig::default() });
        });
        world.run_for(60 * SECOND);
        assert_eq!(world.images(&web), ["v2"]);
        world.set_availability(&a, Availability::Drain);
        world.run_for(60 * SECOND);
        world.add_node();
        world.change_node(&a, |node| node.description.as_mut().unwrap().resources.memory_bytes = 1 << 20);
        world.run_for(60 * SECOND);
        world.set_availability(&a, Availability::Active);
        world.run_for(60 * SECOND);
        assert_eq!(world.images(&web), [""; 0], "{limit}");
    }
}

#[test]
fn backups_neither_use_nor_reset_restart_attempts() {
    let (mut world, db, _) = database();
    set_policy(&mut world, &db, RestartPolicy { max_attempts: Some(1), ..Default::default() });
    for expected in ["a", ""] {
        (0..8).for_each(|_| back_up(&mut world));
        world.set_status(&world.running(&db)[0].id.clone(), TaskState::Failed);
        world.run_for(60 * SECOND);
        assert_eq!(hosts(&world, &db), expected);
    }
}

#[test]
fn running_job_is_awaited() {
    let (mut world, _, _) = database();
    let job = world.create_service_with("dump", 1, mounting(&["rows"]), |spec| {
        spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    });
    world.run();
    let running = world.running(&job);
    hold(&mut world, None);
    world.run();
    assert_eq!((running.len(), world.running(&job)), (1, running));
}

#[test]
fn task_runs_on_a_drained_node_until_its_volume_has_moved() {
    let (mut world, db, a) = database();
    let running = world.running(&db);
    world.set_availability(&a, Availability::Drain);
    world.run_for(60 * SECOND);
    assert_eq!(world.running(&db), running);

    let failing = hold(&mut world, Some("b"));
    world.run();
    release(&mut world, &failing, OperationOutcome::Failed("no space left".into()));
    world.run();
    assert_eq!(hosts(&world, &db), "a");
    assert_explains(&world, &db, "ago: no space left");

    for other in ["b", "c"] {
        world.node_down(&node(&world, other));
    }
    world.run();
    assert_pending(&world, &db, "volume rows is on node a, which is drained");
    assert_explains(&world, &db, "volume rows stays on the drained node a");
}

#[test]
fn drain_plan_predicts_moves_and_names_volumes_that_stay() {
    let (mut world, db, a) = database();
    let plan = |world: &World| {
        let snapshot = world.snapshot();
        let drain = what_if(&snapshot, &[], std::slice::from_ref(&a), &[].into(), world.now).unwrap();
        simulate(&snapshot, &[drain], world.now, &DryRunOptions::default()).unwrap()
    };
    world.remove_service(&world.snapshot().service_named(&"load".parse().unwrap()).unwrap().id.clone());
    world.settle();
    let moved = plan(&world);
    assert!(moved.notes.iter().any(|note| note.contains("db.1 moves with its data")), "{moved:#?}");
    assert_eq!(moved.volume_moves.iter().map(|o| o.source.as_ref()).collect::<Vec<_>>(), [Some(&a)]);
    assert_eq!((moved.outcome, moved.warnings), (DryRunOutcome::Settled, vec![]));
    world.remove_service(&db);
    world.settle();
    assert!(plan(&world).warnings.join("\n").contains("volume rows stays on the drained node a"));
}

#[test]
fn scaling_onto_a_stale_copy_gets_a_warning() {
    let (mut world, db, _) = database();
    let moving = hold(&mut world, Some("b"));
    world.run();
    release(&mut world, &moving, OperationOutcome::Succeeded);
    world.scale(&db, 2);
    let snapshot = world.snapshot();
    let warnings = swarmlite_control::volumes::service_warnings(&snapshot, snapshot.service(&db).unwrap());
    assert!(warnings.iter().any(|warning| warning.contains("on node a starts with the old data")), "{warnings:?}");
}

#[test]
fn failover_never_uses_a_stale_copy() {
    let (mut world, db, a) = database();
    let moving = hold(&mut world, Some("b"));
    world.run();
    release(&mut world, &moving, OperationOutcome::Succeeded);
    set_label(&mut world, &db, "start-empty");
    world.remove_service(&world.snapshot().service_named(&"load".parse().unwrap()).unwrap().id.clone());
    world.settle();
    assert_eq!(world.snapshot().tasks_on_node(&a).filter(|task| task.is_active()).count(), 0);
    world.node_down(&node(&world, "b"));
    world.settle();
    assert_eq!(hosts(&world, &db), "c");
    world.node_down(&node(&world, "c"));
    world.settle();
    assert_pending(&world, &db, "`swarmlite volume revert --node a rows`");
}

#[test]
fn restore_policy_waits_and_explains_what_it_needs() {
    let (mut world, db, a) = database();
    set_label(&mut world, &db, "restore");
    assert!(warnings(&world, &db).contains("the swarm has no backup repository"));
    set_repository(&mut world);
    assert!(warnings(&world, &db).contains("has no backup schedule"));
    world.node_down(&a);
    world.settle();
    assert_pending(&world, &db, "cannot be restored automatically: it has no backup");
    record_backup(&mut world);
    world.settle();
    assert_pending(&world, &db, "once the node has been down or removed for 5m");
    assert_explains(&world, &db, "will be restored on another node in 5 min");
}

#[test]
fn backup_health_follows_the_schedule() {
    let (mut world, db, _) = database();
    let health = |world: &World| backup_health::of_volume(&world.snapshot(), &rows(world), world.now);
    assert_eq!(health(&world), BackupHealth::NotConfigured);
    world.change_service(&db, |spec| drop(spec.labels.insert(SCHEDULE_LABEL.into(), "* * * * *".into())));
    assert_eq!(health(&world).as_str(), "failed");
    set_repository(&mut world);
    let now = world.now;
    change_status(&mut world, |status| (status.schedule, status.scheduled_since) = ("* * * * * UTC".into(), now));
    assert_eq!(health(&world), BackupHealth::Pending);
    world.pass(2 * OVERDUE_AFTER);
    assert_explains(&world, &db, "the backup of volume rows is overdue");
    record_backup(&mut world);
    assert_eq!(health(&world), BackupHealth::Ok);
    change_status(&mut world, |status| status.last_failure = Some((now, "wrong password".into())));
    assert_explains(&world, &db, "the backup of volume rows failed: wrong password");
}

#[test]
fn doctor_advises_a_schedule_despite_a_manual_backup() {
    let (mut world, db, _) = database();
    let has_advice = |world: &World| {
        let found = diagnostics::doctor::examine(&world.snapshot(), &Default::default(), world.now).findings;
        found.iter().any(|finding| finding.check == "no-backup")
    };
    set_repository(&mut world);
    record_backup(&mut world);
    assert!(has_advice(&world));
    world.change_service(&db, |spec| drop(spec.labels.insert(SCHEDULE_LABEL.into(), "* * * * *".into())));
    assert!(!has_advice(&world));
}

#[test]
fn backup_secret_cannot_be_removed() {
    let (mut world, _, _) = database();
    set_repository(&mut world);
    assert!(backup_settings::credentials(&world.snapshot()).unwrap_err().contains("secret backup does not exist"));
    let id = DependencyId::Secret(world.id().parse().unwrap());
    let spec = DependencySpec { name: "backup".parse().unwrap(), labels: [].into(), templating: None };
    let data = Data::of_secret(b"RESTIC_PASSWORD=x".to_vec()).unwrap();
    let create: Transaction =
        change::secret::create(&world.snapshot(), Dependency::new(id.clone(), spec), data, world.now).unwrap();
    world.apply(&create).unwrap();
    let snapshot = world.snapshot();
    assert_eq!(backup_settings::credentials(&snapshot).unwrap().repository.password, "x");
    let removal = change::secret::remove(&snapshot, &snapshot.dependency(&id).unwrap(), world.now);
    assert!(matches!(removal, Err(Rejection::InUse(reason)) if reason.is_backup_secret));
}

#[test]
fn move_respects_the_replicas_per_node() {
    for (max_replicas, fits) in [(1, false), (2, true)] {
        let (mut world, ..) = database();
        let mut task = mounting(&["etcd-{{.Task.Slot}}"]);
        task.placement.get_or_insert_default().max_replicas = max_replicas;
        let etcd = world.create_service("etcd", world.node_ids().len() as u64, task);
        world.settle();
        let (snapshot, source) = (world.snapshot(), world.running(&etcd)[0].node_id.clone());
        let group = Group::of(&snapshot, &"etcd-1".parse().unwrap(), source.as_ref()).unwrap();
        let target = Targets::new(&snapshot, &group, source.as_ref(), |_| true).choose(&[].into());
        assert_eq!(target.is_ok(), fits, "{target:?}");
    }
}

#[test]
fn start_empty_releases_a_task_that_waits_for_its_missing_volume() {
    let (mut world, db, _) = database();
    back_up(&mut world);
    let mut task = Task::clone(&world.running(&db)[0]);
    task.status = task.status.with_err(TaskCause::WaitingForVolume, "it is missing".into());
    world.commit(|transaction| _ = transaction.update(task));
    world.run();
    assert_eq!(world.running(&db)[0].required_volumes.len(), 1);
    set_label(&mut world, &db, "start-empty");
    world.run();
    assert_eq!(world.running(&db)[0].required_volumes, []);
}
