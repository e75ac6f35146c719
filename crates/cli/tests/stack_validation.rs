//! Tests that `stack config`, `--plan` and `stack deploy` reject the same files, and that a rejected deployment leaves
//! nothing behind.

use crate::support::{FakeDaemon, NOT_ATOMIC, Reply, RunOutput, finish, with_input};
use serde_json::json;

const FILE: &str = "services:\n  a: {image: a}\n  b:\n    image: b\n";

fn empty_swarm() -> FakeDaemon {
    let created = Reply::json(json!({"ID": "n".repeat(25)}));
    FakeDaemon::start()
        .on("GET /services", Reply::json(json!([])))
        .on("POST /networks/create", created.clone())
        .on("POST /configs/create", created.clone())
        .on("POST /services/create", created)
}

async fn deploy(daemon: &FakeDaemon, flags: &[&str], file: &str) -> RunOutput {
    let args = [&["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"], flags].concat();
    with_input(daemon, &args, file.as_bytes()).await
}

/// Returns the requests that would have changed the swarm.
fn writes(daemon: &FakeDaemon) -> Vec<String> {
    let lines = daemon.requests().into_iter().map(|(line, _)| line);
    lines.filter(|line| !line.starts_with("GET") && !line.contains("/swarmlite/validate")).collect()
}

// Promise: stack-validate
#[tokio::test]
async fn invalid_file_fails_config_plan_and_deploy_alike() {
    for (rest, key) in [
        ("    networks: [back-]\nnetworks: {back-: {}}\n", "networks.back-"),
        ("networks: {default: {driver: macvlan}}\n", "networks.default"),
        ("  web.app: {image: a}\n", "services.web.app"),
        ("    environment: {GREETING: 'Hello {{ name }}'}\n", "services.b"),
        ("    ports: ['80:80', '80:81']\n", "services.b"),
        ("    ports: ['1-30000:1-30000']\n", "services.b"),
        ("    network_mode: host\n    ports: ['80:80']\n", "services.b"),
        ("    networks: [h, default]\nnetworks: {h: {external: true, name: host}}\n", "services.b"),
        ("    deploy: {labels: {swarmlite.typo: x}}\n", "services.b"),
        ("secrets: {empty: {content: ''}}\n", "secrets.empty"),
    ] {
        let (daemon, file) = (empty_swarm(), format!("{FILE}{rest}"));
        let config = with_input(&daemon, &["stack", "config", "-c", "-"], file.as_bytes()).await;
        assert_eq!(daemon.requests(), [], "`stack config` needs no daemon");
        for run in [config, deploy(&daemon, &["--plan"], &file).await, deploy(&daemon, &[], &file).await] {
            assert!(run.code == Some(1) && run.stderr.contains(&format!(": {key}: ")), "{rest}: {}", run.stderr);
        }
        assert_eq!(writes(&daemon), [""; 0], "{rest}");
    }
}

// Promise: stack-validate
#[tokio::test]
async fn conflict_with_the_swarm_changes_nothing() {
    let errors = json!({"Errors": [{"Kind": "service", "Name": "shop_b", "Message": "the port is in use"}]});
    let daemon = empty_swarm().on("POST /swarmlite/validate", Reply::json(errors));
    // `large` has more config data than one request can hold.
    let config = format!("{{content: &data {}}}", "x".repeat(900_000));
    let large =
        format!("{FILE}configs: {{a: {config}, b: {{content: *data}}, c: {{content: *data}}, d: {{content: *data}}}}");
    for (flags, file) in [(&[][..], FILE), (&["--plan"], FILE), (&[], &large)] {
        let run = deploy(&daemon, flags, file).await;
        let expected = "-:4: services.b: failed to create service shop_b: the port is in use\nNothing was changed.\n";
        assert_eq!((run.stderr.as_str(), run.code), (expected, Some(1)));
    }
    assert_eq!(writes(&daemon), [""; 0]);
}

// Promise: stack-validate
#[tokio::test]
async fn failed_first_deployment_is_removed() {
    let daemon = empty_swarm().on("POST /services/create", Reply::error(400, "the port is in use"));
    let run = deploy(&daemon, &[], FILE).await;
    assert!(run.code == Some(1) && run.stderr.contains("the port is in use"), "{}", run.stderr);
    let deleted: Vec<String> =
        writes(&daemon).iter().filter_map(|line| line.strip_prefix("DELETE /v1.52/")).map(String::from).collect();
    assert_eq!(
        deleted,
        [&format!("services/{}", "n".repeat(25)), "configs/swarmlite.stack.shop", "networks/shop_default"]
    );
}

// Promise: stack-limits
#[tokio::test]
async fn endless_file_is_not_read_to_its_end() {
    let file = format!("{FILE}    env_file: /dev/zero\n");
    let run = with_input(&FakeDaemon::start(), &["stack", "config", "-c", "-"], file.as_bytes()).await;
    assert!(run.code == Some(1) && run.stderr.contains("the file is larger than 4 MiB"), "{}", run.stderr);
}

// Promise: stack-conventions
#[tokio::test]
async fn config_follows_compose_file_and_prints_notes() {
    let (daemon, directory) = (FakeDaemon::start(), tempfile::tempdir().unwrap());
    let path = directory.path().join("other.yml");
    let mut file = tokio::fs::File::create(&path).await.unwrap();
    tokio::io::copy(&mut format!("{FILE}    build: .\n    volumes: ['./site:/srv']\n").as_bytes(), &mut file)
        .await
        .unwrap();
    let mut command = daemon.command(&["stack", "config"]);
    command.env("COMPOSE_FILE", &path);
    let run = finish(command).await;
    assert!(run.code == Some(0) && run.stderr.contains("services.b.build: "), "{}", run.stderr);
    assert!(run.stdout.contains(directory.path().join("site").to_str().unwrap()), "{}", run.stdout);
}

#[tokio::test]
async fn newer_daemon_overrides_client_validation() {
    let daemon = empty_swarm().on("POST /swarmlite/validate", Reply::json(json!({"Errors": []})));
    let run = deploy(&daemon, &[], &format!("{FILE}    deploy: {{labels: {{swarmlite.future: x}}}}\n")).await;
    assert_eq!((run.stderr.as_str(), run.code), (NOT_ATOMIC, Some(0)));
}

#[tokio::test]
async fn secrets_with_one_name_are_created_once() {
    let daemon = empty_swarm().on("POST /secrets/create", Reply::json(json!({"ID": "s".repeat(25)})));
    let file = format!("{FILE}secrets: {{a: {{name: key, content: one}}, b: {{name: key, content: two}}}}");
    let run = deploy(&daemon, &[], &file).await;
    assert!(run.code == Some(0) && run.stderr.contains("secrets.b: replaces an earlier"), "{}", run.stderr);
    assert_eq!(daemon.body_of("POST /v1.52/secrets/create")["Data"], "dHdv");
}

#[tokio::test]
async fn host_ip_is_never_dropped_silently() {
    let file = "services: {a: {image: a, ports: ['127.0.0.1:8080:80']}}";
    let older = empty_swarm().named("Swarmlite/0.1.0 (linux)");
    let run = deploy(&older, &[], file).await;
    assert!(run.code == Some(1) && run.stderr.contains("run `swarmlite node upgrade` first"), "{}", run.stderr);
    assert_eq!(writes(&older), [""; 0]);

    let docker = empty_swarm().named("Docker/28.5.0 (linux)");
    let run = docker.run(&["service", "create", "-d", "--no-resolve-image", "-p", "127.0.0.1:8080:80", "a"]).await;
    assert!(
        run.code == Some(1) && run.stderr.contains("publishing on a host IP requires a Swarmlite daemon"),
        "{}",
        run.stderr
    );
    assert_eq!(writes(&docker), [""; 0]);
    let run = deploy(&docker, &[], file).await;
    assert!(run.code == Some(0) && run.stderr.contains("open at all addresses"), "{}", run.stderr);
}
