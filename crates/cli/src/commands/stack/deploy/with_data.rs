//! `deploy --backup` and `rollback --with-data`. The module `rollouts::with_data` describes the order of the rollback.
//!
//! The swarm's state tells how far an interrupted rollback has come, so every step can be repeated.

use crate::client::{ClientError, escape};
use crate::commands::service::stop::wait_until_stopped;
use crate::commands::stack::history;
use crate::commands::volume::operation::{self, Output};
use crate::commands::volume::stack_backup::back_up_volumes;
use crate::commands::volume::stack_restore::{confirm, plan_restore, restore_all};
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use crate::format::duration::{human, lowercase_first, whole_seconds};
use async_trait::async_trait;
use deploy::backup::rollback::{Moment, choose, is_restored};
use deploy::{Context as _, Options, Outcome, StackBackup, StackSession};
use docker_api::{DryRunReport, Service, StackVersion, StopRequest, VolumeRestoreRequest};
use std::time::Duration;

/// The backup of `deploy --backup`.
pub(super) struct ShownBackup {
    pub(super) ctx: Context,
    pub(super) quiet: bool,
}

/// A rollback of code and data.
pub(super) struct DataRollback<'a> {
    pub(super) ctx: &'a Context,
    pub(super) session: &'a StackSession<'a>,
    pub(super) stack: &'a str,
    pub(super) options: Options,
    pub(super) quiet: bool,
}

#[async_trait(?Send)]
impl StackBackup for ShownBackup {
    async fn back_up(&self, stack: &str) -> Result<Vec<String>, CliError> {
        let scope = deploy::backup::scope(&self.ctx, Some(stack)).await?;
        let operations = back_up_volumes(&self.ctx, &scope, &mut Output::new(self.quiet)).await?;
        Ok(operations.into_iter().map(|operation| operation.id).collect())
    }
}

impl DataRollback<'_> {
    /// Returns to the version `to`, or to the moment before the last deployment. Asks unless `is_confirmed`.
    pub(super) async fn run(&self, to: Option<u64>, is_confirmed: bool) -> Result<Outcome, CliError> {
        let (ctx, stack) = (self.ctx, self.stack);
        if self.session.state().is_some_and(|state| state.client.role != "admin") {
            return Err(CliError::text("--with-data replaces the data of volumes, which needs an administrator"));
        }
        let versions = history::request(ctx, stack).await?;
        let moment = choose(stack, &versions, to)?;
        // Whatever can fail must do so before the stack stops.
        self.check_backups(moment).await?;
        let missing = self.missing_restores(moment).await?;
        let plan = self.commit(moment, true).await?;
        self.describe(moment, &versions).await?;
        if let (true, Outcome::Planned(plan)) = (self.options.plan, plan) {
            let objects = plan.objects.iter().cloned().chain(restored_lines(moment)).collect();
            // The plan's steps are those of a stack that keeps running.
            let DryRunReport { ends, warnings, .. } = *plan;
            let plan = DryRunReport { changes: true, objects, ends, warnings, ..DryRunReport::default() };
            return Ok(Outcome::Planned(Box::new(plan)));
        }
        if !is_confirmed {
            confirm(ctx, &format!("Stack {stack} is stopped until its data is restored."), "--yes").await?;
        }
        let changes = until_interrupted(self.switch(moment, &missing)).await.inspect_err(|_| {
            ctx.note(format_args!(
                "The rollback has not finished, and stack {stack} may be stopped. Run the same command again to finish \
                 it. Do not start the stack before that, because its code and its data may not match."
            ));
        })?;
        // The leader saw only stopped services in the first commit. This one changes nothing, but lets it judge them.
        let mut outcome = self.commit(moment, false).await?;
        if let Outcome::Applied(deploy::AppliedStack { committed: Some(response), .. }) = &mut outcome {
            response.changes.extend(changes.into_iter().chain(restored_lines(moment)));
        }
        Ok(outcome)
    }

    async fn commit(&self, moment: Moment<'_>, plan: bool) -> Result<Outcome, CliError> {
        let options = Options { plan, restores_data: true, ..self.options.clone() };
        deploy::rollback(self.session, Some(moment.backup.version), options).await
    }

    /// Fails unless the repository still has the backups.
    async fn check_backups(&self, moment: Moment<'_>) -> Result<(), CliError> {
        for (name, backup) in &moment.backup.volumes {
            let listed = deploy::backup::of_volume(self.ctx, name).await?;
            if !listed.iter().any(|other| other.id == backup.id) {
                return Err(CliError::text(format!(
                    "cannot roll back stack {} with its data: the repository no longer has backup {:.12} of volume \
                     {name}; see `swarmlite backup ls`\nNothing was changed.",
                    self.stack, backup.id
                )));
            }
        }
        Ok(())
    }

    /// Returns the restores that no earlier attempt has made. Fails if one cannot work, for example for lack of space.
    async fn missing_restores(&self, moment: Moment<'_>) -> Result<Vec<(String, VolumeRestoreRequest)>, CliError> {
        let (ctx, mut missing) = (self.ctx, Vec::new());
        for (volume, request) in moment.restores() {
            operation::wait_until_idle(ctx, &volume).await?;
            if is_restored(&request.backup, &operation::list(ctx, &volume).await?, &self.services().await?) {
                continue;
            }
            match plan_restore(ctx, &volume, &request).await {
                // The present version can link a newer volume, which has no such backup. The earlier version does not.
                Ok(_) | Err(CliError::Client(ClientError::Daemon { status: 404, .. })) => {
                    missing.push((volume, request))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(missing)
    }

    /// Shows the period that the rollback undoes, and what it leaves as it is.
    async fn describe(&self, moment: Moment<'_>, versions: &[StackVersion]) -> Result<(), CliError> {
        let (ctx, Moment { before_version, backup }) = (self.ctx, moment);
        let since = Duration::from_nanos(u64::try_from(backup.time.unix_ns()).unwrap_or(0));
        ctx.line(format_args!(
            "This returns to the code of version {}, and to the data from before version {before_version}.\nIt undoes \
             all writes from {} until now ({}) in {}.\nThe current data stays as stale copies.",
            backup.version,
            whole_seconds(backup.time),
            lowercase_first(&human(ctx.now().saturating_sub(since))),
            Vec::from_iter(backup.volumes.keys().map(String::as_str)).join(", ")
        ))?;
        let scope = deploy::backup::scope(ctx, Some(self.stack)).await?;
        let volumes = scope.groups.iter().flat_map(|group| &group.volumes);
        let others = volumes.filter(|name| !backup.volumes.contains_key(*name)).map(|name| format!("volume {name}"));
        for name in others.chain(scope.omitted.iter().map(|mount| mount.name.clone())) {
            ctx.note(format_args!("Warning: {name} is not in that backup, and keeps its current data"));
        }
        if let Some(earlier) = moment.earlier_attempt(versions) {
            ctx.note(format_args!(
                "Warning: version {} was deployed before this backup, and may have changed the data; `swarmlite backup \
                 ls` lists the backup from before it ({})",
                earlier.before_version,
                whole_seconds(earlier.backup.time)
            ));
        }
        let services = self.services().await?;
        if !services.iter().all(|service| service.is_stopped) {
            for service in services.iter().filter(|service| service.is_stopped) {
                ctx.note(format_args!("Warning: service {} is stopped, and will start too", service.spec.name));
            }
        }
        Ok(())
    }

    /// Replaces the code and the data while the stack is stopped. Returns the changes of the code.
    async fn switch(
        &self,
        moment: Moment<'_>,
        missing: &[(String, VolumeRestoreRequest)],
    ) -> Result<Vec<String>, CliError> {
        let (ctx, stack) = (self.ctx, self.stack);
        ctx.line(format_args!("Stopping stack {stack}"))?;
        self.stop().await?;
        // The earlier version decides which volumes are linked, so it comes before the restore.
        let changes = match self.commit(moment, false).await? {
            Outcome::Applied(applied) => applied.committed.map(|response| response.changes).unwrap_or_default(),
            Outcome::Planned(_) => Vec::new(),
        };
        restore_all(ctx, missing, &mut Output::without_tasks(self.quiet)).await?;
        ctx.line(format_args!(
            "To return to version {0} with its data, stop the stack, revert the volumes, run `swarmlite rollback --to \
             {0} {stack}`, and start the stack.",
            moment.before_version
        ))?;
        ctx.line(format_args!("Starting stack {stack}"))?;
        self.post("start").await?;
        Ok(changes)
    }

    async fn stop(&self) -> Result<(), CliError> {
        self.post("stop").await?;
        let timeout = self.options.timeout;
        for service in self.services().await? {
            let stopped =
                tokio::time::timeout(timeout.to_std().unwrap_or_default(), wait_until_stopped(self.ctx, &service));
            let name = &service.spec.name;
            stopped.await.map_err(|_| {
                CliError::text(format!(
                    "service {name} did not stop within {timeout}: see `swarmlite service ps {name}`"
                ))
            })??;
        }
        Ok(())
    }

    async fn post(&self, verb: &str) -> Result<(), CliError> {
        let path = format!("/swarmlite/stacks/{}/{verb}", escape(self.stack));
        Ok(self.ctx.client.post(&path, &[], &StopRequest::default()).await.map(drop)?)
    }

    async fn services(&self) -> Result<Vec<Service>, CliError> {
        let all: Vec<Service> = deploy::list_in_stack(self.ctx, "/services", self.stack).await?;
        Ok(all.into_iter().filter(|service| service.one_off_of.is_empty()).collect())
    }
}

/// Adds the way back to the error of a deployment, if its version has a backup.
pub(super) async fn with_remedy(ctx: &Context, stack: &str, version: u64, error: CliError) -> CliError {
    let CliError::Text(message) = &error else { return error };
    let versions = history::request(ctx, stack).await.unwrap_or_default();
    if !choose(stack, &versions, None).is_ok_and(|moment| moment.before_version == version) {
        return error;
    }
    CliError::text(format!(
        "{message}\n\nIf the release has changed the data, `swarmlite rollback --with-data {stack}` returns to the code \
         and the data from before it."
    ))
}

fn restored_lines(moment: Moment<'_>) -> impl Iterator<Item = String> {
    moment.backup.volumes.iter().map(|(name, backup)| format!("volume {name}: data of {}", whole_seconds(backup.time)))
}
