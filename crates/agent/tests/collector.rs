//! Tests that a node keeps the data of deleted volumes, when it frees it, and how it marks volumes. They use the embedded
//! engine and virtual time.

use crate::common::Fixture;
use crate::volume_calls::{call, finish, name, start};
use engine::Retirement as _;
use model::{RemovalFacts, RetiredVolume, Timestamp, VolumeRequest, VolumeResponse};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

async fn delete(node: &Fixture, volume: &str, writes: &[&str], facts: RemovalFacts) {
    node.engine.put_volume(volume, writes);
    call(node, VolumeRequest::Remove { volume: name(volume), facts }).await.unwrap();
    assert_eq!(node.engine.volume_content(volume), None);
}

async fn retired(node: &Fixture) -> Vec<RetiredVolume> {
    let Ok(VolumeResponse::Retired(all)) = call(node, VolumeRequest::ListRetired).await else { panic!("no list") };
    all
}

async fn volumes(node: &Fixture) -> Vec<String> {
    let all = node.engine.retired().await.unwrap();
    BTreeSet::from_iter(all.iter().map(|entry| entry.volume.to_string())).into_iter().collect()
}

// Promise: data-retired
#[tokio::test(start_paused = true)]
async fn deleted_data_comes_back_unless_it_was_empty_or_a_drills() {
    let node = Fixture::started(1).await;
    delete(&node, "empty", &[], RemovalFacts::default()).await;
    delete(&node, "drill", &["copy"], RemovalFacts { is_scratch: true, ..RemovalFacts::default() }).await;
    delete(&node, "rows", &["order"], RemovalFacts::default()).await;
    assert_eq!(volumes(&node).await, ["rows"]);
    let entry = retired(&node).await.remove(0);
    let request = VolumeRequest::Undelete { id: entry.id.clone(), volume: name("rows"), copy: entry.name() };
    call(&node, request.clone()).await.unwrap();
    assert!(call(&node, request).await.is_err());
    assert_eq!(node.engine.volume_content(entry.name().as_str()).unwrap(), ["order"]);
    assert!(volumes(&node).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn data_is_freed_after_seven_days_or_when_the_disk_is_low() {
    let node = Fixture::started(1).await;
    delete(&node, "old", &["order"], RemovalFacts::default()).await;
    let old = retired(&node).await.remove(0);
    node.engine.put_volume("new", &["order"]);
    let retired_at = old.retired_at.plus(Duration::from_hours(1));
    let new = RetiredVolume { id: "00000000".into(), volume: name("new"), retired_at, ..old };
    node.engine.retire(&new.volume, &new).await.unwrap();
    tokio::time::advance(RetiredVolume::LIFETIME - Duration::from_mins(5)).await;
    sleep(Duration::from_mins(1)).await;
    assert_eq!(volumes(&node).await, ["new", "old"]);
    sleep(Duration::from_mins(11)).await;
    assert_eq!(volumes(&node).await, ["new"]);

    // Freeing a volume does not help another disk.
    node.engine.set_disk_free_bytes(1 << 20);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(volumes(&node).await, ["new"]);
    node.engine.set_free_bytes(1 << 20);
    sleep(Duration::from_secs(30)).await;
    assert!(volumes(&node).await.is_empty());
}

// Promise: data-marks
#[tokio::test(start_paused = true)]
async fn concurrent_requests_never_lower_a_mark() {
    let node = Fixture::started(1).await;
    node.engine.put_volume("rows", &["order"]);
    let mark = async |expected, next| {
        let request =
            VolumeRequest::Mark { volume: name("rows"), expected: Timestamp(expected), next: Timestamp(next) };
        finish(start(&node, None, request).await).await
    };
    let raised = futures::future::join_all((1..=9).rev().map(|next| mark(0, next))).await;
    assert!(raised.iter().all(Result::is_ok), "{raised:?}");
    mark(9, 9).await.unwrap();
    assert!(mark(10, 10).await.is_err());
}
