//! Benchmarks autoscaling: the time to react to a sudden load increase (row 25 of the results table), and the latency
//! of the first request to a service that is scaled to zero (row 26).

use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::{READY_TIMEOUT, service_spec};
use swarmlite_tests::hey::Hey;
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Engine, Outcome, external_client, image, wait};

const STEP_ROW: u8 = 25;
const WAKE_ROW: u8 = 26;
const HOST: &str = "bench.example.org";

/// Measures the selected rows on a swarm of one node.
pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    let rounds = plan.lite_rounds().creates;
    for row in plan.selected(&[STEP_ROW, WAKE_ROW]) {
        eprintln!("{}: row {row} …", Product::Lite);
        let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
        let measured = match Cluster::start(options).await {
            Ok(cluster) if row == STEP_ROW => cluster.run_scenario(async |c| load_step(c, rounds, table).await).await,
            Ok(cluster) => cluster.run_scenario(async |c| wake(c, rounds, table).await).await,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = measured {
            table.mark_missing(Product::Lite, row, &reason);
        }
    }
}

async fn load_step(cluster: &Cluster, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    create(cluster, "max=3,requests=8,down-after=10s", 200).await?;
    settle().await;
    let (base, mut times) = (Hey::start(cluster, 0, HOST, 2)?, Vec::new());
    for _ in 0..rounds {
        wait_assigned(cluster, |count| count == 1).await?;
        let started = Instant::now();
        let _surge = Hey::start(cluster, 0, HOST, 18)?;
        wait_assigned(cluster, |count| count > 1).await?;
        times.push(started.elapsed());
    }
    base.stop().await?.check_no_failures()?;
    table.put(Product::Lite, "autoscale-step", Measurement::median(&times));
    Ok(())
}

async fn wake(cluster: &Cluster, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    create(cluster, "min=0,max=1,idle=10s", 0).await?;
    let (mut wakes, mut starts) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        wait_assigned(cluster, |count| count == 0).await?;
        settle().await;
        starts.push(container_start(cluster).await?);
        let started = Instant::now();
        request(cluster).await?;
        wakes.push(started.elapsed());
    }
    let (wake, start) = (Measurement::median(&wakes), Measurement::median(&starts));
    let detail = format!("request {:.0} ms, container start {:.0} ms", wake.value * 1e3, start.value * 1e3);
    let extra: Vec<Duration> = wakes.iter().zip(&starts).map(|(wake, start)| wake.saturating_sub(*start)).collect();
    table.put(Product::Lite, "autoscale-wake", Measurement::median(&extra).detail(detail));
    Ok(())
}

/// Measures how long the engine alone takes to create and start a container on a bridge network.
async fn container_start(cluster: &Cluster) -> Outcome<Duration> {
    let api = Engine::at(&cluster.private_engines[0].address()).await?.api;
    api.post("/networks/create", &json!({ "Name": "baseline" })).await?;
    let container = json!({ "Image": image::WEB_1, "HostConfig": { "NetworkMode": "baseline" } });
    let started = Instant::now();
    api.post("/containers/create?name=baseline", &container).await?;
    api.raw("POST", "/containers/baseline/start", "").await?;
    let elapsed = started.elapsed();
    api.delete("/containers/baseline?force=true").await?;
    api.delete("/networks/baseline").await?;
    Ok(elapsed)
}

async fn create(cluster: &Cluster, options: &str, delay_ms: u64) -> Outcome<()> {
    Cli::swarmlite().ok(&cluster.nodes[0], &["swarm", "update", "--route-nodes", "managers"]).await?;
    let mut spec = service_spec("web", image::WEB_1, 1);
    spec["Labels"] = json!({ "swarmlite.route": HOST, "swarmlite.autoscale": options });
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!([format!("DELAY_MS={delay_ms}")]);
    cluster.nodes[0].api().post("/services/create", &spec).await?;
    wait::until("the route responds", READY_TIMEOUT, || request(cluster)).await
}

async fn request(cluster: &Cluster) -> Outcome<()> {
    let (from, address) = (cluster.network().namespace_path(cluster.nodes.len()), cluster.nodes[0].socket_addr(80));
    external_client::fetch_with_host(from, address, Some(HOST), "/").await.map(drop)
}

/// Waits until the number of tasks that are assigned to a node satisfies `is_expected`. This also works for a
/// scale-down, because the surplus tasks are deleted once they have stopped.
async fn wait_assigned(cluster: &Cluster, is_expected: fn(usize) -> bool) -> Outcome<()> {
    let api = cluster.nodes[0].poll_api();
    wait::until("the service scales", READY_TIMEOUT, || async {
        let tasks = api.get("/tasks").await?;
        let has_node = |task: &&Value| task["NodeID"].as_str().is_some_and(|id| !id.is_empty());
        let count = tasks.as_array().into_iter().flatten().filter(has_node).count();
        if is_expected(count) { Ok(()) } else { Err(format!("{count} tasks are assigned")) }
    })
    .await
}
