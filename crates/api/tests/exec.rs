//! Tests of `docker exec` in containers on other nodes.
//!
//! The number in a test name such as `attack_07_*` refers to the attack table in `docs/internals/security.md`.

use crate::support::{self, World, id, manager, node_id};
use bytes::Bytes;
use docker_api::port_forward::Header;
use docker_api::stdcopy::{Decoder, Stream};
use engine::embedded::{EmbeddedOptions, EngineCall, TokioClock};
use engine::{EmbeddedEngine, Engine as _, EngineError, NewContainer};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use model::{Attachment, ContainerStatus, Network, Task, TaskState, TaskStatus, Timestamp, testing};
use seams::{Rand, Tasks};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use store::{StoreClient as _, Transaction};
use swarmlite_api::{ExecCall, UnixEngine};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

struct CountingRng(AtomicU8);

impl Rand for CountingRng {
    fn fill(&self, buf: &mut [u8]) {
        buf.fill(self.0.fetch_add(1, Ordering::SeqCst));
    }
}

/// Starts a container for task `n` of the service `web` on the given node's engine. Returns the container's ID and
/// name.
async fn container(world: &World, n: usize, node: usize) -> (String, String) {
    let engine = {
        let mut engines = world.swarm.engines.lock();
        let first = u8::try_from(node * 16).expect("few nodes");
        let rand = Arc::new(CountingRng(AtomicU8::new(first)));
        let fresh = || EmbeddedEngine::new(EmbeddedOptions::default(), Arc::new(TokioClock::start()), rand);
        engines.entry(node_id(node)).or_insert_with(fresh).clone()
    };
    let service = world.store.local().services().next().cloned().expect("a service");
    let mut task = Task { node_id: Some(node_id(node)), ..support::task(&service, n) };
    let new = NewContainer { name: task.name(), ..NewContainer::default() };
    let container = engine.create(&new).await.expect("a new name");
    engine.start(&container).await.expect("it starts");
    task.status = TaskStatus {
        state: TaskState::Running,
        container: Some(ContainerStatus { id: container.clone(), pid: 7, ..Default::default() }),
        ..TaskStatus::default()
    };
    world.put(task).await;
    (container, new.name)
}

async fn create(world: &World, container: &str, sent: &Value) -> String {
    let reply = world.post(&format!("/v1.47/containers/{container}/exec"), sent).await.ok(201);
    reply.json()["Id"].as_str().expect("an id").to_owned()
}

fn attached(command: &[&str]) -> Value {
    json!({"Cmd": command, "AttachStdin": true, "AttachStdout": true, "AttachStderr": true})
}

/// Starts an exec on a hijacked connection, as Docker's client does. Returns the response head and the output.
async fn hijack(world: &World, exec: &str, tty: bool, input: &[u8]) -> (String, Vec<u8>) {
    let mut io = world.connect();
    let body = json!({"Detach": false, "Tty": tty}).to_string();
    let head = format!(
        "POST /v1.47/exec/{exec}/start HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\nConnection: Upgrade\r\nUpgrade: \
         tcp\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    io.write_all(head.as_bytes()).await.expect("sent");
    let mut reply = Vec::new();
    while !reply.ends_with(b"\r\n\r\n") {
        reply.push(io.read_u8().await.expect("a head"));
    }
    let (mut from, mut to) = tokio::io::split(io);
    let send = async {
        to.write_all(input).await.expect("sent");
        to.shutdown().await.expect("closed");
    };
    let mut output = Vec::new();
    let (read, ()) = tokio::join!(from.read_to_end(&mut output), send);
    read.expect("read to the end");
    (String::from_utf8(reply).expect("text"), output)
}

fn frames(bytes: &[u8]) -> Vec<(Stream, Vec<u8>)> {
    let mut decoder = Decoder::new();
    decoder.feed(bytes);
    let mut all = Vec::new();
    while let Some(frame) = decoder.next_frame().expect("good frames") {
        all.push((frame.stream, frame.data.to_vec()));
    }
    assert_eq!(decoder.pending(), 0);
    all
}

// Promise: exec-anywhere
#[tokio::test]
async fn remote_exec_relays_input_and_exit_code() {
    let world = manager().await;
    world.service("web", 2).await;
    let (container, name) = container(&world, 1, 2).await;
    for target in [container.as_str(), &container[..12], &name] {
        let found = world.get(&format!("/v1.47/containers/{target}/json")).await.ok(200);
        assert_eq!(found.json()["Id"], json!(container), "{target}");
    }
    let message = world.get(&format!("/containers/{name}/json?size=1")).await.ok(400).message();
    assert!(message.contains("remove --size"), "{message}");
    let exec = create(&world, &container[..12], &attached(&["cat"])).await;
    let large: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
    let (head, output) = hijack(&world, &exec, false, &large).await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    for header in ["connection: upgrade", "upgrade: tcp", "content-type: application/vnd.docker.multiplexed-stream"] {
        assert!(head.to_lowercase().contains(header), "{head}");
    }
    let echoed: Vec<u8> = frames(&output).into_iter().flat_map(|(_, data)| data).collect();
    assert!(echoed == large, "{} bytes came back", echoed.len());
    let shown = world.get(&format!("/exec/{exec}/json")).await.ok(200).json();
    assert_eq!(
        (&shown["ID"], &shown["Running"], &shown["ExitCode"], &shown["ContainerID"]),
        (&json!(exec), &json!(false), &json!(0), &json!(container))
    );
    assert_eq!(shown["ProcessConfig"]["entrypoint"], "cat");

    let exec = create(&world, &name, &attached(&["sh", "-c", "exit 7"])).await;
    assert_eq!(world.get(&format!("/exec/{exec}/json")).await.json()["ExitCode"], Value::Null);
    assert_eq!(hijack(&world, &exec, false, b"").await.1, b"");
    assert_eq!(world.get(&format!("/exec/{exec}/json")).await.json()["ExitCode"], 7);
}

// Promise: exec-anywhere
#[tokio::test]
async fn remote_inspect_shows_swarm_network_ids() {
    let world = manager().await;
    world.service("web", 2).await;
    let (container, _) = container(&world, 1, 2).await;
    let networks = ["front", "back"].map(testing::network);
    let attachment = |network: &Network| Attachment { network: network.id.clone(), addresses: vec![], aliases: vec![] };
    let mut task = world.store.local().tasks().next().map(|t| Task::clone(t)).expect("the task");
    task.attachments = networks.iter().map(attachment).collect();
    let inspect_json = json!({
        "Config": {"Labels": {"com.docker.swarm.task.id": task.id.as_str()}},
        // On the remote engine, the swarm network `back` is named `back.backxx`, as it would be after a name conflict.
        // `own` is a local network of that engine.
        "NetworkSettings": {"Networks": {
            "front": {"NetworkID": "1"}, "back.backxx": {"NetworkID": "2"}, "own": {"NetworkID": "3"}, "odd": "4"
        }}
    });
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(task);
    world.store.propose(tx).await.expect("no other client writes");
    for network in networks.clone() {
        world.put(network).await;
    }
    *world.swarm.inspect_override.lock() = Some(inspect_json.to_string().into());
    let shown = world.get(&format!("/containers/{container}/json")).await.ok(200).json();
    let ids =
        ["front", "back.backxx", "own"].map(|name| shown["NetworkSettings"]["Networks"][name]["NetworkID"].clone());
    assert_eq!(ids, [json!(networks[0].id.as_str()), json!(networks[1].id.as_str()), json!("3")]);
}

// Promise: exec-anywhere
#[tokio::test]
async fn exec_supports_tty_detach_and_no_upgrade() {
    let world = manager().await;
    world.service("web", 2).await;
    let (container, _) = container(&world, 1, 2).await;
    let tty = json!({"Cmd": ["size"], "Tty": true, "AttachStdin": true, "AttachStdout": true, "ConsoleSize": [24, 80]});
    let exec = create(&world, &container, &tty).await;
    let (head, output) = hijack(&world, &exec, true, b"").await;
    assert!(head.contains("application/vnd.docker.raw-stream"), "{head}");
    assert_eq!(output, b"24 80\n");

    let exec = create(&world, &container, &tty).await;
    let mut io = world.connect();
    let head = format!(
        "POST /exec/{exec}/start HTTP/1.1\r\nHost: d\r\nContent-Type: application/json\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
         Content-Length: 12\r\n\r\n{{\"Tty\":true}}"
    );
    io.write_all(head.as_bytes()).await.expect("sent");
    let mut first = [0; 12];
    io.read_exact(&mut first).await.expect("a head");
    world.post(&format!("/exec/{exec}/resize?h=33&w=99"), &json!({})).await.ok(200);
    io.shutdown().await.expect("closed");
    let mut rest = Vec::new();
    io.read_to_end(&mut rest).await.expect("read");
    assert!(rest.ends_with(b"33 99\n"), "{}", String::from_utf8_lossy(&rest));
    world
        .post(&format!("/exec/{exec}/resize?h=x&w=99"), &json!({}))
        .await
        .is(400, "invalid terminal size h=\"x\": use a number up to 65535");

    let exec = create(&world, &container, &attached(&["false"])).await;
    let reply = world.post(&format!("/exec/{exec}/start"), &json!({"Detach": true})).await.ok(200);
    assert!(reply.body.is_empty());
    assert_eq!(world.get(&format!("/exec/{exec}/json")).await.json()["ExitCode"], 1);

    let exec = create(&world, &container, &attached(&["echo", "x"])).await;
    let reply = world.post(&format!("/exec/{exec}/start"), &json!({})).await.ok(200);
    assert_eq!(frames(&reply.body), [(Stream::Stdout, b"x\n".to_vec())]);
    let again = world.post(&format!("/exec/{exec}/start"), &json!({})).await;
    assert_eq!((again.status.as_u16(), again.message()), (409, format!("exec command {exec} has already run")));
}

// Promise: limit-command
#[tokio::test]
async fn invalid_exec_requests_return_docker_errors() {
    let world = manager().await;
    world.service("web", 2).await;
    let (one, name) = container(&world, 1, 2).await;
    let (two, _) = container(&world, 2, 3).await;
    let path = |target: &str| format!("/containers/{target}/exec");
    // This node has no engine API, so it knows no local containers.
    let none = "this node runs the embedded engine, which only simulates containers";
    for target in ["0000", "nosuch", "web.1", &format!("x{name}")] {
        let reply = world.post(&path(target), &attached(&["true"])).await;
        assert!(reply.status == 501 && reply.message().starts_with(none), "{target}: {}", reply.message());
    }
    world
        .post(&path(&one), &json!({"Cmd": []}))
        .await
        .is(400, &format!("No exec command specified for container {one}"));
    let long = json!({"Cmd": ["x".repeat(300_000)]});
    assert_eq!(world.post(&path(&one), &long).await.status, 400);
    let nul = json!({"Cmd": ["a\u{0}b"]});
    assert!(world.post(&path(&one), &nul).await.message().contains("NUL byte"));
    let privileged = json!({"Cmd": ["true"], "Privileged": true});
    let denied = world.post(&path(&one), &privileged).await;
    assert!(denied.status == 403 && denied.message().contains("swarmlite.policy.privileged=allow"), "{denied:?}");
    let exec = format!("{}{}", digits_of_node(2), "0".repeat(64));
    world.get(&format!("/exec/{exec}/json")).await.is(404, "none");
    world.swarm.engines.lock().remove(&node_id(3));
    let unavailable = format!("node {} is not available", node_id(3));
    world.post(&path(&two), &attached(&["true"])).await.is(503, &unavailable);
    // Start a second container on node 2 to get an ambiguous ID prefix. The bytes of container IDs come from
    // `CountingRng`, which counts up from 0x20 on this node, so both IDs start with `2`.
    let (other, _) = container(&world, 3, 2).await;
    let shared: String = one.chars().zip(other.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a).collect();
    world
        .get(&format!("/containers/{shared}/json"))
        .await
        .is(400, &format!("multiple IDs found with provided prefix: {shared}"));
    let requests = world.swarm.exec_requests.lock().clone();
    assert!(requests.iter().all(|r| !matches!(&r.call, ExecCall::Create { exec, .. } if exec.privileged)));
}

#[tokio::test]
async fn attack_07_longer_id_cannot_shadow_a_container() {
    let world = manager().await;
    world.service("web", 2).await;
    let (container, _) = container(&world, 1, 2).await;
    let mut forged = world.store.local().tasks().next().map(|t| Task::clone(t)).expect("the task");
    forged.id = id('t', 9).parse().expect("an id");
    forged.slot = 9;
    forged.node_id = Some(node_id(3));
    forged.meta = model::Meta::default();
    let claimed = ContainerStatus { id: format!("{container}00"), pid: 7, ..Default::default() };
    forged.status.container = Some(claimed);
    world.put(forged).await;
    let found = world.get(&format!("/v1.47/containers/{container}/json")).await.ok(200);
    assert_eq!(found.json()["Id"], json!(container));
    // A prefix that both container IDs share is ambiguous.
    world
        .get(&format!("/v1.47/containers/{}/json", &container[..12]))
        .await
        .is(400, &format!("multiple IDs found with provided prefix: {}", &container[..12]));
}

/// Starts an engine that knows one container and responds with 404 for everything else.
fn local_engine(tasks: &Tasks, path: &std::path::Path, known: &'static str) {
    let listener = tokio::net::UnixListener::bind(path).expect("a socket");
    let all = tasks.clone();
    tasks.spawn("engine", async move {
        loop {
            let (stream, _) = listener.accept().await.expect("a connection");
            let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| async move {
                let path = request.uri().path().to_owned();
                let sent = request.into_body().collect().await.expect("a body").to_bytes();
                let (status, text) = match path.contains(known) {
                    true => (StatusCode::CREATED, json!({"Id": "local", "Sent": sent.len()})),
                    false => (StatusCode::NOT_FOUND, json!({"message": "No such container: from the local engine"})),
                };
                let reply = http::Response::builder().status(status).header("content-type", "application/json");
                reply.body(Full::new(Bytes::from(text.to_string())))
            });
            let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            all.spawn("engine connection", async move { drop(connection.await) });
        }
    });
}

/// Returns the hex-encoded ID of node `n`. The ID of every remote exec on that node starts with this prefix.
fn digits_of_node(n: usize) -> String {
    node_id(n).as_str().bytes().map(|byte| format!("{byte:02x}")).collect()
}

// Promise: exec-anywhere
#[tokio::test]
async fn local_engine_takes_precedence() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, tasks) = (dir.path().join("engine.sock"), Tasks::new());
    local_engine(&tasks, &path, "abc");
    let world = World::new(Some(Arc::new(UnixEngine { path })));
    world.put(support::cluster()).await;
    world.service("web", 2).await;
    let (remote, _) = container(&world, 1, 2).await;
    let sent = attached(&["true"]);
    let local = world.post("/containers/abc/exec", &sent).await.ok(201).json();
    assert_eq!((&local["Id"], &local["Sent"]), (&json!("local"), &json!(sent.to_string().len())));
    assert_eq!(world.get("/containers/abc/json").await.json()["Id"], "local");
    assert_eq!(world.get("/exec/abc/json").await.json()["Id"], "local");
    assert!(world.swarm.exec_requests.lock().is_empty());
    assert!(create(&world, &remote, &sent).await.starts_with(&digits_of_node(2)));
    world.get("/containers/nosuch/json").await.is(404, "No such container: from the local engine");
    // A worker cannot relay to other nodes.
    *world.swarm.store.lock() = Err(swarmlite_api::NotManager::Worker);
    world.get(&format!("/containers/{remote}/json")).await.is(404, "No such container: from the local engine");
    tasks.stop();
}

#[tokio::test]
async fn only_complete_output_is_confirmed() {
    for is_complete in [true, false] {
        let world = manager().await;
        world.service("web", 2).await;
        let (container, _) = container(&world, 1, 2).await;
        let exec = create(&world, &container, &attached(&["cat"])).await;
        let mut io = world.connect();
        let head = format!(
            "POST /exec/{exec}/start HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
             X-Swarmlite-Confirm-End: 1\r\n\r\n"
        );
        io.write_all(head.as_bytes()).await.expect("sent");
        let mut output = vec![io.read_u8().await.expect("a head")];
        if is_complete {
            io.shutdown().await.expect("closed");
        } else {
            world.tasks.stop();
        }
        io.read_to_end(&mut output).await.expect("read to the end");
        assert_eq!(output.ends_with(docker_api::stdcopy::END), is_complete);
    }
}

#[tokio::test]
async fn client_disconnect_releases_the_tunnel() {
    let world = manager().await;
    world.service("web", 2).await;
    let (container, _) = container(&world, 1, 2).await;
    let exec = create(&world, &container, &attached(&["cat"])).await;
    let mut io = world.connect();
    let head = format!(
        "POST /exec/{exec}/start HTTP/1.1\r\nHost: d\r\nContent-Type: application/json\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
         Content-Length: 2\r\n\r\n{{}}"
    );
    io.write_all(head.as_bytes()).await.expect("sent");
    io.read_exact(&mut [0; 12]).await.expect("a head");
    drop(io);
    // A leftover stream would keep the API's tasks from stopping promptly.
    assert!(world.tasks.shutdown(std::time::Duration::from_secs(5)).await);
}

#[tokio::test(start_paused = true)]
async fn remote_stats_pair_samples_until_the_node_is_gone() {
    let world = manager().await;
    world.service("web", 1).await;
    let (_, name) = container(&world, 1, 2).await;
    let path = format!("/v1.47/containers/{name}/stats");
    let cpu = |stats: &Value| stats["cpu_usage"]["total_usage"].as_u64().expect("CPU time");
    let single = world.get(&format!("{path}?stream=0")).await.ok(200).json();
    assert!(cpu(&single["cpu_stats"]) > cpu(&single["precpu_stats"]), "{single}");
    world.get(&format!("{path}?one-shot=1")).await.is(400, "cannot have stream=true and one-shot=true");

    let remove_node = async {
        tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
        world.swarm.engines.lock().clear();
    };
    let (stream, ()) = tokio::join!(world.get(&path), remove_node);
    let samples: Vec<Value> = serde_json::Deserializer::from_slice(&stream.body).into_iter().flatten().collect();
    assert_eq!(samples.len(), 2);
    assert_eq!(samples[1]["precpu_stats"], samples[0]["cpu_stats"]);
    world.get(&path).await.ok(503);
}

/// Requests a forwarded connection. Returns the connection and the response's status.
pub(crate) async fn forward(mut io: DuplexStream, service: &str, body: &Value) -> (DuplexStream, u16) {
    let body = body.to_string();
    let head = format!(
        "POST /swarmlite/services/{service}/port-forward HTTP/1.1\r\nHost: d\r\nContent-Type: application/json\r\n\
         Connection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    io.write_all(head.as_bytes()).await.expect("sent");
    let mut reply = Vec::new();
    while !reply.ends_with(b"\r\n\r\n") {
        reply.push(io.read_u8().await.expect("a head"));
    }
    (io, String::from_utf8_lossy(&reply[9..12]).parse().expect("a status"))
}

// Promise: port-forward
#[tokio::test]
async fn forwarded_connection_reaches_the_first_available_task() {
    let world = manager().await;
    world.service("web", 2).await;
    let (_, first) = container(&world, 1, 2).await;
    let (_, second) = container(&world, 2, 3).await;
    let open =
        async |port: u16, slot: &str| forward(world.connect(), "web", &json!({"Port": port, "Slot": slot})).await;
    let assert_reaches = async |slot: &str, name: &str| {
        let (mut io, status) = open(13, slot).await;
        let mut received = Vec::new();
        io.read_to_end(&mut received).await.expect("read to the end");
        let expected = [&Header::Data(name.len()).encode()[..], name.as_bytes(), &Header::End.encode()[..]].concat();
        assert_eq!((status, received), (101, expected));
    };
    assert_reaches("", &first).await;
    assert_reaches("2", &second).await;
    assert_eq!([open(80, "").await.1, open(0, "").await.1, open(7, "3").await.1], [502, 400, 503]);
    // A task that is not healthy yet is the last choice.
    let mut starting = Task::clone(world.store.local().tasks().find(|task| task.slot == 1).expect("a task"));
    starting.status.state = TaskState::Starting;
    world.store.propose(Transaction::new(Timestamp(1)).update(starting).clone()).await.expect("no other client writes");
    assert_reaches("", &second).await;
    assert_reaches("1", &first).await;
    world.swarm.engines.lock().remove(&node_id(2));
    assert_reaches("", &second).await;
    assert_eq!(open(7, "1").await.1, 503);

    // An oversized frame ends the connection.
    let (mut io, _) = open(7, "").await;
    io.write_all(&[0, 255, 255, 255]).await.expect("sent");
    assert_eq!(io.read(&mut [0]).await.expect("closed"), 0);
}

// Promise: copy-files
#[tokio::test]
async fn archives_are_relayed_unless_the_local_engine_has_the_container() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, tasks) = (dir.path().join("engine.sock"), Tasks::new());
    local_engine(&tasks, &path, "abc");
    let world = World::new(Some(Arc::new(UnixEngine { path })));
    world.put(support::cluster()).await;
    world.service("web", 1).await;
    let (remote, name) = container(&world, 1, 2).await;
    let send = async |method: &str, target: &str, path: &str, body: &Bytes| {
        let head = Request::builder().method(method).uri(format!("/containers/{target}/archive?path={path}"));
        world.send(head.header("host", "docker").body(Full::new(body.clone())).expect("a request")).await
    };
    let none = Bytes::new();
    let tar = send("GET", &name, "/tmp", &none).await.ok(200);
    let stat = send("HEAD", &remote, "/tmp", &none).await.ok(200);
    assert_eq!(tar.headers["content-type"], "application/x-tar");
    assert_eq!(tar.headers["x-docker-container-path-stat"], stat.headers["x-docker-container-path-stat"]);
    send("HEAD", &name, "/tmp/tmp", &none).await.ok(404);
    send("PUT", &name, "/tmp", &tar.body).await.ok(200);
    send("HEAD", &name, "/tmp/tmp", &none).await.ok(200);
    for (method, body) in [("GET", &none), ("PUT", &tar.body)] {
        send(method, &name, "/none", body)
            .await
            .is(404, &format!("Could not find the file /none in container {remote}"));
    }
    send("GET", &name, "", &none).await.is(400, "bad parameter: path cannot be empty");
    assert_eq!(send("PUT", "abc", "/tmp", &tar.body).await.json()["Sent"], tar.body.len());
    send("GET", "nosuch", "/tmp", &none).await.is(404, "No such container: from the local engine");
    tasks.stop();
}

// Promise: copy-files
#[tokio::test]
async fn files_of_a_local_task_are_not_proxied() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, tasks) = (dir.path().join("engine.sock"), Tasks::new());
    local_engine(&tasks, &path, "web");
    // This node is not a manager.
    let world = World::new(Some(Arc::new(UnixEngine { path })));
    let labels = [("com.docker.swarm.task.id".to_owned(), "t".to_owned())].into();
    world.engine.create(&NewContainer { name: "web".into(), labels, ..NewContainer::default() }).await.expect("new");
    let tar = world.get("/containers/web/archive?path=/tmp").await.ok(200);
    world.get("/containers/web/archive?path=/tmp/tmp").await.ok(404);
    let put = Request::put("/containers/web/archive?path=/tmp").header("host", "docker");
    world.send(put.body(Full::new(tar.body)).expect("a request")).await.ok(200);
    world.get("/containers/web/archive?path=/tmp/tmp").await.ok(200);
    tasks.stop();
}

#[tokio::test]
async fn node_of_an_earlier_release_is_named() {
    let world = manager().await;
    world.add_node(2, model::Role::Worker).await;
    world.service("web", 1).await;
    let (_, name) = container(&world, 1, 2).await;
    let unknown = EngineError::Failed(support::transfers::UNKNOWN_CALL.into());
    let faults = world.swarm.engines.lock()[&node_id(2)].faults();
    faults.fail_next(EngineCall::Exec, 2, unknown);
    let advice = "node host2, or the manager that it is connected to, runs a release that cannot copy files; upgrade \
        Swarmlite there";
    world.get(&format!("/containers/{name}/archive?path=/")).await.is(501, advice);
    assert_eq!(forward(world.connect(), "web", &json!({"Port": 7})).await.1, 501);
}
