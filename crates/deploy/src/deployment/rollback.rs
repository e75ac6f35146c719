//! Rolls back a stack, and maintains the history that this requires.

use super::MAX_CONFLICT_RETRIES;
use super::{DeployedSpecs, Deployment, DeploymentRecord, Options, Outcome, PREDEFINED_NETWORKS, ResolveImage, names};
use crate::context::Context;
use crate::copy::{CopyDeployment, CopyFlags};
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::{hidden_object_advice, user_name};
use crate::lookup::find_secret_or_config;
use crate::record::{RecordedVersion, VersionKind};
use compact::Collect;
use docker_api::client::{ClientError, escape};
use docker_api::{Network, StackRollbackRequest};
use futures::future::LocalBoxFuture;
use std::collections::BTreeSet;

/// Redeploys a recorded version, by default the previous one.
///
/// # Errors
/// Fails if the version is not recorded, if it needs an object that was removed, if other clients changed the stack, or
/// if a step fails.
pub fn rollback<'a>(
    ctx: &'a dyn Context,
    stack: &'a str,
    request: &'a StackRollbackRequest,
) -> LocalBoxFuture<'a, Result<Outcome, CommandError>> {
    Box::pin(async move {
        let record = DeploymentRecord::read(ctx, stack).await?.unwrap_or_default();
        let at = position(stack, &record.versions, request.version)?;
        let target = &record.versions[at];
        let options = Options { plan: request.plan, prune: false, resolve_image: ResolveImage::Never };
        let new = Deployment::new(ctx, stack, options).await?;
        LiveStack::read(ctx, &new.existing).await?.check_rollback(ctx, stack, &record, target, request.force)?;
        check_references(ctx, stack, target).await?;
        let mut to_remove = &added_later(&record.versions[..=at]) - &names(&target.specs.services);
        to_remove.retain(|name| new.existing.contains_key(name));
        // The recorded services of a copy are already isolated.
        let copy = CopyDeployment::find(ctx, stack, &CopyFlags::default()).await?;
        Deployment { to_remove, restores: Some(target.stamp.number), copy, ..new }
            .run(target.specs.clone().into())
            .await
    })
}

/// Returns the services that were added after the last of `versions`. A service that a deployment merely found does not
/// count: it may have been running all along, because a deployment without `--prune` keeps those that its file lacks.
fn added_later(versions: &[RecordedVersion]) -> BTreeSet<String> {
    let steps = versions.windows(2).filter(|pair| pair[0].stamp.kind != VersionKind::Found);
    steps.flat_map(|pair| &names(&pair[0].specs.services) - &names(&pair[1].specs.services)).collect_set()
}

/// Returns the index of the version `number`, or else of the previous version.
fn position(stack: &str, versions: &[RecordedVersion], number: Option<u64>) -> Result<usize, CommandError> {
    match number {
        Some(number) => versions.iter().position(|version| version.stamp.number == number).ok_or_else(|| {
            CommandError::text(format!(
                "version {number} of stack {stack} is not recorded: run `swarmlite stack history {stack}` to list the \
                 versions, or deploy the earlier Compose file"
            ))
        }),
        None if versions.len() > 1 => Ok(1),
        None => Err(CommandError::text(format!(
            "no previous deployment of stack {stack} is recorded: `swarmlite stack deploy` has not updated the stack, or could not record the update; deploy the earlier Compose file instead"
        ))),
    }
}

/// Fails if a version uses a secret, config or external network that no longer exists. The record cannot restore those.
async fn check_references(ctx: &dyn Context, stack: &str, version: &RecordedVersion) -> Result<(), CommandError> {
    let own = version.specs.networks.iter().map(|network| network.name.as_str());
    let available: BTreeSet<&str> = own.chain(PREDEFINED_NETWORKS).collect_set();
    let mut used: BTreeSet<(&str, &str)> = BTreeSet::new();
    for task in version.specs.services.iter().map(|spec| &spec.task_template) {
        let networks = task.networks.iter().map(|network| network.target.as_str());
        used.extend(networks.filter(|name| !available.contains(name)).map(|name| ("network", name)));
        if let Some(container) = &task.container_spec {
            used.extend(container.secrets.iter().map(|secret| ("secret", secret.secret_name.as_str())));
            used.extend(container.configs.iter().map(|config| ("config", config.config_name.as_str())));
        }
    }
    let in_swarm = [("scope", "swarm".to_owned())];
    let mut missing = Vec::new();
    for (kind, name) in used {
        let exists = match kind {
            // The target may also be an ID.
            "network" => match ctx.client().get::<Network>(&format!("/networks/{}", escape(name)), &in_swarm).await {
                Ok(_) => true,
                Err(ClientError::Daemon { status: 404, .. }) => false,
                Err(error) => return Err(error.into()),
            },
            _ => find_secret_or_config(ctx, kind, name).await?.is_some(),
        };
        if !exists {
            let advice = hidden_object_advice(ctx, kind, name).await.map(|advice| format!(" ({advice})"));
            missing.push(format!("{kind} {name}{}", advice.unwrap_or_default()));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "cannot roll back stack {stack} to version {}: it uses objects that no longer exist: {}\nCreate them again, \
         or deploy the Compose file of that version.\nNothing was changed.",
        version.stamp.number,
        missing.join(", ")
    )))
}

impl Deployment<'_> {
    pub(super) fn is_rollback(&self) -> bool {
        self.restores.is_some()
    }

    /// Records a deployment.
    pub(super) async fn record_deployment(&self, now: DeployedSpecs) -> Result<(), CommandError> {
        let user = user_name(self.ctx).await;
        let live = LiveStack::read(self.ctx, &self.existing).await?;
        self.update_record(|record| self.add_deployment(record, &live, &user, &now)).await
    }

    /// Adds a deployment to the record, after the state that it replaces if the record lacks that. A repeated
    /// deployment is added only if it undoes the change of another client. Returns whether the record changed.
    pub(super) fn add_deployment(
        &self,
        record: &mut DeploymentRecord,
        live: &LiveStack,
        user: &str,
        now: &DeployedSpecs,
    ) -> bool {
        if let Some(last) = record.now() {
            let changed = live.changed(record);
            if last == now && !now.services.iter().any(|spec| changed.contains(spec.name.as_str())) {
                return false;
            }
            let found = live.replaced_by(last.clone(), &(&names(&now.services) | &self.to_remove));
            if found != *last {
                record.push(self.ctx, VersionKind::Found, String::new(), found);
            }
        }
        record.push(self.ctx, VersionKind::Deploy, user.to_owned(), now.clone());
        true
    }

    /// Applies `change` to the record, and stores it if that returns true. Starts over if another client wrote first.
    async fn update_record(&self, change: impl Fn(&mut DeploymentRecord) -> bool) -> Result<(), CommandError> {
        let mut conflicts = 0;
        loop {
            let mut record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
            if !change(&mut record) {
                return Ok(());
            }
            match record.write(self.ctx, self.stack).await {
                Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                result => return result,
            }
        }
    }

    /// Records a rollback to the version `number` after all its changes were applied. If it were recorded first,
    /// retrying a failed rollback would restore the version that it replaces.
    pub(super) async fn record_rollback(&self, number: u64, restored: DeployedSpecs) -> Result<(), CommandError> {
        let user = user_name(self.ctx).await;
        let save = self.update_record(|record| {
            let is_new = record.now() != Some(&restored);
            if is_new {
                record.push(self.ctx, VersionKind::Rollback(number), user.clone(), restored.clone());
            }
            is_new
        });
        // The write may have been applied despite an error, so do not suggest a retry.
        save.await.map_err(|error| {
            CommandError::text(format!(
                "stack {} was rolled back, but saving its history failed: {error}\nDo not repeat the rollback, which \
                 could undo it.",
                self.stack
            ))
        })
    }
}
