//! Services that come after others (`depends_on`): what a user has changed of them waits until those have come far enough.
//!
//! A new service gets no nodes until then. Of one that was there, the loops go on to see and to do what it was before the change, so
//! that it comes back when a node is lost, with the data, the networks and the ports that it had. It waits once for each change: what
//! has begun needs nobody any more, and neither a finished migration that was removed nor an ailing database keeps it from coming
//! back.

use crate::dirty::SpecMatchCache;
use crate::eligibility::{Eligibility, eligibility, is_down};
use crate::plural::pluralize;
use crate::slot::{self, Slot, Slots};
use model::{
    DependencyCondition, Mode, PendingChange, PortConfig, PublishMode, Service, ServiceName, ServiceProgress,
    ServiceRevision, ServiceSpec, Task, TaskState,
};
use std::collections::BTreeSet;
use store::Snapshot;

// === What a user's change brings about ===

/// Has a new service wait, or one that was changed, if it comes after others. What a rollback goes back to is what it was before all that
/// waits.
pub(crate) fn defer_change(old: Option<&Service>, new: &mut Service) {
    let earlier = old.and_then(Service::revision_before_pending_change);
    let is_same_as = |spec: &ServiceSpec| spec.task == new.spec.task && spec.endpoint == new.spec.endpoint;
    let waits = match old {
        // A schedule has its times, and waits for nothing else.
        _ if new.spec.after.is_empty() || new.spec.cron.is_some() => None,
        None => Some(PendingChange { before: None }),
        // Each change of a job is another run.
        Some(_) if new.spec.mode.is_job() => Some(PendingChange { before: None }),
        // The change was taken back.
        Some(_) if earlier.is_some_and(|earlier| is_same_as(&earlier.spec)) => {
            new.previous_spec = earlier.and_then(|earlier| earlier.previous_spec.clone());
            None
        }
        Some(old) if old.progress.waits.is_some() => {
            new.previous_spec.clone_from(&old.previous_spec);
            let mut waits = old.progress.waits.clone();
            if let Some(PendingChange { before: Some(earlier) }) = &mut waits
                && only_closes_ports(&old.spec, &new.spec)
            {
                close_ports(&mut earlier.spec, &old.spec, &new.spec);
            }
            waits
        }
        Some(old) if is_same_as(&old.spec) || only_closes_ports(&old.spec, &new.spec) => None,
        Some(old) => Some(PendingChange { before: Some(Box::new(old.clone().into())) }),
    };
    if waits.is_none() {
        clear_wait(new);
    }
    new.progress.waits = waits;
}

/// Whether a change does nothing but give up ports of all nodes. It starts nothing that could wait, and somebody else may want them.
fn only_closes_ports(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let [mut was, is] = [old, new].map(|spec| spec.endpoint.clone().unwrap_or_default());
    let kept = BTreeSet::from_iter(&is.ports);
    was.ports.retain(|port| port.mode == PublishMode::Host || kept.contains(port));
    old.task == new.task && was == is
}

/// Takes from what a service was the ports that a change gives up.
fn close_ports(earlier: &mut ServiceSpec, old: &ServiceSpec, new: &ServiceSpec) {
    let [old, new]: [BTreeSet<&PortConfig>; 2] =
        [old, new].map(|spec| spec.endpoint.iter().flat_map(|e| &e.ports).collect());
    if let Some(endpoint) = &mut earlier.endpoint {
        endpoint.ports.retain(|port| new.contains(port) || !old.contains(port));
    }
}

/// What a service was before waits for nobody, unless it was nothing.
pub(crate) fn roll_back(service: &mut Service) {
    if service.progress.waits != Some(PendingChange { before: None }) || service.spec.mode.is_job() {
        clear_wait(service);
    }
}

fn clear_wait(service: &mut Service) {
    // Tasks that were made meanwhile are not what the service says now, whatever their version.
    let min_version = service.revision_before_pending_change().map_or(0, |earlier| earlier.spec_version + 1);
    service.spec_version = service.spec_version.max(min_version);
    service.progress.waits = None;
}

// === What the loops see ===

/// How a service stands to those before it.
pub(crate) enum DependencyStatus {
    /// It waits for nobody.
    NotWaiting,
    /// It has waited, and goes on so.
    Satisfied(Service),
    /// Until its change can be made it is what it was.
    Deferred(Service),
    /// It is new, and why it waits.
    Blocked(String),
}

pub(crate) fn status(snapshot: &Snapshot, service: &Service) -> DependencyStatus {
    let Some(waits) = &service.progress.waits else { return DependencyStatus::NotWaiting };
    match (unmet_dependency(snapshot, service), &waits.before) {
        (None, _) => {
            let mut released = service.clone();
            clear_wait(&mut released);
            DependencyStatus::Satisfied(released)
        }
        (Some(why), None) => DependencyStatus::Blocked(why),
        (Some(_), Some(earlier)) => {
            let ServiceRevision { spec, spec_version, previous_spec, update_status } = earlier.as_ref().clone();
            // How many there are waits for nobody.
            let spec = ServiceSpec { mode: service.spec.mode.clone(), ..spec };
            let progress = ServiceProgress { waits: None, ..service.progress.clone() };
            DependencyStatus::Deferred(Service {
                spec,
                spec_version,
                previous_spec,
                update_status,
                progress,
                ..service.clone()
            })
        }
    }
}

/// The service as it is to be kept, after the loops have changed what it was before.
pub(crate) fn merge_deferred(service: &Service, changed: Service) -> Service {
    let (endpoint, progress) = (changed.endpoint.clone(), changed.progress.clone());
    let mut earlier = ServiceRevision::from(changed);
    if let Some(was) = service.revision_before_pending_change() {
        earlier.spec.mode.clone_from(&was.spec.mode);
    }
    // The loops may have taken it back themselves.
    let previous_spec = Some(earlier.spec.clone());
    let waits = Some(PendingChange { before: Some(Box::new(earlier)) });
    Service { endpoint, previous_spec, progress: ServiceProgress { waits, ..progress }, ..service.clone() }
}

/// What was never on a node and is not what a new service says any more goes, so that what follows waits in its place.
pub(crate) fn remove_outdated(snapshot: &Snapshot, service: &Service, slots: &mut Slots) {
    let spec_cache = SpecMatchCache::default();
    let outdated =
        |item: &slot::SlotTask| item.is_unplaced() && !spec_cache.is_up_to_date(snapshot, service, &item.task);
    for item in slots.values_mut().flat_map(|slot| &mut slot.items).filter(|item| outdated(item)) {
        item.remove();
    }
}

// === How far the others are ===

/// What the services before this one have not come to yet: for that, its change waits.
pub fn unmet_dependency(snapshot: &Snapshot, service: &Service) -> Option<String> {
    service.spec.after.iter().find_map(|(name, until)| check_dependency(snapshot, name, *until))
}

fn check_dependency(snapshot: &Snapshot, name: &ServiceName, until: DependencyCondition) -> Option<String> {
    let Some(service) = snapshot.service_named(name) else {
        return Some(format!("waits for service {name}, which is not there"));
    };
    if service.spec.cron.is_some() {
        return None;
    }
    let run = service.spec.mode.is_job().then(|| service.progress.job.map_or(0, |job| job.iteration));
    let slots = slot::load(snapshot, &service.id);
    let of_run = slots.values().filter(|slot| slot.key.run == run && slot.is_occupied());
    let spec_cache = SpecMatchCache::default();
    let is_satisfied = |slot: &Slot| {
        let has_progressed = |task: &Task| {
            let is_available = || !is_down(task.node_id.as_ref().and_then(|node| snapshot.node(node)));
            let runs =
                until == DependencyCondition::Running && task.status.state == TaskState::Running && is_available();
            runs || task.status.state == TaskState::Complete
        };
        match run {
            // What its run is made of is the job's own matter.
            Some(_) => slot.present().any(|item| has_progressed(&item.task)),
            None => slot
                .newest()
                .is_some_and(|i| has_progressed(&i.task) && spec_cache.is_up_to_date(snapshot, service, &i.task)),
        }
    };
    // Nothing new comes to a node that is paused or away.
    let can_be_satisfied = |slot: &Slot| {
        let open = |node| eligibility(snapshot, node, &service.spec.task) == Eligibility::Eligible;
        slot.key.node().is_none_or(open) || is_satisfied(slot)
    };
    let slots: Vec<&Slot> = of_run.filter(|slot| can_be_satisfied(slot)).collect();
    let satisfied = slots.iter().filter(|slot| is_satisfied(slot)).count() as u64;
    let required = match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        // A job has begun with its first task.
        Mode::ReplicatedJob { .. } | Mode::GlobalJob if until == DependencyCondition::Running => 1,
        Mode::ReplicatedJob { .. } => service.spec.mode.completions(),
        Mode::Global | Mode::GlobalJob => (slots.len() as u64).max(1),
    };
    if satisfied >= required {
        return None;
    }
    let condition = if until == DependencyCondition::Running { "runs" } else { "is done" };
    let tasks = pluralize(required, "task", "tasks");
    let has_failed = run.is_some() && !slots.is_empty() && !slots.iter().any(|slot| slot.is_wanted());
    let failure = if has_failed { "; it has failed, and is not tried again" } else { "" };
    Some(format!("waits until service {name} {condition} ({satisfied} of {tasks}{failure})"))
}
