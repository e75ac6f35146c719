//! One run for one service: load its slots, let each loop edit them, place what needs a node, write it down.

use crate::after::{self, Turn};
use crate::context::Context;
use crate::dirty::Meanings;
use crate::endpoint::missing_ports;
use crate::plan::{Group, Planner};
use crate::slot::{self, Slots, Stop};
use crate::{cron, global, grants, job, place, reaper, rebalance, replicated, restart, update, volumes};
use model::{Mode, Service, ServiceId};
use std::cell::OnceCell;
use std::time::Duration;
use store::Check;

/// After so long a service asks again for published ports that another one has.
const PORTS_RETRY: Duration = Duration::from_secs(10);

/// Plans what the service needs.
pub(crate) fn reconcile(planner: &mut Planner<'_>, id: &ServiceId) {
    if planner.is_full() {
        return planner.wake(id, planner.now);
    }
    let snapshot = planner.snapshot;
    let mut slots = slot::load(snapshot, id);
    if !volumes::learn(planner, id, &slots) {
        return planner.wake(id, planner.now);
    }
    let more = match snapshot.service(id) {
        Some(service) => reconcile_present(planner, service, &mut slots),
        None => {
            slots.values_mut().flat_map(|s| &mut s.items).for_each(|i| i.stop(Stop::Remove));
            reaper::reap_all(snapshot, &mut slots);
            false
        }
    };
    if write_down(planner, id, slots) || more {
        planner.wake(id, planner.now);
    }
}

/// True when there is more to do than fits.
fn reconcile_present(planner: &mut Planner<'_>, service: &Service, slots: &mut Slots) -> bool {
    let turn = after::turn(planner.snapshot, service);
    let seen = match &turn {
        Turn::Over(seen) | Turn::AsBefore(seen) => seen,
        Turn::None | Turn::Held(_) => service,
    };
    if let Turn::Held(_) = turn {
        after::forget_outdated(planner.snapshot, service, slots);
    }
    let (more, changed) = bring_about(planner, seen, slots, &turn);
    let changed = match turn {
        Turn::AsBefore(_) => changed.map(|changed| after::noted(service, changed)),
        Turn::Over(over) => changed.or(Some(over)),
        Turn::None | Turn::Held(_) => changed,
    };
    if let Some(service) = changed {
        grants::check_given(planner, &service);
        planner.update(service);
    }
    more
}

/// Does what the service says. True when there is more to do than fits; and the service, when it changes.
fn bring_about(planner: &mut Planner<'_>, seen: &Service, slots: &mut Slots, turn: &Turn) -> (bool, Option<Service>) {
    let snapshot = planner.snapshot;
    // Newer data of secrets and configs waits with the rest.
    let mut changed = if matches!(turn, Turn::AsBefore(_)) { None } else { grants::pin(snapshot, seen, slots) };
    let due = cron::advance(snapshot, changed.as_ref().unwrap_or(seen), slots, planner.now);
    changed = due.service.or(changed);
    let service = changed.as_ref().unwrap_or(seen);
    let endpoint = planner.given.endpoint(snapshot, service);
    if endpoint != service.endpoint {
        changed = Some(Service { endpoint, ..service.clone() });
    }
    let service = changed.as_ref().unwrap_or(seen);
    if missing_ports(service).next().is_some() {
        // Whoever has them may give them up.
        let at = planner.now.plus(PORTS_RETRY);
        planner.wake(&seen.id, at);
    }
    let mut context = Context {
        snapshot,
        now: planner.now,
        service,
        room: planner.room(),
        wakes: due.wake_at.into_iter().collect(),
        runs: job::runs(snapshot, service, slots),
        canary: planner.canary,
        meanings: Meanings::default(),
        held: if let Turn::Held(why) = turn { Some(why) } else { None },
        inherited: OnceCell::new(),
    };
    let (more, updated) = run_loops(&mut context, slots, planner);
    context.wakes.iter().for_each(|at| planner.wake(&seen.id, *at));
    (more, updated.or(changed))
}

/// True when there is more to do than fits; and the service, when it changes.
fn run_loops(context: &mut Context<'_>, slots: &mut Slots, planner: &mut Planner<'_>) -> (bool, Option<Service>) {
    grants::refresh(context, slots);
    let more = match context.service.spec.mode {
        Mode::Replicated { .. } => replicated::scale(context, slots),
        Mode::Global => global::follow(context, slots),
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => job::follow(context, slots),
    };
    restart::replace(context, slots);
    // A job is not updated: each change of it is another run.
    let rolled = if context.service.spec.mode.is_job() { None } else { update::advance(context, slots) };
    restart::promote(context, slots);
    let rolled = rolled.or_else(|| rebalance::advance(context, slots, planner));
    place::place(context, slots, planner);
    reaper::orphan(context, slots);
    reaper::reap_removed(context, slots);
    reaper::bound_history(context, slots);
    (more, rolled)
}

/// Adds the edits to the transaction, a slot at a time; true when some did not fit. What only ends goes first, and what
/// only begins goes last: whatever the loops decided, they decided as if what ends were done.
fn write_down(planner: &mut Planner<'_>, id: &ServiceId, slots: Slots) -> bool {
    let mut groups: Vec<Group> = slots.into_values().flat_map(slot::Slot::into_groups).collect();
    if groups.is_empty() {
        return false;
    }
    groups.sort_by_key(|g| g.order(planner.snapshot));
    planner.check(match planner.snapshot.service(id) {
        Some(service) => Check::Unchanged { id: id.into(), version: service.meta.version },
        None => Check::Absent { id: id.into() },
    });
    groups.into_iter().any(|group| !planner.add(group))
}
