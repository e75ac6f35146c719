//! The Raft state machine. [`Store`] applies committed transactions to the swarm's state, and encodes and restores that
//! state for Raft snapshots.

use crate::changes::{ChangeFeed, Changes, Commit, Delta};
use crate::checkpoints::{Checkpoint, Checkpoints};
use crate::{Change, Check, Conflict, DecodeError, Object, Snapshot, Transaction};
use model::persisted::{FORMAT, PREVIOUS_FORMAT};
use model::{History, Meta, NetworkId, PackedAuditEntry, Role};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

/// The state machine. It applies transactions, and provides snapshots and the change stream.
#[derive(Debug)]
pub struct Store {
    current: RwLock<Snapshot>,
    /// Locked while a transaction is applied, so that the stream is in log order.
    feed: Mutex<ChangeFeed>,
    checkpoints: Mutex<Checkpoints>,
}

/// The reason why a snapshot file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The file was written by an incompatible release.
    #[error(
        "the Raft snapshot has format {found}, but this release supports formats up to {FORMAT}; upgrade this manager"
    )]
    Format {
        /// The format version of the file.
        found: u32,
    },
}

#[derive(Serialize, Deserialize)]
struct PersistedState<'a> {
    format: u32,
    index: u64,
    objects: Vec<Object>,
    /// The most recently allocated address of each network and IP family.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    newest_addresses: Vec<(NetworkId, IpAddr)>,
    #[serde(borrow, default, skip_serializing_if = "Vec::is_empty")]
    audit: Vec<PackedAuditEntry<&'a str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<Arc<History>>,
}

#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// The fields of [`PersistedState`] that tell from which states it descends.
#[derive(Deserialize)]
struct Ancestry {
    index: u64,
    #[serde(default)]
    history: Option<History>,
}

// === impl Store ===

impl Default for Store {
    fn default() -> Self {
        Store {
            current: RwLock::new(Snapshot::default()),
            feed: Mutex::new(ChangeFeed::new()),
            checkpoints: Mutex::default(),
        }
    }
}

impl Store {
    /// Creates an empty store.
    pub fn new() -> Store {
        Store::default()
    }

    /// Returns the current state.
    pub fn snapshot(&self) -> Snapshot {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Describes the state after the log entry `index`, if that entry is recent.
    pub fn checkpoint(&self, index: u64) -> Option<Checkpoint> {
        self.checkpoints().at(index)
    }

    fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        self.checkpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to all future changes.
    pub fn changes(&self) -> Changes {
        self.feed.lock().unwrap_or_else(PoisonError::into_inner).subscribe()
    }

    /// Applies a transaction atomically at a log index. If one of the transaction's checks fails, returns the first
    /// conflict and changes no objects. The store's index advances even then.
    pub fn apply(&self, index: u64, transaction: &Transaction) -> Result<(), Conflict> {
        let mut feed = self.feed.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = self.snapshot();
        debug_assert!(index > next.index(), "Raft entry {index} was applied out of order, after {}", next.index());
        let previous = next.index();
        next.set_index(index);
        let outcome = transaction.checks.iter().try_for_each(|check| verify_check(&next, check));
        let deltas: Vec<Delta> = match outcome {
            Ok(()) => {
                transaction.audit.iter().for_each(|entry| next.audit.push(entry.clone()));
                transaction.changes.iter().filter_map(|c| apply_change(&mut next, index, transaction, c)).collect()
            }
            Err(_) => Vec::new(),
        };
        next.advance_address_cursors(&deltas);
        let user_change_at = deltas.iter().any(|delta| is_user_change(transaction, delta)).then_some(transaction.at);
        Arc::make_mut(&mut next.history).record(transaction.epoch, previous, index, user_change_at);
        self.checkpoints().record(index, Some(transaction.at), &deltas);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = next;
        if !deltas.is_empty() {
            let (by, by_user) = (transaction.by.clone(), transaction.by_user.clone());
            feed.publish(Commit { index, at: transaction.at, by, by_user, deltas });
        }
        outcome
    }

    /// Advances the log index for an entry without a transaction, such as a membership change or a new leader's blank
    /// entry.
    pub fn advance(&self, index: u64) {
        let _feed = self.feed.lock().unwrap_or_else(PoisonError::into_inner);
        self.checkpoints().record(index, None, &[]);
        self.current.write().unwrap_or_else(PoisonError::into_inner).set_index(index);
    }

    /// Encodes the whole state. Equal states produce equal bytes.
    pub fn encode(snapshot: &Snapshot) -> Vec<u8> {
        let persisted = PersistedState {
            // A node of the previous release may become a manager, and must then be able to install the snapshot.
            format: if snapshot.is_upgraded() { FORMAT } else { PREVIOUS_FORMAT },
            index: snapshot.index(),
            objects: snapshot.objects().collect(),
            newest_addresses: snapshot
                .last_allocated_addresses()
                .map(|(network, address)| (network.clone(), address))
                .collect(),
            audit: snapshot.audit.iter().map(PackedAuditEntry::convert).collect(),
            history: Some(snapshot.history.clone()).filter(|history| !history.epochs.is_empty()),
        };
        model::persisted::encode(&persisted).expect("a snapshot is plain data, which always encodes")
    }

    /// Returns whether the output of [`Store::encode`] is at least as far as this state, but lacks one of its
    /// transactions. A state without a history proves nothing, and [`Store::restore`] reports an unreadable one.
    pub fn has_forked_from(&self, bytes: &[u8]) -> bool {
        let Ok(Ancestry { index, history: Some(history) }) = model::persisted::decode(bytes) else { return false };
        let own = self.snapshot();
        index >= own.index() && !history.contains(own.history())
    }

    /// Replaces the state with the output of [`Store::encode`]. On an error, nothing is changed.
    pub fn restore(&self, bytes: &[u8]) -> Result<(), RestoreError> {
        let decode_error = |source| DecodeError { what: "snapshot", bytes: bytes.len(), source };
        // Check the format first, so that a file from a newer release fails with a version error, not a decoding error.
        let header: FormatHeader = model::persisted::decode(bytes).map_err(decode_error)?;
        if !(1..=FORMAT).contains(&header.format) {
            return Err(RestoreError::Format { found: header.format });
        }
        let persisted: PersistedState<'_> = model::persisted::decode(bytes).map_err(decode_error)?;
        let mut next = Snapshot::default();
        next.set_index(persisted.index);
        next.history = persisted
            .history
            .unwrap_or_else(|| Arc::new(History { known_after: persisted.index, ..History::default() }));
        for object in persisted.objects {
            let object = next.share_spec(object);
            next.put(object);
        }
        for (network, address) in persisted.newest_addresses {
            next.set_last_allocated_address(network, address);
        }
        next.audit = self.snapshot().audit.replaced_with(&persisted.audit);
        *self.checkpoints() = Checkpoints::starting_at(&next);
        let mut feed = self.feed.lock().unwrap_or_else(PoisonError::into_inner);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = next;
        feed.reset();
        Ok(())
    }
}

pub(crate) fn verify_check(state: &Snapshot, check: &Check) -> Result<(), Conflict> {
    match check {
        Check::Unchanged { id, version } => match state.get(id) {
            Some(o) if o.meta().version == *version => Ok(()),
            Some(o) => Err(Conflict::Changed { id: id.clone(), expected: *version, actual: o.meta().version }),
            None => Err(Conflict::Missing(id.clone())),
        },
        Check::Exists { id } if state.get(id).is_none() => Err(Conflict::Missing(id.clone())),
        Check::Absent { id } if state.get(id).is_some() => Err(Conflict::Exists(id.clone())),
        Check::NameFree { kind, name } if state.named(*kind, name).is_some() => {
            Err(Conflict::NameTaken { kind: *kind, name: name.clone() })
        }
        Check::Unreferenced { id } => match state.services_referencing(id).next() {
            Some(by) => Err(Conflict::Referenced { id: id.clone(), by: by.id.clone() }),
            None => Ok(()),
        },
        Check::AddressFree { network, address } if state.is_held(network, *address) => {
            Err(Conflict::AddressTaken { network: network.clone(), address: *address })
        }
        Check::Exists { .. } | Check::Absent { .. } | Check::NameFree { .. } | Check::AddressFree { .. } => Ok(()),
    }
}

/// Returns whether a change is a user's, so that the control loops would not simply make it again. The place of a
/// volume's data counts too, because users' writes go there.
fn is_user_change(tx: &Transaction, delta: &Delta) -> bool {
    let places = |object: &Option<Object>| match object {
        Some(Object::Volume(volume)) => {
            volume.copies.iter().filter(|copy| !copy.services.is_empty()).map(|copy| copy.node.clone()).collect()
        }
        _ => Vec::new(),
    };
    let is_manager_join =
        matches!((&delta.before, &delta.after), (None, Some(Object::Node(node))) if node.spec.role == Role::Manager);
    !tx.by.is_empty() || is_manager_join || places(&delta.before) != places(&delta.after)
}

fn apply_change(state: &mut Snapshot, index: u64, tx: &Transaction, change: &Change) -> Option<Delta> {
    match change {
        Change::Put(object) => {
            let before = state.get(&object.id());
            let created_at = before.as_ref().map_or(tx.at, |b| b.meta().created_at);
            let stated = before.as_ref().map_or(0, |b| object.user_version_after(b));
            let after = object.clone().with_meta(Meta {
                version: index,
                created_at,
                updated_at: tx.at,
                user_change_index: stated,
            });
            let after = state.share_spec(after);
            state.put(after.clone());
            Some(Delta { before, after: Some(after) })
        }
        Change::Remove(id) => state.take(id).map(|before| Delta { before: Some(before), after: None }),
    }
}

/// Creates a shared store from a snapshot, for tests and tools. Its digests cover only later changes.
impl From<Snapshot> for Arc<Store> {
    fn from(snapshot: Snapshot) -> Self {
        Arc::new(Store {
            current: RwLock::new(snapshot),
            feed: Mutex::new(ChangeFeed::new()),
            checkpoints: Mutex::default(),
        })
    }
}
