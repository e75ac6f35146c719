//! The local engine's events, for one client.

use super::{EventLine, LineSender};
use crate::Api;
use crate::request::{ApiVersion, Request};
use bytes::{Bytes, BytesMut};
use docker_api::Filters;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use model::limits;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc::error::SendError;

/// How long the engine may take to tell what was: the swarm's events wait for it, to be told in order.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon an engine that is not there is asked again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// An event may be told a moment after its time: for so long before the present, what was is looked for among what comes, too.
const OVERLAP_NS: u64 = 1_000_000_000;

/// The local engine's events, for one client.
pub(super) struct EngineEvents {
    api: Api,
    /// What the client speaks: its events have fields that later ones have not.
    version: Option<ApiVersion>,
    filters: String,
    /// What was told already, of the last moment.
    replayed: BTreeSet<Bytes>,
}

/// Lines of a body.
struct LineReader {
    body: Incoming,
    partial: BytesMut,
}

/// Why there are no events.
enum SubscribeError {
    /// The engine cannot be reached.
    Unreachable,
    /// It does not tell them.
    Rejected,
}

// === impl EngineEvents ===

impl EngineEvents {
    pub(super) fn new(api: &Api, request: &Request, filters: &Filters) -> EngineEvents {
        let (version, filters) = (request.path.version, filters.to_json());
        EngineEvents { api: api.clone(), version, filters, replayed: BTreeSet::new() }
    }

    /// What happened in this time.
    pub(super) async fn past(&mut self, since: u64, until: u64) -> Vec<EventLine> {
        let mut lines = Vec::new();
        let read = async {
            let Ok(mut body) = self.open(since, Some(until)).await else { return };
            while let Some(text) = body.next().await {
                lines.push(EventLine { at_unix_ns: time_of(&text), text });
            }
        };
        if tokio::time::timeout(REPLAY_TIMEOUT, read).await.is_err() {
            tracing::warn!("the container engine did not tell its past events within {REPLAY_TIMEOUT:?}");
        }
        let late = lines.iter().filter(|line| line.at_unix_ns >= until.saturating_sub(OVERLAP_NS));
        self.replayed = late.map(|line| line.text.clone()).collect();
        lines
    }

    /// Passes on what comes from `now` on, until the engine ends it. One that is not there is waited for. `since` is from when on the
    /// past was asked for.
    pub(super) async fn follow(self, since: Option<u64>, now: u64, lines: &LineSender) -> Result<(), SendError<Bytes>> {
        let since = live_stream_start(since, now);
        let mut body = loop {
            match self.open(since, None).await {
                Ok(body) => break body,
                Err(SubscribeError::Unreachable) => tokio::time::sleep(RETRY_DELAY).await,
                Err(SubscribeError::Rejected) => std::future::pending().await,
            }
        };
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
        let request = http::Request::get(url).body(crate::reply::full(""));
        let request = request.map_err(|_| SubscribeError::Rejected)?;
        match self.api.send_to_engine(request).await {
            Ok(reply) if reply.status().is_success() => {
                Ok(LineReader { body: reply.into_body(), partial: BytesMut::new() })
            }
            Ok(reply) => {
                tracing::debug!(status = %reply.status(), "the engine refused to tell its events");
                Err(SubscribeError::Rejected)
            }
            Err(e) => {
                tracing::debug!(error = %e, "the engine's events cannot be had");
                Err(SubscribeError::Unreachable)
            }
        }
    }
}

/// From when on events are asked for again, when those since a time were told until `now`: none from before that time.
fn live_stream_start(since: Option<u64>, now: u64) -> u64 {
    since.map_or(now, |since| since.max(now.saturating_sub(OVERLAP_NS)))
}

/// When an event was; 0 when it does not say.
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
    /// The next line with its end; `None` when there are no more.
    async fn next(&mut self) -> Option<Bytes> {
        let mut scanned = 0;
        loop {
            if let Some(end) = self.partial[scanned..].iter().position(|b| *b == b'\n') {
                return Some(self.partial.split_to(scanned + end + 1).freeze());
            }
            scanned = self.partial.len();
            if scanned > limits::API_BODY_BYTES_MAX {
                tracing::warn!("an event of the engine is longer than any event should be; its events end here");
                return None;
            }
            let frame = self.body.frame().await?.ok()?;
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
