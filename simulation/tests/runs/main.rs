//! Tests that run simulations. This file tests the simulator binary: its output and its determinism.
//!
//! Tests that run Raft or a whole simulation belong in this directory. As unit tests, they would compile Raft and the
//! simulation a second time, for the library's test binary.

mod layer2;
mod raft_group;

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

/// The output of one run with seed 2. Several tests use it as their baseline.
static SEED_2: LazyLock<Output> = LazyLock::new(|| sim(&["--seed", "2", "--trace"]));

fn sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_swarmlite-sim")).args(args).output().expect("failed to start the simulator")
}

// Promise: M1
#[test]
fn same_seed_gives_identical_trace() {
    let runs = [sim(&["--seed", "2", "--trace"]), SEED_2.clone()];
    let errors = runs.each_ref().map(|r| String::from_utf8_lossy(&r.stderr).into_owned());
    assert!(runs.iter().all(|r| r.status.success()), "{errors:?}");
    assert!(runs[0].stdout == runs[1].stdout, "the traces differ");
    assert_eq!(errors[0], errors[1]);
    let trace = String::from_utf8(runs[0].stdout.clone()).expect("the trace is UTF-8");
    assert!(trace.lines().count() > 50, "{trace}");
    // Standard output contains only events, and each line starts with its time.
    let times: Vec<f64> =
        trace.lines().map(|l| l[..10].trim().parse().unwrap_or_else(|_| panic!("no time: {l}"))).collect();
    assert!(times.is_sorted());
}

#[test]
fn different_seeds_give_different_traces() {
    let baseline = String::from_utf8_lossy(&SEED_2.stdout);
    let mut command = Command::new(env!("CARGO_BIN_EXE_swarmlite-sim"));
    command.args(["--seed", "3", "--trace"]).stdout(Stdio::piped());
    let mut run = command.spawn().expect("failed to start the simulator");
    let mut trace = BufReader::new(run.stdout.take().expect("the output is piped"));
    // Stop at the first difference after the heading. The step `sim-layer-3` runs this seed to its end.
    let differs = (&mut trace).lines().map_while(Result::ok).zip(baseline.lines()).skip(1).any(|(a, b)| a != b);
    run.kill().expect("failed to stop the simulator");
    run.wait().expect("failed to wait for the simulator");
    assert!(differs);
}

#[test]
fn expired_certificate_affects_only_its_node() {
    let run = sim(&["--expiry", "--seed", "1"]);
    let text = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success() && text.contains("the partitioned node is down"), "{text}");
}

/// The step `sim-deployments` runs more seeds.
// Promise: M1
#[test]
fn concurrent_deployments_end_on_one_version_deterministically() {
    let [first, second] = [(); 2].map(|()| sim(&["--deployments", "--seed", "7", "--trace"]));
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    assert!(first.stdout == second.stdout, "the traces differ");
}

#[test]
fn invalid_arguments_are_reported() {
    for (args, text) in [
        (&["--seeds", "5"][..], "invalid seed range"),
        (&["--seeds", "5..5"], "is empty: B must be greater than A"),
        (&["--layer", "1"], "1 is not in 2..=3"),
        (&["--inject-bug", "no-such-bug"], "possible values"),
        (&["--canary", "no-such-bug"], "possible values"),
        (&["--trace"], "--seed"),
    ] {
        let run = sim(args);
        let error = String::from_utf8_lossy(&run.stderr);
        assert!(!run.status.success() && run.stdout.is_empty() && error.contains(text), "{args:?}: {error}");
    }
}
