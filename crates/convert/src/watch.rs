//! Builds the summaries that `GET /swarmlite/watch` streams.

use crate::raft_view::{RaftView, Reachability};
use control::load::SharedLoad;
use diagnostics::service_health::ServiceHealth;
use diagnostics::why::RouteHealth;
use docker_api::{NodeSummary, ServiceSummary, TaskSummary, WatchUpdate};
use model::{Mode, NodeId, PortConfig, STACK_LABEL, ServiceId, TaskId, TaskState, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use store::{Kind, ObjectId, Snapshot};

/// The maximum length of a task's error in a summary. Inspecting the task shows the full text.
const ERROR_CHARS_MAX: usize = 200;
/// The number of services that one call of [`ReportedHealth::next_batch`] returns.
const BATCH_SERVICES_MAX: usize = 500;

/// The objects that have changed since the last update.
#[derive(Debug, Default)]
pub struct ChangeSet {
    /// Whether to treat all objects as changed.
    pub all: bool,
    /// Whether the health of HTTP routes may have changed. If so, the update includes every service that has routes.
    pub routes: bool,
    /// The nodes that have changed.
    pub nodes: BTreeSet<NodeId>,
    /// The services that have changed.
    pub services: BTreeSet<ServiceId>,
    /// The services whose health may have changed. The update includes them only if it has.
    pub health: BTreeSet<ServiceId>,
    /// The nodes that went down or came back, which affects the health of their tasks' services.
    pub node_states: BTreeSet<NodeId>,
    /// The tasks that have changed.
    pub tasks: BTreeSet<TaskId>,
    /// The other kinds of object that have changed.
    pub kinds: BTreeSet<Kind>,
}

/// The health of each service, as one client last received it.
#[derive(Debug, Default)]
pub struct ReportedHealth {
    services: BTreeMap<ServiceId, ServiceHealth>,
    /// The position of the next batch in `services`.
    position: usize,
}

/// Builds an update with the current state of the changed objects.
pub fn watch_update(
    state: &Snapshot,
    changed: &ChangeSet,
    reported: &mut ReportedHealth,
    raft: &RaftView,
    load: &SharedLoad,
    now: Timestamp,
) -> WatchUpdate {
    let lost = raft.managers.iter().filter(|(_, manager)| manager.reachability == Reachability::Unreachable);
    let mut update = WatchUpdate {
        all: changed.all,
        now: millis(now),
        leader: raft.leader.as_ref().map(ToString::to_string).unwrap_or_default(),
        managers_may_fail: raft.group().fault_tolerance().map(|n| n as u64),
        unreachable: lost.map(|(id, _)| id.to_string()).collect(),
        kinds: changed.kinds.iter().map(ToString::to_string).collect(),
        ..WatchUpdate::default()
    };
    update.services = services(state, changed, reported, load, now);
    if changed.all {
        update.nodes = state.nodes().map(|n| node(state, n)).collect();
        update.tasks = state.tasks().filter(|t| is_shown(t)).map(|t| task(state, t)).collect();
        return update;
    }
    let gone = &mut update.gone;
    let mut mark_removed = |id: &dyn ToString| gone.push(id.to_string());
    for id in &changed.nodes {
        state.node(id).map_or_else(|| mark_removed(id), |found| update.nodes.push(node(state, found)));
    }
    changed.services.iter().filter(|id| state.service(id).is_none()).for_each(|id| mark_removed(id));
    for id in &changed.tasks {
        let found = state.task(id).filter(|found| is_shown(found));
        found.map_or_else(|| mark_removed(id), |found| update.tasks.push(task(state, found)));
    }
    update
}

/// Returns the summaries of the services that have changed, or whose health has.
fn services(
    state: &Snapshot,
    changed: &ChangeSet,
    reported: &mut ReportedHealth,
    load: &SharedLoad,
    now: Timestamp,
) -> Vec<ServiceSummary> {
    let is_affected = |s: &model::Service| changed.all || changed.routes && s.spec.has_routes();
    let mut ids: BTreeSet<&ServiceId> = BTreeSet::new();
    ids.extend(changed.services.iter().chain(&changed.health));
    ids.extend(changed.node_states.iter().flat_map(|id| state.tasks_on_node(id)).map(|task| &task.service_id));
    if changed.all || changed.routes {
        ids.extend(state.services().filter(|s| is_affected(s)).map(|s| &s.id));
    }
    let (routes, mut summaries) = (RouteHealth::new(state, now), Vec::new());
    for id in ids {
        let before = reported.services.remove(id);
        let Some(found) = state.service(id) else { continue };
        let health = ServiceHealth::of(state, found, &routes, load, now);
        if before.as_ref() != Some(&health) || changed.services.contains(id) || is_affected(found) {
            summaries.push(service(state, found, &routes, &health));
        }
        reported.services.insert(id.clone(), health);
    }
    summaries
}

/// Returns whether a task is running or should run. Finished tasks are omitted.
fn is_shown(task: &model::Task) -> bool {
    !task.status.state.is_terminal() || task.desired <= TaskState::Running
}

fn node(state: &Snapshot, n: &model::Node) -> NodeSummary {
    let description = n.description.as_ref();
    let total = description.map(|d| d.resources).unwrap_or_default();
    let free = state.usage_of(&n.id).map_or(total, |usage| usage.remaining(total));
    let valid = description.and_then(|d| d.tls.as_ref()?.valid).unwrap_or_default();
    NodeSummary {
        id: n.id.to_string(),
        name: description.map(|d| d.hostname.clone()).unwrap_or_default(),
        role: n.spec.role.as_str().into(),
        state: n.status.state.as_str().into(),
        availability: n.spec.availability.as_str().into(),
        message: super::node::status_message(state, n),
        nano_cpus: total.nano_cpus,
        memory_bytes: total.memory_bytes,
        free_nano_cpus: free.nano_cpus,
        free_memory_bytes: free.memory_bytes,
        down_since: if n.status.state == model::NodeState::Down {
            millis(control::eligibility::down_since(n))
        } else {
            0
        },
        certificate_ends: millis(valid.1),
        // A node renews its certificate by the time that 80% of the validity period has passed. At 90%, the renewal
        // counts as overdue.
        certificate_is_old: millis(valid.0.plus(valid.1.since(valid.0) / 10 * 9)),
    }
}

/// Returns the total, completed and permanently failed task counts of a job's current iteration.
fn job_progress(state: &Snapshot, s: &model::Service) -> Option<(u64, u64, u64)> {
    let total = match s.spec.mode {
        Mode::ReplicatedJob { total_completions, .. } => Some(total_completions),
        Mode::GlobalJob => None,
        Mode::Replicated { .. } | Mode::Global => return None,
    };
    let iteration = s.progress.job.map(|job| job.iteration);
    // A slot can have several tasks, because failed tasks are replaced. Count only the highest-ranked task of each
    // slot: 2 is completed, 1 is in progress, and 0 is failed.
    let mut slots = BTreeMap::new();
    for task in state.tasks_of_service(&s.id).filter(|task| task.job_iteration == iteration) {
        let rank = match task.status.state {
            TaskState::Complete => 2,
            state if !state.is_terminal() => 1,
            _ => 0,
        };
        let best = slots.entry((task.slot, task.for_node.as_ref())).or_insert(rank);
        *best = rank.max(*best);
    }
    let count = |rank| slots.values().filter(|best| **best == rank).count() as u64;
    let total = if iteration.is_some() { total.unwrap_or(slots.len() as u64) } else { 0 };
    Some((total, count(2), count(0)))
}

fn image(spec: &model::TaskSpec) -> &str {
    spec.container().map_or("", |container| &container.image)
}

fn service(state: &Snapshot, s: &model::Service, routes: &RouteHealth<'_>, health: &ServiceHealth) -> ServiceSummary {
    let progress = job_progress(state, s);
    let port = |p: &PortConfig| format!("{}:{}/{}", p.published_port, p.target_port, p.protocol.as_str());
    ServiceSummary {
        id: s.id.to_string(),
        name: s.spec.name.to_string(),
        mode: s.spec.mode.as_str().into(),
        replicas: s.spec.replicas(),
        is_stopped: s.is_stopped(),
        health: health.health.as_str().into(),
        inactivity: health.inactivity.map(|reason| reason.as_str().to_owned()).unwrap_or_default(),
        reason: health.inactivity.map(|reason| reason.to_string()).unwrap_or_default(),
        serving: health.serving,
        desired: health.desired,
        problem: health.problem.clone().unwrap_or_default(),
        completions: progress.map(|(total, ..)| total),
        completed: progress.map_or(0, |(_, completed, _)| completed),
        failed: progress.map_or(0, |(.., failed)| failed),
        image: image(&s.spec.task).to_owned(),
        update: s.current_update().map(|u| u.state.as_str().to_owned()).unwrap_or_default(),
        stack: s.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        ports: s.endpoint.ports.iter().map(port).collect(),
        routes: s.spec.routes.iter().map(ToString::to_string).collect(),
        route_fault: routes.faults(s).into_iter().next().map(|fault| fault.message).unwrap_or_default(),
    }
}

fn task(state: &Snapshot, t: &model::Task) -> TaskSummary {
    let node = t.node_id.as_ref().or(t.for_node.as_ref());
    let is_service_image = |own: &&str| state.service(&t.service_id).is_none_or(|s| image(&s.spec.task) == *own);
    let own_image = Some(image(&t.spec)).filter(|own| !is_service_image(own));
    TaskSummary {
        id: t.id.to_string(),
        service: t.service_id.to_string(),
        slot: t.slot,
        node: node.map(ToString::to_string).unwrap_or_default(),
        state: t.status.state.as_str().into(),
        desired: t.desired.as_str().into(),
        since: millis(t.status.at),
        error: t.status.err.chars().take(ERROR_CHARS_MAX).collect(),
        failures: t.failures.into(),
        image: own_image.unwrap_or_default().to_owned(),
    }
}

fn millis(at: Timestamp) -> u64 {
    at.0 / 1_000_000
}

// === impl ReportedHealth ===

impl ReportedHealth {
    /// Returns the next services to judge again, in turn. Time and traffic change their health without a commit.
    pub fn next_batch(&mut self) -> impl Iterator<Item = ServiceId> {
        let start = if self.position < self.services.len() { self.position } else { 0 };
        self.position = start + BATCH_SERVICES_MAX;
        self.services.keys().skip(start).take(BATCH_SERVICES_MAX).cloned()
    }
}

// === impl ChangeSet ===

impl ChangeSet {
    /// Marks an object as changed.
    pub fn add(&mut self, id: ObjectId) {
        match id {
            ObjectId::Node(id) => drop(self.nodes.insert(id)),
            ObjectId::Service(id) => drop(self.services.insert(id)),
            ObjectId::Task(id) => drop(self.tasks.insert(id)),
            other => drop(self.kinds.insert(other.kind())),
        }
    }
}
