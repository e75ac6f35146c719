//! Decides whether a task still matches its service's spec.

use crate::allocator::endpoint::is_in_mesh;
use model::{Service, Task, TaskSpec, TaskState, are_same_ports};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Snapshot;

/// Caches whether a task's spec is equivalent to the service's task spec. The key is the spec's address. Tasks share
/// their specs, so one comparison serves many tasks.
#[derive(Default)]
pub struct SpecMatchCache(RefCell<BTreeMap<*const TaskSpec, (Arc<TaskSpec>, bool)>>);

/// Returns true if the task matches the service's spec and can be kept (the negation of SwarmKit's `IsTaskDirty`).
/// Equivalent specs match even if their version numbers differ.
///
/// Changed registry credentials are ignored once the image or plugin has been pulled. Changed placement rules are
/// ignored if the task's node satisfies the new rules.
pub fn is_up_to_date(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    SpecMatchCache::default().is_up_to_date(snapshot, service, task)
}

// === impl SpecMatchCache ===

impl SpecMatchCache {
    /// Like [`is_up_to_date`], but caches results for the tasks of one service.
    pub fn is_up_to_date(&self, snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
        // Equal versions normally mean equal specs. The exception is an update that is waiting for the service's
        // dependencies: during that wait, the old and the new spec can have the same version.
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
        // The cache holds the `Arc`, so that no other spec can be allocated at the same address.
        let compare = || (spec.clone(), spec.is_equivalent_to(desired));
        Arc::ptr_eq(spec, desired) || cache.entry(Arc::as_ptr(spec)).or_insert_with(compare).1
    }
}

/// Returns true if the task no longer needs registry credentials. A failed pull leaves it `Rejected`.
pub(crate) fn is_past_pull(task: &Task) -> bool {
    task.status.state >= TaskState::Ready && task.status.state != TaskState::Rejected
}

fn differs_harmlessly(snapshot: &Snapshot, task: &Task, desired: &TaskSpec) -> bool {
    let has_image = is_past_pull(task);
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
