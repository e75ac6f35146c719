//! Benchmarks that need running containers: worker failover, task restarts after leader changes, and service creation
//! (rows 3 to 5 of the results table).

use crate::failover::LeaderLoss;
use crate::hosts::{self, BenchCluster, MANAGERS, TIMEOUT};
use crate::settle::settle;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use swarmlite_tests::{ApiClient, Outcome, image, wait};
use tokio::process::Command;
use tokio::time::Instant;

/// The service that runs while leaders and workers fail.
const SERVICE: &str = "web";
const REPLICAS: usize = 6;
/// How long to wait before counting restarts. This is long enough for a lost replica to be rescheduled, and for any
/// unnecessary restart to occur.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The number of concurrent container removals per engine.
const CONCURRENT_REMOVALS: usize = 8;
/// The label that identifies the containers of [`docker_run`] for cleanup.
const LABEL: &str = "swarmlite.bench";

/// Measures, once per round, the time from killing a worker until all replicas run on other nodes.
pub(crate) async fn measure_worker_failover<H: BenchCluster>(hosts: &mut H, rounds: usize) -> Outcome<Vec<Duration>> {
    hosts::create(hosts, SERVICE, REPLICAS).await?;
    hosts::wait_running(hosts, SERVICE, REPLICAS, |_| true).await?;
    let mut times = Vec::new();
    for round in 1..=rounds {
        let victim = worker_with_replicas(hosts).await?;
        let id = hosts.node_id(victim);
        let lost = Instant::now();
        hosts.kill_host(victim).await?;
        hosts::wait_running(hosts, SERVICE, REPLICAS, |task| task["NodeID"] != id.as_str()).await?;
        times.push(lost.elapsed());
        eprintln!("  worker killed, {round} of {rounds}: {:.2} s", lost.elapsed().as_secs_f64());
        hosts.restart(victim).await?;
        hosts.wait_ready().await?;
    }
    hosts.remove_all().await?;
    Ok(times)
}

async fn worker_with_replicas<H: BenchCluster>(hosts: &H) -> Outcome<usize> {
    for _ in 0..3 {
        let tasks = hosts.running_tasks(SERVICE).await?;
        let has_tasks = |host: &usize| tasks.iter().any(|task| task["NodeID"] == hosts.node_id(*host).as_str());
        if let Some(host) = (MANAGERS..hosts.len()).rev().find(has_tasks) {
            return Ok(host);
        }
        // Earlier rounds moved all tasks off the workers, so spread them again.
        hosts::scale(hosts, SERVICE, 0).await?;
        hosts::scale(hosts, SERVICE, REPLICAS).await?;
    }
    Err("no replica was scheduled on a worker".into())
}

/// Counts the healthy tasks that are restarted when the leader is alternately killed and stopped.
pub(crate) async fn count_restarts<H: BenchCluster>(hosts: &mut H, rounds: usize) -> Outcome<usize> {
    hosts::create(hosts, SERVICE, REPLICAS).await?;
    hosts::wait_running(hosts, SERVICE, REPLICAS, |_| true).await?;
    let mut restarted = 0;
    for loss in [LeaderLoss::Killed, LeaderLoss::Stopped].into_iter().cycle().take(rounds) {
        let leader = hosts::leader(hosts).await?;
        // With some of the benchmarked products, stopping a manager's process also stops its containers. The old
        // leader's tasks must then restart, so do not count them.
        let excluded_node = if hosts.keeps_containers() { String::new() } else { hosts.node_id(leader) };
        let before = running_containers(hosts, &excluded_node).await?;
        match loss {
            LeaderLoss::Killed => hosts.kill(leader).await?,
            _ => hosts.request_stop(leader)?,
        }
        hosts.wait_stopped(leader).await?;
        hosts.restart(leader).await?;
        hosts.wait_ready().await?;
        tokio::time::sleep(SETTLE_TIME).await;
        hosts::wait_running(hosts, SERVICE, REPLICAS, |_| true).await?;
        let after = running_containers(hosts, &excluded_node).await?;
        restarted += before.iter().filter(|(task, container)| after.get(*task) != Some(container)).count();
    }
    hosts.remove_all().await?;
    Ok(restarted)
}

/// Maps each running task to its container, skipping the tasks of one node.
async fn running_containers<H: BenchCluster>(hosts: &H, excluded_node: &str) -> Outcome<BTreeMap<String, String>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let tasks = hosts.running_tasks(SERVICE).await?;
    Ok(tasks
        .iter()
        .filter(|task| task["NodeID"] != excluded_node)
        .map(|task| (text(&task["ID"]), text(&task["Status"]["ContainerStatus"]["ContainerID"])))
        .collect())
}

/// Measures the time from `service create` until all replicas run, then removes the service.
pub(crate) async fn measure_create<H: BenchCluster>(hosts: &H, replicas: usize) -> Outcome<Duration> {
    settle().await;
    let started = Instant::now();
    hosts::create(hosts, SERVICE, replicas).await?;
    hosts::wait_running(hosts, SERVICE, replicas, |_| true).await?;
    let elapsed = started.elapsed();
    hosts.remove_all().await?;
    Ok(elapsed)
}

/// Measures concurrent `docker run -d` commands, spread over the engines.
pub(crate) async fn docker_run(engines: &[String], containers: usize) -> Outcome<Duration> {
    settle().await;
    let started = Instant::now();
    let mut runs = tokio::task::JoinSet::new();
    for engine in engines.iter().cycle().take(containers) {
        let mut docker = Command::new("docker");
        docker.args(["-H", engine, "run", "-d", "--label", LABEL, image::WEB_1]).kill_on_drop(true);
        docker.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        runs.spawn(async move { tokio::time::timeout(TIMEOUT, docker.output()).await });
    }
    while let Some(run) = runs.join_next().await {
        let output = run.map_err(|error| error.to_string())?.map_err(|_| "`docker run` timed out")?;
        let output = output.map_err(|error| format!("failed to run docker: {error}"))?;
        if !output.status.success() {
            return Err(format!("docker run: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
    }
    let elapsed = started.elapsed();
    remove_labeled(engines).await?;
    Ok(elapsed)
}

/// Like [`docker_run`], but calls the `create` and `start` endpoints without the CLI.
pub(crate) async fn api_run(engines: &[String], containers: usize) -> Outcome<Duration> {
    let create = json!({ "Image": image::WEB_1, "Labels": { LABEL: "" } });
    settle().await;
    let started = Instant::now();
    let runs = engines.iter().cycle().take(containers).map(|engine| async {
        let engine = api(engine);
        let created = engine.post("/containers/create", &create).await?;
        let id = created["Id"].as_str().unwrap_or_default().to_string();
        engine.post(&format!("/containers/{id}/start"), &Value::Null).await?;
        Outcome::Ok(())
    });
    futures::future::try_join_all(runs).await?;
    let elapsed = started.elapsed();
    remove_labeled(engines).await?;
    Ok(elapsed)
}

async fn remove_labeled(engines: &[String]) -> Outcome<()> {
    for engine in engines {
        let engine = swarmlite_tests::Engine { api: api(engine), host: engine.clone() };
        let containers = engine.containers(LABEL).await?;
        let removals =
            containers.chunks(containers.len().div_ceil(CONCURRENT_REMOVALS).max(1)).map(|batch| engine.remove(batch));
        futures::future::try_join_all(removals).await?;
        wait::until("all containers are removed", TIMEOUT, || async {
            let left = engine.containers(LABEL).await?.len();
            if left == 0 { Ok(()) } else { Err(format!("{left} remain")) }
        })
        .await?;
    }
    Ok(())
}

fn api(engine: &str) -> ApiClient {
    ApiClient::new(engine.trim_start_matches("unix://"))
}
