//! How a service converges, as Docker shows it: an overall line, a line for each task, and a while in which the tasks must
//! stay up. Where it does not converge, one more line says why.

mod modes;
mod painter;
#[cfg(test)]
mod tests;

use super::extensions::{SCHEDULE, TIMEZONE};
use crate::commands::why;
use crate::context::Context;
use crate::error::CliError;
use crate::format::short_id;
use crate::terminal;
use docker_api::{Diagnosis, Node, Service, Task};
use painter::Painter;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often the daemon is asked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long tasks must stay up when the service does not say.
const DEFAULT_MONITOR: Duration = Duration::from_secs(5);
/// When nothing has happened for so long, the daemon is asked why, and so often from then on.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a service must look as if nothing more could come of it: what it was told a moment ago takes a moment.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The longest error of a task in a line: it must not run over on a narrow terminal.
const MAX_ERROR_CHARS: usize = 75;
/// The line that says why nothing happens.
const WHY_LINE: &str = "why";
/// Its longest text, where no terminal is too narrow for it.
const MAX_WHY_CHARS: usize = 1000;

/// In the message of an update that is over, though new tasks have failed to take over from old ones.
const OLD_TASKS_KEPT_MARKER: &str = ", but for ";

/// What the watcher concluded from a look.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    InProgress,
    Converged,
    Failed(String),
}

/// A line: what happens, and how far it is (steps done, and of how many).
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProgressLine {
    text: String,
    step: Option<(u64, u64)>,
}

/// What is on the screen, without I/O. A line without a name is its text alone.
#[derive(Debug, Default)]
struct ProgressLines {
    /// In the order in which they appeared.
    names: Vec<String>,
    lines: BTreeMap<String, ProgressLine>,
    changed: BTreeSet<String>,
}

/// Follows one service, without I/O.
#[derive(Debug, Default)]
struct ProgressWatcher {
    lines: ProgressLines,
    tracker: modes::ProgressTracker,
    rolling_back: bool,
    converged_at: Option<Duration>,
    /// Since when nothing more can come of it: a task failed for good, or all have ended well.
    finished_at: Option<Duration>,
    /// When the last line changed, and what the time is.
    last_progress_at: Duration,
    now: Duration,
    rollback_message: Option<String>,
    /// Columns of the terminal, when there is one.
    columns: Option<usize>,
    /// A scheduled job was told to run now.
    runs_now: bool,
    /// An update that is over is not enough: all tasks must run.
    require_all_running: bool,
}

/// Watches a service until it has converged, an update has stopped, or the user has seen enough (Ctrl-C).
pub(crate) async fn wait(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    watch(ctx, id, quiet, ProgressWatcher::default()).await
}

/// The same after `--force`, which has a job run now that has a schedule for it.
pub(crate) async fn wait_for_run(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    watch(ctx, id, quiet, ProgressWatcher { runs_now: true, ..ProgressWatcher::default() }).await
}

/// The same for a deployment, whose services are to run whatever became of their updates.
pub(crate) async fn wait_for_all(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    watch(ctx, id, quiet, ProgressWatcher { require_all_running: true, ..ProgressWatcher::default() }).await
}

async fn watch(ctx: &Context, id: &str, quiet: bool, mut watcher: ProgressWatcher) -> Result<(), CliError> {
    watcher.columns = terminal::size().map(|[_, columns]| usize::from(columns));
    let mut painter = Painter::new(ctx.is_terminal());
    let started = tokio::time::Instant::now();
    let mut last_explained_at = Duration::ZERO;
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    loop {
        // Whether a global service gets any task decides how long to wait, also where nothing is shown.
        let needs_explanation = !quiet || !watcher.tracker.started;
        let should_explain =
            needs_explanation && watcher.is_stuck() && started.elapsed() - last_explained_at >= watcher.stall_timeout();
        if should_explain {
            last_explained_at = started.elapsed();
        }
        let poll = async {
            let service: Service = ctx.client.get(&format!("/services/{id}"), &[]).await?;
            let filters = serde_json::json!({"service": {id: true}, "_up-to-date": {"true": true}}).to_string();
            let tasks: Vec<Task> = ctx.client.get("/tasks", &[("filters", filters)]).await?;
            let nodes: Vec<Node> = ctx.client.get("/nodes", &[]).await?;
            let explanation = if should_explain { Some(why::request(&ctx.client, id).await) } else { None };
            Ok::<_, CliError>((service, tasks, nodes, explanation))
        };
        let (service, tasks, nodes, explanation) = tokio::select! {
            biased;
            _ = &mut interrupted => return print_detached(ctx, id),
            polled = poll => polled?,
        };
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
        tokio::select! {
            biased;
            _ = &mut interrupted => return print_detached(ctx, id),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

fn print_detached(ctx: &Context, id: &str) -> Result<(), CliError> {
    ctx.line("Operation continuing in background.")?;
    ctx.line(format!("Use `swarmlite service ps {id}` to check progress."))
}

// === impl ProgressWatcher ===

impl ProgressWatcher {
    /// Takes in what the daemon says at `now` (time since the start).
    fn observe(&mut self, service: &Service, tasks: &[Task], nodes: &[Node], now: Duration) -> Outcome {
        self.now = now;
        if let Some(schedule) = service.spec.labels.get(SCHEDULE).filter(|_| !self.runs_now) {
            let zone = service.spec.labels.get(TIMEZONE).map_or("UTC", String::as_str);
            self.lines.set("schedule", format!("runs at {schedule:?} ({zone}), not now"), None);
            return Outcome::Converged;
        }
        let finished = modes::finished_tasks(service, tasks, nodes);
        let is_completed = match self.update_status(service) {
            // It may have gone on after failures, and left a task behind that nothing follows.
            Some(Outcome::Converged) if finished.failed.is_some() || self.require_all_running => true,
            Some(outcome) => return outcome,
            None => false,
        };
        // While there is an update, it decides what follows from a failure.
        let is_updating = service
            .update_status
            .as_ref()
            .is_some_and(|u| ["updating", "rollback_started"].contains(&u.state.as_str()));
        let lost = finished.failed.filter(|_| !is_updating);
        let monitor = service.spec.update_config.as_ref().and_then(|c| c.monitor.to_std()).filter(|m| !m.is_zero());
        let monitor = monitor.unwrap_or(DEFAULT_MONITOR);
        if lost.is_none() && self.converged_at.is_some_and(|at| now.saturating_sub(at) >= monitor) {
            self.lines.set("verify", format!("Service {} converged", service.id), None);
            if let Some(message) = self.rollback_message.take() {
                self.lines.set("rollback", message, None);
            }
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
                    self.lines.set("", "all tasks have ended well".to_owned(), None);
                    Outcome::Converged
                },
                |task| Outcome::Failed(permanent_failure_message(service, task)),
            );
        }
        self.finished_at = None;
        if up && is_completed {
            // The update has watched them.
            return Outcome::Converged;
        }
        if up && super::spec::is_job(&service.spec.mode) {
            // What is done stays done: there is nothing to verify.
            self.explain(None);
            self.lines.set("", "job complete".to_owned(), None);
            return Outcome::Converged;
        }
        self.verify(up, monitor);
        Outcome::InProgress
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
            // An update that goes on after failures may end without all tasks up.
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

    /// True when it is time to ask why nothing happens.
    fn is_stuck(&self) -> bool {
        let idle = self.now.saturating_sub(self.last_progress_at);
        self.converged_at.is_none() && !self.tracker.job_running && idle >= self.stall_timeout()
    }

    /// After how long without news the daemon is asked. No task at all may be the end of it.
    fn stall_timeout(&self) -> Duration {
        if self.tracker.started { STALL_TIMEOUT } else { SETTLE_TIME }
    }

    /// Takes in what the daemon says of why nothing happens. A service that no node may run is as it should be.
    fn apply_explanation(&mut self, explanation: Option<&Diagnosis>) -> Outcome {
        let Some(excluded) = explanation.filter(|_| !self.tracker.started).and_then(why::permanent_exclusions) else {
            self.explain(explanation.and_then(why::summary));
            return Outcome::InProgress;
        };
        self.explain(None);
        self.lines.set("", format!("no node may run it; {excluded}"), None);
        Outcome::Converged
    }

    /// Says why nothing happens, or no longer.
    fn explain(&mut self, reason: Option<String>) {
        match reason {
            Some(reason) => {
                // The line's name, and the last column, where some terminals begin a new line.
                let width = self.columns.map_or(MAX_WHY_CHARS, |columns| columns.saturating_sub(WHY_LINE.len() + 3));
                let text = truncate(&reason, width);
                // A countdown is told once where it is not painted over.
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
        service.update_status.as_ref().map(|u| u.message.as_str()).filter(|m| m.contains(OLD_TASKS_KEPT_MARKER));
    let then =
        partial_update.map_or(", and its restart policy lets none follow".to_owned(), |message| format!("; {message}"));
    format!("service {name} cannot converge: task {id} ended ({state}: {error}){then}")
}

/// A text without line ends, and not longer than there is room for.
fn truncate(text: &str, width: usize) -> String {
    let text = text.replace('\n', " ");
    if text.chars().count() <= width {
        text
    } else {
        text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
    }
}
