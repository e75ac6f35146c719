//! Starts a task's container, and recreates it if `docker system prune` removed something that it needs.

use super::{Runner, TaskDirective, variables};
use crate::lease;
use crate::step::ObservedContainer;
use engine::{Blame, EngineError};
use model::{Attachment, StartFault, Task};
use std::sync::Arc;

/// Maximum number of times that a task's container is recreated after a "not found" error. A prune removes containers,
/// networks and images in separate steps, so a single prune can cause two such errors.
const MAX_RECREATIONS: u32 = 3;

/// The state of a runner's attempts to start its container.
#[derive(Debug, Default)]
pub(crate) struct StartAttempts {
    /// True if it is certain that the container has never been started.
    pub(super) is_unstarted: bool,
    /// True from the start of an image pull until a pull has succeeded.
    pub(super) is_pulling: bool,
    /// Whether the log has reported that the container cannot get its chosen name.
    pub(super) lacks_name: bool,
    /// The consecutive failures to copy the companions of the previous container.
    pub(super) failed_copies: u32,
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
            // is created again with its networks. A resumed one has files to lose, and gets its networks at each attempt.
            Err(EngineError::NotFound(reason)) if self.attempts.may_recreate(&directive.task, &reason) => {
                (self.attempts.is_unstarted, self.observed) = (true, ObservedContainer::Unknown);
                if self.status.resumption().is_none() {
                    self.context.engine.remove(&id).await?;
                    self.observed = ObservedContainer::Absent;
                }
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
        if !self.volumes_are_free(directive).await? {
            return Ok(());
        }
        let is_complete = match self.status.resumption() {
            Some(_) => self.adapt_resumed(directive, id).await? && self.deliver_files(directive).await?,
            None => {
                self.connect(directive, id).await?
                    && self.deliver_files(directive).await?
                    && self.inherit_companions(directive, id).await?
            }
        };
        if !is_complete {
            return Ok(());
        }
        self.claim_name(directive).await;

        crate::marks::raise_paths(&self.context, &directive.task).await;
        while self.directives.borrow().goal.is_live()
            && !lease::admit(&self.context, &self.worker, &directive.task).await
        {
            tokio::time::sleep(lease::RETRY_DELAY).await;
        }
        let (permit, context) = (self.acquire_permit().await, Arc::clone(&self.context));
        // The task may have been stopped meanwhile, and its successor may already be using the volumes.
        if !self.directives.borrow().goal.is_live() {
            return Ok(());
        }
        // Mark the container's state as unknown, so that the runner inspects it whether or not the start succeeds.
        (self.attempts.is_unstarted, self.observed) = (false, ObservedContainer::Unknown);
        self.exit_tracker.losses_while_running = Some(self.engine_losses());
        let start = context.engine.start(id);
        let started = self.await_slow_call(directive, "starting the container", permit, start).await;
        if matches!(started, Err(EngineError::Failed(_) | EngineError::Rejected(_))) {
            crate::attach::remove_unknown_networks(&context, &directive.task).await;
        }
        // The start may have created the directories.
        crate::marks::raise_paths(&context, &directive.task).await;
        if started.map_err(|error| variables::hide(directive, error))?.is_some() {
            context.start_faults.started(self.is_networked(&directive.task));
        }
        Ok(())
    }

    /// Returns true if the task has host ports, or a swarm network that is not internal.
    fn is_networked(&self, task: &Task) -> bool {
        let node = &self.context.networks.node;
        let desired = node.desired.borrow().clone().filter(|_| node.unavailable.borrow().is_none());
        let is_external = |at: &Attachment| {
            desired.as_ref().and_then(|all| all.networks.get(&at.network)).is_some_and(|found| !found.spec.internal)
        };
        !task.host_ports.is_empty() || task.attachments.iter().any(is_external)
    }

    /// Records the error that ends a task before it has started. Returns the node's fault, if the error shows one.
    pub(super) fn record_failure(&self, task: &Task, error: &EngineError) -> Option<StartFault> {
        let fault = match error.blame() {
            Blame::Container => return None,
            Blame::Host(fault) => fault,
            Blame::Unknown => StartFault::Unknown,
        };
        // A pull depends on the registry and on the size of the image, so its other errors say little about the node.
        if self.attempts.is_pulling && fault != StartFault::ReadOnly {
            return None;
        }
        self.context.start_faults.failed(task, fault);
        (fault != StartFault::Unknown).then_some(fault)
    }
}
