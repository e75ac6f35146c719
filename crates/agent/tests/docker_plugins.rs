//! Tests a plugin task on a real dockerd: install, enable, upgrade, disable and remove. The registry runs in this
//! process on 127.0.0.1, where Docker does not require TLS.

#![allow(clippy::disallowed_methods)] // the test runs its own registry

use crate::common::docker::{host, sh};
use crate::common::registry::Registry;
use crate::common::{Fixture, task, task_id, with_desired};
use engine::{DockerEngine, DockerOptions, Engine, Plugins as _};
use model::{PluginPrivilege, PluginSpec, RegistryAuth, Task, TaskSpec, TaskState, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_agent::remove_everything;
use tokio::time::Instant;

fn plugin(n: u8, name: &str, remote: &str, change: impl FnOnce(&mut PluginSpec)) -> Task {
    let mut plugin = PluginSpec { name: name.into(), remote: remote.into(), ..PluginSpec::default() };
    change(&mut plugin);
    let mut task = task(n, "");
    task.spec = Arc::new(TaskSpec { runtime: plugin.into(), ..TaskSpec::default() });
    task.meta.created_at = Timestamp(u64::from(n));
    task
}

// Promise: plugin-life
#[tokio::test(flavor = "multi_thread")]
#[ignore = "requires Docker"]
async fn plugin_is_installed_upgraded_and_removed() {
    let registry = Registry::start().await;
    let engine = Arc::new(DockerEngine::new(&DockerOptions { host: host(), ..DockerOptions::default() }).unwrap());
    let name = format!("swarmlite-test-{}:latest", std::process::id());
    let (first, second) = (registry.reference("1"), registry.reference("2"));
    let mut fixture = Fixture::new(1);
    fixture.agent = Some(fixture.agent_on(fixture.config.clone(), engine.clone()).await);

    let one = || {
        plugin(1, &name, &first, |p| {
            p.env = vec!["LEVEL=high".into()];
            // Base64 of `{"username":"u","password":"hunter2"}`.
            p.registry_auth = Some(RegistryAuth("eyJ1c2VybmFtZSI6InUiLCJwYXNzd29yZCI6Imh1bnRlcjIifQ==".into()));
        })
    };
    fixture.manager().assign(1, vec![one()]);
    fixture.until_state(1, TaskState::Running).await;
    let installed = engine.plugin(&name).await.unwrap().unwrap();
    assert_eq!(
        (installed.enabled, installed.remote.as_str(), &installed.env[..]),
        (true, &first[..], &["LEVEL=high".to_owned()][..])
    );
    assert!(registry.received_credentials(), "the pull must send the credentials");
    let described = engine.describe().await.unwrap().engine.plugins;
    assert!(
        described.contains(&("Volume".into(), name.clone())),
        "the node has an additional volume driver: {described:?}"
    );

    // The second version requires a privilege that is not granted, so the first keeps running.
    let greedy = || plugin(2, &name, &second, |_| {});
    fixture.manager().assign(1, vec![one(), with_desired(greedy(), TaskState::Ready)]);
    fixture.until_state(2, TaskState::Rejected).await;
    let err = fixture.manager().status(&task_id(2)).err;
    assert!(err.starts_with("incorrect privileges"), "{err}");
    assert!(engine.plugin(&name).await.unwrap().unwrap().enabled);

    // With the privilege granted, the second version replaces the first. The old task stops before the new one starts.
    let privilege = PluginPrivilege { name: "network".into(), description: String::new(), value: vec!["host".into()] };
    let two = || plugin(3, &name, &second, |p| p.privileges = vec![privilege.clone()]);
    fixture.manager().assign(1, vec![with_desired(one(), TaskState::Shutdown), two()]);
    fixture.until_state(3, TaskState::Running).await;
    let now = engine.plugin(&name).await.unwrap().unwrap();
    assert_eq!((now.id, now.enabled, now.remote), (installed.id, true, second.clone()));
    assert_eq!(now.env, ["LEVEL=low"], "a setting that is no longer specified returns to its default");

    // Disabling the plugin manually fails the task with a clear error.
    sh(&format!("docker plugin disable {name}"));
    fixture.until_state(3, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(3)).err, "plugin disabled");

    // A restarted agent removes the plugin once no task needs it.
    let four = || Task { id: task_id(4), ..two() };
    fixture.manager().assign(1, vec![four()]);
    fixture.until_state(4, TaskState::Running).await;
    fixture.stop().await;
    fixture.agent = Some(fixture.agent_on(fixture.config.clone(), engine.clone()).await);
    fixture.manager().assign(1, vec![with_desired(four(), TaskState::Shutdown)]);
    fixture.until_state(4, TaskState::Shutdown).await;
    assert!(!engine.plugin(&name).await.unwrap().unwrap().enabled);
    fixture.manager().assign(1, vec![]);
    let waited = Instant::now();
    while engine.plugin(&name).await.unwrap().is_some() {
        assert!(waited.elapsed() < Duration::from_secs(30), "the plugin was not removed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The task is rejected if its plugin is not in the registry.
    fixture.manager().assign(1, vec![plugin(5, &name, &registry.reference("none"), |_| {})]);
    fixture.until_state(5, TaskState::Rejected).await;
    fixture.stop().await;
    remove_everything(&fixture.config, &fixture.env, &*engine).await.unwrap();
}
