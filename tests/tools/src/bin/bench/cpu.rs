//! Measures the CPU time of other processes.
//!
//! `/proc` has nanoseconds for each living thread, but only ticks of 10 ms for a whole process. The nanoseconds are
//! used unless a thread has exited in the meantime.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use swarmlite_tests::Outcome;

/// A clock tick in seconds, the same on all Linux platforms.
const TICK: f64 = 0.01;

/// Counts the CPU time of some processes from its start.
pub(crate) struct CpuMeter(Vec<(u32, Counters)>);

/// CPU time in seconds.
#[derive(Default)]
pub(crate) struct CpuTime {
    pub(crate) own: f64,
    /// The time of child processes that have ended, such as `nft`.
    pub(crate) children: f64,
}

/// The seconds that one process has used.
struct Counters {
    process: CpuTime,
    threads: BTreeMap<OsString, f64>,
}

/// The seconds of all CPUs since the host started.
pub(crate) struct HostTime {
    pub(crate) busy: f64,
    pub(crate) idle: f64,
    pub(crate) total: f64,
}

impl HostTime {
    pub(crate) fn now() -> Outcome<Self> {
        let stat = fs::read_to_string("/proc/stat").map_err(|error| error.to_string())?;
        // The first line is `cpu user nice system idle iowait irq softirq steal …`.
        let seconds = |fields: &[usize]| sum_fields(&stat, fields) * TICK;
        Ok(Self { busy: seconds(&[1, 2, 3, 6, 7]), idle: seconds(&[4]), total: seconds(&[1, 2, 3, 4, 5, 6, 7, 8]) })
    }
}

/// Returns a process and the descendants of its main thread.
pub(crate) fn process_tree(pid: u32) -> Vec<u32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    children.split_whitespace().filter_map(|child| child.parse().ok()).flat_map(process_tree).chain([pid]).collect()
}

fn sum_fields(text: &str, indexes: &[usize]) -> f64 {
    indexes.iter().filter_map(|index| text.split_whitespace().nth(*index)?.parse::<f64>().ok()).sum()
}

// === impl CpuMeter ===

impl CpuMeter {
    pub(crate) fn start(pids: &[u32]) -> Outcome<Self> {
        pids.iter().map(|pid| Ok((*pid, Counters::read(*pid)?))).collect::<Outcome<Vec<_>>>().map(Self)
    }

    pub(crate) fn read(&self) -> Outcome<CpuTime> {
        let mut used = CpuTime::default();
        for (pid, before) in &self.0 {
            let now = Counters::read(*pid)?;
            used.own += now.own_since(before);
            used.children += now.process.children - before.process.children;
        }
        Ok(used)
    }
}

// === impl CpuTime ===

impl CpuTime {
    pub(crate) fn total(&self) -> f64 {
        self.own + self.children
    }
}

// === impl Counters ===

impl Counters {
    fn read(pid: u32) -> Outcome<Self> {
        let failed = |error: std::io::Error| format!("failed to read the CPU time of process {pid}: {error}");
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).map_err(failed)?;
        // utime, stime, cutime and cstime are fields 14 to 17; field 3 follows the name.
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
        let [own, children] = [[11, 12], [13, 14]].map(|indexes| sum_fields(fields, &indexes) * TICK);
        let threads = fs::read_dir(format!("/proc/{pid}/task")).map_err(failed)?.flatten().filter_map(|thread| {
            let schedstat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), sum_fields(&schedstat, &[0]) / 1e9))
        });
        Ok(Self { process: CpuTime { own, children }, threads: threads.collect() })
    }

    fn own_since(&self, before: &Self) -> f64 {
        let coarse = self.process.own - before.process.own;
        let fine = self.threads.values().sum::<f64>() - before.threads.values().sum::<f64>();
        // Rounding explains up to two ticks. More than that belongs to threads that both started and exited.
        let has_all = before.threads.keys().all(|id| self.threads.contains_key(id)) && coarse - fine < 2.0 * TICK;
        if has_all { fine } else { coarse }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_exited_threads_is_not_lost() {
        let counters = |own: f64, thread: &str, seconds: f64| Counters {
            process: CpuTime { own, children: 0.0 },
            threads: BTreeMap::from([(thread.into(), seconds)]),
        };
        let before = counters(0.0, "1", 0.0);
        assert_eq!(counters(0.12, "1", 0.125).own_since(&before), 0.125);
        assert_eq!(counters(0.12, "2", 0.125).own_since(&before), 0.12);
        assert_eq!(counters(0.5, "1", 0.125).own_since(&before), 0.5);
    }
}
