//! Checks that a slot does not lose the data in its bind mounts and anonymous volumes silently (S51), and that the only
//! replica of a Compose service keeps its anonymous volumes and its host name (S52).
//!
//! The checker remembers where tasks ran instead of reading the task history. It therefore also detects a history that
//! was pruned too far. [`crate::VolumeChecker`] checks S51 for pinned volumes.

use crate::Violation;
use model::{DataSource, Mode, Mount, NodeId, OnNodeLoss, Service, ServiceId, Task, TaskState};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Commit, Object, Snapshot};

/// Observes every commit of a log in order, and remembers the task that has each slot's data.
#[derive(Debug, Clone, Default)]
pub struct LocalDataChecker {
    /// The last task that ran in each slot, as long as that is unambiguous.
    holders: BTreeMap<(ServiceId, u64), Arc<Task>>,
}

impl LocalDataChecker {
    /// Checks the tasks that the commit assigns. `before` and `after` are the states before and after it.
    // Promise: S51, S52
    pub fn observe(&mut self, before: &Snapshot, commit: &Commit, after: &Snapshot) -> Vec<Violation> {
        let mut violations = Vec::new();
        self.holders.retain(|(id, _), _| after.service(id).is_some_and(|service| needs_data(service)));
        for delta in &commit.deltas {
            let Some(Object::Task(task)) = &delta.after else { continue };
            let service = after.service(&task.service_id).filter(|service| needs_data(service));
            let Some(service) = service.filter(|_| task.node_id.is_some()) else { continue };
            if let Some(old) = before.task(&task.id).filter(|old| old.node_id.is_some()) {
                self.on_changed(service, old, task);
                self.on_failed_replacement(after, service, task);
            } else if let Some(holder) = self.holders.get(&(service.id.clone(), task.slot)) {
                check_assignment(service, holder, task, &mut violations);
                violations.extend(check_hostname(before, service, holder, task));
            }
        }
        violations
    }

    /// A start-first replacement that ends beside its old task has never taken the slot over.
    fn on_failed_replacement(&mut self, after: &Snapshot, service: &Service, task: &Task) {
        let runs = |old: &&Arc<Task>| old.is_active() && old.status.running_at.is_some() && !service.is_canary(old);
        if let Some(holder) = self.holders.get_mut(&(service.id.clone(), task.slot))
            && holder.id == task.id
            && !task.is_active()
            && let Some(old) = after.tasks_of_slot(task).find(runs)
        {
            *holder = Arc::clone(old);
        }
    }

    fn on_changed(&mut self, service: &Service, old: &Task, task: &Arc<Task>) {
        let slot = (service.id.clone(), task.slot);
        let is_holder = self.holders.get(&slot).is_some_and(|holder| holder.id == task.id);
        let begins_to_run = old.status.running_at.is_none() && task.status.running_at.is_some();
        // The leader may have replaced a task before it learned of the start, and a canary may never get the slot.
        let is_uncertain = !old.has_started() && task.has_started() || begins_to_run;
        let is_discarded = is_holder && task.desired == TaskState::Remove && task.parked.is_none();
        if begins_to_run && task.should_run() && !service.is_canary(task) {
            self.holders.insert(slot, task.clone());
        } else if is_uncertain || is_discarded {
            self.holders.remove(&slot);
        }
    }
}

/// Returns true if the task's record says that this data stayed on the node.
pub(crate) fn is_recorded(task: &Task, node: &NodeId, source: &DataSource) -> bool {
    task.data().left_behind.iter().any(|left| left.node == *node && left.source == *source)
}

/// Returns the violation of a task that has no record of this data.
pub(crate) fn left_silently(task: &Task, node: &NodeId, source: &DataSource) -> Violation {
    let name = task.name();
    Violation::new("S51", format!("task {name} was assigned away from {source} on node {node} without a record"))
}

fn needs_data(service: &Service) -> bool {
    matches!(service.spec.mode, Mode::Replicated { .. })
        && OnNodeLoss::from_labels(Some(&service.spec), None) != Some(OnNodeLoss::StartEmpty)
}

/// The only replica keeps the name that its service has stored, as long as its container has the same kind of access.
fn check_hostname(before: &Snapshot, service: &Service, holder: &Task, task: &Task) -> Option<Violation> {
    let name = holder.data().hostname.as_ref()?;
    let is_kept = service.spec.mode.has_single_slot()
        && before.service(&service.id).is_some_and(|old| old.progress.data.hostname.as_ref() == Some(name))
        && task.spec.container().is_some_and(|container| container.hostname.is_empty())
        && holder.spec.networks == task.spec.networks
        && !task.spec.mounts().iter().any(Mount::is_docker_socket);
    (is_kept && task.data().hostname.as_ref() != Some(name)).then(|| {
        Violation::new("S52", format!("task {} does not get the host name of task {}", task.name(), holder.id))
    })
}

fn check_assignment(service: &Service, holder: &Task, task: &Task, out: &mut Vec<Violation>) {
    let Some(node) = &holder.node_id else { return };
    let (data, has_moved) = (&service.progress.data, holder.node_id != task.node_id);
    for path in holder.spec.data_binds().filter(|path| task.spec.data_binds().any(|own| own == *path)) {
        let is_shared = data.paths.get(path).is_some_and(|location| location.is_shared);
        let source = DataSource::Bind(path.to_owned());
        if has_moved && !is_shared && !is_recorded(task, node, &source) {
            out.push(left_silently(task, node, &source));
        }
    }
    // Other services get new anonymous volumes with a new spec.
    if service.is_canary(task) || !data.is_compose && holder.spec != task.spec {
        return;
    }
    for (path, name) in holder.anonymous_volumes().iter().filter(|(path, _)| task.spec.allows_anonymous_volume(path)) {
        let source = DataSource::Anonymous(path.clone());
        if is_recorded(task, node, &source) || is_recorded(task, node, &DataSource::Volume(name.clone())) {
            continue;
        }
        // A kept volume can move. S37 checks that its task follows.
        if has_moved && task.data().kept_volumes.get(path) != Some(name) {
            out.push(left_silently(task, node, &source));
        } else if data.is_compose
            && service.spec.mode.has_single_slot()
            && task.inherited_volumes.get(path) != Some(name)
        {
            out.push(Violation::new(
                "S52",
                format!("task {} does not get {source} of task {}", task.name(), holder.id),
            ));
        }
    }
}
