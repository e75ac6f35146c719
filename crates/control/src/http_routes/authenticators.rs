//! Pure functions that attach authenticators to the ingress network, where the proxies can reach them. An authenticator
//! is a service that a `forwardauth` middleware calls to authorize requests. A service that provides the pages of an
//! `errors` middleware is also treated as an authenticator.

use crate::allocator::endpoint::{ingress, is_in_mesh};
use crate::http_routes::forward_auth::{AuthenticatorResolver, can_authenticate};
use crate::http_routes::routing::service_inputs;
use crate::revision::with_spec;
use model::{Service, ServiceId, Timestamp, UpdateState};
use std::collections::BTreeSet;
use store::{Snapshot, Transaction};

/// Returns a transaction that updates one service. It either attaches a needed authenticator to the ingress network, or
/// clears `is_authenticator` on a service that no middleware calls anymore. Returns `None` if there is nothing to do.
pub fn connect(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let resolver = AuthenticatorResolver::new(snapshot);
    let resolved = snapshot.services().flat_map(|service| resolver.of(service)).filter_map(|(_, found)| found);
    let mut needed: BTreeSet<&ServiceId> = resolved.map(|service| &service.id).collect();
    if let Some(policy) = snapshot.cluster().map(|cluster| &cluster.spec.policy).filter(|p| p.route_nodes.is_some()) {
        let file = &policy.routes.traefik.file;
        let (services, inputs): (Vec<_>, Vec<_>) = service_inputs(snapshot, &policy.routes).into_iter().unzip();
        needed.extend(resolver.of_file(file).into_iter().filter_map(|(_, found)| Some(&found?.id)));
        let with_pages =
            routes::error_page_services(&inputs, file).into_iter().filter_map(|at| services.get(at).copied());
        needed.extend(with_pages.filter(|service| can_authenticate(service)).map(|service| &service.id));
    }
    let has_ingress = ingress(snapshot).is_some();
    let changed = snapshot.services().find_map(|service| {
        let is_needed = has_ingress && needed.contains(&service.id);
        if is_needed != service.progress.is_authenticator {
            let mut service = Service::clone(service);
            service.progress.is_authenticator = is_needed;
            return Some(service);
        }
        // Increment the spec version without changing the spec. The updater then replaces the tasks that are not on the
        // ingress network.
        (is_needed && needs_new_tasks(snapshot, service)).then(|| with_spec(service, service.spec.clone()))
    })?;
    let mut tx = Transaction::new(now);
    tx.update(changed);
    Some(tx)
}

/// Returns true if the service's tasks must be replaced to join the ingress network. Returns false while an update or
/// rollback is running, paused or waiting for dependencies.
fn needs_new_tasks(snapshot: &Snapshot, service: &Service) -> bool {
    let is_finished = |state| matches!(state, UpdateState::Completed | UpdateState::RollbackCompleted);
    let is_idle = service.revision_before_pending_change().is_none()
        && service.current_update().is_none_or(|update| is_finished(update.state));
    let mut current = snapshot.tasks_of_service(&service.id).filter(|task| task.spec_version == service.spec_version);
    is_idle && current.any(|task| task.should_run() && !is_in_mesh(snapshot, service, task))
}
