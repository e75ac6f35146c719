//! Opens the proxy's listening sockets, and passes them from an old proxy process to its replacement. Pending
//! connections survive this handover.

use network::TcpPort;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdListener};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{TcpListener, UnixStream};

/// The listen backlog. The kernel may cap it.
const BACKLOG: i32 = 4096;
/// How long a connection is idle before TCP keepalive probes start. The probes detect clients that disappeared without
/// closing the connection, such as a phone that lost its network.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// The interval between those probes. By default, Linux gives up after nine.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The maximum number of sockets in a handover.
const MAX_PORTS: usize = 8;

/// Listens on a port at all of the host's addresses.
///
/// # Errors
/// Fails if the port cannot be bound.
pub fn open(number: u16) -> io::Result<TcpPort> {
    // Falls back to IPv4 on a host without IPv6.
    let opened = listen(Domain::IPV6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, number)));
    from_fd(opened.or_else(|_| listen(Domain::IPV4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, number))))?.into())
}

/// Wraps a listening socket.
pub(super) fn from_fd(socket: OwnedFd) -> io::Result<TcpPort> {
    let listener = StdListener::from(socket);
    listener.set_nonblocking(true)?;
    TcpPort::new(
        TcpListener::from_std(listener)?,
        &TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL),
    )
}

/// Returns the port number.
///
/// # Errors
/// Fails if the socket's address cannot be read.
pub fn number(port: &TcpPort) -> io::Result<u16> {
    Ok(port.0.local_addr()?.port())
}

/// Duplicates the socket for another runtime.
///
/// # Errors
/// Fails if the process has no free file descriptor.
pub fn duplicate(port: &TcpPort) -> io::Result<StdListener> {
    Ok(port.0.as_fd().try_clone_to_owned()?.into())
}

/// Checks that a port is free. The test socket never listens, so it cannot prevent a starting proxy from binding the
/// port.
///
/// # Errors
/// Fails if the port cannot be bound. In that case, [`open`] would fail too.
pub fn check(number: u16) -> io::Result<()> {
    let bound = bind(Domain::IPV6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, number)));
    bound.or_else(|_| bind(Domain::IPV4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, number)))).map(drop)
}

fn listen(domain: Domain, at: SocketAddr) -> io::Result<Socket> {
    let socket = bind(domain, at)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

fn bind(domain: Domain, at: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    if domain == Domain::IPV6 {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())?;
    Ok(socket)
}

/// Sends listening sockets to another process.
///
/// # Errors
/// Fails if the connection is broken, or there are too many sockets.
pub async fn hand_over(stream: &UnixStream, ports: &[TcpPort]) -> io::Result<()> {
    let sockets: Vec<_> = ports.iter().map(|port| port.0.as_fd()).collect();
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_PORTS))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(&sockets)) {
            return Err(io::Error::other("too many listening sockets to pass to the new HTTP proxy process"));
        }
        // File descriptors must accompany at least one byte of data.
        rustix::net::sendmsg(stream, &[IoSlice::new(&[1])], &mut control, SendFlags::empty()).map_err(io::Error::from)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// Receives listening sockets from another process.
pub(super) async fn take_over(stream: &UnixStream) -> io::Result<Vec<TcpPort>> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_PORTS))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        let flags = RecvFlags::CMSG_CLOEXEC;
        let received = rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut control, flags)?;
        if received.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let sockets = control.drain().filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(sockets) => Some(sockets),
            _ => None,
        });
        Ok(sockets.flatten().collect::<Vec<OwnedFd>>())
    };
    stream.async_io(Interest::READABLE, receive).await?.into_iter().map(from_fd).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use seams::Listener as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    // Promise: proxy-update
    #[tokio::test]
    async fn pending_connections_survive_a_handover() {
        let port = open(0).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port.local_addr().unwrap().port()));
        let (old, new) = UnixStream::pair().unwrap();
        #[allow(clippy::disallowed_methods)] // The test client needs a real socket.
        let mut client = TcpStream::connect(address).await.unwrap();
        hand_over(&old, std::slice::from_ref(&port)).await.unwrap();
        let taken = take_over(&new).await.unwrap();
        drop(port);
        let (mut stream, _) = taken[0].accept().await.unwrap();
        stream.write_all(b"x").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'x');
        drop(old);
        assert!(take_over(&new).await.is_err());
    }
}
