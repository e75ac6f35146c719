//! Checks that the routes of a stack copy take no traffic from other stacks, and send none to them.

use crate::http_routes::routing;
use crate::http_routes::traefik_labels::Label;
use crate::http_routes::traefik_names::Names;
use model::{Cluster, STACK_LABEL, ServiceSpec, StackCopy};
use routes::{Host, bound_hosts};
use store::Snapshot;

/// Checks a service of the copy `stack`. The error has the problem and its remedy, and names no other stack.
pub(super) fn check(state: &Snapshot, cluster: &Cluster, stack: &str, spec: &ServiceSpec) -> Result<(), String> {
    let labels = Label::all(&spec.labels);
    if labels.is_empty() && spec.routes.is_empty() {
        return Ok(());
    }
    for label in &labels {
        if label.key.starts_with("tcp.routers.") || label.key.starts_with("udp.routers.") {
            return Err(format!("label {label} defines a TCP or UDP route; remove the label"));
        }
        if label.rule_syntax().is_some_and(|syntax| bound_hosts(syntax, label.value).is_none()) {
            return Err(format!("the rule in label {label} may match any host; name a host in each alternative"));
        }
    }
    let (hosts, domain) = (named_hosts(spec), StackCopy::domain(cluster));
    if let Some(host) = hosts.iter().find(|host| !StackCopy::may_use_host(stack, domain, &host.to_string())) {
        return Err(match domain {
            "" => format!(
                "it has a route for {host}, but the swarm has no preview domain; set one with `swarmlite swarm update \
                 --policy preview-domain=DOMAIN`"
            ),
            _ => format!("it has a route for {host}; use {stack}.{domain} or {stack}-NAME.{domain}"),
        });
    }
    let (own, policy) = (Names::of_service(spec), &cluster.spec.policy.routes);
    let check_names = |other: Names| match own.shared_with(&other) {
        Some(name) => Err(format!("the name of {name} is in use outside the copy; choose another name")),
        None => Ok(()),
    };
    check_names(Names::of_settings(&policy.traefik))?;
    let others = state.services().filter(|other| other.spec.labels.get(STACK_LABEL).is_none_or(|of| of != stack));
    for other in others.flat_map(|service| service.specs()) {
        let mut taken = named_hosts(other).into_iter().chain(routing::hosts(other, policy));
        if let Some(host) = taken.find(|host| hosts.contains(host)) {
            return Err(format!("a service outside the copy has a route for {host}; choose another name for the copy"));
        }
        check_names(Names::of_service(other))?;
    }
    Ok(())
}

/// Returns the hosts of a service's routes and Traefik rules, whether or not the built-in proxy reads them.
fn named_hosts(spec: &ServiceSpec) -> Vec<Host> {
    let mut hosts: Vec<Host> = spec.routes.iter().map(|route| route.host.clone()).collect();
    for label in Label::all(&spec.labels) {
        hosts.extend(label.rule_syntax().and_then(|syntax| bound_hosts(syntax, label.value)).unwrap_or_default());
    }
    hosts
}
