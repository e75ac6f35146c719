//! The HTTP server that receives the Docker engine's network driver requests on a Unix socket.

use crate::DataPath;
use crate::driver::{DriverError, DriverRequest, DriverResponse, DriverState, InvalidRequest, handle_request};
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use seams::Tasks;
use serde_json::json;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;

/// The maximum size of a request body. The largest request lists a container's host-mode ports, at about 130 bytes
/// each.
const MAX_BODY_BYTES: usize = 16 << 20;
/// The maximum number of open connections; further ones wait. The engine needs only a few.
const MAX_CONNECTIONS: usize = 64;
/// The timeout for reading a request body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The data path that handles requests, or the reason why there is none. Without a data path, the server still runs and
/// responds with errors, so that the engine's requests fail fast. If the server were unreachable, the engine would
/// retry each request for 30 seconds.
pub type DriverBackend = Result<Arc<DataPath>, String>;

/// Serves the engine until the future is dropped. Requests in flight are allowed to finish when `tasks` stop. Otherwise
/// the engine would retry them without their bodies, and the retries would fail.
pub async fn serve(listener: UnixListener, backend: DriverBackend, tasks: Tasks) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let (stream, _) = seams::accept_with_retry("a network driver connection", || listener.accept()).await;
        let (backend, group) = (backend.clone(), tasks.clone());
        tasks.spawn_graceful("network driver", async move {
            let service = service_fn(move |request| {
                let backend = backend.clone();
                async move { Ok::<_, Infallible>(respond(&backend, request).await) }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(None);
            let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
            let served = tokio::select! {
                biased;
                served = connection.as_mut() => served,
                () = group.stopped() => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            };
            if let Err(error) = served {
                tracing::debug!(%error, "network driver connection failed");
            }
            drop(permit);
        });
    }
}

async fn respond(backend: &DriverBackend, request: http::Request<Incoming>) -> Response<Full<Bytes>> {
    let path = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect();
    let body = match tokio::time::timeout(REQUEST_TIMEOUT, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => return json_response(StatusCode::BAD_REQUEST, &error_body(&path, &error)),
        Err(_) => {
            return json_response(
                StatusCode::REQUEST_TIMEOUT,
                &error_body(&path, &"timed out reading the request body"),
            );
        }
    };
    match DriverRequest::parse(&path, &body) {
        // The engine treats a 404 as an optional method that is not implemented.
        Err(error @ InvalidRequest::UnknownMethod(_)) => {
            json_response(StatusCode::NOT_FOUND, &error_body(&path, &error))
        }
        Err(error) => json_response(StatusCode::OK, &error_body(&path, &error)),
        Ok(request) => {
            let result = match backend {
                Ok(data_path) => data_path.handle(request).await,
                Err(reason) => without_data_path(request, reason),
            };
            json_response(StatusCode::OK, &result.unwrap_or_else(|error| error_body(&path, &error)))
        }
    }
}

/// Handles a request when there is no data path. Only the plugin handshake and the release of an address or subnet
/// succeed. The handshake must succeed, because the engine caches the responses until it restarts.
fn without_data_path(request: DriverRequest, reason: &str) -> DriverResponse {
    use DriverRequest::{Activate, AddressSpaces, DriverCapabilities, IpamCapabilities, Release};
    match request {
        Activate | AddressSpaces | DriverCapabilities | IpamCapabilities | Release => {
            handle_request(DriverState::default(), request).1
        }
        _ => Err(DriverError::Unavailable(reason.to_owned())),
    }
}

/// Builds an error body. Network drivers report errors in `Err`, and IPAM drivers in `Error`.
fn error_body(path: &str, error: &dyn std::fmt::Display) -> serde_json::Value {
    let text = error.to_string();
    tracing::warn!(method = path, error = text, "Swarmlite's network driver rejected a Docker Engine request");
    json!({ "Err": text, "Error": text })
}

fn json_response(status: StatusCode, body: &serde_json::Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.to_string().into()));
    *response.status_mut() = status;
    let kind = http::HeaderValue::from_static("application/vnd.docker.plugins.v1.1+json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    response
}
