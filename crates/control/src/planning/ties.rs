//! The one answer to "where is this slot's data?": the nodes that its next task requires, prefers or avoids, and why.
//!
//! Placement, rebalancing, preemption, kept places, one-off commands and warnings all ask [`Ties::of`]. A task that is
//! assigned away from a tie's data gets [`Ties::left_behind`] as a record, which plans, `service why` and alerts read.

mod search;

use crate::planning::slot::{self, Slot};
use crate::planning::slot_history::{
    failed_to_start, has_node, holders, is_disposable, is_same_container, node_before_migration, started,
};
use crate::scheduler::{RequiredPath, UnplacedReason};
use crate::volume_location::has_current_files;
use crate::volume_location::{
    BoundPath, PlacementDecision, PlacementTarget, VolumeLocation, VolumeLocator, excludes_all_nodes, follows_project,
    host, local_paths, node_name, only_node, pinned_volumes, required_paths,
};
use model::{Constraint, DataSource, LeftData, Mount, NodeId, Service, StopReason, Task, TaskCause};
use std::collections::BTreeMap;
use store::Snapshot;

/// The maximum number of entries in a task's record of the data that it left behind.
const LEFT_BEHIND_MAX: usize = 16;

/// The ties of one slot.
#[derive(Default)]
pub struct Ties {
    requirement: Requirement,
    /// The host paths that the task's node must have.
    paths: Vec<RequiredPath>,
    /// The ties to single nodes. The first one that the scheduler accepts wins.
    ties: Vec<Tie>,
    /// Sets of constraints to try in order, so that the services that will follow the task can.
    wishes: Vec<Vec<Constraint>>,
    /// The stale copies of the task's volumes, on which it must not start.
    stale: Vec<VolumeLocation>,
    /// The current copies that the policy `start-empty` gives up.
    abandoned: Vec<VolumeLocation>,
    /// The data that the slot's previous task had left behind.
    left_earlier: Vec<LeftData>,
}

/// The only nodes on which a task may run.
#[derive(Default)]
enum Requirement {
    #[default]
    None,
    /// The node of a global task.
    Node(NodeId),
    Volume(VolumeLocation),
    Path(BoundPath),
    /// A paused or drained node that takes back its interrupted task.
    Inactive(NodeId),
    /// No node, for this reason.
    Blocked(UnplacedReason),
}

struct Tie {
    node: NodeId,
    strength: Strength,
    /// The data that the task lacks on other nodes.
    data: Option<DataSource>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Strength {
    /// The task runs there if it fits, even if it keeps failing.
    Stays,
    /// The task runs there if it fits, unless it keeps failing there.
    Prefers,
    /// The task runs there only if it fits nowhere else.
    Avoids,
    /// The node's disk is nearly full, but the task may return there if it fits nowhere else.
    Tolerates,
}

/// Returns the node with the stopped container that a Compose service's task could resume.
fn container_node<'a>(slot: &'a Slot, task: &Task) -> Option<&'a NodeId> {
    let last = slot.present().rfind(|item| item.task.node_id.is_some() && item.task.has_started())?;
    let has_paused = !last.is_wanted() && (last.was_suspended() || last.ended_on_its_own());
    let is_same =
        last.task.status.stop_reason() == Some(StopReason::Restart) || is_same_container(&last.task.spec, &task.spec);
    last.task.node_id.as_ref().filter(|_| has_paused && is_same && last.task.continues_container())
}

/// Returns the node on which the service's first replica has its data, or else the node on which it ran last.
pub fn first_replica_node(snapshot: &Snapshot, service: &Service) -> Option<NodeId> {
    let (slots, mut locator) = (slot::load(snapshot, &service.id), VolumeLocator::new(snapshot));
    let is_pinned = service.local_mounts(1).any(|mount| mount.is_pinned_in(service));
    locator.home_node(service).filter(|_| is_pinned).or_else(|| {
        let counts = |slot: &&Slot| slot.is_wanted() || slot.present().any(|item| has_node(snapshot, &item.task));
        let slot =
            slots.values().filter(counts).min_by_key(|slot| (!slot.is_wanted(), std::cmp::Reverse(slot.key.run)))?;
        let last = &slot.present().rfind(|item| item.task.node_id.is_some())?.task;
        Ties::of(&mut locator, service, (slot, None), last).data_node().or(last.node_id.as_ref()).cloned()
    })
}

impl Ties {
    /// Returns the ties that `task` has as the slot's next task. If it is a canary, `stable` has the slot's other tasks.
    pub fn of(
        locator: &mut VolumeLocator<'_>,
        service: &Service,
        (slot, stable): (&Slot, Option<&Slot>),
        task: &Task,
    ) -> Ties {
        let PlacementDecision { target, abandoned, bound } = locator.decide_task(service, task);
        let requirement = match (target, &task.for_node) {
            (PlacementTarget::Blocked(message), _) if excludes_all_nodes(locator.snapshot, &task.spec) => {
                Requirement::Blocked(UnplacedReason { cause: TaskCause::NoSuitableNode, message })
            }
            (PlacementTarget::Blocked(message), _) => Requirement::Blocked(UnplacedReason::other(message)),
            (_, Some(node)) => Requirement::Node(node.clone()),
            (PlacementTarget::Node(location), None) => Requirement::Volume(location),
            (PlacementTarget::Any, None) => bound.map_or(Requirement::None, Requirement::Path),
        };
        let paths = required_paths(locator.snapshot, service, &task.spec);
        let mut own = Ties { requirement, paths, abandoned, ..Ties::default() };
        if task.for_node.is_some() {
            return own;
        }
        // A task that can run nowhere else continues with what its predecessor mounted, even an empty directory.
        if let Some(last) = started(slot).next().filter(|last| last.node_id.as_ref() == own.required_node()) {
            own.paths.retain(|required| last.spec.bind_sources().all(|path| path != required.path));
        }
        own.add_pinned_volumes(locator, service, task);
        if !is_disposable(service) {
            own.add_anonymous_volumes(service, slot, task);
            own.add_paths(service, (slot, stable), task);
            let previous = slot.present().rfind(|item| item.task.node_id.is_some()).map(|item| &item.task);
            let previous =
                previous.filter(|old| !old.data().left_behind.is_empty() && is_same_container(&old.spec, &task.spec));
            own.left_earlier = previous.map(|old| old.data().left_behind.clone()).unwrap_or_default();
        }
        own.add_unpinned_volumes(locator.snapshot, service, slot, task);
        own.add(node_before_migration(slot).as_ref(), Strength::Prefers, None);
        own.add_groups(locator, service, slot, task);
        own.add(container_node(slot, task), Strength::Prefers, None);
        let earlier = slot.items.iter().rev().filter_map(|item| item.task.node_id.as_ref());
        for node in earlier.filter(|id| locator.snapshot.node(id).is_some_and(|node| node.is_disk_full())) {
            own.add(Some(node), Strength::Tolerates, None);
        }
        own
    }

    fn add(&mut self, node: Option<&NodeId>, strength: Strength, data: Option<DataSource>) {
        self.ties.extend(node.map(|node| Tie { node: node.clone(), strength, data }));
    }

    fn add_pinned_volumes(&mut self, locator: &mut VolumeLocator<'_>, service: &Service, task: &Task) {
        for name in pinned_volumes(task, service) {
            let volume = locator.volume(&name);
            let own = volume.copy_of(&service.spec.name).map(|copy| &copy.node);
            self.add(own, Strength::Stays, Some(DataSource::Volume(name.clone())));
            let stale = volume.copies.iter().filter(|copy| copy.services.is_empty());
            self.stale.extend(stale.map(|copy| VolumeLocation { volume: name.clone(), copy: copy.clone() }));
        }
    }

    fn add_anonymous_volumes(&mut self, service: &Service, slot: &Slot, task: &Task) {
        let Some(holder) = holders(service, slot, &task.spec).next() else { return };
        let is_inherited =
            |path: &&String| task.spec.allows_anonymous_volume(path) && !task.data().kept_volumes.contains_key(*path);
        for path in holder.anonymous_volumes().keys().filter(is_inherited) {
            self.add(holder.node_id.as_ref(), Strength::Stays, Some(DataSource::Anonymous(path.clone())));
        }
    }

    fn add_paths(&mut self, service: &Service, (slot, stable): (&Slot, Option<&Slot>), task: &Task) {
        // A canary takes over the slot at the promotion, so it follows the stable task, even one that has yet to start.
        let followed = stable.and_then(|stable| {
            let assigned = stable.present().rfind(|item| item.is_wanted() && item.task.node_id.is_some());
            assigned.map(|item| item.task.as_ref()).or_else(|| started(stable).next())
        });
        let is_single = service.spec.mode.has_single_slot();
        for path in local_paths(service, &task.spec) {
            // Replicas usually share their storage, which may have failed on one node.
            let strength = if is_single || !failed_to_start(slot) { Strength::Stays } else { Strength::Prefers };
            let mut writers = followed.into_iter().chain(started(slot).next());
            let node = match writers
                .find(|old| old.spec.data_binds().any(|own| own == path) && has_current_files(service, old, path))
            {
                Some(old) => old.node_id.as_ref(),
                None => only_node(service, path).filter(|_| is_single),
            };
            self.add(node, strength, Some(DataSource::Bind(path.to_owned())));
        }
        let found = local_paths(service, &task.spec).filter_map(|path| service.progress.data.paths.get(path));
        for node in found.filter(|_| is_single).flat_map(|found| &found.with_data) {
            self.add(Some(node), Strength::Prefers, None);
        }
    }

    /// Each node has separate data in these volumes, so the slot returns to its previous node.
    fn add_unpinned_volumes(&mut self, snapshot: &Snapshot, service: &Service, slot: &Slot, task: &Task) {
        if !task.has_local_volumes() || pinned_volumes(task, service).next().is_some() {
            return;
        }
        let last = slot.present().rev().map(|item| &item.task).find(|old| old.has_started());
        // A service that was scaled up may have lost its task history.
        let recorded = || {
            let mut records = task.local_mounts().filter_map(|mount| snapshot.volume(&mount.name));
            records
                .find_map(|volume| volume.copy_of(&service.spec.name))
                .map(|copy| &copy.node)
                .filter(|_| task.slot == 1)
        };
        let node = last.filter(|old| old.has_local_volumes()).and_then(|old| old.node_id.as_ref()).or_else(recorded);
        let written = task.local_mounts().find(|mount| !mount.read_only && !is_disposable(service));
        self.add(node, Strength::Prefers, written.map(|mount| DataSource::Volume(mount.name)));
    }

    /// Adds the ties to the services that share the task's files or its Compose project, and to the nodes that have
    /// all their mounts.
    fn add_groups(&mut self, locator: &mut VolumeLocator<'_>, service: &Service, slot: &Slot, task: &Task) {
        let (snapshot, companions) = (locator.snapshot, locator.companions(service));
        let strength = if failed_to_start(slot) { Strength::Prefers } else { Strength::Stays };
        let is_allowed = |id: &NodeId| snapshot.node(id).is_some_and(|node| task.spec.is_allowed_on(node));
        for other in &companions {
            let common =
                local_paths(other, &other.spec.task).filter(|path| task.spec.bind_sources().any(|own| own == *path));
            let is_new = |data: &DataSource| self.ties.iter().all(|tie| tie.data.as_ref() != Some(data));
            let data = common.map(|path| DataSource::Bind(path.to_owned())).find(is_new);
            let node = locator.data_node(other).filter(is_allowed);
            self.add(node.as_ref(), strength, data.filter(|_| !is_disposable(service)));
        }
        let project = if follows_project(service) { locator.project(service) } else { Vec::new() };
        if !project.is_empty() {
            self.add(locator.project_node(service).as_ref(), strength, None);
        }
        companions.iter().for_each(|other| self.add(locator.task_node(other).as_ref(), strength, None));
        for member in companions.iter().copied().chain([service]) {
            let found =
                member.spec.task.mounts().iter().filter_map(|mount| member.progress.data.paths.get(&mount.source));
            found.flat_map(|found| &found.lacking).for_each(|node| self.add(Some(node), Strength::Avoids, None));
        }
        let constraints = |services: &[&Service]| -> Vec<Constraint> {
            services
                .iter()
                .flat_map(|other| &other.spec.task.placement)
                .flat_map(|own| &own.constraints)
                .cloned()
                .collect()
        };
        let (of_companions, mut of_project) = (constraints(&companions), constraints(&project));
        // Only a manager's socket answers questions about the swarm.
        if project.iter().any(|member| member.spec.task.mounts().iter().any(Mount::is_docker_socket)) {
            of_project.extend("node.role==manager".parse::<Constraint>().ok());
        }
        self.wishes.extend((!of_project.is_empty()).then(|| [of_project, of_companions.clone()].concat()));
        self.wishes.extend((!of_companions.is_empty()).then_some(of_companions));
    }

    /// Returns the ties of a task that resumes on a paused or drained node.
    pub(crate) fn resuming_on(self, node: NodeId) -> Ties {
        Ties { requirement: Requirement::Inactive(node), ..self }
    }

    /// Returns true if the task resumes on a paused or drained node.
    pub(crate) fn resumes(&self) -> bool {
        matches!(self.requirement, Requirement::Inactive(_))
    }

    /// Returns the host paths that the task's node must have.
    pub fn paths(&self) -> &[RequiredPath] {
        &self.paths
    }

    /// Returns true if the task can run on no node now.
    pub fn is_blocked(&self) -> bool {
        matches!(self.requirement, Requirement::Blocked(_))
    }

    /// Returns the only node on which the task may run, if there is exactly one.
    pub fn required_node(&self) -> Option<&NodeId> {
        match &self.requirement {
            Requirement::None | Requirement::Blocked(_) => None,
            Requirement::Node(node) | Requirement::Inactive(node) => Some(node),
            Requirement::Volume(location) => Some(&location.copy.node),
            Requirement::Path(bound) => Some(&bound.node),
        }
    }

    /// Explains why the task's data keeps it pending. `rejection` is the scheduler's reason against the required node.
    pub fn explain(&self, rejection: Option<&str>) -> Option<String> {
        match &self.requirement {
            Requirement::Blocked(reason) => Some(reason.message.clone()),
            Requirement::Volume(location) => Some(location.rejected(rejection?)),
            Requirement::Path(bound) => {
                Some(bound.explain(&format!("cannot run the task ({})", rejection?), "correct that"))
            }
            Requirement::None | Requirement::Node(_) | Requirement::Inactive(_) => None,
        }
    }

    /// Returns the slot's data, each with its node, the most binding first.
    pub(crate) fn data(&self) -> impl Iterator<Item = (&NodeId, &DataSource)> {
        self.ties.iter().filter_map(|tie| Some((&tie.node, tie.data.as_ref()?)))
    }

    /// Returns the node with the slot's most binding data.
    pub(crate) fn data_node(&self) -> Option<&NodeId> {
        self.data().next().map(|(node, _)| node)
    }

    /// Returns the node on which the task stays with its data or its group.
    pub(crate) fn home(&self) -> Option<&NodeId> {
        self.data_node().or_else(|| self.ties.iter().find(|tie| tie.strength == Strength::Stays).map(|tie| &tie.node))
    }

    pub(crate) fn abandoned(&self) -> &[VolumeLocation] {
        &self.abandoned
    }

    /// Returns the data that the task lacks if it runs on `node`.
    pub(crate) fn left_behind(&self, snapshot: &Snapshot, node: &NodeId) -> Vec<LeftData> {
        let left = |node: &NodeId, hostname: &str, source| LeftData {
            node: node.clone(),
            hostname: hostname.to_owned(),
            source,
        };
        let volumes = self
            .abandoned
            .iter()
            .map(|old| left(&old.copy.node, host(&old.copy), DataSource::Volume(old.volume.clone())));
        let tied = self.data().map(|(node, source)| left(node, node_name(snapshot, node), source.clone()));
        // A volume's own record remembers its copies.
        let earlier = self.left_earlier.iter().filter(|old| !matches!(old.source, DataSource::Volume(_))).cloned();
        let all = tied.chain(volumes).chain(earlier).filter(|data| data.node != *node);
        let all = all.map(|data| ((data.source.clone(), data.node.clone()), data)).collect::<BTreeMap<_, _>>();
        all.into_values().rev().take(LEFT_BEHIND_MAX).collect()
    }
}
