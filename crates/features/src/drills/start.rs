//! Accepts requests for drills, follows their schedules, and starts the next one.

use super::Step;
use super::sandbox::{self, Sandbox};
use super::subject::{self, Subject};
use super::verdict::{CHECK_GRACE, RESTORE_TIMEOUT, failure};
use crate::volume_operations::records;
use control::InjectedBugs;
use control::backup_settings::credentials;
use control::orchestrator::data_versions::check_references;
use control::volume_moves::OperationError;
use model::{
    Cluster, CopiedVolume, CopyPhase, DrillStatus, Meta, OperationKind, OperationPhase, RunningDrill, STACK_LABEL,
    Service, ServiceId, StackCopy, Timestamp, Volume, VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Check, Kind, Snapshot, Transaction};

/// How long a scheduled drill waits until the volumes of the previous one are removed, which frees their disk space.
const REMOVAL_WAIT: Duration = Duration::from_mins(5);
/// A schedule starts again if the clock was set back by more than this.
const CLOCK_BACK_MAX: Duration = Duration::from_mins(15);
/// The number of characters of the service's ID in the name of a drill.
const NAME_CHARS: usize = 8;

/// Requests a drill of the volume. The leader starts it when no other drill runs.
///
/// # Errors
/// Fails if the backup settings are missing, if no service uses the volume, or if the drill would prove nothing.
pub fn request(snapshot: &Snapshot, volume: &Volume, now: Timestamp) -> Result<Transaction, OperationError> {
    credentials(snapshot).map_err(OperationError::Invalid)?;
    let mut copies = snapshot.cluster().into_iter().flat_map(|cluster| &cluster.stack_copies);
    if let Some((stack, _)) = copies.find(|(_, copy)| copy.volumes.contains_key(&volume.id))
        && volume.backup.last_success.is_none()
    {
        return Err(OperationError::Invalid(format!(
            "volume {} belongs to the stack copy {stack}, and has no backup; verify the original's volume instead",
            volume.id
        )));
    }
    let subject = Subject::of(snapshot, volume).ok_or_else(|| no_service(&volume.id));
    subject.and_then(|subject| subject.check_test(snapshot)).map_err(OperationError::Invalid)?;
    let mut transaction = Transaction::new(now);
    let requested_at = volume.drill.requested_at.or(Some(now));
    put(snapshot, &mut transaction, &volume.id, DrillStatus { requested_at, ..volume.drill.clone() });
    Ok(transaction)
}

fn no_service(name: &VolumeName) -> String {
    format!(
        "a restore drill starts the volume's service, but no service uses volume {name}, or several replicas share \
         it; deploy the service with one replica, or with {{{{.Task.Slot}}}} in the volume's name"
    )
}

fn put(snapshot: &Snapshot, transaction: &mut Transaction, name: &VolumeName, drill: DrillStatus) {
    records::write(snapshot, transaction, Volume { drill, ..records::read(snapshot, name) });
}

/// Records a schedule that was added, changed or removed. Its first drill is due at its next time.
pub(super) fn follow_schedules(snapshot: &Snapshot, now: Timestamp) -> Option<Step> {
    snapshot.volumes().find_map(|volume| {
        let status = &volume.drill;
        let schedule = subject::schedule(snapshot, volume).map(|schedule| schedule.key()).unwrap_or_default();
        if schedule == status.schedule && status.scheduled_until.since(now) <= CLOCK_BACK_MAX {
            return None;
        }
        // Without a schedule, no drill would ever end the alert about a failure.
        let (scheduled_until, last_failure) =
            if schedule.is_empty() { (Timestamp::default(), None) } else { (now, status.last_failure.clone()) };
        // An earlier success must not take the place of that failure.
        let last_success = status.last_success.clone().filter(|_| last_failure == status.last_failure);
        let mut transaction = Transaction::new(now);
        let drill = DrillStatus { schedule, scheduled_until, last_success, last_failure, ..status.clone() };
        put(snapshot, &mut transaction, &volume.id, drill);
        Some(Step { transaction, message: String::new() })
    })
}

/// Starts the drill that has waited longest. Those that users requested come first.
pub(super) fn next(
    snapshot: &Snapshot,
    new_id: impl FnOnce() -> ServiceId,
    now: Timestamp,
    bugs: InjectedBugs,
) -> Option<Step> {
    let is_recent = |copy: &StackCopy| copy.is_drill && copy.expires_at.is_some_and(|at| now.since(at) < REMOVAL_WAIT);
    let is_removing = snapshot.cluster()?.stack_copies.values().any(is_recent);
    let due = snapshot.volumes().filter_map(|volume| match volume.drill.requested_at {
        Some(at) => Some(((false, at), volume)),
        None => {
            subject::next_time(snapshot, volume).filter(|at| *at <= now && !is_removing).map(|at| ((true, at), volume))
        }
    });
    let mut due: Vec<_> = due.collect();
    due.sort_by_key(|(order, _)| *order);
    for (_, volume) in due {
        let Some(subject) = Subject::of(snapshot, volume) else {
            return Some(not_started(snapshot, volume, &no_service(&volume.id), now));
        };
        let sources = subject.volumes(snapshot);
        if !sources.iter().filter_map(|name| snapshot.volume(name)).any(|source| awaits_backup(snapshot, source, now)) {
            let started = begin(snapshot, &subject, &sources, new_id(), now, bugs);
            return Some(started.unwrap_or_else(|error| not_started(snapshot, volume, &error, now)));
        }
    }
    None
}

/// Returns true if a backup of the volume is due or unfinished. Its cleanup counts, because it locks the repository.
fn awaits_backup(snapshot: &Snapshot, volume: &Volume, now: Timestamp) -> bool {
    let mut schedules = crate::backup_health::schedules(snapshot, volume).into_iter();
    let followed = schedules.find(|schedule| schedule.key() == volume.backup.schedule);
    followed.and_then(|schedule| schedule.next_after(volume.backup.scheduled_until)).is_some_and(|at| at <= now)
        || snapshot
            .operations_of(&volume.id)
            .any(|o| matches!(o.kind, OperationKind::Backup(_)) && o.phase != OperationPhase::Finished)
}

/// Returns the status of a volume whose drill starts now. That drill covers the request and all missed times.
fn served(status: &DrillStatus, now: Timestamp) -> DrillStatus {
    let scheduled_until = if status.schedule.is_empty() { Timestamp::default() } else { now };
    DrillStatus { requested_at: None, scheduled_until, ..status.clone() }
}

fn not_started(snapshot: &Snapshot, volume: &Volume, error: &str, now: Timestamp) -> Step {
    let mut transaction = Transaction::new(now);
    let drill = DrillStatus { last_failure: Some(failure(error, now)), ..served(&volume.drill, now) };
    put(snapshot, &mut transaction, &volume.id, drill);
    Step { transaction, message: format!("the restore drill of volume {} cannot start: {error}", volume.id) }
}

/// Creates the stack copy and its service.
fn begin(
    snapshot: &Snapshot,
    subject: &Subject<'_>,
    sources: &BTreeSet<VolumeName>,
    id: ServiceId,
    now: Timestamp,
    bugs: InjectedBugs,
) -> Result<Step, String> {
    credentials(snapshot)?;
    subject.check_test(snapshot)?;
    let suffix: String = id.as_str().chars().rev().take(NAME_CHARS).collect();
    let name = format!("{}{suffix}", StackCopy::DRILL_PREFIX);
    let unused = snapshot.cluster().filter(|cluster| !cluster.stack_copies.contains_key(&name));
    let mut cluster = Cluster::clone(unused.ok_or_else(|| format!("stack {name} already exists; try again"))?);
    let (mut mounted, mut volumes) = (BTreeMap::new(), BTreeMap::new());
    for (index, source) in sources.iter().enumerate() {
        let temporary = format!("{name}_{}", index + 1).parse::<VolumeName>().map_err(|error| error.to_string())?;
        let used = if bugs.drill_on_live_volume.is_on() { source } else { &temporary };
        mounted.insert(source.clone(), used.clone());
        volumes.insert(temporary, CopiedVolume { from: Some(source.clone()), ..CopiedVolume::default() });
    }
    let Sandbox { spec, check, omitted } = sandbox::derive(snapshot, subject, &name, &mounted)?;
    let timeout = subject.settings.timeout;
    let copy = StackCopy {
        source: subject.service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        is_drill: true,
        created_at: now,
        // The verdict comes earlier, and then makes the copy expire at once.
        expires_at: Some(now.plus(RESTORE_TIMEOUT + timeout + CHECK_GRACE * 2)),
        phase: CopyPhase::Deployed,
        volumes,
        ..StackCopy::default()
    };
    cluster.stack_copies.insert(name.clone(), copy);

    let mut transaction = Transaction::new(now);
    transaction.update(cluster).check(Check::NameFree { kind: Kind::Service, name: spec.name.to_string() });
    // The original's spec keeps the selected versions of its secrets and configs from being pruned.
    transaction.check(Check::Unchanged { id: (&subject.service.id).into(), version: subject.service.meta.version });
    check_references(&mut transaction, &spec);
    transaction.create(Service {
        id,
        meta: Meta::default(),
        spec,
        spec_version: 1,
        previous_spec: None,
        update_status: None,
        progress: Default::default(),
        endpoint: Default::default(),
    });
    let running = RunningDrill { copy: name.clone(), started_at: now, restored_at: None, check, timeout, omitted };
    for volume in sources.iter().filter_map(|source| snapshot.volume(source)) {
        // A shared volume may have drills of its own, with another service.
        if Subject::of(snapshot, volume).is_some_and(|own| own.service.id == subject.service.id) {
            let drill = DrillStatus { running: Some(running.clone()), ..served(&volume.drill, now) };
            put(snapshot, &mut transaction, &volume.id, drill);
        }
    }
    Ok(Step { transaction, message: format!("started restore drill {name} of service {}", subject.service.spec.name) })
}
