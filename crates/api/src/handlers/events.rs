//! `/events`: merges the swarm's events with those of the local engine. Past events are replayed in chronological
//! order, as far back as this manager and the engine have retained them.

mod engine;
mod exec_command;
mod history;
mod message;
mod volume;

use crate::Api;
use crate::transport::reply::Reply;
use crate::transport::request::{Request, unix_ns};
use bytes::Bytes;
use docker_api::{EventMessage, Failure, Filters};
use engine::EngineEvents;
use history::HistoryReader;
use model::Timestamp;
use std::time::Duration;
use tokio::sync::mpsc;

pub(crate) use history::EventHistory;

/// The number of lines buffered for a slow client before backpressure applies.
const BACKLOG: usize = 256;
/// The filters that Docker accepts.
const FILTERS: [&str; 14] = [
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];
/// The filters that never match a swarm event.
const ENGINE_ONLY_FILTERS: [&str; 4] = ["container", "daemon", "image", "plugin"];
/// The types of events that only the swarm has.
const SWARM_ONLY_TYPES: [&str; 4] = ["config", "node", "secret", "service"];

type LineSender = mpsc::Sender<Bytes>;

/// An event as a JSON line, with its timestamp.
struct EventLine {
    at_unix_ns: u64,
    text: Bytes,
}

/// One client's subscription to events.
struct EventSubscription {
    filters: Filters,
    swarm: HistoryReader,
    /// `None` if the engine has no API or the filters exclude local events.
    engine: Option<EngineEvents>,
    since: Option<u64>,
    until: Option<u64>,
    /// The time of the request.
    now: u64,
}

/// `GET /events`
pub(crate) async fn stream(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let filters = request.query.filters()?;
    filters.allow_only(&FILTERS)?;
    if !api.is_admin() {
        exec_command::check_filters(&filters)?;
    }
    let (since, until) = time_range(request)?;
    let now = api.now().0;
    // The engine's events concern the containers of all stacks.
    let engine = api.deps().engine_api.is_some() && api.grant().is_none() && filters.any("scope", |s| s == "local");
    let engine = engine.then(|| EngineEvents::new(api, request, &filters));
    // Subscribe before responding, so that the client sees every event that occurs after the response headers.
    let store = api.deps().swarm.store().ok();
    if store.is_some() {
        api.shared.event_history.wait_until_recording().await;
    }
    let swarm = api.shared.event_history.reader(store.map(|s| s.local().index()), since, api.grant().cloned());
    let subscription = EventSubscription { filters, swarm, engine, since, until, now };
    let (lines, body) = mpsc::channel(BACKLOG);
    let (reply, completion) = crate::transport::reply::confirmed(body);
    api.deps().tasks.spawn("events", async move {
        tokio::select! {
            biased;
            () = lines.closed() => {}
            is_complete = subscription.run(&lines) => if is_complete == Ok(true) {
                completion.confirm();
            },
        }
    });
    Ok(reply)
}

/// Parses `since` and `until`. As in Docker, `until` alone replays from the beginning.
fn time_range(request: &Request) -> Result<(Option<u64>, Option<u64>), Failure> {
    let (since, until) = (request.query.get("since"), request.query.get("until"));
    let time = |name: &str, text: &str| match text {
        // Docker's value for "not set".
        "-1" => Ok(None),
        "0" => Ok(Some(0)),
        text => unix_ns(name, text),
    };
    match (time("since", since)?, time("until", until)?) {
        (Some(from), Some(to)) if from > to => {
            let cut = |text: &str| text.chars().take(64).collect::<String>();
            let text = format!("`since` time ({}) cannot be after `until` time ({})", cut(since), cut(until));
            Err(Failure::bad_request(text))
        }
        (None, Some(to)) => Ok((Some(0), Some(to))),
        period => Ok(period),
    }
}

async fn sleep_until(left: Option<Duration>) {
    match left {
        Some(left) => tokio::time::sleep(left).await,
        None => std::future::pending().await,
    }
}

// === impl EventSubscription ===

impl EventSubscription {
    /// Sends the requested past events, then live ones. If the engine closes its event stream, this stream ends too.
    /// The client then reconnects instead of silently missing local events.
    /// Returns whether all events up to the time `until` were sent.
    async fn run(mut self, lines: &LineSender) -> Result<bool, mpsc::error::SendError<Bytes>> {
        if let Some(since) = self.since {
            let until = self.until.map_or(self.now, |until| until.min(self.now));
            let mut past = match &mut self.engine {
                Some(engine) => engine.past(since, until).await,
                None => Vec::new(),
            };
            while let Some(entry) = self.swarm.next_replayed() {
                let ended = self.until.is_some_and(|until| entry.at_unix_ns > until);
                if !ended && matches_filters(&entry.message(), &self.filters) {
                    past.push(EventLine { at_unix_ns: entry.at_unix_ns, text: entry.line.clone() });
                }
            }
            past.sort_by_key(|line| line.at_unix_ns);
            for line in past {
                lines.send(line.text).await?;
            }
        }
        if self.engine.as_ref().is_some_and(|engine| engine.is_replay_cut) {
            return Ok(false);
        }
        let left = self.until.map(|until| Timestamp(until).since(Timestamp(self.now)));
        if left == Some(Duration::ZERO) {
            return Ok(!self.lacks_engine_events());
        }
        let swarm_events = async {
            loop {
                let entry = self.swarm.next().await;
                if matches_filters(&entry.message(), &self.filters)
                    && let Err(gone) = lines.send(entry.line.clone()).await
                {
                    return Err(gone);
                }
            }
        };
        let engine_events = async {
            match &mut self.engine {
                Some(engine) => engine.follow(self.since, self.now, lines).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            // With a full backlog, live events are still waiting for a slow client.
            () = sleep_until(left) => Ok(lines.capacity() > 0 && !self.lacks_engine_events()),
            client_is_gone = swarm_events => client_is_gone,
            ended = engine_events => ended.map(|()| false),
        }
    }

    /// Returns true if the engine has not returned its past events, and the filters could match some of them.
    fn lacks_engine_events(&self) -> bool {
        self.engine.as_ref().is_some_and(|engine| engine.has_missed_past)
            && self.filters.any("type", |kind| !SWARM_ONLY_TYPES.contains(&kind))
    }
}

fn matches_filters(m: &EventMessage, filters: &Filters) -> bool {
    // As in Docker, a prefix of the ID or name matches.
    let actor = |kind: &str| {
        let (id, name) = (&m.actor.id, m.actor.attributes.get("name"));
        filters
            .any(kind, |value| m.kind == kind && (id.starts_with(value) || name.is_some_and(|n| n.starts_with(value))))
    };
    filters.any("scope", |s| s == "swarm")
        && filters.any("type", |t| t == m.kind)
        && filters.any("event", |e| e == m.action)
        && filters.labels("label", &m.actor.attributes)
        && actor("config")
        && actor("network")
        && actor("node")
        && actor("secret")
        && actor("service")
        && actor("volume")
        && !ENGINE_ONLY_FILTERS.iter().any(|f| filters.has(f))
}
