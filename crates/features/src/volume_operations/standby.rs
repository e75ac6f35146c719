//! Validates the request for a failover, and creates its operation: a restore from the last round of a [`model::Standby`].

use super::start::{Started, create, new_operation, require_idle};
use crate::standby::{Need, best, is_wanted, needs_of};
use control::change::stop::services_of;
use control::eligibility::is_down;
use control::volume_location::node_name;
use control::volume_moves::OperationError::{self, Conflict, NotFound};
use control::volume_moves::Targets;
use model::{OnNodeLoss, OperationKind, RestoreFrom, RoundFault, Timestamp, VolumeOperation, VolumeOperationId};
use store::Snapshot;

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
    let (standby, round) = best(snapshot, need).and_then(|own| Some((own, own.round.as_ref()?))).ok_or_else(|| {
        let reason = match is_wanted(snapshot, &services) {
            true => "no node that is up has a complete standby".to_owned(),
            false => format!("it has no standby, because no service has the label {}=failover", OnNodeLoss::LABEL),
        };
        let host = node_name(snapshot, &need.source);
        refuse(format!("{reason}; bring node {host} back, or run `swarmlite backup restore {stack}`"))
    })?;
    if let Some(obstacle) = &need.obstacle {
        return Err(refuse(obstacle.clone()));
    }
    require_idle(snapshot, &need.group.volumes)?;
    Targets::new(snapshot, &need.group, Some(&need.source), |_| true).validate(&standby.node)?;

    let mut operation = new_operation(id, OperationKind::Restore { at: None }, &need.group.volumes, now);
    // With the IDs of the round's directories, a second attempt cannot exchange the data back.
    operation.volumes.iter_mut().for_each(|(name, volume)| volume.staging = round.staged.get(name).cloned());
    let mut names = standby.names(round.side);
    names.retain(|name, _| need.group.volumes.contains(name));
    (operation.details.restore_from, operation.details.standby_time) =
        (RestoreFrom::StaleCopies(names), Some(round.time));
    let (source, target) = (Some(need.source.clone()), Some(standby.node.clone()));
    create(snapshot, VolumeOperation { source, target, ..operation }, now)
}
