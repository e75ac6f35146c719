//! The settings that a task inherits from its service and the cluster, in addition to the task spec.

use super::order::replacement_order;
use crate::traffic_ports::{self, Entrance};
use model::{ContainerSpec, Inherited, LogDriver, Mount, PortCheck, Service, ServiceSpec, Task, UpdateOrder};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Snapshot;

/// Returns the settings that new tasks inherit, or `None` if there are none.
pub(crate) fn inherited(snapshot: &Snapshot, service: &Service) -> Option<Arc<Inherited>> {
    let (spec, one_off) = (&service.spec, service.progress.one_off.as_ref().map(|job| job.task));
    let cluster = snapshot.cluster().map(|c| &c.spec);
    let log_driver = cluster.and_then(|c| c.task_log_driver.clone()).filter(|_| spec.task.log_driver.is_none());
    let docker_socket = cluster.map(|c| c.policy.host.docker_socket).unwrap_or_default();
    let configured = spec.task.log_driver.as_ref().or(log_driver.as_ref());
    let rotates_logs =
        configured.is_none_or(LogDriver::may_be_unlimited) && cluster.is_some_and(model::ClusterSpec::rotates_logs);
    let rules = service.progress.start_rules.as_deref();
    let inherited = Inherited {
        log_driver,
        service_labels: labels(spec),
        docker_socket,
        rotates_logs,
        prefers_local_image: rules.is_some_and(|rules| rules.prefers_local_image),
        forbids_pull: rules.is_some_and(|rules| rules.forbids_pull),
        is_behind_traefik: is_behind_traefik(snapshot, service),
        is_confined: crate::confinement::applies(snapshot, service),
        one_off,
        port_check: None,
    };
    (inherited != Inherited::default()).then(|| Arc::new(inherited))
}

/// Returns true if the containers of a Compose service have labels for a Traefik that may watch their engine: the
/// built-in proxy does not serve them, or a service mounts the Docker socket.
fn is_behind_traefik(snapshot: &Snapshot, service: &Service) -> bool {
    let Some(labels) = service.spec.task.container().map(|container| &container.labels) else { return false };
    let has_socket = || snapshot.services().any(|other| other.spec.task.mounts().iter().any(Mount::is_docker_socket));
    service.progress.data.is_compose
        && labels.keys().any(|label| label.starts_with("traefik."))
        && labels.get("traefik.enable").is_none_or(|value| !value.eq_ignore_ascii_case("false"))
        && (!service.spec.has_traefik_routes || has_socket())
        && snapshot.is_upgraded()
}

/// Returns the ports that a new task must open: those that its deployment requires, or else those of the routes that
/// the outdated task `old` serves.
pub(crate) fn port_check(snapshot: &Snapshot, service: &Service, old: Option<&Task>) -> Option<PortCheck> {
    // During a deferred change, and beside canaries, `service` can have an earlier spec than the deployed one.
    let is_deployed =
        || snapshot.service(&service.id).is_some_and(|s| s.spec.matches_ignoring_data_versions(&service.spec));
    let of_rollout = service.progress.rollout.as_ref().and_then(|rollout| rollout.port_check.as_ref());
    // The only task gets no traffic while it is checked, and may need to reach itself. The leader probes it instead.
    let has_stand_in = service.spec.replicas() != Some(1)
        || old.is_some_and(|old| old.should_run() && replacement_order(service, old) == UpdateOrder::StartFirst);
    let for_task = |check: &PortCheck| PortCheck {
        routes: if has_stand_in { check.routes.clone() } else { Vec::new() },
        ..check.clone()
    };
    of_rollout.filter(|_| is_deployed()).map(for_task).or_else(|| {
        let listeners = old?.status.listeners.as_ref()?;
        let before = traffic_ports::entrances(service.previous_spec.as_ref().unwrap_or(&service.spec));
        Some(traffic_ports::port_check(&before, listeners, &service.spec, Entrance::is_route))
            .filter(|c| !c.ports.is_empty())
    })
}

/// Returns the service's labels if the container uses templates, because templates can refer to those labels. Otherwise
/// returns an empty map, to avoid storing a copy in every task.
fn labels(spec: &ServiceSpec) -> BTreeMap<String, String> {
    if spec.task.container().is_some_and(is_templated) { spec.labels.clone() } else { BTreeMap::new() }
}

fn is_templated(container: &ContainerSpec) -> bool {
    container.dependency_refs().any(|g| g.selection.templating.is_some()) || container.has_templates()
}
