//! Converts a Compose service's `deploy` section: mode, placement, resources, and the restart and update policies.

use super::reader::{Field, Section};
use docker_api::{
    DiscreteGenericResource, GenericResource, GlobalService, Limit, Placement, PlacementPreference, Ratio,
    ReplicatedJob, ReplicatedService, ResourceRequirements, Resources, RestartPolicy, ServiceMode, SpreadOver,
    UpdateConfig,
};

/// Converts the mode and replica count. `scale` is the service-level alternative to `deploy.replicas`.
pub(super) fn mode(deploy: &mut Section<'_>, field: &Field<'_>, scale: Option<u64>) -> ServiceMode {
    let (mode_field, replicas_field) = (deploy.take("mode"), deploy.take("replicas"));
    let mode = mode_field.as_ref().and_then(|mode| mode.text()).unwrap_or_default();
    let replicas = replicas_field.as_ref().and_then(|replicas| replicas.number()).or(scale);
    if scale.is_some() && scale != replicas {
        field.note("`scale` is ignored: `deploy.replicas` takes precedence");
    }
    match mode.as_str() {
        "" | "replicated" => ServiceMode { replicated: Some(ReplicatedService { replicas }), ..ServiceMode::default() },
        "replicated-job" => {
            let job = ReplicatedJob { max_concurrent: replicas, total_completions: replicas };
            ServiceMode { replicated_job: Some(job), ..ServiceMode::default() }
        }
        "global" | "global-job" if replicas.is_some_and(|replicas| replicas > 1) => {
            let (key, at) = replicas_field.as_ref().map_or(("scale", field), |at| ("replicas", at));
            at.error(format_args!("`{key}` requires a replicated mode: a global service runs one task on each node"));
            ServiceMode::default()
        }
        "global" => ServiceMode { global: Some(GlobalService {}), ..ServiceMode::default() },
        "global-job" => ServiceMode { global_job: Some(GlobalService {}), ..ServiceMode::default() },
        other => {
            mode_field.as_ref().unwrap_or(field).error(format_args!(
                "unknown mode `{other}`: expected `replicated`, `global`, `replicated-job` or `global-job`"
            ));
            ServiceMode::default()
        }
    }
}

pub(super) fn update(config: Option<Section<'_>>) -> Option<UpdateConfig> {
    let mut config = config?;
    let ratio = config.take("max_failure_ratio").and_then(|ratio| ratio.number::<f32>()).unwrap_or_default();
    let update = UpdateConfig {
        parallelism: config.take("parallelism").and_then(|number| number.number()).unwrap_or(1),
        delay: config.duration("delay").unwrap_or_default(),
        failure_action: config.one_of("failure_action", &["pause", "continue", "rollback"]),
        monitor: config.duration("monitor").unwrap_or_default(),
        max_failure_ratio: Ratio(ratio),
        order: config.one_of("order", &["stop-first", "start-first"]),
    };
    config.end();
    Some(update)
}

/// Converts the restart policy. `restart` is the service-level alternative to `deploy.restart_policy`.
pub(super) fn restart(
    dialect: super::Dialect,
    policy: Option<Section<'_>>,
    restart: Option<Field<'_>>,
) -> Option<RestartPolicy> {
    let Some(mut policy) = policy else {
        let field = restart?;
        let found = field.parse(short_restart).flatten();
        if found.as_ref().is_some_and(|policy| policy.condition == "none") && dialect == super::Dialect::Swarm {
            field.note(
                "tasks are not restarted; `docker stack deploy` ignores this key, so set `deploy.restart_policy.condition: none` for the same behavior with both tools",
            );
        }
        return found;
    };
    let found = RestartPolicy {
        condition: policy.one_of("condition", &["none", "on-failure", "any"]),
        delay: policy.duration("delay"),
        max_attempts: policy.take("max_attempts").and_then(|number| number.number()),
        window: policy.duration("window"),
    };
    policy.end();
    Some(found)
}

/// Parses `no`, `always`, `unless-stopped` or `on-failure[:TIMES]`.
fn short_restart(text: &str) -> Result<Option<RestartPolicy>, String> {
    let (word, times) = text.split_once(':').map_or((text, None), |(word, times)| (word, Some(times)));
    let policy = |condition: &str, max_attempts| {
        Ok(Some(RestartPolicy { condition: condition.to_owned(), max_attempts, ..RestartPolicy::default() }))
    };
    match (word, times.map(str::parse)) {
        // YAML 1.1 parsers turn `no` into `false`.
        ("no" | "false", None) => policy("none", None),
        ("", None) => Ok(None),
        ("always" | "unless-stopped", None) => policy("any", None),
        ("on-failure", None) => policy("on-failure", None),
        ("on-failure", Some(Ok(times))) => policy("on-failure", Some(times)),
        _ => Err(format!("invalid value `{text}`: expected `no`, `always`, `unless-stopped` or `on-failure:TIMES`")),
    }
}

pub(super) fn placement(placement: Option<Section<'_>>) -> Placement {
    let Some(mut placement) = placement else { return Placement::default() };
    let preference = |field: &Field<'_>| {
        let mut preference = field.section();
        let spread = SpreadOver { spread_descriptor: preference.text("spread") };
        preference.end();
        PlacementPreference { spread: Some(spread) }
    };
    let preferences = placement.take("preferences").map(|field| field.items()).unwrap_or_default();
    let found = Placement {
        constraints: placement.texts("constraints"),
        preferences: preferences.iter().map(preference).collect(),
        max_replicas: placement.take("max_replicas_per_node").and_then(|number| number.number()).unwrap_or_default(),
        platforms: Vec::new(),
    };
    placement.end();
    found
}

/// The service-level resource keys of single-host Compose, such as `mem_limit`.
pub(super) struct LegacyResources {
    pub(super) limits: Limit,
    pub(super) reserved_bytes: i64,
    pub(super) swappiness: Option<i64>,
    pub(super) memory_and_swap: Option<i64>,
}

/// Converts the resources, and returns them with the GPU request: `all`, a number, or `device=` with IDs.
pub(super) fn resources(
    resources: Option<Section<'_>>,
    service: &Field<'_>,
    legacy: LegacyResources,
) -> (ResourceRequirements, Option<String>) {
    let (mut limits, mut reservations, mut gpus) = (legacy.limits, Resources::default(), None);
    reservations.memory_bytes = legacy.reserved_bytes;
    if let Some(mut resources) = resources {
        if let Some(mut section) = resources.section("limits") {
            limits.nano_cpus = section.take("cpus").and_then(|cpus| cpus.parse(nano_cpus)).unwrap_or(limits.nano_cpus);
            limits.memory_bytes = section.take("memory").and_then(|m| m.bytes()).unwrap_or(limits.memory_bytes);
            limits.pids = section.take("pids").and_then(|limit| pids(&limit)).unwrap_or(limits.pids);
            section.end();
        }
        if let Some(mut section) = resources.section("reservations") {
            reservations.nano_cpus = section.take("cpus").and_then(|cpus| cpus.parse(nano_cpus)).unwrap_or_default();
            reservations.memory_bytes =
                section.take("memory").and_then(|memory| memory.bytes()).unwrap_or(reservations.memory_bytes);
            let generic = section.take("generic_resources").map(|field| field.items()).unwrap_or_default();
            reservations.generic_resources = generic.iter().map(generic_resource).collect();
            gpus = section.take("devices").and_then(|field| first_gpu(&field, false));
            section.end();
        }
        resources.end();
    }
    if legacy.memory_and_swap.is_some_and(|both| (0..limits.memory_bytes).contains(&both)) {
        service.error("`memswap_limit` is below the memory limit, which it includes: raise it, or use -1 for no limit");
    }
    let swap_bytes = legacy.memory_and_swap.map(|both| if both < 0 { both } else { both - limits.memory_bytes });
    let found = ResourceRequirements {
        limits: (limits != Limit::default()).then_some(limits),
        reservations: (reservations != Resources::default()).then_some(reservations),
        swap_bytes,
        memory_swappiness: legacy.swappiness,
    };
    (found, gpus)
}

/// Converts a PID limit. Unlimited is -1 in Compose and 0 in the API.
pub(super) fn pids(field: &Field<'_>) -> Option<i64> {
    field.number::<i64>().map(|pids| if pids == -1 { 0 } else { pids })
}

/// Parses a CPU count such as `0.5` into nano-CPUs.
pub(super) fn nano_cpus(text: &str) -> Result<i64, String> {
    let cpus: Option<f64> = text.trim().parse().ok().filter(|cpus: &f64| (0.0..1e9).contains(cpus));
    let cpus = cpus.ok_or_else(|| format!("invalid number of CPUs `{text}`; use a value such as `0.5`"))?;
    Ok((cpus * 1e9).round() as i64)
}

fn generic_resource(field: &Field<'_>) -> GenericResource {
    let mut resource = field.section();
    let discrete = resource.section("discrete_resource_spec").map(|mut spec| {
        let found = DiscreteGenericResource {
            kind: spec.text("kind"),
            value: spec.take("value").and_then(|value| value.number()).unwrap_or_default(),
        };
        spec.end();
        found
    });
    resource.end();
    GenericResource { discrete, ..GenericResource::default() }
}

/// Reads a list of device requests and converts the first, because a service supports only one. `is_implied` is true
/// for the service-level `gpus` key, whose requests need not list the `gpu` capability.
pub(super) fn first_gpu(list: &Field<'_>, is_implied: bool) -> Option<String> {
    let requests = list.items();
    let (first, others) = requests.split_first()?;
    others.iter().for_each(|other| {
        other.unsupported("a service supports one GPU request; list all `device_ids` in the first request")
    });
    gpu(first, is_implied)
}

/// Converts a device reservation, which must be for a GPU.
fn gpu(field: &Field<'_>, is_implied: bool) -> Option<String> {
    let mut device = field.section();
    let capabilities = device.texts("capabilities");
    let (ids, count) = (device.texts("device_ids"), device.text("count"));
    device
        .ignore(&[("driver", "Docker chooses the GPU driver"), ("options", "services do not support driver options")]);
    device.end();
    if !is_implied && !capabilities.iter().any(|capability| capability == "gpu") {
        field.error("only GPUs can be reserved: set `capabilities: [gpu]`, or use the service-level `devices` key");
        return None;
    }
    match (ids.is_empty(), count.is_empty() || count == "-1") {
        (false, _) => Some(format!("device={}", ids.join(","))),
        (true, false) => Some(count),
        (true, true) => Some("all".to_owned()),
    }
}
