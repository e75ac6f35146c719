//! Rolls back a stack, and maintains the history that this requires.

use super::MAX_CONFLICT_RETRIES;
use super::{DeployedSpecs, Deployment, DeploymentRecord, Options, Outcome, PREDEFINED_NETWORKS, ResolveImage, names};
use crate::context::Context;
use crate::copy::{CopyDeployment, CopyFlags};
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::{hidden_object_advice, user_name};
use crate::lookup::{find_secret_or_config, stack_services};
use crate::record::{RecordedVersion, VersionKind, VersionStamp};
use crate::session::StackSession;
use compact::Collect;
use docker_api::Network;
use docker_api::client::{ClientError, escape};
use futures::future::LocalBoxFuture;
use std::collections::BTreeSet;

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
        // Such a rollback has several steps in one session.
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
    steps.flat_map(|pair| &names(&pair[0].specs.services) - &names(&pair[1].specs.services)).collect_set()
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
        let services =
            stack_services(session, stack).await?.into_iter().map(|s| (s.spec.name.clone(), s)).collect_map();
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

    /// Records a deployment or a rollback with a request of its own.
    pub(super) async fn record_version(&self, now: &DeployedSpecs) -> Result<(), CommandError> {
        let user = user_name(self.ctx).await;
        let live = LiveStack::read(self.ctx, &self.existing).await?;
        self.update_record(|record| self.add_version(record, &live, &user, now).is_none()).await
    }

    /// Adds a version to the record, after the state that a deployment replaces if the record lacks that. Returns the
    /// number of the current version if the new one only repeats it, and undoes no change of another client.
    pub(super) fn add_version(
        &self,
        record: &mut DeploymentRecord,
        live: &LiveStack,
        user: &str,
        now: &DeployedSpecs,
    ) -> Option<u64> {
        let kind = self.restores.map_or(VersionKind::Deploy, VersionKind::Rollback);
        let is_repeat = |current: &&RecordedVersion| match self.restores {
            // The next `swarmlite rollback` starts from this one's target, even if only a secret differs.
            Some(number) => {
                !self.options.policy.returns_to_good_version
                    || current.stamp.number == number
                    || current.stamp.kind == kind
            }
            None => {
                let changed = live.changed(record);
                !now.services.iter().any(|spec| changed.contains(spec.name.as_str()))
            }
        };
        let repeats =
            record.effective().next().filter(|current| current.specs == *now).filter(is_repeat).map(|v| v.stamp.number);
        // The first `swarmlite deploy` of another client's stack may have to return to what it found.
        let last = record.now().cloned().or_else(|| self.options.policy.rolls_back_stack.then(DeployedSpecs::default));
        if let Some(last) = last.filter(|_| !self.is_rollback()) {
            let found = live.replaced_by(last.clone(), &(&names(&now.services) | &self.to_remove));
            if found != last {
                record.push(self.ctx, VersionStamp { kind: VersionKind::Found, ..VersionStamp::default() }, found);
            }
        }
        let (user, commit) = (user.to_owned(), self.options.commit.clone());
        record.push(self.ctx, VersionStamp { kind, user, commit, ..VersionStamp::default() }, now.clone());
        repeats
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

    /// Records a rollback after all its changes were applied. If it were recorded first, retrying a failed rollback
    /// would restore the version that it replaces.
    pub(super) async fn record_rollback(&self, restored: &DeployedSpecs) -> Result<(), CommandError> {
        // The write may have been applied despite an error, so do not suggest a retry.
        self.record_version(restored).await.map_err(|error| {
            CommandError::text(format!(
                "stack {} was rolled back, but saving its history failed: {error}\nDo not repeat the rollback, which \
                 could undo it.",
                self.stack
            ))
        })
    }
}
