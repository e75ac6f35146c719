//! Tests encryption at rest. Data keys encrypt a node's files and are stored in its key file. With autolock, the
//! swarm's unlock key encrypts the key file.
//!
//! A test named `attack_N_*` covers attack N in `docs/internals/security.md`.
#![allow(clippy::disallowed_methods)] // reads the nodes' files directly

use crate::support::{self, Host, new_net, until};
use api::{InitOptions, JoinOptions, LocalState, NotManager, Swarm as _, SwarmError};
use async_trait::async_trait;
use bytes::Bytes;
use engine::ContainerPhase;
use model::{
    Cluster, ClusterSpec, ContainerSpec, DependencyId, Mode, NodeState, PayloadId, Role, Runtime, Service, TaskSpec,
    TaskState, Timestamp, UnlockKey, testing,
};
use seal::Key;
use seams::{Disk, Env, RandExt as _};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::{Snapshot, Transaction};
use swarmlite_node::{DiskKeys, FoundKeys, Layout, Node, NodeConfig, NodeContext};

/// A string that the tests store as confidential data and then search for on disk.
const MARKER: &str = "xyzzy-a-known-marker-xyzzy";

impl Host {
    async fn reboot(&mut self) {
        self.halt().await;
        self.boot().await;
    }

    fn local(&self) -> LocalState {
        self.node().local().state
    }

    async fn join_as(&self, to: &Host, role: Role) {
        let tokens = state(to).await.cluster().expect("a cluster").join_tokens.clone();
        let token = if role == Role::Manager { tokens.manager } else { tokens.worker };
        self.join(to, &token).await.expect("join");
    }

    /// Returns each container's ID, PID and phase. A different PID means a restart.
    fn containers(&self) -> Vec<(String, i64, ContainerPhase)> {
        self.engine.containers().into_iter().map(|c| (c.id, c.pid, c.phase)).collect()
    }

    fn key_file(&self) -> String {
        std::fs::read_to_string(Layout::new(self.dir.path()).key_file()).expect("a key file")
    }

    fn is_locked_on_disk(&self) -> bool {
        self.key_file().contains("\"Locked\"")
    }

    /// Returns the files that contain these bytes.
    fn files_with(&self, marker: &[u8]) -> Vec<PathBuf> {
        let contains_marker = |file: &PathBuf| {
            let bytes = std::fs::read(file).unwrap_or_default();
            bytes.windows(marker.len()).any(|w| w == marker)
        };
        files(self.dir.path()).into_iter().filter(contains_marker).collect()
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("a directory").map(|e| e.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

async fn state(host: &Host) -> Snapshot {
    until("a linearizable read", async || host.node().store().ok()?.current().await.ok()).await
}

/// Starts a single-manager swarm.
async fn init_manager(net: u8, autolock: bool) -> Host {
    let host = Host::start(net, 1).await;
    let spec = ClusterSpec { autolock, ..ClusterSpec::default() };
    host.node().init(InitOptions { spec, ..Default::default() }).await.expect("init");
    host
}

async fn change(host: &Host, change: impl Fn(&mut Cluster)) {
    until("the cluster to be changed", async || {
        let state = state(host).await;
        let mut cluster = Cluster::clone(state.cluster()?);
        change(&mut cluster);
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(cluster);
        host.store().propose(tx).await.ok()
    })
    .await;
}

fn label(cluster: &mut Cluster) {
    cluster.spec.labels.insert("marker".into(), MARKER.into());
}

/// Puts the marker everywhere that users store confidential data: a label, a secret and the environment of a local
/// task.
async fn plant_marker(host: &Host) {
    change(host, label).await;
    let id = || seams::real::OsRand.id25();
    let of = DependencyId::Secret(id().parse().expect("an id"));
    let task = TaskSpec {
        runtime: Runtime::Container(ContainerSpec {
            image: "web:1".into(),
            env: vec![format!("PASSWORD={MARKER}")],
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut service = Service { id: id().parse().expect("an id"), ..testing::service("web") };
    service.spec.task = Arc::new(task);
    let mut tx = Transaction::new(Timestamp(1));
    tx.create(testing::payload(PayloadId { of, version: 1 }, MARKER.as_bytes()));
    tx.create(service);
    host.store().propose(tx).await.expect("they are created");
    until("the task to run", async || {
        state(host).await.tasks().any(|t| t.status.state == TaskState::Running).then_some(())
    })
    .await;
    let assignments = Layout::new(host.dir.path()).agent().join("assignments");
    until("the agent to save its assignments", async || assignments.exists().then_some(())).await;
    // Put the marker into a Raft snapshot too. Setting a new unlock key makes the node rotate its data key, and the
    // node takes a snapshot during that rotation.
    let was = state(host).await.cluster().expect("a cluster").clone();
    new_unlock_key(host, 9).await;
    let snapshots = Layout::new(host.dir.path()).raft().join("snapshots");
    until("a snapshot", async || (snapshots.is_dir() && !files(&snapshots).is_empty()).then_some(())).await;
    if was.security.unlock_key.is_none() {
        change(host, |c| {
            c.spec.autolock = false;
            c.security.unlock_key = None;
        })
        .await;
        until("the key file to be unlocked", async || (!host.is_locked_on_disk()).then_some(())).await;
    }
}

async fn unlock_key(host: &Host) -> UnlockKey {
    state(host).await.cluster().and_then(|c| c.security.unlock_key.clone()).expect("an unlock key")
}

fn key(key: &UnlockKey) -> Key {
    Key::from_bytes(key.key)
}

/// Sets a new unlock key, as the API does when autolock is enabled or the key is rotated.
async fn new_unlock_key(host: &Host, generation: u64) -> UnlockKey {
    let new = UnlockKey { generation, key: *Key::generate(&seams::real::OsRand).as_bytes() };
    change(host, |c| {
        c.spec.autolock = true;
        c.security.unlock_key = Some(new.clone());
    })
    .await;
    new
}

// Promise: rest-locked
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_25_autolock_leaves_no_plaintext() {
    let mut host = init_manager(new_net(), true).await;
    plant_marker(&host).await;
    let cluster = Cluster::clone(state(&host).await.cluster().expect("a cluster"));
    assert!(host.is_locked_on_disk(), "the key file is locked");
    host.halt().await;
    assert!(files(host.dir.path()).len() > 5, "{:?}", files(host.dir.path()));
    let token = cluster.join_tokens.manager.rsplit('-').next().expect("a secret").to_owned();
    for secret in [MARKER, token.as_str(), "PRIVATE KEY", cluster.root_ca.key_pem.as_str()] {
        assert_eq!(host.files_with(secret.as_bytes()), Vec::<PathBuf>::new(), "the disk shows {}", &secret[..6]);
    }
    for secret in [cluster.gossip_keys[0].key, cluster.security.unlock_key.expect("an unlock key").key] {
        assert_eq!(host.files_with(&secret), Vec::<PathBuf>::new(), "the disk shows a key");
    }
}

// Promise: rest-sealed
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_25_disk_is_unreadable_without_key_file() {
    let mut host = init_manager(new_net(), false).await;
    plant_marker(&host).await;
    host.halt().await;
    for secret in [MARKER, "PRIVATE KEY"] {
        assert_eq!(host.files_with(secret.as_bytes()), Vec::<PathBuf>::new(), "the disk shows {secret}");
    }
    use std::os::unix::fs::PermissionsExt as _;
    let layout = Layout::new(host.dir.path());
    let mode = |path: &Path| std::fs::metadata(path).expect("a file").permissions().mode() & 0o777;
    for path in [layout.key_file(), layout.membership(), layout.certificates().join("swarm-node.key")] {
        assert_eq!(mode(&path), 0o600, "{}", path.display());
    }

    // The node fails to start if its key file is missing or belongs to another node. The error names the cause.
    let other = init_manager(new_net(), false).await;
    let own = host.key_file();
    std::fs::write(layout.key_file(), other.key_file()).expect("it is written");
    let message = host.try_boot().await.expect_err("another node's key").to_string();
    assert!(message.contains("node.json") && message.contains("which this node does not have"), "{message}");
    std::fs::remove_file(layout.key_file()).expect("it is removed");
    let message = host.try_boot().await.expect_err("no key").to_string();
    assert!(message.contains("data-keys") && message.contains("join again"), "{message}");
    std::fs::write(layout.key_file(), own).expect("it is written");
    host.boot().await;
    assert_eq!(state(&host).await.cluster().expect("a cluster").spec.labels["marker"], MARKER);
}

// Promise: rest-unlock
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_manager_resumes_after_unlock() {
    let mut host = init_manager(new_net(), true).await;
    change(&host, label).await;
    let right = key(&unlock_key(&host).await);
    assert_eq!(host.node().unlock(right.clone()).await, Err(SwarmError::NotLocked));
    host.reboot().await;
    assert_eq!(host.local(), LocalState::Locked);
    assert_eq!(host.node().store().err(), Some(NotManager::Locked));
    let wrong = Key::generate(&seams::real::OsRand);
    assert_eq!(host.node().unlock(wrong).await, Err(SwarmError::WrongUnlockKey));
    assert_eq!(host.node().init(InitOptions::default()).await, Err(SwarmError::AlreadyInSwarm));
    assert_eq!(host.local(), LocalState::Locked, "a wrong key changes nothing");

    host.node().unlock(right).await.expect("the key is correct");
    assert_eq!(host.local(), LocalState::Manager);
    assert_eq!(state(&host).await.cluster().expect("a cluster").spec.labels["marker"], MARKER);
    host.reboot().await;
    assert_eq!(host.local(), LocalState::Locked, "it stays locked on the disk");
}

// Promise: rest-unlock
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_keep_running_while_locked() {
    let mut host = init_manager(new_net(), true).await;
    plant_marker(&host).await;
    let right = key(&unlock_key(&host).await);
    let running = async |host: &Host| {
        let state = state(host).await;
        let wanted = state.tasks().filter(|t| t.should_run() && t.status.state == TaskState::Running);
        wanted.map(|t| t.id.to_string()).collect::<Vec<_>>()
    };
    let (tasks, containers) = (running(&host).await, host.containers());
    assert_eq!((tasks.len(), containers.len(), containers[0].2), (1, 1, ContainerPhase::Running));
    host.reboot().await;
    assert_eq!((host.local(), host.containers()), (LocalState::Locked, containers.clone()));
    host.node().unlock(right).await.expect("the key is correct");
    until("the node to be ready", async || {
        state(&host).await.nodes().all(|n| n.status.state == NodeState::Ready).then_some(())
    })
    .await;
    // Scale up to check the agent: it must start a second task and leave the first one running.
    let mut service = {
        let state = state(&host).await;
        Service::clone(state.services().next().expect("a service"))
    };
    service.spec.mode = Mode::Replicated { replicas: 2 };
    let mut tx = Transaction::new(Timestamp(2));
    tx.update(service);
    host.store().propose(tx).await.expect("it is scaled");
    let after = until("both tasks to run", async || Some(running(&host).await).filter(|tasks| tasks.len() == 2)).await;
    assert!(after.contains(&tasks[0]), "the first task was replaced");
    assert!(host.containers().contains(&containers[0]), "its container was restarted");
}

// Promise: rest-unlock
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_node_leaves_only_by_force() {
    let mut host = init_manager(new_net(), true).await;
    host.reboot().await;
    let message = host.node().leave(false).await.expect_err("it is locked").to_string();
    assert!(message.contains("Please unlock it first or use `--force`"), "{message}");
    host.node().leave(true).await.expect("by force");
    assert_eq!(host.local(), LocalState::Inactive);
    assert!(!Layout::new(host.dir.path()).key_file().exists(), "the key is gone");
    host.node().init(InitOptions::default()).await.expect("it can be in a new swarm");
}

// Promise: rest-autolock
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_follow_autolock_even_after_downtime() {
    let net = new_net();
    let first = init_manager(net, false).await;
    let (mut second, third, worker) = (Host::start(net, 2).await, Host::start(net, 3).await, Host::start(net, 4).await);
    second.join_as(&first, Role::Manager).await;
    third.join_as(&first, Role::Manager).await;
    worker.join_as(&first, Role::Worker).await;
    let old = new_unlock_key(&first, 1).await;
    for host in [&first, &second, &third] {
        until("the managers to be locked", async || host.is_locked_on_disk().then_some(())).await;
    }
    assert!(!worker.is_locked_on_disk(), "workers are not locked");

    // A manager that was offline during the rotation still needs the old key for its next unlock, and then adopts the
    // new one.
    second.halt().await;
    let new = new_unlock_key(&first, 2).await;
    second.boot().await;
    assert_eq!(second.local(), LocalState::Locked);
    assert_eq!(second.node().unlock(key(&new)).await, Err(SwarmError::WrongUnlockKey));
    second.node().unlock(key(&old)).await.expect("the old key");
    until("the new key to be applied", async || second.key_file().contains("\"Generation\":2").then_some(())).await;
    second.reboot().await;
    assert_eq!(second.node().unlock(key(&old)).await, Err(SwarmError::WrongUnlockKey));
    second.node().unlock(key(&new)).await.expect("the new key");

    // A node that is promoted in a locked swarm locks itself, and a demoted one no longer needs a key.
    let id = worker.node().local().node_id.expect("an id");
    let set_role = async |role: Role| {
        until("the role to be written", async || {
            let state = state(&first).await;
            let mut node = model::Node::clone(state.node(&id)?);
            node.spec.role = role;
            let mut tx = Transaction::new(Timestamp(1));
            tx.update(node);
            first.store().propose(tx).await.ok()
        })
        .await;
    };
    set_role(Role::Manager).await;
    until("the new manager to be locked", async || worker.is_locked_on_disk().then_some(())).await;
    set_role(Role::Worker).await;
    until("the demoted manager to be unlocked", async || (!worker.is_locked_on_disk()).then_some(())).await;

    change(&first, |c| {
        c.spec.autolock = false;
        c.security.unlock_key = None;
    })
    .await;
    for host in [&first, &second, &third] {
        until("the managers to be unlocked", async || (!host.is_locked_on_disk()).then_some(())).await;
    }
}

/// Simulates a crash during a demotion, after the worker certificate is saved but before the Raft log is removed. The
/// next start must remove the log, because it contains all secrets and a later promotion would resume from it.
// Promise: rest-demoted
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_start_completes_an_interrupted_demotion() {
    let net = new_net();
    let first = init_manager(net, false).await;
    let mut worker = Host::start(net, 2).await;
    worker.join_as(&first, Role::Worker).await;
    worker.halt().await;
    let raft = Layout::new(worker.dir.path()).raft();
    for left in ["log/db", "snapshots/00000000000000000007-00000000000000000001.snapshot"] {
        let left = raft.join(left);
        std::fs::create_dir_all(left.parent().expect("a directory")).expect("a directory");
        std::fs::write(left, "all secrets").expect("a file");
    }
    worker.boot().await;
    until("the log to be removed once a manager has answered", async || (!raft.exists()).then_some(())).await;
    assert_eq!(worker.local(), LocalState::Worker);
}

// Promise: rest-data-keys
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_key_rotation_survives_writes_and_restarts() {
    let net = new_net();
    let mut hosts = vec![init_manager(net, true).await, Host::start(net, 2).await];
    hosts[1].join_as(&hosts[0], Role::Worker).await;
    until("both nodes", async || {
        let state = state(&hosts[0]).await;
        (state.nodes().filter(|n| n.status.state == NodeState::Ready).count() == 2).then_some(())
    })
    .await;
    let count = async |host: &Host, n: u64| {
        change(host, |c| _ = c.spec.labels.insert("count".into(), n.to_string())).await;
    };
    for generation in 2..5 {
        count(&hosts[0], generation).await;
        // Setting a new unlock key starts a rotation of the data key. The restart below interrupts the rotation at an
        // arbitrary point.
        let key_now = new_unlock_key(&hosts[0], generation).await;
        let generation_field = format!("\"Generation\":{generation}");
        until("the new unlock key", async || hosts[0].key_file().contains(&generation_field).then_some(())).await;
        hosts[0].reboot().await;
        hosts[0].node().unlock(key(&key_now)).await.expect("the newest key");
        let labels = state(&hosts[0]).await.cluster().expect("a cluster").spec.labels.clone();
        assert_eq!(labels["count"], generation.to_string());
    }
    // Rotation by age, with a maximum age of one second.
    for host in &mut hosts {
        host.data_key_max_age = Duration::from_secs(1);
    }
    hosts[1].halt().await;
    let before = hosts[1].key_file();
    hosts[1].boot().await;
    until("the worker's key to change", async || {
        let now = hosts[1].key_file();
        (now != before && !now.contains("\"Id\":1,")).then_some(())
    })
    .await;
    assert_eq!(hosts[1].local(), LocalState::Worker);
}

// Promise: rest-old-keys
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_reencrypts_old_snapshots() {
    let mut manager = init_manager(new_net(), false).await;
    let count = async |host: &Host, n: u64| {
        change(host, |c| _ = c.spec.labels.insert("count".into(), n.to_string())).await;
    };
    let snapshots = |host: &Host| {
        let dir = Layout::new(host.dir.path()).raft().join("snapshots");
        let mut files = if dir.exists() { files(&dir) } else { Vec::new() };
        files.retain(|f| f.extension().is_some_and(|e| e == "snapshot"));
        files
    };
    change(&manager, |c| (c.spec.snapshot_interval, c.spec.raft.keep_old_snapshots) = (10, 100)).await;
    let mut n = 0;
    let old = until("three snapshots", async || {
        n += 1;
        count(&manager, n).await;
        Some(snapshots(&manager)).filter(|files| files.len() == 3)
    })
    .await;
    manager.halt().await;
    manager.data_key_max_age = Duration::from_secs(1);
    manager.boot().await;
    until("the first key to be gone", async || (!manager.key_file().contains("\"Id\":1,")).then_some(())).await;
    manager.halt().await;
    let Ok(FoundKeys::Open(keys)) = DiskKeys::find(&Layout::new(manager.dir.path()), &manager.context()).await else {
        panic!("no keys")
    };
    let disk = keys.encrypted_context(&manager.context()).env.disk;
    for file in old {
        let read = disk.read(&file).await.expect("the snapshot can be decrypted");
        assert!(read.is_some(), "{} is kept", file.display());
    }
}

/// A disk that records every version of the key file.
struct RecordingDisk {
    inner: Arc<dyn Disk>,
    key_files: Mutex<Vec<String>>,
}

#[async_trait]
impl Disk for RecordingDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        self.inner.read(path).await
    }

    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if path.file_name() == Layout::new("/").key_file().file_name() {
            self.key_files.lock().expect("no poison").push(text);
        }
        self.inner.write_atomic(path, bytes, mode).await
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(dir).await
    }

    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir(dir).await
    }

    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_dir(dir).await
    }
}

// Promise: rest-autolock
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_25_joining_manager_is_locked_from_start() {
    let net = new_net();
    let mut first = init_manager(net, true).await;
    let host = Host::stopped(&support::ip(net, 2));
    let disk = Arc::new(RecordingDisk { inner: host.env().disk, key_files: Mutex::default() });
    let context = NodeContext { env: Env { disk: disk.clone(), ..host.env() }, ..host.context() };
    let config = NodeConfig { listen_addr: format!("{}:2377", host.ip), ..NodeConfig::new(host.dir.path()) };
    let node = Node::open(config, context).await.expect("the node starts");
    let join_token = state(&first).await.cluster().expect("a cluster").join_tokens.manager.clone();
    let remote_addrs = vec![format!("{}:2377", first.ip)];
    node.join(JoinOptions { remote_addrs, join_token, ..Default::default() }).await.expect("join");
    let written = disk.key_files.lock().expect("no poison").clone();
    assert!(!written.is_empty() && written.iter().all(|file| file.contains("\"Locked\"")), "{written:?}");
    node.shutdown().await;
    first.halt().await;
}
