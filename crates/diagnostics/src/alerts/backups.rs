//! The alert rules for the backups of whole stacks, and for a swarm that another one has replaced.

use super::condition::{AlertKind, Condition};
use crate::protection::{data_mounts, omissions};
use control::backup_settings::SwarmBackup;
use features::backup_scope::{host_paths, status_of};
use model::{Node, STACK_LABEL, Service, Timestamp, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// A restored swarm that has taken no backup for this long is presumed to be gone.
const SUCCESSOR_TIME: Duration = Duration::from_hours(7 * 24);
/// The maximum number of stacks whose restore the alert about a node names.
const ADVISED_STACKS_MAX: usize = 5;

pub(super) fn conditions(snapshot: &Snapshot, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let Some(settings) = SwarmBackup::of(snapshot).filter(|_| !snapshot.is_rehearsal()) else { return Vec::new() };
    let incomplete = |(stack, services): (&str, Vec<&Service>)| {
        let mounts = data_mounts(snapshot, services.into_iter());
        let has_backups = settings.volumes.is_some() || mounts.iter().any(|mount| mount.omission.is_none());
        let risk = omissions(&mounts).into_iter().next().filter(|_| has_backups)?;
        let summary = format!("the backups of stack {stack} are incomplete: {risk}");
        Some(Condition::new(AlertKind::BackupFailing.key(&format!("stack:{stack}")), summary, delay))
    };
    stacks(snapshot).into_iter().filter_map(incomplete).chain(successor(snapshot, now)).collect()
}

fn stacks(snapshot: &Snapshot) -> BTreeMap<&str, Vec<&Service>> {
    let mut all: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in snapshot.services() {
        service.spec.labels.get(STACK_LABEL).into_iter().for_each(|stack| all.entry(stack).or_default().push(service));
    }
    all
}

fn successor(snapshot: &Snapshot, now: Timestamp) -> Option<Condition> {
    let backup = snapshot.cluster()?.backups.successor.as_ref().filter(|own| now.since(own.time) < SUCCESSOR_TIME)?;
    let summary = format!(
        "this swarm was recovered on other servers, which took a backup at {} (history {}); its data here is probably \
         outdated, so switch these servers off, unless both swarms are meant to run",
        backup.time.to_utc_text(),
        backup.swarm
    );
    Some(Condition {
        is_critical: true,
        ..Condition::new(AlertKind::StateMismatch.key("recovered"), summary, Duration::ZERO)
    })
}

/// Names the command that brings back each Compose project with data on a lost node, and the age of that data.
pub(super) fn restore_advice(snapshot: &Snapshot, node: &Node, now: Timestamp) -> String {
    let failovers = super::standby::advice(snapshot, node, now);
    let advice = |(stack, services): (&str, Vec<&Service>)| {
        if let Some(failover) = failovers.get(stack) {
            return Some(failover.clone());
        }
        let services = Vec::from_iter(services.into_iter().filter(|service| service.progress.data.is_compose));
        let is_there = |service: &Service, name: &VolumeName| {
            snapshot
                .volume(name)
                .and_then(|own| own.copy_of(&service.spec.name))
                .is_some_and(|copy| copy.node == node.id)
        };
        let mounts = services.iter().flat_map(|own| own.local_mounts(1).map(move |mount| (own, mount.name)));
        let volumes =
            mounts.filter(|(service, name)| is_there(service, name)).map(|(_, name)| name).collect::<BTreeSet<_>>();
        let paths = host_paths(snapshot, services.iter().copied()).into_iter().filter(|(_, on)| *on == node.id);
        let names = volumes.into_iter().chain(paths.map(|(name, _)| name));
        let time = names.filter_map(|name| Some(status_of(snapshot, &name)?.last_success.as_ref()?.time)).min()?;
        let age = text::age(now.since(time));
        Some(format!("; if it does not return, `swarmlite backup restore {stack}` restores data that is {age} old"))
    };
    stacks(snapshot).into_iter().filter_map(advice).take(ADVISED_STACKS_MAX).collect()
}
