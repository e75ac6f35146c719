//! Test fixture for volume moves, backups and restores. It runs the leader's real control loops (the drivers) against
//! simulated nodes, on tokio's paused clock. A volume's data is a counter that a running task increments, so a lost
//! write is visible.
#![allow(unreachable_pub)]

use async_trait::async_trait;
use control_drivers::reconcile::{self, DriverSettings};
use control_drivers::volume_operations::{self, ChannelLease, VolumeExecutor};
use features::volume_operations::Started;
use model::*;
use seams::{Clock, Rand, Tasks};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use store::{LocalStore, Snapshot, StoreClient, Transaction};
use swarmlite_control::InjectedBugs;
use swarmlite_control::volume_moves::OperationError;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(250);

pub struct Swarm {
    store: Arc<LocalStore>,
    hosts: Arc<Hosts>,
    tasks: Tasks,
    leader: Tasks,
}

/// The simulated nodes, repository, clock and randomness.
struct Hosts {
    store: Arc<LocalStore>,
    start: Instant,
    /// The number of seconds by which the clock has been set forward.
    ahead: AtomicU64,
    seed: AtomicU8,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub data: BTreeMap<(NodeId, VolumeName), u64>,
    /// The number of writes to each volume on any node.
    pub writes: BTreeMap<VolumeName, u64>,
    pub backups: Vec<(VolumeName, BackupInfo, u64)>,
    /// The kind of each request received so far, in order. See `kind_of`.
    pub calls: Vec<&'static str>,
    /// The volumes that a user has deleted through a node's Docker API.
    pub deleted: Vec<(NodeId, VolumeName)>,
    /// Injected failures, by request kind.
    pub failing: BTreeMap<&'static str, VolumeFailure>,
    /// Injected delays, by request kind.
    pub delays: BTreeMap<&'static str, Duration>,
    /// The size that nodes report for each volume.
    pub usage: VolumeUsage,
    /// The sizes of the copies that differ from `usage`.
    pub sizes: BTreeMap<(NodeId, VolumeName), VolumeUsage>,
    /// Whether nodes report a full disk.
    pub is_full: bool,
    /// The reason that a node gives why tasks cannot start there.
    pub obstacles: BTreeMap<NodeId, String>,
    /// The nodes on which tasks fail after one write.
    pub crashing: Vec<NodeId>,
    /// The disk space that the last `Stage` request asked for. `Stage` creates a temporary volume for incoming data.
    pub required_bytes: u64,
    /// The number of inodes that the last `Stage` request asked for.
    pub required_files: u64,
    /// The size that new backups report.
    pub backup_bytes: Option<u64>,
    /// The IDs in the last request to delete points. They stay in `backups`.
    pub expired: Option<Vec<String>>,
    labels: BTreeMap<String, PointLabel>,
    sent: BTreeMap<String, u64>,
    /// The activated staging volumes, and whether each activation replaced existing data.
    activated: BTreeMap<VolumeName, bool>,
}

pub fn node(hostname: &str) -> NodeId {
    testing::node(hostname).id
}

pub fn name(volume: &str) -> VolumeName {
    volume.parse().unwrap()
}

impl Swarm {
    /// Starts a swarm with the nodes `a`, `b` and `c`, and a backup repository.
    pub async fn start() -> Swarm {
        Swarm::with_secret(format!("RESTIC_PASSWORD=password\nSWARM_BACKUP_KEY=SWMBAK-1-{}\n", "A".repeat(43))).await
    }

    pub async fn with_secret(data: String) -> Swarm {
        let store = Arc::new(LocalStore::default());
        let hosts = Hosts {
            store: store.clone(),
            start: Instant::now(),
            ahead: 0.into(),
            seed: 1.into(),
            state: Mutex::default(),
        };
        let mut swarm = Swarm { store, hosts: Arc::new(hosts), tasks: Tasks::new(), leader: Tasks::new() };
        let mut transaction = Transaction::new(swarm.now());
        for hostname in ["a", "b", "c"] {
            transaction.create(testing::node(hostname));
        }
        let mut cluster = testing::cluster();
        cluster.spec.initial_on_node_loss = OnNodeLoss::Wait;
        cluster.spec.labels.insert("swarmlite.policy.backup-repository".into(), "/backups".into());
        cluster.spec.labels.insert("swarmlite.policy.backup-secret".into(), "backup".into());
        let secret = testing::secret("backup");
        let payload = testing::payload(
            PayloadId { of: secret.id.clone().into(), version: secret.data_version },
            data.into_bytes(),
        );
        transaction.create(cluster).create(secret).create(payload);
        swarm.commit(transaction).await;
        swarm.tasks.spawn("agents", swarm.hosts.clone().run_agents());
        swarm.change_leader();
        swarm
    }

    /// Simulates a leader change: aborts the running drivers and starts new ones.
    pub fn change_leader(&mut self) {
        self.leader.stop();
        self.leader = self.tasks.child();
        let (store, hosts) = (self.store.clone(), self.hosts.clone());
        let loops = reconcile::run(store.clone(), hosts.clone(), DriverSettings::default());
        self.leader.spawn("control", loops);
        let (clock, rand, executor, bugs) = (hosts.clone(), hosts.clone(), hosts.clone(), InjectedBugs::default());
        let copies = control_drivers::stack_copies::run(store.clone(), clock, rand, executor, |_| None, bugs);
        self.leader.spawn("copies", copies);
        self.leader.spawn("protection", control_drivers::protection::run(store.clone(), hosts.clone(), hosts.clone()));
        let operations = volume_operations::run(store, hosts.clone(), hosts.clone(), hosts, InjectedBugs::default());
        self.leader.spawn("volumes", operations);
    }

    pub fn snapshot(&self) -> Snapshot {
        self.store.local()
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.hosts.unix_now())
    }

    pub fn set_clock_ahead(&self, by: Duration) {
        self.hosts.ahead.store(by.as_secs(), Ordering::Relaxed);
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.hosts.state.lock().unwrap()
    }

    pub async fn commit(&self, transaction: Transaction) {
        self.store.propose(transaction).await.unwrap();
    }

    pub async fn update(&self, object: impl Into<store::Object>) {
        self.commit(Transaction::new(self.now()).update(object).clone()).await;
    }

    pub async fn change_node(&self, hostname: &str, change: impl FnOnce(&mut Node)) {
        let mut changed = self.snapshot().node(&node(hostname)).unwrap().as_ref().clone();
        change(&mut changed);
        self.update(changed).await;
    }

    pub async fn set_state(&self, hostname: &str, state: NodeState) {
        let now = self.now();
        self.change_node(hostname, |node| (node.status.state, node.status.since) = (state, now)).await;
    }

    pub fn service(&self, service: &str) -> Service {
        self.snapshot().service_named(&service.parse().unwrap()).unwrap().as_ref().clone()
    }

    /// Creates a service with one replica, and returns the node on which it runs.
    pub async fn create(&self, service: &str, volumes: &[&str], labels: &[(&str, &str)]) -> NodeId {
        let mount = |name: &&str| Mount { source: (*name).into(), target: format!("/{name}"), ..Mount::default() };
        let mounts = volumes.iter().map(mount).collect();
        let runtime = ContainerSpec { image: "db".into(), mounts, ..ContainerSpec::default() }.into();
        let mut new = testing::service(service);
        new.spec.task = Arc::new(TaskSpec { runtime, ..TaskSpec::default() });
        new.spec.labels = labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        self.commit(Transaction::new(self.now()).create(new).clone()).await;
        sleep(Duration::from_secs(3)).await;
        self.running_on(service).expect("the service runs")
    }

    pub fn running_on(&self, service: &str) -> Option<NodeId> {
        let snapshot = self.snapshot();
        let id = self.service(service).id;
        let mut tasks = snapshot.tasks_of_service(&id);
        tasks.find(|task| task.should_run() && task.status.state == TaskState::Running)?.node_id.clone()
    }

    /// Calls a function that starts an operation, without committing its transaction.
    pub fn plan(
        &self,
        start: impl FnOnce(&Snapshot, VolumeOperationId, Timestamp) -> Result<Started, OperationError>,
    ) -> Result<Started, OperationError> {
        start(&self.snapshot(), seams::RandExt::id25(self.hosts.as_ref()).parse().unwrap(), self.now())
    }

    pub async fn begin(
        &self,
        start: impl FnOnce(&Snapshot, VolumeOperationId, Timestamp) -> Result<Started, OperationError>,
    ) -> VolumeOperationId {
        let started = self.plan(start).unwrap();
        self.commit(started.transaction).await;
        started.operation.id
    }

    /// Waits until the operation has reached the phase.
    pub async fn reach(&self, id: &VolumeOperationId, phase: OperationPhase) -> Arc<VolumeOperation> {
        let mut changes = self.store.changes();
        let deadline = Instant::now() + Duration::from_secs(600);
        loop {
            let operation = self.snapshot().volume_operation(id).unwrap().clone();
            if operation.phase >= phase {
                return operation;
            }
            let changed = tokio::time::timeout_at(deadline, changes.next()).await;
            assert!(changed.is_ok(), "the operation did not reach {phase:?}: {operation:#?}");
        }
    }

    /// Waits until the operation has finished and tasks have had time to start.
    pub async fn finish(&self, id: &VolumeOperationId) -> OperationOutcome {
        let outcome = self.reach(id, OperationPhase::Finished).await.outcome.clone().unwrap();
        sleep(Duration::from_secs(10)).await;
        outcome
    }

    /// Returns all operations, oldest first.
    pub fn operations(&self) -> Vec<Arc<VolumeOperation>> {
        let mut operations: Vec<_> = self.snapshot().volume_operations().cloned().collect();
        operations.sort_by_key(|operation| operation.meta.created_at);
        operations
    }

    pub fn volume(&self, volume: &str) -> Arc<Volume> {
        self.snapshot().volume(&name(volume)).unwrap().clone()
    }

    /// Asserts that the service runs on `node`, that the volume's record points to `node`, and that no write was lost.
    pub fn assert_intact(&self, service: &str, volume: &str, node: &NodeId) {
        assert_eq!(self.running_on(service).as_ref(), Some(node));
        assert_eq!(self.volume(volume).copy_of(&service.parse().unwrap()).unwrap().node, *node);
        let state = self.state();
        assert_eq!(state.data[&(node.clone(), name(volume))], state.writes[&name(volume)]);
    }
}

impl State {
    /// Returns the content of the repository. Backups with the same description are one point.
    pub fn points(&self) -> Vec<BackupPoint> {
        let point = |all: &[(VolumeName, BackupInfo, u64)]| BackupPoint {
            info: all[0].1.clone(),
            volumes: all.iter().map(|(name, info, _)| (name.clone(), (info.bytes, info.files))).collect(),
            label: self.labels.get(&all[0].1.id).cloned().unwrap_or_default(),
        };
        self.backups.chunk_by(|a, b| a.1 == b.1).map(point).collect()
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

impl Hosts {
    async fn run_agents(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let snapshot = self.store.local();
            let mut transaction = Transaction::new(Timestamp::from_unix(self.unix_now()));
            let nodes = snapshot.nodes().filter(|node| node.status.state == NodeState::Ready);
            for task in nodes.flat_map(|node| snapshot.tasks_on_node(&node.id)) {
                let is_crashing = self.state.lock().unwrap().crashing.iter().any(|n| task.node_id.as_ref() == Some(n));
                let next = match task.status.state {
                    state if state.is_terminal() => continue,
                    TaskState::Running if task.should_run() && is_crashing => TaskState::Failed,
                    TaskState::Running if task.should_run() => TaskState::Running,
                    _ => task.desired.min(if task.should_run() { TaskState::Running } else { TaskState::Shutdown }),
                };
                // A task also writes while it shuts down.
                for mount in task.local_mounts().filter(|_| task.status.state == TaskState::Running) {
                    let mut state = self.state.lock().unwrap();
                    *state.data.entry((task.node_id.clone().unwrap(), mount.name.clone())).or_default() += 1;
                    *state.writes.entry(mount.name).or_default() += 1;
                }
                if next != task.status.state {
                    let mut task = task.as_ref().clone();
                    (task.status.state, task.status.at) = (next, transaction.at);
                    task.status.running_at =
                        task.status.running_at.or((next == TaskState::Running).then_some(transaction.at));
                    transaction.update(task);
                }
            }
            if !transaction.is_empty() {
                self.store.propose(transaction).await.unwrap();
            }
        }
    }

    async fn begin(&self, kind: &'static str) -> Result<(), VolumeFailure> {
        self.state.lock().unwrap().calls.push(kind);
        let delay = self.state.lock().unwrap().delays.get(kind).copied().unwrap_or_default();
        // `Receive` takes longer than `Send`, so that the sent data is available when `Receive` completes.
        sleep(delay + Duration::from_millis(if kind == "receive" { 600 } else { 500 })).await;
        self.state.lock().unwrap().failing.get(kind).cloned().map_or(Ok(()), Err)
    }
}

impl Clock for Hosts {
    /// Starts one minute after a full hour.
    fn unix_now(&self) -> Duration {
        Duration::from_secs(1_800_000_060 + self.ahead.load(Ordering::Relaxed)) + self.start.elapsed()
    }
}

impl Rand for Hosts {
    fn fill(&self, buf: &mut [u8]) {
        buf.fill(self.seed.fetch_add(1, Ordering::Relaxed));
    }
}

fn kind_of(request: &VolumeRequest) -> &'static str {
    match request {
        VolumeRequest::Inspect { .. } => "inspect",
        VolumeRequest::Progress { .. } => "progress",
        VolumeRequest::CheckTasks { .. } => "check",
        VolumeRequest::Pull { .. } => "pull",
        VolumeRequest::Stage { .. } => "stage",
        VolumeRequest::Send { pass: CopyPass::Live, .. } => "send-live",
        VolumeRequest::Send { pass: CopyPass::Final, .. } => "send-final",
        VolumeRequest::Receive { .. } => "receive",
        VolumeRequest::Activate { .. } => "activate",
        VolumeRequest::Discard { .. } => "discard",
        VolumeRequest::Bind { .. } => "bind",
        VolumeRequest::Recycle { .. } => "recycle",
        VolumeRequest::Remove { .. } => "remove",
        VolumeRequest::RunCommand { .. } => "command",
        VolumeRequest::SavePoint { point, .. } => match point.volumes.values().next() {
            _ if point.is_preliminary => "backup-preliminary",
            _ if point.volumes.values().any(|own| *own == Consistency::Stopped) => "backup-stopped",
            Some(Consistency::Frozen) => "backup-frozen",
            _ => "backup-live",
        },
        VolumeRequest::ReplaceDirectory { .. } => "replace-directory",
        VolumeRequest::ProbeRepository { .. } => "probe",
        VolumeRequest::ListPoints { .. } => "list",
        VolumeRequest::Download { .. } => "restore",
        VolumeRequest::Expire(Expiry { verify: Some(_), .. }) => "verify-and-expire",
        VolumeRequest::Expire(_) => "expire",
        VolumeRequest::ListOfStack { .. } | VolumeRequest::RemoveOfStack { .. } => "of-stack",
        VolumeRequest::FindPaths { .. } | VolumeRequest::HashFiles { .. } => "find-paths",
        VolumeRequest::FindData(_) => "find-data",
        VolumeRequest::Mark { .. } => "mark",
        VolumeRequest::Protect(_) => "protect",
        VolumeRequest::Capture { .. } | VolumeRequest::SendCaptured { .. } => "round",
        VolumeRequest::ListRetired | VolumeRequest::Undelete { .. } | VolumeRequest::Purge { .. } => "retired",
    }
}

#[async_trait]
impl VolumeExecutor for Hosts {
    async fn call(&self, node: &NodeId, call: VolumeCall) -> Result<VolumeResponse, VolumeFailure> {
        if let VolumeRequest::FindData(query) = &call.request {
            let state = self.state.lock().unwrap();
            let keys = query.volumes.iter().map(|name| (node.clone(), name.clone()));
            let volumes = keys.filter(|key| state.data.contains_key(key)).map(|key| {
                let labels = state.sizes.get(&key).unwrap_or(&state.usage).labels.clone();
                (key.1, FoundData { has_data: true, labels, ..FoundData::default() })
            });
            return Ok(VolumeResponse::Data(DataFindings { volumes: volumes.collect(), ..DataFindings::default() }));
        }
        match call.request {
            VolumeRequest::Mark { .. } => return Ok(VolumeResponse::Done),
            VolumeRequest::Protect(Protection { mut volumes, .. }) => {
                let state = self.state.lock().unwrap();
                volumes.retain(|name| state.deleted.contains(&(node.clone(), name.clone())));
                return Ok(VolumeResponse::Deleted(volumes));
            }
            _ => {}
        }
        // Only the searches for the volumes of a stack copy belong to no operation.
        let has_copies = self.store.local().cluster().is_some_and(|cluster| !cluster.stack_copies.is_empty());
        let kind = kind_of(&call.request);
        assert!(call.fence.is_some() || kind == "inspect" || has_copies && kind == "remove");
        self.begin(kind).await?;
        let state = &mut *self.state.lock().unwrap();
        let key = |name: &VolumeName| (node.clone(), name.clone());
        Ok(match call.request {
            VolumeRequest::Inspect { volumes, .. } => VolumeResponse::Usage {
                volumes: (volumes.into_iter().filter(|name| state.data.contains_key(&key(name))))
                    .map(|name| (name.clone(), state.sizes.get(&key(&name)).unwrap_or(&state.usage).clone()))
                    .collect(),
                free_bytes: if state.is_full { 0 } else { 1 << 30 },
                free_inodes: None,
            },
            VolumeRequest::CheckTasks { .. } => {
                VolumeResponse::Obstacles(state.obstacles.get(node).cloned().into_iter().collect())
            }
            VolumeRequest::Stage { staging, required_bytes, required_files, .. } => {
                state.activated.remove(&staging);
                (state.required_bytes, state.required_files) = (required_bytes, required_files);
                state.data.entry(key(&staging)).or_default();
                VolumeResponse::Staged(StagingVolume { name: staging, directory_id: "1".into() })
            }
            VolumeRequest::Send { volume, channel, .. } => {
                state.sent.insert(channel.ticket, state.data[&key(&volume)]);
                VolumeResponse::Transferred { bytes: 1 }
            }
            VolumeRequest::Receive { staging, channel } => {
                let sent = state.sent.get(&channel.ticket).ok_or(VolumeFailure::transient("connection lost"))?;
                state.data.insert(key(&staging.name), *sent);
                VolumeResponse::Transferred { bytes: 1 }
            }
            VolumeRequest::Activate { volume, staging } => {
                if !state.activated.contains_key(&staging.name) && !state.data.contains_key(&key(&staging.name)) {
                    return Err(VolumeFailure::permanent("the staging volume does not exist"));
                }
                let has_replaced_data = *state.activated.entry(staging.name.clone()).or_insert_with(|| {
                    let staged = state.data.remove(&key(&staging.name)).unwrap();
                    let old = state.data.insert(key(&volume), staged);
                    state.data.extend(old.map(|old| (key(&staging.name), old)));
                    old.is_some()
                });
                VolumeResponse::Staging { activated: true, has_replaced_data }
            }
            VolumeRequest::Discard { staging, .. } => {
                let replaced = state.activated.get(&staging).copied();
                if replaced.is_none() {
                    state.data.remove(&key(&staging));
                }
                VolumeResponse::Staging { activated: replaced.is_some(), has_replaced_data: replaced == Some(true) }
            }
            VolumeRequest::Remove { volume, .. } => {
                state.data.remove(&key(&volume));
                VolumeResponse::Done
            }
            VolumeRequest::SavePoint {
                point: NewPoint { volumes, label, swarm, time, is_preliminary, .. }, ..
            } => {
                let (id, swarm, bytes, files) =
                    (state.backups.len().to_string(), swarm.to_string(), state.backup_bytes, state.usage.files);
                let info = BackupInfo { id, time, swarm, bytes, files, is_on_own_disk: false };
                for volume in volumes.keys().filter(|_| !is_preliminary) {
                    state.backups.push((volume.clone(), info.clone(), state.data[&key(volume)]));
                    state.labels.insert(info.id.clone(), label.clone());
                }
                let volumes = volumes.into_keys().map(|volume| (volume, (bytes, files))).collect();
                VolumeResponse::Saved(SavedPoint {
                    point: BackupPoint { info, volumes, label },
                    ..SavedPoint::default()
                })
            }
            VolumeRequest::ListPoints { volumes, .. } => {
                let wanted = |point: &BackupPoint| point.volumes.keys().any(|name| volumes.contains(name));
                VolumeResponse::Points(state.points().into_iter().filter(wanted).collect())
            }
            VolumeRequest::Download { downloads, .. } => {
                for Download { stored, backup, staging, .. } in downloads {
                    let found = state.backups.iter().find(|own| own.0 == stored && own.1 == backup);
                    state.data.insert(key(&staging.name), found.unwrap().2);
                }
                VolumeResponse::Done
            }
            VolumeRequest::Expire(expiry) => {
                state.expired = Some(expiry.expired);
                VolumeResponse::Done
            }
            _ => VolumeResponse::Done,
        })
    }

    fn open_channel(&self, _: &NodeId, _: &NodeId) -> ChannelLease {
        let channel = DataChannel { manager: ([127, 0, 0, 1], 2377).into(), ticket: seams::RandExt::id25(self) };
        ChannelLease { channel, guard: Box::new(()) }
    }

    async fn back_up_state(
        &self,
        _: &BackupRepository,
        _: &str,
        time: Timestamp,
        create_repository: bool,
    ) -> Result<BackupInfo, VolumeFailure> {
        self.begin(if create_repository { "create-and-back-up-state" } else { "back-up-state" }).await?;
        Ok(BackupInfo { id: "state".into(), time, swarm: String::new(), bytes: None, files: 0, is_on_own_disk: false })
    }

    async fn expire_state_backups(
        &self,
        _: &BackupRepository,
        _: BackupRetention,
        _: bool,
    ) -> Result<(), VolumeFailure> {
        self.begin("expire-state").await
    }

    async fn find_successor(&self, _: &BackupRepository) -> Result<Option<BackupInfo>, VolumeFailure> {
        Ok(None)
    }

    /// The request is the new image of all services.
    fn roll_back(&self, snapshot: &Snapshot, request: &str, now: Timestamp) -> Result<Transaction, String> {
        let mut transaction = Transaction::new(now);
        for service in snapshot.services() {
            let mut service = service.as_ref().clone();
            Arc::make_mut(&mut service.spec.task).container_mut().unwrap().image = request.into();
            service.spec_version += 1;
            transaction.update(service);
        }
        Ok(transaction)
    }

    async fn check_repository(&self, _: &BackupRepository, _: u8, _: u8) -> Result<(), VolumeFailure> {
        self.begin("check-repository").await
    }
}
