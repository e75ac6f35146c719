//! Tests of autoscaling with traffic from the HTTP load generator `hey`.

use crate::support::{TIMEOUT, enable_routes, ensure, hosts, kill_leader, swarmlite, wait_route};
use std::time::{Duration, Instant};
use swarmlite_tests::hey::Hey;
use swarmlite_tests::{Cli, Cluster, Node, Outcome, image, wait};

const HOST: &str = "shop.example.org";
const SERVICE: &str = "shop_web";
const DOWN_AFTER: Duration = Duration::from_secs(10);

// Promise: autoscale-load
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn tenfold_load_scales_up_and_down() -> Outcome<()> {
    Cluster::start(hosts(1, 1)).await?.run_scenario(async |cluster| load_step(cluster, false).await).await
}

// Promise: autoscale-load, autoscale-leader
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn scaling_survives_killed_leaders() -> Outcome<()> {
    Cluster::start(hosts(3, 1)).await?.run_scenario(async |cluster| load_step(cluster, true).await).await
}

// Promise: autoscale-sleep
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn idle_service_sleeps_and_wakes() -> Outcome<()> {
    Cluster::start(hosts(1, 1)).await?.run_scenario(sleep_and_wake).await
}

/// Checks that the service scales up to three tasks for 20 clients, and back down to one task for 2 clients. Each
/// client keeps one request in flight, and the autoscaler's target is 8 in-flight requests per task.
async fn load_step(cluster: &mut Cluster, kills_leader: bool) -> Outcome<()> {
    let file = deploy(cluster, &format!("min=1,max=6,requests=8,down-after={}s", DOWN_AFTER.as_secs())).await?;
    let (base, surge) = (Hey::start(cluster, 0, HOST, 2)?, Hey::start(cluster, 0, HOST, 18)?);
    if kills_leader {
        kill_leader(cluster).await?;
    }
    wait_tasks(&cluster.nodes[0], 3).await?;
    check_redeploy(&cluster.nodes[0], &file).await?;

    surge.stop().await?.check_no_failures()?;
    let killed_at = Instant::now();
    if kills_leader {
        kill_leader(cluster).await?;
    }
    wait_tasks(&cluster.nodes[0], 1).await?;
    ensure(!kills_leader || killed_at.elapsed() >= DOWN_AFTER, "the new leader scaled down early")?;
    base.stop().await?.check_no_failures()?;

    let counts = counts(&cluster.nodes[0]).await?;
    let (up, down) = counts.split_at(counts.iter().position(|count| *count == 3).ok_or("no step to 3 tasks")?);
    ensure(up.is_sorted() && down.iter().rev().is_sorted(), format!("the count oscillated: {counts:?}"))
}

async fn check_redeploy(node: &Node, file: &str) -> Outcome<()> {
    let (api, path) = (node.api(), format!("/services/{SERVICE}"));
    // The dry run must find no changes. If it finds any, it exits with code 2 and `stack_deploy` fails.
    stack_deploy(Cli::swarmlite(), node, file, "--plan").await?;
    stack_deploy(Cli::swarmlite(), node, file, "--detach").await?;
    ensure(api.get(&path).await?["PreviousSpec"].is_null(), "scaling or redeploying created a rollback target")?;
    stack_deploy(Cli::docker(), node, file, "--prune").await?;
    ensure(api.get(&path).await?["Spec"]["Mode"]["Replicated"]["Replicas"] == 3, "docker reset the count")?;
    Cli::swarmlite().fails(node, &["service", "scale", "shop_web=5"], 1, "--autoscale off").await
}

async fn sleep_and_wake(cluster: &mut Cluster) -> Outcome<()> {
    deploy(cluster, "min=0,max=1,idle=10s").await?;
    let node = &cluster.nodes[0];
    wait_tasks(node, 0).await?;
    let why = swarmlite(node, &["service", "why", SERVICE]).await?;
    ensure(why.contains("asleep") && !why.contains("fail"), why)?;
    Hey::burst(cluster, 0, HOST, 5).await?.check_no_failures()?;
    let counts = counts(node).await?;
    ensure(counts.ends_with(&[0, 1]), format!("unexpected steps: {counts:?}"))?;
    let events = swarmlite(node, &["events", "--since", "10m", "--until", "0s"]).await?;
    ensure(events.contains("autoscale.reason=a request is waiting"), events)?;
    swarmlite(node, &["service", "update", "--detach", "--autoscale", "off", "--replicas", "2", SERVICE]).await?;
    wait_tasks(node, 2).await
}

/// Deploys the stack, waits for its route, and returns the stack file. The test's web server exits immediately on
/// SIGTERM. `swarmlite.shutdown-delay` must postpone that signal long enough for in-flight requests to finish.
async fn deploy(cluster: &Cluster, options: &str) -> Outcome<String> {
    let file = format!(
        "version: '3.8'
services:
  web:
    image: {}
    environment: [DELAY_MS=200]
    deploy:
      placement:
        constraints: [node.role==worker]
      labels:
        swarmlite.route: {HOST}
        swarmlite.autoscale: {options}
        swarmlite.shutdown-delay: 2s
",
        image::WEB_1
    );
    enable_routes(cluster).await?;
    stack_deploy(Cli::swarmlite(), &cluster.nodes[0], &file, "--detach").await?;
    wait_route(cluster, 0, HOST).await?;
    Ok(file)
}

async fn stack_deploy(cli: Cli, node: &Node, file: &str, flag: &str) -> Outcome<()> {
    let output =
        cli.run_with(node, &["stack", "deploy", flag, "--resolve-image=never", "-c", "-", "shop"], file).await?;
    ensure(output.code == 0, output.report("exit code 0"))
}

/// Waits until the service's desired and running task counts both equal `count`. A task that is still stopping is
/// counted as running.
async fn wait_tasks(node: &Node, count: usize) -> Outcome<()> {
    let api = node.poll_api();
    wait::until(&format!("{count} tasks run"), TIMEOUT, || async {
        let services = api.get("/services?status=true").await?;
        let status = &services[0]["ServiceStatus"];
        ensure(status["DesiredTasks"] == count && status["RunningTasks"] == count, status.to_string())
    })
    .await
}

/// Returns the replica count after each scaling step that `service why` lists.
async fn counts(node: &Node) -> Outcome<Vec<u64>> {
    let why = swarmlite(node, &["service", "why", SERVICE]).await?;
    let count = |step: &str| step.split([' ', ':']).nth(2)?.parse::<u64>().ok();
    Ok(why.split("scaled from ").skip(1).filter_map(count).collect())
}
