//! Determines whether a container exited on its own, or was ended from outside, as by a reboot or a power cut.

use super::Runner;
use crate::step::ObservedContainer;
use engine::{ContainerPhase, EngineError};
use model::{Task, TaskState};
use std::sync::atomic::Ordering;

/// Tracks whether a container's exit coincided with an engine outage.
#[derive(Debug, Default)]
pub(crate) struct ExitTracker {
    /// A copy of `engine_losses`, which counts how often the agent lost contact with the engine. The copy is taken
    /// before the container starts and whenever it is seen running. If the counter is unchanged after the container
    /// exits, no engine outage caused the exit.
    pub(super) losses_while_running: Option<u64>,
    /// Whether the container was ended from outside, as far as is known.
    pub(super) was_interrupted: bool,
}

// === impl Runner ===

impl Runner {
    pub(super) fn engine_losses(&self) -> u64 {
        self.context.engine_losses.load(Ordering::Relaxed)
    }

    /// Updates the tracker after an inspection. `losses` is the value of `engine_losses` from before the inspection.
    pub(super) async fn track_exit(
        &mut self,
        task: &Task,
        observed: &ObservedContainer,
        losses: u64,
    ) -> Result<(), EngineError> {
        let ObservedContainer::Present(container) = observed else { return Ok(()) };
        if container.phase == ContainerPhase::Running {
            self.exit_tracker.losses_while_running = Some(losses);
        }
        let had_outage = self.exit_tracker.losses_while_running != Some(self.engine_losses());
        // Without a restart policy, a server that exits with 0 on `docker stop` would pass for a setup service.
        let may_be_server = container.exit_code == Some(0)
            && self.status.state == TaskState::Running
            && task.spec.restart.is_none()
            && task.data().is_compose;
        if container.phase != ContainerPhase::Exited
            || self.status.state.is_terminal()
            || !(had_outage || may_be_server)
        {
            return Ok(());
        }
        self.exit_tracker.was_interrupted = match self.context.engine.exited_on_its_own(&container.id).await {
            Ok(on_its_own) => !on_its_own,
            Err(error) if error.is_unavailable() => return Err(error),
            // The engine cannot provide its event history, and a retry would not help.
            Err(_) => false,
        };
        Ok(())
    }
}
