//! Attributes CPU time to the steps of a test run.
//!
//! Steps run concurrently, so each thread counts its own time and that of the children that it waits for. A child's time
//! includes the descendants that were waited for, but not orphans. Without `/proc`, all times are zero.

use std::cell::Cell;
use std::process::{Child, ExitStatus};
use std::time::Duration;
use std::{fs, io};

/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);
/// The longest pause between two checks whether a child has exited.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    /// The time of the current measurement so far.
    static COUNTED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The thread's own time when it was last added to a measurement.
    static OWN_COUNTED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The state and the user plus system times of a process or thread.
#[derive(Default)]
struct Stat {
    is_zombie: bool,
    own: Duration,
    children: Duration,
}

// === impl Stat ===

impl Stat {
    fn read(process: &str) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        // The list begins with field 3, the state. utime, stime, cutime and cstime are fields 14 to 17.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let is_zombie = fields.first() == Some(&"Z");
        Some(Self { is_zombie, own: sum_ticks(&fields, &[11, 12]), children: sum_ticks(&fields, &[13, 14]) })
    }
}

fn sum_ticks(fields: &[&str], indexes: &[usize]) -> Duration {
    let ticks = indexes.iter().filter_map(|index| fields.get(*index)?.parse::<u64>().ok());
    ticks.map(|ticks| TICK.mul_f64(ticks as f64)).sum()
}

/// Runs `work`, and returns its result and its CPU time. An enclosing measurement does not include that time.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let enclosing = take_counted();
    let result = work();
    let time = take_counted();
    COUNTED.set(enclosing);
    (result, time)
}

/// Adds the time of another thread's [`measure`] to the current measurement, and returns that thread's result.
pub(crate) fn include<T>((result, time): (T, Duration)) -> T {
    COUNTED.set(COUNTED.get() + time);
    result
}

fn take_counted() -> Duration {
    let own = Stat::read("thread-self").unwrap_or_default().own;
    COUNTED.take() + own.saturating_sub(OWN_COUNTED.replace(own))
}

/// Like [`Child::try_wait`], and adds the time of an exited child to the current measurement.
pub(crate) fn try_wait(child: &mut Child) -> io::Result<Option<ExitStatus>> {
    // A process keeps its times as a zombie, until it is waited for.
    match Stat::read(&child.id().to_string()) {
        None => child.try_wait(),
        Some(stat) if stat.is_zombie => Ok(child.try_wait()?.map(|status| include((status, stat.own + stat.children)))),
        Some(_) => Ok(None),
    }
}

/// Like [`Child::wait`], and adds the child's time to the current measurement.
pub(crate) fn wait(child: &mut Child) -> io::Result<ExitStatus> {
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(status) = try_wait(child)? {
            return Ok(status);
        }
        std::thread::sleep(pause);
        pause = POLL_INTERVAL.min(pause * 2);
    }
}

/// Returns the time of this process and of the children that it has waited for.
pub(crate) fn of_process() -> Duration {
    let stat = Stat::read("self").unwrap_or_default();
    stat.own + stat.children
}

/// Returns the time for which the machine's CPUs have been busy since it booted.
pub(crate) fn of_machine() -> Duration {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.lines().next().unwrap_or_default().split_whitespace().collect();
    // The fields are `cpu`, user, nice, system, idle, iowait, irq and softirq.
    sum_ticks(&fields, &[1, 2, 3, 6, 7])
}

/// Formats the elapsed time and the CPU time of a step or a build.
pub(crate) fn describe(elapsed: Duration, cpu_time: Duration) -> String {
    format!("{:.1} s, {:.1} s of CPU", elapsed.as_secs_f64(), cpu_time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Runs a child whose own child computes for 10 ticks.
    fn compute() {
        let busy = "until read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user _ </proc/self/stat && [ $user -ge 10 ]; do :; done";
        let mut child = Command::new("sh").args(["-c", &format!("({busy}); exit 3")]).spawn().unwrap();
        assert_eq!(wait(&mut child).unwrap().code(), Some(3));
    }

    #[test]
    fn descendants_count_only_for_the_innermost_measurement_of_their_thread() {
        let in_thread = || std::thread::spawn(|| measure(compute)).join().unwrap();
        let ((nested, concurrent), enclosing) = measure(|| (measure(compute).1, in_thread().1));
        let ((), including) = measure(|| include(in_thread()));
        assert!([nested, concurrent, including].iter().all(|time| *time >= TICK * 9));
        assert!(enclosing < TICK * 9, "{enclosing:?}");
    }
}
