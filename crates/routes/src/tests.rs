//! Tests of parsing service labels into routes, with labels from real deployments.

use crate::{
    EntryPoints, Labels, MiddlewareStep, ParsedLabels, PathChange, Protocol, Rate, Redirect, Route, RouteInput,
    RouteRequest, ServiceInput, wire,
};
use model::RouteLimits;
use std::time::Duration;

/// Parses labels in Compose list syntax, one per line.
pub(crate) fn labels(text: &str) -> Labels {
    let pairs = text.lines().filter_map(|line| line.trim().split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Parses the labels of all services, as a proxy does.
pub(crate) fn read<'a>(services: impl IntoIterator<Item = &'a Labels>) -> Vec<ParsedLabels> {
    crate::read(&wire::decode(services))
}

/// Returns the labels that a proxy receives for a service whose tasks it cannot reach.
pub(crate) fn inactive_labels(labels: &Labels) -> Labels {
    let mut service = ServiceInput::from_traefik(labels);
    service.deactivate();
    wire::encode(&RouteInput { services: vec![service], ..RouteInput::default() }).remove(0)
}

pub(crate) fn parse_labels(text: &str) -> ParsedLabels {
    read([&labels(text)]).remove(0)
}

fn route_matches(route: &Route, host: &str, path: &str) -> bool {
    route.rule.matches(&RouteRequest::new(host, path, "GET"))
}

fn strip(prefixes: &[&str]) -> MiddlewareStep {
    MiddlewareStep::Path(PathChange::Strip(prefixes.iter().map(|prefix| (*prefix).to_owned()).collect()))
}

fn response_headers(headers: &[(&str, &str)]) -> MiddlewareStep {
    MiddlewareStep::ResponseHeaders(
        headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
    )
}

const TEMPORARY: MiddlewareStep = MiddlewareStep::RedirectToHttps(Redirect::Temporary);
const PERMANENT: MiddlewareStep = MiddlewareStep::RedirectToHttps(Redirect::Permanent);

const HTTP: EntryPoints = EntryPoints { http: true, https: false };
const HTTPS: EntryPoints = EntryPoints { http: false, https: true };

#[test]
fn native_routes_use_both_ports() {
    let parsed = parse_labels("swarmlite.route=app.example.org, www.example.org/blog=8080");
    assert_eq!(parsed.errors, []);
    let [app, blog] = &parsed.routes[..] else { panic!("{parsed:?}") };
    assert!(route_matches(app, "app.example.org", "/x") && !route_matches(app, "www.example.org", "/x"));
    assert!(route_matches(blog, "www.example.org", "/blog/1") && !route_matches(blog, "www.example.org", "/"));
    assert_eq!((app.port, blog.port, blog.entry_points), (None, Some(8080), EntryPoints::ALL));
    assert_eq!(blog.middlewares.to_https, Some(Redirect::Permanent));
}

#[test]
fn native_and_traefik_priorities_compare() {
    let parsed = parse_labels(
        "swarmlite.route=a.org/api,*.a.org,x.a.org
        traefik.http.routers.all.rule=Host(`a.org`)",
    );
    let priority = |name: &str| parsed.routes.iter().find(|route| route.name == name).expect(name).priority;
    assert!(priority("a.org/api") > priority("all"));
    assert!(priority("x.a.org") > priority("*.a.org"));
}

#[test]
fn common_entry_point_names_are_accepted() {
    for (name, entry_points) in [("port80", HTTP), ("plainhttp", HTTP), ("port443", HTTPS), ("encryptedhttp", HTTPS)] {
        let parsed = parse_labels(&format!(
            "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.entrypoints={name}"
        ));
        assert_eq!((&parsed.errors[..], parsed.routes[0].entry_points), (&[][..], entry_points), "{name}");
    }
}

#[test]
fn invalid_route_does_not_affect_others() {
    let parsed = parse_labels("swarmlite.route=https://a.org,b.org");
    assert_eq!(parsed.routes.len(), 1);
    assert!(parsed.routes[0].is_open && route_matches(&parsed.routes[0], "b.org", "/"));
}

#[test]
fn parses_typical_traefik_2_and_3_labels() {
    let parsed = parse_labels(
        "traefik.enable=true
        traefik.docker.network=public
        traefik.constraint-label=traefik-public
        traefik.http.routers.shop-http.rule=Host(`shop.example.org`)
        traefik.http.routers.shop-http.entrypoints=http
        traefik.http.routers.shop-http.middlewares=to-https
        traefik.http.routers.shop.rule=Host(`shop.example.org`) && PathPrefix(`/admin`)
        traefik.http.routers.shop.entrypoints=https
        traefik.http.routers.shop.tls=true
        traefik.http.routers.shop.tls.certresolver=le
        traefik.http.routers.shop.tls.options=default
        traefik.http.routers.shop.middlewares=auth@docker, Strip, headers@swarm
        traefik.http.services.shop.loadbalancer.server.port=8080
        traefik.http.services.shop.loadbalancer.server.scheme=h2c
        traefik.http.middlewares.to-https.redirectscheme.scheme=https
        traefik.http.middlewares.to-https.redirectscheme.permanent=true
        traefik.http.middlewares.auth.basicauth.users=ann:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/
        traefik.http.middlewares.strip.stripprefix.prefixes=/admin
        traefik.http.middlewares.headers.headers.customResponseHeaders.X-Robots-Tag=none
        traefik.http.middlewares.headers.headers.stsSeconds=31536000",
    );
    assert_eq!(parsed.errors, []);
    let [shop, plain] = &parsed.routes[..] else { panic!("{parsed:?}") };
    assert_eq!((plain.entry_points, &plain.middlewares.steps[..]), (HTTP, &[PERMANENT][..]));
    assert_eq!((shop.entry_points, shop.port, shop.protocol), (HTTPS, Some(8080), Protocol::H2c));
    assert!(shop.priority > plain.priority, "the longer rule comes first");
    let login = MiddlewareStep::BasicAuth(vec!["ann:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/".into()]);
    let headers = response_headers(&[("Strict-Transport-Security", "max-age=31536000"), ("X-Robots-Tag", "none")]);
    assert_eq!(shop.middlewares.steps, [login, strip(&["/admin"]), headers]);
}

#[test]
fn middlewares_are_shared_across_services() {
    let traefik = labels("traefik.http.middlewares.https.redirectscheme.scheme=https");
    let web = labels("traefik.http.routers.web.rule=Host(`a.org`)\ntraefik.http.routers.web.middlewares=https");
    let readings = read([&traefik, &web]);
    assert_eq!(readings[1].routes[0].middlewares.steps, [TEMPORARY]);
    assert_eq!(readings[0], ParsedLabels::default());

    let other = labels(
        "traefik.http.middlewares.https.redirectscheme.scheme=https
        traefik.http.middlewares.https.redirectscheme.permanent=true",
    );
    let readings = read([&traefik, &web, &other]);
    assert!(!readings[1].routes[0].is_open);
    assert!(
        readings[1].errors[0].expose_message().contains("two other services define this middleware differently"),
        "{readings:?}"
    );
}

#[test]
fn path_changes_follow_middleware_order() {
    let parsed = parse_labels(
        "traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=dav,cut,cut,admin,one
        traefik.http.middlewares.dav.replacepathregex.regex=^/.well-known/ca(l|rd)dav
        traefik.http.middlewares.dav.replacepathregex.replacement=/remote.php/dav/
        traefik.http.middlewares.cut.stripprefix.prefixes=/x
        traefik.http.middlewares.admin.addprefix.prefix=admin
        traefik.http.middlewares.one.replacepath.path=/$1",
    );
    assert_eq!(parsed.errors, []);
    let [
        MiddlewareStep::Path(PathChange::Replace(dav)),
        cut,
        again,
        MiddlewareStep::Path(PathChange::Add(admin)),
        MiddlewareStep::Path(PathChange::Replace(one)),
    ] = &parsed.routes[0].middlewares.steps[..]
    else {
        panic!("{parsed:?}")
    };
    assert_eq!(dav.apply("/.well-known/carddav").as_deref(), Some("/remote.php/dav/"));
    assert_eq!((cut, again, admin.as_str()), (&strip(&["/x"]), &strip(&["/x"]), "/admin"));
    assert_eq!(one.apply("/x/y").as_deref(), Some("/$1"));
}

#[test]
fn chain_expands_to_its_middlewares() {
    let parsed = parse_labels(
        "traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=all
        traefik.http.middlewares.all.chain.middlewares=cut,safe
        traefik.http.middlewares.cut.stripprefix.prefixes=/x
        traefik.http.middlewares.safe.headers.customFrameOptionsValue=SAMEORIGIN
        traefik.http.middlewares.safe.headers.frameDeny=true
        traefik.http.middlewares.safe.headers.CustomBrowserXSSValue=0
        traefik.http.middlewares.safe.headers.browserXssFilter=true
        traefik.http.middlewares.safe.headers.contentSecurityPolicyReportOnly=default-src 'self'",
    );
    assert_eq!(parsed.errors, []);
    let headers = [
        ("X-XSS-Protection", "0"),
        ("Content-Security-Policy-Report-Only", "default-src 'self'"),
        ("X-Frame-Options", "SAMEORIGIN"),
    ];
    assert_eq!(parsed.routes[0].middlewares.steps, [strip(&["/x"]), response_headers(&headers)]);
    for (middleware, expected_text) in [
        ("chain.middlewares=m", "is recursive"),
        ("basicauth.realm=x", "has no users"),
        ("forwardauth.trustforwardheader=true", "has no authentication service"),
        ("forwardauth.address=https://auth.example.org/verify", "is not the URL of a swarm service"),
        ("basicauth.users=ann:$2y$20$x", "cost 20"),
        ("digestauth.users=ann:x:1\ntraefik.http.middlewares.m.digestauth.realm=x", "digestauth is not supported"),
    ] {
        let parsed = parse_labels(&format!(
            "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.middlewares=m\ntraefik.http.middlewares.m.{middleware}"
        ));
        assert!(!parsed.routes[0].is_open && parsed.errors[0].expose_message().contains(expected_text), "{parsed:?}");
        assert_eq!(parsed.errors.len(), 1);
    }
}

#[test]
fn traefik_is_enabled_by_default() {
    for (enable, expected) in [("traefik.enable=true\n", 1), ("", 1), ("traefik.enable=no\n", 0)] {
        assert_eq!(
            parse_labels(&format!("{enable}traefik.frontend.rule=Host:a.org")).routes.len(),
            expected,
            "{enable}"
        );
    }
}

/// Two stacks each define a middleware named `https`. Each router must use the definition from its own service.
#[test]
fn own_middleware_takes_precedence() {
    let stack = |permanent: &str| {
        labels(&format!(
            "traefik.http.routers.a.rule=Host(`a.org`)
            traefik.http.routers.a.middlewares=https
            traefik.http.middlewares.https.redirectscheme.scheme=https
            traefik.http.middlewares.https.redirectscheme.permanent={permanent}"
        ))
    };
    let readings = read([&stack("true"), &stack("false")]);
    let how: Vec<_> = readings.iter().map(|parsed| &parsed.routes[0].middlewares.steps[..]).collect();
    assert_eq!(how, [[PERMANENT], [TEMPORARY]]);
}

#[test]
fn parses_allow_list_rate_and_size_limits() {
    let parsed = parse_labels(
        "swarmlite.route=b.org
        swarmlite.route.timeout=1500ms
        swarmlite.route.body-max=2000
        traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=office,slowly,small,api
        traefik.http.middlewares.office.ipwhitelist.sourcerange=10.0.0.0/8, 192.0.2.7
        traefik.http.middlewares.slowly.ratelimit.average=120
        traefik.http.middlewares.slowly.ratelimit.period=1m
        traefik.http.middlewares.slowly.ratelimit.burst=5
        traefik.http.middlewares.small.buffering.maxRequestBodyBytes=1000
        traefik.http.middlewares.api.headers.accesscontrolalloworiginlist=https://b.org",
    );
    assert_eq!(parsed.errors, []);
    let [own, theirs] = &parsed.routes[..] else { panic!("{parsed:?}") };
    let (timeout, half) = (Some(Duration::from_millis(1500)), Duration::from_millis(500));
    assert_eq!(own.middlewares.limits, RouteLimits { body_bytes: Some(2000), timeout });
    assert_eq!(theirs.middlewares.limits, RouteLimits { body_bytes: Some(1000), timeout });
    let [MiddlewareStep::AllowList(office), MiddlewareStep::RateLimit(rate), MiddlewareStep::Preflight(_)] =
        &theirs.middlewares.steps[..]
    else {
        panic!("{theirs:?}")
    };
    assert_eq!((office.len(), *rate), (2, Rate { interval: half, burst: 5 }));
    assert_eq!(own.middlewares.steps, []);
    let old = parse_labels("traefik.frontend.rule=Host:a.org\ntraefik.frontend.whiteList.sourceRange=10.0.0.0/8");
    assert_eq!(old.routes[0].middlewares.steps, [MiddlewareStep::AllowList(vec!["10.0.0.0/8".parse().unwrap()])]);
}

#[test]
fn parses_sticky_cookie_and_regex_redirect() {
    let two = parse_labels(
        "traefik.http.routers.a.rule=Host(`a.org`, `www.a.org`)
        traefik.http.routers.a.middlewares=www
        traefik.http.middlewares.www.redirectregex.regex=^https?://www\\.(.+)
        traefik.http.middlewares.www.redirectregex.replacement=https://${1}
        traefik.http.services.a.loadbalancer.sticky.cookie=true
        traefik.http.services.a.loadbalancer.sticky.cookie.name=io",
    );
    let one = parse_labels(
        "traefik.frontend.rule=Host:a.org,www.a.org
        traefik.frontend.redirect.regex=^https?://www\\.(.+)
        traefik.frontend.redirect.replacement=https://${1}
        traefik.frontend.redirect.permanent=true
        traefik.frontend.headers.STSSeconds=60
        traefik.frontend.headers.customResponseHeaders=X-A:1||X-B:2
        traefik.backend.loadbalancer.stickiness=true
        traefik.backend.loadbalancer.stickiness.cookieName=sid",
    );
    for (parsed, cookie) in [(&two, "io"), (&one, "sid")] {
        assert_eq!(parsed.errors, []);
        let middlewares = &parsed.routes[0].middlewares;
        let MiddlewareStep::Redirect(rewrite, _) = &middlewares.steps[0] else { panic!("{middlewares:?}") };
        assert_eq!(rewrite.apply("https://www.a.org/x").as_deref(), Some("https://a.org/x"));
        assert_eq!(middlewares.cookie.as_ref().map(|cookie| cookie.name.as_str()), Some(cookie));
    }
    let headers = [("Strict-Transport-Security", "max-age=60"), ("X-A", "1"), ("X-B", "2")];
    assert_eq!(one.routes[0].middlewares.steps[1..], [response_headers(&headers)]);
}

/// Cookies with the same name would overwrite each other in the browser.
#[test]
fn services_on_one_host_get_distinct_cookies() {
    let later = |name: &str| {
        format!(
            "traefik.http.routers.{name}.rule=Host(`a.org`) && PathPrefix(`/{name}`)
            traefik.http.services.{name}.loadbalancer.sticky.cookie.secure=true"
        )
    };
    let first = |path: &str, more: &str| {
        format!(
            "traefik.frontend.rule=Host:a.org;PathPrefix:/{path}
            traefik.backend.loadbalancer.stickiness=true{more}"
        )
    };
    let cookie = |text: String| parse_labels(&text).routes.remove(0).middlewares.cookie.unwrap().name;
    assert_ne!(cookie(later("shop")), cookie(later("blog")));
    assert_ne!(cookie(first("shop", "")), cookie(first("blog", "")));
    let backend = "\ntraefik.backend=web";
    assert_eq!(cookie(first("shop", backend)), cookie(first("blog", backend)), "both routes have the same backend");
}

/// A route with an invalid label is closed, which means that it rejects requests. The route must still match those
/// requests, or they would fall through to a less strict route.
#[test]
fn closed_route_still_matches_requests() {
    let parsed = parse_labels(
        "traefik.http.routers.shop.rule=Host(`a.org`)
        traefik.http.routers.Admin.rule=Host(`a.org`) && PathPrefix(`/admin`)
        traefik.http.routers.admin.middlewares=auth@file",
    );
    let [admin, shop] = &parsed.routes[..] else { panic!("{parsed:?}") };
    assert!(!admin.is_open && shop.is_open && admin.priority > shop.priority);
    assert!(route_matches(admin, "a.org", "/admin") && !route_matches(admin, "a.org", "/"));
    let parsed = parse_labels(
        "traefik.http.router.shop.middlewares=auth
        traefik.http.routers.shop.rule=Host(`a.org`)",
    );
    assert!(!parsed.routes[0].is_open, "the misspelled label might require authentication: {parsed:?}");
}

/// Traefik 3 uses negative priorities for fallback pages.
#[test]
fn priority_can_be_negative() {
    let parsed = parse_labels(
        "traefik.http.routers.all.rule=Host(`a.org`)
        traefik.http.routers.all.priority=-1
        traefik.http.routers.none.rule=Host(`a.org`)
        traefik.http.routers.none.priority=0
        traefik.http.routers.odd.rule=Host(`a.org`)
        traefik.http.routers.odd.priority=low",
    );
    let priorities: Vec<i64> = parsed.routes.iter().map(|route| route.priority).collect();
    assert_eq!(priorities, [-1, 13, i64::MAX]);
    let labels: Vec<&str> = parsed.errors.iter().map(|error| error.label.as_str()).collect();
    assert_eq!(labels, ["traefik.http.routers.odd.priority"; 3], "Traefik ignores all routers of the service");
}

/// A router without `tls` must stay on port 80 if the service also has a TLS router. Otherwise, a router that only
/// redirects to HTTPS would also match on port 443.
#[test]
fn plain_router_leaves_https_to_tls_router() {
    let parsed = parse_labels(
        "traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.b.rule=Host(`a.org`)
        traefik.http.routers.b.tls=",
    );
    let entry_points: Vec<EntryPoints> = parsed.routes.iter().map(|route| route.entry_points).collect();
    assert_eq!(entry_points, [HTTP, HTTPS]);
    let global_redirect = parse_labels(
        "traefik.http.routers.all.rule=HostRegexp(`{host:.+}`)
        traefik.http.routers.all.entrypoints=web
        traefik.http.routers.all.middlewares=https
        traefik.http.middlewares.https.redirectscheme.scheme=https",
    );
    assert_eq!((global_redirect.errors.len(), global_redirect.routes[0].is_open), (0, true), "{global_redirect:?}");
}

/// The labels come from a 2018 guide for Portainer.
#[test]
fn parses_typical_traefik_1_labels() {
    let parsed = parse_labels(
        "traefik.frontend.rule=Host:portainer.example.org
        traefik.enable=true
        traefik.port=9000
        traefik.tags=public
        traefik.docker.network=public
        traefik.redirectorservice.frontend.entryPoints=http
        traefik.redirectorservice.frontend.redirect.entryPoint=https
        traefik.webservice.frontend.entryPoints=https",
    );
    assert_eq!(parsed.errors, []);
    let [redirector, web] = &parsed.routes[..] else { panic!("{parsed:?}") };
    assert_eq!((redirector.name.as_str(), web.name.as_str()), ("redirectorservice", "webservice"));
    assert_eq!((redirector.entry_points, web.entry_points), (HTTP, HTTPS));
    assert_eq!(redirector.middlewares.steps, [TEMPORARY]);
    assert_eq!(web.middlewares, crate::MiddlewareChain::default());
    for route in [redirector, web] {
        assert!(route_matches(route, "portainer.example.org", "/") && !route_matches(route, "example.org", "/"));
        assert_eq!(route.port, Some(9000));
    }
}

#[test]
fn parses_traefik_1_rules_and_segments() {
    let route = parse_labels("traefik.frontend.rule=Host:a.org,b.org;PathPrefixStrip:/a,/api").routes.remove(0);
    assert!(route_matches(&route, "b.org", "/api/x") && !route_matches(&route, "b.org", "/"));
    assert_eq!(route.middlewares.steps, [strip(&["/api", "/a"])]);
    let route = parse_labels(
        "traefik.a.b.frontend.rule=Host:a.org;Path:/x
        traefik.a.b.frontend.auth.basic=ann:$2y$05$x",
    )
    .routes
    .remove(0);
    assert_eq!(
        (route.name.as_str(), &route.middlewares.steps),
        ("a.b", &vec![MiddlewareStep::BasicAuth(vec!["ann:$2y$05$x".into()])])
    );
    assert!(
        route_matches(&route, "a.org", "/x")
            && route_matches(&route, "a.org", "/x/")
            && !route_matches(&route, "a.org", "/x/y")
    );
}

#[test]
fn unsupported_labels_close_the_route() {
    let router = "traefik.http.routers.a.rule=Host(`a.org`)\n";
    let middleware = "routers.a.middlewares=m\ntraefik.http.middlewares.m";
    for (more, label, expected_text) in [
        (
            &*format!("{middleware}.ipallowlist.ipstrategy.depth=1"),
            "middlewares.m.ipallowlist.ipstrategy.depth",
            "--route-trusted-proxies",
        ),
        (&format!("{middleware}.basicauth.users=ann:secret"), "middlewares.m.basicauth.users", "each $ as $$"),
        (
            &format!("{middleware}.headers.customrequestheaders.X-A=a\u{7}b"),
            "middlewares.m.headers.customrequestheaders.X-A",
            "invalid header",
        ),
        ("routers.a.middlewares=auth@file", "routers.a.middlewares", "middleware `auth@file` is not defined"),
        ("routers.a.entrypoints=mqtt", "routers.a.entrypoints", "`web` (port 80)"),
        ("routers.a.rule=PathPrefix(`/`)", "routers.a.rule", "requests for all hosts"),
        ("routers.a.rule=HostRegexp(`a[`)", "routers.a.rule", "`HostRegexp(a[)` is not supported"),
        (
            "routers.a.tls=true\ntraefik.http.routers.a.entrypoints=web",
            "routers.a.tls",
            "needs the entry point `websecure`",
        ),
        ("routers.a.tls.options=mtls@file", "routers.a.tls.options", "not defined"),
        (
            "routers.a.service=api@internal\ntraefik.http.services.api.loadbalancer.server.port=1",
            "routers.a.service",
            "Traefik's own dashboard",
        ),
        (
            "services.x.loadbalancer.server.port=1\ntraefik.http.services.y.loadbalancer.server.port=2",
            "routers.a.service",
            "must name one",
        ),
        ("services.x.loadbalancer.server.weight=1", "services.x.loadbalancer.server.weight", "not supported"),
    ] {
        let parsed = parse_labels(&format!("{router}traefik.http.{more}"));
        assert!(parsed.routes.iter().all(|route| !route.is_open), "{more}");
        let error = &parsed.errors[0];
        assert_eq!(error.label, format!("traefik.http.{label}"), "{more}");
        assert!(error.expose_message().contains(expected_text), "{more}: {error:?}");
        assert_eq!(error.route, "a");
    }
    for (text, expected_text) in [
        (
            "traefik.http.services.x.loadbalancer.server.port=80",
            "label traefik.http.routers.x.rule: this label is missing",
        ),
        (
            "traefik.frontend.rule=Host:a.org\ntraefik.frontend.auth.basic.usersFile=/etc/htpasswd",
            "usersFile: this label is not supported: use frontend.auth.basic.users; route frontend is closed",
        ),
        ("traefik.frontend.entryPoints=http", "label traefik.frontend.rule: this label is missing"),
        ("traefik.frontend.rule=PathPrefix:/", "requests for all hosts"),
        ("traefik.frontend.rule=Host:*.a.org", "does not support wildcards"),
        ("traefik.tcp.routers.db.rule=HostSNI(`*`)", "`--publish`"),
    ] {
        let parsed = parse_labels(text);
        assert!(parsed.routes.iter().all(|route| !route.is_open), "{text}");
        assert!(parsed.errors[0].expose().contains(expected_text), "{text}: {:?}", parsed.errors[0]);
    }
    assert_eq!(parse_labels("traefik.port=80\ntraefik.docker.network=public\nother=1"), ParsedLabels::default());
}

#[test]
fn empty_traefik_1_entry_points_select_the_defaults() {
    let rule = "traefik.frontend.rule=Host:a.org";
    let parsed = parse_labels(&format!("{rule}\ntraefik.frontend.entryPoints="));
    assert_eq!(parsed.errors, []);
    assert_eq!(parsed.routes, parse_labels(rule).routes);
}

#[test]
fn redacted_error_shows_only_values_that_are_no_credentials() {
    let router = "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.middlewares=m";
    for (label, value, expected) in [
        ("middlewares.m.ratelimit.average", "hunter2", "[redacted] is not an integer, or is out of range"),
        ("routers.a.priority", "high", "`high` is not a valid priority: use an integer"),
    ] {
        let parsed = parse_labels(&format!("{router}\ntraefik.http.{label}={value}"));
        assert_eq!(parsed.errors[0].redacted(), format!("label traefik.http.{label}: {expected}"));
    }
}

#[test]
fn errors_carry_their_cause() {
    use crate::LabelErrorCause::{AnyHost, UndefinedMiddleware};
    for (text, expected) in [
        ("traefik.http.routers.a.rule=PathPrefix(`/`)", Some(AnyHost)),
        ("traefik.frontend.rule=PathPrefix:/", Some(AnyHost)),
        ("traefik.tcp.routers.a.rule=HostSNI(`*`)\ntraefik.tcp.routers.a.tls=true", Some(AnyHost)),
        ("traefik.frontend.rule=Host:a.org\ntraefik.port=route-any-host", None),
        (
            "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.middlewares=m@swarm",
            Some(UndefinedMiddleware("m".to_owned())),
        ),
    ] {
        assert_eq!(parse_labels(text).errors[0].cause(), expected.as_ref(), "{text}");
    }
}
