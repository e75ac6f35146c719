//! A simulated user that pushes and removes tiny images while faults are injected. It also checks invariant S44 of
//! `docs/internals/specification.md`: a push is acknowledged only after a majority of the managers has stored the
//! image's chunks, and managers keep those chunks while the image exists.

use super::host::{DATA_DIR, SimHost};
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState};
use crate::event;
use crate::rng::SeededRand;
use http::{Method, StatusCode};
use images::digest_of;
use invariants::Violation;
use model::{Digest, Role};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::time::sleep;

pub(super) struct ImageUser {
    pub rand: SeededRand,
    /// The hosts that start as managers.
    pub managers: Vec<Arc<SimHost>>,
    pub run_state: Arc<Mutex<RunState>>,
    pub pushes: Mutex<Vec<Push>>,
}

/// A push whose chunks have been uploaded.
pub(super) struct Push {
    name: String,
    id: Digest,
    chunks: [Digest; 3],
    stage: Stage,
    /// Every set of Raft voters that a manager reported while the push's final request was in flight. In at least one
    /// of these sets, a majority must have stored the image.
    memberships: BTreeSet<Vec<IpAddr>>,
    /// The chunks that each host has stored at any time. A demoted manager deletes its chunks, but its earlier copy
    /// still counts toward the majority.
    stored: BTreeSet<(IpAddr, Digest)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Committing,
    Acknowledged,
    Checked,
    /// The request failed or its response was lost. The image may still have been recorded.
    Unacknowledged,
    /// The user has asked to remove the image, so its chunks may be deleted.
    Removed,
}

// === impl ImageUser ===

impl ImageUser {
    /// Pushes a new image to a random manager every few seconds until the faults end. Some pushes coincide with a
    /// removal, which starts a garbage collection.
    pub(super) async fn run(self: Arc<Self>) -> turmoil::Result {
        while self.run_state.lock().phase == Phase::Bootstrap {
            sleep(Duration::from_millis(100)).await;
        }
        let mut version = 0;
        while self.run_state.lock().phase == Phase::Faults {
            version += 1;
            let name = format!("pushed:{version}");
            let host = self.rand.pick(&self.managers).expect("a cluster has a manager");
            let (response, ()) = futures::future::join(self.push(host.ip, &name), self.sometimes_remove()).await;
            event!("pusher", "pushes {name} to {}: {}", host.name, response.summary());
            sleep(self.rand.millis(1000, 6000)).await;
        }
        Ok(())
    }

    async fn sometimes_remove(&self) {
        let name = {
            let mut pushes = self.pushes.lock();
            let last = pushes.last_mut().filter(|push| push.stage == Stage::Checked && self.rand.chance(400));
            let Some(push) = last else { return };
            push.stage = Stage::Removed;
            push.name.clone()
        };
        let host = self.rand.pick(&self.managers).expect("a cluster has a manager");
        sleep(self.rand.millis(0, 100)).await;
        let response = send_request(host.ip, Method::DELETE, &format!("/swarmlite/images/{name}"), None).await;
        event!("pusher", "removes {name} on {}: {}", host.name, response.summary());
    }

    async fn push(&self, to: IpAddr, name: &str) -> ApiResponse {
        let is_ok = |response: &ApiResponse| matches!(response, ApiResponse::Received(StatusCode::OK, _));
        let digest = |chunk: &Value| digest_of(chunk.to_string().as_bytes());
        // Managers never unpack a layer, so it can be JSON like the other chunks.
        let layer = json!(name);
        let config = json!({ "os": "linux", "architecture": "amd64", "rootfs": { "diff_ids": [digest(&layer)] } });
        let blob = json!({ "Digest": digest(&layer), "Size": layer.to_string().len(), "Chunks": [digest(&layer)] });
        let layers = json!([{ "DiffID": digest(&layer), "Compression": "gzip", "Blob": blob }]);
        let manifest = json!({ "Config": digest(&config), "Layers": layers });
        let chunks = [&layer, &config, &manifest];
        for chunk in chunks {
            let path = format!("/swarmlite/images/chunks/{}", digest(chunk));
            let response = send_request(to, Method::PUT, &path, Some(chunk)).await;
            if !is_ok(&response) {
                return response;
            }
        }
        self.pushes.lock().push(Push {
            name: name.to_owned(),
            id: digest(&config),
            chunks: chunks.map(digest),
            stage: Stage::Committing,
            memberships: BTreeSet::new(),
            stored: BTreeSet::new(),
        });
        let body = json!({ "Name": name, "Manifest": digest(&manifest) });
        let response = send_request(to, Method::POST, "/swarmlite/images", Some(&body)).await;
        let stage = if is_ok(&response) { Stage::Acknowledged } else { Stage::Unacknowledged };
        self.pushes.lock().last_mut().expect("the push was added above").stage = stage;
        response
    }

    /// Checks the push in progress. If `is_full` is set, also checks all earlier pushes. Call this after every
    /// simulation step.
    // Promise: S44
    pub(super) fn check(&self, state: &Snapshot, is_full: bool) -> Vec<Violation> {
        let mut found = Vec::new();
        for push in self.pushes.lock().iter_mut() {
            if matches!(push.stage, Stage::Committing | Stage::Acknowledged) {
                push.memberships.extend(self.managers.iter().filter_map(|host| voters(host)));
            } else if !is_full || push.stage == Stage::Removed {
                continue;
            }
            for host in &self.managers {
                push.check_disk(host, state, &mut found);
            }
            if push.stage == Stage::Acknowledged {
                push.stage = Stage::Checked;
                found.extend(push.check_majority());
            }
        }
        found
    }

    /// Returns the number of acknowledged pushes that have been checked for a copy on a majority of the managers.
    pub(super) fn checked_pushes(&self) -> usize {
        self.pushes.lock().iter().filter(|push| matches!(push.stage, Stage::Checked | Stage::Removed)).count()
    }
}

// === impl Push ===

impl Push {
    fn check_disk(&mut self, host: &SimHost, state: &Snapshot, found: &mut Vec<Violation>) {
        for chunk in &self.chunks {
            let key = (host.ip, chunk.clone());
            if host.disk.find_file(Path::new(DATA_DIR), chunk.hex()).is_some_and(|data| digest_of(&data) == *chunk) {
                self.stored.insert(key);
            } else if self.stored.contains(&key) && state.image(&self.id).is_some() && is_manager(host, state) {
                let message = format!("{} deleted or changed chunk {chunk} of image {}", host.name, self.id);
                found.push(Violation::new("S44", message));
            }
        }
    }

    fn check_majority(&self) -> Option<Violation> {
        let Push { id, chunks, memberships, stored, .. } = self;
        let has_copy = |ip: IpAddr| chunks.iter().all(|chunk| stored.contains(&(ip, chunk.clone())));
        if memberships.iter().any(|voters| 2 * voters.iter().filter(|ip| has_copy(**ip)).count() > voters.len()) {
            return None;
        }
        let message = format!("image {id} was acknowledged, but no majority of {memberships:?} has it: {stored:?}");
        Some(Violation::new("S44", message))
    }
}

/// Returns the addresses of the voters as a host sees them, or `None` if it is not a running manager.
fn voters(host: &SimHost) -> Option<Vec<IpAddr>> {
    let watch = host.node()?.watch_manager()?;
    let view = watch.raft.borrow();
    view.voters.iter().map(|id| Some(view.nodes.get(id)?.addr.parse::<SocketAddr>().ok()?.ip())).collect()
}

fn is_manager(host: &SimHost, state: &Snapshot) -> bool {
    let managers = state.nodes().filter(|node| node.spec.role == Role::Manager);
    managers.filter_map(|node| node.description.as_ref()).any(|description| description.hostname == host.name)
}
