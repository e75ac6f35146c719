//! A compact in-memory form of [`EndpointRecord`], which describes one container on one network. A node holds a record
//! for every container on its networks, both in the daemon and in the separate data path process. In a large swarm, the
//! size of these records therefore determines the node's memory usage.

use crate::{EndpointRecord, NetworkId, NodeId, ServiceId, TaskId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// The length of every ID.
const ID_LEN: usize = 25;
/// Separates names. This byte never occurs in UTF-8.
const SEPARATOR: u8 = 0xff;

static GROUPS: Mutex<Interner<EndpointGroup>> = Mutex::new(Interner::new());
static NODES: Mutex<Interner<(NodeId, IpAddr)>> = Mutex::new(Interner::new());

/// An immutable [`EndpointRecord`] in two allocations instead of nine. It is cheap to clone and serializes exactly like
/// an `EndpointRecord`. It dereferences to [`EndpointGroup`], which holds the fields shared with other endpoints.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EndpointRecord", into = "EndpointRecord")]
pub struct PackedEndpoint(Arc<Fields>);

#[derive(PartialEq, Eq)]
struct Fields {
    /// The concatenation of the aliases (each followed by [`SEPARATOR`]), the container's name and the task ID. The
    /// task ID is omitted if the name already ends with it.
    text: Box<[u8]>,
    addresses: Addresses,
    group: Arc<EndpointGroup>,
    node: Arc<(NodeId, IpAddr)>,
}

#[derive(PartialEq, Eq)]
enum Addresses {
    One(IpAddr),
    Other(Box<[IpAddr]>),
}

/// The fields that are equal for most endpoints of a service.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointGroup {
    /// See [`EndpointRecord::service`].
    pub service: ServiceId,
    /// See [`EndpointRecord::network`].
    pub network: NetworkId,
    /// See [`EndpointRecord::is_standalone`].
    pub is_standalone: bool,
    /// See [`EndpointRecord::default_route_port`].
    pub default_route_port: Option<u16>,
    /// See [`EndpointRecord::is_ready`].
    pub is_ready: bool,
    /// See [`EndpointRecord::is_yet_to_start`].
    pub is_yet_to_start: bool,
    /// See [`EndpointRecord::is_starting`].
    pub is_starting: bool,
    /// See [`EndpointRecord::awaits_health_check`].
    pub awaits_health_check: bool,
    /// See [`EndpointRecord::network_order`].
    pub network_order: usize,
    name_ends_with_task: bool,
}

/// Deduplicates equal values, so that they share one allocation. Unused values are dropped whenever the set has doubled
/// in size.
struct Interner<T> {
    values: BTreeSet<Arc<T>>,
    prune_at: usize,
}

// === impl PackedEndpoint ===

impl PackedEndpoint {
    /// Returns the task ID as bytes, which are faster to obtain and compare than [`Self::task`].
    pub fn task_bytes(&self) -> &[u8] {
        &self.0.text[self.0.text.len() - ID_LEN..]
    }

    /// Returns a copy of [`EndpointRecord::task`].
    pub fn task(&self) -> TaskId {
        as_text(self.task_bytes()).parse().expect("the text ends with a task ID")
    }

    /// Returns the container's aliases, and then its name.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        let end = self.0.text.len() - if self.name_ends_with_task { 0 } else { ID_LEN };
        self.0.text[..end].split(|byte| *byte == SEPARATOR).map(as_text)
    }

    /// Returns the container's name.
    pub fn name(&self) -> &str {
        self.names().next_back().unwrap_or_default()
    }

    /// Returns the container's addresses on the network.
    pub fn addresses(&self) -> &[IpAddr] {
        match &self.0.addresses {
            Addresses::One(address) => std::slice::from_ref(address),
            Addresses::Other(addresses) => addresses,
        }
    }

    /// Returns the container's node.
    pub fn node(&self) -> &NodeId {
        &self.0.node.0
    }

    /// Returns the node's data path address.
    pub fn data_path(&self) -> IpAddr {
        self.0.node.1
    }

    /// Returns the record from which this endpoint was created.
    pub fn unpack(&self) -> EndpointRecord {
        let mut names = self.names().map(str::to_owned);
        let name = names.next_back().unwrap_or_default();
        EndpointRecord {
            network: self.network.clone(),
            task: self.task(),
            service: self.service.clone(),
            is_standalone: self.is_standalone,
            name,
            aliases: names.collect(),
            addresses: self.addresses().to_vec(),
            default_route_port: self.default_route_port,
            node: self.node().clone(),
            data_path: self.data_path(),
            is_ready: self.is_ready,
            is_yet_to_start: self.is_yet_to_start,
            is_starting: self.is_starting,
            awaits_health_check: self.awaits_health_check,
            network_order: self.network_order,
        }
    }
}

fn as_text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the text is split only where strings were joined")
}

impl From<EndpointRecord> for PackedEndpoint {
    fn from(record: EndpointRecord) -> PackedEndpoint {
        let name_ends_with_task = record.name.ends_with(record.task.as_str());
        let mut parts: Vec<&[u8]> = Vec::new();
        for alias in &record.aliases {
            parts.push(alias.as_bytes());
            parts.push(&[SEPARATOR]);
        }
        parts.push(record.name.as_bytes());
        if !name_ends_with_task {
            parts.push(record.task.as_str().as_bytes());
        }
        let group = EndpointGroup {
            service: record.service,
            network: record.network,
            is_standalone: record.is_standalone,
            default_route_port: record.default_route_port,
            is_ready: record.is_ready,
            is_yet_to_start: record.is_yet_to_start,
            is_starting: record.is_starting,
            awaits_health_check: record.awaits_health_check,
            network_order: record.network_order,
            name_ends_with_task,
        };
        let group = GROUPS.lock().unwrap_or_else(PoisonError::into_inner).intern(group);
        let node = NODES.lock().unwrap_or_else(PoisonError::into_inner).intern((record.node, record.data_path));
        let addresses = match record.addresses.as_slice() {
            [address] => Addresses::One(*address),
            other => Addresses::Other(other.into()),
        };
        PackedEndpoint(Arc::new(Fields { text: parts.concat().into_boxed_slice(), addresses, group, node }))
    }
}

impl From<PackedEndpoint> for EndpointRecord {
    fn from(endpoint: PackedEndpoint) -> EndpointRecord {
        endpoint.unpack()
    }
}

impl std::ops::Deref for PackedEndpoint {
    type Target = EndpointGroup;

    fn deref(&self) -> &EndpointGroup {
        &self.0.group
    }
}

impl std::fmt::Debug for PackedEndpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.unpack(), f)
    }
}

// === impl Interner ===

impl<T: Ord> Interner<T> {
    const fn new() -> Interner<T> {
        Interner { values: BTreeSet::new(), prune_at: 0 }
    }

    fn intern(&mut self, value: T) -> Arc<T> {
        if let Some(known) = self.values.get(&value) {
            return Arc::clone(known);
        }
        if self.values.len() >= self.prune_at {
            self.values.retain(|value| Arc::strong_count(value) > 1);
            self.prune_at = 2 * self.values.len();
        }
        let value = Arc::new(value);
        self.values.insert(Arc::clone(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn packing_preserves_the_record_and_its_encoding(
            name in "[a.ÿ]{0,3}(0{25})?",
            aliases in vec("[A.ÿ]{0,3}", 0..3),
            addresses in vec(any::<IpAddr>(), 0..3),
            flags in any::<[bool; 5]>(),
            default_route_port in any::<Option<u16>>(),
            network_order in 0..3_usize,
        ) {
            let record = EndpointRecord {
                task: "0".repeat(ID_LEN).parse().unwrap(),
                network: "1".repeat(ID_LEN).parse().unwrap(),
                service: "2".repeat(ID_LEN).parse().unwrap(),
                node: "3".repeat(ID_LEN).parse().unwrap(),
                data_path: IpAddr::from([192, 0, 2, 1]),
                is_standalone: flags[0],
                is_ready: flags[1],
                is_yet_to_start: flags[2],
                is_starting: flags[3],
                awaits_health_check: flags[4],
                name,
                aliases,
                addresses,
                default_route_port,
                network_order,
            };
            let bytes = rmp_serde::to_vec_named(&record).unwrap();
            let packed: PackedEndpoint = crate::persisted::decode(&bytes).unwrap();
            prop_assert_eq!(packed.unpack(), record);
            prop_assert_eq!(rmp_serde::to_vec_named(&packed).unwrap(), bytes);
        }
    }

    #[test]
    fn interner_shares_used_values_and_drops_the_rest() {
        let mut interner = Interner::new();
        let used = interner.intern(0);
        (1..100).for_each(|value| drop(interner.intern(value)));
        assert!(Arc::ptr_eq(&used, &interner.intern(0)));
        assert_eq!(interner.values.len(), 2);
    }
}
