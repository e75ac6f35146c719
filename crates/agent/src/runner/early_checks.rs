//! Runs the health check of a starting Compose service ahead of the engine, which first waits for a whole interval, and
//! spares a task that [may be preparing its data](model::Task::may_prepare_data) if the engine finds it unhealthy.
//!
//! The engine's own checks continue unchanged, and they alone can make a container unhealthy. Traefik reads only their
//! result, so a task behind it gets no early checks. Its container has a start interval instead, if the engine has those.
//!
//! Unless the user has set a start interval, the early checks begin once the container listens on its network. Before
//! that, a check can pass on the temporary server with which a database initializes its files, or create a file that the
//! program was about to write, such as RabbitMQ's cookie.

use super::{Runner, TaskDirective};
use crate::step::{ObservedContainer, cannot_run};
use engine::{ContainerPhase, ContainerState, Engine, EngineError, ExecStart, Health, HealthCheck, NewExec};
use futures::StreamExt as _;
use model::Task;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The bounds for the pause between two checks, which grows with the container's age.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// This is the engine's default start interval.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The state of a container's early checks.
#[derive(Debug, Default)]
pub(crate) struct EarlyChecks {
    /// When the runner first saw the container wait for its health check.
    since: Option<Instant>,
    has_passed: bool,
    /// Whether the engine has found the container unhealthy. Only its own next result can then end the start.
    pub(super) was_spared: bool,
}

/// Returns the pause before the next early check of a container of this age, or `None` if the engine's suffice.
fn pause(check: &HealthCheck, age: Duration) -> Option<Duration> {
    let pause = match check.start_interval {
        // The engine applies the start interval during the start period.
        Some(interval) => interval + check.start_period.saturating_sub(age),
        None => (age / 4).clamp(MIN_PAUSE, MAX_PAUSE),
    };
    (check.start_interval.unwrap_or(pause) < check.interval).then_some(pause)
}

/// Returns once a check has passed.
async fn check_until_passed(engine: &dyn Engine, container: &ContainerState, check: &HealthCheck, since: Instant) {
    let mut is_due = check.start_interval.is_some();
    while let Some(pause) = pause(check, since.elapsed()) {
        sleep(pause).await;
        if !is_due {
            is_due = engine.listeners(container).await.is_some_and(|found| !found.ports.is_empty());
            continue;
        }
        match run_check(engine, &container.id, check).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => tracing::debug!(container = container.name, "failed to run an early health check: {error}"),
        }
    }
    std::future::pending().await
}

/// Returns whether the check passes in time. The engine cannot kill a command, so this waits for one that hangs instead
/// of adding more. The engine's own checks end that wait.
async fn run_check(engine: &dyn Engine, container: &str, check: &HealthCheck) -> Result<bool, EngineError> {
    let exec =
        NewExec { command: check.command.clone(), attach_stdout: true, attach_stderr: true, ..NewExec::default() };
    let exec = engine.exec_create(container, &exec).await?;
    let Some(mut io) = engine.exec_start(&exec, ExecStart::default()).await? else { return Ok(false) };
    let started = Instant::now();
    while let Some(Ok(_)) = io.output.next().await {}
    let is_in_time = started.elapsed() <= check.timeout;
    loop {
        match engine.exec_inspect(&exec).await? {
            Some(state) if state.running => sleep(MIN_PAUSE).await,
            state => return Ok(is_in_time && state.is_some_and(|state| state.exit_code == Some(0))),
        }
    }
}

// === impl Runner ===

impl Runner {
    /// Waits as [`Runner::wait`] does, or until an early check of the starting task has passed.
    pub(super) async fn wait_and_check_health(&mut self, directive: &TaskDirective) {
        let ObservedContainer::Present(container) = self.observed.clone() else { return self.wait().await };
        let is_due = directive.goal.is_live()
            && container.phase == ContainerPhase::Running
            && container.health == Health::Starting;
        let task = &directive.task;
        let counts = task.data().is_compose && !task.is_behind_traefik() && !self.early_checks.was_spared;
        let Some(check) = container.health_check.as_ref().filter(|_| is_due && counts) else {
            return self.wait().await;
        };
        let (context, since) = (Arc::clone(&self.context), *self.early_checks.since.get_or_insert_with(Instant::now));
        tokio::select! {
            biased;
            () = self.wait() => {}
            () = check_until_passed(&*context.engine, &container, check, since) => {
                (self.early_checks.has_passed, self.observed) = (true, ObservedContainer::Unknown);
            }
        }
    }

    /// Lets an unhealthy container count as starting while it may be preparing its data. That ends once it listens, if
    /// its check cannot run at all.
    pub(super) async fn spare_start(&mut self, task: &Task) {
        let ObservedContainer::Present(container) = &mut self.observed else { return };
        if container.phase != ContainerPhase::Running || container.health != Health::Unhealthy {
            return;
        }
        let is_broken = container.failed_check.as_ref().is_some_and(|(code, output)| cannot_run(*code, output));
        let listeners = if is_broken { self.context.engine.listeners(container).await } else { None };
        let task = Task { status: self.status.clone(), ..task.clone() };
        if task.may_prepare_data() && listeners.is_none_or(|found| found.ports.is_empty()) {
            (container.health, self.early_checks.was_spared) = (Health::Starting, true);
        }
    }

    /// Counts a passed early check until the engine has a result.
    pub(super) fn apply_early_check(&self, observed: &mut ObservedContainer) {
        if let ObservedContainer::Present(container) = observed
            && container.health == Health::Starting
            && self.early_checks.has_passed
        {
            container.health = Health::Healthy;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_checks_fill_only_the_gaps_of_the_engine() {
        let seconds = Duration::from_secs;
        for (interval, start_period, start_interval, age, expected) in [
            (60, 0, None, 0, Some(1)),
            (60, 0, None, 12, Some(3)),
            (60, 300, None, 200, Some(5)),
            (1, 0, None, 0, None),
            (3, 0, None, 12, None),
            (60, 0, Some(20), 0, Some(20)),
            (60, 100, Some(20), 10, Some(110)),
            (60, 0, Some(60), 0, None),
        ] {
            let check = HealthCheck {
                interval: seconds(interval),
                start_period: seconds(start_period),
                start_interval: start_interval.map(seconds),
                ..HealthCheck::default()
            };
            assert_eq!(pause(&check, seconds(age)), expected.map(seconds), "{check:?} at {age} s");
        }
    }
}
