//! Finds the single replicas that belong on one node: those that share data, and those of one Compose project.

use super::VolumeLocator;
use crate::node_fault;
use crate::volume_location::hold::operation_in_progress;
use crate::volume_location::host_paths::{local_paths, only_node};
use model::{Mount, MountKind, NodeId, STACK_LABEL, Service, ServiceId, Task, VolumeName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use store::Snapshot;

/// The maximum number of services that one placement considers in a group. It ignores any further ones.
const GROUP_MAX: usize = 256;

/// A reason for single replicas to run on one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Link<'a> {
    Volume(VolumeName),
    /// A volume in memory, such as one for a socket.
    Tmpfs(&'a str),
    Path(&'a Path),
    Project(&'a str),
}

/// The single replicas with each link, and the nodes to which the current plan has assigned them.
#[derive(Default)]
pub(super) struct Groups<'a> {
    /// Built at the first use, because that reads all services.
    members: Option<BTreeMap<Link<'a>, Vec<&'a Service>>>,
    pub(super) placed: BTreeMap<ServiceId, NodeId>,
}

/// Returns true for a named volume that keeps its files in memory.
pub fn is_tmpfs_volume(mount: &Mount) -> bool {
    let kind = mount.volume_driver_opts.get("type");
    mount.kind == MountKind::Volume && !mount.source.is_empty() && kind.is_some_and(|kind| kind == "tmpfs")
}

/// Returns the mounts through which a service may share files with others.
fn mount_links(service: &Service) -> impl Iterator<Item = Link<'_>> {
    let spec = &service.spec.task;
    let tmpfs = spec.mounts().iter().filter(|mount| is_tmpfs_volume(mount)).map(|mount| Link::Tmpfs(&mount.source));
    let paths = spec.bind_sources().map(|path| Link::Path(Path::new(path)));
    service.local_mounts(1).map(|mount| Link::Volume(mount.name)).chain(tmpfs).chain(paths)
}

fn project_link(service: &Service) -> Option<Link<'_>> {
    let stack = service.spec.labels.get(STACK_LABEL).filter(|_| service.progress.data.is_compose)?;
    Some(Link::Project(stack))
}

/// Replicas that share a volume count as a single one.
fn is_single(service: &Service) -> bool {
    service.has_one_node() && service.progress.one_off.is_none()
}

/// Returns true if the service runs on the node of its Compose project.
pub(crate) fn follows_project(service: &Service) -> bool {
    let rules = service.spec.task.placement.as_ref();
    service.progress.data.is_compose
        && is_single(service)
        && rules.is_none_or(|rules| rules.constraints.is_empty() && rules.preferences.is_empty())
}

/// Returns true if the service reaches other containers only on its own node, other than through data.
pub(crate) fn needs_neighbors(service: &Service) -> bool {
    service.spec.task.mounts().iter().any(|mount| mount.is_docker_socket() || is_tmpfs_volume(mount))
}

/// Returns the usable node on which the service's Compose project gathers, if there is one yet.
pub fn project_node(snapshot: &Snapshot, service: &Service) -> Option<NodeId> {
    VolumeLocator::new(snapshot).project_node(service)
}

fn index(snapshot: &Snapshot) -> BTreeMap<Link<'_>, Vec<&Service>> {
    let mut members: BTreeMap<Link<'_>, Vec<&Service>> = BTreeMap::new();
    let mut written: BTreeSet<&Path> = BTreeSet::new();
    for service in snapshot.services().map(AsRef::as_ref).filter(|service| is_single(service)) {
        written.extend(local_paths(service, &service.spec.task).map(Path::new));
        for link in mount_links(service).chain(project_link(service)).collect::<BTreeSet<_>>() {
            let group = members.entry(link).or_default();
            group.extend((group.len() < GROUP_MAX).then_some(service));
        }
    }
    members.retain(|link, _| !matches!(link, Link::Path(path) if !written.contains(path)));
    members
}

/// Returns the most frequent node.
fn majority(nodes: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
    let mut votes: BTreeMap<NodeId, usize> = BTreeMap::new();
    nodes.into_iter().for_each(|node| *votes.entry(node).or_default() += 1);
    votes.into_iter().min_by_key(|(_, count)| Reverse(*count)).map(|(node, _)| node)
}

impl<'a> VolumeLocator<'a> {
    fn members(&mut self, link: &Link<'a>) -> Vec<&'a Service> {
        let snapshot = self.snapshot;
        self.groups.members.get_or_insert_with(|| index(snapshot)).get(link).cloned().unwrap_or_default()
    }

    /// Returns the other single replicas that share files with the service, directly or through each other.
    ///
    /// For example, if service `backup` mounts the volumes of `db` and `app`, all three must run on the same node.
    pub(crate) fn companions(&mut self, service: &Service) -> Vec<&'a Service> {
        let Some(own) = self.snapshot.service(&service.id).filter(|own| is_single(own)) else { return Vec::new() };
        let (mut links, mut found): (Vec<Link<'a>>, Vec<&'a Service>) = (mount_links(own).collect(), Vec::new());
        let (mut seen_links, mut seen) = (BTreeSet::new(), BTreeSet::from([&own.id]));
        while let Some(link) = links.pop() {
            if !seen_links.insert(link.clone()) {
                continue;
            }
            for other in self.members(&link) {
                if found.len() < GROUP_MAX && seen.insert(&other.id) {
                    links.extend(mount_links(other));
                    found.push(other);
                }
            }
        }
        found
    }

    /// Returns the single replicas of the service's Compose project.
    pub(crate) fn project(&mut self, service: &Service) -> Vec<&'a Service> {
        let link = self.snapshot.service(&service.id).and_then(|own| project_link(own));
        link.map(|link| self.members(&link)).unwrap_or_default()
    }

    /// Returns the node on which a single replica runs or is about to.
    pub(crate) fn task_node(&self, service: &Service) -> Option<NodeId> {
        self.groups.placed.get(&service.id).cloned().or_else(|| self.newest_node(service, Task::is_active))
    }

    fn newest_node(&self, service: &Service, counts: impl Fn(&Task) -> bool) -> Option<NodeId> {
        let tasks = self.snapshot.tasks_of_service(&service.id).filter(|task| task.node_id.is_some() && counts(task));
        tasks.max_by_key(|task| task.meta.created_at)?.node_id.clone()
    }

    /// Returns the node with the data of a single replica, if it has any.
    pub(crate) fn data_node(&mut self, service: &Service) -> Option<NodeId> {
        let (name, spec) = (&service.spec.name, &service.spec.task);
        let by_volume = service.local_mounts(1).find_map(|mount| self.locate(name, spec, mount.name));
        by_volume.map(|location| location.copy.node).or_else(|| {
            local_paths(service, spec).next()?;
            let ran = self.task_node(service).or_else(|| self.newest_node(service, Task::has_started));
            ran.or_else(|| local_paths(service, spec).find_map(|path| only_node(service, path)).cloned())
        })
    }

    /// Returns the first usable node of these: the target of a move of the project's data, the node with most of that
    /// data, the node with most of its tasks, and the node on which Docker Compose ran it.
    pub(crate) fn project_node(&mut self, service: &Service) -> Option<NodeId> {
        let (snapshot, members) = (self.snapshot, self.project(service));
        let is_usable = |id: &NodeId| snapshot.node(id).is_some_and(|node| node.is_schedulable());
        let volumes = members.iter().flat_map(|member| member.local_mounts(1));
        let operations = volumes.filter_map(|mount| operation_in_progress(snapshot, &mount.name));
        let evacuations = operations.filter(|operation| !operation.source.as_ref().is_some_and(is_usable));
        let following = members.iter().filter(|member| follows_project(member) || needs_neighbors(member));
        let node = majority(evacuations.filter_map(|operation| operation.target.clone()).filter(is_usable))
            .or_else(|| majority(members.iter().filter_map(|member| self.data_node(member)).filter(is_usable)))
            .or_else(|| majority(following.filter_map(|member| self.task_node(member)).filter(is_usable)))
            .or_else(|| members.iter().filter_map(|member| member.progress.data.project_node.clone()).find(is_usable));
        node.filter(|id| snapshot.node(id).is_some_and(|node| !node_fault::is_avoided(snapshot, node)))
    }
}
