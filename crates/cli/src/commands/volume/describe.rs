//! Builds the progress and result messages for volume operations: move, backup, restore and removal. Also
//! describes the results of restore drills.

use crate::format::duration::{ago, lowercase_first, whole_seconds};
pub(super) use crate::format::stale_copy::node_with_state;
use crate::format::{capitalized, size};
use docker_api::{GoDuration, PassedDrill, SwarmVolume, VolumeCopy, VolumeNode, VolumeOperation};
use model::RESTORE_DIR_PREFIX;
use std::time::Duration;

/// Names an operation, such as `move of volume db`.
pub(super) fn operation_name(operation: &VolumeOperation) -> String {
    let kind = match operation.kind.as_str() {
        "remove" => "removal",
        "state-backup" => "backup",
        "repository-check" => "check",
        _ if operation.trigger == "return" => "return",
        _ if operation.method == "stale-copy" => "revert",
        _ if operation.method == "standby" => "failover",
        kind => kind,
    };
    format!("{kind} of {}", subject(operation))
}

/// Names the data that an operation works on.
fn subject(operation: &VolumeOperation) -> String {
    let names: Vec<&str> = operation.volumes.iter().map(|volume| volume.name.as_str()).collect();
    match names[..] {
        _ if !operation.stack.is_empty() => format!("stack {}", operation.stack),
        [] if operation.kind == "repository-check" => "the backup repository".to_owned(),
        [] => "the swarm's state".to_owned(),
        [name] => format!("volume {name}"),
        _ => format!("volumes {}", names.join(", ")),
    }
}

fn hostname(node: Option<&VolumeNode>) -> &str {
    node.map_or("unknown", |node| &node.hostname)
}

/// Describes what an operation is doing now.
pub(super) fn phase(operation: &VolumeOperation) -> String {
    let target = hostname(operation.target.as_ref());
    match (operation.phase.as_str(), operation.kind.as_str()) {
        ("queued", _) if !operation.check_id.is_empty() => format!(
            "Waiting for the check of the backup repository, which `swarmlite volume cancel {}` stops",
            operation.check_id
        ),
        ("queued", _) => "Waiting for other volume operations to finish".to_owned(),
        ("preparing", "move") => format!("Preparing node {target}"),
        ("preparing", "restore") if !operation.stack.is_empty() => format!("Preparing node {target}"),
        ("stopping", "restore") if !operation.stack.is_empty() => "Stopping the stack".to_owned(),
        ("preparing" | "copying", "restore") if !operation.method.is_empty() => format!("Preparing node {target}"),
        ("preparing", "restore") => format!("Selecting the backup and preparing node {target}"),
        ("preparing", _) if operation.method == "command" => "Running the backup command".to_owned(),
        ("copying", "move") => {
            format!("Copying the data to node {target} (pass {})", operation.live_passes.saturating_add(1))
        }
        ("copying", "restore") => format!("Downloading the backup to node {target}"),
        ("copying", "repository-check") => "Reading the data".to_owned(),
        ("copying", _) => "Uploading the data".to_owned(),
        ("stopping", _) => "Stopping the tasks".to_owned(),
        ("finalizing", "move") => "Copying and verifying the last changes".to_owned(),
        ("finalizing", _) => "Uploading the last changes".to_owned(),
        ("activating", _) => format!("Switching to the new copy on node {target}"),
        ("starting", _) => format!("Checking that the tasks run on node {target}"),
        ("removing", _) => "Deleting the data".to_owned(),
        (phase, _) => capitalized(&phase.replace('-', " ")),
    }
}

/// Describes a successful operation. `volumes` has the current records of its volumes.
pub(super) fn success(operation: &VolumeOperation, volumes: &[SwarmVolume], now: Duration) -> Vec<String> {
    let size = operation.total_bytes.map(|bytes| format!(" ({})", size::unsigned(bytes))).unwrap_or_default();
    let subject = format!("{}{size}", subject(operation));
    let (source, target) = (hostname(operation.source.as_ref()), hostname(operation.target.as_ref()));
    let mut lines = match operation.kind.as_str() {
        "move" => vec![format!("Moved {subject} from node {source} to node {target}.")],
        "restore" if operation.method == "standby" => vec![
            format!("Switched {subject} to the standby on node {target}."),
            format!(
                "Node {source} keeps its data, with the writes after the last round. `swarmlite status` shows their period."
            ),
        ],
        "restore" if operation.method == "stale-copy" && !operation.stack.is_empty() => {
            vec![format!("Returned stack {} to its earlier data on node {target}.", operation.stack)]
        }
        "restore" if operation.method == "stale-copy" && volumes.iter().flat_map(all_copies).any(|c| c.foreign) => {
            vec![
                format!("Switched {subject} to the selected data on node {target}."),
                "The copy that was current before is kept, and may have later writes.".into(),
            ]
        }
        "restore" if operation.method == "stale-copy" => {
            vec![
                format!("Reverted {subject} to the stale copy on node {target}."),
                "The copy that was current before is now stale, and may have later writes. Check it before you delete it.".into(),
            ]
        }
        "restore" => {
            let backup = operation.backup_time.map(|time| {
                format!(" from the backup of {}, taken {}", whole_seconds(time), lowercase_first(&ago(time, now)))
            });
            vec![format!("Restored {subject} on node {target}{}.", backup.unwrap_or_default())]
        }
        "repository-check" => vec![format!("Checked {subject}, and found no errors.")],
        "remove" => operation
            .removes
            .iter()
            .map(|copy| format!("Deleted volume {} on node {}.", copy.name, copy.node.hostname))
            .collect(),
        _ => {
            let time = operation.backup_time.map(|time| format!(" at {}", whole_seconds(time)));
            vec![format!("Backed up {subject}{}.", time.unwrap_or_default())]
        }
    };
    if let Some(held) = operation.hold_duration.filter(|_| volumes.iter().any(|volume| !volume.services.is_empty())) {
        lines.push(format!("The tasks were stopped for {}.", GoDuration(held.0 - held.0 % 1_000_000)));
    }
    let directories =
        operation.volumes.iter().filter(|volume| !volume.directory.is_empty() && operation.method.is_empty());
    lines.extend(directories.map(|volume| {
        let (path, id) = (&volume.directory, &operation.id);
        format!(
            "Any previous content of {path} stays in {path}{RESTORE_DIR_PREFIX}{id:.8} (for a mount point, in \
             {path}/{RESTORE_DIR_PREFIX}{id:.8}) until you delete it."
        )
    }));
    // Only a move or a restore has a target, and only these leave stale copies.
    if operation.target.is_some() {
        lines.extend(volumes.iter().filter_map(stale_copies));
        lines.extend(volumes.iter().flat_map(originals));
    }
    lines
}

/// Returns the current copies, the stale copies and the originals.
pub(super) fn all_copies(volume: &SwarmVolume) -> impl Iterator<Item = &VolumeCopy> {
    volume.copies.iter().chain(&volume.stale_copies).chain(&volume.originals)
}

/// Names the place of a copy's data, such as `directory /srv/data on node h1`.
pub(super) fn place(copy: &VolumeCopy) -> String {
    let (kind, name) = if copy.directory.is_empty() { ("volume", &copy.name) } else { ("directory", &copy.directory) };
    format!("{kind} {name} on node {}", node_with_state(&copy.node))
}

/// Describes the unused data that the swarm did not create.
pub(super) fn originals(volume: &SwarmVolume) -> impl Iterator<Item = String> {
    volume.originals.iter().map(|copy| {
        format!("The original data of {} stays in {}. The swarm neither uses nor deletes it.", volume.name, place(copy))
    })
}

/// Describes where a volume's stale copies are and how to delete them. A stale copy is the old data that a move or
/// restore leaves behind. Returns `None` if there are none.
fn stale_copies(volume: &SwarmVolume) -> Option<String> {
    let places = volume.stale_copies.iter().map(|copy| {
        let name = if copy.name == volume.name { String::new() } else { format!(" as {}", copy.name) };
        format!("node {}{name}", node_with_state(&copy.node))
    });
    let places: Vec<String> = places.collect();
    let (copies, pronoun) = match places.len() {
        0 => return None,
        1 => ("A stale copy", "it"),
        _ => ("Stale copies", "them"),
    };
    let verb = if places.len() == 1 { "stays" } else { "stay" };
    let has_down_node = volume.stale_copies.iter().any(|copy| !matches!(copy.node.state.as_str(), "ready" | "removed"));
    let condition = if has_down_node { "first bring back the node that is down, and then " } else { "" };
    // The swarm cannot delete data on a removed node.
    let are_all_removed = volume.stale_copies.iter().all(|copy| copy.node.state == "removed");
    let goal = if are_all_removed { "stop tracking" } else { "delete" };
    let caution = match volume.stale_copies.iter().filter(|copy| copy.has_unique_writes == Some(true)).count() {
        0 => String::new(),
        _ if places.len() == 1 => " It has writes that exist nowhere else.".to_owned(),
        1 => " One of them has writes that exist nowhere else.".to_owned(),
        count => format!(" {count} of them have writes that exist nowhere else."),
    };
    Some(format!(
        "{copies} of volume {0} {verb} on {1}.{caution} To {goal} {pronoun}, {condition}run `swarmlite volume rm --stale {0}`.",
        volume.name,
        places.join(" and on ")
    ))
}

/// Returns how long a drill took, in whole seconds and at least one.
pub(super) fn drill_duration(passed: &PassedDrill) -> GoDuration {
    GoDuration::from_secs((passed.duration.0 / 1_000_000_000).max(1))
}

/// Describes a drill that passed.
pub(super) fn passed_drill(volume: &str, passed: &PassedDrill) -> String {
    let proof = match passed.check.as_str() {
        "command" => "the verify command succeeded",
        "health-check" => "the health check succeeded",
        _ => "the container kept running",
    };
    let (duration, time) = (drill_duration(passed), whole_seconds(passed.backup.time));
    format!(
        "The restore drill of volume {volume} passed in {duration}: the backup of {time} was restored, and {proof}."
    )
}

/// Describes what a drill that passed did not prove.
pub(super) fn drill_caveats(volume: &str, passed: &PassedDrill) -> Vec<String> {
    let unchecked = (passed.check == "start").then(|| {
        "Unless the image has a health check, nothing tested the data. To test it, give the service the label \
         swarmlite.backup.verify-command."
            .to_owned()
    });
    let empty = (passed.backup.size == Some(0)).then(|| {
        format!("Warning: the backup of volume {volume} is empty. Only the service's other volumes had data.")
    });
    let live = passed.live.then(|| {
        "The backup was taken while tasks ran, so the files of a database can be corrupt even if it starts. Only a \
         verify command that loads a dump proves that such a backup is usable."
            .to_owned()
    });
    unchecked.into_iter().chain(empty).chain(live).collect()
}
