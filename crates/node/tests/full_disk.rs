//! Tests of a manager whose disk is full. The disk is a small tmpfs.

use crate::support::{self, Host, until};
use api::{InitOptions, LocalState, NotManager, Swarm as _};
use model::{ServiceId, Timestamp};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::Transaction;
use swarmlite_node::{Node, NodeConfig, NodeContext, ReservingLogOpener};

/// A mounted tmpfs, which is unmounted when this is dropped.
struct SmallDisk(PathBuf);

/// A thread that takes all free space of a disk, like a container that keeps logging. Dropping it frees the space.
struct Filler {
    path: PathBuf,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[allow(clippy::disallowed_methods)] // fills a real disk
impl Filler {
    fn start(disk: &SmallDisk) -> Filler {
        let (path, stop) = (disk.0.join("filler"), Arc::new(AtomicBool::new(false)));
        let (mut file, is_stopped) = (std::fs::File::create(&path).unwrap(), stop.clone());
        let mut fill = move || while file.write_all(&[1; 4096]).is_ok() {};
        fill();
        let thread = std::thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                fill();
                std::thread::park_timeout(Duration::from_millis(10));
            }
        });
        Filler { path, stop, thread: Some(thread) }
    }
}

#[allow(clippy::disallowed_methods)] // fills a real disk
impl Drop for Filler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(std::thread::JoinHandle::join));
        drop(std::fs::remove_file(&self.path));
    }
}

async fn boot(host: &mut Host) {
    let config = NodeConfig { listen_addr: format!("{}:2377", host.ip), ..NodeConfig::new(host.dir.path()) };
    let context = NodeContext { raft_logs: Arc::new(ReservingLogOpener { reserve_bytes: 16 << 20 }), ..host.context() };
    host.node = Some(Node::open(config, context).await.expect("the node starts"));
}

/// Starts the only manager of a swarm on a small disk.
async fn manager() -> (Host, SmallDisk) {
    let mut host = Host::stopped(&support::ip(support::new_net(), 1));
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=128m", "tmpfs"]).arg(host.dir.path()).status();
    assert!(mounted.unwrap().success());
    let disk = SmallDisk(host.dir.path().into());
    boot(&mut host).await;
    host.node().init(InitOptions::default()).await.unwrap();
    (host, disk)
}

/// Creates a service of about `bytes`. Returns its ID if the write is acknowledged.
async fn write(host: &Host, number: usize, bytes: usize) -> Option<ServiceId> {
    let mut service = support::service(&format!("s{number}"), 0);
    service.spec.labels.insert("padding".into(), "x".repeat(bytes));
    let (id, mut tx) = (service.id.clone(), Transaction::new(Timestamp(1)));
    tx.create(service);
    host.node().store().ok()?.propose(tx).await.ok().map(|_| id)
}

async fn until_writable(host: &Host) {
    until("the manager to run", async || host.node().store().ok()?.current().await.ok()).await;
}

/// Writes until the manager stops. Returns the acknowledged services.
async fn use_up_reserve(host: &Host, first: usize) -> Vec<ServiceId> {
    let mut acknowledged = Vec::new();
    while let Some(id) = write(host, first + acknowledged.len(), 200 << 10).await {
        acknowledged.push(id);
    }
    let is_stopped = || host.node().store().err() == Some(NotManager::DiskFull);
    until("the manager to stop", async || is_stopped().then_some(())).await;
    acknowledged
}

// Promise: raft-reserve
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root"]
async fn manager_commits_and_restarts_on_a_full_disk() {
    let (mut host, disk) = manager().await;
    let _filler = Filler::start(&disk);
    let mut cluster = model::Cluster::clone(support::state(&host).await.cluster().unwrap());
    cluster.spec.snapshot_interval = 10;
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(cluster);
    host.store().propose(tx).await.unwrap();
    for number in 0..300 {
        if number == 150 {
            host.halt().await;
            boot(&mut host).await;
            until_writable(&host).await;
        }
        assert!(write(&host, number, 4 << 10).await.is_some(), "write {number}");
    }
    assert_eq!(support::state(&host).await.services().count(), 300);
    host.halt().await;
}

// Promise: raft-reserve
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root"]
async fn manager_without_space_waits_and_loses_no_acknowledged_write() {
    let (mut host, disk) = manager().await;
    let mut acknowledged = Vec::new();
    for restarts in [false, true] {
        let filler = Filler::start(&disk);
        acknowledged.extend(use_up_reserve(&host, acknowledged.len() + usize::from(restarts)).await);
        if restarts {
            host.halt().await;
            boot(&mut host).await;
        }
        assert_eq!(host.node().local().state, LocalState::Error(NotManager::DiskFull.to_string()));
        assert!(host.node().leave(false).await.is_err(), "leaving would delete the only copy of the state");
        drop(filler);
        until_writable(&host).await;
        let state = support::state(&host).await;
        assert!(!acknowledged.is_empty() && acknowledged.iter().all(|id| state.service(id).is_some()));
        assert_eq!(host.node().local().state, LocalState::Manager);
    }
    assert!(write(&host, usize::MAX, 1).await.is_some());
    host.halt().await;
}
