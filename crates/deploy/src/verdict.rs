//! Interprets the leader's report on a deployment, for a client that waits for it.

use docker_api::{DeploymentFailure, DeploymentProgress};
use model::RolloutState;

/// The outcome of a deployment, once the wait for it has ended. Version 0 is the state before the first version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It succeeded.
    Succeeded,
    /// It has no outcome yet, for example because it waits for a promotion.
    InProgress,
    /// Another deployment replaced it before it had an outcome.
    Superseded,
    /// It failed, and the stack returned to this version.
    RolledBack(u64),
    /// It failed, and the stack has not returned to this version.
    RollbackFailed(u64),
    /// It failed, and no rollback began.
    Failed,
}

impl Verdict {
    /// Returns the verdict. A state that this release does not know counts as a failure.
    pub fn of(progress: &DeploymentProgress) -> Verdict {
        match (RolloutState::parse(&progress.state), progress.restored) {
            (Some(RolloutState::Succeeded), _) => Verdict::Succeeded,
            (Some(RolloutState::InProgress), _) => Verdict::InProgress,
            (Some(RolloutState::Superseded), _) => Verdict::Superseded,
            (Some(RolloutState::RolledBack), Some(version)) => Verdict::RolledBack(version),
            (_, Some(version)) => Verdict::RollbackFailed(version),
            (_, None) => Verdict::Failed,
        }
    }
}

/// Returns whether the deployment has ended or needs a user.
pub fn is_settled(progress: &DeploymentProgress) -> bool {
    !RolloutState::parse(&progress.state).is_some_and(RolloutState::is_active)
        || !progress.awaiting_promotion.is_empty()
}

/// Returns the task or service whose log may explain a failure that came without log lines.
pub fn log_source<'a>(progress: &DeploymentProgress, failure: &'a DeploymentFailure) -> Option<&'a str> {
    // After a rollback, the service's log ends with the lines of the good version.
    let source =
        if failure.task_id.is_empty() && progress.restored.is_none() { &failure.service } else { &failure.task_id };
    let exists = progress.services.iter().any(|service| service.name == failure.service);
    (failure.lines.is_empty() && exists && !source.is_empty()).then_some(source.as_str())
}

/// Returns whether a failure adds nothing to those that the user has seen. The verdict about a service usually comes
/// from a task that was reported before, or from a later task that failed in the same way.
pub fn is_repeated(failure: &DeploymentFailure, seen: &[DeploymentFailure]) -> bool {
    let is_same = |own: &String, other: &String| !own.is_empty() && own == other;
    let has_same_cause = |earlier: &DeploymentFailure| {
        is_same(&failure.task_id, &earlier.task_id)
            || is_same(&failure.task_error, &earlier.task_error)
            || failure == earlier
    };
    let mut earlier = seen.iter().filter(|earlier| earlier.service == failure.service);
    earlier.any(|earlier| has_same_cause(earlier) && (failure.lines.is_empty() || !earlier.lines.is_empty()))
}

/// Returns the restored version, if the rollback left out a service that the user can still return to it.
pub fn partly_restored(progress: &DeploymentProgress) -> Option<u64> {
    let has_kept_service =
        progress.kept.iter().any(|kept| !kept.needs_newer && progress.services.iter().any(|s| s.name == kept.name));
    progress.restored.filter(|number| *number > 0 && has_kept_service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_follows_the_state_and_the_rollback() {
        for (state, restored, expected) in [
            (RolloutState::Succeeded.as_str(), None, Verdict::Succeeded),
            (RolloutState::InProgress.as_str(), None, Verdict::InProgress),
            (RolloutState::Superseded.as_str(), Some(1), Verdict::Superseded),
            (RolloutState::RolledBack.as_str(), Some(1), Verdict::RolledBack(1)),
            ("unknown", Some(1), Verdict::RollbackFailed(1)),
            ("unknown", None, Verdict::Failed),
        ] {
            let progress = DeploymentProgress { state: state.into(), restored, ..Default::default() };
            assert_eq!((Verdict::of(&progress), is_settled(&progress)), (expected, expected != Verdict::InProgress));
        }
    }

    #[test]
    fn failure_is_repeated_by_its_task_or_the_same_error() {
        let failure = |cause: &str, task: &str, error: &str| DeploymentFailure {
            service: "web".into(),
            cause: cause.into(),
            task_id: task.into(),
            task_error: error.into(),
            lines: Vec::new(),
        };
        let seen = [failure("has a failed task", "t1", "exit 1"), failure("has no node", "", "")];
        for (failure, expected) in [
            (failure("failed", "t1", ""), true),
            (failure("failed", "t2", "exit 1"), true),
            (failure("has no node", "", ""), true),
            (failure("failed", "t2", "unhealthy"), false),
            (failure("was removed", "", ""), false),
            (DeploymentFailure { service: "db".into(), ..seen[0].clone() }, false),
            (DeploymentFailure { lines: vec!["new".into()], ..seen[0].clone() }, false),
        ] {
            assert_eq!(is_repeated(&failure, &seen), expected, "{failure:?}");
        }
    }

    #[test]
    fn log_of_a_restored_service_explains_no_failure() {
        let web = docker_api::ServiceReport { name: "web".into(), ..Default::default() };
        for (task, restored, expected) in [("", None, Some("web")), ("", Some(1), None), ("t", Some(1), Some("t"))] {
            let progress = DeploymentProgress { services: vec![web.clone()], restored, ..Default::default() };
            let failure = DeploymentFailure { service: "web".into(), task_id: task.into(), ..Default::default() };
            assert_eq!(log_source(&progress, &failure), expected);
        }
    }
}
