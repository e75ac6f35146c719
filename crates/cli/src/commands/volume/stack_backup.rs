//! Requests the backups of `backup run`, `backup setup` and `deploy --backup`, and shows their progress.

use super::operation::{self, Output, Started};
use crate::context::Context;
use crate::error::CliError;
use docker_api::{BackupRun, VolumeOperation};
use serde_json::json;

/// Backs up a stack or all services, and returns the operations. Fails if the result lacks any data.
pub(crate) async fn back_up(
    ctx: &Context,
    stack: Option<&str>,
    output: &mut Output,
) -> Result<Vec<VolumeOperation>, CliError> {
    let query = [("stack", stack.unwrap_or_default().to_owned())];
    let BackupRun { operations, missing, .. } = loop {
        let before = operation::running_tasks(ctx).await;
        let mut run: BackupRun =
            deploy::backup::request(ctx, "POST", "/swarmlite/backup/run", &query, Some(&json!({}))).await?;
        match run.waits_for.take() {
            Some(other) => operation::wait_for_other(ctx, other).await?,
            None => {
                output.before = before;
                break run;
            }
        }
    };
    let (mut finished, mut is_complete) = (Vec::new(), missing.is_empty());
    for operation in operations {
        match Started::from(operation).wait(ctx, output).await {
            Ok(operation) => finished.push(operation),
            Err(error @ CliError::Silent(_)) => return Err(error),
            Err(error) => {
                ctx.note(error);
                is_complete = false;
            }
        }
    }
    missing.iter().for_each(|gap| ctx.note(format_args!("Not backed up: {gap}")));
    if is_complete { Ok(finished) } else { Err(CliError::text("the backup is incomplete")) }
}
