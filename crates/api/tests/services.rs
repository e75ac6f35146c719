//! Tests of the `/services` endpoints.

use crate::support::{self, World, escape, manager, minimal};
use serde_json::{Value, json};
use store::StoreClient as _;

async fn update(world: &World, id: &str, query: &str, spec: &Value) -> support::TestResponse {
    world.post(&format!("/v1.47/services/{id}/update?{query}"), spec).await
}

#[tokio::test]
async fn created_service_inspect_matches_docker() {
    let world = manager().await;
    let created = world.post("/v1.47/services/create", &minimal("web", 3)).await.ok(201);
    let body = created.json();
    assert_eq!(body["Warnings"], Value::Null);
    let id = body["ID"].as_str().expect("an id");
    let service = world.get(&format!("/v1.47/services/{id}")).await.ok(200).json();
    assert_eq!(
        service,
        json!({
            "ID": id, "Version": {"Index": 3},
            "CreatedAt": "2023-11-14T22:13:20Z", "UpdatedAt": "2023-11-14T22:13:20Z",
            "Spec": {
                "Name": "web", "Labels": {},
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "nginx:1.25", "Init": false, "DNSConfig": {}, "Isolation": "default"},
                    "Resources": {"Limits": {}, "Reservations": {}}, "Placement": {}, "ForceUpdate": 0,
                    "Runtime": "container"
                },
                "Mode": {"Replicated": {"Replicas": 3}},
                "EndpointSpec": {"Mode": "vip"}
            },
            "Endpoint": {"Spec": {}}
        })
    );
}

// Promise: update-anonymous-volumes
#[tokio::test]
async fn update_warns_before_it_discards_an_anonymous_volume() {
    let world = manager().await;
    let id = world.service("db", 1).await;
    let mut task = support::task(world.store.local().services().next().expect("it was created"), 1);
    task.status.container.as_mut().expect("it runs").anonymous_volumes = vec!["/var/lib/db".into()];
    world.put(task).await;
    let mut spec = minimal("db", 2);
    for discards in [false, true] {
        spec["TaskTemplate"]["ForceUpdate"] = json!(u8::from(discards));
        let version = world.version_of(&format!("/v1.47/services/{id}")).await;
        let warnings =
            update(&world, &id, &format!("version={version}"), &spec).await.ok(200).json()["Warnings"].to_string();
        assert_eq!(warnings.contains("discards the data in /var/lib/db"), discards, "{warnings}");
    }
}

#[tokio::test]
async fn inserted_defaults_match_docker() {
    let world = manager().await;
    let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "nginx"}}});
    world.post("/services/create", &spec).await.ok(201);
    let plain = world.get("/services/web").await.json();
    assert_eq!(plain["Spec"]["Mode"], json!({"Replicated": {"Replicas": 1}}));
    assert!(plain["Spec"].get("UpdateConfig").is_none() && plain["Spec"].get("EndpointSpec").is_none());
    let spec = world.get("/services/web?insertDefaults=true").await.json()["Spec"].clone();
    let update = json!({"Parallelism": 1, "FailureAction": "pause", "Monitor": 5_000_000_000_u64, "MaxFailureRatio": 0, "Order": "stop-first"});
    assert_eq!((&spec["UpdateConfig"], &spec["RollbackConfig"]), (&update, &update));
    let task = &spec["TaskTemplate"];
    assert_eq!(task["RestartPolicy"], json!({"Condition": "any", "Delay": 5_000_000_000_u64, "MaxAttempts": 0}));
    assert_eq!((&task["Resources"], &task["Placement"]), (&json!({}), &json!({})));
    assert_eq!(task["ContainerSpec"]["StopGracePeriod"], json!(10_000_000_000_u64));
    assert_eq!(task["ContainerSpec"]["DNSConfig"], json!({}));
}

// Promise: api-fields
#[tokio::test]
async fn all_supported_fields_round_trip() {
    let sent: Value = serde_json::from_str(include_str!("data/service_create_all_flags.json")).expect("golden JSON");
    let world = manager().await;
    world.post("/v1.52/services/create", &sent).await.ok(201);
    let mut back = world.get("/v1.52/services/all").await.json()["Spec"].clone();
    // Like Docker, the server adds these two fields. Remove them before comparing.
    assert_eq!(back["TaskTemplate"]["Runtime"].take(), "container");
    assert_eq!(back["TaskTemplate"]["ContainerSpec"]["Isolation"].take(), "default");
    back["TaskTemplate"].as_object_mut().expect("an object").remove("Runtime");
    back["TaskTemplate"]["ContainerSpec"].as_object_mut().expect("an object").remove("Isolation");
    assert_eq!(back, sent);
}

#[tokio::test]
async fn unnamed_service_gets_a_generated_name() {
    let world = manager().await;
    for _ in 0..20 {
        let mut spec = minimal("", 1);
        spec.as_object_mut().expect("an object").remove("Name");
        world.post("/services/create", &spec).await.ok(201);
    }
    let all = world.get("/services").await.json();
    let names: std::collections::BTreeSet<&str> =
        all.as_array().expect("a list").iter().filter_map(|s| s["Spec"]["Name"].as_str()).collect();
    assert_eq!(names.len(), 20);
    assert!(names.iter().all(|n| n.contains('_')), "{names:?}");
}

// Promise: api-errors, limit-replicas, limit-names, limit-cpu
#[tokio::test]
async fn invalid_specs_return_docker_errors() {
    let world = manager().await;
    let with = |pointer: &str, value: Value| {
        let mut spec = minimal("web", 1);
        let (parent, key) = pointer.rsplit_once('/').expect("a pointer");
        spec.pointer_mut(parent).expect("the parent")[key] = value;
        spec
    };
    let invalid = "rpc error: code = InvalidArgument desc = ";
    let container = "/TaskTemplate/ContainerSpec";
    let at = |p: &str| format!("{container}/{p}");
    let long = "x".repeat(64);
    for (spec, status, message) in [
        (with("/Name", json!("a.b")), 400, format!("{invalid}name must be valid as a DNS name component")),
        (with("/Name", json!(long)), 400, format!("{invalid}name must be 63 characters or fewer")),
        (with("/TaskTemplate", json!({})), 400, "mismatched Runtime and *Spec fields".into()),
        (with(&at("Image"), json!("")), 400, format!("{invalid}ContainerSpec: image reference must be provided")),
        (
            with(&at("Image"), json!("No Good")),
            400,
            format!("{invalid}ContainerSpec: \"No Good\" is not a valid repository/tag"),
        ),
        (
            with(&at("Mounts"), json!([{"Type": "tmpfs", "Target": "/a"}, {"Type": "tmpfs", "Target": "/a"}])),
            400,
            format!("{invalid}ContainerSpec: duplicate mount point: /a"),
        ),
        (
            with(&at("Mounts"), json!([{"Type": "bind", "Target": "/a"}])),
            400,
            format!("{invalid}invalid mount config for type \"bind\": field Source must not be empty"),
        ),
        (with(&at("Mounts"), json!([{"Type": "what", "Target": "/a"}])), 400, "invalid MountType: \"what\"".into()),
        (
            with(&at("Healthcheck"), json!({"Interval": 1000})),
            400,
            format!("{invalid}ContainerSpec: Interval in HealthConfig cannot be less than 1ms"),
        ),
        (
            with("/TaskTemplate/Resources", json!({"Limits": {"NanoCPUs": 100}})),
            400,
            format!("{invalid}invalid cpu value 0.0000001: Must be at least 0.001"),
        ),
        (
            with("/TaskTemplate/Resources", json!({"Reservations": {"MemoryBytes": 100}})),
            400,
            format!("{invalid}invalid memory value 100: Must be at least 4MiB"),
        ),
        (
            with("/TaskTemplate/RestartPolicy", json!({"Delay": -1})),
            400,
            format!("{invalid}TaskSpec: restart-delay cannot be negative"),
        ),
        (with("/UpdateConfig", json!({"FailureAction": "x"})), 400, "unrecognized update failure action x".into()),
        (
            with("/UpdateConfig", json!({"MaxFailureRatio": 1.5})),
            400,
            format!("{invalid}TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1"),
        ),
        (
            with(
                "/EndpointSpec",
                json!({"Ports": [{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}, {"TargetPort": 81, "PublishedPort": 80, "PublishMode": "host"}]}),
            ),
            400,
            format!("{invalid}EndpointSpec: duplicate published ports provided"),
        ),
        (with("/EndpointSpec", json!({"Mode": "what"})), 400, "invalid resolution mode: \"what\"".into()),
        (
            with("/Mode", json!({"Replicated": {"Replicas": 100_001}})),
            400,
            format!("{invalid}too many replicas (100001): a service can have at most 100000"),
        ),
    ] {
        world.post("/services/create", &spec).await.is(status, &message);
    }
    assert_eq!(world.get("/services").await.json(), json!([]));
}

// Promise: api-refused
#[tokio::test]
async fn unsupported_field_is_named_in_error() {
    let world = manager().await;
    let task = |field: &str, value: Value| {
        let mut spec = minimal("web", 1);
        spec["TaskTemplate"][field] = value;
        spec
    };
    let container = |field: &str, value: Value| {
        let mut spec = minimal("web", 1);
        spec["TaskTemplate"]["ContainerSpec"][field] = value;
        spec
    };
    for (spec, field) in [
        (task("Runtime", json!("attachment")), "TaskTemplate.NetworkAttachmentSpec"),
        (task("NetworkAttachmentSpec", json!({"ContainerID": "x"})), "TaskTemplate.NetworkAttachmentSpec"),
        (container("Privileges", json!({"CredentialSpec": {"File": "x"}})), "ContainerSpec.Privileges.CredentialSpec"),
        (container("Mounts", json!([{"Type": "cluster", "Source": "a", "Target": "/b"}])), "ContainerSpec.Mounts.Type"),
        (container("Mounts", json!([{"Type": "npipe", "Source": "a", "Target": "/b"}])), "ContainerSpec.Mounts.Type"),
    ] {
        let reply = world.post("/services/create", &spec).await.ok(400);
        let message = reply.message();
        assert!(
            message.starts_with(field) && message.contains("is not supported by this release"),
            "{field}: {message}"
        );
    }
    assert_eq!(world.get("/services").await.json(), json!([]));
}

// Promise: api-refused
#[tokio::test]
async fn client_default_values_are_accepted() {
    let world = manager().await;
    let mut spec = minimal("web", 1);
    spec["TaskTemplate"]["ContainerSpec"]["Privileges"] =
        json!({"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false});
    spec["TaskTemplate"]["ContainerSpec"]["Init"] = Value::Null;
    spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = json!([]);
    spec["TaskTemplate"]["Networks"] = Value::Null;
    spec["TaskTemplate"]["Placement"] =
        json!({"Platforms": [{"Architecture": "amd64", "OS": "linux"}, {"OS": "linux"}]});
    spec["Labels"] = Value::Null;
    spec["SomethingNew"] = json!({"a": 1});
    world.post("/services/create", &spec).await.ok(201);
    let back = world.get("/services/web").await.json();
    assert_eq!(back["Spec"]["Labels"], json!({}));
    assert_eq!(back["Spec"]["TaskTemplate"]["Placement"], spec["TaskTemplate"]["Placement"]);
}

#[tokio::test]
async fn duplicate_name_returns_409() {
    let world = manager().await;
    world.service("web", 1).await;
    world.post("/services/create", &minimal("web", 1)).await.is(
        409,
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service web already exists",
    );
}

// Promise: api-sequence
#[tokio::test]
async fn update_checks_version_and_keeps_previous_spec() {
    let world = manager().await;
    let id = world.service("web", 1).await;
    let first = world.version_of("/services/web").await;
    let bad = "invalid service version '': strconv.ParseUint: parsing \"\": invalid syntax";
    update(&world, &id, "", &minimal("web", 2)).await.is(400, bad);
    let stale = "rpc error: code = Unknown desc = update out of sequence";
    update(&world, &id, &format!("version={}", first + 1), &minimal("web", 2)).await.is(500, stale);
    let reply = update(&world, "web", &format!("version={first}"), &minimal("web", 2)).await.ok(200);
    assert_eq!(reply.json(), json!({"Warnings": null}));
    update(&world, &id, &format!("version={first}"), &minimal("web", 3)).await.is(500, stale);
    let service = world.get("/services/web").await.json();
    assert_eq!(service["Spec"]["Mode"]["Replicated"]["Replicas"], 2);
    assert_eq!(service["PreviousSpec"]["Mode"]["Replicated"]["Replicas"], 1);
    assert!(service.get("UpdateStatus").is_none());
    assert_ne!(service["Version"]["Index"], first);
}

#[tokio::test]
async fn service_cannot_be_renamed() {
    let world = manager().await;
    world.service("web", 1).await;
    let version = format!("version={}", world.version_of("/services/web").await);
    let text = "rpc error: code = Unimplemented desc = renaming services is not supported";
    update(&world, "web", &version, &minimal("other", 1)).await.is(501, text);
    update(&world, "none", &version, &minimal("none", 1)).await.is(404, "service none not found");
}

// Promise: update-policy
#[tokio::test]
async fn resumed_update_keeps_its_rollback_target() {
    let world = manager().await;
    world.service("web", 1).await;
    // Updates the service and returns the replica count of its rollback target (`PreviousSpec`).
    let update_to = async |replicas: u64, force: u64| {
        let mut spec = minimal("web", replicas);
        spec["TaskTemplate"]["ForceUpdate"] = json!(force);
        update(&world, "web", &format!("version={}", world.version_of("/services/web").await), &spec).await.ok(200);
        world.get("/services/web").await.json()["PreviousSpec"]["Mode"]["Replicated"]["Replicas"].clone()
    };
    let pause = async || {
        let mut service = world.store.local().services().next().expect("a service").as_ref().clone();
        service.update_status = Some(model::UpdateStatus {
            state: model::UpdateState::Paused,
            started_at: model::Timestamp(1),
            completed_at: None,
            message: "update paused".into(),
            spec_version: service.spec_version,
            details: Default::default(),
        });
        let mut tx = store::Transaction::default();
        tx.update(service);
        store::StoreClient::propose(&*world.store, tx).await.expect("committed");
    };
    assert_eq!(update_to(2, 0).await, 1);
    for force in [0, 1] {
        pause().await;
        assert_eq!(update_to(2, force).await, 1, "--force {force}");
    }
    pause().await;
    assert_eq!(update_to(3, 2).await, 2, "a new update makes the paused spec the rollback target");
    pause().await;
    assert_eq!(update_to(4, 2).await, 4, "scaling a paused update also scales the rollback target");
}

// Promise: update-policy
#[tokio::test]
async fn rollback_swaps_the_specs() {
    let world = manager().await;
    world.service("web", 1).await;
    let version = world.version_of("/services/web").await;
    let reply =
        update(&world, "web", &format!("version={version}&rollback=previous"), &minimal("web", 1)).await.ok(400);
    assert!(reply.message().ends_with("does not have a previous spec"), "{}", reply.message());
    update(&world, "web", &format!("version={version}"), &minimal("web", 5)).await.ok(200);
    let version = world.version_of("/services/web").await;
    update(&world, "web", &format!("version={version}&rollback=previous"), &minimal("web", 5)).await.ok(200);
    let service = world.get("/services/web").await.json();
    assert_eq!(service["Spec"]["Mode"]["Replicated"]["Replicas"], 1);
    assert_eq!(service["PreviousSpec"]["Mode"]["Replicated"]["Replicas"], 5);
    assert_eq!(service["UpdateStatus"]["State"], "rollback_started");
    assert_eq!(service["UpdateStatus"]["Message"], "manually requested rollback");
    let version = world.version_of("/services/web").await;
    update(&world, "web", &format!("version={version}&rollback=what"), &minimal("web", 5)).await.ok(400);
}

// Promise: store-secrets
#[tokio::test]
async fn credentials_are_stored_but_hidden() {
    use base64::Engine as _;
    use model::RegistryAuth;
    let world = manager().await;
    let auth = base64::engine::general_purpose::URL_SAFE.encode(r#"{"username":"u","password":"hunter2"}"#);
    let send = async |path: &str, auth: &str| {
        let body = minimal("web", 1).to_string();
        let request =
            http::Request::post(path).header("content-type", "application/json").header("x-registry-auth", auth);
        world.send(request.body(http_body_util::Full::from(body)).expect("a request")).await
    };
    send("/services/create", "%%%").await.ok(400);
    send("/services/create", &auth).await.ok(201);
    let kept = || {
        use store::StoreClient as _;
        let snapshot = world.store.local();
        let service = snapshot.services().next().expect("the service").clone();
        service.spec.task.container().unwrap().registry_auth.clone()
    };
    assert_eq!(kept(), Some(RegistryAuth(auth.clone())));
    // An update keeps the stored credentials if `X-Registry-Auth` is empty or encodes an empty object (`e30=` is `{}`).
    for header in ["", "e30="] {
        let version = world.version_of("/services/web").await;
        send(&format!("/services/web/update?version={version}"), header).await.ok(200);
        assert_eq!(kept(), Some(RegistryAuth(auth.clone())));
    }
    let shown = world.get("/services").await.body;
    assert!(!String::from_utf8_lossy(&shown).contains(&auth));
}

#[tokio::test]
async fn services_are_found_by_id_name_or_prefix() {
    let world = manager().await;
    let a = world.service("web", 1).await;
    let b = world.service("db", 1).await;
    let prefix: String = a.chars().zip(b.chars()).take_while(|(x, y)| x == y).map(|(x, _)| x).collect();
    for target in [a.as_str(), "web", &a[..=prefix.len()]] {
        assert_eq!(world.get(&format!("/services/{target}")).await.ok(200).json()["ID"], a, "{target}");
    }
    world.get("/services/none").await.is(404, "service none not found");
    world.get("/services/we").await.is(404, "service we not found");
    world.delete("/services/none").await.is(404, "service none not found");
    world.delete("/services/web").await.ok(200);
    world.get("/services/web").await.is(404, "service web not found");
}

// Promise: api-filters
#[tokio::test]
async fn lists_are_filtered() {
    let world = manager().await;
    for (name, label) in [("web", "a"), ("web2", "b"), ("db", "a")] {
        let mut spec = minimal(name, 1);
        spec["Labels"] = json!({"tier": label});
        world.post("/services/create", &spec).await.ok(201);
    }
    let names = async |filters: &str| {
        let all = world.get(&format!("/services?filters={}", escape(filters))).await.ok(200).json();
        let mut names: Vec<String> = all
            .as_array()
            .expect("a list")
            .iter()
            .map(|s| s["Spec"]["Name"].as_str().unwrap_or_default().into())
            .collect();
        names.sort();
        names
    };
    assert_eq!(names("").await, ["db", "web", "web2"]);
    assert_eq!(names(r#"{"name":{"we":true}}"#).await, ["web", "web2"]);
    assert_eq!(names(r#"{"label":["tier=a"]}"#).await, ["db", "web"]);
    assert_eq!(names(r#"{"mode":["replicated"],"label":["tier"]}"#).await, ["db", "web", "web2"]);
    assert_eq!(names(r#"{"mode":["global"]}"#).await, Vec::<String>::new());
    world.get(&format!("/services?filters={}", escape(r#"{"foo":["x"]}"#))).await.is(400, "invalid filter 'foo'");
    world.get("/services?filters=x").await.is(400, "invalid filter");
}

#[tokio::test]
async fn status_counts_are_returned_only_on_request() {
    let world = manager().await;
    world.service("web", 2).await;
    assert!(world.get("/services").await.json()[0].get("ServiceStatus").is_none());
    let status = world.get("/services?status=true").await.json()[0]["ServiceStatus"].clone();
    assert_eq!(status, json!({"RunningTasks": 0, "DesiredTasks": 2, "CompletedTasks": 0}));
}

#[tokio::test]
async fn non_json_bodies_are_rejected() {
    let world = manager().await;
    let send = async |body: &'static str, content_type: &str| {
        let request = http::Request::post("/services/create").header("content-type", content_type);
        world.send(request.body(http_body_util::Full::from(body)).expect("a request")).await
    };
    let reply = send("{", "application/json").await.ok(400);
    assert!(reply.message().starts_with("invalid JSON: "), "{}", reply.message());
    send("{} {}", "application/json").await.is(400, "unexpected content after JSON");
    send("{}", "text/plain").await.is(400, "unsupported Content-Type header (text/plain): must be 'application/json'");
    send("[]", "application/json").await.ok(400);
    send(r#"{"Name": 3}"#, "application/json").await.ok(400);
    let huge = "x".repeat((4 << 20) + 1);
    let request = http::Request::post("/services/create").header("content-type", "application/json");
    let reply = world.send(request.body(http_body_util::Full::from(huge)).expect("a request")).await;
    assert_eq!(reply.status, 413, "{}", reply.message());
    assert_eq!(world.get("/services").await.json(), json!([]));
}

/// A client scales a service by sending back the spec that it read. Scaling must never restart tasks, even if the
/// service was created with most fields omitted.
// Promise: api-unchanged
#[tokio::test]
async fn resubmitted_spec_leaves_task_spec_unchanged() {
    let world = manager().await;
    let container = |more: Value| {
        let mut spec = json!({"ContainerSpec": {"Image": "nginx"}});
        spec["ContainerSpec"].as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
        spec
    };
    let task = |key: &str, value: Value| {
        let mut spec = container(json!({}));
        spec[key] = value;
        spec
    };
    let templates = [
        container(json!({})),
        container(json!({"Healthcheck": {}})),
        container(json!({"Healthcheck": {"Test": ["CMD", "true"]}})),
        container(json!({"DNSConfig": {}, "Privileges": {}, "Hosts": [], "Env": [], "Labels": {}, "Args": []})),
        container(json!({"Privileges": {"NoNewPrivileges": false, "CredentialSpec": null, "SELinuxContext": null}})),
        container(
            json!({"Mounts": [{"Source": "/a", "Target": "/a"}, {"Type": "tmpfs", "Target": "/b", "TmpfsOptions": {}}]}),
        ),
        container(json!({"Mounts": [{"Type": "bind", "Source": "/a", "Target": "/a", "BindOptions": {}}]})),
        container(
            json!({"Mounts": [{"Type": "bind", "Source": "/a", "Target": "/a", "BindOptions": {"NonRecursive": true}}]}),
        ),
        container(json!({"Mounts": [{"Type": "bind", "Source": "/a", "Target": "/a",
            "BindOptions": {"CreateMountpoint": true, "Propagation": "rprivate"}}]})),
        container(json!({"Mounts": [{"Type": "bind", "Source": "/a", "Target": "/a",
            "BindOptions": {"Propagation": "rprivate"}}]})),
        container(json!({"Mounts": [{"Type": "volume", "Target": "/a", "VolumeOptions": {"DriverConfig": {}}}]})),
        container(json!({"Isolation": "default", "StopGracePeriod": 0, "Init": null, "Sysctls": {}, "Ulimits": []})),
        container(json!({"Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}], "CapabilityAdd": ["NET_ADMIN"]})),
        task("RestartPolicy", json!({})),
        task("RestartPolicy", json!({"Delay": 1_000_000_000})),
        task("RestartPolicy", json!({"Condition": "on-failure", "Window": 0})),
        task("Resources", json!({})),
        task("Resources", json!({"Limits": {}, "Reservations": {}})),
        task("Resources", json!({"Limits": {"Pids": 0}, "SwapBytes": 0, "MemorySwappiness": 0})),
        task("Placement", json!({})),
        task("Placement", json!({"Constraints": [], "Preferences": [], "MaxReplicas": 0, "Platforms": [{}]})),
        task("Placement", json!({"Platforms": [{"Architecture": "amd64", "OS": "linux"}]})),
        task("LogDriver", json!({})),
        task("LogDriver", json!({"Name": "json-file", "Options": {}})),
        task("ForceUpdate", json!(0)),
    ];
    for (n, template) in templates.into_iter().enumerate() {
        let name = format!("s{n}");
        world.post("/v1.52/services/create", &json!({"Name": name, "TaskTemplate": template})).await.ok(201);
        let stored = || {
            let snapshot = world.store.local();
            let service = snapshot.services().find(|service| service.spec.name.as_str() == name);
            service.map(|service| service.spec.task.clone()).expect("the service")
        };
        let before = stored();
        for query in ["", "?insertDefaults=false"] {
            let shown = world.get(&format!("/v1.52/services/{name}{query}")).await.json();
            let mut spec = shown["Spec"].clone();
            spec["Mode"] = json!({"Replicated": {"Replicas": 7}});
            let path = format!("/v1.52/services/{name}/update?version={}", shown["Version"]["Index"]);
            world.post(&path, &spec).await.ok(200);
            assert_eq!(stored(), before, "{}", shown["Spec"]);
        }
    }
}

/// Older releases stored a restart policy's defaults (condition `any`, unlimited attempts) in two forms: explicit if
/// the client sent them, and `None` otherwise. Scaling such a service must not restart its tasks, whichever form is
/// stored.
// Promise: api-unchanged
#[tokio::test]
async fn legacy_restart_policy_forms_are_equivalent() {
    use model::{RestartCondition, RestartPolicy};
    let world = manager().await;
    let forms = [
        RestartPolicy { condition: Some(RestartCondition::Any), max_attempts: Some(0), ..RestartPolicy::default() },
        RestartPolicy::default(),
    ];
    for (n, form) in forms.into_iter().enumerate() {
        let name = format!("s{n}");
        world.service(&name, 1).await;
        let stored = || {
            let snapshot = world.store.local();
            let service = snapshot.services().find(|service| service.spec.name.as_str() == name).cloned();
            service.expect("the service")
        };
        let mut old = stored().as_ref().clone();
        std::sync::Arc::make_mut(&mut old.spec.task).restart = Some(form);
        let before = old.spec.task.clone();
        let mut tx = store::Transaction::new(model::Timestamp(1_600_000_000_000_000_000));
        tx.update(old);
        world.store.propose(tx).await.expect("the legacy form is stored");
        let shown = world.get(&format!("/services/{name}")).await.json();
        let policy = &shown["Spec"]["TaskTemplate"]["RestartPolicy"];
        assert_eq!((&policy["Condition"], &policy["MaxAttempts"]), (&json!("any"), &json!(0)));
        let mut spec = shown["Spec"].clone();
        spec["Mode"] = json!({"Replicated": {"Replicas": 7}});
        let version = async || format!("version={}", world.version_of(&format!("/services/{name}")).await);
        update(&world, &name, &version().await, &spec).await.ok(200);
        assert!(stored().spec.task.is_equivalent_to(&before));
        // A restart policy with a different value is not equivalent.
        spec["TaskTemplate"]["RestartPolicy"]["MaxAttempts"] = json!(3);
        update(&world, &name, &version().await, &spec).await.ok(200);
        assert!(!stored().spec.task.is_equivalent_to(&before));
    }
}

#[tokio::test]
async fn port_of_the_ssh_server_is_refused_unless_it_is_kept() {
    let world = manager().await;
    let mut ingress = model::testing::network("ingress");
    ingress.spec.ingress = true;
    world.put(ingress).await;
    let publishing = |name: &str, port: u16| {
        let mut spec = minimal(name, 1);
        spec["EndpointSpec"] = json!({"Ports": [{"TargetPort": 22, "PublishedPort": port}]});
        spec
    };
    world.post("/services/create", &publishing("git", 22)).await.ok(201);
    let mut node = model::testing::node("h2");
    node.description.as_mut().expect("it is described").ssh_listeners =
        [22, 2222].map(|port| ([0, 0, 0, 0].into(), port)).to_vec();
    world.put(node).await;
    for (port, rollback, status) in [(22, "none", 200), (23, "none", 200), (22, "none", 400), (23, "previous", 400)] {
        let query = format!("version={}&rollback={rollback}", world.version_of("/services/git").await);
        update(&world, "git", &query, &publishing("git", port)).await.ok(status);
    }
    let message = world.post("/services/create", &publishing("new", 2222)).await.ok(400).message();
    assert!(message.contains("SSH server on node h2"), "{message}");
    let checked =
        world.post("/swarmlite/validate", &json!({"Services": [publishing("new", 2222)]})).await.ok(200).json();
    assert_eq!(checked["Errors"][0]["Message"], message);
}
