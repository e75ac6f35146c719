//! Reports the ports on which a task's container listens, if it belongs to a stack or its service has HTTP routes.
//! Managers use these ports to choose a route's default port, to detect a broken route, and to judge deployments.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use model::{Listeners, Task, TaskState, TaskStatus};
use network::DesiredNetworks;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Bounds for the interval between checks. The interval grows with the task's age, so that a container whose ports keep
/// changing causes few Raft writes.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// The longest interval while the container listens on no port.
const MAX_INTERVAL_WHILE_CLOSED: Duration = Duration::from_secs(2);

/// Without routes, the ports are checked only up to this age of the task, so that an idle node does no work.
const STARTUP_TIME: Duration = Duration::from_secs(600);

// === impl Runner ===

impl Runner {
    /// Adds the container's listeners to the status of a running task.
    pub(super) async fn with_listeners(&self, directive: &TaskDirective, status: TaskStatus) -> TaskStatus {
        let listeners = if status.state == TaskState::Running { self.listeners(&directive.task).await } else { None };
        TaskStatus { listeners, ..status }
    }

    /// Waits as [`Runner::wait`] does, and meanwhile reports each change of the container's listeners.
    pub(super) async fn wait_and_report_listeners(&mut self, directive: &TaskDirective) {
        if self.status.state != TaskState::Running || directive.task.attachments.is_empty() {
            return self.wait().await;
        }
        let mut desired = self.context.networks.node.desired.subscribe();
        loop {
            let listeners = self.listeners(&directive.task).await;
            if listeners.is_some() && listeners != self.status.listeners {
                self.set_status(directive, TaskStatus { listeners, ..self.status.clone() }).await;
            }
            let is_closed = self.status.listeners.as_ref().is_some_and(|listeners| listeners.ports.is_empty());
            let age = self.status.running_at.map_or(Duration::MAX, |at| self.now().since(at));
            let interval =
                (age / 8).clamp(MIN_INTERVAL, if is_closed { MAX_INTERVAL_WHILE_CLOSED } else { MAX_INTERVAL });
            let next_check = async {
                let is_routed = has_routes(&directive.task, &desired.borrow());
                if is_routed || is_in_stack(&directive.task) && age < STARTUP_TIME {
                    sleep(if is_routed { interval } else { interval.max(age / 8) }).await;
                    return true;
                }
                // The runner's context owns the sender, so this cannot fail.
                desired.wait_for(|desired| has_routes(&directive.task, desired)).await.is_ok()
            };
            tokio::select! {
                biased;
                () = self.wait() => return,
                true = next_check => {}
            }
        }
    }

    async fn listeners(&self, task: &Task) -> Option<Box<Listeners>> {
        let ObservedContainer::Present(container) = &self.observed else { return None };
        if !is_in_stack(task) && !has_routes(task, &self.context.networks.node.desired.borrow()) {
            return None;
        }
        let mut listeners = self.context.engine.listeners(container).await?;
        listeners.truncate();
        Some(Box::new(listeners))
    }
}

fn is_in_stack(task: &Task) -> bool {
    let has_label = task.spec.container().is_some_and(|container| container.labels.contains_key(model::STACK_LABEL));
    has_label && task.job_iteration.is_none() && !task.attachments.is_empty()
}

fn has_routes(task: &Task, desired: &Option<Arc<DesiredNetworks>>) -> bool {
    let service_on =
        |network: &model::NetworkId| desired.as_ref()?.services.get(&(network.clone(), task.service_id.clone()));
    task.attachments.iter().filter_map(|at| service_on(&at.network)).any(|service| service.has_routes)
}
