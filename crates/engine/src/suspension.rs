//! Suspends containers at a deadline, unless their owner postpones it in time.

use crate::EngineError;
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::time::Duration;

/// A dead man's switch for containers. It works without the calling process, and without the engine.
#[async_trait]
pub trait Suspension: Send + Sync + 'static {
    /// Returns the time on a monotonic clock that also advances while the host sleeps.
    fn uptime(&self) -> Result<Duration, EngineError>;

    /// Keeps these containers suspended from the [uptime](Suspension::uptime) `deadline` on, also if they start later.
    /// This replaces the owner's earlier call, and resumes the containers that it has suspended.
    ///
    /// # Errors
    /// Fails if the containers might keep running. The earlier deadline may still apply then.
    async fn suspend_at(
        &self,
        owner: &str,
        containers: &BTreeSet<String>,
        deadline: Duration,
    ) -> Result<(), EngineError>;

    /// Cancels the owner's deadline, and resumes the containers that it has suspended.
    async fn cancel_suspension(&self, owner: &str) -> Result<(), EngineError>;
}
