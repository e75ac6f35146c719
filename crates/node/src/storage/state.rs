//! The data directory's layout and the membership file, which a node keeps across restarts. The file's presence means
//! that the node is in a swarm. It is written last on init or join and removed first on leave, so a crash never leaves
//! the file without the rest of the node's state.

use bytes::Bytes;
use model::{ClusterId, NodeId, RaftTicks, SharedKey};
use seams::Disk;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// The paths in the data directory.
#[derive(Debug, Clone)]
pub struct Layout(PathBuf);

/// The persisted membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The format version of this file.
    pub format: u32,
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// This node's ID.
    pub node_id: NodeId,
    /// This node's Raft ID, generated when it joined and never used by another node. A worker has one too, but uses it
    /// only after a promotion. A demotion generates a new ID.
    pub raft_id: u64,
    /// The listen address.
    pub listen_addr: SocketAddr,
    /// The advertised address.
    pub advertise_addr: SocketAddr,
    /// The UDP port for gossip.
    pub gossip_port: u16,
    /// The UDP port of the data path.
    pub data_path_port: u16,
    /// The data path address, if the user specified one. Otherwise the advertised address is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_path_addr: Option<IpAddr>,
    /// The network interface that has the advertised address. Set only if the address was detected automatically. If a
    /// worker loses the address, it looks for a new one on this interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "found_on")]
    pub advertise_interface: Option<String>,
    /// The last known managers.
    pub managers: Vec<KnownManager>,
    /// The last known gossip keys.
    pub gossip_keys: Vec<SharedKey>,
    /// The last known Raft timeouts. They are cached here because Raft needs them at startup, and the cluster's spec is
    /// readable only once Raft runs.
    pub raft_ticks: RaftTicks,
}

/// A manager's address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KnownManager {
    /// The manager's node ID.
    pub node_id: NodeId,
    /// The manager's advertised address.
    pub addr: SocketAddr,
}

/// An error for an unusable membership file.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A disk operation failed.
    #[error("cannot {verb} {path}: {source}")]
    Io {
        /// The operation.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is damaged.
    #[error(
        "{path} is damaged ({source}): this node cannot tell which swarm it belongs to. Restore the file, or reset this host and join again as a new node (see \"Starting over\" in the manual)"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
    /// Another release wrote the file.
    #[error("{path} has format {found}, this release reads format {FORMAT}; was it written by a newer release?")]
    Format {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
    },
}

/// The format this release writes.
pub(crate) const FORMAT: u32 = 1;

// === impl Layout ===

impl Layout {
    /// Creates the layout of a data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Layout {
        Layout(data_dir.into())
    }
    /// The data directory.
    pub fn root(&self) -> &Path {
        &self.0
    }
    /// The lock file of the running daemon.
    pub fn lock(&self) -> PathBuf {
        self.0.join("lock")
    }
    /// The [`Membership`] file.
    pub fn membership(&self) -> PathBuf {
        self.0.join("node.json")
    }
    /// The file with the data keys, which encrypt everything else.
    pub fn key_file(&self) -> PathBuf {
        self.0.join("data-keys")
    }
    /// The directory for keys and certificates.
    pub fn certificates(&self) -> PathBuf {
        self.0.join("certificates")
    }
    /// The directory for a manager's log, vote and snapshots.
    pub fn raft(&self) -> PathBuf {
        self.0.join("raft")
    }
    /// The Raft log, which is a database and not a regular file.
    pub(crate) fn raft_log(&self) -> PathBuf {
        self.raft().join("log")
    }
    /// The directory for snapshots.
    pub(crate) fn snapshots(&self) -> PathBuf {
        self.raft().join("snapshots")
    }
    /// The file that records an unfinished `init --force-new-cluster`, so that the daemon can complete it after a
    /// crash.
    pub(crate) fn force_new(&self) -> PathBuf {
        self.0.join("force-new.json")
    }
    /// The network driver's state. It is kept when the node leaves its swarm, because the engine may still call the
    /// driver.
    pub(crate) fn networks(&self) -> PathBuf {
        self.0.join("networks")
    }
    /// The socket on which daemons reach the data path process.
    pub(crate) fn networks_socket(&self) -> PathBuf {
        self.0.join("networks.sock")
    }
    /// The lock file of the running data path process.
    pub(crate) fn networks_lock(&self) -> PathBuf {
        self.0.join("networks.lock")
    }
    /// The socket on which daemons reach the proxy.
    pub(crate) fn proxy_socket(&self) -> PathBuf {
        self.0.join("proxy.sock")
    }
    /// The lock file that a proxy holds while it starts.
    pub(crate) fn proxy_lock(&self) -> PathBuf {
        self.0.join("proxy.lock")
    }
    /// The directory for a manager's copy of the pushed images.
    pub fn images(&self) -> PathBuf {
        self.0.join("images")
    }
    /// The directory for the agent's assignments.
    pub fn agent(&self) -> PathBuf {
        self.0.join("agent")
    }
    /// The directory in which restic, the backup tool, caches repository metadata. The agent uses the same directory
    /// for its restic cache.
    pub(crate) fn backup_cache(&self) -> PathBuf {
        self.agent().join("restic-cache")
    }

    /// Deletes the node's swarm state: first the membership file, then the data keys, then the rest.
    pub async fn wipe(&self, disk: &dyn Disk) -> Result<(), StateError> {
        let io = |path: PathBuf| move |source| StateError::Io { verb: "remove", path, source };
        // Without the data keys the rest is unreadable, even if its removal fails.
        for file in [self.membership(), self.key_file(), self.force_new()] {
            disk.remove(&file).await.map_err(io(file.clone()))?;
            // The temporary file that a crash during a write may have left.
            let unfinished = PathBuf::from([file.as_os_str(), "tmp".as_ref()].join(".".as_ref()));
            disk.remove(&unfinished).await.map_err(io(unfinished))?;
        }
        for dir in [self.raft(), self.agent(), self.certificates(), self.images()] {
            disk.remove_dir(&dir).await.map_err(io(dir))?;
        }
        Ok(())
    }
}

// === impl Membership ===

impl Membership {
    /// Returns whether the membership file exists. If it does, this node is in a swarm, even if the file is invalid.
    pub(crate) async fn exists(layout: &Layout, disk: &dyn Disk) -> Result<bool, StateError> {
        let path = layout.membership();
        let read = disk.read(&path).await;
        read.map(|bytes| bytes.is_some()).map_err(|source| StateError::Io { verb: "read", path, source })
    }

    /// Returns the address at which this node receives overlay network traffic.
    pub(crate) fn data_path(&self) -> SocketAddr {
        SocketAddr::new(self.data_path_addr.unwrap_or(self.advertise_addr.ip()), self.data_path_port)
    }

    /// Reads the file through the encrypted disk. Returns `None` if this node is not in a swarm.
    pub async fn load(layout: &Layout, disk: &dyn Disk) -> Result<Option<Membership>, StateError> {
        let path = layout.membership();
        let bytes =
            disk.read(&path).await.map_err(|source| StateError::Io { verb: "read", path: path.clone(), source })?;
        let Some(bytes) = bytes else { return Ok(None) };
        let membership: Membership =
            serde_json::from_slice(&bytes).map_err(|source| StateError::Damaged { path: path.clone(), source })?;
        if membership.format != FORMAT {
            return Err(StateError::Format { path, found: membership.format });
        }
        Ok(Some(membership))
    }

    /// Writes the file through the encrypted disk. The file contains the gossip keys, so only its owner may read it.
    pub async fn save(&self, layout: &Layout, disk: &dyn Disk) -> Result<(), StateError> {
        let path = layout.membership();
        let bytes = serde_json::to_vec_pretty(self).expect("a membership is plain data, which always encodes");
        disk.write_atomic(&path, Bytes::from(bytes), 0o600).await.map_err(|source| StateError::Io {
            verb: "write",
            path,
            source,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use seams::real::FileDisk;

    // Promise: rest-left
    #[tokio::test]
    async fn wipe_removes_all_membership_files() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        for path in [layout.membership(), layout.key_file(), layout.force_new(), layout.raft().join("snapshots/1")] {
            for path in [path.clone(), PathBuf::from(format!("{}.tmp", path.display()))] {
                FileDisk.write_atomic(&path, Bytes::from("old"), 0o600).await.unwrap();
            }
        }
        FileDisk.write_atomic(&layout.lock(), Bytes::from("1"), 0o600).await.unwrap();
        layout.wipe(&FileDisk).await.unwrap();
        assert_eq!(FileDisk.list(dir.path()).await.unwrap(), [layout.lock()]);
    }
}
