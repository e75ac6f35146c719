//! Reads the output of a command from the engine, at the pace of a client.
//!
//! Two seconds after a process has exited, the engine discards the output that it has not yet read from the process,
//! and reports success (moby container/stream/streams.go, `Config.Wait`). A slow client would lose the end of a dump.
//! Backpressure therefore applies only while the process is known to run.

use crate::EXEC_CHUNK_BYTES;
use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream, StreamExt as _};
use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// The delay and the timeout of each check of the process. The engine may not respond during its two seconds.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// The number of chunks that are read ahead after a check has not found the process running.
const READ_AHEAD_CHUNKS: usize = 64;
/// The limit on the chunks that wait for the client.
const QUEUED_CHUNKS_MAX: usize = 256;

/// Streams the output on an upgraded connection to the engine.
pub fn chunks(connection: impl AsyncRead + Send + Unpin + 'static) -> BoxStream<'static, io::Result<Bytes>> {
    stream::try_unfold(connection, |mut connection| async move {
        let mut chunk = BytesMut::with_capacity(EXEC_CHUNK_BYTES);
        let count = connection.read_buf(&mut chunk).await?;
        Ok((count > 0).then(|| (chunk.freeze(), connection)))
    })
    .boxed()
}

/// Sends each chunk to `client`, until the output ends. `is_running` is called only while the client lags behind.
///
/// # Errors
/// Fails if the output breaks off, or if the client is gone.
pub async fn forward<T, F: Future<Output = bool>>(
    mut output: BoxStream<'static, io::Result<Bytes>>,
    client: &mpsc::Sender<T>,
    wrap: impl Fn(Bytes) -> T,
    is_running: impl Fn() -> F,
) -> io::Result<()> {
    let check = || async {
        sleep(CHECK_INTERVAL).await;
        timeout(CHECK_INTERVAL, is_running()).await.unwrap_or(false)
    };
    let (mut queue, mut credit, mut checking) = (VecDeque::new(), 0_usize, pin!(check()));
    let result = loop {
        tokio::select! {
            biased;
            room = client.reserve(), if !queue.is_empty() => {
                let room = room.map_err(|_| io::ErrorKind::BrokenPipe)?;
                room.send(wrap(queue.pop_front().unwrap_or_default()));
            }
            next = output.next(), if queue.is_empty() || credit > 0 && queue.len() < QUEUED_CHUNKS_MAX => match next {
                Some(Ok(chunk)) => {
                    credit = credit.saturating_sub(1);
                    queue.push_back(chunk);
                }
                // A Unix socket reports a reset after all of its data if the command has not read all of its input.
                Some(Err(error)) if error.kind() != io::ErrorKind::ConnectionReset => break Err(error),
                _ => break Ok(()),
            },
            runs = &mut checking, if !queue.is_empty() => {
                credit = if runs { 0 } else { READ_AHEAD_CHUNKS };
                checking.set(check());
            }
        }
    };
    for chunk in queue {
        client.send(wrap(chunk)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test(start_paused = true)]
    async fn paused_client_holds_back_only_a_running_process() {
        for (runs, total, read_early) in [(true, 50, 2), (false, 50, 50), (false, 999, QUEUED_CHUNKS_MAX + 1)] {
            let read = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&read);
            let output = stream::iter(0..total).map(move |_| {
                counter.fetch_add(1, Ordering::SeqCst);
                Ok(Bytes::new())
            });
            let (client, mut received) = mpsc::channel(1);
            let receive = async {
                sleep(Duration::from_millis(1900)).await;
                assert_eq!(read.load(Ordering::SeqCst), read_early);
                for _ in 0..total {
                    received.recv().await.unwrap();
                }
            };
            tokio::join!(forward(output.boxed(), &client, drop, || std::future::ready(runs)), receive).0.unwrap();
        }
    }
}
