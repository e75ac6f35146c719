//! Finds the volumes of a stack that the swarm has no record of. Only the nodes know them, by the stack's label.

use crate::context::Context;
use docker_api::client::{ClientError, escape};
use docker_api::{StackVolume, StackVolumeList};
use std::collections::BTreeSet;

/// The volumes and nodes that the command has reported as skipped. A later search skips them too, because only the
/// stack's services show which volumes are external.
#[derive(Clone, Default)]
pub(super) struct Kept {
    /// The names of volumes.
    pub(super) volumes: BTreeSet<String>,
    /// The IDs of the nodes that could not be searched.
    nodes: BTreeSet<String>,
}

/// Returns the volumes that have the stack's label and are not `kept`.
/// Names the nodes that cannot be searched, and adds them to `kept`.
pub(super) async fn search(ctx: &dyn Context, stack: &str, kept: &mut Kept) -> Result<Vec<StackVolume>, ClientError> {
    let path = format!("/swarmlite/stacks/{}/volumes", escape(stack));
    let mut list: StackVolumeList = ctx.client().get(&path, &[]).await?;
    for unsearched in &list.unsearched {
        if kept.nodes.insert(unsearched.node.id.clone()) {
            note_unsearched(ctx, stack, &format!("node {}", unsearched.node.hostname), &unsearched.error);
        }
    }
    list.volumes.retain(|volume| !kept.volumes.contains(&volume.name) && !kept.nodes.contains(&volume.node.id));
    Ok(list.volumes)
}

/// Says that the volumes without a record could not be looked for in `place`.
pub(super) fn note_unsearched(ctx: &dyn Context, stack: &str, place: &str, reason: &str) {
    ctx.warn(&format!(
        "Keeping any unpinned volumes of stack {stack} on {place}: {reason}. To list them, run `docker volume ls \
         --filter label={}={stack}` there.",
        stack::STACK_LABEL
    ));
}
