//! Tests that the swarm records which stale copies have writes of their own, and reports the writes that it gave up.

use crate::volume_operations::{MINUTE, back_up, database, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::alerts::{self, AlertInputs};
use diagnostics::protection::operation_warnings;
use features::volume_operations::{Removal, start_remove, start_restore, start_revert};
use model::OperationOutcome::Succeeded;
use model::{NodeState, OnNodeLoss};
use store::Transaction;
use tokio::time::sleep;

/// Returns the message of the alert about lost writes, or nothing.
fn alert(swarm: &Swarm) -> String {
    let (all, _) = alerts::list(&swarm.snapshot(), &AlertInputs::default(), swarm.now());
    all.into_iter().filter(|alert| alert.key.kind == "writes-lost").map(|alert| alert.message).collect()
}

/// Returns whether each stale copy has writes of its own, those with the volume's name first.
fn unique_writes(swarm: &Swarm) -> Vec<bool> {
    swarm.volume("rows").unused_copies().map(|copy| copy.staleness.unwrap().has_unique_writes).collect()
}

/// Returns a swarm that has continued without the node `a` under this policy.
async fn after_loss(policy: &str) -> Swarm {
    let swarm = database(&[(OnNodeLoss::LABEL, policy)]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.set_state("a", NodeState::Down).await;
    sleep(7 * MINUTE).await;
    assert_eq!(unique_writes(&swarm), [true]);
    swarm
}

#[tokio::test(start_paused = true)]
async fn loss_is_reported_until_a_user_reverts() {
    for (policy, event) in [("restore", "was restored automatically"), ("start-empty", "started empty")] {
        let swarm = after_loss(policy).await;
        let down_at = swarm.snapshot().node(&node("a")).unwrap().status.since.to_utc_text();
        let message = alert(&swarm);
        assert!(message.contains(event) && message.contains(&format!("{down_at} are lost")), "{message}");
        swarm.set_state("a", NodeState::Ready).await;
        sleep(MINUTE).await;
        assert!(alert(&swarm).contains("`swarmlite volume revert --node a rows`"), "{}", alert(&swarm));
        let revert = swarm.begin(|s, id, now| start_revert(s, &name("rows"), Some(&node("a")), None, id, now)).await;
        assert_eq!(swarm.finish(&revert).await, Succeeded);
        assert_eq!((alert(&swarm), unique_writes(&swarm)), (String::new(), vec![true]));
    }
}

#[tokio::test(start_paused = true)]
async fn loss_on_a_dead_node_can_be_accepted() {
    for (is_removed, command) in [(false, "rm --stale --force --node a rows`"), (true, "rm --stale --node a rows`")] {
        let swarm = after_loss("restore").await;
        if is_removed {
            let version = swarm.snapshot().node(&node("a")).unwrap().meta.version;
            swarm.commit(Transaction::new(swarm.now()).remove(node("a"), version).clone()).await;
        }
        assert!(alert(&swarm).contains(command), "{}", alert(&swarm));
        let removal = Removal { stale_only: true, node: Some(node("a")), force: !is_removed, ..Removal::default() };
        let id = swarm.begin(|s, id, now| start_remove(s, &name("rows"), removal, id, now)).await;
        assert_eq!((swarm.finish(&id).await, alert(&swarm)), (Succeeded, String::new()));
        if !is_removed {
            swarm.set_state("a", NodeState::Ready).await;
            sleep(MINUTE).await;
            assert_eq!((alert(&swarm), unique_writes(&swarm)), (String::new(), vec![true]));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn loss_is_still_reported_after_a_move_renames_its_copy() {
    let swarm = after_loss("restore").await;
    swarm.set_state("a", NodeState::Ready).await;
    assert_eq!(swarm.finish(&move_to(&swarm, "a").await).await, Succeeded);
    assert_eq!(unique_writes(&swarm), [false, true]);
    let command = format!("`swarmlite volume rm --stale {}`", swarm.volume("rows").replaced[0].name);
    assert!(alert(&swarm).contains(&command), "{}", alert(&swarm));
}

#[tokio::test(start_paused = true)]
async fn restore_names_a_newer_copy_which_then_has_unique_writes() {
    let swarm = database(&[]).await;
    swarm.finish(&move_to(&swarm, "b").await).await;
    swarm.finish(&back_up(&swarm).await).await;
    let warnings = || {
        let planned = swarm.plan(|s, id, now| start_restore(s, &name("rows"), None, None, id, now)).unwrap();
        operation_warnings(&swarm.snapshot(), &planned.operation).concat()
    };
    assert_eq!(warnings(), "");
    swarm.finish(&move_to(&swarm, "c").await).await;
    assert_eq!(unique_writes(&swarm), [false, false]);
    assert!(warnings().contains("`swarmlite volume revert --node b rows`"), "{}", warnings());
    assert_eq!(swarm.finish(&restore(&swarm, None).await).await, Succeeded);
    assert_eq!((alert(&swarm), unique_writes(&swarm)), (String::new(), vec![false, true, true]));
}
