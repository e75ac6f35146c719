//! Finds the workload events in a commit: the phases of volume operations and canary deployments, and the steps of the
//! autoscaler. A phase can be as short as one commit, so sampling the state would miss it.

use super::workload_coverage::WorkloadEvent;
use model::{CanaryPhase, OperationKind, Service, TaskState, UpdateState, VolumeOperation};
use store::{Commit, Object, Snapshot};

/// Returns the events in `commit`. `state` is the resulting state.
pub(super) fn events(commit: &Commit, state: &Snapshot) -> Vec<WorkloadEvent> {
    let mut events = Vec::new();
    for delta in &commit.deltas {
        if let Some(Object::Task(task)) = &delta.after
            && !task.data().left_behind.is_empty()
        {
            let was_assigned = matches!(&delta.before, Some(Object::Task(old)) if old.node_id.is_some());
            events.extend((!was_assigned).then_some(WorkloadEvent::DataLeftBehind));
        }
        match (&delta.before, &delta.after) {
            (Some(Object::Service(before)), Some(Object::Service(after))) => {
                events.extend(service_events(before, after));
            }
            (Some(Object::VolumeOperation(before)), Some(Object::VolumeOperation(after)))
                if before.phase == after.phase => {}
            (_, Some(Object::VolumeOperation(after))) => events.extend(phase_event(after)),
            (Some(Object::Task(before)), Some(Object::Task(after))) => {
                let has_started = before.status.state < TaskState::Running && after.status.state == TaskState::Running;
                let step = state.service(&after.service_id).and_then(|service| service.progress.scaling.last());
                if has_started && after.should_run() && step.is_some_and(|step| step.from == 0) {
                    events.push(WorkloadEvent::WokenTaskRuns);
                }
            }
            _ => {}
        }
    }
    events
}

fn phase_event(operation: &VolumeOperation) -> Option<WorkloadEvent> {
    match operation.kind {
        OperationKind::Move => Some(WorkloadEvent::MovePhase(operation.phase)),
        OperationKind::Backup(_) => Some(WorkloadEvent::BackupPhase(operation.phase)),
        OperationKind::Restore { .. } => Some(WorkloadEvent::RestorePhase(operation.phase)),
        OperationKind::StateBackup | OperationKind::RepositoryCheck { .. } | OperationKind::Remove { .. } => None,
    }
}

fn service_events(before: &Service, after: &Service) -> Vec<WorkloadEvent> {
    let is_step = before.progress.scaling != after.progress.scaling;
    let [from, to] = [before, after].map(|service| service.spec.replicas().unwrap_or(0));
    let [had_canary, has_canary] = [before, after].map(|service| service.progress.canary.is_some());
    let (has_ended, is_same_spec) = (had_canary && !has_canary, before.spec_version == after.spec_version);
    let is_rollback = after
        .current_update()
        .is_some_and(|u| matches!(u.state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted));
    let [old_phase, new_phase] =
        [before, after].map(|service| service.current_update().and_then(|update| update.details.canary_phase));
    let entered = |phase: CanaryPhase| old_phase != new_phase && new_phase == Some(phase);
    let events = [
        (WorkloadEvent::ScaleUp, is_step && 0 < from && from < to),
        (WorkloadEvent::ScaleDown, is_step && 0 < to && to < from),
        (WorkloadEvent::Sleep, is_step && from > 0 && to == 0),
        (WorkloadEvent::Wake, is_step && from == 0 && to > 0),
        (WorkloadEvent::CanaryStarting, entered(CanaryPhase::Starting)),
        (WorkloadEvent::CanaryWaiting, entered(CanaryPhase::Waiting)),
        (WorkloadEvent::CanaryPaused, entered(CanaryPhase::Paused)),
        (WorkloadEvent::CanaryAnalyzing, entered(CanaryPhase::Analyzing)),
        (WorkloadEvent::CanaryPromoted, has_ended && is_same_spec && before.active_canary().is_some()),
        (WorkloadEvent::CanaryRolledBack, has_ended && is_rollback),
        (WorkloadEvent::ScalingDuringCanary, is_step && has_canary && from != to),
    ];
    events.into_iter().filter(|(_, happened)| *happened).map(|(event, _)| event).collect()
}
