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
    /// The paths to which the probe follows a redirect. Without them, a redirect is the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirects: Option<RedirectScope>,
    /// Whether the route has served a page, so that status 400 or 404 is [`RouteAnswer::NoPage`].
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub needs_page: bool,
}

/// The paths of a host whose requests reach the task of a [`RouteProbe`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RedirectScope {
    /// The start of the route's paths, as visitors request them.
    pub prefix: String,
    /// The same start, after the route's middlewares.
    pub task_prefix: String,
    /// The longer prefixes whose requests go to other routes.
    pub excluded: Vec<String>,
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
    /// A response with status 400 or 404, although the route has served a page.
    NoPage(u16),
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

    /// Returns the result for the status of the last response.
    pub fn judge(&self, status: u16) -> RouteAnswer {
        match status {
            400 | 404 if self.needs_page => RouteAnswer::NoPage(status),
            _ => RouteAnswer::Status(status),
        }
    }
}

impl RedirectScope {
    /// Returns the path that the task gets for a visitor's `path`, or `None` if another route gets the request.
    pub fn task_path(&self, path: &str) -> Option<String> {
        let is_excluded = self.excluded.iter().any(|prefix| path.starts_with(prefix));
        let rest = path.strip_prefix(&self.prefix).filter(|_| !is_excluded)?;
        let start = if rest.starts_with('/') { self.task_prefix.trim_end_matches('/') } else { &self.task_prefix };
        Some(format!("{start}{rest}"))
    }
}

impl RouteAnswer {
    /// Returns true if the application has answered. A login page or a 404 shows that as well as a 200.
    pub fn is_answer(self) -> bool {
        matches!(self, RouteAnswer::Status(..500))
    }

    /// Returns true if visitors get a page, or are sent to one elsewhere.
    pub fn is_page(self) -> bool {
        matches!(self, RouteAnswer::Status(..400))
    }

    /// Returns true if visitors get a status from 500 on. The proxy responds with 502 if the task closes the connection.
    pub fn is_server_error(self) -> bool {
        matches!(self, RouteAnswer::Status(500..) | RouteAnswer::Closed)
    }

    /// Returns how long this result must last until it is a failure. Returns `None` for an answer, and for the results
    /// that are usual during a slow start.
    pub fn patience(self) -> Option<Duration> {
        match self {
            RouteAnswer::Status(..500 | 503 | 504) | RouteAnswer::Silent => None,
            // Many images start a web server before the application behind it.
            RouteAnswer::Status(502) | RouteAnswer::Closed => Some(Duration::from_secs(90)),
            RouteAnswer::Status(_) | RouteAnswer::NoPage(_) => Some(Duration::from_secs(10)),
        }
    }
}

impl fmt::Display for RouteAnswer {
    /// Completes a sentence that starts with a route.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RouteAnswer::Status(status) | RouteAnswer::NoPage(status) => write!(f, "responds with status {status}"),
            RouteAnswer::Silent => f.write_str("does not respond in time"),
            RouteAnswer::Closed => f.write_str("closes the connection without a response"),
        }
    }
}
