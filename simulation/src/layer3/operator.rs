//! A simulated operator that changes node roles and cluster keys while faults are injected. It demotes a manager,
//! removes a worker that is still running, and rotates the root CA and the gossip key.

use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState};
use crate::event;
use crate::rng::SeededRand;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The actions that the operator performs in this run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct OperatorPlan {
    /// The host whose node is removed.
    pub removed: Option<usize>,
    /// The host whose node is demoted.
    pub demoted: Option<usize>,
    /// Whether the root CA is rotated.
    pub rotates_root: bool,
    /// Whether the gossip key is rotated.
    pub rotates_gossip: bool,
}

pub(super) struct Operator {
    pub rand: SeededRand,
    pub plan: OperatorPlan,
    pub hosts: Vec<Arc<SimHost>>,
    pub managers: Vec<IpAddr>,
    pub run_state: Arc<Mutex<RunState>>,
}

// === impl Operator ===

impl Operator {
    /// Performs the planned actions in order. Each action except the gossip key rotation is retried until it succeeds.
    pub(super) async fn run(self) -> turmoil::Result {
        while self.run_state.lock().phase == Phase::Bootstrap {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        tokio::time::sleep(self.rand.millis(2000, 9000)).await;
        if self.plan.rotates_gossip {
            // No retry: if the response was lost, a second request would rotate the key twice.
            let response = self.request(Method::POST, "/swarmlite/gossip/rotate", None).await;
            event!("operator", "replaces the gossip key: {}", response.message());
        }
        if self.plan.rotates_root {
            self.rotate_root().await;
        }
        if let Some(i) = self.plan.demoted {
            self.demote(&self.hosts[i].name).await;
        }
        if let Some(i) = self.plan.removed {
            self.remove(&self.hosts[i].name).await;
            self.run_state.lock().removed.insert(i);
        }
        self.run_state.lock().operator_is_done = true;
        Ok(())
    }

    async fn rotate_root(&self) {
        let mut before = None;
        loop {
            if let ApiResponse::Received(StatusCode::OK, swarm) = self.request(Method::GET, "/v1.44/swarm", None).await
            {
                let count = swarm["Spec"]["CAConfig"]["ForceRotate"].as_u64().unwrap_or_default();
                // A higher counter shows that an earlier update succeeded, even if its response was lost.
                if count > *before.get_or_insert(count) {
                    event!("operator", "the root CA rotation has started");
                    return;
                }
                let mut spec = swarm["Spec"].clone();
                spec["CAConfig"]["ForceRotate"] = json!(count + 1);
                let path = format!("/v1.44/swarm/update?version={}", swarm["Version"]["Index"]);
                let response = self.request(Method::POST, &path, Some(&spec)).await;
                event!("operator", "rotates the root CA: {}", response.message());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn demote(&self, name: &str) {
        loop {
            if let Some(node) = self.inspect_node(name).await {
                if node["Spec"]["Role"] == "worker" {
                    event!("operator", "{name} is a worker");
                    return;
                }
                let mut spec = node["Spec"].clone();
                spec["Role"] = json!("worker");
                let version = &node["Version"]["Index"];
                let path = format!("/v1.44/nodes/{}/update?version={version}", id(&node));
                let response = self.request(Method::POST, &path, Some(&spec)).await;
                event!("operator", "demotes {name}: {}", response.message());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn remove(&self, name: &str) {
        // Resolve the ID first, because the name cannot be looked up once the node is removed.
        let id = loop {
            if let Some(node) = self.inspect_node(name).await {
                break id(&node).to_owned();
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        loop {
            let response = self.request(Method::DELETE, &format!("/v1.44/nodes/{id}?force=true"), None).await;
            event!("operator", "removes {name}: {}", response.message());
            if matches!(&response, ApiResponse::Received(status, _) if status.is_success() || *status == StatusCode::NOT_FOUND)
            {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns a host's node object, as reported by a random manager.
    async fn inspect_node(&self, name: &str) -> Option<Value> {
        match self.request(Method::GET, "/v1.44/nodes", None).await {
            ApiResponse::Received(StatusCode::OK, Value::Array(nodes)) => {
                nodes.into_iter().find(|n| n["Description"]["Hostname"] == name)
            }
            _ => None,
        }
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
        let to = *self.rand.pick(&self.managers).expect("a cluster has a manager");
        send_request(to, method, path, body).await
    }
}

fn id(node: &Value) -> &str {
    node["ID"].as_str().unwrap_or_default()
}
