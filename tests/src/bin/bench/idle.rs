//! Benchmarks the resource usage of an idle manager (row 9 of the results table).

use crate::hosts::{self, BenchCluster, MANAGERS};
use std::time::Duration;
use swarmlite_tests::Outcome;

/// Tasks in the cluster.
const TASKS: usize = 100;
/// The time allowed for activity to end after the tasks have started.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Clock ticks of `/proc/PID/stat` per second, the same on all Linux platforms.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;

/// The highest resource usage among the managers.
pub(crate) struct IdleUsage {
    /// Resident memory, in bytes.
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
    let processes = (0..MANAGERS).map(|host| hosts.pid(host)).collect::<Outcome<Vec<u32>>>()?;
    let before = processes.iter().map(|pid| cpu_ticks(*pid)).collect::<Outcome<Vec<f64>>>()?;
    tokio::time::sleep(time).await;
    let mut usage = IdleUsage { bytes: 0, anonymous_bytes: 0, cpu: 0.0 };
    for (pid, before) in processes.iter().zip(before) {
        usage.bytes = usage.bytes.max(memory(*pid, "VmRSS:")?);
        usage.anonymous_bytes = usage.anonymous_bytes.max(memory(*pid, "RssAnon:")?);
        usage.cpu = usage.cpu.max((cpu_ticks(*pid)? - before) / TICKS_PER_SECOND / time.as_secs_f64());
    }
    hosts.remove_all().await?;
    Ok(usage)
}

/// Reads a memory field from `/proc/PID/status`, in bytes.
pub(crate) fn memory(pid: u32, field: &str) -> Outcome<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).map_err(|error| error.to_string())?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).ok_or_else(|| format!("no {field}"))?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().map_err(|_| format!("{field} is {line}"))?;
    Ok(kib * 1024)
}

/// Returns the CPU time used so far, in ticks.
pub(crate) fn cpu_ticks(pid: u32) -> Outcome<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).map_err(|error| error.to_string())?;
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or_default();
    // utime and stime are fields 14 and 15; the list begins with field 3.
    Ok(field(11) + field(12))
}
