//! How a change to a service's spec starts, continues or withdraws its canary deployment.
//!
//! In a canary deployment, a few tasks (the canaries) run the new spec, while the old tasks keep running the *stable*
//! spec. *Withdrawing* a deployment ends it without promoting the canaries.

use super::policy::{CanaryError, CanaryPolicy};
use crate::autoscale_settings;
use model::{
    CanaryDeployment, CanaryPhase, PendingChange, PublishMode, Service, ServiceRevision, ServiceSpec, Timestamp,
    UpdateDetails, UpdateState, UpdateStatus,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// The text that precedes the reason for an automatic rollback in the update status.
pub(crate) const FAILED: &str = "canary failed: ";

// === Validation ===

/// Validates the canary labels, and checks that a canary can run alongside an old task.
pub(crate) fn check_spec(state: &Snapshot, spec: &ServiceSpec) -> Result<(), CanaryError> {
    if CanaryPolicy::parse(spec)?.is_none() {
        return Ok(());
    }
    let unsupported = |reason: String| Err(CanaryError::Unsupported(spec.name.clone(), reason));
    let (Some(container), Some(_)) = (spec.task.container(), spec.replicas()) else {
        return unsupported(match spec.replicas() {
            None => format!("its mode is {}, and canaries require a replicated service", spec.mode.as_str()),
            Some(_) => "canaries require a service that runs containers".into(),
        });
    };
    if let Some(mount) = container.mounts.iter().find(|mount| mount.is_local_volume() && !mount.read_only) {
        return unsupported(format!("canaries and old tasks would both write to the local volume {}", mount.source));
    }
    let mut kept = state.service_named(&spec.name).into_iter().flat_map(|service| service.kept_volumes());
    if let Some((path, _)) = kept.find(|(path, _)| spec.task.allows_anonymous_volume(path)) {
        return unsupported(format!(
            "canaries and old tasks would both write to the anonymous volume at {path} (if it needs no data, mount a \
         tmpfs there)"
        ));
    }
    let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    if let Some(port) = ports.find(|port| port.mode == PublishMode::Host && port.published_port != 0) {
        return unsupported(format!("canaries and old tasks would both need the host port {}", port.published_port));
    }
    Ok(())
}

/// Checks that clients can reach both versions in the same way, because they share the service's VIPs and routes.
pub(crate) fn check_reachable(service: &Service) -> Result<(), CanaryError> {
    let Some(canary) = service.active_canary() else { return Ok(()) };
    let (old, new) = (&canary.stable, &service.spec);
    let networks = |spec: &ServiceSpec| spec.task.swarm_networks().cloned().collect::<BTreeSet<_>>();
    let changed = if networks(old) != networks(new) {
        "networks"
    } else if old.endpoint.clone().unwrap_or_default() != new.endpoint.clone().unwrap_or_default() {
        "published ports or endpoint mode"
    } else if old.has_routes() != new.has_routes() || route_ports(old) != route_ports(new) {
        "routed ports"
    } else {
        return Ok(());
    };
    let reason =
        format!("this update changes its {changed}, which must be the same for the old tasks and the canaries");
    Err(CanaryError::Unsupported(new.name.clone(), reason))
}

/// Returns the container ports that the service's routes name explicitly.
fn route_ports(spec: &ServiceSpec) -> BTreeSet<u16> {
    let is_port = |label: &str| label.starts_with("traefik.") && label.ends_with(".port");
    let labels = spec.labels.iter().filter(|(label, _)| is_port(&label.to_ascii_lowercase()));
    let native = spec.routes.iter().filter_map(|route| route.port);
    labels.filter_map(|(_, port)| port.trim().parse::<u16>().ok()).chain(native).collect()
}

// === Transitions ===

/// Starts, continues or withdraws the canary deployment when a service is updated from `old` to `new`. The spec from
/// before the deployment remains the stable spec and the rollback target, even after further updates.
pub(crate) fn on_update(old: &Service, new: &mut Service, now: Timestamp) {
    let policy = CanaryPolicy::of(&new.spec);
    let mut canary = match &old.progress.canary {
        Some(canary) => canary.clone(),
        None if policy.as_ref().is_some_and(|policy| policy.count > 0) && is_in_service(old) => {
            Box::new(CanaryDeployment {
                stable: old.effective_spec().clone(),
                stable_version: old.revision_before_pending_change().map_or(old.spec_version, |r| r.spec_version),
                tasks: BTreeSet::new(),
                running_since: None,
                is_withdrawn: false,
            })
        }
        None => return,
    };
    new.spec.keep_data_versions(&canary.stable);
    canary.is_withdrawn = policy.is_none() || new.spec.task.is_equivalent_ignoring_auth(&canary.stable.task);
    if canary.is_withdrawn && old.progress.canary.is_none() {
        return;
    }
    let continues = new.spec.task.is_equivalent_ignoring_auth(&old.spec.task);
    // `running_since` times the comparison of the canaries with the old tasks. Reset it if the task spec changed or the
    // service had no replicas.
    canary.running_since = canary.running_since.filter(|_| continues && old.spec.replicas() != Some(0));
    new.spec_version = new.spec_version.max(canary.stable_version + 1);
    // A rollback must not undo plain scaling, so copy the new replica count to the stable spec. If one update changes
    // both the count and the task spec, a rollback reverts both.
    if canary.is_withdrawn || continues && new.spec.mode != old.spec.mode {
        canary.stable.mode = new.spec.mode.clone();
    }
    new.previous_spec = Some(rollback_target(&canary, new));
    if let Some(PendingChange { before: Some(earlier) }) = &mut new.progress.waits {
        let (spec, spec_version) = (canary.stable.clone(), canary.stable_version);
        **earlier = ServiceRevision { spec, spec_version, previous_spec: None, update_status: None };
    }
    if let Some(policy) = policy.filter(|_| !canary.is_withdrawn) {
        let started_at = old.current_update().filter(|_| continues).map_or(now, |update| update.started_at);
        set_progress(new, &policy, &canary, started_at);
    }
    new.progress.canary = Some(canary);
}

/// Applies new secret or config data to the canary deployment. The data may arrive during a rollback, or during an
/// update without canaries. In that case no canary deployment starts, because it would halt the unfinished rollout and
/// treat the partly deployed spec as stable.
pub(crate) fn on_new_data(old: &Service, new: &mut Service, now: Timestamp) {
    let joins_rollout = match old.current_update() {
        Some(update) => update.state == UpdateState::RollbackStarted,
        None => new.previous_spec.as_ref() != Some(&old.spec),
    };
    if old.progress.canary.is_some() || !joins_rollout {
        on_update(old, new, now);
    }
}

/// Returns the spec that a rollback of the deployment restores. If that spec enables autoscaling, the rollback keeps
/// the current replica count.
pub(crate) fn rollback_target(canary: &CanaryDeployment, service: &Service) -> ServiceSpec {
    let counted = if autoscale_settings::is_requested(&canary.stable) { &service.spec } else { &canary.stable };
    ServiceSpec { mode: counted.mode.clone(), ..canary.stable.clone() }
}

/// Withdraws the canaries of a service that was rolled back from `old`.
pub(crate) fn on_rollback(old: &Service, new: &mut Service) {
    let Some(canary) = &mut new.progress.canary else { return };
    canary.is_withdrawn = true;
    new.progress.waits = None;
    // Do not keep the rejected spec as `previous_spec`, because a second rollback would deploy it. Instead, store the
    // restored spec with the rejected secret and config versions. The orchestrator reads the rejected versions from
    // `previous_spec`, and does not roll them out again.
    let mut record = new.spec.clone();
    Arc::make_mut(&mut record.task).copy_data_selections(&old.spec.task);
    new.previous_spec = (record != new.spec).then_some(record);
}

/// Pauses the deployment, which stops the canaries until the next update.
pub(crate) fn pause(service: &mut Service, reason: &str, now: Timestamp) {
    if let Some(canary) = &mut service.progress.canary {
        canary.running_since = None;
    }
    set_status(service, UpdateState::Paused, format!("{FAILED}{reason}"), now).canary_phase = Some(CanaryPhase::Paused);
}

fn is_in_service(service: &Service) -> bool {
    let has_started = service.progress.waits != Some(PendingChange { before: None });
    // An autoscaled service with no replicas is still in service: it is only scaled to zero while idle.
    has_started && (service.spec.replicas() != Some(0) || autoscale_settings::is_requested(&service.spec))
}

// === The update status ===

/// Sets the update status of a deployment in progress.
pub(crate) fn set_progress(service: &mut Service, policy: &CanaryPolicy, canary: &CanaryDeployment, now: Timestamp) {
    let (phase, message) = match (canary.running_since, &policy.auto_promotion) {
        (None, _) => (CanaryPhase::Starting, "canary: starting new tasks alongside the old ones"),
        (Some(_), None) => (CanaryPhase::Waiting, "canary: waiting for promotion"),
        (Some(_), Some(_)) => (CanaryPhase::Analyzing, "canary: comparing the new tasks with the old ones"),
    };
    set_status(service, UpdateState::Updating, message.into(), now).canary_phase = Some(phase);
}

/// Sets the update status, and returns its empty details. Keeps the update's start time, or sets it to `now` if there
/// is no status yet.
pub(crate) fn set_status(
    service: &mut Service,
    state: UpdateState,
    message: String,
    now: Timestamp,
) -> &mut UpdateDetails {
    let started_at = service.current_update().map_or(now, |update| update.started_at);
    let (spec_version, details) = (service.spec_version, UpdateDetails::default());
    let status = UpdateStatus { state, started_at, completed_at: None, message, spec_version, details };
    &mut service.update_status.insert(status).details
}

/// Returns why the service's canaries were rolled back automatically. Returns `None` if the service has been updated
/// since the rollback.
pub fn rollback_reason(service: &Service) -> Option<&str> {
    service.current_update()?.details.canary_failure.as_deref()
}
