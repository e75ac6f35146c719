//! Tests of ordering and renewal against an in-memory ACME server. The server issues certificates without a challenge
//! and can suggest renewal windows.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use instant_acme::CertificateIdentifier;
use model::{AcmePolicy, Timestamp, testing};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair, SerialNumber,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use seams::real::OsRand;
use seams::{BoxStream, Clock, DatagramSocket, Env, Listener, MemoryDisk, Net, Tasks};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::{LocalStore, StoreClient as _, Transaction};
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

const DAY: Duration = Duration::from_secs(24 * 3600);
const URL: &str = "https://localhost";
/// The certificate lifetime, and the start and end of the suggested renewal window, in days since issuance.
const LIFETIME_DAYS: u32 = 90;
const WINDOW: (u32, u32) = (40, 42);
/// The day of a simulated revocation. From that day on, the server suggests immediate renewal of every certificate that
/// it issued on an earlier day.
const REVOKED: u32 = 50;

/// A wall clock that follows tokio's paused clock.
#[derive(Clone)]
struct VirtualClock(Instant);

#[derive(Clone)]
struct FakeAcmeServer(Arc<Shared>);

struct Shared {
    time: VirtualClock,
    /// Whether the server supports renewal information (ARI).
    supports_ari: bool,
    tls: TlsAcceptor,
    tasks: Tasks,
    issuer: Issuer<'static, KeyPair>,
    state: Mutex<ServerState>,
}

#[derive(Default)]
struct ServerState {
    orders: Vec<Order>,
    /// The number of renewal information requests.
    ari_requests: usize,
    /// The number of orders rejected as `alreadyReplaced`.
    rejected: usize,
    outage: Option<Outage>,
    /// The times, in seconds, at which the path with the outage was requested.
    attempts: Vec<u64>,
}

/// An outage: the server responds with an error to the first `responses` requests for `path`.
#[derive(Debug, Clone, Copy)]
struct Outage {
    path: &'static str,
    responses: usize,
    status: u16,
    retry_after: Option<&'static str>,
    body: &'static str,
}

struct Order {
    /// The day of the order.
    at: u32,
    replaces: Option<String>,
    /// The certificate and its ID.
    issued: Option<(String, String)>,
}

// === impl VirtualClock ===

impl VirtualClock {
    fn days(&self) -> u32 {
        u32::try_from(self.0.elapsed().as_secs() / DAY.as_secs()).unwrap()
    }
}

impl Clock for VirtualClock {
    fn unix_now(&self) -> Duration {
        DAY * 20_000 + self.0.elapsed()
    }
}

// === impl FakeAcmeServer ===

impl FakeAcmeServer {
    /// Creates the server and returns it with its TLS certificate.
    fn new(time: VirtualClock, supports_ari: bool) -> (FakeAcmeServer, String) {
        let pem = ca::self_signed("localhost", time.unix_now(), &OsRand).unwrap();
        let key = CertifiedKey::clone(&ca::WebCertificate::parse(pem.as_bytes()).unwrap().key);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config =
            rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let config = config.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = Issuer::new(params, KeyPair::generate().unwrap());
        let (tls, tasks, state) = (TlsAcceptor::from(Arc::new(config)), Tasks::new(), Mutex::default());
        (FakeAcmeServer(Arc::new(Shared { time, supports_ari, tls, tasks, issuer, state })), pem)
    }

    async fn serve(self, stream: BoxStream) {
        let stream = TokioIo::new(self.0.tls.accept(stream).await.unwrap());
        let service = hyper::service::service_fn(move |request| self.clone().handle(request));
        hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await.unwrap();
    }

    async fn handle(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let path = request.uri().path().to_owned();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        if let Some(response) = self.outage(&path) {
            return Ok(response);
        }
        let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
        let payload = BASE64.decode(signed["payload"].as_str().unwrap_or_default()).unwrap();
        let (status, reply) = self.dispatch(&path, &serde_json::from_slice(&payload).unwrap_or_default());
        let reply = reply.as_str().map_or_else(|| reply.to_string(), str::to_owned);
        let response = Response::builder().status(status).header("replay-nonce", "n").header("retry-after", "21600");
        let order = self.0.state.lock().unwrap().orders.len();
        let location = if path == "/account" { format!("{URL}/account") } else { format!("{URL}/order/{order}") };
        Ok(response.header("location", location).body(Full::from(reply)).unwrap())
    }

    fn outage(&self, path: &str) -> Option<Response<Full<Bytes>>> {
        let mut state = self.0.state.lock().unwrap();
        let outage = state.outage.filter(|outage| path.starts_with(outage.path))?;
        state.attempts.push(self.0.time.0.elapsed().as_secs());
        let mut response = Response::builder().status(outage.status).header("replay-nonce", "n");
        if outage.status == 201 {
            response = response.header("location", format!("{URL}/order/1"));
        }
        if let Some(delay) = outage.retry_after {
            response = response.header("retry-after", delay);
        }
        (state.attempts.len() <= outage.responses).then(|| response.body(Full::from(outage.body)).unwrap())
    }

    fn dispatch(&self, path: &str, payload: &Value) -> (u16, Value) {
        let mut state = self.0.state.lock().unwrap();
        let (resource, argument) = path.trim_start_matches('/').split_once('/').unwrap_or((&path[1..], ""));
        let number = argument.parse().unwrap_or(0_usize);
        match resource {
            "dir" => {
                let mut urls = json!({"newNonce": format!("{URL}/nonce"), "newAccount": format!("{URL}/account"),
                    "newOrder": format!("{URL}/new-order")});
                if self.0.supports_ari {
                    urls["renewalInfo"] = format!("{URL}/renewal-info").into();
                }
                (200, urls)
            }
            "dns-only" => {
                let challenge = json!({"type": "dns-01", "url": URL, "token": "t", "status": "pending"});
                let identifier = json!({"type": "dns", "value": "shop.example.org"});
                (200, json!({"identifier": identifier, "status": "pending", "challenges": [challenge]}))
            }
            "nonce" => (200, Value::Null),
            "account" => (201, json!({"status": "valid"})),
            "new-order" => {
                let replaces = payload["replaces"].as_str().map(str::to_owned);
                // Reject the first replacement order as already replaced.
                if replaces.is_some() && state.rejected == 0 {
                    state.rejected += 1;
                    return (409, json!({"type": "urn:ietf:params:acme:error:alreadyReplaced", "status": 409}));
                }
                state.orders.push(Order { at: self.0.time.days(), replaces, issued: None });
                (201, self.order(&state, state.orders.len()))
            }
            "finalize" => {
                let request = BASE64.decode(payload["csr"].as_str().unwrap()).unwrap();
                state.orders[number - 1].issued = Some(self.issue(request, number));
                (200, self.order(&state, number))
            }
            "order" => (200, self.order(&state, number)),
            "certificate" => (200, state.orders[number - 1].issued.as_ref().unwrap().0.clone().into()),
            "renewal-info" => {
                state.ari_requests += 1;
                let matches = |order: &&Order| order.issued.as_ref().is_some_and(|(_, id)| id == argument);
                let issued = state.orders.iter().find(matches).expect("a certificate that this server issued").at;
                let is_revoked = issued < REVOKED && self.0.time.days() >= REVOKED;
                let (from, until) =
                    if is_revoked { (issued, issued + 1) } else { (issued + WINDOW.0, issued + WINDOW.1) };
                let date = |days: u32| {
                    let date = rcgen::date_time_ymd(1970, 1, 1) + DAY * (20_000 + days);
                    format!("{}-{:02}-{:02}T00:00:00Z", date.year(), u8::from(date.month()), date.day())
                };
                (200, json!({"suggestedWindow": {"start": date(from), "end": date(until)}}))
            }
            _ => (404, Value::Null),
        }
    }

    fn order(&self, state: &ServerState, number: usize) -> Value {
        let order = &state.orders[number - 1];
        let mut reply =
            json!({"status": "ready", "authorizations": [], "finalize": format!("{URL}/finalize/{number}")});
        if let Some(replaces) = &order.replaces {
            reply["replaces"] = replaces.as_str().into();
        }
        if order.issued.is_some() {
            reply["status"] = "valid".into();
            reply["certificate"] = format!("{URL}/certificate/{number}").into();
        }
        reply
    }

    fn issue(&self, request: Vec<u8>, number: usize) -> (String, String) {
        let mut request = CertificateSigningRequestParams::from_der(&request.into()).unwrap();
        let now = rcgen::date_time_ymd(1970, 1, 1) + self.0.time.unix_now();
        (request.params.not_before, request.params.not_after) = (now, now + DAY * LIFETIME_DAYS);
        request.params.serial_number = Some(SerialNumber::from(number as u64));
        request.params.use_authority_key_identifier_extension = true;
        let issued = request.signed_by(&self.0.issuer).unwrap();
        (issued.pem(), CertificateIdentifier::try_from(issued.der()).unwrap().to_string())
    }
}

#[async_trait::async_trait]
impl Net for FakeAcmeServer {
    async fn connect(&self, _: SocketAddr) -> io::Result<BoxStream> {
        let (client, server) = tokio::io::duplex(64 << 10);
        self.0.tasks.spawn("authority", self.clone().serve(Box::new(server)));
        Ok(Box::new(client))
    }

    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn bind_udp(&self, _: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn resolve(&self, _: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
    }
}

/// Runs the ACME client for `days` in a swarm that needs one certificate. Returns the ACME server.
async fn run_for_days(supports_ari: bool, days: u32) -> FakeAcmeServer {
    run_with_outage(supports_ari, days, None).await
}

async fn run_with_outage(supports_ari: bool, days: u32, outage: Option<Outage>) -> FakeAcmeServer {
    run_with_store(supports_ari, days, outage).await.0
}

async fn run_with_store(supports_ari: bool, days: u32, outage: Option<Outage>) -> (FakeAcmeServer, LocalStore) {
    run_during(supports_ari, outage, async |_: &LocalStore| sleep(DAY * days).await).await
}

/// Runs the ACME client until `steps` returns.
async fn run_during(
    supports_ari: bool,
    outage: Option<Outage>,
    steps: impl AsyncFnOnce(&LocalStore),
) -> (FakeAcmeServer, LocalStore) {
    let time = VirtualClock(Instant::now());
    let (server, root_pem) = FakeAcmeServer::new(time.clone(), supports_ari);
    server.0.state.lock().unwrap().outage = outage;
    let store = LocalStore::default();
    let mut cluster = testing::cluster();
    cluster.spec.policy.route_nodes = Some(Vec::new());
    let directory = format!("{URL}/dir");
    cluster.spec.policy.acme = Some(AcmePolicy { directory, email: None, root_pem: Some(root_pem) });
    let mut service = testing::service("web");
    service.spec.routes = vec!["shop.example.org".parse().unwrap()];
    let mut tx = Transaction::new(Timestamp::from_unix(time.unix_now()));
    tx.create(cluster);
    tx.create(service);
    store.propose(tx).await.unwrap();
    let net = Arc::new(server.clone());
    let seams = Env { clock: Arc::new(time), rand: Arc::new(OsRand), net, disk: Arc::new(MemoryDisk::default()) };
    tokio::select! {
        biased;
        () = swarmlite_acme::run(&store, &seams) => {}
        () = steps(&store) => {}
    }
    (server, store)
}

// Promise: certificate-suggested
#[tokio::test(start_paused = true)]
async fn certificate_is_renewed_in_suggested_window() {
    let server = run_for_days(true, 100).await;
    let state = server.0.state.lock().unwrap();
    let days: Vec<u32> = state.orders.iter().map(|order| order.at).collect();
    assert!(matches!(days[..], [0, 40..42, REVOKED, 90..92]), "{days:?}");
    let replaced: Vec<_> = state.orders.iter().map(|order| order.replaces.as_ref()).collect();
    let names: Vec<_> = state.orders.iter().map(|order| order.issued.as_ref().map(|(_, id)| id)).collect();
    assert_eq!((replaced, state.rejected), (vec![None, None, names[1], names[2]], 1));
    assert!(
        (300..=410).contains(&state.ari_requests),
        "expected about 4 requests a day; total: {}",
        state.ari_requests
    );
}

// Promise: certificate-renewed
#[tokio::test(start_paused = true)]
async fn certificate_is_renewed_in_time_without_ari() {
    let server = run_for_days(false, 70).await;
    let state = server.0.state.lock().unwrap();
    let days: Vec<u32> = state.orders.iter().map(|order| order.at).collect();
    assert!(matches!(days[..], [0, 50..=60]), "{days:?}");
    assert!(state.orders.iter().all(|order| order.replaces.is_none()) && state.ari_requests == 0);
}

#[tokio::test(start_paused = true)]
async fn server_that_offers_only_dns_triggers_the_fallback() {
    let body = r#"{"status": "pending", "authorizations": ["https://localhost/dns-only"],
        "finalize": "https://localhost/finalize/1"}"#;
    let pending = Outage { path: "/new-order", responses: usize::MAX, status: 201, retry_after: None, body };
    let (_, store) = run_with_store(false, 1, Some(pending)).await;
    let orders = format!("{:?}", store.local().cluster().unwrap().acme.orders);
    assert!(orders.contains("TLS-ALPN-01 challenge; DNS-01 also failed: a DNS-01 challenge is required"), "{orders}");
}

// Promise: certificate-failed, certificate-retry-after
#[tokio::test(start_paused = true)]
async fn corrected_setting_is_tried_at_once_unless_the_same_request_must_wait() {
    type Edit = fn(&mut model::ClusterSpec);
    let email: Edit = |spec| spec.policy.acme.as_mut().unwrap().email = Some("ops@a.org".into());
    let server: Edit = |spec| spec.policy.acme.as_mut().unwrap().directory.push_str("/other");
    let root: Edit = |spec| spec.policy.acme.as_mut().unwrap().root_pem.as_mut().unwrap().push('\n');
    let resolvers: Edit = |spec| drop(spec.labels.insert(control::acme_settings::RESOLVERS_LABEL.into(), "::1".into()));
    let unrelated: Edit = |spec| drop(spec.labels.insert("team".into(), "shop".into()));
    let body = r#"{"type": "urn:ietf:params:acme:error:malformed", "detail": "no"}"#;
    let rejected = Outage { path: "/account", responses: 1, status: 400, retry_after: None, body };
    let limited = Outage { status: 429, retry_after: Some("40000"), ..rejected };
    for (outage, expected) in [
        (rejected, [true, true, true, true, false]),
        (limited, [true, true, false, false, false]),
        (Outage { path: "/new-order", ..limited }, [false, true, false, false, false]),
    ] {
        for (at, edit) in [email, server, root, resolvers, unrelated].into_iter().enumerate() {
            let correct = async |store: &LocalStore| {
                sleep(Duration::from_secs(3)).await;
                let mut cluster = model::Cluster::clone(store.local().cluster().unwrap());
                edit(&mut cluster.spec);
                let mut tx = Transaction::new(Timestamp(1));
                tx.update(cluster);
                store.propose(tx).await.unwrap();
                sleep(Duration::from_secs(3)).await;
            };
            let (server, _) = run_during(false, Some(outage), correct).await;
            assert_eq!(server.0.state.lock().unwrap().orders.len(), usize::from(expected[at]), "edit {at}: {outage:?}");
        }
    }
}

// Promise: certificate-retry-after
#[tokio::test(start_paused = true)]
async fn next_attempt_follows_retry_after() {
    let body = r#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "Service busy; retry later."}"#;
    let busy = Outage { path: "/new-order", responses: 1, status: 503, retry_after: Some("3"), body };
    let processing = r#"{"status": "processing", "authorizations": [], "finalize": "https://localhost/finalize/1"}"#;
    for (outage, expected) in [
        (busy, &[3][..]),
        (Outage { responses: 5, ..busy }, &[3, 3, 4, 8, 16]),
        (Outage { retry_after: None, ..busy }, &[60]),
        (Outage { status: 429, retry_after: Some("40000"), ..busy }, &[40_000]),
        (Outage { status: 429, retry_after: None, ..busy }, &[3 * 3600]),
        (Outage { path: "/finalize", ..busy }, &[3]),
        (Outage { path: "/dir", retry_after: Some("20"), body: "<html>", ..busy }, &[20]),
        (Outage { path: "/nonce", retry_after: Some("20"), body: "", ..busy }, &[20]),
        (Outage { path: "/order", status: 200, retry_after: Some("900"), body: processing, ..busy }, &[900]),
    ] {
        let server = run_with_outage(false, 1, Some(outage)).await;
        let state = server.0.state.lock().unwrap();
        let delays: Vec<u64> = state.attempts.windows(2).map(|pair| pair[1] - pair[0]).take(expected.len()).collect();
        assert_eq!(delays, expected, "{outage:?}");
        assert!(matches!(&state.orders[..], [Order { issued: Some(_), .. }]), "{outage:?}");
    }
}
