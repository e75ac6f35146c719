//! Sends the credentials of `--with-registry-auth` to a service that needs no update. An identical update would do that
//! too, but reruns a job.

use crate::context::Context;
use crate::error::CommandError;
use crate::plan;
use docker_api::Service;
use docker_api::client::ClientError;

type Auth<'a> = &'a [(&'a str, String)];

fn path_and_query(service: &Service) -> (String, [(&'static str, String); 1]) {
    (format!("/swarmlite/services/{}/registry-auth", service.id), [("version", service.version.index.to_string())])
}

/// Warns instead of failing if the service has to keep its credentials.
fn warn_if_kept(ctx: &dyn Context, service: &Service, error: CommandError) -> Result<(), CommandError> {
    let reason = match &error {
        CommandError::Client(ClientError::Daemon { status: 404, .. }) => "the daemon cannot renew them",
        CommandError::Client(ClientError::Daemon { status: 409, message }) => message,
        _ => return Err(error),
    };
    ctx.warn(&convert::registry_auth::kept_warning(&service.spec.name, reason));
    Ok(())
}

pub(super) async fn renew(ctx: &dyn Context, service: &Service, auth: Auth<'_>) -> Result<(), CommandError> {
    let (path, query) = path_and_query(service);
    let sent = ctx.client().post_with(&path, &query, &serde_json::json!({}), auth).await;
    sent.map(drop).or_else(|error| warn_if_kept(ctx, service, error.into()))
}

/// Returns the daemon's description of the renewal, or its error.
pub(super) async fn dry_run(ctx: &dyn Context, service: &Service, auth: Auth<'_>) -> Result<Vec<String>, CommandError> {
    let (path, query) = path_and_query(service);
    Ok(plan::request(ctx, &path, &query, &serde_json::json!({}), auth).await?.objects)
}

/// Returns the lines that the renewal adds to a plan.
pub(super) async fn plan(ctx: &dyn Context, service: &Service, auth: Auth<'_>) -> Result<Vec<String>, CommandError> {
    match dry_run(ctx, service, auth).await {
        Ok(lines) => return Ok(lines),
        Err(error) => warn_if_kept(ctx, service, error)?,
    }
    Ok(Vec::new())
}
