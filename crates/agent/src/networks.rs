//! The swarm network state that this node received from the managers.
//!
//! Every change is passed to the data path, which forwards container traffic. The state is also saved in its own file,
//! so that a node that starts without managers continues with the last known state.

use crate::assignment::{InvalidUpdate, MAX_NETWORK_RECORDS};
use bytes::Bytes;
use model::{EncryptionStage, KeysRecord, Network, NetworkId, NodeRecord, PackedEndpoint, ServiceRecord, persisted};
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

/// The file is written immediately after a change, and then at most once per this interval.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying a failed save.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(30);
/// If a write takes time `t`, the agent waits at least `t * SAVE_INTERVAL_FACTOR` before the next write. This limits
/// the time spent on writing, because the file can reach tens of megabytes.
const SAVE_INTERVAL_FACTOR: u32 = 20;

/// The file format version. Fields are only ever added, each with a default. A file from a newer release is ignored,
/// and the managers resend the state.
const VERSION: u32 = 1;

/// The network state that this node has received.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedNetworks {
    known: BTreeMap<NetworkId, NetworkVersion>,
    /// A log index at which the encryption stage of `desired` was current.
    encryption_index: u64,
    pub(crate) desired: Arc<DesiredNetworks>,
}

/// The node's version of one network, from which a manager determines the changes to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct NetworkVersion {
    /// The log index of the last change received.
    index: u64,
    digest: u64,
}

/// The network changes in one or more assignment messages.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct NetworksDelta {
    changes: Vec<NetworkDelta>,
    leave: Vec<NetworkId>,
    /// The data path port.
    port: Option<u16>,
    encryption: EncryptionStage,
    /// The log index at which the manager read `encryption`, or 0 from an earlier release.
    encryption_index: u64,
}

/// The changes to one network.
#[derive(Debug, Clone, PartialEq)]
struct NetworkDelta {
    id: NetworkId,
    complete: bool,
    network: Option<Arc<Network>>,
    keys: Option<Arc<KeysRecord>>,
    keys_removed: bool,
    services: Vec<Arc<ServiceRecord>>,
    endpoints: Vec<PackedEndpoint>,
    nodes: Vec<Arc<NodeRecord>>,
    removed: Vec<String>,
    digest: u64,
}

/// The file's content: MessagePack with field names, always rewritten in full.
#[derive(Serialize, Deserialize)]
struct SavedNetworks {
    version: u32,
    known: BTreeMap<NetworkId, NetworkVersion>,
    port: u16,
    networks: Vec<Arc<Network>>,
    services: Vec<Arc<ServiceRecord>>,
    endpoints: Vec<PackedEndpoint>,
    nodes: Vec<Arc<NodeRecord>>,
    #[serde(default)]
    keys: Vec<Arc<KeysRecord>>,
    #[serde(default)]
    encryption: EncryptionStage,
    #[serde(default)]
    encryption_index: u64,
}

// === impl NetworksDelta ===

impl NetworksDelta {
    pub(crate) fn parse(message: &proto::AssignmentsMessage) -> Result<NetworksDelta, InvalidUpdate> {
        let stage = usize::try_from(message.encryption_stage).ok().and_then(|index| EncryptionStage::ALL.get(index));
        Ok(NetworksDelta {
            changes: message.networks.iter().map(NetworkDelta::parse).collect::<Result<_, _>>()?,
            // An invalid ID cannot match any network.
            leave: message.leave.iter().filter_map(|id| id.parse().ok()).collect(),
            port: u16::try_from(message.data_path_port).ok().filter(|port| *port != 0),
            // An unknown stage must not turn encryption off.
            encryption: stage.copied().unwrap_or(EncryptionStage::Required),
            encryption_index: message.encryption_index,
        })
    }

    /// Appends the changes of a continuation message.
    pub(crate) fn extend(&mut self, next: NetworksDelta) {
        self.changes.extend(next.changes);
        self.leave.extend(next.leave);
        self.port = next.port.or(self.port);
    }

    /// Enforces the per-node limit on network records.
    pub(crate) fn check_size(&self) -> Result<(), InvalidUpdate> {
        let records = self.changes.iter().map(|c| c.services.len() + c.endpoints.len() + c.nodes.len()).sum();
        if records > MAX_NETWORK_RECORDS { Err(InvalidUpdate::TooManyRecords(records)) } else { Ok(()) }
    }
}

// === impl NetworkDelta ===

impl NetworkDelta {
    fn parse(change: &proto::NetworkChange) -> Result<NetworkDelta, InvalidUpdate> {
        let id: NetworkId = change.network_id.parse().map_err(|_| invalid("invalid network ID"))?;
        let network = (!change.network.is_empty()).then(|| record(&change.network, &id, |n: &Arc<Network>| &n.id));
        let keys = (!change.keys.is_empty()).then(|| record(&change.keys, &id, |k: &Arc<KeysRecord>| &k.network));
        Ok(NetworkDelta {
            complete: change.whole,
            network: network.transpose()?,
            keys: keys.transpose()?,
            keys_removed: change.keys_removed,
            services: records(&change.services, &id, |s: &Arc<ServiceRecord>| &s.network)?,
            endpoints: records(&change.endpoints, &id, |e: &PackedEndpoint| &e.network)?,
            nodes: records(&change.nodes, &id, |n: &Arc<NodeRecord>| &n.network)?,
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
) -> Result<Vec<T>, InvalidUpdate> {
    all.iter().map(|bytes| record(bytes, network, &network_of)).collect()
}

fn record<T: DeserializeOwned>(
    bytes: &[u8],
    network: &NetworkId,
    network_of: impl Fn(&T) -> &NetworkId,
) -> Result<T, InvalidUpdate> {
    let record: T = persisted::decode(bytes).map_err(invalid)?;
    if network_of(&record) == network {
        Ok(record)
    } else {
        Err(invalid("the update for one network contains a record of another network"))
    }
}

// === impl ReceivedNetworks ===

impl ReceivedNetworks {
    /// Returns the empty state. A node without a data path never receives network state, so its state stays empty.
    pub(crate) fn empty(data_path: Option<SocketAddr>) -> ReceivedNetworks {
        let unspecified = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        let data_path = data_path.unwrap_or(unspecified);
        ReceivedNetworks {
            known: BTreeMap::new(),
            encryption_index: 0,
            desired: Arc::new(DesiredNetworks::empty(data_path.ip(), data_path.port())),
        }
    }

    /// Returns the network versions to send in an assignments request.
    pub(crate) fn known(&self) -> proto::KnownNetworks {
        let known = self.known.iter().map(|(id, known)| proto::KnownNetwork {
            network_id: id.to_string(),
            index: known.index,
            digest: known.digest,
        });
        proto::KnownNetworks { known: known.collect() }
    }

    /// Returns the state after applying `delta`, or `None` if `delta` is empty. `index` is the Raft log index that
    /// `delta` reflects.
    pub(crate) fn apply(&self, delta: NetworksDelta, index: u64) -> Option<ReceivedNetworks> {
        let port = delta.port.unwrap_or(self.desired.port);
        // The position of the assignments is saved only when a task changes. After a restart, it therefore does not
        // keep a lagging manager from sending an earlier stage.
        let (encryption, encryption_index) = match index.max(delta.encryption_index) {
            at if at >= self.encryption_index => (delta.encryption, at),
            _ => (self.desired.encryption, self.encryption_index),
        };
        let has_same_settings = (port, encryption) == (self.desired.port, self.desired.encryption);
        if delta.changes.is_empty() && delta.leave.is_empty() && has_same_settings {
            return None;
        }
        let (mut known, mut desired) =
            (self.known.clone(), DesiredNetworks { port, encryption, ..DesiredNetworks::clone(&self.desired) });
        for change in delta.changes {
            let id = change.id;
            if change.complete {
                remove_network(&mut desired, &id);
            }
            if change.keys_removed {
                desired.keys.remove(&id);
            }
            for gone in &change.removed {
                // A removed ID does not say whether it names a service, a task or a node. IDs are unique across kinds,
                // so try all three.
                if let (Ok(service), Ok(task), Ok(node)) = (gone.parse(), gone.parse(), gone.parse()) {
                    desired.services.remove(&(id.clone(), service));
                    desired.endpoints.remove(&id, &task);
                    desired.nodes.remove(&(id.clone(), node));
                }
            }
            desired.networks.extend(change.network.map(|network| (id.clone(), network)));
            desired.keys.extend(change.keys.map(|keys| (id.clone(), keys)));
            desired.services.extend(change.services.into_iter().map(|s| ((id.clone(), s.service.clone()), s)));
            desired.endpoints.extend(change.endpoints);
            desired.nodes.extend(change.nodes.into_iter().map(|n| ((id.clone(), n.node.clone()), n)));
            known.insert(id, NetworkVersion { index, digest: change.digest });
        }
        for id in delta.leave {
            remove_network(&mut desired, &id);
            known.remove(&id);
        }
        Some(ReceivedNetworks { known, encryption_index, desired: Arc::new(desired) })
    }
}

fn remove_network(desired: &mut DesiredNetworks, id: &NetworkId) {
    desired.networks.remove(id);
    desired.keys.remove(id);
    desired.services.retain(|(network, _), _| network != id);
    desired.endpoints.remove_network(id);
    desired.nodes.retain(|(network, _), _| network != id);
}

// === Persistence ===

/// Returns the path of the network state file, next to the agent's state file.
pub(crate) fn file_path(state_file: &Path) -> PathBuf {
    state_file.with_extension("networks")
}

/// Reads the saved network state, if any. An unreadable file is ignored, because the managers resend the state.
pub(crate) async fn read(disk: &dyn Disk, path: &Path, data_path: Option<SocketAddr>) -> Option<ReceivedNetworks> {
    let empty = ReceivedNetworks::empty(Some(data_path?));
    let saved: SavedNetworks = match disk.read(path).await.map(|bytes| bytes.map(|bytes| persisted::decode(&bytes))) {
        Ok(None) => return None,
        Ok(Some(Ok(saved))) => saved,
        Ok(Some(Err(error))) => return ignore_unreadable(path, &error),
        Err(error) => return ignore_unreadable(path, &error),
    };
    if saved.version > VERSION {
        return ignore_unreadable(path, &"it was written by a newer release");
    }
    let desired = DesiredNetworks {
        port: saved.port,
        encryption: saved.encryption,
        networks: saved.networks.into_iter().map(|n| (n.id.clone(), n)).collect(),
        services: saved.services.into_iter().map(|s| ((s.network.clone(), s.service.clone()), s)).collect(),
        endpoints: saved.endpoints.into_iter().collect(),
        nodes: saved.nodes.into_iter().map(|n| ((n.network.clone(), n.node.clone()), n)).collect(),
        keys: saved.keys.into_iter().map(|k| (k.network.clone(), k)).collect(),
        ..DesiredNetworks::clone(&empty.desired)
    };
    Some(ReceivedNetworks { known: saved.known, encryption_index: saved.encryption_index, desired: Arc::new(desired) })
}

fn ignore_unreadable(path: &Path, reason: &dyn std::fmt::Display) -> Option<ReceivedNetworks> {
    let path = path.display();
    tracing::warn!(
        "failed to read the saved overlay network state in {path}: {reason}; the managers will send it again"
    );
    None
}

/// Saves the network state whenever it changes, until the agent stops. A failed write is retried, and is not fatal,
/// because the file matters only after a restart without managers.
pub(crate) async fn persist(
    disk: Arc<dyn Disk>,
    path: PathBuf,
    mut state: watch::Receiver<ReceivedNetworks>,
    group: Tasks,
) {
    // The reference is weak, so that the saved state does not keep outdated endpoints in memory until the next write.
    let mut written = Arc::downgrade(&state.borrow_and_update().desired);
    loop {
        let is_unsaved = !written.ptr_eq(&Arc::downgrade(&state.borrow().desired));
        let keep_running = tokio::select! {
            biased;
            () = group.stopped() => false,
            changed = state.changed() => changed.is_ok(),
            () = tokio::time::sleep(SAVE_RETRY_DELAY), if is_unsaved => true,
        };
        let now = state.borrow_and_update().clone();
        let (started_at, stage) = (Instant::now(), now.desired.encryption);
        if !written.ptr_eq(&Arc::downgrade(&now.desired)) {
            match write(&*disk, &path, &now).await {
                Ok(()) => written = Arc::downgrade(&now.desired),
                Err(error) => tracing::error!(
                    "failed to save the overlay network state to {}, will retry: {error}",
                    path.display()
                ),
            }
        }
        drop(now);
        if !keep_running {
            return;
        }
        let interval = MIN_SAVE_INTERVAL.max(started_at.elapsed() * SAVE_INTERVAL_FACTOR);
        // A new encryption stage is saved without delay, so that a restart does not undo it.
        let mut next = state.clone();
        tokio::select! {
            biased;
            () = group.stopped() => {}
            _ = next.wait_for(|next| next.desired.encryption != stage) => {}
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
        encryption: desired.encryption,
        encryption_index: state.encryption_index,
    };
    let bytes = persisted::encode(&saved).map_err(std::io::Error::other)?;
    disk.write_atomic(path, Bytes::from(bytes), 0o600).await
}

#[cfg(test)]
mod tests;
