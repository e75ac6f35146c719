//! Readiness and connection draining for tasks that receive connections. The runner waits for the container to listen
//! on a port, and to answer the routes of its [`PortCheck`], before it reports the task as running. Before it stops the
//! container, it waits until no new connections arrive and the HTTP proxies have finished their requests. Each wait has
//! a time limit.
//!
//! A proxy keeps a connection to a stopping task open only while a request is in flight on it. The container's socket
//! table therefore shows the requests of all proxies, on any node, without a message between the nodes.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use engine::{ContainerPhase, ContainerState, Health};
use model::{
    Attachment, NetworkId, PackedEndpoint, PortCheck, PortFault, RouteAnswer, RouteProbe, ServiceRecord, Task,
    TaskCause, TaskState, TaskStatus, limits,
};
use network::DesiredNetworks;
use network::balance::node_sources;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Poll interval for a container's sockets.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a container to listen on a port, if it has no health check. Many containers never listen.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces `LISTEN_TIMEOUT` for a service that has ingress ports or HTTP routes, and is therefore expected to listen.
const PUBLISHED_LISTEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a task with a [`PortCheck`] may load before it listens. A slower one needs a health check.
const SLOW_START_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The longest pause between two probes of a starting task's routes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a port check that sees no sockets waits for the engine to report that the container has exited.
const EXIT_REPORT_TIME: Duration = Duration::from_secs(10);
/// Draining ends after this long without a new connection. While connections keep arriving, some node presumably still
/// routes to the container. A shorter period could mistake a gap between connections for the end of the traffic. Such
/// gaps occur under light load, for example at 50 connections per second across four containers.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// How long the proxies must have had no connection to a container. It covers the time in which they learn of the stop.
const PROXY_QUIET_PERIOD: Duration = Duration::from_millis(100);
/// Upper limit on waiting for the quiet period. Docker always waits this long before it stops a task's container.
/// After this time, the swarm no longer directs clients to the container, so waiting longer would not help.
const MAX_DRAIN: Duration = Duration::from_secs(2);

/// The state of a container's readiness wait and draining.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// When the wait for the container to listen began.
    started: Option<Instant>,
    /// Why the container does not pass its port check, and since when.
    port_fault: Option<(PortFault, Instant)>,
    /// When the port check first found that it cannot see the container's ports.
    unseen_since: Option<Instant>,
    /// The worst result of the probes of its routes, and since when it has lasted.
    route_fault: Option<(RouteAnswer, Instant)>,
    drain: Option<Drain>,
}

/// The state of a draining container.
#[derive(Debug, Clone, Copy)]
struct Drain {
    since: Instant,
    /// The minimum time for which the container keeps running.
    delay: Duration,
    /// The number of connections that the container has accepted, and when that number last changed.
    accepted: Option<(u64, Instant)>,
    /// Until when the container keeps running for the requests of the proxies.
    proxied_until: Option<Instant>,
}

// === impl Runner ===

impl Runner {
    /// Returns how long to wait before the task may be reported as running or be stopped.
    pub(super) async fn transition_delay(&mut self, directive: &TaskDirective) -> Duration {
        let ObservedContainer::Present(container) = &self.observed else { return Duration::ZERO };
        // Jobs receive no connections.
        let receives_connections = !directive.task.attachments.is_empty() && directive.task.job_iteration.is_none();
        if container.phase != ContainerPhase::Running || !receives_connections {
            return Duration::ZERO;
        }
        let container = container.clone();
        let is_starting = directive.goal.is_live() && self.status.state == TaskState::Starting;
        if is_starting
            && matches!(container.health, Health::None | Health::Healthy)
            && let Some(check) = directive.task.inherited.as_ref().and_then(|inherited| inherited.port_check.as_ref())
            && let Some(delay) = self.port_check_delay(directive, check, &container).await
        {
            return delay;
        }
        match (directive.goal.is_live(), self.status.state) {
            (true, TaskState::Starting) if container.health == Health::None => {
                self.readiness_delay(&directive.task, &container).await
            }
            (false, TaskState::Running) => self.drain_delay(&directive.task, &container).await,
            _ => Duration::ZERO,
        }
    }

    /// Returns the time until the next look at the container's ports, which is zero once it passes the check. Reports
    /// a fault in the task's status. Returns `None` if this node cannot see the ports.
    async fn port_check_delay(
        &mut self,
        directive: &TaskDirective,
        check: &PortCheck,
        container: &ContainerState,
    ) -> Option<Duration> {
        let Some(listeners) = self.context.engine.listeners(container).await else { return self.unseen_delay() };
        let Some(fault) = check.fault(&listeners) else {
            return self.route_check_delay(directive, &check.routes, container).await;
        };
        let since =
            self.readiness.port_fault.filter(|(known, _)| *known == fault).map_or_else(Instant::now, |(_, at)| at);
        self.readiness.port_fault = Some((fault, since));
        let is_certain = since.elapsed() >= fault.patience().unwrap_or(SLOW_START_TIMEOUT);
        let cause = if is_certain { TaskCause::NotListening } else { TaskCause::Other };
        self.report_fault(directive, container, self.status.with_err(cause, fault.to_string()), since).await;
        Some((since.elapsed() / 20).clamp(POLL_INTERVAL, LISTEN_TIMEOUT))
    }

    /// Like [`Runner::port_check_delay`], for the routes of a container whose ports are open.
    async fn route_check_delay(
        &mut self,
        directive: &TaskDirective,
        routes: &[RouteProbe],
        container: &ContainerState,
    ) -> Option<Duration> {
        if routes.is_empty() || self.status.cause == Some(TaskCause::NotAnswering) {
            return Some(Duration::ZERO);
        }
        let (context, mut directives) = (Arc::clone(&self.context), self.directives.clone());
        let answers = tokio::select! {
            biased;
            _ = directives.wait_for(|directive| !directive.goal.is_live()) => return Some(POLL_INTERVAL),
            answers = crate::route_probes::send(&context, container, routes, RouteProbe::TIMEOUT) => answers,
        };
        let Some(answers) = answers else {
            // An application that has opened its port may only lack a way to be probed.
            self.readiness.port_fault = None;
            return self.unseen_delay();
        };
        let faults = routes.iter().zip(answers).filter(|(_, answer)| !answer.is_answer());
        let patience = |answer: RouteAnswer| answer.patience().unwrap_or(SLOW_START_TIMEOUT);
        let Some((route, answer)) = faults.min_by_key(|(_, answer)| patience(*answer)) else {
            return Some(Duration::ZERO);
        };
        let known = self.readiness.route_fault.filter(|(known, _)| patience(*known) == patience(answer));
        let since = known.map_or_else(Instant::now, |(_, at)| at);
        self.readiness.route_fault = Some((answer, since));
        let cause = if since.elapsed() >= patience(answer) { TaskCause::NotAnswering } else { TaskCause::Other };
        let fault = format!("GET {}{} {answer}, but the old version answered", route.host, route.path);
        self.report_fault(directive, container, self.status.with_err(cause, fault), since).await;
        Some((since.elapsed() / 4).clamp(POLL_INTERVAL, PROBE_INTERVAL))
    }

    /// Returns the delay for a container that this node cannot examine, or `None` if it is to skip the check. The
    /// ports also vanish when the process exits, some time before the engine reports that.
    fn unseen_delay(&mut self) -> Option<Duration> {
        let since = *self.readiness.unseen_since.get_or_insert_with(Instant::now);
        let was_seen = self.readiness.port_fault.is_some() || self.readiness.route_fault.is_some();
        (was_seen || since.elapsed() < EXIT_REPORT_TIME).then_some(POLL_INTERVAL)
    }

    /// Stores a status with a fault that has lasted since `since`, unless that is too short to be of interest.
    async fn report_fault(
        &mut self,
        directive: &TaskDirective,
        container: &ContainerState,
        mut status: TaskStatus,
        since: Instant,
    ) {
        // With a PID, the other replicas can reach the task, which it may need in order to start.
        status.container.iter_mut().for_each(|reported| reported.pid = container.pid);
        if since.elapsed() >= LISTEN_TIMEOUT && status != self.status {
            self.set_status(directive, status).await;
        }
    }

    async fn readiness_delay(&mut self, task: &Task, container: &ContainerState) -> Duration {
        let since = *self.readiness.started.get_or_insert_with(Instant::now);
        let timeout = self
            .with_desired(|desired| if publishes(task, desired) { PUBLISHED_LISTEN_TIMEOUT } else { LISTEN_TIMEOUT });
        let remaining = timeout.saturating_sub(since.elapsed());
        let sockets = if remaining.is_zero() { None } else { self.context.engine.sockets(container).await };
        if sockets.is_some_and(|sockets| !sockets.listens) { remaining.min(POLL_INTERVAL) } else { Duration::ZERO }
    }

    async fn drain_delay(&mut self, task: &Task, container: &ContainerState) -> Duration {
        let first = || Drain {
            since: Instant::now(),
            delay: self.with_desired(|desired| shutdown_delay(task, desired)),
            accepted: None,
            proxied_until: None,
        };
        let mut drain = self.readiness.drain.unwrap_or_else(first);
        let routed = self.with_desired(|desired| routed_network(task, desired));
        if (!drain.delay.is_zero() || routed.is_some())
            && let Some(sockets) = self.context.engine.sockets(container).await
        {
            if !sockets.listens {
                drain.delay = Duration::ZERO;
            }
            if drain.accepted.is_none_or(|(accepted, _)| accepted != sockets.accepted) {
                drain.accepted = Some((sockets.accepted, Instant::now()));
            }
            if let Some(ingress) = routed {
                let has_requests = !sockets.clients.is_empty()
                    && !self.with_desired(|desired| node_sources(desired, ingress)).is_disjoint(&sockets.clients);
                if has_requests || drain.proxied_until.is_none() {
                    let limit = task.stop_grace_period().saturating_sub(drain.since.elapsed());
                    drain.proxied_until = Some(Instant::now() + PROXY_QUIET_PERIOD.min(limit));
                }
            }
        }
        self.readiness.drain = Some(drain);
        let for_proxies = drain.proxied_until.map(|until| until.saturating_duration_since(Instant::now()));
        drain.remaining().max(for_proxies.unwrap_or_default()).min(POLL_INTERVAL)
    }

    /// Reads a value from the desired network state, or returns the default if there is no state yet.
    fn with_desired<T: Default>(&self, read: impl FnOnce(&DesiredNetworks) -> T) -> T {
        self.context.networks.node.desired.borrow().as_deref().map(read).unwrap_or_default()
    }
}

// === impl Drain ===

impl Drain {
    fn remaining(&self) -> Duration {
        let elapsed = self.since.elapsed();
        let at_least = self.delay.saturating_sub(elapsed);
        if !at_least.is_zero() || self.delay.is_zero() {
            return at_least;
        }
        let until_quiet = self.accepted.map_or(Duration::ZERO, |(_, at)| QUIET_PERIOD.saturating_sub(at.elapsed()));
        until_quiet.min(MAX_DRAIN.saturating_sub(elapsed))
    }
}

/// Returns the record of the task's service on one of its networks, or `None` if the service was removed or has left
/// that network.
fn service<'a>(task: &Task, at: &Attachment, desired: &'a DesiredNetworks) -> Option<&'a Arc<ServiceRecord>> {
    desired.services.get(&(at.network.clone(), task.service_id.clone()))
}

/// Returns whether the task's service has routes or ingress ports.
fn publishes(task: &Task, desired: &DesiredNetworks) -> bool {
    let mut services = task.attachments.iter().filter_map(|at| service(task, at, desired));
    services.any(|service| !service.ports.is_empty() || service.has_routes)
}

/// Returns the network on which proxies reach the task. Returns `None` if its service is gone, has no routes, or has
/// turned draining off with a shutdown delay of zero.
fn routed_network<'a>(task: &'a Task, desired: &DesiredNetworks) -> Option<&'a NetworkId> {
    let drains = |service: &Arc<ServiceRecord>| service.has_routes && service.shutdown_delay != Some(Duration::ZERO);
    task.attachments.iter().find(|at| service(task, at, desired).is_some_and(drains)).map(|at| &at.network)
}

/// Returns the minimum time for which a stopping task keeps running. It is zero if the service is gone or has no other
/// ready task, because clients then have no other task to switch to.
fn shutdown_delay(task: &Task, desired: &DesiredNetworks) -> Duration {
    let delays = task.attachments.iter().filter_map(|at| {
        let is_ready_peer =
            |other: &PackedEndpoint| other.is_ready && other.service == task.service_id && other.task() != task.id;
        let delay = service(task, at, desired)?.shutdown_delay.unwrap_or(limits::SHUTDOWN_DELAY_DEFAULT);
        desired.endpoints_on(&at.network).any(is_ready_peer).then_some(delay)
    });
    delays.max().unwrap_or_default()
}
