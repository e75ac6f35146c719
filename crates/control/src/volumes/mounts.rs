//! Records which data each writable mount of a Compose service is ([`MountRecord`]), and on which nodes its replicas
//! have separate copies.
//!
//! While the service exists, the record follows its spec: a mount is added once it has data, and is dropped when the
//! spec drops it. That is safe, because `features::data_gate` lets no user's change drop data that the user has not
//! released. The record stays as it is when the service is removed, and the gate then compares the next service of that
//! name with it.

use crate::planning::plan::Planner;
use crate::planning::slot_history::is_disposable;
use crate::volume_location::anonymous::anonymous_paths;
use crate::volume_location::{Evidence, new_copy, observe, only_node};
use model::{
    DataSource, Meta, Mount, MountRecord, NodeId, PortConfig, RecordedMount, RecordedMounts, STACK_LABEL, Service,
    ServiceName, ServiceSpec, Task, Timestamp, Volume, VolumeName, limits,
};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// Returns the mounts in which the service of this name has data, whether or not that service exists.
pub fn recorded_mounts(snapshot: &Snapshot, spec: &ServiceSpec) -> RecordedMounts {
    let mut mounts = match snapshot.service_named(&spec.name) {
        Some(service) => of_service(snapshot, service),
        None => stored_mounts(snapshot, spec).cloned().unwrap_or_default(),
    };
    mounts.retain(|_, mount| !is_deleted(snapshot, &spec.name, mount));
    mounts
}

/// Returns true if a Compose service of this name and stack has had data, even if a user has deleted it since.
pub fn has_had_data(snapshot: &Snapshot, spec: &ServiceSpec) -> bool {
    stored_mounts(snapshot, spec).is_some()
}

/// Returns [`MountRecord::mesh_ports`] for the service of this name.
pub(crate) fn recorded_mesh_ports(snapshot: &Snapshot, spec: &ServiceSpec) -> BTreeSet<u16> {
    stored(snapshot, spec).map(|record| record.mesh_ports.clone()).unwrap_or_default()
}

/// Returns [`MountRecord::latest_ports`] for the service of this name.
pub(crate) fn recorded_ports<'a>(snapshot: &'a Snapshot, spec: &ServiceSpec) -> &'a [PortConfig] {
    stored(snapshot, spec).map_or(&[], |record| &record.latest_ports)
}

fn stored<'a>(snapshot: &'a Snapshot, spec: &ServiceSpec) -> Option<&'a Arc<MountRecord>> {
    snapshot.mount_record(&spec.name).filter(|record| Some(&record.stack) == spec.labels.get(STACK_LABEL))
}

fn stored_mounts<'a>(snapshot: &'a Snapshot, spec: &ServiceSpec) -> Option<&'a RecordedMounts> {
    // A record that has ports need never have had a mount.
    let record = stored(snapshot, spec)?;
    let has_ports = !record.mesh_ports.is_empty() || !record.latest_ports.is_empty();
    Some(&record.mounts).filter(|mounts| !mounts.is_empty() || !has_ports)
}

/// A step or a command only borrows the data of its service, and a stack copy has none that is worth keeping.
fn owns_data(snapshot: &Snapshot, service: &Service) -> bool {
    service.progress.data.is_compose
        && service.progress.one_off.is_none()
        && !service.is_pre_start_step()
        && !snapshot.is_of_stack_copy(service)
}

fn of_service(snapshot: &Snapshot, service: &Service) -> RecordedMounts {
    let mut mounts = RecordedMounts::new();
    if !owns_data(snapshot, service) {
        return mounts;
    }
    let (spec, stored) = (&service.spec.task, stored_mounts(snapshot, &service.spec));
    let started = || snapshot.tasks_of_service(&service.id).filter(|task| task.has_started());
    // Each run of a job starts with empty anonymous volumes.
    let keeps_anonymous = !service.spec.mode.is_job();
    for mount in spec.mounts() {
        let Some(mut recorded) = describe(service, mount) else { continue };
        let (target, is_anonymous) = (mount.plain_target(), mount.source.is_empty());
        let old = stored.and_then(|all| all.get(&target)).filter(|old| old.is_source_of(mount));
        recorded.marks = path_marks(snapshot, old, &recorded.source, started());
        let writes =
            |task: &Task| task.spec.mount_at(&target).is_some_and(|m| !m.read_only && recorded.is_source_of(m));
        let has_data = !mount.read_only && is_known_to_have_data(snapshot, service, &recorded);
        if (keeps_anonymous || !is_anonymous) && (old.is_some() || has_data || started().any(|task| writes(task))) {
            mounts.insert(target, recorded);
        }
    }
    let running = started().filter(|task| keeps_anonymous && task.is_active());
    let anonymous = running.flat_map(|task| anonymous_paths(task));
    let kept = service.progress.data.kept_volumes.keys().map(String::as_str);
    for path in anonymous.chain(kept).filter(|path| spec.mount_at(path).is_none()) {
        let mount = RecordedMount::new(DataSource::Anonymous(path.to_owned()));
        mounts.insert(path.to_owned(), RecordedMount { is_of_image: true, ..mount });
    }
    mounts
}

/// Returns the marks of a host path: those of its `old` record, raised by the tasks that have `started`.
fn path_marks<'a>(
    snapshot: &Snapshot,
    old: Option<&RecordedMount>,
    source: &DataSource,
    started: impl Iterator<Item = &'a Arc<Task>>,
) -> BTreeMap<NodeId, Timestamp> {
    let DataSource::Bind(path) = source else { return BTreeMap::new() };
    let mut marks = old.map(|old| old.marks.clone()).unwrap_or_default();
    for task in started.filter(|task| task.data().path_marks.contains_key(path)) {
        let Some(node) = &task.node_id else { continue };
        let mark = marks.entry(node.clone()).or_default();
        *mark = task.meta.created_at.max(*mark);
    }
    marks.retain(|node, _| snapshot.node(node).is_some());
    marks
}

/// Returns [`model::TaskData::path_marks`] for a task on `node`. A global service's paths are those of each host.
pub(super) fn expected_path_marks(
    snapshot: &Snapshot,
    service: &Service,
    task: &Task,
    node: &NodeId,
) -> BTreeMap<String, Timestamp> {
    let applies = owns_data(snapshot, service) && !service.spec.mode.is_global() && snapshot.is_upgraded();
    let paths = task.spec.mounts().iter().filter(|mount| applies && !mount.read_only).filter_map(|mount| {
        let Some(DataSource::Bind(path)) = mount.data_source() else { return None };
        (!path.contains("{{")).then_some((mount, path))
    });
    let recorded = OnceCell::new();
    let expected = |(mount, path): (&Mount, String)| {
        let mut own = recorded.get_or_init(|| of_service(snapshot, service)).values();
        let mark = own.find(|own| own.is_source_of(mount)).and_then(|own| own.marks.get(node).copied());
        let mark = mark.filter(|_| !may_be_older(service, &path)).unwrap_or_default();
        (path, mark)
    };
    paths.map(expected).collect()
}

/// Returns true if a user lets the service start on an older state of the host path.
pub(super) fn may_be_older(service: &Service, path: &str) -> bool {
    service.releases_data(path) || is_disposable(service)
}

fn describe(service: &Service, mount: &Mount) -> Option<RecordedMount> {
    let source = mount.data_source()?;
    Some(RecordedMount {
        subpath: mount.volume_subpath.clone(),
        has_volume_record: mount.is_local_volume() && service.has_fixed_name(mount),
        node: only_node(service, &mount.source).filter(|_| matches!(source, DataSource::Bind(_))).cloned(),
        ..RecordedMount::new(source)
    })
}

/// Returns true if the service has this data although no task may show it: the search for existing data has found it, or
/// its tasks have left the history.
fn is_known_to_have_data(snapshot: &Snapshot, service: &Service, mount: &RecordedMount) -> bool {
    match &mount.source {
        DataSource::Volume(name) => snapshot.volume(name).is_some_and(|volume| volume.has_data_of(&service.spec.name)),
        DataSource::Anonymous(path) => service.progress.data.kept_volumes.contains_key(path),
        DataSource::Bind(_) => mount.node.is_some(),
    }
}

/// Returns true if the data is known to be gone. The swarm never deletes a host path or a volume on other storage.
fn is_deleted(snapshot: &Snapshot, service: &ServiceName, mount: &RecordedMount) -> bool {
    let own = || snapshot.volumes().filter(|volume| volume.has_data_of(service));
    let tasks = || snapshot.service_named(service).into_iter().flat_map(|own| snapshot.tasks_of_service(&own.id));
    let is_running = || tasks().any(|task| task.has_started() && !task.status.state.is_terminal());
    match &mount.source {
        DataSource::Volume(_) if !mount.has_volume_record || is_running() => false,
        DataSource::Volume(template) if template.as_str().contains("{{") => own().next().is_none(),
        DataSource::Volume(name) => !observe(snapshot, name, Evidence::Started).has_data_of(service),
        DataSource::Anonymous(path) => {
            let is_kept = |volume: &Volume| volume.anonymous.as_ref().is_some_and(|kept| kept.path == *path);
            tasks().all(|task| !task.anonymous_volumes().contains_key(path)) && !own().any(|volume| is_kept(volume))
        }
        DataSource::Bind(_) => false,
    }
}

/// Stores the service's mounts and separate copies, if they have changed.
pub(crate) fn record_mounts(planner: &mut Planner<'_>, service: &Service) {
    let snapshot = planner.snapshot;
    let Some(stack) = service.spec.labels.get(STACK_LABEL).filter(|_| owns_data(snapshot, service)) else { return };
    let (mounts, stored) = (of_service(snapshot, service), stored_mounts(snapshot, &service.spec));
    let mut mesh_ports = recorded_mesh_ports(snapshot, &service.spec);
    let known_ports = mesh_ports.len();
    mesh_ports.extend(service.ports_on_every_node());
    let (ports, earlier_ports) = (service.spec.ports(), recorded_ports(snapshot, &service.spec));
    let was_restricted = !earlier_ports.is_empty() || ports.iter().any(|port| port.is_bound() || port.limits_sources());
    let latest_ports = if was_restricted && !ports.is_empty() { ports } else { earlier_ports };
    let is_outdated = stored.map_or(!mounts.is_empty(), |stored| *stored != mounts)
        || mesh_ports.len() > known_ports
        || latest_ports != earlier_ports;
    let copies = new_separate_copies(snapshot, service);
    if !is_outdated && copies.is_empty() || !snapshot.is_upgraded() {
        return;
    }
    if is_outdated {
        let (id, stack, latest_ports) = (service.spec.name.clone(), stack.clone(), latest_ports.to_vec());
        planner.put_mount_record(MountRecord { id, meta: Meta::default(), stack, mounts, mesh_ports, latest_ports });
    }
    for (name, nodes) in copies {
        // The commit of the other write leads to another pass.
        if planner.writes_volume(&name) || planner.is_full() {
            planner.wake(&service.id, planner.now);
            continue;
        }
        let mut volume = observe(snapshot, &name, Evidence::Started);
        for node in nodes {
            let has_room = volume.separate.len() < limits::SEPARATE_COPIES_MAX;
            match volume.separate.iter_mut().find(|copy| copy.node == *node) {
                Some(copy) => _ = copy.services.insert(service.spec.name.clone()),
                None if has_room => {
                    volume.separate.push(new_copy(snapshot, node, planner.now, [service.spec.name.clone()].into()));
                }
                None => {}
            }
        }
        planner.put_volume(volume);
    }
}

/// Returns the nodes on which the service's tasks write to an unpinned volume, and which its record lacks.
fn new_separate_copies<'a>(snapshot: &'a Snapshot, service: &Service) -> BTreeMap<VolumeName, BTreeSet<&'a NodeId>> {
    let mut all: BTreeMap<VolumeName, BTreeSet<&NodeId>> = BTreeMap::new();
    for task in snapshot.tasks_of_service(&service.id).filter(|task| task.has_started() && task.should_run()) {
        let Some(node) = &task.node_id else { continue };
        for mount in task.local_mounts().filter(|mount| !mount.read_only && !mount.is_pinned_in(service)) {
            let listed = snapshot.volume(&mount.name).map_or(&[][..], |volume| &volume.separate);
            let is_new = match listed.iter().find(|copy| copy.node == *node) {
                Some(copy) => !copy.services.contains(&service.spec.name),
                None => listed.len() < limits::SEPARATE_COPIES_MAX,
            };
            // A kept anonymous volume stays with its slot when the service is scaled up.
            if is_new && !mount.name.is_anonymous() {
                all.entry(mount.name).or_default().insert(node);
            }
        }
    }
    all
}

/// Deletes the oldest records of removed services beyond [`limits::UNUSED_VOLUMES_MAX`].
pub(super) fn prune(planner: &mut Planner<'_>) {
    let snapshot = planner.snapshot;
    if snapshot.mount_records().len() <= limits::UNUSED_VOLUMES_MAX + snapshot.services().len() {
        return;
    }
    let unused = snapshot.mount_records().filter(|record| snapshot.service_named(&record.id).is_none());
    if let Some(oldest) = unused.min_by_key(|record| record.meta.version).filter(|_| !planner.is_full()) {
        planner.remove(&oldest.id, oldest.meta.version);
    }
}
