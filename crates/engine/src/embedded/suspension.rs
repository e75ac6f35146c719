//! The suspension of the embedded engine's containers. A suspended container runs, but cannot write.

use super::{EmbeddedEngine, State};
use crate::{EngineError, Suspension};
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::time::Duration;

impl State {
    pub(super) fn is_suspended(&self, container: &str, now: Duration) -> bool {
        self.suspensions.values().any(|(containers, deadline)| *deadline <= now && containers.contains(container))
    }
}

impl EmbeddedEngine {
    /// Returns true if the container's deadline has passed.
    pub fn is_suspended(&self, container: &str) -> bool {
        self.inner.with(|s, now| s.is_suspended(container, now))
    }
}

#[async_trait]
impl Suspension for EmbeddedEngine {
    fn uptime(&self) -> Result<Duration, EngineError> {
        Ok(self.inner.clock.unix_now())
    }

    async fn suspend_at(
        &self,
        owner: &str,
        containers: &BTreeSet<String>,
        deadline: Duration,
    ) -> Result<(), EngineError> {
        self.inner.with(|s, _| s.suspensions.insert(owner.to_owned(), (containers.clone(), deadline)));
        Ok(())
    }

    async fn cancel_suspension(&self, owner: &str) -> Result<(), EngineError> {
        self.inner.with(|s, _| s.suspensions.remove(owner));
        Ok(())
    }
}
