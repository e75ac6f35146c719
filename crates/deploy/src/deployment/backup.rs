//! The backup that `deploy --backup` takes once the deployment is known to be valid.

use super::Deployment;
use crate::error::CommandError;
use async_trait::async_trait;

/// Takes the backups of a stack, and shows their progress.
#[async_trait(?Send)]
pub trait StackBackup {
    /// Backs up the stack's volumes, and returns the IDs of the operations.
    async fn back_up(&self, stack: &str) -> Result<Vec<String>, CommandError>;
}

impl Deployment<'_> {
    /// Takes the backup if the options ask for one. Returns true if the deployment must start over from the new state.
    pub(super) async fn back_up(&mut self) -> Result<bool, CommandError> {
        let (Some(backup), stack) = (&self.options.backup, self.stack) else { return Ok(false) };
        if self.existing.is_empty() || self.copy.is_some() {
            let reason = if self.copy.is_some() { "is a copy" } else { "is not deployed yet" };
            self.ctx.warn(&format!("Note: no backup is taken, because stack {stack} {reason}"));
            return Ok(false);
        }
        self.ctx.step(&format!("Backing up stack {stack}"))?;
        self.backups = backup.back_up(stack).await.map_err(|error| match error {
            CommandError::Silent(_) => error,
            _ => CommandError::text(format!("{error}\nStack {stack} was not deployed, because its backup failed.")),
        })?;
        if self.backups.is_empty() {
            self.ctx.warn(&format!("Note: stack {stack} has no volumes to back up"));
        }
        self.session.refresh().await?;
        Ok(true)
    }

    /// Says that a deployment without a commit cannot record its backup.
    pub(super) fn warn_if_backup_is_unrecorded(&self, is_committed: bool) {
        if !is_committed && !self.backups.is_empty() {
            self.ctx.warn("Warning: no version records the backup; `swarmlite backup restore` can still restore it");
        }
    }
}
