//! Finds the services that the autoscaler cannot help, because they already run their maximum number of replicas.

use super::recommendation::Observation;
use crate::autoscale_settings::AutoscalePolicy;
use crate::load::Load;
use model::{Service, Timestamp};
use store::Snapshot;

/// Returns each service whose load requires more replicas than its maximum, with the measurement that shows it.
pub fn saturated_services<'a>(snapshot: &'a Snapshot, load: &Load, now: Timestamp) -> Vec<(&'a Service, String)> {
    let (mut found, mut observation) = (Vec::new(), None);
    for service in snapshot.services() {
        let policy = AutoscalePolicy::of(&service.spec).filter(|policy| service.spec.replicas() == Some(policy.max));
        let Some(policy) = policy else { continue };
        let metrics =
            observation.get_or_insert_with(|| Observation::new(snapshot, load, now)).recommend(service, &policy);
        let exceeded = metrics.into_iter().find(|metric| metric.replicas > policy.max);
        found.extend(exceeded.map(|metric| (&**service, metric.reason)));
    }
    found
}
