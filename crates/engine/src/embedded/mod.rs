//! An in-memory engine for development and for the simulation. It identifies itself as `embedded`.
//!
//! It runs no processes: a container is a record whose lifecycle is derived from its image name (see [`behavior`]).
//! Clones of the engine share all state through an [`Arc`]. A restarted agent that receives a clone therefore finds its
//! containers again.
//!
//! The engine is deterministic. Time comes from the injected clock. IDs and latencies come from the injected RNG. There
//! is no background task: scheduled changes, such as container exits, are applied during calls and while a stream is
//! polled.

mod archives;
mod backups;
pub mod behavior;
mod containers;
mod execs;
mod faults;
mod files;
mod host;
mod images;
mod networks;
mod plugins;
mod suspension;
mod usage;
mod volumes;
mod web_server;

pub use backups::{BackupStorage, RepositoryFault, StoredBackup};
pub use containers::ContainerStart;
pub use faults::{EngineCall, Faults};
pub use files::StoredFile;
pub use networks::{MAX_NETWORKS, NetworkDriver};
pub use plugins::MAX_PLUGINS;

use crate::{
    ContainerEvent, ContainerPhase, ContainerState, ContainerSummary, Engine, EngineError, Health, HostFiles, LogChunk,
    LogOptions, NewContainer,
};
use async_trait::async_trait;
use behavior::Behavior;
use containers::Containers;
use futures::stream::{self, BoxStream, StreamExt as _};
use model::{EngineDescription, GenericResource, NodeDescription, Platform, Resources};
use parking_lot::Mutex;
use seams::{Clock, Rand, RandExt as _};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// A hung call fails with [`EngineError::Timeout`] after this long.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of containers per engine.
pub const MAX_CONTAINERS: usize = 10_000;
/// Maximum number of recorded signals.
pub const MAX_SIGNALS: usize = 1000;
/// Longest sleep before the clock is read again, in case it was adjusted.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The host information that the engine reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmbeddedOptions {
    /// Host name.
    pub hostname: String,
    /// CPU and memory.
    pub resources: Resources,
    /// Architecture and operating system.
    pub platform: Platform,
    /// Generic resources.
    pub generic: Vec<GenericResource>,
    /// Whether it reports that Docker's own swarm mode is on.
    pub swarm_mode: bool,
    /// Labels of the engine.
    pub labels: BTreeMap<String, String>,
    /// Plugins as (type, name).
    pub plugins: Vec<(String, String)>,
    /// Whether a restarted daemon gets a new engine. Tests and the simulation pass it a clone instead.
    pub ends_with_daemon: bool,
}

/// An in-memory engine. Clones share their state.
#[derive(Clone)]
pub struct EmbeddedEngine {
    inner: Arc<Inner>,
}

pub(crate) struct Inner {
    options: EmbeddedOptions,
    clock: Arc<dyn Clock>,
    rand: Arc<dyn Rand>,
    state: Mutex<State>,
    files: Arc<files::MemoryFiles>,
    driver: OnceLock<Arc<dyn NetworkDriver>>,
    /// Incremented on every possible change, to wake event and log streams.
    changed: watch::Sender<u64>,
}

#[derive(Default)]
pub(crate) struct State {
    containers: Containers,
    faults: faults::FaultPlan,
    signals: Vec<(String, String)>,
    execs: execs::ExecTable,
    /// The files of the containers, by container ID.
    file_trees: BTreeMap<String, archives::FileTree>,
    host: host::HostTable,
    images: images::ImageTable,
    networks: networks::NetworkTable,
    /// The sockets that the engine reports for every container, set by tests.
    sockets: Option<crate::Sockets>,
    listeners: Option<model::Listeners>,
    plugins: plugins::PluginTable,
    /// The containers of each owner, and the time from which they are suspended.
    suspensions: BTreeMap<String, (std::collections::BTreeSet<String>, Duration)>,
    usage: usage::UsageTable,
    volumes: volumes::VolumeTable,
}

/// A clock that follows tokio's time from its creation, for tests with paused time.
#[derive(Debug, Clone, Copy)]
pub struct TokioClock {
    from: tokio::time::Instant,
}

// === impl EmbeddedOptions ===

impl Default for EmbeddedOptions {
    fn default() -> Self {
        EmbeddedOptions {
            hostname: "embedded".into(),
            resources: Resources { nano_cpus: 4_000_000_000, memory_bytes: 8 << 30 },
            platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
            generic: Vec::new(),
            swarm_mode: false,
            labels: BTreeMap::new(),
            plugins: [("Network", "bridge"), ("Network", "overlay"), ("Volume", "local"), ("Log", "json-file")]
                .map(|(kind, name)| (kind.to_owned(), name.to_owned()))
                .to_vec(),
            ends_with_daemon: false,
        }
    }
}

// === impl TokioClock ===

impl TokioClock {
    /// Starts the clock one day after the Unix epoch, so that its timestamps are nonzero.
    pub fn start() -> TokioClock {
        TokioClock { from: tokio::time::Instant::now() }
    }
}

impl Clock for TokioClock {
    fn unix_now(&self) -> Duration {
        Duration::from_secs(24 * 3600) + self.from.elapsed()
    }
}

// === impl EmbeddedEngine ===

impl EmbeddedEngine {
    /// Creates an engine without containers. `clock` drives the containers and should not jump.
    pub fn new(options: EmbeddedOptions, clock: Arc<dyn Clock>, rand: Arc<dyn Rand>) -> EmbeddedEngine {
        let (state, files, driver) = (Mutex::new(State::default()), Arc::default(), OnceLock::new());
        let changed = watch::Sender::new(0);
        EmbeddedEngine { inner: Arc::new(Inner { options, clock, rand, state, files, driver, changed }) }
    }

    /// Returns the handle for injecting faults.
    pub fn faults(&self) -> Faults {
        Faults::new(Arc::clone(&self.inner))
    }

    /// Returns all containers, bypassing injected faults. For tests and invariant checks.
    pub fn containers(&self) -> Vec<ContainerState> {
        self.inner.with(|s, now| s.containers.all(now))
    }

    /// Returns the request that a container was created from.
    pub fn created(&self, id_or_name: &str) -> Option<NewContainer> {
        self.inner.with(|s, _| s.containers.created(id_or_name).cloned())
    }

    /// Returns the most recent container starts, oldest first (at most [`MAX_CONTAINERS`]).
    pub fn starts(&self) -> Vec<ContainerStart> {
        self.inner.with(|s, _| s.containers.starts())
    }

    /// Returns all stored container files, bypassing injected faults.
    pub fn file_contents(&self) -> Vec<StoredFile> {
        self.inner.files.all()
    }

    /// Returns the signals sent so far as (container ID, signal), oldest first (at most [`MAX_SIGNALS`]).
    pub fn signals(&self) -> Vec<(String, String)> {
        self.inner.with(|s, _| s.signals.clone())
    }

    /// Generates a 64-digit hexadecimal ID, as a real engine does.
    fn new_id(&self) -> String {
        let mut id = [0; 32];
        self.inner.rand.fill(&mut id);
        hex::encode(id)
    }

    /// Simulates one call: waits for its latency, applies any injected fault, and runs `work`. A fault may also discard
    /// the result.
    async fn call<T>(
        &self,
        call: EngineCall,
        latency: Duration,
        work: impl FnOnce(&mut State, Duration) -> Result<T, EngineError> + Send,
    ) -> Result<T, EngineError> {
        let fault = self.inner.with(|s, _| s.faults.next(call));
        let jitter = Duration::from_millis(self.inner.rand.below(5));
        tokio::time::sleep(latency + jitter + fault.extra_latency).await;
        if let Some(error) = fault.fail_before {
            return Err(error);
        }
        assert!(!fault.panic, "injected panic");
        if fault.hang {
            tokio::time::sleep(CALL_TIMEOUT).await;
            return Err(EngineError::Timeout { call: call.verb(), after: CALL_TIMEOUT });
        }
        let done = self.inner.with(|s, now| if s.faults.is_down() { Err(engine_stopped()) } else { work(s, now) });
        if fault.lose_response {
            return Err(EngineError::Timeout { call: call.verb(), after: CALL_TIMEOUT });
        }
        done
    }
}

// === Hung containers ===

impl EmbeddedEngine {
    /// Waits while a container is hung. This simulates a real engine, where calls block on the container's lock.
    async fn wait_while_hung(&self, call: EngineCall, id: &str) -> Result<(), EngineError> {
        let remaining = self.inner.with(|s, now| {
            let id = s.containers.get(id, now).map(|c| c.id);
            id.map_or(Duration::ZERO, |id| s.faults.hangs_for(&id, now))
        });
        if remaining.is_zero() {
            return Ok(());
        }
        tokio::time::sleep(remaining.min(CALL_TIMEOUT)).await;
        if remaining > CALL_TIMEOUT {
            Err(EngineError::Timeout { call: call.verb(), after: CALL_TIMEOUT })
        } else {
            Ok(())
        }
    }
}

fn engine_stopped() -> EngineError {
    EngineError::Unreachable { endpoint: "embedded".into(), reason: "the engine is stopped".into() }
}

// === impl Inner ===

impl Inner {
    /// Applies the scheduled changes that are due, runs `f`, and wakes the streams if anything changed.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut State, Duration) -> T) -> T {
        let now = self.clock.unix_now();
        let mut state = self.state.lock();
        let before = state.containers.changes();
        state.containers.advance(now);
        let out = f(&mut state, now);
        let changed = state.containers.changes() != before || state.faults.take_changed();
        drop(state);
        if changed {
            self.changed.send_modify(|n| *n += 1);
        }
        out
    }
}

#[async_trait]
impl Engine for EmbeddedEngine {
    async fn is_in_swarm_mode(&self) -> Result<bool, EngineError> {
        Ok(self.inner.options.swarm_mode)
    }

    async fn describe(&self) -> Result<NodeDescription, EngineError> {
        let options = self.inner.options.clone();
        self.call(EngineCall::Describe, Duration::from_millis(2), |s, _| {
            Ok(NodeDescription {
                hostname: options.hostname,
                platform: options.platform,
                resources: options.resources,
                generic: options.generic,
                engine: EngineDescription {
                    id: String::new(),
                    version: model::EngineDescription::EMBEDDED_VERSION.into(),
                    labels: options.labels,
                    plugins: options.plugins.into_iter().chain(s.plugins.volume_drivers()).collect(),
                },
                ..NodeDescription::default()
            })
        })
        .await
    }

    async fn pull(&self, image: &str, _registry_auth: Option<&str>) -> Result<(), EngineError> {
        let behavior = Behavior::for_image(image);
        self.call(EngineCall::Pull, behavior.pull_duration, |s, _| {
            if image.is_empty() {
                return Err(EngineError::Rejected("invalid reference format: no image was given".into()));
            }
            if behavior.image_missing {
                return Err(EngineError::NotFound(format!("No such image: {image}")));
            }
            s.images.pull(image);
            Ok(())
        })
        .await
    }

    async fn create(&self, container: &NewContainer) -> Result<String, EngineError> {
        let id = self.new_id();
        self.call(EngineCall::Create, Duration::from_millis(10), |s, _| {
            container.networks.iter().take(1).try_for_each(|endpoint| s.networks.check(endpoint))?;
            s.host.create_sources(container)?;
            let id = s.containers.create(id, container)?;
            s.containers.created(&id).into_iter().for_each(|created| s.volumes.create_for(created));
            Ok(id)
        })
        .await
    }

    async fn start_obstacle(&self, container: &NewContainer) -> Result<Option<String>, EngineError> {
        let is_rejected = Behavior::for_image(&container.spec.image).create_fails;
        let missing = self.inner.with(|s, _| s.host.missing_source(container));
        Ok(is_rejected.then(|| "bind source path does not exist".to_owned()).or(missing))
    }

    async fn copy_companions(&self, from: &str, to: &str) -> Result<(), EngineError> {
        self.copy_files(from, to).await
    }

    async fn rename(&self, id: &str, name: &str) -> Result<(), EngineError> {
        self.call(EngineCall::Create, Duration::from_millis(2), |s, _| s.containers.rename(id, name)).await
    }

    async fn start(&self, id: &str) -> Result<(), EngineError> {
        self.wait_while_hung(EngineCall::Start, id).await?;
        let files = Arc::clone(&self.inner.files);
        let start = self.call(EngineCall::Start, Duration::from_millis(20), move |s, now| {
            if let Some(missing) = files.missing(s.containers.files(id)) {
                return Err(EngineError::Rejected(format!(
                    "invalid mount config for type \"bind\": bind source path does not exist: {}",
                    missing.source
                )));
            }
            s.containers.start(id, now)
        });
        self.start_attached(id, start).await
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), EngineError> {
        self.wait_while_hung(EngineCall::Stop, id).await?;
        // The signal is sent immediately, but the call returns only when the container has exited.
        let exits_at = self
            .call(EngineCall::Stop, Duration::from_millis(5), |s, now| Ok(s.containers.stop(id, now, grace)))
            .await?;
        while let Some(remaining) =
            exits_at.and_then(|at| at.checked_sub(self.inner.clock.unix_now())).filter(|d| !d.is_zero())
        {
            tokio::time::sleep(remaining.min(CLOCK_POLL_INTERVAL)).await;
        }
        self.inner.with(|s, _| if s.faults.is_down() { Err(engine_stopped()) } else { Ok(()) })
    }

    async fn remove(&self, id: &str) -> Result<(), EngineError> {
        self.wait_while_hung(EngineCall::Remove, id).await?;
        self.call(EngineCall::Remove, Duration::from_millis(10), |s, now| {
            s.containers.remove(id, now);
            Ok(())
        })
        .await
    }

    async fn inspect(&self, id: &str) -> Result<Option<ContainerState>, EngineError> {
        self.wait_while_hung(EngineCall::Inspect, id).await?;
        self.call(EngineCall::Inspect, Duration::from_millis(2), |s, now| Ok(s.containers.get(id, now))).await
    }

    async fn exited_on_its_own(&self, id: &str) -> Result<bool, EngineError> {
        self.call(EngineCall::Inspect, Duration::from_millis(2), |s, _| Ok(s.containers.has_exit_event(id))).await
    }

    async fn list(&self, label: &str) -> Result<Vec<ContainerSummary>, EngineError> {
        self.call(EngineCall::List, Duration::from_millis(3), |s, now| {
            let mut all = s.containers.all(now);
            all.retain(|c| has_label(c, label));
            Ok(all.into_iter().map(summary).collect())
        })
        .await
    }

    async fn volume_writers(&self, label: &str, volume: &str) -> Result<Vec<ContainerSummary>, EngineError> {
        let writes = |m: &model::Mount| m.kind == model::MountKind::Volume && m.source == volume && !m.read_only;
        self.call(EngineCall::List, Duration::from_millis(3), |s, now| {
            let is_writer = |id: &str| s.containers.created(id).is_some_and(|new| new.spec.mounts.iter().any(writes));
            let mut all = s.containers.all(now);
            all.retain(|c| has_label(c, label) && is_writer(&c.id));
            Ok(all.into_iter().map(summary).collect())
        })
        .await
    }

    async fn events(&self, label: &str) -> Result<BoxStream<'static, ContainerEvent>, EngineError> {
        let (from, epoch) = self
            .call(EngineCall::Events, Duration::from_millis(2), |s, _| Ok((s.containers.changes(), s.faults.epoch())))
            .await?;
        let listener = ChangeListener { inner: Arc::clone(&self.inner), changed: self.inner.changed.subscribe() };
        let label = label.to_owned();
        let events = stream::unfold((listener, from), move |(mut listener, from)| {
            let label = label.clone();
            async move {
                loop {
                    // Mark the watch channel as seen before reading the state, so that any later change wakes
                    // `listener.wait()` below.
                    listener.changed.borrow_and_update();
                    let (over, next) = listener.inner.with(|s, now| {
                        (s.faults.is_down() || s.faults.epoch() != epoch, s.containers.events_after(from, &label, now))
                    });
                    if over {
                        return None;
                    }
                    if let Some((at, event)) = next {
                        let lost = listener.inner.with(|s, _| s.faults.loses_event());
                        return Some(((!lost).then_some(event), (listener, at)));
                    }
                    listener.wait().await;
                }
            }
        });
        Ok(events.filter_map(std::future::ready).boxed())
    }

    async fn logs(
        &self,
        id: &str,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<LogChunk, EngineError>>, EngineError> {
        let id = id.to_owned();
        let (lines, from) = self
            .call(EngineCall::Logs, Duration::from_millis(3), |s, now| {
                let lines = s.containers.log(&id, options, now).ok_or_else(|| containers::no_such_container(&id))?;
                Ok((lines, s.containers.next_line(&id)))
            })
            .await?;
        let past = stream::iter(lines).map(|(_, chunk)| Ok(chunk));
        if !options.follow {
            return Ok(past.boxed());
        }
        let options = LogOptions { tail: None, ..options };
        let listener = ChangeListener { inner: Arc::clone(&self.inner), changed: self.inner.changed.subscribe() };
        let later = stream::unfold((listener, from), move |(mut listener, from)| {
            let id = id.clone();
            async move {
                loop {
                    listener.changed.borrow_and_update();
                    let (down, lines, ended) = listener.inner.with(|s, now| {
                        let lines = s.containers.log(&id, options, now);
                        (s.faults.is_down(), lines, s.containers.has_exited(&id, now))
                    });
                    if down {
                        return None;
                    }
                    if let Some((n, chunk)) = lines?.into_iter().find(|(n, _)| *n >= from) {
                        return Some((Ok(chunk), (listener, n + 1)));
                    }
                    if ended {
                        return None;
                    }
                    listener.wait().await;
                }
            }
        });
        Ok(past.chain(later).boxed())
    }

    async fn log_details(&self, id: &str) -> Result<BTreeMap<String, String>, EngineError> {
        self.call(EngineCall::Inspect, Duration::from_millis(2), |s, _| {
            s.containers.log_details(id).ok_or_else(|| containers::no_such_container(id))
        })
        .await
    }

    async fn signal(&self, id: &str, signal: &str) -> Result<(), EngineError> {
        self.call(EngineCall::Stop, Duration::from_millis(2), |s, now| {
            let container = s.containers.get(id, now).ok_or_else(|| containers::no_such_container(id))?;
            if container.phase != ContainerPhase::Running {
                return Err(EngineError::Conflict(format!("Container {id} is not running")));
            }
            if s.signals.len() < MAX_SIGNALS {
                s.signals.push((container.id, signal.to_owned()));
            }
            Ok(())
        })
        .await
    }

    async fn containers_mounting(&self, _path: &Path) -> Result<Vec<ContainerSummary>, EngineError> {
        // Embedded containers have no real mounts.
        Ok(Vec::new())
    }

    async fn remount(&self, _id: &str, _path: &Path) -> Result<(), EngineError> {
        // Embedded containers have no real mounts.
        Ok(())
    }

    fn files(&self) -> Arc<dyn HostFiles> {
        self.inner.files.clone()
    }

    fn kind(&self) -> &'static str {
        "embedded"
    }
}

struct ChangeListener {
    inner: Arc<Inner>,
    changed: watch::Receiver<u64>,
}

impl ChangeListener {
    /// Waits until the state changes or the next scheduled change is due.
    async fn wait(&mut self) {
        let due = self.inner.with(|s, now| s.containers.next_due(now).map(|at| at.saturating_sub(now)));
        tokio::select! {
            biased;
            // `changed` cannot fail, because `inner` owns the sender.
            _ = self.changed.changed() => {}
            () = tokio::time::sleep(due.unwrap_or(CLOCK_POLL_INTERVAL).min(CLOCK_POLL_INTERVAL).max(Duration::from_millis(1))) => {}
        }
    }
}

fn summary(container: ContainerState) -> ContainerSummary {
    let ContainerState { id, name, labels, phase, health, ports, .. } = container;
    ContainerSummary { id, name, labels, phase, maybe_unhealthy: health == Health::Unhealthy, ports }
}

pub(crate) fn has_label(container: &ContainerState, label: &str) -> bool {
    match label.split_once('=') {
        Some((key, value)) => container.labels.get(key).is_some_and(|v| v == value),
        None => container.labels.contains_key(label),
    }
}
