//! Labels as people have them.

use crate::{Asked, Doors, Labels, Limits, PathChange, Protocol, Rate, Reading, Redirect, Route, Step, read};
use std::time::Duration;

/// Labels written as in a Compose file, a line each.
pub(crate) fn labels(text: &str) -> Labels {
    let pairs = text.lines().filter_map(|line| line.trim().split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(crate) fn of(text: &str) -> Reading {
    read([&labels(text)]).remove(0)
}

fn takes(route: &Route, host: &str, path: &str) -> bool {
    route.rule.matches(&Asked { host, path, method: "GET" })
}

fn strip(prefixes: &[&str]) -> Step {
    Step::Path(PathChange::Strip(prefixes.iter().map(|prefix| (*prefix).to_owned()).collect()))
}

fn response_headers(headers: &[(&str, &str)]) -> Step {
    Step::ResponseHeaders(headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
}

const TEMPORARY: Step = Step::RedirectToHttps(Redirect::Temporary);
const PERMANENT: Step = Step::RedirectToHttps(Redirect::Permanent);

const HTTP: Doors = Doors { http: true, https: false };
const HTTPS: Doors = Doors { http: false, https: true };

#[test]
fn own_routes_are_for_both_ports() {
    let reading = of("swarmlite.route=app.example.org, www.example.org/blog=8080");
    assert_eq!(reading.troubles, []);
    let [app, blog] = &reading.routes[..] else { panic!("{reading:?}") };
    assert!(takes(app, "app.example.org", "/x") && !takes(app, "www.example.org", "/x"));
    assert!(takes(blog, "www.example.org", "/blog/1") && !takes(blog, "www.example.org", "/"));
    assert_eq!((app.port, blog.port, blog.doors), (None, Some(8080), Doors::ALL));
    assert_eq!(blog.on_the_way.to_https, Some(Redirect::Permanent));
}

#[test]
fn own_routes_and_those_of_traefik_find_their_order() {
    let reading = of("swarmlite.route=a.org/api,*.a.org,x.a.org
        traefik.http.routers.all.rule=Host(`a.org`)");
    let priority = |name: &str| reading.routes.iter().find(|route| route.name == name).expect(name).priority;
    assert!(priority("a.org/api") > priority("all"));
    assert!(priority("x.a.org") > priority("*.a.org"));
}

#[test]
fn the_ports_have_the_names_that_people_give_them() {
    for (name, doors) in [("port80", HTTP), ("plainhttp", HTTP), ("port443", HTTPS), ("encryptedhttp", HTTPS)] {
        let reading =
            of(&format!("traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.entrypoints={name}"));
        assert_eq!((&reading.troubles[..], reading.routes[0].doors), (&[][..], doors), "{name}");
    }
}

#[test]
fn a_mistake_costs_only_its_own_route() {
    let reading = of("swarmlite.route=https://a.org,b.org");
    assert_eq!(reading.routes.len(), 1);
    let said = reading.troubles[0].to_string();
    assert!(said.starts_with("label swarmlite.route: `https://a.org` begins with a scheme"), "{said}");
    assert!(said.ends_with("; nobody gets through route https://a.org"), "{said}");
}

#[test]
fn what_people_write_for_traefik_2_and_3() {
    let reading = of("traefik.enable=true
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
        traefik.http.middlewares.headers.headers.stsSeconds=31536000");
    assert_eq!(reading.troubles, []);
    let [shop, plain] = &reading.routes[..] else { panic!("{reading:?}") };
    assert_eq!((plain.doors, &plain.on_the_way.steps[..]), (HTTP, &[PERMANENT][..]));
    assert_eq!((shop.doors, shop.port, shop.protocol), (HTTPS, Some(8080), Protocol::H2c));
    assert!(shop.priority > plain.priority, "the longer rule comes first");
    let login = Step::BasicAuth(vec!["ann:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/".into()]);
    let headers = response_headers(&[("Strict-Transport-Security", "max-age=31536000"), ("X-Robots-Tag", "none")]);
    assert_eq!(shop.on_the_way.steps, [login, strip(&["/admin"]), headers]);
}

#[test]
fn middlewares_of_one_service_are_for_all() {
    let traefik = labels("traefik.http.middlewares.https.redirectscheme.scheme=https");
    let web = labels("traefik.http.routers.web.rule=Host(`a.org`)\ntraefik.http.routers.web.middlewares=https");
    let readings = read([&traefik, &web]);
    assert_eq!(readings[1].routes[0].on_the_way.steps, [TEMPORARY]);
    assert_eq!(readings[0], Reading::default());

    let other = labels(
        "traefik.http.middlewares.https.redirectscheme.scheme=https
        traefik.http.middlewares.https.redirectscheme.permanent=true",
    );
    let readings = read([&traefik, &web, &other]);
    assert!(!readings[1].routes[0].is_open);
    assert!(readings[1].troubles[0].text.contains("two other services say different things"), "{readings:?}");
}

#[test]
fn paths_change_in_the_order_of_the_middlewares() {
    let reading = of("traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=dav,cut,cut,admin,one
        traefik.http.middlewares.dav.replacepathregex.regex=^/.well-known/ca(l|rd)dav
        traefik.http.middlewares.dav.replacepathregex.replacement=/remote.php/dav/
        traefik.http.middlewares.cut.stripprefix.prefixes=/x
        traefik.http.middlewares.admin.addprefix.prefix=admin
        traefik.http.middlewares.one.replacepath.path=/$1");
    assert_eq!(reading.troubles, []);
    let [
        Step::Path(PathChange::Replace(dav)),
        cut,
        again,
        Step::Path(PathChange::Add(admin)),
        Step::Path(PathChange::Replace(one)),
    ] = &reading.routes[0].on_the_way.steps[..]
    else {
        panic!("{reading:?}")
    };
    assert_eq!(dav.of("/.well-known/carddav").as_deref(), Some("/remote.php/dav/"));
    assert_eq!((cut, again, admin.as_str()), (&strip(&["/x"]), &strip(&["/x"]), "/admin"));
    assert_eq!(one.of("/x/y").as_deref(), Some("/$1"));
}

#[test]
fn middlewares_can_stand_for_others() {
    let reading = of("traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=all
        traefik.http.middlewares.all.chain.middlewares=cut,safe
        traefik.http.middlewares.cut.stripprefix.prefixes=/x
        traefik.http.middlewares.safe.headers.customFrameOptionsValue=SAMEORIGIN
        traefik.http.middlewares.safe.headers.frameDeny=true
        traefik.http.middlewares.safe.headers.CustomBrowserXSSValue=0
        traefik.http.middlewares.safe.headers.browserXssFilter=true
        traefik.http.middlewares.safe.headers.contentSecurityPolicyReportOnly=default-src 'self'");
    assert_eq!(reading.troubles, []);
    let headers = [
        ("X-XSS-Protection", "0"),
        ("Content-Security-Policy-Report-Only", "default-src 'self'"),
        ("X-Frame-Options", "SAMEORIGIN"),
    ];
    assert_eq!(reading.routes[0].on_the_way.steps, [strip(&["/x"]), response_headers(&headers)]);
    for (middleware, says) in [
        ("chain.middlewares=m", "has no end"),
        ("basicauth.realm=x", "names no users"),
        ("forwardauth.trustforwardheader=true", "does not say who decides"),
        ("forwardauth.address=https://auth.example.org/verify", "names no service of the swarm"),
        ("basicauth.users=ann:$2y$20$x", "cost 20"),
        ("digestauth.users=ann:x:1\ntraefik.http.middlewares.m.digestauth.realm=x", "have no `digestauth`"),
    ] {
        let reading = of(&format!(
            "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.middlewares=m\ntraefik.http.middlewares.m.{middleware}"
        ));
        assert!(!reading.routes[0].is_open && reading.troubles[0].text.contains(says), "{reading:?}");
        assert_eq!(reading.troubles.len(), 1);
    }
}

/// Traefik looks at all that do not say otherwise.
#[test]
fn who_is_seen() {
    for (enable, expected) in [("traefik.enable=true\n", 1), ("", 1), ("traefik.enable=no\n", 0)] {
        assert_eq!(of(&format!("{enable}traefik.frontend.rule=Host:a.org")).routes.len(), expected, "{enable}");
    }
}

/// Two stacks define `https`, each for itself.
#[test]
fn a_services_own_middleware_counts() {
    let stack = |permanent: &str| {
        labels(&format!(
            "traefik.http.routers.a.rule=Host(`a.org`)
            traefik.http.routers.a.middlewares=https
            traefik.http.middlewares.https.redirectscheme.scheme=https
            traefik.http.middlewares.https.redirectscheme.permanent={permanent}"
        ))
    };
    let readings = read([&stack("true"), &stack("false")]);
    let how: Vec<_> = readings.iter().map(|reading| &reading.routes[0].on_the_way.steps[..]).collect();
    assert_eq!(how, [[PERMANENT], [TEMPORARY]]);
}

#[test]
fn who_may_ask_how_often_and_how_much() {
    let reading = of("swarmlite.route=b.org
        swarmlite.route.timeout=1500ms
        swarmlite.route.body-max=2000
        traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=office,slowly,small,api
        traefik.http.middlewares.office.ipwhitelist.sourcerange=10.0.0.0/8, 192.0.2.7
        traefik.http.middlewares.slowly.ratelimit.average=120
        traefik.http.middlewares.slowly.ratelimit.period=1m
        traefik.http.middlewares.slowly.ratelimit.burst=5
        traefik.http.middlewares.small.buffering.maxRequestBodyBytes=1000
        traefik.http.middlewares.api.headers.accesscontrolalloworiginlist=https://b.org");
    assert_eq!(reading.troubles, []);
    let [own, theirs] = &reading.routes[..] else { panic!("{reading:?}") };
    let (timeout, half) = (Some(Duration::from_millis(1500)), Duration::from_millis(500));
    assert_eq!(own.on_the_way.limits, Limits { body_bytes: Some(2000), timeout });
    assert_eq!(theirs.on_the_way.limits, Limits { body_bytes: Some(1000), timeout });
    let [Step::AllowList(office), Step::RateLimit(rate), Step::Preflight(_)] = &theirs.on_the_way.steps[..] else {
        panic!("{theirs:?}")
    };
    assert_eq!((office.len(), *rate), (2, Rate { every: half, burst: 5 }));
    assert_eq!(own.on_the_way.steps, []);
    let old = of("traefik.frontend.rule=Host:a.org\ntraefik.frontend.whiteList.sourceRange=10.0.0.0/8");
    assert_eq!(old.routes[0].on_the_way.steps, [Step::AllowList(vec!["10.0.0.0/8".parse().unwrap()])]);
}

#[test]
fn a_cookie_and_a_host_with_www() {
    let two = of("traefik.http.routers.a.rule=Host(`a.org`, `www.a.org`)
        traefik.http.routers.a.middlewares=www
        traefik.http.middlewares.www.redirectregex.regex=^https?://www\\.(.+)
        traefik.http.middlewares.www.redirectregex.replacement=https://${1}
        traefik.http.services.a.loadbalancer.sticky.cookie=true
        traefik.http.services.a.loadbalancer.sticky.cookie.name=io");
    let one = of("traefik.frontend.rule=Host:a.org,www.a.org
        traefik.frontend.redirect.regex=^https?://www\\.(.+)
        traefik.frontend.redirect.replacement=https://${1}
        traefik.frontend.redirect.permanent=true
        traefik.frontend.headers.STSSeconds=60
        traefik.frontend.headers.customResponseHeaders=X-A:1||X-B:2
        traefik.backend.loadbalancer.stickiness=true
        traefik.backend.loadbalancer.stickiness.cookieName=sid");
    for (reading, cookie) in [(&two, "io"), (&one, "sid")] {
        assert_eq!(reading.troubles, []);
        let way = &reading.routes[0].on_the_way;
        let Step::Redirect(rewrite, _) = &way.steps[0] else { panic!("{way:?}") };
        assert_eq!(rewrite.of("https://www.a.org/x").as_deref(), Some("https://a.org/x"));
        assert_eq!(way.cookie.as_ref().map(|cookie| cookie.name.as_str()), Some(cookie));
    }
    let headers = [("Strict-Transport-Security", "max-age=60"), ("X-A", "1"), ("X-B", "2")];
    assert_eq!(one.routes[0].on_the_way.steps[1..], [response_headers(&headers)]);
}

/// They would replace each other in the browser.
#[test]
fn services_of_one_host_have_cookies_of_their_own() {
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
    let cookie = |text: String| of(&text).routes.remove(0).on_the_way.cookie.unwrap().name;
    assert_ne!(cookie(later("shop")), cookie(later("blog")));
    assert_ne!(cookie(first("shop", "")), cookie(first("blog", "")));
    let backend = "\ntraefik.backend=web";
    assert_eq!(cookie(first("shop", backend)), cookie(first("blog", backend)), "both lead to the same");
}

/// Its requests must not fall to a weaker one.
#[test]
fn a_closed_route_takes_its_requests() {
    let reading = of("traefik.http.routers.shop.rule=Host(`a.org`)
        traefik.http.routers.Admin.rule=Host(`a.org`) && PathPrefix(`/admin`)
        traefik.http.routers.admin.middlewares=auth@file");
    let [admin, shop] = &reading.routes[..] else { panic!("{reading:?}") };
    assert!(!admin.is_open && shop.is_open && admin.priority > shop.priority);
    assert!(takes(admin, "a.org", "/admin") && !takes(admin, "a.org", "/"));
    let reading = of("traefik.http.router.shop.middlewares=auth
        traefik.http.routers.shop.rule=Host(`a.org`)");
    assert!(!reading.routes[0].is_open, "the misspelt label may be the one that asks for a password: {reading:?}");
}

/// Traefik 3 has them for pages that answer what nobody else does.
#[test]
fn a_priority_can_be_below_all_others() {
    let reading = of("traefik.http.routers.all.rule=Host(`a.org`)
        traefik.http.routers.all.priority=-1
        traefik.http.routers.none.rule=Host(`a.org`)
        traefik.http.routers.none.priority=0
        traefik.http.routers.odd.rule=Host(`a.org`)
        traefik.http.routers.odd.priority=low");
    let priorities: Vec<i64> = reading.routes.iter().map(|route| route.priority).collect();
    assert_eq!(priorities, [-1, 13, i64::MAX]);
    let labels: Vec<&str> = reading.troubles.iter().map(|trouble| trouble.label.as_str()).collect();
    assert_eq!(labels, ["traefik.http.routers.odd.priority"; 3], "Traefik ignores all routers of the service");
}

/// A router that sends everybody on to https, beside one that speaks of TLS, must not answer there.
#[test]
fn a_router_without_tls_leaves_that_door_to_the_one_with_it() {
    let reading = of("traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.b.rule=Host(`a.org`)
        traefik.http.routers.b.tls=");
    let doors: Vec<Doors> = reading.routes.iter().map(|route| route.doors).collect();
    assert_eq!(doors, [HTTP, HTTPS]);
    let everybody = of("traefik.http.routers.all.rule=HostRegexp(`{host:.+}`)
        traefik.http.routers.all.entrypoints=web
        traefik.http.routers.all.middlewares=https
        traefik.http.middlewares.https.redirectscheme.scheme=https");
    assert_eq!((everybody.troubles.len(), everybody.routes[0].is_open), (0, true), "{everybody:?}");
}

/// As a Dutch manual of 2018 has it, for Portainer.
#[test]
fn what_people_wrote_for_traefik_1() {
    let reading = of("traefik.frontend.rule=Host:portainer.example.org
        traefik.enable=true
        traefik.port=9000
        traefik.tags=public
        traefik.docker.network=public
        traefik.redirectorservice.frontend.entryPoints=http
        traefik.redirectorservice.frontend.redirect.entryPoint=https
        traefik.webservice.frontend.entryPoints=https");
    assert_eq!(reading.troubles, []);
    let [redirector, web] = &reading.routes[..] else { panic!("{reading:?}") };
    assert_eq!((redirector.name.as_str(), web.name.as_str()), ("redirectorservice", "webservice"));
    assert_eq!((redirector.doors, web.doors), (HTTP, HTTPS));
    assert_eq!(redirector.on_the_way.steps, [TEMPORARY]);
    assert_eq!(web.on_the_way, crate::OnTheWay::default());
    for route in [redirector, web] {
        assert!(takes(route, "portainer.example.org", "/") && !takes(route, "example.org", "/"));
        assert_eq!(route.port, Some(9000));
    }
}

#[test]
fn rules_and_segments_of_traefik_1() {
    let route = of("traefik.frontend.rule=Host:a.org,b.org;PathPrefixStrip:/a,/api").routes.remove(0);
    assert!(takes(&route, "b.org", "/api/x") && !takes(&route, "b.org", "/"));
    assert_eq!(route.on_the_way.steps, [strip(&["/api", "/a"])]);
    let route = of("traefik.a.b.frontend.rule=Host:a.org;Path:/x
        traefik.a.b.frontend.auth.basic=ann:$2y$05$x")
    .routes
    .remove(0);
    assert_eq!(
        (route.name.as_str(), &route.on_the_way.steps),
        ("a.b", &vec![Step::BasicAuth(vec!["ann:$2y$05$x".into()])])
    );
    assert!(takes(&route, "a.org", "/x") && takes(&route, "a.org", "/x/") && !takes(&route, "a.org", "/x/y"));
}

#[test]
fn what_is_not_understood_opens_no_route() {
    let router = "traefik.http.routers.a.rule=Host(`a.org`)\n";
    let middleware = "routers.a.middlewares=m\ntraefik.http.middlewares.m";
    for (more, label, says) in [
        (
            &*format!("{middleware}.ipallowlist.ipstrategy.depth=1"),
            "middlewares.m.ipallowlist.ipstrategy.depth",
            "`1` is not",
        ),
        (&format!("{middleware}.basicauth.users=ann:secret"), "middlewares.m.basicauth.users", "each `$` is `$$`"),
        (
            &format!("{middleware}.headers.customrequestheaders.X-A=a\u{7}b"),
            "middlewares.m.headers.customrequestheaders.X-A",
            "no header",
        ),
        ("routers.a.middlewares=auth@file", "routers.a.middlewares", "there is no middleware `auth@file`"),
        ("routers.a.entrypoints=mqtt", "routers.a.entrypoints", "`web` is port 80"),
        ("routers.a.rule=PathPrefix(`/`)", "routers.a.rule", "requests for all hosts"),
        ("routers.a.rule=HostRegexp(`a.+`)", "routers.a.rule", "`HostRegexp` is not understood"),
        (
            "routers.a.tls=true\ntraefik.http.routers.a.entrypoints=web",
            "routers.a.tls",
            "needs the entry point `websecure`",
        ),
        ("routers.a.tls.options=mtls@file", "routers.a.tls.options", "not understood"),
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
        ("services.x.loadbalancer.server.weight=1", "services.x.loadbalancer.server.weight", "not understood"),
    ] {
        let reading = of(&format!("{router}traefik.http.{more}"));
        assert!(reading.routes.iter().all(|route| !route.is_open), "{more}");
        let trouble = &reading.troubles[0];
        assert_eq!(trouble.label, format!("traefik.http.{label}"), "{more}");
        assert!(trouble.text.contains(says), "{more}: {trouble}");
        assert_eq!(trouble.route, "a");
    }
    for (text, says) in [
        ("traefik.http.services.x.loadbalancer.server.port=80", "label traefik.http.routers.x.rule: this is missing"),
        (
            "traefik.frontend.rule=Host:a.org\ntraefik.frontend.auth.basic.usersFile=/etc/htpasswd",
            "usersFile: this is not understood; nobody gets through route frontend",
        ),
        ("traefik.frontend.entryPoints=http", "label traefik.frontend.rule: this is missing"),
        ("traefik.frontend.rule=PathPrefix:/", "requests for all hosts"),
        ("traefik.frontend.rule=Host:*.a.org", "no wildcards"),
        ("traefik.tcp.routers.db.rule=HostSNI(`*`)", "`--publish`"),
    ] {
        let reading = of(text);
        assert!(reading.routes.iter().all(|route| !route.is_open), "{text}");
        assert!(reading.troubles[0].to_string().contains(says), "{text}: {}", reading.troubles[0]);
    }
    assert_eq!(of("traefik.port=80\ntraefik.docker.network=public\nother=1"), Reading::default());
}
