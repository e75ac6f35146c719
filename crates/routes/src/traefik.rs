//! The labels of Traefik 2 and 3: `traefik.http.routers.NAME.rule` and its like.

use crate::key::{Key, local};
use crate::middleware::Known;
use crate::reading::{Labels, Reading};
use crate::values::{Fault, doors, protocol, truth};
use crate::{Cookie, Doors, OnTheWay, Protocol, Redirect, Route, Rule};
use std::collections::BTreeMap;

/// The router options of Traefik 2 and 3.
const ROUTER_OPTIONS: [&str; 8] =
    ["entrypoints", "middlewares", "observability", "priority", "rule", "rulesyntax", "service", "tls"];
/// Traefik's built-in service that responds with 418.
const NOOP: &str = "noop@internal";

/// What a router is told, and by which label.
#[derive(Default)]
struct Router<'a> {
    rule: Option<(&'a str, &'a str)>,
    doors: Option<Doors>,
    /// Set if the router is only on entry points that the swarm does not serve.
    unserved: Option<Fault>,
    tls: Option<bool>,
    priority: Option<i64>,
    service: Option<&'a str>,
    middlewares: Option<(&'a str, &'a str)>,
    faults: Vec<Fault>,
}

/// Where a router's requests go.
#[derive(Default)]
struct Server {
    port: Option<u16>,
    protocol: Protocol,
    /// Whether a client comes back to the same task, and by which cookie.
    sticky: Option<bool>,
    cookie: Option<Cookie>,
    faults: Vec<Fault>,
}

/// The tasks' only port.
static ANY: Server = Server { port: None, protocol: Protocol::Http, sticky: None, cookie: None, faults: Vec::new() };

/// All labels of a service that are about HTTP.
#[derive(Default)]
struct Service<'a> {
    routers: BTreeMap<String, Router<'a>>,
    servers: BTreeMap<String, Server>,
    /// They could be part of any router.
    faults: Vec<Fault>,
}

/// Whether a service has any of these labels.
pub(crate) fn is_used(labels: &Labels) -> bool {
    labels.keys().any(|label| Key::of(label).is_some())
}

/// Says of routes for other things than HTTP that there are none.
pub(crate) fn refuse_others(labels: &Labels, reading: &mut Reading) {
    for label in labels.keys() {
        let keys: Vec<&str> = label.split('.').collect();
        if let [_, "tcp" | "udp", "routers", name, "rule" | "entrypoints"] = keys[..] {
            reading.refuse(label, "only HTTP has routes: open a port for this with `--publish`", name);
        }
    }
}

/// Adds the routes of a service that has these labels.
pub(crate) fn read(labels: &Labels, middlewares: &Known<'_>, reading: &mut Reading) {
    let mut service = Service::default();
    for (label, value) in labels {
        match Key::of(label) {
            Some(Key::Router { name, option }) => {
                service.routers.entry(name).or_default().set(&option, label, value);
                service.faults.extend(invalid_for_traefik(&option, value).map(|text| (label.clone(), text)));
            }
            Some(Key::Server { name, option }) => {
                service.servers.entry(name).or_default().set(&option, label, value);
            }
            Some(Key::Other) => service.faults.push((label.clone(), "this is not understood".to_owned())),
            Some(Key::Middleware { .. }) | None => {}
        }
    }
    if let Some(name) = service.servers.keys().next().filter(|_| service.routers.is_empty()) {
        // Traefik would take the service's name for the host.
        service.routers.insert(name.clone(), Router::default());
    }
    for (name, router) in &service.routers {
        let (route, faults) = service.route(name, router, middlewares);
        faults.into_iter().for_each(|(label, text)| reading.refuse(&label, text, name));
        reading.routes.extend(route);
    }
}

/// Describes an error for which Traefik ignores all labels of the service. The misspelled router may be the one that guards the others.
fn invalid_for_traefik(option: &str, value: &str) -> Option<String> {
    if option == "priority" && value.parse::<i64>().is_err() {
        return Some(format!("`{value}` is no priority: write a whole number"));
    }
    let first = option.split(['.', '[']).next().unwrap_or(option);
    (!ROUTER_OPTIONS.contains(&first)).then(|| format!("unknown router option `{first}`: correct or remove the label"))
}

/// Explains why a router's `service` is not supported.
fn unknown_service(name: Option<&str>) -> String {
    let advice = "it must name one of the services in this service's labels";
    match name.and_then(|name| name.split_once('@')) {
        Some((name @ ("api" | "dashboard"), "internal")) => {
            format!(
                "`{name}@internal` is Traefik's own dashboard, which the swarm does not have: remove the router, and use `swarmlite dashboard`"
            )
        }
        Some((name, "internal")) => {
            format!("`{name}@internal` is built into Traefik, and the swarm does not have it: remove the router")
        }
        Some((_, provider)) if !matches!(provider, "swarm" | "docker") => format!("{advice}, without `@{provider}`"),
        _ => advice.to_owned(),
    }
}

// === impl Service ===

impl Service<'_> {
    /// A router's route, which is closed when anything is wrong with it. One without a rule takes no requests in Traefik either.
    fn route(&self, name: &str, router: &Router<'_>, middlewares: &Known<'_>) -> (Option<Route>, Vec<Fault>) {
        if let Some(fault) = &router.unserved {
            return (None, vec![fault.clone()]);
        }
        let mut faults = [self.faults.clone(), router.faults.clone()].concat();
        let own = |option: &str| format!("traefik.http.routers.{name}.{option}");
        let Some((rule_label, rule_text)) = router.rule else {
            return (None, vec![(own("rule"), "this is missing: write Host(`app.example.org`)".to_owned())]);
        };
        let rule = match Rule::parse(rule_text) {
            Ok(rule) => rule,
            Err(error) => {
                faults.push((rule_label.to_owned(), error.to_string()));
                let Some(rule) = Rule::vague(rule_text) else { return (None, faults) };
                rule
            }
        };
        let mut on_the_way = OnTheWay::default();
        if let Some((label, names)) = router.middlewares {
            faults.extend(middlewares.apply(names, label, &mut on_the_way));
        }
        let doors = self.doors(router);
        if doors == (Doors { http: false, https: false }) {
            faults.push((own("tls"), "a router with TLS needs the entry point `websecure`".to_owned()));
        }
        let (server_name, server) = self.server(router).unwrap_or_else(|| {
            faults.push((own("service"), unknown_service(router.service)));
            (None, &ANY)
        });
        faults.extend(server.faults.iter().cloned());
        on_the_way.cookie = server.cookie().zip(server_name).map(|(cookie, name)| cookie.of(name));
        let mut route = Route {
            name: name.to_owned(),
            is_own: false,
            rule,
            is_open: true,
            is_active: true,
            is_noop: router.service == Some(NOOP),
            priority: router.priority.filter(|priority| *priority != 0).unwrap_or(rule_text.len() as i64),
            doors,
            server: server_name.cloned(),
            port: server.port,
            protocol: server.protocol,
            on_the_way,
        };
        if faults.iter().all(|(label, _)| label != rule_label)
            && let Err(text) = route.check_rule("Host(`app.example.org`) to each side of `||`")
        {
            faults.push((rule_label.to_owned(), text));
        }
        route.is_open = faults.is_empty();
        if router.doors.is_none() {
            // Traefik's own settings may enable TLS for all routers, so a guard without `tls` applies on port 443 too.
            let is_twin =
                |other: &Router<'_>| other.tls == Some(true) && other.rule.is_some_and(|(_, text)| text == rule_text);
            route.doors.https |= route.strictness() > 0 && !self.routers.values().any(is_twin);
            // Most people say it for all routers at once, in Traefik's own settings.
            route.on_the_way.to_https = (route.doors == Doors::ALL).then_some(Redirect::Temporary);
        }
        (Some(route), faults)
    }

    /// With TLS, a router has no part in what comes without. One that says nothing of either has both doors to itself, or leaves
    /// the one with TLS to the router beside it that speaks of it.
    fn doors(&self, router: &Router<'_>) -> Doors {
        let others = self.routers.values().any(|router| router.tls == Some(true));
        match (router.tls, router.doors) {
            (Some(true), doors) => Doors { http: false, ..doors.unwrap_or(Doors::ALL) },
            (_, Some(doors)) => doors,
            (_, None) => Doors { https: !others, ..Doors::ALL },
        }
    }

    /// The one that a router names, or the only one, and its name where it has one.
    fn server(&self, router: &Router<'_>) -> Option<(Option<&String>, &Server)> {
        let named = |(name, server)| (Some(name), server);
        match router.service.map(local) {
            Some(None) if router.service == Some(NOOP) => Some((None, &ANY)),
            Some(name) => self.servers.get_key_value(&name?).map(named),
            None if self.servers.is_empty() => Some((None, &ANY)),
            None => self.servers.iter().next().filter(|_| self.servers.len() == 1).map(named),
        }
    }
}

// === impl Router ===

impl<'a> Router<'a> {
    fn set(&mut self, option: &str, label: &'a str, value: &'a str) {
        let mut fail = |text: String| self.faults.push((label.to_owned(), text));
        match option {
            "rule" => self.rule = Some((label, value)),
            // Which certificate is the swarm's matter.
            "tls" if value.is_empty() => self.tls = Some(true),
            "tls" if truth(value).is_some() => self.tls = truth(value),
            "tls.certresolver" => self.tls = Some(true),
            // Those that count without it, too.
            "tls.options" if value == "default" => self.tls = Some(true),
            _ if option.starts_with("tls.domains[") => self.tls = Some(true),
            "entrypoints" => match doors(value) {
                Ok(doors) => self.doors = Some(doors),
                // An empty list means all entry points.
                Err(_) if value.trim().is_empty() => {}
                Err(text) => self.unserved = Some((label.to_owned(), text)),
            },
            // It may be any: nothing else shall get these requests.
            "priority" => self.priority = Some(value.parse().unwrap_or(i64::MAX)),
            "service" => self.service = Some(value),
            "middlewares" => self.middlewares = Some((label, value)),
            "rulesyntax" => {}
            _ if option.starts_with("observability.") => {}
            // The whole service reports it.
            _ if invalid_for_traefik(option, value).is_some() => {}
            _ => fail("this is not understood".to_owned()),
        }
    }
}

// === impl Server ===

impl Server {
    fn cookie(&self) -> Option<Cookie> {
        let is_sticky = self.sticky.unwrap_or(self.cookie.is_some());
        is_sticky.then(|| self.cookie.clone().unwrap_or_default())
    }

    fn set(&mut self, option: &str, label: &str, value: &str) {
        let mut fail = |text: String| self.faults.push((label.to_owned(), text));
        if let Some(option) = option.strip_prefix("loadbalancer.sticky.cookie.") {
            let done = self.cookie.get_or_insert_default().set(option, value);
            return done.err().into_iter().for_each(fail);
        }
        match option {
            "loadbalancer.server.port" => match value.parse::<u16>() {
                Ok(port) if port > 0 => self.port = Some(port),
                _ => fail(format!("`{value}` is no port: write a number from 1 to 65535")),
            },
            "loadbalancer.server.scheme" => match protocol(value) {
                Ok(protocol) => self.protocol = protocol,
                Err(text) => fail(text),
            },
            "loadbalancer.sticky" | "loadbalancer.sticky.cookie" if truth(value).is_some() || value.is_empty() => {
                self.sticky = Some(truth(value) != Some(false));
            }
            // Which certificates Traefik believes: here none is looked at, as the way to tasks is the swarm's own.
            "loadbalancer.serverstransport" => {}
            "loadbalancer.passhostheader" if truth(value) == Some(true) => {}
            // Tasks that are not well get no requests anyway.
            _ if option.starts_with("loadbalancer.healthcheck.") => {}
            // Answers go on as they come.
            _ if option.starts_with("loadbalancer.responseforwarding.") => {}
            _ => fail("this is not understood".to_owned()),
        }
    }
}
