//! Fills in the fields of an update or a diagnosis that a daemon of release 0.2.0 or earlier reports only as text. The
//! texts are those of these releases, and must not change.

use crate::{Diagnosis, Exclusions, UpdateStatus};

impl UpdateStatus {
    pub(crate) fn with_details(mut self) -> UpdateStatus {
        if self.canary_phase.is_none() && self.canary_failure.is_none() && !self.old_tasks_kept {
            let phase = match self.message.as_str() {
                "canary: starting new tasks alongside the old ones" => Some("starting"),
                "canary: waiting for promotion" => Some("waiting"),
                "canary: comparing the new tasks with the old ones" => Some("analyzing"),
                message => message.starts_with("canary failed: ").then_some("paused"),
            };
            self.canary_phase = phase.map(str::to_owned);
            self.canary_failure = self.message.split_once("; canary failed: ").map(|(_, reason)| reason.to_owned());
            self.old_tasks_kept = self.message.contains(", but for ");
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
        assert!(status("update completed, but for 1 old task that goes on").old_tasks_kept);
        let why: Diagnosis = from_value(json!({"Lines": ["3 of 3", "canary analysis: no errors"]})).unwrap();
        assert_eq!(why.canary_analysis.as_deref(), Some("no errors"));
    }

    #[test]
    fn fields_take_precedence_over_the_message() {
        let status: UpdateStatus =
            from_value(json!({"Message": "canary failed: a, but for b", "CanaryPhase": "waiting"})).unwrap();
        assert_eq!((status.canary_phase.as_deref(), status.old_tasks_kept), (Some("waiting"), false));
    }
}
