//! Formatting of names, durations and lists for explanations.

use control::plural::pluralize;
use model::{NodeId, Task, TaskId};
use std::time::Duration;
use store::Snapshot;

/// Looks up the display names of nodes and tasks.
pub(super) struct DisplayNames<'a>(pub(super) &'a Snapshot);

/// The length of an abbreviated ID.
const SHORT_ID_LEN: usize = 12;

// === impl DisplayNames ===

impl DisplayNames<'_> {
    /// Returns the node's host name, or else its abbreviated ID.
    pub(super) fn node(&self, id: &NodeId) -> String {
        let described = self.0.node(id).and_then(|n| n.description.as_ref());
        let name = described.map(|d| d.hostname.clone()).filter(|n| !n.is_empty());
        name.unwrap_or_else(|| id.as_str()[..SHORT_ID_LEN].to_owned())
    }

    /// Returns the task's name, such as `web.3` or `agent.node2`.
    pub(super) fn task(&self, task: &Task) -> String {
        match &task.for_node {
            Some(node) => format!("{}.{}", task.service_name, self.node(node)),
            None => format!("{}.{}", task.service_name, task.slot),
        }
    }

    /// Returns the task's name and abbreviated ID, such as `web.3 (8k2hd…)`. The tasks of one slot share a name.
    pub(super) fn task_with_id(&self, task: &Task) -> String {
        format!("{} ({})", self.task(task), short(&task.id))
    }
}

fn short(id: &TaskId) -> &str {
    &id.as_str()[..SHORT_ID_LEN]
}

/// Groups nodes by reason, as in `a, b: paused; c: drained`. Lists at most `named_max` reasons, and at most `named_max`
/// nodes per reason.
pub(super) fn by_reason(nodes: &[(String, String)], named_max: usize) -> String {
    let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
    for (name, reason) in nodes {
        match reasons.iter_mut().find(|(known, _)| known == reason) {
            Some((_, names)) => names.push(name),
            None => reasons.push((reason, vec![name])),
        }
    }
    let parts = reasons.iter().take(named_max).map(|(reason, names)| {
        let named = names.iter().take(named_max).copied().collect::<Vec<_>>().join(", ");
        match names.len().saturating_sub(named_max) {
            0 => format!("{named}: {reason}"),
            more => format!("{named} and {more} more: {reason}"),
        }
    });
    let more = reasons.len().saturating_sub(named_max);
    let rest = (more > 0).then(|| format!("and {}", pluralize(more, "other reason", "other reasons")));
    parts.chain(rest).collect::<Vec<_>>().join("; ")
}

/// Joins items with a conjunction, as in `a, b and c`. Lists at most `named_max` items.
pub(crate) fn join_list(items: &[String], conjunction: &str, named_max: usize) -> String {
    let more = items.len().saturating_sub(named_max);
    match items {
        _ if more > 0 => format!("{} {conjunction} {more} more", items[..named_max].join(", ")),
        [] => "none".into(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} {conjunction} {last}", first.join(", ")),
    }
}

/// Formats a duration, such as `350 ms`, `4 s`, `12 min` or `23 h`. Rounds up to the unit.
pub fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    match seconds {
        0 | 1 if time < Duration::from_secs(1) => format!("{} ms", time.as_millis()),
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{} h", seconds.div_ceil(3600)),
    }
}

/// Formats an ordinal number, such as `1st`, `2nd` or `11th`.
pub(super) fn ordinal(n: u32) -> String {
    let ending = match (n % 100, n % 10) {
        (11..=13, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    };
    format!("{n}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_ordinals_are_formatted() {
        for (millis, text) in [
            (0, "0 ms"),
            (350, "350 ms"),
            (1000, "1 s"),
            (3001, "4 s"),
            (119_000, "119 s"),
            (120_000, "2 min"),
            (121_000, "3 min"),
            (7_200_000, "2 h"),
            (86_399_000, "24 h"),
        ] {
            assert_eq!(format_duration(Duration::from_millis(millis)), text);
        }
        let parts: Vec<String> = [1, 2, 3, 4, 11, 12, 21, 103, 111].into_iter().map(ordinal).collect();
        assert_eq!(parts, ["1st", "2nd", "3rd", "4th", "11th", "12th", "21st", "103rd", "111th"]);
    }

    #[test]
    fn lists_are_joined_and_truncated() {
        let listed = |n: usize| super::join_list(&["a", "b", "c", "d"].map(String::from)[..n], "or", 3);
        assert_eq!([0, 1, 2, 3, 4].map(listed), ["none", "a", "a or b", "a, b or c", "a, b, c or 1 more"]);
    }

    #[test]
    fn nodes_are_grouped_by_reason() {
        let by_reason = |all: &[(&str, &str)], named_max| {
            let nodes: Vec<_> = all.iter().map(|(n, r)| ((*n).to_owned(), (*r).to_owned())).collect();
            by_reason(&nodes, named_max)
        };
        assert_eq!(by_reason(&[("a", "paused"), ("b", "drained"), ("c", "paused")], 5), "a, c: paused; b: drained");
        assert_eq!(by_reason(&[("a", "down"), ("b", "down"), ("c", "down")], 2), "a, b and 1 more: down");
        assert_eq!(by_reason(&[("a", "x"), ("b", "y"), ("c", "z")], 1), "a: x; and 2 other reasons");
    }
}
