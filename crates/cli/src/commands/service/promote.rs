//! The `swarmlite service promote` command, which approves a service's canary tasks so that its update continues.

use super::{RolloutArgs, get, progress};
use crate::commands::plan;
use crate::context::Context;
use crate::error::CliError;

pub(super) async fn run(ctx: &Context, args: &RolloutArgs) -> Result<(), CliError> {
    let service = get(ctx, &args.service).await?;
    let path = format!("/swarmlite/services/{}/promote", service.id);
    let (query, body) = ([("version", service.version.index.to_string())], serde_json::json!({}));
    if args.plan.plan {
        return plan::post(ctx, &path, &query, &body, &[]).await;
    }
    ctx.client.post(&path, &query, &body).await?;
    ctx.line(&args.service)?;
    if args.detach { Ok(()) } else { progress::wait(ctx, &service.id, args.quiet).await }
}
