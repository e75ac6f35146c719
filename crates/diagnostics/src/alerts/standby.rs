//! The alert rule for standbys, and the advice that names one when its source is down.

use super::condition::{AlertKind, Condition};
use control::eligibility::is_down;
use control::volume_location::node_name;
use features::standby::{AGE_MAX, needs};
use model::{Node, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;
use text::age;

/// Returns a condition for each stack whose standby is missing or old. A first round may take as long as it needs.
pub(super) fn conditions(snapshot: &Snapshot, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let running =
        needs(snapshot).into_iter().filter(|need| !is_down(snapshot.node(&need.source)) && !snapshot.is_rehearsal());
    let conditions = running.filter_map(|need| {
        let summary = match need.best().map(|(_, round)| now.since(round.time)) {
            Some(old) if old < AGE_MAX => return None,
            Some(old) => {
                let problem = need.problem(now).unwrap_or_else(|| "its rounds take that long".into());
                format!("the standby of stack {} is {} old: {problem}", need.stack, age(old))
            }
            None => format!("stack {} has no standby: {}", need.stack, need.problem(now)?),
        };
        Some(Condition::new(AlertKind::StandbyFailing.key(need.stack), summary, delay))
    });
    conditions.collect()
}

/// Tells how each stack with data on a lost node continues from its standby.
pub(super) fn advice<'a>(snapshot: &'a Snapshot, node: &Node, now: Timestamp) -> BTreeMap<&'a str, String> {
    let advice = needs(snapshot).into_iter().filter(|need| need.source == node.id).filter_map(|need| {
        let (standby, round) = need.best()?;
        let (stack, host, old) = (need.stack, node_name(snapshot, &standby.node), age(now.since(round.time)));
        let text = match need.needs_command(now) {
            Some(reason) => format!(
                "; it does not fail over by itself, because {reason}; `swarmlite stack failover {stack}` continues on \
                 node {host} with data that is {old} old"
            ),
            None => format!("; stack {stack} is about to continue on node {host}"),
        };
        Some((stack, text))
    });
    advice.collect()
}
