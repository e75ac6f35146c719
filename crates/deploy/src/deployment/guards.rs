//! Decides about the hazards that the manager finds in a deployment: refuses them, asks the user, or waits for a job.
//!
//! The manager commits a deployment only if the request accepts all its hazards. A running job is never accepted, and
//! neither is a task that may be preparing its data.

use super::{Deployment, DeploymentRecord};
use crate::error::CommandError;
use crate::project::short_name;
use crate::variables::Loss;
use docker_api::Hazard;
use stack::Stack;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two attempts is a tenth of the wait for a job so far, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The maximum number of lines in a refusal or a question. A range of ports has one for each port.
const LINES_MAX: usize = 30;
/// The hazards that an unset variable must not cause.
const LOSSES: [&str; 4] =
    [Hazard::REMOVED_ROUTE, Hazard::REMOVED_PORT, Hazard::REMOVED_SCHEDULE, Hazard::REPLACED_SCHEDULE];

/// How a deployment gets the user's consent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consent {
    /// Nobody can be asked. Only the changes that look like mistakes are refused.
    #[default]
    Unattended,
    /// The same changes are refused, and the user confirms the other removals.
    Asked,
    /// The user has accepted all changes in advance.
    Given,
}

/// The decisions so far, which last when the deployment starts over.
#[derive(Default)]
pub(super) struct Guards {
    pub(super) accepted: Vec<Hazard>,

    waiting_since: Option<Instant>,
}

fn indented(lines: &[String]) -> String {
    let more = lines.len().checked_sub(LINES_MAX).filter(|more| *more > 0).map(|more| format!("\n  and {more} more"));
    lines.iter().take(LINES_MAX).map(|line| format!("\n  {line}")).chain(more).collect()
}

/// Separates the hazards for which a deployment waits from the others.
fn split_waits(hazards: Vec<Hazard>) -> (Vec<Hazard>, Vec<Hazard>) {
    hazards.into_iter().partition(is_awaited)
}

pub(super) fn is_awaited(hazard: &Hazard) -> bool {
    [Hazard::RUNNING_JOB, Hazard::STARTING_TASK].contains(&hazard.kind.as_str())
}

/// Returns the object of a wait, what it is doing, the event that ends the wait, and the command that ends it sooner.
pub(super) fn describe_wait(Hazard { kind, object, .. }: &Hazard) -> [String; 4] {
    if kind == Hazard::RUNNING_JOB {
        [format!("job {object}"), "running".into(), "end".into(), format!("swarmlite service rm {object}")]
    } else {
        [
            format!("service {object}"),
            "starting".into(),
            "become ready".into(),
            format!("swarmlite service scale {object}=0"),
        ]
    }
}

impl Deployment<'_> {
    /// Deals with the hazards of the changes. Returns true if the deployment must start over from the new state.
    pub(super) async fn review(&mut self, stack: &Stack, hazards: Vec<Hazard>) -> Result<bool, CommandError> {
        let starts_over = !hazards.is_empty();
        let (jobs, others) = split_waits(hazards);
        let (unrestored, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|hazard| hazard.kind == Hazard::UNRESTORED_VOLUME);
        self.refuse_mistakes(stack, &others).await?;
        if self.options.consent == Consent::Asked {
            self.ask(&others).await?;
        }
        super::unrestored::offer_restore(self.ctx, &unrestored).await?;
        self.guards.accepted.extend(others.into_iter().chain(unrestored));
        if !jobs.is_empty() {
            self.wait_for_jobs(&jobs).await?;
        } else if starts_over {
            self.session.refresh().await?;
        }
        Ok(starts_over)
    }

    /// Fails if the deployment would be refused. Returns the notes for its plan.
    pub(super) async fn predict(&self, stack: &Stack, hazards: Vec<Hazard>) -> Result<Vec<String>, CommandError> {
        let (jobs, others) = split_waits(hazards);
        self.refuse_mistakes(stack, &others).await?;
        let held = others.iter().filter(|hazard| hazard.kind == Hazard::HELD_ROUTE);
        let waits = jobs
            .iter()
            .map(describe_wait)
            .map(|[object, state, ..]| format!("the deployment would first wait for {object}, which is {state}"));
        Ok(held.map(|route| format!("the deployment would {}", route.message)).chain(waits).collect())
    }

    /// Fails if another stack holds a route, or if something goes because a variable is unset.
    async fn refuse_mistakes(&self, stack: &Stack, hazards: &[Hazard]) -> Result<(), CommandError> {
        if let Some(database) =
            hazards.iter().find(|own| own.kind == Hazard::DOWNGRADED_DATABASE && !self.options.force)
        {
            return Err(CommandError::text(format!(
                "cannot roll back stack {}, because that would {}\nTo do so anyway, add --force.\nNothing was changed.",
                self.stack, database.message
            )));
        }
        if self.options.consent == Consent::Given || hazards.is_empty() {
            return Ok(());
        }
        let held = hazards.iter().filter(|hazard| hazard.kind == Hazard::HELD_ROUTE).map(|held| held.message.clone());
        let reasons = Vec::from_iter(held.chain(self.omissions(stack, hazards).await?));
        if reasons.is_empty() {
            return Ok(());
        }
        Err(CommandError::text(format!(
            "cannot deploy stack {}, because that would:{}\nTo deploy it anyway, add --yes.\nNothing was changed.",
            self.stack,
            indented(&reasons)
        )))
    }

    /// Describes the losses that happen because a variable of the last deployment is unset.
    async fn omissions(&self, stack: &Stack, hazards: &[Hazard]) -> Result<Vec<String>, CommandError> {
        let Some(variables) = &self.options.variables else { return Ok(Vec::new()) };
        let record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let losses = hazards.iter().filter(|hazard| LOSSES.contains(&hazard.kind.as_str())).filter_map(|hazard| {
            let new = stack.services.iter().map(|service| &service.spec).find(|spec| spec.name == hazard.object);
            Some(Loss {
                hazard,
                name: short_name(self.stack, &hazard.object),
                old: &self.existing.get(&hazard.object)?.spec,
                new,
            })
        });
        let describe = |(hazard, variable): (&Hazard, String)| {
            format!(
                "{}: the last deployment had the variable {variable}, which is now unset or empty; set it in the \
                 environment or in `.env`",
                hazard.message
            )
        };
        Ok(variables
            .omissions(&record.inputs(None).variables, &Vec::from_iter(losses))
            .into_iter()
            .map(describe)
            .collect())
    }

    /// Asks one question about all that the deployment removes or replaces. Fails unless the user agrees.
    async fn ask(&self, hazards: &[Hazard]) -> Result<(), CommandError> {
        let listed = hazards.iter().filter(|hazard| hazard.kind != Hazard::REPLACED_SCHEDULE);
        let lines = Vec::from_iter(listed.map(|hazard| hazard.message.clone()));
        if lines.is_empty() {
            return Ok(());
        }
        match self.ctx.ask(&format!("This deployment will:{}\nContinue? [y/N] ", indented(&lines))).await?.as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(CommandError::text(format!(
                "the deployment of stack {} was not confirmed\nNothing was changed.",
                self.stack
            ))),
        }
    }

    /// Pauses before the next attempt, and reads the state for it. Fails once the jobs have had the whole timeout.
    async fn wait_for_jobs(&mut self, jobs: &[Hazard]) -> Result<(), CommandError> {
        let (since, timeout) = (
            *self.guards.waiting_since.get_or_insert_with(Instant::now),
            self.options.job_timeout.unwrap_or(self.options.timeout),
        );
        while let Some(left) = timeout.to_std().and_then(|timeout| timeout.checked_sub(since.elapsed())) {
            for job in jobs {
                let [object, _, event, command] = describe_wait(job);
                let advice = if job.kind == Hazard::STARTING_TASK {
                    format!(" while it may be loading or migrating its data. If it hangs, run `{command}`")
                } else {
                    String::new()
                };
                self.ctx.warn(&format!(
                    "Waiting up to {timeout} for {object} to {event}, because this deployment would stop it{advice}"
                ));
            }
            sleep((since.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX).min(left)).await;
            match self.session.refresh().await {
                Err(error) if error.is_transient() => {}
                result => return Ok(result?),
            }
        }
        let lines = jobs.iter().map(describe_wait).map(|[object, state, _, command]| {
            format!(
                "cannot deploy stack {}: {object} is still {state} after {timeout}, and the deployment would stop it; \
                 deploy again when that has ended, or stop it with `{command}`\n",
                self.stack
            )
        });
        Err(CommandError::text(lines.collect::<String>() + "Nothing was changed."))
    }
}
