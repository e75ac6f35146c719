//! The allowlist of a service's fields.
//!
//! Every struct that can reach the host or name another object is destructured without `..`, so a new field does not
//! compile until it is classified here. A field that is bound to `_` affects only the service's own containers.

use super::denial::Denial;
use super::ownership::{Scope, granted_name, image_name, stack_in};
use super::routes;
use crate::{backup_settings, canary};
use model::{
    AppArmor, ContainerSpec, EndpointSpec, GrantedName, HostAccess, LogDriver, Mount, MountKind, NetworkRequest,
    NetworkTarget, PUSHED_IMAGE_PREFIX, PortConfig, Privileges, ResourceRequirements, Runtime, STACK_LABEL, SeLinux,
    Seccomp, Service, ServiceName, ServiceSpec, Task, TaskSpec, VolumeName,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The `swarmlite.` labels of a service that are harmless, or whose parsed value is checked.
const ALLOWED_LABELS: [&str; 22] = [
    "autoscale",
    "cron.concurrency",
    "cron.history",
    "cron.missed-run-window",
    "cron.schedule",
    "cron.timezone",
    "depends-on",
    "gpus",
    "mesh.prefer-local",
    "privileged",
    "publish.allow-from",
    "publish.host-ip",
    "restart.backoff",
    "restart.backoff-max",
    "route",
    "route.body-max",
    "route.timeout",
    "secret-env",
    "shm-size",
    "shutdown-delay",
    "update",
    "volume.on-node-loss",
];
/// The prefixes of container and volume labels that the swarm, the engine or Traefik act on.
const RESERVED_LABELS: [&str; 4] = ["com.swarmlite.", "com.docker.swarm.", "com.docker.volume.", "traefik."];
/// The log drivers that contact no server and run no plugin. The empty name selects the engine's default.
const LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
/// The log options that name no address or file.
const LOG_OPTIONS: [&str; 10] = [
    "max-size",
    "max-file",
    "compress",
    "mode",
    "max-buffer-size",
    "tag",
    "labels",
    "labels-regex",
    "env",
    "env-regex",
];
/// The process limits that cannot raise a scheduling priority.
const ULIMITS: [&str; 5] = ["nofile", "nproc", "memlock", "stack", "core"];
/// The placeholders that a volume name may use besides `.Service.Name`. The user does not choose their values.
const VOLUME_PLACEHOLDERS: [&str; 6] =
    [".Task.Slot", ".Task.ID", ".Task.Name", ".Service.ID", ".Node.ID", ".Node.Hostname"];

/// Denies `act` to everyone but administrators if `is_requested` holds.
fn admin_only(is_requested: bool, act: &str) -> Result<(), Denial> {
    if is_requested { Err(Denial::needs_admin(act)) } else { Ok(()) }
}

impl Scope<'_> {
    /// Checks the spec that a user wants a service to have. `old` is the service before the change.
    pub(super) fn check_spec(&self, spec: &ServiceSpec, old: Option<&Arc<Service>>) -> Result<(), Denial> {
        let ServiceSpec {
            name,
            labels,
            task,
            mode: _,
            update: _,
            rollback: _,
            endpoint,
            cron: _,
            backoff: _,
            prefer_local: _,
            shutdown_delay: _,
            after,
            // `routes::check` reads these and the Traefik labels.
            routes: _,
            has_traefik_routes: _,
            route_limits: _,
        } = spec;
        let check_fields = || {
            self.check_isolation(name, task)?;
            check_service_labels(labels)?;
            if let Some(container) = task.container() {
                let stack = container.labels.get(STACK_LABEL);
                let act = format!("give the container another {STACK_LABEL} label than the service");
                admin_only(stack.is_some_and(|stack| stack != stack_in(labels)), &act)?;
                self.check_image(container, old)?;
            }
            endpoint.iter().try_for_each(|endpoint| self.check_ports(endpoint))?;
            after.keys().try_for_each(|dependency| self.check_dependency(dependency))
        };
        check_fields().map_err(|denial| denial.followed_by(&format!("in service {name}")))?;
        routes::check(self.state, self.grant, stack_in(labels), spec)
    }

    /// Checks that the user may run commands in the container of a task that the user sees.
    ///
    /// # Errors
    /// Fails if the container has access that the user could not have given it.
    pub fn check_exec(&self, task: &Task) -> Result<(), Denial> {
        let name = &task.service_name;
        let checked = self.check_isolation(name, &task.spec);
        checked.map_err(|denial| denial.followed_by(&format!("through a command in service {name}")))
    }

    /// Checks that a task's container reaches neither its node nor the data and networks of another stack.
    pub(super) fn check_isolation(&self, service: &ServiceName, task: &TaskSpec) -> Result<(), Denial> {
        let TaskSpec { runtime, resources, restart: _, placement: _, log_driver, networks, force_update: _ } = task;
        // Grants have no quotas.
        if let Some(resources) = resources {
            let ResourceRequirements {
                limits: _,
                reservations: _,
                generic: _,
                named: _,
                swap_bytes: _,
                memory_swappiness: _,
            } = resources;
        }
        match runtime {
            Runtime::Container(container) => self.check_container(service, container)?,
            Runtime::Plugin(_) => return Err(Denial::needs_admin("run an engine plugin")),
        }
        if let Some(LogDriver { name, options }) = log_driver {
            admin_only(!LOG_DRIVERS.contains(&name.as_str()), &format!("use the log driver {name:.64}"))?;
            if let Some(option) = options.keys().find(|option| !LOG_OPTIONS.contains(&option.as_str())) {
                return Err(Denial::needs_admin(format!("set the log option {option:.64}")));
            }
            // The engine runs the template, whose functions can exhaust its memory.
            let has_code = options.get("tag").is_some_and(|tag| !has_only_fields(tag));
            admin_only(has_code, "use more than fields such as {{.Name}} in the log option tag")?;
        }
        networks.iter().try_for_each(|network| self.check_network(network))
    }

    fn check_container(&self, service: &ServiceName, container: &ContainerSpec) -> Result<(), Denial> {
        let ContainerSpec {
            // `check_image` reads these two.
            image: _,
            is_image_pushed: _,
            labels,
            command: _,
            args: _,
            hostname: _,
            env: _,
            dir: _,
            user: _,
            groups: _,
            stop_signal: _,
            stop_grace_period: _,
            tty: _,
            open_stdin: _,
            read_only: _,
            init: _,
            mounts,
            healthcheck: _,
            hosts: _,
            dns: _,
            sysctls,
            cap_add,
            cap_drop: _,
            ulimits,
            registry_auth: _,
            // `dependency_refs` returns these two.
            secrets: _,
            configs: _,
            oom_score_adj,
            privileges,
            host_access,
        } = container;
        check_reserved_labels("container", labels)?;
        admin_only(!sysctls.is_empty(), "set sysctls")?;
        admin_only(!cap_add.is_empty(), "add capabilities")?;
        admin_only(*oom_score_adj < 0, "set a negative OOM score adjustment")?;
        if let Some(ulimit) = ulimits.iter().find(|ulimit| !ULIMITS.contains(&ulimit.name.as_str())) {
            return Err(Denial::needs_admin(format!("set the ulimit {:.64}", ulimit.name)));
        }
        if let Some(Privileges { selinux, seccomp, apparmor, no_new_privileges: _ }) = privileges {
            admin_only(selinux.as_ref().is_some_and(|labels| *labels != SeLinux::default()), "set SELinux options")?;
            admin_only(seccomp.as_ref().is_some_and(|profile| *profile != Seccomp::Default), "set a seccomp profile")?;
            admin_only(apparmor.is_some_and(|profile| profile != AppArmor::Default), "disable AppArmor")?;
        }
        // The swarm's policy limits shared memory and GPUs for all users.
        let HostAccess { privileged, devices, shm_size_bytes: _, gpus: _, docker_socket } = host_access;
        admin_only(*privileged, "run a privileged container")?;
        admin_only(!devices.is_empty(), "use devices")?;
        admin_only(docker_socket.is_some(), "use the Docker socket")?;
        mounts.iter().try_for_each(|mount| self.check_mount(service, mount))?;
        // An earlier version of a service can refer to an object that has been removed.
        let mut used = container.dependency_refs().filter_map(|reference| self.state.dependency(&reference.id));
        match used.find(|dependency| !self.may_use(dependency)) {
            Some(foreign) => {
                let (kind, name) = (granted_name(foreign.id.kind()), foreign.spec.name.as_str());
                Err(Denial::needs_name(format!("use {} {name}", kind.as_str()), kind, name))
            }
            None => Ok(()),
        }
    }

    fn check_mount(&self, service: &ServiceName, mount: &Mount) -> Result<(), Denial> {
        let Mount {
            kind,
            source,
            target,
            read_only: _,
            consistency: _,
            volume_no_copy: _,
            volume_labels,
            volume_driver: _,
            volume_driver_opts: _,
            // The engine keeps a subpath inside its volume or image.
            volume_subpath: _,
            image_subpath: _,
            tmpfs_size_bytes: _,
            tmpfs_mode: _,
            tmpfs_options,
            // These apply only to bind mounts.
            bind_propagation: _,
            bind_non_recursive: _,
            bind_create_mountpoint: _,
            bind_read_only_non_recursive: _,
            bind_read_only_force_recursive: _,
        } = mount;
        match kind {
            MountKind::Bind => {
                Err(Denial::needs_admin(format!("use a bind mount at {target:.100}")).or("use a volume"))
            }
            MountKind::Tmpfs => {
                // The engine joins names and values with commas, so a value could add any flag of `mount`.
                let is_flag = |option: &Vec<String>| *option == ["exec"] || *option == ["noexec"];
                let act = format!("set a tmpfs option other than exec and noexec at {target:.100}");
                admin_only(!tmpfs_options.iter().all(is_flag), &act)
            }
            MountKind::Image => {
                admin_only(source.contains("{{"), "use a template in the name of a mounted image")?;
                check_registry_image(source)
            }
            MountKind::Volume => {
                // The options of the `local` driver can bind any path of the node.
                admin_only(has_driver(mount), &format!("set a volume driver or its options at {target:.100}"))?;
                check_reserved_labels("volume", volume_labels)?;
                if source.is_empty() { Ok(()) } else { self.check_volume(service, source) }
            }
        }
    }

    fn check_volume(&self, service: &ServiceName, source: &str) -> Result<(), Denial> {
        let denial = |pattern: &str| {
            Denial::needs_name(format!("mount volume {source:.100}"), GrantedName::Volume, pattern)
                .or("use a volume of the stack")
        };
        let Some((start, is_complete)) = known_start(source, service) else {
            let placeholders = VOLUME_PLACEHOLDERS.join(", ");
            return Err(Denial::needs_admin(format!("use the template in the name of volume {source:.100}"))
                .or(format!("use only .Service.Name, {placeholders}")));
        };
        if !is_plain_name(source) {
            return Err(Denial::needs_admin(format!("mount volume {source:.100}, whose name has special characters"))
                .or("use only letters, digits, '_', '.' and '-', starting with a letter or digit"));
        }
        let (pattern, is_own) = match is_complete {
            true => (start.clone(), start.parse::<VolumeName>().is_ok_and(|volume| self.may_mount(&volume))),
            false => (format!("{start}*"), self.may_mount_all(&start)),
        };
        let is_granted = self.grant.allows(GrantedName::Volume, &pattern);
        if is_own && (is_granted || !self.may_have_driver(&start, is_complete)) {
            Ok(())
        } else {
            Err(denial(&pattern))
        }
    }

    /// Returns true if a service gives a driver or options to a volume that a result of [`known_start`] may name. The
    /// engine reuses an existing volume with those settings. The store's index has only volumes on local disks.
    fn may_have_driver(&self, start: &str, is_complete: bool) -> bool {
        self.state.services().flat_map(|service| volumes_with_driver(service)).any(|(other, is_other_complete)| {
            other == start
                || !is_complete && other.starts_with(start)
                || !is_other_complete && other.contains('_') && start.starts_with(&other)
        })
    }

    /// Checks that a removal leaves no volume with a driver or options that the user could then mount unnoticed.
    pub(super) fn check_removal(&self, service: &Service) -> Result<(), Denial> {
        for (start, is_complete) in volumes_with_driver(service) {
            let pattern = if is_complete { start } else { format!("{start}*") };
            let act = format!("remove service {}, which has a volume with a driver or options", service.spec.name);
            admin_only(!self.grant.allows(GrantedName::Volume, &pattern), &act)?;
        }
        Ok(())
    }

    fn check_network(&self, request: &NetworkRequest) -> Result<(), Denial> {
        let NetworkRequest { network, aliases, options } = request;
        let is_foreign = |alias: &&String| {
            let named = alias.to_ascii_lowercase().parse().ok().and_then(|name| self.state.service_named(&name));
            let joins =
                |service: &&Arc<Service>| service.spec.task.networks.iter().any(|other| other.network == *network);
            named.filter(joins).is_some_and(|service| !self.owns(&service.spec.labels))
        };
        if let Some(alias) = aliases.iter().find(is_foreign) {
            return Err(Denial::needs_admin(format!("use the network alias {alias}, which names another service,")));
        }
        // The options can set sysctls.
        admin_only(!options.is_empty(), "set driver options of a network attachment")?;
        match network {
            NetworkTarget::None => Ok(()),
            NetworkTarget::Host => Err(Denial::needs_admin("use the host network")),
            NetworkTarget::Bridge => Err(Denial::needs_admin("use the bridge network")),
            NetworkTarget::Swarm(id) => match self.state.network(id).filter(|network| !self.may_join(network)) {
                Some(foreign) => {
                    let name = foreign.spec.name.as_str();
                    Err(Denial::needs_name(format!("join network {name}"), GrantedName::Network, name))
                }
                None => Ok(()),
            },
        }
    }

    fn check_image(&self, container: &ContainerSpec, old: Option<&Arc<Service>>) -> Result<(), Denial> {
        let reference = &container.image;
        let mut earlier = old.into_iter().flat_map(|old| old.specs()).filter_map(|spec| spec.task.container());
        if earlier.any(|other| other.image == *reference && other.is_image_pushed == container.is_image_pushed) {
            return Ok(());
        }
        let Some((id, _)) = container.pushed_image() else { return check_registry_image(reference) };
        // An image loses its tag to the next push, but a rollback still needs it. Users see no digests of others.
        let tagged = self.state.image(&id).filter(|image| !image.tags.is_empty());
        let is_own =
            self.owns_image(reference) && tagged.is_none_or(|image| image.tags.iter().any(|tag| self.owns_image(tag)));
        let name = image_name(reference);
        is_own
            .then_some(())
            .ok_or_else(|| Denial::needs_name(format!("run the pushed image {name}"), GrantedName::Image, &name))
    }

    fn check_ports(&self, endpoint: &EndpointSpec) -> Result<(), Denial> {
        let EndpointSpec { mode: _, ports } = endpoint;
        ports.iter().try_for_each(|port| {
            let PortConfig { name: _, protocol: _, target_port, published_port, mode: _, host_ips: _, allow_from: _ } =
                port;
            let act = match *published_port {
                port if self.grant.allows_port(port) => return Ok(()),
                0 => format!("publish container port {target_port} on an automatically assigned port"),
                port => format!("publish port {port}"),
            };
            Err(Denial::new(act, format!("--port {published_port}")))
        })
    }

    /// Checks a service that another one waits for. The wait would reveal the state of that service.
    fn check_dependency(&self, name: &ServiceName) -> Result<(), Denial> {
        let is_own = match self.state.service_named(name) {
            Some(service) => self.owns(&service.spec.labels),
            None => self.owns_name(name.as_str(), '_'),
        };
        admin_only(!is_own, &format!("depend on service {name}, which is outside the granted stacks,"))
    }
}

fn has_driver(mount: &Mount) -> bool {
    !matches!(mount.volume_driver.as_str(), "" | "local") || !mount.volume_driver_opts.is_empty()
}

/// Returns the [`known_start`] of each named volume to which a version of the service gives a driver or options.
fn volumes_with_driver(service: &Service) -> impl Iterator<Item = (String, bool)> {
    let mounts = service.specs().filter_map(|spec| spec.task.container()).flat_map(|container| &container.mounts);
    mounts.filter(|mount| has_driver(mount) && !mount.source.is_empty()).map(move |mount| {
        let before_template = || (mount.source.split("{{").next().unwrap_or_default().to_owned(), false);
        known_start(&mount.source, &service.spec.name).unwrap_or_else(before_template)
    })
}

/// Returns true if each action of a Go template only prints a field.
fn has_only_fields(template: &str) -> bool {
    template.split("{{").skip(1).all(|part| {
        let field = part.split_once("}}").and_then(|(action, _)| action.trim().strip_prefix('.'));
        field.is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    })
}

/// Returns true if a volume name has only the local driver's characters outside its placeholders. The engine offers a
/// name to every volume plugin, which may read it as a path or as options, and so reach another stack's data.
fn is_plain_name(source: &str) -> bool {
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    let mut parts = source.split("{{");
    !source.starts_with(['_', '.', '-'])
        && parts.next().is_some_and(is_plain)
        && parts.all(|part| part.split_once("}}").is_some_and(|(_, text)| is_plain(text)))
}

/// Returns the start of a templated volume name that is the same for all tasks, and whether that is the whole name.
/// Returns `None` if the template has anything but plain placeholders.
fn known_start(source: &str, service: &ServiceName) -> Option<(String, bool)> {
    let mut parts = source.split("{{");
    let (mut start, mut is_complete) = (parts.next()?.to_owned(), true);
    for part in parts {
        let (placeholder, text) = part.split_once("}}")?;
        match placeholder.trim() {
            ".Service.Name" if is_complete => start.extend([service.as_str(), text]),
            ".Service.Name" => {}
            other if VOLUME_PLACEHOLDERS.contains(&other) => is_complete = false,
            _ => return None,
        }
    }
    Some((start, is_complete))
}

/// Denies the references with which an engine would find any image that its node has: IDs, and the local names of
/// pushed images.
fn check_registry_image(reference: &str) -> Result<(), Denial> {
    let is_local = reference.to_ascii_lowercase().starts_with(PUSHED_IMAGE_PREFIX)
        || image_name(reference) == "sha256"
        || reference.bytes().all(|byte| byte.is_ascii_hexdigit());
    match is_local {
        true => Err(Denial::needs_admin("refer to an image by its ID on a node").or("use the image's name and tag")),
        false => Ok(()),
    }
}

fn check_service_labels(labels: &BTreeMap<String, String>) -> Result<(), Denial> {
    let is_allowed = |key: &str| {
        key.strip_prefix("swarmlite.").is_none_or(|name| ALLOWED_LABELS.contains(&name))
            || canary::LABELS.contains(&key)
            || backup_settings::SERVICE_LABELS.contains(&key)
    };
    labels
        .keys()
        .find(|key| !is_allowed(key))
        .map_or(Ok(()), |key| Err(Denial::needs_admin(format!("set the label {key:.100}"))))
}

/// Denies the labels of containers, volumes and networks that would mislead the swarm, the engine or Traefik.
pub(super) fn check_reserved_labels(kind: &str, labels: &BTreeMap<String, String>) -> Result<(), Denial> {
    let is_reserved = |key: &&String| RESERVED_LABELS.iter().any(|prefix| key.to_ascii_lowercase().starts_with(prefix));
    labels
        .keys()
        .find(is_reserved)
        .map_or(Ok(()), |key| Err(Denial::needs_admin(format!("set the {kind} label {key:.100}"))))
}
