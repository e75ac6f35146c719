//! Relates the [names](VolumeName::of_path) under which operations handle host paths to services and tasks.

use model::{NodeId, PathContent, PathPresence, STACK_LABEL, Service, Task, VolumeName};

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use store::Snapshot;

/// Returns the names under which an operation could handle the host path of a stack: its own, and those of its parents.
pub fn names_of_path<'a>(stack: &'a str, path: &'a str) -> impl Iterator<Item = VolumeName> {
    Path::new(path).ancestors().filter_map(move |path| VolumeName::of_path(stack, path))
}

/// Returns the [`names_of_path`] of all host paths to which the task writes.
pub(super) fn path_names<'a>(snapshot: &'a Snapshot, task: &'a Task) -> impl Iterator<Item = VolumeName> {
    task.spec.data_binds().flat_map(move |path| {
        let stack = snapshot.service(&task.service_id).and_then(|service| service.spec.labels.get(STACK_LABEL));
        stack.into_iter().flat_map(move |stack| names_of_path(stack, path))
    })
}

/// Returns the services that write to the host path or below it, each with the path that it mounts.
pub fn path_writers<'a>(snapshot: &'a Snapshot, name: &VolumeName) -> Vec<(&'a Arc<Service>, &'a str)> {
    let Some((stack, root)) = name.stack_and_path() else { return Vec::new() };
    let services = snapshot.services().filter(|service| is_in(service, stack));
    let binds = services.flat_map(|service| service.spec.task.data_binds().map(move |path| (service, path)));
    binds.filter(|(_, path)| Path::new(path).starts_with(root)).collect()
}

fn is_in(service: &Service, stack: &str) -> bool {
    service.spec.labels.get(STACK_LABEL).is_some_and(|own| own == stack)
}

/// Returns the nodes on which the service has data at this host path.
pub fn path_nodes<'a>(snapshot: &'a Snapshot, service: &'a Service, path: &str) -> BTreeSet<&'a NodeId> {
    let found = service.progress.data.paths.get(path).into_iter().flat_map(|location| &location.with_data);
    let tasks = snapshot.tasks_of_service(&service.id).filter(|task| task.should_run() && task.has_started());
    found.chain(tasks.filter_map(|task| task.node_id.as_ref())).collect()
}

/// Returns the changed services after the host paths among `names` have arrived on `target`. Without a target, the
/// services can run on any node.
pub fn with_paths_on<'a>(
    snapshot: &Snapshot,
    names: impl Iterator<Item = &'a VolumeName>,
    target: Option<&NodeId>,
    now: model::Timestamp,
) -> Vec<Service> {
    let roots = Vec::from_iter(names.filter_map(VolumeName::stack_and_path));
    let presence = target.map(|target| {
        let nodes = Vec::from_iter(snapshot.nodes().map(AsRef::as_ref));
        Arc::new(PathPresence::new(PathContent::default(), &nodes, |node| node.id == *target))
    });
    let changed = |service: &Arc<Service>| {
        let own = Vec::from_iter(roots.iter().filter(|(stack, _)| is_in(service, stack)));
        let mut changed = Service::clone(own.first().map(|_| service)?);
        for (path, location) in &mut changed.progress.data.paths {
            if own.iter().any(|(_, root)| Path::new(path).starts_with(root)) {
                location.with_data = target.cloned().into_iter().collect();
                location.lacking.retain(|node| Some(node) != target);
                location.presence.clone_from(&presence);
                location.relocated_at = now;
            }
        }
        (changed != **service).then_some(changed)
    };
    snapshot.services().filter_map(changed).collect()
}
