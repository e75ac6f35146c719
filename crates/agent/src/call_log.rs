//! Logs the failed engine calls of one task, without repeating a line at every retry.

use engine::EngineError;
use model::TaskId;
use seams::RetryLog;
use std::fmt::Debug;

/// The action that failed last, and its failures.
#[derive(Debug)]
pub(crate) struct CallLog<A>(Option<(A, RetryLog)>);

impl<A: Copy + PartialEq + Debug> CallLog<A> {
    pub(crate) fn new() -> CallLog<A> {
        CallLog(None)
    }

    pub(crate) fn failed(&mut self, task: &TaskId, action: A, error: &EngineError) {
        if let Some(error) = self.line_for(action, error) {
            tracing::info!(%task, ?action, "engine call failed: {error}");
        }
    }

    /// Only the action that failed can end an outage, because a runner inspects its container between retries.
    pub(crate) fn succeeded(&mut self, task: &TaskId, action: A) {
        let ended = self.0.take_if(|(failing, _)| *failing == action);
        if let Some(outage) = ended.and_then(|(_, mut log)| log.succeeded()) {
            tracing::info!(%task, ?action, "engine call succeeded {outage}");
        }
    }

    fn line_for(&mut self, action: A, error: &EngineError) -> Option<String> {
        self.0.take_if(|(failing, _)| *failing != action);
        self.0.get_or_insert_with(|| (action, RetryLog::default())).1.failed(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_logged_again_only_after_its_action_has_succeeded() {
        let (task, error): (TaskId, _) = (model::testing::id(1), EngineError::Failed("stuck".into()));
        let mut log = CallLog::new();
        assert_eq!(log.line_for("stop", &error).as_deref(), Some("stuck"));
        log.succeeded(&task, "inspect");
        assert_eq!(log.line_for("stop", &error), None);
        log.succeeded(&task, "stop");
        assert_eq!(log.line_for("stop", &error).as_deref(), Some("stuck"));
        assert_eq!(log.line_for("remove", &error).as_deref(), Some("stuck"));
    }
}
