//! The control loops, which turn the desired state into task assignments and maintain them.
//!
//! This crate contains the orchestrators for all modes (replicated, global, jobs and scheduled jobs), the updater, the
//! restart supervisor, the task reaper, the scheduler, the constraint enforcer and the rollout of new secret and config
//! data. Together they form one pure function of a snapshot, [`reconcile`]. It is level-triggered: it acts on the
//! current state, not on events, and reads all progress (updates, schedules, restart delays, failure counts) from the
//! store. A single commit both creates a service's tasks and assigns them to nodes. The `control-drivers` crate
//! runs the function on the leader. Other pure functions turn user requests into transactions (`change`), decide which
//! nodes are managers (`autopilot`, `membership`), and rotate keys (`gossip_keys`, `tunnel_keys`).
//!
//! This crate must never do I/O, read a clock, use randomness that the caller did not supply, or keep progress in
//! memory.
//!
//! A *plan* is the transaction that [`reconcile`] returns. It can enter the Raft log only during the term of the leader
//! that computed it (see `control-drivers`). Each leader therefore sees the effects of all earlier leaders' plans.
//! However, a proposal with an unknown outcome may be applied late, and other writers can commit at any time. Every
//! plan must be safe even if it is lost or proposed twice. To ensure this, the plan checks the version of the service,
//! of each node that it assigns a task to, and of each task that it changes. A new task's ID is derived from the task
//! that it replaces ([`next_task_id`]), so the same replacement is never created twice.

#![forbid(unsafe_code)]

pub mod address_demand;
pub mod allocator;
pub mod autoscale;
pub mod backup_settings;
pub mod canary;
pub mod change;
mod confinement;
pub mod eligibility;
pub mod encryption;
pub mod foreign_ports;
pub mod history;
pub mod hostnames;
pub mod http_routes;
pub mod inactivity;
mod keys;
pub mod load;
pub mod local_ports;
pub mod lost_tasks;
mod managers;
pub mod node_data;
pub mod orchestrator;
pub mod outdated_state;
pub mod planning;
pub mod port_restrictions;
pub mod rehearsal;
mod revision;
pub mod scheduler;
pub mod setup_service;
mod stack_record;
mod tls;
pub mod traffic_ports;
pub mod volume_location;
pub mod volume_moves;
pub mod volumes;

pub mod alert_kind;
pub mod alert_settings;
mod autoscale_settings;
mod images;
mod injected_bugs;
pub mod node_fault;
pub mod plural;

pub use change::quota::check_state_quota;
pub use http_routes::authenticators;
pub use http_routes::forward_auth;
pub use http_routes::route_settings;
pub use http_routes::routing;
pub use images::{needed_images, needed_with_tasks, pushed_images};
pub use injected_bugs::InjectedBugs;
pub use keys::gossip_keys;
pub use keys::key_ring;
pub use keys::tunnel_keys;
pub use managers::autopilot;
pub use managers::membership;
pub use managers::quorum::{ManagerHealth, RaftGroup, majority};
pub use node_fault::start_fault;
pub use orchestrator::data_versions;
pub use orchestrator::depends_on::unmet_dependency;
pub use orchestrator::promotion;
pub use planning::affected::{ReconcileKey, affected, expand};
pub use planning::dirty::is_up_to_date;
pub use planning::plan::{Batch, Budget, Plan};
pub use planning::task_id::{TaskIdSeed, next_task_id};
pub use stack_record::{STACK_RECORD_PREFIX, is_kept_for_rollback, stack_record};
pub use tls::acme_credentials;
pub use tls::acme_settings;
pub use tls::certificate_use;
pub use tls::wildcard;
pub use volumes::anonymous_volumes;

use model::{ServiceId, Timestamp};
use store::Snapshot;

/// Moves the services identified by `key` toward their desired state, as far as one transaction allows. The caller
/// applies the transaction unless it is empty. After that, there is nothing to do until [`Plan::wake_at`] or the next
/// state change.
pub fn reconcile(snapshot: &Snapshot, key: &ReconcileKey, now: Timestamp) -> Plan {
    let batch = reconcile_services(snapshot, expand(snapshot, [key]), now, Budget::default());
    Plan { wake_at: batch.wakes.values().copied().min(), transaction: batch.transaction }
}

/// Reconciles several services in one transaction, within `budget`. If a service does not fit, its wake-up time is
/// `now`, so that it is reconciled again immediately.
pub fn reconcile_services(
    snapshot: &Snapshot,
    services: impl IntoIterator<Item = ServiceId>,
    now: Timestamp,
    budget: Budget,
) -> Batch {
    reconcile_with_bugs(snapshot, services, now, budget, InjectedBugs::default())
}

/// Like [`reconcile_services`], but with deliberate bugs enabled, so that tests can prove that their checks detect the
/// bugs.
pub fn reconcile_with_bugs(
    snapshot: &Snapshot,
    services: impl IntoIterator<Item = ServiceId>,
    now: Timestamp,
    budget: Budget,
    bugs: InjectedBugs,
) -> Batch {
    let services: Vec<ServiceId> = services.into_iter().collect();
    if let Some(transaction) = allocator::ingress::grow(snapshot, &services, now) {
        return Batch { transaction, wakes: services.into_iter().map(|id| (id, now)).collect() };
    }
    let mut planner = planning::plan::Planner::new(snapshot, now, budget, bugs);
    for id in services {
        orchestrator::reconciler::reconcile(&mut planner, &id);
    }
    orchestrator::data_versions::prune(&mut planner);
    volumes::prune(&mut planner);
    planner.finish()
}
