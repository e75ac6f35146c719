//! Conversion of dry-run results to JSON.

use diagnostics::dry_run::{DryRun, DryRunOutcome, DryRunStep, NodePlacement, ServiceImpact, UnschedulableTask};
use docker_api::{DryRunNode, DryRunPendingTask, DryRunReportStep, DryRunService, VolumeMovePlan};
use std::time::Duration;

/// Converts the result of a dry run.
pub fn dry_run_report(report: DryRun, volume_moves: Vec<VolumeMovePlan>) -> docker_api::DryRunReport {
    docker_api::DryRunReport {
        changes: report.changes,
        objects: report.objects,
        steps: report.steps.into_iter().map(step).collect(),
        services: report.services.into_iter().map(service).collect(),
        unplaced: report.unplaced.into_iter().map(unschedulable_task).collect(),
        landing: report.placement.into_iter().map(node_placement).collect(),
        ends: report.outcome.to_string(),
        limit: match report.outcome {
            DryRunOutcome::Settled | DryRunOutcome::Waiting => None,
            DryRunOutcome::TimedOut(time) => Some(format!("{time:?} of simulated time")),
            DryRunOutcome::TooLarge(changes) => Some(format!("{changes} task changes")),
            DryRunOutcome::TooMuchWork(visits) => Some(format!("{visits} task evaluations")),
        },
        notes: report.notes,
        warnings: report.warnings,
        volume_moves,
    }
}

fn step(s: DryRunStep) -> DryRunReportStep {
    DryRunReportStep {
        at_ms: millis(s.at),
        action: s.action.as_str().into(),
        service: s.service,
        slot: s.slot,
        task: s.task.map(|t| t.to_string()).unwrap_or_default(),
        from_node: s.from_node.unwrap_or_default(),
        to_node: s.to_node.unwrap_or_default(),
        why: s.reason,
    }
}

fn service(s: ServiceImpact) -> DryRunService {
    DryRunService {
        service: s.service,
        wanted_before: s.desired_before,
        wanted_after: s.desired_after,
        least_running: s.min_running,
        dip_ms: millis(s.degraded_for),
        dip_lasts: s.stays_degraded,
    }
}

fn unschedulable_task(u: UnschedulableTask) -> DryRunPendingTask {
    DryRunPendingTask { service: u.service, slot: u.slot, reason: u.reason }
}

fn node_placement(p: NodePlacement) -> DryRunNode {
    DryRunNode { node: p.node.to_string(), hostname: p.hostname, tasks: p.tasks }
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
