//! Detects lost writes. [`Writers`] continuously create, update and remove services, and record each outcome in a
//! [`History`]. A test then checks that every acknowledged write took effect.

use crate::cluster::service_spec;
use crate::{ApiClient, ApiError, Outcome, image};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The delay between a writer's requests, which keeps the load moderate.
const WRITE_INTERVAL: Duration = Duration::from_millis(15);
/// The timeout for one request. It keeps a writer from waiting indefinitely for a paused manager.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The label that holds a register's value. A register is a service that one writer uses as a counter, to detect stale
/// reads and lost updates.
const REGISTER_LABEL: &str = "register";

/// A handle to the running writers.
pub struct Writers {
    stop: Arc<AtomicBool>,
    handles: Vec<JoinHandle<WriterLog>>,
}

/// The outcomes of one writer's requests.
#[derive(Debug, Default)]
struct WriterLog {
    /// The services that this writer created, and their expected state.
    services: BTreeMap<String, ExpectedState>,
    /// The register's name, its last acknowledged value, and the highest attempted value.
    register: Option<(String, u64, u64)>,
    /// The time of each acknowledgment.
    acks: Vec<Instant>,
    /// The number of writes with an unknown outcome.
    unknown: usize,
    /// The consistency violations that the writer observed.
    violations: Vec<String>,
}

/// The expected state of a service that a writer created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedState {
    /// Its creation was acknowledged, so it must exist.
    Present,
    /// Its removal was acknowledged, so it must not exist.
    Absent,
    /// It may or may not exist.
    Unknown,
}

/// The combined logs of all writers.
pub struct History {
    logs: Vec<WriterLog>,
    /// When the writers stopped sending new requests.
    stopped_at: Instant,
}

/// Starts writers that send their requests to the managers in turn.
pub fn start_writers(managers: Vec<ApiClient>, writers: usize) -> Writers {
    let managers: Vec<ApiClient> = managers.into_iter().map(|api| api.with_timeout(REQUEST_TIMEOUT)).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let handles = (0..writers)
        .map(|number| {
            tokio::spawn(
                Writer { number, managers: managers.clone(), turn: number, log: WriterLog::default() }
                    .run(stop.clone()),
            )
        })
        .collect();
    Writers { stop, handles }
}

struct Writer {
    number: usize,
    managers: Vec<ApiClient>,
    turn: usize,
    log: WriterLog,
}

// === impl Writers ===

impl Writers {
    /// Waits for the requests in flight, and returns the history.
    pub async fn stop(self) -> Outcome<History> {
        self.stop.store(true, Ordering::Relaxed);
        let stopped_at = Instant::now();
        let mut logs = Vec::new();
        for handle in self.handles {
            logs.push(handle.await.map_err(|error| format!("a writer failed: {error}"))?);
        }
        Ok(History { logs, stopped_at })
    }
}

// === impl Writer ===

impl Writer {
    async fn run(mut self, stop: Arc<AtomicBool>) -> WriterLog {
        let mut count = 0u64;
        while !stop.load(Ordering::Relaxed) {
            count += 1;
            self.turn += 1;
            let api = self.managers[self.turn % self.managers.len()].clone();
            match count % 4 {
                0 => self.remove(&api).await,
                1 | 3 => self.create(&api, count).await,
                _ => self.increment_register(&api).await,
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        self.log
    }

    async fn create(&mut self, api: &ApiClient, count: u64) {
        let name = format!("history-{}-{count}", self.number);
        let outcome = api.post("/services/create", &service_spec(&name, image::WEB_1, 0)).await;
        match self.record_outcome(outcome) {
            Some(true) => drop(self.log.services.insert(name, ExpectedState::Present)),
            Some(false) => {}
            None => drop(self.log.services.insert(name, ExpectedState::Unknown)),
        }
    }

    async fn remove(&mut self, api: &ApiClient) {
        let Some(name) = self
            .log
            .services
            .iter()
            .find(|(_, expected)| **expected == ExpectedState::Present)
            .map(|(name, _)| name.clone())
        else {
            return;
        };
        let outcome = api.delete(&format!("/services/{name}")).await;
        if outcome.as_ref().is_err_and(ApiError::is_not_found) {
            self.log.violations.push(format!("{name} was not found although its creation was acknowledged"));
        }
        let expected = match self.record_outcome(outcome) {
            Some(true) => ExpectedState::Absent,
            Some(false) => return,
            None => ExpectedState::Unknown,
        };
        self.log.services.insert(name, expected);
    }

    /// Increments this writer's register. First checks that the current value is between the last acknowledged value
    /// and the highest attempted value.
    async fn increment_register(&mut self, api: &ApiClient) {
        let Some((name, acknowledged, attempted)) = self.log.register.clone() else {
            return self.create_register(api).await;
        };
        let Ok(service) = api.get(&format!("/services/{name}")).await else { return };
        let value = register_value(&service);
        if value < acknowledged || value > attempted {
            self.log
                .violations
                .push(format!("{name} has the value {value}, but {acknowledged} was acknowledged and at most {attempted} was attempted"));
        }
        let mut spec = service["Spec"].clone();
        spec["Labels"][REGISTER_LABEL] = Value::from((value + 1).to_string());
        self.log.register = Some((name.clone(), acknowledged, attempted.max(value + 1)));
        let outcome =
            api.post(&format!("/services/{name}/update?version={}", service["Version"]["Index"]), &spec).await;
        if self.record_outcome(outcome) == Some(true) {
            self.log.register = Some((name, value + 1, attempted.max(value + 1)));
        }
    }

    async fn create_register(&mut self, api: &ApiClient) {
        let name = format!("register-{}", self.number);
        let mut spec = service_spec(&name, image::WEB_1, 0);
        spec["Labels"][REGISTER_LABEL] = Value::from("0");
        let outcome = api.post("/services/create", &spec).await;
        let exists = matches!(&outcome, Err(ApiError::Rejected { status: 409, .. }));
        if self.record_outcome(outcome) == Some(true) || exists {
            self.log.register = Some((name, 0, 0));
        }
    }

    /// Records a write's outcome. Returns whether it took effect, or `None` if that is unknown.
    fn record_outcome<T>(&mut self, outcome: Result<T, ApiError>) -> Option<bool> {
        match outcome {
            Ok(_) => {
                self.log.acks.push(Instant::now());
                Some(true)
            }
            Err(error) if error.is_unknown() => {
                self.log.unknown += 1;
                None
            }
            Err(_) => Some(false),
        }
    }
}

// === impl History ===

impl History {
    /// Returns the number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.logs.iter().map(|log| log.acks.len()).sum()
    }

    /// Returns the number of writes with an unknown outcome.
    pub fn unknown(&self) -> usize {
        self.logs.iter().map(|log| log.unknown).sum()
    }

    /// Returns the longest period without an acknowledgment, from `since` until the writers stopped.
    pub fn longest_pause(&self, since: Instant) -> Duration {
        let mut acks: Vec<Instant> =
            self.logs.iter().flat_map(|log| log.acks.iter().copied()).filter(|ack| *ack >= since).collect();
        acks.push(since);
        if acks.iter().all(|ack| *ack < self.stopped_at) {
            acks.push(self.stopped_at);
        }
        acks.sort_unstable();
        acks.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Returns the time from `since` until the next acknowledgment.
    pub fn first_ack_after(&self, since: Instant) -> Option<Duration> {
        self.logs.iter().flat_map(|log| &log.acks).filter(|ack| **ack > since).min().map(|ack| *ack - since)
    }

    /// Checks through one manager that every acknowledged write is present.
    pub async fn check(&self, api: &ApiClient) -> Outcome<()> {
        let services = api.get("/services").await?;
        let present: BTreeMap<&str, &Value> = services
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|service| Some((service["Spec"]["Name"].as_str()?, service)))
            .collect();
        let mut violations = Vec::new();
        for log in &self.logs {
            violations.extend(log.violations.iter().cloned());
            for (name, expected) in &log.services {
                match (expected, present.contains_key(name.as_str())) {
                    (ExpectedState::Present, false) => {
                        violations.push(format!("{name} is missing although its creation was acknowledged"))
                    }
                    (ExpectedState::Absent, true) => {
                        violations.push(format!("{name} exists although its removal was acknowledged"))
                    }
                    _ => {}
                }
            }
            if let Some((name, acknowledged, attempted)) = &log.register {
                match present.get(name.as_str()).map(|service| register_value(service)) {
                    Some(value) if (*acknowledged..=*attempted).contains(&value) => {}
                    value => {
                        violations.push(format!("{name} has the value {value:?}, but {acknowledged} was acknowledged and at most {attempted} was attempted"))
                    }
                }
            }
        }
        if violations.is_empty() {
            Ok(())
        } else {
            Err(format!("{} consistency violations:\n  {}", violations.len(), violations.join("\n  ")))
        }
    }
}

fn register_value(service: &Value) -> u64 {
    service["Spec"]["Labels"][REGISTER_LABEL].as_str().and_then(|value| value.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pause_includes_an_outage_that_never_ends() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (acks, expected) in [(vec![], 10), (vec![at(1)], 9), (vec![at(1), at(12)], 11)] {
            let history = History { logs: vec![WriterLog { acks, ..WriterLog::default() }], stopped_at: at(10) };
            assert_eq!(history.longest_pause(start).as_secs(), expected);
        }
    }
}
