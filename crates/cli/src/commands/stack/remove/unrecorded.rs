//! Deletes the volumes of a stack that the swarm has no record of. Only the nodes know them, by the stack's label.

use crate::client::{ClientError, escape};
use crate::context::{Context, each};
use crate::error::CliError;
use docker_api::{StackVolume, StackVolumeList};
use std::collections::BTreeSet;
use std::time::Duration;

/// Slightly longer than the time that the daemon gives a node to delete a volume.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3700);

/// The volumes and nodes that the command has reported as skipped. A later search skips them too, because only the
/// stack's services show which volumes are external.
#[derive(Clone, Default)]
pub(super) struct Kept {
    /// The names of volumes.
    pub(super) volumes: BTreeSet<String>,
    /// The IDs of the nodes that could not be searched.
    nodes: BTreeSet<String>,
}

/// Returns the volumes that have the stack's label and are not `kept`, or `None` if the daemon runs an earlier release.
/// Names the nodes that cannot be searched, and adds them to `kept`.
pub(super) async fn search(
    ctx: &Context,
    stack: &str,
    kept: &mut Kept,
) -> Result<Option<Vec<StackVolume>>, ClientError> {
    let mut list = match ctx.client.get::<StackVolumeList>(&path(stack), &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => {
            note_unsearched(ctx, stack, "the nodes", "the daemon runs an earlier release");
            return Ok(None);
        }
        other => other?,
    };
    for unsearched in &list.unsearched {
        if kept.nodes.insert(unsearched.node.id.clone()) {
            note_unsearched(ctx, stack, &format!("node {}", unsearched.node.hostname), &unsearched.error);
        }
    }
    list.volumes.retain(|volume| !kept.volumes.contains(&volume.name) && !kept.nodes.contains(&volume.node.id));
    Ok(Some(list.volumes))
}

/// Deletes each volume that still has the stack's label, or says why it stays. Call this once the tasks have stopped,
/// because they can create volumes until then. `confirmed` has the volumes that the user agreed to delete, or is `None`
/// for all.
pub(super) async fn delete(
    ctx: &Context,
    stack: &str,
    mut kept: Kept,
    confirmed: Option<&BTreeSet<String>>,
) -> Result<(), CliError> {
    let volumes = search(ctx, stack, &mut kept).await?.unwrap_or_default();
    each!(ctx, &volumes, async |StackVolume { name, node, keep_reason }: &StackVolume| {
        let volume = format!("volume {name} on node {}", node.hostname);
        if !keep_reason.is_empty() {
            ctx.note(format_args!("Keeping {volume}: {keep_reason}"));
        } else if confirmed.is_some_and(|names| !names.contains(name)) {
            ctx.note(format_args!(
                "Keeping {volume}: it appeared after the confirmation; to delete it, repeat the command"
            ));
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
