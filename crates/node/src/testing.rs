//! Helpers shared by the unit tests.

use crate::context::{NodeContext, SledLogOpener};
use crate::threads::ManagerThreads;
use async_trait::async_trait;
use bytes::Bytes;
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;
use model::{Cluster, testing};
use seams::real::OsRand;
use seams::{Disk, RandExt as _};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

struct Loopback;

impl crate::Interfaces for Loopback {
    fn addresses(&self) -> Vec<(String, IpAddr)> {
        vec![("lo".into(), "127.65.0.1".parse().expect("an address"))]
    }
}

/// Returns a context for this host with an embedded engine.
pub(crate) fn test_context() -> NodeContext {
    let env = seams::real::env();
    let engine = EmbeddedEngine::new(EmbeddedOptions::default(), env.clock.clone(), env.rand.clone());
    NodeContext {
        env,
        engine: Arc::new(engine),
        engine_api: None,
        networks: Arc::default(),
        interfaces: Arc::new(Loopback),
        raft_logs: Arc::new(SledLogOpener),
        threads: ManagerThreads::default(),
        restic: None,
    }
}

/// Returns a newly initialized cluster, dated November 2023.
pub(crate) fn cluster() -> Cluster {
    let root_ca = ca::generate_root(Duration::from_secs(1_700_000_000), &OsRand).expect("a root");
    Cluster {
        id: OsRand.id25().parse().expect("an id"),
        join_tokens: ca::generate_join_tokens(&root_ca.cert_pem, &OsRand),
        root_ca,
        ..testing::cluster()
    }
}

/// A slow disk that can fail writes to the membership file (`node.json`) with `StorageFull`. As on the real disk, a
/// write completes even if its future is dropped.
pub(crate) struct FaultyDisk {
    inner: Arc<dyn Disk>,
    /// The number of membership writes that will fail.
    pub(crate) failures: AtomicU32,
    delay: Duration,
}

impl FaultyDisk {
    pub(crate) fn new(inner: Arc<dyn Disk>, delay: Duration) -> Arc<FaultyDisk> {
        Arc::new(FaultyDisk { inner, failures: AtomicU32::new(0), delay })
    }
}

#[async_trait]
impl Disk for FaultyDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        self.inner.read(path).await
    }

    #[allow(clippy::disallowed_methods)] // the write outlives its caller
    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        let decrement = |left: u32| left.checked_sub(1);
        let should_fail = || self.failures.fetch_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_ok();
        if path.ends_with("node.json") && should_fail() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let (inner, path, delay) = (self.inner.clone(), path.to_owned(), self.delay);
        let written = tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            inner.write_atomic(&path, bytes, mode).await
        });
        written.await.map_err(io::Error::other)?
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
