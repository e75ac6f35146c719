//! Tests that the proxy never admits a request that Traefik would block with the same labels. A router with an invalid
//! or unsupported label is closed: it still matches requests, but rejects them.

use crate::tests::{inactive_labels, labels, parse_labels, read};
use crate::{Labels, Resolution, RouteRequest, RouteTable, authenticator_hosts};

const SITE: &str = "routers.site.rule=Host(`a.org`)";
const LOGIN: &str = "middlewares.login.basicauth.users=ann:{SHA}x";

/// Builds labels from lines without the prefix `traefik.http.`.
fn http(lines: &[&str]) -> Labels {
    labels(&lines.iter().map(|line| format!("traefik.http.{line}\n")).collect::<String>())
}

fn table(services: &[Labels]) -> RouteTable {
    RouteTable::new(read(services)).0
}

fn get<'a>(host: &'a str, path: &'a str) -> RouteRequest<'a> {
    RouteRequest::new(host, path, "GET")
}

/// The name of the route for a request on port 443.
fn winner<'a>(table: &'a RouteTable, host: &str, path: &str) -> &'a str {
    table.find(true, &get(host, path)).map_or("", |(_, route)| &route.name)
}

// Promise: proxy-labels
#[test]
fn closed_router_blocks_matching_requests_of_other_services() {
    let long = format!("{}PathPrefix(`/x`)", "Path(`/other`) || ".repeat(1000));
    for (rule, blocks_root) in [
        ("PathPrefix(`/x`)", false),
        ("PathPrefix(`/x`,) // private", false),
        ("PathRegexp(`^/x`)", false),
        ("PathPrefix(`/{name:x|y}`)", false),
        ("Host(`a.org:80`) && Path(`/z`) || PathPrefix(`/x`)", false),
        ("Host(``) || PathPrefix(`/x`)", false),
        ("PathPrefix(`/x%`)", false),
        ("Host(`a.org`) && !ClientIP(`10.0.0.0/88`)", true),
        ("HostRegexp(`^(a|b)\\.org$`)", true),
        ("HostRegexp(`{name:a|b}.org`)", true),
        ("HostHeader(`a.org:80`)", true),
        ("Host(`*`)", true),
        ("Host(\"\\x61.org\")", true),
        ("Header(`X-A`)", true),
        (&long, true),
    ] {
        let guard = http(&[&format!("routers.guard.rule={rule}"), "routers.guard.priority=99"]);
        let table = table(&[http(&[SITE]), guard]);
        assert_eq!(winner(&table, "a.org", "/x/y"), "guard", "{rule}");
        assert_eq!(winner(&table, "a.org", "/") == "guard", blocks_root, "{rule}");
        assert!(table.find(true, &get("a.org", "/x/y")).unwrap().1.is_blocked(), "{rule}");
    }
}

#[test]
fn closed_router_spares_requests_it_cannot_match() {
    let many = vec!["Host(`b.org`)"; 2000].join(" || ");
    for rule in [
        "HostRegexp(`(shop|blog).example.org`)",
        "Host(`b.org`) && Query()",
        "Host(``)",
        "Hots(`b.org`)",
        "PathPrefix(`api`)",
        &many,
    ] {
        let other = http(&[&format!("routers.other.rule={rule}"), "routers.other.priority=99"]);
        let table = table(&[other, http(&[SITE])]);
        assert_eq!(winner(&table, "a.org", "/api"), "site", "{rule}");
        assert_eq!(table.overrides(1), [], "{rule}");
    }
}

#[test]
fn router_for_all_hosts_spares_native_routes_of_other_services() {
    let general = http(&["routers.all.rule=PathPrefix(`/`)", "routers.all.priority=99"]);
    let guard = http(&["routers.guard.rule=Host(`a.org`) && Path(`/x`)", "routers.guard.service=noop@internal"]);
    let mut both = general.clone();
    both.extend(labels("swarmlite.route=b.org"));
    let table = table(&[general, guard, labels("swarmlite.route=a.org")]);
    assert_eq!([winner(&table, "a.org", "/"), winner(&table, "a.org", "/x")], ["a.org", "guard"]);
    assert_eq!(winner(&self::table(&[both]), "b.org", "/"), "all");
}

#[test]
fn stricter_router_wins_equal_priority() {
    for restriction in ["middlewares=login", "service=noop@internal", "middlewares=login@file"] {
        let strict = http(&["routers.z.rule=Host(`a.org`)", &format!("routers.z.{restriction}"), LOGIN]);
        let (table, taken) = RouteTable::new(read(&[http(&[SITE]), strict]));
        assert_eq!(winner(&table, "a.org", "/"), "z", "{restriction}");
        assert!(taken[0].is_stricter && !taken[0].is_shared, "{restriction}");
    }
}

#[test]
fn inactive_router_blocks_but_never_serves() {
    let guard = http(&["routers.guard.rule=Host(`a.org`) && Path(`/x`)", "routers.old.rule=Host(`a.org`)"]);
    let guard = inactive_labels(&guard);
    assert!(guard.keys().all(|label| !label.starts_with("traefik.")), "older proxies would use these labels");
    let table = table(&[guard.clone(), http(&[SITE])]);
    assert_eq!([winner(&table, "a.org", "/"), winner(&table, "a.org", "/x")], ["site", "guard"]);
    assert!(table.find(true, &get("a.org", "/x")).unwrap().1.is_blocked());
    assert_eq!(table.overrides(1).len(), 1);
    assert_eq!(winner(&self::table(&[guard, labels("swarmlite.route=a.org")]), "a.org", "/x"), "a.org");
}

#[test]
fn override_of_a_wildcard_route_is_reported() {
    let site = http(&["routers.site.rule=Host(`*.a.org`)"]);
    let guard = http(&["routers.guard.rule=Host(`x.a.org`) && ClientIP(`10.0.0.0/88`)"]);
    let table = table(&[site, guard]);
    let found: Vec<_> = table.overrides(0).iter().map(|one| (one.route.0, one.by.0, one.is_redirect)).collect();
    assert_eq!(found, [(0, 1, false)]);
}

#[test]
fn guard_without_tls_label_covers_port_443() {
    let guard = ["routers.guard.rule=Host(`a.org`) && Path(`/x`)", "routers.guard.middlewares=login", LOGIN];
    let table = table(&[http(&[&guard[..], &[SITE, "routers.site.tls=true"]].concat())]);
    assert_eq!([winner(&table, "a.org", "/"), winner(&table, "a.org", "/x")], ["site", "guard"]);
}

#[test]
fn unserved_entry_point_has_no_route() {
    for text in [
        "traefik.http.routers.office.rule=Host(`a.org`)\ntraefik.http.routers.office.entrypoints=office",
        "traefik.frontend.rule=Host:a.org\ntraefik.frontend.entryPoints=office",
    ] {
        let parsed = parse_labels(text);
        assert_eq!((parsed.routes.len(), parsed.errors.len()), (0, 1), "{text}");
        assert!(parsed.errors[0].expose_message().contains("without its access checks"), "{text}");
    }
}

#[test]
fn misspelled_router_option_closes_the_service() {
    let parsed = read(&[http(&[SITE, "routers.admin.rules=Host(`a.org`) && Path(`/x`)"])]).remove(0);
    assert!(!parsed.routes[0].is_open, "{parsed:?}");
    assert!(parsed.errors.iter().any(|error| error.expose_message().contains("unknown router option `rules`")));
}

#[test]
fn rules_match_no_more_than_in_traefik() {
    let digits = table(&[http(&["routers.a.rule=HostRegexp(`^[a-z]+\\.a\\.org$`)"])]);
    assert_eq!([winner(&digits, "x.a.org", "/"), winner(&digits, "x1.a.org", "/")], ["a", ""]);
    let dot = table(&[http(&["routers.a.rule=Host(`a.org`) && PathPrefix(`/.`)"])]);
    assert_eq!([winner(&dot, "a.org", "/.git"), winner(&dot, "a.org", "/x")], ["a", ""]);
    for rule in ["Path(`/.`)", "PathPrefix(`/x/../`)", "PathPrefix(`//`)"] {
        let parsed = read(&[http(&[&format!("routers.a.rule=Host(`a.org`) && {rule}")])]).remove(0);
        assert!(!parsed.routes[0].is_open, "{rule}");
    }
}

#[test]
fn advice_for_file_middleware_leads_to_an_open_route() {
    let advice = |lines: &[&str]| read(&[http(&[&[SITE], lines].concat())]).remove(0).errors.pop().map(|t| t.expose());
    let (reference, definition) = ("routers.site.middlewares=zip@file", "middlewares.zip.compress=true");
    let undefined = advice(&[reference]).unwrap();
    assert!(undefined.contains("--route-traefik-config"), "{undefined}");
    let defined = advice(&[reference, definition]).unwrap();
    assert!(defined.contains("labels define `zip`, so remove `@file`"), "{defined}");
    let chained = advice(&["routers.site.middlewares=all", "middlewares.all.chain.middlewares=zip@file"]).unwrap();
    assert!(chained.starts_with("label traefik.http.middlewares.all.chain.middlewares:"), "{chained}");
    assert_eq!(advice(&["routers.site.middlewares=zip", definition]), None);
}

#[test]
fn nested_chains_are_limited() {
    let chain = |level: u8| format!("middlewares.m{level}.chain.middlewares={}", format!("m{},", level + 1).repeat(50));
    let chains: Vec<String> = (0..7).map(chain).collect();
    let mut lines: Vec<&str> = chains.iter().map(String::as_str).collect();
    lines.extend([SITE, "routers.site.middlewares=m0", "middlewares.m7.compress=true"]);
    assert!(read(&[http(&lines)])[0].errors[0].expose_message().contains("at most 100 middlewares"));
}

#[test]
fn authenticator_is_resolved_where_the_middleware_is_defined() {
    let mut definer = http(&["middlewares.sso.forwardAuth.address=http://gate:9091/"]);
    assert_eq!(authenticator_hosts(&definer), ["gate".to_owned()].into());
    definer.insert("swarmlite.route.authenticator.gate".into(), "sso_gate".into());
    let mut user = http(&[SITE, "routers.site.middlewares=sso"]);
    user.insert("swarmlite.route.authenticator.gate".into(), "shop_gate".into());
    let route = read(&[definer, user]).remove(1).routes.remove(0);
    assert_eq!(route.middlewares.authenticators().next().unwrap().resolution, Resolution::Service("sso_gate".into()));
}
