//! Checks the invariants of secrets and configs: unused data is deleted (S22), and data that is in use exists (S23).

use crate::Violation;
use model::PayloadId;
use store::{ObjectId, Snapshot};

/// S23: services reference only existing secrets and configs. Every secret and config has data for its current version.
// Promise: S23
pub(crate) fn check_state(snapshot: &Snapshot, out: &mut Vec<Violation>) {
    for service in snapshot.services() {
        for dependency in service.spec.task.dependencies() {
            if snapshot.get(&ObjectId::from(&dependency)).is_none() {
                let name = &service.spec.name;
                out.push(Violation::new("S23", format!("service {name} uses {dependency}, which does not exist")));
            }
        }
    }
    let secrets = snapshot.secrets().map(|s| s.payload_id());
    for id in secrets.chain(snapshot.configs().map(|c| c.payload_id())) {
        if snapshot.payload(&id).is_none() {
            out.push(Violation::new("S23", format!("{id} is current, but its data does not exist")));
        }
    }
}

/// S22: an old version of a secret or config is kept only while a service, an active task or a stack's history uses it.
/// This holds after the control loops have run, not at every commit.
// Promise: S22
pub fn check_pruned(snapshot: &Snapshot) -> Vec<Violation> {
    let is_current = |id: &PayloadId| snapshot.dependency(&id.of).is_some_and(|d| d.data_version == id.version);
    let by_task = |id: &PayloadId| snapshot.tasks().any(|t| t.is_active() && t.spec.payloads().any(|p| p == *id));
    let by_service = |id: &PayloadId| {
        let referencing = snapshot.services().filter(|s| s.spec.task.dependencies().any(|d| d == id.of));
        referencing.flat_map(|s| s.specs()).flat_map(|spec| spec.task.payloads()).any(|p| p == *id)
    };
    let by_history =
        |id: &PayloadId| snapshot.configs().any(|c| c.rollouts.as_ref().is_some_and(|all| all.retains(id)));
    let ids = snapshot.payloads().map(|p| &p.id);
    let unused = ids.filter(|id| !is_current(id) && !by_history(id) && !by_task(id) && !by_service(id));
    unused.map(|id| Violation::new("S22", format!("{id} is kept but unused"))).collect()
}
