//! The HTTP client for the ACME server.

use crate::retry_after::{RetryAfter, is_busy};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use model::AcmePolicy;
use rustls::ClientConfig;
use seams::{Clock, Env, Net};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The locations of the system trust store: Debian, Fedora, SUSE and Alpine.
const TRUST_STORE_PATHS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// An HTTPS client for `instant-acme` that connects through [`Net`].
pub(crate) struct AcmeHttpClient {
    net: Arc<dyn Net>,
    tls: Arc<ClientConfig>,
    clock: Arc<dyn Clock>,
    retry_after: RetryAfter,
}

impl AcmeHttpClient {
    /// Creates a client that trusts the policy's root in addition to the system trust store.
    pub(crate) async fn new(
        policy: &AcmePolicy,
        seams: &Env,
        retry_after: RetryAfter,
    ) -> Result<AcmeHttpClient, String> {
        let policy_root = policy.root_pem.clone().unwrap_or_default();
        let roots = match system_roots(seams).await {
            Ok(roots) => [policy_root.as_bytes(), b"\n", &roots].concat(),
            Err(_) if !policy_root.is_empty() => policy_root.into_bytes(),
            Err(reason) => return Err(reason),
        };
        let tls = ca::web_client_config(&roots, seams.clock.clone()).map_err(|error| error.to_string())?;
        Ok(AcmeHttpClient { net: seams.net.clone(), tls, clock: seams.clock.clone(), retry_after })
    }
}

async fn system_roots(seams: &Env) -> Result<Bytes, String> {
    for path in TRUST_STORE_PATHS {
        if let Ok(Some(roots)) = seams.disk.read(Path::new(path)).await {
            return Ok(roots);
        }
    }
    Err(format!(
        "this manager has no trusted CA certificates, because {} does not exist: install the package ca-certificates",
        TRUST_STORE_PATHS[0]
    ))
}

impl HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (net, tls) = (self.net.clone(), self.tls.clone());
        let (clock, retry_after) = (self.clock.clone(), self.retry_after.clone());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let (url, is_post) = (head.uri.clone(), head.method == Method::POST);
            // The body is in memory, so collecting it cannot fail.
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            let pending = identity::https::send(&*net, tls, Request::from_parts(head, Full::new(body)));
            let response =
                timeout(RESPONSE_TIMEOUT, pending).await.unwrap_or_else(|_| Err("the request timed out".into()));
            let mut response = response.map_err(|reason| Error::Other(format!("{url}: {reason}").into()))?;
            retry_after.record(&mut response, clock.unix_now());
            // Turn the status of a busy server (429 or 503) into an error here, unless the response is a JSON reply to
            // a POST. `instant-acme` would otherwise report a misleading parse error, both for a load balancer's error
            // page and for an error response to any other request, such as fetching the directory.
            if is_busy(response.status()) && !(is_post && response.body().trim_ascii_start().starts_with(b"{")) {
                return Err(Error::Other(format!("{url}: {}", response.status()).into()));
            }
            Ok(BytesResponse::from(Response::map(response, Full::new)))
        })
    }
}
