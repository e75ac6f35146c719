//! The facts that releases up to 0.2.0 report about an update only in its message. The stored state of
//! these releases contains such messages.

/// The facts in an update's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReleasedUpdate<'a> {
    /// The API's name for the phase of a canary deployment.
    pub canary_phase: Option<&'static str>,
    /// Why the canaries failed, if that caused a rollback.
    pub canary_failure: Option<&'a str>,
    /// Whether the update completed with old tasks still running.
    pub old_tasks_kept: bool,
}

impl<'a> ReleasedUpdate<'a> {
    /// Classifies a message of release 0.2.0 or earlier. The texts are those of these releases, and must not change.
    pub fn classify(message: &'a str) -> ReleasedUpdate<'a> {
        let canary_phase = match message {
            "canary: starting new tasks alongside the old ones" => Some("starting"),
            "canary: waiting for promotion" => Some("waiting"),
            "canary: comparing the new tasks with the old ones" => Some("analyzing"),
            _ => message.starts_with("canary failed: ").then_some("paused"),
        };
        let canary_failure = message.split_once("; canary failed: ").map(|(_, reason)| reason);
        ReleasedUpdate { canary_phase, canary_failure, old_tasks_kept: message.contains(", but for ") }
    }
}
