//! Tests of how the proxy tells a lost host from a slow task. They use an in-memory network and virtual time.

use crate::{Message, PORT, send_request, service};
use async_trait::async_trait;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use model::testing::id;
use parking_lot::Mutex;
use seams::real::{OsRand, SystemClock};
use seams::{BoxStream, Clock, DatagramSocket, Listener, Net, Tasks, ThreadPerCore};
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_proxy::{Config, EntryPoint, Pem, Proxy, ServiceDetails, TaskDetails};
use tokio::io::{AsyncWriteExt as _, BufReader, copy_bidirectional, duplex};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsConnector;

const ROUTER: &str = "traefik.http.routers.a.rule=Host(`a.org`)\ntraefik.http.routers.a.entrypoints=web";
const HTTP2: &str = "traefik.http.services.a.loadbalancer.server.scheme=h2c";
const STICKY: &str = "traefik.http.services.a.loadbalancer.sticky.cookie.name=task";
const GET: &str = "GET / HTTP/1.1\nHost: a.org\n\n";
const POST: &str = "POST / HTTP/1.1\nHost: a.org\nContent-Length: 0\n\n";
const SECOND: Duration = Duration::from_secs(1);
const PIPE_BYTES: usize = 16 << 10;

/// A simulated task. It responds with its index.
#[derive(Clone, Default)]
struct Task {
    node: u64,
    is_canary: bool,
    /// Whether all packets to and from the task vanish.
    is_lost: bool,
    /// Whether the application's port ignores connection attempts, as with a full accept queue.
    is_queue_full: bool,
    /// Whether closed ports ignore connection attempts.
    has_firewall: bool,
    round_trip: Duration,
    response_time: Duration,
    requests: usize,
    connection_attempts: usize,
    /// The number of those attempts that went to the application's port.
    application_attempts: usize,
}

/// The network of the tasks. The last byte of an address is the task's index.
#[derive(Clone)]
struct TaskNet {
    state: Arc<Mutex<Vec<Task>>>,
    background: Tasks,
}

struct ChannelListener(tokio::sync::Mutex<mpsc::UnboundedReceiver<BoxStream>>);

struct World {
    proxy: Arc<Proxy>,
    net: TaskNet,
    clients: mpsc::UnboundedSender<BoxStream>,
}

impl TaskNet {
    fn change(&self, index: usize, change: impl FnOnce(&mut Task)) -> Task {
        let mut tasks = self.state.lock();
        change(&mut tasks[index]);
        tasks[index].clone()
    }

    /// Serves one connection, and returns the proxy's end. Once the task is lost, the connection stays open and silent.
    fn serve(&self, index: usize) -> BoxStream {
        let ((proxy_end, mut near), (mut far, task_end)) = (duplex(PIPE_BYTES), duplex(PIPE_BYTES));
        let state = Arc::clone(&self.state);
        self.background.spawn("link", async move {
            let mut copying = std::pin::pin!(copy_bidirectional(&mut near, &mut far));
            let _closed = std::future::poll_fn(|cx| {
                let is_lost = state.lock()[index].is_lost;
                if is_lost { std::task::Poll::Pending } else { copying.as_mut().poll(cx) }
            })
            .await;
        });
        let net = self.clone();
        let respond = service_fn(move |_: Request<Incoming>| {
            let delay = net.change(index, |task| task.requests += 1).response_time;
            async move {
                sleep(delay).await;
                Ok::<_, Infallible>(Response::new(index.to_string()))
            }
        });
        self.background.spawn("task", async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            let _closed = builder.serve_connection(TokioIo::new(task_end), respond).await;
        });
        Box::new(proxy_end)
    }
}

#[async_trait]
impl Net for TaskNet {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let IpAddr::V4(address) = to.ip() else { return Err(io::ErrorKind::Unsupported.into()) };
        let (index, is_open) = (usize::from(address.octets()[3]), to.port() == PORT);
        let mut task = self.change(index, |task| {
            task.connection_attempts += 1;
            task.application_attempts += usize::from(is_open);
        });
        while task.is_lost || (is_open && task.is_queue_full) || (!is_open && task.has_firewall) {
            // TCP retransmits the SYN.
            sleep(SECOND).await;
            task = self.change(index, |_| {});
        }
        sleep(task.round_trip).await;
        if is_open { Ok(self.serve(index)) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
    }

    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn bind_udp(&self, _: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[async_trait]
impl Listener for ChannelListener {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        let Some(stream) = self.0.lock().await.recv().await else { return pending().await };
        Ok((stream, SocketAddr::from(([192, 0, 2, 7], 50_000))))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from(([192, 0, 2, 1], 80)))
    }
}

impl World {
    /// Starts a proxy for one task on each of `nodes`. The first task counts as local, so an idle proxy prefers it.
    fn new(nodes: &[u64], labels: &str) -> World {
        let tasks = nodes.iter().map(|node| Task { node: *node, ..Task::default() }).collect();
        let net = TaskNet { state: Arc::new(Mutex::new(tasks)), background: Tasks::new() };
        let proxy = Proxy::new(Arc::new(net.clone()), 443, ThreadPerCore::default(), Arc::new(SystemClock), &OsRand);
        let (proxy, (clients, accepted)) = (Arc::new(proxy.unwrap()), mpsc::unbounded_channel::<BoxStream>());
        let (serving, listener) = (Arc::clone(&proxy), Box::new(ChannelListener(accepted.into())));
        let entry_point = EntryPoint { listener, port: 80, with_tls: false };
        net.background.spawn("proxy", async move { serving.serve(entry_point).await });
        let world = World { proxy, net, clients };
        world.configure(labels, &(0..nodes.len()).collect::<Vec<_>>());
        world
    }

    /// Routes to the tasks with these indexes. Canaries get no share of the traffic.
    fn configure(&self, labels: &str, indexes: &[usize]) {
        let address = |index: &usize| IpAddr::from([10, 0, 0, u8::try_from(*index).unwrap()]);
        let addresses: Vec<IpAddr> = indexes.iter().map(address).collect();
        let mut web = service("web", &format!("{ROUTER}\n{labels}"), &addresses);
        web.tasks.iter_mut().skip(1).for_each(|task| task.is_local = false);
        let tasks = indexes.iter().map(|index| {
            let Task { node, is_canary, .. } = self.task(*index);
            TaskDetails { id: id(*index as u64), is_canary, node: Some(id(node)) }
        });
        let details = ServiceDetails { id: id(1), tasks: tasks.collect(), canary_percent: 0 };
        let details = [("web".to_owned(), details)].into();
        self.proxy.configure(Config { services: vec![web], details, ..Config::default() });
    }

    fn task(&self, index: usize) -> Task {
        self.net.change(index, |_| {})
    }

    /// Changes a task after a delay.
    async fn change_after(&self, delay: Duration, index: usize, change: impl FnOnce(&mut Task)) {
        sleep(delay).await;
        self.net.change(index, change);
    }

    /// Sends a request, and returns the response with its latency.
    async fn send(&self, request: &str) -> (Message, Duration) {
        let ((client, server), started) = (duplex(PIPE_BYTES), Instant::now());
        assert!(self.clients.send(Box::new(server)).is_ok());
        (send_request(&mut BufReader::new(client), request).await, started.elapsed())
    }

    /// Asserts that the task with this index responds within `limit`.
    async fn expect(&self, request: &str, index: usize, limit: Duration) {
        let (response, latency) = self.send(request).await;
        assert_eq!(response.body, index.to_string());
        assert!(latency <= limit, "{latency:?}");
    }
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn overdue_connection_moves_to_another_node() {
    let world = World::new(&[1, 1, 1, 2], "");
    for index in 0..3 {
        world.net.change(index, |task| task.is_lost = true);
    }
    world.expect(POST, 3, SECOND / 3).await;
    assert_eq!(world.task(1).connection_attempts + world.task(2).connection_attempts, 0);
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn lost_task_is_avoided_until_it_answers() {
    let world = World::new(&[1, 2], "");
    world.net.change(0, |task| task.is_lost = true);
    world.expect(GET, 1, SECOND / 3).await;
    // A second request shows the proxy that the task keeps its connections open.
    world.expect(GET, 1, SECOND / 100).await;
    for _ in 0..50 {
        world.expect(POST, 1, SECOND / 100).await;
        sleep(SECOND / 5).await;
    }
    world.net.change(0, |task| task.is_lost = false);
    sleep(3 * SECOND).await;
    world.expect(GET, 0, SECOND / 100).await;
    sleep(3 * SECOND).await;
    let attempts = world.task(0).connection_attempts;
    sleep(60 * SECOND).await;
    assert_eq!(world.task(0).connection_attempts, attempts, "an idle task is not probed");
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn get_on_a_pooled_connection_survives_a_lost_host() {
    for labels in ["", HTTP2] {
        let world = World::new(&[1, 2], labels);
        world.expect(GET, 0, SECOND).await;
        world.change_after(SECOND / 20, 0, |task| task.is_lost = true).await;
        world.expect(GET, 1, SECOND * 7 / 10).await;
    }
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn long_request_moves_to_a_task_of_the_current_configuration() {
    let world = World::new(&[1, 2, 3], "");
    world.configure("", &[0, 1]);
    world.net.change(0, |task| task.response_time = 60 * SECOND);
    let losing = async {
        sleep(10 * SECOND).await;
        world.configure("", &[0, 2]);
        world.net.change(0, |task| task.is_lost = true);
    };
    tokio::join!(world.expect(GET, 2, 11 * SECOND), losing);
    assert_eq!(world.task(1).connection_attempts, 0);
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn request_that_is_not_safe_is_never_repeated() {
    for request in [POST, "GET / HTTP/1.1\nHost: a.org\nContent-Length: 1\n\nx"] {
        let world = World::new(&[1, 2], "swarmlite.route.timeout=20000ms");
        world.net.change(0, |task| task.response_time = 2 * SECOND);
        let losing = world.change_after(SECOND, 0, |task| task.is_lost = true);
        let ((response, _), ()) = tokio::join!(world.send(request), losing);
        assert_eq!((response.status(), world.task(0).requests, world.task(1).requests), ("504", 1, 0));
    }
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn slow_task_is_not_mistaken_for_a_lost_one() {
    let cases: [fn(&mut Task); 4] = [
        |_| {},
        |task| task.is_queue_full = true,
        |task| task.has_firewall = true,
        |task| task.round_trip += Duration::from_millis(200),
    ];
    for (round_trip, change) in [0, 200].into_iter().flat_map(|millis| cases.map(|change| (millis, change))) {
        let world = World::new(&[1, 2], "");
        world
            .net
            .change(0, |task| (task.response_time, task.round_trip) = (30 * SECOND, Duration::from_millis(round_trip)));
        tokio::join!(world.expect(GET, 0, 31 * SECOND), world.change_after(SECOND, 0, change));
        assert_eq!(world.task(1).connection_attempts, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_share_their_probes() {
    let world = World::new(&[1], "");
    world.net.change(0, |task| task.response_time = 10 * SECOND);
    futures::future::join_all((0..100).map(|_| world.expect(GET, 0, 11 * SECOND))).await;
    let probes = world.task(0).connection_attempts - 100;
    assert!((1..=40).contains(&probes), "{probes}");
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn request_waits_for_its_task_while_no_other_connects() {
    for nodes in [&[1][..], &[1, 2][..]] {
        let world = World::new(nodes, "");
        world.net.state.lock().iter_mut().skip(1).for_each(|task| task.is_lost = true);
        world.net.change(0, |task| task.response_time = 20 * SECOND);
        tokio::join!(
            world.expect(GET, 0, 21 * SECOND),
            world.change_after(SECOND, 0, |task| task.is_lost = true),
            world.change_after(15 * SECOND, 0, |task| task.is_lost = false),
        );
        assert_eq!(world.task(0).requests, 1);
    }
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn only_a_lost_host_overrides_sessions_and_canaries() {
    for is_sticky in [true, false] {
        let labels = if is_sticky { STICKY } else { "" };
        let world = World::new(&[1, 2], labels);
        world.net.change(1, |task| task.is_canary = !is_sticky);
        world.configure(labels, &[0, 1]);
        let (first, _) = world.send(GET).await;
        let cookie = first.header("set-cookie").and_then(|cookie| cookie.split(';').next()).unwrap_or("a=b");
        let request = format!("GET / HTTP/1.1\nHost: a.org\nCookie: {cookie}\n\n");
        // Wait until the pooled connection has expired.
        world.change_after(5 * SECOND, 0, |task| task.is_queue_full = true).await;
        let accepting = world.change_after(SECOND * 9 / 10, 0, |task| task.is_queue_full = false);
        tokio::join!(world.expect(&request, 0, 2 * SECOND), accepting);
        world.change_after(5 * SECOND, 0, |task| task.is_lost = true).await;
        world.expect(&request, 1, SECOND * 7 / 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn overloaded_service_gets_no_storm_of_connections() {
    let world = World::new(&[1, 2, 3, 4], "");
    world.net.state.lock().iter_mut().for_each(|task| task.is_queue_full = true);
    let wave = |count: usize| futures::future::join_all((0..count).map(|_| world.send(GET)));
    let later = async {
        sleep(SECOND * 3 / 10).await;
        wave(20).await
    };
    let recovering = async {
        sleep(SECOND * 9 / 10).await;
        world.net.state.lock().iter_mut().for_each(|task| task.is_queue_full = false);
    };
    let (first, second, ()) = tokio::join!(wave(4), later, recovering);
    assert!(first.iter().chain(&second).all(|(response, _)| response.status() == "200"));
    // Only the first four requests may try every task.
    let attempts: usize = (0..4).map(|index| world.task(index).application_attempts).sum();
    assert!(attempts <= 4 * 4 + 20, "{attempts}");
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn auth_request_survives_a_lost_host() {
    let world = World::new(&[1, 2, 3], "");
    let labels = format!(
        "{ROUTER}
        swarmlite.route.authenticator.gate=gate
        traefik.http.routers.a.middlewares=sso
        traefik.http.middlewares.sso.forwardauth.address=http://gate:{PORT}/
        swarmlite.route.authenticator.gate=gate"
    );
    let addresses = [0u8, 1, 2].map(|index| IpAddr::from([10, 0, 0, index]));
    let services = vec![service("gate", "", &addresses[..2]), service("web", &labels, &addresses[2..])];
    world.proxy.configure(Config { services, ..Config::default() });
    world.net.change(0, |task| task.response_time = 60 * SECOND);
    tokio::join!(world.expect(POST, 2, 2 * SECOND), world.change_after(SECOND, 0, |task| task.is_lost = true));
    assert_eq!([0, 1, 2].map(|index| world.task(index).requests), [1, 1, 1]);
}

// Promise: proxy-failover
#[tokio::test(start_paused = true)]
async fn tcp_connection_avoids_a_lost_host() {
    let world = World::new(&[1, 2], "");
    let labels = "traefik.tcp.routers.db.rule=HostSNI(`db.org`)\ntraefik.tcp.routers.db.tls=true";
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let services = vec![service("db", labels, &[0u8, 1].map(|index| IpAddr::from([10, 0, 0, index])))];
    let certificates = vec![Pem(ca::self_signed("db.org", clock.unix_now(), &OsRand).unwrap())];
    world.proxy.configure(Config { services, certificates, ..Config::default() });
    world.net.change(0, |task| task.is_lost = true);

    let (clients, accepted) = mpsc::unbounded_channel::<BoxStream>();
    let (serving, listener) = (Arc::clone(&world.proxy), Box::new(ChannelListener(accepted.into())));
    let entry_point = EntryPoint { listener, port: 443, with_tls: true };
    world.net.background.spawn("TLS entry point", async move { serving.serve(entry_point).await });
    let ((client, server), started) = (duplex(PIPE_BYTES), Instant::now());
    assert!(clients.send(Box::new(server)).is_ok());
    let connector = TlsConnector::from(ca::unverified_web_config(clock, b"http/1.1").unwrap());
    let stream = connector.connect("db.org".to_owned().try_into().unwrap(), client).await.unwrap();
    assert_eq!(send_request(&mut BufReader::new(stream), GET).await.body, "1");
    assert!(started.elapsed() <= SECOND / 3, "{:?}", started.elapsed());
    assert_eq!(world.task(0).application_attempts, 1);
}

// Promise: proxy-flow-control
#[tokio::test(start_paused = true)]
async fn http2_client_that_answers_no_ping_is_dropped_only_after_its_response() {
    let world = World::new(&[1], "");
    world.net.change(0, |task| task.response_time = 300 * SECOND);
    let (mut client, server) = duplex(PIPE_BYTES);
    assert!(world.clients.send(Box::new(server)).is_ok());
    // The preface, an empty SETTINGS frame, and the HEADERS frame of `GET http://a.org/`.
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    client.write_all(b"\0\0\x0a\x01\x05\0\0\0\x01\x82\x86\x84\x01\x05a.org").await.unwrap();
    let mut received = Vec::new();
    tokio::time::timeout(3600 * SECOND, tokio::io::copy(&mut client, &mut received)).await.unwrap().unwrap();
    let last_data_frame = [0, 0, 1, 0, 1, 0, 0, 0, 1, b'0'];
    assert!(received.windows(10).any(|frame| frame == last_data_frame), "{received:?}");
}
