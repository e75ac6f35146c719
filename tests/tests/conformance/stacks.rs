//! Tests stacks with `docker stack` and `swarmlite stack`.

use super::check_contains;
use std::path::{Path, PathBuf};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Node, Outcome, image};

/// The output of a dry run (`stack deploy --plan`) that finds no changes.
const NO_CHANGES: &str = "Nothing would change.";

/// Returns the Compose files to compare: realistic stacks, plus one file that uses every key supported by both CLIs.
fn files() -> Outcome<Vec<PathBuf>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/stack/tests/files");
    let entries = std::fs::read_dir(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let is_compose = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.ends_with(".yml") && !name.ends_with(".docker.yml")
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(is_compose).collect();
    files.sort();
    Ok(files)
}

// Promise: stack-docker
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires the docker CLI"]
async fn both_clis_convert_compose_files_identically() -> Outcome<()> {
    let options = ClusterOptions {
        managers: 1,
        workers: 0,
        network: NetworkKind::Loopback,
        embedded: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(options).await?;
    cluster
        .run_scenario(async |cluster| {
            let mut compared = 0;
            for file in files()? {
                compared += usize::from(compare_file(&cluster.nodes[0], &file).await?);
            }
            if compared < 10 { Err(format!("only {compared} files could be compared")) } else { Ok(()) }
        })
        .await
}

/// Deploys a file with `docker`, and checks that `swarmlite` would change nothing. Returns false if `docker` rejects
/// the file.
async fn compare_file(node: &Node, file: &Path) -> Outcome<bool> {
    let path = file.display().to_string();
    let (docker, swarmlite) = (Cli::docker(), Cli::swarmlite());
    let deployed = docker.run(node, &["stack", "deploy", "--detach=true", "-c", &path, "same"]).await?;
    if deployed.code != 0 {
        log_step(&format!("{path}: docker rejects the file: {}", deployed.stderr.trim()));
        return Ok(false);
    }
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
    if text.contains("depends_on") || text.contains("\"127.0.0.1:") {
        // `docker` ignores `depends_on` and the host address of a published port. Deploy again with `swarmlite`, so
        // that the dry run does not report these known differences.
        swarmlite.ok(node, &["stack", "deploy", "-c", &path, "same"]).await?;
    }
    let plan = swarmlite.run(node, &["stack", "deploy", "--plan", "-c", &path, "same"]).await?;
    if plan.code != 0 || !plan.stdout.contains(NO_CHANGES) {
        return Err(plan.report(&format!("expected both CLIs to convert {path} identically")));
    }
    swarmlite.ok(node, &["stack", "rm", "--detach=false", "same"]).await?;
    Ok(true)
}

const SHOP: &str = "
services:
  web:
    image: IMAGE
    depends_on:
      setup: {condition: service_completed_successfully}
    configs: [{source: page, target: /page}]
    networks: [front]
    deploy: {replicas: 2, update_config: {monitor: 500ms}}
  setup:
    image: IMAGE
    command: [say, ready]
    networks: [front]
    deploy: {mode: replicated-job}
  old:
    image: IMAGE
    networks: [front]
networks: {front: }
configs: {page: {file: page.txt}}
";

// Promise: stack-deploy, stack-plan
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn stack_plan_deploy_rollback_and_remove() -> Outcome<()> {
    let options = ClusterOptions { managers: 1, workers: 1, private_engines: true, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(async |cluster| stack_scenario(&cluster.nodes[0]).await).await
}

async fn stack_scenario(node: &Node) -> Outcome<()> {
    let cli = Cli::swarmlite();
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let write = |name: &str, text: &str| {
        std::fs::write(directory.path().join(name), text).map_err(|error| format!("{name}: {error}"))
    };
    let full = SHOP.replace("IMAGE", image::WEB_1);
    write("shop.yml", &full)?;
    write("page.txt", "one")?;
    let file = directory.path().join("shop.yml").display().to_string();
    let deploy = ["stack", "deploy", "-c", file.as_str()];

    log_step("plan a new stack");
    let plan = cli.run(node, &[&deploy[..], &["--plan", "shop"]].concat()).await?;
    if plan.code != 2 || !plan.stdout.contains("network shop_front: new") {
        return Err(plan.report("expected the plan to list the new objects"));
    }
    log_step("services start after their dependencies");
    write("shop.yml", &full.replace("say, ready", "sleep"))?;
    cli.ok(node, &[&deploy[..], &["shop"]].concat()).await?;
    let explains_wait = |output: &str| output.contains("waiting until service shop_setup has completed (0 of 1 task)");
    cli.until(node, &["service", "ps", "--no-trunc", "shop_web"], "the service waits", explains_wait).await?;
    write("shop.yml", &full)?;
    cli.ok(node, &[&deploy[..], &["--wait", "shop"]].concat()).await?;
    check_contains(&cli.ok(node, &["stack", "ls"]).await?, "shop      3")?;
    check_contains(
        &cli.ok(node, &["stack", "services", "--format", "{{.Name}} {{.Replicas}}", "shop"]).await?,
        "shop_web 2/2",
    )?;
    let tasks = cli.ok(node, &["stack", "ps", "--format", "{{.ID}}", "shop"]).await?;

    log_step("deploying the same file again changes nothing");
    cli.ok(node, &[&deploy[..], &["shop"]].concat()).await?;
    if cli.ok(node, &["stack", "ps", "--format", "{{.ID}}", "shop"]).await? != tasks {
        return Err("tasks were replaced though nothing changed".to_owned());
    }

    log_step("update a config and remove a service");
    write("page.txt", "two")?;
    let fewer = SHOP.replace("  old:\n    image: IMAGE\n    networks: [front]\n", "").replace("IMAGE", image::WEB_1);
    write("shop.yml", &fewer)?;
    let plan = cli.run(node, &[&deploy[..], &["--plan", "--prune", "shop"]].concat()).await?;
    if plan.code != 2 || !plan.stdout.contains("config shop_page: data 1 -> 2") || !plan.stdout.contains("shop_old") {
        return Err(plan.report("expected the plan to list the changes"));
    }
    check_contains(&cli.ok(node, &[&deploy[..], &["--prune", "shop"]].concat()).await?, "Removing service shop_old")?;

    log_step("roll the stack back");
    check_contains(&cli.ok(node, &["stack", "rollback", "shop"]).await?, "Creating service shop_old")?;
    check_contains(&cli.ok(node, &["stack", "ls"]).await?, "shop      3")?;

    log_step("an error in the file is reported with its line number");
    write("shop.yml", "services:\n  web:\n    imag: x\n")?;
    let rejected = cli.run(node, &[&deploy[..], &["shop"]].concat()).await?;
    check_contains(&rejected.stderr, "shop.yml:3: services.web.imag: unknown key; did you mean `image`?")?;

    cli.ok(node, &["stack", "rm", "--detach=false", "shop"]).await?;
    let services = cli.run(node, &["stack", "services", "shop"]).await?;
    if services.code != 0 {
        return Err(services.report("expected success, as with Docker"));
    }
    check_contains(&services.stderr, "Nothing found in stack: shop")
}
