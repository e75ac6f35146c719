//! Refuses a new published port that would take the connections of a node's SSH server, or of another stack's route.
//!
//! The routing mesh redirects a port's packets before any socket of the host sees them. A port in host mode displaces
//! nothing, because its task fails if the port is in use. Migrations and automatic rollbacks skip this check.

use super::Rejection;
use crate::http_routes::routing::{WEB_PORTS, parsed_labels};
use crate::http_routes::traefik_names::runs_traefik;
use crate::volume_location::node_name;
use model::{Node, PortConfig, Protocol, STACK_LABEL, ServiceId, ServiceName, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use store::{Kind, Snapshot};

/// The address on which the proxy listens.
const ALL_ADDRESSES: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// Checks the ports of a requested spec. `before` is the state before the whole request, so that a deployment can pass
/// a port from one service to another.
///
/// # Errors
/// Fails if the spec would displace a listener that no service displaces yet.
pub fn check(before: &Snapshot, spec: &ServiceSpec) -> Result<(), Rejection> {
    let requested = spec.mesh_ports().filter_map(PortConfig::fixed).collect::<BTreeSet<_>>();
    let Some(cluster) = before.cluster().filter(|_| !requested.is_empty()) else { return Ok(()) };
    let published = before.services().flat_map(|service| service.spec.mesh_ports());
    let published = Vec::from_iter(published.filter(|port| port.fixed().is_some_and(|port| requested.contains(&port))));
    let displaces = |node: &Node, listener: (IpAddr, u16)| {
        spec.mesh_ports().any(|port| takes(port, node, listener))
            && !published.iter().any(|port| takes(port, node, listener))
    };
    let nodes = || before.nodes().filter_map(|node| Some((&**node, node.description.as_ref()?)));

    for (node, own) in nodes() {
        if let Some((_, port)) = own.ssh_listeners.iter().find(|listener| displaces(node, **listener)) {
            return Err(Rejection::PortDisplaces(format!(
                "cannot publish port {port}, because the service would take the connections of the SSH server on node \
                 {}: publish another port, or move the SSH server of every node to another port first",
                node_name(before, &node.id)
            )));
        }
    }
    for is_https in [false, true] {
        let mut proxies = nodes().filter(|(node, own)| {
            cluster.spec.policy.is_route_node(node) && (own.proxy_error.is_none() || own.is_proxy_port_published)
        });
        let taken = proxies.find_map(|(node, own)| {
            let port = own.proxy_ports.unwrap_or(WEB_PORTS)[usize::from(is_https)];
            displaces(node, (ALL_ADDRESSES, port)).then_some(port)
        });
        if let Some(port) = taken
            && let Some((_, route)) = routes_of_others(before, spec, is_https).first()
        {
            return Err(Rejection::PortDisplaces(format!(
                "cannot publish port {port}, because the service would take the requests for {route}: publish another \
                 port, or replace the port with the label {}=HOST; to free the port, which turns off all routes, run \
                 `swarmlite swarm update --route-nodes off`",
                labels::ROUTE
            )));
        }
    }
    Ok(())
}

/// Like [`check`], for a spec that a user restores. The way back to Traefik is always open.
///
/// # Errors
/// Fails as [`check`] does.
pub fn check_rollback(before: &Snapshot, spec: &ServiceSpec) -> Result<(), Rejection> {
    if runs_traefik(spec) { Ok(()) } else { check(before, spec) }
}

/// Returns the services whose routes have lost a working proxy's port, each with that port and its publisher.
pub fn displaced_routes(state: &Snapshot) -> BTreeMap<ServiceId, (u16, &ServiceName)> {
    let is_proxy = |node: &Node| state.cluster().is_some_and(|cluster| cluster.spec.policy.is_route_node(node));
    let ports_of = |node: &Node| node.description.as_ref().filter(|own| own.proxy_error.is_none())?.proxy_ports;
    let proxies = state.nodes().filter(|node| is_proxy(node)).filter_map(|node| Some((node, ports_of(node)?)));
    let (proxies, mut displaced) = (Vec::from_iter(proxies), BTreeMap::new());
    for is_https in [true, false] {
        let listeners = || proxies.iter().map(|(node, ports)| (node, ports[usize::from(is_https)]));
        let numbers = listeners().map(|(_, number)| number).collect::<BTreeSet<_>>();
        for service in state.services() {
            let mut ports = service.spec.mesh_ports().filter(|port| numbers.contains(&port.published_port));
            let taken = ports.find(|port| listeners().any(|(node, number)| takes(port, node, (ALL_ADDRESSES, number))));
            let Some(port) = taken else { continue };
            let others = routes_of_others(state, &service.spec, is_https).into_iter();
            displaced.extend(others.map(|(id, _)| (id, (port.published_port, &service.spec.name))));
        }
    }
    displaced
}

/// Returns true if the published port takes the connections of a TCP listener on the node. A listener on all addresses
/// can spare any but those at which the swarm knows the node.
fn takes(published: &PortConfig, node: &Node, (address, port): (IpAddr, u16)) -> bool {
    let covers = |ip: &IpAddr| {
        let known = [node.status.addr.parse::<IpAddr>().ok(), node.description.as_ref().and_then(|own| own.data_path)];
        let has_family = ip.is_ipv4() == address.is_ipv4() || address == ALL_ADDRESSES;
        *ip == address || has_family && (ip.is_unspecified() || address.is_unspecified() && known.contains(&Some(*ip)))
    };
    published.fixed() == Some((Protocol::Tcp, port))
        && (published.host_ips.is_empty() || published.host_ips.iter().any(covers))
}

/// Describes a route of each service outside the spec's stack that needs the proxy's HTTP or HTTPS port. Traefik serves
/// the routes from its own labels, so it does not displace them.
fn routes_of_others(state: &Snapshot, spec: &ServiceSpec, is_https: bool) -> Vec<(ServiceId, String)> {
    let has_acme = state.cluster().is_some_and(|cluster| cluster.spec.policy.acme.is_some());
    let mut secrets = state.objects_of(Kind::Secret).filter_map(|object| object.dependency());
    let has_certificates = has_acme || secrets.any(|secret| secret.spec.is_certificate());
    let (stack, is_traefik) = (spec.labels.get(STACK_LABEL), runs_traefik(spec));
    let is_displaced = |route: &&routes::Route| {
        let routes::EntryPoints { http, https } = route.entry_points;
        let needs_port = if is_https { https && (has_certificates || !http) } else { http };
        needs_port && (route.is_native || !is_traefik)
    };
    let is_own =
        |other: &ServiceSpec| other.name == spec.name || stack.is_some() && other.labels.get(STACK_LABEL) == stack;
    let all = parsed_labels(state);
    let displaced = all.iter().filter(|(service, _)| !is_own(&service.spec)).filter_map(|(service, parsed)| {
        let tcp = parsed.tcp_routes.first().filter(|_| is_https && !is_traefik).map(|route| &route.name);
        let name = parsed.routes.iter().find(is_displaced).map(|route| &route.name).or(tcp)?;
        Some((service.id.clone(), format!("route {name} of service {}", service.spec.name)))
    });
    displaced.collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::state;
    use super::*;
    use model::{Cluster, EndpointSpec, NodeDescription, PublishMode, Service, testing};
    use std::sync::Arc;

    /// A node at 10.0.0.1 with SSH on port 2222, and the stack `shop` with a route. The service `wiki` is new.
    struct Case {
        cluster: Cluster,
        node: NodeDescription,
        shop: Service,
        wiki: ServiceSpec,
        port: PortConfig,
    }

    fn publishing(port: PortConfig) -> EndpointSpec {
        EndpointSpec { ports: vec![port], ..EndpointSpec::default() }
    }

    /// Returns the ports that `wiki` cannot publish.
    fn refused(change: impl FnOnce(&mut Case)) -> Vec<u16> {
        let (cluster, shop, wiki) = (testing::cluster(), testing::service("shop"), testing::service("wiki").spec);
        let mut case = Case { cluster, node: NodeDescription::default(), shop, wiki, port: testing::port(1) };
        case.cluster.spec.policy.route_nodes = Some(Vec::new());
        case.node.data_path = Some([10, 0, 0, 1].into());
        case.node.ssh_listeners = vec![([0, 0, 0, 0].into(), 2222)];
        case.shop.spec.routes = vec!["a.org".parse().unwrap()];
        case.shop.spec.labels.insert(STACK_LABEL.into(), "shop".into());
        change(&mut case);
        let node = Node { description: Some(case.node), ..testing::node("h1") };
        let before = state([case.cluster.into(), node.into(), case.shop.into()]);
        let is_refused = |number: &u16| {
            let endpoint = Some(publishing(PortConfig { published_port: *number, ..case.port.clone() }));
            check(&before, &ServiceSpec { endpoint, ..case.wiki.clone() }).is_err()
        };
        [22, 80, 443, 2222, 8080].into_iter().filter(is_refused).collect()
    }

    #[test]
    fn only_ports_in_use_are_refused() {
        assert_eq!(refused(|_| {}), [80, 2222]);
        assert_eq!(refused(|case| case.node.proxy_ports = Some([8080, 8443])), [2222, 8080]);
        assert_eq!(refused(|case| case.node.proxy_error = Some("in use".into())), [2222]);
        assert_eq!(refused(|case| case.cluster.spec.policy.route_nodes = None), [2222]);
        assert_eq!(refused(|case| case.shop.spec.routes.clear()), [2222]);
        assert_eq!(refused(|case| case.wiki.labels.clone_from(&case.shop.spec.labels)), [2222]);
        assert!(refused(|case| case.port.protocol = Protocol::Udp).is_empty());
        assert!(refused(|case| case.port.mode = PublishMode::Host).is_empty());
    }

    #[test]
    fn port_that_is_already_published_is_not_new() {
        assert_eq!(refused(|case| case.shop.spec.endpoint = Some(publishing(testing::port(2222)))), [80]);
    }

    #[test]
    fn route_that_came_later_is_reported_as_displaced() {
        for (port, expected) in [(80, Some(80)), (8080, None)] {
            let (mut cluster, mut shop, mut wiki) =
                (testing::cluster(), testing::service("shop"), testing::service("wiki"));
            cluster.spec.policy.route_nodes = Some(Vec::new());
            shop.spec.routes = vec!["a.org".parse().unwrap()];
            wiki.spec.endpoint = Some(publishing(testing::port(port)));
            let description = Some(NodeDescription { proxy_ports: Some(WEB_PORTS), ..NodeDescription::default() });
            let (id, node) = (shop.id.clone(), Node { description, ..testing::node("h1") });
            let state = state([cluster.into(), node.into(), shop.into(), wiki.into()]);
            assert_eq!(displaced_routes(&state).get(&id).map(|(port, _)| *port), expected);
        }
    }

    #[test]
    fn spare_address_can_be_used() {
        for (address, count) in [("0.0.0.0", 2), ("10.0.0.1", 2), ("::", 1), ("203.0.113.9", 0), ("127.0.0.9", 0)] {
            assert_eq!(refused(|case| case.port.host_ips = vec![address.parse().unwrap()]).len(), count, "{address}");
        }
    }

    #[test]
    fn traefik_displaces_only_native_routes() {
        for (image, is_native, is_refused) in [("traefik:3", false, false), ("traefik", true, true), ("a", false, true)]
        {
            let ports = refused(|case| {
                Arc::make_mut(&mut case.wiki.task).container_mut().unwrap().image = image.into();
                case.shop.spec.routes.retain(|_| is_native);
                case.shop.spec.has_traefik_routes = true;
                case.shop.spec.labels.insert("traefik.enable".into(), "true".into());
                case.shop.spec.labels.insert("traefik.http.routers.b.rule".into(), "Host(`b.org`)".into());
            });
            assert_eq!(ports.contains(&80), is_refused, "{image}");
        }
    }
}
