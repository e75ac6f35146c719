//! The canary settings of a service, which are stored in its labels.

use crate::backup_settings::parse_duration;
use model::{ServiceName, ServiceSpec};
use std::collections::BTreeSet;
use std::time::Duration;

/// The label with the number of canaries.
pub const COUNT_LABEL: &str = labels::UPDATE_CANARY;
/// The label with the percentage of routed requests that go to the canaries.
pub const TRAFFIC_LABEL: &str = labels::UPDATE_CANARY_TRAFFIC;
/// The label with the options of automatic promotion.
pub const AUTO_PROMOTE_LABEL: &str = labels::UPDATE_CANARY_AUTO_PROMOTE;

/// The maximum number of canaries. Their IDs are stored in the service and sent to every proxy.
const COUNT_MAX: u64 = 1000;

/// The canary settings of a service.
#[derive(Debug, Clone, PartialEq)]
pub struct CanaryPolicy {
    /// The number of canaries, limited to the replica count.
    pub count: u64,
    /// The percentage of routed requests that go to the canaries. The default is the canaries' share of all tasks.
    pub traffic_percent: u8,
    /// The options of automatic promotion, or `None` if promotion is manual.
    pub auto_promotion: Option<AutoPromotion>,
}

/// The conditions for promoting canaries automatically.
#[derive(Debug, Clone, PartialEq)]
pub struct AutoPromotion {
    /// The minimum duration of the analysis, which compares the canaries with the stable (old) tasks.
    pub after: Duration,
    /// The number of requests that the canaries and the stable tasks must each have served.
    pub min_requests: u64,
    /// The tolerated increase of the share of requests that fail or hang, in percentage points.
    pub error_increase: f64,
    /// The tolerated increase of latency, in percent of the stable tasks' 95th percentile. `None` ignores latency.
    pub latency_increase: Option<u32>,
    /// How long an analysis may remain inconclusive.
    pub timeout: Duration,
    /// The action if too few requests have arrived by the timeout.
    pub on_timeout: TimeoutAction,
}

/// The action for an analysis that received too few requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutAction {
    /// Waits until more requests arrive, or until a user promotes or rolls back the update.
    Wait,
    /// Promotes the canaries.
    Promote,
    /// Rolls the update back.
    Rollback,
}

/// The reason why a request about canaries is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CanaryError {
    /// A label, and the reason why its value is invalid.
    #[error("invalid service label {0} ({flag}): {1}", flag = flag_of(.0))]
    InvalidLabel(&'static str, String),
    /// A service, and the reason why it cannot run canaries.
    #[error(
        "service {0} cannot use canaries: {1}; to update without them, use --update-canary 0 (the label swarmlite.update.canary)"
    )]
    Unsupported(ServiceName, String),
    /// A service, and the reason why it cannot be promoted now.
    #[error("cannot promote service {0}: {1}; see `swarmlite service why {0}`")]
    NotPromotable(ServiceName, &'static str),
}

/// Returns the flag that sets a canary label.
fn flag_of(label: &str) -> String {
    label.replace("swarmlite.update.", "--update-")
}

/// Quotes the start of an invalid value.
fn quote(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(64)])
}

// === impl CanaryPolicy ===

impl CanaryPolicy {
    /// Returns the settings of a service, or `None` if its updates use no canaries or its settings are invalid.
    pub fn of(spec: &ServiceSpec) -> Option<CanaryPolicy> {
        CanaryPolicy::parse(spec).ok().flatten()
    }

    /// Parses the labels. The traffic and promotion labels are accepted even if the canary count is 0. This lets a user
    /// skip the canaries for one update and keep those labels.
    pub(crate) fn parse(spec: &ServiceSpec) -> Result<Option<CanaryPolicy>, CanaryError> {
        let label = |name: &str| spec.labels.get(name).map(|text| text.trim());
        let number = |name: &'static str, text: &str, max: u64| {
            let invalid = || CanaryError::InvalidLabel(name, format!("expected 0 to {max}, but got {}", quote(text)));
            text.parse::<u64>().ok().filter(|n| *n <= max).ok_or_else(invalid)
        };
        let requested = number(COUNT_LABEL, label(COUNT_LABEL).unwrap_or("0"), COUNT_MAX)?;
        let traffic = label(TRAFFIC_LABEL).map(|text| number(TRAFFIC_LABEL, text.trim_end_matches('%'), 100));
        let traffic = traffic.transpose()?;
        let invalid = |reason: String| CanaryError::InvalidLabel(AUTO_PROMOTE_LABEL, reason);
        let auto_promotion = label(AUTO_PROMOTE_LABEL).filter(|text| !matches!(*text, "off" | "false"));
        let auto_promotion = auto_promotion.map(AutoPromotion::parse).transpose().map_err(invalid)?;
        if label(COUNT_LABEL).is_none() && (traffic.is_some() || auto_promotion.is_some()) {
            let orphan = if traffic.is_some() { TRAFFIC_LABEL } else { AUTO_PROMOTE_LABEL };
            return Err(CanaryError::InvalidLabel(orphan, format!("it requires {COUNT_LABEL} (--update-canary)")));
        }
        if requested == 0 {
            return Ok(None);
        }
        let needs_requests = |auto: &AutoPromotion| auto.min_requests > 0 && auto.on_timeout != TimeoutAction::Promote;
        let can_compare = spec.has_routes() && !matches!(traffic, Some(0 | 100));
        if auto_promotion.as_ref().is_some_and(needs_requests) && !can_compare {
            let remedy = match (spec.has_routes(), traffic) {
                (true, _) => "set --update-canary-traffic between 1 and 99",
                (false, Some(0 | 100)) => "add a route and set --update-canary-traffic between 1 and 99",
                (false, _) => "add a route",
            };
            return Err(invalid(format!(
                "automatic promotion needs an HTTP route that sends requests to both the canaries and the old tasks; \
                 {remedy}, or promote after a fixed time with --update-canary-auto-promote requests=0,after=5m"
            )));
        }
        let replicas = spec.replicas().unwrap_or(0);
        let count = requested.min(replicas);
        let percent = traffic.unwrap_or_else(|| (100 * count).div_ceil(replicas.saturating_add(count).max(1)));
        Ok(Some(CanaryPolicy { count, traffic_percent: u8::try_from(percent).unwrap_or(100), auto_promotion }))
    }
}

// === impl AutoPromotion ===

impl Default for AutoPromotion {
    fn default() -> Self {
        AutoPromotion {
            after: Duration::from_secs(5 * 60),
            min_requests: 100,
            error_increase: 2.0,
            latency_increase: Some(100),
            timeout: Duration::from_secs(30 * 60),
            on_timeout: TimeoutAction::Wait,
        }
    }
}

impl AutoPromotion {
    fn parse(text: &str) -> Result<AutoPromotion, String> {
        let mut auto = AutoPromotion::default();
        if matches!(text, "on" | "true") {
            return Ok(auto);
        }
        let mut seen = BTreeSet::new();
        for option in text.split(',').map(str::trim) {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            auto.set(key, value)
                .map_err(|expected| format!("invalid option {}: expected {expected}", quote(option)))?;
            if !seen.insert(key) {
                return Err(format!("the option {key} is set twice"));
            }
        }
        if seen.contains("timeout") && auto.timeout < auto.after {
            return Err("the option `timeout` must be at least as long as `after`".into());
        }
        auto.timeout = auto.timeout.max(auto.after);
        Ok(auto)
    }

    /// Sets one option. The error describes the expected input.
    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let duration = || parse_duration(value).ok_or("a duration such as 90s or 10m");
        let percent = value.trim_end_matches('%');
        match (key, value) {
            ("after", _) => self.after = duration()?,
            ("timeout", _) => self.timeout = duration()?,
            ("requests", _) => self.min_requests = value.parse().ok().ok_or("a number of requests")?,
            ("errors", _) => {
                let points = percent.parse::<f64>().ok().filter(|points| (0.0..=100.0).contains(points));
                self.error_increase = points.ok_or("percentage points from 0 to 100")?;
            }
            ("latency", "off") => self.latency_increase = None,
            ("latency", _) => self.latency_increase = Some(percent.parse().ok().ok_or("a percentage, or off")?),
            ("on-timeout", "wait") => self.on_timeout = TimeoutAction::Wait,
            ("on-timeout", "promote") => self.on_timeout = TimeoutAction::Promote,
            ("on-timeout", "rollback") => self.on_timeout = TimeoutAction::Rollback,
            ("on-timeout", _) => return Err("wait, promote or rollback"),
            _ => return Err("on, off, or a list of after=, requests=, errors=, latency=, timeout= and on-timeout="),
        }
        Ok(())
    }
}
