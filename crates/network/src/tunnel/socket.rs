//! The UDP socket that carries encrypted tunnel traffic between nodes. It sends and receives datagrams of equal size in
//! batches, using generic segmentation offload (GSO) and generic receive offload (GRO).

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt};
use nix::sys::socket::{cmsg_space, sockopt};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

/// The maximum size of a batch.
pub(super) const MAX_BATCH_BYTES: usize = 65_507;
/// The maximum number of datagrams in a batch. Older kernels accept no more.
pub(super) const MAX_BATCH_DATAGRAMS: usize = 64;
/// The size of the socket's buffers. The receive buffer gets this size even if it exceeds the kernel's limit.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// The socket for encrypted datagrams.
pub(super) struct TunnelSocket {
    socket: UdpSocket,
}

/// A batch of datagrams from one node. All have the same size, except that the last may be shorter.
pub(super) struct ReceivedBatch {
    pub(super) from: IpAddr,
    pub(super) bytes: usize,
    pub(super) datagram_size: usize,
}

// === impl TunnelSocket ===

impl TunnelSocket {
    #[allow(clippy::disallowed_methods)] // Tunnels use real kernel devices and are never simulated.
    pub(super) fn open(at: SocketAddr) -> io::Result<TunnelSocket> {
        let socket = UdpSocket::bind(at)?;
        socket.set_nonblocking(true)?;
        // These are optimizations: without them, datagrams arrive one by one and the buffers are smaller.
        let _ = setsockopt(&socket, sockopt::UdpGroSegment, &true);
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_BYTES);
        let _ = setsockopt(&socket, sockopt::SndBuf, &SOCKET_BUFFER_BYTES);
        Ok(TunnelSocket { socket })
    }

    /// Sends a batch of datagrams of equal size, of which the last may be shorter. Datagrams that cannot be sent are
    /// dropped.
    pub(super) fn send(&self, datagrams: &[u8], datagram_size: usize, to: SocketAddr) {
        let Ok(size) = u16::try_from(datagram_size) else { return };
        if datagrams.len() > datagram_size {
            let (address, gso) = (SockaddrStorage::from(to), [ControlMessage::UdpGsoSegments(&size)]);
            let content = [IoSlice::new(datagrams)];
            let sent = self.send_blocking(|| {
                Ok(sendmsg(self.socket.as_raw_fd(), &content, &gso, MsgFlags::empty(), Some(&address))?)
            });
            if sent.is_ok() {
                return;
            }
            // The network path does not support GSO for datagrams of this size. Send the datagrams one by one.
        }
        for datagram in datagrams.chunks(datagram_size) {
            if let Err(error) = self.send_blocking(|| self.socket.send_to(datagram, to)) {
                tracing::trace!(%to, %error, "failed to send an encrypted overlay packet");
            }
        }
    }

    /// Retries `send` while the socket buffer is full.
    fn send_blocking(&self, send: impl Fn() -> io::Result<usize>) -> io::Result<usize> {
        loop {
            match send() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if !wait_ready(&self.socket, PollFlags::OUT)? {
                        return Err(error);
                    }
                }
                outcome => return outcome,
            }
        }
    }

    /// Receives a batch, or returns `None` if nothing is waiting.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<ReceivedBatch>> {
        let mut control = [0; cmsg_space::<i32>()];
        let mut buffer = [IoSliceMut::new(buffer)];
        let socket = self.socket.as_raw_fd();
        let message = match recvmsg::<SockaddrStorage>(socket, &mut buffer, Some(&mut control), MsgFlags::empty()) {
            Ok(message) => message,
            Err(nix::errno::Errno::EAGAIN) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let size = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::UdpGroSegments(size) => usize::try_from(size).ok().filter(|size| *size > 0),
            _ => None,
        });
        let address = message.address.as_ref();
        let v4 = address.and_then(SockaddrStorage::as_sockaddr_in).map(|address| address.ip().into());
        let v6 = || address.and_then(SockaddrStorage::as_sockaddr_in6).map(|address| address.ip().into());
        let from = v4.or_else(v6).ok_or_else(|| io::Error::other("the datagram has no source address"))?;
        Ok(Some(ReceivedBatch { from, bytes: message.bytes, datagram_size: size.unwrap_or(message.bytes).max(1) }))
    }

    /// Waits up to a second for a datagram.
    pub(super) fn wait(&self) {
        if let Err(error) = wait_ready(&self.socket, PollFlags::IN) {
            tracing::debug!(%error, "failed to wait for encrypted overlay packets");
        }
    }
}

/// Waits up to a second for readiness. The timeout lets the caller check whether it should stop.
pub(super) fn wait_ready(fd: &impl AsFd, events: PollFlags) -> io::Result<bool> {
    let timeout = Timespec::try_from(Duration::from_secs(1)).expect("one second fits in a timespec");
    match poll(&mut [PollFd::new(fd, events)], Some(&timeout)) {
        Ok(count) => Ok(count > 0),
        Err(rustix::io::Errno::INTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
