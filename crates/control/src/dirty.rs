//! Whether a task is what its service says.

use crate::endpoint::is_in_mesh;
use model::{Service, Task, TaskSpec, TaskState, are_same_ports};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Snapshot;

/// Which specs of tasks mean what the service's does. The tasks of a service share theirs, so that it is asked once for many.
#[derive(Default)]
pub(crate) struct SpecMatchCache(RefCell<BTreeMap<*const TaskSpec, (Arc<TaskSpec>, bool)>>);

/// True when the task need not be replaced for the service's spec to be brought about (SwarmKit's `IsTaskDirty`, the other way
/// round). Specs that mean the same are the same whatever their version. Two differences do not matter to a task that is there:
/// credentials for a registry once the image (or the plugin) is, and placement while its node is such as the service now wants.
pub fn is_up_to_date(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    SpecMatchCache::default().is_up_to_date(snapshot, service, task)
}

// === impl SpecMatchCache ===

impl SpecMatchCache {
    /// The same as [`is_up_to_date`], for many tasks of one service.
    pub(crate) fn is_up_to_date(&self, snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
        // While a change waits, what goes on may have come to have its version.
        if task.spec_version == service.spec_version && service.revision_before_pending_change().is_none() {
            return true;
        }
        let desired = &service.spec.task;
        if !are_same_ports(&task.host_ports, &service.host_ports()) || !is_in_mesh(snapshot, service, task) {
            return false;
        }
        self.are_same(&task.spec, desired) || differs_harmlessly(snapshot, task, desired)
    }

    fn are_same(&self, spec: &Arc<TaskSpec>, desired: &Arc<TaskSpec>) -> bool {
        let mut cache = self.0.borrow_mut();
        // Kept with the answer, so that no other spec comes to be at its address.
        let compare = || (spec.clone(), spec.is_equivalent_to(desired));
        Arc::ptr_eq(spec, desired) || cache.entry(Arc::as_ptr(spec)).or_insert_with(compare).1
    }
}

fn differs_harmlessly(snapshot: &Snapshot, task: &Task, desired: &TaskSpec) -> bool {
    let has_image = task.should_run() && (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
    let has_other_auth = task.spec.registry_auth() != desired.registry_auth();
    let has_other_placement = task.spec.placement != desired.placement;
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let may_stay = has_other_placement && node.is_some_and(|n| desired.is_allowed_on(n));
    if !(has_image && has_other_auth || may_stay) {
        return false;
    }
    let mut adjusted = task.spec.as_ref().clone();
    if has_image {
        adjusted.set_registry_auth(desired.registry_auth().cloned());
    }
    if may_stay {
        adjusted.placement.clone_from(&desired.placement);
    }
    adjusted.is_equivalent_to(desired)
}
