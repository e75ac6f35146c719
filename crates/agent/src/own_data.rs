//! Finds out which data a node has, before it leaves its swarm.

use crate::NodeNetworks;
use crate::standalone::ManagerSession;
use rpc::proto::dispatcher::ListDataRequest;
use std::time::Duration;

/// How long a node that leaves waits for a manager's response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a line for each volume and host path whose data only this node has, or `None` if no manager tells.
pub async fn data_known_to_managers(node: &NodeNetworks) -> Option<Vec<String>> {
    let ManagerSession { mut client, session_id } = node.standalone.current_session()?;
    let response = tokio::time::timeout(TIMEOUT, client.list_data(ListDataRequest { session_id })).await;
    Some(response.ok()?.ok()?.into_inner().lines)
}
