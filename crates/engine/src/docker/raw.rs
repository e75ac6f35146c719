//! Raw HTTP requests to the engine, each on its own connection, for the cases that bollard cannot handle.
//!
//! bollard, the Docker client library, cannot tell engine errors in a log stream from container output, and drops
//! unknown fields of inspect responses.

use super::{DockerEngine, Endpoint};
use crate::EngineError;
use bytes::Bytes;
use futures::future::{Either, select};
use futures::stream::{self, StreamExt as _};
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use seams::BoxStream;
use std::convert::Infallible;
use std::fmt::Display;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

/// The engine's response to a raw request.
pub(super) enum RawResponse {
    /// A complete response.
    Complete(StatusCode, Bytes),
    /// The upgraded connection, and the bytes already read from it.
    Upgraded(BoxStream, Bytes),
}

// === impl DockerEngine ===

impl DockerEngine {
    /// Sends one request and reads a response of at most `max_bytes`. If the request asks for an upgrade, the result
    /// may be the upgraded connection.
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
                // Status 400 may mean that the engine no longer accepts the negotiated API version. In that case,
                // return an error. The next call negotiates the version again.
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

    /// Sends one request and reads its progress lines to the end. Times out after `stall` without data, or once the
    /// whole request has taken `total`.
    pub(super) async fn raw_progress(
        &self,
        call: &'static str,
        stall: Duration,
        total: Duration,
        request: http::request::Builder,
        body: Vec<u8>,
    ) -> Result<(), EngineError> {
        self.send_with_progress(call, stall, total, build_request(call, request, body)?).await
    }

    /// Like [`DockerEngine::raw_progress`], but takes a request that is already built. Its body may be a stream.
    pub(super) async fn send_with_progress(
        &self,
        call: &'static str,
        stall: Duration,
        total: Duration,
        request: Request<impl Body<Data = Bytes, Error = Infallible> + Send + 'static>,
    ) -> Result<(), EngineError> {
        let dialed = tokio::time::timeout(stall, self.dial()).await;
        let stream = dialed.map_err(|_| EngineError::Timeout { call, after: stall })?;
        let stream = stream.map_err(|e| self.unreachable(e.to_string()))?;
        match tokio::time::timeout(total, read_progress(stream, request, stall)).await {
            Ok(ProgressOutcome::Done) => Ok(()),
            Ok(ProgressOutcome::Failed(EngineError::Rejected(reason))) => Err(self.status_error(400, reason)),
            Ok(ProgressOutcome::Failed(error)) => Err(error),
            Ok(ProgressOutcome::Disconnected(reason)) => Err(self.unreachable(reason)),
            Ok(ProgressOutcome::Oversized) => {
                *self.client.lock() = None;
                Err(EngineError::OversizedProgress(self.endpoint.to_string()))
            }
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
    #[allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine; bollard also connects directly
    async fn dial(&self) -> io::Result<BoxStream> {
        Ok(match self {
            Endpoint::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
            Endpoint::Tcp(url) => {
                Box::new(tokio::net::TcpStream::connect(url.strip_prefix("tcp://").unwrap_or(url)).await?)
            }
        })
    }

    /// Sends one request and streams the response body. There is no timeout, because the engine may take long to start
    /// responding.
    pub(super) async fn stream_response(&self, request: http::request::Builder) -> Result<BodyStream, EngineError> {
        let request = build_request("stream a response", request, Vec::new())?.map(RequestBody::new);
        Ok(self.send_streamed(request).await?.1)
    }

    /// Like [`Endpoint::stream_response`], for a request whose body may be a stream. Also returns the response's headers.
    pub(super) async fn send_streamed(
        &self,
        request: Request<RequestBody>,
    ) -> Result<(HeaderMap, BodyStream), EngineError> {
        let lost =
            |reason: &dyn Display| EngineError::Unreachable { endpoint: self.to_string(), reason: reason.to_string() };
        let stream = self.dial().await.map_err(|e| lost(&e))?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|e| lost(&e))?;
        let driver: ConnectionDriver = Box::pin(async move {
            if let Err(error) = connection.await {
                tracing::debug!("connection to the engine failed: {}", super::root_cause(&error));
            }
        });
        let (response, driver) = match select(pin!(sender.send_request(request)), driver).await {
            Either::Left((response, driver)) => (response, Some(driver)),
            Either::Right(((), response)) => (response.await, None),
        };
        let (head, body) = response.map_err(|e| lost(&e))?.into_parts();
        let status = head.status;
        let reader = BodyReader { body, driver, _sender: sender };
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
            return Ok((head.headers, chunks));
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

/// A request body that may be streamed.
pub(super) type RequestBody = UnsyncBoxBody<Bytes, Infallible>;

/// A streamed response body.
pub(super) type BodyStream = stream::BoxStream<'static, Result<Bytes, EngineError>>;

/// The future that drives a connection. It completes when the connection closes.
type ConnectionDriver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A response body that is being read. The reader polls the connection itself, so dropping the reader closes the
/// connection.
struct BodyReader {
    body: Incoming,
    driver: Option<ConnectionDriver>,
    _sender: http1::SendRequest<RequestBody>,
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
        .map_err(|e| {
            let what = if e.is::<http::uri::InvalidUri>() { "name or ID" } else { "request" };
            EngineError::Rejected(format!("failed to {call}: invalid {what} ({e})"))
        })
}

/// Converts an error response to an [`EngineError`].
pub(super) fn response_error(status: StatusCode, body: &[u8]) -> EngineError {
    super::error_from_status(status.as_u16(), message(body))
}

/// Extracts the error message from a response body.
pub(super) fn message(body: &[u8]) -> String {
    let json: Option<serde_json::Value> = serde_json::from_slice(body).ok();
    let message = json.as_ref().and_then(|j| j.get("message")).and_then(|m| m.as_str());
    message.map_or_else(|| String::from_utf8_lossy(body).trim().to_owned(), str::to_owned)
}

/// Sends the request and drives the connection until the response arrives. No task is spawned, so dropping the future
/// closes the connection.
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

/// The outcome of reading a progress stream.
enum ProgressOutcome {
    Done,
    Failed(EngineError),
    Disconnected(String),
    Oversized,
    Stalled,
}

/// Size limit for a progress line or an error response.
const MAX_LINE_BYTES: usize = 64 << 10;

async fn read_progress(
    stream: BoxStream,
    request: Request<impl Body<Data = Bytes, Error = Infallible> + Send + 'static>,
    stall: Duration,
) -> ProgressOutcome {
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
                return ProgressOutcome::Oversized;
            }
        }
    });
    match select(progress, pin!(connection)).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right((_, progress)) => progress.await,
    }
}

/// The start of the ordinary progress line with which the containerd image store reports that it loaded an image but
/// could not unpack it (moby daemon/containerd/image_exporter.go).
const UNPACK_FAILURE: &str = "Error unpacking image ";

/// Checks a progress line for an error. Once the response has started, the engine reports errors this way.
fn parse_progress_line(line: &[u8]) -> ProgressOutcome {
    let json: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
    let unpack_failure = json["stream"].as_str().filter(|text| text.starts_with(UNPACK_FAILURE)).map(str::trim_end);
    let error = json["error"].as_str().or(json["errorDetail"]["message"].as_str()).or(unpack_failure);
    error.map_or(ProgressOutcome::Done, |error| ProgressOutcome::Failed(EngineError::Failed(error.to_owned())))
}
