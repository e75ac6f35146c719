//! The HTTP client for the ACME server.

use crate::retry_after::{RetryAfter, is_busy};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use identity::https::WebClient;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use model::AcmePolicy;
use seams::{Clock, Env};
use std::pin::Pin;
use std::sync::Arc;

/// An HTTPS client for `instant-acme` that connects through [`seams::Net`].
pub(crate) struct AcmeHttpClient {
    client: WebClient,
    clock: Arc<dyn Clock>,
    retry_after: RetryAfter,
}

impl AcmeHttpClient {
    /// Creates a client that trusts the policy's root CA certificate in addition to the system trust store.
    pub(crate) async fn new(policy: &AcmePolicy, seams: &Env, retry_after: RetryAfter) -> AcmeHttpClient {
        let client = WebClient::new(seams, policy.root_pem.as_deref()).await;
        AcmeHttpClient { client, clock: seams.clock.clone(), retry_after }
    }
}

impl HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.client.clone();
        let (clock, retry_after) = (self.clock.clone(), self.retry_after.clone());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let (url, is_post) = (head.uri.clone(), head.method == Method::POST);
            // The body is in memory, so collecting it cannot fail.
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            let response = match url.scheme_str() {
                Some("https") => client.send(Request::from_parts(head, Full::new(body))).await,
                _ => Err("the ACME server sent this URL, but only https is allowed".into()),
            };
            let mut response = response.map_err(|reason| Error::Other(format!("{url}: {reason}").into()))?;
            retry_after.record(&mut response, clock.unix_now());
            // Report a busy server (429 or 503) here, because `instant-acme` understands an error response only if it
            // is a JSON reply to a POST. It reports a misleading parse error for anything else, such as a load
            // balancer's error page or a failed GET of the directory.
            if is_busy(response.status()) && !(is_post && response.body().trim_ascii_start().starts_with(b"{")) {
                return Err(Error::Other(format!("{url}: {}", response.status()).into()));
            }
            Ok(BytesResponse::from(Response::map(response, Full::new)))
        })
    }
}
