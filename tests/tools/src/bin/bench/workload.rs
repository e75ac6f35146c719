//! The tasks that run while a manager's throughput is measured. They are the same for each product.

use crate::hosts::{self, BenchCluster, TIMEOUT};
use serde_json::json;
use std::collections::BTreeSet;
use swarmlite_tests::engine::NODE_LABEL;
use swarmlite_tests::http::percent_encode;
use swarmlite_tests::{ApiClient, Outcome, wait};

const SERVICE: &str = "workload";
const TASKS_PER_HOST: usize = 2;

/// The IDs of the workload's containers.
pub(crate) struct Workload(BTreeSet<String>);

impl Workload {
    /// Fills an empty swarm with `services` services, of which one has tasks.
    pub(crate) async fn start<H: BenchCluster>(hosts: &H, services: usize) -> Outcome<Self> {
        let replicas = TASKS_PER_HOST * hosts.len();
        hosts::create(hosts, SERVICE, replicas).await?;
        hosts::wait_running(hosts, SERVICE, replicas, |_| true).await?;
        for number in 1..services {
            hosts::create(hosts, &format!("empty-{number}"), 0).await?;
        }
        let listed = hosts.api(0).get("/services").await?.as_array().map_or(0, Vec::len);
        if listed != services {
            return Err(format!("the swarm has {listed} services instead of {services}"));
        }
        // The engines may still be removing the containers of an earlier row.
        wait::until("the engines run only the workload", TIMEOUT, || containers(hosts)).await.map(Self)
    }

    /// Checks that the same containers still run, and removes all services.
    pub(crate) async fn finish<H: BenchCluster>(self, hosts: &H) -> Outcome<()> {
        if containers(hosts).await? != self.0 {
            return Err("a task was replaced during the measurement".into());
        }
        hosts.remove_all().await
    }
}

/// Asks the engines for the containers of all tasks. Fails unless each node runs exactly its share.
async fn containers<H: BenchCluster>(hosts: &H) -> Outcome<BTreeSet<String>> {
    let (engines, mut ids) = (hosts.engines(), BTreeSet::new());
    for host in 0..hosts.len() {
        // Without root, the nodes share one engine.
        let engine = engines.get(host).or(engines.first()).ok_or("the swarm has no Docker Engine")?;
        let filters = json!({ "label": [format!("{NODE_LABEL}={}", hosts.node_id(host))] });
        let path = format!("/containers/json?all=true&filters={}", percent_encode(&filters.to_string()));
        let listed = ApiClient::new(engine.trim_start_matches("unix://")).get(&path).await?;
        let listed = listed.as_array().map(Vec::as_slice).unwrap_or_default();
        let states: Vec<&str> = listed.iter().filter_map(|container| container["State"].as_str()).collect();
        if states != ["running"; TASKS_PER_HOST] {
            return Err(format!("host {host} should run {TASKS_PER_HOST} containers, but has {states:?}"));
        }
        ids.extend(listed.iter().map(|container| container["Id"].to_string()));
    }
    Ok(ids)
}
