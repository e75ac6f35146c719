//! Computes the progress of a service's tasks, for each service mode.

use super::{MAX_ERROR_CHARS, ProgressLines, truncate};
use crate::format::short_id;
use docker_api::{Node, Service, Task};
use std::collections::{BTreeMap, BTreeSet};

/// With more tasks than this, only the overall line is shown.
const MAX_BARS: u64 = 20;
/// The task states that make up a progress bar.
const STATES: [&str; 9] =
    ["new", "allocated", "pending", "assigned", "accepted", "preparing", "ready", "starting", "running"];
/// The additional, final step for a job's task.
const COMPLETE: &str = "complete";
const TERMINAL_STATES: [&str; 6] = [COMPLETE, "shutdown", "failed", "rejected", "remove", "orphaned"];

/// The tasks that have ended and will not be replaced, because the restart policy forbids it or the service is a job.
/// Tasks are identified by slot in replicated modes, and by node in global modes.
#[derive(Debug, Default)]
pub(super) struct FinishedTasks<'a> {
    /// The slots or nodes whose task completed successfully.
    succeeded: BTreeSet<String>,
    /// The nodes on which a global service no longer runs, for example because they were drained.
    vacated_nodes: BTreeSet<String>,
    /// A task that did not complete successfully, if any.
    pub(super) failed: Option<&'a Task>,
}

/// The progress state that is kept between polls.
#[derive(Debug, Default)]
pub(super) struct ProgressTracker {
    /// Whether the task counts are being shown. For a global service or global job, they are shown only once a task
    /// exists.
    pub(super) started: bool,
    done: bool,
    bar_of_slot: BTreeMap<u64, u64>,
    /// The nodes on which a global job started. The command waits only for these nodes, although the job also runs on
    /// nodes that join later.
    nodes: BTreeSet<String>,
    /// Whether a job has a running task, which may take arbitrarily long.
    pub(super) job_running: bool,
    /// Whether all tasks have completed successfully and will not be restarted. Always false for a job.
    pub(super) ended: bool,
}

/// The tasks and shared context of one poll.
struct PollState<'a> {
    tasks: Vec<&'a Task>,
    active: BTreeSet<&'a str>,
    rolling_back: bool,
    succeeded: &'a BTreeSet<String>,
}

/// Finds the slots or nodes that will get no further task. When a task ends, the leader sets its desired state to
/// `shutdown` and creates any replacement in the same transaction. So if a poll shows that desired state without a
/// replacement, none will follow.
pub(super) fn finished_tasks<'a>(service: &Service, tasks: &'a [Task], nodes: &[Node]) -> FinishedTasks<'a> {
    let mode = &service.spec.mode;
    let is_job = super::super::spec::is_job(mode);
    let is_numbered = mode.replicated.is_some() || mode.replicated_job.is_some();
    let iteration = current_iteration(service);
    let mut last: BTreeMap<String, &Task> = BTreeMap::new();
    let age = |t: &Task| (is_desired(t), t.created_at);
    for task in tasks.iter().filter(|t| t.desired_state != "remove" && (!is_job || is_in_iteration(t, iteration))) {
        let key = if is_numbered { task.slot.to_string() } else { node_key(task) };
        if last.get(&key).is_none_or(|known| age(known) < age(task)) {
            last.insert(key, task);
        }
    }
    // A global service is not expected to run on a node that accepts no tasks.
    let takes_tasks =
        |id: &str| nodes.iter().any(|n| n.id == id && n.status.state == "ready" && n.spec.availability == "active");
    let counts = |t: &Task| is_numbered || is_job || t.status.state != "shutdown" && takes_tasks(&t.node_id);
    let vacated_nodes =
        last.values().filter(|t| !is_desired(t) && !counts(t)).map(|t| node_key(t)).collect::<BTreeSet<_>>();
    last.retain(|_, t| !is_desired(t) && is_terminal(&t.status.state) && counts(t));
    let failed = last.values().find(|t| t.status.state != COMPLETE).copied();
    let succeeded =
        last.into_iter().filter(|(_, t)| t.status.state == COMPLETE).map(|(key, _)| key).collect::<BTreeSet<_>>();
    FinishedTasks { succeeded, vacated_nodes, failed }
}

impl ProgressTracker {
    /// Updates the progress from one poll, and returns whether the service is in its desired state.
    pub(super) fn update(
        &mut self,
        lines: &mut ProgressLines,
        service: &Service,
        tasks: &[Task],
        nodes: &[Node],
        finished_tasks: &FinishedTasks<'_>,
        rolling_back: bool,
    ) -> bool {
        let succeeded = &finished_tasks.succeeded;
        let active = nodes.iter().filter(|n| n.status.state != "down").map(|n| n.id.as_str()).collect::<BTreeSet<_>>();
        let known = tasks.iter().filter(|t| rank(&t.desired_state) > 0 && rank(&t.status.state) > 0);
        let mode = &service.spec.mode;
        let iteration = current_iteration(service);
        let in_iteration = |t: &&Task| is_in_iteration(t, iteration);
        match (&mode.replicated, &mode.global, &mode.replicated_job, &mode.global_job) {
            (Some(replicated), ..) => {
                let poll = PollState { tasks: known.collect(), active, rolling_back, succeeded };
                self.replicated(lines, replicated.replicas.unwrap_or(1), &poll)
            }
            (_, Some(_), ..) => {
                // During an update or a rollback, a stopped task may still get a replacement.
                let tasks =
                    known.filter(|t| is_updating(service) || !finished_tasks.vacated_nodes.contains(&node_key(t)));
                self.global(lines, &PollState { tasks: tasks.collect(), active, rolling_back, succeeded })
            }
            (_, _, Some(job), _) => {
                let poll = PollState { tasks: known.filter(in_iteration).collect(), active, rolling_back, succeeded };
                let total = job.total_completions.unwrap_or(1);
                self.replicated_job(lines, total, job.max_concurrent.unwrap_or(total), &poll)
            }
            (_, _, _, Some(_)) => self.global_job(
                lines,
                &PollState { tasks: known.filter(in_iteration).collect(), active, rolling_back, succeeded },
            ),
            // The mode is unknown, so there is nothing to wait for.
            (None, None, None, None) => true,
        }
    }

    fn replicated(&mut self, lines: &mut ProgressLines, replicas: u64, poll: &PollState<'_>) -> bool {
        if !self.started {
            self.started = true;
            show_overall(lines, 0, replicas, poll.rolling_back);
            if replicas <= MAX_BARS {
                (1..=replicas).for_each(|slot| lines.set(&format!("{slot}/{replicas}"), String::new(), None));
            }
        }
        let on_active = poll.tasks.iter().filter(|t| t.node_id.is_empty() || poll.active.contains(t.node_id.as_str()));
        let current = current_by_key(on_active.copied(), |t| t.slot);
        self.done &= current.values().all(|t| t.status.state == "running");
        let running = current.values().filter(|t| is_running(t)).count() as u64;
        let ended = current.keys().filter(|slot| poll.succeeded.contains(&slot.to_string())).count() as u64;
        self.ended = ended > 0 && ended == replicas;
        for task in current.values() {
            let next = self.bar_of_slot.len() as u64 + 1;
            let bar = *self.bar_of_slot.entry(task.slot).or_insert(next);
            if !self.done && replicas <= MAX_BARS && bar <= replicas {
                show_task_state(lines, &format!("{bar}/{replicas}"), task);
            }
        }
        self.overall_until_done(lines, running + ended, replicas, poll.rolling_back)
    }

    /// Updates the progress of a global service. The client does not know how many nodes are eligible, so it uses the
    /// number of existing tasks as the total. This works because all tasks are created together.
    fn global(&mut self, lines: &mut ProgressLines, poll: &PollState<'_>) -> bool {
        let on_active = poll.tasks.iter().filter(|t| t.node_id.is_empty() || poll.active.contains(t.node_id.as_str()));
        let current = current_by_key(on_active.copied(), node_key);
        let count = current.len() as u64;
        if !self.started {
            if count == 0 {
                lines.set("overall progress", "waiting for new tasks".to_owned(), None);
                return false;
            }
            self.started = true;
            show_overall(lines, 0, count, poll.rolling_back);
        }
        self.done &= current.values().all(|t| t.status.state == "running");
        let running = current.values().filter(|t| is_running(t)).count() as u64;
        let ended = current.keys().filter(|node| poll.succeeded.contains(*node)).count() as u64;
        self.ended = ended > 0 && ended == count;
        if !self.done && count <= MAX_BARS {
            current.iter().for_each(|(key, task)| show_task_state(lines, short_id(key), task));
        }
        self.overall_until_done(lines, running + ended, count, poll.rolling_back)
    }

    fn overall_until_done(
        &mut self,
        lines: &mut ProgressLines,
        running: u64,
        desired: u64,
        rolling_back: bool,
    ) -> bool {
        if !self.done {
            show_overall(lines, running, desired, rolling_back);
            self.done = running == desired;
        }
        running == desired
    }

    fn replicated_job(&mut self, lines: &mut ProgressLines, total: u64, concurrent: u64, poll: &PollState<'_>) -> bool {
        if !self.started {
            self.started = true;
            show_job_overall(lines, 0, total);
            show_job_active(lines, 0, concurrent.min(total), concurrent);
            if total <= MAX_BARS {
                (1..=total).for_each(|slot| lines.set(&format!("{slot}/{total}"), String::new(), None));
            }
        }
        let current = least_advanced_by_key(&poll.tasks, |t| t.slot);
        self.job_running = current.values().any(|t| t.status.state == "running");
        // Job slots start at 0.
        if total <= MAX_BARS {
            current.values().for_each(|t| show_job_task_state(lines, &format!("{}/{total}", t.slot + 1), t));
        }
        let complete = current.values().filter(|t| t.status.state == COMPLETE).count() as u64;
        let active = current.values().filter(|t| !is_terminal(&t.status.state)).count() as u64;
        show_job_overall(lines, complete, total);
        show_job_active(lines, active, concurrent.min(total.saturating_sub(complete)), concurrent);
        complete >= total
    }

    fn global_job(&mut self, lines: &mut ProgressLines, poll: &PollState<'_>) -> bool {
        if !self.started {
            if poll.tasks.is_empty() && !poll.active.is_empty() {
                lines.set("job progress", "waiting for tasks".to_owned(), None);
                return false;
            }
            self.started = true;
            self.nodes = poll.tasks.iter().map(|t| node_key(t)).collect();
            show_job_overall(lines, 0, self.nodes.len() as u64);
        }
        let total = self.nodes.len() as u64;
        let mut current = least_advanced_by_key(&poll.tasks, node_key);
        current.retain(|key, _| self.nodes.contains(key));
        self.job_running = current.values().any(|t| t.status.state == "running");
        if total <= MAX_BARS {
            current.iter().for_each(|(key, task)| show_job_task_state(lines, key, task));
        }
        let complete = current.values().filter(|t| t.status.state == COMPLETE).count() as u64;
        show_job_overall(lines, complete, total);
        complete == total
    }
}

fn show_overall(lines: &mut ProgressLines, running: u64, desired: u64, rolling_back: bool) {
    let rollback = if rolling_back { "rolling back update: " } else { "" };
    lines.set("overall progress", format!("{rollback}{running} out of {desired} tasks"), None);
}

fn show_job_overall(lines: &mut ProgressLines, complete: u64, total: u64) {
    let width = total.to_string().len();
    lines.set("job progress", format!("{complete:width$} out of {total} complete"), Some((complete, total)));
}

/// Shows the active task count. The desired count shrinks toward the end of the job, so both counts are padded to keep
/// the line's width constant.
fn show_job_active(lines: &mut ProgressLines, active: u64, desired: u64, max_concurrent: u64) {
    let width = max_concurrent.to_string().len();
    lines.set("active tasks", format!("{active:width$} out of {desired:width$} tasks"), None);
}

fn show_task_state(lines: &mut ProgressLines, name: &str, task: &Task) {
    if !task.status.err.is_empty() {
        lines.set(name, truncate(&task.status.err, MAX_ERROR_CHARS), None);
    } else if !is_terminal(&task.desired_state) && !is_terminal(&task.status.state) {
        let step = rank(&task.status.state) as u64;
        lines.set(name, task.status.state.clone(), Some((step, STATES.len() as u64)));
    }
}

fn show_job_task_state(lines: &mut ProgressLines, name: &str, task: &Task) {
    if task.status.err.is_empty() {
        let of = STATES.len() as u64 + 1;
        lines.set(name, task.status.state.clone(), Some(((rank(&task.status.state) as u64).min(of), of)));
    } else {
        lines.set(name, truncate(&task.status.err, MAX_ERROR_CHARS), None);
    }
}

/// Returns the key of a global service's task: its node ID, or its own ID if it has no node yet.
fn node_key(task: &Task) -> String {
    if task.node_id.is_empty() { task.id.clone() } else { task.node_id.clone() }
}

/// Returns whether a rolling update or a rollback is in progress.
pub(super) fn is_updating(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(|u| ["updating", "rollback_started"].contains(&u.state.as_str()))
}

fn is_running(task: &Task) -> bool {
    !is_terminal(&task.desired_state) && task.status.state == "running"
}

/// Returns whether the task is meant to run or, for a job, to complete.
fn is_desired(task: &Task) -> bool {
    task.desired_state == COMPLETE || !is_terminal(&task.desired_state)
}

/// Returns the job's current iteration.
fn current_iteration(service: &Service) -> u64 {
    service.job_status.as_ref().map(|s| s.job_iteration.index).unwrap_or_default()
}

fn is_in_iteration(task: &Task, iteration: u64) -> bool {
    task.job_iteration.as_ref().is_some_and(|i| i.index == iteration)
}

fn is_terminal(state: &str) -> bool {
    TERMINAL_STATES.contains(&state)
}

/// Returns the position of a desired or observed state in the lifecycle, or 0 for an unknown state.
fn rank(state: &str) -> usize {
    let at = STATES.iter().chain(&TERMINAL_STATES).position(|s| *s == state);
    at.map_or(0, |at| at + 1)
}

/// Picks, for each slot, the task that is meant to run. If there are several (start-first updates), picks the task in
/// the earliest lifecycle state.
fn current_by_key<'a, K: Ord>(
    tasks: impl Iterator<Item = &'a Task>,
    key: impl Fn(&Task) -> K,
) -> BTreeMap<K, &'a Task> {
    let order = |t: &Task| (rank(&t.desired_state), rank(&t.status.state));
    min_per_key(tasks, key, order)
}

/// Picks the task in the earliest lifecycle state for each slot or node of a job. The other tasks with the same key are
/// failed attempts.
fn least_advanced_by_key<'a, K: Ord>(tasks: &[&'a Task], key: impl Fn(&Task) -> K) -> BTreeMap<K, &'a Task> {
    min_per_key(tasks.iter().copied(), key, |t: &Task| rank(&t.status.state))
}

fn min_per_key<'a, K: Ord, O: Ord>(
    tasks: impl Iterator<Item = &'a Task>,
    key: impl Fn(&Task) -> K,
    order: impl Fn(&Task) -> O,
) -> BTreeMap<K, &'a Task> {
    let mut first: BTreeMap<K, &Task> = BTreeMap::new();
    for task in tasks {
        match first.entry(key(task)) {
            std::collections::btree_map::Entry::Vacant(slot) => drop(slot.insert(task)),
            std::collections::btree_map::Entry::Occupied(mut slot) if order(task) < order(slot.get()) => {
                slot.insert(task);
            }
            std::collections::btree_map::Entry::Occupied(_) => {}
        }
    }
    first
}
