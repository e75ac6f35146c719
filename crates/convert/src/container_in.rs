//! Validation and conversion of a container spec from Docker's JSON to the model.

use super::mount::mount_in;
use super::privileges::privileges_in;
use super::secret::references_in;
use docker_api::{Failure, GoDuration, is_ip_address};
use model::{ContainerSpec, DnsConfig, Healthcheck, HostAccess, ImageReference, Ulimit};
use std::collections::BTreeSet;
use std::time::Duration;

/// Converts a container spec. The caller adds the registry credentials.
pub(super) fn container(c: docker_api::ContainerSpec) -> Result<ContainerSpec, Failure> {
    if c.image.is_empty() {
        return Err(Failure::invalid("ContainerSpec: image reference must be provided"));
    }
    if !ImageReference::new(&c.image).is_valid() {
        return Err(Failure::invalid(format_args!("ContainerSpec: {:?} is not a valid repository/tag", c.image)));
    }
    let mounts = c.mounts.into_iter().map(mount_in).collect::<Result<Vec<_>, _>>()?;
    let mut targets = BTreeSet::new();
    if let Some(duplicate) = mounts.iter().find(|m| !targets.insert(m.target.as_str())) {
        return Err(Failure::invalid(format_args!("ContainerSpec: duplicate mount point: {}", duplicate.target)));
    }
    check_linux(&c.isolation, c.oom_score_adj)?;
    let grace = |d| not_negative(d, "ContainerSpec: StopGracePeriod cannot be negative");
    let mut spec = ContainerSpec {
        image: c.image,
        is_image_pushed: false,
        labels: c.labels,
        command: c.command,
        args: c.args,
        hostname: c.hostname,
        env: c.env,
        dir: c.dir,
        user: c.user,
        groups: c.groups,
        stop_signal: c.stop_signal,
        stop_grace_period: c.stop_grace_period.map(grace).transpose()?,
        tty: c.tty,
        open_stdin: c.open_stdin,
        read_only: c.read_only,
        init: c.init,
        mounts,
        healthcheck: c.healthcheck.map(healthcheck).transpose()?,
        hosts: c.hosts,
        dns: c.dns_config.map(dns).transpose()?,
        sysctls: c.sysctls,
        cap_add: c.capability_add,
        cap_drop: c.capability_drop,
        ulimits: c.ulimits.into_iter().map(|u| Ulimit { name: u.name, soft: u.soft, hard: u.hard }).collect(),
        registry_auth: None,
        secrets: Vec::new(),
        configs: Vec::new(),
        oom_score_adj: c.oom_score_adj,
        privileges: c.privileges.map(privileges_in).transpose()?,
        // The caller sets this from the service's labels.
        host_access: HostAccess::default(),
    };
    references_in(c.secrets, c.configs, &mut spec)?;
    Ok(spec)
}

/// Rejects settings that a Linux engine would reject on the node. The messages match the engine's (moby
/// `daemon/daemon_unix.go`, `runconfig`).
fn check_linux(isolation: &str, oom_score_adj: i64) -> Result<(), Failure> {
    if !isolation.is_empty() && !isolation.eq_ignore_ascii_case("default") {
        let shown: String = isolation.chars().take(64).collect();
        return Err(Failure::bad_request(format_args!("invalid isolation {shown:?} on linux")));
    }
    if !(-1000..=1000).contains(&oom_score_adj) {
        return Err(Failure::bad_request(format_args!(
            "invalid value {oom_score_adj}, range for oom score adj is [-1000, 1000]"
        )));
    }
    Ok(())
}

fn dns(sent: docker_api::DnsConfig) -> Result<DnsConfig, Failure> {
    if let Some(invalid) = sent.nameservers.iter().find(|server| !is_ip_address(server)) {
        let shown: String = invalid.chars().take(64).collect();
        return Err(Failure::invalid(format_args!(
            "ContainerSpec: invalid DNS server {shown:?} in DNSConfig.Nameservers: use an IP address without a port, such as 192.0.2.1"
        )));
    }
    Ok(DnsConfig { nameservers: sent.nameservers, search: sent.search, options: sent.options })
}

fn healthcheck(h: docker_api::HealthConfig) -> Result<Healthcheck, Failure> {
    let at_least_1ms = |d: GoDuration, field: &str| {
        if d.0 != 0 && d.0 < 1_000_000 {
            let text = format!("ContainerSpec: {field} in HealthConfig cannot be less than 1ms");
            return Err(Failure::invalid(text));
        }
        Ok(d.to_std().filter(|d| *d > Duration::ZERO))
    };
    if h.retries < 0 {
        return Err(Failure::invalid("ContainerSpec: Retries in HealthConfig cannot be negative"));
    }
    Ok(Healthcheck {
        interval: at_least_1ms(h.interval, "Interval")?,
        timeout: at_least_1ms(h.timeout, "Timeout")?,
        start_period: at_least_1ms(h.start_period, "StartPeriod")?,
        start_interval: at_least_1ms(h.start_interval, "StartInterval")?,
        retries: (h.retries != 0).then_some(h.retries),
        test: h.test,
    })
}

/// Converts a duration, or fails with `message` if it is negative.
pub(super) fn not_negative(d: GoDuration, message: &str) -> Result<Duration, Failure> {
    d.to_std().ok_or_else(|| Failure::invalid(message))
}
