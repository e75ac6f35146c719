//! Tests of the backups and restores of whole stacks, with a new leader at each of their moments.

use crate::volume_operations::MINUTE;
use crate::volume_operations_swarm::{Swarm, name, node};
use features::volume_operations::stack_backup::BackupPlan;
use features::volume_operations::stack_restore::{self, Backups, StackRestore};
use features::volume_operations::{Batch, cancel};
use model::OperationOutcome::Succeeded;
use model::*;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use swarmlite_control::change::stop;
use swarmlite_control::volume_moves::OperationError;
use tokio::time::sleep;

/// Each service with its volume.
const STACK: [(&str, &str); 3] = [("shop_db", "rows"), ("shop_web", "uploads"), ("shop_search", "index")];
/// The data of a backup has at least this number, and the data that a restore replaces never has.
const RESTORED: u64 = 1_000_000;
const STEP: Duration = Duration::from_millis(100);

fn new_id() -> VolumeOperationId {
    // The first eight characters name the staging volumes.
    static NEXT: AtomicU64 = AtomicU64::new(10_000_000);
    format!("{:x<25}", NEXT.fetch_add(1, Ordering::Relaxed)).parse().unwrap()
}

/// Starts a stack whose first two services are on node `a`, and whose third is on `third`.
async fn shop(third: &str) -> Swarm {
    let swarm = Swarm::start().await;
    for ((service, volume), home) in STACK.into_iter().zip(["a", "a", third]) {
        let allow = async |availability: Availability| {
            for other in ["a", "b", "c"].into_iter().filter(|other| *other != home) {
                swarm.change_node(other, |node| node.spec.availability = availability).await;
            }
        };
        allow(Availability::Pause).await;
        assert_eq!(
            swarm.create(service, &[volume], &[(STACK_LABEL, "shop"), ("swarmlite.backup.keep", "last=1")]).await,
            node(home)
        );
        allow(Availability::Active).await;
    }
    swarm
}

async fn begin(swarm: &Swarm, batch: Result<Batch, OperationError>) -> Vec<VolumeOperationId> {
    let batch = batch.unwrap();
    swarm.commit(batch.transaction).await;
    batch.operations.into_iter().map(|operation| operation.id).collect()
}

async fn begin_backup(swarm: &Swarm) -> Vec<VolumeOperationId> {
    let (snapshot, now) = (swarm.snapshot(), swarm.now());
    begin(swarm, BackupPlan::new(&snapshot, Some("shop"), &new_id, now).unwrap().start(&snapshot, now)).await
}

fn choose(swarm: &Swarm, at: Option<Timestamp>) -> Backups {
    let (snapshot, mut points) = (swarm.snapshot(), swarm.state().points());
    points.sort_by_key(|point| point.info.time);
    let names = stack_restore::restorable_names(&snapshot, "shop").unwrap();
    stack_restore::choose_point(&snapshot, "shop", &names, &points, at, swarm.now()).unwrap().1
}

async fn backed_up_shop(third: &str) -> Swarm {
    let swarm = shop(third).await;
    assert!(watch(&swarm, &begin_backup(&swarm).await, u32::MAX).await);
    swarm.state().backups.iter_mut().for_each(|backup| backup.2 = RESTORED);
    swarm
}

/// Starts a restore, or an undo. `image` is that of a rollback.
async fn begin_restore(swarm: &Swarm, is_undo: bool, image: Option<&str>) -> Vec<VolumeOperationId> {
    let (snapshot, rollback) = (&swarm.snapshot(), image.map(str::to_owned));
    let restore = StackRestore { snapshot, stack: "shop", node: None, rollback, new_id: &new_id, now: swarm.now() };
    begin(swarm, if is_undo { restore.undo() } else { restore.start(&choose(swarm, None)) }).await
}

/// Returns for each volume whether it has the data of the backup.
fn restored(swarm: &Swarm) -> BTreeSet<bool> {
    let is_restored = |(service, volume): (&str, &str)| {
        let node = swarm.volume(volume).copy_of(&service.parse().unwrap()).unwrap().node.clone();
        swarm.state().data[&(node, name(volume))] >= RESTORED
    };
    STACK.into_iter().map(is_restored).collect()
}

/// Returns the images of the tasks that run on nodes that are up.
fn running(swarm: &Swarm) -> Vec<String> {
    let snapshot = swarm.snapshot();
    let is_up = |task: &Task| task.node_id.iter().any(|id| snapshot.node(id).unwrap().status.state == NodeState::Ready);
    let tasks = snapshot.tasks().filter(|task| task.status.state == TaskState::Running && is_up(task));
    tasks.map(|task| task.spec.container().unwrap().image.clone()).collect()
}

/// Lets at most `steps` pass, and returns true once the operations have finished. No task may run on data of two times,
/// and the image `old` must not run on any data but the backup's.
async fn watch(swarm: &Swarm, ids: &[VolumeOperationId], steps: u32) -> bool {
    for step in 0..steps {
        let (images, data) = (running(swarm), restored(swarm));
        assert!(images.is_empty() || data.len() == 1, "{images:?} run on mixed data");
        assert!(!images.contains(&"old".to_owned()) || data == [true].into());
        let snapshot = swarm.snapshot();
        if ids.iter().all(|id| snapshot.volume_operation(id).unwrap().phase == OperationPhase::Finished) {
            sleep(MINUTE / 4).await;
            return true;
        }
        assert!(step < 36_000, "{:#?}", swarm.operations());
        sleep(STEP).await;
    }
    false
}

fn has_succeeded(swarm: &Swarm, ids: &[VolumeOperationId]) -> bool {
    ids.iter().all(|id| swarm.snapshot().volume_operation(id).unwrap().outcome == Some(Succeeded))
}

#[track_caller]
fn assert_runs(swarm: &Swarm, image: &str, is_restored: bool) {
    assert_eq!(
        (running(swarm), restored(swarm)),
        (vec![image.to_owned(); 3], [is_restored].into()),
        "{:#?}",
        swarm.operations()
    );
}

#[tokio::test(start_paused = true)]
async fn backup_is_one_complete_point_whenever_the_leader_changes() {
    for moment in (0..).step_by(2) {
        let mut swarm = shop("a").await;
        let ids = begin_backup(&swarm).await;
        let has_ended = watch(&swarm, &ids, moment).await;
        swarm.change_leader();
        watch(&swarm, &ids, u32::MAX).await;
        let points = swarm.state().points();
        assert!(has_succeeded(&swarm, &ids) && !points.is_empty(), "{moment}");
        assert!(points.iter().all(|point| point.is_complete() && point.volumes.len() == 3), "{points:?}");
        assert_runs(&swarm, "db", false);
        if has_ended {
            return assert!(moment > 4);
        }
    }
}

// Promise: backup-points
#[tokio::test(start_paused = true)]
async fn restore_rollback_and_undo_end_whenever_the_leader_changes() {
    for (image, before) in [(None, None), (Some("old"), Some("db"))] {
        for moment in (0..).step_by(2) {
            let mut swarm = backed_up_shop("b").await;
            let mut has_ended = true;
            for (is_undo, image) in [(false, image), (true, before)] {
                let ids = begin_restore(&swarm, is_undo, image).await;
                has_ended &= watch(&swarm, &ids, moment).await;
                swarm.change_leader();
                watch(&swarm, &ids, u32::MAX).await;
                assert_runs(&swarm, image.unwrap_or("db"), !is_undo);
            }
            assert!(STACK.iter().all(|(_, volume)| swarm.state().writes[&name(volume)] < RESTORED));
            if has_ended {
                assert!(moment > 10);
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_restore_leaves_the_stack_wholly_old_or_wholly_new() {
    let mut results = BTreeSet::new();
    for moment in (0..).step_by(2) {
        let swarm = backed_up_shop("b").await;
        let ids = begin_restore(&swarm, false, Some("old")).await;
        if watch(&swarm, &ids, moment).await {
            break;
        }
        if let Ok(transaction) = cancel(&swarm.snapshot(), &ids[1], swarm.now()) {
            swarm.commit(transaction).await;
        }
        watch(&swarm, &ids, u32::MAX).await;
        let is_new = has_succeeded(&swarm, &ids);
        assert_runs(&swarm, if is_new { "old" } else { "db" }, is_new);
        results.insert(is_new);
    }
    assert_eq!(results.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn failed_download_stops_nothing() {
    let swarm = backed_up_shop("b").await;
    let tasks = swarm.snapshot().tasks().count();
    swarm.state().failing.insert("restore", VolumeFailure::permanent("damaged"));
    watch(&swarm, &begin_restore(&swarm, false, None).await, u32::MAX).await;
    assert_runs(&swarm, "db", false);
    assert_eq!(swarm.snapshot().tasks().count(), tasks);
}

/// Lets the first volume of an operation change, and cancels the operation after the others have failed.
async fn interrupt_switch(swarm: &Swarm, is_undo: bool) {
    let ids = begin_restore(swarm, is_undo, None).await;
    while restored(swarm).len() == 1 {
        sleep(STEP).await;
    }
    swarm.state().failing.insert("activate", VolumeFailure::permanent("the disk is read-only"));
    assert!(!watch(swarm, &ids, 1200).await);
    swarm.commit(cancel(&swarm.snapshot(), &ids[0], swarm.now()).unwrap()).await;
    watch(swarm, &ids, u32::MAX).await;
    swarm.state().failing.clear();
    assert_eq!((running(swarm).len(), restored(swarm).len()), (0, 2));
    assert!(stop::start_obstacle(&swarm.snapshot(), &swarm.service("shop_db")).is_some());
}

#[tokio::test(start_paused = true)]
async fn undo_returns_to_the_data_from_before_the_first_attempt_even_if_it_needs_two() {
    let swarm = backed_up_shop("a").await;
    interrupt_switch(&swarm, false).await;
    watch(&swarm, &begin_restore(&swarm, false, None).await, u32::MAX).await;
    assert_runs(&swarm, "db", true);
    interrupt_switch(&swarm, true).await;
    watch(&swarm, &begin_restore(&swarm, true, None).await, u32::MAX).await;
    assert_runs(&swarm, "db", false);
}

#[tokio::test(start_paused = true)]
async fn stopped_stack_cannot_start_on_half_a_restore_and_stays_stopped_after_a_whole_one() {
    let swarm = backed_up_shop("a").await;
    let snapshot = swarm.snapshot();
    swarm
        .commit(stop::stop(&Vec::from_iter(stop::services_of(&snapshot, "shop")), None, None, swarm.now()).unwrap())
        .await;
    sleep(MINUTE).await;
    interrupt_switch(&swarm, false).await;
    watch(&swarm, &begin_restore(&swarm, false, None).await, u32::MAX).await;
    assert_eq!((running(&swarm).len(), restored(&swarm)), (0, [true].into()));
    assert_eq!(stop::start_obstacle(&swarm.snapshot(), &swarm.service("shop_db")), None);
}

#[tokio::test(start_paused = true)]
async fn stack_of_a_lost_node_is_restored_on_one_node() {
    let swarm = backed_up_shop("a").await;
    swarm.set_state("a", NodeState::Down).await;
    sleep(MINUTE).await;
    watch(&swarm, &begin_restore(&swarm, false, None).await, u32::MAX).await;
    assert_runs(&swarm, "db", true);
    assert_eq!(BTreeSet::from_iter(STACK.map(|(service, _)| swarm.running_on(service))).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn time_of_a_point_selects_the_other_nodes_point_of_the_same_run() {
    let swarm = backed_up_shop("b").await;
    sleep(60 * MINUTE).await;
    watch(&swarm, &begin_backup(&swarm).await, u32::MAX).await;
    let time = swarm.state().backups.iter().rfind(|backup| backup.0 == name("rows")).unwrap().1.time;
    for (volume, backup, _) in &mut swarm.state().backups {
        backup.time = backup.time.plus(if *volume == name("index") { MINUTE / 6 } else { Duration::ZERO });
    }
    let chosen = choose(&swarm, Some(time));
    assert!(chosen.len() == 3 && chosen.values().all(|backup| time.since(backup.time) < MINUTE), "{chosen:?}");
}

#[tokio::test(start_paused = true)]
async fn incomplete_point_never_expires_a_complete_one() {
    let swarm = backed_up_shop("a").await;
    let (complete, operation) = (swarm.state().points().remove(0), swarm.operations().remove(0));
    let later = |id: &str, minutes: u32, missing: &[&str]| BackupPoint {
        info: BackupInfo { id: id.into(), time: complete.info.time.plus(minutes * MINUTE), ..complete.info.clone() },
        label: PointLabel {
            missing: missing.iter().map(|data| (*data).to_owned()).collect(),
            ..complete.label.clone()
        },
        ..complete.clone()
    };
    let expired = |points: &[BackupPoint]| {
        let retention = BackupRetention { last: 1, ..BackupRetention::default() };
        features::volume_operations::expiry::expired(&swarm.snapshot(), &operation, points, retention)
    };
    let mut points =
        vec![later("whole", 1, &[]), later("first", 2, &["volume media"]), later("second", 3, &["volume media"])];
    assert_eq!(expired(&points), ["first"]);
    points.push(later("next", 4, &[]));
    assert_eq!(expired(&points), ["whole", "first", "second"]);
    // Backups of single volumes are never complete, but one with an outdated dump does not displace them either.
    let single = BackupPoint { label: PointLabel::default(), ..later("single", 1, &[]) };
    assert!(expired(&[single, later("outdated", 2, &["volume rows"])]).is_empty());
}
