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
async fn volume_is_forgotten_only_after_its_node_says_that_it_is_gone() {
    let swarm = Swarm::start().await;
    let home = swarm.create("db", &["rows"], &[]).await;
    recreate_elsewhere(&swarm, &home).await;
    swarm.state().failing.insert("inspect", VolumeFailure::transient("the engine is down"));
    swarm.state().data.remove(&(home.clone(), name("rows"))).unwrap();
    sleep(ROUND).await;
    assert_eq!(swarm.running_on("db"), None);
    swarm.state().failing.clear();
    sleep(ROUND).await;
    let nodes: Vec<NodeId> = swarm.volume("rows").copies.iter().map(|copy| copy.node.clone()).collect();
    assert_eq!(nodes, [swarm.running_on("db").unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn lost_volume_with_a_backup_keeps_its_task_waiting() {
    let swarm = Swarm::start().await;
    let home = swarm.create("db", &["rows"], &[]).await;
    let mut volume = Volume::clone(&swarm.volume("rows"));
    let backup = BackupInfo {
        id: "1".into(),
        time: swarm.now(),
        swarm: String::new(),
        bytes: None,
        files: 0,
        is_on_own_disk: false,
    };
    volume.backup.last_success = Some(backup);
    swarm.update(volume).await;
    recreate_elsewhere(&swarm, &home).await;
    swarm.state().data.remove(&(home, name("rows"))).unwrap();
    sleep(ROUND).await;
    assert_eq!(swarm.running_on("db"), None);
}

#[tokio::test(start_paused = true)]
async fn lost_volume_of_a_service_that_nobody_stopped_keeps_its_task_waiting() {
    let swarm = Swarm::start().await;
    let home = swarm.create("db", &["rows"], &[]).await;
    swarm
        .update(Node {
            spec: NodeSpec { availability: Availability::Pause, ..NodeSpec::default() },
            ..Node::clone(swarm.snapshot().node(&home).unwrap())
        })
        .await;
    let mut task = Task::clone(swarm.snapshot().tasks().next().unwrap());
    task.status.state = TaskState::Failed;
    swarm.update(task).await;
    swarm.state().data.remove(&(home, name("rows"))).unwrap();
    sleep(2 * ROUND).await;
    assert_eq!(swarm.running_on("db"), None);
}
