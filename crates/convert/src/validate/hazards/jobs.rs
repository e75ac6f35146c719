//! Tells whether a deployment would kill a job, or a task that may be doing a job's work before it becomes ready.
//!
//! The answer must still hold when the commit is applied. A task that may start without another write counts as
//! running, and the commit checks the versions of the other tasks. No check can exclude a new task, so a job that is
//! about to get one counts as running too.

use control::data_versions::awaits_new_data;
use control::eligibility::{Eligibility, eligibility, is_down};
use control::orchestrator::job::{SlotState, slot_state};
use control::planning::dirty::is_up_to_date;
use control::planning::slot;
use control::setup_service::has_finished;
use model::{Mode, RestartCondition, RolloutState, Service, Task, TaskState};
use store::Snapshot;

/// Returns true if `job` has no schedule, and its run does not continue in `after`.
pub(super) fn ends_run(job: &Service, after: &Snapshot) -> bool {
    let continues = |new: &Service| new.progress.job == job.progress.job && new.spec.cron.is_none();
    job.spec.mode.is_job() && job.spec.cron.is_none() && !after.service(&job.id).is_some_and(|new| continues(new))
}

/// Returns true if a process of the job runs, or may start at any moment.
pub(super) fn is_running(state: &Snapshot, job: &Service) -> bool {
    state.tasks_of_service(&job.id).any(|task| may_have_process(state, task)) || awaits_task(state, job)
}

/// Returns true if `after` stops a setup service in the middle of its work. Only its previous run shows that it is one.
/// It may have become a worker since, unless it has `restart: "no"` or a deployment still awaits its exit.
pub(super) fn interrupts_setup(before: &Snapshot, service: &Service, after: &Snapshot) -> bool {
    let tasks = || before.tasks_of_service(&service.id);
    let ended = tasks().filter(|task| task.status.state.is_terminal() && task.status.state != TaskState::Failed);
    let has_run = ended.max_by_key(|task| task.meta.created_at).is_some_and(|task| has_finished(service, task));
    let is_awaited =
        service.spec.task.restart_policy().condition() == RestartCondition::None || service.progress.rollout.is_some();
    let listens = |task: &Task| task.status.listeners.as_ref().is_some_and(|open| !open.ports.is_empty());
    let is_replaced = after.service(&service.id).is_none_or(|new| new.spec.task != service.spec.task);
    has_run && is_awaited && is_replaced && tasks().any(|task| may_have_process(before, task) && !listens(task))
}

/// Returns true if `after` stops a task that [may be preparing its data](Task::may_prepare_data). A start that the
/// latest deployment has already reported as failed counts as hung, and the next deployment is its remedy.
pub(super) fn interrupts_start(before: &Snapshot, stack: &str, service: &Service, after: &Snapshot) -> bool {
    let is_replaced = |task: &Task| {
        after.service(&service.id).is_none_or(|new| !is_up_to_date(after, new, task) || awaits_new_data(after, new))
    };
    let has_failed = || {
        let all = control::stack_record(before, stack).and_then(|record| record.rollouts.clone()).unwrap_or_default();
        let outcome = all.versions.get(&all.latest.version).filter(|outcome| match outcome.state {
            Some(RolloutState::RolledBack) => outcome.kept.iter().any(|(name, _)| name == service.spec.name.as_str()),
            state => state == Some(RolloutState::Failed),
        });
        outcome.is_some_and(|outcome| outcome.failures.iter().any(|failure| failure.service == service.spec.name))
    };
    let mut starting = before.tasks_of_service(&service.id).filter(|task| task.may_prepare_data() && task.should_run());
    starting.any(|task| may_have_process(before, task) && is_replaced(task)) && !has_failed()
}

/// Returns the tasks that start only after another write.
pub(super) fn waiting_tasks<'a>(state: &'a Snapshot, job: &'a Service) -> impl Iterator<Item = &'a Task> {
    state.tasks_of_service(&job.id).map(AsRef::as_ref).filter(|task| task.is_active() && !may_have_process(state, task))
}

/// A task that was told to stop counts until it has. One on a node that is down may never report that.
fn may_have_process(state: &Snapshot, task: &Task) -> bool {
    let is_reachable = task.node_id.as_ref().is_some_and(|node| !is_down(state.node(node)));
    let is_released = task.should_run() && !task.is_held_back();
    is_reachable && !task.status.state.is_terminal() && (is_released || task.has_started())
}

/// Returns true if the leader is about to create a task of the current run.
fn awaits_task(state: &Snapshot, job: &Service) -> bool {
    let is_idle = job.progress.waits.is_some() || job.progress.is_run_skipped || job.is_stopped();
    if is_idle || waiting_tasks(state, job).next().is_some() {
        return false;
    }
    let (run, slots) = (job.progress.job.map_or(0, |job| job.iteration), slot::load(state, &job.id));
    let of_run = slots.values().filter(|slot| slot.key.run == Some(run) && slot.is_occupied());
    let ended = of_run.filter(|slot| slot_state(state, job, slot) != SlotState::InProgress).count() as u64;
    let eligible = state.nodes().filter(|node| eligibility(state, &node.id, &job.spec.task) == Eligibility::Eligible);
    ended < if job.spec.mode == Mode::GlobalJob { eligible.count() as u64 } else { job.spec.mode.completions() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::TaskState::{Assigned, Complete, Pending, Ready, Running, Shutdown};
    use model::{JobRun, Timestamp, testing};
    use store::{Store, Transaction};

    /// Returns whether a job with this task is running, and how many tasks the commit must check.
    fn judge(task: Option<(TaskState, TaskState)>) -> (bool, usize) {
        let (mut job, node, mut tx) = (testing::service("migrate"), testing::node("a"), Transaction::default());
        job.spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        job.progress.job = Some(JobRun { iteration: 0, last_execution: Timestamp(0) });
        if let Some((desired, state)) = task {
            let node_id = (state != Pending).then(|| node.id.clone());
            let mut task =
                Task { service_id: job.id.clone(), node_id, desired, job_iteration: Some(0), ..testing::task() };
            task.status.state = state;
            tx.create(task);
        }
        tx.create(node).create(job.clone());
        let store = Store::new();
        store.apply(1, &tx).unwrap();
        (is_running(&store.snapshot(), &job), waiting_tasks(&store.snapshot(), &job).count())
    }

    #[test]
    fn job_is_running_unless_the_commit_can_keep_it_from_starting() {
        for (task, expected) in [
            (None, (true, 0)),
            (Some((Complete, Pending)), (false, 1)),
            (Some((Ready, Ready)), (false, 1)),
            (Some((Complete, Assigned)), (true, 0)),
            (Some((Complete, Running)), (true, 0)),
            (Some((Shutdown, Running)), (true, 0)),
            (Some((Complete, Complete)), (false, 0)),
        ] {
            assert_eq!(judge(task), expected, "{task:?}");
        }
    }
}
