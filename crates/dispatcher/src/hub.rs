//! One reader of the store's changes for all streams of a manager: wakes the nodes that a change concerns, and remembers
//! which tasks left which node, and who is on which network, so that a stream can go on from where an agent was.

use crate::Canary;
use crate::briefing;
use crate::history::History;
use crate::needs::{self, task_node};
use crate::networks::Networks;
use model::{NodeId, TaskId};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Changes, Commit, Event, Snapshot, StoreClient};
use tokio::sync::{Notify, watch};

pub(crate) struct Hub {
    store: Arc<dyn StoreClient>,
    state: Mutex<State>,
    networks: RwLock<Networks>,
    seen: watch::Sender<u64>,
    poke: Notify,
}

#[derive(Default)]
struct State {
    /// An agent that was away for longer gets the whole set.
    removals: History<(NodeId, TaskId)>,
    sessions: Waiting,
    assignments: Waiting,
}

/// The streams of one kind that wait for changes, by node.
#[derive(Default)]
struct Waiting {
    by_node: BTreeMap<NodeId, watch::Sender<()>>,
    /// So many there were when those were last forgotten that have ended.
    kept: usize,
}

/// What left a node after a log index.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Removals {
    Known(Vec<TaskId>),
    /// Too long ago.
    Forgotten,
}

// === impl Hub ===

impl Hub {
    /// A hub and the reader that it needs; run it with [`Hub::run`].
    pub(crate) fn new(store: Arc<dyn StoreClient>, canary: Canary) -> (Arc<Hub>, Changes) {
        // First the stream, then the snapshot: nothing falls between.
        let changes = store.changes();
        let snapshot = store.local();
        let mut state = State::default();
        state.removals.forget(snapshot.index());
        let mut networks = Networks::new(canary);
        networks.start_over(&snapshot);
        let hub = Hub {
            networks: RwLock::new(networks),
            state: Mutex::new(state),
            seen: watch::Sender::new(snapshot.index()),
            poke: Notify::new(),
            store,
        };
        (Arc::new(hub), changes)
    }

    /// Reads the changes until the store closes.
    pub(crate) async fn run(self: Arc<Self>, mut changes: Changes) {
        loop {
            tokio::select! {
                biased;
                event = changes.next() => if !self.take(event) { return },
                () = self.poke.notified() => {}
            }
            while let Some(event) = changes.try_next() {
                if !self.take(event) {
                    return;
                }
            }
            // A commit is in the snapshot a moment before it is in the stream; subscribing waits for that moment to pass.
            let index = self.store.local().index();
            drop(self.store.changes());
            while let Some(event) = changes.try_next() {
                if !self.take(event) {
                    return;
                }
            }
            self.raise_seen(index);
        }
    }

    /// Up to which log index everything is in [`Hub::removals`] and [`Hub::networks`].
    pub(crate) fn seen(&self) -> watch::Receiver<u64> {
        self.seen.subscribe()
    }

    /// Asks for `seen` to catch up with entries that changed nothing.
    pub(crate) fn poke(&self) {
        self.poke.notify_one();
    }

    /// Woken when something changed that this node may be told in its session.
    pub(crate) fn session(&self, node: &NodeId) -> watch::Receiver<()> {
        self.state.lock().sessions.add(node)
    }

    /// Woken when something changed that this node may need.
    pub(crate) fn assignments(&self, node: &NodeId) -> watch::Receiver<()> {
        self.state.lock().assignments.add(node)
    }

    /// The tasks that left the node after `index`.
    pub(crate) fn removals(&self, node: &NodeId, index: u64) -> Removals {
        let state = self.state.lock();
        let Some(removals) = state.removals.after(index) else { return Removals::Forgotten };
        Removals::Known(removals.filter(|(from, _)| from == node).map(|(_, task)| task.clone()).collect())
    }

    /// Who is on which network. Not to be kept while somebody waits for something else.
    pub(crate) fn networks(&self) -> RwLockReadGuard<'_, Networks> {
        self.networks.read()
    }

    fn take(&self, event: Event) -> bool {
        match event {
            Event::Commit(commit) => self.commit(&commit),
            Event::Resync => self.start_over(&self.store.local()),
            Event::Closed => return false,
        }
        true
    }

    fn commit(&self, commit: &Commit) {
        let snapshot = self.store.local();
        let on_networks = self.networks.write().commit(commit, &snapshot);
        let mut state = self.state.lock();
        for delta in &commit.deltas {
            let (before, after) = (task_node(delta.before.as_ref()), task_node(delta.after.as_ref()));
            if let (Some((node, task)), true) = (before, before.map(|b| b.0) != after.map(|a| a.0)) {
                state.removals.remember(commit.index, (node.clone(), task.clone()), snapshot.tasks().len());
            }
        }
        // Before anybody is woken, so that whoever looks can say how far it has seen.
        self.raise_seen(commit.index);
        let deltas = || commit.deltas.iter();
        match deltas().any(needs::concerns_all) {
            true => state.assignments.wake_all(),
            false => state.assignments.wake(deltas().flat_map(needs::concerned).chain(&on_networks)),
        }
        match deltas().any(briefing::concerns_all) {
            true => state.sessions.wake_all(),
            false => state.sessions.wake(deltas().filter_map(briefing::concerned)),
        }
    }

    fn raise_seen(&self, index: u64) {
        self.seen.send_if_modified(|seen| std::mem::replace(seen, index.max(*seen)) < index);
    }

    /// Some commits were missed: nothing that was remembered is whole.
    fn start_over(&self, snapshot: &Snapshot) {
        self.networks.write().start_over(snapshot);
        let mut state = self.state.lock();
        state.removals.forget(snapshot.index());
        self.raise_seen(snapshot.index());
        state.assignments.wake_all();
        state.sessions.wake_all();
    }
}

// === impl Waiting ===

impl Waiting {
    fn add(&mut self, node: &NodeId) -> watch::Receiver<()> {
        // Not each time: when a manager is lost, thousands come at once.
        if self.by_node.len() > 2 * self.kept {
            self.by_node.retain(|_, sender| sender.receiver_count() > 0);
            self.kept = self.by_node.len();
        }
        self.by_node.entry(node.clone()).or_default().subscribe()
    }

    fn wake<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) {
        nodes.filter_map(|node| self.by_node.get(node)).for_each(|sender| sender.send_replace(()));
    }

    fn wake_all(&self) {
        self.by_node.values().for_each(|sender| sender.send_replace(()));
    }
}
