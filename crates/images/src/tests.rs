//! Tests uploads, replication, garbage collection and downloads with three in-memory managers, in virtual time.

mod backups;
mod downloads;
mod platforms;
mod space;
mod verification;

use crate::*;
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use model::{Image, Timestamp};
use parking_lot::Mutex;
use seams::{Disk, MemoryDisk};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, ProposeError, ReadError, Snapshot, Store, StoreClient, Transaction};

fn node(n: usize) -> model::NodeId {
    format!("{n:025}").parse().unwrap()
}

struct Swarm {
    store: Store,
    disks: [Arc<TestDisk>; 3],
    managers: Mutex<Vec<Arc<Repository>>>,
    unreachable: Mutex<Vec<usize>>,
    /// The number of snapshots taken.
    reads: Mutex<usize>,
    /// The number of pushes that have started their commit.
    commits: Mutex<u64>,
    /// How long the result of a linearizable read takes to arrive.
    read_delay: Mutex<Duration>,
}

/// A disk that can have a size.
#[derive(Default)]
struct TestDisk {
    memory: MemoryDisk,
    size: Mutex<Option<u64>>,
    /// Whether a write never returns once its file exists.
    hangs_in_sync: Mutex<bool>,
}

/// An image on the client.
struct TestImage {
    id: Digest,
    manifest: Digest,
    diff_ids: Vec<Digest>,
    chunks: BTreeMap<Digest, Bytes>,
}

impl TestDisk {
    fn files(&self) -> std::sync::MutexGuard<'_, BTreeMap<PathBuf, Bytes>> {
        self.memory.files()
    }
}

#[async_trait]
impl Disk for TestDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        self.memory.read(path).await
    }
    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        self.memory.write_atomic(path, bytes, mode).await?;
        let hangs = *self.hangs_in_sync.lock();
        if hangs { std::future::pending().await } else { Ok(()) }
    }
    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.memory.remove(path).await
    }
    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.memory.list(dir).await
    }
    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.memory.create_dir(dir).await
    }
    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.memory.remove_dir(dir).await
    }
    async fn free_bytes(&self, _: &Path) -> Option<u64> {
        let used: usize = self.files().values().map(Bytes::len).sum();
        self.size.lock().map(|size| size.saturating_sub(used as u64))
    }
}

impl TestImage {
    fn new(contents: &[&[u8]]) -> TestImage {
        TestImage::compressed(contents, Compression::Gzip)
    }

    fn compressed(contents: &[&[u8]], compression: Compression) -> TestImage {
        let (mut layers, mut chunks) = (Vec::new(), BTreeMap::new());
        let mut add = |data: &[u8]| {
            let digest = digest_of(data);
            chunks.insert(digest.clone(), Bytes::copy_from_slice(data));
            digest
        };
        for content in contents {
            let mut hasher = BlobHasher::default();
            for chunk in content.chunks(CHUNK_BYTES) {
                hasher.add(chunk);
                add(chunk);
            }
            layers.push(Layer { diff_id: digest_of(content), compression, blob: hasher.finish() });
        }
        let diff_ids: Vec<_> = layers.iter().map(|layer| layer.diff_id.clone()).collect();
        let config = serde_json::json!({ "os": "linux", "architecture": "amd64", "rootfs": { "diff_ids": diff_ids } });
        let id = add(config.to_string().as_bytes());
        let manifest = add(&Manifest { config: id.clone(), layers, variants: Vec::new() }.encode().unwrap());
        TestImage { id, manifest, diff_ids, chunks }
    }
}

/// A manager that returns wrong data for chunk requests and fails all other requests.
struct BrokenPeer;

#[async_trait]
impl ImagePeer for BrokenPeer {
    async fn resolve(&self, _: &Digest) -> Result<Digest, ImageError> {
        Err(ImageError::Peer("down".into()))
    }
    async fn chunk(&self, _: &Digest) -> Result<Bytes, ImageError> {
        Ok("wrong".into())
    }
    async fn release(&self, _: &Hold, _: bool) -> Result<(), ImageError> {
        Err(ImageError::Peer("down".into()))
    }
    async fn replicate(&self, _: &Hold) -> Result<(), ImageError> {
        Err(ImageError::Peer("down".into()))
    }
    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
        Err(ImageError::Peer("down".into()))
    }
}

#[async_trait]
impl StoreClient for Swarm {
    fn local(&self) -> Snapshot {
        *self.reads.lock() += 1;
        self.store.snapshot()
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        let result = if self.unreachable.lock().len() < 2 { Ok(self.local()) } else { Err(ReadError::NotManager) };
        let delay = *self.read_delay.lock();
        tokio::time::sleep(delay).await;
        result
    }
    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        self.store.apply(self.local().index() + 1, &transaction)?;
        Ok(self.local().index())
    }
    fn changes(&self) -> Changes {
        unreachable!("a repository does not subscribe to changes")
    }
}

impl Swarm {
    fn new() -> Arc<Swarm> {
        let (disks, managers, unreachable, reads, commits, read_delay) = Default::default();
        let swarm = Arc::new(Swarm { store: Store::new(), disks, managers, unreachable, reads, commits, read_delay });
        *swarm.managers.lock() = (0..3).map(|own| swarm.start(own)).collect();
        swarm
    }

    fn start(self: &Arc<Self>, own: usize) -> Arc<Repository> {
        let shared = Arc::clone(self);
        let peers = Box::new(move || (0..3).map(|n| (node(n), shared.peer(n))).collect());
        Arc::new(Repository::new(self.disks[own].clone(), "/images".into(), self.clone(), node(own), peers))
    }

    fn manager(&self, n: usize) -> Arc<Repository> {
        Arc::clone(&self.managers.lock()[n])
    }

    fn peer(&self, n: usize) -> Arc<dyn ImagePeer> {
        if self.unreachable.lock().contains(&n) { Arc::new(BrokenPeer) } else { self.manager(n) }
    }

    /// Tells manager 0 about an upload, and returns the chunks that it lacks.
    async fn announce(&self, image: &TestImage) -> Result<BTreeSet<Digest>, ImageError> {
        self.manager(0).missing_chunks(&Vec::from_iter(image.chunks.keys().cloned())).await
    }

    async fn upload(&self, image: &TestImage) -> Result<(), ImageError> {
        for digest in self.announce(image).await? {
            self.manager(0).upload(&digest, image.chunks[&digest].clone()).await?;
        }
        Ok(())
    }

    async fn replicate(&self, image: &TestImage) -> Result<Hold, ImageError> {
        *self.commits.lock() += 1;
        let hold = Hold { manifest: image.manifest.clone(), push: *self.commits.lock() };
        self.manager(0).finish_upload(&hold).await?;
        Ok(hold)
    }

    async fn record(&self, image: &TestImage, hold: &Hold) {
        let (meta, tags, platform, size, pushed_at) = Default::default();
        let (id, manifest) = (image.id.clone(), image.manifest.clone());
        let image = Image { id, meta, tags, manifest, platform, other_platforms: Vec::new(), size, pushed_at };
        self.propose(Transaction::new(Timestamp(0)).create(image).clone()).await.unwrap();
        self.manager(0).confirm(hold).await;
        // Let the manager tell the others.
        tokio::time::timeout(Duration::from_millis(10), self.manager(0).maintain()).await.unwrap_err();
    }

    async fn push(&self, contents: &[&[u8]]) -> Result<Digest, ImageError> {
        self.push_image(&TestImage::new(contents)).await
    }

    async fn push_image(&self, image: &TestImage) -> Result<Digest, ImageError> {
        self.manager(0).known_layers(&image.diff_ids).await?;
        self.upload(image).await?;
        self.record(image, &self.replicate(image).await?).await;
        Ok(image.id.clone())
    }

    async fn remove(&self, id: &Digest) {
        let version = self.local().image(id).unwrap().meta.version;
        self.propose(Transaction::new(Timestamp(0)).remove(id, version).clone()).await.unwrap();
    }

    /// Lets `hours` pass, and then runs one round of maintenance on manager `n`.
    async fn maintain_after(&self, hours: u64, n: usize) {
        tokio::time::advance(Duration::from_secs(hours * 3600)).await;
        tokio::time::timeout(Duration::from_secs(15), self.manager(n).maintain()).await.unwrap_err();
    }

    fn has(&self, n: usize, data: &[u8]) -> bool {
        self.disks[n].files().values().any(|file| file == data)
    }

    async fn download(&self, id: &Digest, omitted: usize) -> Result<BTreeMap<String, Vec<u8>>, ImageError> {
        let mut downloader = Downloader::new((0..3).map(|n| self.peer(n)).collect());
        let manifest = downloader.manifest(id).await?;
        let (sender, receiver) = futures::channel::mpsc::channel(100);
        let (sizes, fits) = (&mut UnpackedSizes::default(), |_| async { Ok(()) });
        write_archive(&mut downloader, &manifest, "web:1", omitted, sizes, fits, sender).await?;
        let (bytes, mut files) = (receiver.collect::<Vec<_>>().await.concat(), BTreeMap::new());
        for mut entry in tar::Archive::new(&bytes[..]).entries().unwrap().map(Result::unwrap) {
            let name = entry.path().unwrap().file_name().unwrap().display().to_string();
            entry.read_to_end(files.entry(name).or_default()).unwrap();
        }
        Ok(files)
    }
}

// Promise: image-durable
#[tokio::test(start_paused = true)]
async fn push_requires_a_majority_and_survives_the_loss_of_its_manager() {
    let (swarm, large) = (Swarm::new(), vec![7; CHUNK_BYTES + 1]);
    *swarm.unreachable.lock() = vec![1, 2];
    assert_eq!(swarm.push(&[&large]).await, Err(ImageError::NotReplicated("down; down".into())));
    *swarm.unreachable.lock() = vec![1];
    let id = swarm.push(&[&large]).await.unwrap();
    *swarm.unreachable.lock() = vec![0];
    assert!(swarm.download(&id, 0).await.unwrap()[digest_of(&large).hex()] == large);
    assert!(swarm.manager(1).complete_images().await.unwrap().is_empty());
    assert_eq!(swarm.manager(1).only_copy_on(&node(2)).await, Some(id.clone()));
    swarm.maintain_after(0, 1).await;
    assert_eq!(swarm.manager(1).only_copy_on(&node(2)).await, None);
    assert_eq!(swarm.manager(1).complete_images().await.unwrap(), [id].into());
}

#[tokio::test(start_paused = true)]
async fn archive_omits_known_layers_and_has_a_repeated_layer_once() {
    let swarm = Swarm::new();
    let id = swarm.push(&[b"base", b"app", b"app"]).await.unwrap();
    let files = swarm.download(&id, 1).await.unwrap();
    assert!(!files.contains_key(digest_of(b"base").hex()));
    assert_eq!(files[digest_of(b"app").hex()], b"app");
    let classic: serde_json::Value = serde_json::from_slice(&files["manifest.json"]).unwrap();
    assert_eq!(classic[0]["Layers"].as_array().unwrap().len(), 3);
}

// Promise: image-verified
#[tokio::test(start_paused = true)]
async fn corrupt_chunk_is_never_delivered_and_is_repaired() {
    let (swarm, layer) = (Swarm::new(), [digest_of(b"app")]);
    assert!(matches!(swarm.manager(0).upload(&layer[0], "other".into()).await, Err(ImageError::Invalid(_))));
    let id = swarm.push(&[b"app"]).await.unwrap();
    swarm.disks[0].files().insert(Path::new("/images").join(layer[0].hex()), "rot".into());
    *swarm.unreachable.lock() = vec![1, 2];
    assert!(matches!(swarm.download(&id, 0).await, Err(ImageError::Unavailable(_))));
    assert_eq!(swarm.manager(0).known_layers(&layer).await.unwrap(), []);
    swarm.unreachable.lock().clear();
    swarm.maintain_after(0, 0).await;
    assert!(swarm.has(0, b"app"));
    assert_eq!(swarm.manager(0).known_layers(&layer).await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn garbage_collection_keeps_shared_layers_and_unfinished_pushes() {
    let swarm = Swarm::new();
    let old = swarm.push(&[b"base", b"old"]).await.unwrap();
    swarm.push(&[b"base", b"new"]).await.unwrap();
    swarm.upload(&TestImage::new(&[b"unfinished"])).await.unwrap();
    swarm.remove(&old).await;
    let stored = || ["base", "new", "old", "unfinished"].map(|data| swarm.has(0, data.as_bytes()));
    *swarm.unreachable.lock() = vec![1, 2];
    swarm.maintain_after(2, 0).await;
    assert_eq!(stored(), [true; 4], "nothing is deleted without a quorum");
    swarm.unreachable.lock().clear();
    swarm.maintain_after(0, 0).await;
    assert_eq!(stored(), [true, true, false, true]);
    swarm.maintain_after(24, 0).await;
    assert_eq!(stored(), [true, true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn maintenance_is_idle_until_something_changes() {
    let swarm = Swarm::new();
    let (manager, id) = (swarm.manager(0), swarm.push(&[b"app"]).await.unwrap());
    let mut maintenance = std::pin::pin!(manager.maintain());
    let mut run_for = async |seconds: u64| {
        tokio::time::timeout(Duration::from_secs(seconds), &mut maintenance).await.unwrap_err();
    };
    run_for(15).await;
    *swarm.reads.lock() = 0;
    run_for(100).await;
    assert_eq!(*swarm.reads.lock(), 10, "an idle manager only compares the records");

    swarm.disks[0].files().remove(&Path::new("/images").join(digest_of(b"app").hex()));
    manager.chunk(&digest_of(b"app")).await.unwrap_err();
    run_for(30).await;
    assert!(swarm.has(0, b"app"), "a lost chunk is copied again");

    swarm.upload(&TestImage::new(&[b"unfinished"])).await.unwrap();
    run_for(24 * 3600 + 30).await;
    assert!(!swarm.has(0, b"unfinished"), "the end of a claim is noticed");

    *swarm.unreachable.lock() = vec![1, 2];
    swarm.remove(&id).await;
    run_for(30).await;
    swarm.unreachable.lock().clear();
    run_for(10).await;
    assert!(swarm.disks[0].files().is_empty(), "a removal is completed once the quorum is back");
}

#[test]
fn stored_manifest_decodes_and_wrong_sizes_are_rejected() {
    let d = digest_of(b"");
    for (size, is_valid) in [(1, true), (0, false), (CHUNK_BYTES as u64 + 1, false), (u64::MAX, false)] {
        let blob = format!(r#"{{"Digest":"{d}","Size":{size},"Chunks":["{d}"]}}"#);
        let json = format!(r#"{{"Config":"{d}","Layers":[{{"DiffID":"{d}","Compression":"gzip","Blob":{blob}}}]}}"#);
        assert_eq!(Manifest::decode(json.as_bytes()).is_ok(), is_valid, "{size}");
    }
    assert!(Manifest::decode(br#"{"Config":"sha256:../node.json","Layers":[]}"#).is_err());
}
