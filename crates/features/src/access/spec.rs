//! The allowlist of a service's fields.
//!
//! Every struct that can reach the host or name another object is destructured without `..`, so a new field does not
//! compile until it is classified here. A field that is bound to `_` affects only the service's own containers.

use super::denial::Denial;
use super::hardening::{self, is_tmpfs_volume};
use super::ownership::{Scope, granted_name, image_name, stack_in};
use super::routes;
use labels::{Object, needs_admin};
use model::{
    AppArmor, ContainerSpec, EndpointSpec, GrantedName, HostAccess, Mount, MountKind, NetworkRequest, NetworkTarget,
    PUSHED_IMAGE_PREFIX, PortConfig, Privileges, ResourceRequirements, Runtime, STACK_LABEL, SeLinux, Seccomp, Service,
    ServiceName, ServiceSpec, Task, TaskSpec, VolumeName,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The prefixes of container and volume labels that the swarm, the engine or Traefik act on.
const RESERVED_LABELS: [&str; 4] = ["com.swarmlite.", "com.docker.swarm.", "com.docker.volume.", "traefik."];
/// The placeholders that a volume name may use besides `.Service.Name`. The user does not choose their values.
const VOLUME_PLACEHOLDERS: [&str; 6] =
    [".Task.Slot", ".Task.ID", ".Task.Name", ".Service.ID", ".Node.ID", ".Node.Hostname"];

/// Denies a setting to everyone but administrators if `is_requested` holds.
fn admin_only(is_requested: bool, act: &str) -> Result<(), Denial> {
    if is_requested { Err(Denial::needs_admin(act).or("remove the setting")) } else { Ok(()) }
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
            task.networks.iter().try_for_each(|network| self.check_aliases(network, old))?;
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
        log_driver.iter().try_for_each(hardening::check_log_driver)?;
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
        labels.get(labels::CONTAINER_NAME).map_or(Ok(()), |name| self.check_container_name(name))?;
        sysctls.keys().try_for_each(|name| hardening::check_sysctl(name))?;
        cap_add.iter().try_for_each(|name| hardening::check_capability(name))?;
        ulimits.iter().try_for_each(hardening::check_ulimit)?;
        admin_only(*oom_score_adj < 0, "set a negative OOM score adjustment")?;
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

    /// A node's container names are shared, and an administrator's `docker exec NAME` must not enter another user's container.
    fn check_container_name(&self, name: &str) -> Result<(), Denial> {
        let has_name = |spec: &ServiceSpec| {
            let is_own = spec.labels.get(model::STACK_LABEL).is_some_and(|stack| self.has_stack(stack));
            is_own
                && spec
                    .task
                    .container()
                    .and_then(|own| own.labels.get(labels::CONTAINER_NAME))
                    .is_some_and(|own| own == name)
        };
        let was_given =
            || self.state.services().any(|own| has_name(&own.spec) || own.previous_spec.iter().any(has_name));
        if self.owns_name(name, '-') || self.owns_name(name, '_') || was_given() {
            return Ok(());
        }
        Err(Denial::needs_admin(format!("name a container {name:.100}")).or("start the name with that of your stack"))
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
                if has_driver(mount) && !is_tmpfs_volume(mount) {
                    return Err(Denial::needs_admin(format!("set a volume driver or its options at {target:.100}"))
                        .or("use a plain volume, or a tmpfs volume with options such as size, mode, uid and gid"));
                }
                check_reserved_labels("volume", volume_labels)?;
                if source.is_empty() { Ok(()) } else { self.check_volume(service, mount) }
            }
        }
    }

    fn check_volume(&self, service: &ServiceName, mount: &Mount) -> Result<(), Denial> {
        let source = mount.source.as_str();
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
        // The user most likely means a new volume, so a grant would hand over another stack's data by mistake.
        if !is_own && self.looks_own(&start, '_') {
            let act = format!("mount volume {source:.100}, whose name is also in use outside the granted stacks,");
            return Err(Denial::with_remedy(act, "give the volume another name"));
        }
        if !is_own || !is_granted && self.may_have_driver(&start, is_complete) {
            return Err(Denial::needs_name(format!("mount volume {source:.100}"), GrantedName::Volume, &pattern)
                .or("use a volume of the stack"));
        }
        // The first task on a node creates the volume, so the owner's data could end up in memory.
        let may_be_foreign = || match is_complete {
            true => start.parse::<VolumeName>().is_ok_and(|volume| self.is_foreign_volume(&volume)),
            false => is_granted,
        };
        if has_driver(mount) && (!self.owns_name(&start, '_') || may_be_foreign()) {
            let act = format!("set the options of volume {source:.100}, which is outside the granted stacks,");
            return Err(Denial::with_remedy(act, "remove the options"));
        }
        Ok(())
    }

    /// Returns true if a service gives a driver or options to a volume that a result of [`known_start`] may name. The
    /// engine reuses an existing volume with those settings. The store's index has only volumes on local disks.
    fn may_have_driver(&self, start: &str, is_complete: bool) -> bool {
        self.state.services().flat_map(|service| self.volumes_with_driver(service)).any(|(other, is_other_complete)| {
            other == start
                || !is_complete && other.starts_with(start)
                || !is_other_complete && other.contains('_') && start.starts_with(&other)
        })
    }

    /// Returns the [`known_start`] of each named volume to which a version of the service gives a driver or options,
    /// unless the user could have given them.
    fn volumes_with_driver(&self, service: &Service) -> Vec<(String, bool)> {
        let is_own = self.owns(&service.spec.labels);
        let mounts = service.specs().filter_map(|spec| spec.task.container()).flat_map(|container| &container.mounts);
        let named = mounts.filter(|mount| has_driver(mount) && !mount.source.is_empty());
        let starts = named.filter(|mount| !(is_own && is_tmpfs_volume(mount))).map(|mount| {
            let before_template = || (mount.source.split("{{").next().unwrap_or_default().to_owned(), false);
            known_start(&mount.source, &service.spec.name).unwrap_or_else(before_template)
        });
        starts.collect()
    }

    /// Checks that a removal leaves no volume with a driver or options that the user could then mount unnoticed.
    pub(super) fn check_removal(&self, service: &Service) -> Result<(), Denial> {
        for (start, is_complete) in self.volumes_with_driver(service) {
            let pattern = if is_complete { start } else { format!("{start}*") };
            let act = format!("remove service {}, which has a volume with a driver or options", service.spec.name);
            if !self.grant.allows(GrantedName::Volume, &pattern) {
                return Err(Denial::needs_admin(act));
            }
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
            return Err(Denial::needs_admin(format!("use the network alias {alias}, which names another service,"))
                .or("use another alias"));
        }
        // The options can set sysctls.
        admin_only(!options.is_empty(), "set driver options of a network attachment")?;
        match network {
            NetworkTarget::None => Ok(()),
            NetworkTarget::Host => Err(Denial::needs_admin("use the host network").or("publish the ports")),
            NetworkTarget::Bridge => {
                Err(Denial::needs_admin("use the bridge network").or("use a network of the stack"))
            }
            NetworkTarget::Swarm(id) => match self.state.network(id).filter(|network| !self.may_join(network)) {
                Some(foreign) => {
                    let name = foreign.spec.name.as_str();
                    Err(Denial::needs_name(format!("join network {name}"), GrantedName::Network, name))
                }
                None => Ok(()),
            },
        }
    }

    /// Checks the new aliases on a network of another stack. An alias is also the answer to that stack's queries, so it
    /// must be neither a domain nor the name that a service of another stack has or may get.
    fn check_aliases(&self, request: &NetworkRequest, old: Option<&Arc<Service>>) -> Result<(), Denial> {
        let NetworkTarget::Swarm(id) = &request.network else { return Ok(()) };
        let Some(network) = self.state.network(id).filter(|network| !self.owns(&network.spec.labels)) else {
            return Ok(());
        };
        let earlier = old.into_iter().flat_map(|old| &old.spec.task.networks);
        let kept: Vec<&String> =
            earlier.filter(|old| old.network == request.network).flat_map(|old| &old.aliases).collect();
        for alias in request.aliases.iter().filter(|alias| !kept.contains(alias)) {
            let name = alias.to_ascii_lowercase();
            let act = || format!("use the alias {alias:.100} on the shared network {}", network.spec.name);
            if self.is_foreign_name(&name) {
                return Err(Denial::with_remedy(act(), "use a name that does not start with that of another stack"));
            }
            if name.contains('.') && !self.grant.allows(GrantedName::Host, &name) {
                return Err(Denial::needs_name(act(), GrantedName::Host, &name).or("use an alias without dots"));
            }
        }
        Ok(())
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
        is_own.then_some(()).ok_or_else(|| self.image_denial("run the pushed image", reference))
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
    labels
        .keys()
        .find(|key| needs_admin(Object::Service, key))
        .map_or(Ok(()), |key| Err(Denial::needs_admin(format!("set the label {key:.100}")).or("remove it")))
}

/// Denies the labels of containers, volumes and networks that would mislead the swarm, the engine or Traefik.
pub(super) fn check_reserved_labels(kind: &str, labels: &BTreeMap<String, String>) -> Result<(), Denial> {
    let is_reserved = |key: &&String| RESERVED_LABELS.iter().any(|prefix| key.to_ascii_lowercase().starts_with(prefix));
    labels
        .keys()
        .find(is_reserved)
        .map_or(Ok(()), |key| Err(Denial::needs_admin(format!("set the {kind} label {key:.100}")).or("remove it")))
}
