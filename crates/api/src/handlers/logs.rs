//! `/services/{id}/logs`, `/tasks/{id}/logs` and `/swarmlite/stacks/{id}/logs`: the output of tasks, from whichever
//! nodes run them.

mod collector;
mod format;
mod removed;
mod tail_buffer;

use crate::Api;
use crate::transport::reply::{Reply, confirmed};
use crate::transport::request::{ApiVersion, Request, unix_ns};
use bytes::Bytes;
use collector::{LogCollector, LogSelection, LogSource};
use convert::lookup;
use docker_api::Failure;
use docker_api::logs::FILTERED_HEADER;
use engine::LogFilter;
use format::LogFormat;
use http::{HeaderValue, header};
use model::{STACK_LABEL, ServiceId, TaskSpec};
use std::collections::BTreeSet;
use store::Snapshot;
use tokio::sync::mpsc;

/// The number of chunks buffered for a slow client before backpressure reaches the nodes.
const BACKLOG: usize = 64;
/// The first API version with a separate content type for multiplexed streams.
const MULTIPLEXED_SINCE: ApiVersion = ApiVersion(1, 42);

/// The object whose logs are requested.
pub(crate) enum LogTarget<'a> {
    /// All tasks of a service, by name or ID.
    Service(&'a str),
    /// One task, by name or ID.
    Task(&'a str),
    /// All tasks of the services that a stack has now.
    Stack(&'a str),
}

/// `GET /services/{id}/logs`, `GET /tasks/{id}/logs`, `GET /swarmlite/stacks/{id}/logs`
pub(crate) async fn logs(api: &Api, request: &Request, log_target: LogTarget<'_>) -> Result<Reply, Failure> {
    let query = &request.query;
    let until = unix_ns("until", query.get("until"))?;
    let filter = LogFilter::new(until, query.get("grep")).map_err(Failure::bad_request)?;
    let options = engine::LogOptions {
        stdout: query.is_on("stdout"),
        stderr: query.is_on("stderr"),
        follow: query.is_on("follow") && until.is_none_or(|until| until > api.now().0),
        tail: tail(query.get("tail"))?,
        // As in Docker, `since` is inclusive. `since_unix_ns` is exclusive, so subtract 1 ns.
        since_unix_ns: unix_ns("since", query.get("since"))?.unwrap_or(0).saturating_sub(1),
    };
    if !options.stdout && !options.stderr {
        return Err(Failure::no_log_stream());
    }
    if filter.is_active() && options.tail.is_some_and(|tail| tail > tail_buffer::LINES_MAX) {
        return Err(Failure::bad_request(format_args!(
            "invalid tail: with until or grep, it must be at most {} lines, or all",
            tail_buffer::LINES_MAX
        )));
    }
    // Docker's CLI inspects each task that the details name, and fails if the task is gone (docker/cli
    // cli/command/service/logs.go). A client that asks for details must therefore ask for removed tasks, too.
    let has_removed = if query.get("removed").is_empty() { !query.is_on("details") } else { query.is_on("removed") };
    let store = api.store()?;
    // Subscribe before taking the snapshot, so that no task is missed in between.
    let changes = store.changes();
    let snapshot = api.read(request).await?;
    let is_for_stack = matches!(log_target, LogTarget::Stack(_));
    let (source, tty) = find(&snapshot, log_target, query.get("services"))?;
    let format = LogFormat { tty, timestamps: query.is_on("timestamps"), details: query.is_on("details") };
    let (out, body) = mpsc::channel::<Bytes>(BACKLOG);
    let is_filtered = filter.is_active();
    let selection = LogSelection { source, options, filter, has_removed, is_for_stack };
    let collector = LogCollector::new(api.clone(), selection, format, out);
    let (mut reply, completion) = confirmed(body);
    api.deps().tasks.spawn("log request", collector.run(store, snapshot, changes, completion));
    let multiplexed = !tty && request.path.version.is_none_or(|v| v >= MULTIPLEXED_SINCE);
    let content_type =
        if multiplexed { "application/vnd.docker.multiplexed-stream" } else { "application/vnd.docker.raw-stream" };
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    if is_filtered {
        reply.headers_mut().insert(FILTERED_HEADER, HeaderValue::from_static("1"));
    }
    Ok(reply)
}

/// `selected` limits a stack to some of its services, by their comma-separated names.
fn find(snapshot: &Snapshot, log_target: LogTarget<'_>, selected: &str) -> Result<(LogSource, bool), Failure> {
    match log_target {
        LogTarget::Service(target) => {
            let service = lookup::service(snapshot, target)?;
            Ok((LogSource::Services(BTreeSet::from([service.id.clone()])), tty(&service.spec.task)?))
        }
        LogTarget::Stack(stack) => {
            let selected = selected.split_terminator(',').collect::<BTreeSet<_>>();
            let services: BTreeSet<ServiceId> = snapshot
                .services()
                .filter(|service| service.spec.labels.get(STACK_LABEL).is_some_and(|name| name == stack))
                .filter(|service| service.spec.task.container().is_some())
                .filter(|service| selected.is_empty() || selected.contains(service.spec.name.as_str()))
                .map(|service| service.id.clone())
                .collect();
            if services.is_empty() {
                return Err(Failure::new(404, format_args!("nothing found in stack: {stack:.256}")));
            }
            // The services share one stream, so even the lines of a terminal are framed.
            Ok((LogSource::Services(services), false))
        }
        LogTarget::Task(target) => {
            let task = lookup::task(snapshot, target)?;
            Ok((LogSource::Task(task.id.clone()), tty(&task.spec)?))
        }
    }
}

/// Returns whether the task has a terminal. Fails for a plugin, which has no logs.
fn tty(spec: &TaskSpec) -> Result<bool, Failure> {
    let container = spec.container().ok_or_else(Failure::no_output)?;
    Ok(container.tty)
}

/// Parses `tail`, the number of most recent lines. `None` means all.
pub(crate) fn tail(text: &str) -> Result<Option<u64>, Failure> {
    match text {
        "" | "all" => Ok(None),
        number => match number.parse::<i64>() {
            Ok(n) => Ok(u64::try_from(n).ok()),
            Err(_) => {
                let shown: String = number.chars().take(64).collect();
                Err(Failure::bad_request(format_args!("invalid tail {shown:?}: it must be a number of lines or all")))
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_validates_since_and_tail() {
        let since = |text: &str| unix_ns("since", text);
        assert_eq!((since(""), since("0")), (Ok(None), Ok(None)));
        assert_eq!(since("12"), Ok(Some(12_000_000_000)));
        assert_eq!(since("12.5"), Ok(Some(12_500_000_000)));
        assert_eq!(since("12.000000001999"), Ok(Some(12_000_000_001)));
        assert_eq!((since("-1"), since("-3600.000000000")), (Ok(Some(0)), Ok(Some(0))));
        for bad in ["-", "--1", "x", "1.x", "1.é", "+1", "99999999999999999999", "1e9"] {
            assert!(since(bad).is_err(), "{bad}");
        }
        assert_eq!((tail("all"), tail("0"), tail("10"), tail("-1")), (Ok(None), Ok(Some(0)), Ok(Some(10)), Ok(None)));
        assert!(tail("ten").is_err());
    }
}
