//! Tests moving a volume between complete nodes, which communicate over the control port (2377).

use crate::support::{cluster, running, service, state, until, until_running};
use api::Swarm as _;
use features::volume_operations::start_move;
use model::{
    ContainerSpec, Mount, OperationOutcome, OperationPhase, TaskSpec, Timestamp, VolumeName, VolumeRequest,
    VolumeResponse, testing,
};
use seams::Clock as _;
use std::sync::Arc;
use store::Transaction;

/// The volume moves through every node, so the leader takes each role at least once: sender, receiver, and relay
/// between two other nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_and_its_task_move_between_nodes() {
    let mut hosts = cluster(2, 1).await;
    let leader = &hosts[0];
    let now = || Timestamp::from_unix(leader.clock.unix_now());
    let volume: VolumeName = "data".parse().unwrap();
    let mounts = vec![Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }];
    let container = ContainerSpec { image: "db:1".into(), mounts, ..Default::default() };
    let mut db = service("db", 1);
    db.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..Default::default() });
    let mut tx = Transaction::new(now());
    tx.create(db.clone());
    leader.store().propose(tx).await.unwrap();
    let (_, first_node) = until_running(leader, &db.id, 1).await.remove(0);
    until("the volume's record", async || state(leader).await.volume(&volume).map(drop)).await;
    let first = hosts.iter().position(|host| host.id() == first_node).unwrap();

    // Larger than one chunk of the data channel.
    let large = "x".repeat(600_000);
    for step in 0..hosts.len() {
        let (source, target) = (&hosts[(first + step) % hosts.len()], &hosts[(first + step + 1) % hosts.len()]);
        let content = [large.as_str(), &format!("before move {step}")].map(str::to_owned);
        source.engine.put_volume("data", &content.each_ref().map(String::as_str));
        let id = testing::id(step as u64 + 1);
        let started = start_move(&state(leader).await, &volume, Some(&target.id()), None, Clone::clone(&id), now());
        leader.store().propose(started.unwrap().transaction).await.unwrap();
        let outcome = until("the move to finish", async || {
            let operation = state(leader).await.volume_operation(&id)?.clone();
            operation.outcome.clone().filter(|_| operation.phase == OperationPhase::Finished)
        });
        assert_eq!(outcome.await, OperationOutcome::Succeeded);
        assert!(target.engine.volume_content("data").unwrap() == content);
        until("the task to run on the target", async || {
            matches!(&running(&state(leader).await, &db.id)[..], [(_, node)] if *node == target.id()).then_some(())
        })
        .await;
    }

    let request = VolumeRequest::Inspect { volumes: vec![volume.clone()], allow_cached: false, allow_partial: false };
    let response = hosts[1].node().call_volume(&hosts[2].id(), request).await.unwrap();
    assert!(
        matches!(&response, VolumeResponse::Usage { volumes, .. } if volumes.contains_key(&volume)),
        "{response:?}"
    );
    for host in &mut hosts {
        host.halt().await;
    }
}
