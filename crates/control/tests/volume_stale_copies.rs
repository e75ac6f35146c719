//! Tests that a stale copy is neither deleted while it is the only data, nor used unless the user chooses it.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::dry_run;
use diagnostics::why::explain_service;
use features::volume_operations::*;
use model::OperationOutcome::Succeeded;
use model::*;
use std::sync::Arc;
use store::{Snapshot, Transaction};
use swarmlite_control::volume_moves::OperationError;
use tokio::time::sleep;

/// Returns a swarm whose volume has moved from node `a` to node `b`. The stale copy holds the number 1000.
async fn moved(labels: &[(&str, &str)]) -> Swarm {
    let swarm = database(labels).await;
    assert_eq!(swarm.finish(&move_to(&swarm, "b").await).await, Succeeded);
    swarm.state().data.insert((node("a"), name("rows")), 1000);
    swarm
}

fn remove(removal: Removal) -> impl FnOnce(&Snapshot, VolumeOperationId, Timestamp) -> Result<Started, OperationError> {
    move |s, id, now| start_remove(s, &name("rows"), removal, id, now)
}

fn stale(force: bool) -> Removal {
    Removal { stale_only: true, force, ..Removal::default() }
}

fn data(swarm: &Swarm, hostname: &str, volume: &VolumeName) -> Option<u64> {
    swarm.state().data.get(&(node(hostname), volume.clone())).copied()
}

async fn delete(swarm: &Swarm, id: impl Into<store::ObjectId>) {
    let id = id.into();
    let version = swarm.snapshot().get(&id).unwrap().meta().version;
    let mut transaction = Transaction::new(swarm.now());
    transaction.remove(id, version);
    swarm.commit(transaction).await;
    sleep(MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn last_copy_is_deleted_only_by_force() {
    for is_removed in [false, true] {
        let swarm = moved(&[]).await;
        swarm.set_state("b", NodeState::Down).await;
        if is_removed {
            delete(&swarm, &node("b")).await;
        }
        sleep(MINUTE).await;
        let why = explain_service(&swarm.snapshot(), &swarm.service("db"), swarm.now()).lines.join("\n");
        assert!(why.contains("volume revert --node a rows") && !why.contains("volume rm"), "{why}");
        for removal in [stale(false), Removal { node: Some(node("a")), ..Removal::default() }] {
            let error = swarm.plan(remove(removal)).unwrap_err().to_string();
            assert!(error.contains("may be its only remaining data"), "{error}");
        }
        assert_eq!(swarm.finish(&swarm.begin(remove(stale(true))).await).await, Succeeded);
        assert_eq!(data(&swarm, "a", &name("rows")), None);
    }
}

#[tokio::test(start_paused = true)]
async fn stale_copy_is_kept_if_the_current_one_is_empty_or_missing() {
    let swarm = moved(&[]).await;
    delete(&swarm, &swarm.service("db").id).await;
    swarm.state().sizes.insert((node("a"), name("rows")), VolumeUsage { bytes: 1, ..VolumeUsage::default() });
    assert_failed(&swarm.finish(&swarm.begin(remove(stale(false))).await).await, "rows is empty");
    swarm.state().data.remove(&(node("b"), name("rows")));
    assert_failed(&swarm.finish(&swarm.begin(remove(stale(false))).await).await, "rows is missing");
    assert_eq!(data(&swarm, "a", &name("rows")), Some(1000));
}

#[tokio::test(start_paused = true)]
async fn revert_continues_from_a_stale_copy_and_keeps_the_current_one() {
    for state in [NodeState::Ready, NodeState::Down] {
        let swarm = moved(&[]).await;
        swarm.set_state("b", state).await;
        let id = swarm.begin(|s, id, now| start_revert(s, &name("rows"), None, None, id, now)).await;
        assert_eq!(swarm.finish(&id).await, Succeeded);
        swarm.set_state("b", NodeState::Ready).await;
        sleep(MINUTE).await;
        assert_eq!(swarm.running_on("db"), Some(node("a")));
        assert!(data(&swarm, "a", &name("rows")) > Some(1000) && data(&swarm, "b", &name("rows")).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn revert_exchanges_a_renamed_copy_and_never_discards_it() {
    let swarm = moved(&[]).await;
    swarm.finish(&move_to(&swarm, "a").await).await;
    let copy = swarm.volume("rows").replaced[0].name.clone();
    let revert = async || {
        let id = swarm.begin(|s, id, now| start_revert(s, &name("rows"), None, Some(&copy), id, now)).await;
        swarm.finish(&id).await
    };
    swarm.state().failing.insert("activate", VolumeFailure::permanent("disk error"));
    assert_failed(&revert().await, "disk error");
    assert_eq!(data(&swarm, "a", &copy), Some(1000));
    swarm.state().failing.clear();
    assert_eq!(revert().await, Succeeded);
    assert!(data(&swarm, "a", &name("rows")) > Some(1000) && data(&swarm, "a", &copy).unwrap() < 1000);
    assert_eq!(swarm.volume("rows").replaced.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn revert_uses_the_only_stale_copy_or_lists_them() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.finish(&restore(&swarm, None).await).await;
    let revert = |s: &Snapshot, id, now| start_revert(s, &name("rows"), None, None, id, now);
    assert_eq!(swarm.finish(&swarm.begin(revert).await).await, Succeeded);

    swarm.finish(&move_to(&swarm, "b").await).await;
    let error = swarm.plan(revert).err().unwrap().to_string();
    assert!(error.contains("select one with --node a --copy rows, or --node a --copy rows."), "{error}");
}

#[tokio::test(start_paused = true)]
async fn start_empty_sets_a_stale_copy_aside() {
    for is_drained in [false, true] {
        let swarm = moved(&[(OnNodeLoss::LABEL, "start-empty")]).await;
        swarm.set_state("c", NodeState::Down).await;
        if is_drained {
            let mut drained = Node::clone(swarm.snapshot().node(&node("b")).unwrap());
            drained.spec.availability = Availability::Drain;
            let drain = store::Transaction::new(swarm.now()).update(drained).clone();
            let plan = dry_run::simulate(&swarm.snapshot(), &[drain], swarm.now(), &Default::default()).unwrap();
            assert_eq!(plan.outcome, dry_run::DryRunOutcome::Settled, "{plan:#?}");
            swarm.change_node("b", |node| node.spec.availability = Availability::Drain).await;
        } else {
            swarm.set_state("b", NodeState::Down).await;
        }
        sleep(MINUTE / 2).await;
        assert_eq!(swarm.running_on("db"), Some(node("a")));
        assert!(data(&swarm, "a", &name("rows")).unwrap() < 1000);
        assert_eq!(data(&swarm, "a", &swarm.volume("rows").replaced[0].name), Some(1000));
    }
}

#[tokio::test(start_paused = true)]
async fn constraint_does_not_start_a_task_on_a_stale_copy() {
    for policy in ["wait", "start-empty"] {
        let swarm = moved(&[(OnNodeLoss::LABEL, policy)]).await;
        let mut service = swarm.service("db");
        let constraints = vec!["node.hostname==a".parse().unwrap()];
        Arc::make_mut(&mut service.spec.task).placement = Some(Placement { constraints, ..Placement::default() });
        service.spec_version += 1;
        swarm.update(service).await;
        sleep(MINUTE).await;
        assert_eq!(data(&swarm, "a", &name("rows")), Some(1000), "{policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_copy_is_stale_again_when_its_node_returns() {
    let swarm = moved(&[]).await;
    let mut service = swarm.service("db");
    delete(&swarm, &service.id).await;
    swarm.set_state("a", NodeState::Down).await;
    let all = Removal { force: true, ..Removal::default() };
    assert_eq!(swarm.finish(&swarm.begin(remove(all)).await).await, Succeeded);
    assert!(swarm.volume("rows").is_forgotten());

    swarm.set_state("a", NodeState::Ready).await;
    sleep(MINUTE).await;
    assert_eq!(swarm.volume("rows").copies.len(), 1);
    (service.id, service.meta) = (testing::id(77), Meta::default());
    swarm.commit(Transaction::new(swarm.now()).create(service).clone()).await;
    sleep(MINUTE).await;
    assert_eq!((swarm.running_on("db"), data(&swarm, "a", &name("rows"))), (Some(node("b")), Some(1000)));
}
