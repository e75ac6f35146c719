//! Lists the data that should have a standby.

use crate::backup_scope::{Omission, data_mounts};
use control::change::stop::services_of;
use control::volume_location::on_node_loss;
use control::volume_moves::group::{Group, current_copies, locate, used_copies};
use control::volume_moves::require_no_bound_paths;
use model::{DataSource, NodeId, OnNodeLoss, STACK_LABEL, Service, Standby};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The maximum number of volumes in a standby. Each has two keeper containers on the standby's node.
const VOLUMES_MAX: usize = 64;

/// The data that a stack has on one node.
pub struct Need<'a> {
    /// The stack.
    pub stack: &'a str,
    /// The node.
    pub source: NodeId,
    /// The volumes, and the services that need them.
    pub group: Group<'a>,
    /// The reason why the stack could not continue from a standby, with the remedy.
    pub obstacle: Option<String>,
    pub(super) snapshot: &'a Snapshot,
}

/// Returns true if the stack with these services should have a standby. A label on any of them replaces the swarm's policy.
pub fn is_wanted(snapshot: &Snapshot, services: &[&Service]) -> bool {
    let has_label = services.iter().any(|service| OnNodeLoss::is_requested(&service.spec));
    let mut deciding = services.iter().filter(|service| !has_label || OnNodeLoss::is_requested(&service.spec));
    deciding
        .any(|service| on_node_loss(snapshot, service) == OnNodeLoss::Failover && !snapshot.is_of_stack_copy(service))
}

/// Returns the data of all stacks that should have a standby.
pub fn needs(snapshot: &Snapshot) -> Vec<Need<'_>> {
    let asking = snapshot.services().filter(|service| on_node_loss(snapshot, service) == OnNodeLoss::Failover);
    let stacks = asking.filter_map(|service| service.spec.labels.get(STACK_LABEL)).collect::<BTreeSet<_>>();
    let is_due = |stack: &&String| is_wanted(snapshot, &Vec::from_iter(services_of(snapshot, stack)));
    stacks.into_iter().filter(is_due).flat_map(|stack| needs_of(snapshot, stack)).collect()
}

/// Returns the data of a stack on each node, whatever its policy. Data that each node has for itself is omitted.
pub fn needs_of<'a>(snapshot: &'a Snapshot, stack: &'a str) -> Vec<Need<'a>> {
    let starts_empty =
        |service: &&Service| OnNodeLoss::from_labels(Some(&service.spec), None) == Some(OnNodeLoss::StartEmpty);
    let services = || services_of(snapshot, stack).filter(|service| !starts_empty(service));
    let written = data_mounts(snapshot, services()).into_iter().map(|mount| (mount.source, mount.omission));
    let read = services()
        .flat_map(|service| service.local_mounts(1).filter(move |own| own.read_only && own.is_pinned_in(service)));
    let (mut groups, mut obstacle) = (BTreeMap::<NodeId, Group<'a>>::new(), None);
    for (source, omission) in written.chain(read.map(|mount| (DataSource::Volume(mount.name), None))) {
        let name = match (&source, omission) {
            (_, Some(Omission::External)) | (DataSource::Anonymous(_), _) => continue,
            (DataSource::Volume(_), Some(Omission::Unpinned)) | (DataSource::Bind(_), Some(Omission::OptedOut)) => {
                continue;
            }
            (DataSource::Bind(path), _) => {
                obstacle = Some(format!(
                    "a standby cannot have the host path {path}; use a named volume or a relative mount, or name the path in \
                     the service label {} if it has no data",
                    labels::BACKUP_EXCLUDE
                ));
                continue;
            }
            (DataSource::Volume(name), _) => name,
        };
        for node in used_copies(snapshot, &locate(snapshot, name)).into_iter().map(|copy| &copy.node) {
            match Group::of(snapshot, name, Some(node)) {
                Ok(linked) if linked.require_pinned().is_err() && omission == Some(Omission::OptedOut) => {}
                Ok(linked) => groups.entry(node.clone()).or_default().absorb(linked),
                Err(error) => obstacle = Some(error.to_string()),
            }
        }
    }
    let need = |(source, mut group): (NodeId, Group<'a>)| {
        let services = group.services.iter().map(|service| (&service.spec.name, *service)).collect::<BTreeMap<_, _>>();
        group.services = services.into_values().collect();
        let obstacle = obstacle.clone().or_else(|| group_obstacle(snapshot, &group, &source));
        Need { stack, source, group, obstacle, snapshot }
    };
    groups.into_iter().map(need).collect()
}

/// Returns true if the standby copies this node, or the node that its host was before it joined the swarm again.
pub fn is_of_source(snapshot: &Snapshot, standby: &Standby, source: &NodeId) -> bool {
    standby.source == *source
        || !standby.is_closed
            && has_current_data(snapshot, standby, source)
            && !has_current_data(snapshot, standby, &standby.source)
}

pub(super) fn has_current_data(snapshot: &Snapshot, standby: &Standby, node: &NodeId) -> bool {
    standby.volumes.iter().any(|name| current_copies(&locate(snapshot, name)).any(|copy| copy.node == *node))
}

fn group_obstacle(snapshot: &Snapshot, group: &Group<'_>, source: &NodeId) -> Option<String> {
    let leaves_alone = |service: &&&std::sync::Arc<Service>| on_node_loss(snapshot, service) == OnNodeLoss::StartEmpty;
    let starts_empty = group.services.iter().find(leaves_alone).map(|service| {
        format!(
            "service {} would start empty on another node; give it the label {}=failover",
            service.spec.name,
            OnNodeLoss::LABEL
        )
    });
    let is_too_large = (group.volumes.len() > VOLUMES_MAX)
        .then(|| format!("a standby has at most {VOLUMES_MAX} volumes; split the stack"));
    let is_unpinned = group.require_pinned().err().map(|error| error.to_string());
    is_too_large.or(starts_empty).or(is_unpinned).or_else(|| require_no_bound_paths(snapshot, group, source).err())
}

impl Need<'_> {
    /// Returns true if the standby is one of this data, although perhaps of other volumes.
    pub fn concerns(&self, standby: &Standby) -> bool {
        standby.stack == self.stack && is_of_source(self.snapshot, standby, &self.source)
    }
}
