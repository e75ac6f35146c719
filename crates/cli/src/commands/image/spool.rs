//! Temporary files that hold an image's data between its export from the engine and its upload.

use bytes::Bytes;
use images::{Blob, BlobHasher, CHUNK_BYTES};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

/// Writes a temporary file and computes its digests. The file has no name, so it disappears when the process ends.
pub(super) struct SpoolWriter {
    file: File,
    hasher: BlobHasher,
    /// The incomplete last chunk.
    pending: Vec<u8>,
    size: u64,
}

/// A complete temporary file.
#[derive(Clone)]
pub(super) struct SpooledBlob {
    file: Arc<File>,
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

// === impl SpoolWriter ===

impl SpoolWriter {
    pub(super) fn new() -> io::Result<SpoolWriter> {
        Ok(SpoolWriter { file: temporary_file()?, hasher: BlobHasher::default(), pending: Vec::new(), size: 0 })
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn finish(mut self) -> io::Result<SpooledBlob> {
        if !self.pending.is_empty() {
            self.write_chunk()?;
        }
        Ok(SpooledBlob { file: Arc::new(self.file), blob: self.hasher.finish() })
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        self.file.write_all(&self.pending).map_err(cannot_write)?;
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
    /// Copies everything from `reader` to a temporary file.
    pub(super) fn copy_from(mut reader: impl io::Read) -> io::Result<SpooledBlob> {
        let mut writer = SpoolWriter::new()?;
        io::copy(&mut reader, &mut writer)?;
        writer.finish()
    }

    pub(super) fn chunk_size(&self, index: usize) -> u64 {
        self.blob.size.saturating_sub(index as u64 * CHUNK_BYTES as u64).min(CHUNK_BYTES as u64)
    }

    pub(super) fn chunk(&self, index: usize) -> io::Result<Bytes> {
        let mut data = vec![0; self.chunk_size(index) as usize];
        self.file.read_exact_at(&mut data, index as u64 * CHUNK_BYTES as u64)?;
        Ok(data.into())
    }

    /// Parses the file as JSON. It must fit in one chunk.
    pub(super) fn json<T: serde::de::DeserializeOwned>(&self) -> io::Result<T> {
        if self.blob.chunks.len() > 1 {
            let limit = CHUNK_BYTES >> 20;
            return Err(io::Error::other(format!("the image's manifest or configuration is larger than {limit} MiB")));
        }
        Ok(serde_json::from_slice(&self.chunk(0)?)?)
    }
}
