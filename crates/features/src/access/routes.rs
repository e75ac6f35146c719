//! Checks that the routes of a service stay within a grant.
//!
//! The result does not depend on whether the built-in proxy reads Traefik labels: the swarm's settings can change, and
//! Traefik itself may read the labels.

mod labels;
#[cfg(test)]
mod tests;

use super::denial::Denial;
use control::http_routes::traefik_labels::Label;
use control::http_routes::traefik_names::{Names, default_name};
use labels::{Need, need};
use model::{Grant, GrantedName, STACK_LABEL, ServiceSpec};
use routes::{Host, Labels, RuleSyntax};
use std::collections::{BTreeMap, BTreeSet};
use store::{Kind, Snapshot};

/// Names without a dot that lead to the proxy's own machine or to the metadata service of a cloud.
const MACHINE_NAMES: [&str; 5] = ["localhost", "ip6-localhost", "ip6-loopback", "metadata", "instance-data"];

/// Checks that the routes and Traefik labels in `spec` cannot receive, disturb or reach traffic outside the grant.
/// `stack` is the service's stack, which must be granted.
pub(super) fn check(state: &Snapshot, grant: &Grant, stack: &str, spec: &ServiceSpec) -> Result<(), Denial> {
    for route in &spec.routes {
        check_host(grant, ::labels::ROUTE, &route.host)?;
    }
    let labels = Label::all(&spec.labels);
    if labels.is_empty() {
        return Ok(());
    }
    let mut authenticators = BTreeMap::new();
    for label in &labels {
        let unknown = || Denial::needs_admin(format!("set label {label}")).or("remove the label");
        match need(label).ok_or_else(unknown)? {
            Need::Nothing => {}
            Need::Value(expected) => {
                let act = format!("set label {label} to this value");
                return Err(Denial::needs_admin(act).or(format!("use {expected}")));
            }
            Need::Hosts(hosts) => hosts.iter().try_for_each(|host| check_host(grant, &label.to_string(), host))?,
            Need::Secret(name) => check_secret(state, grant, stack, label, name)?,
            Need::Authenticator(host) => {
                authenticators.insert(host.to_ascii_lowercase(), label);
            }
        }
    }
    check_routers(&labels)?;
    check_default_rule(grant, spec, &labels)?;
    let others = state.services().filter(|service| !is_in_granted_stack(grant, &service.spec.labels));
    let others: Vec<&ServiceSpec> = others.flat_map(|service| service.specs()).collect();
    check_authenticators(state, stack, &authenticators, &others)?;
    let own = Names::of_service(spec);
    if let Some(cluster) = state.cluster() {
        check_names(&own, &Names::of_settings(&cluster.spec.policy.routes.traefik))?;
    }
    others.iter().try_for_each(|other| check_names(&own, &Names::of_service(other)))
}

/// Checks the names of a service against `other`, which is outside the grant.
fn check_names(own: &Names, other: &Names) -> Result<(), Denial> {
    if let Some(name) = own.taken_by(other) {
        let act = format!("define {name}, because that name is in use outside the granted stacks");
        return Err(Denial::needs_admin(act).or("choose another name"));
    }
    let Some(name) = own.used_from(other) else { return Ok(()) };
    let act = format!("use {name}, which is defined outside the granted stacks");
    Err(Denial::needs_admin(act).or("define your own under another name"))
}

fn is_in_granted_stack(grant: &Grant, labels: &Labels) -> bool {
    labels.get(STACK_LABEL).is_some_and(|stack| grant.allows(GrantedName::Stack, stack))
}

/// Checks a host or a wildcard. Only a `*` in a pattern matches the `*` of a wildcard, so that pattern also matches
/// every host that the wildcard stands for.
fn check_host(grant: &Grant, label: &str, host: &Host) -> Result<(), Denial> {
    let host = host.to_string();
    if grant.allows(GrantedName::Host, &host) {
        return Ok(());
    }
    Err(Denial::needs_name(format!("use host {host} in label {label}"), GrantedName::Host, &host))
}

fn check_secret(state: &Snapshot, grant: &Grant, stack: &str, label: &Label<'_>, name: &str) -> Result<(), Denial> {
    let is_own = match state.named(Kind::Secret, name).and_then(|object| object.dependency()) {
        Some(secret) => is_in_granted_stack(grant, &secret.spec.labels),
        // A dry run does not create the stack's secrets.
        None => name.starts_with(&format!("{stack}_")),
    };
    if is_own || grant.allows(GrantedName::Secret, name) {
        return Ok(());
    }
    Err(Denial::needs_name(format!("use secret {name} in label {label}"), GrantedName::Secret, name))
}

/// Checks that each router has a rule, and that no proxy reads the rule in another syntax.
fn check_routers(labels: &[Label<'_>]) -> Result<(), Denial> {
    let keys: BTreeSet<&str> = labels.iter().map(|label| label.key.as_str()).collect();
    for label in labels {
        let Some((protocol, "routers", name, _)) = label.object() else { continue };
        // `traefik.tcp.routers.frontend.rule` is also the rule of a Traefik 1 segment named `tcp.routers`.
        if (protocol, name) == ("tcp", "frontend") {
            let act = format!("name a TCP router frontend in label {label}, which is also a label of Traefik 1");
            return Err(Denial::needs_admin(act).or("rename the router"));
        }
        if !keys.contains(format!("{protocol}.routers.{name}.rule").as_str()) {
            let act = format!("set label {label} on a router without a rule");
            return Err(Denial::needs_admin(act).or("give the router a rule that names a granted host"));
        }
    }
    Ok(())
}

/// Checks the host of the router that Traefik creates for an enabled service without a rule.
fn check_default_rule(grant: &Grant, spec: &ServiceSpec, labels: &[Label<'_>]) -> Result<(), Denial> {
    let is_false = |value: &str| matches!(value.to_ascii_lowercase().as_str(), "false" | "f" | "0");
    let Some(enable) = labels.iter().find(|label| label.key == "enable" && !is_false(label.value)) else {
        return Ok(());
    };
    let has_http_labels = labels.iter().any(|label| label.key.starts_with("http."));
    let mut rules = labels.iter().filter_map(Label::rule_syntax);
    let host = default_name(spec);
    if rules.any(|syntax| syntax != RuleSyntax::Tcp || !has_http_labels) || grant.allows(GrantedName::Host, &host) {
        return Ok(());
    }
    let act = format!("set label {enable} on a service without an HTTP rule, which gets Traefik's default rule");
    Err(Denial::needs_name(act, GrantedName::Host, &host).or("add a router with a rule that names a granted host"))
}

/// Checks that no host of a `forwardauth` address can lead to a machine or to one of the `others`. The authenticator
/// need not exist, because a deployment may create it later. Aliases count on all networks, because Traefik resolves
/// the host on its own networks.
fn check_authenticators(
    state: &Snapshot,
    stack: &str,
    hosts: &BTreeMap<String, &Label<'_>>,
    others: &[&ServiceSpec],
) -> Result<(), Denial> {
    if hosts.is_empty() {
        return Ok(());
    }
    let prefix = format!("{}_", stack.to_ascii_lowercase());
    let mut taken: BTreeSet<String> = BTreeSet::new();
    let mut short_names: Vec<&str> = MACHINE_NAMES.to_vec();
    for description in state.nodes().filter_map(|node| node.description.as_ref()) {
        short_names.extend(description.hostname.split('.').next());
    }
    for other in others {
        let name = other.name.as_str();
        taken.insert(name.to_ascii_lowercase());
        // In its own stack, a service also has its name without the stack's prefix.
        short_names.extend(name.match_indices('_').filter_map(|(at, _)| name.get(at + 1..)));
        short_names.extend(other.task.networks.iter().flat_map(|request| &request.aliases).map(String::as_str));
    }
    // Another stack must not be able to block a deployment by using a name of this stack as an alias.
    taken.extend(short_names.into_iter().map(str::to_ascii_lowercase).filter(|name| !name.starts_with(&prefix)));
    let Some((host, label)) = hosts.iter().find(|(host, _)| taken.contains(host.as_str())) else { return Ok(()) };
    let act = format!("use host {host} in label {label}, because it can lead outside the granted stacks");
    Err(Denial::needs_admin(act).or(format!("use the full name of a service of the stack, which begins with {stack}_")))
}
