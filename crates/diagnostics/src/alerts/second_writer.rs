//! The alert rule for containers of Docker Compose that write to the data of running tasks. The swarm stops neither,
//! because it cannot tell which one the user wants.

use super::condition::{AlertKind, Condition};
use control::eligibility::is_down;
use control::volume_location::node_name;
use model::{Service, TaskState};
use std::time::Duration;
use store::Snapshot;

/// Returns the condition of a service with such a task. It is due at once, because each write can corrupt the data.
pub fn condition(snapshot: &Snapshot, service: &Service) -> Option<Condition> {
    let running = snapshot.tasks_of_service(&service.id).filter(|task| task.status.state == TaskState::Running);
    let mut nodes =
        running.filter_map(|task| snapshot.node(task.node_id.as_ref()?)).filter(|node| !is_down(Some(node)));
    let (node, writer) = nodes.find_map(|node| {
        let mut writers = node.description.iter().flat_map(|description| &description.second_writers);
        Some((node, writers.find(|writer| writer.service == service.id && !service.shares_data())?))
    })?;
    let name = service.spec.name.as_str();
    let summary = format!(
        "container {} of Docker Compose writes to the data of service {name} on node {}; two writers can corrupt it, so \
         run `{}` there, and check the data",
        writer.container,
        node_name(snapshot, &node.id),
        writer.stop_command()
    );
    Some(Condition { is_critical: true, ..Condition::new(AlertKind::SecondWriter.key(name), summary, Duration::ZERO) })
}
