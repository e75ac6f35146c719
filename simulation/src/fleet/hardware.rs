//! What a real machine has for itself, and a simulated one has to be given: an address, a disk that takes its time, and processors that
//! are not the managers'.

use async_trait::async_trait;
use bytes::Bytes;
use seams::real::TokioNet;
use seams::{BoxStream, DatagramSocket, Disk, Env, Listener, MemoryDisk, Net};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

/// The first machine's address; the others follow it. All of 127.0.0.0/8 is this computer's.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 201, 0, 1);
/// What a write to a disk takes. An agent writes all its tasks at once, with what has come since the last time.
const WRITE_LATENCY: Duration = Duration::from_millis(2);
/// Writes at once in a zone. An agent starts no task that is not on its disk, so this bounds how many machines of a zone work at the
/// same time: they have one thread, and if all did, heartbeats would wait there for seconds, as on no real machine.
const CONCURRENT_WRITES_MAX: usize = 8;
/// Three threads that are so nice count for as much as one of a manager.
const NICE: i32 = 5;

/// The thread that the machines of a zone share.
pub(super) struct ZoneHost {
    pub(super) runtime: Runtime,
    writes: Arc<Semaphore>,
}

/// The computer's network, from an address of its own: managers take only so many new connections from one, and know each other's.
pub(super) struct BoundNet(pub(super) Ipv4Addr);

struct SlowDisk {
    files: MemoryDisk,
    writes: Arc<Semaphore>,
}

// === impl ZoneHost ===

impl ZoneHost {
    pub(super) fn start() -> Result<ZoneHost, String> {
        // Linux has a priority for each thread.
        let lower_priority = || _ = rustix::process::nice(NICE);
        let runtime =
            Builder::new_multi_thread().worker_threads(1).on_thread_start(lower_priority).enable_all().build();
        let runtime = runtime.map_err(|e| format!("cannot start threads: {e}"))?;
        Ok(ZoneHost { runtime, writes: Arc::new(Semaphore::new(CONCURRENT_WRITES_MAX)) })
    }

    /// The world of the machine with this number in the fleet.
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
