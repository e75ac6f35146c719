//! Opens sockets in a container's network namespace. Swarmlite uses them to serve the container's DNS queries, and to
//! forward queries to the Docker engine's embedded resolver.

use crate::balance::DnsRedirect;
use crate::fabric::DnsSockets;
use crate::namespace::{inside, on_thread, open};
use async_trait::async_trait;
use seams::real::TokioNet;
use seams::{BoxStream, DatagramSocket, Listener, Net};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpSocket;
use tokio::runtime::Handle;

/// A container's network namespace, for queries to the engine's resolver.
pub(super) struct ContainerNet(pub(super) Arc<OwnedFd>);

/// Opens Swarmlite's DNS sockets in a container, on the same IP address as the engine's resolver. The container's
/// queries are redirected to them. The sockets use ephemeral ports, because the container may run its own DNS server on
/// port 53.
pub(super) async fn open_sockets(sandbox: &str) -> io::Result<Option<(DnsSockets, Arc<dyn Net>)>> {
    let path = PathBuf::from(sandbox);
    let Some(namespace) = on_thread(move || open(&path)).await? else { return Ok(None) };
    let (at, runtime) = (SocketAddr::from((DnsRedirect::ENGINE, 0)), Handle::current());
    let sockets = async move { Ok((TokioNet.bind_udp(at).await?, TokioNet.listen(at).await?)) };
    let sockets = inside(&namespace, move || runtime.block_on(sockets)).await?;
    Ok(Some((sockets, Arc::new(ContainerNet(namespace)))))
}

/// Returns the source address for queries to the engine's resolver. Queries from any other address are redirected to
/// Swarmlite's DNS server.
fn engine_query_source() -> SocketAddr {
    (DnsRedirect::ENGINE_QUERY_SOURCE, 0).into()
}

#[async_trait]
impl Net for ContainerNet {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let runtime = Handle::current();
        let connect = async move {
            let socket = TcpSocket::new_v4()?;
            socket.bind(engine_query_source())?;
            Ok(Box::new(socket.connect(to).await?) as BoxStream)
        };
        inside(&self.0, move || runtime.block_on(connect)).await
    }

    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn bind_udp(&self, _: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        let runtime = Handle::current();
        inside(&self.0, move || runtime.block_on(TokioNet.bind_udp(engine_query_source()))).await
    }
}
