//! Decides what a recovery does with each volume of a swarm that has lost all its nodes.

use super::successors::Successors;
use control::backup_settings::ServiceBackup;
use control::volume_location::{Evidence, observe, on_node_loss};
use control::volume_moves::group::{Group, current_copies, used_copies, users};
use model::{CopyOrigin, LostVolume, OnNodeLoss, Recovery, STACK_LABEL, Service, Volume, VolumeName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// Replaces the engine ID of a lost copy, so that no new host is taken for its holder, not even a clone of the old one.
const LOST_ENGINE: &str = "lost";

/// What happens to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It is restored from its backup.
    Restored,
    /// No service uses it. Its record stays, so that a later service does not start empty beside the backup.
    Unused,
    /// It has no backup, and its services wait for the user.
    Awaited,
    /// It has no backup, and its services start without it.
    Empty,
    /// Nothing needs it.
    Dropped,
}

/// Returns the new record of each volume, or `None` if the record goes. Adds the restores and the notes to `recovery`.
pub(super) fn plan(
    state: &Snapshot,
    backed_up: &BTreeSet<VolumeName>,
    successors: &Successors,
    recovery: &mut Recovery,
) -> BTreeMap<VolumeName, Option<Volume>> {
    let mut records = BTreeMap::new();
    for name in state.volumes().map(|stored| &stored.id) {
        let volume = observe(state, name, Evidence::Started);
        let services = services_of(state, &volume);
        let names = Vec::from_iter(services.iter().map(|service| service.spec.name.as_str())).join(", ");
        let fate = fate(state, &volume, &services, backed_up);
        match fate {
            Fate::Restored => recovery.volumes.extend(lost_volume(state, &volume, &services, successors)),
            Fate::Unused => recovery.notes.push(format!(
                "No service uses volume {name}, so it was not restored. To get it, run `swarmlite volume restore {name}`."
            )),
            Fate::Awaited => {
                recovery.waiting.extend(services.iter().map(|service| service.spec.name.clone()));
                recovery.notes.push(format!(
                    "Volume {name} has no backup, so its services wait: {names}. To start one without the data, run \
                     `swarmlite service update --label-add {}=start-empty SERVICE`, and remove that label afterward.",
                    OnNodeLoss::LABEL
                ));
            }
            Fate::Empty => recovery.notes.push(format!("Volume {name} has no backup, and starts empty for {names}.")),
            Fate::Dropped => {}
        }
        let is_kept = !matches!(fate, Fate::Empty | Fate::Dropped);
        records.insert(name.clone(), is_kept.then(|| without_old_hosts(volume, recovery)));
    }
    recovery.projects = projects(state, backed_up, successors, &recovery.volumes);
    // A node runs only a few restores at a time, so the longest ones start first.
    let bytes = |lost: &LostVolume| state.volume(&lost.name)?.backup.last_success.as_ref()?.bytes;
    recovery.volumes.sort_by_key(|lost| Reverse(bytes(lost)));
    records
}

/// Returns the Compose projects that are restored as a whole: those with backups of host paths, and those whose data was on
/// one node. The volumes of the others stay apart.
fn projects(
    state: &Snapshot,
    backed_up: &BTreeSet<VolumeName>,
    hosts: &Successors,
    lost: &[LostVolume],
) -> BTreeMap<String, String> {
    let mut nodes: BTreeMap<&str, BTreeSet<&model::NodeId>> = BTreeMap::new();
    for volume in lost {
        let services = state.volume(&volume.name).map(|record| services_of(state, record)).unwrap_or_default();
        for stack in services
            .into_iter()
            .filter(|own| own.progress.data.is_compose)
            .filter_map(|own| own.spec.labels.get(STACK_LABEL))
        {
            nodes.entry(stack).or_default().insert(&volume.node);
        }
    }
    nodes.retain(|_, nodes| nodes.len() == 1);
    let paths = features::backup_scope::host_paths(state, state.services().map(AsRef::as_ref));
    for (name, node) in paths.iter().filter(|(name, _)| backed_up.contains(*name)) {
        nodes.entry(name.stack_and_path().unwrap_or_default().0).or_default().insert(node);
    }
    nodes
        .into_iter()
        .filter_map(|(stack, nodes)| Some((stack.to_owned(), hosts.host_of(nodes.first()?).to_owned())))
        .collect()
}

fn services_of<'a>(state: &'a Snapshot, volume: &Volume) -> Vec<&'a Service> {
    let all = used_copies(state, volume).into_iter().flat_map(|copy| users(state, volume, Some(&copy.node)));
    all.map(|user| (&user.service.spec.name, user.service.as_ref())).collect::<BTreeMap<_, _>>().into_values().collect()
}

fn fate(state: &Snapshot, volume: &Volume, services: &[&Service], backed_up: &BTreeSet<VolumeName>) -> Fate {
    let (has_backup, copies) = (backed_up.contains(&volume.id), used_copies(state, volume));
    // Linked volumes are backed up together, so this one is newer than the backup of the others.
    let is_newer_than_backup = || {
        let group = Group::of(state, &volume.id, copies.first().map(|copy| &copy.node));
        group.is_ok_and(|group| !group.volumes.is_disjoint(backed_up))
    };
    let is_disposable = |service: &&Service| {
        on_node_loss(state, service) == OnNodeLoss::StartEmpty
            || ServiceBackup::is_opted_out(&service.spec)
            || ServiceBackup::excludes(service, &model::DataSource::Volume(volume.id.clone()))
    };
    if services.is_empty() {
        if has_backup && current_copies(volume).next().is_some() { Fate::Unused } else { Fate::Dropped }
    } else if services.iter().all(|service| state.is_of_stack_copy(service)) {
        Fate::Dropped
    } else if has_backup && copies.len() == 1 {
        Fate::Restored
    } else if services.iter().all(is_disposable) || !has_backup && is_newer_than_backup() {
        Fate::Empty
    } else {
        Fate::Awaited
    }
}

/// The volumes of a Compose project belong on one node. Those of other services stay apart if they were apart, because
/// they may be the replicas of a database.
fn lost_volume(state: &Snapshot, volume: &Volume, services: &[&Service], hosts: &Successors) -> Option<LostVolume> {
    let (node, service) = (used_copies(state, volume).first()?.node.clone(), services.first()?);
    let stack = service.spec.labels.get(STACK_LABEL).map_or(service.spec.name.as_str(), String::as_str);
    let is_project = service.progress.data.is_compose && service.spec.mode.has_single_slot();
    let group = if is_project { stack.to_owned() } else { format!("{stack}/{node}") };
    Some(LostVolume { name: volume.id.clone(), host: hosts.host_of(&node).to_owned(), node, group })
}

/// Keeps only the current copies, which make the tasks wait. The backups and drills that were missed are not due.
fn without_old_hosts(mut volume: Volume, recovery: &Recovery) -> Volume {
    volume.copies.retain(|copy| !copy.services.is_empty());
    for copy in &mut volume.copies {
        (copy.engine_id, copy.origin) = (LOST_ENGINE.to_owned(), CopyOrigin::Swarm);
    }
    (volume.replaced, volume.forgotten, volume.adopted_on, volume.parted_at) = Default::default();
    if !volume.backup.schedule.is_empty() {
        volume.backup.scheduled_until = recovery.started_at;
    }
    if !volume.drill.schedule.is_empty() {
        volume.drill.scheduled_until = recovery.started_at;
    }
    volume
}
