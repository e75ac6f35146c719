//! Tests of exec calls, from a caller on any manager to the node's agent and back.

use crate::common::{self, Manager, Session, as_node, id};
use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use rpc::proto::exec::exec_client::ExecClient;
use rpc::proto::exec::exec_server::ExecServer;
use rpc::proto::exec::{
    AgentMessage, Call, Connect, End, Failure, InputEnd, Inspect, ListenRequest, ManagerMessage, Started,
    manager_message,
};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_dispatcher::{ExecCalls, OtherManagers, Relay, RelayError};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

type ExecRequest = swarmlite_dispatcher::RelayedRequest<ExecCalls>;

/// The other managers' relays.
#[derive(Default)]
struct Others(Vec<(String, Relay<ExecCalls>)>);

#[async_trait]
impl OtherManagers<ExecCalls> for Others {
    fn addrs(&self) -> Vec<String> {
        self.0.iter().map(|(addr, _)| addr.clone()).collect()
    }

    async fn relay(
        &self,
        addr: &str,
        messages: ReceiverStream<ManagerMessage>,
    ) -> Result<BoxStream<'static, Result<AgentMessage, Status>>, Status> {
        let (_, relay) = self.0.iter().find(|(a, _)| a == addr).expect("a known manager address");
        Ok(client(relay, 9).relay(messages).await?.into_inner().boxed())
    }
}

type Client = ExecClient<tonic::service::interceptor::InterceptedService<ExecServer<Relay<ExecCalls>>, Intercept>>;
type Intercept = Box<dyn FnMut(tonic::Request<()>) -> Result<tonic::Request<()>, Status> + Send + Sync>;

fn new_relay(manager: &Manager, others: Others) -> Relay<ExecCalls> {
    Relay::new(manager.dispatcher.clone(), Arc::new(others), Arc::new(common::CountingRng::default()), &manager.tasks)
}

fn client(relay: &Relay<ExecCalls>, n: u64) -> Client {
    ExecClient::new(ExecServer::with_interceptor(relay.clone(), as_node(n)))
}

fn inspect_call() -> Call {
    Call { id: String::new(), what: Some(What::Inspect(Inspect { container_id: "abc".into() })) }
}

fn agent_message(body: Body) -> AgentMessage {
    AgentMessage { body: Some(body) }
}

fn input(bytes: &[u8]) -> ManagerMessage {
    ManagerMessage { body: Some(manager_message::Body::Input(bytes.to_vec())) }
}

async fn listen(relay: &Relay<ExecCalls>, n: u64, session: &Session) -> Streaming<Call> {
    let request = ListenRequest { session_id: session.id.clone() };
    client(relay, n).listen(request).await.expect("the session is valid").into_inner()
}

/// Responds to a call as an agent. Returns the sender for its responses and the stream of its input.
async fn respond(
    relay: &Relay<ExecCalls>,
    n: u64,
    call: &str,
) -> Result<(mpsc::Sender<AgentMessage>, Streaming<ManagerMessage>), Status> {
    let (to_manager, from_agent) = mpsc::channel(4);
    to_manager.send(agent_message(Body::CallId(call.to_owned()))).await.expect("the channel has capacity");
    Ok((to_manager, client(relay, n).answer(ReceiverStream::new(from_agent)).await?.into_inner()))
}

/// Collects all responses to a call as text.
async fn responses(exec: &mut ExecRequest) -> Vec<String> {
    let mut all = Vec::new();
    while let Some(message) = exec.output.next().await {
        all.push(match message.map(|m| m.body.expect("a body")) {
            Ok(Body::Started(_)) => "started".into(),
            Ok(Body::Output(bytes)) => String::from_utf8(bytes).expect("text"),
            Ok(Body::End(_)) => "end".into(),
            Ok(Body::Failure(f)) => format!("failure {}: {}", f.status, f.message),
            Ok(other) => panic!("unexpected {other:?}"),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        });
    }
    all
}

/// Runs an agent that echoes its input in uppercase until the input ends.
fn echo(manager: &Manager, relay: &Relay<ExecCalls>, n: u64, mut calls: Streaming<Call>) {
    let relay = relay.clone();
    manager.tasks.spawn("echo", async move {
        while let Ok(Some(call)) = calls.message().await {
            let (to_manager, mut from_manager) = respond(&relay, n, &call.id).await.expect("the call is for this node");
            to_manager.send(agent_message(Body::Started(Started {}))).await.expect("the caller is connected");
            while let Ok(Some(ManagerMessage { body: Some(body) })) = from_manager.message().await {
                let body = match body {
                    manager_message::Body::Input(bytes) => Body::Output(bytes.to_ascii_uppercase()),
                    _ => break,
                };
                to_manager.send(agent_message(body)).await.expect("the caller is connected");
            }
            to_manager.send(agent_message(Body::End(End {}))).await.expect("the caller is connected");
        }
    });
}

async fn send_input(mut exec: ExecRequest) -> Vec<String> {
    for word in ["a", "b"] {
        exec.input.send(input(word.as_bytes())).await.expect("the agent is listening");
    }
    let end = ManagerMessage { body: Some(manager_message::Body::InputEnd(InputEnd {})) };
    exec.input.send(end).await.expect("the agent is listening");
    responses(&mut exec).await
}

#[tokio::test(start_paused = true)]
async fn call_reaches_the_agent_and_gets_a_response() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    let relay = new_relay(&manager, Others::default());
    echo(&manager, &relay, 1, listen(&relay, 1, &session).await);
    for _ in 0..2 {
        let exec = relay.call(&id(1), inspect_call()).await.expect("the agent is listening");
        assert_eq!(send_input(exec).await, ["started", "A", "B", "end"]);
    }
}

// Promise: exec-anywhere
#[tokio::test(start_paused = true)]
async fn relayed_call_is_delivered_once() {
    let (near, far) = (Manager::start().await, Manager::start().await);
    let session = Session::open(&mut far.client(2)).await.unwrap();
    let theirs = new_relay(&far, Others::default());
    let calls = listen(&theirs, 2, &session).await;
    let unresponsive = new_relay(&near, Others::default());
    // The agent's manager is listed under two addresses, so the caller's manager reaches it twice. The agent must still
    // receive the call only once.
    let others =
        Others(vec![("a:1".into(), unresponsive), ("b:1".into(), theirs.clone()), ("c:1".into(), theirs.clone())]);
    let ours = new_relay(&near, others);
    let counted = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let (call_tx, all) = mpsc::channel(8);
    let counting = Arc::clone(&counted);
    far.tasks.spawn("count", async move {
        let mut calls = calls;
        while let Ok(Some(call)) = calls.message().await {
            counting.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            call_tx.send(call).await.expect("the receiver is open");
        }
    });
    let mut all = all;
    let mut exec = ours.call(&id(2), inspect_call()).await.expect("the agent is listening");
    let call = all.recv().await.expect("the agent receives the call");
    let (to_manager, mut from_manager) = respond(&theirs, 2, &call.id).await.expect("the call is for this node");
    exec.input.send(input(b"x")).await.expect("the agent is listening");
    let got = from_manager.message().await.unwrap().unwrap();
    assert_eq!(got.body, Some(manager_message::Body::Input(b"x".to_vec())));
    for body in [Body::Started(Started {}), Body::Output(b"y".to_vec()), Body::End(End {})] {
        to_manager.send(agent_message(body)).await.expect("the caller is connected");
    }
    assert_eq!(responses(&mut exec).await, ["started", "y", "end"]);
    assert_eq!(counted.load(std::sync::atomic::Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn accepted_call_follows_an_agent_that_has_moved() {
    let (old, new) = (Manager::start().await, Manager::start().await);
    let arrived = new_relay(&new, Others::default());
    let left = new_relay(&old, Others(vec![("b:1".into(), arrived.clone())]));
    let session = Session::open(&mut old.client(2)).await.unwrap();
    let calls = listen(&left, 2, &session).await;
    let message = |body| ManagerMessage { body: Some(body) };
    let (input, messages) = mpsc::channel(4);
    input.send(message(manager_message::Body::NodeId(id::<model::NodeId>(2).to_string()))).await.unwrap();
    let output = client(&left, 9).relay(ReceiverStream::new(messages)).await.unwrap().into_inner().boxed();
    drop((calls, session));
    let session = Session::open(&mut new.client(2)).await.unwrap();
    echo(&new, &arrived, 2, listen(&arrived, 2, &session).await);
    tokio::time::sleep(Duration::from_millis(10)).await;
    input.send(message(manager_message::Body::Call(inspect_call()))).await.unwrap();
    assert_eq!(send_input(ExecRequest { input, output }).await, ["started", "A", "B", "end"]);
}

#[tokio::test(start_paused = true)]
async fn caller_disconnect_ends_local_and_relayed_calls() {
    let (near, far) = (Manager::start().await, Manager::start().await);
    let session = Session::open(&mut far.client(2)).await.unwrap();
    let theirs = new_relay(&far, Others::default());
    let mut calls = listen(&theirs, 2, &session).await;
    let ours = new_relay(&near, Others(vec![("b:1".into(), theirs.clone())]));
    for caller in [&theirs, &ours] {
        let mut exec = caller.call(&id(2), inspect_call()).await.expect("the agent is listening");
        let call = calls.message().await.unwrap().unwrap();
        let (to_manager, mut from_manager) = respond(&theirs, 2, &call.id).await.expect("the call is for this node");
        to_manager.send(agent_message(Body::Started(Started {}))).await.expect("the caller is connected");
        assert!(exec.output.next().await.expect("the call has started").is_ok());
        drop(exec);
        assert!(from_manager.message().await.is_ok_and(|m| m.is_none()), "the agent sees the caller disconnect");
        to_manager.closed().await;
    }
}

#[tokio::test(start_paused = true)]
async fn call_fails_if_agent_is_missing_or_unresponsive() {
    let manager = Manager::start().await;
    let relay = new_relay(&manager, Others::default());
    let no_agent = relay.call(&id(1), inspect_call()).await.err();
    assert_eq!(no_agent, Some(RelayError::NodeUnavailable(id(1))));
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    let mut calls = listen(&relay, 1, &session).await;
    // An agent that receives the call and never responds.
    let started_at = Instant::now();
    let mut exec = relay.call(&id(1), inspect_call()).await.expect("the agent is listening");
    let unresponsive = responses(&mut exec).await;
    assert!(
        unresponsive[0].contains("did not respond in time") && started_at.elapsed() < Duration::from_secs(10),
        "{unresponsive:?}"
    );
    let late = respond(&relay, 1, &calls.message().await.unwrap().unwrap().id).await;
    assert_eq!(late.err().map(|s| s.code()), Some(Code::NotFound));
    // An agent that disconnects mid-call.
    let mut exec = relay.call(&id(1), inspect_call()).await.expect("the agent is listening");
    let call = calls.message().await.unwrap().unwrap();
    let (to_manager, from_manager) = respond(&relay, 1, &call.id).await.expect("the call is for this node");
    to_manager.send(agent_message(Body::Started(Started {}))).await.expect("the caller is connected");
    drop((to_manager, from_manager));
    let lost = responses(&mut exec).await;
    assert_eq!(lost[0], "started");
    assert!(lost[1].contains("was lost"), "{lost:?}");
    // An agent that rejects the call.
    let mut exec = relay.call(&id(1), inspect_call()).await.expect("the agent is listening");
    let call = calls.message().await.unwrap().unwrap();
    let (to_manager, _from_manager) = respond(&relay, 1, &call.id).await.expect("the call is for this node");
    to_manager
        .send(agent_message(Body::Failure(Failure { status: 404, message: "none".into() })))
        .await
        .expect("the caller is connected");
    assert_eq!(responses(&mut exec).await, ["failure 404: none"]);
}

// Promise: node-itself
#[tokio::test(start_paused = true)]
async fn attack_07_node_cannot_serve_others_calls() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    let relay = new_relay(&manager, Others::default());
    let foreign = client(&relay, 2).listen(ListenRequest { session_id: session.id.clone() }).await;
    assert_eq!(foreign.unwrap_err().code(), Code::FailedPrecondition);
    let mut calls = listen(&relay, 1, &session).await;
    let mut exec = relay.call(&id(1), inspect_call()).await.expect("the agent is listening");
    let call = calls.message().await.unwrap().unwrap();
    let forged = respond(&relay, 2, &call.id).await;
    assert_eq!(forged.err().map(|s| s.code()), Some(Code::PermissionDenied));
    let (to_manager, _from_manager) = respond(&relay, 1, &call.id).await.expect("the call is for this node");
    let twice = respond(&relay, 1, &call.id).await;
    assert_eq!(twice.err().map(|s| s.code()), Some(Code::NotFound), "a call is answered once");
    to_manager.send(agent_message(Body::End(End {}))).await.expect("the caller is connected");
    assert_eq!(responses(&mut exec).await, ["end"]);
}

// Promise: limit-exec
#[tokio::test(start_paused = true)]
async fn in_flight_calls_are_limited_and_released() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    let relay = new_relay(&manager, Others::default());
    let mut calls = listen(&relay, 1, &session).await;
    let mut open = Vec::new();
    let rejected = loop {
        match relay.call(&id(1), inspect_call()).await {
            Ok(exec) => open.push((exec, calls.message().await.unwrap().unwrap())),
            Err(error) => break error,
        }
        assert!(open.len() < 10_000);
    };
    assert_eq!(rejected, RelayError::TooManyCalls);
    open.pop();
    assert!(relay.call(&id(1), inspect_call()).await.is_ok());
}

// Promise: limit-exec
#[tokio::test(start_paused = true)]
async fn forwarded_connections_leave_room_for_other_calls() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    let relay = new_relay(&manager, Others::default());
    let mut calls = listen(&relay, 1, &session).await;
    let connect = || Call { id: String::new(), what: Some(What::Connect(Connect::default())) };
    let mut open = Vec::new();
    for _ in 0..128 {
        open.push(relay.call(&id(1), connect()).await.expect("the limit is not reached"));
        calls.message().await.unwrap().unwrap();
    }
    assert_eq!(relay.call(&id(1), connect()).await.err(), Some(RelayError::TooManyTransfers));
    assert!(relay.call(&id(1), inspect_call()).await.is_ok());
    open.pop();
    assert!(relay.call(&id(1), connect()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn slow_agent_is_reachable_after_catching_up() {
    let manager = Manager::start().await;
    let session = Session::open(&mut manager.client(1)).await.unwrap();
    session.keep_alive(&manager.tasks);
    let relay = new_relay(&manager, Others::default());
    let mut calls = listen(&relay, 1, &session).await;
    let mut unread = Vec::new();
    let rejected = loop {
        match relay.call(&id(1), inspect_call()).await {
            Ok(exec) => unread.push(exec),
            Err(error) => break error,
        }
        assert!(unread.len() < 1000);
    };
    assert_eq!(rejected, RelayError::NodeUnavailable(id(1)));
    for _ in &unread {
        calls.message().await.unwrap().unwrap();
    }
    unread.clear();
    let mut exec = relay.call(&id(1), inspect_call()).await.expect("the agent has caught up");
    let call = calls.message().await.unwrap().unwrap();
    let (to_manager, _from_manager) = respond(&relay, 1, &call.id).await.expect("the call is for this node");
    to_manager.send(agent_message(Body::End(End {}))).await.expect("the caller is connected");
    assert_eq!(responses(&mut exec).await, ["end"]);
}
