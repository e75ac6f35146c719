//! Tracks the members of each swarm network (services, tasks and nodes), and computes the updates for each node's
//! agent. A member is described by a record, which is encoded once and shared by all agents. The cost of a change
//! depends on what changed, not on the size of the network.
//!
//! A manager keeps each network's recent changes by Raft log index, so that a reconnecting agent receives only what it
//! missed. The manager also keeps a digest of each network's current records. An agent that presents this digest is up
//! to date, regardless of when or from which manager it got its state.

use crate::DispatcherBugs;
use crate::encoder::encode;
use crate::history::ChangeHistory;
use crate::needs::{
    attachment_record, endpoint_record, is_on_all_nodes, keys_record, node_record, reachable_data_path, service_record,
};
use bytes::Bytes;
use model::{EncryptionStage, Network, NetworkId, Node, NodeId, TemplateContext};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use store::{Commit, Delta, Object, ObjectId, Snapshot};

/// The membership of all networks.
#[derive(Debug, Default)]
pub(crate) struct NetworkMembership {
    by_id: BTreeMap<NetworkId, NetworkMembers>,
    /// The ingress network.
    ingress: Option<NetworkId>,
    /// The networks that every node joins.
    on_all_nodes: BTreeSet<NetworkId>,
    /// The encryption stage for which the key records were built.
    encryption: EncryptionStage,
    injected_bugs: DispatcherBugs,
}

/// The records of one network.
#[derive(Debug, Default)]
struct NetworkMembers {
    /// One record for the network itself, and one for each member. The record with the network's encryption keys is
    /// stored under the cluster's ID.
    records: BTreeMap<ObjectId, MemberRecord>,
    /// An order-independent digest of all records.
    digest: u64,
    /// The IDs of recently added, changed or removed records. An agent whose version predates this history gets all
    /// records.
    changes: ChangeHistory<ObjectId>,
    /// The log index at which the records were last rebuilt from a snapshot. A rebuild does not see individual commits,
    /// so the history may lack earlier changes that other managers sent to their agents. If an agent got its version
    /// from another manager and that version predates this index, it needs all records.
    incomplete_up_to: u64,
    /// The number of records per node. These nodes are notified when the network changes.
    nodes: BTreeMap<NodeId, usize>,
}

/// The encoded record of an object on a network.
#[derive(Debug, PartialEq, Eq)]
struct MemberRecord {
    bytes: Bytes,
    /// The node that the object is on.
    node: Option<NodeId>,
}

/// An agent's version of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NetworkVersion {
    /// The log index that it reflects.
    pub(crate) index: u64,
    /// The digest of all its records.
    pub(crate) digest: u64,
    /// Whether this manager sent the version. If so, this manager has seen every record that the agent has.
    pub(crate) is_from_this_manager: bool,
}

/// The changes to one network that an agent lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NetworkDelta {
    pub(crate) network: NetworkId,
    /// Whether this is the complete state instead of a delta.
    pub(crate) complete: bool,
    pub(crate) put: Vec<(ObjectId, Bytes)>,
    pub(crate) removed: Vec<ObjectId>,
    /// The digest of the network's current records.
    pub(crate) digest: u64,
}

// === impl NetworkMembership ===

impl NetworkMembership {
    pub(crate) fn new(injected_bugs: DispatcherBugs) -> NetworkMembership {
        NetworkMembership { injected_bugs, ..NetworkMembership::default() }
    }

    /// Applies a commit and returns the nodes to notify. `snapshot` must be at least as new as the commit.
    pub(crate) fn commit(&mut self, commit: &Commit, snapshot: &Snapshot) -> BTreeSet<NodeId> {
        // Records are built from the snapshot, which can be newer than the commit (`is_late`). An object that the
        // commit adds may already be gone from the snapshot, so this manager never builds its record. But another
        // manager may have sent that record to an agent. If that agent reconnects to this manager, it must be told to
        // remove the record. A late commit therefore adds its objects to the change history even if their records are
        // unchanged.
        let at = snapshot.index();
        let is_late = at > commit.index;
        let (mut changed, mut affects_all) = (BTreeSet::new(), false);
        for delta in &commit.deltas {
            if let ObjectId::Network(id) = delta.id() {
                let is_global = |o: &Object| matches!(o, Object::Network(network) if is_on_all_nodes(network));
                affects_all |= [&delta.before, &delta.after].into_iter().flatten().any(is_global);
                self.refresh_special_networks(snapshot);
                self.rebuild(&id, at, snapshot);
                changed.insert(id);
                continue;
            }
            if let ObjectId::Cluster(_) = delta.id() {
                self.encryption = control::encryption::stage(snapshot);
            }
            for (network, object) in self.touched(delta, snapshot) {
                let Some(members) = self.by_id.get_mut(&network) else { continue };
                let record = snapshot
                    .network(&network)
                    .and_then(|n| MemberRecord::build(snapshot, n, &object, self.injected_bugs));
                if members.put(at, &object, record) {
                    changed.insert(network);
                } else if is_late {
                    members.record_change(at, object);
                }
            }
        }
        affects_all |= !changed.is_disjoint(&self.on_all_nodes);
        if affects_all {
            return snapshot.nodes().map(|node| node.id.clone()).collect();
        }
        let changed_networks = changed.iter().filter_map(|id| self.by_id.get(id));
        changed_networks.flat_map(|members| members.nodes.keys()).cloned().collect()
    }

    /// Rebuilds all networks from a snapshot, at startup and after commits were missed.
    pub(crate) fn resync(&mut self, snapshot: &Snapshot) {
        self.refresh_special_networks(snapshot);
        self.encryption = control::encryption::stage(snapshot);
        let ids: BTreeSet<NetworkId> = self.by_id.keys().chain(snapshot.networks().map(|n| &n.id)).cloned().collect();
        ids.iter().for_each(|id| self.rebuild(id, snapshot.index(), snapshot));
    }

    /// Returns the networks that every node joins, regardless of its tasks.
    pub(crate) fn on_all_nodes(&self) -> &BTreeSet<NetworkId> {
        &self.on_all_nodes
    }

    /// Returns the encryption stage for which the key records were built.
    pub(crate) fn encryption(&self) -> EncryptionStage {
        self.encryption
    }

    fn refresh_special_networks(&mut self, snapshot: &Snapshot) {
        self.ingress = snapshot.networks().find(|n| n.spec.ingress).map(|n| n.id.clone());
        self.on_all_nodes = snapshot.networks().filter(|n| is_on_all_nodes(n)).map(|n| n.id.clone()).collect();
    }

    /// Returns the changes that an agent with the `known` version lacks, or `None` if there are none. If the agent is
    /// up to date, advances `known` to `index`, which is the log index of the last applied commit.
    pub(crate) fn delta_for(
        &self,
        network: &NetworkId,
        known: Option<&mut NetworkVersion>,
        index: u64,
    ) -> Option<NetworkDelta> {
        let members = self.by_id.get(network)?;
        let changed = match known {
            Some(known) if known.digest == members.digest => {
                (known.index, known.is_from_this_manager) = (index, true);
                return None;
            }
            // The agent received a newer state from another manager.
            Some(known) if known.index > index => return None,
            Some(known) if known.is_from_this_manager || known.index >= members.incomplete_up_to => {
                members.changes.after(known.index)
            }
            _ => None,
        };
        let (complete, mut put, mut removed) = (changed.is_none(), Vec::new(), Vec::new());
        match changed {
            None => put.extend(members.records.iter().map(|(id, record)| (id.clone(), record.bytes.clone()))),
            Some(ids) => {
                for id in ids.collect::<BTreeSet<_>>() {
                    match members.records.get(id) {
                        Some(record) => put.push((id.clone(), record.bytes.clone())),
                        None => removed.push(id.clone()),
                    }
                }
            }
        }
        Some(NetworkDelta { network: network.clone(), complete, put, removed, digest: members.digest })
    }

    /// Returns the (network, object) pairs whose records a change may affect.
    fn touched(&self, delta: &Delta, snapshot: &Snapshot) -> BTreeSet<(NetworkId, ObjectId)> {
        let mut found = BTreeSet::new();
        for object in [&delta.before, &delta.after].into_iter().flatten() {
            found.extend(self.networks_of(object).into_iter().map(|network| (network, object.id())));
        }
        if let ObjectId::Cluster(_) = delta.id() {
            found.extend(snapshot.networks().map(|network| (network.id.clone(), delta.id())));
        }
        // A container's record depends on its node's address, and on the node properties that hostname templates can
        // use. If these change, rebuild the records of all containers on the node.
        let record_inputs = |node: &Node| (reachable_data_path(node), TemplateContext::from(node));
        if let (Some(Object::Node(before)), Some(Object::Node(after))) = (&delta.before, &delta.after)
            && record_inputs(before) != record_inputs(after)
        {
            for task in snapshot.tasks_on_node(&after.id) {
                found.extend(task.attachments.iter().map(|a| (a.network.clone(), ObjectId::from(&task.id))));
            }
            let node = ObjectId::from(&after.id);
            for user in snapshot.users_of(&node).filter_map(|id| snapshot.get(id)) {
                found.extend(self.networks_of(&user).into_iter().map(|network| (network, user.id())));
            }
        }
        found
    }

    /// Returns the networks that an object may be on.
    fn networks_of(&self, object: &Object) -> Vec<NetworkId> {
        let ingress = self.ingress.iter().cloned();
        match object {
            Object::Node(_) => ingress.collect(),
            Object::Service(service) => {
                let addresses = service.endpoint.addresses.iter().map(|a| &a.network);
                let named = service.effective_spec().task.swarm_networks().chain(addresses).cloned();
                let uses_ingress = !service.endpoint.ports.is_empty() || service.effective_spec().has_routes();
                named.chain(ingress.filter(|_| uses_ingress)).collect()
            }
            Object::Task(task) => task.attachments.iter().map(|a| a.network.clone()).collect(),
            Object::NetworkAttachment(at) => vec![at.attachment.network.clone()],
            _ => Vec::new(),
        }
    }

    /// Rebuilds all records of a network, which may have been created or removed.
    fn rebuild(&mut self, id: &NetworkId, at: u64, snapshot: &Snapshot) {
        let Some(network) = snapshot.network(id) else {
            self.by_id.remove(id);
            return;
        };
        let members = self.by_id.entry(id.clone()).or_default();
        let mut ids = possible_members(snapshot, network);
        ids.extend(members.records.keys().cloned());
        for id in ids {
            let record = MemberRecord::build(snapshot, network, &id, self.injected_bugs);
            members.put(at, &id, record);
        }
        members.incomplete_up_to = at;
    }
}

/// Returns all objects that may have a record on the network.
fn possible_members(snapshot: &Snapshot, network: &Network) -> BTreeSet<ObjectId> {
    let id = ObjectId::from(&network.id);
    let mut found: BTreeSet<ObjectId> = snapshot.users_of(&id).cloned().collect();
    // A service that is leaving the network still has tasks on it for a while.
    let tasks = found.iter().filter_map(|id| if let ObjectId::Task(id) = id { snapshot.task(id) } else { None });
    let services: Vec<ObjectId> = tasks.map(|task| ObjectId::from(&task.service_id)).collect();
    found.extend(services);
    if network.spec.ingress {
        found.extend(snapshot.services().map(|s| ObjectId::from(&s.id)));
        found.extend(snapshot.nodes().map(|n| ObjectId::from(&n.id)));
    }
    found.extend(snapshot.cluster().map(|cluster| ObjectId::from(&cluster.id)));
    found.insert(id);
    found
}

// === impl NetworkMembers ===

impl NetworkMembers {
    /// Inserts, replaces or removes a record. Returns `false` if nothing changed.
    fn put(&mut self, at: u64, id: &ObjectId, record: Option<MemberRecord>) -> bool {
        if self.records.get(id) == record.as_ref() {
            return false;
        }
        if let Some(old) = self.records.remove(id) {
            self.digest = self.digest.wrapping_sub(old.digest(id));
            if let Some(node) = old.node
                && let Some(count) = self.nodes.get_mut(&node)
            {
                *count -= 1;
                if *count == 0 {
                    self.nodes.remove(&node);
                }
            }
        }
        if let Some(new) = record {
            self.digest = self.digest.wrapping_add(new.digest(id));
            if let Some(node) = &new.node {
                *self.nodes.entry(node.clone()).or_default() += 1;
            }
            self.records.insert(id.clone(), new);
        }
        self.record_change(at, id.clone());
        true
    }

    /// Adds the object to the history, so that it is resent to agents with an older version.
    fn record_change(&mut self, at: u64, id: ObjectId) {
        self.changes.record(at, id, self.records.len());
    }
}

// === impl MemberRecord ===

impl MemberRecord {
    /// Builds an object's record, or `None` if the object is not on the network.
    fn build(
        snapshot: &Snapshot,
        network: &Network,
        id: &ObjectId,
        injected_bugs: DispatcherBugs,
    ) -> Option<MemberRecord> {
        let (bytes, node) = match snapshot.get(id)? {
            Object::Network(network) => (encode(&*control::rehearsal::isolate_network(snapshot, network)), None),
            Object::Cluster(cluster) => (encode(&keys_record(&cluster, network)?), None),
            Object::Service(service) => (encode(&service_record(snapshot, &service, network)?), None),
            Object::Task(task) => {
                let mut endpoint = endpoint_record(&task, snapshot.node(task.node_id.as_ref()?)?, network)?;
                endpoint.is_ready |= injected_bugs.offer_early.is_on();
                (encode(&endpoint), Some(endpoint.node))
            }
            Object::NetworkAttachment(at) => {
                let endpoint = attachment_record(&at, snapshot.node(&at.node)?, network)?;
                (encode(&endpoint), Some(endpoint.node))
            }
            Object::Node(node) => (encode(&node_record(&node, network)?), Some(node.id.clone())),
            _ => return None,
        };
        Some(MemberRecord { bytes, node })
    }

    /// Returns a digest that is the same on all managers of one release. Another release may hash differently. An agent
    /// that switches to a manager of that release may then receive the complete state once.
    fn digest(&self, id: &ObjectId) -> u64 {
        let mut hasher = DefaultHasher::new();
        (id.as_str(), &self.bytes).hash(&mut hasher);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests;
