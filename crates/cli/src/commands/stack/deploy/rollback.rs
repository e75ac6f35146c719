//! The `stack rollback` command, and the history that deployments keep for it.

use super::{DeployFlags, DeployedSpecs, Deployment, DeploymentRecord, names, stack_name};
use crate::commands::stack::drift::LiveStack;
use crate::context::Context;
use crate::error::CliError;
use clap::Args;

/// Arguments of `stack rollback`.
#[derive(Args, Debug)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    flags: DeployFlags,
    /// Roll back even if services were changed after the last deployment, and discard those changes
    #[arg(long)]
    force: bool,
    /// Stack name
    #[arg(value_parser = stack_name)]
    stack: String,
}

/// Redeploys the previous deployment.
pub(crate) async fn run(ctx: &Context, args: &RollbackArgs) -> Result<(), CliError> {
    let record = DeploymentRecord::read(ctx, &args.stack).await?.unwrap_or_default();
    let Some(before) = record.before.clone() else {
        return Err(CliError::text(format!(
            "no previous deployment of stack {0} is recorded: `swarmlite stack deploy` has not updated the stack, or could not record the update; deploy the earlier Compose file instead",
            args.stack
        )));
    };
    let new = Deployment::new(ctx, &args.stack, &args.flags).await?;
    LiveStack::read(ctx, &new.existing).await?.check_rollback(ctx, &args.stack, &record, args.force)?;
    // Remove only the services that the last deployment added.
    let to_remove = &names(&record.now.services) - &names(&before.services);
    Deployment { to_remove, is_rollback: true, ..new }.run(before.into()).await
}

impl Deployment<'_> {
    /// Records a deployment together with the state that it replaces. A repeated deployment is recorded only if it
    /// undoes the change of another client.
    pub(super) async fn record_deployment(&self, now: DeployedSpecs) -> Result<(), CliError> {
        let mut before = None;
        if let Some(record) = DeploymentRecord::read(self.ctx, self.stack).await? {
            let live = LiveStack::read(self.ctx, &self.existing).await?;
            let changed = live.changed(&record);
            if record.now == now && !now.services.iter().any(|spec| changed.contains(spec.name.as_str())) {
                return Ok(());
            }
            before = Some(live.replaced_by(record.now, &(&names(&now.services) | &self.to_remove)));
        }
        DeploymentRecord::write(self.ctx, self.stack, now, before).await
    }

    /// Records a rollback after all its changes were applied. If it were recorded first, retrying a failed rollback
    /// would restore the version that it replaces.
    pub(super) async fn record_rollback(&self, restored: DeployedSpecs) -> Result<(), CliError> {
        let save = async {
            let undone = DeploymentRecord::read(self.ctx, self.stack).await?.map(|record| record.now);
            DeploymentRecord::write(self.ctx, self.stack, restored, undone).await
        };
        // The write may have been applied despite an error, so do not suggest a retry.
        save.await.map_err(|error| {
            CliError::text(format!(
                "stack {} was rolled back, but saving its history failed: {error}\nDo not repeat the rollback, which \
                 could undo it.",
                self.stack
            ))
        })
    }
}
