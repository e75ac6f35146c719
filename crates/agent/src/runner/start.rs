//! Starts a task's container, and recreates it if `docker system prune` removed something that it needs.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use engine::EngineError;
use model::Task;
use std::sync::Arc;

/// Maximum number of times that a task's container is recreated after a "not found" error. A prune removes containers,
/// networks and images in separate steps, so a single prune can cause two such errors.
const MAX_RECREATIONS: u32 = 3;

/// The state of a runner's attempts to start its container.
#[derive(Debug, Default)]
pub(crate) struct StartAttempts {
    /// True if it is certain that the container has never been started.
    pub(super) is_unstarted: bool,
    recreations: u32,
}

// === impl StartAttempts ===

impl StartAttempts {
    /// Records a recreation after a "not found" error. Returns `false` if `MAX_RECREATIONS` has been reached.
    pub(super) fn may_recreate(&mut self, task: &Task, error: &str) -> bool {
        if self.recreations >= MAX_RECREATIONS {
            return false;
        }
        self.recreations += 1;
        tracing::info!(
            task = %task.id,
            "recreating the container because an object that it needs, such as its image or a network, is missing: \
             {error}"
        );
        true
    }
}

// === impl Runner ===

impl Runner {
    /// Starts the container. If its files, volumes or networks are not ready, this may wait and then return `Ok`
    /// without starting it. The caller then tries again.
    pub(super) async fn start(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        let Some(id) = self.container.clone() else { return Ok(()) };
        match self.start_container(directive, &id).await {
            // A prune can remove the networks of a container that has not started yet. Remove the container, so that it
            // is created again with its networks.
            Err(EngineError::NotFound(reason)) if self.attempts.may_recreate(&directive.task, &reason) => {
                (self.attempts.is_unstarted, self.observed) = (true, ObservedContainer::Unknown);
                self.context.engine.remove(&id).await?;
                self.observed = ObservedContainer::Absent;
                Ok(())
            }
            started => started,
        }
    }

    async fn start_container(&mut self, directive: &TaskDirective, id: &str) -> Result<(), EngineError> {
        self.attempts.is_unstarted = true;
        // Write the secret and config files again. A reboot deletes them, and the engine would refuse to start a
        // container whose mount sources are missing.
        if self.write_files(directive).await?.is_none() {
            self.wait().await;
            return Ok(());
        }
        if !self.volumes_are_free(directive).await? || !self.connect(directive, id).await? {
            return Ok(());
        }
        let (permit, context) = (self.acquire_permit().await, Arc::clone(&self.context));
        // The task may have been stopped meanwhile, and its successor may already be using the volumes.
        if !self.directives.borrow().goal.is_live() {
            return Ok(());
        }
        // Mark the container's state as unknown, so that the runner inspects it whether or not the start succeeds.
        (self.attempts.is_unstarted, self.observed) = (false, ObservedContainer::Unknown);
        self.exit_tracker.losses_while_running = Some(self.engine_losses());
        self.await_slow_call(directive, "starting the container", permit, context.engine.start(id)).await.map(drop)
    }
}
