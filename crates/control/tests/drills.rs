//! Tests the decisions of restore drills. The tests write the results of the restores to the store themselves.

use crate::common::{SECOND, World, image};
use diagnostics::alerts::conditions;
use features::access::{Purpose, Scope};
use features::drills;
use features::volume_operations::start_backup;
use model::*;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_control::backup_settings::{
    REPOSITORY_LABEL, SCHEDULE_LABEL, SECRET_LABEL, ServiceBackup, TIMEZONE_LABEL, VERIFY_COMMAND_LABEL, VERIFY_LABEL,
    VERIFY_TIMEOUT_LABEL,
};
use swarmlite_control::{InjectedBugs, RaftGroup};

const HOUR: Duration = Duration::from_secs(3600);
const COMMAND: (&str, &str) = (VERIFY_COMMAND_LABEL, "check-rows");

fn mount(source: &str) -> Mount {
    Mount { source: source.into(), target: format!("/{source}"), ..Mount::default() }
}

/// Returns a swarm with a backup repository and one node.
fn swarm() -> World {
    let mut world = World::with_nodes(1);
    world.change_cluster(|cluster| {
        cluster.spec.labels.insert(REPOSITORY_LABEL.into(), "/backups".into());
        cluster.spec.labels.insert(SECRET_LABEL.into(), "backup".into());
    });
    let secret = testing::secret("backup");
    let id = PayloadId { of: secret.id.clone().into(), version: secret.data_version };
    let payload = testing::payload(id, b"RESTIC_PASSWORD=password\n".to_vec());
    world.commit(|t| _ = t.create(secret).create(payload));
    world
}

fn add_service(world: &mut World, name: &str, volumes: &[&str], labels: &[(&str, &str)]) -> ServiceId {
    let mut task = image("db");
    task.container_mut().unwrap().mounts = volumes.iter().copied().map(mount).collect();
    let id = world.create_service_with(name, 1, task, |spec| {
        spec.labels = labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
    });
    world.run();
    id
}

/// Returns a swarm in which the service `db` runs with these volumes.
fn database(volumes: &[&str], labels: &[(&str, &str)]) -> (World, ServiceId) {
    let mut world = swarm();
    let db = add_service(&mut world, "db", volumes, labels);
    (world, db)
}

fn volume(world: &World, name: &str) -> Arc<Volume> {
    world.snapshot().volume(&name.parse().unwrap()).unwrap().clone()
}

/// Commits the steps that the drills need now.
fn lead(world: &mut World) {
    for _ in 0..20 {
        let id: ServiceId = world.id().parse().unwrap();
        let Some(step) = drills::next_step(&world.snapshot(), || id, world.now, InjectedBugs::default()) else {
            return;
        };
        world.apply(&step.transaction).unwrap();
    }
    panic!("the drills do not come to rest");
}

fn request(world: &mut World, name: &str) {
    let transaction = drills::request(&world.snapshot(), &volume(world, name), world.now).unwrap();
    world.apply(&transaction).unwrap();
    lead(world);
}

fn copies(world: &World) -> StackCopies {
    world.snapshot().cluster().unwrap().stack_copies.clone()
}

fn drill_service(world: &World) -> Arc<Service> {
    let snapshot = world.snapshot();
    snapshot.services().find(|service| drills::is_drill(&snapshot, service)).unwrap().clone()
}

fn backup(bytes: u64) -> CopiedData {
    CopiedData::Ready(Some(BackupInfo {
        id: "f00d".into(),
        time: Timestamp(1),
        swarm: "s".into(),
        bytes: Some(bytes),
        files: 0,
        is_on_own_disk: false,
    }))
}

/// Ends the restores of the drill in progress, in the order of their volumes, and lets its task start.
fn restore(world: &mut World, results: &[CopiedData]) {
    world.pass(SECOND * 40);
    world.change_cluster(|cluster| {
        let volumes = cluster.stack_copies.values_mut().flat_map(|copy| copy.volumes.values_mut());
        for (volume, data) in volumes.filter(|volume| volume.data == CopiedData::Pending).zip(results) {
            volume.data = data.clone();
        }
    });
    lead(world);
    world.run();
    lead(world);
}

fn alerts(world: &World) -> Vec<String> {
    let all = conditions(&world.snapshot(), &RaftGroup::default(), SECOND, world.now);
    all.iter().map(|condition| format!("{}:{}", condition.key.kind, condition.key.subject)).collect()
}

#[track_caller]
fn assert_failed(world: &World, expected: &str) {
    let status = volume(world, "rows").drill.clone();
    assert!(status.last_failure.as_ref().is_some_and(|failure| failure.error.contains(expected)), "{status:?}");
    assert_eq!((status.running, status.last_success), (None, None));
    assert!(copies(world).values().all(|copy| copy.expires_at.is_some_and(|at| at <= world.now)));
    assert!(alerts(world).contains(&"drill-failing:rows".to_owned()));
}

// Promise: drill-result
#[test]
fn success_is_recorded_in_the_commit_that_ends_the_copy() {
    let (mut world, _) = database(&["rows", "spool"], &[COMMAND]);
    request(&mut world, "rows");
    restore(&mut world, &[backup(7), backup(0)]);
    for (name, bytes) in [("rows", 7), ("spool", 0)] {
        let record = volume(&world, name);
        let passed = record.drill.last_success.as_ref().unwrap();
        assert_eq!((passed.time, passed.duration, passed.check), (world.now, SECOND * 40, DrillCheck::Command));
        assert_eq!((passed.backup.bytes, record.drill.running.is_none()), (Some(bytes), true));
        assert_eq!(record.meta.version, world.snapshot().cluster().unwrap().meta.version);
    }
    assert_eq!(copies(&world).values().map(|copy| copy.expires_at).collect::<Vec<_>>(), [Some(world.now)]);
}

// Promise: drill-result
#[test]
fn damaged_missing_and_empty_backups_fail() {
    for (data, expected) in [
        (CopiedData::Failed("a pack is missing".into()), "volume rows could not be restored: a pack is missing"),
        (CopiedData::Ready(None), "volume rows has no backup"),
        (backup(0), "the newest backup of rows is empty"),
    ] {
        let (mut world, _) = database(&["rows"], &[COMMAND]);
        request(&mut world, "rows");
        restore(&mut world, &[data]);
        assert_failed(&world, expected);
    }
}

// Promise: drill-result
#[test]
fn backup_command_needs_a_verify_command() {
    const DUMP: (&str, &str) = ("swarmlite.backup.command", "dump");
    let (mut world, _) = database(&["rows"], &[DUMP, (VERIFY_LABEL, "0 * * * *")]);
    let error = drills::request(&world.snapshot(), &volume(&world, "rows"), world.now).unwrap_err();
    assert!(error.to_string().contains("nothing would test the dump"), "{error}");
    lead(&mut world);
    world.pass(HOUR);
    lead(&mut world);
    assert_failed(&world, "nothing would test the dump");

    let (mut world, _) = database(&["rows"], &[DUMP, COMMAND]);
    request(&mut world, "rows");
    world.change_cluster(|cluster| {
        let volumes = cluster.stack_copies.values_mut().flat_map(|copy| copy.volumes.values_mut());
        volumes.for_each(|volume| volume.is_live = true);
    });
    restore(&mut world, &[backup(7)]);
    assert!(volume(&world, "rows").drill.last_success.as_ref().unwrap().is_live);
}

#[test]
fn container_that_does_not_pass_fails_the_drill_without_a_service_alert() {
    for (behavior, expected) in [
        ("sick", "the verify command did not succeed within 20s"),
        ("reject", "the task ended before it had passed the verify command"),
    ] {
        let (mut world, db) = database(&["rows"], &[COMMAND, (VERIFY_TIMEOUT_LABEL, "20s")]);
        world.set_image(&db, behavior);
        request(&mut world, "rows");
        restore(&mut world, &[backup(7)]);
        assert!(!alerts(&world).iter().any(|alert| alert.contains(StackCopy::DRILL_PREFIX)), "{behavior}");
        world.pass(SECOND * 51);
        lead(&mut world);
        assert_failed(&world, expected);
    }
}

#[test]
fn without_a_test_the_container_must_keep_running() {
    for (behavior, passes) in [("db", true), ("crash/5s", false)] {
        let (mut world, db) = database(&["rows"], &[]);
        world.set_image(&db, behavior);
        request(&mut world, "rows");
        restore(&mut world, &[backup(7)]);
        assert!(volume(&world, "rows").drill.running.is_some());
        world.run_for(SECOND * 10);
        lead(&mut world);
        let status = volume(&world, "rows").drill.clone();
        assert_eq!(status.last_success.map(|passed| passed.check), passes.then_some(DrillCheck::Start));
        assert_eq!(status.last_failure.is_none(), passes);
    }
}

#[test]
fn container_on_a_silent_node_does_not_count_as_running() {
    let (mut world, _) = database(&["rows"], &[]);
    request(&mut world, "rows");
    restore(&mut world, &[backup(7)]);
    world.run_for(SECOND * 10);
    for (state, passes) in [(NodeState::Unknown, false), (NodeState::Ready, true)] {
        for id in world.node_ids() {
            world.change_node(&id, |node| node.status.state = state);
        }
        lead(&mut world);
        assert_eq!(volume(&world, "rows").drill.last_success.is_some(), passes);
    }
}

#[test]
fn removing_the_schedule_does_not_turn_a_failure_into_a_success() {
    let (mut world, db) = database(&["rows"], &[COMMAND, (VERIFY_LABEL, "0 0 1 1 *")]);
    for bytes in [7, 0] {
        request(&mut world, "rows");
        restore(&mut world, &[backup(bytes)]);
    }
    let status = volume(&world, "rows").drill.clone();
    assert!(status.last_success.is_some() && status.last_failure.is_some());
    world.change_service(&db, |spec| _ = spec.labels.remove(VERIFY_LABEL));
    lead(&mut world);
    assert!(volume(&world, "rows").drill.is_empty());
}

#[test]
fn removed_or_stuck_drill_fails() {
    let (mut world, _) = database(&["rows"], &[]);
    request(&mut world, "rows");
    let id = drill_service(&world).id.clone();
    world.remove_service(&id);
    lead(&mut world);
    assert_failed(&world, "was removed before it had a result");

    request(&mut world, "rows");
    world.pass(HOUR * 6 + SECOND);
    lead(&mut world);
    assert_failed(&world, "did not finish within 6 hours");
}

// Promise: drill-isolation
#[test]
fn temporary_service_reaches_nothing_of_the_original() {
    let (mut world, db) = database(&["rows"], &[COMMAND, (STACK_LABEL, "shop"), ("traefik.enable", "true")]);
    world.change_service(&db, |spec| {
        let container = Arc::make_mut(&mut spec.task).container_mut().unwrap();
        container.mounts[0].volume_driver_opts.insert("device".into(), "/srv/rows".into());
        container.mounts.push(Mount { volume_driver: "rexray".into(), ..mount("remote") });
        container.mounts.push(Mount { kind: MountKind::Bind, source: "/run".into(), read_only: true, ..mount("sock") });
        container.hostname = "{{.Service.Name}}-{{.Task.Slot}}".into();
        container.env = vec!["MODE=main".into()];
        container.labels.insert(STACK_LABEL.into(), "shop".into());
        container.cap_add = vec!["CAP_SYS_ADMIN".into(), "CAP_CHOWN".into()];
        container.host_access.privileged = true;
    });
    request(&mut world, "rows");
    let running = volume(&world, "rows").drill.running.clone().unwrap();
    let (service, copy) = (drill_service(&world), running.copy.as_str());
    let container = service.spec.task.container().unwrap();
    let restored = Mount {
        source: format!("{copy}_1"),
        volume_labels: [(StackCopy::VOLUME_LABEL.into(), copy.into())].into(),
        ..mount("rows")
    };
    assert_eq!(container.mounts, [restored, Mount { target: "/remote".into(), ..Mount::default() }]);
    assert_eq!(running.omitted, ["/remote", "/sock"]);
    assert_eq!(service.spec.task.networks.iter().map(|n| &n.network).collect::<Vec<_>>(), [&NetworkTarget::None]);
    assert_eq!(service.spec.labels.keys().collect::<Vec<_>>(), [STACK_LABEL, OnNodeLoss::LABEL]);
    assert!(service.spec.labels[STACK_LABEL] == copy && container.labels[STACK_LABEL] == copy);
    assert_eq!(container.host_access, HostAccess::default());
    assert_eq!(container.cap_add, ["CAP_CHOWN"]);
    assert_eq!((container.hostname.as_str(), container.env[0].as_str()), ("db-1", "MODE=main"));
    assert_eq!(container.healthcheck.as_ref().unwrap().test, ["CMD-SHELL", "check-rows"]);
    assert_eq!(service.spec.task.restart_policy().condition(), RestartCondition::None);
}

#[test]
fn container_has_the_host_name_of_a_compose_service() {
    let (mut world, db) = database(&["rows"], &[COMMAND]);
    world.edit_service(&db, |service| service.progress.data.hostname = Some("0123456789ab".into()));
    request(&mut world, "rows");
    assert_eq!(drill_service(&world).spec.task.container().unwrap().hostname, "0123456789ab");
}

#[test]
fn container_without_a_hostname_can_resolve_its_own_name() {
    let (mut world, _) = database(&["rows"], &[COMMAND]);
    request(&mut world, "rows");
    let service = drill_service(&world);
    let container = service.spec.task.container().unwrap();
    assert!(container.hostname.starts_with(StackCopy::DRILL_PREFIX), "{}", container.hostname);
    assert_eq!(container.hosts, [format!("127.0.0.1 {}", container.hostname)]);
}

#[test]
fn pattern_of_a_grant_does_not_reveal_a_drill() {
    let (mut world, _) = database(&["rows"], &[COMMAND, (STACK_LABEL, "blog")]);
    request(&mut world, "rows");
    restore(&mut world, &[backup(7)]);
    let names = [GrantedName::Stack, GrantedName::Volume].map(|kind| (kind, ["swarm*".parse().unwrap()].into()));
    let grant = Grant { names: names.into(), ..Grant::default() };
    let view = Scope::new(&world.snapshot(), &grant).view(Purpose::Listing);
    assert_eq!((view.services().count(), view.tasks().count(), view.volumes().count()), (0, 0, 0));
}

#[test]
fn missed_times_give_one_drill_and_drills_run_one_at_a_time() {
    let labels = [COMMAND, (VERIFY_LABEL, "0 * * * *")];
    let (mut world, _) = database(&["rows"], &labels);
    add_service(&mut world, "files", &["uploads"], &labels);
    lead(&mut world);
    assert!(copies(&world).is_empty());
    world.pass(HOUR * 14);
    assert_eq!(drills::health(&world.snapshot(), &volume(&world, "rows"), world.now).as_str(), "overdue");
    for count in [1, 2] {
        lead(&mut world);
        assert_eq!(copies(&world).len(), count);
        restore(&mut world, &[backup(7)]);
        world.pass(SECOND * 301);
    }
    lead(&mut world);
    assert_eq!(copies(&world).len(), 2);
    for name in ["rows", "uploads"] {
        assert_eq!(drills::health(&world.snapshot(), &volume(&world, name), world.now).as_str(), "ok");
    }
}

#[test]
fn drill_waits_for_a_backup_that_is_due_or_unfinished() {
    let (mut world, _) = database(&["rows"], &[(SCHEDULE_LABEL, "0 * * * *"), (VERIFY_LABEL, "0 * * * *")]);
    let record_backups_until_now = |world: &mut World| {
        let mut record = Volume::clone(&volume(world, "rows"));
        (record.backup.schedule, record.backup.scheduled_until) = ("0 * * * * UTC".into(), world.now);
        world.commit(|t| _ = t.update(record));
    };
    record_backups_until_now(&mut world);
    lead(&mut world);
    world.pass(HOUR);
    lead(&mut world);
    assert!(copies(&world).is_empty());

    let id = world.id().parse().unwrap();
    let started = start_backup(&world.snapshot(), &"rows".parse().unwrap(), id, world.now).unwrap();
    world.apply(&started.transaction).unwrap();
    record_backups_until_now(&mut world);
    lead(&mut world);
    assert!(copies(&world).is_empty());

    let mut operation = VolumeOperation::clone(world.snapshot().volume_operation(&started.operation.id).unwrap());
    (operation.phase, operation.outcome) = (OperationPhase::Finished, Some(OperationOutcome::Canceled));
    world.commit(|t| _ = t.update(operation));
    lead(&mut world);
    assert_eq!(copies(&world).len(), 1);
}

#[test]
fn failed_repository_check_raises_an_alert() {
    let mut world = swarm();
    assert!(!alerts(&world).contains(&"repository-check-failing:".to_owned()));
    world.change_cluster(|cluster| cluster.repository_check.last_failure = Some((Timestamp(1), "locked".into())));
    assert!(alerts(&world).contains(&"repository-check-failing:".to_owned()));
}

#[test]
fn drill_labels_are_validated() {
    let parse = |labels: &[(&str, &str)]| {
        ServiceBackup::from_labels(&labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect())
    };
    let settings = parse(&[(VERIFY_LABEL, "0 4 * * *"), (TIMEZONE_LABEL, "Europe/Zurich")]).unwrap().drill;
    assert_eq!(settings.timeout, SECOND * 300);
    assert_eq!(settings.schedule.unwrap().key(), "0 4 * * * Europe/Zurich");
    for label in [(VERIFY_LABEL, "often"), (VERIFY_COMMAND_LABEL, " "), (VERIFY_TIMEOUT_LABEL, "2h")] {
        assert!(parse(&[label]).unwrap_err().contains(label.0), "{label:?}");
    }
}
