//! Tests of the swarm's route settings and of Traefik's dynamic configuration.

use crate::tests::{inactive_labels, labels, parse_labels, read};
use crate::{
    Labels, MiddlewareStep, ParsedLabels, RouteInput, RouteRequest, RouteSettings, RouteTable, flatten_config,
    has_routers, parse_dynamic_config, wire,
};

const SITE: &str = "traefik.http.routers.site.rule=Host(`a.org`)";
const YAML: &str = "
x-office: &office {sourceRange: [10.0.0.0/8, '::1']}
http:
  routers:
    dashboard: {rule: 'Host(`traefik.a.org`)', service: api@internal}
  serversTransports:
    unverified: {insecureSkipVerify: true}
  middlewares:
    office:
      ipAllowList: {<<: *office}
    zip:
      compress:
    both:
      chain: {middlewares: [office, zip]}
tls:
  options:
    default: {minVersion: VersionTLS13}
";
const TOML: &str = r#"
# {{ in a comment }}
[http.middlewares]
office.ipAllowList.sourceRange = ["10.0.0.0/8", "::1"]
both.chain.middlewares = ["office", "zip@file"]
[http.middlewares.zip.compress]
[tls.options.default]
minVersion = "VersionTLS13"
[[tls.certificates]]
certFile = "/certs/a.pem"
"#;

fn settings(file: &str, defaults: &[&str]) -> RouteSettings {
    let middlewares = defaults.iter().map(|name| (*name).to_owned()).collect();
    RouteSettings { file: parse_dynamic_config(file).unwrap(), middlewares, ..RouteSettings::default() }
}

fn encode(settings: &RouteSettings, services: &[&str]) -> Vec<Labels> {
    let all: Vec<Labels> = services.iter().copied().map(labels).collect();
    wire::encode(&RouteInput::new(settings, wire::decode(&all).services))
}

fn parse(settings: &RouteSettings, service: &str) -> ParsedLabels {
    read(&encode(settings, &["", service])).remove(1)
}

#[test]
fn yaml_and_toml_define_file_middlewares() {
    assert_eq!(parse_dynamic_config(YAML), parse_dynamic_config(TOML));
    // The service also defines `office` in its labels. The definition in the file must win.
    let service = format!(
        "{SITE}
        traefik.http.routers.site.middlewares=both@file
        traefik.http.middlewares.office.compress=true
        traefik.http.middlewares.office@file.compress=true"
    );
    let parsed = parse(&settings(YAML, &[]), &service);
    assert_eq!(parsed.errors, []);
    let steps = &parsed.routes[0].middlewares.steps[..];
    assert!(matches!(steps, [MiddlewareStep::AllowList(_), MiddlewareStep::Compress(_)]), "{steps:?}");
}

#[test]
fn invalid_file_is_rejected_with_its_cause() {
    let aliases: String =
        (1..12).map(|at| format!("a{at}: &a{at} [{}]\n", format!("*a{} ,", at - 1).repeat(9))).collect();
    for (text, expected) in [
        ("http:\n  a: {{ env \"A\" }}", "line 2 contains a Go template"),
        ("http: [", "invalid YAML"),
        ("[http]\na = ", "invalid TOML in line 2"),
        ("plain text", "neither a YAML mapping nor TOML"),
        ("http:\n---\ntls:", "only one document"),
        ("http:\nHTTP:", "set twice"),
        ("entryPoints: {web: {address: ':80'}}", "not part of Traefik's dynamic configuration"),
        ("[http.routers.admin]\nservice = 'web@swarm'", "router `admin`"),
        (&format!("a: {}{}", "[".repeat(20), "]".repeat(20)), "expands to more"),
        (&format!("a0: &a0 x\n{aliases}"), "expands to more"),
    ] {
        let error = parse_dynamic_config(text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
    assert_eq!(flatten_config("A: [{b: 1}, [x, y]]"), Ok(labels("a[0].b=1\na[1]=x,y")));
}

// Promise: route-defaults
#[test]
fn defaults_protect_every_kind_of_route() {
    for service in [SITE, "swarmlite.route=a.org", "traefik.frontend.rule=Host:a.org"] {
        let route = parse(&settings(YAML, &["office@file"]), service).routes.remove(0);
        assert!(route.is_open && route.tls.options.requires_tls13, "{service}");
        assert!(matches!(route.middlewares.steps[..], [MiddlewareStep::AllowList(_)]), "{service}");
        for broken in [settings(YAML, &["gone@file"]), settings("tls.options.default.unknown = 1", &[])] {
            let parsed = parse(&broken, service);
            assert_eq!((parsed.routes[0].is_open, parsed.errors.len()), (false, 1), "{service}");
        }
    }
}

// Promise: route-defaults
#[test]
fn routes_are_invisible_without_the_settings() {
    for settings in [settings(YAML, &[]), settings("", &["login"])] {
        let all = encode(&settings, &[SITE, "swarmlite.route=b.org"]);
        let is_old_label = |label: &String| label.starts_with("traefik.") || label == "swarmlite.route";
        assert!(!all.iter().flat_map(Labels::keys).any(is_old_label), "an older proxy would serve {all:?}");
        assert_eq!(read(&all[1..]), [ParsedLabels::default()]);
    }
    assert_eq!(encode(&RouteSettings::default(), &[SITE]), [labels(SITE)]);
}

#[test]
fn service_cannot_replace_a_default_middleware() {
    let own = format!("{SITE}\ntraefik.http.middlewares.login.compress=true");
    let all = encode(&settings("", &["login"]), &["traefik.http.middlewares.login.basicauth.users=a:{SHA}x", &own]);
    assert!(!read(&all)[1].routes[0].is_open);
}

#[test]
fn client_certificates_cannot_be_bypassed() {
    let file = |ca: &str| {
        let text = format!(
            "[tls.options.staff.clientAuth]\nclientAuthType = 'RequireAndVerifyClientCert'\ncaFiles = ['{ca}']"
        );
        settings(&text, &[])
    };
    let service = format!(
        "{SITE}
        traefik.http.routers.site.tls.options=staff@file
        traefik.http.routers.site.tls.domains[0].main=a.org
        traefik.http.routers.site.tls.domains[0].sans=*.a.org
        traefik.http.routers.plain.rule=Host(`a.org`)"
    );
    let (table, _) = RouteTable::new([parse(&file("-----BEGIN CERTIFICATE-----"), &service)]);
    let request = RouteRequest::new("a.org", "/", "GET");
    let tls = &table.find(true, &request).unwrap().1.tls;
    assert!(tls.options.is_met_by(table.tls_options("A.org")) && !tls.options.is_met_by(table.tls_options("b.org")));
    assert!(table.stricter_with_tls(table.find(false, &request).unwrap().1, &request).is_some());
    assert_eq!([&tls.domains[0].main, &tls.domains[0].sans[0]].map(ToString::to_string), ["a.org", "*.a.org"]);
    assert!(parse(&file("/certs/ca.pem"), &service).errors[0].expose_message().contains("not a file path"));
}

#[test]
fn settings_select_the_routers_to_serve() {
    let entry_points = [("public".to_owned(), "https".to_owned())].into();
    let settings = RouteSettings { is_opt_in: true, allows_any_host: true, entry_points, ..RouteSettings::default() };
    let service = "traefik.http.routers.a.rule=PathPrefix(`/a`)\ntraefik.http.routers.a.entryPoints=Public";
    assert_eq!(parse(&settings, service), ParsedLabels::default());
    let enabled = format!("{service}\ntraefik.enable=true");
    let route = parse(&settings, &enabled).routes.remove(0);
    assert!(route.is_open && route.entry_points.https && !route.entry_points.http, "{route:?}");
    assert!(has_routers(&settings, &labels(&enabled)) && !has_routers(&settings, &labels(service)));
}

#[test]
fn error_pages_come_from_a_service_without_router() {
    let site = labels(&format!(
        "{SITE}
        traefik.http.routers.site.middlewares=oops
        traefik.http.middlewares.oops.errors.status=404,500-599
        traefik.http.middlewares.oops.errors.statusRewrites.502-504=500
        traefik.http.middlewares.oops.errors.service=pages@docker
        traefik.http.middlewares.oops.errors.query={{status}}/{{originalStatus}}?from={{url}}"
    ));
    let service = labels("traefik.http.services.pages.loadbalancer.server.port=8080");
    for service in [inactive_labels(&service), service] {
        let parsed = read([&site, &service]);
        assert_eq!(parsed[1], ParsedLabels::default());
        let [MiddlewareStep::ErrorPages(pages)] = &parsed[0].routes[0].middlewares.steps[..] else {
            panic!("{parsed:?}")
        };
        assert_eq!((pages.backend.service, pages.backend.port), (1, Some(8080)));
        assert_eq!([403, 404, 599].map(|status| pages.handles(status)), [false, true, true]);
        assert_eq!(pages.path_and_query(503, "/a?{status}"), "/500/503?from=%2Fa%3F%7Bstatus%7D");
    }
    assert!(read([&site])[0].errors[0].expose_message().contains("unknown service `pages@docker`"));
}

#[test]
fn compression_honors_content_types() {
    let parsed = parse_labels(&format!(
        "{SITE}
        traefik.http.routers.site.middlewares=zip
        traefik.http.middlewares.zip.compress.excludedContentTypes=text/csv
        traefik.http.middlewares.zip.compress.minResponseBodyBytes=10"
    ));
    let [MiddlewareStep::Compress(zip)] = &parsed.routes[0].middlewares.steps[..] else { panic!("{parsed:?}") };
    let types = ["text/html", "Text/CSV; charset=utf-8", "application/grpc+proto"];
    assert_eq!((zip.min_bytes, types.map(|name| zip.applies_to(name))), (10, [true, false, false]));
}

#[test]
fn errors_and_debug_omit_the_values_of_the_file() {
    let tcp = "traefik.tcp.routers.a.rule=HostSNI(`a.org`)\ntraefik.tcp.routers.a.tls=true\ntraefik.tcp.routers.a.middlewares=m@file";
    for option in [
        "basicAuth.user",
        "basicAuth.users",
        "digestAuth.users",
        "errors.query",
        "errors.status",
        "forwardAuth.address",
        "forwardAuth.authRequestHeaders",
        "forwardAuth.tls.key",
        "headers.customRequestHeader.X-Key",
        "ipAllowList.sourceRange",
        "rateLimit.period",
        "rateLimit.redis.password",
        "stripPrefixRegex.regex",
    ] {
        for (protocol, service, defaults) in [("http", SITE, &["m@file"][..]), ("tcp", tcp, &[])] {
            let settings = settings(&format!("{protocol}.middlewares.m.{option} = '(hunter2 ` hunter2'"), defaults);
            let errors = parse(&settings, service).errors;
            let messages: Vec<String> = errors.iter().map(crate::LabelError::expose).collect();
            let text = format!("{messages:?} {errors:?} {settings:?}");
            assert!(!errors.is_empty() && !text.contains("hunter2"), "{option}: {text}");
        }
    }
}

#[test]
fn file_routers_are_ignored_only_if_they_serve_and_block_nothing() {
    let file = |router: &str| {
        format!(
            "[http]
            services.none.loadBalancer.servers = []
            services.nas.loadBalancer.servers = [{{url = 'http://nas'}}]
            routers.dashboard = {{rule = 'Host(`t.org`)', service = 'api@internal'}}
            routers.other = {{{router}}}"
        )
    };
    let fallback = "rule = 'PathPrefix(`/`)', service = 'noop@internal', priority = 2";
    for (router, is_ignored) in [
        (fallback, true),
        ("rule = 'PathPrefix(`/`)', service = 'none@file', priority = 1", true),
        ("rule = 'Host(`t.org`)', service = 'noop@internal'", true),
        ("rule = 'Host(`t.org`)', service = 'nas', priority = 1", false),
        ("rule = 'Path(`/admin`)', service = 'noop@internal'", false),
        ("rule = 'Path(`/admin`)', service = 'noop@internal', priority = 0", false),
        ("rule = 'Path(`/admin`)', service = 'none', priority = 100", false),
    ] {
        assert_eq!(parse_dynamic_config(&file(router)).is_ok(), is_ignored, "{router}");
    }
    let settings = settings(&file(fallback), &[]);
    let is_open = |priority| {
        parse(&settings, &format!("{SITE}\ntraefik.http.routers.site.priority={priority}")).routes[0].is_open
    };
    assert_eq!([0, 1, 2, 3].map(is_open), [true, false, false, true]);
}

#[test]
fn allow_list_accepts_only_the_default_strategy() {
    for (options, is_open) in [
        ("sourceRange = ['::1']\nipStrategy.depth = 0", true),
        ("sourceRange = ['::1']\nipStrategy.depth = 1", false),
        ("ipStrategy.depth = 0", false),
    ] {
        let settings = settings(&format!("[http.middlewares.m.ipAllowList]\n{options}"), &["m@file"]);
        assert_eq!(parse(&settings, SITE).routes[0].is_open, is_open, "{options}");
    }
}

#[test]
fn policy_header_can_span_lines() {
    let settings = settings(r#"http.middlewares.m.headers.contentSecurityPolicy = "a;\nb;\n""#, &["m@file"]);
    let expected = MiddlewareStep::ResponseHeaders(labels("Content-Security-Policy=a; b;"));
    assert_eq!(parse(&settings, SITE).routes[0].middlewares.steps, [expected]);
}
