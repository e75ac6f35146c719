//! Reads the local engine's events on behalf of one client.

use super::{EventLine, LineSender, exec_command};
use crate::Api;
use crate::transport::request::{ApiVersion, Request};
use bytes::{Bytes, BytesMut};
use docker_api::Filters;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use model::limits;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc::error::SendError;

/// How long to wait for the engine's past events. The swarm's events are held back during this wait, so that the events
/// from both sources can be merged in time order.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before reconnecting to an engine that is unreachable or has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How far the live stream overlaps the replay of past events. The engine may deliver an event with a short delay.
/// Without the overlap, the event could be too late for the replay, but have a timestamp before the start of the live
/// stream.
const OVERLAP_NS: u64 = 1_000_000_000;

/// One client's subscription to the local engine's events.
pub(super) struct EngineEvents {
    api: Api,
    /// The client's API version. Events in older versions have fields that were later removed.
    version: Option<ApiVersion>,
    filters: String,
    /// The replayed events within the overlap, used to drop duplicates.
    replayed: BTreeSet<Bytes>,
    /// Whether the engine's past events are still missing. The live stream includes them once it opens.
    pub(super) has_missed_past: bool,
    /// Whether the engine's response with the past events broke off.
    pub(super) is_replay_cut: bool,
    is_for_viewer: bool,
}

/// Splits a response body into lines.
struct LineReader {
    body: Incoming,
    partial: BytesMut,
    /// Whether the body has ended normally.
    is_complete: bool,
    is_for_viewer: bool,
}

/// The reason why the engine's event stream could not be opened.
enum SubscribeError {
    /// The engine cannot be reached.
    Unreachable,
    /// The engine had an internal error, which may be temporary.
    Failed,
    /// The engine rejected the request.
    Rejected,
}

// === impl EngineEvents ===

impl EngineEvents {
    pub(super) fn new(api: &Api, request: &Request, filters: &Filters) -> EngineEvents {
        let (version, filters) = (request.path.version, filters.to_json());
        let is_for_viewer = !api.is_admin();
        EngineEvents {
            api: api.clone(),
            version,
            filters,
            replayed: BTreeSet::new(),
            has_missed_past: false,
            is_replay_cut: false,
            is_for_viewer,
        }
    }

    /// Returns the events in the given time range.
    pub(super) async fn past(&mut self, since: u64, until: u64) -> Vec<EventLine> {
        let (mut lines, mut is_answered, mut is_broken) = (Vec::new(), false, false);
        let read = async {
            let mut body = loop {
                let open = async { Ok(self.open(since, Some(until)).await) };
                let opened = self.api.unless_engine_hangs(open).await;
                match opened.unwrap_or(Err(SubscribeError::Unreachable)) {
                    Ok(body) => break body,
                    Err(SubscribeError::Failed) => tokio::time::sleep(RETRY_DELAY).await,
                    Err(SubscribeError::Unreachable | SubscribeError::Rejected) => return,
                }
            };
            (is_answered, is_broken) = (true, true);
            while let Some(text) = body.next().await {
                lines.push(EventLine { at_unix_ns: time_of(&text), text });
            }
            is_broken = !body.is_complete;
        };
        if tokio::time::timeout(REPLAY_TIMEOUT, read).await.is_err() {
            tracing::warn!(
                "the container engine did not return its past events within {REPLAY_TIMEOUT:?}; a client's event \
                 stream may omit some of them"
            );
        }
        (self.has_missed_past, self.is_replay_cut) = (!is_answered, is_broken);
        let late = lines.iter().filter(|line| line.at_unix_ns >= until.saturating_sub(OVERLAP_NS));
        self.replayed = late.map(|line| line.text.clone()).collect();
        lines
    }

    /// Forwards live events from `now` until the engine ends the stream. Retries while the engine is unreachable or
    /// fails. `since` is the start of the replay, if any.
    pub(super) async fn follow(
        &mut self,
        since: Option<u64>,
        now: u64,
        lines: &LineSender,
    ) -> Result<(), SendError<Bytes>> {
        let since = since.filter(|_| self.has_missed_past).unwrap_or_else(|| live_stream_start(since, now));
        let mut body = loop {
            match self.open(since, None).await {
                Ok(body) => break body,
                Err(SubscribeError::Unreachable | SubscribeError::Failed) => tokio::time::sleep(RETRY_DELAY).await,
                Err(SubscribeError::Rejected) => std::future::pending().await,
            }
        };
        self.has_missed_past = false;
        while let Some(line) = body.next().await {
            if !self.replayed.contains(&line) {
                lines.send(line).await?;
            }
        }
        Ok(())
    }

    fn query(&self, since: u64, until: Option<u64>) -> String {
        let time = |ns: u64| format!("{}.{:09}", ns / 1_000_000_000, ns % 1_000_000_000);
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("since", &time(since)).append_pair("filters", &self.filters);
        if let Some(until) = until {
            query.append_pair("until", &time(until));
        }
        query.finish()
    }

    async fn open(&self, since: u64, until: Option<u64>) -> Result<LineReader, SubscribeError> {
        let version = match self.version {
            Some(version) => format!("/v{}", self.api.nearest_engine_version(version).await),
            None => String::new(),
        };
        let url = format!("{version}/events?{}", self.query(since, until));
        let request = http::Request::get(url).body(crate::transport::reply::full(""));
        let request = request.map_err(|_| SubscribeError::Rejected)?;
        match self.api.send_to_engine(request).await {
            Ok(reply) if reply.status().is_success() => Ok(LineReader {
                body: reply.into_body(),
                partial: BytesMut::new(),
                is_complete: false,
                is_for_viewer: self.is_for_viewer,
            }),
            Ok(reply) if reply.status().is_server_error() => {
                tracing::debug!(status = %reply.status(), "the engine failed to open its event stream; retrying");
                Err(SubscribeError::Failed)
            }
            Ok(reply) => {
                tracing::debug!(
                    status = %reply.status(),
                    "the engine rejected the events request; a client's event stream omits engine events"
                );
                Err(SubscribeError::Rejected)
            }
            Err(e) => {
                tracing::debug!(error = %e, "failed to subscribe to the engine's events");
                Err(SubscribeError::Unreachable)
            }
        }
    }
}

/// Returns the start time of the live stream after a replay from `since` to `now`. It is never before `since`.
fn live_stream_start(since: Option<u64>, now: u64) -> u64 {
    since.map_or(now, |since| since.max(now.saturating_sub(OVERLAP_NS)))
}

/// Returns an event's timestamp, or 0 if it has none.
fn time_of(line: &[u8]) -> u64 {
    #[derive(Deserialize)]
    struct Event {
        #[serde(rename = "timeNano")]
        at_unix_ns: u64,
    }
    serde_json::from_slice::<Event>(line).map_or(0, |event| event.at_unix_ns)
}

// === impl LineReader ===

impl LineReader {
    /// Returns the next line that the client may see, or `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let line = self.read_line().await?;
            if let Some(line) = if self.is_for_viewer { exec_command::redact(line) } else { Some(line) } {
                return Some(line);
            }
        }
    }

    /// Returns the next line including its newline, or `None` at the end.
    async fn read_line(&mut self) -> Option<Bytes> {
        let mut scanned = 0;
        loop {
            if let Some(end) = self.partial[scanned..].iter().position(|b| *b == b'\n') {
                return Some(self.partial.split_to(scanned + end + 1).freeze());
            }
            scanned = self.partial.len();
            if scanned > limits::API_BODY_BYTES_MAX {
                tracing::warn!("an engine event is too large; a client's event stream is cut short at that event");
                return None;
            }
            let frame = self.body.frame().await;
            self.is_complete = frame.is_none();
            let frame = frame?.ok()?;
            self.partial.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_stream_overlaps_replay_but_respects_since() {
        let now = 10 * OVERLAP_NS;
        let (late, long_ago) = (now - OVERLAP_NS / 2, OVERLAP_NS);
        for (since, from) in [(None, now), (Some(long_ago), now - OVERLAP_NS), (Some(late), late)] {
            assert_eq!(live_stream_start(since, now), from, "{since:?}");
        }
    }
}
