//! The `swarmlite service promote` command.

use super::{get, progress};
use crate::commands::plan::{self, PlanFlag};
use crate::context::Context;
use crate::error::CliError;
use clap::Args;

/// Arguments of `service promote`.
#[derive(Args, Debug)]
pub(crate) struct PromoteArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    plan: PlanFlag,
    /// Service name or ID
    service: String,
}

pub(super) async fn run(ctx: &Context, args: &PromoteArgs) -> Result<(), CliError> {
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
