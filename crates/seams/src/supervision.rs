//! Detects panics and hangs, so that no part of a process fails unnoticed.
//!
//! Every panic and every hang is reported as a [`Fault`]. The process must then restart, unless the fault is a panic
//! that one of these contains:
//!
//! - An isolated group of `Tasks`. Only the task that panicked ends.
//! - [`catch_panic`], [`restart_on_panic`] or another caller that handles the panic, such as that of a blocking task.
//!
//! Limits are counted in short waits instead of being read from a clock, so a paused machine never exceeds them.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, io, thread};

/// The interval between two checks for hangs.
const TICK: Duration = Duration::from_secs(1);
/// How long a task may compute or block without yielding.
const POLL_LIMIT: Duration = Duration::from_secs(60);
/// The limit of [`must_finish`].
const WORK_LIMIT: Duration = Duration::from_secs(300);
/// The delay before a part that has panicked runs again.
pub const RESTART_DELAY: Duration = Duration::from_secs(5);
/// The unit of the CPU times in `/proc`.
const CPU_TIME_MILLIS: u64 = 10;

static HANDLER: OnceLock<Box<dyn Fn(Fault) + Send + Sync>> = OnceLock::new();
/// The threads that have polled a supervised task.
static THREADS: Mutex<Vec<Weak<PollingThread>>> = Mutex::new(Vec::new());

thread_local! {
    static THIS_THREAD: OnceCell<Arc<PollingThread>> = const { OnceCell::new() };
}

/// A failure inside this process. It is displayed as the rest of a sentence that starts with the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Code has panicked at this place. The panic's message is omitted, because it may quote secret data.
    Panic(String),
    /// A panic has ended this task or thread, which the process needs.
    Lost(&'static str),
    /// This task makes no progress.
    Hang(&'static str),
}

struct PollingThread {
    /// The thread's `stat` file in `/proc`.
    stat: PathBuf,
    activity: Mutex<Activity>,
}

#[derive(Default)]
struct Activity {
    /// The task that the thread is polling.
    task: Option<&'static str>,
    /// The time that the watchdog has counted for this poll.
    spent: Duration,
    /// The thread's CPU time when the watchdog last saw this poll.
    cpu_time: Option<Duration>,
}

/// Reports [`Fault::Lost`] if it is dropped by a panic.
struct Essential(&'static str);

/// Marks the current thread as polling a task, until it is dropped.
struct Polling;

/// Passes all further faults of this process to `handler`. Only the first call has an effect.
///
/// # Errors
/// Fails if the system is out of threads.
#[allow(clippy::disallowed_methods)] // the watchdog must not depend on a runtime, and the simulation never starts it
pub fn supervise(handler: impl Fn(Fault) + Send + Sync + 'static) -> io::Result<()> {
    if HANDLER.set(Box::new(handler)).is_err() {
        return Ok(());
    }
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(Fault::Panic(panic.location().map(|at| format!("{}:{}", at.file(), at.line())).unwrap_or_default()));
        print(panic);
    }));
    let watchdog = || {
        loop {
            thread::sleep(TICK);
            let threads: Vec<_> = lock(&THREADS).iter().filter_map(Weak::upgrade).collect();
            threads.iter().filter_map(|thread| thread.check()).for_each(report);
        }
    };
    thread::Builder::new().name("watchdog".into()).spawn(watchdog).map(drop)
}

/// Reports a fault, if the process is supervised.
pub fn report(fault: Fault) {
    if let Some(handler) = HANDLER.get() {
        handler(fault);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wraps a task that the process needs. `Tasks` does this itself.
pub fn essential<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    watched(name, true, Box::pin(task))
}

/// Wraps the work of a thread that the process needs.
pub fn essential_thread(name: &'static str, work: impl FnOnce()) -> impl FnOnce() {
    move || {
        let _essential = Essential(name);
        work();
    }
}

/// Shows the polls of a task to the watchdog.
pub(crate) fn watched<F: Future + Unpin>(
    name: &'static str,
    is_essential: bool,
    mut task: F,
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let _essential = is_essential.then(|| Essential(name));
        let _polling = HANDLER.get().map(|_| Polling::start(name));
        Pin::new(&mut task).poll(context)
    })
}

/// Runs `work`, and returns `None` if it panics.
pub fn catch_panic<F: Future>(work: F) -> impl Future<Output = Option<F::Output>> {
    let mut work = Box::pin(work);
    poll_fn(move |context| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
        Ok(polled) => polled.map(Some),
        Err(_) => Poll::Ready(None),
    })
}

/// Runs the future from `start`, and a new one after each panic. It must not share state that a panic can corrupt.
pub async fn restart_on_panic<F: Future>(name: &'static str, mut start: impl FnMut() -> F) -> F::Output {
    loop {
        if let Some(output) = catch_panic(start()).await {
            return output;
        }
        tracing::error!(part = name, "restarting a part of the daemon after a panic");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

/// Awaits work that normally takes seconds at most, and reports a hang if it takes five minutes.
pub fn must_finish<F: Future>(name: &'static str, work: F) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(work);
    async move {
        if HANDLER.get().is_some() {
            match timeout_while_running(WORK_LIMIT, &mut work).await {
                Some(output) => return output,
                None => report(Fault::Hang(name)),
            }
        }
        work.await
    }
}

/// Awaits `work`, or returns `None` after `limit`. Time in which this task could not run counts as one second at most.
pub async fn timeout_while_running<F: Future + Unpin>(limit: Duration, mut work: F) -> Option<F::Output> {
    for _ in 0..limit.as_secs() / TICK.as_secs() {
        if let Ok(output) = tokio::time::timeout(TICK, &mut work).await {
            return Some(output);
        }
    }
    None
}

// === impl Fault ===

impl Fault {
    /// Returns whether the process must restart.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Fault::Panic(_))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Panic(place) => write!(f, "panicked at {place}"),
            Fault::Lost(name) => write!(f, "restarted after a panic in `{name}`"),
            Fault::Hang(name) => write!(f, "restarted after a hang in `{name}`"),
        }
    }
}

impl Drop for Essential {
    fn drop(&mut self) {
        if thread::panicking() {
            report(Fault::Lost(self.0));
        }
    }
}

// === impl Polling ===

impl Polling {
    fn start(name: &'static str) -> Polling {
        Polling::set(Some(name));
        Polling
    }

    fn set(task: Option<&'static str>) {
        THIS_THREAD.with(|thread| {
            *lock(&thread.get_or_init(PollingThread::register).activity) = Activity { task, ..Activity::default() };
        });
    }
}

impl Drop for Polling {
    fn drop(&mut self) {
        Polling::set(None);
    }
}

// === impl PollingThread ===

impl PollingThread {
    fn register() -> Arc<PollingThread> {
        let directory = std::fs::read_link("/proc/thread-self").unwrap_or_default();
        let stat = Path::new("/proc").join(directory).join("stat");
        let thread = Arc::new(PollingThread { stat, activity: Mutex::default() });
        let mut threads = lock(&THREADS);
        threads.retain(|other| other.strong_count() > 0);
        threads.push(Arc::downgrade(&thread));
        thread
    }

    #[allow(clippy::disallowed_methods)] // reads kernel state, not a file on disk
    fn check(&self) -> Option<Fault> {
        // The thread must not wait for the lock while the file is read.
        lock(&self.activity).task?;
        let stat = std::fs::read_to_string(&self.stat).ok()?;
        lock(&self.activity).count_tick(&stat)
    }
}

// === impl Activity ===

impl Activity {
    /// Counts the part of a tick in which the thread slept or computed. Waiting for a CPU or a disk does not count,
    /// because an overloaded machine is no reason to restart.
    fn count_tick(&mut self, stat: &str) -> Option<Fault> {
        // See proc_pid_stat(5): the state follows the name, and the user and system times are fields 14 and 15.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let is_asleep = fields.next()? == "S";
        let units: u64 = fields.skip(10).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        let cpu_time = Duration::from_millis(units * CPU_TIME_MILLIS);
        let (task, before) = (self.task?, self.cpu_time.replace(cpu_time)?);
        self.spent += if is_asleep { TICK } else { cpu_time.saturating_sub(before).min(TICK) };
        (self.spent >= POLL_LIMIT).then_some(Fault::Hang(task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DedicatedRuntime, Tasks};
    use std::future::pending;
    use std::sync::mpsc;

    /// Supervises the test process, and returns the fatal faults of one task so far.
    fn faults_of(task: &'static str) -> Vec<Fault> {
        static FAULTS: Mutex<Vec<Fault>> = Mutex::new(Vec::new());
        supervise(|fault| lock(&FAULTS).push(fault)).unwrap();
        let is_of_task = |fault: &&Fault| matches!(fault, Fault::Lost(name) | Fault::Hang(name) if *name == task);
        lock(&FAULTS).iter().filter(is_of_task).cloned().collect()
    }

    async fn fail() {
        panic!("on purpose");
    }

    // Promise: internal-errors
    #[tokio::test]
    async fn panic_is_fatal_unless_it_is_contained() {
        assert_eq!(faults_of("loop"), []);
        let (tasks, runtime) = (Tasks::new(), DedicatedRuntime::new("test", 1));
        assert!(tasks.spawn("loop", async move { runtime.run(fail()).await }).await.is_err());
        assert!(tasks.isolated().child().spawn("request", fail()).await.is_err());
        tasks.spawn("careful", async { assert_eq!(catch_panic(fail()).await, None) }).await.unwrap();
        let thread = thread::Builder::new().spawn(essential_thread("thread", || panic!("on purpose")));
        assert!(thread.unwrap().join().is_err());
        let expected = [vec![Fault::Lost("loop")], vec![], vec![], vec![Fault::Lost("thread")]];
        assert_eq!(["loop", "request", "careful", "thread"].map(faults_of), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn part_restarts_after_each_panic() {
        let (since, mut attempts) = (tokio::time::Instant::now(), 0);
        let start = || {
            attempts += 1;
            let attempt = attempts;
            async move { assert!(attempt == 3, "on purpose") }
        };
        restart_on_panic("part", start).await;
        assert_eq!(since.elapsed(), 2 * RESTART_DELAY);
    }

    // Promise: internal-errors
    #[tokio::test(start_paused = true)]
    async fn endless_wait_is_a_hang_but_a_pause_is_not() {
        assert_eq!(faults_of("wait"), []);
        Tasks::new().spawn("waiting", must_finish("wait", pending()));
        tokio::time::sleep(TICK / 2).await;
        tokio::time::advance(100 * WORK_LIMIT).await;
        tokio::time::sleep(WORK_LIMIT / 2).await;
        assert_eq!(faults_of("wait"), []);
        tokio::time::sleep(WORK_LIMIT).await;
        assert_eq!(faults_of("wait"), [Fault::Hang("wait")]);
    }

    // Promise: internal-errors
    #[cfg(target_os = "linux")]
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn blocked_task_is_a_hang() {
        assert_eq!(faults_of("blocked"), []);
        let ((release, released), (send_thread, thread)) = (mpsc::channel::<()>(), mpsc::channel());
        Tasks::new().isolated().spawn("blocked", async move {
            send_thread.send(THIS_THREAD.with(|thread| thread.get().cloned())).unwrap();
            let _sender_is_dropped = released.recv();
        });
        let (thread, since) = (thread.recv().unwrap().unwrap(), tokio::time::Instant::now());
        while thread.check() != Some(Fault::Hang("blocked")) {
            assert!(since.elapsed() < POLL_LIMIT, "the hang is not detected");
        }
        drop(release);
    }

    #[test]
    fn only_sleeping_and_computing_count_as_hanging() {
        let ticks_until_hang = |state: &str, units_per_tick: u64| {
            let mut activity = Activity { task: Some("task"), ..Activity::default() };
            let stat = |tick: u64| format!("7 (a) b) {state} 1 1 1 0 -1 0 0 0 0 0 {} 5 0 0", tick * units_per_tick);
            (0..10_000).find(|tick| activity.count_tick(&stat(*tick)).is_some())
        };
        assert_eq!(ticks_until_hang("S", 0), Some(60));
        assert_eq!(ticks_until_hang("R", 50), Some(120));
        // The CPU time can jump when a virtual machine resumes.
        assert_eq!(ticks_until_hang("R", 100_000), Some(60));
        assert_eq!((ticks_until_hang("R", 0), ticks_until_hang("D", 0)), (None, None));
    }
}
