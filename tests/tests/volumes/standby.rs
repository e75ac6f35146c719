//! A project of real databases continues from its standby after power cuts under writes, and after a drain.

use crate::databases::{Databases, PROJECT, Writer};
use crate::support::{ensure, hosts, run, running_container};
use serde_json::Value;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cluster, Outcome, wait};

const NAMES: [&str; 6] = ["sqlite", "file", "mapped", "redis", "mariadb", "postgres"];
/// The rows that each database writes between a round and the power cut. They spread the cuts over the next round.
const ROWS_BEFORE_CUT: [u64; 10] = [1, 250, 600, 420, 90, 700, 510, 330, 660, 170];
const TIMEOUT: Duration = Duration::from_secs(180);

async fn node_loss(cluster: &Cluster, via: usize) -> Outcome<Value> {
    Ok(cluster.nodes[via].api().get(&format!("/swarmlite/status?stack={PROJECT}")).await?["Stacks"][0]["NodeLosses"][0]
        .take())
}

/// Waits for a round that has begun after the call.
async fn next_round(cluster: &Cluster, via: usize) -> Outcome<Value> {
    let mut last = node_loss(cluster, via).await?;
    for _ in 0..2 {
        last = wait::until("the standby has another round", TIMEOUT, || async {
            let now = node_loss(cluster, via).await?;
            if now["StandbyAt"].is_string() && now["StandbyAt"] != last["StandbyAt"] {
                Ok(now)
            } else {
                Err(now.to_string())
            }
        })
        .await?;
    }
    Ok(last)
}

async fn start_writers(databases: &Databases, rows: &[u64]) -> Outcome<Vec<Writer>> {
    futures::future::try_join_all(NAMES.iter().zip(rows).map(|(name, rows)| databases.start_writer_after(name, *rows)))
        .await
}

async fn more_rows(writers: &[Writer], count: u64) -> Outcome<Vec<u64>> {
    futures::future::try_join_all(writers.iter().map(|writer| writer.wait_for_rows(count))).await
}

/// Checks that each database is intact, and has at least the `required` rows. Returns their numbers of rows.
async fn check(databases: &Databases, required: &[u64], writers: &[Writer]) -> Outcome<Vec<u64>> {
    let mut all = Vec::new();
    for ((name, required), writer) in NAMES.iter().zip(required).zip(writers) {
        let (acknowledged, rows) = (writer.wait_for_end().await?, databases.count_rows(name).await?);
        log_step(&format!(
            "{name} has {rows} of {acknowledged} rows; its slowest request took {:?}",
            writer.take_slowest()
        ));
        ensure(
            (*required..=acknowledged + 1).contains(&rows),
            format!("{name} has {rows} rows, but needs {required}"),
        )?;
        all.push(rows);
    }
    Ok(all)
}

// Promise: standby-complete, standby-failover, standby-move
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn databases_continue_from_their_standby() -> Outcome<()> {
    let scenario = async |cluster: &mut Cluster| {
        let labels = [("swarmlite.volume.on-node-loss", "failover")];
        let (databases, mut rows) = (Databases::deploy_with(cluster, &NAMES, &labels).await?, vec![0; NAMES.len()]);
        for count in ROWS_BEFORE_CUT {
            let (source, _) = running_container(cluster, "shop_sqlite").await?;
            let (via, writers) = ((source + 1) % 3, start_writers(&databases, &rows).await?);
            let required = more_rows(&writers, 10).await?;
            log_step(&next_round(cluster, via).await?.to_string());
            more_rows(&writers, count).await?;

            let (node, cut_at) = (format!("/nodes/{}", cluster.nodes[source].id), Instant::now());
            cluster.cut_power(source);
            wait::until("the node is down", TIMEOUT, || async {
                let state = cluster.nodes[via].api().get(&node).await?["Status"]["State"].take();
                ensure(state == "down", state.to_string())
            })
            .await?;
            log_step(&run(&cluster.nodes[via], &format!("stack failover {PROJECT}")).await?);
            rows = check(&databases, &required, &writers).await?;
            log_step(&format!("all databases answered {:?} after the power cut", cut_at.elapsed()));
            cluster.boot(source).await?;
            cluster.wait_all_ready().await?;
        }

        log_step("draining the node");
        let ((source, _), writers) =
            (running_container(cluster, "shop_sqlite").await?, start_writers(&databases, &rows).await?);
        let standby = next_round(cluster, source).await?["StandbyNode"].take();
        run(&cluster.nodes[source], &format!("node update --availability drain {}", cluster.nodes[source].id)).await?;
        let acknowledged = futures::future::try_join_all(writers.iter().map(Writer::wait_for_end)).await?;
        check(&databases, &acknowledged, &writers).await?;
        let now = node_loss(cluster, source).await?;
        ensure(now["Node"] == standby, format!("the project is not on {standby}: {now}"))
    };
    Cluster::start(hosts(3, 0)).await?.run_scenario(scenario).await
}
