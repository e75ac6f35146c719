//! Records the variables and files of each version, and refuses a deployment that leaves one of them out by accident.
//! Leaving one out can remove a password or a login, so `--yes` does not suffice.

use super::{Deployment, DeploymentRecord};
use crate::error::CommandError;
use crate::record::Inputs;
use crate::variables::files_to_record;
use docker_api::SecretOrConfigSpec;
use text::shell_word;

impl Deployment<'_> {
    /// Fails if the stack's last deployment had a file or a value that this one lacks, unless the user has said so.
    pub(super) async fn refuse_missing_inputs(&self) -> Result<(), CommandError> {
        let is_guarded =
            self.options.policy.refuses_hazards || self.ctx.state().is_some_and(|state| state.policy.refuses_hazards);
        let Some(own) = self.options.variables.as_ref().filter(|_| is_guarded) else { return Ok(()) };
        let had = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default().inputs(None);
        let refusal = |reason: String| {
            Err(CommandError::text(format!("cannot deploy stack {}: {reason}\nNothing was changed.", self.stack)))
        };
        let (origin, files) = match own.has_chosen_files() {
            true => ("", Vec::new()),
            false if self.session.is_deployed() || !had.files.is_empty() => ("its last deployment had", had.files),
            false => ("Docker Compose ran it with", self.files_of_compose().await?),
        };
        if !files.is_empty() {
            return refusal(format!(
                "{origin} other files than the default one. Add{}, or put this line into `.env`:\n  \
                 COMPOSE_FILE={}\nTo deploy only the default file, name it with -c.",
                String::from_iter(files.iter().map(|file| format!(" -c {}", shell_word(file)))),
                files.join(":")
            ));
        }
        let lost = had.variables.intersection(&own.empty).filter(|name| !self.options.allowed_empty.contains(name));
        let lost = Vec::from_iter(lost.map(String::as_str));
        if lost.is_empty() {
            return Ok(());
        }
        refusal(format!(
            "its last deployment had a value for {}, which the files still use. Set each variable in the environment or \
             in `.env`, or to leave it empty, add{}.",
            lost.join(", "),
            String::from_iter(lost.iter().map(|name| format!(" --allow-empty {}", shell_word(name))))
        ))
    }

    /// Returns the files of the Compose project that a first deployment takes over, unless that had only the default one.
    async fn files_of_compose(&self) -> Result<Vec<String>, CommandError> {
        let containers = if self.copy.is_none() { self.project_containers().await? } else { Vec::new() };
        // Another server can run a project of the same name.
        let stopped = containers.into_iter().filter(|own| !own.is_running).map(|own| files_to_record(own.files));
        Ok(stopped.max_by_key(Vec::len).unwrap_or_default())
    }

    /// Returns the inputs to record with the new version. Without files, they stay as they were.
    pub(super) fn inputs(&self, record: &DeploymentRecord) -> Inputs {
        self.options.variables.as_ref().map_or_else(|| record.inputs(self.restores), |own| own.inputs.clone())
    }

    /// Returns the record in which the repeated version `number` has these inputs, unless it has them already.
    pub(super) async fn amended_record(
        &self,
        number: u64,
        inputs: Inputs,
    ) -> Result<Option<SecretOrConfigSpec>, CommandError> {
        let mut record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let mut stamps = record.versions.iter_mut().map(|version| &mut version.stamp);
        let Some(stamp) = stamps.find(|stamp| stamp.number == number && stamp.inputs != inputs) else {
            return Ok(None);
        };
        stamp.inputs = inputs;
        let whole = record.to_config(self.ctx, self.stack).filter(|(_, count)| *count == record.versions.len());
        Ok(whole.map(|(config, _)| config))
    }
}
