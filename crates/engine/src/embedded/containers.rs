//! The embedded engine's simulated containers. This module does no I/O and takes the time as an argument.

use super::behavior::{Behavior, HEALTH_DELAY, STOP_DELAY};
use super::{MAX_CONTAINERS, has_label};
use crate::{
    ContainerEvent, ContainerPhase, ContainerState, EngineError, FileMount, Health, LogChunk, LogOptions,
    NetworkEndpoint, NewContainer,
};
use bytes::Bytes;
use model::{MountKind, PortStatus};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Number of events buffered for slow subscribers.
const MAX_EVENTS: usize = 4096;
/// Lines of output kept for each container.
const MAX_LOG_LINES: usize = 2000;
/// The first automatically assigned host port, as in Linux's ephemeral range.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// Exit code of a container that was killed.
pub(super) const KILLED_EXIT_CODE: i64 = 137;

/// A record of one container start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerStart {
    /// The container's ID.
    pub id: String,
    /// The container's name.
    pub name: String,
    /// The start time on the engine's clock, since the Unix epoch.
    pub at: Duration,
}

/// All containers and their event history.
#[derive(Default)]
pub(crate) struct Containers {
    by_id: BTreeMap<String, ContainerRecord>,
    events: VecDeque<(u64, ContainerState, String)>,
    changes: u64,
    starts: VecDeque<ContainerStart>,
    pids: i64,
}

struct ContainerRecord {
    state: ContainerState,
    new: NewContainer,
    behavior: Behavior,
    /// The scheduled exit time and code.
    exit_due: Option<(Duration, i64)>,
    /// The time and result of the pending health check.
    health_due: Option<(Duration, Health)>,
    log: VecDeque<(u64, LogChunk)>,
    lines: u64,
}

/// Returns the name of the anonymous volume that is created for a container's mount.
pub(crate) fn anonymous_name(id: &str, index: usize) -> String {
    format!("{id:0>56.56}{index:08x}")
}

pub(crate) fn no_such_container(id: &str) -> EngineError {
    EngineError::NotFound(format!("No such container: {id}"))
}

// === impl Containers ===

impl Containers {
    /// Returns a counter that increases with every event.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn starts(&self) -> Vec<ContainerStart> {
        self.starts.iter().cloned().collect()
    }

    pub(crate) fn create(&mut self, id: String, new: &NewContainer) -> Result<String, EngineError> {
        if let Some(other) = self.find(&new.name) {
            return Err(EngineError::Conflict(format!(
                "Conflict. The container name \"/{}\" is already in use by container \"{other}\". You have to remove (or \
                 rename) that container to be able to reuse that name.",
                new.name
            )));
        }
        if self.by_id.len() >= MAX_CONTAINERS {
            return Err(EngineError::Failed(format!("--engine embedded allows at most {MAX_CONTAINERS} containers")));
        }
        let behavior = Behavior::for_image(&new.spec.image);
        if behavior.image_missing {
            return Err(EngineError::NotFound(format!("No such image: {}", new.spec.image)));
        }
        if behavior.create_fails {
            return Err(EngineError::Rejected(
                "invalid mount config for type \"bind\": bind source path does not exist".into(),
            ));
        }
        let mut labels = new.spec.labels.clone();
        labels.extend(new.labels.clone());
        let (name, stop_grace) = (new.name.clone(), new.spec.stop_grace_period);
        let mut new = new.clone();
        if let Some(path) = behavior.volume.filter(|path| new.spec.mounts.iter().all(|mount| mount.target != *path)) {
            new.spec.mounts.push(model::Mount { target: path.into(), ..model::Mount::default() });
        }
        for (index, mount) in new.spec.mounts.iter_mut().enumerate() {
            if mount.kind == MountKind::Volume && mount.source.is_empty() {
                mount.source = anonymous_name(&id, index);
            }
        }
        let writable = new.spec.mounts.iter().filter(|m| m.kind == MountKind::Volume && !m.read_only);
        let volumes = writable.filter_map(|m| Some((m.target.clone(), m.source.parse::<model::VolumeName>().ok()?)));
        let anonymous_volumes = volumes.filter(|(_, name)| name.is_anonymous()).collect::<BTreeMap<_, _>>();
        let state =
            ContainerState { id: id.clone(), name, labels, stop_grace, anonymous_volumes, ..ContainerState::default() };
        let record =
            ContainerRecord { state, new, behavior, exit_due: None, health_due: None, log: VecDeque::new(), lines: 0 };
        self.by_id.insert(id.clone(), record);
        self.record_event(&id, "create");
        Ok(id)
    }

    pub(crate) fn start(&mut self, id: &str, now: Duration) -> Result<(), EngineError> {
        let id = self.find(id).ok_or_else(|| no_such_container(id))?;
        let ports = self.bind_ports(&id)?;
        self.pids += 1;
        let pid = 1000 + self.pids;
        let Some(record) = self.by_id.get_mut(&id) else { return Err(no_such_container(&id)) };
        if record.state.phase == ContainerPhase::Running {
            return Ok(());
        }
        if record.behavior.start_fails {
            record.state.error =
                "OCI runtime create failed: exec: \"app\": executable file not found in $PATH: unknown".into();
            return Err(EngineError::Rejected(record.state.error.clone()));
        }
        record.start(now, pid, ports);
        let started = ContainerStart { id: id.clone(), name: record.state.name.clone(), at: now };
        self.starts.push_back(started);
        if self.starts.len() > MAX_CONTAINERS {
            self.starts.pop_front();
        }
        self.record_event(&id, "start");
        Ok(())
    }

    pub(crate) fn rename(&mut self, id: &str, name: &str) -> Result<(), EngineError> {
        if let Some(other) = self.find(name) {
            return Err(EngineError::Conflict(format!("the name {name} is already in use by container {other}")));
        }
        let record = self.find(id).and_then(|id| self.by_id.get_mut(&id)).ok_or_else(|| no_such_container(id))?;
        (record.state.name, record.new.name) = (name.to_owned(), name.to_owned());
        Ok(())
    }

    /// Connects a container to a network, unless it is already connected.
    pub(crate) fn connect(&mut self, id: &str, to: &NetworkEndpoint) -> Result<(), EngineError> {
        let found = self.find(id);
        let record = found.and_then(|id| self.by_id.get_mut(&id)).ok_or_else(|| no_such_container(id))?;
        let networks = &mut record.new.networks;
        if networks.iter().all(|endpoint| endpoint.network != to.network) {
            networks.push(to.clone());
        }
        Ok(())
    }

    pub(crate) fn disconnect(&mut self, id: &str, network: &str) {
        if let Some(record) = self.find(id).and_then(|id| self.by_id.get_mut(&id)) {
            record.new.networks.retain(|endpoint| endpoint.network != network);
        }
    }

    pub(crate) fn created(&self, id: &str) -> Option<&NewContainer> {
        self.find(id).and_then(|id| self.by_id.get(&id)).map(|r| &r.new)
    }

    pub(crate) fn http_status(&self, id: &str) -> Option<u16> {
        self.by_id.get(&self.find(id)?)?.behavior.http_status
    }

    /// Returns the file mounts that the container was created with.
    pub(crate) fn files(&self, id: &str) -> &[FileMount] {
        self.find(id).and_then(|id| self.by_id.get(&id)).map_or(&[], |r| &r.new.files)
    }

    /// Assigns host ports as Docker does: the requested port, or a free one. Fails if another container uses the
    /// requested port.
    fn bind_ports(&self, id: &str) -> Result<Vec<PortStatus>, EngineError> {
        let running = |r: &&ContainerRecord| r.state.phase == ContainerPhase::Running && r.state.id != id;
        let mut taken: Vec<PortStatus> =
            self.by_id.values().filter(running).flat_map(|r| r.state.ports.iter().cloned()).collect();
        let selected = self.by_id.get(id).map(|r| r.new.ports.clone()).unwrap_or_default();
        let mut bound = Vec::new();
        for port in selected {
            let is_taken = |number| taken.iter().any(|t| t.protocol == port.protocol && t.published_port == number);
            let published_port = match port.published_port {
                0 => (FIRST_EPHEMERAL_PORT..=u16::MAX).find(|n| !is_taken(*n)).unwrap_or(u16::MAX),
                number if is_taken(number) => {
                    return Err(EngineError::Failed(format!(
                        "driver failed programming external connectivity: Bind for 0.0.0.0:{number} failed: port is already \
                         allocated"
                    )));
                }
                number => number,
            };
            let status = PortStatus { protocol: port.protocol, target_port: port.target_port, published_port };
            taken.push(status.clone());
            bound.push(status);
        }
        Ok(bound)
    }

    /// Schedules the container's exit and returns its time, or `None` if it is not running.
    pub(crate) fn stop(&mut self, id: &str, now: Duration, grace: Duration) -> Option<Duration> {
        let id = self.find(id)?;
        let record = self.by_id.get_mut(&id)?;
        if record.state.phase != ContainerPhase::Running {
            return None;
        }
        let (after, code) = if record.behavior.ignores_stop || grace < STOP_DELAY {
            (grace, KILLED_EXIT_CODE)
        } else {
            (STOP_DELAY, 0)
        };
        let end = now + after;
        if record.exit_due.is_none_or(|(at, _)| at > end) {
            record.exit_due = Some((end, code));
        }
        record.exit_due.map(|(at, _)| at)
    }

    /// Terminates the container immediately. Returns `false` if it is not running.
    pub(crate) fn kill(&mut self, id: &str, now: Duration, code: i64) -> bool {
        let Some(id) = self.find(id) else { return false };
        let Some(record) = self.by_id.get_mut(&id).filter(|r| r.state.phase == ContainerPhase::Running) else {
            return false;
        };
        record.end(now, code);
        self.record_event(&id, "die");
        true
    }

    pub(crate) fn kill_all(&mut self, now: Duration, code: i64) {
        let ids: Vec<String> = self.by_id.keys().cloned().collect();
        for id in ids {
            self.kill(&id, now, code);
        }
    }

    /// Clears the event history, as an engine restart does.
    pub(crate) fn clear_events(&mut self) {
        self.events.clear();
    }

    pub(crate) fn has_exit_event(&self, id: &str) -> bool {
        let own = self.events.iter().rev().filter(|(_, container, _)| container.id == id);
        own.take_while(|(.., action)| action != "start").any(|(.., action)| action == "die")
    }

    pub(crate) fn set_health(&mut self, id: &str, health: Health) -> bool {
        let Some(id) = self.find(id) else { return false };
        let Some(record) = self.by_id.get_mut(&id) else { return false };
        (record.state.health, record.health_due) = (health, None);
        self.record_event(&id, health_event(health));
        true
    }

    pub(crate) fn remove(&mut self, id: &str, now: Duration) {
        let Some(id) = self.find(id) else { return };
        self.kill(&id, now, KILLED_EXIT_CODE);
        self.record_event(&id, "destroy");
        self.by_id.remove(&id);
    }

    pub(crate) fn get(&self, id: &str, _now: Duration) -> Option<ContainerState> {
        let record = self.by_id.get(&self.find(id)?)?;
        let networks = record.new.networks.iter().map(|endpoint| endpoint.network.clone()).collect();
        Some(ContainerState { networks, ..record.state.clone() })
    }

    /// Returns all containers, sorted by name.
    pub(crate) fn all(&self, _now: Duration) -> Vec<ContainerState> {
        let mut all: Vec<ContainerState> = self.by_id.values().map(|r| r.state.clone()).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    pub(crate) fn has_exited(&self, id: &str, now: Duration) -> bool {
        self.get(id, now).is_none_or(|c| c.phase == ContainerPhase::Exited)
    }

    /// Returns the number of the container's next log line.
    pub(crate) fn next_line(&self, id: &str) -> u64 {
        self.find(id).and_then(|id| self.by_id.get(&id)).map_or(0, |r| r.lines)
    }

    /// Returns the container's numbered log lines, or `None` if it does not exist.
    pub(crate) fn log(&self, id: &str, options: LogOptions, _now: Duration) -> Option<Vec<(u64, LogChunk)>> {
        let record = self.by_id.get(&self.find(id)?)?;
        let selected = |c: &LogChunk| {
            (if c.stderr { options.stderr } else { options.stdout }) && c.at_unix_ns > options.since_unix_ns
        };
        let mut lines: Vec<(u64, LogChunk)> = record.log.iter().filter(|(_, c)| selected(c)).cloned().collect();
        if let Some(tail) = options.tail {
            let skip = lines.len().saturating_sub(usize::try_from(tail).unwrap_or(usize::MAX));
            lines.drain(..skip);
        }
        Some(lines)
    }

    /// Returns the labels and environment variables that the container's log options select. Returns `None` if the
    /// container does not exist.
    pub(crate) fn log_details(&self, id: &str) -> Option<BTreeMap<String, String>> {
        let record = self.by_id.get(&self.find(id)?)?;
        let options = record.new.log_driver.as_ref().map(|d| &d.options);
        let names = |option: &str| -> Vec<String> {
            let list = options.and_then(|o| o.get(option)).map_or("", String::as_str);
            list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
        };
        let labels = names("labels").into_iter().filter_map(|name| record.state.labels.get_key_value(&name));
        let mut details: BTreeMap<String, String> = labels.map(|(k, v)| (k.clone(), v.clone())).collect();
        let selected = names("env");
        let env = record.new.spec.env.iter().filter_map(|e| e.split_once('='));
        details.extend(env.filter(|(k, _)| selected.iter().any(|w| w == k)).map(|(k, v)| (k.to_owned(), v.to_owned())));
        Some(details)
    }

    /// Applies all exits and health results that are due by `now`.
    pub(crate) fn advance(&mut self, now: Duration) {
        while let Some((id, at)) = self.first_due().filter(|(_, at)| *at <= now) {
            let Some(record) = self.by_id.get_mut(&id) else { return };
            if let Some((_, health)) = record.health_due.take_if(|(due, _)| *due <= at) {
                record.state.health = health;
                self.record_event(&id, health_event(health));
            } else if let Some((_, code)) = record.exit_due.take() {
                record.end(at, code);
                self.record_event(&id, "die");
            }
        }
    }

    pub(crate) fn next_due(&self, _now: Duration) -> Option<Duration> {
        self.first_due().map(|(_, at)| at)
    }

    fn first_due(&self) -> Option<(String, Duration)> {
        let due = |r: &ContainerRecord| {
            [r.exit_due.map(|(at, _)| at), r.health_due.map(|(at, _)| at)].into_iter().flatten().min()
        };
        let first = self.by_id.iter().filter_map(|(id, r)| due(r).map(|at| (at, id))).min()?;
        Some((first.1.clone(), first.0))
    }

    /// Returns the first event after sequence number `from`, as (sequence number, event). Skips the events of
    /// containers without `label`.
    pub(crate) fn events_after(&self, from: u64, label: &str, _now: Duration) -> Option<(u64, ContainerEvent)> {
        let start = self.events.partition_point(|(n, ..)| *n <= from);
        let (n, state, action) = self.events.range(start..).find(|(_, c, _)| has_label(c, label))?;
        Some((*n, ContainerEvent { id: state.id.clone(), action: action.clone() }))
    }

    fn record_event(&mut self, id: &str, action: &str) {
        let Some(record) = self.by_id.get(id) else { return };
        self.changes += 1;
        self.events.push_back((self.changes, record.state.clone(), action.to_owned()));
        if self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
    }

    /// Resolves a container ID or name to the ID.
    fn find(&self, id_or_name: &str) -> Option<String> {
        if self.by_id.contains_key(id_or_name) {
            return Some(id_or_name.to_owned());
        }
        self.by_id.values().find(|r| r.state.name == id_or_name).map(|r| r.state.id.clone())
    }
}

fn health_event(health: Health) -> &'static str {
    match health {
        Health::Healthy => "health_status: healthy",
        Health::Unhealthy => "health_status: unhealthy",
        Health::Starting | Health::None => "health_status: starting",
    }
}

// === impl ContainerRecord ===

impl ContainerRecord {
    fn start(&mut self, now: Duration, pid: i64, ports: Vec<PortStatus>) {
        self.state.phase = ContainerPhase::Running;
        self.state.pid = pid;
        self.state.started_at = model::Timestamp::from_unix(now);
        self.state.exit_code = None;
        self.state.ports = ports;
        self.exit_due = self.behavior.exits.map(|(after, code)| (now + after, code));
        let checked = self.new.spec.healthcheck.as_ref().is_some_and(|h| h.test.first().is_none_or(|t| t != "NONE"));
        self.state.health = if checked { Health::Starting } else { Health::None };
        let result = if self.behavior.unhealthy { Health::Unhealthy } else { Health::Healthy };
        self.health_due = checked.then_some((now + HEALTH_DELAY, result));
        for n in 1..=self.behavior.lines {
            self.print(now, false, &format!("{}: line {n}", self.new.spec.image));
        }
    }

    fn end(&mut self, now: Duration, code: i64) {
        self.print(now, code != 0, &format!("container exited with code {code}"));
        self.state.phase = ContainerPhase::Exited;
        self.state.pid = 0;
        self.state.exit_code = Some(code);
        self.state.ports.clear();
        (self.exit_due, self.health_due) = (None, None);
    }

    fn print(&mut self, now: Duration, stderr: bool, text: &str) {
        // Keep timestamps unique, as a real engine's nanosecond timestamps are.
        let after = self.log.back().map_or(0, |(_, c)| c.at_unix_ns + 1);
        let at_unix_ns = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX).max(after);
        self.log.push_back((self.lines, LogChunk { stderr, at_unix_ns, data: Bytes::from(format!("{text}\n")) }));
        self.lines += 1;
        if self.log.len() > MAX_LOG_LINES {
            self.log.pop_front();
        }
    }
}
