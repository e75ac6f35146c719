//! Tells what the loss of a node would cost each stack that has data on it.

use control::change::stop::services_of;
use control::eligibility::is_down;
use control::volume_location::{node_name, on_node_loss};
use features::backup_scope::status_of;
use features::standby::{self, Need};
use model::{OnNodeLoss, Round, Timestamp};
use store::Snapshot;
use text::age;

/// The cost of losing one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLoss {
    /// The node's name.
    pub node: String,
    /// The downtime, and the writes that would be lost.
    pub cost: String,
    /// The step that lowers the cost, or the reason why there is no recent standby.
    pub remedy: Option<String>,
    /// The standby's node, and its last round.
    pub standby: Option<(String, Round)>,
    /// Whether the standby would take over without a command.
    pub is_automatic: bool,
}

/// Returns the cost for each node with the stack's volumes.
pub fn of_stack(snapshot: &Snapshot, stack: &str, now: Timestamp) -> Vec<NodeLoss> {
    let services = Vec::from_iter(services_of(snapshot, stack));
    if services.iter().any(|service| snapshot.is_of_stack_copy(service)) || snapshot.is_rehearsal() {
        return Vec::new();
    }
    let is_wanted = standby::is_wanted(snapshot, &services);
    let describe = |need: Need<'_>| {
        // Without the label, a standby is about to be deleted, unless its source is down.
        let best = need.best().filter(|_| is_wanted || is_down(snapshot.node(&need.source)));
        let standby = best.map(|(own, round)| (node_name(snapshot, &own.node).to_owned(), round.clone()));
        let needs_command = if is_wanted { need.needs_command(now) } else { Some("no service asks for a failover") };
        let cost = match (standby.as_ref().map(|(node, round)| (node, age(now.since(round.time)))), needs_command) {
            (Some((node, age)), None) => format!("continues on node {node} by itself; the standby there is {age} old"),
            (Some((node, age)), Some(reason)) => format!(
                "down until you run `swarmlite stack failover {stack}`, because {reason}; the standby on node \
                 {node} is {age} old"
            ),
            (None, _) => without_standby(snapshot, &need, now),
        };
        let remedy = match (is_wanted, &standby) {
            (true, Some((_, round))) if now.since(round.time) < standby::AGE_MAX / 2 => None,
            (true, Some(_)) => need.problem(now).map(|problem| format!("it gets no new rounds: {problem}")),
            (true, None) => Some(format!(
                "it has no standby: {}",
                need.problem(now).unwrap_or_else(|| "the first round is in progress".into())
            )),
            (false, _) => (snapshot.nodes().len() > 1).then(|| {
                format!("for a standby on another node, give a service the label {}=failover", OnNodeLoss::LABEL)
            }),
        };
        let is_automatic = standby.is_some() && needs_command.is_none();
        NodeLoss { node: node_name(snapshot, &need.source).to_owned(), cost, remedy, standby, is_automatic }
    };
    standby::needs_of(snapshot, stack).into_iter().map(describe).collect()
}

fn without_standby(snapshot: &Snapshot, need: &Need<'_>, now: Timestamp) -> String {
    let all_have = |policy| need.group.services.iter().all(|service| on_node_loss(snapshot, service) == policy);
    let backups = need.group.volumes.iter().map(|name| Some(status_of(snapshot, name)?.last_success.as_ref()?.time));
    // A move leaves such a copy, from which a user can continue.
    let stale = need.group.volumes.iter().map(|name| {
        let others =
            snapshot.volume(name)?.unused_copies().filter(|copy| *copy.node != need.source && copy.is_redundant());
        others
            .filter(|copy| snapshot.node(copy.node).is_some())
            .filter_map(|copy| Some(copy.staleness?.used_until))
            .max()
    });
    let backup = backups.min().flatten();
    match (backup, backup.max(stale.min().flatten())) {
        _ if all_have(OnNodeLoss::StartEmpty) => "starts elsewhere without its data".to_owned(),
        (Some(time), _) if all_have(OnNodeLoss::Restore) => {
            format!("down until the automatic restore; {} of writes lost", age(now.since(time)))
        }
        (_, Some(time)) => format!("down until you act; {} of writes lost", age(now.since(time))),
        (_, None) => "down until you act; its data lost, because it has no backup".to_owned(),
    }
}
