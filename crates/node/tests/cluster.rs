//! Tests of membership changes and their effect on tasks. The tests run complete nodes in one process, on loopback
//! addresses. Each node uses the embedded engine, which simulates Docker.

use crate::support::{Host, cluster, create, service, state, until, until_running};
use api::{LocalState, NotManager, Swarm as _};
use model::{Role, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;

fn leader(hosts: &[Host]) -> Option<usize> {
    hosts.iter().position(|h| {
        h.node.as_ref().is_some_and(|n| n.raft().is_some_and(|r| r.leader.is_some() && r.leader == n.local().node_id))
    })
}

// Promise: node-resume
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_survives_a_leader_restart() {
    let mut hosts = cluster(3, 2).await;
    let id = create(&hosts[1], "web", 5).await;
    let before = until_running(&hosts[2], &id, 5).await;
    let nodes: std::collections::BTreeSet<_> = before.iter().map(|(_, node)| node.clone()).collect();
    assert_eq!(nodes.len(), 5, "five replicas spread over five nodes");

    let gone = leader(&hosts).expect("a leader");
    // Only the daemon stops; its containers keep running.
    hosts[gone].halt().await;
    let other = (gone + 1) % 3;
    // Create a service while the old leader is stopped, which requires a new leader. The old leader then returns before
    // it is marked down, as in an upgrade.
    let second = create(&hosts[other], "second", 2).await;
    hosts[gone].boot().await;
    until_running(&hosts[other], &second, 2).await;
    until("the old leader to follow", async || {
        let view = hosts[gone].node().raft()?;
        (view.managers.len() == 3 && view.leader.is_some()).then_some(())
    })
    .await;
    let after = until_running(&hosts[gone], &id, 5).await;
    assert_eq!(before, after, "no task was restarted by a leader change and a daemon's restart");
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: manager-learner
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_promoted_and_demoted_and_leave() {
    let mut hosts = cluster(1, 2).await;
    let set_role = async |hosts: &[Host], n: usize, role: Role| {
        let id = hosts[n].id();
        until("the role to be written", async || {
            let state = state(&hosts[0]).await;
            let mut node = model::Node::clone(state.node(&id)?);
            node.spec.role = role;
            let mut tx = Transaction::new(Timestamp(1));
            tx.update(node);
            hosts[0].store().propose(tx).await.ok()
        })
        .await;
    };
    let voters = async |hosts: &[Host], count: usize| {
        until("the voters", async || {
            let view = hosts[0].node().raft()?;
            (view.managers.values().filter(|m| m.voter).count() == count && view.managers.len() == count).then_some(())
        })
        .await;
    };
    set_role(&hosts, 1, Role::Manager).await;
    set_role(&hosts, 2, Role::Manager).await;
    voters(&hosts, 3).await;
    until("the promoted node to serve reads", async || hosts[1].node().store().ok()?.current().await.ok()).await;

    set_role(&hosts, 1, Role::Worker).await;
    voters(&hosts, 2).await;
    until("the demoted node to become a worker", async || {
        (hosts[1].node().local().state == LocalState::Worker).then_some(())
    })
    .await;
    assert!(hosts[1].node().store().is_err(), "a worker has no store");
    // Promoted again, it joins as a new Raft member.
    set_role(&hosts, 1, Role::Manager).await;
    voters(&hosts, 3).await;
    // Demote the node, then promote it as soon as it is out of the Raft group. The node must rejoin even if it has not
    // yet noticed the demotion.
    let id = hosts[1].id();
    set_role(&hosts, 1, Role::Worker).await;
    until("the node to leave the Raft group", async || {
        state(&hosts[0]).await.node(&id).is_some_and(|n| n.manager.is_none()).then_some(())
    })
    .await;
    set_role(&hosts, 1, Role::Manager).await;
    voters(&hosts, 3).await;

    hosts[2].node().leave(true).await.expect("it leaves");
    assert_eq!(hosts[2].node().local().state, LocalState::Inactive);
    voters(&hosts, 2).await;
    for host in &mut hosts {
        host.halt().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_can_leave_as_soon_as_it_is_demoted() {
    let mut hosts = cluster(3, 0).await;
    // The first host leads, so it is demoted as the leader, and the second as a follower or its successor.
    for demoted in &hosts[..2] {
        demoted.node().wait_for_own_demotion().await.expect("a manager has nothing to wait for");
        assert_eq!(demoted.node().local().state, LocalState::Manager);
        let id = demoted.id();
        until("the role to be written", async || {
            let mut node = model::Node::clone(state(&hosts[2]).await.node(&id)?);
            node.spec.role = Role::Worker;
            let mut tx = Transaction::new(Timestamp(1));
            tx.update(node);
            hosts[2].store().propose(tx).await.ok()
        })
        .await;
        hosts[2].node().wait_for_role(&id, Role::Worker).await.expect("the demotion completes");
        demoted.node().wait_for_own_demotion().await.expect("the node notices its demotion");
        assert_eq!(demoted.node().local().state, LocalState::Worker);
        demoted.node().leave(false).await.expect("it leaves");
    }
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: manager-quorum
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_can_stop_as_soon_as_a_role_change_is_complete() {
    let mut hosts = cluster(1, 2).await;
    let ids = Vec::from_iter(hosts.iter().map(Host::id));
    let change_role = async |by: &Host, of: usize, role: Role| {
        until("the role to be written", async || {
            let mut node = model::Node::clone(state(by).await.node(&ids[of])?);
            node.spec.role = role;
            let mut tx = Transaction::new(Timestamp(1));
            tx.update(node);
            by.store().propose(tx).await.ok()
        })
        .await;
        by.node().wait_for_role(&ids[of], role).await.expect("the change completes");
    };
    change_role(&hosts[0], 1, Role::Manager).await;
    change_role(&hosts[0], 2, Role::Manager).await;
    hosts[0].halt().await;
    // The first demotion is that of a stopped node, and the second that of the manager that reports it.
    change_role(&hosts[1], 0, Role::Worker).await;
    change_role(&hosts[1], 1, Role::Worker).await;
    hosts[1].halt().await;
    create(&hosts[2], "web", 1).await;
    hosts[2].halt().await;
}

// Promise: agent-leaves
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_stops_containers_concurrently() {
    let hosts = cluster(1, 0).await;
    let mut service = service("slow", 4);
    Arc::make_mut(&mut service.spec.task).container_mut().expect("a container").image = "stubborn".into();
    let id = service.id.clone();
    let mut tx = Transaction::new(Timestamp(1));
    tx.create(service);
    hosts[0].store().propose(tx).await.expect("the service is created");
    until_running(&hosts[0], &id, 4).await;
    let began = tokio::time::Instant::now();
    let error = async || until("the node to report that it is leaving", async || hosts[0].node().store().err()).await;
    let (left, error) = tokio::join!(hosts[0].node().leave(true), error());
    left.expect("it leaves");
    assert_eq!(error, NotManager::Leaving);
    // Each container uses its whole 10 s grace period, so stopping all four in sequence would take 40 s.
    assert!(began.elapsed() < Duration::from_secs(30), "{:?}", began.elapsed());
    assert_eq!(hosts[0].node().local().state, LocalState::Inactive);
    assert_eq!(hosts[0].engine.containers(), []);
}
