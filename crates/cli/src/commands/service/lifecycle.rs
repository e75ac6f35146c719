//! Waits until services of a stack have stopped, or are ready again. One poll covers all of them, and no monitor period
//! follows, because there is no release to judge.

use crate::client::escape;
use crate::commands::why;
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use docker_api::{GoDuration, Node, Service, StopRequest, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two polls is a twentieth of the wait so far, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long a service may keep failing. Many programs exit until their database accepts connections.
const FAILURE_PATIENCE: Duration = Duration::from_secs(30);

/// The services of a stack with their tasks.
pub(crate) struct StackTasks {
    services: Vec<Service>,
    by_service: BTreeMap<String, Vec<Task>>,
}

/// How far a service has come after its start or restart.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Ready,
    Starting,
    /// A new task has failed, and has a successor.
    Retrying,
    Failed(&'static str),
}

/// How far a service has come after its stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopState {
    Stopping,
    /// Only tasks on nodes that are down may still run.
    OutOfReach,
    Stopped,
}

/// Sleeps before the next poll of a wait that began at `since`.
pub(crate) async fn pause(since: Instant) {
    tokio::time::sleep((since.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX)).await;
}

/// Fails if the service is no longer meant to be stopped.
pub(super) fn stop_state(service: &Service, tasks: &[Task], nodes: &[Node]) -> Result<StopState, CliError> {
    if !service.is_stopped {
        return Err(CliError::text(format!("another command started service {} again", service.spec.name)));
    }
    let alive = || tasks.iter().filter(|task| task.desired_state != "ready" && deploy::is_alive(task));
    let is_up = |task: &Task| nodes.iter().all(|node| node.id != task.node_id || node.status.state != "down");
    Ok(match (alive().any(is_up), alive().next()) {
        (true, _) => StopState::Stopping,
        (false, Some(_)) => StopState::OutOfReach,
        (false, None) => StopState::Stopped,
    })
}

fn has_failed(task: &Task) -> bool {
    matches!(task.status.state.as_str(), "failed" | "rejected")
}

/// Returns true if the leader is going to create a task for the service at once.
fn needs_task(service: &Service) -> bool {
    let mode = &service.spec.mode;
    let runs_once = mode.replicated_job.as_ref().is_some_and(|job| job.total_completions != Some(0));
    !service.spec.labels.contains_key(labels::CRON_SCHEDULE)
        && (runs_once || mode.replicated.as_ref().is_some_and(|own| own.replicas != Some(0)))
}

/// `earlier` is the service before the request, and `ended` has the tasks that had ended by then.
fn progress(service: &Service, tasks: &[Task], earlier: Option<&Service>, ended: &BTreeSet<&String>) -> Progress {
    let update =
        service.update_status.as_ref().filter(|own| earlier.is_none_or(|old| old.update_status.as_ref() != Some(*own)));
    let state = update.map_or("", |own| own.state.as_str());
    // The completed tasks of a job's earlier run say nothing about this one.
    let is_current =
        |task: &&Task| task.job_iteration.as_ref() == service.job_status.as_ref().map(|job| &job.job_iteration);
    let wanted = Vec::from_iter(
        tasks.iter().filter(is_current).filter(|task| !["shutdown", "remove"].contains(&task.desired_state.as_str())),
    );
    let is_done =
        |task: &&Task| task.status.state == if task.desired_state == "complete" { "complete" } else { "running" };
    let has_failure = tasks.iter().any(|task| has_failed(task) && !ended.contains(&task.id));
    if service.is_stopped {
        Progress::Failed("another command stopped it again")
    } else if state.starts_with("rollback") || state == "paused" {
        Progress::Failed("its new version failed")
    } else if service.is_restarting || state == "updating" || !wanted.iter().all(is_done) {
        if has_failure { Progress::Retrying } else { Progress::Starting }
    } else if tasks.is_empty() && needs_task(service) {
        Progress::Starting
    } else if has_failure && wanted.is_empty() {
        Progress::Failed(if service.job_status.is_some() {
            "its task failed, and the job is not retried"
        } else {
            "its task failed"
        })
    } else {
        Progress::Ready
    }
}

/// Stops a stack, or the services that the request names, and waits for that.
pub(crate) async fn stop(ctx: &Context, stack: &str, request: &StopRequest, limit: GoDuration) -> Result<(), CliError> {
    ctx.client.post(&path(stack, request, "stop"), &[], request).await?;
    let (since, limit) = (
        Instant::now(),
        limit.to_std().unwrap_or_default() + request.timeout.and_then(GoDuration::to_std).unwrap_or_default(),
    );
    let is_meant = |own: &&Service| request.services.is_empty() || request.services.contains(&own.spec.name);
    let wait = async {
        loop {
            let (now, nodes) = (StackTasks::read(ctx, stack).await?, ctx.client.get::<Vec<Node>>("/nodes", &[]).await?);
            let states =
                now.services.iter().filter(is_meant).map(|own| Ok((own, stop_state(own, now.of(own), &nodes)?)));
            let states = states.collect::<Result<Vec<_>, CliError>>()?;
            match states.iter().find(|(_, state)| *state == StopState::Stopping) {
                Some((service, _)) if since.elapsed() >= limit => {
                    return Err(timed_out(ctx, service, "stop", limit).await);
                }
                Some(_) => pause(since).await,
                None => {
                    states.iter().for_each(|(service, state)| state.note(ctx, service));
                    return Ok(());
                }
            }
        }
    };
    until_interrupted(wait).await
}

/// Returns the path of the request `verb`, for the whole stack or for the services that the request names.
pub(crate) fn path(stack: &str, request: &StopRequest, verb: &str) -> String {
    format!("/swarmlite/stacks/{}/{}{verb}", escape(stack), if request.services.is_empty() { "" } else { "services/" })
}

/// Adds the output of the task that failed to the reason why a service did not start.
pub(super) async fn with_last_lines(ctx: &Context, service: &Service, error: CliError) -> CliError {
    let CliError::Text(reason) = error else { return error };
    let lines = why::request_last_failure(&ctx.client, &service.id).await;
    let advice = || format!("See `swarmlite service why {}`.", service.spec.name);
    CliError::Text(format!("{reason}\n{}", lines.unwrap_or_else(advice)))
}

async fn timed_out(ctx: &Context, service: &Service, verb: &str, limit: Duration) -> CliError {
    let (name, why) = (&service.spec.name, why::request_summary(&ctx.client, &service.id).await);
    let why = why.unwrap_or_else(|| format!("see `swarmlite service ps {name}`"));
    CliError::text(format!("service {name} did not {verb} within {limit:?}: {why}"))
}

impl StopState {
    pub(super) fn note(self, ctx: &Context, service: &Service) {
        if self == StopState::OutOfReach {
            let name = &service.spec.name;
            ctx.note(format_args!("Note: tasks of service {name} on nodes that are down stop when those nodes return"));
        }
    }
}

impl StackTasks {
    /// Reads the services first, so that a task is never older than its service.
    pub(crate) async fn read(ctx: &Context, stack: &str) -> Result<StackTasks, CliError> {
        let mut services: Vec<Service> = deploy::list_in_stack(ctx, "/services", stack).await?;
        services.retain(|service| service.one_off_of.is_empty());
        let mut by_service: BTreeMap<String, Vec<Task>> = BTreeMap::new();
        for task in deploy::list_in_stack::<Task>(ctx, "/tasks", stack).await? {
            by_service.entry(task.service_id.clone()).or_default().push(task);
        }
        Ok(StackTasks { services, by_service })
    }

    fn of(&self, service: &Service) -> &[Task] {
        self.by_service.get(&service.id).map_or(&[], Vec::as_slice)
    }

    /// Fails if a task of the named services still runs, as it did before their restart. That ends at its first failure.
    pub(crate) async fn check_restarted(&self, ctx: &Context, stack: &str, names: &[String]) -> Result<(), CliError> {
        let now = StackTasks::read(ctx, stack).await?;
        for service in self.services.iter().filter(|own| !own.is_stopped && names.contains(&own.spec.name)) {
            let runs = |task: &&Task| task.desired_state == "running" && task.status.state == "running";
            let earlier = self.of(service).iter().filter(runs).map(|task| &task.id).collect::<BTreeSet<_>>();
            if now.of(service).iter().filter(runs).any(|task| earlier.contains(&task.id)) {
                let text = format!(
                    "service {} was not restarted completely, because a replica failed at first",
                    service.spec.name
                );
                return Err(with_last_lines(ctx, service, CliError::text(text)).await);
            }
        }
        Ok(())
    }

    /// Waits until the named services are ready, and those that restart with them. `self` is the state before the request.
    pub(crate) async fn wait_until_ready(
        &self,
        ctx: &Context,
        stack: &str,
        names: &[String],
        limit: GoDuration,
    ) -> Result<(), CliError> {
        let ended = self
            .by_service
            .values()
            .flatten()
            .filter(|task| has_failed(task))
            .map(|task| &task.id)
            .collect::<BTreeSet<_>>();
        let earlier = self.services.iter().map(|service| (&service.id, service)).collect::<BTreeMap<_, _>>();
        let (since, limit, mut awaited) =
            (Instant::now(), limit.to_std().unwrap_or_default(), names.iter().cloned().collect::<BTreeSet<_>>());
        let mut failing_since = BTreeMap::new();
        let wait = async {
            loop {
                let now = StackTasks::read(ctx, stack).await?;
                awaited.extend(now.services.iter().filter(|own| own.is_restarting).map(|own| own.spec.name.clone()));
                let mut pending = None;
                for service in now.services.iter().filter(|own| awaited.contains(&own.spec.name)) {
                    let reason = match progress(service, now.of(service), earlier.get(&service.id).copied(), &ended) {
                        Progress::Ready => continue,
                        Progress::Failed(reason) => reason,
                        Progress::Retrying
                            if failing_since.entry(service.id.clone()).or_insert_with(Instant::now).elapsed()
                                >= FAILURE_PATIENCE =>
                        {
                            "its tasks keep failing"
                        }
                        Progress::Starting | Progress::Retrying => {
                            pending = pending.or(Some(service));
                            continue;
                        }
                    };
                    let error =
                        CliError::text(format!("service {} did not start, because {reason}", service.spec.name));
                    return Err(with_last_lines(ctx, service, error).await);
                }
                match pending {
                    Some(service) if since.elapsed() >= limit => {
                        return Err(timed_out(ctx, service, "start", limit).await);
                    }
                    Some(_) => pause(since).await,
                    None => return Ok(()),
                }
            }
        };
        until_interrupted(wait).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn service_is_not_ready_before_its_first_task() {
        for (spec, expected) in [
            (json!({"Mode": {"Replicated": {"Replicas": 1}}}), Progress::Starting),
            (json!({"Mode": {"ReplicatedJob": {}}}), Progress::Starting),
            (json!({"Mode": {"Replicated": {"Replicas": 0}}}), Progress::Ready),
            (json!({"Mode": {"ReplicatedJob": {}}, "Labels": {labels::CRON_SCHEDULE: "@daily"}}), Progress::Ready),
        ] {
            let service = Service { spec: serde_json::from_value(spec.clone()).unwrap(), ..Service::default() };
            assert_eq!(progress(&service, &[], None, &BTreeSet::new()), expected, "{spec}");
        }
    }
}
