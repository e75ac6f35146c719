//! The warnings about a service's routes.

use super::routing::{WEB_PORTS, parsed_labels, publishes, route_input, spec_input};
use crate::plural::pluralize;
use model::{STACK_LABEL, Service, ServiceId};
use routes::{Labels, Override, ParsedLabels, RouteConflict, RouteTable};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// The maximum number of overridden routes that are listed in the warnings for one service.
const OVERRIDES_MAX: usize = 10;

/// The route tables of one state, from which the warnings of any number of services are read.
pub struct RouteWarnings<'a> {
    snapshot: &'a Snapshot,
    /// The services that take part in routing, with their active routes.
    active: Vec<(&'a Arc<Service>, ParsedLabels)>,
    /// The conflicts among those routes.
    conflicts: Vec<RouteConflict>,
    overrides: Overrides<'a>,
}

/// The routes that reject or redirect requests that are meant for another route. This differs from Traefik, which might
/// serve these requests.
pub struct Overrides<'a> {
    services: Vec<&'a Arc<Service>>,
    /// The table with the inactive routes too, or `None` if no route can override another.
    table: Option<RouteTable>,
}

impl<'a> Overrides<'a> {
    /// Reads the routes of all services.
    pub fn new(snapshot: &'a Snapshot) -> Overrides<'a> {
        let (services, input) = route_input(snapshot);
        let is_native =
            input.file.is_empty() && input.services.iter().all(|own| own.traefik.is_empty() && own.inactive.is_empty());
        Overrides { services, table: (!is_native).then(|| RouteTable::new(routes::read(&input)).0) }
    }

    /// Returns a warning for each override that involves a route of the service `id`.
    pub fn of(&self, id: &ServiceId) -> Vec<String> {
        let services = &self.services;
        let Some((table, at)) = self.table.as_ref().zip(services.iter().position(|service| service.id == *id)) else {
            return Vec::new();
        };
        let describe = |Override { route, by, is_redirect }: Override<'_>| {
            let (own, other) = (&services.get(route.0)?.spec.name, &services.get(by.0)?.spec.name);
            let (loser, winner) =
                (format!("route {} of service {own}", route.1.name), format!("route {} of service {other}", by.1.name));
            Some(match (is_redirect, by.1.is_active) {
                (true, _) => format!(
                    "requests for {loser} that also match {winner} are redirected to HTTPS, so that they cannot bypass \
                 its access restrictions: to serve them on port 80, give the first route the same restrictions"
                ),
                (false, true) => format!(
                    "some requests for {loser} are rejected, because {winner} takes precedence and rejects every \
                 request: `swarmlite service why {other}` names the label to correct"
                ),
                (false, false) => format!(
                    "some requests for {loser} are rejected, because {winner} takes precedence and is inactive \
                 (the proxy cannot reach its tasks): see `swarmlite service why {other}`, or give that service \
                 the label traefik.enable=false"
                ),
            })
        };
        let all: BTreeSet<String> = table.overrides(at).into_iter().filter_map(describe).collect();
        let more = all.len().checked_sub(OVERRIDES_MAX).filter(|more| *more > 0);
        all.into_iter()
            .take(OVERRIDES_MAX)
            .chain(
                more.map(|more| {
                    format!("{} not shown", pluralize(more, "more route conflict", "more route conflicts"))
                }),
            )
            .collect()
    }
}

impl<'a> RouteWarnings<'a> {
    /// Reads the routes of all services.
    pub fn new(snapshot: &'a Snapshot) -> RouteWarnings<'a> {
        let active = parsed_labels(snapshot);
        let (_, conflicts) = RouteTable::new(active.iter().map(|(_, parsed)| parsed.clone()));
        RouteWarnings { snapshot, active, conflicts, overrides: Overrides::new(snapshot) }
    }

    /// Returns a warning for each route of the service `id` whose requests go to another service with the same route.
    fn duplicates(&self, id: &ServiceId) -> Vec<String> {
        let describe = |conflict: &RouteConflict| {
            let (own, other) = (self.active.get(conflict.service)?.0, self.active.get(conflict.by_service)?.0);
            if own.id != *id || conflict.is_shared {
                return None;
            }
            // A project takes its name from its directory, so a second checkout becomes a second stack.
            let is_other_stack = |stack: &&String| own.spec.labels.get(STACK_LABEL) != Some(stack);
            let stack =
                other.spec.labels.get(STACK_LABEL).filter(is_other_stack).filter(|_| own.progress.data.is_compose);
            let advice =
                stack.map(|stack| format!(", or to update stack {stack}, set `name: {stack}` in the Compose file"));
            Some(format!(
                "requests for route {} go to service {}, which has the same route: remove it from one of them{}",
                conflict.route,
                other.spec.name,
                advice.unwrap_or_default()
            ))
        };
        self.conflicts.iter().filter_map(describe).take(OVERRIDES_MAX).collect()
    }

    /// Returns warnings, one sentence each, about a service's routing problems. They cover invalid and ignored labels,
    /// conflicts with other routes, and published ports that take traffic away from the proxy.
    pub fn of(&self, id: &ServiceId) -> Vec<String> {
        let (snapshot, own) = (self.snapshot, self.active.iter().find(|(service, _)| service.id == *id));
        let (table, _) = RouteTable::new(own.map(|(_, parsed)| parsed.clone()));
        let bypassed = table.bypassed_routers().into_iter().map(|(native, router)| {
            format!(
                "requests for {} skip the middlewares of Traefik router {}, because the label swarmlite.route takes \
             precedence: to apply them, remove that route from the label",
                native.name, router.name
            )
        });
        let errors = own.into_iter().flat_map(|(_, parsed)| parsed.errors.clone()).map(|error| error.expose());
        let ports = self
            .active
            .iter()
            .find(|(other, parsed)| other.id != *id && !parsed.routes.is_empty())
            .into_iter()
            .flat_map(|(other, _)| {
                let taken = WEB_PORTS
                    .into_iter()
                    .filter(|port| snapshot.service(id).is_some_and(|service| publishes(service, *port)));
                taken.map(|port| {
            let name = &other.spec.name;
            format!(
                "the service receives all requests on port {port}, including those for the routes of other services, \
                 such as {name}; to avoid this, publish another port"
            )
        })
            });
        // Warn if another service publishes port 80 or 443. Skip this for routes from Traefik labels: the other
        // service is then normally Traefik itself, which serves those routes.
        let has_own_routes = snapshot.service(id).is_some_and(|service| !service.spec.routes.is_empty());
        let hidden = WEB_PORTS.into_iter().filter(|_| has_own_routes).filter_map(|port| {
            let name = &snapshot.services().find(|other| other.id != *id && publishes(other, port))?.spec.name;
            Some(format!(
                "requests on port {port} do not reach the service's routes, because service {name} publishes that port"
            ))
        });
        errors
            .chain(ignored_options(snapshot, id))
            .chain(self.overrides.of(id))
            .chain(self.duplicates(id))
            .chain(bypassed)
            .chain(ports)
            .chain(hidden)
            .collect()
    }
}

/// Returns a warning for each of the service's Traefik options that has no effect in the built-in proxy.
fn ignored_options(snapshot: &Snapshot, id: &ServiceId) -> Vec<String> {
    let policy = snapshot.cluster().map(|cluster| &cluster.spec.policy).filter(|policy| policy.route_nodes.is_some());
    let Some((policy, service)) = policy.zip(snapshot.service(id)) else { return Vec::new() };
    let no_file = Labels::new();
    let file = if service.spec.has_traefik_routes { &policy.routes.traefik.file } else { &no_file };
    routes::ignored_options(&spec_input(&service.spec, &policy.routes).traefik, file)
}

#[cfg(test)]
mod tests {
    use super::RouteWarnings;
    use model::{Timestamp, testing};
    use store::{Store, Transaction};

    #[test]
    fn publishing_a_route_port_warns() {
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
        let (mut cluster, mut web, mut alone) =
            (testing::cluster(), testing::service("web"), testing::service("alone"));
        cluster.spec.policy.route_nodes = Some(Vec::new());
        web.spec.routes = vec!["a.org".parse().unwrap()];
        alone.endpoint.ports = vec![testing::port(443), testing::port(8080)];
        let ids = [web.id.clone(), alone.id.clone()];
        tx.create(cluster);
        tx.create(web);
        tx.create(alone);
        store.apply(1, &tx).unwrap();
        let warning = "the service receives all requests on port 443, including those for the routes of other \
                       services, such as web; to avoid this, publish another port";
        let hidden =
            "requests on port 443 do not reach the service's routes, because service alone publishes that port";
        assert_eq!(ids.map(|id| RouteWarnings::new(&store.snapshot()).of(&id)), [[hidden], [warning]]);
    }
}
