//! Warnings about data in anonymous volumes and bind mounts that a change discards or leaves behind.

use super::report::{SLOTS_CHECKED_MAX, bounded};
use crate::canary::CanaryPolicy;
use crate::eligibility::is_down;
use crate::planning::dirty::SpecMatchCache;
use crate::planning::order::effective_config;
use crate::planning::slot_history::{has_node, is_disposable, is_same_container, started, unmanaged_data};
use crate::planning::ties::Ties;
use crate::planning::{kept_places, slot};
use crate::scheduler::{HeldResources, TaskDistribution};
use crate::volume_location::anonymous::{anonymous_paths, tasks_with_data};
use crate::volume_location::{VolumeLocator, bound_paths, node_name, on_node_loss, pinned_volumes};
use model::{
    Availability, DataSource, LeftData, NodeId, OnNodeLoss, Parked, Service, ServiceId, ServiceSpec, Task, TaskState,
    UpdateOrder, VolumeOperation, limits,
};
use std::collections::BTreeSet;
use store::Snapshot;

/// Returns true if the task has the data of its slot: it is running, or it is kept for a later task.
fn has_data(snapshot: &Snapshot, task: &Task) -> bool {
    let is_running = matches!(task.status.state, TaskState::Starting | TaskState::Running);
    let is_heir = task.is_active() && task.is_held_back() && !task.inherited_volumes.is_empty();
    // Each run of a job starts from scratch anyway.
    task.job_iteration.is_none() && (is_running || is_heir || task.parked.is_some() && has_node(snapshot, task))
}

fn starts_first(spec: &ServiceSpec) -> bool {
    spec.update.as_ref().is_some_and(|config| config.order == UpdateOrder::StartFirst)
        && !OnNodeLoss::is_explicit_wait(spec)
}

/// Returns true if the update or rollback in progress starts each new task before it stops the old one.
fn replaces_start_first(service: &Service) -> bool {
    effective_config(service).order == UpdateOrder::StartFirst
}

fn list<'a>(paths: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let paths: BTreeSet<&str> = paths.into_iter().collect();
    let paths: Vec<&str> = paths.into_iter().take(limits::STATUS_ANONYMOUS_VOLUMES_MAX).collect();
    (!paths.is_empty()).then(|| paths.join(", "))
}

/// Describes the data outside named volumes, if there is any.
fn places<'a>(sources: impl IntoIterator<Item = &'a DataSource>) -> Option<String> {
    let (mut volumes, mut binds) = (Vec::new(), Vec::new());
    for source in sources {
        match source {
            DataSource::Anonymous(path) => volumes.push(path.as_str()),
            DataSource::Bind(path) => binds.push(path.as_str()),
            DataSource::Volume(_) => {}
        }
    }
    let volumes = list(volumes).map(|paths| format!("anonymous volumes ({paths})"));
    let binds = list(binds).map(|paths| format!("bind mounts ({paths})"));
    [volumes, binds].into_iter().flatten().reduce(|first, second| format!("{first} and {second}"))
}

/// Returns a warning if the new spec of `service` would replace or remove existing tasks without keeping their
/// anonymous volumes. Agents report those volumes, because a manager's own engine may not have the image that declares
/// them.
pub fn warning(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let (spec, cache) = (&service.spec, SpecMatchCache::default());
    let is_scaled_down = service.previous_spec.as_ref().is_some_and(|before| before.replicas() > spec.replicas());
    let overlaps = replaces_start_first(service) || service.active_canary().is_some();
    let is_discarded = |task: &&Task| {
        let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
        let can_pass_on = node.is_some() && !task.anonymous_volumes().is_empty();
        let may_stay = node.is_some_and(|node| spec.task.is_allowed_on(node));
        let is_compose = service.progress.data.is_compose;
        let is_kept = is_compose && spec.mode.has_single_slot() && service.active_canary().is_none();
        let is_passed_on = || may_stay && !overlaps && (is_compose || is_same_container(&task.spec, &spec.task));
        let has_places = || task.anonymous_volumes().keys().all(|path| spec.task.allows_anonymous_volume(path));
        let is_inherited = || can_pass_on && (is_kept || is_passed_on()) && has_places();
        !cache.is_up_to_date(snapshot, service, task) && !is_inherited()
            || is_scaled_down && (!can_pass_on || is_disposable(service))
    };
    let tasks = snapshot.tasks_of_service(&service.id).map(AsRef::as_ref);
    let tasks = tasks.filter(|task| has_data(snapshot, task) && !anonymous_paths(task).is_empty());
    let paths = list(tasks.filter(is_discarded).flat_map(anonymous_paths))?;
    Some(format!(
        "service {}: this update discards the data in {paths}, because the affected tasks do not pass their anonymous \
         volumes on. To keep such data in later updates, mount a named volume at each path",
        spec.name,
    ))
}

/// Returns the warnings about slots whose new task has to start on another node than their bind mounts. `service` has
/// the new spec, and `base` is the state before the update.
pub fn bind_warnings(base: &Snapshot, service: &Service) -> Vec<String> {
    bounded(displaced(base, service), "task would leave its data behind", "tasks would leave their data behind")
}

/// Predicts [`bind_warnings`] without a dry run, which is too expensive for every update and ends before a promotion.
fn displaced(base: &Snapshot, service: &Service) -> BTreeSet<String> {
    let (spec, mut lines) = (&service.spec, BTreeSet::new());
    if spec.replicas().is_none() || spec.task.data_binds().next().is_none() {
        return lines;
    }
    let canaries = service.active_canary().and_then(|_| CanaryPolicy::of(spec)).map_or(0, |policy| policy.count);
    let (slots, cache, ports) = (slot::load(base, &service.id), SpecMatchCache::default(), service.host_ports());
    let (mut view, mut locator) = (kept_places::view(base), VolumeLocator::new(base));
    let tasks = base.tasks_of_service(&service.id).map(AsRef::as_ref);
    let mut spread = TaskDistribution::of(tasks, service.spec_version, service.meta.updated_at);
    for (index, slot) in (0..SLOTS_CHECKED_MAX).zip(slots.values().filter(|slot| slot.is_occupied())) {
        let Some(old) = started(slot).next() else { continue };
        let mut stopping: Vec<&Task> = slot.present().filter(|i| i.is_wanted()).map(|i| i.task.as_ref()).collect();
        let is_replaced = !stopping.is_empty() && stopping.iter().all(|task| !cache.is_up_to_date(base, service, task));
        if !is_replaced {
            continue;
        }
        let has_canary = index < canaries;
        if has_canary || replaces_start_first(service) {
            stopping.retain(|task| task.id != old.id);
        }
        let held = HeldResources::by(stopping.iter().copied());
        let vacated = || stopping.iter().filter_map(|task| task.node_id.as_ref());
        vacated().for_each(|id| spread.subtract(id));
        let next = Task { spec: spec.task.clone(), host_ports: ports.clone(), node_id: None, ..old.clone() };
        let ties = Ties::of(&mut locator, service, (slot, None), &next);
        // All canaries run at the same time, so each one takes room from the next.
        let placed = match has_canary {
            true => ties.place(&mut view, &next, &mut spread, &held),
            false => ties.place(&mut view.clone(), &next, &mut spread.clone(), &held),
        };
        vacated().filter(|_| !has_canary).for_each(|id| spread.add(id));
        for assignment in placed.assignments {
            lines.extend(newly_left(&next, &ties.left_behind(base, &assignment.node), &old.data().left_behind));
        }
    }
    lines
}

/// Returns a dry run's warnings about slots that end up on another node than their data. `base` is the state before
/// the change, and `end` the final state.
pub fn relocation_warnings<'a>(
    base: &Snapshot,
    end: &Snapshot,
    affected: impl Iterator<Item = &'a ServiceId>,
) -> Vec<String> {
    let mut lines = BTreeSet::new();
    for service in affected.filter_map(|id| end.service(id)) {
        let slots = slot::load(base, &service.id);
        if service.active_canary().is_some() {
            lines.extend(displaced(base, service));
        }
        // Until the promotion, the stable task has the slot's data.
        let is_stable = |task: &&Task| base.service(&service.id).is_none_or(|before| !before.is_canary(task));
        for task in end.tasks_of_service(&service.id).filter(|task| task.should_run() && !service.is_canary(task)) {
            let old = slots.get(&task.slot_key()).and_then(|slot| started(slot).find(is_stable));
            let known = old.map_or(&[][..], |old| &old.data().left_behind);
            let moves = old.filter(|old| old.has_local_volumes()).and_then(refusal).unwrap_or_default();
            lines.extend(newly_left(task, &task.data().left_behind, known).into_iter().map(|line| line + &moves));
        }
    }
    bounded(lines, "task would leave its data behind", "tasks would leave their data behind")
}

/// Returns a dry run's warnings about slots that do not move now, but whose next task cannot return to their data after
/// the change. `base` is the state before the change, and `end` the final state.
pub fn next_start_warnings(base: &Snapshot, end: &Snapshot) -> Vec<String> {
    let (mut lines, mut locator) = (BTreeSet::new(), VolumeLocator::new(end));
    for service in end.services().filter(|service| !service.spec.mode.is_global() && !service.spec.mode.is_job()) {
        let Some(before) = base.service(&service.id) else { continue };
        if !end.tasks_of_service(&service.id).any(|task| !unmanaged_data(service, task).is_empty()) {
            continue;
        }
        for slot in slot::load(end, &service.id).values() {
            let Some((task, node)) = started(slot).next().and_then(|task| Some((task, task.node_id.as_ref()?))) else {
                continue;
            };
            let known = obstacles(base, before, node);
            let obstacle = obstacles(end, service, node).into_iter().find(|obstacle| !known.contains(obstacle));
            let Some(obstacle) = obstacle else { continue };
            let spec = if task.should_run() { &task.spec } else { &service.spec.task };
            let ties = Ties::of(&mut locator, service, (slot, None), &Task { spec: spec.clone(), ..task.clone() });
            let places = places(ties.data().filter(|(on, _)| *on == node).map(|(_, source)| source));
            if let Some(places) = places.filter(|_| !waits_for(end, service, &ties, node)) {
                let is_moved = is_drained(end, node) && pinned_volumes(task, service).next().is_some();
                let moves = is_moved.then(|| refusal(task)).flatten().unwrap_or_default();
                lines.insert(lost_at_next_start(task, &places, node_name(base, node), obstacle) + &moves);
            }
        }
    }
    bounded(lines, "task loses its data at its next start", "tasks lose their data at their next start")
}

fn is_drained(snapshot: &Snapshot, id: &NodeId) -> bool {
    snapshot.node(id).is_some_and(|node| node.spec.availability == Availability::Drain)
}

/// Describes each reason why the node takes no new task of the service.
fn obstacles(snapshot: &Snapshot, service: &Service, id: &NodeId) -> Vec<&'static str> {
    let Some(node) = snapshot.node(id) else { return vec!["is not in the swarm"] };
    let all = [
        (node.spec.availability == Availability::Pause, "is paused"),
        (node.spec.availability == Availability::Drain, "is drained"),
        (is_down(Some(node)), "is down"),
        (!service.spec.task.is_allowed_on(node), "does not meet the service's constraints"),
    ];
    all.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}

/// Returns true if the slot's next task waits for the node, and its volumes do not leave that on their own.
fn waits_for(snapshot: &Snapshot, service: &Service, ties: &Ties, node: &NodeId) -> bool {
    let is_restored = is_down(snapshot.node(node)) && on_node_loss(snapshot, service) == OnNodeLoss::Restore;
    let is_moved = is_drained(snapshot, node) && bound_paths(snapshot, service).is_empty();
    ties.required_node() == Some(node) || ties.is_blocked() && !is_moved && !is_restored
}

fn lost_at_next_start(task: &Task, places: &str, node: &str, obstacle: &str) -> String {
    let starts = match task.parked {
        None => "restarts",
        Some(Parked::Asleep) => "wakes",
        Some(Parked::Stopped | Parked::Surplus) => "returns in a scale-up",
    };
    format!(
        "{}.{} loses the data in its {places} if it {starts} while node {node} {obstacle}: it would start on another \
         node, and the data stays on node {node}",
        task.service_name, task.slot
    )
}

fn left_behind(task: &Task, places: &str, node: &str) -> String {
    format!(
        "{}.{} would start on another node without the data in its {places}, which stays on node {node}",
        task.service_name, task.slot
    )
}

/// Describes the data in a task's record that is not `known` from its predecessor, with one line for each node.
fn newly_left(task: &Task, record: &[LeftData], known: &[LeftData]) -> Vec<String> {
    let new = || record.iter().filter(|data| !known.contains(data));
    let line = |node: &String| {
        Some(left_behind(task, &places(new().filter(|d| d.hostname == *node).map(|d| &d.source))?, node))
    };
    new().map(|data| &data.hostname).collect::<BTreeSet<_>>().into_iter().filter_map(line).collect()
}

/// Returns the end of a warning about a task whose image declares volumes. Their files keep its named volumes from moving.
fn refusal(task: &Task) -> Option<String> {
    let is_hidden = |path: &&str| task.spec.mount_at(path).is_none() && !task.data().kept_volumes.contains_key(*path);
    let paths = list(anonymous_paths(task).into_iter().filter(is_hidden))?;
    Some(format!("; unless that node is down, files in {paths} prevent the move, and the task stays there"))
}

/// Returns the warnings for a move or restore that takes tasks to another node.
pub fn operation_warnings(snapshot: &Snapshot, operation: &VolumeOperation) -> Vec<String> {
    if !operation.is_in_progress() || operation.target.is_none() || operation.target == operation.source {
        return Vec::new();
    }
    let tasks = tasks_with_data(snapshot, operation).into_iter();
    let is_restored = |source: &DataSource| {
        let mut roots = operation.volumes.keys().filter_map(|name| name.host_path());
        matches!(source, DataSource::Bind(path) if roots.any(|root| std::path::Path::new(path).starts_with(root)))
    };
    let lines = tasks.filter_map(|task| {
        let places =
            places(unmanaged_data(snapshot.service(&task.service_id)?, task).iter().filter(|own| !is_restored(own)))?;
        Some(
            left_behind(task, &places, node_name(snapshot, task.node_id.as_ref()?))
                + &refusal(task).unwrap_or_default(),
        )
    });
    bounded(lines.collect::<BTreeSet<_>>(), "task would leave its data behind", "tasks would leave their data behind")
}

/// Returns the lines of `service why` about the data outside named volumes.
pub fn explain(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    let all: Vec<&Task> = snapshot.tasks_of_service(&service.id).map(AsRef::as_ref).collect();
    let tasks = all.iter().copied().filter(|task| has_data(snapshot, task) && !is_disposable(service));
    let records = all.iter().filter(|task| task.should_run()).flat_map(|task| {
        let (name, slot) = (&task.service_name, task.slot);
        task.data().left_behind.iter().map(move |data| {
            format!("{name}.{slot} started without its data: {} is on node {}", data.source, data.hostname)
        })
    });
    let mut lines =
        bounded(records.collect::<BTreeSet<_>>(), "task started without its data", "tasks started without their data");
    let Some(places) = places(&tasks.clone().flat_map(|task| unmanaged_data(service, task)).collect::<BTreeSet<_>>())
    else {
        return lines;
    };
    if !bound_paths(snapshot, service).is_empty() {
        lines.push(format!(
            "the data in {places} is not moved, so the task waits if its node cannot run it; use \
         named volumes or relative paths to prevent this"
        ));
    } else if !service.spec.mode.is_global() {
        lines.push(format!(
            "the data in {places} is neither backed up nor moved: tasks return to their node and are not rebalanced, \
             but start elsewhere without that data if the node cannot run them; use named volumes to prevent this"
        ));
    }
    let has_rollouts = service.spec.task.payloads().next().is_some();
    let overlaps = starts_first(&service.spec) || CanaryPolicy::of(&service.spec).is_some();
    if has_rollouts && overlaps && tasks.clone().any(|task| !task.anonymous_volumes().is_empty()) {
        lines.push(
            "new secret or config data replaces the tasks without their anonymous volumes, because old and new tasks \
             run together"
                .into(),
        );
    }
    let in_use: BTreeSet<_> =
        all.iter().filter(|task| task.should_run()).flat_map(|task| task.anonymous_volumes().values()).collect();
    let earlier =
        all.iter().filter(|task| has_node(snapshot, task) && is_same_container(&task.spec, &service.spec.task));
    let unused = earlier.flat_map(|task| {
        let volumes = task.anonymous_volumes().iter().filter(|(_, name)| !in_use.contains(name));
        volumes.filter_map(move |(path, name)| {
            let node = node_name(snapshot, task.node_id.as_ref()?);
            Some(format!("an earlier task's data in {path} is kept in anonymous volume {name} on node {node}"))
        })
    });
    lines.extend(bounded(unused.collect::<BTreeSet<_>>(), "anonymous volume is kept", "anonymous volumes are kept"));
    lines
}
