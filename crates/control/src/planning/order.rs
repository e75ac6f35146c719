//! The settings and the order with which a service's tasks are replaced.

use crate::traffic_ports::is_exposed;
use model::{Service, Task, TaskSpec, UpdateConfig, UpdateOrder, UpdateState};
use std::path::Path;

/// Returns the update or rollback configuration in effect.
///
/// A rollback uses the rollback configuration and is never itself rolled back. Failed replacements can be retried after
/// the rollback has completed, so that configuration stays in effect. Switching back to the update configuration would
/// be unsafe. A different `order` could stop the old task even though its replacement has already failed. A different
/// monitoring period could hide that failure.
pub fn effective_config(service: &Service) -> UpdateConfig {
    let configured = if is_rolled_back(service) { &service.spec.rollback } else { &service.spec.update };
    let config = configured.clone().unwrap_or_default();
    UpdateConfig { order: allowed_order(service, config.order), ..config }
}

/// A service that waits for its lost tasks always stops the old task first (see `lost_tasks`).
fn allowed_order(service: &Service, order: UpdateOrder) -> UpdateOrder {
    if service.never_runs_twice() { UpdateOrder::StopFirst } else { order }
}

fn is_rolled_back(service: &Service) -> bool {
    let state = service.current_update().map(|u| u.state);
    matches!(state, Some(UpdateState::RollbackStarted | UpdateState::RollbackCompleted))
}

/// Returns the order in which the running task `old` is replaced. A deployment's default depends on the task, because
/// only its node knows the volumes that its image declares.
pub(crate) fn replacement_order(service: &Service, old: &Task) -> UpdateOrder {
    let is_preferred = service.progress.rollout.as_ref().is_some_and(|rollout| {
        if is_rolled_back(service) { rollout.rollback_starts_first } else { rollout.starts_first }
    });
    order_with_default(service, old, is_preferred).unwrap_or_else(|| effective_config(service).order)
}

/// Returns the order in which a drain replaces the running task `old`.
pub(crate) fn drain_order(service: &Service, old: &Task) -> UpdateOrder {
    let configured = service.spec.update.as_ref().map(|config| allowed_order(service, config.order));
    // A service that others depend on, but that has no port open, is a worker or a scheduler.
    let is_server =
        is_exposed(&service.spec) || old.status.listeners.as_ref().is_none_or(|open| !open.ports.is_empty());
    order_with_default(service, old, service.progress.starts_first && is_server).or(configured).unwrap_or_default()
}

fn order_with_default(service: &Service, old: &Task, starts_first: bool) -> Option<UpdateOrder> {
    let can_overlap = || {
        let has_host_port = old.host_ports.iter().chain(&service.host_ports()).any(|port| port.published_port != 0);
        !(old.writes_data() || has_host_port || is_exclusive(&old.spec) || is_exclusive(&service.spec.task))
    };
    (starts_first && can_overlap()).then(|| allowed_order(service, UpdateOrder::StartFirst))
}

/// Returns true if two tasks could disturb each other through their data, a device or the host's network.
pub(crate) fn is_exclusive(spec: &TaskSpec) -> bool {
    let has_device = spec.container().is_none_or(|container| {
        let access = &container.host_access;
        let binds_device = container.mounts.iter().any(|mount| Path::new(&mount.source).starts_with("/dev"));
        access.privileged || !access.devices.is_empty() || access.gpus.is_some() || binds_device
    });
    spec.writes_data() || has_device || spec.networks.iter().any(|request| !request.network.has_own_interface())
}
