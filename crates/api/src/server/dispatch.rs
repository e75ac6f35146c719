//! Request dispatch: finds the route, authorizes the caller and runs the handler.

use crate::routes::{self, ApiRoute, Handler};
use crate::server::access;
use crate::transport::caller::Caller;
use crate::transport::go_compat::Exchange;
use crate::transport::reply::{Body, Reply, failure, redirect, with_permit};
use crate::transport::request::{Path, Query, Request, WriteFn, clean_url};
use crate::transport::timeout_stream::StallPolicy;
use crate::{Api, extensions::dry_run, handlers::system};
use docker_api::Failure;
use http::{Method, request::Parts};

/// The state of the connection that a request arrived on.
pub(crate) struct ConnectionContext {
    /// The authenticated client.
    pub(crate) caller: Caller,
    /// Whether the connection times out when the client stops reading.
    pub(crate) stall_policy: StallPolicy,
    /// The progress of the current request and response.
    pub(crate) exchange: Exchange,
}

/// Adds a request to the audit log if it is canceled. The engine carries out a request such as `container stop` even if
/// the client does not wait for the response.
struct CancelGuard<'a> {
    api: &'a Api,
    is_armed: bool,
}

/// Handles one request. The body is not read until the request has been authorized.
pub(crate) async fn dispatch(api: &Api, connection: &ConnectionContext, parts: Parts, body: Body) -> Reply {
    if let Some(clean) = clean_url(&parts.uri) {
        return redirect(&clean);
    }
    let api = &api.on_behalf_of(&connection.caller);
    let mut reply = route_request(api, connection, parts, body).await.unwrap_or_else(|e| failure(&e));
    system::common_headers(api, reply.headers_mut()).await;
    reply
}

/// Finds the route of a request, handles the request if the client may use the route, and audits it.
async fn route_request(api: &Api, connection: &ConnectionContext, parts: Parts, body: Body) -> Result<Reply, Failure> {
    let path = Path::parse(parts.uri.path())?;
    access::check_expiry(api.caller(), api.deps().env.clock.unix_now())?;
    let route = routes::find(&parts.method, &path).ok_or_else(Failure::page_not_found)?;
    let (name, query) = (route.path_param(&path), Query::parse(parts.uri.query()));
    let is_dry_run = query.is_on("plan");
    {
        let mut audit = api.client.audit.lock();
        (audit.action, audit.subject.object) = (route.action(&query), name.clone());
        if route.path.starts_with("/swarmlite/stacks/") || route.path.starts_with("/swarmlite/stack-copies/") {
            audit.subject.stack.clone_from(&name);
        }
    }
    let serve = async {
        access::authorize(api.caller(), &api.client.rights, route, &path, is_dry_run)?;
        // Log write requests from remote clients (`expires_at` is `None` on the local socket). Also log connection
        // upgrades: an upgraded connection can make changes even if the method is `GET`. Forwarded connections, the
        // only streams of the swarm that use `POST`, are too many to log.
        let is_write = !matches!(parts.method, Method::GET | Method::HEAD) && (route.uses_engine() || !route.streaming);
        if api.caller().expires_at.is_some() && (route.upgrades || is_write) {
            tracing::info!(
                caller = api.caller().name, method = %parts.method, path = path.rest,
                "audit: authorized a write request on the API's TCP port"
            );
        }
        let stream_permit = route.streaming.then(|| api.acquire_stream_permit()).transpose()?;
        connection.stall_policy.allow_pause(route.allows_paused_reader());
        connection.exchange.streaming(route.streaming);
        let request = Request {
            method: parts.method,
            path,
            query,
            headers: parts.headers,
            body,
            uri: parts.uri,
            http_version: parts.version,
            extensions: parts.extensions,
            may_upgrade: route.upgrades,
            stream_permit,
        };
        handle(api, route, request, name).await
    };
    // A write handler is never canceled, and records its own outcome.
    let mut guard = CancelGuard { api, is_armed: route.audited && !matches!(route.handler, Handler::Write(_)) };
    let result = serve.await;
    guard.disarm();
    record_outcome(api, route, is_dry_run, &result);
    result
        .map_err(|failure| if api.grant().is_some() { access::with_scope_hint(api.caller(), failure) } else { failure })
}

/// Adds a finished request to the audit log, unless its transaction or an earlier call has done that.
fn record_outcome(api: &Api, route: &ApiRoute, is_dry_run: bool, result: &Result<Reply, Failure>) {
    let was_finished = std::mem::replace(&mut api.client.audit.lock().is_finished, true);
    if was_finished {
        return;
    }
    let status = result.as_ref().map_or_else(|failure| failure.status, |reply| reply.status().as_u16());
    let is_committed = api.client.audit.lock().is_committed;
    match result {
        Err(failure) if status == 403 => api.record_request(status, Some(&failure.message)),
        _ if route.audited && !(is_dry_run && route.plannable) && (status >= 400 || !is_committed) => {
            api.record_request(status, None);
        }
        _ => {}
    }
}

/// Runs the route's handler. `name` is the value of the route's first path parameter.
async fn handle(api: &Api, route: &'static ApiRoute, mut request: Request, name: String) -> Result<Reply, Failure> {
    // `?plan=1` requests a dry run. A handler that does not support dry runs would ignore the parameter and apply the
    // change, so reject the request.
    let may_write = matches!(route.handler, Handler::Write(_)) || !matches!(request.method, Method::GET | Method::HEAD);
    if may_write && !route.plannable && request.query.is_on("plan") {
        return Err(dry_run::not_plannable());
    }
    match route.handler {
        Handler::Read(read) => {
            let reply = read(api, &request, &name).await?;
            Ok(with_permit(reply, request.stream_permit.take()))
        }
        Handler::Write(write) => run_to_completion(api, route, write, request, name).await,
        Handler::Engine => api.proxy(&mut request).await,
        Handler::Both(handler) => handler(api, request, &name).await,
    }
}

/// Runs a write handler in a separate task, so that it completes even if the client disconnects.
async fn run_to_completion(
    api: &Api,
    route: &'static ApiRoute,
    write: WriteFn,
    request: Request,
    name: String,
) -> Result<Reply, Failure> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let api = api.clone();
    api.deps().tasks.clone().spawn_graceful("api request", async move {
        let is_dry_run = request.query.is_on("plan");
        let reply = match is_dry_run {
            true => dry_run::respond(&api, write, request, &name).await,
            false => write(&api, request, &name).await,
        };
        record_outcome(&api, route, is_dry_run, &reply);
        let _client_is_gone = sender.send(reply);
    });
    receiver.await.unwrap_or_else(|_| {
        let text = "the daemon is stopping or had an internal error, so the outcome of the request is unknown; check the current state before you retry";
        Err(Failure::new(503, text))
    })
}

// === impl CancelGuard ===

impl CancelGuard<'_> {
    fn disarm(&mut self) {
        self.is_armed = false;
    }
}

impl Drop for CancelGuard<'_> {
    fn drop(&mut self) {
        if self.is_armed {
            self.api.record_canceled_request();
        }
    }
}
