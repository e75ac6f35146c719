//! Temporary files that hold an image's data between its export from the engine and its upload.

use bytes::Bytes;
use images::{Blob, BlobHasher, CHUNK_BYTES};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A temporary file that holds the chunks of several blobs, so that an image needs one file descriptor however many
/// layers it has. The file has no name, so it disappears when the process ends. Clones share it.
#[derive(Clone)]
pub(super) struct Spool {
    file: Arc<File>,
    /// The offset of the next chunk.
    end: Arc<AtomicU64>,
}

/// Writes a blob to a [`Spool`] and computes its digests.
pub(super) struct SpoolWriter {
    spool: Spool,
    hasher: BlobHasher,
    /// The offset of each written chunk.
    offsets: Vec<u64>,
    /// The incomplete last chunk.
    pending: Vec<u8>,
    size: u64,
}

/// A complete blob in a [`Spool`].
#[derive(Clone)]
pub(super) struct SpooledBlob {
    file: Arc<File>,
    /// The offset of each chunk.
    offsets: Vec<u64>,
    pub(super) blob: Blob,
}

/// Wraps a write error in a message that names the temporary directory and suggests a fix.
pub(super) fn cannot_write(error: io::Error) -> io::Error {
    let dir = std::env::temp_dir();
    io::Error::other(format!(
        "cannot write a temporary file in {}: {error}; set TMPDIR to a writable directory with enough space",
        dir.display()
    ))
}

/// Creates a temporary file without a name.
pub(super) fn temporary_file() -> io::Result<File> {
    tempfile::tempfile().map_err(cannot_write)
}

// === impl Spool ===

impl Spool {
    pub(super) fn new() -> io::Result<Spool> {
        Ok(Spool { file: Arc::new(temporary_file()?), end: Arc::default() })
    }

    /// Starts a blob. Several blobs can be written at the same time.
    pub(super) fn writer(&self) -> SpoolWriter {
        let (spool, hasher) = (self.clone(), BlobHasher::default());
        SpoolWriter { spool, hasher, offsets: Vec::new(), pending: Vec::new(), size: 0 }
    }

    /// Stores everything from `reader` as a blob.
    pub(super) fn copy_from(&self, mut reader: impl io::Read) -> io::Result<SpooledBlob> {
        let mut writer = self.writer();
        io::copy(&mut reader, &mut writer)?;
        writer.finish()
    }
}

// === impl SpoolWriter ===

impl SpoolWriter {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn finish(mut self) -> io::Result<SpooledBlob> {
        if !self.pending.is_empty() {
            self.write_chunk()?;
        }
        Ok(SpooledBlob { file: self.spool.file, offsets: self.offsets, blob: self.hasher.finish() })
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let offset = self.spool.end.fetch_add(self.pending.len() as u64, Ordering::Relaxed);
        self.spool.file.write_all_at(&self.pending, offset).map_err(cannot_write)?;
        self.offsets.push(offset);
        self.hasher.add(&self.pending);
        self.pending.clear();
        Ok(())
    }
}

impl Write for SpoolWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let length = data.len().min(CHUNK_BYTES - self.pending.len());
        self.pending.extend_from_slice(&data[..length]);
        self.size += length as u64;
        if self.pending.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// === impl SpooledBlob ===

impl SpooledBlob {
    pub(super) fn chunk_size(&self, index: usize) -> u64 {
        self.blob.size.saturating_sub(index as u64 * CHUNK_BYTES as u64).min(CHUNK_BYTES as u64)
    }

    pub(super) fn chunk(&self, index: usize) -> io::Result<Bytes> {
        let mut data = vec![0; self.chunk_size(index) as usize];
        // An empty blob has no chunks.
        self.file.read_exact_at(&mut data, self.offsets.get(index).copied().unwrap_or_default())?;
        Ok(data.into())
    }

    /// Parses the blob as JSON. It must fit in one chunk.
    pub(super) fn json<T: serde::de::DeserializeOwned>(&self) -> io::Result<T> {
        if self.blob.chunks.len() > 1 {
            let limit = CHUNK_BYTES >> 20;
            return Err(io::Error::other(format!("the image's manifest or configuration is larger than {limit} MiB")));
        }
        Ok(serde_json::from_slice(&self.chunk(0)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_blobs_share_one_file() {
        let spool = Spool::new().unwrap();
        let (mut first, mut second) = (spool.writer(), spool.writer());
        first.write_all(&vec![1; CHUNK_BYTES]).unwrap();
        second.write_all(&vec![2; CHUNK_BYTES + 1]).unwrap();
        first.write_all(&[3, 3]).unwrap();
        let (second, first) = (second.finish().unwrap(), first.finish().unwrap());
        assert!(Arc::ptr_eq(&first.file, &second.file));
        assert!(first.chunk(0).unwrap() == vec![1; CHUNK_BYTES] && second.chunk(0).unwrap() == vec![2; CHUNK_BYTES]);
        assert_eq!((first.chunk(1).unwrap().to_vec(), second.chunk(1).unwrap().to_vec()), (vec![3, 3], vec![2]));
        assert!(spool.copy_from(io::empty()).unwrap().chunk(0).unwrap().is_empty());
    }
}
