//! A simulated user that runs two autoscaled services and generates their traffic. The user also updates one of the
//! services with canary deployments.

use super::host::{DaemonSignal, SimHost};
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState, request_with_retry};
use crate::event;
use crate::rng::SeededRand;
use http::{Method, StatusCode};
use model::{RequestCounts, Service, ServiceTraffic, TaskState, TrafficSample};
use parking_lot::Mutex;
use serde_json::json;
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
const MICROS_PER_SECOND: u64 = 1_000_000;

pub(super) struct ReleaseUser {
    pub rand: SeededRand,
    /// The hosts that start as managers. They also serve the services' HTTP routes.
    pub managers: Vec<Arc<SimHost>>,
    pub run_state: Arc<Mutex<RunState>>,
}

// === impl ReleaseUser ===

impl ReleaseUser {
    /// Enables routes and creates the services.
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
                    "swarmlite.update.canary-auto-promote": "after=5s,requests=20,timeout=10s,on-timeout=promote",
                },
                "TaskTemplate": {
                    "ContainerSpec": { "Image": "web:1" },
                    "RestartPolicy": { "Condition": "any", "Delay": 500_000_000_u64 },
                },
                "UpdateConfig": { "Parallelism": 1, "Monitor": 500_000_000_u64, "FailureAction": "rollback" },
                "RollbackConfig": { "Parallelism": 1, "Monitor": 500_000_000_u64, "FailureAction": "continue" },
            });
            request_with_retry(to, Method::POST, "/v1.44/services/create", Some(&spec)).await?;
        }
        Ok(())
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
        let (mut has_slept, mut in_flight) = (false, 1);
        while self.is_active() {
            if self.rand.chance(200) {
                in_flight = self.rand.between(1, 10);
            }
            // To test scaling up from zero, send no traffic to `WIKI` until it has scaled to zero. Earlier traffic
            // would keep it running. A fixed wait would not work, because faults can delay the scale-down.
            has_slept = has_slept || self.is_wiki_asleep();
            self.report(in_flight, if has_slept { &[SHOP, WIKI] } else { &[SHOP] });
            sleep(Duration::from_secs(1)).await;
        }
        self.report(0, &[SHOP, WIKI]);
    }

    fn is_wiki_asleep(&self) -> bool {
        let mut states = self.managers.iter().filter_map(|host| Some(host.node()?.watch_manager()?.store.local()));
        states.any(|state| state.services().any(|s| s.spec.name.as_str() == WIKI && s.spec.replicas() == Some(0)))
    }

    /// Reports one second of traffic for the named services, through the first running manager.
    fn report(&self, in_flight: u64, names: &[&str]) {
        let running = self.managers.iter().find_map(|host| Some((host, host.node()?.watch_manager()?.store.local())));
        let Some((host, state)) = running else { return };
        let services = state.services().filter(|service| names.contains(&service.spec.name.as_str()));
        let services = services.map(|service| (service.id.clone(), traffic(&state, service, in_flight))).collect();
        host.send_signal(DaemonSignal::Traffic(TrafficSample { interval_micros: MICROS_PER_SECOND, services }));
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
