//! Creates the operations of a [`Standby`]: the failover, which is a restore from its last round, the move at a shutdown of
//! its source, and the removal that gives it the data of a stale copy.

use super::start::{Started, create, new_operation, require_idle};
use crate::standby::{Need, is_recyclable, is_wanted, needs, needs_of};
use control::InjectedBugs;
use control::change::stop::services_of;
use control::eligibility::is_down;
use control::volume_location::node_name;
use control::volume_moves::OperationError::{self, Conflict, NotFound};
use control::volume_moves::{Targets, failed_attempts};
use model::{
    LeaseState, NodeId, OnNodeLoss, OperationKind, OperationTrigger, RestoreFrom, RoundFault, Side, Standby, Timestamp,
    VolumeOperation, VolumeOperationId,
};
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The pause after an automatic failover that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(20);

/// Starts to continue a stack from its standby. The data on its node stays there as stale copies.
///
/// # Errors
/// Fails if the stack has no complete standby on a node that can run it, or if its own node and data are in order.
pub fn start_failover(
    snapshot: &Snapshot,
    stack: &str,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    let services = Vec::from_iter(services_of(snapshot, stack));
    if services.is_empty() {
        return Err(NotFound(format!("stack {stack:.128} is not deployed: see `swarmlite stack ls`")));
    }
    let refuse = |reason: String| Conflict(format!("cannot fail over stack {stack}: {reason}"));
    let needs = needs_of(snapshot, stack);
    // A node that is up can have lost the data, which the rounds then notice.
    let is_failing = |need: &&Need<'_>| {
        snapshot.standbys().any(|own| need.concerns(own) && !own.is_closed && own.has_fault(RoundFault::Data))
    };
    let Some(need) =
        needs.iter().find(|need| is_down(snapshot.node(&need.source))).or_else(|| needs.iter().find(is_failing))
    else {
        let hosts = Vec::from_iter(needs.iter().map(|need| node_name(snapshot, &need.source))).join(" and node ");
        return Err(refuse(match hosts.is_empty() {
            true => "it has no volumes on a node".to_owned(),
            false => format!(
                "its data is on node {hosts}, which is not down; if that has only just failed, try again in a few seconds, and to \
         leave it without losing any writes, drain it"
            ),
        }));
    };
    if need.best().is_none() {
        let reason = match (&need.obstacle, is_wanted(snapshot, &services)) {
            (Some(obstacle), true) => obstacle.clone(),
            (None, true) => "no node that is up has a complete standby".to_owned(),
            (_, false) => format!("it has no standby, because no service has the label {}=failover", OnNodeLoss::LABEL),
        };
        let host = node_name(snapshot, &need.source);
        return Err(refuse(format!("{reason}; bring node {host} back, or run `swarmlite backup restore {stack}`")));
    }
    create(snapshot, failover(snapshot, need, id, now)?, now)
}

/// Starts the failover of a stack whose lease has expired, if one is due.
pub fn automatic_failover(
    snapshot: &Snapshot,
    id: &VolumeOperationId,
    now: Timestamp,
    bugs: InjectedBugs,
) -> Option<Started> {
    let has_just_failed = |need: &Need<'_>| {
        let mut attempts = need
            .group
            .volumes
            .iter()
            .flat_map(|name| failed_attempts(snapshot, name, &need.source, OperationTrigger::NodeLoss));
        attempts.any(|own| own.phase_since <= now && now.since(own.phase_since) < RETRY_DELAY)
    };
    let is_due = |need: &&Need<'_>| {
        is_down(snapshot.node(&need.source))
            && need.lease() == Some(LeaseState::Expired)
            && need.needs_command(now).is_none()
            && !has_just_failed(need)
    };
    if snapshot.is_rehearsal() || control::outdated_state::is_paused(snapshot) {
        return None;
    }
    needs(snapshot).iter().filter(is_due).find_map(|need| {
        let mut operation = failover(snapshot, need, id.clone(), now).ok()?;
        operation.trigger = OperationTrigger::NodeLoss;
        if bugs.hide_lost_writes.is_on() {
            operation.details.standby_time = Some(now);
        }
        create(snapshot, operation, now).ok()
    })
}

/// The progress of moving a node's stacks to their standbys.
pub enum Handover {
    /// Commit this transaction, which starts a move.
    Start(Transaction),
    /// An operation is in progress.
    Wait,
    /// All stacks have left, or cannot leave.
    Done,
}

/// Decides the next step for a host that is shutting down. Each stack gets one attempt.
pub fn hand_over(snapshot: &Snapshot, node: &NodeId, id: VolumeOperationId, now: Timestamp) -> Handover {
    let trigger = OperationTrigger::Standby;
    let mut is_waiting = snapshot
        .volume_operations()
        .any(|own| own.kind == OperationKind::Move && own.source.as_ref() == Some(node) && !own.has_result());
    for need in needs(snapshot).iter().filter(|need| need.source == *node) {
        let has_failed =
            need.group.volumes.iter().any(|name| !failed_attempts(snapshot, name, node, trigger).is_empty());
        let Some((standby, _)) = need.best().filter(|(standby, _)| !has_failed && !standby.is_closed) else { continue };
        if Targets::new(snapshot, &need.group, Some(node), |_| true).validate(&standby.node).is_err() {
            continue;
        }
        is_waiting = true;
        let operation = new_operation(id.clone(), OperationKind::Move, &need.group.volumes, now);
        let operation =
            VolumeOperation { trigger, source: Some(node.clone()), target: Some(standby.node.clone()), ..operation };
        if let Ok(started) = require_idle(snapshot, &need.group.volumes).and_then(|()| create(snapshot, operation, now))
        {
            return Handover::Start(started.transaction);
        }
    }
    if is_waiting { Handover::Wait } else { Handover::Done }
}

/// Creates a standby. The copies that a move has left on its node become its first round.
pub fn create_standby(snapshot: &Snapshot, standby: Standby, id: VolumeOperationId, now: Timestamp) -> Transaction {
    let (volumes, staged_in) = (&standby.volumes, standby.names(Side::A));
    let may_recycle = staged_in.len() == volumes.len()
        && is_recyclable(snapshot, volumes, &standby.node, now)
        && require_idle(snapshot, volumes).is_ok();
    let copies = volumes.iter().map(|name| (standby.node.clone(), name.clone())).collect();
    let mut removal = new_operation(id, OperationKind::Remove { copies, includes_current: false }, volumes, now);
    (removal.trigger, removal.details.staged_in, removal.details.requires_current) =
        (OperationTrigger::Standby, staged_in, true);
    let started = may_recycle.then(|| create(snapshot, removal, now).ok()).flatten();
    let mut transaction = started.map_or_else(|| Transaction::new(now), |started| started.transaction);
    transaction.create(standby);
    transaction
}

fn failover(
    snapshot: &Snapshot,
    need: &Need<'_>,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<VolumeOperation, OperationError> {
    let (standby, round) = need.best().ok_or_else(|| NotFound(format!("stack {} has no standby", need.stack)))?;
    require_idle(snapshot, &need.group.volumes)?;
    Targets::new(snapshot, &need.group, Some(&need.source), |_| true).validate(&standby.node)?;

    let mut operation = new_operation(id, OperationKind::Restore { at: None }, &need.group.volumes, now);
    // With the IDs of the round's directories, a second attempt cannot exchange the data back.
    operation.volumes.iter_mut().for_each(|(name, volume)| volume.staging = round.staged.get(name).cloned());
    let mut names = standby.names(round.side);
    names.retain(|name, _| need.group.volumes.contains(name));
    (operation.details.restore_from, operation.details.standby_time) =
        (RestoreFrom::StaleCopies(names), Some(round.time));
    Ok(VolumeOperation { source: Some(need.source.clone()), target: Some(standby.node.clone()), ..operation })
}
