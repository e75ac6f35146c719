//! The autoscaling settings of a service: parsing and validation of the label `swarmlite.autoscale`.

use crate::backup_settings::parse_duration;
use model::{AUTOSCALE_LABEL, Mode, Service, ServiceSpec, limits};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

/// A service is not scaled while its load is within this percentage of the target.
pub(crate) const TOLERANCE_PERCENT: u64 = 10;
const DOWN_AFTER_DEFAULT: Duration = Duration::from_secs(5 * 60);
const IDLE_DEFAULT: Duration = Duration::from_secs(15 * 60);
/// The allowed range of `down-after=` and `idle=`. A shorter delay would cover too few samples.
const DELAYS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(24 * 3600);
/// A target can exceed 100%, because a task can use more than it reserves.
const PERCENTAGES: RangeInclusive<u64> = 1..=10_000;
const REQUESTS: RangeInclusive<u64> = 1..=1_000_000;
const NANO_CPUS_PER_CORE: u64 = 1_000_000_000;

/// The autoscaling settings of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoscalePolicy {
    /// The lowest replica count. With 0, the service sleeps (scales to zero) when it is idle.
    pub min: u64,
    /// The highest replica count.
    pub max: u64,
    /// The target CPU usage per task, as a percentage of the CPU reservation. Without a reservation, the CPU limit
    /// counts as 100%. If neither is set, one core counts as 100%.
    pub cpu: Option<u64>,
    /// The target memory usage per task, as a percentage of the memory reservation. Without a reservation, the memory
    /// limit counts as 100%.
    pub memory: Option<u64>,
    /// The target number of in-flight requests per task.
    pub requests: Option<u64>,
    /// How long the load must stay low before a scale-down.
    pub down_after: Duration,
    /// How long the service must receive no request before it sleeps.
    pub idle: Duration,
}

/// The amount of a resource that counts as 100%.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Baseline {
    pub(crate) amount: u64,
    /// The source of the amount, for messages.
    pub(crate) name: &'static str,
}

/// Returns true if the service has autoscaling settings, even invalid ones.
pub fn is_requested(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(AUTOSCALE_LABEL)
}

/// Returns true if the service is configured to scale to zero. Proxies must hold requests for such a service until a
/// task has started.
pub fn can_sleep(spec: &ServiceSpec) -> bool {
    AutoscalePolicy::of(spec).is_some_and(|policy| policy.min == 0)
}

/// Sets the replica count to `count`, clamped to `min..=max`. Does nothing if the service is not autoscaled.
pub(crate) fn set_bounded_count(spec: &mut ServiceSpec, count: u64) {
    if let Some(policy) = AutoscalePolicy::of(spec) {
        spec.mode = Mode::Replicated { replicas: count.clamp(policy.min, policy.max) };
    }
}

/// Checks that a new or updated service can be autoscaled as its label specifies. The error is a message for the user.
pub(crate) fn validate(service: &Service) -> Result<(), String> {
    let spec = &service.spec;
    let Some(text) = spec.labels.get(AUTOSCALE_LABEL) else { return Ok(()) };
    let policy: AutoscalePolicy = text.parse()?;
    if spec.replicas().is_none() {
        return Err(format!("its mode is {}, and only replicated services can be autoscaled", spec.mode.as_str()));
    }
    if policy.memory.is_some() && Baseline::memory(spec).is_none() {
        return Err("memory= requires a memory reservation or limit; set --reserve-memory or --limit-memory".into());
    }
    let limits = task_limits(spec);
    check_reachable("cpu", policy.cpu.map(|percent| (percent, Baseline::cpu(spec))), limits.nano_cpus)?;
    check_reachable("memory", policy.memory.zip(Baseline::memory(spec)), limits.memory_bytes)?;
    if policy.requests.is_some() && !spec.has_routes() {
        return Err("requests= counts the requests to HTTP routes; add a route, or use cpu=".into());
    }
    let has_idle = text.split(',').any(|option| option.trim_start().starts_with("idle"));
    let stay_awake = if has_idle { "use min=1 without idle=" } else { "use min=1" };
    if policy.min == 0 && !spec.has_routes() {
        return Err(format!("with min=0, only a request to an HTTP route can wake it; add a route, or {stay_awake}"));
    }
    if policy.min == 0 && spec.endpoint.as_ref().is_some_and(|endpoint| !endpoint.ports.is_empty()) {
        return Err(format!(
            "with min=0, a connection to a published port cannot wake it; remove the port, or {stay_awake}"
        ));
    }
    // With one replica, a writable local volume pins the task to the node that has the data. With more replicas, tasks
    // are pinned only if each slot has its own volume. If the slots share a volume name, reject a `min..=max` range
    // that allows both one replica and several: after a scale-up, tasks on other nodes would get an empty volume.
    if policy.min <= 1
        && policy.max > 1
        && let Some(mount) = service.local_mounts(1).find(|mount| !mount.per_slot && !mount.read_only)
    {
        return Err(format!(
            "its volume {} exists on one node, and additional tasks on other nodes would get an empty volume; \
             use max=1, shared storage, or a volume for each task",
            mount.name
        ));
    }
    Ok(())
}

/// Rejects a target if the resource limit keeps a task's usage from exceeding the scale-up threshold (the target plus
/// the tolerance). Such a service would never scale up.
fn check_reachable(key: &str, target: Option<(u64, Baseline)>, limit: i64) -> Result<(), String> {
    let Some(((percent, baseline), limit)) = target.zip(positive(limit)) else { return Ok(()) };
    let threshold = u128::from(baseline.amount) * u128::from(percent * (100 + TOLERANCE_PERCENT)) / 10_000;
    if threshold < u128::from(limit) {
        return Ok(());
    }
    Err(format!(
        "it would never scale up, because the tasks reach their {key} limit before the scale-up threshold \
         ({TOLERANCE_PERCENT}% above the target {key}={percent}); lower the target"
    ))
}

fn positive(amount: i64) -> Option<u64> {
    u64::try_from(amount).ok().filter(|amount| *amount > 0)
}

// === impl AutoscalePolicy ===

impl AutoscalePolicy {
    /// Returns the settings of a service, or `None` if it is not autoscaled or its settings are invalid.
    pub fn of(spec: &ServiceSpec) -> Option<AutoscalePolicy> {
        spec.replicas().and(spec.labels.get(AUTOSCALE_LABEL))?.parse().ok()
    }
}

impl FromStr for AutoscalePolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<AutoscalePolicy, String> {
        let (mut min, mut max, mut cpu, mut memory, mut requests) = (1, None, None, None, None);
        let (mut down_after, mut idle, mut seen) = (DOWN_AFTER_DEFAULT, None, BTreeSet::new());
        for option in text.split(',').map(str::trim).filter(|option| !option.is_empty()) {
            let (key, value) = option.split_once('=').map_or((option, ""), |(key, value)| (key.trim(), value.trim()));
            let invalid = |expected: &str| {
                format!("invalid option {:?}; expected {expected}", option.chars().take(64).collect::<String>())
            };
            let number = |value: &str, range: RangeInclusive<u64>| {
                let number = value.parse::<u64>().ok().filter(|number| range.contains(number));
                number.ok_or_else(|| invalid(&format!("a whole number from {} to {}", range.start(), range.end())))
            };
            let percentage = || {
                let expected = format!("a whole percentage from {} to {}", PERCENTAGES.start(), PERCENTAGES.end());
                number(value.strip_suffix('%').unwrap_or(value), PERCENTAGES).map_err(|_| invalid(&expected))
            };
            let delay = || {
                let delay = parse_duration(value).filter(|delay| DELAYS.contains(delay));
                delay.ok_or_else(|| invalid("a duration from 10s to 24h"))
            };
            match key {
                "min" => min = number(value, 0..=limits::REPLICAS_MAX)?,
                "max" => max = Some(number(value, 1..=limits::REPLICAS_MAX)?),
                "cpu" => cpu = Some(percentage()?),
                "memory" => memory = Some(percentage()?),
                "requests" => requests = Some(number(value, REQUESTS)?),
                "down-after" => down_after = delay()?,
                "idle" => idle = Some(delay()?),
                _ => return Err(invalid("min=, max=, cpu=, memory=, requests=, down-after= or idle=")),
            }
            if !seen.insert(key) {
                return Err(format!("{key}= is specified twice; remove one"));
            }
        }
        let max = max.ok_or("max= is missing; give the whole policy, such as min=2,max=10,cpu=70")?;
        if min > max {
            return Err(format!("min={min} is greater than max={max}; lower min or raise max"));
        }
        if max > min.max(1) && cpu.or(memory).or(requests).is_none() {
            return Err("a target is missing; add cpu=, memory= or requests= to set the load at which to scale".into());
        }
        if idle.is_some() && min > 0 {
            return Err("idle= applies only with min=0; use down-after= to delay scaling down".into());
        }
        Ok(AutoscalePolicy { min, max, cpu, memory, requests, down_after, idle: idle.unwrap_or(IDLE_DEFAULT) })
    }
}

// === impl Baseline ===

impl Baseline {
    pub(crate) fn cpu(spec: &ServiceSpec) -> Baseline {
        Baseline::configured(spec.task.reservations().nano_cpus, task_limits(spec).nano_cpus)
            .unwrap_or(Baseline { amount: NANO_CPUS_PER_CORE, name: "one core" })
    }

    pub(crate) fn memory(spec: &ServiceSpec) -> Option<Baseline> {
        Baseline::configured(spec.task.reservations().memory_bytes, task_limits(spec).memory_bytes)
    }

    fn configured(reservation: i64, limit: i64) -> Option<Baseline> {
        let sources = [(reservation, "the reservation"), (limit, "the limit")];
        sources.into_iter().find_map(|(amount, name)| Some(Baseline { amount: positive(amount)?, name }))
    }
}

fn task_limits(spec: &ServiceSpec) -> model::Limits {
    spec.task.resources.as_ref().and_then(|resources| resources.limits).unwrap_or_default()
}
