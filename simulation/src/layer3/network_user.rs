//! A simulated user that creates networks, and tries to remove them while services use them.

use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState};
use crate::event;
use crate::rng::SeededRand;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;

/// The networks and their subnets. The first subnet is small, so that its addresses are reused soon. It still has
/// enough addresses for all tasks that can exist at one time.
const NETWORKS: [(&str, Option<&str>); 3] =
    [("the-front", Some("10.99.0.0/27")), ("the-back", None), ("the-side", None)];
/// The attachable network. Every node joins such a network, even if it runs no task on it.
const ATTACHABLE: &str = "the-side";

pub(super) struct NetworkUser {
    pub rand: SeededRand,
    pub managers: Vec<IpAddr>,
    pub run_state: Arc<Mutex<RunState>>,
}

// === impl NetworkUser ===

impl NetworkUser {
    /// Creates and removes networks until the fault phase ends.
    pub(super) async fn run(self) -> turmoil::Result {
        while self.run_state.lock().phase == Phase::Bootstrap {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        while self.run_state.lock().phase == Phase::Faults {
            let (name, subnet) = *self.rand.pick(&NETWORKS).expect("the list is not empty");
            if self.run_state.lock().networks.contains(&name) {
                if self.rand.chance(300) {
                    self.remove(name).await;
                }
            } else {
                self.create(name, subnet).await;
            }
            tokio::time::sleep(self.rand.millis(300, 3000)).await;
        }
        Ok(())
    }

    async fn create(&self, name: &'static str, subnet: Option<&str>) {
        let ipam = subnet.map(|subnet| json!({ "Config": [{ "Subnet": subnet }] }));
        let spec = json!({ "Name": name, "Driver": "overlay", "Attachable": name == ATTACHABLE, "IPAM": ipam });
        let response = self.request(Method::POST, "/v1.44/networks/create", Some(&spec)).await;
        event!("fitter", "makes {name}: {}", response.summary());
        // The response may have been lost, so check whether the network exists.
        if let ApiResponse::Received(StatusCode::OK, _) = self.request(Method::GET, &path(name), None).await {
            self.run_state.lock().networks.push(name);
        }
    }

    async fn remove(&self, name: &'static str) {
        let response = self.request(Method::DELETE, &path(name), None).await;
        event!("fitter", "removes {name}: {}", response.summary());
        if let ApiResponse::Received(status, _) = response
            && (status.is_success() || status == StatusCode::NOT_FOUND)
        {
            self.run_state.lock().networks.retain(|n| *n != name);
        }
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
        let to = *self.rand.pick(&self.managers).expect("a cluster has a manager");
        send_request(to, method, path, body).await
    }
}

fn path(network: &str) -> String {
    format!("/v1.44/networks/{network}?scope=swarm")
}
