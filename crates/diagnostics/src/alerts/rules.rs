//! The alert rules that need only a snapshot and the state of the Raft group.

use super::capacity::missing_capacity;
use super::condition::{AlertKind, Condition};
use super::{cluster, dns, jobs, left_data, lost_writes, second_writer, services, updates, volumes};
use crate::certificate_health;
use control::RaftGroup;
use control::backup_settings::SwarmBackup;
use control::eligibility::down_since;
use control::node_fault::has_lost_engine;
use control::plural::pluralize;
use control::scheduler::{format_bytes, format_cpus};
use control::volume_location::node_name;
use features::backup_health::{self, BackupHealth};
use features::drills;
use model::{Availability, Node, NodeState, Service, StartFault, Timestamp, Volume};
use std::time::Duration;
use store::Snapshot;

/// A certificate's alert fires after this many consecutive failed ACME orders. A single failure is often transient.
const CERTIFICATE_FAILURES_MIN: u32 = 3;
/// A failing renewal is critical if the certificate expires within this time.
const CERTIFICATE_CRITICAL_VALIDITY: Duration = Duration::from_secs(7 * 24 * 3600);

/// Returns the problems that the stored state shows. Several can have the same alert key. `delay` is the swarm's
/// setting for how long a problem must last before its alert fires.
pub fn conditions(snapshot: &Snapshot, managers: &RaftGroup, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let mut all: Vec<Condition> = snapshot.nodes().filter_map(|node| of_node(snapshot, node, delay, now)).collect();
    all.extend(quorum(snapshot, managers, delay));
    all.extend(control::history::recorded_fork(snapshot).map(|summary| Condition {
        is_critical: true,
        ..Condition::new(AlertKind::StateMismatch.key("fork"), summary, Duration::ZERO)
    }));
    all.extend(capacity(snapshot, delay));
    all.extend(cluster::conditions(snapshot, managers, delay, now));
    all.extend(volumes::conditions(snapshot, delay));
    all.extend(dns::conditions(snapshot, delay, now));
    all.extend(updates::restored_secrets(snapshot, now));
    all.extend(updates::failed_without_update(snapshot, now));
    // A restore drill and a one-off command may fail, which their results report.
    let should_run = |s: &Service| !drills::is_drill(snapshot, s) && s.progress.one_off.is_none();
    for service in snapshot.services().filter(|service| should_run(service)) {
        let first = all.len();
        let exit_loop = services::exit_loop(snapshot, service, delay, now);
        let degraded = exit_loop.or_else(|| services::degraded(snapshot, service, delay, now));
        all.extend(degraded.or_else(|| services::slow_crash_loop(snapshot, service, now)));
        all.extend(services::failed_update(service, now).or_else(|| services::stalled_canary(snapshot, service, now)));
        all.extend(updates::conditions(snapshot, service, delay, now));
        all.extend(jobs::conditions(snapshot, service, delay));
        all.extend(left_data::condition(snapshot, service));
        all.extend(second_writer::condition(snapshot, service));
        for since in all[first..].iter_mut().filter_map(|condition| condition.since.as_mut()) {
            *since = service.progress.resumed_at.unwrap_or_default().max(*since);
        }
    }
    for (host, order) in certificate_health::failing(snapshot) {
        let is_critical = order.expires_at.is_some_and(|at| at.since(now) < CERTIFICATE_CRITICAL_VALIDITY);
        let is_lasting = is_critical || order.is_limited || order.failures >= CERTIFICATE_FAILURES_MIN;
        let wait = if is_lasting { delay } else { Duration::MAX };
        let summary = certificate_health::describe(host, order, now);
        all.push(Condition { is_critical, ..Condition::new(AlertKind::CertificateFailing.key(host), summary, wait) });
    }
    all.extend(backup(None, backup_health::of_state(snapshot, now), delay));
    all.extend(repository_check(snapshot, delay));
    all.extend(super::backups::conditions(snapshot, delay, now));
    all.extend(super::standby::conditions(snapshot, delay, now));
    for name in snapshot.cluster().into_iter().flat_map(|cluster| cluster.backups.paths.keys()) {
        all.extend(backup(Some(name), backup_health::of_data(snapshot, name, now), delay));
    }
    // Skip volumes that no service uses. They are no longer backed up, so their alerts would never resolve.
    for volume in snapshot.volumes() {
        if volume.copies.iter().flat_map(|copy| &copy.services).any(|name| snapshot.service_named(name).is_some()) {
            all.extend(backup(Some(&volume.id), backup_health::of_volume(snapshot, volume, now), delay));
            all.extend(drill(snapshot, volume, delay, now));
            all.extend(lost_writes::condition(snapshot, volume));
        }
    }
    all
}

fn of_node(snapshot: &Snapshot, node: &Node, delay: Duration, now: Timestamp) -> Option<Condition> {
    let name = node_name(snapshot, &node.id);
    if node.status.state == NodeState::Ready {
        let summary = node.is_disk_full().then(|| format!("the disk of node {name} is nearly full"))?;
        return Some(Condition::new(AlertKind::DiskFull.key(name), summary, delay));
    }
    if node.status.newer_state.is_some() {
        let condition =
            Condition::new(AlertKind::StateMismatch.key(""), control::outdated_state::MESSAGE.into(), Duration::ZERO);
        return Some(Condition { is_critical: true, ..condition });
    }
    if node.spec.availability == Availability::Drain {
        return None;
    }
    let engine = if has_lost_engine(node) { format!("; {}", StartFault::EngineDown) } else { String::new() };
    let advice = engine + cluster::unlock_advice(snapshot, node) + &super::backups::restore_advice(snapshot, node, now);
    let summary = match node.status.message.as_str() {
        "" => format!("node {name} is down{advice}"),
        reason => format!("node {name} is down: {reason}{advice}"),
    };
    // A clock that was ahead must not postpone the alert. Without a start time, the leader measures the delay itself.
    let since = Some(down_since(node)).filter(|since| since.since(now) <= delay);
    Some(Condition { since, ..Condition::new(AlertKind::NodeDown.key(name), summary, delay) })
}

fn quorum(snapshot: &Snapshot, managers: &RaftGroup, delay: Duration) -> Option<Condition> {
    let lost: Vec<&str> = managers.voters.difference(&managers.reachable).map(|id| node_name(snapshot, id)).collect();
    let (kind, effect) = match managers.fault_tolerance() {
        _ if lost.is_empty() => return unreplaced_manager(snapshot, managers, delay),
        None => (AlertKind::QuorumLost, "the swarm has no quorum"),
        Some(0) => (AlertKind::QuorumAtRisk, "the swarm loses quorum if one more manager fails"),
        Some(_) => return None,
    };
    let (reachable, voters) = (managers.reachable.len(), managers.voters.len());
    let summary = format!("{reachable} of {voters} managers respond, so {effect}; unreachable: {}", lost.join(", "));
    Some(Condition { is_critical: true, ..Condition::new(kind.key(""), summary, delay) })
}

/// Keeps `quorum-at-risk` firing if the removal of the failed manager has left two, which tolerate no failure either. A
/// swarm that has two managers by choice, or on its way to three, raises no alert.
fn unreplaced_manager(snapshot: &Snapshot, managers: &RaftGroup, delay: Duration) -> Option<Condition> {
    let key = AlertKind::QuorumAtRisk.key("");
    let is_firing =
        snapshot.cluster()?.alerts.alerts.iter().any(|alert| alert.key == key && alert.resolved_at.is_none());
    let summary = "only 2 managers remain, so the swarm loses quorum if one more manager fails";
    (is_firing && managers.voters.len() == 2)
        .then(|| Condition { is_critical: true, ..Condition::new(key, summary.to_owned(), delay) })
}

fn capacity(snapshot: &Snapshot, delay: Duration) -> Option<Condition> {
    let missing = missing_capacity(snapshot);
    let since = missing.since?;
    let cpus = (missing.nano_cpus > 0).then(|| format_cpus(missing.nano_cpus));
    let memory = (missing.memory_bytes > 0).then(|| format!("{} of memory", format_bytes(missing.memory_bytes)));
    let amounts = cpus.into_iter().chain(memory).collect::<Vec<_>>().join(" and ");
    let needs = if amounts.is_empty() { amounts } else { format!(" ({amounts} in total)") };
    let summary = format!("no node has capacity for {}{needs}", pluralize(missing.tasks, "task", "tasks"));
    Some(Condition { since: Some(since), ..Condition::new(AlertKind::CapacityMissing.key(""), summary, delay) })
}

/// Returns the problem with the backups of a volume, or of the swarm's state if `volume` is empty.
fn backup(data: Option<&model::VolumeName>, health: BackupHealth, delay: Duration) -> Option<Condition> {
    let problem = match health {
        BackupHealth::Failed { error } => format!("failed: {error}"),
        BackupHealth::Overdue { .. } => "is overdue".to_owned(),
        BackupHealth::NotConfigured | BackupHealth::Pending | BackupHealth::Ok => return None,
    };
    let (volume, object) = data.map_or(("", "the swarm's state".to_owned()), |name| (name.as_str(), name.described()));
    Some(Condition::new(AlertKind::BackupFailing.key(volume), format!("the backup of {object} {problem}"), delay))
}

fn repository_check(snapshot: &Snapshot, delay: Duration) -> Option<Condition> {
    let (_, error) = snapshot.cluster()?.repository_check.last_failure.as_ref()?;
    let summary = format!("the check of the backup repository failed: {error}");
    SwarmBackup::of(snapshot).map(|_| Condition::new(AlertKind::RepositoryCheckFailing.key(""), summary, delay))
}

fn drill(snapshot: &Snapshot, volume: &Volume, delay: Duration, now: Timestamp) -> Option<Condition> {
    let problem = match drills::health(snapshot, volume, now) {
        BackupHealth::Failed { error } => format!("failed: {error}"),
        BackupHealth::Overdue { .. } => "is overdue; it waits for a backup or for other drills".to_owned(),
        BackupHealth::NotConfigured | BackupHealth::Pending | BackupHealth::Ok => return None,
    };
    let name = volume.id.as_str();
    let summary = format!("the restore drill of volume {name} {problem}");
    Some(Condition::new(AlertKind::DrillFailing.key(name), summary, delay))
}
