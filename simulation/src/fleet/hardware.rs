//! Simulated hardware for the nodes of the fleet benchmark. Each node has its own IP address and a disk with write
//! latency. Nodes are grouped into zones. Each zone runs on one low-priority thread, to leave CPU time for the
//! managers.

use async_trait::async_trait;
use bytes::Bytes;
use seams::real::TokioNet;
use seams::{BoxStream, DatagramSocket, Disk, Env, Listener, MemoryDisk, Net};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

/// The first node's address. Node `n` uses this address plus `n`. Every address in 127.0.0.0/8 is a loopback address.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 201, 0, 1);
/// The duration of one disk write. An agent persists all pending task changes in a single write.
const WRITE_LATENCY: Duration = Duration::from_millis(2);
/// The maximum number of concurrent disk writes per zone. An agent persists a task before starting it, so this also
/// limits how many nodes work at the same time. Without the limit, busy nodes would occupy the zone's only thread and
/// delay heartbeats by seconds. Real hosts have no such delay.
const CONCURRENT_WRITES_MAX: usize = 8;
/// The nice value of each zone's thread. Under load, it gets about a third of the CPU time of a manager thread.
const NICE: i32 = 5;

/// The thread and disk that the nodes of a zone share.
pub(super) struct ZoneHost {
    pub(super) runtime: Runtime,
    writes: Arc<Semaphore>,
}

/// The real network, with a fixed source address. Each node needs its own address, because managers limit new
/// connections per source address and recognize each other by address.
pub(super) struct BoundNet(pub(super) Ipv4Addr);

struct SlowDisk {
    files: MemoryDisk,
    writes: Arc<Semaphore>,
}

// === impl ZoneHost ===

impl ZoneHost {
    pub(super) fn start() -> Result<ZoneHost, String> {
        // On Linux, the nice value applies to the calling thread only.
        let lower_priority = || _ = rustix::process::nice(NICE);
        let runtime =
            Builder::new_multi_thread().worker_threads(1).on_thread_start(lower_priority).enable_all().build();
        let runtime = runtime.map_err(|e| format!("failed to start the runtime: {e}"))?;
        Ok(ZoneHost { runtime, writes: Arc::new(Semaphore::new(CONCURRENT_WRITES_MAX)) })
    }

    /// Blocks the zone's only thread for good. Dropping the runtime would close the nodes' connections, which would
    /// tell the managers more than a power cut does.
    pub(super) fn freeze(self) {
        self.runtime.spawn(std::future::poll_fn(|_| -> Poll<()> {
            loop {
                std::thread::park();
            }
        }));
        std::mem::forget(self.runtime);
    }

    /// Returns the I/O environment for the node with this index.
    pub(super) fn node_env(&self, node_index: usize) -> Env {
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + node_index as u32);
        let disk = SlowDisk { files: MemoryDisk::default(), writes: Arc::clone(&self.writes) };
        Env { net: Arc::new(BoundNet(address)), disk: Arc::new(disk), ..seams::real::env() }
    }
}

// === impl BoundNet ===

#[async_trait]
impl Net for BoundNet {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let socket = TcpSocket::new_v4()?;
        socket.set_nodelay(true)?;
        socket.bind((self.0, 0).into())?;
        Ok(Box::new(socket.connect(to).await?))
    }

    async fn listen(&self, on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        TokioNet.listen(on).await
    }

    async fn bind_udp(&self, on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        TokioNet.bind_udp(on).await
    }
}

// === impl SlowDisk ===

#[async_trait]
impl Disk for SlowDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        self.files.read(path).await
    }

    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        let _permit = self.writes.acquire().await.map_err(io::Error::other)?;
        tokio::time::sleep(WRITE_LATENCY).await;
        self.files.write_atomic(path, bytes, mode).await
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.files.list(dir).await
    }

    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir(dir).await
    }

    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.remove_dir(dir).await
    }
}
