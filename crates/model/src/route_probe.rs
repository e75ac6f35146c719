//! The requests with which a node asks a task whether it serves a route, and their results.

use crate::{ServiceName, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A `GET` request as the proxy would pass it to a task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteProbe {
    /// The `Host` header.
    pub host: String,
    /// The path, after the route's middlewares.
    pub path: String,
    /// The container port. `None` stands for [`crate::Listeners::default_route_port`].
    pub port: Option<u16>,
    /// Whether the task serves HTTP/2.
    pub is_http2: bool,
    /// Whether the task serves TLS.
    pub has_tls: bool,
    /// Whether visitors can use HTTPS, which `X-Forwarded-Proto` then says.
    pub is_forwarded_https: bool,
}

/// A manager's request to probe one task. The response has a [`RouteAnswer`] for each probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteProbeRequest {
    /// The ID of the task's container.
    pub container: String,
    /// The probes, at most [`RouteProbe::PER_SERVICE_MAX`].
    pub probes: Vec<RouteProbe>,
    /// How long to wait for the responses, at most [`RouteProbe::TIMEOUT`].
    pub timeout: Duration,
}

/// The result of a [`RouteProbe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteAnswer {
    /// A response with this status.
    Status(u16),
    /// No response in time.
    Silent,
    /// The task refused or closed the connection, or did not speak HTTP.
    Closed,
}

/// One route of one service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteId {
    /// The service.
    pub service: ServiceName,
    /// The route's name, under which the proxies count its requests.
    pub name: String,
    /// The host and the path that are probed.
    pub url: String,
}

/// The leader's latest knowledge about a route of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteRecord {
    /// The route.
    pub id: RouteId,
    /// The result of the latest probe, or `None` if the route has no task that can be probed.
    pub answer: Option<RouteAnswer>,
    /// Since when it has had that result. For a route that answers, a deployment's outcome begins a new period.
    pub since: Timestamp,
    /// Whether it has ever answered a probe, here or in the service from which it has moved.
    pub has_answered: bool,
}

impl RouteProbe {
    /// The maximum number of a service's routes that are probed.
    pub const PER_SERVICE_MAX: usize = 16;
    /// How long a route that must answer may take.
    pub const TIMEOUT: Duration = Duration::from_secs(10);
}

impl RouteAnswer {
    /// Returns true if the application has answered. A login page or a 404 shows that as well as a 200.
    pub fn is_answer(self) -> bool {
        matches!(self, RouteAnswer::Status(..500))
    }

    /// Returns how long this result must last until it is a failure. Returns `None` for an answer, and for the results
    /// that are usual during a slow start.
    pub fn patience(self) -> Option<Duration> {
        match self {
            RouteAnswer::Status(..500 | 503 | 504) | RouteAnswer::Silent => None,
            // Many images start a web server before the application behind it.
            RouteAnswer::Status(502) | RouteAnswer::Closed => Some(Duration::from_secs(90)),
            RouteAnswer::Status(_) => Some(Duration::from_secs(10)),
        }
    }
}

impl fmt::Display for RouteAnswer {
    /// Completes a sentence that starts with a route.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RouteAnswer::Status(status) => write!(f, "responds with status {status}"),
            RouteAnswer::Silent => f.write_str("does not respond in time"),
            RouteAnswer::Closed => f.write_str("closes the connection without a response"),
        }
    }
}
