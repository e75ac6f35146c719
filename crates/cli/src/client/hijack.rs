//! Hijacked connections: HTTP connections upgraded to a raw, bidirectional byte stream for stdin and output.

use super::{API_VERSION, Client, ClientError, RESPONSE_TIMEOUT, error_message};
use bytes::Bytes;
use http_body_util::Full;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Serialize;

/// A hijacked connection.
pub(crate) type Hijacked = TokioIo<Upgraded>;

impl Client {
    /// Sends a JSON `POST` request that upgrades the connection to a byte stream (Docker's `Upgrade: tcp`).
    pub(crate) async fn hijack(&self, path: &str, body: &impl Serialize) -> Result<Hijacked, ClientError> {
        let operation = format!("POST {path}");
        let invalid = |reason: String| ClientError::InvalidResponse { operation: operation.clone(), reason };
        let body = serde_json::to_vec(body).map_err(|e| invalid(e.to_string()))?;
        let request = http::Request::builder()
            .method("POST")
            .uri(format!("/v{API_VERSION}{path}"))
            .header(http::header::HOST, "swarmlite")
            .header(http::header::USER_AGENT, concat!("swarmlite/", env!("CARGO_PKG_VERSION")))
            .header(http::header::CONTENT_TYPE, "application/json")
            .header(http::header::CONNECTION, "Upgrade")
            .header(http::header::UPGRADE, "tcp")
            .body(Full::new(Bytes::from(body)))
            .map_err(|e| invalid(e.to_string()))?;
        self.with_timeout(RESPONSE_TIMEOUT, &operation, self.upgrade(request, &operation)).await
    }

    async fn upgrade(&self, request: http::Request<Full<Bytes>>, operation: &str) -> Result<Hijacked, ClientError> {
        let broken = |e: hyper::Error| ClientError::Connection {
            host: self.host(),
            operation: operation.to_owned(),
            reason: format!("{e}{}", super::timeout_note(operation)),
        };
        let io = TokioIo::new(self.connect().await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.map_err(broken)?;
        self.tasks.spawn("http connection", async move {
            // A connection error can be ignored here, because the pending request also receives it.
            let _ = connection.with_upgrades().await;
        });
        let response = sender.send_request(request).await.map_err(broken)?;
        let status = response.status();
        if status == http::StatusCode::SWITCHING_PROTOCOLS {
            return hyper::upgrade::on(response).await.map(TokioIo::new).map_err(broken);
        }
        let body = self.collect(response.into_body(), operation).await?;
        if status.is_success() {
            let reason = format!(
                "expected HTTP 101 to open an interactive stream, got HTTP {status}; the request may have taken effect"
            );
            return Err(ClientError::InvalidResponse { operation: operation.to_owned(), reason });
        }
        let message = error_message(&body).unwrap_or_else(|| status.to_string());
        Err(ClientError::Daemon { status: status.as_u16(), message })
    }
}
