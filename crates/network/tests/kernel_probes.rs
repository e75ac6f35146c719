//! Tests connectivity probes between two hosts. The probes go to the data path port, which the hosts' VXLAN devices
//! have already bound. Requires root.

#![allow(clippy::disallowed_methods)] // the test uses real sockets

use crate::common::lab::{NetnsLab, ip, run};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::UdpGsoSegment;
use seams::Tasks;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;
use swarmlite_network::linux::LinuxFabric;
use swarmlite_network::{Probes, Underlay as _};
use tokio::runtime::Runtime;

const A: &str = "10.1.0.2";
const B: &str = "10.1.0.3";
const PORT: u16 = 4789;

struct ProbeHost {
    runtime: Runtime,
    probes: Box<dyn Probes>,
}

impl ProbeHost {
    /// Opens the probe sockets on the lab host `at`, with the data path address `data_path`.
    fn start(lab: &NetnsLab, at: &str, data_path: &str) -> ProbeHost {
        // Build the runtime inside the namespace, so that its threads inherit the namespace.
        let runtime = lab
            .inside(at, || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
        let data_path = SocketAddr::new(data_path.parse().unwrap(), PORT);
        let open = async move { LinuxFabric::new("slwt", Tasks::new()).probes(data_path, None).await };
        let probes = runtime.block_on(runtime.spawn(open)).unwrap().expect("this needs root");
        ProbeHost { runtime, probes }
    }

    fn send(&self, to: &str, text: &str, bytes: u32) -> io::Result<()> {
        let to: IpAddr = to.parse().unwrap();
        self.runtime.block_on(self.probes.send(to, text.as_bytes(), bytes))
    }

    /// Returns the payload and total size of the next probe.
    fn receive(&self) -> (String, u32) {
        let next = async { tokio::time::timeout(Duration::from_secs(5), self.probes.receive()).await };
        let (text, bytes) = self.runtime.block_on(next).expect("a probe arrives").unwrap();
        (String::from_utf8_lossy(&text).trim_end_matches('\0').to_owned(), bytes)
    }
}

#[test]
#[ignore = "requires root"]
fn kernel_probes_share_port_and_obey_firewall() {
    let lab = NetnsLab::new("p", &[A, B]);
    for (at, six) in [(A, "fd00::2"), (B, "fd00::3")] {
        let host = lab.host(at);
        ip(&format!("-n {host} addr add {six}/64 dev eth0 nodad"));
        ip(&format!("-n {host} link add vx0 type vxlan id 4096 dstport {PORT} local {at}"));
        ip(&format!("-n {host} link set vx0 up"));
        let taken = lab.inside(at, || UdpSocket::bind((at, PORT))).map(drop);
        assert_eq!(taken.map_err(|e| e.kind()), Err(io::ErrorKind::AddrInUse), "the tunnel has the port");
    }
    let (a, b) = (ProbeHost::start(&lab, A, A), ProbeHost::start(&lab, B, B));
    a.send(B, "long", 1500).unwrap();
    assert_eq!(b.receive(), ("long".into(), 1500));
    assert!(a.send(B, "longer than the link", 1501).is_err());

    // A veth pair delivers a batch of datagrams as one packet, as generic receive offload does.
    let probe = |bytes: usize| [&b"\x08\0\0\0\0\0\0\0SLWPmerged"[..], &vec![0; bytes - 46]].concat();
    let socket = lab.inside(A, || UdpSocket::bind((A, 0))).unwrap();
    setsockopt(&socket, UdpGsoSegment, &(1400 - 28)).unwrap();
    socket.send_to(&[probe(1400), probe(1350)].concat(), (B, PORT)).unwrap();
    assert_eq!(b.receive(), ("merged".into(), 1400));

    // Probes are never fragmented.
    let host = lab.host(B);
    ip(&format!("-n {host} link set eth0 mtu 1400"));
    a.send(B, "too long", 1500).unwrap();
    a.send(B, "fits", 1400).unwrap();
    assert_eq!(b.receive(), ("fits".into(), 1400));

    let nft = |args: &str| run("ip", &format!("netns exec {host} nft {args}"));
    nft("add table inet t");
    nft("add chain inet t c { type filter hook input priority 0 ; }");
    nft("add rule inet t c udp dport 4789 drop");
    a.send(B, "blocked", 600).unwrap();
    nft("delete table inet t");
    a.send(B, "open", 600).unwrap();
    assert_eq!(b.receive(), ("open".into(), 600));

    let (a, b) = (ProbeHost::start(&lab, A, "fd00::2"), ProbeHost::start(&lab, B, "fd00::3"));
    a.send("fd00::3", "six", 1300).unwrap();
    assert_eq!(b.receive(), ("six".into(), 1300));
}
