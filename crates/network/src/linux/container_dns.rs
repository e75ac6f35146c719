//! Sockets inside a container: for questions about names, and for what its engine is asked.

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

/// A container's network, as far as its engine's resolver is asked there.
pub(super) struct ContainerNet(pub(super) Arc<OwnedFd>);

/// Opens sockets where the engine answers, on ports that are free: the container may have a name server of its own.
pub(super) async fn open_sockets(sandbox: &str) -> io::Result<Option<(DnsSockets, Arc<dyn Net>)>> {
    let path = PathBuf::from(sandbox);
    let Some(namespace) = on_thread(move || open(&path)).await? else { return Ok(None) };
    let (at, runtime) = (SocketAddr::from((DnsRedirect::ENGINE, 0)), Handle::current());
    let sockets = async move { Ok((TokioNet.bind_udp(at).await?, TokioNet.listen(at).await?)) };
    let sockets = inside(&namespace, move || runtime.block_on(sockets)).await?;
    Ok(Some((sockets, Arc::new(ContainerNet(namespace)))))
}

/// From where a question reaches the engine, and not our own server again.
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
