//! The way of a request: the row of its route says whether the caller may send it, and what answers it.

use crate::access;
use crate::caller::Caller;
use crate::go_compat::Exchange;
use crate::reply::{Body, Reply, failure, redirect, with_permit};
use crate::request::{Path, Query, Request, WriteFn, clean_url};
use crate::routes::{ApiRoute, Handler};
use crate::timeout_stream::StallPolicy;
use crate::{Api, dry_run, system};
use docker_api::Failure;
use http::{Method, request::Parts};
use tokio::sync::OwnedSemaphorePermit;

/// What a request's connection is.
pub(crate) struct ConnectionContext {
    /// Who is at its other end.
    pub(crate) caller: Caller,
    /// How long it waits for a reader that does not read.
    pub(crate) stall_policy: StallPolicy,
    /// Whether the client is waited for, or waits.
    pub(crate) exchange: Exchange,
}

/// Answers one request, whatever it is. Nothing of its body is read before the table has let it through.
pub(crate) async fn dispatch(api: &Api, connection: &ConnectionContext, parts: Parts, body: Body) -> Reply {
    if let Some(clean) = clean_url(&parts.uri) {
        return redirect(&clean);
    }
    let result = match admit(api, &connection.caller, &parts) {
        Ok((route, path, permit)) => {
            connection.stall_policy.allow_pause(route.allows_paused_reader());
            connection.exchange.streaming(route.streaming);
            let name = route.path_param(&path);
            let request = Request {
                method: parts.method,
                path,
                query: Query::parse(parts.uri.query()),
                headers: parts.headers,
                caller: connection.caller.clone(),
                body,
                uri: parts.uri,
                http_version: parts.version,
                extensions: parts.extensions,
                may_upgrade: route.upgrades,
                stream_permit: permit,
            };
            handle(api, route, request, name).await
        }
        Err(e) => Err(e),
    };
    let mut reply = result.unwrap_or_else(|e| failure(&e));
    system::common_headers(api, reply.headers_mut()).await;
    reply
}

/// The request's row and path, and a place among the streams when it wants one.
fn admit(
    api: &Api,
    caller: &Caller,
    parts: &Parts,
) -> Result<(&'static ApiRoute, Path, Option<OwnedSemaphorePermit>), Failure> {
    let path = Path::parse(parts.uri.path())?;
    let route = access::authorize(caller, &parts.method, &path, api.deps().env.clock.unix_now())?;
    // What becomes a tunnel may change anything, whatever its method.
    if caller.expires_at.is_some() && (route.upgrades || !matches!(parts.method, Method::GET | Method::HEAD)) {
        tracing::info!(caller = caller.name, method = %parts.method, path = path.rest, "a change over the API's TCP port");
    }
    let permit = route.streaming.then(|| api.acquire_stream_permit()).transpose()?;
    Ok((route, path, permit))
}

/// Has the row's handler answer. `name` is what stands in the path where the row has its braces.
async fn handle(api: &Api, route: &'static ApiRoute, mut request: Request, name: String) -> Result<Reply, Failure> {
    match route.handler {
        Handler::Read(read) => {
            let reply = read(api, &request, &name).await?;
            Ok(with_permit(reply, request.stream_permit.take()))
        }
        Handler::Write(write) => run_to_completion(api, route, write, request, name).await,
        Handler::Engine => api.proxy(&mut request).await,
        Handler::Both(handler) => {
            let api = api.on_behalf_of(&request.caller);
            handler(&api, request, &name).await
        }
    }
}

/// A request that changes something goes on to its end even when the client hangs up.
async fn run_to_completion(
    api: &Api,
    route: &'static ApiRoute,
    write: WriteFn,
    request: Request,
    name: String,
) -> Result<Reply, Failure> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let api = api.on_behalf_of(&request.caller);
    api.deps().tasks.clone().spawn_graceful("api request", async move {
        let reply = match request.query.is_on("plan") {
            true if route.plannable => dry_run::respond(&api, write, request, &name).await,
            true => Err(dry_run::not_plannable()),
            false => write(&api, request, &name).await,
        };
        let _client_is_gone = sender.send(reply);
    });
    receiver.await.unwrap_or_else(|_| {
        let text = "the daemon is stopping; what the request asked for may or may not have been done";
        Err(Failure::new(503, text))
    })
}
