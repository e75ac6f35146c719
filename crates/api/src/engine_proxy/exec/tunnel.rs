//! Connects a `docker exec` client to the standard streams of a command that runs on another node.

use crate::Api;
use crate::swarm::exec::{ExecError, ExecInput, ExecTunnel};
use crate::transport::reply::{Reply, empty, full, with_permit};
use bytes::{Bytes, BytesMut};
use docker_api::stdcopy;
use futures::{SinkExt as _, StreamExt as _};
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;

/// The maximum size of one input chunk.
const INPUT_CHUNK_BYTES: usize = 32 << 10;
/// The number of output chunks buffered for a slow client before backpressure reaches the node.
const OUTPUT_BACKLOG: usize = 8;
/// How long to wait for the remaining output to reach the client.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Upgrades the client's connection and relays the command's input and output over it. `permit` counts against the
/// limit on open streams, and is held until the relay ends.
pub(crate) fn hijacked(
    api: &Api,
    client: OnUpgrade,
    tunnel: ExecTunnel,
    tty: bool,
    permit: Option<OwnedSemaphorePermit>,
) -> Reply {
    api.deps().tasks.spawn("exec tunnel", async move {
        match client.await {
            Ok(client) => relay(TokioIo::new(client), tunnel, tty).await,
            Err(e) => tracing::debug!(error = %e, "connection upgrade failed"),
        }
        drop(permit);
    });
    switching_protocols()
}

/// Returns the response that upgrades a connection.
pub(crate) fn switching_protocols() -> Reply {
    let mut reply = Response::new(full(Bytes::new()));
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    reply.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    reply.headers_mut().insert(header::UPGRADE, HeaderValue::from_static("tcp"));
    reply
}

/// Streams only the output, for a client that did not request an upgrade.
pub(super) fn output_only(api: &Api, tunnel: ExecTunnel, tty: bool, permit: Option<OwnedSemaphorePermit>) -> Reply {
    let (chunks, body) = mpsc::channel(OUTPUT_BACKLOG);
    let ExecTunnel { mut input, mut output } = tunnel;
    api.deps().tasks.spawn("exec output", async move {
        let forward = async {
            let _the_command_is_gone = input.send(ExecInput::End).await;
            while let Some(chunk) = output.next().await {
                if chunks.send(chunk.unwrap_or_else(|e| error_frame(&e, tty))).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = chunks.closed() => {}
            () = forward => {}
        }
    });
    let frames = ReceiverStream::new(body).map(|chunk| Ok(Frame::data(chunk)));
    with_permit(empty().map(|_| http_body_util::BodyExt::boxed(StreamBody::new(frames))), permit)
}

/// Copies both directions until the output ends. The end of the client's input is forwarded as a half-close.
async fn relay(client: impl AsyncRead + AsyncWrite + Send, tunnel: ExecTunnel, tty: bool) {
    let ExecTunnel { mut input, mut output } = tunnel;
    let (mut reader, mut writer) = tokio::io::split(client);
    let inputs = async {
        loop {
            let mut chunk = BytesMut::with_capacity(INPUT_CHUNK_BYTES);
            let next = match reader.read_buf(&mut chunk).await {
                Ok(0) => ExecInput::End,
                Ok(_) => ExecInput::Bytes(chunk.freeze()),
                // The client disconnected.
                Err(_) => return,
            };
            let is_end = next == ExecInput::End;
            if input.send(next).await.is_err() || is_end {
                // Keep the tunnel open until the command's output ends.
                std::future::pending::<()>().await;
            }
        }
    };
    let outputs = async {
        while let Some(chunk) = output.next().await {
            let bytes = chunk.unwrap_or_else(|e| error_frame(&e, tty));
            if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
        let _the_client_is_gone = tokio::time::timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
    };
    tokio::select! {
        biased;
        () = outputs => {}
        () = inputs => {}
    }
}

/// Formats the error that ends the output early.
fn error_frame(e: &ExecError, tty: bool) -> Bytes {
    let text = format!("{e}\r\n");
    if tty { text.into() } else { stdcopy::encode(stdcopy::Stream::SystemErr, text.as_bytes()) }
}
