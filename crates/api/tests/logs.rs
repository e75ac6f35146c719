//! Tests of the logs of stacks and of removed tasks, and of log filters.

use crate::support::{self, World, id, manager, minimal, node_id};
use crate::volume_operations::change_node;
use bytes::Bytes;
use docker_api::stdcopy::Decoder;
use model::{Role, STACK_LABEL, SavedLog, TaskId};
use serde_json::json;
use store::StoreClient as _;
use swarmlite_api::LogLine;

const SECOND: u64 = 1_000_000_000;

/// Sets the lines of task `n`. Each has a time in seconds.
fn print(world: &World, n: usize, lines: &[(u64, &str)]) -> TaskId {
    let lines = lines.iter().map(|(second, text)| LogLine {
        at_unix_ns: second * SECOND,
        data: Bytes::from(format!("{text}\n")),
        ..LogLine::default()
    });
    let task: TaskId = id('t', n).parse().unwrap();
    world.swarm.logs.lock().insert(task.clone(), Ok(lines.collect()));
    task
}

/// Adds a running task with these lines.
async fn run(world: &World, service: &str, n: usize, lines: &[(u64, &str)]) {
    print(world, n, lines);
    let task = support::task(world.store.local().service_named(&service.parse().unwrap()).unwrap(), n);
    world.put(task).await;
}

/// Makes node 2 list a saved log of task `n` that has one line.
fn save(world: &World, service_id: &str, n: usize, line: (u64, &str)) {
    let (service, task, at) = (service_id.parse().unwrap(), print(world, n, &[line]), line.0 * SECOND);
    let log = SavedLog { service, task, slot: n as u64, first_unix_ns: at, last_unix_ns: at };
    world.swarm.saved_logs.lock().entry(node_id(2)).or_default().push(log);
}

async fn read(world: &World, path: &str) -> Vec<String> {
    let mut decoder = Decoder::new();
    decoder.feed(&world.get(path).await.ok(200).body);
    let frames = std::iter::from_fn(|| decoder.next_frame().unwrap());
    frames.map(|frame| String::from_utf8_lossy(&frame.data).trim_end().to_owned()).collect()
}

// Promise: logs-saved
#[tokio::test]
async fn removed_tasks_are_included_once_and_only_for_their_service() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    // Node 1 is not available.
    let earlier = world.service("web", 1).await;
    world.delete("/services/web").await.ok(200);
    let web = world.service("web", 1).await;
    save(&world, &earlier, 9, (1, "of an earlier service"));
    save(&world, &web, 2, (3, "newer"));
    save(&world, &web, 3, (2, "older"));
    save(&world, &web, 1, (4, "current"));
    run(&world, "web", 1, &[(4, "current")]).await;
    assert_eq!(read(&world, "/services/web/logs?stdout=1").await, ["older", "newer", "current"]);
    assert_eq!(read(&world, "/services/web/logs?stdout=1&tail=2").await, ["newer", "current"]);
    assert_eq!(read(&world, "/services/web/logs?stdout=1&since=3").await, ["newer", "current"]);
    world.swarm.log_requests.lock().clear();
    let lines = read(&world, "/services/web/logs?stdout=1&stderr=1&tail=1").await;
    assert!(lines[0].ends_with(&format!("because node {} did not list them", node_id(1))), "{lines:?}");
    assert_eq!(lines[1..], ["current"]);
    assert_eq!(world.swarm.log_requests.lock().len(), 2, "only the newest saved log is read");
    // This is the request of Docker's CLI, which fails on a task that it cannot inspect.
    assert_eq!(read(&world, "/services/web/logs?stdout=1&details=1").await.len(), 1);
    let (node, task) = (node_id(2), id('t', 3));
    assert_eq!(
        read(&world, "/services/web/logs?stdout=1&details=1&removed=1").await[0],
        format!(
            "com.docker.swarm.node.id={node},com.docker.swarm.service.id={web},com.docker.swarm.task.id={task},\
             com.swarmlite.removed-task.slot=3 older"
        )
    );
}

// Promise: logs-filter
#[tokio::test]
async fn filter_is_checked_and_sent_to_the_node() {
    let world = manager().await;
    world.service("web", 1).await;
    run(&world, "web", 1, &[(2, "error 2")]).await;
    let path = "/services/web/logs?stdout=1&grep=err&until=3&tail=1&follow=1";
    assert_eq!(read(&world, path).await, ["error 2"]);
    let sent = world.swarm.log_requests.lock()[0].clone();
    assert_eq!((sent.options.tail, sent.filtered_tail, sent.options.follow), (None, Some(1), false));
    assert_eq!((sent.pattern.as_str(), sent.until_unix_ns), ("err", Some(3 * SECOND)));
    assert_eq!(world.get(path).await.headers[docker_api::logs::FILTERED_HEADER], "1");
    for (query, error) in
        [("grep=(", "invalid grep pattern"), ("grep=x&tail=10001", "invalid tail"), ("until=x", "invalid until")]
    {
        let message = world.get(&format!("/services/web/logs?stdout=1&{query}")).await.ok(400).message();
        assert!(message.starts_with(error), "{message}");
    }
}

// Promise: logs-filter
#[tokio::test(start_paused = true)]
async fn following_ends_at_the_time_until() {
    let world = manager().await;
    world.service("web", 1).await;
    run(&world, "web", 1, &[]).await;
    let started_at = tokio::time::Instant::now();
    assert!(read(&world, "/services/web/logs?stdout=1&follow=1&until=1700000005").await.is_empty());
    assert!((5..10).contains(&started_at.elapsed().as_secs()));
}

// Promise: logs-stack
#[tokio::test]
async fn stack_logs_merge_its_services() {
    let world = manager().await;
    for (name, stack, tty) in [("shop_web", "shop", false), ("shop_db", "shop", true), ("shop_other", "blog", false)] {
        let mut spec = minimal(name, 1);
        spec["Labels"] = json!({STACK_LABEL: stack});
        spec["TaskTemplate"]["ContainerSpec"]["TTY"] = json!(tty);
        world.post("/services/create", &spec).await.ok(201);
    }
    run(&world, "shop_web", 1, &[(1, "web 1"), (2, "web 2"), (4, "web 4")]).await;
    run(&world, "shop_db", 2, &[(3, "db 3")]).await;
    run(&world, "shop_other", 3, &[(5, "other")]).await;
    assert_eq!(read(&world, "/swarmlite/stacks/shop/logs?stdout=1&tail=3").await, ["web 2", "db 3", "web 4"]);
    world.get("/swarmlite/stacks/none/logs?stdout=1").await.is(404, "nothing found in stack: none");
}

#[tokio::test]
async fn stack_logs_name_an_unavailable_node() {
    let world = manager().await;
    let mut spec = minimal("shop_web", 3);
    spec["Labels"] = json!({STACK_LABEL: "shop"});
    world.post("/services/create", &spec).await.ok(201);
    change_node(&world, 1, |node| node.description.as_mut().unwrap().hostname = "one".into()).await;
    for n in 1..=3 {
        run(&world, "shop_web", n, &[(1, "kept")]).await;
    }
    let fail = |n, error| world.swarm.logs.lock().insert(id('t', n).parse().unwrap(), Err(error));
    let last = async || read(&world, "/swarmlite/stacks/shop/logs?stdout=1").await.pop().unwrap();
    fail(2, swarmlite_api::LogError::NodeUnavailable(node_id(1)));
    assert!(last().await.ends_with("reasons: node one is not available; the lines of the other nodes are complete"));
    fail(3, swarmlite_api::LogError::Failed("its node is busy".into()));
    assert!(last().await.ends_with(": its node is busy"));
}

#[tokio::test]
async fn logs_that_left_with_their_node_are_not_an_error() {
    let world = manager().await.without_saved_logs(1);
    world.service("web", 2).await;
    run(&world, "web", 1, &[(1, "kept")]).await;
    let service = world.store.local().services().next().cloned().unwrap();
    let lost = model::Task { node_id: Some(node_id(9)), ..support::task(&service, 2) };
    world.swarm.logs.lock().insert(lost.id.clone(), Err(swarmlite_api::LogError::NodeUnavailable(node_id(9))));
    world.put(lost).await;
    let warning = format!("warning: the logs of some tasks are gone, because node {} left the swarm", node_id(9));
    for tail in ["all", "5"] {
        assert_eq!(
            read(&world, &format!("/services/web/logs?stdout=1&stderr=1&tail={tail}")).await,
            ["kept", &warning]
        );
        assert_eq!(read(&world, &format!("/services/web/logs?stdout=1&tail={tail}")).await, ["kept"]);
    }
    let of_task = read(&world, &format!("/tasks/{}/logs?stdout=1", id('t', 2))).await;
    assert!(of_task[0].starts_with("warning: incomplete log stream"), "{of_task:?}");
}
