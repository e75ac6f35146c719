//! Implements [`Net`] on the `turmoil` network simulator. Adds a bandwidth limit to TCP, and adds loss, duplication and
//! reordering to UDP.

use crate::rng::{PerMille, SeededRand};
use async_trait::async_trait;
use parking_lot::Mutex;
use seams::{BoxStream, DatagramSocket, Listener, Net, Tasks};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// Faults for datagrams, in addition to the latency and partitions that affect all traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UdpFaults {
    /// The probability that a datagram is lost.
    pub loss: PerMille,
    /// The probability that a datagram is sent twice.
    pub duplicate: PerMille,
    /// The probability that a datagram is delayed by up to 500 ms, so that later ones overtake it.
    pub late: PerMille,
}

/// A host's outgoing TCP bandwidth, shared by all its connections. If the traffic exceeds it, a backlog grows and
/// connections delay each other.
#[derive(Debug, Default)]
pub struct Uplink(Mutex<UplinkState>);

#[derive(Debug, Default)]
struct UplinkState {
    /// `None` means unlimited.
    bytes_per_second: Option<u32>,
    free_at: Option<Instant>,
}

/// The most bytes that one write sends through a limited uplink.
const PACKET_BYTES: usize = 1400;

/// A TCP connection whose writes are limited by the host's uplink.
struct ThrottledStream {
    tcp: turmoil::net::TcpStream,
    uplink: Arc<Uplink>,
    wait: Option<Pin<Box<Sleep>>>,
}

/// One host's network. Its settings survive daemon crashes, but its sockets do not.
#[derive(Clone)]
pub struct SimNet {
    ip: IpAddr,
    rand: Arc<SeededRand>,
    udp: Arc<Mutex<UdpFaults>>,
    uplink: Arc<Uplink>,
    /// The running daemon's async task group. Each delayed datagram is sent by a task in this group.
    tasks: Tasks,
}

struct SimListener(turmoil::net::TcpListener, SocketAddr, Arc<Uplink>);

struct SimUdp {
    socket: Arc<turmoil::net::UdpSocket>,
    local: SocketAddr,
    net: SimNet,
}

// === impl Uplink ===

impl Uplink {
    /// Sets the bandwidth. `None` means unlimited.
    pub fn set(&self, bytes_per_second: Option<u32>) {
        *self.0.lock() = UplinkState { bytes_per_second, free_at: None };
    }

    fn wrap(self: &Arc<Self>, tcp: turmoil::net::TcpStream) -> BoxStream {
        Box::new(ThrottledStream { tcp, uplink: self.clone(), wait: None })
    }
}

impl AsyncRead for ThrottledStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

impl AsyncWrite for ThrottledStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let ThrottledStream { tcp, uplink, wait } = self.get_mut();
        loop {
            if let Some(wait) = wait {
                ready!(wait.as_mut().poll(cx));
            }
            *wait = None;
            let mut state = uplink.0.lock();
            let Some(bytes_per_second) = state.bytes_per_second else { return Pin::new(tcp).poll_write(cx, buf) };
            let now = Instant::now();
            if let Some(free_at) = state.free_at.filter(|at| *at > now) {
                *wait = Some(Box::pin(sleep_until(free_at)));
                continue;
            }
            let sent = ready!(Pin::new(tcp).poll_write(cx, &buf[..buf.len().min(PACKET_BYTES)]))?;
            state.free_at = Some(now + Duration::from_secs(sent as u64) / bytes_per_second);
            return Poll::Ready(Ok(sent));
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

// === impl SimNet ===

impl SimNet {
    /// Creates a host's network for one run of its daemon.
    pub fn new(
        ip: IpAddr,
        rand: Arc<SeededRand>,
        udp: Arc<Mutex<UdpFaults>>,
        uplink: Arc<Uplink>,
        tasks: Tasks,
    ) -> SimNet {
        SimNet { ip, rand, udp, uplink, tasks }
    }

    /// Validates a bind address and converts it to the wildcard address, which turmoil requires. The two are
    /// equivalent, because each host has only one address.
    fn bind_addr(&self, on: SocketAddr) -> io::Result<SocketAddr> {
        let ours = on.ip().is_unspecified() || on.ip().is_loopback() || on.ip() == self.ip;
        if !ours {
            return Err(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                format!("{} is not an address of this machine", on.ip()),
            ));
        }
        Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), on.port()))
    }
}

#[async_trait]
impl Net for SimNet {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        Ok(self.uplink.wrap(turmoil::net::TcpStream::connect(to).await?))
    }

    async fn listen(&self, on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let listener = turmoil::net::TcpListener::bind(self.bind_addr(on)?).await?;
        let port = listener.local_addr()?.port();
        Ok(Box::new(SimListener(listener, SocketAddr::new(on.ip(), port), self.uplink.clone())))
    }

    async fn bind_udp(&self, on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        let socket = turmoil::net::UdpSocket::bind(self.bind_addr(on)?).await?;
        let port = socket.local_addr()?.port();
        Ok(Box::new(SimUdp { socket: Arc::new(socket), local: SocketAddr::new(on.ip(), port), net: self.clone() }))
    }
}

#[async_trait]
impl Listener for SimListener {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        let (stream, peer) = self.0.accept().await?;
        Ok((self.2.wrap(stream), peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.1)
    }
}

#[async_trait]
impl DatagramSocket for SimUdp {
    async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        let (faults, rand) = (*self.net.udp.lock(), &self.net.rand);
        if rand.chance(faults.loss) {
            return Ok(());
        }
        let copies = if rand.chance(faults.duplicate) { 2 } else { 1 };
        for _ in 0..copies {
            if rand.chance(faults.late) {
                let (socket, bytes, delay) = (self.socket.clone(), bytes.to_vec(), rand.millis(10, 500));
                self.net.tasks.spawn("delayed datagram", async move {
                    tokio::time::sleep(delay).await;
                    let _lost = socket.send_to(&bytes, to).await;
                });
            } else {
                self.socket.send_to(bytes, to).await?;
            }
        }
        Ok(())
    }

    async fn recv_from(&self, buf: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.socket.recv_from(buf).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    fn net(host: &str, faults: UdpFaults) -> SimNet {
        SimNet::new(
            turmoil::lookup(host),
            Arc::new(SeededRand::new(1, host)),
            Arc::new(Mutex::new(faults)),
            Arc::default(),
            Tasks::new(),
        )
    }

    #[test]
    fn tcp_echoes_and_rejects_foreign_bind_address() {
        let mut sim = turmoil::Builder::new().rng_seed(1).build();
        sim.host("server", || async {
            let net = net("server", UdpFaults::default());
            let own = SocketAddr::new(turmoil::lookup("server"), 2377);
            let listener = net.listen(own).await?;
            assert_eq!(listener.local_addr()?, own);
            assert!(net.listen("10.1.2.3:99".parse()?).await.is_err());
            let (mut stream, _) = listener.accept().await?;
            let mut buf = [0; 5];
            stream.read_exact(&mut buf).await?;
            stream.write_all(&buf).await?;
            std::future::pending().await
        });
        sim.client("client", async {
            let mut stream =
                net("client", UdpFaults::default()).connect(SocketAddr::new(turmoil::lookup("server"), 2377)).await?;
            stream.write_all(b"hello").await?;
            let mut buf = [0; 5];
            stream.read_exact(&mut buf).await?;
            assert_eq!(&buf, b"hello");
            Ok(())
        });
        sim.run().expect("the simulation succeeds");
    }

    #[test]
    fn connections_share_the_host_uplink() {
        let mut sim = turmoil::Builder::new().rng_seed(1).simulation_duration(Duration::from_secs(60)).build();
        sim.host("server", || async {
            let own = SocketAddr::new(turmoil::lookup("server"), 2377);
            let listener = net("server", UdpFaults::default()).listen(own).await?;
            let (mut first, _) = listener.accept().await?;
            let (mut second, _) = listener.accept().await?;
            let (mut a, mut b) = (vec![0; 100_000], vec![0; 100_000]);
            tokio::try_join!(first.read_exact(&mut a), second.read_exact(&mut b))?;
            first.write_all(b"!").await?;
            std::future::pending().await
        });
        sim.client("client", async {
            let net = net("client", UdpFaults::default());
            let to = SocketAddr::new(turmoil::lookup("server"), 2377);
            let (mut first, mut second) = (net.connect(to).await?, net.connect(to).await?);
            net.uplink.set(Some(100_000));
            let (started, bytes) = (Instant::now(), vec![7; 100_000]);
            tokio::try_join!(first.write_all(&bytes), second.write_all(&bytes))?;
            first.read_exact(&mut [0]).await?;
            let took = started.elapsed();
            assert!((1900..3000).contains(&took.as_millis()), "{took:?}");
            Ok(())
        });
        sim.run().expect("the simulation succeeds");
    }

    /// Sends 200 datagrams. Returns how many arrived, and whether they were in order.
    fn send_datagrams(faults: UdpFaults) -> (usize, bool) {
        let arrived: Arc<Mutex<Vec<u8>>> = Arc::default();
        let seen = arrived.clone();
        let mut sim =
            turmoil::Builder::new().rng_seed(1).udp_capacity(1000).simulation_duration(Duration::from_secs(60)).build();
        sim.host("receiver", move || {
            let seen = seen.clone();
            async move {
                let socket = net("receiver", UdpFaults::default()).bind_udp("0.0.0.0:7946".parse()?).await?;
                let mut buf = [0; 1500];
                loop {
                    let (n, _) = socket.recv_from(&mut buf).await?;
                    assert_eq!(n, 1);
                    seen.lock().push(buf[0]);
                }
            }
        });
        sim.client("sender", async move {
            let socket = net("sender", faults).bind_udp("0.0.0.0:0".parse()?).await?;
            let to = SocketAddr::new(turmoil::lookup("receiver"), 7946);
            for n in 0..200 {
                socket.send_to(&[n], to).await?;
                tokio::time::sleep(Duration::from_millis(150)).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(())
        });
        sim.run().expect("the simulation succeeds");
        let arrived = arrived.lock();
        (arrived.len(), arrived.is_sorted())
    }

    #[test]
    fn udp_faults_drop_duplicate_and_reorder() {
        assert_eq!(send_datagrams(UdpFaults::default()), (200, true));
        let (count, _) = send_datagrams(UdpFaults { loss: 500, ..Default::default() });
        assert!((60..140).contains(&count), "{count}");
        let (count, sorted) = send_datagrams(UdpFaults { duplicate: 1000, ..Default::default() });
        assert_eq!((count, sorted), (400, true));
        let (count, sorted) = send_datagrams(UdpFaults { late: 300, ..Default::default() });
        assert_eq!((count, sorted), (200, false));
    }
}
