//! A test fixture that simulates containers and hosts without Docker Engine. Each is a network namespace, and a bridge
//! in a separate namespace connects them.

use super::machines;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use simple_dns::{Packet, RCODE};
use socket2::{Domain, Socket, Type};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd as _;
use std::process::Command;
use std::time::Duration;
use swarmlite_network::balance::{Namespace, RuleManager, Rules};

/// A test network: a bridge with the gateway address, and one namespace per simulated host. Hosts are named by their IP
/// addresses.
pub(crate) struct NetnsLab {
    name: String,
    hosts: Vec<String>,
}

// === impl NetnsLab ===

impl NetnsLab {
    pub(crate) fn new(test: &str, containers: &[&str]) -> NetnsLab {
        let name = format!("slwt{}{test}", std::process::id());
        let mut lab = NetnsLab { name, hosts: Vec::new() };
        let bridge = lab.add("br");
        ip(&format!("-n {bridge} link add br0 type bridge"));
        ip(&format!("-n {bridge} addr add 10.1.0.1/24 dev br0"));
        ip(&format!("-n {bridge} link set br0 up"));
        for (n, at) in containers.iter().enumerate() {
            let container = lab.add(at);
            ip(&format!("-n {container} link add eth0 type veth peer name c{n} netns {bridge}"));
            ip(&format!("-n {bridge} link set c{n} master br0 up"));
            ip(&format!("-n {container} addr add {at}/24 dev eth0"));
            ip(&format!("-n {container} link set eth0 up"));
        }
        lab
    }

    pub(crate) fn add(&mut self, host: &str) -> String {
        let name = self.host(host);
        ip(&format!("netns add {name}"));
        self.hosts.push(name.clone());
        ip(&format!("-n {name} link set lo up"));
        name
    }

    pub(crate) fn host(&self, host: &str) -> String {
        format!("{}-{host}", self.name)
    }

    pub(crate) fn path(&self, host: &str) -> String {
        format!("/run/netns/{}", self.host(host))
    }

    /// Runs `work` in a host's namespace.
    pub(crate) fn inside<T: Send>(&self, host: &str, work: impl FnOnce() -> T + Send) -> T {
        let path = self.path(host);
        let on_thread = || {
            let namespace = std::fs::File::open(path).unwrap();
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(on_thread).join().unwrap())
    }

    /// Starts a TCP server on port 80. It sends a greeting that holds the server's address and the client's address,
    /// and then echoes what it receives.
    pub(crate) fn serve(&self, at: &'static str) {
        let listener = self.inside(at, || TcpListener::bind("0.0.0.0:80").unwrap());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let client = stream.peer_addr().unwrap().ip().to_string();
                std::thread::spawn(move || {
                    let mut reader = stream.try_clone().unwrap();
                    let _ = stream.write_all(format!("{at:<16}{client:<16}").as_bytes());
                    let _ = std::io::copy(&mut reader, &mut stream);
                });
            }
        });
    }

    /// Starts a UDP server on port 80 that replies with its address.
    pub(crate) fn echo(&self, at: &'static str) {
        let socket = self.inside(at, || UdpSocket::bind("0.0.0.0:80").unwrap());
        std::thread::spawn(move || {
            while let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
                let _ = socket.send_to(at.as_bytes(), from);
            }
        });
    }

    /// Returns a UDP socket that is connected to `to`.
    pub(crate) fn udp_socket(&self, from: &str, to: &str) -> UdpSocket {
        let any = if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
        let socket = self.inside(from, || UdpSocket::bind(any).unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket.connect(to).unwrap();
        socket
    }

    /// Connects, and returns the stream and the server's address.
    pub(crate) fn connect(&self, from: &str, to: &str) -> std::io::Result<(TcpStream, String)> {
        self.connect_with_greeting(from, to).map(|(stream, at, _)| (stream, at))
    }

    /// Like `connect`, but from a specific source port.
    pub(crate) fn connect_from_port(&self, from: &str, port: u16, to: &str) -> std::io::Result<(TcpStream, String)> {
        let to: SocketAddr = to.parse().unwrap();
        let stream = self.inside(from, || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from(([0, 0, 0, 0], port)).into())?;
            socket.connect_timeout(&to.into(), Duration::from_secs(5)).map(|()| TcpStream::from(socket))
        });
        read_greeting(stream?).map(|(stream, at, _)| (stream, at))
    }

    /// Connects, and returns the stream, the server's address and the client address that the server saw.
    pub(crate) fn connect_with_greeting(&self, from: &str, to: &str) -> std::io::Result<(TcpStream, String, String)> {
        let to: SocketAddr = to.parse().unwrap();
        read_greeting(self.inside(from, || TcpStream::connect_timeout(&to, Duration::from_secs(5)))?)
    }

    pub(crate) fn rule_manager<R: Rules>(&self, host: &str) -> RuleManager<R> {
        RuleManager::new(Namespace::at(self.path(host)))
    }
}

fn read_greeting(mut stream: TcpStream) -> std::io::Result<(TcpStream, String, String)> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut greeting = [0; 32];
    stream.read_exact(&mut greeting)?;
    let greeting = String::from_utf8_lossy(&greeting).into_owned();
    let (at, client) = greeting.split_at(16);
    Ok((stream, at.trim().to_owned(), client.trim().to_owned()))
}

impl Drop for NetnsLab {
    fn drop(&mut self) {
        let all = std::fs::read_dir("/run/netns").into_iter().flatten().flatten().map(|entry| entry.file_name());
        for name in all.filter_map(|name| name.into_string().ok()) {
            // Also delete the overlay namespaces that a host created. Their names start with the host's name.
            let belongs_to =
                |host: &String| name.strip_prefix(host).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
            if self.hosts.iter().any(belongs_to) {
                let _ = Command::new("ip").args(["netns", "del", &name]).status();
            }
        }
    }
}

pub(crate) fn ip(args: &str) {
    run("ip", args);
}

pub(crate) fn run(program: &str, args: &str) {
    machines::run(Command::new(program).args(args.split(' '))).expect("`ip` and `bridge` are needed: install iproute2");
}

pub(crate) fn check_echo(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(b"hello")?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply)?;
    assert_eq!(&reply, b"hello");
    Ok(())
}

/// Sends a datagram and returns the address of the server that replies.
pub(crate) fn udp_responder(socket: &UdpSocket) -> std::io::Result<String> {
    socket.send(b"who")?;
    let mut reply = [0; 64];
    let length = socket.recv(&mut reply)?;
    Ok(String::from_utf8_lossy(&reply[..length]).into_owned())
}

/// Serves as an upstream resolver that knows only `example.com`.
pub(crate) fn serve_example(socket: &UdpSocket) {
    let mut buffer = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut buffer) {
        let query = Packet::parse(&buffer[..length]).unwrap();
        let is_known = query.questions[0].qname.to_string() == "example.com";
        let mut reply = query.into_reply();
        *reply.rcode_mut() = if is_known { RCODE::NoError } else { RCODE::NameError };
        socket.send_to(&reply.build_bytes_vec().unwrap(), from).unwrap();
    }
}
