//! The `node upgrade` command.

use crate::client::ClientError;
use crate::commands::plan::{EXIT_CHANGES, PlanFlag};
use crate::commands::provisioning::SourceFlags;
use crate::commands::volume::operation::Output;
use crate::commands::volume::operation::Started;
use crate::context::Context;
use crate::error::CliError;
use clap::Args;
use provision::upgrade::{self, Outcome};

/// Arguments of `node upgrade`.
#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    plan: PlanFlag,
    /// SSH user for nodes that `node add` did not set up; the command connects to USER@HOSTNAME
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
}

/// Runs the command.
pub(super) async fn run(ctx: &Context, args: &UpgradeArgs) -> Result<(), CliError> {
    let source = args.source.options().open(ctx).await?;
    match upgrade::run(ctx, source, args.ssh_user.as_deref(), args.plan.plan, back_up(ctx)).await? {
        Outcome::UpToDate => ctx.line("All nodes are up to date."),
        Outcome::Planned(nodes) => {
            nodes.iter().try_for_each(|node| ctx.line(format!("{node}: would be upgraded")))?;
            Err(CliError::Silent(EXIT_CHANGES))
        }
    }
}

/// Backs up the swarm's state if the swarm has backups, because no earlier release opens the upgraded state.
async fn back_up(ctx: &Context) -> Result<(), CliError> {
    let output = &mut Output::new(false);
    let result = match Started::post(ctx, "/swarmlite/backup/upload", &serde_json::json!({}), output).await {
        // The swarm has no repository, or no key for its state.
        Err(CliError::Client(ClientError::Daemon { status: 400, .. })) => {
            ctx.note("Warning: the upgrade takes no backup of the swarm's state; see `swarmlite backup setup`");
            return Ok(());
        }
        Err(error) => Err(error),
        Ok(started) => started.wait(ctx, output).await.map(drop),
    };
    result.inspect_err(|_| ctx.note("No node was upgraded, because the backup of the swarm's state has failed:"))
}
