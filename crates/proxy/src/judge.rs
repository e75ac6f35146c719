//! Services that are asked of each request whether it may pass, as Traefik's `forwardauth` does.

use crate::answer::{Body, sentence};
use crate::forward::{Forwarder, Unanswered};
use crate::headers::{INTRODUCTION, end_connection, forget};
use crate::on_the_way::normal_target;
use crate::question::Question;
use crate::upload::Upload;
use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::Incoming;
use routes::{ForwardAuth, Judge, Protocol};
use sources::Slot;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// For an answer, as in Traefik.
const LIMIT: Duration = Duration::from_secs(30);
/// What is read of an answer that only says yes, so that its connection can be used again.
const YES_BYTES_MAX: usize = 64 << 10;
/// What is asked for.
const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const ADDRESS: HeaderName = HeaderName::from_static("x-forwarded-uri");

// === impl Forwarder ===

impl Forwarder {
    /// Asks whether a request may pass that says already who its client is. Returns what the client is told if not; else the request says
    /// what the task has to know.
    pub(crate) async fn judge(
        &self,
        auth: &ForwardAuth,
        question: &Question,
        request: &mut Request<Incoming>,
        slot: &Arc<Slot>,
    ) -> Option<Response<Body>> {
        let nobody = || {
            let text = "the authentication service of this route was not found";
            sentence(StatusCode::SERVICE_UNAVAILABLE, text)
        };
        let Some(asking) = asking(auth, question, request) else { return Some(nobody()) };
        if self.site.borrow().judge(&auth.judge).is_none() {
            return Some(nobody());
        }
        let answered = self.ask(asking, auth.judge.protocol, None, |site| site.judge(&auth.judge));
        let (answer, task) = match timeout(LIMIT, answered).await.unwrap_or(Err(Unanswered::Late)) {
            Ok(answered) => answered,
            Err(why) => return Some(why.answer()),
        };
        if !answer.status().is_success() {
            let answer = self.pass_on(answer, None, &task, slot);
            let wants_head = request.method() == Method::HEAD;
            return Some(if wants_head { answer.map(|_| Either::Right(Full::default())) } else { answer });
        }
        let (head, body) = answer.into_parts();
        for name in auth.response_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok()) {
            // A client's own word for it would count as the service's.
            forget(request.headers_mut(), &[name.as_str()]);
            for value in head.headers.get_all(&name) {
                request.headers_mut().append(name.clone(), value.clone());
            }
        }
        let _whole = timeout(LIMIT, Limited::new(body, YES_BYTES_MAX).collect()).await;
        None
    }
}

/// The request that asks about another one.
fn asking(auth: &ForwardAuth, question: &Question, about: &Request<Incoming>) -> Option<Request<Upload>> {
    let mut headers = about.headers().clone();
    end_connection(&mut headers);
    headers.remove(CONTENT_LENGTH);
    if !auth.request_headers.is_empty() {
        let is_named = |name: &HeaderName| auth.request_headers.iter().any(|wanted| name.as_str() == wanted);
        let is_wanted = |name: &HeaderName| INTRODUCTION.contains(name) || is_named(name);
        let others: Vec<HeaderName> = headers.keys().filter(|name| !is_wanted(name)).cloned().collect();
        others.iter().for_each(|name| drop(headers.remove(name)));
    }
    headers.insert(METHOD, HeaderValue::from_str(about.method().as_str()).ok()?);
    headers.insert(ADDRESS, HeaderValue::from_str(&normal_target(question)?).ok()?);
    headers.insert(HOST, host(&auth.judge)?);
    let mut request = Request::new(Upload::default());
    (*request.uri_mut(), *request.headers_mut()) = (auth.page.parse::<Uri>().ok()?, headers);
    if let Some(client) = about.extensions().get::<crate::affinity::ClientContext>() {
        request.extensions_mut().insert(client.clone());
    }
    Some(request)
}

fn host(Judge { host, port, protocol, .. }: &Judge) -> Option<HeaderValue> {
    let is_usual = matches!((protocol, port), (Protocol::Http, 80) | (Protocol::Https, 443));
    HeaderValue::from_str(&if is_usual { host.clone() } else { format!("{host}:{port}") }).ok()
}
