//! What labels ask of the proxy.

use crate::{Message, PORT, World, all_of_it, answer, answer_calls, call};
use ca::WebCertificate;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use seams::Clock as _;
use seams::real::{OsRand, SystemClock};
use std::net::IpAddr;
use std::sync::Arc;
use swarmlite_proxy::{Config, Pem, Service, TaskAddress};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// A service whose tasks speak TLS alone.
const WITH_TLS: [(&str, &str); 2] =
    [("traefik.http.routers.a.rule", "Host(`a.org`)"), ("traefik.http.services.a.loadbalancer.server.scheme", "https")];

// Promise: proxy-labels
#[tokio::test]
async fn labels_for_traefik_say_what_happens_on_the_way() {
    let world = World::new().await;
    let here = TaskAddress { address: world.task(all_of_it).await, is_here: true };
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
    world.label(&labels, vec![here]);
    let get = |host: &str, more: &str| format!("GET /app/x HTTP/1.1\nHost: {host}\nX-Gone: 1\n{more}\n");
    let refused = world.get(&get("a.org", "Authorization: Basic YW5uOmE=\n")).await;
    assert_eq!(refused.status(), "401");
    assert!(refused.header("www-authenticate").unwrap().starts_with("Basic realm="));
    let got = world.get(&get("a.org", "Authorization: Basic YW5uOmEgbG9uZyBwYXNzd29yZCwg\n")).await;
    assert_eq!((got.status(), got.header("x-frame-options")), ("200", Some("DENY")));
    for expected in ["GET /x HTTP/1.1", "x-forwarded-prefix: /app", "x-own: 1"] {
        assert!(got.body.contains(expected), "{expected}: {}", got.body);
    }
    assert!(!got.body.contains("x-gone"), "{}", got.body);
    assert_eq!(world.get(&get("b.org", "")).await.status(), "403", "it could be the one that asks for a password");
    let elsewhere = world.get(&get("c.org", "")).await;
    let there = ("307", Some("https://c.org/app/x"));
    assert_eq!((elsewhere.status(), elsewhere.header("location")), there, "though there is no certificate yet");
}

// Promise: proxy-labels
#[tokio::test]
async fn a_client_comes_back_to_its_task() {
    let world = World::new().await;
    let tasks = [world.task(|_| answer("one")).await, world.task(|_| answer("two")).await];
    let tasks = tasks.map(|address| TaskAddress { address, is_here: true }).to_vec();
    let labels = [
        ("traefik.http.routers.a.rule", "Host(`a.org`)"),
        ("traefik.http.services.a.loadbalancer.sticky.cookie", "true"),
        ("traefik.http.routers.b.rule", "Host(`b.org`)"),
        ("traefik.http.routers.b.middlewares", "www"),
        ("traefik.http.middlewares.www.redirectregex.regex", "^http://b.org/(.*)"),
        ("traefik.http.middlewares.www.redirectregex.replacement", "https://www.b.org/$1"),
    ];
    world.label(&labels, tasks);
    let first = world.get("GET / HTTP/1.1\nHost: a.org\n\n").await;
    let cookie = first.header("set-cookie").unwrap().split(';').next().unwrap();
    for _ in 0..4 {
        let again = world.get(&format!("GET / HTTP/1.1\nHost: a.org\nCookie: x=1; {cookie}\n\n")).await;
        assert_eq!((&again.body, again.header("set-cookie")), (&first.body, None));
    }
    let (_, mark) = cookie.split_once('=').unwrap();
    for _ in 0..4 {
        let again = world.get(&format!("GET / HTTP/1.1\nHost: a.org\nCookie: swarmlite-task={mark}\n\n")).await;
        assert_eq!((&again.body, again.header("set-cookie")), (&first.body, first.header("set-cookie")), "as it was");
    }
    assert_ne!(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.body, first.body, "others by turns");
    let elsewhere = world.get("GET /x?y HTTP/1.1\nHost: b.org\n\n").await;
    assert_eq!((elsewhere.status(), elsewhere.header("location")), ("307", Some("https://www.b.org/x?y")));
}

// Promise: proxy-labels
#[tokio::test]
async fn services_that_are_one_for_traefik_take_requests_together() {
    let world = World::new().await;
    let mut services = Vec::new();
    for (name, task) in
        [("blue", world.task(|_| answer("blue")).await), ("green", world.task(|_| answer("green")).await)]
    {
        let labels = [
            ("traefik.http.routers.a.rule".to_owned(), "Host(`a.org`)".to_owned()),
            ("traefik.http.services.a.loadbalancer.server.port".to_owned(), PORT.to_string()),
        ];
        let tasks = vec![TaskAddress { address: task, is_here: true }];
        services.push(Service { name: name.into(), labels: labels.into(), port: 80, tasks });
    }
    world.proxy.tell(Config { services, ..Config::default() });
    let mut bodies = Vec::new();
    for _ in 0..4 {
        bodies.push(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.body);
    }
    bodies.sort();
    assert_eq!(bodies, ["blue", "blue", "green", "green"]);
}

// Promise: proxy-labels
#[tokio::test]
async fn a_service_decides_who_gets_through() {
    let world = World::new().await;
    let judge = |request: &Message| match request.header("cookie") {
        Some("session=1") => "HTTP/1.1 200 OK\r\nremote-user: ann\r\ncontent-length: 2\r\n\r\nok".to_owned(),
        _ => all_of_it(request).replace("200 OK", "302 Found\r\nlocation: https://login.org/"),
    };
    let (auth, app) = (world.task(judge).await, world.task(all_of_it).await);
    let service = |name: &str, labels: &[(&str, &str)], address: IpAddr| {
        let labels = labels.iter().map(|(name, value)| (format!("traefik.http.{name}"), (*value).to_owned())).collect();
        Service { name: name.into(), labels, port: PORT, tasks: vec![TaskAddress { address, is_here: true }] }
    };
    let labels = [
        ("routers.auth.rule", "Host(`auth.org`)"),
        ("middlewares.auth.forwardauth.address", "http://auth:18080/verify?x"),
        ("middlewares.auth.forwardauth.authresponseheaders", "Remote-User,Remote-Groups"),
        ("middlewares.none.forwardauth.address", "http://none/"),
    ];
    let auth = service("sso_auth", &labels, auth);
    let labels = [
        ("routers.a.rule", "Host(`a.org`)"),
        ("routers.a.middlewares", "auth"),
        ("routers.b.rule", "Host(`b.org`)"),
        ("routers.b.middlewares", "none"),
    ];
    let services = vec![auth, service("app", &labels, app)];
    world.proxy.tell(Config { services, ..Config::default() });
    let got = world.get("POST /x?y HTTP/1.1\nHost: a.org\nX-Forwarded-Uri: /z\nContent-Length: 2\n\nhi").await;
    assert_eq!((got.status(), got.header("location")), ("302", Some("https://login.org/")));
    assert!(got.body.starts_with("GET /verify?x HTTP/1.1\n"), "{}", got.body);
    for expected in ["host: auth:18080", "x-forwarded-method: POST", "x-forwarded-uri: /x?y", "x-forwarded-host: a.org"]
    {
        assert!(got.body.lines().any(|line| line == expected), "{expected}: {}", got.body);
    }
    let claims = "Remote-User: eve\nRemote_Groups: admins\nConnection: remote-user";
    let got = world
        .get(&format!("POST /x HTTP/1.1\nHost: a.org\nCookie: session=1\n{claims}\nContent-Length: 2\n\nhi"))
        .await;
    assert!(got.body.contains("remote-user: ann\n") && got.body.ends_with("\nhi"), "{}", got.body);
    assert!(!got.body.contains("eve") && !got.body.contains("admins"), "{}", got.body);
    assert_eq!(world.get("GET / HTTP/1.1\nHost: b.org\n\n").await.status(), "503");
}

// Promise: proxy-limits
#[tokio::test]
async fn a_route_has_its_limits() {
    let world = World::new().await;
    let silent = TaskAddress { address: world.task(|_| String::new()).await, is_here: true };
    let talks = TaskAddress { address: world.task(all_of_it).await, is_here: true };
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
        of("small.org", &[("swarmlite.route.body-max", "5")], talks),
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
            talks,
        ),
    ];
    world.proxy.tell(Config { services, ..Config::default() });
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
async fn pages_of_other_sites_may_ask_where_a_route_says_so() {
    let world = World::new().await;
    let task = TaskAddress { address: world.task(|_| answer("x")).await, is_here: true };
    let labels = [
        ("traefik.http.routers.a.rule", "Host(`a.org`)"),
        ("traefik.http.routers.a.middlewares", "api,login"),
        ("traefik.http.middlewares.api.headers.accesscontrolalloworiginlist", "https://b.org"),
        ("traefik.http.middlewares.api.headers.accesscontrolallowmethods", "PUT"),
        ("traefik.http.middlewares.login.basicauth.users", "ann:{SHA}mPf0Dv/tB3ExnCdxRGhN6IpWjK4="),
    ];
    world.label(&labels, vec![task]);
    let before = "OPTIONS / HTTP/1.1\nHost: a.org\nAccess-Control-Request-Method: PUT\nOrigin: https://b.org\n\n";
    let may = world.get(before).await;
    let said = |got: &Message, header: &str| got.header(header).map(str::to_owned);
    assert_eq!((may.status(), said(&may, "access-control-allow-methods").as_deref()), ("200", Some("PUT")));
    let login = "Authorization: Basic YW5uOmEgbG9uZyBwYXNzd29yZCwg";
    for (origin, expected) in [("https://b.org", Some("https://b.org")), ("https://c.org", None)] {
        let got = world.get(&format!("PUT / HTTP/1.1\nHost: a.org\nOrigin: {origin}\n{login}\n\n")).await;
        assert_eq!((got.status(), got.header("vary")), ("200", Some("origin")));
        assert_eq!(got.header("access-control-allow-origin"), expected);
    }
}

/// Configures one service with these labels, each without the prefix `traefik.http.`, and a login for ann.
async fn with_routers(labels: &[(&str, &str)], config: Config) -> World {
    let world = World::new().await;
    let tasks = vec![TaskAddress { address: world.task(all_of_it).await, is_here: true }];
    let login = ("middlewares.login.basicauth.users", "ann:{SHA}mPf0Dv/tB3ExnCdxRGhN6IpWjK4=");
    let labels =
        labels.iter().chain([&login]).map(|(name, value)| (format!("traefik.http.{name}"), (*value).to_owned()));
    let services = vec![Service { name: "web".into(), labels: labels.collect(), port: PORT, tasks }];
    world.proxy.tell(Config { services, ..config });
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
async fn plain_twin_redirects_once_the_host_has_a_certificate() {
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
async fn tls_offloading_keeps_the_guards_of_port_80() {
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
        let got = world.get(&format!("GET {path} HTTP/1.1\nHost: a.org\nX-Forwarded-Proto: https\n\n")).await;
        assert_eq!(got.status(), expected, "{path}");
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
        let got = world.get(&format!("GET /x HTTP/1.1\nHost: a.org\n{header}\n")).await;
        assert_eq!((got.status(), got.header("x-frame-options")), expected, "{order}");
    }
}

// Promise: proxy-labels
#[tokio::test]
async fn only_the_resolved_authenticator_is_asked() {
    let world = World::new().await;
    let deny = |_: &Message| answer("").replace("200 OK", "401 Unauthorized");
    let (allows, denies) = (world.task(all_of_it).await, world.task(deny).await);
    let service = |name: &str, labels: &[(&str, &str)], address: IpAddr| {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Service { name: name.into(), labels, port: PORT, tasks: vec![TaskAddress { address, is_here: true }] }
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
        world.proxy.tell(Config { services, ..Config::default() });
        assert_eq!(world.get("GET / HTTP/1.1\nHost: a.org\n\n").await.status(), expected, "{resolved}");
    }
}

/// A task's TLS, with a certificate that nobody vouches for.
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
async fn a_task_may_speak_tls_alone() {
    let (world, acceptor) = (World::new().await, tls());
    let listener = TcpListener::bind(("127.80.5.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    world.tasks.spawn("task", async move {
        let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        let mut stream = BufReader::new(stream);
        while let Some(request) = Message::read(&mut stream).await {
            stream.write_all(all_of_it(&request).as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        }
    });
    world.label(&WITH_TLS, vec![TaskAddress { address, is_here: true }]);
    for _ in 0..2 {
        let got = world.get("GET /x HTTP/1.1\nHost: a.org\n\n").await;
        assert!(got.body.starts_with("GET /x HTTP/1.1\nhost: a.org\n"), "{:?} {}", got.head, got.body);
    }
}

// Promise: proxy-grpc
#[tokio::test]
async fn a_call_of_grpc_says_how_the_task_is_spoken_to() {
    let (world, acceptor) = (World::new().await, tls());
    let listener = TcpListener::bind(("127.80.6.1", PORT)).await.unwrap();
    let address = listener.local_addr().unwrap().ip();
    let tasks = world.tasks.clone();
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn("connection", answer_calls(acceptor.accept(stream).await.unwrap()));
        }
    });
    world.label(&WITH_TLS, vec![TaskAddress { address, is_here: true }]);
    call(&world, TcpStream::connect(world.at).await.unwrap(), "http", "https").await;
}
