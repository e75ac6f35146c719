//! Connects a client to the standard streams of a command, and tells it if they break.

use super::sessions::incomplete;
use crate::Api;
use crate::swarm::exec::{ExecError, ExecInput, ExecTunnel};
use crate::transport::reply::{Reply, confirmed, full, with_permit};
use crate::transport::request::Request;
use bytes::{Bytes, BytesMut};
use docker_api::stdcopy::{self, CONFIRM_END_HEADER, Decoder, Stream};
use futures::stream::BoxStream;
use futures::{SinkExt as _, StreamExt as _};
use http::{HeaderValue, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The maximum size of one input chunk.
const INPUT_CHUNK_BYTES: usize = 32 << 10;
/// The number of output chunks buffered for a slow client before backpressure reaches the node.
const OUTPUT_BACKLOG: usize = 8;
/// How long to wait for the remaining output to reach the client.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping daemon tries to tell the client.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// The client's side of a command's streams.
pub(crate) struct Relay {
    api: Api,
    /// The exec ID, which a one-off command lacks.
    id: Option<String>,
    encoder: Encoder,
    /// Counts against the limit on open streams.
    permit: Option<OwnedSemaphorePermit>,
}

/// Converts the engine's output to the form that the client has asked for.
struct Encoder {
    tty: bool,
    /// Whether the client sent [`CONFIRM_END_HEADER`].
    confirms_end: bool,
    /// Holds back an incomplete frame, in which the client would take an error for output.
    frames: Decoder,
}

/// A part of the response.
enum Part {
    Output(Bytes),
    End(Bytes),
    Error(Bytes),
}

/// Returns the response that upgrades a connection.
pub(crate) fn switching_protocols() -> Reply {
    let mut reply = Response::new(full(Bytes::new()));
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    reply.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    reply.headers_mut().insert(header::UPGRADE, HeaderValue::from_static("tcp"));
    reply
}

// === impl Relay ===

impl Relay {
    /// Takes the request's stream permit, and holds it until the relay ends.
    pub(crate) fn new(api: &Api, request: &mut Request, id: Option<String>, tty: bool) -> Relay {
        let encoder =
            Encoder { tty, confirms_end: request.headers.contains_key(CONFIRM_END_HEADER), frames: Decoder::new() };
        Relay { api: api.clone(), id, encoder, permit: request.stream_permit.take() }
    }

    /// Relays the command's input and output over the connection that `reply` upgrades.
    pub(crate) fn hijacked(self, client: OnUpgrade, tunnel: ExecTunnel, mut reply: Reply) -> Reply {
        if self.encoder.confirms_end {
            reply.headers_mut().insert(CONFIRM_END_HEADER, HeaderValue::from_static("1"));
        }
        let tasks = self.api.deps().tasks.clone();
        tasks.clone().spawn_graceful("exec tunnel", async move {
            let relay = async {
                match client.await {
                    Ok(client) => self.copy(TokioIo::new(client), tunnel).await,
                    Err(e) => tracing::debug!(error = %e, "connection upgrade failed"),
                }
            };
            let stopped = async {
                tasks.stopped().await;
                tokio::time::sleep(STOP_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                () = relay => {}
                () = stopped => {}
            }
        });
        reply
    }

    /// Streams only the output, for a client that did not request an upgrade.
    pub(super) fn output_only(mut self, tunnel: ExecTunnel) -> Reply {
        let (chunks, body) = mpsc::channel(OUTPUT_BACKLOG);
        let ((reply, completion), permit) = (confirmed(body), self.permit.take());
        let ExecTunnel { mut input, mut output } = tunnel;
        self.encoder.confirms_end = false;
        self.api.deps().tasks.clone().spawn("exec output", async move {
            let forward = async {
                let _the_command_is_gone = input.send(ExecInput::End).await;
                loop {
                    match self.next(&mut output).await {
                        Part::Output(bytes) => drop(chunks.send(bytes).await),
                        Part::Error(bytes) => return drop(chunks.send(bytes).await),
                        Part::End(_) => return completion.confirm(),
                    }
                }
            };
            tokio::select! {
                biased;
                () = chunks.closed() => {}
                () = forward => {}
            }
        });
        with_permit(reply, permit)
    }

    async fn next(&mut self, output: &mut BoxStream<'static, Result<Bytes, ExecError>>) -> Part {
        let reason = tokio::select! {
            biased;
            () = self.api.deps().tasks.stopped() => "the daemon is stopping".to_owned(),
            next = output.next() => match next {
                Some(Ok(chunk)) => return Part::Output(self.encoder.output(chunk)),
                Some(Err(error)) => error.message,
                None if self.encoder.frames.pending() > 0 => "the container engine closed the stream early".to_owned(),
                None => return Part::End(self.encoder.end()),
            },
        };
        let error = self.encoder.error(&incomplete(&reason));
        if let Some(id) = &self.id {
            self.api.shared.exec_sessions.record(id, Some(reason));
        }
        Part::Error(error)
    }

    /// Copies both directions until the output ends. The end of the client's input is forwarded as a half-close.
    async fn copy(mut self, client: impl AsyncRead + AsyncWrite + Send, tunnel: ExecTunnel) {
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
            let mut has_more = true;
            while has_more {
                let part = self.next(&mut output).await;
                has_more = matches!(part, Part::Output(_));
                let (Part::Output(bytes) | Part::End(bytes) | Part::Error(bytes)) = part;
                if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
                    return;
                }
            }
            let _the_client_is_gone = tokio::time::timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
        };
        tokio::select! {
            biased;
            () = outputs => {}
            () = inputs => return,
        }
        drop((input, output));
        // Closing a socket with unread input resets it, and the client would take that for a broken stream.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
    }
}

// === impl Encoder ===

impl Encoder {
    fn output(&mut self, chunk: Bytes) -> Bytes {
        if self.tty {
            return if self.confirms_end { stdcopy::encode(Stream::Stdout, &chunk) } else { chunk };
        }
        self.frames.feed(&chunk);
        self.frames.take_whole_frames()
    }

    fn end(&self) -> Bytes {
        if self.confirms_end { Bytes::from_static(stdcopy::END) } else { Bytes::new() }
    }

    fn error(&self, message: &str) -> Bytes {
        let text = format!("{message}\r\n");
        if self.tty && !self.confirms_end { text.into() } else { stdcopy::encode(Stream::SystemErr, text.as_bytes()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_a_frame_of_its_own_wherever_the_output_breaks() {
        let output = Bytes::from(stdcopy::encode(Stream::Stdout, b"row\n").repeat(2));
        for (tty, confirms_end) in [(false, false), (true, true)] {
            for length in 0..output.len() {
                let (mut encoder, mut client) = (Encoder { tty, confirms_end, frames: Decoder::new() }, Decoder::new());
                client.feed(&encoder.output(output.slice(..length)));
                client.feed(&encoder.error("lost"));
                let last = std::iter::from_fn(|| client.next_frame().unwrap()).last().unwrap();
                assert_eq!((last.stream, &last.data[..]), (Stream::SystemErr, &b"lost\r\n"[..]));
            }
        }
    }
}
