//! Mutable accessors for the parts of a service spec. Missing parts are created with Docker's defaults.

use docker_api::{
    ContainerSpec, DnsConfig, EndpointSpec, GoDuration, HealthConfig, Limit, Placement, Ratio, ResourceRequirements,
    Resources, RestartPolicy, ServiceSpec, UpdateConfig,
};

/// Docker's default restart delay.
const DEFAULT_RESTART_DELAY: GoDuration = GoDuration(5_000_000_000);
/// Docker's default period for monitoring an updated task.
const DEFAULT_MONITOR: GoDuration = GoDuration(5_000_000_000);

pub(super) fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task_template.container_spec.get_or_insert_default()
}

pub(super) fn dns(spec: &mut ServiceSpec) -> &mut DnsConfig {
    container(spec).dns_config.get_or_insert_default()
}

/// Returns the health check. Setting any health option re-enables a check that was disabled with `NONE`.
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

/// Returns the limits. As in Docker, limits and reservations are always created together.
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
