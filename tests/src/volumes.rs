//! Test helpers that inspect a swarm's volumes, start volume operations such as moves, and wait for those operations.

use crate::{ApiClient, Cluster, Outcome, wait};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// How long an operation may take to reach a state. The swarm retries a failing operation for about 90 seconds.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(180);

/// A volume operation, and the manager through which it is observed.
pub struct Operation {
    api: ApiClient,
    id: String,
}

/// Returns the swarm's record of a volume.
pub async fn inspect(api: &ApiClient, volume: &str) -> Outcome<Value> {
    Ok(api.get(&format!("/swarmlite/volumes/{volume}")).await?)
}

/// Returns the index of the node that stores a volume's current (not stale) copy. First waits until such a copy exists
/// and no operation is in progress. Fails if there are several current copies.
pub async fn current_node(cluster: &Cluster, api: &ApiClient, volume: &str) -> Outcome<usize> {
    let record = wait::until(&format!("volume {volume} is idle"), OPERATION_TIMEOUT, || async {
        let record = inspect(api, volume).await?;
        if record["Operation"].is_null() && record["Copies"][0].is_object() {
            Ok(record)
        } else {
            Err(record.to_string())
        }
    })
    .await?;
    let node = cluster.nodes.iter().position(|node| record["Copies"][0]["Node"]["ID"] == node.id.as_str());
    node.filter(|_| record["Copies"][1].is_null()).ok_or_else(|| format!("expected exactly one current copy: {record}"))
}

/// Returns the directory with a volume's data on `node`. The node must have its own Docker Engine.
pub async fn directory(cluster: &Cluster, node: usize, volume: &str) -> Outcome<PathBuf> {
    let found = cluster.private_engines[node].api().get(&format!("/volumes/{volume}")).await?;
    found["Mountpoint"].as_str().map(PathBuf::from).ok_or_else(|| format!("no mount point in {found}"))
}

// === impl Operation ===

impl Operation {
    /// Returns the existing operation with this ID.
    pub fn with_id(api: &ApiClient, id: &str) -> Self {
        Self { api: api.clone(), id: id.to_owned() }
    }

    /// Starts to move a volume to the node with this ID.
    pub async fn start_move(api: &ApiClient, volume: &str, node: &str) -> Outcome<Self> {
        let started = api.post(&format!("/swarmlite/volumes/{volume}/move"), &json!({ "Node": node })).await?;
        Ok(Self::with_id(api, started["ID"].as_str().ok_or_else(|| format!("no ID in {started}"))?))
    }

    /// Returns the operation's present state.
    pub async fn get(&self) -> Outcome<Value> {
        Ok(self.api.get(&format!("/swarmlite/volume-operations/{}", self.id)).await?)
    }

    /// Waits until `condition` holds, and returns the operation. Fails immediately if the operation finishes and the
    /// condition does not hold.
    pub async fn until(&self, expectation: &str, condition: impl Fn(&Value) -> bool) -> Outcome<Value> {
        let state = wait::until(expectation, OPERATION_TIMEOUT, || async {
            let state = self.get().await?;
            if condition(&state) || state["Phase"] == "finished" { Ok(state) } else { Err(state.to_string()) }
        })
        .await?;
        if condition(&state) { Ok(state) } else { Err(format!("{expectation}: the operation finished as {state}")) }
    }

    /// Waits until the operation reports an outcome, which must equal `outcome`. The operation's cleanup may still be
    /// running.
    pub async fn expect_outcome(&self, outcome: &str) -> Outcome<Value> {
        let state = self.until("the operation has an outcome", |state| state["Outcome"] != "").await?;
        if state["Outcome"] == outcome { Ok(state) } else { Err(format!("expected the outcome {outcome}: {state}")) }
    }
}

/// Returns what the loss of the node with a stack's data would cost, as `status` reports it.
pub async fn node_loss(api: &ApiClient, stack: &str) -> Outcome<Value> {
    Ok(api.get(&format!("/swarmlite/status?stack={stack}")).await?["Stacks"][0]["NodeLosses"][0].take())
}

/// Waits until the stack would fail over by itself, from a round that has begun after the call. Returns [`node_loss`].
pub async fn next_round(api: &ApiClient, stack: &str, limit: Duration) -> Outcome<Value> {
    let mut last = node_loss(api, stack).await?;
    for _ in 0..2 {
        last = wait::until_command("the standby has another round", limit, || async {
            let now = node_loss(api, stack).await?;
            if now["Automatic"] == true && now["StandbyAt"] != last["StandbyAt"] {
                Ok(now)
            } else {
                Err(now.to_string())
            }
        })
        .await?;
    }
    Ok(last)
}
