//! Inspects every host after every step, and reports safety violations and unmet liveness conditions. IDs such as S28
//! refer to `docs/internals/specification.md`.

use super::agent_state::{self, Position, SecretChecker};
use super::commit_events;
use super::deployment_checker::DeploymentChecker;
use super::fault_reach::FaultReach;
use super::host::{DATA_DIR, FOREIGN_CONTAINER, SimHost};
use super::network_checker::NetworkChecker;
use super::volume_user;
use super::workload_coverage::WorkloadEvent;
use crate::event;
use crate::oracle::{CommitOracle, RaftViewOracle, describe_delta};
use bytes::Bytes;
use engine::{ContainerPhase, ContainerState};
use invariants::{StateHash, Violation};
use model::{Mode, Node, NodeId, NodeState, TaskId, TaskState};
use node::ManagerWatch;
use raft::{RaftView, Role};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Commit, Event, Object, Snapshot};

/// The label that holds a container's task ID.
const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";

/// Checks the invariants on all hosts.
pub(super) struct Checker {
    hosts: Vec<Arc<SimHost>>,
    managers: Vec<Option<ObservedManager>>,
    log: CommitOracle,
    raft: RaftViewOracle,
    names: BTreeMap<NodeId, String>,
    /// The version (term and log index) of the assignments on each host's disk (S28).
    positions: Vec<Option<Position>>,
    /// The last seen content of each host's assignments file.
    files: Vec<Option<Bytes>>,
    secrets: SecretChecker,
    networks: NetworkChecker,
    pub deployments: DeploymentChecker,
    roles: BTreeMap<String, (u64, Role)>,
    last_leader: Option<String>,
    leader_changes: u64,
    running_marked_down: usize,
    /// The workload events in the commits so far.
    pub events: Vec<WorkloadEvent>,
}

/// The checker's subscriptions to a manager, valid until that manager stops.
struct ObservedManager {
    watch: ManagerWatch,
    changes: Changes,
    index: u64,
    /// The hash of the manager's state at a log index. Convergence is checked many times at the same index.
    hash: Cell<Option<(u64, StateHash)>>,
}

/// The active faults that affect the checks.
pub(super) struct ActiveFaults<'a> {
    /// The hosts whose daemon is not running.
    pub down: &'a BTreeSet<usize>,
    /// The hosts isolated by an active `FaultKind::BigCut`, which cuts off more than half of the nodes. No other
    /// partition exists at the same time.
    pub big_cut: Option<&'a BTreeSet<usize>>,
    /// The hosts that active and recent faults can affect.
    pub reach: &'a FaultReach,
    /// The simulated time.
    pub now: Duration,
}

// === impl ObservedManager ===

impl ObservedManager {
    /// Returns the hash of `state`, which must be this manager's.
    fn hash_of(&self, state: &Snapshot) -> StateHash {
        let known = self.hash.get().filter(|(index, _)| *index == state.index());
        let hash = known.map_or_else(|| invariants::state_hash(state), |(_, hash)| hash);
        self.hash.set(Some((state.index(), hash)));
        hash
    }
}

// === impl Checker ===

impl Checker {
    pub(super) fn new(hosts: Vec<Arc<SimHost>>) -> Checker {
        Checker {
            managers: hosts.iter().map(|_| None).collect(),
            positions: vec![None; hosts.len()],
            files: vec![None; hosts.len()],
            secrets: SecretChecker::default(),
            networks: NetworkChecker::default(),
            deployments: DeploymentChecker::default(),
            hosts,
            log: CommitOracle::default(),
            raft: RaftViewOracle::default(),
            names: BTreeMap::new(),
            roles: BTreeMap::new(),
            last_leader: None,
            leader_changes: 0,
            running_marked_down: 0,
            events: Vec::new(),
        }
    }

    /// Returns the host of the most recent leader, if its daemon is running.
    pub(super) fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(|host| self.last_leader.as_ref() == Some(&host.name) && host.node().is_some())
    }

    /// Returns how often leadership has moved to another manager.
    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes
    }

    /// Returns how often a node was marked down while its daemon was running. A paused or partitioned daemon counts as
    /// running.
    pub(super) fn running_marked_down(&self) -> usize {
        self.running_marked_down
    }

    /// Returns the latest state that any manager has applied.
    pub(super) fn state(&self) -> Snapshot {
        self.log.state()
    }

    /// Runs the per-step checks on all hosts.
    pub(super) fn check_step(&mut self, faults: &ActiveFaults<'_>) -> Vec<Violation> {
        let mut violations = Vec::new();
        for i in 0..self.hosts.len() {
            self.attach_to_manager(i);
            self.check_manager(i, faults, &mut violations);
            self.check_agent(i, &mut violations);
        }
        // A manager that restarts can reveal a state without its commits.
        violations.extend(self.deployments.observe(&self.log.state(), &mut self.events));
        // Check networks last, because this check compares each node's network state with the recorded commits. A node
        // receives only state that a manager has applied, and the loop above has recorded all of that state.
        for host in &self.hosts {
            if let Some((id, _)) = self.names.iter().find(|(_, name)| **name == host.name) {
                violations.extend(self.networks.check(host, id));
            }
        }
        violations
    }

    /// Runs the checks that are too expensive for every step.
    // Promise: S29
    pub(super) fn check_full(&mut self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (i, manager) in self.managers.iter().enumerate() {
            if let Some(manager) = manager {
                violations.extend(self.log.compare(&self.hosts[i].name, &manager.watch.store.local()));
            }
        }
        for host in &self.hosts {
            if let Some((id, _)) = self.names.iter().find(|(_, name)| **name == host.name) {
                violations.extend(self.secrets.check(host, id));
            }
            let foreign = host.engine.containers().into_iter().any(|c| c.name == FOREIGN_CONTAINER);
            let started = host.engine.starts().iter().filter(|s| s.name == FOREIGN_CONTAINER).count();
            if host.node().is_some() && !foreign || started > 1 {
                violations.push(Violation::new(
                    "S29",
                    format!("a container that Swarmlite does not own was modified on {}", host.name),
                ));
            }
        }
        violations
    }

    fn attach_to_manager(&mut self, i: usize) {
        let host = &self.hosts[i];
        let has_stopped = self.managers[i].as_ref().is_some_and(|s| s.watch.raft.has_changed().is_err());
        let watch = host.node().and_then(|n| n.watch_manager());
        if has_stopped || watch.is_none() {
            if self.managers[i].take().is_some() {
                self.raft.forget_process(&host.name);
                self.roles.remove(&host.name);
            }
            return;
        }
        if let (None, Some(watch)) = (&self.managers[i], watch) {
            if watch.raft.has_changed().is_err() {
                return;
            }
            // Subscribe before taking the snapshot, so that no commit is missed.
            let changes = watch.store.changes();
            let snapshot = watch.store.local();
            self.catch_up(&snapshot);
            self.managers[i] = Some(ObservedManager { watch, changes, index: 0, hash: Cell::default() });
        }
    }

    // --- managers ---

    fn catch_up(&mut self, snapshot: &Snapshot) {
        self.log.catch_up(snapshot);
        snapshot.objects().for_each(|object| self.observe(&object));
        snapshot.nodes().for_each(|node| self.record_name(node));
    }

    fn observe(&mut self, object: &Object) {
        self.secrets.observe(object);
        self.networks.observe(object);
    }

    /// Records a node's hostname, which is also its name in the simulation.
    fn record_name(&mut self, node: &Node) {
        if let Some(description) = &node.description {
            self.names.insert(node.id.clone(), description.hostname.clone());
        }
    }

    fn check_manager(&mut self, i: usize, faults: &ActiveFaults<'_>, violations: &mut Vec<Violation>) {
        let Some(mut manager) = self.managers[i].take() else { return };
        let name = self.hosts[i].name.clone();
        loop {
            match manager.changes.try_next() {
                None => break,
                Some(Event::Commit(commit)) => {
                    let (new, found) = self.log.observe(&name, &commit);
                    violations.extend(found);
                    if new {
                        commit.deltas.iter().filter_map(|d| d.after.as_ref()).for_each(|object| self.observe(object));
                        self.trace_commit(&commit);
                        self.events.extend(commit_events::events(&commit, &self.log.state()));
                        self.running_marked_down += self.running_hosts_marked_down(&commit, faults).len();
                        violations.extend(self.check_false_alarm(&commit, faults));
                        violations.extend(self.check_mass_failure_guard(&commit, faults));
                        violations.extend(self.check_adoption(&commit));
                        violations.extend(self.deployments.observe(&self.log.state(), &mut self.events));
                    }
                }
                Some(Event::Resync | Event::Closed) => {
                    self.catch_up(&manager.watch.store.local());
                    break;
                }
            }
        }
        let index = manager.watch.store.local().index();
        if index < manager.index {
            violations.push(Violation::new("S8", format!("{name} went back from index {} to {index}", manager.index)));
        }
        manager.index = index;
        let view = manager.watch.raft.borrow_and_update().clone();
        violations.extend(self.raft.observe(&name, &view));
        self.trace_role(&name, &view);
        self.managers[i] = Some(manager);
    }

    /// Checks that an agent adopts running containers (D7). It must not report a task's container as missing while that
    /// container is running.
    fn check_adoption(&self, commit: &Commit) -> Option<Violation> {
        let reported_missing = commit.deltas.iter().filter_map(|d| match (&d.before, &d.after) {
            (Some(Object::Task(before)), Some(Object::Task(after))) => {
                let ran = (TaskState::Starting..=TaskState::Running).contains(&before.status.state);
                let is_gone = after.status.state == TaskState::Failed && after.status.err.contains("No such container");
                (ran && is_gone).then_some(after)
            }
            _ => None,
        });
        reported_missing.into_iter().find_map(|task| {
            let name = task.node_id.as_ref().and_then(|id| self.names.get(id))?;
            let host = self.hosts.iter().find(|m| m.name == *name)?;
            let runs = |c: &ContainerState| c.phase == ContainerPhase::Running && task_of(c).as_ref() == Some(&task.id);
            let container = host.engine.containers().into_iter().find(runs)?;
            let message = format!(
                "{name} reported the container of task {} as missing, but {} is running",
                task.id, container.name
            );
            Some(Violation::new("D7", message))
        })
    }

    fn trace_commit(&mut self, commit: &Commit) {
        for delta in &commit.deltas {
            if let Some(Object::Node(node)) = &delta.after {
                self.record_name(node);
            }
        }
        let names = &self.names;
        let name = |id: &NodeId| names.get(id).cloned().unwrap_or_else(|| id.to_string());
        for line in commit.deltas.iter().filter_map(|d| describe_delta(d, name)) {
            event!("log", "{:>5} {line}", commit.index);
        }
    }

    fn trace_role(&mut self, name: &str, view: &RaftView) {
        let role = (view.term, view.role);
        if self.roles.insert(name.to_owned(), role) != Some(role) {
            event!(name, "{:?} of term {}", view.role, view.term);
            if view.role == Role::Leader && self.last_leader.as_deref() != Some(name) {
                self.last_leader = Some(name.to_owned());
                self.leader_changes += 1;
            }
        }
    }

    /// Returns the hosts whose daemon is running, but whose status changes from ready to down in this commit.
    fn running_hosts_marked_down(&self, commit: &Commit, faults: &ActiveFaults<'_>) -> Vec<usize> {
        let down = |o: &Option<Object>| match o {
            Some(Object::Node(node)) => Some((node.id.clone(), node.status.state)),
            _ => None,
        };
        let marked_down = commit.deltas.iter().filter_map(|d| {
            let (id, after) = down(&d.after)?;
            let (_, before) = down(&d.before)?;
            (before == NodeState::Ready && after == NodeState::Down).then_some(id)
        });
        let host = |id: &NodeId| self.hosts.iter().position(|m| self.names.get(id) == Some(&m.name));
        marked_down.filter_map(|id| host(&id)).filter(|i| !faults.down.contains(i)).collect()
    }

    /// Checks that a node is marked down only if a fault affects it or its path to the leader.
    // Promise: no-false-alarm
    fn check_false_alarm(&self, commit: &Commit, faults: &ActiveFaults<'_>) -> Option<Violation> {
        let mut marked_down = self.running_hosts_marked_down(commit, faults).into_iter();
        let name = &self.hosts[marked_down.find(|i| !faults.reach.affects(*i, faults.now))?].name;
        Some(Violation::new("no-false-alarm", format!("{name} was marked down although no fault affects it")))
    }

    /// Checks the mass failure guard. While a partition cuts off more than half of the ready nodes, none of those
    /// may be marked down if its daemon is running.
    // Promise: brake
    fn check_mass_failure_guard(&self, commit: &Commit, faults: &ActiveFaults<'_>) -> Option<Violation> {
        let (side, state) = (faults.big_cut?, self.log.state());
        let earlier = commit.deltas.iter().filter_map(|delta| match &delta.before {
            Some(Object::Node(node)) => Some((&node.id, node.status.state)),
            _ => None,
        });
        let states: BTreeMap<_, _> = state.nodes().map(|node| (&node.id, node.status.state)).chain(earlier).collect();
        let ready =
            Vec::from_iter(states.into_iter().filter(|(_, state)| *state == NodeState::Ready).map(|(id, _)| id));
        let is_cut_off = |id: &NodeId| side.iter().any(|i| self.names.get(id) == Some(&self.hosts[*i].name));
        let silent = Some(ready.iter().filter(|id| is_cut_off(id)).count()).filter(|count| 2 * count > ready.len())?;
        let cut_off = self.running_hosts_marked_down(commit, faults).into_iter().find(|i| side.contains(i))?;
        let name = &self.hosts[cut_off].name;
        Some(Violation::new(
            "brake",
            format!("{name} was marked down while {silent} of {} ready nodes were unresponsive", ready.len()),
        ))
    }

    // --- agents ---

    /// Checks that an agent never accepts an older assignment set (S28).
    // Promise: S28
    fn check_agent(&mut self, i: usize, violations: &mut Vec<Violation>) {
        let host = &self.hosts[i];
        // Decrypting the file is expensive, so do it only when the file has changed.
        let file = host.disk.find_file(Path::new(DATA_DIR), "assignments");
        if file == self.files[i] {
            return;
        }
        self.files[i] = file;
        let (Some(now), before) = (agent_state::saved_position(host), self.positions[i]) else { return };
        if before.is_some_and(|b| now.term < b.term || now.index < b.index) {
            violations.push(Violation::new(
                "S28",
                format!("the agent of {} went back from {before:?} to {now:?}", host.name),
            ));
        }
        self.positions[i] = Some(now);
    }

    // --- liveness ---

    /// Returns the convergence conditions that do not hold yet.
    // Promise: L1, L2, L11
    pub(super) fn unmet_conditions(&self, down: &BTreeSet<usize>, removed: &BTreeSet<usize>) -> Vec<String> {
        let mut out = Vec::new();
        let managers: Vec<(&SimHost, &ObservedManager)> =
            self.hosts.iter().zip(&self.managers).filter_map(|(m, s)| Some((&**m, s.as_ref()?))).collect();
        let leaders = managers.iter().filter(|(_, s)| s.watch.raft.borrow().role == Role::Leader).count();
        if leaders != 1 {
            out.push(format!("L1: there are {leaders} leaders"));
        }
        let Some((_, first)) = managers.first() else { return vec!["L1: no manager is running".into()] };
        let snapshot = first.watch.store.local();
        for (host, manager) in &managers[1..] {
            let other = manager.watch.store.local();
            if other.index() != snapshot.index() {
                out.push(format!(
                    "L2: {} is at {}, {} at {}",
                    host.name,
                    other.index(),
                    managers[0].0.name,
                    snapshot.index()
                ));
            } else if first.hash_of(&snapshot) != manager.hash_of(&other) {
                out.extend(invariants::check_same_state(&snapshot, &other).iter().map(ToString::to_string));
            }
        }
        if let Err(unsettled) = invariants::check_converged(&snapshot) {
            out.extend(unsettled.iter().filter(|u| !u.explained).map(ToString::to_string));
        }
        let end_of_time = model::Timestamp(u64::MAX);
        let misplaced = invariants::check_drained(&snapshot, end_of_time, Duration::ZERO, &BTreeMap::new());
        out.extend(misplaced.iter().map(ToString::to_string));
        let unsuited = invariants::check_node_suitability(&snapshot, end_of_time, Duration::ZERO);
        out.extend(unsuited.iter().map(ToString::to_string));
        self.check_nodes(&snapshot, down, removed, &mut out);
        // Containers on a removed host are no longer the swarm's responsibility.
        let not_ours: BTreeSet<usize> = down.union(removed).copied().collect();
        self.check_containers(&snapshot, &not_ours, &mut out);
        for (_, host) in self.hosts.iter().enumerate().filter(|(i, _)| !not_ours.contains(i)) {
            if let Some((id, _)) = self.names.iter().find(|(_, name)| **name == host.name) {
                out.extend(self.secrets.check_converged(host, &snapshot, id));
                out.extend(self.networks.check_converged(host, id, &snapshot));
            }
        }
        // A node that is permanently down blocks CA rotation, so require completion only if all nodes are up.
        if down.is_empty()
            && let Some(rotation) = snapshot.cluster().and_then(|c| c.security.root_rotation.as_ref())
        {
            let new = ca::describe_root(&rotation.new.cert_pem).map(|r| r.public_key_der);
            for node in snapshot.nodes() {
                let reported_tls = node.description.as_ref().and_then(|d| d.tls.as_ref());
                let reported = reported_tls.map(|t| {
                    let trusts = t.trust_root_pem.contains(rotation.new.cert_pem.trim());
                    (Some(&t.issuer_public_key_der) == new.as_ref(), trusts)
                });
                let name = self.names.get(&node.id).cloned().unwrap_or_default();
                let actual = self.hosts.iter().find(|m| m.name == name).and_then(|m| m.node()?.watch_identity());
                let actual = actual.map(|i| Some(&i.issuer().public_key_der) == new.as_ref());
                out.push(format!(
                    "L11: CA rotation is incomplete: {name} reports (has new certificate, trusts new root) = {reported:?}, and has a new certificate = {actual:?}"
                ));
            }
        }
        out.extend(invariants::check_pruned(&snapshot).iter().map(ToString::to_string));
        out
    }

    // Promise: L7
    fn check_nodes(
        &self,
        snapshot: &Snapshot,
        down: &BTreeSet<usize>,
        removed: &BTreeSet<usize>,
        out: &mut Vec<String>,
    ) {
        for (i, host) in self.hosts.iter().enumerate().filter(|(i, _)| !removed.contains(i)) {
            let node = snapshot.nodes().find(|n| self.names.get(&n.id) == Some(&host.name));
            let ready = node.is_some_and(|n| n.status.state == NodeState::Ready);
            if ready == down.contains(&i) {
                let state = node.map(|n| n.status.state);
                out.push(format!(
                    "L7: {} is {state:?} but its host is {}",
                    host.name,
                    if ready { "down" } else { "up" }
                ));
            }
        }
    }

    /// Checks that each host's engine runs exactly the desired containers (L4, S29).
    // Promise: S29, L4, L5
    fn check_containers(&self, snapshot: &Snapshot, down: &BTreeSet<usize>, out: &mut Vec<String>) {
        let mut running: BTreeMap<String, u64> = BTreeMap::new();
        for (_, host) in self.hosts.iter().enumerate().filter(|(i, _)| !down.contains(i)) {
            for container in host.engine.containers().iter().filter(|c| c.name != FOREIGN_CONTAINER) {
                let Some(task) = task_of(container).and_then(|id| snapshot.task(&id).cloned()) else {
                    out.push(format!("S29: container {} on {} belongs to no task", container.name, host.name));
                    continue;
                };
                let on_this_host = task.node_id.as_ref().and_then(|id| self.names.get(id)) == Some(&host.name);
                if container.phase == ContainerPhase::Running {
                    if !on_this_host || !task.should_run() {
                        out.push(format!("S29: container {} runs on {} and should not", container.name, host.name));
                    }
                    *running.entry(task.service_name.to_string()).or_default() += 1;
                }
            }
        }
        for service in snapshot.services() {
            let found = running.remove(service.spec.name.as_str()).unwrap_or(0);
            let desired = match service.spec.mode {
                Mode::Replicated { replicas } => replicas,
                Mode::Global => snapshot.nodes().filter(|n| n.status.state == NodeState::Ready).count() as u64,
                // In a converged swarm, all jobs have finished.
                Mode::ReplicatedJob { .. } | Mode::GlobalJob => 0,
            };
            // Skip the services of the volume workload. A separate check decides whether they must run (L14).
            if desired != found && !volume_user::SERVICES.contains(&service.spec.name.as_str()) {
                out.push(format!("L4: {found} containers of {} are running, expected {desired}", service.spec.name));
            }
        }
        out.extend(
            running
                .into_iter()
                .map(|(name, n)| format!("L5: {n} containers of the removed service {name} are running")),
        );
    }
}

/// Returns the task that uses a container. The label names the one that created it, which may have passed it on.
pub(super) fn task_of(container: &ContainerState) -> Option<TaskId> {
    container.labels.get(TASK_ID_LABEL)?;
    container.name.rsplit_once('.')?.1.parse().ok()
}
