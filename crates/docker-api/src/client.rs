//! The client of the API, for the CLI and for deployments inside the daemon. A [`Transport`] supplies the connections.

pub use text::percent_encode as escape;

use async_trait::async_trait;
use bytes::Bytes;
use http::request::Builder;
use http::{Response, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// The API version that the client requests.
pub const API_VERSION: &str = "1.52";
/// Timeout for the headers of a streamed response, or for a complete buffered response. The daemon has shorter timeouts
/// for joining (20 s) and for finding a leader during a write, so its more specific error arrives first.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest response that a client buffers in memory.
pub const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The prefix of a Swarmlite daemon's `Server` header.
pub const SERVER_PREFIX: &str = "Swarmlite/";

/// The query part of a URL.
pub type Query<'a> = &'a [(&'a str, String)];
/// The headers of a request, in addition to the standard ones.
pub type Headers<'a> = &'a [(&'a str, String)];

/// The error of a failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No daemon could be reached. Holds the address, followed by the cause or by advice.
    #[error("Cannot connect to the Swarmlite daemon at {0}")]
    NoDaemon(String),
    /// The user has no permission to use the socket. Holds the address, followed by any advice.
    #[error("permission denied while trying to connect to the Swarmlite daemon socket at {0}")]
    Denied(String),
    /// The daemon could not be reached over SSH, so the request was not sent. Holds the complete message.
    #[error("{0}")]
    Ssh(String),
    /// The connection was accepted, but the TLS handshake failed.
    #[error("cannot connect to the Swarmlite daemon at {host}: {reason}")]
    Tls {
        /// The daemon's address.
        host: String,
        /// The cause.
        reason: String,
    },
    /// The daemon did not respond in time.
    #[error(
        "the Swarmlite daemon at {host} did not respond to {operation} within {after:?}{}",
        timeout_note(.operation)
    )]
    Timeout {
        /// The daemon's address.
        host: String,
        /// The request's method and path.
        operation: String,
        /// The timeout that expired.
        after: Duration,
    },
    /// The daemon returned an error.
    #[error("Error response from daemon: {message}")]
    Daemon {
        /// HTTP status.
        status: u16,
        /// The daemon's error message.
        message: String,
    },
    /// The connection failed, or the response was not valid HTTP.
    #[error("error during connect to {host}: {operation}: {reason}")]
    Connection {
        /// The daemon's address.
        host: String,
        /// The request's method and path.
        operation: String,
        /// The cause.
        reason: String,
    },
    /// The response does not match the API.
    #[error("invalid response from the daemon to {operation}: {reason}")]
    InvalidResponse {
        /// The request's method and path.
        operation: String,
        /// Why the response is invalid.
        reason: String,
    },
}

/// Sends requests to one daemon. The typed requests are methods of `dyn Transport`.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Sends a request and buffers the response. `operation` names the request in errors.
    ///
    /// # Errors
    /// Returns [`ClientError::Daemon`] for an error response, and [`ClientError::Timeout`] if `timeout` expires.
    async fn exchange(
        &self,
        operation: &str,
        head: Builder,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError>;
}

impl ClientError {
    /// Creates the error for an error response.
    pub fn from_response(status: StatusCode, body: &[u8]) -> ClientError {
        let message = error_message(body).unwrap_or_else(|| status.to_string());
        ClientError::Daemon { status: status.as_u16(), message }
    }

    /// Returns true if the error may end with an election or with the restart of a manager.
    pub fn is_transient(&self) -> bool {
        match self {
            ClientError::Daemon { status, .. } => matches!(status, 500 | 502..=504),
            ClientError::NoDaemon(_)
            | ClientError::Ssh(_)
            | ClientError::Timeout { .. }
            | ClientError::Connection { .. } => true,
            ClientError::Denied(_) | ClientError::Tls { .. } | ClientError::InvalidResponse { .. } => false,
        }
    }

    /// Creates the error for a failed connection.
    pub fn connection(host: impl Display, operation: &str, reason: impl Display) -> ClientError {
        ClientError::Connection { host: host.to_string(), operation: operation.to_owned(), reason: reason.to_string() }
    }

    /// Creates the error for a connection that failed while the daemon may have been handling the request.
    pub fn interrupted(host: impl Display, operation: &str, reason: impl Display) -> ClientError {
        ClientError::connection(host, operation, format!("{reason}{}", timeout_note(operation)))
    }

    /// Creates the error for a request that was not answered in time.
    pub fn timeout(host: impl Display, operation: &str, after: Duration) -> ClientError {
        ClientError::Timeout { host: host.to_string(), operation: operation.to_owned(), after }
    }

    /// Creates the error for a response that does not match the API.
    pub fn invalid(operation: &str, reason: impl Display) -> ClientError {
        ClientError::InvalidResponse { operation: operation.to_owned(), reason: reason.to_string() }
    }
}

/// # Errors
/// Each method fails if the daemon cannot be reached, returns an error, or sends an invalid response.
impl dyn Transport + '_ {
    /// Sends a `GET` request and decodes the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str, query: Query<'_>) -> Result<T, ClientError> {
        let response = self.get_raw(path, query).await?;
        decode(&format!("GET {path}"), &response)
    }

    /// Sends a `GET` request and returns the raw response body.
    pub async fn get_raw(&self, path: &str, query: Query<'_>) -> Result<Bytes, ClientError> {
        self.request("GET", path, query, &[], Bytes::new()).await
    }

    /// Like `get`, with extra headers and a custom timeout.
    pub async fn get_with_timeout<T: DeserializeOwned>(
        &self,
        path: &str,
        headers: Headers<'_>,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let (operation, head) = (format!("GET {path}"), request_head("GET", path, &[], headers));
        decode(&operation, self.exchange(&operation, head, Bytes::new(), timeout).await?.body())
    }

    /// Sends a JSON `POST` request and returns the raw response body, which may be empty.
    pub async fn post(&self, path: &str, query: Query<'_>, body: &impl Serialize) -> Result<Bytes, ClientError> {
        self.post_with(path, query, body, &[]).await
    }

    /// Like `post`, with extra headers.
    pub async fn post_with(
        &self,
        path: &str,
        query: Query<'_>,
        body: &impl Serialize,
        headers: Headers<'_>,
    ) -> Result<Bytes, ClientError> {
        self.request("POST", path, query, headers, encode(path, body)?).await
    }

    /// Sends a `DELETE` request and returns the raw response body, which may be empty.
    pub async fn delete_raw(&self, path: &str, query: Query<'_>) -> Result<Bytes, ClientError> {
        self.request("DELETE", path, query, &[], Bytes::new()).await
    }

    /// Sends a `DELETE` request.
    pub async fn delete(&self, path: &str, query: Query<'_>) -> Result<(), ClientError> {
        self.delete_raw(path, query).await.map(drop)
    }

    /// Returns a header of the daemon's response to a ping, or an empty string if there is none.
    pub async fn ping_header(&self, name: &str) -> Result<String, ClientError> {
        let head = request_head("GET", "/_ping", &[], &[]);
        let response = self.exchange("GET /_ping", head, Bytes::new(), RESPONSE_TIMEOUT).await?;
        Ok(response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned())
    }

    /// Returns the daemon's `Server` header, such as `Swarmlite/0.1.0 (linux)`, or an empty string if there is none.
    pub async fn server_name(&self) -> Result<String, ClientError> {
        self.ping_header("server").await
    }

    /// Returns whether the daemon is Swarmlite's rather than Docker's.
    pub async fn is_swarmlite(&self) -> Result<bool, ClientError> {
        Ok(self.server_name().await?.starts_with(SERVER_PREFIX))
    }

    async fn request(
        &self,
        method: &str,
        path: &str,
        query: Query<'_>,
        headers: Headers<'_>,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        let (operation, head) = (format!("{method} {path}"), request_head(method, path, query, headers));
        Ok(self.exchange(&operation, head, body, RESPONSE_TIMEOUT).await?.into_body())
    }
}

/// With this header, `GET /swarm` returns only the join token that its parameter `token` names. The audit log records
/// each response with a token, and most commands need none.
pub const TOKENS_ON_REQUEST_HEADER: &str = "x-swarmlite-tokens-on-request";

/// Returns a request without its body. An invalid path or header is reported when the body is added.
pub fn request_head(method: &str, path: &str, query: Query<'_>, headers: Headers<'_>) -> Builder {
    let mut head = Builder::new()
        .method(method)
        .uri(format!("/v{API_VERSION}{path}{}", query_string(query)))
        .header(header::HOST, "swarmlite")
        .header(header::USER_AGENT, concat!("swarmlite/", env!("CARGO_PKG_VERSION")));
    if path == "/swarm" {
        head = head.header(TOKENS_ON_REQUEST_HEADER, "1");
    }
    if method == "POST" {
        head = head.header(header::CONTENT_TYPE, "application/json");
    }
    headers.iter().fold(head, |head, (name, value)| head.header(*name, value))
}

/// Encodes the JSON body of a `POST` request to `path`.
///
/// # Errors
/// Fails if `body` has no JSON form.
pub fn encode(path: &str, body: &impl Serialize) -> Result<Bytes, ClientError> {
    serde_json::to_vec(body).map(Bytes::from).map_err(|e| ClientError::invalid(&format!("POST {path}"), e))
}

/// Decodes a JSON response. `operation` names the request in errors.
///
/// # Errors
/// Fails if the response is not the JSON form of a `T`.
pub fn decode<T: DeserializeOwned>(operation: &str, bytes: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(bytes)
        .map_err(|e| ClientError::invalid(operation, format!("cannot decode the JSON body: {e}")))
}

/// Encodes filters as a query parameter. The result is empty if there are none.
pub fn filters_query(filters: &[(String, String)]) -> Vec<(&'static str, String)> {
    let mut wire: BTreeMap<&str, BTreeMap<&str, bool>> = BTreeMap::new();
    for (name, value) in filters {
        wire.entry(name).or_default().insert(value, true);
    }
    let wire = serde_json::json!(wire).to_string();
    if filters.is_empty() { Vec::new() } else { vec![("filters", wire)] }
}

/// Returns the end of the message for an unanswered request. Only a write has an unknown outcome.
fn timeout_note(operation: &str) -> &'static str {
    if operation.starts_with("GET ") { "" } else { "; the request may or may not have taken effect" }
}

/// Returns the message of an error response, in the form that is shown to the user.
fn error_message(body: &[u8]) -> Option<String> {
    let json: Option<serde_json::Value> = serde_json::from_slice(body).ok();
    let text = match &json {
        Some(json) => json.get("message")?.as_str()?.to_owned(),
        None => String::from_utf8_lossy(body).into_owned(),
    };
    let text = text.trim();
    (!text.is_empty()).then(|| with_swarmlite_commands(&without_rpc_prefix(text)))
}

/// Removes gRPC's `rpc error: code = … desc = ` from an error message, wherever it occurs. The API includes this prefix
/// to match Docker, but it means nothing to a user.
pub fn without_rpc_prefix(message: &str) -> String {
    let parts = message.split_once("rpc error: code = ").and_then(|(before, rest)| {
        let (code, description) = rest.split_once(" desc = ")?;
        code.chars().all(|c| c.is_ascii_alphabetic()).then_some((before, description))
    });
    match parts {
        Some((before, description)) => format!("{before}{}", without_rpc_prefix(description)),
        None => message.to_owned(),
    }
}

/// Replaces `docker` with `swarmlite` in the commands that Docker's standard error messages suggest. By default
/// `docker` talks to Docker Engine, where `docker swarm init` would start a second swarm. All other messages stay
/// unchanged, because they may quote user input.
fn with_swarmlite_commands(message: &str) -> String {
    use crate::errors::{ALREADY_IN_SWARM, JOIN_TIMEOUT, LOCKED, NO_SWARM};
    let replace = |message: String, text: &&str| message.replace(text, &text.replace("\"docker ", "\"swarmlite "));
    [NO_SWARM, ALREADY_IN_SWARM, LOCKED, JOIN_TIMEOUT].iter().fold(message.to_owned(), replace)
}

/// Encodes a query, including its leading `?`. The result is empty if there are no parameters.
fn query_string(query: Query<'_>) -> String {
    let pairs: Vec<String> = query.iter().map(|(k, v)| format!("{k}={}", escape(v))).collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_escaped() {
        assert_eq!(query_string(&[("filters", r#"{"a b":1}"#.to_owned())]), "?filters=%7B%22a%20b%22%3A1%7D");
        assert_eq!(escape("../web"), "..%2Fweb");
        assert_eq!(query_string(&[]), "");
    }

    #[test]
    fn requests_have_version_and_headers() {
        let head = request_head("POST", "/x", &[("a", "b".to_owned())], &[("X-Registry-Auth", "e30=".to_owned())]);
        let request = head.body(()).unwrap();
        assert_eq!(request.uri().to_string(), format!("/v{API_VERSION}/x?a=b"));
        assert_eq!(request.headers()["content-type"], "application/json");
        assert_eq!(request.headers()["x-registry-auth"], "e30=");
    }

    #[test]
    fn only_an_interrupted_write_has_an_unknown_outcome() {
        let shown = |operation: &str| ClientError::interrupted("h", operation, "closed").to_string();
        assert_eq!(shown("GET /x"), "error during connect to h: GET /x: closed");
        assert!(shown("POST /x").ends_with("closed; the request may or may not have taken effect"));
    }

    #[test]
    fn errors_advise_swarmlite_commands() {
        use crate::errors::{ALREADY_IN_SWARM, ENGINE_IN_SWARM_MODE, JOIN_TIMEOUT, LOCKED, NO_SWARM};
        let shown = |text: &str| error_message(serde_json::json!({"message": text}).to_string().as_bytes()).unwrap();
        for (text, command) in [
            (NO_SWARM, "swarm init"),
            (ALREADY_IN_SWARM, "swarm leave"),
            (LOCKED, "swarm unlock"),
            (JOIN_TIMEOUT, "info"),
        ] {
            let shown = shown(text);
            assert!(shown.contains(&format!("\"swarmlite {command}\"")) && !shown.contains("docker"), "{shown}");
        }
        for unchanged in [ENGINE_IN_SWARM_MODE, "service \"docker swarm init\" not found"] {
            assert_eq!(shown(unchanged), unchanged);
        }
    }

    #[test]
    fn rpc_prefix_is_removed_from_errors() {
        for (message, want) in [
            ("rpc error: code = AlreadyExists desc = secret db already exists", "secret db already exists"),
            ("Could not attach: rpc error: code = PermissionDenied desc = denied", "Could not attach: denied"),
            ("rpc error: code = Unknown desc = rpc error: code = Unknown desc = no leader", "no leader"),
            ("rpc error: code = Unknown desc = invalid label: a desc = b", "invalid label: a desc = b"),
            ("rpc error: code = not a code desc = x", "rpc error: code = not a code desc = x"),
        ] {
            assert_eq!(error_message(message.as_bytes()).as_deref(), Some(want));
        }
    }

    #[test]
    fn error_message_is_extracted_from_body() {
        assert_eq!(error_message(br#"{"message":"no such service"}"#).as_deref(), Some("no such service"));
        assert_eq!(error_message(b"plain text\n").as_deref(), Some("plain text"));
        assert_eq!(error_message(b""), None);
    }
}
