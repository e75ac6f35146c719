//! Tests that one node cannot act as another. The number in a test's name refers to an entry in the list of attacks in
//! `docs/internals/security.md`.

use crate::common::{self, CountingRng, Manager, Session, as_node, id};
use async_trait::async_trait;
use futures::stream::BoxStream;
use model::TaskState;
use rpc::proto::dispatcher::{AssignmentsRequest, TaskStatusUpdate, UpdateTaskStatusRequest};
use rpc::proto::logs::logs_client::LogsClient;
use rpc::proto::logs::logs_server::LogsServer;
use rpc::proto::logs::{ListenRequest, LogBatch, LogOptions, PublishRequest, Subscription};
use std::sync::Arc;
use store::StoreClient as _;
use swarmlite_dispatcher::{OtherManagers, Relay, TaskLogs};
use tonic::{Code, Status};

struct NoOtherManagers;

#[async_trait]
impl OtherManagers<TaskLogs> for NoOtherManagers {
    fn addrs(&self) -> Vec<String> {
        Vec::new()
    }
    async fn relay(&self, _: &str, _: Subscription) -> Result<BoxStream<'static, Result<LogBatch, Status>>, Status> {
        Err(Status::unavailable("there is no other manager"))
    }
}

// Promise: node-itself
#[tokio::test(start_paused = true)]
async fn attack_07_stolen_session_grants_nothing() {
    let manager = Manager::start().await;
    manager.put([common::task(10, 1, TaskState::Assigned), common::task(20, 2, TaskState::Assigned)]).await;
    let (mut one, mut two) = (manager.client(1), manager.client(2));
    let own = Session::open(&mut one).await.expect("a session");
    let stolen = Session::open(&mut two).await.expect("a session");
    let failed = model::TaskStatus { state: TaskState::Failed, ..Default::default() };
    let status_request = |session: &Session, task: u64| UpdateTaskStatusRequest {
        session_id: session.id.clone(),
        updates: vec![TaskStatusUpdate {
            task_id: id::<model::TaskId>(task).to_string(),
            status: model::persisted::encode(&failed).expect("encodes"),
        }],
    };
    // Node 1 sends every request. Task 20 and the `stolen` session belong to node 2.
    for (case, request) in [
        ("node 2's task in node 1's session", status_request(&own, 20)),
        ("node 2's task in node 2's session", status_request(&stolen, 20)),
        ("node 1's task in node 2's session", status_request(&stolen, 10)),
    ] {
        let rejected = one.update_task_status(request).await.expect_err("refused").code();
        assert!(matches!(rejected, Code::PermissionDenied | Code::FailedPrecondition), "{case}: {rejected:?}");
    }
    let request = AssignmentsRequest { session_id: stolen.id.clone(), ..Default::default() };
    let rejected = one.assignments(request).await.expect_err("another node's assignments are not served").code();
    assert!(matches!(rejected, Code::PermissionDenied | Code::FailedPrecondition), "{rejected:?}");
    for task in [10, 20] {
        assert_eq!(manager.store.local().task(&id(task)).expect("the task").status.state, TaskState::Assigned);
    }
}

// Promise: node-itself
#[tokio::test(start_paused = true)]
async fn attack_07_node_cannot_serve_others_logs() {
    let manager = Manager::start().await;
    let stolen = Session::open(&mut manager.client(2)).await.expect("a session");
    let relay: Relay<TaskLogs> = Relay::new(
        manager.dispatcher.clone(),
        Arc::new(NoOtherManagers),
        Arc::new(CountingRng::default()),
        &manager.tasks,
    );
    let mut one = LogsClient::new(LogsServer::with_interceptor(relay.clone(), as_node(1)));
    let mut two = LogsClient::new(LogsServer::with_interceptor(relay.clone(), as_node(2)));
    let rejected =
        one.listen(ListenRequest { session_id: stolen.id.clone() }).await.expect_err("node 2's session").code();
    assert!(matches!(rejected, Code::PermissionDenied | Code::FailedPrecondition), "{rejected:?}");
    // A client waits for node 2's logs. Node 1 knows the subscription ID and publishes its own lines.
    let mut listener = two.listen(ListenRequest { session_id: stolen.id }).await.expect("a valid session").into_inner();
    let _reader = relay.subscribe(id(20), id(2), LogOptions { stdout: true, tail: -1, ..Default::default() });
    let opened = listener.message().await.expect("no error").expect("a message").body.expect("a body");
    let rpc::proto::logs::subscription_message::Body::Open(subscription) = opened else { panic!("{opened:?}") };
    let forged = PublishRequest { subscription_id: subscription.id, batch: Some(LogBatch::default()) };
    let rejected = one.publish(tokio_stream::iter([forged])).await.expect_err("node 2's subscription").code();
    assert!(matches!(rejected, Code::PermissionDenied | Code::NotFound), "{rejected:?}");
}
