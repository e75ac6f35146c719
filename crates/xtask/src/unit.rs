//! The `unit` step of `cargo xtask test`: runs every test executable that no other step runs.
//!
//! Most of these tests wait more than they compute, so several executables run concurrently.

use crate::artifacts::TestExecutable;
use crate::cpu;
use crate::outcome::Outcome;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Test targets of the default build that other steps run.
const OWN_STEP: [&str; 6] = ["browser", "chaos", "conformance", "power_cut", "runs", "volumes"];
/// Crates whose tests share the Docker Engine and the kernel's network state. Their executables run one at a time.
const EXCLUSIVE: [&str; 3] = ["agent", "engine", "network"];
/// How many executables of the other crates run concurrently.
const CONCURRENCY: usize = 2;

/// Runs the tests with the given environment variables. All of them must finish within `timeout`.
pub(crate) fn run(executables: &[TestExecutable], env: &[(&str, &str)], timeout: Duration) -> Outcome {
    let selected = executables.iter().filter(|executable| !OWN_STEP.contains(&executable.target().as_str()));
    let (exclusive, others): (Vec<_>, Vec<_>) = selected.partition(|executable| {
        EXCLUSIVE.iter().any(|name| executable.package_dir.ends_with(Path::new("crates").join(name)))
    });
    let (exclusive, others) = (Mutex::new(exclusive), Mutex::new(others));
    let deadline = Instant::now() + timeout;
    std::thread::scope(|scope| {
        let queues = std::iter::once(&exclusive).chain(std::iter::repeat_n(&others, CONCURRENCY));
        let workers: Vec<_> =
            queues.map(|queue| scope.spawn(move || cpu::measure(|| drain(queue, env, deadline)))).collect();
        let panicked = |_| Outcome::failed("a worker thread of the `unit` step panicked".into());
        let outcomes = workers.into_iter().map(|worker| worker.join().map_or_else(panicked, cpu::include));
        outcomes.fold(Outcome::default(), Outcome::and).require_tests()
    })
}

fn drain(queue: &Mutex<Vec<&TestExecutable>>, env: &[(&str, &str)], deadline: Instant) -> Outcome {
    let run = |executable: &TestExecutable| {
        let package = executable.package_dir.file_name().unwrap_or_default().to_string_lossy();
        let log_name = format!("unit-{package}-{}", executable.file_name());
        let timeout = deadline.saturating_duration_since(Instant::now());
        Outcome::of_tests(executable.command().envs(env.iter().copied()), &log_name, timeout)
    };
    std::iter::from_fn(|| queue.lock().ok()?.pop()).map(run).fold(Outcome::default(), Outcome::and)
}
