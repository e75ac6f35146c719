//! Removes the configs of relative mounts once no version of the stack needs them. Each content has its own config, so
//! that a rollback finds the files of its version.

use super::{DeploySteps, Deployment, DeploymentRecord};
use crate::context::Context;
use crate::error::CommandError;
use docker_api::{SecretOrConfig, Service};
use labels::RELATIVE_MOUNT;
use std::collections::BTreeSet;

impl Deployment<'_> {
    /// Returns the existing configs of relative mounts, if the deployment adds another one.
    pub(super) async fn earlier_files(&self, steps: &DeploySteps<'_>) -> Result<Vec<SecretOrConfig>, CommandError> {
        if !steps.files.iter().any(|(_, file, existing)| existing.is_none() && file.labels.contains_key(RELATIVE_MOUNT))
        {
            return Ok(Vec::new());
        }
        let mut configs = self.ctx.lookup().configs(self.stack).await?;
        configs.retain(|config| config.spec.labels.contains_key(RELATIVE_MOUNT));
        Ok(configs)
    }

    /// Removes those of the configs to which neither the stack nor one of its services can roll back.
    pub(super) async fn remove_unused_files(&self, configs: Vec<SecretOrConfig>) -> Result<(), CommandError> {
        if configs.is_empty() {
            return Ok(());
        }
        let live = self.session.live();
        let record = DeploymentRecord::read(&live, self.stack).await?.unwrap_or_default();
        let services: Vec<Service> = live.lookup().services(self.stack).await?;
        let recorded = record.versions.iter().flat_map(|version| &version.specs.services);
        let current = services.iter().flat_map(|service| service.previous_spec.iter().chain([&service.spec]));
        let references =
            recorded.chain(current).flat_map(|spec| &spec.task_template.container_spec).flat_map(|c| &c.configs);
        let used = references.map(|reference| &reference.config_name).collect::<BTreeSet<_>>();
        for config in configs.iter().filter(|config| !used.contains(&config.spec.name)) {
            self.ctx.client().delete(&format!("/configs/{}", config.id), &[]).await?;
        }
        Ok(())
    }
}
