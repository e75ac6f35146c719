//! Finds the authenticator of a `forwardauth` middleware: the swarm service that approves or rejects requests. The
//! middleware's address contains the authenticator's host name. This module resolves that name from a snapshot of the
//! swarm's state, without DNS queries.

use model::{NetworkId, NetworkTarget, STACK_LABEL, Service};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// Services by network and lowercase name or alias.
type Names<'a> = BTreeMap<(&'a NetworkId, String), Vec<&'a Arc<Service>>>;

/// Resolves the host in a middleware's address. The result depends on the stack and networks of the service that
/// defines the middleware.
pub struct AuthenticatorResolver<'a> {
    snapshot: &'a Snapshot,
    /// Built on first use: most swarms have no `forwardauth`.
    names: OnceCell<Names<'a>>,
}

// === impl AuthenticatorResolver ===

impl<'a> AuthenticatorResolver<'a> {
    /// Creates a resolver for the services in this snapshot.
    pub fn new(snapshot: &'a Snapshot) -> Self {
        AuthenticatorResolver { snapshot, names: OnceCell::new() }
    }

    /// Returns the host of each `forwardauth` address in a service's labels, and the service that it resolves to.
    pub fn of(&self, service: &Service) -> Vec<(String, Option<&'a Arc<Service>>)> {
        let policy = self.snapshot.cluster().map(|cluster| &cluster.spec.policy);
        let policy = policy.filter(|policy| policy.route_nodes.is_some() && !policy.routes.ignores_traefik);
        if !policy.is_some_and(|policy| routes::exposes(&policy.routes.traefik, &service.effective_spec().labels)) {
            return Vec::new();
        }
        let hosts = routes::authenticator_hosts(&service.effective_spec().labels);
        hosts.into_iter().map(|host| (host.clone(), self.resolve(service, &host))).collect()
    }

    /// Like [`Self::of`], for the swarm's Traefik configuration file. That file belongs to no stack or network, so a
    /// host must be the full name of a service.
    pub(crate) fn of_file(&self, file: &routes::Labels) -> Vec<(String, Option<&'a Arc<Service>>)> {
        routes::authenticator_hosts(file).into_iter().map(|host| (host.clone(), self.named(&host))).collect()
    }

    /// Resolves `host` for `client`, the service that defines the middleware. It searches the client's own stack first,
    /// then the client's networks in the order of its spec. A name that several services share resolves to none of
    /// them, because a service in any stack could otherwise claim the name and approve requests.
    ///
    /// This deliberately differs from [`model::resolve_name`]: it accepts no network suffix, `tasks.` prefix or
    /// container name, and it finds some services that share no network with the client.
    fn resolve(&self, client: &Service, host: &str) -> Option<&'a Arc<Service>> {
        let names = self.names.get_or_init(|| names(self.snapshot));
        // On a shared network, the aliases of a stack copy start with the copy's name.
        let copy = self.snapshot.cluster().and_then(|cluster| cluster.stack_copy_of(&client.spec));
        let in_copy = copy.and(stack(client)).map(|own| format!("{own}_{host}"));
        let on_network = |network: &NetworkId| {
            let mut forms = in_copy.as_deref().into_iter().chain([host]);
            forms.find_map(|name| names.get(&(network, name.to_ascii_lowercase()))).cloned()
        };
        let found: Vec<Vec<&Arc<Service>>> =
            client.effective_spec().task.swarm_networks().filter_map(on_network).collect();
        let only = |services: &[&'a Arc<Service>]| if let [one] = services { Some(*one) } else { None };
        if let Some(own) = stack(client) {
            let is_own = |service: &&Arc<Service>| stack(service) == Some(own);
            let mut in_stack = found.iter().map(|all| all.iter().copied().filter(is_own).collect::<Vec<_>>());
            if let Some(services) = in_stack.find(|services| !services.is_empty()) {
                return only(&services);
            }
            if let Some(service) = self.named(&format!("{own}_{host}")).filter(is_own) {
                return Some(service);
            }
        }
        if let Some(services) = found.first() {
            return only(services);
        }
        // No service on the client's networks matches. Fall back to a service that has a route and whose full name is
        // `host`. If the client is in a stack, that service must be in some stack too. A name without a stack prefix
        // was most likely meant for a service in the client's own stack.
        let is_full_name = |service: &Service| stack(client).is_none() || stack(service).is_some();
        self.named(host).filter(|service| service.effective_spec().has_routes() && is_full_name(service))
    }

    fn named(&self, name: &str) -> Option<&'a Arc<Service>> {
        self.snapshot.service_named(&name.parse().ok()?).filter(|service| can_authenticate(service))
    }
}

fn stack(service: &Service) -> Option<&String> {
    service.spec.labels.get(STACK_LABEL)
}

/// Returns true if the service can join the ingress network, as an authenticator must. Jobs, plugins and services on
/// the `host` or `none` network cannot.
pub(crate) fn can_authenticate(service: &Service) -> bool {
    let spec = service.effective_spec();
    !spec.mode.is_job()
        && spec.task.plugin().is_none()
        && spec.task.networks.iter().all(|request| request.network.has_own_interface())
}

fn names(snapshot: &Snapshot) -> Names<'_> {
    let mut names = Names::new();
    for service in snapshot.services().filter(|service| can_authenticate(service)) {
        for request in &service.effective_spec().task.networks {
            let NetworkTarget::Swarm(network) = &request.network else { continue };
            let all = request.aliases.iter().map(String::as_str).chain([service.spec.name.as_str()]);
            for name in all.map(str::to_ascii_lowercase).collect::<BTreeSet<_>>() {
                names.entry((network, name)).or_default().push(service);
            }
        }
    }
    names
}
