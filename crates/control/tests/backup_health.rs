//! Tests that backups count as healthy only while there is evidence that they can be restored.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, keyless_database, restore};
use crate::volume_operations_swarm::{Swarm, node};
use features::backup_health;
use features::volume_operations::start_state_backup;
use model::OperationOutcome::Succeeded;
use model::{PayloadId, VolumeFailure, testing};
use store::Transaction;
use swarmlite_control::backup_settings::{SCHEDULE_LABEL, SECRET_LABEL};
use swarmlite_control::volumes::service_warnings;
use tokio::time::sleep;

/// Returns the health of the volume `rows` and of the swarm's state.
fn health(swarm: &Swarm) -> [&'static str; 2] {
    let (snapshot, now) = (swarm.snapshot(), swarm.now());
    let volume = backup_health::of_volume(&snapshot, &swarm.volume("rows"), now);
    [volume.as_str(), backup_health::of_state(&snapshot, now).as_str()]
}

async fn backed_up(labels: &[(&str, &str)]) -> Swarm {
    let swarm = database(labels).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.finish(&swarm.begin(start_state_backup).await).await;
    assert_eq!(health(&swarm), ["ok", "ok"]);
    swarm
}

#[tokio::test(start_paused = true)]
async fn damage_concerns_every_backup_until_it_is_verified() {
    let locked = || VolumeFailure::permanent("locked");
    for request in ["expire", "backup-preliminary", "restore"] {
        let swarm = backed_up(&[]).await;
        let retryable = request == "restore";
        let damage = VolumeFailure { repository_damaged: true, retryable, ..VolumeFailure::permanent("damaged") };
        swarm.state().failing.insert(request, damage);
        let id = if request == "restore" { restore(&swarm, None).await } else { back_up(&swarm).await };
        swarm.finish(&id).await;
        assert_eq!(health(&swarm), ["failed", "failed"], "{request}");

        swarm.state().failing = ["verify-and-expire", "expire-state"].map(|call| (call, locked())).into();
        assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
        assert_eq!(health(&swarm), ["failed", "failed"], "{request}");

        swarm.state().failing.remove("verify-and-expire");
        swarm.finish(&back_up(&swarm).await).await;

        assert_eq!(health(&swarm), ["ok", "ok"], "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn restore_from_an_emptied_repository_ends_the_health() {
    let swarm = backed_up(&[]).await;
    swarm.state().backups.clear();
    swarm.finish(&restore(&swarm, None).await).await;
    assert_eq!(health(&swarm), ["failed", "failed"]);
}

#[tokio::test(start_paused = true)]
async fn removed_schedule_or_service_ends_the_health() {
    for removes_service in [false, true] {
        let swarm = backed_up(&[(SCHEDULE_LABEL, "0 0 1 1 *")]).await;
        let mut service = swarm.service("db");
        if removes_service {
            swarm.commit(Transaction::new(swarm.now()).remove(&service.id, service.meta.version).clone()).await;
        } else {
            service.previous_spec = Some(service.spec.clone());
            service.spec.labels.clear();
            swarm.update(service.clone()).await;
            assert!(service_warnings(&swarm.snapshot(), &service).concat().contains("no longer backed up"));
        }
        assert_eq!(health(&swarm)[0], "not-configured");
        sleep(MINUTE).await;
        assert_eq!(health(&swarm)[0], "not-configured");
        swarm.finish(&back_up(&swarm).await).await;
        assert_eq!(health(&swarm)[0], "ok");
    }
}

#[tokio::test(start_paused = true)]
async fn changed_secret_needs_a_new_backup() {
    let swarm = backed_up(&[]).await;
    let secret = testing::secret("other");
    let id = PayloadId { of: secret.id.clone().into(), version: secret.data_version };
    let payload = testing::payload(id, b"RESTIC_PASSWORD=other".to_vec());
    let mut cluster = swarm.snapshot().cluster().unwrap().as_ref().clone();
    cluster.spec.labels.insert(SECRET_LABEL.into(), "other".into());
    swarm.commit(Transaction::new(swarm.now()).create(secret).create(payload).update(cluster).clone()).await;
    assert_eq!(health(&swarm), ["pending", "pending"]);
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(health(&swarm), ["ok", "pending"]);
}

#[tokio::test(start_paused = true)]
async fn backup_waits_for_a_lock_while_its_task_runs() {
    for minutes in [35, 65] {
        let swarm = database(&[]).await;
        let locked = VolumeFailure { repository_locked: true, ..VolumeFailure::transient("locked") };
        swarm.state().failing.insert("backup-preliminary", locked);
        let id = back_up(&swarm).await;
        sleep(minutes * MINUTE).await;
        assert_eq!(swarm.running_on("db"), Some(node("a")));
        swarm.state().failing.clear();
        let outcome = swarm.finish(&id).await;
        if minutes < 60 { assert_eq!(outcome, Succeeded) } else { assert_failed(&outcome, "locked") }
    }
}

#[tokio::test(start_paused = true)]
async fn repair_is_noticed_while_old_backups_of_a_shrunk_volume_are_kept() {
    let swarm = keyless_database(&[("swarmlite.backup.keep", "last=1")]).await;
    swarm.state().backup_bytes = Some(1000);
    let damage = VolumeFailure { repository_damaged: true, ..VolumeFailure::permanent("damaged") };
    swarm.state().failing.insert("expire", damage);
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(health(&swarm)[0], "failed");
    swarm.state().failing.clear();
    swarm.state().backup_bytes = Some(1);
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(health(&swarm)[0], "ok");
}

#[tokio::test(start_paused = true)]
async fn failed_backup_deletes_nothing_after_damage() {
    let swarm = backed_up(&[("swarmlite.backup.keep", "last=1")]).await;
    let damage = VolumeFailure { repository_damaged: true, ..VolumeFailure::permanent("damaged") };
    for failure in [damage, VolumeFailure { repository_full: true, ..VolumeFailure::permanent("full") }] {
        swarm.state().failing.insert("backup-preliminary", failure);
        swarm.finish(&back_up(&swarm).await).await;
    }
    assert_eq!(swarm.state().expired, Some(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn backup_does_not_stop_a_task_on_a_full_disk() {
    let swarm = backed_up(&[]).await;
    swarm.state().is_full = true;
    assert_failed(&swarm.finish(&back_up(&swarm).await).await, "the disk of node a is full");
    assert_eq!((swarm.operations().last().unwrap().stopped_at, health(&swarm)[0]), (None, "failed"));
}
