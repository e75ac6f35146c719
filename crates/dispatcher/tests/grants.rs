//! Tests that a node receives exactly the secrets and configs that its tasks need. A payload is the data of one version
//! of a secret or config. The manager grants (sends) and revokes payloads on the node's assignment stream.

use crate::common::{Client, Manager, Session, id, task};
use model::{
    ConfigReference, ConfigTarget, DataSelection, DependencyId, FileMode, FileTarget, Payload, PayloadId,
    SecretReference, Signal, Task, TaskState, limits, testing,
};
use rpc::proto::dispatcher::assignments_message::Kind;
use rpc::proto::dispatcher::{AssignmentsMessage, AssignmentsRequest, Position};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, StoreClient as _, Transaction};
use tonic::Streaming;

async fn follow(
    client: &mut Client,
    session: &Session,
    have: Option<Position>,
    granted: &[PayloadId],
) -> Streaming<AssignmentsMessage> {
    let granted = granted.iter().map(|id| model::persisted::encode(id).unwrap()).collect();
    let request = AssignmentsRequest { session_id: session.id.clone(), have, granted, networks: None };
    client.assignments(request).await.expect("the session is valid").into_inner()
}

/// Receives all messages of the next update.
async fn next(stream: &mut Streaming<AssignmentsMessage>) -> Vec<AssignmentsMessage> {
    let mut parts = Vec::new();
    loop {
        let message = tokio::time::timeout(Duration::from_secs(10), stream.message()).await;
        parts.push(message.expect("a message comes").expect("no error").expect("an open stream"));
        if !parts[parts.len() - 1].more {
            return parts;
        }
    }
}

fn granted(parts: &[AssignmentsMessage]) -> Vec<PayloadId> {
    let payloads = parts.iter().flat_map(|m| &m.grant).map(|b| model::persisted::decode::<Payload>(b).unwrap());
    payloads.map(|p| p.id).collect()
}

fn revoked(parts: &[AssignmentsMessage]) -> Vec<PayloadId> {
    parts.iter().flat_map(|m| &m.revoke).map(|b| model::persisted::decode(b).unwrap()).collect()
}

fn secret(n: u64, version: u64) -> PayloadId {
    PayloadId { of: DependencyId::Secret(id(n)), version }
}

fn config(n: u64) -> PayloadId {
    PayloadId { of: DependencyId::Config(id(n)), version: 1 }
}

fn target(name: String) -> FileTarget {
    FileTarget { path: name.parse().unwrap(), uid: 0, gid: 0, mode: FileMode::DEFAULT, is_directory: false }
}

/// Adds references to these payloads to a task.
fn with_payloads(mut task: Task, payloads: &[PayloadId]) -> Task {
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    for payload in payloads {
        let given = DataSelection { version: Some(payload.version), signal: Some(Signal::default()), templating: None };
        match &payload.of {
            DependencyId::Secret(secret_id) => container.secrets.push(SecretReference {
                secret_id: secret_id.clone(),
                secret_name: "s".parse().unwrap(),
                target: target(secret_id.to_string()),
                given,
                variables: Default::default(),
            }),
            DependencyId::Config(config_id) => container.configs.push(ConfigReference {
                config_id: config_id.clone(),
                config_name: "c".parse().unwrap(),
                target: ConfigTarget::File(target(config_id.to_string())),
                given,
            }),
        }
    }
    task
}

async fn put_payload(manager: &Manager, id: PayloadId, bytes: usize) {
    let mut tx = Transaction::new(model::Timestamp(2));
    tx.changes.push(Change::Put(testing::payload(id, vec![b'x'; bytes]).into()));
    manager.store.propose(tx).await.unwrap();
}

async fn node_1(manager: &Manager) -> (Client, Session) {
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    (client, session)
}

// Promise: S22
#[tokio::test(start_paused = true)]
async fn node_gets_only_payloads_of_its_active_tasks() {
    let manager = Manager::start().await;
    for payload in [secret(50, 1), secret(50, 2), secret(51, 1), secret(52, 1), config(53)] {
        put_payload(&manager, payload, 10).await;
    }
    let running = || task(10, 1, TaskState::Assigned);
    let mut stopping = with_payloads(task(12, 1, TaskState::Running), &[secret(52, 1)]);
    stopping.desired = TaskState::Shutdown;
    let dead = with_payloads(task(13, 1, TaskState::Failed), &[secret(52, 1)]);
    let waiting = with_payloads(task(14, 1, TaskState::Pending), &[secret(52, 1)]);
    let foreign = with_payloads(task(11, 2, TaskState::Running), &[secret(51, 1)]);
    let tasks = [with_payloads(running(), &[secret(50, 1), config(53)]), foreign, stopping, dead, waiting];
    manager.put(tasks).await;
    let (mut client, session) = node_1(&manager).await;
    let mut stream = follow(&mut client, &session, None, &[]).await;
    let first = next(&mut stream).await;
    assert_eq!((first[0].kind(), granted(&first)), (Kind::Complete, vec![secret(50, 1), config(53)]));
    tokio::time::sleep(Duration::from_secs(1)).await;

    // A new task is sent with the payloads that the node lacks. When a secret is updated in place, the manager resends
    // the task and grants the secret's new version.
    manager.put([with_payloads(task(20, 1, TaskState::Assigned), &[secret(50, 1), secret(51, 1)])]).await;
    let second = next(&mut stream).await;
    assert_eq!((granted(&second), revoked(&second)), (vec![secret(51, 1)], vec![]));
    tokio::time::sleep(Duration::from_secs(1)).await;
    manager.put([with_payloads(running(), &[secret(50, 2), config(53)])]).await;
    let third = next(&mut stream).await;
    assert_eq!((third[0].put.len(), granted(&third), revoked(&third)), (1, vec![secret(50, 2)], vec![]));
    tokio::time::sleep(Duration::from_secs(1)).await;
    // A payload is revoked when the last task that uses it is shut down.
    let mut stop = with_payloads(task(20, 1, TaskState::Assigned), &[secret(50, 1), secret(51, 1)]);
    stop.desired = TaskState::Shutdown;
    manager.put([stop]).await;
    let fourth = next(&mut stream).await;
    assert_eq!((granted(&fourth), revoked(&fourth)), (vec![], vec![secret(50, 1), secret(51, 1)]));
    tokio::time::sleep(Duration::from_secs(1)).await;
    manager.remove(10).await;
    assert_eq!(revoked(&next(&mut stream).await), [secret(50, 2), config(53)]);
}

// Promise: S22
#[tokio::test(start_paused = true)]
async fn resuming_agent_gets_missing_payloads() {
    let manager = Manager::start().await;
    for payload in [secret(50, 1), secret(51, 1), secret(52, 1)] {
        put_payload(&manager, payload, 10).await;
    }
    let index = manager.put([with_payloads(task(10, 1, TaskState::Running), &[secret(50, 1), secret(51, 1)])]).await;
    let (mut client, session) = node_1(&manager).await;
    let have = Some(Position { term: 1, index, ..Default::default() });
    // The agent reconnects without having restarted. It lacks one payload, and has one that it no longer needs.
    let mut stream = follow(&mut client, &session, have, &[secret(50, 1), secret(52, 1)]).await;
    let first = next(&mut stream).await;
    assert_eq!((first[0].kind(), first[0].put.len()), (Kind::Incremental, 0));
    assert_eq!((granted(&first), revoked(&first)), (vec![secret(51, 1)], vec![secret(52, 1)]));
    // The agent restarted and lost its payloads.
    let mut stream = follow(&mut client, &session, have, &[]).await;
    assert_eq!(granted(&next(&mut stream).await), [secret(50, 1), secret(51, 1)]);
    // The manager ignores invalid IDs in the agent's list of granted payloads.
    let request = AssignmentsRequest {
        session_id: session.id.clone(),
        have,
        granted: vec![vec![0xc1], Vec::new()],
        networks: None,
    };
    let mut stream = client.assignments(request).await.unwrap().into_inner();
    assert_eq!(granted(&next(&mut stream).await).len(), 2);
}

// Promise: secret-parts
#[tokio::test(start_paused = true)]
async fn large_set_is_split_into_several_messages() {
    let manager = Manager::start().await;
    let largest = limits::CONFIG_BYTES_LIMIT - 1;
    let configs: Vec<PayloadId> = (50..56).map(config).collect();
    for payload in &configs {
        put_payload(&manager, payload.clone(), largest).await;
    }
    manager.put([with_payloads(task(10, 1, TaskState::Assigned), &configs), task(11, 1, TaskState::Assigned)]).await;
    let (mut client, session) = node_1(&manager).await;
    let mut stream = follow(&mut client, &session, None, &[]).await;
    let parts = next(&mut stream).await;
    assert_eq!((granted(&parts), parts.len() > 5), (configs.clone(), true));
    assert_eq!(parts.iter().map(|m| m.put.len()).sum::<usize>(), 2);
    for part in &parts {
        assert_eq!((part.kind(), part.position), (Kind::Complete, parts[0].position));
        let bytes: usize = part.grant.iter().chain(&part.put).map(|b| b.len()).sum();
        assert!(bytes < limits::RPC_MESSAGE_BYTES_MAX / 2, "{bytes}");
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    // An incremental update is split too.
    for n in 60..63 {
        put_payload(&manager, config(n), largest).await;
    }
    let more: Vec<PayloadId> = (60..63).map(config).collect();
    manager.put([with_payloads(task(12, 1, TaskState::Assigned), &more)]).await;
    let second = next(&mut stream).await;
    assert_eq!((granted(&second), second.len() > 2), (more, true));
    assert!(second.iter().all(|m| m.kind() == Kind::Incremental && m.follows == parts[0].position));
}
