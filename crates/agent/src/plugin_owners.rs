//! Tracks which engine plugins belong to which service. Plugins have no labels, so this is the only record of
//! ownership. The agent saves the record before it installs a plugin. This module does no I/O.

use engine::PluginState;
use model::{ServiceId, Task, TaskId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A plugin that was installed for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnedPlugin {
    /// The service that owns the plugin.
    pub(crate) service: ServiceId,
    /// The task that most recently installed or upgraded the plugin.
    pub(crate) task: TaskId,
    /// The engine's plugin ID; `None` while it is unknown whether the installation succeeded.
    pub(crate) id: Option<String>,
    /// The registry reference that a task last asked to install.
    pub(crate) remote: String,
    /// Whether it is being removed.
    #[serde(skip)]
    pub(crate) removing: bool,
}

/// The owned plugins, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct OwnedPlugins(pub(crate) BTreeMap<String, OwnedPlugin>);

/// A task's request to install or upgrade a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PluginClaim {
    pub(crate) name: String,
    pub(crate) service: ServiceId,
    pub(crate) task: TaskId,
    /// The remote reference to install.
    pub(crate) remote: String,
    /// The plugin that is currently installed under this name.
    pub(crate) found: Option<PluginState>,
}

/// The result of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimOutcome {
    /// The task now owns the plugin.
    Granted,
    /// A newer task of the service owns it.
    Superseded,
    /// The name belongs to another service or to a manually installed plugin.
    Taken,
    /// The plugin is being removed. Retry later.
    Removing,
}

// === impl OwnedPlugins ===

impl OwnedPlugins {
    /// Assigns the plugin to the claiming task if possible. `supersedes` returns whether a task is active and newer
    /// than the claimant.
    pub(crate) fn claim(&mut self, claim: PluginClaim, supersedes: impl Fn(&TaskId) -> bool) -> ClaimOutcome {
        let PluginClaim { name, service, task, remote, found } = claim;
        match self.0.get(&name) {
            Some(owned) if owned.removing => return ClaimOutcome::Removing,
            Some(owned) if owned.service != service => return ClaimOutcome::Taken,
            Some(owned) if owned.task != task && supersedes(&owned.task) => return ClaimOutcome::Superseded,
            // A user replaced the service's plugin with another one.
            Some(owned) if !owned.matches(found.as_ref()) => return ClaimOutcome::Taken,
            None if found.is_some() => return ClaimOutcome::Taken,
            _ => {}
        }
        let id = found.map(|plugin| plugin.id);
        self.0.insert(name, OwnedPlugin { service, task, id, remote, removing: false });
        ClaimOutcome::Granted
    }

    /// Records the result of a task's installation attempt. `id` is the plugin's ID, or `None` if it was not installed.
    pub(crate) fn record_install(&mut self, name: &str, task: &TaskId, id: Option<String>) {
        let Some(owned) = self.0.get_mut(name).filter(|o| o.task == *task) else { return };
        if id.is_some() || owned.id.is_some() {
            owned.id = id;
        } else {
            self.0.remove(name);
        }
    }

    /// Returns the plugins that no task in `needing` uses, except those that are already being removed.
    pub(crate) fn unneeded<'a>(&self, needing: impl Iterator<Item = &'a Task> + Clone) -> Vec<String> {
        let needed = |name: &str, owned: &OwnedPlugin| {
            let provides =
                |t: &Task| t.service_id == owned.service && t.spec.plugin().is_some_and(|p| p.local_name() == name);
            needing.clone().any(provides)
        };
        let idle = self.0.iter().filter(|(name, owned)| !owned.removing && !needed(name, owned));
        idle.map(|(name, _)| name.clone()).collect()
    }
}

// === impl OwnedPlugin ===

impl OwnedPlugin {
    /// Returns whether `found`, the plugin now installed under this name, is consistent with this record. `None`
    /// (nothing is installed) always matches.
    pub(crate) fn matches(&self, found: Option<&PluginState>) -> bool {
        match (&self.id, found) {
            (Some(own), Some(found)) => *own == found.id,
            // The ID is unknown because the install call's response was lost. Assume that the call installed `found` if
            // `found` came from the requested registry reference.
            (None, Some(found)) => found.is_from(&self.remote),
            (_, None) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{task_id, test_plugin_task};

    fn service(c: char) -> ServiceId {
        c.to_string().repeat(25).parse().unwrap()
    }

    fn claim(owned: &mut OwnedPlugins, service_name: char, task: u8, found: Option<&str>) -> ClaimOutcome {
        let claim = PluginClaim {
            name: "net:latest".into(),
            service: service(service_name),
            task: task_id(task),
            remote: "registry/net:1".into(),
            found: found.map(|id| installed(id, "registry/net:1")),
        };
        // Tasks with higher numbers are newer, and those above 100 have ended.
        owned.claim(claim, |other| *other > task_id(task) && *other < task_id(100))
    }

    fn installed(id: &str, remote: &str) -> PluginState {
        PluginState { id: id.into(), remote: remote.into(), ..PluginState::default() }
    }

    // Promise: plugin-others
    #[test]
    fn unconfirmed_install_matches_only_its_remote() {
        let mut owned = OwnedPlugins::default();
        assert_eq!(claim(&mut owned, 'a', 1, None), ClaimOutcome::Granted);
        let plugin = &owned.0["net:latest"];
        assert!(plugin.matches(Some(&installed("x", "registry/net:1"))) && plugin.matches(None));
        assert!(!plugin.matches(Some(&installed("x", "registry/net:2"))));
        owned.record_install("net:latest", &task_id(1), Some("x".into()));
        assert!(owned.0["net:latest"].matches(Some(&installed("x", "registry/net:2"))), "an upgrade keeps the ID");
    }

    // Promise: plugin-others
    #[test]
    fn only_the_owning_service_can_claim_a_plugin() {
        let mut owned = OwnedPlugins::default();
        assert_eq!(claim(&mut owned, 'a', 1, Some("hand")), ClaimOutcome::Taken, "installed manually");
        assert_eq!(claim(&mut owned, 'a', 1, None), ClaimOutcome::Granted);
        assert_eq!(claim(&mut owned, 'b', 2, None), ClaimOutcome::Taken, "claimed by another service");
        owned.record_install("net:latest", &task_id(1), Some("x".into()));
        assert_eq!(claim(&mut owned, 'a', 3, Some("x")), ClaimOutcome::Granted, "a newer task takes it over");
        assert_eq!(claim(&mut owned, 'a', 1, Some("x")), ClaimOutcome::Superseded, "the older task cannot reclaim it");
        assert_eq!(claim(&mut owned, 'a', 3, Some("y")), ClaimOutcome::Taken, "replaced manually");
        assert_eq!(claim(&mut owned, 'a', 3, None), ClaimOutcome::Granted, "removed manually");
        owned.0.get_mut("net:latest").unwrap().removing = true;
        assert_eq!(claim(&mut owned, 'a', 3, None), ClaimOutcome::Removing);
    }

    #[test]
    fn ended_task_loses_its_claim() {
        let mut owned = OwnedPlugins::default();
        assert_eq!(claim(&mut owned, 'a', 101, None), ClaimOutcome::Granted);
        assert_eq!(claim(&mut owned, 'a', 1, Some("x")), ClaimOutcome::Granted);
    }

    // Promise: plugin-others
    #[test]
    fn failed_install_releases_the_claim() {
        let mut owned = OwnedPlugins::default();
        claim(&mut owned, 'a', 1, None);
        owned.record_install("net:latest", &task_id(2), None);
        assert_eq!(owned.0.len(), 1, "a report from another task is ignored");
        owned.record_install("net:latest", &task_id(1), None);
        assert_eq!(owned, OwnedPlugins::default());
        assert_eq!(claim(&mut owned, 'a', 1, Some("hand")), ClaimOutcome::Taken);
    }

    #[test]
    fn plugin_without_tasks_is_unneeded() {
        let mut owned = OwnedPlugins::default();
        let task = test_plugin_task(1, "net", "registry/net:1");
        let id = task.service_id.clone();
        let (name, remote) = ("net:latest".into(), "registry/net:1".into());
        owned.claim(PluginClaim { name, service: id, task: task.id.clone(), remote, found: None }, |_| false);
        assert_eq!(owned.unneeded([&task].into_iter()), Vec::<String>::new());
        let other = Task { service_id: service('z'), ..task.clone() };
        let renamed = Task { spec: test_plugin_task(1, "other", "registry/net:1").spec, ..task };
        assert_eq!(owned.unneeded([&other, &renamed].into_iter()), ["net:latest"]);
        owned.0.get_mut("net:latest").unwrap().removing = true;
        assert_eq!(owned.unneeded(std::iter::empty()), Vec::<String>::new(), "a removal is not started twice");
    }
}
