//! Tests of `/secrets` and `/configs`, and of the references to them in services.

use crate::support::{self, TestResponse, World, escape, manager, minimal};
use base64::Engine as _;
use control::change::secret;
use http_body_util::BodyExt as _;
use proptest::prelude::*;
use serde_json::{Value, json};

/// Secret data that must never appear in a response.
const MARKER: &str = "hunter2-marker";
const RPC: &str = "rpc error: code = InvalidArgument desc =";

fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

fn spec(name: &str, data: impl AsRef<[u8]>) -> Value {
    json!({"Name": name, "Labels": {}, "Data": base64(data)})
}

/// Creates a secret or config and returns its ID. `kind` is `secrets` or `configs`.
async fn create(world: &World, kind: &str, name: &str, data: &str) -> String {
    let reply = world.post(&format!("/{kind}/create"), &spec(name, data)).await.ok(201);
    reply.json()["ID"].as_str().expect("an id").to_owned()
}

async fn update(world: &World, kind: &str, name: &str, version: u64, spec: &Value) -> TestResponse {
    world.post(&format!("/{kind}/{name}/update?version={version}"), spec).await
}

/// Returns the current version of a secret's data.
async fn data_version(world: &World, name: &str) -> u64 {
    use store::StoreClient as _;
    world.store.local().secrets().find(|s| s.spec.name.as_str() == name).expect("a secret").data_version
}

fn secret_file(id: &str, name: &str, target: &str) -> Value {
    json!({"SecretID": id, "SecretName": name, "File": {"Name": target, "UID": "33", "GID": "44", "Mode": 0o400}})
}

fn config_file(id: &str, name: &str, target: &str) -> Value {
    json!({"ConfigID": id, "ConfigName": name, "File": {"Name": target, "UID": "0", "GID": "0", "Mode": 0o444}})
}

fn using(name: &str, secrets: Value, configs: Value) -> Value {
    let mut spec = minimal(name, 1);
    spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = secrets;
    spec["TaskTemplate"]["ContainerSpec"]["Configs"] = configs;
    spec
}

#[tokio::test]
async fn inspect_matches_docker_and_omits_secret_data() {
    let world = manager().await;
    let sent = json!({"Name": "db", "Labels": {"a": "1"}, "Data": base64(MARKER), "Templating": {"Name": "golang"}});
    for (kind, data) in [("secrets", None), ("configs", Some(base64(MARKER)))] {
        let created = world.post(&format!("/v1.47/{kind}/create"), &sent).await.ok(201).json();
        let id = created["ID"].as_str().expect("an id");
        assert_eq!(created, json!({"ID": id}));
        let mut want = json!({"Name": "db", "Labels": {"a": "1"}, "Templating": {"Name": "golang"}});
        if let Some(data) = data {
            want["Data"] = data.into();
        }
        let got = world.get(&format!("/{kind}/db")).await.ok(200).json();
        let (at, version) = ("2023-11-14T22:13:20Z", &got["Version"]);
        assert_eq!(got, json!({"ID": id, "Version": version, "CreatedAt": at, "UpdatedAt": at, "Spec": want}));
        assert_eq!(world.get(&format!("/{kind}")).await.ok(200).json(), json!([got]));
        assert_eq!(world.get(&format!("/{kind}/{id}")).await.ok(200).json(), got);
        assert_eq!(world.get(&format!("/{kind}/{}", &id[..6])).await.ok(200).json(), got);
    }
    let plain = world.post("/secrets/create", &json!({"Name": "x", "Labels": null, "Data": "eA=="})).await.ok(201);
    let id = plain.json()["ID"].as_str().expect("an id").to_owned();
    assert_eq!(world.get(&format!("/secrets/{id}")).await.json()["Spec"], json!({"Name": "x", "Labels": {}}));
}

// Promise: secret-words, secret-templates
#[tokio::test]
async fn invalid_create_requests_return_docker_errors() {
    let world = manager().await;
    let name = format!(
        "{RPC} invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]"
    );
    let label = |value: &str| json!({"Name": "a", "Labels": {"swarmlite.update": value}, "Data": "eA=="});
    for (kind, end) in [("secret", 512_000), ("config", 1_024_000)] {
        let size = format!("{RPC} {kind} data must be larger than 0 and less than {end} bytes");
        let path = format!("/{kind}s/create");
        for (sent, expected) in [
            (spec("", "x"), format!("{RPC} name must be provided")),
            (spec("-a", "x"), name.clone()),
            (spec("a/b", "x"), name.clone()),
            (spec(&"a".repeat(65), "x"), name.clone()),
            (spec("a", ""), size.clone()),
            (json!({"Name": "a"}), size.clone()),
            (spec("a", vec![0; end]), size.clone()),
            (
                json!({"Name": "a", "Data": "eA==", "Templating": {"Name": "jinja"}}),
                format!("{RPC} unrecognized template driver \"jinja\": use golang"),
            ),
            (
                json!({"Name": "a", "Data": base64("a\n{{if .X}}"), "Templating": {"Name": "golang"}}),
                format!("{RPC} {}", model::Template::parse(b"a\n{{if .X}}").unwrap_err()),
            ),
            (
                label("explode"),
                format!(
                    "{RPC} invalid value \"explode\" of the label swarmlite.update: use roll, keep, signal, or signal:<name> such as signal:SIGUSR1"
                ),
            ),
        ] {
            world.post(&path, &sent).await.is(400, &expected);
        }
        world.post(&path, &spec("a", vec![0; end - 1])).await.ok(201);
        let taken = format!("rpc error: code = AlreadyExists desc = {kind} a already exists");
        world.post(&path, &spec("a", "x")).await.is(409, &taken);
        world
            .post(
                &path,
                &label("signal:SIGUSR1")
                    .as_object_mut()
                    .map(|o| {
                        o["Name"] = "b".into();
                        json!(o)
                    })
                    .expect("an object"),
            )
            .await
            .ok(201);
        for (method, rest) in [("GET", ""), ("DELETE", ""), ("POST", "/update?version=1")] {
            let path = format!("/{kind}s/none{rest}");
            world.call(method, &path, Some(&json!({"Name": "none"}))).await.is(404, &format!("{kind} none not found"));
        }
        let broken = world.post(&path, &json!({"Name": "c", "Data": "hunter2*"})).await;
        assert!(broken.status == 400 && !broken.message().contains("hunter2"), "{}", broken.message());
    }
    let driver = |d: Value| json!({"Name": "c", "Driver": d});
    world.post("/secrets/create", &driver(json!({}))).await.is(400, &format!("{RPC} secret driver must have a name"));
    let reply = world.post("/secrets/create", &driver(json!({"Name": "vault"}))).await;
    assert!(reply.status == 400 && reply.message().starts_with("Driver is not supported"), "{}", reply.message());
}

#[tokio::test]
async fn stack_can_update_only_its_own_data() {
    let world = manager().await;
    let of = |stack: &str, data: &str| json!({"Name": "key", "Labels": {"com.docker.stack.namespace": stack}, "Data": base64(data)});
    for kind in ["secrets", "configs"] {
        world.post(&format!("/{kind}/create"), &of("blog", "one")).await.ok(201);
        let version = world.version_of(&format!("/{kind}/key")).await;
        let reply = update(&world, kind, "key", version, &of("shop", "two")).await.ok(400);
        assert!(reply.message().contains("key, which belongs to stack blog"), "{}", reply.message());
        update(&world, kind, "key", version, &of("blog", "two")).await.ok(200);
    }
}

#[tokio::test]
async fn old_api_versions_lack_secrets_and_configs() {
    let world = manager().await;
    for (path, status) in
        [("/v1.24/secrets", 404), ("/v1.25/secrets", 200), ("/v1.29/configs", 404), ("/v1.30/configs", 200)]
    {
        world.get(path).await.ok(status);
    }
    let sent = json!({"Name": "a", "Data": "eA==", "Templating": {"Name": "golang"}});
    let expected = "config templating is not supported on the specified API version: 1.36";
    world.post("/v1.36/configs/create", &sent).await.is(400, expected);
    world.post("/v1.37/configs/create", &sent).await.ok(201);
}

#[tokio::test]
async fn lists_are_filtered_and_prefixes_found() {
    let world = manager().await;
    let mut ids = Vec::new();
    for (name, label) in [("db", "a"), ("db-2", "b"), ("web", "a")] {
        let sent = json!({"Name": name, "Labels": {label: "1"}, "Data": "eA=="});
        ids.push(world.post("/configs/create", &sent).await.ok(201).json()["ID"].as_str().expect("an id").to_owned());
    }
    let first_id = json!({"id": [&ids[0][..10]]});
    for (filters, names) in [
        (json!({"name": ["db"]}), &["db", "db-2"][..]),
        (json!({"names": {"db": true}}), &["db"]),
        (json!({"label": ["a"]}), &["db", "web"]),
        (json!({"label": ["a=1"], "name": ["w"]}), &["web"]),
        (first_id, &["db"]),
        (json!({"name": ["nobody"]}), &[]),
    ] {
        let found = world.get(&format!("/configs?filters={}", escape(&filters.to_string()))).await.ok(200).json();
        let mut found: Vec<&str> =
            found.as_array().expect("a list").iter().filter_map(|c| c["Spec"]["Name"].as_str()).collect();
        found.sort_unstable();
        assert_eq!(found, names, "{filters}");
    }
    for kind in ["secrets", "configs"] {
        world.get(&format!("/{kind}?filters={}", escape(r#"{"what":["x"]}"#))).await.is(400, "invalid filter 'what'");
    }
    // A prefix that two IDs share is ambiguous.
    let common = ids[0].bytes().zip(ids[1].bytes()).take_while(|(a, b)| a == b).count();
    let target = &ids[0][..common];
    if !target.is_empty() && ids.iter().filter(|id| id.starts_with(target)).count() == 2 {
        world
            .get(&format!("/configs/{target}"))
            .await
            .is(400, &format!("config {target} is ambiguous (2 matches found)"));
    }
}

// Promise: secret-words
#[tokio::test]
async fn labels_can_be_updated_but_not_names() {
    let world = manager().await;
    for kind in ["secrets", "configs"] {
        let one = kind.trim_end_matches('s');
        let id = create(&world, kind, "db", "one").await;
        let version = world.version_of(&format!("/{kind}/db")).await;
        let labels = json!({"Name": "db", "Labels": {"b": "2"}});
        update(&world, kind, &id, version, &labels).await.ok(200);
        let now = world.get(&format!("/{kind}/db")).await.json();
        assert_eq!(now["Spec"]["Labels"], json!({"b": "2"}));
        assert_eq!(now["Spec"].get("Data"), (kind == "configs").then(|| json!(base64("one"))).as_ref());
        update(&world, kind, "db", version, &labels)
            .await
            .is(500, "rpc error: code = Unknown desc = update out of sequence");
        let version = world.version_of(&format!("/{kind}/db")).await;
        let only_labels = format!("{RPC} only updates to Labels are allowed");
        update(&world, kind, "db", version, &json!({"Name": "other"})).await.is(400, &only_labels);
        let template = json!({"Name": "db", "Templating": {"Name": "golang"}});
        update(&world, kind, "db", version, &template).await.is(400, &only_labels);
        let reply = world.post(&format!("/{kind}/db/update"), &labels).await;
        reply.is(400, &format!("invalid {one} version '': strconv.ParseUint: parsing \"\": invalid syntax"));
        let wrong = json!({"Name": "db", "Labels": {"swarmlite.update": "x"}});
        assert_eq!(update(&world, kind, "db", version, &wrong).await.status, 400);
        assert_eq!(world.version_of(&format!("/{kind}/db")).await, version);
    }
}

// Promise: secret-update
#[tokio::test]
async fn only_different_data_creates_a_new_version() {
    let world = manager().await;
    let id = create(&world, "secrets", "db", "one").await;
    for (data, version) in [("one", 1), ("two", 2), ("two", 2), ("one", 3)] {
        let now = world.version_of("/secrets/db").await;
        update(&world, "secrets", "db", now, &spec("db", data)).await.ok(200);
        assert_eq!(data_version(&world, "db").await, version, "{data}");
    }
    assert_eq!(world.get("/secrets/db").await.json()["ID"], json!(id));
    let now = world.version_of("/secrets/db").await;
    let size = format!("{RPC} secret data must be larger than 0 and less than 512000 bytes");
    update(&world, "secrets", "db", now, &spec("db", vec![0; 512_000])).await.is(400, &size);
    create(&world, "configs", "site", "one").await;
    let now = world.version_of("/configs/site").await;
    update(&world, "configs", "site", now, &spec("site", "two")).await.ok(200);
    assert_eq!(world.get("/configs/site").await.json()["Spec"]["Data"], json!(base64("two")));
}

// Promise: secret-update
/// Clients wait for the tasks that the filter `_up-to-date` selects.
#[tokio::test]
async fn new_data_outdates_the_tasks_of_a_service_at_once_and_those_of_a_job_never() {
    use store::StoreClient as _;
    let world = manager().await;
    let key = create(&world, "secrets", "key", "old").await;
    for (name, mode) in [("web", json!({"Replicated": {"Replicas": 1}})), ("job", json!({"ReplicatedJob": {}}))] {
        let mut spec = using(name, json!([secret_file(&key, "key", "key")]), json!([]));
        spec["Mode"] = mode;
        world.post("/services/create", &spec).await.ok(201);
    }
    let reconcile = async || {
        let plan = control::reconcile(&world.store.local(), &control::ReconcileKey::All, model::Timestamp(1));
        world.store.propose(plan.transaction).await.expect("nothing else writes");
    };
    let current = async |name: &str| {
        let filters = escape(&json!({"service": [name], "_up-to-date": ["true"]}).to_string());
        world.get(&format!("/tasks?filters={filters}")).await.json().as_array().expect("a list").len()
    };
    reconcile().await;
    assert_eq!((current("web").await, current("job").await), (1, 1));
    let version = world.version_of("/secrets/key").await;
    update(&world, "secrets", "key", version, &spec("key", "new")).await.ok(200);
    assert_eq!((current("web").await, current("job").await), (0, 1));
    reconcile().await;
    assert_eq!((current("web").await, current("job").await), (1, 1));
}

#[tokio::test]
async fn data_versions_are_bounded() {
    let world = manager().await;
    create(&world, "secrets", "db", "0").await;
    // No control loop prunes old versions in this test.
    for n in 1..model::limits::DATA_VERSIONS_MAX {
        let now = world.version_of("/secrets/db").await;
        update(&world, "secrets", "db", now, &spec("db", n.to_string())).await.ok(200);
    }
    let now = world.version_of("/secrets/db").await;
    let reply = update(&world, "secrets", "db", now, &spec("db", "one more")).await;
    let expected = "rpc error: code = FailedPrecondition desc = secret db has 16 versions of its data in use";
    assert!(reply.status == 400 && reply.message().starts_with(expected), "{}", reply.message());
    update(&world, "secrets", "db", now, &json!({"Name": "db", "Labels": {"still": "works"}})).await.ok(200);
}

// Promise: limit-data
#[tokio::test]
async fn total_data_size_is_bounded() {
    use store::StoreClient as _;
    let world = manager().await;
    create(&world, "secrets", "db", "x").await;
    let largest: std::sync::Arc<[u8]> = vec![b'x'; model::limits::CONFIG_BYTES_LIMIT - 1].into();
    for n in 0..131_usize {
        let spec = model::DependencySpec {
            name: format!("c{n}").parse().expect("a name"),
            labels: Default::default(),
            templating: None,
        };
        let data = model::Data::of_config(largest.clone()).expect("not too large");
        let id = model::DependencyKind::Config.id(&support::id('g', n)).expect("an id");
        let new = model::Dependency::new(id, spec);
        let tx = secret::create(&world.store.local(), new, data, model::Timestamp(1)).expect("within the limit");
        world.store.propose(tx).await.expect("a new config");
    }
    let expected = "rpc error: code = FailedPrecondition desc = the swarm's secrets and configs already hold 134143870 bytes, and their total limit is 134217728 bytes: remove unused secrets or configs";
    let large = "y".repeat(100_000);
    world.post("/secrets/create", &spec("more", &large)).await.is(400, expected);
    let now = world.version_of("/secrets/db").await;
    update(&world, "secrets", "db", now, &spec("db", &large)).await.is(400, expected);
    // Small objects still fit, and a label update needs no space.
    update(&world, "secrets", "db", now, &json!({"Name": "db", "Labels": {"a": "b"}})).await.ok(200);
    create(&world, "secrets", "small", "y").await;
}

// Promise: secret-cli
#[tokio::test]
async fn service_references_round_trip() {
    let world = manager().await;
    let (secret, config) = (create(&world, "secrets", "db", "x").await, create(&world, "configs", "site", "y").await);
    let secrets = json!([secret_file(&secret, "db", "pw"), secret_file(&secret, "db", "/etc/pw")]);
    let mut runtime = config_file(&config, "site", "");
    runtime.as_object_mut().expect("an object").remove("File");
    runtime["Runtime"] = json!({});
    let configs = json!([config_file(&config, "site", "/etc/site.conf"), runtime]);
    world.post("/services/create", &using("web", secrets.clone(), configs.clone())).await.ok(201);
    let back = world.get("/services/web").await.json()["Spec"]["TaskTemplate"]["ContainerSpec"].clone();
    assert_eq!((&back["Secrets"], &back["Configs"]), (&secrets, &configs));
    // An update must accept the spec exactly as inspect returned it. Portainer and `service update` rely on this.
    let whole = world.get("/services/web?insertDefaults=true").await.json();
    let version = whole["Version"]["Index"].as_u64().expect("a version");
    world.post(&format!("/services/web/update?version={version}"), &whole["Spec"]).await.ok(200);
}

/// If two rollback requests name the same service version, the second must fail. Otherwise it would undo the first
/// rollback and restore the secret data that was just rolled back.
// Promise: api-sequence
#[tokio::test]
async fn concurrent_data_rollbacks_conflict() {
    use store::StoreClient as _;
    let world = manager().await;
    let sent = using("web", json!([secret_file(&create(&world, "secrets", "db", "x").await, "db", "pw")]), json!([]));
    world.post("/services/create", &sent).await.ok(201);
    let service = || world.store.local().services().next().expect("a service").as_ref().clone();
    let set_version = |spec: &mut model::ServiceSpec, version: u64| {
        let task = std::sync::Arc::make_mut(&mut spec.task);
        task.container_mut().expect("a container").secrets[0].given.version = Some(version);
    };
    // Simulate a rollout that moves the service from version 1 of the secret's data to version 2.
    let mut new = service();
    set_version(&mut new.spec, 1);
    new.previous_spec = Some(new.spec.clone());
    set_version(&mut new.spec, 2);
    new.spec_version += 1;
    let mut tx = store::Transaction::default();
    tx.update(new);
    world.store.propose(tx).await.expect("committed");

    let back = format!("/services/web/update?version={}&rollback=previous", world.version_of("/services/web").await);
    world.post(&back, &sent).await.ok(200);
    world.post(&back, &sent).await.is(500, "rpc error: code = Unknown desc = update out of sequence");
    assert_eq!(service().spec.task.payloads().map(|p| p.version).collect::<Vec<_>>(), [1]);
}

// Promise: S23
#[tokio::test]
async fn invalid_references_return_docker_errors() {
    let world = manager().await;
    let (s, c) = (create(&world, "secrets", "db", "x").await, create(&world, "configs", "site", "y").await);
    let none = "n".repeat(25);
    let edit = |mut v: Value, pointer: &str, to: Value| {
        *v.pointer_mut(pointer).expect("a field") = to;
        v
    };
    let one = || secret_file(&s, "db", "pw");
    let conf = || config_file(&c, "site", "/etc/x");
    for (secrets, configs, expected) in [
        (json!([{"SecretName": "db"}]), json!([]), "malformed secret reference"),
        (json!([edit(one(), "/SecretName", "".into())]), json!([]), "malformed secret reference"),
        (json!([edit(one(), "/File", Value::Null)]), json!([]), "malformed secret reference, no target provided"),
        (
            json!([secret_file(&s, "db", "")]),
            json!([]),
            "malformed file secret reference, invalid target file name provided",
        ),
        (json!([one(), one()]), json!([]), "secret references 'db' and 'db' have a conflicting target: 'pw'"),
        (json!([secret_file(&none, "db", "pw")]), json!([]), "secret not found: db"),
        (json!([secret_file("x", "db", "pw")]), json!([]), "secret not found: db"),
        (json!([secret_file(&s, "other", "pw")]), json!([]), "secret not found: other"),
        (json!([secret_file(&none, "a", "a"), secret_file(&s, "b", "b")]), json!([]), "secrets not found: a, b"),
        (json!([]), json!([{"ConfigID": c}]), "malformed config reference"),
        (json!([]), json!([config_file(&none, "site", "/x")]), "config not found: site"),
        (
            json!([]),
            json!([config_file(&c, "site", "")]),
            "malformed file config reference, invalid target file name provided",
        ),
        (json!([]), json!([conf(), conf()]), "config references 'site' and 'site' have a conflicting target: '/etc/x'"),
        (
            json!([edit(one(), "/File/UID", "root".into())]),
            json!([]),
            "invalid UID \"root\" of secret 'db': it must be a number",
        ),
        (json!([edit(one(), "/File/Mode", 0o10_000.into())]), json!([]), "invalid file mode 0o10000: at most 0o7777"),
    ] {
        world.post("/services/create", &using("web", secrets, configs)).await.is(400, &format!("{RPC} {expected}"));
    }
    for (reference, expected) in [
        (json!({"ConfigID": c, "ConfigName": "site"}), "invalid Config: either File or Runtime should be set"),
        (
            edit(conf(), "/File/Mode", 1.into())
                .as_object_mut()
                .map(|o| {
                    o.insert("Runtime".into(), json!({}));
                    json!(o)
                })
                .expect("an object"),
            "invalid Config: cannot specify both File and Runtime",
        ),
    ] {
        world.post("/services/create", &using("web", json!([]), json!([reference]))).await.is(400, expected);
    }
    assert_eq!(world.get("/services").await.json(), json!([]));
}

/// Attack 23 in `docs/internals/security.md`: a secret's target path must not escape the secrets directory or shadow a
/// system path.
// Promise: secret-target
#[tokio::test]
async fn attack_23_escaping_targets_are_rejected() {
    let world = manager().await;
    let s = create(&world, "secrets", "db", "x").await;
    let long = "x".repeat(2000);
    for target in [
        "../escape",
        "a/../../b",
        "..",
        ".",
        "/",
        "/../etc/passwd",
        "a//b",
        "a/",
        "a\u{0}b",
        "a\nb",
        "/proc/1/mem",
        "/run/secrets",
        &long,
    ] {
        let reply =
            world.post("/services/create", &using("web", json!([secret_file(&s, "db", target)]), json!([]))).await;
        assert!(reply.status == 400 && reply.message().contains("invalid target"), "{target:?}: {}", reply.message());
    }
    assert_eq!(world.get("/services").await.json(), json!([]));
}

// Promise: S23
#[tokio::test]
async fn referenced_objects_cannot_be_removed() {
    let world = manager().await;
    for kind in ["secrets", "configs"] {
        let one = kind.trim_end_matches('s');
        let id = create(&world, kind, "db", "x").await;
        for name in ["web", "api"] {
            let spec = match kind {
                "secrets" => using(name, json!([secret_file(&id, "db", "pw")]), json!([])),
                _ => using(name, json!([]), json!([config_file(&id, "db", "/x")])),
            };
            world.post("/services/create", &spec).await.ok(201);
        }
        let reply = world.delete(&format!("/{kind}/db")).await.ok(400).message();
        let start = format!("{RPC} {one} 'db' is in use by the following services: ");
        let mut services: Vec<&str> = reply.strip_prefix(&start).expect(&reply).split(", ").collect();
        services.sort_unstable();
        assert_eq!(services, ["api", "web"]);
        world.delete("/services/api").await.ok(200);
        let expected = format!("{RPC} {one} 'db' is in use by the following service: web");
        world.delete(&format!("/{kind}/{id}")).await.is(400, &expected);
        // Once no service references the object, it can be removed. A rollback to a spec that references it then fails.
        let version = world.version_of("/services/web").await;
        world.post(&format!("/services/web/update?version={version}"), &minimal("web", 1)).await.ok(200);
        assert!(world.delete(&format!("/{kind}/db")).await.ok(204).body.is_empty());
        let version = world.version_of("/services/web").await;
        let rollback = format!("/services/web/update?version={version}&rollback=previous");
        let expected = format!("{RPC} {one} not found: db");
        world.post(&rollback, &minimal("web", 1)).await.is(400, &expected);
        world.delete("/services/web").await.ok(200);
        world.get(&format!("/{kind}/db")).await.is(404, &format!("{one} db not found"));
    }
}

#[tokio::test]
async fn service_update_label_is_validated() {
    let world = manager().await;
    let mut spec = minimal("web", 1);
    spec["Labels"] = json!({"swarmlite.update": "restart"});
    let reply = world.post("/services/create", &spec).await.ok(400);
    assert!(reply.message().contains("invalid value \"restart\" of the label swarmlite.update"), "{}", reply.message());
    spec["Labels"] = json!({"swarmlite.update": "signal"});
    world.post("/services/create", &spec).await.ok(201);
}

// Promise: secret-hidden
#[tokio::test]
async fn events_contain_names_but_no_data() {
    let world = manager().await;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(world.connect()))
        .await
        .expect("a connection");
    world.tasks.spawn("client", async move { drop(connection.await) });
    let filters = escape(r#"{"type":["secret","config"]}"#);
    let request = http::Request::get(format!("/events?filters={filters}"));
    let request = request.body(http_body_util::Full::<bytes::Bytes>::default()).expect("a request");
    let mut events = sender.send_request(request).await.expect("a reply").into_body();
    for kind in ["secrets", "configs"] {
        let one = kind.trim_end_matches('s');
        let id = create(&world, kind, "db", MARKER).await;
        let version = world.version_of(&format!("/{kind}/db")).await;
        update(&world, kind, "db", version, &spec("db", format!("{MARKER}2"))).await.ok(200);
        world.delete(&format!("/{kind}/db")).await.ok(204);
        for action in ["create", "update", "remove"] {
            let line = events.frame().await.expect("more").expect("no error").into_data().expect("data");
            let text = String::from_utf8(line.to_vec()).expect("text");
            assert!(!text.contains(MARKER) && !text.contains(&base64(MARKER)), "{text}");
            let event: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(
                (&event["Type"], &event["Action"], &event["Actor"], &event["scope"]),
                (
                    &json!(one),
                    &json!(action),
                    &json!({"ID": id, "Attributes": {"name": "db", "by": "socket of host1"}}),
                    &json!("swarm")
                )
            );
        }
    }
}

/// Attack 24 in `docs/internals/security.md`: no API response may contain a secret's data.
// Promise: secret-hidden
#[tokio::test]
async fn attack_24_no_response_contains_secret_data() {
    let world = manager().await;
    let id = create(&world, "secrets", "db", MARKER).await;
    world.post("/services/create", &using("web", json!([secret_file(&id, "db", "pw")]), json!([]))).await.ok(201);
    let version = world.version_of("/secrets/db").await;
    let responses = [
        world.get("/secrets").await,
        world.get("/secrets/db").await,
        world.get(&format!("/secrets/{id}?data=1&insertDefaults=true")).await,
        world.get("/configs").await,
        world.get("/services").await,
        world.get("/services/web?insertDefaults=true").await,
        world.get("/tasks").await,
        world.get("/info").await,
        world.get("/swarm").await,
        world.post("/secrets/create", &spec("db", MARKER)).await,
        world.post("/secrets/create", &spec("-", MARKER)).await,
        world.post("/secrets/create", &json!({"Name": MARKER, "Data": {"x": MARKER}})).await,
        update(&world, "secrets", "db", version + 9, &spec("db", MARKER)).await,
        update(&world, "secrets", "db", version, &spec("other", MARKER)).await,
        world.delete("/secrets/db").await,
    ];
    for response in responses {
        let text = String::from_utf8_lossy(&response.body);
        assert!(!text.contains(MARKER) && !text.contains(&base64(MARKER)), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn random_reference_creates_one_service_or_none(target in ".{0,24}", uid in "[-0-9a-z ]{0,12}", mode in any::<u32>(), id in "[a-z0-9/.]{0,26}") {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let world = manager().await;
            let real = create(&world, "secrets", "db", "x").await;
            for id in [id, real] {
                let mut reference = secret_file(&id, "db", &target);
                reference["File"]["UID"] = uid.clone().into();
                reference["File"]["Mode"] = mode.into();
                let reply = world.post("/services/create", &using("web", json!([reference]), json!([]))).await;
                let created = world.get("/services").await.json().as_array().expect("a list").len();
                match reply.status.as_u16() {
                    201 => assert_eq!(created, 1),
                    400 => assert!(created == 0 && !reply.message().is_empty()),
                    other => panic!("{other}: {}", reply.message()),
                }
            }
        });
    }
}
