//! Serves the calls that carry bulk data: forwarded TCP connections, and the archives of `docker cp`.

use super::{CallError, IDLE_TIMEOUT, MessageSender, call_error, idle, message};
use bytes::Bytes;
use engine::{Archive, Engine, ExtractOptions};
use futures::StreamExt as _;
use parking_lot::Mutex;
use rpc::proto::exec as proto;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::manager_message;
use seams::BoxStream;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The maximum size of the data in one message.
const CHUNK_BYTES: usize = 64 << 10;
/// A copy fails after this long without progress. The engine sets a shorter limit if it locks the container meanwhile.
const COPY_STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Copies data in both directions, until both have ended or the manager disconnects.
pub(super) async fn forward_connection(
    connection: BoxStream,
    from_manager: &mut Streaming<proto::ManagerMessage>,
    messages: &MessageSender,
) -> Result<(), CallError> {
    let _disconnected = messages.send(message(Body::Started(proto::Started {}))).await;
    let (mut reader, mut writer) = tokio::io::split(connection);
    let last = Mutex::new(Instant::now());
    let touch = || *last.lock() = Instant::now();
    let (input_open, input_ended) = oneshot::channel::<()>();
    let outputs = async {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = reader.read_buf(&mut chunk).await;
            let count = read.map_err(|e| call_error(502, &format!("the connection to the task failed: {e}")))?;
            touch();
            // An empty chunk tells the manager that the task has closed its sending side.
            if messages.send(message(Body::Output(chunk))).await.is_err() || count == 0 {
                break;
            }
        }
        let _sender_is_dropped = input_ended.await;
        Ok::<(), CallError>(())
    };
    let inputs = async {
        while let Ok(Some(proto::ManagerMessage { body })) = from_manager.message().await {
            touch();
            let Some(manager_message::Body::Input(bytes)) = body else {
                let _already_closed = writer.shutdown().await;
                break;
            };
            if writer.write_all(&bytes).await.is_err() {
                break;
            }
        }
        // The task may have more to send, even if it has stopped reading.
        drop(input_open);
        disconnected(from_manager).await;
    };
    let hours = IDLE_TIMEOUT.as_secs() / 3600;
    tokio::select! {
        biased;
        ended = outputs => ended,
        () = inputs => Ok(()),
        () = messages.closed() => Ok(()),
        () = idle(&last, IDLE_TIMEOUT) => Err(call_error(408, &format!("the connection was closed after {hours} h of inactivity"))),
    }
}

/// Describes, reads or extracts into a path of a container.
pub(super) async fn copy_files(
    engine: &dyn Engine,
    container: &str,
    request: proto::Archive,
    from_manager: &mut Streaming<proto::ManagerMessage>,
    messages: &MessageSender,
) -> Result<(), CallError> {
    let last = Mutex::new(Instant::now());
    let touch = || *last.lock() = Instant::now();
    let path = request.path.as_str();
    let copy = async {
        if let Some(proto::Extract { keeps_file_types, uses_container_user }) = request.extract {
            // Respond now, because the relay has a timeout for the first response.
            let _disconnected = messages.send(message(Body::PathStat(String::new()))).await;
            let options = ExtractOptions { keeps_file_types, uses_container_user };
            let (chunks, content) = mpsc::channel(1);
            // The engine takes the end of `content` for the end of the archive, so the sender outlives a disconnect.
            let mut chunks = Some(chunks);
            tokio::select! {
                biased;
                extracted = engine.extract_archive(container, path, options, ReceiverStream::new(content).boxed()) => extracted?,
                () = receive_archive(from_manager, &mut chunks, &last) => return Err(manager_is_gone()),
            }
        } else if request.is_stat_only {
            let stat = engine.stat_path(container, path).await?;
            let _disconnected = messages.send(message(Body::PathStat(stat))).await;
        } else {
            let Archive { stat, mut content, stall_timeout } = engine.read_archive(container, path).await?;
            let _disconnected = messages.send(message(Body::PathStat(stat))).await;
            let send = async {
                while let Some(data) = content.next().await {
                    let mut data = data?;
                    while !data.is_empty() {
                        let chunk = data.split_to(data.len().min(CHUNK_BYTES));
                        let sent = timeout(stall_timeout, messages.send(message(Body::Output(chunk.into())))).await;
                        let _disconnected = sent.map_err(|_| Archive::stalled(stall_timeout))?;
                        touch();
                    }
                }
                Ok::<(), CallError>(())
            };
            tokio::select! {
                biased;
                () = disconnected(from_manager) => return Err(manager_is_gone()),
                sent = send => sent?,
            }
        }
        Ok::<(), CallError>(())
    };
    let minutes = COPY_STALL_TIMEOUT.as_secs() / 60;
    tokio::select! {
        biased;
        () = messages.closed() => Ok(()),
        copied = copy => copied,
        () = idle(&last, COPY_STALL_TIMEOUT) => Err(call_error(408, &format!("the copy was canceled after {minutes} minutes without progress; run it again"))),
    }
}

/// Passes the manager's input to `chunks`, and drops that sender at the end of the input. Returns when the manager
/// disconnects.
async fn receive_archive(
    from_manager: &mut Streaming<proto::ManagerMessage>,
    chunks: &mut Option<mpsc::Sender<Bytes>>,
    last: &Mutex<Instant>,
) {
    while let Ok(Some(proto::ManagerMessage { body })) = from_manager.message().await {
        *last.lock() = Instant::now();
        if let Some(manager_message::Body::InputEnd(_)) = body {
            *chunks = None;
        } else if let (Some(manager_message::Body::Input(bytes)), Some(chunks)) = (body, chunks.as_ref()) {
            // If the engine has stopped reading, its response has the reason.
            let _ = chunks.send(bytes.into()).await;
        }
    }
}

fn manager_is_gone() -> CallError {
    call_error(503, "the copy is incomplete, because the node lost its connection to the manager; run it again")
}

/// Resolves when the manager disconnects.
async fn disconnected(from_manager: &mut Streaming<proto::ManagerMessage>) {
    while let Ok(Some(_)) = from_manager.message().await {}
}
