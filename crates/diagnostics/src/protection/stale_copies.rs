//! The messages about stale copies, and the commands that continue from one or remove one.

use super::Risk;
use control::eligibility::is_down;
use control::volume_moves::group::current_copies;
use features::volume_operations::backup_name;
use model::{NodeId, NodeState, Timestamp, UnusedCopy, Volume, VolumeName, VolumeOperation};
use std::collections::BTreeSet;
use store::Snapshot;
use text::shell_word;

/// A volume with this many stale copies gets a request to remove them. One copy is a precaution.
const ACCUMULATED_MIN: usize = 2;
/// The maximum number of copies that one command names.
const REMOVED_MAX: usize = 8;

/// Asks for the removal of accumulated copies. The command selects only copies that have no writes of their own.
pub(super) fn accumulation(snapshot: &Snapshot, volume: &Volume) -> Option<Risk> {
    let is_ready = |node: &NodeId| snapshot.node(node).is_some_and(|node| node.status.state == NodeState::Ready);
    // Without a current copy, the stale ones may be the only data.
    current_copies(volume).find(|copy| is_ready(&copy.node))?;
    let stale = || volume.unused_copies().filter(|copy| !copy.is_foreign);
    let count = Some(stale().filter(|copy| is_ready(copy.node)).count()).filter(|count| *count >= ACCUMULATED_MIN)?;
    let is_removable = |copy: &UnusedCopy<'_>| copy.is_redundant() && is_ready(copy.node);
    // A name selects the copies on all nodes, and the volume's own name selects those with other names too.
    let is_safe = |name: &&VolumeName| {
        **name != volume.id && stale().filter(|copy| copy.name == *name).all(|copy| is_removable(&copy))
    };
    let names = stale().map(|copy| copy.name).filter(is_safe).collect::<BTreeSet<_>>();
    let names = Vec::from_iter(names.into_iter().take(REMOVED_MAX).map(|name| shell_word(name.as_str())));
    let id = shell_word(volume.id.as_str());
    let remedy = if stale().all(|copy| is_removable(&copy)) {
        format!("none has writes of its own, so run `swarmlite volume rm --stale {id}`")
    } else if names.is_empty() {
        format!(
            "some may have writes that exist nowhere else, so check them in `swarmlite volume ls` before you remove \
             any with `swarmlite volume rm --stale --node NODE {id}`"
        )
    } else {
        format!("to remove those without writes of their own, run `swarmlite volume rm --stale {}`", names.join(" "))
    };
    let message = format!("volume {} has {count} stale copies, which take up disk space", volume.id);
    Some(Risk { check: "stale-copies", message, remedy })
}

/// Names the newest unused copy that has later data than the backup of this `time`, which `restore` gives the volume.
pub fn newer_than_backup(
    snapshot: &Snapshot,
    restore: &VolumeOperation,
    name: &VolumeName,
    time: Timestamp,
) -> Option<String> {
    let volume = snapshot.volume(name).filter(|_| backup_name(restore, name) == Some(name))?;
    let is_newer = |copy: &UnusedCopy<'_>| match copy.staleness {
        Some(staleness) => staleness.used_until > time,
        None => !copy.is_foreign && copy.replaced_at.is_none_or(|at| at > time),
    };
    let newer = volume.unused_copies().filter(|copy| snapshot.node(copy.node).is_some()).filter(is_newer);
    let copy = newer.max_by_key(|copy| (copy.staleness.map(|staleness| staleness.used_until), copy.replaced_at))?;
    let age = match copy.staleness {
        Some(staleness) => format!("was used until {}, so it is", staleness.used_until.to_utc_text()),
        None => "may be".to_owned(),
    };
    let condition = if is_down(snapshot.node(copy.node)) { " once that node is back" } else { "" };
    Some(format!(
        "the stale copy {} on node {} {age} newer than the backup; to continue from it instead{condition}, run `{}`",
        copy.name,
        copy.host,
        revert_command(volume, &copy)
    ))
}

/// Returns the command that makes the copy the current one.
pub(crate) fn revert_command(volume: &Volume, copy: &UnusedCopy<'_>) -> String {
    let is_alone = volume.unused_copies().filter(|other| other.node == copy.node).count() == 1;
    let selection = if is_alone { String::new() } else { format!(" --copy {}", shell_word(copy.name.as_str())) };
    format!("swarmlite volume revert --node {}{selection} {}", node_word(volume, copy), shell_word(volume.id.as_str()))
}

/// Returns the command that removes the copy, or that stops tracking it if its node is down or removed.
pub(crate) fn remove_command(snapshot: &Snapshot, volume: &Volume, copy: &UnusedCopy<'_>) -> String {
    let stale = if copy.is_foreign { "" } else { " --stale" };
    let is_unreachable = snapshot.node(copy.node).is_some_and(|node| node.status.state != NodeState::Ready);
    let force = if is_unreachable { " --force" } else { "" };
    let node = if *copy.name == volume.id { format!(" --node {}", node_word(volume, copy)) } else { String::new() };
    format!("swarmlite volume rm{stale}{force}{node} {}", shell_word(copy.name.as_str()))
}

/// Returns the host name of the copy's node, or its ID if the node of another copy has the same name.
fn node_word(volume: &Volume, copy: &UnusedCopy<'_>) -> String {
    let own = volume.copies.iter().map(|other| (&other.node, other.hostname.as_str()));
    let mut all = own.chain(volume.unused_copies().map(|other| (other.node, other.host)));
    let is_ambiguous = all.any(|(node, host)| node != copy.node && host == copy.host);
    shell_word(if is_ambiguous { copy.node.as_str() } else { copy.host })
}
