//! Requests for dry runs.

use crate::client::{SERVER_PREFIX, decode};
use crate::context::Context;
use crate::error::DeployError;
use docker_api::DryRunReport;
use docker_api::client::Query;
use serde::Serialize;

/// Requests the plan for a `POST`.
///
/// # Errors
/// Fails if the daemon does not support dry runs, or rejects the change.
pub async fn request(
    ctx: &Context,
    path: &str,
    query: Query<'_>,
    body: &impl Serialize,
    headers: &[(&str, String)],
) -> Result<DryRunReport, DeployError> {
    ensure_plan_support(ctx).await?;
    let response = ctx.client.post_with(path, &with_plan(query), body, headers).await?;
    decode(&format!("POST {path}?plan=1"), &response)
}

/// Requests the plan for a `DELETE`.
///
/// # Errors
/// Fails if the daemon does not support dry runs, or rejects the change.
pub async fn request_delete(ctx: &Context, path: &str, query: Query<'_>) -> Result<DryRunReport, DeployError> {
    ensure_plan_support(ctx).await?;
    let response = ctx.client.delete(path, &with_plan(query)).await?;
    decode(&format!("DELETE {path}?plan=1"), &response)
}

fn with_plan<'a>(query: Query<'a>) -> Vec<(&'a str, String)> {
    query.iter().cloned().chain([("plan", "1".to_owned())]).collect()
}

/// Checks that the daemon is a Swarmlite daemon. Any other daemon would ignore the `plan` parameter and apply the
/// change.
async fn ensure_plan_support(ctx: &Context) -> Result<(), DeployError> {
    let server = ctx.client.0.server_header().await?;
    if server.starts_with(SERVER_PREFIX) {
        return Ok(());
    }
    Err(DeployError::text(format!(
        "--plan requires a Swarmlite daemon: this one identifies as {server:?} and would apply the change. Nothing was changed"
    )))
}
