//! Tests which image a deployment chooses after a tag has moved. A fake daemon plays the swarm and the registry.

use crate::support::{FakeDaemon, Reply, RunOutput, finish_with_input};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

const LOOKUP: &str = "POST /swarmlite/images/resolve";
const COMMIT: &str = "POST /v1.52/swarmlite/commit";
const OLD: &str = "db:latest@sha256:01d";
const NEW: &str = "db:latest@sha256:2e4";

fn file(database: &str, release: u8) -> String {
    format!(
        "services:
  db: {{image: db, {database}}}
  web: {{image: 'web:1', environment: {{RELEASE: {release}}}}}
volumes: {{rows: {{}}}}"
    )
}

/// Returns a daemon whose stack has the objects of the commit `before`, and whose registry has `image`.
fn daemon(before: &Value, image: &str) -> FakeDaemon {
    let object = |spec: &Value| json!({"ID": spec["Name"], "Spec": spec});
    let services = Vec::from_iter(before["Services"].as_array().into_iter().flatten().map(object));
    let configs = Vec::from_iter(before["Deployment"].get("Record").map(object));
    let found = json!([
        {"Name": "db:latest", "Digest": image.split_once('@').unwrap().1},
        {"Name": "web:1", "Digest": "sha256:3eb"},
    ]);
    FakeDaemon::start()
        .on("GET /swarmlite/stacks/shop/state", Reply::json(json!({"Services": services, "Configs": configs})))
        .on(LOOKUP, Reply::json(found))
        .on("POST /swarmlite/host-paths", Reply::json(json!({})))
        .on("POST /swarmlite/commit", Reply::json(json!({})))
}

async fn deploy(daemon: &FakeDaemon, command: &str, file: &str) -> (RunOutput, Value) {
    let line = format!("{command} --detach -c - shop");
    let run = finish_with_input(daemon.command(&Vec::from_iter(line.split(' '))), file.as_bytes()).await;
    assert!(daemon.requests().iter().any(|(line, _)| line.starts_with(COMMIT)), "{run:?}");
    (run, daemon.body_of(COMMIT))
}

/// Returns the commit of a first deployment, in which the database gets the old image.
async fn first_commit(database: &str) -> Value {
    deploy(&daemon(&Value::Null, OLD), "deploy", &file(database, 1)).await.1
}

/// Returns the image that a commit gives the database, unless the service stays as it is.
fn database_image(commit: &Value) -> Option<&str> {
    let changed = commit["Services"].as_array()?.iter().find(|spec| spec["Name"] == "shop_db")?;
    changed["TaskTemplate"]["ContainerSpec"]["Image"].as_str()
}

#[tokio::test]
async fn policy_decides_whether_a_moved_tag_is_deployed() {
    let before = first_commit("volumes: ['rows:/rows']").await;
    for (command, policy, expected, is_noted) in [
        ("deploy", "''", None, true),
        ("deploy --pull always", "''", Some(NEW), false),
        ("deploy", "always", Some(NEW), false),
        ("deploy", "missing", None, false),
        ("deploy", "never", None, false),
        ("deploy", "every_9999w", None, false),
        ("stack deploy", "missing", Some(NEW), false),
    ] {
        let (daemon, file) =
            (daemon(&before, NEW), file(&format!("volumes: ['rows:/rows'], pull_policy: {policy}"), 2));
        let (run, commit) = deploy(&daemon, command, &file).await;
        assert_eq!(database_image(&commit), expected, "{command} {policy}");
        assert_eq!(
            run.stderr.contains("although db:latest is now sha256:2e4"),
            is_noted,
            "{command} {policy}: {run:?}"
        );
        let rules = &commit["Deployment"]["StartRules"]["shop_db"];
        assert_eq!(rules["PreferLocalImage"] == true, command == "deploy" && ["missing", "never"].contains(&policy));
        assert_eq!(rules["ForbidPull"] == true, policy == "never");
        let lookup = daemon.body_of("POST /v1.52/swarmlite/images/resolve").to_string();
        assert_eq!(lookup.contains("db:latest"), policy != "never", "{lookup}");
    }
}

#[tokio::test]
async fn periodic_policy_follows_the_tag_in_the_next_period() {
    let mut before = first_commit("pull_policy: daily").await;
    let data = &mut before["Deployment"]["Record"]["Data"];
    let mut record: Value = serde_json::from_slice(&BASE64_STANDARD.decode(data.as_str().unwrap()).unwrap()).unwrap();
    record["stamps"][0]["at"] = json!("2020-01-01T00:00:00Z");
    *data = json!(BASE64_STANDARD.encode(record.to_string()));
    let (_, commit) = deploy(&daemon(&before, NEW), "deploy", &file("pull_policy: daily", 1)).await;
    assert_eq!(database_image(&commit), Some(NEW));
}

#[tokio::test]
async fn pushed_image_is_deployed_with_any_policy_and_without_a_note() {
    let before = first_commit("volumes: ['rows:/rows']").await;
    for policy in ["missing", "never", "''"] {
        let daemon =
            daemon(&before, NEW).on("GET /swarmlite/images", Reply::json(json!([{"RepoTags": ["db:latest"]}])));
        let file = file(&format!("volumes: ['rows:/rows'], pull_policy: {policy}"), 2);
        let (run, commit) = deploy(&daemon, "deploy", &file).await;
        assert_eq!((database_image(&commit), run.stderr.contains("keeps its image")), (Some(NEW), false), "{policy}");
    }
}

#[tokio::test]
async fn first_deployment_prefers_the_copy_of_the_manager() {
    for (policy, digests, expected) in [
        ("missing", json!(["other@sha256:0", "db@sha256:01d"]), OLD),
        ("missing", json!([]), "db:latest"),
        ("never", json!([]), "db:latest"),
        ("always", json!(["db@sha256:01d"]), NEW),
    ] {
        let copy = Reply::json(json!({"RepoDigests": digests}));
        let daemon = daemon(&Value::Null, NEW).on("GET /images/db:latest/json", copy);
        let (_, commit) = deploy(&daemon, "deploy", &file(&format!("pull_policy: {policy}"), 1)).await;
        assert_eq!(database_image(&commit), Some(expected), "{policy} {digests}");
    }
}

#[tokio::test]
async fn only_a_service_with_data_keeps_its_image() {
    for (database, expected) in [
        ("volumes: ['/srv/rows:/rows']", OLD),
        ("volumes: ['rows:/rows']", OLD),
        ("volumes: ['rows:/rows:ro', '/var/run/docker.sock:/var/run/docker.sock']", NEW),
    ] {
        let daemon = daemon(&first_commit(database).await, NEW);
        let (_, commit) = deploy(&daemon, "deploy", &file(&format!("{database}, user: postgres"), 1)).await;
        assert_eq!(database_image(&commit), Some(expected), "{database}");
    }
}

#[tokio::test]
async fn moved_tag_of_an_application_with_data_needs_a_policy() {
    let routed = file("volumes: ['rows:/rows'], labels: {swarmlite.route: shop.test=80}", 1);
    let shared = file("volumes: ['rows:/rows']", 1).replace("'web:1'", "db");
    for (file, sign) in [(routed, "has a route"), (shared, "shares that tag with service shop_web")] {
        let before = deploy(&daemon(&Value::Null, OLD), "deploy", &file).await.1;
        let daemon = daemon(&before, NEW);
        let run = finish_with_input(daemon.command(&["deploy", "--yes", "-c", "-", "shop"]), file.as_bytes()).await;
        assert!(run.code == Some(1) && run.stderr.contains(sign), "{run:?}");
        assert_eq!(database_image(&deploy(&daemon, "deploy --pull always", &file).await.1), Some(NEW));
    }
}

#[tokio::test]
async fn service_keeps_its_image_without_a_build() {
    let [running, pushed] = ["1", "2"].map(|digit| format!("sha256:{}", digit.repeat(64)));
    let with_push = |services: Value, tags: &[&str]| {
        FakeDaemon::start()
            .on("GET /swarmlite/stacks/shop/state", Reply::json(json!({"Services": services})))
            .on("POST /swarmlite/host-paths", Reply::json(json!({})))
            .on("GET /swarmlite/images", Reply::json(json!([{"RepoTags": tags}])))
            .on(LOOKUP, Reply::json(json!([{"Name": "shop-db:latest", "Digest": pushed}])))
            .on("POST /swarmlite/commit", Reply::json(json!({})))
    };
    let file = "services: {db: {build: ., user: new, pre_start: [{command: migrate}]}}";
    let container = json!({"Image": format!("shop-db:latest@{running}")});
    let existing = json!([{"ID": "db", "Spec": {"Name": "shop_db", "TaskTemplate": {"ContainerSpec": container}}}]);
    for (services, digest) in [(existing, &running), (json!([]), &pushed)] {
        let (_, commit) = deploy(&with_push(services, &["shop-db:latest"]), "deploy --build=false", file).await;
        let specs = commit["Services"].as_array().unwrap();
        let images = Vec::from_iter(specs.iter().map(|spec| &spec["TaskTemplate"]["ContainerSpec"]["Image"]));
        assert_eq!(images, [&json!(format!("shop-db:latest@{digest}")); 2]);
    }
    let daemon = with_push(json!([]), &[]);
    let run = finish_with_input(daemon.command(&["deploy", "--build=false", "-c", "-", "shop"]), file.as_bytes()).await;
    assert!(run.code == Some(1) && run.stderr.contains("the swarm has no image shop-db:latest"), "{run:?}");
}

#[tokio::test]
async fn plan_with_a_wrong_tag_predicts_no_convergence() {
    let file = "services: {web: {image: 'app:9'}, worker: {image: 'app:9'}}";
    let task = |state: &str| json!([{"Spec": {"ContainerSpec": {"Image": "app:9"}}, "Status": {"State": state}}]);
    for (state, converges) in [("rejected", false), ("running", true)] {
        let found = json!([{"Name": "app:9", "Error": "manifest unknown: manifest unknown", "NotFound": true}]);
        let daemon = FakeDaemon::start()
            .on("GET /swarmlite/stacks/shop/state", Reply::json(json!({})))
            .on("POST /swarmlite/host-paths", Reply::json(json!({})))
            .on(LOOKUP, Reply::json(found))
            .on("GET /tasks", Reply::json(task(state)))
            .on("POST /swarmlite/validate", Reply::json(json!({})))
            .on("POST /swarmlite/plan", Reply::json(json!({"Changes": true, "Ends": "settled"})));
        let run = finish_with_input(daemon.command(&["deploy", "--plan", "-c", "-", "shop"]), file.as_bytes()).await;
        assert_eq!((run.code, run.stderr.matches("the registry has no image app:9").count()), (Some(2), 1), "{run:?}");
        assert_eq!(run.stdout.contains("would converge"), converges, "{run:?}");
        assert_eq!(run.stdout.contains("may be unable to get app:9"), !converges, "{run:?}");
    }
}

#[tokio::test]
async fn login_in_the_environment_is_sent() {
    let daemon = daemon(&Value::Null, NEW);
    let mut command = daemon.command(&["deploy", "--detach", "--with-registry-auth", "-c", "-", "shop"]);
    command.env("DOCKER_AUTH_CONFIG", r#"{"auths": {"https://index.docker.io/v1/": {"auth": "dTpw"}}}"#);
    finish_with_input(command, file("", 1).as_bytes()).await;
    let commit = daemon.body_of(COMMIT);
    assert_eq!(logins::password_of(commit["Logins"]["shop_db"].as_str().unwrap()), Some(("u".into(), "p".into())));
}
