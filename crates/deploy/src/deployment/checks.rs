//! Checks the steps of a deployment or a rollback before anything is changed.

use super::{DeploySteps, Deployment, ResolvedService, new_objects};
use crate::compare::is_equivalent;
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::is_limited;
use crate::record::DeploymentRecord;
use crate::{plan, validate};
use docker_api::client::ClientError;
use docker_api::{Hazard, ServiceSpec, StackChanges, ValidationError};
use stack::Stack;

impl Deployment<'_> {
    /// Returns the changes that the steps make, in the form that every release since 0.2.0 validates.
    pub(super) fn changes(&self, stack: &Stack, steps: &DeploySteps<'_>) -> StackChanges {
        let is_unchanged =
            |spec: &ServiceSpec| self.existing.get(&spec.name).is_some_and(|s| is_equivalent(&s.spec, spec));
        let changed = steps.order.iter().map(|at| &steps.resolved[*at].spec).filter(|spec| !is_unchanged(spec));
        let exists = self.existence(steps);
        StackChanges {
            networks: steps.new_networks.iter().map(|network| (*network).clone()).collect(),
            secrets: validate::secrets_to_check(stack, |name| exists("secret", name)),
            configs: stack.configs.clone(),
            removed_services: self.to_remove.iter().cloned().collect(),
            services: steps.port_releases.iter().chain(changed).cloned().collect(),
            skip_canaries: self.is_rollback(),
            copy_name: self.copy.as_ref().map(|_| self.stack.to_owned()).unwrap_or_default(),
            copy: self.copy.as_ref().map(|copy| copy.request.clone()),
            images: validate::built_images(stack),
            ..StackChanges::default()
        }
    }

    /// Returns a function that tells whether an object of a kind and name exists already.
    pub(super) fn existence(&self, steps: &DeploySteps<'_>) -> impl Fn(&str, &str) -> bool {
        let new = new_objects(&steps.new_networks, &steps.files);
        move |kind, name| match kind {
            "service" => self.existing.contains_key(name),
            ValidationError::STACK_COPY => !self.existing.is_empty(),
            _ => !new.contains(&(kind, name)),
        }
    }

    /// Fails if the swarm would reject one of the changes. Returns the hazards that are not accepted yet.
    pub(super) async fn validate(
        &self,
        stack: &Stack,
        steps: &DeploySteps<'_>,
        changes: &StackChanges,
    ) -> Result<Vec<Hazard>, CommandError> {
        let hazards = validate::against_swarm(self.ctx, stack, changes.clone(), self.existence(steps)).await?;
        if changes.deployment.is_none() {
            self.check_grant(steps).await?;
        }
        Ok(hazards)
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
        if self.is_rollback() || self.add_version(&mut record, &live, "", &steps.deployed).is_some() {
            return Ok(());
        }
        unless_denied(format!("record stack {}", self.stack), record.check_write(self.ctx, self.stack).await)
    }
}
