//! The phases through which a service passes in a deployment.

use control::planning::effective_config;
use model::{Service, Task, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// How long `swarmlite deploy` waits for a node that fits a task, and for the first listener of a new service with
/// published ports.
pub(crate) const SHORT_WAIT: Duration = Duration::from_secs(30);
/// How long a server may take to open its ports, if nothing requires them.
pub(crate) const SERVER_PATIENCE: Duration = Duration::from_secs(300);

/// The progress of a service or of one of its replicas, from best to worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// It works, or is not meant to run.
    Ready,
    /// It works, but the proxies do not serve its routes, for this reason.
    Unrouted(String),
    /// Its canaries work, and wait for a user.
    AwaitingPromotion,
    /// Something with its own time limit comes first: the analysis of canaries, or the data of a copy.
    Held,
    /// It waits for its dependencies.
    Waiting,
    /// Its new tasks run, but not for long enough.
    Verifying,
    /// Its new tasks do not all run yet.
    Starting,
    /// A task has failed, and the next one has started.
    Retrying,
    /// A task has failed, and the next one has not started.
    Crashed,
    /// It cannot succeed. The text completes a sentence that starts with the service's name.
    Failed(String),
}

/// The progress of a service.
#[derive(Debug, Clone)]
pub struct Assessment {
    /// The worst phase of its replicas.
    pub phase: Phase,
    /// The task whose failure explains the phase.
    pub failed: Option<Arc<Task>>,
    /// A problem that does not fail the deployment.
    pub warning: Option<String>,
}

impl From<Phase> for Assessment {
    fn from(phase: Phase) -> Assessment {
        Assessment { phase, failed: None, warning: None }
    }
}

impl Phase {
    /// Returns true if the service itself works.
    pub fn works(&self) -> bool {
        matches!(self, Phase::Ready | Phase::Unrouted(_))
    }
}

pub(crate) fn monitor_period(service: &Service) -> Duration {
    effective_config(service).monitor_period()
}

/// Returns true if `span` has passed since `start`, or if the clock has gone back by more than a minute and `span`.
pub(crate) fn has_elapsed(now: Timestamp, start: Timestamp, span: Duration) -> bool {
    now.since(start) >= span || start.since(now) > span.max(Duration::from_secs(60))
}
