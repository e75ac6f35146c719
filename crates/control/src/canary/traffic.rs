//! Counts the requests to a service's canaries and to its stable (old) tasks over the same period, for the canary
//! analysis. Every manager keeps these counts, so that a new leader can continue the analysis.

use model::{RequestCounts, Service, ServiceId, Timestamp, TrafficSample};
use std::collections::BTreeMap;
use std::fmt;
use store::Snapshot;

/// The request counts of all canary deployments, by service. The timestamp is the time when the canaries started to
/// run. It distinguishes successive deployments of one service.
#[derive(Debug, Clone, Default)]
pub struct CanaryTraffic(BTreeMap<ServiceId, (Timestamp, TrafficComparison)>);

/// The requests that a service's tasks have served since its canaries started to run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrafficComparison {
    /// The requests to canaries.
    pub canary: RequestCounts,
    /// The requests to stable tasks.
    pub stable: RequestCounts,
}

impl fmt::Display for TrafficComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TrafficComparison { canary, stable } = self;
        write!(f, "{} of {} requests to the canaries failed, ", canary.errors, canary.requests)?;
        write!(f, "and {} of {} to the old tasks", stable.errors, stable.requests)
    }
}

impl CanaryTraffic {
    /// Adds one proxy's sample, and drops the counts of deployments that have ended.
    pub fn record(&mut self, snapshot: &Snapshot, sample: &TrafficSample) {
        self.0.retain(|id, (since, _)| snapshot.service(id).and_then(|s| running_since(s)) == Some(*since));
        for (id, traffic) in &sample.services {
            let Some(service) = snapshot.service(id) else { continue };
            let Some((canary, since)) = service.active_canary().zip(running_since(service)) else { continue };
            let (_, totals) = self.0.entry(id.clone()).or_insert_with(|| (since, TrafficComparison::default()));
            for (task, counts) in &traffic.tasks {
                if canary.tasks.contains(task) {
                    totals.canary.merge(counts);
                } else if snapshot.task(task).is_some_and(|task| task.service_id == *id && !service.is_canary(task)) {
                    totals.stable.merge(counts);
                }
            }
        }
    }

    /// Returns the counts of the service's current deployment.
    pub fn of(&self, service: &Service) -> TrafficComparison {
        let current = self.0.get(&service.id).filter(|(since, _)| running_since(service) == Some(*since));
        current.map(|(_, totals)| totals.clone()).unwrap_or_default()
    }
}

fn running_since(service: &Service) -> Option<Timestamp> {
    service.active_canary()?.running_since
}
