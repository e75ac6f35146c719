//! Checks the steps of a deployment or a rollback before anything is changed.

use super::{DeploySteps, Deployment, ResolvedService, new_objects};
use crate::compare::is_equivalent;
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::is_limited;
use crate::record::DeploymentRecord;
use crate::{plan, validate};
use docker_api::client::ClientError;
use docker_api::{ServiceSpec, ValidateRequest, ValidationError};
use stack::Stack;

impl Deployment<'_> {
    /// Fails if the swarm would reject one of the steps. Returns the changes that it checked.
    pub(super) async fn validate(
        &self,
        stack: &Stack,
        steps: &DeploySteps<'_>,
    ) -> Result<ValidateRequest, CommandError> {
        let is_unchanged =
            |spec: &ServiceSpec| self.existing.get(&spec.name).is_some_and(|s| is_equivalent(&s.spec, spec));
        let changed = steps.order.iter().map(|at| &steps.resolved[*at].spec).filter(|spec| !is_unchanged(spec));
        let new = new_objects(&steps.new_networks, &steps.files);
        let exists = |kind: &str, name: &str| match kind {
            "service" => self.existing.contains_key(name),
            ValidationError::STACK_COPY => !self.existing.is_empty(),
            _ => !new.contains(&(kind, name)),
        };
        let changes = ValidateRequest {
            networks: steps.new_networks.iter().map(|network| (*network).clone()).collect(),
            secrets: validate::secrets_to_check(stack, |name| exists("secret", name)),
            configs: stack.configs.clone(),
            removed_services: self.to_remove.iter().cloned().collect(),
            services: steps.port_releases.iter().chain(changed).cloned().collect(),
            skip_canaries: self.is_rollback(),
            copy_name: self.copy.as_ref().map(|_| self.stack.to_owned()).unwrap_or_default(),
            copy: self.copy.as_ref().map(|copy| copy.request.clone()),
            images: validate::built_images(stack),
            ..ValidateRequest::default()
        };
        validate::against_swarm(self.ctx, stack, changes.clone(), exists).await?;
        self.check_grant(steps).await?;
        Ok(changes)
    }

    /// Fails if a grant denies a step that the validation of the changes leaves out, because it concerns services that
    /// stay as they are or are removed: recording them, or renewing their credentials.
    async fn check_grant(&self, steps: &DeploySteps<'_>) -> Result<(), CommandError> {
        if !is_limited(self.ctx).await {
            return Ok(());
        }
        let unless_denied = |step: String, result: Result<(), CommandError>| match result {
            Err(CommandError::Client(error @ ClientError::Daemon { status: 403, .. })) => {
                Err(CommandError::text(format!("failed to {step}: {error}\nNothing was changed.")))
            }
            // Any other error is the step's own to handle.
            _ => Ok(()),
        };
        for ResolvedService { spec, auth, .. } in steps.resolved.iter().filter(|service| !service.auth.is_empty()) {
            let Some(old) = self.existing.get(&spec.name).filter(|old| is_equivalent(&old.spec, spec)) else {
                continue;
            };
            let path = format!("/swarmlite/services/{}/registry-auth", old.id);
            let (version, body) = ([("version", old.version.index.to_string())], serde_json::json!({}));
            let tried = plan::request(self.ctx, &path, &version, &body, auth).await;
            unless_denied(format!("update service {}", spec.name), tried.map(drop))?;
        }
        let mut record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let live = LiveStack::read(self.ctx, &self.existing).await?;
        if self.is_rollback() || !self.add_deployment(&mut record, &live, "", &steps.deployed) {
            return Ok(());
        }
        unless_denied(format!("record stack {}", self.stack), record.check_write(self.ctx, self.stack).await)
    }
}
