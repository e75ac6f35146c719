//! Tests the checks of the backup repository, and the backups of the swarm's state that pushed images cause.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, keyless_database};
use crate::volume_operations_swarm::Swarm;
use features::volume_operations::{queue, repository_check, start_state_backup};
use features::{backed_up_images, backup_health};
use model::OperationOutcome::Succeeded;
use model::{
    BackupStatus, ContainerSpec, Digest, Image, OperationKind, OperationOutcome, OperationPhase, STACK_LABEL,
    StackCopy, TaskSpec, VolumeFailure, testing,
};
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::backup_settings::{CHECK_LABEL, STATE_SCHEDULE_LABEL};
use tokio::time::sleep;

async fn set_label(swarm: &Swarm, label: &str, value: &str) {
    let mut cluster = swarm.snapshot().cluster().unwrap().as_ref().clone();
    cluster.spec.labels.insert(label.into(), value.into());
    swarm.update(cluster).await;
}

async fn check(swarm: &Swarm) -> OperationOutcome {
    swarm.finish(&swarm.begin(repository_check::start).await).await
}

/// Returns the part and the number of parts of each check so far.
fn checks(swarm: &Swarm) -> Vec<(u8, u8)> {
    let parts = |kind: &OperationKind| match kind {
        OperationKind::RepositoryCheck { part, parts } => Some((*part, *parts)),
        _ => None,
    };
    swarm.operations().iter().filter_map(|operation| parts(&operation.kind)).collect()
}

fn status(swarm: &Swarm) -> BackupStatus {
    swarm.snapshot().cluster().unwrap().repository_check.clone()
}

fn health(swarm: &Swarm) -> &'static str {
    backup_health::of_volume(&swarm.snapshot(), &swarm.volume("rows"), swarm.now()).as_str()
}

fn damage() -> VolumeFailure {
    VolumeFailure { repository_damaged: true, ..VolumeFailure::permanent("damaged") }
}

// Promise: repository-check
#[tokio::test(start_paused = true)]
async fn scheduled_checks_read_all_parts_in_turn() {
    let swarm = database(&[]).await;
    set_label(&swarm, CHECK_LABEL, "*/5 * * * *").await;
    sleep(5 * MINUTE).await;
    assert!(checks(&swarm).is_empty(), "there is no repository yet");
    swarm.finish(&back_up(&swarm).await).await;
    sleep(36 * MINUTE).await;
    assert_eq!(checks(&swarm), [1, 2, 3, 4, 5, 6, 7, 1].map(|part| (part, 7)));
    assert!(status(&swarm).last_success.is_some());
}

#[tokio::test(start_paused = true)]
async fn failed_part_is_read_again_and_is_no_damage() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let locked = VolumeFailure { repository_locked: true, ..VolumeFailure::transient("locked") };
    swarm.state().failing.insert("check-repository", locked);
    set_label(&swarm, CHECK_LABEL, "2 * * * *").await;
    sleep(2 * MINUTE).await;
    assert_eq!((status(&swarm).last_failure.unwrap().1.as_str(), health(&swarm)), ("locked", "ok"));
    swarm.state().failing.clear();
    sleep(3 * MINUTE).await;
    assert_eq!((checks(&swarm), status(&swarm).last_failure), (vec![(1, 7), (1, 7)], None));
}

// Promise: repository-check
#[tokio::test(start_paused = true)]
async fn only_a_check_of_all_data_ends_the_damage_that_a_check_found() {
    let swarm = keyless_database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.state().failing.insert("check-repository", damage());
    assert_failed(&check(&swarm).await, "damaged");
    for _ in 0..2 {
        assert_eq!(swarm.finish(&back_up(&swarm).await).await, Succeeded);
        assert_eq!(swarm.state().calls.last(), Some(&"verify-and-expire"));
        assert_eq!(health(&swarm), "failed");
    }

    set_label(&swarm, CHECK_LABEL, "10 * * * *").await;
    sleep(20 * MINUTE).await;
    assert_eq!(checks(&swarm), [(1, 1), (1, 1)], "the scheduled check reads all data, and is not retried");
    swarm.state().failing.clear();
    assert_eq!(check(&swarm).await, Succeeded);
    assert_eq!((health(&swarm), status(&swarm).last_failure), ("pending", None));
    swarm.finish(&back_up(&swarm).await).await;
    assert_eq!(health(&swarm), "ok");
}

#[tokio::test(start_paused = true)]
async fn check_runs_alone_and_survives_a_change_of_the_leader() {
    let mut swarm = database(&[]).await;
    swarm.state().delays.insert("check-repository", MINUTE);
    let running = swarm.begin(repository_check::start).await;
    swarm.reach(&running, OperationPhase::Copying).await;
    assert!(swarm.plan(repository_check::start).unwrap_err().to_string().contains("already in progress"));
    let backup = back_up(&swarm).await;
    swarm.change_leader();
    sleep(MINUTE / 2).await;
    assert_eq!(swarm.snapshot().volume_operation(&backup).unwrap().phase, OperationPhase::Queued);
    let state = swarm.snapshot();
    assert_eq!(queue::blocking_check(&state, state.volume_operation(&backup).unwrap()).unwrap().id, running);
    assert_eq!(swarm.finish(&running).await, Succeeded);
    assert_eq!(swarm.finish(&backup).await, Succeeded);
}

#[tokio::test(start_paused = true)]
async fn long_check_is_not_retried() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.state().delays.insert("check-repository", 61 * MINUTE);
    swarm.state().failing.insert("check-repository", VolumeFailure::permanent("out of memory"));
    set_label(&swarm, CHECK_LABEL, "2 8 * * *").await;
    sleep(70 * MINUTE).await;
    assert_eq!((checks(&swarm).len(), status(&swarm).last_failure.is_some()), (1, true));
}

/// Records a pushed image whose digests consist of `digit`, and returns a task spec that uses it.
async fn push(swarm: &Swarm, digit: &str) -> Arc<TaskSpec> {
    let id: Digest = format!("sha256:{}", digit.repeat(64)).parse().unwrap();
    let container = ContainerSpec { image: format!("web:1@{id}"), is_image_pushed: true, ..ContainerSpec::default() };
    let (meta, tags, platform, size, pushed_at) = Default::default();
    let image = Image { manifest: id.clone(), id, meta, tags, platform, other_platforms: Vec::new(), size, pushed_at };
    swarm.commit(Transaction::new(swarm.now()).create(image).clone()).await;
    Arc::new(TaskSpec { runtime: container.into(), ..TaskSpec::default() })
}

async fn deploy(swarm: &Swarm, stack: &str, task: Arc<TaskSpec>, previous: Option<Arc<TaskSpec>>) {
    let mut service = testing::service(stack);
    service.spec.labels.insert(STACK_LABEL.into(), stack.into());
    service.previous_spec = previous.map(|task| model::ServiceSpec { task, ..service.spec.clone() });
    service.spec.task = task;
    swarm.commit(Transaction::new(swarm.now()).create(service).clone()).await;
}

#[tokio::test(start_paused = true)]
async fn deployed_image_causes_one_backup_of_the_state() {
    let swarm = Swarm::start().await;
    let count = || swarm.operations().iter().filter(|o| o.kind == OperationKind::StateBackup).count();
    let mut cluster = swarm.snapshot().cluster().unwrap().as_ref().clone();
    cluster.stack_copies.insert("preview".into(), StackCopy::default());
    swarm.update(cluster).await;
    set_label(&swarm, STATE_SCHEDULE_LABEL, "0 0 1 1 *").await;
    let (current, previous, late) = (push(&swarm, "1").await, push(&swarm, "2").await, push(&swarm, "3").await);
    deploy(&swarm, "preview", push(&swarm, "4").await, None).await;
    sleep(2 * MINUTE).await;
    assert_eq!(count(), 0);

    deploy(&swarm, "shop", current, Some(previous)).await;
    sleep(MINUTE / 6).await;
    assert_eq!((count(), backed_up_images::select(&swarm.snapshot()).len()), (1, 2));
    // This image was pushed before that backup, but is deployed after it.
    deploy(&swarm, "blog", late, None).await;
    sleep(3 * MINUTE).await;
    assert_eq!(count(), 2);

    // A user's backup covers a deployment too.
    deploy(&swarm, "wiki", push(&swarm, "5").await, None).await;
    sleep(MINUTE / 6).await;
    deploy(&swarm, "chat", push(&swarm, "6").await, None).await;
    swarm.finish(&swarm.begin(start_state_backup).await).await;
    sleep(3 * MINUTE).await;
    assert_eq!(count(), 4);
}

// Promise: repository-check
#[tokio::test(start_paused = true)]
async fn check_notices_that_the_last_backup_is_gone() {
    let swarm = keyless_database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let listed = Vec::from_iter(swarm.state().backups.iter().map(|(name, info, _)| (Some(name.clone()), info.clone())));
    let check = |location, listed| repository_check::require_last_backups(&swarm.snapshot(), location, listed);
    assert_eq!((check("/backups", &listed), check("/new", &[])), (Ok(()), Ok(())));
    let failure = check("/backups", &[]).unwrap_err();
    assert!(failure.repository_damaged && failure.message.contains("volume rows"), "{failure:?}");
}
