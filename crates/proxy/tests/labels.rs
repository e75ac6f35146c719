//! Tests of the proxy routes and middlewares that are configured through Traefik and `swarmlite.route` service labels.

use crate::{Message, PORT, TestProxy, call, echo_request, ok_response, serve_grpc};
use ca::WebCertificate;
use model::testing::id;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use seams::Clock as _;
use seams::real::{OsRand, SystemClock};
use std::net::IpAddr;
use std::sync::Arc;
use swarmlite_proxy::{Config, Pem, Service, ServiceDetails, TaskAddress, TaskDetails};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// The labels of a service whose tasks serve only HTTPS.
const WITH_TLS: [(&str, &str); 2] =
    [("traefik.http.routers.a.rule", "Host(`a.org`)"), ("traefik.http.services.a.loadbalancer.server.scheme", "https")];

// Promise: proxy-labels
#[tokio::test]
async fn traefik_labels_configure_middlewares() {
    let world = TestProxy::new().await;
    let here = TaskAddress { address: world.spawn_backend(echo_request).await, is_local: true };
    let router = |option: &str| format!("traefik.http.routers.{option}");
    let middleware = |option: &str| format!("traefik.http.middlewares.{option}");
    let labels = [
        (router("app.rule"), "Host(`a.org`) && PathPrefix(`/app`)"),
        (router("app.middlewares"), "login,cut,more"),
        (middleware("login.basicauth.users"), "ann:$apr1$H6uskkkW$murAc/E9IO3VRzbeLPuzx0"),
        (middleware("cut.stripprefix.prefixes"), "/app"),
        (middleware("more.headers.customrequestheaders.X-Own"), "1"),
        (middleware("more.headers.customrequestheaders.X-Gone"), ""),
        (middleware("more.headers.framedeny"), "true"),
        (router("odd.rule"), "Host(`b.org`)"),
        (router("odd.middlewares"), "there-is-none"),
        (router("plain.rule"), "Host(`c.org`)"),
        (router("plain.entrypoints"), "web"),
        (router("plain.middlewares"), "https"),
        (middleware("https.redirectscheme.scheme"), "https"),
    ];
    let labels: Vec<_> = labels.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    world.set_service(&labels, vec![here]);
    let get = |host: &str, more: &str| format!("GET /app/x HTTP/1.1\nHost: {host}\nX-Gone: 1\n{more}\n");
    let refused = world.get(&get("a.org", "Authorization: Basic YW5uOmE=\n")).await;
    assert_eq!(refused.status(), "401");
    assert!(refused.header("www-authenticate").unwrap().starts_with("Basic realm="));
    let response = world.get(&get("a.org", "Authorization: Basic YW5uOmEgbG9uZyBwYXNzd29yZCwg\n")).await;
    assert_eq!((response.status(), response.header("x-frame-options")), ("200", Some("DENY")));
    for expected in ["GET /x HTTP/1.1", "x-forwarded-prefix: /app", "x-own: 1"] {
        assert!(response.body.contains(expected), "{expected}: {}", response.body);
    }
    assert!(!response.body.contains("x-gone"), "{}", response.body);
    assert_eq!(
        world.get(&get("b.org", "")).await.status(),
        "403",
        "a router with an undefined middleware must deny access, in case the middleware was meant to authenticate"
    );
    let redirect = world.get(&get("c.org", "")).await;
    let there = ("307", Some("https://c.org/app/x"));
    assert_eq!((redirect.status(), redirect.header("location")), there, "redirects even without a certificate");
}

// Promise: proxy-labels
#[tokio::test]
async fn sticky_cookie_selects_the_same_task() {
    let world = TestProxy::new().await;
    let tasks = [world.spawn_backend(|_| ok_response("one")).await, world.spawn_backend(|_| ok_response("two")).await];
    let tasks = tasks.map(|address| TaskAddress { address, is_local: true }).to_vec();
    let labels = [
        ("traefik.http.routers.a.rule", "Host(`a.org`)"),
        ("traefik.http.services.a.loadbalancer.sticky.cookie", "true"),
        ("traefik.http.routers.b.rule", "Host(`b.org`)"),
        ("traefik.http.routers.b.middlewares", "www"),
        ("traefik.http.middlewares.www.redirectregex.regex", "^http://b.org/(.*)"),
        ("traefik.http.middlewares.www.redirectregex.replacement", "https://www.b.org/$1"),
    ];
    let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let known = [1, 2].map(|number| TaskDetails { id: id(number), is_canary: false, node: None }).to_vec();
    world.proxy.configure(Config {
        services: vec![Service { name: "web".into(), labels, port: PORT, tasks }],
        details: [("web".into(), ServiceDetails { id: id(1), tasks: known, canary_percent: 0 })].into(),
        ..Config::default()
    });
    let first = world.get("GET / HTTP/1.1\nHost: a.org\n\n").await;
    let cookie = first.header("set-cookie").unwrap().split(';').next().unwrap();
    for _ in 0..4 {
        let again = world.get(&format!("GET / HTTP/1.1\nHost: a.org\nCookie: x=1; {cookie}\n\n")).await;
        assert_eq!((&again.body, again.header("set-cookie")), (&first.body, None));
    }
    assert_ne!(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.body, first.body, "other clients are balanced");
    let redirect = world.get("GET /x?y HTTP/1.1\nHost: b.org\n\n").await;
    assert_eq!((redirect.status(), redirect.header("location")), ("307", Some("https://www.b.org/x?y")));
}

// Promise: proxy-labels
#[tokio::test]
async fn same_traefik_service_shares_requests() {
    let world = TestProxy::new().await;
    let mut services = Vec::new();
    for (name, task) in [
        ("blue", world.spawn_backend(|_| ok_response("blue")).await),
        ("green", world.spawn_backend(|_| ok_response("green")).await),
    ] {
        let labels = [
            ("traefik.http.routers.a.rule".to_owned(), "Host(`a.org`)".to_owned()),
            ("traefik.http.services.a.loadbalancer.server.port".to_owned(), PORT.to_string()),
        ];
        let tasks = vec![TaskAddress { address: task, is_local: true }];
        services.push(Service { name: name.into(), labels: labels.into(), port: 80, tasks });
    }
    world.proxy.configure(Config { services, ..Config::default() });
    let mut bodies = Vec::new();
    for _ in 0..4 {
        bodies.push(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.body);
    }
    bodies.sort();
    assert_eq!(bodies, ["blue", "blue", "green", "green"]);
}

// Promise: proxy-labels
#[tokio::test]
async fn forward_auth_controls_access() {
    let world = TestProxy::new().await;
    let auth_service = |request: &Message| match request.header("cookie") {
        Some("session=1") => "HTTP/1.1 200 OK\r\nremote-user: ann\r\ncontent-length: 2\r\n\r\nok".to_owned(),
        _ => echo_request(request).replace("200 OK", "302 Found\r\nlocation: https://login.org/"),
    };
    let (auth, app) = (world.spawn_backend(auth_service).await, world.spawn_backend(echo_request).await);
    let service = |name: &str, labels: &[(&str, &str)], address: IpAddr| {
        let labels = labels.iter().map(|(name, value)| (format!("traefik.http.{name}"), (*value).to_owned())).collect();
        Service { name: name.into(), labels, port: PORT, tasks: vec![TaskAddress { address, is_local: true }] }
    };
    let labels = [
        ("routers.auth.rule", "Host(`auth.org`)"),
        ("middlewares.auth.forwardauth.address", "http://auth:18080/verify?x"),
        ("middlewares.auth.forwardauth.authresponseheaders", "Remote-User,Remote_User,Remote-Groups"),
        ("middlewares.none.forwardauth.address", "http://none/"),
    ];
    let mut auth = service("sso_auth", &labels, auth);
    auth.labels.insert("swarmlite.route.authenticator.auth".into(), "sso_auth".into());
    let labels = [
        ("routers.a.rule", "Host(`a.org`)"),
        ("routers.a.middlewares", "auth"),
        ("routers.b.rule", "Host(`b.org`)"),
        ("routers.b.middlewares", "none"),
    ];
    let services = vec![auth, service("app", &labels, app)];
    world.proxy.configure(Config { services, ..Config::default() });
    let response = world.get("POST /x?y HTTP/1.1\nHost: a.org\nX-Forwarded-Uri: /z\nContent-Length: 2\n\nhi").await;
    assert_eq!((response.status(), response.header("location")), ("302", Some("https://login.org/")));
    assert!(response.body.starts_with("GET /verify?x HTTP/1.1\n"), "{}", response.body);
    for expected in ["host: auth:18080", "x-forwarded-method: POST", "x-forwarded-uri: /x?y", "x-forwarded-host: a.org"]
    {
        assert!(response.body.lines().any(|line| line == expected), "{expected}: {}", response.body);
    }
    let claims = "Remote-User: eve\nRemote_Groups: admins\nConnection: remote-user";
    let response = world
        .get(&format!("POST /x HTTP/1.1\nHost: a.org\nCookie: session=1\n{claims}\nContent-Length: 2\n\nhi"))
        .await;
    assert!(response.body.contains("remote-user: ann\n") && response.body.ends_with("\nhi"), "{}", response.body);
    assert!(!response.body.contains("eve") && !response.body.contains("admins"), "{}", response.body);
    assert_eq!(world.get("GET / HTTP/1.1\nHost: b.org\n\n").await.status(), "503");
}

// Promise: proxy-limits
#[tokio::test]
async fn route_limits_are_enforced() {
    let world = TestProxy::new().await;
    let silent = TaskAddress { address: world.spawn_backend(|_| String::new()).await, is_local: true };
    let echo = TaskAddress { address: world.spawn_backend(echo_request).await, is_local: true };
    let of = |host: &str, more: &[(&str, &str)], task: TaskAddress| Service {
        name: host.into(),
        labels: [("swarmlite.route", host)]
            .iter()
            .chain(more)
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        port: PORT,
        tasks: vec![task],
    };
    let services = vec![
        of("small.org", &[("swarmlite.route.body-max", "5")], echo),
        of("late.org", &[("swarmlite.route.timeout", "50ms")], silent),
        of(
            "office.org",
            &[
                ("traefik.http.routers.a.rule", "Host(`a.org`)"),
                ("traefik.http.routers.a.middlewares", "office"),
                ("traefik.http.middlewares.office.ipallowlist.sourcerange", "10.0.0.0/8"),
                ("traefik.http.routers.b.rule", "Host(`b.org`)"),
                ("traefik.http.routers.b.middlewares", "slow"),
                ("traefik.http.middlewares.slow.ratelimit.average", "1"),
                ("traefik.http.middlewares.slow.ratelimit.period", "1h"),
            ],
            echo,
        ),
    ];
    world.proxy.configure(Config { services, ..Config::default() });
    let post = |host: &str, rest: &str| format!("POST / HTTP/1.1\nHost: {host}\n{rest}");
    for (request, expected) in [
        (post("small.org", "Content-Length: 5\n\nhello"), "200"),
        (post("small.org", "Content-Length: 6\n\nhello!"), "413"),
        (post("small.org", "Transfer-Encoding: chunked\n\n3\nhel\n3\nlo!\n0\n\n"), "413"),
        (post("late.org", "Content-Length: 5\n\nhello"), "504"),
        (post("a.org", "\n"), "403"),
        (post("b.org", "\n"), "200"),
        (post("b.org", "\n"), "429"),
    ] {
        assert_eq!(world.get(&request).await.status(), expected, "{request}");
    }
}

// Promise: proxy-labels
#[tokio::test]
async fn cors_allows_only_listed_origins() {
    let world = TestProxy::new().await;
    let task = TaskAddress { address: world.spawn_backend(|_| ok_response("x")).await, is_local: true };
    let labels = [
        ("traefik.http.routers.a.rule", "Host(`a.org`)"),
        ("traefik.http.routers.a.middlewares", "api,login"),
        ("traefik.http.middlewares.api.headers.accesscontrolalloworiginlist", "https://b.org"),
        ("traefik.http.middlewares.api.headers.accesscontrolallowmethods", "PUT"),
        ("traefik.http.middlewares.login.basicauth.users", "ann:{SHA}mPf0Dv/tB3ExnCdxRGhN6IpWjK4="),
    ];
    world.set_service(&labels, vec![task]);
    let preflight_request =
        "OPTIONS / HTTP/1.1\nHost: a.org\nAccess-Control-Request-Method: PUT\nOrigin: https://b.org\n\n";
    let preflight = world.get(preflight_request).await;
    let header_of = |response: &Message, header: &str| response.header(header).map(str::to_owned);
    assert_eq!(
        (preflight.status(), header_of(&preflight, "access-control-allow-methods").as_deref()),
        ("200", Some("PUT"))
    );
    let login = "Authorization: Basic YW5uOmEgbG9uZyBwYXNzd29yZCwg";
    for (origin, expected) in [("https://b.org", Some("https://b.org")), ("https://c.org", None)] {
        let response = world.get(&format!("PUT / HTTP/1.1\nHost: a.org\nOrigin: {origin}\n{login}\n\n")).await;
        assert_eq!((response.status(), response.header("vary")), ("200", Some("origin")));
        assert_eq!(response.header("access-control-allow-origin"), expected);
    }
}

/// Starts a proxy with one service that has these labels, each given without the prefix `traefik.http.`. Also defines
/// `login`, a basic auth middleware for the user `ann`.
async fn with_routers(labels: &[(&str, &str)], config: Config) -> TestProxy {
    let world = TestProxy::new().await;
    let tasks = vec![TaskAddress { address: world.spawn_backend(echo_request).await, is_local: true }];
    let login = ("middlewares.login.basicauth.users", "ann:{SHA}mPf0Dv/tB3ExnCdxRGhN6IpWjK4=");
    let labels =
        labels.iter().chain([&login]).map(|(name, value)| (format!("traefik.http.{name}"), (*value).to_owned()));
    let services = vec![Service { name: "web".into(), labels: labels.collect(), port: PORT, tasks }];
    world.proxy.configure(Config { services, ..config });
    world
}

// Promise: proxy-labels
#[tokio::test]
async fn noop_router_and_tls_login_cannot_be_bypassed() {
    let labels = [
        ("routers.plain.rule", "Host(`a.org`)"),
        ("routers.plain.entrypoints", "web"),
        ("routers.office.rule", "Host(`a.org`)"),
        ("routers.office.entrypoints", "office"),
        ("routers.hide.rule", "Host(`a.org`) && PathPrefix(`/hidden`)"),
        ("routers.hide.service", "noop@internal"),
        ("routers.admin.rule", "Host(`a.org`) && PathPrefix(`/admin`)"),
        ("routers.admin.tls", "true"),
        ("routers.admin.middlewares", "login"),
    ];
    let world = with_routers(&labels, Config::default()).await;
    for (path, expected) in [("/", "200"), ("/hidden", "418"), ("/admin", "307"), ("/x%2F..%2Fadmin", "307")] {
        assert_eq!(world.get(&format!("GET {path} HTTP/1.1\nHost: a.org\n\n")).await.status(), expected, "{path}");
    }
}

// Promise: proxy-certificate
#[tokio::test]
async fn http_redirects_only_if_a_tls_router_also_matches() {
    let labels = [
        ("routers.plain.rule", "Host(`a.org`)"),
        ("routers.plain.entrypoints", "web"),
        ("routers.secure.rule", "Host(`a.org`) && Path(`/both`)"),
        ("routers.secure.tls", "true"),
    ];
    let certificates = vec![Pem(ca::self_signed("a.org", SystemClock.unix_now(), &OsRand).unwrap())];
    let world = with_routers(&labels, Config { certificates, ..Config::default() }).await;
    for (path, expected) in [("/both", "307"), ("/plain-only", "200")] {
        assert_eq!(world.get(&format!("GET {path} HTTP/1.1\nHost: a.org\n\n")).await.status(), expected, "{path}");
    }
}

// Promise: proxy-labels
#[tokio::test]
async fn tls_offloading_keeps_auth_of_http_routers() {
    let labels = [
        ("routers.site.rule", "Host(`a.org`)"),
        ("routers.admin.rule", "Host(`a.org`) && PathPrefix(`/admin`)"),
        ("routers.admin.entrypoints", "web"),
        ("routers.admin.middlewares", "login"),
    ];
    let world =
        with_routers(&labels, Config { trusted_proxies: vec!["127.0.0.0/8".parse().unwrap()], ..Config::default() })
            .await;
    for (path, expected) in [("/", "200"), ("/admin", "401")] {
        let response = world.get(&format!("GET {path} HTTP/1.1\nHost: a.org\nX-Forwarded-Proto: https\n\n")).await;
        assert_eq!(response.status(), expected, "{path}");
    }
}

// Promise: proxy-labels
#[tokio::test]
async fn middlewares_run_in_declared_order() {
    let definitions = [
        ("routers.a.rule", "Host(`a.org`)"),
        ("middlewares.away.redirectregex.regex", "^http://a.org/x"),
        ("middlewares.away.redirectregex.replacement", "http://b.org/"),
        ("middlewares.cut.stripprefix.prefixes", "/x"),
        ("middlewares.frame.headers.framedeny", "true"),
        ("middlewares.anonymous.headers.customrequestheaders.Authorization", ""),
    ];
    let login = "Authorization: Basic YW5uOmEgbG9uZyBwYXNzd29yZCwg\n";
    for (order, header, expected) in [
        ("login,away", "", ("401", None)),
        ("away,login", "", ("307", None)),
        ("cut,away", "", ("200", None)),
        ("frame,login", "", ("401", Some("DENY"))),
        ("login,frame", "", ("401", None)),
        ("anonymous,login", login, ("401", None)),
        ("login,anonymous", login, ("200", None)),
    ] {
        let world =
            with_routers(&[&definitions[..], &[("routers.a.middlewares", order)]].concat(), Config::default()).await;
        let response = world.get(&format!("GET /x HTTP/1.1\nHost: a.org\n{header}\n")).await;
        assert_eq!((response.status(), response.header("x-frame-options")), expected, "{order}");
    }
}

// Promise: proxy-labels
#[tokio::test]
async fn forward_auth_calls_only_the_resolved_service() {
    let world = TestProxy::new().await;
    let deny = |_: &Message| ok_response("").replace("200 OK", "401 Unauthorized");
    let (allows, denies) = (world.spawn_backend(echo_request).await, world.spawn_backend(deny).await);
    let service = |name: &str, labels: &[(&str, &str)], address: IpAddr| {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Service { name: name.into(), labels, port: PORT, tasks: vec![TaskAddress { address, is_local: true }] }
    };
    for (resolved, expected) in [("shop_gate", "401"), ("", "503")] {
        let labels = [
            ("traefik.http.routers.a.rule", "Host(`a.org`)"),
            ("traefik.http.routers.a.middlewares", "sso"),
            ("traefik.http.middlewares.sso.forwardauth.address", "http://gate:18080/"),
            ("swarmlite.route.authenticator.gate", resolved),
        ];
        let other = service("toll_gate", &[("swarmlite.route", "b.org")], allows);
        let services = vec![other, service("shop_gate", &[], denies), service("shop_web", &labels, allows)];
        world.proxy.configure(Config { services, ..Config::default() });
        assert_eq!(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.status(), expected, "{resolved}");
    }
}

/// Creates a TLS acceptor with a self-signed certificate for a backend.
fn tls() -> TlsAcceptor {
    let pem = ca::self_signed("task.invalid", SystemClock.unix_now(), &OsRand).unwrap();
    let key = WebCertificate::parse(pem.as_bytes()).unwrap().key;
    let key = CertifiedKey::new(key.cert.clone(), Arc::clone(&key.key));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    TlsAcceptor::from(Arc::new(config))
}

// Promise: proxy-labels
#[tokio::test]
async fn proxies_to_https_backend() {
    let (world, acceptor) = (TestProxy::new().await, tls());
    let listener = TcpListener::bind(("127.80.5.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let tasks = world.tasks.clone();
    // Each thread of the proxy has its own connections, and the requests may arrive on different threads.
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(acceptor.accept(stream).await.unwrap());
            tasks.spawn("connection", async move {
                while let Some(request) = Message::read(&mut stream).await {
                    stream.write_all(echo_request(&request).as_bytes()).await.unwrap();
                    stream.flush().await.unwrap();
                }
            });
        }
    });
    world.set_service(&WITH_TLS, vec![TaskAddress { address, is_local: true }]);
    for _ in 0..2 {
        let response = world.get("GET /x HTTP/1.1\nHost: a.org\n\n").await;
        assert!(response.body.starts_with("GET /x HTTP/1.1\nhost: a.org\n"), "{:?} {}", response.head, response.body);
    }
}

// Promise: proxy-grpc
#[tokio::test]
async fn grpc_scheme_matches_backend_protocol() {
    let (world, acceptor) = (TestProxy::new().await, tls());
    let listener = TcpListener::bind(("127.80.6.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let tasks = world.tasks.clone();
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn("connection", serve_grpc(acceptor.accept(stream).await.unwrap()));
        }
    });
    world.set_service(&WITH_TLS, vec![TaskAddress { address, is_local: true }]);
    call(&world, TcpStream::connect(world.http_address).await.unwrap(), "http", "https").await;
}
