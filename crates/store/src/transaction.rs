//! Transactions, the entries of the Raft log.

use crate::{Kind, Object, ObjectId};
use bytes::Bytes;
use model::{NetworkId, PackedAuditEntry, ServiceId, Timestamp, limits};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Checks and changes that are applied atomically.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// The proposer's wall-clock time, which becomes the timestamp of the changed objects.
    pub at: Timestamp,
    /// The display name of the requesting user. Empty for the swarm's own changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// The operating system user who sent the request to a node's socket. Empty for all other changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by_user: String,
    /// The entries to append to the audit log if all preconditions hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub audit: Vec<PackedAuditEntry>,
    /// The preconditions.
    pub checks: Vec<Check>,
    /// The changes to apply if all preconditions hold.
    pub changes: Vec<Change>,
    /// The leader's [`model::Epoch`]. A proposer leaves it at zero, and the leader calls [`Transaction::stamp`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub epoch: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A precondition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    /// The object exists and has this version.
    Unchanged {
        /// The object.
        id: ObjectId,
        /// The version that the proposer read.
        version: u64,
    },
    /// The object exists, at any version.
    Exists {
        /// The object.
        id: ObjectId,
    },
    /// The object does not exist.
    Absent {
        /// The object.
        id: ObjectId,
    },
    /// No object of the kind has this name. Always holds for kinds without names.
    NameFree {
        /// The kind of object.
        kind: Kind,
        /// The name.
        name: String,
    },
    /// No service references the object in its spec. Always holds for objects that services cannot reference.
    ///
    /// This check provides referential integrity. A transaction that removes an object uses this check, and a
    /// transaction that stores a service checks that the referenced objects exist. If the two transactions race, the
    /// later one in the log fails.
    Unreferenced {
        /// The object.
        id: ObjectId,
    },
    /// No object holds this address.
    AddressFree {
        /// The network.
        network: NetworkId,
        /// The address.
        address: IpAddr,
    },
}

/// A change to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates or replaces an object. The store overwrites its version and timestamps.
    Put(Object),
    /// Removes an object, if it exists.
    Remove(ObjectId),
}

/// A failed precondition. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Conflict {
    /// The object changed after the proposer read it. The message is SwarmKit's.
    #[error("update out of sequence")]
    Changed {
        /// The object.
        id: ObjectId,
        /// The version that the proposer read.
        expected: u64,
        /// The current version.
        actual: u64,
    },
    /// The object does not exist.
    #[error("{0} not found")]
    Missing(ObjectId),
    /// The object already exists.
    #[error("{0} already exists")]
    Exists(ObjectId),
    /// The name is taken.
    #[error("name conflicts with an existing object: {kind} {name} already exists")]
    NameTaken {
        /// The kind of object.
        kind: Kind,
        /// The name.
        name: String,
    },
    /// A service references the object.
    #[error("{id} is in use by service {by}")]
    Referenced {
        /// The object.
        id: ObjectId,
        /// The referencing service, or the first of several.
        by: ServiceId,
    },
    /// Another object holds the address.
    #[error("the address {address} is in use on network {network}")]
    AddressTaken {
        /// The network.
        network: NetworkId,
        /// The address.
        address: IpAddr,
    },
    /// The state would exceed its size limit. Only the proposer checks this; an entry that is already in the log is
    /// always applied.
    #[error(
        "the swarm's state would exceed its size limit: it would grow from {} to {} MiB, and the limit is {} MiB. \
         Remove unused services, secrets or configs, request fewer replicas, or shorten the task history \
         (swarm update --task-history-limit)",
        .holds >> 20,
        u64::div_ceil(.holds + .brings, 1 << 20),
        .max >> 20
    )]
    Full {
        /// The current size in bytes.
        holds: u64,
        /// The bytes that the transaction would add, including the tasks that will be created as a result.
        brings: u64,
        /// The size limit in bytes.
        max: u64,
    },
}

/// A transaction that is too large for a log entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the update to the swarm's state is too large (objects: {changes}, bytes: {bytes}): the limit is {} objects and \
     {} bytes; use a smaller spec, or change fewer objects at once",
    limits::TRANSACTION_CHANGES_MAX,
    limits::TRANSACTION_BYTES_MAX
)]
pub struct TransactionTooLarge {
    /// The number of changes.
    pub changes: usize,
    /// The encoded size in bytes.
    pub bytes: usize,
}

/// Bytes that are not a valid transaction or snapshot.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode a Raft {what} of {bytes} bytes, possibly written by a newer release: {source}")]
pub struct DecodeError {
    /// The expected kind of data.
    pub what: &'static str,
    /// The length of the input.
    pub bytes: usize,
    /// The underlying error.
    #[source]
    pub source: model::persisted::Error,
}

// === impl Transaction ===

impl Transaction {
    /// Creates an empty transaction with the timestamp `at`.
    pub fn new(at: Timestamp) -> Transaction {
        Transaction { at, ..Default::default() }
    }

    /// Returns true if the transaction has no changes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Adds a check.
    pub fn check(&mut self, check: Check) -> &mut Self {
        self.checks.push(check);
        self
    }

    /// Adds a new object that must not exist yet.
    pub fn create(&mut self, object: impl Into<Object>) -> &mut Self {
        let object = object.into();
        self.checks.push(Check::Absent { id: object.id() });
        self.changes.push(Change::Put(object));
        self
    }

    /// Replaces an object that must not have changed since its `meta.version` was read.
    pub fn update(&mut self, object: impl Into<Object>) -> &mut Self {
        let object = object.into();
        self.checks.push(Check::Unchanged { id: object.id(), version: object.meta().version });
        self.changes.push(Change::Put(object));
        self
    }

    /// Removes an object that must not have changed since `version`.
    pub fn remove(&mut self, id: impl Into<ObjectId>, version: u64) -> &mut Self {
        let id = id.into();
        self.checks.push(Check::Unchanged { id: id.clone(), version });
        self.changes.push(Change::Remove(id));
        self
    }

    /// Encodes the transaction for transmission and storage.
    pub fn encode(&self) -> Result<Bytes, TransactionTooLarge> {
        let bytes = model::persisted::encode(self).expect("a transaction is plain data, which always encodes");
        if bytes.len() > limits::TRANSACTION_BYTES_MAX || self.changes.len() > limits::TRANSACTION_CHANGES_MAX {
            return Err(TransactionTooLarge { changes: self.changes.len(), bytes: bytes.len() });
        }
        // Drop the spare capacity. The cache of recent log entries measures entries by their length, so spare capacity
        // would use memory beyond the cache's size limit.
        Ok(bytes.into_boxed_slice().into())
    }

    /// Adds the epoch to the output of [`Transaction::encode`]. Decoding and encoding it again would drop the fields of a
    /// proposer that runs a later release.
    pub fn stamp(encoded: &[u8], epoch: u64) -> Bytes {
        // MessagePack: the first byte counts the fields of a small map. The field's name and a 64-bit integer follow.
        const FIELD: &[u8] = b"\xa5epoch\xcf";
        match encoded {
            [header @ 0x80..0x8f, fields @ ..] => [&[header + 1], fields, FIELD, &epoch.to_be_bytes()].concat().into(),
            _ => Bytes::copy_from_slice(encoded),
        }
    }

    /// Decodes the output of [`Transaction::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Transaction, DecodeError> {
        model::persisted::decode(bytes).map_err(|source| DecodeError {
            what: "transaction",
            bytes: bytes.len(),
            source,
        })
    }
}
