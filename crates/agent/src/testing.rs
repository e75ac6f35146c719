//! Task fixtures for this crate's tests.

use model::{PluginSpec, Task, TaskId, TaskSpec, TaskState, TaskStatus, testing};
use std::sync::Arc;

pub(crate) fn task_id(n: u8) -> TaskId {
    testing::id(n.into())
}

/// Returns a task of the service `web` that runs this plugin.
pub(crate) fn test_plugin_task(n: u8, name: &str, remote: &str) -> Task {
    let plugin = PluginSpec { name: name.into(), remote: remote.into(), ..PluginSpec::default() };
    Task { spec: Arc::new(TaskSpec { runtime: plugin.into(), ..TaskSpec::default() }), ..test_task(n) }
}

/// Returns an assigned task of the service `web` that should run.
pub(crate) fn test_task(n: u8) -> Task {
    Task {
        id: task_id(n),
        service_id: format!("s{n:024}").parse().unwrap(),
        slot: u64::from(n),
        node_id: Some(format!("n{:024}", 1).parse().unwrap()),
        status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        ..testing::task()
    }
}
