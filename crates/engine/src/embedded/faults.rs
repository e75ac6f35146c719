//! Fault injection for the embedded engine, used by the simulation.

use super::Inner;
use super::containers::KILLED_EXIT_CODE;
use crate::{EngineError, Health, PluginState};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The calls of the [`Engine`](crate::Engine) trait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EngineCall {
    /// `describe`
    Describe,
    /// `pull`
    Pull,
    /// `create`
    Create,
    /// `start`
    Start,
    /// `stop`
    Stop,
    /// `remove`
    Remove,
    /// `inspect`
    Inspect,
    /// `list`
    List,
    /// `events`
    Events,
    /// `logs`
    Logs,
    /// The calls of [`Execs`](crate::Execs)
    Exec,
    /// `networks`
    NetworkList,
    /// `network_create`
    NetworkCreate,
    /// `network_remove`
    NetworkRemove,
    /// `network_connect`
    NetworkConnect,
    /// `plugin`
    PluginInspect,
    /// `plugin_install` and `plugin_upgrade`
    PluginPull,
    /// `plugin_set`
    PluginSet,
    /// `plugin_enable`
    PluginEnable,
    /// `plugin_disable`
    PluginDisable,
    /// `plugin_remove`
    PluginRemove,
    /// The calls of [`Volumes`](crate::Volumes)
    Volume,
}

/// A handle for injecting faults into an [`EmbeddedEngine`](super::EmbeddedEngine). Clones act on the same engine.
#[derive(Clone)]
pub struct Faults {
    inner: Arc<Inner>,
}

/// The fault to inject into one call.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fault {
    pub(crate) fail_before: Option<EngineError>,
    pub(crate) hang: bool,
    pub(crate) panic: bool,
    pub(crate) lose_response: bool,
    pub(crate) extra_latency: Duration,
}

/// All pending faults.
#[derive(Default)]
pub(crate) struct FaultPlan {
    next: BTreeMap<EngineCall, VecDeque<Fault>>,
    extra_latency: BTreeMap<EngineCall, Duration>,
    events_to_lose: u64,
    /// Hung containers by ID, with the time at which each recovers.
    hanging: BTreeMap<String, Duration>,
    down: bool,
    /// Incremented when the engine stops, which ends existing event streams.
    epoch: u64,
    changed: bool,
}

/// Maximum number of faults queued per call.
const MAX_QUEUED_FAULTS: usize = 10_000;

// === impl EngineCall ===

impl EngineCall {
    /// The container calls that an agent makes on its own. Excludes exec, which only users trigger.
    pub const ALL: [EngineCall; 10] = [
        EngineCall::Describe,
        EngineCall::Pull,
        EngineCall::Create,
        EngineCall::Start,
        EngineCall::Stop,
        EngineCall::Remove,
        EngineCall::Inspect,
        EngineCall::List,
        EngineCall::Events,
        EngineCall::Logs,
    ];

    /// All calls that an agent makes for networks.
    pub const NETWORKS: [EngineCall; 4] =
        [EngineCall::NetworkList, EngineCall::NetworkCreate, EngineCall::NetworkRemove, EngineCall::NetworkConnect];

    /// All calls that an agent makes for plugins.
    pub const PLUGINS: [EngineCall; 6] = [
        EngineCall::PluginInspect,
        EngineCall::PluginPull,
        EngineCall::PluginSet,
        EngineCall::PluginEnable,
        EngineCall::PluginDisable,
        EngineCall::PluginRemove,
    ];

    pub(crate) fn verb(self) -> &'static str {
        match self {
            EngineCall::Describe => "report system info",
            EngineCall::Pull => "pull an image",
            EngineCall::Create => "create a container",
            EngineCall::Start => "start a container",
            EngineCall::Stop => "stop a container",
            EngineCall::Remove => "remove a container",
            EngineCall::Inspect => "inspect a container",
            EngineCall::List => "list containers",
            EngineCall::Events => "stream events",
            EngineCall::Logs => "read container logs",
            EngineCall::Exec => "run a command in a container",
            EngineCall::NetworkList => "list networks",
            EngineCall::NetworkCreate => "create a network",
            EngineCall::NetworkRemove => "remove a network",
            EngineCall::NetworkConnect => "connect a container",
            EngineCall::PluginInspect => "inspect a plugin",
            EngineCall::PluginPull => "install a plugin",
            EngineCall::PluginSet => "change a plugin's settings",
            EngineCall::PluginEnable => "enable a plugin",
            EngineCall::PluginDisable => "disable a plugin",
            EngineCall::PluginRemove => "remove a plugin",
            EngineCall::Volume => "access a volume",
        }
    }
}

// === impl FaultPlan ===

impl FaultPlan {
    pub(crate) fn next(&mut self, call: EngineCall) -> Fault {
        let mut fault = self.next.get_mut(&call).and_then(VecDeque::pop_front).unwrap_or_default();
        fault.extra_latency = self.extra_latency.get(&call).copied().unwrap_or_default();
        fault
    }

    pub(crate) fn is_down(&self) -> bool {
        self.down
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn loses_event(&mut self) -> bool {
        let lost = self.events_to_lose > 0;
        self.events_to_lose = self.events_to_lose.saturating_sub(1);
        lost
    }

    /// Returns how much longer a container will hang.
    pub(crate) fn hangs_for(&self, id: &str, now: Duration) -> Duration {
        self.hanging.get(id).map_or(Duration::ZERO, |until| until.saturating_sub(now))
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    fn queue(&mut self, call: EngineCall, times: u32, fault: &Fault) {
        let queue = self.next.entry(call).or_default();
        queue.extend((0..times).map(|_| fault.clone()));
        queue.truncate(MAX_QUEUED_FAULTS);
    }
}

// === impl Faults ===

impl Faults {
    pub(crate) fn new(inner: Arc<Inner>) -> Faults {
        Faults { inner }
    }

    /// Makes the next `times` calls fail with this error. The calls have no effect.
    pub fn fail_next(&self, call: EngineCall, times: u32, error: EngineError) {
        let fault = Fault { fail_before: Some(error), ..Fault::default() };
        self.inner.with(|s, _| s.faults.queue(call, times, &fault));
    }

    /// Makes the next `times` calls time out after [`CALL_TIMEOUT`](super::CALL_TIMEOUT). The calls have no effect.
    pub fn hang_next(&self, call: EngineCall, times: u32) {
        self.inner.with(|s, _| s.faults.queue(call, times, &Fault { hang: true, ..Fault::default() }));
    }

    /// Makes the next `times` calls panic, as a bug in the engine's client would.
    pub fn panic_next(&self, call: EngineCall, times: u32) {
        self.inner.with(|s, _| s.faults.queue(call, times, &Fault { panic: true, ..Fault::default() }));
    }

    /// Makes the next `times` calls take effect but report a timeout.
    pub fn lose_response_next(&self, call: EngineCall, times: u32) {
        self.inner.with(|s, _| s.faults.queue(call, times, &Fault { lose_response: true, ..Fault::default() }));
    }

    /// Adds latency to all future calls of this kind.
    pub fn slow(&self, call: EngineCall, by: Duration) {
        self.inner.with(|s, _| s.faults.extra_latency.insert(call, by));
    }

    /// Terminates a container with this exit code. Returns `false` if it is not running.
    pub fn kill(&self, id_or_name: &str, exit_code: i64) -> bool {
        self.inner.with(|s, now| s.containers.kill(id_or_name, now, exit_code))
    }

    /// Blocks all calls for one container for `duration`, as if it had a mount from an unresponsive file server.
    /// Returns `false` if the container does not exist.
    pub fn hang_container(&self, id_or_name: &str, duration: Duration) -> bool {
        self.inner.with(|s, now| {
            let Some(container) = s.containers.get(id_or_name, now) else { return false };
            s.faults.hanging.retain(|_, until| *until > now);
            s.faults.hanging.insert(container.id, now + duration);
            true
        })
    }

    /// Sets a container's health. Returns `false` if the container does not exist.
    pub fn set_health(&self, id_or_name: &str, health: Health) -> bool {
        self.inner.with(|s, _| s.containers.set_health(id_or_name, health))
    }

    /// Removes a container, as a user could do manually.
    pub fn remove_container(&self, id_or_name: &str) {
        self.inner.with(|s, now| s.containers.remove(id_or_name, now));
    }

    /// Enables or disables a plugin, as a user could. Returns `false` if it is missing or already in that state.
    pub fn set_plugin(&self, name: &str, enabled: bool) -> bool {
        self.inner.with(|s, _| s.plugins.set_enabled(name, enabled))
    }

    /// Removes a plugin, as a user could. Returns `false` if it does not exist.
    pub fn remove_plugin(&self, name: &str) -> bool {
        self.inner.with(|s, _| s.plugins.remove(name))
    }

    /// Installs a plugin, as a user could.
    pub fn install_plugin(&self, state: PluginState) {
        self.inner.with(|s, _| s.plugins.put(state));
    }

    /// Drops the next `count` events.
    pub fn lose_events(&self, count: u64) {
        self.inner.with(|s, _| s.faults.events_to_lose = count);
    }

    /// Stops the engine: calls fail and event streams end. Containers keep running unless `kill_containers` is set.
    pub fn stop_engine(&self, kill_containers: bool) {
        self.stop_with(kill_containers.then_some(KILLED_EXIT_CODE));
    }

    /// Stops the engine as in a host shutdown: its containers stop gracefully first and exit with code 0.
    pub fn shut_down(&self) {
        self.stop_with(Some(0));
    }

    fn stop_with(&self, exit_code: Option<i64>) {
        self.inner.with(|s, now| {
            s.faults.down = true;
            s.faults.epoch += 1;
            s.faults.changed = true;
            if let Some(code) = exit_code {
                s.containers.kill_all(now, code);
            }
            s.containers.clear_events();
        });
    }

    /// Discards all in-memory container files, as a reboot does.
    pub fn lose_files(&self) {
        self.inner.files.lose_all();
    }

    /// Restarts a stopped engine.
    pub fn start_engine(&self) {
        self.inner.with(|s, _| {
            s.faults.down = false;
            s.faults.changed = true;
        });
    }

    /// Clears all faults and restarts a stopped engine.
    pub fn clear(&self) {
        self.inner.with(|s, _| {
            let epoch = s.faults.epoch;
            s.faults = FaultPlan { epoch, changed: true, ..FaultPlan::default() };
        });
    }
}
