//! The outcome of one request or TCP connection, for the metrics and the access log.

use crate::access_log::{AccessLog, AccessLogEntry, truncated};
use crate::metrics::{Measurement, Metrics};
use crate::outcome::{OutcomeTracker, SpareTimer};
use crate::pool::PoolMember;
use crate::rate_limit::InFlightPermit;
use crate::upload::Upload;
use seams::Clock;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The status that nginx and Traefik log if the client disconnects before the response.
const CLIENT_CLOSED: u16 = 499;

/// Keeps a request counted as in flight. It lives as long as the response body or the upgraded connection.
#[derive(Default)]
pub(crate) struct RequestGuards {
    pub(crate) route: Option<Measurement>,
    pub(crate) task: Option<Measurement>,
    pub(crate) permits: Vec<InFlightPermit>,
}

/// Records a request in the metrics and the access log. Dropping this value writes the log entry, and counts the
/// request if it has not been counted yet. A request is therefore recorded even if the client disconnects early.
#[derive(Default)]
pub(crate) struct RequestRecord<'a> {
    pub(crate) guards: RequestGuards,
    /// The stall timer of the client's connection.
    pub(crate) spare_timer: Option<&'a SpareTimer>,
    is_counted: bool,
    log: Option<Box<PendingEntry<'a>>>,
}

struct PendingEntry<'a> {
    log: &'a AccessLog,
    clock: &'a dyn Clock,
    since: Instant,
    entry: AccessLogEntry,
}

// === impl RequestRecord ===

impl<'a> RequestRecord<'a> {
    /// Enables access logging for this request. The entry is written on drop.
    pub(crate) fn enable_log(
        &mut self,
        log: &'a AccessLog,
        clock: &'a dyn Clock,
        client: IpAddr,
        method: &str,
        host: &str,
        path: &str,
    ) {
        let entry = AccessLogEntry {
            sequence: 0,
            time: Duration::ZERO,
            client: client.to_canonical(),
            method: truncated(method),
            host: truncated(host),
            path: truncated(path),
            status: CLIENT_CLOSED,
            duration: Duration::ZERO,
            service: String::new(),
            route: String::new(),
            backend: None,
        };
        self.log = Some(Box::new(PendingEntry { log, clock, since: Instant::now(), entry }));
    }

    pub(crate) fn set_route(&mut self, service: &str, route: &str) {
        if let Some(log) = &mut self.log {
            (log.entry.service, log.entry.route) = (service.to_owned(), route.to_owned());
        }
    }

    /// Sets the status for the access log.
    pub(crate) fn set_status(&mut self, status: u16) {
        if let Some(log) = &mut self.log {
            log.entry.status = status;
        }
    }

    /// Attributes the request to a task.
    pub(crate) fn begin_attempt(&mut self, metrics: &Metrics, task: &PoolMember) {
        self.guards.task = task.meter.as_ref().map(|meter| metrics.begin(meter));
        if let Some(log) = &mut self.log {
            log.entry.backend = Some(task.backend.address.ip());
        }
    }

    /// Ends an attempt without a response, and counts an error for the task if the task is at fault.
    pub(crate) fn fail_attempt(&mut self, is_task_error: bool) {
        match self.guards.task.take() {
            Some(task) if is_task_error => task.record(Instant::now(), true),
            Some(task) => task.cancel(),
            None => {}
        }
    }

    /// Returns a tracker for the outcome of the current attempt.
    pub(crate) fn track_outcome(&self, upload: &Upload) -> OutcomeTracker {
        let [route, task] =
            [&self.guards.route, &self.guards.task].map(|guard| guard.as_ref().map(Measurement::counter));
        OutcomeTracker::new(route, task, upload.progress())
    }

    /// Counts the response for the route and the task. Only the first call has an effect.
    pub(crate) fn count_response(&mut self, is_error: bool) {
        if std::mem::replace(&mut self.is_counted, true) {
            return;
        }
        let mut now = None;
        for measurement in self.guards.route.iter().chain(&self.guards.task) {
            measurement.record(*now.get_or_insert_with(Instant::now), is_error);
        }
    }

    pub(crate) fn is_counted(&self) -> bool {
        self.is_counted
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        self.count_response(false);
        if let Some(pending) = self.log.take() {
            let PendingEntry { log, clock, since, entry } = *pending;
            log.append(AccessLogEntry { time: clock.unix_now(), duration: since.elapsed(), ..entry });
        }
    }
}
