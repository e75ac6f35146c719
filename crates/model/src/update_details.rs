//! The facts that the message of an update status describes, and their recovery from a status of an earlier release.

use crate::{CanaryPhase, ReleasedUpdate, Timestamp, UpdateState, UpdateStatus};
use serde::{Deserialize, Serialize};

/// The structured details of an [`UpdateStatus`]. Code must read these fields instead of parsing the message.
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
    fn of_earlier_release(message: &str) -> UpdateDetails {
        let ReleasedUpdate { canary_phase, canary_failure, old_tasks_kept } = ReleasedUpdate::classify(message);
        let phases = [CanaryPhase::Starting, CanaryPhase::Waiting, CanaryPhase::Analyzing, CanaryPhase::Paused];
        let canary_phase = phases.into_iter().find(|phase| Some(phase.as_str()) == canary_phase);
        UpdateDetails { canary_phase, canary_failure: canary_failure.map(str::to_owned), old_tasks_kept }
    }
}

/// An [`UpdateStatus`] as any release stores it. A manager of an earlier release writes no details, and drops them when
/// it rewrites a service.
#[derive(Deserialize)]
pub(crate) struct StoredStatus {
    state: UpdateState,
    started_at: Timestamp,
    completed_at: Option<Timestamp>,
    message: String,
    spec_version: u64,
    #[serde(default)]
    details: Option<UpdateDetails>,
}

impl From<StoredStatus> for UpdateStatus {
    fn from(stored: StoredStatus) -> UpdateStatus {
        let StoredStatus { state, started_at, completed_at, message, spec_version, details } = stored;
        let details = details.unwrap_or_else(|| UpdateDetails::of_earlier_release(&message));
        UpdateStatus { state, started_at, completed_at, message, spec_version, details }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_classified_only_if_the_details_are_absent() {
        let status = UpdateStatus {
            state: UpdateState::Updating,
            started_at: Timestamp(1),
            completed_at: None,
            message: "canary: waiting for promotion".into(),
            spec_version: 2,
            details: UpdateDetails::default(),
        };
        let mut bytes = crate::persisted::encode(&status).unwrap();
        assert_eq!(crate::persisted::decode::<UpdateStatus>(&bytes).unwrap(), status);
        // Renaming the key makes the field absent.
        let key = bytes.windows(7).position(|window| window == b"details").unwrap();
        bytes[key] = b'x';
        let earlier: UpdateStatus = crate::persisted::decode(&bytes).unwrap();
        assert_eq!(earlier.details.canary_phase, Some(CanaryPhase::Waiting));
    }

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
