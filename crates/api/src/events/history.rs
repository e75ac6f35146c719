//! The record of what happened in the swarm, as this manager has seen it since it started: in the order of the log, each event
//! once, as many as there is room for. Whoever follows events reads them from here, so all see the same ones in the same order.

use super::message::{has_events, message};
use crate::Swarm;
use bytes::Bytes;
use docker_api::EventMessage;
use model::ClusterId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Commit, Delta, Event, Kind, Object, ObjectId, Snapshot};
use tokio::sync::{Notify, watch};

/// Events that are kept (Docker keeps 256); of these, about 1.5 MiB.
pub(super) const EVENTS_MAX: usize = 4096;
/// How soon a node that is no manager looks again whether it is one.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a manager may take to begin.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// The record. Clones are one.
#[derive(Clone)]
pub(crate) struct EventHistory(Arc<Shared>);

struct Shared {
    ring: Mutex<Ring>,
    /// The number of the next event.
    next_sequence: watch::Sender<u64>,
    /// Whether changes are recorded.
    recording: watch::Sender<bool>,
    /// That this node has become a manager.
    wake: Notify,
}

#[derive(Default)]
struct Ring {
    events: VecDeque<Arc<HistoryEntry>>,
    /// The number of the next event.
    next: u64,
    /// Rises each time that this node becomes a manager: log indexes are comparable within one only.
    epoch: u64,
    cluster: Option<ClusterId>,
    /// No event is told an earlier time than the one before it, so that a client that has seen a time has seen all before.
    latest_unix_ns: u64,
}

/// An event in the record.
pub(super) struct HistoryEntry {
    /// As a line of JSON, and only so: taken apart it has five times the size.
    pub(super) line: Bytes,
    pub(super) at_unix_ns: u64,
    number: u64,
    epoch: u64,
    /// Log index of the commit.
    index: u64,
}

/// Reads the record from some event on.
pub(super) struct HistoryReader {
    history: EventHistory,
    next: u64,
    /// What is older than the request, by number or by log index, is told only if it is wanted.
    replay_end: u64,
    epoch: u64,
    index: u64,
    since_unix_ns: Option<u64>,
}

/// What is known of the objects that are told of, at one log index.
#[derive(Default)]
struct TrackedObjects {
    index: u64,
    objects: BTreeMap<ObjectId, Object>,
}

// === impl HistoryEntry ===

impl HistoryEntry {
    pub(super) fn message(&self) -> EventMessage {
        serde_json::from_slice(&self.line).expect("the line was made of a message")
    }
}

// === impl EventHistory ===

impl Default for EventHistory {
    fn default() -> Self {
        let (next_sequence, recording) = (watch::Sender::new(0), watch::Sender::new(false));
        EventHistory(Arc::new(Shared { ring: Mutex::default(), next_sequence, recording, wake: Notify::new() }))
    }
}

impl EventHistory {
    /// Records what the store's changes mean, for as long as this node is a manager, and again when it is one again.
    pub(crate) async fn run(self, swarm: Arc<dyn Swarm>) {
        loop {
            if let Ok(store) = swarm.store() {
                // The changes from before the snapshot: none is missed between the two.
                let changes = store.changes();
                let snapshot = store.local();
                // Its changes end only when nobody holds the store any more.
                drop(store);
                let tracked = TrackedObjects::of(&snapshot);
                self.start_recording(&snapshot, &tracked);
                drop(snapshot);
                self.follow(&*swarm, changes, tracked).await;
                self.0.recording.send_replace(false);
            }
            tokio::select! {
                biased;
                () = self.0.wake.notified() => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// A reader from a request that is made now, at a state with this log index (`None` on a node that is no manager, which has
    /// nothing to replay).
    pub(super) fn reader(&self, index: Option<u64>, since_unix_ns: Option<u64>) -> HistoryReader {
        let since_unix_ns = since_unix_ns.filter(|_| index.is_some());
        let ring = self.0.ring.lock();
        let next = if since_unix_ns.is_some() { ring.first() } else { ring.next };
        HistoryReader {
            history: self.clone(),
            next,
            replay_end: ring.next,
            epoch: ring.epoch,
            index: index.unwrap_or(0),
            since_unix_ns,
        }
    }

    fn start_recording(&self, snapshot: &Snapshot, tracked: &TrackedObjects) {
        let mut ring = self.0.ring.lock();
        let cluster = snapshot.cluster().map(|c| c.id.clone());
        if ring.cluster != cluster {
            // What happened in another swarm is no news in this one.
            ring.events.clear();
            (ring.cluster, ring.latest_unix_ns) = (cluster, 0);
        }
        ring.epoch += 1;
        // As if the changes that made these objects had been seen: so times are the same as on managers that have seen them.
        ring.latest_unix_ns = tracked.latest_unix_ns().max(ring.latest_unix_ns);
        drop(ring);
        self.0.recording.send_replace(true);
    }

    /// Waits until a manager's changes are recorded, which would otherwise begin a moment after it has become one: whoever is
    /// about to make a change, or to wait for one, makes sure that it is seen.
    pub(crate) async fn wait_until_recording(&self) {
        let mut recording = self.0.recording.subscribe();
        if *recording.borrow_and_update() {
            return;
        }
        self.0.wake.notify_one();
        // After that long it is not one any more.
        let _ = tokio::time::timeout(START_TIMEOUT, recording.wait_for(|recording| *recording)).await;
    }

    /// Until there are no more changes.
    async fn follow(&self, swarm: &dyn Swarm, mut changes: Changes, mut tracked: TrackedObjects) {
        loop {
            match changes.next().await {
                Event::Commit(commit) if commit.index <= tracked.index => {}
                Event::Commit(commit) => {
                    tracked.apply(&commit);
                    self.add(commit.index, commit.at.0, &commit.by, &commit.deltas);
                }
                // Commits were missed: what they came to is told, if not each step.
                Event::Resync => {
                    let Ok(store) = swarm.store() else { return };
                    let now = TrackedObjects::of(&store.local());
                    drop(store);
                    let deltas = tracked.difference(&now);
                    let at = now.latest_unix_ns();
                    tracked = now;
                    self.add(tracked.index, at, "", &deltas);
                }
                Event::Closed => return,
            }
        }
    }

    fn add(&self, index: u64, at_unix_ns: u64, by: &str, deltas: &[Delta]) {
        let next = {
            let mut ring = self.0.ring.lock();
            for delta in deltas {
                ring.add(index, at_unix_ns, by, delta);
            }
            ring.next
        };
        self.0.next_sequence.send_if_modified(|seen| std::mem::replace(seen, next) != next);
    }
}

// === impl Ring ===

impl Ring {
    /// The number of the oldest event that is kept.
    fn first(&self) -> u64 {
        self.events.front().map_or(self.next, |e| e.number)
    }

    fn add(&mut self, index: u64, at_unix_ns: u64, by: &str, delta: &Delta) {
        let at = at_unix_ns.max(self.latest_unix_ns);
        let Some(message) = message(delta, at, by) else { return };
        self.latest_unix_ns = at;
        let mut line = serde_json::to_vec(&message).expect("an event is a map with string keys, which always encodes");
        line.push(b'\n');
        let (line, number, epoch) = (Bytes::copy_from_slice(&line), self.next, self.epoch);
        self.events.push_back(Arc::new(HistoryEntry { line, at_unix_ns: at, number, epoch, index }));
        self.next += 1;
        if self.events.len() > EVENTS_MAX {
            self.events.pop_front();
        }
    }

    /// The first event from this number on.
    fn get_from(&self, number: u64) -> Option<Arc<HistoryEntry>> {
        let skip = number.saturating_sub(self.first());
        self.events.get(usize::try_from(skip).ok()?).cloned()
    }
}

// === impl HistoryReader ===

impl HistoryReader {
    /// The next event from before the request; `None` when there are no more.
    pub(super) fn next_replayed(&mut self) -> Option<Arc<HistoryEntry>> {
        while self.next < self.replay_end {
            let entry = self.history.0.ring.lock().get_from(self.next)?;
            if entry.number >= self.replay_end {
                return None;
            }
            self.next = entry.number + 1;
            if self.is_wanted(&entry) {
                return Some(entry);
            }
        }
        None
    }

    /// The next event. A reader that is slower than the record is long goes on with the oldest that is there.
    pub(super) async fn next(&mut self) -> Arc<HistoryEntry> {
        let mut next_sequence = self.history.0.next_sequence.subscribe();
        loop {
            next_sequence.borrow_and_update();
            let entry = self.history.0.ring.lock().get_from(self.next);
            match entry {
                Some(entry) => {
                    self.next = entry.number + 1;
                    if self.is_wanted(&entry) {
                        return entry;
                    }
                }
                // The sender lives as long as the record, of which this reader has a clone.
                None => drop(next_sequence.changed().await),
            }
        }
    }

    fn is_wanted(&self, entry: &HistoryEntry) -> bool {
        let from_before = entry.number < self.replay_end || (entry.epoch == self.epoch && entry.index <= self.index);
        !from_before || self.since_unix_ns.is_some_and(|since| entry.at_unix_ns >= since)
    }
}

// === impl TrackedObjects ===

impl TrackedObjects {
    fn of(snapshot: &Snapshot) -> TrackedObjects {
        let kinds = Kind::ALL.iter().filter(|kind| has_events(**kind));
        let objects = kinds.flat_map(|kind| snapshot.objects_of(*kind)).map(|o| (o.id(), o)).collect();
        TrackedObjects { index: snapshot.index(), objects }
    }

    fn apply(&mut self, commit: &Commit) {
        self.index = commit.index;
        for delta in &commit.deltas {
            match &delta.after {
                Some(after) if has_events(after.kind()) => drop(self.objects.insert(after.id(), after.clone())),
                Some(_) => {}
                None => drop(self.objects.remove(&delta.id())),
            }
        }
    }

    /// When the newest of the objects was changed.
    fn latest_unix_ns(&self) -> u64 {
        self.objects.values().map(|o| o.meta().updated_at.0).max().unwrap_or(0)
    }

    /// What has changed, in the order of the log as far as it is known: removals last.
    fn difference(&self, now: &TrackedObjects) -> Vec<Delta> {
        let mut changed: Vec<Delta> = now
            .objects
            .iter()
            .map(|(id, after)| Delta { before: self.objects.get(id).cloned(), after: Some(after.clone()) })
            .filter(|d| version(&d.before) != version(&d.after))
            .collect();
        changed.sort_by_key(|d| version(&d.after));
        let gone = self.objects.iter().filter(|(id, _)| !now.objects.contains_key(id));
        changed.extend(gone.map(|(_, before)| Delta { before: Some(before.clone()), after: None }));
        changed
    }
}

fn version(object: &Option<Object>) -> Option<u64> {
    object.as_ref().map(|o| o.meta().version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Config, Meta, Timestamp, testing};

    fn config(n: u64, version: u64, at: u64) -> Object {
        let meta = Meta { version, created_at: Timestamp(1), updated_at: Timestamp(at), ..Meta::default() };
        Object::Config(Arc::new(Config { id: testing::id(n), meta, ..testing::config(&format!("c{n}")) }))
    }

    fn created(n: u64) -> Delta {
        Delta { before: None, after: Some(config(n, n, n)) }
    }

    /// What a reader that asks at this state is told at once: what happened to what, and when.
    fn replayed(history: &EventHistory, index: u64, since: Option<u64>) -> Vec<(String, u64)> {
        let mut reader = history.reader(Some(index), since);
        let mut all = Vec::new();
        while let Some(entry) = reader.next_replayed() {
            let message = entry.message();
            all.push((format!("{} {}", message.action, message.actor.attributes["name"]), entry.at_unix_ns));
        }
        all
    }

    fn named(all: &[(&str, u64)]) -> Vec<(String, u64)> {
        all.iter().map(|(name, at)| ((*name).to_owned(), *at)).collect()
    }

    // Promise: events-order
    #[test]
    fn replays_events_once_in_log_order() {
        let history = EventHistory::default();
        // The clocks of two managers: the second change is made by one that is behind.
        for (index, at) in [(5, 100), (6, 90), (7, 120)] {
            history.add(index, at, "", &[created(index)]);
        }
        let (five, six, seven) = (("create c5", 100), ("create c6", 100), ("create c7", 120));
        for (since, expected) in [
            (None, &[][..]),
            (Some(0), &[five, six, seven]),
            (Some(100), &[five, six, seven]),
            (Some(101), &[seven]),
            (Some(120), &[seven]),
            (Some(121), &[]),
        ] {
            assert_eq!(replayed(&history, 7, since), named(expected), "{since:?}");
        }
        assert!(replayed(&EventHistory::default(), 7, Some(0)).is_empty());
    }

    #[tokio::test]
    async fn live_events_are_selected_by_index_not_time() {
        let history = EventHistory::default();
        history.add(5, 100, "", &[created(5)]);
        let mut reader = history.reader(Some(6), Some(1_000));
        // Committed before the request, recorded after it.
        history.add(6, 110, "", &[created(6)]);
        history.add(7, 120, "", &[created(7)]);
        assert!(reader.next_replayed().is_none());
        assert_eq!(reader.next().await.index, 7);
    }

    #[tokio::test]
    async fn slow_reader_skips_to_oldest_retained_event() {
        let history = EventHistory::default();
        let mut slow = history.reader(Some(0), None);
        let all = u64::try_from(EVENTS_MAX).expect("it fits") + 10;
        for n in 1..=all {
            history.add(n, n, "", &[created(n)]);
        }
        assert_eq!(history.0.ring.lock().events.len(), EVENTS_MAX);
        assert_eq!(slow.next().await.index, 11);
        assert_eq!(slow.next().await.index, 12);
        assert_eq!(replayed(&history, all, Some(0)).len(), EVENTS_MAX);
    }

    // Promise: events-order
    #[test]
    fn resync_records_net_changes() {
        let of = |index, objects: &[Object]| TrackedObjects {
            index,
            objects: objects.iter().map(|o| (o.id(), o.clone())).collect(),
        };
        let before = of(4, &[config(1, 1, 10), config(2, 2, 20), config(3, 3, 30)]);
        let now = of(9, &[config(1, 1, 10), config(2, 8, 80), config(4, 7, 70)]);
        let history = EventHistory::default();
        history.add(now.index, now.latest_unix_ns(), "", &before.difference(&now));
        let expected = named(&[("create c4", 80), ("update c2", 80), ("remove c3", 80)]);
        assert_eq!(replayed(&history, 9, Some(0)), expected);
        assert!(now.difference(&now).is_empty());
    }

    #[test]
    fn history_starts_at_state_time_and_resets_per_swarm() {
        let mut tracked = TrackedObjects::default();
        tracked.objects.insert(config(1, 1, 500).id(), config(1, 1, 500));
        let history = EventHistory::default();
        history.start_recording(&Snapshot::default(), &tracked);
        // A manager that has seen the first change tells this one no earlier either.
        history.add(2, 400, "", &[created(2)]);
        assert_eq!(replayed(&history, 2, Some(0)), named(&[("create c2", 500)]));
        history.0.ring.lock().cluster = Some("c".repeat(25).parse().expect("an id"));
        history.start_recording(&Snapshot::default(), &TrackedObjects::default());
        assert!(replayed(&history, 2, Some(0)).is_empty());
    }
}
