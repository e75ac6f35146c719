//! Tests of services whose tasks are engine plugins. `scenarios/plugins.txt` covers their life cycle.

use crate::common::World;
use model::{Mode, PluginPrivilege, PluginSpec, RegistryAuth, ServiceId, TaskId, TaskSpec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A description of a change, the change itself, and whether it replaces the tasks.
type Change = (&'static str, fn(&mut PluginSpec), bool);

fn plugin() -> TaskSpec {
    let plugin = PluginSpec { name: "net".into(), remote: "registry/net:1".into(), ..PluginSpec::default() };
    TaskSpec { runtime: plugin.into(), ..TaskSpec::default() }
}

fn running(world: &World, id: &ServiceId) -> BTreeSet<TaskId> {
    world.running(id).iter().map(|t| t.id.clone()).collect()
}

// Promise: plugin-update
#[test]
fn any_change_except_credentials_replaces_plugin() {
    let mut world = World::with_nodes(2);
    let id = world.create_service_with("net", 0, plugin(), |s| s.mode = Mode::Global);
    world.settle();
    let changes: [Change; 6] = [
        ("credentials", |p| p.registry_auth = Some(RegistryAuth("e30=".into())), false),
        ("name", |p| p.name = "other".into(), true),
        ("remote", |p| p.remote = "registry/net:2".into(), true),
        ("privileges", |p| p.privileges.push(PluginPrivilege::default()), true),
        ("environment", |p| p.env.push("A=1".into()), true),
        ("disabled", |p| p.disabled = true, true),
    ];
    for (case, change, replaces) in changes {
        let before = running(&world, &id);
        assert_eq!(before.len(), 2, "{case}");
        world.change_service(&id, |s| change(Arc::make_mut(&mut s.task).plugin_mut().expect("a plugin spec")));
        world.settle();
        let now = running(&world, &id);
        assert_eq!(now.len(), 2, "{case}");
        assert_eq!(now.is_disjoint(&before), replaces, "{case}");
    }
}
