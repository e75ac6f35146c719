//! `cargo xtask bench`: benchmarks Swarmlite, Docker Swarm and Nomad in the same run on the same host.
//!
//! Benchmarks are grouped into numbered rows: row N measures requirement `bench-N` in
//! `docs/internals/specification.md`.
//!
//! The products are measured one at a time, in several passes. Each product gets a new cluster in each pass.
//!
//! `cargo xtask bench --help` lists the options. Progress goes to standard error and the results to standard output.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

mod access;
mod autoscale;
mod backups;
mod commands;
mod containers;
mod copies;
mod cpu;
mod deploy;
mod encryption;
mod external;
mod failover;
mod forwarding;
mod hosts;
mod idle;
mod images;
mod leader_host;
mod lines;
mod lite;
mod networks;
mod nomad;
mod parallel_copies;
mod plan;
mod power_loss;
mod proxies;
mod rates;
mod recovery;
mod report;
mod rolling;
mod settle;
mod shop;
mod ssh;
mod stack;
mod standby;
mod swarm;
mod table;
mod usage;
mod volumes;
mod workload;

use failover::LeaderLoss;
use hosts::{BenchCluster, MANAGERS};
use lite::SwarmliteCluster;
use nomad::NomadCluster;
use plan::{BenchPlan, Format, Rounds};
use rates::ManagerRole;
use std::process::ExitCode;
use std::time::Duration;
use swarm::DockerSwarm;
use swarmlite_tests::Outcome;
use table::{Measurement, Product, ResultTable};
use tokio::signal::unix::{SignalKind, signal};
use workload::Workload;

/// The rows that can use Swarmlite's embedded engine, which only simulates containers.
const EMBEDDED_ROWS: &[u8] = &[1, 2];
/// Rows that need containers. The idle benchmark comes first, so that earlier load does not affect it.
const DOCKER_ROWS: &[u8] = &[9, 6, 7, 5, 12, 13, 3, 4];
/// The rows for Docker Swarm, which uses one cluster for all of them. The disruptive rows come last.
const SWARM_ROWS: &[u8] = &[9, 6, 7, 5, 12, 13, 3, 4, 1, 2];
/// The rows for Nomad. Row 1 (leader failover) comes last, because a new Nomad leader waits five minutes for each
/// node's first heartbeat. If row 3 (worker failover) ran during that wait, the failure would be detected late.
const NOMAD_ROWS: &[u8] = &[9, 5, 3, 1];
const WORKERS: usize = 2;
/// The timeout for one row. A row repeats its measurement for several rounds, and Docker Swarm needs up to 30 s per
/// round.
const ROW_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, dir] = &args[..]
        && flag == proxies::HANDSHAKE_SERVER_FLAG
    {
        let result = proxies::run_handshake_server(dir.as_ref()).await;
        return result.map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS);
    }
    match BenchPlan::parse(&args) {
        Ok(plan) => run_until_interrupted(plan).await,
        Err(error) => fail(&error),
    }
}

fn fail(error: &str) -> ExitCode {
    eprintln!("{error}");
    ExitCode::FAILURE
}

/// Runs the benchmarks until they finish or a signal arrives, and cleans up in both cases.
async fn run_until_interrupted(plan: BenchPlan) -> ExitCode {
    if let Some(dir) = &plan.report
        && let Err(error) = std::fs::create_dir_all(dir)
    {
        return fail(&format!("failed to create {}: {error}", dir.display()));
    }
    let mut table = ResultTable::new();
    // Without root, the harness starts no engine.
    table.docker_version = external::dockerd_version().filter(|_| rustix::process::geteuid().is_root());
    let (Ok(mut interrupt), Ok(mut terminate)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        eprintln!("failed to install signal handlers");
        return ExitCode::FAILURE;
    };
    let finished = tokio::select! {
        biased;
        _ = interrupt.recv() => false,
        _ = terminate.recv() => false,
        () = measure(&plan, &mut table) => true,
    };
    match plan.format {
        Format::Table => print!("{}", table.render()),
        Format::Json => println!("{:#}", table.json()),
    }
    if let Some(dir) = &plan.report
        && let Err(error) = report::write(&table, dir)
    {
        return fail(&error);
    }
    if finished {
        ExitCode::SUCCESS
    } else {
        eprintln!("interrupted: the remaining rows were not measured");
        ExitCode::FAILURE
    }
}

async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    external::measure(plan, table);
    for product in plan.turns() {
        measure_pass(product, plan, table).await;
    }
    if plan.lite && plan.rows.contains(&encryption::ROW) {
        encryption::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&access::ROW) {
        access::measure(plan, table).await;
    }
    if plan.lite && plan.rows.contains(&proxies::ROW) {
        proxies::measure(plan, table).await;
    }
    if plan.lite && plan.rows.contains(&proxies::METRICS_ROW) {
        proxies::measure_metrics(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&proxies::upload::ROW) {
        proxies::upload::measure(table).await;
    }
    if plan.rows.contains(&networks::ROW) {
        networks::measure(plan, table).await;
    }
    if plan.rows.contains(&leader_host::ROW) {
        leader_host::measure(plan, table).await;
    }
    if plan.rows.contains(&stack::ROW) {
        stack::measure(plan, table).await;
    }
    if plan.lite {
        volumes::measure(plan, table).await;
        images::measure(plan, table).await;
        autoscale::measure(plan, table).await;
    }
    if plan.lite && plan.rows.contains(&ssh::ROW) {
        ssh::measure(table).await;
    }
    if plan.lite && plan.rows.contains(&usage::ROW) {
        usage::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&copies::ROW) {
        copies::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&forwarding::ROW) {
        forwarding::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&power_loss::ROW) {
        power_loss::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&parallel_copies::ROW) {
        parallel_copies::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&shop::ROW) {
        shop::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&deploy::ROW) {
        deploy::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite {
        recovery::measure(plan, table).await;
    }
    if plan.lite && plan.rows.contains(&backups::ROW) {
        backups::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&commands::ROW) {
        commands::measure(&plan.lite_rounds(), table).await;
    }
    if plan.lite && plan.rows.contains(&standby::ROW) {
        standby::measure(plan.quick, table).await;
    }
    if plan.lite && plan.rows.contains(&standby::REBOOT_ROW) {
        standby::measure_reboots(table).await;
    }
}

/// Runs one pass for one product. A pass covers the rows that use a cluster of three managers and two workers.
async fn measure_pass(product: Product, plan: &BenchPlan, table: &mut ResultTable) {
    let rounds = plan.rounds_per_pass(product);
    match product {
        Product::Lite => {
            let (embedded, docker) = (plan.selected(EMBEDDED_ROWS), plan.selected(DOCKER_ROWS));
            measure_rows(product, &embedded, &rounds, table, || SwarmliteCluster::embedded(WORKERS)).await;
            measure_rows(product, &docker, &rounds, table, || SwarmliteCluster::on_docker(WORKERS)).await;
        }
        Product::Swarm => {
            let rows = plan.selected(SWARM_ROWS);
            measure_rows(product, &rows, &rounds, table, || DockerSwarm::start(MANAGERS, WORKERS)).await;
        }
        Product::Nomad | Product::NomadTuned => {
            let rows = plan.selected(NOMAD_ROWS);
            let settings: &[&str] = if product == Product::NomadTuned { &nomad::TUNED_HEARTBEATS } else { &[] };
            measure_rows(product, &rows, &rounds, table, || NomadCluster::start(WORKERS, settings)).await;
        }
    }
}

/// Measures rows in order on one cluster. If a row fails, records the reason and starts a new cluster.
async fn measure_rows<H: BenchCluster>(
    column: Product,
    rows: &[u8],
    rounds: &Rounds,
    table: &mut ResultTable,
    start: impl AsyncFn() -> Outcome<H>,
) {
    let mut cluster: Option<H> = None;
    for (index, number) in rows.iter().enumerate() {
        let mut hosts = match cluster.take() {
            Some(hosts) => hosts,
            None => match start().await {
                Ok(hosts) => hosts,
                Err(reason) => {
                    rows[index..].iter().for_each(|row| table.mark_missing(column, *row, &reason));
                    return;
                }
            },
        };
        settle::settle().await;
        eprintln!("{column}: row {number} (load average {:.1}) …", table::load_average());
        let measured = tokio::time::timeout(ROW_TIMEOUT, measure_row(*number, &mut hosts, column, rounds, table)).await;
        match measured.unwrap_or_else(|_| Err(format!("timed out after {} s", ROW_TIMEOUT.as_secs()))) {
            Ok(()) => cluster = Some(hosts),
            Err(reason) => {
                table.mark_missing(column, *number, &reason);
                tear_down(hosts).await;
            }
        }
    }
    if let Some(hosts) = cluster {
        tear_down(hosts).await;
    }
}

async fn tear_down<H: BenchCluster>(hosts: H) {
    if let Err(error) = hosts.tear_down().await {
        eprintln!("  cleanup failed: {error}");
    }
}

/// Measures one row.
async fn measure_row<H: BenchCluster>(
    number: u8,
    hosts: &mut H,
    column: Product,
    rounds: &Rounds,
    table: &mut ResultTable,
) -> Outcome<()> {
    let seconds = Duration::from_secs(rounds.seconds);
    match number {
        1 => {
            let pauses = failover::measure_pauses(hosts, LeaderLoss::Killed, rounds.kills).await?;
            table.put(column, "killed", Measurement::median(&pauses));
            table.put(column, "killed-worst", Measurement::worst(&pauses));
            let pauses = failover::measure_pauses(hosts, LeaderLoss::Silent, rounds.kills).await?;
            table.put(column, "silent", Measurement::median(&pauses));
            table.put(column, "silent-worst", Measurement::worst(&pauses));
        }
        2 => {
            let pauses = failover::measure_pauses(hosts, LeaderLoss::Stopped, rounds.stops).await?;
            table.put(column, "stopped", Measurement::median(&pauses));
            table.put(column, "stopped-worst", Measurement::worst(&pauses));
            let pauses = failover::measure_pauses(hosts, LeaderLoss::Demoted, rounds.demotions).await?;
            table.put(column, "demoted", Measurement::median(&pauses));
            table.put(column, "demoted-worst", Measurement::worst(&pauses));
        }
        3 => {
            let times = containers::measure_worker_failover(hosts, rounds.worker_kills).await?;
            table.put(column, "worker", Measurement::median(&times));
        }
        4 => {
            let restarted = containers::count_restarts(hosts, rounds.leader_changes).await?;
            let detail = format!("in {} leader changes", rounds.leader_changes);
            table.put(column, "restarted", Measurement::faults(restarted as f64).detail(detail));
        }
        5 => measure_creation(hosts, column, rounds, table).await?,
        6 => measure_writes(hosts, column, seconds, table).await?,
        7 => measure_reads(hosts, column, seconds, table).await?,
        9 => {
            // CPU time may be counted in ticks of 10 ms, and an idle manager uses about one per second.
            let idle = idle::measure_idle(hosts, Duration::from_secs(3 * rounds.idle_seconds)).await?;
            let (resident, anonymous) = (idle.bytes as f64 / 1e6, idle.anonymous_bytes as f64 / 1e6);
            let detail = format!("{resident:.1} MB resident, {anonymous:.1} MB without binary and libraries");
            table.put(column, "memory", Measurement::with_detail(idle.proportional_bytes as f64 / 1e6, detail));
            table.put(column, "cpu", Measurement::new(idle.cpu * 100.0));
        }
        12 => {
            let mut updates = Vec::new();
            for _ in 0..rounds.creates {
                updates.push(rolling::update(hosts).await?);
            }
            let times: Vec<Duration> = updates.iter().map(|update| update.elapsed).collect();
            table.put(column, "update", Measurement::median(&times));
            let missing = updates.iter().map(|update| update.missing).max().unwrap_or_default();
            let samples: usize = updates.iter().map(|update| update.samples).sum();
            table.put(
                column,
                "update-missing",
                Measurement::faults(missing as f64).detail(format!("in {samples} samples")),
            );
        }
        13 => {
            let (mut scaled, mut run) = (Vec::new(), Vec::new());
            for _ in 0..rounds.creates {
                let (scale_time, run_time) = rolling::scale_up(hosts).await?;
                scaled.push(scale_time);
                run.push(run_time);
            }
            let (scaled, run) = (Measurement::median(&scaled), Measurement::median(&run));
            let ratio = scaled.value / run.value;
            table.put(column, "scale", scaled);
            table.put(column, "run-50", run);
            table.put(column, "scale-ratio", Measurement::new(ratio));
        }
        _ => return Err(format!("row {number} does not use a cluster")),
    }
    Ok(())
}

/// Measures row 5: the time to create services, compared with starting standalone containers.
async fn measure_creation<H: BenchCluster>(
    hosts: &H,
    column: Product,
    rounds: &Rounds,
    table: &mut ResultTable,
) -> Outcome<()> {
    let engines = hosts.engines();
    // Warm up: an engine's first container starts more slowly than later ones.
    containers::api_run(&engines, engines.len()).await?;
    let mut three = Vec::new();
    for _ in 0..rounds.creates {
        three.push(containers::measure_create(hosts, 3).await?);
    }
    table.put(column, "create-3", Measurement::median(&three));
    let hundred = containers::measure_create(hosts, 100).await?.as_secs_f64();
    table.put(column, "create-100", Measurement::new(hundred));
    if matches!(column, Product::Nomad | Product::NomadTuned) {
        // Skip the standalone containers. Nomad's engines are set up like Docker Swarm's, so the baseline that is
        // measured for Docker Swarm also applies to Nomad.
        return Ok(());
    }
    let bare = containers::api_run(&engines, 100).await?.as_secs_f64();
    let run = containers::docker_run(&engines, 100).await?.as_secs_f64();
    table.put(column, "run-100", Measurement::with_detail(run, format!("{bare:.1} s with direct API calls")));
    let detail = format!("{:.2} × the direct API calls", hundred / bare);
    table.put(column, "create-ratio", Measurement::with_detail(hundred / run, detail));
    Ok(())
}

/// Measures row 6. The results count only if the workload has run throughout.
async fn measure_writes<H: BenchCluster>(
    hosts: &H,
    column: Product,
    time: Duration,
    table: &mut ResultTable,
) -> Outcome<()> {
    let (workload, mut results) = (Workload::start(hosts, 1).await?, Vec::new());
    for (role, clients, id) in cases(["writes-1", "writes-16", "writes-1-follower", "writes-16-follower"]) {
        results.push((id, rates::writes(hosts, role, clients, time).await?));
    }
    workload.finish(hosts).await?;
    for (id, writes) in results {
        table.put(column, id, writes.rate());
        if id == "writes-16" {
            table.put(column, "writes-16-cpu", Measurement::new(writes.cpu_per_request));
        }
    }
    Ok(())
}

/// Measures row 7, under the same condition as row 6.
async fn measure_reads<H: BenchCluster>(
    hosts: &H,
    column: Product,
    time: Duration,
    table: &mut ResultTable,
) -> Outcome<()> {
    let (workload, mut results) = (Workload::start(hosts, 100).await?, Vec::new());
    for (role, clients, id) in cases(["reads-1", "reads-16", "reads-1-follower", "reads-16-follower"]) {
        results.push((id, rates::reads(hosts, role, clients, time).await?));
    }
    workload.finish(hosts).await?;
    for (id, reads) in results {
        table.put(column, id, reads.rate());
    }
    Ok(())
}

/// Pairs the four combinations of manager role and client count with their benchmark IDs.
fn cases(ids: [&str; 4]) -> impl Iterator<Item = (ManagerRole, usize, &str)> {
    [(ManagerRole::Leader, 1), (ManagerRole::Leader, 16), (ManagerRole::Follower, 1), (ManagerRole::Follower, 16)]
        .into_iter()
        .zip(ids)
        .map(|((role, clients), id)| (role, clients, id))
}
