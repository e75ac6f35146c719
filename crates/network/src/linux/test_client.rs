//! Test connections on the paths that clients and the proxy use.
//!
//! A host's connection to its own port skips forwarding, reverse path filtering and most firewall rules. A
//! [`TestClient`] therefore has a network namespace of its own, from which packets arrive like those of another host.

use super::apply::address_message;
use super::namespace;
use super::netlink::Netlink;
use crate::ingress::TO_CONTAINERS;
use crate::namespace::{inside, on_thread};
use ipnet::{IpNet, Ipv4Net};
use model::TrafficOutcome;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{LinkUnspec, LinkVeth, RouteMessageBuilder};
use socket2::SockRef;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

/// The start of the clients' /30 subnets, in the range for network tests (RFC 2544).
const SUBNETS: Ipv4Addr = Ipv4Addr::new(198, 19, 83, 0);
/// The maximum number of clients on a host. Several managers may run a check at once.
const CLIENTS_MAX: u32 = 8;
/// The client's end of the veth pair.
const CLIENT_LINK: &str = "client";
/// The MAC address of the host's end. udev would replace one that the kernel chose.
const HOST_MAC: [u8; 6] = [0x02, 0x53, 198, 19, 83, 1];
/// The settings that decide whether the host accepts and forwards the packets from an interface.
const UPLINK_SETTINGS: [&str; 3] = ["forwarding", "rp_filter", "src_valid_mark"];
/// The time limit for opening a connection, and for ending it.
const STEP_TIMEOUT: Duration = Duration::from_millis(2500);
/// How long a packet may stay unacknowledged. It must be well below [`STEP_TIMEOUT`].
const ACK_TIMEOUT: Duration = Duration::from_millis(1200);

/// A client outside the host's network namespace. The kernel removes its interfaces when it is dropped, or when the
/// process exits.
#[derive(Debug)]
pub struct TestClient {
    namespace: Arc<OwnedFd>,
    host_address: IpAddr,
}

/// An IPv4 socket for one test connection, which carries no data.
#[derive(Debug)]
pub struct TestSocket(TcpSocket);

// === impl TestClient ===

impl TestClient {
    /// Attaches a client to the host, through an interface with the settings of the one that has the default route. If
    /// the host has no such route, the interface with the address `advertised` counts.
    pub async fn attach(advertised: IpAddr) -> io::Result<TestClient> {
        let (host, namespace) = (Netlink::host()?, namespace::anonymous().await?);
        let (uplink, host_address) = uplink(&host, advertised).await?;
        let (number, name) = add_veth(&host, &namespace).await?;
        let [gateway, own] = [1, 2].map(|offset| Ipv4Addr::from_bits(SUBNETS.to_bits() + number * 4 + offset));
        let client = Netlink::inside(&namespace).await?;
        bring_up(&host, &name, gateway).await?;
        bring_up(&client, CLIENT_LINK, own).await?;
        client.put_route(RouteMessageBuilder::<Ipv4Addr>::new().gateway(gateway).build()).await?;
        on_thread(move || copy_settings(&uplink, &name)).await?;
        Ok(TestClient { namespace, host_address })
    }

    /// Returns the address at which clients reach the host.
    pub fn host_address(&self) -> IpAddr {
        self.host_address
    }

    /// Opens a socket of this client.
    pub async fn socket(&self) -> io::Result<TestSocket> {
        inside(&self.namespace, TestSocket::of_host).await
    }
}

/// Returns the name and the address of the interface on which the packets of clients arrive.
async fn uplink(host: &Netlink, advertised: IpAddr) -> io::Result<(String, IpAddr)> {
    let beyond_clients = Ipv4Addr::from_bits(SUBNETS.to_bits() + CLIENTS_MAX * 4);
    let found = match host.route_to(beyond_clients.into()).await {
        Ok(Some((index, Some(address)))) => Some((index, address)),
        _no_default_route => {
            let mut all = host.addresses().await?.into_iter().map(|(index, net)| (index, net.addr()));
            all.find(|(_, address)| *address == advertised && address.is_ipv4() && !address.is_loopback())
        }
    };
    let missing = || io::Error::other("the host has no IPv4 uplink");
    let (index, address) = found.ok_or_else(missing)?;
    let link = host.links().await?.into_iter().find(|link| link.index == index).ok_or_else(missing)?;
    Ok((link.name, address))
}

/// Creates a veth pair into `namespace`. Returns the first free client number, and the name of the host's end.
async fn add_veth(host: &Netlink, namespace: &OwnedFd) -> io::Result<(u32, String)> {
    for number in 0..CLIENTS_MAX {
        let name = format!("slwdoctor{number}");
        let peer = LinkUnspec::new_with_name(CLIENT_LINK).setns_by_fd(namespace.as_raw_fd()).build();
        let pair = LinkVeth::new(&name, CLIENT_LINK).address(HOST_MAC.to_vec());
        match host.add_link(pair.set_info_data(InfoData::Veth(InfoVeth::Peer(peer))).build()).await {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            result => return result.map(|()| (number, name)),
        }
    }
    Err(io::Error::other("too many checks are running on the host"))
}

async fn bring_up(netlink: &Netlink, name: &str, address: Ipv4Addr) -> io::Result<()> {
    let link = netlink.index(name).await?;
    netlink.add_address(address_message(link, IpNet::V4(Ipv4Net::new_assert(address, 30)))).await?;
    netlink.set_link(LinkUnspec::new_with_index(link).up().build()).await
}

#[allow(clippy::disallowed_methods)] // /proc/sys is accessed directly, on a dedicated thread
fn copy_settings(from: &str, to: &str) -> io::Result<()> {
    UPLINK_SETTINGS.into_iter().try_for_each(|setting| {
        let [from, to] = [from, to].map(|link| format!("/proc/sys/net/ipv4/conf/{link}/{setting}"));
        std::fs::write(to, std::fs::read(from)?)
    })
}

// === impl TestSocket ===

impl TestSocket {
    /// Opens an ordinary socket.
    pub fn of_host() -> io::Result<TestSocket> {
        let socket = TcpSocket::new_v4()?;
        // Closing resets an unfinished connection, so that nothing outlives the test.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
        Ok(TestSocket(socket))
    }

    /// Opens a socket that leads to the ingress network, like those of [`super::IngressNet`].
    pub fn of_ingress() -> io::Result<TestSocket> {
        let socket = TestSocket::of_host()?;
        SockRef::from(&socket.0).set_mark(TO_CONTAINERS)?;
        Ok(socket)
    }

    /// Opens and ends a connection. Rules can treat the first packet differently from later ones, so the peer must also
    /// acknowledge the end. Its kernel does so whatever the state of the application.
    pub async fn open_and_close(self, to: SocketAddr) -> TrafficOutcome {
        let exchange = async {
            let mut stream = self.connect(to).await?;
            SockRef::from(&stream).set_tcp_user_timeout(Some(ACK_TIMEOUT))?;
            let _already_reset = stream.shutdown().await;
            match timeout(STEP_TIMEOUT, stream.read(&mut [0])).await {
                Ok(Err(error)) if !is_reset(&error) => Err(io::Error::other("it opens, but later packets are lost")),
                _ => Ok(()),
            }
        };
        outcome(exchange.await)
    }

    /// Resets a connection before the last step of its handshake. The application does not see it, and so cannot count
    /// it as a failed login from a node's address.
    pub async fn half_open(self, to: SocketAddr) -> TrafficOutcome {
        match SockRef::from(&self.0).set_tcp_quickack(false) {
            Ok(()) => outcome(self.connect(to).await.map(drop)),
            Err(error) => TrafficOutcome::NotSent(error.to_string()),
        }
    }

    async fn connect(self, to: SocketAddr) -> io::Result<TcpStream> {
        timeout(STEP_TIMEOUT, self.0.connect(to)).await.unwrap_or_else(|_| Err(io::Error::other("no answer")))
    }
}

/// Returns true if the peer aborted a connection that it had accepted.
fn is_reset(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

fn outcome(result: io::Result<()>) -> TrafficOutcome {
    match result {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => TrafficOutcome::Refused,
        Err(error) if !is_reset(&error) => TrafficOutcome::Failed(error.to_string()),
        _ => TrafficOutcome::Answered,
    }
}
