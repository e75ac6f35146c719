//! Starts the automatic volume operations: moves off drained nodes, restores after the loss of a node, and scheduled
//! backups and checks of the repository.
//!
//! A local volume can have a copy on several nodes. A copy is current if it holds a service's latest data, and stale
//! otherwise.

use super::revert::stale_nodes;
use super::stack_backup::{StackData, backed_up_services};
use super::start::{create, new_operation, plan_backup, plan_state_backup, require_idle};
use super::{foreign, records, repository_check, settings};
use crate::backed_up_images;
use crate::backup_health::{self, schedules_of_path};
use crate::backup_scope::{included_paths, status_of};
use control::backup_settings::{BackupSchedule, ServiceBackup, SwarmBackup, schedules_of_volume};
use control::eligibility::{down_since, is_down};
use control::volume_location::on_node_loss;
use control::volume_moves::group::{Group, current_copies, locate, used_copies, users};
use control::volume_moves::{MovePlan, Targets, choose_target, drain_plan, failed_attempts, rejecting_nodes};
use model::{
    Availability, BackupMethod, BackupStatus, NodeId, NodeState, OnNodeLoss, OperationKind, OperationOutcome,
    OperationPhase, OperationTrigger, RestoreFrom, Timestamp, Volume, VolumeName, VolumeOperation, VolumeOperationId,
};
use seams::Backoff;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The delay after an unsuccessful automatic move or restore.
const RELOCATION_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(30), max: Duration::from_secs(900) };
/// The retry delay for a move off a drained node, if the move failed after it had stopped tasks. Such a failure causes
/// an outage, so it counts as two failures and quadruples the delay. The delays are 1, 4, 16 and 64 minutes, and then 4
/// hours.
const OUTAGE_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(30), max: Duration::from_hours(4) };
/// How often to look for a task that can fail over only to a node with a stale copy.
const PENDING_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a failed scheduled backup.
const BACKUP_BACKOFF: Backoff = Backoff { initial: Duration::from_mins(2), max: Duration::from_mins(16) };
/// The maximum number of attempts for one scheduled backup. The retry delays add up to 30 minutes. That is long enough
/// for restic (the backup tool) to discard a repository lock that a crashed node left behind.
const BACKUP_ATTEMPTS_MAX: usize = 5;
/// How long new data waits for its first backup. That leaves its deployment time to finish.
const FIRST_BACKUP_DELAY: Duration = Duration::from_mins(10);
/// The minimum time between the last scheduled backup of the swarm's state and one that a changed image causes.
const IMAGE_BACKUP_INTERVAL: Duration = Duration::from_mins(1);
/// A scheduled check that fails after this long is not retried, because each attempt delays all backups.
const RETRIED_CHECK_DURATION_MAX: Duration = Duration::from_hours(1);
/// The smallest change of the clock that counts as a jump.
pub const CLOCK_JUMP_MIN: Duration = Duration::from_secs(30);

/// One pass over the volumes and the swarm's own backup schedule.
pub struct Scan<'a> {
    /// The current time.
    pub now: Timestamp,
    /// The earliest time at which an operation becomes due. Another scan is needed then, even if the state has not
    /// changed.
    pub wake_at: Option<Timestamp>,
    /// For each removed node with a current copy, the time at which this leader noticed the removal. The store does not
    /// keep the time of a removal.
    pub removed_since: &'a mut BTreeMap<NodeId, Timestamp>,
    /// The time at which this leader took over, or to which it last saw its clock jump.
    pub clock_trusted_since: Timestamp,
    /// Returns the ID of a new operation.
    pub new_id: &'a (dyn Fn() -> VolumeOperationId + Sync),
}

/// The action that a backup schedule requires now.
enum Due {
    /// The schedule has changed. Contains the new status to store.
    Reset(Box<BackupStatus>),
    /// A scheduled time has passed, or new data needs its first backup. The swarm's state also needs a backup if a volume
    /// has changed nodes, or the services use other pushed images.
    Backup,
    /// The backup for the last scheduled time failed.
    Retry,
}

/// Returns the volume records that a successful move from `source` would produce.
pub fn apply_move(snapshot: &Snapshot, plan: &MovePlan, source: &NodeId, now: Timestamp) -> Vec<Volume> {
    plan.volumes.iter().map(|name| records::relocated(snapshot, name, Some(source), &plan.target, now)).collect()
}

/// Returns the volumes that would leave `node` under the policy `start-empty`, with the best node for them, if that node
/// has a stale copy. The scheduler does not use such a node, because the tasks would start with the old data.
fn empty_start<'a>(snapshot: &'a Snapshot, name: &VolumeName, node: &NodeId) -> Option<(Group<'a>, NodeId)> {
    let group = Group::of(snapshot, name, Some(node)).ok()?;
    let stale: BTreeSet<_> = group.volumes.iter().flat_map(|v| stale_nodes(&locate(snapshot, v), v)).collect();
    if stale.is_empty() || group.services.iter().any(|s| on_node_loss(snapshot, s) != OnNodeLoss::StartEmpty) {
        return None;
    }
    require_idle(snapshot, &group.volumes).ok()?;
    let best = Targets::new(snapshot, &group, Some(node), |_| true).choose(&stale).ok()?;
    let has_original = group.volumes.iter().any(|name| foreign::is_original(snapshot, name, &best));
    (stale.contains(&best) && !has_original).then_some((group, best))
}

fn has_unplaced_task(snapshot: &Snapshot, group: &Group<'_>) -> bool {
    let mut tasks = group.services.iter().flat_map(|service| snapshot.tasks_of_service(&service.id));
    tasks.any(|task| task.should_run() && task.node_id.is_none())
}

/// Predicts where the volume starts empty in place of a stale copy, now that `node` is drained or lost.
pub fn empty_start_plan(snapshot: &Snapshot, name: &VolumeName, node: &NodeId) -> Option<MovePlan> {
    let (group, target) = empty_start(snapshot, name, node)?;
    has_unplaced_task(snapshot, &group).then_some(MovePlan { volumes: group.volumes, target })
}

/// Returns true if a move or a restore put a volume on another node after `since`, and no later than `now`.
fn has_relocation(snapshot: &Snapshot, since: Timestamp, now: Timestamp) -> bool {
    snapshot.volume_operations().any(|operation| {
        operation.outcome == Some(OperationOutcome::Succeeded)
            && operation.target.is_some()
            && operation.target != operation.source
            && operation.released_at.is_some_and(|at| since < at && at <= now)
    })
}

impl Scan<'_> {
    /// Returns the next transaction that the volume needs, if any.
    pub fn volume(&mut self, snapshot: &Snapshot, name: &VolumeName) -> Option<Transaction> {
        let stored = snapshot.volume(name)?;
        let is_idle = snapshot.operations_of(name).all(|operation| !operation.is_in_progress());
        let is_usable = |id: &NodeId| {
            snapshot
                .node(id)
                .is_some_and(|n| n.status.state != NodeState::Down && n.spec.availability != Availability::Drain)
        };
        if is_idle && let Some(transaction) = records::follow_returned_nodes(snapshot, stored, self.now) {
            return Some(transaction);
        }
        if is_idle && current_copies(stored).any(|copy| !is_usable(&copy.node)) {
            let volume = locate(snapshot, name);
            let copies = used_copies(snapshot, &volume);
            for node in copies.iter().map(|copy| &copy.node).filter(|node| !is_usable(node)) {
                let operation = if is_down(snapshot.node(node)) {
                    // Restore only if a single copy is in use. With several, it is unknown which copy a backup was
                    // taken from.
                    (copies.len() == 1).then(|| self.restore(snapshot, name, node)).flatten()
                } else {
                    self.drain(snapshot, name, node)
                };
                let operation = operation.or_else(|| self.start_empty(snapshot, name, node));
                if let Some(mut started) = operation.and_then(|operation| create(snapshot, operation, self.now).ok()) {
                    records::require_unchanged(snapshot, &mut started.transaction, node.into());
                    return Some(started.transaction);
                }
            }
        }
        self.backup(snapshot, stored)
    }

    fn drain(&mut self, snapshot: &Snapshot, name: &VolumeName, node: &NodeId) -> Option<VolumeOperation> {
        let trigger = OperationTrigger::Drain;
        let is_ready = snapshot.node(node)?.status.state == NodeState::Ready;
        let attempts = failed_attempts(snapshot, name, node, trigger);
        let outages: Vec<_> = attempts.iter().filter(|attempt| attempt.stopped_at.is_some()).collect();
        let outage_delay = OUTAGE_BACKOFF.delay(u32::try_from(2 * outages.len()).unwrap_or(u32::MAX));
        if !is_ready
            || !self.may_retry(&attempts, RELOCATION_BACKOFF)
            || outages.first().is_some_and(|last| !self.has_waited(last, outage_delay))
        {
            return None;
        }
        let MovePlan { volumes, target } = drain_plan(snapshot, node, name, self.now).ok()?;
        require_idle(snapshot, &volumes).ok()?;
        // Each move that has to go back is an outage, and leaves stale copies on both nodes.
        if rejecting_nodes(&attempts).contains(&target) {
            return None;
        }
        let operation = new_operation((self.new_id)(), OperationKind::Move, &volumes, self.now);
        Some(VolumeOperation { trigger, source: Some(node.clone()), target: Some(target), ..operation })
    }

    fn restore(&mut self, snapshot: &Snapshot, name: &VolumeName, node: &NodeId) -> Option<VolumeOperation> {
        let trigger = OperationTrigger::NodeLoss;
        let group = Group::of(snapshot, name, Some(node)).ok()?;
        let mut delay = None;
        for service in &group.services {
            if on_node_loss(snapshot, service) != OnNodeLoss::Restore {
                return None;
            }
            delay = delay.max(Some(ServiceBackup::of(&service.spec)?.restore_after));
        }
        let lost_at = match snapshot.node(node) {
            Some(node) => down_since(node),
            None => *self.removed_since.entry(node.clone()).or_insert(self.now),
        };
        // The time since the loss is unknown after a jump of the clock, so the delay starts again. Otherwise, a clock
        // that is corrected after a power failure would replace the data of a node that is still booting.
        let is_uncertain = lost_at < self.clock_trusted_since || lost_at.since(self.now) > CLOCK_JUMP_MIN;
        let lost_at = if is_uncertain { self.clock_trusted_since } else { lost_at };
        let failed_attempts = failed_attempts(snapshot, name, node, trigger);
        if !self.is_due(lost_at.plus(delay?)) || !self.may_retry(&failed_attempts, RELOCATION_BACKOFF) {
            return None;
        }
        require_idle(snapshot, &group.volumes).ok()?;
        let target = choose_target(snapshot, &group, node, &failed_attempts).ok()?;
        let operation = new_operation((self.new_id)(), OperationKind::Restore { at: None }, &group.volumes, self.now);
        Some(VolumeOperation { trigger, source: Some(node.clone()), target: Some(target), ..operation })
    }

    /// Fails services with the policy `start-empty` over to a node that has a stale copy, if no other node suits them.
    fn start_empty(&mut self, snapshot: &Snapshot, name: &VolumeName, node: &NodeId) -> Option<VolumeOperation> {
        let (trigger, (group, _)) = (OperationTrigger::NodeLoss, empty_start(snapshot, name, node)?);
        if !has_unplaced_task(snapshot, &group) {
            // A new task does not trigger a scan.
            self.is_due(self.now.plus(PENDING_CHECK_INTERVAL));
            return None;
        }
        let attempts = failed_attempts(snapshot, name, node, trigger);
        let target = choose_target(snapshot, &group, node, &attempts).ok()?;
        if !self.may_retry(&attempts, RELOCATION_BACKOFF) {
            return None;
        }
        let mut operation =
            new_operation((self.new_id)(), OperationKind::Restore { at: None }, &group.volumes, self.now);
        operation.details.restore_from = RestoreFrom::Empty;
        Some(VolumeOperation { trigger, source: Some(node.clone()), target: Some(target), ..operation })
    }

    fn backup(&mut self, snapshot: &Snapshot, stored: &Volume) -> Option<Transaction> {
        let name = &stored.id;
        let (node, schedule) = current_copies(stored)
            .find_map(|copy| {
                let users = users(snapshot, stored, Some(&copy.node));
                let services = Vec::from_iter(users.iter().map(|user| user.service.as_ref()));
                let stack = services.iter().find_map(|service| service.spec.labels.get(model::STACK_LABEL));
                Some(((&copy.node, stack), schedules_of_volume(snapshot, name, &services).into_iter().next()?))
            })
            .unzip();
        let (node, stack) = node.unzip();
        self.scheduled(snapshot, name, node, stack.flatten().map(String::as_str), schedule.as_ref())
    }

    /// Returns the next transaction for the scheduled backups of host paths, if one is due.
    pub fn host_paths(&mut self, snapshot: &Snapshot) -> Option<Transaction> {
        let paths = included_paths(snapshot, snapshot.services().map(AsRef::as_ref));
        if snapshot.cluster()?.backups.paths.keys().any(|name| !paths.contains_key(name)) {
            let mut transaction = Transaction::new(self.now);
            records::change_cluster(snapshot, &mut transaction, |own| {
                own.backups.paths.retain(|name, _| paths.contains_key(name))
            });
            return Some(transaction);
        }
        paths.iter().find_map(|(name, node)| {
            let (schedules, stack) = (schedules_of_path(snapshot, name), name.stack_and_path().map(|(stack, _)| stack));
            self.scheduled(snapshot, name, Some(node), stack, schedules.first())
        })
    }

    /// Returns the next transaction for the schedule of a volume or a host path.
    fn scheduled(
        &mut self,
        snapshot: &Snapshot,
        name: &VolumeName,
        node: Option<&NodeId>,
        stack: Option<&str>,
        schedule: Option<&BackupSchedule>,
    ) -> Option<Transaction> {
        let status = status_of(snapshot, name).cloned().unwrap_or_default();
        let due = self.due(schedule, &status, snapshot.operations_of(name));
        if let Some(Due::Reset(reset)) = due {
            let mut transaction = Transaction::new(self.now);
            records::change_status(snapshot, &mut transaction, name, |status| *status = *reset);
            return Some(transaction);
        }
        let is_new =
            schedule.is_some() && status.last_success.is_none() && status.scheduled_until == status.scheduled_since;
        let is_first = due.is_none() && is_new && self.is_due(status.scheduled_since.plus(FIRST_BACKUP_DELAY));
        let due = due.or(is_first.then_some(Due::Backup))?;

        let data = stack.zip(node).and_then(|(stack, node)| self.due_data(snapshot, stack, node, name, is_first));
        let volumes = match data.as_ref().zip(node) {
            Some((data, node)) => data.nodes.get(node)?.keys().cloned().collect::<BTreeSet<_>>(),
            None => Group::of(snapshot, name, node).map_or_else(|_| [name.clone()].into(), |group| group.volumes),
        };
        // A backup that is due waits for other operations instead of failing.
        require_idle(snapshot, &volumes).ok()?;
        let id = (self.new_id)();
        let planned = match (data, stack.zip(node)) {
            (Some(data), Some((stack, node))) => data.backup(snapshot, stack, node, id.clone(), self.now),
            _ => plan_backup(snapshot, name, id.clone(), self.now),
        };
        // Only the time that the user has chosen may stop tasks.
        if is_first && !planned.as_ref().is_ok_and(|own| own.kind != OperationKind::Backup(BackupMethod::Stop)) {
            return None;
        }
        let operation = planned.unwrap_or_else(|error| {
            let operation = new_operation(id, OperationKind::Backup(BackupMethod::Stop), &volumes, self.now);
            failed(VolumeOperation { source: node.cloned(), ..operation }, error.to_string())
        });
        self.start_scheduled(snapshot, operation, &due)
    }

    /// Returns the data of a stack that is saved together with `name`, if that is a part of it. The method `stop` causes
    /// an outage, so such data takes part only when it is due itself.
    fn due_data(
        &mut self,
        snapshot: &Snapshot,
        stack: &str,
        node: &NodeId,
        name: &VolumeName,
        is_first: bool,
    ) -> Option<StackData> {
        let services = backed_up_services(snapshot, stack).ok().filter(|_| snapshot.is_upgraded())?;
        let mut data = StackData::of(snapshot, &services, false).ok()?;
        let volumes = data.nodes.get_mut(node)?;
        let linked = Group::of(snapshot, name, Some(node)).ok()?.volumes;
        let mut is_due = |other: &VolumeName| {
            let schedules = match snapshot.volume(other) {
                Some(volume) => backup_health::schedules(snapshot, volume),
                None => schedules_of_path(snapshot, other),
            };
            let status = status_of(snapshot, other);
            let due = status.and_then(|status| self.due(schedules.first(), status, snapshot.operations_of(other)));
            !is_first && matches!(due, Some(Due::Backup | Due::Retry))
        };
        let waiting = volumes
            .extract_if(.., |other, method| *method == BackupMethod::Stop && !linked.contains(other) && !is_due(other));
        let reason = "the method stop runs only on the schedule of its own service";
        let waiting = Vec::from_iter(waiting.map(|(other, _)| (other.described(), reason.to_owned())));
        let has_name = volumes.contains_key(name);
        data.left_out.extend(waiting);
        has_name.then_some(data)
    }

    /// Returns the next transaction for the scheduled backups of the swarm's state, if one is due.
    pub fn state(&mut self, snapshot: &Snapshot) -> Option<Transaction> {
        let cluster = snapshot.cluster()?;
        let schedule = SwarmBackup::read(snapshot).ok()?.and_then(|settings| settings.schedule);
        let history = || snapshot.volume_operations().filter(|operation| operation.kind == OperationKind::StateBackup);
        // Back up the state again after a volume has changed nodes. A swarm restored from an earlier backup would start
        // tasks with the stale copy on the old node.
        let is_outdated = schedule.is_some()
            && (has_relocation(snapshot, cluster.state_backup.scheduled_until, self.now)
                || self.has_other_images(snapshot, &cluster.state_backup));
        let due = match self.due(schedule.as_ref(), &cluster.state_backup, history()) {
            None | Some(Due::Retry) if is_outdated => Due::Backup,
            due => due?,
        };
        if let Due::Reset(backup) = due {
            let mut transaction = Transaction::new(self.now);
            transaction.update(model::Cluster { state_backup: *backup, ..cluster.as_ref().clone() });
            return Some(transaction);
        }
        if history().any(|operation| operation.is_in_progress()) {
            return None;
        }
        let id = (self.new_id)();
        let operation = plan_state_backup(snapshot, id.clone(), self.now).unwrap_or_else(|error| {
            failed(new_operation(id, OperationKind::StateBackup, &BTreeSet::new(), self.now), error.to_string())
        });
        self.start_scheduled(snapshot, operation, &due)
    }

    /// Returns true if the swarm's state needs a backup now because the services use other pushed images than before.
    fn has_other_images(&mut self, snapshot: &Snapshot, status: &BackupStatus) -> bool {
        let images = backed_up_images::checksum(snapshot);
        images != 0 && images != status.images && self.is_due(status.scheduled_until.plus(IMAGE_BACKUP_INTERVAL))
    }

    /// Returns the next transaction for the scheduled checks of the repository, if one is due.
    pub fn repository_check(&mut self, snapshot: &Snapshot) -> Option<Transaction> {
        let (cluster, swarm) = (snapshot.cluster()?, SwarmBackup::read(snapshot).ok()?);
        let schedule = swarm.as_ref().and_then(|swarm| swarm.check.as_ref());
        let history = || snapshot.volume_operations().filter(|operation| operation.kind.is_repository_check());
        let due = self.due(schedule, &cluster.repository_check, history())?;
        if let Due::Reset(status) = due {
            let mut transaction = Transaction::new(self.now);
            transaction.update(model::Cluster { repository_check: *status, ..cluster.as_ref().clone() });
            return Some(transaction);
        }
        // Before the first backup there is nothing to check, and a retry would only find the same damage again.
        let is_unused = settings::may_create_repository(snapshot, &swarm?.location);
        let last = history().max_by_key(|operation| operation.meta.created_at);
        let was_long = last.is_some_and(|o| o.phase_since.since(o.meta.created_at) > RETRIED_CHECK_DURATION_MAX);
        let is_futile = matches!(due, Due::Retry)
            && (was_long || repository_check::unrepaired_damage(snapshot).is_some_and(|damage| damage.needs_check));
        if is_unused || is_futile || history().any(|operation| operation.is_in_progress()) {
            return None;
        }
        let kind = repository_check::next_scheduled(snapshot, cluster);
        let operation = new_operation((self.new_id)(), kind, &BTreeSet::new(), self.now);
        self.start_scheduled(snapshot, operation, &due)
    }

    fn due<'s>(
        &mut self,
        schedule: Option<&BackupSchedule>,
        status: &BackupStatus,
        history: impl Iterator<Item = &'s Arc<VolumeOperation>>,
    ) -> Option<Due> {
        let key = schedule.map(BackupSchedule::key).unwrap_or_default();
        // Reset the status if the schedule has changed, or if the clock has jumped far back. After such a jump,
        // `scheduled_until` is in the future, and no backup would be due until the clock reached it.
        if key != status.schedule || status.scheduled_until.since(self.now) > BACKUP_BACKOFF.max {
            let since = if schedule.is_some() { self.now } else { Timestamp::default() };
            // Backups from before the removal of a schedule no longer count as healthy.
            let scheduled_since = if status.last_success.is_some() { self.now } else { since };
            let reset = BackupStatus { schedule: key, scheduled_since, scheduled_until: since, ..status.clone() };
            return Some(Due::Reset(Box::new(reset)));
        }
        if schedule?.next_after(status.scheduled_until).is_some_and(|at| self.is_due(at)) {
            return Some(Due::Backup);
        }
        status.last_failure.as_ref()?;
        let mut attempts: Vec<_> = history
            .filter(|o| o.trigger == OperationTrigger::Schedule && o.meta.created_at >= status.scheduled_until)
            .collect();
        attempts.sort_by_key(|operation| Reverse(operation.meta.created_at));
        let last = attempts.first()?;
        let is_partial = !last.is_in_progress() && last.volumes.values().any(|volume| volume.problem.is_some());
        let has_failed = is_partial || matches!(last.outcome, Some(OperationOutcome::Failed(_)));
        (has_failed && attempts.len() < BACKUP_ATTEMPTS_MAX && self.may_retry(&attempts, BACKUP_BACKOFF))
            .then_some(Due::Retry)
    }

    /// Returns the transaction that creates a scheduled backup. If several scheduled times were missed, this one backup
    /// covers all of them.
    fn start_scheduled(&self, snapshot: &Snapshot, operation: VolumeOperation, due: &Due) -> Option<Transaction> {
        let mut transaction = Transaction::new(self.now);
        records::change_backup_status(snapshot, &mut transaction, &operation, |_, status| {
            if matches!(due, Due::Backup) && !status.schedule.is_empty() {
                status.scheduled_until = self.now;
            }
            if operation.kind == OperationKind::StateBackup {
                status.images = backed_up_images::checksum(snapshot);
            }
            if let Some(OperationOutcome::Failed(reason)) = &operation.outcome {
                status.last_failure = Some((self.now, reason.clone()));
            }
        });
        transaction.create(VolumeOperation { trigger: OperationTrigger::Schedule, ..operation });
        Some(transaction)
    }

    /// Returns true if the retry delay has passed. `attempts` lists the unsuccessful attempts, newest first.
    fn may_retry(&mut self, attempts: &[&Arc<VolumeOperation>], backoff: Backoff) -> bool {
        let delay = backoff.delay(u32::try_from(attempts.len()).unwrap_or(u32::MAX));
        attempts.first().is_none_or(|last| self.has_waited(last, delay))
    }

    /// Returns true if the delay has passed since the attempt ended.
    fn has_waited(&mut self, attempt: &VolumeOperation, delay: Duration) -> bool {
        // Skip the delay if the attempt's timestamp is in the future, which means that the clock was set back.
        attempt.phase_since > self.now || self.is_due(attempt.phase_since.plus(delay))
    }

    /// Returns true if `at` has been reached. Otherwise, requests a wake-up at that time.
    fn is_due(&mut self, at: Timestamp) -> bool {
        if at > self.now {
            self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
        }
        at <= self.now
    }
}

/// Marks a backup operation as failed. This is used for a backup that could not start, so that it is listed and retried
/// like any other failed backup.
fn failed(operation: VolumeOperation, reason: String) -> VolumeOperation {
    VolumeOperation { phase: OperationPhase::Finished, outcome: Some(OperationOutcome::Failed(reason)), ..operation }
}
