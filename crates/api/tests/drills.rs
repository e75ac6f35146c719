//! Tests of the API for restore drills.

use crate::support::World;
use crate::volume_operations::{set_repository, swarm};
use control::InjectedBugs;
use model::{DrillFailure, DrillStatus, LastLines, Volume, testing};
use serde_json::json;
use store::{StoreClient as _, Transaction};

const PATH: &str = "/swarmlite/volumes/rows/verify";

/// Commits the next step of the drills, as the leader would.
async fn lead(world: &World) {
    let state = world.store.local();
    let now = state.volumes().next().expect("a volume").meta.updated_at;
    let step = features::drills::next_step(&state, || testing::id(77), now, InjectedBugs::default()).expect("a step");
    world.store.propose(step.transaction).await.expect("a commit");
}

#[tokio::test]
async fn requested_drill_is_reported_until_it_has_a_result() {
    let world = swarm().await;
    let refused = world.post(PATH, &json!({})).await;
    assert!(refused.status == 400 && refused.message().contains("repository"), "{}", refused.message());
    set_repository(&world).await;
    assert_eq!(world.post("/swarmlite/volumes/missing/verify", &json!({})).await.status, 404);
    assert!(world.get("/swarmlite/volumes/rows").await.ok(200).json()["Drill"].is_null());

    let queued = world.post(PATH, &json!({})).await.ok(202).json();
    assert_eq!(queued, json!({"Health": "pending", "State": "queued", "NextAt": null, "Last": null}));
    lead(&world).await;
    assert_eq!(world.get(PATH).await.ok(200).json()["State"], "restoring");

    let state = world.store.local();
    let service = state.services().find(|service| features::drills::is_drill(&state, service)).expect("a drill");
    let removal = control::change::service::remove(&service.id, service.meta.updated_at);
    world.store.propose(removal).await.expect("a commit");
    lead(&world).await;
    let drill = world.get("/swarmlite/volumes/rows").await.ok(200).json()["Drill"].take();
    assert!(drill["Health"] == "failed" && drill["State"].is_null() && drill["Error"].is_string(), "{drill}");
}

#[tokio::test]
async fn output_of_a_failed_drill_is_not_part_of_the_volume() {
    let world = swarm().await;
    let volume = Volume::clone(world.store.local().volumes().next().expect("a volume"));
    let failure = DrillFailure { last_lines: LastLines::new("marker7c1e"), ..DrillFailure::default() };
    let drill = DrillStatus { last_failure: Some(failure), ..DrillStatus::default() };
    let mut transaction = Transaction::new(volume.meta.updated_at);
    transaction.update(Volume { drill, ..volume });
    world.store.propose(transaction).await.expect("a commit");
    assert_eq!(world.get(PATH).await.ok(200).json()["Logs"], json!(["marker7c1e"]));
    for path in ["/swarmlite/volumes", "/swarmlite/volumes/rows"] {
        assert!(!world.get(path).await.ok(200).json().to_string().contains("marker7c1e"), "{path}");
    }
}
