//! Moves a copy's routes to its own hosts, and gives its Traefik objects their own names. All services share those
//! names, so a service of the copy with an unchanged name would receive requests of the original.

use super::{Names, Rewriter, edit_list, remove_labels};
use crate::copy::hosts::{Hosts, hosts_of, rule_syntax, traefik_object};
use docker_api::ServiceSpec;
use routes::{Labels, NativeRoute, RuleSyntax};
use stack::{Stack, StackService};
use std::collections::BTreeSet;

const ENABLE_LABEL: &str = "traefik.enable";
const PORT_OPTION: &str = "loadbalancer.server.port";

/// Everything that the labels of one service may refer to.
struct Renames<'a> {
    /// The start of the copy's Traefik names.
    prefix: String,
    /// `None` if the stack has no routes.
    hosts: Option<Hosts>,
    /// The section and lowercase name of each Traefik object that the stack defines.
    defined: BTreeSet<(String, String)>,
    networks: &'a Names,
    secrets: &'a Names,
    /// Whether a router's priority is the length of its original rule plus one ([`raised_priority`]). That of a
    /// `swarmlite.route` always follows its new host, so this is false if the stack has such a route.
    keeps_priorities: bool,
}

/// Rewrites the route labels of all services. `networks` and `secrets` have the new names of those objects.
pub(super) fn rewrite(rewriter: &mut Rewriter<'_>, stack: &mut Stack, networks: &Names, secrets: &Names) {
    for StackService { spec, .. } in &mut stack.services {
        remove_unwanted(rewriter, spec);
    }
    let mut specs: Vec<&ServiceSpec> = stack.services.iter().map(|service| &service.spec).collect();
    // Use the order of the file, so that a new dependency does not change the main host.
    specs.sort_by_key(|spec| {
        let origin = stack.origins.get(&("service".to_owned(), spec.name.clone()));
        origin.map(|origin| (origin.location.file.clone(), origin.location.line))
    });
    let labels: Vec<String> =
        specs.iter().flat_map(|spec| spec.labels.keys()).map(|l| l.to_ascii_lowercase()).collect();
    let has_native_routes = labels.iter().any(|label| label == labels::ROUTE);
    let mut hosts = None;
    if has_native_routes || labels.iter().any(|label| rule_syntax(label).is_some()) {
        let found: Vec<String> = specs.iter().copied().flat_map(hosts_of).collect();
        match Hosts::new(rewriter.settings.name, rewriter.settings.domain, &found) {
            Ok(named) => hosts = Some(named),
            Err(error) => {
                rewriter.errors.insert(error);
                return;
            }
        }
    }
    for (old, new) in hosts.iter().flat_map(|hosts| &hosts.renamed).filter(|(old, new)| **old != new.to_string()) {
        rewriter.note("the copy has its own hosts", &format!("{new} for {old}"));
    }
    let defined = labels.iter().filter_map(|label| traefik_object(label));
    let renames = Renames {
        prefix: rewriter.prefix.to_ascii_lowercase(),
        hosts,
        defined: defined.map(|(section, name, _)| (section.to_owned(), name.to_owned())).collect(),
        networks,
        secrets,
        keeps_priorities: !has_native_routes,
    };
    for StackService { spec, .. } in &mut stack.services {
        let port = default_port(spec);
        renames.rewrite_native_routes(&mut spec.labels, port);
        renames.rewrite_traefik_labels(rewriter, spec);
        if let Some(port) = port {
            add_traefik_port(spec, port);
        }
    }
}

/// Removes the labels that cannot be limited to the copy.
fn remove_unwanted(rewriter: &mut Rewriter<'_>, spec: &mut ServiceSpec) {
    let is_setting = |label: &str| label.starts_with("traefik.") && label != ENABLE_LABEL;
    // This removes the label if it lists no route.
    edit_list(&mut spec.labels, labels::ROUTE, |route| Some(route.to_owned()));
    if is_disabled(&spec.labels) {
        remove_labels(&mut spec.labels, is_setting);
    }
    let is_not_http =
        |label: &str| ["traefik.tcp.", "traefik.udp.", "traefik.tls."].iter().any(|s| label.starts_with(*s));
    if remove_labels(&mut spec.labels, is_not_http) {
        rewriter.note("the copy has no TCP routes, UDP routes or TLS stores", &spec.name);
        let is_http =
            |label: &String| rule_syntax(label).is_some() || traefik_object(&label.to_ascii_lowercase()).is_some();
        if !spec.labels.keys().any(is_http) {
            // Traefik would give the service a default route.
            remove_labels(&mut spec.labels, |label| label.starts_with("traefik."));
            spec.labels.insert(ENABLE_LABEL.to_owned(), "false".to_owned());
        }
    }
    let Some(container) = &mut spec.task_template.container_spec else { return };
    let keeps_enable = is_disabled(&container.labels);
    let is_route =
        |label: &str| is_setting(label) || label.starts_with(labels::ROUTE) || (label == ENABLE_LABEL && !keeps_enable);
    if remove_labels(&mut container.labels, is_route) {
        rewriter.note("the copy has no route labels outside `deploy.labels`", &spec.name);
    }
}

fn is_disabled(labels: &Labels) -> bool {
    labels.iter().any(|(label, value)| label.eq_ignore_ascii_case(ENABLE_LABEL) && value.eq_ignore_ascii_case("false"))
}

/// Returns the container port that the proxy takes from the published ports, for a route that names none.
fn default_port(spec: &ServiceSpec) -> Option<u16> {
    let ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
    let tcp = ports.filter(|port| matches!(port.protocol.as_str(), "" | "tcp"));
    let targets: Vec<u16> = tcp.filter_map(|port| u16::try_from(port.target_port).ok()).collect();
    if targets.contains(&80) { Some(80) } else { targets.first().copied() }
}

/// Returns the next higher priority. A rule of the original that names no host also matches the copy's hosts, and
/// Traefik does not define which of two equal priorities wins. The value 0 selects the default, so it is skipped.
fn raised_priority(value: &str) -> Option<String> {
    match value.parse::<i64>().ok()? {
        0 => None,
        -1 => Some("1".to_owned()),
        priority => Some(priority.saturating_add(1).to_string()),
    }
}

fn add_if_absent(labels: &mut Labels, label: String, value: String) {
    if !labels.keys().any(|other| other.eq_ignore_ascii_case(&label)) {
        labels.insert(label, value);
    }
}

/// Gives a port to the Traefik routes that have none.
fn add_traefik_port(spec: &mut ServiceSpec, port: u16) {
    let labels: Vec<String> = spec.labels.keys().map(|label| label.to_ascii_lowercase()).collect();
    let has_rule = |syntax: RuleSyntax| labels.iter().any(|label| rule_syntax(label) == Some(syntax));
    let objects = labels.iter().filter_map(|label| traefik_object(label));
    let mut names: BTreeSet<&str> =
        objects.filter(|(section, ..)| *section == "services").map(|(_, name, _)| name).collect();
    if names.is_empty() && has_rule(RuleSyntax::Http) {
        names.insert(&spec.name);
    }
    for name in names {
        add_if_absent(&mut spec.labels, format!("traefik.http.services.{name}.{PORT_OPTION}"), port.to_string());
    }
    if has_rule(RuleSyntax::Traefik1) {
        add_if_absent(&mut spec.labels, "traefik.port".to_owned(), port.to_string());
    }
}

// === impl Renames ===

impl Renames<'_> {
    fn rewrite_native_routes(&self, labels: &mut Labels, port: Option<u16>) {
        let Some(hosts) = &self.hosts else { return };
        edit_list(labels, labels::ROUTE, |text| {
            // Validation reports an invalid route.
            let Ok(route) = text.parse::<NativeRoute>() else { return Some(text.to_owned()) };
            let host = hosts.get(&route.host).clone();
            Some(NativeRoute { host, path: route.path, port: route.port.or(port) }.to_string())
        });
    }

    fn rewrite_traefik_labels(&self, rewriter: &mut Rewriter<'_>, spec: &mut ServiceSpec) {
        let mut defaults: Vec<(String, String)> = Vec::new();
        for (label, value) in std::mem::take(&mut spec.labels) {
            let lowercase = label.to_ascii_lowercase();
            if !lowercase.starts_with("traefik.") {
                spec.labels.insert(label, value);
                continue;
            }
            let Some(new_value) = self.value(&lowercase, &value) else {
                if rule_syntax(&lowercase).is_some() {
                    rewriter.errors.insert(format!(
                        "the rule in the label {label} of service {} is invalid or unsupported, so it cannot be \
                         limited to the copy's hosts: correct or remove it",
                        spec.name
                    ));
                } else {
                    rewriter.note("the copy's routers lead only to its own services", &spec.name);
                }
                continue;
            };
            let Some((section, name, option)) = traefik_object(&lowercase) else {
                spec.labels.insert(label, new_value);
                continue;
            };
            rewriter.note("the copy's Traefik routers, services and middlewares start with its name", &spec.name);
            let object = format!("traefik.http.{section}.{}{name}", self.prefix);
            if option.starts_with("tls.domains") {
                // The label orders certificates for the original hosts. It also turns TLS on.
                defaults.push((format!("{object}.tls"), "true".to_owned()));
                continue;
            }
            if (section, option) == ("routers", "rule") && self.keeps_priorities {
                defaults.push((format!("{object}.priority"), (value.len() + 1).to_string()));
            }
            // The option keeps its case, because it may end with the name of a header.
            spec.labels.insert(format!("{object}.{}", &label[label.len() - option.len()..]), new_value);
        }
        for (label, value) in defaults {
            add_if_absent(&mut spec.labels, label, value);
        }
    }

    /// Returns the new value of a lowercase Traefik label, or `None` if it could reach beyond the copy.
    fn value(&self, label: &str, value: &str) -> Option<String> {
        if let Some(syntax) = rule_syntax(label) {
            return self.hosts.as_ref()?.in_rule(syntax, value);
        }
        let renamed = match traefik_object(label) {
            Some(("routers", _, "service")) if value != "noop@internal" => return self.reference("services", value),
            Some(("routers", _, "priority")) => raised_priority(value),
            None if label.ends_with(".frontend.priority") => raised_priority(value),
            Some((_, _, "errors.service")) => self.reference("services", value),
            Some((_, _, "middlewares" | "chain.middlewares")) => {
                // The middlewares of other stacks stay, because they may be what restricts access.
                let rename = |name: &str| self.reference("middlewares", name).unwrap_or_else(|| name.to_owned());
                Some(value.split(',').map(rename).collect::<Vec<_>>().join(","))
            }
            Some((_, _, "basicauth.usersfile")) => {
                let (directory, name) = value.split_at(value.rfind('/').map_or(0, |at| at + 1));
                self.secrets.get(name).map(|name| format!("{directory}{name}"))
            }
            None if label.ends_with(".network") => self.networks.get(value).cloned(),
            None if label.ends_with(".backend") => Some(format!("{}{value}", self.prefix)),
            _ => self.hosts.as_ref().map(|hosts| hosts.in_text(value)),
        };
        Some(renamed.unwrap_or_else(|| value.to_owned()))
    }

    /// Returns the new form of a reference such as `auth@swarm`, if the stack defines that object.
    fn reference(&self, section: &str, text: &str) -> Option<String> {
        let text = text.trim();
        let (name, provider) = text.split_at(text.find('@').unwrap_or(text.len()));
        let key = (section.to_owned(), name.to_ascii_lowercase());
        let is_own = matches!(provider, "" | "@swarm" | "@docker") && self.defined.contains(&key);
        is_own.then(|| format!("{}{}{provider}", self.prefix, key.1))
    }
}
