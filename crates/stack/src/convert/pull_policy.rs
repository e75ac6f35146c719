//! Converts `pull_policy` and `pull_refresh_after`.

use super::reader::Section;
use crate::Dialect;
use std::time::Duration;

/// When a deployment asks the registry which image a service's tag names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PullPolicy {
    /// Every time, although the file does not ask for that.
    #[default]
    Unset,
    /// Every time.
    Always,
    /// Once in each period of this length.
    Every(Duration),
    /// Only if the stack does not run the tag yet.
    Missing,
    /// Never. The nodes must have the image.
    Never,
}

/// Reads a service's policy. `stack deploy` has none.
pub(super) fn read(dialect: Dialect, service: &mut Section<'_>) -> PullPolicy {
    if dialect == Dialect::Swarm {
        let reason = "only `swarmlite deploy` applies it; see `--resolve-image`";
        service.ignore(&[("pull_policy", reason), ("pull_refresh_after", reason)]);
        return PullPolicy::Unset;
    }
    let (policy, refresh_after) = (service.take("pull_policy"), service.take("pull_refresh_after"));
    if policy.as_ref().and_then(|policy| policy.scalar()).as_deref() == Some("refresh") {
        return refresh_after.and_then(|field| field.parse(every)).unwrap_or(PullPolicy::Missing);
    }
    if let Some(field) = refresh_after {
        field.note("is ignored without `pull_policy: refresh`");
    }
    policy.and_then(|field| field.parse(parse)).unwrap_or_default()
}

fn parse(text: &str) -> Result<PullPolicy, String> {
    match text {
        // `swarmlite deploy` builds every `build` section anyway.
        "" | "build" => Ok(PullPolicy::Unset),
        "always" => Ok(PullPolicy::Always),
        "missing" | "if_not_present" => Ok(PullPolicy::Missing),
        "never" => Ok(PullPolicy::Never),
        "daily" => every("1d"),
        "weekly" => every("1w"),
        _ => every(text.strip_prefix("every_").ok_or_else(|| {
            format!(
                "unknown policy `{text}`: expected `missing`, `always`, `never`, `build`, `daily`, `weekly` or \
                 `every_DURATION`"
            )
        })?),
    }
}

/// Parses a period. Unlike Compose's other durations, it can have weeks and days.
fn every(period: &str) -> Result<PullPolicy, String> {
    const UNITS: [(&str, u64); 5] = [("w", 7 * 86_400), ("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];
    let seconds = text::duration_terms(period).try_fold(0_u64, |total, (number, unit)| {
        let (_, length) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
        total.checked_add(number.parse::<u64>().ok()?.checked_mul(length)?)
    });
    match seconds.filter(|_| !period.is_empty()) {
        Some(0) => Ok(PullPolicy::Always),
        Some(seconds) => Ok(PullPolicy::Every(Duration::from_secs(seconds))),
        None => Err(format!("invalid period `{period}`: use whole numbers with w, d, h, m or s, such as `1d12h`")),
    }
}
