//! Simulated users. They send requests to random managers, as the API would, and record the responses in the history.
//!
//! The history is later checked for linearizability. For this check, each write stores a unique *write ID* in the
//! service's `mark` label.

use super::manager::ManagerProcess;
use super::runtime::{sleep, within};
use super::world::{Phase, World};
use crate::history::{Invocation, Operation, Outcome, WriteId};
use crate::layer3::Bug;
use crate::rng::SeededRand;
use control::change::service::{self, ServiceUpdate};
use control::change::{Rejection, network, stop};
use model::{
    Availability, Concurrency, ContainerSpec, CronSpec, DependencyCondition, EndpointSpec, FailureAction, Mode, Mount,
    MountKind, Network, NetworkId, NetworkRequest, NetworkSpec, NetworkTarget, Node, OnNodeLoss, Placement, Preference,
    ResourceRequirements, Resources, RestartPolicy, STACK_LABEL, Service, ServiceName, ServiceSpec, StartOrder,
    SubnetSpec, TaskSpec, Timestamp, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, testing,
};
use seams::RandExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Conflict, Object, ObjectId, ProposeError, Snapshot, StoreClient as _, Transaction};

/// Users share a few service names, so that their operations conflict.
pub(super) const SERVICE_NAMES: [&str; 5] = ["web", "api", "db", "job", "cron"];
/// The service that rolls back failed updates automatically. A rollback reverts the write ID without a user operation,
/// so this service is excluded from the linearizability check.
const ROLLED_BACK: &str = "db";
/// The node label that placement constraints use, and its values.
pub(super) const LABEL: &str = "disk";
pub(super) const LABEL_VALUES: [&str; 2] = ["ssd", "hdd"];
const REPLICAS_MAX: u64 = 4;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// The networks that users create and remove.
const NETWORKS: [&str; 2] = ["front", "back"];
/// This network is small enough to fill up occasionally, which forces its addresses to be reused soon.
const SMALL_NETWORK: (&str, &str) = ("front", "10.99.0.0/28");
/// Possible dependencies, as (service, dependency, condition).
const DEPENDENCIES: [(&str, &str, DependencyCondition); 4] = [
    ("web", "db", DependencyCondition::Running),
    ("web", "job", DependencyCondition::Complete),
    ("api", "web", DependencyCondition::Running),
    ("job", "db", DependencyCondition::Running),
];
/// The ports that services publish. For 0, the swarm chooses a port.
const PORTS: [u16; 3] = [0, 8080, 8081];
/// The sets of local volumes that a service may mount. Different services may mount the same volume.
const VOLUMES: [&[&str]; 5] = [&["data"], &["data"], &["logs"], &["data", "logs"], &["data-{{.Task.Slot}}"]];
/// The host directories that services write to, and may share.
const DIRECTORIES: [&str; 2] = ["/srv/files", "/srv/uploads"];
/// The stack of the services that have Compose's behavior.
const COMPOSE_STACK: &str = "shop";

/// A simulated user.
pub(super) struct User {
    pub(super) name: String,
    pub(super) rand: SeededRand,
}

/// The networks and the published port of a service.
struct Connectivity {
    networks: Vec<&'static str>,
    port: Option<u16>,
}

// === impl User ===

impl User {
    /// Performs random operations for as long as faults are injected (`Phase::Storm`).
    pub(super) async fn run(self: Arc<Self>, world: Arc<World>) {
        while world.phase() == Phase::Storm {
            let names: Vec<&str> =
                SERVICE_NAMES.into_iter().filter(|n| world.run_state.lock().history.has_capacity(n)).collect();
            if self.rand.chance(60) {
                self.change_node(&world).await;
            } else if self.rand.chance(30) {
                self.rebalance(&world).await;
            } else if self.rand.chance(60) {
                self.change_network(&world).await;
            } else if self.rand.chance(30) {
                self.stop_or_start(&world).await;
            } else if self.rand.chance(40) {
                self.restart(&world).await;
            } else if let Some(name) = self.rand.pick(&names) {
                self.random_operation(&world, name).await;
            }
            sleep(self.think_time()).await;
        }
        // The injected bug `KeepDrained` leaves tasks on drained nodes. It is detected only if a node with tasks is
        // still drained at the end of the run. Few seeds end that way by chance, so drain a node explicitly.
        if world.bug == Some(Bug::KeepDrained)
            && let Some(worker) = world.workers.last()
        {
            self.set_availability(&world, worker.id.clone(), Availability::Drain).await;
        }
        world.run_state.lock().finished_users += 1;
    }

    /// Returns the delay before the next operation, which is usually short.
    fn think_time(&self) -> Duration {
        if self.rand.chance(200) { self.rand.millis(300, 1500) } else { self.rand.millis(10, 200) }
    }

    async fn random_operation(&self, world: &Arc<World>, name: &'static str) {
        match self.rand.below(10) {
            0..=2 => self.create(world, name).await,
            3..=6 => self.update(world, name).await,
            7 => self.remove(world, name).await,
            _ => drop(self.read(world, name).await),
        }
    }

    /// Runs `work` in a random manager's process. Returns `None` if that manager is down, and `Some(None)` if it does
    /// not respond.
    async fn on_random_manager<R, Fut>(
        &self,
        world: &Arc<World>,
        work: impl FnOnce(Arc<ManagerProcess>) -> Fut + Send,
    ) -> Option<Option<R>>
    where
        R: Send + 'static,
        Fut: Future<Output = R> + Send + 'static,
    {
        let process = self.rand.pick(&world.managers)?.process()?;
        Some(within(REQUEST_TIMEOUT, process.run(work)).await.flatten())
    }

    fn record(&self, world: &World, name: &str, invocation: Invocation, outcome: Option<Outcome>, called: Duration) {
        world.event(&self.name, format_args!("{name}: {invocation:?} -> {outcome:?}"));
        if let Some(outcome) = outcome {
            let operation =
                Operation { client: self.name.clone(), invocation, outcome, called, returned: world.elapsed() };
            if name != ROLLED_BACK {
                world.run_state.lock().history.add(name, operation);
            }
        }
    }

    /// Reads a service linearizably.
    pub(super) async fn read(&self, world: &Arc<World>, name: &'static str) -> Option<Service> {
        let called = world.elapsed();
        let read = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                Some(snapshot.service_named(&name.parse().ok()?).map(|s| Service::clone(s)))
            })
            .await;
        let found = read.flatten().flatten()?;
        let outcome = found.as_ref().map_or(Outcome::Absent, |s| Outcome::Saw(write_id_of(s)));
        self.record(world, name, Invocation::Read, Some(outcome), called);
        found
    }

    async fn create(&self, world: &Arc<World>, name: &'static str) {
        let (write_id, called) = (world.next_write_id(), world.elapsed());
        let (mut spec, connectivity) = (self.spec(name, write_id), self.connectivity());
        let is_compose = self.rand.chance(500);
        spec.labels.extend(is_compose.then(|| (STACK_LABEL.to_owned(), COMPOSE_STACK.to_owned())));
        let id: model::ServiceId = self.rand.id25().parse().expect("id25 returns a valid ID");
        let created = self
            .on_random_manager(world, |process| async move {
                let state = process.client.current().await.ok()?;
                connectivity.apply_to(&state, &mut spec);
                match service::create(&state, id, spec, process.wall()) {
                    Ok(mut tx) => {
                        for change in &mut tx.changes {
                            let Change::Put(Object::Service(service)) = change else { continue };
                            Arc::make_mut(service).progress.data.is_compose = is_compose;
                        }
                        proposal_outcome(process.client.propose(tx).await)
                    }
                    Err(rejection) => rejection_outcome(&rejection),
                }
            })
            .await;
        self.record(world, name, Invocation::Create(write_id), created.and_then(outcome_or_unknown), called);
    }

    async fn update(&self, world: &Arc<World>, name: &'static str) {
        let Some(old) = self.read(world, name).await else { return };
        // Give other users a chance to change the service concurrently.
        sleep(self.rand.millis(0, 80)).await;
        let (new, called) = (world.next_write_id(), world.elapsed());
        let mut spec = old.spec.clone();
        spec.labels.insert("mark".into(), new.to_string());
        if self.rand.chance(600) {
            spec.mode = self.mode(name);
        }
        if self.rand.chance(150) {
            let (value, _) = self.rand.pick(&OnNodeLoss::VALUES).expect("the list is not empty");
            spec.labels.insert(OnNodeLoss::LABEL.into(), (*value).into());
        }
        // Sometimes roll back instead. A rollback sends the previous spec with the new labels, and no other changes.
        let can_roll_back = !spec.mode.is_job() && old.progress.waits.is_none();
        let rollback_to = old.previous_spec.clone().filter(|_| can_roll_back && self.rand.chance(150));
        let is_rollback = rollback_to.is_some();
        if let Some(previous) = rollback_to {
            spec = ServiceSpec { labels: spec.labels, ..previous };
        } else if self.rand.chance(400) {
            let task = Arc::make_mut(&mut spec.task);
            task.container_mut().unwrap().image = format!("app:{}", self.rand.below(5));
        }
        let (seen, connectivity) =
            (write_id_of(&old), (!is_rollback && self.rand.chance(200)).then(|| self.connectivity()));
        let updated = self
            .on_random_manager(world, |process| async move {
                connectivity
                    .into_iter()
                    .for_each(|connectivity| connectivity.apply_to(&process.client.local(), &mut spec));
                let (now, update) =
                    (process.wall(), ServiceUpdate { version: old.meta.version, spec, rollback: false });
                let mut tx = match service::update(&process.client.local(), &old, update, now) {
                    Ok(tx) => tx,
                    Err(rejection) => return rejection_outcome(&rejection),
                };
                for change in tx.changes.iter_mut().filter(|_| is_rollback) {
                    let Change::Put(Object::Service(service)) = change else { continue };
                    let service = Arc::make_mut(service);
                    service.update_status = Some(rolled_back(service.spec_version, now));
                    service.progress.rollback_reason = None;
                }
                proposal_outcome(process.client.propose(tx).await)
            })
            .await;
        // Here, `Absent` means that `old` has been removed. In the history, it would mean that no service has this
        // name. Another user may have reused the name by now, so record `Refused` instead.
        let outcome = match updated.and_then(outcome_or_unknown) {
            Some(Outcome::Absent) => Some(Outcome::Refused),
            outcome => outcome,
        };
        self.record(world, name, Invocation::Update { seen, new }, outcome, called);
    }

    /// Rebalances all replicated services.
    async fn rebalance(&self, world: &Arc<World>) {
        let result = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                let replicated = snapshot.services().filter(|s| service::check_rebalance(s).is_ok());
                let tx = service::rebalance(replicated, process.wall());
                if tx.is_empty() { Some(0) } else { process.client.propose(tx).await.ok() }
            })
            .await;
        world.event(&self.name, format_args!("spreads all services anew -> {:?}", result.flatten().flatten()));
    }

    /// Starts the stopped services, or stops a service if there are none.
    async fn stop_or_start(&self, world: &Arc<World>) {
        let name = *self.rand.pick(&SERVICE_NAMES).expect("the list is not empty");
        let result = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                let stopped: Vec<&Service> =
                    snapshot.services().map(AsRef::as_ref).filter(|s| s.is_stopped()).collect();
                let tx = if stopped.is_empty() {
                    stop::stop(&[snapshot.service_named(&name.parse().ok()?)?], None, None, process.wall()).ok()?
                } else {
                    stop::start(&stopped, StartOrder::AfterDependencies, process.wall())
                };
                process.client.propose(tx).await.ok().map(|_| stopped.len())
            })
            .await;
        world.event(&self.name, format_args!("stops {name}, or starts this many -> {:?}", result.flatten().flatten()));
    }

    /// Restarts the replicas of a service.
    async fn restart(&self, world: &Arc<World>) {
        let name = *self.rand.pick(&SERVICE_NAMES).expect("the list is not empty");
        let result = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                let service = snapshot.service_named(&name.parse().ok()?).filter(|found| !found.spec.mode.is_job())?;
                let mut tx = store::Transaction::new(process.wall());
                tx.update(stop::restarted(&snapshot, service, None, process.wall()));
                process.client.propose(tx).await.ok().map(drop)
            })
            .await;
        world.event(&self.name, format_args!("restarts {name} -> {:?}", result.flatten().flatten()));
    }

    /// Creates or removes a network, as the API does.
    async fn change_network(&self, world: &Arc<World>) {
        let name = *self.rand.pick(&NETWORKS).expect("the list is not empty");
        let id: NetworkId = self.rand.id25().parse().expect("id25 returns a valid ID");
        let changed = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                let existing = snapshot.networks().find(|n| n.spec.name.as_str() == name);
                let (action, changed) = match existing {
                    Some(existing) => ("removed", network::remove(&snapshot, existing, process.wall())),
                    None => ("made", network::create(&snapshot, id, network_spec(name), process.wall())),
                };
                Some(match changed {
                    Ok(tx) => process.client.propose(tx).await.map_or_else(|e| e.to_string(), |_| action.into()),
                    Err(rejection) => format!("not {action}: {rejection:?}"),
                })
            })
            .await;
        world.event(&self.name, format_args!("network {name}: {}", changed.flatten().flatten().unwrap_or_default()));
    }

    fn connectivity(&self) -> Connectivity {
        Connectivity {
            networks: NETWORKS.into_iter().filter(|_| self.rand.chance(400)).collect(),
            port: self.rand.pick(&PORTS).copied().filter(|_| self.rand.chance(300)),
        }
    }

    async fn remove(&self, world: &Arc<World>, name: &'static str) {
        let called = world.elapsed();
        let removed = self
            .on_random_manager(world, |process| async move {
                // Like the API, report "not found" based on a linearizable read.
                let snapshot = process.client.current().await.ok()?;
                let found = name.parse().ok().and_then(|n| snapshot.service_named(&n));
                let Some(found) = found else { return Some(Outcome::Absent) };
                proposal_outcome(process.client.propose(service::remove(&found.id, process.wall())).await)
            })
            .await;
        self.record(world, name, Invocation::Remove, removed.and_then(outcome_or_unknown), called);
    }

    async fn change_node(&self, world: &Arc<World>) {
        let Some(worker) = self.rand.pick(&world.workers).map(|w| w.id.clone()) else { return };
        if self.rand.chance(400) {
            let value = *self.rand.pick(&LABEL_VALUES).expect("the list is not empty");
            return self.set_label(world, worker, value).await;
        }
        let availability = *self
            .rand
            .pick(&[Availability::Active, Availability::Active, Availability::Pause, Availability::Drain])
            .expect("the list is not empty");
        self.set_availability(world, worker, availability).await;
    }

    /// Sets a node's availability. Returns whether the change is confirmed.
    pub(super) async fn set_availability(&self, world: &Arc<World>, id: model::NodeId, to: Availability) -> bool {
        let changed = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                let mut node = Node::clone(snapshot.node(&id)?);
                if node.spec.availability != to {
                    node.spec.availability = to;
                    let mut tx = Transaction::new(process.wall());
                    tx.update(node);
                    process.client.propose(tx).await.ok()?;
                }
                Some(id)
            })
            .await;
        let done = changed.flatten().flatten();
        done.iter().for_each(|id| world.event(&self.name, format_args!("node {} is {to:?}", world.name_of(id))));
        done.is_some()
    }

    /// Sets the node label that placement constraints use.
    async fn set_label(&self, world: &Arc<World>, id: model::NodeId, value: &'static str) {
        let changed = self
            .on_random_manager(world, |process| async move {
                let snapshot = process.client.current().await.ok()?;
                let mut node = Node::clone(snapshot.node(&id)?);
                if node.spec.labels.insert(LABEL.into(), value.into()).as_deref() != Some(value) {
                    let mut tx = Transaction::new(process.wall());
                    tx.update(node);
                    process.client.propose(tx).await.ok()?;
                }
                Some(id)
            })
            .await;
        let done = changed.flatten().flatten();
        done.iter().for_each(|id| world.event(&self.name, format_args!("node {} has {value}", world.name_of(id))));
    }

    /// Returns a mode for the service. A given name always gets the same kind of mode, such as replicated or global,
    /// because an update cannot change the kind.
    fn mode(&self, name: &str) -> Mode {
        match name {
            "api" => Mode::Global,
            "job" => Mode::ReplicatedJob {
                max_concurrent: self.rand.between(0, 2),
                total_completions: self.rand.between(0, REPLICAS_MAX),
            },
            "cron" => Mode::GlobalJob,
            // Prefer one replica, because the scheduler then pins the task to the node that holds its volume.
            "db" if self.rand.chance(700) => Mode::Replicated { replicas: 1 },
            _ => Mode::Replicated { replicas: self.rand.between(0, REPLICAS_MAX) },
        }
    }

    /// Picks random mounts.
    fn mounts(&self) -> Vec<Mount> {
        let names = self.rand.pick(&VOLUMES).filter(|_| self.rand.chance(700)).copied().unwrap_or_default();
        let mount = |name: &&str| Mount { source: (*name).into(), target: format!("/{name}"), ..Mount::default() };
        let directory = self.rand.pick(&DIRECTORIES).filter(|_| self.rand.chance(400));
        let bind = directory.map(|path| Mount { kind: MountKind::Bind, target: "/files".into(), ..mount(path) });
        let anonymous = self.rand.chance(400).then(|| Mount { target: "/index".into(), ..Mount::default() });
        names.iter().map(mount).chain(bind).chain(anonymous).collect()
    }

    fn placement(&self) -> Option<Placement> {
        let constraint = |value: &&str| format!("node.labels.{LABEL}=={value}").parse().expect("valid constraint");
        let required = self.rand.pick(&LABEL_VALUES).filter(|_| self.rand.chance(300));
        let spread = Preference::Spread(format!("node.labels.{LABEL}"));
        let placement = Placement {
            constraints: required.map(constraint).into_iter().collect(),
            preferences: if self.rand.chance(300) { vec![spread] } else { Vec::new() },
            max_replicas: if self.rand.chance(200) { self.rand.between(1, 3) } else { 0 },
            ..Placement::default()
        };
        (placement != Placement::default()).then_some(placement)
    }

    fn spec(&self, name: &str, write_id: WriteId) -> ServiceSpec {
        let mounts = self.mounts();
        let restart = RestartPolicy {
            delay: Some(self.rand.millis(0, 1500)),
            max_attempts: self.rand.chance(200).then(|| self.rand.between(1, 3)),
            ..RestartPolicy::default()
        };
        let update = UpdateConfig {
            parallelism: self.rand.below(3),
            delay: self.rand.millis(0, 300),
            monitor: Some(self.rand.millis(0, 500)),
            failure_action: match self.rand.below(2) {
                _ if name == ROLLED_BACK => FailureAction::Rollback,
                0 => FailureAction::Pause,
                _ => FailureAction::Continue,
            },
            order: if self.rand.chance(300) { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
            ..UpdateConfig::default()
        };
        let reserved = Resources { nano_cpus: 500_000_000, memory_bytes: 64 << 20 };
        let task = TaskSpec {
            runtime: ContainerSpec { image: "app:0".into(), mounts, ..ContainerSpec::default() }.into(),
            resources: self.rand.chance(300).then_some(ResourceRequirements {
                limits: None,
                reservations: Some(reserved),
                ..ResourceRequirements::default()
            }),
            restart: Some(restart),
            placement: self.placement(),
            ..TaskSpec::default()
        };
        let mode = self.mode(name);
        let cron = (name == "cron" && self.rand.chance(500)).then(|| CronSpec {
            schedule: "* * * * *".parse().expect("valid schedule"),
            timezone: "UTC".parse().expect("valid time zone"),
            missed_run_window: Duration::from_secs(30),
            concurrency: *self
                .rand
                .pick(&[Concurrency::Forbid, Concurrency::Allow, Concurrency::Replace])
                .expect("the list is not empty"),
            history: 2,
        });
        ServiceSpec {
            labels: BTreeMap::from([("mark".into(), write_id.to_string())]),
            task: Arc::new(task),
            update: (!mode.is_job()).then_some(update),
            mode,
            cron,
            after: self.dependencies(name),
            ..testing::service(name).spec
        }
    }

    /// Picks random dependencies for a service.
    fn dependencies(&self, name: &str) -> BTreeMap<ServiceName, DependencyCondition> {
        let before = DEPENDENCIES.iter().filter(|(later, ..)| *later == name && self.rand.chance(200));
        before.map(|(_, first, until)| (first.parse().expect("valid service name"), *until)).collect()
    }
}

fn network_spec(name: &str) -> NetworkSpec {
    let subnet =
        (name == SMALL_NETWORK.0).then(|| SubnetSpec { subnet: SMALL_NETWORK.1.parse().ok(), ..SubnetSpec::default() });
    let spec = NetworkSpec::named(name.parse().expect("valid network name"));
    NetworkSpec { subnets: subnet.into_iter().collect(), ..spec }
}

// === impl Connectivity ===

impl Connectivity {
    /// Sets the networks and the published port in `spec`, skipping networks that do not exist in `state`.
    fn apply_to(&self, state: &Snapshot, spec: &mut ServiceSpec) {
        let existing = state.networks().filter(|n| self.networks.contains(&n.spec.name.as_str()));
        let request = |network: &Arc<Network>| NetworkRequest {
            network: NetworkTarget::Swarm(network.id.clone()),
            aliases: Vec::new(),
            options: BTreeMap::new(),
        };
        Arc::make_mut(&mut spec.task).networks = existing.map(request).collect();
        spec.endpoint = self.port.map(|p| EndpointSpec { ports: vec![testing::port(p)], ..EndpointSpec::default() });
    }
}

/// Returns the update status that the API writes for a manual rollback.
fn rolled_back(spec_version: u64, now: Timestamp) -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: now,
        completed_at: None,
        message: "manually requested rollback".into(),
        spec_version,
        details: Default::default(),
    }
}

fn write_id_of(service: &Service) -> WriteId {
    service.spec.labels.get("mark").and_then(|m| m.parse().ok()).unwrap_or_default()
}

/// Treats a missing response as an unknown outcome.
fn outcome_or_unknown(response: Option<Option<Outcome>>) -> Option<Outcome> {
    response.unwrap_or(Some(Outcome::Unknown))
}

/// Returns `Refused` if the name is taken. Returns `None` for other rejections, which do not show whether the service
/// exists.
fn rejection_outcome(rejection: &Rejection) -> Option<Outcome> {
    matches!(rejection, Rejection::NameTaken { .. }).then_some(Outcome::Refused)
}

/// Converts a proposal's result to an outcome. Returns `None` if the write failed for a reason unrelated to the
/// service's state.
fn proposal_outcome(response: Result<u64, ProposeError>) -> Option<Outcome> {
    match response {
        Err(ProposeError::Unknown { .. }) => Some(Outcome::Unknown),
        Ok(_) => Some(Outcome::Done),
        // One of the service's networks was removed concurrently.
        Err(ProposeError::Conflict(Conflict::Missing(ObjectId::Network(_)))) => None,
        // A service of a stack also depends on the cluster object, which lists the stack copies.
        Err(ProposeError::Conflict(Conflict::Changed { id: ObjectId::Cluster(_), .. })) => None,
        Err(ProposeError::Conflict(Conflict::Missing(_))) => Some(Outcome::Absent),
        Err(ProposeError::Conflict(_)) => Some(Outcome::Refused),
        Err(
            ProposeError::NoLeader { .. }
            | ProposeError::NotManager
            | ProposeError::Deposed { .. }
            | ProposeError::TooLarge(_),
        ) => None,
    }
}
