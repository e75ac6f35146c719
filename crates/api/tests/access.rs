//! Tests of grants, roles and the audit log. This file has their fixtures.

mod audit;
mod bypasses;
mod copies;
mod debugging;
mod fake_engine;
mod fields;
mod grants;
mod history;
mod logs;
mod roles;
mod steps;
mod visibility;

use crate::support::{self, TestResponse, World, manager_with_engine, minimal, node_id};
use base64::Engine as _;
use bytes::Bytes;
use docker_api::{AuditRecord, StackDeployResponse, ValidateResponse};
use engine::embedded::{EmbeddedOptions, TokioClock};
use engine::{EmbeddedEngine, Engine as _, NewContainer};
use fake_engine::FakeEngine;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use model::{ContainerStatus, Image, STACK_LABEL, Timestamp, Volume, VolumeCopy, VolumeResponse};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use store::{Object, StoreClient as _};
use swarmlite_api::{AccessLevel, Caller, Credential};
use tokio::time::timeout;

/// The name of a stack that no grant covers. All of its objects contain this text.
const OTHER: &str = "marker7c1e";
/// The advice of a denial if only an administrator may make the request.
const ADMIN: &str = "ask an administrator to do it";
/// The limit on each wait.
const PATIENCE: Duration = Duration::from_secs(60);

/// A swarm in which the user `ci` may deploy the stack `shop`.
struct Team {
    world: World,
    /// The API of the manager's own engine.
    engine: FakeEngine,
    /// The engine that the manager reaches through an agent. It has the same containers.
    agent: EmbeddedEngine,
}

/// A client of the API.
struct User<'a> {
    world: &'a World,
    caller: Caller,
}

/// The container of a task.
struct Container {
    id: String,
    name: String,
}

/// Merges the objects of `patch` into those of `base`, and replaces all other values.
fn merged(base: Value, patch: Value) -> Value {
    match (base, patch) {
        (Value::Object(mut base), Value::Object(patch)) => {
            for (key, value) in patch {
                let old = base.remove(&key).unwrap_or_default();
                base.insert(key, merged(old, value));
            }
            Value::Object(base)
        }
        (_, patch) => patch,
    }
}

/// Returns a service with the label of the stack `shop`, and with the fields of `patch`.
fn service(name: &str, patch: Value) -> Value {
    merged(merged(minimal(name, 1), json!({"Labels": {STACK_LABEL: "shop"}})), patch)
}

/// Returns a patch for the fields of a service's container.
fn container(fields: Value) -> Value {
    json!({"TaskTemplate": {"ContainerSpec": fields}})
}

fn bind_mount() -> Value {
    container(json!({"Mounts": [{"Type": "bind", "Source": "/etc", "Target": "/host"}]}))
}

fn volume(name: &str) -> Value {
    container(json!({"Mounts": [{"Type": "volume", "Source": name, "Target": "/data"}]}))
}

fn port(published: u16, mode: &str) -> Value {
    json!({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": published, "PublishMode": mode}]}})
}

/// Returns the body that creates one of the `services`, `networks`, `secrets` or `configs`. `stack` may be empty.
fn object(kind: &str, name: &str, stack: &str) -> Value {
    let mut body = match kind {
        "services" => minimal(name, 1),
        "networks" => json!({"Name": name, "Driver": "overlay"}),
        _ => json!({"Name": name, "Data": encode("data")}),
    };
    if !stack.is_empty() {
        body["Labels"] = json!({STACK_LABEL: stack});
    }
    body
}

/// Returns the Compose file of an ordinary stack.
fn compose(stack: &str, port: u16) -> Value {
    json!({
        "services": {"web": {
            "image": "nginx:1.25", "environment": {"OWNER": stack}, "ports": [format!("{port}:80")],
            "volumes": ["data:/data"], "secrets": ["key"], "configs": ["site"],
            "deploy": {"labels": {"swarmlite.route": format!("www.{stack}.example.org=80")}}
        }},
        "volumes": {"data": {}}, "secrets": {"key": {"content": stack}}, "configs": {"site": {"content": stack}}
    })
}

/// Returns the record of a pushed image whose ID repeats `digit`.
fn image(tag: &str, digit: &str) -> Image {
    let id: model::Digest = format!("sha256:{}", digit.repeat(64)).parse().unwrap();
    Image {
        id: id.clone(),
        meta: Default::default(),
        tags: [tag.to_owned()].into(),
        manifest: id,
        platform: Default::default(),
        other_platforms: Vec::new(),
        size: 1,
        pushed_at: Timestamp(1),
    }
}

fn encode(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

fn text(response: &TestResponse) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

/// Replaces each parameter in a route's path.
fn with_target(path: &str, target: &str) -> String {
    path.split('/').map(|segment| if segment.starts_with('{') { target } else { segment }).collect::<Vec<_>>().join("/")
}

/// Returns the ID by which clients know an exec instance of the first node.
fn exec_id(on_engine: &str) -> String {
    let digits: Vec<String> = node_id(1).as_str().bytes().map(|byte| format!("{byte:02x}")).collect();
    format!("{}{on_engine}", digits.join(""))
}

/// Asserts that a message names the denied field or object, and the grant that would allow it.
#[track_caller]
fn assert_names(message: &str, field: &str, flags: &str) {
    let has_field = message.to_lowercase().contains(&field.to_lowercase());
    let has_grant = (flags == ADMIN || message.contains("swarmlite access grant")) && message.contains(flags);
    assert!(has_field && has_grant, "expected {field:?} and {flags:?} in {message:?}");
}

#[track_caller]
fn assert_denied(response: TestResponse, field: &str, flags: &str) {
    assert_names(&response.ok(403).message(), field, flags);
}

/// Reads a stream up to the end of the first line that contains `expected`.
async fn read_until(stream: &mut Incoming, expected: &str) -> String {
    let mut all = String::new();
    while !(all.contains(expected) && all.ends_with('\n')) {
        let frame = timeout(PATIENCE, stream.frame()).await.expect("the stream is silent");
        let data = frame.expect("the stream has ended").unwrap().into_data().unwrap();
        all.push_str(&String::from_utf8_lossy(&data));
    }
    all
}

impl Team {
    /// Returns a swarm without services. Its policy allows host access, so that only grants can deny it.
    async fn new() -> Team {
        let engine = FakeEngine::default();
        let world = manager_with_engine(Some(Arc::new(engine.clone()))).await;
        let (clock, rand) = (Arc::new(TokioClock::start()), seams::real::env().rand);
        let agent = EmbeddedEngine::new(EmbeddedOptions::default(), clock, rand);
        world.swarm.engines.lock().insert(node_id(1), agent.clone());
        world.swarm.volume_results.lock().insert(node_id(1), Ok(VolumeResponse::Obstacles(Vec::new())));
        let team = Team { world, engine, agent };
        let ingress = json!({"Name": "ingress", "Driver": "overlay", "Ingress": true});
        team.world.post("/networks/create", &ingress).await.ok(201);
        let mut swarm = team.world.swarm_settings().await;
        swarm["Spec"]["Labels"] = json!({
            "swarmlite.policy.privileged": "allow", "swarmlite.policy.devices": "*", "swarmlite.route.nodes": "all"
        });
        team.world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &swarm["Spec"]).await.ok(200);
        let grant = json!({
            "Role": "deploy", "Stacks": ["shop", "shop-pr-*"], "Hosts": ["*.shop.example.org"], "Ports": ["8080-8089"],
            "Logs": true, "Exec": true
        });
        team.grant("ci", grant).await;
        team
    }

    /// Returns a swarm with the stacks `shop` and [`OTHER`], and the containers of their services.
    async fn with_stacks() -> (Team, Container, Container) {
        let team = Team::new().await;
        for (stack, port) in [("shop", 8080), (OTHER, 8089)] {
            assert_eq!(team.root().deploy(stack, &compose(stack, port), false).await.error, "");
            team.record_volume(&format!("{stack}_data"), &format!("{stack}_web")).await;
        }
        team.world.put(image(&format!("{OTHER}-app:1"), "b")).await;
        let (own, other) = (team.start("shop_web", 1).await, team.start(&format!("{OTHER}_web"), 2).await);
        (team, own, other)
    }

    async fn grant(&self, user: &str, grant: Value) -> Value {
        self.world.post(&format!("/swarmlite/access/{user}/grant"), &grant).await.ok(200).json()
    }

    async fn revoke(&self, user: &str, parts: Value) -> Value {
        self.world.post(&format!("/swarmlite/access/{user}/revoke?force=1"), &parts).await.ok(200).json()
    }

    fn client(&self, name: &str, access: AccessLevel, credential: Credential) -> User<'_> {
        let (name, address) = (name.to_owned(), Some([192, 0, 2, 7].into()));
        User { world: &self.world, caller: Caller { access, name, credential, address, ..Caller::local() } }
    }

    /// Returns a client with a read-only certificate.
    fn user(&self, name: &str) -> User<'_> {
        self.client(name, AccessLevel::Viewer, Credential::Certificate)
    }

    fn root(&self) -> User<'_> {
        self.client("root", AccessLevel::Admin, Credential::Socket)
    }

    fn objects(&self) -> Vec<Object> {
        self.world.store.local().objects().collect()
    }

    /// Records that a service has written to a volume, as the leader would.
    async fn record_volume(&self, name: &str, service: &str) {
        let (hostname, services) = ("host1".to_owned(), [service.parse().unwrap()].into());
        let copy = VolumeCopy {
            node: node_id(1),
            hostname,
            engine_id: String::new(),
            since: Timestamp(1),
            services,
            origin: model::CopyOrigin::Swarm,
            staleness: None,
        };
        self.world.put(Volume { copies: vec![copy], ..Volume::new(name.parse().unwrap()) }).await;
    }

    /// Adds task `n` of a service, with a running container.
    async fn start(&self, service: &str, n: usize) -> Container {
        let mut task = support::task(self.world.store.local().service_named(&service.parse().unwrap()).unwrap(), n);
        let name = task.name();
        let id = self.agent.create(&NewContainer { name: name.clone(), ..NewContainer::default() }).await.unwrap();
        self.agent.start(&id).await.unwrap();
        let labels = json!({"com.docker.swarm.task.id": task.id.as_str()});
        self.engine.containers.lock().push(json!({"Id": id, "Name": name, "Config": {"Labels": labels}}));
        task.status.container = Some(ContainerStatus { id: id.clone(), pid: 7, ..Default::default() });
        self.world.put(task).await;
        Container { id, name }
    }

    async fn audit(&self, query: &str) -> Vec<AuditRecord> {
        serde_json::from_value(self.world.get(&format!("/swarmlite/audit?{query}")).await.ok(200).json()).unwrap()
    }

    /// Waits until the audit log has the entries of all earlier requests. They are stored in order, so a last denial
    /// marks the end.
    async fn wait_for_audit(&self) {
        self.user("last").get("/swarmlite/audit").await.ok(403);
        let stored = async {
            while self.audit("user=last").await.is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, stored).await.expect("the denial is not in the audit log");
    }
}

impl User<'_> {
    /// Sends a request on a new connection, and returns the response without reading its body.
    async fn open(&self, method: &str, path: &str, body: Option<&Value>) -> Response<Incoming> {
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let (api, caller) = (self.world.api.clone(), self.caller.clone());
        self.world.tasks.spawn("connection", async move { api.serve_as(Box::new(theirs), caller).await });
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(ours)).await.unwrap();
        self.world.tasks.spawn("client", async move { drop(connection.await) });
        let head = Request::builder().method(method).uri(path).header("host", "docker");
        let body = Full::new(Bytes::from(body.map(Value::to_string).unwrap_or_default()));
        let request = head.header("content-type", "application/json").body(body).unwrap();
        match timeout(PATIENCE, sender.send_request(request)).await {
            Ok(Ok(response)) => response,
            failed => panic!("{method} {path}: {failed:?}"),
        }
    }

    async fn call(&self, method: &str, path: &str, body: Option<&Value>) -> TestResponse {
        let (parts, body) = self.open(method, path, body).await.into_parts();
        let Ok(Ok(body)) = timeout(PATIENCE, body.collect()).await else { panic!("{method} {path}: incomplete body") };
        TestResponse { status: parts.status, headers: parts.headers, body: body.to_bytes() }
    }

    async fn get(&self, path: &str) -> TestResponse {
        self.call("GET", path, None).await
    }

    async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.call("POST", path, Some(body)).await
    }

    async fn delete(&self, path: &str) -> TestResponse {
        self.call("DELETE", path, None).await
    }

    async fn stream(&self, path: &str) -> Incoming {
        let response = self.open("GET", path, None).await;
        assert_eq!(response.status(), 200, "{path}");
        response.into_body()
    }

    /// Creates a service with the label of the stack `shop`.
    async fn create(&self, name: &str, patch: Value) -> TestResponse {
        self.post("/services/create", &service(name, patch)).await
    }

    /// Updates the current version of the object that `spec` names.
    async fn update(&self, kind: &str, spec: &Value, query: &str) -> TestResponse {
        let path = format!("/{kind}/{}", spec["Name"].as_str().unwrap());
        let version = self.world.version_of(&path).await;
        self.post(&format!("{path}/update?version={version}&{query}"), spec).await
    }

    /// Returns the messages of all validation errors.
    async fn validate(&self, changes: Value) -> String {
        let response = self.post("/swarmlite/validate", &changes).await.ok(200).json();
        let response: ValidateResponse = serde_json::from_value(response).unwrap();
        response.errors.into_iter().map(|error| error.message).collect()
    }

    async fn deploy(&self, stack: &str, compose: &Value, is_plan: bool) -> StackDeployResponse {
        let body = json!({"Compose": format!("{compose:#}"), "Plan": is_plan});
        let response = self.post(&format!("/swarmlite/stacks/{stack}/deploy"), &body).await;
        serde_json::from_value(response.ok(200).json()).unwrap()
    }
}

#[tokio::test]
async fn roles_below_deploy_read_no_values_and_still_get_true_plans() {
    let team = Team::new().await;
    let with_password = |password: &str| {
        let mut file = compose("shop", 8080);
        file["services"]["web"]["environment"] = json!({"PASSWORD": password});
        file["services"]["web"]["command"] = json!(["--password", password]);
        file["configs"]["site"]["content"] = json!("horse in a file");
        file
    };
    for password in ["old-horse", "new-horse"] {
        assert_eq!(team.root().deploy("shop", &with_password(password), false).await.error, "");
    }
    team.start("shop_web", 1).await;
    let grant = json!({"Role": "plan", "Stacks": ["shop"], "Hosts": ["*.shop.example.org"], "Ports": ["8080"]});
    team.grant("pr", grant).await;
    for (name, reads) in [("ci", true), ("pr", false)] {
        let user = team.user(name);
        for path in ["/services", "/services/shop_web", "/tasks", "/swarmlite/stacks/shop/state"] {
            assert_eq!(text(&user.get(path).await.ok(200)).contains("horse"), reads, "{name}: {path}");
        }
        for config in ["shop_site", "swarmlite.stack.shop"] {
            let found: docker_api::SecretOrConfig =
                serde_json::from_value(user.get(&format!("/configs/{config}")).await.ok(200).json()).unwrap();
            assert_eq!(String::from_utf8_lossy(&found.spec.data.0).contains("horse"), reads, "{name}: {config}");
        }
        for (password, changes) in [("new-horse", false), ("other", true)] {
            let response = user.deploy("shop", &with_password(password), true).await;
            assert_eq!(response.plan.map(|plan| plan.changes), Some(changes), "{name}: {}", response.error);
        }
        let plan = text(&user.post("/swarmlite/stacks/shop/rollback", &json!({"Plan": true})).await.ok(200));
        assert!(plan.contains("environment") && !plan.contains("horse"), "{name}: {plan}");
    }
}

#[tokio::test]
async fn removed_grant_blocks_its_name_and_an_unknown_name_is_rejected() {
    let team = Team::new().await;
    team.root().delete("/swarmlite/access/ci").await.ok(204);
    team.client("ci", AccessLevel::Admin, Credential::Certificate).get("/services").await.ok(403);
    let refusal = team.world.post("/swarmlite/access/cj/revoke", &json!({})).await.ok(404);
    assert!(text(&refusal).contains("--force"), "{}", text(&refusal));
    team.world.post("/swarmlite/access/cj/revoke?force=1", &json!({})).await.ok(200);
    team.user("cj").get("/services").await.ok(403);
}
