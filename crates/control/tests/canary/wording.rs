//! Tests of the update status of a canary deployment: its details and its texts.

use super::{Fixture, analyzed, container};
use model::{CanaryPhase, TaskState, UpdateStatus};

fn status(web: &Fixture) -> UpdateStatus {
    web.service().update_status.unwrap()
}

#[test]
fn each_phase_has_its_message() {
    let phase = |web: &Fixture| (status(web).details.canary_phase.unwrap(), status(web).message);
    assert_eq!(
        phase(&analyzed().0),
        (CanaryPhase::Analyzing, "canary: comparing the new tasks with the old ones".into())
    );

    let mut web = Fixture::new(1, |_| {});
    let update = web.request(false, |spec| container(spec).image = "v2".into()).unwrap();
    web.world.apply(&update).unwrap();
    assert_eq!(phase(&web), (CanaryPhase::Starting, "canary: starting new tasks alongside the old ones".into()));
    web.world.settle();
    assert_eq!(phase(&web), (CanaryPhase::Waiting, "canary: waiting for promotion".into()));

    let canary = web.ids("v2").pop_first().unwrap();
    web.world.set_status(&canary, TaskState::Failed);
    web.world.settle();
    let message = format!("canary failed: failure or early termination of task {canary}");
    assert_eq!(phase(&web), (CanaryPhase::Paused, message));
}

#[test]
fn rollback_message_has_the_reason() {
    let (mut web, mut load) = analyzed();
    web.serve(&mut load, 40);
    let rollback = web.decision(&load).unwrap();
    web.world.apply(&rollback).unwrap();
    web.world.settle();
    let reason = status(&web).details.canary_failure.unwrap();
    assert_eq!(status(&web).message, format!("rollback completed; canary failed: {reason}"));
    assert_eq!(web.service().progress.rollback_reason, Some(format!("update rolled back; canary failed: {reason}")));
}
