//! Tests of the address and Raft settings of `swarm init`, `swarm join` and `swarm update`, using complete nodes.

use crate::support::{self, Host, create, new_net, state, until, until_running};
use api::{InitOptions, JoinOptions, Swarm as _, SwarmError};
use async_trait::async_trait;
use model::{Availability, Cluster, NodeState, RaftTicks, Timestamp};
use raft::RaftView;
use seams::{BoxStream, DatagramSocket, Env, Listener, Net};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;
use swarmlite_node::{DiskKeys, FoundKeys, Interfaces, Layout, Membership, Node, NodeConfig, NodeContext};

/// The host's network with a fake DNS.
struct FakeDns {
    inner: Arc<dyn Net>,
    known: Vec<(&'static str, Vec<String>)>,
}

// === impl FakeDns ===

#[async_trait]
impl Net for FakeDns {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        self.inner.connect(to).await
    }

    async fn listen(&self, on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.inner.listen(on).await
    }

    async fn bind_udp(&self, on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        self.inner.bind_udp(on).await
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let found = self.known.iter().find(|(name, _)| *name == host);
        let (_, addrs) = found.ok_or_else(|| io::Error::other("no such host"))?;
        Ok(addrs.iter().map(|ip| SocketAddr::new(ip.parse().expect("an address"), port)).collect())
    }
}

async fn init_manager(net: u8, options: InitOptions) -> Host {
    let host = Host::start(net, 1).await;
    host.node().init(options).await.expect("init");
    host
}

/// Starts a node that resolves the given names.
async fn with_names(ip: &str, known: Vec<(&'static str, Vec<String>)>) -> (Host, Node) {
    let host = Host::stopped(ip);
    let names = FakeDns { inner: host.env().net, known };
    let context = NodeContext { env: Env { net: Arc::new(names), ..host.env() }, ..host.context() };
    let config = NodeConfig { listen_addr: format!("{ip}:2377"), ..NodeConfig::new(host.dir.path()) };
    let node = Node::open(config, context).await.expect("the node starts");
    (host, node)
}

// Promise: join-host
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_resolves_a_manager_host_name() {
    let net = new_net();
    let mut manager = init_manager(net, InitOptions::default()).await;
    let token = state(&manager).await.cluster().expect("a cluster").join_tokens.worker.clone();
    // Nothing listens on the name's first address.
    let known = vec![("m1.example.org", vec![support::ip(net, 9), manager.ip.clone()]), ("nowhere", vec![])];
    let (_disk, node) = with_names(&support::ip(net, 2), known).await;
    let join = async |remote: &str| {
        let remote_addrs = vec![remote.to_owned()];
        node.join(JoinOptions { remote_addrs, join_token: token.clone(), ..Default::default() }).await
    };
    for (remote, expected) in [
        ("m2.example.org", "cannot find the manager `m2.example.org`: no such host; check the name"),
        ("nowhere:2377", "cannot find the manager `nowhere`: the name resolves to no IP address; check the name"),
    ] {
        let error = join(remote).await.expect_err(remote);
        assert!(matches!(&error, SwarmError::Unavailable(text) if text.starts_with(expected)), "{error}");
    }
    for remote in ["http://m1.example.org", "m1.example.org:0", "10.0.0.256"] {
        let error = join(remote).await.expect_err(remote);
        let expected = format!("`{remote}` is not the address of a manager: specify HOST:PORT or IP:PORT");
        assert_eq!(error, SwarmError::Invalid(expected));
    }
    join("m1.example.org:2377").await.expect("it joins");
    support::all_ready(&manager, 2).await;
    let service = create(&manager, "web", 2).await;
    until_running(&manager, &service, 2).await;
    node.shutdown().await;
    manager.halt().await;
}

async fn saved_membership(host: &Host) -> Membership {
    let layout = Layout::new(host.dir.path());
    let Ok(FoundKeys::Open(keys)) = DiskKeys::find(&layout, &host.context()).await else { panic!("no keys") };
    let disk = keys.encrypted_context(&host.context()).env.disk;
    Membership::load(&layout, &*disk).await.expect("a readable file").expect("a member")
}

// Promise: cli-cluster
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_path_addr_is_persisted() {
    let net = new_net();
    let first_host = Host::start(net, 1).await;
    let with = |data_path_addr: &str| InitOptions { data_path_addr: data_path_addr.into(), ..Default::default() };
    for bad in ["0.0.0.0", "127.0.0.1:4789", "eth99"] {
        let error = first_host.node().init(with(bad)).await.expect_err(bad).to_string();
        assert!(error.starts_with("data path address must be a non-zero IP address or a network interface"), "{error}");
    }
    let mut manager = first_host;
    manager.node().init(with("192.0.2.7")).await.expect("init");
    let token = state(&manager).await.cluster().expect("a cluster").join_tokens.worker.clone();
    let mut worker = Host::start(net, 2).await;
    let remote_addrs = vec![format!("{}:2377", manager.ip)];
    let options =
        JoinOptions { remote_addrs, join_token: token, data_path_addr: "192.0.2.8".into(), ..Default::default() };
    worker.node().join(options).await.expect("join");
    for (host, addr) in [(&mut manager, "192.0.2.7"), (&mut worker, "192.0.2.8")] {
        host.halt().await;
        assert_eq!(saved_membership(host).await.data_path_addr, Some(addr.parse().expect("an address")));
    }
}

async fn change(host: &Host, edit: &dyn Fn(&mut Cluster)) {
    until("the cluster to be changed", async || {
        let mut cluster = Cluster::clone(state(host).await.cluster()?);
        edit(&mut cluster);
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(cluster);
        host.store().propose(tx).await.ok()
    })
    .await;
}

fn view(host: &Host) -> RaftView {
    host.node().watch_manager().expect("a manager").raft.borrow().clone()
}

/// Returns the snapshots on the host's disk, oldest first.
async fn snapshots(host: &Host) -> Vec<PathBuf> {
    let dir = Layout::new(host.dir.path()).raft().join("snapshots");
    let mut files = host.env().disk.list(&dir).await.expect("the snapshots");
    files.retain(|f| f.extension().is_some_and(|e| e == "snapshot"));
    files.sort();
    files
}

/// Writes one entry at a time until the disk has `count` snapshots.
async fn until_snapshots(host: &Host, count: usize) -> Vec<PathBuf> {
    let mut n = 0;
    until(&format!("{count} snapshots"), async || {
        n += 1;
        change(host, &|c| c.spec.task_history_retention_limit = n).await;
        Some(snapshots(host).await).filter(|files| files.len() == count)
    })
    .await
}

// Promise: raft-kept
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_old_snapshots_setting_is_applied() {
    let mut manager = init_manager(new_net(), InitOptions::default()).await;
    change(&manager, &|c| (c.spec.snapshot_interval, c.spec.raft.keep_old_snapshots) = (10, 2)).await;
    let three = until_snapshots(&manager, 3).await;
    until("the snapshots to be replaced", async || {
        change(&manager, &|c| c.spec.task_history_retention_limit += 1).await;
        let now = snapshots(&manager).await;
        // A new snapshot is written before the oldest is removed.
        assert!((3..=4).contains(&now.len()), "{now:?}");
        now.iter().all(|file| !three.contains(file)).then_some(())
    })
    .await;
    for keep in [1, 0] {
        change(&manager, &|c| c.spec.raft.keep_old_snapshots = keep).await;
        until_snapshots(&manager, keep as usize + 1).await;
    }
    manager.halt().await;
}

/// Waits until the Raft log is purged up to the newest snapshot, then stops the host. If the host wrote another
/// snapshot in the meantime, restarts it and tries again.
async fn halt_with_a_purged_log(host: &mut Host) {
    for _ in 0..10 {
        let all_but_one = |v: RaftView| v.snapshot.filter(|last| v.purged.is_some_and(|purged| purged + 1 >= *last));
        let last = until("the log to be purged", async || all_but_one(view(host))).await;
        host.halt().await;
        let newest = snapshots(host).await.pop().expect("a snapshot");
        if newest.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("{last:020}-"))) {
            return;
        }
        host.boot().await;
    }
    panic!("the host wrote a newer snapshot during each of 10 attempts");
}

// Promise: raft-old
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_snapshot_is_used_only_manually() {
    let mut manager = init_manager(new_net(), InitOptions::default()).await;
    let settings = |c: &mut Cluster| {
        (c.spec.snapshot_interval, c.spec.raft.keep_old_snapshots) = (10, 2);
        c.spec.raft.log_entries_for_slow_followers = 1;
    };
    change(&manager, &settings).await;
    until_snapshots(&manager, 3).await;
    let last = state(&manager).await.cluster().expect("a cluster").spec.task_history_retention_limit;
    halt_with_a_purged_log(&mut manager).await;
    let (disk, mut files) = (manager.env().disk, snapshots(&manager).await);
    let newest = files.pop().expect("a snapshot");
    disk.write_atomic(&newest, "noise".into(), 0o600).await.expect("written");
    let error = manager.try_boot().await.expect_err("the snapshot is damaged").to_string();
    assert!(error.contains(&format!("the Raft snapshot {} is damaged", newest.display())), "{error}");
    assert!(error.contains("older snapshots: 2, the latest is "), "{error}");
    disk.remove(&newest).await.expect("removed");
    let error = manager.try_boot().await.expect_err("the newest snapshot is missing").to_string();
    assert!(error.contains("a snapshot is missing"), "{error}");
    assert!(error.contains("run `swarmlite restore` with a backup"), "{error}");

    // Recovers from the older snapshot as the manual describes: removes the log, starts, and forces a new cluster.
    disk.remove_dir(&Layout::new(manager.dir.path()).raft().join("log")).await.expect("removed");
    manager.boot().await;
    manager.node().init(InitOptions { force_new_cluster: true, ..Default::default() }).await.expect("a new cluster");
    let spec = state(&manager).await.cluster().expect("a cluster").spec.clone();
    assert!(spec.raft.keep_old_snapshots == 2 && spec.task_history_retention_limit < last, "{spec:?}");
    assert_eq!(snapshots(&manager).await.len(), 2, "expected one new snapshot and one retained snapshot");
    let service = create(&manager, "web", 2).await;
    until_running(&manager, &service, 2).await;
    manager.halt().await;
    manager.boot().await;
    until_running(&manager, &service, 2).await;
    manager.halt().await;
}

// Promise: raft-kept
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_follower_entries_setting_is_applied() {
    let mut manager = init_manager(new_net(), InitOptions::default()).await;
    change(&manager, &|c| (c.spec.snapshot_interval, c.spec.raft.keep_old_snapshots) = (10, 2)).await;
    until_snapshots(&manager, 3).await;
    assert_eq!(view(&manager).purged, None, "500 entries are kept by default");
    change(&manager, &|c| c.spec.raft.log_entries_for_slow_followers = 7).await;
    let behind = |v: &RaftView| Some(v.snapshot? - v.purged?);
    until("the log to be purged at once", async || behind(&view(&manager)).filter(|b| *b == 7)).await;
    change(&manager, &|c| c.spec.raft.log_entries_for_slow_followers = 25).await;
    until("25 log entries to be kept", async || {
        change(&manager, &|c| c.spec.task_history_retention_limit += 1).await;
        behind(&view(&manager)).filter(|b| *b == 25)
    })
    .await;
    // The setting still applies after a restart.
    manager.halt().await;
    manager.boot().await;
    until("25 to 35 kept entries", async || behind(&view(&manager)).filter(|b| (25..36).contains(b))).await;
    manager.halt().await;
}

fn heartbeat(host: &Host) -> Duration {
    host.node().watch_manager().expect("a manager").config.heartbeat
}

// Promise: raft-ticks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_ticks_apply_when_a_manager_starts() {
    let (one, three) = (Duration::from_millis(150), Duration::from_millis(450));
    let mut hosts = support::cluster(2, 1).await;
    let ticks = RaftTicks { heartbeat: 3, election: 40 };
    change(&hosts[0], &|c| c.spec.raft.ticks = ticks).await;
    for host in &hosts {
        until("the node to save the new ticks", async || {
            (saved_membership(host).await.raft_ticks == ticks).then_some(())
        })
        .await;
    }
    assert_eq!([heartbeat(&hosts[0]), heartbeat(&hosts[1])], [one, one], "running managers keep their timeouts");
    // A promoted worker and a joining manager use the new ticks without a restart.
    let token = state(&hosts[0]).await.cluster().expect("a cluster").join_tokens.manager.clone();
    let worker = hosts[2].id();
    until("the promotion", async || {
        let mut node = model::Node::clone(state(&hosts[0]).await.node(&worker)?);
        node.spec.role = model::Role::Manager;
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(node);
        hosts[0].store().propose(tx).await.ok()
    })
    .await;
    until("another manager", async || view(&hosts[0]).voters.len().eq(&3).then_some(())).await;
    assert_eq!(heartbeat(&hosts[2]), three);
    let net: u8 = hosts[0].ip.split('.').nth(2).and_then(|n| n.parse().ok()).expect("an address");
    let newcomer = Host::start(net, 9).await;
    newcomer.join(&hosts[0], &token).await.expect("join");
    until("a fourth manager", async || view(&hosts[0]).voters.len().eq(&4).then_some(())).await;
    assert_eq!(heartbeat(&newcomer), three);
    hosts.push(newcomer);
    // Restarts the managers one by one. The swarm works with mixed timeouts.
    for host in &mut hosts[..2] {
        host.halt().await;
        host.boot().await;
        until("the new ticks", async || (host.node().watch_manager()?.config.heartbeat == three).then_some(())).await;
        until("the manager to know the leader", async || view(host).leader).await;
        change(host, &|c| c.spec.task_history_retention_limit += 1).await;
    }
    let config = hosts[0].node().watch_manager().expect("a manager").config;
    assert_eq!(config.election_max, Duration::from_millis(1600));
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: raft-snapshot
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_interval_setting_is_applied() {
    let mut manager = init_manager(new_net(), InitOptions::default()).await;
    let snapshot = |host: &Host| view(host).snapshot;
    for n in 0..30 {
        change(&manager, &|c| c.spec.task_history_retention_limit = n).await;
    }
    assert_eq!(snapshot(&manager), None, "the default interval is 10,000 entries");
    change(&manager, &|c| c.spec.snapshot_interval = 20).await;
    let first = until("a snapshot", async || snapshot(&manager)).await;
    for n in 0..25 {
        change(&manager, &|c| c.spec.task_history_retention_limit = n).await;
    }
    until("another snapshot", async || snapshot(&manager).filter(|next| *next >= first + 20)).await;
    // The manager restarts from the snapshot.
    manager.halt().await;
    manager.boot().await;
    let limit = async || Some(state(&manager).await.cluster()?.spec.task_history_retention_limit);
    assert_eq!(until("the cluster", limit).await, 24);
    manager.halt().await;
}

// Promise: cli-cluster
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_starts_with_the_requested_availability() {
    let net = new_net();
    let availability = Availability::Drain;
    let mut manager = init_manager(net, InitOptions { availability, ..Default::default() }).await;
    let token = state(&manager).await.cluster().expect("a cluster").join_tokens.worker.clone();
    let mut hosts = vec![];
    for (n, availability) in [(2, Availability::Pause), (3, Availability::Active)] {
        let host = Host::start(net, n).await;
        let remote_addrs = vec![format!("{}:2377", manager.ip)];
        let options = JoinOptions { remote_addrs, join_token: token.clone(), availability, ..Default::default() };
        host.node().join(options).await.expect("join");
        hosts.push(host);
    }
    support::all_ready(&manager, 3).await;
    let nodes = state(&manager).await;
    let of = |host: &Host| nodes.node(&host.id()).expect("a node").spec.availability;
    assert_eq!(of(&manager), Availability::Drain);
    assert_eq!([of(&hosts[0]), of(&hosts[1])], [Availability::Pause, Availability::Active]);
    // The availability applies from the start: no task is placed on the drained manager or the paused worker.
    let service = create(&manager, "web", 3).await;
    let placed = until_running(&manager, &service, 3).await;
    assert!(placed.iter().all(|(_, node)| *node == hosts[1].id()), "{placed:?}");
    for host in hosts.iter_mut().chain([&mut manager]) {
        host.halt().await;
    }
}

// Promise: join-address
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_is_ready_immediately_with_its_address() {
    let net = new_net();
    let mut manager = init_manager(net, InitOptions::default()).await;
    let initial = state(&manager).await.node(&manager.id()).expect("a node").clone();
    assert_eq!((initial.status.state, &initial.status.addr), (NodeState::Ready, &manager.ip));
    assert_eq!(initial.description.as_ref().map(|d| d.hostname.clone()), Some(format!("host-{}", manager.ip)));
    let token = state(&manager).await.cluster().expect("a cluster").join_tokens.worker.clone();
    let mut worker = Host::start(net, 2).await;
    worker.join(&manager, &token).await.expect("join");
    support::all_ready(&manager, 2).await;
    // The manager's own agent also connects to the leader, and this must not change the manager's node object. That
    // agent connected before the worker did. The worker is now ready, so the leader has processed both connections.
    let nodes = state(&manager).await;
    assert_eq!(nodes.node(&manager.id()).expect("a node").meta.version, initial.meta.version);
    assert_eq!(nodes.node(&worker.id()).expect("a node").status.addr, worker.ip);
    worker.halt().await;
    manager.halt().await;
}

// Promise: join-address
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_behind_nat_runs_tasks() {
    let net = new_net();
    // The host does not have this address and nothing listens on it, as with a NAT router's address.
    let advertise_addr = format!("{}:2377", support::ip(net, 99));
    let mut manager = init_manager(net, InitOptions { advertise_addr, ..Default::default() }).await;
    let service = create(&manager, "web", 2).await;
    until_running(&manager, &service, 2).await;
    assert_eq!(state(&manager).await.node(&manager.id()).expect("a node").status.addr, support::ip(net, 99));
    manager.halt().await;
}

/// A fixed list of interfaces and their addresses.
struct FakeInterfaces(Vec<(String, IpAddr)>);

// === impl FakeInterfaces ===

impl Interfaces for FakeInterfaces {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        self.0.clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_keeps_a_listen_address_it_still_has() {
    let mut manager = init_manager(new_net(), InitOptions::default()).await;
    manager.halt().await;
    let known = saved_membership(&manager).await.listen_addr;
    let interfaces = FakeInterfaces(vec![("eth0".into(), known.ip()), ("eth1".into(), IpAddr::from([192, 0, 2, 7]))]);
    let context = NodeContext { interfaces: Arc::new(interfaces), ..manager.context() };
    let config = NodeConfig { listen_addr: "eth1:2377".into(), ..NodeConfig::new(manager.dir.path()) };
    manager.node = Some(Node::open(config, context).await.expect("the node starts"));
    manager.halt().await;
    assert_eq!(saved_membership(&manager).await.listen_addr, known);
}

// Promise: join-next
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_skips_a_manager_with_another_root() {
    let mut managers = [Host::start(new_net(), 1).await, Host::start(new_net(), 1).await];
    for manager in &managers {
        manager.node().init(InitOptions::default()).await.expect("init");
    }
    let join_token = state(&managers[1]).await.cluster().expect("a cluster").join_tokens.worker.clone();
    let mut host = Host::start(new_net(), 2).await;
    let join = async |of: &[&Host], join_token: &str| {
        let remote_addrs = of.iter().map(|manager| format!("{}:2377", manager.ip)).collect();
        host.node().join(JoinOptions { remote_addrs, join_token: join_token.into(), ..Default::default() }).await
    };
    let away = Host::stopped(&support::ip(new_net(), 1));
    let Err(SwarmError::Invalid(reason)) = join(&[&managers[0], &away], &join_token).await else {
        panic!("the join should fail, because the root CA does not match the token")
    };
    assert!(reason.contains("remote CA does not match fingerprint"), "{reason}");
    let Err(SwarmError::Invalid(reason)) = join(&[&managers[1]], "").await else { panic!("expected a token error") };
    assert_eq!(reason, "rpc error: code = InvalidArgument desc = A valid join token is necessary to join this cluster");
    join(&[&managers[0], &managers[1]], &join_token).await.expect("the second one has the token's root");
    host.halt().await;
    for manager in &mut managers {
        manager.halt().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_in_use_error_matches_docker() {
    let host = Host::start(new_net(), 1).await;
    let addr: SocketAddr = format!("{}:2377", host.ip).parse().expect("an address");
    let taken = host.env().net.listen(addr).await.expect("the port is free");
    // Occupy the gossip port too, as another swarm on this host would.
    let gossip = host.env().net.bind_udp(SocketAddr::new(addr.ip(), 7946)).await.expect("the port is free");
    let Err(SwarmError::Internal(reason)) = host.node().init(InitOptions::default()).await else {
        panic!("init should fail while the port is in use")
    };
    let message = format!("failed to listen on remote API address: listen tcp {addr}: bind: address already in use");
    assert!(reason.contains(&message), "{reason}");
    drop((taken, gossip));
    host.node().init(InitOptions::default()).await.expect("init");
    host.node().shutdown().await;
}
