//! Benchmarks the resource usage of an idle manager (row 9 of the results table).

use crate::hosts::{self, BenchCluster, MANAGERS};
use std::time::Duration;
use swarmlite_tests::Outcome;
use swarmlite_tests::node::memory;

/// Tasks in the cluster.
const TASKS: usize = 100;
/// The time allowed for activity to end after the tasks have started.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Clock ticks of `/proc/PID/stat` per second, the same on all Linux platforms.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;

/// The highest resource usage among the managers, each with all of its [`BenchCluster::processes`].
pub(crate) struct IdleUsage {
    /// Resident memory, in bytes. A page of the binary counts once for each process that uses it.
    pub(crate) bytes: u64,
    /// Anonymous resident memory. This excludes pages of the binary and libraries, which the kernel can share and
    /// evict.
    pub(crate) anonymous_bytes: u64,
    /// CPU usage, as a fraction of one core.
    pub(crate) cpu: f64,
}

pub(crate) async fn measure_idle<H: BenchCluster>(hosts: &H, time: Duration) -> Outcome<IdleUsage> {
    hosts::create(hosts, "hundred", TASKS).await?;
    hosts::wait_running(hosts, "hundred", TASKS, |_| true).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let managers = (0..MANAGERS).map(|host| hosts.processes(host)).collect::<Outcome<Vec<Vec<u32>>>>()?;
    let before = managers.iter().map(|pids| total_ticks(pids)).collect::<Outcome<Vec<f64>>>()?;
    tokio::time::sleep(time).await;
    let mut usage = IdleUsage { bytes: 0, anonymous_bytes: 0, cpu: 0.0 };
    for (pids, before) in managers.iter().zip(before) {
        usage.bytes = usage.bytes.max(total_memory(pids, "VmRSS:")?);
        usage.anonymous_bytes = usage.anonymous_bytes.max(total_memory(pids, "RssAnon:")?);
        usage.cpu = usage.cpu.max((total_ticks(pids)? - before) / TICKS_PER_SECOND / time.as_secs_f64());
    }
    hosts.remove_all().await?;
    Ok(usage)
}

fn total_memory(pids: &[u32], field: &str) -> Outcome<u64> {
    pids.iter().map(|pid| memory(*pid, field)).sum()
}

fn total_ticks(pids: &[u32]) -> Outcome<f64> {
    pids.iter().map(|pid| cpu_ticks(*pid)).sum()
}

/// Returns the CPU time used so far, in ticks. It includes the programs that the process has run, such as `nft`.
pub(crate) fn cpu_ticks(pid: u32) -> Outcome<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).map_err(|error| error.to_string())?;
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or_default();
    // utime, stime, cutime and cstime are fields 14 to 17; the list begins with field 3.
    Ok(field(11) + field(12) + field(13) + field(14))
}
