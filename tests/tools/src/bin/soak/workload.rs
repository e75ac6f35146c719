//! The soak test's workload: the operations and faults of one round.

use serde_json::{Value, json};
use std::time::Duration;
use swarmlite_tests::checks::wait_running_tasks;
use swarmlite_tests::cluster::{service_spec, update_image};
use swarmlite_tests::external_client::ExternalClient;
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

/// The published port of the permanent web service.
const PORT: u16 = 8080;
/// The timeout for each operation.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long clients stream logs and events before they disconnect.
const STREAM_DURATION: Duration = Duration::from_secs(2);
const PARTITION_DURATION: Duration = Duration::from_secs(4);
/// The indexes of the nodes to restart, partition and power-cycle. Each round uses the next one. The first manager and
/// the first worker are excluded: a memory leak shows only in a process that keeps running.
const FAULT_TARGETS: [usize; 3] = [1, 2, 4];
/// The node that leaves the swarm and rejoins it.
const LEAVING_NODE: usize = 4;

const STACK: &str = "
services:
  web:
    image: IMAGE
    networks: [front, back]
    secrets: [key]
    configs: [page]
    ports: ['8090:80']
    deploy:
      replicas: 4
      update_config: {monitor: 500ms}
  worker:
    image: IMAGE
    command: [sleep]
    networks: [back]
    deploy: {replicas: 3}
networks:
  front: {}
  back: {internal: true}
secrets: {key: {environment: KEY}}
configs: {page: {content: a page}}
";

/// Creates the permanent services: a global web service, and a cron job that runs every minute.
pub(crate) async fn set_up(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    let swarm = api.get("/swarm").await?;
    let mut spec = swarm["Spec"].clone();
    spec["Orchestration"] = json!({ "TaskHistoryRetentionLimit": 1 });
    // Snapshot often. Otherwise the Raft log's growth before the first snapshot would look like a leak.
    spec["Raft"]["SnapshotInterval"] = 500.into();
    api.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await?;
    let mut spec = service_spec("web", image::WEB_1, 1);
    spec["Mode"] = json!({ "Global": {} });
    spec["EndpointSpec"]["Ports"] = json!([{ "TargetPort": 80, "PublishedPort": PORT, "Protocol": "tcp" }]);
    spec["UpdateConfig"] = json!({ "Parallelism": 2, "Monitor": 500_000_000u64 });
    api.post("/services/create", &spec).await?;
    let tick = ["service", "create", "--detach", "--name", "tick", "--mode", "cron-job", "--schedule", "* * * * *"];
    Cli::swarmlite().ok(&cluster.nodes[0], &[&tick[..], short_command(cluster)].concat()).await?;
    wait_converged(cluster).await
}

/// Runs every operation once, and returns the errors. An external client sends web requests during all steps before the
/// network partition. None of those requests may fail. With the embedded engine, a round has no such client, and none
/// of the steps that need real hosts or take a fixed time.
pub(crate) async fn run_round(cluster: &mut Cluster, number: usize) -> Vec<String> {
    let target = FAULT_TARGETS[number % FAULT_TARGETS.len()];
    let mut errors = Vec::new();
    let mut record = |step: &str, outcome: Outcome<()>| {
        if let Err(error) = outcome {
            errors.push(format!("{step}: {error}"));
        }
    };
    let is_real = has_real_engines(cluster);
    let started_client = is_real.then(|| start_client(cluster));
    record("stack deployment", deploy_stack(cluster).await);
    record("rolling update", update(cluster, number).await);
    record("job", run_job(cluster).await);
    if is_real {
        record("log and event streams", abandon_streams(cluster).await);
    }
    record("node drain", drain(cluster, target).await);
    record("daemon crash", restart(cluster, target).await);
    if let Some(started_client) = started_client {
        let planned = match started_client {
            Ok(client) => client.stop().await.and_then(|stats| stats.check_no_failures("external requests")),
            Err(error) => Err(error),
        };
        record("planned operations", planned);
        record("network partition", partition(cluster, target).await);
        record("power cut", power_cycle(cluster, target).await);
    }
    record("leave and rejoin", leave_and_rejoin(cluster).await);
    errors
}

/// Waits until all nodes are ready and the web service runs on each of them.
pub(crate) async fn wait_converged(cluster: &Cluster) -> Outcome<()> {
    cluster.wait_all_ready().await?;
    let nodes = cluster.nodes.len();
    wait_running_tasks(&cluster.nodes[0].api(), "web", nodes, TIMEOUT, |_| true).await.map(drop)
}

fn has_real_engines(cluster: &Cluster) -> bool {
    !cluster.private_engines.is_empty()
}

/// Returns the image and the arguments of a task that succeeds at once.
fn short_command(cluster: &Cluster) -> &'static [&'static str] {
    if has_real_engines(cluster) { &[image::WEB_1, "say", "done"] } else { &["localhost/exit:0"] }
}

fn start_client(cluster: &Cluster) -> Outcome<ExternalClient> {
    cluster.start_client(cluster.nodes.iter().map(|node| node.socket_addr(PORT)).collect())
}

async fn deploy_stack(cluster: &Cluster) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite().with_env("KEY", "a key"), &cluster.nodes[1]);
    let text = STACK.replace("IMAGE", image::WEB_1);
    let deploy = ["stack", "deploy", "--wait", "-c", "-", "shop"];
    for text in [text.clone(), text.replace("replicas: 4", "replicas: 9").replace("a page", "another page")] {
        let done = cli.run_with(node, &deploy, &text).await?;
        if done.code != 0 {
            return Err(done.report("expected the deployment to succeed"));
        }
    }
    cli.ok(node, &["stack", "rm", "--detach=false", "shop"]).await.map(drop)
}

async fn update(cluster: &Cluster, number: usize) -> Outcome<()> {
    let image = if number.is_multiple_of(2) { image::WEB_1 } else { image::WEB_2 };
    update_image(&cluster.nodes[0].api(), "web", image, TIMEOUT).await
}

async fn run_job(cluster: &Cluster) -> Outcome<()> {
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[0]);
    let create = ["service", "create", "--name", "job", "--mode", "replicated-job", "--replicas", "5"];
    cli.ok(node, &[&create[..], short_command(cluster)].concat()).await?;
    cli.ok(node, &["service", "rm", "job"]).await.map(drop)
}

/// Opens streams and disconnects abruptly.
async fn abandon_streams(cluster: &Cluster) -> Outcome<()> {
    let cli = Cli::swarmlite();
    let commands: [&[&str]; 3] =
        [&["events"], &["service", "logs", "--follow", "web"], &["service", "exec", "web", "/web", "sleep"]];
    for node in cluster.managers() {
        let all = commands.iter().map(|command| tokio::time::timeout(STREAM_DURATION, cli.run(node, command)));
        if let Some(ended) = futures::future::join_all(all).await.into_iter().flatten().next() {
            return Err(ended?.report("expected the stream to stay open"));
        }
    }
    Ok(())
}

async fn drain(cluster: &Cluster, node: usize) -> Outcome<()> {
    let (cli, id) = (Cli::swarmlite(), &cluster.nodes[node].id);
    cli.ok(&cluster.nodes[0], &["node", "update", "--availability", "drain", id]).await?;
    let no_container = |output: &str| !output.contains("Running");
    cli.until(
        &cluster.nodes[0],
        &["node", "ps", "--filter", "desired-state=running", id],
        "the node has no running tasks",
        no_container,
    )
    .await?;
    cli.ok(&cluster.nodes[0], &["node", "update", "--availability", "active", id]).await?;
    wait_converged(cluster).await
}

async fn restart(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    cluster.nodes[node].kill()?;
    cluster.restart(node).await?;
    wait_converged(cluster).await
}

async fn partition(cluster: &Cluster, node: usize) -> Outcome<()> {
    cluster.disconnect(node)?;
    tokio::time::sleep(PARTITION_DURATION).await;
    cluster.heal(node)?;
    wait_converged(cluster).await
}

async fn power_cycle(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    cluster.cut_power(node);
    cluster.power_up(node).await?;
    wait_converged(cluster).await
}

async fn leave_and_rejoin(cluster: &mut Cluster) -> Outcome<()> {
    let ((_, token), remote) = (cluster.tokens().await?, cluster.nodes[0].control_addr());
    let (api, old) = (cluster.nodes[0].api(), cluster.nodes[LEAVING_NODE].id.clone());
    cluster.nodes[LEAVING_NODE].api().post("/swarm/leave", &Value::Null).await?;
    cluster.nodes[LEAVING_NODE].join(&remote, &token).await?;
    // Wait instead of retrying the removal. Each rejection would grow a part of the audit log that cannot be filled in
    // advance, because it has a rate limit.
    let path = format!("/nodes/{old}");
    wait::until("the node that left is down", TIMEOUT, || async {
        let node = api.get(&path).await?;
        if node["Status"]["State"] == "down" { Ok(()) } else { Err(node["Status"].to_string()) }
    })
    .await?;
    wait::until("the node that left is removed", TIMEOUT, || async { Ok(api.delete(&path).await?) }).await?;
    wait_converged(cluster).await
}
