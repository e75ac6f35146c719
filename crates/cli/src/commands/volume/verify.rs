//! The `volume verify` command, which runs a restore drill.

use super::operation::get_with_retries;
use super::{describe, path};
use crate::client::decode;
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use docker_api::DrillSummary;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Every drill is queued briefly, so only a longer wait is reported.
const QUEUE_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// Arguments of `volume verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// Exit immediately instead of waiting for the result
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Volume name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) volume: String,
}

/// Requests a drill, and waits for its result.
pub(super) async fn verify(ctx: &Context, args: &VerifyArgs) -> Result<(), CliError> {
    let (name, path) = (&args.volume, format!("{}/verify", path(&args.volume)));
    let response = ctx.client.post(&path, &[], &serde_json::json!({})).await?;
    let mut drill: DrillSummary = decode(&format!("POST {path}"), &response)?;
    let background = || {
        ctx.note(format_args!(
            "The restore drill of volume {name} continues in the background. `swarmlite volume ls` shows its result."
        ));
    };
    if args.detach {
        background();
        return Ok(());
    }
    let earlier = drill.last.as_ref().filter(|_| !drill.state.is_empty()).map(|passed| passed.time);
    until_interrupted(follow(ctx, &path, &mut drill, args.quiet)).await.inspect_err(|_| background())?;
    match &drill.last {
        Some(passed) if drill.error.is_empty() && Some(passed.time) != earlier => {
            ctx.line(describe::passed_drill(name, passed))?;
            describe::drill_caveats(name, passed).into_iter().for_each(|caveat| ctx.note(caveat));
            Ok(())
        }
        _ if drill.error.is_empty() => {
            Err(CliError::text(format!("the restore drill of volume {name} ended without a result; run it again")))
        }
        _ => {
            if !drill.logs.is_empty() {
                ctx.note(format_args!("The container's last lines:\n  | {}", drill.logs.join("\n  | ")));
            }
            Err(CliError::text(format!("the restore drill of volume {name} failed: {}", drill.error)))
        }
    }
}

/// Polls the daemon and updates `drill` until no drill of the volume is requested or in progress.
async fn follow(ctx: &Context, path: &str, drill: &mut DrillSummary, quiet: bool) -> Result<(), CliError> {
    let (started, mut shown) = (Instant::now(), "");
    loop {
        let line = match drill.state.as_str() {
            "" => return Ok(()),
            "queued" if started.elapsed() >= QUEUE_NOTICE_DELAY => "Waiting for a backup or another drill to finish",
            "restoring" => "Restoring the newest backup into a temporary volume",
            "checking" => "Starting the service on the restored data",
            _ => shown,
        };
        if !quiet && line != shown {
            ctx.line(line)?;
        }
        shown = line;
        tokio::time::sleep(POLL_INTERVAL).await;
        *drill = get_with_retries(ctx, path, &[]).await?;
    }
}
