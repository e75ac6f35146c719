//! Tests of a node's health port, which serves `/health` to load balancers and `/metrics` to Prometheus.

use crate::support::{Host, cluster, create, ip, new_net, state, until, until_running};
use agent::NodeNetworks;
use api::{InitOptions, Swarm as _};
use model::{Availability, Node, Timestamp};
use network::FabricError;
use std::net::SocketAddr;
use std::sync::Arc;
use store::Transaction;
use swarmlite_node::{HealthPort, NodeConfig, NodeContext};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

/// A host's health port.
struct Port {
    addr: SocketAddr,
    port: HealthPort,
}

// === impl Port ===

impl Port {
    async fn open(host: &Host) -> Port {
        let port = HealthPort::default();
        let addr = SocketAddr::new(host.ip.parse().expect("an address"), 0);
        let addr = port.open(addr, &*host.env().net).await.expect("a port");
        Port { addr, port }
    }

    async fn of(host: &Host) -> Port {
        let port = Port::open(host).await;
        port.port.set_node(host.node());
        port
    }

    /// Returns the status and the body.
    async fn get(&self, path: &str) -> (u16, String) {
        let mut stream = seams::real::env().net.connect(self.addr).await.expect("a connection");
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("an answer");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        (head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status"), body.to_owned())
    }

    async fn until(&self, path: &str, status: u16, body: &str) {
        until(&format!("{path} to report {body}"), async || {
            (self.get(path).await == (status, body.to_owned())).then_some(())
        })
        .await;
    }
}

async fn set_availability(manager: &Host, of: &Host, availability: Availability) {
    until("the node to be changed", async || {
        let state = state(manager).await;
        let mut node = Node::clone(state.node(&of.id()).expect("a member"));
        node.spec.availability = availability;
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(node);
        // The leader may have updated the node in the meantime.
        manager.store().propose(tx).await.ok()
    })
    .await;
}

// Promise: health-traffic, health-manager, health-stopping
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_tracks_the_node_lifecycle() {
    let net = new_net();
    let mut manager = Host::start(net, 1).await;
    let manager_port = Port::open(&manager).await;
    assert_eq!(manager_port.get("/health").await, (503, "starting".into()));
    manager_port.port.set_node(manager.node());
    for path in ["/health", "/health/manager"] {
        assert_eq!(manager_port.get(path).await, (503, "no-swarm".into()));
    }
    manager.node().init(InitOptions::default()).await.expect("init");
    manager_port.until("/health", 200, "ok").await;
    manager_port.until("/health/manager", 200, "ok").await;

    let mut worker = Host::start(net, 2).await;
    let worker_port = Port::of(&worker).await;
    let token = state(&manager).await.cluster().expect("a cluster").join_tokens.worker.clone();
    worker.join(&manager, &token).await.expect("join");
    worker_port.until("/health", 200, "ok").await;
    assert_eq!(worker_port.get("/health/manager").await, (503, "worker".into()));
    for (availability, status, body) in [
        (Availability::Drain, 503, "drained"),
        (Availability::Active, 200, "ok"),
        (Availability::Pause, 503, "paused"),
        (Availability::Active, 200, "ok"),
    ] {
        set_availability(&manager, &worker, availability).await;
        worker_port.until("/health", status, body).await;
    }

    for (host, port) in [(&mut worker, worker_port), (&mut manager, manager_port)] {
        port.port.set_stopping();
        assert_eq!(port.get("/health").await, (503, "stopping".into()), "before anything has stopped");
        host.halt().await;
        for path in ["/health", "/health/manager"] {
            assert_eq!(port.get(path).await, (503, "stopping".into()), "after the node has stopped");
        }
        port.port.close().await;
        assert!(seams::real::env().net.connect(port.addr).await.is_err());
    }
}

// Promise: health-traffic, health-manager
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_fails_without_a_quorum() {
    let mut hosts = cluster(2, 0).await;
    let port = Port::of(&hosts[0]).await;
    port.until("/health/manager", 200, "ok").await;
    hosts[1].halt().await;
    port.until("/health/manager", 503, "no-leader").await;
    port.until("/health", 503, "no-leader").await;
    hosts[1].boot().await;
    port.until("/health", 200, "ok").await;
    port.until("/health/manager", 200, "ok").await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: health-traffic
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_fails_while_data_path_has_no_address() {
    let mut host = Host::stopped(&ip(new_net(), 1));
    let (data_path, trouble) = watch::channel(None);
    let networks = Arc::new(NodeNetworks { fabric_error: Some(trouble), ..NodeNetworks::default() });
    let context = NodeContext { networks, ..host.context() };
    let config = NodeConfig { listen_addr: format!("{}:2377", host.ip), ..NodeConfig::new(host.dir.path()) };
    host.node = Some(swarmlite_node::Node::open(config, context).await.expect("the node starts"));
    host.node().init(InitOptions::default()).await.expect("init");
    let port = Port::of(&host).await;
    port.until("/health", 200, "ok").await;
    let lost = FabricError { what: "use its address".into(), why: "no link of this machine has it any more".into() };
    data_path.send_replace(Some(lost));
    port.until("/health", 503, "network").await;
    data_path.send_replace(None);
    port.until("/health", 200, "ok").await;
    host.halt().await;
}

// Promise: health-metrics
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_metrics_describe_the_swarm() {
    let mut hosts = cluster(1, 1).await;
    let (manager_port, worker_port) = (Port::of(&hosts[0]).await, Port::of(&hosts[1]).await);
    let service = create(&hosts[0], "web", 3).await;
    until_running(&hosts[0], &service, 3).await;
    let expected = [
        "swarmlite_nodes{state=\"ready\"} 2",
        "swarmlite_nodes{state=\"down\"} 0",
        "swarmlite_tasks{state=\"running\"} 3",
        "swarmlite_raft_leader 1",
        "swarmlite_raft_lag_entries 0",
        "swarmlite_raft_elections_total 1",
        "swarmlite_certificates_failing 0",
    ];
    until("the expected metrics", async || {
        let (_, text) = manager_port.get("/metrics").await;
        expected.iter().all(|line| text.lines().any(|l| l == *line)).then_some(())
    })
    .await;
    let (status, text) = worker_port.get("/metrics").await;
    assert!(status == 200 && text.contains("\nswarmlite_engine_latency_seconds ") && !text.contains("raft"), "{text}");
    for host in &mut hosts {
        host.halt().await;
    }
}
