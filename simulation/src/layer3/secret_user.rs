//! A simulated user that creates secrets, changes their data while services use them, and tries to remove them.

use super::http::{ApiResponse, send_request};
use super::user::{KnownSecret, Phase, RunState};
use crate::event;
use crate::rng::SeededRand;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use seams::RandExt as _;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;

const SECRET_NAMES: [&str; 3] = ["key", "cert", "token"];
/// The label that controls how new secret data affects the services that use it.
const UPDATE_LABEL: &str = "swarmlite.update";
const UPDATE_POLICIES: [&str; 3] = ["roll", "signal", "keep"];

pub(super) struct SecretUser {
    pub rand: SeededRand,
    pub managers: Vec<IpAddr>,
    pub run_state: Arc<Mutex<RunState>>,
}

// === impl SecretUser ===

impl SecretUser {
    /// Creates, updates and removes secrets until the fault phase ends.
    pub(super) async fn run(self) -> turmoil::Result {
        while self.run_state.lock().phase == Phase::Bootstrap {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        let mut count = 0;
        while self.run_state.lock().phase == Phase::Faults {
            let name = *self.rand.pick(&SECRET_NAMES).expect("the list is not empty");
            count += 1;
            let known = self.run_state.lock().secrets.iter().find(|s| s.name == name).cloned();
            match (known, self.rand.below(10)) {
                (None, _) => self.create(name, count).await,
                (Some(secret), 0..=1) => self.remove(&secret).await,
                (Some(secret), _) => self.update(&secret, count).await,
            }
            tokio::time::sleep(self.rand.millis(300, 2500)).await;
        }
        Ok(())
    }

    async fn create(&self, name: &'static str, count: u64) {
        let policy = *self.rand.pick(&UPDATE_POLICIES).expect("the list is not empty");
        let spec = json!({ "Name": name, "Labels": { UPDATE_LABEL: policy }, "Data": self.data(name, count) });
        let response = self.request(Method::POST, "/v1.44/secrets/create", Some(&spec)).await;
        event!("keeper", "makes {name} ({policy}): {}", response.summary());
        // The response may have been lost, so check whether the secret exists.
        if let ApiResponse::Received(StatusCode::OK, found) = self.request(Method::GET, &path(name), None).await
            && let Some(id) = found["ID"].as_str()
        {
            self.run_state.lock().secrets.push(KnownSecret { name, id: id.to_owned() });
        }
    }

    async fn update(&self, secret: &KnownSecret, count: u64) {
        let ApiResponse::Received(StatusCode::OK, found) = self.request(Method::GET, &path(&secret.id), None).await
        else {
            return;
        };
        let mut spec = found["Spec"].clone();
        spec["Data"] = json!(self.data(secret.name, count));
        let path = format!("{}/update?version={}", path(&secret.id), found["Version"]["Index"]);
        let response = self.request(Method::POST, &path, Some(&spec)).await;
        event!("keeper", "gives {} new data: {}", secret.name, response.summary());
    }

    async fn remove(&self, secret: &KnownSecret) {
        let response = self.request(Method::DELETE, &path(&secret.id), None).await;
        event!("keeper", "removes {}: {}", secret.name, response.summary());
        if let ApiResponse::Received(status, _) = response
            && (status.is_success() || status == StatusCode::NOT_FOUND)
        {
            self.run_state.lock().secrets.retain(|s| s.id != secret.id);
        }
    }

    /// Returns unique data, so that the checker can identify any file on a node by its content. Some values are large.
    fn data(&self, name: &str, count: u64) -> String {
        let padding = if self.rand.chance(150) { self.rand.between(50_000, 400_000) as usize } else { 0 };
        STANDARD.encode(format!("what nobody may know of {name}, {count}{}", " ".repeat(padding)))
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> ApiResponse {
        let to = *self.rand.pick(&self.managers).expect("a cluster has a manager");
        send_request(to, method, path, body).await
    }
}

fn path(secret: &str) -> String {
    format!("/v1.44/secrets/{secret}")
}
