//! Tests of the agent on a real dockerd, for behavior that the in-memory test engine cannot verify. `common/docker.rs`
//! locates dockerd. The tests fail with an explanation if dockerd is not running.

use crate::common::docker::{host, make_image, sh};
use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::{ContainerPhase, DockerEngine, DockerOptions, Engine};
use model::{
    ContainerSpec, GenericResource, Healthcheck, Inherited, Limits, LogDriver, Mount, MountKind, ResourceRequirements,
    Task, TaskState,
};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{NODE_LABEL, remove_everything};

const IMAGE: &str = "swarmlite-agent-test:1";

fn script_task(n: u8, script: &str) -> Task {
    let mut task = task(n, IMAGE);
    let container = Arc::make_mut(&mut task.spec).container_mut().unwrap();
    container.command = vec!["/bin/sh".into(), "-c".into()];
    container.args = vec![script.into()];
    container.stop_grace_period = Some(Duration::from_secs(1));
    task
}

// Promise: agent-adopts
#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires Docker"]
async fn tasks_survive_agent_restart_and_clean_up() {
    make_image(IMAGE, "sh sleep");
    let engine = Arc::new(DockerEngine::new(&DockerOptions { host: host(), ..DockerOptions::default() }).unwrap());
    let mut fixture = Fixture::new(1);
    // Clean up after an earlier run that was killed.
    remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
    let label = format!("{NODE_LABEL}={}", fixture.config.node_id);
    let running = async || -> Vec<(String, i64)> {
        let all = engine.list(&label).await.unwrap().into_iter().filter(|c| c.phase == ContainerPhase::Running);
        let all = futures::future::join_all(all.map(async |c| engine.inspect(&c.id).await.unwrap().unwrap())).await;
        all.into_iter().map(|c| (c.name, c.pid)).collect()
    };

    fixture.agent = Some(fixture.agent_on(fixture.config.clone(), engine.clone()).await);
    fixture
        .manager()
        .assign(1, vec![script_task(1, "sleep 1000"), script_task(2, "exit 3"), task(3, "swarmlite-none:1")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.until_state(2, TaskState::Failed).await;
    fixture.until_state(3, TaskState::Rejected).await;
    assert_eq!(fixture.manager().status(&task_id(2)).err, "task: non-zero exit (3)");
    let err = fixture.manager().status(&task_id(3)).err;
    assert!(err.starts_with("No such image: swarmlite-none:1"), "{err}");
    let was = running().await;
    assert_eq!(was.len(), 1);
    assert_eq!(fixture.manager().status(&task_id(1)).container.unwrap().pid, was[0].1);

    // The container's process survives an agent restart.
    fixture.stop().await;
    fixture.agent = Some(fixture.agent_on(fixture.config.clone(), engine.clone()).await);
    fixture.manager().assign(1, vec![script_task(1, "sleep 1000"), script_task(4, "sleep 1000")]);
    fixture.until_state(4, TaskState::Running).await;
    assert!(running().await.contains(&was[0]));
    // The agent detects a killed container through a Docker event.
    sh(&format!("docker kill {}", task(4, IMAGE).name()));
    fixture.until_state(4, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(4)).err, "task: non-zero exit (137)");

    fixture.manager().assign(1, vec![]);
    fixture.until("the agent has no task", |w| w.agent.as_ref().unwrap().tasks().is_empty()).await;
    let waited = tokio::time::Instant::now();
    while !engine.list(&label).await.unwrap().is_empty() {
        assert!(waited.elapsed() < Duration::from_secs(30), "some containers were not removed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    fixture.stop().await;
}

fn with_container(mut task: Task, change: impl FnOnce(&mut ContainerSpec)) -> Task {
    change(Arc::make_mut(&mut task.spec).container_mut().unwrap());
    task
}

/// Returns a fixture with an agent on the real engine, after removing this node's leftovers from earlier runs.
async fn docker_fixture(node: u8) -> (Fixture, Arc<DockerEngine>) {
    make_image(IMAGE, "sh sleep");
    let engine = Arc::new(DockerEngine::new(&DockerOptions { host: host(), ..DockerOptions::default() }).unwrap());
    let mut fixture = Fixture::new(1);
    fixture.config.node_id = node_id(node);
    remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
    fixture.agent = Some(fixture.agent_on(fixture.config.clone(), engine.clone()).await);
    (fixture, engine)
}

// Promise: api-fields
#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires Docker"]
async fn container_reflects_the_whole_task() {
    let (mut fixture, engine) = docker_fixture(31).await;
    let mut task = with_container(script_task(11, "sleep 1000"), |c| {
        c.hostname = "{{.Service.Name}}-{{.Task.Slot}}".into();
        c.env = vec!["ZONE={{index .Service.Labels \"zone\"}}".into(), "OS={{.Node.Platform.OS}}".into()];
        c.mounts = vec![Mount { kind: MountKind::Tmpfs, target: "/scratch-{{.Task.Slot}}".into(), ..Mount::default() }];
    });
    task.generic = vec![GenericResource::Discrete { kind: "apple".into(), amount: 2 }];
    let service_labels = [("zone".to_owned(), "b".to_owned())].into();
    let options = [("max-size".to_owned(), "2m".to_owned())].into();
    let log_driver = Some(LogDriver { name: "json-file".into(), options });
    task.inherited = Some(Arc::new(Inherited { log_driver, service_labels, ..Inherited::default() }));
    let mut global = script_task(12, "sleep 1000");
    (global.slot, global.for_node) = (0, Some(node_id(31)));
    let tasks = [task, global].map(|t| Task { node_id: Some(node_id(31)), ..t });
    fixture.manager().assign(1, tasks.to_vec());
    fixture.until_state(11, TaskState::Running).await;
    fixture.until_state(12, TaskState::Running).await;

    let name = tasks[0].name();
    let inspect = |format: &str| sh(&format!("docker inspect -f '{format}' {name}"));
    assert_eq!(inspect("{{.Config.Hostname}}"), "web-11");
    assert_eq!(inspect("{{json .Config.Env}}"), r#"["ZONE=b","OS=linux","DOCKER_RESOURCE_APPLE=2"]"#);
    assert_eq!(
        inspect("{{.HostConfig.LogConfig.Type}} {{index .HostConfig.LogConfig.Config \"max-size\"}}"),
        "json-file 2m"
    );
    assert_eq!(
        sh(&format!("docker exec {name} sh -c 'echo $HOSTNAME; [ -d /scratch-11 ] && echo there'")),
        "web-11\nthere"
    );
    let global = format!("web.{}.{}", node_id(31), task_id(12));
    assert_eq!(
        sh(&format!("docker inspect -f '{{{{index .Config.Labels \"com.docker.swarm.task.name\"}}}}' {global}")),
        global
    );
    fixture.stop().await;
    remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
}

// Promise: task-error
#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires Docker"]
async fn task_errors_match_docker_messages() {
    let (mut fixture, engine) = docker_fixture(32).await;
    let missing_binary = with_container(script_task(21, ""), |c| c.command = vec!["/no/such/program".into()]);
    let source =
        Mount { kind: MountKind::Bind, source: "/swarmlite/none".into(), target: "/x".into(), ..Mount::default() };
    let source = with_container(script_task(22, ""), |c| c.mounts = vec![source]);
    let unhealthy = with_container(script_task(23, "sleep 1000"), |c| {
        let (test, interval) = (vec!["CMD".into(), "/bin/false".into()], Some(Duration::from_millis(100)));
        c.healthcheck = Some(Healthcheck { test, interval, retries: Some(1), ..Healthcheck::default() });
    });
    let mut out_of_memory = script_task(24, "x=xxxxxxxxxxxxxxxx; while :; do x=$x$x; done");
    let limits = Some(Limits { memory_bytes: 8 << 20, ..Limits::default() });
    let resources = ResourceRequirements { limits, swap_bytes: Some(0), ..ResourceRequirements::default() };
    Arc::make_mut(&mut out_of_memory.spec).resources = Some(resources);
    let job = with_desired(Task { job_iteration: Some(0), ..script_task(25, "exit 0") }, TaskState::Complete);
    let tasks =
        [missing_binary, source, unhealthy, out_of_memory, job].map(|t| Task { node_id: Some(node_id(32)), ..t });
    fixture.manager().assign(1, tasks.to_vec());
    for (n, state, begins, contains) in [
        (21, TaskState::Failed, "starting container failed: ", "no such file or directory"),
        (
            22,
            TaskState::Rejected,
            "invalid mount config for type \"bind\": ",
            "bind source path does not exist: /swarmlite/none",
        ),
        (23, TaskState::Failed, "task: non-zero exit (137): ", "dockerexec: unhealthy container"),
        // The OOM cause is not asserted, because the engine may report the exit before it learns of the OOM kill.
        (24, TaskState::Failed, "task: non-zero exit (137)", ""),
        (25, TaskState::Complete, "", ""),
    ] {
        fixture.until_state(n, state).await;
        let err = fixture.manager().status(&task_id(n)).err;
        assert!(err.starts_with(begins) && err.contains(contains), "{n}: {err}");
    }
    fixture.stop().await;
    remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
}
