//! The names of Traefik's routers, services and middlewares, which all services share.
//!
//! If two services define the same name, Traefik balances requests across both or discards both definitions. A service
//! that defines a middleware also controls the requests of every router that uses it.

use super::traefik_labels::{Label, items};
use model::{ComposeMember, ImageReference, ServiceSpec};
use routes::RouteSettings;
use std::collections::BTreeMap;

/// Returns whether the service's image is named `traefik`.
pub fn runs_traefik(spec: &ServiceSpec) -> bool {
    let Some(container) = spec.task.container() else { return false };
    ImageReference::new(&container.image).base_name() == "traefik"
}

/// A kind of object and a lowercase name. Each kind has its own names.
type Name = (&'static str, String);

/// The kinds of object of one protocol.
struct Kinds {
    router: &'static str,
    service: &'static str,
    middleware: &'static str,
}

const HTTP: Kinds = Kinds { router: "router", service: "Traefik service", middleware: "middleware" };
const TCP: Kinds = Kinds { router: "TCP router", service: "TCP service", middleware: "TCP middleware" };
/// The destination of a frontend of Traefik 1.
const BACKEND: &str = "backend";

/// The names in a service's labels or in the swarm's settings. Each maps to its origin, for messages.
#[derive(Default)]
pub struct Names {
    defined: BTreeMap<Name, String>,
    used: BTreeMap<Name, String>,
    /// The default name of a service without Traefik labels. Traefik may expose such a service too.
    unlabeled: Option<Name>,
}

impl Names {
    /// Returns the names of a service, including those that Traefik derives from the service's name.
    pub fn of_service(spec: &ServiceSpec) -> Names {
        let (labels, default) = (Label::all(&spec.labels), default_name(spec));
        if labels.is_empty() {
            return Names { unlabeled: Some((HTTP.service, default)), ..Names::default() };
        }
        let mut names = Names::of_labels(&labels);
        let has = |kind: &str| names.defined.keys().any(|(other, _)| *other == kind);
        let lacking = [
            (HTTP.router, !has(HTTP.router)),
            (HTTP.service, !has(HTTP.service)),
            (TCP.service, has(TCP.router) && !has(TCP.service)),
        ];
        for (kind, _) in lacking.into_iter().filter(|(_, is_lacking)| *is_lacking) {
            names.defined.insert((kind, default.clone()), "Traefik's default for this service".to_owned());
        }
        for label in &labels {
            let backend = match label.segment() {
                Some(("", "backend")) if !label.value.is_empty() => label.value.to_owned(),
                Some(("", _)) => default.clone(),
                Some((_, "backend")) if !label.value.is_empty() => format!("{default}-{}", label.value),
                Some((segment, _)) => format!("{default}-{segment}"),
                None => continue,
            };
            names.defined.insert((BACKEND, normalized(&backend)), format!("label {label}"));
        }
        names
    }

    /// Returns the names in the default middlewares and the dynamic configuration.
    pub fn of_settings(settings: &RouteSettings) -> Names {
        let mut names = Names::of_labels(&Label::all(&settings.file));
        names.add_used(HTTP.middleware, &settings.middlewares.join(","), "the default middlewares");
        names
    }

    /// Describes a name that these names define, and that `other` defines or uses.
    pub fn taken_by(&self, other: &Names) -> Option<String> {
        // Iterate over `other`, so that the cost for all services does not grow with the number of own names.
        let mut taken = other.defined.keys().chain(other.used.keys());
        taken.find_map(|name| self.defined.get_key_value(name)).map(describe)
    }

    /// Describes a name that these names use, and that `other` defines.
    pub fn used_from(&self, other: &Names) -> Option<String> {
        let unlabeled = other.unlabeled.iter().filter(|name| !self.defined.contains_key(*name));
        let mut foreign = other.defined.keys().chain(unlabeled);
        foreign.find_map(|name| self.used.get_key_value(name)).map(describe)
    }

    /// Returns a name through which a stack copy with these names would disturb or reach the owner of `other`. A copy
    /// may use the middlewares of others.
    pub(crate) fn shared_with(&self, other: &Names) -> Option<String> {
        let is_middleware = |name: &Name| name.0 == HTTP.middleware || name.0 == TCP.middleware;
        let mut targets = other.defined.keys().chain(&other.unlabeled).filter(|name| !is_middleware(name));
        self.taken_by(other).or_else(|| targets.find_map(|name| self.used.get_key_value(name)).map(describe))
    }

    /// Also reads options that a limited user may not set, because the labels of other services can have them.
    fn of_labels(labels: &[Label<'_>]) -> Names {
        let mut names = Names::default();
        for label in labels {
            let Some((protocol, section, name, option)) = label.object() else { continue };
            let (kinds, origin) = (if protocol == "tcp" { &TCP } else { &HTTP }, format!("label {label}"));
            let kind = match section {
                "routers" => kinds.router,
                "services" => kinds.service,
                "middlewares" => kinds.middleware,
                _ => continue,
            };
            // The built-in proxy connects the service that any such label names to the ingress network.
            if label.key.ends_with(".errors.service") {
                names.add_used(HTTP.service, label.value, &origin);
            }
            match (section, option.split('[').next().unwrap_or(option)) {
                (_, "middlewares" | "chain.middlewares") => names.add_used(kinds.middleware, label.value, &origin),
                ("routers", "parentrefs") => names.add_used(kinds.router, label.value, &origin),
                ("routers", "service") => names.add_used(kinds.service, label.value, &origin),
                // Weighted, mirroring and failover services consist of other services.
                ("services", _) if !option.starts_with("loadbalancer") => {
                    names.add_used(kinds.service, label.value, &origin);
                }
                _ => {}
            }
            names.defined.entry((kind, name.to_owned())).or_insert(origin);
        }
        names
    }

    /// Records the names in `list` that labels can define.
    fn add_used(&mut self, kind: &'static str, list: &str, origin: &str) {
        for item in items(list) {
            if let (name, "swarm" | "docker") = item.split_once('@').unwrap_or((item, "swarm")) {
                self.used.insert((kind, name.to_ascii_lowercase()), origin.to_owned());
            }
        }
    }
}

fn describe(((kind, name), origin): (&Name, &String)) -> String {
    format!("{kind} {name} ({origin})")
}

/// Returns the name that Traefik gives to a service's router, Traefik service and host if no label sets them.
pub fn default_name(spec: &ServiceSpec) -> String {
    match (spec.labels.get(ComposeMember::SERVICE_LABEL), spec.labels.get(ComposeMember::PROJECT_LABEL)) {
        (Some(service), Some(project)) => normalized(&format!("{service}_{project}")),
        _ => normalized(spec.name.as_str()),
    }
}

/// Joins the letters and digits of a name with hyphens, as Traefik does.
fn normalized(name: &str) -> String {
    let words: Vec<&str> = name.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    words.join("-").to_ascii_lowercase()
}
