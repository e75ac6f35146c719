//! Clients that do not get through a route, or not this way: what they are told.

use crate::answer::{Body, redirect, sentence, too_long, who_is_it};
use crate::forward::Forwarder;
use crate::headers::Client;
use crate::logins::Login;
use crate::on_the_way::{allow, change_headers, change_response, normal_target};
use crate::question::{Question, Unclear};
use crate::site::{Found, Site};
use http::header::{ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use routes::{Asked, Cors, Redirect, Rewrite, Route, Step, is_allowed};
use sources::Slot;
use std::sync::Arc;

// === impl Forwarder ===

impl Forwarder {
    /// Returns the response for a request that must not reach the middlewares of its route.
    pub(crate) fn at_the_door(
        &self,
        site: &Site,
        route: &Route,
        question: &Question,
        client: Client,
        asked: &Asked<'_>,
    ) -> Option<Response<Body>> {
        if route.is_blocked() {
            // `service why` says what is not understood.
            let text = match route.is_active {
                true => "nobody gets through this route: its service's labels are not understood",
                false => "this route is not active",
            };
            return Some(sentence(StatusCode::FORBIDDEN, text));
        }
        if client.with_tls {
            return None;
        }
        // A host is served with TLS alone once it has a certificate. An explicit redirect runs in its place among the middlewares.
        let has_tls =
            || site.certificates.is_trusted(question.host(), self.clock.unix_now()) && site.find(true, asked).is_some();
        let way = &route.on_the_way;
        let by_default = (!way.requires_https() && has_tls()).then(|| way.to_https.unwrap_or(Redirect::Temporary));
        // Port 80 must not lead around a restriction on port 443, however the task reads the path.
        let is_stricter = |path: &str| site.is_stricter_with_tls(route, &Asked { path, ..*asked });
        let is_bypass = || is_stricter(asked.path) || !question.is_same_in_all_readings(is_stricter);
        let how = by_default.or_else(|| is_bypass().then_some(Redirect::Temporary))?;
        Some(self.with_tls(question, how))
    }

    /// Runs the middlewares of a route in declared order. Returns the response if the request must not reach a task.
    pub(crate) async fn run_middlewares(
        &self,
        Found { route, service, .. }: &Found<'_>,
        question: &mut Question,
        request: &mut Request<Incoming>,
        client: Client,
        slot: &Arc<Slot>,
    ) -> Option<Response<Body>> {
        let (steps, limits) = (&route.on_the_way.steps, route.on_the_way.limits);
        for (at, step) in steps.iter().enumerate() {
            let response = match step {
                Step::RedirectToHttps(how) => (!client.with_tls).then(|| self.with_tls(question, *how)),
                Step::Redirect(rewrite, how) => redirect_by_pattern(rewrite, *how, question, client),
                Step::AllowList(networks) => (!is_allowed(networks, client.address))
                    .then(|| sentence(StatusCode::FORBIDDEN, "this route is not for clients from your network")),
                Step::RateLimit(rate) => {
                    (!self.rates.take(format!("{service} {} {at}", route.name), client.address, *rate))
                        .then(|| sentence(StatusCode::TOO_MANY_REQUESTS, "you ask more often than this route allows"))
                }
                Step::BasicAuth(users) => {
                    match self.logins.look(users, request.headers().get(AUTHORIZATION), client.address).await {
                        Login::Right => None,
                        Login::Wrong => Some(who_is_it()),
                        Login::Busy => {
                            Some(sentence(StatusCode::TOO_MANY_REQUESTS, "too many passwords are looked at: ask again"))
                        }
                    }
                }
                Step::ForwardAuth(auth) => self.judge(auth, question, request, slot).await,
                Step::Preflight(cors) => preflight(cors, request),
                Step::Path(change) => {
                    let changed = question.change(std::slice::from_ref(change), request.headers_mut());
                    changed.err().map(|unclear| sentence(StatusCode::BAD_REQUEST, unclear.as_str()))
                }
                Step::RequestHeaders(wanted) => {
                    change_headers(request.headers_mut(), wanted);
                    None
                }
                Step::ResponseHeaders(_) => None,
            };
            if let Some(mut response) = response {
                change_response(response.headers_mut(), &steps[..at]);
                return Some(response);
            }
        }
        if route.is_noop {
            let mut response = sentence(StatusCode::IM_A_TEAPOT, "this route leads to no service");
            change_response(response.headers_mut(), steps);
            return Some(response);
        }
        limits.body_bytes.is_some_and(|most| request.body().size_hint().lower() > most).then(too_long)
    }

    /// Sends a client to the same page with TLS.
    pub(crate) fn with_tls(&self, question: &Question, how: Redirect) -> Response<Body> {
        let port = if self.https_port == 443 { String::new() } else { format!(":{}", self.https_port) };
        let there =
            question.target().and_then(|page| redirect(&format!("https://{}{port}{page}", question.host()), how));
        there.unwrap_or_else(|| sentence(StatusCode::BAD_REQUEST, Unclear::Path.as_str()))
    }
}

/// Redirects a request whose URL matches the pattern, as it was sent or in normal form.
fn redirect_by_pattern(
    rewrite: &Rewrite,
    how: Redirect,
    question: &Question,
    client: Client,
) -> Option<Response<Body>> {
    let scheme = if client.with_tls { "https" } else { "http" };
    let origin = format!("{scheme}://{}", question.host_header()?.to_str().ok()?);
    let rewritten = |target: String| rewrite.of(&format!("{origin}{target}"));
    let location = rewritten(question.target()?.to_string()).or_else(|| rewritten(normal_target(question)?))?;
    Some(redirect(&location, how).unwrap_or_else(|| sentence(StatusCode::BAD_REQUEST, Unclear::Path.as_str())))
}

/// Responds to a CORS preflight request.
fn preflight(cors: &Cors, request: &Request<Incoming>) -> Option<Response<Body>> {
    let is_preflight =
        request.method() == Method::OPTIONS && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    let origin = request.headers().get(ORIGIN).filter(|_| is_preflight)?;
    let mut response = sentence(StatusCode::OK, "");
    allow(response.headers_mut(), cors, Some(origin), Cors::before);
    Some(response)
}
