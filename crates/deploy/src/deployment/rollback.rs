//! Rolls back a stack to a version of its history.

use super::{DeployedSpecs, Deployment, DeploymentRecord, Options, Outcome, PREDEFINED_NETWORKS, ResolveImage};
use crate::context::Context;
use crate::copy::{CopyDeployment, CopyFlags};
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::hidden_object_advice;
use crate::record::{RecordedVersion, VersionKind};
use crate::session::StackSession;
use crate::version::{NewVersion, names};
use docker_api::client::{ClientError, escape};
use docker_api::{Hazard, Network};
use futures::future::LocalBoxFuture;
use stack::Stack;
use std::collections::{BTreeMap, BTreeSet};

/// Redeploys a recorded version. The default is the previous one, or with safe defaults the previous good one.
///
/// # Errors
/// Fails if the version is not recorded, if it needs an object that was removed, if other clients changed the stack, or
/// if a step fails.
pub fn rollback<'a>(
    session: &'a StackSession<'a>,
    version: Option<u64>,
    options: Options,
) -> LocalBoxFuture<'a, Result<Outcome, CommandError>> {
    Box::pin(async move {
        // The user may have taken long to confirm such a rollback.
        if options.restores_data {
            session.refresh().await?;
        }
        let record = DeploymentRecord::read(session, session.stack).await?.unwrap_or_default();
        let number = match version {
            Some(number) => number,
            None => default_target(session, &record, &options).await?,
        };
        let target = &record.versions[position(session.stack, &record.versions, number)?];
        if options.policy.has_own_output && !options.restores_data {
            session.step(&format!("Restoring version {number}"))?;
        }
        let options = Options { resolve_image: ResolveImage::Never, commit: target.stamp.commit.clone(), ..options };
        // The recorded services of a copy are already isolated.
        let copy = CopyDeployment::find(session, session.stack, &CopyFlags::default()).await?;
        Deployment { restores: Some(number), copy, ..Deployment::new(session, options) }
            .run(target.specs.clone().into())
            .await
    })
}

/// Returns the services that were added after the last of `versions`. A service that a deployment merely found does not
/// count: it may have been running all along, because a deployment without `--prune` keeps those that its file lacks.
fn added_later(versions: &[RecordedVersion]) -> BTreeSet<String> {
    let steps = versions.windows(2).filter(|pair| pair[0].stamp.kind != VersionKind::Found);
    steps.flat_map(|pair| &names(&pair[0].specs.services) - &names(&pair[1].specs.services)).collect()
}

/// Returns the index of the version `number`.
fn position(stack: &str, versions: &[RecordedVersion], number: u64) -> Result<usize, CommandError> {
    versions.iter().position(|version| version.stamp.number == number).ok_or_else(|| {
        CommandError::text(format!(
            "version {number} of stack {stack} is not recorded: run `swarmlite stack history {stack}` to list the \
             versions, or deploy the earlier Compose file"
        ))
    })
}

async fn default_target(
    session: &StackSession<'_>,
    record: &DeploymentRecord,
    options: &Options,
) -> Result<u64, CommandError> {
    let stack = session.stack;
    // `stack rollback` undoes the last deployment, which the leader may have done already.
    let previous = record.effective().find(|version| version.stamp.number < record.versions[0].stamp.number);
    let target = if options.policy.returns_to_good_version {
        let services = session
            .lookup()
            .services(stack)
            .await?
            .into_iter()
            .map(|s| (s.spec.name.clone(), s))
            .collect::<BTreeMap<_, _>>();
        if services.is_empty() && record.versions.is_empty() {
            return Err(CommandError::text(format!("stack {stack} is not deployed: see `swarmlite stack ls`")));
        }
        // Changes by another client are newer than any recorded version.
        let is_changed = !LiveStack::read(session, &services).await?.changed(record).is_empty();
        if is_changed { record.good().next() } else { record.previous_good() }
    } else {
        previous
    };
    target.map(|version| version.stamp.number).ok_or_else(|| match options.policy.returns_to_good_version {
        true => CommandError::text(format!(
            "stack {stack} has no earlier good version: run `swarmlite stack history {stack}` to list the versions, and \
             choose one with --to"
        )),
        false => CommandError::text(format!(
            "no previous deployment of stack {stack} is recorded: `swarmlite stack deploy` has not updated the stack, or \
             could not record the update; deploy the earlier Compose file instead"
        )),
    })
}

/// Fails if a version uses a secret, config or external network that no longer exists. The record cannot restore those.
async fn check_references(ctx: &dyn Context, stack: &str, version: &RecordedVersion) -> Result<(), CommandError> {
    let own = version.specs.networks.iter().map(|network| network.name.as_str());
    let available: BTreeSet<&str> = own.chain(PREDEFINED_NETWORKS).collect();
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
            _ => ctx.lookup().secret_or_config(kind, name).await?.is_some(),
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

    /// Fails unless the stack can return to the version `number`. Returns the services that the rollback removes.
    pub(super) async fn check_rollback(&self, number: u64) -> Result<BTreeSet<String>, CommandError> {
        let (ctx, stack) = (self.ctx, self.stack);
        let record = DeploymentRecord::read(ctx, stack).await?.unwrap_or_default();
        let at = position(stack, &record.versions, number)?;
        let target = &record.versions[at];
        let Options { force, restores_data, .. } = self.options;
        LiveStack::read(ctx, &self.existing).await?.check_rollback(
            ctx,
            stack,
            &record,
            target,
            force,
            restores_data,
        )?;
        check_references(ctx, stack, target).await?;
        let mut to_remove = &added_later(&record.versions[..=at]) - &names(&target.specs.services);
        to_remove.retain(|name| self.existing.contains_key(name));
        Ok(to_remove)
    }

    /// Leaves the databases as they are that the managers would not give their earlier images. Fails if the rollback then
    /// restores no service.
    pub(super) async fn keep_databases(&mut self, target: &mut Stack, version: u64) -> Result<(), CommandError> {
        let set = self.change_set(target, &self.prepare(target).await?).await?;
        let hazards = if set.is_atomic() { self.session.backend().validate(self.ctx, &set).await? } else { Vec::new() };
        let kept = hazards
            .into_iter()
            .filter(|own| own.kind == Hazard::DOWNGRADED_DATABASE)
            .map(|own| own.object)
            .collect::<BTreeSet<_>>();
        if kept.is_empty() {
            return Ok(());
        }
        let restores_others =
            !self.to_remove.is_empty() || set.changes.services.iter().any(|spec| !kept.contains(&spec.name));
        let names = Vec::from_iter(kept.iter().map(String::as_str)).join(", ");
        let reason = format!(
            "the newer image may have converted its data. If the earlier image can read the current data, run \
             `swarmlite rollback --to {version} --force {}`; if the upgrade was deployed with --backup, --with-data \
             restores the earlier data too",
            self.stack
        );
        if !restores_others {
            return Err(CommandError::text(format!(
                "cannot roll back stack {}: only service {names} differs, and {reason}.\nNothing was changed.",
                self.stack
            )));
        }
        self.ctx.warn(&format!("Note: service {names} stays as it is, because {reason}."));
        let record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let current = record.now().map(DeployedSpecs::by_name).unwrap_or_default();
        for service in target.services.iter_mut().filter(|service| kept.contains(&service.spec.name)) {
            current.get(service.spec.name.as_str()).into_iter().for_each(|spec| service.spec.clone_from(spec));
        }
        self.look_up_images(target).await
    }

    /// Returns the version that records these specs.
    pub(super) fn new_version(&self, specs: DeployedSpecs) -> NewVersion {
        NewVersion {
            specs,
            removed: self.to_remove.clone(),
            restores: self.restores,
            policy: self.options.policy,
            commit: self.options.commit.clone(),
        }
    }
}
