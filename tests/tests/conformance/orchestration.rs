//! Tests service modes, placement and updates while nodes join, leave and change, with three managers and two workers.

use super::{SHORT_MONITOR, check_contains};
use std::time::Duration;
use swarmlite_tests::cluster::{ClusterOptions, log_step};
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::{Cli, Cluster, Node, Outcome, image, wait};

/// The timeout for convergence on a host that also runs other tests.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

// Promise: cli-orchestration
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn by_docker() -> Outcome<()> {
    run_with(Cli::docker()).await
}

// Promise: cli-orchestration
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn by_swarmlite() -> Outcome<()> {
    run_with(Cli::swarmlite()).await
}

async fn run_with(cli: Cli) -> Outcome<()> {
    let options =
        ClusterOptions { managers: 3, workers: 2, network: NetworkKind::Loopback, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(async |cluster| scenario(&cli, cluster).await).await
}

async fn scenario(cli: &Cli, cluster: &Cluster) -> Outcome<()> {
    // Use a manager that is probably not the leader.
    let manager = &cluster.nodes[2];
    check_global(cli, cluster, manager).await?;
    check_constraints(cli, cluster, manager).await?;
    check_jobs(cli, cluster, manager).await?;
    check_rolling_update(cli, manager).await?;
    check_rollback(cli, manager).await
}

/// Creates a service with the test image, waits for it, and returns the progress output.
async fn create(cli: &Cli, manager: &Node, flags: &[&str], args: &[&str]) -> Outcome<String> {
    let printed =
        cli.ok(manager, &[&["service", "create", "--no-resolve-image"], flags, &[image::WEB_1], args].concat()).await?;
    Ok(printed)
}

/// Returns the sorted node names of a service's running tasks.
async fn running_on(cli: &Cli, manager: &Node, service: &str) -> Outcome<Vec<String>> {
    let format = "{{.Node}} {{.CurrentState}}";
    let listed =
        cli.ok(manager, &["service", "ps", service, "--filter", "desired-state=running", "--format", format]).await?;
    let running = listed.lines().filter_map(|line| line.split_once(" Running"));
    let mut nodes: Vec<String> = running.map(|(node, _)| node.to_string()).collect();
    nodes.sort();
    Ok(nodes)
}

async fn wait_running_on(cli: &Cli, manager: &Node, service: &str, nodes: &[&str]) -> Outcome<()> {
    wait::until_command(&format!("{service} runs on {}", nodes.join(", ")), CONVERGENCE_TIMEOUT, || async {
        let running = running_on(cli, manager, service).await?;
        if running == nodes { Ok(()) } else { Err(format!("it runs on {}", running.join(", "))) }
    })
    .await
}

async fn wait_replicas_column(cli: &Cli, manager: &Node, service: &str, replicas: &str) -> Outcome<()> {
    let args = ["service", "ls", "--filter", &format!("name={service}"), "--format", "{{.Replicas}}"];
    cli.until(manager, &args, &format!("{service} has {replicas}"), |text| text.trim() == replicas).await.map(drop)
}

async fn check_global(cli: &Cli, cluster: &Cluster, manager: &Node) -> Outcome<()> {
    log_step("a global service follows drains and joins");
    let printed =
        create(cli, manager, &[SHORT_MONITOR, "--name", "everywhere", "--mode", "global"], &["sleep"]).await?;
    check_contains(&printed, "overall progress: 5 out of 5 tasks")?;
    check_contains(&printed, "converged")?;
    let names = cli.ok(manager, &["service", "ps", "everywhere", "--no-trunc", "--format", "{{.Name}}"]).await?;
    for node in &cluster.nodes {
        check_contains(&names, &format!("everywhere.{}", node.id))?;
    }
    wait_replicas_column(cli, manager, "everywhere", "5/5").await?;
    cli.ok(manager, &["node", "update", "--availability", "drain", "worker4"]).await?;
    wait_running_on(cli, manager, "everywhere", &["manager1", "manager2", "manager3", "worker5"]).await?;
    wait_replicas_column(cli, manager, "everywhere", "4/4").await?;
    cli.ok(manager, &["node", "update", "--availability", "active", "worker4"]).await?;
    wait_replicas_column(cli, manager, "everywhere", "5/5").await?;
    let mut extra_node = cluster.start_standalone_node().await?;
    let (_, token) = cluster.tokens().await?;
    extra_node.join(&cluster.nodes[0].control_addr(), &token).await?;
    wait_running_on(
        cli,
        manager,
        "everywhere",
        &["manager1", "manager2", "manager3", "worker4", "worker5", extra_node.name().as_str()],
    )
    .await?;
    let id = extra_node.id.clone();
    extra_node.terminate().await?;
    cli.until(manager, &["node", "inspect", &id, "--format", "{{.Status.State}}"], "the extra node is down", |text| {
        text.trim() == "down"
    })
    .await?;
    cli.ok(manager, &["node", "rm", &id]).await?;
    wait_replicas_column(cli, manager, "everywhere", "5/5").await?;
    cli.ok(manager, &["service", "rm", "everywhere"]).await?;
    // The removed node's daemon has stopped, so the test must remove its containers.
    let engine = cluster.engine.as_ref().ok_or("no engine")?;
    engine.remove(&engine.containers_of(&[id]).await?).await
}

async fn check_constraints(cli: &Cli, cluster: &Cluster, manager: &Node) -> Outcome<()> {
    log_step("tasks follow node label changes");
    cli.ok(manager, &["node", "update", "--label-add", "disk=ssd", "worker4"]).await?;
    let placed = [SHORT_MONITOR, "--name", "picky", "--replicas", "2", "--constraint", "node.labels.disk==ssd"];
    check_contains(&create(cli, manager, &placed, &["sleep"]).await?, "converged")?;
    wait_running_on(cli, manager, "picky", &["worker4", "worker4"]).await?;
    cli.ok(manager, &["node", "update", "--label-add", "disk=ssd", "worker5"]).await?;
    cli.ok(manager, &["node", "update", "--label-rm", "disk", "worker4"]).await?;
    wait_running_on(cli, manager, "picky", &["worker5", "worker5"]).await?;
    cli.ok(manager, &["node", "update", "--label-rm", "disk", "worker5"]).await?;
    cli.until(
        manager,
        &["service", "ps", "picky", "--no-trunc", "--filter", "desired-state=running", "--format", "{{.Error}}"],
        "both tasks report why they are pending",
        |text| text.matches("no suitable node (scheduling constraints not satisfied on 5 nodes)").count() == 2,
    )
    .await?;
    cli.ok(manager, &["service", "rm", "picky"]).await?;
    let spread = [SHORT_MONITOR, "--name", "even", "--replicas", "4", "--placement-pref", "spread=node.labels.zone"];
    let limited = ["--constraint", "node.role==worker", "--replicas-max-per-node", "2"];
    create(cli, manager, &[&spread[..], &limited].concat(), &["sleep"]).await?;
    wait_running_on(cli, manager, "even", &["worker4", "worker4", "worker5", "worker5"]).await?;
    wait_replicas_column(cli, manager, "even", "4/4 (max 2 per node)").await?;
    let elsewhere = cluster.engine.as_ref().ok_or("no engine")?.containers_of(&cluster.ids()[..3]).await?;
    if elsewhere.iter().any(|container| container.state == "running" && container.name.starts_with("even.")) {
        return Err("a container of `even` runs on a manager".into());
    }
    cli.ok(manager, &["service", "rm", "even"]).await.map(drop)
}

async fn check_jobs(cli: &Cli, cluster: &Cluster, manager: &Node) -> Outcome<()> {
    log_step("jobs complete, run again after an update, and run on every node in global mode");
    let job = ["--name", "batch", "--mode", "replicated-job", "--replicas", "4", "--max-concurrent", "2"];
    check_contains(&create(cli, manager, &job, &["say", "done"]).await?, "job complete")?;
    wait_replicas_column(cli, manager, "batch", "0/2 (4/4 completed)").await?;
    let names = cli.ok(manager, &["service", "ps", "batch", "--no-trunc", "--format", "{{.Name}}"]).await?;
    for slot in 1..=3 {
        check_contains(&names, &format!("batch.{slot}"))?;
    }
    if names.lines().count() != 4 {
        return Err(format!("expected the four tasks of `batch`:\n{names}"));
    }
    cli.ok(manager, &["service", "update", "--detach", "--no-resolve-image", "--force", "batch"]).await?;
    let done = ["service", "ps", "batch", "--format", "{{.CurrentState}}"];
    cli.until(manager, &done, "the job has run twice", |text| text.matches("Complete").count() == 8).await?;
    cli.ok(manager, &["service", "rm", "batch"]).await?;
    check_contains(
        &create(cli, manager, &["--name", "sweep", "--mode", "global-job"], &["say", "done"]).await?,
        "job complete",
    )?;
    let listed = cli
        .ok(manager, &["service", "ps", "sweep", "--no-trunc", "--format", "{{.Name}} {{.Node}} {{.CurrentState}}"])
        .await?;
    for node in &cluster.nodes {
        check_contains(&listed, &format!("sweep.{} {} Complete", node.id, node.name()))?;
    }
    cli.ok(manager, &["service", "rm", "sweep"]).await.map(drop)
}

async fn check_rolling_update(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("a rolling update shows its progress");
    let web = ["--name", "web", "--replicas", "4", "--update-parallelism", "2", "--update-monitor", "500ms"];
    check_contains(&create(cli, manager, &web, &["sleep"]).await?, "overall progress: 4 out of 4 tasks")?;
    let printed = cli.ok(manager, &["service", "update", "--no-resolve-image", "--image", image::WEB_2, "web"]).await?;
    check_contains(&printed, "overall progress: 4 out of 4 tasks")?;
    check_contains(&printed, "converged")?;
    let images = cli
        .ok(manager, &["service", "ps", "web", "--filter", "desired-state=running", "--format", "{{.Image}}"])
        .await?;
    if images.lines().count() == 4 && images.lines().all(|line| line == image::WEB_2) {
        Ok(())
    } else {
        Err(format!("expected four tasks with the new image:\n{images}"))
    }
}

async fn check_rollback(cli: &Cli, manager: &Node) -> Outcome<()> {
    log_step("a failed update rolls back automatically, and a successful one manually");
    let status = ["service", "inspect", "web", "--format", "{{.UpdateStatus.State}}: {{.UpdateStatus.Message}}"];
    let broken = ["service", "update", "--detach", "--no-resolve-image", "--args", "fail 3", "--update-monitor", "5s"];
    cli.ok(manager, &[&broken[..], &["--update-failure-action", "rollback", "web"]].concat()).await?;
    cli.until(manager, &status, "it is rolled back", |text| text.starts_with("rollback_completed: rollback completed"))
        .await?;
    wait_replicas_column(cli, manager, "web", "4/4").await?;
    let args = ["service", "inspect", "web", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Args}}"];
    check_contains(&cli.ok(manager, &args).await?, "[sleep]")?;
    let monitor = ["--update-monitor", "500ms", "--rollback-monitor", "500ms"];
    let update = ["service", "update", "--no-resolve-image", "--image", image::WEB_1];
    check_contains(&cli.ok(manager, &[&update[..], &monitor, &["web"]].concat()).await?, "converged")?;
    check_contains(&cli.ok(manager, &["service", "rollback", "web"]).await?, "rollback")?;
    cli.until(manager, &status, "the manual rollback completes", |text| {
        text.starts_with("rollback_completed: rollback completed")
    })
    .await?;
    let images = cli
        .ok(manager, &["service", "ps", "web", "--filter", "desired-state=running", "--format", "{{.Image}}"])
        .await?;
    if images.lines().count() != 4 || images.lines().any(|line| line != image::WEB_2) {
        return Err(format!("expected four tasks with the previous image:\n{images}"));
    }
    cli.ok(manager, &["service", "rm", "web"]).await.map(drop)
}
