//! Decides whether the drill in progress has passed or failed, and records the result.

use super::Step;
use super::sandbox::service_name;
use crate::volume_operations::records;
use control::backup_settings::VERIFY_TIMEOUT_LABEL;
use control::eligibility::is_down;
use control::volume_location::host;
use control::volume_moves::group::current_copies;
use model::{
    BackupInfo, Cluster, CopiedData, CopyPhase, DrillCheck, DrillFailure, DrillStatus, DrillSuccess, NodeState,
    RunningDrill, StackCopy, Task, TaskState, Timestamp, Volume, VolumeName,
};
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The time that the restores of one drill may take.
pub(super) const RESTORE_TIMEOUT: Duration = Duration::from_hours(6);
/// The time that the container has in addition to its timeout, to start and to be reported as unhealthy.
pub(super) const CHECK_GRACE: Duration = Duration::from_secs(30);
/// How long the container must keep running for [`DrillCheck::Start`].
const RUN_TIME_MIN: Duration = Duration::from_secs(10);
/// The maximum length of a stored reason, in characters.
const ERROR_CHARS_MAX: usize = 1000;

/// The restored backups, by the volume that each was taken from, and whether tasks ran meanwhile.
type Backups<'a> = BTreeMap<&'a VolumeName, (&'a BackupInfo, bool)>;

/// A change in the state of a drill.
enum Verdict<'a> {
    Restored,
    Passed(Backups<'a>),
    Failed(DrillFailure),
}

/// Returns the record of a failure.
pub(super) fn failure(error: &str, time: Timestamp) -> DrillFailure {
    DrillFailure { time, error: error.chars().take(ERROR_CHARS_MAX).collect(), ..DrillFailure::default() }
}

/// Returns the next change of the drill in progress. The commit with its result also makes its stack copy expire.
pub(super) fn advance(snapshot: &Snapshot, drill: &RunningDrill, now: Timestamp) -> Option<Step> {
    let verdict = judge(snapshot, drill, now).unwrap_or_else(|failure| Some(Verdict::Failed(failure)))?;
    let mut transaction = Transaction::new(now);
    let mut names = Vec::new();
    for volume in snapshot.volumes().filter(|volume| volume.drill.running.as_ref() == Some(drill)) {
        let mut status = DrillStatus { running: None, ..volume.drill.clone() };
        match &verdict {
            Verdict::Restored => status.running = Some(RunningDrill { restored_at: Some(now), ..drill.clone() }),
            Verdict::Passed(backups) => {
                if let Some(&(backup, is_live)) = backups.get(&volume.id) {
                    let (duration, backup) = (now.since(drill.started_at), backup.clone());
                    status.last_success =
                        Some(DrillSuccess { time: now, duration, backup, check: drill.check, is_live });
                    status.last_failure = None;
                }
            }
            Verdict::Failed(failure) => status.last_failure = Some(failure.clone()),
        }
        records::write(snapshot, &mut transaction, Volume { drill: status, ..records::read(snapshot, &volume.id) });
        names.push(volume.id.as_str());
    }
    let result = match verdict {
        Verdict::Restored => return Some(Step { transaction, message: String::new() }),
        Verdict::Passed(_) => "passed".to_owned(),
        Verdict::Failed(failure) => format!("failed: {}", failure.error),
    };
    expire(snapshot, &mut transaction, now);
    Some(Step { transaction, message: format!("the restore drill of {} {result}", names.join(", ")) })
}

/// Ends a drill whose volumes have lost their records. Call it only if no volume has a drill in progress.
pub(super) fn expire_abandoned(snapshot: &Snapshot, now: Timestamp) -> Option<Step> {
    let mut transaction = Transaction::new(now);
    expire(snapshot, &mut transaction, now);
    (!transaction.is_empty()).then(|| Step { transaction, message: String::new() })
}

/// Makes the copies of all drills expire.
fn expire(snapshot: &Snapshot, transaction: &mut Transaction, now: Timestamp) {
    let is_live = |copy: &StackCopy| copy.is_drill && copy.expires_at.is_none_or(|at| at > now);
    if let Some(cluster) = snapshot.cluster().filter(|cluster| cluster.stack_copies.values().any(is_live)) {
        let mut cluster = Cluster::clone(cluster);
        for copy in cluster.stack_copies.values_mut().filter(|copy| is_live(copy)) {
            copy.expires_at = Some(now);
        }
        transaction.update(cluster);
    }
}

/// Returns `None` while the drill has to wait.
fn judge<'a>(
    snapshot: &'a Snapshot,
    drill: &RunningDrill,
    now: Timestamp,
) -> Result<Option<Verdict<'a>>, DrillFailure> {
    let fail = |error: String| failure(&error, now);
    let copy = snapshot.cluster().and_then(|cluster| cluster.stack_copies.get(&drill.copy));
    let service = service_name(&drill.copy).and_then(|name| snapshot.service_named(&name));
    let Some((copy, service)) = copy.filter(|copy| copy.phase != CopyPhase::Removing).zip(service) else {
        return Err(fail(format!("its stack {} was removed before it had a result; run the drill again", drill.copy)));
    };
    let Some(backups) = restored(copy).map_err(fail)? else {
        if now.since(drill.started_at) > RESTORE_TIMEOUT {
            let hours = RESTORE_TIMEOUT.as_secs() / 3600;
            return Err(fail(format!("the restore did not finish within {hours} hours; check the repository")));
        }
        return Ok(None);
    };
    let Some(restored_at) = drill.restored_at else { return Ok(Some(Verdict::Restored)) };
    let volumes = copy.volumes.keys().filter_map(|name| snapshot.volume(name));
    if let Some(lost) = volumes.flat_map(|volume| current_copies(volume)).find(|at| is_down(snapshot.node(&at.node))) {
        return Err(fail(format!("node {} went down during the drill; run the drill again", host(lost))));
    }
    let task = snapshot.tasks_of_service(&service.id).max_by_key(|task| (task.should_run(), task.meta.created_at));
    let is_late = now.since(restored_at) > drill.timeout + CHECK_GRACE;
    match task {
        Some(task) if has_passed(snapshot, task, drill.check, now) => Ok(Some(Verdict::Passed(backups))),
        Some(task) if task.is_active() && task.status.state == TaskState::Running => Ok(None),
        Some(task) if is_late || !task.is_active() => {
            let last_lines = task.status.last_lines().cloned().unwrap_or_default();
            Err(DrillFailure { last_lines, ..fail(explain(task, drill, now.since(restored_at))) })
        }
        None if is_late => Err(fail("the backup was restored, but no task was created; run the drill again".into())),
        _ => Ok(None),
    }
}

/// Returns the backups once all volumes have their data, or the reason why the restore proves nothing.
fn restored(copy: &StackCopy) -> Result<Option<Backups<'_>>, String> {
    let mut backups = Backups::new();
    for volume in copy.volumes.values() {
        let Some(source) = &volume.from else { continue };
        match &volume.data {
            CopiedData::Ready(Some(backup)) => _ = backups.insert(source, (backup, volume.is_live)),
            CopiedData::Ready(None) => {
                return Err(format!("volume {source} has no backup; run `swarmlite volume backup {source}`"));
            }
            CopiedData::Failed(error) => return Err(format!("volume {source} could not be restored: {error}")),
            CopiedData::AwaitingBackup(_) | CopiedData::Pending => {}
        }
    }
    if backups.len() < copy.volumes.len() {
        return Ok(None);
    }
    // An image initializes an empty volume, and is then healthy. One of several volumes may rightly be empty.
    if backups.values().all(|(backup, _)| backup.bytes == Some(0)) {
        let names: Vec<&str> = backups.keys().map(|name| name.as_str()).collect();
        return Err(format!(
            "the newest backup of {} is empty; check that the service keeps its data at the path where the volume is \
             mounted, and take a new backup",
            names.join(" and ")
        ));
    }
    Ok(Some(backups))
}

/// A task reaches `Running` only after its health check has passed.
fn has_passed(snapshot: &Snapshot, task: &Task, check: DrillCheck, now: Timestamp) -> bool {
    let is_running = task.is_active() && task.status.state == TaskState::Running;
    match check {
        DrillCheck::Start => {
            // A node without a session cannot report that the container has exited.
            let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
            let is_connected = node.is_some_and(|node| node.status.state == NodeState::Ready);
            // The task's own timestamps come from the clock of its node.
            is_running && is_connected && now.since(task.meta.updated_at) >= RUN_TIME_MIN
        }
        DrillCheck::Command | DrillCheck::HealthCheck => {
            is_running || task.status.state == TaskState::Complete && task.status.running_at.is_some()
        }
    }
}

/// Explains why a task that has ended, or whose time is over, did not pass. `waited` is the time since the restore.
fn explain(task: &Task, drill: &RunningDrill, waited: Duration) -> String {
    let (status, seconds) = (&task.status, drill.timeout.as_secs());
    let test = if drill.check == DrillCheck::Command { "the verify command" } else { "the health check" };
    let detail = if status.err.is_empty() { &status.message } else { &status.err };
    let timed_out = format!("{test} did not succeed within {seconds}s ({VERIFY_TIMEOUT_LABEL})");
    let problem = match status.state {
        TaskState::Complete => "the container exited with status 0 before it had passed".to_owned(),
        // The node stops a container that is still unhealthy at that time.
        TaskState::Failed if waited >= drill.timeout => format!("{timed_out}, and the task ended: {detail}"),
        TaskState::Failed | TaskState::Rejected => format!("the task ended before it had passed {test}: {detail}"),
        _ if !task.is_active() => return "the task was stopped during the drill; run the drill again".to_owned(),
        TaskState::Starting => timed_out,
        state => return format!("the backup was restored, but the task is still {state} after {seconds}s: {detail}"),
    };
    let omitted = match drill.omitted.join(", ") {
        paths if paths.is_empty() => paths,
        paths => format!(", and without the service's files at {paths}"),
    };
    format!("the backup was restored, but {problem}; the container ran without a network{omitted}")
}
