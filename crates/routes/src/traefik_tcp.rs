//! Builds TCP routes from Traefik labels such as `traefik.tcp.routers.NAME.rule`. UDP routers are reported as errors.
//!
//! An invalid or unsupported label *closes* a route: the route still matches connections, but rejects them.

use crate::key::local_name;
use crate::limits::parse_networks;
use crate::middleware::MAX_PER_ROUTER;
use crate::parsed::{Labels, ParsedLabels};
use crate::problem::{LabelErrorCause, LabelProblem, Problem};
use crate::settings::SharedSettings;
use crate::tls::TlsLabels;
use crate::values::{parse_bool, parse_entry_points, parse_port, set_priority, split_list};
use crate::{RouteTls, Rule, TcpRoute};
use ipnet::IpNet;
use std::collections::BTreeMap;

const UNSUPPORTED: &str = "this label is not supported";

/// The options of a router, service or middleware. Maps each lowercase option name to its label key and value.
type Options<'a> = BTreeMap<String, (&'a str, &'a str)>;

/// The allow lists of the TCP middlewares of all services and of the dynamic configuration, by name.
#[derive(Default)]
pub(crate) struct TcpMiddlewares(BTreeMap<String, Result<Vec<IpNet>, Problem>>);

impl TcpMiddlewares {
    /// Adds the middlewares that `labels` define. `is_file` is true if the labels come from Traefik's dynamic
    /// configuration file rather than from a service. Only that file can define names of the form `NAME@file`.
    pub(crate) fn add(&mut self, labels: &Labels, is_file: bool) {
        let all = section(labels, "traefik.tcp.middlewares.");
        for (name, options) in all.into_iter().filter(|(name, _)| name.contains('@') == is_file) {
            let ranges = options.get("ipallowlist.sourcerange").or(options.get("ipwhitelist.sourcerange"));
            let networks = match ranges.filter(|_| options.len() == 1) {
                Some((_, value)) if is_file => parse_networks(value).map_err(Problem::without_value),
                Some((_, value)) => parse_networks(value),
                None => Err(Problem::public(format!(
                    "TCP middleware `{name}` is not supported: use only `ipallowlist.sourcerange`"
                ))),
            };
            let known = self.0.entry(name.clone()).or_insert_with(|| networks.clone());
            if *known != networks {
                *known = Err(Problem::public(format!(
                    "two services define TCP middleware `{name}` differently: rename one"
                )));
            }
        }
    }

    fn allow_lists(&self, names: &str) -> Result<Vec<Vec<IpNet>>, Problem> {
        if split_list(names).count() > MAX_PER_ROUTER {
            return Err(Problem::public(format!("a router can have at most {MAX_PER_ROUTER} middlewares")));
        }
        let one = |name: &str| {
            let found = self.0.get(&local_name(name).unwrap_or_else(|| name.to_ascii_lowercase())).cloned();
            found.unwrap_or_else(|| {
                Err(Problem::public(format!("TCP middleware `{name}` is not defined: define it or remove it")))
            })
        };
        split_list(names).map(one).collect()
    }
}

/// Parses a service's labels and adds its TCP routes.
pub(crate) fn read(
    labels: &Labels,
    middlewares: &TcpMiddlewares,
    settings: &SharedSettings,
    parsed: &mut ParsedLabels,
) {
    for (name, options) in &section(labels, "traefik.udp.routers.") {
        let option = options.keys().next().map_or("entrypoints", String::as_str);
        let text = "UDP routers are not supported: publish the port with `--publish PORT:PORT/udp` instead";
        parsed.add_errors(vec![(format!("traefik.udp.routers.{name}.{option}"), text.into())], name, true);
    }
    let services = section(labels, "traefik.tcp.services.");
    for (name, options) in section(labels, "traefik.tcp.routers.") {
        let mut errors = Vec::new();
        let built = route(&name, &options, settings, &mut errors);
        let is_ignored = built.is_err();
        match built {
            Ok(mut route) => {
                errors.extend(set_destination(&mut route, &options, &services).err());
                if let Some(&(label, names)) = options.get("middlewares") {
                    match middlewares.allow_lists(names) {
                        Ok(lists) => route.allow_lists = lists,
                        Err(text) => errors.push((label.to_owned(), text)),
                    }
                }
                route.is_open = errors.is_empty();
                parsed.tcp_routes.push(route);
            }
            Err(problem) => errors.push(problem),
        }
        parsed.add_errors(errors, &name, is_ignored);
    }
}

/// Groups the labels `{prefix}NAME.OPTION` by name.
fn section<'a>(labels: &'a Labels, prefix: &str) -> BTreeMap<String, Options<'a>> {
    let mut all: BTreeMap<String, Options<'a>> = BTreeMap::new();
    for (label, value) in labels {
        if let Some((start, rest)) = label.split_at_checked(prefix.len())
            && start.eq_ignore_ascii_case(prefix)
        {
            let (name, option) = rest.split_once('.').unwrap_or((rest, ""));
            all.entry(name.to_ascii_lowercase()).or_default().insert(option.to_ascii_lowercase(), (label, value));
        }
    }
    all
}

/// Builds a router's route. Problems that only close the route go into `errors`. Fails if no route can be built.
fn route(
    name: &str,
    options: &Options<'_>,
    settings: &SharedSettings,
    errors: &mut Vec<LabelProblem>,
) -> Result<TcpRoute, LabelProblem> {
    let key = |option: &str| format!("traefik.tcp.routers.{name}.{option}");
    let problem = |option: &str, text: &'static str| (key(option), Problem::from(text));
    let value = |option: &str| options.get(option).map(|(_, value)| *value).filter(|value| !value.trim().is_empty());
    if value("entrypoints").is_some_and(|names| !parse_entry_points(names).is_ok_and(|ports| ports.https)) {
        let text = "TCP routers are served only on port 443 (`websecure`): for another port, remove the router and publish the port with `--publish`";
        return Err(problem("entrypoints", text));
    }
    if value("tls").and_then(parse_bool) == Some(false) || !options.keys().any(|option| option.starts_with("tls")) {
        let text = "TCP routers need TLS: set `tls` or `tls.passthrough`, or remove the router and publish a port with `--publish`";
        return Err(problem("tls", text));
    }
    let missing = "this label is missing: set it to a rule such as HostSNI(`db.example.org`)";
    let text = value("rule").ok_or_else(|| problem("rule", missing))?;
    let rule = match Rule::parse_tcp(text) {
        Ok(rule) => {
            errors.extend(
                rule.unsupported_matcher().map(|name| (key("rule"), Problem::about(name, "`{}` is not supported"))),
            );
            rule
        }
        Err(error) => {
            let error = (key("rule"), Problem::from(error));
            let Some(rule) = Rule::conservative(text) else { return Err(error) };
            errors.push(error);
            rule
        }
    };
    let is_catch_all = rule == Rule::All(Vec::new());
    if !rule.names_hosts() && !settings.allows_any_host {
        let text = "the rule would match connections for all hosts: use HostSNI(`db.example.org`), or run \
                    `swarmlite swarm update --route-any-host on`";
        errors.push((key("rule"), Problem::from(text).with_cause(LabelErrorCause::AnyHost)));
    }
    let mut route = TcpRoute {
        name: name.to_owned(),
        rule,
        rule_text: text.to_owned(),
        priority: if is_catch_all { -1 } else { text.len() as i64 },
        is_open: false,
        is_active: true,
        is_passthrough: false,
        port: None,
        proxy_protocol: None,
        allow_lists: Vec::new(),
        tls: RouteTls::default(),
    };
    let mut tls = TlsLabels::default();
    for (option, &(label, value)) in options {
        match (option.as_str(), parse_bool(value)) {
            ("rule" | "rulesyntax" | "entrypoints" | "service" | "middlewares" | "tls", _) => {}
            ("tls.passthrough", Some(is_on)) => route.is_passthrough = is_on,
            ("priority", _) => errors.extend(set_priority(&mut route.priority, value).err().map(|e| (key(option), e))),
            _ if tls.set(option, label, value) => {}
            ("tls.passthrough", None) => errors.push(problem(option, "the value must be true or false")),
            _ => errors.push(problem(option, "unknown TCP router option: correct or remove the label")),
        }
    }
    if !route.is_passthrough {
        route.tls = tls.resolve(&settings.tls).map_err(|error| errors.push(error)).unwrap_or_default();
    }
    Ok(route)
}

/// Applies the options of the router's Traefik service.
fn set_destination(
    route: &mut TcpRoute,
    router: &Options<'_>,
    services: &BTreeMap<String, Options<'_>>,
) -> Result<(), LabelProblem> {
    let service = match router.get("service") {
        Some((_, name)) => local_name(name).and_then(|name| services.get(&name)),
        None if services.is_empty() => return Ok(()),
        None => services.values().next().filter(|_| services.len() == 1),
    };
    let text = "this label must name one of the TCP services defined by this swarm service's labels";
    let service =
        service.ok_or_else(|| (format!("traefik.tcp.routers.{}.service", route.name), Problem::from(text)))?;
    for (option, &(label, value)) in service {
        match (option.as_str(), value) {
            ("loadbalancer.server.port", _) => {
                route.port = Some(parse_port(value).map_err(|text| (label.to_owned(), text))?);
            }
            ("loadbalancer.proxyprotocol.version", "1") => route.proxy_protocol = Some(1),
            ("loadbalancer.proxyprotocol.version", "2") | ("loadbalancer.proxyprotocol", "true") => {
                route.proxy_protocol = Some(2);
            }
            ("loadbalancer.terminationdelay", _) | ("loadbalancer.server.tls", "false") => {}
            ("loadbalancer.port", _) => {
                return Err((label.to_owned(), Problem::from(UNSUPPORTED).append(": use `loadbalancer.server.port`")));
            }
            _ => return Err((label.to_owned(), UNSUPPORTED.into())),
        }
    }
    Ok(())
}
