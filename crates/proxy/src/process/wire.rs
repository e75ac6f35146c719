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
    /// Replaces only the set of live containers. Older releases cannot parse this message, but they never receive it. A
    /// daemon sends it only to a proxy of its own build. A new proxy also forwards it to the proxy that it replaced,
    /// but a proxy from an older release closes the connection after `TakeOver`.
    Containers(Option<BTreeSet<IpAddr>>),
    /// Reports that the sending daemon no longer needs the proxy. The proxy exits if no other daemon needs it.
    Leave,
    /// Requests the [`ResponseCounts`].
    Count,
    /// Requests the next [`model::TrafficSample`], which the proxy sends once it has traffic to report. After this
    /// command, the daemon may send only `NextTraffic` on the same connection.
    NextTraffic,
    /// Requests an [`AccessLogPage`](crate::AccessLogPage).
    ReadAccessLog(AccessLogQuery),
    /// Sent by a new proxy to replace the running proxy. The running proxy responds with its listening sockets and then
    /// a [`Config`].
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
