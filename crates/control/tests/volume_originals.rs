//! Tests that operations neither replace nor delete data that the swarm did not create, and keep a project together.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::why::explain_service;
use features::volume_operations::*;
use model::OperationOutcome::Succeeded;
use model::*;
use tokio::time::sleep;

const ORDERS: u64 = 1_000_000;

fn data(swarm: &Swarm, hostname: &str, volume: &str) -> Option<u64> {
    swarm.state().data.get(&(node(hostname), name(volume))).copied()
}

fn has_original(swarm: &Swarm, hostname: &str) -> bool {
    swarm.volume("rows").copy_on(&node(hostname)).is_some_and(VolumeCopy::is_original)
}

async fn drain(swarm: &Swarm, hostname: &str) {
    swarm.change_node(hostname, |node| node.spec.availability = Availability::Drain).await;
    sleep(3 * MINUTE).await;
}

/// Returns a swarm whose database runs on node `a`, while node `b` has an unrecorded volume of the same name.
async fn beside_real_data() -> Swarm {
    let swarm = database(&[]).await;
    swarm.state().data.insert((node("b"), name("rows")), ORDERS);
    swarm
}

async fn adopted(origin: CopyOrigin) -> Swarm {
    let swarm = database(&[]).await;
    let mut volume = Volume::clone(&swarm.volume("rows"));
    volume.copies[0].origin = origin;
    swarm.update(volume).await;
    swarm
}

async fn remove(swarm: &Swarm, volume: &str, removal: Removal) {
    let id = swarm.begin(|s, id, now| start_remove(s, &name(volume), removal, id, now)).await;
    assert_eq!(swarm.finish(&id).await, Succeeded);
}

fn stale() -> Removal {
    Removal { stale_only: true, force: true, ..Removal::default() }
}

#[tokio::test(start_paused = true)]
async fn moves_and_restores_refuse_a_node_with_unrecorded_data() {
    let (swarm, remedy) = (beside_real_data().await, "`swarmlite volume revert --node b rows`");
    swarm.finish(&back_up(&swarm).await).await;
    assert_failed(&swarm.finish(&move_to(&swarm, "b").await).await, remedy);
    assert_failed(&swarm.finish(&restore(&swarm, Some(node("b"))).await).await, remedy);
    assert!(has_original(&swarm, "b") && data(&swarm, "b", "rows") == Some(ORDERS));

    swarm.state().data.remove(&(node("b"), name("rows")));
    assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
    assert!(!swarm.volume("rows").has_foreign_data());
}

#[tokio::test(start_paused = true)]
async fn revert_switches_to_unrecorded_data() {
    let swarm = beside_real_data().await;
    let revert = async |to: &str| {
        let id = swarm.begin(|s, id, now| start_revert(s, &name("rows"), Some(&node(to)), None, id, now)).await;
        swarm.finish(&id).await
    };
    assert_failed(&revert("c").await, "does not exist on node c");
    assert_eq!(revert("b").await, Succeeded);
    assert!(data(&swarm, "b", "rows") > Some(ORDERS) && data(&swarm, "a", "rows").is_some());
    assert!(swarm.volume("rows").copy_on(&node("b")).unwrap().is_foreign());
}

#[tokio::test(start_paused = true)]
async fn drain_takes_another_node_or_keeps_the_task_running() {
    for (state, expected) in [(NodeState::Ready, "c"), (NodeState::Down, "a")] {
        let swarm = beside_real_data().await;
        swarm.set_state("c", state).await;
        drain(&swarm, "a").await;
        swarm.assert_intact("db", "rows", &node(expected));
        assert_eq!(data(&swarm, "b", "rows"), Some(ORDERS));
    }
}

#[tokio::test(start_paused = true)]
async fn original_survives_a_move_back_and_is_deleted_only_by_name() {
    let swarm = adopted(CopyOrigin::Volume).await;
    assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
    let why = explain_service(&swarm.snapshot(), &swarm.service("db"), swarm.now()).lines.join("\n");
    assert!(why.contains("did not create") && !why.contains("stale"), "{why}");
    let original = data(&swarm, "a", "rows");

    assert_eq!(swarm.finish(&move_to(&swarm, "a").await).await, Succeeded);
    remove(&swarm, "rows", stale()).await;
    let copy = swarm.volume("rows").replaced[0].name.to_string();
    assert_eq!((data(&swarm, "a", &copy), data(&swarm, "b", "rows")), (original, None));

    remove(&swarm, &copy, Removal { includes_foreign: true, ..Removal::default() }).await;
    assert_eq!(data(&swarm, "a", &copy), None);
    swarm.assert_intact("db", "rows", &node("a"));
}

#[tokio::test(start_paused = true)]
async fn restore_and_return_keep_the_adopted_data() {
    for origin in [CopyOrigin::Volume, CopyOrigin::Directory("/srv/rows".into())] {
        let restored = adopted(origin.clone()).await;
        restored.finish(&back_up(&restored).await).await;
        assert_eq!(restored.finish(&restore(&restored, None).await).await, Succeeded);

        let returned = adopted(origin.clone()).await;
        returned.state().crashing.push(node("b"));
        move_to(&returned, "b").await;
        sleep(3 * MINUTE).await;
        returned.assert_intact("db", "rows", &node("a"));

        for volume in [restored.volume("rows"), returned.volume("rows")] {
            assert_eq!(volume.replaced[0].origin, origin);
            assert_eq!(volume.copy_on(&node("a")).unwrap().is_foreign(), origin == CopyOrigin::Volume);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn volume_of_compose_that_was_recorded_as_stale_is_kept() {
    let swarm = database(&[]).await;
    swarm.finish(&move_to(&swarm, "b").await).await;
    let labels = [(ComposeMember::PROJECT_LABEL.to_owned(), "shop".to_owned())].into();
    swarm.state().sizes.insert((node("a"), name("rows")), VolumeUsage { labels, ..VolumeUsage::default() });
    remove(&swarm, "rows", stale()).await;
    assert!(has_original(&swarm, "a") && data(&swarm, "a", "rows").is_some());
}

#[tokio::test(start_paused = true)]
async fn drain_takes_a_project_to_one_node_that_suits_all_its_volumes() {
    for (occupied, expected) in [("b", "c"), ("c", "b")] {
        let (swarm, services) = (Swarm::start().await, [("shop_db", "rows"), ("shop_web", "uploads")]);
        for other in ["b", "c"] {
            swarm.change_node(other, |node| node.spec.availability = Availability::Pause).await;
        }
        for (service, volume) in services {
            swarm.create(service, &[volume], &[(STACK_LABEL, "shop")]).await;
            let mut service = swarm.service(service);
            service.progress.data.is_compose = true;
            swarm.update(service).await;
        }
        for other in ["b", "c"] {
            swarm.change_node(other, |node| node.spec.availability = Availability::Active).await;
        }
        swarm.state().data.insert((node(occupied), name("uploads")), ORDERS);
        drain(&swarm, "a").await;
        for (service, volume) in services {
            swarm.assert_intact(service, volume, &node(expected));
        }
    }
}
