//! Requests for dry runs.

use crate::context::Context;
use crate::error::CommandError;
use crate::report::merge;
use convert::validate::fits_in_request;
use docker_api::client::{ClientError, Query, SERVER_PREFIX, decode};
use docker_api::{DryRunReport, StackChanges};
use serde::Serialize;

const JOINT_PATH: &str = "/swarmlite/plan";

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

/// Combines the plans of several changes into one. The changes compete for the same nodes, and one may remove the cause
/// of another's warning. So only the list of objects comes from `plans`, and the rest from a dry run of all `changes`.
///
/// # Errors
/// Fails if the daemon rejects the changes.
pub async fn combine(
    ctx: &dyn Context,
    plans: impl IntoIterator<Item = DryRunReport>,
    changes: &StackChanges,
) -> Result<DryRunReport, CommandError> {
    let mut merged = DryRunReport::default();
    plans.into_iter().for_each(|plan| merge(&mut merged, plan));
    if !merged.changes {
        return Ok(merged);
    }
    let reason = match fits_in_request(changes).then(|| ctx.client().post(JOINT_PATH, &[], changes)) {
        None => "the changes are too large for one request",
        Some(request) => match request.await {
            Ok(body) => {
                let joint: DryRunReport = decode(&format!("POST {JOINT_PATH}"), &body)?;
                let mut combined = DryRunReport { changes: true, objects: merged.objects, ..DryRunReport::default() };
                merge(&mut combined, DryRunReport { objects: Vec::new(), ..joint });
                return Ok(combined);
            }
            Err(ClientError::Daemon { status: 404, .. }) => "the daemon is Docker's",
            Err(error) => return Err(error.into()),
        },
    };
    if merged.services.len() > 1 {
        let note = "so the plan does not show whether their reservations fit together";
        merged.notes.push(format!("the services were planned separately because {reason}, {note}"));
    }
    Ok(merged)
}

/// Requests the plan of a deployment that the manager can commit.
pub(crate) async fn request_joint(ctx: &dyn Context, changes: &StackChanges) -> Result<DryRunReport, CommandError> {
    let mut report = DryRunReport::default();
    let body = ctx.client().post(JOINT_PATH, &form_query(ctx, changes), changes).await?;
    merge(&mut report, decode(&format!("POST {JOINT_PATH}"), &body)?);
    Ok(report)
}

/// Returns the query with which Swarmlite's own commands request the short form of the changes for a terminal.
pub(crate) fn form_query(ctx: &dyn Context, changes: &StackChanges) -> Vec<(&'static str, String)> {
    let is_short = ctx.is_terminal() && changes.deployment.as_ref().is_some_and(|own| own.policy.has_own_output);
    Vec::from_iter(is_short.then(|| ("short", "1".to_owned())))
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
