//! Probes the routes of a task from inside its network namespace. No proxy sees these requests, so they pass its
//! redirects and logins, wake no service, and are neither counted nor logged.

use crate::AgentContext;
use engine::{ContainerState, EngineError};
use futures::future::join_all;
use model::{Listeners, RouteAnswer, RouteProbe};
use std::time::Duration;

/// The maximum number of redirects that a probe follows. A login can redirect without end if the client has no cookies.
const REDIRECTS_MAX: usize = 5;

/// Sends the probes concurrently. Returns `None` if this node cannot reach the container, which says nothing about
/// its application.
pub(crate) async fn send(
    context: &AgentContext,
    container: &ContainerState,
    probes: &[RouteProbe],
    timeout: Duration,
) -> Option<Vec<RouteAnswer>> {
    let listeners = context.engine.listeners(container).await?;
    let mut sent = Vec::new();
    for probe in probes {
        sent.push(tokio::time::timeout(timeout, send_one(context, container, &listeners, probe)));
    }
    join_all(sent).await.into_iter().map(|answer| answer.unwrap_or(Some(RouteAnswer::Silent))).collect()
}

async fn send_one(
    context: &AgentContext,
    container: &ContainerState,
    listeners: &Listeners,
    probe: &RouteProbe,
) -> Option<RouteAnswer> {
    // The engine also connects to a port that is bound to localhost, unlike the proxy.
    let port = probe.port.or(listeners.default_route_port()).filter(|port| !listeners.lacks(*port));
    let Some(port) = port else { return Some(RouteAnswer::Closed) };
    match send_to(context, container, port, probe).await? {
        // The proxy passes gRPC on as HTTP/2 on any route, and such a server may know no other protocol.
        RouteAnswer::Closed if !probe.is_http2 && !probe.has_tls => {
            send_to(context, container, port, &RouteProbe { is_http2: true, ..probe.clone() }).await
        }
        answer => Some(answer),
    }
}

async fn send_to(
    context: &AgentContext,
    container: &ContainerState,
    port: u16,
    probe: &RouteProbe,
) -> Option<RouteAnswer> {
    let (mut probe, mut redirects) = (probe.clone(), 0);
    loop {
        let stream = match context.engine.connect_to_port(&container.id, port).await {
            Ok(stream) => stream,
            Err(EngineError::Rejected(_)) => return Some(RouteAnswer::Closed),
            Err(error) => {
                tracing::debug!(container = container.name, "failed to probe a route: {error}");
                return None;
            }
        };
        match proxy::probe_route(stream, &probe, &context.env.clock).await {
            (_, Some(next)) if redirects < REDIRECTS_MAX => (probe, redirects) = (next, redirects + 1),
            (answer, _) => return Some(answer),
        }
    }
}
