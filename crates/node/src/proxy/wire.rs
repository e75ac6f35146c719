//! What is said to a proxy. Fields are only ever added, as either side may be older for a moment.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// What a proxy says first to whoever comes, and all that it says to daemons.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    /// What tells it from others.
    pub(super) name: String,
}

/// Requests that a proxy has answered, by the first digit of their status.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ResponseCounts {
    pub(super) answered: [u64; 5],
}

/// What it is told.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ProxyCommand {
    /// All that it has to know, in place of what it knew.
    #[serde(rename = "Tell")]
    Configure(proxy::Config),
    /// Whose containers there are, where nothing else has changed. Only for a proxy of the same program, and for one
    /// that was taken over: an older one would not understand it, and has hung up by then.
    Containers(Option<BTreeSet<IpAddr>>),
    /// A node takes no requests any more.
    Leave,
    /// How many requests were answered? A [`Count`] comes back.
    Count,
    /// Another one takes over: it is sent the sockets, and then a [`proxy::Config`].
    TakeOver,
}
