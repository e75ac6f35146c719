//! Gives a container the name from its Compose file's `container_name`, so that `docker exec NAME` finds it.
//!
//! Containers are created under their task's name, because two of a service can exist at once. The name passes to the
//! next container when the previous one has stopped. A task runs even if it cannot get the name.

use super::{Runner, TaskDirective};
use crate::names;
use crate::step::ObservedContainer;
use engine::{ContainerPhase, EngineError};
use model::{TASK_NAME_LABEL, Task};

impl Runner {
    /// Renames the container of a live task, unless another container keeps the name for now.
    pub(super) async fn claim_name(&mut self, directive: &TaskDirective) {
        let (task, ObservedContainer::Present(own)) = (&directive.task, &self.observed) else { return };
        let is_due = directive.goal == crate::step::TaskGoal::Running && !self.status.state.is_terminal();
        let Some(name) = task.chosen_container_name().filter(|name| is_due && own.name != *name) else { return };
        match self.take_name(task, &own.id, name).await {
            Ok(is_renamed) => {
                if let (true, ObservedContainer::Present(own)) = (is_renamed, &mut self.observed) {
                    name.clone_into(&mut own.name);
                }
            }
            Err(error) if std::mem::replace(&mut self.attempts.lacks_name, true) => tracing::debug!(%error, name),
            Err(error) => tracing::warn!(
                task = %task.id,
                "cannot give the task's container its container_name {name} (retrying): {error}; remove or rename the \
                 container that has it"
            ),
        }
    }

    async fn take_name(&self, task: &Task, id: &str, name: &str) -> Result<bool, EngineError> {
        let (engine, node) = (&self.context.engine, &self.context.config.node_id);
        let holder = engine.inspect(name).await?.filter(|found| {
            let is_of_service =
                found.labels.get(names::SERVICE_NAME_LABEL).is_some_and(|own| own == task.service_name.as_str());
            found.name == name && is_of_service && names::task_of(name, &found.labels, node).is_some()
        });
        if let Some(holder) = holder {
            if holder.id == id || holder.phase == ContainerPhase::Running {
                return Ok(holder.id == id);
            }
            engine.rename(&holder.id, holder.labels.get(TASK_NAME_LABEL).unwrap_or(&holder.id)).await?;
        }
        engine.rename(id, name).await.map(|()| true)
    }
}
