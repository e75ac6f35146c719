//! The proxy's control protocol. Fields are only ever added, because either side may briefly run an older release.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The proxy's first message on every connection.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    /// Identifies the proxy's build and ports.
    pub(super) name: String,
}

/// The number of responses that a proxy has sent, by status class.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ResponseCounts {
    pub(super) answered: [u64; 5],
}

/// A message to the proxy.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ProxyCommand {
    /// Replaces the whole configuration.
    #[serde(rename = "Tell")]
    Configure(proxy::Config),
    /// Replaces only the set of live containers. It is sent only to a proxy of the same build or to one that was taken
    /// over. An older release would not understand it, but has disconnected by then.
    Containers(Option<BTreeSet<IpAddr>>),
    /// A node no longer serves routes.
    Leave,
    /// Requests the [`ResponseCounts`].
    Count,
    /// A new proxy takes over. It receives the sockets and then a [`proxy::Config`].
    TakeOver,
}
