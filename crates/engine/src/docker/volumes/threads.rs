//! Runs blocking work on a volume's files in a thread, and connects that thread to an async stream.
//!
//! A [`VolumeWork`] holds the caller's lock guard and progress counter. Each thread keeps a clone, so the lock stays
//! held until the thread ends, even if the caller is canceled.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

use crate::VolumeWork;
use bytes::{Buf as _, Bytes, BytesMut};
use model::VolumeFailure;
use seams::BoxStream;
use std::io::{self, Read, Write};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter};
use tokio::sync::mpsc;
use volume_sync::{Progress, SyncError};

/// The maximum size of a chunk that passes between the thread and the stream.
const CHUNK_BYTES: usize = 256 << 10;
/// The number of chunks buffered in each direction.
const BUFFERED_CHUNKS: usize = 16;
/// The interval at which the thread's progress is published.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a failed transfer may take to deliver its error to the peer.
const ERROR_DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the backup tool restic may keep running after its future is dropped. The process is interrupted
/// immediately, and killed after 5 seconds. This value adds a margin of one second.
const RESTIC_STOP_TIME: Duration = Duration::from_secs(6);

/// A blocking reader through which the thread receives data from the stream.
pub(super) struct ThreadReader {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
}

/// A blocking writer through which the thread sends data to the stream.
pub(super) struct ThreadWriter(mpsc::Sender<Vec<u8>>);

struct CancelOnDrop(Progress);

/// A guard that, when dropped, keeps its [`VolumeWork`] alive for another [`RESTIC_STOP_TIME`]. It does nothing if it
/// holds `None`.
struct HoldOnDrop(Option<VolumeWork>);

pub(super) fn sync_failure(error: &SyncError) -> VolumeFailure {
    VolumeFailure { retryable: error.is_retryable(), ..VolumeFailure::permanent(error.to_string()) }
}

/// Runs `job` in a thread. Dropping the future cancels the job's [`Progress`], and `work` is held until the job
/// returns.
pub(super) async fn blocking<T: Send + 'static>(
    work: &VolumeWork,
    job: impl FnOnce(&Progress) -> Result<T, VolumeFailure> + Send + 'static,
) -> Result<T, VolumeFailure> {
    let progress = CancelOnDrop(Progress::new());
    let (thread_progress, thread_work) = (progress.0.clone(), work.clone());
    let mut thread = seams::spawn_blocking(move || {
        let result = job(&thread_progress);
        drop(thread_work);
        result
    });
    loop {
        let ended = tokio::time::timeout(PROGRESS_INTERVAL, &mut thread).await;
        // A job that reports no bytes must not reset the progress of an earlier step to zero.
        if progress.0.bytes() > 0 {
            work.set_done_bytes(progress.0.bytes());
        }
        if let Ok(result) = ended {
            return result.map_err(|e| {
                VolumeFailure::permanent(if e.is_cancelled() {
                    "cannot access the volume: the node's daemon is stopping".to_owned()
                } else {
                    format!("internal error in volume I/O: background {e}")
                })
            })?;
        }
    }
}

/// Like [`blocking`], for a job that communicates over `stream`. Dropping the future also ends the job's reads and
/// writes.
pub(super) async fn transfer(
    stream: &mut BoxStream,
    work: &VolumeWork,
    job: impl FnOnce(ThreadReader, ThreadWriter, &Progress) -> Result<u64, VolumeFailure> + Send + 'static,
) -> Result<u64, VolumeFailure> {
    let (to_thread, chunks) = mpsc::channel(BUFFERED_CHUNKS);
    let (to_stream, from_thread) = mpsc::channel(BUFFERED_CHUNKS);
    let (reader, writer) = (ThreadReader { chunks, current: Bytes::new() }, ThreadWriter(to_stream));
    let (read_half, write_half) = tokio::io::split(stream);
    let mut incoming = std::pin::pin!(forward_incoming(read_half, to_thread));
    let mut outgoing = std::pin::pin!(forward_outgoing(from_thread, write_half));
    let mut job = std::pin::pin!(blocking(work, move |progress| job(reader, writer, progress)));
    let (mut is_reading, mut written) = (true, None);
    let result = loop {
        tokio::select! {
            biased;
            result = &mut job => break result,
            ended = &mut outgoing, if written.is_none() => written = Some(ended),
            () = &mut incoming, if is_reading => is_reading = false,
        }
    };
    // The job's last message may still be buffered.
    let written = match written {
        Some(written) => written,
        None if result.is_ok() => outgoing.await,
        None => tokio::time::timeout(ERROR_DELIVERY_TIMEOUT, outgoing).await.unwrap_or(Ok(())),
    };
    let bytes = result?;
    written.map_err(|error| VolumeFailure::transient(format!("volume transfer between nodes failed: {error}")))?;
    Ok(bytes)
}

/// Runs a restic call that writes to a volume. If the call fails or is dropped, restic may still be writing, so `work`
/// is held until restic has been killed.
pub(super) async fn restic_writing(
    work: &VolumeWork,
    call: impl Future<Output = Result<(), VolumeFailure>>,
) -> Result<(), VolumeFailure> {
    let mut hold = HoldOnDrop(Some(work.clone()));
    call.await?;
    hold.0 = None;
    Ok(())
}

/// Passes data to the thread until the stream ends or the thread stops reading.
async fn forward_incoming(mut stream: impl AsyncRead + Unpin, to_thread: mpsc::Sender<io::Result<Bytes>>) {
    let mut buffer = BytesMut::new();
    loop {
        if buffer.capacity() < CHUNK_BYTES / 4 {
            buffer = BytesMut::with_capacity(CHUNK_BYTES);
        }
        let chunk = match stream.read_buf(&mut buffer).await {
            Ok(0) => return,
            read => read.map(|_| buffer.split().freeze()),
        };
        let has_failed = chunk.is_err();
        if to_thread.send(chunk).await.is_err() || has_failed {
            return;
        }
    }
}

/// Passes the thread's data to the stream, combining small writes while more are queued.
async fn forward_outgoing(mut from_thread: mpsc::Receiver<Vec<u8>>, stream: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut stream = BufWriter::with_capacity(CHUNK_BYTES, stream);
    while let Some(chunk) = from_thread.recv().await {
        stream.write_all(&chunk).await?;
        if from_thread.is_empty() {
            stream.flush().await?;
        }
    }
    stream.flush().await
}

// === impl ThreadReader ===

impl Read for ThreadReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.current = chunk?;
        }
        let count = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

// === impl ThreadWriter ===

impl Write for ThreadWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let count = data.len().min(CHUNK_BYTES);
        self.0.blocking_send(data[..count].to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        // The stream is flushed whenever the queue is empty.
        Ok(())
    }
}

// === impl CancelOnDrop ===

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

// === impl HoldOnDrop ===

impl Drop for HoldOnDrop {
    fn drop(&mut self) {
        if let (Some(work), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move {
                tokio::time::sleep(RESTIC_STOP_TIME).await;
                drop(work);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::{Mutex, oneshot};

    #[tokio::test]
    async fn canceled_transfer_holds_the_guard_until_its_thread_ends() {
        let lock = Arc::new(Mutex::new(()));
        let work = VolumeWork::new(Arc::default(), Arc::clone(&lock).lock_owned().await);
        let (ours, _silent_peer) = tokio::io::duplex(64);
        let mut stream: BoxStream = Box::new(ours);
        let ((started, has_started), (release, is_released)) = (oneshot::channel(), oneshot::channel());
        let job = transfer(&mut stream, &work, move |mut reader, _writer, _| {
            started.send(()).unwrap();
            assert_eq!(reader.read(&mut [0]).unwrap(), 0);
            is_released.blocking_recv().unwrap();
            Ok(0)
        });
        tokio::select! {
            biased;
            result = job => panic!("the transfer ended early: {result:?}"),
            _ = has_started => {}
        }
        drop(work);
        assert!(lock.try_lock().is_err());
        release.send(()).unwrap();
        drop(tokio::time::timeout(Duration::from_secs(30), lock.lock()).await.expect("the thread ends"));
    }
}
