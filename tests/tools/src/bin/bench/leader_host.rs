//! Measures how long the leader's tasks are unavailable after its host loses power (row 37 of the results table).
//!
//! The swarm has three managers and no workers. Each service has one task and its own host-mode port, so a response
//! from another host can come only from a replacement. Docker Swarm's routing mesh needs IPVS, which some kernels lack.

use crate::hosts::{self, BenchCluster, MANAGERS, TIMEOUT};
use crate::lite::SwarmliteCluster;
use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::swarm::DockerSwarm;
use crate::table::{Measurement, Product, ResultTable};
use futures::future::try_join_all;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use swarmlite_tests::external_client::fetch;
use swarmlite_tests::network::Network;
use swarmlite_tests::{Outcome, image};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The row of this benchmark.
pub(crate) const ROW: u8 = 37;

const TASKS_PER_HOST: usize = 2;
const FIRST_PORT: u16 = 8080;
const OVERLAY: &str = "app";
/// The index of the client's host in the network.
const CLIENT: usize = MANAGERS;
/// The time for the heartbeats of a new swarm to become regular.
const WARM_UP: Duration = Duration::from_secs(10);
/// The interval between requests, and therefore the resolution of the result.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// Measures one power cut for each product and pass, each in a new swarm.
pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    for product in plan.turns().into_iter().filter(|product| matches!(product, Product::Lite | Product::Swarm)) {
        eprintln!("{product}: row {ROW} …");
        match measure_product(product).await {
            Ok(outage) => table.put(product, "leader-host", Measurement::new(outage.as_secs_f64())),
            Err(reason) => table.mark_missing(product, ROW, &reason),
        }
    }
}

async fn measure_product(product: Product) -> Outcome<Duration> {
    if !rustix::process::geteuid().is_root() {
        return Err("cutting the power of a host requires root".into());
    }
    if product == Product::Lite {
        measure_outage(SwarmliteCluster::on_docker(0).await?).await
    } else {
        measure_outage(DockerSwarm::start(MANAGERS, 0).await?).await
    }
}

/// Returns the time from the power cut until the last of the leader's services responds on another host.
async fn measure_outage<H: BenchCluster + AsRef<Network>>(mut hosts: H) -> Outcome<Duration> {
    hosts.api(0).post("/networks/create", &json!({ "Name": OVERLAY, "Driver": "overlay" })).await?;
    let (all, mut placed): (Vec<usize>, _) = ((0..MANAGERS).collect(), Vec::new());
    for port in (FIRST_PORT..).take(MANAGERS * TASKS_PER_HOST) {
        hosts.api(0).post("/services/create", &service(port)).await?;
        placed.push((port, wait_served(hosts.as_ref(), &all, port).await?));
    }
    tokio::time::sleep(WARM_UP).await;
    settle().await;

    let leader = hosts::leader(&hosts).await?;
    let survivors: Vec<usize> = all.into_iter().filter(|host| *host != leader).collect();
    let ports: Vec<u16> = placed.iter().filter(|(_, host)| *host == leader).map(|(port, _)| *port).collect();
    if ports.len() != TASKS_PER_HOST {
        return Err(format!("the leader runs {} tasks instead of {TASKS_PER_HOST}", ports.len()));
    }
    for port in &ports {
        for host in 0..MANAGERS {
            if request(hosts.as_ref(), host, *port).await.is_ok() != (host == leader) {
                return Err(format!("before the power cut, the leader is not the only host that serves port {port}"));
            }
        }
    }

    let cut = Instant::now();
    // Cut the link first, because the host's kernel would reset the connections of the killed processes.
    hosts.as_ref().disconnect(leader)?;
    hosts.kill_host(leader).await?;
    try_join_all(ports.iter().map(|port| wait_served(hosts.as_ref(), &survivors, *port))).await?;
    Ok(cut.elapsed())
}

/// Returns a service with the default restart policy. It has no virtual IP, for which Docker Swarm needs IPVS.
fn service(port: u16) -> Value {
    json!({
        "Name": format!("web-{port}"),
        "TaskTemplate": { "ContainerSpec": { "Image": image::WEB_1 }, "Networks": [{ "Target": OVERLAY }] },
        "Mode": { "Replicated": { "Replicas": 1 } },
        "EndpointSpec": {
            "Mode": "dnsrr",
            "Ports": [{ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": port, "PublishMode": "host" }],
        },
    })
}

/// Returns the first of `hosts` that responds on a port. Requests overlap, so that a lost packet adds no delay.
async fn wait_served(network: &Network, hosts: &[usize], port: u16) -> Outcome<usize> {
    let (started, mut requests) = (Instant::now(), JoinSet::new());
    let mut ticks = tokio::time::interval(REQUEST_INTERVAL);
    while started.elapsed() < TIMEOUT {
        tokio::select! {
            biased;
            Some(response) = requests.join_next() => {
                if let Ok(Ok(host)) = response {
                    return Ok(host);
                }
            }
            _ = ticks.tick() => {
                for host in hosts {
                    requests.spawn(request(network, *host, port));
                }
            }
        }
    }
    Err(format!("no host serves port {port} after {} s", TIMEOUT.as_secs()))
}

/// Sends a request from outside the swarm, and returns `host` if the response has the status 200.
fn request(network: &Network, host: usize, port: u16) -> impl Future<Output = Outcome<usize>> + use<> {
    let (client, address) = (network.namespace_path(CLIENT), network.address(host));
    async move {
        let ip = address.parse().map_err(|error| format!("invalid address {address}: {error}"))?;
        fetch(client, SocketAddr::new(ip, port), "/").await.map(|_| host)
    }
}
