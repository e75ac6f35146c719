//! Benchmarks a manager's write and read throughput (rows 6 and 7 of the results table).

use crate::cpu::CpuMeter;
use crate::hosts::{self, BenchCluster, MANAGERS};
use crate::settle::settle;
use crate::table::Measurement;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use swarmlite_tests::cluster::service_spec;
use swarmlite_tests::{ApiClient, Outcome, image};
use tokio::time::Instant;

/// The stack of the services that the clients create.
pub(crate) const STACK: &str = "w";

/// The manager that receives the requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManagerRole {
    Leader,
    Follower,
}

/// The result of a load.
pub(crate) struct Throughput {
    pub(crate) per_second: f64,
    /// The CPU time of all managers and their engines for one request, in seconds.
    pub(crate) cpu_per_request: f64,
    /// The same for the clients, which share the managers' cores.
    client_cpu_per_request: f64,
}

impl Throughput {
    pub(crate) fn rate(&self) -> Measurement {
        let (managers, client) = (self.cpu_per_request * 1e6, self.client_cpu_per_request * 1e6);
        Measurement::with_detail(self.per_second, format!("CPU time: managers {managers:.0} µs, client {client:.0} µs"))
    }
}

/// A request: method, path, body.
type RawRequest = (&'static str, String, String);

/// Returns the acknowledged writes per second of concurrent clients. Each client repeatedly creates a service with zero
/// replicas and removes it again.
pub(crate) async fn writes<H: BenchCluster>(
    hosts: &H,
    role: ManagerRole,
    clients: usize,
    time: Duration,
) -> Outcome<Throughput> {
    let api = api_of(hosts, role).await?;
    let throughput = run_writers(&api, &manager_pids(hosts)?, clients, time).await?;
    // Each client may have left one service behind.
    let services = api.get("/services").await?;
    let names = services.as_array().into_iter().flatten().filter_map(|service| service["Spec"]["Name"].as_str());
    for name in names.filter(|name| name.starts_with(&format!("{STACK}_"))) {
        api.delete(&H::removal_path(name)).await?;
    }
    Ok(throughput)
}

/// Like [`writes`], but leaves the last services in place.
pub(crate) async fn writes_through(api: &ApiClient, clients: usize, time: Duration) -> Outcome<f64> {
    Ok(run_writers(api, &[], clients, time).await?.per_second)
}

async fn run_writers(api: &ApiClient, pids: &[u32], clients: usize, time: Duration) -> Outcome<Throughput> {
    // Serialize once, because the clients take CPU time from the managers.
    let mut spec = service_spec("NAME", image::WEB_1, 0);
    spec["Labels"]["com.docker.stack.namespace"] = STACK.into();
    let spec = spec.to_string();
    let (before, after) = spec.split_once("NAME").ok_or("the service has no name")?;
    run_clients(api, pids, clients, time, |client| {
        let (before, after, mut turn) = (before.to_owned(), after.to_owned(), 0u64);
        move || {
            turn += 1;
            let name = format!("{STACK}_{client}-{}", turn.div_ceil(2));
            if turn % 2 == 1 {
                ("POST", "/services/create".to_string(), format!("{before}{name}{after}"))
            } else {
                ("DELETE", format!("/services/{name}"), String::new())
            }
        }
    })
    .await
}

/// Lists the services from concurrent clients.
pub(crate) async fn reads<H: BenchCluster>(
    hosts: &H,
    role: ManagerRole,
    clients: usize,
    time: Duration,
) -> Outcome<Throughput> {
    let (api, pids) = (api_of(hosts, role).await?, manager_pids(hosts)?);
    run_clients(&api, &pids, clients, time, |_| || ("GET", "/services".to_string(), String::new())).await
}

/// Returns the managers' processes with their engines, because Docker Swarm cannot be measured without its engine.
fn manager_pids<H: BenchCluster>(hosts: &H) -> Outcome<Vec<u32>> {
    let mut pids = Vec::new();
    for host in 0..MANAGERS {
        pids.extend(hosts.processes(host)?);
        pids.extend(hosts.separate_engine_pid(host)?);
    }
    Ok(pids)
}

async fn api_of<H: BenchCluster>(hosts: &H, role: ManagerRole) -> Outcome<ApiClient> {
    let leader = hosts::leader(hosts).await?;
    Ok(hosts.api(match role {
        ManagerRole::Leader => leader,
        ManagerRole::Follower => (leader + 1) % MANAGERS,
    }))
}

/// Runs concurrent clients and returns the successful requests per second. Each client has its own connection and sends
/// one request at a time. `next` creates the request generator for a client index. `pids` are the managers.
async fn run_clients<N>(
    api: &ApiClient,
    pids: &[u32],
    clients: usize,
    time: Duration,
    next: impl Fn(usize) -> N,
) -> Outcome<Throughput>
where
    N: FnMut() -> RawRequest + Send + 'static,
{
    settle().await;
    let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut workers = tokio::task::JoinSet::new();
    for client in 0..clients {
        let (stop, count, mut next) = (stop.clone(), count.clone(), next(client));
        let mut connection = api.connect().await?;
        workers.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let (method, path, body) = next();
                connection.raw(method, &path, body).await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            Outcome::Ok(())
        });
    }
    // Exclude the period in which caches and connections warm up.
    tokio::time::sleep(time / 4).await;
    let (meter, client_meter) = (CpuMeter::start(pids)?, CpuMeter::start(&[std::process::id()])?);
    let (started, before) = (Instant::now(), count.load(Ordering::Relaxed));
    tokio::time::sleep(time).await;
    let requests = (count.load(Ordering::Relaxed) - before) as f64;
    let per_second = requests / started.elapsed().as_secs_f64();
    let cpu_per_request = meter.read()?.total() / requests;
    let client_cpu_per_request = client_meter.read()?.own / requests;
    stop.store(true, Ordering::Relaxed);
    while let Some(worker) = workers.join_next().await {
        worker.map_err(|error| error.to_string())??;
    }
    Ok(Throughput { per_second, cpu_per_request, client_cpu_per_request })
}
