//! Tests of malformed messages from an agent. A test named `attack_N_*` covers attack N in
//! `docs/internals/security.md`.

use crate::common::{Manager, as_node, description, id, task};
use model::{TaskId, TaskState};
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use rpc::proto::dispatcher::dispatcher_server::DispatcherServer;
use rpc::proto::dispatcher::session_request::Body;
use rpc::proto::dispatcher::{SessionRequest, TaskStatusUpdate, UpdateTaskStatusRequest};
use tonic::{Code, Status};

/// Returns MessagePack that would overflow a recursive decoder's stack: a map whose only field holds 30,000 nested
/// arrays.
fn bomb() -> Vec<u8> {
    let mut bytes = b"\x81\xa5bogus".to_vec();
    bytes.extend(std::iter::repeat_n(0x91, 30_000));
    bytes.push(0xc0);
    bytes
}

fn hostile() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("nothing", Vec::new()),
        ("a depth bomb", bomb()),
        ("a false map length", b"\xdf\xff\xff\xff\xff".to_vec()),
        ("a false string length", b"\x81\xdb\xff\xff\xff\xffx".to_vec()),
        ("a number", vec![7]),
        ("a reserved marker byte", vec![0xc1]),
    ]
}

async fn open(manager: &Manager, first: SessionRequest) -> Result<(), Status> {
    let mut client = manager.client(1);
    let mut messages = client.session(tokio_stream::iter([first])).await?.into_inner();
    messages.message().await.map(drop)
}

// Promise: store-nesting
#[tokio::test(start_paused = true)]
async fn attack_15_malformed_description_is_rejected() {
    let manager = Manager::start().await;
    for (case, bytes) in hostile() {
        let rejected =
            open(&manager, SessionRequest { body: Some(Body::Description(bytes)), ..Default::default() }).await;
        assert_eq!(rejected.expect_err(case).code(), Code::InvalidArgument, "{case}");
    }
    // The manager still serves sessions.
    let mut other = DispatcherClient::new(DispatcherServer::with_interceptor(manager.dispatcher.clone(), as_node(2)));
    let opened = other.session(tokio_stream::iter([description("honest")])).await;
    assert!(opened.expect("a session").into_inner().message().await.expect("a message").is_some());
}

#[tokio::test(start_paused = true)]
async fn attack_15_malformed_status_changes_no_task() {
    let manager = Manager::start().await;
    manager.put([task(10, 1, TaskState::Assigned)]).await;
    let (requests, receiver) = tokio::sync::mpsc::channel(4);
    requests.send(description("host")).await.expect("the channel is open");
    let mut client = manager.client(1);
    let mut messages =
        client.session(tokio_stream::wrappers::ReceiverStream::new(receiver)).await.expect("a session").into_inner();
    let session_id = messages.message().await.expect("a message").expect("an open stream").session_id;
    for (case, status) in hostile() {
        let update = TaskStatusUpdate { task_id: id::<TaskId>(10).to_string(), status };
        let request = UpdateTaskStatusRequest { session_id: session_id.clone(), updates: vec![update] };
        let rejected = client.update_task_status(request).await.expect_err(case);
        assert_eq!(rejected.code(), Code::InvalidArgument, "{case}: {rejected}");
    }
    use store::StoreClient as _;
    let state = manager.store.local().task(&id(10)).map(|t| t.status.state);
    assert_eq!(state, Some(TaskState::Assigned));
}
