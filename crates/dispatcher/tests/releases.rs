//! Tests that a node of an unsupported release, or one that was downgraded, gets no session.

use crate::common::*;
use model::persisted::{FORMAT, PREVIOUS_FORMAT, encode};
use model::{Node, NodeDescription, NodeId, NodeState, Timestamp};
use rpc::proto::cluster::{ReportRequest, SessionReport};
use rpc::proto::dispatcher::SessionRequest;
use rpc::proto::dispatcher::session_request::Body;
use std::time::Duration;
use store::{StoreClient, Transaction};

/// The format that node 1 has stored, the one that it reports, and the reason for its refusal.
const CASES: [(u32, u32, Option<&str>); 4] = [
    (PREVIOUS_FORMAT - 1, PREVIOUS_FORMAT - 1, Some("a release before 0.6.0")),
    (PREVIOUS_FORMAT - 1, FORMAT, None),
    (PREVIOUS_FORMAT, PREVIOUS_FORMAT, None),
    (FORMAT, PREVIOUS_FORMAT, Some("an upgrade cannot be undone")),
];

async fn manager_with(stored: u32) -> Manager {
    let (manager, mut tx) = (Manager::start().await, Transaction::new(Timestamp(2)));
    let mut node = Node::clone(manager.store.local().node(&id(1)).expect("the node exists"));
    node.description.as_mut().expect("a description").reads_format = stored;
    tx.update(node);
    manager.store.propose(tx).await.expect("the update commits");
    tokio::time::sleep(Duration::from_millis(10)).await;
    manager
}

fn described(reads_format: u32) -> Vec<u8> {
    encode(&NodeDescription { hostname: "h1".into(), reads_format, ..Default::default() }).expect("it encodes")
}

// Promise: upgrade-refusal
#[tokio::test(start_paused = true)]
async fn session_is_refused_by_name() {
    for (stored, reported, reason) in CASES {
        let manager = manager_with(stored).await;
        let first = SessionRequest { body: Some(Body::Description(described(reported))), ..Default::default() };
        let mut messages = manager.client(1).session(tokio_stream::iter([first])).await.expect("a call").into_inner();
        match (messages.message().await, reason) {
            (Ok(Some(_)), None) => {}
            (Err(status), Some(reason)) => {
                let text = status.message();
                assert!(text.starts_with("node h1 is refused") && text.contains(reason), "{text}");
            }
            (other, _) => panic!("{stored}, then {reported}: {:?}", other.map(|message| message.is_some())),
        }
    }
}

// Promise: upgrade-refusal
#[tokio::test(start_paused = true)]
async fn leader_ignores_such_a_session_with_another_manager() {
    for (stored, reported, reason) in CASES {
        let manager = manager_with(stored).await;
        let (node_id, description) = (id::<NodeId>(1).to_string(), described(reported));
        let sessions = vec![SessionReport { node_id, description, ..Default::default() }];
        let report = ReportRequest { sessions, ..Default::default() };
        manager.leader_client.reports.report(report).await.expect("the leader takes the report");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let format = manager.store.local().node(&id(1)).expect("the node exists").format();
        let expected = if reason.is_none() { (true, reported) } else { (false, stored) };
        assert_eq!((manager.state(1) == NodeState::Ready, format), expected, "{stored}, then {reported}");
    }
}
