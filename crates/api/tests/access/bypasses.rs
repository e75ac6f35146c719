//! The ways in which the restrictions of similar products were bypassed, and those that names and labels invite.

use super::{
    ADMIN, OTHER, Team, assert_denied, assert_names, bind_mount, compose, container, encode, exec_id, image, merged,
    object, service, volume,
};
use engine::{Execs as _, NewExec};
use features::access::{Scope, grants};
use model::{STACK_LABEL, Timestamp};
use serde_json::{Value, json};
use store::StoreClient as _;

/// portainer/portainer#1762
#[tokio::test]
async fn bind_mount_cannot_be_added_by_editing_a_service() {
    let team = Team::new().await;
    let ci = team.user("ci");
    ci.create("shop_web", json!({})).await.ok(201);
    for kind in ["bind", "BIND", ""] {
        let mounts = container(json!({"Mounts": [{"Type": kind, "Source": "/etc", "Target": "/data"}]}));
        assert_denied(ci.update("services", &service("shop_web", mounts), "").await, "bind mount", ADMIN);
    }
}

/// portainer/portainer#2506 and #3231
#[tokio::test]
async fn bind_mount_cannot_be_deployed_in_a_stack() {
    let team = Team::new().await;
    let before = team.objects();
    for mount in [json!("/home:/data"), json!({"type": "bind", "source": "/var/run/docker.sock", "target": "/s"})] {
        let file = merged(compose("shop", 8080), json!({"services": {"web": {"volumes": [mount]}}}));
        assert_names(&team.user("ci").deploy("shop", &file, false).await.error, "bind mount", ADMIN);
    }
    assert!(team.objects() == before);
}

/// portainer/portainer#1235
#[tokio::test]
async fn volume_cannot_bind_a_path() {
    let team = Team::new().await;
    let (ci, options) = (team.user("ci"), json!({"type": "none", "o": "bind", "device": "/"}));
    let created = ci.post("/volumes/create", &json!({"Name": "shop_root", "DriverOpts": options})).await;
    assert_denied(created, "/volumes/create", ADMIN);
    let bound = |source: &str| {
        let options = json!({"DriverConfig": {"Name": "local", "Options": options}});
        container(json!({"Mounts": [{"Type": "volume", "Source": source, "Target": "/v", "VolumeOptions": options}]}))
    };
    for source in ["shop_root", ""] {
        assert_denied(ci.create("shop_web", bound(source)).await, "volume driver", ADMIN);
    }
    // The engine would reuse the volume with the administrator's options.
    team.root().create("shop_agent", bound("shop_root")).await.ok(201);
    assert_denied(ci.create("shop_web", volume("shop_root")).await, "shop_root", "--volume shop_root");
    assert!(team.engine.writes.lock().is_empty());
}

/// portainer/portainer#3848
#[tokio::test]
async fn volume_of_another_user_cannot_be_named() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, other) = (team.user("ci"), format!("{OTHER}_data"));
    for name in [other.as_str(), "unknown", "shop", "shopping_data"] {
        assert_denied(ci.create("shop_db", volume(name)).await, name, &format!("--volume {name}"));
    }
    // A Compose file can choose the name of a volume that gets the stack's label.
    let file = merged(compose("shop", 8080), json!({"volumes": {"data": {"name": other}}}));
    assert_names(&ci.deploy("shop", &file, false).await.error, &other, "--volume");
    team.grant("ci", json!({"Volumes": [other]})).await;
    ci.create("shop_db", volume(&other)).await.ok(201);
}

/// portainer/portainer#6387
#[tokio::test]
async fn harmless_mounts_are_allowed() {
    let team = Team::new().await;
    let mounts = json!([
        {"Type": "volume", "Source": "shop_data", "Target": "/named"},
        {"Type": "volume", "Source": "shop_b", "Target": "/b", "VolumeOptions": {"DriverConfig": {"Name": "local"}}},
        {"Type": "volume", "Source": "{{.Service.Name}}_{{.Task.Slot}}", "Target": "/slot"},
        {"Type": "volume", "Target": "/anonymous"},
        {"Type": "tmpfs", "Target": "/tmp"}
    ]);
    for name in ["shop_web", "shop_worker"] {
        team.user("ci").create(name, container(json!({"Mounts": mounts}))).await.ok(201);
    }
}

/// CVE-2026-44849: Portainer checked containers, but few fields of a new service, and none of an update.
#[tokio::test]
async fn services_and_containers_cannot_gain_privileges() {
    let team = Team::new().await;
    let ci = team.user("ci");
    let stopped = json!({"Mode": {"Replicated": {"Replicas": 0}}});
    ci.create("shop_web", stopped.clone()).await.ok(201);
    for (fields, name) in [
        (json!({"CapabilityAdd": ["ALL"]}), "capabilit"),
        (json!({"Sysctls": {"kernel.core_pattern": "1"}}), "sysctl"),
        (json!({"Privileges": {"Seccomp": {"Mode": "custom", "Profile": encode("{}")}}}), "seccomp"),
        (json!({"Privileges": {"SELinuxContext": {"Type": "spc_t"}}}), "SELinux"),
    ] {
        let patch = merged(stopped.clone(), container(fields));
        assert_denied(ci.create("shop_new", patch.clone()).await, name, ADMIN);
        assert_denied(ci.update("services", &service("shop_web", patch), "").await, name, ADMIN);
    }
    // Early versions of the API have the networks outside the task template.
    let on_host = service("shop_new", json!({"Networks": [{"Target": "host"}]}));
    assert_denied(ci.post("/v1.24/services/create", &on_host).await, "host network", ADMIN);
    ci.post("/containers/create", &json!({"Image": "nginx", "HostConfig": {"Privileged": true}})).await.ok(403);
    ci.post("/networks/create", &merged(object("networks", "shop_lan", "shop"), json!({"Driver": "macvlan"})))
        .await
        .ok(403);
    assert!(team.engine.writes.lock().is_empty());
}

/// coollabsio/coolify#8600
#[tokio::test]
async fn read_only_roles_change_nothing() {
    let (team, ..) = Team::with_stacks().await;
    for role in ["view", "plan"] {
        team.grant(role, json!({"Role": role, "Stacks": ["shop"], "Hosts": ["*"], "Ports": ["8080-8089"]})).await;
    }
    let before = team.objects();
    for user in ["viewer", "view", "plan"].map(|name| team.user(name)) {
        // Authorization and the handler must agree on whether a request is a dry run.
        for query in ["", "plan=0", "plan=1", "plan=yes", "plan=0&plan=1", "plan=1&plan=0", "Plan=1"] {
            for kind in ["services", "secrets", "configs", "networks"] {
                user.post(&format!("/{kind}/create?{query}"), &object(kind, "shop_new", "shop")).await;
            }
            user.update("services", &service("shop_web", json!({})), query).await;
            user.delete(&format!("/services/shop_web?{query}")).await;
            user.delete(&format!("/configs/swarmlite.stack.shop?{query}")).await;
        }
        user.post("/swarmlite/stacks/shop/deploy", &json!({"Compose": compose("shop", 8081).to_string()})).await;
        assert!(team.objects() == before, "{}", user.caller.name);
    }
    assert_names(&team.user("plan").deploy("shop", &compose("shop", 8081), false).await.error, "plan", "--role deploy");
}

#[tokio::test]
async fn stack_label_cannot_be_forged() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, before) = (team.user("ci"), team.objects());
    for kind in ["services", "secrets", "configs", "networks"] {
        for (name, stack, flags) in [
            ("shop_new", "bank", "--stack bank"),
            ("shop_new", "", ADMIN),
            ("bank_new", "shop", ADMIN),
            ("shopping", "shop", ADMIN),
            ("shop-pr-1_new", "shop", ADMIN),
        ] {
            assert_denied(ci.post(&format!("/{kind}/create"), &object(kind, name, stack)).await, name, flags);
        }
    }
    for (kind, key) in [("services", "web"), ("secrets", "key"), ("configs", "site")] {
        let relabeled = |name: String, stack: &str| {
            let mut body = object(kind, &name, stack);
            // Without data, an update changes only the labels.
            body.as_object_mut().unwrap().remove("Data");
            body
        };
        ci.update(kind, &relabeled(format!("{OTHER}_{key}"), "shop"), "").await.ok(404);
        ci.update(kind, &relabeled(format!("shop_{key}"), "bank"), "").await.ok(403);
        ci.update(kind, &relabeled(format!("shop_{key}"), ""), "").await.ok(403);
    }
    let on_container = container(json!({"Labels": {STACK_LABEL: "bank"}}));
    assert_denied(ci.create("shop_new", on_container).await, STACK_LABEL, ADMIN);
    assert!(team.objects() == before);
}

/// The volume `eu_data` of the stack `shop` would have the same name as the volume `data` of the stack `shop_eu`.
#[tokio::test]
async fn stack_cannot_take_the_names_of_a_longer_stack() {
    let team = Team::new().await;
    let (ci, root) = (team.user("ci"), team.root());
    let in_eu = json!({"Labels": {STACK_LABEL: "shop_eu"}});
    root.create("shop_eu_web", merged(volume("shop_eu_data"), in_eu)).await.ok(201);
    team.record_volume("shop_eu_data", "shop_eu_web").await;
    for kind in ["services", "secrets", "configs", "networks"] {
        ci.post(&format!("/{kind}/create"), &object(kind, "shop_eu_new", "shop")).await.ok(403);
    }
    ci.create("shop_e", volume("shop_eu_new")).await.ok(403);
    for is_removed in [false, true] {
        if is_removed {
            root.delete("/services/shop_eu_web").await.ok(200);
        }
        for source in [
            "shop_eu_data",
            "{{.Service.Name}}u_data",
            "shop_eu_{{.Node.Hostname}}",
            "shop_{{.Node.Hostname}}",
            r#"shop_{{index .Service.Labels "rest"}}"#,
            r#"{{"shop_eu_data"}}"#,
        ] {
            let response = ci.create("shop_e", merged(volume(source), json!({"Labels": {"rest": "eu_data"}}))).await;
            assert_eq!(response.status, 403, "{source}, removed: {is_removed}");
        }
        ci.get("/swarmlite/volumes/shop_eu_data").await.ok(404);
    }
    // The name of the removed service does not give access to its data either.
    ci.create("shop_eu_web", volume("shop_eu_data")).await.ok(403);
}

#[tokio::test]
async fn stack_cannot_take_the_volume_of_a_shorter_stack() {
    let team = Team::new().await;
    team.user("ci").create("shop_db", volume("shop_eu_data")).await.ok(201);
    team.record_volume("shop_eu_data", "shop_db").await;
    team.grant("eu", json!({"Role": "deploy", "Stacks": ["shop_eu"]})).await;
    let patch = merged(volume("shop_eu_data"), json!({"Labels": {STACK_LABEL: "shop_eu"}}));
    team.user("eu").create("shop_eu_db", patch.clone()).await.ok(403);
    team.user("ci").delete("/services/shop_db").await.ok(200);
    team.user("eu").create("shop_eu_db", patch).await.ok(403);
}

/// A pushed image replaces a registry's image of the same name for all stacks.
#[tokio::test]
async fn pushed_image_needs_an_own_or_granted_name() {
    let (team, ..) = Team::with_stacks().await;
    let (ci, other) = (team.user("ci"), format!("{OTHER}-app:1"));
    team.grant("ci", json!({"Images": ["tools/*"]})).await;
    let uses_name = merged(container(json!({"Image": "shop-keeper:1"})), json!({"Labels": {STACK_LABEL: OTHER}}));
    team.root().create(&format!("{OTHER}_keeper"), uses_name).await.ok(201);
    // The fake swarm cannot store an image's data, so check the transaction that ends a push.
    let state = team.world.store.local();
    let scope = Scope::new(&state, grants::find(&state, "ci").unwrap());
    for (tag, is_allowed) in [
        ("shop-web:1", true),
        ("shop-pr-7-web:1", true),
        ("tools/lint:1", true),
        ("nginx:1.25", false),
        ("shopping:1", false),
        ("shop-keeper:2", false),
        ("shop-x.example.org/app:1", false),
        (other.as_str(), false),
    ] {
        let push = control::change::image::push(&state, image(tag, "c"), Timestamp(2)).unwrap();
        assert_eq!(scope.check(&push).is_ok(), is_allowed, "{tag}");
    }
    let by_digest = format!("shop-web:1@sha256:{}", "b".repeat(64));
    for reference in [other.clone(), format!("docker.io/library/{other}"), by_digest] {
        ci.create("shop_app", container(json!({"Image": reference}))).await.ok(403);
    }
    ci.delete(&format!("/swarmlite/images/{other}?force=1")).await.ok(404);
    for (tag, digit) in [("shop-app:1", "c"), ("shop-old:1", "d")] {
        team.world.put(image(tag, digit)).await;
    }
    ci.create("shop_app", container(json!({"Image": "shop-app:1"}))).await.ok(201);
    ci.delete("/swarmlite/images/shop-old:1").await.ok(200);
}

/// An administrator's `stack rollback` deploys what the stack's record says.
#[tokio::test]
async fn stack_record_cannot_be_poisoned() {
    let (team, ..) = Team::with_stacks().await;
    let ci = team.user("ci");
    let record = |name: &str, stack: &str, spec: Value| {
        let data = json!({"now": {"networks": [], "services": []}, "before": {"networks": [], "services": [spec]}});
        merged(object("configs", &format!("swarmlite.stack.{name}"), stack), json!({"Data": encode(&data.to_string())}))
    };
    let secret = container(json!({"Secrets": [{"SecretName": format!("{OTHER}_key"), "File": {"Name": "key"}}]}));
    for spec in [
        service("shop_web", bind_mount()),
        service("shop_web", secret),
        service("shop_web", volume(&format!("{OTHER}_data"))),
        service(&format!("{OTHER}_web"), json!({})),
        object("services", "bank_web", "bank"),
    ] {
        ci.update("configs", &record("shop", "shop", spec.clone()), "").await.ok(403);
        ci.post("/configs/create", &record("shop-pr-1", "shop-pr-1", spec)).await.ok(403);
    }
    let harmless = service("shop_web", json!({}));
    ci.post("/configs/create", &record("bank", "shop", harmless.clone())).await.ok(403);
    ci.update("configs", &record("shop", "shop", harmless), "").await.ok(200);
}

#[tokio::test]
async fn commands_run_only_in_unprivileged_containers_of_the_stack() {
    let (team, own, other) = Team::with_stacks().await;
    let (ci, command) = (team.user("ci"), json!({"Cmd": ["true"]}));
    let created = ci.post(&format!("/containers/{}/exec", own.name), &command).await.ok(201).json();
    ci.post(&format!("/exec/{}/start", created["Id"].as_str().unwrap()), &json!({"Detach": true})).await.ok(200);
    let privileged = json!({"Cmd": ["true"], "Privileged": true});
    assert_denied(ci.post(&format!("/containers/{}/exec", own.id), &privileged).await, "privileged", ADMIN);

    team.root().create("shop_vpn", json!({"Labels": {"swarmlite.privileged": "true"}})).await.ok(201);
    team.root().create("shop_agent", bind_mount()).await.ok(201);
    let (vpn, agent) = (team.start("shop_vpn", 3).await, team.start("shop_agent", 4).await);
    for (target, status) in [(other, 404), (vpn, 403), (agent, 403)] {
        for name in [&target.id[..], &target.id[..12], &target.name[..]] {
            ci.post(&format!("/containers/{name}/exec"), &command).await.ok(status);
        }
        // An exec instance that an administrator has created is protected too, under both of its IDs.
        let new = NewExec { command: vec!["true".to_owned()], ..NewExec::default() };
        let on_engine = team.agent.exec_create(&target.id, &new).await.unwrap();
        for id in [exec_id(&on_engine), on_engine] {
            for (method, action) in [("GET", "json"), ("POST", "start"), ("POST", "resize?h=1&w=1")] {
                let response = ci.call(method, &format!("/exec/{id}/{action}"), None).await;
                assert!(matches!(response.status.as_u16(), 403 | 404), "{action}: {response:?}");
            }
        }
    }
    assert!(team.engine.writes.lock().is_empty());
}
