//! When a task of a service that others connect to may count as running, and when it may be asked to stop: so that no connection meets
//! a container that does not listen yet, or does not any more.

use super::{Order, Runner};
use crate::step::Seen;
use engine::{ContainerPhase, ContainerState, Health};
use model::{Attachment, EndpointRecord, ServiceRecord, Task, TaskState, limits};
use network::Wanted;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at a container's sockets.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// For how long a container without a health check may do something else before it listens. Many never do.
const LISTENS_WITHIN: Duration = Duration::from_secs(1);
/// The same where the service publishes ports, and so will listen.
const PUBLISHED_LISTENS_WITHIN: Duration = Duration::from_secs(5);
/// Some node has not heard yet that a container is to stop while new connections come no further apart than this. It is long enough
/// that one of four containers, which share fifty connections a second, hardly ever has such a pause by chance.
const QUIET: Duration = Duration::from_millis(500);
/// After so long, which is Docker's pause in any case, whoever still comes has the address from elsewhere: it stops all the same.
const SOUGHT_MAX: Duration = Duration::from_secs(2);

/// What is known of who can reach a container, as it begins and as it ends.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    /// Since when it runs and may not listen yet.
    started: Option<Instant>,
    leaving: Option<Leaving>,
}

/// A container that is to stop.
#[derive(Debug, Clone, Copy)]
struct Leaving {
    since: Instant,
    /// How long it goes on at least.
    delay: Duration,
    /// The connections that it has accepted, and when that was last found to have changed.
    accepted: Option<(u64, Instant)>,
}

// === impl Runner ===

impl Runner {
    /// For how long the task goes on as it is, before it counts as running or is asked to stop.
    pub(super) async fn pause(&mut self, order: &Order) -> Duration {
        let Seen::Present(container) = &self.seen else { return Duration::ZERO };
        // Nobody connects to a job.
        let is_reached = !order.task.attachments.is_empty() && order.task.job_iteration.is_none();
        if container.phase != ContainerPhase::Running || !is_reached {
            return Duration::ZERO;
        }
        let container = container.clone();
        match (order.wanted.is_live(), self.status.state) {
            (true, TaskState::Starting) if container.health == Health::None => {
                self.until_it_listens(&order.task, &container).await
            }
            (false, TaskState::Running) => self.until_nobody_comes(&order.task, &container).await,
            _ => Duration::ZERO,
        }
    }

    async fn until_it_listens(&mut self, task: &Task, container: &ContainerState) -> Duration {
        let since = *self.reach.started.get_or_insert_with(Instant::now);
        let within =
            self.told(|wanted| if publishes(task, wanted) { PUBLISHED_LISTENS_WITHIN } else { LISTENS_WITHIN });
        let left = within.saturating_sub(since.elapsed());
        let sockets = if left.is_zero() { None } else { self.context.engine.sockets(container).await };
        if sockets.is_some_and(|sockets| !sockets.listens) { left.min(LOOK_EVERY) } else { Duration::ZERO }
    }

    async fn until_nobody_comes(&mut self, task: &Task, container: &ContainerState) -> Duration {
        let first = || Leaving {
            since: Instant::now(),
            delay: self.told(|wanted| shutdown_delay(task, wanted)),
            accepted: None,
        };
        let mut leaving = self.reach.leaving.unwrap_or_else(first);
        if !leaving.delay.is_zero()
            && let Some(sockets) = self.context.engine.sockets(container).await
        {
            if !sockets.listens {
                leaving.delay = Duration::ZERO;
            }
            if leaving.accepted.is_none_or(|(accepted, _)| accepted != sockets.accepted) {
                leaving.accepted = Some((sockets.accepted, Instant::now()));
            }
        }
        self.reach.leaving = Some(leaving);
        leaving.left().min(LOOK_EVERY)
    }

    /// What the managers have said of networks; nothing is a default.
    fn told<T: Default>(&self, of: impl FnOnce(&Wanted) -> T) -> T {
        self.context.networks.node.wanted.borrow().as_deref().map(of).unwrap_or_default()
    }
}

// === impl Leaving ===

impl Leaving {
    fn left(&self) -> Duration {
        let elapsed = self.since.elapsed();
        let at_least = self.delay.saturating_sub(elapsed);
        if !at_least.is_zero() || self.delay.is_zero() {
            return at_least;
        }
        let until_quiet = self.accepted.map_or(Duration::ZERO, |(_, at)| QUIET.saturating_sub(at.elapsed()));
        until_quiet.min(SOUGHT_MAX.saturating_sub(elapsed))
    }
}

/// What is said of the task's service on one of its networks; `None` when it was removed, or has left that network.
fn service<'a>(task: &Task, at: &Attachment, wanted: &'a Wanted) -> Option<&'a Arc<ServiceRecord>> {
    wanted.services.get(&(at.network.clone(), task.service_id.clone()))
}

/// True when the task's service has routes, or ports that are open on every node.
fn publishes(task: &Task, wanted: &Wanted) -> bool {
    let mut services = task.attachments.iter().filter_map(|at| service(task, at, wanted));
    services.any(|service| !service.ports.is_empty() || service.has_routes)
}

/// How long a task that is not wanted any more goes on at least. It ends at once when its service is gone, or has nobody else to answer:
/// then nobody is helped by a later end.
fn shutdown_delay(task: &Task, wanted: &Wanted) -> Duration {
    let delays = task.attachments.iter().filter_map(|at| {
        let answers =
            |other: &Arc<EndpointRecord>| other.is_ready && other.service == task.service_id && other.task != task.id;
        let delay = service(task, at, wanted)?.shutdown_delay.unwrap_or(limits::SHUTDOWN_DELAY_DEFAULT);
        wanted.endpoints_on(&at.network).any(answers).then_some(delay)
    });
    delays.max().unwrap_or_default()
}
