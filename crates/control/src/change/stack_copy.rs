//! Checks that a service of a stack copy cannot affect other stacks. The check applies to every client, so it does not
//! rely on the way in which `stack deploy` rewrites a copy.

mod hosts;

use super::Rejection;
use model::{
    Cluster, CopyPhase, LocalMount, Mount, MountKind, NetworkRequest, NetworkTarget, STACK_LABEL, Service, ServiceSpec,
    StackCopy, VolumeName,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Check, ObjectId, Snapshot, Transaction};

/// A service of a copy, with what its checks need.
struct Member<'a> {
    state: &'a Snapshot,
    cluster: &'a Cluster,
    stack: &'a str,
    copy: &'a StackCopy,
    service: &'a Service,
}

/// Checks a new or changed service if its stack is a copy. `old` is the spec before the change.
pub(super) fn check_service(
    state: &Snapshot,
    service: &Service,
    old: Option<&ServiceSpec>,
    tx: &mut Transaction,
) -> Result<(), Rejection> {
    let (Some(stack), Some(cluster)) = (service.spec.labels.get(STACK_LABEL), state.cluster()) else { return Ok(()) };
    let copy = cluster.stack_copies.get(stack);
    let joins = old.is_none_or(|old| !is_in_stack(&old.labels, stack));
    // The stack may have become a copy since `state`, unless it already had this service.
    if joins || copy.is_some() {
        tx.check(Check::Unchanged { id: (&cluster.id).into(), version: cluster.meta.version });
    }
    let checked = match copy {
        None => Ok(()),
        Some(_) if joins && old.is_some() => {
            Err("an existing service cannot join a copy, because it would be removed with it; create a new one".into())
        }
        Some(copy) => Member { state, cluster, stack, copy, service }.check(),
    };
    checked.map_err(|reason| Rejection::StackCopy { service: service.spec.name.clone(), stack: stack.clone(), reason })
}

/// Rejects a service under the name of an expired copy. Call this before the checks for conflicts with other services,
/// whose errors would lead the user away from the cause.
pub(super) fn check_expiry(state: &Snapshot, spec: &ServiceSpec) -> Result<(), Rejection> {
    let Some(stack) = spec.labels.get(STACK_LABEL).filter(|stack| has_expired(state, stack)) else { return Ok(()) };
    let reason = format!(
        "the copy has expired; create it again with `swarmlite stack deploy` and --data-from or --ttl, or free its name \
         with `swarmlite stack rm --volumes {stack}`"
    );
    Err(Rejection::StackCopy { service: spec.name.clone(), stack: stack.clone(), reason })
}

/// Returns true if only the name of the copy `stack` remains. The same deployment would now create an ordinary stack,
/// with the volumes, aliases and hosts of the original.
pub fn has_expired(state: &Snapshot, stack: &str) -> bool {
    let is_listed = |cluster: &Arc<Cluster>| {
        cluster.expired_copies.iter().any(|name| name == stack) && !cluster.stack_copies.contains_key(stack)
    };
    // Release 0.3.0 accepted services under that name.
    state.cluster().is_some_and(is_listed) && !state.services().any(|other| is_in_stack(&other.spec.labels, stack))
}

/// Returns true if an object with these labels belongs to the stack.
pub fn is_in_stack(labels: &BTreeMap<String, String>, stack: &str) -> bool {
    labels.get(STACK_LABEL).is_some_and(|own| own == stack)
}

/// Returns the local volume that a mount of the service names in a slot.
fn resolve_mount(service: &Service, mount: &Mount, slot: u64) -> Option<LocalMount> {
    let mut probe = service.clone();
    Arc::make_mut(&mut probe.spec.task).container_mut()?.mounts = vec![mount.clone()];
    probe.local_mounts(slot).next()
}

/// Fails if a volume that the copy does not list yet is known to the swarm. The copy would delete it when it expires.
pub fn require_new_volume(state: &Snapshot, stack: &str, name: &VolumeName) -> Result<(), String> {
    let id = ObjectId::from(name);
    let is_known = state.volume(name).is_some()
        || state.tasks_mounting(name).next().is_some()
        || state.services_referencing(&id).any(|user| !is_in_stack(&user.spec.labels, stack));
    if is_known {
        return Err(format!(
            "volume {name} exists, and the copy did not create it; use another name, or remove the volume with \
             `swarmlite volume rm`"
        ));
    }
    Ok(())
}

// === impl Member ===

impl Member<'_> {
    fn check(&self) -> Result<(), String> {
        let (spec, stack) = (&self.service.spec, self.stack);
        if self.copy.is_drill {
            return Err("the stack belongs to a restore drill; use another stack".into());
        }
        if self.copy.phase == CopyPhase::Removing {
            return Err(
                "the copy is being removed; deploy it again when `swarmlite stack ls` no longer lists it".into()
            );
        }
        if !StackCopy::is_own_name(stack, spec.name.as_str()) {
            return Err(format!(
                "its name could be that of another stack's service; use one that starts with {stack}_"
            ));
        }
        let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        if let Some(port) = ports.find(|port| port.published_port != 0) {
            return Err(format!("it publishes port {}; omit the published port, or use a route", port.published_port));
        }
        if let Some(label) = spec.labels.keys().find(|label| label.starts_with(labels::BACKUP_PREFIX)) {
            return Err(format!("a copy is not backed up; remove the label {label:.100}"));
        }
        if spec.cron.is_some() && !self.copy.runs_cron {
            return Err("it has a cron schedule; remove the schedule, or deploy the copy with --cron".into());
        }
        let mut mounts = spec.task.container().into_iter().flat_map(|container| &container.mounts);
        mounts.try_for_each(|mount| self.check_mount(mount))?;
        let mut devices = spec.task.container().into_iter().flat_map(|container| &container.host_access.devices);
        devices.try_for_each(|device| self.require_shared("device", &device.on_host))?;
        spec.task.networks.iter().try_for_each(|request| self.check_network(request))?;
        hosts::check(self.state, self.cluster, stack, spec)
    }

    fn require_shared(&self, kind: &str, name: &str) -> Result<(), String> {
        if self.copy.shared.iter().any(|shared| shared.trim_end_matches('/') == name.trim_end_matches('/')) {
            return Ok(());
        }
        Err(format!("it uses {kind} {name:.255}, which is outside the copy; to allow that, name it with --share"))
    }

    fn check_mount(&self, mount: &Mount) -> Result<(), String> {
        let (stack, source) = (self.stack, mount.source.as_str());
        match mount.kind {
            MountKind::Bind => return self.require_shared("host path", source),
            MountKind::Tmpfs | MountKind::Image => return Ok(()),
            MountKind::Volume => {}
        }
        // The rest of a template cannot change this start of the name.
        let is_own = StackCopy::is_own_name(stack, source) || source.starts_with("{{.Service.Name}}");
        if !is_own && !source.is_empty() {
            return self.require_shared("volume", source);
        }
        if !matches!(mount.volume_driver.as_str(), "" | "local") || !mount.volume_driver_opts.is_empty() {
            let target = &mount.target;
            return Err(format!(
                "the driver or options of the volume at {target:.255} may lead to other data; remove them"
            ));
        }
        if source.is_empty() {
            return Ok(());
        }
        if mount.volume_labels.get(StackCopy::VOLUME_LABEL).is_none_or(|owner| owner != stack) {
            let label = StackCopy::VOLUME_LABEL;
            return Err(format!(
                "volume {source:.255} lacks the label of the copy; add the volume label {label}={stack}"
            ));
        }
        // In slot 0, which only jobs and global services have, `.Task.Slot` is the node's ID.
        let first_slot = u64::from(self.service.spec.replicas().is_some());
        match resolve_mount(self.service, mount, first_slot) {
            Some(volume) if self.copy.volumes.contains_key(&volume.name) => Ok(()),
            Some(volume) => require_new_volume(self.state, stack, &volume.name),
            None => Err(format!(
                "the name of volume {source:.255} depends on the node or the task, so the volume could not be removed \
                 with the copy; use a fixed name"
            )),
        }
    }

    fn check_network(&self, request: &NetworkRequest) -> Result<(), String> {
        let network = match &request.network {
            NetworkTarget::None => return Ok(()),
            NetworkTarget::Host => return self.require_shared("network", "host"),
            NetworkTarget::Bridge => return self.require_shared("network", "bridge"),
            NetworkTarget::Swarm(id) => self.state.network(id),
        };
        // A missing network has been rejected already.
        let Some(network) = network else { return Ok(()) };
        let (stack, name) = (self.stack, network.spec.name.as_str());
        if is_in_stack(&network.spec.labels, stack) && StackCopy::is_own_name(stack, name) {
            return Ok(());
        }
        self.require_shared("network", name)?;
        // The original service may join the network later, so it is not enough that nobody uses the alias now.
        if let Some(alias) = request.aliases.iter().find(|alias| !StackCopy::is_own_name(stack, alias)) {
            return Err(format!(
                "its alias {alias:.255} on the shared network {name} could receive connections that are meant for \
                 another stack; remove the alias, or start it with {stack}_"
            ));
        }
        let hostname = self.service.spec.task.container().map_or("", |container| &container.hostname);
        if !hostname.is_empty() && !StackCopy::is_own_hostname(stack, hostname) {
            return Err(format!(
                "its hostname {hostname:.255} on the shared network {name} could receive connections that are meant \
                 for another stack; remove the hostname, or start it with {stack}_"
            ));
        }
        let own = dns_names(&self.service.spec, request);
        let others = self.state.services().filter(|other| !is_in_stack(&other.spec.labels, stack));
        for spec in others.flat_map(|other| other.specs()) {
            let joined = spec.task.networks.iter().filter(|other| other.network == request.network);
            for taken in joined.flat_map(|other| dns_names(spec, other)) {
                if own.contains(&taken) {
                    return Err(format!(
                        "it would receive the connections to {taken} on network {name}, which are meant for a service \
                         outside the copy; remove that alias or hostname"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns the lowercase names that lead to a service's tasks on a network.
fn dns_names(spec: &ServiceSpec, request: &NetworkRequest) -> Vec<String> {
    let hostname = spec.task.container().map(|container| container.hostname.as_str());
    let hostname = hostname.filter(|name| !name.is_empty() && !StackCopy::is_unique_hostname(name));
    let names = request.aliases.iter().map(String::as_str).chain([spec.name.as_str()]).chain(hostname);
    names.map(str::to_ascii_lowercase).collect()
}
