//! Fuzzes the parsers of routing rules and of the service labels that define routes.
//!
//! An *open* route serves requests. A route with a configuration error is *closed*, and rejects them.

use super::{InputRunner, Target, ensure, texts};
use ::routes::{Labels, Route, RouteInput, RouteRequest, RouteSettings, RouteTable, Rule, wire};
use std::net::{IpAddr, Ipv4Addr};

/// The sample requests to match against each rule.
const REQUESTS: [RouteRequest<'static>; 4] = [
    request("a.org", "/", "GET"),
    request("a.org", "/api/x", "POST"),
    request("www.b.org", "/api", "GET"),
    request("unrelated.example", "/", "GET"),
];

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

const fn request(host: &'static str, path: &'static str, method: &'static str) -> RouteRequest<'static> {
    RouteRequest { query: "a=1&b;c=%2", client: Some(CLIENT), ..RouteRequest::new(host, path, method) }
}

const DICTIONARY: &[&[u8]] = &[
    b"`",
    b"\"",
    b"(",
    b")",
    b"!",
    b" && ",
    b" || ",
    b",",
    b";",
    b":",
    b"\\",
    b"{",
    b"}",
    b"*.",
    b"/..",
    b"%2f",
    b"%",
    b"\n",
    b"=",
    "ü".as_bytes(),
    b"Host(`a.org`)",
    b"PathPrefix(`/`)",
    b"Query(`a`)",
    b"Regexp",
    b"@file",
    b"65536",
    b"-1",
    b"\ntraefik.enable=false",
    b"\ntraefik.http.routers.web.priority=1",
    b"\ntraefik.http.routers.web.middlewares=missing",
];

pub(super) const RULES: Target = Target {
    name: "route-rules",
    about: "Traefik's routing rules: parsing and matching",
    corpus: || {
        texts(&[
            "Host(`a.org`)",
            "Host(`a.org`, `www.b.org`) && PathPrefix(`/api`)",
            "(Host(`a.org`) && !Path(`/api/x`)) || (Host(`www.b.org`) && Method(`GET`))",
            "Host(\"a.org\") && (Method(`POST`) || Header(`X-Key`, `1`))",
            "HostRegexp(`{host:.+}`)",
            "Host(`a.org`) && PathRegexp(`^/api`)",
            "ClientIP(`192.0.2.0/24`) && !Query(`a={n:[0-9]+}`) || QueryRegexp(`b`, `^$`)",
        ])
    },
    dictionary: DICTIONARY,
    bytes_max: 1024,
    start: start_rules,
};

/// The target for route labels. Each line of an input is one label, as `KEY=VALUE`.
pub(super) const LABELS: Target = Target {
    name: "route-labels",
    about: "the labels of routes: swarmlite.route, Traefik's routers, services and middlewares",
    corpus: || {
        texts(&[
            "swarmlite.route=a.org,www.b.org/api\nswarmlite.route.port=8080",
            "traefik.enable=true\ntraefik.http.routers.web.rule=Host(`a.org`) && PathPrefix(`/api`)\n\
             traefik.http.routers.web.tls=true\ntraefik.http.services.web.loadbalancer.server.port=80",
            "traefik.http.routers.web.rule=Host(`a.org`)\ntraefik.http.routers.web.middlewares=strip,allow\n\
             traefik.http.middlewares.strip.stripprefix.prefixes=/api\n\
             traefik.http.middlewares.allow.ipallowlist.sourcerange=192.0.2.0/24",
            "traefik.http.routers.web.rule=Host(`www.b.org`)\ntraefik.http.routers.web.middlewares=secure\n\
             traefik.http.middlewares.secure.redirectscheme.scheme=https",
            "swarmlite.route=a.org\ntraefik.tcp.routers.db.rule=HostSNI(`www.b.org`)\n\
             traefik.tcp.routers.db.tls.passthrough=true\ntraefik.tcp.services.db.loadbalancer.server.port=5432",
            "traefik.http.routers.web.rule=Host(`a.org`)\ntraefik.http.routers.web.middlewares=oops\n\
             traefik.http.middlewares.oops.errors.status=500-599\ntraefik.http.middlewares.oops.errors.service=web\n\
             traefik.http.services.web.loadbalancer.server.port=80",
            "traefik.frontend.rule=Host:a.org;PathPrefix:/api\ntraefik.port=80",
        ])
    },
    dictionary: DICTIONARY,
    bytes_max: 1024,
    start: start_labels,
};

pub(super) const DYNAMIC_CONFIG: Target = Target {
    name: "route-config",
    about: "Traefik's dynamic configuration in YAML and TOML",
    corpus: || {
        texts(&[
            "x-a: &a {sourceRange: [10.0.0.0/8]}\nhttp:\n  middlewares:\n    m:\n      ipAllowList:\n        <<: *a\n",
            "[http.middlewares]\nm.chain.middlewares = ['zip']\nzip.compress = {}\n[tls.options.default]\nsniStrict = true",
        ])
    },
    dictionary: &[b"&a ", b"*a", b"<<: ", b"- ", b": ", b" = ", b"[", b"]", b"{", b"}", b"\n  ", b"---\n", b"'", b"."],
    bytes_max: 1024,
    start: start_dynamic_config,
};

fn start_dynamic_config() -> InputRunner {
    let corpus = (DYNAMIC_CONFIG.corpus)();
    Box::new(move |input| {
        let file = ::routes::parse_dynamic_config(&String::from_utf8_lossy(input)).unwrap_or_default();
        let is_defined = file.keys().any(|key| key.starts_with("traefik.http.middlewares.m@file."));
        let labels: Labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
        let settings = RouteSettings { file, middlewares: vec!["m@file".into()], ..RouteSettings::default() };
        let sent = wire::encode(&RouteInput::new(&settings, wire::decode([&labels]).services));
        let parsed = ::routes::read(&wire::decode(&sent)).remove(0);
        let is_open = parsed.routes.iter().any(|route| route.is_open);
        ensure(is_defined || !is_open, || format!("a route is open without its default middleware: {parsed:?}"))?;
        ensure(is_open || !corpus.iter().any(|valid| valid == input), || {
            format!("a valid file was rejected: {parsed:?}")
        })
    })
}

fn start_rules() -> InputRunner {
    let corpus = (RULES.corpus)();
    Box::new(move |input| {
        let text = String::from_utf8_lossy(input);
        let rule = match Rule::parse(&text) {
            Ok(rule) => rule,
            Err(error) => {
                return ensure(!corpus.iter().any(|valid| valid == input), || {
                    format!("a valid rule was rejected: {error}")
                });
            }
        };
        // A rule and its negation must give opposite results. Skip this check if the negated rule exceeds the parser's
        // limits. Also skip it for an unsupported matcher, which cannot be evaluated.
        let negated = Rule::parse(&format!("!({text})")).ok().filter(|rule| rule.unsupported_matcher().is_none());
        for request in &REQUESTS {
            let matches = rule.matches(request);
            let is_named = rule.hosts().iter().any(|host| host.matches(request.host));
            ensure(!matches || !rule.names_hosts() || is_named, || {
                format!("{rule:?} matches a host that it does not name: {request:?}")
            })?;
            ensure(negated.as_ref().is_none_or(|negated| negated.matches(request) != matches), || {
                format!("{rule:?} and its negation agree on {request:?}")
            })?;
        }
        Ok(())
    })
}

fn start_labels() -> InputRunner {
    let corpus = (LABELS.corpus)();
    Box::new(move |input| {
        let text = String::from_utf8_lossy(input);
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let labels: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let parsed = ::routes::read(&wire::decode([&labels])).remove(0);
        let is_valid = !parsed.routes.is_empty() && parsed.errors.is_empty();
        ensure(is_valid || !corpus.iter().any(|valid| valid == input), || {
            format!("valid labels were rejected: {parsed:?}")
        })?;
        for route in &parsed.routes {
            ensure(route.is_open || !parsed.errors.is_empty(), || {
                format!("a route is closed without an error: {route:?}")
            })?;
            let is_confined = route.rule.unsupported_matcher().is_none()
                && (route.rule.names_hosts() || route.middlewares.requires_https());
            ensure(!route.is_open || is_confined, || format!("an open route can capture other hosts: {route:?}"))?;
        }
        let (table, _) = RouteTable::new([parsed.clone()]);
        for request in &REQUESTS {
            let tcp = table.find_tcp(request.host, CLIENT).filter(|(_, route)| route.admits(CLIENT));
            ensure(
                tcp.is_none_or(|(_, route)| route.rule.hosts().iter().any(|host| host.matches(request.host))),
                || format!("{tcp:?} forwards a host that it does not name: {request:?}"),
            )?;
            let applies = |route: &Route| route.entry_points.https && route.rule.matches(request);
            let found = table.find(true, request).map(|(_, route)| route);
            let is_correct = found.map_or_else(|| !parsed.routes.iter().any(applies), applies);
            ensure(is_correct, || format!("the table found {found:?} for {request:?}"))?;
        }
        Ok(())
    })
}
