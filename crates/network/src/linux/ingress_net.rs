//! Connections from the host's own processes to containers on the ingress network.

use crate::ingress::TO_CONTAINERS;
use async_trait::async_trait;
use seams::{BoxStream, DatagramSocket, Listener, Net};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpSocket;

/// The TCP keepalive settings.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_RETRIES: u32 = 3;

/// Connects to containers on the ingress network, on any node, even if their addresses overlap with the host's
/// networks. Requires root or `CAP_NET_ADMIN`.
#[derive(Debug, Clone, Copy, Default)]
pub struct IngressNet;

/// Returns the keepalive settings that detect a dead peer.
pub(super) fn keep_alive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_RETRIES)
}

#[async_trait]
impl Net for IngressNet {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        let options = SockRef::from(&socket);
        options.set_mark(TO_CONTAINERS)?;
        // Without keepalive, a blocked read would never notice that the container's node is gone.
        options.set_tcp_keepalive(&keep_alive())?;
        let stream = socket.connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn bind_udp(&self, _: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
