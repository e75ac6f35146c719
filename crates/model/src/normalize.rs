//! Semantic comparison of specs. An explicit default equals an omitted value, and unordered lists match in any order,
//! so such differences do not restart tasks. The stored spec stays as the user sent it.

use crate::{
    AppArmor, ContainerSpec, Healthcheck, ImageReference, Mount, PortConfig, Privileges, ResourceRequirements,
    RestartPolicy, Runtime, Seccomp, Signal, TaskSpec, limits,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// The default health check settings (moby `daemon/health.go`).
const HEALTH_DEFAULT: Healthcheck = Healthcheck {
    test: Vec::new(),
    interval: Some(Duration::from_secs(30)),
    timeout: Some(Duration::from_secs(30)),
    retries: Some(3),
    start_period: Some(Duration::ZERO),
    start_interval: Some(Duration::from_secs(5)),
};
/// The default permissions of a tmpfs (moby `volume/mounts`).
const TMPFS_MODE_DEFAULT: u32 = 0o1777;

/// Maps a default value to `None`.
fn non_default<T: Default + PartialEq>(value: Option<T>) -> Option<T> {
    value.filter(|v| *v != T::default())
}

/// Returns true if both lists contain the same ports, in any order.
pub fn are_same_ports(a: &[PortConfig], b: &[PortConfig]) -> bool {
    a == b || a.len() == b.len() && a.iter().collect::<BTreeSet<_>>() == b.iter().collect::<BTreeSet<_>>()
}

// === impl TaskSpec ===

impl TaskSpec {
    /// Returns true if both specs describe the same task.
    pub fn is_equivalent_to(&self, other: &TaskSpec) -> bool {
        // Fast path: most updates change the image or `force_update`, which can be detected without normalizing the
        // whole spec.
        self == other
            || self.force_update == other.force_update
                && ImageReference::new(self.image_reference()).normalized()
                    == ImageReference::new(other.image_reference()).normalized()
                && self.normalized() == other.normalized()
    }

    /// Returns the spec in canonical form.
    pub fn normalized(&self) -> TaskSpec {
        TaskSpec {
            runtime: match &self.runtime {
                Runtime::Container(c) => Runtime::Container(normalize_container(c.clone())),
                Runtime::Plugin(plugin) => Runtime::Plugin(plugin.clone()),
            },
            resources: non_default(self.resources.clone().map(resources)),
            restart: Some(normalize_restart_policy(&self.restart_policy())),
            placement: non_default(self.placement.clone()),
            log_driver: self.log_driver.clone(),
            networks: self.networks.clone(),
            force_update: self.force_update,
        }
    }
}

fn normalize_restart_policy(p: &RestartPolicy) -> RestartPolicy {
    RestartPolicy {
        condition: Some(p.condition()),
        delay: Some(p.delay()),
        max_attempts: Some(p.max_attempts.unwrap_or_default()),
        window: Some(p.window.unwrap_or_default()),
    }
}

fn resources(mut r: ResourceRequirements) -> ResourceRequirements {
    r.limits = non_default(r.limits);
    r.reservations = non_default(r.reservations);
    r.generic.sort();
    r
}

/// Normalizes a container spec. An unset stop signal, init setting or health check is assumed to have the engine's
/// default. The image may override that default, but managers cannot inspect images.
fn normalize_container(mut c: ContainerSpec) -> ContainerSpec {
    c.image = ImageReference::new(&c.image).normalized();
    let signal = if c.stop_signal.is_empty() { "TERM".into() } else { c.stop_signal.to_ascii_uppercase() };
    c.stop_signal = Signal::parse(&signal).map_or(signal, |s| s.as_str().to_owned());
    c.stop_grace_period.get_or_insert(limits::STOP_GRACE_PERIOD_DEFAULT);
    c.init.get_or_insert(false);
    c.healthcheck = non_default(c.healthcheck.map(normalize_healthcheck));
    c.dns = non_default(c.dns);
    c.privileges = non_default(c.privileges.map(privileges));
    // If a variable is set twice, the last value wins, so the sort must be stable.
    c.env.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    c.groups.sort();
    c.groups.dedup();
    for capabilities in [&mut c.cap_add, &mut c.cap_drop] {
        capabilities.iter_mut().for_each(|name| *name = capability(name));
        capabilities.sort();
        capabilities.dedup();
    }
    c.ulimits.sort_by(|a, b| a.name.cmp(&b.name));
    c.mounts = c.mounts.into_iter().map(mount).collect();
    c.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    c.secrets.sort_by(|a, b| (a.target.path.as_str(), &a.secret_id).cmp(&(b.target.path.as_str(), &b.secret_id)));
    c.configs.sort_by(|a, b| a.config_id.cmp(&b.config_id));
    c
}

fn name_of(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
}

fn capability(name: &str) -> String {
    let name = name.to_ascii_uppercase();
    if name == "ALL" || name.starts_with("CAP_") { name } else { format!("CAP_{name}") }
}

/// Normalizes a health check. If `test` is empty, the image's health check applies. The image's timings are unknown
/// here, so no defaults are filled in.
fn normalize_healthcheck(mut h: Healthcheck) -> Healthcheck {
    let non_zero = |own: Option<Duration>| own.filter(|d| !d.is_zero());
    if h.test.first().is_some_and(|t| t == "NONE") {
        return Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() };
    }
    (h.interval, h.timeout) = (non_zero(h.interval), non_zero(h.timeout));
    (h.start_period, h.start_interval) = (non_zero(h.start_period), non_zero(h.start_interval));
    h.retries = h.retries.filter(|n| *n != 0);
    if h.test.is_empty() {
        return h;
    }
    Healthcheck {
        interval: h.interval.or(HEALTH_DEFAULT.interval),
        timeout: h.timeout.or(HEALTH_DEFAULT.timeout),
        retries: h.retries.or(HEALTH_DEFAULT.retries),
        start_period: h.start_period.or(HEALTH_DEFAULT.start_period),
        start_interval: h.start_interval.or(HEALTH_DEFAULT.start_interval),
        test: h.test,
    }
}

fn privileges(mut p: Privileges) -> Privileges {
    p.selinux = non_default(p.selinux);
    p.seccomp = p.seccomp.filter(|s| *s != Seccomp::Default);
    p.apparmor = p.apparmor.filter(|a| *a != AppArmor::Default);
    p
}

fn mount(mut m: Mount) -> Mount {
    for (text, default) in
        [(&mut m.consistency, "default"), (&mut m.bind_propagation, "rprivate"), (&mut m.volume_driver, "local")]
    {
        if text == default {
            text.clear();
        }
    }
    if m.tmpfs_mode == TMPFS_MODE_DEFAULT {
        m.tmpfs_mode = 0;
    }
    // Engines mount every tmpfs with `noexec` by default (moby `daemon/oci_linux.go`).
    if m.tmpfs_options == [["noexec"]] {
        m.tmpfs_options.clear();
    }
    m
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DnsConfig, Limits, MountKind, Placement, Resources, RestartCondition, Ulimit};

    /// A case name and the change that it makes to the spec.
    type Case = (&'static str, fn(&mut ContainerSpec));

    fn task(f: impl FnOnce(&mut ContainerSpec)) -> TaskSpec {
        let mut container = ContainerSpec { image: "nginx".into(), ..ContainerSpec::default() };
        f(&mut container);
        TaskSpec { runtime: container.into(), ..TaskSpec::default() }
    }

    fn texts(all: &[&str]) -> Vec<String> {
        all.iter().map(|t| (*t).to_owned()).collect()
    }

    // Promise: update-same
    #[test]
    fn explicit_defaults_and_order_are_equivalent() {
        let ulimit = |name: &str| Ulimit { name: name.into(), soft: 1, hard: 2 };
        let at = |target: &str| Mount { target: target.into(), source: "data".into(), ..Mount::default() };
        let cases: [Case; 12] = [
            ("image", |c| c.image = "docker.io/library/nginx:latest".into()),
            ("signal", |c| c.stop_signal = "SIGTERM".into()),
            ("signal", |c| c.stop_signal = "term".into()),
            ("grace", |c| c.stop_grace_period = Some(Duration::from_secs(10))),
            ("init", |c| c.init = Some(false)),
            ("health", |c| c.healthcheck = Some(Healthcheck::default())),
            ("health", |c| {
                c.healthcheck = Some(Healthcheck { interval: Some(Duration::ZERO), ..Healthcheck::default() });
            }),
            ("dns", |c| c.dns = Some(DnsConfig::default())),
            ("privileges", |c| c.privileges = Some(Privileges::default())),
            ("privileges", |c| {
                let (seccomp, apparmor) = (Some(Seccomp::Default), Some(AppArmor::Default));
                c.privileges = Some(Privileges { seccomp, apparmor, ..Privileges::default() });
            }),
            ("nothing", |c| c.mounts.clear()),
            ("nothing", |c| c.env.clear()),
        ];
        for (case, explicit) in cases {
            assert!(task(|_| {}).is_equivalent_to(&task(explicit)), "{case}");
            assert!(task(explicit).is_equivalent_to(&task(|_| {})), "{case}");
        }
        let full = |c: &mut ContainerSpec| {
            c.env = texts(&["A=1", "B=2", "A=3"]);
            c.cap_add = texts(&["NET_ADMIN", "CAP_SYS_TIME"]);
            c.groups = texts(&["1", "2"]);
            c.ulimits = vec![ulimit("a"), ulimit("b")];
            c.mounts = vec![at("/a"), at("/b")];
            c.healthcheck = Some(Healthcheck { test: texts(&["CMD", "true"]), ..Healthcheck::default() });
        };
        let reordered = |c: &mut ContainerSpec| {
            c.env = texts(&["B=2", "A=1", "A=3"]);
            c.cap_add = texts(&["cap_sys_time", "CAP_NET_ADMIN"]);
            c.groups = texts(&["2", "1", "2"]);
            c.ulimits = vec![ulimit("b"), ulimit("a")];
            let local = Mount { volume_driver: "local".into(), consistency: "default".into(), ..at("/b") };
            let (bind_propagation, tmpfs_options) = ("rprivate".into(), vec![texts(&["noexec"])]);
            c.mounts = vec![local, Mount { bind_propagation, tmpfs_options, ..at("/a") }];
            c.healthcheck = Some(Healthcheck { test: texts(&["CMD", "true"]), ..HEALTH_DEFAULT });
        };
        assert!(task(full).is_equivalent_to(&task(reordered)));
        let task_level = TaskSpec {
            resources: Some(ResourceRequirements {
                limits: Some(Limits::default()),
                reservations: Some(Resources::default()),
                ..ResourceRequirements::default()
            }),
            restart: Some(RestartPolicy {
                condition: Some(RestartCondition::Any),
                delay: Some(Duration::from_secs(5)),
                max_attempts: Some(0),
                window: Some(Duration::ZERO),
            }),
            placement: Some(Placement::default()),
            ..task(|_| {})
        };
        assert!(task_level.is_equivalent_to(&task(|_| {})));
    }

    // Promise: update-same
    #[test]
    fn real_differences_are_not_equivalent() {
        let cases: [Case; 12] = [
            ("image", |c| c.image = "nginx:1".into()),
            ("registry", |c| c.image = "registry:5000/nginx".into()),
            ("digest", |c| c.image = "nginx@sha256:00".into()),
            ("signal", |c| c.stop_signal = "SIGQUIT".into()),
            ("grace", |c| c.stop_grace_period = Some(Duration::ZERO)),
            ("init", |c| c.init = Some(true)),
            ("no health check", |c| c.healthcheck = Some(Healthcheck { test: texts(&["NONE"]), ..HEALTH_DEFAULT })),
            ("health", |c| c.healthcheck = Some(HEALTH_DEFAULT)),
            ("env", |c| c.env = texts(&["A=1"])),
            ("arguments have an order", |c| c.args = texts(&["b", "a"])),
            ("mount", |c| c.mounts = vec![Mount { kind: MountKind::Tmpfs, ..Mount::default() }]),
            ("user", |c| c.user = "0".into()),
        ];
        for (case, other) in cases {
            assert!(!task(|_| {}).is_equivalent_to(&task(other)), "{case}");
        }
        let [first, last] = [["A=1", "A=2"], ["A=2", "A=1"]].map(|env| task(|c| c.env = texts(&env)));
        assert!(!first.is_equivalent_to(&last), "the last duplicate wins");
        let forced = TaskSpec { force_update: 1, ..task(|_| {}) };
        assert!(!forced.is_equivalent_to(&task(|_| {})));
    }
}
