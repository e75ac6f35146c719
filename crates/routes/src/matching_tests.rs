//! Tests of the matchers for clients, headers, queries and path patterns, and of TCP routers.

use crate::tests::{inactive_labels, labels, parse_labels, read};
use crate::{RouteRequest, RouteTable, Rule};
use std::net::{IpAddr, Ipv4Addr};

const OFFICE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const DATABASE: &str = "traefik.tcp.routers.db.rule=HostSNI(`db.a.org`)\ntraefik.tcp.routers.db.tls.passthrough=true";

#[test]
fn matchers_follow_traefik_2_and_3() {
    let headers = vec![("X-A", "one"), ("x-a", "two"), ("X-B", "1.5")];
    let (query, client) = ("a=1&a=2&flag;%62=x+%C3%BC&bad=%zz", Some(OFFICE));
    let request = RouteRequest { query, client, headers: &headers, ..RouteRequest::new("a.org", "/v1/%C3%BC", "GET") };
    for (rule, expected) in [
        ("ClientIP(`::1`, `10.0.0.0/8`)", true),
        ("ClientIP(`10.0.0.2`)", false),
        ("Header(`X-A`, `two`)", true),
        ("Header(`X-A`, `t.o`)", false),
        ("Header(`X-A`, ``)", false),
        ("Headers(`X-A`, ``, `X-B`, `1.5`)", true),
        ("Headers(`X-A`, `one`, `X-C`, ``)", false),
        ("HeaderRegexp(`x-a`, `(?i)^TW`)", true),
        ("HeadersRegexp(`X-C`, `.*`)", false),
        ("Query(`a`, `2`)", true),
        ("Query(`a`)", false),
        ("Query(`flag`)", true),
        ("Query(`b`, `x ü`)", true),
        ("Query(`a={n:[0-9]}`, `b=`)", true),
        ("Query(`a=2`)", false),
        ("QueryRegexp(`a`, `[2-3]`)", true),
        ("QueryRegexp(`bad`, `.*`)", false),
        ("PathRegexp(`^/v\\d/.$`)", true),
        ("PathPrefix(`/{version:v[0-9]}`)", true),
        ("Path(`/{version:v[0-9]}`)", false),
    ] {
        assert_eq!(Rule::parse(rule).unwrap().evaluate(&request), Some(expected), "{rule}");
        assert_eq!(Rule::parse(&format!("!{rule}")).unwrap().evaluate(&request), Some(!expected), "!{rule}");
    }
}

#[test]
fn ambiguous_path_goes_only_to_a_restricting_route() {
    for (more, is_found) in [("", false), ("traefik.http.routers.a.service=noop@internal", true)] {
        let parsed = parse_labels(&format!("traefik.http.routers.a.rule=Host(`a.org`) && PathRegexp(`^/a/b`)\n{more}"));
        let (table, _) = RouteTable::new([parsed]);
        assert_eq!(table.find(true, &RouteRequest::new("a.org", "/a%2Fb", "GET")).is_some(), is_found, "{more}");
    }
}

#[test]
fn port_80_does_not_bypass_a_client_rule() {
    let (table, _) = RouteTable::new([parse_labels(
        "traefik.http.routers.plain.rule=Host(`a.org`)
        traefik.http.routers.secure.rule=Host(`a.org`) && ClientIP(`10.0.0.0/8`)
        traefik.http.routers.secure.tls=true",
    )]);
    for (client, is_redirected) in [(OFFICE, false), (OUTSIDE, true)] {
        let request = RouteRequest { client: Some(client), ..RouteRequest::new("a.org", "/", "GET") };
        let (_, plain) = table.find(false, &request).unwrap();
        assert_eq!(table.stricter_with_tls(plain, &request).is_some(), is_redirected, "{client}");
    }
}

#[test]
fn tcp_router_selects_by_server_name() {
    let database = labels(&format!(
        "{DATABASE}
        traefik.tcp.routers.db.middlewares=office@swarm
        traefik.tcp.middlewares.office.ipAllowList.sourceRange=10.0.0.0/8
        traefik.tcp.services.db.loadbalancer.server.port=5432
        traefik.tcp.services.db.loadbalancer.proxyProtocol.version=2"
    ));
    let (table, _) = RouteTable::new(read([&labels("swarmlite.route=*.a.org"), &database]));
    let (service, route) = table.find_tcp("DB.a.org", OFFICE).unwrap();
    assert_eq!((service, route.port, route.is_passthrough, route.proxy_protocol), (1, Some(5432), true, Some(2)));
    assert!(route.admits(OFFICE) && !route.admits(OUTSIDE));
    assert_eq!(table.find_tcp("www.a.org", OFFICE), None);

    let (table, _) = RouteTable::new(read([&database, &labels("swarmlite.route=db.a.org")]));
    assert_eq!(table.find_tcp("db.a.org", OFFICE), None, "an HTTPS route for the host takes precedence");
    assert!(!read([&inactive_labels(&labels(DATABASE))])[0].tcp_routes[0].admits(OFFICE));
}

#[test]
fn unsupported_tcp_labels_admit_no_client() {
    for (more, expected) in [
        ("routers.db.entrypoints=postgres", "`--publish`"),
        ("routers.db.middlewares=office@file", "is not defined"),
        ("routers.db.middleware=office", "unknown TCP router option"),
        ("routers.db.rule=HostSNI(`*`)", "all hosts"),
        ("routers.db.rule=HostSNI(`db.a.org`) && ALPN(`h2`)", "`ALPN` is not supported"),
        ("routers.db.service=other", "must name one"),
        ("services.db.loadbalancer.server.port=0", "not a valid port"),
    ] {
        let parsed = parse_labels(&format!("{DATABASE}\ntraefik.tcp.{more}"));
        assert!(parsed.tcp_routes.iter().all(|route| !route.admits(OFFICE)), "{more}");
        assert!(parsed.errors[0].expose_message().contains(expected), "{more}: {parsed:?}");
    }
}
