//! Tests the time limits, retry delays and queueing of volume operations (move, backup, restore and removal). Also
//! tests node and service changes that happen while an operation is in progress.

use crate::volume_faults::Rng;
use crate::volume_operations::{MINUTE, assert_failed, back_up, database, keyless_database, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::why::explain_service;
use features::volume_operations::*;
use model::OperationOutcome::Succeeded;
use model::OperationPhase::{Copying, Finalizing, Preparing, Queued, Stopping};
use model::*;
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::volume_moves::OperationError;
use tokio::time::sleep;

async fn drain(swarm: &Swarm, hostname: &str) {
    swarm.change_node(hostname, |node| node.spec.availability = Availability::Drain).await;
}

async fn scale(swarm: &Swarm, replicas: u64) {
    let mut service = swarm.service("db");
    service.spec.mode = Mode::Replicated { replicas };
    swarm.update(service).await;
}

/// Makes each request of this kind fail after 30 seconds.
fn time_out(swarm: &Swarm, request: &'static str) {
    swarm.state().delays.insert(request, MINUTE / 2);
    swarm.state().failing.insert(request, VolumeFailure::transient("no response"));
}

#[tokio::test(start_paused = true)]
async fn timeout_is_not_retried_while_tasks_are_stopped() {
    for request in ["backup-stopped", "receive", "activate"] {
        let swarm = database(&[]).await;
        let id = if request == "backup-stopped" { back_up(&swarm).await } else { move_to(&swarm, "b").await };
        swarm.reach(&id, Stopping).await;
        time_out(&swarm, request);
        assert_failed(&swarm.finish(&id).await, "no response");
        assert!(swarm.operations()[0].hold_duration().unwrap() < MINUTE * 2 / 3, "{request}");
        swarm.assert_intact("db", "rows", &node("a"));
    }
}

#[tokio::test(start_paused = true)]
async fn move_and_restore_require_a_block_and_an_inode_for_each_small_file() {
    let swarm = database(&[]).await;
    let files = 1_000_000;
    swarm.state().usage = VolumeUsage { bytes: 100 * files, files, ..VolumeUsage::default() };
    assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
    assert!(swarm.state().required_bytes >= 4096 * files);
    assert_eq!(swarm.state().required_files, files);
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(swarm.finish(&restore(&swarm, None).await).await, Succeeded);
    assert!(swarm.state().required_bytes >= 4096 * files);
    assert_eq!(swarm.state().required_files, files);
}

#[tokio::test(start_paused = true)]
async fn missing_image_fails_a_move_or_restore_unless_the_service_has_no_replicas() {
    let swarm = database(&[]).await;
    swarm.state().failing.insert("pull", VolumeFailure::permanent("No such image: db"));
    assert_failed(&swarm.finish(&move_to(&swarm, "b").await).await, "No such image: db");
    drain(&swarm, "a").await;
    sleep(MINUTE).await;
    assert!(swarm.operations().iter().all(|operation| operation.stopped_at.is_none()));
    swarm.assert_intact("db", "rows", &node("a"));

    swarm.change_node("a", |node| node.spec.availability = Availability::Active).await;
    sleep(MINUTE).await;
    swarm.finish(&back_up(&swarm).await).await;
    assert_failed(&swarm.finish(&restore(&swarm, Some(node("b"))).await).await, "scale the service to 0");
    scale(&swarm, 0).await;
    sleep(MINUTE).await;
    assert_eq!(swarm.finish(&move_to(&swarm, "c").await).await, Succeeded);
}

#[tokio::test(start_paused = true)]
async fn anonymous_volume_inside_a_named_one_fails_backups_moves_and_restores() {
    for (path, is_inside) in [("/rows/data", true), ("/rows-cache", false), ("/rows", false)] {
        let swarm = database(&[]).await;
        let (snapshot, service) = (swarm.snapshot(), swarm.service("db"));
        let mut task = Task::clone(snapshot.tasks_of_service(&service.id).next().unwrap());
        task.status.container.get_or_insert_default().anonymous_volumes = vec![path.into()];
        swarm.update(task).await;
        let outcome = swarm.finish(&back_up(&swarm).await).await;
        if is_inside {
            assert_failed(&outcome, "the files in /rows/data of service db are not in volume rows");
            assert_failed(&swarm.finish(&move_to(&swarm, "b").await).await, "are not in volume rows");
            assert_failed(&swarm.finish(&restore(&swarm, None).await).await, "are not in volume rows");
            assert!(swarm.operations().iter().all(|operation| operation.stopped_at.is_none()));
        } else {
            assert_eq!(outcome, Succeeded, "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_backup_is_cleaned_up_only_if_the_repository_is_full() {
    for request in ["backup-preliminary", "backup-stopped", "create-and-back-up-state"] {
        for repository_full in [true, false] {
            let swarm = database(&[]).await;
            let failure = VolumeFailure { repository_full, ..VolumeFailure::permanent("write error") };
            swarm.state().failing.insert(request, failure);
            let id =
                if request.ends_with("state") { swarm.begin(start_state_backup).await } else { back_up(&swarm).await };
            assert_failed(&swarm.finish(&id).await, "write error");
            assert_eq!(swarm.state().calls.last().unwrap().starts_with("expire"), repository_full, "{request}");
            swarm.assert_intact("db", "rows", &node("a"));
        }
    }
}

/// Lets the retention policy apply to the backups that a user has requested.
async fn forget_manual_backups(swarm: &Swarm) {
    for volume in swarm.snapshot().volumes() {
        let mut volume = volume.as_ref().clone();
        volume.backup.manual.clear();
        swarm.update(volume).await;
    }
}

#[tokio::test(start_paused = true)]
async fn full_repository_keeps_the_last_complete_backup_set_of_a_service() {
    let swarm = Swarm::start().await;
    swarm.create("db", &["rows", "wal"], &[("swarmlite.backup.keep", "last=1")]).await;
    for _ in 0..2 {
        swarm.finish(&back_up(&swarm).await).await;
    }
    forget_manual_backups(&swarm).await;
    let full = VolumeFailure { repository_full: true, ..VolumeFailure::permanent("full") };
    swarm.state().failing.insert("backup-stopped", full);
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(swarm.state().expired.take().unwrap(), ["0"]);
    // The earlier point is now the last that has the second volume.
    swarm.state().backups.pop();
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(swarm.state().expired, Some(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn scheduled_backup_outlasts_the_lock_of_a_dead_node() {
    let swarm = database(&[("swarmlite.backup.schedule", "2 * * * *")]).await;
    swarm.state().failing.insert("backup-preliminary", VolumeFailure::transient("locked"));
    sleep(31 * MINUTE).await;
    swarm.state().failing.clear();
    sleep(15 * MINUTE).await;
    assert_eq!(swarm.state().backups.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn final_pass_that_hangs_releases_the_tasks() {
    let swarm = database(&[]).await;
    let id = move_to(&swarm, "b").await;
    swarm.reach(&id, Stopping).await;
    swarm.state().delays.insert("receive", 600 * MINUTE);
    assert_failed(&swarm.finish(&id).await, "did not end within 2 minutes");
    assert!(swarm.operations()[0].hold_duration().unwrap() < 3 * MINUTE);
    swarm.assert_intact("db", "rows", &node("a"));
}

#[tokio::test(start_paused = true)]
async fn slow_volume_gets_more_time_for_the_final_pass() {
    let swarm = database(&[]).await;
    swarm.state().delays.extend([("backup-preliminary", 3 * MINUTE), ("backup-stopped", 3 * MINUTE)]);
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
}

#[tokio::test(start_paused = true)]
async fn unreachable_repository_is_reported_within_about_a_minute() {
    for request in ["backup-preliminary", "list", "create-and-back-up-state"] {
        let swarm = database(&[]).await;
        time_out(&swarm, request);
        let start = swarm.now();
        let id = match request {
            "backup-preliminary" => back_up(&swarm).await,
            "list" => restore(&swarm, None).await,
            _ => swarm.begin(start_state_backup).await,
        };
        assert_failed(&swarm.finish(&id).await, "no response");
        let operation = &swarm.operations()[0];
        assert!(operation.phase_since.since(start) < MINUTE * 7 / 6, "{request}");
        assert_eq!(operation.stopped_at, None);
    }
}

#[tokio::test(start_paused = true)]
async fn drain_that_keeps_failing_stops_the_service_less_and_less_often() {
    let swarm = database(&[]).await;
    swarm.state().failing.insert("send-final", VolumeFailure::permanent("disk error"));
    drain(&swarm, "a").await;
    sleep(60 * MINUTE).await;
    assert_eq!(swarm.operations().len(), 4, "attempts after 0, 1, 5 and 21 minutes");
    swarm.assert_intact("db", "rows", &node("a"));
}

#[tokio::test(start_paused = true)]
async fn task_can_start_while_an_idle_volume_is_uploaded() {
    let swarm = database(&[]).await;
    scale(&swarm, 0).await;
    sleep(MINUTE / 6).await;
    swarm.state().delays.extend([("backup-preliminary", MINUTE), ("backup-stopped", MINUTE)]);
    let id = back_up(&swarm).await;
    swarm.reach(&id, Copying).await;
    scale(&swarm, 1).await;
    sleep(MINUTE / 6).await;
    swarm.assert_intact("db", "rows", &node("a"));
    assert_eq!(swarm.finish(&id).await, Succeeded);
}

#[tokio::test(start_paused = true)]
async fn move_triggers_state_backup_if_a_schedule_is_set() {
    let swarm = database(&[]).await;
    let count = || swarm.operations().iter().filter(|o| o.kind == OperationKind::StateBackup).count();
    swarm.finish(&move_to(&swarm, "b").await).await;
    let mut cluster = swarm.snapshot().cluster().unwrap().as_ref().clone();
    cluster.spec.labels.insert("swarmlite.policy.backup-schedule".into(), "0 0 1 1 *".into());
    swarm.update(cluster).await;
    sleep(MINUTE).await;
    assert_eq!(count(), 0);
    swarm.finish(&move_to(&swarm, "c").await).await;
    sleep(MINUTE).await;
    assert_eq!(count(), 1);
    assert!(swarm.snapshot().cluster().unwrap().state_backup.last_success.is_some());
}

#[tokio::test(start_paused = true)]
async fn backups_are_kept_for_a_while_after_a_volume_has_shrunk() {
    let swarm = keyless_database(&[("swarmlite.backup.keep", "last=1")]).await;
    let deletes_after = async |bytes: u64| {
        swarm.state().backup_bytes = Some(bytes);
        forget_manual_backups(&swarm).await;
        assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
        !swarm.state().expired.take().unwrap().is_empty()
    };
    assert!(!deletes_after(1000).await && deletes_after(600).await);
    assert!(!deletes_after(0).await && !deletes_after(40).await);
    assert!(swarm.operations()[3].last_failure.as_ref().unwrap().1.contains("volume rows is much smaller"));
    let why = || explain_service(&swarm.snapshot(), &swarm.service("db"), swarm.now()).lines.join("\n");
    assert!(why().contains("old backups of volume rows were not deleted") && why().contains("much smaller"));
    for (_, backup, _) in &mut swarm.state().backups {
        backup.time = Timestamp(backup.time.0 / 2);
    }
    assert!(!deletes_after(40).await, "the clock may be wrong");
    assert!(deletes_after(40).await, "the grace period has ended");
    assert!(!why().contains("were not deleted"));
}

#[tokio::test(start_paused = true)]
async fn backup_from_the_future_does_not_displace_later_ones() {
    let swarm = database(&[("swarmlite.backup.keep", "last=1")]).await;
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    let next_year = swarm.now().plus(MINUTE * 60 * 24 * 365);
    swarm.state().backups[0].1.time = next_year;
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    assert_eq!(swarm.state().expired, Some(Vec::new()));
    let id = restore(&swarm, None).await;
    let chosen = swarm.reach(&id, Stopping).await.volumes[&name("rows")].backup.clone();
    assert_eq!(chosen.unwrap().id, "1");
}

#[tokio::test(start_paused = true)]
async fn clock_jump_does_not_time_out_a_move() {
    let swarm = database(&[]).await;
    swarm.state().delays.insert("receive", MINUTE);
    let id = move_to(&swarm, "b").await;
    swarm.reach(&id, Copying).await;
    swarm.set_clock_ahead(MINUTE * 60 * 48);
    assert_eq!(swarm.finish(&id).await, Succeeded);
    swarm.assert_intact("db", "rows", &node("b"));
}

#[tokio::test(start_paused = true)]
async fn clock_jump_restarts_the_delay_of_an_automatic_restore() {
    for is_new_leader in [false, true] {
        let labels = [(OnNodeLoss::LABEL, "restore"), ("swarmlite.volume.restore-after", "10m")];
        let mut swarm = database(&labels).await;
        assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
        swarm.set_state("a", NodeState::Down).await;
        sleep(MINUTE).await;
        swarm.set_clock_ahead(MINUTE * 60 * 24);
        if is_new_leader {
            swarm.change_leader();
        }
        let has_restore = || swarm.operations().iter().any(|o| o.trigger == OperationTrigger::NodeLoss);
        sleep(MINUTE * 9).await;
        assert!(!has_restore(), "{is_new_leader}");
        sleep(MINUTE * 3).await;
        assert!(has_restore(), "{is_new_leader}");
    }
}

#[tokio::test(start_paused = true)]
async fn partial_restore_in_place_can_be_canceled_after_repeated_failures() {
    let swarm = Swarm::start().await;
    let host = swarm.create("db", &["rows", "wal"], &[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let id = restore(&swarm, None).await;
    let staging = swarm.reach(&id, Stopping).await.volumes[&name("wal")].staging.clone().unwrap();
    swarm.state().data.remove(&(host.clone(), staging.name));
    sleep(MINUTE / 12).await;
    assert!(matches!(cancel(&swarm.snapshot(), &id, swarm.now()), Err(OperationError::Conflict(_))));

    sleep(MINUTE).await;
    assert_eq!(swarm.running_on("db"), None);
    assert!(
        swarm
            .snapshot()
            .volume_operation(&id)
            .unwrap()
            .last_failure
            .as_ref()
            .unwrap()
            .1
            .contains("`swarmlite volume cancel`")
    );
    swarm.commit(cancel(&swarm.snapshot(), &id, swarm.now()).unwrap()).await;
    assert_failed(&swarm.finish(&id).await, "restored rows, but cannot replace the data of volume wal");
    swarm.assert_intact("db", "wal", &host);
    assert_eq!(swarm.volume("rows").replaced.len(), 1);
    assert_eq!(swarm.finish(&restore(&swarm, None).await).await, Succeeded);
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_a_backup() {
    for phase in [Preparing, Copying, Finalizing] {
        let swarm = database(&[]).await;
        let id = back_up(&swarm).await;
        swarm.reach(&id, phase).await;
        drain(&swarm, "a").await;
        assert_eq!(swarm.finish(&id).await, Succeeded, "{phase:?}");
        sleep(MINUTE / 3).await;
        swarm.assert_intact("db", "rows", &node("b"));
    }
}

#[tokio::test(start_paused = true)]
async fn service_can_be_updated_or_scaled_to_zero_during_an_operation() {
    for phase in [Preparing, Copying, Finalizing] {
        let swarm = database(&[]).await;
        let id = back_up(&swarm).await;
        swarm.reach(&id, phase).await;
        let mut service = swarm.service("db");
        Arc::make_mut(&mut service.spec.task).container_mut().unwrap().image = "db:2".into();
        service.spec_version += 1;
        swarm.update(service).await;
        assert_eq!(swarm.finish(&id).await, Succeeded, "{phase:?}");
        swarm.assert_intact("db", "rows", &node("a"));

        let id = move_to(&swarm, "b").await;
        swarm.reach(&id, phase).await;
        scale(&swarm, 0).await;
        assert_eq!(swarm.finish(&id).await, Succeeded, "{phase:?}");
        scale(&swarm, 1).await;
        sleep(MINUTE / 6).await;
        swarm.assert_intact("db", "rows", &node("b"));
    }
}

#[tokio::test(start_paused = true)]
async fn data_survives_service_removal_during_a_move() {
    for phase in [Preparing, Copying, Finalizing] {
        let swarm = database(&[]).await;
        let id = move_to(&swarm, "b").await;
        swarm.reach(&id, phase).await;
        let (service, mut transaction) = (swarm.service("db"), Transaction::new(swarm.now()));
        transaction.remove(&service.id, service.meta.version);
        swarm.commit(transaction).await;
        assert_eq!(swarm.finish(&id).await, Succeeded, "{phase:?}");
        swarm.create("db", &["rows"], &[]).await;
        swarm.assert_intact("db", "rows", &node("b"));
    }
}

#[tokio::test(start_paused = true)]
async fn drain_moves_at_most_two_volumes_at_a_time() {
    let swarm = Swarm::start().await;
    swarm.create("db", &["rows-{{.Task.Slot}}"], &[]).await;
    scale(&swarm, 6).await;
    sleep(MINUTE / 6).await;
    swarm.state().delays.insert("stage", MINUTE / 3);
    drain(&swarm, "a").await;
    drain(&swarm, "b").await;
    sleep(MINUTE / 6).await;
    let phases: Vec<_> = swarm.operations().iter().map(|operation| operation.phase).collect();
    assert_eq!((phases.len(), phases.iter().filter(|phase| **phase == Queued).count()), (4, 2), "{phases:?}");
    sleep(2 * MINUTE).await;
    (1..=6).for_each(|slot| swarm.assert_intact("db", &format!("rows-{slot}"), &node("c")));
}

#[tokio::test(start_paused = true)]
async fn backups_run_one_at_a_time() {
    let swarm = database(&[]).await;
    let (first, second) = (back_up(&swarm).await, swarm.begin(start_state_backup).await);
    swarm.reach(&first, OperationPhase::CleaningUp).await;
    assert_eq!(swarm.snapshot().volume_operation(&second).unwrap().phase, Queued);
    assert_eq!(swarm.finish(&second).await, Succeeded);
}

#[tokio::test(start_paused = true)]
async fn service_keeps_running_while_a_move_waits_for_a_job() {
    let swarm = database(&[]).await;
    let mut job = testing::service("dump");
    job.spec.task = swarm.service("db").spec.task;
    job.spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    job.progress.job = Some(JobRun { iteration: 0, last_execution: swarm.now() });
    swarm.commit(Transaction::new(swarm.now()).create(job).clone()).await;
    sleep(MINUTE / 6).await;
    let id = move_to(&swarm, "b").await;
    sleep(55 * MINUTE).await;
    assert_failed(&swarm.finish(&id).await, "was still using the volume after 60 minutes");
    assert_eq!(swarm.operations()[0].stopped_at, None);
}

#[tokio::test(start_paused = true)]
async fn forced_removal_forgets_a_copy_on_a_node_that_is_down() {
    let swarm = database(&[]).await;
    swarm.finish(&move_to(&swarm, "b").await).await;
    swarm.set_state("a", NodeState::Down).await;
    let remove = |force| {
        move |s: &store::Snapshot, id, now| {
            start_remove(s, &name("rows"), Removal { stale_only: true, force, ..Removal::default() }, id, now)
        }
    };
    assert!(swarm.plan(remove(false)).unwrap_err().to_string().contains("--force"));
    assert_eq!(swarm.finish(&swarm.begin(remove(true)).await).await, Succeeded);
    assert_eq!((swarm.volume("rows").copies.len(), swarm.state().data.len()), (1, 2));
    swarm.assert_intact("db", "rows", &node("b"));
}

#[tokio::test(start_paused = true)]
async fn removal_fails_as_soon_as_its_node_goes_down() {
    let swarm = database(&[]).await;
    swarm.finish(&move_to(&swarm, "b").await).await;
    let stale = Removal { stale_only: true, ..Removal::default() };
    let id = swarm.begin(|s, id, now| start_remove(s, &name("rows"), stale, id, now)).await;
    swarm.set_state("a", NodeState::Down).await;
    assert_failed(&swarm.finish(&id).await, "node a went down");
    assert_eq!(swarm.volume("rows").copies.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn no_write_is_lost_under_random_drains_and_faults() {
    let (hostnames, mut moves) = (["a", "b", "c"], 0);
    for seed in 1..=20_u64 {
        println!("seed {seed}");
        let (mut swarm, mut rng) = (database(&[]).await, Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        for _ in 0..30 {
            let hostname = rng.pick(&hostnames);
            match rng.below(10) {
                0..=2 => drain(&swarm, hostname).await,
                3..=5 => swarm.change_node(hostname, |node| node.spec.availability = Availability::Active).await,
                6 => swarm.set_state(hostname, NodeState::Down).await,
                7 | 8 => swarm.set_state(hostname, NodeState::Ready).await,
                _ => swarm.change_leader(),
            }
            sleep(rng.pick(&[MINUTE / 120, MINUTE / 30, MINUTE / 10])).await;
        }
        for hostname in hostnames {
            swarm.set_state(hostname, NodeState::Ready).await;
            swarm.change_node(hostname, |node| node.spec.availability = Availability::Active).await;
        }
        sleep(MINUTE).await;
        swarm.assert_intact("db", "rows", &swarm.running_on("db").expect("the service runs"));
        moves += swarm.operations().iter().filter(|operation| operation.outcome == Some(Succeeded)).count();
    }
    assert!(moves >= 5, "the runs exercised too little: {moves} moves");
}

#[tokio::test(start_paused = true)]
async fn anonymous_volume_on_a_lost_node_does_not_block_a_restore() {
    let swarm = database(&[]).await;
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    let mut task =
        Task::clone(swarm.snapshot().tasks_of_service(&swarm.service("db").id).find(|t| t.should_run()).unwrap());
    task.status.container.get_or_insert_default().anonymous_volumes = vec!["/rows/data".into()];
    swarm.update(task).await;
    swarm.set_state("a", NodeState::Down).await;
    assert_eq!(swarm.finish(&restore(&swarm, Some(node("b"))).await).await, Succeeded);
}
