//! Relays TCP connections from IPv6 clients of a published port to containers on the IPv4-only ingress network.

use super::BackendSelector;
use crate::linux::ingress_net::{IngressNet, keep_alive};
use seams::{Net as _, Tasks, accept_with_retry};
use socket2::{SockRef, Socket};
use sources::ConnectionLimiter;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts connections until the future is dropped. Connections beyond the limit, and those from sources that the
/// port does not allow, are closed.
pub(super) async fn serve(
    socket: Socket,
    mut backends: BackendSelector,
    slots: ConnectionLimiter,
    tasks: Tasks,
) -> io::Result<()> {
    let listener = TcpListener::from_std(socket.into())?;
    loop {
        let (client, from) = accept_with_retry("a connection to a published port", || listener.accept()).await;
        if !backends.allows(from.ip()) {
            continue;
        }
        let Some((slot, backend)) = slots.try_acquire(from.ip()).zip(backends.select()) else { continue };
        let exclusion = backends.exclusion(from.ip());
        tasks.isolated().spawn("connection over IPv6", async move {
            let relayed = tokio::select! {
                biased;
                () = exclusion => Ok(()),
                relayed = relay(client, backend.into()) => relayed,
            };
            if let Err(error) = relayed {
                tracing::debug!(%error, "failed to relay an IPv6 client's connection to container {backend}");
            }
            drop(slot);
        });
    }
}

/// Copies data in both directions until both sides have closed.
async fn relay(mut client: TcpStream, backend: SocketAddr) -> io::Result<()> {
    client.set_nodelay(true)?;
    SockRef::from(&client).set_tcp_keepalive(&keep_alive())?;
    let mut container = timeout(CONNECT_TIMEOUT, IngressNet.connect(backend)).await??;
    tokio::io::copy_bidirectional(&mut client, &mut container).await.map(drop)
}
