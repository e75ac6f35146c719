//! Cleanup after a deployment that passed validation and then failed, for example because another client took a port meanwhile.

use super::Deployment;
use crate::client::{ClientError, escape};
use crate::error::CliError;

impl Deployment<'_> {
    /// Removes the objects of a failed first deployment, and returns `error` with the state of the stack added.
    ///
    /// An existing stack is not reverted: that would restart services and rerun jobs, which the operator should decide.
    pub(super) async fn after_failure(
        &self,
        error: CliError,
        is_first: bool,
        created: Vec<(&str, String)>,
    ) -> CliError {
        let stack = self.stack;
        if matches!(error, CliError::Silent(_)) || created.is_empty() {
            return error;
        }
        if !is_first {
            return CliError::text(format!(
                "{error}\nStack {stack} may be partly updated: deploy it again, or run `swarmlite stack rollback {stack}`."
            ));
        }
        let services = self.ids.values().map(|id| ("service", id));
        for (kind, name) in services.chain(created.iter().rev().map(|(kind, name)| (*kind, name))) {
            match self.ctx.client.delete(&format!("/{kind}s/{}", escape(name)), &[]).await {
                Ok(()) | Err(ClientError::Daemon { status: 404, .. }) => {}
                Err(cleanup) => {
                    return CliError::text(format!(
                        "{error}\nfailed to remove {kind} {name} of the incomplete stack: {cleanup}; run `swarmlite stack rm {stack}`"
                    ));
                }
            }
        }
        CliError::text(format!("{error}\nThe objects that this deployment created were removed."))
    }
}
