//! Forwards a request to a backend and returns its response.

use crate::access_log::AccessLog;
use crate::affinity::pinned_task;
use crate::backend::{Backend, BackendBody};
use crate::basic_auth::BasicAuthenticator;
use crate::client_body::ClientBody;
use crate::connector::BackendConnector;
use crate::failover::{Failover, SendError};
use crate::headers::{
    Client, ClientValues, MatchedHeaders, cookie as cookie_of, set_forwarding_headers, set_upgrade, strip_hop_by_hop,
};
use crate::metrics::Metrics;
use crate::middleware::{PassedSteps, add_cors_headers};
use crate::outcome::has_grpc_type;
use crate::pool::{BackendPool, BackendWait, PoolMember, next_percentile};
use crate::rate_limit::{InFlightLimiter, RateLimiter};
use crate::reachability::Prober;
use crate::record::RequestRecord;
use crate::resolver::is_acme_challenge;
use crate::response::{Body, maintenance, payload_too_large, text_response};
use crate::snapshot::{RouteMatch, RoutingSnapshot};
use crate::sticky::Session;
use crate::target::{InvalidTarget, RequestTarget};
use crate::upload::{Upload, UploadProgress, discard};
use http::header::{HOST, ORIGIN, SET_COOKIE, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::TokioIo;
use routes::{Cors, Protocol, Redirect, Route, RouteRequest, TlsOptions};
use rustls::server::ClientHello;
use seams::{Clock, Tasks};
use sources::ConnectionSlot;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The path prefix of HTTP-01 challenges (RFC 8555, 8.3).
const ACME_CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";
const CHALLENGE_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The shared state for handling requests.
pub(crate) struct Forwarder {
    pub(crate) snapshot: watch::Receiver<Arc<RoutingSnapshot>>,
    /// The port to which HTTPS redirects point.
    pub(crate) https_port: u16,
    pub(crate) connector: BackendConnector,
    pub(crate) prober: Prober,
    /// The async tasks that drive backend connections.
    pub(crate) connections: Tasks,
    /// The async tasks that serve upgraded connections, such as WebSockets.
    pub(crate) tunnels: Tasks,
    pub(crate) basic_auth: BasicAuthenticator,
    pub(crate) rate_limiter: RateLimiter,
    pub(crate) in_flight_limiter: InFlightLimiter,
    pub(crate) metrics: Metrics,
    pub(crate) access_log: AccessLog,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The client and connection of a request, and the record of its outcome.
pub(crate) struct RequestContext<'a> {
    pub(crate) client: Client,
    /// The forwarding header values for `client`.
    pub(crate) client_values: &'a ClientValues,
    /// The TLS server name (SNI).
    pub(crate) server_name: Option<&'a str>,
    /// The TLS options that the connection's handshake satisfied, or the defaults if the connection does not use TLS.
    pub(crate) tls_options: &'a TlsOptions,
    /// Counts the client's connection toward the proxy's connection limit.
    pub(crate) slot: &'a Arc<ConnectionSlot>,
    pub(crate) record: RequestRecord<'a>,
}

/// The settings for sending a request to a backend.
pub(crate) struct Delivery<'a> {
    pub(crate) protocol: Protocol,
    /// The client's session, if the route has sticky sessions.
    pub(crate) session: Option<Session<'a>>,
    /// Whether to replace the request's `Host` with the backend's address.
    pub(crate) replaces_host: bool,
}

/// The reason why no backend responded to a request.
pub(crate) enum ForwardError {
    /// The request now matches a different route.
    RouteChanged,
    /// The service has no task that is ready.
    NoTask { service: String },
    /// No task accepted a connection.
    Refused { service: String, error: io::Error },
    /// The backend closed the connection and may have received the request.
    ConnectionLost { service: String, error: hyper::Error },
    /// The request body exceeds the route's limit.
    BodyTooLarge,
    /// The route's timeout expired.
    TimedOut,
}

// === impl ForwardError ===

impl ForwardError {
    /// Builds the error response for the client.
    pub(crate) fn into_response(self) -> Response<Body> {
        match self {
            ForwardError::ConnectionLost { service, error } => {
                tracing::info!(service, %error, "the service's task closed the connection without a response");
                text_response(StatusCode::BAD_GATEWAY, "the service's task closed the connection without a response")
            }
            ForwardError::Refused { service, error } => {
                tracing::info!(service, %error, "failed to connect to any task of the service");
                text_response(
                    StatusCode::BAD_GATEWAY,
                    "no task of the service accepts connections on the port of this route",
                )
            }
            ForwardError::NoTask { service } => {
                tracing::debug!(service, "failed to forward an HTTP request: no task is ready");
                text_response(StatusCode::SERVICE_UNAVAILABLE, "no task of the service is ready")
            }
            ForwardError::BodyTooLarge => payload_too_large(),
            ForwardError::TimedOut => text_response(
                StatusCode::GATEWAY_TIMEOUT,
                "the service's task did not respond within the timeout of this route",
            ),
            ForwardError::RouteChanged => {
                text_response(StatusCode::SERVICE_UNAVAILABLE, "the route changed during the request: try again")
            }
        }
    }

    /// Like [`ForwardError::into_response`], but the text names the authentication service as the one that failed.
    pub(crate) fn into_auth_response(self) -> Response<Body> {
        let text = match &self {
            ForwardError::ConnectionLost { .. } => {
                "the authentication service closed the connection without a response"
            }
            ForwardError::Refused { .. } => "no task of the authentication service accepts connections",
            ForwardError::NoTask { .. } => "no task of the authentication service is ready",
            ForwardError::TimedOut => "the authentication service did not respond in time",
            ForwardError::BodyTooLarge | ForwardError::RouteChanged => return self.into_response(),
        };
        text_response(self.into_response().status(), text)
    }
}

// === impl Forwarder ===

impl Forwarder {
    /// Handles a request.
    pub(crate) async fn handle(
        &self,
        request: Request<Incoming>,
        context: &mut RequestContext<'_>,
    ) -> Response<ClientBody> {
        let (since, client, server_name) = (Instant::now(), context.client, context.server_name);
        let reject = |request, response: Response<Body>| {
            discard(request, &self.connections);
            response.map(ClientBody::from)
        };
        let target = match RequestTarget::parse(&request) {
            Ok(target) => target,
            Err(error) => return reject(request, text_response(StatusCode::BAD_REQUEST, error.as_str())),
        };
        // Skip the server name check for a trusted proxy, which may use one TLS server name for all hosts (RFC 9110,
        // 7.4).
        let server_name = server_name.filter(|_| !client.is_behind_proxy);
        if server_name.is_some_and(|named| !self.shares_certificate(named, target.host())) {
            // 421 makes the client open a new connection for that host (RFC 9110, 15.5.20).
            let text = "the host does not match the TLS server name";
            return reject(request, text_response(StatusCode::MISDIRECTED_REQUEST, text));
        }
        if let Some(response) = self.acme_http_response(&target).await {
            return text_response(StatusCode::OK, &response).map(Into::into);
        }
        let snapshot = Arc::clone(&self.snapshot.borrow());
        if server_name.is_some()
            && snapshot.table().has_tcp_routes()
            && snapshot.find_tcp(target.host(), client.address.to_canonical()).is_some()
        {
            let text = "the host has a TCP route, which needs its own connection";
            return reject(request, text_response(StatusCode::MISDIRECTED_REQUEST, text));
        }
        let headers = MatchedHeaders { headers: request.headers(), client };
        let route_request = target.for_rules(request.method(), &headers);
        let Some(found) = snapshot.find_for(client, &route_request) else {
            if !client.with_tls && snapshot.find(true, &route_request).is_some() {
                // Only an HTTPS route matches. Redirect, because most Traefik setups redirect all requests on port 80
                // to HTTPS.
                return reject(request, self.redirect_to_https(&target, Redirect::Temporary));
            }
            return reject(request, text_response(StatusCode::NOT_FOUND, "no service has a route for this request"));
        };
        if !client.with_tls
            && found.route.is_indeterminate()
            && snapshot.find(true, &route_request).is_some_and(|found| found.route.is_open)
        {
            // The matching HTTP route rejects all requests because of a label error. Its rule is unsupported or is not
            // limited to named hosts, so it can match requests that are meant for another service. A working HTTPS
            // route also matches this request, so redirect to HTTPS.
            return reject(request, self.redirect_to_https(&target, Redirect::Temporary));
        }
        let route_of =
            |path: &str| snapshot.find_for(client, &RouteRequest { path, ..route_request }).map(|found| found.route);
        if !target.is_unambiguous(route_of) {
            return reject(request, text_response(StatusCode::BAD_REQUEST, InvalidTarget::Path.as_str()));
        }
        let cors = found.route.middlewares.cors();
        let origin = cors.and_then(|_| request.headers().get(ORIGIN).cloned());
        context.record.set_route(&found.backends.service, &found.route.name);
        let mut passed = PassedSteps::default();
        let response = match self.check_access(&snapshot, found.route, &target, context, &route_request) {
            Some(response) => {
                discard(request, &self.connections);
                response
            }
            None => self.forward(request, target, &found, context, &mut passed).await,
        };
        if let Some(meter) = found.meter.filter(|_| !context.record.is_counted()) {
            let is_error = response.status().is_server_error() && found.maintenance_page().is_none();
            self.metrics.record(meter, since, is_error);
        }
        let mut response = self.finish_response(&snapshot, &passed, response).await;
        if let Some(cors) = cors {
            // Scripts from other origins must also be able to read the proxy's own error responses.
            add_cors_headers(response.headers_mut(), cors, origin.as_ref(), Cors::response_headers);
        }
        response
    }

    /// Returns the response to an HTTP-01 challenge. Waits briefly for the token, because the challenge can arrive
    /// before the configuration that contains it. Returns `None` for an unknown token. The request then goes to the
    /// service, which may run its own ACME client.
    async fn acme_http_response(&self, target: &RequestTarget) -> Option<String> {
        // Serve challenges over TLS too: a proxy in front of this one may redirect the ACME server to HTTPS.
        let token = target.path.strip_prefix(ACME_CHALLENGE_PREFIX)?;
        let mut snapshot = self.snapshot.clone();
        let known = snapshot.wait_for(|snapshot| snapshot.acme_responses.contains_key(token));
        let known = tokio::time::timeout(CHALLENGE_WAIT_TIMEOUT, known).await.ok()?.ok()?;
        known.acme_responses.get(token).cloned()
    }

    /// If the handshake is a TLS-ALPN-01 challenge, waits briefly for the challenge certificate to be configured.
    pub(crate) async fn wait_for_tls_challenge(&self, hello: &ClientHello<'_>) {
        let Some(host) = hello.server_name().filter(|_| is_acme_challenge(hello)).map(str::to_ascii_lowercase) else {
            return;
        };
        let mut snapshot = self.snapshot.clone();
        let known = snapshot.wait_for(|snapshot| snapshot.challenge_certs.contains_key(&host));
        let _timed_out = tokio::time::timeout(CHALLENGE_WAIT_TIMEOUT, known).await;
    }

    /// Returns true if both hosts use the same certificate. Browsers reuse a connection for all hosts of its
    /// certificate.
    fn shares_certificate(&self, named: &str, host: &str) -> bool {
        if named.eq_ignore_ascii_case(host.strip_suffix('.').unwrap_or(host)) {
            return true;
        }
        let snapshot = self.snapshot.borrow();
        let (named, other) = (snapshot.certificates.find(named), snapshot.certificates.find(host));
        named.zip(other).is_some_and(|(one, other)| Arc::ptr_eq(one, other))
    }

    async fn forward<'a>(
        &self,
        mut request: Request<Incoming>,
        mut request_target: RequestTarget,
        found: &RouteMatch<'a>,
        context: &mut RequestContext<'_>,
        passed: &mut PassedSteps<'a>,
    ) -> Response<Body> {
        let (route, client, slot) = (found.route, context.client, context.slot);
        let wants_http2 = route.protocol == Protocol::H2c || is_grpc(&request);
        let protocol = strip_hop_by_hop(request.headers_mut());
        // Only HTTP/1.1 supports protocol upgrades.
        let use_http2 = wants_http2 && protocol.is_none();
        let client_upgrade = protocol.map(|protocol| {
            set_upgrade(request.headers_mut(), protocol);
            upgrade::on(&mut request)
        });
        set_forwarding_headers(request.headers_mut(), context.client_values, request_target.host_header());
        let early_response = self.run_middlewares(found, &mut request_target, &mut request, context, passed).await;
        if let Some(head) = &mut passed.request {
            head.headers.clone_from(request.headers());
        }
        if let Some(response) = early_response.or_else(|| found.maintenance_page().map(maintenance)) {
            discard(request, &self.connections);
            return response;
        }
        let target = if use_http2 { request_target.absolute_uri(route.protocol) } else { request_target.origin_uri() };
        let Some(target) = target else {
            return text_response(StatusCode::BAD_REQUEST, InvalidTarget::Path.as_str());
        };
        if use_http2 {
            request.headers_mut().remove(HOST);
        } else if !request.body().is_end_stream() && request.body().size_hint().exact().is_none() {
            // Without this header, hyper omits the body of a GET request.
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        *request.uri_mut() = target;
        let cookie = route.middlewares.cookie.as_ref();
        let current_id = cookie.and_then(|cookie| cookie_of(request.headers(), &cookie.name)).map(str::to_owned);
        let session = cookie.map(|_| {
            let session = current_id.as_deref().map(Session::parse).unwrap_or_default();
            Session { percentile: Some(session.percentile.unwrap_or_else(next_percentile)), ..session }
        });
        *request.version_mut() = if use_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        let limits = route.middlewares.limits;
        let progress = (!limits.is_none() || !request.body().is_end_stream()).then(UploadProgress::begin);
        let watch = progress.clone().map(|progress| (progress, limits.body_bytes));
        let request = Upload::wrap(request, watch, &self.connections);
        let (record, replaces_host) = (&mut context.record, route.middlewares.replaces_host);
        record.guards.route = found.meter.map(|meter| self.metrics.begin(meter));
        let delivery = Delivery { protocol: route.protocol, session, replaces_host };
        let result = {
            // Pin the large future here. Passing it by value would reserve space for a second copy.
            let sending = pin!(self.send_to_backend(request, delivery, record, |snapshot, request| {
                snapshot.backends_if_unchanged(found).or_else(|| {
                    // Fail if the request now matches a different route, because it has passed only the original
                    // route's access checks. Only the port may differ, because an update can move it.
                    let headers = MatchedHeaders { headers: request.headers(), client };
                    let found = snapshot.find_for(client, &request_target.for_rules(request.method(), &headers))?;
                    (*found.route == Route { port: found.route.port, ..route.clone() }).then_some(found.backends)
                })
            }));
            match progress.as_ref().zip(limits.timeout) {
                Some((progress, limit)) => {
                    progress.with_idle_timeout(limit, sending).await.unwrap_or(Err(ForwardError::TimedOut))
                }
                None => sending.await,
            }
        };
        let is_too_long = progress.as_ref().is_some_and(|progress| progress.is_too_large());
        match result.map_err(|error| if is_too_long { ForwardError::BodyTooLarge } else { error }) {
            Ok((response, task, backend_id)) => {
                record.count_response(response.status().is_server_error());
                let mut response = self.relay_response(response, client_upgrade, &task, slot, record);
                if let Some((cookie, value)) = cookie.zip(backend_id.filter(|id| current_id.as_ref() != Some(id)))
                    && let Ok(cookie) = cookie.set_cookie_value(&value).parse()
                {
                    response.headers_mut().append(SET_COOKIE, cookie);
                }
                response
            }
            Err(error) => {
                // If the client aborted or stalled its upload, do not count the error against the task. Otherwise, a
                // client could make the task look faulty, which could roll back an update.
                if progress.is_some_and(|progress| progress.is_abandoned()) {
                    record.fail_attempt(false);
                }
                let response = error.into_response();
                record.count_response(response.status().is_server_error());
                passed.skips_headers = true;
                response
            }
        }
    }

    /// Sends a request, and returns the response, the backend that produced it, and the value for the session's cookie.
    /// After a failure, tries another backend if [`crate::failover`] allows it. `backends_in` looks up the candidate
    /// backends in the current routing snapshot, which can change between attempts.
    pub(crate) async fn send_to_backend(
        &self,
        mut request: Request<Upload>,
        Delivery { protocol, session, replaces_host }: Delivery<'_>,
        record: &mut RequestRecord<'_>,
        backends_in: impl for<'a> Fn(&'a RoutingSnapshot, &Request<Upload>) -> Option<&'a BackendPool> + Sync,
    ) -> Result<(Response<BackendBody>, Arc<Backend>, Option<String>), ForwardError> {
        let mut wait = BackendWait::begin();
        let failover = Failover {
            net: self.connector.for_protocol(protocol, request.version() == Version::HTTP_2),
            prober: &self.prober,
            connections: &self.connections,
            snapshot: &self.snapshot,
            backends_in: &backends_in,
            session: session.unwrap_or_default(),
        };
        let mut refused: Option<io::Error> = None;
        let mut is_repeated = false;
        loop {
            let current = Arc::clone(&self.snapshot.borrow());
            let pool = backends_in(&current, &request).ok_or(ForwardError::RouteChanged)?;
            let pinned = pinned_task(&request, pool.members.iter().map(|task| task.backend.id));
            let mut attempts = failover.attempts(pool, pinned, &mut is_repeated);
            while let Some(task) = attempts.next_task() {
                let task: &PoolMember = &task;
                if replaces_host {
                    replace_host(&mut request, task.backend.address);
                }
                record.begin_attempt(&self.metrics, task);
                let mut outcome = record.track_outcome(request.body());
                let sent = outcome.await_head(record.spare_timer, pin!(attempts.send(task, request))).await;
                request = match sent {
                    Ok(mut response) => {
                        outcome.begin_response(&response);
                        response.body_mut().track(outcome);
                        let cookie = session.and_then(|session| task.cookie_value(session));
                        return Ok((response, Arc::clone(&task.backend), cookie));
                    }
                    Err(SendError::ConnectionLost(error)) => {
                        return Err(ForwardError::ConnectionLost { service: pool.service.clone(), error });
                    }
                    Err(SendError::Replaced(request)) => {
                        record.fail_attempt(false);
                        *request
                    }
                    Err(SendError::NotSent(unsent, error)) => {
                        record.fail_attempt(wait.is_task_error(task));
                        refused = Some(error);
                        *unsent
                    }
                };
            }
            let Some(retry_at) = wait.next_attempt(pool, &self.metrics) else {
                let service = pool.service.clone();
                return Err(match refused {
                    Some(error) => ForwardError::Refused { service, error },
                    None => ForwardError::NoTask { service },
                });
            };
            if pool.can_sleep {
                // The service can scale to zero, so the request may have to wait for a task to start. That can take
                // longer than the route's timeout, which is meant for a running task. Do not count the wait toward the
                // timeout.
                request.body().restart_timeout(retry_at);
            }
            let mut snapshot = self.snapshot.clone();
            let changed = async { snapshot.wait_for(|latest| !Arc::ptr_eq(latest, &current)).await.is_ok() };
            let _changed = timeout_at(retry_at, changed).await;
        }
    }

    /// Prepares a backend's response for the client, and starts the tunnel if both sides upgrade the protocol.
    pub(crate) fn relay_response(
        &self,
        mut response: Response<BackendBody>,
        client_upgrade: Option<OnUpgrade>,
        task: &Arc<Backend>,
        slot: &Arc<ConnectionSlot>,
        record: &mut RequestRecord<'_>,
    ) -> Response<Body> {
        let backend_upgrade =
            (response.status() == StatusCode::SWITCHING_PROTOCOLS).then(|| upgrade::on(&mut response));
        let protocol: Option<HeaderValue> = strip_hop_by_hop(response.headers_mut());
        if response.status() == StatusCode::NO_CONTENT {
            // HTTP/2 clients reset the stream if a 204 response has `Content-Length` (RFC 9110, 8.6).
            response.headers_mut().remove(http::header::CONTENT_LENGTH);
        }
        match (client_upgrade, backend_upgrade) {
            (Some(client_upgrade), Some(backend_upgrade)) => {
                protocol.into_iter().for_each(|protocol| set_upgrade(response.headers_mut(), protocol));
                let held = (Arc::clone(slot), task.track_request(), std::mem::take(&mut record.guards));
                self.tunnels.spawn_graceful("upgraded connection", async move {
                    copy_upgraded(client_upgrade, backend_upgrade).await;
                    drop(held);
                });
            }
            (None, Some(_)) => {
                return text_response(
                    StatusCode::BAD_GATEWAY,
                    "the service's task sent 101 Switching Protocols, but the client did not request an upgrade",
                );
            }
            _ => {}
        }
        *response.version_mut() = Version::HTTP_11;
        response.map(Either::Left)
    }
}

/// Returns true for a gRPC request, which needs HTTP/2 end to end.
fn is_grpc(request: &Request<Incoming>) -> bool {
    request.version() == Version::HTTP_2 && has_grpc_type(request.headers())
}

/// Sets the host of a request to the address of its backend.
fn replace_host(request: &mut Request<Upload>, address: SocketAddr) {
    if request.version() == Version::HTTP_2 {
        let mut parts = request.uri().clone().into_parts();
        parts.authority = address.to_string().parse().ok();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    } else if let Ok(host) = HeaderValue::try_from(address.to_string()) {
        request.headers_mut().insert(HOST, host);
    }
}

/// Copies data in both directions until both sides have closed.
async fn copy_upgraded(client_upgrade: OnUpgrade, backend_upgrade: OnUpgrade) {
    let ended = match tokio::try_join!(client_upgrade, backend_upgrade) {
        Ok((client, task)) => {
            let (mut client, mut task) = (TokioIo::new(client), TokioIo::new(task));
            tokio::io::copy_bidirectional(&mut client, &mut task).await.map(drop)
        }
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "upgraded connection failed");
    }
}
