//! A copy-on-write table of the endpoints on a node's networks. An endpoint is a container's attachment to a network.

use crate::PagedMap;
use model::{NetworkId, PackedEndpoint, TaskId};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Endpoints by network and task. Clones of the table share the parts that neither has modified.
#[derive(Debug, Clone, Default)]
pub struct EndpointTable(BTreeMap<NetworkId, PagedMap<TaskEntry, ()>>);

/// An endpoint that is compared by its task ID alone, so that a set can index it without a copy of the key.
#[derive(Debug, Clone)]
pub(crate) struct TaskEntry(pub(crate) PackedEndpoint);

// === impl EndpointTable ===

impl EndpointTable {
    /// Adds or replaces an endpoint.
    pub fn insert(&mut self, endpoint: PackedEndpoint) {
        self.0.entry(endpoint.network.clone()).or_default().insert(TaskEntry(endpoint), ());
    }

    /// Removes a task's endpoint from a network.
    pub fn remove(&mut self, network: &NetworkId, task: &TaskId) {
        let Some(entries) = self.0.get_mut(network) else { return };
        entries.remove(task.as_str().as_bytes());
        if entries.is_empty() {
            self.0.remove(network);
        }
    }

    /// Removes all endpoints of a network.
    pub fn remove_network(&mut self, network: &NetworkId) {
        self.0.remove(network);
    }

    /// Returns a task's endpoint on a network.
    pub fn get(&self, network: &NetworkId, task: &TaskId) -> Option<&PackedEndpoint> {
        self.0.get(network)?.get_key(task.as_str().as_bytes()).map(|entry| &entry.0)
    }

    /// Returns true if no network has an endpoint.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all endpoints, ordered by network and task.
    pub fn values(&self) -> impl Iterator<Item = &PackedEndpoint> {
        self.0.values().flat_map(|entries| entries.keys()).map(|entry| &entry.0)
    }

    pub(crate) fn on(&self, network: &NetworkId) -> impl Iterator<Item = &PackedEndpoint> {
        self.0.get(network).into_iter().flat_map(|entries| entries.keys()).map(|entry| &entry.0)
    }

    /// Returns the old and the new version of each endpoint that differs, in one pass over both tables.
    pub(crate) fn changes_from(&self, old: &EndpointTable) -> Vec<(Option<PackedEndpoint>, Option<PackedEndpoint>)> {
        fn key(endpoint: &PackedEndpoint) -> (&NetworkId, &[u8]) {
            (&endpoint.network, endpoint.task_bytes())
        }
        let (mut found, mut old) = (Vec::new(), old.values().peekable());
        for new in self.values() {
            // Fast path: most endpoints are unchanged and share an `Arc`, so this only compares pointers.
            if old.next_if_eq(&new).is_some() {
                continue;
            }
            while let Some(gone) = old.next_if(|other| key(other) < key(new)) {
                found.push((Some(gone.clone()), None));
            }
            let before = old.next_if(|other| key(other) == key(new));
            if before != Some(new) {
                found.push((before.cloned(), Some(new.clone())));
            }
        }
        found.extend(old.map(|gone| (Some(gone.clone()), None)));
        found
    }
}

impl Extend<PackedEndpoint> for EndpointTable {
    fn extend<I: IntoIterator<Item = PackedEndpoint>>(&mut self, endpoints: I) {
        endpoints.into_iter().for_each(|endpoint| self.insert(endpoint));
    }
}

impl FromIterator<PackedEndpoint> for EndpointTable {
    fn from_iter<I: IntoIterator<Item = PackedEndpoint>>(endpoints: I) -> EndpointTable {
        let mut table = EndpointTable::default();
        table.extend(endpoints);
        table
    }
}

impl PartialEq for EndpointTable {
    fn eq(&self, other: &EndpointTable) -> bool {
        self.values().eq(other.values())
    }
}

impl Eq for EndpointTable {}

// === impl TaskEntry ===

impl Borrow<[u8]> for TaskEntry {
    fn borrow(&self) -> &[u8] {
        self.0.task_bytes()
    }
}

impl Ord for TaskEntry {
    fn cmp(&self, other: &TaskEntry) -> Ordering {
        self.0.task_bytes().cmp(other.0.task_bytes())
    }
}

impl PartialOrd for TaskEntry {
    fn partial_cmp(&self, other: &TaskEntry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for TaskEntry {
    fn eq(&self, other: &TaskEntry) -> bool {
        self.0.task_bytes() == other.0.task_bytes()
    }
}

impl Eq for TaskEntry {}
