//! The network between the nodes of a test cluster. Each node gets either a loopback address or its own network
//! namespace. With namespaces, tests can disconnect a node or limit its bandwidth.

use crate::Outcome;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// How the nodes are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkKind {
    /// Loopback addresses. Needs no privileges, but does not support faults.
    Loopback,
    /// Namespaces connected by a bridge. Needs root, and supports partitions.
    Namespaces,
}

/// The network of one cluster.
#[derive(Debug)]
pub struct Network {
    kind: NetworkKind,
    /// Distinguishes concurrent clusters. It appears in namespace names and in the third byte of addresses.
    number: u8,
    hosts: usize,
    /// The locked file that keeps other clusters, also of other processes, from choosing the same number.
    _reservation: File,
}

// === impl Network ===

impl Network {
    /// Creates a network for `hosts` hosts.
    pub fn new(kind: NetworkKind, hosts: usize) -> Outcome<Self> {
        let (number, reservation) = allocate_number()?;
        let network = Self { kind, number, hosts, _reservation: reservation };
        if kind == NetworkKind::Namespaces {
            network
                .build()
                .map_err(|error| format!("{error} (network namespaces need root and the `ip` command of iproute2)"))?;
        }
        Ok(network)
    }

    fn build(&self) -> Outcome<()> {
        let switch = self.switch();
        // The bridge needs its own namespace. In the root network namespace, Docker's firewall would drop the forwarded
        // traffic.
        ip(&["netns", "add", &switch])?;
        ip(&["-n", &switch, "link", "add", "br0", "type", "bridge"])?;
        ip(&["-n", &switch, "link", "set", "br0", "up"])?;
        for host in 0..self.hosts {
            let (name, port) = (self.namespace(host), port(host));
            ip(&["netns", "add", &name])?;
            ip(&["-n", &switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
            ip(&["-n", &switch, "link", "set", &port, "master", "br0", "up"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", &name, "addr", "add", &format!("{}/24", self.address(host)), "dev", "eth0"])?;
            ip(&["-n", &name, "link", "set", "eth0", "up"])?;
        }
        Ok(())
    }

    /// Returns a host's IP address.
    pub fn address(&self, host: usize) -> String {
        match self.kind {
            NetworkKind::Loopback => format!("127.1.{}.{}", self.number, host + 1),
            NetworkKind::Namespaces => format!("10.213.{}.{}", self.number, host + 1),
        }
    }

    /// Returns a command that runs in a host's network namespace.
    pub fn command(&self, host: usize, program: &std::path::Path) -> Command {
        match self.kind {
            NetworkKind::Loopback => Command::new(program),
            NetworkKind::Namespaces => {
                let mut command = Command::new("nsenter");
                command.arg(format!("--net=/run/netns/{}", self.namespace(host))).arg("--").arg(program);
                command
            }
        }
    }

    /// Takes a host's link down.
    pub fn disconnect(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        ip(&["-n", &self.switch(), "link", "set", &port(host), "down"])
    }

    /// Drops a host's inbound traffic. The host can still send.
    pub fn block_inbound(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        self.firewall(host, "-A")
    }

    /// Undoes [`Network::disconnect`] and [`Network::block_inbound`].
    pub fn heal(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        // The rule exists only if inbound traffic was blocked.
        let _ = self.firewall(host, "-D");
        ip(&["-n", &self.switch(), "link", "set", &port(host), "up"])
    }

    /// Limits the rate at which a host sends.
    pub fn limit_bandwidth(&self, host: usize, megabits_per_second: u32) -> Outcome<()> {
        self.require_namespaces()?;
        let mut tc = self.command(host, Path::new("tc"));
        tc.args(["qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", &format!("{megabits_per_second}mbit")]);
        // The short queue keeps the delay of heartbeats low.
        run(tc.args(["burst", "256kb", "latency", "20ms"]))
    }

    /// Undoes [`Network::limit_bandwidth`].
    pub fn remove_bandwidth_limit(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        run(self.command(host, Path::new("tc")).args(["qdisc", "del", "dev", "eth0", "root"]))
    }

    /// Returns the number of bytes that a host has sent.
    pub fn sent_bytes(&self, host: usize) -> Outcome<u64> {
        self.require_namespaces()?;
        let output = self.command(host, Path::new("ip")).args(["-json", "-stats", "link", "show", "eth0"]).output();
        let links = crate::http::json(&output.map_err(|error| format!("failed to run ip: {error}"))?.stdout);
        links[0]["stats64"]["tx"]["bytes"].as_u64().ok_or_else(|| format!("no byte count in {links}"))
    }

    fn firewall(&self, host: usize, verb: &str) -> Outcome<()> {
        let mut iptables = self.command(host, std::path::Path::new("iptables"));
        run(iptables.args(["-w", verb, "INPUT", "-i", "eth0", "-j", "DROP"]))
    }

    fn require_namespaces(&self) -> Outcome<()> {
        if self.kind == NetworkKind::Namespaces {
            Ok(())
        } else {
            Err("a loopback network cannot be partitioned: use NetworkKind::Namespaces".into())
        }
    }

    /// Returns the path of a host's network namespace.
    pub fn namespace_path(&self, host: usize) -> PathBuf {
        Path::new("/run/netns").join(self.namespace(host))
    }

    fn switch(&self) -> String {
        format!("slt{}-sw", self.number)
    }

    fn namespace(&self, host: usize) -> String {
        format!("slt{}-h{}", self.number, host + 1)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if self.kind == NetworkKind::Namespaces {
            for host in 0..self.hosts {
                let _ = ip(&["netns", "del", &self.namespace(host)]);
            }
            let _ = ip(&["netns", "del", &self.switch()]);
        }
    }
}

/// Reserves the first number whose namespaces and loopback addresses are unused.
fn allocate_number() -> Outcome<(u8, File)> {
    let taken = |number: &u8| {
        std::path::Path::new(&format!("/run/netns/slt{number}-sw")).exists()
            || std::net::TcpListener::bind(SocketAddr::from(([127, 1, *number, 1], crate::node::CONTROL_PORT))).is_err()
    };
    let reserve = |number: u8| {
        let file = File::create(std::env::temp_dir().join(format!("swarmlite-test-network-{number}.lock"))).ok()?;
        (file.try_lock().is_ok() && !taken(&number)).then_some((number, file))
    };
    (1..=200).find_map(reserve).ok_or("no free network number: are old test clusters still running?".into())
}

fn port(host: usize) -> String {
    format!("v{}", host + 1)
}

fn ip(args: &[&str]) -> Outcome<()> {
    run(Command::new("ip").args(args))
}

fn run(command: &mut Command) -> Outcome<()> {
    let output = command.output().map_err(|error| format!("failed to run {command:?}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}
