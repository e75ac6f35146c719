//! Tests of the backups of restored and new swarms that share a repository, and of the swarm's default backups.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, restore};
use crate::volume_operations_swarm::{Swarm, name};
use features::volume_operations::*;
use model::OperationOutcome::Succeeded;
use model::*;
use swarmlite_control::backup_settings::{METHOD_LABEL, SCHEDULE_LABEL, VOLUMES_LABEL};
use tokio::time::sleep;

async fn change_cluster(swarm: &Swarm, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = swarm.snapshot().cluster().unwrap().as_ref().clone();
    change(&mut cluster);
    swarm.update(cluster).await;
}

async fn set_default_schedule(swarm: &Swarm) {
    change_cluster(swarm, |cluster| _ = cluster.spec.labels.insert(VOLUMES_LABEL.into(), "*/10 * * * *".into())).await;
}

fn add_backup(swarm: &Swarm, id: &str, history: &str, time: Timestamp) {
    let backup = BackupInfo { id: id.into(), time, swarm: history.into(), ..BackupInfo::default() };
    swarm.state().backups.push((name("rows"), backup, 0));
}

/// Restores `rows`, and returns the backup that was chosen.
async fn restored(swarm: &Swarm) -> BackupInfo {
    let id = restore(swarm, None).await;
    assert_eq!(swarm.finish(&id).await, Succeeded);
    swarm.snapshot().volume_operation(&id).unwrap().volumes[&name("rows")].backup.clone().unwrap()
}

fn methods(swarm: &Swarm, volume: &str) -> Vec<OperationKind> {
    let operations = swarm.operations();
    operations.iter().filter(|o| o.volumes.contains_key(&name(volume))).map(|o| o.kind.clone()).collect()
}

// Promise: backup-history
#[tokio::test(start_paused = true)]
async fn restored_swarm_continues_its_original_only_up_to_the_fork() {
    let swarm = database(&[]).await;
    let (original, fork): (_, ClusterId) = (swarm.snapshot().cluster().unwrap().id.to_string(), testing::id(77));
    add_backup(&swarm, "before", &original, swarm.now());
    change_cluster(&swarm, |cluster| cluster.fork_history(fork.clone(), swarm.now())).await;
    sleep(MINUTE).await;
    add_backup(&swarm, "after", &original, swarm.now());
    add_backup(&swarm, "sibling", "other-fork", swarm.now());
    assert_eq!(restored(&swarm).await.id, "before");
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    assert_eq!(restored(&swarm).await.swarm, fork.as_str());
}

// Promise: backup-history
#[tokio::test(start_paused = true)]
async fn backups_of_an_empty_start_do_not_hide_those_of_a_lost_swarm() {
    let swarm = database(&[]).await;
    add_backup(&swarm, "abc", "lost", Timestamp(1));
    swarm.finish(&back_up(&swarm).await).await;
    assert_failed(&swarm.finish(&restore(&swarm, None).await).await, "volume restore --backup abc rows");
    let options = RestoreOptions { backup_id: Some("abc".into()), ..RestoreOptions::default() };
    let chosen = swarm.begin(|s, id, now| start_restore_with(s, &name("rows"), options, id, now)).await;
    assert_eq!(swarm.finish(&chosen).await, Succeeded);
    swarm.finish(&back_up(&swarm).await).await;
    assert_ne!(restored(&swarm).await.swarm, "lost");
}

#[tokio::test(start_paused = true)]
async fn running_swarm_in_the_same_repository_does_not_block_a_restore() {
    let swarm = database(&[]).await;
    add_backup(&swarm, "old", "staging", Timestamp(1));
    swarm.finish(&back_up(&swarm).await).await;
    add_backup(&swarm, "new", "staging", swarm.now());
    assert_ne!(restored(&swarm).await.swarm, "staging");
}

// Promise: backup-defaults
#[tokio::test(start_paused = true)]
async fn default_schedule_and_method_yield_to_labels() {
    let swarm = database(&[]).await;
    swarm.create("cache", &["pages"], &[(SCHEDULE_LABEL, "off")]).await;
    swarm.create("yearly", &["archive"], &[(SCHEDULE_LABEL, "0 0 29 2 *")]).await;
    set_default_schedule(&swarm).await;
    swarm.create("later", &["files"], &[(METHOD_LABEL, "stop")]).await;
    sleep(11 * MINUTE).await;
    assert_eq!(methods(&swarm, "rows").pop(), Some(OperationKind::Backup(BackupMethod::Freeze)));
    assert_eq!(methods(&swarm, "files").pop(), Some(OperationKind::Backup(BackupMethod::Stop)));
    // New data does not wait for its schedule.
    assert_eq!((methods(&swarm, "pages").len(), methods(&swarm, "archive").len()), (0, 1));
}

// Promise: backup-defaults
#[tokio::test(start_paused = true)]
async fn one_backup_of_the_state_accompanies_each_manual_backup() {
    let swarm = database(&[]).await;
    for count in 1..=2 {
        swarm.finish(&back_up(&swarm).await).await;
        sleep(10 * MINUTE).await;
        assert_eq!(swarm.state().calls.iter().filter(|call| call.ends_with("back-up-state")).count(), count);
        let state = swarm.snapshot().cluster().unwrap().state_backup.last_success.clone().unwrap();
        assert!(state.time >= swarm.volume("rows").backup.last_success.as_ref().unwrap().time);
    }
}

#[tokio::test(start_paused = true)]
async fn backup_keeps_its_data_and_reports_a_state_that_was_not_saved() {
    let swarm = database(&[]).await;
    swarm.state().failing.insert("create-and-back-up-state", VolumeFailure::permanent("timeout"));
    assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
    assert_eq!(swarm.operations()[0].details.state_failure.as_deref(), Some("timeout"));
    assert!(swarm.snapshot().cluster().unwrap().state_backup.last_failure.is_some());
}

#[tokio::test(start_paused = true)]
async fn rehearsal_never_writes_to_the_repository() {
    let swarm = database(&[(SCHEDULE_LABEL, "* * * * *")]).await;
    change_cluster(&swarm, |cluster| {
        cluster.is_rehearsal = true;
        for policy in ["backup-schedule", "backup-check", "backup-volumes"] {
            cluster.spec.labels.insert(format!("swarmlite.policy.{policy}"), "* * * * *".into());
        }
    })
    .await;
    let before = swarm.operations().len();
    sleep(10 * MINUTE).await;
    assert_eq!(swarm.operations().len(), before);
    let (state, id, now) = (swarm.snapshot(), || testing::id(5), swarm.now());
    for started in [
        start_backup(&state, &name("rows"), id(), now),
        start_state_backup(&state, id(), now),
        repository_check::start(&state, id(), now),
    ] {
        assert!(started.unwrap_err().to_string().contains("rehearsal"));
    }
}
