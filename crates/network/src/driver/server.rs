//! The engine's way to the driver: HTTP on a unix socket.

use super::protocol::InvalidRequest;
use super::{Answer, Refusal, Request, State, answer};
use crate::DataPath;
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

/// The longest request lists a container's host-mode ports, at about 130 bytes each.
const BODY_BYTES_MAX: usize = 16 << 20;
/// The engine has a few connections; more than this wait.
const CONNECTIONS_MAX: usize = 64;
/// For a request's head and for its body.
const REQUEST_LIMIT: Duration = Duration::from_secs(10);

/// Who answers the engine: a data path, or why there is none. An engine that is refused goes on at once, and one that nobody answers tries
/// again for half a minute each time.
pub type Answerer = Result<Arc<DataPath>, String>;

/// Answers the engine for as long as it is polled. What it has asked is answered when `tasks` stop: it would ask again without saying what.
pub async fn serve(listener: UnixListener, answerer: Answerer, tasks: Tasks) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = Arc::clone(&room).acquire_owned().await else { return };
        let (stream, _) =
            seams::accepted("a connection of the engine's for the network driver", || listener.accept()).await;
        let (answerer, group) = (answerer.clone(), tasks.clone());
        tasks.spawn_to_end("network driver", async move {
            let service = service_fn(move |request| {
                let answerer = answerer.clone();
                async move { Ok::<_, Infallible>(respond(&answerer, request).await) }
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
                tracing::debug!(%error, "a connection of the engine's to the network driver broke");
            }
            drop(place);
        });
    }
}

async fn respond(answerer: &Answerer, request: http::Request<Incoming>) -> Response<Full<Bytes>> {
    let path = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let body = match tokio::time::timeout(REQUEST_LIMIT, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => return said(StatusCode::BAD_REQUEST, &refused(&path, &error)),
        Err(_) => return said(StatusCode::REQUEST_TIMEOUT, &refused(&path, &"its body did not come")),
    };
    match Request::parse(&path, &body) {
        // The engine does without a method that is not found.
        Err(error @ InvalidRequest::NoMethod(_)) => said(StatusCode::NOT_FOUND, &refused(&path, &error)),
        Err(error) => said(StatusCode::OK, &refused(&path, &error)),
        Ok(request) => {
            let answer = match answerer {
                Ok(data_path) => data_path.ask(request).await,
                Err(why) => without_data_path(request, why),
            };
            said(StatusCode::OK, &answer.unwrap_or_else(|error| refused(&path, &error)))
        }
    }
}

/// What the engine remembers of a driver for as long as it runs is as always.
fn without_data_path(request: Request, why: &str) -> Answer {
    use Request::{Activate, AddressSpaces, DriverCapabilities, IpamCapabilities, Release};
    match request {
        Activate | AddressSpaces | DriverCapabilities | IpamCapabilities | Release => {
            answer(State::default(), request).1
        }
        _ => Err(Refusal::None(why.to_owned())),
    }
}

/// Drivers of networks say errors in one field and those of addresses in another.
fn refused(path: &str, error: &dyn std::fmt::Display) -> serde_json::Value {
    let text = error.to_string();
    tracing::warn!(method = path, error = text, "the engine was refused by the network driver");
    json!({ "Err": text, "Error": text })
}

fn said(status: StatusCode, body: &serde_json::Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.to_string().into()));
    *response.status_mut() = status;
    let kind = http::HeaderValue::from_static("application/vnd.docker.plugins.v1.1+json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    response
}
