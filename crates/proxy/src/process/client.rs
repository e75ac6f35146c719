//! A client for the proxy's control socket. The daemon uses it to read the access log and traffic samples.

use super::server::CONTROL_TIMEOUT;
use super::wire::{ProxyCommand, handshake};
use crate::{AccessLogPage, AccessLogQuery};
use model::TrafficSample;
use network::frames;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use tokio::time::timeout;

/// Reads the access log of the proxy process on this host.
#[derive(Debug, Clone)]
pub struct AccessLogReader {
    socket: PathBuf,
}

impl AccessLogReader {
    /// Creates a reader for the proxy with this control socket.
    pub fn new(socket: PathBuf) -> AccessLogReader {
        AccessLogReader { socket }
    }

    /// Returns one page, without waiting for new entries.
    ///
    /// # Errors
    /// Fails if no proxy is running, or if it does not respond in time.
    pub async fn read(&self, query: AccessLogQuery) -> io::Result<AccessLogPage> {
        let reading = async {
            let (mut stream, _) = handshake(&self.socket).await?;
            frames::write(&mut stream, &ProxyCommand::ReadAccessLog(query)).await?;
            frames::read(&mut stream).await
        };
        timeout(CONTROL_TIMEOUT, reading).await?
    }
}

/// Passes each traffic sample of the proxy to `report`. If several daemons share the proxy, only one receives samples.
///
/// # Errors
/// Fails if no proxy is running, or when the proxy closes the connection.
pub async fn watch_traffic(socket: &Path, report: impl Fn(TrafficSample)) -> io::Result<Infallible> {
    let (mut stream, _) = handshake(socket).await?;
    loop {
        frames::write(&mut stream, &ProxyCommand::NextTraffic).await?;
        report(frames::read(&mut stream).await?);
    }
}
