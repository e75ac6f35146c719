//! Tests of `/swarmlite/backup` and `/swarmlite/gossip`.

use crate::support::{World, manager};
use serde_json::json;
use store::StoreClient as _;
use swarmlite_api::SwarmError;

// Promise: backup-made
#[tokio::test]
async fn backup_is_encrypted_with_the_request_key() {
    let world = manager().await;
    let key = seal::Key::from_bytes([7; 32]);
    let sent = json!({ "Key": key.to_text(seal::KeyFormat::Backup) });
    let response = world.post("/swarmlite/backup", &sent).await.ok(200);
    assert_eq!(response.headers["content-type"], "application/octet-stream");
    assert_eq!(&key.open(b"backup", response.body).unwrap()[..], b"the state");

    *world.swarm.outcome.lock() = Err(SwarmError::Unavailable("there is no leader".into()));
    world.post("/swarmlite/backup", &sent).await.is(503, "there is no leader");
}

// Promise: backup-made
#[tokio::test]
async fn invalid_backup_key_is_rejected_and_not_echoed() {
    let world = manager().await;
    for none in [json!({}), json!({"Key": ""}), json!({"Key": null})] {
        let rejected = world.post("/swarmlite/backup", &none).await.ok(400);
        assert!(rejected.message().contains("missing backup key"), "{}", rejected.message());
    }
    for bad in ["SWMKEY-1-AAAA", "SWMBAK-1-half-a-secret"] {
        let rejected = world.post("/swarmlite/backup", &json!({ "Key": bad })).await.ok(400);
        assert!(rejected.message().starts_with("invalid key string"), "{}", rejected.message());
        assert!(!rejected.message().contains("half-a-secret") && !rejected.message().contains("AAAA"));
    }
}

// Promise: gossip-sealed
#[tokio::test]
async fn gossip_status_shows_key_ids_and_counters() {
    let world = manager().await;
    let shown = world.get("/swarmlite/gossip").await.ok(200).json();
    assert_eq!((&shown["Keys"], &shown["Counters"]["Forged"]), (&json!([2, 1]), &json!(3)));
    let outside = World::new(None).get("/swarmlite/gossip").await.ok(503);
    assert!(!outside.message().is_empty());
}

// Promise: gossip-keys
#[tokio::test]
async fn gossip_rotation_request_is_idempotent() {
    let world = manager().await;
    let rotation = || world.store.local().cluster().map(|c| (c.security.gossip_rotation.asked, c.meta.version));
    assert_eq!(world.post("/swarmlite/gossip/rotate", &json!({})).await.ok(200).json(), json!({ "Replaces": 1 }));
    let (first, version) = rotation().unwrap();
    assert!(first);
    world.call("POST", "/swarmlite/gossip/rotate", None).await.ok(200);
    assert_eq!(rotation(), Some((true, version)), "a rotation is already pending");
}
