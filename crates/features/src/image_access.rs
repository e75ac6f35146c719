//! Decides which pushed images a worker may download.

use crate::volume_operations::arriving_specs;
use model::{Digest, NodeId, TaskState};
use std::collections::BTreeSet;
use store::Snapshot;

/// Returns the IDs of the pushed images that a node needs: those of its tasks that run or will run, including standby
/// tasks, and those of the services whose volumes are being moved to it or restored on it.
pub fn downloadable_images(snapshot: &Snapshot, node: &NodeId) -> BTreeSet<Digest> {
    let tasks =
        snapshot.tasks_on_node(node).filter(|task| task.is_active() && task.status.state >= TaskState::Assigned);
    let operations = snapshot.volume_operations().filter(|op| op.is_in_progress() && op.target.as_ref() == Some(node));
    let specs = tasks.map(|task| task.spec.clone()).chain(operations.flat_map(|op| arriving_specs(snapshot, op)));
    specs.flat_map(|spec| Vec::from_iter(control::pushed_images(snapshot, &spec))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Task, Timestamp, testing};
    use std::sync::Arc;
    use store::{Change, Store, Transaction};

    #[test]
    fn only_assigned_tasks_that_may_still_run_grant_access() {
        use TaskState::{Assigned, Complete, Failed, Pending, Preparing, Ready, Running, Shutdown};
        for (desired, state, expected) in [
            (Running, Assigned, true),
            (Running, Running, true),
            (Ready, Preparing, true),
            (Complete, Preparing, true),
            (Running, Pending, false),
            (Running, Failed, false),
            (Shutdown, Running, false),
        ] {
            let mut task = Task { desired, ..testing::task() };
            task.status.state = state;
            let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
            (container.image, container.is_image_pushed) = (format!("web:1@sha256:{}", "a".repeat(64)), true);
            let (node, store) = (task.node_id.clone().unwrap(), Store::new());
            let changes = vec![Change::Put(task.into())];
            store.apply(1, &Transaction { changes, ..Transaction::new(Timestamp(1)) }).unwrap();
            assert_eq!(
                downloadable_images(&store.snapshot(), &node).len(),
                usize::from(expected),
                "{desired:?} {state:?}"
            );
            assert!(downloadable_images(&store.snapshot(), &testing::id(9)).is_empty());
        }
    }
}
