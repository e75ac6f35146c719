//! A swarm that went back in time: its managers' disks were restored, and other nodes have seen a newer state.
//!
//! Those nodes get no session, so their containers keep running. The leader pauses everything that acts on the state,
//! because it could start a database on old data. `init --force-new-cluster` continues, at a log position that is ahead
//! of every node. See ADR 24.

use crate::alert_kind::one_line;
use crate::volume_location::{Evidence, node_name, observe};
use compact::Collect;
use model::{NewerState, Node, NodeId, ReplacedCopy, TaskId, TaskSummary, Volume, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Kind, Snapshot, Transaction};

/// The cause and the remedy, for every status.
pub const MESSAGE: &str = "the swarm's state was restored from an older copy, and nodes that have seen a newer one keep \
    their containers but take no changes; to see what is newer and continue, run `swarmlite init --force-new-cluster` \
    on a manager";

/// The maximum number of changes that are described for one node.
const CHANGES_MAX: usize = 50;
/// The maximum number of moved volumes that are recorded for one node.
const MOVED_MAX: usize = 1000;

fn witnesses(state: &Snapshot) -> impl Iterator<Item = (&Node, &NewerState)> {
    state.nodes().filter_map(|node| Some((&**node, node.status.newer_state.as_deref()?)))
}

/// Returns whether any node reports a newer state.
pub fn is_reported(state: &Snapshot) -> bool {
    witnesses(state).next().is_some()
}

/// Returns whether the leader must not act on the state.
pub fn is_paused(state: &Snapshot) -> bool {
    witnesses(state).any(|(_, newer)| newer.is_proven)
}

/// Returns whether a user's change would have no effect during the pause. Nodes and settings can still be changed.
pub fn blocks(state: &Snapshot, tx: &Transaction) -> bool {
    let kind = |change: &Change| match change {
        Change::Put(object) => object.kind(),
        Change::Remove(id) => id.kind(),
    };
    let kinds = || tx.changes.iter().map(kind);
    !kinds().any(|kind| kind == Kind::Node) && kinds().any(|kind| kind != Kind::Cluster) && is_paused(state)
}

/// Lists what is newer than the state, and what happens to it when the swarm continues.
pub fn describe(state: &Snapshot) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, newer) in witnesses(state) {
        let name = node_name(state, &node.id);
        for (volume, service) in &newer.moved_volumes {
            lines.push(one_line(&format!(
                "{name}: volume {volume} has moved here; service {service} will keep using this copy"
            )));
        }
        match &newer.changes {
            None => lines.push(format!("{name}: the node has not listed its tasks; see `docker ps` there")),
            Some(changes) if changes.is_empty() => lines.push(format!("{name}: its tasks match the state")),
            Some(changes) => lines.extend(changes.iter().map(|change| format!("{name}: {change}"))),
        }
    }
    if !lines.is_empty() {
        let absent = state
            .nodes()
            .filter(|node| node.status.state != model::NodeState::Ready && node.status.newer_state.is_none());
        lines.extend(
            absent.map(|node| {
                format!("{}: the node is not connected, and may have newer data", node_name(state, &node.id))
            }),
        );
    }
    lines
}

/// Adds to `newer` how the active tasks of a node differ from the state.
pub fn compare(state: &Snapshot, node: &NodeId, tasks: &[TaskSummary], newer: &mut NewerState) {
    let (mut changes, mut moved) = (BTreeSet::new(), BTreeSet::new());
    for TaskSummary { service, slot, spec_version, image, volumes, .. } in
        tasks.iter().filter(|task| state.task(&task.id).is_none())
    {
        changes.insert(match state.service_named(service) {
            None => {
                format!("service {service} is newer than the state; its tasks will stop, and its named volumes stay")
            }
            Some(known) if known.spec_version != *spec_version => {
                let old = known.spec.task.container().map_or("", |container| &container.image);
                format!(
                    "service {service} was updated (image {image}); it will return to its earlier version (image {old})"
                )
            }
            Some(_) => format!("service {service} has newer tasks, which will be replaced"),
        });
        let is_elsewhere = |name: &&VolumeName| {
            // A replica that was added since has started with an empty volume of the same name.
            let slots = state.tasks_mounting(name).filter(|task| task.service_name == *service).map(|task| task.slot);
            *slot <= slots.max().unwrap_or(1)
                && observe(state, name, Evidence::Started).copy_of(service).is_some_and(|copy| copy.node != *node)
        };
        moved.extend(volumes.iter().filter(is_elsewhere).map(|name| (name.clone(), service.clone())));
    }
    let services = tasks.iter().map(|task| &task.service).collect_set();
    for task in state.tasks_on_node(node).filter(|task| task.is_active() && !services.contains(&task.service_name)) {
        let data = if task.has_local_volumes() { ", and its volumes here may be outdated" } else { "" };
        changes.insert(format!("service {} no longer runs here{data}; it will start again", task.service_name));
    }
    let omitted = (changes.len() > CHANGES_MAX).then(|| format!("and {} more", changes.len() - CHANGES_MAX));
    newer.changes = Some(changes.iter().take(CHANGES_MAX).map(|line| one_line(line)).chain(omitted).collect());
    newer.moved_volumes = moved.into_iter().take(MOVED_MAX).collect();
}

/// Ends the pause. Volumes that have moved stay where they are, and their previous copies become stale.
pub fn resume(state: &Snapshot, tx: &mut Transaction) {
    let (mut volumes, mut stale_tasks) = (BTreeMap::<&VolumeName, Volume>::new(), BTreeMap::<&TaskId, u64>::new());
    for (node, newer) in witnesses(state) {
        for (name, service) in &newer.moved_volumes {
            let volume = volumes.entry(name).or_insert_with(|| observe(state, name, Evidence::Started));
            let Some(old) = volume.copy_of(service).filter(|copy| copy.node != node.id).cloned() else { continue };
            // These tasks would count as evidence that the data is still at the previous place.
            let tasks = state.tasks_mounting(name).filter(|task| old.services.contains(&task.service_name));
            stale_tasks.extend(tasks.map(|task| (&task.id, task.meta.version)));
            let origin = volume.copy_on(&node.id).map(|copy| copy.origin.clone()).unwrap_or_default();
            let mut services = old.services;
            services.extend(
                volume
                    .copies
                    .extract_if(.., |copy| copy.node == old.node || copy.node == node.id)
                    .flat_map(|copy| copy.services),
            );
            volume.copies.push(model::VolumeCopy {
                node: node.id.clone(),
                hostname: node_name(state, &node.id).to_owned(),
                engine_id: node.description.as_ref().map(|own| own.engine.id.clone()).unwrap_or_default(),
                since: tx.at,
                origin,
                services,
                staleness: None,
            });
            volume.replaced.retain(|copy| copy.node != node.id || copy.name != *name);
            volume.replaced.push(ReplacedCopy {
                node: old.node,
                hostname: old.hostname,
                name: name.clone(),
                replaced_at: tx.at,
                origin: old.origin,
                staleness: None,
            });
        }
        let mut node = node.clone();
        (node.status.newer_state, node.status.message) = (None, String::new());
        tx.update(node);
    }
    for (name, volume) in volumes {
        match state.volume(name) {
            Some(_) => tx.update(volume),
            None => tx.create(volume),
        };
    }
    for (id, version) in stale_tasks {
        tx.remove(id, version);
    }
}
