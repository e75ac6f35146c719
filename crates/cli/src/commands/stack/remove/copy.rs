//! The removal of a stack copy. The leader deletes the copy, so a user who may only deploy it can remove it too.

use crate::client::{ClientError, escape};
use crate::commands::volume::get_with_retries;
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::whole_seconds;
use deploy::removal::{self, POLL_INTERVAL};
use docker_api::{GoDuration, StackCopy};
use tokio::time::Instant;

/// Makes the copy expire, and waits until nothing of it remains.
pub(super) async fn remove(ctx: &Context, stack: &str, found: &StackCopy, timeout: GoDuration) -> Result<(), CliError> {
    ctx.line(format_args!("Removing stack copy {stack} and its volumes"))?;
    let path = path(stack);
    unless_missing(ctx.client.delete(&path, &[]).await)?;
    let (started, mut waiting) = (Instant::now(), String::new());
    while let Some(copy) = unless_missing(get_with_retries::<StackCopy>(ctx, &path, &[]).await)? {
        // A deployment that waited for the removal has created a new copy.
        if copy.created_at != found.created_at {
            break;
        }
        if copy.waiting != waiting && !copy.waiting.is_empty() {
            ctx.line(format_args!("Waiting: {}", copy.waiting))?;
            waiting = copy.waiting;
        }
        if started.elapsed() >= timeout.to_std().unwrap_or_default() {
            return Err(CliError::text(format!(
                "stack copy {stack} was not removed within {timeout}, and its removal continues in the background; to \
                 wait again, repeat the command"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Says how long the volumes stay if the stack is a copy.
pub(super) async fn note_remaining_volumes(ctx: &Context, stack: &str) {
    let Ok(Some(copy)) = removal::find_copy(ctx, stack).await else { return };
    if copy.phase == "expired" {
        ctx.note(format_args!(
            "Note: stack {stack} is an expired copy. To free its name, run `swarmlite stack rm --volumes {stack}`."
        ));
    }
    if copy.phase == "removing" || copy.volumes.is_empty() {
        return;
    }
    let until = copy.expires_at.map(|at| format!(" until it expires at {}", whole_seconds(at))).unwrap_or_default();
    ctx.note(format_args!(
        "Note: stack {stack} is a copy, and its volumes stay{until}. To delete them now, run `swarmlite stack rm \
         --volumes {stack}`."
    ));
}

fn path(stack: &str) -> String {
    format!("/swarmlite/stack-copies/{}", escape(stack))
}

fn unless_missing<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}
