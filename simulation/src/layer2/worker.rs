//! A simplified model of an agent. It sends heartbeats to a manager, polls for task assignments, advances the tasks
//! through their states, and reports their statuses. Each set of assignments has a version, its `Position`. The worker
//! ignores a set that is older than its current one.

use super::manager::ReportRejected;
use super::net::{Addr, CallError, call};
use super::runtime::sleep;
use super::world::World;
use crate::layer3::Bug;
use crate::rng::SeededRand;
use agent::Position;
use model::{ContainerStatus, NodeId, Task, TaskCause, TaskId, TaskState, TaskStatus, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for a heartbeat or an assignment poll.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// The cluster's heartbeat period.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);

/// A worker host.
pub(super) struct Worker {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) addr: Addr,
    rand: SeededRand,
    state: Mutex<WorkerState>,
}

/// The state that a worker loses in a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CrashScope {
    /// Only the agent process.
    Agent,
    /// The agent process and the containers.
    Containers,
    /// Everything, including the disk.
    Disk,
}

struct WorkerState {
    alive: bool,
    down_since: Option<Duration>,
    manager: usize,
    position: Option<Position>,
    assigned: BTreeMap<TaskId, Arc<Task>>,
    local: BTreeMap<TaskId, LocalTask>,
}

/// A task's state on the node.
#[derive(Debug, Clone)]
struct LocalTask {
    status: TaskStatus,
    next_step_at: Duration,
    reported: Option<TaskState>,
}

// === impl Worker ===

impl Worker {
    pub(super) fn new(id: NodeId, number: usize, addr: Addr, rand: SeededRand) -> Worker {
        let state = WorkerState {
            alive: true,
            down_since: None,
            manager: 0,
            position: None,
            assigned: BTreeMap::new(),
            local: BTreeMap::new(),
        };
        Worker { id, name: format!("w{number}"), addr, rand, state: Mutex::new(state) }
    }

    /// Spawns the worker's loops.
    pub(super) fn start(self: &Arc<Self>, world: &Arc<World>) {
        world.spawn(self.clone().send_heartbeats(world.clone()));
        world.spawn(self.clone().poll_assignments(world.clone()));
        world.spawn(self.clone().advance_tasks(world.clone()));
        world.spawn(self.clone().report_statuses(world.clone()));
    }

    /// Returns the time of the crash, if the worker is down.
    pub(super) fn down_since(&self) -> Option<Duration> {
        self.state.lock().down_since
    }

    /// Crashes the worker. Returns false if it was already down.
    pub(super) fn crash(&self, world: &World, scope: CrashScope) -> bool {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.alive, false) {
            return false;
        }
        state.down_since = Some(world.elapsed());
        world.event(&self.name, format_args!("crashes, and loses {scope:?}"));
        if scope != CrashScope::Agent {
            let at = world.wall_time();
            for local in state.local.values_mut().filter(|l| !l.status.state.is_terminal()) {
                local.end(TaskState::Failed, "the container is gone", at);
            }
        }
        if scope == CrashScope::Disk {
            state.local.clear();
            state.assigned.clear();
            if state.position.take().is_some() {
                world.checker.lock().forget_position(&self.id);
            }
        }
        true
    }

    /// Restarts the worker if it is down.
    pub(super) fn restart(&self, world: &World) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.alive, true) {
            state.down_since = None;
            world.event(&self.name, format_args!("is back"));
        }
    }

    /// Returns the tasks that have a running container.
    pub(super) fn running_tasks(&self) -> Vec<TaskId> {
        let state = self.state.lock();
        let runs = |l: &LocalTask| (TaskState::Starting..=TaskState::Running).contains(&l.status.state);
        state.local.iter().filter(|(_, l)| runs(l)).map(|(id, _)| id.clone()).collect()
    }

    fn current_manager(&self) -> Option<usize> {
        let state = self.state.lock();
        state.alive.then_some(state.manager)
    }

    fn switch_manager(&self, world: &World) {
        let manager = usize::try_from(self.rand.between(0, world.managers.len() as u64 - 1)).unwrap_or(0);
        self.state.lock().manager = manager;
    }

    async fn send_heartbeats(self: Arc<Self>, world: Arc<World>) {
        sleep(self.rand.millis(0, 1000)).await;
        loop {
            let Some(manager) = self.current_manager() else {
                sleep(Duration::from_millis(200)).await;
                continue;
            };
            let (call_world, id) = (world.clone(), self.id.clone());
            let beat = |process: Arc<super::manager::ManagerProcess>| process.heartbeat(call_world, id);
            match call(&world, self.addr, manager, REQUEST_TIMEOUT, beat).await {
                Ok(Ok(())) => sleep(HEARTBEAT).await,
                Ok(Err(ReportRejected)) | Err(CallError::Lost | CallError::NotSent) => {
                    self.switch_manager(&world);
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }

    async fn poll_assignments(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep(self.rand.millis(80, 300)).await;
            let Some(manager) = self.current_manager() else { continue };
            let id = self.id.clone();
            let fetch = |process: Arc<super::manager::ManagerProcess>| async move { process.assignments(&id) };
            match call(&world, self.addr, manager, REQUEST_TIMEOUT, fetch).await {
                Ok((position, tasks)) => self.accept_assignments(&world, position, tasks),
                Err(_) => self.switch_manager(&world),
            }
            if self.rand.chance(20) {
                self.switch_manager(&world);
            }
        }
    }

    fn accept_assignments(&self, world: &World, position: Position, tasks: Vec<Arc<Task>>) {
        let mut state = self.state.lock();
        let stale = state.position.is_some_and(|current| !position.may_replace(current));
        if !state.alive || (stale && world.bug != Some(Bug::StaleAssignments)) {
            return;
        }
        world.checker.lock().observe_position(&self.id, position);
        state.position = Some(position);
        state.assigned = tasks.into_iter().map(|t| (t.id.clone(), t)).collect();
        let state = &mut *state;
        // Remove tasks that are no longer assigned.
        state.local.retain(|id, _| state.assigned.contains_key(id));
    }

    async fn advance_tasks(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep(self.rand.millis(40, 120)).await;
            if self.current_manager().is_none() {
                continue;
            }
            let (now, at) = (world.elapsed(), world.wall_time());
            let failures = world.task_failures();
            let mut state = self.state.lock();
            let state = &mut *state;
            for (id, task) in &state.assigned {
                let local = state.local.entry(id.clone()).or_insert_with(|| LocalTask::from_task(task, now, at));
                local.step(task, now, at, &self.rand, failures);
            }
        }
    }

    /// Reports status changes, retrying until they are acknowledged.
    async fn report_statuses(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep(self.rand.millis(40, 160)).await;
            let Some(manager) = self.current_manager() else { continue };
            let unreported = self.unreported_statuses();
            if unreported.is_empty() {
                continue;
            }
            let (call_world, id, sent) = (world.clone(), self.id.clone(), unreported.clone());
            let report = |process: Arc<super::manager::ManagerProcess>| process.report(call_world, id, sent);
            if let Ok(Ok(())) = call(&world, self.addr, manager, REPORT_TIMEOUT, report).await {
                let mut state = self.state.lock();
                for (id, status) in unreported {
                    if let Some(local) = state.local.get_mut(&id) {
                        local.reported = Some(status.state);
                    }
                }
            }
        }
    }

    fn unreported_statuses(&self) -> BTreeMap<TaskId, TaskStatus> {
        let state = self.state.lock();
        let unreported = state.local.iter().filter(|(_, l)| l.reported != Some(l.status.state));
        unreported.map(|(id, l)| (id.clone(), l.status.clone())).collect()
    }
}

/// Returns the status of the task's container, if it has an anonymous volume. The volume is inherited or new.
fn container_status(task: &Task, rand: &SeededRand) -> Option<ContainerStatus> {
    let path = &task.spec.container()?.mounts.iter().find(|mount| mount.source.is_empty())?.target;
    let new = || format!("{:064x}", rand.between(0, 1 << 60)).parse().expect("valid volume name");
    let name = task.inherited_volumes.get(path).cloned().unwrap_or_else(new);
    let (anonymous_volumes, anonymous_names) = (vec![path.clone()], [(path.clone(), name)].into());
    Some(ContainerStatus { anonymous_volumes, anonymous_names, ..ContainerStatus::default() })
}

// === impl LocalTask ===

impl LocalTask {
    /// Creates the local state for a newly assigned task.
    fn from_task(task: &Task, now: Duration, at: Timestamp) -> LocalTask {
        let reported = Some(task.status.state);
        let mut local = LocalTask { status: task.status.clone(), next_step_at: now, reported };
        let ran = task.status.state >= TaskState::Starting && !task.status.state.is_terminal();
        if ran {
            local.end(TaskState::Failed, "the container is gone", at);
        }
        local
    }

    fn end(&mut self, state: TaskState, err: &str, at: Timestamp) {
        self.status.state = state;
        self.status.at = at;
        self.status.err = err.to_owned();
        self.status.cause = (!err.is_empty()).then_some(TaskCause::Other);
    }

    fn step(&mut self, task: &Task, now: Duration, at: Timestamp, rand: &SeededRand, failures: u64) {
        use TaskState::{
            Accepted, Assigned, Complete, Failed, Preparing, Ready, Rejected, Running, Shutdown, Starting,
        };
        let state = self.status.state;
        if state.is_terminal() || now < self.next_step_at {
            return;
        }
        if task.desired >= Shutdown {
            if state < Starting || self.status.err == "stopping" {
                self.end(Shutdown, "", at);
            } else {
                self.status = self.status.with_err(TaskCause::Other, "stopping".into());
                self.next_step_at = now + rand.millis(0, 600);
            }
            return;
        }
        let next = match state {
            s if s < Accepted => Accepted,
            Accepted => Preparing,
            Preparing if rand.chance(failures * 2) => return self.end(Rejected, "no such image", at),
            Preparing => Ready,
            Ready if task.desired < Running => return,
            Ready => Starting,
            Running if rand.chance(failures) => return self.end(Failed, "task: non-zero exit (1)", at),
            Running if task.job_iteration.is_some() => return self.end(Complete, "", at),
            Running if rand.chance(failures / 4) => return self.end(Complete, "", at),
            Running => return,
            _ => Running,
        };
        assert!(next > Assigned);
        self.status.state = next;
        self.status.at = at;
        if next == Starting {
            self.status.container = container_status(task, rand);
        }
        if next == Running {
            self.status.running_at = Some(at);
        }
        let is_job = task.job_iteration.is_some();
        self.next_step_at = now
            + match next {
                Preparing => rand.millis(0, 800),
                Running if is_job => rand.millis(100, 3000),
                _ => rand.millis(0, 100),
            };
    }
}
