//! A compact in-memory form of [`EndpointRecord`], which describes one container on one network. A node holds a record
//! for every container on its networks, both in the daemon and in the separate data path process. In a large swarm, the
//! size of these records therefore determines the node's memory usage.

use crate::{EndpointRecord, NetworkId, NodeId, ServiceId, TaskId};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// The length of every ID.
const ID_LEN: usize = 25;
/// The number of hexadecimal digits in a container's short ID.
const SHORT_ID_LEN: usize = 12;
/// Separates names. This byte never occurs in UTF-8.
const SEPARATOR: u8 = 0xff;

static GROUPS: Mutex<Interner<EndpointGroup>> = Mutex::new(Interner::new());
static NODES: Mutex<Interner<(NodeId, IpAddr)>> = Mutex::new(Interner::new());

/// An immutable [`EndpointRecord`] in one or two allocations instead of nine. It is cheap to clone and serializes
/// exactly like an `EndpointRecord`. It dereferences to [`EndpointGroup`], which holds the fields shared with other
/// endpoints.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EndpointRecord", into = "EndpointRecord")]
pub struct PackedEndpoint(Arc<Fields>);

#[derive(PartialEq, Eq)]
struct Fields {
    own: Own,
    group: Arc<EndpointGroup>,
    node: Arc<(NodeId, IpAddr)>,
}

/// The fields that differ between the endpoints of a service.
#[derive(PartialEq, Eq)]
enum Own {
    /// The most common case: a container with one address and the name `SERVICE.SLOT.TASK`. It has no aliases, or the
    /// last one is its short ID.
    Replica { task: [u8; ID_LEN], address: IpAddr, slot: u32, short_id: Option<[u8; SHORT_ID_LEN / 2]> },
    /// Any other container. `text` is the concatenation of the aliases (each followed by [`SEPARATOR`]), the
    /// container's name and the task ID. The task ID is omitted if the name already ends with it.
    Other { text: Box<[u8]>, name_ends_with_task: bool, addresses: Addresses },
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
    /// See [`EndpointRecord::is_confined`].
    pub is_confined: bool,
    /// See [`EndpointRecord::network_order`].
    pub network_order: usize,
    /// For [`Own::Replica`], the aliases before the short ID (each followed by [`SEPARATOR`]), and the service's name.
    shared_names: Box<[u8]>,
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
        match &self.0.own {
            Own::Replica { task, .. } => task.as_slice(),
            Own::Other { text, .. } => &text[text.len() - ID_LEN..],
        }
    }

    /// Returns a copy of [`EndpointRecord::task`].
    pub fn task(&self) -> TaskId {
        as_text(self.task_bytes()).parse().expect("the text ends with a task ID")
    }

    /// Returns the container's aliases, and then its name.
    pub fn names(&self) -> impl Iterator<Item = Cow<'_, str>> {
        self.aliases().chain(std::iter::once_with(move || Cow::Owned(self.name())))
    }

    /// Returns the container's name.
    pub fn name(&self) -> String {
        let last = self.stored_names().next_back().unwrap_or_default();
        match &self.0.own {
            Own::Replica { task, slot, .. } => format!("{last}.{slot}.{}", as_text(task)),
            Own::Other { .. } => last.to_owned(),
        }
    }

    fn aliases(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let mut stored = self.stored_names();
        stored.next_back();
        let short_id = match &self.0.own {
            Own::Replica { short_id, .. } => *short_id,
            Own::Other { .. } => None,
        };
        stored.map(Cow::Borrowed).chain(short_id.into_iter().map(|id| Cow::Owned(unpack_short_id(id))))
    }

    /// Returns the aliases that are stored as text, and then the name of the container or of its service.
    fn stored_names(&self) -> impl DoubleEndedIterator<Item = &str> {
        let text: &[u8] = match &self.0.own {
            Own::Replica { .. } => &self.0.group.shared_names[..],
            Own::Other { text, name_ends_with_task: true, .. } => &text[..],
            Own::Other { text, .. } => &text[..text.len() - ID_LEN],
        };
        text.split(|byte| *byte == SEPARATOR).map(as_text)
    }

    /// Returns the container's addresses on the network.
    pub fn addresses(&self) -> &[IpAddr] {
        match &self.0.own {
            Own::Replica { address, .. } | Own::Other { addresses: Addresses::One(address), .. } => {
                std::slice::from_ref(address)
            }
            Own::Other { addresses: Addresses::Other(addresses), .. } => addresses,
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
        EndpointRecord {
            network: self.network.clone(),
            task: self.task(),
            service: self.service.clone(),
            is_standalone: self.is_standalone,
            name: self.name(),
            aliases: self.aliases().map(Cow::into_owned).collect(),
            addresses: self.addresses().to_vec(),
            default_route_port: self.default_route_port,
            node: self.node().clone(),
            data_path: self.data_path(),
            is_ready: self.is_ready,
            is_yet_to_start: self.is_yet_to_start,
            is_starting: self.is_starting,
            awaits_health_check: self.awaits_health_check,
            is_confined: self.is_confined,
            network_order: self.network_order,
        }
    }
}

fn as_text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the text is split only where strings were joined")
}

/// Concatenates the aliases, each followed by [`SEPARATOR`], and the parts of `rest`.
fn join_names(aliases: &[String], rest: &[&str]) -> Box<[u8]> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for alias in aliases {
        parts.push(alias.as_bytes());
        parts.push(&[SEPARATOR]);
    }
    parts.extend(rest.iter().map(|part| part.as_bytes()));
    parts.concat().into_boxed_slice()
}

fn pack_short_id(alias: &str) -> Option<[u8; SHORT_ID_LEN / 2]> {
    let is_short_id = alias.len() == SHORT_ID_LEN && alias.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let [_, _, bytes @ ..] = u64::from_str_radix(alias, 16).ok()?.to_be_bytes();
    is_short_id.then_some(bytes)
}

fn unpack_short_id([a, b, c, d, e, f]: [u8; SHORT_ID_LEN / 2]) -> String {
    format!("{:012x}", u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

/// Returns an [`Own::Replica`] and the names for its group, or `None` if the record does not have that form.
fn pack_replica(record: &EndpointRecord) -> Option<(Own, Box<[u8]>)> {
    let &[address] = record.addresses.as_slice() else { return None };
    let (service, digits) = record.name.strip_suffix(record.task.as_str())?.strip_suffix('.')?.rsplit_once('.')?;
    // Parsing also accepts a sign and leading zeros, which the number would not preserve.
    let slot = digits.parse::<u32>().ok().filter(|_| !digits.starts_with(['+', '0']))?;
    let (short_id, shared) = match record.aliases.split_last() {
        Some((last, shared)) => (Some(pack_short_id(last)?), shared),
        None => (None, record.aliases.as_slice()),
    };
    let task = <[u8; ID_LEN]>::try_from(record.task.as_str().as_bytes()).ok()?;
    Some((Own::Replica { task, address, slot, short_id }, join_names(shared, &[service])))
}

fn pack_other(record: &EndpointRecord) -> Own {
    let name_ends_with_task = record.name.ends_with(record.task.as_str());
    let task = if name_ends_with_task { "" } else { record.task.as_str() };
    let addresses = match record.addresses.as_slice() {
        [address] => Addresses::One(*address),
        other => Addresses::Other(other.into()),
    };
    Own::Other { text: join_names(&record.aliases, &[record.name.as_str(), task]), name_ends_with_task, addresses }
}

impl From<EndpointRecord> for PackedEndpoint {
    fn from(record: EndpointRecord) -> PackedEndpoint {
        let (own, shared_names) = pack_replica(&record).unwrap_or_else(|| (pack_other(&record), Box::default()));
        let group = EndpointGroup {
            service: record.service,
            network: record.network,
            is_standalone: record.is_standalone,
            default_route_port: record.default_route_port,
            is_ready: record.is_ready,
            is_yet_to_start: record.is_yet_to_start,
            is_starting: record.is_starting,
            awaits_health_check: record.awaits_health_check,
            is_confined: record.is_confined,
            network_order: record.network_order,
            shared_names,
        };
        let group = GROUPS.lock().unwrap_or_else(PoisonError::into_inner).intern(group);
        let node = NODES.lock().unwrap_or_else(PoisonError::into_inner).intern((record.node, record.data_path));
        PackedEndpoint(Arc::new(Fields { own, group, node }))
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
            name in "[a.ÿ]{0,3}(0{25})?|[a.ÿ]{0,3}[.][+0]?[0-9]{1,10}[.]0{25}",
            aliases in vec("[A.ÿ]{0,3}|[0a]{12}|[+0A]0{11}", 0..3),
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
                awaits_health_check: flags[4], is_confined: flags[4] && flags[3],
                name,
                aliases,
                addresses,
                default_route_port,
                network_order,
            };
            let bytes = crate::persisted::encode(&record).unwrap();
            let packed: PackedEndpoint = crate::persisted::decode(&bytes).unwrap();
            prop_assert_eq!(packed.unpack(), record);
            prop_assert_eq!(crate::persisted::encode(&packed).unwrap(), bytes);
        }
    }

    #[test]
    fn replica_needs_one_small_allocation() {
        let task = "0".repeat(ID_LEN);
        let record = EndpointRecord {
            task: task.parse().unwrap(),
            network: "1".repeat(ID_LEN).parse().unwrap(),
            service: "2".repeat(ID_LEN).parse().unwrap(),
            node: "3".repeat(ID_LEN).parse().unwrap(),
            data_path: IpAddr::from([192, 0, 2, 1]),
            is_standalone: false,
            is_ready: true,
            is_yet_to_start: false,
            is_starting: false,
            awaits_health_check: false,
            is_confined: false,
            name: format!("shop_web.17.{task}"),
            aliases: vec!["web".into(), "00ab34cd56ef".into()],
            addresses: vec![IpAddr::from([10, 0, 1, 5])],
            default_route_port: None,
            network_order: 0,
        };
        let packed = PackedEndpoint::from(record.clone());
        assert!(matches!(packed.0.own, Own::Replica { .. }));
        assert_eq!(packed.names().collect::<Vec<_>>(), ["web", "00ab34cd56ef", record.name.as_str()]);
        assert_eq!(packed.unpack(), record);
        // With the reference counts and glibc's header, this is 96 bytes. One more byte would make it 112.
        assert!(size_of::<Fields>() <= 72);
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
