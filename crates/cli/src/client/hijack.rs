//! Hijacked connections: HTTP connections upgraded to a raw, bidirectional byte stream for stdin and output.

use super::{Client, ClientError, RESPONSE_TIMEOUT, encode, request_head};
use bytes::Bytes;
use docker_api::stdcopy::CONFIRM_END_HEADER;
use http_body_util::Full;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Serialize;

/// A hijacked connection.
pub(crate) type Hijacked = TokioIo<Upgraded>;

impl Client {
    /// Sends a JSON `POST` request that upgrades the connection to a byte stream (Docker's `Upgrade: tcp`).
    pub(crate) async fn hijack(&self, path: &str, body: &impl Serialize) -> Result<Hijacked, ClientError> {
        Ok(self.hijack_command(path, body).await?.0)
    }

    /// Like [`Client::hijack`], but also returns whether the daemon has agreed to [`CONFIRM_END_HEADER`].
    pub(crate) async fn hijack_command(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<(Hijacked, bool), ClientError> {
        let operation = format!("POST {path}");
        let request = request_head("POST", path, &[], &[])
            .header(http::header::CONNECTION, "Upgrade")
            .header(http::header::UPGRADE, "tcp")
            .header(CONFIRM_END_HEADER, "1")
            .body(Full::new(encode(path, body)?))
            .map_err(|e| ClientError::invalid(&operation, e))?;
        self.with_timeout(RESPONSE_TIMEOUT, &operation, self.upgrade(request, &operation)).await
    }

    async fn upgrade(
        &self,
        request: http::Request<Full<Bytes>>,
        operation: &str,
    ) -> Result<(Hijacked, bool), ClientError> {
        let broken = |e: hyper::Error| ClientError::interrupted(self.host(), operation, e);
        let io = TokioIo::new(self.connect().await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.map_err(broken)?;
        self.tasks.spawn("http connection", async move {
            // A connection error can be ignored here, because the pending request also receives it.
            let _ = connection.with_upgrades().await;
        });
        let response = sender.send_request(request).await.map_err(broken)?;
        let status = response.status();
        if status == http::StatusCode::SWITCHING_PROTOCOLS {
            let confirms_end = response.headers().contains_key(CONFIRM_END_HEADER);
            return Ok((TokioIo::new(hyper::upgrade::on(response).await.map_err(broken)?), confirms_end));
        }
        let body = self.collect(response.into_body(), operation).await?;
        if status.is_success() {
            let reason = format!(
                "expected HTTP 101 to open an interactive stream, got HTTP {status}; the request may have taken effect"
            );
            return Err(ClientError::invalid(operation, reason));
        }
        Err(ClientError::from_response(status, &body))
    }
}
