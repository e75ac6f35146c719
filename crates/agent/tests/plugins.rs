//! Tests of plugin tasks through the agent's public API, with a mock manager, the embedded engine and virtual time.

use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::embedded::EngineCall;
use engine::{EngineError, PluginState, Plugins as _};
use model::{PluginPrivilege, PluginSpec, RegistryAuth, Task, TaskSpec, TaskState, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::{AgentConfig, remove_everything};

const NET: &str = "net:latest";

/// Returns a task of the service `web` that runs the plugin `net` from `remote`. `n` determines the task's ID and its
/// creation time.
fn plugin(n: u8, remote: &str) -> Task {
    plugin_with(n, remote, |_| {})
}

fn plugin_with(n: u8, remote: &str, change: impl FnOnce(&mut PluginSpec)) -> Task {
    let mut plugin = PluginSpec { name: "net".into(), remote: remote.into(), ..PluginSpec::default() };
    change(&mut plugin);
    let mut task = task(n, "");
    task.spec = Arc::new(TaskSpec { runtime: plugin.into(), ..TaskSpec::default() });
    task.meta.created_at = Timestamp(u64::from(n));
    task.for_node = task.node_id.clone();
    Task { slot: 0, ..task }
}

fn of_service(c: char, task: Task) -> Task {
    Task { service_id: c.to_string().repeat(25).parse().unwrap(), ..task }
}

/// Returns the plugin's remote reference and whether it is enabled, or `None` if it is not installed.
fn net_plugin(fixture: &Fixture) -> Option<(String, bool)> {
    fixture.engine.plugins().into_iter().find(|p| p.name == NET).map(|p| (p.remote, p.enabled))
}

fn has_plugin(fixture: &Fixture, remote: &str, enabled: bool) -> bool {
    net_plugin(fixture) == Some((remote.to_owned(), enabled))
}

// Promise: plugin-life
#[tokio::test(start_paused = true)]
async fn plugin_is_installed_enabled_disabled_and_removed() {
    let fixture = Fixture::started(1).await;
    let privilege =
        PluginPrivilege { name: "network".into(), value: vec!["host".into()], ..PluginPrivilege::default() };
    let new = plugin_with(1, "registry/net:1", |p| {
        p.privileges = vec![privilege.clone()];
        p.env = vec!["DEBUG=1".into()];
        p.registry_auth = Some(RegistryAuth("e30=".into()));
    });
    fixture.manager().assign(1, vec![with_desired(new.clone(), TaskState::Ready)]);
    fixture.until_state(1, TaskState::Ready).await;
    assert!(has_plugin(&fixture, "registry/net:1", false), "{:?}", net_plugin(&fixture));
    fixture.manager().assign(1, vec![new.clone()]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(has_plugin(&fixture, "registry/net:1", true));
    assert_eq!(fixture.engine.plugins()[0].env, ["DEBUG=1"]);
    let source = fixture.engine.plugin_source(NET).unwrap();
    assert_eq!((source.privileges, source.registry_auth.as_deref()), (vec![privilege], Some("e30=")));
    let status = fixture.manager().status(&task_id(1));
    assert_eq!((status.message.as_str(), status.container, status.running_at.is_some()), ("started", None, true));
    assert!(fixture.engine.containers().is_empty());

    // A stopped task's plugin stays installed, just as a stopped task's container is kept.
    fixture.manager().assign(1, vec![with_desired(new.clone(), TaskState::Shutdown)]);
    fixture.until_state(1, TaskState::Shutdown).await;
    assert!(has_plugin(&fixture, "registry/net:1", false));
    fixture.manager().assign(1, vec![with_desired(new, TaskState::Remove)]);
    fixture.until("the plugin is removed", |w| net_plugin(w).is_none()).await;
    fixture.manager().assign(1, vec![]);
    fixture.until("the task is deleted", |w| w.agent.as_ref().unwrap().tasks().is_empty()).await;
}

// Promise: plugin-life
#[tokio::test(start_paused = true)]
async fn disabled_plugin_is_only_installed() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![plugin_with(1, "registry/net:1", |p| p.disabled = true)]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(has_plugin(&fixture, "registry/net:1", false));
    assert!(fixture.engine.faults().set_plugin(NET, true));
    fixture.until_state(1, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(1)).err, "plugin enabled");
}

// Promise: plugin-others
#[tokio::test(start_paused = true)]
async fn manual_plugin_change_fails_the_task() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    fixture.manager().assign(1, vec![plugin(1, "registry/net:1")]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(faults.set_plugin(NET, false));
    fixture.until_state(1, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(1)).err, "plugin disabled");
    // The next task enables the plugin again, or reinstalls it after a removal.
    let before = with_desired(plugin(1, "registry/net:1"), TaskState::Shutdown);
    fixture.manager().assign(1, vec![before.clone(), plugin(2, "registry/net:1")]);
    fixture.until_state(2, TaskState::Running).await;
    assert!(faults.remove_plugin(NET));
    fixture.until_state(2, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(2)).err, "plugin removed");
    fixture.manager().assign(1, vec![plugin(3, "registry/net:1")]);
    fixture.until_state(3, TaskState::Running).await;
}

// Promise: plugin-others
#[tokio::test(start_paused = true)]
async fn foreign_plugins_are_never_touched() {
    let fixture = Fixture::started(1).await;
    let manual =
        PluginState { id: "1".repeat(64), name: NET.into(), remote: "mine:1".into(), enabled: true, env: vec![] };
    fixture.engine.faults().install_plugin(manual.clone());
    fixture.manager().assign(1, vec![plugin(1, "registry/net:1")]);
    fixture.until_state(1, TaskState::Rejected).await;
    assert_eq!(fixture.manager().status(&task_id(1)).err, format!("plugin already exists: {NET}"));
    // A service cannot take over a plugin that another service installed.
    let other = |task: Task| {
        let mut task = of_service('x', task);
        Arc::make_mut(&mut task.spec).plugin_mut().unwrap().name = "log".into();
        task
    };
    fixture.manager().assign(1, vec![other(plugin(2, "registry/log:1"))]);
    fixture.until_state(2, TaskState::Running).await;
    let mut thief = other(plugin(3, "registry/log:2"));
    thief.service_id = "z".repeat(25).parse().unwrap();
    fixture.manager().assign(1, vec![other(plugin(2, "registry/log:1")), thief]);
    fixture.until_state(3, TaskState::Rejected).await;
    assert_eq!(fixture.manager().status(&task_id(3)).err, "plugin already exists: log:latest");
    fixture.manager().assign(1, vec![]);
    fixture.until("only the manually installed plugin is left", |w| w.engine.plugins() == [manual.clone()]).await;
}

// Promise: plugin-update
#[tokio::test(start_paused = true)]
async fn update_upgrades_the_plugin_in_place() {
    let fixture = Fixture::started(1).await;
    let old = || plugin_with(1, "registry/net:1", |p| p.env = vec!["A=1".into()]);
    fixture.manager().assign(1, vec![old()]);
    fixture.until_state(1, TaskState::Running).await;
    let id = fixture.engine.plugins()[0].id.clone();
    // The new task is prepared while the old one is running. The old task leaves the plugin alone and does not fail.
    let new = || plugin_with(2, "registry/net:2", |p| p.env = vec!["B=2".into()]);
    fixture.manager().assign(1, vec![old(), with_desired(new(), TaskState::Ready)]);
    fixture.until_state(2, TaskState::Ready).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
    fixture.manager().assign(1, vec![with_desired(old(), TaskState::Shutdown), with_desired(new(), TaskState::Ready)]);
    fixture.until_state(1, TaskState::Shutdown).await;
    fixture.manager().assign(1, vec![with_desired(old(), TaskState::Shutdown), new()]);
    fixture.until_state(2, TaskState::Running).await;
    assert!(has_plugin(&fixture, "registry/net:2", true));
    let now = &fixture.engine.plugins()[0];
    assert_eq!((&now.id, &now.env[..]), (&id, &["B=2".to_owned()][..]), "upgraded, not reinstalled");
    // The old task is deleted, and the plugin stays.
    fixture.manager().assign(1, vec![new()]);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(has_plugin(&fixture, "registry/net:2", true));
    // After a rename, the old plugin is removed with the last task that used it.
    let renamed = || plugin_with(3, "registry/net:2", |p| p.name = "other".into());
    fixture.manager().assign(1, vec![with_desired(new(), TaskState::Shutdown), renamed()]);
    fixture.until_state(3, TaskState::Running).await;
    fixture.manager().assign(1, vec![renamed()]);
    fixture.until("the old name is gone", |w| net_plugin(w).is_none()).await;
    assert_eq!(fixture.engine.plugins().len(), 1);
}

// Promise: plugin-update
#[tokio::test(start_paused = true)]
async fn failed_upgrade_keeps_the_old_plugin() {
    let fixture = Fixture::started(1).await;
    let old = || plugin(1, "registry/net:1");
    fixture.manager().assign(1, vec![old()]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.manager().assign(1, vec![old(), with_desired(plugin(2, "fail:pull"), TaskState::Ready)]);
    fixture.until_state(2, TaskState::Rejected).await;
    assert!(has_plugin(&fixture, "registry/net:1", true), "{:?}", net_plugin(&fixture));
    assert_eq!(fixture.manager().status(&task_id(2)).err, "error resolving plugin reference: fail:pull: not found");
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
    // If the registry is unreachable, a new task with the same remote reference uses the installed plugin.
    fixture.engine.faults().fail_next(EngineCall::PluginPull, 100, EngineError::Failed("connection refused".into()));
    fixture.manager().assign(1, vec![with_desired(old(), TaskState::Shutdown), plugin(3, "registry/net:1")]);
    fixture.until_state(3, TaskState::Running).await;
    fixture.engine.faults().clear();
    // Without an installed plugin, the pull is retried a few times and then fails.
    fixture.manager().assign(1, vec![]);
    fixture.until("the plugin is removed", |w| net_plugin(w).is_none()).await;
    fixture.engine.faults().fail_next(EngineCall::PluginPull, 100, EngineError::Failed("connection refused".into()));
    fixture.manager().assign(1, vec![plugin(5, "registry/net:1")]);
    fixture.until_state(5, TaskState::Rejected).await;
    assert_eq!(fixture.manager().status(&task_id(5)).err, "connection refused");
    fixture.engine.faults().clear();
    // A plugin that cannot be enabled fails the task with the engine's error.
    fixture.manager().assign(1, vec![plugin(4, "fail:start")]);
    fixture.until_state(4, TaskState::Failed).await;
    assert!(fixture.manager().status(&task_id(4)).err.starts_with("dial unix /run/docker/plugins/"));
}

// Promise: plugin-restart
#[tokio::test(start_paused = true)]
async fn restarted_agent_adopts_its_plugins() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![plugin(1, "registry/net:1")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.stop().await;
    // After the restart, the plugin is neither pulled nor disabled.
    fixture.engine.faults().fail_next(EngineCall::PluginPull, 1, EngineError::Failed("not again".into()));
    fixture.engine.faults().fail_next(EngineCall::PluginDisable, 1, EngineError::Failed("not again".into()));
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.manager().status(&task_id(1)).state, TaskState::Running);
    assert!(has_plugin(&fixture, "registry/net:1", true));
    fixture.engine.faults().clear();
    fixture.manager().assign(1, vec![with_desired(plugin(1, "registry/net:1"), TaskState::Shutdown)]);
    fixture.until_state(1, TaskState::Shutdown).await;
    // The service is removed while the agent is stopped.
    fixture.stop().await;
    fixture.manager().assign(1, vec![]);
    fixture.start().await;
    fixture.until("the plugin is removed", |w| net_plugin(w).is_none()).await;
}

// Promise: plugin-restart
#[tokio::test(start_paused = true)]
async fn failed_removal_is_retried_after_restart() {
    let mut fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![plugin(1, "registry/net:1")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.engine.faults().fail_next(EngineCall::PluginRemove, 2, EngineError::Failed("in use".into()));
    fixture.manager().assign(1, vec![]);
    fixture.until("the task is deleted", |w| w.agent.as_ref().unwrap().tasks().is_empty()).await;
    assert!(net_plugin(&fixture).is_some());
    fixture.stop().await;
    fixture.start().await;
    fixture.until("the plugin is removed", |w| net_plugin(w).is_none()).await;
}

// Promise: plugin-life
#[tokio::test(start_paused = true)]
async fn plugin_lifecycle_survives_any_call_fault() {
    for (n, call) in EngineCall::PLUGINS.into_iter().enumerate() {
        for kind in 0..3 {
            let fixture = Fixture::started(1).await;
            let faults = fixture.engine.faults();
            match kind {
                0 => faults.fail_next(call, 1, EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() }),
                1 => faults.hang_next(call, 1),
                _ => faults.lose_response_next(call, 1),
            }
            let task = plugin_with(1, "registry/net:1", |p| p.env = vec!["A=1".into()]);
            fixture.manager().assign(1, vec![task.clone()]);
            fixture.until_state(1, TaskState::Running).await;
            assert!(has_plugin(&fixture, "registry/net:1", true), "{n} {kind}");
            fixture.manager().assign(1, vec![with_desired(task, TaskState::Remove)]);
            fixture.until_state(1, TaskState::Shutdown).await;
            fixture.until("the plugin is removed", |w| net_plugin(w).is_none()).await;
        }
    }
}

// Promise: plugin-restart
#[tokio::test(start_paused = true)]
async fn leaving_removes_only_owned_plugins() {
    let mut fixture = Fixture::started(1).await;
    let manual = PluginState { id: "1".repeat(64), name: "hand:latest".into(), ..PluginState::default() };
    fixture.engine.faults().install_plugin(manual.clone());
    fixture.manager().assign(1, vec![plugin(1, "registry/net:1")]);
    fixture.until_state(1, TaskState::Running).await;
    fixture.stop().await;
    // Another node on the same engine has nothing to remove.
    let other = AgentConfig::new(node_id(2), "/agent/other".into());
    remove_everything(&other, &fixture.env, &fixture.engine).await.unwrap();
    assert!(fixture.engine.plugin(NET).await.unwrap().is_some());
    // After a failed removal, the node still owns the plugin, so a second attempt removes it.
    fixture.engine.faults().fail_next(EngineCall::PluginRemove, 1, EngineError::Failed("in use".into()));
    remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap_err();
    assert!(fixture.engine.plugin(NET).await.unwrap().is_some());
    remove_everything(&fixture.config, &fixture.env, &fixture.engine).await.unwrap();
    assert_eq!(fixture.engine.plugins(), [manual]);
    assert_eq!(fixture.env.disk.read(&fixture.config.state_file).await.unwrap(), None);
}

// Promise: plugin-others
#[tokio::test(start_paused = true)]
async fn plugin_installed_manually_during_outage_is_kept() {
    let fixture = Fixture::started(1).await;
    let faults = fixture.engine.faults();
    let unavailable = EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() };
    faults.fail_next(EngineCall::PluginPull, 3, unavailable);
    fixture.manager().assign(1, vec![plugin(1, "registry/net:1")]);
    fixture.until("a pull has failed", |w| !w.manager().status(&task_id(1)).err.is_empty()).await;
    let manual =
        PluginState { id: "1".repeat(64), name: NET.into(), remote: "mine:1".into(), enabled: true, env: vec![] };
    faults.install_plugin(manual.clone());
    fixture.until_state(1, TaskState::Rejected).await;
    assert_eq!(fixture.manager().status(&task_id(1)).err, format!("plugin already exists: {NET}"));
    fixture.manager().assign(1, vec![]);
    fixture.until("the task is deleted", |w| w.agent.as_ref().unwrap().tasks().is_empty()).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.engine.plugins(), [manual]);
}

/// The clocks of successive leaders can differ, so a later task may have an earlier creation time.
// Promise: plugin-update
#[tokio::test(start_paused = true)]
async fn newer_spec_wins_plugin_despite_clock_skew() {
    let fixture = Fixture::started(1).await;
    let old = || Task { spec_version: 1, ..plugin(9, "registry/net:1") };
    let new = || Task { spec_version: 2, ..plugin(2, "registry/net:2") };
    fixture.manager().assign(1, vec![old()]);
    fixture.until_state(9, TaskState::Running).await;
    fixture.manager().assign(1, vec![old(), new()]);
    fixture.until_state(2, TaskState::Running).await;
    assert!(has_plugin(&fixture, "registry/net:2", true), "{:?}", net_plugin(&fixture));
    assert_eq!(fixture.manager().status(&task_id(9)).state, TaskState::Running);
}
