//! Where things stand in a spec. What is missing on the way there is made, as Docker makes it.

use docker_api::{
    ContainerSpec, DnsConfig, EndpointSpec, GoDuration, HealthConfig, Limit, Placement, Ratio, ResourceRequirements,
    Resources, RestartPolicy, ServiceSpec, UpdateConfig,
};

/// Docker's pause before a restart.
const DEFAULT_RESTART_DELAY: GoDuration = GoDuration(5_000_000_000);
/// Docker's time in which a new task is watched.
const DEFAULT_MONITOR: GoDuration = GoDuration(5_000_000_000);

pub(super) fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task_template.container_spec.get_or_insert_default()
}

pub(super) fn dns(spec: &mut ServiceSpec) -> &mut DnsConfig {
    container(spec).dns_config.get_or_insert_default()
}

/// The health check. NONE is all there is to say, and whatever is said after it takes it back.
pub(super) fn health(spec: &mut ServiceSpec) -> &mut HealthConfig {
    let check = container(spec).healthcheck.get_or_insert_default();
    if check.test == ["NONE"] {
        check.test.clear();
    }
    check
}

pub(super) fn placement(spec: &mut ServiceSpec) -> &mut Placement {
    spec.task_template.placement.get_or_insert_default()
}

pub(super) fn endpoint(spec: &mut ServiceSpec) -> &mut EndpointSpec {
    spec.endpoint_spec.get_or_insert_default()
}

pub(super) fn resources(spec: &mut ServiceSpec) -> &mut ResourceRequirements {
    spec.task_template.resources.get_or_insert_default()
}

/// Where there are limits, there are reservations.
pub(super) fn limits(spec: &mut ServiceSpec) -> &mut Limit {
    reservations(spec);
    resources(spec).limits.get_or_insert_default()
}

pub(super) fn reservations(spec: &mut ServiceSpec) -> &mut Resources {
    resources(spec).limits.get_or_insert_default();
    resources(spec).reservations.get_or_insert_default()
}

pub(super) fn restarts(spec: &mut ServiceSpec) -> &mut RestartPolicy {
    spec.task_template.restart_policy.get_or_insert_with(|| RestartPolicy {
        condition: "any".to_owned(),
        delay: Some(DEFAULT_RESTART_DELAY),
        max_attempts: Some(0),
        window: None,
    })
}

pub(super) fn updates(spec: &mut ServiceSpec) -> &mut UpdateConfig {
    spec.update_config.get_or_insert_with(default_update_config)
}

pub(super) fn rollbacks(spec: &mut ServiceSpec) -> &mut UpdateConfig {
    spec.rollback_config.get_or_insert_with(default_update_config)
}

fn default_update_config() -> UpdateConfig {
    UpdateConfig {
        parallelism: 1,
        delay: GoDuration(0),
        failure_action: "pause".to_owned(),
        monitor: DEFAULT_MONITOR,
        max_failure_ratio: Ratio(0.0),
        order: "stop-first".to_owned(),
    }
}
