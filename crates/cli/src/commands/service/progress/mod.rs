//! Shows a service's convergence as Docker does: an overall line, a line per task, and a countdown during which the
//! tasks must stay up. If the service does not converge, an extra line explains why.

mod live;
mod modes;
mod painter;
#[cfg(test)]
mod tests;

pub(crate) use live::LiveLines;

use crate::commands::why;
use crate::context::Context;
use crate::error::CliError;
use crate::format::short_id;
use crate::terminal;
use docker_api::{Diagnosis, Node, Service, Task};
use painter::Painter;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long tasks must stay up if the service sets no monitor period.
const DEFAULT_MONITOR: Duration = Duration::from_secs(5);
/// The time without progress after which the CLI requests an explanation from the daemon. This is also the interval
/// between such requests.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a service must stay in a final state before the command reports that state. Right after a change, the
/// daemon may still return the state from before the change.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The maximum length of a task error, so that its line does not wrap on a narrow terminal.
const MAX_ERROR_CHARS: usize = 75;
/// The name of the line that explains a lack of progress.
const WHY_LINE: &str = "why";
/// The maximum length of the [`WHY_LINE`] text when there is no terminal width to limit it.
const MAX_WHY_CHARS: usize = 1000;

/// The watcher's conclusion from one poll.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    InProgress,
    Converged,
    Failed(String),
}

/// A progress line: its text and, optionally, the completed and total steps.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProgressLine {
    text: String,
    step: Option<(u64, u64)>,
}

/// The named progress lines that [`Painter`] draws. A line with an empty name shows only its text.
#[derive(Debug, Default)]
struct ProgressLines {
    /// Line names in order of first appearance.
    names: Vec<String>,
    lines: BTreeMap<String, ProgressLine>,
    changed: BTreeSet<String>,
}

/// Tracks the convergence of one service, without I/O.
#[derive(Debug, Default)]
struct ProgressWatcher {
    lines: ProgressLines,
    tracker: modes::ProgressTracker,
    rolling_back: bool,
    /// Whether the update was seen in its canary phase.
    had_canaries: bool,
    /// When the canaries were first seen waiting for a promotion.
    canaries_running_at: Option<Duration>,
    converged_at: Option<Duration>,
    /// When the service reached a final state: a task failed permanently, or all tasks exited successfully.
    finished_at: Option<Duration>,
    /// When a line last changed.
    last_progress_at: Duration,
    now: Duration,
    rollback_message: Option<String>,
    /// The terminal width, if there is a terminal.
    columns: Option<usize>,
    /// Whether `--force` triggered an immediate run of a scheduled job.
    runs_now: bool,
    /// Whether all tasks must be running even after the update has completed.
    require_all_running: bool,
}

/// Watches a service until it converges, its update stops, or the user presses Ctrl-C.
pub(crate) async fn wait(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    watch_or_detach(ctx, id, quiet, ProgressWatcher::default()).await
}

/// Like [`wait`], for use after `--force`. That flag runs a scheduled job immediately, so this also waits for the run.
pub(crate) async fn wait_for_run(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    watch_or_detach(ctx, id, quiet, ProgressWatcher { runs_now: true, ..ProgressWatcher::default() }).await
}

/// Like [`wait`], but also waits until all tasks are running, even if the update has already completed. The caller
/// handles Ctrl-C.
pub(crate) async fn wait_for_all(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    watch(ctx, id, quiet, ProgressWatcher { require_all_running: true, ..ProgressWatcher::default() }).await
}

async fn watch_or_detach(ctx: &Context, id: &str, quiet: bool, watcher: ProgressWatcher) -> Result<(), CliError> {
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => print_detached(ctx, id),
        result = watch(ctx, id, quiet, watcher) => result,
    }
}

async fn watch(ctx: &Context, id: &str, quiet: bool, mut watcher: ProgressWatcher) -> Result<(), CliError> {
    watcher.columns = terminal::size().map(|[_, columns]| usize::from(columns));
    let mut painter = Painter::new(ctx.is_terminal());
    let started = tokio::time::Instant::now();
    let mut last_explained_at = Duration::ZERO;
    loop {
        // Even in quiet mode, the explanation is needed to detect a global service that gets no tasks.
        let needs_explanation = !quiet || !watcher.tracker.started;
        let should_explain =
            needs_explanation && watcher.is_stuck() && started.elapsed() - last_explained_at >= watcher.stall_timeout();
        if should_explain {
            last_explained_at = started.elapsed();
        }
        let service: Service = ctx.client.get(&format!("/services/{id}"), &[]).await?;
        let filters = serde_json::json!({"service": {id: true}, "_up-to-date": {"true": true}}).to_string();
        let tasks: Vec<Task> = ctx.client.get("/tasks", &[("filters", filters)]).await?;
        let nodes: Vec<Node> = ctx.client.get("/nodes", &[]).await?;
        let explanation = if should_explain { Some(why::request(&ctx.client, id).await) } else { None };
        let mut outcome = watcher.observe(&service, &tasks, &nodes, started.elapsed());
        if let Some(explanation) = explanation.filter(|_| outcome == Outcome::InProgress) {
            outcome = watcher.apply_explanation(explanation.as_ref());
        }
        if !quiet {
            ctx.out(&painter.paint(&mut watcher.lines))?;
        }
        match outcome {
            Outcome::InProgress => {}
            Outcome::Converged => return Ok(()),
            Outcome::Failed(reason) => return Err(CliError::text(reason)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_detached(ctx: &Context, id: &str) -> Result<(), CliError> {
    ctx.line("Operation continuing in background.")?;
    ctx.line(format!("Use `swarmlite service ps {id}` to check progress."))
}

// === impl ProgressWatcher ===

impl ProgressWatcher {
    /// Processes the state polled at `now` (time since the start).
    fn observe(&mut self, service: &Service, tasks: &[Task], nodes: &[Node], now: Duration) -> Outcome {
        self.now = now;
        if service.is_stopped {
            self.lines.set("", "the service is stopped".to_owned(), None);
            return Outcome::Converged;
        }
        if let Some(schedule) = service.spec.labels.get(labels::CRON_SCHEDULE).filter(|_| !self.runs_now) {
            let zone = service.spec.labels.get(labels::CRON_TIMEZONE).map_or("UTC", String::as_str);
            let text = format!("{schedule:?} ({zone}); the job will run at the next scheduled time");
            self.lines.set("schedule", text, None);
            return Outcome::Converged;
        }
        let monitor = service.spec.update_config.as_ref().and_then(|c| c.monitor.to_std()).filter(|m| !m.is_zero());
        let monitor = monitor.unwrap_or(DEFAULT_MONITOR);
        if let Some(outcome) = self.observe_canaries(service, monitor) {
            return outcome;
        }
        let finished = modes::finished_tasks(service, tasks, nodes);
        let is_completed = match self.update_status(service) {
            // The update has completed. Keep watching if a task has failed permanently, or if the caller requires all
            // tasks to be running.
            Some(Outcome::Converged) if finished.failed.is_some() || self.require_all_running => true,
            Some(Outcome::Converged) => {
                // With a short monitor period, the last task can start and the update complete between two polls.
                if self.tracker.update(&mut self.lines, service, tasks, nodes, &finished, self.rolling_back) {
                    self.show_converged(service);
                }
                return Outcome::Converged;
            }
            Some(outcome) => return outcome,
            None => false,
        };
        // Do not report a failed task while an update is in progress. The update's failure action handles it.
        let lost = finished.failed.filter(|_| !modes::is_updating(service));
        if lost.is_none() && self.converged_at.is_some_and(|at| now.saturating_sub(at) >= monitor) {
            self.show_converged(service);
            return Outcome::Converged;
        }
        let before = self.lines.changed.len();
        let up = self.tracker.update(&mut self.lines, service, tasks, nodes, &finished, self.rolling_back);
        if self.lines.changed.len() > before {
            self.last_progress_at = now;
        }
        if lost.is_some() || self.tracker.ended {
            let since = *self.finished_at.get_or_insert(now);
            if now.saturating_sub(since) < SETTLE_TIME {
                return Outcome::InProgress;
            }
            return lost.map_or_else(
                || {
                    self.lines.set("", "all tasks completed successfully".to_owned(), None);
                    Outcome::Converged
                },
                |task| Outcome::Failed(permanent_failure_message(service, task)),
            );
        }
        self.finished_at = None;
        if up && is_completed {
            // Skip the countdown, because the daemon already monitored the tasks during the update.
            return Outcome::Converged;
        }
        if up && super::spec::is_job(&service.spec.mode) {
            // Completed tasks stay completed, so there is nothing to verify.
            self.explain(None);
            self.lines.set("", "job complete".to_owned(), None);
            return Outcome::Converged;
        }
        self.verify(up, monitor);
        Outcome::InProgress
    }

    /// Updates the progress of a canary deployment. Returns `None` if the caller should show ordinary progress instead.
    fn observe_canaries(&mut self, service: &Service, monitor: Duration) -> Option<Outcome> {
        let (status, name) = (service.update_status.as_ref()?, &service.spec.name);
        // `stack deploy` also watches services that it did not change, and their status may describe an earlier
        // rollback. For that command (`require_all_running`), report a rollback only if this watcher saw the canary
        // phase.
        let is_own_update = self.had_canaries || !self.require_all_running;
        if let Some(reason) = status.canary_failure.as_ref().filter(|_| is_own_update) {
            return Some(Outcome::Failed(format!("service {name} was rolled back: its canaries failed: {reason}")));
        }
        let Some(phase) = status.canary_phase.as_deref().filter(|phase| *phase != "paused") else {
            if self.had_canaries && status.state == "updating" {
                self.lines.set("canary", "ended; the update continues".to_owned(), None);
            }
            return None;
        };
        (self.had_canaries, self.converged_at) = (true, None);
        // The line is already named "canary".
        let text = status.message.trim_start_matches("canary: ").to_owned();
        if phase != "waiting" {
            self.canaries_running_at = None;
            self.lines.set("canary", text, None);
            return Some(Outcome::InProgress);
        }
        self.explain(None);
        // Wait for the monitor period, because a task without a health check counts as running even if it exits a
        // moment later.
        if self.now.saturating_sub(*self.canaries_running_at.get_or_insert(self.now)) < monitor {
            self.last_progress_at = self.now;
            self.lines.set("canary", "verifying that the new tasks are stable".to_owned(), None);
            return Some(Outcome::InProgress);
        }
        self.lines.set("canary", text, None);
        let next = format!("Run `swarmlite service promote {name}` or `swarmlite service rollback {name}`.");
        self.lines.set("", next, None);
        Some(Outcome::Converged)
    }

    fn show_converged(&mut self, service: &Service) {
        self.explain(None);
        self.lines.set("verify", format!("Service {} converged", service.id), None);
        if let Some(message) = self.rollback_message.take() {
            self.lines.set("rollback", message, None);
        }
    }

    fn verify(&mut self, up: bool, monitor: Duration) {
        if up {
            self.explain(None);
            let at = *self.converged_at.get_or_insert(self.now);
            let left = monitor.saturating_sub(self.now.saturating_sub(at));
            let seconds = left.saturating_sub(Duration::from_nanos(1)).as_secs() + 1;
            self.lines.set("verify", format!("Waiting {seconds} seconds to verify that tasks are stable..."), None);
        } else if self.converged_at.take().is_some() {
            self.lines.set("verify", "Detected task failure".to_owned(), None);
        }
    }

    fn update_status(&mut self, service: &Service) -> Option<Outcome> {
        let status = service.update_status.as_ref()?;
        match status.state.as_str() {
            "updating" => self.rolling_back = false,
            // An update whose failure action is `continue` can complete without all tasks running.
            "completed" if self.converged_at.is_none() => return Some(Outcome::Converged),
            "paused" => return Some(Outcome::Failed(format!("service update paused: {}", status.message))),
            "rollback_paused" => return Some(Outcome::Failed(format!("service rollback paused: {}", status.message))),
            "rollback_started" => {
                if !self.rolling_back && !status.message.is_empty() {
                    self.lines.set("rollback", status.message.clone(), None);
                }
                self.rolling_back = true;
            }
            "rollback_completed" => {
                if self.converged_at.is_none() {
                    self.rollback_message = Some(status.message.clone());
                }
                self.rolling_back = true;
            }
            _ => {}
        }
        None
    }

    /// Returns whether it is time to ask the daemon why there is no progress.
    fn is_stuck(&self) -> bool {
        let idle = self.now.saturating_sub(self.last_progress_at);
        self.converged_at.is_none() && !self.tracker.job_running && idle >= self.stall_timeout()
    }

    /// Returns how long to wait without progress before asking the daemon for the reason. The wait is shorter while the
    /// service has no tasks, to detect quickly that a global service has no eligible node and will get no tasks.
    fn stall_timeout(&self) -> Duration {
        if self.tracker.started { STALL_TIMEOUT } else { SETTLE_TIME }
    }

    /// Processes the daemon's explanation. A global service or global job with no eligible node is treated as
    /// converged.
    fn apply_explanation(&mut self, explanation: Option<&Diagnosis>) -> Outcome {
        let Some(excluded) = explanation.filter(|_| !self.tracker.started).and_then(why::permanent_exclusions) else {
            let analysis = explanation.and_then(|diagnosis| diagnosis.canary_analysis.clone());
            self.explain(analysis.or_else(|| explanation.and_then(why::summary)));
            return Outcome::InProgress;
        };
        self.explain(None);
        self.lines.set("", format!("no eligible nodes; {excluded}"), None);
        Outcome::Converged
    }

    /// Shows, or removes, the line that explains a lack of progress.
    fn explain(&mut self, reason: Option<String>) {
        match reason {
            Some(reason) => {
                // Leave space for the line's name and for the last column, at which some terminals wrap.
                let width = self.columns.map_or(MAX_WHY_CHARS, |columns| columns.saturating_sub(WHY_LINE.len() + 3));
                let text = truncate(&reason, width);
                // Without a terminal, every change prints a new line, so ignore changes that affect only numbers, such
                // as a countdown.
                let has_changed = |line: &ProgressLine| {
                    self.columns.is_some() || without_numbers(&line.text) != without_numbers(&text)
                };
                if self.lines.lines.get(WHY_LINE).is_none_or(has_changed) {
                    self.lines.set(WHY_LINE, text, None);
                }
            }
            None => self.lines.remove(WHY_LINE),
        }
    }
}

fn without_numbers(text: &str) -> String {
    text.chars().filter(|c| !c.is_ascii_digit()).collect()
}

// === impl ProgressLines ===

impl ProgressLines {
    fn set(&mut self, name: &str, text: String, step: Option<(u64, u64)>) {
        let line = ProgressLine { text, step };
        if self.lines.get(name) == Some(&line) {
            return;
        }
        if self.lines.insert(name.to_owned(), line).is_none() {
            self.names.push(name.to_owned());
        }
        self.changed.insert(name.to_owned());
    }

    fn remove(&mut self, name: &str) {
        if self.lines.remove(name).is_some() {
            self.names.retain(|n| n != name);
            self.changed.insert(name.to_owned());
        }
    }
}

fn permanent_failure_message(service: &Service, task: &Task) -> String {
    let (name, id, state) = (&service.spec.name, short_id(&task.id), &task.status.state);
    let error = if task.status.err.is_empty() { &task.status.message } else { &task.status.err };
    let partial_update =
        service.update_status.as_ref().filter(|u| u.old_tasks_kept == Some(true)).map(|u| u.message.as_str());
    let then = match partial_update {
        Some(message) => format!("; {message}"),
        // A Compose file that implies a job has no restart policy to blame.
        None if service.job_status.is_some() => ", and the job is not retried".to_owned(),
        None => ", and the restart policy does not allow a replacement".to_owned(),
    };
    format!("service {name} cannot converge: task {id} ended ({state}: {error}){then}")
}

/// Joins a text into one line and truncates it to `width` characters.
fn truncate(text: &str, width: usize) -> String {
    let text = text.replace('\n', " ");
    if text.chars().count() <= width {
        text
    } else {
        text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
    }
}
