//! Measures what a standby costs a PostgreSQL server under writes and what it saves when the server loses power (row 43),
//! and the reboot of three servers (row 44).

use crate::cpu::CpuMeter;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::update_service;
use swarmlite_tests::postgres::{self, Database, RowWriter};
use swarmlite_tests::reboots::{Reboots, Site};
use swarmlite_tests::{ApiClient, Cluster, ClusterOptions, Outcome, programs, volumes, wait};

/// The rows of these benchmarks.
pub(crate) const ROW: u8 = 43;
pub(crate) const REBOOT_ROW: u8 = 44;
const STACK: &str = "shop";
/// Seven of these rows fill a page of 8 KiB.
const ROWS_PER_GB: u64 = 855_000;
const ROUND_TIMEOUT: Duration = Duration::from_mins(15);
/// The shortest time over which the throughput is measured.
const PERIOD: Duration = Duration::from_secs(60);
/// The power cuts of the small database. They are spread over the time between two rounds, up to its end.
const CUTS: u32 = 3;

/// Measures row 43. A quick run omits the database of 10 GB, which needs 45 GB of disk space.
pub(crate) async fn measure(is_quick: bool, table: &mut ResultTable) {
    for gigabytes in if is_quick { &[1][..] } else { &[1, 10] } {
        eprintln!("{}: row {ROW}, {gigabytes} GB …", Product::Lite);
        let options = ClusterOptions { managers: 3, workers: 0, private_engines: true, ..ClusterOptions::default() };
        let measured = match Cluster::start(options).await {
            Ok(cluster) => cluster.run_scenario(async |cluster| measure_size(cluster, *gigabytes, table).await).await,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = measured {
            table.mark_missing(Product::Lite, ROW, &reason);
        }
    }
}

/// Measures row 44.
pub(crate) async fn measure_reboots(table: &mut ResultTable) {
    eprintln!("{}: row {REBOOT_ROW} …", Product::Lite);
    match async { Site::start().await?.reboot_all().await }.await {
        Ok(Reboots { succeeded, failed, lost, .. }) => {
            let detail = format!("one command, {succeeded} requests succeeded");
            table.put(Product::Lite, "reboot-failed", Measurement::faults(failed as f64).detail(detail));
            table.put(Product::Lite, "reboot-lost", Measurement::faults(lost as f64));
        }
        Err(reason) => table.mark_missing(Product::Lite, REBOOT_ROW, &reason),
    }
}

async fn measure_size(cluster: &mut Cluster, gigabytes: u64, table: &mut ResultTable) -> Outcome<()> {
    let mut put = |id: &str, measurement| table.put(Product::Lite, &format!("standby-{id}-{gigabytes}"), measurement);
    let (database, api) = (deploy(cluster, gigabytes).await?, cluster.nodes[0].api());
    let source = volumes::current_node(cluster, &api, postgres::VOLUME).await?;
    let before = disk_use(cluster)?;
    settle().await;
    let writer = database.start_writer_with_interval(Duration::ZERO);
    let began = Instant::now();
    tokio::time::sleep(PERIOD).await;
    let (plain, plain_pause) = (rate(&writer, began), writer.longest_pause(began));

    update_service(&api, postgres::SERVICE, |spec| spec["Labels"]["swarmlite.volume.on-node-loss"] = "failover".into())
        .await?;
    let name = next_round(&api).await?["StandbyNode"].take();
    let standby = cluster.nodes.iter().position(|node| name == node.name()).ok_or("the standby is on no node")?;
    let meter = |node: usize| CpuMeter::start(&Vec::from_iter(cluster.nodes[node].pid()));
    let (meters, began, mut freezes) = ([meter(source)?, meter(standby)?], Instant::now(), Vec::new());
    while began.elapsed() < PERIOD {
        let round = next_round(&api).await?;
        freezes.push(round["Freeze"].as_f64().ok_or("the round has no freeze")? / 1e9);
    }
    let (period, ours, interval) =
        (began.elapsed(), rate(&writer, began), began.elapsed() / (2 * freezes.len() as u32));
    put(
        "throughput",
        Measurement::with_detail(ours / plain, format!("{ours:.0} against {plain:.0} commits per second")),
    );
    put("freeze", Measurement::median_of(freezes).detail(format!("a round every {:.0} s", interval.as_secs_f64())));
    let detail = format!("{:.2} s without a standby", plain_pause.as_secs_f64());
    put("pause", Measurement::with_detail(writer.longest_pause(began).as_secs_f64(), detail));
    let after = disk_use(cluster)?;
    for (side, node, meter) in [("source", source, &meters[0]), ("node", standby, &meters[1])] {
        put(&format!("cpu-{side}"), Measurement::new(100.0 * meter.read()?.total() / period.as_secs_f64()));
        put(&format!("disk-{side}"), Measurement::new((after[node] - before[node]) / 1e6));
    }

    next_round(&api).await?;
    let (mut outages, mut losses) = (Vec::new(), Vec::new());
    let cuts = if gigabytes == 1 { CUTS } else { 1 };
    for cut in 1..=cuts {
        tokio::time::sleep(interval * 9 / 10 * cut / cuts).await;
        let source = volumes::current_node(cluster, &api, postgres::VOLUME).await?;
        let (outage, loss) = cut_power(cluster, source, &database, &writer).await?;
        outages.push(outage);
        losses.push(loss);
        if cut < cuts {
            cluster.boot(source).await?;
            cluster.wait_all_ready().await?;
            next_round(&api).await?;
        }
    }
    put("outage", Measurement::worst(&outages));
    put("lost", Measurement::worst(&losses));
    Ok(())
}

/// Waits for the next round. Fails as soon as `status` says why the standby has stopped following the database.
async fn next_round(api: &ApiClient) -> Outcome<Value> {
    let problem = wait::until_command("the standby falls behind", ROUND_TIMEOUT, || async {
        let loss = volumes::node_loss(api, STACK).await?;
        loss["StandbyNode"].as_str().and(loss["Remedy"].as_str()).map(str::to_owned).ok_or_else(|| loss.to_string())
    });
    tokio::select! {
        biased;
        round = volumes::next_round(api, STACK, ROUND_TIMEOUT) => round,
        problem = problem => Err(format!("the standby is behind, because {}", problem?)),
    }
}

/// Creates the database. Each commit of the writer also updates another page in one gigabyte of the large table.
async fn deploy(cluster: &Cluster, gigabytes: u64) -> Outcome<Database> {
    postgres::import_image(cluster).await?;
    let mut spec = postgres::spec();
    spec["Labels"]["com.docker.stack.namespace"] = STACK.into();
    let (database, rows) = (Database::deploy(cluster, &spec).await?, gigabytes * ROWS_PER_GB);
    // One transaction creates and fills the table, so that its rows bypass the write-ahead log.
    let fill = format!(
        "CREATE TABLE orders AS SELECT id, 0 AS changes, repeat('x', 1080) AS padding FROM generate_series(0, {rows}) id"
    );
    let touch = format!("UPDATE orders SET changes = changes + 1 WHERE id = NEW.number * 7919 % {ROWS_PER_GB}");
    for sql in [&fill, "CREATE INDEX ON orders (id)", "VACUUM FREEZE orders", "CHECKPOINT"] {
        database.query(sql).await?;
    }
    database.query(&format!("CREATE RULE touch AS ON INSERT TO numbers DO ALSO {touch}")).await?;
    programs::run(&mut Command::new("sync"))?;
    Ok(database)
}

/// Returns the commits per second since `began`.
fn rate(writer: &RowWriter, began: Instant) -> f64 {
    writer.acknowledged().iter().filter(|(_, at)| *at > began).count() as f64 / began.elapsed().as_secs_f64()
}

/// Returns the bytes that each node's engine has on its disk.
fn disk_use(cluster: &Cluster) -> Outcome<Vec<f64>> {
    let of_engine = |engine: &swarmlite_tests::private_engine::PrivateEngine| {
        // Files vanish meanwhile, so the exit code says nothing.
        let output =
            Command::new("du").args(["-sxB1"]).arg(engine.data_root()).output().map_err(|error| error.to_string())?;
        let bytes =
            String::from_utf8_lossy(&output.stdout).split_whitespace().next().and_then(|word| word.parse().ok());
        bytes.ok_or_else(|| "`du` has printed no size".to_owned())
    };
    cluster.private_engines.iter().map(of_engine).collect()
}

/// Returns the time until the next commit, and the period of the acknowledged commits that are lost.
async fn cut_power(
    cluster: &mut Cluster,
    node: usize,
    database: &Database,
    writer: &RowWriter,
) -> Outcome<(Duration, Duration)> {
    let cut_at = Instant::now();
    cluster.cut_power(node);
    writer.wait_for_commit().await?;
    let (outage, acknowledged) = (writer.longest_pause(cut_at), writer.acknowledged());
    let stored = BTreeSet::from_iter(database.query("SELECT number FROM numbers").await?);
    let earlier = acknowledged.iter().rev().skip_while(|(_, at)| *at > cut_at);
    let lost = earlier.take_while(|(number, _)| !stored.contains(&number.to_string()));
    Ok((outage, lost.last().map_or(Duration::ZERO, |(_, at)| cut_at - *at)))
}
