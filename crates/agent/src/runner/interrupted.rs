//! Whether a container that ended well has finished, or was stopped with its engine: at a reboot, say.

use super::Runner;
use crate::step::ObservedContainer;
use engine::{ContainerPhase, EngineError};
use std::sync::atomic::Ordering;

/// What is known of how long a container ran.
#[derive(Debug, Default)]
pub(crate) struct ExitTracker {
    /// How often the engine had been lost when the container last ran, or was about to: with no loss since, the engine
    /// was there when it ended.
    pub(super) losses_while_running: Option<u64>,
    /// It ended well, and was stopped with its engine, as far as can be told.
    pub(super) was_interrupted: bool,
}

// === impl Runner ===

impl Runner {
    pub(super) fn engine_losses(&self) -> u64 {
        self.context.engine_losses.load(Ordering::Relaxed)
    }

    /// Notes what was seen of the container; `losses` are those from before the look.
    pub(super) async fn track_exit(&mut self, observed: &ObservedContainer, losses: u64) -> Result<(), EngineError> {
        let ObservedContainer::Present(container) = observed else { return Ok(()) };
        if container.phase == ContainerPhase::Running {
            self.exit_tracker.losses_while_running = Some(losses);
        }
        let exited_cleanly = container.phase == ContainerPhase::Exited && container.exit_code == Some(0);
        if !exited_cleanly
            || self.status.state.is_terminal()
            || self.exit_tracker.losses_while_running == Some(self.engine_losses())
        {
            return Ok(());
        }
        self.exit_tracker.was_interrupted = match self.context.engine.exited_on_its_own(&container.id).await {
            Ok(on_its_own) => !on_its_own,
            Err(error) if error.is_unavailable() => return Err(error),
            // It cannot tell, and would not later.
            Err(_) => false,
        };
        Ok(())
    }
}
