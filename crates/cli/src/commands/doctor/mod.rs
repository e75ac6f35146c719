//! The `doctor` command, which checks the swarm and every node, and prints each problem with its remedy.

use crate::commands::network::check;
use crate::context::Context;
use crate::error::CliError;

/// Checks the swarm at the end of `node add`, and prints the findings. Fails with status 1 only if the check of the
/// connections between nodes finds a fault or cannot run, because the other problems do not mean that `node add` failed.
pub(crate) async fn after_node_add(ctx: &Context) -> Result<(), CliError> {
    check::run(ctx, check::CheckArgs::default()).await
}
