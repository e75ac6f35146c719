//! Tests the secret and config files of tasks. The files must exist before the container starts, must be removed when
//! the task ends, and must never reach the disk.
//!
//! A test named `attack_NN_*` covers attack number NN in `docs/internals/security.md`.

use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::embedded::EngineCall;
use engine::{Engine as _, EngineError};
use model::{
    ConfigReference, ConfigTarget, DataSelection, DependencyId, FileMode, FileTarget, Payload, PayloadId,
    SecretReference, Signal, Task, TaskState, testing,
};
use std::sync::Arc;
use std::time::Duration;

const MARKER: &str = "correct horse battery staple";

fn secret(version: u64) -> PayloadId {
    PayloadId { of: DependencyId::Secret("s".repeat(25).parse().unwrap()), version }
}

fn config() -> PayloadId {
    PayloadId { of: DependencyId::Config("c".repeat(25).parse().unwrap()), version: 1 }
}

fn payload(id: PayloadId) -> Payload {
    let text = format!("{MARKER} {id}");
    testing::payload(id, text.into_bytes())
}

/// Sets the payloads (secret and config contents) that the mock manager sends.
fn set_payloads(fixture: &Fixture, ids: &[PayloadId]) {
    fixture.manager().state.lock().payloads = ids.iter().map(|id| (id.clone(), payload(id.clone()))).collect();
}

/// Makes a task use the test config and the given version of the test secret.
fn with_secret(mut task: Task, version: u64) -> Task {
    let file = |path: &str| FileTarget {
        path: path.parse().unwrap(),
        uid: 1,
        gid: 2,
        mode: FileMode::DEFAULT,
        is_directory: false,
    };
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    container.secrets = vec![SecretReference {
        secret_id: "s".repeat(25).parse().unwrap(),
        secret_name: "key".parse().unwrap(),
        target: file("key"),
        given: DataSelection { version: Some(version), signal: Signal::parse("SIGUSR1"), templating: None },
        variables: Default::default(),
    }];
    container.configs = vec![ConfigReference {
        config_id: "c".repeat(25).parse().unwrap(),
        config_name: "conf".parse().unwrap(),
        target: ConfigTarget::File(file("/etc/conf")),
        given: DataSelection { version: Some(1), ..DataSelection::default() },
    }];
    task
}

/// Returns the path and content of every container file on the node.
fn files(fixture: &Fixture) -> Vec<(String, String)> {
    let all = fixture.engine.file_contents().into_iter();
    all.map(|f| (f.path, String::from_utf8(f.data.expose().to_vec()).unwrap())).collect()
}

fn expected(version: u64) -> Vec<(String, String)> {
    let of = |id: PayloadId| format!("{MARKER} {id}");
    vec![("/etc/conf".into(), of(config())), ("/run/secrets/key".into(), of(secret(version)))]
}

// Promise: secret-memory
#[tokio::test(start_paused = true)]
async fn attack_24_secret_files_live_only_with_their_task() {
    let mut fixture = Fixture::started(1).await;
    set_payloads(&fixture, &[secret(1), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 1), task(2, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Running).await;
    assert_eq!(files(&fixture), expected(1));
    let set_id = fixture.engine.file_contents()[0].set_id.clone();
    assert_eq!((set_id.space(), set_id.owner()), (node_id(1).as_str(), task_id(1).as_str()));
    // The data is not on disk, in a status report, or in debug output.
    let disk = format!("{:?}", fixture.disk.files.lock());
    assert!(!disk.contains(MARKER) && !format!("{:?}", fixture.agent.as_ref().unwrap().tasks()).contains(MARKER));
    assert!(!format!("{:?}", fixture.manager().state.lock().statuses).contains(MARKER));

    // After a restart without a manager, the task keeps running and keeps its files.
    fixture.stop().await;
    fixture.manager().set_alive(false);
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!((files(&fixture), fixture.engine.starts().len()), (expected(1), 2));
    fixture.manager().set_alive(true);
    fixture.until("the data is back in memory", |w| w.agent.as_ref().unwrap().payload_ids().len() == 2).await;

    // After the task shuts down, the container is kept for its logs, but its files are removed.
    set_payloads(&fixture, &[]);
    let stop = with_desired(with_secret(task(1, "web"), 1), TaskState::Shutdown);
    fixture.manager().assign(1, vec![stop, task(2, "web")]);
    fixture.until_state(1, TaskState::Shutdown).await;
    fixture.until("its files are gone", |w| files(w).is_empty()).await;
    assert_eq!(fixture.engine.containers().len(), 2);
    assert!(fixture.agent.as_ref().unwrap().payload_ids().is_empty());
}

// Promise: secret-files
#[tokio::test(start_paused = true)]
async fn failed_task_leaves_no_files() {
    let fixture = Fixture::started(1).await;
    set_payloads(&fixture, &[secret(1), config()]);
    fixture.manager().assign(
        1,
        vec![
            with_secret(task(1, "exit:1"), 1),
            with_secret(task(2, "fail:start"), 1),
            with_secret(task(3, "fail:pull"), 1),
        ],
    );
    for n in [1, 2] {
        fixture.until_state(n, TaskState::Failed).await;
    }
    fixture.until_state(3, TaskState::Rejected).await;
    fixture.until("their files are gone", |w| files(w).is_empty()).await;
}

// Promise: secret-signal
#[tokio::test(start_paused = true)]
async fn in_place_update_is_written_before_the_signal() {
    let mut fixture = Fixture::started(1).await;
    set_payloads(&fixture, &[secret(1), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 1)]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(fixture.engine.signals().is_empty());
    set_payloads(&fixture, &[secret(2), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 2)]);
    fixture.until("the container is signaled", |w| !w.engine.signals().is_empty()).await;
    assert_eq!(files(&fixture), expected(2));
    let container = fixture.manager().status(&task_id(1)).container.unwrap().id;
    assert_eq!(fixture.engine.signals(), [(container, "SIGUSR1".to_owned())], "one signal, for the changed secret");
    // A restarted agent does not repeat the signal, but applies updates that it missed.
    fixture.stop().await;
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.engine.signals().len(), 1);
    fixture.stop().await;
    set_payloads(&fixture, &[secret(3), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 3)]);
    fixture.start().await;
    fixture.until("the container is signaled again", |w| w.engine.signals().len() == 2).await;
    assert_eq!((files(&fixture), fixture.engine.starts().len()), (expected(3), 1));
}

// Promise: secret-signal
#[tokio::test(start_paused = true)]
async fn rejected_signal_is_not_retried() {
    let fixture = Fixture::started(1).await;
    set_payloads(&fixture, &[secret(1), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 1)]);
    fixture.until_state(1, TaskState::Running).await;
    let rejected = EngineError::Rejected("Invalid signal: SIGUSR1".into());
    fixture.engine.faults().fail_next(EngineCall::Stop, 1, rejected);
    set_payloads(&fixture, &[secret(2), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 2)]);
    fixture.until("the file is replaced", |w| files(w) == expected(2)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(fixture.engine.signals().is_empty(), "a rejected signal is not retried");
    // Later updates are signaled as usual.
    set_payloads(&fixture, &[secret(3), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 3)]);
    fixture.until("the container is signaled", |w| w.engine.signals().len() == 1).await;
    assert_eq!(files(&fixture), expected(3));
}

// Promise: secret-files
#[tokio::test(start_paused = true)]
async fn task_waits_for_payload_and_fails_if_deleted() {
    let mut fixture = Fixture::started(1).await;
    // The host reboots after the task is prepared but before it starts. The files and the agent's copy of the data were
    // only in memory, so the task must wait for a manager.
    set_payloads(&fixture, &[secret(1), config()]);
    fixture.manager().assign(1, vec![with_desired(with_secret(task(1, "web"), 1), TaskState::Ready)]);
    fixture.until_state(1, TaskState::Ready).await;
    fixture.stop().await;
    fixture.engine.faults().lose_files();
    fixture.manager().set_alive(false);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 1)]);
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(fixture.engine.starts().is_empty() && files(&fixture).is_empty());
    fixture.manager().set_alive(true);
    fixture.until_state(1, TaskState::Running).await;
    assert_eq!(files(&fixture), expected(1));
    // The manager no longer has the payload.
    set_payloads(&fixture, &[config()]);
    fixture.manager().assign(1, vec![with_secret(task(2, "web"), 9)]);
    fixture.until_state(2, TaskState::Rejected).await;
    let err = fixture.manager().status(&task_id(2)).err;
    assert_eq!(err, format!("secret key (secret {}) no longer exists", "s".repeat(25)));
}

// Promise: secret-files
#[tokio::test(start_paused = true)]
async fn attack_24_files_of_deleted_tasks_are_removed() {
    let mut fixture = Fixture::started(1).await;
    set_payloads(&fixture, &[secret(1), config()]);
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 1), with_secret(task(2, "web"), 1)]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Running).await;
    fixture.stop().await;
    // Another node on this host has files too. While the agent is stopped, this node loses its disk and task 2 is
    // removed.
    let other = engine::FileSetId::new(node_id(2).as_str(), task_id(1).as_str()).unwrap();
    fixture.engine.files().set_note(&other, "theirs").await.unwrap();
    fixture.disk.files.lock().clear();
    fixture.manager().assign(1, vec![with_secret(task(1, "web"), 1)]);
    fixture.start().await;
    fixture.until("only the files of task 1 are left", |w| files(w) == expected(1)).await;
    assert_eq!(fixture.engine.files().note(&other).await.unwrap().as_deref(), Some("theirs"));
    // Leaving the swarm removes all of this node's files.
    fixture.stop().await;
    swarmlite_agent::remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap();
    assert!(files(&fixture).is_empty());
    assert_eq!(fixture.engine.files().note(&other).await.unwrap().as_deref(), Some("theirs"));
}

// Promise: secret-target
#[tokio::test(start_paused = true)]
async fn attack_23_conflicting_targets_are_rejected() {
    let fixture = Fixture::started(1).await;
    set_payloads(&fixture, &[secret(1), config()]);
    let mut bad = with_secret(task(1, "web"), 1);
    let container = Arc::make_mut(&mut bad.spec).container_mut().unwrap();
    let ConfigTarget::File(target) = &mut container.configs[0].target else { panic!("expected a file") };
    target.path = "/run/secrets/key".parse().unwrap();
    fixture.manager().assign(1, vec![bad]);
    fixture.until_state(1, TaskState::Rejected).await;
    assert!(fixture.manager().status(&task_id(1)).err.contains("conflicts with secret key"));
    assert!(fixture.engine.containers().is_empty() && files(&fixture).is_empty());
}

/// Returns a task that receives version 1 of the test secret as `PASSWORD`.
fn with_variable(n: u8) -> Task {
    let mut task = with_secret(task(n, "web"), 1);
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    container.env = vec!["NAME={{.Service.Name}}".into()];
    container.configs.clear();
    container.secrets[0].variables.insert("PASSWORD".into());
    task
}

fn set_secret(fixture: &Fixture, value: &str) {
    let payload = testing::payload(secret(1), value.as_bytes());
    fixture.manager().state.lock().payloads = [(secret(1), payload)].into_iter().collect();
}

// Promise: secret-env
#[tokio::test(start_paused = true)]
async fn variable_reaches_only_the_container() {
    let fixture = Fixture::started(1).await;
    let value = [MARKER, " {{.Task.ID}} {{ $HOME\n"].concat();
    set_secret(&fixture, &value);
    let web = with_variable(1);
    fixture.manager().assign(1, vec![web.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    let created = fixture.engine.created(&web.name()).unwrap();
    assert_eq!(created.spec.env, [format!("NAME={}", web.service_name), format!("PASSWORD={value}")]);
    assert_eq!(created.labels[model::secret_env::CONTAINER_LABEL], "PASSWORD");
    assert!(!format!("{:?}", fixture.disk.files.lock()).contains(MARKER));
    assert!(!format!("{:?}", fixture.agent.as_ref().unwrap().tasks()).contains(MARKER));
    assert!(!format!("{:?}", fixture.manager().state.lock().statuses).contains(MARKER));
}

// Promise: secret-env
#[tokio::test(start_paused = true)]
async fn engine_errors_lose_the_variable() {
    for (call, state) in [(EngineCall::Create, TaskState::Rejected), (EngineCall::Start, TaskState::Failed)] {
        let fixture = Fixture::started(1).await;
        set_secret(&fixture, MARKER);
        let error = EngineError::Rejected(format!("unknown device {MARKER} in PASSWORD={}", &MARKER[..10]));
        fixture.engine.faults().fail_next(call, 1, error);
        fixture.manager().assign(1, vec![with_variable(1)]);
        fixture.until_state(1, state).await;
        let err = fixture.manager().status(&task_id(1)).err;
        assert!(err.ends_with("unknown device *** in PASSWORD=***"), "{err}");
    }
}

// Promise: secret-env
#[tokio::test(start_paused = true)]
async fn task_is_rejected_if_a_variable_cannot_hold_its_secret() {
    let fixture = Fixture::started(1).await;
    set_secret(&fixture, &format!("{MARKER}\0"));
    fixture.manager().assign(1, vec![with_variable(1)]);
    fixture.until_state(1, TaskState::Rejected).await;
    let err = fixture.manager().status(&task_id(1)).err;
    assert!(err.contains("NUL byte") && !err.contains(MARKER), "{err}");
    assert!(fixture.engine.containers().is_empty());
}
