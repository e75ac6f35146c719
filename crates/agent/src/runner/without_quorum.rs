//! Restarts the crashed container of a Compose service while the managers cannot replace its task.
//!
//! The task then does not end, so the managers know no less than about any task that runs on a node out of their reach.
//! Only a container that this process has seen running is restarted. After a reboot, or on a disk that was restored or
//! cloned, another node may have the service's current data, which only the managers know.

use super::{Runner, TaskDirective};
use crate::step::{ObservedContainer, TaskGoal};
use engine::ContainerPhase;
use model::{RestartCondition, Task, TaskState, TaskStatus};
use seams::Backoff;
use std::time::Duration;

/// How long the managers have to confirm that they can act. The first wait covers an election, and the later ones also
/// slow a crash loop down.
const PATIENCE: Backoff = Backoff { initial: Duration::from_secs(2), max: Duration::from_secs(60) };

/// Returns true if the managers would certainly replace a task that ends in this state.
fn is_always_replaced(task: &Task, end: TaskState) -> bool {
    let is_unlimited = task.spec.restart_policy().max_attempts.is_none_or(|attempts| attempts == 0);
    // Without a policy, a service that exits with 0 may be a setup service.
    let condition = task.spec.restart.as_ref().map_or(RestartCondition::OnFailure, model::RestartPolicy::condition);
    is_unlimited
        && match end {
            TaskState::Failed => condition != RestartCondition::None,
            TaskState::Complete => condition == RestartCondition::Any,
            _ => false,
        }
}

impl Runner {
    /// Returns true if the container was started again, so that the task must not get the status `next`.
    pub(super) async fn restart_without_quorum(&mut self, directive: &TaskDirective, next: &TaskStatus) -> bool {
        let (task, ObservedContainer::Present(container)) = (&directive.task, &self.observed) else { return false };
        let has_crashed = self.status.state == TaskState::Running
            && container.phase == ContainerPhase::Exited
            && self.exit_tracker.losses_while_running.is_some()
            && !self.exit_tracker.was_interrupted;
        if !has_crashed
            || directive.goal != TaskGoal::Running
            || !task.continues_container()
            || !is_always_replaced(task, next.state)
        {
            return false;
        }

        // The managers acknowledge a status only once it is committed. This one does not end the task.
        let mut exited = self.status.clone();
        exited.container.iter_mut().for_each(|container| container.pid = 0);
        self.worker.outbox.push(task.id.clone(), exited.clone());
        let patience = PATIENCE.delay(self.own_restarts.saturating_add(1));
        let has_quorum = tokio::time::timeout(patience, self.worker.outbox.delivered(&task.id)).await.is_ok();
        // Without a quorum, `docker stop` is the only way to stop a service.
        if has_quorum
            || !self.context.engine.exited_on_its_own(&container.id).await.is_ok_and(|on_its_own| on_its_own)
            || self.directives.borrow().goal != TaskGoal::Running
            || !crate::lease::admit(&self.context, &self.worker, task).await
        {
            return false;
        }

        let ran = self.now().since(container.started_at);
        self.own_restarts = if ran > PATIENCE.max + patience { 0 } else { self.own_restarts.saturating_add(1) };
        tracing::warn!(task = %task.id, exit_code = container.exit_code, "restarting the task's container, because no leader answers");
        if let Err(error) = self.context.engine.start(&container.id).await {
            tracing::warn!(task = %task.id, "failed to restart the task's container: {}", super::variables::hide(directive, error));
            return false;
        }
        (self.status, self.was_unhealthy, self.observed) = (exited, false, ObservedContainer::Unknown);
        true
    }
}
