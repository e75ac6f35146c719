//! Measures GET requests at the surviving proxies while a worker loses power (row 32 of the results table).
//!
//! A manager and two workers run the proxy, and each worker runs one task. For comparison, nginx on the manager
//! balances over host-mode ports of the same tasks during the same power cut.

use crate::plan::Rounds;
use crate::proxies::sbin_path;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::checks::wait_running_tasks;
use swarmlite_tests::cluster::{READY_TIMEOUT, service_spec};
use swarmlite_tests::external_client::{ExternalClient, fetch_with_host};
use swarmlite_tests::programs::{BackgroundProcess, from_debian};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, wait};

/// The row of this benchmark.
pub(crate) const ROW: u8 = 32;

const HOST: &str = "bench.example.org";
/// The index of the worker that loses power.
const VICTIM: usize = 2;
const TASK_PORT: u16 = 8080;
const NGINX_PORT: u16 = 8081;
/// The number of concurrent clients of each product.
const CLIENTS: usize = 8;
/// How long the clients run before and after the power cut. The latter covers the detection of the failure.
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(8);

/// Measures the row, with a new swarm for each round.
pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    for round in 1..=rounds.creates {
        eprintln!("{}: row {ROW}, round {round} of {} …", Product::Lite, rounds.creates);
        let options = ClusterOptions { managers: 1, workers: 2, private_engines: true, ..ClusterOptions::default() };
        let measured = match Cluster::start(options).await {
            Ok(cluster) => cluster.run_scenario(async |cluster| lose_worker(cluster, table).await).await,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = measured {
            table.mark_missing(Product::Lite, ROW, &reason);
        }
    }
}

async fn lose_worker(cluster: &mut Cluster, table: &mut ResultTable) -> Outcome<()> {
    Cli::swarmlite().ok(&cluster.nodes[0], &["swarm", "update", "--route-nodes", "all"]).await?;
    let (api, mut spec) = (cluster.nodes[0].api(), service_spec("web", image::WEB_1, 1));
    spec["Mode"] = json!({ "Global": {} });
    spec["Labels"] = json!({ "swarmlite.route": HOST });
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
    // With a delay, the lost task is certain to have requests in flight.
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["DELAY_MS=50"]);
    spec["EndpointSpec"]["Ports"] =
        json!([{ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": TASK_PORT, "PublishMode": "host" }]);
    api.post("/services/create", &spec).await?;
    wait_running_tasks(&api, "web", 2, READY_TIMEOUT, |_| true).await?;

    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let nginx = start_nginx(cluster, dir.path());
    let mut products = vec![("power", vec![cluster.nodes[0].socket_addr(80), cluster.nodes[1].socket_addr(80)])];
    match &nginx {
        Ok(_) => products.push(("power-nginx", vec![cluster.nodes[0].socket_addr(NGINX_PORT)])),
        Err(reason) => eprintln!("not measured: nginx: {reason}"),
    }
    let outside = cluster.network().namespace_path(cluster.nodes.len());
    for address in products.iter().flat_map(|(_, addresses)| addresses) {
        let page = || fetch_with_host(outside.clone(), *address, Some(HOST), "/");
        wait::until("the route responds", READY_TIMEOUT, page).await?;
    }

    settle().await;
    let mut running = Vec::new();
    for (id, addresses) in &products {
        running.push((*id, start_clients(&outside, addresses)?));
    }
    tokio::time::sleep(BEFORE).await;
    // Cut the link first, because the host's kernel would reset the connections of the killed processes.
    cluster.disconnect(VICTIM)?;
    cluster.cut_power(VICTIM);
    tokio::time::sleep(AFTER).await;
    for (id, clients) in running {
        report(id, clients, table).await?;
    }
    Ok(())
}

fn start_clients(outside: &Path, addresses: &[SocketAddr]) -> Outcome<Vec<ExternalClient>> {
    let start =
        |address: &SocketAddr| ExternalClient::start_with_host(outside.into(), vec![*address], Some(HOST.into()));
    addresses.iter().cycle().take(CLIENTS).map(start).collect()
}

/// Stops the clients of one product, and records their results. The slowest request may be a failed one.
async fn report(id: &str, clients: Vec<ExternalClient>, table: &mut ResultTable) -> Outcome<()> {
    let all = futures::future::try_join_all(clients.into_iter().map(ExternalClient::stop)).await?;
    if all.iter().all(|stats| stats.responses.len() < 2) {
        return Err(format!("{id}: the clients did not reach both tasks before the power cut"));
    }
    let failed: usize = all.iter().map(|stats| stats.failed).sum();
    let succeeded: usize = all.iter().map(|stats| stats.succeeded()).sum();
    let failures = all.iter().flat_map(|stats| &stats.failed_at).map(|(sent, ended)| *ended - *sent);
    let slowest = failures.chain(all.iter().map(|stats| stats.slowest.0)).max().unwrap_or_default();
    let detail = format!("of {} requests", failed + succeeded);
    table.put(Product::Lite, &format!("{id}-failed"), Measurement::faults(failed as f64).detail(detail));
    table.put(Product::Lite, &format!("{id}-slowest"), Measurement::worst(&[slowest]));
    Ok(())
}

/// Starts nginx on the manager. Its connection timeout equals the delay after which Swarmlite tries another task. Its
/// response timeout keeps the default, because a short one would also end the requests of a slow application.
fn start_nginx(cluster: &Cluster, dir: &Path) -> Outcome<BackgroundProcess> {
    let (first, second) = (cluster.nodes[1].socket_addr(TASK_PORT), cluster.nodes[VICTIM].socket_addr(TASK_PORT));
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fast; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  upstream web {{ least_conn; server {first}; server {second}; }}
  server {{
    listen {NGINX_PORT};
    location / {{ proxy_pass http://web; proxy_connect_timeout 250ms; }}
  }}
}}
"
    );
    std::fs::write(dir.join("nginx.conf"), config).map_err(|error| error.to_string())?;
    let mut nginx = cluster.network().command(0, &sbin_path(&from_debian("nginx")?, "nginx"));
    BackgroundProcess::start("nginx", dir, nginx.arg("-p").arg(dir).args(["-c", "nginx.conf"]))
}
