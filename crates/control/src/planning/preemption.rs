//! Stack copies run on spare capacity: their tasks give way to a waiting task of any other service.
//!
//! A copy need not name its original, so every service outside a copy has this priority. A task of a copy is stopped
//! only if a waiting task then fits. Its replacement waits until there is room again.

use crate::planning::kept_places;
use crate::planning::slot::{self, Slot, Slots, StopMode};
use crate::planning::ties::Ties;
use crate::scheduler::{ClusterView, HeldResources, RequiredPath, TaskDistribution, TaskRequirements, reserves};
use crate::volume_location::VolumeLocator;
use model::{NodeId, Service, ServiceId, StopReason, Task, TaskCause, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The tasks and resources that other services preempt from stack copies.
#[derive(Default)]
pub(crate) struct Preemption {
    /// The tasks that must stop.
    victims: BTreeSet<TaskId>,
    /// The resources that the waiting tasks will get, and that no copy may take meanwhile.
    pub(crate) promised: Vec<HeldResources>,
}

/// One slot of a copy on one node.
struct Occupant {
    held: HeldResources,
    /// The tasks that have not been told to stop.
    running: Vec<TaskId>,
}

/// The search for the places of waiting tasks.
struct Search {
    view: ClusterView,
    /// The occupants of each node, in the order in which they may stay.
    occupants: BTreeMap<NodeId, Vec<Occupant>>,
    result: Preemption,
}

/// Returns the services of all stack copies.
pub(crate) fn services_of_copies(snapshot: &Snapshot) -> impl Iterator<Item = &Service> {
    let has_copies = snapshot.cluster().is_some_and(|cluster| !cluster.stack_copies.is_empty());
    let services = has_copies.then(|| snapshot.services()).into_iter().flatten().map(AsRef::as_ref);
    services.filter(|service| snapshot.is_of_stack_copy(service))
}

/// Counts the resources of all stack copies as free, and returns the nodes on which they are.
pub(crate) fn release_copies(snapshot: &Snapshot, view: &mut ClusterView) -> BTreeSet<NodeId> {
    let nodes = occupants(snapshot);
    nodes.values().flatten().for_each(|occupant| view.release(&occupant.held));
    nodes.into_keys().collect()
}

// === impl Preemption ===

impl Preemption {
    /// Finds a place for each waiting task that reserves resources or host ports.
    pub(crate) fn of(snapshot: &Snapshot) -> Preemption {
        let waiting = snapshot.unplaced_tasks().filter(|task| reserves(task));
        let waiting: BTreeSet<&ServiceId> = waiting.map(|task| &task.service_id).collect();
        let services = waiting.into_iter().filter_map(|id| snapshot.service(id));
        let mut services = services.filter(|service| !snapshot.is_of_stack_copy(service)).peekable();
        if services.peek().is_none() {
            return Preemption::default();
        }
        let (view, occupants) = (kept_places::view(snapshot), occupants(snapshot));
        let mut search = Search { view, occupants, result: Preemption::default() };
        services.for_each(|service| search.place_service(snapshot, service));
        search.result
    }

    /// Stops the victims among the tasks of a copy's service.
    pub(crate) fn stop_victims(&self, slots: &mut Slots) {
        for slot in slots.values_mut().filter(|_| !self.victims.is_empty()) {
            let victims = slot.present_mut().filter(|item| self.victims.contains(&item.task.id));
            victims.for_each(|item| item.stop(StopMode::Because(StopReason::Preempted)));
            slot.sort();
        }
    }
}

fn occupants(snapshot: &Snapshot) -> BTreeMap<NodeId, Vec<Occupant>> {
    let mut services: Vec<&Service> = services_of_copies(snapshot).collect();
    services.sort_by_key(|service| service.meta.created_at);
    let mut nodes: BTreeMap<NodeId, Vec<Occupant>> = BTreeMap::new();
    for slot in services.iter().flat_map(|service| slot::load(snapshot, &service.id).into_values()) {
        let tasks = || slot.present().map(|item| item.task.as_ref()).filter(|task| reserves(task));
        for held in HeldResources::by(tasks()) {
            let running = tasks().filter(|task| task.is_active() && task.node_id.as_ref() == Some(&held.node));
            let running = running.map(|task| task.id.clone()).collect();
            nodes.entry(held.node.clone()).or_default().push(Occupant { held, running });
        }
    }
    // Slots that are already stopping go first, and then those of the newest services.
    nodes.values_mut().for_each(|occupants| occupants.sort_by_key(|occupant| occupant.running.is_empty()));
    nodes
}

// === impl Search ===

impl Search {
    fn place_service(&mut self, snapshot: &Snapshot, service: &Service) {
        let (slots, mut locator) = (slot::load(snapshot, &service.id), VolumeLocator::new(snapshot));
        // A task that a standby replaces does not count toward the limit for each node.
        let stays = |slot: &Slot, task: &Task| slot.handover().is_none_or(|handover| handover.old.id != task.id);
        let tasks = slots.values().flat_map(|s| s.present().map(|i| i.task.as_ref()).filter(move |t| stays(s, t)));
        let mut spread = TaskDistribution::of(tasks, service.spec_version, service.meta.updated_at);
        let mut fresh: Vec<&Task> = Vec::new();
        for slot in slots.values() {
            let Some(task) = slot.present().rfind(|item| item.is_unplaced()).map(|item| item.task.as_ref()) else {
                continue;
            };
            let is_blocked = kept_places::awaits_dependencies(service, task)
                || matches!(task.status.cause, Some(TaskCause::NoAddress | TaskCause::StaleCopy));
            if is_blocked || !reserves(task) || !self.view.kept_for(task).is_empty() {
                continue;
            }
            let (ties, old) =
                (Ties::of(&mut locator, service, (slot, None), task), kept_places::reusable(&self.view, slot));
            let only = ties.required_node();
            let home = ties.home().filter(|_| only.is_none());
            if ties.is_blocked() || home.is_some() && self.place(task, ties.paths(), &mut spread, home, &old) {
                continue;
            }
            if only.is_none() && old.is_empty() && ties.paths().is_empty() {
                fresh.push(task);
            } else {
                self.place(task, ties.paths(), &mut spread, only, &old);
            }
        }
        // Equal tasks share one pass over the nodes. If one of them fits nowhere, neither do the rest.
        for equal in fresh.chunk_by(|a, b| a.spec == b.spec && a.host_ports == b.host_ports) {
            let request = TaskRequirements::new(&equal[0].spec, &equal[0].host_ports);
            let placed = self.view.place(&request, &mut spread, equal.len()).assignments;
            let rest = &equal[placed.len()..];
            self.result.promised.extend(placed.into_iter().map(|found| HeldResources::expected(&request, found)));
            for task in rest {
                if !self.place(task, &[], &mut spread, None, &[]) {
                    break;
                }
            }
        }
    }

    /// Promises the task a place, at the expense of as few tasks as possible. Returns false if there is none.
    fn place(
        &mut self,
        task: &Task,
        paths: &[RequiredPath],
        spread: &mut TaskDistribution,
        only: Option<&NodeId>,
        old: &[HeldResources],
    ) -> bool {
        let request = TaskRequirements::new(&task.spec, &task.host_ports).with_paths(paths);
        let mut node = only.cloned();
        if !self.view.would_fit(&request, spread, only, old) {
            let allowed = self.occupants.iter().filter(|(id, _)| only.is_none_or(|only| only == *id));
            let allowed = allowed.filter(|(id, _)| only.is_some() || self.view.has_disk_space(id));
            let allowed: Vec<_> = allowed.collect();
            let options = allowed.into_iter().filter_map(|(id, occupants)| {
                let fits = |view: &mut ClusterView| view.would_fit(&request, spread, Some(id), old);
                let leaving = must_leave(&mut self.view, occupants, fits)?;
                Some((leaving.iter().map(|i| occupants[*i].running.len()).sum::<usize>(), id.clone(), leaving))
            });
            let Some((_, id, leaving)) = options.min() else { return false };
            let occupants = self.occupants.entry(id.clone()).or_default();
            for occupant in leaving.into_iter().rev().map(|i| occupants.remove(i)) {
                self.view.release(&occupant.held);
                self.result.victims.extend(occupant.running);
            }
            node = Some(id);
        }
        let placed = match &node {
            Some(node) => self.view.place_on(node, &request, spread, old),
            None => self.view.place_successor(&request, spread, old),
        };
        let promised = placed.assignments.into_iter().map(|assignment| HeldResources::expected(&request, assignment));
        self.result.promised.extend(promised);
        true
    }
}

/// Returns the ascending indexes of the occupants that must leave so that `fits` holds, or `None` if it does not hold
/// even without all of them. Leaves the view as it was.
fn must_leave(
    view: &mut ClusterView,
    occupants: &[Occupant],
    fits: impl Fn(&mut ClusterView) -> bool,
) -> Option<Vec<usize>> {
    occupants.iter().for_each(|occupant| view.release(&occupant.held));
    let is_possible = fits(view);
    let mut leaving = Vec::new();
    for (i, occupant) in occupants.iter().enumerate() {
        view.hold(&occupant.held);
        if is_possible && !fits(view) {
            view.release(&occupant.held);
            leaving.push(i);
        }
    }
    leaving.iter().for_each(|i| view.hold(&occupants[*i].held));
    is_possible.then_some(leaving)
}
