//! Shows the progress of a deployment that the leader judges, and its outcome.

use super::converge;
use crate::client::{ClientError, escape};
use crate::commands::service::progress::LiveLines;
use crate::commands::stack::status::service_table;
use crate::context::Context;
use crate::error::CliError;
use crate::format::screen::{Color, Screen};
use deploy::project::short_name;
use deploy::verdict::{self, Verdict, is_repeated};
use docker_api::{DeploymentFailure, DeploymentProgress, ServiceRolloutProgress};
use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two requests is a hundredth of the wait so far, within these limits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long the managers may fail to answer, which covers an election and the restart of a daemon.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How much longer than the leader the command waits for progress.
const VERDICT_MARGIN: Duration = Duration::from_secs(30);

/// Updates `progress` until the deployment has ended or needs a user, or has made no progress for `timeout`. Returns
/// the failures whose log lines it has printed.
pub(crate) async fn wait(
    ctx: &Context,
    progress: &mut DeploymentProgress,
    timeout: Option<Duration>,
    quiet: bool,
) -> Result<Vec<DeploymentFailure>, CliError> {
    let (stack, version) = (progress.stack.clone(), [("version", progress.version.to_string())]);
    let path = format!("/swarmlite/stacks/{}/deployment", escape(&stack));
    let undecided = |reason: String| {
        CliError::text(format!("{reason}\nThe managers continue the deployment: see `swarmlite status {stack}`."))
    };
    let (mut lines, mut reported, mut is_rolling_back) = (LiveLines::new(ctx, quiet), BTreeSet::new(), false);
    let [started, mut answered_at, mut changed_at] = [Instant::now(); 3];
    let mut pending = ServiceRolloutProgress::default();
    let mut printed: Vec<DeploymentFailure> = Vec::new();
    loop {
        if progress.restored.is_some() && !std::mem::replace(&mut is_rolling_back, true) {
            lines.interrupt(ctx)?;
            for failure in &progress.failures {
                match ctx.is_terminal() {
                    true => note_once(ctx, failure, &mut printed),
                    false => ctx.note(&failure.cause),
                }
            }
            ctx.note("Rolling back");
        }
        let rows =
            progress.progress.iter().map(|service| (short_name(&stack, &service.name), service.message.as_str()));
        if lines.show(ctx, rows)? {
            changed_at = Instant::now();
        }
        if verdict::is_settled(progress) {
            return lines.interrupt(ctx).map(|()| printed);
        }
        for failure in progress.progress.iter().flat_map(|service| &service.last_failure) {
            if reported.insert((failure.service.clone(), is_rolling_back)) {
                lines.interrupt(ctx)?;
                note_once(ctx, failure, &mut printed);
            }
        }
        let listed = progress.progress.iter().find(|service| !service.is_ready).or(progress.progress.first());
        pending = listed.cloned().unwrap_or(pending);
        if timeout.is_some_and(|timeout| changed_at.elapsed() > timeout.saturating_add(VERDICT_MARGIN)) {
            return Err(undecided(format!(
                "service {} did not converge within --timeout: {}",
                pending.name, pending.message
            )));
        }
        sleep((started.elapsed() / 100).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        match ctx.client.get(&path, &version).await {
            Ok(next) => (*progress, answered_at) = (next, Instant::now()),
            Err(ClientError::Daemon { status: 404, .. }) => return Err(converge::removed(&pending.name)),
            Err(error) if error.is_transient() && answered_at.elapsed() < OUTAGE_TIMEOUT => {}
            Err(error) => return Err(undecided(error.to_string())),
        }
    }
}

/// Prints a failure, unless a terminal shows it already. A log file repeats it, so that it is near the outcome.
fn note_once(ctx: &Context, failure: &DeploymentFailure, printed: &mut Vec<DeploymentFailure>) {
    if !(ctx.is_terminal() && is_repeated(failure, printed)) {
        ctx.note(describe(failure, printed));
        printed.push(failure.clone());
    }
}

/// Returns the cause and the log lines of a failure, without repeating the lines of one that was `printed`.
fn describe(failure: &DeploymentFailure, printed: &[DeploymentFailure]) -> String {
    let DeploymentFailure { service, cause, lines, .. } = failure;
    if lines.is_empty() || printed.iter().any(|earlier| earlier.service == *service && earlier.lines == *lines) {
        return cause.clone();
    }
    format!("{cause}\nLast log lines of {service}:\n  {}", lines.join("\n  "))
}

/// Prints the warnings, and fails with the cause unless the deployment has succeeded or waits for a promotion.
pub(crate) async fn check(
    ctx: &Context,
    progress: &DeploymentProgress,
    printed: &[DeploymentFailure],
    shows_services: bool,
) -> Result<(), CliError> {
    let DeploymentProgress { stack, version, .. } = progress;
    progress.warnings.iter().for_each(|warning| ctx.note(format_args!("Warning: {warning}")));
    for name in &progress.awaiting_promotion {
        ctx.line(format!("Run `swarmlite service promote {name}` or `swarmlite service rollback {name}`."))?;
    }
    let good = |number| if number == 0 { "its earlier state".to_owned() } else { format!("version {number}") };
    let summary = match Verdict::of(progress) {
        Verdict::Succeeded | Verdict::InProgress => return Ok(()),
        Verdict::Superseded => "was superseded by another deployment before it had an outcome".to_owned(),
        Verdict::RolledBack(to) if !progress.kept.is_empty() => {
            format!("failed, and only a part of the stack returned to {}", good(to))
        }
        Verdict::RolledBack(to) => format!("failed, and the stack was rolled back to {}", good(to)),
        Verdict::RollbackFailed(to) => format!("failed, and so did the rollback to {}", good(to)),
        Verdict::Failed if progress.kept.iter().any(|kept| kept.needs_newer) => {
            "is a rollback, but could not restore every service".to_owned()
        }
        Verdict::Failed => format!("failed, and the stack was not rolled back: see `swarmlite logs --stack {stack}`"),
    };
    for failure in &progress.failures {
        if !(ctx.is_terminal() && is_repeated(failure, printed)) {
            ctx.note("");
            ctx.note(describe(failure, printed));
        }
        if let Some(source) = verdict::log_source(progress, failure) {
            converge::print_logs(ctx, &failure.service, source).await;
        }
    }
    let screen = Screen::detect(std::io::stderr().is_terminal());
    let mut message =
        format!("\n{}", screen.paint(Color::Red, &format!("Version {version} of stack {stack} {summary}.")));
    if matches!(Verdict::of(progress), Verdict::RollbackFailed(_)) {
        message +=
            "\nA rollback does not undo a migration. If one has run, deploy a release that works with its result.";
    }
    for kept in &progress.kept {
        message += &format!("\n{} was not rolled back: {}.", kept.name, kept.reason);
    }
    if let Some(number) = verdict::partly_restored(progress) {
        message += &format!("\nTo roll that back too, run `swarmlite rollback --to {number} {stack}`.");
    }
    if progress.restored.is_none() && progress.kept.iter().any(|kept| !kept.needs_newer) {
        message += &format!("\nTo try the earlier version anyway, run `swarmlite rollback {stack}`.");
    }
    if shows_services && !progress.services.is_empty() {
        message += &format!("\n\n{}", service_table(screen, stack, &progress.services).trim_end());
    }
    Err(CliError::Text(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_log_lines_are_printed() {
        let failure = |service: &str, line: &str| DeploymentFailure {
            service: service.into(),
            cause: "failed".into(),
            lines: vec![line.into()],
            ..DeploymentFailure::default()
        };
        let printed = [failure("web", "a")];
        assert_eq!(describe(&failure("web", "a"), &printed), "failed");
        assert_eq!(describe(&failure("web", "b"), &printed), "failed\nLast log lines of web:\n  b");
        assert_eq!(describe(&failure("db", "a"), &printed), "failed\nLast log lines of db:\n  a");
    }
}
