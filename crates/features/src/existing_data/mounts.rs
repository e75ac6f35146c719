//! Selects the mounts of a changed service for which the nodes must be searched.

use model::{Mount, MountKind, STACK_LABEL, Service, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The number of a service's slots whose own volumes are searched for.
const SLOTS_MAX: u64 = 100;

/// A changed service, and the mounts to search for.
pub(super) struct ServiceMounts<'a> {
    pub(super) service: &'a Service,
    /// Whether the service may take over from a container of Docker Compose.
    pub(super) takes_over: bool,
    /// Whether it is compared with such a container. So is a service that Docker's clients create beside a project.
    pub(super) is_compared: bool,
    pub(super) volumes: Vec<VolumeMount>,
    pub(super) paths: Vec<PathMount<'a>>,
}

/// A volume that the service has not used yet.
#[derive(Clone)]
pub(super) struct VolumeMount {
    pub(super) name: VolumeName,
    pub(super) is_pinned: bool,
    pub(super) is_written: bool,
    /// The directories that hold its data on a node that lacks the volume itself.
    pub(super) directories: Vec<String>,
    /// Whether the spec's driver options bind the directory.
    pub(super) has_options: bool,
    /// Whether only a part of it is mounted, so that a single file can stand in `directories`.
    pub(super) has_subpath: bool,
    /// The path in the Compose file, if the volume stands for a relative mount.
    pub(super) relative_path: Option<String>,
}

/// The source of a bind mount.
pub(super) struct PathMount<'a> {
    pub(super) path: &'a str,
    pub(super) is_written: bool,
    /// Whether the service has not used the path in this way yet.
    pub(super) is_new: bool,
}

impl VolumeMount {
    pub(super) fn plain(name: VolumeName, is_pinned: bool, is_written: bool) -> VolumeMount {
        VolumeMount {
            name,
            is_pinned,
            is_written,
            directories: Vec::new(),
            has_options: false,
            has_subpath: false,
            relative_path: None,
        }
    }
}

/// Returns the volumes of all the service's slots.
fn volumes(service: &Service) -> BTreeMap<VolumeName, VolumeMount> {
    let (spec, mut all) = (&service.spec, BTreeMap::<VolumeName, VolumeMount>::new());
    let has_slots = service.local_mounts(1).any(|mount| mount.per_slot);
    let slots = spec.replicas().filter(|_| has_slots).unwrap_or(1).clamp(1, SLOTS_MAX);
    let local = (1..=slots).flat_map(|slot| service.local_mounts(slot));
    let local = local.map(|mount| (mount.is_pinned_in(service), mount.read_only, mount.name));
    let is_remote = |m: &&Mount| m.kind == MountKind::Volume && !m.is_local_volume() && !m.source.contains("{{");
    let remote =
        spec.task.mounts().iter().filter(is_remote).filter_map(|m| Some((false, m.read_only, m.source.parse().ok()?)));
    for (is_pinned, read_only, name) in local.chain(remote) {
        all.entry(name.clone()).or_insert_with(|| VolumeMount::plain(name, is_pinned, false)).is_written |= !read_only;
    }
    all
}

impl<'a> ServiceMounts<'a> {
    /// Returns `None` if the service needs no search. Only an administrator's change searches the hosts' directories.
    pub(super) fn of(
        before: &Snapshot,
        service: &'a Service,
        directories: Option<&BTreeMap<String, Vec<String>>>,
        is_admin: bool,
    ) -> Option<ServiceMounts<'a>> {
        let (spec, data, old) = (&service.spec.task, &service.progress.data, before.service(&service.id));
        let is_changed = old.is_none_or(|old| {
            old.spec_version != service.spec_version || old.progress.data.is_compose != data.is_compose
        });
        let takes_over = data.is_compose && old.is_none();
        let has_project = |stack: &String| {
            before.nodes().flat_map(|node| &node.description).any(|own| own.compose_projects.contains(stack))
        };
        let is_compared =
            takes_over || is_admin && old.is_none() && service.spec.labels.get(STACK_LABEL).is_some_and(has_project);
        if !is_changed || spec.mounts().is_empty() && !is_compared {
            return None;
        }
        // A service that has never started, for example because of a wrong constraint, still has its first use ahead.
        let has_run = before.tasks_of_service(&service.id).any(|task| task.has_started());
        let earlier = old.map(|old| volumes(old)).unwrap_or_default();
        let is_used = |mount: &VolumeMount| {
            earlier.get(&mount.name).is_some_and(|old| old.is_written || !mount.is_written)
                && (has_run || before.volume(&mount.name).is_some())
        };
        let mut volumes: Vec<VolumeMount> = volumes(service).into_values().filter(|mount| !is_used(mount)).collect();
        for volume in volumes.iter_mut().filter(|_| is_admin) {
            let Some(mount) = spec.mounts().iter().find(|mount| mount.source == volume.name.as_str()) else { continue };
            let options = &mount.volume_driver_opts;
            let binds =
                options.get("o").is_some_and(|flags| flags.split(',').any(|flag| matches!(flag, "bind" | "rbind")));
            (volume.has_options, volume.relative_path) =
                (!options.is_empty(), mount.volume_labels.get(labels::RELATIVE_MOUNT).cloned());
            volume.has_subpath = !mount.volume_subpath.is_empty();
            volume.directories = match volume.has_options {
                true => options.get("device").filter(|_| binds).into_iter().cloned().collect(),
                false => directories.and_then(|all| all.get(&mount.source)).cloned().unwrap_or_default(),
            };
        }
        let is_moved = old.is_some_and(|old| old.spec.task.placement != spec.placement);
        let has_new_tasks = old.is_some_and(|old| old.spec.task != *spec);
        let paths = spec.bind_sources().filter(|_| is_admin).collect::<BTreeSet<_>>().into_iter().filter_map(|path| {
            let is_written = spec.data_binds().any(|own| own == path);
            let is_new = !old.filter(|_| has_run).is_some_and(|old| match is_written {
                true => old.spec.task.data_binds().any(|own| own == path),
                false => old.spec.task.bind_sources().any(|own| own == path),
            });
            let may_be_outdated = is_moved
                || is_written && has_new_tasks
                || data.paths.get(path).is_none_or(|known| !known.lacking.is_empty());
            let is_needed =
                if service.spec.mode.is_global() { is_new && is_written } else { is_new || may_be_outdated };
            is_needed.then_some(PathMount { path, is_written, is_new })
        });
        let own = ServiceMounts { service, takes_over, is_compared, volumes, paths: paths.collect() };
        (is_compared || !own.volumes.is_empty() || !own.paths.is_empty()).then_some(own)
    }
}
