//! Checks that autoscaling and canary deployments eventually reach a stable state. Also records events such as
//! scale-ups and canary promotions, to show what a run has covered. The safety rules of both features are checked
//! separately, by the `invariants` crate on every commit (S45 and S46 in `docs/internals/specification.md`).

use super::release_user::SERVICES;
use super::workload_coverage::WorkloadEvent;
use model::{Service, UpdateState};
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
        for (after, _) in services(&state) {
            let Some(before) = self.previous.service(&after.id) else { continue };
            let [from, to] = [before, after].map(|service| service.spec.replicas().unwrap_or(0));
            let [had_canary, has_canary] = [before, after].map(|service| service.progress.canary.is_some());
            let (has_ended, is_same_spec) = (had_canary && !has_canary, before.spec_version == after.spec_version);
            let is_rollback = after
                .current_update()
                .is_some_and(|u| matches!(u.state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted));
            let events = [
                (WorkloadEvent::ScaleUp, 0 < from && from < to),
                (WorkloadEvent::ScaleDown, 0 < to && to < from),
                (WorkloadEvent::Sleep, from > 0 && to == 0),
                (WorkloadEvent::Wake, from == 0 && to > 0),
                (WorkloadEvent::CanaryPromoted, has_ended && is_same_spec && !is_rollback),
                (WorkloadEvent::CanaryRolledBack, has_ended && is_rollback),
                (WorkloadEvent::ScalingDuringCanary, has_canary && from != to),
                (WorkloadEvent::LeaderChangeDuringCanary, has_canary && leader_changes > self.leader_changes),
            ];
            self.events.extend(events.into_iter().filter(|(_, happened)| *happened).map(|(event, _)| event));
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
