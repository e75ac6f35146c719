//! Decides whether a node is at fault for the containers that fail to start on it.

use model::{Node, NodeState, ServiceId, StartFailures, StartFault, TaskState};
use store::Snapshot;

/// The number of a service's tasks that are searched for one that runs on another node.
const TASKS_SEARCHED_MAX: usize = 256;

/// Returns the reason why a ready node cannot start tasks. If the node does not know the cause, it is at fault only if
/// several of the services that failed on it run elsewhere with the same spec.
pub fn start_fault(snapshot: &Snapshot, node: &Node) -> Option<StartFault> {
    let report = report_of(node).filter(|_| node.status.state == NodeState::Ready)?;
    let runs_elsewhere = |service: &ServiceId, version: u64| {
        snapshot.tasks_of_service(service).take(TASKS_SEARCHED_MAX).any(|task| {
            task.should_run()
                && task.status.state == TaskState::Running
                && task.spec_version == version
                && task.node_id.as_ref() != Some(&node.id)
        })
    };
    let services = report.services.iter().take(StartFailures::SERVICES_MAX);
    let healthy = services.filter(|(service, version)| runs_elsewhere(service, *version));
    (report.cause != StartFault::Unknown || healthy.count() >= StartFailures::SERVICES_MIN).then_some(report.cause)
}

/// Returns true if new tasks should go to other nodes, where possible.
pub(crate) fn is_avoided(snapshot: &Snapshot, node: &Node) -> bool {
    report_of(node).is_some_and(|report| !report.is_on_trial) && start_fault(snapshot, node).is_some()
}

/// Returns true if the node's last report says that its engine does not respond. Such a node soon ends its session.
pub fn has_lost_engine(node: &Node) -> bool {
    report_of(node).is_some_and(|report| report.cause == StartFault::EngineDown)
}

fn report_of(node: &Node) -> Option<&StartFailures> {
    node.description.as_ref()?.start_failures.as_ref()
}
