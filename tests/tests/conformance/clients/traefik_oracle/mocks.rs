//! Mocks for the tests that compare Swarmlite's proxy with Traefik: backend servers, an HTTP client, and the Docker API
//! from which Traefik reads labels. All are on the loopback interface.

use super::generate::Probe;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use routes::Labels;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use seams::Clock as _;
use seams::real::{OsRand, SystemClock};
use serde_json::{Value, json};
use std::error::Error;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(super) type Fallible<T> = Result<T, Box<dyn Error>>;

/// Serves HTTP on a free port until the test's runtime ends, and returns the port.
async fn serve(
    respond: impl Fn(&Request<Incoming>) -> http::Result<Response<String>> + Clone + Send + 'static,
) -> Fallible<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let respond = respond.clone();
            let service = hyper::service::service_fn(move |request| {
                std::future::ready(respond(&request).map(|response| response.map(Full::<Bytes>::from)))
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok(port)
}

fn header<'a>(request: &'a Request<Incoming>, name: &str) -> &'a str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Starts a backend that describes each request in the `x-served` response header, and returns its port.
pub(super) async fn task(name: &'static str) -> Fallible<u16> {
    serve(move |request| {
        let path = routes::normal_path(request.uri().path()).unwrap_or_default();
        // When `stripprefix` removes the whole path, the proxy leaves `/` and Traefik 3 leaves an empty path. If
        // `addprefix` runs next, the two paths differ by a trailing slash. Ignore that slash.
        let path = path.trim_end_matches('/');
        let (user, login) = (header(request, "x-user"), header(request, "authorization"));
        Response::builder().header("x-served", format!("{name} {path} user={user} login={login};")).body(String::new())
    })
    .await
}

/// Starts a backend that describes each request in an HTML page, and returns its port. It responds to `/status/N` with
/// status code N, and to `/large` with a page that is large enough to be compressed.
pub(super) async fn site(name: &'static str, with_tls: bool) -> Fallible<u16> {
    let port = serve(move |request| {
        let path = request.uri().path();
        // The `.html` paths are error pages. Omit `x-user` from them, because the test does not compare the headers
        // that the proxies send when they fetch an error page.
        let user = if path.ends_with(".html") { "" } else { header(request, "x-user") };
        let padding = " ".repeat(if path == "/large" { 5000 } else { 0 });
        let response = Response::builder().status(path.strip_prefix("/status/").unwrap_or("200"));
        response.header("content-type", "text/html").body(format!("page {name}{padding} {path} {user}"))
    })
    .await?;
    if with_tls { terminate_tls(port).await } else { Ok(port) }
}

/// Starts a server that terminates TLS and forwards the plaintext to port `target`. Returns the server's port.
async fn terminate_tls(target: u16) -> Fallible<u16> {
    let pem = certificate("task.test")?.into_bytes();
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![CertificateDer::from_pem_slice(&pem)?], PrivateKeyDer::from_pem_slice(&pem)?)?;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let (mut client, mut task) =
                    (handshake.await?, TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await?);
                tokio::io::copy_bidirectional(&mut client, &mut task).await
            });
        }
    });
    Ok(port)
}

/// Returns a self-signed certificate followed by its key.
pub(super) fn certificate(name: &str) -> Fallible<String> {
    Ok(ca::self_signed(name, SystemClock.unix_now(), &OsRand)?)
}

/// Starts a forward-auth service that approves requests with a token, except those for `/admin`. Returns its port.
pub(super) async fn authenticator() -> Fallible<u16> {
    serve(|request| {
        let approves = header(request, "x-token") == "ok" && !header(request, "x-forwarded-uri").starts_with("/admin");
        Response::builder().status(if approves { 200 } else { 401 }).header("x-user", "ann").body(String::new())
    })
    .await
}

/// Serves the part of the Docker API that Traefik's Swarm provider uses, and returns the port. Each service has one
/// task at 127.0.0.1.
pub(super) async fn docker_api(services: watch::Receiver<Vec<(&'static str, Labels)>>) -> Fallible<u16> {
    serve(move |request| {
        let service = |(name, labels): &(&str, Labels)| {
            let spec = json!({"Name": name, "Labels": labels, "EndpointSpec": {"Mode": "vip"}});
            json!({"ID": name, "Spec": spec, "Endpoint": {"VirtualIPs": [{"NetworkID": "net", "Addr": "127.0.0.1/8"}]}})
        };
        let attachments = json!([{"Network": {"ID": "net"}, "Addresses": ["127.0.0.1/8"]}]);
        let body = match request.uri().path().rsplit('/').next() {
            Some("services") => services.borrow().iter().map(service).collect::<Value>(),
            Some("networks") => json!([{"Id": "net", "Name": "net"}]),
            Some("tasks") => {
                json!([{"ID": "task", "Slot": 1, "Status": {"State": "running"}, "NetworksAttachments": attachments}])
            }
            _ => json!({"ApiVersion": "1.47"}),
        };
        Response::builder()
            .header("api-version", "1.47")
            .header("content-type", "application/json")
            .body(body.to_string())
    })
    .await
}

/// The outcome of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) status: u16,
    /// The backend's `x-served` header, if the request reached a backend.
    pub(super) served: Option<String>,
}

/// A connection to a proxy.
pub(super) struct Client(SendRequest<Empty<Bytes>>);

impl Client {
    pub(super) async fn connect(port: u16, with_tls: bool) -> Fallible<Client> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        stream.set_nodelay(true)?;
        if !with_tls {
            return Client::over(stream).await;
        }
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions()?.dangerous();
        let config = config.with_custom_certificate_verifier(Arc::new(AnyCertificate)).with_no_client_auth();
        // Connect by IP address, which sends no server name (SNI), so that one connection works for all hosts.
        let name = ServerName::from(Ipv4Addr::LOCALHOST);
        Client::over(tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await?).await
    }

    async fn over(
        stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
    ) -> Fallible<Client> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Client(sender))
    }

    pub(super) async fn send(&mut self, probe: &Probe) -> Fallible<Reply> {
        let request = Request::builder().method(probe.method).uri(probe.target).header("host", probe.host);
        let request = probe.headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        self.0.ready().await?;
        let (head, body) = self.0.send_request(request.body(Empty::new())?).await?.into_parts();
        body.collect().await?;
        let served = head.headers.get("x-served").map(|value| value.to_str()).transpose()?.map(str::to_owned);
        Ok(Reply { status: head.status.as_u16(), served })
    }
}

/// A verifier that accepts any certificate, because both proxies present a self-signed one that is generated at
/// startup.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        rustls::crypto::ring::default_provider().signature_verification_algorithms.supported_schemes()
    }
}
