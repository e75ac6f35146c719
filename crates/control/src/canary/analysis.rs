//! Compares the canaries' error rate and latency with those of the stable (old) tasks.
//!
//! The error check compares the proportion of failed requests in the two groups. The latency check compares the
//! proportion of slow requests. If the canaries' proportion exceeds the stable one by more than a tolerance, a
//! regression is *suspected*, and the promotion waits for more requests. Each proportion also has a confidence interval
//! (the Wilson score interval). If the gap between the two intervals exceeds the tolerance too, the regression is
//! *significant*, and the deployment is rolled back.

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
    let errors = regression(traffic, policy.error_increase / 100.0, "failed with a 5xx status", |c| c.errors);
    // Latency is evaluated only once `policy.after` has elapsed, because new tasks are often slow until their caches
    // are warm.
    let latency = policy.latency_increase.filter(|_| elapsed >= policy.after);
    let latency = latency.and_then(|percent| latency_regression(traffic, percent));
    let has_enough = canary.requests.min(stable.requests) >= policy.min_requests;
    let has_timed_out = elapsed >= policy.timeout;
    if let Some(worst) = errors.into_iter().chain(latency).min_by_key(|found| !found.is_significant) {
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
    if traffic.canary.requests > 0 || total.saturating_mul(percent.into()) / 100 < SIGNIFICANT_REQUESTS_MIN {
        return None;
    }
    let reason = format!("the canaries served none of {total} requests; check that they listen on the route's port");
    Some(if elapsed >= policy.timeout { AnalysisResult::RollBack(reason) } else { AnalysisResult::Continue(reason) })
}

/// Compares the proportions of slow requests. Comparing the 95th percentiles would be unreliable: if about 5% of a
/// service's requests are much slower than the rest, that percentile jumps between fast and slow values.
fn latency_regression(traffic: &TrafficComparison, percent: u32) -> Option<Regression> {
    let baseline = traffic.stable.latency.quantile(0.95)?;
    let limit = baseline.saturating_add((baseline.saturating_mul(percent) / 100).max(LATENCY_NOISE));
    let bucket = LatencyHistogram::bucket_of(limit);
    let symptom = format!("took longer than {} ms", LatencyHistogram::BOUNDS_MS.get(bucket)?);
    let slow = |counts: &RequestCounts| counts.latency.0.iter().skip(bucket + 1).copied().fold(0, u64::saturating_add);
    regression(traffic, SLOW_TOLERANCE, &symptom, slow)
}

fn regression(
    traffic: &TrafficComparison,
    tolerance: f64,
    symptom: &str,
    affected: impl Fn(&RequestCounts) -> u64,
) -> Option<Regression> {
    let [canary, stable] = [&traffic.canary, &traffic.stable].map(|c| Proportion::of(affected(c), c.requests));
    (canary.observed - stable.observed > tolerance).then(|| Regression {
        is_significant: traffic.canary.requests >= SIGNIFICANT_REQUESTS_MIN && canary.low - stable.high > tolerance,
        description: format!(
            "{:.1}% of {} requests to the canaries {symptom}, compared with {:.1}% of {} to the old tasks",
            canary.observed * 100.0,
            traffic.canary.requests,
            stable.observed * 100.0,
            traffic.stable.requests
        ),
    })
}

/// An observed proportion and its Wilson score interval.
struct Proportion {
    low: f64,
    observed: f64,
    high: f64,
}

impl Proportion {
    fn of(part: u64, total: u64) -> Proportion {
        let (part, total) = (part.min(total) as f64, total as f64);
        let observed = part / total.max(1.0);
        let center = (part + Z * Z / 2.0) / (total + Z * Z);
        let margin = Z * (part * (1.0 - observed) + Z * Z / 4.0).sqrt() / (total + Z * Z);
        Proportion { low: center - margin, observed, high: center + margin }
    }
}
