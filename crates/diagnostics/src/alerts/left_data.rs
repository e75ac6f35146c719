//! The alert rule for tasks that were assigned away from their bind mounts or anonymous volumes. `lost_writes` has
//! the rule for named volumes.

use super::condition::{AlertKind, Condition};
use control::plural::pluralize;
use model::{DataSource, OnNodeLoss, Service};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// Returns the condition of a service with such a task. It is due at once, because the task may accept writes.
pub(super) fn condition(snapshot: &Snapshot, service: &Service) -> Option<Condition> {
    if OnNodeLoss::from_labels(Some(&service.spec), None) == Some(OnNodeLoss::StartEmpty) {
        return None;
    }
    let wanted = || snapshot.tasks_of_service(&service.id).filter(|task| task.should_run());
    let all = wanted().flat_map(|task| &task.data().left_behind);
    let all = all.filter(|left| !matches!(left.source, DataSource::Volume(_))).collect::<BTreeSet<_>>();
    let (first, name) = (all.first()?, service.spec.name.as_str());
    let host = if first.hostname.is_empty() { first.node.as_str() } else { &first.hostname };
    let others = match all.len() - 1 {
        0 => String::new(),
        count => format!(" and in {}", pluralize(count, "other place", "other places")),
    };
    // A constraint would move all replicas, and a task that returns does not get its earlier anonymous volumes.
    let can_return = service.spec.mode.has_single_slot()
        && snapshot.node(&first.node).is_some_and(|node| service.spec.task.is_allowed_on(node))
        && all.iter().all(|left| left.node == first.node && matches!(left.source, DataSource::Bind(_)));
    let remedy = if can_return {
        format!(
            "to return once that node takes tasks, run `swarmlite service update --constraint-add node.id=={} {name}`",
            first.node
        )
    } else if snapshot.node(&first.node).is_none() && matches!(first.source, DataSource::Bind(_)) {
        "that node was removed, so copy it from its host, unless that has joined again and runs the task".to_owned()
    } else {
        "copy it from there if you need it".to_owned()
    };
    // An update would also discard what the tasks have written to their new anonymous volumes.
    let end = if !service.progress.data.is_compose && wanted().any(|task| task.has_anonymous_volumes()) {
        "this alert lasts until an update replaces the tasks".to_owned()
    } else {
        format!("to continue without it, run `swarmlite service update --force {name}`")
    };
    let summary =
        format!("service {name} left its data behind in {} on node {host}{others}; {remedy}; {end}", first.source);
    Some(Condition::new(AlertKind::DataLeftBehind.key(name), summary, Duration::ZERO))
}
