//! How the nodes of a cluster reach each other: over loopback addresses, or each from a network namespace of its own with
//! a cable that can be pulled.

use crate::Outcome;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Which kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkKind {
    /// 127.0.x.y: no privileges needed, no faults possible.
    Loopback,
    /// Namespaces joined by a switch: needs root, and links can be cut.
    Namespaces,
}

/// The network of one cluster.
#[derive(Debug)]
pub struct Network {
    kind: NetworkKind,
    /// Tells clusters at the same time apart: in the names of namespaces, and in the addresses' third byte.
    number: u8,
    hosts: usize,
}

// === impl Network ===

impl Network {
    /// Makes a network for so many hosts.
    pub fn new(kind: NetworkKind, hosts: usize) -> Outcome<Self> {
        let network = Self { kind, number: allocate_number()?, hosts };
        if kind == NetworkKind::Namespaces {
            network
                .build()
                .map_err(|error| format!("{error} (network namespaces need root and the `ip` command of iproute2)"))?;
        }
        Ok(network)
    }

    fn build(&self) -> Outcome<()> {
        let switch = self.switch();
        // The switch has a namespace of its own: in the machine's, Docker's firewall would drop what it forwards.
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

    /// The address of a host.
    pub fn address(&self, host: usize) -> String {
        match self.kind {
            NetworkKind::Loopback => format!("127.1.{}.{}", self.number, host + 1),
            NetworkKind::Namespaces => format!("10.213.{}.{}", self.number, host + 1),
        }
    }

    /// A command that runs on a host.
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

    /// Pulls a host's cable.
    pub fn disconnect(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        ip(&["-n", &self.switch(), "link", "set", &port(host), "down"])
    }

    /// Lets a host send but not receive.
    pub fn block_inbound(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        self.firewall(host, "-A")
    }

    /// Undoes [`Network::disconnect`] and [`Network::block_inbound`].
    pub fn heal(&self, host: usize) -> Outcome<()> {
        self.require_namespaces()?;
        // Not there unless the host was deafened.
        let _ = self.firewall(host, "-D");
        ip(&["-n", &self.switch(), "link", "set", &port(host), "up"])
    }

    fn firewall(&self, host: usize, verb: &str) -> Outcome<()> {
        let mut iptables = self.command(host, std::path::Path::new("iptables"));
        run(iptables.args(["-w", verb, "INPUT", "-i", "eth0", "-j", "DROP"]))
    }

    fn require_namespaces(&self) -> Outcome<()> {
        if self.kind == NetworkKind::Namespaces {
            Ok(())
        } else {
            Err("loopback cannot be cut: use Kind::Namespaces".into())
        }
    }

    /// Where a host's network namespace has its name.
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
        NUMBERS_IN_USE.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.number);
    }
}

/// Numbers of this program's clusters: they may start at the same time.
static NUMBERS_IN_USE: Mutex<BTreeSet<u8>> = Mutex::new(BTreeSet::new());

/// Takes the first number whose namespaces and loopback addresses nobody uses.
fn allocate_number() -> Outcome<u8> {
    let mut numbers = NUMBERS_IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
    let taken = |number: &u8| {
        std::path::Path::new(&format!("/run/netns/slt{number}-sw")).exists()
            || std::net::TcpListener::bind(SocketAddr::from(([127, 1, *number, 1], crate::node::CONTROL_PORT))).is_err()
    };
    let free = (1..=200).find(|number| !numbers.contains(number) && !taken(number));
    let number = free.ok_or("no free network number: are old test clusters still running?")?;
    numbers.insert(number);
    Ok(number)
}

fn port(host: usize) -> String {
    format!("v{}", host + 1)
}

fn ip(args: &[&str]) -> Outcome<()> {
    run(Command::new("ip").args(args))
}

fn run(command: &mut Command) -> Outcome<()> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}
