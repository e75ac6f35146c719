//! Measures how much disk space a layer takes once an engine has unpacked it.
//!
//! A manifest has only the compressed size, which can be a thousand times smaller. The node therefore decompresses each
//! layer while it passes it on to the engine, and counts the result without storing it.

use crate::manifest::{Compression, Layer};
use model::Digest;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of layers whose size is remembered.
const MAX_LAYERS: usize = 4096;
/// The size of a tar block.
const TAR_BLOCK_BYTES: usize = 512;
/// The usual size of a file system's blocks.
const DISK_BLOCK_BYTES: u64 = 4096;
/// The amount of compressed data that is processed without letting other tasks run.
const STEP_BYTES: usize = 16 << 10;

/// Lower bounds for the unpacked sizes of layers. With them, a repeated attempt to load an image that does not fit
/// fails without a download.
#[derive(Clone, Default)]
pub struct UnpackedSizes(BTreeMap<Digest, u64>);

/// Measures one layer.
pub(crate) struct Meter {
    /// `None` if the data cannot be decompressed. The engine then reports the error.
    decoder: Option<Box<dyn Write + Send>>,
    bytes: Arc<AtomicU64>,
}

/// Counts the bytes of a tar archive, plus the unused part of each file's last block on the disk. The headers stand in
/// for the inodes.
struct TarCounter {
    bytes: Arc<AtomicU64>,
    /// The part of the next header that has been received.
    header: Vec<u8>,
    /// The number of bytes before the next header.
    to_skip: u64,
}

// === impl UnpackedSizes ===

impl UnpackedSizes {
    /// Adds the measurements of a load that has ended. Forgets all layers if there are too many.
    pub fn merge(&mut self, other: UnpackedSizes) {
        for (layer, bytes) in other.0 {
            let known = self.0.entry(layer).or_default();
            *known = bytes.max(*known);
        }
        if self.0.len() > MAX_LAYERS {
            self.0.clear();
        }
    }

    /// Notes that a layer takes at least `bytes`.
    pub(crate) fn raise(&mut self, layer: &Layer, bytes: u64) {
        let known = self.0.entry(layer.blob.digest.clone()).or_default();
        *known = bytes.max(*known);
    }

    /// Returns the space that these layers take at least.
    pub(crate) fn total(&self, layers: &[Layer]) -> u64 {
        let size = |layer: &Layer| self.0.get(&layer.blob.digest).copied().unwrap_or_default().max(layer.blob.size);
        layers.iter().map(size).fold(0, u64::saturating_add)
    }
}

// === impl Meter ===

impl Meter {
    pub(crate) fn new(compression: Compression) -> Meter {
        let bytes = Arc::new(AtomicU64::new(0));
        let counter = TarCounter { bytes: Arc::clone(&bytes), header: Vec::new(), to_skip: 0 };
        let decoder: Option<Box<dyn Write + Send>> = match compression {
            Compression::Gzip => Some(Box::new(flate2::write::MultiGzDecoder::new(counter))),
            Compression::Zstd => zstd::stream::write::Decoder::new(counter).ok().map(|zstd| Box::new(zstd) as _),
        };
        Meter { decoder, bytes }
    }

    /// Adds the next part of the compressed layer, and returns the unpacked size so far.
    pub(crate) async fn add(&mut self, data: &[u8]) -> u64 {
        for step in data.chunks(STEP_BYTES) {
            let Some(decoder) = &mut self.decoder else { break };
            if decoder.write_all(step).and_then(|()| decoder.flush()).is_err() {
                self.decoder = None;
            }
            tokio::task::yield_now().await;
        }
        self.bytes.load(Ordering::Relaxed)
    }
}

// === impl TarCounter ===

impl Write for TarCounter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.to_skip > 0 {
            let length = self.to_skip.min(data.len() as u64);
            self.to_skip -= length;
            self.bytes.fetch_add(length, Ordering::Relaxed);
            return Ok(length as usize);
        }
        let (length, mut unused) = (data.len().min(TAR_BLOCK_BYTES - self.header.len()), 0);
        self.header.extend_from_slice(&data[..length]);
        if self.header.len() == TAR_BLOCK_BYTES {
            let header = tar::Header::from_byte_slice(&self.header);
            // Anything that is not a header, such as the zeros at the end, counts with its own size.
            let size = header.entry_size().unwrap_or(0);
            self.to_skip = size.checked_next_multiple_of(TAR_BLOCK_BYTES as u64).unwrap_or(0);
            if header.entry_type().is_dir() {
                unused = DISK_BLOCK_BYTES;
            } else if header.entry_type().is_file() {
                unused = (DISK_BLOCK_BYTES - self.to_skip % DISK_BLOCK_BYTES) % DISK_BLOCK_BYTES;
            }
            self.header.clear();
        }
        self.bytes.fetch_add(length as u64 + unused, Ordering::Relaxed);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
