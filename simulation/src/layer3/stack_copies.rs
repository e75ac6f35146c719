//! A simulated user who deploys short-lived copies of the database's stack, and the check that nothing of an expired
//! copy remains. The volume checker verifies meanwhile that the original loses no data.

use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::user::{Phase, RunState};
use super::volume_user::{SERVICES, STACK};
use crate::event;
use crate::rng::SeededRand;
use http::Method;
use invariants::Violation;
use model::{CopyPhase, STACK_LABEL, StackCopy};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::time::sleep;

/// One of every `COPY_SEEDS` runs has stack copies.
pub(super) const COPY_SEEDS: u64 = 3;
const PATH: &str = "/swarmlite/stack-copies";
/// The time after the last fault in which a request without a response may still take effect.
const LATE_REQUEST_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct CopyUser {
    pub rand: SeededRand,
    pub managers: Vec<IpAddr>,
    pub run_state: Arc<Mutex<RunState>>,
}

/// Remembers the copies, and checks the state once their records are gone.
#[derive(Default)]
pub(super) struct CopyChecker {
    seen: BTreeSet<String>,
}

// === impl CopyUser ===

impl CopyUser {
    /// Deploys copies during the fault phase. Afterward, removes those whose deployment may be unfinished, because they
    /// would expire only after an hour.
    pub(super) async fn run(self) -> turmoil::Result {
        while self.phase() == Phase::Bootstrap {
            sleep(Duration::from_millis(100)).await;
        }
        let (mut count, mut unfinished) = (0, Vec::new());
        while self.phase() == Phase::Faults {
            count += 1;
            let stack = format!("copy-{count}");
            if !self.deploy(&stack).await {
                unfinished.push(stack);
            }
            sleep(self.rand.millis(3000, 8000)).await;
        }
        sleep(LATE_REQUEST_PERIOD).await;
        while self.phase() == Phase::Recovery {
            for stack in &unfinished {
                self.send(Method::DELETE, &format!("{PATH}/{stack}"), None).await;
            }
            sleep(Duration::from_secs(2)).await;
        }
        Ok(())
    }

    /// Deploys the database, and a service whose replicas have an unpinned volume. Returns true if all steps succeeded.
    async fn deploy(&self, stack: &str) -> bool {
        let ttl = self.rand.between(2, 6) * 1_000_000_000;
        // A renamed volume must start empty, although it has the original's path.
        let volume = if stack.ends_with('4') { "renamed" } else { "data" };
        let steps = [
            (format!("{PATH}/{stack}/prepare"), json!({ "DataFrom": STACK, "TTL": ttl })),
            ("/v1.44/services/create".to_owned(), service(stack, SERVICES[0], volume, 1)),
            ("/v1.44/services/create".to_owned(), service(stack, "web", "cache", 2)),
            (format!("{PATH}/{stack}/start"), json!({ "Fresh": self.rand.chance(200) })),
        ];
        for (path, body) in &steps {
            if !self.send(Method::POST, path, Some(body)).await {
                return false;
            }
        }
        true
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> bool {
        let to = *self.rand.pick(&self.managers).expect("a cluster has a manager");
        let response = send_request(to, method.clone(), path, body).await;
        event!("copier", "{method} {path}: {}", response.summary());
        matches!(response, ApiResponse::Received(status, _) if status.is_success())
    }

    fn phase(&self) -> Phase {
        self.run_state.lock().phase
    }
}

fn service(stack: &str, name: &str, volume: &str, replicas: u64) -> Value {
    let label = StackCopy::VOLUME_LABEL;
    let mount = json!({
        "Type": "volume",
        "Source": format!("{stack}_{volume}"),
        "Target": "/data",
        "VolumeOptions": { "Labels": { label: stack } },
    });
    json!({
        "Name": format!("{stack}_{name}"),
        "Labels": { STACK_LABEL: stack },
        "TaskTemplate": { "ContainerSpec": { "Image": "db:1", "Mounts": [mount] } },
        "Mode": { "Replicated": { "Replicas": replicas } },
    })
}

// === impl CopyChecker ===

impl CopyChecker {
    /// Checks that no service, task or volume record outlives the record of its copy, and that each volume gets the
    /// data of the one with its name.
    // Promise: copy-expiry, copy-data
    pub(super) fn step(&mut self, state: &Snapshot) -> Vec<Violation> {
        self.seen.extend(state.cluster().into_iter().flat_map(|cluster| cluster.stack_copies.keys().cloned()));
        let services = state.services().map(|service| ("service", service.spec.name.as_str()));
        let tasks = state.tasks().map(|task| ("a task of service", task.service_name.as_str()));
        let volumes = state.volumes().map(|volume| ("the record of volume", volume.id.as_str()));
        let left = services.chain(tasks).chain(volumes).filter(|(_, name)| self.is_of_removed_copy(state, name));
        let mut violations: Vec<Violation> = left
            .map(|(kind, name)| Violation::new("copy-expiry", format!("{kind} {name} outlives its copy")))
            .collect();
        let copies = state.cluster().into_iter().flat_map(|cluster| &cluster.stack_copies);
        for (stack, copy) in copies.filter(|(_, copy)| !copy.is_drill) {
            for (name, volume) in &copy.volumes {
                let other = volume.from.as_ref().filter(|from| name.as_str() != format!("{stack}_{from}"));
                violations.extend(other.map(|from| Violation::new("copy-data", format!("{name} is a copy of {from}"))));
            }
        }
        violations
    }

    /// Returns the copies that remain, and the volumes that removed copies have left on hosts. A copy may wait for a
    /// host in `down`, which is down permanently. The hosts in `removed` are no longer part of the swarm.
    // Promise: copy-expiry
    pub(super) fn unmet_conditions(
        &self,
        state: &Snapshot,
        hosts: &[Arc<SimHost>],
        down: &BTreeSet<usize>,
        removed: &BTreeSet<usize>,
    ) -> Vec<String> {
        let mut unmet = Vec::new();
        for (stack, copy) in state.cluster().into_iter().flat_map(|cluster| &cluster.stack_copies) {
            if copy.phase != CopyPhase::Removing || copy.waiting.is_empty() || down.is_empty() {
                unmet.push(format!("copy-expiry: {stack} is still {:?} ({})", copy.phase, copy.waiting));
            }
        }
        for (_, host) in hosts.iter().enumerate().filter(|(i, _)| !down.contains(i) && !removed.contains(i)) {
            let left = host.engine.volume_names().into_iter().filter(|name| self.is_of_removed_copy(state, name));
            unmet.extend(left.map(|name| format!("copy-expiry: volume {name} remains on {}", host.name)));
        }
        unmet
    }

    fn is_of_removed_copy(&self, state: &Snapshot, name: &str) -> bool {
        let Some((stack, _)) = name.split_once('_') else { return false };
        self.seen.contains(stack) && state.cluster().is_some_and(|cluster| !cluster.stack_copies.contains_key(stack))
    }
}
