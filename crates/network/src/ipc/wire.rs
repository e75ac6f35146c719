//! What a daemon and the data path say to each other. Fields are only ever added, as either may be older for a moment.

use super::update::DesiredUpdate;
use crate::FabricError;
use crate::driver::DriverState;
use ipnet::IpNet;
use model::AddressRequest;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What a daemon says.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromDaemon {
    /// What managers have told since the last time.
    #[serde(rename = "Told")]
    Update(Box<DesiredUpdate>),
    /// The answer to a wish, by its number.
    #[serde(rename = "Given")]
    AddressReply(u64, Result<IpNet, String>),
    /// Another program takes over.
    #[serde(rename = "End")]
    Exit,
}

/// What the data path says.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromDataPath {
    /// First of all.
    Welcome(Welcome),
    /// What the engine has. Where several daemons follow, one of them is told.
    State(Arc<DriverState>),
    /// Why the kernel is not as it should be; `None` while it is.
    #[serde(rename = "Trouble")]
    LastError(Option<FabricError>),
    /// Somebody starts a container that is no task, and it needs an address.
    #[serde(rename = "Give")]
    AddressRequest(u64, AddressRequest),
}

/// What a daemon has to know before it says anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Welcome {
    /// Which program it is.
    pub(super) build: String,
    /// Why it is of no use.
    pub(super) unavailable: Option<String>,
    /// A daemon has told it already what managers say.
    #[serde(rename = "is_told")]
    pub(super) has_state: bool,
    /// A service manager starts it again when it ends.
    pub(super) is_supervised: bool,
}
