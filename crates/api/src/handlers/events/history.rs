//! A bounded history of the swarm events that this manager has seen since it started. Each event is stored once, in
//! Raft log order. All `/events` subscribers read from this history, so they see the same events in the same order.

mod archive;

use super::message::{Author, has_events, messages};
use crate::Swarm;
use archive::LineArchive;
use bytes::Bytes;
use docker_api::EventMessage;
use features::access::stack_of;
use model::{ClusterId, Grant, GrantedName};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Commit, Delta, Event, Kind, Object, ObjectId, Snapshot};
use tokio::sync::{Notify, watch};

/// The number of events to keep. Docker keeps 256.
pub(super) const EVENTS_MAX: usize = 4096;
/// How often a node that is not a manager checks whether it has become one.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait for recording to start on a new manager.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// The event history. Clones share it.
#[derive(Clone)]
pub(crate) struct EventHistory(Arc<Shared>);

struct Shared {
    ring: Mutex<Ring>,
    /// Publishes the sequence number of the next event.
    next_sequence: watch::Sender<u64>,
    /// Whether changes are being recorded.
    recording: watch::Sender<bool>,
    /// Notified when this node may have become a manager.
    wake: Notify,
}

#[derive(Default)]
struct Ring {
    events: VecDeque<EventPosition>,
    /// The events as JSON lines, by sequence number.
    lines: LineArchive,
    /// The sequence number of the next event.
    next: u64,
    /// Incremented each time this node becomes a manager. Log indexes are comparable only within one epoch.
    epoch: u64,
    cluster: Option<ClusterId>,
    /// The timestamp of the latest event. Event timestamps never decrease, so a client that has seen an event has also
    /// seen all events with an earlier timestamp.
    latest_unix_ns: u64,
}

/// The fields of a [`HistoryEntry`] that are stored uncompressed.
#[derive(Clone)]
struct EventPosition {
    audience: Audience,
    at_unix_ns: u64,
    epoch: u64,
    index: u64,
}

/// The limited users who receive an event.
#[derive(Clone)]
enum Audience {
    /// All of them.
    All,
    /// Those who have this stack. Nobody has the empty name.
    Stack(Arc<str>),
}

/// An event in the history.
pub(super) struct HistoryEntry {
    /// The event as a JSON line.
    pub(super) line: Bytes,
    pub(super) at_unix_ns: u64,
    audience: Audience,
    number: u64,
    epoch: u64,
    /// Log index of the commit.
    index: u64,
}

/// One `/events` request's cursor into the history. It returns every live event, that is, every event that occurs after
/// the request. It returns a past event only if `since_unix_ns` is set and the event is not older than that time.
pub(super) struct HistoryReader {
    history: EventHistory,
    next: u64,
    /// The sequence number of the first event recorded after the request. Events with a lower number are past events.
    replay_end: u64,
    /// The history's epoch at the time of the request.
    epoch: u64,
    /// The log index at the time of the request. Events committed up to this index in the same epoch are also past
    /// events, even if they are recorded after the request.
    index: u64,
    since_unix_ns: Option<u64>,
    /// The grant of a limited user.
    grant: Option<Arc<Grant>>,
}

/// The objects that produce events, as of one log index.
#[derive(Default)]
struct TrackedObjects {
    index: u64,
    objects: BTreeMap<ObjectId, Object>,
}

// === impl HistoryEntry ===

impl HistoryEntry {
    pub(super) fn message(&self) -> EventMessage {
        serde_json::from_slice(&self.line).expect("the line was serialized from an EventMessage")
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
    /// Records the store's changes whenever this node is a manager.
    pub(crate) async fn run(self, swarm: Arc<dyn Swarm>) {
        loop {
            if let Ok(store) = swarm.store() {
                // Subscribe before taking the snapshot, so that no change is missed in between.
                let changes = store.changes();
                let snapshot = store.local();
                // The change stream closes only when the last reference to the store is dropped.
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

    /// Creates a reader for a request made at log index `index`. The index is `None` on a node that is not a manager,
    /// which has nothing to replay.
    pub(super) fn reader(
        &self,
        index: Option<u64>,
        since_unix_ns: Option<u64>,
        grant: Option<Arc<Grant>>,
    ) -> HistoryReader {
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
            grant,
        }
    }

    fn start_recording(&self, snapshot: &Snapshot, tracked: &TrackedObjects) {
        let mut ring = self.0.ring.lock();
        let cluster = snapshot.cluster().map(|c| c.id.clone());
        if ring.cluster != cluster {
            // Discard the events of a previous swarm.
            ring.events.clear();
            (ring.cluster, ring.latest_unix_ns) = (cluster, 0);
        }
        ring.epoch += 1;
        // Event timestamps never decrease. A manager that recorded the latest object update therefore gives later
        // events at least that update's timestamp. Apply the same lower bound here, so that all managers give an event
        // the same timestamp.
        ring.latest_unix_ns = tracked.latest_unix_ns().max(ring.latest_unix_ns);
        drop(ring);
        self.0.recording.send_replace(true);
    }

    /// Starts the recording of changes if necessary, and waits until it is active. Without this call, there is a short
    /// delay between the node becoming a manager and the start of recording. Call this before making or awaiting a
    /// change, so that the change's event is not lost.
    pub(crate) async fn wait_until_recording(&self) {
        let mut recording = self.0.recording.subscribe();
        if *recording.borrow_and_update() {
            return;
        }
        self.0.wake.notify_one();
        // A timeout means that the node is no longer a manager.
        let _ = tokio::time::timeout(START_TIMEOUT, recording.wait_for(|recording| *recording)).await;
    }

    /// Records changes until the stream closes.
    async fn follow(&self, swarm: &dyn Swarm, mut changes: Changes, mut tracked: TrackedObjects) {
        loop {
            match changes.next().await {
                Event::Commit(commit) if commit.index <= tracked.index => {}
                Event::Commit(commit) => {
                    tracked.apply(&commit);
                    let state = swarm.store().map(|store| store.local()).unwrap_or_default();
                    let author = Author { by: &commit.by, user: &commit.by_user };
                    self.add(&state, commit.index, commit.at.0, author, &commit.deltas);
                }
                // Commits were missed, so record their net effect.
                Event::Resync => {
                    let Ok(store) = swarm.store() else { return };
                    let state = store.local();
                    drop(store);
                    let now = TrackedObjects::of(&state);
                    let deltas = tracked.difference(&now);
                    let at = now.latest_unix_ns();
                    tracked = now;
                    self.add(&state, tracked.index, at, Author::default(), &deltas);
                }
                Event::Closed => return,
            }
        }
    }

    fn add(&self, state: &Snapshot, index: u64, at_unix_ns: u64, author: Author<'_>, deltas: &[Delta]) {
        let next = {
            let mut ring = self.0.ring.lock();
            for delta in deltas {
                let at = at_unix_ns.max(ring.latest_unix_ns);
                for message in messages(state, delta, at, author) {
                    ring.add(index, at, &message, delta.after.as_ref().or(delta.before.as_ref()));
                }
            }
            ring.next
        };
        seams::send_if_changed(&self.0.next_sequence, next);
    }
}

// === impl Ring ===

impl Ring {
    /// Returns the sequence number of the oldest retained event.
    fn first(&self) -> u64 {
        self.next - self.events.len() as u64
    }

    fn add(&mut self, index: u64, at: u64, message: &EventMessage, object: Option<&Object>) {
        self.latest_unix_ns = at;
        let stack = object.map_or("", stack_of);
        let audience = match (object, self.events.back().map(|last| &last.audience)) {
            (Some(Object::Node(_)), _) => Audience::All,
            // Consecutive events usually concern the same stack, and then share its name.
            (_, Some(Audience::Stack(last))) if **last == *stack => Audience::Stack(last.clone()),
            _ => Audience::Stack(stack.into()),
        };
        let mut line = serde_json::to_vec(message).expect("an event is a map with string keys, which always encodes");
        line.push(b'\n');
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(EventPosition { audience, at_unix_ns: at, epoch: self.epoch, index });
        self.lines.push(line.into(), EVENTS_MAX);
        self.next += 1;
    }

    /// Returns the first retained event whose sequence number is at least `number`.
    fn get_from(&mut self, number: u64) -> Option<HistoryEntry> {
        let number = number.max(self.first());
        let position = usize::try_from(number - self.first()).ok()?;
        let EventPosition { audience, at_unix_ns, epoch, index } = self.events.get(position)?.clone();
        Some(HistoryEntry { line: self.lines.get(number)?, at_unix_ns, audience, number, epoch, index })
    }
}

// === impl HistoryReader ===

impl HistoryReader {
    /// Returns the next event that precedes the request, or `None` when the replay is complete.
    pub(super) fn next_replayed(&mut self) -> Option<HistoryEntry> {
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

    /// Waits for the next event. A reader that has fallen behind the history continues with the oldest retained event.
    pub(super) async fn next(&mut self) -> HistoryEntry {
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
                // This cannot fail, because the reader's clone of the history keeps the sender alive.
                None => drop(next_sequence.changed().await),
            }
        }
    }

    fn is_wanted(&self, entry: &HistoryEntry) -> bool {
        if let (Some(grant), Audience::Stack(stack)) = (&self.grant, &entry.audience)
            && !grant.allows(GrantedName::Stack, stack)
        {
            return false;
        }
        let from_before = entry.number < self.replay_end || (entry.epoch == self.epoch && entry.index <= self.index);
        !from_before || self.since_unix_ns.is_some_and(|since| entry.at_unix_ns >= since)
    }
}

// === impl TrackedObjects ===

impl TrackedObjects {
    fn of(snapshot: &Snapshot) -> TrackedObjects {
        let kinds = Kind::ALL.iter().filter(|kind| has_events(**kind));
        let objects =
            kinds.flat_map(|kind| snapshot.objects_of(*kind)).map(|o| (o.id(), o)).collect::<BTreeMap<_, _>>();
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

    /// Returns the time of the most recent change to any object.
    fn latest_unix_ns(&self) -> u64 {
        self.objects.values().map(|o| o.meta().updated_at.0).max().unwrap_or(0)
    }

    /// Returns the changes from `self` to `now`. Creations and updates are in log order. Removals come last, because
    /// their log index is unknown.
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

    /// Returns the description and time of each event that is replayed for a request at `index`.
    fn replayed(history: &EventHistory, index: u64, since: Option<u64>) -> Vec<(String, u64)> {
        let mut reader = history.reader(Some(index), since, None);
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
        // The second change comes from a manager whose clock is behind.
        for (index, at) in [(5, 100), (6, 90), (7, 120)] {
            history.add(&Snapshot::default(), index, at, Author::default(), &[created(index)]);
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
        history.add(&Snapshot::default(), 5, 100, Author::default(), &[created(5)]);
        let mut reader = history.reader(Some(6), Some(1_000), None);
        // Event 6 was committed before the request but is recorded after it. Only event 7 is live.
        history.add(&Snapshot::default(), 6, 110, Author::default(), &[created(6)]);
        history.add(&Snapshot::default(), 7, 120, Author::default(), &[created(7)]);
        assert!(reader.next_replayed().is_none());
        assert_eq!(reader.next().await.index, 7);
    }

    #[tokio::test]
    async fn slow_reader_skips_to_oldest_retained_event() {
        let history = EventHistory::default();
        let mut slow = history.reader(Some(0), None, None);
        let all = u64::try_from(EVENTS_MAX).expect("EVENTS_MAX fits in u64") + 10;
        for n in 1..=all {
            history.add(&Snapshot::default(), n, n, Author::default(), &[created(n)]);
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
        history.add(&Snapshot::default(), now.index, now.latest_unix_ns(), Author::default(), &before.difference(&now));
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
        // The event's time (400) is raised to the state's latest time (500), as on a manager that had recorded the
        // earlier change.
        history.add(&Snapshot::default(), 2, 400, Author::default(), &[created(2)]);
        assert_eq!(replayed(&history, 2, Some(0)), named(&[("create c2", 500)]));
        history.0.ring.lock().cluster = Some("c".repeat(25).parse().expect("an id"));
        history.start_recording(&Snapshot::default(), &TrackedObjects::default());
        assert!(replayed(&history, 2, Some(0)).is_empty());
    }
}
