//! A test harness for the pure control loops: a store, simulated agents and a manual clock. Every commit is checked
//! against the invariants.
#![allow(unreachable_pub)]

use model::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Conflict, Event, Snapshot, Store, Transaction};
use swarmlite_control::{Budget, ReconcileKey, affected, expand, reconcile_services};

/// One second.
pub const SECOND: Duration = Duration::from_secs(1);

/// A simulated cluster.
pub struct World {
    pub store: Store,
    changes: Changes,
    index: u64,
    pub now: Timestamp,
    witness: invariants::HistoryChecker,
    turns: invariants::AddressReuseChecker,
    volumes: invariants::VolumeChecker,
    local_data: invariants::LocalDataChecker,
    /// The nodes whose host is off or partitioned. Their agents do nothing, even if the store lists the node as ready.
    pub offline: BTreeSet<NodeId>,
    /// The keys that the control loops have not processed yet.
    touched: BTreeSet<ReconcileKey>,
    timers: BTreeMap<ServiceId, Timestamp>,
    pub budget: Budget,
    /// If true, every task runs successfully, even if its image name selects a failure (see `image`).
    pub all_images_succeed: bool,
    /// If true, agents do not see provisional stops, as with the real dispatcher. Otherwise, a node that returns ends
    /// the tasks that failed over, as after a reboot.
    pub withholds_provisional_stops: bool,
    /// The number of control loop transactions that were applied.
    pub commits: usize,
    /// The input for a dry run. While this is `Some`, `commit` appends transactions here instead of applying them.
    pub planned: Option<Vec<Transaction>>,
    /// Tells whether a starting task has not passed its node's checks yet.
    pub is_held: fn(&Snapshot, &Task, Timestamp) -> bool,
    next_id: u64,
}

impl World {
    /// Creates a cluster of `count` ready nodes with 4 CPUs and 8 GiB each.
    pub fn with_nodes(count: usize) -> World {
        let store = Store::new();
        let changes = store.changes();
        let mut world = World {
            store,
            changes,
            index: 0,
            now: Timestamp::from_unix(Duration::from_secs(1_000_000)),
            witness: invariants::HistoryChecker::new(),
            turns: invariants::AddressReuseChecker::default(),
            volumes: invariants::VolumeChecker::default(),
            local_data: invariants::LocalDataChecker::default(),
            offline: BTreeSet::new(),
            touched: BTreeSet::new(),
            timers: BTreeMap::new(),
            budget: Budget::default(),
            all_images_succeed: false,
            withholds_provisional_stops: false,
            commits: 0,
            planned: None,
            is_held: |_, _, _| false,
            next_id: 0,
        };
        (0..count).for_each(|_| _ = world.add_node());
        world
    }

    pub fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    /// Returns an unused ID.
    pub fn id(&mut self) -> String {
        self.next_id += 1;
        format!("{:025}", self.next_id)
    }

    // --- commits ---

    /// Applies a transaction as the Raft log would, and checks all invariants.
    pub fn apply(&mut self, transaction: &Transaction) -> Result<(), Conflict> {
        let bytes = transaction.encode().expect("the transaction fits in a log entry");
        let transaction = Transaction::decode(&bytes).expect("an encoded transaction decodes");
        let before = self.store.snapshot();
        self.index += 1;
        let outcome = self.store.apply(self.index, &transaction);
        let after = self.store.snapshot();
        let mut violations = invariants::check_cas(&before, &transaction, &outcome);
        while let Some(event) = self.changes.try_next() {
            let Event::Commit(commit) = event else { panic!("the test reads every commit") };
            violations.extend(self.witness.observe(&commit));
            violations.extend(invariants::check_commit(&before, &commit, &after));
            violations.extend(self.turns.observe(&commit, &after));
            violations.extend(self.volumes.observe(&before, &commit, &after));
            violations.extend(self.local_data.observe(&before, &commit, &after));
            self.touched.extend(commit.deltas.iter().flat_map(affected));
        }
        violations.extend(invariants::check_state(&after));
        let lists = || format!("before:{}\nchanges:{}", list(before.tasks().cloned()), list(puts(&transaction)));
        assert!(violations.is_empty(), "{violations:#?}\n{}", lists());
        outcome
    }

    /// Applies a transaction without checking invariants or limits, to set up a state. A new leader takes over
    /// afterward.
    pub fn apply_unchecked(&mut self, transaction: &Transaction) {
        self.index += 1;
        self.store.apply(self.index, transaction).expect("no concurrent writer");
        while self.changes.try_next().is_some() {}
        self.change_leader();
    }

    /// Commits a change made by a user or a node. If `planned` is `Some`, appends the change there instead.
    pub fn commit(&mut self, f: impl FnOnce(&mut Transaction)) {
        let mut transaction = Transaction::new(self.now);
        f(&mut transaction);
        if let Some(planned) = &mut self.planned {
            planned.push(transaction);
            return;
        }
        self.apply(&transaction).expect("no concurrent writer");
    }

    // --- nodes ---

    pub fn add_node(&mut self) -> NodeId {
        let id: NodeId = self.id().parse().unwrap();
        let status = NodeStatus { state: NodeState::Ready, takes_tasks_since: self.now, ..NodeStatus::default() };
        let node = Node { id: id.clone(), status, ..testing::node("") };
        self.commit(|t| _ = t.create(node));
        id
    }

    pub fn set_history_limit(&mut self, limit: i64) {
        self.change_cluster(|c| c.spec.task_history_retention_limit = limit);
    }

    /// Changes the cluster object, creating it if necessary.
    pub fn change_cluster(&mut self, f: impl FnOnce(&mut Cluster)) {
        let mut cluster = match self.snapshot().cluster() {
            Some(c) => c.as_ref().clone(),
            None => Cluster { id: self.id().parse().unwrap(), ..testing::cluster() },
        };
        f(&mut cluster);
        self.commit(|t| t.changes.push(store::Change::Put(cluster.into())));
    }

    pub fn node_ids(&self) -> Vec<NodeId> {
        self.snapshot().nodes().map(|n| n.id.clone()).collect()
    }

    pub fn change_node(&mut self, id: &NodeId, f: impl FnOnce(&mut Node)) {
        let mut node = self.snapshot().node(id).expect("the node exists").as_ref().clone();
        f(&mut node);
        self.commit(|t| _ = t.update(node));
    }

    /// Simulates a host failure that the leader detects.
    pub fn node_down(&mut self, id: &NodeId) {
        self.offline.insert(id.clone());
        let now = self.now;
        self.change_node(id, |n| {
            if n.status.state != NodeState::Down {
                (n.status.state, n.status.since) = (NodeState::Down, now);
            }
        });
    }

    /// Simulates a graceful shutdown of the daemon. The node's tasks keep running.
    pub fn stop_daemon(&mut self, id: &NodeId) {
        self.offline.insert(id.clone());
        let now = self.now;
        self.change_node(id, |n| (n.status.state, n.status.since) = (NodeState::Disconnected, now));
    }

    pub fn node_up(&mut self, id: &NodeId) {
        self.offline.remove(id);
        let now = self.now;
        self.change_node(id, |n| {
            if n.status.state != NodeState::Ready {
                (n.status.state, n.status.since, n.status.takes_tasks_since) = (NodeState::Ready, now, now);
            }
        });
    }

    pub fn set_availability(&mut self, id: &NodeId, availability: Availability) {
        let now = self.now;
        self.change_node(id, |n| {
            if availability == Availability::Active && n.spec.availability != availability {
                n.status.takes_tasks_since = now;
            }
            n.spec.availability = availability;
        });
    }

    pub fn remove_node(&mut self, id: &NodeId) {
        self.offline.insert(id.clone());
        let snapshot = self.snapshot();
        let version = snapshot.node(id).unwrap().meta.version;
        let forever = Timestamp(u64::MAX);
        let cluster = snapshot.cluster().map(|c| {
            let mut cluster = c.as_ref().clone();
            cluster.removed_nodes.insert(id.clone(), forever);
            cluster
        });
        self.commit(|t| {
            t.remove(id, version);
            cluster.into_iter().for_each(|c| _ = t.update(c));
        });
    }

    // --- services ---

    pub fn create_service(&mut self, name: &str, replicas: u64, task: TaskSpec) -> ServiceId {
        self.create_service_with(name, replicas, task, |_| {})
    }

    pub fn create_service_with(
        &mut self,
        name: &str,
        replicas: u64,
        task: TaskSpec,
        f: impl FnOnce(&mut ServiceSpec),
    ) -> ServiceId {
        let id: ServiceId = self.id().parse().unwrap();
        let base = testing::service(name);
        let mut spec = ServiceSpec { task: Arc::new(task), mode: Mode::Replicated { replicas }, ..base.spec.clone() };
        f(&mut spec);
        let first_run = JobRun { iteration: 0, last_execution: self.now };
        let progress = ServiceProgress { job: spec.mode.is_job().then_some(first_run), ..ServiceProgress::default() };
        let service = Service { id: id.clone(), spec, progress, ..base };
        self.commit(|t| _ = t.create(service));
        id
    }

    /// Updates a service as the API does for `service update`.
    pub fn change_service(&mut self, id: &ServiceId, f: impl FnOnce(&mut ServiceSpec)) {
        let mut service = self.service(id);
        service.previous_spec = Some(service.spec.clone());
        f(&mut service.spec);
        service.spec_version += 1;
        service.update_status = None;
        if let Some(job) = &mut service.progress.job {
            *job = JobRun { iteration: job.iteration + 1, last_execution: self.now };
        }
        self.commit(|t| _ = t.update(service));
    }

    /// Edits a service directly, without creating a new spec version.
    pub fn edit_service(&mut self, id: &ServiceId, f: impl FnOnce(&mut Service)) {
        let mut service = self.service(id);
        f(&mut service);
        self.commit(|t| _ = t.update(service));
    }

    pub fn scale(&mut self, id: &ServiceId, n: u64) {
        self.change_service(id, |s| s.mode = Mode::Replicated { replicas: n });
    }

    pub fn set_image(&mut self, id: &ServiceId, image: &str) {
        self.change_service(id, |s| Arc::make_mut(&mut s.task).container_mut().unwrap().image = image.into());
    }

    pub fn remove_service(&mut self, id: &ServiceId) {
        let version = self.service(id).meta.version;
        self.commit(|t| _ = t.remove(id, version));
    }

    pub fn service(&self, id: &ServiceId) -> Service {
        self.snapshot().service(id).expect("the service exists").as_ref().clone()
    }

    pub fn update_state(&self, id: &ServiceId) -> Option<(UpdateState, String)> {
        self.service(id).update_status.map(|u| (u.state, u.message))
    }

    // --- tasks ---

    pub fn tasks(&self, id: &ServiceId) -> Vec<Arc<Task>> {
        self.snapshot().tasks_of_service(id).cloned().collect()
    }

    pub fn active(&self, id: &ServiceId) -> Vec<Arc<Task>> {
        self.tasks(id).into_iter().filter(|t| t.should_run()).collect()
    }

    pub fn running(&self, id: &ServiceId) -> Vec<Arc<Task>> {
        self.active(id).into_iter().filter(|t| t.status.state == TaskState::Running).collect()
    }

    pub fn images(&self, id: &ServiceId) -> Vec<String> {
        self.running(id).iter().map(|t| t.spec.image_reference().to_owned()).collect()
    }

    pub fn set_status(&mut self, id: &TaskId, state: TaskState) {
        self.set_status_with(id, state, |_| {});
    }

    pub fn set_status_with(&mut self, id: &TaskId, state: TaskState, f: impl FnOnce(&mut TaskStatus)) {
        let mut task = self.snapshot().task(id).expect("the task exists").as_ref().clone();
        move_to(&mut task, state, self.now);
        f(&mut task.status);
        self.commit(|t| _ = t.update(task));
    }

    /// Advances every task on a live node by one state, in one batch of status updates.
    pub fn agents(&mut self) -> bool {
        let snapshot = self.snapshot();
        let mut transaction = Transaction::new(self.now);
        for node in snapshot.nodes().filter(|n| n.status.state == NodeState::Ready && !self.offline.contains(&n.id)) {
            for task in snapshot.tasks_on_node(&node.id).filter(|task| !(self.is_held)(&snapshot, task, self.now)) {
                if let Some(state) = next_state(&self.for_agent(task), self.now, self.all_images_succeed) {
                    let mut task = task.as_ref().clone();
                    move_to(&mut task, state, self.now);
                    transaction.update(task);
                }
            }
        }
        let any = !transaction.is_empty();
        if any {
            self.apply(&transaction).expect("no concurrent writer");
        }
        any
    }

    fn for_agent(&self, task: &Arc<Task>) -> Arc<Task> {
        if self.withholds_provisional_stops { task.for_agent() } else { Arc::clone(task) }
    }

    // --- control loops ---

    /// Runs the control loops until they have no immediate work, as a real leader does.
    pub fn control(&mut self) {
        for _ in 0..1_000 {
            let now = self.now;
            let fired: Vec<_> = self.timers.iter().filter(|(_, at)| **at <= now).map(|(s, _)| s.clone()).collect();
            let touched = std::mem::take(&mut self.touched);
            let mut services = expand(&self.snapshot(), &touched);
            fired.iter().for_each(|s| _ = self.timers.remove(s));
            services.extend(fired);
            if services.is_empty() && touched.is_empty() {
                return self.check_placement();
            }
            let batch = reconcile_services(&self.snapshot(), services.clone(), self.now, self.budget);
            services.iter().for_each(|s| _ = self.timers.remove(s));
            let idle = batch.transaction.is_empty();
            assert!(!idle || batch.wakes.values().all(|at| *at > now), "an idle pass requested an immediate wake-up");
            self.timers.extend(batch.wakes);
            if !idle {
                self.apply(&batch.transaction).expect("no concurrent writer");
                self.commits += 1;
            }
        }
        panic!("the control loops do not converge");
    }

    /// Like `control`, and also asserts that a full pass over all services would find nothing more to do.
    pub fn control_and_verify(&mut self) {
        self.control();
        let more = self.plan();
        assert!(
            self.only_updates_reasons(&more) || only_rebalances_for_join(&more),
            "a full pass found work that the change stream missed: {more:#?}"
        );
    }

    /// Returns true if the transaction only updates the reasons why tasks are unschedulable. A task's reason depends on
    /// all other tasks, but the scheduler refreshes it only after a change that could make the task schedulable. A full
    /// pass may therefore find outdated reasons.
    fn only_updates_reasons(&self, transaction: &Transaction) -> bool {
        let snapshot = self.snapshot();
        transaction.changes.iter().all(|change| {
            let store::Change::Put(store::Object::Task(new)) = change else { return false };
            let Some(old) = snapshot.task(&new.id).filter(|t| t.node_id.is_none()) else { return false };
            let mut like = new.as_ref().clone();
            (like.status.at, like.status.err) = (old.status.at, old.status.err.clone());
            like.status.cause = old.status.cause;
            like == **old && !new.status.err.is_empty()
        })
    }

    /// Checks the result of the control loops. Panics if a task that should run is on an unsuitable or drained node, or
    /// if a service has too many slots.
    fn check_placement(&self) {
        let unsuited = invariants::check_node_suitability(&self.snapshot(), self.now, Duration::ZERO);
        assert!(unsuited.is_empty(), "{unsuited:#?}");
        let next_instant = self.now.plus(Duration::from_nanos(1));
        let drained = invariants::check_drained(&self.snapshot(), next_instant, Duration::ZERO, &BTreeMap::new());
        assert!(drained.is_empty(), "{drained:#?}");
        let excess = excess_slots(&self.snapshot());
        assert!(excess.is_empty(), "{excess:#?}");
    }

    /// Simulates a new leader, which has no state but the store.
    pub fn change_leader(&mut self) {
        self.timers.clear();
        self.touched = [ReconcileKey::All].into();
    }

    /// Returns the transaction that a full pass would propose now.
    pub fn plan(&self) -> Transaction {
        swarmlite_control::reconcile(&self.snapshot(), &ReconcileKey::All, self.now).transaction
    }

    /// Alternates the control loops and the agents until nothing changes, without advancing time.
    pub fn run(&mut self) {
        for _ in 0..10_000 {
            self.control();
            if !self.agents() {
                return;
            }
        }
        panic!("the cluster does not converge: {:#?}", self.snapshot().tasks().collect::<Vec<_>>());
    }

    pub fn pass(&mut self, time: Duration) {
        self.now = self.now.plus(time);
    }

    /// Runs the cluster for `time`, jumping from one timer to the next.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now.plus(time);
        loop {
            self.run();
            match self.next_event().filter(|at| *at <= end) {
                Some(at) => self.now = at.max(self.now),
                None => break,
            }
        }
        self.now = end;
        self.run();
    }

    /// Returns the next time at which a timer of a control loop or of a simulated agent fires.
    pub fn next_event(&self) -> Option<Timestamp> {
        let snapshot = self.snapshot();
        let on_good_nodes = |t: &&Arc<Task>| {
            let node = t.node_id.as_ref().and_then(|n| snapshot.node(n));
            node.is_some_and(|n| n.status.state == NodeState::Ready && !self.offline.contains(&n.id))
        };
        let agents = snapshot
            .tasks()
            .filter(on_good_nodes)
            .filter_map(|t| next_event(&self.for_agent(t)))
            .filter(|at| *at > self.now)
            .min();
        self.timers.values().copied().min().into_iter().chain(agents).min()
    }

    /// Advances through the timers until the cluster is in its desired state.
    pub fn settle(&mut self) {
        for _ in 0..2_000 {
            self.run();
            let Err(unsettled) = invariants::check_converged(&self.snapshot()) else { break };
            if unsettled.iter().all(|u| u.explained) {
                break;
            }
            match self.next_event() {
                Some(at) => self.now = at.max(self.now),
                None => panic!("stuck before reaching the desired state: {unsettled:#?}"),
            }
        }
        if let Err(unsettled) = invariants::check_converged(&self.snapshot()) {
            assert!(unsettled.iter().all(|u| u.explained), "{unsettled:#?}");
        }
        let history = invariants::check_history(&self.snapshot());
        assert!(history.is_empty(), "{history:#?}");
        let kept = invariants::check_pruned(&self.snapshot());
        assert!(kept.is_empty(), "{kept:#?}");
        let left = self.plan();
        assert!(
            self.only_updates_reasons(&left) || only_rebalances_for_join(&left),
            "a new leader would still do something: {left:#?}"
        );
    }
}

/// Returns true if the transaction only starts to move tasks to rebalance them after a node has joined. The control
/// loops look for such moves only when the node joins and when the service changes. Later changes to other tasks can
/// make another move useful, and a new leader's full pass then finds that move.
fn only_rebalances_for_join(transaction: &Transaction) -> bool {
    let moves =
        |s: &Service| s.progress.rebalance.as_ref().is_some_and(|r| r.because_of.is_some() && r.moving.is_some());
    let of_moving = |id: &ServiceId| {
        transaction
            .changes
            .iter()
            .any(|c| matches!(c, store::Change::Put(store::Object::Service(s)) if s.id == *id && moves(s)))
    };
    !transaction.is_empty()
        && transaction.changes.iter().all(|c| match c {
            store::Change::Put(store::Object::Service(s)) => moves(s),
            store::Change::Put(store::Object::Task(t)) => of_moving(&t.service_id),
            _ => false,
        })
}

/// Lists the services with more active slots than they allow. Counts slots rather than tasks, because a slot holds two
/// tasks during a start-first update.
fn excess_slots(snapshot: &Snapshot) -> Vec<String> {
    let mut found = Vec::new();
    for service in snapshot.services() {
        let wanted: Vec<_> = snapshot.tasks_of_service(&service.id).filter(|t| t.should_run()).collect();
        let slots: BTreeSet<SlotKey> = wanted.iter().map(|t| t.slot_key()).collect();
        let unfinished: BTreeSet<SlotKey> =
            wanted.iter().filter(|t| !t.status.state.is_terminal()).map(|t| t.slot_key()).collect();
        let (have, most) = match service.spec.mode {
            Mode::Replicated { replicas } => (slots.len(), replicas),
            Mode::Global => (slots.len(), snapshot.nodes().len() as u64),
            Mode::ReplicatedJob { max_concurrent, total_completions } if service.spec.cron.is_none() => {
                let concurrency = if max_concurrent == 0 { total_completions } else { max_concurrent };
                (unfinished.len(), concurrency.min(total_completions))
            }
            Mode::GlobalJob if service.spec.cron.is_none() => (unfinished.len(), snapshot.nodes().len() as u64),
            // Scheduled runs may overlap, and each uses the spec from when it started.
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => continue,
        };
        if have as u64 > most {
            found.push(format!("{have} slots of {} are active, but the limit is {most}", service.spec.name));
        }
    }
    found
}

fn puts(transaction: &Transaction) -> impl Iterator<Item = Arc<Task>> {
    transaction.changes.iter().filter_map(|c| match c {
        store::Change::Put(store::Object::Task(t)) => Some(t.clone()),
        _ => None,
    })
}

/// Formats tasks, one per line.
pub fn list(tasks: impl Iterator<Item = Arc<Task>>) -> String {
    let short = |id: &str| format!("..{}", &id[21..]);
    let line = |t: Arc<Task>| {
        let node = t.node_id.as_ref().map_or("-".into(), |n| short(n.as_str()));
        let (id, service) = (short(t.id.as_str()), short(t.service_id.as_str()));
        let (state, wanted) = (t.status.state, t.desired);
        format!("\n  {id} service {service} slot {} v{} on {node}: {state}, desired {wanted}", t.slot, t.spec_version)
    };
    tasks.map(line).collect()
}

/// Returns a task spec with the given image. The image name selects the behavior of the simulated task:
///
/// - `crash/5s` fails after running for 5 seconds.
/// - `done/5s` completes after running for 5 seconds.
/// - `slow/5s` takes 5 seconds to prepare.
/// - `stubborn/5s` keeps running for 5 seconds after a stop request.
/// - `reject` is rejected during preparation.
/// - `sick` never becomes healthy.
///
/// The duration is optional and defaults to zero. A task with any other image runs until it is stopped.
pub fn image(name: &str) -> TaskSpec {
    TaskSpec { runtime: ContainerSpec { image: name.into(), ..ContainerSpec::default() }.into(), ..TaskSpec::default() }
}

pub fn with_policy(mut spec: TaskSpec, policy: RestartPolicy) -> TaskSpec {
    spec.restart = Some(policy);
    spec
}

pub fn with_reservation(mut spec: TaskSpec, nano_cpus: i64, memory_bytes: i64) -> TaskSpec {
    let reservations = Some(Resources { nano_cpus, memory_bytes });
    spec.resources = Some(ResourceRequirements { limits: None, reservations, ..ResourceRequirements::default() });
    spec
}

pub fn constraint(text: &str) -> Placement {
    Placement { constraints: vec![text.parse().unwrap()], ..Placement::default() }
}

pub fn host_port(port: u16) -> EndpointSpec {
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target_port: 80,
        published_port: port,
        mode: PublishMode::Host,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    };
    EndpointSpec { mode: EndpointMode::Vip, ports: vec![port] }
}

fn move_to(task: &mut Task, state: TaskState, now: Timestamp) {
    task.status.state = state;
    task.status.at = now;
    if state == TaskState::Running {
        task.status.running_at = Some(now);
    }
}

/// Parses an image name into its behavior and duration. For example, `done/5s` completes after five seconds.
fn behavior(image: &str) -> (&str, Duration) {
    let Some((kind, seconds)) = image.split_once('/') else { return (image, Duration::ZERO) };
    let seconds = seconds.trim_end_matches('s').parse().unwrap_or(0);
    (kind, Duration::from_secs(seconds))
}

/// Returns the time at which the task's current delay ends, if it has one. The image name sets the delay.
fn next_event(task: &Task) -> Option<Timestamp> {
    let (kind, after) = behavior(task.spec.image_reference());
    let waits = match task.status.state {
        TaskState::Running if task.desired > TaskState::Complete => {
            // `updated_at` is the time of the stop request, because the task does not change again until it ends.
            return (kind == "stubborn").then(|| task.meta.updated_at.plus(after));
        }
        TaskState::Running => matches!(kind, "crash" | "done"),
        TaskState::Preparing => kind == "slow",
        _ => false,
    };
    waits.then(|| task.status.at.plus(after))
}

fn next_state(task: &Task, now: Timestamp, all_images_succeed: bool) -> Option<TaskState> {
    use TaskState::{Accepted, Assigned, Complete, Failed, Preparing, Ready, Rejected, Running, Shutdown, Starting};
    let state = task.status.state;
    if state.is_terminal() {
        return None;
    }
    if task.desired > Complete {
        return next_event(task).is_none_or(|at| now >= at).then_some(Shutdown);
    }
    if !all_images_succeed && next_event(task).is_some_and(|at| now < at) {
        return None;
    }
    let (image, _) = if all_images_succeed { ("", Duration::ZERO) } else { behavior(task.spec.image_reference()) };
    match state {
        Assigned => Some(Accepted),
        Accepted => Some(Preparing),
        Preparing if image == "reject" => Some(Rejected),
        Preparing => Some(Ready),
        Ready if task.desired >= Running => Some(Starting),
        Starting if image == "sick" => None,
        Starting => Some(Running),
        Running if image == "crash" => Some(Failed),
        Running if image == "done" || all_images_succeed && task.job_iteration.is_some() => Some(Complete),
        _ => None,
    }
}
