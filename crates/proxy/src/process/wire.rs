//! The proxy's control protocol. Fields are only ever added, because either side may briefly run an older release.

use crate::{AccessLogQuery, Config};
use network::frames;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use tokio::net::UnixStream;

/// The proxy's first message on every connection.
#[derive(Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// Identifies the proxy's build and ports.
    pub name: String,
}

/// The number of responses that a proxy has sent, by status class.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResponseCounts {
    /// The counts, from 1xx to 5xx.
    pub answered: [u64; 5],
}

/// A message to the proxy.
#[derive(Debug, Serialize, Deserialize)]
pub enum ProxyCommand {
    /// Replaces the whole configuration.
    #[serde(rename = "Tell")]
    Configure(Config),
    /// Replaces only the set of live containers. This message is sent only to a proxy of the same build as the sender,
    /// or to a proxy that has handed its ports to a successor. A proxy of a release that does not know this message
    /// closes the connection after the handover, so it never receives the message.
    Containers(Option<BTreeSet<IpAddr>>),
    /// A node no longer serves routes.
    Leave,
    /// Requests the [`ResponseCounts`].
    Count,
    /// Requests the next [`model::TrafficSample`], which the proxy sends once it has traffic to report. From then on,
    /// the connection carries only this message.
    NextTraffic,
    /// Requests an [`AccessLogPage`](crate::AccessLogPage).
    ReadAccessLog(AccessLogQuery),
    /// A new proxy takes over. It receives the sockets and then a [`Config`].
    TakeOver,
}

/// Connects to a proxy's control socket and reads its first message.
///
/// # Errors
/// Fails if no proxy listens there.
pub async fn handshake(socket: &Path) -> io::Result<(UnixStream, Welcome)> {
    let mut stream = UnixStream::connect(socket).await?;
    let welcome = frames::read(&mut stream).await?;
    Ok((stream, welcome))
}
