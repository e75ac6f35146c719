//! Names the data that the swarm loses with a node that leaves or is removed.

use crate::volume_location::anonymous::anonymous_paths;
use crate::volume_location::{Evidence, node_name, observe};
use model::{CopyOrigin, DataSource, NodeId, ServiceName, Task, Volume, VolumeCopy, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The maximum number of volumes and paths that are named.
const LINES_MAX: usize = 200;

/// The services that use each place, by its description.
type Places = BTreeMap<String, BTreeSet<ServiceName>>;

/// Returns a line for each volume and host path whose data only this node has.
pub fn of_node(snapshot: &Snapshot, node: &NodeId) -> Vec<String> {
    let tasks = latest(snapshot.tasks_on_node(node).map(AsRef::as_ref));
    let recorded = snapshot.volumes().filter(|volume| volume.copies.iter().any(|copy| copy.node == *node));
    let mounted = tasks.iter().flat_map(|task| task.local_mounts()).map(|mount| mount.name);
    let names: BTreeSet<VolumeName> = recorded.map(|volume| volume.id.clone()).chain(mounted).collect();
    let (mut volumes, mut others) = (Places::new(), Places::new());
    for volume in names.iter().map(|name| observe(snapshot, name, Evidence::Started)) {
        if let Some(copy) = volume.copies.iter().find(|copy| copy.node == *node && !copy.services.is_empty()) {
            volumes.insert(describe_copy(snapshot, &volume, copy), copy.services.clone());
        }
    }
    let mut add = |task: &Task, place: String| others.entry(place).or_default().insert(task.service_name.clone());
    for task in tasks {
        let Some(service) = snapshot.service(&task.service_id) else { continue };
        // Global services and replicas that share a volume's name have different data on each node, and no record.
        let unpinned = task.local_mounts().filter(|mount| !mount.read_only && !mount.is_pinned_in(service));
        let is_shared = |path: &&str| service.progress.data.paths.get(*path).is_some_and(|found| found.is_shared);
        let binds = task.spec.data_binds().filter(|path| !is_shared(path)).map(describe_path);
        for place in
            unpinned.map(|mount| format!("its own copy of volume {}", mount.name)).chain(binds).chain(anonymous(task))
        {
            add(task, place);
        }
    }
    // The task that wrote to a path may be gone from the history.
    for task in snapshot.tasks() {
        for left in task.data().left_behind.iter().filter(|left| left.node == *node) {
            if let DataSource::Bind(path) = &left.source {
                add(task, describe_path(path));
            }
        }
    }
    lines(&format!("node {}", node_name(snapshot, node)), [volumes, others])
}

/// Like [`of_node`], for a node that knows only its own tasks, and so cannot tell whether a volume has moved.
pub fn of_own_tasks(tasks: &[Task]) -> Vec<String> {
    let mut places = Places::new();
    for task in latest(tasks.iter()) {
        let volumes =
            task.local_mounts().map(|mount| format!("a copy of volume {}, possibly the only one", mount.name));
        for place in volumes.chain(task.spec.data_binds().map(describe_path)).chain(anonymous(task)) {
            places.entry(place).or_default().insert(task.service_name.clone());
        }
    }
    lines("this node", [places, Places::new()])
}

/// Returns the last task of each slot that has started.
fn latest<'a>(tasks: impl Iterator<Item = &'a Task>) -> Vec<&'a Task> {
    let mut started: Vec<&Task> = tasks.filter(|task| task.has_started()).collect();
    started.sort_by_key(|task| std::cmp::Reverse(task.meta.created_at));
    let mut slots = BTreeSet::new();
    started.retain(|task| slots.insert((task.service_id.clone(), task.slot)));
    started
}

fn describe_copy(snapshot: &Snapshot, volume: &Volume, copy: &VolumeCopy) -> String {
    let place = match (&copy.origin, &volume.anonymous) {
        (CopyOrigin::Directory(path), _) => format!(" in {path}"),
        (_, Some(mount)) => format!(" at {}", mount.path),
        _ => String::new(),
    };
    let backup = if volume.backup.last_success.is_some() { "a" } else { "no" };
    let mut standbys = snapshot.standbys().filter(|own| own.source == copy.node && own.volumes.contains(&volume.id));
    let standby = standbys
        .find(|own| own.usable_round().is_some())
        .map(|own| format!(" and a standby for `swarmlite stack failover {}`", own.stack));
    format!(
        "the only current copy of volume {}{place}, which has {backup} backup{}",
        volume.id,
        standby.unwrap_or_default()
    )
}

fn describe_path(path: &str) -> String {
    format!("data in host path {path}")
}

/// Describes the anonymous volumes that have no record. Each run of a job starts with new ones.
fn anonymous(task: &Task) -> Vec<String> {
    let counts = |path: &&str| task.job_iteration.is_none() && !task.data().kept_volumes.contains_key(*path);
    let describe = |path: &str| match task.anonymous_volumes().get(path) {
        Some(name) => format!("data in anonymous volume {name} at {path}"),
        None => format!("data in an anonymous volume at {path}"),
    };
    anonymous_paths(task).into_iter().filter(counts).map(describe).collect()
}

fn lines(subject: &str, groups: [Places; 2]) -> Vec<String> {
    let omitted = groups.iter().map(Places::len).sum::<usize>().saturating_sub(LINES_MAX);
    let line = |(place, services): (String, BTreeSet<ServiceName>)| {
        let services: Vec<&str> = services.iter().map(ServiceName::as_str).collect();
        format!("{subject} has {place} (used by {})", services.join(", ")).replace(char::is_control, " ")
    };
    let rest = (omitted > 0).then(|| format!("{subject} has more volumes or host paths: {omitted} not shown"));
    groups.into_iter().flatten().take(LINES_MAX).map(line).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Mode, Mount, MountKind, TaskSpec, Timestamp, testing};
    use store::{Store, Transaction};

    fn task() -> Task {
        let mut task = testing::task();
        let mut spec = TaskSpec::clone(&task.spec);
        let mount = |(kind, source): (MountKind, &str)| Mount { kind, source: source.into(), ..Mount::default() };
        let mounts =
            [(MountKind::Volume, "orders"), (MountKind::Bind, "/srv/a"), (MountKind::Bind, "/run/docker.sock")];
        spec.container_mut().unwrap().mounts = mounts.map(mount).into();
        task.spec = spec.into();
        task.inherited_volumes.insert("/cache".into(), "abc".parse().unwrap());
        task
    }

    fn found(mode: Mode, hostname: &str) -> Vec<String> {
        let (mut service, task) = (testing::service("web"), task());
        (service.spec.mode, service.spec.task) = (mode, task.spec.clone());
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp::default()));
        tx.create(testing::node("h1"));
        tx.create(testing::node("h2"));
        tx.create(service);
        tx.create(task);
        store.apply(1, &tx).unwrap();
        of_node(&store.snapshot(), &testing::node(hostname).id)
    }

    #[test]
    fn every_kind_of_data_is_named_on_its_node_only() {
        assert_eq!(
            found(Mode::Replicated { replicas: 1 }, "h1"),
            [
                "node h1 has the only current copy of volume orders, which has no backup (used by web)",
                "node h1 has data in anonymous volume abc at /cache (used by web)",
                "node h1 has data in host path /srv/a (used by web)",
            ]
        );
        assert_eq!(
            found(Mode::Replicated { replicas: 2 }, "h1")[2],
            "node h1 has its own copy of volume orders (used by web)"
        );
        assert!(found(Mode::Replicated { replicas: 1 }, "h2").is_empty());
    }

    #[test]
    fn node_without_a_manager_names_the_data_of_its_tasks() {
        let found = of_own_tasks(&[task(), task()]);
        assert_eq!(found.len(), 3);
        assert_eq!(found[0], "this node has a copy of volume orders, possibly the only one (used by web)");
    }
}
