//! Tests of volume operations: move, backup, restore and removal. The `Swarm` fixture runs the leader's real control
//! loops against simulated nodes.

use crate::volume_operations_swarm::{Swarm, name, node};
use features::volume_operations::*;
use model::OperationOutcome::{Canceled, Failed, Succeeded};
use model::OperationPhase::{Activating, CleaningUp, Copying, Finalizing, Preparing, Stopping};
use model::*;
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;
use swarmlite_control::volume_moves::OperationError;
use tokio::time::sleep;

pub(crate) const MINUTE: Duration = Duration::from_secs(60);

/// Starts a swarm in which the service `db` runs on node `a` with the volume `rows`.
pub(crate) async fn database(labels: &[(&str, &str)]) -> Swarm {
    let swarm = Swarm::start().await;
    assert_eq!(swarm.create("db", &["rows"], labels).await, node("a"));
    swarm
}

/// Like [`database`], but without the key with which a backup of the swarm's state would follow each other backup.
pub(crate) async fn keyless_database(labels: &[(&str, &str)]) -> Swarm {
    let swarm = Swarm::with_secret("RESTIC_PASSWORD=password".into()).await;
    assert_eq!(swarm.create("db", &["rows"], labels).await, node("a"));
    swarm
}

pub(crate) async fn move_to(swarm: &Swarm, target: &str) -> VolumeOperationId {
    swarm.begin(|s, id, now| start_move(s, &name("rows"), Some(&node(target)), None, id, now)).await
}

pub(crate) async fn back_up(swarm: &Swarm) -> VolumeOperationId {
    swarm.begin(|s, id, now| start_backup(s, &name("rows"), id, now)).await
}

pub(crate) async fn restore(swarm: &Swarm, target: Option<NodeId>) -> VolumeOperationId {
    swarm.begin(|s, id, now| start_restore(s, &name("rows"), None, target.as_ref(), id, now)).await
}

pub(crate) fn assert_failed(outcome: &OperationOutcome, expected: &str) {
    assert!(matches!(outcome, Failed(reason) if reason.contains(expected)), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn move_takes_linked_volumes_along_and_keeps_old_data() {
    let swarm = database(&[]).await;
    swarm.create("indexer", &["rows", "index"], &[]).await;
    assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
    swarm.assert_intact("db", "rows", &node("b"));
    swarm.assert_intact("indexer", "index", &node("b"));
    assert!(swarm.volume("rows").copies.iter().any(|copy| copy.node == node("a") && copy.services.is_empty()));
    assert!(swarm.operations()[0].hold_duration().unwrap() < Duration::from_secs(3));

    assert_eq!(swarm.finish(&move_to(&swarm, "a").await).await, Succeeded);
    swarm.assert_intact("db", "rows", &node("a"));
    let replaced = swarm.volume("rows").replaced[0].clone();
    assert!(swarm.state().data.contains_key(&(node("a"), replaced.name)));
}

#[tokio::test(start_paused = true)]
async fn move_survives_a_leader_change_in_every_phase() {
    for phase in [Preparing, Copying, Stopping, Finalizing, Activating, CleaningUp] {
        let mut swarm = database(&[]).await;
        let id = move_to(&swarm, "b").await;
        assert_eq!(swarm.reach(&id, phase).await.phase, phase);
        swarm.change_leader();
        assert_eq!(swarm.finish(&id).await, Succeeded, "{phase:?}");
        swarm.assert_intact("db", "rows", &node("b"));
    }
}

#[tokio::test(start_paused = true)]
async fn failed_move_reports_the_cause_and_leaves_the_service_on_the_source() {
    for request in ["inspect", "stage", "send-live", "receive", "send-final", "activate"] {
        for failure in [VolumeFailure::permanent("disk error"), VolumeFailure::transient("disk error")] {
            let swarm = database(&[]).await;
            swarm.state().failing.insert(request, failure);
            assert_failed(&swarm.finish(&move_to(&swarm, "b").await).await, "disk error");
            swarm.assert_intact("db", "rows", &node("a"));
            assert!(swarm.operations()[0].hold_duration().unwrap_or_default() < MINUTE / 2);
            assert_eq!(swarm.state().data.len(), 1, "the staging volume is discarded");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancel_or_loss_of_the_target_aborts_a_move_in_every_phase() {
    for phase in [Preparing, Copying, Stopping, Finalizing, Activating] {
        let swarm = database(&[]).await;
        let id = move_to(&swarm, "b").await;
        swarm.reach(&id, phase).await;
        swarm.commit(cancel(&swarm.snapshot(), &id, swarm.now()).unwrap()).await;
        assert_eq!(swarm.finish(&id).await, Canceled);
        swarm.assert_intact("db", "rows", &node("a"));

        let id = move_to(&swarm, "b").await;
        swarm.reach(&id, phase).await;
        swarm.set_state("b", NodeState::Down).await;
        assert_failed(swarm.reach(&id, CleaningUp).await.outcome.as_ref().unwrap(), "node b went down");
        let has_stale_copy = swarm.volume("rows").copies.iter().any(|copy| copy.node == node("b"));
        assert_eq!(has_stale_copy, phase == Activating);
        // The failed move cannot finish its cleanup while node `b` is down. This must not block the next move.
        assert_eq!(swarm.finish(&move_to(&swarm, "c").await).await, Succeeded);
        swarm.assert_intact("db", "rows", &node("c"));
    }
}

#[tokio::test(start_paused = true)]
async fn move_does_not_stop_a_service_that_the_target_can_no_longer_run() {
    let swarm = database(&[]).await;
    let id = move_to(&swarm, "b").await;
    swarm.reach(&id, Copying).await;
    swarm.change_node("b", |node| node.spec.availability = Availability::Pause).await;
    assert_failed(&swarm.finish(&id).await, "paused");
    assert_eq!(swarm.operations()[0].stopped_at, None);
}

#[tokio::test(start_paused = true)]
async fn drain_keeps_the_task_running_until_a_move_succeeds() {
    let swarm = database(&[]).await;
    swarm.state().failing.insert("stage", VolumeFailure::permanent("disk full"));
    swarm.change_node("a", |node| node.spec.availability = Availability::Drain).await;
    sleep(MINUTE / 3).await;
    assert_eq!(swarm.operations().len(), 1);
    swarm.assert_intact("db", "rows", &node("a"));
    swarm.state().failing.clear();
    sleep(MINUTE).await;
    let [first, second] = &swarm.operations()[..] else { panic!("{:#?}", swarm.operations()) };
    assert_ne!(first.target, second.target);
    swarm.assert_intact("db", "rows", second.target.as_ref().unwrap());
}

#[tokio::test(start_paused = true)]
async fn backup_methods_send_their_requests() {
    for (label, expected) in [
        (
            ("swarmlite.backup.method", "stop"),
            ["inspect", "inspect", "backup-preliminary", "backup-stopped", "list", "expire"].as_slice(),
        ),
        (("swarmlite.backup.method", "live"), &["inspect", "backup-live", "list", "expire"]),
        (("swarmlite.backup.command", "dump"), &["command", "inspect", "backup-live", "list", "expire"]),
    ] {
        let swarm = keyless_database(&[label]).await;
        swarm.state().failing.insert("expire", VolumeFailure::permanent("locked"));
        assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
        assert_eq!(swarm.state().calls, expected);
        assert!(swarm.operations()[0].last_failure.as_ref().unwrap().1.contains("locked"));
        assert_eq!(swarm.volume("rows").backup.last_success.as_ref(), Some(&swarm.state().backups[0].1));
        swarm.assert_intact("db", "rows", &node("a"));
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_retries_a_backup_that_cannot_start() {
    let swarm = keyless_database(&[("swarmlite.backup.schedule", "5 * * * *")]).await;
    swarm.set_state("a", NodeState::Down).await;
    sleep(5 * MINUTE).await;
    assert!(swarm.volume("rows").backup.last_failure.as_ref().unwrap().1.contains("node a is not ready"));
    swarm.set_state("a", NodeState::Ready).await;
    sleep(10 * MINUTE).await;
    assert_eq!(swarm.volume("rows").backup.last_failure, None);
    assert_eq!((swarm.operations().len(), swarm.state().backups.len()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn only_the_first_state_backup_may_create_the_repository() {
    let swarm = Swarm::start().await;
    let mut cluster = swarm.snapshot().cluster().unwrap().as_ref().clone();
    cluster.spec.labels.insert("swarmlite.policy.backup-schedule".into(), "2 * * * *".into());
    swarm.update(cluster).await;
    sleep(2 * MINUTE).await;
    assert_eq!(swarm.finish(&swarm.begin(start_state_backup).await).await, Succeeded);
    assert_eq!(swarm.state().calls, ["create-and-back-up-state", "expire-state", "back-up-state", "expire-state"]);
}

#[tokio::test(start_paused = true)]
async fn restore_in_place_keeps_the_replaced_data_and_cannot_be_canceled_while_activating() {
    let mut swarm = database(&[]).await;
    assert_failed(&swarm.finish(&restore(&swarm, None).await).await, "no backup of volume rows");
    swarm.finish(&back_up(&swarm).await).await;
    let id = restore(&swarm, None).await;
    swarm.reach(&id, Activating).await;
    assert!(matches!(cancel(&swarm.snapshot(), &id, swarm.now()), Err(OperationError::Conflict(_))));
    swarm.change_leader();
    assert_eq!(swarm.reach(&id, CleaningUp).await.outcome, Some(Succeeded));
    let replaced = swarm.volume("rows").replaced[0].name.clone();
    let state = swarm.state();
    assert_eq!(state.data[&(node("a"), name("rows"))], state.backups[0].2);
    assert_eq!(state.data[&(node("a"), replaced)], state.writes[&name("rows")]);
}

#[tokio::test(start_paused = true)]
async fn service_follows_a_volume_that_was_restored_on_a_rebuilt_swarm() {
    let swarm = Swarm::start().await;
    let backup = BackupInfo {
        id: "1".into(),
        time: Timestamp(1),
        swarm: "earlier".into(),
        bytes: None,
        files: 0,
        is_on_own_disk: false,
    };
    swarm.state().backups.push((name("rows"), backup, 1000));
    assert_eq!(swarm.finish(&restore(&swarm, Some(node("c"))).await).await, Succeeded);
    assert_eq!(swarm.create("db", &["rows"], &[]).await, node("c"));
    assert!(swarm.state().data[&(node("c"), name("rows"))] > 1000);
}

#[tokio::test(start_paused = true)]
async fn lost_node_is_replaced_after_the_delay_and_its_copy_stays_stale() {
    let swarm = database(&[(OnNodeLoss::LABEL, "restore")]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.set_state("a", NodeState::Down).await;
    sleep(4 * MINUTE).await;
    assert_eq!(swarm.running_on("db"), None);
    sleep(2 * MINUTE).await;
    let target = swarm.running_on("db").unwrap();
    swarm.set_state("a", NodeState::Ready).await;
    sleep(MINUTE).await;
    assert_ne!(target, node("a"));
    assert_eq!(swarm.running_on("db"), Some(target));
    assert!(swarm.volume("rows").copies.iter().any(|copy| copy.node == node("a") && copy.services.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn returning_node_cancels_its_restore() {
    let swarm = keyless_database(&[(OnNodeLoss::LABEL, "restore")]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.state().failing.insert("restore", VolumeFailure::transient("timeout"));
    swarm.set_state("a", NodeState::Down).await;
    sleep(5 * MINUTE + MINUTE / 6).await;
    swarm.set_state("a", NodeState::Ready).await;
    assert_eq!(swarm.finish(&swarm.operations()[1].id).await, Canceled);
    swarm.assert_intact("db", "rows", &node("a"));
}

#[tokio::test(start_paused = true)]
async fn removal_deletes_a_current_copy_only_when_no_service_mounts_it() {
    let swarm = database(&[]).await;
    swarm.finish(&move_to(&swarm, "b").await).await;
    let remove = |stale_only| {
        move |s: &store::Snapshot, id, now| {
            start_remove(s, &name("rows"), Removal { stale_only, ..Removal::default() }, id, now)
        }
    };
    assert!(swarm.plan(remove(false)).unwrap_err().to_string().contains("in use by service db"));
    assert_eq!(swarm.finish(&swarm.begin(remove(true)).await).await, Succeeded);
    assert_eq!((swarm.volume("rows").copies.len(), swarm.state().data.len()), (1, 1));

    let mut service = swarm.service("db");
    Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts.clear();
    service.spec_version += 1;
    swarm.update(service).await;
    sleep(MINUTE).await;
    assert_eq!(swarm.finish(&swarm.begin(remove(false)).await).await, Succeeded);
    assert!(swarm.state().data.is_empty());
    assert_eq!(swarm.snapshot().volume(&name("rows")), None);
}

#[tokio::test(start_paused = true)]
async fn invalid_moves_are_rejected() {
    let swarm = database(&[]).await;
    let plan = |volume: &str, target: &str| {
        swarm.plan(|s, id, now| start_move(s, &name(volume), Some(&node(target)), None, id, now))
    };
    let rejects = |volume: &str, target: &str, expected: &str| {
        let error = plan(volume, target).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    rejects("other", "b", "volume other not found");
    rejects("rows", "a", "already on node a");

    let late: Transaction = plan("rows", "b").unwrap().transaction;
    let id = back_up(&swarm).await;
    rejects("rows", "b", "unfinished backup operation");
    let version = swarm.volume("rows").meta.version;
    let is_outdated = |c: &store::Check| matches!(c, store::Check::Unchanged { version: read, .. } if *read < version);
    assert!(late.checks.iter().any(is_outdated), "a concurrent request conflicts");
    swarm.finish(&id).await;

    let mut service = swarm.service("db");
    service.spec.mode = Mode::Replicated { replicas: 2 };
    swarm.update(service).await;
    rejects("rows", "b", "several replicas");
}

#[tokio::test(start_paused = true)]
async fn failed_restore_of_an_unknown_name_leaves_no_record() {
    let swarm = database(&[]).await;
    let id = swarm.begin(|s, id, now| start_restore(s, &name("row"), None, None, id, now)).await;
    assert_failed(&swarm.finish(&id).await, "row");
    assert!(swarm.snapshot().volume(&name("row")).is_none());
}

#[tokio::test(start_paused = true)]
async fn task_requires_its_volume_after_an_operation() {
    let required = |swarm: &Swarm| {
        let (snapshot, id) = (swarm.snapshot(), swarm.service("db").id);
        let task = snapshot.tasks_of_service(&id).find(|task| task.should_run()).cloned();
        task.unwrap().required_volumes.clone()
    };
    for (policy, expected) in [("wait", vec![name("rows")]), ("start-empty", vec![])] {
        let swarm = database(&[(OnNodeLoss::LABEL, policy)]).await;
        assert_eq!(required(&swarm), []);
        assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
        assert_eq!(required(&swarm), expected);
        assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
        assert_eq!(required(&swarm), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn summary_after_a_restore_describes_the_new_task_and_not_the_lost_one() {
    let swarm = database(&[]).await;
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    swarm.set_state("a", NodeState::Down).await;
    assert_eq!(swarm.finish(&restore(&swarm, Some(node("b"))).await).await, Succeeded);
    sleep(MINUTE).await;
    let (snapshot, service) = (swarm.snapshot(), swarm.service("db"));
    let mut new = Task::clone(snapshot.tasks_of_service(&service.id).find(|task| task.should_run()).unwrap());
    new.status.state = TaskState::Starting;
    let store: Arc<store::Store> = snapshot.clone().into();
    store.apply(snapshot.index() + 1, Transaction::new(swarm.now()).update(new)).unwrap();
    let why = diagnostics::why::explain_service(&store.snapshot(), &service, swarm.now());
    assert_eq!(why.tasks.len(), 2, "{why:#?}");
    assert!(!why.lines[0].contains("down"), "{why:#?}");
}
