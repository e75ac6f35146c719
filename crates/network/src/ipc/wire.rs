//! The messages between a daemon and the data path process, which runs the node's networks. The two may briefly run
//! different releases, so fields may be added but never removed or renamed. The `serde(rename)` attributes keep the
//! names that earlier releases use.

use super::update::DesiredUpdate;
use crate::FabricError;
use crate::driver::DriverState;
use ipnet::IpNet;
use model::{AddressRequest, EncryptionStage, PeerPath};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A message from a daemon.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromDaemon {
    /// The changes to the desired state since the previous update.
    #[serde(rename = "Told")]
    Update(Box<DesiredUpdate>),
    /// The reply to the address request with this number.
    #[serde(rename = "Given")]
    AddressReply(u64, Result<IpNet, String>),
    /// Asks the process to exit, so that another build can take over.
    #[serde(rename = "End")]
    Exit,
    /// A request. It is never sent to a data path that is about to be replaced, which can be of any release.
    Query(Query),
}

/// A request for further messages.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Subscribes to [`FromDataPath::Encryption`].
    FollowEncryption,
    /// Requests [`FromDataPath::Paths`] with this number, for the peers with these data path addresses.
    CheckPaths(u64, Vec<IpAddr>),
}

/// A message from the data path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromDataPath {
    /// The first message of every connection.
    Welcome(Welcome),
    /// The engine's networks and endpoints. If several daemons are connected, only the daemon that connected first
    /// receives this message.
    State(Arc<DriverState>),
    /// The error of the last reconciliation, or `None` after a success.
    #[serde(rename = "Trouble")]
    LastError(Option<FabricError>),
    /// Requests an address for a standalone container.
    #[serde(rename = "Give")]
    AddressRequest(u64, AddressRequest),
    /// The encryption stage that the data path has applied.
    Encryption(EncryptionStage),
    /// The reply to the path check with this number.
    Paths(u64, BTreeMap<IpAddr, PeerPath>),
}

/// The information that a daemon needs before it sends anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Welcome {
    /// The build ID of the data path process.
    pub(super) build: String,
    /// The reason why this host cannot run overlay networks, if any.
    pub(super) unavailable: Option<String>,
    /// Whether the data path already has a desired state.
    #[serde(rename = "is_told")]
    pub(super) has_state: bool,
    /// Whether a service manager restarts the process when it exits.
    pub(super) is_supervised: bool,
    /// The encryption stage that the data path has applied. `None` if it has no such stages.
    #[serde(default)]
    pub(super) encryption: Option<EncryptionStage>,
}
