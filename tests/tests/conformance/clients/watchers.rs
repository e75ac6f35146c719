//! Tests two kinds of service discovery: through the API, as Prometheus does it, and through DNS, as Portainer's agents
//! do it.

use super::{TIMEOUT, attach_sandbox, command_in, curl, two_hosts};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::programs::{BackgroundProcess, from_debian};
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

/// The prefix of Prometheus's discovery labels.
const META_PREFIX: &str = "__meta_dockerswarm_";
/// The image that contains Serf. Portainer's agents find each other with the Serf library, so the test runs Serf in
/// their place.
const SERF_IMAGE: &str = "localhost/swarmlite-serf:1";
const AGENT_ARGS: [&str; 6] = [
    "agent",
    "-bind=0.0.0.0:7946",
    "-iface=eth0",
    "-rpc-addr=127.0.0.1:7373",
    "-retry-join=tasks.agent",
    "-retry-interval=1s",
];

// Promise: client-watchers
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn prometheus_and_serf_discover_tasks() -> Outcome<()> {
    let (prometheus, serf) = (from_debian("prometheus")?, from_debian("serf")?);
    let cluster = Cluster::start(two_hosts()).await?;
    cluster
        .run_scenario(async |cluster| {
            check_prometheus(cluster, &prometheus.join("prometheus")).await?;
            check_agent_discovery(cluster, &serf.join("serf")).await
        })
        .await
}

async fn check_prometheus(cluster: &Cluster, program: &Path) -> Outcome<()> {
    log_step("Prometheus finds nodes, services and tasks");
    let (docker, manager) = (Cli::docker(), &cluster.nodes[0]);
    docker.ok(manager, &["network", "create", "--driver", "overlay", "--attachable", "front"]).await?;
    let create =
        ["service", "create", "--no-resolve-image", super::super::SHORT_MONITOR, "--network=front", "--name=web"];
    docker.ok(manager, &[&create[..], &["--replicas=2", image::WEB_1]].concat()).await?;
    let (at, dir) = (attach_sandbox(cluster, "front").await?, tempfile::tempdir().map_err(|error| error.to_string())?);
    let job = |role: &str| {
        let host = manager.host();
        format!(
            "- job_name: {role}\n  dockerswarm_sd_configs: [{{host: '{host}', role: {role}, refresh_interval: 1s}}]\n"
        )
    };
    let config = format!("scrape_configs:\n{}", ["nodes", "services", "tasks"].map(job).concat());
    std::fs::write(dir.path().join("prometheus.yml"), config).map_err(|error| error.to_string())?;
    let mut prometheus = command_in(&at, program);
    prometheus.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--web.listen-address=127.0.0.1:9090",
    ]);
    let running = BackgroundProcess::start("prometheus", dir.path(), &mut prometheus)?;
    for replicas in [2, 3] {
        docker.ok(manager, &["service", "scale", "--detach", &format!("web={replicas}")]).await?;
        let found = wait::until("Prometheus has all targets", TIMEOUT, || async {
            let listed = curl(&at, dir.path(), &["http://127.0.0.1:9090/api/v1/targets?state=active"])?;
            let listed = serde_json::from_str(&listed).map_err(|error| error.to_string())?;
            let expected = expected_targets(cluster, replicas).await?;
            let found = discovered_targets(&listed);
            if found == expected { Ok(()) } else { Err(format!("found {found:?}, expected {expected:?}")) }
        });
        found.await.map_err(|error| format!("{error}\n{}", running.log_tail()))?;
    }
    Ok(())
}

/// Returns one line per target that Prometheus found, with its discovery role, its address and three identifying
/// labels.
fn discovered_targets(listed: &Value) -> BTreeSet<String> {
    let targets = listed["data"]["activeTargets"].as_array().into_iter().flatten();
    let line = |target: &Value| {
        let labels = &target["discoveredLabels"];
        let meta = |name: &str| labels[format!("{META_PREFIX}{name}")].as_str().unwrap_or("-").to_owned();
        let role = target["scrapePool"].as_str().unwrap_or_default();
        let details = match role {
            "nodes" => [meta("node_hostname"), meta("node_role"), meta("node_manager_leader")],
            "services" => [meta("service_name"), meta("service_mode"), meta("network_name")],
            _ => [meta("task_state"), meta("network_name"), meta("service_name")],
        };
        let address = labels["__address__"].as_str().and_then(|at| at.split(':').next()).unwrap_or_default();
        format!("{role} {address} {}", details.join(" "))
    };
    targets.map(line).collect()
}

/// Derives from the swarm's state the lines that `discovered_targets` should return.
async fn expected_targets(cluster: &Cluster, replicas: usize) -> Outcome<BTreeSet<String>> {
    let api = cluster.nodes[0].api();
    let address = |value: &Value| value.as_str().and_then(|at| at.split('/').next()).unwrap_or_default().to_owned();
    let service = api.get("/services/web").await?;
    let mut lines = BTreeSet::from([
        format!("nodes {} manager1 manager true", cluster.nodes[0].address),
        format!("nodes {} worker2 worker -", cluster.nodes[1].address),
        format!("services {} web replicated front", address(&service["Endpoint"]["VirtualIPs"][0]["Addr"])),
    ]);
    let tasks = api.get("/tasks").await?;
    let tasks: Vec<&Value> =
        tasks.as_array().into_iter().flatten().filter(|t| t["Status"]["State"] == "running").collect();
    if tasks.len() != replicas {
        return Err(format!("{} tasks are running, expected {replicas}", tasks.len()));
    }
    lines.extend(
        tasks.iter().map(|task| {
            format!("tasks {} running front web", address(&task["NetworksAttachments"][0]["Addresses"][0]))
        }),
    );
    Ok(lines)
}

async fn check_agent_discovery(cluster: &Cluster, program: &Path) -> Outcome<()> {
    log_step("agents on all nodes discover each other by service name and by alias");
    let (docker, manager) = (Cli::docker(), &cluster.nodes[0]);
    for host_engine in &cluster.private_engines {
        image::import_program(&host_engine.api(), SERF_IMAGE, program).await?;
    }
    docker.ok(manager, &["network", "create", "--driver", "overlay", "private"]).await?;
    for flags in [
        &["--name=agent", "--mode=global", "--network=private"][..],
        &["--name=other", "--network=name=private,alias=agent"],
    ] {
        let create = ["service", "create", "--no-resolve-image", super::super::SHORT_MONITOR];
        docker.ok(manager, &[&create[..], flags, &[SERF_IMAGE], &AGENT_ARGS].concat()).await?;
    }
    let engine = cluster.private_engines[0].address();
    let agent = docker.run_at(&engine, &["ps", "--quiet", "--filter", "name=agent"], "").await?;
    wait::until("the three agents form one cluster", TIMEOUT, || async {
        let members = docker.run_at(&engine, &["exec", agent.stdout.trim(), "/program", "members"], "").await?;
        if members.stdout.matches(" alive").count() == 3 {
            Ok(())
        } else {
            Err(members.report("expected three live members"))
        }
    })
    .await
}
