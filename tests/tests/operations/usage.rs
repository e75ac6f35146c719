//! Tests resource usage and traffic metrics. A real container runs under load, and the test reads its metrics through a
//! manager on another host.

use crate::support::{TIMEOUT, enable_routes, ensure, hosts, kill_leader, swarmlite, wait_route};
use serde_json::Value;
use swarmlite_tests::hey::Hey;
use swarmlite_tests::{Cli, Cluster, Node, Outcome, image, wait};

const HOST: &str = "usage.example.org";
const HISTORY: &str = "/swarmlite/stats/history?service=web";

// Promise: usage-stats
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn usage_is_visible_on_other_hosts_and_survives_a_leader_change() -> Outcome<()> {
    Cluster::start(hosts(3, 0)).await?.run_scenario(scenario).await
}

async fn scenario(cluster: &mut Cluster) -> Outcome<()> {
    enable_routes(cluster).await?;
    let create = format!(
        "service create --name web --route {HOST} --env FAIL_EVERY=5 --env DELAY_MS=20 --limit-memory 64m --constraint node.id=={} {}",
        cluster.ids()[2],
        image::WEB_1
    );
    let manager = &cluster.nodes[1];
    swarmlite(manager, &create.split(' ').collect::<Vec<_>>()).await?;
    wait_route(cluster, 0, HOST).await?;
    let load = Hey::start(cluster, 0, HOST, 4)?;
    let stats = wait_for(manager, "/swarmlite/stats?service=web", |stats| {
        let (web, fields) = (&stats["Services"][0], ["NanoCPUs", "MemoryBytes", "ReceiveRate", "TransmitRate"]);
        let error_ratio = number(&web["Tasks"][0]["Errors"]) / number(&web["Tasks"][0]["Requests"]);
        fields.iter().all(|field| number(&web["Usage"][field]) > 0.0)
            && (0..3).all(|node| number(&stats["Nodes"][node]["Usage"]["MemoryBytes"]) > 0.0)
            && (0.15..0.25).contains(&error_ratio)
            && number(&web["Routes"][0]["Traffic"]["P50"]) >= 20.0
    })
    .await?;
    drop(load);

    let task = stats["Services"][0]["Tasks"][0]["Name"].as_str().ok_or("the task has no name")?;
    let has_limit = |output: &str| output.contains("iB / 64MiB");
    Cli::docker().until(manager, &["stats", "--no-stream", task], "the container's memory", has_limit).await?;
    Cli::swarmlite().until(manager, &["service", "stats"], "the service's memory", has_limit).await?;
    let nodes = swarmlite(manager, &["node", "stats", "self"]).await?;
    ensure(nodes.lines().count() == 2, nodes)?;

    let has_traffic = |history: &Value| {
        history["Points"].as_array().into_iter().flatten().any(|point| number(&point["Traffic"]["RequestRate"]) > 0.0)
    };
    let leader = kill_leader(cluster).await?;
    let history = wait_for(&cluster.nodes[leader], HISTORY, has_traffic).await?;
    ensure(history["Deployments"][0]["Service"] == "web", history.to_string())
}

async fn wait_for(node: &Node, path: &str, condition: impl Fn(&Value) -> bool) -> Outcome<Value> {
    wait::until(&format!("{path} shows the load"), TIMEOUT, || async {
        let response = node.api().get(path).await?;
        ensure(condition(&response), response.to_string()).map(|()| response)
    })
    .await
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_default()
}
