//! Switches with which the simulation makes the embedded engine misbehave.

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
}

/// Makes an [`EmbeddedEngine`](super::EmbeddedEngine) misbehave. Clones act on the same engine.
#[derive(Clone)]
pub struct Faults {
    inner: Arc<Inner>,
}

/// What the next call suffers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fault {
    pub(crate) fail_before: Option<EngineError>,
    pub(crate) hang: bool,
    pub(crate) lose_response: bool,
    pub(crate) extra_latency: Duration,
}

/// What is to go wrong.
#[derive(Default)]
pub(crate) struct FaultPlan {
    next: BTreeMap<EngineCall, VecDeque<Fault>>,
    extra_latency: BTreeMap<EngineCall, Duration>,
    events_to_lose: u64,
    /// Containers that hang, by id, and until when.
    hanging: BTreeMap<String, Duration>,
    down: bool,
    /// Rises when the engine stops, so that older event streams end.
    epoch: u64,
    changed: bool,
}

/// Faults queued for one call.
const MAX_QUEUED_FAULTS: usize = 10_000;

// === impl EngineCall ===

impl EngineCall {
    /// All calls that an agent makes by itself for containers; what a user asks for is not among them.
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
            EngineCall::Describe => "describe itself",
            EngineCall::Pull => "pull an image",
            EngineCall::Create => "create a container",
            EngineCall::Start => "start a container",
            EngineCall::Stop => "stop a container",
            EngineCall::Remove => "remove a container",
            EngineCall::Inspect => "inspect a container",
            EngineCall::List => "list containers",
            EngineCall::Events => "tell its events",
            EngineCall::Logs => "give a container's output",
            EngineCall::Exec => "run a command in a container",
            EngineCall::NetworkList => "list networks",
            EngineCall::NetworkCreate => "create a network",
            EngineCall::NetworkRemove => "remove a network",
            EngineCall::NetworkConnect => "connect a container",
            EngineCall::PluginInspect => "look at a plugin",
            EngineCall::PluginPull => "install a plugin",
            EngineCall::PluginSet => "change a plugin's settings",
            EngineCall::PluginEnable => "enable a plugin",
            EngineCall::PluginDisable => "disable a plugin",
            EngineCall::PluginRemove => "remove a plugin",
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

    /// How much longer a container hangs.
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

    /// The next `times` calls fail with this error and do nothing.
    pub fn fail_next(&self, call: EngineCall, times: u32, error: EngineError) {
        let fault = Fault { fail_before: Some(error), ..Fault::default() };
        self.inner.with(|s, _| s.faults.queue(call, times, &fault));
    }

    /// The next `times` calls do nothing and end with a timeout, after [`CALL_TIMEOUT`](super::CALL_TIMEOUT).
    pub fn hang_next(&self, call: EngineCall, times: u32) {
        self.inner.with(|s, _| s.faults.queue(call, times, &Fault { hang: true, ..Fault::default() }));
    }

    /// The next `times` calls do their work, but the caller is told that they timed out.
    pub fn lose_response_next(&self, call: EngineCall, times: u32) {
        self.inner.with(|s, _| s.faults.queue(call, times, &Fault { lose_response: true, ..Fault::default() }));
    }

    /// From now on this call takes so much longer.
    pub fn slow(&self, call: EngineCall, by: Duration) {
        self.inner.with(|s, _| s.faults.extra_latency.insert(call, by));
    }

    /// A container ends with this code; false when no such container (id or name) runs.
    pub fn kill(&self, id_or_name: &str, exit_code: i64) -> bool {
        self.inner.with(|s, now| s.containers.kill(id_or_name, now, exit_code))
    }

    /// A container hangs for so long, as one does whose mount is on a dead server: the engine answers no call that concerns it. False
    /// when there is no such container.
    pub fn hang_container(&self, id_or_name: &str, duration: Duration) -> bool {
        self.inner.with(|s, now| {
            let Some(container) = s.containers.get(id_or_name, now) else { return false };
            s.faults.hanging.retain(|_, until| *until > now);
            s.faults.hanging.insert(container.id, now + duration);
            true
        })
    }

    /// A container's health changes; false when there is no such container.
    pub fn set_health(&self, id_or_name: &str, health: Health) -> bool {
        self.inner.with(|s, _| s.containers.set_health(id_or_name, health))
    }

    /// A container vanishes, as when somebody removes it by hand.
    pub fn remove_container(&self, id_or_name: &str) {
        self.inner.with(|s, now| s.containers.remove(id_or_name, now));
    }

    /// A plugin is enabled or disabled by hand; false when it was so, or is not there.
    pub fn set_plugin(&self, name: &str, enabled: bool) -> bool {
        self.inner.with(|s, _| s.plugins.set_enabled(name, enabled))
    }

    /// A plugin is removed by hand; false when it was not there.
    pub fn remove_plugin(&self, name: &str) -> bool {
        self.inner.with(|s, _| s.plugins.remove(name))
    }

    /// A plugin is installed by hand.
    pub fn install_plugin(&self, state: PluginState) {
        self.inner.with(|s, _| s.plugins.put(state));
    }

    /// The next events, so many, are never delivered.
    pub fn lose_events(&self, count: u64) {
        self.inner.with(|s, _| s.faults.events_to_lose = count);
    }

    /// The engine stops answering and its event streams end; its containers go on, or are killed with it.
    pub fn stop_engine(&self, kill_containers: bool) {
        self.stop_with(kill_containers.then_some(KILLED_EXIT_CODE));
    }

    /// The same, as when the machine is shut down: its containers are asked to stop before, and end with code 0.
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

    /// Everything that was in the machine's memory is gone, as after a reboot.
    pub fn lose_files(&self) {
        self.inner.files.lose_all();
    }

    /// The engine answers again.
    pub fn start_engine(&self) {
        self.inner.with(|s, _| {
            s.faults.down = false;
            s.faults.changed = true;
        });
    }

    /// Nothing goes wrong any more; a stopped engine answers again.
    pub fn clear(&self) {
        self.inner.with(|s, _| {
            let epoch = s.faults.epoch;
            s.faults = FaultPlan { epoch, changed: true, ..FaultPlan::default() };
        });
    }
}
