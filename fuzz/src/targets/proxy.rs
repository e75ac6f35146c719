//! Fuzzes a client connection of the HTTP proxy with raw bytes. The network and the backends are in memory.

use super::http::{exchange, paused_runtime};
use super::sealed::FixedRand;
use super::{InputRunner, Target, ensure, texts};
use ::proxy::{Config, EntryPoint, Proxy, Service, TaskAddress};
use async_trait::async_trait;
use http::request::Parts;
use http::uri::Authority;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use seams::real::SystemClock;
use seams::{BoxStream, DatagramSocket, Listener, Net, Tasks, ThreadPerCore};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::sync::mpsc;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));
/// The task that serves `a.org`.
const WEB: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// The task that serves `a.org/admin`.
const ADMIN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
const PIPE_BYTES: usize = 16 * 1024;

pub(super) const TARGET: Target = Target {
    name: "proxy",
    about: "HTTP/1 requests through the proxy: request lines, hosts, paths, headers, framing",
    corpus: || {
        texts(&[
            "GET / HTTP/1.1\r\nHost: a.org\r\n\r\n",
            "GET /admin/users?page=2 HTTP/1.1\r\nHost: A.org:80\r\nConnection: close\r\n\r\n",
            "GET /x/../%61dmin//y HTTP/1.1\r\nHost: a.org\r\nX-Forwarded-For: 198.51.100.1\r\n\r\n",
            "GET http://a.org/x/./y HTTP/1.1\r\nHost: a.org\r\nConnection: x\r\nX: 1\r\n\r\n",
            "GET /search?q=\"a\" HTTP/1.0\r\nHost: a.org\r\n\r\n",
            "POST /x HTTP/1.1\r\nHost: a.org\r\nContent-Length: 5\r\n\r\nhelloHEAD /admin HTTP/1.1\r\nHost: a.org\r\n\r\n",
            "PUT /x HTTP/1.1\r\nHost: a.org\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
        ])
    },
    dictionary: &[
        b"\r\n",
        b"\r\n\r\n",
        b"\n",
        b" ",
        b"\"",
        b"%",
        b"%00",
        b"%2e",
        b"%2f",
        b"/..",
        b"//",
        b"\\",
        b";",
        b"?",
        b"#",
        b"*",
        b"@",
        b"/admin",
        b"CONNECT ",
        b"OPTIONS ",
        b"Host: b.org\r\n",
        b"Content-Length: 5\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"ffffffffffffffff\r\n",
        b"Expect: 100-continue\r\n",
        b"Connection: upgrade\r\nUpgrade: websocket\r\n",
        b"Connection: host, x-forwarded-for\r\n",
        b"X-Forwarded-For: 198.51.100.1\r\n",
    ],
    bytes_max: 2048,
    start,
};

/// A network in which every address is a backend that records its requests and responds with 200.
struct Backends {
    requests: Arc<Mutex<Vec<(IpAddr, Parts)>>>,
    tasks: Tasks,
}

/// Accepts the connections that the fuzz target sends through a channel.
struct ChannelListener(tokio::sync::Mutex<mpsc::UnboundedReceiver<BoxStream>>);

fn start() -> InputRunner {
    let (runtime, tasks, corpus) = (paused_runtime(), Tasks::new(), (TARGET.corpus)());
    let backends = Arc::new(Backends { requests: Arc::default(), tasks: tasks.clone() });
    let (connections, accepted) = mpsc::unbounded_channel::<BoxStream>();
    runtime.block_on(async {
        let proxy =
            Proxy::new(backends.clone(), 443, ThreadPerCore::default(), Arc::new(SystemClock), &*FixedRand::new(1));
        let proxy = proxy.expect("failed to create the proxy");
        let services = vec![service("web", "a.org", WEB), service("admin", "a.org/admin", ADMIN)];
        proxy.configure(Config { services, ..Config::default() });
        let listener = Box::new(ChannelListener(accepted.into()));
        tasks.spawn("proxy", async move { proxy.serve(EntryPoint { listener, port: 80, with_tls: false }).await });
    });
    Box::new(move |input| {
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        connections.send(Box::new(server)).map_err(|_| "the proxy no longer accepts connections")?;
        let reply = runtime.block_on(exchange(client, input));
        let requests = std::mem::take(&mut *backends.requests.lock());
        ensure(!requests.is_empty() || !corpus.iter().any(|valid| valid == input), || {
            format!("a valid request reached no backend: {}", reply.escape_ascii())
        })?;
        ensure(reply.is_empty() || reply.starts_with(b"HTTP/1.") || input.starts_with(b"PRI * HTTP/2.0"), || {
            format!("the response is not HTTP: {}", reply.escape_ascii())
        })?;
        requests.iter().try_for_each(|(backend, request)| check_request(*backend, request))
    })
}

fn service(name: &str, route: &str, address: IpAddr) -> Service {
    let labels = [("swarmlite.route".to_owned(), route.to_owned())].into();
    Service { name: name.into(), labels, port: 8080, tasks: vec![TaskAddress { address, is_local: true }] }
}

/// Checks that the proxy routed a request to the correct backend, and that `X-Forwarded-For` is the real client
/// address.
fn check_request(backend: IpAddr, request: &Parts) -> Result<(), String> {
    let describe = |problem: &str| format!("{backend} received a request with {problem}: {request:?}");
    let values = |name: &str| -> Vec<&str> {
        request.headers.get_all(name).iter().map(|value| value.to_str().unwrap_or_default()).collect()
    };
    let is_routed = |host: Authority| host.host().trim_end_matches('.').eq_ignore_ascii_case("a.org");
    let has_routed_host = matches!(values("host")[..], [host] if host.parse().is_ok_and(is_routed));
    ensure(has_routed_host, || describe("another host"))?;
    ensure(values("x-forwarded-for") == [CLIENT.to_string()], || describe("a forged client address"))?;
    let path = request.uri.path();
    ensure(!path.split('/').any(|segment| matches!(segment, "." | "..")), || describe("a dot segment"))?;
    let path = ::routes::normal_path(path).ok_or_else(|| describe("an invalid path"))?;
    let is_admin = path == "/admin" || path.starts_with("/admin/");
    ensure(backend == if is_admin { ADMIN } else { WEB }, || describe("the path of another route"))
}

// === impl Backends ===

#[async_trait]
impl Net for Backends {
    async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        let requests = Arc::clone(&self.requests);
        let respond = service_fn(move |request: Request<Incoming>| {
            let (head, body) = request.into_parts();
            requests.lock().push((to.ip(), head));
            async move { body.collect().await.map(|_| Response::new(String::from("ok"))) }
        });
        self.tasks.spawn("backend", async move {
            // The proxy aborts the connection if the client's body is malformed.
            let _aborted = http1::Builder::new().serve_connection(TokioIo::new(server), respond).await;
        });
        Ok(Box::new(client))
    }

    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn bind_udp(&self, _: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

// === impl ChannelListener ===

#[async_trait]
impl Listener for ChannelListener {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        let stream = self.0.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
        Ok((stream, SocketAddr::new(CLIENT, 50_000)))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 80))
    }
}
