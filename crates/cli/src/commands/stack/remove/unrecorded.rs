//! Deletes the volumes of a stack that the swarm has no record of. Only the nodes know them, by the stack's label.

use crate::client::{ClientError, escape};
use crate::context::{Context, each};
use crate::error::CliError;
use docker_api::{StackVolume, StackVolumeList};
use std::collections::BTreeSet;
use std::time::Duration;

/// Slightly longer than the time that the daemon gives a node to delete a volume.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3700);

/// Returns the volumes that have the stack's label on their nodes, or `None` if the daemon runs an earlier release.
pub(super) async fn search(ctx: &Context, stack: &str) -> Result<Option<StackVolumeList>, ClientError> {
    match ctx.client.get(&path(stack), &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// Deletes each volume that still has the stack's label, or says why it stays. Call this once the tasks have stopped,
/// because they can create volumes until then. `kept` has the volumes that the user already knows to stay. `confirmed`
/// has those that the user agreed to delete, or is `None` for all.
pub(super) async fn delete(
    ctx: &Context,
    stack: &str,
    kept: &BTreeSet<String>,
    confirmed: Option<&BTreeSet<String>>,
) -> Result<(), CliError> {
    let Some(list) = search(ctx, stack).await? else {
        note_unsearched(ctx, stack, "the nodes", "the daemon runs an earlier release");
        return Ok(());
    };
    for unsearched in &list.unsearched {
        note_unsearched(ctx, stack, &format!("node {}", unsearched.node.hostname), &unsearched.error);
    }
    let volumes: Vec<&StackVolume> = list.volumes.iter().filter(|volume| !kept.contains(&volume.name)).collect();
    each!(ctx, volumes, async |StackVolume { name, node, keep_reason }: &StackVolume| {
        let volume = format!("volume {name} on node {}", node.hostname);
        if !keep_reason.is_empty() {
            ctx.note(format_args!("Keeping {volume}: {keep_reason}"));
        } else if confirmed.is_some_and(|names| !names.contains(name)) {
            ctx.note(format_args!("Keeping {volume}: you have not confirmed its deletion; repeat the command"));
        } else {
            let target = format!("{}?name={}&node={}", path(stack), escape(name), escape(&node.id));
            ctx.client.send_slow("DELETE", &target, Default::default(), REMOVE_TIMEOUT).await?;
            ctx.line(format!("Deleted {volume}."))?;
        }
        Ok::<_, CliError>(())
    })
}

/// Says that the volumes without a record could not be looked for in `place`.
pub(super) fn note_unsearched(ctx: &Context, stack: &str, place: &str, reason: &str) {
    ctx.note(format_args!(
        "Keeping any unpinned volumes of stack {stack} on {place}: {reason}. To list them, run `docker volume ls \
         --filter label={}={stack}` there.",
        stack::STACK_LABEL
    ));
}

fn path(stack: &str) -> String {
    format!("/swarmlite/stacks/{}/volumes", escape(stack))
}
