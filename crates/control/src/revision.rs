//! Gives a service a new spec. Users' requests and the control loops share these steps.

use crate::autoscale;
use model::{Service, ServiceSpec, Timestamp, UpdateDetails, UpdateState, UpdateStatus};

/// SwarmKit's status message for a rollback that a user requested.
const MANUAL_ROLLBACK: &str = "manually requested rollback";

/// Returns the service with a new spec and spec version. The old spec becomes the rollback target.
///
/// An autoscaled service keeps its current replica count and ignores the count in `spec`. Clients always send a count,
/// and the API cannot tell whether it is deliberate, outdated or a stack file's default.
pub(crate) fn with_spec(service: &Service, mut spec: ServiceSpec) -> Service {
    autoscale::set_bounded_count(&mut spec, service.spec.replicas().unwrap_or(0));
    if service.progress.data.is_compose {
        crate::port_restrictions::keep(service.spec.ports(), &mut spec);
    }
    // Other update settings may ask for stop-first. A deployment sets its default again.
    let starts_first = service.progress.starts_first && spec.update == service.spec.update;
    Service {
        progress: model::ServiceProgress { starts_first, ..service.progress.clone() },
        spec,
        spec_version: service.spec_version + 1,
        previous_spec: Some(service.spec.clone()),
        update_status: None,
        ..service.clone()
    }
}

/// Records that a rollback has started, and why. A rollback that a user requested has no `reason`.
pub(crate) fn begin_rollback(service: &mut Service, reason: Option<String>, now: Timestamp) {
    service.progress.rollback_reason.clone_from(&reason);
    // These ports belong to the spec that is rolled back.
    service.progress.rollout.iter_mut().for_each(|rollout| rollout.port_check = None);
    service.update_status = Some(UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: now,
        completed_at: None,
        message: reason.unwrap_or_else(|| MANUAL_ROLLBACK.into()),
        spec_version: service.spec_version,
        details: UpdateDetails::default(),
    });
}
