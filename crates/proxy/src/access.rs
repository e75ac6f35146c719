//! Access checks and middlewares that run before a request is forwarded.

use crate::basic_auth::{AuthResult, credentials};
use crate::compress::negotiate;
use crate::forward::{Forwarder, RequestContext};
use crate::headers::{Client, remove_with_aliases};
use crate::middleware::{PassedSteps, RequestHead, add_cors_headers, change_request_headers, normal_target};
use crate::response::{Body, payload_too_large, redirect, text_response, unauthorized};
use crate::snapshot::{RouteMatch, RoutingSnapshot};
use crate::target::{InvalidTarget, RequestTarget};
use http::header::{ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use routes::{Cors, MiddlewareStep, Redirect, Rewrite, Route, RouteRequest, is_allowed};

// === impl Forwarder ===

impl Forwarder {
    /// Runs the checks that precede a route's middlewares. Returns a response if the route is blocked or the client
    /// must switch to HTTPS.
    pub(crate) fn check_access(
        &self,
        snapshot: &RoutingSnapshot,
        route: &Route,
        target: &RequestTarget,
        &RequestContext { client, tls_options, .. }: &RequestContext<'_>,
        route_request: &RouteRequest<'_>,
    ) -> Option<Response<Body>> {
        if route.is_blocked() {
            // The response gives no details. Operators get them from `swarmlite service why`.
            let text = match route.is_active {
                true => "this route rejects all requests because its service has invalid or unsupported labels",
                false => "this route is inactive because the proxy has no network path to the tasks of its service",
            };
            return Some(text_response(StatusCode::FORBIDDEN, text));
        }
        if client.with_tls {
            // Check the route's TLS options for each request. The connection's handshake may have been for another
            // host, or the options may have changed since.
            let has_version = !route.tls.options.requires_tls13 || tls_options.requires_tls13 || client.is_offloaded;
            let is_met = has_version && route.tls.options.is_met_by(tls_options);
            let text = match has_version {
                true => "this connection lacks the client certificate that the route requires",
                false => "this connection does not use TLS 1.3, which the route requires",
            };
            return (!is_met).then(|| text_response(StatusCode::MISDIRECTED_REQUEST, text));
        }
        if !route.tls.options.client_cas.is_empty() && route.entry_points.https {
            return Some(self.redirect_to_https(target, Redirect::Temporary));
        }
        // Once a host has a certificate, its plain HTTP requests are redirected to HTTPS by default. If a middleware
        // requires HTTPS explicitly, that redirect runs at its position in the middleware chain instead.
        let has_tls = || {
            snapshot.certificates.is_trusted(target.host(), self.clock.unix_now())
                && snapshot.find(true, route_request).is_some()
        };
        let middlewares = &route.middlewares;
        let by_default =
            (!middlewares.requires_https() && has_tls()).then(|| middlewares.to_https.unwrap_or(Redirect::Temporary));
        // Also redirect if the request matches an HTTPS route that is stricter than this route. Otherwise, a client
        // could bypass the restrictions by using plain HTTP. Backends decode paths in different ways, so check each
        // possible decoding of the path.
        let is_stricter = |path: &str| snapshot.is_stricter_with_tls(route, &RouteRequest { path, ..*route_request });
        let is_bypass = || is_stricter(route_request.path) || !target.is_unambiguous(is_stricter);
        let kind = by_default.or_else(|| is_bypass().then_some(Redirect::Temporary))?;
        Some(self.redirect_to_https(target, kind))
    }

    /// Runs the middlewares of a route in declared order. Returns the response if the request must not reach a task.
    pub(crate) async fn run_middlewares<'a>(
        &self,
        &RouteMatch { route, backends, .. }: &RouteMatch<'a>,
        target: &mut RequestTarget,
        request: &mut Request<Incoming>,
        context: &mut RequestContext<'_>,
        passed: &mut PassedSteps<'a>,
    ) -> Option<Response<Body>> {
        let (client, slot, service) = (context.client, context.slot, &backends.service);
        let (steps, limits) = (&route.middlewares.steps, route.middlewares.limits);
        for (at, step) in steps.iter().enumerate() {
            let response = match step {
                MiddlewareStep::RedirectToHttps(kind) => {
                    (!client.with_tls).then(|| self.redirect_to_https(target, *kind))
                }
                MiddlewareStep::Redirect(rewrite, kind) => redirect_by_pattern(rewrite, *kind, target, client),
                MiddlewareStep::AllowList(networks) => (!is_allowed(networks, client.address)).then(|| {
                    text_response(StatusCode::FORBIDDEN, "this route does not allow clients from your network")
                }),
                MiddlewareStep::RateLimit(rate) => {
                    (!self.rate_limiter.try_acquire(format!("{service} {} {at}", route.name), client.address, *rate))
                        .then(|| {
                            text_response(StatusCode::TOO_MANY_REQUESTS, "the rate limit of this route was exceeded")
                        })
                }
                MiddlewareStep::BasicAuth(users) => {
                    match self
                        .basic_auth
                        .authenticate(users, request.headers().get(AUTHORIZATION), client.address)
                        .await
                    {
                        AuthResult::Accepted => None,
                        AuthResult::Rejected => Some(unauthorized()),
                        AuthResult::Busy => Some(text_response(
                            StatusCode::TOO_MANY_REQUESTS,
                            "too many login attempts are in progress: try again",
                        )),
                    }
                }
                // The future is boxed, so that it does not enlarge the future of every request.
                MiddlewareStep::ForwardAuth(auth) => Box::pin(self.forward_auth(auth, target, request, slot)).await,
                MiddlewareStep::Preflight(cors) => preflight(cors, request),
                MiddlewareStep::Path(change) => {
                    let changed = target.change(std::slice::from_ref(change), request.headers_mut());
                    changed.err().map(|error| text_response(StatusCode::BAD_REQUEST, error.as_str()))
                }
                MiddlewareStep::RequestHeaders(desired) => {
                    change_request_headers(request.headers_mut(), desired);
                    None
                }
                MiddlewareStep::UserHeader(name) => {
                    set_user_header(request.headers_mut(), name);
                    None
                }
                MiddlewareStep::InFlightLimit(limit) => {
                    let host = target.host().trim_end_matches('.').to_ascii_lowercase();
                    match self.in_flight_limiter.try_acquire(format!("{service} {} {at} {host}", route.name), *limit) {
                        Some(permit) => {
                            context.record.guards.permits.push(permit);
                            None
                        }
                        None => Some(text_response(
                            StatusCode::TOO_MANY_REQUESTS,
                            "this route has too many requests in flight",
                        )),
                    }
                }
                MiddlewareStep::Compress(settings) => {
                    if let Some(encoding) = negotiate(settings, request) {
                        passed.compression = Some((settings, encoding));
                    }
                    None
                }
                MiddlewareStep::ErrorPages(_) => {
                    passed.request.get_or_insert_with(|| {
                        let origin = origin_of(target, client).unwrap_or_default();
                        let url = format!("{origin}{}", target.origin_uri().unwrap_or_default());
                        Box::new(RequestHead { url, headers: HeaderMap::new() })
                    });
                    None
                }
                MiddlewareStep::ResponseHeaders(_) => None,
            };
            if response.is_some() {
                return response;
            }
            passed.steps = &steps[..=at];
        }
        if route.is_noop {
            return Some(text_response(StatusCode::IM_A_TEAPOT, "this route has no backend service"));
        }
        limits.body_bytes.is_some_and(|limit| request.body().size_hint().lower() > limit).then(payload_too_large)
    }

    /// Redirects the client to the same URL with HTTPS.
    pub(crate) fn redirect_to_https(&self, target: &RequestTarget, kind: Redirect) -> Response<Body> {
        let port = if self.https_port == 443 { String::new() } else { format!(":{}", self.https_port) };
        let response =
            target.origin_uri().and_then(|page| redirect(&format!("https://{}{port}{page}", target.host()), kind));
        response.unwrap_or_else(|| text_response(StatusCode::BAD_REQUEST, InvalidTarget::Path.as_str()))
    }
}

/// Returns the scheme and authority of the URL that the client requested.
fn origin_of(target: &RequestTarget, client: Client) -> Option<String> {
    let scheme = if client.with_tls { "https" } else { "http" };
    Some(format!("{scheme}://{}", target.host_header()?.to_str().ok()?))
}

/// Redirects a request whose URL matches the pattern. The URL is tried as the client sent it, and then with a
/// normalized path.
fn redirect_by_pattern(
    rewrite: &Rewrite,
    kind: Redirect,
    request_target: &RequestTarget,
    client: Client,
) -> Option<Response<Body>> {
    let origin = origin_of(request_target, client)?;
    let rewritten = |target: String| rewrite.apply(&format!("{origin}{target}"));
    let location =
        rewritten(request_target.origin_uri()?.to_string()).or_else(|| rewritten(normal_target(request_target)?))?;
    Some(
        redirect(&location, kind)
            .unwrap_or_else(|| text_response(StatusCode::BAD_REQUEST, InvalidTarget::Path.as_str())),
    )
}

/// Sets the header `name` to the user name that basic authentication has accepted.
fn set_user_header(headers: &mut HeaderMap, name: &str) {
    let Ok(name) = name.parse::<HeaderName>() else { return };
    let user = headers.get(AUTHORIZATION).and_then(credentials);
    remove_with_aliases(headers, &[name.as_str()]);
    if let Some(user) = user.and_then(|(user, _)| HeaderValue::from_bytes(&user).ok()) {
        headers.insert(name, user);
    }
}

/// Responds to a CORS preflight request.
fn preflight(cors: &Cors, request: &Request<Incoming>) -> Option<Response<Body>> {
    let is_preflight =
        request.method() == Method::OPTIONS && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    let origin = request.headers().get(ORIGIN).filter(|_| is_preflight)?;
    let mut response = text_response(StatusCode::OK, "");
    add_cors_headers(response.headers_mut(), cors, Some(origin), Cors::preflight_headers);
    Some(response)
}
