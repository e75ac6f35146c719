//! Tests of `route check` and `route ls`. The tests of both commands share their fixtures.

use super::{Finding, Severity, check, find_traefik};
use crate::why::route_list;
use control::certificate_use::CertificateScope;
use model::{Cluster, DependencySpec, Listeners, Service, Timestamp, testing};
use std::sync::Arc;
use store::{Snapshot, Store, Transaction};

const NOW: Timestamp = Timestamp(100);
const ROUTER: &str = "http.routers.web.rule=Host(`www.a.org`)";

fn parse(_: &[u8]) -> Option<CertificateScope> {
    Some(CertificateScope { hosts: vec!["*.a.org".parse().ok()?], expires_at: Timestamp(200), is_staging: false })
}

fn labeled(name: &str, labels: &[&str]) -> Service {
    let mut service = testing::service(name);
    let pairs = labels.iter().map(|label| label.split_once('=').unwrap());
    service.spec.labels = pairs.map(|(key, value)| (format!("traefik.{key}"), value.to_owned())).collect();
    service
}

fn traefik(args: &[&str], env: &[&str]) -> Service {
    let mut service = labeled("proxy", &["http.middlewares.shared.compress=true"]);
    let container = Arc::make_mut(&mut service.spec.task).container_mut().unwrap();
    container.image = "traefik:v3".into();
    [container.args, container.env] = [args, env].map(|words| words.iter().map(ToString::to_string).collect());
    service
}

/// Returns a swarm with a certificate for `*.a.org`, and one task of `web` that listens on port 80.
fn swarm(cluster: Cluster, services: Vec<Service>) -> Snapshot {
    let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
    let (mut secret, mut task) = (testing::secret("tls"), testing::task());
    secret.spec.labels.insert(DependencySpec::CERTIFICATE.into(), "yes".into());
    let listeners = Listeners { ports: [80].into(), loopback_ports: [].into(), exposed_port: None };
    task.status.listeners = Some(Box::new(listeners));
    tx.create(testing::payload(secret.payload_id(), &b"pem"[..]));
    tx.create(secret).create(cluster).create(testing::node("h1")).create(task);
    for service in services {
        tx.create(service);
    }
    store.apply(1, &tx).unwrap();
    store.snapshot()
}

fn findings(services: Vec<Service>, file: Option<&str>) -> Vec<Finding> {
    let state = swarm(testing::cluster(), services);
    check(&state, find_traefik(&state).unwrap().map(|service| &**service), file, parse, NOW).unwrap().findings
}

// Promise: route-check
#[test]
fn every_source_of_options_yields_the_same_fixes() {
    let flags = ["--providers.swarm.exposedByDefault=false", "--entryPoints.edge.address", ":443", "--accesslog"];
    let env = [
        "TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=false",
        "TRAEFIK_ENTRYPOINTS_EDGE_ADDRESS=:443",
        "TRAEFIK_ACCESSLOG=true",
    ];
    let yaml = "providers:\n  swarm: {exposedByDefault: false}\nentryPoints:\n  edge: {address: ':443'}\naccessLog: {}";
    let toml = "[providers.swarm]\nexposedByDefault = false\n[entryPoints.edge]\naddress = ':443'\n[accessLog]";
    let script = format!("export A=\"b --c\"; exec traefik \\\n {}", flags.join(" "));
    for (proxy, file) in [
        (traefik(&flags, &["TRAEFIK_API=true"]), None),
        (traefik(&["sh", "-c", &script], &[]), None),
        (traefik(&[], &env), None),
        (traefik(&["--api"], &[]), Some(yaml)),
        (traefik(&[], &[]), Some(toml)),
    ] {
        let web = labeled("web", &["enable=true", ROUTER, "http.routers.web.entrypoints=edge"]);
        let hidden = labeled("hidden", &["http.routers.hidden.rule=Host(`b.org`)"]);
        let fixes: Vec<String> = findings(vec![proxy, web, hidden], file).into_iter().map(|f| f.fix).collect();
        let expected = [
            "swarmlite swarm update --route-traefik-labels opt-in",
            "swarmlite swarm update --route-entrypoints edge=https",
            "swarmlite swarm update --route-nodes managers",
            "swarmlite service update --force web",
            "swarmlite swarm update --route-log on",
        ];
        assert_eq!(fixes, expected, "{file:?}");
    }
}

// Promise: route-check
#[test]
fn each_difference_has_its_severity_and_fix() {
    use Severity::{Broken, Exposed, Note};
    let (plain, shared) = ("http.routers.web.entrypoints=web", "http.routers.web.middlewares=shared");
    for (flag, label, severity, fix) in [
        ("--configFile=/data/traefik.yml", ROUTER, Exposed, "--static-config FILE"),
        ("--entrypoints.web.http.middlewares=a@file,$(b)", ROUTER, Exposed, "--route-middlewares 'a@file,$(b)'"),
        ("--entrypoints.web.http.redirections.entrypoint.to=websecure", plain, Exposed, "remove the router"),
        ("--entrypoints.web.address=10.0.0.1:80", ROUTER, Exposed, "firewall"),
        ("--entrypoints.http.address=:8080", ROUTER, Exposed, "rename the entry point"),
        ("--entrypoints.office.asDefault", ROUTER, Exposed, "entrypoints=office"),
        ("--providers.swarm.constraints=Label(`traefik.zone`, `a`)", "zone=b", Exposed, "traefik.enable=false web"),
        ("--providers.swarm.constraints=Label(`traefik.zone`, `a`)", "zone=a", Broken, "--force web"),
        ("--providers.swarm.constraints=LabelRegex(`a`, `b`)", ROUTER, Exposed, "the expression excludes"),
        ("--entrypoints.web.proxyProtocol.trustedIPs=10.0.0.5", ROUTER, Broken, "--route-proxy-protocol 10.0.0.5/32"),
        ("--entrypoints.web.proxyProtocol.insecure", ROUTER, Broken, "--route-proxy-protocol ADDRESSES"),
        ("--providers.file.directory=/rules", ROUTER, Broken, "--route-traefik-config"),
        ("--certificatesresolvers.le.acme.email=a@a.org", ROUTER, Broken, "letsencrypt --acme-email a@a.org"),
        ("--certificatesresolvers.le.acme.tlschallenge", "http.routers.b.rule=Host(`b.org`)", Broken, "import-acme"),
        ("--log.level=INFO", shared, Broken, "traefik.http.middlewares.shared.* to another service"),
        ("--log.level=INFO", "http.routers.b.rule=PathPrefix(`/b`)", Broken, "--route-any-host on"),
        ("--entrypoints.web.http.tls.domains[0].sans=a.org,*.a.org", ROUTER, Note, "--acme-wildcards '*.a.org'"),
        ("--hostresolver.cnameflattening", ROUTER, Note, "do not depend on this option"),
    ] {
        let proxy = traefik(&["--entrypoints.web.address=:80", flag], &[]);
        let found = findings(vec![proxy, labeled("web", &[ROUTER, label])], None);
        assert!(found.iter().any(|f| f.severity == severity && f.fix.contains(fix)), "{flag} {label}: {found:#?}");
    }
}

// Promise: route-check
#[test]
fn router_that_loses_the_tls_of_its_entry_point_is_reported() {
    for (flag, rule, is_reported) in [
        ("--entrypoints.websecure.http.tls.certresolver=le", "http.routers.b.rule=Host(`b.a.org`)", true),
        ("--entrypoints.websecure.http.tls", "http.routers.b.rule=Host(`www.a.org`)", false),
        ("--log.level=INFO", "http.routers.b.rule=Host(`b.a.org`)", false),
    ] {
        let proxy = traefik(&["--entrypoints.websecure.address=:443", flag], &[]);
        let found = findings(vec![proxy, labeled("web", &[ROUTER, rule, "http.routers.b.tls=true"])], None);
        assert_eq!(found.iter().any(|f| f.fix.contains("routers.web.tls=true")), is_reported, "{flag}: {found:#?}");
    }
}

// Promise: route-check
#[test]
fn findings_never_contain_credentials() {
    let flags = [
        "--certificatesresolvers.le.acme.eab.hmacencoded=hunter2",
        "--certificatesresolvers.le.acme.caserver=https://ca.test/hunter2",
        "--certificatesresolvers.le.acme.dnschallenge.provider=cloudflare",
        "--providers.redis.password=hunter2",
        "--pilot.token",
        "hunter2",
        "--hub.token hunter2",
    ];
    let labels = [
        "http.routers.web.rule=Host(`www.a.org`) Header(`X-Key`, `hunter2`)",
        "http.routers.b.rule=Host(`b.a.org`)",
        "http.routers.b.middlewares=sso,login",
        "http.middlewares.sso.forwardauth.address=ftp://ann:hunter2@sso.test/",
        "http.middlewares.login.basicauth.users=hunter2",
    ];
    let found = findings(vec![traefik(&flags, &["CF_DNS_API_TOKEN=hunter2"]), labeled("web", &labels)], None);
    let text = format!("{found:#?}");
    assert!(["forwardauth.address", "pilot.token", "web.rule"].iter().all(|key| text.contains(key)), "{text}");
    assert!(!text.contains("hunter2"), "{text}");
}

// Promise: route-list
#[test]
fn list_attributes_problems_to_their_routes() {
    let labels = [
        "http.routers.closed.rule=Host(`closed.a.org`)",
        "http.routers.closed.middlewares=missing",
        "http.routers.ignored.entrypoints=office",
        "tcp.routers.db.rule=HostSNI(`db.b.org`)",
        "tcp.routers.db.tls=true",
        "tcp.services.db.loadbalancer.server.port=80",
    ];
    let (mut web, mut cluster) = (labeled("web", &labels), testing::cluster());
    web.spec.routes = ["ok.a.org", "port.a.org=81"].map(|route| route.parse().unwrap()).into();
    let off = route_list::list(&swarm(cluster.clone(), vec![web.clone()]), parse, NOW);
    assert!(off.len() == 5 && off.iter().all(|route| route.problems[0].contains("proxy is off")), "{off:#?}");
    (cluster.spec.policy.route_nodes, web.spec.has_traefik_routes) = (Some(Vec::new()), true);
    let state = swarm(cluster, vec![web]);
    for (name, now, healthy, problem) in [
        ("ok.a.org", NOW, 1, None),
        ("ok.a.org", Timestamp(200), 1, Some("has expired")),
        ("port.a.org", NOW, 0, Some("found a listener on 80 instead")),
        ("closed", NOW, 0, Some("`missing`")),
        ("ignored", NOW, 0, Some("`office`")),
        ("db", NOW, 1, Some("db.b.org has no certificate")),
    ] {
        let route = route_list::list(&state, parse, now).into_iter().find(|route| route.name == name).unwrap();
        let counts = (route.healthy_backends, route.problems.len());
        assert_eq!(counts, (healthy, usize::from(problem.is_some())), "{name}: {:?}", route.problems);
        assert!(problem.is_none_or(|text| route.problems[0].contains(text)), "{name}: {:?}", route.problems);
    }
}

#[test]
fn list_reports_a_service_that_publishes_the_port_of_a_route() {
    let (mut web, mut cluster) = (testing::service("web"), testing::cluster());
    web.spec.routes = vec!["ok.a.org".parse().unwrap()];
    let mut db = labeled("db", &["tcp.routers.db.rule=HostSNI(`db.a.org`)", "tcp.routers.db.tls=true"]);
    db.spec.labels.insert("traefik.tcp.services.db.loadbalancer.server.port".into(), "80".into());
    (cluster.spec.policy.route_nodes, db.spec.has_traefik_routes) = (Some(Vec::new()), true);
    for (mut publisher, port, expected) in [
        (testing::service("proxy"), 8080, [false, false]),
        (testing::service("proxy"), 80, [true, false]),
        (testing::service("proxy"), 443, [true, true]),
        (traefik(&[], &[]), 443, [true, false]),
    ] {
        publisher.endpoint.ports = vec![testing::port(port)];
        let all = route_list::list(&swarm(cluster.clone(), vec![web.clone(), db.clone(), publisher]), parse, NOW);
        let is_reported = ["ok.a.org", "db"].map(|name| {
            let route = all.iter().find(|route| route.name == name).unwrap();
            route.problems.concat().contains(&format!("service proxy publishes port {port} "))
        });
        assert_eq!(is_reported, expected, "{all:#?}");
    }
}

#[test]
fn udp_and_http_routers_with_same_name_are_listed_separately() {
    let web = labeled("web", &["http.routers.a.rule=Host(`a.org`)", "udp.routers.a.entrypoints=dns"]);
    let all = route_list::list(&swarm(testing::cluster(), vec![web]), parse, NOW);
    let is_udp: Vec<bool> = all.iter().map(|route| route.problems.concat().contains("UDP")).collect();
    assert_eq!(is_udp, [false, true]);
}

#[test]
fn custom_port_is_advised_only_if_traefik_does_not_publish_the_default() {
    for (ports, is_advised) in [(&[8080][..], true), (&[8080, 80], false), (&[80, 8080], false)] {
        let mut proxy = traefik(&["--entrypoints.web.address=:80"], &[]);
        proxy.spec.endpoint.get_or_insert_default().ports = ports.iter().copied().map(testing::port).collect();
        let found = findings(vec![proxy], None);
        assert_eq!(found.iter().any(|finding| finding.fix.contains("--http-port 8080")), is_advised, "{ports:?}");
    }
}
