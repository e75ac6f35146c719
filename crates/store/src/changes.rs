//! The store's change stream. It delivers each commit once, in log order, or reports that commits were missed.

use crate::{Object, ObjectId};
use model::Timestamp;
use std::sync::Arc;
use tokio::sync::broadcast;

/// The number of commits that a slow reader may lag behind before it must resync from a snapshot.
const BACKLOG_COMMITS: usize = 1024;

/// The changes made by one transaction.
#[derive(Debug, Clone)]
pub struct Commit {
    /// The log index of the transaction.
    pub index: u64,
    /// When the transaction was proposed. The time comes from the proposer's clock, so every manager sees the same
    /// value.
    pub at: Timestamp,
    /// The user who requested the change. See [`Transaction::by`](crate::Transaction::by).
    pub by: String,
    /// See [`Transaction::by_user`](crate::Transaction::by_user).
    pub by_user: String,
    /// The changes, in order.
    pub deltas: Vec<Delta>,
}

/// A change to one object: creation (`before` is `None`), update, or removal (`after` is `None`).
#[derive(Debug, Clone)]
pub struct Delta {
    /// The object before the change.
    pub before: Option<Object>,
    /// The object after the change.
    pub after: Option<Object>,
}

/// An item of the change stream.
#[derive(Debug, Clone)]
pub enum Event {
    /// The next commit in log order.
    Commit(Arc<Commit>),
    /// Commits were missed, because the reader was slow or a Raft snapshot replaced the state. The reader must continue
    /// from a fresh snapshot.
    Resync,
    /// The store was dropped, so no more events follow.
    Closed,
}

/// The receiving end of the change stream.
#[derive(Debug)]
pub struct Changes {
    receiver: broadcast::Receiver<Message>,
    cluster_and_nodes: broadcast::WeakSender<Message>,
}

#[derive(Debug)]
pub(crate) struct ChangeFeed {
    all: broadcast::Sender<Message>,
    cluster_and_nodes: broadcast::Sender<Message>,
}

/// A commit, or `None` if a snapshot replaced the state.
type Message = Option<Arc<Commit>>;

// === impl Delta ===

impl Delta {
    /// Returns false if the object's new addresses are not the next free ones. A standalone container gets random or
    /// requested ones, and a service that is created with addresses has those of its predecessor.
    pub fn allocates_in_turn(&self) -> bool {
        !matches!(
            (&self.before, &self.after),
            (_, Some(Object::NetworkAttachment(_))) | (None, Some(Object::Service(_)))
        )
    }

    /// Returns the ID of the changed object.
    pub fn id(&self) -> ObjectId {
        self.after.as_ref().or(self.before.as_ref()).map(Object::id).expect("a delta has a before or an after")
    }
}

// === impl Changes ===

impl Changes {
    /// Narrows the stream to commits that change the cluster object or a node. Other commits do not wake the reader.
    /// Unread commits from before this call are discarded.
    #[must_use]
    pub fn of_cluster_and_nodes(mut self) -> Changes {
        // If the sender is gone, the store is closed. Keep the existing receiver in that case, because it reports the
        // closure too.
        if let Some(sender) = self.cluster_and_nodes.upgrade() {
            self.receiver = sender.subscribe();
        }
        self
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next(&mut self) -> Event {
        match self.receiver.recv().await {
            Ok(Some(commit)) => Event::Commit(commit),
            Ok(None) | Err(broadcast::error::RecvError::Lagged(_)) => Event::Resync,
            Err(broadcast::error::RecvError::Closed) => Event::Closed,
        }
    }

    /// Waits until a commit changes an object other than a task, or until commits were missed. Most commits change only
    /// tasks, and few readers need those commits. Never resolves once the store is closed. Cancel-safe.
    pub async fn next_non_task_change(&mut self) {
        let is_task = |delta: &Delta| matches!(delta.after.as_ref().or(delta.before.as_ref()), Some(Object::Task(_)));
        loop {
            match self.next().await {
                Event::Commit(commit) if commit.deltas.iter().all(is_task) => {}
                Event::Commit(_) | Event::Resync => return,
                Event::Closed => std::future::pending().await,
            }
        }
    }

    /// Returns the next event if one is already available.
    pub fn try_next(&mut self) -> Option<Event> {
        match self.receiver.try_recv() {
            Ok(Some(commit)) => Some(Event::Commit(commit)),
            Ok(None) | Err(broadcast::error::TryRecvError::Lagged(_)) => Some(Event::Resync),
            Err(broadcast::error::TryRecvError::Closed) => Some(Event::Closed),
            Err(broadcast::error::TryRecvError::Empty) => None,
        }
    }
}

// === impl ChangeFeed ===

impl ChangeFeed {
    pub(crate) fn new() -> ChangeFeed {
        let channel = || broadcast::Sender::new(BACKLOG_COMMITS);
        ChangeFeed { all: channel(), cluster_and_nodes: channel() }
    }

    pub(crate) fn subscribe(&self) -> Changes {
        Changes { receiver: self.all.subscribe(), cluster_and_nodes: self.cluster_and_nodes.downgrade() }
    }

    pub(crate) fn publish(&mut self, commit: Commit) {
        let commit = Arc::new(commit);
        let is_cluster_or_node =
            |d: &Delta| matches!(d.after.as_ref().or(d.before.as_ref()), Some(Object::Cluster(_) | Object::Node(_)));
        if commit.deltas.iter().any(is_cluster_or_node) {
            let _no_receivers = self.cluster_and_nodes.send(Some(commit.clone()));
        }
        let _no_receivers = self.all.send(Some(commit));
    }

    pub(crate) fn reset(&mut self) {
        let _no_receivers = (self.all.send(None), self.cluster_and_nodes.send(None));
    }
}
