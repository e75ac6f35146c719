//! The way of a request to a task, and of the answer back.

use crate::affinity::pinned_task;
use crate::answer::{Body, sentence, too_long};
use crate::headers::{Client, cookie as cookie_of, end_connection, go_on_with, introduce};
use crate::logins::Logins;
use crate::on_the_way::{allow, change_response};
use crate::question::{Question, Unclear};
use crate::rates::Rates;
use crate::resolver::is_authority;
use crate::site::{Found, Site};
use crate::task::{Answer, Failure, Task};
use crate::upload::{Progress, Upload, discard};
use crate::ways::Ways;
use http::header::{CONTENT_TYPE, HOST, ORIGIN, SET_COOKIE, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::TokioIo;
use routes::{Asked, Cors, Protocol, Redirect};
use rustls::server::ClientHello;
use seams::{Clock, Tasks};
use sources::Slot;
use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a request waits for a service that has no task ready, or none that takes a connection: its only one may be replaced at this
/// moment, and many programs need seconds until they listen.
const PATIENCE: Duration = Duration::from_secs(10);
/// Where authorities look for an answer (RFC 8555, 8.3), and how long they wait for one that this node is not told yet.
const CHALLENGES: &str = "/.well-known/acme-challenge/";
const CHALLENGE_PATIENCE: Duration = Duration::from_secs(3);
/// Between two rounds through tasks that take none.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// What is needed to answer requests.
pub(crate) struct Forwarder {
    pub(crate) site: watch::Receiver<Arc<Site>>,
    /// The port for TLS.
    pub(crate) https_port: u16,
    /// Lead to tasks.
    pub(crate) ways: Ways,
    /// Connections to tasks.
    pub(crate) connections: Tasks,
    /// What goes on with another protocol, such as WebSockets.
    pub(crate) tunnels: Tasks,
    pub(crate) logins: Logins,
    pub(crate) rates: Rates,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Goes with an answer: the service whose route the request was for.
#[derive(Debug, Clone)]
pub(crate) struct ServedFor(pub(crate) String);

/// Why no task has answered a request.
pub(crate) enum Unanswered {
    /// Another route means it now.
    Changed,
    /// The service has no task that is ready.
    NoTask { service: String },
    /// None of its tasks takes a connection.
    Refused { service: String, error: io::Error },
    /// A task may have had the request, and ended the connection.
    Lost { service: String, error: hyper::Error },
    /// The request is longer than its route takes.
    TooLong,
    /// Nothing has moved for as long as the route allows.
    Late,
}

// === impl Unanswered ===

impl Unanswered {
    /// What the client is told.
    pub(crate) fn answer(self) -> Response<Body> {
        match self {
            Unanswered::Lost { service, error } => {
                tracing::info!(service, %error, "a task did not answer");
                sentence(StatusCode::BAD_GATEWAY, "the service's task ended the connection without an answer")
            }
            Unanswered::Refused { service, error } => {
                tracing::info!(service, %error, "no task takes connections");
                sentence(StatusCode::BAD_GATEWAY, "the service's tasks take no connections on the port of this route")
            }
            Unanswered::NoTask { service } => {
                tracing::debug!(service, "no task is ready");
                sentence(StatusCode::SERVICE_UNAVAILABLE, "no task of the service is ready")
            }
            Unanswered::TooLong => too_long(),
            Unanswered::Late => sentence(
                StatusCode::GATEWAY_TIMEOUT,
                "the service's task did not answer in the time that its route gives",
            ),
            Unanswered::Changed => {
                sentence(StatusCode::SERVICE_UNAVAILABLE, "the routes have changed at this moment: ask again")
            }
        }
    }
}

// === impl Forwarder ===

impl Forwarder {
    /// Answers a request. `server_name` is the host that the client has named for TLS; `slot` is its connection's.
    pub(crate) async fn answer(
        &self,
        request: Request<Incoming>,
        client: Client,
        server_name: Option<&str>,
        slot: &Arc<Slot>,
    ) -> Response<Body> {
        let question = match Question::of(&request) {
            Ok(question) => question,
            Err(unclear) => return sentence(StatusCode::BAD_REQUEST, unclear.as_str()),
        };
        // A proxy in front may have one name for all hosts (RFC 9110, 7.4).
        let server_name = server_name.filter(|_| !client.is_behind_proxy);
        if server_name.is_some_and(|named| !self.is_same_site(named, question.host())) {
            // The client opens a connection for that host (RFC 9110, 15.5.20).
            return sentence(StatusCode::MISDIRECTED_REQUEST, "this connection is for another host");
        }
        if let Some(answer) = self.to_authority(&question).await {
            return sentence(StatusCode::OK, &answer);
        }
        let site = Arc::clone(&self.site.borrow());
        let method = request.method().clone();
        let asked = Asked { host: question.host(), path: &question.path, method: method.as_str() };
        let Some(found) = site.find_for(client, &asked) else {
            if !client.with_tls && site.find(true, &asked).is_some() {
                // Traefik does it for all of port 80, where people say so in its own settings.
                return self.with_tls(&question, Redirect::Temporary);
            }
            return sentence(StatusCode::NOT_FOUND, "no service has a route for this address");
        };
        if !client.with_tls
            && found.route.is_vague()
            && site.find(true, &asked).is_some_and(|found| found.route.is_open)
        {
            // What is not understood keeps nobody from a service that is there with TLS.
            return self.with_tls(&question, Redirect::Temporary);
        }
        let route_of = |path: &str| site.find_for(client, &Asked { path, ..asked }).map(|found| found.route);
        if !question.is_same_in_all_readings(route_of) {
            return sentence(StatusCode::BAD_REQUEST, Unclear::Path.as_str());
        }
        let cors = found.route.on_the_way.cors();
        let origin = cors.and_then(|_| request.headers().get(ORIGIN).cloned());
        let mut answer = match self.at_the_door(&site, found.route, &question, client, &asked) {
            Some(answer) => {
                discard(request, &self.connections);
                answer
            }
            None => self.forward(request, question, client, &found, slot).await,
        };
        if let Some(cors) = cors {
            // A page of another site reads the proxy's own words, too.
            allow(answer.headers_mut(), cors, origin.as_ref(), Cors::after);
        }
        if site.is_logged {
            answer.extensions_mut().insert(ServedFor(found.service.to_owned()));
        }
        answer
    }

    /// What an authority wants to hear before it gives a certificate for the host. It may ask a moment before this node is told; others
    /// are a service's own, which gets its certificates by itself.
    async fn to_authority(&self, question: &Question) -> Option<String> {
        // With TLS, too: it follows whoever in front of this node sends it there.
        let asked = question.path.strip_prefix(CHALLENGES)?;
        let mut site = self.site.clone();
        let known = site.wait_for(|site| site.answers.contains_key(asked));
        let known = tokio::time::timeout(CHALLENGE_PATIENCE, known).await.ok()?.ok()?;
        known.answers.get(asked).cloned()
    }

    /// The same for one that looks at port 443: waits until this node knows what to show.
    pub(crate) async fn know_challenge(&self, hello: &ClientHello<'_>) {
        let Some(host) = hello.server_name().filter(|_| is_authority(hello)).map(str::to_ascii_lowercase) else {
            return;
        };
        let mut site = self.site.clone();
        let known = site.wait_for(|site| site.challenges.contains_key(&host));
        let _in_vain = tokio::time::timeout(CHALLENGE_PATIENCE, known).await;
    }

    /// Browsers use a connection for all hosts of its certificate.
    fn is_same_site(&self, named: &str, host: &str) -> bool {
        if named.eq_ignore_ascii_case(host.strip_suffix('.').unwrap_or(host)) {
            return true;
        }
        let site = self.site.borrow();
        let (named, other) = (site.certificates.find(named), site.certificates.find(host));
        named.zip(other).is_some_and(|(one, other)| Arc::ptr_eq(one, other))
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        mut question: Question,
        client: Client,
        found @ &Found { route, .. }: &Found<'_>,
        slot: &Arc<Slot>,
    ) -> Response<Body> {
        let wants_http2 = route.protocol == Protocol::H2c || is_grpc(&request);
        let protocol = end_connection(request.headers_mut());
        // Only HTTP/1.1 goes on with another one.
        let speaks_http2 = wants_http2 && protocol.is_none();
        let of_client = protocol.map(|protocol| {
            go_on_with(request.headers_mut(), protocol);
            upgrade::on(&mut request)
        });
        introduce(request.headers_mut(), client, question.host_header());
        if let Some(answer) = self.run_middlewares(found, &mut question, &mut request, client, slot).await {
            discard(request, &self.connections);
            return answer;
        }
        let target = if speaks_http2 { question.whole_target(route.protocol) } else { question.target() };
        let Some(target) = target else {
            return sentence(StatusCode::BAD_REQUEST, Unclear::Path.as_str());
        };
        if speaks_http2 {
            request.headers_mut().remove(HOST);
        } else if !request.body().is_end_stream() && request.body().size_hint().exact().is_none() {
            // Without it, the library leaves out the body of a GET.
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        *request.uri_mut() = target;
        let cookie = route.on_the_way.cookie.as_ref();
        let held = |name: &str| cookie_of(request.headers(), name).map(str::to_owned);
        let own = cookie.and_then(|cookie| held(&cookie.name));
        let known = own.clone().or_else(|| held(cookie?.former_name()?));
        *request.version_mut() = if speaks_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        let limits = route.on_the_way.limits;
        let progress = (!limits.is_none()).then(Progress::begin);
        let watch = progress.clone().map(|progress| (progress, limits.body_bytes));
        let request = request.map(|body| Upload::new(body, watch, &self.connections));
        let method = request.method().clone();
        let asking = self.ask(request, route.protocol, known.as_deref(), |site| {
            let asked = Asked { host: question.host(), path: &question.path, method: method.as_str() };
            // The client has passed the door of this one.
            let found = site.find_for(client, &asked)?;
            (std::ptr::eq(found.route, route) || found.route == route).then_some((found.service, found.tasks))
        });
        let answered = match progress.as_ref().zip(limits.timeout) {
            Some((progress, limit)) => progress.within(limit, asking).await.unwrap_or(Err(Unanswered::Late)),
            None => asking.await,
        };
        let is_too_long = progress.is_some_and(|progress| progress.is_too_long());
        match answered.map_err(|why| if is_too_long { Unanswered::TooLong } else { why }) {
            Ok((answer, task)) => {
                let mark = cookie.map(|_| task.mark());
                let mut answer = self.pass_on(answer, of_client, &task, slot);
                change_response(answer.headers_mut(), &route.on_the_way.steps);
                if let Some(cookie) = cookie.filter(|_| own != mark)
                    && let Ok(cookie) = cookie.with(&mark.unwrap_or_default()).parse()
                {
                    answer.headers_mut().append(SET_COOKIE, cookie);
                }
                answer
            }
            Err(why) => why.answer(),
        }
    }

    /// Asks one of the tasks that are there for it, which may change, and others only while nothing of the request has left: first the one
    /// whose mark is `known`. Returns who has answered, too.
    pub(crate) async fn ask(
        &self,
        mut request: Request<Upload>,
        protocol: Protocol,
        known: Option<&str>,
        there: impl for<'a> Fn(&'a Site) -> Option<(&'a str, &'a [Arc<Task>])>,
    ) -> Result<(Response<Answer>, Arc<Task>), Unanswered> {
        let (since, mut site) = (Instant::now(), self.site.clone());
        let way = self.ways.to(protocol, request.version() == Version::HTTP_2);
        let mut refused: Option<io::Error> = None;
        loop {
            let now = Arc::clone(&site.borrow_and_update());
            let (service, tasks) = there(&now).ok_or(Unanswered::Changed)?;
            let mut left: Vec<&Arc<Task>> = tasks.iter().collect();
            let marked = || known.and_then(|mark| left.iter().position(|task| task.mark() == mark));
            let mut again = pinned_task(&request, &left).or_else(marked);
            while let Some(at) = again.take().or_else(|| least_busy(&left)) {
                let task = left.swap_remove(at);
                request = match task.ask(request, way, &self.connections).await {
                    Ok(answer) => return Ok((answer, Arc::clone(task))),
                    Err(Failure::Lost(error)) => return Err(Unanswered::Lost { service: service.to_owned(), error }),
                    Err(Failure::Untouched(unsent, error)) => {
                        refused = Some(error);
                        *unsent
                    }
                };
            }
            let until = since + PATIENCE;
            if Instant::now() >= until {
                let service = service.to_owned();
                return Err(match refused {
                    Some(error) => Unanswered::Refused { service, error },
                    None => Unanswered::NoTask { service },
                });
            }
            if tasks.is_empty() {
                // Whoever tells may be gone for good.
                let _soon = timeout_at(until, site.changed()).await;
            } else {
                sleep(ROUND_PAUSE).await;
            }
        }
    }

    /// Gives a task's answer to the client, and what follows where both go on with another protocol.
    pub(crate) fn pass_on(
        &self,
        mut answer: Response<Answer>,
        of_client: Option<OnUpgrade>,
        task: &Arc<Task>,
        slot: &Arc<Slot>,
    ) -> Response<Body> {
        let of_task = (answer.status() == StatusCode::SWITCHING_PROTOCOLS).then(|| upgrade::on(&mut answer));
        let protocol: Option<HeaderValue> = end_connection(answer.headers_mut());
        if answer.status() == StatusCode::NO_CONTENT {
            // HTTP/2 clients reset a stream that has this header (RFC 9110, 8.6).
            answer.headers_mut().remove(http::header::CONTENT_LENGTH);
        }
        match (of_client, of_task) {
            (Some(of_client), Some(of_task)) => {
                protocol.into_iter().for_each(|protocol| go_on_with(answer.headers_mut(), protocol));
                let (slot, busy) = (Arc::clone(slot), task.begin());
                self.tunnels.spawn_to_end("connection with another protocol", async move {
                    join(of_client, of_task).await;
                    drop((slot, busy));
                });
            }
            (None, Some(_)) => return sentence(StatusCode::BAD_GATEWAY, "the task speaks another protocol"),
            _ => {}
        }
        *answer.version_mut() = Version::HTTP_11;
        answer.map(Either::Left)
    }
}

/// What needs HTTP/2 on the whole way.
fn is_grpc(request: &Request<Incoming>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    // What goes on as `-web` is for HTTP/1.1, too.
    let rest = kind.strip_prefix(b"application/grpc");
    request.version() == Version::HTTP_2 && rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// The one with the fewest requests under way; of several this node's, and else any.
fn least_busy(tasks: &[&Arc<Task>]) -> Option<usize> {
    let busy = |task: &Task| (task.under_way(), Reverse(task.is_here), task.turn());
    tasks.iter().enumerate().min_by_key(|(_, task)| busy(task)).map(|(at, _)| at)
}

/// Passes on what both say until both have ended.
async fn join(of_client: OnUpgrade, of_task: OnUpgrade) {
    let ended = match tokio::try_join!(of_client, of_task) {
        Ok((client, task)) => {
            let (mut client, mut task) = (TokioIo::new(client), TokioIo::new(task));
            tokio::io::copy_bidirectional(&mut client, &mut task).await.map(drop)
        }
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection with another protocol ended");
    }
}
