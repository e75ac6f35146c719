//! The HTTP client with which simulated users call a node's API.

use super::host::API_PORT;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a request.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ApiResponse {
    /// A complete response was received.
    Received(StatusCode, Value),
    /// The request was not sent, because the connection failed.
    NotSent,
    /// The request was sent, but no complete response was received.
    Lost,
}

// === impl ApiResponse ===

impl ApiResponse {
    /// Returns the error message, for the trace.
    pub(super) fn message(&self) -> &str {
        match self {
            ApiResponse::Received(_, body) => body["message"].as_str().unwrap_or_default(),
            ApiResponse::NotSent => "no connection",
            ApiResponse::Lost => "no answer",
        }
    }

    /// Returns the status code, if any, and the error message.
    pub(super) fn summary(&self) -> String {
        match self {
            ApiResponse::Received(status, _) => format!("{} {}", status.as_u16(), self.message()),
            other => other.message().to_owned(),
        }
    }
}

/// Sends one request on a new connection.
pub(super) async fn send_request(to: IpAddr, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
    tokio::time::timeout(REQUEST_TIMEOUT, try_send(to, method, path, body)).await.unwrap_or(ApiResponse::Lost)
}

async fn try_send(to: IpAddr, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
    let bytes = body.map(Value::to_string).unwrap_or_default();
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::HOST, "docker")
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(bytes)))
        .expect("the request is valid");
    match exchange(to, request).await {
        Ok(response) => {
            ApiResponse::Received(response.status(), serde_json::from_slice(response.body()).unwrap_or(Value::Null))
        }
        Err(failure) => failure,
    }
}

/// Sends a request on a new connection. The caller must limit the time. The error tells whether the request was sent.
pub(super) async fn exchange(to: IpAddr, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, ApiResponse> {
    let connecting = turmoil::net::TcpStream::connect(SocketAddr::new(to, API_PORT));
    let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await else {
        return Err(ApiResponse::NotSent);
    };
    let Ok((mut sender, connection)) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await else {
        return Err(ApiResponse::NotSent);
    };
    let exchange = async {
        let (head, body) = sender.send_request(request).await.ok()?.into_parts();
        Some(Response::from_parts(head, body.collect().await.ok()?.to_bytes()))
    };
    let (mut exchange, mut connection) = (std::pin::pin!(exchange), std::pin::pin!(connection));
    let mut connected = true;
    loop {
        tokio::select! {
            biased;
            result = &mut exchange => return result.ok_or(ApiResponse::Lost),
            // The connection has closed, but the whole response may have arrived first. Let `exchange` decide the
            // result.
            _ = &mut connection, if connected => connected = false,
        }
    }
}
