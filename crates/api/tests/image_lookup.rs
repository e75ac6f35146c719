//! Tests of `POST /swarmlite/images/resolve`.

use crate::support::{self, World, node_id};
use async_trait::async_trait;
use bytes::Bytes;
use docker_api::ResolvedImage;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use model::{ImageAccess, RegistryAnswer, Role, STACK_LABEL};
use parking_lot::Mutex;
use seams::{BoxStream, Tasks};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_api::EngineDial;
use tokio::time::Instant;

/// `{"username":"a"}`
const LOGIN: &str = "eyJ1c2VybmFtZSI6ImEifQ==";
const DIGEST: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// An engine that never responds about a name with `dead`. Only names with `public` need no login.
#[derive(Clone, Default)]
struct FakeEngine {
    containers: Arc<Mutex<Vec<Value>>>,
    tasks: Tasks,
}

impl FakeEngine {
    async fn respond(self, request: Request<Incoming>) -> http::Result<Response<Full<Bytes>>> {
        let has_login = request.headers().get("x-registry-auth").is_some_and(|login| login == LOGIN);
        let (status, body): (u16, Value) = match request.uri().path() {
            path if path.contains("dead") => std::future::pending().await,
            "/containers/json" => (200, json!(*self.containers.lock())),
            path if path.starts_with("/images/") => (200, json!({"Id": "new"})),
            path if has_login || path.contains("public") => {
                (200, json!({"Descriptor": {"digest": DIGEST}, "Platforms": [{"os": "linux", "architecture": "arm"}]}))
            }
            path if path.contains("limited") => (500, json!({"message": "toomanyrequests: slow down"})),
            _ => (401, json!({"message": "unauthorized:\nlog in"})),
        };
        Response::builder().status(status).body(Full::new(body.to_string().into()))
    }
}

#[async_trait]
impl EngineDial for FakeEngine {
    async fn connect(&self) -> std::io::Result<BoxStream> {
        let ((ours, theirs), engine) = (tokio::io::duplex(64 << 10), self.clone());
        let service = hyper::service::service_fn(move |request| engine.clone().respond(request));
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(theirs), service);
        self.tasks.spawn("engine", async move { drop(connection.await) });
        Ok(Box::new(ours))
    }

    fn endpoint(&self) -> String {
        "memory".into()
    }
}

async fn manager() -> (World, FakeEngine) {
    let engine = FakeEngine::default();
    let world = support::manager_with_engine(Some(Arc::new(engine.clone()))).await;
    world.swarm.image_access.lock().insert(node_id(1), ImageAccess::default());
    (world, engine)
}

/// Creates a service of the stack `shop`, and returns its ID.
async fn create(world: &World, name: &str, image: &str, login: &str) -> String {
    let mut spec = support::minimal(name, 1);
    spec["Labels"][STACK_LABEL] = json!("shop");
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image);
    let request = Request::post("/services/create").header("host", "docker").header("x-registry-auth", login);
    let request = request.header("content-type", "application/json").body(Full::new(spec.to_string().into()));
    world.send(request.unwrap()).await.ok(201).json()["ID"].as_str().unwrap().to_owned()
}

async fn resolve(world: &World, stack: &str, images: &[(&str, &str)]) -> Vec<ResolvedImage> {
    let images: Vec<Value> = images.iter().map(|(name, auth)| json!({"Name": name, "Auth": auth})).collect();
    let response = world.post("/swarmlite/images/resolve", &json!({"Stack": stack, "Images": images})).await;
    serde_json::from_value(response.ok(200).json()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn stored_login_serves_only_its_stack_and_repository() {
    let (world, _) = manager().await;
    create(&world, "web", "r.test/web:1", LOGIN).await;
    let images = [
        ("public", "e30="),
        ("r.test/db", LOGIN),
        ("r.test/web:2", ""),
        ("r.test/db", ""),
        ("a b", ""),
        ("public", ""),
    ];
    let expected = ["resolved", "resolved accepted", "resolved login", "denied login", "", "resolved"];
    let results = resolve(&world, "shop", &images).await;
    assert_eq!(results.len(), expected.len());
    for (result, expected) in results.iter().zip(expected) {
        assert_eq!(
            [result.digest == DIGEST, result.is_login_accepted, result.needs_login, result.is_denied],
            ["resolved", "accepted", "login", "denied"].map(|word| expected.contains(word)),
            "{result:?}"
        );
    }
    assert_eq!(results[0].platforms[0].architecture, "arm");
    assert_eq!(results[3].error, "unauthorized: log in");
    assert!(resolve(&world, "other", &[("r.test/web:2", "")]).await[0].is_denied);
}

#[tokio::test(start_paused = true)]
async fn login_of_a_node_resolves_a_tag_despite_a_silent_node() {
    let (world, _) = manager().await;
    let registry = Some(RegistryAnswer::Found { digest: DIGEST.parse().unwrap(), platforms: Vec::new() });
    world.swarm.image_access.lock().insert(node_id(1), ImageAccess { registry, is_missing: false });
    let result = resolve(&world, "shop", &[("r.test/web", "")]).await.remove(0);
    assert_eq!((result.digest.as_str(), result.needs_login), (DIGEST, false));

    world.add_node(2, Role::Worker).await;
    let began = Instant::now();
    let result = resolve(&world, "shop", &[("r.test/web", "")]).await.remove(0);
    assert_eq!((result.digest.as_str(), result.needs_login), (DIGEST, true));
    assert!(began.elapsed() < Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn docker_client_resolves_a_tag_with_the_stored_login_of_its_repository() {
    let (world, _) = manager().await;
    create(&world, "web", "r.test/web:1", LOGIN).await;
    let found = world.get("/distribution/r.test/web:2/json").await.ok(200).json();
    assert_eq!((&found["Descriptor"]["digest"], &found["Platforms"][0]["os"]), (&json!(DIGEST), &json!("linux")));
    for other in ["r.test/db:1", "other.test/web:1"] {
        world.get(&format!("/distribution/{other}/json")).await.ok(401);
    }
}

#[tokio::test(start_paused = true)]
async fn update_takes_no_digest_that_only_the_login_of_another_service_can_pull() {
    let pinned = |digit: &str| format!("r.test/web:1@sha256:{}", digit.repeat(64));
    let (expired, old, chosen) = ("eyJ1c2VybmFtZSI6ImIifQ==", pinned("7"), pinned("8"));
    let moved = format!("r.test/web:1@{DIGEST}");
    for (login, sent, expected) in [(expired, &moved, &old), (expired, &chosen, &chosen), (LOGIN, &moved, &moved)] {
        let (world, _) = manager().await;
        create(&world, "web", &old, login).await;
        create(&world, "staging", &moved, LOGIN).await;
        let mut spec = support::minimal("web", 1);
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(sent);
        let version = world.version_of("/services/web").await;
        world.post(&format!("/services/web/update?version={version}"), &spec).await.ok(200);
        let stored = world.get("/services/web").await.ok(200).json();
        assert_eq!(stored["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"], json!(expected), "{login} {sent}");
    }
}

#[tokio::test(start_paused = true)]
async fn update_keeps_the_digest_of_a_private_tag_that_no_login_resolves() {
    let (expired, pinned) = ("eyJ1c2VybmFtZSI6ImIifQ==", format!("r.test/web:1@{DIGEST}"));
    for (login, sent, force, expected) in [
        (expired, "r.test/web:1", 0, pinned.as_str()),
        (expired, "r.test/web:1", 1, "r.test/web:1"),
        (expired, "r.test/web:2", 0, "r.test/web:2"),
        (LOGIN, "r.test/web:1", 0, "r.test/web:1"),
    ] {
        let (world, _) = manager().await;
        create(&world, "web", &pinned, login).await;
        let mut spec = support::minimal("web", 1);
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(sent);
        spec["TaskTemplate"]["ForceUpdate"] = json!(force);
        let version = world.version_of("/services/web").await;
        world.post(&format!("/services/web/update?version={version}"), &spec).await.ok(200);
        let stored = world.get("/services/web").await.ok(200).json();
        assert_eq!(stored["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"], expected, "{login} {sent} {force}");
    }
}

#[tokio::test(start_paused = true)]
async fn unchanged_tag_keeps_its_digest_with_any_client() {
    // Each row has the client's API version, the stored login, the name that it sends, and whether the digest stays.
    for (version, login, name, is_kept) in [
        ("1.47", "", "dead.test/web:latest", true),
        ("1.29", "", "dead.test/web", true),
        ("1.29", LOGIN, "r.test/web", true),
        // The registry responds, so the client has removed the digest on purpose.
        ("1.47", "", "public:latest", false),
    ] {
        let (world, _) = manager().await;
        let pinned = format!("{}@{DIGEST}", model::familiar_name(name));
        create(&world, "web", &pinned, login).await;
        let mut spec = support::minimal("web", 1);
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(name);
        let index = world.version_of("/services/web").await;
        let reply = world.post(&format!("/v{version}/services/web/update?version={index}"), &spec).await.ok(200).json();
        let stored = world.get("/services/web").await.ok(200).json();
        let expected = if is_kept { pinned.as_str() } else { name };
        assert_eq!(stored["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"], expected, "{version} {name}");
        let warnings = reply["Warnings"].to_string();
        assert_eq!(warnings.contains("keeps its current digest"), name.contains("dead"), "{warnings}");
        assert!(!warnings.contains("docker login"), "{warnings}");
    }
}

#[tokio::test(start_paused = true)]
async fn dead_registries_take_a_bounded_time() {
    let (world, _) = manager().await;
    for (registries, seconds, expected) in [(1, 11, 1), (200, 21, 0)] {
        let names: Vec<String> = (0..200).map(|n| format!("dead{}.test/app:{n}", n % registries)).collect();
        let images: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).chain([("public", "")]).collect();
        let began = Instant::now();
        let results = resolve(&world, "shop", &images).await;
        assert!(began.elapsed() < Duration::from_secs(seconds), "{:?}", began.elapsed());
        assert_eq!(results.iter().filter(|result| result.error.is_empty()).count(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn rebuild_names_the_services_of_the_earlier_build() {
    let (world, engine) = manager().await;
    let mut ids: Vec<String> = Vec::new();
    for (build, image) in [("old", "app:1"), ("new", "app:1"), ("other", "dead:1")] {
        ids.push(create(&world, build, image, "").await);
        engine
            .containers
            .lock()
            .push(json!({"ImageID": build, "State": "running", "Labels": {"com.docker.swarm.service.id": ids.last()}}));
    }
    let results = resolve(&world, "shop", &[("app:1", ""), ("dead:1", "")]).await;
    assert_eq!(results[0].rebuilt_for, ids[..1]);
    assert_eq!((results[0].is_rebuild_unknown, results[1].is_rebuild_unknown), (false, true));
}

#[tokio::test(start_paused = true)]
async fn unchanged_tag_is_resolved_without_its_manifest() {
    let (running, moved) = (format!("sha256:{}", "7".repeat(64)), format!("sha256:{}", "8".repeat(64)));
    // The engine's full lookup finds `DIGEST`, for the architecture `arm`.
    for (deployed, in_registry, digest, expected) in [
        (vec!["amd64", "arm64"], &running, running.as_str(), vec!["amd64", "arm64"]),
        (vec![], &running, running.as_str(), vec![]),
        (vec!["amd64", "arm64"], &moved, DIGEST, vec!["arm"]),
        // The Compose file may no longer ask for this platform.
        (vec!["s390x"], &running, DIGEST, vec!["arm"]),
    ] {
        let (world, _) = manager().await;
        let mut spec = support::minimal("db", 1);
        spec["Labels"][STACK_LABEL] = json!("shop");
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(format!("public:1@{running}"));
        let platforms = deployed.iter().map(|name| json!({"OS": "linux", "Architecture": name}));
        spec["TaskTemplate"]["Placement"] = json!({"Platforms": Vec::from_iter(platforms)});
        world.post("/services/create", &spec).await.ok(201);
        world.engine.set_registry_digest("public:1", in_registry.parse().unwrap());
        let found = resolve(&world, "shop", &[("public:1", "")]).await.remove(0);
        let architectures = Vec::from_iter(found.platforms.iter().map(|platform| platform.architecture.as_str()));
        assert_eq!((found.digest.as_str(), architectures), (digest, expected), "{deployed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_leads_to_the_logins() {
    let (world, _) = manager().await;
    let result = resolve(&world, "shop", &[("limited", "")]).await.remove(0);
    assert_eq!((result.needs_login, result.is_denied), (true, false), "{result:?}");
    create(&world, "web", "limited:1", LOGIN).await;
    assert_eq!(resolve(&world, "shop", &[("limited", "")]).await[0].digest, DIGEST);
}
