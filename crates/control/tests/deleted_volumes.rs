//! Tests that a volume pins no task after a user has deleted it from its node's engine.
use crate::volume_operations_swarm::{Swarm, name};
use crate::volumes::mounting;
use model::*;
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;
use swarmlite_control::change::service;
use tokio::time::sleep;

/// Longer than the interval at which the leader asks a node.
const ROUND: Duration = Duration::from_secs(15);

fn away_from(node: &NodeId) -> Arc<TaskSpec> {
    let mut spec = mounting(&["rows"]);
    spec.placement.get_or_insert_default().constraints = vec![format!("node.id!={node}").parse().unwrap()];
    Arc::new(spec)
}

/// Replaces the service `db` by one that may not run on `home`.
async fn recreate_elsewhere(swarm: &Swarm, home: &NodeId) {
    swarm.commit(service::remove(&swarm.service("db").id, swarm.now())).await;
    sleep(ROUND).await;
    let mut new = testing::service("db");
    new.spec.task = away_from(home);
    swarm.commit(Transaction::new(swarm.now()).create(new).clone()).await;
    sleep(ROUND).await;
    assert_eq!(swarm.running_on("db"), None);
}

#[tokio::test(start_paused = true)]
async fn volume_is_forgotten_only_if_its_node_says_that_a_user_deleted_it() {
    let swarm = Swarm::start().await;
    let home = swarm.create("db", &["rows"], &[]).await;
    recreate_elsewhere(&swarm, &home).await;
    swarm.state().data.remove(&(home.clone(), name("rows"))).unwrap();
    sleep(2 * ROUND).await;
    assert_eq!(swarm.running_on("db"), None, "a lost volume keeps its task waiting");
    swarm.state().deleted.push((home, name("rows")));
    sleep(ROUND).await;
    let nodes: Vec<NodeId> = swarm.volume("rows").copies.iter().map(|copy| copy.node.clone()).collect();
    assert_eq!(nodes, [swarm.running_on("db").unwrap()]);
}
