//! Tests of the state machine for plugin tasks.

use super::*;
use proptest::prelude::*;

const NOW: Timestamp = Timestamp(7);
const ON: ObservedPlugin = ObservedPlugin::Present { enabled: true };
const OFF: ObservedPlugin = ObservedPlugin::Present { enabled: false };

fn status(state: TaskState) -> TaskStatus {
    TaskStatus { state, message: format!("was {state}"), ..TaskStatus::default() }
}

fn input(goal: TaskGoal, status: &TaskStatus, observed: ObservedPlugin) -> StepInput<'_> {
    StepInput { goal, status, observed, prepared: false, disabled: false }
}

/// Formats a step as one line, such as ``running `started` `` or `wait`.
fn line(step: &NextStep) -> String {
    match step {
        NextStep::Do(action) => format!("{action:?}").to_lowercase(),
        NextStep::SetStatus(s) if s.err.is_empty() => format!("{} `{}`", s.state, s.message),
        NextStep::SetStatus(s) => format!("{} `{}` err `{}`", s.state, s.message, s.err),
    }
}

// Promise: plugin-life
#[test]
fn plugin_lifecycle_transitions() {
    use TaskGoal::{Deleted, Ready as WReady, Removed, Running as WRunning, Stopped};
    use TaskState::{Accepted, Assigned, Failed, Orphaned, Preparing, Ready, Running, Shutdown, Starting};
    for (goal, state, observed, expected) in [
        // An unknown state is always inspected first.
        (WRunning, Running, ObservedPlugin::Unknown, "inspect"),
        (Deleted, Running, ObservedPlugin::Unknown, "inspect"),
        // Startup.
        (WReady, Assigned, ObservedPlugin::Absent, "accepted `accepted`"),
        (WReady, Accepted, ObservedPlugin::Absent, "preparing `preparing`"),
        (WReady, Preparing, ObservedPlugin::Absent, "prepare"),
        (WReady, Preparing, ON, "prepare"),
        (WReady, Preparing, ObservedPlugin::Foreign, "prepare"),
        (WReady, Ready, OFF, "wait"),
        (WReady, Ready, ObservedPlugin::Absent, "prepare"),
        (WRunning, Ready, OFF, "starting `starting`"),
        (WRunning, Starting, OFF, "start"),
        (WRunning, Starting, ON, "running `started`"),
        (WRunning, Running, ON, "wait"),
        // Manual changes.
        (WRunning, Running, OFF, "failed `was running` err `plugin disabled`"),
        (WRunning, Running, ObservedPlugin::Absent, "failed `was running` err `plugin removed`"),
        (WRunning, Running, ObservedPlugin::Foreign, "failed `was running` err `plugin removed`"),
        (WRunning, Starting, ObservedPlugin::Absent, "failed `was starting` err `plugin removed`"),
        (WRunning, Failed, OFF, "wait"),
        (WRunning, Orphaned, ON, "stop"),
        // A newer task owns the plugin, so this one does nothing.
        (WRunning, Running, ObservedPlugin::Superseded, "wait"),
        (WRunning, Preparing, ObservedPlugin::Superseded, "wait"),
        (Stopped, Running, ObservedPlugin::Superseded, "shutdown `shutdown`"),
        // Shutdown.
        (Stopped, Running, ON, "stop"),
        (Stopped, Running, OFF, "shutdown `shutdown`"),
        (Stopped, Running, ObservedPlugin::Foreign, "shutdown `shutdown`"),
        (Stopped, Assigned, ObservedPlugin::Absent, "shutdown `shutdown`"),
        (Stopped, Shutdown, OFF, "wait"),
        (Removed, Shutdown, OFF, "wait"),
        (Deleted, Shutdown, OFF, "finish"),
        (Deleted, Failed, ObservedPlugin::Foreign, "finish"),
    ] {
        let status = status(state);
        assert_eq!(line(&step(input(goal, &status, observed), NOW)), expected, "{goal:?} {state} {observed:?}");
    }
}

#[test]
fn disabled_plugin_task_runs_while_disabled() {
    let describe = |state, observed| {
        let status = status(state);
        line(&step(StepInput { disabled: true, ..input(TaskGoal::Running, &status, observed) }, NOW))
    };
    assert_eq!(describe(TaskState::Starting, ON), "start");
    assert_eq!(describe(TaskState::Starting, OFF), "running `started`");
    assert_eq!(describe(TaskState::Running, OFF), "wait");
    assert_eq!(describe(TaskState::Running, ON), "failed `was running` err `plugin enabled`");
}

#[test]
fn errors_are_retried_or_terminal() {
    let describe = |action, error: EngineError, attempts| {
        let state = if action == Action::Prepare { TaskState::Preparing } else { TaskState::Starting };
        let status = status(state);
        match on_error(input(TaskGoal::Running, &status, ObservedPlugin::Absent), action, &error, attempts, NOW) {
            ErrorOutcome::SetStatus(status) => line(&NextStep::SetStatus(status)),
            ErrorOutcome::Retry { after, note } => {
                format!("again after {after:?}{}", if note.is_some() { ", noted" } else { "" })
            }
        }
    };
    let unavailable = || EngineError::Unreachable { endpoint: "e".into(), reason: "r".into() };
    let fail = || EngineError::Failed("boom".into());
    let exists = "rejected `was preparing` err `plugin already exists: net:latest`";
    assert_eq!(describe(Action::Prepare, name_taken("net:latest"), 1), exists);
    assert_eq!(describe(Action::Prepare, fail(), 1), "again after 200ms, noted");
    assert_eq!(describe(Action::Prepare, fail(), MAX_PREPARE_ATTEMPTS), "rejected `was preparing` err `boom`");
    assert_eq!(describe(Action::Prepare, unavailable(), 1000), "again after 5s, noted");
    assert_eq!(describe(Action::Start, fail(), 1), "failed `was starting` err `boom`");
    assert_eq!(describe(Action::Stop, fail(), 100), "again after 5s");
}

proptest! {
    /// Every task converges in a bounded number of steps if all engine calls succeed. Each state change must also
    /// satisfy `TaskState::agent_may_move` (invariants S13, S14 and S16 in `docs/internals/specification.md`).
    // Promise: plugin-life
    #[test]
    fn every_task_converges(
        goal in prop_oneof![
            Just(TaskGoal::Ready), Just(TaskGoal::Running), Just(TaskGoal::Stopped), Just(TaskGoal::Removed), Just(TaskGoal::Deleted)
        ],
        state in 2usize..14,
        observed in prop_oneof![
            Just(ObservedPlugin::Unknown), Just(ObservedPlugin::Absent), Just(ObservedPlugin::Foreign), Just(ObservedPlugin::Superseded), Just(ON), Just(OFF)
        ],
        disabled: bool,
    ) {
        let mut status = status(TaskState::ALL[state]);
        prop_assume!(status.state != TaskState::Remove);
        let (mut observed, mut prepared) = (observed, false);
        for _ in 0..20 {
            match step(StepInput { disabled, prepared, ..input(goal, &status, observed) }, NOW) {
                NextStep::SetStatus(next) => {
                    prop_assert!(TaskState::agent_may_move(status.state, next.state));
                    status = next;
                }
                NextStep::Do(Action::Inspect) => observed = ObservedPlugin::Absent,
                NextStep::Do(Action::Prepare) => {
                    prop_assert!(goal.is_live() && !status.state.is_terminal());
                    (observed, prepared) = (OFF, true);
                }
                NextStep::Do(Action::Start) => {
                    prop_assert!(goal.is_live() && !status.state.is_terminal());
                    observed = ObservedPlugin::Present { enabled: !disabled };
                }
                NextStep::Do(Action::Stop) => observed = OFF,
                NextStep::Do(Action::Finish) => {
                    prop_assert_eq!(goal, TaskGoal::Deleted);
                    return Ok(());
                }
                NextStep::Do(Action::Wait) => {
                    prop_assert!(goal != TaskGoal::Deleted);
                    let settled = status.state.is_terminal() || goal.is_live();
                    prop_assert!(settled && (observed != ON || goal.is_live() && !status.state.is_terminal()));
                    return Ok(());
                }
            }
        }
        prop_assert!(false, "the task did not converge: {:?} {:?}", status, observed);
    }
}
