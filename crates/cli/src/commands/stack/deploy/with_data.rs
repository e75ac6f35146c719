//! `deploy --backup` and `rollback --with-data`. The module `rollouts::with_data` describes the order of the rollback.

use crate::commands::stack::history;
use crate::commands::volume::operation::{self, Output};
use crate::commands::volume::stack_backup::back_up;
use crate::commands::volume::stack_restore::{confirm, follow};
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::{human, lowercase_first, whole_seconds};
use async_trait::async_trait;
use deploy::backup::rollback::{Moment, choose};
use deploy::{Context as _, Options, Outcome, StackBackup, StackSession};
use docker_api::{DryRunReport, Service, StackVersion};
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
        let operations = back_up(&self.ctx, Some(stack), &mut Output::new(self.quiet)).await?;
        Ok(operations.into_iter().filter(|own| own.kind == "backup").map(|operation| operation.id).collect())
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
        let options = Options { restores_data: true, ..self.options.clone() };
        if self.options.plan || !is_confirmed {
            let plan =
                deploy::rollback(self.session, Some(moment.backup.version), Options { plan: true, ..options.clone() })
                    .await?;
            self.describe(moment, &versions).await?;
            if let (true, Outcome::Planned(plan)) = (self.options.plan, plan) {
                let objects = plan.objects.iter().cloned().chain(restored_lines(moment)).collect();
                // The plan's steps are those of a stack that keeps running.
                let DryRunReport { ends, warnings, .. } = *plan;
                let plan = DryRunReport { changes: true, objects, ends, warnings, ..DryRunReport::default() };
                return Ok(Outcome::Planned(Box::new(plan)));
            }
            confirm(ctx, &format!("Stack {stack} stops briefly, once its data is downloaded."), "--yes").await?;
        } else {
            self.describe(moment, &versions).await?;
        }
        let mut outcome = roll_back(ctx, self.session, stack, moment.backup.version, options, self.quiet).await?;
        if let Outcome::Applied(deploy::AppliedStack { committed: Some(response), .. }) = &mut outcome {
            response.changes.extend(restored_lines(moment));
        }
        Ok(outcome)
    }

    /// Shows the period that the rollback undoes.
    async fn describe(&self, moment: Moment<'_>, versions: &[StackVersion]) -> Result<(), CliError> {
        let (ctx, Moment { before_version, backup }) = (self.ctx, moment);
        let since = Duration::from_nanos(u64::try_from(backup.time.unix_ns()).unwrap_or(0));
        ctx.line(format_args!(
            "This returns to the code of version {}, and to the data from before version {before_version}.\nIt undoes \
             all writes from {} until now ({}) in {}.\nThe current data is kept.",
            backup.version,
            whole_seconds(backup.time),
            lowercase_first(&human(ctx.now().saturating_sub(since))),
            Vec::from_iter(backup.volumes.keys().map(String::as_str)).join(", ")
        ))?;
        if let Some(earlier) = moment.earlier_attempt(versions) {
            ctx.note(format_args!(
                "Warning: version {} was deployed before this backup, and may have changed the data; `swarmlite backup \
                 ls` lists the backup from before it ({})",
                earlier.before_version,
                whole_seconds(earlier.backup.time)
            ));
        }
        let mut services: Vec<Service> = deploy::list_in_stack(ctx, "/services", self.stack).await?;
        services.retain(|service| service.one_off_of.is_empty());
        if !services.iter().all(|service| service.is_stopped) {
            for service in services.iter().filter(|service| service.is_stopped) {
                ctx.note(format_args!("Warning: service {} is stopped, and will start too", service.spec.name));
            }
        }
        Ok(())
    }
}

/// Requests a rollback with data, and waits until the leader has made it. The leader then judges it like any other.
pub(super) async fn roll_back(
    ctx: &Context,
    session: &StackSession<'_>,
    stack: &str,
    version: u64,
    options: Options,
    quiet: bool,
) -> Result<Outcome, CliError> {
    let output = &mut Output::new(quiet);
    output.before = operation::running_tasks(ctx).await;
    let mut outcome = deploy::rollback(session, Some(version), options).await?;
    if let Outcome::Applied(deploy::AppliedStack { committed: Some(response), .. }) = &mut outcome {
        follow(ctx, stack, std::mem::take(&mut response.operations), output).await?;
    }
    Ok(outcome)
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
