//! Derives the temporary service of a drill. It runs the original's program, but reaches neither a network nor any
//! data except the restored volumes.
//!
//! The original's container spec is destructured without `..`, so a new field does not compile until it is classified
//! here.

use super::subject::Subject;
use control::backup_settings::DrillSettings;
use model::{
    ContainerSpec, DrillCheck, Healthcheck, HostAccess, Mode, Mount, MountKind, NetworkRequest, NetworkTarget,
    OnNodeLoss, Placement, ResourceRequirements, RestartCondition, RestartPolicy, STACK_LABEL, ServiceName,
    ServiceSpec, StackCopy, TaskSpec, TemplateContext, TemplateValue, VolumeName,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The added capabilities that are kept: most of the engine's defaults, which a service adds after dropping all, and
/// those that databases use for their own processes. None of them gives access to the node's files or devices.
const CAPABILITIES: [&str; 16] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "KILL",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
    "SYS_NICE",
    "SYS_RESOURCE",
];
/// The interval between two attempts of the test, and the time that the container has to stop.
const SECOND: Duration = Duration::from_secs(1);
/// Makes the kernel end the drill before any other process if the node runs out of memory.
const OOM_SCORE_ADJ_MAX: i64 = 1000;
/// The maximum number of omitted mounts that a failure names.
const OMITTED_MAX: usize = 5;

/// The temporary service of a drill.
pub(super) struct Sandbox {
    pub(super) spec: ServiceSpec,
    pub(super) check: DrillCheck,
    /// The paths of the original's mounts whose files are missing.
    pub(super) omitted: Vec<String>,
}

/// Returns the name of the temporary service in the drill `copy`.
pub(super) fn service_name(copy: &str) -> Option<ServiceName> {
    format!("{copy}_check").parse().ok()
}

/// Derives the service of the drill `copy`. `volumes` maps each restored volume to its temporary name.
pub(super) fn derive(
    snapshot: &Snapshot,
    subject: &Subject<'_>,
    copy: &str,
    volumes: &BTreeMap<VolumeName, VolumeName>,
) -> Result<Sandbox, String> {
    let ContainerSpec {
        image,
        is_image_pushed,
        registry_auth,
        command,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        stop_signal,
        tty,
        open_stdin,
        read_only,
        init,
        cap_drop,
        ulimits,
        secrets,
        configs,
        privileges,
        mounts,
        healthcheck,
        mut hosts,
        mut sysctls,
        mut cap_add,
        host_access,
        labels: _,
        dns: _,
        stop_grace_period: _,
        oom_score_adj: _,
    } = expanded(snapshot, subject, copy)?;
    // Without a network, the engine does not list the container's own name in `/etc/hosts`, and some programs
    // look it up. The default name is the container's ID, which is not known yet.
    let hostname = if hostname.is_empty() { copy.to_owned() } else { hostname };
    hosts.push(format!("127.0.0.1 {hostname}"));
    sysctls.retain(|name, _| !name.starts_with("net."));
    cap_add.retain(|name| CAPABILITIES.contains(&name.to_ascii_uppercase().trim_start_matches("CAP_")));
    let (check, healthcheck) = choose_test(healthcheck.unwrap_or_default(), &subject.settings);
    let (mounts, omitted) = isolate(mounts, copy, volumes);
    let is_mounted = |name: &VolumeName| mounts.iter().any(|mount| mount.source == name.as_str());
    if let Some((name, _)) = volumes.iter().find(|&(_, temporary)| !is_mounted(temporary)) {
        return Err(format!("the drill cannot find the mount of volume {name}; use a simpler template in its name"));
    }
    let in_stack = (STACK_LABEL.to_owned(), copy.to_owned());
    let container = ContainerSpec {
        image,
        is_image_pushed,
        registry_auth,
        command,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        stop_signal,
        tty,
        open_stdin,
        read_only,
        init,
        cap_drop,
        ulimits,
        secrets,
        configs,
        privileges,
        mounts,
        healthcheck: Some(healthcheck),
        hosts,
        sysctls,
        cap_add,
        host_access: HostAccess { shm_size_bytes: host_access.shm_size_bytes, ..HostAccess::default() },
        labels: BTreeMap::from([in_stack.clone()]),
        dns: None,
        stop_grace_period: Some(SECOND),
        oom_score_adj: OOM_SCORE_ADJ_MAX,
    };
    let original = &subject.service.spec.task;
    let (resources, placement) = (original.resources.clone(), original.placement.clone());
    let task = TaskSpec {
        runtime: container.into(),
        resources: resources.map(|own| ResourceRequirements { generic: Vec::new(), named: Vec::new(), ..own }),
        placement: placement.map(|own| Placement { preferences: Vec::new(), max_replicas: 0, ..own }),
        restart: Some(RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() }),
        // The task runs only on the node that restored its volumes. Every release that restores volumes applies this.
        networks: vec![NetworkRequest { network: NetworkTarget::None, aliases: Vec::new(), options: BTreeMap::new() }],
        ..TaskSpec::default()
    };
    let spec = ServiceSpec {
        name: service_name(copy).ok_or_else(|| format!("invalid stack name {copy}"))?,
        // With the policy `start-empty`, the task could pass on another node without the restored data.
        labels: BTreeMap::from([in_stack, (OnNodeLoss::LABEL.to_owned(), "wait".to_owned())]),
        task: Arc::new(task),
        mode: Mode::Replicated { replicas: 1 },
        update: None,
        rollback: None,
        endpoint: None,
        cron: None,
        backoff: Default::default(),
        prefer_local: false,
        shutdown_delay: None,
        after: BTreeMap::new(),
        routes: Vec::new(),
        has_traefik_routes: false,
        route_limits: Default::default(),
    };
    Ok(Sandbox { spec, check, omitted })
}

/// Returns the subject's container with the template values of the original replica. Some programs find their data by
/// the host name or the slot.
///
/// Its kept anonymous volumes are mounted by name.
fn expanded(snapshot: &Snapshot, subject: &Subject<'_>, copy: &str) -> Result<ContainerSpec, String> {
    let (id, spec) = (&subject.service.id, &subject.service.spec);
    let container = spec.task.container().ok_or_else(|| format!("service {} runs no container", spec.name))?;
    let node = snapshot.node(&subject.node).map(|node| TemplateContext::from(&**node)).unwrap_or_default();
    let value = |value: &TemplateValue| -> Result<String, String> {
        Ok(match value {
            TemplateValue::ServiceId => id.to_string(),
            TemplateValue::ServiceName => spec.name.to_string(),
            TemplateValue::ServiceLabel(key) | TemplateValue::RequiredServiceLabel(key) => {
                spec.labels.get(key).cloned().unwrap_or_default()
            }
            TemplateValue::NodeId => subject.node.to_string(),
            TemplateValue::NodeHostname => node.hostname.clone(),
            TemplateValue::NodeOs => node.platform.os.clone(),
            TemplateValue::NodeArchitecture => node.platform.architecture.clone(),
            TemplateValue::TaskId | TemplateValue::TaskName => copy.to_owned(),
            TemplateValue::TaskSlot => subject.slot.to_string(),
            TemplateValue::Env(_) | TemplateValue::Secret(_) | TemplateValue::Config(_) => String::new(),
        })
    };
    let expanded = container.expanded(value).map_err(|error| format!("service {}: {error}", spec.name))?;
    let mut expanded = expanded.into_owned();
    if expanded.hostname.is_empty() && (spec.mode.has_single_slot() || subject.slot == 1) {
        expanded.hostname = control::hostnames::of_service(snapshot, subject.service).unwrap_or_default();
    }
    for (path, name) in subject.service.kept_volumes() {
        match expanded.mounts.iter_mut().find(|mount| Path::new(&mount.target) == Path::new(path)) {
            Some(mount) => mount.source = name.to_string(),
            None => expanded.mounts.push(Mount { source: name.to_string(), target: path.clone(), ..Mount::default() }),
        }
    }
    Ok(expanded)
}

/// Returns the test, and the health check that runs it. Failed attempts do not count until the timeout has passed.
fn choose_test(own: Healthcheck, settings: &DrillSettings) -> (DrillCheck, Healthcheck) {
    let (check, test, timeout) = match (&settings.command, own.test.first().map(String::as_str)) {
        (Some(command), _) => {
            (DrillCheck::Command, vec!["CMD-SHELL".to_owned(), command.clone()], Some(settings.timeout))
        }
        (None, Some("CMD" | "CMD-SHELL")) => (DrillCheck::HealthCheck, own.test.clone(), own.timeout),
        (None, _) => (DrillCheck::Start, own.test.clone(), own.timeout),
    };
    let (interval, start_period) = (Some(SECOND), Some(settings.timeout));
    (check, Healthcheck { test, interval, timeout, retries: Some(3), start_period, start_interval: None })
}

/// Returns the mounts of the drill, and the paths at which it lacks the original's files.
fn isolate(own: Vec<Mount>, copy: &str, volumes: &BTreeMap<VolumeName, VolumeName>) -> (Vec<Mount>, Vec<String>) {
    let (mut mounts, mut omitted) = (Vec::new(), Vec::new());
    for mount in own {
        let restored = volumes.iter().find(|(name, _)| name.as_str() == mount.source).map(|(_, temporary)| temporary);
        match (mount.kind, restored) {
            (MountKind::Tmpfs | MountKind::Image, _) => mounts.push(mount),
            // Even a read-only bind mount can contain a socket.
            (MountKind::Bind, _) => omitted.push(mount.target),
            // The options of a driver can name the original's directory.
            (MountKind::Volume, Some(temporary)) => mounts.push(Mount {
                source: temporary.to_string(),
                volume_labels: BTreeMap::from([(StackCopy::VOLUME_LABEL.to_owned(), copy.to_owned())]),
                volume_driver: String::new(),
                volume_driver_opts: BTreeMap::new(),
                ..mount
            }),
            (MountKind::Volume, None) => {
                omitted.extend((!mount.source.is_empty()).then(|| mount.target.clone()));
                mounts.push(Mount { target: mount.target, ..Mount::default() });
            }
        }
    }
    omitted.truncate(OMITTED_MAX);
    (mounts, omitted)
}
