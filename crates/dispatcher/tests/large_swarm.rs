//! Tests of failure detection in a swarm whose timeouts are longer than its heartbeat interval suggests.

use crate::common::{Manager, Session, id, node};
use model::{NodeState, Timestamp};
use std::time::Duration;
use store::{StoreClient, Transaction};
use tokio::time::{Instant, sleep};

// Promise: node-down-large
#[tokio::test(start_paused = true)]
async fn missed_node_is_down_after_six_intervals_and_stays_down() {
    let manager = Manager::start().await;
    let mut tx = Transaction::new(Timestamp(1));
    for n in 4..=5000 {
        tx.create(node(n, NodeState::Down));
        if n % 1000 == 0 {
            let full = std::mem::replace(&mut tx, Transaction::new(Timestamp(1)));
            manager.store.propose(full).await.expect("the nodes commit");
        }
    }
    // A new leader uses only the long timeouts.
    sleep(Duration::from_secs(15)).await;
    let mut sessions = Vec::new();
    for n in 1..=3 {
        sessions.push(Session::open(&mut manager.client(n)).await.expect("the session opens"));
    }
    let last_heartbeat = Instant::now();
    assert_eq!(sessions[0].first.heartbeat_period_ms, 1000);
    sessions[..2].iter().for_each(|session| session.keep_alive(&manager.tasks));
    manager.until(|state| state.node(&id(3)).is_some_and(|n| n.status.state == NodeState::Down)).await;
    assert_eq!(last_heartbeat.elapsed().as_secs_f64().round() as u64, 6);
    // A new leader would receive the old heartbeat again, because the session has not expired.
    manager.term.send_replace(2);
    sleep(Duration::from_secs(2)).await;
    assert_eq!([1, 2, 3].map(|n| manager.state(n)), [NodeState::Ready, NodeState::Ready, NodeState::Down]);
    sessions[2].keep_alive(&manager.tasks);
    manager.until(|state| state.node(&id(3)).is_some_and(|n| n.status.state == NodeState::Ready)).await;
}
