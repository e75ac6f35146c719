//! A simulated user with a database. It moves, backs up and restores the database's volumes, cancels those operations,
//! drains nodes and removes stale copies. It also varies the transfer speed and the free disk space, and injects faults
//! into the backup repository.

use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState, request_with_retry};
use crate::event;
use crate::rng::SeededRand;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::EngineError;
use engine::embedded::{BackupStorage, EngineCall, RepositoryFault};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use seams::RandExt as _;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The names of the database service and of a second service. The second exists only in some runs, and shares the
/// database's first volume.
pub(super) const SERVICES: [&str; 2] = ["the-store", "the-indexer"];
/// The stack of those services.
pub(super) const STACK: &str = "the-shop";
/// The database's volumes. Some runs use only the first.
pub(super) const VOLUMES: [&str; 2] = ["data", "journal"];
/// The location of the backup repository.
pub(super) const REPOSITORY: &str = "/mnt/backups";
/// The API path of the first volume. If the database mounts both volumes, an operation on the first also covers the
/// second.
const VOLUME_PATH: &str = "/swarmlite/volumes/data";
const AMPLE_FREE_BYTES: u64 = 100 << 30;

pub(super) struct VolumeUser {
    pub rand: SeededRand,
    pub hosts: Vec<Arc<SimHost>>,
    pub managers: Vec<IpAddr>,
    pub backups: BackupStorage,
    /// Whether the setup includes a move that has to go back.
    pub forces_return: bool,
    pub run_state: Arc<Mutex<RunState>>,
}

// === impl VolumeUser ===

impl VolumeUser {
    /// Configures backups, starts the database and takes its first backup. Some runs then force a return.
    ///
    /// # Errors
    /// Fails if a request is rejected, or if the backup or the return fails.
    pub(super) async fn set_up(&self) -> Result<(), String> {
        let post = async |path: &str, body: Option<Value>| {
            request_with_retry(self.managers[0], Method::POST, path, body.as_ref()).await
        };
        configure_backups(self.managers[0]).await?;

        let on_node_loss = if self.rand.chance(300) { "restore" } else { "wait" };
        let method = match self.rand.below(1000) {
            0..100 => "live",
            100..300 => "freeze",
            _ => "stop",
        };
        let labels = json!({
            "swarmlite.volume.on-node-loss": on_node_loss,
            "swarmlite.volume.restore-after": "3s",
            "com.docker.stack.namespace": STACK,
            "swarmlite.backup.method": method,
            "swarmlite.backup.keep": "all",
            "swarmlite.backup.verify-command": "true",
            "swarmlite.backup.verify-timeout": "5s",
        });
        let volumes = if self.rand.chance(400) { &VOLUMES[..] } else { &VOLUMES[..1] };
        post("/v1.44/services/create", Some(self.spec(SERVICES[0], volumes, &labels))).await?;
        if self.rand.chance(300) {
            post("/v1.44/services/create", Some(self.spec(SERVICES[1], &VOLUMES[..1], &labels))).await?;
        }
        self.wait_for_tasks().await?;

        let backup = post(&format!("{VOLUME_PATH}/backup"), None).await?;
        let backup = wait_for_operation(self.managers[0], backup).await?;
        if backup["Outcome"] != "succeeded" {
            return Err(format!("the first backup failed: {backup}"));
        }
        if self.forces_return { self.force_return().await } else { Ok(()) }
    }

    /// Moves the volumes to a node that cannot start containers, and waits until the database runs again.
    async fn force_return(&self) -> Result<(), String> {
        // A move goes back only for services that were running on the source.
        self.wait_for_tasks().await?;
        let volume = request_with_retry(self.managers[0], Method::GET, VOLUME_PATH, None).await?;
        let source = text(&volume["Copies"][0]["Node"]["Hostname"]);
        let target = self.hosts.iter().find(|host| host.name != source).expect("a cluster has several hosts");
        target.engine.faults().fail_next(EngineCall::Start, 100, EngineError::Rejected("no such device".into()));
        let (path, body) = (format!("{VOLUME_PATH}/move"), json!({ "Node": target.name }));
        let started = request_with_retry(self.managers[0], Method::POST, &path, Some(&body)).await?;
        let moved = wait_for_operation(self.managers[0], started).await?;
        if !moved["ReturnID"].is_string() {
            return Err(format!("the move to a broken node did not go back: {moved}"));
        }
        let back = wait_for_operation(self.managers[0], json!({ "ID": moved["ReturnID"] })).await?;
        if back["Outcome"] != "succeeded" {
            return Err(format!("the return from a broken node failed: {back}"));
        }
        target.engine.faults().clear();
        self.wait_for_tasks().await
    }

    /// Waits until all tasks run, except those that were shut down.
    async fn wait_for_tasks(&self) -> Result<(), String> {
        let is_settled = |task: &Value| task["Status"]["State"] == "running" || task["DesiredState"] == "shutdown";
        loop {
            let tasks = request_with_retry(self.managers[0], Method::GET, "/v1.44/tasks", None).await?;
            if tasks.as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_settled)) {
                return Ok(());
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    fn spec(&self, name: &str, volumes: &[&str], labels: &Value) -> Value {
        let mount = |name: &&str| json!({ "Type": "volume", "Source": name, "Target": format!("/{name}") });
        json!({
            "Name": name,
            "Labels": labels,
            "TaskTemplate": {
                "ContainerSpec": {
                    // The `stubborn` image ignores the stop signal, so its container keeps writing until its grace
                    // period ends.
                    "Image": if self.rand.chance(400) { "stubborn" } else { "db:1" },
                    "StopGracePeriod": 700_000_000_u64,
                    "Mounts": volumes.iter().map(mount).collect::<Vec<_>>(),
                },
                "RestartPolicy": { "Condition": "any", "Delay": 500_000_000_u64 },
            },
            // A move waits this long for the new task to fail.
            "UpdateConfig": { "Parallelism": 1, "Monitor": 300_000_000_u64 },
            "Mode": { "Replicated": { "Replicas": 1 } },
        })
    }

    /// Performs random operations during the fault phase. Afterward, gets the database running again: reactivates the
    /// nodes, and restores the volumes if their node is lost.
    pub(super) async fn run(self: Arc<Self>) -> turmoil::Result {
        while self.phase() == Phase::Bootstrap {
            sleep(Duration::from_millis(100)).await;
        }
        while self.phase() == Phase::Faults {
            if let Some(volume) = self.get(VOLUME_PATH).await {
                self.vary_environment();
                self.random_operation(&volume).await;
            }
            sleep(self.rand.millis(200, 1500)).await;
        }
        self.backups.set_fault(None);
        for host in &self.hosts {
            host.engine.set_transfer_time(Duration::from_millis(50));
            host.engine.set_free_bytes(AMPLE_FREE_BYTES);
        }
        while self.phase() == Phase::Recovery {
            self.activate_nodes().await;
            // A restore of the stack that has failed halfway leaves it stopped.
            if self.get(&format!("/v1.44/services/{}", SERVICES[0])).await.is_some_and(|own| own["Stopped"] == true) {
                self.restore_stack().await;
            } else if self.get(VOLUME_PATH).await.is_some_and(|volume| is_on_lost_node(&volume)) {
                self.post("restores", &format!("{VOLUME_PATH}/restore"), &json!({})).await;
            }
            sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    }

    async fn restore_stack(&self) {
        self.post("restores the stack", &format!("/swarmlite/stacks/{STACK}/restore"), &json!({})).await;
    }

    fn vary_environment(&self) {
        for host in &self.hosts {
            host.engine.set_transfer_time(self.rand.millis(20, 700));
            host.engine.set_free_bytes(if self.rand.chance(30) { 0 } else { AMPLE_FREE_BYTES });
        }
        let faults = [RepositoryFault::Unreachable, RepositoryFault::Full, RepositoryFault::WrongPassword];
        self.backups.set_fault(self.rand.pick(&faults).copied().filter(|_| self.rand.chance(60)));
    }

    async fn random_operation(&self, volume: &Value) {
        let operation = &volume["Operation"];
        if operation["Outcome"] == "" {
            match self.rand.below(10) {
                0 => {
                    let path = format!("/swarmlite/volume-operations/{}/cancel", text(&operation["ID"]));
                    return self.post("cancels", &path, &json!({})).await;
                }
                // Request a second operation, which the swarm must refuse unless the first has just ended.
                1 => {}
                _ => return,
            }
        }
        let host = self.rand.pick(&self.hosts).filter(|_| self.rand.chance(600));
        let target = host.map_or(json!({}), |host| json!({ "Node": host.name }));
        match if is_on_lost_node(volume) { 0 } else { self.rand.below(14) } {
            0..=1 if host.is_none() => self.restore_stack().await,
            0..=1 => self.post("restores", &format!("{VOLUME_PATH}/restore"), &target).await,
            2 => self.post("backs up", &format!("{VOLUME_PATH}/backup"), &json!({})).await,
            3 => self.post("backs up the stack", &format!("/swarmlite/backup/run?stack={STACK}"), &json!({})).await,
            4..=5 => {
                self.activate_nodes().await;
                let path = format!("/v1.44/nodes/{}", text(&volume["Copies"][0]["Node"]["ID"]));
                if let Some(node) = self.get(&path).await {
                    self.set_availability(&node, "drain").await;
                }
            }
            6 => self.activate_nodes().await,
            7 => {
                let name = self.rand.pick(&VOLUMES).expect("the list is not empty");
                let path = format!("/swarmlite/volumes/{name}?stale=1&force={}", self.rand.below(2));
                let response = self.request(Method::DELETE, &path, None).await;
                event!("dba", "removes the stale copies of {name}: {}", response.summary());
            }
            8 => {
                // The tasks fail twice on the target, so the move has to go back.
                let Some(host) = self.rand.pick(&self.hosts) else { return };
                host.engine.faults().fail_next(EngineCall::Start, 2, EngineError::Rejected("no such device".into()));
                self.post("moves to a broken node", &format!("{VOLUME_PATH}/move"), &json!({ "Node": host.name }))
                    .await;
            }
            _ => self.post("moves", &format!("{VOLUME_PATH}/move"), &target).await,
        }
    }

    async fn activate_nodes(&self) {
        let Some(Value::Array(nodes)) = self.get("/v1.44/nodes").await else { return };
        for node in nodes.iter().filter(|node| node["Spec"]["Availability"] == "drain") {
            self.set_availability(node, "active").await;
        }
    }

    async fn set_availability(&self, node: &Value, availability: &str) {
        let mut spec = node["Spec"].clone();
        spec["Availability"] = json!(availability);
        let path = format!("/v1.44/nodes/{}/update?version={}", text(&node["ID"]), node["Version"]["Index"]);
        self.post(&format!("sets {} to {availability}", text(&node["Description"]["Hostname"])), &path, &spec).await;
    }

    fn phase(&self) -> Phase {
        self.run_state.lock().phase
    }

    async fn get(&self, path: &str) -> Option<Value> {
        match self.request(Method::GET, path, None).await {
            ApiResponse::Received(StatusCode::OK, body) => Some(body),
            _ => None,
        }
    }

    async fn post(&self, action: &str, path: &str, body: &Value) {
        let response = self.request(Method::POST, path, Some(body)).await;
        event!("dba", "{action}: {}", response.summary());
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
        let to = *self.rand.pick(&self.managers).expect("a cluster has a manager");
        send_request(to, method, path, body).await
    }
}

/// Gives the swarm a backup repository.
pub(super) async fn configure_backups(manager: IpAddr) -> Result<(), String> {
    let secret = json!({ "Name": "backups", "Data": STANDARD.encode("RESTIC_PASSWORD=simulated\n") });
    request_with_retry(manager, Method::POST, "/v1.44/secrets/create", Some(&secret)).await?;
    let mut swarm = request_with_retry(manager, Method::GET, "/v1.44/swarm", None).await?;
    swarm["Spec"]["Labels"]["swarmlite.policy.backup-repository"] = json!(REPOSITORY);
    swarm["Spec"]["Labels"]["swarmlite.policy.backup-secret"] = json!("backups");
    let path = format!("/v1.44/swarm/update?version={}", swarm["Version"]["Index"]);
    request_with_retry(manager, Method::POST, &path, Some(&swarm["Spec"])).await.map(drop)
}

/// Waits until an operation has finished, and returns its final state.
pub(super) async fn wait_for_operation(manager: IpAddr, mut operation: Value) -> Result<Value, String> {
    let path = format!("/swarmlite/volume-operations/{}", text(&operation["ID"]));
    while operation["Phase"] != "finished" {
        sleep(Duration::from_millis(100)).await;
        operation = request_with_retry(manager, Method::GET, &path, None).await?;
    }
    Ok(operation)
}

fn is_on_lost_node(volume: &Value) -> bool {
    matches!(text(&volume["Copies"][0]["Node"]["State"]), "down" | "removed")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
