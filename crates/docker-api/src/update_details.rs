//! Fills in the fields of an update or a diagnosis that a daemon of release 0.2.0 or earlier reports only as text. The
//! texts are those of these releases, and must not change.

use crate::{Diagnosis, Exclusions, UpdateStatus};
use model::ReleasedUpdate;

impl UpdateStatus {
    fn lacks_details(&self) -> bool {
        self.canary_phase.is_none() && self.canary_failure.is_none() && self.old_tasks_kept.is_none()
    }

    pub(crate) fn with_details(mut self) -> UpdateStatus {
        if self.lacks_details() {
            let released = ReleasedUpdate::classify(&self.message);
            self.canary_phase = released.canary_phase.map(str::to_owned);
            self.canary_failure = released.canary_failure.map(str::to_owned);
            self.old_tasks_kept = released.old_tasks_kept.then_some(true);
        }
        self
    }

    /// Sets `OldTasksKept` to false if a client would otherwise derive details from the message.
    pub fn unambiguous(mut self) -> UpdateStatus {
        if self.lacks_details() && ReleasedUpdate::classify(&self.message) != ReleasedUpdate::default() {
            self.old_tasks_kept = Some(false);
        }
        self
    }
}

impl Diagnosis {
    pub(crate) fn with_details(mut self) -> Diagnosis {
        if self.canary_analysis.is_none() {
            let analysis = self.lines.iter().find_map(|line| line.strip_prefix("canary analysis: "));
            self.canary_analysis = analysis.map(str::to_owned);
        }
        let runs_nowhere =
            |line: &String| line.starts_with("it runs on 0 of 0 nodes") || line.starts_with("done on 0 of 0 nodes");
        if self.exclusions.is_none() && self.update.is_empty() && self.lines.first().is_some_and(runs_nowhere) {
            let line = self.lines.iter().find(|line| line.starts_with("left out: "));
            self.exclusions =
                line.map(|line| Exclusions { message: line.clone(), is_provisional: line.contains(": down") });
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn texts_of_earlier_releases_are_classified() {
        let status = |message: &str| from_value::<UpdateStatus>(json!({"Message": message})).unwrap();
        assert_eq!(status("canary: waiting for promotion").canary_phase.as_deref(), Some("waiting"));
        assert_eq!(status("canary failed: exited").canary_phase.as_deref(), Some("paused"));
        assert_eq!(status("canary failed: exited").canary_failure, None);
        assert_eq!(status("rollback completed; canary failed: slow").canary_failure.as_deref(), Some("slow"));
        assert_eq!(status("update completed, but for 1 old task that goes on").old_tasks_kept, Some(true));
        let why: Diagnosis = from_value(json!({"Lines": ["3 of 3", "canary analysis: no errors"]})).unwrap();
        assert_eq!(why.canary_analysis.as_deref(), Some("no errors"));
    }

    #[test]
    fn fields_take_precedence_over_the_message() {
        let status: UpdateStatus =
            from_value(json!({"Message": "canary failed: a, but for b", "CanaryPhase": "waiting"})).unwrap();
        assert_eq!((status.canary_phase.as_deref(), status.old_tasks_kept), (Some("waiting"), None));
    }

    #[test]
    fn message_of_this_release_is_never_classified() {
        for (message, marker) in [("update completed", None), ("canary failed: a, but for b", Some(false))] {
            let sent = UpdateStatus { message: message.into(), ..UpdateStatus::default() }.unambiguous();
            assert_eq!(sent.old_tasks_kept, marker);
            assert_eq!(from_value::<UpdateStatus>(serde_json::to_value(&sent).unwrap()).unwrap(), sent);
        }
    }
}
