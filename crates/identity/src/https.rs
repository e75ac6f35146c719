//! A minimal HTTPS client: one request per connection, with a buffered response.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::{Request, Response, Uri, header};
use hyper_util::rt::TokioIo;
use seams::{BoxStream, Env, Net};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// The maximum response size (SwarmKit `CertificateMaxSize`).
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// The maximum number of IP addresses to try for one host name.
const ADDRS_MAX: usize = 4;
/// The connect timeout for each of a host's addresses except the last. It is short, because the next address may work.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The connect timeout for the last address.
const LAST_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The locations of the system trust store: Debian, Fedora, SUSE and Alpine.
const TRUST_STORE_PATHS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A server's host and port.
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// A client for `http://` and `https://` servers outside the swarm. It follows no redirects.
#[derive(Clone)]
pub struct WebClient {
    net: Arc<dyn Net>,
    /// The TLS configuration, or the error from building it. The error affects only `https://` requests.
    tls: Result<Arc<ClientConfig>, String>,
}

// === impl WebClient ===

impl WebClient {
    /// Creates a client that trusts `extra_root_pem` in addition to the system trust store.
    pub async fn new(env: &Env, extra_root_pem: Option<&str>) -> WebClient {
        let extra = extra_root_pem.unwrap_or_default().as_bytes();
        let roots = match system_roots(env).await {
            Ok(roots) => Ok([extra, b"\n", &roots].concat()),
            Err(_) if !extra.is_empty() => Ok(extra.to_vec()),
            Err(reason) => Err(reason),
        };
        let tls = roots.and_then(|roots| ca::web_client_config(&roots, env.clock.clone()).map_err(|e| e.to_string()));
        WebClient { net: env.net.clone(), tls }
    }

    /// Sends a request and returns the full response. A user and password in the URL are sent as basic authentication.
    ///
    /// # Errors
    /// Returns an error message if the request fails or times out. The message omits the URL, which may be a secret.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, String> {
        let response = async {
            if request.uri().scheme_str() != Some("http") {
                return send(&*self.net, self.tls.clone()?, request, "").await;
            }
            let target = Target::with_default_port(request.uri(), 80)?;
            let stream = connect_tcp(&*self.net, &target).await?;
            exchange(stream, to_origin_form(request)?).await
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, response).await.unwrap_or_else(|_| Err("the request timed out".into()))
    }
}

async fn system_roots(env: &Env) -> Result<Bytes, String> {
    for path in TRUST_STORE_PATHS {
        if let Ok(Some(roots)) = env.disk.read(Path::new(path)).await {
            return Ok(roots);
        }
    }
    Err(format!(
        "this manager has no trusted CA certificates, because {} is missing or unreadable: install the package \
         ca-certificates",
        TRUST_STORE_PATHS[0]
    ))
}

/// Sends a request to an `https://` URL and returns the full response.
///
/// # Errors
/// Returns a human-readable reason if there is no response. If the TLS handshake fails, it ends with `tls_hint`.
pub async fn send(
    net: &dyn Net,
    tls: Arc<ClientConfig>,
    request: Request<Full<Bytes>>,
    tls_hint: &str,
) -> Result<Response<Bytes>, String> {
    let target = Target::from_uri(request.uri())?;
    let stream = connect(net, &target, tls, tls_hint).await?;
    exchange(Box::new(stream), to_origin_form(request)?).await
}

/// Converts a request to origin form (a URI with only the path and query), and adds the `Host` and `Connection: close`
/// headers.
fn to_origin_form(mut request: Request<Full<Bytes>>) -> Result<Request<Full<Bytes>>, String> {
    let invalid = |error: &dyn std::fmt::Display| format!("invalid request: {error}");
    let authority = request.uri().authority().map(ToString::to_string).unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", &authority));
    if !user.is_empty() {
        let mut credentials: Vec<u8> = percent_encoding::percent_decode_str(user).collect();
        credentials.extend((!user.contains(':')).then_some(b':'));
        let value = format!("Basic {}", BASE64_STANDARD.encode(credentials));
        request.headers_mut().entry(header::AUTHORIZATION).or_insert(value.parse().map_err(|e| invalid(&e))?);
    }
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = format!("{}{query}", request.uri().path()).parse().map_err(|e| invalid(&e))?;
    *request.uri_mut() = path;
    request.headers_mut().insert(header::HOST, host.parse().map_err(|e| invalid(&e))?);
    request.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
    Ok(request)
}

pub(crate) async fn connect(
    net: &dyn Net,
    to: &Target,
    tls: Arc<ClientConfig>,
    tls_hint: &str,
) -> Result<TlsStream<BoxStream>, String> {
    let name =
        ServerName::try_from(to.host.clone()).map_err(|_| "invalid host name or IP address in the URL".to_owned())?;
    let stream = connect_tcp(net, to).await?;
    TlsConnector::from(tls).connect(name, stream).await.map_err(|e| format!("no TLS connection: {e}{tls_hint}"))
}

async fn connect_tcp(net: &dyn Net, to: &Target) -> Result<BoxStream, String> {
    let addrs = match to.host.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::from((ip, to.port))],
        Err(_) => net.resolve(&to.host, to.port).await.map_err(|e| format!("its DNS lookup failed: {e}"))?,
    };
    let mut last = "its DNS lookup returned no IP address".to_owned();
    let mut addrs = addrs.into_iter().take(ADDRS_MAX).peekable();
    while let Some(addr) = addrs.next() {
        let timeout = if addrs.peek().is_some() { CONNECT_TIMEOUT } else { LAST_CONNECT_TIMEOUT };
        let timed_out = |_elapsed| Err(std::io::ErrorKind::TimedOut.into());
        let attempt = tokio::time::timeout(timeout, net.connect(addr)).await;
        match attempt.unwrap_or_else(timed_out) {
            Ok(stream) => return Ok(stream),
            Err(e) => last = format!("it cannot be reached at {addr}: {e}"),
        }
    }
    Err(last)
}

/// Sends a request and reads the full response.
async fn exchange(stream: BoxStream, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, String> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|e| e.to_string())?;
    let read_response = async {
        let response = sender.send_request(request).await.map_err(|e| describe_error(&e))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|e| {
            if e.is::<LengthLimitError>() {
                format!("its response is longer than {} KiB", RESPONSE_BYTES_MAX >> 10)
            } else {
                format!("its response was cut off: {e}")
            }
        })?;
        // Dropping the sender closes the connection.
        drop(sender);
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    tokio::pin!(read_response, connection);
    tokio::select! {
        biased;
        // The server closed the connection, but its response may still be buffered.
        ended = &mut connection => read_response.await.map_err(|reason| ended.err().map_or(reason, |e| describe_error(&e))),
        result = &mut read_response => result,
    }
}

/// Formats an error with its causes. One possible cause is that the server rejected the client certificate. The client
/// sees that rejection only after its side of the TLS handshake has succeeded.
fn describe_error(error: &hyper::Error) -> String {
    let mut text = format!("no response: {error}");
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    text
}

// === impl Target ===

impl Target {
    pub(crate) fn parse(url: &str) -> Result<Target, String> {
        Target::from_uri(&url.parse().map_err(|e| format!("invalid URL: {e}"))?)
    }

    fn from_uri(uri: &Uri) -> Result<Target, String> {
        if uri.scheme_str() != Some("https") {
            return Err("it is not an https URL".into());
        }
        Target::with_default_port(uri, 443)
    }

    fn with_default_port(uri: &Uri, port: u16) -> Result<Target, String> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return Err("the URL has no host name".into());
        }
        // `Uri` returns `None` for both a missing and an invalid port. Check the URL's text to tell them apart.
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let written = authority.rsplit(['@', ']']).next().and_then(|rest| rest.split_once(':'));
        if uri.port_u16().is_none() && written.is_some_and(|(_, port)| !port.is_empty()) {
            return Err("the port in the URL must be a number up to 65535".into());
        }
        Ok(Target { host, port: uri.port_u16().unwrap_or(port) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: ca-answers
    #[test]
    fn only_https_urls_are_accepted() {
        let port = |url: &str| Target::parse(url).map(|t| (t.host, t.port));
        assert_eq!(port("https://ca.example.org/api/v1/cfssl/sign"), Ok(("ca.example.org".into(), 443)));
        assert_eq!(port("https://[::1]:8888"), Ok(("::1".into(), 8888)));
        assert_eq!(port("https://a:b@[::1]"), Ok(("::1".into(), 443)));
        assert!(port("https://ca:99999").is_err() && port("https://user:pass/word@ca").is_err());
        for bad in
            ["", "ca.example.org", "http://ca.example.org", "https://", "https:///sign", "https://too:many:colons:1"]
        {
            assert!(port(bad).is_err(), "{bad}: {:?}", port(bad));
        }
        let converted = |url: &str| to_origin_form(Request::post(url).body(Full::default()).unwrap()).unwrap();
        let request = converted("https://ca:1/sign?x=y");
        assert_eq!(
            (request.uri().to_string().as_str(), request.headers()["host"].to_str().unwrap()),
            ("/sign?x=y", "ca:1")
        );
        assert_eq!(converted("https://ca").uri(), "/");
        assert_eq!(converted("https://ca?x=y").uri(), "/?x=y");
        let request = converted("https://a:b%40@ca/");
        assert_eq!(request.headers()["host"], "ca");
        assert_eq!(request.headers()["authorization"], "Basic YTpiQA==");
    }
}
