//! The facts that the message of an update status describes, and their recovery from a status of an earlier release.

use crate::{CanaryPhase, UpdateStatus};
use serde::{Deserialize, Deserializer, Serialize};

/// What an [`UpdateStatus`] reports beyond its state. Decisions read these fields, never the message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateDetails {
    /// The phase that the canary deployment has reached. Unlike the phase that is derived from the tasks, it does not
    /// return to `Starting` while a canary is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary_phase: Option<CanaryPhase>,
    /// Why the canaries failed, if that caused this rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary_failure: Option<String>,
    /// Whether the update completed with old tasks still running, because their replacements failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub old_tasks_kept: bool,
}

impl UpdateDetails {
    /// Classifies a message of release 0.2.0 or earlier. The texts are those of these releases, and must not change.
    fn of_earlier_release(message: &str) -> UpdateDetails {
        let canary_phase = match message {
            "canary: starting new tasks alongside the old ones" => Some(CanaryPhase::Starting),
            "canary: waiting for promotion" => Some(CanaryPhase::Waiting),
            "canary: comparing the new tasks with the old ones" => Some(CanaryPhase::Analyzing),
            _ => message.starts_with("canary failed: ").then_some(CanaryPhase::Paused),
        };
        let canary_failure = message.split_once("; canary failed: ").map(|(_, reason)| reason.to_owned());
        UpdateDetails { canary_phase, canary_failure, old_tasks_kept: message.contains(", but for ") }
    }
}

/// Decodes a stored status. A manager of an earlier release writes no details, and drops them when it rewrites a
/// service.
pub(crate) fn decode_status<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<UpdateStatus>, D::Error> {
    let mut status = Option::<UpdateStatus>::deserialize(deserializer)?;
    if let Some(status) = status.as_mut().filter(|status| status.details == UpdateDetails::default()) {
        status.details = UpdateDetails::of_earlier_release(&status.message);
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_earlier_releases_are_classified() {
        for (message, canary_phase, failure, old_tasks_kept) in [
            ("update in progress; canary promoted: manually requested", None, None, false),
            ("canary: starting new tasks alongside the old ones", Some(CanaryPhase::Starting), None, false),
            ("canary: waiting for promotion", Some(CanaryPhase::Waiting), None, false),
            ("canary: comparing the new tasks with the old ones", Some(CanaryPhase::Analyzing), None, false),
            ("canary failed: too slow", Some(CanaryPhase::Paused), None, false),
            ("update rolled back; canary failed: too slow", None, Some("too slow"), false),
            ("update completed, but for 1 old task that goes on, as what was to replace it failed", None, None, true),
        ] {
            let expected = UpdateDetails { canary_phase, canary_failure: failure.map(str::to_owned), old_tasks_kept };
            assert_eq!(UpdateDetails::of_earlier_release(message), expected, "{message}");
        }
    }
}
