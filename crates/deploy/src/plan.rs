//! Requests for dry runs.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::DryRunReport;
use docker_api::client::{Query, SERVER_PREFIX, decode};
use serde::Serialize;

/// Requests the plan for a `POST`.
///
/// # Errors
/// Fails if the daemon does not support dry runs, or rejects the change.
pub async fn request(
    ctx: &dyn Context,
    path: &str,
    query: Query<'_>,
    body: &impl Serialize,
    headers: &[(&str, String)],
) -> Result<DryRunReport, CommandError> {
    ensure_plan_support(ctx).await?;
    let response = ctx.client().post_with(path, &with_plan(query), body, headers).await?;
    Ok(decode(&format!("POST {path}?plan=1"), &response)?)
}

/// Requests the plan for a `DELETE`.
///
/// # Errors
/// Fails if the daemon does not support dry runs, or rejects the change.
pub async fn request_delete(ctx: &dyn Context, path: &str, query: Query<'_>) -> Result<DryRunReport, CommandError> {
    ensure_plan_support(ctx).await?;
    let response = ctx.client().delete_raw(path, &with_plan(query)).await?;
    Ok(decode(&format!("DELETE {path}?plan=1"), &response)?)
}

fn with_plan<'a>(query: Query<'a>) -> Vec<(&'a str, String)> {
    query.iter().cloned().chain([("plan", "1".to_owned())]).collect()
}

/// Checks that the daemon is a Swarmlite daemon. Any other daemon would ignore the `plan` parameter and apply the
/// change.
async fn ensure_plan_support(ctx: &dyn Context) -> Result<(), CommandError> {
    let server = ctx.client().server_name().await?;
    if server.starts_with(SERVER_PREFIX) {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "--plan requires a Swarmlite daemon: this one identifies as {server:?} and would apply the change. Nothing was changed"
    )))
}
