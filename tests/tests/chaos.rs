//! Chaos tests with real daemon processes. Most tests use [`run_chaos`] to start three managers and two workers on a
//! real Docker Engine. They inject a fault while clients send API writes, and end with [`checks::verify_cluster`].

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "chaos/disks.rs"]
mod disks;
#[path = "chaos/networks.rs"]
mod networks;
#[path = "chaos/rotation.rs"]
mod rotation;
#[path = "chaos/routes.rs"]
mod routes;
#[path = "chaos/update.rs"]
mod update;

use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use swarmlite_tests::checks::{running_containers, verify_cluster, wait_replicas};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::history::{self, Writers};
use swarmlite_tests::http::ApiError;
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, wait};
use tokio::time::Instant;

/// The number of concurrent writers.
const WRITERS: usize = 4;
/// The replica count of the `web` service, which must be fully running again after each fault.
const REPLICAS: usize = 6;
/// How long replicas may take to start on a host that also runs other tests.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest allowed pause in writes after any failure, for a debug build on a busy host.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The timeout for conditions that should hold almost immediately.
const SHORT_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster with a running service and active writers.
struct ChaosRun {
    cluster: Cluster,
    writers: Option<Writers>,
    faults_started: Instant,
    /// The longest allowed gap between acknowledged writes, if the test limits it.
    pause_max: Option<Duration>,
}

/// Starts the cluster, runs the scenario, stops the writers, verifies the cluster and cleans up.
async fn run_chaos(options: ClusterOptions, scenario: impl AsyncFnOnce(&mut ChaosRun) -> Outcome<()>) -> Outcome<()> {
    let mut run = ChaosRun::start(options).await?;
    let outcome = match scenario(&mut run).await {
        Ok(()) => run.finish().await,
        Err(error) => Err(error),
    };
    let outcome = outcome.map_err(|error| format!("{error}\n{}", run.cluster.failure_report()));
    let cleaned = run.cluster.tear_down().await;
    outcome.and(cleaned)
}

impl ChaosRun {
    async fn start(options: ClusterOptions) -> Outcome<Self> {
        let cluster = Cluster::start(options).await?;
        cluster.create_service(0, "web", image::WEB_1, REPLICAS as u64).await?;
        wait_replicas(&cluster, 0, "web", REPLICAS, START_TIMEOUT).await?;
        let writers = Some(history::start_writers(cluster.apis(), WRITERS));
        let mut run = Self { cluster, writers, faults_started: Instant::now(), pause_max: None };
        run.let_writers_run(Duration::from_secs(2)).await;
        run.faults_started = Instant::now();
        Ok(run)
    }

    /// Sleeps so that the writers can make progress.
    async fn let_writers_run(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn finish(&mut self) -> Outcome<()> {
        let history = self.writers.take().ok_or("the writers have already stopped")?.stop().await?;
        if history.acknowledged() == 0 {
            return Err("no write was acknowledged, so the test proves nothing".into());
        }
        if history.first_ack_after(self.faults_started).is_none() {
            return Err("no write was acknowledged after the fault".into());
        }
        let pause = history.longest_pause(self.faults_started);
        log_step(&format!("the longest pause in writes was {:.2} s", pause.as_secs_f64()));
        if let Some(max) = self.pause_max.filter(|max| pause > *max) {
            return Err(format!("writes paused for {pause:?}, more than {max:?}"));
        }
        verify_cluster(&self.cluster, &history).await
    }
}

/// Checks that no container was replaced or restarted.
fn check_same_containers(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Outcome<()> {
    if before == after {
        Ok(())
    } else {
        Err(format!("containers were restarted:\n  before {before:?}\n  after  {after:?}"))
    }
}

fn other_managers(leader: usize) -> Vec<usize> {
    (0..3).filter(|index| *index != leader).collect()
}

// Promise: chaos-leader-killed, bench-1, bench-4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn leader_crash_loses_no_writes() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let before = running_containers(&run.cluster).await?;
        for round in 1..=2 {
            let leader = run.cluster.leader().await?;
            log_step(&format!("round {round}: kill -9 {}", run.cluster.nodes[leader].name()));
            run.cluster.nodes[leader].kill()?;
            run.cluster.leader_among(&other_managers(leader)).await?;
            run.let_writers_run(Duration::from_secs(2)).await;
            run.cluster.restart(leader).await?;
            run.cluster.wait_all_ready().await?;
        }
        check_same_containers(&before, &running_containers(&run.cluster).await?)?;
        run.pause_max = Some(PAUSE_MAX);
        Ok(())
    })
    .await
}

// Promise: chaos-leader-killed, bench-2, bench-4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn leader_shutdown_loses_no_writes() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let before = running_containers(&run.cluster).await?;
        let leader = run.cluster.leader().await?;
        log_step(&format!("SIGTERM {}", run.cluster.nodes[leader].name()));
        run.cluster.nodes[leader].terminate().await?;
        run.cluster.leader_among(&other_managers(leader)).await?;
        run.let_writers_run(Duration::from_secs(1)).await;
        run.cluster.restart(leader).await?;
        run.cluster.wait_all_ready().await?;
        check_same_containers(&before, &running_containers(&run.cluster).await?)?;
        run.pause_max = Some(PAUSE_MAX);
        Ok(())
    })
    .await
}

// Promise: chaos-worker-killed, bench-3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn worker_failure_reschedules_its_tasks() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let worker = 3;
        let id = run.cluster.nodes[worker].id.clone();
        run.cluster.nodes[worker].kill()?;
        let engine = run.cluster.engine.clone().ok_or("no engine")?;
        let killed = engine.kill_containers_of(&id).await?;
        if killed == 0 {
            return Err("the worker had no containers, so the test proves nothing".into());
        }
        log_step(&format!("killed {} and its {killed} containers", run.cluster.nodes[worker].name()));
        wait::until("its replicas run elsewhere", START_TIMEOUT, || async {
            let mut elsewhere = run.cluster.ids();
            elsewhere.retain(|other| *other != id);
            let running =
                engine.containers_of(&elsewhere).await?.iter().filter(|container| container.state == "running").count();
            if running == REPLICAS { Ok(()) } else { Err(format!("{running} containers are running")) }
        })
        .await?;
        log_step(&format!("its replicas run elsewhere after {:.1} s", run.faults_started.elapsed().as_secs_f64()));
        run.cluster.restart(worker).await?;
        Ok(())
    })
    .await
}

// Promise: chaos-worker-back
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn returning_worker_stops_replaced_containers() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let worker = 4;
        log_step("kill -9 worker5; its containers keep running while other nodes take over its tasks");
        run.cluster.nodes[worker].kill()?;
        replicas_run_elsewhere(&run.cluster, worker).await?;
        run.cluster.restart(worker).await?;
        Ok(())
    })
    .await
}

async fn replicas_run_elsewhere(cluster: &Cluster, worker: usize) -> Outcome<()> {
    let engine = cluster.engine.clone().ok_or("no engine")?;
    let mut elsewhere = cluster.ids();
    elsewhere.remove(worker);
    wait::until("all replicas run on the other nodes", START_TIMEOUT, || async {
        let running =
            engine.containers_of(&elsewhere).await?.iter().filter(|container| container.state == "running").count();
        if running == REPLICAS { Ok(()) } else { Err(format!("{running} containers are running on them")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn stopping_manager_closes_its_api_instead_of_rejecting_requests() -> Outcome<()> {
    let options = ClusterOptions { workers: 0, embedded: true, network: NetworkKind::Loopback, ..Default::default() };
    let scenario = async |cluster: &mut Cluster| {
        let api = cluster.nodes[1].api();
        let poll = async {
            loop {
                match api.get("/nodes").await {
                    Ok(_) | Err(ApiError::Broken(_)) => {}
                    Err(ApiError::Unreachable(_)) => return Ok(()),
                    Err(rejected) => return Err(format!("the stopping manager responded: {rejected}")),
                }
            }
        };
        tokio::try_join!(poll, cluster.nodes[1].terminate()).map(drop)
    };
    Cluster::start(options).await?.run_scenario(scenario).await
}

// Promise: chaos-pause
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn paused_leader_is_replaced_and_rejoins() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let leader = run.cluster.leader().await?;
        log_step(&format!("SIGSTOP {}", run.cluster.nodes[leader].name()));
        run.cluster.signal(leader, Signal::STOP)?;
        run.cluster.leader_among(&other_managers(leader)).await?;
        run.let_writers_run(Duration::from_secs(3)).await;
        run.cluster.signal(leader, Signal::CONT)?;
        run.cluster.wait_all_ready().await?;
        Ok(())
    })
    .await
}

// Promise: chaos-cut
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn partitioned_managers_rejoin() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let leader = run.cluster.leader().await?;
        let follower = other_managers(leader)[0];
        for (index, role) in [(follower, "a follower"), (leader, "the leader")] {
            log_step(&format!("partition {role}, {}", run.cluster.nodes[index].name()));
            run.cluster.disconnect(index)?;
            run.cluster.leader_among(&other_managers(index)).await?;
            run.let_writers_run(Duration::from_secs(2)).await;
            run.cluster.heal(index)?;
            run.cluster.wait_all_ready().await?;
        }
        let leader = run.cluster.leader().await?;
        log_step(&format!("{} can send, but not receive", run.cluster.nodes[leader].name()));
        run.cluster.block_inbound(leader)?;
        run.cluster.leader_among(&other_managers(leader)).await?;
        run.let_writers_run(Duration::from_secs(2)).await;
        run.cluster.heal(leader)?;
        run.cluster.wait_all_ready().await?;
        Ok(())
    })
    .await
}

// Promise: node-resume, chaos-restart
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn restarting_all_managers_keeps_containers() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        let before = running_containers(&run.cluster).await?;
        log_step("kill -9 all managers at once, and start them again");
        for index in 0..3 {
            run.cluster.nodes[index].kill()?;
        }
        for index in 0..3 {
            run.cluster.spawn(index)?;
        }
        for index in 0..3 {
            run.cluster.nodes[index].wait_responsive().await?;
        }
        run.cluster.wait_all_ready().await?;
        run.let_writers_run(Duration::from_secs(1)).await;
        check_same_containers(&before, &running_containers(&run.cluster).await?)?;
        Ok(())
    })
    .await
}

// Promise: engine-restart, chaos-engine
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn engine_crash_replaces_its_containers() -> Outcome<()> {
    let scratch = tempfile::Builder::new().prefix("sle-").tempdir().map_err(|error| error.to_string())?;
    let network = Network::new(NetworkKind::Namespaces, 1)?;
    let mut engine = PrivateEngine::new(0, scratch.path().to_path_buf());
    engine.up(&network).await?;
    let options = ClusterOptions { docker_host: Some(engine.address()), ..ClusterOptions::default() };
    run_chaos(options, async |run| {
        log_step("kill the shared Docker Engine and its containers");
        engine.kill();
        // The final check normally requires the unrelated "bystander" containers to survive. Skip that check, because
        // they died with the engine.
        run.cluster.bystanders.clear();
        run.let_writers_run(Duration::from_secs(2)).await;
        engine.up(&network).await?;
        log_step("the engine is back; waiting for the lost containers to be replaced");
        wait_replicas(&run.cluster, 0, "web", REPLICAS, START_TIMEOUT).await?;
        run.pause_max = Some(PAUSE_MAX);
        Ok(())
    })
    .await
}

// Promise: chaos-keys
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn key_rotations_do_not_disrupt_the_cluster() -> Outcome<()> {
    run_chaos(ClusterOptions::default(), async |run| {
        rotation::rotate_all(run).await?;
        run.pause_max = Some(PAUSE_MAX);
        Ok(())
    })
    .await
}

// Promise: chaos-update
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires the swarmlite binary, which `cargo xtask chaos` builds"]
async fn leader_crash_does_not_change_rollback_result() -> Outcome<()> {
    update::scenario().await
}

// Promise: chaos-disk
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn manager_survives_a_full_disk() -> Outcome<()> {
    const DISK_BYTES: u64 = 96 << 20;
    let options = ClusterOptions { small_disk: Some((1, DISK_BYTES)), ..ClusterOptions::default() };
    run_chaos(options, async |run| {
        let ballast = fill_disk(run.cluster.nodes[1].data_dir())?;
        log_step("filled the disk of manager2");
        run.let_writers_run(Duration::from_secs(5)).await;
        if !run.cluster.nodes[1].is_running() {
            return Err("manager2 exited on its full disk".into());
        }
        log_step("manager2 keeps running; restarting it with the disk still full");
        run.cluster.nodes[1].kill()?;
        run.cluster.spawn(1)?;
        run.cluster.nodes[1].wait_responsive().await?;
        run.let_writers_run(Duration::from_secs(2)).await;
        std::fs::remove_file(&ballast).map_err(|error| error.to_string())?;
        log_step("freed the disk space");
        run.cluster.nodes[1].wait_responsive().await?;
        run.cluster.wait_all_ready().await?;
        Ok(())
    })
    .await
}

fn fill_disk(dir: PathBuf) -> Outcome<PathBuf> {
    use std::io::Write;
    let path = dir.join("ballast");
    let mut file = std::fs::File::create(&path).map_err(|error| error.to_string())?;
    let (mut block, mut written) = (vec![0u8; 1 << 16], 0u64);
    loop {
        match file.write(&block) {
            Ok(bytes) => written += bytes as u64,
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull && block.len() > 1 => {
                block.truncate(block.len() / 2)
            }
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => break,
            Err(error) => return Err(error.to_string()),
        }
    }
    if written == 0 { Err("the disk was already full".into()) } else { Ok(path) }
}
