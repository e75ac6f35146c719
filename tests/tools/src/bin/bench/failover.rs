//! Benchmarks how long writes pause when the leader is lost (rows 1 and 2 of the results table).

use crate::hosts::{self, BenchCluster, MANAGERS, TIMEOUT};
use rustix::process::Signal;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use swarmlite_tests::{ApiClient, ApiError, Outcome, wait};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

/// The number of clients that write continuously.
const WRITERS: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// The delay between the swarm's recovery and the next round. It lets the new leader finish its startup work.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The way in which the leader is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderLoss {
    /// The host or the process is killed.
    Killed,
    /// The process is suspended, so its connections stay open and nothing responds.
    Silent,
    /// The leader shuts down gracefully.
    Stopped,
    /// The leader is demoted to a worker.
    Demoted,
}

/// Removes the leader once per round, and returns how long writes paused each time.
pub(crate) async fn measure_pauses<H: BenchCluster>(
    hosts: &mut H,
    loss: LeaderLoss,
    rounds: usize,
) -> Outcome<Vec<Duration>> {
    let mut pauses = Vec::new();
    for round in 1..=rounds {
        let pause = measure_pause(hosts, loss).await?;
        eprintln!("  leader {loss:?}, {round} of {rounds}: {:.3} s", pause.as_secs_f64());
        pauses.push(pause);
        hosts.wait_ready().await?;
        tokio::time::sleep(SETTLE_TIME).await;
    }
    hosts.remove_all().await?;
    Ok(pauses)
}

/// Removes the leader, sends writes to the other managers, and returns the longest time without an acknowledgment. The
/// measurement starts with the removal. It ends with the first successful write that was sent after the leader was
/// gone.
async fn measure_pause<H: BenchCluster>(hosts: &mut H, loss: LeaderLoss) -> Outcome<Duration> {
    let leader = hosts::leader(hosts).await?;
    let others: Vec<ApiClient> = (0..MANAGERS).filter(|host| *host != leader).map(|host| hosts.api(host)).collect();
    let lost = Instant::now();
    match loss {
        LeaderLoss::Killed => hosts.kill(leader).await?,
        LeaderLoss::Silent => hosts::signal(hosts.pid(leader)?, Signal::STOP)?,
        LeaderLoss::Stopped => hosts.request_stop(leader)?,
        LeaderLoss::Demoted => {}
    }
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let mut writers = tokio::task::JoinSet::new();
    for probe in 0..WRITERS {
        writers.spawn(write_continuously::<H>(others[probe % others.len()].clone(), report.clone()));
    }
    if loss == LeaderLoss::Silent {
        writers.spawn(write_without_waiting::<H>(others.clone(), report.clone()));
    }
    drop(report);
    let observed = tokio::time::timeout(TIMEOUT, async {
        let gone = async {
            match loss {
                LeaderLoss::Demoted => demote(hosts, leader, &others[0]).await?,
                LeaderLoss::Silent => wait_suspended(hosts.pid(leader)?).await?,
                LeaderLoss::Killed | LeaderLoss::Stopped => hosts.wait_stopped(leader).await?,
            }
            Outcome::Ok(Instant::now())
        };
        let mut gone = std::pin::pin!(gone);
        let (mut gone_at, mut acks) = (None, vec![lost]);
        loop {
            tokio::select! {
                biased;
                at = &mut gone, if gone_at.is_none() => gone_at = Some(at?),
                ack = reports.recv() => {
                    let (sent, acknowledged) = ack.ok_or("all writers have stopped")?;
                    acks.push(acknowledged);
                    if gone_at.is_some_and(|gone| sent > gone) {
                        return Outcome::Ok(acks);
                    }
                }
            }
        }
    });
    let mut acks = observed.await.map_err(|_| "writes did not resume".to_string())??;
    writers.shutdown().await;
    acks.sort_unstable();
    let pause = acks.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    match loss {
        LeaderLoss::Demoted => {
            wait_demoted(&hosts.api(leader)).await?;
            set_role(&others[0], &hosts.node_id(leader), "manager").await?;
        }
        LeaderLoss::Silent => {
            hosts.kill(leader).await?;
            hosts.wait_stopped(leader).await?;
            hosts.restart(leader).await?;
        }
        LeaderLoss::Killed | LeaderLoss::Stopped => hosts.restart(leader).await?,
    }
    Ok(pause)
}

async fn write_continuously<H: BenchCluster>(api: ApiClient, report: UnboundedSender<(Instant, Instant)>) {
    loop {
        write::<H>(api.clone(), report.clone()).await;
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Starts new writes while earlier ones are pending. A write that was forwarded to a suspended leader can hang for much
/// longer than the election takes. Waiting for that write would overestimate the pause.
async fn write_without_waiting<H: BenchCluster>(apis: Vec<ApiClient>, report: UnboundedSender<(Instant, Instant)>) {
    let (started, mut writes) = (Instant::now(), tokio::task::JoinSet::new());
    for api in apis.into_iter().cycle() {
        writes.spawn(write::<H>(api, report.clone()));
        // Wait for 5% of the elapsed time, to limit the number of pending writes. This wait adds at most 5% to the
        // measured length of a long pause.
        tokio::time::sleep(WRITE_INTERVAL.max(started.elapsed() / 20)).await;
    }
}

/// Creates and removes a service. Reports the send time and the acknowledgment time of each successful write.
async fn write<H: BenchCluster>(api: ApiClient, report: UnboundedSender<(Instant, Instant)>) {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let name = format!("probe-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
    let (path, body) = H::create_request(&name, 0);
    let sent = Instant::now();
    if api.post(path, &body).await.is_ok() {
        let created = Instant::now();
        let _ = report.send((sent, created));
        if api.delete(&H::removal_path(&name)).await.is_ok() {
            let _ = report.send((created, Instant::now()));
        }
    }
}

async fn wait_suspended(pid: u32) -> Outcome<()> {
    wait::until_sync("the leader is suspended", TIMEOUT, || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).map_err(|error| error.to_string())?;
        if status.contains("State:\tT") { Ok(()) } else { Err("it is still running".into()) }
    })
    .await
}

/// Demotes the leader, and waits until another manager leads.
async fn demote<H: BenchCluster>(hosts: &H, leader: usize, api: &ApiClient) -> Outcome<()> {
    set_role(api, &hosts.node_id(leader), "worker").await?;
    wait::until("another manager leads", TIMEOUT, || async {
        let now = hosts.leader_seen_by(api).await?;
        if now == leader { Err("the old leader still leads".to_string()) } else { Ok(()) }
    })
    .await
}

/// Waits until a demoted manager runs as a worker.
async fn wait_demoted(api: &ApiClient) -> Outcome<()> {
    wait::until("the demoted manager is a worker", TIMEOUT, || async {
        let info = api.get("/info").await?;
        if info["Swarm"]["ControlAvailable"] == false { Ok(()) } else { Err("it still acts as a manager".to_string()) }
    })
    .await
}

/// Promotes or demotes a node. Retries after a version conflict or an unknown outcome.
async fn set_role(api: &ApiClient, id: &str, role: &str) -> Outcome<()> {
    wait::until(&format!("the node is a {role}"), TIMEOUT, || async {
        let node = api.get(&format!("/nodes/{id}")).await?;
        if node["Spec"]["Role"] == role {
            return Ok(());
        }
        let mut spec = node["Spec"].clone();
        spec["Role"] = role.into();
        let path = format!("/nodes/{id}/update?version={}", node["Version"]["Index"]);
        api.post(&path, &spec).await.map(drop).map_err(|error: ApiError| error.to_string())
    })
    .await
}
