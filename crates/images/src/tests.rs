//! Tests uploads, replication, garbage collection and downloads with three in-memory managers, in virtual time.

use crate::*;
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use model::{Image, Timestamp};
use parking_lot::Mutex;
use seams::MemoryDisk;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, ProposeError, ReadError, Snapshot, Store, StoreClient, Transaction};

fn node(n: usize) -> model::NodeId {
    format!("{n:025}").parse().unwrap()
}

struct Swarm {
    store: Store,
    disks: [Arc<MemoryDisk>; 3],
    managers: Mutex<Vec<Arc<Repository>>>,
    unreachable: Mutex<Vec<usize>>,
    /// The number of snapshots taken.
    reads: Mutex<usize>,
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
    async fn replicate(&self, _: &Digest) -> Result<(), ImageError> {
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
        if self.unreachable.lock().len() < 2 { Ok(self.local()) } else { Err(ReadError::NotManager) }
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
        let (disks, managers, unreachable, reads) = Default::default();
        let swarm = Arc::new(Swarm { store: Store::new(), disks, managers, unreachable, reads });
        for own in 0..3 {
            let shared = Arc::clone(&swarm);
            let peers = Box::new(move || (0..3).map(|n| (node(n), shared.peer(n))).collect());
            let manager = Repository::new(swarm.disks[own].clone(), "/images".into(), swarm.clone(), node(own), peers);
            swarm.managers.lock().push(Arc::new(manager));
        }
        swarm
    }

    fn manager(&self, n: usize) -> Arc<Repository> {
        Arc::clone(&self.managers.lock()[n])
    }

    fn peer(&self, n: usize) -> Arc<dyn ImagePeer> {
        if self.unreachable.lock().contains(&n) { Arc::new(BrokenPeer) } else { self.manager(n) }
    }

    async fn upload(&self, data: &[u8]) -> Digest {
        self.manager(0).upload(&digest_of(data), Bytes::copy_from_slice(data)).await.unwrap();
        digest_of(data)
    }

    async fn push(&self, contents: &[&[u8]]) -> Result<Digest, ImageError> {
        let mut layers = Vec::new();
        for content in contents {
            let mut hasher = BlobHasher::default();
            for chunk in content.chunks(CHUNK_BYTES) {
                hasher.add(chunk);
                self.upload(chunk).await;
            }
            layers.push(Layer { diff_id: digest_of(content), compression: Compression::Gzip, blob: hasher.finish() });
        }
        let diff_ids: Vec<_> = layers.iter().map(|layer| &layer.diff_id).collect();
        let config = serde_json::json!({ "os": "linux", "architecture": "amd64", "rootfs": { "diff_ids": diff_ids } });
        let id = self.upload(config.to_string().as_bytes()).await;
        let manifest = self.upload(&Manifest { config: id.clone(), layers }.encode()?).await;
        self.manager(0).finish_upload(&manifest).await?;
        let (meta, tags, platform, size, pushed_at) = Default::default();
        let image = Image { id: id.clone(), meta, tags, manifest, platform, size, pushed_at };
        self.propose(Transaction::new(Timestamp(0)).create(image).clone()).await.unwrap();
        Ok(id)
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
        write_archive(&mut downloader, &manifest, "web:1", omitted, sender).await?;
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
    swarm.upload(b"unfinished").await;
    swarm.propose(Transaction::new(Timestamp(0)).remove(&old, 1).clone()).await.unwrap();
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

    swarm.upload(b"unfinished").await;
    run_for(24 * 3600 + 30).await;
    assert!(!swarm.has(0, b"unfinished"), "the end of a lease is noticed");

    *swarm.unreachable.lock() = vec![1, 2];
    swarm.propose(Transaction::new(Timestamp(0)).remove(&id, 1).clone()).await.unwrap();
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
