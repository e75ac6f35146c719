//! The API requests of a recovery. They outlast an election, which a joining manager or a busy host can cause.

use crate::context::Context;
use deploy::CommandError;
use docker_api::VolumeOperation;
use docker_api::client::{ClientError, decode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval at which the swarm is asked for its progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which the progress of an operation is reported.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// How long a request is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before a request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Repeats an attempt for as long as `is_temporary` accepts its error, up to [`RETRY_TIMEOUT`].
async fn retry<T>(
    is_temporary: fn(&ClientError) -> bool,
    attempt: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if is_temporary(&error) && Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

pub(super) fn is_conflict(error: &ClientError) -> bool {
    matches!(error, ClientError::Daemon { status: 409, .. })
}

/// Ignores the error for an object that a user has removed.
pub(super) fn unless_removed<T>(result: Result<T, ClientError>) -> Result<(), CommandError> {
    match result {
        Ok(_) | Err(ClientError::Daemon { status: 404, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn get<T: DeserializeOwned>(ctx: &dyn Context, path: &str) -> Result<T, ClientError> {
    retry(ClientError::is_transient, async || ctx.client().get(path, &[]).await).await
}

/// Sends a request that has no further effect if it is repeated.
pub(super) async fn post(ctx: &dyn Context, path: &str, body: &impl Serialize) -> Result<(), ClientError> {
    retry(ClientError::is_transient, async || ctx.client().post(path, &[], body).await.map(drop)).await
}

/// Updates the object at `path`. `change` returns its version and its new spec.
pub(super) async fn update<T: DeserializeOwned, S: Serialize>(
    ctx: &dyn Context,
    path: &str,
    change: impl Fn(T) -> (u64, S),
) -> Result<(), ClientError> {
    let attempt = async || {
        let (version, spec) = change(ctx.client().get(path, &[]).await?);
        ctx.client().post(&format!("{path}/update"), &[("version", version.to_string())], &spec).await.map(drop)
    };
    retry(ClientError::is_transient, attempt).await
}

/// Starts a backup once no other operation is in its way, and waits for its outcome. The leader limits its duration.
pub(super) async fn back_up(ctx: &dyn Context, path: &str) -> Result<(), CommandError> {
    let start = async || decode(path, &ctx.client().post(path, &[], &serde_json::json!({})).await?);
    wait(ctx, retry(|error| error.is_transient() || is_conflict(error), start).await?).await
}

/// Like [`back_up`], for a whole stack. Data that backups leave out is no failure of the recovery.
pub(super) async fn back_up_stack(ctx: &dyn Context, stack: &str) -> Result<(), CommandError> {
    let (path, query) = ("/swarmlite/backup/run", [("stack", stack.to_owned())]);
    let start = async || decode(path, &ctx.client().post(path, &query, &serde_json::json!({})).await?);
    let run: docker_api::BackupRun = retry(ClientError::is_transient, start).await?;
    // An operation that is in the way can only be the scheduled backup.
    for operation in run.operations.into_iter().chain(run.waits_for) {
        wait(ctx, operation).await?;
    }
    Ok(())
}

pub(super) fn progress(operation: &VolumeOperation) -> String {
    match (&operation.last_failure, operation.done_bytes.zip(operation.total_bytes)) {
        (Some(failure), _) => format!("retrying: {}", failure.error),
        (None, Some((done, total))) => format!("{} of {}", text::size::unsigned(done), text::size::unsigned(total)),
        (None, None) => operation.phase.clone(),
    }
}

/// Waits for the outcome of an operation. The leader limits its duration.
pub(super) async fn wait(ctx: &dyn Context, mut operation: VolumeOperation) -> Result<(), CommandError> {
    let (mut is_reported, mut next_report) = (false, Instant::now() + PROGRESS_INTERVAL);
    while operation.outcome.is_empty() {
        if let Some(failure) = operation.last_failure.as_ref().filter(|_| !std::mem::replace(&mut is_reported, true)) {
            ctx.warn(&format!("The {} is being retried, also if you press Ctrl-C: {}", operation.kind, failure.error));
        } else if Instant::now() >= next_report && !operation.stack.is_empty() {
            next_report = Instant::now() + PROGRESS_INTERVAL;
            ctx.step(&format!("Stack {}: {}", operation.stack, progress(&operation)))?;
        }
        sleep(POLL_INTERVAL).await;
        operation = get(ctx, &format!("/swarmlite/volume-operations/{}", operation.id)).await?;
    }
    match operation.outcome.as_str() {
        "succeeded" => Ok(()),
        "canceled" => Err(CommandError::text("it was canceled")),
        _ => Err(CommandError::text(operation.error)),
    }
}
