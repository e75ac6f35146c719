//! Tests that managers collect resource usage and proxy traffic from the nodes. The tests run complete nodes, which
//! communicate over the control port (2377). A route node is a node that runs the built-in reverse proxy.

use crate::support::{cluster, create, state, until, until_running};
use api::Swarm as _;
use control::load::{HistoryRange, Subject};
use model::{ServiceTraffic, Timestamp, TrafficSample};
use seams::Clock as _;
use store::Transaction;

// Promise: usage-trust
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_manager_receives_usage_and_only_the_traffic_of_route_nodes() {
    let mut hosts = cluster(2, 1).await;
    let now = || Timestamp::from_unix(hosts[0].clock.unix_now());
    until("the managers to serve routes", async || {
        let mut swarm = (**state(&hosts[0]).await.cluster()?).clone();
        swarm.spec.policy.route_nodes = Some(vec!["node.role==manager".parse().unwrap()]);
        let mut tx = Transaction::new(now());
        tx.update(swarm);
        hosts[0].store().propose(tx).await.ok()
    })
    .await;
    let web = create(&hosts[0], "web", 3).await;
    until_running(&hosts[1], &web, 3).await;
    let report_waiting = |host: usize, waiting| {
        let services = [(web.clone(), ServiceTraffic { waiting, ..ServiceTraffic::default() })].into();
        hosts[host].node().record_traffic(TrafficSample { interval_micros: 1000, services });
    };
    for manager in &hosts[..2] {
        let (shared, snapshot) = (manager.node().load().unwrap(), state(manager).await);
        let wakes = manager.node().watch_wakes().unwrap();
        until("samples of all tasks, and a waiting request", async || {
            report_waiting(2, 100);
            report_waiting(1, 1);
            let (demand, gauges) =
                shared.read(|load| (load.demand(&web, now()), load.service_gauges(&snapshot, &web, now())));
            assert!(demand.waiting <= 1, "the worker's traffic was accepted");
            (demand.waiting == 1 && wakes.has_changed().unwrap() && gauges.usage?.memory_bytes == 48 << 20)
                .then_some(())
        })
        .await;
    }
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: usage-stats
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_survives_restarting_each_manager_in_turn() {
    let mut hosts = cluster(2, 0).await;
    let subject = Subject::Service(create(&hosts[0], "web", 0).await);
    let (snapshot, at) = (state(&hosts[1]).await, Timestamp::from_unix(hosts[1].clock.unix_now()));
    hosts[1].node().load().unwrap().update(|load| load.advance(&snapshot, at));
    for host in &mut hosts {
        host.halt().await;
        host.boot().await;
        until("the history sample from before the restart", async || {
            let shared = host.node().load()?;
            shared.read(|load| load.history(&subject, HistoryRange::Hour, at).iter().any(|p| p.at == at)).then_some(())
        })
        .await;
    }
    for host in &mut hosts {
        host.halt().await;
    }
}
