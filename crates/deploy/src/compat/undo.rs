//! Cleans up after a failed `stack deploy`. A deployment can fail even after it has passed validation, for example if
//! another client publishes one of its ports first.

use crate::change_set::ChangeSet;
use crate::context::Context;
use crate::error::CommandError;
use crate::record::DeploymentRecord;
use docker_api::client::{ClientError, escape};
use std::collections::BTreeMap;

/// The networks, secrets and configs that a deployment has created, by kind and name.
pub(super) type CreatedObjects = Vec<(&'static str, String)>;

/// If this was the stack's first deployment, removes the objects that it created, and the services in `ids`. Returns
/// `error`, extended with a line that describes the resulting state of the stack.
///
/// An existing stack is not rolled back. A rollback restarts services and reruns jobs, so the decision is left to the
/// operator.
pub(super) async fn after_failure(
    ctx: &dyn Context,
    set: &ChangeSet<'_>,
    error: CommandError,
    ids: &BTreeMap<String, String>,
    created: &CreatedObjects,
) -> CommandError {
    let (stack, is_first) = (set.stack_name, set.is_first);
    if matches!(error, CommandError::Silent(_)) || (created.is_empty() && !set.is_rollback()) {
        return error;
    }
    if set.is_rollback() {
        return CommandError::text(format!(
            "{error}\nStack {stack} may be partly rolled back: run the same command again to finish."
        ));
    }
    // Until this deployment is recorded, a rollback would undo the previous one.
    if !is_first && !created.contains(&("config", DeploymentRecord::name(stack))) {
        return CommandError::text(format!("{error}\nThe services of stack {stack} were not changed."));
    }
    if !is_first {
        return CommandError::text(format!(
            "{error}\nStack {stack} may be partly updated: deploy it again, or run \
             `swarmlite stack rollback {stack}` if `swarmlite stack deploy` recorded the previous deployment."
        ));
    }
    let services = ids.iter().map(|(name, id)| ("service", name, id));
    for (kind, name, id_or_name) in services.chain(created.iter().rev().map(|(kind, name)| (*kind, name, name))) {
        match ctx.client().delete(&format!("/{kind}s/{}", escape(id_or_name)), &[]).await {
            Ok(()) | Err(ClientError::Daemon { status: 404, .. }) => {}
            Err(cleanup) => {
                return CommandError::text(format!(
                    "{error}\nfailed to remove {kind} {name} of the incomplete stack: {cleanup}\n\
                     Once this error is resolved, run `swarmlite stack rm {stack}` to finish the cleanup."
                ));
            }
        }
    }
    CommandError::text(format!("{error}\nThe objects that this deployment created were removed."))
}
