//! Connections to backends, over plain TCP or TLS.

use async_trait::async_trait;
use ca::TlsError;
use routes::Protocol;
use rustls::pki_types::ServerName;
use seams::{BoxStream, Clock, DatagramSocket, Listener, Net};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// Opens connections to backends.
pub(crate) struct BackendConnector {
    plain: Arc<dyn Net>,
    http1: TlsNetwork,
    http2: TlsNetwork,
}

/// A [`Net`] that wraps outgoing connections in TLS. The backend's certificate is not verified, because the traffic
/// stays inside the swarm.
struct TlsNetwork {
    net: Arc<dyn Net>,
    connector: TlsConnector,
}

// === impl BackendConnector ===

impl BackendConnector {
    /// Creates a connector that uses this network.
    pub(crate) fn new(net: Arc<dyn Net>, clock: &Arc<dyn Clock>) -> Result<BackendConnector, TlsError> {
        let with_tls = |protocol: &[u8]| -> Result<TlsNetwork, TlsError> {
            let config = ca::unverified_web_config(Arc::clone(clock), protocol)?;
            Ok(TlsNetwork { net: Arc::clone(&net), connector: config.into() })
        };
        let (http1, http2) = (with_tls(b"http/1.1")?, with_tls(b"h2")?);
        Ok(BackendConnector { plain: net, http1, http2 })
    }

    /// Returns the [`Net`] that connects to backends with this protocol: plain TCP, or TLS with the matching ALPN
    /// value.
    pub(crate) fn for_protocol(&self, protocol: Protocol, use_http2: bool) -> &dyn Net {
        match protocol {
            Protocol::Http | Protocol::H2c => &*self.plain,
            Protocol::Https if use_http2 => &self.http2,
            Protocol::Https => &self.http1,
        }
    }
}

// === impl TlsNetwork ===

#[async_trait]
impl Net for TlsNetwork {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let stream = self.net.connect(to).await?;
        Ok(Box::new(self.connector.connect(ServerName::from(to.ip()), stream).await?))
    }

    async fn listen(&self, on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.net.listen(on).await
    }

    async fn bind_udp(&self, on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        self.net.bind_udp(on).await
    }
}
