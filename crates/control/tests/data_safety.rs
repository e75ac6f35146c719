//! Crosses every action that stops, replaces or relocates a task with every place in which a task keeps data. The
//! manual's page on volumes has a short version of the table.

use crate::volume_operations::{MINUTE, assert_failed, back_up, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::dry_run::{DryRunOptions, simulate};
use diagnostics::why::explain_service;
use features::volume_operations::start_move;
use model::*;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Transaction;
use swarmlite_control::anonymous_volumes::operation_warnings;
use swarmlite_control::planning::ties::first_replica_node;
use tokio::time::sleep;

/// The path of the data in the container, and of a bind mount on the host.
const PATH: &str = "/srv/data";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Place {
    Named,
    ImageVolume,
    MountWithoutSource,
    Bind,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    Crashes,
    SecretRollout,
    Update,
    ScaleToZero,
    Sleep,
    ScaleDown,
    Rebalance,
    Backup,
    Restore,
    Move,
    DrainWithNamedVolume,
    Drain,
    PauseAndCrash,
    Constraint,
    NodeLoss,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    /// A task runs with the data.
    Kept,
    /// The operation failed, and the original task still runs.
    Refused,
    /// No task runs until the data is available.
    Waits,
    /// A task runs without the data, as the plan said.
    Warned,
    Lost,
}

use Outcome::{Kept, Refused, Waits, Warned};

const PLACES: [Place; 4] = [Place::Named, Place::ImageVolume, Place::MountWithoutSource, Place::Bind];
const TABLE: [(Action, [Outcome; 4]); 15] = [
    (Action::Crashes, [Kept, Kept, Kept, Kept]),
    (Action::SecretRollout, [Kept, Kept, Kept, Kept]),
    (Action::Update, [Kept, Warned, Warned, Kept]),
    (Action::ScaleToZero, [Kept, Kept, Kept, Kept]),
    (Action::Sleep, [Kept, Kept, Kept, Kept]),
    (Action::ScaleDown, [Kept, Kept, Kept, Kept]),
    (Action::Rebalance, [Kept, Kept, Kept, Kept]),
    (Action::Backup, [Kept, Kept, Kept, Kept]),
    (Action::Restore, [Kept, Kept, Kept, Kept]),
    (Action::Move, [Kept, Refused, Warned, Warned]),
    (Action::DrainWithNamedVolume, [Kept, Refused, Warned, Warned]),
    (Action::Drain, [Kept, Warned, Warned, Warned]),
    (Action::PauseAndCrash, [Waits, Warned, Warned, Warned]),
    (Action::Constraint, [Waits, Warned, Warned, Warned]),
    (Action::NodeLoss, [Waits, Warned, Warned, Warned]),
];

/// The service `db` with data in one place. It starts on node `a`, and the swarm keeps no task history.
struct Database {
    swarm: Swarm,
    place: Place,
    /// The path at which the image or a mount declares the anonymous volume.
    path: &'static str,
    volumes_created: u64,
    warnings: Vec<String>,
}

impl Database {
    async fn start(place: Place, has_rows: bool, path: &'static str) -> Database {
        let swarm = Swarm::start().await;
        swarm.state().usage.bytes = 1;
        let mut cluster = Cluster::clone(swarm.snapshot().cluster().unwrap());
        cluster.spec.task_history_retention_limit = 0;
        swarm.update(cluster).await;
        let mount = |kind, source: &str, target: &str| Mount {
            kind,
            source: source.into(),
            target: target.into(),
            ..Mount::default()
        };
        let rows = (has_rows || place == Place::Named).then(|| mount(MountKind::Volume, "rows", "/db/rows"));
        let own = match place {
            Place::Named | Place::ImageVolume => None,
            Place::MountWithoutSource => Some(mount(MountKind::Volume, "", path)),
            Place::Bind => Some(mount(MountKind::Bind, path, path)),
        };
        let secret = testing::secret("backup");
        let target = FileTarget {
            path: "key".parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: 0o400.try_into().unwrap(),
            is_directory: false,
        };
        let given = DataSelection::default();
        let secrets = vec![SecretReference {
            secret_id: secret.id,
            secret_name: secret.spec.name,
            target,
            given,
            variables: Default::default(),
        }];
        let mounts = rows.into_iter().chain(own).collect();
        let runtime = ContainerSpec { image: "db".into(), mounts, secrets, ..ContainerSpec::default() }.into();
        let constraints = vec!["node.labels.db!=no".parse().unwrap()];
        let placement = Some(Placement { constraints, ..Placement::default() });
        let mut service = testing::service("db");
        service.spec.task = Arc::new(TaskSpec { runtime, placement, ..TaskSpec::default() });
        swarm.commit(Transaction::new(swarm.now()).create(service).clone()).await;
        let mut database = Database { swarm, place, path, volumes_created: 0, warnings: Vec::new() };
        database.settle().await;
        assert_eq!(database.swarm.running_on("db"), Some(node("a")));
        database
    }

    async fn keep_history(&self) {
        let mut cluster = Cluster::clone(self.swarm.snapshot().cluster().unwrap());
        cluster.spec.task_history_retention_limit = 5;
        self.swarm.update(cluster).await;
    }

    fn running(&self) -> Vec<Task> {
        let snapshot = self.swarm.snapshot();
        let service = self.swarm.service("db");
        let tasks = snapshot.tasks_of_service(&service.id).map(|task| Task::clone(task));
        tasks.filter(|task| task.should_run() && task.status.state == TaskState::Running).collect()
    }

    /// Lets the swarm converge, and reports the volumes of new containers as an agent does.
    async fn settle(&mut self) {
        sleep(2 * MINUTE).await;
        let is_anonymous = matches!(self.place, Place::ImageVolume | Place::MountWithoutSource);
        for mut task in self.running().into_iter().filter(|task| is_anonymous && task.status.container.is_none()) {
            self.volumes_created += 1;
            let fresh = name(&format!("{:064x}", self.volumes_created));
            let volume = task.inherited_volumes.get(self.path).cloned().unwrap_or(fresh);
            self.swarm.state().data.insert((task.node_id.clone().unwrap(), volume.clone()), 1);
            let container = task.status.container.insert(ContainerStatus::default());
            container.anonymous_volumes = vec![self.path.into()];
            container.anonymous_names = [(self.path.into(), volume)].into();
            self.swarm.update(task).await;
        }
        sleep(MINUTE).await;
    }

    /// Applies a change, after noting the warnings of its plan.
    async fn apply(&mut self, object: impl Into<store::Object>) {
        let change = [Transaction::new(self.swarm.now()).update(object).clone()];
        let plan = simulate(&self.swarm.snapshot(), &change, self.swarm.now(), &DryRunOptions::default()).unwrap();
        self.warnings.extend(plan.warnings);
        self.swarm.commit(change[0].clone()).await;
        self.settle().await;
    }

    async fn change(&mut self, change: impl FnOnce(&mut ServiceSpec)) {
        let mut service = self.swarm.service("db");
        service.previous_spec = Some(service.spec.clone());
        change(&mut service.spec);
        service.spec_version += 1;
        service.update_status = None;
        self.apply(service).await;
    }

    async fn scale(&mut self, replicas: u64) {
        self.change(|spec| spec.mode = Mode::Replicated { replicas }).await;
    }

    async fn change_node(&mut self, hostname: &str, change: impl FnOnce(&mut Node)) {
        let mut changed = Node::clone(self.swarm.snapshot().node(&node(hostname)).unwrap());
        change(&mut changed);
        self.apply(changed).await;
    }

    async fn remove_node(&mut self, id: &NodeId) {
        let version = self.swarm.snapshot().node(id).unwrap().meta.version;
        self.swarm.commit(Transaction::new(self.swarm.now()).remove(id, version).clone()).await;
        self.settle().await;
    }

    async fn pause(&mut self, hostname: &str) {
        self.change_node(hostname, |node| node.spec.availability = Availability::Pause).await;
    }

    /// Returns and forgets the warnings about the data at [`PATH`].
    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings).into_iter().filter(|warning| warning.contains(PATH)).collect()
    }

    /// Makes node `a` the busiest one, so that the scheduler would choose another node.
    async fn crowd_first_node(&self) {
        let mut load = testing::service("load");
        let constraints = vec!["node.hostname==a".parse().unwrap()];
        Arc::make_mut(&mut load.spec.task).placement = Some(Placement { constraints, ..Placement::default() });
        load.spec.mode = Mode::Replicated { replicas: 5 };
        self.swarm.commit(Transaction::new(self.swarm.now()).create(load).clone()).await;
        sleep(MINUTE).await;
    }

    async fn perform(&mut self, action: Action) {
        let now = self.swarm.now();
        match action {
            Action::Crashes => {
                for _ in 0..3 {
                    let mut task = self.running().remove(0);
                    task.status.state = TaskState::Failed;
                    self.swarm.update(task).await;
                    self.settle().await;
                }
            }
            Action::SecretRollout => {
                let mut secret = Secret::clone(self.swarm.snapshot().secrets().next().unwrap());
                secret.data_version += 1;
                let id = PayloadId { of: secret.id.clone().into(), version: secret.data_version };
                let payload = testing::payload(id, b"new".to_vec());
                self.swarm.commit(Transaction::new(now).update(secret).create(payload).clone()).await;
            }
            Action::Update => self.change(|spec| Arc::make_mut(&mut spec.task).force_update += 1).await,
            Action::ScaleToZero | Action::Sleep => {
                if action == Action::Sleep {
                    self.change(|spec| drop(spec.labels.insert(AUTOSCALE_LABEL.into(), "min=0,max=1".into()))).await;
                }
                self.scale(0).await;
                assert!(self.running().is_empty());
                self.swarm.change_leader();
                self.scale(1).await;
            }
            Action::ScaleDown => {
                self.scale(1).await;
                self.scale(3).await;
            }
            Action::Rebalance => {
                let mut service = self.swarm.service("db");
                service.progress.rebalance = Some(Rebalance { asked_at: now, ..Rebalance::default() });
                self.apply(service).await;
            }
            Action::Backup | Action::Restore => {
                assert_eq!(self.swarm.finish(&back_up(&self.swarm).await).await, OperationOutcome::Succeeded);
                self.settle().await;
                if action == Action::Restore {
                    assert_eq!(self.swarm.finish(&restore(&self.swarm, None).await).await, OperationOutcome::Succeeded);
                }
            }
            Action::Move => {
                let planned = self.swarm.plan(|s, id, now| start_move(s, &name("rows"), None, None, id, now)).unwrap();
                self.warnings = operation_warnings(&self.swarm.snapshot(), &planned.operation);
                self.swarm.finish(&move_to(&self.swarm, "b").await).await;
            }
            Action::Drain | Action::DrainWithNamedVolume => {
                self.change_node("a", |node| node.spec.availability = Availability::Drain).await;
            }
            Action::PauseAndCrash => {
                self.pause("a").await;
                if let Some(mut task) = self.running().pop() {
                    task.status.state = TaskState::Failed;
                    self.swarm.update(task).await;
                }
            }
            Action::Constraint => {
                self.change_node("a", |node| drop(node.spec.labels.insert("db".into(), "no".into()))).await;
            }
            Action::NodeLoss => {
                self.change_node("a", |node| (node.status.state, node.status.since) = (NodeState::Down, now)).await;
            }
        }
        self.settle().await;
    }

    fn has_data_of(&self, old: &Task, new: &Task) -> bool {
        let is_moved = |volume: Arc<Volume>| volume.copies.iter().any(|copy| copy.services.is_empty());
        match self.place {
            Place::Named if new.node_id != old.node_id => {
                let state = self.swarm.state();
                let writes = state.data[&(new.node_id.clone().unwrap(), name("rows"))];
                writes == state.writes[&name("rows")] && is_moved(self.swarm.volume("rows"))
            }
            _ if !new.data().kept_volumes.is_empty() => {
                let volume = &new.data().kept_volumes[PATH];
                let record = self.swarm.volume(volume.as_str());
                old.anonymous_volumes() == new.anonymous_volumes()
                    && record.copy_of(&new.service_name).map(|copy| &copy.node) == new.node_id.as_ref()
                    && new.data().left_behind.is_empty()
            }
            _ => new.node_id == old.node_id && new.anonymous_volumes() == old.anonymous_volumes(),
        }
    }
}

async fn outcome(action: Action, place: Place, is_compose: bool) -> Outcome {
    let has_rows = matches!(action, Action::Backup | Action::Restore | Action::Move | Action::DrainWithNamedVolume);
    let mut database = Database::start(place, has_rows, PATH).await;
    if is_compose {
        let mut service = database.swarm.service("db");
        service.progress.data.is_compose = true;
        database.apply(service).await;
    }
    if action == Action::ScaleDown {
        database.scale(3).await;
    }
    database.crowd_first_node().await;
    let before = database.running();
    database.warnings.clear();
    database.perform(action).await;
    let after = database.running();
    let has_failed = |o: &Arc<VolumeOperation>| matches!(o.outcome, Some(OperationOutcome::Failed(_)));
    let is_warned = database.warnings.iter().any(|warning| warning.contains(PATH));
    if after.is_empty() {
        Waits
    } else if database.swarm.operations().iter().any(has_failed) && after[0].id == before[0].id && is_warned {
        assert!(database.warnings.concat().contains("prevent the move"), "{action:?}: {:?}", database.warnings);
        Refused
    } else if before.iter().all(|old| after.iter().any(|new| database.has_data_of(old, new))) {
        assert!(action == Action::Rebalance || after.iter().any(|new| before.iter().all(|old| old.id != new.id)));
        assert!(!is_warned, "{action:?}, {place:?}: {:?}", database.warnings);
        Kept
    } else if is_warned {
        Warned
    } else {
        Outcome::Lost
    }
}

// Promise: data-safety
#[tokio::test(start_paused = true)]
async fn no_action_loses_data_without_a_warning() {
    let mut wrong = Vec::new();
    for (action, expected) in TABLE {
        for (place, expected) in PLACES.into_iter().zip(expected) {
            let found = outcome(action, place, false).await;
            wrong.extend((found != expected).then(|| format!("{action:?}, {place:?}: {found:?}, not {expected:?}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

// Promise: data-safety
#[tokio::test(start_paused = true)]
async fn slot_without_a_task_is_warned_about_when_its_node_takes_no_tasks() {
    let actions = [
        (Action::PauseAndCrash, "is paused"),
        (Action::Drain, "is drained"),
        (Action::NodeLoss, "is down"),
        (Action::Constraint, "does not meet"),
    ];
    for (place, words) in [(Place::ImageVolume, "anonymous volumes"), (Place::Bind, "bind mounts")] {
        for (sleeps, starts) in [(true, "wakes"), (false, "returns in a scale-up")] {
            for (action, obstacle) in actions {
                let mut database = Database::start(place, false, PATH).await;
                if sleeps {
                    let label = "min=0,max=1";
                    database.change(|spec| drop(spec.labels.insert(AUTOSCALE_LABEL.into(), label.into()))).await;
                }
                database.scale(0).await;
                database.perform(action).await;
                let expected =
                    format!("db.1 loses the data in its {words} ({PATH}) if it {starts} while node a {obstacle}");
                let found = database.take_warnings();
                assert!(found.len() == 1 && found[0].starts_with(&expected), "{expected}: {found:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pause_warns_about_running_and_surplus_slots() {
    let mut database = Database::start(Place::Bind, false, PATH).await;
    database.scale(2).await;
    database.scale(1).await;
    for hostname in ["a", "b", "c"] {
        database.pause(hostname).await;
    }
    let found = database.take_warnings();
    let count = |words: &str| found.iter().filter(|warning| warning.contains(words)).count();
    assert_eq!((found.len(), count("if it restarts while"), count("in a scale-up while")), (2, 1, 1), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn pinned_volume_protects_other_data_from_a_pause_but_not_from_a_drain() {
    let mut database = Database::start(Place::Bind, true, PATH).await;
    database.pause("a").await;
    database.scale(0).await;
    assert_eq!(database.take_warnings(), [""; 0]);
    database.perform(Action::Drain).await;
    assert_eq!(database.take_warnings().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn pause_does_not_warn_about_data_that_was_left_behind_earlier() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    database.perform(Action::Drain).await;
    assert_eq!(database.take_warnings().len(), 1);
    database.scale(0).await;
    database.pause("a").await;
    assert_eq!(database.take_warnings(), [""; 0]);
}

// Promise: data-safety
#[tokio::test(start_paused = true)]
async fn backup_fails_if_an_image_volume_around_the_named_one_has_data() {
    let mut database = Database::start(Place::ImageVolume, true, "/db").await;
    let swarm = &database.swarm;
    assert_failed(&swarm.finish(&back_up(swarm).await).await, "the files in /db of service db are not in volume rows");
    let schedule =
        |spec: &mut ServiceSpec| drop(spec.labels.insert("swarmlite.backup.schedule".into(), "0 * * * *".into()));
    database.change(schedule).await;
    let swarm = &database.swarm;
    sleep(61 * MINUTE).await;
    assert!(swarm.operations().iter().any(|operation| operation.trigger == OperationTrigger::Schedule));
    assert!(swarm.operations().iter().all(|operation| operation.stopped_at.is_none()));
    let health = features::backup_health::of_volume(&swarm.snapshot(), &swarm.volume("rows"), swarm.now());
    assert_eq!(health.as_str(), "failed");

    swarm.state().usage.bytes = 0;
    assert_eq!(swarm.finish(&back_up(swarm).await).await, OperationOutcome::Succeeded, "an empty one is harmless");
}

#[tokio::test(start_paused = true)]
async fn volume_that_was_left_behind_is_kept_but_not_used_again() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    let first = database.running().remove(0);
    database.perform(Action::Drain).await;
    database.perform(Action::Crashes).await;
    let why = explain_service(&database.swarm.snapshot(), &database.swarm.service("db"), database.swarm.now());
    let expected = format!("anonymous volume {} on node a", first.anonymous_volumes()[PATH]);
    assert!(why.lines.iter().any(|line| line.ends_with(&expected)), "{why:#?}");

    database.change_node("a", |node| node.spec.availability = Availability::Active).await;
    for hostname in ["b", "c"] {
        database.change_node(hostname, |node| node.spec.availability = Availability::Drain).await;
    }
    let last = database.running().remove(0);
    assert_eq!((last.node_id, last.inherited_volumes.len()), (first.node_id, 0));
    database.perform(Action::Crashes).await;
    let snapshot = database.swarm.snapshot();
    let kept: BTreeSet<_> = snapshot.tasks().flat_map(|task| task.anonymous_volumes().values()).collect();
    assert_eq!(kept.len(), 2, "only one such volume is kept");
}

// Promise: S51
#[tokio::test(start_paused = true)]
async fn data_on_a_removed_node_is_recorded_when_its_slot_starts_again() {
    for place in [Place::ImageVolume, Place::Bind] {
        // The slot is scaled away before or after the removal, or its next task only finds no node at first.
        for replicas in [[0, 0], [1, 0], [1, 1]] {
            let mut database = Database::start(place, false, PATH).await;
            database.scale(replicas[0]).await;
            database.pause("b").await;
            database.pause("c").await;
            database.remove_node(&node("a")).await;
            database.scale(replicas[1]).await;
            database.change_node("b", |node| node.spec.availability = Availability::Active).await;
            database.scale(1).await;
            let left: Vec<NodeId> = database.running()[0].data().left_behind.iter().map(|l| l.node.clone()).collect();
            assert_eq!(left, [node("a")], "{place:?}, {replicas:?} replicas");
            // The fixture reports the new volumes separately from the start, which causes no further plan.
            database.swarm.change_leader();
            database.settle().await;
            assert_eq!(database.swarm.snapshot().tasks().count(), 1, "{place:?}, {replicas:?} replicas");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn scale_up_prefers_a_slot_whose_node_remains() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    database.scale(2).await;
    let second = database.running().into_iter().find(|task| task.slot == 2).unwrap();
    database.scale(0).await;
    database.remove_node(&node("a")).await;
    assert_eq!(first_replica_node(&database.swarm.snapshot(), &database.swarm.service("db")), second.node_id);
    database.scale(1).await;
    assert_eq!(database.running()[0].anonymous_volumes(), second.anonymous_volumes());
    database.scale(0).await;
    assert_eq!(database.take_warnings(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn parked_task_is_deleted_by_an_update_and_with_its_service() {
    for removes in [false, true] {
        let mut database = Database::start(Place::ImageVolume, false, PATH).await;
        database.scale(0).await;
        assert_eq!(database.swarm.snapshot().tasks().next().unwrap().parked, Some(Parked::Stopped));
        if removes {
            let service = database.swarm.service("db");
            let removal = Transaction::new(database.swarm.now()).remove(&service.id, service.meta.version).clone();
            database.swarm.commit(removal).await;
            sleep(MINUTE).await;
        } else {
            database.perform(Action::Update).await;
            assert!(database.warnings.concat().contains(PATH), "{:?}", database.warnings);
        }
        assert_eq!(database.swarm.snapshot().tasks().count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn next_task_requires_its_volume_unless_it_is_anonymous_and_was_scaled_down() {
    for (place, after_scaling) in [(Place::Named, 1), (Place::ImageVolume, 0)] {
        for (action, required) in [(Action::Crashes, 1), (Action::Sleep, 1), (Action::ScaleToZero, after_scaling)] {
            let mut database = Database::start(place, false, PATH).await;
            database.perform(action).await;
            assert_eq!(database.running()[0].required_volumes.len(), required, "{place:?}, {action:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn original_data_is_kept_after_a_second_relocation() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    let first = database.running().remove(0);
    for hostname in ["a", "b"] {
        database.change_node(hostname, |node| node.spec.availability = Availability::Drain).await;
        database.perform(Action::Crashes).await;
    }
    assert!(database.swarm.snapshot().task(&first.id).is_some());
}

#[tokio::test(start_paused = true)]
async fn task_that_stops_before_it_is_healthy_keeps_the_data() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    let original = database.running().remove(0).anonymous_volumes().clone();
    database.perform(Action::ScaleToZero).await;
    database.scale(0).await;
    let mut last = Task::clone(database.swarm.snapshot().tasks().next().unwrap());
    last.status.running_at = None;
    database.swarm.update(last).await;
    database.settle().await;
    database.scale(1).await;
    assert_eq!(database.running()[0].inherited_volumes, original);
}

#[tokio::test(start_paused = true)]
async fn rollback_does_not_wait_for_the_volume_of_the_old_version() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    database.keep_history().await;
    for hostname in ["b", "c"] {
        database.change_node(hostname, |node| node.spec.availability = Availability::Drain).await;
    }
    let (original, spec) = (database.running().remove(0), database.swarm.service("db").spec);
    database.perform(Action::Update).await;
    database.change(|changed| *changed = spec).await;
    let last = database.running().remove(0);
    assert_eq!((&last.inherited_volumes, last.required_volumes.len()), (original.anonymous_volumes(), 0));
}

#[tokio::test(start_paused = true)]
async fn paused_update_keeps_the_volume_of_the_old_version() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    let original = database.running().remove(0).anonymous_volumes().clone();
    let mut service = database.swarm.service("db");
    service.previous_spec = Some(service.spec.clone());
    Arc::make_mut(&mut service.spec.task).container_mut().unwrap().image = "mistyped".into();
    service.spec_version += 1;
    let (state, started_at, spec_version) = (UpdateState::Paused, database.swarm.now(), service.spec_version);
    service.update_status = Some(UpdateStatus {
        state,
        started_at,
        completed_at: None,
        message: String::new(),
        spec_version,
        details: Default::default(),
    });
    database.swarm.update(service).await;
    database.perform(Action::Crashes).await;
    assert_eq!(database.running()[0].inherited_volumes, original);
}

#[tokio::test(start_paused = true)]
async fn task_gets_its_anonymous_volume_back_after_a_failed_move() {
    let database = Database::start(Place::MountWithoutSource, true, PATH).await;
    database.keep_history().await;
    let (swarm, original) = (&database.swarm, database.running().remove(0));
    swarm.state().crashing.push(node("b"));
    let id = move_to(swarm, "b").await;
    swarm.reach(&id, OperationPhase::CleaningUp).await;
    sleep(MINUTE / 30).await;
    let snapshot = swarm.snapshot();
    let mut failed = Task::clone(snapshot.tasks_on_node(&node("b")).find(|task| task.has_started()).unwrap());
    let anonymous_names = [(PATH.into(), name(&"f".repeat(64)))].into();
    failed.status.container = Some(ContainerStatus { anonymous_names, ..ContainerStatus::default() });
    swarm.update(failed).await;
    sleep(2 * MINUTE).await;
    let last = database.running().remove(0);
    assert_eq!((&last.inherited_volumes, last.failures), (original.anonymous_volumes(), 0));
}

// Promise: data-safety
#[tokio::test(start_paused = true)]
async fn anonymous_volume_of_a_compose_service_behaves_like_a_named_one() {
    for (action, [as_named, ..]) in TABLE {
        for place in [Place::ImageVolume, Place::MountWithoutSource] {
            assert_eq!(outcome(action, place, true).await, as_named, "{action:?}, {place:?}");
        }
    }
}

// Promise: data-safety
#[tokio::test(start_paused = true)]
async fn compose_service_leaves_its_host_path_only_for_a_constraint() {
    let table = [
        (Action::Update, Kept),
        (Action::ScaleToZero, Kept),
        (Action::Drain, Waits),
        (Action::DrainWithNamedVolume, Waits),
        (Action::PauseAndCrash, Waits),
        (Action::NodeLoss, Waits),
        (Action::Constraint, Warned),
    ];
    for (action, expected) in table {
        assert_eq!(outcome(action, Place::Bind, true).await, expected, "{action:?}");
    }
}

// Promise: data-safety
#[tokio::test(start_paused = true)]
async fn compose_service_gets_its_volume_back_after_a_version_that_declared_another_path() {
    let mut database = Database::start(Place::ImageVolume, false, PATH).await;
    let mut service = database.swarm.service("db");
    service.spec.labels.insert(STACK_LABEL.into(), "shop".into());
    service.progress.data.is_compose = true;
    database.apply(service).await;
    let original = database.running()[0].anonymous_volumes()[PATH].clone();
    database.path = "/other";
    database.perform(Action::Update).await;
    // An agent reports the volumes with a new state, which triggers a pass. `settle` reports them alone.
    database.swarm.change_leader();
    database.settle().await;
    assert!(!database.swarm.service("db").progress.data.kept_volumes.contains_key(PATH));
    database.path = PATH;
    database.perform(Action::Update).await;
    assert_eq!(database.running()[0].anonymous_volumes()[PATH], original);
}
