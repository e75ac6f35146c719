//! What this node was told of the swarm's networks: for its data path, at each change, and on disk in a file of its own, so that a node
//! that is started without managers goes on with what it was told last.

use crate::assignment::{InvalidUpdate, MAX_NETWORK_RECORDS};
use bytes::Bytes;
use model::{EndpointRecord, KeysRecord, Network, NetworkId, NodeRecord, ServiceRecord, persisted};
use network::DesiredNetworks;
use rpc::proto::dispatcher as proto;
use seams::{Disk, Tasks};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The file is written at once when something changes, and then not for so long.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Nor for so many times what that took: of a large network it has tens of megabytes.
const SAVE_INTERVAL_FACTOR: u32 = 20;

/// Version of the file's form. Fields are only ever added, each with a default; what a newer release wrote is told anew.
const VERSION: u32 = 1;

/// What this node was told.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedNetworks {
    known: BTreeMap<NetworkId, NetworkVersion>,
    pub(crate) desired: Arc<DesiredNetworks>,
}

/// With what a manager finds out what this node lacks of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct NetworkVersion {
    /// The log index that the last news of it reflect.
    index: u64,
    digest: u64,
}

/// What a message, or several, say of networks.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct NetworksDelta {
    changes: Vec<NetworkDelta>,
    leave: Vec<NetworkId>,
    /// The data path's.
    port: Option<u16>,
}

/// What is new of one network.
#[derive(Debug, Clone, PartialEq)]
struct NetworkDelta {
    id: NetworkId,
    complete: bool,
    network: Option<Arc<Network>>,
    keys: Option<Arc<KeysRecord>>,
    services: Vec<Arc<ServiceRecord>>,
    endpoints: Vec<Arc<EndpointRecord>>,
    nodes: Vec<Arc<NodeRecord>>,
    removed: Vec<String>,
    digest: u64,
}

/// The file: MessagePack with field names, written whole.
#[derive(Serialize, Deserialize)]
struct SavedNetworks {
    version: u32,
    known: BTreeMap<NetworkId, NetworkVersion>,
    port: u16,
    networks: Vec<Arc<Network>>,
    services: Vec<Arc<ServiceRecord>>,
    endpoints: Vec<Arc<EndpointRecord>>,
    nodes: Vec<Arc<NodeRecord>>,
    #[serde(default)]
    keys: Vec<Arc<KeysRecord>>,
}

// === impl NetworksDelta ===

impl NetworksDelta {
    pub(crate) fn parse(message: &proto::AssignmentsMessage) -> Result<NetworksDelta, InvalidUpdate> {
        Ok(NetworksDelta {
            changes: message.networks.iter().map(NetworkDelta::parse).collect::<Result<_, _>>()?,
            // An id that cannot be read cannot name anything that is here.
            leave: message.leave.iter().filter_map(|id| id.parse().ok()).collect(),
            port: u16::try_from(message.data_path_port).ok().filter(|port| *port != 0),
        })
    }

    /// Takes what the next message goes on with.
    pub(crate) fn extend(&mut self, next: NetworksDelta) {
        self.changes.extend(next.changes);
        self.leave.extend(next.leave);
        self.port = next.port.or(self.port);
    }

    /// Refuses more than a node can be told.
    pub(crate) fn check_size(&self) -> Result<(), InvalidUpdate> {
        let records = self.changes.iter().map(|c| c.services.len() + c.endpoints.len() + c.nodes.len()).sum();
        if records > MAX_NETWORK_RECORDS { Err(InvalidUpdate::TooManyRecords(records)) } else { Ok(()) }
    }
}

// === impl NetworkDelta ===

impl NetworkDelta {
    fn parse(change: &proto::NetworkChange) -> Result<NetworkDelta, InvalidUpdate> {
        let id: NetworkId = change.network_id.parse().map_err(|_| invalid("no network has such an id"))?;
        let network = (!change.network.is_empty()).then(|| record(&change.network, &id, |n: &Network| &n.id));
        let keys = (!change.keys.is_empty()).then(|| record(&change.keys, &id, |k: &KeysRecord| &k.network));
        Ok(NetworkDelta {
            complete: change.whole,
            network: network.transpose()?,
            keys: keys.transpose()?,
            services: records(&change.services, &id, |s: &ServiceRecord| &s.network)?,
            endpoints: records(&change.endpoints, &id, |e: &EndpointRecord| &e.network)?,
            nodes: records(&change.nodes, &id, |n: &NodeRecord| &n.network)?,
            removed: change.gone.clone(),
            digest: change.digest,
            id,
        })
    }
}

fn invalid(reason: impl ToString) -> InvalidUpdate {
    InvalidUpdate::BadNetwork(reason.to_string())
}

fn records<T: DeserializeOwned>(
    all: &[Bytes],
    network: &NetworkId,
    network_of: impl Fn(&T) -> &NetworkId,
) -> Result<Vec<Arc<T>>, InvalidUpdate> {
    all.iter().map(|bytes| record(bytes, network, &network_of)).collect()
}

fn record<T: DeserializeOwned>(
    bytes: &[u8],
    network: &NetworkId,
    network_of: impl Fn(&T) -> &NetworkId,
) -> Result<Arc<T>, InvalidUpdate> {
    let record: T = persisted::decode(bytes).map_err(invalid)?;
    if network_of(&record) == network { Ok(Arc::new(record)) } else { Err(invalid("it says something of another one")) }
}

// === impl ReceivedNetworks ===

impl ReceivedNetworks {
    /// Nothing yet. Without a data path it stays so.
    pub(crate) fn empty(data_path: Option<SocketAddr>) -> ReceivedNetworks {
        let unspecified = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        let data_path = data_path.unwrap_or(unspecified);
        ReceivedNetworks {
            known: BTreeMap::new(),
            desired: Arc::new(DesiredNetworks::empty(data_path.ip(), data_path.port())),
        }
    }

    /// What a manager is asked with.
    pub(crate) fn known(&self) -> proto::KnownNetworks {
        let known = self.known.iter().map(|(id, known)| proto::KnownNetwork {
            network_id: id.to_string(),
            index: known.index,
            digest: known.digest,
        });
        proto::KnownNetworks { known: known.collect() }
    }

    /// The same with news that reflect this log index; `None` when they are none.
    pub(crate) fn apply(&self, delta: NetworksDelta, index: u64) -> Option<ReceivedNetworks> {
        let port = delta.port.unwrap_or(self.desired.port);
        if delta.changes.is_empty() && delta.leave.is_empty() && port == self.desired.port {
            return None;
        }
        let (mut known, mut desired) =
            (self.known.clone(), DesiredNetworks { port, ..DesiredNetworks::clone(&self.desired) });
        for change in delta.changes {
            let id = change.id;
            if change.complete {
                remove_network(&mut desired, &id);
            }
            for gone in &change.removed {
                // Of which kind it was does not matter: no two things have the same id.
                if let (Ok(service), Ok(task), Ok(node)) = (gone.parse(), gone.parse(), gone.parse()) {
                    desired.services.remove(&(id.clone(), service));
                    desired.endpoints.remove(&(id.clone(), task));
                    desired.nodes.remove(&(id.clone(), node));
                }
            }
            desired.networks.extend(change.network.map(|network| (id.clone(), network)));
            desired.keys.extend(change.keys.map(|keys| (id.clone(), keys)));
            desired.services.extend(change.services.into_iter().map(|s| ((id.clone(), s.service.clone()), s)));
            desired.endpoints.extend(change.endpoints.into_iter().map(|e| ((id.clone(), e.task.clone()), e)));
            desired.nodes.extend(change.nodes.into_iter().map(|n| ((id.clone(), n.node.clone()), n)));
            known.insert(id, NetworkVersion { index, digest: change.digest });
        }
        for id in delta.leave {
            remove_network(&mut desired, &id);
            known.remove(&id);
        }
        Some(ReceivedNetworks { known, desired: Arc::new(desired) })
    }
}

fn remove_network(desired: &mut DesiredNetworks, id: &NetworkId) {
    desired.networks.remove(id);
    desired.keys.remove(id);
    desired.services.retain(|(network, _), _| network != id);
    desired.endpoints.retain(|(network, _), _| network != id);
    desired.nodes.retain(|(network, _), _| network != id);
}

// === on disk ===

/// Where it is, beside the agent's own state.
pub(crate) fn file_path(state_file: &Path) -> PathBuf {
    state_file.with_extension("networks")
}

/// What this node was told before it was started, if anything. What cannot be read is told anew.
pub(crate) async fn read(disk: &dyn Disk, path: &Path, data_path: Option<SocketAddr>) -> Option<ReceivedNetworks> {
    let empty = ReceivedNetworks::empty(Some(data_path?));
    let saved: SavedNetworks = match disk.read(path).await.map(|bytes| bytes.map(|bytes| persisted::decode(&bytes))) {
        Ok(None) => return None,
        Ok(Some(Ok(saved))) => saved,
        Ok(Some(Err(error))) => return ignore_unreadable(path, &error),
        Err(error) => return ignore_unreadable(path, &error),
    };
    if saved.version > VERSION {
        return ignore_unreadable(path, &"a newer release wrote it");
    }
    let desired = DesiredNetworks {
        port: saved.port,
        networks: saved.networks.into_iter().map(|n| (n.id.clone(), n)).collect(),
        services: saved.services.into_iter().map(|s| ((s.network.clone(), s.service.clone()), s)).collect(),
        endpoints: saved.endpoints.into_iter().map(|e| ((e.network.clone(), e.task.clone()), e)).collect(),
        nodes: saved.nodes.into_iter().map(|n| ((n.network.clone(), n.node.clone()), n)).collect(),
        keys: saved.keys.into_iter().map(|k| (k.network.clone(), k)).collect(),
        ..DesiredNetworks::clone(&empty.desired)
    };
    Some(ReceivedNetworks { known: saved.known, desired: Arc::new(desired) })
}

fn ignore_unreadable(path: &Path, reason: &dyn std::fmt::Display) -> Option<ReceivedNetworks> {
    let path = path.display();
    tracing::warn!("cannot read what this node was told of networks in {path}: {reason}; managers will tell it again");
    None
}

/// Writes down what this node is told, until the agent has stopped. A disk that fails must not stop anything: what is not written is
/// only missing after a restart without managers.
pub(crate) async fn persist(
    disk: Arc<dyn Disk>,
    path: PathBuf,
    mut state: watch::Receiver<ReceivedNetworks>,
    group: Tasks,
) {
    let mut written = Arc::clone(&state.borrow_and_update().desired);
    loop {
        let keep_running = tokio::select! {
            biased;
            () = group.stopped() => false,
            changed = state.changed() => changed.is_ok(),
        };
        let now = state.borrow_and_update().clone();
        let started_at = Instant::now();
        if !Arc::ptr_eq(&now.desired, &written) {
            if let Err(error) = write(&*disk, &path, &now).await {
                tracing::error!("cannot write what this node was told of networks to {}: {error}", path.display());
            }
            written = now.desired;
        }
        if !keep_running {
            return;
        }
        let interval = MIN_SAVE_INTERVAL.max(started_at.elapsed() * SAVE_INTERVAL_FACTOR);
        tokio::select! {
            biased;
            () = group.stopped() => {}
            () = tokio::time::sleep(interval) => {}
        }
    }
}

async fn write(disk: &dyn Disk, path: &Path, state: &ReceivedNetworks) -> std::io::Result<()> {
    let desired = &state.desired;
    let saved = SavedNetworks {
        version: VERSION,
        known: state.known.clone(),
        port: desired.port,
        networks: desired.networks.values().cloned().collect(),
        services: desired.services.values().cloned().collect(),
        endpoints: desired.endpoints.values().cloned().collect(),
        nodes: desired.nodes.values().cloned().collect(),
        keys: desired.keys.values().cloned().collect(),
    };
    let bytes = rmp_serde::to_vec_named(&saved).map_err(std::io::Error::other)?;
    disk.write_atomic(path, Bytes::from(bytes), 0o600).await
}

#[cfg(test)]
mod tests;
