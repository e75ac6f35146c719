//! Takes the backups of `backup run`, `backup setup` and `deploy --backup`.

use crate::client::ClientError;
use crate::commands::volume;
use crate::commands::volume::operation::{self, Output, Started};
use crate::context::Context;
use crate::error::{CliError, EXIT_INTERRUPTED};
use docker_api::{BackupScope, VolumeOperation};
use serde_json::json;

/// How often the start of a backup is tried if other operations get in its way.
const ATTEMPTS_MAX: u32 = 4;

/// Backs up the volumes of a stack or of all services, and then the swarm's state.
pub(crate) async fn back_up_all(ctx: &Context, stack: Option<&str>, output: &mut Output) -> Result<(), CliError> {
    let scope = deploy::backup::scope(ctx, stack).await?;
    let volumes = back_up_volumes(ctx, &scope, output).await;
    if matches!(volumes, Err(CliError::Silent(EXIT_INTERRUPTED))) {
        return volumes.map(drop);
    }
    if scope.has_state_key == Some(false) {
        ctx.note("Warning: the swarm's state has no backup, because it has no key; run `swarmlite backup setup`");
    }
    let state = if scope.has_state_key == Some(true) { back_up_state(ctx, output).await } else { Ok(()) };
    if let (Err(error), Err(_)) = (&state, &volumes) {
        ctx.note(error);
    }
    volumes.and(state)
}

/// Backs up all groups of volumes, even if some fail, and names the data that is left out. Returns the operations.
pub(crate) async fn back_up_volumes(
    ctx: &Context,
    scope: &BackupScope,
    output: &mut Output,
) -> Result<Vec<VolumeOperation>, CliError> {
    let (with_data, unused): (Vec<_>, Vec<_>) = scope.groups.iter().partition(|group| group.has_data);
    // The managers run the backups one after the other, even if this command is interrupted.
    let mut started = Vec::new();
    for group in with_data {
        started.push((group, start(ctx, group.volumes.first().map_or("", String::as_str)).await));
        if let Some((_, Err(CliError::Silent(code)))) = started.last() {
            return Err(CliError::Silent(*code));
        }
    }
    let (mut finished, mut failed) = (Vec::new(), Vec::new());
    for (group, started) in started {
        match async { started?.wait(ctx, output).await }.await {
            Ok(operation) => finished.push(operation),
            Err(error @ CliError::Silent(_)) => return Err(error),
            Err(error) => {
                ctx.note(error);
                failed.extend(group.volumes.iter().map(String::as_str));
            }
        }
    }
    for name in unused.iter().flat_map(|group| &group.volumes) {
        ctx.note(format_args!("Not backed up: volume {name} (no task has used it yet)"));
    }
    scope.omitted.iter().for_each(|mount| ctx.note(format_args!("Not backed up: {} ({})", mount.name, mount.reason)));
    if failed.is_empty() {
        return Ok(finished);
    }
    Err(CliError::text(format!("the backup is incomplete: it failed for {}", failed.join(", "))))
}

/// Starts a backup of a volume. An operation that is in its way, such as a scheduled backup, finishes first.
async fn start(ctx: &Context, name: &str) -> Result<Started, CliError> {
    for _ in 1..ATTEMPTS_MAX {
        match Started::post(ctx, &format!("{}/backup", volume::path(name)), &json!({})).await {
            Err(error @ CliError::Client(ClientError::Daemon { status: 409, .. })) => {
                if !operation::wait_until_idle(ctx, name).await? {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
    Started::post(ctx, &format!("{}/backup", volume::path(name)), &json!({})).await
}

/// Backs up the swarm's state. The leader does that by itself after a volume's backup, and only one can run at a time.
pub(crate) async fn back_up_state(ctx: &Context, output: &mut Output) -> Result<(), CliError> {
    let mut attempts = 0;
    let started = loop {
        attempts += 1;
        let mut all = operation::list(ctx, "").await?.into_iter();
        if let Some(running) = all.find(|other| other.kind == "state-backup" && other.outcome.is_empty()) {
            break Started::from(running);
        }
        match Started::post(ctx, "/swarmlite/backup/upload", &json!({})).await {
            Err(CliError::Client(ClientError::Daemon { status: 409, .. })) if attempts < ATTEMPTS_MAX => {}
            result => break result?,
        }
    };
    started.wait(ctx, output).await.map(drop)
}
