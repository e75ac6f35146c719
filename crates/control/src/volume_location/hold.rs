//! Finds the volume operation (a move, backup, restore or removal) that keeps a task from running. Such an operation
//! *holds* the task's volumes. A task of a stack copy also waits until its volumes have their data.

use super::backed_up_paths::path_names;
use model::{CopiedData, CopyPhase, NodeId, OperationKind, STACK_LABEL, StackCopy, Task, VolumeName, VolumeOperation};
use store::Snapshot;

/// Returns the operation that is in progress on the volume, if any.
pub fn operation_in_progress<'a>(snapshot: &'a Snapshot, volume: &VolumeName) -> Option<&'a VolumeOperation> {
    snapshot.operations_of(volume).map(AsRef::as_ref).find(|operation| operation.is_in_progress())
}

/// If an operation holds one of the task's volumes, returns that volume and the operation.
///
/// An operation affects only the nodes that it involves, because a task on any other node uses a different copy of the
/// volume. A task without a node is always affected, because it could be placed on any node.
pub fn hold_on<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<(VolumeName, &'a VolumeOperation)> {
    if snapshot.volume_operations().len() == 0 {
        return None;
    }
    let node = task.node_id.as_ref().or(task.for_node.as_ref());
    let mut names = task.local_mounts().map(|mount| mount.name).chain(path_names(snapshot, task));
    names.find_map(|name| {
        let operation = operation_in_progress(snapshot, &name).filter(|operation| operation.holds(&name))?;
        node.is_none_or(|node| involves(operation, node)).then_some((name, operation))
    })
}

/// Returns the restore that keeps a whole stack stopped.
pub fn holding_restore<'a>(snapshot: &'a Snapshot, stack: &str) -> Option<&'a VolumeOperation> {
    let mut operations = snapshot.volume_operations().map(AsRef::as_ref);
    operations.find(|operation| operation.holds_tasks() && operation.restored_stack() == Some(stack))
}

/// Returns the status of a task that cannot be placed because one of its volumes is held.
pub(crate) fn hold_reason(snapshot: &Snapshot, task: &Task) -> Option<String> {
    if let Some(reason) = missing_data(snapshot, task) {
        return Some(reason);
    }
    let (volume, operation) = hold_on(snapshot, task)?;
    Some(format!("{}; the task starts afterward", describe_operation(snapshot, &volume, operation)))
}

/// Returns the status of a task of a stack copy, if its data or the other services may be missing.
pub(crate) fn missing_data(snapshot: &Snapshot, task: &Task) -> Option<String> {
    let copies = snapshot.cluster().map(|cluster| &cluster.stack_copies).filter(|copies| !copies.is_empty())?;
    let stack = snapshot.service(&task.service_id)?.spec.labels.get(STACK_LABEL)?;
    let copy = copies.get(stack)?;
    task.local_mounts().find_map(|mount| describe_missing_data(stack, copy, &mount.name)).or_else(|| {
        // Until all services of the copy exist, their names may lead to the original.
        let mut networks = task.spec.swarm_networks().filter_map(|id| snapshot.network(id));
        let shared = networks.find(|network| copy.shared.contains(network.spec.name.as_str()))?;
        (copy.phase == CopyPhase::Deploying).then(|| {
            format!(
                "a task on the shared network {} waits until stack copy {stack} is deployed; if the deployment has \
                 failed, run it again",
                shared.spec.name
            )
        })
    })
}

fn describe_missing_data(stack: &str, copy: &StackCopy, name: &VolumeName) -> Option<String> {
    let next = if copy.waiting.is_empty() { "the task starts afterward" } else { copy.waiting.as_str() };
    let Some(volume) = copy.volumes.get(name) else {
        let is_own = !copy.is_drill && StackCopy::is_own_name(stack, name.as_str());
        return is_own.then(|| match copy.phase {
            CopyPhase::Deploying => format!(
                "volume {name} waits until stack copy {stack} is deployed; if the deployment has failed, run it again"
            ),
            CopyPhase::Deployed => format!("volume {name} has yet to be added to stack copy {stack}; {next}"),
            CopyPhase::Removing => format!("stack copy {stack} is being removed"),
        });
    };
    Some(match (&volume.data, &volume.from) {
        (CopiedData::Ready(_), _) if copy.unchecked.contains(name) => {
            format!("volume {name} waits for the check that no node has a volume of that name; {next}")
        }
        (CopiedData::Ready(_), _) => return None,
        (CopiedData::Failed(reason), _) => {
            format!("volume {name} has no data: {reason}; to try again, deploy the stack again")
        }
        (_, None) => format!("volume {name} waits for the other volumes of stack copy {stack}; {next}"),
        (CopiedData::AwaitingBackup(_), Some(from)) => {
            format!("volume {name} waits for a new backup of volume {from}; {next}")
        }
        (CopiedData::Pending, Some(from)) => {
            format!("volume {name} is being restored from a backup of volume {from}; {next}")
        }
    })
}

fn involves(operation: &VolumeOperation, node: &NodeId) -> bool {
    match &operation.kind {
        OperationKind::Remove { copies, .. } => copies.iter().any(|(on, _)| on == node),
        _ => operation.source.as_ref() == Some(node) || operation.target.as_ref() == Some(node),
    }
}

/// Describes what the operation does with the volume, such as `volume rows is being moved to node b`.
pub fn describe_operation(snapshot: &Snapshot, volume: &VolumeName, operation: &VolumeOperation) -> String {
    let target = operation.target.as_ref().map_or("", |node| node_name(snapshot, node));
    match operation.kind {
        OperationKind::Move => format!("volume {volume} is being moved to node {target}"),
        OperationKind::Restore { .. } => format!("{} is being restored on node {target}", volume.described()),
        OperationKind::Backup(_) | OperationKind::StateBackup => format!("{} is being backed up", volume.described()),
        OperationKind::RepositoryCheck { .. } => "the backup repository is being checked".to_owned(),
        OperationKind::Remove { includes_current: true, .. } => {
            format!("copies of volume {volume} are being removed, including current data")
        }
        OperationKind::Remove { .. } => format!("stale copies of volume {volume} are being removed"),
    }
}

/// Returns the node's host name, or else its ID.
pub fn node_name<'a>(snapshot: &'a Snapshot, id: &'a NodeId) -> &'a str {
    let description = snapshot.node(id).and_then(|node| node.description.as_ref());
    description.map(|d| d.hostname.as_str()).filter(|name| !name.is_empty()).unwrap_or(id.as_str())
}
