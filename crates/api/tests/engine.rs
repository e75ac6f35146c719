//! Tests of how the API server proxies requests to the container engine. They use a fake engine on a Unix socket.

use crate::support::{self, World, escape};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use seams::Tasks;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use swarmlite_api::{NotManager, UnixEngine};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;

type Body = BoxBody<Bytes, Infallible>;

struct FakeEngine {
    tasks: Tasks,
    /// Ends the open event streams, as an engine restart does.
    restarts: Arc<Notify>,
    path: std::path::PathBuf,
    _dir: tempfile::TempDir,
}

fn body(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).boxed()
}

/// Formats an engine event as a JSON line.
fn event(name: &str, at_unix_ns: u64) -> String {
    let event = json!({"Type": "container", "Action": name, "scope": "local", "timeNano": at_unix_ns});
    format!("{event}\n")
}

/// Serves `/events`. A request with `until` gets two past events. A request without `until` gets one live event that
/// contains the requested API version. The live stream then stays open until `restarts` is notified.
fn events(tasks: &Tasks, restarts: &Arc<Notify>, uri: &str) -> Response<Body> {
    if uri.contains("until=") {
        // One event precedes the swarm's events in this test, and one follows them.
        return Response::new(body(event("old", 1_600_000_000_000_000_000) + &event("new", 1_700_000_000_000_000_001)));
    }
    let (lines, stream) = mpsc::channel(1);
    let (version, restarts) = (uri.split("/events").next().unwrap_or_default().to_owned(), restarts.clone());
    tasks.spawn("events", async move {
        let restarted = restarts.notified();
        let now = event(&format!("start {version}"), 1_700_000_000_000_000_002);
        if lines.send(Ok(http_body::Frame::data(now.into()))).await.is_ok() {
            restarted.await;
        }
    });
    Response::new(StreamBody::new(ReceiverStream::new(stream)).boxed())
}

/// Handles a request to the fake engine, which supports API versions 1.41 to 1.44. Exec routes send their input back
/// reversed. Unknown routes respond with the method, path and body size of the request.
async fn handle(tasks: Tasks, restarts: Arc<Notify>, mut request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().to_string();
    let json = |v: serde_json::Value| {
        Response::builder().header("content-type", "application/json").body(body(v.to_string())).expect("a reply")
    };
    match path.as_str() {
        "/_ping" => Response::builder()
            .header("builder-version", "2")
            .header("docker-experimental", "true")
            .header("ostype", "plan9")
            .body(body("OK"))
            .expect("a reply"),
        "/version" => json(
            json!({"ApiVersion": "1.44", "MinAPIVersion": "1.41", "Version": "27.0", "Components": [{"Name": "Engine", "Version": "27.0"}]}),
        ),
        // Requests for API version 1.42 simulate an engine that is in swarm mode.
        "/v1.42/info" => json(json!({"Swarm": {"LocalNodeState": "active"}})),
        p if p.ends_with("/info") => {
            let plugins = json!({"Network": ["bridge", network::driver::DRIVER, "overlay"]});
            json(
                json!({"Name": "real", "NCPU": 2, "Asked": p, "Plugins": plugins, "Swarm": {"LocalNodeState": "inactive"}}),
            )
        }
        p if p.contains("/exec/") => {
            let upgrade = hyper::upgrade::on(&mut request);
            tasks.spawn("exec", async move {
                let mut io = TokioIo::new(upgrade.await.expect("an upgrade"));
                io.write_all(b"hello\n").await.expect("written");
                // Respond only after the client has closed its side, to prove that half-close works.
                let mut all = Vec::new();
                io.read_to_end(&mut all).await.expect("read");
                all.reverse();
                io.write_all(&all).await.expect("written");
                io.shutdown().await.expect("closed");
            });
            Response::builder()
                .status(StatusCode::SWITCHING_PROTOCOLS)
                .header("connection", "Upgrade")
                .header("upgrade", "tcp")
                .header("content-type", "application/vnd.docker.raw-stream")
                .body(body(""))
                .expect("a reply")
        }
        "/distribution/nginx:latest/json" | "/distribution/localhost:5000/app:1/json" => {
            let auth = request.headers().get("x-registry-auth").and_then(|v| v.to_str().ok()).unwrap_or_default();
            let digest = if auth.is_empty() { "a".repeat(64) } else { "b".repeat(64) };
            json(json!({"Descriptor": {"digest": format!("sha256:{digest}")}, "Platforms": []}))
        }
        p if p.starts_with("/distribution/") => {
            Response::builder().status(StatusCode::NOT_FOUND).body(body("{}")).expect("a reply")
        }
        p if p.contains("/events") => events(&tasks, &restarts, p),
        p if p.contains("/containers/json") => {
            let labels = json!({"com.docker.swarm.task.id": "t"});
            let all = json!([{"Id": "a", "Asked": p}, {"Id": "b", "Labels": labels}, {"Id": "c"}, {"Id": "d"}]);
            if p.contains("label") { json(json!([{"Id": "b", "Asked": p}])) } else { json(all) }
        }
        _ => {
            let method = request.method().to_string();
            let sent = request.into_body().collect().await.expect("a body").to_bytes();
            let mut reply = json(json!({"method": method, "path": path, "bytes": sent.len()}));
            *reply.status_mut() = StatusCode::CREATED;
            reply
        }
    }
}

impl FakeEngine {
    fn start() -> FakeEngine {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("engine.sock");
        let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
        let tasks = Tasks::new();
        let (all, restarts) = (tasks.clone(), Arc::new(Notify::new()));
        let ends = restarts.clone();
        tasks.spawn("engine", async move {
            loop {
                let (stream, _) = listener.accept().await.expect("a connection");
                let (all, ends) = (all.clone(), ends.clone());
                all.clone().spawn("engine connection", async move {
                    let service = service_fn(move |r| {
                        let (all, ends) = (all.clone(), ends.clone());
                        async move { Ok::<_, Infallible>(handle(all, ends, r).await) }
                    });
                    let connection = hyper::server::conn::http1::Builder::new()
                        .half_close(true)
                        .serve_connection(TokioIo::new(stream), service)
                        .with_upgrades();
                    drop(connection.await);
                });
            }
        });
        FakeEngine { tasks, restarts, path, _dir: dir }
    }

    fn world(&self) -> World {
        World::new(Some(Arc::new(UnixEngine { path: self.path.clone() })))
    }
}

// Promise: api-engine
#[tokio::test]
async fn engine_routes_are_proxied() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let reply = world.post("/v1.43/containers/create?name=x%2Fy", &json!({"Image": "a"})).await.ok(201);
    assert_eq!(reply.json(), json!({"method": "POST", "path": "/v1.43/containers/create?name=x%2Fy", "bytes": 13}));
    // A version that the engine does not support is clamped to its range.
    assert_eq!(world.get("/v1.47/images/json").await.json()["path"], "/v1.44/images/json");
    assert_eq!(world.get("/v1.24/images/json").await.json()["path"], "/v1.41/images/json");
    assert_eq!(world.delete("/volumes/v").await.json()["path"], "/volumes/v");
    let networks = world.post("/networks/create", &json!({"Name": "n", "Driver": "bridge"})).await.ok(201);
    assert_eq!(networks.json()["bytes"], 30);
    let big = vec![b'x'; 6 << 20];
    let request = Request::post("/build").header("content-type", "application/x-tar").body(Full::new(big.into()));
    assert_eq!(world.send(request.expect("a request")).await.ok(201).json()["bytes"], 6 << 20);
    engine.tasks.stop();
}

#[tokio::test]
async fn ping_version_and_info_include_engine_details() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let ping = world.get("/_ping").await.ok(200);
    let header = |name: &str| ping.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned();
    assert_eq!(
        (header("api-version"), header("builder-version"), header("swarm")),
        ("1.44".into(), "2".into(), "inactive".into())
    );
    let swarm = world.get("/swarm").await;
    for headers in [&ping.headers, &swarm.headers] {
        assert!(headers["docker-experimental"] == "true" && headers["ostype"] == "plan9", "{headers:?}");
    }
    let version = world.get("/version").await.ok(200).json();
    assert_eq!(
        (&version["Version"], &version["ApiVersion"], &version["MinAPIVersion"]),
        (&json!("27.0"), &json!("1.44"), &json!("1.24"))
    );
    let names: Vec<&str> =
        version["Components"].as_array().expect("parts").iter().filter_map(|c| c["Name"].as_str()).collect();
    assert_eq!(names, ["Swarmlite", "Engine"]);
    let info = world.get("/v1.56/info").await.ok(200).json();
    assert_eq!((&info["Name"], &info["Asked"]), (&json!("real"), &json!("/v1.44/info")));
    assert_eq!(info["Plugins"]["Network"], json!(["bridge", "overlay"]), "the internal driver is hidden");
    *world.swarm.hostname.lock() = Some("db-1".into());
    assert_eq!(world.get("/info").await.ok(200).json()["Name"], "db-1", "`info` shows the node's hostname");
    assert!(info["Swarm"].get("RemoteManagers").is_some(), "the Swarm block is Swarmlite's: {info}");
    engine.tasks.stop();
}

// Promise: join-engine
#[tokio::test]
async fn info_warns_about_an_engine_in_swarm_mode() {
    let engine = FakeEngine::start();
    let world = engine.world();
    for (path, expected) in [("/v1.42/info", true), ("/v1.44/info", false)] {
        let warnings = world.get(path).await.ok(200).json()["Warnings"].to_string();
        assert_eq!(warnings.contains("Docker's own swarm mode"), expected, "{warnings}");
    }
    engine.tasks.stop();
}

// Promise: api-engine
#[tokio::test]
async fn hijacked_connection_supports_half_close() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let mut raw = world.connect();
    let request = "POST /v1.44/exec/abc/start HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";
    raw.write_all(request.as_bytes()).await.expect("sent");
    let mut received = Vec::new();
    while !received.ends_with(b"hello\n") {
        let mut chunk = [0; 1024];
        let n = raw.read(&mut chunk).await.expect("read");
        assert!(n > 0, "ended early: {}", String::from_utf8_lossy(&received));
        received.extend_from_slice(&chunk[..n]);
    }
    let head = String::from_utf8_lossy(&received).to_ascii_lowercase();
    assert!(head.starts_with("http/1.1 101") && head.contains("upgrade: tcp"), "{head}");
    raw.write_all(b"stdin").await.expect("sent");
    raw.shutdown().await.expect("closed one way");
    let mut rest = String::new();
    raw.read_to_string(&mut rest).await.expect("the rest");
    assert_eq!(rest, "nidts");
    engine.tasks.stop();
}

// Promise: api-half-closed
#[tokio::test]
async fn early_half_close_still_receives_exec_output() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let socket = engine.path.with_file_name("api.sock");
    world.listen(&socket);
    let send = async |request: &str| {
        let mut raw = tokio::net::UnixStream::connect(&socket).await.expect("a connection");
        raw.write_all(request.as_bytes()).await.expect("sent");
        raw.shutdown().await.expect("half closed");
        let mut all = String::new();
        raw.read_to_string(&mut all).await.expect("the end");
        all
    };
    let upgrade = "Host: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Type: application/json";
    let start = format!("POST /v1.44/exec/abc/start HTTP/1.1\r\n{upgrade}\r\nContent-Length: 2\r\n\r\n{{}}stdin");
    let output = send(&start).await;
    assert!(output.starts_with("HTTP/1.1 101") && output.ends_with("hello\nnidts"), "{output}");
    let list = send("GET /v1.44/images/json HTTP/1.1\r\nHost: docker\r\n\r\n").await;
    assert!(list.starts_with("HTTP/1.1 201") && list.contains("/v1.44/images/json"), "{list}");
    engine.tasks.stop();
}

// Promise: api-engine
#[tokio::test]
async fn swarm_routes_work_while_engine_is_down() {
    let world = World::new(Some(Arc::new(UnixEngine { path: "/nonexistent/engine.sock".into() })));
    let reply = world.get("/containers/json").await.ok(503);
    assert!(
        reply.message().starts_with("cannot reach the container engine at unix:///nonexistent/engine.sock: "),
        "{}",
        reply.message()
    );
    world.get("/_ping").await.ok(200);
    world.get("/version").await.ok(200);
    let info = world.get("/info").await.ok(200).json();
    assert!(info["Warnings"][0].as_str().is_some_and(|w| w.contains("cannot reach the container engine")), "{info}");
    world.get("/services").await.ok(200);
}

/// A client's event stream, with a buffer for incomplete lines.
struct Events(Incoming, Vec<u8>);

impl Events {
    async fn open(world: &World, path: &str) -> Events {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(world.connect())).await.expect("a connection");
        world.tasks.spawn("client", async move { drop(connection.await) });
        let request = Request::get(path).body(Full::<Bytes>::default()).expect("a request");
        Events(sender.send_request(request).await.expect("a reply").into_body(), Vec::new())
    }

    /// Returns the type and action of the next event, or `None` at the end.
    async fn next(&mut self) -> Option<String> {
        while !self.1.contains(&b'\n') {
            let frame = self.0.frame().await?.expect("no error");
            self.1.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        let end = self.1.iter().position(|b| *b == b'\n').expect("a line");
        let event: serde_json::Value = serde_json::from_slice(&self.1.drain(..=end).collect::<Vec<_>>()).expect("JSON");
        Some(format!("{} {}", event["Type"].as_str().unwrap_or(""), event["Action"].as_str().unwrap_or("")))
    }
}

// Promise: events-merged
#[tokio::test]
async fn events_are_merged_until_engine_restarts() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let mut events = Events::open(&world, "/v1.41/events").await;
    assert_eq!(events.next().await.as_deref(), Some("container start /v1.41"), "the API version is passed on");
    world.service("web", 1).await;
    assert_eq!(events.next().await.as_deref(), Some("service create"));
    engine.restarts.notify_waiters();
    assert!(matches!(events.0.frame().await, Some(Err(_))), "the stream fails, so that the client reconnects");
    engine.tasks.stop();
}

// Promise: events-merged
#[tokio::test]
async fn past_events_are_merged_in_time_order() {
    let engine = FakeEngine::start();
    let world = engine.world();
    // Wait until the server has started to record events. A request for `/events` blocks until then.
    drop(Events::open(&world, "/events").await);
    world.service("web", 1).await;
    for period in ["since=0", "until=1700000000.5"] {
        let mut events = Events::open(&world, &format!("/events?{period}")).await;
        for expected in ["container old", "service create", "container new"] {
            assert_eq!(events.next().await.as_deref(), Some(expected), "{period}");
        }
    }
    engine.tasks.stop();
}

// Promise: events-merged
#[tokio::test]
async fn event_stream_picks_up_engine_that_starts_late() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("engine.sock");
    let world = World::new(Some(Arc::new(UnixEngine { path: path.clone() })));
    let mut events = Events::open(&world, "/events").await;
    world.service("web", 1).await;
    assert_eq!(events.next().await.as_deref(), Some("service create"));
    let engine = FakeEngine::start();
    std::os::unix::fs::symlink(&engine.path, &path).expect("a link");
    assert_eq!(events.next().await.as_deref(), Some("container start "));
    engine.tasks.stop();
}

#[tokio::test]
async fn container_list_supports_is_task_filter() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let list = async |query: &str, filters: &str| {
        let list =
            world.get(&format!("/v1.41/containers/json?{query}filters={}", escape(filters))).await.ok(200).json();
        let ids = list.as_array().expect("a list").iter().map(|c| c["Id"].as_str().unwrap_or("").to_owned());
        (ids.collect::<Vec<_>>(), list[0]["Asked"].as_str().unwrap_or("").to_owned())
    };
    assert_eq!(list("", r#"{"name":["x"]}"#).await.0, ["a", "b", "c", "d"], "the engine's list is unchanged");
    let (tasks, uri) = list("limit=2&", r#"{"is-task":["true"]}"#).await;
    assert!(tasks == ["b"] && uri.contains("limit=2") && !uri.contains("is-task"), "{uri}");
    let (others, uri) = list("limit=2&", r#"{"is-task":{"false":true}}"#).await;
    assert!(others == ["a", "c"] && uri.contains("all=1") && !uri.contains("limit"), "{uri}");
    let bad = escape(r#"{"is-task":["maybe"]}"#);
    world.get(&format!("/containers/json?filters={bad}")).await.is(400, "invalid filter 'is-task=[maybe]'");
    engine.tasks.stop();
}

#[tokio::test]
async fn link_paths_are_proxied_and_unclean_paths_redirect() {
    let engine = FakeEngine::start();
    let world = engine.world();
    assert_eq!(world.delete("/containers/web/db?link=1").await.json()["path"], "/containers/web/db?link=1");
    assert_eq!(world.get("/networks/").await.json()["path"], "/networks");
    let moved = world.get("/v1.41/containers//web/json?size=1").await.ok(301);
    assert_eq!(moved.headers["location"], "/v1.41/containers/web/json?size=1");
    engine.tasks.stop();
}

// Promise: api-old-clients
#[tokio::test]
async fn images_are_pinned_for_old_clients() {
    let engine = FakeEngine::start();
    let world = engine.world();
    let (a, b) = ("a".repeat(64), "b".repeat(64));
    let pinned = format!("nginx:1@sha256:{a}");
    let create = async |version: &str, image: &str, auth: &str| {
        let mut spec = support::minimal("web", 1);
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image);
        let request = Request::post(format!("{version}/services/create")).header("content-type", "application/json");
        let request = if auth.is_empty() { request } else { request.header("x-registry-auth", auth) };
        let reply = world.send(request.body(Full::from(spec.to_string())).expect("a request")).await.ok(201).json();
        let service = world.get("/services/web").await.json();
        world.delete("/services/web").await.ok(200);
        let image = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].as_str().expect("an image").to_owned();
        (image, reply["Warnings"].clone())
    };
    use base64::Engine as _;
    let auth = base64::engine::general_purpose::URL_SAFE.encode(r#"{"username":"u"}"#);
    let none = serde_json::Value::Null;
    for (version, image, auth, kept) in [
        ("/v1.29", "nginx", "", format!("nginx:latest@sha256:{a}")),
        ("/v1.29", "localhost:5000/app:1", "", format!("localhost:5000/app:1@sha256:{a}")),
        ("/v1.29", "nginx", &auth, format!("nginx:latest@sha256:{b}")),
        ("/v1.29", &pinned, "", pinned.clone()),
        // Newer clients query the registry themselves.
        ("/v1.30", "nginx", "", "nginx".to_owned()),
        ("", "nginx", "", "nginx".to_owned()),
        ("/v1.47", &pinned, "", pinned.clone()),
    ] {
        assert_eq!(create(version, image, auth).await, (kept, none.clone()), "{version} {image}");
    }
    let warning = "image gone:1 could not be accessed on a registry to record\nits digest. Each node will access gone:1 independently,\npossibly leading to different nodes running different\nversions of the image.\n";
    assert_eq!(create("/v1.29", "gone:1", "").await, ("gone:1".to_owned(), json!([warning])));
    engine.tasks.stop();
}

// Promise: engine-upgraded
#[tokio::test]
async fn engine_upgrade_is_detected_immediately() {
    let (dir, tasks) = (tempfile::tempdir().expect("a directory"), Tasks::new());
    let path = dir.path().join("engine.sock");
    let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
    let minor = Arc::new(AtomicU32::new(41));
    let now = minor.clone();
    tasks.spawn("engine", async move {
        loop {
            let (stream, _) = listener.accept().await.expect("a connection");
            let newest = now.load(Ordering::Relaxed);
            let service = service_fn(move |r: Request<Incoming>| async move {
                let version = format!("1.{newest}");
                let response = match r.uri().path() {
                    "/version" => {
                        json!({"ApiVersion": version, "MinAPIVersion": if newest > 50 { "1.44" } else { "1.12" }})
                    }
                    path => json!({"path": path}),
                };
                let reply = Response::builder().header("api-version", version).body(body(response.to_string()));
                Ok::<_, Infallible>(reply.expect("a reply"))
            });
            let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            drop(connection.await);
        }
    });
    let world = World::new(Some(Arc::new(UnixEngine { path })));
    assert_eq!(world.get("/v1.41/images/json").await.json()["path"], "/v1.41/images/json");
    minor.store(52, Ordering::Relaxed);
    assert_eq!(world.get("/v1.41/images/json").await.json()["path"], "/v1.44/images/json");
    assert_eq!(world.get("/v1.53/images/json").await.json()["path"], "/v1.52/images/json");
    tasks.stop();
}

// Promise: image-precedence
#[tokio::test]
async fn pushed_name_is_never_resolved_in_a_registry() {
    let engine = FakeEngine::start();
    let (world, path) = (engine.world(), "/distribution/nginx:latest/json");
    let [in_registry, pushed] = ["a", "c"].map(|digit| format!("sha256:{}", digit.repeat(64)));
    let digest = async || world.get(path).await.ok(200).json()["Descriptor"]["digest"].clone();
    for reason in [NotManager::Worker, NotManager::NotReady, NotManager::DiskFull] {
        *world.swarm.store.lock() = Err(reason.clone());
        *world.swarm.pushed_image.lock() = Ok(None);
        assert_eq!(digest().await, in_registry, "{reason:?}");
        *world.swarm.pushed_image.lock() =
            Ok(Some((pushed.parse().expect("a digest"), vec![model::Platform::default()])));
        assert_eq!(digest().await, pushed, "{reason:?}");
        *world.swarm.pushed_image.lock() = Err("no manager answered".into());
        assert!(world.get(path).await.ok(503).message().contains("no manager answered"), "{reason:?}");
    }
    *world.swarm.store.lock() = Err(NotManager::NoSwarm);
    assert_eq!(digest().await, in_registry);
    engine.tasks.stop();
}
