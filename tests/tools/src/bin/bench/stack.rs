//! Benchmarks `docker stack deploy` (row 16 of the results table). The unmodified `docker` CLI deploys 50 services to a
//! swarm of one manager and one worker.

use crate::hosts::TIMEOUT;
use crate::networks::{HostPair, docker};
use crate::plan::BenchPlan;
use crate::settle::settle;
use crate::swarm::DockerSwarm;
use crate::table::{Measurement, Product, ResultTable};
use std::fmt::Write as _;
use std::time::Duration;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, wait};
use tokio::time::Instant;

pub(crate) const ROW: u8 = 16;
const SERVICES: usize = 50;
const STACK: &str = "bench";

/// Measures Swarmlite and Docker Swarm alternately.
pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    for product in plan.turns() {
        let rounds = plan.rounds_per_pass(product).creates;
        let options = ClusterOptions { managers: 1, workers: 1, private_engines: true, ..ClusterOptions::default() };
        match product {
            Product::Lite => measure_product(product, Cluster::start(options).await, rounds, table).await,
            Product::Swarm => measure_product(product, DockerSwarm::start(1, 1).await, rounds, table).await,
            Product::Nomad | Product::NomadTuned => {}
        }
    }
}

async fn measure_product<M: HostPair>(column: Product, hosts: Outcome<M>, rounds: usize, table: &mut ResultTable) {
    let measured = async {
        let hosts = hosts?;
        eprintln!("{column}: row {ROW} …");
        let (mut deployed, mut again) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            settle().await;
            let (first, second) = deploy(&hosts).await?;
            deployed.push(first);
            again.push(second);
        }
        table.put(column, "stack-50", Measurement::median(&deployed));
        table.put(column, "stack-50-again", Measurement::median(&again));
        Outcome::Ok(())
    };
    if let Err(reason) = measured.await {
        table.mark_missing(column, ROW, &reason);
    }
}

/// Returns the time from `docker stack deploy` until all services run, and the time of a second deployment without
/// changes.
async fn deploy<M: HostPair>(hosts: &M) -> Outcome<(Duration, Duration)> {
    let manager = hosts.manager();
    let mut text = "services:\n".to_owned();
    for number in 1..=SERVICES {
        let _ = writeln!(text, "  s{number}: {{image: \"{}\"}}", image::WEB_1);
    }
    let file = tempfile::NamedTempFile::new().map_err(|error| error.to_string())?;
    std::fs::write(file.path(), text).map_err(|error| error.to_string())?;
    let path = file.path().display().to_string();
    let command = ["stack", "deploy", "--detach=true", "--resolve-image", "never", "-c", &path, STACK];
    let address = manager.address();
    let started = Instant::now();
    docker(&address, &command).await?;
    wait::until("all services are running", TIMEOUT, || async {
        let tasks = manager.get("/tasks").await?;
        let running =
            tasks.as_array().into_iter().flatten().filter(|task| task["Status"]["State"] == "running").count();
        if running == SERVICES { Ok(()) } else { Err(format!("{running} of {SERVICES}")) }
    })
    .await?;
    let deployed = started.elapsed();
    let started = Instant::now();
    docker(&address, &command).await?;
    let again = started.elapsed();
    docker(&address, &["stack", "rm", STACK]).await?;
    wait::until("the stack is removed", TIMEOUT, || async {
        let tasks = manager.get("/tasks").await?.as_array().map_or(0, Vec::len);
        let network = manager.get(&format!("/networks/{STACK}_default")).await.is_ok();
        if tasks == 0 && !network { Ok(()) } else { Err(format!("{tasks} tasks remain")) }
    })
    .await?;
    Ok((deployed, again))
}
