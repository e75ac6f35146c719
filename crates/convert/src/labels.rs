//! Parsing of the `swarmlite.*` service labels, which carry settings that Docker has no fields for. Labels work with
//! unmodified clients and stack files. Unknown labels with this prefix are rejected, so that a typo cannot silently
//! drop a setting.

use control::backup_settings::ServiceBackup;
use docker_api::{Failure, GoDuration, ram_in_bytes};
use labels::{
    CRON_CONCURRENCY, CRON_HISTORY, CRON_MISSED_RUN_WINDOW, CRON_SCHEDULE, CRON_TIMEZONE, DEPENDS_ON, DEVICES,
    DOCKER_SOCKET, GPUS, MESH_PREFER_LOCAL, Object, PREFIX, PRIVILEGED, RESTART_BACKOFF, RESTART_BACKOFF_MAX, ROUTE,
    ROUTE_BODY_MAX, ROUTE_TIMEOUT, SHM_SIZE, SHUTDOWN_DELAY,
};
use model::{
    Backoff, ClusterPolicy, Concurrency, CronSpec, DependencyCondition, Device, DockerSocket, Gpus, HostAccess, Mode,
    NativeRoute, OnNodeLoss, RouteLimits, ServiceName, UpdateBy, limits,
};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// The valid values of the `docker-socket` label on a service or the swarm. The label selects the API that a container
/// reaches through a mounted Docker socket.
pub(super) const DOCKER_SOCKET_VALUES: [(&str, DockerSocket); 2] =
    [("swarm", DockerSocket::Swarm), ("engine", DockerSocket::Engine)];

/// The labels that require a schedule.
const SCHEDULE_OPTION_LABELS: [&str; 4] = [CRON_TIMEZONE, CRON_MISSED_RUN_WINDOW, CRON_CONCURRENCY, CRON_HISTORY];

/// The default for how late a scheduled run may still start.
const MISSED_RUN_WINDOW_DEFAULT: Duration = Duration::from_secs(60);
/// The default number of finished runs to keep.
const HISTORY_DEFAULT: u32 = 3;

/// The settings parsed from a service's labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Extensions {
    pub(super) cron: Option<CronSpec>,
    pub(super) backoff: Backoff,
    pub(super) shutdown_delay: Option<Duration>,
    pub(super) depends_on: BTreeMap<ServiceName, DependencyCondition>,
    pub(super) prefer_local: bool,
    pub(super) host_access: HostAccess,
    pub(super) routes: Vec<NativeRoute>,
    pub(super) has_traefik_routes: bool,
    pub(super) route_limits: RouteLimits,
}

/// The labels of one object, and the object's kind for error messages.
pub(super) struct Labels<'a> {
    kind: &'static str,
    all: &'a BTreeMap<String, String>,
}

/// Parses the labels of a service. Traefik labels apply only if the swarm's built-in proxy is enabled.
pub(super) fn extensions(
    labels: &BTreeMap<String, String>,
    mode: &Mode,
    policy: Option<&ClusterPolicy>,
) -> Result<Extensions, Failure> {
    let uses_traefik_labels =
        policy.is_some_and(|policy| policy.route_nodes.is_some() && !policy.routes.ignores_traefik);
    let defines_routes = || policy.is_some_and(|policy| routes::has_routers(&policy.routes.traefik, labels));
    let has_traefik_routes = uses_traefik_labels && !mode.is_job() && defines_routes();
    let labels = Labels::new("service", labels);
    labels.check_known(Object::Service)?;
    let on_node_loss = labels.one_of(OnNodeLoss::LABEL, &OnNodeLoss::VALUES)?;
    if on_node_loss == Some(OnNodeLoss::Failover) && !labels.all.contains_key(model::STACK_LABEL) {
        return Err(Failure::invalid(format!(
            "{}=failover applies to a whole stack: deploy the service from a Compose file",
            OnNodeLoss::LABEL
        )));
    }
    labels.one_of(labels::VOLUME_SHARED, &[("true", true), ("false", false)])?;
    ServiceBackup::from_labels(labels.all).map_err(Failure::invalid)?;
    let is_path =
        |text: &str| text.starts_with('/') && text.len() <= 1024 && text.bytes().all(|b| b.is_ascii_graphic());
    labels.parsed(labels::ROUTE_PROBE, "a path such as /health", |text| is_path(text).then_some(()))?;
    Ok(Extensions {
        cron: cron(&labels, mode)?,
        backoff: backoff(&labels)?,
        shutdown_delay: shutdown_delay(&labels)?,
        depends_on: depends_on(&labels)?,
        prefer_local: labels.one_of(MESH_PREFER_LOCAL, &[("true", true), ("false", false)])?.unwrap_or(false),
        host_access: host_access(&labels)?,
        routes: own_routes(&labels, mode)?,
        has_traefik_routes,
        route_limits: RouteLimits {
            body_bytes: labels.parsed(ROUTE_BODY_MAX, "a size such as 512k or 10m", size)?,
            // The timeout is stored in whole milliseconds, so anything below 1 ms would become zero.
            timeout: labels.duration(ROUTE_TIMEOUT)?.map(|limit| limit.max(Duration::from_millis(1))),
        },
    })
}

/// Validates the [`UpdateBy`] label of a secret, config or service. The label selects how new secret or config data is
/// rolled out to tasks.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_update_label(labels: &BTreeMap<String, String>) -> Result<(), Failure> {
    UpdateBy::from_labels(labels).map(drop).map_err(Failure::invalid)
}

fn cron(labels: &Labels<'_>, mode: &Mode) -> Result<Option<CronSpec>, Failure> {
    let Some(schedule) = labels.get(CRON_SCHEDULE) else {
        return match SCHEDULE_OPTION_LABELS.into_iter().find(|l| labels.get(l).is_some()) {
            Some(orphan) => Err(Failure::invalid(format_args!(
                "the service label {orphan} requires a schedule: also set {CRON_SCHEDULE}, or remove the label"
            ))),
            None => Ok(None),
        };
    };
    if !mode.is_job() {
        return Err(Failure::invalid(format_args!(
            "only jobs can have a schedule, but the service mode is {}: use the mode replicated-job or global-job, or remove the service label {CRON_SCHEDULE}",
            mode.as_str()
        )));
    }
    let concurrency = labels.one_of(
        CRON_CONCURRENCY,
        &[("forbid", Concurrency::Forbid), ("allow", Concurrency::Allow), ("replace", Concurrency::Replace)],
    )?;
    let history = labels.parsed(CRON_HISTORY, "the number of finished runs to keep, at most 100", |text| {
        text.parse().ok().filter(|n| *n <= limits::CRON_HISTORY_MAX)
    })?;
    let invalid =
        |label: &str, reason: &dyn Display| Failure::invalid(format_args!("invalid service label {label}: {reason}"));
    Ok(Some(CronSpec {
        schedule: schedule.parse().map_err(|e| invalid(CRON_SCHEDULE, &e))?,
        timezone: labels.get(CRON_TIMEZONE).unwrap_or("UTC").parse().map_err(|e| invalid(CRON_TIMEZONE, &e))?,
        missed_run_window: labels.duration(CRON_MISSED_RUN_WINDOW)?.unwrap_or(MISSED_RUN_WINDOW_DEFAULT),
        concurrency: concurrency.unwrap_or_default(),
        history: history.unwrap_or(HISTORY_DEFAULT),
    }))
}

fn backoff(labels: &Labels<'_>) -> Result<Backoff, Failure> {
    let default = Backoff::default();
    Ok(Backoff {
        on: labels.one_of(RESTART_BACKOFF, &[("on", true), ("off", false)])?.unwrap_or(default.on),
        max: labels.duration(RESTART_BACKOFF_MAX)?.unwrap_or(default.max),
    })
}

fn shutdown_delay(labels: &Labels<'_>) -> Result<Option<Duration>, Failure> {
    labels.parsed(SHUTDOWN_DELAY, "a duration of at most 10m, such as 500ms or 5s", |text| {
        let delay = text.parse::<GoDuration>().ok().and_then(GoDuration::to_std);
        delay.filter(|delay| *delay <= limits::SHUTDOWN_DELAY_MAX)
    })
}

fn depends_on(labels: &Labels<'_>) -> Result<BTreeMap<ServiceName, DependencyCondition>, Failure> {
    let expected = "up to 64 comma-separated entries, each SERVICE (running and healthy) or SERVICE:complete";
    let after = labels.parsed(DEPENDS_ON, expected, |text| {
        let after: Option<BTreeMap<ServiceName, DependencyCondition>> = list(text).map(dependency).collect();
        after.filter(|after| after.len() <= limits::DEPENDS_ON_MAX)
    })?;
    Ok(after.unwrap_or_default())
}

/// Parses `db`, `db:running` or `migration:complete`.
fn dependency(text: &str) -> Option<(ServiceName, DependencyCondition)> {
    let (name, until) = text.split_once(':').unwrap_or((text, "running"));
    let until = match until {
        "running" => DependencyCondition::Running,
        "complete" => DependencyCondition::Complete,
        _ => return None,
    };
    Some((name.parse().ok()?, until))
}

/// Parses the `swarmlite.route` label, a list such as `app.example.org,app.example.org/api=8080`.
fn own_routes(labels: &Labels<'_>, mode: &Mode) -> Result<Vec<NativeRoute>, Failure> {
    let Some(text) = labels.get(ROUTE) else { return Ok(Vec::new()) };
    if mode.is_job() {
        return Err(Failure::invalid(format_args!(
            "a job cannot have an HTTP route: remove the route (--route or the label {ROUTE}), or use the mode \
             replicated or global"
        )));
    }
    let invalid = |reason: &dyn Display| Failure::invalid(format_args!("invalid service label {ROUTE}: {reason}"));
    let routes: Result<Vec<NativeRoute>, Failure> =
        list(text).map(|route| route.parse().map_err(|e| invalid(&e))).collect();
    let mut routes = routes?;
    if routes.len() > limits::ROUTES_MAX {
        return Err(invalid(&format_args!(
            "too many routes ({}): a service can have at most {}",
            routes.len(),
            limits::ROUTES_MAX
        )));
    }
    routes.sort();
    routes.dedup();
    Ok(routes)
}

fn host_access(labels: &Labels<'_>) -> Result<HostAccess, Failure> {
    let shm_size_bytes = labels.parsed(SHM_SIZE, "a size such as 64m or 1g", size)?;
    let gpus = labels.parsed(GPUS, "all, a number, or a list of device IDs such as device=0,2", gpus)?;
    Ok(HostAccess {
        privileged: labels.one_of(PRIVILEGED, &[("true", true), ("false", false)])?.unwrap_or(false),
        devices: devices(labels)?,
        shm_size_bytes,
        gpus,
        docker_socket: labels.one_of(DOCKER_SOCKET, &DOCKER_SOCKET_VALUES)?,
    })
}

fn devices(labels: &Labels<'_>) -> Result<Vec<Device>, Failure> {
    let expected = "a list of at most 64 devices, such as /dev/fuse,/dev/sda:/dev/xvda:r";
    let devices = labels.parsed(DEVICES, expected, |text| {
        let devices: Option<Vec<Device>> = list(text).map(device).collect();
        devices.filter(|d| d.len() <= limits::DEVICES_MAX)
    })?;
    Ok(devices.unwrap_or_default())
}

/// Parses `/dev/x`, `/dev/x:/dev/y`, `/dev/x:rw` or `/dev/x:/dev/y:rw`, like `docker run --device`.
fn device(text: &str) -> Option<Device> {
    let mut parts = text.split(':');
    let on_host = parts.next()?;
    let (second, third) = (parts.next(), parts.next());
    let (in_container, permissions) = match (second, third) {
        (None, None) => (on_host, "rwm"),
        (Some(permissions), None) if is_permissions(permissions) => (on_host, permissions),
        (Some(in_container), permissions) => (in_container, permissions.unwrap_or("rwm")),
        (None, Some(_)) => return None,
    };
    let ok = parts.next().is_none()
        && is_normalized_path(on_host)
        && is_normalized_path(in_container)
        && is_permissions(permissions);
    ok.then(|| Device {
        on_host: on_host.to_owned(),
        in_container: in_container.to_owned(),
        permissions: permissions.to_owned(),
    })
}

fn is_permissions(text: &str) -> bool {
    let once = |c: char| text.matches(c).count() <= 1;
    !text.is_empty() && text.chars().all(|c| "rwm".contains(c) && once(c))
}

/// Returns whether a path is absolute and normalized. Device paths must have this form, because the swarm's policy
/// compares them with the allowed paths as plain strings.
pub(super) fn is_normalized_path(path: &str) -> bool {
    path.len() <= limits::TARGET_PATH_BYTES_MAX
        && !path.contains('\0')
        && path.strip_prefix('/').is_some_and(|p| p.split('/').all(|c| !matches!(c, "" | "." | "..")))
}

fn gpus(text: &str) -> Option<Gpus> {
    if text == "all" {
        return Some(Gpus::All);
    }
    if let Some(ids) = text.strip_prefix("device=") {
        let ids: Vec<String> = list(ids).map(str::to_owned).collect();
        return (!ids.is_empty() && ids.len() <= limits::DEVICES_MAX).then_some(Gpus::Ids(ids));
    }
    text.parse().ok().filter(|n| *n > 0).map(Gpus::Count)
}

/// Parses a positive size.
pub(super) fn size(text: &str) -> Option<u64> {
    ram_in_bytes(text).ok().filter(|n| *n > 0)
}

/// Splits a comma-separated list.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|p| !p.is_empty())
}

// === impl Labels ===

impl<'a> Labels<'a> {
    pub(super) fn new(kind: &'static str, all: &'a BTreeMap<String, String>) -> Labels<'a> {
        Labels { kind, all }
    }

    /// Rejects the labels that start with [`PREFIX`] and are not declared for `object`.
    pub(super) fn check_known(&self, object: Object) -> Result<(), Failure> {
        let Some(unknown) = self.all.keys().find(|name| labels::is_unknown(object, name)) else { return Ok(()) };
        let unknown: String = unknown.chars().take(64).collect();
        let mut known: Vec<&str> = labels::of(object).map(|label| label.name).collect();
        known.sort();
        Err(Failure::invalid(format_args!(
            "unknown {} label {unknown}: the supported labels that start with {PREFIX} are {}",
            self.kind,
            known.join(", ")
        )))
    }

    pub(super) fn get(&self, label: &str) -> Option<&'a str> {
        self.all.get(label).map(String::as_str)
    }

    /// Parses a label if it is present. `expected` describes the valid values in the error message.
    pub(super) fn parsed<T>(
        &self,
        label: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(text) = self.get(label) else { return Ok(None) };
        match parse(text.trim()) {
            Some(value) => Ok(Some(value)),
            None => {
                let shown: String = text.chars().take(64).collect();
                Err(Failure::invalid(format_args!(
                    "invalid value {shown:?} for the {} label {label}: expected {expected}",
                    self.kind
                )))
            }
        }
    }

    /// Parses a label that must have one of the given values.
    pub(super) fn one_of<T: Clone>(&self, label: &str, choices: &[(&str, T)]) -> Result<Option<T>, Failure> {
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        self.parsed(label, &labels::alternatives(&words), |text| {
            choices.iter().find(|(word, _)| *word == text).map(|(_, value)| value.clone())
        })
    }

    /// Parses a positive duration in Go's format.
    pub(super) fn duration(&self, label: &str) -> Result<Option<Duration>, Failure> {
        self.parsed(label, "a duration above zero, such as 90s or 1h30m", |text| {
            text.parse::<GoDuration>().ok().and_then(GoDuration::to_std).filter(|d| *d > Duration::ZERO)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: Mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };

    fn read(mode: &Mode, labels: &[(&str, &str)]) -> Result<Extensions, String> {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        extensions(&labels, mode, None).map_err(|f| f.message)
    }

    fn device_of(on_host: &str, in_container: &str, permissions: &str) -> Device {
        Device { on_host: on_host.into(), in_container: in_container.into(), permissions: permissions.into() }
    }

    #[test]
    fn unrelated_labels_yield_defaults() {
        let nothing = read(&Mode::Global, &[("team", "core"), ("swarmlit", "x"), ("swarmlitf.x", "y")]);
        assert_eq!(nothing, Ok(Extensions::default()));
    }

    #[test]
    fn declared_labels_and_choices_are_those_of_the_parser() {
        for label in labels::of(Object::Service) {
            let given = [(CRON_SCHEDULE, "@daily"), (labels::BACKUP_SCHEDULE, "@daily"), (label.name, "?")];
            let error = read(&JOB, &given).err().unwrap_or_default();
            assert!(!error.contains("unknown service label"), "{error}");
            if let labels::ValueType::Choice(words) = label.value {
                assert!(error.ends_with(&format!("expected {}", labels::alternatives(words))), "{label:?}: {error}");
            }
        }
    }

    #[test]
    fn devices_parse_like_docker_run() {
        for (text, devices) in [
            ("/dev/fuse", Some(vec![device_of("/dev/fuse", "/dev/fuse", "rwm")])),
            ("/dev/sda:/dev/xvda", Some(vec![device_of("/dev/sda", "/dev/xvda", "rwm")])),
            ("/dev/sda:r", Some(vec![device_of("/dev/sda", "/dev/sda", "r")])),
            (
                "/dev/sda:/dev/xvda:rw, /dev/kvm",
                Some(vec![device_of("/dev/sda", "/dev/xvda", "rw"), device_of("/dev/kvm", "/dev/kvm", "rwm")]),
            ),
            ("", Some(vec![])),
            ("fuse", None),
            ("/dev/../etc/x", None),
            ("/dev//x", None),
            ("/", None),
            ("/dev/x:/dev/y:rwx", None),
            ("/dev/x:/dev/y:rr", None),
            ("/dev/x:/dev/y:", None),
            ("/dev/x:/dev/y:r:w", None),
            ("/dev/x:y", None),
        ] {
            let read = read(&Mode::Global, &[(DEVICES, text)]).map(|e| e.host_access.devices);
            assert_eq!(read.ok(), devices, "{text}");
        }
    }

    #[test]
    fn parses_host_access_labels() {
        let read = |label, text| read(&Mode::Global, &[(label, text)]).map(|e| e.host_access);
        let none = HostAccess::default();
        for (label, text, expected) in [
            (PRIVILEGED, "true", Some(HostAccess { privileged: true, ..none.clone() })),
            (PRIVILEGED, "false", Some(none.clone())),
            (PRIVILEGED, "yes", None),
            (SHM_SIZE, "64m", Some(HostAccess { shm_size_bytes: Some(64 << 20), ..none.clone() })),
            (SHM_SIZE, "0", None),
            (SHM_SIZE, "much", None),
            (GPUS, "all", Some(HostAccess { gpus: Some(Gpus::All), ..none.clone() })),
            (GPUS, "2", Some(HostAccess { gpus: Some(Gpus::Count(2)), ..none.clone() })),
            (
                GPUS,
                "device=0,GPU-1",
                Some(HostAccess { gpus: Some(Gpus::Ids(vec!["0".into(), "GPU-1".into()])), ..none.clone() }),
            ),
            (GPUS, "0", None),
            (GPUS, "device=", None),
            (GPUS, "some", None),
            (DOCKER_SOCKET, "engine", Some(HostAccess { docker_socket: Some(DockerSocket::Engine), ..none.clone() })),
            (DOCKER_SOCKET, "docker", None),
        ] {
            assert_eq!(read(label, text).ok(), expected, "{label}={text}");
        }
    }

    #[test]
    fn shutdown_delay_is_bounded() {
        for (text, expected) in
            [("0s", Some(0)), ("500ms", Some(500)), ("10m", Some(600_000)), ("11m", None), ("-1s", None)]
        {
            let read = read(&Mode::Global, &[(SHUTDOWN_DELAY, text)]).map(|e| e.shutdown_delay);
            assert_eq!(read.ok(), expected.map(|ms| Some(Duration::from_millis(ms))), "{text}");
        }
    }

    #[test]
    fn parses_route_limit_labels() {
        let read = |label: &str, text: &str| read(&Mode::Global, &[(label, text)]).ok().map(|e| e.route_limits);
        let (second, mib) = (Some(Duration::from_secs(1)), Some(1 << 20));
        assert_eq!(read(ROUTE_TIMEOUT, "1s"), Some(RouteLimits { timeout: second, body_bytes: None }));
        assert_eq!(read(ROUTE_BODY_MAX, "1m"), Some(RouteLimits { timeout: None, body_bytes: mib }));
        assert_eq!((read(ROUTE_TIMEOUT, "0s"), read(ROUTE_BODY_MAX, "much")), (None, None));
    }

    #[test]
    fn parses_prefer_local_label() {
        let read = |labels: &[(&str, &str)]| read(&Mode::Global, labels).map(|e| e.prefer_local);
        assert_eq!((read(&[]), read(&[(MESH_PREFER_LOCAL, "true")])), (Ok(false), Ok(true)));
        assert!(read(&[(MESH_PREFER_LOCAL, "1")]).is_err());
    }

    // Promise: api-labels
    #[test]
    fn errors_name_label_and_expected_value() {
        let invalid = |text: &str| Err(format!("rpc error: code = InvalidArgument desc = {text}"));
        assert_eq!(
            read(&JOB, &[(PRIVILEGED, "maybe")]),
            invalid("invalid value \"maybe\" for the service label swarmlite.privileged: expected true or false")
        );
        assert_eq!(
            read(&JOB, &[(RESTART_BACKOFF_MAX, "5")]),
            invalid(
                "invalid value \"5\" for the service label swarmlite.restart.backoff-max: expected a duration above \
                 zero, such as 90s or 1h30m"
            )
        );
        let unknown = read(&JOB, &[("swarmlite.cron.shedule", "@daily")]).expect_err("the label is misspelled");
        assert!(unknown.contains("unknown service label swarmlite.cron.shedule"), "{unknown}");
        assert!(unknown.contains(CRON_SCHEDULE) && unknown.contains(UpdateBy::LABEL), "{unknown}");
    }

    #[test]
    fn backoff_is_on_by_default() {
        let read = |labels: &[(&str, &str)]| read(&Mode::Global, labels).map(|e| e.backoff);
        assert_eq!(read(&[]), Ok(Backoff { on: true, max: Duration::from_secs(300) }));
        let off = read(&[(RESTART_BACKOFF, "off"), (RESTART_BACKOFF_MAX, "1m")]);
        assert_eq!(off, Ok(Backoff { on: false, max: Duration::from_secs(60) }));
        assert!(read(&[(RESTART_BACKOFF, "no")]).is_err());
    }

    // Promise: limit-kinds
    #[test]
    fn schedule_requires_job_mode() {
        let read = |mode: &Mode, labels: &[(&str, &str)]| read(mode, labels).map(|e| e.cron);
        let cron = read(&JOB, &[(CRON_SCHEDULE, "@hourly")]).expect("valid labels").expect("a schedule");
        assert_eq!(
            (cron.missed_run_window, cron.concurrency, cron.history),
            (Duration::from_secs(60), Concurrency::Forbid, 3)
        );
        let all = [
            (CRON_SCHEDULE, "30 3 * * 1"),
            (CRON_TIMEZONE, "Europe/Berlin"),
            (CRON_MISSED_RUN_WINDOW, "10m"),
            (CRON_CONCURRENCY, "replace"),
            (CRON_HISTORY, "7"),
        ];
        let cron = read(&Mode::GlobalJob, &all).expect("valid labels").expect("a schedule");
        assert_eq!(
            (cron.missed_run_window, cron.concurrency, cron.history),
            (Duration::from_secs(600), Concurrency::Replace, 7)
        );
        for (mode, labels, part) in [
            (
                &Mode::Global,
                &[(CRON_SCHEDULE, "@hourly")][..],
                "only jobs can have a schedule, but the service mode is global",
            ),
            (&JOB, &[(CRON_TIMEZONE, "UTC")], "swarmlite.cron.timezone requires a schedule"),
            (&JOB, &[(CRON_SCHEDULE, "every day")], "invalid service label swarmlite.cron.schedule: "),
            (
                &JOB,
                &[(CRON_SCHEDULE, "@hourly"), (CRON_TIMEZONE, "Mars")],
                "invalid service label swarmlite.cron.timezone: unknown time zone",
            ),
            (&JOB, &[(CRON_SCHEDULE, "@hourly"), (CRON_CONCURRENCY, "queue")], "expected forbid, allow or replace"),
            (&JOB, &[(CRON_SCHEDULE, "@hourly"), (CRON_HISTORY, "101")], "at most 100"),
            (&JOB, &[(CRON_SCHEDULE, "@hourly"), (CRON_MISSED_RUN_WINDOW, "-1m")], "expected a duration"),
        ] {
            let error = read(mode, labels).expect_err(part);
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn traefik_labels_apply_only_with_proxy_enabled() {
        let router_label = "traefik.http.routers.web.rule=Host(`a.org`)";
        let nodes = |ignores_traefik| ClusterPolicy {
            route_nodes: Some(Vec::new()),
            routes: model::RoutePolicy { ignores_traefik, ..Default::default() },
            ..Default::default()
        };
        for (label, policy, mode, expected) in [
            (router_label, Some(nodes(false)), Mode::Global, true),
            (router_label, Some(nodes(true)), Mode::Global, false),
            (router_label, Some(ClusterPolicy::default()), Mode::Global, false),
            (router_label, Some(nodes(false)), Mode::GlobalJob, false),
            ("traefik.http.middlewares.m.compress=true", Some(nodes(false)), Mode::Global, false),
            ("traefik.tcp.routers.db.rule=HostSNI(`*`)", Some(nodes(false)), Mode::Global, false),
        ] {
            let (name, value) = label.split_once('=').unwrap();
            let labels = [(name.to_owned(), value.to_owned())].into();
            let read = extensions(&labels, &mode, policy.as_ref()).map_err(|failure| failure.message);
            assert_eq!(read.unwrap().has_traefik_routes, expected, "{label} {policy:?}");
        }
    }
}
