//! Runs a fuzz target in a child process. If the child fails, crashes or hangs, the supervising process reports the
//! input that caused it.

use crate::mutate::{self, SeedData};
use crate::rng::FuzzRng;
use crate::targets::{InputRunner, Target};
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A target is reset after this many inputs, so that replaying a failure needs only the inputs since the last reset.
pub const INPUTS_PER_ROUND: u64 = 64;
const INPUT_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of times to rerun a slow input before reporting it. The first run may have been slow only because the
/// host was busy.
const SLOW_INPUT_RETRIES: usize = 3;
/// An input that takes this long is considered to hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// The child's address space limit. It catches parsers that allocate memory according to an unchecked length field.
const MEMORY_MAX: u64 = 1 << 30;
/// The stack size of tokio's threads, on which the product runs its parsers.
const STACK_BYTES: usize = 2 << 20;
/// Libraries whose panics the product catches deliberately.
const IGNORED_PANIC_SOURCES: [&str; 1] = ["/chitchat-"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The condition that ends a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunLimit {
    /// Stop after this many inputs.
    Iterations(u64),
    /// Stop after this many seconds.
    Seconds(u64),
}

/// An input that caused a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The name of the target.
    pub target: &'static str,
    /// The seed of the run.
    pub seed: u64,
    /// The iteration that generated the input.
    pub iteration: u64,
    /// A description of the failure.
    pub reason: String,
    /// The file to which the input was saved.
    pub file: Option<PathBuf>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { target, seed, iteration, reason, .. } = self;
        write!(
            f,
            "{target} FAILED: {reason}\n  to replay: cargo xtask fuzz --target {target} --seed {seed} --replay {iteration}"
        )?;
        match &self.file {
            Some(file) => {
                write!(f, "\n  to run only this input: cargo xtask fuzz --target {target} --file {}", file.display())
            }
            None => Ok(()),
        }
    }
}

/// Generates the input for an iteration, as a function of the target, the seed and the iteration number.
pub fn input(target: &Target, corpus: &[Vec<u8>], seed: u64, iteration: u64) -> Vec<u8> {
    let seeds = SeedData { corpus, dictionary: target.dictionary, bytes_max: target.bytes_max };
    mutate::input(&mut FuzzRng::new(target.name, seed, iteration), seeds)
}

// === the child process ===

/// The message of the first panic in any task.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

fn install_panic_hook() {
    std::panic::set_hook(Box::new(|panic| {
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        if IGNORED_PANIC_SOURCES.iter().any(|library| location.contains(library)) {
            return;
        }
        let backtrace = std::backtrace::Backtrace::capture();
        let mut first = PANIC.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        first.get_or_insert_with(|| format!("panic: {panic}\n{backtrace}"));
    }));
}

fn take_panic() -> Option<String> {
    PANIC.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take()
}

/// Runs one input, and converts a panic to an error.
fn run_one(run_input: &mut InputRunner, input: &[u8]) -> Result<(), String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| run_input(input)));
    if let Some(panic) = take_panic() {
        return Err(panic);
    }
    outcome.unwrap_or_else(|_| Err("panic".into()))
}

/// Runs inputs until `limit` is reached, and writes the current iteration to `progress`. Returns the number of inputs,
/// or the first failure.
pub fn run_inputs(
    target: &'static Target,
    seed: u64,
    from: u64,
    limit: RunLimit,
    progress: Option<&File>,
) -> Result<u64, (u64, String)> {
    install_panic_hook();
    let corpus = (target.corpus)();
    let run_started = Instant::now();
    let mut run_input = (target.start)();
    let mut iteration = from;
    loop {
        let done = match limit {
            RunLimit::Iterations(count) => iteration - from >= count,
            RunLimit::Seconds(seconds) => run_started.elapsed() >= Duration::from_secs(seconds),
        };
        if done {
            return Ok(iteration - from);
        }
        if iteration.is_multiple_of(INPUTS_PER_ROUND) {
            run_input = (target.start)();
        }
        if let Some(file) = progress {
            // The supervisor reads this if the child dies. The write only reaches the page cache, so it is fast.
            let _best_effort = file.write_at(&iteration.to_le_bytes(), 0);
        }
        let bytes = input(target, &corpus, seed, iteration);
        let started = Instant::now();
        run_one(&mut run_input, &bytes).map_err(|reason| (iteration, reason))?;
        if started.elapsed() > INPUT_TIME_MAX {
            let fastest = (0..SLOW_INPUT_RETRIES).map(|_| time_input(target, &bytes)).min().unwrap_or_default();
            if fastest > INPUT_TIME_MAX {
                return Err((iteration, format!("the input is too slow: it takes {:.1} s", fastest.as_secs_f64())));
            }
        }
        iteration += 1;
    }
}

fn time_input(target: &Target, bytes: &[u8]) -> Duration {
    let mut run_input = (target.start)();
    let started = Instant::now();
    let _failed_before = run_one(&mut run_input, bytes);
    started.elapsed()
}

/// Runs one input from a file.
pub fn run_file(target: &'static Target, file: &Path) -> Result<(), String> {
    let bytes = std::fs::read(file).map_err(|e| format!("failed to read {}: {e}", file.display()))?;
    install_panic_hook();
    run_one(&mut (target.start)(), &bytes)
}

/// Runs `work` with the production stack size and a memory limit.
pub fn with_resource_limits<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let limit = rustix::process::Rlimit { current: Some(MEMORY_MAX), maximum: Some(MEMORY_MAX) };
    rustix::process::setrlimit(rustix::process::Resource::As, limit)
        .map_err(|e| format!("failed to set the memory limit: {e}"))?;
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work);
    let thread = thread.map_err(|e| format!("failed to start a thread: {e}"))?;
    thread.join().map_err(|_| "the fuzzer itself panicked".to_owned())
}

// === the supervising process ===

/// Returns the directory for logs and failing inputs.
fn output_dir() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"), PathBuf::from);
    target.join("fuzz")
}

/// Runs a target in a child process. Returns the number of inputs that it ran.
pub fn supervise(target: &'static Target, seed: u64, limit: RunLimit) -> Result<u64, Failure> {
    let failed = |iteration, reason: String| Failure { target: target.name, seed, iteration, reason, file: None };
    let dir = output_dir();
    std::fs::create_dir_all(&dir).map_err(|e| failed(0, format!("failed to create {}: {e}", dir.display())))?;
    let progress = dir.join(format!("{}-{seed}.progress", target.name));
    let log_path = dir.join(format!("{}-{seed}.log", target.name));
    let child = start(target, seed, limit, &progress, &log_path)
        .map_err(|e| failed(0, format!("failed to start the child process: {e}")))?;
    let outcome = wait(child, &progress);
    let log = std::fs::read_to_string(&log_path).unwrap_or_default();
    if let ChildOutcome::Exited(status) = &outcome
        && status.success()
    {
        let count = log.lines().rev().find_map(|line| line.strip_prefix("done ")?.parse().ok());
        return count.ok_or_else(|| failed(0, format!("the child process did not report its input count: {log}")));
    }
    let iteration = read_progress(&progress).unwrap_or_default();
    let mut failure = failed(iteration, outcome.describe(&log));
    let bytes = input(target, &(target.corpus)(), seed, iteration);
    let file = dir.join(format!("{}-{seed}-{iteration}.input", target.name));
    if std::fs::write(&file, bytes).is_ok() {
        failure.file = Some(file);
    }
    Err(failure)
}

enum ChildOutcome {
    Exited(ExitStatus),
    Hung,
    Unknown(std::io::Error),
}

fn start(target: &Target, seed: u64, limit: RunLimit, progress: &Path, log_path: &Path) -> std::io::Result<Child> {
    let log = File::create(log_path)?;
    File::create(progress)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--child", "--target", target.name, "--seed", &seed.to_string()]).arg("--progress").arg(progress);
    match limit {
        RunLimit::Iterations(n) => command.args(["--iterations", &n.to_string()]),
        RunLimit::Seconds(n) => command.args(["--seconds", &n.to_string()]),
    };
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
}

fn wait(mut child: Child, progress: &Path) -> ChildOutcome {
    let (mut seen, mut since) = (None, Instant::now());
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return ChildOutcome::Exited(status),
            Ok(None) => {}
            Err(error) => return ChildOutcome::Unknown(error),
        }
        let now = read_progress(progress);
        if now != seen {
            (seen, since) = (now, Instant::now());
        } else if since.elapsed() > HANG_TIMEOUT {
            let _already_exited = child.kill();
            let _reaped = child.wait();
            return ChildOutcome::Hung;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn read_progress(file: &Path) -> Option<u64> {
    Some(u64::from_le_bytes(std::fs::read(file).ok()?.try_into().ok()?))
}

impl ChildOutcome {
    fn describe(self, log: &str) -> String {
        let output = log.trim();
        match self {
            ChildOutcome::Hung => format!("the input did not finish within {} s", HANG_TIMEOUT.as_secs()),
            ChildOutcome::Unknown(error) => format!("failed to wait for the child process: {error}"),
            ChildOutcome::Exited(status) => match status.signal() {
                Some(signal) => format!(
                    "the child process died from signal {signal} (6 is out of memory or an abort, 11 is a stack overflow): {output}"
                ),
                None => output.to_owned(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::Target;

    fn target(start: fn() -> InputRunner) -> &'static Target {
        Box::leak(Box::new(Target {
            name: "test",
            about: "",
            corpus: || vec![b"hello world".to_vec()],
            dictionary: &[b"!"],
            bytes_max: 100,
            start,
        }))
    }

    #[test]
    fn failing_input_is_reported_and_replayable() {
        let fragile = target(|| {
            Box::new(|input| {
                assert!(!input.contains(&b'!'), "unexpected exclamation mark");
                Ok(())
            })
        });
        let (iteration, reason) =
            run_inputs(fragile, 7, 0, RunLimit::Iterations(10_000), None).expect_err("the target should fail");
        assert!(reason.contains("unexpected exclamation mark"), "{reason}");
        let again =
            run_inputs(fragile, 7, iteration, RunLimit::Iterations(1), None).expect_err("the replay should fail");
        assert_eq!(again.0, iteration);
        let sound = target(|| Box::new(|_| Ok(())));
        assert_eq!(run_inputs(sound, 7, 0, RunLimit::Iterations(200), None), Ok(200));
        let wrong = target(|| Box::new(|_| Err("wrong".into())));
        assert_eq!(run_inputs(wrong, 7, 5, RunLimit::Iterations(200), None), Err((5, "wrong".into())));
    }
}
