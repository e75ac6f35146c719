//! Tests how a node's download handles a lack of space and managers that restart.

use super::*;
use std::io::Write as _;
use tokio::time::Instant;

/// A connection to a manager that breaks after a number of chunks.
struct Connection {
    manager: Arc<Repository>,
    chunks_left: Mutex<usize>,
}

#[async_trait]
impl ImagePeer for Connection {
    async fn resolve(&self, image: &Digest) -> Result<Digest, ImageError> {
        self.manager.resolve(image).await
    }
    async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        let left = self.chunks_left.lock().checked_sub(1).ok_or(ImageError::Unreachable("refused".into()))?;
        *self.chunks_left.lock() = left;
        self.manager.chunk(digest).await
    }
    async fn replicate(&self, _: &Hold) -> Result<(), ImageError> {
        unreachable!("a node only downloads")
    }
    async fn release(&self, _: &Hold, _: bool) -> Result<(), ImageError> {
        unreachable!("a node only downloads")
    }
    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
        unreachable!("a node only downloads")
    }
}

fn connect(swarm: &Swarm, chunks: usize) -> Arc<dyn ImagePeer> {
    Arc::new(Connection { manager: swarm.manager(0), chunks_left: Mutex::new(chunks) })
}

/// Downloads an image to a disk with `free` bytes. Returns the result and what the engine received.
async fn load(
    mut downloader: Downloader,
    id: &Digest,
    sizes: &mut UnpackedSizes,
    free: u64,
) -> (Result<(), ImageError>, Vec<u8>) {
    let manifest = downloader.manifest(id).await.unwrap();
    let (sender, receiver) = futures::channel::mpsc::channel(100);
    let check = |bytes| async move { if bytes > free { Err(ImageError::NoSpace("full".into())) } else { Ok(()) } };
    let result = write_archive(&mut downloader, &manifest, "web:1", 0, sizes, check, sender).await;
    (result, receiver.collect::<Vec<_>>().await.concat())
}

fn compress(data: &[u8], compression: Compression) -> Vec<u8> {
    if compression == Compression::Zstd {
        return zstd::encode_all(data, 1).unwrap();
    }
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

// Promise: image-space
#[tokio::test(start_paused = true)]
async fn archive_is_completed_only_if_the_unpacked_layers_fit() {
    // One large file, and small files that take a whole block each.
    for (files, size) in [(1, 1 << 20), (256, 1)] {
        let mut tar = tar::Builder::new(Vec::new());
        for n in 0..files {
            let mut header = tar::Header::new_gnu();
            header.set_size(size as u64);
            tar.append_data(&mut header, n.to_string(), &vec![0; size][..]).unwrap();
        }
        let tar = tar.into_inner().unwrap();
        for compression in [Compression::Gzip, Compression::Zstd] {
            // A layer can consist of several compressed streams.
            let layer = [compress(&tar[..700], compression), compress(&tar[700..], compression)].concat();
            let (swarm, sizes) = (Swarm::new(), &mut UnpackedSizes::default());
            let id = swarm.push_image(&TestImage::compressed(&[&layer], compression)).await.unwrap();
            let downloader = || Downloader::new(vec![swarm.peer(0)]);
            let has_metadata = |archive: &[u8]| archive.windows(13).any(|name| name == b"manifest.json");

            let (result, archive) = load(downloader(), &id, sizes, 1 << 20).await;
            assert!(result.is_err() && !archive.is_empty() && !has_metadata(&archive), "{files} {compression:?}");
            let (result, archive) = load(downloader(), &id, sizes, 1 << 20).await;
            assert!(result.is_err() && archive.is_empty(), "the second attempt downloads nothing");
            let (result, archive) = load(downloader(), &id, sizes, 1200 << 10).await;
            assert!(result.is_ok() && has_metadata(&archive), "{files} {compression:?}");
        }
    }
}

// Promise: image-resume
#[tokio::test(start_paused = true)]
async fn download_waits_a_limited_time_for_a_manager_and_repeats_no_chunk() {
    for (outage, succeeds) in [(290, true), (310, false)] {
        let swarm = Swarm::new();
        let id = swarm.push(&[b"first", b"second"]).await.unwrap();
        // Together, they deliver the manifest, the two layers and the configuration exactly once.
        let (before, after, start) = (connect(&swarm, 2), connect(&swarm, 2), Instant::now());
        let peers = move || vec![Arc::clone(if start.elapsed().as_secs() < outage { &before } else { &after })];
        let (result, _) = load(Downloader::resuming(peers), &id, &mut UnpackedSizes::default(), u64::MAX).await;
        assert_eq!(result.is_ok(), succeeds, "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn download_does_not_wait_for_data_that_no_manager_has() {
    let (swarm, start) = (Swarm::new(), Instant::now());
    let mut downloader = Downloader::resuming(move || vec![swarm.peer(0)]);
    assert!(matches!(downloader.chunk(&digest_of(b"absent")).await, Err(ImageError::Unavailable(_))));
    assert_eq!(start.elapsed(), Duration::ZERO);
}
