//! Tests external access to a node: join tokens with a use limit or expiry, the API on a TCP port with the unmodified
//! `docker` CLI, and the dashboard.
//!
//! A test named `attack_N_*` covers attack N in `docs/internals/security.md`.

use crate::support::{self, Host, state};
use api::{JoinOptions, Swarm as _, SwarmError};
use model::{CustomJoinToken, Role, Timestamp};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use seams::{Disk as _, Net as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;
use swarmlite_node::{ApiAccess, ApiTcp, DaemonConfig, DashboardTcp, EngineChoice, daemon};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;

/// Creates a join token as the API does, and returns its text.
async fn token(host: &Host, id: &str, uses: Option<u32>, expires_at: Option<Timestamp>) -> String {
    let mut cluster = model::Cluster::clone(state(host).await.cluster().expect("a cluster"));
    let text = format!("{}-{id:0>25}", cluster.join_tokens.worker.rsplit_once('-').expect("a token").0);
    let made = CustomJoinToken {
        role: Role::Worker,
        digest: ca::token_digest(&text),
        created_at: Timestamp(1),
        expires_at,
        uses_left: uses,
        labels: [("zone".to_owned(), id.to_owned())].into(),
        root_digest: text.split('-').nth(2).expect("a digest").to_owned(),
    };
    cluster.security.tokens.insert(id.into(), made);
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(cluster);
    host.store().propose(tx).await.expect("written");
    text
}

async fn join(host: &Host, manager: &Host, token: &str) -> Result<(), SwarmError> {
    let options = JoinOptions {
        remote_addrs: vec![format!("{}:2377", manager.ip)],
        join_token: token.to_owned(),
        ..Default::default()
    };
    host.node().join(options).await
}

// Promise: join-token
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_enforces_limits_and_sets_labels() {
    let mut hosts = support::cluster(1, 0).await;
    let manager = hosts.remove(0);
    // A new leader writes a key for encrypted networks to the cluster object. That write also prunes expired tokens.
    // Wait for it, so that it cannot remove the expired token created below.
    let has_key = async || state(&manager).await.cluster()?.tunnel_keys.keys.first().map(drop);
    support::until("the leader to have made its first key", has_key).await;
    let (mut one, mut two) = (Host::start(240, 2).await, Host::start(240, 3).await);
    let single = token(&manager, "single", Some(1), None).await;
    join(&one, &manager, &single).await.expect("the first use");
    let node = state(&manager).await.node(&one.id()).expect("the node").spec.clone();
    assert_eq!((node.role, node.labels.get("zone").map(String::as_str)), (Role::Worker, Some("single")));
    let error = join(&two, &manager, &single).await.expect_err("there is no second use").to_string();
    assert!(error.contains("the join token has no uses left"), "{error}");
    let expired = token(&manager, "over", None, Some(Timestamp(2))).await;
    let error = join(&two, &manager, &expired).await.expect_err("the token has expired").to_string();
    assert!(error.contains("the join token has expired"), "{error}");
    // The error for a mistyped token.
    let wrong = single.replace("single", "simple");
    let error = join(&two, &manager, &wrong).await.expect_err("the token is invalid").to_string();
    assert!(error.contains("A valid join token is necessary to join this cluster"), "{error}");
    assert_eq!(state(&manager).await.nodes().len(), 2, "no other node has joined");
    one.halt().await;
    two.halt().await;
}

/// An operator's certificates, in the files that dockerd and docker expect.
struct Pki {
    dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Pki {
    async fn new() -> Pki {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "an operator's authority");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        let pki = Pki { dir: tempfile::tempdir().expect("a directory"), issuer: Issuer::new(params, key) };
        pki.write("ca.pem", pem).await;
        pki
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn write(&self, name: &str, text: String) {
        seams::real::FileDisk.write_atomic(&self.path(name), text.into(), 0o600).await.expect("written");
    }

    /// Writes `NAME.pem` and `NAME.key`.
    async fn sign(&self, name: &str, unit: &str, address: &str) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec![address.to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        self.write(&format!("{name}.pem"), params.signed_by(&key, &self.issuer).expect("signed").pem()).await;
        self.write(&format!("{name}.key"), key.serialize_pem()).await;
    }
}

/// Runs the `docker` CLI against the port. Returns whether it succeeded, and its output.
async fn docker(pki: &Pki, host: &str, user: &str, args: &str) -> (bool, String) {
    let file = |name: String| pki.path(&name).display().to_string();
    let run = tokio::process::Command::new("docker")
        .args(["-H", host, "--tlsverify", "--tlscacert", &file("ca.pem".into())])
        .args(["--tlscert", &file(format!("{user}.pem")), "--tlskey", &file(format!("{user}.key"))])
        .args(args.split_whitespace())
        .env("DOCKER_CONFIG", "/nonexistent")
        .output();
    let output = tokio::time::timeout(Duration::from_secs(60), run).await.expect("in time");
    let output = output.expect("this test needs the docker CLI: install Debian's docker.io, or run `cargo xtask test`");
    let text = [output.stdout, output.stderr].map(|b| String::from_utf8_lossy(&b).into_owned()).concat();
    (output.status.success(), text)
}

fn config(dir: &Path, ip: &str, access: ApiAccess) -> DaemonConfig {
    DaemonConfig {
        data_dir: dir.join("data"),
        raft_reserve_bytes: 0,
        socket: dir.join("api.sock"),
        access,
        health_addr: None,
        listen_addr: format!("{ip}:2377"),
        advertise_addr: String::new(),
        gossip_port: 7946,
        data_path_port: 4789,
        hostname: Some("door".into()),
        generic: Vec::new(),
        engine: EngineChoice::Embedded,
    }
}

/// Runs a daemon, runs `driver` once the daemon is ready, and stops the daemon afterward.
async fn with_daemon(config: DaemonConfig, driver: impl Future<Output = ()>) {
    let (stop, stopped) = oneshot::channel::<()>();
    let (ready_tx, ready) = oneshot::channel();
    let when_ready = move || ready_tx.send(()).expect("the test waits");
    let running = daemon::run(config, when_ready, async { stopped.await.expect("a stop signal") });
    let driver = async {
        ready.await.expect("the daemon runs");
        driver.await;
        stop.send(()).expect("the daemon runs");
    };
    let (ran, ()) = tokio::join!(running, driver);
    ran.expect("it stops cleanly");
}

// Promise: api-tcp
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires the docker CLI"]
async fn attack_29_tcp_api_requires_a_client_certificate() {
    let (ip, dir) = (support::ip(251, 1), tempfile::tempdir().expect("a directory"));
    let ip = ip.as_str();
    let (pki, foreign_pki) = (Pki::new().await, Pki::new().await);
    pki.sign("server", "", ip).await;
    pki.sign("admin", "ops", "admin").await;
    pki.sign("viewer", "swarmlite-viewer", "viewer").await;
    foreign_pki.sign("admin", "ops", "admin").await;
    let tcp = ApiTcp {
        addr: format!("{ip}:2376").parse().expect("an address"),
        ca: pki.path("ca.pem"),
        cert: pki.path("server.pem"),
        key: pki.path("server.key"),
    };
    let access = ApiAccess { tcp: Some(tcp), ..ApiAccess::default() };
    with_daemon(config(dir.path(), ip, access), async {
        let host = format!("tcp://{ip}:2376");
        for (user, args, works, part) in [
            ("admin", format!("swarm init --advertise-addr {ip}"), true, "Swarm initialized"),
            ("admin", "service create --detach --no-resolve-image --name web nginx:1".into(), true, ""),
            ("admin", "swarm join-token -q worker".into(), true, "SWMTKN-1-"),
            ("viewer", "node ls".into(), true, "Leader"),
            ("viewer", "service ls".into(), true, "web"),
            ("viewer", "service rm web".into(), false, "permission denied"),
            ("viewer", "service logs web".into(), false, "permission denied"),
            // A viewer's view of the swarm contains no tokens.
            ("viewer", "swarm join-token -q manager".into(), true, "\n"),
            ("admin", "service rm web".into(), true, "web"),
        ] {
            let (worked, text) = docker(&pki, &host, user, &args).await;
            assert!(worked == works && text.contains(part), "{user}: {args}: {text}");
            assert!(user == "admin" || !text.contains("SWMTKN"), "{user}: {args}: {text}");
        }
        // A certificate from another CA, and no certificate.
        let foreign = tokio::process::Command::new("docker")
            .args(["-H", &host, "--tlsverify", "--tlscacert", &pki.path("ca.pem").display().to_string()])
            .args(["--tlscert", &foreign_pki.path("admin.pem").display().to_string()])
            .args(["--tlskey", &foreign_pki.path("admin.key").display().to_string(), "node", "ls"])
            .env("DOCKER_CONFIG", "/nonexistent")
            .output();
        let foreign = foreign.await.expect("it runs");
        assert!(!foreign.status.success() && foreign.stdout.is_empty(), "{foreign:?}");
        let plain =
            tokio::process::Command::new("docker").args(["-H", &host, "node", "ls"]).output().await.expect("it runs");
        assert!(!plain.status.success() && plain.stdout.is_empty(), "{plain:?}");
    })
    .await;
}

/// Sends a browser's request to the dashboard.
async fn send_request(pki: &Pki, addr: SocketAddr, head: &str) -> impl AsyncRead + Unpin {
    let roots = seams::real::FileDisk.read(&pki.path("ca.pem")).await.expect("readable").expect("ca.pem exists");
    let config = ca::web_client_config(&roots, Arc::new(seams::real::SystemClock)).expect("a valid CA");
    let stream = seams::real::TokioNet.connect(addr).await.expect("a port");
    let name = addr.ip().to_string().try_into().expect("an address");
    let mut stream = TlsConnector::from(config).connect(name, stream).await.expect("TLS");
    let request = format!("{head}\r\nHost: {addr}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

/// Sends a request, and returns the status and the whole response.
async fn browse(pki: &Pki, addr: SocketAddr, head: &str) -> (u16, String) {
    let mut stream = send_request(pki, addr, head).await;
    let mut text = Vec::new();
    // Some servers close without a TLS close_notify.
    let _end = stream.read_to_end(&mut text).await;
    let text = String::from_utf8_lossy(&text).into_owned();
    let status = text.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, text)
}

// Promise: dashboard-login, dashboard-door
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dashboard_requires_an_unrevoked_login() {
    let (ip, dir) = (support::ip(251, 4), tempfile::tempdir().expect("a directory"));
    let ip = ip.as_str();
    let pki = Pki::new().await;
    pki.sign("server", "", ip).await;
    pki.sign("eve", "swarmlite-viewer", "eve").await;
    let addr: SocketAddr = format!("{ip}:8377").parse().expect("an address");
    let dashboard =
        DashboardTcp { addr, ca: Some(pki.path("ca.pem")), cert: pki.path("server.pem"), key: pki.path("server.key") };
    let access = ApiAccess { dashboard: Some(dashboard), ..ApiAccess::default() };
    with_daemon(config(dir.path(), ip, access), async {
        let socket = format!("unix://{}", dir.path().join("api.sock").display());
        let call_socket = async |method: &str, path: &str, body: &str| {
            let run = tokio::process::Command::new("curl")
                .args(["--silent", "--unix-socket", socket.trim_start_matches("unix://"), "--request", method])
                .args(["--header", "content-type: application/json", "--data", body, &format!("http://x{path}")])
                .output();
            String::from_utf8_lossy(&run.await.expect("this test needs curl").stdout).into_owned()
        };
        call_socket("POST", "/swarm/init", &format!("{{\"AdvertiseAddr\":\"{ip}\"}}")).await;
        let made = call_socket("POST", "/swarmlite/logins", "{\"Name\":\"ann\",\"Viewer\":true}").await;
        let login = made.split('"').find(|token| token.starts_with("SWMWEB-")).unwrap_or_else(|| panic!("{made}"));
        let with = |head: &str, token: &str| format!("{head} HTTP/1.1\r\nAuthorization: Bearer {token}");
        let (status, text) = browse(&pki, addr, "GET / HTTP/1.1").await;
        assert!(status == 200 && text.contains("require-trusted-types-for"), "{text}");
        for (head, status, part) in [
            (with("POST /enter", login), 200, "\"Name\":\"ann\""),
            (with("POST /enter", "SWMWEB-1-x"), 401, "sign-in failed"),
            (with("POST /enter", ""), 401, "sign-in failed"),
            (with("GET /api/nodes", login), 200, "door"),
            (with("GET /api/nodes", "certificate"), 401, "sign in again"),
            ("GET /api/nodes HTTP/1.1".to_owned(), 401, "sign in again"),
            (with("POST /api/swarmlite/backup", login), 403, "requires administrator access"),
            (with("GET /api/nodes", login) + "\r\nOrigin: https://evil.example", 403, "cross-origin"),
        ] {
            let (actual, text) = browse(&pki, addr, &head).await;
            assert!(actual == status && text.contains(part), "{head}: {text}");
        }
        // A client with a certificate sends an empty token.
        let file = |name: &str| pki.path(name).display().to_string();
        let output = tokio::process::Command::new("curl")
            .args(["--silent", "--cacert", &file("ca.pem"), "--cert", &file("eve.pem"), "--key", &file("eve.key")])
            .args(["--request", "POST", "--header", "authorization: Bearer ", &format!("https://{addr}/enter")])
            .output();
        let output = String::from_utf8_lossy(&output.await.expect("this test needs curl").stdout).into_owned();
        assert!(output.contains("\"Name\":\"eve\"") && output.contains("\"Viewer\":true"), "{output}");
        // Revoking the login ends its open streams.
        let follow = with("GET /api/swarmlite/watch", login);
        let mut following = send_request(&pki, addr, &follow).await;
        let mut seen = Vec::new();
        let ending = async {
            while !String::from_utf8_lossy(&seen).contains("\"All\":true") {
                assert!(
                    following.read_buf(&mut seen).await.expect("readable") > 0,
                    "the stream ended before its first message"
                );
            }
            call_socket("DELETE", "/swarmlite/logins/ann", "").await;
            let _end = following.read_to_end(&mut seen).await;
        };
        tokio::time::timeout(Duration::from_secs(20), ending).await.expect("revoking the login ends the stream");
        assert_eq!(browse(&pki, addr, &follow).await.0, 401);
    })
    .await;
}

#[tokio::test]
async fn attack_29_invalid_tls_files_prevent_startup() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::new().await;
    let ip = support::ip(251, 2);
    pki.sign("server", "", &ip).await;
    pki.sign("other", "", &ip).await;
    for (ca, cert, key, part) in [
        ("none.pem", "server.pem", "server.key", "no such file"),
        ("ca.pem", "server.key", "server.key", "server.key for TLS: it holds no certificate"),
        ("ca.pem", "server.pem", "other.key", "other.key for TLS: private key and certificate do not belong together"),
        ("server.key", "server.pem", "server.key", "server.key for TLS: it holds no certificate"),
    ] {
        let addr = format!("{ip}:2376").parse().expect("an address");
        let tcp = ApiTcp { addr, ca: pki.path(ca), cert: pki.path(cert), key: pki.path(key) };
        let config = config(dir.path(), &ip, ApiAccess { tcp: Some(tcp), ..ApiAccess::default() });
        let socket = config.socket.clone();
        let error =
            daemon::run(config, || panic!("started"), std::future::pending()).await.expect_err("refused").to_string();
        assert!(error.contains(part), "{error}");
        assert!(!socket.exists(), "{part}");
    }
}

#[tokio::test]
async fn unusable_state_leaves_no_socket() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(dir.path(), &support::ip(251, 3), ApiAccess::default());
    let socket = config.socket.clone();
    let node_json = config.data_dir.join("node.json");
    seams::real::FileDisk.write_atomic(&node_json, "noise".into(), 0o600).await.expect("written");
    let error = daemon::run(config, || panic!("started"), std::future::pending()).await.expect_err("refused");
    assert!(error.to_string().contains("data encryption keys are missing"), "{error}");
    assert!(!socket.exists(), "a failed start leaves no socket");
}
