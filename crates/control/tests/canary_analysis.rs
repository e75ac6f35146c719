//! Tests of canary analysis, which decides whether to promote an update, roll it back or keep waiting. The analysis
//! compares the error rate and latency of the canaries (new spec) with those of the stable tasks (previous spec).

use model::{LatencyHistogram, RequestCounts};
use std::time::Duration;
use swarmlite_control::canary::{AnalysisResult, AutoPromotion, TimeoutAction, TrafficComparison, analyze};

/// Returns the counters for the given numbers of errors and total requests. Every request took 10 ms.
fn failing(errors: u64, requests: u64) -> RequestCounts {
    RequestCounts { errors, ..slow(0, 0, requests) }
}

/// Returns the counters for the given number of successful requests. The first `count` requests each took `millis`
/// milliseconds, and the rest took 10 ms.
fn slow(count: u64, millis: u64, requests: u64) -> RequestCounts {
    let mut counts = RequestCounts::default();
    (0..requests).for_each(|n| counts.record(Duration::from_millis(if n < count { millis } else { 10 }), false));
    counts
}

/// Returns the decisions after 1 minute, 5 minutes (the default analysis period) and 30 minutes (the default timeout).
fn results(policy: &AutoPromotion, canary: RequestCounts, stable: RequestCounts) -> String {
    let traffic = TrafficComparison { canary, stable };
    let result = |minutes: u64| match analyze(policy, &traffic, Duration::from_secs(minutes * 60)) {
        AnalysisResult::Continue(_) => "wait",
        AnalysisResult::Promote(_) => "promote",
        AnalysisResult::RollBack(_) => "rollback",
    };
    [1, 5, 30].map(result).join(" ")
}

// Promise: canary-analysis
#[test]
fn only_regressions_are_rolled_back() {
    let latency = LatencyHistogram([u64::MAX; LatencyHistogram::BUCKETS]);
    let saturated = RequestCounts { requests: u64::MAX, errors: u64::MAX, latency, ..Default::default() };
    for (name, canary, stable, expected) in [
        ("equal", failing(0, 100), failing(0, 300), "wait promote promote"),
        ("one error", failing(1, 100), failing(0, 300), "wait promote promote"),
        ("20% errors", failing(20, 100), failing(0, 300), "rollback rollback rollback"),
        ("few requests, all fail", failing(20, 20), failing(0, 60), "rollback rollback rollback"),
        ("the first request fails", failing(1, 1), failing(0, 300), "wait wait wait"),
        ("a shared outage", failing(310, 1000), failing(900, 3000), "wait promote promote"),
        ("inconclusive error rate", failing(4, 100), failing(0, 300), "wait wait rollback"),
        ("no baseline", failing(0, 500), failing(0, 0), "wait wait wait"),
        ("much slower", slow(200, 300, 200), failing(0, 600), "wait rollback rollback"),
        ("slightly slower", slow(200, 30, 200), failing(0, 600), "wait promote promote"),
        ("the same slow page", slow(55, 2000, 1000), slow(140, 2000, 3000), "wait promote promote"),
        ("saturated counters", saturated.clone(), saturated, "wait promote promote"),
    ] {
        assert_eq!(results(&AutoPromotion::default(), canary, stable), expected, "{name}");
    }
}

#[test]
fn thresholds_are_configurable() {
    let lenient = AutoPromotion { error_increase: 25.0, latency_increase: None, ..AutoPromotion::default() };
    let canary = RequestCounts { errors: 40, ..slow(200, 300, 200) };
    assert_eq!(results(&lenient, canary, failing(0, 600)), "wait promote promote");
}

#[test]
fn timeout_action_handles_too_few_requests() {
    for (on_timeout, errors, expected) in [
        (TimeoutAction::Wait, 0, "wait wait wait"),
        (TimeoutAction::Promote, 0, "wait wait promote"),
        (TimeoutAction::Promote, 5, "wait wait rollback"),
        (TimeoutAction::Rollback, 0, "wait wait rollback"),
    ] {
        let policy = AutoPromotion { on_timeout, ..AutoPromotion::default() };
        assert_eq!(results(&policy, failing(errors, 5), failing(0, 15)), expected, "{on_timeout:?}");
    }
}

// Promise: canary-outcome
#[test]
fn hanging_and_rejected_requests_are_regressions() {
    let hanging = |stalled, answered, started| RequestCounts { stalled, started, ..failing(0, answered) };
    let (healthy, policy) = (|| failing(0, 600), AutoPromotion { latency_increase: None, ..AutoPromotion::default() });
    let polling = |count| hanging([count, count, count, count, 0, 0], count - 20, count);
    for (name, canary, stable, expected) in [
        ("half hang", hanging([100; 6], 100, 200), healthy(), "wait rollback rollback"),
        ("all hang", hanging([200; 6], 0, 200), healthy(), "wait rollback rollback"),
        ("bodies hang", hanging([200; 6], 200, 200), healthy(), "wait rollback rollback"),
        ("a burst is not answered yet", hanging([0; 6], 100, 200), healthy(), "wait wait promote"),
        ("long polling", polling(200), polling(600), "wait promote promote"),
        ("long polls hang", hanging([200, 200, 200, 200, 100, 100], 100, 200), polling(600), "wait rollback rollback"),
        (
            "both take about 5 s",
            hanging([200, 200, 0, 0, 0, 0], 200, 200),
            hanging([600, 0, 0, 0, 0, 0], 600, 600),
            "wait promote promote",
        ),
        ("clients give up", RequestCounts { abandoned: 100, ..failing(0, 200) }, healthy(), "wait rollback rollback"),
        ("all rejected", RequestCounts { rejected: 200, ..failing(0, 200) }, healthy(), "rollback rollback rollback"),
        ("a few rejected", RequestCounts { rejected: 10, ..failing(0, 200) }, healthy(), "wait promote promote"),
    ] {
        assert_eq!(results(&policy, canary, stable), expected, "{name}");
    }
}
