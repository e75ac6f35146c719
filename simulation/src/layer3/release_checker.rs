//! Checks that autoscaling and canary deployments eventually reach a stable state. Also records leader changes
//! during canary deployments, to show what a run has covered. The safety rules of both features are checked
//! separately, by the `invariants` crate on every commit (S45 and S46 in `docs/internals/specification.md`).

use super::release_user::SERVICES;
use super::workload_coverage::WorkloadEvent;
use model::Service;
use std::sync::Arc;
use store::Snapshot;

#[derive(Default)]
pub(super) struct ReleaseChecker {
    previous: Snapshot,
    leader_changes: u64,
    pub events: Vec<WorkloadEvent>,
}

// === impl ReleaseChecker ===

impl ReleaseChecker {
    /// Records the events since the previous call.
    pub(super) fn step(&mut self, state: Snapshot, leader_changes: u64) {
        let has_canary = services(&state).any(|(service, _)| service.progress.canary.is_some());
        if has_canary && leader_changes > self.leader_changes {
            self.events.push(WorkloadEvent::LeaderChangeDuringCanary);
        }
        (self.previous, self.leader_changes) = (state, leader_changes);
    }

    /// Returns a message for each service that is not stable yet. After the traffic ends, each service must eventually
    /// finish its canary deployment and scale down to its minimum.
    // Promise: autoscale-rest
    pub(super) fn unmet_conditions(&self) -> Vec<String> {
        let unmet = services(&self.previous).filter_map(|(service, min)| {
            let (name, replicas) = (&service.spec.name, service.spec.replicas()?);
            if service.progress.canary.is_some() {
                return Some(format!("autoscale-rest: the canary deployment of {name} is undecided"));
            }
            (replicas != min).then(|| format!("autoscale-rest: {name} is idle, but has {replicas} replicas"))
        });
        unmet.collect()
    }
}

fn services(state: &Snapshot) -> impl Iterator<Item = (&Arc<Service>, u64)> {
    SERVICES.into_iter().filter_map(|(name, min)| Some((state.service_named(&name.parse().ok()?)?, min)))
}
