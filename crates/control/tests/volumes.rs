//! Tests that a task with a named local volume is scheduled on the node that has the volume's data. `World`, the
//! simulated cluster, also checks this rule on every commit and reports a violation as `S37`.
use crate::common::*;
use diagnostics::dry_run::{DryRunOptions, simulate, what_if};
use diagnostics::why;
use model::{BugSwitch, *};
use std::sync::Arc;
use store::{Change, Object, Transaction};
use swarmlite_control::change::{self, Rejection};
use swarmlite_control::{Budget, InjectedBugs, reconcile_with_bugs, volumes};

/// Creates a simulated cluster with default settings and the nodes `a`, `b` and `c`.
fn world() -> World {
    let mut world = World::with_nodes(0);
    world.change_cluster(|_| {});
    for name in ["a", "b", "c"] {
        join(&mut world, name, name);
    }
    world
}

pub(crate) fn join(world: &mut World, hostname: &str, engine_id: &str) -> NodeId {
    world.pass(SECOND);
    let id = world.add_node();
    world.change_node(&id, |node| {
        let description = node.description.as_mut().unwrap();
        (description.hostname, description.engine.id) = (hostname.into(), engine_id.into());
    });
    id
}

pub(crate) fn node(world: &World, hostname: &str) -> NodeId {
    let snapshot = world.snapshot();
    snapshot.nodes().find(|n| n.description.as_ref().unwrap().hostname == hostname).unwrap().id.clone()
}

pub(crate) fn mounting(volumes: &[&str]) -> TaskSpec {
    let mut spec = image("postgres");
    let mount = |name: &&str| Mount { source: (*name).into(), target: format!("/{name}"), ..Mount::default() };
    spec.container_mut().unwrap().mounts = volumes.iter().map(mount).collect();
    spec
}

pub(crate) fn only_on(hostname: &str, mut spec: TaskSpec) -> TaskSpec {
    spec.placement.get_or_insert_default().constraints = vec![format!("node.hostname=={hostname}").parse().unwrap()];
    spec
}

/// Runs `db` with the volume `rows` on node `a`, then adds other tasks to `a` so that the scheduler would prefer any
/// other node.
pub(crate) fn database() -> (World, ServiceId, NodeId) {
    let mut world = world();
    let db = world.create_service("db", 1, mounting(&["rows"]));
    world.settle();
    world.create_service("load", 4, only_on("a", image("load")));
    world.settle();
    assert_eq!(hosts(&world, &db), "a");
    let a = node(&world, "a");
    (world, db, a)
}

/// Returns the host names of the running tasks, ordered by slot.
pub(crate) fn hosts(world: &World, service: &ServiceId) -> String {
    let snapshot = world.snapshot();
    let host =
        |t: &Arc<Task>| snapshot.node(t.node_id.as_ref().unwrap()).unwrap().description.clone().unwrap().hostname;
    world.running(service).iter().map(host).collect::<Vec<_>>().join(" ")
}

/// Asserts that one task of the service is pending, with this text in its status and in `service why`.
#[track_caller]
pub(crate) fn assert_pending(world: &World, service: &ServiceId, text: &str) {
    let pending: Vec<_> = world.active(service).into_iter().filter(|t| t.node_id.is_none()).collect();
    let [task] = &pending[..] else { panic!("{} tasks are pending", pending.len()) };
    assert!(task.status.err.contains(text), "{}", task.status.err);
    let lines = explain(world, service);
    assert!(lines[0].contains(text), "{lines:?}");
}

pub(crate) fn explain(world: &World, service: &ServiceId) -> Vec<String> {
    why::explain_service(&world.snapshot(), &world.service(service), world.now).lines
}

pub(crate) fn set_label(world: &mut World, service: &ServiceId, value: &str) {
    world.change_service(service, |spec| drop(spec.labels.insert(OnNodeLoss::LABEL.into(), value.into())));
}

fn set_task(world: &mut World, service: &ServiceId, task: TaskSpec) {
    world.change_service(service, |spec| spec.task = Arc::new(task));
    world.settle();
}

pub(crate) fn warnings(world: &World, service: &ServiceId) -> String {
    volumes::service_warnings(&world.snapshot(), &world.service(service)).join("\n")
}

fn start_first() -> Option<UpdateConfig> {
    Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() })
}

// Promise: volume-stays
#[test]
fn updates_restarts_and_rebalancing_keep_the_node() {
    for policy in ["wait", "start-empty"] {
        let (mut world, db, _) = database();
        set_label(&mut world, &db, policy);
        world.set_image(&db, "postgres:2");
        world.settle();
        assert_eq!((hosts(&world, &db), world.images(&db)), ("a".into(), vec!["postgres:2".into()]));
        for _ in 0..=limits::NODE_FAILURES_MAX {
            world.set_status(&world.running(&db)[0].id.clone(), TaskState::Failed);
            world.settle();
            assert_eq!(hosts(&world, &db), "a");
        }
        let running = world.running(&db);
        world.edit_service(&db, |s| s.progress.rebalance = Some(Rebalance::default()));
        world.run_for(60 * SECOND);
        assert_eq!((world.running(&db), world.service(&db).progress.rebalance), (running, None));
    }
}

// Promise: volume-stays
#[test]
fn rollback_and_start_first_without_room_keep_the_node() {
    let (mut world, db, _) = database();
    world.change_service(&db, |spec| {
        spec.update = start_first().map(|c| UpdateConfig { failure_action: FailureAction::Rollback, ..c });
        spec.endpoint = Some(host_port(5432));
    });
    world.settle();
    world.set_image(&db, "postgres:2");
    world.run_for(120 * SECOND);
    assert_eq!((hosts(&world, &db), world.images(&db)), ("a".into(), vec!["postgres:2".into()]));
    world.set_image(&db, "crash");
    world.run_for(300 * SECOND);
    assert_eq!((hosts(&world, &db), world.images(&db)), ("a".into(), vec!["postgres:2".into()]));
}

// Promise: volume-waits
#[test]
fn task_waits_for_a_down_or_drained_node() {
    let (mut world, db, a) = database();
    world.node_down(&a);
    world.run_for(2 * limits::NODE_ORPHAN_PERIOD);
    assert_pending(&world, &db, "volume rows is on node a, which is down");
    assert_pending(&world, &db, "--label-add swarmlite.volume.on-node-loss=start-empty db");
    world.node_up(&a);
    world.settle();
    assert_eq!(hosts(&world, &db), "a");
    // No other node can take the volume.
    ["b", "c"].into_iter().for_each(|name| world.node_down(&node(&world, name)));
    world.set_availability(&a, Availability::Drain);
    world.settle();
    assert_pending(&world, &db, "which is drained; run `swarmlite node update --availability active a`");
    world.set_availability(&a, Availability::Active);
    world.settle();
    assert_eq!(hosts(&world, &db), "a");
}

#[test]
fn volume_that_the_node_reports_as_non_local_does_not_pin() {
    let mut world = world();
    let db = world.create_service("db", 1, mounting(&["share"]));
    world.control();
    let task = world.active(&db)[0].clone();
    world.set_status_with(&task.id, TaskState::Running, |status| {
        status.container = Some(ContainerStatus { non_local_volumes: vec!["share".into()], ..Default::default() });
    });
    world.settle();
    assert_eq!(world.snapshot().volumes().len(), 0);
    world.node_down(task.node_id.as_ref().unwrap());
    world.settle();
    assert_ne!(world.running(&db)[0].node_id, task.node_id);
}

// Promise: volume-waits
#[test]
fn conflicting_requirements_leave_the_task_pending() {
    let (mut world, db, _) = database();
    set_task(&mut world, &db, with_reservation(mounting(&["rows"]), 0, 9 << 30));
    assert_pending(&world, &db, "volume rows is on node a, which cannot run the task");
    set_task(&mut world, &db, only_on("b", mounting(&["rows"])));
    assert_pending(&world, &db, "which does not match the service's constraints");
    assert_eq!(hosts(&world, &db), "a", "the old task keeps running");
    assert!(warnings(&world, &db).contains("cannot start yet: volume rows is on node a"));
    set_label(&mut world, &db, "start-empty");
    assert!(warnings(&world, &db).contains("will start without its data: volume rows is on node a"));
    world.settle();
    assert_eq!(hosts(&world, &db), "b");
}

#[test]
fn constraint_that_no_node_meets_is_not_blamed_on_the_volume() {
    let (mut world, db, _) = database();
    for (hostname, cause, suggests_move) in [("b", TaskCause::Other, true), ("typo", TaskCause::NoSuitableNode, false)]
    {
        set_task(&mut world, &db, only_on(hostname, mounting(&["rows"])));
        let pending = world.active(&db).into_iter().find(|task| task.node_id.is_none()).unwrap();
        assert_eq!((pending.status.cause, pending.status.err.contains("volume move")), (Some(cause), suggests_move));
        assert_eq!(hosts(&world, &db), "a", "the old task keeps running");
    }
    assert_pending(&world, &db, "and no other node does");
}

#[test]
fn blocked_update_does_not_stop_the_old_task_to_free_capacity() {
    let (mut world, db, _) = database();
    let reserving = |bytes| with_reservation(mounting(&["rows"]), 0, bytes);
    set_task(&mut world, &db, reserving(1 << 30));
    world.create_service("large", 1, with_reservation(image("large"), 0, 9 << 30));
    set_task(&mut world, &db, only_on("b", reserving(9 << 30)));
    world.run_for(2 * limits::START_FIRST_CAPACITY_TIMEOUT);
    assert_eq!(hosts(&world, &db), "a");
}

// Promise: volume-failover
#[test]
fn start_empty_fails_over_and_does_not_return_to_the_old_copy() {
    let (mut world, db, a) = database();
    world.node_down(&a);
    world.settle();
    set_label(&mut world, &db, "start-empty");
    world.settle();
    assert_eq!(hosts(&world, &db), "b");
    world.node_up(&a);
    set_label(&mut world, &db, "wait");
    world.set_image(&db, "postgres:2");
    world.settle();
    assert_eq!(hosts(&world, &db), "b");
    assert!(explain(&world, &db).iter().any(|line| line.contains("node a has a stale copy of volume rows")));
}

// Promise: volume-failover
#[test]
fn failover_that_never_starts_keeps_the_location() {
    let (mut world, db, a) = database();
    set_label(&mut world, &db, "start-empty");
    world.node_down(&a);
    world.set_image(&db, "reject");
    world.run_for(30 * SECOND);
    world.node_up(&a);
    world.run_for(600 * SECOND);
    world.set_image(&db, "postgres");
    world.settle();
    assert_eq!(hosts(&world, &db), "a");
}

// Promise: volume-failover
#[test]
fn older_swarm_fails_over_and_warns_until_the_policy_is_set() {
    let (mut world, db, a) = database();
    assert_eq!((warnings(&world, &db), volumes::swarm_warnings(&world.snapshot())), (String::new(), vec![]));
    world.change_cluster(|c| c.spec.initial_on_node_loss = OnNodeLoss::StartEmpty);
    assert!(warnings(&world, &db).contains("--policy volume-on-node-loss=wait"));
    assert!(volumes::swarm_warnings(&world.snapshot())[0].contains("--policy volume-on-node-loss=wait"));
    world.node_down(&a);
    world.settle();
    assert_eq!(hosts(&world, &db), "b");
    let set_policy = |world: &mut World, value: &str| {
        world.change_cluster(|c| drop(c.spec.labels.insert(OnNodeLoss::POLICY_LABEL.into(), value.into())));
        assert_eq!(volumes::swarm_warnings(&world.snapshot()), [""; 0]);
    };
    set_policy(&mut world, "wait");
    world.node_down(&node(&world, "b"));
    world.settle();
    assert_pending(&world, &db, "volume rows is on node b");
    set_policy(&mut world, "start-empty");
    world.settle();
    assert_eq!(hosts(&world, &db), "c");
}

#[test]
fn task_that_never_started_ties_nothing_to_its_node() {
    let mut world = world();
    let db = world.create_service("db", 1, mounting(&["rows"]));
    world.control();
    world.node_down(&world.active(&db)[0].node_id.clone().unwrap());
    world.settle();
    assert_eq!(hosts(&world, &db), "b");
}

#[test]
fn failed_start_leaves_the_node_only_if_the_volume_is_new() {
    let fail_start = |world: &mut World, db: &ServiceId, cause: TaskCause| {
        world.control_and_verify();
        let task = world.active(db)[0].id.clone();
        world.set_status(&task, TaskState::Starting);
        world.control_and_verify();
        world.set_status_with(&task, TaskState::Failed, |status| {
            *status = status.with_err(cause, "an error".into());
            status.container = Some(ContainerStatus::default());
        });
        world.settle();
    };
    let (port_in_use, no_such_container) = (TaskCause::StartFailed, TaskCause::Other);
    // After a port conflict, the container never ran, so the service can move to `b`. "No such container" means that
    // the container was removed before it became healthy. It may have written to the volume, so the service stays on
    // `a`.
    for (cause, host) in [(port_in_use, "b"), (no_such_container, "a")] {
        let mut world = world();
        let db = world.create_service("db", 1, mounting(&["rows"]));
        fail_start(&mut world, &db, cause);
        assert_eq!(hosts(&world, &db), host);
        for replicas in [0, 1] {
            world.settle();
            world.scale(&db, replicas);
        }
        fail_start(&mut world, &db, port_in_use);
        assert_eq!(hosts(&world, &db), host);
    }
}

// Promise: volume-record
#[test]
fn record_outlives_scaling_and_the_service() {
    let (mut world, db, _) = database();
    for replicas in [0, 1, 3, 1, 0, 2, 1] {
        world.scale(&db, replicas);
        world.settle();
        assert_eq!(hosts(&world, &db).contains('a'), replicas > 0, "{replicas}");
    }
    world.remove_service(&db);
    world.settle();
    for name in ["db", "renamed"] {
        let again = world.create_service(name, 1, mounting(&["rows"]));
        world.settle();
        assert_eq!(hosts(&world, &again), "a");
    }
}

#[test]
fn scaling_to_one_keeps_the_replica_with_the_data() {
    let (mut world, db, a) = database();
    world.scale(&db, 2);
    world.set_availability(&a, Availability::Drain);
    world.settle();
    world.set_availability(&a, Availability::Active);
    world.scale(&db, 3);
    world.settle();
    assert!(hosts(&world, &db).ends_with('a'), "the third slot has the data");
    world.scale(&db, 1);
    world.settle();
    assert_eq!(hosts(&world, &db), "a");
}

// Promise: volume-stays
#[test]
fn each_slot_stays_with_its_templated_volume() {
    let mut world = world();
    world.budget = Budget { changes: 2, ..Budget::default() };
    let db = world.create_service("db", 3, mounting(&["rows-{{.Task.Slot}}"]));
    world.settle();
    assert_eq!(hosts(&world, &db), "a b c");
    let a = node(&world, "a");
    world.node_down(&a);
    world.settle();
    world.scale(&db, 1);
    world.settle();
    assert_pending(&world, &db, "volume rows-1 is on node a");
    world.node_up(&a);
    world.create_service("load", 4, only_on("b", image("load")));
    world.scale(&db, 3);
    world.settle();
    assert_eq!(hosts(&world, &db), "a b c");
}

// Promise: volume-shared
#[test]
fn services_with_a_common_volume_get_one_node() {
    for in_one_plan in [true, false] {
        let mut world = world();
        let services = [("app", "x"), ("web", "x")].map(|(name, volume)| {
            let id = world.create_service(name, 1, mounting(&[volume]));
            if !in_one_plan {
                world.control();
            }
            id
        });
        world.settle();
        assert_eq!(services.map(|id| hosts(&world, &id)), ["a", "a"]);
    }
}

// Promise: volume-shared
#[test]
fn linked_services_get_a_node_that_suits_all() {
    let mut world = world();
    let specs = [("app", mounting(&["x"])), ("db", mounting(&["y"])), ("backup", mounting(&["x", "y"]))];
    let linked = specs.map(|(name, spec)| world.create_service(name, 1, spec));
    let specs = [("free", mounting(&["z"])), ("bound", only_on("a", mounting(&["z"])))];
    let constrained = specs.map(|(name, spec)| world.create_service(name, 1, spec));
    world.settle();
    assert_eq!(linked.map(|id| hosts(&world, &id)), ["a", "a", "a"]);
    assert_eq!(constrained.map(|id| hosts(&world, &id)), ["a", "a"]);
}

// Promise: volume-shared
#[test]
fn sharing_services_fail_over_together_or_not_at_all() {
    let (mut world, db, a) = database();
    let [web, backup] = ["web", "backup"].map(|name| world.create_service(name, 1, mounting(&["rows"])));
    world.settle();
    world.scale(&backup, 0);
    [&web, &backup].into_iter().for_each(|id| set_label(&mut world, id, "start-empty"));
    world.node_down(&a);
    world.settle();
    assert_pending(&world, &web, "start-empty db");
    set_label(&mut world, &db, "start-empty");
    world.settle();
    world.node_up(&a);
    world.scale(&backup, 1);
    world.settle();
    assert_eq!([db, web, backup].map(|id| hosts(&world, &id)), ["b", "b", "b"]);
}

#[test]
fn volumes_on_different_nodes_leave_the_task_pending() {
    let (mut world, _, _) = database();
    world.create_service("files", 1, only_on("b", mounting(&["files"])));
    world.settle();
    let both = world.create_service("both", 1, mounting(&["rows", "files"]));
    world.settle();
    assert_pending(&world, &both, "volume rows is on node a, but volume files is on node b");
}

// Promise: volume-exempt
#[test]
fn exempt_volumes_fail_over_and_replicas_prefer_their_node() {
    let mut world = world();
    let mut nfs = mounting(&["remote"]);
    nfs.container_mut().unwrap().mounts[0].volume_driver_opts.insert("type".into(), "nfs".into());
    let nfs = world.create_service("nfs", 1, nfs);
    world.settle();
    let web = world.create_service("web", 2, mounting(&["cache"]));
    world.create_service_with("agent", 0, mounting(&["state"]), |spec| spec.mode = Mode::Global);
    world.settle();
    world.create_service("load", 4, only_on("b", image("load")));
    world.set_image(&web, "web:2");
    world.settle();
    assert_eq!([hosts(&world, &nfs), hosts(&world, &web)], ["a", "b c"]);
    ["a", "b"].into_iter().for_each(|name| world.node_down(&node(&world, name)));
    world.settle();
    assert_eq!([hosts(&world, &nfs), hosts(&world, &web)], ["c", "c c"]);
    assert_eq!(world.snapshot().volumes().len(), 0);
}

// Promise: volume-stays
#[test]
fn job_runs_where_its_last_run_did() {
    let mut world = world();
    world.all_images_succeed = true;
    let mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    let job = world.create_service_with("dump", 0, mounting(&["dumps"]), |spec| spec.mode = mode);
    world.settle();
    world.create_service("load", 4, only_on("a", image("load")));
    world.settle();
    world.set_image(&job, "dump:2");
    world.settle();
    let nodes: Vec<_> = world.tasks(&job).iter().map(|t| t.node_id.clone()).collect();
    assert_eq!(nodes, vec![Some(node(&world, "a")); 2]);
}

// Promise: volume-record
#[test]
fn rejoined_host_is_recognized_but_a_rebuilt_one_is_not() {
    for remove_first in [true, false] {
        let (mut world, db, a) = database();
        world.node_down(&a);
        if remove_first {
            world.remove_node(&a);
        }
        join(&mut world, "a", "rebuilt");
        world.settle();
        assert_pending(&world, &db, if remove_first { "node a, which was removed" } else { "node a, which is down" });
        let again = join(&mut world, "a", "a");
        world.settle();
        assert_eq!(world.running(&db)[0].node_id.as_ref(), Some(&again));
        assert_eq!(world.snapshot().volumes().flat_map(|v| &v.copies).map(|c| &c.node).collect::<Vec<_>>(), [&again]);
    }
}

#[test]
fn host_that_rejoins_before_it_is_down_is_recognized_but_a_clone_is_not() {
    for (both_ready_for, is_recognized) in [(6 * SECOND, true), (3600 * SECOND, false)] {
        let (mut world, db, a) = database();
        let again = join(&mut world, "a", "a");
        world.run_for(both_ready_for);
        world.node_down(&a);
        world.settle();
        assert_eq!(world.active(&db)[0].node_id, is_recognized.then_some(again));
    }
}

// Promise: volume-record
#[test]
fn upgrade_keeps_separate_copies_of_one_name() {
    let mut world = world();
    let services = [("one", "b", 1), ("two", "c", 2)].map(|(name, host, n)| {
        let id = world.create_service(name, 1, mounting(&["data"]));
        let (service, node_id) = (world.service(&id), Some(node(&world, host)));
        let (service_id, service_name, spec) = (id.clone(), service.spec.name, service.spec.task);
        let task = Task { id: testing::id(900 + n), service_id, service_name, spec, node_id, ..testing::task() };
        // Set up running tasks without volume records, as an earlier release would have left them. This needs
        // `apply_unchecked`, because `World::apply` rejects a new task that is already running.
        (id, task)
    });
    let mut tx = Transaction::new(world.now);
    services.iter().for_each(|(_, task)| _ = tx.create(task.clone()));
    world.apply_unchecked(&tx);
    world.settle();
    for (id, _) in &services {
        world.set_image(id, "minio:2");
        world.settle();
    }
    assert_eq!(services.each_ref().map(|(id, _)| hosts(&world, id)), ["b", "c"]);
    let lines = explain(&world, &services[0].0);
    assert!(lines.iter().any(|line| line.contains("node c has a separate copy of volume data")), "{lines:?}");
}

// Promise: volume-record
#[test]
fn unused_records_and_removed_services_are_bounded() {
    let (mut world, _, a) = database();
    for n in 0..2 * limits::VOLUME_HISTORY_MAX {
        let id = world.create_service(&format!("once{n}"), 1, mounting(&["rows"]));
        world.run();
        world.remove_service(&id);
    }
    world.settle();
    let rows = Volume::clone(world.snapshot().volumes().next().unwrap());
    assert_eq!(rows.copies[0].services.len(), limits::VOLUME_HISTORY_MAX);
    assert_eq!(rows.copy_of(&"db".parse().unwrap()).map(|copy| &copy.node), Some(&a));

    let unused = |n: usize| Volume { id: format!("old{n}").parse().unwrap(), copies: Vec::new(), ..rows.clone() };
    for range in [0..1, 1..limits::UNUSED_VOLUMES_MAX + 1] {
        let changes = range.map(|n| Change::Put(unused(n).into())).collect();
        world.apply_unchecked(&Transaction { changes, ..Transaction::new(world.now) });
    }
    world.create_service("new", 1, mounting(&["new"]));
    world.settle();
    let has = |name: &str| world.snapshot().volume(&name.parse().unwrap()).is_some();
    assert_eq!(["rows", "new", "old0", "old1"].map(has), [true, true, false, true]);
}

// Promise: volume-warnings
#[test]
fn settings_that_cause_concurrent_writers_get_a_warning() {
    let (mut world, db, _) = database();
    world.change_service(&db, |spec| spec.update = start_first());
    assert!(warnings(&world, &db).contains("update order start-first, so its old and new tasks write to volume rows"));
    world.change_service(&db, |spec| (spec.update, spec.mode) = (None, Mode::Replicated { replicas: 2 }));
    assert!(warnings(&world, &db).contains("the replicas of service db use one volume name, rows"));
    world.scale(&db, 1);
    let second = world.create_service("second", 1, mounting(&["rows"]));
    assert!(warnings(&world, &second).contains("services second and db both mount volume rows read-write"));
    let mut read_only = mounting(&["rows"]);
    read_only.container_mut().unwrap().mounts[0].read_only = true;
    let reader = world.create_service_with("reader", 1, read_only, |spec| spec.update = start_first());
    assert_eq!(warnings(&world, &reader), "");
}

#[test]
fn automatic_restore_of_a_dump_is_rejected_unless_it_is_stored() {
    let (mut world, db, _) = database();
    world.change_service(&db, |spec| _ = spec.labels.insert("swarmlite.backup.command".into(), "dump".into()));
    let mut spec = world.service(&db).spec.clone();
    spec.labels.insert(OnNodeLoss::LABEL.into(), "restore".into());
    let update = |world: &World| {
        let service = world.service(&db);
        let request =
            change::service::ServiceUpdate { version: service.meta.version, spec: spec.clone(), rollback: false };
        change::service::update(&world.snapshot(), &service, request, world.now).err()
    };
    let rejection = Some(Rejection::RestoresDump(spec.name.clone()));
    assert_eq!(update(&world), rejection);
    assert_eq!(change::service::create(&world.snapshot(), db.clone(), spec.clone(), world.now).err(), rejection);
    assert!(!warnings(&world, &db).contains(volumes::UNLOADED_DUMP));
    world.change_cluster(|cluster| _ = cluster.spec.labels.insert(OnNodeLoss::POLICY_LABEL.into(), "restore".into()));
    assert!(warnings(&world, &db).contains(volumes::UNLOADED_DUMP));
    world.edit_service(&db, |service| service.spec = spec.clone());
    assert_eq!(update(&world), None);
}

// Promise: volume-warnings
#[test]
fn plans_name_the_volume_and_its_node() {
    let (mut world, db, a) = database();
    let plan = |world: &World, tx| simulate(&world.snapshot(), &[tx], world.now, &DryRunOptions::default()).unwrap();
    let kill =
        |world: &World| what_if(&world.snapshot(), std::slice::from_ref(&a), &[], &[].into(), world.now).unwrap();
    let waiting = plan(&world, kill(&world));
    assert!(waiting.unplaced[0].reason.starts_with("volume rows is on node a, which is down"), "{waiting:?}");
    let rebalance = plan(&world, change::service::rebalance(world.snapshot().service(&db), world.now));
    assert!(rebalance.notes.contains(&"db.1 stays with its data: volume rows is on node a".into()), "{rebalance:?}");
    set_label(&mut world, &db, "start-empty");
    world.settle();
    assert_eq!(plan(&world, kill(&world)).warnings, ["db.1 would start without its data: volume rows is on node a"]);
}

#[test]
fn plan_warns_about_the_last_step_that_stores_a_service() {
    for is_compose in [false, true] {
        let (mut world, now) = (world(), Timestamp(1));
        let (mut draft, mut last) = (store::Draft::new(world.snapshot()), Transaction::new(now));
        for name in ["shop_a", "shop_b"] {
            let mut spec = ServiceSpec { task: Arc::new(mounting(&["rows"])), ..testing::service(name).spec };
            spec.labels.insert(STACK_LABEL.into(), "shop".into());
            let step = change::service::create(&draft.snapshot(), world.id().parse().unwrap(), spec, now);
            draft.apply(step.unwrap()).unwrap();
        }
        for mut service in draft.snapshot().services().map(|service| Service::clone(service)) {
            service.progress.data.is_compose = is_compose;
            last.update(service);
        }
        draft.apply(last).unwrap();
        let plan = simulate(&world.snapshot(), draft.steps(), world.now, &DryRunOptions::default()).unwrap();
        assert_eq!(plan.warnings.len(), if is_compose { 0 } else { 2 }, "{:?}", plan.warnings);
    }
}

#[test]
fn plans_name_the_volume_that_a_task_already_waits_for() {
    let (mut world, db, a) = database();
    world.node_down(&a);
    world.settle();
    let rebalance = change::service::rebalance(world.snapshot().service(&db), world.now);
    let all_placements = DryRunOptions { show_all_placements: true, ..DryRunOptions::default() };
    for (transactions, options) in [(vec![rebalance], DryRunOptions::default()), (Vec::new(), all_placements)] {
        let plan = simulate(&world.snapshot(), &transactions, world.now, &options).unwrap();
        let [warning] = &plan.warnings[..] else { panic!("{plan:?}") };
        assert!(warning.starts_with("db.1 stays pending: volume rows is on node a, which is down; bring"), "{warning}");
    }
}

#[test]
fn scaling_away_from_the_data_gets_a_warning() {
    let (mut world, db, a) = database();
    for replicas in [2, 1] {
        world.scale(&db, replicas);
        assert!(!warnings(&world, &db).contains("node a"), "{}", warnings(&world, &db));
        world.settle();
    }
    world.node_down(&a);
    world.scale(&db, 2);
    assert!(warnings(&world, &db).contains("will start without its data: volume rows is on node a"));
    world.settle();
    world.scale(&db, 1);
    assert!(warnings(&world, &db).contains("the data on node a is no longer used"));
    world.settle();
    assert!(warnings(&world, &db).contains("the data on node a is no longer used"));
}

#[test]
fn failover_plan_is_rejected_if_the_label_changes_first() {
    let (mut world, db, a) = database();
    world.change_cluster(|c| c.spec.initial_on_node_loss = OnNodeLoss::StartEmpty);
    world.node_down(&a);
    let stale = world.plan();
    assert!(stale.changes.iter().any(|c| matches!(c, Change::Put(Object::Task(t)) if t.service_id == db)));
    world.change_cluster(|c| drop(c.spec.labels.insert(OnNodeLoss::POLICY_LABEL.into(), "wait".into())));
    assert!(world.apply(&stale).is_err());
}

#[test]
#[should_panic(expected = "S37")]
fn invariant_catches_the_injected_bug() {
    let (mut world, db, a) = database();
    world.node_down(&a);
    let bugs = InjectedBugs { abandon_volumes: BugSwitch::ON, ..InjectedBugs::default() };
    let batch = reconcile_with_bugs(&world.snapshot(), [db], world.now, Budget::default(), bugs);
    world.apply(&batch.transaction).unwrap();
}
