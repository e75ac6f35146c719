//! Checks that volume moves, backups and restores preserve the data of a simulated database. The checker writes to the
//! volumes on behalf of each running database container, and verifies what the container engines store (invariants S40
//! to S43 and L14 in `docs/internals/specification.md`).
//!
//! The checker derives the expected data only from what users can see: these writes and the outcomes of volume
//! operations. It does not consult the swarm's own record of where each volume is stored.

use super::foreign_volume::{FOREIGN_WRITE, ForeignVolume};
use super::host::SimHost;
use super::volume_user::{REPOSITORY, SERVICES, VOLUMES};
use super::workload_coverage::{WorkloadCoverage, WorkloadEvent};
use crate::event;
use engine::embedded::BackupStorage;
use engine::{ContainerPhase, ContainerState};
use invariants::Violation;
use model::{
    BackupMethod, NodeId, NodeState, OperationKind, OperationOutcome, OperationPhase, OperationTrigger,
    OperationVolume, RestoreFrom, VolumeOperation, VolumeOperationId,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

pub(super) const SERVICE_LABEL: &str = "com.docker.swarm.service.name";
pub(super) const TASK_LABEL: &str = "com.docker.swarm.task.id";
/// The number of steps between comparisons of the data. The data is also compared whenever an operation has changed.
const COMPARE_INTERVAL: u64 = 10;
/// In one of every `FOREIGN_SEEDS` runs, the database takes over a foreign volume. In another, a foreign volume with
/// the same name appears on another host once the database runs.
const FOREIGN_SEEDS: u64 = 6;

/// The expected state of the database's volumes.
#[derive(Default)]
pub(super) struct VolumeChecker {
    hosts: Vec<Arc<SimHost>>,
    backups: BackupStorage,
    /// The host of each node, including removed nodes.
    host_of: BTreeMap<NodeId, usize>,
    /// The host with the current copies: where the database first ran, or the target of the last move or restore.
    current: Option<usize>,
    /// The writes that each volume's current copy must have.
    acknowledged: BTreeMap<String, Vec<String>>,
    stale: Vec<StaleCopy>,
    foreign: Option<ForeignVolume>,
    /// Whether a foreign volume has yet to appear beside the database's own.
    awaits_foreign: bool,
    /// The node of every task that has mounted a volume, by task ID.
    tasks: BTreeMap<String, NodeId>,
    /// The tasks that were left on a lost node when their volume was restored on another node. The restore did not wait
    /// for these tasks to stop, so they may still write to the stale copy.
    abandoned: BTreeSet<String>,
    /// The restores during which the source node was down or removed.
    lost_source: BTreeSet<VolumeOperationId>,
    /// The last seen state of each operation.
    operations: BTreeMap<VolumeOperationId, Arc<VolumeOperation>>,
    /// Whether a restore of the stack has failed after it began to replace data, and none has succeeded since.
    is_torn: bool,
    leader_changes: u64,
    steps: u64,
    writes: u64,
    coverage: WorkloadCoverage,
}

/// Data that a move or a restore left behind.
struct StaleCopy {
    host: usize,
    volume: String,
    /// The copy's volume name in the engine. A later move or restore to this host renames the copy.
    name: String,
    writes: Vec<String>,
}

// === impl VolumeChecker ===

impl VolumeChecker {
    pub(super) fn new(seed: u64, hosts: Vec<Arc<SimHost>>, backups: BackupStorage) -> VolumeChecker {
        let awaits_foreign = seed % FOREIGN_SEEDS == 5;
        let mut checker = VolumeChecker { hosts, backups, awaits_foreign, ..VolumeChecker::default() };
        if seed % FOREIGN_SEEDS == 4 {
            let host = (seed / FOREIGN_SEEDS) as usize % checker.hosts.len();
            checker.foreign = Some(ForeignVolume::create(&checker.hosts[host], VOLUMES[0]));
            checker.current = Some(host);
            checker.acknowledged.insert(VOLUMES[0].to_owned(), vec![FOREIGN_WRITE.to_owned()]);
        }
        checker
    }

    pub(super) fn coverage(&self) -> &WorkloadCoverage {
        &self.coverage
    }

    /// Updates the expected data from the volume operations in `state`. Then checks the engines, and lets each running
    /// container write once. `state` must be the newest state that any manager has applied.
    pub(super) fn step(&mut self, state: &Snapshot, leader_changes: u64) -> Vec<Violation> {
        let mut found = Vec::new();
        self.steps += 1;
        for node in state.nodes() {
            let hostname = node.description.as_ref().map(|d| &d.hostname);
            if let Some(host) = self.hosts.iter().position(|host| Some(&host.name) == hostname) {
                self.host_of.insert(node.id.clone(), host);
            }
        }
        for task in state.volumes().flat_map(|volume| state.tasks_mounting(&volume.id)) {
            self.tasks.extend(task.node_id.clone().map(|node| (task.id.to_string(), node)));
        }
        let has_new_leader = std::mem::replace(&mut self.leader_changes, leader_changes) != leader_changes;
        let mut has_changed = false;
        let is_of_database = |o: &&Arc<VolumeOperation>| o.volumes.keys().all(|name| VOLUMES.contains(&name.as_str()));
        let mut operations: Vec<_> = state.volume_operations().filter(is_of_database).collect();
        operations.sort_by_key(|operation| operation.meta.version);
        for operation in operations {
            has_changed |= self.follow(state, operation, has_new_leader, &mut found);
        }
        if has_changed || self.steps.is_multiple_of(COMPARE_INTERVAL) {
            self.check_current_copies(state, &mut found);
            self.check_stale_copies(&mut found);
            found.extend(self.foreign.as_ref().and_then(ForeignVolume::check));
        }
        self.write(&mut found);
        if let Some(current) = self.current
            && std::mem::take(&mut self.awaits_foreign)
        {
            // A forced return uses the first other host.
            let host = (0..self.hosts.len()).rfind(|host| *host != current);
            self.foreign = host.map(|host| ForeignVolume::create(&self.hosts[host], VOLUMES[0]));
        }
        found
    }

    /// Updates the expected state for an operation. Returns true if the operation has changed since the last step.
    fn follow(
        &mut self,
        state: &Snapshot,
        operation: &Arc<VolumeOperation>,
        has_new_leader: bool,
        found: &mut Vec<Violation>,
    ) -> bool {
        let before = self.operations.insert(operation.id.clone(), operation.clone());
        let was_in_progress = before.as_ref().is_none_or(|before| before.is_in_progress());
        let is_move = operation.kind == OperationKind::Move;
        if was_in_progress {
            let is_lost = |id: &NodeId| state.node(id).is_none_or(|node| node.status.state == NodeState::Down);
            if is_restore(operation) && operation.source.as_ref().is_some_and(is_lost) {
                self.lost_source.insert(operation.id.clone());
            }
            self.coverage.count(WorkloadEvent::LeaderChangeDuringMove, is_move && has_new_leader);
        }
        if before.as_ref().is_some_and(|before| before.meta.version == operation.meta.version) {
            return false;
        }
        self.trace(operation);
        let has_foreign = |node: &NodeId| {
            self.foreign.as_ref().is_some_and(|volume| volume.host.name == self.hosts[self.host_of[node]].name)
        };
        let [from, to] = [&operation.source, &operation.target].map(|node| node.as_ref().is_some_and(has_foreign));
        self.coverage.count(WorkloadEvent::MoveFromForeignVolume, before.is_none() && is_move && from);
        self.coverage.count(WorkloadEvent::MoveToForeignVolume, before.is_none() && is_move && to);
        if let (None, OperationKind::Remove { copies, .. }) = (&before, &operation.kind) {
            for (node, name) in copies {
                self.stale.retain(|copy| copy.host != self.host_of[node] || copy.name != name.as_str());
            }
        }
        match operation.outcome.as_ref().filter(|_| was_in_progress) {
            None => {}
            Some(OperationOutcome::Succeeded) => self.apply(operation, found),
            Some(_) => {
                self.is_torn |=
                    before.is_some_and(|before| is_replacing_in_place(&before) && before.restored_stack().is_some());
                self.coverage.count(WorkloadEvent::AbortedMove, is_move);
                self.coverage.count(WorkloadEvent::AbortedMoveAfterStop, is_move && operation.stopped_at.is_some());
            }
        }
        true
    }

    /// Applies the effect of an operation that has succeeded.
    // Promise: S42
    fn apply(&mut self, operation: &VolumeOperation, found: &mut Vec<Violation>) {
        let event = match &operation.kind {
            OperationKind::Move => WorkloadEvent::Move,
            OperationKind::Restore { .. } if operation.source == operation.target => WorkloadEvent::RestoreInPlace,
            OperationKind::Restore { .. } => WorkloadEvent::RestoreElsewhere,
            // The coverage does not count backups, because every simulation run begins with one.
            OperationKind::Backup(method) => return self.check_backup(operation, method, found),
            OperationKind::Remove { copies, .. } => {
                return self.coverage.count(WorkloadEvent::Removal, !copies.is_empty());
            }
            OperationKind::StateBackup | OperationKind::RepositoryCheck { .. } => return,
        };
        self.coverage.count(event, true);
        self.is_torn &= !is_restore(operation);
        self.coverage.count(WorkloadEvent::DrainMove, operation.trigger == OperationTrigger::Drain);
        self.coverage.count(WorkloadEvent::Return, operation.details.undoes.is_some());
        let Some(host) = self.current else { return };
        for (name, progress) in &operation.volumes {
            let volume = name.to_string();
            let mut writes = self.acknowledged.get(&volume).cloned().unwrap_or_default();
            if is_restore(operation) {
                let restored = match (&operation.details.restore_from, &operation.target) {
                    (RestoreFrom::StaleCopies(_), Some(target)) => self.take_stale(self.host_of[target], &volume),
                    _ => self.backup_content(name, progress),
                };
                self.acknowledged.insert(volume.clone(), restored.unwrap_or_default());
                // Read the stale copy's content from the engine. The content can differ from the acknowledged writes:
                // an earlier in-place restore may have replaced the data without reporting success, because its node
                // was removed.
                if operation.source != operation.target {
                    writes = self.hosts[host].engine.volume_content(&volume).unwrap_or_default();
                }
            }
            if !writes.is_empty() {
                self.stale.push(StaleCopy { host, name: volume.clone(), volume, writes });
            }
        }
        if self.lost_source.contains(&operation.id) && operation.source != operation.target {
            let on_source = self.tasks.iter().filter(|(_, node)| Some(*node) == operation.source.as_ref());
            self.abandoned.extend(on_source.map(|(task, _)| task.clone()));
        }
        self.current = operation.target.as_ref().map(|node| self.host_of[node]);
    }

    /// Returns the writes of a stale copy that a return has made current again.
    fn take_stale(&mut self, host: usize, volume: &str) -> Option<Vec<String>> {
        match self.stale.iter().rposition(|copy| copy.host == host && copy.name == volume) {
            Some(position) => Some(self.stale.remove(position).writes),
            None => self.hosts[host].engine.volume_content(volume),
        }
    }

    /// Checks that a backup has all writes. If the database kept running during the backup, any prefix of the writes is
    /// accepted.
    fn check_backup(&self, operation: &VolumeOperation, method: &BackupMethod, found: &mut Vec<Violation>) {
        for (name, progress) in &operation.volumes {
            let expected = self.acknowledged.get(name.as_str()).map_or(&[][..], Vec::as_slice);
            let actual = self.backup_content(name, progress);
            let is_correct = |writes: &[String]| match method {
                BackupMethod::Stop => writes == expected,
                _ => expected.starts_with(writes),
            };
            if !actual.as_deref().is_some_and(is_correct) {
                let (actual, expected) = (describe(actual.as_deref()), describe(Some(expected)));
                found.push(Violation::new("S42", format!("the backup of {name} has {actual}, expected {expected}")));
            }
        }
    }

    fn backup_content(&self, name: &model::VolumeName, volume: &OperationVolume) -> Option<Vec<String>> {
        let id = &volume.backup.as_ref()?.id;
        let mut backups = self.backups.backups(REPOSITORY).into_iter();
        backups
            .find(|backup| backup.info.id == *id && backup.volume == *name && !backup.preliminary)
            .map(|backup| backup.writes)
    }

    // Promise: S42
    fn check_current_copies(&self, state: &Snapshot, found: &mut Vec<Violation>) {
        let Some(current) = self.current else { return };
        // Skip the check while the expected data is unknown. An in-place restore replaces the data before it reports
        // success. If the node is removed in between, the result is never reported.
        let is_removed = self.host_of.iter().any(|(id, host)| *host == current && state.node(id).is_none());
        if is_removed || self.is_torn || self.operations.values().any(|operation| is_replacing_in_place(operation)) {
            return;
        }
        let host = &self.hosts[current];
        for (volume, expected) in &self.acknowledged {
            let actual = host.engine.volume_content(volume);
            if actual.as_ref() != Some(expected) {
                let (actual, expected) = (describe(actual.as_deref()), describe(Some(expected)));
                let message =
                    format!("the current copy of {volume} on {} has {actual}, expected {expected}", host.name);
                found.push(Violation::new("S42", message));
            }
        }
    }

    // Promise: S43
    fn check_stale_copies(&mut self, found: &mut Vec<Violation>) {
        for copy in &mut self.stale {
            let host = &self.hosts[copy.host];
            let is_current = |name: &String| Some(copy.host) == self.current && *name == copy.volume;
            let renamed =
                host.engine.volume_names().into_iter().filter(|n| n.starts_with(&format!("{}.", copy.volume)));
            let mut names = std::iter::once(copy.name.clone()).chain(renamed).filter(|name| !is_current(name));
            if let Some(name) = names.find(|name| host.engine.volume_content(name).as_ref() == Some(&copy.writes)) {
                copy.name = name;
            } else {
                let (name, writes) = (&copy.name, describe(Some(&copy.writes)));
                let message = format!("the stale copy {name} on {} with {writes} was changed or deleted", host.name);
                found.push(Violation::new("S43", message));
            }
        }
    }

    /// Checks where the database's containers run, and appends a write to each of their volumes.
    // Promise: S40, S41
    fn write(&mut self, found: &mut Vec<Violation>) {
        let mut writers = BTreeMap::new();
        for (i, container) in self.running_containers() {
            let host = self.hosts[i].clone();
            let is_current = *self.current.get_or_insert(i) == i;
            let is_abandoned = !is_current
                && super::checker::task_of(&container).is_some_and(|task| self.abandoned.contains(task.as_str()));
            self.coverage.count(WorkloadEvent::WriteOnLostNode, is_abandoned);
            let description = format!("{} on {}", container.name, host.name);
            if !is_abandoned {
                if let Some(other) = writers.insert(container.labels[SERVICE_LABEL].clone(), description.clone()) {
                    found.push(Violation::new("S40", format!("{other} and {description} write to the same volume")));
                }
                if !is_current {
                    found.push(Violation::new("S41", format!("{description} runs on a copy that is not current")));
                }
            }
            for volume in VOLUMES {
                self.writes += 1;
                let write = self.writes.to_string();
                if !host.engine.write_volume(&container.id, volume, &write) {
                    continue;
                }
                if is_current {
                    self.acknowledged.entry(volume.to_owned()).or_default().push(write);
                } else if let Some(copy) = self.stale.iter_mut().rfind(|copy| copy.host == i && copy.name == volume) {
                    copy.writes.push(write);
                }
            }
        }
    }

    /// Returns the running containers of the database's services, each with its host.
    fn running_containers(&self) -> Vec<(usize, ContainerState)> {
        let is_writer = |container: &ContainerState| {
            container.phase == ContainerPhase::Running
                && container.labels.get(SERVICE_LABEL).is_some_and(|name| SERVICES.contains(&name.as_str()))
        };
        let containers =
            |i: usize| self.hosts[i].engine.containers().into_iter().filter(is_writer).map(move |c| (i, c));
        (0..self.hosts.len()).flat_map(containers).collect()
    }

    /// Returns the operations that have not finished and the services that do not run. `down` has the hosts that are
    /// down permanently.
    // Promise: L14
    pub(super) fn unmet_conditions(&self, state: &Snapshot, down: &BTreeSet<usize>) -> Vec<String> {
        let mut unmet = Vec::new();
        for operation in state.volume_operations().filter(|operation| operation.phase != OperationPhase::Finished) {
            let lost_target = operation.target.as_ref().is_some_and(|node| down.contains(&self.host_of[node]));
            // Two steps can run only on the target node: replacing the data in place, and cleaning up. If that node is
            // lost, these steps are allowed to stay unfinished. An unfinished replacement keeps the database stopped,
            // so the services are not checked either.
            if lost_target && is_replacing_in_place(operation) {
                return Vec::new();
            }
            if !lost_target || operation.phase != OperationPhase::CleaningUp {
                unmet.push(format!("L14: a {} is still {}", operation.kind.as_str(), operation.phase.as_str()));
            }
        }
        let running = self.running_containers();
        for name in state.services().map(|service| service.spec.name.as_str()).filter(|name| SERVICES.contains(name)) {
            let is_member = |i: usize| self.host_of.iter().any(|(id, host)| *host == i && state.node(id).is_some());
            if !running.iter().any(|(i, container)| is_member(*i) && container.labels[SERVICE_LABEL] == name) {
                unmet.push(format!("L14: {name} does not run"));
            }
        }
        unmet
    }

    fn trace(&self, operation: &VolumeOperation) {
        let host = |node: Option<&NodeId>| node.map_or("-", |node| self.hosts[self.host_of[node]].name.as_str());
        event!(
            "volumes",
            "{} ({}) from {} to {}: {}, outcome {:?}, failure {:?}",
            operation.kind.as_str(),
            operation.trigger.as_str(),
            host(operation.source.as_ref()),
            host(operation.target.as_ref()),
            operation.phase.as_str(),
            operation.outcome,
            operation.last_failure.as_ref().map(|(_, error)| error)
        );
    }
}

fn is_restore(operation: &VolumeOperation) -> bool {
    matches!(operation.kind, OperationKind::Restore { .. })
}

fn is_replacing_in_place(operation: &VolumeOperation) -> bool {
    operation.phase == OperationPhase::Activating
        && (operation.source == operation.target || operation.restored_stack().is_some())
}

fn describe(writes: Option<&[String]>) -> String {
    match writes {
        None => "no data".into(),
        Some([]) => "no writes".into(),
        Some(all @ [.., last]) => format!("{} writes up to number {last}", all.len()),
    }
}
