//! Applies a deployment request by request: for Docker, for managers up to 0.4.0, and above the transaction limit.

use super::{DeploySteps, Deployment, MAX_CONFLICT_RETRIES, ResolvedService};
use crate::compare::{is_equivalent, is_stable_spec};
use crate::error::CommandError;
use crate::record::DeploymentRecord;
use crate::references;
use crate::update::ServiceUpdate;
use docker_api::client::decode;
use docker_api::{NetworkCreate, SecretOrConfig, SecretOrConfigSpec, Service, ServiceCreateResponse, ServiceSpec};
use stack::Stack;

/// Returns whether a service uses the given `secret` or `config`.
fn uses(spec: &ServiceSpec, kind: &str, name: &str) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| match kind {
        "secret" => container.secrets.iter().any(|secret| secret.secret_name == name),
        _ => container.configs.iter().any(|config| config.config_name == name),
    })
}

impl Deployment<'_> {
    /// Applies validated steps. The error describes the state in which they have left the stack.
    pub(super) async fn apply_in_sequence(
        &mut self,
        stack: &Stack,
        steps: DeploySteps<'_>,
    ) -> Result<(), CommandError> {
        let starts_run = |spec: &&ServiceSpec| {
            let is_job = spec.mode.replicated_job.is_some() || spec.mode.global_job.is_some();
            is_job && self.existing.get(&spec.name).is_none_or(|old| !is_equivalent(&old.spec, spec))
        };
        if self.is_rollback()
            && self.options.policy.skips_old_jobs
            && let Some(job) = steps.resolved.iter().map(|service| &service.spec).find(starts_run)
        {
            return Err(CommandError::text(convert::rollout::old_job_error(&job.name) + "\nNothing was changed."));
        }
        let reason = match self.ctx.state() {
            Some(_) => "its changes exceed the size of one transaction",
            None => "the daemon is Docker's or of an earlier release",
        };
        self.ctx.warn(&format!("Note: this deployment is not atomic, because {reason}"));
        self.session.forget_state();
        let (is_first, mut created) = (steps.is_first, Vec::new());
        let restored = self.is_rollback().then(|| steps.deployed.clone());
        if let Err(error) = self.apply(stack, steps, &mut created).await {
            return Err(self.after_failure(error, is_first, created).await);
        }
        match restored {
            Some(restored) => self.record_rollback(&restored).await,
            None => Ok(()),
        }
    }

    /// Makes the changes. `created` collects the kind and name of each new network, secret and config.
    async fn apply(
        &mut self,
        stack: &Stack,
        steps: DeploySteps<'_>,
        created: &mut Vec<(&'static str, String)>,
    ) -> Result<(), CommandError> {
        let DeploySteps { new_networks, files, mut resolved, order, port_releases, deployed, .. } = steps;
        for network in new_networks {
            self.create_network(network).await?;
            created.push(("network", network.name.clone()));
        }
        let mut to_update = Vec::new();
        for (kind, object, existing) in files {
            match existing {
                Some(existing) => to_update.push((kind, object, existing)),
                None => {
                    self.create_secret_or_config(kind, object).await?;
                    created.push((kind, object.name.clone()));
                }
            }
        }
        for service in resolved.iter_mut().filter(|service| service.needs_new_objects) {
            references::resolve_ids(self.ctx, &mut service.spec).await?;
        }
        // Record a deployment now, because the stack changes from here on even if a later step fails.
        if !self.is_rollback() {
            self.record_version(&deployed).await?;
            created.push(("config", DeploymentRecord::name(self.stack)));
        }
        self.prune().await?;
        for spec in port_releases {
            self.update_service(&self.existing[&spec.name].id, &spec, &[]).await?;
        }
        for (service, resolved) in order.into_iter().map(|at| (&stack.services[at], &resolved[at])) {
            // Update each secret or config together with the first service that uses it. Normally the data is updated
            // just before the service. If this deployment changed a service listed in `depends_on`, send the service
            // update first instead. The swarm then holds back both that update and the new data until the dependency is
            // ready.
            let waits = service.depends_on.keys().any(|name| self.changed.contains(name));
            let own = to_update.extract_if(.., |(kind, object, _)| uses(&service.spec, kind, &object.name)).collect();
            if waits {
                self.apply_service(resolved).await?;
                self.update_secrets_and_configs(own).await?;
            } else {
                self.update_secrets_and_configs(own).await?;
                self.apply_service(resolved).await?;
            }
        }
        self.update_secrets_and_configs(to_update).await
    }

    /// Removes the services that are no longer in the files.
    async fn prune(&self) -> Result<(), CommandError> {
        for service in self.services_to_remove() {
            self.ctx.step(&format!("Removing service {}", service.spec.name))?;
            self.ctx.client().delete(&format!("/services/{}", service.id), &[]).await?;
        }
        Ok(())
    }

    pub(super) fn services_to_remove(&self) -> impl Iterator<Item = &Service> {
        self.existing.values().filter(|service| self.to_remove.contains(&service.spec.name))
    }

    async fn create_network(&self, network: &NetworkCreate) -> Result<(), CommandError> {
        self.ctx.step(&format!("Creating network {}", network.name))?;
        let created = self.ctx.client().post("/networks/create", &[], network).await;
        created
            .map(drop)
            .map_err(|error| CommandError::text(format!("failed to create network {}: {error}", network.name)))
    }

    pub(super) async fn create_secret_or_config(
        &self,
        kind: &str,
        desired: &SecretOrConfigSpec,
    ) -> Result<(), CommandError> {
        self.ctx.step(&format!("Creating {kind} {}", desired.name))?;
        let created = self.ctx.client().post(&format!("/{kind}s/create"), &[], desired).await;
        created
            .map(drop)
            .map_err(|error| CommandError::text(format!("failed to create {kind} {}: {error}", desired.name)))
    }

    /// Updates secrets and configs, given as (kind, desired, existing). The swarm then rolls out the new data to each
    /// service that uses it, according to that service's update settings.
    async fn update_secrets_and_configs(
        &self,
        files: Vec<(&str, &SecretOrConfigSpec, SecretOrConfig)>,
    ) -> Result<(), CommandError> {
        for (kind, desired, mut existing) in files {
            let path = format!("/{kind}s/{}", existing.id);
            let mut conflicts = 0;
            loop {
                let version = [("version", existing.version.index.to_string())];
                let updated = self.ctx.client().post(&format!("{path}/update"), &version, desired).await;
                match updated.map_err(CommandError::Client) {
                    Ok(_) => break,
                    Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                    Err(error) => {
                        return Err(CommandError::text(format!("failed to update {kind} {}: {error}", desired.name)));
                    }
                }
                existing = self.ctx.client().get(&path, &[]).await?;
            }
        }
        Ok(())
    }

    async fn apply_service(&mut self, resolved: &ResolvedService) -> Result<(), CommandError> {
        let ResolvedService { spec, auth, warning, .. } = resolved;
        let (id, is_changed) = match self.existing.get(&spec.name) {
            Some(existing) => (existing.id.clone(), self.update_service(&existing.id, spec, auth).await?),
            None => (self.create_service(spec, auth).await?, true),
        };
        warning.iter().for_each(|warning| self.ctx.warn(warning));
        if is_changed {
            self.changed.insert(spec.name.clone());
        }
        self.ids.insert(spec.name.clone(), id);
        Ok(())
    }

    async fn create_service(
        &self,
        spec: &ServiceSpec,
        auth: &[(&'static str, String)],
    ) -> Result<String, CommandError> {
        self.ctx.step(&format!("Creating service {}", spec.name))?;
        let created = self.ctx.client().post_with("/services/create", &[], spec, auth).await;
        let created =
            created.map_err(|error| CommandError::text(format!("failed to create service {}: {error}", spec.name)))?;
        let created: ServiceCreateResponse = decode("POST /services/create", &created)?;
        created.warnings.iter().flatten().for_each(|warning| self.ctx.warn(warning));
        Ok(created.id)
    }

    /// Updates a service if it differs from `spec`, and returns whether it differed. An unchanged service only receives
    /// the registry credentials, because even an identical update reruns a job.
    async fn update_service(
        &self,
        id: &str,
        spec: &ServiceSpec,
        auth: &[(&'static str, String)],
    ) -> Result<bool, CommandError> {
        let mut conflicts = 0;
        loop {
            // Fetch the service again, because another client or the swarm may have changed it.
            let existing = self.ctx.client().get::<Service>(&format!("/services/{id}"), &[]).await?;
            let mut spec = spec.clone();
            spec.task_template.force_update =
                spec.task_template.force_update.max(existing.spec.task_template.force_update);
            let is_changed = !is_equivalent(&existing.spec, &spec);
            let result = if is_changed {
                if conflicts == 0 {
                    self.ctx.step(&format!("Updating service {} (id: {id})", spec.name))?;
                }
                let extra_query = &self.query(&existing, &spec, auth);
                ServiceUpdate { service: &existing, spec: &spec, extra_query, auth }.send(self.ctx).await
            } else {
                self.renew_registry_auth(&existing, auth).await.map(drop)
            };
            match result {
                Ok(()) => return Ok(is_changed),
                Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                Err(error) => {
                    return Err(CommandError::text(format!("failed to update service {}: {error}", spec.name)));
                }
            }
        }
    }

    pub(super) fn query(
        &self,
        old: &Service,
        spec: &ServiceSpec,
        auth: &[(&str, String)],
    ) -> Vec<(&'static str, &'static str)> {
        let auth_from = auth.is_empty().then_some(("registryAuthFrom", "spec"));
        // `stack rollback` normally sends an update that skips the canary phase. To undo an unfinished canary
        // deployment, it requests a service rollback instead. With an update, the service would still adopt the
        // canaries' new secret and config data.
        let method = || if is_stable_spec(old, spec) { ("rollback", "previous") } else { ("canary", "skip") };
        auth_from.into_iter().chain(self.is_rollback().then(method)).collect()
    }
}
