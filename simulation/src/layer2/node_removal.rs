//! The removal of a worker that is lost for good. A run is far shorter than the day after which the tasks of a node that
//! is down are orphaned, so only this removal and a large clock error orphan tasks.

use super::manager::ManagerProcess;
use super::runtime::within;
use super::world::World;
use model::NodeId;
use std::time::Duration;
use store::{ProposeError, Snapshot, StoreClient as _};

/// L3: how long the removal may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `node rm` on the leader.
pub(super) async fn remove_node(world: &World, id: NodeId) -> Result<(), String> {
    world.event("admin", format_args!("removes {}", world.name_of(&id)));
    let process = world.leader().and_then(|leader| world.manager(leader).process()).ok_or("there is no leader")?;
    let removal = process.run(|process| async move { propose_removal(&process, &id).await });
    within(TIMEOUT, removal).await.flatten().ok_or("the leader did not answer")?
}

/// Like the API, it validates the request again after a conflict.
async fn propose_removal(process: &ManagerProcess, id: &NodeId) -> Result<(), String> {
    loop {
        let state = process.client.current().await.map_err(|error| error.to_string())?;
        let node = state.node(id).ok_or("the node does not exist")?;
        let removal = control::change::node::remove(&state, node, false, None, process.wall());
        match process.client.propose(removal.map_err(|rejection| format!("{rejection:?}"))?).await {
            Err(ProposeError::Conflict(_)) => {}
            outcome => return outcome.map(drop).map_err(|error| error.to_string()),
        }
    }
}

/// Finds a task that has not ended, although its node was removed.
pub(super) fn find_task_of_removed_node(state: &Snapshot) -> Option<String> {
    let mut unfinished = state.tasks().filter(|task| !task.status.state.is_terminal());
    let task = unfinished.find(|task| task.node_id.as_ref().is_some_and(|id| state.node(id).is_none()))?;
    Some(format!("task {} is {}, although its node was removed", task.id, task.status.state))
}
