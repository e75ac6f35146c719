//! Tries each denied field of a service in every way that a spec can reach the swarm, and checks that an ordinary stack
//! needs none of them.

use super::{
    ADMIN, OTHER, Team, assert_denied, assert_names, bind_mount, compose, container, encode, merged, object, port,
    service, volume,
};
use serde_json::{Value, json};
use std::time::Duration;

/// Lets `ci` try to give a service the fields of `patch`, and returns the errors. `keys` are the same fields in a
/// Compose file, or null if it cannot have them. The errors of the deployments come last.
async fn errors_of_all_attempts(team: &Team, patch: Value, keys: Value) -> Vec<String> {
    let (ci, root) = (team.user("ci"), team.root());
    let mut plain = service("shop_x", json!({}));
    // A plugin needs this mode, and an update cannot change the mode.
    plain["Mode"] = json!({"Global": {}});
    let spec = merged(plain.clone(), patch);
    let mut responses = vec![ci.post("/services/create", &spec).await, ci.post("/services/create?plan=1", &spec).await];
    ci.post("/services/create", &plain).await.ok(201);
    responses.extend([ci.update("services", &spec, "").await, ci.update("services", &spec, "plan=1").await]);
    root.update("services", &spec, "").await.ok(200);
    root.update("services", &plain, "").await.ok(200);
    // A service may return to an image or a container name that an administrator chose for it.
    let container = &spec["TaskTemplate"]["ContainerSpec"];
    if container["Image"].as_str().is_none_or(|image| image == "nginx:1.25")
        && container["Labels"]["swarmlite.container-name"].is_null()
    {
        responses.push(ci.update("services", &plain, "rollback=previous").await);
    }
    root.delete("/services/shop_x").await.ok(200);
    let statuses: Vec<u16> = responses.iter().map(|response| response.status.as_u16()).collect();
    assert!(statuses.iter().all(|status| (400..500).contains(status)), "{spec}: {statuses:?}");

    let before = team.objects();
    let mut errors: Vec<String> = responses.iter().map(|response| response.message()).collect();
    errors.push(ci.validate(json!({"Services": [spec]})).await);
    if !keys.is_null() {
        let external = json!({"shared": {"external": true}});
        let file = json!({
            "services": {"x": merged(json!({"image": "nginx:1.25"}), keys)},
            "networks": external, "secrets": external, "configs": external,
            "volumes": {
                "bound": {"driver_opts": {"type": "none", "o": "bind", "device": "/etc"}},
                "remote": {"driver": "sshfs"},
                "other": {"external": true, "name": format!("{OTHER}_data")}
            }
        });
        errors.extend([ci.deploy("shop", &file, false).await.error, ci.deploy("shop", &file, true).await.error]);
    }
    assert!(team.objects() == before, "{spec}");
    errors
}

#[tokio::test]
async fn denied_fields_are_denied_in_create_update_rollback_and_deployment() {
    let (team, ..) = Team::with_stacks().await;
    // Each of these returns a patch of a service spec and the equivalent keys of a Compose file.
    let field = |name: &str, value: Value, keys: Value| (container(json!({name: value})), keys);
    let task = |name: &str, value: Value, keys: Value| (json!({"TaskTemplate": {name: value}}), keys);
    let label = |key: &str, value: &str| (json!({"Labels": {key: value}}), json!({"deploy": {"labels": {key: value}}}));
    let inner_label = |key: &str| field("Labels", json!({key: "true"}), json!({"labels": {key: "true"}}));
    let image = |name: &str| field("Image", json!(name), json!({"image": name}));
    let security = |options: Value, option: &str| field("Privileges", options, json!({"security_opt": [option]}));
    let mode = |name: &str| task("Networks", json!([{"Target": name}]), json!({"network_mode": name}));
    let log = |driver: &str, options: Value| {
        let keys = json!({"logging": {"driver": driver, "options": options}});
        task("LogDriver", json!({"Name": driver, "Options": options}), keys)
    };
    let driver = |name: &str, config: Value| {
        let options = json!({"DriverConfig": config});
        let mount =
            json!({"Type": "volume", "Source": format!("shop_{name}"), "Target": "/v", "VolumeOptions": options});
        field("Mounts", json!([mount]), json!({"volumes": [format!("{name}:/v")]}))
    };
    let sysctls = json!({"net.netfilter.nf_conntrack_max": "1"});
    let options = json!({"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.forwarding=1"});
    let attachment = json!([{"Target": "shop_default", "DriverOpts": options}]);
    let ulimits = json!([{"Name": "rtprio", "Soft": 9, "Hard": 9}]);
    let plugin = json!({"Runtime": "plugin", "ContainerSpec": null, "PluginSpec": {"Remote": "plugin:1"}});
    let (other_volume, other_image) = (format!("{OTHER}_data"), format!("{OTHER}-app"));
    let (volume_flag, image_flag) = (format!("--volume {other_volume}"), format!("--image {other_image}"));
    let (host, host_flag) = ("bank.example.org", "--host bank.example.org");
    let host_port = json!({"ports": [{"target": 80, "published": 9000, "mode": "host"}]});
    for ((patch, keys), name, flags) in [
        ((bind_mount(), json!({"volumes": ["/etc:/host"]})), "bind mount", ADMIN),
        (field("Mounts", json!([{"Source": "/etc", "Target": "/host"}]), Value::Null), "bind mount", ADMIN),
        (driver("bound", json!({"Options": {"type": "none", "o": "bind", "device": "/etc"}})), "volume driver", ADMIN),
        (driver("remote", json!({"Name": "sshfs"})), "volume driver", ADMIN),
        (field("Labels", json!({"swarmlite.container-name": "db"}), Value::Null), "name a container", ADMIN),
        (field("CapabilityAdd", json!(["CAP_SYS_ADMIN"]), json!({"cap_add": ["SYS_ADMIN"]})), "capabilit", ADMIN),
        (field("Sysctls", sysctls.clone(), json!({"sysctls": sysctls})), "sysctl", ADMIN),
        (field("OomScoreAdj", json!(-500), json!({"oom_score_adj": -500})), "OOM", ADMIN),
        (field("Ulimits", ulimits, json!({"ulimits": {"rtprio": 9}})), "rtprio", ADMIN),
        (security(json!({"Seccomp": {"Mode": "unconfined"}}), "seccomp=unconfined"), "seccomp", ADMIN),
        (security(json!({"AppArmor": {"Mode": "disabled"}}), "apparmor=unconfined"), "AppArmor", ADMIN),
        (security(json!({"SELinuxContext": {"Disable": true}}), "label=disable"), "SELinux", ADMIN),
        ((label("swarmlite.privileged", "true").0, json!({"privileged": true})), "privileged", ADMIN),
        ((label("swarmlite.devices", "/dev/fuse").0, json!({"devices": ["/dev/fuse"]})), "device", ADMIN),
        (label("swarmlite.docker-socket", "engine"), "socket", ADMIN),
        (mode("host"), "host network", ADMIN),
        (mode("bridge"), "bridge network", ADMIN),
        (task("Networks", attachment, json!({"networks": {"default": {"driver_opts": options}}})), "option", ADMIN),
        (log("syslog", json!({})), "log driver", ADMIN),
        (log("", json!({"syslog-address": "udp://logs.example.org"})), "syslog-address", ADMIN),
        ((json!({"TaskTemplate": plugin}), Value::Null), "plugin", ADMIN),
        (inner_label("com.docker.swarm.task.id"), "com.docker.swarm.task.id", ADMIN),
        (inner_label("traefik.enable"), "traefik.enable", ADMIN),
        (image(&format!("swarmlite.invalid/app:{}", "b".repeat(64))), "image", ADMIN),
        (image(&format!("{other_image}:1")), other_image.as_str(), image_flag.as_str()),
        ((volume(&other_volume), json!({"volumes": ["other:/data"]})), other_volume.as_str(), volume_flag.as_str()),
        ((port(9000, "ingress"), json!({"ports": ["9000:80"]})), "port 9000", "--port 9000"),
        ((port(9000, "host"), host_port), "port 9000", "--port 9000"),
        ((port(0, "ingress"), json!({"ports": ["80"]})), "port", "--port 0"),
        (label("swarmlite.route", "bank.example.org=80"), host, host_flag),
        (label("traefik.http.routers.x.rule", "Host(`bank.example.org`)"), host, host_flag),
    ] {
        for error in errors_of_all_attempts(&team, patch, keys).await {
            assert_names(&error, name, flags);
        }
    }
}

#[tokio::test]
async fn object_outside_the_stack_needs_a_grant_which_allows_only_its_use() {
    let (team, ..) = Team::with_stacks().await;
    let ci = team.user("ci");
    for kind in ["network", "secret", "config"] {
        let kinds = format!("{kind}s");
        let created = team.root().post(&format!("/{kinds}/create"), &object(&kinds, "shared", "")).await.ok(201).json();
        let (id, file) = (&created["ID"], json!({"Name": "shared"}));
        let patch = match kind {
            "network" => json!({"TaskTemplate": {"Networks": [{"Target": "shared"}]}}),
            "secret" => container(json!({"Secrets": [{"SecretID": id, "SecretName": "shared", "File": file}]})),
            _ => container(json!({"Configs": [{"ConfigID": id, "ConfigName": "shared", "File": file}]})),
        };
        let errors = errors_of_all_attempts(&team, patch.clone(), json!({kinds.as_str(): ["shared"]})).await;
        assert!(errors.iter().all(|error| error.contains(kind)), "{errors:?}");
        assert_names(errors.last().unwrap(), "shared", &format!("--{kind}"));

        team.grant("ci", json!({kinds.as_str(): ["shared"]})).await;
        assert_denied(ci.delete(&format!("/{kinds}/shared")).await, "shared", ADMIN);
        if kind != "network" {
            assert_denied(ci.update(&kinds, &object(&kinds, "shared", "shop"), "").await, "shared", ADMIN);
        }
        ci.create(&format!("shop_{kind}"), patch).await.ok(201);
    }
}

#[tokio::test]
async fn subnets_and_certificates_need_an_administrator() {
    let team = Team::new().await;
    let ci = team.user("ci");
    let pem = ca::self_signed("bank.example.org", Duration::from_secs(1_700_000_000), &seams::real::OsRand).unwrap();
    for (kind, patch, name) in [
        ("networks", json!({"IPAM": {"Config": [{"Subnet": "10.99.0.0/16"}]}}), "subnet"),
        ("secrets", json!({"Labels": {"swarmlite.certificate": "yes"}, "Data": encode(&pem)}), "certificate"),
    ] {
        let body = merged(object(kind, "shop_x", "shop"), patch);
        assert_denied(ci.post(&format!("/{kind}/create"), &body).await, name, ADMIN);
        assert_names(&ci.validate(json!({kind: [body]})).await, name, ADMIN);
    }
}

#[tokio::test]
async fn service_with_a_denied_field_cannot_be_changed() {
    let team = Team::new().await;
    team.root().create("shop_agent", bind_mount()).await.ok(201);
    let command = merged(bind_mount(), container(json!({"Command": ["sh"]})));
    assert_denied(team.user("ci").update("services", &service("shop_agent", command), "").await, "bind mount", ADMIN);
}

#[tokio::test]
async fn ordinary_stack_needs_only_the_role_deploy() {
    let team = Team::new().await;
    team.grant("reviewer", json!({"Role": "plan", "Stacks": ["shop"], "Hosts": ["*"], "Ports": ["8080"]})).await;
    let (ci, reviewer, first) = (team.user("ci"), team.user("reviewer"), compose("shop", 8080));
    let changes = json!({"services": {"web": {"image": "nginx:1.26"}}, "secrets": {"key": {"content": "new"}}});
    let second = merged(first.clone(), changes);
    for (file, has_changes) in [(&first, true), (&first, false), (&second, true)] {
        let before = team.objects();
        for user in [&ci, &reviewer] {
            let planned = user.deploy("shop", file, true).await;
            assert_eq!(planned.error, "");
            assert!(planned.plan.is_some_and(|plan| plan.changes || !has_changes));
        }
        assert!(team.objects() == before);
        let deployed = ci.deploy("shop", file, false).await;
        assert_eq!((deployed.error.as_str(), deployed.output.contains("ing service shop_web")), ("", has_changes));
    }
    let spec = ci.get("/services/shop_web").await.ok(200).json()["Spec"].clone();
    assert_eq!(spec["TaskTemplate"]["ContainerSpec"]["Image"], "nginx:1.26");
    ci.update("services", &spec, "rollback=previous").await.ok(200);

    ci.delete("/services/shop_web").await.ok(200);
    for path in ["/secrets/shop_key", "/configs/shop_site", "/configs/swarmlite.stack.shop", "/networks/shop_default"] {
        ci.delete(path).await.ok(204);
    }
    let preview = json!({"services": {"web": {"image": "nginx:1.25"}}});
    assert_eq!(ci.deploy("shop-pr-7", &preview, false).await.error, "");
    team.wait_for_audit().await;
    let log = team.audit("").await;
    assert!(log.iter().all(|entry| entry.result == "ok" || entry.user == "last"), "{log:?}");
    assert_names(&ci.deploy("bank", &preview, false).await.error, "bank", "--stack bank");
}
