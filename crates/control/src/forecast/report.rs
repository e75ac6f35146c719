//! The report of a run of the loops: what is different from what would happen anyway.

use super::run::Course;
use super::{Action, Ends, Forecast, Landing, Options, ServiceForecast, Step, Unplaced, agents, describe};
use crate::change::service::warning;
use crate::group::majority;
use crate::volumes;
use crate::words::several;
use model::{Mode, NodeId, NodeState, Role, Service, ServiceId, Task, TaskState, UpdateState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Object, ObjectId, Snapshot, Transaction};

/// The report of a course, without what would happen anyway.
pub(super) fn compare(
    base: &Snapshot,
    transactions: &[Transaction],
    anyway: &Course,
    mut course: Course,
    options: &Options,
) -> Forecast {
    let (steps, left_out) = without(std::mem::take(&mut course.records.steps), &anyway.records.steps);
    let moves = |s: &Service| {
        let waits = || course.end.service(&s.id).is_some_and(|s| s.progress.rebalance.is_some());
        steps.iter().any(|step| step.action == Action::Move && step.service == s.spec.name.as_str()) || waits()
    };
    let objects = describe::objects(base, &course.changed, transactions, moves);
    let concerned = concerned(base, anyway, &course, &steps, transactions);
    let known = unplaced(&anyway.end);
    let unplaced: Vec<Unplaced> = unplaced(&course.end).into_iter().filter(|u| !known.contains(u)).collect();
    let services: Vec<ServiceForecast> =
        concerned.iter().map(|(id, name)| of_service(base, &course, id, name.clone())).collect();
    let mut notes = Notes::default();
    notes.assumptions(&steps);
    notes.left_out(&left_out);
    notes.limits(&course, &steps, known.len());
    notes.services(&course.end, &concerned, &services);
    notes.managers(base, &course.changed);
    notes.ports(base, transactions);
    let (kept, mut warnings) = volumes::forecast([base, &course.changed, &course.end], transactions, concerned.keys());
    notes.0.extend(kept);
    // `unplaced` omits the tasks that wait without the change too.
    warnings.extend(volumes::waiting(&course.end, |task| {
        (options.land_all || concerned.contains_key(&task.service_id)) && known.contains(&as_unplaced(task))
    }));
    let updated = concerned.keys().filter_map(|id| course.end.service(id));
    warnings.extend(updated.filter_map(|service| crate::anonymous_volumes::warning(base, service)));
    Forecast {
        changes: !objects.is_empty() || !steps.is_empty(),
        objects,
        unplaced,
        landing: landing(&course.end, (!options.land_all).then_some(&concerned)),
        ends: course.ends,
        steps,
        services,
        notes: notes.0,
        warnings,
    }
}

/// The steps that are not in `anyway`, and those that are.
fn without(steps: Vec<Step>, anyway: &[Step]) -> (Vec<Step>, Vec<Step>) {
    let mut left: BTreeMap<&Step, usize> = BTreeMap::new();
    anyway.iter().for_each(|s| *left.entry(s).or_default() += 1);
    let is_new = |step: &Step| match left.get_mut(step).filter(|n| **n > 0) {
        Some(n) => {
            *n -= 1;
            false
        }
        None => true,
    };
    let mut is_new = is_new;
    steps.into_iter().partition(|s| is_new(s))
}

/// The services that something happens to, and their names.
fn concerned(
    base: &Snapshot,
    anyway: &Course,
    course: &Course,
    steps: &[Step],
    transactions: &[Transaction],
) -> BTreeMap<ServiceId, String> {
    let named: BTreeSet<&str> = steps.iter().map(|s| s.service.as_str()).collect();
    let changed: BTreeSet<ServiceId> = transactions
        .iter()
        .flat_map(|t| &t.changes)
        .filter_map(|c| match c {
            Change::Put(Object::Service(s)) => Some(s.id.clone()),
            Change::Remove(ObjectId::Service(id)) => Some(id.clone()),
            _ => None,
        })
        .collect();
    let all = base.services().chain(course.end.services());
    // One that loses a task for which there is no other node takes no step at all.
    let is_concerned = |s: &&Arc<Service>| {
        let runs = |c: &Course| c.records.running.get(&s.id).cloned();
        named.contains(s.spec.name.as_str()) || changed.contains(&s.id) || runs(anyway) != runs(course)
    };
    all.filter(is_concerned).map(|s| (s.id.clone(), s.spec.name.to_string())).collect()
}

fn of_service(base: &Snapshot, course: &Course, id: &ServiceId, name: String) -> ServiceForecast {
    let (wanted_before, wanted_after) = (wanted(base, id), wanted(&course.end, id));
    let is_job = [base, &course.end].iter().filter_map(|s| s.service(id)).any(|s| s.spec.mode.is_job());
    let promised = if is_job { 0 } else { wanted_before.min(wanted_after) };
    let nothing = vec![(Duration::ZERO, 0)];
    let running = course.records.running.get(id).unwrap_or(&nothing);
    let ends = running.iter().skip(1).map(|(at, _)| *at).chain([course.records.over]);
    let dips = running.iter().zip(ends).filter(|((_, n), _)| *n < promised);
    ServiceForecast {
        service: name,
        wanted_before,
        wanted_after,
        least_running: running.iter().map(|(_, n)| *n).min().unwrap_or(0),
        dip: dips.map(|((from, _), to)| to.saturating_sub(*from)).sum(),
    }
}

fn wanted(snapshot: &Snapshot, id: &ServiceId) -> u64 {
    match snapshot.service(id).map(|s| &s.spec.mode) {
        None => 0,
        Some(Mode::Replicated { replicas }) => *replicas,
        Some(Mode::ReplicatedJob { total_completions, .. }) => *total_completions,
        Some(Mode::Global | Mode::GlobalJob) => {
            let mut nodes: BTreeSet<&NodeId> = BTreeSet::new();
            let wanted = snapshot.tasks_of_service(id).filter(|t| t.is_wanted());
            nodes.extend(wanted.filter_map(|t| t.for_node.as_ref().or(t.node_id.as_ref())));
            nodes.len() as u64
        }
    }
}

fn unplaced(snapshot: &Snapshot) -> BTreeSet<Unplaced> {
    snapshot.unplaced_tasks().map(|task| as_unplaced(task)).collect()
}

fn as_unplaced(task: &Task) -> Unplaced {
    Unplaced { service: task.service_name.to_string(), slot: task.slot, reason: task.status.err.clone() }
}

/// What runs (or is to run) where, of these services or of all.
fn landing(end: &Snapshot, of: Option<&BTreeMap<ServiceId, String>>) -> Vec<Landing> {
    let mut landing: Vec<Landing> = end
        .nodes()
        .filter_map(|node| {
            let mut tasks: BTreeMap<String, u64> = BTreeMap::new();
            for task in end.tasks_on_node(&node.id) {
                if task.is_active() && of.is_none_or(|of| of.contains_key(&task.service_id)) {
                    *tasks.entry(task.service_name.to_string()).or_default() += 1;
                }
            }
            let land = Landing { node: node.id.clone(), hostname: describe::node_name(node), tasks };
            (!land.tasks.is_empty()).then_some(land)
        })
        .collect();
    landing.sort_by(|a, b| (&a.hostname, &a.node).cmp(&(&b.hostname, &b.node)));
    landing
}

/// What else is worth knowing.
#[derive(Default)]
struct Notes(Vec<String>);

// === impl Notes ===

impl Notes {
    fn assumptions(&mut self, steps: &[Step]) {
        if steps.iter().any(|s| s.action != Action::UpdateStatus) {
            self.0.push(format!(
                "it is taken that images are there and that what is started runs well: a task runs {:?} after it was given \
                 to its node (with a health check: an interval later), stops within {:?}, and one of a job ends {:?} \
                 after it began",
                agents::PREPARE + agents::START,
                agents::STOP,
                agents::JOB
            ));
        }
    }

    fn left_out(&mut self, steps: &[Step]) {
        if steps.is_empty() {
            return;
        }
        let services: BTreeSet<&str> = steps.iter().map(|s| s.service.as_str()).collect();
        let services: Vec<&str> = services.into_iter().collect();
        let services = services.join(", ");
        self.0.push(match steps.len() {
            1 => format!("1 step of {services} happens anyway and is left out"),
            n => format!("{n} steps of {services} happen anyway and are left out"),
        });
    }

    fn limits(&mut self, course: &Course, steps: &[Step], unplaced: usize) {
        match course.records.omitted {
            0 => {}
            1 => self.0.push("1 more step follows and is left out".into()),
            n => self.0.push(format!("{n} more steps follow and are left out")),
        }
        match unplaced {
            _ if steps.is_empty() => {}
            0 => {}
            1 => self.0.push("1 task has no node as it is".into()),
            n => self.0.push(format!("{n} tasks have no node as it is")),
        }
        if matches!(course.ends, Ends::TooLarge(_) | Ends::TooMuchWork(_)) {
            self.0.push("the change is too large to be followed to its end; what is shown is its beginning".into());
        }
    }

    fn services(&mut self, end: &Snapshot, concerned: &BTreeMap<ServiceId, String>, of: &[ServiceForecast]) {
        for (id, forecast) in concerned.keys().zip(of) {
            let Some(service) = end.service(id) else { continue };
            let name = &forecast.service;
            let state = service.current_update().map(|u| u.state);
            if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
                self.0.push(format!("the update of {name} is paused: nothing replaces its tasks until it is updated"));
            }
            let failed = end
                .tasks_of_service(id)
                .filter(|t| matches!(t.status.state, TaskState::Failed | TaskState::Rejected))
                .filter(|t| t.spec.means_the_same_as(&service.spec.task))
                .count();
            if failed > 0 {
                let tasks = several(failed, "task", "tasks");
                self.0.push(format!("{tasks} of {name} failed as it is to be: more of them may"));
            }
        }
    }

    fn ports(&mut self, base: &Snapshot, transactions: &[Transaction]) {
        for change in transactions.iter().flat_map(|t| &t.changes) {
            if let Change::Put(Object::Service(service)) = change {
                self.0.extend(warning(&service.spec, base.service(&service.id).map(|before| &before.spec)));
            }
        }
    }

    /// A swarm that has lost its quorum cannot do what is forecast.
    fn managers(&mut self, base: &Snapshot, changed: &Snapshot) {
        let managers = |s: &Snapshot| s.nodes().filter(|n| n.spec.role == Role::Manager).count();
        let up = |s: &Snapshot| {
            let ready = |n: &&Arc<model::Node>| n.spec.role == Role::Manager && n.status.state == NodeState::Ready;
            s.nodes().filter(ready).count()
        };
        let (all, left) = (managers(changed), up(changed));
        let needed = majority(all);
        if left < up(base) && left < needed {
            let (all, needed) = (several(all, "manager", "managers"), several(needed, "is", "are"));
            self.0.push(format!(
                "{left} of {all} would be left, {needed} needed: nothing of this would happen before enough of them are back"
            ));
        }
    }
}
