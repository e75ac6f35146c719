//! The CLI's decisions about the backups of a project: its [`recovery_file`], and the moment of a [`rollback`] with data.

pub mod recovery_file;
pub mod rollback;

use crate::context::Context;
use crate::error::CommandError;
use docker_api::client::{ClientError, Query, decode, encode, request_head};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// How long the manager may take for a request that makes nodes contact the repository.
const REPOSITORY_TIMEOUT: Duration = Duration::from_mins(5);

/// Sends a request that may have to wait for the repository, and that Docker does not know.
///
/// # Errors
/// Fails if the manager does.
pub async fn request<T: DeserializeOwned>(
    ctx: &dyn Context,
    method: &str,
    path: &str,
    query: Query<'_>,
    body: Option<&impl Serialize>,
) -> Result<T, CommandError> {
    let (operation, head) = (format!("{method} {path}"), request_head(method, path, query, &[]));
    let body = body.map(|body| encode(path, body)).transpose()?.unwrap_or_default();
    match ctx.client().exchange(&operation, head, body, REPOSITORY_TIMEOUT).await {
        Err(ClientError::Daemon { status: 404, .. }) => Err(crate::compat::unsupported("this command", None)),
        response => Ok(decode(&operation, response?.body())?),
    }
}
