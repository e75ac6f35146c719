//! Converts Docker's container descriptions and events to this crate's types.

use crate::{ContainerEvent, ContainerPhase, ContainerState, ContainerSummary, Health, HealthCheck};
use bollard::Docker;
use bollard::models::{
    ContainerConfig, ContainerInspectResponse, ContainerStateStatusEnum as Status, ContainerSummary as Listed,
    ContainerSummaryStateEnum as ListedStatus, Health as Probes, HealthStatusEnum, MountPoint, PortMap,
    PortSummaryTypeEnum,
};
use bollard::query_parameters::EventsOptionsBuilder;
use futures::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use model::{AnonymousVolumes, PortStatus, Protocol, Timestamp, VolumeName, secret_env};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Events that may change the result of [`state`]. Excludes the many `exec_*` events that health checks generate.
const ACTIONS: [&str; 10] =
    ["create", "start", "restart", "die", "oom", "destroy", "health_status", "pause", "unpause", "stop"];

/// Docker's default number of consecutive failed health checks (moby daemon/health.go).
const DEFAULT_HEALTH_RETRIES: i64 = 3;
/// Docker's default for both the interval and the timeout of a health check.
const DEFAULT_HEALTH_TIME: Duration = Duration::from_secs(30);

pub(super) fn state(response: ContainerInspectResponse) -> ContainerState {
    let state = response.state.unwrap_or_default();
    let config = response.config.unwrap_or_default();
    let phase = match state.status {
        Some(Status::RUNNING | Status::PAUSED | Status::RESTARTING | Status::STOPPING) => ContainerPhase::Running,
        Some(Status::EXITED | Status::STOPPED | Status::DEAD | Status::REMOVING) => ContainerPhase::Exited,
        Some(Status::CREATED | Status::EMPTY) | None => ContainerPhase::Created,
    };
    let endpoints = response.network_settings.iter().flat_map(|settings| settings.networks.iter().flatten());
    let is_paused = state.status == Some(Status::PAUSED);
    let is_dead = matches!(state.status, Some(Status::DEAD | Status::REMOVING));
    let health_check = health_check(&config).map(Box::new);
    let retries = config.healthcheck.and_then(|h| h.retries).filter(|n| *n > 0).unwrap_or(DEFAULT_HEALTH_RETRIES);
    let labels: BTreeMap<String, String> = config.labels.unwrap_or_default().into_iter().collect();
    // The error of a failed start can quote a variable.
    let (error, env) = (state.error.unwrap_or_default(), config.env.unwrap_or_default());
    let error = secret_env::hide(&error, secret_env::names_in(&labels), &env);
    ContainerState {
        id: response.id.unwrap_or_default(),
        name: response.name.map(|n| n.trim_start_matches('/').to_owned()).unwrap_or_default(),
        labels,
        is_dead,
        phase,
        pid: state.pid.unwrap_or_default(),
        started_at: state.started_at.as_deref().and_then(since_epoch).map(Timestamp::from_unix).unwrap_or_default(),
        networks: Vec::from_iter(endpoints.map(|(name, _)| name.clone()).collect::<BTreeSet<_>>()),
        exposed_port: super::sockets::only_tcp_port(config.exposed_ports.iter().flatten()),
        is_sandboxed: response.host_config.and_then(|host| host.runtime).is_some_and(|name| is_sandbox(&name)),
        exit_code: (phase == ContainerPhase::Exited).then(|| state.exit_code.unwrap_or_default()),
        error,
        oom_killed: state.oom_killed.unwrap_or_default(),
        stop_grace: config.stop_timeout.and_then(|s| u64::try_from(s).ok()).map(Duration::from_secs),
        health_check,
        failed_check: state.health.as_ref().and_then(failed_check),
        health: state.health.map_or(Health::None, |probes| health(&probes, retries, is_paused)),
        ports: response.network_settings.and_then(|n| n.ports).map(ports).unwrap_or_default(),
        anonymous_volumes: anonymous_volumes(response.mounts.unwrap_or_default()),
        non_local_volumes: Vec::new(),
    }
}

/// Returns whether a runtime may isolate containers from the host's kernel. Administrators choose the names of
/// runtimes, so every unknown name is treated as a sandbox.
fn is_sandbox(runtime: &str) -> bool {
    let uses_host_kernel = |word| ["runc", "crun", "youki", "nvidia", "oci"].contains(&word);
    !runtime.is_empty() && !runtime.split(['.', '-']).any(uses_host_kernel)
}

/// Returns the driver of each named volume of a container.
pub(super) fn named_volumes(response: &ContainerInspectResponse) -> BTreeMap<String, String> {
    let volumes = response.mounts.iter().flatten().filter_map(|m| Some((m.name.clone()?, m.driver.clone()?)));
    volumes.filter(|(name, _)| name.parse::<VolumeName>().is_ok_and(|name| !name.is_anonymous())).collect()
}

fn anonymous_volumes(mounts: Vec<MountPoint>) -> AnonymousVolumes {
    let writable = mounts.into_iter().filter(|m| m.rw != Some(false));
    let volumes = writable.filter_map(|m| Some((m.destination?, m.name?.parse::<VolumeName>().ok()?)));
    volumes.filter(|(_, name)| name.is_anonymous()).collect()
}

/// True when a listed container mounts the volume writable.
pub(super) fn writes_to(listed: &Listed, volume: &str) -> bool {
    listed.mounts.iter().flatten().any(|m| m.name.as_deref() == Some(volume) && m.rw != Some(false))
}

fn health_check(config: &ContainerConfig) -> Option<HealthCheck> {
    let check = config.healthcheck.as_ref()?;
    let (kind, arguments) = check.test.as_ref()?.split_first()?;
    let shell = match (kind.as_str(), config.shell.clone().filter(|shell| !shell.is_empty())) {
        ("CMD", _) => Vec::new(),
        ("CMD-SHELL", shell) => shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]),
        _ => return None,
    };
    let time = |nanos: Option<i64>| u64::try_from(nanos?).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
    Some(HealthCheck {
        command: [shell.as_slice(), arguments].concat(),
        interval: time(check.interval).unwrap_or(DEFAULT_HEALTH_TIME),
        timeout: time(check.timeout).unwrap_or(DEFAULT_HEALTH_TIME),
        start_period: time(check.start_period).unwrap_or_default(),
        start_interval: time(check.start_interval),
    })
}

/// Returns the first check of the latest series of failures. The last one may only have been killed with its container.
fn failed_check(probes: &Probes) -> Option<(i64, model::LastLines)> {
    let failed: Vec<_> = probes.log.iter().flatten().rev().take_while(|probe| probe.exit_code != Some(0)).collect();
    let probe = failed.last()?;
    Some((probe.exit_code?, model::LastLines::new(probe.output.as_deref().unwrap_or_default())))
}

/// Like [`state`], for a container that was frozen in these periods of Unix time. The engine does not know of a
/// freeze, so its checks fail meanwhile. A check that was frozen for a quarter of its time does not count. Less is no
/// excuse, because the long checks of a hung container overlap the freezes of a standby.
pub(super) fn state_after_freeze(
    response: bollard::models::ContainerInspectResponse,
    frozen_periods: &[std::ops::Range<Duration>],
) -> ContainerState {
    let last_check = || {
        let last = response.state.as_ref()?.health.as_ref()?.log.as_ref()?.last()?;
        Some((since_epoch(last.start.as_ref()?)?, since_epoch(last.end.as_ref()?)?))
    };
    let is_excused = last_check().is_some_and(|(start, end)| {
        let overlapping = frozen_periods.iter().filter(|own| start < own.end && own.start <= end);
        let frozen = overlapping.map(|own| own.end.min(end).saturating_sub(own.start.max(start))).reduce(|a, b| a + b);
        frozen.is_some_and(|frozen| frozen * 4 >= end.saturating_sub(start))
    });
    let mut state = state(response);
    if is_excused && state.health == Health::Unhealthy && state.phase == ContainerPhase::Running {
        state.health = Health::Starting;
    }
    state
}

/// Returns the health check result.
///
/// The engine stops checking a container that is paused or has exited, and reports it as `unhealthy`. After `docker
/// unpause`, the container stays `unhealthy` until its next check (moby daemon/container/health.go,
/// `CloseMonitorChannel`). The status therefore counts as a real failure only if the number of consecutive failed
/// checks has reached `retries`.
fn health(probes: &Probes, retries: i64, is_paused: bool) -> Health {
    let failed = probes.failing_streak.is_none_or(|n| n >= retries);
    match probes.status {
        Some(HealthStatusEnum::HEALTHY) => Health::Healthy,
        Some(HealthStatusEnum::UNHEALTHY) if failed && !is_paused => Health::Unhealthy,
        Some(HealthStatusEnum::STARTING | HealthStatusEnum::UNHEALTHY) => Health::Starting,
        Some(HealthStatusEnum::NONE | HealthStatusEnum::EMPTY) | None => Health::None,
    }
}

/// Converts an entry of the container list. The engine serves the list from an in-memory copy (moby
/// daemon/container/view.go), so a busy container never blocks a list request.
pub(super) fn summary(listed: Listed) -> ContainerSummary {
    let phase = match listed.state {
        Some(ListedStatus::RUNNING | ListedStatus::PAUSED | ListedStatus::RESTARTING | ListedStatus::STOPPING) => {
            ContainerPhase::Running
        }
        Some(ListedStatus::EXITED | ListedStatus::STOPPED | ListedStatus::DEAD | ListedStatus::REMOVING) => {
            ContainerPhase::Exited
        }
        Some(ListedStatus::CREATED | ListedStatus::EMPTY) | None => ContainerPhase::Created,
    };
    let (mut ports, mut seen) = (Vec::new(), BTreeSet::new());
    for port in listed.ports.unwrap_or_default() {
        let protocol = match port.typ {
            Some(PortSummaryTypeEnum::UDP) => Protocol::Udp,
            Some(PortSummaryTypeEnum::SCTP) => Protocol::Sctp,
            _ => Protocol::Tcp,
        };
        let Some(published_port) = port.public_port.filter(|p| *p != 0) else { continue };
        let port = PortStatus { protocol, target_port: port.private_port, published_port };
        if seen.insert((protocol, port.target_port, published_port)) {
            ports.push(port);
        }
    }
    // Skip names such as `/other/alias`, which the legacy `--link` option adds.
    let names = listed.names.unwrap_or_default();
    let name = names.iter().map(|n| n.trim_start_matches('/')).find(|n| !n.contains('/')).unwrap_or_default();
    ContainerSummary {
        id: listed.id.unwrap_or_default(),
        name: name.to_owned(),
        labels: listed.labels.unwrap_or_default().into_iter().collect(),
        phase,
        maybe_unhealthy: listed.status.is_some_and(|s| s.ends_with("(unhealthy)")),
        ports,
    }
}

/// Converts port bindings, merging the separate IPv4 and IPv6 entries that Docker lists for each host port.
fn ports(map: PortMap) -> Vec<PortStatus> {
    let map: BTreeMap<_, _> = map.into_iter().collect();
    let (mut ports, mut seen) = (Vec::new(), BTreeSet::new());
    for (key, bindings) in map {
        let (target, protocol) = key.split_once('/').unwrap_or((&key, "tcp"));
        let protocol = match protocol {
            "udp" => Protocol::Udp,
            "sctp" => Protocol::Sctp,
            _ => Protocol::Tcp,
        };
        let Ok(target_port) = target.parse() else { continue };
        for binding in bindings.unwrap_or_default() {
            let Some(published_port) = binding.host_port.and_then(|p| p.parse().ok()) else { continue };
            let port = PortStatus { protocol, target_port, published_port };
            if seen.insert((protocol, target_port, published_port)) {
                ports.push(port);
            }
        }
    }
    ports
}

/// Converts a time to `seconds.nanoseconds` since the epoch, the format of the events API.
pub(super) fn unix_seconds(rfc3339: &str) -> Option<String> {
    let time: jiff::Timestamp = rfc3339.parse().ok()?;
    Some(format!("{}.{:09}", time.as_second(), time.subsec_nanosecond()))
}

/// Parses an RFC 3339 time. Returns `None` if it is invalid or before 1970.
pub(super) fn since_epoch(rfc3339: &str) -> Option<Duration> {
    Some(Duration::from_nanos(rfc3339.parse::<jiff::Timestamp>().ok()?.as_nanosecond().try_into().ok()?))
}

/// Returns whether the first of two RFC 3339 times is the later one. Returns false if either is invalid.
pub(super) fn is_later(first: &str, second: &str) -> bool {
    let parse = |text: &str| text.parse::<jiff::Timestamp>().ok();
    parse(first).zip(parse(second)).is_some_and(|(first, second)| first > second)
}

pub(super) fn events(docker: &Docker, label: &str, since: Option<String>) -> BoxStream<'static, ContainerEvent> {
    let mut filters = super::label_filters(label);
    filters.insert("type", vec!["container".into()]);
    filters.insert("event", ACTIONS.map(str::to_owned).to_vec());
    let filters = filters.into_iter().collect();
    let mut options = EventsOptionsBuilder::new().filters(&filters);
    if let Some(since) = &since {
        options = options.since(since);
    }
    docker
        .events(Some(options.build()))
        // Any error ends the stream, and the consumer lists the containers again.
        .take_while(|event| std::future::ready(event.is_ok()))
        .filter_map(|event| async move {
            let event = event.ok()?;
            Some(ContainerEvent { id: event.actor?.id?, action: event.action.unwrap_or_default() })
        })
        .boxed()
}

/// The numbers of `SIGHUP`, `SIGUSR1` and `SIGUSR2`, which do not ask a program to exit.
const RELOAD_SIGNALS: [&str; 3] = ["1", "10", "12"];

/// Returns the exit events of the container's last run up to `now`: `die` for its exit, and also `stop` if a request
/// caused the exit. The engine records its own `stop` only after the exit, so the signal before it counts as one.
pub(super) async fn exit_events(docker: &Docker, id: &str, now: &str) -> Result<Vec<String>, bollard::errors::Error> {
    let filters =
        [("type", vec!["container"]), ("container", vec![id]), ("event", vec!["start", "die", "stop", "kill"])];
    let filters = filters.into_iter().collect();
    let options = EventsOptionsBuilder::new().since("0").until(now).filters(&filters).build();
    let events: Vec<_> = docker.events(Some(options)).try_collect().await?;
    let actions = events.into_iter().filter_map(|event| match event.action? {
        action if action == "kill" => {
            let signal = event.actor?.attributes?.remove("signal")?;
            (!RELOAD_SIGNALS.contains(&signal.as_str())).then(|| "stop".to_owned())
        }
        action => Some(action),
    });
    let mut actions = Vec::from_iter(actions);
    let last_start = actions.iter().rposition(|action| action == "start");
    Ok(actions.split_off(last_start.map_or(0, |at| at + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: secret-env
    #[test]
    fn stored_error_loses_secret_variables() {
        let json = r#"{"State":{"Error":"unknown device marker"},
            "Config":{"Env":["DEVICE=marker"],"Labels":{"com.swarmlite.secret-env":"DEVICE"}}}"#;
        assert_eq!(state(serde_json::from_str(json).unwrap()).error, "unknown device ***");
    }

    #[test]
    fn docker_20_10_inspect_response_is_parsed() {
        let json = r#"{"Id":"abc","Name":"/web.1.x","State":{"Status":"exited","Running":false,"OOMKilled":true,"Pid":0,
            "ExitCode":137,"Error":"boom","Health":{"Status":"unhealthy","FailingStreak":3,"Log":[]}},
            "Config":{"Labels":{"a":"b"},"StopTimeout":80},
            "Mounts":[{"Type":"volume","Name":"data","Destination":"/named","RW":true},{"Type":"bind","Destination":"/bound"},
            {"Type":"volume","Name":"0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef","Destination":"/db","RW":true}],
            "NetworkSettings":{"Ports":{"80/tcp":[{"HostIp":"0.0.0.0","HostPort":"8080"},{"HostIp":"::","HostPort":"8080"}],
            "53/udp":[{"HostIp":"","HostPort":"5353"}],"99/tcp":null}}}"#;
        let state = state(serde_json::from_str(json).unwrap());
        let port = |protocol, target_port, published_port| PortStatus { protocol, target_port, published_port };
        assert_eq!(
            state,
            ContainerState {
                id: "abc".into(),
                name: "web.1.x".into(),
                labels: [("a".to_owned(), "b".to_owned())].into(),
                networks: Default::default(),
                is_dead: false,
                started_at: model::Timestamp::default(),
                phase: ContainerPhase::Exited,
                pid: 0,
                exposed_port: None,
                is_sandboxed: false,
                exit_code: Some(137),
                error: "boom".into(),
                oom_killed: true,
                stop_grace: Some(Duration::from_secs(80)),
                health: Health::Unhealthy,
                health_check: None,
                failed_check: None,
                ports: vec![port(Protocol::Udp, 53, 5353), port(Protocol::Tcp, 80, 8080)],
                anonymous_volumes: [("/db".into(), "0123456789abcdef".repeat(4).parse().unwrap())].into(),
                non_local_volumes: Vec::new(),
            }
        );
    }

    #[test]
    fn health_check_has_its_shell_and_defaults() {
        let check = |test: &str| {
            let json = format!(r#"{{"Config":{{"Healthcheck":{{"Test":{test},"Interval":0}}}}}}"#);
            let check = state(serde_json::from_str(&json).unwrap()).health_check?;
            Some((check.command.join(" "), check.interval.as_secs()))
        };
        assert_eq!(check(r#"["CMD-SHELL","a b"]"#), Some(("/bin/sh -c a b".into(), 30)));
        assert_eq!(check(r#"["CMD","a","b"]"#), Some(("a b".into(), 30)));
        assert_eq!(check(r#"["NONE"]"#), None);
    }

    // Promise: route-health
    #[test]
    fn unknown_runtimes_count_as_sandboxes() {
        let is_sandboxed = |runtime: &str| {
            state(serde_json::from_str(&format!(r#"{{"HostConfig":{{"Runtime":"{runtime}"}}}}"#)).unwrap()).is_sandboxed
        };
        assert_eq!(["", "runc", "io.containerd.runc.v2", "sysbox-runc"].map(is_sandboxed), [false; 4]);
        assert_eq!(["runsc", "io.containerd.kata.v2", "secure"].map(is_sandboxed), [true; 3]);
    }

    // Promise: task-health
    #[test]
    fn only_failed_checks_make_a_container_unhealthy() {
        let health = |status: &str, probes: &str, streak: i64, retries: i64| {
            let json = format!(
                r#"{{"State":{{"Status":"{status}","Health":{{"Status":"{probes}","FailingStreak":{streak}}}}},
                "Config":{{"Healthcheck":{{"Test":["CMD","x"],"Retries":{retries}}}}}}}"#
            );
            state(serde_json::from_str(&json).unwrap()).health
        };
        assert_eq!(health("running", "unhealthy", 3, 0), Health::Unhealthy);
        assert_eq!(health("running", "unhealthy", 1, 1), Health::Unhealthy);
        assert_eq!(health("exited", "unhealthy", 5, 5), Health::Unhealthy, "stopped because it was unhealthy");
        assert_eq!(health("exited", "unhealthy", 0, 0), Health::Starting, "a job that has ended");
        assert_eq!(health("paused", "unhealthy", 0, 0), Health::Starting);
        assert_eq!(health("paused", "unhealthy", 3, 3), Health::Starting);
        assert_eq!(health("running", "unhealthy", 2, 3), Health::Starting, "after a pause, before the next check");
        assert_eq!(health("running", "healthy", 2, 3), Health::Healthy);
    }

    #[test]
    fn checks_that_failed_during_a_freeze_do_not_count() {
        let json = r#"{"State":{"Status":"running","Health":{"Status":"unhealthy","FailingStreak":4,
        "Log":[{"Start":"1970-01-01T00:00:10Z","End":"1970-01-01T00:00:12Z","ExitCode":-1}]}}}"#;
        let health = |starts: &[u64]| {
            let periods = starts.iter().map(|start| Duration::from_secs(*start)..Duration::from_secs(start + 2));
            state_after_freeze(serde_json::from_str(json).unwrap(), &Vec::from_iter(periods)).health
        };
        assert_eq!([&[9, 30][..], &[11]].map(health), [Health::Starting; 2]);
        assert_eq!([&[7, 12][..], &[]].map(health), [Health::Unhealthy; 2]);
    }

    #[test]
    fn container_list_entry_is_parsed() {
        let json = r#"{"Id":"abc","Names":["/other/alias","/web.1.x"],"Labels":{"a":"b"},"State":"running",
            "Status":"Up 5 minutes (unhealthy)","Ports":[{"IP":"0.0.0.0","PrivatePort":80,"PublicPort":8080,"Type":"tcp"},
            {"IP":"::","PrivatePort":80,"PublicPort":8080,"Type":"tcp"},{"PrivatePort":99,"Type":"udp"}]}"#;
        let expected = ContainerSummary {
            id: "abc".into(),
            name: "web.1.x".into(),
            labels: [("a".to_owned(), "b".to_owned())].into(),
            phase: ContainerPhase::Running,
            maybe_unhealthy: true,
            ports: vec![PortStatus { protocol: Protocol::Tcp, target_port: 80, published_port: 8080 }],
        };
        assert_eq!(summary(serde_json::from_str(json).unwrap()), expected);
    }

    #[test]
    fn unix_seconds_formats_engine_time() {
        assert_eq!(unix_seconds("1970-01-01T00:00:01.000000002Z").as_deref(), Some("1.000000002"));
        assert_eq!(unix_seconds("1970-01-01T02:00:01.5+02:00").as_deref(), Some("1.500000000"));
        assert_eq!(unix_seconds("yesterday"), None);
    }

    #[test]
    fn times_are_compared_across_zones() {
        assert!(is_later("2027-01-01T01:00:00.5Z", "2027-01-01T02:00:00+02:00"));
        assert!(!is_later("2027-01-01T01:00:00Z", "2027-01-01T00:00:00-02:00"));
        assert!(!is_later("2027-01-01T01:00:00Z", ""));
    }
}
