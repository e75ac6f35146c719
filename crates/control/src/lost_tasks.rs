//! Services that must [never run a replica twice](model::Service::never_runs_twice).
//!
//! A node that is down may only be cut off from the managers, and its tasks may still write to shared storage. Such a
//! *lost* task therefore keeps its slot until its node reports on it, or a user removes the node or sets another label, or
//! continues from another copy of its volume. It is never orphaned or deleted meanwhile, so no other record is needed.
//!
//! Updates, drains and rebalancing never start the new task first either, because the old task's node could be cut off
//! before it receives the stop request (`planning::order`).

use crate::eligibility::is_down;
use crate::volume_location::{Evidence, node_name, observe, pinned_volumes};
use model::{Node, OnNodeLoss, Task, VolumeName};
use store::Snapshot;

/// Returns the task's node if the task is lost there, and its service waits for it.
pub fn awaited_node<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Node> {
    let node = snapshot.node(task.node_id.as_ref()?).filter(|node| is_down(Some(node)))?;
    let service = snapshot.service(&task.service_id)?;
    let spec = &service.spec;
    let may_run = !task.status.state.is_terminal() && !task.is_held_back() && !task.failover.was_held_back;
    let has_moved = |volume: VolumeName| {
        observe(snapshot, &volume, Evidence::Started).copy_of(&spec.name).is_some_and(|copy| copy.node != node.id)
    };
    (may_run && service.never_runs_twice() && !pinned_volumes(task, service).any(has_moved)).then_some(node)
}

/// Explains the wait of a task whose slot has a lost one.
pub fn obstacle(snapshot: &Snapshot, task: &Task) -> Option<String> {
    snapshot.service(&task.service_id).filter(|service| service.never_runs_twice())?;
    let mut others = snapshot.tasks_of_slot(task).filter(|other| other.id != task.id);
    others.find_map(|other| awaited_node(snapshot, other)).map(|node| explain(snapshot, node))
}

/// Explains why a replacement waits for this node, and how to continue.
pub fn explain(snapshot: &Snapshot, node: &Node) -> String {
    let name = node_name(snapshot, &node.id);
    // A host that has joined again has two nodes with its name.
    let is_ambiguous = snapshot.nodes().any(|other| other.id != node.id && node_name(snapshot, &other.id) == name);
    let target = if is_ambiguous { node.id.as_str() } else { name };

    format!(
        "waiting for node {name}, which is down and may still run the old task; if the task has stopped, run \
         `swarmlite node rm {target}`, or set the label {}=start-empty",
        OnNodeLoss::LABEL
    )
}
