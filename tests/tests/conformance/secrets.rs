//! Tests the life cycle of secrets and configs: creation with the CLI, delivery to containers, updates and removal.

use super::{SHORT_MONITOR, check_contains, container_names};
use std::time::Duration;
use swarmlite_tests::checks::wait_replicas;
use swarmlite_tests::cluster::{ClusterOptions, log_step};
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::node::RUN_DIR;
use swarmlite_tests::{Cli, Cluster, Node, Outcome, image, wait};

/// Secret data that must never appear in any output, log or file of a node.
const MARKER: &str = "hunter2-of-the-conformance-test";
/// `MARKER` in base64. `SECOND` and `SECOND_BASE64` are the secret's updated data.
const MARKER_BASE64: &str = "aHVudGVyMi1vZi10aGUtY29uZm9ybWFuY2UtdGVzdA==";
const SECOND: &str = "number 2 of the conformance test";
const SECOND_BASE64: &str = "bnVtYmVyIDIgb2YgdGhlIGNvbmZvcm1hbmNlIHRlc3Q=";
/// How long replacing containers may take on a host that also runs other tests.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

// Promise: secret-cli, secret-update
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn by_docker() -> Outcome<()> {
    let options =
        ClusterOptions { managers: 3, workers: 2, network: NetworkKind::Loopback, ..ClusterOptions::default() };
    run_with(Cli::docker(), options).await
}

// Promise: secret-cli
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn by_swarmlite() -> Outcome<()> {
    let options =
        ClusterOptions { managers: 1, workers: 1, network: NetworkKind::Loopback, ..ClusterOptions::default() };
    run_with(Cli::swarmlite(), options).await
}

async fn run_with(cli: Cli, options: ClusterOptions) -> Outcome<()> {
    Cluster::start(options).await?.run_scenario(async |cluster| scenario(&cli, cluster).await).await
}

async fn scenario(cli: &Cli, cluster: &Cluster) -> Outcome<()> {
    // Send requests to the last manager. If there are several, this avoids the manager that initialized the swarm.
    let manager = &cluster.managers()[cluster.managers().len() - 1];
    create_objects(cli, manager).await?;
    check_list_and_inspect(cli, manager).await?;
    check_errors(cli, manager).await?;
    log_step("a service with two secrets and two configs");
    let files = ["/run/secrets/db", "/run/secrets/keys/api", "/etc/site.conf", "/motd"];
    let create = [
        "service",
        "create",
        "--no-resolve-image",
        SHORT_MONITOR,
        "--name",
        "app",
        "--replicas",
        "2",
        "--secret",
        "db",
    ];
    let more = ["--secret", "source=api-key,target=keys/api,uid=33,gid=44,mode=0400", "--config", "motd"];
    let config = ["--config", "source=site.conf,target=/etc/site.conf,uid=7,gid=8,mode=0640", image::WEB_1];
    let created = cli.ok(manager, &[&create, &more[..], &config, &["look-and-sleep"], &files].concat()).await?;
    check_contains(&created, "converged")?;
    let expected = [
        format!("/run/secrets/db 0:0 444 tmpfs {MARKER}"),
        "/run/secrets/keys/api 33:44 400 tmpfs the key".into(),
        "/etc/site.conf 7:8 640 tmpfs listen 80".into(),
        "/motd 0:0 444 tmpfs hello".into(),
    ];
    // The process prints the files at startup, which proves that they existed before it started.
    cli.until(manager, &["service", "logs", "app"], "both tasks saw their files", |text| {
        expected.iter().all(|line| text.matches(line.as_str()).count() == 2)
    })
    .await?;
    check_file_owners(manager).await?;
    check_service_inspect(cli, manager).await?;
    log_step("secrets and configs in use cannot be removed");
    for (noun, name) in [("secret", "db"), ("config", "site.conf")] {
        let message = format!("{noun} '{name}' is in use by the following service: app");
        cli.fails(manager, &[noun, "rm", name], 1, &message).await?;
    }
    check_data_update(cli, cluster, manager).await?;
    check_secret_swap(cli, manager).await?;
    check_in_place_update(cli, manager).await?;
    check_large_configs(cli, manager).await?;
    check_removal(cli, cluster, manager).await
}

async fn create_objects(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("create, from files and from standard input");
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (secret, config) = (dir.path().join("secret"), dir.path().join("config"));
    for (path, text) in [(&secret, MARKER), (&config, "listen 80\n")] {
        std::fs::write(path, text).map_err(|error| error.to_string())?;
    }
    let (secret, config) = (secret.to_string_lossy(), config.to_string_lossy());
    for args in [
        &["secret", "create", "--label", "stage=test", "-l", "plain", "db", &*secret][..],
        &["config", "create", "--label", "stage=test", "site.conf", &*config],
    ] {
        check_id(&cli.ok(manager, args).await?)?;
    }
    for (args, text) in
        [(["secret", "create", "api-key", "-"], "the key\n"), (["config", "create", "motd", "-"], "hello\n")]
    {
        let done = cli.run_with(manager, &args, text).await?;
        if done.code != 0 {
            return Err(done.report("expected the data to be read from standard input"));
        }
        check_id(&done.stdout)?;
    }
    Ok(())
}

fn check_id(printed: &str) -> Outcome<()> {
    let id = printed.trim();
    if id.len() == 25 && id.bytes().all(|b| b.is_ascii_alphanumeric()) {
        Ok(())
    } else {
        Err(format!("{id:?} is not a valid ID"))
    }
}

async fn check_list_and_inspect(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("ls, inspect");
    let listed = cli.ok(manager, &["secret", "ls"]).await?;
    let header: Vec<&str> = listed.lines().next().unwrap_or_default().split_whitespace().collect();
    if header != ["ID", "NAME", "DRIVER", "CREATED", "UPDATED"] || listed.lines().count() != 3 {
        return Err(format!("expected Docker's table with two secrets:\n{listed}"));
    }
    let names = cli.ok(manager, &["config", "ls", "--format", "{{.Name}}"]).await?;
    if names.lines().collect::<Vec<_>>() != ["motd", "site.conf"] {
        return Err(format!("expected the two configs:\n{names}"));
    }
    for (filter, count) in [("name=api", 1), ("label=stage", 1), ("label=stage=prod", 0), ("name=d", 1)] {
        let found = cli.ok(manager, &["secret", "ls", "-q", "--filter", filter]).await?;
        if found.lines().count() != count {
            return Err(format!("{filter} should find {count} secrets, not:\n{found}"));
        }
    }
    let secret = cli.ok(manager, &["secret", "inspect", "db", "api-key"]).await?;
    check_contains(&secret, "\"Name\": \"api-key\"")?;
    let pretty = cli.ok(manager, &["secret", "inspect", "--pretty", "db"]).await?;
    check_contains(&pretty, "Name:              db\nLabels:\n - plain\n - stage=test\n")?;
    for shown in [&secret, &pretty, &listed] {
        check_no_secret_data(shown)?;
    }
    check_contains(&cli.ok(manager, &["config", "inspect", "--pretty", "site.conf"]).await?, "Data:\nlisten 80\n")?;
    let data = cli.ok(manager, &["config", "inspect", "--format", "{{json .Spec.Data}}", "site.conf"]).await?;
    if data.trim() == "\"bGlzdGVuIDgwCg==\"" { Ok(()) } else { Err(format!("the config's data is {data}")) }
}

fn check_no_secret_data(shown: &str) -> Outcome<()> {
    let (plain, encoded) = (shown.contains(MARKER), shown.contains(MARKER_BASE64) || shown.contains("\"Data\""));
    if plain || encoded { Err(format!("the output contains secret data:\n{shown}")) } else { Ok(()) }
}

async fn check_errors(cli: &Cli, manager: &Node) -> Outcome<()> {
    let exists = cli.run_with(manager, &["secret", "create", "db", "-"], MARKER).await?;
    if exists.code != 1 || !exists.stderr.contains("secret db already exists") {
        return Err(exists.report("expected a name conflict"));
    }
    let name = cli.run_with(manager, &["config", "create", "not/a/name", "-"], "x").await?;
    if name.code != 1 || !name.stderr.contains("only 64 [a-zA-Z0-9-_.] characters allowed") {
        return Err(name.report("expected an invalid-name error"));
    }
    let service = ["service", "create", "-d", "--no-resolve-image", "--name", "never"];
    for (args, code, message) in [
        (&["secret", "inspect", "nobody"][..], 1, "secret nobody not found"),
        (&["config", "rm", "nobody"], 1, "config nobody not found"),
        (&["secret", "ls", "--filter", "nonsense=1"], 1, "invalid filter 'nonsense'"),
        (&[&service[..], &["--secret", "nobody", image::WEB_1]].concat(), 1, "secret not found: nobody"),
        (&[&service[..], &["--config", "nobody", image::WEB_1]].concat(), 1, "config not found: nobody"),
        (&[&service[..], &["--secret", "target=x", image::WEB_1]].concat(), 125, "source is required"),
        (&[&service[..], &["--secret", "source=db,target=../db", image::WEB_1]].concat(), 1, "invalid target"),
    ] {
        cli.fails(manager, args, code, message).await?;
    }
    Ok(())
}

async fn any_container(manager: &Node) -> Outcome<String> {
    container_names(manager, "app").await?.pop().ok_or_else(|| "the service app has no running container".into())
}

/// Checks that a file with mode 0400 is readable only by its owner.
async fn check_file_owners(manager: &Node) -> Outcome<()> {
    let (docker, name) = (Cli::docker(), any_container(manager).await?);
    let key = "/run/secrets/keys/api";
    docker.ok(manager, &["exec", "--user", "33", &name, "/web", "look", key]).await?;
    docker.fails(manager, &["exec", "--user", "1000", &name, "/web", "look", key], 1, "Permission denied").await?;
    // The engine must know the files' paths but not their content.
    let output = docker.ok(manager, &["inspect", &name]).await?;
    if output.contains(MARKER) {
        Err(format!("the engine's inspect output contains secret data:\n{output}"))
    } else {
        Ok(())
    }
}

/// Checks that inspecting a service shows its secret references but no data.
async fn check_service_inspect(cli: &Cli, manager: &Node) -> Outcome<()> {
    let shown = cli.ok(manager, &["service", "inspect", "app"]).await?;
    for part in ["\"SecretName\": \"api-key\"", "\"Name\": \"keys/api\"", "\"Mode\": 256", "\"ConfigName\": \"motd\""] {
        check_contains(&shown, part)?;
    }
    check_contains(&cli.ok(manager, &["service", "inspect", "--pretty", "app"]).await?, "Secrets:\n Target:")?;
    check_no_secret_data(&shown)
}

/// Checks that updated data reaches the tasks through a rolling update.
async fn check_data_update(cli: &Cli, cluster: &Cluster, manager: &Node) -> Outcome<()> {
    log_step("update the labels, then the data, which triggers a rolling update");
    let before = tasks(cli, manager).await?;
    let api = manager.api();
    let secret = api.get("/secrets/db").await?;
    let mut spec = secret["Spec"].clone();
    if cli.name() == "swarmlite" {
        cli.ok(manager, &["secret", "update", "--label-add", "stage=prod", "--label-rm", "plain", "db"]).await?;
    } else {
        // `docker` has no `secret update` command, so call the API directly. `docker stack deploy` updates secrets with
        // the same request.
        spec["Labels"] = serde_json::json!({ "stage": "prod" });
        api.post(&format!("/secrets/db/update?version={}", secret["Version"]["Index"]), &spec).await?;
    }
    let labels = cli.ok(manager, &["secret", "inspect", "--format", "{{json .Spec.Labels}}", "db"]).await?;
    if labels.trim() != "{\"stage\":\"prod\"}" {
        return Err(format!("the labels are {labels}"));
    }
    if tasks(cli, manager).await? != before {
        return Err("a change of labels replaced tasks".into());
    }
    if cli.name() == "swarmlite" {
        let done = cli.run_with(manager, &["secret", "update", "db", "-"], SECOND).await?;
        if done.code != 0 {
            return Err(done.report("expected the data to be updated"));
        }
    } else {
        let version = api.get("/secrets/db").await?["Version"]["Index"].clone();
        spec["Data"] = SECOND_BASE64.into();
        api.post(&format!("/secrets/db/update?version={version}"), &spec).await?;
    }
    wait::until_command("every task has the new data", UPDATE_TIMEOUT, || async {
        let logs = cli.ok(manager, &["service", "logs", "app"]).await?;
        let count = logs.matches(&format!("/run/secrets/db 0:0 444 tmpfs {SECOND}")).count();
        let now = tasks(cli, manager).await?;
        let is_new = now.len() == 2 && now.iter().all(|task| !before.contains(task));
        if is_new && count == 2 {
            Ok(())
        } else {
            Err(format!("{count} tasks have the new data; before {before:?}, now {now:?}"))
        }
    })
    .await?;
    let state = ["service", "inspect", "--format", "{{.UpdateStatus.State}}", "app"];
    cli.until(manager, &state, "the update is completed", |text| text.trim() == "completed").await?;
    wait_replicas(cluster, cluster.managers().len() - 1, "app", 2, UPDATE_TIMEOUT).await
}

/// Returns the tasks whose desired state is running.
async fn tasks(cli: &Cli, manager: &Node) -> Outcome<Vec<String>> {
    let args = ["service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", "app"];
    Ok(cli.ok(manager, &args).await?.lines().map(String::from).collect())
}

/// Replaces one secret with another, after which the old one can be removed.
async fn check_secret_swap(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("replace one secret with another");
    let done = cli.run_with(manager, &["secret", "create", "db.v3", "-"], "the third").await?;
    check_id(&done.stdout)?;
    let update = ["service", "update", "--no-resolve-image", "--secret-rm", "db", "--secret-add"];
    check_contains(&cli.ok(manager, &[&update[..], &["source=db.v3,target=db", "app"]].concat()).await?, "converged")?;
    let output = Cli::docker()
        .ok(
            manager,
            &["exec", &any_container(manager).await?, "/web", "look", "/run/secrets/db", "/run/secrets/keys/api"],
        )
        .await?;
    check_contains(&output, "tmpfs the third\n")?;
    check_contains(&output, "tmpfs the key\n")?;
    // Check the removal by ID. Once the secret is gone, looking up `db` could find another secret whose random ID
    // starts with `db`.
    let id = cli.ok(manager, &["secret", "inspect", "--format", "{{.ID}}", "db"]).await?;
    let id = id.trim();
    if cli.ok(manager, &["secret", "rm", "db"]).await?.trim() != "db" {
        return Err("rm should print the name".into());
    }
    cli.fails(manager, &["secret", "inspect", id], 1, &format!("secret {id} not found")).await
}

/// Checks two values of a config's `swarmlite.update` label. With `signal`, running tasks get the new data. With
/// `keep`, only tasks that start later get it.
async fn check_in_place_update(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("update data without replacing tasks");
    let before = tasks(cli, manager).await?;
    let name = any_container(manager).await?;
    let read_files = ["exec", &name, "/web", "look", "/motd", "/etc/site.conf"];
    for (config, policy, data) in [("site.conf", "keep", "bGlzdGVuIDgxCg=="), ("motd", "signal", "Z29vZGJ5ZQo=")] {
        let api = manager.api();
        let now = api.get(&format!("/configs/{config}")).await?;
        let mut spec = now["Spec"].clone();
        spec["Labels"] = serde_json::json!({ "swarmlite.update": policy });
        spec["Data"] = data.into();
        api.post(&format!("/configs/{config}/update?version={}", now["Version"]["Index"]), &spec).await?;
    }
    let docker = Cli::docker();
    let expected = "/motd 0:0 444 tmpfs goodbye\n/etc/site.conf 7:8 640 tmpfs listen 80\n";
    docker
        .until(manager, &read_files, "only the config with the signal policy is updated", |text| text == expected)
        .await?;
    let now = tasks(cli, manager).await?;
    if now != before {
        return Err(format!("tasks were replaced: before {before:?}, now {now:?}"));
    }
    let forced = cli.ok(manager, &["service", "update", "--no-resolve-image", "--force", "app"]).await?;
    check_contains(&forced, "converged")?;
    let name = any_container(manager).await?;
    check_contains(&docker.ok(manager, &["exec", &name, "/web", "look", "/etc/site.conf"]).await?, "listen 81")
}

/// Checks several configs of the maximum size, which together exceed the size limit of one message between nodes.
async fn check_large_configs(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("five configs of 1000 KiB in one service");
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let path = dir.path().join("large");
    std::fs::write(&path, "x".repeat(1_023_999)).map_err(|error| error.to_string())?;
    let path = path.to_string_lossy();
    let names: Vec<String> = (1..=5).map(|n| format!("large{n}")).collect();
    let mut create = vec!["service", "create", "--no-resolve-image", SHORT_MONITOR, "--name", "large"];
    for name in &names {
        check_id(&cli.ok(manager, &["config", "create", name, &path]).await?)?;
        create.extend(["--config", name]);
    }
    let files: Vec<String> = names.iter().map(|name| format!("/{name}")).collect();
    create.extend([image::WEB_1, "look-and-sleep"]);
    create.extend(files.iter().map(String::as_str));
    check_contains(&cli.ok(manager, &create).await?, "converged")?;
    cli.until(manager, &["service", "logs", "large"], "the task has all five config files", |text| {
        files.iter().all(|file| text.contains(&format!("{file} 0:0 444 tmpfs (1023999 bytes)")))
    })
    .await?;
    std::fs::write(&*path, "x".repeat(1_024_000)).map_err(|error| error.to_string())?;
    let message = "config data must be larger than 0 and less than 1024000 bytes";
    cli.fails(manager, &["config", "create", "larger", &path], 1, message).await?;
    cli.ok(manager, &["service", "rm", "large"]).await?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    cli.ok(manager, &[&["config", "rm"], &names[..]].concat()).await.map(drop)
}

async fn check_removal(cli: &Cli, cluster: &Cluster, manager: &Node) -> Outcome<()> {
    log_step("remove");
    cli.ok(manager, &["service", "rm", "app"]).await?;
    for (noun, names) in [("secret", ["api-key", "db.v3"]), ("config", ["motd", "site.conf"])] {
        let printed = cli.ok(manager, &[&[noun, "rm"], &names[..]].concat()).await?;
        if printed.lines().collect::<Vec<_>>() != names || !cli.ok(manager, &[noun, "ls", "-q"]).await?.is_empty() {
            return Err(format!("{noun} rm prints:\n{printed}"));
        }
    }
    let (engine, ids) = (cluster.engine.clone().ok_or("no engine")?, cluster.ids());
    wait::until("all containers are removed", UPDATE_TIMEOUT, || async {
        let left = engine.containers_of(&ids).await?;
        if left.is_empty() { Ok(()) } else { Err(format!("{} are left", left.len())) }
    })
    .await?;
    let run = std::path::Path::new(RUN_DIR);
    wait::until_sync("all task files are removed from the nodes", UPDATE_TIMEOUT, || {
        let left = |id: &String| std::fs::read_dir(run.join(id)).into_iter().flatten().count();
        match ids.iter().map(left).sum::<usize>() {
            0 => Ok(()),
            left => Err(format!("{left} are left in {}", run.display())),
        }
    })
    .await?;
    for node in &cluster.nodes {
        for secret in [MARKER, SECOND, MARKER_BASE64, SECOND_BASE64] {
            if node.log().contains(secret) {
                return Err(format!("the log of {} contains secret data", node.name()));
            }
        }
    }
    Ok(())
}
