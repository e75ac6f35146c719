//! A simulated user that runs two autoscaled services and generates their traffic. The user also updates one of the
//! services with canary deployments.

use super::host::{DaemonSignal, SimHost};
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState, request_with_retry};
use crate::event;
use crate::rng::SeededRand;
use http::{Method, StatusCode};
use model::{CanaryPhase, RequestCounts, Service, ServiceTraffic, TaskState, TrafficSample, UpdateState};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::time::sleep;

/// The service that is released with canaries.
const SHOP: &str = "the-shop";
/// The service that scales to zero when it is idle.
const WIKI: &str = "the-wiki";
/// The services, each with its lowest replica count.
pub(super) const SERVICES: [(&str, u64); 2] = [(SHOP, 1), (WIKI, 0)];
/// The environment variable that marks a faulty release. Its tasks run, but requests to them fail.
const FAULTY: &str = "FAULTY=1";
const AUTO_PROMOTE: &str = "after=5s,requests=20,timeout=10s,on-timeout=promote";
const MICROS_PER_SECOND: u64 = 1_000_000;

pub(super) struct ReleaseUser {
    pub rand: SeededRand,
    /// The hosts that start as managers. They also serve the services' HTTP routes.
    pub managers: Vec<Arc<SimHost>>,
    pub run_state: Arc<Mutex<RunState>>,
}

// === impl ReleaseUser ===

impl ReleaseUser {
    /// Enables routes and creates the services. When the faults begin, `WIKI` is asleep, and a faulty release of `SHOP`
    /// is being analyzed. The first traffic therefore causes a wake-up and a rollback.
    pub(super) async fn set_up(&self) -> Result<(), String> {
        let to = self.managers[0].ip;
        let mut swarm = request_with_retry(to, Method::GET, "/v1.44/swarm", None).await?;
        swarm["Spec"]["Labels"]["swarmlite.route.nodes"] = json!("managers");
        let path = format!("/v1.44/swarm/update?version={}", swarm["Version"]["Index"]);
        request_with_retry(to, Method::POST, &path, Some(&swarm["Spec"])).await?;
        for (name, min) in SERVICES {
            let idle = if min == 0 { ",idle=10s" } else { "" };
            let spec = json!({
                "Name": name,
                "Labels": {
                    "swarmlite.route": format!("{name}.example.org"),
                    "swarmlite.autoscale": format!("min={min},max=3,requests=2,down-after=10s{idle}"),
                    "swarmlite.update.canary": "1",
                },
                "TaskTemplate": {
                    "ContainerSpec": { "Image": "web:1" },
                    "RestartPolicy": { "Condition": "any", "Delay": 500_000_000_u64 },
                },
                "UpdateConfig": { "Parallelism": 1, "Monitor": 500_000_000_u64, "FailureAction": "pause" },
                "RollbackConfig": { "Parallelism": 1, "Monitor": 500_000_000_u64, "FailureAction": "continue" },
            });
            request_with_retry(to, Method::POST, "/v1.44/services/create", Some(&spec)).await?;
        }
        self.update(WIKI, |spec| spec["Mode"] = json!({ "Replicated": { "Replicas": 0 } })).await?;
        self.make_first_releases().await
    }

    /// Takes `SHOP` through each phase of a canary deployment, and then starts a faulty release.
    async fn make_first_releases(&self) -> Result<(), String> {
        self.wait_for("a running task", |state, shop| {
            state.tasks_of_service(&shop.id).any(|task| task.status.state == TaskState::Running)
        })
        .await?;
        for (image, phase) in [("fail:create", CanaryPhase::Paused), ("web:2", CanaryPhase::Waiting)] {
            self.update(SHOP, |spec| spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image)).await?;
            self.wait_for_phase(phase).await?;
        }
        // Later deployments must end without a user, so enable automatic decisions before this spec becomes stable.
        self.update(SHOP, |spec| {
            spec["Labels"]["swarmlite.update.canary-auto-promote"] = json!(AUTO_PROMOTE);
            spec["UpdateConfig"]["FailureAction"] = json!("rollback");
        })
        .await?;
        let promote = format!("/swarmlite/services/{SHOP}/promote");
        request_with_retry(self.managers[0].ip, Method::POST, &promote, None).await?;
        self.wait_for("a completed update", |_, shop| {
            shop.current_update().is_some_and(|update| update.state == UpdateState::Completed)
        })
        .await?;
        self.update(SHOP, |spec| spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!([FAULTY])).await?;
        self.wait_for_phase(CanaryPhase::Analyzing).await
    }

    async fn update(&self, name: &str, change: impl FnOnce(&mut Value)) -> Result<(), String> {
        let (to, path) = (self.managers[0].ip, format!("/v1.44/services/{name}"));
        let mut service = request_with_retry(to, Method::GET, &path, None).await?;
        change(&mut service["Spec"]);
        let path = format!("{path}/update?version={}", service["Version"]["Index"]);
        request_with_retry(to, Method::POST, &path, Some(&service["Spec"])).await?;
        Ok(())
    }

    async fn wait_for_phase(&self, phase: CanaryPhase) -> Result<(), String> {
        self.wait_for(&format!("{} canaries", phase.as_str()), |_, shop| {
            shop.current_update().is_some_and(|update| update.details.canary_phase == Some(phase))
        })
        .await
    }

    /// Waits until `SHOP` meets the condition that `goal` describes.
    async fn wait_for(&self, goal: &str, is_met: impl Fn(&Snapshot, &Service) -> bool) -> Result<(), String> {
        for _ in 0..1500 {
            if let Some((_, state)) = self.running_manager()
                && state.services().any(|service| service.spec.name.as_str() == SHOP && is_met(&state, service))
            {
                return Ok(());
            }
            sleep(Duration::from_millis(20)).await;
        }
        Err(format!("{SHOP} did not have {goal} within 30 s"))
    }

    /// Sends traffic and makes releases until the faults end.
    pub(super) async fn run(self: Arc<Self>) -> turmoil::Result {
        while self.run_state.lock().phase == Phase::Bootstrap {
            sleep(Duration::from_millis(100)).await;
        }
        tokio::join!(self.send_traffic(), self.release());
        Ok(())
    }

    fn is_active(&self) -> bool {
        self.run_state.lock().phase == Phase::Faults
    }

    async fn release(&self) {
        loop {
            sleep(self.rand.millis(2000, 8000)).await;
            let to = self.rand.pick(&self.managers).expect("a cluster has a manager").ip;
            let read = send_request(to, Method::GET, &format!("/v1.44/services/{SHOP}"), None).await;
            if !self.is_active() {
                return;
            }
            let ApiResponse::Received(StatusCode::OK, service) = read else { continue };
            let (mut spec, version) = (service["Spec"].clone(), &service["Version"]["Index"]);
            let update = format!("/v1.44/services/{SHOP}/update?version={version}");
            // Send a replica count that ignores the autoscaler's current count, as deploying a stack file would.
            spec["Mode"] = json!({ "Replicated": { "Replicas": self.rand.between(0, 5) } });
            let path = match (service["UpdateStatus"]["State"] == "updating", self.rand.between(0, 3)) {
                (true, 0) => format!("/swarmlite/services/{SHOP}/promote"),
                (true, 1) => format!("{update}&rollback=previous"),
                (true, 2) => update,
                _ => {
                    let quality = if self.rand.chance(400) { FAULTY } else { "FAULTY=0" };
                    spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!([format!("RELEASE={version}"), quality]);
                    update
                }
            };
            let response = send_request(to, Method::POST, &path, Some(&spec)).await;
            event!("releaser", "{path} at {to}: {}", response.summary());
        }
    }

    async fn send_traffic(&self) {
        // The first report has enough requests to reject the faulty release, and to need a second replica.
        let mut in_flight = 4;
        while self.is_active() {
            self.report(in_flight);
            sleep(Duration::from_secs(1)).await;
            if self.rand.chance(200) {
                in_flight = self.rand.between(1, 10);
            }
        }
        self.report(0);
    }

    /// Returns the first running manager and its state.
    fn running_manager(&self) -> Option<(&Arc<SimHost>, Snapshot)> {
        self.managers.iter().find_map(|host| Some((host, host.node()?.watch_manager()?.store.local())))
    }

    /// Reports one second of traffic through the first running manager. `WIKI` gets requests only while it is asleep,
    /// so it keeps waking and falling asleep.
    fn report(&self, in_flight: u64) {
        let Some((host, state)) = self.running_manager() else { return };
        let services = state.services().filter_map(|service| {
            let in_flight = match service.spec.name.as_str() {
                WIKI if service.spec.replicas() != Some(0) => 0,
                SHOP | WIKI => in_flight,
                _ => return None,
            };
            Some((service.id.clone(), traffic(&state, service, in_flight)))
        });
        let sample = TrafficSample { interval_micros: MICROS_PER_SECOND, services: services.collect() };
        host.send_signal(DaemonSignal::Traffic(sample));
    }
}

fn traffic(state: &Snapshot, service: &Service, in_flight: u64) -> ServiceTraffic {
    let mut traffic = ServiceTraffic::default();
    let mut total = RequestCounts { in_flight_micros: in_flight * MICROS_PER_SECOND, ..RequestCounts::default() };
    for task in state.tasks_of_service(&service.id).filter(|t| t.should_run() && t.status.state == TaskState::Running) {
        let is_faulty = task.spec.container().is_some_and(|c| c.env.iter().any(|variable| variable == FAULTY));
        let requests = 10 * in_flight;
        let counts = RequestCounts { requests, errors: if is_faulty { requests } else { 0 }, ..Default::default() };
        total.merge(&counts);
        traffic.tasks.insert(task.id.clone(), counts);
    }
    traffic.waiting = if traffic.tasks.is_empty() { in_flight } else { 0 };
    traffic.routes.insert(service.spec.name.to_string(), total);
    traffic
}
