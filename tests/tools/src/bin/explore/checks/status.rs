//! Status is true: the API agrees with the engines and with what clients experience, or else an alert names the problem.

use crate::compose::BUILT_LABEL;
use crate::finding::{Checked, fail, fail_finally, unresponsive};
use crate::snapshot::{Service, Snapshot, items, text, variable};
use crate::swarm::Swarm;
use crate::visitors::{Site, Visitors};
use serde_json::Value;
use std::collections::BTreeSet;
use swarmlite_tests::Outcome;

/// Compares the API with the engines.
pub(crate) fn check_state(now: &Snapshot, swarm: &Swarm) -> Checked {
    let tasks = || now.services.iter().flat_map(|service| service.tasks.iter().map(move |task| (service, task)));
    for (index, node) in now.nodes.iter().enumerate() {
        let is_reachable =
            !swarm.managers.contains(&index) || node.json["ManagerStatus"]["Reachability"] == "reachable";
        let is_healthy = node.is_ready && is_reachable;
        if !is_healthy && !swarm.is_faulty(index) {
            let (status, role) = (&node.json["Status"], &node.json["ManagerStatus"]);
            return fail("status/nodes", format!("{} has no fault, but is {status} {role}", node.name));
        }
        if !node.is_ready || swarm.is_embedded || (swarm.is_faulty(index) && now.has_alert_for(&node.name)) {
            continue;
        }
        let Some(engine) = &node.engine else {
            return fail(
                "status/nodes",
                format!("{} is ready without an alert, but its engine does not run", node.name),
            );
        };
        let running =
            || engine.containers.iter().filter(|container| container.is_running && !container.task.is_empty());
        for (service, task) in tasks().filter(|(_, task)| task.node == Some(index) && task.state == "running") {
            if !running().any(|container| container.task == task.id) {
                return fail("status/containers", format!("{}, but no container runs", task.describe(service)));
            }
        }
        let is_listed = |id: &str| tasks().any(|(_, task)| task.id == id && !task.has_ended());
        if let Some(container) = running().find(|container| !is_listed(&container.task)) {
            return fail("status/containers", format!("{} runs on {}, but has no task", container.name, node.name));
        }
    }
    for service in now.services.iter().filter(|service| !service.is_in_copy && !service.is_stopped()) {
        // A task that waits says why. A slot without any task is visible only through an alert.
        let present = service.running().count() + service.waiting().count();
        let is_short =
            service.replicas().is_some_and(|replicas| (present as u64) < replicas) && !service.tasks.is_empty();
        if is_short && !now.has_alert_for(&service.name) {
            return fail("status/alerts", format!("{} lacks a replica, but no alert names it", service.name));
        }
    }
    Ok(())
}

/// Sends requests to the routes, the published ports and the containers.
pub(crate) async fn check_traffic(now: &Snapshot, swarm: &Swarm) -> Checked {
    for (service, host) in healthy_routes(now) {
        for node in proxy_nodes(now, swarm) {
            let response = visit(swarm, node, 80, Some(host)).await;
            let is_reported = swarm
                .fault
                .is_some_and(|fault| now.nodes[fault.node].is_ready && now.has_alert_for(&swarm.name(fault.node)));
            if response.is_ok() || !(is_reported || now.has_alert_for(&service.name)) {
                check_responder(service, &format!("the route {host} on {}", swarm.name(node)), response)?;
            }
        }
    }
    // No status says that a port or a name works, so only a swarm without faults must serve them.
    if swarm.fault.is_some() {
        return Ok(());
    }
    for service in now.services.iter().filter(|service| !service.is_job()) {
        for (node, port) in published_ports(now, service) {
            let response = visit(swarm, node, port, None).await;
            check_responder(service, &format!("port {port} of {}", swarm.name(node)), response)?;
        }
        for (task, container) in now.instances(service) {
            let identity = container.request(swarm, "/").await.map_err(unresponsive)?;
            if !identity.starts_with(&format!("{} {} ", service.name, variable(&task.json["Spec"], "RELEASE"))) {
                return fail_finally("status/release", format!("{}, but it is {identity}", task.describe(service)));
            }
            let (spec, built) = (&task.json["Spec"], &container.json["Labels"][BUILT_LABEL]);
            if !variable(spec, "BUILT").is_empty() && built != variable(spec, "RELEASE") {
                return fail_finally("status/image", format!("{identity} runs the image of release {built}"));
            }
            if !variable(&task.json["Spec"], "SENT").is_empty() {
                let sent = container.request(swarm, "/sent").await.map_err(unresponsive)?;
                if !sent.starts_with(&format!("sent-{}-", variable(&task.json["Spec"], "RELEASE"))) {
                    return fail_finally("status/sent-file", format!("{identity} has the file `{sent}`"));
                }
            }
            for peer in now.services_of(&service.stack).filter(|peer| !peer.is_job() && peer.running().count() > 0) {
                let response = container.request(swarm, &format!("/ask/{}", peer.short_name())).await;
                check_responder(peer, &format!("the name {} in {}", peer.short_name(), container.name), response)?;
            }
        }
    }
    Ok(())
}

/// Checks that each route gets a certificate, and then redirects to HTTPS. Each [`visit`] verifies the certificate.
pub(crate) async fn check_certificates(now: &Snapshot, swarm: &Swarm) -> Checked {
    if swarm.authority.is_none() || swarm.fault.is_some() {
        return Ok(());
    }
    // A fault can fail an order, which is repeated only after minutes.
    let is_excused = |route: &Value| swarm.has_had_fault && items(&route["Problems"]).count() > 0;
    let mut served = now.routes.iter().filter(|route| route["HealthyBackends"].as_u64() > Some(0));
    if let Some(route) = served.find(|route| route["Certificates"][0]["ExpiresAt"].is_null() && !is_excused(route)) {
        return fail("status/certificate", format!("a route gets no certificate: {route}"));
    }
    for (_, host) in healthy_routes(now) {
        for node in proxy_nodes(now, swarm) {
            if !Site::new(swarm, node, 80, Some(host)).redirects().await {
                let name = swarm.name(node);
                return fail("status/https", format!("{host} has a certificate, but {name} does not redirect"));
            }
        }
    }
    Ok(())
}

fn check_responder(service: &Service, address: &str, response: Outcome<String>) -> Checked {
    match response {
        Ok(identity) if identity.split(' ').next() == Some(&service.name) => Ok(()),
        Ok(identity) => {
            fail_finally("independence/names", format!("{address} leads to {identity}, not {}", service.name))
        }
        Err(error) => fail("status/traffic", format!("{address} does not reach {}: {error}", service.name)),
    }
}

/// Returns the service and the host of each route.
pub(crate) fn routes<'a>(
    now: &'a Snapshot,
    filter: impl Fn(&Value) -> bool + 'a,
) -> impl Iterator<Item = (&'a Service, &'a str)> {
    // The stop of its service is listed as one problem of a route.
    let is_stopped = |route: &Value| now.service(text(&route["ServiceName"])).is_some_and(Service::is_stopped);
    let is_served = move |route: &Value| items(&route["Problems"]).count() <= usize::from(is_stopped(route));
    let routes = now.routes.iter().filter(move |route| is_served(route) && filter(route));
    routes.filter_map(|route| Some((now.service(text(&route["ServiceName"]))?, route["Hosts"][0].as_str()?)))
}

pub(crate) fn healthy_routes(now: &Snapshot) -> impl Iterator<Item = (&Service, &str)> {
    routes(now, |route| route["HealthyBackends"].as_u64() > Some(0))
}

/// Returns the nodes that are shown to accept visitors.
pub(crate) fn proxy_nodes<'a>(now: &'a Snapshot, swarm: &'a Swarm) -> impl Iterator<Item = usize> + 'a {
    let has_proxy = |node: &usize| !swarm.is_embedded && (!swarm.proxy_on_managers || swarm.managers.contains(node));
    (0..now.nodes.len()).filter(has_proxy).filter(|node| now.nodes[*node].is_available())
}

/// Returns the nodes and ports at which a service should respond.
pub(crate) fn published_ports(now: &Snapshot, service: &Service) -> BTreeSet<(usize, u16)> {
    let number = |port: &Value| u16::try_from(port["PublishedPort"].as_u64()?).ok();
    let mut addresses = BTreeSet::new();
    // A task serves only the ports that it was started with, which differ from the spec in a paused update.
    for task in service.running().filter(|_| service.is_up_to_date()) {
        let host_ports = items(&task.json["Status"]["PortStatus"]["Ports"]).filter_map(number);
        addresses.extend(host_ports.filter_map(|port| Some((task.node?, port))));
        let mesh = items(&service.json["Endpoint"]["Ports"]).filter(|port| port["PublishMode"] == "ingress");
        addresses.extend(mesh.filter_map(number).flat_map(|port| (0..now.nodes.len()).map(move |node| (node, port))));
    }
    addresses
}

/// Sends a request from outside the swarm.
pub(crate) async fn visit(swarm: &Swarm, node: usize, port: u16, host: Option<&str>) -> Outcome<String> {
    Site::new(swarm, node, port, host).fetch().await
}

/// Starts a visitor for each route and for one published port of each service. None connects to the node `avoided`.
pub(crate) fn start_visitors(
    services: Vec<&Service>,
    avoided: Option<usize>,
    now: &Snapshot,
    swarm: &Swarm,
) -> Visitors {
    let mut visitors = Visitors::default();
    let proxy = proxy_nodes(now, swarm).filter(|node| Some(*node) != avoided).last();
    for service in services.into_iter().filter(|_| !swarm.is_embedded) {
        let hosts = healthy_routes(now).filter(|(routed, _)| routed.id == service.id);
        let routes = hosts.filter_map(|(_, host)| Some(Site::new(swarm, proxy?, 80, Some(host))));
        let port = published_ports(now, service).into_iter().find(|(node, _)| Some(*node) != avoided);
        for site in routes.chain(port.map(|(node, port)| Site::new(swarm, node, port, None))) {
            visitors.add(site, service.name.clone());
        }
    }
    visitors
}
