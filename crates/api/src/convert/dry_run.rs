//! Conversion of dry-run results to JSON.

use control::dry_run::{DryRun, DryRunStep, NodePlacement, ServiceImpact, UnschedulableTask};
use docker_api::{DryRunNode, DryRunPendingTask, DryRunReportStep, DryRunService};
use std::time::Duration;

/// Converts the result of a dry run.
pub(crate) fn dry_run_report(f: DryRun) -> docker_api::DryRunReport {
    docker_api::DryRunReport {
        changes: f.changes,
        objects: f.objects,
        steps: f.steps.into_iter().map(step).collect(),
        services: f.services.into_iter().map(service).collect(),
        unplaced: f.unplaced.into_iter().map(unschedulable_task).collect(),
        landing: f.placement.into_iter().map(node_placement).collect(),
        ends: f.outcome.to_string(),
        notes: f.notes,
        warnings: f.warnings,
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
    }
}

fn unschedulable_task(u: UnschedulableTask) -> DryRunPendingTask {
    DryRunPendingTask { service: u.service, slot: u.slot, reason: u.reason }
}

fn node_placement(l: NodePlacement) -> DryRunNode {
    DryRunNode { node: l.node.to_string(), hostname: l.hostname, tasks: l.tasks }
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
