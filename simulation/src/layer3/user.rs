//! Simulated users. They create the cluster, then create, update, scale and remove services through the API of any
//! manager, and record the responses in a [`History`] for the linearizability check. Each create and update stores a
//! unique write ID in the service's `mark` label. The ID shows which write a later read has seen.

use super::http::{ApiResponse, send_request};
use crate::event;
use crate::history::{History, Invocation, Operation, Outcome, WriteId};
use crate::rng::SeededRand;
use crate::trace;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use seams::RandExt as _;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Users share a few service names, so that their operations conflict. Each name contains a hyphen, so that the API
/// cannot mistake it for an ID prefix: IDs have no hyphens.
const SERVICE_NAMES: [&str; 4] = ["the-web", "the-api", "the-db", "the-job"];
/// Images with special behavior in the embedded engine: some are slow to pull, and some ignore the stop signal.
const IMAGES: [&str; 5] = ["web:1", "web:2", "web:3", "slow:800", "stubborn"];
/// The service whose failed updates are rolled back automatically. A rollback also reverts the write ID, so this
/// service is excluded from the linearizability check.
const ROLLED_BACK: &str = "the-db";
/// Images for jobs, which exit successfully after a delay.
const JOB_IMAGES: [&str; 2] = ["exit:0", "other/exit:0"];
/// The ports that services publish. For 0, the swarm chooses a port.
const PORTS: [u16; 3] = [0, 8080, 8081];
const REPLICAS_MAX: u64 = 4;

/// The state shared by the simulated users and the driver of the run.
#[derive(Default)]
pub(super) struct RunState {
    /// The recorded operations.
    pub history: History,
    pub phase: Phase,
    /// The number of users that have finished their last request of the fault phase.
    pub finished_users: usize,
    /// Whether the simulated operator has finished its changes to nodes and cluster keys.
    pub operator_is_done: bool,
    /// The hosts whose nodes were removed.
    pub removed: BTreeSet<usize>,
    /// The secrets that are known to exist.
    pub secrets: Vec<KnownSecret>,
    /// The names of the networks that are known to exist.
    pub networks: Vec<&'static str>,
    last_write_id: WriteId,
}

/// A secret that users may add to their services.
#[derive(Debug, Clone)]
pub(super) struct KnownSecret {
    pub name: &'static str,
    pub id: String,
}

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Phase {
    /// The cluster is being created.
    #[default]
    Bootstrap,
    /// Users send requests while faults are injected.
    Faults,
    /// Faults have stopped. Users finish their requests and wait for convergence.
    Recovery,
    /// Users perform their final writes and reads.
    FinalChecks,
    /// The run is complete.
    Done,
}

/// A simulated user.
pub(super) struct User {
    pub name: String,
    /// The addresses of the initial managers.
    pub managers: Vec<IpAddr>,
    pub rand: SeededRand,
    pub run_state: Arc<Mutex<RunState>>,
}

/// The result of reading a service.
struct ServiceSnapshot {
    write_id: WriteId,
    version: u64,
    spec: Value,
}

// === impl User ===

impl User {
    /// Performs random operations during the fault phase, and reads every service at the end.
    pub(super) async fn run(self) -> turmoil::Result {
        while self.run_state.lock().phase == Phase::Bootstrap {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        while self.run_state.lock().phase == Phase::Faults {
            let names: Vec<&str> =
                SERVICE_NAMES.into_iter().filter(|n| self.run_state.lock().history.has_capacity(n)).collect();
            if let Some(name) = self.rand.pick(&names) {
                self.random_operation(name).await;
            }
            tokio::time::sleep(self.think_time()).await;
        }
        self.run_state.lock().finished_users += 1;
        while self.run_state.lock().phase < Phase::FinalChecks {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        for name in SERVICE_NAMES {
            // One manager may be down permanently, so retry with others.
            while !matches!(self.inspect(name).await, ApiResponse::Received(StatusCode::OK | StatusCode::NOT_FOUND, _))
            {
            }
        }
        Ok(())
    }

    /// Returns the delay before the next operation. Some delays end on a full second, so that users act simultaneously.
    fn think_time(&self) -> Duration {
        let now = trace::now().as_millis() as u64;
        match self.rand.below(3) {
            0 => Duration::from_millis(1000 - now % 1000),
            1 => self.rand.millis(200, 1500),
            _ => self.rand.millis(20, 200),
        }
    }

    async fn random_operation(&self, name: &str) {
        match self.rand.below(10) {
            0..=2 => self.create(name).await,
            3..=6 => {
                if let Some(seen) = self.read(name).await {
                    self.update(name, seen).await;
                }
            }
            7 => self.remove(name).await,
            _ => drop(self.read(name).await),
        }
    }

    fn random_manager(&self) -> IpAddr {
        *self.rand.pick(&self.managers).expect("a cluster has a manager")
    }

    fn next_write_id(&self) -> WriteId {
        let mut run_state = self.run_state.lock();
        run_state.last_write_id += 1;
        run_state.last_write_id
    }

    /// Returns a mode for the service. A given name always gets the same kind of mode, such as replicated or global,
    /// because an update cannot change the kind.
    fn mode(&self, name: &str) -> Value {
        match name {
            "the-api" => json!({ "Global": {} }),
            "the-job" => json!({ "ReplicatedJob": {
                "MaxConcurrent": self.rand.between(1, 2),
                "TotalCompletions": self.rand.between(1, REPLICAS_MAX),
            } }),
            _ => json!({ "Replicated": { "Replicas": self.rand.between(0, REPLICAS_MAX) } }),
        }
    }

    fn image(&self, name: &str) -> &'static str {
        // A job needs an image that exits.
        let images = if name == "the-job" { &JOB_IMAGES[..] } else { &IMAGES[..] };
        self.rand.pick(images).expect("the list is not empty")
    }

    /// Picks random networks for a service.
    fn networks(&self) -> Value {
        let known = self.run_state.lock().networks.clone();
        known.into_iter().filter(|_| self.rand.chance(400)).map(|name| json!({ "Target": name })).collect()
    }

    /// Picks a host directory of the service's own, an anonymous volume, both or neither.
    fn mounts(&self, name: &str) -> Value {
        let bind = json!({ "Type": "bind", "Source": format!("/srv/{name}"), "Target": "/files" });
        let anonymous = json!({ "Type": "volume", "Target": "/index" });
        [bind, anonymous].into_iter().filter(|_| self.rand.chance(300)).collect()
    }

    /// Picks a random endpoint spec for a service.
    fn ports(&self) -> Value {
        let published = self.rand.pick(&PORTS).filter(|_| self.rand.chance(400));
        let port =
            |port| json!({ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": port, "PublishMode": "ingress" });
        json!({ "Mode": "vip", "Ports": published.into_iter().map(port).collect::<Vec<_>>() })
    }

    async fn create(&self, name: &str) {
        let write_id = self.next_write_id();
        let image = self.image(name);
        let (mode, mounts) = (self.mode(name), self.mounts(name));
        let mut spec = json!({
            "Name": name,
            "Labels": { "mark": write_id.to_string() },
            "TaskTemplate": {
                "ContainerSpec": { "Image": image, "StopGracePeriod": 2_000_000_000_u64, "Mounts": mounts },
                "RestartPolicy": { "Condition": "any", "Delay": 500_000_000_u64 },
            },
            "Mode": mode,
        });
        if name != "the-job" {
            let action = match self.rand.below(2) {
                _ if name == ROLLED_BACK => "rollback",
                0 => "pause",
                _ => "continue",
            };
            let order = if self.rand.chance(300) { "start-first" } else { "stop-first" };
            spec["UpdateConfig"] = json!({
                "Parallelism": 1, "Monitor": 500_000_000_u64, "Order": order, "FailureAction": action,
            });
        }
        if name == "the-db" {
            spec["TaskTemplate"]["Placement"] = json!({ "MaxReplicas": 2 });
        }
        let secrets = self.run_state.lock().secrets.clone();
        if let Some(secret) = self.rand.pick(&secrets) {
            spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = json!([{
                "SecretID": secret.id,
                "SecretName": secret.name,
                "File": { "Name": "site.key", "UID": "0", "GID": "0", "Mode": 0o400 },
            }]);
        }
        spec["TaskTemplate"]["Networks"] = self.networks();
        spec["EndpointSpec"] = self.ports();
        self.request_and_record(
            name,
            Invocation::Create(write_id),
            Method::POST,
            "/v1.44/services/create".into(),
            Some(&spec),
        )
        .await;
    }

    async fn update(&self, name: &str, mut seen: ServiceSnapshot) {
        let new = self.next_write_id();
        seen.spec["Labels"]["mark"] = json!(new.to_string());
        if self.rand.chance(600) {
            seen.spec["Mode"] = self.mode(name);
        }
        if self.rand.chance(400) {
            seen.spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(self.image(name));
        }
        if self.rand.chance(250) {
            seen.spec["TaskTemplate"]["Networks"] = self.networks();
        }
        if self.rand.chance(150) {
            seen.spec["EndpointSpec"] = self.ports();
        }
        let path = format!("/v1.44/services/{name}/update?version={}", seen.version);
        self.request_and_record(
            name,
            Invocation::Update { seen: seen.write_id, new },
            Method::POST,
            path,
            Some(&seen.spec),
        )
        .await;
    }

    async fn remove(&self, name: &str) {
        self.request_and_record(name, Invocation::Remove, Method::DELETE, format!("/v1.44/services/{name}"), None)
            .await;
    }

    async fn inspect(&self, name: &str) -> ApiResponse {
        self.request_and_record(name, Invocation::Read, Method::GET, format!("/v1.44/services/{name}"), None).await
    }

    async fn read(&self, name: &str) -> Option<ServiceSnapshot> {
        match self.inspect(name).await {
            ApiResponse::Received(StatusCode::OK, body) => Some(ServiceSnapshot {
                write_id: write_id_of(&body)?,
                version: body["Version"]["Index"].as_u64()?,
                spec: body["Spec"].clone(),
            }),
            _ => None,
        }
    }

    /// Sends a request and records its outcome in the history.
    async fn request_and_record(
        &self,
        name: &str,
        invocation: Invocation,
        method: Method,
        path: String,
        body: Option<&Value>,
    ) -> ApiResponse {
        let (to, called) = (self.random_manager(), trace::now());
        let response = send_request(to, method, &path, body).await;
        let outcome = classify(invocation, &response);
        let status = if let ApiResponse::Received(status, _) = &response { status.as_u16() } else { 0 };
        event!(self.name, "{name} at {to}: {invocation:?} -> {} ({status} {})", describe(outcome), response.message());
        if let Some(outcome) = outcome {
            let operation =
                Operation { client: self.name.clone(), invocation, outcome, called, returned: trace::now() };
            if name != ROLLED_BACK {
                self.run_state.lock().history.add(name, operation);
            }
        }
        response
    }
}

fn describe(outcome: Option<Outcome>) -> String {
    outcome.map_or("not done".into(), |t| format!("{t:?}"))
}

fn write_id_of(service: &Value) -> Option<WriteId> {
    service["Spec"]["Labels"]["mark"].as_str()?.parse().ok()
}

/// Converts a response to an outcome. Returns `None` if the response says that the request had no effect. Such a
/// request is omitted from the history. If the response was wrong and the request did take effect, a later read returns
/// an unknown write ID, which fails the linearizability check.
fn classify(invocation: Invocation, response: &ApiResponse) -> Option<Outcome> {
    let (status, body) = match response {
        ApiResponse::Received(status, body) => (*status, body),
        ApiResponse::NotSent => return None,
        ApiResponse::Lost => return Some(Outcome::Unknown),
    };
    let message = response.message();
    match status {
        s if s.is_success() && invocation == Invocation::Read => {
            Some(write_id_of(body).map_or(Outcome::Unknown, Outcome::Saw))
        }
        s if s.is_success() => Some(Outcome::Done),
        // A referenced secret or network was removed concurrently.
        s if s.is_client_error() && (message.contains("secret") || message.contains("network")) => None,
        StatusCode::CONFLICT => Some(Outcome::Refused),
        StatusCode::NOT_FOUND => Some(Outcome::Absent),
        _ if message.contains("out of sequence") => Some(Outcome::Refused),
        _ if message.contains("name conflicts with an existing object") => Some(Outcome::Refused),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_REQUEST => None,
        _ if message.contains("does not have a leader") => None,
        _ => Some(Outcome::Unknown),
    }
}

// --- bootstrap ---

/// Initializes a swarm on `first`, joins the other nodes, and waits until all are ready.
///
/// # Errors
/// Fails if a request is rejected or times out.
pub(super) async fn bootstrap(first: IpAddr, managers: &[IpAddr], workers: &[IpAddr]) -> Result<(), String> {
    bootstrap_with_spec(None, first, managers, workers).await
}

/// Like [`bootstrap`], but with a cluster spec.
///
/// # Errors
/// See [`bootstrap`].
pub(super) async fn bootstrap_with_spec(
    spec: Option<Value>,
    first: IpAddr,
    managers: &[IpAddr],
    workers: &[IpAddr],
) -> Result<(), String> {
    let addr = |ip: IpAddr| format!("{ip}:2377");
    let mut init = json!({ "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": addr(first) });
    if let Some(spec) = spec {
        init["Spec"] = spec;
    }
    request_with_retry(first, Method::POST, "/v1.44/swarm/init", Some(&init)).await?;
    let swarm = request_with_retry(first, Method::GET, "/v1.44/swarm", None).await?;
    for (ip, token) in managers.iter().map(|ip| (ip, "Manager")).chain(workers.iter().map(|ip| (ip, "Worker"))) {
        let join = json!({
            "ListenAddr": "0.0.0.0:2377",
            "AdvertiseAddr": addr(*ip),
            "RemoteAddrs": [addr(first)],
            "JoinToken": swarm["JoinTokens"][token],
        });
        request_with_retry(*ip, Method::POST, "/v1.44/swarm/join", Some(&join)).await?;
        event!("setup", "{ip} joined as {token}");
    }
    for _ in 0..600 {
        let nodes = send_request(first, Method::GET, "/v1.44/nodes", None).await;
        if let ApiResponse::Received(StatusCode::OK, Value::Array(nodes)) = nodes
            && nodes.len() == 1 + managers.len() + workers.len()
            && nodes.iter().all(|n| n["Status"]["State"] == "ready")
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err("the nodes were not ready within a minute".into())
}

/// Retries a request until the node responds. Fails if the response is an error.
pub(super) async fn request_with_retry(
    to: IpAddr,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, String> {
    for _ in 0..300 {
        match send_request(to, method.clone(), path, body).await {
            ApiResponse::Received(status, body) if status.is_success() => return Ok(body),
            ApiResponse::Received(status, body) => {
                return Err(format!("{method} {path} at {to}: {status} {}", body["message"]));
            }
            ApiResponse::NotSent | ApiResponse::Lost => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    Err(format!("{method} {path} at {to}: no response within 30 s"))
}
