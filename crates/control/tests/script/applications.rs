//! Simulates the applications of a stack, and what their nodes report about them. Variables select the behavior:
//!
//! | Variable | Behavior |
//! |---|---|
//! | `PORT=8000` | It listens on this port |
//! | `LOAD=70s` | It listens only after this time |
//! | `ANSWER=500` | It responds with this status, or is `silent`. The default is 200 |
//! | `UNTIL=70s` | It does so only until this time, and then responds with 200 |
//! | `UPSTREAM=app:8000` | It passes requests to that service, and responds with 502 if that fails |
//! | `FORMAT=8` | It converts its volume to this format, and crashes on a newer one |
//! | `VOLUME=/cache` | Its image declares a volume |
//! | `SECRET=1` | It crashes if its secret is `typo` |
//! | `FIRST=50s` | Its first task crashes after this time |

use super::duration;
use crate::common::World;
use model::*;
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;
use swarmlite_control::traffic_ports::serving_tasks;

/// The format of each volume's data, and when it was written.
#[derive(Default)]
pub(super) struct Volumes(BTreeMap<VolumeName, (u32, Timestamp)>);

impl Volumes {
    pub(super) fn has_changed(&self, query: &DataChangeQuery) -> bool {
        query.volumes.iter().filter_map(|name| self.0.get(name)).any(|(_, at)| *at >= query.since)
    }

    /// Converts the task's volume. Returns false if the task cannot read it.
    fn open(&mut self, task: &Task, now: Timestamp) -> bool {
        let (Some(own), Some(mount)) = (variable(task, "FORMAT"), task.local_mounts().next()) else { return true };
        let (own, data) = (own.parse().unwrap(), self.0.entry(mount.name).or_default());
        if data.0 < own {
            *data = (own, now);
        }
        data.0 == own
    }
}

fn variable<'a>(task: &'a Task, name: &str) -> Option<&'a str> {
    task.spec.container()?.env.iter().find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns true once the time in a variable has passed since the task's creation.
fn has_passed(task: &Task, name: &str, now: Timestamp) -> bool {
    let time = variable(task, name).map_or(Duration::ZERO, |time| duration(time).unwrap());
    now.since(task.meta.created_at) >= time
}

fn listeners(task: &Task, now: Timestamp) -> Listeners {
    let port = variable(task, "PORT").filter(|_| has_passed(task, "LOAD", now));
    Listeners { ports: port.map(|port| port.parse().unwrap()).into_iter().collect(), ..Listeners::default() }
}

/// Returns the result of a probe, as the task's node reports it.
pub(super) fn judged(state: &Snapshot, task: &Task, probe: &RouteProbe, now: Timestamp) -> RouteAnswer {
    match answer(state, task, now) {
        RouteAnswer::Status(status) => probe.judge(status),
        other => other,
    }
}

fn answer(state: &Snapshot, task: &Task, now: Timestamp) -> RouteAnswer {
    let own = variable(task, "ANSWER").filter(|_| variable(task, "UNTIL").is_none() || !has_passed(task, "UNTIL", now));
    match (own, variable(task, "UPSTREAM").and_then(|upstream| upstream.split_once(':'))) {
        (Some(status), _) => status.parse().map_or(RouteAnswer::Silent, RouteAnswer::Status),
        (None, None) => RouteAnswer::Status(200),
        (None, Some((name, port))) => {
            let service = state.service_named(&name.parse().unwrap());
            let mut tasks = service.into_iter().flat_map(|service| serving_tasks(state, service));
            let upstream = tasks.find(|task| !listeners(task, now).lacks(port.parse().unwrap()));
            upstream.map_or(RouteAnswer::Status(502), |task| answer(state, task, now))
        }
    }
}

/// Returns the check of a task that is starting.
fn port_check(task: &Task) -> Option<&PortCheck> {
    task.inherited
        .as_ref()?
        .port_check
        .as_ref()
        .filter(|_| task.should_run() && task.status.state == TaskState::Starting)
}

/// Returns the response of a starting task that has opened its ports, if it must answer and does not.
fn route_fault(state: &Snapshot, task: &Task, now: Timestamp) -> Option<RouteAnswer> {
    let probe = port_check(task).filter(|check| check.fault(&listeners(task, now)).is_none())?.routes.first()?;
    Some(judged(state, task, probe, now)).filter(|answer| !answer.is_answer())
}

/// Returns true if the task's node would not report it as running yet.
pub(super) fn is_held(state: &Snapshot, task: &Task, now: Timestamp) -> bool {
    port_check(task).is_some_and(|check| check.fault(&listeners(task, now)).is_some())
        || route_fault(state, task, now).is_some()
}

fn crashes(state: &Snapshot, task: &Task, now: Timestamp) -> bool {
    let is_typo = |id: PayloadId| state.payload(&id).is_some_and(|payload| payload.data.expose() == b"typo");
    variable(task, "SECRET").is_some() && task.spec.payloads().any(is_typo)
        || variable(task, "FIRST").is_some() && task.failures == 0 && has_passed(task, "FIRST", now)
}

/// Reports the running tasks' containers and listeners, and ends those that crash.
pub(super) fn report(world: &mut World, volumes: &mut Volumes) {
    let (state, now) = (world.snapshot(), world.now);
    for (task, answer) in state.tasks().filter_map(|task| Some((task, route_fault(&state, task, now)?))) {
        if answer.patience().is_some_and(|patience| now.since(task.status.at) >= patience) {
            let fail =
                |status: &mut TaskStatus| *status = status.with_err(TaskCause::NotAnswering, format!("it {answer}"));
            world.set_status_with(&task.id, TaskState::Failed, fail);
        }
    }
    for task in state.tasks().filter(|task| task.should_run() && task.status.state == TaskState::Running) {
        let anonymous_volumes = variable(task, "VOLUME").map(str::to_owned).into_iter().collect();
        let container = ContainerStatus { id: task.id.to_string(), anonymous_volumes, ..ContainerStatus::default() };
        let listeners = task.job_iteration.is_none().then(|| Box::new(listeners(task, now)));
        let status = TaskStatus { container: Some(container), listeners, ..task.status.clone() };
        if !volumes.open(task, now) || crashes(&state, task, now) {
            world.set_status(&task.id, TaskState::Failed);
        } else if status != task.status {
            world.commit(|t| _ = t.update(Task { status, ..Task::clone(task) }));
        }
    }
}
