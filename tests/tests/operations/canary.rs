//! Tests of canary deployments with traffic from the HTTP load generator `hey`. The leader analyzes the canary tasks'
//! responses, and then promotes the release or rolls it back.

use crate::support::{TIMEOUT, enable_routes, ensure, hosts, kill_leader, swarmlite, wait_route};
use swarmlite_tests::hey::Hey;
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

const HOST: &str = "shop.example.org";
const REPORT: &str = "/swarmlite/services/web/canary";
/// A release that passes its health check and fails every fifth request.
const BAD: &str = "--env-add VERSION=bad --env-add FAIL_EVERY=5";

// Promise: canary-analysis, canary-keep
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn only_good_releases_are_promoted() -> Outcome<()> {
    Cluster::start(hosts(1, 1)).await?.run_scenario(releases).await
}

// Promise: canary-analysis
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn analysis_survives_killed_leaders() -> Outcome<()> {
    Cluster::start(hosts(3, 1)).await?.run_scenario(releases_with_failover).await
}

async fn releases(cluster: &mut Cluster) -> Outcome<()> {
    let old = create(cluster).await?;
    let load = Hey::start(cluster, 0, HOST, 10)?;
    let update = format!("service update {BAD} web");
    Cli::swarmlite().fails(&cluster.nodes[0], &update.split(' ').collect::<Vec<_>>(), 1, "5xx").await?;
    check_rolled_back(cluster, &old).await?;
    ensure(load.stop().await?.statuses.contains_key(&500), "the canary received no requests")?;

    let load = Hey::start(cluster, 0, HOST, 10)?;
    run(cluster, "service update --env-add VERSION=good web").await?;
    check_promoted(cluster, "good").await?;

    let blue_green = "--update-canary 2 --update-canary-traffic 0 --update-canary-auto-promote off";
    let output = run(cluster, &format!("service update {blue_green} --env-add VERSION=green web")).await?;
    ensure(output.contains("swarmlite service promote web"), output)?;
    let inspect = ["service", "inspect", "--format", "{{.UpdateStatus.State}}", "web"];
    let state = Cli::docker().ok(&cluster.nodes[0], &inspect).await?;
    ensure(state.trim() == "updating", state)?;
    check_serves(cluster, "good").await?;
    run(cluster, "service promote web").await?;
    check_promoted(cluster, "green").await?;
    load.stop().await?.check_no_failures()?;

    Cli::swarmlite().fails(&cluster.nodes[0], &["service", "promote", "web"], 1, "no canary deployment").await?;
    let events = run(cluster, "events --since 10m --until 0s").await?;
    ensure(events.contains("canary failed") && events.contains("canary promoted"), events)
}

async fn releases_with_failover(cluster: &mut Cluster) -> Outcome<()> {
    let old = create(cluster).await?;
    let load = deploy_and_kill_leader(cluster, BAD).await?;
    check_rolled_back(cluster, &old).await?;
    load.stop().await?;

    let load = deploy_and_kill_leader(cluster, "--env-add VERSION=good").await?;
    check_promoted(cluster, "good").await?;
    load.stop().await?.check_no_failures()
}

/// Starts a canary deployment and sends a few requests, too few for the analysis to reach a decision. Then kills the
/// leader and starts the full load.
async fn deploy_and_kill_leader(cluster: &mut Cluster, flags: &str) -> Outcome<Hey> {
    run(cluster, &format!("service update --detach {flags} web")).await?;
    wait_for(cluster, REPORT, "/State", "analyzing").await?;
    Hey::burst(cluster, 0, HOST, 15).await?;
    kill_leader(cluster).await?;
    wait_for(cluster, REPORT, "/State", "analyzing").await?;
    Hey::start(cluster, 0, HOST, 10)
}

/// Creates the service and returns its task IDs. The canary analysis is set to ignore latency, which depends on the
/// load of the test host.
async fn create(cluster: &Cluster) -> Outcome<String> {
    enable_routes(cluster).await?;
    let command = format!(
        "service create --name web --replicas 2 --route {HOST} --constraint node.role==worker --no-resolve-image \
         --health-interval 1s --shutdown-delay 2s --update-monitor 1s --update-canary 1 \
         --update-canary-auto-promote after=5s,latency=off --env VERSION=old --health-cmd"
    );
    let args: Vec<&str> = command.split(' ').chain(["web say healthy", image::WEB_1]).collect();
    swarmlite(&cluster.nodes[0], &args).await?;
    wait_route(cluster, 0, HOST).await?;
    tasks(cluster).await
}

async fn check_rolled_back(cluster: &Cluster, old: &str) -> Outcome<()> {
    wait_for(cluster, "/services/web", "/UpdateStatus/State", "rollback_completed").await?;
    let now = tasks(cluster).await?;
    ensure(now == old, format!("the tasks changed from {old} to {now}"))?;
    let why = run(cluster, "service why web").await?;
    ensure(why.contains("5xx"), why)?;
    wait::until("only the old release responds", TIMEOUT, || check_serves(cluster, "old")).await
}

async fn check_promoted(cluster: &Cluster, version: &str) -> Outcome<()> {
    wait_for(cluster, "/services/web", "/UpdateStatus/State", "completed").await?;
    wait::until("only the new release responds", TIMEOUT, || check_serves(cluster, version)).await
}

async fn check_serves(cluster: &Cluster, version: &str) -> Outcome<()> {
    for _ in 0..20 {
        let page = wait_route(cluster, 0, HOST).await?;
        ensure(page.contains(&format!("web {version} ")), page)?;
    }
    Ok(())
}

async fn wait_for(cluster: &Cluster, path: &str, field: &str, value: &str) -> Outcome<()> {
    let api = cluster.nodes[0].poll_api();
    wait::until(&format!("{field} of {path} is {value}"), TIMEOUT, || async {
        let body = api.get(path).await?;
        ensure(body.pointer(field).and_then(|found| found.as_str()) == Some(value), body.to_string())
    })
    .await
}

async fn tasks(cluster: &Cluster) -> Outcome<String> {
    run(cluster, "service ps --quiet --filter desired-state=running web").await
}

async fn run(cluster: &Cluster, command: &str) -> Outcome<String> {
    swarmlite(&cluster.nodes[0], &command.split(' ').collect::<Vec<_>>()).await
}
