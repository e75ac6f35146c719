//! Simulates the applications of a stack, and what their nodes report about them. Variables select the behavior:
//!
//! | Variable | Behavior |
//! |---|---|
//! | `PORT=8000` | It listens on this port |
//! | `LOAD=70s` | It listens only after this time |
//! | `VOLUME=/cache` | Its image declares a volume |
//! | `SECRET=1` | It crashes if its secret is `typo` |

use super::duration;
use crate::common::World;
use model::*;
use std::time::Duration;
use store::Snapshot;

fn variable<'a>(task: &'a Task, name: &str) -> Option<&'a str> {
    task.spec.container()?.env.iter().find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns true once the time in a variable has passed since the task's start.
fn has_passed(task: &Task, name: &str, now: Timestamp) -> bool {
    let time = variable(task, name).map_or(Duration::ZERO, |time| duration(time).unwrap());
    now.since(task.status.running_at.unwrap_or(task.status.at)) >= time
}

fn listeners(task: &Task, now: Timestamp) -> Listeners {
    let port = variable(task, "PORT").filter(|_| has_passed(task, "LOAD", now));
    Listeners { ports: port.map(|port| port.parse().unwrap()).into_iter().collect(), ..Listeners::default() }
}

fn crashes(state: &Snapshot, task: &Task) -> bool {
    let is_typo = |id: PayloadId| state.payload(&id).is_some_and(|payload| payload.data.expose() == b"typo");
    variable(task, "SECRET").is_some() && task.spec.payloads().any(is_typo)
}

/// Reports the running tasks' containers and listeners, and ends those that crash.
pub(super) fn report(world: &mut World) {
    let (state, now) = (world.snapshot(), world.now);
    for task in state.tasks().filter(|task| task.should_run() && task.status.state == TaskState::Running) {
        let anonymous_volumes = variable(task, "VOLUME").map(str::to_owned).into_iter().collect();
        let container = ContainerStatus { id: task.id.to_string(), anonymous_volumes, ..ContainerStatus::default() };
        let listeners = task.job_iteration.is_none().then(|| Box::new(listeners(task, now)));
        let status = TaskStatus { container: Some(container), listeners, ..task.status.clone() };
        if crashes(&state, task) {
            world.set_status(&task.id, TaskState::Failed);
        } else if status != task.status {
            world.commit(|t| _ = t.update(Task { status, ..Task::clone(task) }));
        }
    }
}
