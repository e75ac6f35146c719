//! Relays UDP datagrams from IPv6 clients of a published port to containers on the IPv4-only ingress network. For each
//! client, the relay opens a separate socket to one container. This pairing is a *flow*. A reply that arrives on the
//! socket belongs to that client.

use super::BackendSelector;
use crate::ingress::TO_CONTAINERS;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use nix::libc::{in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6, recvmsg, sendmsg};
use socket2::{Domain, SockRef, Socket, Type};
use sources::{ConnectionLimiter, ConnectionSlot};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::sleep;

/// A flow ends after this long without a datagram in either direction, as in the kernel's connection tracking.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

thread_local! {
    /// One buffer per thread, because there can be thousands of listeners and flows.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; 1 << 16]);
}

/// The client, and the local address that it sent to. Replies must come from that address.
type FlowKey = (SocketAddrV6, Ipv6Addr);

struct Flow {
    backend: SocketAddrV4,
    socket: Arc<UdpSocket>,
    /// Signals each datagram from the client, which restarts the idle timeout. Dropping the sender ends the flow.
    activity: watch::Sender<()>,
}

/// Relays datagrams until the future is dropped. A datagram that cannot be sent immediately is dropped.
pub(super) async fn serve(socket: Socket, mut backends: BackendSelector, slots: ConnectionLimiter) -> io::Result<()> {
    let listener = UdpSocket::from_std(socket.into())?;
    let mut flows: BTreeMap<FlowKey, Flow> = BTreeMap::new();
    let mut replies = FuturesUnordered::new();
    loop {
        let forward_one = || {
            BUFFER.with_borrow_mut(|buffer| {
                let (length, key) = receive(&listener, buffer)?;
                if !backends.allows((*key.0.ip()).into()) {
                    return Ok(None);
                }
                let mut started = None;
                if !flows.get(&key).is_some_and(|flow| backends.contains(flow.backend)) {
                    let Some((slot, backend)) = slots.try_acquire((*key.0.ip()).into()).zip(backends.select()) else {
                        return Ok(None);
                    };
                    let (socket, (activity, receiver)) = (Arc::new(connect(backend)?), watch::channel(()));
                    started = Some((key, Arc::clone(&socket), receiver, slot));
                    flows.insert(key, Flow { backend, socket, activity });
                }
                if let Some(flow) = flows.get(&key) {
                    flow.activity.send_replace(());
                    let _ = SockRef::from(&*flow.socket).send(&buffer[..length]);
                }
                Ok(started)
            })
        };
        // Replies come first, so that a flood from clients cannot starve them.
        tokio::select! {
            biased;
            Some(key) = replies.next() => {
                // A newer flow may have replaced the one that ended.
                if flows.get(&key).is_some_and(|flow| flow.activity.is_closed()) {
                    flows.remove(&key);
                }
            }
            forwarded = listener.async_io(Interest::READABLE, forward_one) => match forwarded {
                Ok(Some((key, socket, activity, slot))) => {
                    let exclusion = backends.exclusion((*key.0.ip()).into());
                    replies.push(relay_replies(&listener, key, socket, activity, slot, exclusion));
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "failed to relay an IPv6 UDP datagram to a container"),
            },
        }
    }
}

/// Sends a backend's datagrams to the client until the flow is idle, replaced, or evicted to make room for a new flow,
/// or until `exclusion` completes.
async fn relay_replies(
    listener: &UdpSocket,
    key: FlowKey,
    socket: Arc<UdpSocket>,
    mut activity: watch::Receiver<()>,
    slot: ConnectionSlot,
    exclusion: impl Future<Output = ()>,
) -> FlowKey {
    let mut exclusion = std::pin::pin!(exclusion);
    let mut evicted = std::pin::pin!(slot.wait_for_eviction());
    loop {
        let reply_one = || {
            BUFFER.with_borrow_mut(|buffer| {
                let length = socket.try_recv(buffer)?;
                let _ = send(listener, &buffer[..length], key);
                Ok(())
            })
        };
        tokio::select! {
            biased;
            () = &mut evicted => return key,
            () = &mut exclusion => return key,
            changed = activity.changed() => if changed.is_err() { return key },
            relayed = socket.async_io(Interest::READABLE, reply_one) => if relayed.is_err() { return key },
            () = sleep(IDLE_TIMEOUT) => return key,
        }
    }
}

fn connect(backend: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.set_mark(TO_CONTAINERS)?;
    socket.set_nonblocking(true)?;
    socket.connect(&backend.into())?;
    UdpSocket::from_std(socket.into())
}

fn receive(listener: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, FlowKey)> {
    let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in6_pktinfo));
    let message = recvmsg::<SockaddrIn6>(listener.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let local = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(Ipv6Addr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    // Drop multicast datagrams. As with IPv4, a published port serves only the node's own addresses.
    let key = message.address.map(SocketAddrV6::from).zip(local.filter(|local| !local.is_multicast()));
    Ok((message.bytes, key.ok_or_else(|| io::Error::other("the datagram was not sent to a unicast address"))?))
}

fn send(listener: &UdpSocket, datagram: &[u8], (client, local): FlowKey) -> nix::Result<usize> {
    let source = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: local.octets() }, ipi6_ifindex: 0 };
    let (control, client) = ([ControlMessage::Ipv6PacketInfo(&source)], SockaddrIn6::from(client));
    sendmsg(listener.as_raw_fd(), &[IoSlice::new(datagram)], &control, MsgFlags::empty(), Some(&client))
}
