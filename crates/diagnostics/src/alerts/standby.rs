//! The alert rule for standbys, and the advice that names one when its source is down.

use super::condition::{AlertKind, Condition};
use crate::protection::node_loss::{STANDBY_AGE_MAX, age};
use control::eligibility::is_down;
use control::volume_location::node_name;
use features::standby::{best, needs};
use model::{Node, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// Returns a condition for each stack whose standby is missing or old. A first round may take as long as it needs.
pub(super) fn conditions(snapshot: &Snapshot, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let running =
        needs(snapshot).into_iter().filter(|need| !is_down(snapshot.node(&need.source)) && !snapshot.is_rehearsal());
    let conditions = running.filter_map(|need| {
        let time =
            best(snapshot, &need).and_then(|own| Some(own.round.as_ref()?.time)).filter(|_| need.obstacle.is_none());
        let summary = match time.map(|time| now.since(time)) {
            Some(old) if old < STANDBY_AGE_MAX => return None,
            Some(old) => {
                let problem = need.problem(snapshot, now).unwrap_or_else(|| "its rounds take that long".into());
                format!("the standby of stack {} is {} old: {problem}", need.stack, age(old))
            }
            None => format!("stack {} has no standby: {}", need.stack, need.problem(snapshot, now)?),
        };
        Some(Condition::new(AlertKind::StandbyFailing.key(need.stack), summary, delay))
    });
    conditions.collect()
}

/// Names the command that continues each stack with data on a lost node from its standby.
pub(super) fn advice<'a>(snapshot: &'a Snapshot, node: &Node, now: Timestamp) -> BTreeMap<&'a str, String> {
    let advice = needs(snapshot)
        .into_iter()
        .filter(|need| need.source == node.id && need.obstacle.is_none())
        .filter_map(|need| {
            let standby = best(snapshot, &need)?;
            let (stack, host, old) =
                (need.stack, node_name(snapshot, &standby.node), age(now.since(standby.round.as_ref()?.time)));
            Some((
                stack,
                format!("; `swarmlite stack failover {stack}` continues on node {host} with data that is {old} old"),
            ))
        });
    compact::Collect::collect_map(advice)
}
