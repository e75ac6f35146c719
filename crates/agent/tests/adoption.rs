//! Tests of container ownership: which containers an agent adopts, removes, or leaves alone.

use crate::common::{Fixture, node_id, node_label, task, task_id, with_desired};
use engine::{Engine as _, NewContainer};
use model::{BugSwitch, ContainerSpec, ContainerStatus, Task, TaskState};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{AgentBugs, AgentConfig, Position};

// Promise: agent-adopts
#[tokio::test(start_paused = true)]
async fn restarted_agent_adopts_without_a_manager() {
    let mut fixture = Fixture::started(1).await;
    fixture
        .manager()
        .assign(1, vec![task(1, "web"), task(2, "web"), with_desired(task(3, "web"), TaskState::Shutdown)]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Running).await;
    fixture.until_state(3, TaskState::Shutdown).await;
    fixture.stop().await;
    assert_eq!(fixture.running().len(), 2, "stopping the agent leaves containers running");
    // One container exits while the agent is stopped.
    fixture.engine.faults().kill(&task(2, "web").name(), 5);
    fixture.manager().set_alive(false);
    fixture.manager().state.lock().statuses.clear();
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.running(), [task(1, "web").name()]);
    assert_eq!(fixture.engine.starts().len(), 2, "nothing was started again");
    // The exit is reported once a manager is back, and the stream resumes from the saved position.
    fixture.manager().set_alive(true);
    fixture.until_state(2, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(2)).err, "task: non-zero exit (5)");
    assert_eq!(
        fixture.manager().state.lock().requested_positions.last(),
        Some(&Some(Position { term: 1, index: 1, ..Default::default() }))
    );
    assert_eq!(fixture.engine.starts().len(), 2);
}

// Promise: agent-adopts
#[tokio::test(start_paused = true)]
async fn agent_without_state_file_adopts_after_sync() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    // The manager will assign the task with the `Running` status that the agent reported.
    let known = Task { status: fixture.manager().status(&task_id(1)), ..task(1, "web") };
    fixture.stop().await;
    fixture.disk.files.lock().clear();
    fixture.manager().set_alive(false);
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.running().len(), 1);
    fixture.manager().assign(1, vec![known]);
    fixture.manager().set_alive(true);
    fixture.until("the task is known", |w| w.agent.as_ref().unwrap().tasks().len() == 1).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((fixture.running().len(), fixture.engine.starts().len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn adopt_nothing_bug_fails_a_healthy_task() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.stop().await;
    fixture.config.injected_bugs = AgentBugs { adopt_nothing: BugSwitch::ON, ..AgentBugs::default() };
    fixture.start().await;
    fixture.until_state(1, TaskState::Failed).await;
    assert_eq!(fixture.running().len(), 1, "its container still runs");
}

async fn run_container(fixture: &Fixture, name: &str, labels: Vec<(String, String)>) -> String {
    let spec = ContainerSpec { image: "web".into(), ..ContainerSpec::default() };
    let new = NewContainer { name: name.into(), spec, labels: labels.into_iter().collect(), ..NewContainer::default() };
    let id = fixture.engine.create(&new).await.unwrap();
    fixture.engine.start(&id).await.unwrap();
    id
}

/// Runs a user's container that has the labels of task `n`. Such a container results when a user saves a task's
/// container with `docker commit` and runs the image.
async fn run_committed(fixture: &Fixture, name: &str, n: u8) -> String {
    let labels = [
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task_id(n).to_string()),
        ("com.docker.swarm.task.name", task(n, "web").name()),
    ];
    let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value)).chain([node_label(1)]);
    run_container(fixture, name, labels.collect()).await
}

// Promise: S29
#[tokio::test(start_paused = true)]
async fn only_own_orphaned_containers_are_removed() {
    let mut fixture = Fixture::new(1);
    let label = |k: &str, v: &str| (k.to_owned(), v.to_owned());
    let swarm =
        |n: u8| vec![label("com.docker.swarm.task", ""), label("com.docker.swarm.task.id", task_id(n).as_str())];
    run_container(&fixture, "users", vec![]).await;
    run_container(&fixture, "real-swarm", swarm(8)).await;
    run_container(&fixture, "other-node", [swarm(8), vec![node_label(2)]].concat()).await;
    run_container(&fixture, "users-with-our-label", vec![node_label(1)]).await;
    run_container(&fixture, "orphan", [swarm(9), vec![node_label(1)]].concat()).await;
    run_committed(&fixture, "debug", 9).await;
    fixture.manager().set_alive(false);
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.engine.containers().len(), 6, "nothing is removed before a manager sends assignments");
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.manager().set_alive(true);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until("the orphan is gone", |w| w.engine.containers().len() == 6).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let mine = task(1, "web").name();
    let mut left = vec!["debug", "other-node", "real-swarm", "users", "users-with-our-label", mine.as_str()];
    left.sort_unstable();
    assert_eq!(fixture.running(), left);
}

/// Recreates a container as Watchtower does: a new one takes the name and labels of the old one.
async fn recreate_container(fixture: &Fixture, task: &Task) {
    let new = fixture.engine.created(&task.name()).unwrap();
    fixture.engine.faults().remove_container(&task.name());
    let id = fixture.engine.create(&new).await.unwrap();
    fixture.engine.start(&id).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn recreated_container_is_stopped_with_its_task() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Running).await;
    recreate_container(&fixture, &task(1, "web")).await;
    fixture.until_state(1, TaskState::Failed).await;
    fixture.until("only the other task runs", |w| w.running() == [task(2, "web").name()]).await;
    // Repeat with a container that is recreated while the agent is stopped.
    fixture.stop().await;
    recreate_container(&fixture, &task(2, "web")).await;
    fixture.start().await;
    fixture.until_state(2, TaskState::Failed).await;
    fixture.until("nothing runs", |w| w.running().is_empty()).await;
    fixture.manager().assign(1, vec![]);
    fixture.until("nothing is left", |w| w.engine.containers().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn recreated_container_is_stopped_if_old_is_renamed() {
    let (mut fixture, mut web) = (Fixture::started(1).await, task(1, "web"));
    fixture.manager().assign(1, vec![web.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.stop().await;
    // Simulate a tool that stops and renames the task's container, then starts a replacement under the old name. The
    // test engine cannot rename containers, so create a stopped container named `kept` and put its ID in the task's
    // status. To the agent, the container that is still running now looks like the replacement.
    let renamed = NewContainer { name: "kept".into(), ..fixture.engine.created(&web.name()).unwrap() };
    let id = fixture.engine.create(&renamed).await.unwrap();
    fixture.engine.start(&id).await.unwrap();
    assert!(fixture.engine.faults().kill(&id, 137));
    fixture.disk.files.lock().clear();
    web.status.state = TaskState::Running;
    web.status.container = Some(ContainerStatus { id, pid: 0, ..Default::default() });
    fixture.manager().assign(1, vec![web.clone()]);
    assert_eq!(fixture.running(), [web.name()]);
    fixture.start().await;
    fixture.until_state(1, TaskState::Failed).await;
    fixture.until("nothing runs", |w| w.running().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn orphan_keeps_its_stop_grace_period() {
    let mut fixture = Fixture::new(1);
    let spec = ContainerSpec {
        image: "stubborn".into(),
        stop_grace_period: Some(Duration::from_secs(80)),
        ..ContainerSpec::default()
    };
    let task_label = ("com.docker.swarm.task.id".to_owned(), task_id(9).as_str().to_owned());
    let labels = [node_label(1), task_label, ("com.docker.swarm.task".to_owned(), String::new())].into();
    let new = NewContainer { name: "db".into(), spec, labels, ..NewContainer::default() };
    let id = fixture.engine.create(&new).await.unwrap();
    fixture.engine.start(&id).await.unwrap();
    fixture.start().await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    tokio::time::sleep(Duration::from_secs(70)).await;
    assert!(fixture.running().iter().any(|name| name == "db"));
    fixture.until("the orphan is gone", |w| w.engine.containers().len() == 1).await;
}

// Promise: S29
#[tokio::test(start_paused = true)]
async fn two_nodes_share_an_engine_without_interfering() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    let other = Fixture::new(1);
    let config = AgentConfig { hostname: Some("second".into()), ..AgentConfig::new(node_id(2), "/other/state".into()) };
    // The second node shares the first node's engine, but has its own manager.
    fixture.connector = Arc::clone(&other.connector);
    let second = fixture.agent(config).await;
    other.manager().assign(1, vec![task(2, "web")]);
    other.until_state(2, TaskState::Running).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.running().len(), 2);
    let hostnames = |w: &Fixture| w.manager().state.lock().descriptions.last().map(|d| d.hostname.clone());
    assert_eq!((hostnames(&fixture), hostnames(&other)), (Some("embedded".into()), Some("second".into())));
    other.manager().assign(1, vec![]);
    fixture.until("the second node's container is gone", |w| w.running().len() == 1).await;
    assert!(second.stop(Duration::from_secs(5)).await);
}

// Promise: agent-leaves
#[tokio::test(start_paused = true)]
async fn leaving_removes_only_this_nodes_containers() {
    let mut fixture = Fixture::started(1).await;
    run_container(&fixture, "users", vec![]).await;
    run_committed(&fixture, "debug", 1).await;
    fixture.manager().assign(1, vec![task(1, "web"), task(2, "exit:1")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Failed).await;
    fixture.stop().await;
    swarmlite_agent::remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap();
    assert_eq!(fixture.running(), ["debug", "users"]);
    assert_eq!((fixture.engine.containers().len(), fixture.disk.files.lock().len()), (2, 0));
}
