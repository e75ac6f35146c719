//! `service why`: explains, from the stored cluster state alone, why a service or task is not in its desired state.
//!
//! It uses the scheduler's own filters and the same timers as the control loops, so its explanations match their
//! behavior.

mod autoscale;
pub mod connectivity;
mod failure;
pub(crate) mod format;
mod network_path;
mod resolve;
mod route_health;
pub mod route_list;
mod route_outage;
mod routes;
mod task;
pub mod traefik_check;
mod update;
mod volumes;

pub use control::scheduler::NodeRejection;
pub use failure::{FailureOutput, last_failure};
pub use format::format_duration;
pub use network_path::{ConnectionTrace, TraceStage, TraceStep, resolve_service, trace_to_container, trace_to_service};
pub use route_health::{RouteFault, RouteHealth};
pub(crate) use route_outage::route_outage;

use control::allocator::endpoint::missing_ports;
use control::eligibility::{Eligibility, counts_as_running, eligibility, is_down};
use control::inactivity::Inactivity;
use control::node_fault::start_fault;
use control::orchestrator::job;
use control::orchestrator::rebalance;
use control::planning::dirty::is_up_to_date;
use control::planning::kept_places;
use control::planning::slot::{self, Slot, Slots};
use control::planning::ties::Ties;
use control::plural::pluralize;
use control::scheduler::{ClusterView, TaskDistribution};
use control::unmet_dependency;
use control::volume_location::VolumeLocator;
use format::DisplayNames;
use model::{Mode, NodeId, NodeState, PortConfig, Service, ServiceId, Task, TaskId, TaskState, Timestamp};
use std::collections::BTreeSet;
use store::Snapshot;

/// The explanation of a service's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceExplanation {
    /// The service's ID.
    pub service: ServiceId,
    /// The service's name.
    pub name: String,
    /// Statements about the whole service, one sentence each. The first is the summary.
    pub lines: Vec<String>,
    /// The reason why the service's update is waiting. Empty if no update is in progress.
    pub update: String,
    /// The tasks that are not in their desired state, ordered by slot.
    pub tasks: Vec<TaskExplanation>,
    /// The faults of the service's routes. Their messages are also in `lines`.
    pub route_faults: Vec<RouteFault>,
    /// The excluded nodes, if they are the reason why a global service or global job has no tasks.
    pub exclusions: Option<Exclusions>,
}

/// The nodes that get no task of a global service or global job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclusions {
    /// The nodes and their reasons. This is also one of the explanation's lines.
    pub message: String,
    /// Whether one of the nodes is merely down, and will get a task when it returns.
    pub is_provisional: bool,
}

/// The explanation of one task's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskExplanation {
    /// The task's ID.
    pub id: TaskId,
    /// The task's name: `web.3`, or `agent.node2` for a global task.
    pub name: String,
    /// The slot number, or 0 for a global task.
    pub slot: u64,
    /// The node that the task is assigned to.
    pub node: Option<NodeId>,
    /// The desired state.
    pub desired: TaskState,
    /// The current state.
    pub state: TaskState,
    /// The explanation, in one sentence.
    pub line: String,
    /// For an unassigned task, each node that cannot take it.
    pub rejected: Vec<NodeRejection>,
}

/// The context for explaining the tasks of one service.
struct Explainer<'a> {
    snapshot: &'a Snapshot,
    service: &'a Service,
    now: Timestamp,
    blocked_reason: Option<String>,
    /// For a job, the runs that are in progress.
    runs: BTreeSet<u64>,
    names: DisplayNames<'a>,
    view: ClusterView,
    spread: TaskDistribution,
    volumes: VolumeLocator<'a>,
}

/// The maximum number of names in the list of nodes that a global service excludes. The remaining nodes are only
/// counted.
const NODES_NAMED_MAX: usize = 5;
/// The maximum number of ports that one line lists.
const PORTS_NAMED_MAX: usize = 5;

/// Explains a service's state at `now`, including when it has converged.
pub fn explain_service(snapshot: &Snapshot, service: &Service, now: Timestamp) -> ServiceExplanation {
    let slots = slot::load(snapshot, &service.id);
    let mut explainer = Explainer::new(snapshot, service, &slots, now);
    // For a job, skip the slots of finished runs, unless they still hold resources.
    let counts = |explainer: &Explainer<'_>, slot: &Slot| {
        !explainer.is_of_old_run(slot) || slot.present().any(|i| i.task.holds_resources())
    };
    let of_runs: Vec<&Slot> = slots.values().filter(|slot| counts(&explainer, slot)).collect();
    let tasks: Vec<TaskExplanation> = of_runs.into_iter().flat_map(|slot| explainer.explain_slot(slot)).collect();
    let update = update::describe_wait(&explainer, &slots);
    let route_faults = RouteHealth::new(snapshot, now).faults(service);
    let excluded = explainer.excluded_nodes();
    let mut lines = explainer.lines(&slots, &tasks, &update, &route_faults, excluded.as_ref());
    if control::outdated_state::is_paused(snapshot) {
        lines.insert(0, format!("This may be outdated: {}.", control::outdated_state::MESSAGE));
    }
    let exclusions = excluded.filter(|_| update.is_empty() && explainer.runs_nowhere(&slots));
    ServiceExplanation {
        service: service.id.clone(),
        name: service.spec.name.to_string(),
        lines,
        update,
        tasks,
        route_faults,
        exclusions,
    }
}

/// Explains one task's state at `now`, including when it is running as desired. Returns `None` if its service was
/// removed, in which case the task is being deleted.
pub fn explain_task(snapshot: &Snapshot, task: &Task, now: Timestamp) -> Option<ServiceExplanation> {
    let service = snapshot.service(&task.service_id)?;
    let slots = slot::load(snapshot, &service.id);
    let mut explainer = Explainer::new(snapshot, service, &slots, now);
    let slot = slots.get(&task.slot_key())?;
    let explanation = explainer.explain_one(slot, task);
    let update = update::describe_wait(&explainer, &slots);
    let lines = vec![format!("{}: {}", explanation.name, explanation.line)];
    let (name, route_faults) = (service.spec.name.to_string(), Vec::new());
    Some(ServiceExplanation {
        service: service.id.clone(),
        name,
        lines,
        update,
        tasks: vec![explanation],
        route_faults,
        exclusions: None,
    })
}

// === impl Explainer ===

impl<'a> Explainer<'a> {
    fn new(snapshot: &'a Snapshot, service: &'a Service, slots: &Slots, now: Timestamp) -> Explainer<'a> {
        let tasks = snapshot.tasks_of_service(&service.id).map(AsRef::as_ref);
        let mut spread = TaskDistribution::of(tasks, service.spec_version, now);
        slots.values().filter_map(control::orchestrator::standby::doubled_node).for_each(|node| spread.subtract(node));
        let blocked_reason = service.progress.waits.as_ref().and_then(|_| unmet_dependency(snapshot, service));
        let (runs, view) = (job::active_runs(snapshot, service, slots), kept_places::view(snapshot));
        Explainer {
            snapshot,
            service,
            now,
            blocked_reason,
            runs,
            names: DisplayNames(snapshot),
            view,
            spread,
            volumes: VolumeLocator::new(snapshot),
        }
    }

    fn is_of_old_run(&self, slot: &Slot) -> bool {
        slot.key.run.is_some_and(|run| !self.runs.contains(&run))
    }

    /// Explains the tasks of a slot that are not in their desired state. If the slot's last task has ended and is not
    /// being replaced, explains that task too.
    fn explain_slot(&mut self, slot: &Slot) -> Vec<TaskExplanation> {
        if !slot.is_occupied() && !slot.present().any(|i| i.task.holds_resources()) {
            return Vec::new();
        }
        let none_wanted = !slot.is_wanted() && slot.is_occupied();
        let newest = slot.newest().map(|i| i.task.id.clone()).filter(|_| none_wanted);
        let is_selected = |t: &Task| Some(&t.id) == newest.as_ref() || self.needs_explanation(t);
        let selected: Vec<_> = slot.present().filter(|i| is_selected(&i.task)).collect();
        selected.into_iter().map(|i| self.explain_one(slot, &i.task)).collect()
    }

    fn needs_explanation(&self, task: &Task) -> bool {
        if !task.should_run() {
            return task.holds_resources();
        }
        if self.service.is_stopped() && task.is_held_back() && task.status.state == TaskState::Ready {
            return false;
        }
        let done = task.job_iteration.is_some() && task.status.state == TaskState::Complete;
        let runs = task.desired >= TaskState::Running && counts_as_running(self.snapshot, task);
        let is_stable = self.service.active_canary().is_some() && !self.service.is_canary(task);
        !(done || runs && (is_stable || is_up_to_date(self.snapshot, self.service, task)))
    }

    fn explain_one(&mut self, slot: &Slot, task: &Task) -> TaskExplanation {
        let needs_node = task.node_id.is_none() && task.should_run();
        let ties =
            if needs_node { Ties::of(&mut self.volumes, self.service, (slot, None), task) } else { Ties::default() };
        let rejected = task::rejections(self, slot, task, &ties);
        TaskExplanation {
            id: task.id.clone(),
            name: self.names.task(task),
            slot: task.slot,
            node: task.node_id.clone(),
            desired: task.desired,
            state: task.status.state,
            line: task::volume_line(self, &ties, &rejected).unwrap_or_else(|| task::line(self, slot, task, &rejected)),
            rejected,
        }
    }

    fn lines(
        &self,
        slots: &Slots,
        tasks: &[TaskExplanation],
        update: &str,
        route_faults: &[RouteFault],
        excluded: Option<&Exclusions>,
    ) -> Vec<String> {
        let summary = self.summary(slots);
        // The first line mentions one task. Choose a stopped task on a lost node only as a last resort. Such a task
        // stays in `tasks` until the node returns, but says nothing about the task that replaced it.
        let is_lost = |t: &TaskExplanation| {
            t.desired >= TaskState::Shutdown && is_down(t.node.as_ref().and_then(|id| self.snapshot.node(id)))
        };
        let unassigned = tasks.iter().find(|t| t.node.is_none());
        let worst = unassigned.or_else(|| tasks.iter().find(|t| !is_lost(t))).or(tasks.first());
        let first = match (worst, update) {
            (Some(t), _) => format!("{summary}; {}: {}", t.name, t.line),
            (None, "") if !route_faults.is_empty() => format!("{summary}, but its routes fail"),
            (None, "") => summary,
            (None, update) => format!("{summary}; {update}"),
        };
        let mut lines = vec![first];
        lines.extend(route_faults.iter().map(|fault| fault.message.clone()));
        lines.extend(self.failing_nodes());
        lines.extend(self.next_run());
        lines.extend((!update.is_empty()).then(|| update.to_owned()));
        lines.extend(rebalance::status_line(self.service));
        lines.extend(
            self.service
                .progress
                .restart
                .as_ref()
                .map(|_| "a restart is in progress, one replica at a time".to_owned()),
        );
        lines.extend(control::orchestrator::drain::status_line(self.snapshot, self.service));
        lines.extend(
            missing_ports(self.service)
                .filter(|_| self.blocked_reason.is_none())
                .map(|port| format!("port {} is not published yet: another service uses it", port.published_port)),
        );
        lines.extend(restricted_ports(self.service));
        lines.extend(excluded.map(|excluded| excluded.message.clone()));
        lines.extend(volumes::lines(self.snapshot, self.service, slots, self.now));
        lines.extend(control::volumes::anonymous_volumes::explain(self.snapshot, self.service));
        lines.extend(routes::lines(self.snapshot, self.service, self.now));
        lines.extend(autoscale::lines(self.snapshot, self.service, self.now));
        lines
    }

    /// Describes the nodes that cannot start tasks, and have a task of this service that has not started.
    fn failing_nodes(&self) -> Vec<String> {
        let tasks = self.snapshot.tasks_of_service(&self.service.id);
        let unstarted = tasks.filter(|t| t.status.running_at.is_none() && t.status.state != TaskState::Running);
        let nodes: BTreeSet<&NodeId> = unstarted.filter_map(|t| t.node_id.as_ref()).collect();
        let describe = |id: &NodeId| {
            let fault = start_fault(self.snapshot, self.snapshot.node(id)?)?;
            Some(format!("node {} {}", self.names.node(id), fault.message()))
        };
        nodes.into_iter().filter_map(describe).take(NODES_NAMED_MAX).collect()
    }

    /// Describes the next run of a scheduled job.
    fn next_run(&self) -> Option<String> {
        let cron = self
            .service
            .spec
            .cron
            .as_ref()
            .filter(|_| self.service.spec.mode.is_job() && !self.service.is_stopped())?;
        Some(match cron.next_after(self.now) {
            _ if control::rehearsal::suspends_schedule(self.snapshot, self.service) => format!(
                "a rehearsal runs no scheduled job; to try its command, use `swarmlite service run {}`",
                self.service.spec.name
            ),
            Some(at) => format!("next run: {}", cron.format_time(at)),
            None => "its schedule has no future run".into(),
        })
    }

    /// Returns whether no node is eligible, and the summary counts no task.
    fn runs_nowhere(&self, slots: &Slots) -> bool {
        let tasks = if self.service.spec.mode.is_job() { self.completed(slots) } else { running(self.snapshot, slots) };
        tasks == 0 && self.eligible_nodes() == 0
    }

    /// Summarizes how many tasks are running or complete.
    fn summary(&self, slots: &Slots) -> String {
        let (running, open) = (running(self.snapshot, slots), self.eligible_nodes());
        let inactivity = Inactivity::of(self.snapshot, self.service);
        match self.service.spec.mode {
            _ if inactivity == Some(Inactivity::Stopped) => format!(
                "it is stopped until `swarmlite stack start` or `swarmlite service start {}`",
                self.service.spec.name
            ),
            _ if inactivity == Some(Inactivity::Asleep) => format!("it is {}", Inactivity::Asleep),
            _ if inactivity == Some(Inactivity::ScaledToZero) && running == 0 => {
                format!("it is {}", Inactivity::ScaledToZero)
            }
            Mode::Replicated { replicas: 1 } if running == 1 => "its task runs".into(),
            Mode::Replicated { replicas } if running as u64 == replicas => format!("all {replicas} tasks run"),
            Mode::Replicated { replicas } => {
                let run = if replicas == 1 || running == 1 { "runs" } else { "run" };
                format!("{running} of {} {run}", pluralize(replicas, "task", "tasks"))
            }
            Mode::Global => format!("it runs on {running} of {}", pluralize(open, "node", "nodes")),
            Mode::ReplicatedJob { .. } => {
                let wanted =
                    last_run(slots).map_or(self.service.spec.mode.completions(), |r| self.service.completions_of(r));
                format!(
                    "{} of {}, {running} running",
                    self.completed(slots),
                    pluralize(wanted, "completion", "completions")
                )
            }
            Mode::GlobalJob => {
                let done = self.completed(slots);
                format!("done on {done} of {}, {running} running", pluralize(open, "node", "nodes"))
            }
        }
    }

    /// Returns the number of slots of the job's last run whose task has succeeded.
    fn completed(&self, slots: &Slots) -> usize {
        let last = last_run(slots);
        let of_last = slots.values().filter(|s| s.key.run == last);
        of_last.filter(|s| s.present().any(|i| i.task.status.state == TaskState::Complete)).count()
    }

    fn eligible_nodes(&self) -> usize {
        let status = |id: &NodeId| eligibility(self.snapshot, id, &self.service.spec.task);
        self.snapshot
            .nodes()
            .filter(|n| matches!(status(&n.id), Eligibility::Eligible | Eligibility::KeepExisting))
            .count()
    }

    /// Lists the nodes that get no task of a global service, with reasons.
    fn excluded_nodes(&self) -> Option<Exclusions> {
        if !self.service.spec.mode.is_global() {
            return None;
        }
        let spec = &self.service.spec.task;
        let ineligible =
            self.snapshot.nodes().filter(|n| eligibility(self.snapshot, &n.id, spec) == Eligibility::Ineligible);
        let reason = |n: &model::Node| {
            let unmet =
                spec.placement.as_ref().and_then(|p| p.unmet(n).next().map(|c| control::scheduler::unmet(c, n)));
            // If a node is both down and excluded by a constraint, report the constraint, which would still apply after
            // the node returns.
            let counts = n.status.state != NodeState::Ready || self.view.takes_tasks(&n.id);
            unmet.filter(|_| counts).unwrap_or_else(|| control::scheduler::unavailable(n))
        };
        let mut ineligible: Vec<_> = ineligible.collect();
        // Only a few reasons are listed. Start with the nodes that are down but meet the constraints, because they will
        // run a task when they return. Users need to know this to keep waiting.
        let fits = |n: &model::Node| spec.placement.as_ref().is_none_or(|p| p.unmet(n).next().is_none());
        let may_return = |n: &model::Node| n.status.state == NodeState::Down && fits(n);
        ineligible.sort_by_key(|n| !may_return(n));
        let reasons: Vec<(String, String)> = ineligible.iter().map(|n| (self.names.node(&n.id), reason(n))).collect();
        let is_provisional = may_return(ineligible.first()?);
        let message = format!("left out: {}", format::by_reason(&reasons, NODES_NAMED_MAX));
        Some(Exclusions { message, is_provisional })
    }
}

/// Returns the number of slots with a wanted task that is running.
fn running(snapshot: &Snapshot, slots: &Slots) -> usize {
    slots.values().filter(|s| s.present().any(|i| i.is_wanted() && counts_as_running(snapshot, &i.task))).count()
}

/// Lists the published ports that only some source addresses may use.
fn restricted_ports(service: &Service) -> Option<String> {
    let restricted = service.endpoint.ports.iter().filter(|port| !port.allow_from.is_empty());
    let ports: Vec<String> =
        restricted.map(|port| format!("{}/{}", port.published_port, port.protocol.as_str())).collect();
    let (noun, verb) = if ports.len() == 1 { ("port", "accepts") } else { ("ports", "accept") };
    (!ports.is_empty()).then(|| {
        format!(
            "published {noun} {} {verb} only the source addresses in the label {}",
            format::join_list(&ports, "and", PORTS_NAMED_MAX),
            PortConfig::ALLOW_FROM_LABEL
        )
    })
}

/// Returns the number of the job's latest run, considering only runs that have tasks.
fn last_run(slots: &Slots) -> Option<u64> {
    slots.keys().filter_map(|k| k.run).max()
}
