//! The embedded engine's plugins. They are in-memory records and run no code. Each enabled plugin is reported as a
//! volume driver.
//!
//! A plugin's remote reference selects its [`behavior`](super::behavior): `fail:pull` cannot be pulled, `fail:start`
//! cannot be enabled, and `slow:MS` takes that long to pull.

use super::behavior::Behavior;
use super::faults::EngineCall;
use super::{EmbeddedEngine, State};
use crate::plugins::check_name;
use crate::{EngineError, PluginSource, PluginState, Plugins};
use async_trait::async_trait;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of plugins per engine.
pub const MAX_PLUGINS: usize = 100;
/// Simulated latency of each call except a pull.
const LATENCY: Duration = Duration::from_millis(10);

/// All plugins by name.
#[derive(Default)]
pub(crate) struct PluginTable(BTreeMap<String, PluginRecord>);

struct PluginRecord {
    state: PluginState,
    source: PluginSource,
}

fn no_such_plugin(name: &str) -> EngineError {
    EngineError::NotFound(format!("plugin {name:?} not found"))
}

// === impl PluginTable ===

impl PluginTable {
    fn get_mut(&mut self, name: &str) -> Result<&mut PluginRecord, EngineError> {
        self.0.get_mut(name).ok_or_else(|| no_such_plugin(name))
    }

    /// Like `get_mut`, but fails if the plugin is enabled.
    fn disabled_mut(&mut self, name: &str) -> Result<&mut PluginRecord, EngineError> {
        let record = self.get_mut(name)?;
        if record.state.enabled {
            return Err(EngineError::Failed(format!("plugin {name} is enabled: disable it first")));
        }
        Ok(record)
    }

    fn install(&mut self, id: String, name: &str, source: &PluginSource) -> Result<(), EngineError> {
        if self.0.contains_key(name) {
            return Err(EngineError::Conflict(format!("plugin {name} already exists")));
        }
        if self.0.len() >= MAX_PLUGINS {
            return Err(EngineError::Failed(format!("--engine embedded allows at most {MAX_PLUGINS} plugins")));
        }
        let (name, remote) = (name.to_owned(), source.remote.clone());
        let state = PluginState { id, name: name.clone(), remote, ..PluginState::default() };
        self.0.insert(name, PluginRecord { state, source: source.clone() });
        Ok(())
    }

    pub(crate) fn set_enabled(&mut self, name: &str, enabled: bool) -> bool {
        self.0.get_mut(name).is_some_and(|r| std::mem::replace(&mut r.state.enabled, enabled) != enabled)
    }

    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    /// Returns every enabled plugin as a volume driver.
    pub(super) fn volume_drivers(&self) -> impl Iterator<Item = (String, String)> {
        self.0.values().filter(|r| r.state.enabled).map(|r| ("Volume".to_owned(), r.state.name.clone()))
    }

    pub(crate) fn put(&mut self, state: PluginState) {
        self.0.insert(state.name.clone(), PluginRecord { state, source: PluginSource::default() });
    }
}

// === impl EmbeddedEngine ===

impl EmbeddedEngine {
    /// Returns all plugins, bypassing injected faults. For tests and invariant checks.
    pub fn plugins(&self) -> Vec<PluginState> {
        self.inner.with(|s, _| s.plugins.0.values().map(|r| r.state.clone()).collect())
    }

    /// Returns the source that a plugin was last pulled from.
    pub fn plugin_source(&self, name: &str) -> Option<PluginSource> {
        self.inner.with(|s, _| s.plugins.0.get(name).map(|r| r.source.clone()))
    }

    async fn plugin_call<T>(
        &self,
        call: EngineCall,
        name: &str,
        work: impl FnOnce(&mut PluginTable) -> Result<T, EngineError> + Send,
    ) -> Result<T, EngineError> {
        check_name(name)?;
        self.call(call, LATENCY, |s: &mut State, _| work(&mut s.plugins)).await
    }

    async fn plugin_pull(
        &self,
        name: &str,
        source: &PluginSource,
        work: impl FnOnce(&mut PluginTable) -> Result<(), EngineError> + Send,
    ) -> Result<(), EngineError> {
        check_name(name)?;
        check_name(&source.remote)?;
        let behavior = Behavior::for_image(&source.remote);
        self.call(EngineCall::PluginPull, behavior.pull_duration, |s, _| {
            if behavior.image_missing {
                return Err(EngineError::NotFound(format!(
                    "error resolving plugin reference: {}: not found",
                    source.remote
                )));
            }
            work(&mut s.plugins)
        })
        .await
    }
}

#[async_trait]
impl Plugins for EmbeddedEngine {
    async fn plugin(&self, name: &str) -> Result<Option<PluginState>, EngineError> {
        self.plugin_call(EngineCall::PluginInspect, name, |p| Ok(p.0.get(name).map(|r| r.state.clone()))).await
    }

    async fn plugin_install(&self, name: &str, source: &PluginSource) -> Result<(), EngineError> {
        let id = self.new_id();
        self.plugin_pull(name, source, |p| p.install(id, name, source)).await
    }

    async fn plugin_upgrade(&self, name: &str, source: &PluginSource) -> Result<(), EngineError> {
        self.plugin_pull(name, source, |p| {
            let record = p.disabled_mut(name)?;
            record.source = source.clone();
            record.state.remote.clone_from(&source.remote);
            Ok(())
        })
        .await
    }

    async fn plugin_set(&self, name: &str, env: &[String]) -> Result<(), EngineError> {
        self.plugin_call(EngineCall::PluginSet, name, |p| {
            p.disabled_mut(name)?.state.env = env.to_vec();
            Ok(())
        })
        .await
    }

    async fn plugin_enable(&self, name: &str) -> Result<(), EngineError> {
        self.plugin_call(EngineCall::PluginEnable, name, |p| {
            let record = p.get_mut(name)?;
            if record.state.enabled {
                return Err(EngineError::Conflict(format!("already enabled: plugin {name} is enabled")));
            }
            if Behavior::for_image(&record.state.remote).start_fails {
                return Err(EngineError::Failed(
                    "dial unix /run/docker/plugins/plugin.sock: connect: no such file".into(),
                ));
            }
            record.state.enabled = true;
            Ok(())
        })
        .await
    }

    async fn plugin_disable(&self, name: &str) -> Result<(), EngineError> {
        self.plugin_call(EngineCall::PluginDisable, name, |p| {
            p.set_enabled(name, false);
            Ok(())
        })
        .await
    }

    async fn plugin_remove(&self, name: &str) -> Result<(), EngineError> {
        self.plugin_call(EngineCall::PluginRemove, name, |p| {
            p.remove(name);
            Ok(())
        })
        .await
    }
}
