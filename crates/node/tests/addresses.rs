//! Tests of nodes whose address changes, using complete nodes.

use crate::support::{Host, all_ready, create, ip, new_net, state, until, until_running};
use api::{InitOptions, Swarm as _, SwarmError};
use async_trait::async_trait;
use parking_lot::Mutex;
use seams::{BoxStream, DatagramSocket, Listener, Net};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use swarmlite_node::{Interfaces, Node, NodeConfig, NodeContext};

/// An interface whose address can change.
struct Lease(Mutex<IpAddr>);

impl Interfaces for Lease {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        vec![("eth0".into(), *self.0.lock())]
    }
}

struct NoInterfaces;

impl Interfaces for NoInterfaces {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        Vec::new()
    }
}

/// A host that listens on the address of its lease.
struct Machine {
    host: Host,
    lease: Arc<Lease>,
}

impl Machine {
    async fn start(net: u8, n: u8) -> Machine {
        let host = Host::stopped(&ip(net, n));
        let lease = Arc::new(Lease(Mutex::new(host.ip.parse().expect("an address"))));
        let mut machine = Machine { host, lease };
        machine.boot().await;
        machine
    }

    async fn boot(&mut self) {
        let listen_addr = format!("{}:2377", self.host.ip);
        let config = NodeConfig { listen_addr, ..NodeConfig::new(self.host.dir.path()) };
        let context = NodeContext { interfaces: self.lease.clone(), ..self.host.context() };
        self.host.node = Some(Node::open(config, context).await.expect("the node starts"));
    }

    fn renumber(&mut self, to: String) {
        *self.lease.0.lock() = to.parse().expect("an address");
        self.host.ip = to;
    }

    /// Waits until the node uses the address of its lease.
    async fn until_moved(&self) {
        let node = self.host.node();
        until("the new address", async || (node.local().node_addr == self.host.ip).then_some(())).await;
    }
}

async fn swarm(net: u8, managers: u8, workers: u8) -> Vec<Machine> {
    let mut machines = vec![Machine::start(net, 1).await];
    machines[0].host.node().init(InitOptions::default()).await.expect("init");
    let tokens = state(&machines[0].host).await.cluster().expect("a cluster").join_tokens.clone();
    for n in 2..=managers + workers {
        let machine = Machine::start(net, n).await;
        let token = if n <= managers { &tokens.manager } else { &tokens.worker };
        machine.host.join(&machines[0].host, token).await.expect("join");
        machines.push(machine);
    }
    all_ready(&machines[0].host, machines.len()).await;
    machines
}

async fn halt(machines: &mut [Machine]) {
    for machine in machines {
        machine.host.halt().await;
    }
}

/// Waits until `host` lists a manager at the address of `manager`.
async fn until_listed(host: &Host, manager: &Host) {
    let expected = (manager.id(), format!("{}:2377", manager.ip));
    until("the manager's new address", async || host.node().local().remote_managers.contains(&expected).then_some(()))
        .await;
}

// Promise: join-address
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_and_only_manager_follow_new_addresses() {
    let net = new_net();
    let mut machines = swarm(net, 1, 1).await;
    let worker = machines[1].host.id();
    machines[1].renumber(ip(net, 12));
    machines[1].until_moved().await;
    until("the worker's new address in the store", async || {
        let node = state(&machines[0].host).await.node(&worker)?.clone();
        (node.status.addr == ip(net, 12) && node.data_path() == ip(net, 12).parse().ok()).then_some(())
    })
    .await;

    machines[0].renumber(ip(net, 11));
    machines[0].until_moved().await;
    until_listed(&machines[1].host, &machines[0].host).await;
    all_ready(&machines[0].host, 2).await;
    let service = create(&machines[0].host, "web", 2).await;
    until_running(&machines[0].host, &service, 2).await;
    assert_eq!(machines[1].host.id(), worker);
    halt(&mut machines).await;
}

// Promise: join-address
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_reconnects_a_restarted_worker_to_its_moved_manager() {
    let net = new_net();
    let mut machines = swarm(net, 1, 1).await;
    let worker = machines[1].host.id();
    let token = state(&machines[0].host).await.cluster().expect("a cluster").join_tokens.worker.clone();
    halt(&mut machines).await;
    machines[0].renumber(ip(net, 11));
    for machine in &mut machines {
        machine.boot().await;
    }
    until("the manager to load its state", async || machines[0].host.node().store().ok()).await;
    let mut other = swarm(new_net(), 1, 0).await;
    assert_eq!(machines[1].host.join(&other[0].host, &token).await, Err(SwarmError::AlreadyInSwarm));
    assert_eq!(machines[1].host.join(&machines[0].host, &token).await, Ok(()));
    all_ready(&machines[0].host, 2).await;
    assert_eq!((machines[1].host.id(), state(&machines[0].host).await.nodes().len()), (worker, 2));
    halt(&mut machines).await;
    halt(&mut other).await;
}

// Promise: join-address
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_manager_of_three_follows_its_new_address() {
    let net = new_net();
    let mut machines = swarm(net, 3, 0).await;
    let moved = machines[2].host.id();
    machines[2].renumber(ip(net, 13));
    machines[2].until_moved().await;
    until_listed(&machines[0].host, &machines[2].host).await;
    // The manager sees its own new address in the Raft group only if the leader replicates to that address.
    until("the new address in the Raft group", async || {
        let view = machines[2].host.node().raft()?;
        (view.managers.get(&moved)?.addr == format!("{}:2377", ip(net, 13))).then_some(())
    })
    .await;
    halt(&mut machines).await;
}

/// A network on which a closed UDP socket keeps its port, as it does while a new child process has a copy of it.
struct InheritedSockets(Arc<dyn Net>, Mutex<Vec<SocketAddr>>);

#[async_trait]
impl Net for InheritedSockets {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        self.0.connect(to).await
    }

    async fn listen(&self, on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.0.listen(on).await
    }

    async fn bind_udp(&self, on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        if on.port() != 0 && self.1.lock().contains(&on) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.1.lock().push(on);
        self.0.bind_udp(on).await
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.0.resolve(host, port).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_of_an_unlisted_address_leaves_the_gossip_port_free() {
    let mut host = Host::start(new_net(), 1).await;
    let addr = format!("{}:2377", host.ip);
    let options = InitOptions { listen_addr: addr.clone(), advertise_addr: addr.clone(), ..InitOptions::default() };
    host.node().init(options).await.expect("init");
    host.halt().await;

    let mut context = host.context();
    context.interfaces = Arc::new(NoInterfaces);
    context.env.net = Arc::new(InheritedSockets(context.env.net, Mutex::default()));
    let config = NodeConfig { listen_addr: addr, ..NodeConfig::new(host.dir.path()) };
    host.node = Some(Node::open(config, context).await.expect("the node starts"));
    all_ready(&host, 1).await;
}

/// Returns a stopped only manager, and a stopped machine with a copy of its disk.
async fn copy_only_manager(net: u8) -> (Machine, Machine) {
    let (mut original, mut copy) = (swarm(net, 1, 0).await.remove(0), Machine::start(net, 2).await);
    original.host.halt().await;
    copy.host.halt().await;
    crate::disks::write_files(copy.host.dir.path(), &crate::disks::read_files(original.host.dir.path()));
    (original, copy)
}

// Promise: disk-clone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_manager_yields_to_the_copy_that_alone_carried_on() {
    let (mut old, mut new) = copy_only_manager(new_net()).await;
    new.boot().await;
    all_ready(&new.host, 1).await;
    until("the copy to carry on", async || {
        let runs = async |machine: &Machine| new.host.env().disk.read(&machine.host.dir.path().join("runs")).await.ok();
        (runs(&new).await != runs(&old).await).then_some(())
    })
    .await;
    old.boot().await;
    until("the old server to stop", async || {
        old.host.node().store().err().filter(|error| error.to_string().contains("alone carried on"))
    })
    .await;
    create(&new.host, "on-new", 0).await;
    assert!(state(&new.host).await.nodes().all(|node| node.status.disk_incident.is_some()));

    new.host.halt().await;
    new.host.env().disk.remove(&old.host.dir.path().join("clone-of")).await.unwrap();
    until("the old server to start", async || old.host.node().store().ok()).await;
    old.host.halt().await;
}

// Promise: disk-clone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_of_the_only_manager_yields_and_keeps_its_changes() {
    let net = new_net();
    let (mut original, mut clone) = copy_only_manager(net).await;
    // The original carries on too.
    original.boot().await;
    all_ready(&original.host, 1).await;
    original.host.halt().await;
    clone.boot().await;
    let only_on_clone = create(&clone.host, "on-clone", 0).await;
    original.boot().await;
    until("the clone to stop", async || {
        clone.host.node().store().err().filter(|error| error.to_string().contains("is a clone"))
    })
    .await;
    create(&original.host, "on-original", 0).await;
    assert!(state(&original.host).await.nodes().all(|node| node.status.disk_incident.is_some()));

    original.host.halt().await;
    original.host.env().disk.remove(&clone.host.dir.path().join("clone-of")).await.unwrap();
    until("the clone to start", async || clone.host.node().store().ok()).await;
    assert!(state(&clone.host).await.service(&only_on_clone).is_some());
    clone.host.halt().await;
}
