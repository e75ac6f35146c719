//! Tests of task status reports, from the agent to the store.

use crate::common::{self, Client, Manager, Session, id, task};
use model::{ContainerStatus, StopReason, TaskId, TaskState, TaskStatus};
use rpc::proto::dispatcher::{TaskStatusUpdate, UpdateTaskStatusRequest};
use std::time::Duration;
use store::StoreClient as _;
use tonic::{Code, Status};

async fn report(client: &mut Client, session: &Session, updates: &[(u64, TaskStatus)]) -> Result<(), Status> {
    let updates = updates
        .iter()
        .map(|(task, status)| TaskStatusUpdate {
            task_id: id::<TaskId>(*task).to_string(),
            status: model::persisted::encode(status).expect("encodes"),
        })
        .collect();
    client.update_task_status(UpdateTaskStatusRequest { session_id: session.id.clone(), updates }).await.map(drop)
}

fn status(state: TaskState) -> TaskStatus {
    TaskStatus { state, ..Default::default() }
}

fn observed(manager: &Manager, task: u64) -> TaskState {
    manager.store.local().task(&id(task)).expect("the task exists").status.state
}

// Promise: agent-statuses
#[tokio::test(start_paused = true)]
async fn acknowledged_status_is_committed_and_monotonic() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    report(&mut client, &session, &[(10, status(TaskState::Preparing)), (10, status(TaskState::Running))])
        .await
        .unwrap();
    assert_eq!(observed(&manager, 10), TaskState::Running);
    // An agent that missed the response resends an old status.
    report(&mut client, &session, &[(10, status(TaskState::Preparing))]).await.unwrap();
    assert_eq!(observed(&manager, 10), TaskState::Running);
    report(&mut client, &session, &[(10, status(TaskState::Failed))]).await.unwrap();
    report(&mut client, &session, &[(10, status(TaskState::Rejected))]).await.unwrap();
    assert_eq!(observed(&manager, 10), TaskState::Failed);
}

#[tokio::test(start_paused = true)]
async fn status_report_keeps_the_desired_state() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    let mut stopping = task(10, 1, TaskState::Running);
    stopping.desired = TaskState::Shutdown;
    stopping.status.set_stop_reason(StopReason::NodeUnsuitable);
    manager.put([stopping]).await;
    report(&mut client, &session, &[(10, status(TaskState::Shutdown))]).await.unwrap();
    let snapshot = manager.store.local();
    let task = snapshot.task(&id(10)).unwrap();
    assert_eq!((task.desired, task.status.state), (TaskState::Shutdown, TaskState::Shutdown));
    assert_eq!(task.status.err, "assigned node no longer meets constraints", "the reason is kept too");
    assert_eq!(task.status.stop_reason(), Some(StopReason::NodeUnsuitable));
}

// Promise: node-itself
#[tokio::test(start_paused = true)]
async fn invalid_status_reports_are_rejected() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put([task(10, 1, TaskState::Assigned), task(20, 2, TaskState::Assigned)]).await;
    let table = [
        ("another node's task", 20, TaskState::Running, Code::PermissionDenied),
        ("orphaned", 10, TaskState::Orphaned, Code::InvalidArgument),
        ("remove", 10, TaskState::Remove, Code::InvalidArgument),
        ("pending", 10, TaskState::Pending, Code::InvalidArgument),
    ];
    for (case, task, state, code) in table {
        let error = report(&mut client, &session, &[(task, status(state))]).await.unwrap_err();
        assert_eq!(error.code(), code, "{case}");
    }
    let junk = TaskStatusUpdate { task_id: id::<TaskId>(10).to_string(), status: vec![0xc1; 9] };
    let request = UpdateTaskStatusRequest { session_id: session.id.clone(), updates: vec![junk] };
    assert_eq!(client.update_task_status(request).await.unwrap_err().code(), Code::InvalidArgument);
    let other = UpdateTaskStatusRequest { session_id: "x".into(), updates: Vec::new() };
    assert_eq!(client.update_task_status(other).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!((observed(&manager, 10), observed(&manager, 20)), (TaskState::Assigned, TaskState::Assigned));
    // Reporting the status of a deleted task is not an error. The agent learns of the removal from its assignments.
    report(&mut client, &session, &[(99, status(TaskState::Running))]).await.unwrap();
}

// Promise: task-error
#[tokio::test(start_paused = true)]
async fn long_status_text_is_truncated() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    let long = TaskStatus { err: "ä".repeat(5000), ..status(TaskState::Failed) };
    report(&mut client, &session, &[(10, long)]).await.unwrap();
    assert_eq!(manager.store.local().task(&id(10)).unwrap().status.err.len(), model::limits::STATUS_TEXT_BYTES_MAX);
}

#[tokio::test(start_paused = true)]
async fn attack_07_control_characters_are_stripped() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    let err = "exit\tcode 1\n\u{1b}]52;c;bHM=\u{7}\u{9b}2Jend\r\0".to_owned();
    report(&mut client, &session, &[(10, TaskStatus { err, ..status(TaskState::Failed) })]).await.unwrap();
    assert_eq!(manager.store.local().task(&id(10)).unwrap().status.err, "exit\tcode 1\n]52;c;bHM=2Jend");
    // Control characters are also stripped from the hostname.
    session.requests.send(common::description("h\u{1b}]52;c;bHM=\u{7}\n1")).await.unwrap();
    let hostname = |s: &store::Snapshot| s.node(&id(1)).and_then(|n| n.description.clone()).map(|d| d.hostname);
    manager.until(|s| hostname(s).is_some_and(|h| h != "host")).await;
    assert_eq!(hostname(&manager.store.local()).as_deref(), Some("h]52;c;bHM=1"));
}

#[tokio::test(start_paused = true)]
async fn attack_07_invalid_container_id_is_dropped() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put((10..14).map(|n| task(n, 1, TaskState::Assigned))).await;
    let good = "0af".repeat(20);
    for (n, claimed, known) in [
        (10, good.clone(), Some(good)),
        (11, "database-of-a-manager".into(), None),
        (12, "../x".into(), None),
        (13, "a".repeat(5000), None),
    ] {
        let container = Some(ContainerStatus { id: claimed.clone(), ..ContainerStatus::default() });
        report(&mut client, &session, &[(n, TaskStatus { container, ..status(TaskState::Running) })]).await.unwrap();
        let status = manager.store.local().task(&id(n)).unwrap().status.clone();
        assert_eq!((status.state, status.container.map(|c| c.id)), (TaskState::Running, known), "{claimed:.20}");
    }
}

#[tokio::test(start_paused = true)]
async fn reported_anonymous_volumes_are_bounded_and_printable() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    let container = Some(ContainerStatus { anonymous_volumes: vec!["/a\x1b".into(); 100], ..Default::default() });
    report(&mut client, &session, &[(10, TaskStatus { container, ..status(TaskState::Running) })]).await.unwrap();
    let stored = manager.store.local().task(&id(10)).unwrap().status.container.clone().unwrap();
    assert_eq!(stored.anonymous_volumes, ["/a"; model::limits::STATUS_ANONYMOUS_VOLUMES_MAX]);
}

#[tokio::test(start_paused = true)]
async fn report_without_a_leader_is_unavailable() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    *manager.leader_client.disconnected.lock() = true;
    let error = report(&mut client, &session, &[(10, status(TaskState::Running))]).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    // A short outage only delays the report.
    let mut other = manager.client(1);
    let running = [(10, status(TaskState::Running))];
    let (outcome, ()) = tokio::join!(report(&mut other, &session, &running), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        *manager.leader_client.disconnected.lock() = false;
    });
    outcome.unwrap();
    assert_eq!(observed(&manager, 10), TaskState::Running);
}

// Promise: agent-statuses
#[tokio::test(start_paused = true)]
async fn statuses_are_batched_into_few_commits() {
    let manager = Manager::start().await;
    let mut sessions = Vec::new();
    for n in 1..=3 {
        let mut client = manager.client(n);
        let session = Session::open(&mut client).await.unwrap();
        sessions.push((n, client, session));
    }
    manager.put((0..300).map(|t| task(1000 + t, t % 3 + 1, TaskState::Assigned))).await;
    manager.until(|s| s.nodes().all(|n| n.status.state == model::NodeState::Ready)).await;
    let before = manager.store.local().index();
    let all = sessions.iter_mut().map(async |(n, client, session)| {
        let own: Vec<_> =
            (0..300).filter(|t| t % 3 + 1 == *n).map(|t| (1000 + t, status(TaskState::Running))).collect();
        for one in own.chunks(20) {
            report(client, session, one).await.unwrap();
        }
    });
    futures::future::join_all(all).await;
    assert!(manager.store.local().tasks().all(|t| t.status.state == TaskState::Running));
    let commits = manager.store.local().index() - before;
    assert!(commits <= 15, "{commits} commits for 15 requests");
}

// Promise: logs-last-lines
#[tokio::test(start_paused = true)]
async fn last_lines_are_sanitized_limited_and_stored_once() {
    let manager = Manager::start().await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    manager.put((10..40).map(|n| task(n, 1, TaskState::Running))).await;
    // Decoding bypasses the constructor, as a compromised node would.
    let last_lines: model::LastLines =
        model::persisted::decode(&model::persisted::encode("\x1b[2Jcrash\x07").unwrap()).unwrap();
    let container = Some(ContainerStatus { id: "abc".into(), last_lines, ..Default::default() });
    let failed = TaskStatus { container, ..status(TaskState::Failed) };
    let updates: Vec<(u64, TaskStatus)> = (10..40).map(|n| (n, failed.clone())).collect();
    report(&mut client, &session, &updates).await.unwrap();
    let stored = manager.store.local();
    let lines: Vec<&str> = stored.tasks().filter_map(|t| t.status.last_lines()).flat_map(|l| l.lines()).collect();
    assert_eq!(lines, ["crash"; 10]);
    report(&mut client, &session, &updates).await.unwrap();
    assert!(manager.store.local().tasks().eq(stored.tasks()));
}
