//! Applies a deployment request by request: for Docker, and above the transaction limit.

use super::registry_auth;
use super::undo::{self, CreatedObjects};
use crate::change_set::{Attempt, ChangeSet, remove_references};
use crate::compare::{is_equivalent, is_stable_spec};
use crate::context::Context;
use crate::drift::LiveStack;
use crate::error::{CommandError, MAX_CONFLICT_RETRIES};
use crate::grant::user_name;
use crate::record::DeploymentRecord;
use crate::references;
use crate::update::ServiceUpdate;
use docker_api::client::decode;
use docker_api::{NetworkCreate, SecretOrConfig, SecretOrConfigSpec, Service, ServiceCreateResponse, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};

/// An update of a secret or config: its kind, the new definition, and the existing object.
type FileUpdate<'a> = (&'static str, &'a SecretOrConfigSpec, &'a SecretOrConfig);

/// A change set that is being applied.
struct Sequence<'a> {
    ctx: &'a dyn Context,
    set: &'a ChangeSet<'a>,
    /// The new networks, secrets and configs.
    created: CreatedObjects,
    /// The IDs of the services that are done, by name.
    ids: BTreeMap<String, String>,
    /// The names of the services that were created or updated.
    changed: BTreeSet<String>,
}

/// Applies validated changes. The lookups of `ctx` must ask the daemon. `reason` says why there is no commit.
pub(crate) async fn apply(ctx: &dyn Context, set: &ChangeSet<'_>, reason: &str) -> Result<Attempt, CommandError> {
    let is_job = |spec: &&ServiceSpec| spec.mode.replicated_job.is_some() || spec.mode.global_job.is_some();
    if set.is_rollback()
        && set.version.policy.skips_old_jobs
        && let Some(job) = set.changes.services.iter().find(is_job)
    {
        return Err(CommandError::text(convert::rollout::old_job_error(&job.name) + "\nNothing was changed."));
    }
    ctx.warn(&format!("Note: this deployment is not atomic, because {reason}"));
    let mut sequence = Sequence { ctx, set, created: Vec::new(), ids: BTreeMap::new(), changed: BTreeSet::new() };
    if let Err(error) = sequence.run().await {
        return Err(undo::after_failure(ctx, set, error, &sequence.ids, &sequence.created).await);
    }
    if set.is_rollback() {
        sequence.record_rollback().await?;
    }
    Ok(Attempt::Applied(sequence.ids))
}

pub(crate) async fn create_secret_or_config(
    ctx: &dyn Context,
    kind: &str,
    desired: &SecretOrConfigSpec,
) -> Result<(), CommandError> {
    ctx.step(&format!("Creating {kind} {}", desired.name))?;
    let created = ctx.client().post(&format!("/{kind}s/create"), &[], desired).await;
    created.map(drop).map_err(|error| CommandError::text(format!("failed to create {kind} {}: {error}", desired.name)))
}

/// Returns the query parameters for the update of a service.
pub(super) fn update_query(
    set: &ChangeSet<'_>,
    old: &Service,
    spec: &ServiceSpec,
    auth: &[(&str, String)],
) -> Vec<(&'static str, &'static str)> {
    let auth_from = auth.is_empty().then_some(("registryAuthFrom", "spec"));
    // `stack rollback` normally sends an update that skips the canary phase. To undo an unfinished canary deployment, it
    // requests a service rollback instead. With an update, the service would still adopt the canaries' new secret and
    // config data.
    let method = || if is_stable_spec(old, spec) { ("rollback", "previous") } else { ("canary", "skip") };
    auth_from.into_iter().chain(set.is_rollback().then(method)).collect()
}

/// Returns whether a service uses the given `secret` or `config`.
fn uses(spec: &ServiceSpec, kind: &str, name: &str) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| match kind {
        "secret" => container.secrets.iter().any(|secret| secret.secret_name == name),
        _ => container.configs.iter().any(|config| config.config_name == name),
    })
}

impl Sequence<'_> {
    async fn run(&mut self) -> Result<(), CommandError> {
        let (ctx, set) = (self.ctx, self.set);
        for network in &set.changes.networks {
            self.create_network(network).await?;
            self.created.push(("network", network.name.clone()));
        }
        for (kind, file) in set.new_files() {
            create_secret_or_config(ctx, kind, file).await?;
            self.created.push((kind, file.name.clone()));
        }
        let mut specs =
            set.changed_services().into_iter().map(|(name, spec)| (name, spec.clone())).collect::<BTreeMap<_, _>>();
        for spec in specs.values_mut() {
            if remove_references(&mut spec.task_template.clone(), &set.new_objects) {
                references::resolve_ids(ctx, spec).await?;
            }
        }
        // Record a deployment now, because the stack changes from here on even if a later step fails.
        if !set.is_rollback() {
            self.record_version().await?;
            self.created.push(("config", DeploymentRecord::name(set.stack_name)));
        }
        for service in set.changes.removed_services.iter().filter_map(|name| set.existing.get(name)) {
            ctx.step(&format!("Removing service {}", service.spec.name))?;
            ctx.client().delete(&format!("/services/{}", service.id), &[]).await?;
        }
        for spec in set.changes.services.iter().take(set.port_releases) {
            self.update_service(&set.existing[&spec.name], Some(spec), &[]).await?;
        }
        let mut to_update = Vec::from_iter(set.files().filter_map(|(kind, file, old)| Some((kind, file, old?))));
        for service in set.order.iter().map(|at| &set.stack.services[*at]) {
            // Update each secret or config together with the first service that uses it. Normally the data is updated
            // just before the service. If this deployment changed a service listed in `depends_on`, send the service
            // update first instead. The swarm then holds back both that update and the new data until the dependency is
            // ready.
            let waits = service.depends_on.keys().any(|name| self.changed.contains(name));
            let own = to_update.extract_if(.., |(kind, object, _)| uses(&service.spec, kind, &object.name)).collect();
            let name = service.spec.name.as_str();
            if waits {
                self.apply_service(name, specs.get(name)).await?;
                self.update_secrets_and_configs(own).await?;
            } else {
                self.update_secrets_and_configs(own).await?;
                self.apply_service(name, specs.get(name)).await?;
            }
        }
        self.update_secrets_and_configs(to_update).await
    }

    async fn create_network(&self, network: &NetworkCreate) -> Result<(), CommandError> {
        self.ctx.step(&format!("Creating network {}", network.name))?;
        let created = self.ctx.client().post("/networks/create", &[], network).await;
        created
            .map(drop)
            .map_err(|error| CommandError::text(format!("failed to create network {}: {error}", network.name)))
    }

    /// Updates secrets and configs. The swarm then rolls out the new data to each service that uses it, according to
    /// that service's update settings.
    async fn update_secrets_and_configs(&self, files: Vec<FileUpdate<'_>>) -> Result<(), CommandError> {
        for (kind, desired, existing) in files {
            let path = format!("/{kind}s/{}", existing.id);
            let (mut version, mut conflicts) = (existing.version.index, 0);
            loop {
                let query = [("version", version.to_string())];
                let updated = self.ctx.client().post(&format!("{path}/update"), &query, desired).await;
                match updated.map_err(CommandError::Client) {
                    Ok(_) => break,
                    Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                    Err(error) => {
                        return Err(CommandError::text(format!("failed to update {kind} {}: {error}", desired.name)));
                    }
                }
                version = self.ctx.client().get::<SecretOrConfig>(&path, &[]).await?.version.index;
            }
        }
        Ok(())
    }

    /// Creates or updates a service. `spec` is `None` if it stays as it is.
    async fn apply_service(&mut self, name: &str, spec: Option<&ServiceSpec>) -> Result<(), CommandError> {
        let auth = self.set.auth_of(name);
        let (id, is_changed) = match (self.set.existing.get(name), spec) {
            (Some(existing), None) if auth.is_empty() => (existing.id.clone(), false),
            (Some(existing), _) => (existing.id.clone(), self.update_service(existing, spec, auth).await?),
            (None, Some(spec)) => (self.create_service(spec, auth).await?, true),
            (None, None) => return Ok(()),
        };
        self.set.image_warnings.get(name).into_iter().for_each(|warning| self.ctx.warn(warning));
        self.changed.extend(is_changed.then(|| name.to_owned()));
        self.ids.insert(name.to_owned(), id);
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
        Service { id, spec: ServiceSpec { name, .. }, .. }: &Service,
        spec: Option<&ServiceSpec>,
        auth: &[(&'static str, String)],
    ) -> Result<bool, CommandError> {
        let mut conflicts = 0;
        loop {
            // Fetch the service again, because another client or the swarm may have changed it.
            let existing = self.ctx.client().get::<Service>(&format!("/services/{id}"), &[]).await?;
            let mut spec = spec.unwrap_or(&existing.spec).clone();
            spec.task_template.force_update =
                spec.task_template.force_update.max(existing.spec.task_template.force_update);
            let is_changed = !is_equivalent(&existing.spec, &spec);
            let result = if is_changed {
                if conflicts == 0 {
                    self.ctx.step(&format!("Updating service {name} (id: {id})"))?;
                }
                let extra_query = &update_query(self.set, &existing, &spec, auth);
                ServiceUpdate { service: &existing, spec: &spec, extra_query, auth }.send(self.ctx).await
            } else if auth.is_empty() {
                Ok(())
            } else {
                registry_auth::renew(self.ctx, &existing, auth).await
            };
            match result {
                Ok(()) => return Ok(is_changed),
                Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                Err(error) => return Err(CommandError::text(format!("failed to update service {name}: {error}"))),
            }
        }
    }

    /// Records the new version with a request of its own. Starts over if another client wrote the record first.
    async fn record_version(&self) -> Result<(), CommandError> {
        let (ctx, stack) = (self.ctx, self.set.stack_name);
        let (user, live) = (user_name(ctx).await, LiveStack::read(ctx, &self.set.existing).await?);
        let mut conflicts = 0;
        loop {
            let mut record = DeploymentRecord::read(ctx, stack).await?.unwrap_or_default();
            if self.set.version.add_to(&mut record, ctx, &live, &user).is_some() {
                return Ok(());
            }
            match record.write(ctx, stack).await {
                Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                result => return result,
            }
        }
    }

    /// Records a rollback after all its changes were applied. If it were recorded first, retrying a failed rollback
    /// would restore the version that it replaces.
    async fn record_rollback(&self) -> Result<(), CommandError> {
        // The write may have been applied despite an error, so do not suggest a retry.
        self.record_version().await.map_err(|error| {
            CommandError::text(format!(
                "stack {} was rolled back, but saving its history failed: {error}\nDo not repeat the rollback, which \
                 could undo it.",
                self.set.stack_name
            ))
        })
    }
}
