//! When a task of a service that others connect to may count as running, and when it may be asked to stop: so that no connection meets
//! a container that does not listen yet, or does not any more.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use engine::{ContainerPhase, ContainerState, Health};
use model::{Attachment, EndpointRecord, ServiceRecord, Task, TaskState, limits};
use network::DesiredNetworks;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at a container's sockets.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// For how long a container without a health check may do something else before it listens. Many never do.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(1);
/// The same where the service publishes ports, and so will listen.
const PUBLISHED_LISTEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Some node has not heard yet that a container is to stop while new connections come no further apart than this. It is long enough
/// that one of four containers, which share fifty connections a second, hardly ever has such a pause by chance.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// After so long, which is Docker's pause in any case, whoever still comes has the address from elsewhere: it stops all the same.
const MAX_DRAIN: Duration = Duration::from_secs(2);

/// What is known of who can reach a container, as it begins and as it ends.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// Since when it runs and may not listen yet.
    started: Option<Instant>,
    drain: Option<Drain>,
}

/// A container that is to stop.
#[derive(Debug, Clone, Copy)]
struct Drain {
    since: Instant,
    /// How long it goes on at least.
    delay: Duration,
    /// The connections that it has accepted, and when that was last found to have changed.
    accepted: Option<(u64, Instant)>,
}

// === impl Runner ===

impl Runner {
    /// For how long the task goes on as it is, before it counts as running or is asked to stop.
    pub(super) async fn transition_delay(&mut self, directive: &TaskDirective) -> Duration {
        let ObservedContainer::Present(container) = &self.observed else { return Duration::ZERO };
        // Nobody connects to a job.
        let receives_connections = !directive.task.attachments.is_empty() && directive.task.job_iteration.is_none();
        if container.phase != ContainerPhase::Running || !receives_connections {
            return Duration::ZERO;
        }
        let container = container.clone();
        match (directive.goal.is_live(), self.status.state) {
            (true, TaskState::Starting) if container.health == Health::None => {
                self.readiness_delay(&directive.task, &container).await
            }
            (false, TaskState::Running) => self.drain_delay(&directive.task, &container).await,
            _ => Duration::ZERO,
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
        };
        let mut drain = self.readiness.drain.unwrap_or_else(first);
        if !drain.delay.is_zero()
            && let Some(sockets) = self.context.engine.sockets(container).await
        {
            if !sockets.listens {
                drain.delay = Duration::ZERO;
            }
            if drain.accepted.is_none_or(|(accepted, _)| accepted != sockets.accepted) {
                drain.accepted = Some((sockets.accepted, Instant::now()));
            }
        }
        self.readiness.drain = Some(drain);
        drain.remaining().min(POLL_INTERVAL)
    }

    /// What the managers have said of networks; nothing is a default.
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

/// What is said of the task's service on one of its networks; `None` when it was removed, or has left that network.
fn service<'a>(task: &Task, at: &Attachment, desired: &'a DesiredNetworks) -> Option<&'a Arc<ServiceRecord>> {
    desired.services.get(&(at.network.clone(), task.service_id.clone()))
}

/// True when the task's service has routes, or ports that are open on every node.
fn publishes(task: &Task, desired: &DesiredNetworks) -> bool {
    let mut services = task.attachments.iter().filter_map(|at| service(task, at, desired));
    services.any(|service| !service.ports.is_empty() || service.has_routes)
}

/// How long a task that is not wanted any more goes on at least. It ends at once when its service is gone, or has nobody else to answer:
/// then nobody is helped by a later end.
fn shutdown_delay(task: &Task, desired: &DesiredNetworks) -> Duration {
    let delays = task.attachments.iter().filter_map(|at| {
        let is_ready_peer =
            |other: &Arc<EndpointRecord>| other.is_ready && other.service == task.service_id && other.task != task.id;
        let delay = service(task, at, desired)?.shutdown_delay.unwrap_or(limits::SHUTDOWN_DELAY_DEFAULT);
        desired.endpoints_on(&at.network).any(is_ready_peer).then_some(delay)
    });
    delays.max().unwrap_or_default()
}
