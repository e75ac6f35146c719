//! A user's requests to a node's API.

use super::host::API_PORT;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// A user's patience with one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A user's patience with a machine that does not answer at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What became of a request.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ApiResponse {
    /// An answer came.
    Received(StatusCode, Value),
    /// Nothing was sent: there was no connection.
    NotSent,
    /// It was sent, and no (whole) answer came.
    Lost,
}

// === impl ApiResponse ===

impl ApiResponse {
    /// The error message of an answer, for the trace.
    pub(super) fn message(&self) -> &str {
        match self {
            ApiResponse::Received(_, body) => body["message"].as_str().unwrap_or_default(),
            ApiResponse::NotSent => "no connection",
            ApiResponse::Lost => "no answer",
        }
    }

    /// The same with the status, if there is one.
    pub(super) fn summary(&self) -> String {
        match self {
            ApiResponse::Received(status, _) => format!("{} {}", status.as_u16(), self.message()),
            other => other.message().to_owned(),
        }
    }
}

/// One request on a connection of its own.
pub(super) async fn send_request(to: IpAddr, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
    tokio::time::timeout(REQUEST_TIMEOUT, try_send(to, method, path, body)).await.unwrap_or(ApiResponse::Lost)
}

async fn try_send(to: IpAddr, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
    let connecting = turmoil::net::TcpStream::connect(SocketAddr::new(to, API_PORT));
    let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await else { return ApiResponse::NotSent };
    let Ok((mut sender, connection)) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await else {
        return ApiResponse::NotSent;
    };
    let bytes = body.map(Value::to_string).unwrap_or_default();
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::HOST, "docker")
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(Full::new(bytes::Bytes::from(bytes)))
        .expect("the simulation's own requests are well formed");
    let exchange = async {
        let response = sender.send_request(request).await.ok()?;
        let status = response.status();
        let bytes = response.into_body().collect().await.ok()?.to_bytes();
        Some(ApiResponse::Received(status, serde_json::from_slice(&bytes).unwrap_or(Value::Null)))
    };
    let (mut exchange, mut connection) = (std::pin::pin!(exchange), std::pin::pin!(connection));
    let mut connected = true;
    loop {
        tokio::select! {
            biased;
            result = &mut exchange => return result.unwrap_or(ApiResponse::Lost),
            // Its end may have brought the rest of the answer; the exchange says.
            _ = &mut connection, if connected => connected = false,
        }
    }
}
