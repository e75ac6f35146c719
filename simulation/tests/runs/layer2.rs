//! Tests of simulation layer 2, which runs Raft, the store and the control loops on a simulated runtime. They cover a
//! few seeds and the scripted scenarios. Use `swarmlite-sim --layer 2` to run many seeds.

use std::time::Duration;
use swarmlite_simulation::layer2::cpu_starvation::{self, StallSchedule};
use swarmlite_simulation::layer2::{run, scenarios};
use swarmlite_simulation::layer3::{Bug, RunOptions};
use swarmlite_simulation::trace;

#[test]
fn trace_depends_only_on_the_seed() {
    let trace = |seed| run(seed, RunOptions::default()).map_err(|f| f.to_string()).expect("the seed passes");
    let first = trace(1);
    assert_eq!(trace(1), first);
    assert_ne!(trace(2).fingerprint, first.fingerprint);
}

#[test]
fn sample_seeds_pass_with_faults_and_operations() {
    let steps_before = trace::steps();
    let mut operations = 0;
    let mut faults = 0;
    for seed in 100..106 {
        let summary = run(seed, RunOptions::default()).unwrap_or_else(|f| panic!("seed {seed}: {f}"));
        operations += summary.operations;
        faults += summary.faults.values().sum::<u64>();
    }
    assert!(operations > 100 && faults > 10, "{operations} operations, {faults} faults");
    assert!(trace::steps() - steps_before > operations as u64, "the watchdog sees too little progress");
}

/// About every fourth seed orphans a task.
#[test]
fn tasks_of_a_removed_node_are_orphaned() {
    let summary = |seed| run(seed, RunOptions::default()).unwrap_or_else(|f| panic!("seed {seed}: {f}"));
    assert!((0..50).any(|seed| !summary(seed).coverage.missing().contains(&"task orphaned")));
}

#[test]
fn drop_checks_bug_is_caught() {
    let caught = |seed| run(seed, RunOptions { print: false, bug: Some(Bug::DropChecks) }).is_err();
    assert!((0..20).any(caught));
}

#[test]
fn leave_data_silently_bug_is_caught() {
    let options = RunOptions { print: false, bug: Some(Bug::LeaveDataSilently) };
    assert!((0..50).any(|seed| run(seed, options).is_err_and(|f| f.to_string().contains("S51"))));
}

#[test]
fn plans_travel_bug_is_caught() {
    let caught = |seed| {
        run(seed, RunOptions { print: false, bug: Some(Bug::PlansTravel) })
            .is_err_and(|f| f.to_string().contains("S31"))
    };
    assert!((0..50).any(caught));
}

// Promise: raft-patience
#[test]
fn rotating_stalls_do_not_prevent_writes() {
    // The three managers take turns: each runs for 0.5 s while the other two are stalled. One round of turns is a
    // period of 1.5 s. A client repeatedly reads and then writes. Each of these operations takes two periods, because
    // each of its messages must wait for the receiver's turn.
    let schedule = StallSchedule { stall: Duration::from_secs(1), period: Duration::from_millis(1500) };
    let duration = Duration::from_secs(60);
    let run = |seed| cpu_starvation::run(seed, schedule, duration).unwrap_or_else(|f| panic!("seed {seed}: {f}"));
    let stats: Vec<_> = (0..4).map(run).collect();
    for user in stats.iter().flatten() {
        assert!(user.longest_gap <= Duration::from_secs(20) && user.writes >= 5, "{stats:#?}");
        assert!(user.latency_after <= Duration::from_secs(3) && user.leader_changes <= 6, "{stats:#?}");
    }
}

// Promise: L13
#[test]
fn connected_majority_elects_a_leader_in_every_topology() {
    let mut failures = Vec::new();
    for managers in [5, 7] {
        for seed in 0..3 {
            let found = scenarios::partial_partitions(seed, managers);
            failures.extend(found.iter().map(|failure| format!("{managers} managers, seed {seed}: {failure}")));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

// Promise: raft-patience
#[test]
fn leader_survives_a_short_stall_of_all_followers() {
    for seed in 0..3 {
        let (before, after) = scenarios::stall_followers(seed, Duration::from_millis(1500));
        assert_eq!(after, Some(before), "seed {seed}");
    }
}

/// Both followers crash, and the leader accepts a write that it cannot replicate. Then one follower returns. A majority
/// needs the vote of the old leader, which now has the longer log. No election can succeed until the old leader has
/// replicated that log to the follower.
#[test]
fn paused_leader_recovers_when_one_follower_returns() {
    for outage in 4..12 {
        let recovered = scenarios::restart_one_follower(outage, Duration::from_secs(outage), Duration::from_secs(3));
        assert!(recovered, "after an outage of {outage} s");
    }
}
