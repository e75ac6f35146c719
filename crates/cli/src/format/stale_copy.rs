//! Formats the facts about a stale copy that decide whether to keep it.

use super::duration::{ago, lowercase_first};
use super::screen::Screen;
use super::size;
use docker_api::{SwarmVolume, VolumeCopy, VolumeNode};
use std::time::Duration;

/// Returns when the copy was last used, such as `3 hours ago`.
pub(crate) fn last_use(copy: &VolumeCopy, now: Duration) -> String {
    match copy.used_until {
        Some(time) => lowercase_first(&ago(time, now)),
        None if copy.replaced => format!("{} or earlier", lowercase_first(&ago(copy.since, now))),
        None => "unknown".to_owned(),
    }
}

/// Returns the copy's size, which only a node that is up can report.
fn data_size(copy: &VolumeCopy) -> String {
    copy.size.map_or("unknown".to_owned(), size::unsigned)
}

/// Returns whether the copy has writes that exist nowhere else.
fn unique_writes(copy: &VolumeCopy) -> &'static str {
    copy.has_unique_writes.map_or("unknown", |has| if has { "yes" } else { "no" })
}

/// Returns a node's hostname, with its state if it is not ready.
pub(crate) fn node_with_state(node: &VolumeNode) -> String {
    if node.state == "ready" { node.hostname.clone() } else { format!("{} ({})", node.hostname, node.state) }
}

/// Returns the stale copies, and the originals that have writes of their own.
pub(crate) fn listed(volume: &SwarmVolume) -> impl Iterator<Item = &VolumeCopy> {
    volume.stale_copies.iter().chain(volume.originals.iter().filter(|copy| copy.has_unique_writes == Some(true)))
}

/// Returns a table of the copies, or nothing if there are none.
pub(crate) fn table<'a>(screen: Screen, copies: impl Iterator<Item = &'a VolumeCopy>, now: Duration) -> Option<String> {
    let row = |copy: &VolumeCopy| {
        format!(
            "{}\t{}\t{}\t{}\t{}",
            copy.name,
            node_with_state(&copy.node),
            last_use(copy, now),
            data_size(copy),
            unique_writes(copy)
        )
    };
    screen.aligned("STALE COPY\tNODE\tLAST USED\tSIZE\tWRITES THAT EXIST NOWHERE ELSE", copies.map(row))
}
