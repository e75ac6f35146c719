//! An HTTP client for the Unix socket API of a Swarmlite node or a Docker Engine.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::UnixStream;

/// The default request timeout. It is longer than any timeout in the daemon, so that tests see the daemon's own error
/// message.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// The timeout for a local web server.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for an API on a Unix socket.
#[derive(Debug, Clone)]
pub struct ApiClient {
    socket: PathBuf,
    timeout: Duration,
}

/// A connection that can be reused for several requests.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    timeout: Duration,
}

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiError {
    /// The connection failed, so nothing was sent.
    Unreachable(String),
    /// The connection broke or timed out after the request was sent.
    Broken(String),
    /// The server responded with an error.
    Rejected {
        /// HTTP status.
        status: u16,
        /// The server's error message.
        message: String,
    },
}

// === impl ApiClient ===

impl ApiClient {
    /// Creates a client for a socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into(), timeout: REQUEST_TIMEOUT }
    }

    /// Returns the address for `docker -H`.
    pub fn address(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// Sets the timeout for each request.
    pub fn with_timeout(mut self, limit: Duration) -> Self {
        self.timeout = limit;
        self
    }

    /// Returns the socket's path.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Opens a connection.
    pub async fn connect(&self) -> Result<Connection, ApiError> {
        let unreachable =
            |error: &dyn fmt::Display| ApiError::Unreachable(format!("{}: {error}", self.socket.display()));
        let connecting = tokio::time::timeout(self.timeout, UnixStream::connect(&self.socket)).await;
        let stream = connecting.map_err(|elapsed| unreachable(&elapsed))?.map_err(|error| unreachable(&error))?;
        let (sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| unreachable(&error))?;
        // The task ends when the sender is dropped. Connection errors are reported to the pending request.
        tokio::spawn(connection);
        Ok(Connection { sender, timeout: self.timeout })
    }

    /// Sends one request on a new connection, and returns the raw response body.
    pub async fn raw(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Result<Bytes, ApiError> {
        self.connect().await?.raw(method, path, body).await
    }

    /// Sends a `GET` request. An empty response is returned as null.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.raw("GET", path, "").await.map(|bytes| json(&bytes))
    }

    /// Sends a `POST` request with a JSON body.
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, ApiError> {
        self.raw("POST", path, body.to_string()).await.map(|bytes| json(&bytes))
    }

    /// Sends a `DELETE` request.
    pub async fn delete(&self, path: &str) -> Result<(), ApiError> {
        self.raw("DELETE", path, "").await.map(drop)
    }
}

// === impl Connection ===

impl Connection {
    /// Sends one request, and returns the raw response body.
    pub async fn raw(&mut self, method: &str, path: &str, body: impl Into<Bytes>) -> Result<Bytes, ApiError> {
        let broken = |error: &dyn fmt::Display| ApiError::Broken(format!("{method} {path}: {error}"));
        let request = ::http::Request::builder()
            .method(method)
            .uri(path)
            .header(::http::header::HOST, "swarmlite")
            .header(
                ::http::header::CONTENT_TYPE,
                if path.starts_with("/images/create") { "application/x-tar" } else { "application/json" },
            )
            .body(Full::new(body.into()))
            .map_err(|error| broken(&error))?;
        let exchange = async {
            self.sender.ready().await.map_err(|error| broken(&error))?;
            let response = self.sender.send_request(request).await.map_err(|error| broken(&error))?;
            let status = response.status();
            let bytes = response.into_body().collect().await.map_err(|error| broken(&error))?.to_bytes();
            if status.is_success() || status == ::http::StatusCode::NOT_MODIFIED {
                return Ok(bytes);
            }
            let message = json(&bytes)["message"]
                .as_str()
                .map_or_else(|| String::from_utf8_lossy(&bytes).into_owned(), String::from);
            Err(ApiError::Rejected { status: status.as_u16(), message })
        };
        match tokio::time::timeout(self.timeout, exchange).await {
            Ok(result) => result,
            Err(_) => Err(broken(&format!("no response within {:?}", self.timeout))),
        }
    }
}

// === impl ApiError ===

impl ApiError {
    /// Returns whether the request may have taken effect, or may still do so.
    pub fn is_unknown(&self) -> bool {
        match self {
            Self::Unreachable(_) => false,
            Self::Broken(_) => true,
            Self::Rejected { status, .. } => *status >= 500,
        }
    }

    /// Returns whether the status is 404.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Rejected { status: 404, .. })
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(reason) | Self::Broken(reason) => f.write_str(reason),
            Self::Rejected { status, message } => write!(f, "{status}: {message}"),
        }
    }
}

impl From<ApiError> for String {
    fn from(error: ApiError) -> String {
        error.to_string()
    }
}

/// Sends `GET /` to a web server over TCP, and returns the body.
pub async fn fetch(address: &str) -> Result<String, String> {
    let failed = |error: &dyn fmt::Display| format!("http://{address}/: {error}");
    let exchange = async {
        let stream = tokio::net::TcpStream::connect(address).await.map_err(|error| failed(&error))?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| failed(&error))?;
        tokio::spawn(connection);
        let request = ::http::Request::get("/").header(::http::header::HOST, address).body(Full::new(Bytes::new()));
        let request = request.map_err(|error| failed(&error))?;
        let response = sender.send_request(request).await.map_err(|error| failed(&error))?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(|error| failed(&error))?.to_bytes();
        let body = String::from_utf8_lossy(&body).trim().to_string();
        if status.is_success() { Ok(body) } else { Err(failed(&format!("{status}: {body}"))) }
    };
    match tokio::time::timeout(FETCH_TIMEOUT, exchange).await {
        Ok(result) => result,
        Err(_) => Err(failed(&format!("no response within {FETCH_TIMEOUT:?}"))),
    }
}

/// Parses a response body. Text that is not JSON is returned as a string.
pub fn json(bytes: &[u8]) -> Value {
    if bytes.is_empty() {
        return Value::Null;
    }
    serde_json::from_slice(bytes).unwrap_or_else(|_| Value::from(String::from_utf8_lossy(bytes).trim()))
}

/// Percent-encodes a query value, except for letters, digits and `-_.`.
pub fn percent_encode(text: &str) -> String {
    let unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    text.bytes()
        .map(|byte| if unreserved(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_connections_and_5xx_are_unknown_outcomes() {
        let rejected = |status| ApiError::Rejected { status, message: String::new() };
        assert!(!ApiError::Unreachable(String::new()).is_unknown());
        assert!(ApiError::Broken(String::new()).is_unknown());
        assert!(rejected(503).is_unknown());
        assert!(!rejected(409).is_unknown());
        assert!(rejected(404).is_not_found());
    }

    #[test]
    fn percent_encodes_json() {
        assert_eq!(percent_encode(r#"{"a":["b.c"]}"#), "%7B%22a%22%3A%5B%22b.c%22%5D%7D");
    }

    #[tokio::test]
    async fn missing_socket_is_unreachable() {
        let error = ApiClient::new("/nonexistent/socket").get("/_ping").await.expect_err("the socket does not exist");
        assert!(matches!(error, ApiError::Unreachable(_)), "{error}");
    }
}
