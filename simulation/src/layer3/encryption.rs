//! A simulated user that turns the policy `encryption=all` on and off, and the checks of that switch.

use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState};
use crate::event;
use crate::rng::SeededRand;
use control::encryption::{self, Progress};
use http::{Method, StatusCode};
use invariants::Violation;
use model::{EncryptionStage, NodeState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::time::sleep;

/// One of every `ENCRYPTION_SEEDS` runs changes the policy.
pub(super) const ENCRYPTION_SEEDS: u64 = 5;
const LABEL: &str = "swarmlite.policy.encryption";

#[derive(Default)]
pub(super) struct EncryptionChecker {
    /// The stage of each live host: one that has caught up with the swarm, and has neither stopped nor been down since.
    live: BTreeMap<String, EncryptionStage>,
}

/// Reverses the policy until the fault phase ends, often before a switch is complete.
pub(super) async fn toggle(
    rand: SeededRand,
    managers: Vec<IpAddr>,
    run_state: Arc<Mutex<RunState>>,
) -> turmoil::Result {
    while run_state.lock().phase == Phase::Bootstrap {
        sleep(Duration::from_millis(100)).await;
    }
    while run_state.lock().phase == Phase::Faults {
        let to = *rand.pick(&managers).expect("a cluster has a manager");
        if let ApiResponse::Received(StatusCode::OK, swarm) = send_request(to, Method::GET, "/v1.44/swarm", None).await
        {
            let mut spec = swarm["Spec"].clone();
            let value = if spec["Labels"][LABEL] == "all" { "per-network" } else { "all" };
            spec["Labels"][LABEL] = value.into();
            let path = format!("/v1.44/swarm/update?version={}", swarm["Version"]["Index"]);
            let response = send_request(to, Method::POST, &path, Some(&spec)).await;
            event!("encrypter", "sets encryption={value}: {}", response.summary());
        }
        sleep(if rand.chance(400) { rand.millis(200, 800) } else { rand.millis(2000, 6000) }).await;
    }
    Ok(())
}

/// Returns a problem if the switch is not complete.
pub(super) fn unmet_condition(state: &Snapshot) -> Option<String> {
    let (progress, stage) = (encryption::progress(state), encryption::stage(state));
    matches!(progress, Progress::TurningOn | Progress::Unconfirmed | Progress::TurningOff)
        .then(|| format!("encryption-stages: the policy is {progress:?} at the stage {stage:?}"))
}

// === impl EncryptionChecker ===

impl EncryptionChecker {
    /// Checks that every pair of live nodes can exchange traffic.
    // Promise: encryption-stages
    pub(super) fn step(&mut self, state: &Snapshot, hosts: &[Arc<SimHost>]) -> Option<Violation> {
        let (current, was_live) = (encryption::stage(state), std::mem::take(&mut self.live));
        for node in state.nodes().filter(|node| node.status.state != NodeState::Down) {
            let Some(description) = &node.description else { continue };
            let host = hosts.iter().find(|host| host.name == description.hostname);
            let Some(desired) = host.and_then(|host| host.network.desired_networks()) else { continue };
            let has_caught_up = desired.encryption == current && description.encryption == current;
            if has_caught_up || was_live.contains_key(&description.hostname) {
                self.live.insert(description.hostname.clone(), desired.encryption);
            }
        }
        let (lowest, highest) = (*self.live.values().min()?, *self.live.values().max()?);
        (highest as u8 - lowest as u8 > 1).then(|| {
            Violation::new("encryption-stages", format!("live nodes are more than one stage apart: {:?}", self.live))
        })
    }
}
