//! Tests of the commands that a manager runs in a node's task containers.
//!
//! A test named `attack_NN_*` covers attack number NN in `docs/internals/security.md`.

use crate::common::{ExecCall, Fixture, node_id, task, task_id};
use engine::{Engine as _, Execs as _, NewContainer, NewExec};
use model::{ContainerSpec, LogDriver, NodeTls, TaskState};
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use rpc::proto::exec::{
    Archive, Connect, Create, Extract, InputEnd, Inspect, Look, ManagerMessage, Resize, Size, Start, manager_message,
};
use rpc::proto::logs::{LogOptions, Subscription, subscription_message};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::calls::{AgentRequest as _, HostFactsRequest};
use swarmlite_agent::{NODE_LABEL, TASK_LABEL};

fn create(container: &str, args: &[&str]) -> What {
    What::Create(Create {
        container_id: container.into(),
        command: args.iter().map(|w| (*w).to_owned()).collect(),
        attach_stdin: true,
        attach_stdout: true,
        ..Create::default()
    })
}

fn start(exec: &str) -> What {
    What::Start(Start { exec_id: exec.into(), tty: true, ..Start::default() })
}

fn input(bytes: &[u8]) -> ManagerMessage {
    ManagerMessage { body: Some(manager_message::Body::Input(bytes.to_vec())) }
}

fn input_end() -> ManagerMessage {
    ManagerMessage { body: Some(manager_message::Body::InputEnd(InputEnd {})) }
}

fn connect(container: &str, port: u32) -> What {
    What::Connect(Connect { container_id: container.into(), port })
}

fn archive(container: &str, path: &str, extract: Option<Extract>) -> What {
    What::Archive(Archive { container_id: container.into(), path: path.into(), is_stat_only: false, extract })
}

async fn first_response(fixture: &Fixture, operation: What) -> Body {
    let mut call = fixture.manager().call(operation).await;
    call.output.recv().await.expect("the agent should respond")
}

async fn created(fixture: &Fixture, container: &str, args: &[&str]) -> String {
    match first_response(fixture, create(container, args)).await {
        Body::Created(id) => id,
        other => panic!("unexpected {other:?}"),
    }
}

fn failure_of(body: &Body) -> (u32, &str) {
    match body {
        Body::Failure(failure) => (failure.status, &failure.message),
        other => panic!("unexpected {other:?}"),
    }
}

/// Returns a fixture whose first task is running, and the ID of its container.
async fn running() -> (Fixture, String) {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    let container = fixture.manager().status(&task_id(1)).container.expect("the task has a container").id;
    (fixture, container)
}

#[tokio::test(start_paused = true)]
async fn request_reaches_its_handler_only_if_it_decodes() {
    let (fixture, _) = running().await;
    let unsupported = first_response(&fixture, HostFactsRequest {}.encode()).await;
    assert_eq!(failure_of(&unsupported), (501, "internal error: the node cannot describe its host"));
    for (malformed, noun) in [(What::Probe(vec![0xc1]), "request"), (What::AccessLog(vec![0xc1]), "query")] {
        let response = first_response(&fixture, malformed).await;
        let (status, message) = failure_of(&response);
        assert!(status == 400 && message.starts_with(&format!("the node cannot decode the {noun}: ")), "{message}");
    }
}

// Promise: exec-anywhere
#[tokio::test(start_paused = true)]
async fn exec_is_created_started_and_inspected() {
    let (fixture, container) = running().await;
    let exec = created(&fixture, &container, &["cat"]).await;
    let ExecCall { input: to, output: mut replies } = fixture.manager().call(start(&exec)).await;
    assert!(matches!(replies.recv().await, Some(Body::Started(_))));
    let mut output = Vec::new();
    for n in 0..200_u8 {
        // The loop sends more data than any buffer holds, which exercises backpressure.
        to.send(input(&[n; 1000])).await.expect("the call is open");
        while output.len() < usize::from(n) * 1000 {
            match replies.recv().await {
                Some(Body::Output(bytes)) => output.extend(bytes),
                other => panic!("unexpected {other:?}"),
            }
        }
    }
    let Body::State(state) = first_response(&fixture, What::Look(Look { exec_id: exec.clone() })).await else {
        panic!("no state")
    };
    assert_eq!((state.running, state.exit_code, state.container_id.as_str()), (true, None, container.as_str()));
    let resize = What::Resize(Resize { exec_id: exec.clone(), size: Some(Size { height: 3, width: 4 }) });
    assert!(matches!(first_response(&fixture, resize).await, Body::Resized(_)));
    to.send(ManagerMessage { body: Some(manager_message::Body::InputEnd(InputEnd {})) })
        .await
        .expect("the call is open");
    let mut ended = false;
    while let Some(body) = replies.recv().await {
        match body {
            Body::Output(bytes) => output.extend(bytes),
            other => ended = matches!(other, Body::End(_)),
        }
    }
    assert!(ended && output.len() == 200_000 && output.chunks(1000).zip(0..).all(|(c, n)| c == [n; 1000]));
    let Body::State(state) = first_response(&fixture, What::Look(Look { exec_id: exec })).await else {
        panic!("no state")
    };
    assert_eq!((state.running, state.exit_code), (false, Some(0)));
    let Body::Container(json) =
        first_response(&fixture, What::Inspect(Inspect { container_id: container.clone() })).await
    else {
        panic!("no description")
    };
    assert!(String::from_utf8_lossy(&json).contains(&container));
}

// Promise: node-itself
#[tokio::test(start_paused = true)]
async fn attack_07_foreign_containers_are_not_found() {
    let (fixture, own) = running().await;
    let run = async |name: &str, labels: &[(&str, String)]| {
        let new = NewContainer {
            name: name.into(),
            spec: ContainerSpec { image: "web".into(), ..ContainerSpec::default() },
            labels: labels.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect(),
            ..NewContainer::default()
        };
        let id = fixture.engine.create(&new).await.unwrap();
        fixture.engine.start(&id).await.unwrap();
        id
    };
    let task_label = "com.docker.swarm.task.id";
    let users = run("users", &[]).await;
    let (t1, t7) = (task_id(1).to_string(), task_id(7).to_string());
    let other_nodes =
        run("neighbours", &[(NODE_LABEL, node_id(2).to_string()), (TASK_LABEL, String::new()), (task_label, t1)]).await;
    let orphan = run("forgotten", &[(NODE_LABEL, node_id(1).to_string()), (task_label, t7)]).await;
    for container in [&users, &other_nodes, &orphan, &"0".repeat(64)] {
        let none = (404, format!("No such container: {container}"));
        for operation in [
            create(container, &["true"]),
            What::Inspect(Inspect { container_id: container.clone() }),
            connect(container, 7),
            archive(container, "/", None),
        ] {
            let response = first_response(&fixture, operation).await;
            assert_eq!(failure_of(&response), (none.0, none.1.as_str()));
        }
    }
    // An exec instance that another client created in a foreign container is not found either.
    let exec = NewExec { command: vec!["cat".into()], ..NewExec::default() };
    for container in [&users, &other_nodes] {
        let foreign = fixture.engine.exec_create(container, &exec).await.unwrap();
        let size = Some(Size { height: 1, width: 1 });
        for operation in [
            start(&foreign),
            What::Look(Look { exec_id: foreign.clone() }),
            What::Resize(Resize { exec_id: foreign.clone(), size }),
        ] {
            let response = first_response(&fixture, operation).await;
            assert_eq!(failure_of(&response), (404, format!("No such exec instance: {foreign}").as_str()));
        }
    }
    created(&fixture, &own, &["true"]).await;
}

// Promise: limit-exec
#[tokio::test(start_paused = true)]
async fn manager_disconnect_releases_the_permit() {
    let (fixture, container) = running().await;
    // Make more calls than a node serves concurrently (64), so that a leaked permit would fail the test.
    for _ in 0..100 {
        let exec = created(&fixture, &container, &["cat"]).await;
        let ExecCall { input: to, output: mut replies } = fixture.manager().call(start(&exec)).await;
        assert!(matches!(replies.recv().await, Some(Body::Started(_))));
        drop(to);
        // The agent notices the disconnect and ends the stream.
        while replies.recv().await.is_some() {}
    }
}

#[tokio::test(start_paused = true)]
async fn disconnect_releases_permit_of_stalled_command() {
    let (fixture, container) = running().await;
    for _ in 0..100 {
        let exec = created(&fixture, &container, &["stall"]).await;
        let ExecCall { input: to, output: mut replies } = fixture.manager().call(start(&exec)).await;
        assert!(matches!(replies.recv().await, Some(Body::Started(_))));
        // Send more than the command's input buffer holds.
        for _ in 0..4 {
            to.send(input(&[0; 64 << 10])).await.expect("the call is open");
        }
        drop(to);
        let ends = async { while replies.recv().await.is_some() {} };
        tokio::time::timeout(Duration::from_secs(60), ends).await.expect("the call ends after the disconnect");
    }
}

// Promise: logs-details
#[tokio::test(start_paused = true)]
async fn log_details_are_sent_with_the_first_line() {
    let fixture = Fixture::started(1).await;
    let mut task = task(1, "lines:300");
    let mut spec = (*task.spec).clone();
    spec.container_mut().unwrap().env = vec!["ZONE=a b".into(), "PASSWORD=hunter2".into()];
    spec.container_mut().unwrap().labels.insert("team".into(), "core".into());
    let options = [("env", "ZONE,NONE"), ("labels", "team")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    spec.log_driver = Some(LogDriver { name: "json-file".into(), options: options.into() });
    task.spec = Arc::new(spec);
    fixture.manager().assign(1, vec![task]);
    fixture.until_state(1, TaskState::Running).await;
    let lines = async |id: &str, details: bool| {
        let options = Some(LogOptions { stdout: true, tail: -1, details, ..LogOptions::default() });
        let (task_id, node_id) = (task_id(1).to_string(), node_id(1).to_string());
        fixture.manager().subscribe(subscription_message::Body::Open(Subscription {
            id: id.into(),
            task_id,
            node_id,
            options,
        }));
        let published = |w: &Fixture| -> Vec<_> {
            let state = w.manager().state.lock();
            state.published.iter().filter(|p| p.subscription_id == id).filter_map(|p| p.batch.clone()).collect()
        };
        fixture.until("the log ends", |w| published(w).last().is_some_and(|b| b.end)).await;
        published(&fixture).into_iter().flat_map(|b| b.lines).map(|l| l.details).collect::<Vec<_>>()
    };
    let with = lines("with", true).await;
    let expected = [("ZONE", "a b"), ("team", "core")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    assert_eq!((with.len(), &with[0]), (300, &expected));
    assert!(with[1..].iter().all(|d| d.is_empty()));
    assert!(lines("without", false).await.iter().all(|d| d.is_empty()));
}

// Promise: limit-exec
#[tokio::test(start_paused = true)]
async fn exec_outlives_session_and_keeps_its_permit() {
    let (fixture, container) = running().await;
    let mut open = Vec::new();
    for _ in 0..64 {
        let exec = created(&fixture, &container, &["cat"]).await;
        let mut call = fixture.manager().call(start(&exec)).await;
        assert!(matches!(call.output.recv().await, Some(Body::Started(_))));
        open.push(call);
        if open.len() == 40 {
            // Switch to a new session.
            let before = fixture.manager().state.lock().requested_positions.len();
            fixture.manager().set_alive(false);
            fixture.until("the session is over", |w| !w.connector.failures.lock().is_empty()).await;
            fixture.manager().set_alive(true);
            fixture
                .until("there is another session", |w| w.manager().state.lock().requested_positions.len() > before)
                .await;
        }
    }
    let full = first_response(&fixture, What::Inspect(Inspect { container_id: container.clone() })).await;
    assert_eq!(failure_of(&full), (503, "the target node is busy with 64 exec or other requests; try again later"));
    for ExecCall { input: to, output: replies } in &mut open {
        to.send(input(b"x")).await.expect("the call is open");
        assert!(matches!(replies.recv().await, Some(Body::Output(bytes)) if bytes == b"x"));
    }
    open.clear();
    let free = async {
        while let Body::Failure(_) =
            first_response(&fixture, What::Inspect(Inspect { container_id: container.clone() })).await
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), free).await.expect("a permit becomes free");
}

#[tokio::test(start_paused = true)]
async fn call_in_flight_is_answered_when_the_session_moves() {
    let signed_by = |root: u8| Some(NodeTls { issuer_public_key_der: vec![root], ..NodeTls::default() });
    for (root, delay, is_answered) in [(1, 0, true), (1, 2, false), (2, 0, false)] {
        let mut fixture = Fixture::new(2);
        fixture.connector.tls.send_replace(signed_by(1));
        fixture.start().await;
        first_response(&fixture, HostFactsRequest {}.encode()).await;
        fixture.connector.tls.send_replace(signed_by(root));
        fixture.connector.moves.notify_one();
        fixture.until("the session has moved", |w| !w.managers[1].state.lock().requested_positions.is_empty()).await;
        tokio::time::sleep(Duration::from_secs(delay)).await;
        let response = first_response(&fixture, HostFactsRequest {}.encode());
        let response = tokio::time::timeout(Duration::from_secs(5), response).await;
        assert_eq!(response.is_ok(), is_answered, "root {root}, after {delay} s");
    }
}

#[tokio::test(start_paused = true)]
async fn attack_07_exec_ends_on_ca_rotation() {
    let (fixture, container) = running().await;
    let signed_by = |root: u8, trusts: &str| NodeTls {
        trust_root_pem: trusts.into(),
        issuer_public_key_der: vec![root],
        ..NodeTls::default()
    };
    fixture.connector.tls.send_replace(Some(signed_by(1, "one")));
    let exec = created(&fixture, &container, &["cat"]).await;
    let ExecCall { input: to, output: mut replies } = fixture.manager().call(start(&exec)).await;
    assert!(matches!(replies.recv().await, Some(Body::Started(_))));
    // The node trusts the new root CA, but still has a certificate from the old one. The call stays open.
    fixture.connector.tls.send_replace(Some(signed_by(1, "one and two")));
    to.send(input(b"still here")).await.expect("the call is open");
    assert!(matches!(replies.recv().await, Some(Body::Output(_))));
    fixture.connector.tls.send_replace(Some(signed_by(2, "one and two")));
    let last = replies.recv().await.expect("a final message");
    assert_eq!(
        failure_of(&last),
        (503, "the session was closed because the swarm's root CA was rotated: run the command again")
    );
}

// Promise: limit-exec
#[tokio::test(start_paused = true)]
async fn idle_exec_is_closed() {
    let (fixture, container) = running().await;
    let exec = created(&fixture, &container, &["cat"]).await;
    let ExecCall { input: to, output: mut replies } = fixture.manager().call(start(&exec)).await;
    assert!(matches!(replies.recv().await, Some(Body::Started(_))));
    tokio::time::sleep(Duration::from_secs(11 * 3600)).await;
    to.send(input(b"still here")).await.expect("the call is open");
    assert!(matches!(replies.recv().await, Some(Body::Output(_))));
    let last = tokio::time::timeout(Duration::from_secs(13 * 3600), replies.recv()).await.expect("the call ends");
    assert_eq!(
        failure_of(&last.expect("a final message")),
        (408, "the exec session was closed after 12 h of inactivity")
    );
}

// Promise: port-forward
#[tokio::test(start_paused = true)]
async fn connection_ends_only_after_both_directions() {
    let (fixture, container) = running().await;
    let ExecCall { input: to, output: mut replies } = fixture.manager().call(connect(&container, 13)).await;
    assert!(matches!(replies.recv().await, Some(Body::Started(_))));
    assert!(matches!(replies.recv().await, Some(Body::Output(name)) if !name.is_empty()));
    assert_eq!(replies.recv().await, Some(Body::Output(Vec::new())));
    to.send(input(b"late")).await.expect("the call is open");
    assert!(tokio::time::timeout(Duration::from_secs(60), replies.recv()).await.is_err(), "the input is still open");
    to.send(input_end()).await.expect("the call is open");
    assert!(matches!(replies.recv().await, Some(Body::End(_))));

    for (port, expected) in [(80, "connection refused"), (65_543, "above 65535")] {
        let response = first_response(&fixture, connect(&container, port)).await;
        assert!(matches!(failure_of(&response), (400, message) if message.contains(expected)), "{response:?}");
    }
}

// Promise: limit-exec
#[tokio::test(start_paused = true)]
async fn forwarded_connections_leave_room_for_commands() {
    let (fixture, container) = running().await;
    let mut open = Vec::new();
    for _ in 0..64 {
        let mut call = fixture.manager().call(connect(&container, 7)).await;
        assert!(matches!(call.output.recv().await, Some(Body::Started(_))));
        open.push(call);
    }
    let full = first_response(&fixture, connect(&container, 7)).await;
    assert_eq!(
        failure_of(&full),
        (503, "the target node is busy with 64 forwarded connections or copies; try again later")
    );
    created(&fixture, &container, &["true"]).await;
}

// Promise: copy-files
#[tokio::test(start_paused = true)]
async fn files_of_a_stopped_container_are_copied_and_a_stalled_copy_is_canceled() {
    let (fixture, container) = running().await;
    fixture.engine.faults().kill(&container, 1);
    fixture.until_state(1, TaskState::Failed).await;
    let mut read = fixture.manager().call(archive(&container, "/tmp", None)).await;
    assert!(matches!(read.output.recv().await, Some(Body::PathStat(stat)) if !stat.is_empty()));
    let Some(Body::Output(tar)) = read.output.recv().await else { panic!("no archive") };
    assert!(matches!(read.output.recv().await, Some(Body::End(_))));

    for is_complete in [false, true] {
        let mut write = fixture.manager().call(archive(&container, "/tmp", Some(Extract::default()))).await;
        assert!(matches!(write.output.recv().await, Some(Body::PathStat(_))));
        write.input.send(input(&tar)).await.expect("the call is open");
        if is_complete {
            write.input.send(input_end()).await.expect("the call is open");
            assert!(matches!(write.output.recv().await, Some(Body::End(_))));
        } else {
            assert_eq!(failure_of(&write.output.recv().await.expect("a final message")).0, 408);
        }
        assert_eq!(fixture.engine.stat_path(&container, "/tmp/tmp").await.is_ok(), is_complete);
    }
    assert_eq!(failure_of(&first_response(&fixture, archive(&container, "/none", None)).await).0, 404);
    assert_eq!(failure_of(&first_response(&fixture, connect(&container, 7)).await).0, 409);
}
