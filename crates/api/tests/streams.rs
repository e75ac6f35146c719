//! Tests of the streaming endpoints: service and task logs, and `/events`.

use crate::support::{self, World, escape, id, manager, minimal, node_id};
use bytes::Bytes;
use docker_api::stdcopy::{Decoder, Stream};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use model::{Network, TaskId, TaskState, TaskStatus, testing};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::StoreClient as _;
use swarmlite_api::{LogError, LogLine};

fn line(text: &'static str, stderr: bool) -> LogLine {
    LogLine {
        stderr,
        at_unix_ns: 1_500_000_000_000_000_000,
        data: Bytes::from_static(text.as_bytes()),
        ..LogLine::default()
    }
}

/// Adds a task of the first service. The task runs on node 1 if `node` is true, and is pending otherwise.
async fn add_task(world: &World, n: usize, node: bool) -> TaskId {
    let snapshot = world.store.local();
    let service = snapshot.services().next().expect("a service");
    let mut task = support::task(service, n);
    if !node {
        (task.node_id, task.status) = (None, TaskStatus { state: TaskState::Pending, ..TaskStatus::default() });
    }
    let task_id = task.id.clone();
    world.put(task).await;
    task_id
}

fn frames(bytes: &[u8]) -> Vec<(Stream, String)> {
    let mut decoder = Decoder::new();
    decoder.feed(bytes);
    let mut all = Vec::new();
    while let Some(frame) = decoder.next_frame().expect("good frames") {
        all.push((frame.stream, String::from_utf8_lossy(&frame.data).into_owned()));
    }
    assert_eq!(decoder.pending(), 0);
    all
}

// Promise: logs-anywhere
#[tokio::test]
async fn service_logs_are_framed_and_report_missing_tasks() {
    let world = manager().await.without_saved_logs(1);
    world.service("web", 3).await;
    let one = add_task(&world, 1, true).await;
    let two = add_task(&world, 2, true).await;
    let three = add_task(&world, 3, false).await;
    world.swarm.logs.lock().insert(one, Ok(vec![line("out\n", false), line("err\n", true)]));
    world.swarm.logs.lock().insert(two, Err(LogError::NodeUnavailable(node_id(1))));
    let reply = world.get("/v1.47/services/web/logs?stdout=1&stderr=1&tail=5&since=12.5").await.ok(200);
    assert_eq!(reply.headers["content-type"], "application/vnd.docker.multiplexed-stream");
    let n1 = node_id(1);
    assert_eq!(
        frames(&reply.body),
        [
            (Stream::Stdout, "out\n".to_owned()),
            (Stream::Stderr, "err\n".to_owned()),
            (
                Stream::SystemErr,
                format!(
                    "warning: incomplete log stream. some logs could not be retrieved for the following reasons: node {n1} is not available, task {three} has not been scheduled\n"
                )
            ),
        ]
    );
    let options = world.swarm.log_requests.lock()[0].options;
    assert_eq!((options.tail, options.since_unix_ns, options.follow), (Some(5), 12_499_999_999, false));
    assert_eq!(
        world.get("/v1.41/services/web/logs?stdout=1").await.headers["content-type"],
        "application/vnd.docker.raw-stream"
    );
}

// Promise: logs-details
#[tokio::test]
async fn log_details_and_timestamps_match_docker() {
    let world = manager().await;
    let service = world.service("web", 1).await;
    let task = add_task(&world, 1, true).await;
    world.swarm.logs.lock().insert(task.clone(), Ok(vec![line("out\n", false)]));
    let reply = world.get(&format!("/tasks/{task}/logs?stdout=1&details=1&timestamps=1")).await.ok(200);
    let n1 = node_id(1);
    let text = format!(
        "2017-07-14T02:40:00.000000000Z com.docker.swarm.node.id={n1},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task} out\n"
    );
    assert_eq!(frames(&reply.body), [(Stream::Stdout, text)]);
    // The line's own attributes are merged with the swarm's attributes and sorted by key. If both have the same key,
    // the swarm's value is used.
    let own = [("a b", "c~d,e"), ("zone", "x"), ("com.docker.swarm.task.id", "forged")];
    let details = Arc::new(own.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
    world.swarm.logs.lock().insert(task.clone(), Ok(vec![LogLine { details, ..line("out\n", false) }]));
    let reply = world.get(&format!("/tasks/{task}/logs?stdout=1&details=1")).await.ok(200);
    let text = format!(
        "a+b=c~d%2Ce,com.docker.swarm.node.id={n1},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task},zone=x out\n"
    );
    assert_eq!(frames(&reply.body), [(Stream::Stdout, text)]);
    let requests: Vec<bool> = world.swarm.log_requests.lock().iter().map(|r| r.details).collect();
    assert_eq!(requests, [true, true]);
}

#[tokio::test]
async fn invalid_log_requests_are_rejected() {
    let world = manager().await;
    world.service("web", 1).await;
    world.get("/services/web/logs").await.is(400, "must specify at least one of 'stdout' or 'stderr'");
    world.get("/services/none/logs?stdout=1").await.is(404, "service none not found");
    world.get("/tasks/none/logs?stdout=1").await.is(404, "task none not found");
    world
        .get("/services/web/logs?stdout=1&tail=x")
        .await
        .is(400, "invalid tail \"x\": it must be a number of lines or all");
    world
        .get("/services/web/logs?stdout=1&since=x")
        .await
        .is(400, "invalid since \"x\": it must be a Unix time in seconds");
}

/// Opens an endless stream and waits for the response head.
async fn follow(world: &World, path: &str) -> hyper::body::Incoming {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(world.connect())).await.expect("a connection");
    world.tasks.spawn("client", async move { drop(connection.await) });
    let request = http::Request::get(path).body(Full::<Bytes>::default()).expect("a request");
    let reply = sender.send_request(request).await.expect("a reply");
    assert_eq!(reply.status(), 200);
    reply.into_body()
}

async fn next(body: &mut hyper::body::Incoming) -> Bytes {
    body.frame().await.expect("more").expect("no error").into_data().unwrap_or_default()
}

// Promise: logs-anywhere
#[tokio::test]
async fn follow_logs_includes_new_tasks() {
    let world = manager().await;
    world.service("web", 2).await;
    let one = add_task(&world, 1, true).await;
    let two: TaskId = id('t', 2).parse().expect("an id");
    world.swarm.logs.lock().insert(one, Ok(vec![line("first\n", false)]));
    world.swarm.logs.lock().insert(two, Ok(vec![line("second\n", false)]));
    let mut body = follow(&world, "/services/web/logs?stdout=1&follow=1&tail=1").await;
    assert_eq!(frames(&next(&mut body).await), [(Stream::Stdout, "first\n".to_owned())]);
    add_task(&world, 2, true).await;
    // A fake log stream ends after its last line. The server reopens the stream of a running task, so `first` may
    // arrive again. Skip lines until `second` arrives.
    loop {
        let received = frames(&next(&mut body).await);
        if received == [(Stream::Stdout, "second\n".to_owned())] {
            break;
        }
    }
    let requests = world.swarm.log_requests.lock().clone();
    let later = requests.iter().find(|r| r.task.as_str() == id('t', 2)).expect("a log request");
    assert_eq!(later.options.tail, None);
}

// Promise: logs-anywhere
#[tokio::test(start_paused = true)]
async fn follow_logs_warns_once_then_resumes() {
    let world = manager().await.without_saved_logs(1);
    world.service("web", 1).await;
    let task = add_task(&world, 1, true).await;
    world.swarm.logs.lock().insert(task.clone(), Err(LogError::Failed("its node is busy".into())));
    let mut body = follow(&world, "/services/web/logs?stdout=1&stderr=1&follow=1").await;
    let expected_message = format!(
        "warning: incomplete log stream. some logs could not be retrieved for the following reasons: task {task}: its node is busy\n"
    );
    // The warning is sent as a `Stderr` frame, because a `SystemErr` frame would make clients stop reading.
    assert_eq!(frames(&next(&mut body).await), [(Stream::Stderr, expected_message)]);
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    world.swarm.logs.lock().insert(task, Ok(vec![line("out\n", false)]));
    assert_eq!(frames(&next(&mut body).await), [(Stream::Stdout, "out\n".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn follow_logs_outlasts_a_long_crash_loop() {
    let world = manager().await;
    world.service("web", 1).await;
    let mut body = follow(&world, "/services/web/logs?stdout=1&follow=1").await;
    // One request can read at most 1,000 tasks at a time.
    for n in 1..=1001 {
        world.swarm.logs.lock().insert(id('t', n).parse().unwrap(), Ok(vec![line("crash\n", false)]));
        let task = add_task(&world, n, true).await;
        assert_eq!(frames(&next(&mut body).await), [(Stream::Stdout, "crash\n".to_owned())]);
        world.swarm.logs.lock().remove(&task);
        let mut tx = store::Transaction::new(model::Timestamp(1));
        tx.changes.push(store::Change::Remove((&task).into()));
        world.store.propose(tx).await.unwrap();
    }
}

/// Returns a line with the given timestamp.
fn at(second: u64, text: &'static str) -> LogLine {
    LogLine { at_unix_ns: second * 1_000_000_000, ..line(text, false) }
}

/// Modifies a task in the store.
async fn change(world: &World, task: &TaskId, change: impl FnOnce(&mut model::Task)) {
    let mut task = model::Task::clone(world.store.local().task(task).expect("the task"));
    change(&mut task);
    let mut tx = store::Transaction::new(model::Timestamp(1_600_000_000_000_000_000));
    tx.update(task);
    world.store.propose(tx).await.expect("a change");
}

// Promise: logs-tail
#[tokio::test]
async fn tail_merges_newest_lines_of_all_tasks() {
    let world = manager().await;
    world.service("web", 2).await;
    let (one, two) = (add_task(&world, 1, true).await, add_task(&world, 2, true).await);
    let dead = add_task(&world, 3, true).await;
    change(&world, &dead, |t| (t.desired, t.status.state) = (TaskState::Shutdown, TaskState::Failed)).await;
    // The second task's clock was set back, but its lines stay in order.
    world.swarm.logs.lock().insert(one, Ok(vec![at(1, "a1\n"), at(4, "a4\n"), at(9, "a9\n")]));
    world.swarm.logs.lock().insert(two, Ok(vec![at(2, "b2\n"), at(8, "b8\n"), at(3, "b3\n")]));
    world.swarm.logs.lock().insert(dead, Ok(vec![at(5, "d5\n"), at(6, "d6\n")]));
    for (tail, want) in [
        ("1", &["a9\n"] as &[&str]),
        ("3", &["b8\n", "b3\n", "a9\n"]),
        ("5", &["d5\n", "d6\n", "b8\n", "b3\n", "a9\n"]),
        ("100", &["a1\n", "b2\n", "a4\n", "d5\n", "d6\n", "b8\n", "b3\n", "a9\n"]),
    ] {
        let reply = world.get(&format!("/services/web/logs?stdout=1&tail={tail}")).await.ok(200);
        let lines: Vec<String> = frames(&reply.body).into_iter().map(|(_, text)| text).collect();
        assert_eq!(lines, want, "{tail}");
    }
}

// Promise: logs-tail
#[tokio::test]
async fn follow_resumes_after_each_tasks_last_line() {
    let world = manager().await;
    world.service("web", 2).await;
    let (one, two) = (add_task(&world, 1, true).await, add_task(&world, 2, true).await);
    world.swarm.logs.lock().insert(one.clone(), Ok(vec![at(1, "a1\n"), at(4, "a4\n")]));
    world.swarm.logs.lock().insert(two.clone(), Ok(vec![at(2, "b2\n")]));
    let unreachable = add_task(&world, 3, true).await;
    world.swarm.logs.lock().insert(unreachable.clone(), Err(LogError::NodeUnavailable(node_id(1))));
    let mut body = follow(&world, "/services/web/logs?stdout=1&follow=1&tail=1&since=1").await;
    assert_eq!(frames(&next(&mut body).await), [(Stream::Stdout, "a4\n".to_owned())]);
    let followed = |world: &World| {
        let requests = world.swarm.log_requests.lock();
        requests.iter().filter(|r| r.options.follow).map(|r| r.task.clone()).collect::<BTreeSet<_>>().len()
    };
    // More output always arrives, because the fake streams end and are reopened.
    while followed(&world) < 3 {
        next(&mut body).await;
    }
    let requests = world.swarm.log_requests.lock().clone();
    let of = |task: &TaskId, follow: bool| {
        let request = requests.iter().find(|r| r.task == *task && r.options.follow == follow).expect("a log request");
        (request.options.tail, request.options.since_unix_ns)
    };
    assert_eq!((of(&one, false), of(&one, true)), ((Some(1), 999_999_999), (None, 4_000_000_000)));
    // The second task's only line was too old for `tail=1`. The live stream starts after that line, so the client never
    // receives the line.
    assert_eq!(of(&two, true), (None, 2_000_000_000));
    // The third task's node did not respond. The server requests that task's logs again with the original `tail` and
    // `since`.
    assert_eq!(of(&unreachable, true), (Some(1), 999_999_999));
}

// Promise: logs-tail
#[tokio::test]
async fn follow_logs_ends_with_its_task_or_service() {
    let world = manager().await;
    world.service("web", 1).await;
    let task = add_task(&world, 1, true).await;
    world.swarm.logs.lock().insert(task.clone(), Ok(vec![at(1, "a1\n")]));
    let mut task_stream = follow(&world, &format!("/tasks/{task}/logs?stdout=1&follow=1")).await;
    let mut service_stream = follow(&world, "/services/web/logs?stdout=1&follow=1").await;
    next(&mut task_stream).await;
    next(&mut service_stream).await;
    change(&world, &task, |t| (t.desired, t.status.state) = (TaskState::Shutdown, TaskState::Complete)).await;
    task_stream.collect().await.expect("an end");
    for tail in ["all", "1"] {
        let reply = world.get(&format!("/tasks/{task}/logs?stdout=1&follow=1&tail={tail}")).await.ok(200);
        assert_eq!(frames(&reply.body), [(Stream::Stdout, "a1\n".to_owned())]);
    }
    // The service's stream stays open until the service is removed, because the service can start another task at any
    // time.
    let later = add_task(&world, 2, true).await;
    world.swarm.logs.lock().insert(later, Ok(vec![at(2, "b2\n")]));
    while frames(&next(&mut service_stream).await) != [(Stream::Stdout, "b2\n".to_owned())] {}
    world.delete("/services/web").await.ok(200);
    change(&world, &id('t', 2).parse().expect("an id"), |t| t.status.state = TaskState::Shutdown).await;
    service_stream.collect().await.expect("an end");
}

#[tokio::test]
async fn client_disconnect_ends_the_log_stream() {
    let world = manager().await;
    world.service("web", 1).await;
    let task = add_task(&world, 1, true).await;
    world.swarm.logs.lock().insert(task, Ok(vec![line("first\n", false)]));
    let mut body = follow(&world, "/services/web/logs?stdout=1&follow=1").await;
    next(&mut body).await;
    drop(body);
    // A leftover stream would keep the API's tasks from stopping promptly.
    assert!(world.tasks.shutdown(std::time::Duration::from_secs(5)).await);
}

// Promise: events-merged
#[tokio::test]
async fn events_report_changes_and_apply_filters() {
    let world = manager().await;
    let filters = escape(r#"{"type":{"service":true}}"#);
    let mut body = follow(&world, &format!("/events?filters={filters}")).await;
    let event = async |body: &mut hyper::body::Incoming| -> Value {
        serde_json::from_slice(&next(body).await).expect("one line of JSON")
    };
    // The subscription is active once the response head has been sent. The node event is filtered out.
    world.add_node(2, model::Role::Worker).await;
    let id = world.service("web", 1).await;
    let created = event(&mut body).await;
    assert_eq!(
        (&created["Type"], &created["Action"], &created["Actor"]["ID"]),
        (&json!("service"), &json!("create"), &json!(id))
    );
    let version = world.version_of("/services/web").await;
    world.post(&format!("/services/web/update?version={version}"), &minimal("web", 4)).await.ok(200);
    let updated = event(&mut body).await;
    let expected = json!({"name": "web", "replicas.old": "1", "replicas.new": "4", "by": "socket of host1"});
    assert_eq!(updated["Actor"]["Attributes"], expected);
    assert_eq!(
        (&updated["time"], &updated["timeNano"]),
        (&json!(1_700_000_000), &json!(1_700_000_000_000_000_000_u64))
    );
    world.delete("/services/web").await.ok(200);
    assert_eq!(event(&mut body).await["Action"], "remove");
}

// Promise: events-merged
#[tokio::test]
async fn event_filters_match_name_or_id_prefix() {
    let world = manager().await;
    let front = Network { id: testing::id(7), ..testing::network("front") };
    let mut followed = Vec::new();
    for filter in ["front", "fro", &front.id.as_str()[..24], front.id.as_str()] {
        let filters = escape(&json!({"network": [filter]}).to_string());
        followed.push((filter, follow(&world, &format!("/events?filters={filters}")).await));
    }
    world.service("front", 1).await;
    world.put(testing::network("back")).await;
    world.put(front.clone()).await;
    for (filter, mut body) in followed {
        let event: Value = serde_json::from_slice(&next(&mut body).await).expect("one line of JSON");
        assert_eq!((&event["Type"], &event["Actor"]["ID"]), (&json!("network"), &json!(front.id.as_str())), "{filter}");
    }
}

// Promise: events-order
#[tokio::test]
async fn reconnecting_client_replays_missed_events() {
    let world = manager().await;
    let event = async |body: &mut hyper::body::Incoming| -> Value {
        serde_json::from_slice(&next(body).await).expect("one line of JSON")
    };
    let describe = |e: &Value| {
        format!("{} {}", e["Action"].as_str().unwrap_or(""), e["Actor"]["Attributes"]["name"].as_str().unwrap_or(""))
    };
    // Wait until the server has started to record events. A request for `/events` blocks until then.
    let filters = escape(r#"{"type":["service"]}"#);
    let mut live = follow(&world, &format!("/events?filters={filters}")).await;
    world.service("a", 1).await;
    world.service("b", 1).await;
    let first = event(&mut live).await;
    assert_eq!([describe(&first), describe(&event(&mut live).await)], ["create a", "create b"]);
    drop(live);
    world.delete("/services/a").await.ok(200);
    // The test clock is fixed, so all events have the same timestamp.
    let at = first["timeNano"].as_u64().expect("a time");
    let since = format!("{}.{:09}", at / 1_000_000_000, at % 1_000_000_000);
    let mut again = follow(&world, &format!("/events?filters={filters}&since={since}")).await;
    for expected in ["create a", "create b", "remove a"] {
        assert_eq!(describe(&event(&mut again).await), expected);
    }
    world.delete("/services/b").await.ok(200);
    assert_eq!(describe(&event(&mut again).await), "remove b", "live events follow the replay");
    // A time range in the past is replayed completely.
    let past = world.get(&format!("/events?filters={filters}&since=1&until={since}")).await.ok(200);
    assert_eq!(past.body.split(|b| *b == b'\n').filter(|l| !l.is_empty()).count(), 4);
    let later = at / 1_000_000_000 + 1;
    let none = world.get(&format!("/events?filters={filters}&since={later}&until={later}")).await.ok(200);
    assert!(none.body.is_empty());
    // A worker has no swarm events.
    *world.swarm.store.lock() = Err(swarmlite_api::NotManager::Worker);
    let worker = world.get(&format!("/events?since=1&until={since}")).await.ok(200);
    assert!(worker.body.is_empty());
    world.get("/events?since=1e9").await.is(400, "invalid since \"1e9\": it must be a Unix time in seconds");
}

#[tokio::test]
async fn events_honor_until_and_reject_invalid_queries() {
    let world = manager().await;
    let reply = world.get("/events?until=1600000000").await.ok(200);
    assert!(reply.body.is_empty());
    let text = "`since` time (2) cannot be after `until` time (1)";
    world.get("/events?since=2&until=1").await.is(400, text);
    world.get("/events?until=x").await.is(400, "invalid until \"x\": it must be a Unix time in seconds");
    world.get(&format!("/events?filters={}", escape(r#"{"what":["x"]}"#))).await.is(400, "invalid filter 'what'");
}
