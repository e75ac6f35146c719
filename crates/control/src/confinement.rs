//! Keeps the tasks of a stack copy away from the outside. They have the original's credentials and queued work, and
//! would otherwise send its emails or write to its external databases.
//!
//! A confined task joins the ingress network, which then has its only route out, even if it is also on a network that it
//! shares with other stacks. Its node refuses the connections that it opens there (`network/src/balance/isolation.rs`).
//! The task's overlay networks, and the replies to its routes, are unaffected.

use model::{NetworkRequest, NetworkTarget, Service};
use store::Snapshot;

/// Returns true if the service's new tasks are confined. That excludes tasks that have no route out anyway, and those on
/// the host's network or the engine's bridge, which the user has shared with the copy by name.
pub(crate) fn applies(snapshot: &Snapshot, service: &Service) -> bool {
    let (copy, networks) =
        (snapshot.cluster().and_then(|c| c.stack_copy_of(&service.spec)), &service.spec.task.networks);
    let is_of_engine = |request: &NetworkRequest| !matches!(request.network, NetworkTarget::Swarm(_));
    let is_internal = |id| snapshot.network(id).is_some_and(|network| network.spec.internal);
    let leads_out =
        || service.needs_ingress() || networks.is_empty() || !service.spec.task.swarm_networks().all(is_internal);
    copy.is_some_and(|copy| copy.is_confined) && !networks.iter().any(is_of_engine) && leads_out()
}
