//! The API requests of a deployment.

use crate::error::DeployError;
use async_trait::async_trait;
use bytes::Bytes;
use docker_api::client::{Query, RESPONSE_TIMEOUT};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The prefix of a Swarmlite daemon's `Server` header.
pub(crate) const SERVER_PREFIX: &str = "Swarmlite/";

/// Sends requests to a daemon's HTTP API.
#[async_trait(?Send)]
pub trait Transport {
    /// Sends a request and returns the body of the response.
    ///
    /// # Errors
    /// Returns [`DeployError::Daemon`] for an error response, and [`DeployError::Timeout`] if `timeout` expires.
    async fn request(
        &self,
        method: &str,
        path: &str,
        query: Query<'_>,
        body: Bytes,
        headers: &[(&str, String)],
        timeout: Duration,
    ) -> Result<Bytes, DeployError>;

    /// Returns the daemon's `Server` header, or an empty string if there is none.
    ///
    /// # Errors
    /// Fails if the daemon does not respond to a ping.
    async fn server_header(&self) -> Result<String, DeployError>;
}

/// Sends JSON requests through a [`Transport`].
pub(crate) struct Client(pub(crate) Box<dyn Transport>);

impl Client {
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str, query: Query<'_>) -> Result<T, DeployError> {
        decode(&format!("GET {path}"), &self.0.request("GET", path, query, Bytes::new(), &[], RESPONSE_TIMEOUT).await?)
    }

    pub(crate) async fn get_with_timeout<T: DeserializeOwned>(
        &self,
        path: &str,
        headers: &[(&str, String)],
        timeout: Duration,
    ) -> Result<T, DeployError> {
        decode(&format!("GET {path}"), &self.0.request("GET", path, &[], Bytes::new(), headers, timeout).await?)
    }

    pub(crate) async fn post(&self, path: &str, query: Query<'_>, body: &impl Serialize) -> Result<Bytes, DeployError> {
        self.post_with(path, query, body, &[]).await
    }

    pub(crate) async fn post_with(
        &self,
        path: &str,
        query: Query<'_>,
        body: &impl Serialize,
        headers: &[(&str, String)],
    ) -> Result<Bytes, DeployError> {
        let body = serde_json::to_vec(body).map_err(|e| invalid(&format!("POST {path}"), &e.to_string()))?;
        self.0.request("POST", path, query, body.into(), headers, RESPONSE_TIMEOUT).await
    }

    pub(crate) async fn delete(&self, path: &str, query: Query<'_>) -> Result<Bytes, DeployError> {
        self.0.request("DELETE", path, query, Bytes::new(), &[], RESPONSE_TIMEOUT).await
    }

    /// Returns whether the daemon is Swarmlite's rather than Docker's.
    pub(crate) async fn is_swarmlite(&self) -> Result<bool, DeployError> {
        Ok(self.0.server_header().await?.starts_with(SERVER_PREFIX))
    }
}

/// Decodes a JSON response. `operation` names the request in errors.
pub(crate) fn decode<T: DeserializeOwned>(operation: &str, bytes: &[u8]) -> Result<T, DeployError> {
    serde_json::from_slice(bytes).map_err(|e| invalid(operation, &format!("cannot decode the JSON body: {e}")))
}

fn invalid(operation: &str, reason: &str) -> DeployError {
    DeployError::Text(format!("invalid response from the daemon to {operation}: {reason}"))
}
