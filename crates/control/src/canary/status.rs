//! The current state of a canary deployment, derived from the store.

use super::policy::CanaryPolicy;
use crate::planning::dirty::SpecMatchCache;
use model::{CanaryPhase, Service, TaskState, UpdateState};
use store::Snapshot;

/// The state of a canary deployment.
#[derive(Debug, Clone, PartialEq)]
pub struct CanaryStatus {
    /// The phase.
    pub phase: CanaryPhase,
    /// The service's settings.
    pub policy: CanaryPolicy,
    /// The number of canaries that run the service's current spec.
    pub running_canaries: u64,
    /// The number of running stable tasks.
    pub running_stable: u64,
}

impl CanaryStatus {
    /// Returns the state of the service's deployment, or `None` if it has none.
    pub fn of(snapshot: &Snapshot, service: &Service) -> Option<CanaryStatus> {
        let (canary, policy) = (service.active_canary()?, CanaryPolicy::of(&service.spec)?);
        let (mut running_canaries, mut running_stable, specs) = (0, 0, SpecMatchCache::default());
        let tasks = snapshot.tasks_of_service(&service.id);
        for task in tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running) {
            if !service.is_canary(task) {
                running_stable += 1;
            } else if specs.is_up_to_date(snapshot, service, task) {
                running_canaries += 1;
            }
        }
        let phase = if service.current_update().is_some_and(|update| update.state == UpdateState::Paused) {
            CanaryPhase::Paused
        } else if canary.running_since.is_none() || running_canaries < policy.count {
            CanaryPhase::Starting
        } else if policy.auto_promotion.is_some() {
            CanaryPhase::Analyzing
        } else {
            CanaryPhase::Waiting
        };
        Some(CanaryStatus { phase, policy, running_canaries, running_stable })
    }
}

/// Returns the percentage of routed requests that the service's canaries receive. It is 0 until all canaries are
/// running, because the first one to start would otherwise receive the traffic meant for all of them.
pub fn traffic_percent(service: &Service) -> u8 {
    let policy = service.active_canary().and_then(|c| c.running_since).and_then(|_| CanaryPolicy::of(&service.spec));
    policy.map_or(0, |policy| policy.traffic_percent)
}
