//! The control loops: what turns intent into assignments, and keeps it so.
//!
//! **Owns** the orchestrators of all modes (replicated, global, jobs and their schedules), the updater, the restart supervisor,
//! the reaper, the scheduler and the constraint enforcer, and what becomes of the data of secrets and configs ([`grants`]), all
//! as one pure function of a snapshot: [`reconcile`]. It is level-triggered: it looks at how things are and not at what happened,
//! and how far an update or a schedule has come, since when a task waits and how often it failed is read from the store. From
//! intent to assignment is one commit. [`driver`] is the shell that runs it on the leader. And, also as pure functions, the meaning
//! of what users ask for ([`change`]), who manages the swarm ([`autopilot`], [`membership`]), and when the nodes get other
//! keys ([`gossip_keys`], [`tunnel_keys`]).
//!
//! **Must never** do I/O outside the driver, read a clock, roll dice that it was not handed, or keep progress in memory.
//!
//! A plan enters the log in the term of the leader that made it, or never ([`driver::run`]), so a leader's plans know all that those
//! of the leaders before it have brought about. A proposal whose outcome was unknown may still be applied late, and others
//! write at any time. Every plan is therefore safe to apply twice or never: it checks the version of the service, of each node it
//! places a task on and of each task it changes, and the id of a new task is derived from what it follows ([`next_task_id`]), so
//! that the same replacement is never made twice.

#![forbid(unsafe_code)]

pub mod anonymous_volumes;
pub mod authenticators;
pub mod autopilot;
pub mod certificate_health;
pub mod certificate_use;
pub mod certificates;
pub mod change;
pub mod data_versions;
pub mod driver;
pub mod dry_run;
pub mod gossip_keys;
pub mod key_ring;
pub mod membership;
pub mod renewal;
pub mod routing;
pub mod scheduler;
pub mod tunnel_keys;
pub mod volumes;
pub mod why;

mod address;
mod affected;
mod context;
mod cron;
mod depends_on;
mod dirty;
mod eligibility;
mod endpoint;
mod enforce;
mod forward_auth;
mod global;
mod ingress;
mod inherit;
mod injected_bugs;
mod job;
mod placement;
mod plan;
mod plural;
mod quorum;
mod quota;
mod reaper;
mod rebalance;
mod reconciler;
mod replicated;
mod restart;
mod slot;
mod standby;
mod task_id;
mod update;
mod volume_location;

pub use affected::{ReconcileKey, affected, expand};
pub use depends_on::unmet_dependency;
pub use dirty::is_up_to_date;
pub use injected_bugs::InjectedBugs;
pub use plan::{Batch, Budget, Plan};
pub use quorum::RaftGroup;
pub use quota::check_state_quota;
pub use task_id::{TaskIdSeed, next_task_id};

use model::{ServiceId, Timestamp};
use store::Snapshot;

/// Brings what `key` names closer to what is wanted: as much as fits one transaction. Once the transaction is applied,
/// or when it is empty, nothing is left to do before [`Plan::wake_at`] unless something changes.
pub fn reconcile(snapshot: &Snapshot, key: &ReconcileKey, now: Timestamp) -> Plan {
    let batch = reconcile_services(snapshot, expand(snapshot, [key]), now, Budget::default());
    Plan { wake_at: batch.wakes.values().copied().min(), transaction: batch.transaction }
}

/// Brings several services closer to what is wanted, in one transaction, as far as the budget allows. What did not fit
/// wakes at `now`.
pub fn reconcile_services(
    snapshot: &Snapshot,
    services: impl IntoIterator<Item = ServiceId>,
    now: Timestamp,
    budget: Budget,
) -> Batch {
    reconcile_with_bugs(snapshot, services, now, budget, InjectedBugs::default())
}

/// As [`reconcile_services`], with deliberate bugs.
pub fn reconcile_with_bugs(
    snapshot: &Snapshot,
    services: impl IntoIterator<Item = ServiceId>,
    now: Timestamp,
    budget: Budget,
    bugs: InjectedBugs,
) -> Batch {
    let services: Vec<ServiceId> = services.into_iter().collect();
    if let Some(transaction) = ingress::grow(snapshot, &services, now) {
        return Batch { transaction, wakes: services.into_iter().map(|id| (id, now)).collect() };
    }
    let mut planner = plan::Planner::new(snapshot, now, budget, bugs);
    for id in services {
        reconciler::reconcile(&mut planner, &id);
    }
    data_versions::prune(&mut planner);
    volumes::prune(&mut planner);
    planner.finish()
}
