//! Simulates volume operations for a dry run. The swarm's state does not include volume sizes, so the simulation
//! assumes that copying takes no time. A move stops the tasks at once, and succeeds as soon as they have ended.

use control::eligibility::is_down;
use control::volume_location::operation_in_progress;
use control::volume_moves::{MovePlan, drain_plan};
use control::volumes::current_on;
use features::volume_operations::{apply_move, empty_start_plan};
use model::{
    Availability, Meta, NodeId, OperationKind, OperationOutcome, OperationPhase, OperationTrigger, OperationVolume,
    Timestamp, VolumeOperation,
};
use std::collections::BTreeSet;
use store::{Snapshot, Transaction};

/// Returns the next step of an operation, or `None` if no operation can make progress now.
pub(super) fn next_step(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let mut in_progress = snapshot.volume_operations().filter(|operation| operation.is_in_progress()).peekable();
    // Start the next move from a drained node only when no operation is in progress. The choice of its target node can
    // then account for the earlier moves.
    if in_progress.peek().is_none() {
        return start_drain_move(snapshot, now).or_else(|| start_empty(snapshot, now));
    }
    in_progress.find_map(|operation| advance(snapshot, operation, now))
}

/// Returns the volume moves that the user's change causes. `base` is the initial state, `end` is the final state with
/// the change, and `baseline_end` is the final state without it.
pub(super) fn caused_by_change(base: &Snapshot, baseline_end: &Snapshot, end: &Snapshot) -> Vec<VolumeOperation> {
    let is_new_move =
        |o: &VolumeOperation| o.trigger == OperationTrigger::Drain && base.volume_operation(&o.id).is_none();
    let key = |o: &VolumeOperation| (o.source.clone(), o.volumes.keys().next().cloned());
    let in_baseline: BTreeSet<_> =
        baseline_end.volume_operations().filter(|o| is_new_move(o)).map(|o| key(o)).collect();
    let caused = end.volume_operations().filter(|o| is_new_move(o) && !in_baseline.contains(&key(o)));
    caused.map(|operation| VolumeOperation::clone(operation)).collect()
}

fn start_drain_move(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let mut drained = snapshot.nodes().filter(|node| node.spec.availability == Availability::Drain);
    let (source, plan) = drained.find_map(|node| {
        let mut idle = current_on(snapshot, &node.id).filter(|v| operation_in_progress(snapshot, &v.id).is_none());
        Some((node.id.clone(), idle.find_map(|volume| drain_plan(snapshot, &node.id, &volume.id, now).ok())?))
    })?;
    let mut transaction = Transaction::new(now);
    transaction.create(VolumeOperation {
        id: format!("{:025}", snapshot.index()).parse().ok()?,
        meta: Meta::default(),
        kind: OperationKind::Move,
        trigger: OperationTrigger::Drain,
        volumes: plan.volumes.into_iter().map(|name| (name, OperationVolume::default())).collect(),
        source: Some(source),
        target: Some(plan.target),
        phase: OperationPhase::Stopping,
        phase_since: now,
        live_passes: 0,
        failures: 0,
        last_failure: None,
        stopped_at: Some(now),
        released_at: None,
        outcome: None,
        details: model::OperationDetails::default(),
    });
    Some(transaction)
}

/// Sets a stale copy aside for a service with the policy `start-empty` whose node is drained or lost.
fn start_empty(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let mut left = snapshot.nodes().filter(|n| n.spec.availability == Availability::Drain || is_down(Some(n)));
    left.find_map(|node| {
        let plan =
            current_on(snapshot, &node.id).find_map(|volume| empty_start_plan(snapshot, &volume.id, &node.id))?;
        Some(relocation(snapshot, &plan, &node.id, now))
    })
}

fn relocation(snapshot: &Snapshot, plan: &MovePlan, source: &NodeId, now: Timestamp) -> Transaction {
    let mut transaction = Transaction::new(now);
    for volume in apply_move(snapshot, plan, source, now) {
        match snapshot.volume(&volume.id) {
            Some(_) => transaction.update(volume),
            None => transaction.create(volume),
        };
    }
    transaction
}

/// Advances a move. Any other kind of operation is canceled, so that the tasks it has stopped can start again.
fn advance(snapshot: &Snapshot, operation: &VolumeOperation, now: Timestamp) -> Option<Transaction> {
    let is_up = |node: &&NodeId| operation.kind == OperationKind::Move && !is_down(snapshot.node(node));
    let mut transaction = Transaction::new(now);
    let (phase, outcome) = match (operation.source.as_ref().filter(is_up), operation.target.as_ref().filter(is_up)) {
        (Some(_), Some(_)) if !operation.holds_tasks() => (OperationPhase::Stopping, None),
        (Some(source), Some(target)) => {
            let mut tasks = operation.volumes.keys().flat_map(|volume| snapshot.tasks_mounting(volume));
            if tasks.any(|task| task.node_id.as_ref() == Some(source) && !task.status.state.is_terminal()) {
                return None;
            }
            let plan = MovePlan { volumes: operation.volumes.keys().cloned().collect(), target: target.clone() };
            transaction = relocation(snapshot, &plan, source, now);
            (OperationPhase::Finished, Some(OperationOutcome::Succeeded))
        }
        _ => (OperationPhase::Finished, Some(OperationOutcome::Canceled)),
    };
    transaction.update(VolumeOperation { phase, phase_since: now, outcome, ..operation.clone() });
    Some(transaction)
}
