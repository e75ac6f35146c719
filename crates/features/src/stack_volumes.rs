//! Decides whether `stack rm --volumes` may delete a volume that the swarm has no record of.
//!
//! The swarm records only pinned volumes. The API finds the others by asking every node for the volumes with the
//! stack's label (`api/src/extensions/volumes/unrecorded.rs`). That label proves that the stack created a volume, but
//! not that nobody else uses it.

use control::change::stack_copy::is_in_stack;
use model::{
    Mount, MountKind, Node, Service, ServiceName, TaskSpec, Template, TemplateContext, TemplateValue, VolumeName,
    limits,
};
use store::Snapshot;

/// Returns why a volume that has the stack's label on `node` must stay, even after the stack's services are gone.
pub fn keep_reason(snapshot: &Snapshot, stack: &str, node: &Node, name: &VolumeName) -> Option<String> {
    let context = TemplateContext::from(node);
    let is_own = |service: &Service| is_in_stack(&service.spec.labels, stack);
    let is_external = |mount: &Mount| !is_in_stack(&mount.volume_labels, stack);
    let outsider = |service: &ServiceName| Some(format!("service {service} also mounts it, and is not in the stack"));
    for service in snapshot.services() {
        let matches = |mount: &Mount| would_name(service, mount, &context, name);
        if is_own(service) {
            if volume_mounts(&service.spec.task).any(|mount| is_external(mount) && matches(mount)) {
                return Some("it is external".to_owned());
            }
        } else if service.specs().any(|spec| volume_mounts(&spec.task).any(&matches)) {
            return outsider(&service.spec.name);
        }
    }
    for task in snapshot.tasks_on_node(&node.id) {
        let service = snapshot.service(&task.service_id);
        let is_foreign = |mount: &Mount| service.map_or_else(|| is_external(mount), |service| !is_own(service));
        let matches = |mount: &Mount| expands_to(mount, name, &|value| context.value(task, value).ok());
        if volume_mounts(&task.spec).any(|mount| is_foreign(mount) && matches(mount)) {
            return outsider(&task.service_name);
        }
    }
    let is_recorded = snapshot.volume(name).is_some_and(|volume| !volume.is_forgotten())
        || snapshot.operations_of(name).any(|operation| !operation.has_result());
    let advice = "to delete it anyway, use `swarmlite volume rm`";
    is_recorded.then(|| format!("it is pinned, and a service outside the stack may have used it; {advice}"))
}

/// Returns a service that would mount the volume on `node`, whichever stack it is in.
pub fn user<'a>(snapshot: &'a Snapshot, node: &Node, name: &VolumeName) -> Option<&'a ServiceName> {
    let context = TemplateContext::from(node);
    let mut services = snapshot.services();
    let found = services.find(|s| volume_mounts(&s.spec.task).any(|mount| would_name(s, mount, &context, name)));
    found.map(|service| &service.spec.name)
}

fn volume_mounts(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.container().into_iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| mount.kind == MountKind::Volume)
}

/// Returns true if the mount names the volume in a first task of the service on the node. A volume that only a higher
/// slot names is pinned, so it has a record once it has data of the service.
fn would_name(service: &Service, mount: &Mount, node: &TemplateContext, name: &VolumeName) -> bool {
    // For a task without a slot, `.Task.Slot` is the node's ID.
    [node.id.as_str(), "1"].into_iter().any(|slot| {
        expands_to(mount, name, &|value| match value {
            TemplateValue::ServiceId => Some(service.id.to_string()),
            TemplateValue::ServiceName => Some(service.spec.name.to_string()),
            TemplateValue::ServiceLabel(key) => Some(service.spec.labels.get(key).cloned().unwrap_or_default()),
            TemplateValue::RequiredServiceLabel(key) => service.spec.labels.get(key).cloned(),
            TemplateValue::NodeId => Some(node.id.clone()),
            TemplateValue::NodeHostname => Some(node.hostname.clone()),
            TemplateValue::NodeOs => Some(node.platform.os.clone()),
            TemplateValue::NodeArchitecture => Some(node.platform.architecture.clone()),
            TemplateValue::TaskSlot => Some(slot.to_owned()),
            _ => None,
        })
    })
}

fn expands_to(mount: &Mount, name: &VolumeName, value: &dyn Fn(&TemplateValue) -> Option<String>) -> bool {
    if !mount.source.contains("{{") {
        return mount.source == name.as_str();
    }
    let Ok(template) = Template::parse(mount.source.as_bytes()) else { return false };
    let fits = |text: &String| text.len() <= limits::FILE_NAME_BYTES_MAX;
    let expanded = template.render(|v| value(v).filter(fits).map(String::into_bytes).ok_or(()));
    expanded.is_ok_and(|bytes| bytes == name.as_str().as_bytes())
}
