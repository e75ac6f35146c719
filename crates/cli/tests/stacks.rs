//! Tests of `stack deploy`, with the real binary against a fake daemon.
//!
//! In test names, the "record" is the config `swarmlite.stack.NAME`, where the CLI saves deployments for
//! `stack rollback`.

use crate::support::{FakeDaemon, NOT_ATOMIC, Reply, finish_with_input, with_input};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::process::Stdio;
use tokio::io::AsyncWriteExt as _;

const FILE: &[u8] = b"services:\n  web:\n    image: nginx:1\n    deploy:\n      replicas: 3\n";
const OUT_OF_SEQUENCE: &str = "rpc error: code = Unknown desc = update out of sequence";

/// Returns the service `shop_web`. Its `ForceUpdate` counter equals `version`, as if another client had forced each
/// update.
fn service(version: u64, replicas: u64) -> Value {
    let labels = json!({"com.docker.stack.namespace": "shop", "com.docker.stack.image": "nginx:1"});
    json!({
        "ID": "w".repeat(25), "Version": {"Index": version},
        "Spec": {
            "Name": "shop_web", "Labels": labels, "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}, "ForceUpdate": version},
        },
    })
}

fn daemon() -> FakeDaemon {
    daemon_of(service(7, 1))
}

fn daemon_of(service: Value) -> FakeDaemon {
    let created = Reply::raw(201, "application/json", json!({"ID": "n".repeat(25)}).to_string());
    FakeDaemon::start()
        .on("GET /services", Reply::json(json!([service])))
        .on("GET /networks", Reply::json(json!([])))
        .on("GET /configs", Reply::json(json!([])))
        .on("POST /networks/create", created.clone())
        .on("POST /configs/create", created)
}

/// Deploys `FILE`. Returns stderr, the exit code, and the text after `version=` in each update request.
async fn deploy(daemon: &FakeDaemon) -> (String, Option<i32>, Vec<String>) {
    let args = ["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"];
    let run = with_input(daemon, &args, FILE).await;
    let sent = daemon.requests().into_iter().map(|(line, _)| line).filter(|line| line.contains("/update?"));
    (run.stderr, run.code, sent.filter_map(|line| Some(line.split_once("version=")?.1.to_owned())).collect())
}

#[tokio::test]
async fn update_is_retried_after_version_conflict() {
    let (path, id) = ("POST /services", "w".repeat(25));
    let daemon = daemon()
        .on(&format!("GET /services/{id}"), Reply::json(service(8, 1)))
        .on(&format!("GET /services/{id}"), Reply::json(service(9, 2)))
        .on(&format!("{path}/{id}/update"), Reply::error(500, OUT_OF_SEQUENCE))
        .on(&format!("{path}/{id}/update"), Reply::json(json!({})));
    let (stderr, code, versions) = deploy(&daemon).await;
    assert_eq!((stderr.as_str(), code), (NOT_ATOMIC, Some(0)));
    assert_eq!(versions, ["8&registryAuthFrom=spec", "9&registryAuthFrom=spec"]);
    let sent = daemon.requests().into_iter().rfind(|(line, _)| line.contains("/update?")).expect("an update").1;
    let sent: Value = serde_json::from_str(&sent).expect("JSON");
    assert_eq!(sent["TaskTemplate"]["ForceUpdate"], 9, "the retry must keep this counter, or tasks would restart");
    assert_eq!(sent["Mode"]["Replicated"]["Replicas"], 3);
}

#[tokio::test]
async fn other_errors_and_endless_conflicts_fail() {
    let (update, id) = (format!("POST /services/{}/update", "w".repeat(25)), "w".repeat(25));
    for (rejection, shown, times) in
        [("no such network", "no such network", 1), (OUT_OF_SEQUENCE, "daemon: update out of sequence", 11)]
    {
        let daemon = daemon()
            .on(&format!("GET /services/{id}"), Reply::json(service(8, 1)))
            .on(&update, Reply::error(500, rejection));
        let (stderr, code, versions) = deploy(&daemon).await;
        assert!(stderr.contains("failed to update service shop_web: ") && stderr.contains(shown), "{stderr}");
        assert_eq!((code, versions.len()), (Some(1), times), "{rejection}");
    }
}

#[tokio::test]
async fn invalid_config_name_skips_the_record() {
    let daemon = daemon().on("POST /services/create", Reply::json(json!({"ID": "n".repeat(25)})));
    let run = with_input(&daemon, &["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop-"], FILE).await;
    assert!(run.code == Some(0) && run.stderr.contains("must end with a letter or a digit"), "{}", run.stderr);
    assert!(!daemon.requests().iter().any(|(line, _)| line.contains("/configs/create")));
}

#[tokio::test]
async fn oversized_record_leaves_no_stale_rollback_target() {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    let (id, web) = ("c".repeat(25), "w".repeat(25));
    let (update, delete) = (format!("POST /configs/{id}/update"), format!("DELETE /configs/{id}"));
    let old = json!({"now": {"networks": [], "services": [{"Name": "a".repeat(450_000)}]}});
    let spec = json!({"Name": "swarmlite.stack.shop", "Data": BASE64_STANDARD.encode(old.to_string())});
    for (services, fits_alone) in [(1, true), (9, false)] {
        let mut large = service(7, 1);
        large["Spec"]["Labels"]["a"] = "a".repeat(450_000).into();
        let daemon = daemon_of(large)
            .on("GET /configs/swarmlite.stack.shop", Reply::json(json!({"ID": id, "Spec": spec})))
            .on("POST /services/create", Reply::json(json!({"ID": web})))
            .on(&format!("DELETE /services/{web}"), Reply::json(json!({})))
            .on(&update, Reply::json(json!({})))
            .on(&delete, Reply::json(json!({})));
        let service = |n| format!("  s{n}: {{image: a, environment: {{A: {}}}}}\n", "a".repeat(64_000));
        let file = format!("services:\n{}", (0..services).map(service).collect::<Vec<_>>().concat());
        let args = ["stack", "deploy", "--resolve-image", "never", "--prune", "-c", "-", "shop"];
        let run = with_input(&daemon, &args, file.as_bytes()).await;
        assert!(run.code == Some(0) && run.stderr.contains("exceed 500 KiB"), "{}", run.stderr);
        let (line, body) = daemon.requests().into_iter().find(|(line, _)| line.contains(&id)).unwrap();
        if fits_alone {
            let sent: Value = serde_json::from_str(&body).unwrap();
            assert!(BASE64_STANDARD.decode(sent["Data"].as_str().unwrap()).unwrap().ends_with(br#""before":null}"#));
        } else {
            assert!(line.starts_with("DELETE"), "{line}");
        }
    }
}

#[tokio::test]
async fn endless_compose_file_is_rejected() {
    let run = with_input(&daemon(), &["stack", "deploy", "-c", "/dev/zero", "shop"], b"").await;
    assert!(run.code == Some(1) && run.stderr.contains("larger than 4 MiB"), "{}", run.stderr);
}

#[tokio::test]
async fn long_stack_name_deploys_without_record() {
    let created = Reply::raw(201, "application/json", json!({"ID": "n".repeat(25)}).to_string());
    let daemon = FakeDaemon::start()
        .on("GET /services", Reply::json(json!([])))
        .on("GET /networks", Reply::json(json!([])))
        .on("GET /configs", Reply::json(json!([])))
        .on("POST /networks/create", created.clone())
        .on("POST /services/create", created);
    let name = "s".repeat(49);
    let run = with_input(&daemon, &["stack", "deploy", "--resolve-image", "never", "-c", "-", &name], FILE).await;
    assert_eq!(run.code, Some(0), "{}", run.stderr);
    assert!(run.stderr.contains("rollback` cannot undo this deployment: the stack name is too long"), "{}", run.stderr);
    assert!(daemon.requests().iter().any(|(line, _)| line.contains("/services/create")));
}

#[tokio::test]
async fn config_update_is_retried_after_conflict() {
    let id = "c".repeat(25);
    let config = |version: u64| {
        let labels = json!({"com.docker.stack.namespace": "shop"});
        json!({"ID": id, "Version": {"Index": version}, "Spec": {"Name": "shop_page", "Labels": labels, "Data": "b25l"}})
    };
    let daemon = daemon()
        .on("GET /configs/shop_page", Reply::json(config(3)))
        .on(&format!("GET /configs/{id}"), Reply::json(config(5)))
        .on(&format!("GET /services/{}", "w".repeat(25)), Reply::json(service(8, 1)))
        .on(&format!("POST /services/{}/update", "w".repeat(25)), Reply::json(json!({})))
        .on(&format!("POST /configs/{id}/update"), Reply::error(500, OUT_OF_SEQUENCE))
        .on(&format!("POST /configs/{id}/update"), Reply::json(json!({})));
    let file = [FILE, b"configs: {page: {content: two}}\n"].concat();
    let run = with_input(&daemon, &["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"], &file).await;
    assert_eq!((run.stderr.as_str(), run.code), (NOT_ATOMIC, Some(0)));
    let requests = daemon.requests();
    let sent = requests.iter().filter(|(line, _)| line.contains("/configs/") && line.contains("/update?"));
    let sent: Vec<bool> = sent.map(|(line, body)| line.contains("version=5") && body.contains("dHdv")).collect();
    assert_eq!(sent, [false, true]);
}

/// Starts a daemon with the stack `shop`, in which `web` publishes port 8001.
fn daemon_with_port() -> FakeDaemon {
    let mut web = service(7, 1);
    web["Spec"]["EndpointSpec"] = json!({"Ports": [
        {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8001, "PublishMode": "ingress"},
    ]});
    daemon_with(&web)
}

/// Starts a daemon on which `web` is the only service of the stack `shop`.
fn daemon_with(web: &Value) -> FakeDaemon {
    let id = "w".repeat(25);
    daemon_of(web.clone())
        .on(&format!("GET /services/{id}"), Reply::json(web.clone()))
        .on(&format!("POST /services/{id}/update"), Reply::json(json!({})))
        .on("POST /services/create", Reply::json(json!({"ID": "p".repeat(25)})))
}

#[tokio::test]
async fn changed_volume_options_print_a_note() {
    let options = json!({
        "Labels": {"com.docker.stack.namespace": "shop"}, "DriverConfig": {"Name": "local", "Options": {"o": "size=1m"}},
    });
    let mut web = service(7, 1);
    web["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"] =
        json!([{"Type": "volume", "Source": "shop_data", "Target": "/data", "VolumeOptions": options}]);
    let note = "Note: volume shop_data differs from the Compose file and is not updated on nodes where it exists: rename it, or back up its data and remove it from those nodes. Once the change is deployed, this note is not repeated\n";
    for (volume, expected) in [
        ("{driver_opts: {o: size=2m}}", note),
        ("{}", note),
        ("{driver_opts: {o: size=1m}}", ""),
        ("{external: true, name: shop_data}", ""),
    ] {
        let daemon = daemon_with(&web);
        let services = "services: {web: {image: 'nginx:1', volumes: ['data:/data', 'data:/again']}}";
        let file = format!("{services}\nvolumes: {{data: {volume}}}\n");
        let args = ["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"];
        let run = with_input(&daemon, &args, file.as_bytes()).await;
        assert_eq!((run.stderr, run.code), (format!("{expected}{NOT_ATOMIC}"), Some(0)), "{volume}");
    }
}

const MOVED: &[u8] =
    b"services:\n  proxy: {image: 'nginx:1', ports: ['8001:80']}\n  web: {image: 'nginx:1', deploy: {replicas: 1}}\n";

#[tokio::test]
async fn port_moves_to_an_earlier_service() {
    let daemon = daemon_with_port();
    let run = with_input(&daemon, &["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"], MOVED).await;
    assert_eq!((run.stderr.as_str(), run.code), (NOT_ATOMIC, Some(0)));
    let requests = daemon.requests().into_iter().filter(|(line, _)| line.starts_with("POST /v1.52/services/"));
    let requests: Vec<(bool, bool)> =
        requests.map(|(line, body)| (line.contains("/update?"), body.contains("8001"))).collect();
    assert_eq!(requests, [(true, false), (false, true)]);
}

#[tokio::test]
async fn plan_treats_released_port_as_free() {
    let proxy_alone = b"services: {proxy: {image: 'nginx:1', ports: ['8001:80']}}".as_slice();
    for (file, prune, is_free) in [(MOVED, false, true), (proxy_alone, true, true), (proxy_alone, false, false)] {
        let daemon = daemon_with_port();
        let mut args = vec!["stack", "deploy", "--plan", "--resolve-image", "never", "-c", "-", "shop"];
        args.extend(prune.then_some("--prune"));
        // Only the request matters here, not the plan's output.
        with_input(&daemon, &args, file).await;
        let request = daemon.body_of("POST /v1.52/services/create?plan=1");
        let port = &request["EndpointSpec"]["Ports"][0];
        assert_eq!((port["TargetPort"].as_u64(), port["PublishedPort"].is_null()), (Some(80), is_free), "{request}");
    }
}

#[tokio::test]
async fn local_or_missing_external_network_is_rejected() {
    let file =
        b"services: {web: {image: 'nginx:1', networks: [front]}}\nnetworks: {front: {external: true}}".as_slice();
    for (found, message) in [
        (
            Reply::json(json!({"Name": "front", "Scope": "local"})),
            "it is not in the right scope: \"local\" instead of \"swarm\"; stop its containers, and run \
             `swarmlite network rm front` and `swarmlite network create -d overlay --attachable front`; other Compose \
             projects then join it with `docker compose up -d --force-recreate`\n",
        ),
        (
            Reply::error(404, "network front not found"),
            "could not be found: create it with `swarmlite network create -d overlay front`\n",
        ),
    ] {
        let daemon = FakeDaemon::start().on("GET /networks/front", found);
        let run = with_input(&daemon, &["stack", "deploy", "-c", "-", "shop"], file).await;
        assert_eq!(run.code, Some(1));
        let expected = format!("network \"front\" is declared as external, but {message}");
        assert!(run.stderr.ends_with(&expected), "{}", run.stderr);
    }
}

const JOB: &[u8] = b"services:
  setup:
    image: nginx:1
    volumes: ['old:/data', {type: bind, source: /srv, target: /srv, bind: {create_host_path: true}}]
    deploy: {mode: replicated-job}
volumes: {old: {external: true}}
";

#[tokio::test]
async fn unchanged_job_is_not_rerun() {
    let id = "j".repeat(25);
    let created = Reply::raw(201, "application/json", json!({"ID": id}).to_string());
    let with = |services: Value| {
        FakeDaemon::start()
            .on("GET /services", Reply::json(services))
            .on("GET /networks", Reply::json(json!([])))
            .on("GET /configs", Reply::json(json!([])))
            .on("POST /networks/create", created.clone())
            .on("POST /configs/create", created.clone())
            .on("POST /services/create", created.clone())
    };
    let daemon = with(json!([]));
    with_input(&daemon, &["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"], JOB).await;
    // The spec as the daemon returns it after the image was resolved.
    let mut spec = daemon.body_of("POST /v1.52/services/create");
    let task = &mut spec["TaskTemplate"];
    task["ContainerSpec"]["Image"] = json!("nginx:1@sha256:aa");
    task["ContainerSpec"]["Mounts"][0].as_object_mut().unwrap().remove("VolumeOptions");
    task["ContainerSpec"]["Mounts"][1]["BindOptions"]["Propagation"] = json!("rprivate");
    task["Placement"]["Platforms"] = json!([{"Architecture": "amd64", "OS": "linux"}]);
    let job = json!({"ID": id, "Version": {"Index": 7}, "Spec": spec});
    let kept = "image nginx:1 could not be accessed on a registry to check for a newer version: \
                service shop_setup keeps its current digest (GET /distribution/nginx:1/json not found)\n";
    for (resolve, expected) in [("always", kept), ("changed", ""), ("never", "")] {
        let daemon = with(json!([job])).on(&format!("GET /services/{id}"), Reply::json(job.clone()));
        let run = with_input(&daemon, &["stack", "deploy", "--resolve-image", resolve, "-c", "-", "shop"], JOB).await;
        assert_eq!((run.stderr, run.code), (format!("{NOT_ATOMIC}{expected}"), Some(0)), "{resolve}");
        let requests = daemon.requests();
        assert!(!requests.iter().any(|(line, _)| line.contains("/update?")), "{resolve}: {requests:?}");
    }
}

#[tokio::test]
async fn digest_is_kept_unless_nodes_can_pull_newer() {
    let (id, mut web) = ("w".repeat(25), service(7, 1));
    web["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = json!("nginx:1@sha256:aa");
    let config = tempfile::tempdir().unwrap();
    let login = json!({"auths": {"https://index.docker.io/v1/": {"auth": "dXNlcjpwYXNz"}}}).to_string();
    let mut file = tokio::fs::File::create(config.path().join("config.json")).await.unwrap();
    tokio::io::copy(&mut login.as_bytes(), &mut file).await.unwrap();
    let unreachable = || Reply::error(500, "connection refused");
    let unauthorized = || Reply::error(401, "unauthorized: authentication required");
    let pinned = "nginx:1@sha256:aa";
    let (no_login, with_login) = (tempfile::tempdir().unwrap(), Some("--with-registry-auth"));
    for (response, flag, config, expected, image) in [
        (unreachable(), None, &config, "keeps its current digest", pinned),
        (unauthorized(), None, &config, "deploy with --with-registry-auth", "nginx:1"),
        (unreachable(), with_login, &config, "keeps its current digest", pinned),
        // The registry rejects the credentials, for example because they have expired.
        (unauthorized(), with_login, &config, "keeps its current digest; run `docker login`", pinned),
        // There are no stored credentials, as under sudo when root has never logged in.
        (unauthorized(), with_login, &no_login, "nginx:1", "nginx:1"),
    ] {
        let created = Reply::json(json!({"ID": "n".repeat(25)}));
        let daemon = FakeDaemon::start()
            .on("GET /services", Reply::json(json!([web])))
            .on("GET /networks", Reply::json(json!([])))
            .on("GET /configs", Reply::json(json!([])))
            .on("GET /distribution/nginx:1/json", response)
            .on(&format!("GET /services/{id}"), Reply::json(web.clone()))
            .on(&format!("POST /services/{id}/update"), Reply::json(json!({})))
            .on("POST /networks/create", created.clone())
            .on("POST /configs/create", created);
        let mut args = vec!["stack", "deploy", "-c", "-", "shop"];
        args.extend(flag);
        let mut command = daemon.command(&args);
        command.env("DOCKER_CONFIG", config.path());
        let run = finish_with_input(command, FILE).await;
        assert!(run.stderr.contains(expected) && run.code == Some(0), "{}", run.stderr);
        let sent = daemon.body_of(&format!("POST /v1.52/services/{id}/update"));
        assert_eq!(sent["TaskTemplate"]["ContainerSpec"]["Image"], image, "{flag:?}: {expected}");
    }
}

#[tokio::test]
async fn empty_stack_exit_codes_match_docker() {
    let none = || Reply::json(json!([]));
    let daemon = FakeDaemon::start().on("GET /services", none()).on("GET /tasks", none());
    for (args, expected, code) in [
        (&["stack", "services", "shop"][..], "Nothing found in stack: shop\n", 0),
        (&["stack", "ps", "shop"], "nothing found in stack: shop\n", 1),
    ] {
        let run = daemon.run(args).await;
        assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), ("", expected, Some(code)), "{args:?}");
    }
}

#[tokio::test]
async fn wait_reports_only_new_rollbacks() {
    let id = "w".repeat(25);
    let rolled_back = |day: u8| {
        let mut web = service(7, 0);
        web["Spec"]["UpdateConfig"] = json!({"Monitor": 1});
        web["UpdateStatus"] = json!({"State": "rollback_completed", "StartedAt": format!("2026-01-0{day}T00:00:00Z")});
        web
    };
    for (day, code) in [(1, 0), (2, 1)] {
        let daemon = daemon_of(rolled_back(1))
            .on(&format!("GET /services/{id}"), Reply::json(rolled_back(day)))
            .on(&format!("POST /services/{id}/update"), Reply::json(json!({})))
            .on("GET /tasks", Reply::json(json!([])))
            .on("GET /nodes", Reply::json(json!([])));
        let args = ["stack", "deploy", "--wait", "--resolve-image", "never", "-c", "-", "shop"];
        let run = with_input(&daemon, &args, FILE).await;
        let is_reported = run.stderr.contains("service shop_web was rolled back");
        assert_eq!((run.code, is_reported), (Some(code), code == 1), "{}", run.stderr);
    }
}

// Promise: route-health
#[tokio::test]
async fn wait_fails_on_a_lasting_route_fault() {
    let id = "w".repeat(25);
    let fault = |provisional| json!({"RouteFaults": [{"Message": "port 80 is closed", "Provisional": provisional}]});
    let mut web = service(7, 0);
    web["Spec"]["UpdateConfig"] = json!({"Monitor": 1});
    for (first, later, code, expected) in [
        (fault(true), json!({}), 0, "Waiting for the routes of shop_web: port 80 is closed"),
        (fault(true), fault(false), 1, "service shop_web runs, but its routes fail: port 80 is closed"),
    ] {
        let daemon = daemon_of(web.clone())
            .on(&format!("GET /services/{id}"), Reply::json(web.clone()))
            .on(&format!("POST /services/{id}/update"), Reply::json(json!({})))
            .on(&format!("GET /swarmlite/services/{id}/why"), Reply::json(first))
            .on(&format!("GET /swarmlite/services/{id}/why"), Reply::json(later))
            .on("GET /tasks", Reply::json(json!([])))
            .on("GET /nodes", Reply::json(json!([])));
        let args = ["stack", "deploy", "--wait", "--resolve-image", "never", "-c", "-", "shop"];
        let run = with_input(&daemon, &args, FILE).await;
        assert_eq!((run.code, run.stderr.contains(expected)), (Some(code), true), "{}", run.stderr);
    }
}

#[tokio::test]
async fn missing_secret_prevents_pruning() {
    let file = b"services: {front: {image: 'nginx:1', secrets: [key]}}\nsecrets: {key: {external: true}}".as_slice();
    let daemon = daemon().on("GET /secrets", Reply::json(json!([])));
    let args = ["stack", "deploy", "--prune", "--resolve-image", "never", "-c", "-", "shop"];
    let run = with_input(&daemon, &args, file).await;
    assert!(run.code == Some(1) && run.stderr.contains("secret not found: key"), "{}", run.stderr);
    assert!(!daemon.requests().iter().any(|(line, _)| line.starts_with("DELETE")), "{}", run.stdout);
}

#[tokio::test]
async fn network_of_another_stack_blocks_deploy() {
    let network = json!({"Name": "shop_default", "Labels": {"com.docker.stack.namespace": "blog"}});
    let daemon = daemon_with(&service(7, 1)).on("GET /networks/shop_default", Reply::json(network));
    let (stderr, code, _) = deploy(&daemon).await;
    assert!(
        code == Some(1) && stderr.contains("shop_default already exists and does not belong to stack shop"),
        "{stderr}"
    );
    let requests = daemon.requests();
    assert!(!requests.iter().any(|(line, _)| line.starts_with("POST")), "{requests:?}");
}

#[tokio::test]
async fn secret_of_another_stack_blocks_deploy() {
    let id = "c".repeat(25);
    let spec = json!({"Name": "shop_key", "Labels": {"com.docker.stack.namespace": "blog"}});
    let existing = json!({"ID": id, "Version": {"Index": 3}, "Spec": spec});
    for kind in ["secret", "config"] {
        let daemon = daemon_with(&service(7, 1))
            .on(&format!("GET /{kind}s/shop_key"), Reply::json(existing.clone()))
            .on(&format!("POST /{kind}s/{id}/update"), Reply::error(409, "it belongs to stack blog"));
        let file = [FILE, kind.as_bytes(), b"s: {key: {content: two}}\n"].concat();
        let run = with_input(&daemon, &["stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"], &file).await;
        let is_reported = run.stderr.contains(&format!("failed to update {kind} shop_key: "));
        assert!(run.code == Some(1) && is_reported, "{}", run.stderr);
        let requests = daemon.requests();
        let mut updates = requests.iter().filter(|(line, _)| line.contains("/update?"));
        assert!(updates.all(|(line, _)| line.contains("plan=1")), "{requests:?}");
    }
}

#[tokio::test]
async fn config_prints_absolute_paths() {
    let directory = tempfile::tempdir().unwrap();
    let cwd = directory.path().canonicalize().unwrap();
    let mut page = tokio::fs::File::create(cwd.join("page.html")).await.unwrap();
    tokio::io::copy(&mut b"hello".as_slice(), &mut page).await.unwrap();
    let daemon = FakeDaemon::start();
    let mut command = daemon.command(&["stack", "config", "-c", "-"]);
    command.current_dir(&cwd);
    let file = b"services: {web: {image: 'nginx:1', volumes: ['./site:/srv']}}\nconfigs: {page: {file: page.html}}\n";
    let run = finish_with_input(command, file).await;
    assert_eq!(run.code, Some(0), "{}", run.stderr);
    for name in ["site", "page.html"] {
        assert!(run.stdout.contains(cwd.join(name).to_str().unwrap()), "{name}: {}", run.stdout);
    }
}

#[tokio::test]
async fn plan_reports_network_mismatches() {
    let own = json!({"com.docker.stack.namespace": "shop"});
    for (mut network, expected) in [
        (json!({"Labels": own, "Internal": true}), "network shop_default differs from the Compose file"),
        (json!({"Labels": own, "Options": {"encrypted": ""}}), "network shop_default differs from the Compose file"),
        (json!({}), "network with name shop_default already exists"),
    ] {
        network["Name"] = json!("shop_default");
        let daemon = FakeDaemon::start()
            .on("GET /services", Reply::json(json!([])))
            .on("GET /networks/shop_default", Reply::json(network.clone()));
        let args = ["stack", "deploy", "--plan", "--resolve-image", "never", "-c", "-", "shop"];
        let run = with_input(&daemon, &args, FILE).await;
        assert!(run.stderr.contains(expected), "{network}: {}", run.stderr);
    }
}

#[tokio::test]
async fn rm_does_not_wait_for_a_service_that_it_failed_to_remove() {
    let id = "w".repeat(25);
    let daemon = daemon()
        .on("GET /secrets", Reply::json(json!([])))
        .on(&format!("DELETE /services/{id}"), Reply::error(503, "no leader"))
        .on("GET /tasks", Reply::json(json!([{"ServiceID": id, "Status": {"State": "running"}}])))
        .on("GET /tasks", Reply::error(500, "the command is still waiting"));
    let run = daemon.run(&["stack", "rm", "--detach=false", "shop"]).await;
    let message = "failed to remove service shop_web: Error response from daemon: no leader\n";
    assert_eq!((run.stderr.as_str(), run.code), (message, Some(1)));
}

#[tokio::test]
async fn rm_does_not_wait_forever_for_a_task() {
    let id = "w".repeat(25);
    for (state, timeout, code, message) in
        [("down", "1h", 0, "when those nodes return: two"), ("ready", "50ms", 1, "did not stop within 50ms")]
    {
        let node = json!({"ID": "n", "Status": {"State": state}, "Description": {"Hostname": "two"}});
        let daemon = daemon()
            .on("GET /secrets", Reply::json(json!([])))
            .on(&format!("DELETE /services/{id}"), Reply::json(json!({})))
            .on("GET /tasks", Reply::json(json!([{"ServiceID": id, "NodeID": "n", "Status": {"State": "running"}}])))
            .on("GET /nodes", Reply::json(json!([node])));
        let run = daemon.run(&["stack", "rm", "--detach=false", "--timeout", timeout, "shop"]).await;
        assert!(run.code == Some(code) && run.stderr.contains(message), "{run:?}");
    }
}

#[tokio::test]
async fn unchanged_service_receives_registry_credentials() {
    let id = "w".repeat(25);
    let first = daemon()
        .on(&format!("GET /services/{id}"), Reply::json(service(7, 1)))
        .on(&format!("POST /services/{id}/update"), Reply::json(json!({})));
    deploy(&first).await;
    let mut web = service(8, 3);
    web["Spec"] = first.body_of(&format!("POST /v1.52/services/{id}/update"));
    let config = tempfile::tempdir().unwrap();
    for (reply, code, message) in [
        (Reply::json(json!({})), 0, ""),
        (Reply::error(404, "page not found"), 0, "service shop_web keeps its old registry credentials"),
        (Reply::error(409, "a task would restart"), 0, "service shop_web keeps its old registry credentials"),
        (Reply::error(500, "no leader"), 1, "failed to update service shop_web"),
    ] {
        let daemon = daemon_of(web.clone())
            .on(&format!("GET /services/{id}"), Reply::json(web.clone()))
            .on(&format!("POST /swarmlite/services/{id}/registry-auth"), reply);
        let mut command =
            daemon.command(&["stack", "deploy", "--resolve-image=never", "--with-registry-auth", "-c", "-", "shop"]);
        command.env("DOCKER_CONFIG", config.path());
        let run = finish_with_input(command, FILE).await;
        assert_eq!(
            (run.code, run.stderr.trim_start_matches(NOT_ATOMIC).split(':').next()),
            (Some(code), Some(message)),
            "{}",
            run.stderr
        );
        let count = |path: &str| daemon.requests().iter().filter(|(line, _)| line.contains(path)).count();
        assert_eq!((count("/registry-auth?version=8"), count("/update?")), (1, 0));
    }
}

#[tokio::test]
async fn unreadable_optional_file_is_an_error() {
    let daemon = FakeDaemon::start();
    for name in [".env", "web.env", "compose.yaml"] {
        let dir = tempfile::tempdir().unwrap();
        let mut text = &b"services: {web: {image: nginx, env_file: [{path: web.env, required: false}]}}"[..];
        let mut file = tokio::fs::File::create(dir.path().join("docker-compose.yml")).await.unwrap();
        tokio::io::copy(&mut text, &mut file).await.unwrap();
        // Even root cannot read a link to itself.
        tokio::fs::symlink(name, dir.path().join(name)).await.unwrap();
        let mut command = daemon.command(&["stack", "config"]);
        command.current_dir(dir.path());
        let run = finish_with_input(command, b"").await;
        assert!(run.code == Some(1) && run.stderr.contains(&format!("cannot read `{name}`")), "{name}: {run:?}");
        assert_eq!(run.stderr.lines().count(), 1, "missing files are not reported: {run:?}");
    }
}

#[tokio::test]
async fn interrupted_wait_is_not_a_success() {
    let id = "w".repeat(25);
    let daemon = daemon()
        .on(&format!("GET /services/{id}"), Reply::json(service(7, 1)))
        .on(&format!("POST /services/{id}/update"), Reply::json(json!({})))
        .on("GET /nodes", Reply::json(json!([])))
        .on("GET /tasks", Reply::json(json!([])));
    let mut command = daemon.command(&["stack", "deploy", "--wait", "-q", "--resolve-image=never", "-c", "-", "shop"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(FILE).await.unwrap();
    while !daemon.requests().iter().any(|(line, _)| line.contains("_up-to-date")) {
        assert_eq!(child.try_wait().unwrap(), None, "the deployment ended before it waited");
        tokio::task::yield_now().await;
    }
    kill_process(Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(), Signal::INT).unwrap();
    let output = child.wait_with_output().await.unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("continues in the background"), "{output:?}");
}

#[tokio::test]
async fn rollback_is_not_suggested_before_deployment_is_recorded() {
    let daemon = FakeDaemon::start()
        .on("GET /services", Reply::json(json!([service(7, 1)])))
        .on("GET /networks", Reply::json(json!([])))
        .on("GET /configs", Reply::json(json!([])))
        .on("POST /networks/create", Reply::json(json!({"ID": "n".repeat(25)})))
        .on("POST /configs/create", Reply::error(500, "no leader"));
    let (stderr, code, updates) = deploy(&daemon).await;
    assert_eq!((code, updates.len()), (Some(1), 0));
    assert!(stderr.ends_with("The services of stack shop were not changed.\n"), "{stderr}");
}

#[tokio::test]
async fn failed_rollback_keeps_its_target_for_a_retry() {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    let (id, web) = ("c".repeat(25), "w".repeat(25));
    let deployed = |replicas| json!({"networks": [], "services": [service(7, replicas)["Spec"]]});
    let record = json!({"now": deployed(1), "before": deployed(2)});
    let spec = json!({"Name": "swarmlite.stack.shop", "Data": BASE64_STANDARD.encode(record.to_string())});
    let reply = |is_ok| if is_ok { Reply::json(json!({})) } else { Reply::error(500, "no leader") };
    for (is_applied, is_saved) in [(false, true), (true, false), (true, true)] {
        let daemon = daemon()
            .on("GET /configs/swarmlite.stack.shop", Reply::json(json!({"ID": id, "Spec": spec})))
            .on(&format!("GET /services/{web}"), Reply::json(service(7, 1)))
            .on(&format!("POST /services/{web}/update"), reply(is_applied))
            .on(&format!("POST /configs/{id}/update"), reply(is_saved));
        let run = daemon.run(&["stack", "rollback", "shop"]).await;
        let is_recorded = daemon.requests().iter().any(|(line, _)| line.contains(&id));
        assert_eq!((run.code == Some(0), is_recorded), (is_applied && is_saved, is_applied), "{run:?}");
        assert_eq!(run.stderr.contains("run the same command again"), !is_applied, "{run:?}");
    }
}
