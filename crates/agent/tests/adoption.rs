//! Whose containers are whose: what an agent adopts, what it removes, and what it never touches.

use crate::common::{World, label_of, node_id, task, task_id, wanted};
use engine::{Engine as _, NewContainer};
use model::{BugSwitch, ContainerSpec, ContainerStatus, Task, TaskState};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{AgentCanaries, AgentConfig, Position};

// Promise: agent-adopts
#[tokio::test(start_paused = true)]
async fn a_restarted_agent_adopts_its_containers_without_any_manager() {
    let mut world = World::started(1).await;
    world.manager().assign(1, vec![task(1, "web"), task(2, "web"), wanted(task(3, "web"), TaskState::Shutdown)]);
    world.until_state(1, TaskState::Running).await;
    world.until_state(2, TaskState::Running).await;
    world.until_state(3, TaskState::Shutdown).await;
    world.stop().await;
    assert_eq!(world.running().len(), 2, "stopping the agent leaves containers running");
    // While it is away, one container ends.
    world.engine.faults().kill(&task(2, "web").name(), 5);
    world.manager().set_alive(false);
    world.manager().told.lock().statuses.clear();
    world.start().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(world.running(), [task(1, "web").name()]);
    assert_eq!(world.engine.starts().len(), 2, "nothing was started again");
    // What happened meanwhile is told when a manager is back, and the stream goes on from where it was.
    world.manager().set_alive(true);
    world.until_state(2, TaskState::Failed).await;
    assert_eq!(world.manager().status(&task_id(2)).err, "task: non-zero exit (5)");
    assert_eq!(world.manager().told.lock().asked_with.last(), Some(&Some(Position { term: 1, index: 1 })));
    assert_eq!(world.engine.starts().len(), 2);
}

// Promise: agent-adopts
#[tokio::test(start_paused = true)]
async fn an_agent_that_lost_its_disk_adopts_all_the_same_and_removes_nothing_before_it_knows() {
    let mut world = World::started(1).await;
    world.manager().assign(1, vec![task(1, "web")]);
    world.until_state(1, TaskState::Running).await;
    // The manager knows that it runs, so the set says so.
    let known = Task { status: world.manager().status(&task_id(1)), ..task(1, "web") };
    world.stop().await;
    world.disk.files.lock().clear();
    world.manager().set_alive(false);
    world.start().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(world.running().len(), 1);
    world.manager().assign(1, vec![known]);
    world.manager().set_alive(true);
    world.until("the task is known", |w| w.agent.as_ref().unwrap().tasks().len() == 1).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((world.running().len(), world.engine.starts().len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn the_canary_that_adopts_nothing_breaks_a_healthy_task() {
    let mut world = World::started(1).await;
    world.manager().assign(1, vec![task(1, "web")]);
    world.until_state(1, TaskState::Running).await;
    world.stop().await;
    world.config.canaries = AgentCanaries { adopt_nothing: BugSwitch::ON, ..AgentCanaries::default() };
    world.start().await;
    world.until_state(1, TaskState::Failed).await;
    assert_eq!(world.running().len(), 1, "its container still runs");
}

async fn run_container(world: &World, name: &str, labels: Vec<(String, String)>) -> String {
    let spec = ContainerSpec { image: "web".into(), ..ContainerSpec::default() };
    let new = NewContainer { name: name.into(), spec, labels: labels.into_iter().collect(), ..NewContainer::default() };
    let id = world.engine.create(&new).await.unwrap();
    world.engine.start(&id).await.unwrap();
    id
}

/// A container of the user's own, from an image that `docker commit` made of a task's: it has that one's labels.
async fn run_committed(world: &World, name: &str, n: u8) -> String {
    let labels = [
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task_id(n).to_string()),
        ("com.docker.swarm.task.name", task(n, "web").name()),
    ];
    let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value)).chain([label_of(1)]);
    run_container(world, name, labels.collect()).await
}

// Promise: S29
#[tokio::test(start_paused = true)]
async fn orphans_are_removed_and_foreign_containers_are_never_touched() {
    let mut world = World::new(1);
    let label = |k: &str, v: &str| (k.to_owned(), v.to_owned());
    let swarm =
        |n: u8| vec![label("com.docker.swarm.task", ""), label("com.docker.swarm.task.id", task_id(n).as_str())];
    run_container(&world, "users", vec![]).await;
    run_container(&world, "real-swarm", swarm(8)).await;
    run_container(&world, "other-node", [swarm(8), vec![label_of(2)]].concat()).await;
    run_container(&world, "users-with-our-label", vec![label_of(1)]).await;
    run_container(&world, "orphan", [swarm(9), vec![label_of(1)]].concat()).await;
    run_committed(&world, "debug", 9).await;
    world.manager().set_alive(false);
    world.start().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(world.engine.containers().len(), 6, "nothing is removed before a manager confirmed the set");
    world.manager().assign(1, vec![task(1, "web")]);
    world.manager().set_alive(true);
    world.until_state(1, TaskState::Running).await;
    world.until("the orphan is gone", |w| w.engine.containers().len() == 6).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let mine = task(1, "web").name();
    let mut left = vec!["debug", "other-node", "real-swarm", "users", "users-with-our-label", mine.as_str()];
    left.sort_unstable();
    assert_eq!(world.running(), left);
}

/// As Watchtower does it: another container takes the name and the labels of the one that was there.
async fn make_anew(world: &World, task: &Task) {
    let new = world.engine.created(&task.name()).unwrap();
    world.engine.faults().vanish(&task.name());
    let id = world.engine.create(&new).await.unwrap();
    world.engine.start(&id).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_container_that_somebody_made_anew_is_stopped_with_the_task_that_had_it() {
    let mut world = World::started(1).await;
    world.manager().assign(1, vec![task(1, "web"), task(2, "web")]);
    world.until_state(1, TaskState::Running).await;
    world.until_state(2, TaskState::Running).await;
    make_anew(&world, &task(1, "web")).await;
    world.until_state(1, TaskState::Failed).await;
    world.until("only the other task runs", |w| w.running() == [task(2, "web").name()]).await;
    // The same while the agent is away.
    world.stop().await;
    make_anew(&world, &task(2, "web")).await;
    world.start().await;
    world.until_state(2, TaskState::Failed).await;
    world.until("nothing runs", |w| w.running().is_empty()).await;
    world.manager().assign(1, vec![]);
    world.until("nothing is left", |w| w.engine.containers().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_container_that_somebody_made_anew_is_stopped_though_the_old_one_is_kept_under_another_name() {
    let (mut world, mut web) = (World::started(1).await, task(1, "web"));
    world.manager().assign(1, vec![web.clone()]);
    world.until_state(1, TaskState::Running).await;
    world.stop().await;
    // This engine renames nothing: a copy with another name stands for the old one, and only the managers say which is the task's.
    let renamed = NewContainer { name: "kept".into(), ..world.engine.created(&web.name()).unwrap() };
    let id = world.engine.create(&renamed).await.unwrap();
    world.engine.start(&id).await.unwrap();
    assert!(world.engine.faults().kill(&id, 137));
    world.disk.files.lock().clear();
    web.status.state = TaskState::Running;
    web.status.container = Some(ContainerStatus { id, pid: 0, ..Default::default() });
    world.manager().assign(1, vec![web.clone()]);
    assert_eq!(world.running(), [web.name()]);
    world.start().await;
    world.until_state(1, TaskState::Failed).await;
    world.until("nothing runs", |w| w.running().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn an_orphan_has_the_time_to_stop_that_its_task_had() {
    let mut world = World::new(1);
    let spec = ContainerSpec {
        image: "stubborn".into(),
        stop_grace_period: Some(Duration::from_secs(80)),
        ..ContainerSpec::default()
    };
    let of_task = ("com.docker.swarm.task.id".to_owned(), task_id(9).as_str().to_owned());
    let labels = [label_of(1), of_task, ("com.docker.swarm.task".to_owned(), String::new())].into();
    let new = NewContainer { name: "db".into(), spec, labels, ..NewContainer::default() };
    let id = world.engine.create(&new).await.unwrap();
    world.engine.start(&id).await.unwrap();
    world.start().await;
    world.manager().assign(1, vec![task(1, "web")]);
    world.until_state(1, TaskState::Running).await;
    tokio::time::sleep(Duration::from_secs(70)).await;
    assert!(world.running().iter().any(|name| name == "db"));
    world.until("the orphan is gone", |w| w.engine.containers().len() == 1).await;
}

// Promise: S29
#[tokio::test(start_paused = true)]
async fn two_nodes_on_one_engine_keep_out_of_each_others_way() {
    let mut world = World::started(1).await;
    world.manager().assign(1, vec![task(1, "web")]);
    world.until_state(1, TaskState::Running).await;
    let other = World::new(1);
    let config = AgentConfig { hostname: Some("second".into()), ..AgentConfig::new(node_id(2), "/other/state".into()) };
    // The second node's agent uses the first one's engine and the second manager.
    world.link = Arc::clone(&other.link);
    let second = world.agent(config).await;
    other.manager().assign(1, vec![task(2, "web")]);
    other.until_state(2, TaskState::Running).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(world.running().len(), 2);
    let hostnames = |w: &World| w.manager().told.lock().descriptions.last().map(|d| d.hostname.clone());
    assert_eq!((hostnames(&world), hostnames(&other)), (Some("embedded".into()), Some("second".into())));
    other.manager().assign(1, vec![]);
    world.until("the second's is gone", |w| w.running().len() == 1).await;
    assert!(second.stop(Duration::from_secs(5)).await);
}

// Promise: agent-leaves
#[tokio::test(start_paused = true)]
async fn leaving_removes_everything_of_this_node_and_nothing_else() {
    let mut world = World::started(1).await;
    run_container(&world, "users", vec![]).await;
    run_committed(&world, "debug", 1).await;
    world.manager().assign(1, vec![task(1, "web"), task(2, "exit:1")]);
    world.until_state(1, TaskState::Running).await;
    world.until_state(2, TaskState::Failed).await;
    world.stop().await;
    swarmlite_agent::remove_everything(&world.config, &world.seams, &world.engine).await.unwrap();
    assert_eq!(world.running(), ["debug", "users"]);
    assert_eq!((world.engine.containers().len(), world.disk.files.lock().len()), (2, 0));
}
