//! Tells what the loss of a node would cost each stack that has data on it.

use control::change::stop::services_of;
use control::eligibility::is_down;
use control::volume_location::{node_name, on_node_loss};
use features::backup_scope::status_of;
use features::standby::{self, Need};
use model::{OnNodeLoss, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// A standby of this age has stopped following its source.
pub(crate) const STANDBY_AGE_MAX: Duration = Duration::from_mins(5);

/// The cost of losing one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLoss {
    /// The node's name.
    pub node: String,
    /// The downtime, and the writes that would be lost.
    pub cost: String,
    /// The step that lowers the cost, or the reason why there is no recent standby.
    pub remedy: Option<String>,
    /// The node and the time of the standby.
    pub standby: Option<(String, Timestamp)>,
}

/// Returns a duration in its largest whole unit.
pub(crate) fn age(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// Returns the cost for each node with the stack's volumes.
pub fn of_stack(snapshot: &Snapshot, stack: &str, now: Timestamp) -> Vec<NodeLoss> {
    let services = Vec::from_iter(services_of(snapshot, stack));
    if services.iter().any(|service| snapshot.is_of_stack_copy(service)) || snapshot.is_rehearsal() {
        return Vec::new();
    }
    let is_wanted = standby::is_wanted(snapshot, &services);
    let describe = |need: Need<'_>| {
        let best =
            standby::best(snapshot, &need) // Without the label, a standby is about to be deleted, unless its source is down.
                .filter(|_| need.obstacle.is_none() && (is_wanted || is_down(snapshot.node(&need.source))));
        let standby = best.and_then(|own| Some((node_name(snapshot, &own.node).to_owned(), own.round.as_ref()?.time)));
        let cost = match &standby {
            Some((node, time)) => format!(
                "down until you run `swarmlite stack failover {stack}`; the standby on node {node} is {} old",
                age(now.since(*time))
            ),
            None => without_standby(snapshot, &need, now),
        };
        let remedy = match (is_wanted, &standby) {
            (true, Some((_, time))) if now.since(*time) < STANDBY_AGE_MAX / 2 => None,
            (true, Some(_)) => need.problem(snapshot, now).map(|problem| format!("it gets no new rounds: {problem}")),
            (true, None) => Some(format!(
                "it has no standby: {}",
                need.problem(snapshot, now).unwrap_or_else(|| "the first round is in progress".into())
            )),
            (false, _) => (snapshot.nodes().len() > 1).then(|| {
                format!("for a standby on another node, give a service the label {}=failover", OnNodeLoss::LABEL)
            }),
        };
        NodeLoss { node: node_name(snapshot, &need.source).to_owned(), cost, remedy, standby }
    };
    standby::needs_of(snapshot, stack).into_iter().map(describe).collect()
}

fn without_standby(snapshot: &Snapshot, need: &Need<'_>, now: Timestamp) -> String {
    let all_have = |policy| need.group.services.iter().all(|service| on_node_loss(snapshot, service) == policy);
    let backups = need.group.volumes.iter().map(|name| Some(status_of(snapshot, name)?.last_success.as_ref()?.time));
    match backups.min().flatten() {
        _ if all_have(OnNodeLoss::StartEmpty) => "starts elsewhere without its data".to_owned(),
        Some(time) if all_have(OnNodeLoss::Restore) => {
            format!("down until the automatic restore; {} of writes lost", age(now.since(time)))
        }
        Some(time) => format!("down until you act; {} of writes lost", age(now.since(time))),
        None => "down until you act; its data lost, because it has no backup".to_owned(),
    }
}
