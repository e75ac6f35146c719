//! A client of the Docker Engine HTTP API, over a Unix socket, SSH, TCP with mutual TLS, or loopback TCP.

mod archive;
mod hijack;
mod unix;

pub(crate) use docker_api::client::{API_VERSION, ClientError, Query, decode, escape, without_rpc_prefix};
pub(crate) use hijack::Hijacked;

use crate::local_daemon::has_local_daemon;
use crate::tls::Tls;
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use docker_api::access_socket::Preamble;
use docker_api::client::{MAX_RESPONSE_BYTES, RESPONSE_TIMEOUT, Transport, encode, request_head};
use http::request::Builder;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use provision::ssh::{Destination, InvalidDestination, Tunnel};
use seams::{BoxStream, Net, Tasks};
use serde::Serialize;
use std::error::Error as _;
use std::fmt;
use std::io::IsTerminal as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use unix::UnixDialer;

/// The daemon's default address.
pub(crate) const DEFAULT_HOST: &str = "unix:///run/swarmlite.sock";
/// How long to wait before telling the user that the daemon has not responded yet.
const SLOW_RESPONSE_NOTICE_DELAY: Duration = Duration::from_secs(5);
/// Timeout for opening a connection. The TLS handshake has a separate timeout of the same length.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request body that may be streamed.
type RequestBody = BoxBody<Bytes, std::io::Error>;

/// The address of a daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Host {
    /// A Unix socket.
    Unix(PathBuf),
    /// A Unix socket on a machine that is reached over SSH.
    Ssh(Box<Destination>),
    /// A loopback TCP port, without TLS.
    Tcp(SocketAddr),
    /// A TCP port with TLS, on any host.
    Tls {
        /// The hostname or IP address, which the server's certificate must match.
        name: String,
        /// The TCP port.
        port: u16,
    },
}

/// The error for a string that is not a valid [`Host`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidHost {
    /// A malformed `ssh://` address.
    #[error(transparent)]
    Ssh(#[from] InvalidDestination),
    /// Any other malformed address.
    #[error(
        "invalid host `{0}`: expected unix:///path/to/socket, ssh://USER@HOST or tcp://HOST:PORT \
         (remote tcp:// requires --tlsverify)"
    )]
    Syntax(String),
    /// Plain TCP to a remote host would be neither encrypted nor authenticated.
    #[error(
        "invalid host `{0}`: without --tlsverify, tcp:// is allowed only for loopback addresses (127.0.0.1, [::1], localhost) because the connection is not encrypted; use --tlsverify with the daemon's --api-addr, or use ssh://USER@HOST"
    )]
    Remote(String),
}

/// Sends requests to one daemon. Each request opens a new connection, which is cheap on the same host and
/// within an SSH tunnel. The requests with buffered responses are methods of [`Transport`].
#[derive(Clone)]
pub(crate) struct Client {
    host: Host,
    /// Present if `host` is an SSH host.
    tunnel: Option<Arc<Tunnel>>,
    unix: UnixDialer,
    tls: Option<Tls>,
    net: Arc<dyn Net>,
    tasks: Tasks,
}

/// A streamed response body.
pub(crate) struct ResponseStream {
    /// The `Content-Type`.
    pub(crate) content_type: String,
    /// Whether the daemon confirmed that it applies the filters of a request for logs.
    pub(crate) is_filtered: bool,
    body: Incoming,
    host: Host,
    operation: String,
}

// === impl Host ===

impl Host {
    /// Parses a daemon address. `tls` is whether the connection will use mutual TLS.
    pub(crate) fn parse(text: &str, tls: bool) -> Result<Host, InvalidHost> {
        let form = || InvalidHost::Syntax(text.to_owned());
        match text.split_once("://") {
            Some(("unix", path)) if path.starts_with('/') => Ok(Host::Unix(path.into())),
            Some(("ssh", _)) => Ok(Host::Ssh(Box::new(text.parse()?))),
            Some(("tcp", address)) => {
                let address = address.trim_end_matches('/');
                let (host, port) = address.rsplit_once(':').ok_or_else(form)?;
                let port: u16 = port.parse().map_err(|_| form())?;
                let host = host.trim_start_matches('[').trim_end_matches(']');
                if tls {
                    let is_name = rustls::pki_types::ServerName::try_from(host).is_ok();
                    return if is_name { Ok(Host::Tls { name: host.to_owned(), port }) } else { Err(form()) };
                }
                let ip = if host == "localhost" { Ok(IpAddr::V4(Ipv4Addr::LOCALHOST)) } else { host.parse() };
                match ip {
                    Ok(ip) if ip.is_loopback() => Ok(Host::Tcp(SocketAddr::new(ip, port))),
                    _ => Err(InvalidHost::Remote(text.to_owned())),
                }
            }
            _ => Err(form()),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Unix(path) => write!(f, "unix://{}", path.display()),
            Host::Ssh(destination) => f.write_str(&destination.url()),
            Host::Tcp(address) => write!(f, "tcp://{address}"),
            Host::Tls { name, port } if name.contains(':') => write!(f, "tcp://[{name}]:{port}"),
            Host::Tls { name, port } => write!(f, "tcp://{name}:{port}"),
        }
    }
}

/// Returns the advice for a denied connection. Only a Unix socket has file permissions.
fn denied_advice(host: &Host) -> &'static str {
    match host {
        Host::Unix(_) => ". Run the command as root, or as a user who may write to that socket",
        _ => "",
    }
}

/// Returns further advice for a failed connection. The advice is for a machine without a daemon, such as a laptop.
fn no_daemon_advice(host: &Host, error: std::io::ErrorKind, lacks_daemon: bool) -> &'static str {
    if lacks_daemon && error == std::io::ErrorKind::NotFound && host.to_string() == DEFAULT_HOST {
        " To reach a swarm on other machines, pass `-H ssh://USER@HOST` or `--context NAME`. To create one, run \
         `swarmlite node add USER@HOST`."
    } else {
        ""
    }
}

/// Describes a failed TLS handshake, with advice for the side whose certificate was rejected.
fn tls_failure(error: &std::io::Error) -> String {
    use rustls::AlertDescription::{InternalError, NoApplicationProtocol, ProtocolVersion, UnrecognisedName};
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
            format!("{error}; --tlscacert must be the CA that signed the daemon's certificate")
        }
        Some(rustls::Error::InvalidCertificate(_)) => format!("the daemon's certificate failed verification: {error}"),
        Some(rustls::Error::AlertReceived(
            InternalError | NoApplicationProtocol | ProtocolVersion | UnrecognisedName,
        )) => format!("TLS handshake failed: {error}"),
        Some(rustls::Error::AlertReceived(_)) => format!(
            "the daemon rejected this client ({error}); --tlscert must be a valid client certificate signed by the CA \
             in the daemon's --api-tls-ca"
        ),
        _ => format!("TLS handshake failed: {error}"),
    }
}

/// Describes the TLS alert with which the server rejected this client. Returns `None` for any other error.
fn tls_alert(error: &hyper::Error) -> Option<String> {
    let io = error.source()?.downcast_ref::<std::io::Error>()?;
    match io.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::AlertReceived(_) => Some(tls_failure(io)),
        _ => None,
    }
}

// === impl Client ===

impl Client {
    /// Creates a client for the daemon at `host`. `tls` is used if the host requires it. Stopping `tasks` closes the
    /// connections.
    pub(crate) fn new(host: Host, tls: Option<Tls>, net: Arc<dyn Net>, tasks: Tasks) -> Client {
        Client { host, tunnel: None, unix: UnixDialer::default(), tls, net, tasks }.with_fallbacks(Vec::new(), None)
    }

    /// Sets the fallback managers, which are tried in order if the SSH host is unavailable. They must belong to the
    /// swarm `swarm_id`.
    pub(crate) fn with_fallbacks(mut self, fallbacks: Vec<Destination>, swarm_id: Option<String>) -> Client {
        if let Host::Ssh(first) = &self.host {
            let warn = |text: &str| eprintln!("{text}");
            self.tunnel = Some(Arc::new(Tunnel::new((**first).clone(), fallbacks, swarm_id, self.tasks.clone(), warn)));
        }
        self
    }

    /// Returns a client that acts for an SSH key, and uses only the access socket. Returns `None` unless the host is a
    /// Unix socket.
    pub(crate) fn for_ssh_key(&self, preamble: Preamble) -> Option<Client> {
        let mut client = self.clone();
        client.unix.ssh_key = Some(preamble);
        matches!(self.host, Host::Unix(_)).then_some(client)
    }

    /// Returns the address of the daemon in use. After a failover, this is a fallback manager's address.
    pub(crate) fn host(&self) -> Host {
        self.tunnel.as_ref().map_or_else(|| self.host.clone(), |tunnel| Host::Ssh(Box::new(tunnel.destination())))
    }

    /// Sends a request with a raw body, for an operation that is expected to take up to `timeout`.
    pub(crate) async fn send_slow(
        &self,
        method: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        let operation = format!("{method} {path}");
        let send = self.send(&operation, request_head(method, path, &[], &[]), body);
        let response = tokio::time::timeout(timeout, send).await;
        response.map_err(|_| ClientError::timeout(self.host(), &operation, timeout))?.map(drop)
    }

    /// Sends a `GET` request and streams the response.
    pub(crate) async fn stream(&self, path: &str, query: Query<'_>) -> Result<ResponseStream, ClientError> {
        self.request_streamed("GET", path, query, Bytes::new()).await
    }

    /// Sends a JSON `POST` request and streams the response.
    pub(crate) async fn post_stream(&self, path: &str, body: &impl Serialize) -> Result<ResponseStream, ClientError> {
        self.request_streamed("POST", path, &[], encode(path, body)?).await
    }

    async fn request_streamed(
        &self,
        method: &str,
        path: &str,
        query: Query<'_>,
        body: Bytes,
    ) -> Result<ResponseStream, ClientError> {
        let operation = format!("{method} {path}");
        let send = self.send(&operation, request_head(method, path, query, &[]), body);
        let response = self.with_timeout(RESPONSE_TIMEOUT, &operation, send).await?;
        let content_type = response.headers().get(http::header::CONTENT_TYPE).and_then(|v| v.to_str().ok());
        let content_type = content_type.unwrap_or_default().to_owned();
        let is_filtered = response.headers().contains_key(docker_api::logs::FILTERED_HEADER);
        Ok(ResponseStream { content_type, is_filtered, body: response.into_body(), host: self.host(), operation })
    }

    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        operation: &str,
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        // Log in over SSH before `timeout` starts, because the user may have to answer prompts. The login has a
        // separate timeout.
        if let Some(tunnel) = &self.tunnel {
            tunnel.open().await?;
        }
        let work = tokio::time::timeout(timeout, work);
        tokio::pin!(work);
        let done = match tokio::time::timeout(SLOW_RESPONSE_NOTICE_DELAY, &mut work).await {
            Ok(done) => done,
            Err(_) => {
                // With socket activation, systemd accepts the connection even if the daemon fails to start.
                if std::io::stderr().is_terminal() {
                    eprintln!(
                        "Still waiting for the daemon. If this lasts, run `journalctl -u swarmlite` on its host."
                    );
                }
                work.await
            }
        };
        done.unwrap_or_else(|_| Err(ClientError::timeout(self.host(), operation, timeout)))
    }

    async fn send(&self, operation: &str, head: Builder, body: Bytes) -> Result<http::Response<Incoming>, ClientError> {
        let body = RequestBody::new(Full::new(body).map_err(std::io::Error::other));
        self.send_body(operation, head, body).await
    }

    async fn send_body(
        &self,
        operation: &str,
        head: Builder,
        body: RequestBody,
    ) -> Result<http::Response<Incoming>, ClientError> {
        let broken = |reason: String| ClientError::connection(self.host(), operation, reason);
        let io = TokioIo::new(self.connect().await?);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(io).await.map_err(|e| broken(e.to_string()))?;
        self.tasks.spawn("http connection", async move {
            // A connection error can be ignored here, because the pending request also receives it.
            let _ = connection.await;
        });
        let request = head.body(body).map_err(|e| broken(e.to_string()))?;
        let response = sender.send_request(request).await.map_err(|e| match (&self.host, tls_alert(&e)) {
            // A TLS port responds to plain HTTP with an alert, which does not parse as HTTP.
            (Host::Tcp(_), _) if e.is_parse() => broken(format!("{e}; if the port requires TLS, use --tlsverify")),
            // The server verifies the client certificate only after the client has finished its side of the handshake.
            // A rejection therefore appears here and not in `connect`.
            (_, Some(reason)) => ClientError::Tls { host: self.host().to_string(), reason },
            _ => ClientError::interrupted(self.host(), operation, &e),
        })?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        Err(ClientError::from_response(status, &self.collect(response.into_body(), operation).await?))
    }

    /// Opens a connection to the daemon.
    pub(crate) async fn connect(&self) -> Result<BoxStream, ClientError> {
        if let Some(tunnel) = &self.tunnel {
            return Ok(tunnel.connect().await?);
        }
        let connecting = async {
            match &self.host {
                Host::Ssh(_) => unreachable!("an SSH host has a tunnel"),
                Host::Unix(path) => Ok(Box::new(self.unix.connect(path).await?) as BoxStream),
                Host::Tcp(address) => self.net.connect(*address).await,
                Host::Tls { name, port } => self.connect_by_name(name, *port).await,
            }
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let connected: std::io::Result<BoxStream> =
            connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        let stream = connected.map_err(|e| match e.kind() {
            std::io::ErrorKind::PermissionDenied => {
                ClientError::Denied(format!("{}{}", self.host, denied_advice(&self.host)))
            }
            // A DNS failure or a timeout says nothing about whether a remote daemon is running.
            kind if kind != std::io::ErrorKind::ConnectionRefused && matches!(self.host, Host::Tls { .. }) => {
                ClientError::NoDaemon(format!("{}: {e}", self.host))
            }
            kind => {
                let advice = no_daemon_advice(&self.host, kind, !cfg!(daemon) || !has_local_daemon());
                ClientError::NoDaemon(format!("{}. Is the swarmlite daemon running?{advice}", self.host))
            }
        })?;
        let (Host::Tls { name, .. }, Some(tls)) = (&self.host, &self.tls) else { return Ok(stream) };
        let no_tls = |reason: String| ClientError::Tls { host: self.host().to_string(), reason };
        match tokio::time::timeout(CONNECT_TIMEOUT, tls.connect(name, stream)).await {
            Ok(done) => done.map_err(|e| no_tls(tls_failure(&e))),
            Err(_) => Err(no_tls(format!("TLS handshake timed out after {CONNECT_TIMEOUT:?}"))),
        }
    }

    /// Tries each address that `name` resolves to.
    async fn connect_by_name(&self, name: &str, port: u16) -> std::io::Result<BoxStream> {
        let mut last = std::io::Error::from(std::io::ErrorKind::NotFound);
        for address in tokio::net::lookup_host((name, port)).await? {
            match self.net.connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(e) => last = e,
            }
        }
        Err(last)
    }

    async fn collect(&self, mut body: Incoming, operation: &str) -> Result<Bytes, ClientError> {
        let mut bytes = BytesMut::new();
        while let Some(frame) = body.frame().await {
            if let Ok(data) = frame.map_err(|e| ClientError::interrupted(self.host(), operation, e))?.into_data() {
                if bytes.len() + data.len() > MAX_RESPONSE_BYTES {
                    let reason = format!("the body exceeds the CLI's limit of {} MiB", MAX_RESPONSE_BYTES >> 20);
                    return Err(ClientError::invalid(operation, reason));
                }
                bytes.extend_from_slice(&data);
            }
        }
        Ok(bytes.freeze())
    }
}

#[async_trait]
impl Transport for Client {
    async fn exchange(
        &self,
        operation: &str,
        head: Builder,
        body: Bytes,
        timeout: Duration,
    ) -> Result<http::Response<Bytes>, ClientError> {
        self.with_timeout(timeout, operation, async {
            let (parts, body) = self.send(operation, head, body).await?.into_parts();
            Ok(http::Response::from_parts(parts, self.collect(body, operation).await?))
        })
        .await
    }
}

impl Deref for Client {
    type Target = dyn Transport;

    fn deref(&self) -> &Self::Target {
        self
    }
}

// === impl ResponseStream ===

impl ResponseStream {
    /// Returns the next chunk, or `None` at the end of the body.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        while let Some(frame) = self.body.frame().await {
            if let Ok(data) = frame.map_err(|e| ClientError::connection(&self.host, &self.operation, e))?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_hosts_require_tls() {
        let shown = |text: &str, tls| Host::parse(text, tls).map(|h| h.to_string());
        assert_eq!(Host::parse("unix:///run/x.sock", true), Ok(Host::Unix("/run/x.sock".into())));
        for tcp in ["tcp://127.0.0.1:2375", "tcp://localhost:2375/"] {
            assert_eq!(shown(tcp, false).as_deref(), Ok("tcp://127.0.0.1:2375"));
        }
        assert_eq!(shown("tcp://[::1]:1", false).as_deref(), Ok("tcp://[::1]:1"));
        for bad in ["", "/run/x.sock", "unix://x.sock", "foo://x", "tcp://127.0.0.1", "tcp://127.0.0.1:x"] {
            for tls in [false, true] {
                assert!(matches!(Host::parse(bad, tls), Err(InvalidHost::Syntax(_))), "{bad}");
            }
        }
        for remote in ["tcp://10.0.0.1:2376", "tcp://example.com:2376", "tcp://[fd00::1]:2376"] {
            assert!(matches!(Host::parse(remote, false), Err(InvalidHost::Remote(_))), "{remote}");
            assert_eq!(shown(remote, true).as_deref(), Ok(remote));
        }
        assert!(matches!(Host::parse("tcp://a b:1", true), Err(InvalidHost::Syntax(_))));
    }

    #[test]
    fn machine_without_a_daemon_suggests_a_remote_swarm() {
        use std::io::ErrorKind::{ConnectionRefused, NotFound};
        let advice = |host, error, is_client| no_daemon_advice(&Host::parse(host, false).unwrap(), error, is_client);
        assert!(advice(DEFAULT_HOST, NotFound, true).contains("`-H ssh://USER@HOST` or `--context NAME`"));
        assert_eq!(advice(DEFAULT_HOST, NotFound, false), "");
        assert_eq!(advice(DEFAULT_HOST, ConnectionRefused, true), "");
        assert_eq!(advice("unix:///run/x.sock", NotFound, true), "");
    }

    proptest::proptest! {
        #[test]
        fn parsed_hosts_round_trip(text in "(unix://|tcp://|ssh://)?[-a-z0-9.:/\\[\\]@ %]{0,40}", tls: bool) {
            if let Ok(host) = Host::parse(&text, tls) {
                proptest::prop_assert_eq!(Host::parse(&host.to_string(), tls), Ok(host));
            }
        }
    }
}
