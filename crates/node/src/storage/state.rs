//! The data directory's layout and the membership file, which a node keeps across restarts. The file's presence means
//! that the node is in a swarm. It is written last on init or join and removed first on leave, so a crash never leaves
//! the file without the rest of the node's state. The rest is deleted at a start only if a marker file shows that one
//! of these operations was interrupted.

use crate::addr::{self, Interfaces};
use crate::storage::host_record::HostRecord;
use bytes::Bytes;
use model::{ClusterId, NodeId, RaftTicks, Role, SharedKey};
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
    /// The network interface that had the advertised address. If the node loses the address, it looks for a new one on
    /// this interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "found_on")]
    pub advertise_interface: Option<String>,
    /// The address that was seen on `advertise_interface`. It differs from the advertised address after
    /// `--force-new-cluster` has set one that the host does not have, such as a NAT router's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface_addr: Option<IpAddr>,
    /// The address that the node last had to give up. The node returns to it if it reappears, because its replacement
    /// may be a floating address that merely was on the interface while DHCP was late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_addr: Option<IpAddr>,
    /// The hosts that this data directory has been on.
    #[serde(default)]
    pub host: HostRecord,
    /// The last known managers.
    pub managers: Vec<KnownManager>,
    /// The previous addresses of managers that seemed to have moved. The node returns to them if it has followed a clone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_managers: Vec<KnownManager>,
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
    /// The last panic or hang of the processes that use this directory.
    pub(crate) fn last_fault(&self) -> PathBuf {
        self.0.join("last-fault")
    }
    /// Exists if the proxy shares its ports with another server on the host.
    pub(crate) fn shared_proxy_ports(&self) -> PathBuf {
        self.0.join("proxy-ports-shared")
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
    /// The file that records which Raft ID has lost state, until the manager has healed.
    pub(crate) fn state_loss(&self) -> PathBuf {
        self.raft().join("state-loss")
    }
    /// The directory for the logs and snapshots that a manager has given up.
    pub(crate) fn set_aside(&self) -> PathBuf {
        self.raft().join("set-aside")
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
    /// The agent's state file.
    pub fn agent_state(&self) -> PathBuf {
        self.agent().join("assignments")
    }
    /// The directory in which restic, the backup tool, caches repository metadata. The agent uses the same directory
    /// for its restic cache.
    pub(crate) fn backup_cache(&self) -> PathBuf {
        self.agent().join("restic-cache")
    }

    /// The file that keeps a recognized clone from starting. It holds the winner's address and the reason.
    pub(crate) fn clone_marker(&self) -> PathBuf {
        self.0.join("clone-of")
    }

    /// The record of this directory's runs.
    pub(crate) fn runs(&self) -> PathBuf {
        self.0.join("runs")
    }

    /// The file that exists during an init, a join, a restore or a leave.
    fn unfinished(&self) -> PathBuf {
        self.0.join("unfinished")
    }

    /// Records whether the swarm's files are incomplete, and may be deleted if the membership file is missing.
    pub(crate) async fn set_unfinished(&self, disk: &dyn Disk, is_unfinished: bool) -> Result<(), StateError> {
        let path = self.unfinished();
        let (verb, done) = match is_unfinished {
            true => ("write", disk.write_atomic(&path, Bytes::new(), 0o600).await),
            false => ("remove", disk.remove(&path).await),
        };
        done.map_err(|source| StateError::Io { verb, path, source })
    }

    /// Returns whether the directory has the keys or the Raft state of a completed membership.
    pub(crate) async fn has_member_state(&self, disk: &dyn Disk) -> Result<bool, StateError> {
        let list = async |path: PathBuf| {
            disk.list(&path).await.map_err(|source| StateError::Io { verb: "read", path, source })
        };
        let (files, raft) = (list(self.0.clone()).await?, list(self.raft()).await?);
        let has_raft = raft.contains(&self.raft_log()) || raft.contains(&self.snapshots());
        Ok(!files.contains(&self.unfinished()) && (has_raft || files.contains(&self.key_file())))
    }

    /// Deletes the node's swarm state: first the membership file, then the data keys, then the rest.
    pub async fn wipe(&self, disk: &dyn Disk) -> Result<(), StateError> {
        let io = |path: PathBuf| move |source| StateError::Io { verb: "remove", path, source };
        // A node with a full disk must be able to leave too.
        let _best_effort = self.set_unfinished(disk, true).await;
        // Without the data keys the rest is unreadable, even if its removal fails.
        for file in [self.membership(), self.key_file(), self.force_new(), self.clone_marker(), self.runs()] {
            disk.remove(&file).await.map_err(io(file.clone()))?;
            // The temporary file that a crash during a write may have left.
            let unfinished = PathBuf::from([file.as_os_str(), "tmp".as_ref()].join(".".as_ref()));
            disk.remove(&unfinished).await.map_err(io(unfinished))?;
        }
        for dir in [self.raft(), self.agent(), self.certificates(), self.images()] {
            disk.remove_dir(&dir).await.map_err(io(dir))?;
        }
        self.set_unfinished(disk, false).await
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

    /// Records the interface that has the advertised address, if there is one, and the first host.
    pub(crate) fn with_interface(mut self, interfaces: &dyn Interfaces) -> Membership {
        let ip = self.advertise_addr.ip();
        self.host.addr = self.host.addr.or_else(|| self.host.current_addr(ip, interfaces));
        match addr::interface_of(ip, interfaces).filter(|name| name != "lo") {
            Some(name) => Membership { advertise_interface: Some(name), interface_addr: Some(ip), ..self },
            None => self,
        }
    }

    /// Returns the interface that had the advertised address, if the host no longer has that address.
    pub(crate) fn interface_without_addr(&self, role: Role, interfaces: &dyn Interfaces) -> Option<&str> {
        let ip = self.advertise_addr.ip();
        // Earlier releases recorded only the interface. On a manager, it may belong to a previous address.
        let was_local = self.interface_addr.map_or(role == Role::Worker, |seen| seen == ip);
        self.advertise_interface.as_deref().filter(|_| was_local && addr::interface_of(ip, interfaces).is_none())
    }

    /// Replaces the addresses that the host no longer has with the new ones of their interfaces. `listen_setting` is
    /// the daemon's `listen-addr`, which may name an interface.
    pub(crate) fn with_current_addrs(
        &self,
        role: Role,
        listen_setting: &str,
        interfaces: &dyn Interfaces,
    ) -> Membership {
        let found = |known, interface: Option<&str>| addr::replacement_addr(known, interface?, interfaces);
        let (old, mut next) = (self.advertise_addr, self.clone());
        let is_back = |ip: &IpAddr| {
            addr::interface_of(*ip, interfaces).is_some_and(|name| self.advertise_interface == Some(name))
        };
        let returned = self.former_addr.filter(is_back).map(|ip| SocketAddr::new(ip, old.port()));
        if let Some(new) = returned.or_else(|| found(old, self.interface_without_addr(role, interfaces))) {
            next.former_addr = returned.is_none().then_some(old.ip());
            let follow = |ip: IpAddr| if ip == old.ip() { new.ip() } else { ip };
            next.advertise_addr = new;
            next.listen_addr.set_ip(follow(self.listen_addr.ip()));
            next.data_path_addr = self.data_path_addr.map(follow);
            next.set_manager_addr(&self.node_id, new);
        }
        let listen = next.listen_addr;
        next.listen_addr = found(listen, addr::interface_in(listen_setting))
            .filter(|_| !listen.ip().is_unspecified() && addr::interface_of(listen.ip(), interfaces).is_none())
            .unwrap_or(listen);
        next
    }

    /// Returns the known managers other than this node.
    pub(crate) fn other_managers(&self) -> impl Iterator<Item = &KnownManager> {
        self.managers.iter().filter(|known| known.node_id != self.node_id)
    }

    /// Changes the address of a known manager. Does nothing for another node.
    pub(crate) fn set_manager_addr(&mut self, node_id: &NodeId, addr: SocketAddr) {
        self.managers.iter_mut().filter(|known| known.node_id == *node_id).for_each(|known| known.addr = addr);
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

    /// Writes the file for the first time, which completes an init, a join or a restore.
    pub(crate) async fn create(&self, layout: &Layout, disk: &dyn Disk) -> Result<(), StateError> {
        self.save(layout, disk).await?;
        layout.set_unfinished(disk, false).await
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

    struct Eth0(&'static str);

    impl Interfaces for Eth0 {
        fn addresses(&self) -> Vec<(String, IpAddr)> {
            self.0.split(' ').map(|ip| ("eth0".into(), ip.parse().unwrap())).collect()
        }
    }

    // Promise: join-address
    #[test]
    fn only_an_address_that_was_local_is_replaced() {
        let node_id: NodeId = "n".repeat(25).parse().unwrap();
        let at = |addr: &str| {
            let addr: SocketAddr = addr.parse().unwrap();
            Membership {
                format: FORMAT,
                cluster_id: "c".repeat(25).parse().unwrap(),
                node_id: node_id.clone(),
                raft_id: 1,
                listen_addr: addr,
                advertise_addr: addr,
                gossip_port: 7946,
                data_path_port: 4789,
                data_path_addr: Some(addr.ip()),
                advertise_interface: None,
                interface_addr: None,
                former_addr: None,
                host: Default::default(),
                former_managers: Vec::new(),
                managers: vec![KnownManager { node_id: node_id.clone(), addr }],
                gossip_keys: Vec::new(),
                raft_ticks: RaftTicks::default(),
            }
        };
        let (before, after) = (Eth0("10.0.0.5"), Eth0("10.0.0.6"));
        let moved = |known: &Membership, role| known.with_current_addrs(role, "", &after).with_interface(&after);
        let local = at("10.0.0.5:2377").with_interface(&before);
        let replaced = moved(&local, Role::Manager);
        let expected = Membership { former_addr: "10.0.0.5".parse().ok(), host: local.host, ..at("10.0.0.6:2377") };
        assert_eq!(replaced, expected.with_interface(&after));
        let both = Eth0("10.0.0.6 10.0.0.5");
        assert_eq!(replaced.with_current_addrs(Role::Manager, "", &both).with_interface(&both), local, "it is back");
        assert_eq!(local.with_current_addrs(Role::Manager, "", &both), local);
        assert_eq!(local.with_current_addrs(Role::Manager, "", &Eth0("169.254.7.7")), local, "DHCP is late");

        let nat = at("203.0.113.9:2377").with_interface(&before);
        assert_eq!(moved(&nat, Role::Worker), nat);
        let forced = Membership { advertise_addr: nat.advertise_addr, ..local.clone() };
        assert_eq!(moved(&forced, Role::Manager), forced);

        let earlier_release = Membership { interface_addr: None, ..local };
        assert_eq!(moved(&earlier_release, Role::Worker).advertise_addr.to_string(), "10.0.0.6:2377");
        assert_eq!(moved(&earlier_release, Role::Manager), earlier_release);
    }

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
