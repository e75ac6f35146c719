//! Tests of restores by ID and under another name, of their place in the queue, and of undoing them.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use features::volume_operations::*;
use model::OperationOutcome::Succeeded;
use model::OperationPhase::{CleaningUp, Copying, Queued};
use model::*;
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::volume_moves::group;
use tokio::time::sleep;

/// Adds a backup of this swarm whose data is the number `data`.
fn add_backup(swarm: &Swarm, volume: &str, id: &str, time: u64, data: u64) {
    let cluster = swarm.snapshot().cluster().unwrap().id.to_string();
    let backup = BackupInfo {
        id: id.into(),
        time: Timestamp(time),
        swarm: cluster,
        bytes: Some(1),
        files: 0,
        is_on_own_disk: false,
    };
    swarm.state().backups.push((name(volume), backup, data));
}

fn data(swarm: &Swarm, hostname: &str, volume: &str) -> u64 {
    swarm.state().data[&(node(hostname), name(volume))]
}

fn phase(swarm: &Swarm, id: &VolumeOperationId) -> OperationPhase {
    swarm.snapshot().volume_operation(id).unwrap().phase
}

async fn stop(swarm: &Swarm, service: &str) {
    let mut service = swarm.service(service);
    service.spec.mode = Mode::Replicated { replicas: 0 };
    swarm.update(service).await;
    sleep(MINUTE).await;
}

async fn restore_from(swarm: &Swarm, volume: &str, from: &str, options: RestoreOptions) -> VolumeOperationId {
    swarm.begin(|s, id, now| start_restore_from(s, &name(volume), &name(from), options, id, now)).await
}

fn by_id(id: &str) -> RestoreOptions {
    RestoreOptions { backup_id: Some(id.into()), ..RestoreOptions::default() }
}

/// Returns the options with which a stack copy restores volumes on node `b`.
fn for_copy(names: &[(&str, Option<&str>)]) -> RestoreOptions {
    RestoreOptions {
        node: Some(node("b")),
        backup_names: names.iter().map(|(volume, from)| (name(volume), from.map(name))).collect(),
        trigger: Some(OperationTrigger::Copy),
        ..RestoreOptions::default()
    }
}

async fn copy_rows(swarm: &Swarm, volume: &str) -> VolumeOperationId {
    let options = for_copy(&[(volume, Some("rows"))]);
    swarm.begin(|s, id, now| start_restore_with(s, &name(volume), options, id, now)).await
}

#[tokio::test(start_paused = true)]
async fn renamed_stack_restores_its_old_backups_by_id() {
    let swarm = Swarm::start().await;
    swarm.create("new_db", &["new_rows", "new_wal"], &[]).await;
    stop(&swarm, "new_db").await;
    for (volume, id, time, data) in
        [("old_rows", "a1", 1, 100), ("old_wal", "b1", 1, 200), ("old_rows", "a2", 2, 300), ("old_wal", "b2", 2, 400)]
    {
        add_backup(&swarm, volume, id, time, data);
    }
    assert_eq!(swarm.finish(&restore_from(&swarm, "new_rows", "old_rows", by_id("A1")).await).await, Succeeded);
    assert_eq!([data(&swarm, "a", "new_rows"), data(&swarm, "a", "new_wal")], [100, 200]);

    let (volume, from) = (name("new_rows"), name("other"));
    let underivable = swarm.plan(|s, id, now| start_restore_from(s, &volume, &from, by_id("a1"), id, now));
    assert!(underivable.unwrap_err().to_string().contains("its own --from"));
}

#[tokio::test(start_paused = true)]
async fn only_a_missing_recorded_backup_counts_as_damage() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let is_damaged = || swarm.snapshot().cluster().unwrap().backup_damage.is_some();
    let wrong_name = restore_from(&swarm, "rows", "row", RestoreOptions::default()).await;
    assert_failed(&swarm.finish(&wrong_name).await, "no backup of volume row ");
    let wrong_id = restore_from(&swarm, "rows", "rows", by_id("ff")).await;
    assert_failed(&swarm.finish(&wrong_id).await, "no backup with the ID ff");
    assert!(!is_damaged());
    swarm.assert_intact("db", "rows", &node("a"));

    swarm.state().backups.clear();
    swarm.finish(&restore_from(&swarm, "scratch", "rows", RestoreOptions::default()).await).await;
    assert!(is_damaged());
}

#[tokio::test(start_paused = true)]
async fn unsafe_options_are_rejected() {
    let swarm = database(&[]).await;
    swarm.create("indexer", &["rows", "index"], &[]).await;
    let error = |options: RestoreOptions| {
        swarm.plan(|s, id, now| start_restore_with(s, &name("index"), options, id, now)).unwrap_err().to_string()
    };
    assert!(error(by_id("latest")).contains("hexadecimal"));
    assert!(error(RestoreOptions { at: Some(Timestamp(1)), ..by_id("a") }).contains("not both"));
    assert!(error(for_copy(&[("index", None)])).contains("also replace the data of volume rows"));
}

#[tokio::test(start_paused = true)]
async fn copy_restores_new_linked_volumes_together_from_this_swarm() {
    let swarm = Swarm::start().await;
    let mount = |source: &str| Mount {
        source: source.into(),
        target: format!("/{}", source.len()),
        volume_labels: [("owner".to_owned(), "{{.Service.Name}}".to_owned())].into(),
        ..Mount::default()
    };
    let mounts = vec![mount("pr_rows-{{.Task.Slot}}"), mount("pr_cache")];
    let runtime = ContainerSpec { image: "db".into(), mounts, ..ContainerSpec::default() }.into();
    let mut service = testing::service("pr_db");
    service.spec.task = Arc::new(TaskSpec { runtime, ..TaskSpec::default() });
    service.spec.mode = Mode::Replicated { replicas: 0 };
    swarm.commit(Transaction::new(swarm.now()).create(service).clone()).await;
    add_backup(&swarm, "rows", "1", 1, 100);
    add_backup(&swarm, "rows", "2", 2, 200);
    swarm.state().backups[1].1.swarm = "other".into();

    let options = for_copy(&[("pr_rows-1", Some("rows")), ("pr_cache", None), ("pr_unrelated", None)]);
    let started = swarm.plan(|s, id, now| start_restore_with(s, &name("pr_rows-1"), options, id, now)).unwrap();
    assert_eq!(started.operation.details.backup_names.len(), 2);
    assert_eq!(group::mount_labels(&swarm.snapshot(), &started.operation, &name("pr_rows-1"))["owner"], "pr_db");
    swarm.commit(started.transaction).await;
    assert_eq!(swarm.finish(&started.operation.id).await, Succeeded);
    assert_eq!([data(&swarm, "b", "pr_rows-1"), data(&swarm, "b", "pr_cache")], [100, 0]);
    let calls = swarm.state().calls.clone();
    assert_eq!(calls, ["list", "inspect", "stage", "stage", "restore", "activate", "activate", "discard", "discard"]);
}

#[tokio::test(start_paused = true)]
async fn cleanup_of_a_backup_waits_for_a_restore_without_blocking_other_backups() {
    let swarm = database(&[]).await;
    add_backup(&swarm, "rows", "1", 1, 100);
    swarm.state().delays.insert("restore", 5 * MINUTE);
    let copy = copy_rows(&swarm, "pr_rows").await;
    swarm.reach(&copy, Copying).await;
    let (first, second) = (back_up(&swarm).await, swarm.begin(start_state_backup).await);
    swarm.reach(&second, CleaningUp).await;
    sleep(MINUTE).await;
    assert_eq!([&copy, &first, &second].map(|id| phase(&swarm, id)), [Copying, CleaningUp, CleaningUp]);
    assert!(!swarm.state().calls.iter().any(|call| call.contains("expire")));
    for id in [copy, first, second] {
        assert_eq!(swarm.finish(&id).await, Succeeded);
    }
    assert_eq!(swarm.state().calls.iter().filter(|call| call.contains("expire")).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn copy_waits_for_a_cleanup_and_any_other_restore_interrupts_it() {
    let swarm = database(&[]).await;
    swarm.state().delays.insert("expire", 5 * MINUTE);
    let backup = back_up(&swarm).await;
    swarm.reach(&backup, CleaningUp).await;
    let copy = copy_rows(&swarm, "pr_rows").await;
    sleep(MINUTE).await;
    assert_eq!(phase(&swarm, &copy), Queued);
    assert_eq!(swarm.finish(&restore(&swarm, None).await).await, Succeeded);
    assert_eq!(phase(&swarm, &backup), CleaningUp);
    assert_eq!(swarm.finish(&backup).await, Succeeded);
    assert!(swarm.state().calls.iter().filter(|call| **call == "expire").count() > 1);
}

#[tokio::test(start_paused = true)]
async fn copies_do_not_delay_a_move() {
    let swarm = database(&[]).await;
    add_backup(&swarm, "rows", "1", 1, 100);
    swarm.state().delays.insert("restore", 5 * MINUTE);
    let copies = [copy_rows(&swarm, "one").await, copy_rows(&swarm, "two").await, copy_rows(&swarm, "three").await];
    assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
    assert_eq!(copies.map(|id| phase(&swarm, &id)), [Copying, Copying, Queued]);
}

#[tokio::test(start_paused = true)]
async fn history_of_copies_and_removed_volumes_is_pruned_separately() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let finished = swarm.operations()[0].as_ref().clone();
    for n in 0..160 {
        let trigger = if n < 10 { OperationTrigger::User } else { OperationTrigger::Copy };
        let operation = VolumeOperation { id: format!("z{n:024}").parse().unwrap(), trigger, ..finished.clone() };
        swarm.commit(Transaction::new(swarm.now()).create(operation).clone()).await;
    }
    sleep(MINUTE).await;
    let count = |trigger: OperationTrigger| swarm.operations().iter().filter(|o| o.trigger == trigger).count();
    assert_eq!([OperationTrigger::User, OperationTrigger::Copy].map(count), [11, 100]);

    swarm.finish(&copy_rows(&swarm, "scratch").await).await;
    swarm.finish(&swarm.begin(|s, id, now| start_remove(s, &name("scratch"), Removal::default(), id, now)).await).await;
    assert_eq!(swarm.snapshot().operations_of(&name("scratch")).count(), 1, "a client can read the removal's result");
    sleep(61 * MINUTE).await;
    assert_eq!(swarm.snapshot().operations_of(&name("scratch")).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn trigger_changes_the_stored_operation() {
    let swarm = database(&[]).await;
    let started = swarm.plan(|s, id, now| start_backup(s, &name("rows"), id, now)).unwrap();
    swarm.commit(started.with_trigger(OperationTrigger::Copy).transaction).await;
    assert_eq!(swarm.operations()[0].trigger, OperationTrigger::Copy);
}

#[tokio::test(start_paused = true)]
async fn revert_undoes_a_restore_of_linked_volumes() {
    for (target, was_empty) in [("a", false), ("a", true), ("b", false)] {
        let swarm = Swarm::start().await;
        swarm.create("db", &["rows", "wal"], &[]).await;
        stop(&swarm, "db").await;
        let before = [data(&swarm, "a", "rows"), if was_empty { 0 } else { data(&swarm, "a", "wal") }];
        if was_empty {
            swarm.state().data.remove(&(node("a"), name("wal")));
        }
        add_backup(&swarm, "rows", "1", 1, 1000);
        add_backup(&swarm, "wal", "2", 1, 2000);
        assert_eq!(swarm.finish(&restore(&swarm, Some(node(target))).await).await, Succeeded);
        assert_eq!(data(&swarm, target, "wal"), 2000);

        let revert = swarm.begin(|s, id, now| start_revert(s, &name("rows"), None, None, id, now)).await;
        assert_eq!(swarm.finish(&revert).await, Succeeded);
        assert_eq!([data(&swarm, "a", "rows"), data(&swarm, "a", "wal")], before, "{target} {was_empty}");
        assert_eq!(swarm.volume("wal").copy_of(&"db".parse().unwrap()).unwrap().node, node("a"));
        assert!(swarm.state().data.values().any(|data| *data == 2000), "the restored data stays");
    }
}

#[tokio::test(start_paused = true)]
async fn volume_that_several_replicas_also_mount_is_restored_in_place_or_after_its_loss() {
    let swarm = database(&[]).await;
    swarm.create("web", &["rows"], &[]).await;
    let mut web = swarm.service("web");
    web.spec.mode = Mode::Replicated { replicas: 2 };
    swarm.update(web).await;
    sleep(MINUTE).await;
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    assert_eq!(swarm.finish(&restore(&swarm, None).await).await, Succeeded);
    let elsewhere =
        start_restore(&swarm.snapshot(), &name("rows"), None, Some(&node("c")), testing::id(5), swarm.now());
    assert!(elsewhere.unwrap_err().to_string().contains("has several replicas"));
    swarm.set_state("a", NodeState::Down).await;
    assert_eq!(swarm.finish(&restore(&swarm, Some(node("c"))).await).await, Succeeded);
    assert_eq!(swarm.running_on("db"), Some(node("c")));
}
