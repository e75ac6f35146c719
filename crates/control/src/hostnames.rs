//! Gives the first replica of a Compose service a host name that outlasts its containers, because programs such as
//! RabbitMQ name their data after it.
//!
//! The name is stored when that replica first starts, and never changes ([`model::ServiceData::hostname`]). Its default
//! depends only on the service's name, so that a service that is created again finds its data, even in another swarm.

use model::{Mount, NetworkTarget, STACK_LABEL, Service, Task, TaskSpec};
use std::cmp::Reverse;
use std::sync::Arc;
use store::Snapshot;

/// Returns the host name of the service's first replica, or `None` if each of its containers has its own.
pub fn of_service(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let name = service.spec.name.as_str();
    let original = original_name(snapshot, service);
    let inherited = || {
        let original = original.as_deref()?;
        let stored = snapshot.service_named(&original.parse().ok()?);
        stored.and_then(|stored| in_use(snapshot, stored)).or_else(|| {
            let is_compose = stored.map_or(service, AsRef::as_ref).progress.data.is_compose;
            is_compose.then(|| default_name(original))
        })
    };
    let is_compose = service.progress.data.is_compose;
    in_use(snapshot, service).or_else(inherited).or_else(|| is_compose.then(|| default_name(name)))
}

/// Returns the host name of a task that is being assigned, unless its spec or its container's ID decides.
pub(crate) fn of_task(snapshot: &Snapshot, service: &Service, task: &Task) -> Option<String> {
    if !is_first_replica(service, task) || !takes_name(&task.spec) {
        return None;
    }
    // A host name resolves on all networks, where the original's name would attract the original's connections.
    let name = match snapshot.is_of_stack_copy(service) && shares_network(snapshot, service, &task.spec) {
        true => service.progress.data.is_compose.then(|| default_name(service.spec.name.as_str()))?,
        false => of_service(snapshot, service)?,
    };
    // After a scale-down, the only replica can be in another slot. It keeps the name when the service grows again.
    let holds_name =
        |other: &Arc<Task>| other.slot != task.slot && other.is_active() && name_of(other) == Some(name.as_str());
    let is_taken = !service.spec.mode.has_single_slot() && snapshot.tasks_of_service(&service.id).any(holds_name);
    (!is_taken).then_some(name)
}

/// Returns the service with the host name that its first replica has started with, if it has stored none yet.
pub(crate) fn record(snapshot: &Snapshot, service: &Service) -> Option<Service> {
    if service.progress.data.hostname.is_some() {
        return None;
    }
    let last = last_started(snapshot, service)?;
    let mut service = service.clone();
    service.progress.data.hostname = Some(name_of(last)?.to_owned());
    Some(service)
}

/// Returns the name that is stored, or about to be.
fn in_use(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let stored = service.progress.data.hostname.as_deref();
    stored.or_else(|| name_of(last_started(snapshot, service)?)).map(str::to_owned)
}

/// Returns the newest task of the first replica whose name the later ones must have.
fn last_started<'a>(snapshot: &'a Snapshot, service: &Service) -> Option<&'a Task> {
    let is_compose = service.progress.data.is_compose;
    if !is_compose && !snapshot.is_of_stack_copy(service) {
        return None;
    }
    let tasks = snapshot.tasks_of_service(&service.id).map(AsRef::as_ref);
    let own = tasks.filter(|task| is_first_replica(service, task) && task.has_started() && takes_name(&task.spec));
    let named = own.filter(|task| name_of(task).is_some() && (is_compose || task.data().hostname.is_some()));
    named.max_by_key(|task| (task.should_run(), Reverse(task.slot), task.meta.created_at))
}

/// Returns the host name of a task whose spec leaves it open.
fn name_of(task: &Task) -> Option<&str> {
    task.data().hostname.as_deref().or_else(|| task.short_container_id())
}

fn is_first_replica(service: &Service, task: &Task) -> bool {
    service.spec.replicas().is_some_and(|replicas| replicas <= 1 || task.slot == 1)
}

/// Returns false if the spec decides the host name. A program with the Docker socket commonly finds its own container by
/// that name, so it must stay the container's ID.
fn takes_name(spec: &TaskSpec) -> bool {
    spec.container().is_some_and(|container| container.hostname.is_empty())
        && spec.networks.iter().all(|request| request.network != NetworkTarget::Host)
        && !spec.mounts().iter().any(Mount::is_docker_socket)
}

/// Returns the name of the service whose data a service of a stack copy starts with.
fn original_name(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let source = &snapshot.cluster()?.stack_copy_of(&service.spec)?.source;
    let suffix = service.spec.name.as_str().strip_prefix(service.spec.labels.get(STACK_LABEL)?.as_str())?;
    (!source.is_empty()).then(|| format!("{source}{suffix}"))
}

fn shares_network(snapshot: &Snapshot, service: &Service, spec: &TaskSpec) -> bool {
    let stack = service.spec.labels.get(STACK_LABEL);
    spec.swarm_networks().filter_map(|id| snapshot.network(id)).any(|net| net.spec.labels.get(STACK_LABEL) != stack)
}

/// Returns 12 hexadecimal digits, like the default of a container, with a letter first. A readable name could be one
/// that other containers look up. Users have data under this name, so the hash (FNV-1a) must never change.
fn default_name(service: &str) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = service.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    format!("{:012x}", (hash ^ (hash >> 48)) & 0xffff_ffff_ffff | 0xa000_0000_0000)
}
