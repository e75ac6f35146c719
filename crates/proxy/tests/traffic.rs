//! Tests of the proxy's request metrics, access log and canary traffic split. Also tests that a request wakes a
//! sleeping service (a service that is scaled to zero).

use crate::{Message, PORT, TestProxy, ok_response, send_request, service};
use model::ServiceTraffic;
use model::testing::id;
use network::frames;
use std::net::IpAddr;
use std::time::Duration;
use swarmlite_proxy::process::{AccessLogReader, ProxyCommand, ProxyProcess, handshake, ports, watch_traffic};
use swarmlite_proxy::{AccessLogQuery, Config, ServiceDetails, TaskDetails};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::mpsc;
use tokio::time::timeout;

const GET: &str = "GET /x?secret HTTP/1.1\nHost: a.org\n\n";
const ROUTER: &str = "traefik.http.routers.a.rule=Host(`a.org`)";

/// Configures the router `a`. The first task has the ID 1, and the second is a canary with the ID 2.
fn config(labels: &str, addresses: &[IpAddr], canary_percent: u8) -> Config {
    let tasks = vec![
        TaskDetails { id: id(1), is_canary: false, node: None },
        TaskDetails { id: id(2), is_canary: true, node: None },
    ];
    Config {
        services: vec![service("web", &format!("{ROUTER}\n{labels}"), addresses)],
        details: [("web".into(), ServiceDetails { id: id(1), tasks, canary_percent })].into(),
        access_log: true,
        ..Config::default()
    }
}

fn traffic(world: &TestProxy) -> ServiceTraffic {
    world.proxy.take_traffic().services.into_values().next().unwrap_or_default()
}

// Promise: proxy-metrics
#[tokio::test]
async fn errors_count_once_for_their_route_and_task() {
    let world = TestProxy::new().await;
    let good = world.spawn_backend(|_| ok_response("")).await;
    let failing = world.spawn_backend(|_| "HTTP/1.1 500 Error\r\ncontent-length: 0\r\n\r\n".into()).await;
    let invalid = world.spawn_backend(|_| "nonsense\r\n\r\n".into()).await;
    let silent = world.spawn_backend(|_| String::new()).await;
    for (labels, canary, percent, status) in [
        ("", failing, 0, "200"),
        ("", failing, 100, "500"),
        ("", invalid, 100, "502"),
        ("swarmlite.route.timeout=1000ms", silent, 100, "504"),
    ] {
        world.proxy.configure(config(labels, &[good, canary], percent));
        assert_eq!(world.get(GET).await.status(), status);
    }
    let ServiceTraffic { routes, tasks, .. } = traffic(&world);
    let counts: Vec<_> = routes.values().chain(tasks.values()).map(|all| (all.requests, all.errors)).collect();
    assert_eq!(counts, [(4, 3), (1, 0), (3, 3)]);
    assert!(traffic(&world).routes.values().all(|counts| counts.requests == 0));
    let log = world.proxy.read_access_log(&AccessLogQuery::default()).entries;
    assert_eq!(log.iter().map(|entry| entry.status).collect::<Vec<_>>(), [200, 500, 502, 504]);
    assert_eq!((&*log[0].path, &*log[0].service, &*log[0].route, log[0].backend), ("/x", "web", "a", Some(good)));
}

// Promise: proxy-metrics
#[tokio::test]
async fn abandoned_upload_is_not_an_error_of_the_task() {
    let world = TestProxy::new().await;
    let silent = world.spawn_backend(|_| String::new()).await;
    world.proxy.configure(config("swarmlite.route.timeout=1000ms", &[silent], 0));
    for (rest, status, expected) in [
        ("Content-Length: 5\n\nhe", "504", 0),
        ("Transfer-Encoding: chunked\n\n2\nhe\nnonsense\n", "502", 0),
        ("Content-Length: 5\n\nhello", "504", 1),
    ] {
        assert_eq!(world.get(&format!("POST / HTTP/1.1\nHost: a.org\n{rest}")).await.status(), status, "{rest}");
        assert_eq!(traffic(&world).tasks.values().map(|counts| counts.errors).sum::<u64>(), expected, "{rest}");
    }
}

// Promise: proxy-wake
#[tokio::test]
async fn shared_route_wakes_the_service_that_can_sleep() {
    let world = TestProxy::new().await;
    let port = "traefik.http.services.a.loadbalancer.server.port=18080";
    let mut config = config(port, &[], 0);
    let labels = format!("{ROUTER}\n{port}\nswarmlite.route.wake=true");
    config.services.push(service("green", &labels, &[]));
    config.details.insert("green".into(), ServiceDetails { id: id(2), tasks: Vec::new(), canary_percent: 0 });
    world.proxy.configure(config.clone());
    let starting = async {
        world.proxy.request_waiting().await;
        assert_eq!(world.proxy.take_traffic().services[&config.details["green"].id].waiting, 1);
        config.services[1] = service("green", &labels, &[world.spawn_backend(|_| ok_response("awake")).await]);
        world.proxy.configure(config);
    };
    tokio::join!(async { assert_eq!(world.get(GET).await.body, "awake") }, starting);
}

#[tokio::test]
async fn waiting_request_follows_a_new_port_but_no_new_middleware() {
    let port = "traefik.http.services.a.loadbalancer.server.port";
    let restriction = "traefik.http.routers.a.middlewares=office
        traefik.http.middlewares.office.ipallowlist.sourcerange=192.0.2.0/24";
    for (labels, expected) in [("", "200"), (restriction, "503")] {
        let world = TestProxy::new().await;
        let task = world.spawn_backend(|_| ok_response("new")).await;
        world.proxy.configure(config(&format!("{port}=81"), &[], 0));
        let updating = async {
            world.proxy.request_waiting().await;
            world.proxy.configure(config(&format!("{port}={PORT}\n{labels}"), &[task], 0));
        };
        assert_eq!(tokio::join!(world.get(GET), updating).0.status(), expected);
    }
}

fn sticky(tasks: &[IpAddr], canary_percent: u8) -> Config {
    config("traefik.http.services.a.loadbalancer.sticky.cookie.name=task", tasks, canary_percent)
}

/// Sends a request with the cookie, stores the cookie that the proxy sets, and returns the response body.
async fn visit(world: &TestProxy, cookie: &mut String) -> String {
    let response = world.get(&format!("GET / HTTP/1.1\nHost: a.org\nCookie: {cookie}\n\n")).await;
    if let Some(set) = response.header("set-cookie") {
        set.split(';').next().unwrap().clone_into(cookie);
    }
    response.body
}

// Promise: canary-share
#[tokio::test]
async fn sticky_sessions_follow_the_canary_share() {
    let world = TestProxy::new().await;
    let tasks = [world.spawn_backend(|_| ok_response("old")).await, world.spawn_backend(|_| ok_response("new")).await];
    let mut cookies = vec![String::new(); 100];
    for (percent, expected) in [(0, 0..=0), (50, 20..=80), (100, 100..=100), (0, 0..=0)] {
        world.proxy.configure(sticky(&tasks, percent));
        let mut on_canary = 0;
        for cookie in &mut cookies {
            let version = visit(&world, cookie).await;
            assert_eq!(visit(&world, cookie).await, version, "a session keeps its version");
            on_canary += usize::from(version == "new");
        }
        assert!(expected.contains(&on_canary), "{percent}%: {on_canary}");
    }
}

#[tokio::test]
async fn keyed_cookie_continues_a_session_on_every_proxy() {
    let (world, other) = (TestProxy::new().await, TestProxy::new().await);
    let tasks = [world.spawn_backend(|_| ok_response("one")).await, world.spawn_backend(|_| ok_response("two")).await];
    let mut config = sticky(&tasks, 0);
    config.details.get_mut("web").unwrap().tasks[1].is_canary = false;
    [&world, &other].iter().for_each(|world| world.proxy.configure(config.clone()));
    let mut cookie = String::new();
    let task = visit(&world, &mut cookie).await;
    for world in [&world, &world, &other, &other] {
        assert_eq!(visit(world, &mut cookie).await, task);
    }
}

// Promise: canary-outcome
#[tokio::test]
async fn response_that_breaks_off_is_an_error() {
    let (world, address) = (TestProxy::new().await, IpAddr::from([127, 80, 48, 1]));
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    world.proxy.configure(config("", &[address], 0));
    for (rest, expected) in [
        ("content-length: 2\r\n\r\nok", 0),
        ("content-length: 4\r\n\r\nok", 1),
        ("transfer-encoding: chunked\r\n\r\n2\r\nok\r\n", 1),
    ] {
        let mut client = TcpStream::connect(world.http_address).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: a.org\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut task = BufReader::new(listener.accept().await.unwrap().0);
        Message::read(&mut task).await.unwrap();
        task.write_all(format!("HTTP/1.1 200 OK\r\nconnection: close\r\n{rest}").as_bytes()).await.unwrap();
        drop(task);
        client.read_to_end(&mut Vec::new()).await.unwrap();
        let ServiceTraffic { routes, tasks, .. } = traffic(&world);
        let counts: Vec<_> = routes.values().chain(tasks.values()).map(|all| (all.requests, all.errors)).collect();
        assert_eq!(counts, [(1, expected); 2], "{rest}");
    }
}

// Promise: canary-outcome
#[tokio::test]
async fn hanging_head_or_body_is_reported_before_it_ends() {
    let world = TestProxy::new().await;
    let no_head = world.spawn_backend(|_| String::new()).await;
    let no_body = world.spawn_backend(|_| "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nok".into()).await;
    for task in [no_head, no_body] {
        world.proxy.configure(config("", &[task], 0));
        let mut client = TcpStream::connect(world.http_address).await.unwrap();
        client.write_all(GET.as_bytes()).await.unwrap();
        let stalled = async {
            while !traffic(&world).tasks.values().any(|counts| counts.stalled[0] == 1) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(Duration::from_secs(30), stalled).await.unwrap();
    }
}

// Promise: rollout-requests
#[tokio::test]
async fn connections_to_a_removed_task_close_once_they_are_idle() {
    let (world, address) = (TestProxy::new().await, IpAddr::from([127, 80, 48, 2]));
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    world.route(0, &[address]);
    let serving = async {
        let mut task = BufReader::new(listener.accept().await.unwrap().0);
        Message::read(&mut task).await.unwrap();
        world.route(0, &[]);
        task.write_all(ok_response("late").as_bytes()).await.unwrap();
        // An idle connection would otherwise stay in the pool for at least a second.
        assert!(timeout(Duration::from_millis(950), Message::read(&mut task)).await.unwrap().is_none());
    };
    assert_eq!(tokio::join!(world.get(GET), serving).0.body, "late");
}

#[tokio::test]
async fn upgraded_connection_stays_in_flight() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(|_| "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n".into()).await;
    let limit = "traefik.http.routers.a.middlewares=one\ntraefik.http.middlewares.one.inflightreq.amount=1";
    world.proxy.configure(config(limit, &[task], 0));
    let mut stream = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    let upgrade = "GET / HTTP/1.1\nHost: a.org\nConnection: upgrade\nUpgrade: x\n\n";
    assert_eq!(send_request(&mut stream, upgrade).await.status(), "101");
    // Discard the metrics so far, so that the upgraded connection is open throughout the next sample.
    traffic(&world);
    assert_eq!(world.get(GET).await.status(), "429");
    let sample = world.proxy.take_traffic();
    let in_flight = sample.services.values().next().unwrap().routes["a"].in_flight_micros;
    assert!(in_flight.abs_diff(sample.interval_micros) <= 1, "{sample:?}");
}

// Promise: proxy-wake
#[tokio::test]
async fn only_authenticated_requests_wake_a_service() {
    let world = TestProxy::new().await;
    let labels = "swarmlite.route.wake=true
        swarmlite.route.timeout=1000ms
        traefik.http.routers.a.middlewares=login
        traefik.http.middlewares.login.basicauth.users=ann:{SHA}mPf0Dv/tB3ExnCdxRGhN6IpWjK4=";
    world.proxy.configure(config(labels, &[], 0));
    assert_eq!(world.get(GET).await.status(), "401");
    let rejected = traffic(&world);
    assert_eq!((rejected.waiting, rejected.routes["a"].requests, rejected.routes["a"].in_flight_micros), (0, 1, 0));
    let starting = async {
        world.proxy.request_waiting().await;
        assert_eq!(traffic(&world).waiting, 1);
        let address = IpAddr::from([127, 80, 36, 1]);
        world.proxy.configure(config(labels, &[address], 0));
        // Start listening only after the route's response timeout has elapsed. The time that a request waits for a task
        // must not count toward that timeout.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        let listener = TcpListener::bind((address, PORT)).await.unwrap();
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        Message::read(&mut stream).await.unwrap();
        stream.write_all(ok_response("awake").as_bytes()).await.unwrap();
    };
    let request = "GET / HTTP/1.1\nHost: a.org\nAuthorization: Basic YW5uOmEgbG9uZyBwYXNzd29yZCwg\n\n";
    tokio::join!(async { assert_eq!(world.get(request).await.body, "awake") }, starting);
    let served = traffic(&world);
    assert_eq!((served.waiting, served.tasks.values().map(|counts| counts.errors).max()), (0, Some(0)));
}

// Promise: proxy-metrics
#[tokio::test]
async fn one_daemon_at_a_time_receives_the_traffic() {
    let (directory, port, tasks) = (tempfile::tempdir().unwrap(), ports::open(0).unwrap(), seams::Tasks::new());
    let socket = directory.path().join("proxy.sock");
    let process = ProxyProcess {
        name: "test".into(),
        https_port: 443,
        ports: vec![ports::duplicate(&port).unwrap()],
        control: UnixListener::bind(&socket).unwrap().into_std().unwrap(),
        former: None,
        config: config("swarmlite.route.wake=true", &[], 0),
    };
    let serving = tasks.spawn("proxy", async { process.serve(Box::pin(std::future::pending())).await.unwrap() });
    let (sender, mut samples) = mpsc::unbounded_channel();
    let daemons = [0, 1].map(|daemon: usize| {
        let (socket, sender) = (socket.clone(), sender.clone());
        tasks.spawn("daemon", async move {
            let _ended = watch_traffic(&socket, |sample| drop(sender.send((daemon, sample)))).await;
        })
    });
    let mut next = async || {
        let (daemon, sample) = timeout(Duration::from_secs(30), samples.recv()).await.unwrap().unwrap();
        (daemon, sample.services.values().map(|traffic| traffic.waiting).sum::<u64>())
    };
    let mut client = TcpStream::connect(("127.0.0.1", ports::number(&port).unwrap())).await.unwrap();
    client.write_all(GET.as_bytes()).await.unwrap();
    let (first, _) = next().await;
    assert_eq!(next().await, (first, 1));
    daemons[first].abort();
    while next().await != (1 - first, 1) {}
    drop(client);
    while next().await.1 > 0 {}
    let log = AccessLogReader::new(socket.clone()).read(AccessLogQuery::default()).await.unwrap();
    assert_eq!(log.entries[0].status, 499);
    frames::write(&mut handshake(&socket).await.unwrap().0, &ProxyCommand::Leave).await.unwrap();
    serving.await.unwrap();
}
