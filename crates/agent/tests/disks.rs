//! Tests image cleanup and the report of a nearly full disk. They run in virtual time.

use crate::common::{Fixture, task};
use model::TaskState;
use rpc::proto::dispatcher::CheckImagesResponse;
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;

fn set_policy(fixture: &Fixture, grace_period_ms: u64, needed: &[&str]) {
    let needed = needed.iter().map(|key| (*key).to_owned()).collect();
    fixture.manager().state.lock().images = Some(CheckImagesResponse { grace_period_ms, needed, unknown: Vec::new() });
}

/// Runs one task for each image, and then deletes every task except the first.
async fn run_and_delete(fixture: &Fixture, images: &[&str]) {
    fixture.manager().assign(1, (1..).zip(images).map(|(n, image)| task(n, image)).collect());
    for (n, _) in (1..).zip(images) {
        fixture.until_state(n, TaskState::Running).await;
    }
    fixture.manager().assign(1, vec![task(1, images[0])]);
    fixture.until("the containers are removed", |f| f.engine.containers().len() == 1).await;
}

async fn images_after(fixture: &Fixture, seconds: u64) -> Vec<String> {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    fixture.engine.image_references()
}

#[tokio::test(start_paused = true)]
async fn only_unused_images_of_the_swarm_are_removed() {
    let mut fixture = Fixture::started(1).await;
    fixture.engine.tag_image("local:1", "local:1");
    run_and_delete(&fixture, &["web:3", "web:2", "old:1", "local:1", "tagged:1"]).await;
    fixture.engine.tag_image("tagged:1", "mine:1");
    fixture.stop().await;
    set_policy(&fixture, MINUTE_MS, &["web:2"]);
    fixture.start().await;
    assert_eq!(images_after(&fixture, 50).await.len(), 6, "the grace period is not over");
    assert_eq!(images_after(&fixture, 50).await, ["local:1", "mine:1", "tagged:1", "web:2", "web:3"]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_removed_unless_a_manager_allows_it() {
    for case in ["the call fails", "policy is off", "no manager", "shared engine"] {
        let mut fixture = Fixture::new(1);
        if case == "shared engine" {
            fixture.config.hostname = Some("dev".into());
            fixture.config.data_path = Some(([127, 0, 0, 1], 1).into());
        }
        if case != "the call fails" {
            set_policy(&fixture, if case == "policy is off" { 0 } else { MINUTE_MS }, &[]);
        }
        fixture.engine.set_disk_free_bytes(0);
        fixture.start().await;
        run_and_delete(&fixture, &["web:2", "old:1"]).await;
        assert_eq!(images_after(&fixture, 20).await.len(), 2, "{case}");
        fixture.manager().set_alive(case != "no manager");
        assert_eq!(images_after(&fixture, 100).await.len(), 2, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn disk_pressure_removes_only_as_many_images_as_necessary() {
    let fixture = Fixture::started(1).await;
    set_policy(&fixture, 60 * MINUTE_MS, &[]);
    run_and_delete(&fixture, &["web:3", "old:2", "old:1"]).await;
    assert_eq!(images_after(&fixture, 90).await.len(), 3);
    // Disk pressure begins when less than 15% of the 100 GiB disk is free. Go one byte below that threshold, so that
    // removing one image is enough.
    fixture.engine.set_disk_free_bytes((15 << 30) - 1);
    assert_eq!(images_after(&fixture, 30).await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn replaced_version_is_removed_without_a_grace_period() {
    let fixture = Fixture::started(1).await;
    set_policy(&fixture, 60 * MINUTE_MS, &["web:2"]);
    run_and_delete(&fixture, &["web:3", "web:2", "web:1", "old:1"]).await;
    assert_eq!(images_after(&fixture, 20).await, ["old:1", "web:2", "web:3"]);
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_reported_once() {
    let fixture = Fixture::started(1).await;
    fixture.until("the node is described", |f| !f.manager().state.lock().descriptions.is_empty()).await;
    for free_gib in [4, 6, 3, 7, 8, 6] {
        fixture.engine.set_disk_free_bytes(free_gib << 30);
        tokio::time::sleep(Duration::from_secs(25)).await;
    }
    let reports: Vec<bool> = fixture.manager().state.lock().descriptions.iter().map(|d| d.is_disk_full).collect();
    assert_eq!(reports, [false, true, false]);
}
