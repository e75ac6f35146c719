//! Offers to restore the volumes that a deployment would start empty, although another swarm has left backups of them.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::client::{decode, escape};
use docker_api::{Hazard, VolumeOperation, VolumeRestoreRequest};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Asks whether to restore the volumes of these hazards, and restores them on one node if the user agrees.
pub(super) async fn offer_restore(ctx: &dyn Context, hazards: &[Hazard]) -> Result<(), CommandError> {
    if hazards.is_empty() {
        return Ok(());
    }
    let lines = String::from_iter(hazards.iter().map(|hazard| format!("\n  {}", hazard.message)));
    let question = format!("This deployment would:{lines}\nRestore the backups first? [y, or n to start empty] ");
    match ctx.ask(&question).await?.as_str() {
        "y" | "yes" => {}
        "n" | "no" => return Ok(()),
        _ => return Err(CommandError::text("the deployment needs the answer y or n\nNothing was changed.")),
    }
    let mut node = String::new();
    for hazard in hazards {
        ctx.step(&format!("Restoring volume {}", hazard.item))?;
        node = restore(ctx, &hazard.item, node).await?;
    }
    Ok(())
}

/// Restores a volume on `node`, or on the best node if that is empty. Returns the ID of the node. The leader limits the
/// time of each phase.
async fn restore(ctx: &dyn Context, volume: &str, node: String) -> Result<String, CommandError> {
    let path = format!("/swarmlite/volumes/{}/restore", escape(volume));
    let request = VolumeRestoreRequest { node, ..VolumeRestoreRequest::default() };
    let mut operation: VolumeOperation =
        decode(&format!("POST {path}"), &ctx.client().post(&path, &[], &request).await?)?;
    let path = format!("/swarmlite/volume-operations/{}", operation.id);
    while operation.outcome.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = ctx.client().get(&path, &[]).await?;
    }
    match operation.target {
        Some(target) if operation.outcome == "succeeded" => Ok(target.id),
        _ => Err(CommandError::text(format!(
            "failed to restore volume {volume}: {}\nNo service was changed. Deploy again to retry.",
            if operation.error.is_empty() { "the restore was canceled" } else { &operation.error }
        ))),
    }
}
