//! The way to the authority.

use crate::retry_after::{RetryAfter, is_busy};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use model::AcmePolicy;
use rustls::ClientConfig;
use seams::{Clock, Net, Seams};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// For one answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// Where machines have the authorities that they trust: Debian, Fedora, SUSE, Alpine.
const TRUSTED: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Asks through the node's own network.
pub(crate) struct Https {
    net: Arc<dyn Net>,
    tls: Arc<ClientConfig>,
    clock: Arc<dyn Clock>,
    retry_after: RetryAfter,
}

impl Https {
    /// Trusts what the policy says, beside what this machine does.
    pub(crate) async fn new(policy: &AcmePolicy, seams: &Seams, retry_after: RetryAfter) -> Result<Https, String> {
        let own = policy.root_pem.clone().unwrap_or_default();
        let roots = match trusted(seams).await {
            Ok(roots) => [own.as_bytes(), b"\n", &roots].concat(),
            Err(_) if !own.is_empty() => own.into_bytes(),
            Err(why) => return Err(why),
        };
        let tls = ca::web_client_config(&roots, seams.clock.clone()).map_err(|error| error.to_string())?;
        Ok(Https { net: seams.net.clone(), tls, clock: seams.clock.clone(), retry_after })
    }
}

async fn trusted(seams: &Seams) -> Result<Bytes, String> {
    for path in TRUSTED {
        if let Ok(Some(roots)) = seams.disk.read(Path::new(path)).await {
            return Ok(roots);
        }
    }
    Err(format!(
        "this manager trusts no authorities, as there is no {}: install the package ca-certificates",
        TRUSTED[0]
    ))
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (net, tls) = (self.net.clone(), self.tls.clone());
        let (clock, retry_after) = (self.clock.clone(), self.retry_after.clone());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let (url, is_post) = (head.uri.clone(), head.method == Method::POST);
            // It is in memory.
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            let asked = identity::https::ask(&*net, tls, Request::from_parts(head, Full::new(body)));
            let answer = timeout(ANSWER_LIMIT, asked).await.unwrap_or_else(|_| Err("no answer in time".into()));
            let mut answer = answer.map_err(|why| Error::Other(format!("{url}: {why}").into()))?;
            retry_after.record(&mut answer, clock.unix_now());
            // The library would report a parse error for a load balancer's error page, or for a directory that is an error.
            if is_busy(answer.status()) && !(is_post && answer.body().trim_ascii_start().starts_with(b"{")) {
                return Err(Error::Other(format!("{url}: {}", answer.status()).into()));
            }
            Ok(BytesResponse::from(Response::map(answer, Full::new)))
        })
    }
}
