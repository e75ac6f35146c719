//! Reports the ports on which a task with routes listens. Managers use them to choose the default port and to detect a broken route.

use super::{Order, Runner};
use crate::step::Seen;
use model::{Listeners, Task, TaskState, TaskStatus};
use network::Wanted;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between two checks grows with the task's age, so that a container whose ports keep changing causes few Raft writes.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The longest interval while the container listens on no port.
const INTERVAL_MAX_WHILE_CLOSED: Duration = Duration::from_secs(2);

// === impl Runner ===

impl Runner {
    /// Adds the container's listeners to the status of a running task.
    pub(super) async fn with_listeners(&self, order: &Order, status: TaskStatus) -> TaskStatus {
        let listeners = if status.state == TaskState::Running { self.listeners(&order.task).await } else { None };
        TaskStatus { listeners, ..status }
    }

    /// Waits as [`Runner::wait`] does, and meanwhile reports each change of the container's listeners.
    pub(super) async fn wait_and_report_listeners(&mut self, order: &Order) {
        if self.status.state != TaskState::Running || order.task.attachments.is_empty() {
            return self.wait().await;
        }
        let mut wanted = self.context.networks.node.wanted.subscribe();
        loop {
            let listeners = self.listeners(&order.task).await;
            if listeners.is_some() && listeners != self.status.listeners {
                self.moved(order, TaskStatus { listeners, ..self.status.clone() }).await;
            }
            let is_closed = self.status.listeners.as_ref().is_some_and(|listeners| listeners.ports.is_empty());
            let age = self.status.running_at.map_or(Duration::MAX, |at| self.now().since(at));
            let interval =
                (age / 8).clamp(INTERVAL_MIN, if is_closed { INTERVAL_MAX_WHILE_CLOSED } else { INTERVAL_MAX });
            let next_check = async {
                if has_routes(&order.task, &wanted.borrow()) {
                    sleep(interval).await;
                }
                // The runner's context owns the sender, so this cannot fail.
                wanted.wait_for(|wanted| has_routes(&order.task, wanted)).await.is_ok()
            };
            tokio::select! {
                biased;
                () = self.wait() => return,
                true = next_check => {}
            }
        }
    }

    async fn listeners(&self, task: &Task) -> Option<Box<Listeners>> {
        let Seen::Present(container) = &self.seen else { return None };
        if !has_routes(task, &self.context.networks.node.wanted.borrow()) {
            return None;
        }
        let mut listeners = self.context.engine.listeners(container).await?;
        listeners.truncate();
        Some(Box::new(listeners))
    }
}

fn has_routes(task: &Task, wanted: &Option<Arc<Wanted>>) -> bool {
    let service_on =
        |network: &model::NetworkId| wanted.as_ref()?.services.get(&(network.clone(), task.service_id.clone()));
    task.attachments.iter().filter_map(|at| service_on(&at.network)).any(|service| service.has_routes)
}
