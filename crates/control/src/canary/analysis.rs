//! Compares what clients experience on the canaries with what they experience on the stable (old) tasks.
//!
//! Each check compares a proportion of requests in the two groups: those that fail, are rejected, hang, are abandoned,
//! or are slow. If the canaries' proportion exceeds the stable one by more than a tolerance, a regression is
//! *suspected*, and the promotion waits for more requests. Each proportion also has a confidence interval (the Wilson
//! score interval). If the gap between the two intervals exceeds the tolerance too, the regression is *significant*,
//! and the deployment is rolled back.

use super::policy::{AutoPromotion, TimeoutAction};
use super::traffic::TrafficComparison;
use model::{LatencyHistogram, RequestCounts};
use std::time::Duration;

/// The z-score of the confidence intervals. It is high because the analysis runs every second, and each run could
/// produce a false positive.
const Z: f64 = 3.0;
/// The canaries must serve at least this many requests before a regression can be significant.
const SIGNIFICANT_REQUESTS_MIN: u64 = 20;
/// The increase in latency that is always tolerated, because differences between nodes can cause it.
const LATENCY_NOISE: Duration = Duration::from_millis(25);
/// The tolerated increase in the proportion of slow requests.
const SLOW_TOLERANCE: f64 = 0.05;
/// The least tolerated increase in the proportion of rejected requests. Clients cause most of these, so it varies more.
const REJECTED_TOLERANCE_MIN: f64 = 0.1;
/// The tolerated increase of silent and abandoned requests, relative to their proportion on the stable tasks. Such
/// requests are normal for long polling and event streams.
const SILENT_NOISE: f64 = 0.25;
/// The index of the shortest stall bound at which a request counts as hanging.
const FIRST_HANG: usize = 1;

/// The result of an analysis, with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnalysisResult {
    /// More time or more requests are needed.
    Continue(String),
    /// The canaries passed.
    Promote(String),
    /// The canaries failed.
    RollBack(String),
}

/// A metric in which the canaries are worse than the tolerance allows.
struct Regression {
    is_significant: bool,
    description: String,
}

/// Evaluates the requests that arrived during `elapsed`.
pub fn analyze(policy: &AutoPromotion, traffic: &TrafficComparison, elapsed: Duration) -> AnalysisResult {
    let (canary, stable) = (&traffic.canary, &traffic.stable);
    let tolerance = policy.error_increase / 100.0;
    let failed = "failed with a 5xx status, a gRPC error or an incomplete response";
    let rejected = "were rejected with a 4xx status or a gRPC error";
    let mut found = vec![
        regression(Proportion::both(traffic, |c| c.errors), tolerance, failed),
        regression(Proportion::both(traffic, |c| c.rejected), tolerance.max(REJECTED_TOLERANCE_MIN), rejected),
    ];
    // Delays are evaluated only once `policy.after` has elapsed, because new tasks are often slow until their caches
    // are warm.
    if elapsed >= policy.after {
        found.extend(silence_regressions(traffic, tolerance));
        found.push(policy.latency_increase.and_then(|percent| latency_regression(traffic, percent)));
    }
    let has_enough = canary.requests.min(stable.requests) >= policy.min_requests;
    let has_timed_out = elapsed >= policy.timeout;
    if let Some(worst) = found.into_iter().flatten().min_by_key(|found| !found.is_significant) {
        let must_decide = has_timed_out && (has_enough || policy.on_timeout != TimeoutAction::Wait);
        return if worst.is_significant || must_decide {
            AnalysisResult::RollBack(worst.description)
        } else {
            AnalysisResult::Continue(format!(
                "{}; waiting for more requests, because the difference is not yet statistically significant",
                worst.description
            ))
        };
    }
    if elapsed < policy.after {
        let left = policy.after.saturating_sub(elapsed).as_secs().max(1);
        return AnalysisResult::Continue(format!("{left}s left; {traffic}"));
    }
    // In a burst, enough requests can succeed before the others have waited long enough to count as hanging.
    let undecided = canary.started.saturating_sub(canary.requests).saturating_sub(canary.stalled[FIRST_HANG]);
    if has_enough && !has_timed_out && Proportion::of(undecided, canary.started).observed > SLOW_TOLERANCE {
        return AnalysisResult::Continue(format!("{undecided} requests to the canaries have no response yet"));
    }
    if has_enough {
        return AnalysisResult::Promote(traffic.to_string());
    }
    let too_few = format!(
        "too few requests: the canaries served {} and the old tasks {}, but each version must serve {} \
         (requests= in --update-canary-auto-promote)",
        canary.requests, stable.requests, policy.min_requests
    );
    match policy.on_timeout {
        TimeoutAction::Promote if has_timed_out => {
            AnalysisResult::Promote(format!("the analysis timed out with {too_few}"))
        }
        TimeoutAction::Rollback if has_timed_out => {
            AnalysisResult::RollBack(format!("the analysis timed out with {too_few}"))
        }
        _ => AnalysisResult::Continue(too_few),
    }
}

/// Prevents a promotion if the canaries served no requests, although their traffic share (`percent`) should have given
/// them many. This happens if a canary does not listen on the route's port, because the proxies then skip it. Such a
/// canary causes no errors, so the error check would miss it.
pub(crate) fn check_served(
    policy: &AutoPromotion,
    traffic: &TrafficComparison,
    percent: u8,
    elapsed: Duration,
) -> Option<AnalysisResult> {
    let total = traffic.stable.requests;
    let is_reached = traffic.canary.requests > 0 || traffic.canary.stalled[FIRST_HANG] > 0;
    if is_reached || total.saturating_mul(percent.into()) / 100 < SIGNIFICANT_REQUESTS_MIN {
        return None;
    }
    let reason = format!("the canaries served none of {total} requests; check that they listen on the route's port");
    Some(if elapsed >= policy.timeout { AnalysisResult::RollBack(reason) } else { AnalysisResult::Continue(reason) })
}

/// Compares the proportions of requests that hang, and of those that clients gave up. The canaries' requests that
/// reached a stall bound are compared with the stable ones that reached half of it. A service whose usual delay is
/// close to a bound therefore does not fail by chance.
fn silence_regressions(traffic: &TrafficComparison, tolerance: f64) -> Vec<Option<Regression>> {
    let TrafficComparison { canary, stable } = traffic;
    let compare = |on_canary: u64, on_stable: u64, symptom: &str| {
        let [canary, stable] = [(on_canary, canary), (on_stable, stable)]
            .map(|(part, counts)| Proportion::of(part, counts.started.max(counts.requests)));
        regression([canary, stable], tolerance + stable.observed * SILENT_NOISE, symptom)
    };
    let hangs = RequestCounts::STALL_BOUNDS.iter().enumerate().skip(FIRST_HANG).map(|(at, bound)| {
        compare(canary.stalled[at], stable.stalled[at - 1], &format!("hung for {} s or more", bound.as_secs()))
    });
    hangs.chain([compare(canary.abandoned, stable.abandoned, "were given up while the client waited")]).collect()
}

/// Compares the proportions of slow requests. Comparing the 95th percentiles would be unreliable: if about 5% of a
/// service's requests are much slower than the rest, that percentile jumps between fast and slow values.
fn latency_regression(traffic: &TrafficComparison, percent: u32) -> Option<Regression> {
    let baseline = traffic.stable.latency.quantile(0.95)?;
    let limit = baseline.saturating_add((baseline.saturating_mul(percent) / 100).max(LATENCY_NOISE));
    let bucket = LatencyHistogram::bucket_of(limit);
    let symptom = format!("took longer than {} ms", LatencyHistogram::BOUNDS_MS.get(bucket)?);
    let slow = |counts: &RequestCounts| counts.latency.0.iter().skip(bucket + 1).copied().fold(0, u64::saturating_add);
    regression(Proportion::both(traffic, slow), SLOW_TOLERANCE, &symptom)
}

fn regression([canary, stable]: [Proportion; 2], tolerance: f64, symptom: &str) -> Option<Regression> {
    (canary.observed - stable.observed > tolerance).then(|| Regression {
        is_significant: canary.total >= SIGNIFICANT_REQUESTS_MIN && canary.low - stable.high > tolerance,
        description: format!(
            "{:.1}% of {} requests to the canaries {symptom}, compared with {:.1}% of {} to the old tasks",
            canary.observed * 100.0,
            canary.total,
            stable.observed * 100.0,
            stable.total
        ),
    })
}

/// An observed proportion and its Wilson score interval.
#[derive(Clone, Copy)]
struct Proportion {
    total: u64,
    low: f64,
    observed: f64,
    high: f64,
}

impl Proportion {
    /// Returns the proportions of affected responses on the canaries and on the stable tasks.
    fn both(traffic: &TrafficComparison, affected: impl Fn(&RequestCounts) -> u64) -> [Proportion; 2] {
        [&traffic.canary, &traffic.stable].map(|counts| Proportion::of(affected(counts), counts.requests))
    }

    fn of(part: u64, count: u64) -> Proportion {
        let (part, total) = (part.min(count) as f64, count as f64);
        let observed = part / total.max(1.0);
        let center = (part + Z * Z / 2.0) / (total + Z * Z);
        let margin = Z * (part * (1.0 - observed) + Z * Z / 4.0).sqrt() / (total + Z * Z);
        Proportion { total: count, low: center - margin, observed, high: center + margin }
    }
}
