//! The alert rules for jobs, with or without a schedule.

use super::condition::{AlertKind, Condition, STARTUP_GRACE, long_delay};
use control::orchestrator::job::{self, SlotState};
use control::planning::slot::{self, Slot, Slots};
use control::volume_location::hold_on;
use model::{Service, Task, TaskState, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// A run counts as failed once one of its slots has failed this often. The default restart policy retries forever, so
/// such a run would never end.
const FAILURES_MAX: usize = 3;

/// Returns the problems of a job, and none for another service.
pub(crate) fn conditions(snapshot: &Snapshot, service: &Service, delay: Duration) -> Vec<Condition> {
    if !service.spec.mode.is_job() {
        return Vec::new();
    }
    let slots = slot::load(snapshot, &service.id);
    let active = job::active_runs(snapshot, service, &slots);
    let failed = failed_run(snapshot, service, &slots, &active);
    [failed, not_starting(snapshot, service, delay), skipped_run(service, delay)].into_iter().flatten().collect()
}

/// Returns the condition of a job whose latest run failed. For a scheduled job, it lasts until a later run succeeds, so
/// that a job that always fails does not resolve its alert with every run.
fn failed_run(snapshot: &Snapshot, service: &Service, slots: &Slots, active: &BTreeSet<u64>) -> Option<Condition> {
    let mut runs: BTreeMap<u64, Vec<&Slot>> = BTreeMap::new();
    for slot in slots.values().filter(|slot| slot.is_occupied()) {
        if let Some(run) = slot.key.run.filter(|run| service.spec.cron.is_some() || active.contains(run)) {
            runs.entry(run).or_default().push(slot);
        }
    }
    for (run, of_run) in runs.into_iter().rev() {
        let state = |slot: &Slot| {
            if active.contains(&run) {
                job::slot_state(snapshot, service, slot)
            } else if slot.present().any(|item| item.task.status.state == TaskState::Complete) {
                SlotState::Complete
            } else {
                SlotState::Failed
            }
        };
        for slot in &of_run {
            let failures: Vec<&Task> = slot.present().map(|item| &*item.task).filter(|task| has_failed(task)).collect();
            let newest = &*slot.newest()?.task;
            let problem = match state(slot) {
                SlotState::Failed if has_failed(newest) => "failed",
                SlotState::Failed => "was stopped before it completed",
                SlotState::InProgress if failures.len().max(newest.failures as usize) >= FAILURES_MAX => {
                    "keeps failing"
                }
                SlotState::InProgress | SlotState::Complete => continue,
            };
            let (name, task) = (service.spec.name.as_str(), failures.last().copied().unwrap_or(newest));
            let summary = format!("a run of job {name} {problem}");
            return Some(Condition {
                since: Some(task.meta.updated_at),
                task: Some(task.id.clone()),
                ..Condition::new(AlertKind::JobFailed.key(name), summary, Duration::ZERO)
            });
        }
        if of_run.iter().all(|slot| state(slot) == SlotState::Complete) {
            break;
        }
    }
    None
}

fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}

/// Returns the condition of a job with a task that has not started. The replacement of a failed task counts only if
/// it has no node, because its restart delay may be long.
fn not_starting(snapshot: &Snapshot, service: &Service, delay: Duration) -> Option<Condition> {
    let wait = |task: &Task| {
        let is_starting =
            task.node_id.is_some() || service.progress.waits.is_some() || hold_on(snapshot, task).is_some();
        if is_starting { STARTUP_GRACE.max(delay) } else { delay }
    };
    let waiting = snapshot.tasks_of_service(&service.id).filter(|task| {
        let is_restart = task.node_id.is_some() && (task.failures > 0 || task.run_after.is_some());
        task.is_active() && task.status.state < TaskState::Running && !is_restart
    });
    let task = waiting.min_by_key(|task| task.meta.created_at.plus(wait(task)))?;
    let name = service.spec.name.as_str();
    Some(Condition {
        since: Some(task.meta.created_at),
        task: Some(task.id.clone()),
        ..Condition::new(AlertKind::JobStuck.key(name), format!("a task of job {name} has not started"), wait(task))
    })
}

/// Returns the condition of a job that skipped its latest scheduled time, and has started no run since.
fn skipped_run(service: &Service, delay: Duration) -> Option<Condition> {
    let (cron, state) = (service.spec.cron.as_ref()?, service.progress.cron.as_ref()?);
    let (started_at, latest) = (service.progress.job?.last_execution, state.considered_until);
    // A change of the schedule also advances `considered_until`, but to the time of the change.
    let is_scheduled = || cron.next_after(Timestamp(latest.0.saturating_sub(1))) == Some(latest);
    if state.left_out == 0 || latest <= started_at || !is_scheduled() {
        return None;
    }
    let name = service.spec.name.as_str();
    let summary = format!(
        "job {name} skipped its run of {}; the previous run had not finished, or the swarm had no leader: see \
         `swarmlite service ps {name}`",
        cron.format_time(latest)
    );
    let condition = Condition::new(AlertKind::JobStuck.key(name), summary, long_delay(delay));
    Some(Condition { since: cron.next_after(started_at), ..condition })
}
