//! Single requests over connections of their own, for what bollard does not do: it takes a terminal's output for frames when
//! it happens to look like one and the engine's own errors for output, leaves out what it does not know of a description, and knows
//! no plugins.

use super::{DockerEngine, Endpoint};
use crate::EngineError;
use bytes::Bytes;
use futures::future::{Either, select};
use futures::stream::{self, StreamExt as _};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use seams::BoxStream;
use std::fmt::Display;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

/// What the engine answered.
pub(super) enum RawResponse {
    /// A whole answer.
    Complete(StatusCode, Bytes),
    /// The connection is now a tunnel; these bytes have come through it already.
    Upgraded(BoxStream, Bytes),
}

// === impl DockerEngine ===

impl DockerEngine {
    /// Sends one request (path without a version) and reads the answer, of at most `bytes_max` bytes. With `upgrade` it asks
    /// for a tunnel.
    pub(super) async fn raw_request(
        &self,
        call: &'static str,
        after: Duration,
        request: http::request::Builder,
        body: Vec<u8>,
        max_bytes: usize,
    ) -> Result<RawResponse, EngineError> {
        let exchange = async {
            let stream = self.dial().await.map_err(|e| self.unreachable(e.to_string()))?;
            exchange(stream, build_request(call, request, body)?, max_bytes).await.map_err(|e| self.unreachable(e))
        };
        match tokio::time::timeout(after, exchange).await {
            Ok(Ok(RawResponse::Complete(StatusCode::BAD_REQUEST, body))) => {
                // Another engine than before, perhaps: then nothing is answered, and the next try is in its version.
                let error = self.status_error(400, message(&body));
                if error.is_unavailable() {
                    Err(error)
                } else {
                    Ok(RawResponse::Complete(StatusCode::BAD_REQUEST, body))
                }
            }
            Ok(result) => result,
            Err(_) => Err(EngineError::Timeout { call, after }),
        }
    }

    /// Sends one request and follows what the engine says of its progress, line by line, to the end. Given up when nothing
    /// comes for `stall`, or after `total`.
    pub(super) async fn raw_progress(
        &self,
        call: &'static str,
        stall: Duration,
        total: Duration,
        request: http::request::Builder,
        body: Vec<u8>,
    ) -> Result<(), EngineError> {
        let request = build_request(call, request, body)?;
        let dialed = tokio::time::timeout(stall, self.dial()).await;
        let stream = dialed.map_err(|_| EngineError::Timeout { call, after: stall })?;
        let stream = stream.map_err(|e| self.unreachable(e.to_string()))?;
        match tokio::time::timeout(total, read_progress(stream, request, stall)).await {
            Ok(ProgressOutcome::Done) => Ok(()),
            Ok(ProgressOutcome::Failed(EngineError::Rejected(reason))) => Err(self.status_error(400, reason)),
            Ok(ProgressOutcome::Failed(error)) => Err(error),
            Ok(ProgressOutcome::Disconnected(reason)) => Err(self.unreachable(reason)),
            Ok(ProgressOutcome::Stalled) => Err(EngineError::Timeout { call, after: stall }),
            Err(_) => Err(EngineError::Timeout { call, after: total }),
        }
    }

    async fn dial(&self) -> io::Result<BoxStream> {
        self.endpoint.dial().await
    }
}

// === impl Endpoint ===

impl Endpoint {
    #[allow(clippy::disallowed_methods)] // this crate is the seam to the engine; bollard dials likewise
    async fn dial(&self) -> io::Result<BoxStream> {
        Ok(match self {
            Endpoint::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
            Endpoint::Tcp(url) => {
                Box::new(tokio::net::TcpStream::connect(url.strip_prefix("tcp://").unwrap_or(url)).await?)
            }
        })
    }

    /// Sends one request and gives the answer's body as it comes. The engine may take its time before it begins to answer.
    pub(super) async fn stream_response(&self, request: http::request::Builder) -> Result<BodyStream, EngineError> {
        let lost =
            |reason: &dyn Display| EngineError::Unreachable { endpoint: self.to_string(), reason: reason.to_string() };
        let stream = self.dial().await.map_err(|e| lost(&e))?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|e| lost(&e))?;
        let request = build_request("follow what it says", request, Vec::new())?;
        let driver: ConnectionDriver = Box::pin(async move {
            if let Err(error) = connection.await {
                tracing::debug!("a connection to the engine ended: {error}");
            }
        });
        let (response, driver) = match select(pin!(sender.send_request(request)), driver).await {
            Either::Left((response, driver)) => (response, Some(driver)),
            Either::Right(((), response)) => (response.await, None),
        };
        let response = response.map_err(|e| lost(&e))?;
        let status = response.status();
        let reader = BodyReader { body: response.into_body(), driver, _sender: sender };
        let endpoint = self.clone();
        let mut chunks = stream::unfold(Some(reader), move |reader| {
            let endpoint = endpoint.clone();
            async move {
                let mut reader = reader?;
                match reader.next().await? {
                    Ok(chunk) => Some((Ok(chunk), Some(reader))),
                    Err(reason) => {
                        Some((Err(EngineError::Unreachable { endpoint: endpoint.to_string(), reason }), None))
                    }
                }
            }
        })
        .boxed();
        if status.is_success() {
            return Ok(chunks);
        }
        let mut error_body = Vec::new();
        while let Some(chunk) = chunks.next().await
            && error_body.len() < MAX_LINE_BYTES
        {
            error_body.extend_from_slice(&chunk?);
        }
        Err(response_error(status, &error_body))
    }
}

/// The body of an answer, piece by piece.
pub(super) type BodyStream = stream::BoxStream<'static, Result<Bytes, EngineError>>;

/// What moves a connection on; over when the connection is.
type ConnectionDriver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An answer that is being read. The connection has no task of its own, so that it ends with whoever reads.
struct BodyReader {
    body: Incoming,
    driver: Option<ConnectionDriver>,
    _sender: http1::SendRequest<Full<Bytes>>,
}

// === impl BodyReader ===

impl BodyReader {
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        loop {
            let frame = match self.driver.take() {
                Some(driver) => match select(self.body.frame(), driver).await {
                    Either::Left((frame, driver)) => {
                        self.driver = Some(driver);
                        frame
                    }
                    Either::Right(((), frame)) => frame.await,
                },
                None => self.body.frame().await,
            };
            match frame?.map(hyper::body::Frame::into_data) {
                Ok(Ok(data)) if !data.is_empty() => return Some(Ok(data)),
                Ok(_) => {}
                Err(e) => return Some(Err(super::root_cause(&e))),
            }
        }
    }
}

fn build_request(
    call: &'static str,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<Request<Full<Bytes>>, EngineError> {
    request
        .header(header::HOST, "docker")
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))
        .map_err(|e| EngineError::Rejected(format!("cannot ask the engine to {call}: {e}")))
}

/// An answer with an error status, in our terms.
pub(super) fn response_error(status: StatusCode, body: &[u8]) -> EngineError {
    super::error_from_status(status.as_u16(), message(body))
}

/// What the engine says went wrong.
fn message(body: &[u8]) -> String {
    let json: Option<serde_json::Value> = serde_json::from_slice(body).ok();
    let message = json.as_ref().and_then(|j| j.get("message")).and_then(|m| m.as_str());
    message.map_or_else(|| String::from_utf8_lossy(body).trim().to_owned(), str::to_owned)
}

/// Sends the request and drives the connection until there is an answer. There is no task of its own for the connection, so
/// that it ends with whoever waits for the answer.
async fn exchange(stream: BoxStream, request: Request<Full<Bytes>>, max_bytes: usize) -> Result<RawResponse, String> {
    let text = |e: &dyn Display| e.to_string();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|e| text(&e))?;
    let result = pin!(async {
        let response = sender.send_request(request).await.map_err(|e| text(&e))?;
        let status = response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok((status, Bytes::new()));
        }
        let body = Limited::new(response.into_body(), max_bytes).collect().await.map_err(|e| text(&e))?;
        Ok::<_, String>((status, body.to_bytes()))
    });
    let connection = pin!(connection.without_shutdown());
    let (result, connection) = match select(result, connection).await {
        Either::Left((result, connection)) => (result?, Either::Left(connection)),
        Either::Right((ended, result)) => (result.await?, Either::Right(ended)),
    };
    if result.0 != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(RawResponse::Complete(result.0, result.1));
    }
    let ended = match connection {
        Either::Left(connection) => connection.await,
        Either::Right(ended) => ended,
    };
    let parts = ended.map_err(|e| text(&e))?;
    Ok(RawResponse::Upgraded(parts.io.into_inner(), parts.read_buf))
}

/// How following an answer ended.
enum ProgressOutcome {
    Done,
    Failed(EngineError),
    Disconnected(String),
    Stalled,
}

/// Bytes of a line of progress, and of an answer that says why there is none.
const MAX_LINE_BYTES: usize = 64 << 10;

async fn read_progress(stream: BoxStream, request: Request<Full<Bytes>>, stall: Duration) -> ProgressOutcome {
    let (mut sender, connection) = match http1::handshake(TokioIo::new(stream)).await {
        Ok(both) => both,
        Err(e) => return ProgressOutcome::Disconnected(e.to_string()),
    };
    let progress = pin!(async {
        let response = match tokio::time::timeout(stall, sender.send_request(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(e)) => return ProgressOutcome::Disconnected(e.to_string()),
            Err(_) => return ProgressOutcome::Stalled,
        };
        let (status, mut body) = (response.status(), response.into_body());
        let mut line = Vec::new();
        loop {
            match tokio::time::timeout(stall, body.frame()).await {
                Ok(Some(Ok(frame))) => line.extend_from_slice(frame.data_ref().map_or(&[][..], |d| d)),
                Ok(Some(Err(e))) => return ProgressOutcome::Disconnected(e.to_string()),
                Err(_) => return ProgressOutcome::Stalled,
                Ok(None) if status.is_success() => return parse_progress_line(&line),
                Ok(None) => return ProgressOutcome::Failed(response_error(status, &line)),
            }
            while status.is_success()
                && let Some(end) = line.iter().position(|b| *b == b'\n')
            {
                if let failed @ ProgressOutcome::Failed(_) = parse_progress_line(&line[..end]) {
                    return failed;
                }
                line.drain(..=end);
            }
            if line.len() > MAX_LINE_BYTES {
                return ProgressOutcome::Disconnected("a line of its progress is too long".into());
            }
        }
    });
    match select(progress, pin!(connection)).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right((_, progress)) => progress.await,
    }
}

/// What a line of progress says: an error comes in one too, when the engine had begun to answer.
fn parse_progress_line(line: &[u8]) -> ProgressOutcome {
    let json: Option<serde_json::Value> = serde_json::from_slice(line).ok();
    let error = json.as_ref().and_then(|j| j.get("error")).and_then(|e| e.as_str());
    error.map_or(ProgressOutcome::Done, |error| ProgressOutcome::Failed(EngineError::Failed(error.to_owned())))
}
