//! Compares the CPU time of 20 parallel stack copies with that of two (row 33 of the results table).
//!
//! The target covers Swarmlite's own processes. restic and the engine are counted only for the whole host, because
//! their fixed cost for each copy would hide growth in Swarmlite.

use crate::copies::CopyBench;
use crate::cpu::{self, CpuMeter};
use crate::lite::processes_beside;
use crate::plan::Rounds;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use futures::future::try_join_all;
use std::time::Instant;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, node};
use tokio::process::Command;

pub(crate) const ROW: u8 = 33;

const FEW: usize = 2;
const MANY: usize = 20;
const STACK: &str = "services:
  web:
    image: localhost/swarmlite-web:1
  db:
    image: localhost/swarmlite-web:1
    volumes: ['data:/data']
    deploy:
      labels: {swarmlite.backup.method: live}
volumes:
  data:
";

/// The CPU time and the elapsed time of one batch of copies, in seconds.
struct Cost {
    daemons: f64,
    cli: f64,
    host: f64,
    elapsed: f64,
}

/// Measures the row on a swarm of one node.
pub(crate) async fn measure(rounds: &Rounds, table: &mut ResultTable) {
    eprintln!("{}: row {ROW} …", Product::Lite);
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let measured = match Cluster::start(options).await {
        Ok(cluster) => cluster.run_scenario(async |cluster| compare(cluster, rounds.creates, table).await).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = measured {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

async fn compare(cluster: &Cluster, rounds: usize, table: &mut ResultTable) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let bench = CopyBench { cluster, dir: dir.path() };
    std::fs::write(bench.dir.join("compose.yml"), STACK).map_err(|error| error.to_string())?;
    bench.back_up_source(STACK, |data| std::fs::write(data.join("table"), vec![1_u8; 1 << 20])).await?;
    run_batch(&bench, "warm", 1).await?;
    for round in 0..rounds {
        // The mean of a small batch on each side cancels a drift in the host's speed.
        let before = run_batch(&bench, &format!("before-{round}"), FEW).await?;
        let many = run_batch(&bench, &format!("many-{round}"), MANY).await?;
        let after = run_batch(&bench, &format!("after-{round}"), FEW).await?;
        let ratio = |select: fn(&Cost) -> f64| {
            let (many, few) = (select(&many), f64::midpoint(select(&before), select(&after)));
            Measurement::with_detail(many / few, format!("{many:.2} s ÷ {few:.2} s"))
        };
        table.put(Product::Lite, "copies-cpu", ratio(|cost| cost.daemons + cost.cli));
        table.put(Product::Lite, "copies-host-cpu", ratio(|cost| cost.host));
        table.put(Product::Lite, "copies-time", ratio(|cost| cost.elapsed));
    }
    Ok(())
}

/// Deploys copies in parallel. Their removal is not measured.
async fn run_batch(bench: &CopyBench<'_>, prefix: &str, count: usize) -> Outcome<Cost> {
    let stacks: Vec<String> = (0..count).map(|number| format!("{prefix}-{number}")).collect();
    settle().await;
    let daemon = bench.cluster.nodes[0].pid().ok_or("the daemon is not running")?;
    let (daemons, harness) = (CpuMeter::start(&processes_beside(daemon)?)?, CpuMeter::start(&[std::process::id()])?);
    let (started, host_before) = (Instant::now(), cpu::HostTime::now()?.busy);
    try_join_all(stacks.iter().map(|stack| deploy(bench, stack))).await?;
    let cost = Cost {
        daemons: daemons.read()?.own,
        // The commands are the only children that have ended since the start.
        cli: harness.read()?.children,
        host: cpu::HostTime::now()?.busy - host_before,
        elapsed: started.elapsed().as_secs_f64(),
    };
    eprintln!("  batch of {count}: daemons {:.2} s, CLI {:.2} s", cost.daemons, cost.cli);
    try_join_all(stacks.iter().map(|stack| bench.check_and_remove(stack))).await?;
    Ok(cost)
}

/// Relies on the command's own timeout, because the last copy can wait longer than the test harness allows.
async fn deploy(bench: &CopyBench<'_>, stack: &str) -> Outcome<()> {
    let mut command = Command::new(node::binary());
    command.arg("-H").arg(bench.cluster.nodes[0].host()).current_dir(bench.dir).kill_on_drop(true);
    command.args("stack deploy --wait --data-from shop --ttl 1h -c compose.yml".split(' ')).arg(stack);
    let output = command.output().await.map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(format!("{stack}: {}", String::from_utf8_lossy(&output.stderr))) }
}
