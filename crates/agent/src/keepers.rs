//! Protects volumes from `docker volume prune` while no task runs with them. The engine runs a *keeper* for each such
//! volume ([`engine::Volumes::volume_keep`]).
//!
//! The leader names the volumes that have a record ([`model::Protection`]). The node's tasks add those without one,
//! during an update, a restart delay or sleep. A volume that an operation is writing has a lease, which ends when a
//! task runs with the volume, and expires if the volume has moved away.
//!
//! Protection is best effort, and a failure blocks nothing. If a volume is lost anyway, the next task waits for it
//! (`Task::required_volumes`).

use engine::Engine;
use futures::future::BoxFuture;
use model::{NodeId, Parked, Task, TaskState, VolumeName, limits};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};
use tokio::time::{Instant, timeout};

/// A lease expires this long after the node's last request for a volume operation.
const LEASE: Duration = Duration::from_mins(15);
/// The limit for extending a lease, so that a series of other operations cannot extend it forever.
const LEASE_MAX: Duration = Duration::from_hours(24);
/// How often expired leases are noticed, and keepers are started again in case the engine has restarted.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The longest time that starting a keeper may delay the stop of a task or a request.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The keepers of one node.
pub(crate) struct Keepers {
    engine: Arc<dyn Engine>,
    node: NodeId,
    state: Mutex<State>,
    changed: Notify,
    /// Shared while a keeper starts and exclusive while one is removed, so that a removal cannot undo a later start.
    calls: RwLock<()>,
}

#[derive(Default)]
struct State {
    needs: Needs,
    /// The volumes that the leader has named. Until it has, those that had a keeper when the agent started, and the
    /// pinned volumes of the node's tasks.
    protected: BTreeSet<VolumeName>,
    has_list: bool,
    /// The volume with the data of deleted ones, while it has any. Otherwise, scripts would find it dangling.
    retired: Option<VolumeName>,
    /// The protected volumes that a user has deleted, until they exist again.
    deleted: BTreeSet<VolumeName>,
    /// The volumes that may have a keeper.
    kept: BTreeMap<VolumeName, Kept>,
}

struct Kept {
    started_at: Instant,
    /// The start and the end of the lease.
    lease: Option<(Instant, Instant)>,
    /// Held while the keeper starts. A second start would fail on the container's name, before the keeper runs.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// What the node's tasks need.
#[derive(Default, PartialEq)]
struct Needs {
    /// A task runs with these volumes and is not about to stop, so they need no keeper.
    in_use: BTreeSet<VolumeName>,
    /// These volumes hold the data of a task that runs later, so they need a keeper.
    wanted: BTreeSet<VolumeName>,
    /// A task is starting with these volumes. An existing keeper stays until the task runs.
    awaited: BTreeSet<VolumeName>,
}

/// Returns the task's named local volumes and its anonymous volumes.
fn volumes_of(task: &Task) -> impl Iterator<Item = VolumeName> {
    task.local_mounts().map(|mount| mount.name).chain(task.anonymous_volumes().values().cloned())
}

// === impl Needs ===

impl Needs {
    fn of(tasks: &[Task]) -> Needs {
        let mut needs = Needs::default();
        for task in tasks {
            let has_process = task.status.container.as_ref().is_some_and(|container| container.pid != 0);
            let set = match task.status.state {
                _ if task.parked == Some(Parked::Asleep) => &mut needs.wanted,
                _ if !task.should_run() || task.job_iteration.is_some() && !task.is_active() => continue,
                TaskState::Starting | TaskState::Running if has_process => &mut needs.in_use,
                // The task has crashed, or it waits for its predecessor or for the restart delay.
                state if state.is_terminal() || task.desired == TaskState::Ready => &mut needs.wanted,
                _ => &mut needs.awaited,
            };
            set.extend(volumes_of(task));
        }
        needs.wanted.retain(|volume| !needs.in_use.contains(volume));
        needs.awaited.retain(|volume| !needs.in_use.contains(volume));
        needs
    }
}

// === impl State ===

impl State {
    fn is_needed(&self, volume: &VolumeName) -> bool {
        let lease = self.kept.get(volume).and_then(|kept| kept.lease);
        self.needs.wanted.contains(volume)
            || self.retired.as_ref() == Some(volume)
            || self.protected.contains(volume) && !self.needs.in_use.contains(volume)
            || self.needs.awaited.contains(volume)
            || lease.is_some_and(|(_, end)| Instant::now() < end)
    }

    fn record(&mut self, volume: &VolumeName, is_leased: bool) -> Arc<tokio::sync::Mutex<()>> {
        let now = Instant::now();
        let earlier = self.kept.get(volume).and_then(|kept| kept.lease);
        let lease = is_leased.then_some((now, now + LEASE)).or(earlier);
        let lease = lease.filter(|_| !self.needs.in_use.contains(volume));
        let turn = self.kept.get(volume).map(|kept| kept.turn.clone()).unwrap_or_default();
        self.kept.insert(volume.clone(), Kept { started_at: now, lease, turn: turn.clone() });
        turn
    }
}

// === impl Keepers ===

impl Keepers {
    pub(crate) fn new(engine: Arc<dyn Engine>, node: NodeId) -> Keepers {
        Keepers { engine, node, state: Mutex::default(), changed: Notify::new(), calls: RwLock::new(()) }
    }

    /// Takes note of the node's current tasks.
    pub(crate) fn observe(&self, tasks: &[Task]) {
        let needs = Needs::of(tasks);
        let state = &mut *self.state.lock();
        if !state.has_list {
            state.protected.extend(tasks.iter().flat_map(|task| task.data().marks.keys().cloned()));
        }
        if needs != state.needs {
            state.deleted.retain(|volume| !needs.in_use.contains(volume));
            state
                .kept
                .iter_mut()
                .filter(|(volume, _)| needs.in_use.contains(*volume))
                .for_each(|(_, k)| k.lease = None);
            state.needs = needs;
            self.changed.notify_one();
        }
    }

    /// Replaces the volumes that have a record. Returns those that a user has deleted.
    pub(crate) async fn protect(&self, volumes: BTreeSet<VolumeName>) -> BTreeSet<VolumeName> {
        let mut deleted = BTreeSet::new();
        let candidates = &self.state.lock().deleted & &volumes;
        for volume in candidates {
            match self.engine.volume(&volume).await {
                Ok(None) => _ = deleted.insert(volume),
                Ok(Some(_)) => _ = self.state.lock().deleted.remove(&volume),
                Err(_) => {}
            }
        }
        let state = &mut *self.state.lock();
        if !std::mem::replace(&mut state.has_list, true) || state.protected != volumes {
            state.protected = volumes;
            self.changed.notify_one();
        }
        deleted
    }

    pub(crate) fn is_protected(&self, volume: &VolumeName) -> bool {
        let state = self.state.lock();
        state.has_list && state.protected.contains(volume)
    }

    /// Returns true if a user has deleted the volume, so that its absence is no loss.
    pub(crate) fn is_deleted(&self, volume: &VolumeName) -> bool {
        self.state.lock().deleted.contains(volume)
    }

    /// Removes the volume's keeper, and starts no other until `delete`, a user's request to the engine, has ended. That
    /// returns whether it has deleted the volume.
    pub(crate) async fn let_delete(&self, volume: &VolumeName, delete: BoxFuture<'_, bool>) {
        let _exclusive = self.calls.write().await;
        if let Err(error) = self.engine.volume_release(self.node.as_str(), volume).await {
            tracing::warn!(%volume, "failed to remove the volume's keeper container: {error}");
        }
        self.state.lock().kept.remove(volume);
        self.changed.notify_one();
        if delete.await {
            let deleted = &mut self.state.lock().deleted;
            if deleted.len() == limits::PROTECTED_VOLUMES_MAX {
                deleted.pop_first();
            }
            deleted.insert(volume.clone());
        }
    }

    /// Protects the volumes of a task that is about to be stopped, if a later task needs them.
    pub(crate) async fn before_stop(&self, task: &Task) {
        let is_leased = task.status.stop_reason() == Some(model::StopReason::VolumeOperation);
        let volumes =
            Vec::from_iter(volumes_of(task).filter(|volume| is_leased || self.state.lock().is_needed(volume)));
        futures::future::join_all(volumes.iter().map(|volume| self.keep(volume, is_leased))).await;
    }

    /// Starts or stops protecting the data of deleted volumes.
    pub(crate) async fn keep_retired(&self, has_data: bool) {
        let volume = engine::RETIRED_VOLUME.parse().ok().filter(|_| has_data);
        self.state.lock().retired.clone_from(&volume);
        if let Some(volume) = volume {
            self.keep(&volume, false).await;
        }
    }

    /// Protects a volume that an operation is writing.
    pub(crate) async fn lease(&self, volume: &VolumeName) {
        self.keep(volume, true).await;
    }

    /// Extends all leases, because an operation is making progress. It handles its volumes one after another.
    pub(crate) fn extend_leases(&self) {
        let now = Instant::now();
        for (start, end) in self.state.lock().kept.values_mut().filter_map(|kept| kept.lease.as_mut()) {
            *end = (now + LEASE).min(*start + LEASE_MAX);
        }
    }

    /// Ends a volume's lease, and removes its keeper unless a task needs it.
    pub(crate) async fn release(&self, volume: &VolumeName) {
        self.state.lock().kept.get_mut(volume).into_iter().for_each(|kept| kept.lease = None);
        self.remove_if_unneeded(volume).await;
    }

    /// Starts and removes keepers as the tasks change. Never returns.
    pub(crate) async fn maintain(&self) {
        let mut has_adopted = false;
        loop {
            // The keepers of an earlier process may belong to an operation that is still in progress.
            if !has_adopted && let Ok(volumes) = self.engine.kept_volumes(self.node.as_str()).await {
                {
                    let state = &mut *self.state.lock();
                    state.protected.extend(volumes.iter().filter(|_| !state.has_list).cloned());
                }
                // After a reboot, they have stopped.
                for volume in &volumes {
                    self.keep(volume, true).await;
                }
                has_adopted = true;
            }
            let volumes: BTreeSet<VolumeName> = {
                let state = self.state.lock();
                state.kept.keys().chain(&state.needs.wanted).chain(&state.protected).cloned().collect::<BTreeSet<_>>()
            };
            for volume in &volumes {
                let (is_needed, is_due) = {
                    let state = self.state.lock();
                    let is_due = state.kept.get(volume).is_none_or(|kept| kept.started_at.elapsed() >= CHECK_INTERVAL);
                    (state.is_needed(volume), is_due)
                };
                if !is_needed {
                    self.remove_if_unneeded(volume).await;
                } else if is_due {
                    self.keep(volume, false).await;
                }
            }
            let _elapsed = timeout(CHECK_INTERVAL, self.changed.notified()).await;
        }
    }

    async fn keep(&self, volume: &VolumeName, is_leased: bool) {
        self.state.lock().record(volume, is_leased);
        let start = async {
            let _shared = self.calls.read().await;
            // A removal that was in progress has deleted the record.
            let turn = self.state.lock().record(volume, is_leased);
            let _turn = turn.lock().await;
            self.engine.volume_keep(self.node.as_str(), volume).await
        };
        match timeout(START_TIMEOUT, start).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%volume, "failed to protect the volume from pruning: {error}"),
            Err(_) => tracing::warn!(%volume, "failed to protect the volume from pruning within {START_TIMEOUT:?}"),
        }
    }

    async fn remove_if_unneeded(&self, volume: &VolumeName) {
        if !self.state.lock().kept.contains_key(volume) {
            return;
        }
        let _exclusive = self.calls.write().await;
        if self.state.lock().is_needed(volume) {
            return;
        }
        match self.engine.volume_release(self.node.as_str(), volume).await {
            Ok(()) => drop(self.state.lock().kept.remove(volume)),
            Err(error) => {
                tracing::warn!(%volume, "failed to remove the volume's keeper container, will retry: {error}")
            }
        }
    }
}

/// Removes all keepers and local copies of a node that has left its swarm.
pub(crate) async fn remove_all(engine: &dyn Engine, node: &NodeId) -> Result<(), model::VolumeFailure> {
    engine.keep_captures(&BTreeSet::new());
    for volume in engine.kept_volumes(node.as_str()).await? {
        engine.volume_release(node.as_str(), &volume).await?;
    }
    Ok(())
}
