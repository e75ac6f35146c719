//! Converts a [`NewContainer`] to Docker's create request, as Docker Swarm's executor does (moby
//! daemon/cluster/executor/container).

mod access;
mod mounts;

use super::networks::endpoint_settings;
use crate::{EngineError, NewContainer};
use bollard::ClientVersion;
use bollard::models::{
    ContainerCreateBody, HealthConfig, HostConfig, HostConfigLogConfig, NetworkingConfig, PortBinding, PortMap,
    ResourcesUlimits, RestartPolicy, RestartPolicyNameEnum,
};
use model::{Healthcheck, ImageReference, Mount, MountKind, PortConfig};
use std::collections::BTreeMap;
use std::time::Duration;

/// The first API version in which a health check has a start interval, and the engine's default for it.
pub(super) const START_INTERVAL_VERSION: ClientVersion = ClientVersion { major_version: 1, minor_version: 44 };
const START_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const START_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Builds the body of the create request. Rejects options that this API version would silently ignore.
pub(super) fn create_body(
    container: &NewContainer,
    version: ClientVersion,
) -> Result<ContainerCreateBody, EngineError> {
    let spec = &container.spec;
    reject_unsupported_options(container, version)?;
    let mut labels = spec.labels.clone();
    labels.extend(container.labels.clone());
    let (exposed, bindings) = ports(&container.ports);
    let mut host = host_config(container, version)?;
    host.port_bindings = bindings;
    access::apply_host_access(&mut host, &spec.host_access);
    Ok(ContainerCreateBody {
        hostname: non_empty(&spec.hostname),
        user: non_empty(&spec.user),
        attach_stdin: Some(false),
        attach_stdout: Some(false),
        attach_stderr: Some(false),
        exposed_ports: exposed,
        tty: Some(spec.tty),
        open_stdin: Some(spec.open_stdin),
        stdin_once: container.stdin_once.then_some(true),
        env: non_empty_list(&spec.env),
        entrypoint: non_empty_list(&spec.command),
        cmd: non_empty_list(&spec.args),
        healthcheck: spec.healthcheck.as_ref().map(|check| health_config(check, version)),
        image: Some(ImageReference::new(&spec.image).with_default_tag()),
        working_dir: non_empty(&spec.dir),
        labels: Some(labels.into_iter().collect()),
        stop_signal: non_empty(&spec.stop_signal),
        stop_timeout: spec.stop_grace_period.map(ceil_seconds),
        host_config: Some(host),
        networking_config: networking_config(container),
        ..ContainerCreateBody::default()
    })
}

fn host_config(container: &NewContainer, version: ClientVersion) -> Result<HostConfig, EngineError> {
    let spec = &container.spec;
    let (binds, mounts) = mounts::mounts(container, version)?;
    let dns = spec.dns.clone().unwrap_or_default();
    // Options without a driver name apply to the engine's default driver.
    let log = container.log_driver.as_ref().filter(|l| !l.name.is_empty() || !l.options.is_empty());
    let ulimits: Vec<ResourcesUlimits> = spec
        .ulimits
        .iter()
        .map(|u| ResourcesUlimits { name: Some(u.name.clone()), soft: Some(u.soft), hard: Some(u.hard) })
        .collect();
    Ok(HostConfig {
        nano_cpus: positive(container.limits.nano_cpus),
        memory: positive(container.limits.memory_bytes),
        memory_reservation: positive(container.memory_reservation_bytes),
        memory_swap: memory_swap(container),
        memory_swappiness: container.memory_swappiness,
        oom_score_adj: (spec.oom_score_adj != 0).then_some(spec.oom_score_adj),
        pids_limit: positive(container.limits.pids),
        ulimits: non_empty_list(&ulimits),
        init: spec.init,
        readonly_rootfs: Some(spec.read_only),
        group_add: non_empty_list(&spec.groups),
        extra_hosts: non_empty_list(&extra_hosts(&spec.hosts)),
        network_mode: container.networks.first().map(|endpoint| endpoint.network.clone()),
        dns: non_empty_list(&dns.nameservers),
        dns_search: non_empty_list(&dns.search),
        dns_options: non_empty_list(&dns.options),
        sysctls: non_empty_map(&spec.sysctls).map(|m| m.into_iter().collect()),
        cap_add: non_empty_list(&spec.cap_add),
        cap_drop: non_empty_list(&spec.cap_drop),
        security_opt: spec.privileges.as_ref().and_then(|p| non_empty_list(&access::security_options(p))),
        binds: non_empty_list(&binds),
        mounts: non_empty_list(&mounts),
        log_config: log.map(|l| HostConfigLogConfig {
            typ: non_empty(&l.name),
            config: non_empty_map(&l.options).map(|m| m.into_iter().collect()),
        }),
        // Restarts are decided by the orchestrator, never by the engine.
        restart_policy: Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }),
        ..HostConfig::default()
    })
}

/// Returns the endpoint settings for the first network only, because older engines accept just one at creation.
fn networking_config(container: &NewContainer) -> Option<NetworkingConfig> {
    let endpoint = container.networks.first().filter(|endpoint| !endpoint.addresses.is_empty())?;
    Some(NetworkingConfig { endpoints_config: Some([(endpoint.network.clone(), endpoint_settings(endpoint))].into()) })
}

/// Returns Docker's `MemorySwap`, the sum of memory and swap. Like Docker Swarm, omits it if there is no memory limit.
fn memory_swap(container: &NewContainer) -> Option<i64> {
    let memory = positive(container.limits.memory_bytes)?;
    match container.swap_bytes? {
        -1 => Some(-1),
        swap => (swap >= 0).then(|| memory.saturating_add(swap)),
    }
}

fn reject_unsupported_options(container: &NewContainer, version: ClientVersion) -> Result<(), EngineError> {
    let spec = &container.spec;
    let any = |is: fn(&Mount) -> bool| spec.mounts.iter().any(is);
    let start_interval = spec.healthcheck.as_ref().is_some_and(|h| h.start_interval.is_some());
    // The minimum API version of each option (moby daemon/server/router/container/container_routes.go).
    for (is_used, option, minor) in [
        (start_interval, "a health check's start interval", START_INTERVAL_VERSION.minor_version),
        (any(|m| m.bind_read_only_non_recursive), "a non-recursive read-only bind mount", 44),
        (any(|m| m.bind_read_only_force_recursive), "a recursive read-only bind mount", 44),
        (any(|m| !m.volume_subpath.is_empty()), "a volume subpath", 45),
        (any(|m| !m.tmpfs_options.is_empty()), "a tmpfs with options", 46),
        (any(|m| m.kind == MountKind::Image), "an image mount", 48),
    ] {
        let needed = ClientVersion { major_version: 1, minor_version: minor };
        if is_used && version < needed {
            return Err(EngineError::Rejected(format!(
                "{option} requires Docker Engine API version {needed}, but this engine has {version}"
            )));
        }
    }
    Ok(())
}

/// Converts `IP name [name…]` lines to Docker's `name:IP` format.
fn extra_hosts(lines: &[String]) -> Vec<String> {
    let split = |line: &String| {
        let mut fields = line.split_whitespace().map(str::to_owned);
        let ip = fields.next().unwrap_or_default();
        fields.map(move |name| format!("{name}:{ip}")).collect::<Vec<_>>()
    };
    lines.iter().flat_map(split).collect()
}

/// Returns the start interval of a service's own health check that has a start period. With the engine's default, each
/// step of an update would take 5 s, however short the check's interval is.
fn default_start_interval(check: &Healthcheck, version: ClientVersion) -> Option<Duration> {
    let applies = version >= START_INTERVAL_VERSION && !check.test.is_empty() && check.start_period.is_some();
    let interval = check.interval.filter(|interval| applies && !interval.is_zero())?;
    Some((interval / 4).max(START_INTERVAL_MIN)).filter(|quarter| *quarter < START_INTERVAL_DEFAULT)
}

/// Makes the engine run a health check every `pause` until it passes. That needs a start period, which replaces the wait
/// for the first check, and so delays no failure. The engine takes each unset field from the image (moby daemon/commit.go).
pub(super) fn check_early(own: &mut HealthConfig, of_image: &HealthConfig, pause: Duration) {
    const INTERVAL_DEFAULT: Duration = Duration::from_secs(30);
    let ns = |duration: Duration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
    let set = |own: Option<i64>, of_image: Option<i64>| [own, of_image].into_iter().flatten().find(|value| *value != 0);
    let interval = set(own.interval, of_image.interval).unwrap_or(ns(INTERVAL_DEFAULT));
    if set(own.start_interval, of_image.start_interval).is_none() && ns(pause) < interval {
        own.start_interval = Some(ns(pause));
        own.start_period = set(own.start_period, of_image.start_period).or(Some(interval));
    }
}

fn health_config(check: &Healthcheck, version: ClientVersion) -> HealthConfig {
    let ns = |d: Option<Duration>| d.map(|d| i64::try_from(d.as_nanos()).unwrap_or(i64::MAX));
    HealthConfig {
        test: non_empty_list(&check.test),
        interval: ns(check.interval),
        timeout: ns(check.timeout),
        retries: check.retries,
        start_period: ns(check.start_period),
        start_interval: ns(check.start_interval.or_else(|| default_start_interval(check, version))),
    }
}

fn ports(ports: &[PortConfig]) -> (Option<Vec<String>>, Option<PortMap>) {
    let mut bindings: BTreeMap<String, Option<Vec<PortBinding>>> = BTreeMap::new();
    for port in ports {
        // An empty host port lets the engine choose.
        let host_port = if port.published_port == 0 { String::new() } else { port.published_port.to_string() };
        let host_ips =
            port.host_ips.iter().map(|ip| Some(ip.to_string())).chain(port.host_ips.is_empty().then_some(None));
        bindings
            .entry(format!("{}/{}", port.target_port, port.protocol.as_str()))
            .or_default()
            .get_or_insert_with(Vec::new)
            .extend(host_ips.map(|host_ip| PortBinding { host_ip, host_port: Some(host_port.clone()) }));
    }
    if bindings.is_empty() {
        return (None, None);
    }
    (Some(bindings.keys().cloned().collect()), Some(bindings.into_iter().collect()))
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn non_empty_list<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

fn non_empty_map(map: &BTreeMap<String, String>) -> Option<BTreeMap<String, String>> {
    (!map.is_empty()).then(|| map.clone())
}

fn positive(number: i64) -> Option<i64> {
    (number > 0).then_some(number)
}

fn ceil_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
