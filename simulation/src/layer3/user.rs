//! What users do: they make the cluster, and then create, change, scale and remove services through the API of any manager,
//! and write down what they were told.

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

/// Users look for the same few names, so that they meet. Each has a sign that no id has: a short name without one is now and then
/// the beginning of another service's id, by which the API finds a service, too, as Docker does.
const SERVICE_NAMES: [&str; 4] = ["the-web", "the-api", "the-db", "the-job"];
/// Images with the embedded engine's manners: some are slow to pull, some do not stop when asked.
const IMAGES: [&str; 5] = ["web:1", "web:2", "web:3", "slow:800", "stubborn"];
/// Its failed updates are rolled back, and with them the mark that the last user left: what users are told of it is not judged.
const ROLLED_BACK: &str = "the-db";
/// Those of jobs: they end well after a while, or fail now and then.
const JOB_IMAGES: [&str; 2] = ["exit:0:700", "exit:0:2500"];
/// The ports that services publish; the swarm chooses one for 0.
const PORTS: [u16; 3] = [0, 8080, 8081];
/// Replicas of a service at most.
const REPLICAS_MAX: u64 = 4;

/// What all users share with the world.
#[derive(Default)]
pub(super) struct RunState {
    /// What was done and told.
    pub history: History,
    /// How far the run is.
    pub phase: Phase,
    /// Users that have nothing under way.
    pub finished_users: usize,
    /// The operator has nothing under way either.
    pub operator_is_done: bool,
    /// Machines whose nodes were removed.
    pub removed: BTreeSet<usize>,
    /// Secrets that there are, as far as their keeper knows.
    pub secrets: Vec<KnownSecret>,
    /// Networks that there are, as far as their fitter knows, by name.
    pub networks: Vec<&'static str>,
    last_write_id: WriteId,
}

/// A secret that users may give to their services.
#[derive(Debug, Clone)]
pub(super) struct KnownSecret {
    /// Its name.
    pub name: &'static str,
    /// Its id.
    pub id: String,
}

/// How far a run is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Phase {
    /// The cluster is being made.
    #[default]
    Bootstrap,
    /// Users work, things break.
    Faults,
    /// Nothing breaks any more; users finish what they do and wait.
    Recovery,
    /// They write and read once more.
    FinalChecks,
    /// All is done.
    Done,
}

/// One user.
pub(super) struct User {
    /// Its name.
    pub name: String,
    /// The addresses of the nodes that were managers when the cluster was made.
    pub managers: Vec<IpAddr>,
    /// Its luck.
    pub rand: SeededRand,
    /// The desk.
    pub run_state: Arc<Mutex<RunState>>,
}

/// What a user saw when it read a service.
struct ServiceSnapshot {
    write_id: WriteId,
    version: u64,
    spec: Value,
}

// === impl User ===

impl User {
    /// Works until the run is over.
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
            // Some manager may be down for good; another one answers.
            while !matches!(self.inspect(name).await, ApiResponse::Received(StatusCode::OK | StatusCode::NOT_FOUND, _))
            {
            }
        }
        Ok(())
    }

    /// Most of the time a short thought; now and then everybody does something in the same moment.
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

    /// A service keeps its mode; each name has its own.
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
        // A job ends, or it is over with the storm.
        let images = if name == "the-job" { &JOB_IMAGES[..] } else { &IMAGES[..] };
        self.rand.pick(images).expect("there are some")
    }

    /// The networks that a service is to be on.
    fn networks(&self) -> Value {
        let known = self.run_state.lock().networks.clone();
        known.into_iter().filter(|_| self.rand.chance(400)).map(|name| json!({ "Target": name })).collect()
    }

    /// The ports that a service is to publish, and how it is reached.
    fn ports(&self) -> Value {
        let published = self.rand.pick(&PORTS).filter(|_| self.rand.chance(400));
        let port =
            |port| json!({ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": port, "PublishMode": "ingress" });
        json!({ "Mode": "vip", "Ports": published.into_iter().map(port).collect::<Vec<_>>() })
    }

    async fn create(&self, name: &str) {
        let write_id = self.next_write_id();
        let image = self.image(name);
        let mode = self.mode(name);
        let mut spec = json!({
            "Name": name,
            "Labels": { "mark": write_id.to_string() },
            "TaskTemplate": {
                "ContainerSpec": { "Image": image, "StopGracePeriod": 2_000_000_000_u64 },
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

    /// Does it, and writes down what came of it.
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

/// What an answer means; `None` when it was certainly not done. That is trusted: should it be done all the same, its mark
/// comes from nowhere, and no order explains it.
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
        // Of a secret or a network that was removed meanwhile.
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

// --- making the cluster ---

/// Makes a cluster: `first` founds it, the others join, and all are ready.
///
/// # Errors
/// What went wrong, when it cannot be made though nothing is broken.
pub(super) async fn bootstrap(first: IpAddr, managers: &[IpAddr], workers: &[IpAddr]) -> Result<(), String> {
    bootstrap_with_spec(None, first, managers, workers).await
}

/// As [`found`], with a spec of the cluster.
///
/// # Errors
/// As [`found`].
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

/// Asks until a node answers; an error when the answer is one.
async fn request_with_retry(to: IpAddr, method: Method, path: &str, body: Option<&Value>) -> Result<Value, String> {
    for _ in 0..300 {
        match send_request(to, method.clone(), path, body).await {
            ApiResponse::Received(status, body) if status.is_success() => return Ok(body),
            ApiResponse::Received(status, body) => {
                return Err(format!("{method} {path} at {to}: {status} {}", body["message"]));
            }
            ApiResponse::NotSent | ApiResponse::Lost => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    Err(format!("{method} {path} at {to}: no answer within 30 s"))
}
