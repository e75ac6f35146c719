//! Tells the volumes that the swarm created from those of Docker Compose and of users.

use model::{ComposeMember, FoundData, NodeId, STACK_LABEL, StackCopy, Task, Volume};
use store::Snapshot;

/// Returns true if nothing shows that the swarm created the volume that a node has reported. An empty volume without
/// labels belongs to nobody. A record that lists the copy as foreign overrides this result.
pub(crate) fn is_foreign(snapshot: &Snapshot, record: &Volume, node: &NodeId, found: &FoundData) -> bool {
    let has_label = |key: &str| found.labels.contains_key(key);
    if has_label(STACK_LABEL) || has_label(StackCopy::VOLUME_LABEL) {
        return false;
    }
    let has_data = found.has_data || record.replaced.iter().any(|copy| copy.node == *node);
    // The swarm has no record of the volumes of global services and of several replicas.
    let has_written = |task: &Task| {
        task.node_id.as_ref() == Some(node)
            && task.has_started()
            && task.local_mounts().any(|mount| mount.name == record.id && !mount.read_only)
    };
    let is_used = record.copy_on(node).is_some() || snapshot.tasks_mounting(&record.id).any(|task| has_written(task));
    has_label(ComposeMember::PROJECT_LABEL) || has_data && !is_used
}
