//! Notes in a copy's record where the copy leaves data that nothing else records.

use super::pass::Pass;
use control::change::stack_copy::is_in_stack;
use model::{ImageReference, StackCopy, Task, VolumeName};
use std::sync::Arc;

/// The maximum number of nodes in a record. The removal searches the others only if they are reachable at the time.
const NODES_MAX: usize = 100;
/// The maximum number of image IDs in a record. Later pushes remove the other images once nothing needs them.
const IMAGE_IDS_MAX: usize = 64;

/// Returns the record with the nodes that have received a task with one of the volumes, and with the copy's images.
pub(super) fn updated(pass: &Pass<'_>) -> StackCopy {
    let (snapshot, mut copy) = (pass.snapshot, pass.copy.clone());
    for name in pass.copy.volumes.keys() {
        let recorded = snapshot.volume(name).map_or(&[][..], |volume| &volume.copies[..]);
        for node in own_tasks(pass, name).into_iter().filter_map(|task| task.node_id.as_ref()) {
            if copy.nodes.len() < NODES_MAX && recorded.iter().all(|known| known.node != *node) {
                copy.nodes.insert(node.clone());
            }
        }
    }
    copy.nodes.retain(|id| snapshot.node(id).is_some());
    copy.image_ids.retain(|id| snapshot.image(id).is_some());
    if !pass.copy.images.is_empty() {
        for image in snapshot.images().filter(|image| image.tags.iter().any(|tag| is_own_tag(pass.copy, tag))) {
            if copy.image_ids.len() < IMAGE_IDS_MAX {
                copy.image_ids.insert(image.id.clone());
            }
        }
    }
    copy
}

/// Returns the assigned tasks that mount the volume, except those of existing services outside the copy.
pub(super) fn own_tasks<'a>(pass: &Pass<'a>, volume: &VolumeName) -> Vec<&'a Arc<Task>> {
    let snapshot = pass.snapshot;
    let is_own = |task: &&Arc<Task>| {
        snapshot.service(&task.service_id).is_none_or(|service| is_in_stack(&service.spec.labels, pass.stack))
    };
    snapshot.tasks_mounting(volume).filter(is_own).collect()
}

/// Returns true if the tag has one of the copy's image names.
pub(super) fn is_own_tag(copy: &StackCopy, tag: &str) -> bool {
    copy.images.contains(ImageReference::new(tag).name())
}
