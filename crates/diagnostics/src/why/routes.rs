//! Explains why requests do not reach a service that has routes.

use crate::certificate_health::describe_order;
use control::forward_auth::AuthenticatorResolver;
use control::http_routes::route_warnings::Overrides;
use control::routing;
use model::{Service, ServiceSpec, Timestamp};
use routes::{Resolution, RouteSettings, RouteTable};
use std::collections::BTreeSet;
use store::{Kind, Snapshot};

/// Returns problems and notes about the service's routes, one sentence each.
pub(super) fn lines(snapshot: &Snapshot, service: &Service, now: Timestamp) -> Vec<String> {
    let Some(cluster) = snapshot.cluster() else { return Vec::new() };
    let policy = &cluster.spec.policy;
    if policy.route_nodes.is_none() {
        return Vec::new();
    }
    // Evaluate the service's Traefik labels even if they are inactive, for example because they predate the swarm's
    // built-in routing.
    let activated =
        Service { spec: ServiceSpec { has_traefik_routes: true, ..service.spec.clone() }, ..service.clone() };
    let own = routing::resolved_input(&AuthenticatorResolver::new(snapshot), &activated, &policy.routes);
    let labels = &service.spec.labels;
    if own.is_empty()
        && !routes::exposes(&policy.routes.traefik, labels)
        && routes::has_routers(&RouteSettings::default(), labels)
    {
        return vec!["its Traefik labels are ignored, because the swarm requires the label traefik.enable=true".into()];
    }
    let Some(known) = snapshot.service(&service.id).filter(|_| !own.is_empty()) else { return Vec::new() };
    let mut all = routing::service_inputs(snapshot, &policy.routes);
    all.retain(|(other, _)| other.id != service.id);
    let at = all.partition_point(|(other, _)| (other.meta.created_at, &other.id) < (known.meta.created_at, &known.id));
    all.insert(at, (known, own));
    let (services, inputs): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    let all_parsed = routes::read(&routing::apply_settings(snapshot, &policy.routes.traefik, inputs));
    let parsed = all_parsed[at].clone();
    let mut lines: Vec<String> = parsed.errors.iter().map(routes::LabelError::expose).collect();
    if parsed.routes.is_empty() && parsed.tcp_routes.is_empty() {
        return lines;
    }
    if parsed.routes.iter().any(|route| route.port.is_none()) {
        let port = super::route_health::default_port(snapshot, service);
        lines.push(format!(
            "requests go to container port {port}; to use another port, set it in the route \
             (--route-add HOST=PORT, or Traefik's loadbalancer.server.port)"
        ));
    }
    if !service.spec.has_routes() {
        lines.push(match service.spec.task.networks.iter().any(|r| !r.network.has_own_interface()) {
            true => "the proxy cannot reach the service, because it uses the `host` or `none` network".into(),
            false => format!(
                "its Traefik labels are inactive, because they predate the swarm's built-in routing: run \
                 `swarmlite service update --force {}` to activate them",
                service.spec.name
            ),
        });
    }
    lines.extend(routing::WEB_PORTS.into_iter().filter_map(|port| port_conflict(snapshot, port)));
    let has_certificate =
        || snapshot.objects_of(Kind::Secret).filter_map(|o| o.dependency()).any(|s| s.spec.is_certificate());
    let terminated = || parsed.tcp_routes.iter().filter(|route| !route.is_passthrough).map(|route| &route.rule);
    let rules = || parsed.routes.iter().map(|route| &route.rule).chain(terminated());
    if rules().next().is_some() && policy.acme.is_none() && !has_certificate() {
        lines.push(
            "its hosts have no certificate: set an ACME server with `swarmlite swarm update --acme-server`, or add \
             your own certificate"
                .into(),
        );
    }
    for route in &parsed.routes {
        for auth in route.middlewares.authenticators().filter(|auth| auth.resolution == Resolution::Failed) {
            let (route, auth) = (&route.name, &auth.host);
            lines.push(format!(
                "route {route} rejects all requests: its authentication service {auth} is unknown or ambiguous; use \
                 the full service name, and attach it to a network of the service that defines the middleware"
            ));
        }
    }
    lines.extend(Overrides::new(snapshot).of(&service.id));
    let (table, taken) = RouteTable::new(all_parsed);
    for route in &parsed.tcp_routes {
        for host in route.rule.hosts().into_iter().filter(|host| table.has_https_route(&host.to_string())) {
            let name = &route.name;
            lines
                .push(format!("TCP route {name} gets no connections for {host}, because an HTTPS route has that host"));
        }
    }
    lines.extend(taken.iter().filter(|taken| taken.service == at && !taken.is_shared).filter_map(|taken| {
        let owner = services.get(taken.by_service)?;
        let reason = if taken.is_stricter { "whose route has stricter access checks" } else { "which is older" };
        Some(format!("requests for {} go to service {}, {reason}", taken.route, owner.spec.name))
    }));
    let hosts: BTreeSet<_> = rules().flat_map(|rule| rule.hosts()).collect();
    // Remove duplicates, because several hosts can share one ACME order for a wildcard certificate.
    lines.extend(hosts.into_iter().filter_map(|host| describe_order(cluster, host, now)).collect::<BTreeSet<_>>());
    lines
}

/// Warns if a service publishes this port. That service then receives the traffic instead of the proxy.
fn port_conflict(snapshot: &Snapshot, port: u16) -> Option<String> {
    let by = snapshot.services().find(|service| routing::publishes(service, port))?;
    let name = &by.spec.name;
    Some(format!(
        "service {name} publishes port {port} and receives all requests on it instead of the proxy, unless \
         the daemons were started with another --http-port or --https-port"
    ))
}

#[cfg(test)]
mod tests {
    use super::lines;
    use model::{CertificateOrder, Service, Timestamp, testing};
    use store::{Store, Transaction};

    // Promise: route-why
    #[test]
    fn reports_route_conflicts_and_missing_certs() {
        let explain = |is_on: bool| {
            let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
            let mut cluster = testing::cluster();
            cluster.spec.policy.route_nodes = is_on.then(Vec::new);
            let order = CertificateOrder {
                error: "DNS problem".into(),
                try_at: Timestamp(90_000_000_000),
                ..Default::default()
            };
            cluster.acme.orders = [("b.org".to_owned(), order)].into();
            tx.create(cluster);
            tx.create(testing::node("one"));
            let service = |name: &str, routes: &[&str]| {
                let mut service: Service = testing::service(name);
                service.spec.routes = routes.iter().map(|route| route.parse().unwrap()).collect();
                service
            };
            let mut old = service("old", &["a.org"]);
            old.endpoint.ports = vec![testing::port(80)];
            tx.create(old);
            store.apply(1, &tx).unwrap();
            let mut tx = Transaction::new(Timestamp(2));
            tx.create(service("new", &["a.org=8080", "b.org"]));
            let mut labeled = service("labelled", &[]);
            labeled.spec.labels = [
                ("traefik.http.routers.a.rule".to_owned(), "Host(`c.org`)".to_owned()),
                ("traefik.http.routers.a.middlewares".to_owned(), "there-is-none".to_owned()),
                ("traefik.http.routers.b.rule".to_owned(), "Host(`d.org`)".to_owned()),
                ("traefik.http.routers.b.middlewares".to_owned(), "sso".to_owned()),
                ("traefik.http.middlewares.sso.forwardauth.address".to_owned(), "http://auth/".to_owned()),
            ]
            .into();
            tx.create(labeled);
            store.apply(2, &tx).unwrap();
            let state = store.snapshot();
            let lines = |name: &str| {
                let service = state.services().find(|s| s.spec.name.as_str() == name).unwrap().clone();
                let faults = crate::why::RouteHealth::new(&state, Timestamp(0)).faults(&service);
                let faults = faults.into_iter().map(|fault| fault.message);
                faults.chain(lines(&state, &service, Timestamp(0))).collect::<Vec<_>>()
            };
            (lines("new"), lines("labelled"))
        };
        let (new, labeled) = explain(false);
        assert!(new[0].starts_with("no node serves its routes"), "{new:?}");
        assert_eq!(labeled, [""; 0], "the labels are left to Traefik");
        let expected = [
            "requests go to container port 80; to use another port, set it in the route \
             (--route-add HOST=PORT, or Traefik's loadbalancer.server.port)",
            "service old publishes port 80 and receives all requests on it instead of the proxy, unless \
             the daemons were started with another --http-port or --https-port",
            "its hosts have no certificate: set an ACME server with `swarmlite swarm update --acme-server`, or add \
             your own certificate",
            "requests for a.org go to service old, which is older",
            "no certificate for b.org yet: DNS problem; retrying in 2 min",
        ];
        let (new, labeled) = explain(true);
        assert_eq!(new, expected);
        assert!(labeled[0].starts_with("label traefik.http.routers.a.middlewares: middleware"), "{labeled:?}");
        assert!(labeled[2].contains("`swarmlite service update --force labelled` to activate them"), "{labeled:?}");
        assert!(
            labeled.iter().any(|line| line.contains("route b rejects all requests: its authentication service auth ")),
            "{labeled:?}"
        );
    }
}
