//! The authorization layer in front of every handler.

use crate::access::{self, AccessDenied, AccessRule, Admission, RequiredRole, RpcKind};
use crate::status::RemoteAddr;
use bytes::Bytes;
use ca::{Identity, IssuanceClaim, Peer};
use http::{Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use model::{ClusterId, Role};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use seams::Clock;
use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

/// Precedes the caller's store format in the header `User-Agent`. Releases up to 0.6.0 do not send it.
pub(crate) const FORMAT_PRODUCT: &str = "swarmlite-format/";

/// Per-connection state, shared by all its requests.
pub(crate) struct Connection {
    pub(crate) remote: SocketAddr,
    /// The verified client certificate, or `None` if the client presented none.
    pub(crate) client_cert: Option<ClientCert>,
    pub(crate) our_cluster: ClusterId,
    pub(crate) admission: Arc<dyn Admission>,
    pub(crate) clock: Arc<dyn Clock>,
    /// This node's identity, which holds the currently trusted root CAs.
    pub(crate) identity: watch::Receiver<Option<Arc<Identity>>>,
    pub(crate) unary_timeout: Duration,
}

/// A verified client certificate.
pub(crate) struct ClientCert {
    peer: Peer,
    expires_at: Duration,
    /// The Raft log index at which the certificate claims to have been issued.
    issued: IssuanceClaim,
    chain: Vec<CertificateDer<'static>>,
    /// The cache of `is_trusted`: the server's identity at the last check, and whether its root CAs verified `chain`.
    last_check: Mutex<(Arc<Identity>, bool)>,
}

/// Passes a request to `inner` only if the authorization table allows it. This check runs before the body is read.
/// Every data frame of a stream is authorized again, so a removed or demoted node also loses its open streams. A unary
/// call is also authorized when its request body ends, so a caller that loses access cannot complete a call in
/// progress.
#[derive(Clone)]
pub(crate) struct Authorize<S> {
    pub(crate) inner: S,
    pub(crate) connection: Arc<Connection>,
}

/// A body whose frames are authorized: one direction of a stream, or the request of a unary call.
struct AuthorizedBody {
    inner: Body,
    connection: Arc<Connection>,
    rule: &'static AccessRule,
    direction: Direction,
    ended: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

// === impl ClientCert ===

impl ClientCert {
    /// Parses a client certificate. The TLS handshake must already have verified `chain` against the root CAs of
    /// `identity`.
    pub(crate) fn new(
        chain: &[CertificateDer<'_>],
        identity: Arc<Identity>,
    ) -> Result<Option<ClientCert>, ca::InvalidPeer> {
        let Some(leaf) = chain.first() else { return Ok(None) };
        Ok(Some(ClientCert {
            peer: Peer::from_certificate(leaf)?,
            expires_at: ca::expires_at(leaf)?,
            issued: IssuanceClaim::from_certificate(leaf)?,
            chain: chain.iter().map(|cert| cert.clone().into_owned()).collect(),
            last_check: Mutex::new((identity, true)),
        }))
    }

    /// Returns the role in the certificate. The node's role may have changed since the certificate was issued.
    pub(crate) fn role(&self) -> Role {
        self.peer.role
    }

    /// Returns whether the currently trusted root CAs still verify the certificate. They rarely change, so the result
    /// is cached.
    fn is_trusted(&self, identity: &Arc<Identity>, now: Duration) -> bool {
        let mut last_check = self.last_check.lock();
        if !Arc::ptr_eq(&last_check.0, identity) {
            let same_roots = last_check.0.root_pem == identity.root_pem;
            let trusted = if same_roots { last_check.1 } else { ca::still_trusts(identity, &self.chain, now) };
            *last_check = (identity.clone(), trusted);
        }
        last_check.1
    }
}

// === impl Connection ===

impl Connection {
    fn authorize_call(
        &self,
        path: &str,
        headers: &http::HeaderMap,
    ) -> Result<(Option<Peer>, &'static AccessRule), AccessDenied> {
        let rule = access::find(path).ok_or(AccessDenied::Unlisted)?;
        let caller = self.authorize(rule)?;
        // A worker's release is checked when it opens a session.
        let is_for_managers = matches!(rule.required_role, RequiredRole::Manager | RequiredRole::RaftPeer);
        if let Some(manager) = caller.as_ref().filter(|_| is_for_managers) {
            self.admission.check_format(&manager.node_id, stated_format(headers))?;
        }
        Ok((caller, rule))
    }

    fn authorize(&self, rule: &AccessRule) -> Result<Option<Peer>, AccessDenied> {
        let client_cert = self.client_cert.as_ref();
        if rule.required_role != RequiredRole::Anonymous
            && let Some(client_cert) = client_cert
        {
            let now = self.clock.unix_now();
            if now > client_cert.expires_at {
                let owner = format!("node {}", client_cert.peer.node_id);
                let message = ca::expiry_error(&owner, client_cert.expires_at, "the manager", now);
                return Err(AccessDenied::Expired(message));
            }
            let identity = self.identity.borrow();
            if identity.as_ref().is_some_and(|identity| !client_cert.is_trusted(identity, now)) {
                return Err(AccessDenied::UntrustedRoot(client_cert.peer.node_id.clone()));
            }
        }
        let caller = client_cert.map(|s| (&s.peer, &s.issued));
        access::authorize(rule.required_role, caller, &self.our_cluster, self.admission.as_ref())
    }
}

fn stated_format(headers: &http::HeaderMap) -> Option<u32> {
    let mut products = headers.get(http::header::USER_AGENT)?.to_str().ok()?.split(' ');
    products.find_map(|product| product.strip_prefix(FORMAT_PRODUCT))?.parse().ok()
}

// === impl Authorize ===

impl<S, B> tower::Service<Request<B>> for Authorize<S>
where
    S: tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let (caller, rule) = match self.connection.authorize_call(request.uri().path(), request.headers()) {
            Ok(decision) => decision,
            Err(denied) => {
                tracing::debug!(remote = %self.connection.remote, path = request.uri().path(), %denied, "call denied");
                let response = denied.status().into_http();
                return Box::pin(std::future::ready(Ok(response)));
            }
        };
        request.extensions_mut().insert(RemoteAddr(self.connection.remote));
        if let Some(peer) = caller {
            request.extensions_mut().insert(peer);
        }
        let timeout = self.connection.unary_timeout;
        match rule.kind {
            RpcKind::Streaming => {
                let connection = self.connection.clone();
                let guarded = move |body, direction| {
                    let connection = connection.clone();
                    Body::new(AuthorizedBody { inner: body, connection, rule, direction, ended: false })
                };
                let future = self.inner.call(request.map(|body| guarded(Body::new(body), Direction::Request)));
                Box::pin(async move { Ok(future.await?.map(|body| guarded(body, Direction::Response))) })
            }
            RpcKind::Unary => {
                let connection = self.connection.clone();
                let future = self.inner.call(request.map(|body| {
                    let (inner, direction) = (Body::new(body), Direction::Request);
                    Body::new(AuthorizedBody { inner, connection, rule, direction, ended: false })
                }));
                Box::pin(async move {
                    // The timeout also covers a request body that never ends, because a unary handler responds only
                    // after the body is complete.
                    tokio::time::timeout(timeout, future).await.unwrap_or_else(|_elapsed| {
                        let seconds = timeout.as_secs();
                        let text =
                            format!("request timed out on the manager after {seconds} s; any change may still apply");
                        Ok(Status::deadline_exceeded(text).into_http())
                    })
                })
            }
        }
    }
}

// === impl AuthorizedBody ===

impl AuthorizedBody {
    /// Returns whether the end of the body must be authorized too. Unary calls need this check, because their handler
    /// runs when the request ends. The end of a stream and its trailers are never checked.
    fn checks_end_of_body(&self) -> bool {
        self.rule.kind == RpcKind::Unary
    }
}

impl HttpBody for AuthorizedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let frame = std::task::ready!(Pin::new(&mut self.inner).poll_frame(cx));
        let needs_check = match &frame {
            Some(Ok(frame)) => frame.is_data() || self.checks_end_of_body(),
            None => self.checks_end_of_body(),
            Some(Err(_)) => false,
        };
        if !needs_check {
            return Poll::Ready(frame);
        }
        let Err(denied) = self.connection.authorize(self.rule) else { return Poll::Ready(frame) };
        tracing::debug!(
            remote = %self.connection.remote, path = self.rule.path, %denied,
            "call aborted: the calling node is no longer authorized"
        );
        self.ended = true;
        let status = denied.status();
        Poll::Ready(Some(match self.direction {
            Direction::Request => Err(status),
            // A response ends with its status in the trailers.
            Direction::Response => match trailers(&status) {
                Some(trailers) => Ok(Frame::trailers(trailers)),
                None => Err(status),
            },
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.ended || (self.inner.is_end_stream() && !self.checks_end_of_body())
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

fn trailers(status: &Status) -> Option<http::HeaderMap> {
    let mut trailers = http::HeaderMap::new();
    status.add_header(&mut trailers).ok()?;
    Some(trailers)
}
