//! Benchmarks the HTTPS performance of Swarmlite's proxy and of other proxies, with the same backend on the same host
//! (row 17 of the results table). Also measures the cost of request metrics in Swarmlite's proxy (row 28).

mod backend;
mod client;
mod h2load;
mod servers;
mod slices;
pub(crate) mod upload;

pub(crate) use backend::run_handshake_server;
pub(crate) use servers::sbin_path;

use crate::plan::{BenchPlan, Rounds};
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use client::{load, tls_client, wait_responsive};
use serde_json::json;
use servers::{config, create_certificate, hostname, send_config, start, start_swarmlite};
use slices::Workload;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::Outcome;
use swarmlite_tests::node::memory;
use tokio_rustls::TlsConnector;

pub(crate) const ROW: u8 = 17;
pub(crate) const METRICS_ROW: u8 = 28;
/// The flag that makes this binary run the handshake-only baseline server.
pub(crate) const HANDSHAKE_SERVER_FLAG: &str = "--handshakes";
const HOST: &str = "a.example.org";
/// The ports of the shared backend and of the proxy under test.
const BACKEND_PORT: u16 = 18_080;
const PROXY_PORT: u16 = 18_443;
const CLIENTS: usize = 32;
const RESPONSE_BYTES: usize = 1024;
const ROUTES: usize = 1000;
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The results of one proxy, with one value per round.
#[derive(Default)]
struct ProxySamples {
    /// Requests per second on keep-alive connections.
    keep_alive: Vec<f64>,
    /// New connections per second.
    new_connections: Vec<f64>,
    /// The 99.9th percentile latency of requests on new connections, in seconds.
    p999: Vec<f64>,
}

pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    let (pairs, rounds, seconds) = if plan.quick { (14, 3, 1) } else { (60, 5, plan.lite_rounds().seconds) };
    for workload in [Workload::KeepAlive, Workload::Browser] {
        if let Err(reason) = slices::compare(workload, pairs, table).await {
            table.mark_missing(Product::Lite, ROW, &reason);
        }
    }
    if let Err(reason) = compare(rounds, seconds, table).await {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

/// Measures all proxies with HTTP/1.1. They alternate, so that background load affects them equally.
async fn compare(rounds: usize, seconds: u64, table: &mut ResultTable) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(to_message)?;
    let dir = dir.path();
    let pem = create_certificate(dir, HOST)?;
    std::fs::write(dir.join("both.pem"), &pem).map_err(to_message)?;
    let tls = tls_client(dir)?;
    let mut server = backend::start(RESPONSE_BYTES).await?;
    let mut all: BTreeMap<&str, ProxySamples> = BTreeMap::new();
    let mut failed = Vec::new();
    for round in 1..=rounds {
        // The closest peer runs next to Swarmlite, and the order is reversed in every other round.
        let mut names = ["traefik", "swarmlite", "nginx", "haproxy", "handshakes"];
        if round.is_multiple_of(2) {
            names.reverse();
        }
        for name in names {
            eprintln!("{name}: row {ROW}, turn {round} of {rounds} …");
            match measure_proxy(name, dir, &tls, seconds).await {
                Ok((keep_alive, new, p999)) => {
                    let measured = all.entry(name).or_default();
                    measured.keep_alive.push(keep_alive);
                    measured.new_connections.push(new);
                    measured.p999.push(p999);
                }
                Err(reason) if name == "swarmlite" => return Err(reason),
                Err(reason) => failed.push(format!("{name}: {reason}")),
            }
        }
    }
    let memory = memory_with_many_routes(dir, &tls).await?;
    server.shutdown().await;
    failed.iter().for_each(|reason| eprintln!("not measured: {reason}"));
    let values = |select: fn(&ProxySamples) -> &Vec<f64>| -> BTreeMap<&str, f64> {
        all.iter().map(|(name, measured)| (*name, median(select(measured)))).collect()
    };
    let others = |values: &BTreeMap<&str, f64>, scale: f64, unit: &str| {
        let others = values.iter().filter(|(name, _)| **name != "swarmlite");
        others.map(|(name, value)| format!("{name} {:.0}{unit}", value * scale)).collect::<Vec<_>>().join(", ")
    };
    for (id, select, against) in [
        (
            "https-kept",
            (|samples| &samples.keep_alive) as fn(&ProxySamples) -> &Vec<f64>,
            &[("traefik", "https-kept-traefik"), ("nginx", "https-kept-nginx")][..],
        ),
        (
            "https-new",
            |samples| &samples.new_connections,
            &[("traefik", "https-new-traefik"), ("handshakes", "https-new-handshakes")],
        ),
        ("https-slowest", |samples| &samples.p999, &[("traefik", "https-slowest-traefik")]),
    ] {
        let values = values(select);
        let ours = select(&all["swarmlite"]);
        let is_time = id == "https-slowest";
        let (scale, unit) = if is_time { (1e3, " ms") } else { (1.0, " /s") };
        let measurement = Measurement::median_of(ours.clone());
        table.put(Product::Lite, id, measurement.detail(others(&values, scale, unit)));
        for (name, id) in against {
            // Compare within each round, because the host's speed drifts. That requires a result from every round.
            let Some(theirs) = all.get(name).map(select).filter(|theirs| theirs.len() == rounds) else { continue };
            let is_ours_first = is_time || *name == "nginx";
            let ratios =
                ours.iter().zip(theirs).map(|(ours, theirs)| if is_ours_first { ours / theirs } else { theirs / ours });
            table.put(Product::Lite, id, Measurement::median_of(ratios.collect()));
        }
    }
    table.put(Product::Lite, "https-memory", Measurement::new(memory));
    Ok(())
}

pub(crate) async fn measure_metrics(rounds: &Rounds, table: &mut ResultTable) {
    match metrics_ratio(rounds).await {
        Ok(ratio) => table.put(Product::Lite, "proxy-metrics", ratio),
        Err(reason) => table.mark_missing(Product::Lite, METRICS_ROW, &reason),
    }
}

/// Compares the keep-alive throughput of one proxy process with and without metrics. The difference is smaller than the
/// noise of one run, so this measures many short pairs of runs and returns the median ratio. The order within a pair
/// alternates.
async fn metrics_ratio(rounds: &Rounds) -> Outcome<Measurement> {
    let dir = tempfile::tempdir().map_err(to_message)?;
    let dir = dir.path();
    let with_metrics = config(vec![create_certificate(dir, HOST)?]);
    let mut without = with_metrics.clone();
    without["Tell"]["details"] = json!({});
    let tls = tls_client(dir)?;
    let _backend = backend::start(RESPONSE_BYTES).await?;
    let running = start_swarmlite(dir)?;
    settle().await;
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..3 * rounds.seconds {
        for side in [0, 1, 1, 0] {
            send_config(dir, [&with_metrics, &without][side]).await?;
            wait_responsive(&running, &tls, PROXY_PORT).await?;
            rates[side].push(load(&tls, Duration::from_millis(500), true).await?.0);
        }
    }
    let ratios: Vec<f64> = rates[0].iter().zip(&rates[1]).map(|(with, without)| with / without).collect();
    let detail = format!("{:.0} /s with, {:.0} /s without", median(&rates[0]), median(&rates[1]));
    Ok(Measurement::median_of(ratios).detail(detail))
}

fn to_message(error: impl ToString) -> String {
    error.to_string()
}

fn median(values: &[f64]) -> f64 {
    Measurement::median_of(values.to_vec()).value
}

/// Measures one proxy. Returns requests per second, new connections per second, and the 99.9th percentile latency.
async fn measure_proxy(name: &str, dir: &Path, tls: &TlsConnector, seconds: u64) -> Outcome<(f64, f64, f64)> {
    let running = start(name, dir).await?;
    wait_responsive(&running, tls, PROXY_PORT).await?;
    settle().await;
    let until = Duration::from_secs(seconds);
    let (keep_alive, _) = load(tls, until, true).await?;
    let (new, mut elapsed) = load(tls, until, false).await?;
    elapsed.sort_unstable();
    let p999 = elapsed.get(elapsed.len().saturating_sub(1 + elapsed.len() / 1000)).copied().unwrap_or_default();
    Ok((keep_alive, new, p999.as_secs_f64()))
}

/// Returns the proxy's memory usage with a thousand routes, in megabytes.
async fn memory_with_many_routes(dir: &Path, tls: &TlsConnector) -> Outcome<f64> {
    // The clients use the first route.
    let first = std::fs::read_to_string(dir.join("both.pem")).map_err(to_message)?;
    let others: Outcome<Vec<String>> = (1..ROUTES).map(|number| create_certificate(dir, &hostname(number))).collect();
    let running = start_swarmlite(dir)?;
    send_config(dir, &config([vec![first], others?].concat())).await?;
    wait_responsive(&running, tls, PROXY_PORT).await?;
    Ok(memory(running.pid(), "VmRSS:")? as f64 / 1e6)
}
