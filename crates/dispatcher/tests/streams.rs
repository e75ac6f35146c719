//! Tests of sessions and assignment streams through the gRPC service. A session carries a node's heartbeats to a
//! manager, and an assignment stream carries the node's tasks to its agent. A `Position` is the Raft term and index
//! that the agent has seen.

use crate::common::{Client, Manager, Session, heartbeat, id, task};
use model::{NodeState, Task, TaskId, TaskState};
use rpc::proto::dispatcher::assignments_message::Kind;
use rpc::proto::dispatcher::session_request::Body;
use rpc::proto::dispatcher::{AssignmentsMessage, AssignmentsRequest, Goodbye, Position, SessionRequest};
use std::time::Duration;
use store::{Change, Object, StoreClient as _, Transaction};
use tokio::time::Instant;
use tonic::{Code, Streaming};

async fn assignments(client: &mut Client, session: &Session, have: Option<Position>) -> Streaming<AssignmentsMessage> {
    let request = AssignmentsRequest { session_id: session.id.clone(), have, ..Default::default() };
    client.assignments(request).await.expect("the session is valid").into_inner()
}

async fn next(stream: &mut Streaming<AssignmentsMessage>) -> AssignmentsMessage {
    let message = tokio::time::timeout(Duration::from_secs(10), stream.message()).await;
    message.expect("a message comes").expect("no error").expect("an open stream")
}

fn put(message: &AssignmentsMessage) -> Vec<u64> {
    let tasks = message.put.iter().map(|b| model::persisted::decode::<Task>(b).expect("a task"));
    tasks.map(|t| t.id.as_str().parse().expect("digits")).collect()
}

fn removed(message: &AssignmentsMessage) -> Vec<u64> {
    message.remove.iter().map(|id| id.parse().expect("digits")).collect()
}

// Promise: agent-own
#[tokio::test(start_paused = true)]
async fn node_gets_complete_set_then_changes() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    let mut stopped = task(11, 1, TaskState::Running);
    stopped.desired = TaskState::Shutdown;
    let tasks =
        [task(10, 1, TaskState::Assigned), stopped, task(12, 1, TaskState::Pending), task(13, 2, TaskState::Assigned)];
    let index = manager.put(tasks).await;
    let mut stream = assignments(&mut client, &session, None).await;
    let first = next(&mut stream).await;
    assert_eq!((first.kind(), put(&first)), (Kind::Complete, vec![10, 11]));
    assert!(first.position.unwrap().index <= index);
    tokio::time::sleep(Duration::from_secs(1)).await;

    // The first change after an idle period is sent immediately, and later ones are batched.
    let quiet = Instant::now();
    manager.put([task(12, 1, TaskState::Assigned)]).await;
    let second = next(&mut stream).await;
    assert_eq!((second.kind(), put(&second), second.follows), (Kind::Incremental, vec![12], first.position));
    assert_eq!(quiet.elapsed(), Duration::ZERO);
    manager.put([task(14, 1, TaskState::Assigned)]).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    manager.remove(10).await;
    let third = next(&mut stream).await;
    assert_eq!((put(&third), removed(&third), third.follows), (vec![14], vec![10], second.position));
    assert_eq!(quiet.elapsed(), Duration::from_millis(20));
    assert!(third.position.unwrap().index >= index + 3);
}

#[tokio::test(start_paused = true)]
async fn large_batch_is_sent_immediately() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    let mut stream = assignments(&mut client, &session, None).await;
    next(&mut stream).await;
    let start = Instant::now();
    manager.put((1000..1100).map(|n| task(n, 1, TaskState::Assigned))).await;
    assert_eq!(next(&mut stream).await.put.len(), 100);
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn reported_status_is_not_sent_back() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    let mut stream = assignments(&mut client, &session, None).await;
    next(&mut stream).await;
    manager.put([task(10, 1, TaskState::Running)]).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut shutdown = task(10, 1, TaskState::Running);
    shutdown.desired = TaskState::Shutdown;
    manager.put([shutdown]).await;
    let message = next(&mut stream).await;
    let sent: Task = model::persisted::decode(&message.put[0]).unwrap();
    assert_eq!((message.put.len(), sent.desired), (1, TaskState::Shutdown));
}

// Promise: agent-any-manager
#[tokio::test(start_paused = true)]
async fn stream_resumes_from_the_agents_position() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.put([task(10, 1, TaskState::Assigned), task(11, 1, TaskState::Assigned)]).await;
    let mut stream = assignments(&mut client, &session, None).await;
    let mut have = next(&mut stream).await.position;
    drop(stream);
    manager.put([task(12, 1, TaskState::Assigned), task(20, 2, TaskState::Assigned)]).await;
    manager.remove(10).await;
    manager.remove(20).await;
    let mut stream = assignments(&mut client, &session, have).await;
    let resumed = next(&mut stream).await;
    assert_eq!((resumed.kind(), resumed.follows), (Kind::Incremental, have));
    have = resumed.position;
    let mut seen = (put(&resumed), removed(&resumed));
    while have.unwrap().index < manager.store.local().index() {
        let more = next(&mut stream).await;
        assert_eq!(more.follows, have);
        have = more.position;
        seen.0.extend(put(&more));
        seen.1.extend(removed(&more));
    }
    assert_eq!(seen, (vec![12], vec![10]));
    // If nothing has changed, the resumed stream starts with an empty message.
    drop(stream);
    let again = next(&mut assignments(&mut client, &session, have).await).await;
    assert_eq!((again.kind(), again.put.len(), again.remove.len()), (Kind::Incremental, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn position_before_history_gets_complete_set() {
    let manager = Manager::start().await;
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    // The position predates this manager's history.
    let message =
        next(&mut assignments(&mut client, &session, Some(Position { term: 1, index: 0, ..Default::default() })).await)
            .await;
    assert_eq!((message.kind(), put(&message)), (Kind::Complete, vec![10]));
}

#[tokio::test(start_paused = true)]
async fn small_swarm_keeps_a_short_removal_history() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.put([task(10, 1, TaskState::Assigned), task(11, 1, TaskState::Assigned)]).await;
    let have = next(&mut assignments(&mut client, &session, None).await).await.position;
    manager.remove(11).await;
    for n in 100..400 {
        manager.put([task(n, 2, TaskState::Assigned)]).await;
        manager.remove(n).await;
    }
    let message = next(&mut assignments(&mut client, &session, have).await).await;
    assert_eq!((message.kind(), put(&message)), (Kind::Complete, vec![10]));
}

// Promise: S28
#[tokio::test(start_paused = true)]
async fn stale_manager_waits_then_rejects_the_stream() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    let index = manager.store.local().index();
    // The leader confirms that the log has no such index.
    let lost = Position { term: 1, index: index + 10, ..Default::default() };
    let status = assignments(&mut client, &session, Some(lost)).await.message().await.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange);
    assert!(status.message().contains("restored from an older copy"), "{status}");
    let ahead = Position { term: 7, index, ..Default::default() };
    let mut stream = assignments(&mut client, &session, Some(ahead)).await;
    let status = stream.message().await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("behind"), "{status}");
    // The agent's position has a newer Raft term. The stream waits until this manager reaches that term.
    let mut stream = assignments(&mut client, &session, Some(Position { term: 7, index, ..Default::default() })).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    manager.term.send_replace(7);
    assert_eq!(next(&mut stream).await.position.unwrap().term, 7);
}

// Promise: agent-own
#[tokio::test(start_paused = true)]
async fn non_members_are_rejected_and_lose_sessions() {
    let manager = Manager::start().await;
    let status = Session::open(&mut manager.client(77)).await.err().unwrap();
    assert_eq!(status.code(), Code::PermissionDenied);
    let mut client = manager.client(1);
    let mut session = Session::open(&mut client).await.unwrap();
    let foreign = AssignmentsRequest { session_id: session.id.clone(), have: None, ..Default::default() };
    assert_eq!(manager.client(2).assignments(foreign).await.unwrap_err().code(), Code::FailedPrecondition);
    let mut tx = Transaction::new(model::Timestamp(9));
    tx.changes.push(Change::Remove(id::<model::NodeId>(1).into()));
    manager.store.propose(tx).await.unwrap();
    let ended = loop {
        match session.messages.message().await {
            Ok(Some(_)) => {}
            other => break other,
        }
    };
    assert_eq!(ended.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn call_without_certificate_is_rejected() {
    use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
    use rpc::proto::dispatcher::dispatcher_server::DispatcherServer;
    let manager = Manager::start().await;
    let mut client = DispatcherClient::new(DispatcherServer::new(manager.dispatcher.clone()));
    let status = client.assignments(AssignmentsRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn session_streams_cluster_changes() {
    let manager = Manager::start().await;
    let mut session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    assert_eq!((session.first.desired_role.as_str(), session.first.heartbeat_period_ms), ("worker", 1000));
    assert_eq!((session.first.raft_heartbeat_tick, session.first.raft_election_tick), (1, 10));
    assert_eq!(session.first.availability, "active");
    let mut node = model::Node::clone(manager.store.local().node(&id(1)).unwrap());
    (node.spec.role, node.spec.availability) = (model::Role::Manager, model::Availability::Drain);
    node.manager = Some(model::ManagerStatus { raft_id: 1, addr: "10.0.0.1:2377".into() });
    let mut tx = Transaction::new(model::Timestamp(9));
    tx.changes.push(Change::Put(Object::from(node)));
    manager.store.propose(tx).await.unwrap();
    let message = session.messages.message().await.unwrap().unwrap();
    assert_eq!((message.desired_role.as_str(), message.availability.as_str()), ("manager", "drain"));
    assert_eq!(message.managers.iter().map(|m| m.addr.as_str()).collect::<Vec<_>>(), ["10.0.0.1:2377"]);
    let mut cluster = model::Cluster::clone(manager.store.local().cluster().unwrap());
    cluster.spec.heartbeat_period = Duration::from_secs(3);
    cluster.spec.raft.ticks = model::RaftTicks { heartbeat: 2, election: 30 };
    let mut tx = Transaction::new(model::Timestamp(10));
    tx.changes.push(Change::Put(Object::from(cluster)));
    manager.store.propose(tx).await.unwrap();
    let message = session.messages.message().await.unwrap().unwrap();
    assert_eq!(message.heartbeat_period_ms, 3000);
    assert_eq!((message.raft_heartbeat_tick, message.raft_election_tick), (2, 30));
}

#[tokio::test(start_paused = true)]
async fn session_marks_node_ready_and_timeout_down() {
    let manager = Manager::start().await;
    let mut others = Vec::new();
    for n in [2, 3] {
        let session = Session::open(&mut manager.client(n)).await.unwrap();
        session.keep_alive(&manager.tasks);
        others.push(session);
    }
    let mut session = Session::open(&mut manager.client(1)).await.unwrap();
    let opened = Instant::now();
    manager.until(|s| s.nodes().all(|n| n.status.state == NodeState::Ready)).await;
    assert!(opened.elapsed() < Duration::from_millis(500));
    assert_eq!(manager.store.local().node(&id(1)).unwrap().description.as_ref().unwrap().hostname, "host");
    session.requests.send(heartbeat()).await.unwrap();
    // Gossip suspects the node two seconds after its last heartbeat.
    tokio::time::sleep(Duration::from_secs(2)).await;
    manager.suspects.send_replace([id(1)].into());
    manager.until(|s| s.node(&id(1)).unwrap().status.state == NodeState::Down).await;
    assert!(opened.elapsed() <= Duration::from_secs(4), "{:?}", opened.elapsed());
    assert_eq!(manager.store.local().node(&id(1)).unwrap().status.message, "heartbeat failure");
    assert_eq!(session.messages.message().await.unwrap_err().code(), Code::Aborted);
    // The node returns.
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.until(|s| s.node(&id(1)).unwrap().status.state == NodeState::Ready).await;
}

// Promise: node-goodbye
#[tokio::test(start_paused = true)]
async fn goodbye_is_recorded_immediately() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    manager.until(|s| s.node(&id(1)).unwrap().status.state == NodeState::Ready).await;
    session
        .requests
        .send(SessionRequest { body: Some(Body::Goodbye(Goodbye {})), ..Default::default() })
        .await
        .unwrap();
    let start = Instant::now();
    manager.until(|s| s.node(&id(1)).unwrap().status.state == NodeState::Disconnected).await;
    assert!(start.elapsed() < Duration::from_millis(500));
}

#[tokio::test(start_paused = true)]
async fn new_leader_receives_all_sessions() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.until(|s| s.node(&id(1)).unwrap().status.state == NodeState::Ready).await;
    manager.leader_client.requests.lock().clear();
    manager.term.send_replace(2);
    tokio::time::sleep(Duration::from_millis(50)).await;
    let seen = manager.leader_client.requests.lock();
    assert!(seen.iter().flat_map(|r| &r.sessions).any(|s| !s.description.is_empty()), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn task_added_and_removed_in_one_commit_is_removed() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    let mut stream = assignments(&mut client, &session, None).await;
    next(&mut stream).await;
    let mut tx = Transaction::new(model::Timestamp(9));
    tx.changes.push(Change::Put(task(10, 1, TaskState::Assigned).into()));
    tx.changes.push(Change::Remove(id::<TaskId>(10).into()));
    manager.store.propose(tx).await.unwrap();
    let message = next(&mut stream).await;
    assert_eq!((put(&message), removed(&message)), (vec![], vec![10]));
}

#[tokio::test(start_paused = true)]
async fn leaderless_manager_rejects_sessions() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let mut session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.until(|s| s.node(&id(1)).is_some_and(|n| n.status.state == NodeState::Ready)).await;
    *manager.leader_client.disconnected.lock() = true;
    let cut = Instant::now();
    let ended = loop {
        match session.messages.message().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the session ended without an error status"),
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), Code::Aborted, "{ended}");
    assert!((3..=4).contains(&cut.elapsed().as_secs()), "after three periods, not {:?}", cut.elapsed());
    let rejected = Session::open(&mut client).await.err().expect("rejected while the manager is cut off");
    assert_eq!(rejected.code(), Code::Unavailable, "{rejected}");

    *manager.leader_client.disconnected.lock() = false;
    while Session::open(&mut client).await.is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

// Promise: manager-demoted
#[tokio::test(start_paused = true)]
async fn demoted_manager_ends_sessions_immediately() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let mut session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.until(|s| s.node(&id(1)).is_some_and(|n| n.status.state == NodeState::Ready)).await;
    *manager.leader_client.denied.lock() = true;
    let demoted = Instant::now();
    while let Ok(Some(_)) = session.messages.message().await {}
    // The leader rejects the next heartbeat that this manager forwards. The manager then ends the session without
    // waiting for a timeout.
    assert!(demoted.elapsed() < Duration::from_secs(2), "{:?}", demoted.elapsed());
    assert!(Session::open(&mut client).await.is_err(), "new sessions are rejected too");

    // Sessions are accepted again once the leader stops rejecting this manager, for example after a new promotion.
    *manager.leader_client.denied.lock() = false;
    while Session::open(&mut client).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn guard_release_restarts_the_timeouts() {
    let manager = Manager::start().await;
    let mut sessions = Vec::new();
    for n in 1..=3 {
        sessions.push(Session::open(&mut manager.client(n)).await.unwrap());
    }
    sessions[2].keep_alive(&manager.tasks);
    manager.until(|s| s.nodes().all(|n| n.status.state == NodeState::Ready)).await;
    // Two of three nodes become unresponsive together. The mass-failure guard prevents them from being marked down.
    tokio::time::sleep(Duration::from_secs(2)).await;
    manager.suspects.send_replace([id(1), id(2)].into());
    let guard = manager.leader_client.reports.mass_failure_guard();
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert!(guard.borrow().is_some());
    assert_eq!([manager.state(1), manager.state(2)], [NodeState::Ready; 2]);
    // Node 1 reconnects, which releases the guard. Node 2's heartbeat timeout then starts again.
    let back = Session::open(&mut manager.client(1)).await.unwrap();
    back.keep_alive(&manager.tasks);
    manager.suspects.send_replace([id(2)].into());
    let returned = Instant::now();
    manager.until(|s| s.node(&id(2)).unwrap().status.state == NodeState::Down).await;
    let after = returned.elapsed();
    assert!((Duration::from_millis(2500)..Duration::from_millis(4500)).contains(&after), "{after:?}");
    assert!(guard.borrow().is_none());
}

#[tokio::test(start_paused = true)]
async fn guard_release_keeps_lost_nodes_down() {
    let manager = Manager::start().await;
    let mut sessions = Vec::new();
    for n in 1..=3 {
        sessions.push(Session::open(&mut manager.client(n)).await.unwrap());
    }
    sessions[2].keep_alive(&manager.tasks);
    tokio::time::sleep(Duration::from_secs(45)).await;
    assert_eq!([manager.state(1), manager.state(2)], [NodeState::Down; 2]);
}

// Promise: node-down
#[tokio::test(start_paused = true)]
async fn only_a_dead_daemon_is_marked_down_early() {
    use NodeState::{Disconnected, Down, Ready};
    for (event, expected) in
        [("crash", Down), ("restart", Ready), ("pause", Ready), ("reconnect", Ready), ("stop", Disconnected)]
    {
        let manager = Manager::start().await;
        let mut kept = Vec::new();
        for n in [2, 3] {
            let session = Session::open(&mut manager.client(n)).await.unwrap();
            session.keep_alive(&manager.tasks);
            kept.push(session);
        }
        // Wait out the initial period in which a new leader does not mark nodes as down.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let session = Session::open(&mut manager.client(1)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        if event == "stop" {
            let goodbye = SessionRequest { body: Some(Body::Goodbye(Goodbye {})), ..Default::default() };
            session.requests.send(goodbye).await.unwrap();
        }
        // Only a paused daemon keeps its connection open. For all other events, this drops the session.
        kept.extend((event == "pause").then_some(session));
        if event != "reconnect" {
            manager.unresponsive.send_replace([id(1)].into());
        }
        tokio::time::sleep(Duration::from_millis(1700)).await;
        assert_ne!(manager.state(1), Down, "{event}");
        if event == "restart" {
            kept.push(Session::open(&mut manager.client(1)).await.unwrap());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(manager.state(1), expected, "{event}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_manager_keeps_its_sessions() {
    let manager = Manager::start().await;
    let mut session = Session::open(&mut manager.client(1)).await.unwrap();
    manager.until(|s| s.node(&id(1)).unwrap().status.state == NodeState::Ready).await;
    tokio::time::advance(Duration::from_secs(5)).await;
    let resumed = Instant::now();
    while let Ok(Some(_)) = session.messages.message().await {}
    assert_eq!(resumed.elapsed().as_secs(), 3, "the session expires only after another grace period");
}
