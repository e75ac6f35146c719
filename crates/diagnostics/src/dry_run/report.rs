//! Builds the report of a dry run by comparing two simulated runs: one with the user's change, and a baseline without
//! it.

use super::run::RunResult;
use super::{
    DryRun, DryRunOptions, DryRunOutcome, DryRunStep, NodePlacement, ServiceImpact, StepAction, UnschedulableTask,
    agents, describe,
};
use control::change::allow_from::opened_port_warning;
use control::change::secret_env::newline_warnings;
use control::change::service::port_warning;
use control::majority;
use control::plural::pluralize;
use control::volumes;

use model::{Availability, Mode, Node, NodeId, NodeState, Role, Service, ServiceId, Task, TaskState, UpdateState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Object, ObjectId, Snapshot, Transaction};

/// Warns if the change drains the last node that serves routes. Its proxy keeps running, but does not move.
fn last_proxy_warning(base: &Snapshot, changed: &Snapshot) -> Option<String> {
    let policy = &base.cluster()?.spec.policy;
    let is_drained = |node: &Arc<Node>| node.spec.availability == Availability::Drain;
    let serves =
        |node: &&Arc<Node>| policy.is_route_node(node) && node.status.state != NodeState::Down && !is_drained(node);
    let last = base.nodes().filter(serves).find(|node| changed.node(&node.id).is_some_and(is_drained))?;
    let is_needed = !changed.nodes().any(|node| serves(&node)) && changed.services().any(|s| s.spec.has_routes());
    is_needed.then(|| {
        format!(
            "no other node serves the routes, so they fail if you shut down node {}: first run \
             `swarmlite swarm update --route-nodes all`, and point their DNS records to another node",
            describe::node_name(last)
        )
    })
}

/// Builds the report for a run, omitting everything that also happens in the baseline.
pub(super) fn compare(
    base: &Snapshot,
    transactions: &[Transaction],
    baseline: &RunResult,
    mut run_result: RunResult,
    options: &DryRunOptions,
) -> DryRun {
    let (steps, omitted) = split_by_baseline(std::mem::take(&mut run_result.records.steps), &baseline.records.steps);
    let moves = |s: &Service| {
        let waits = || run_result.end.service(&s.id).is_some_and(|s| s.progress.rebalance.is_some());
        steps.iter().any(|step| step.action == StepAction::Move && step.service == s.spec.name.as_str()) || waits()
    };
    let objects = describe::objects(base, &run_result.changed, transactions, moves);
    let affected = affected_services(base, baseline, &run_result, &steps, transactions);
    let known = unplaced(&baseline.end);
    let unplaced: Vec<UnschedulableTask> =
        unplaced(&run_result.end).into_iter().filter(|u| !known.contains(u)).collect();
    let services: Vec<ServiceImpact> =
        affected.iter().map(|(id, name)| service_impact(base, &run_result, id, name.clone())).collect();
    let mut notes = Notes::default();
    notes.assumptions(&steps);
    notes.omitted(&omitted);
    notes.limits(&run_result, &steps, known.len());
    notes.services(&run_result.end, &affected, &services);
    notes.managers(base, &run_result.changed);
    notes.ports(base, transactions);
    let (kept, mut warnings) =
        volumes::dry_run_notes([base, &run_result.changed, &run_result.end], transactions, affected.keys());
    notes.0.extend(kept);
    if let Some(change) = transactions.first() {
        warnings.extend(volumes::drain_warnings(base, &run_result.end, change.at));
    }
    warnings.extend(last_proxy_warning(base, &run_result.changed));
    // `unplaced` omits the tasks that are unschedulable even without the change. Still warn about such a task if it is
    // waiting for a volume.
    warnings.extend(volumes::pending_warnings(&run_result.end, |task| {
        (options.show_all_placements || affected.contains_key(&task.service_id)) && known.contains(&as_unplaced(task))
    }));
    let updated = affected.keys().filter_map(|id| run_result.end.service(id));
    warnings.extend(updated.filter_map(|service| control::volumes::anonymous_volumes::warning(base, service)));
    warnings.extend(volumes::anonymous_volumes::relocation_warnings(base, &run_result.end, affected.keys()));
    warnings.extend(volumes::anonymous_volumes::next_start_warnings(base, &run_result.end));
    warnings.extend(
        affected
            .keys()
            .filter_map(|id| opened_port_warning(&base.service(id)?.spec, &run_result.changed.service(id)?.spec)),
    );
    let foreign_ports = control::foreign_ports::ForeignPorts::new(&run_result.changed);
    for service in affected.keys().filter_map(|id| run_result.changed.service(id)) {
        warnings.extend(foreign_ports.warnings(service));
        let before = base.service(&service.id).map(|before| &before.spec);
        warnings.extend(newline_warnings(&run_result.changed, &service.spec, before));
    }
    DryRun {
        changes: !objects.is_empty() || !steps.is_empty(),
        objects,
        unplaced,
        placement: placement(&run_result.end, (!options.show_all_placements).then_some(&affected)),
        volume_moves: super::moves::caused_by_change(base, &baseline.end, &run_result.end),

        outcome: run_result.outcome,
        steps,
        services,
        notes: notes.0,
        warnings,
    }
}

/// Splits the steps into those that are not in the baseline and those that are.
fn split_by_baseline(steps: Vec<DryRunStep>, baseline: &[DryRunStep]) -> (Vec<DryRunStep>, Vec<DryRunStep>) {
    let mut left: BTreeMap<&DryRunStep, usize> = BTreeMap::new();
    baseline.iter().for_each(|s| *left.entry(s).or_default() += 1);
    let is_new = |step: &DryRunStep| match left.get_mut(step).filter(|n| **n > 0) {
        Some(n) => {
            *n -= 1;
            false
        }
        None => true,
    };
    let mut is_new = is_new;
    steps.into_iter().partition(|s| is_new(s))
}

/// Returns the IDs and names of the affected services.
fn affected_services(
    base: &Snapshot,
    baseline: &RunResult,
    run_result: &RunResult,
    steps: &[DryRunStep],
    transactions: &[Transaction],
) -> BTreeMap<ServiceId, String> {
    let named: BTreeSet<&str> = steps.iter().map(|s| s.service.as_str()).collect();
    let changed: BTreeSet<ServiceId> = transactions
        .iter()
        .flat_map(|t| &t.changes)
        .filter_map(|c| match c {
            Change::Put(Object::Service(s)) => Some(s.id.clone()),
            Change::Remove(ObjectId::Service(id)) => Some(id.clone()),
            _ => None,
        })
        .collect();
    let all = base.services().chain(run_result.end.services());
    // Also compare the numbers of running tasks, because a lost task produces no step if it cannot be rescheduled.
    let is_affected = |s: &&Arc<Service>| {
        let runs = |c: &RunResult| c.records.running.get(&s.id).cloned();
        named.contains(s.spec.name.as_str()) || changed.contains(&s.id) || runs(baseline) != runs(run_result)
    };
    all.filter(is_affected).map(|s| (s.id.clone(), s.spec.name.to_string())).collect()
}

fn service_impact(base: &Snapshot, run_result: &RunResult, id: &ServiceId, name: String) -> ServiceImpact {
    let (desired_before, desired_after) = (desired_tasks(base, id), desired_tasks(&run_result.end, id));
    let is_job = [base, &run_result.end].iter().filter_map(|s| s.service(id)).any(|s| s.spec.mode.is_job());
    let required = if is_job { 0 } else { desired_before.min(desired_after) };
    let nothing = vec![(Duration::ZERO, 0)];
    let running = run_result.records.running.get(id).unwrap_or(&nothing);
    let ends = running.iter().skip(1).map(|(at, _)| *at).chain([run_result.records.duration]);
    let dips = running.iter().zip(ends).filter(|((_, n), _)| *n < required);
    ServiceImpact {
        service: name,
        desired_before,
        desired_after,
        min_running: running.iter().map(|(_, n)| *n).min().unwrap_or(0),
        degraded_for: dips.map(|((from, _), to)| to.saturating_sub(*from)).sum(),
        stays_degraded: matches!(run_result.outcome, DryRunOutcome::Settled | DryRunOutcome::Waiting)
            && running.last().is_some_and(|(_, n)| *n < required),
    }
}

fn desired_tasks(snapshot: &Snapshot, id: &ServiceId) -> u64 {
    match snapshot.service(id).filter(|s| !s.is_stopped()).map(|s| &s.spec.mode) {
        None => 0,
        Some(Mode::Replicated { replicas }) => *replicas,
        Some(Mode::ReplicatedJob { total_completions, .. }) => *total_completions,
        Some(Mode::Global | Mode::GlobalJob) => {
            let mut nodes: BTreeSet<&NodeId> = BTreeSet::new();
            let desired = snapshot.tasks_of_service(id).filter(|t| t.should_run());
            nodes.extend(desired.filter_map(|t| t.for_node.as_ref().or(t.node_id.as_ref())));
            nodes.len() as u64
        }
    }
}

fn unplaced(snapshot: &Snapshot) -> BTreeSet<UnschedulableTask> {
    snapshot.unplaced_tasks().map(|task| as_unplaced(task)).collect()
}

fn as_unplaced(task: &Task) -> UnschedulableTask {
    UnschedulableTask { service: task.service_name.to_string(), slot: task.slot, reason: task.status.err.clone() }
}

/// Returns the active tasks on each node, for the given services or for all.
fn placement(end: &Snapshot, of: Option<&BTreeMap<ServiceId, String>>) -> Vec<NodePlacement> {
    let mut placement: Vec<NodePlacement> = end
        .nodes()
        .filter_map(|node| {
            let mut tasks: BTreeMap<String, u64> = BTreeMap::new();
            for task in end.tasks_on_node(&node.id) {
                if task.is_active() && of.is_none_or(|of| of.contains_key(&task.service_id)) {
                    *tasks.entry(task.service_name.to_string()).or_default() += 1;
                }
            }
            let entry = NodePlacement { node: node.id.clone(), hostname: describe::node_name(node), tasks };
            (!entry.tasks.is_empty()).then_some(entry)
        })
        .collect();
    placement.sort_by(|a, b| (&a.hostname, &a.node).cmp(&(&b.hostname, &b.node)));
    placement
}

/// Collects the notes of a report.
#[derive(Default)]
struct Notes(Vec<String>);

// === impl Notes ===

impl Notes {
    fn assumptions(&mut self, steps: &[DryRunStep]) {
        if steps.iter().any(|s| s.action != StepAction::UpdateStatus) {
            self.0.push(format!(
                "this plan assumes that images are available and new tasks start successfully: a task is running {:?} after it is assigned (plus one interval if it has a health check), stops within {:?}, and a job's task completes after {:?}",
                agents::PREPARE_TIME + agents::START_TIME,
                agents::STOP_TIME,
                agents::JOB_TIME
            ));
        }
    }

    fn omitted(&mut self, steps: &[DryRunStep]) {
        if steps.is_empty() {
            return;
        }
        let services: BTreeSet<&str> = steps.iter().map(|s| s.service.as_str()).collect();
        let services: Vec<&str> = services.into_iter().collect();
        let services = services.join(", ");
        self.0.push(match steps.len() {
            1 => format!("the plan omits 1 step for {services} that would happen even without this change"),
            n => format!("the plan omits {n} steps for {services} that would happen even without this change"),
        });
    }

    fn limits(&mut self, run_result: &RunResult, steps: &[DryRunStep], unplaced: usize) {
        match run_result.records.omitted {
            0 => {}
            1 => self.0.push("1 more step is over the plan's size limit and not shown".into()),
            n => self.0.push(format!("{n} more steps are over the plan's size limit and not shown")),
        }
        match unplaced {
            _ if steps.is_empty() => {}
            0 => {}
            1 => self.0.push("1 task is already unschedulable without this change".into()),
            n => self.0.push(format!("{n} tasks are already unschedulable without this change")),
        }
        if matches!(run_result.outcome, DryRunOutcome::TooLarge(_) | DryRunOutcome::TooMuchWork(_)) {
            self.0.push("the change is too large to simulate completely; only its beginning is shown".into());
        }
    }

    fn services(&mut self, end: &Snapshot, affected: &BTreeMap<ServiceId, String>, of: &[ServiceImpact]) {
        for (id, impact) in affected.keys().zip(of) {
            let Some(service) = end.service(id) else { continue };
            let name = &impact.service;
            let state = service.current_update().map(|u| u.state);
            if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
                self.0.push(format!(
                    "the update of {name} is paused: the rollout does not continue until the service is updated again"
                ));
            }
            if service.active_canary().is_some() && state == Some(UpdateState::Updating) {
                self.0.push(format!(
                    "the plan for {name} covers only its canaries: the old tasks are replaced only after the promotion"
                ));
            }
            let failed = end
                .tasks_of_service(id)
                .filter(|t| matches!(t.status.state, TaskState::Failed | TaskState::Rejected))
                .filter(|t| t.spec.is_equivalent_to(&service.spec.task))
                .count();
            if failed > 0 {
                let tasks = pluralize(failed, "task", "tasks");
                self.0.push(format!("{tasks} of {name} already failed with the same service spec: more may fail"));
            }
        }
    }

    fn ports(&mut self, base: &Snapshot, transactions: &[Transaction]) {
        for change in transactions.iter().flat_map(|t| &t.changes) {
            if let Change::Put(Object::Service(service)) = change {
                self.0.extend(port_warning(service, base.service(&service.id).map(|before| &before.spec)));
            }
        }
    }

    /// Adds a note if the change would leave the managers without a quorum. None of the predicted steps could then
    /// happen.
    fn managers(&mut self, base: &Snapshot, changed: &Snapshot) {
        let managers = |s: &Snapshot| s.nodes().filter(|n| n.spec.role == Role::Manager).count();
        let up = |s: &Snapshot| {
            let ready = |n: &&Arc<model::Node>| n.spec.role == Role::Manager && n.status.state == NodeState::Ready;
            s.nodes().filter(ready).count()
        };
        let (all, left) = (managers(changed), up(changed));
        let needed = majority(all);
        if left < up(base) && left < needed {
            let (all, needed) = (pluralize(all, "manager", "managers"), pluralize(needed, "is", "are"));
            self.0.push(format!(
                "{left} of {all} would remain and {needed} needed for quorum: no task would be scheduled \
                 or moved until enough managers are back"
            ));
        }
    }
}
