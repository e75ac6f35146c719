//! Tells how far one service is from running its spec.

use crate::phase::{Assessment, Phase, SERVER_PATIENCE, SHORT_WAIT, has_elapsed, monitor_period};
use crate::slot_phase::{self, SlotContext};
use control::data_versions::awaits_new_data;
use control::eligibility::{Eligibility, eligibility};
use control::inactivity::Inactivity;
use control::planning::dirty::SpecMatchCache;
use control::planning::effective_config;
use control::planning::slot;
use control::traffic_ports::{entrances, serving_tasks};
use control::volume_location::hold_on;
use diagnostics::why::{RouteFault, RouteHealth};
use model::{
    CanaryPhase, Listeners, NodeId, NodeState, PortCheck, Rollout, Service, ServiceChange, Task, TaskCause, TaskState,
    Timestamp, UpdateState,
};
use std::time::Duration;
use store::Snapshot;

/// Assesses the services of one deployment.
pub struct Assessor<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) rollout: &'a Rollout,
    pub(crate) now: Timestamp,
    routes: RouteHealth<'a>,
}

fn join(faults: &[RouteFault]) -> String {
    let messages = Vec::from_iter(faults.iter().map(|fault| fault.message.as_str()));
    format!("runs, but its routes fail: {}", messages.join("; "))
}

impl<'a> Assessor<'a> {
    /// Prepares to assess services at the time `now`.
    pub fn new(snapshot: &'a Snapshot, rollout: &'a Rollout, now: Timestamp) -> Assessor<'a> {
        Assessor { snapshot, rollout, now, routes: RouteHealth::new(snapshot, now) }
    }

    pub(crate) fn has_elapsed(&self, start: Timestamp, span: Duration) -> bool {
        has_elapsed(self.now, start, span)
    }

    /// Assesses a service.
    pub fn assess(&self, service: &Service) -> Assessment {
        if service.spec.cron.is_some() {
            return Phase::Ready.into();
        }
        if service.progress.is_run_skipped {
            let (name, mut tasks) = (&service.spec.name, self.snapshot.tasks_of_service(&service.id));
            let warning = tasks.any(|task| task.status.state == TaskState::Running).then(|| {
        format!("job {name} was not interrupted, and still runs its newer version: see `swarmlite service ps {name}`")
    });
            return Assessment { warning, ..Phase::Ready.into() };
        }
        match Inactivity::of(self.snapshot, service) {
            Some(Inactivity::Stopped | Inactivity::ScaledToZero | Inactivity::Asleep) => return Phase::Ready.into(),
            Some(Inactivity::CopyWithoutData) => return Phase::Held.into(),
            _ => {}
        }
        if let Some(phase) = self.phase_of_update(service) {
            let tasks = self.snapshot.tasks_of_service(&service.id).filter(|task| self.is_recent_failure(task));
            return Assessment { failed: tasks.max_by_key(|task| task.meta.version).cloned(), ..phase.into() };
        }
        let mut worst = self.assess_slots(service);
        let is_updating = !service.spec.mode.is_job()
            && (service.current_update().is_some_and(|u| u.state.is_in_progress())
                || awaits_new_data(self.snapshot, service));
        if is_updating {
            let retries = service.progress.rollout.as_ref().is_some_and(|rollout| rollout.retries);
            // Without retries, the service's failure action decides what a failed task means.
            let is_undecided = !retries && worst.failed.is_some();
            worst.phase = if is_undecided { Phase::Starting } else { worst.phase.max(Phase::Verifying) };
        }
        if worst.phase == Phase::Ready && worst.warning.is_none() { self.assess_ports(service) } else { worst }
    }

    /// Returns the watched services that have stopped working, unless another command has updated them.
    pub(crate) fn broken_services(&self) -> impl Iterator<Item = &Service> {
        let watched = self.rollout.watched.iter().filter_map(|(name, version)| {
            self.snapshot.service_named(name).filter(|service| service.spec_version == *version)
        });
        watched.map(AsRef::as_ref).filter(|service| self.is_broken(service))
    }

    fn is_broken(&self, service: &Service) -> bool {
        let (snapshot, Assessment { phase, failed, .. }) = (self.snapshot, self.assess(service));
        let is_paused = Inactivity::of(snapshot, service).is_some_and(|reason| !reason.is_outage());
        let was_autoscaled = service.progress.scaling.last().is_some_and(|step| step.at >= self.rollout.started_at);
        let is_scaling = was_autoscaled && serving_tasks(snapshot, service).next().is_some();
        let has_held_task =
            snapshot.tasks_of_service(&service.id).any(|t| t.is_active() && hold_on(snapshot, t).is_some());
        !(phase.works() || is_paused || failed.is_none() && (is_scaling || has_held_task))
    }

    /// Returns true if no task of the service works, because its tasks keep failing or fit on no node.
    pub(crate) fn is_failing(&self, service: &Service) -> bool {
        if serving_tasks(self.snapshot, service).any(|task| task.failures == 0) {
            return false;
        }
        let has_failed = |task: &Task| {
            task.failures > 0
                || matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
                || task.status.cause == Some(TaskCause::NoSuitableNode)
        };
        let slots = slot::load(self.snapshot, &service.id);
        let mut newest = slots.values().filter(|slot| slot.is_occupied()).filter_map(slot::Slot::newest);
        match self.assess(service).phase {
            Phase::Failed(_) => true,
            phase => !phase.works() && !service.spec.mode.is_job() && newest.any(|item| has_failed(&item.task)),
        }
    }

    fn is_recent_failure(&self, task: &Task) -> bool {
        task.meta.version > self.rollout.index && matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
    }

    /// Returns the phase if the state of the service's update decides it.
    fn phase_of_update(&self, service: &Service) -> Option<Phase> {
        if service.progress.waits.is_some() {
            let is_released = control::unmet_dependency(self.snapshot, service).is_none();
            return Some(if is_released { Phase::Held } else { Phase::Waiting });
        }
        let update = service.current_update()?;
        let is_later = service.progress.rollout.as_ref().is_some_and(|own| update.spec_version > own.spec_version);
        Some(match (update.state, &update.details.canary_failure) {
            (UpdateState::Paused, _) => Phase::Failed(format!("failed: service update paused: {}", update.message)),
            (UpdateState::RollbackPaused, _) => {
                Phase::Failed(format!("failed: service rollback paused: {}", update.message))
            }
            (_, Some(reason)) if is_later => Phase::Failed(format!("was rolled back: its canaries failed: {reason}")),
            (UpdateState::RollbackStarted, _) if is_later && !self.rollout.policy.rolls_back_stack => Phase::Starting,
            (UpdateState::RollbackStarted | UpdateState::RollbackCompleted, _) if is_later => {
                Phase::Failed("was rolled back to its previous spec".to_owned())
            }
            _ => match (service.active_canary()?.running_since, update.details.canary_phase) {
                (Some(_), Some(CanaryPhase::Analyzing)) => Phase::Held,
                (Some(since), _) if self.has_elapsed(since, monitor_period(service)) => Phase::AwaitingPromotion,
                (Some(_), _) => Phase::Verifying,
                (None, _) => Phase::Starting,
            },
        })
    }

    fn assess_slots(&self, service: &Service) -> Assessment {
        let (snapshot, spec, specs) = (self.snapshot, &service.spec, SpecMatchCache::default());
        let is_eligible = |node: &NodeId| eligibility(snapshot, node, &spec.task) == Eligibility::Eligible;
        let expected = match spec.replicas() {
            Some(replicas) => replicas,
            None if spec.mode.is_global() => snapshot.nodes().filter(|node| is_eligible(&node.id)).count() as u64,
            None => spec.mode.completions(),
        };
        if expected == 0 && spec.mode.is_global() {
            let good = self.rollout.restore.as_ref().and_then(|restore| restore.services.get(&spec.name)?.as_ref());
            let had_node = good.is_some_and(|good| {
                snapshot.nodes().any(|n| eligibility(snapshot, &n.id, &good.task) == Eligibility::Eligible)
            });
            if had_node && self.rollout.policy.fails_early {
                return Phase::Failed("no longer has an eligible node: check its constraints and platform".to_owned())
                    .into();
            }
            let may_return = snapshot.nodes().any(|n| n.status.state != NodeState::Ready && spec.task.is_allowed_on(n));
            let phase = if may_return { Phase::Starting } else { Phase::Ready };
            return Assessment {
                warning: Some(format!("service {} has no eligible nodes", spec.name)),
                ..phase.into()
            };
        }
        let run = spec.mode.is_job().then(|| service.progress.job.map_or(0, |job| job.iteration));
        let slots = slot::load(snapshot, &service.id);
        let slots =
            slots.values().filter(|s| s.key.run == run && s.is_occupied() && s.key.node().is_none_or(is_eligible));
        let context = SlotContext { snapshot, rollout: self.rollout, now: self.now };
        let mut all: Vec<Assessment> = slots.map(|slot| slot_phase::assess(context, service, slot, &specs)).collect();
        all.extend((all.len() as u64 != expected).then(|| Phase::Starting.into()));
        let failing = all.iter().filter(|slot| slot.failed.is_some()).count() as u64;
        let tolerated = expected * u64::from(effective_config(service).max_failure_ratio_ppm) / 1_000_000;
        if self.rollout.policy.rolls_back_stack && (1..=tolerated).contains(&failing) && failing < expected {
            all.retain(|slot| slot.failed.is_none());
            let warning =
                format!("{failing} of {expected} tasks of service {} fail, which max_failure_ratio allows", spec.name);
            all.push(Assessment { warning: Some(warning), ..Phase::Ready.into() });
        }
        all.into_iter().max_by(|a, b| a.phase.cmp(&b.phase)).unwrap_or(Phase::Ready.into())
    }

    /// Assesses a service whose tasks all run. A first task, and one that no update replaced, had no port check.
    fn assess_ports(&self, service: &Service) -> Assessment {
        let tasks = || serving_tasks(self.snapshot, service).filter_map(|t| Some((t, t.status.listeners.as_deref()?)));
        let fault = |check: &PortCheck| tasks().find_map(|(task, listeners)| Some((task, check.fault(listeners)?)));
        let is_young = |task: &Task, age: Duration| {
            !self.has_elapsed(task.status.running_at.unwrap_or_default().min(task.meta.updated_at), age)
        };
        let required = service.progress.rollout.as_ref().and_then(|rollout| rollout.port_check.as_ref());
        if let Some((task, fault)) = required.and_then(fault) {
            let is_old = task.meta.version <= self.rollout.index;
            let is_certain = is_old || fault.patience().is_some_and(|patience| !is_young(task, patience));
            return if is_certain { Phase::Failed(format!("failed: {fault}")) } else { Phase::Starting }.into();
        }
        // A database can fail on its files long after its process has started, but before it listens.
        let had_listener = service.progress.rollout.as_ref().is_some_and(|rollout| rollout.had_listener);
        let opens_data = |(task, listeners): (&Task, &Listeners)| {
            let patience = SERVER_PATIENCE.min(self.rollout.timeout / 2);
            task.writes_data() && listeners.ports.is_empty() && is_young(task, patience)
        };
        if self.rollout.policy.checks_routes && had_listener && tasks().any(opens_data) {
            return Phase::Starting.into();
        }
        let own = self.routes.task_faults(service);
        if !own.is_empty() {
            let is_provisional = own.iter().all(|fault| fault.is_provisional);
            return if is_provisional { Phase::Starting } else { Phase::Failed(join(&own)) }.into();
        }
        let published = entrances(&service.spec).into_iter().filter(|(entrance, _)| !entrance.is_route());
        let other_ports = entrances(&service.spec).into_values().flatten().collect();
        let closed =
            fault(&PortCheck { ports: published.map(|(_, port)| port).collect(), other_ports, ..PortCheck::default() });
        let is_new = self.rollout.services.get(&service.spec.name) == Some(&ServiceChange::Created);
        let may_be_loading = tasks().any(|(task, listeners)| listeners.ports.is_empty() && is_young(task, SHORT_WAIT));
        if self.rollout.policy.checks_routes
            && is_new
            && may_be_loading
            && closed.is_some_and(|(_, f)| f.patience().is_none())
        {
            return Phase::Starting.into();
        }
        let of_proxies = self.routes.faults(service);
        let phase = if of_proxies.is_empty() { Phase::Ready } else { Phase::Unrouted(join(&of_proxies)) };
        let name = &service.spec.name;
        let warning = closed.map(|(_, fault)| format!("a published port of service {name} has no listener: {fault}"));
        Assessment { warning, ..phase.into() }
    }
}
