//! Checks the state that agents hold: the assignment position on disk (S28), and secret data in memory and in files
//! (S22). The IDs refer to `docs/internals/specification.md`.
//!
//! The *assignment position* is the version (Raft term and log index) of the task list that an agent last accepted.
//! A *payload* is the data of a secret or config.

use super::host::{DATA_DIR, SimHost};
use bytes::Bytes;
use futures::FutureExt as _;
use invariants::Violation;
use model::{NodeId, PayloadId};
use seal::{EncryptedDisk, KeyStore, LoadedKeyStore};
use seams::Disk;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use store::{Object, Snapshot};

/// The file with the keys that encrypt the node's other files. It is not itself encrypted with those keys.
const DATA_KEYS_FILE: &str = "data-keys";
const ASSIGNMENTS_FILE: &str = "agent/assignments";

/// Tracks which secret and config data each node has ever needed.
#[derive(Default)]
pub(super) struct SecretChecker {
    /// The payloads that any task on the node has referenced.
    needed: BTreeMap<NodeId, BTreeSet<PayloadId>>,
    /// Maps the content of each payload to its IDs. A rollback stores earlier content as a new version.
    payload_ids: BTreeMap<Bytes, BTreeSet<PayloadId>>,
}

/// The assignment position in the agent's state file (S28).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Position {
    pub(super) term: u64,
    pub(super) index: u64,
}

#[derive(Deserialize)]
struct SavedAssignments {
    position: Option<Position>,
}

// === impl SecretChecker ===

impl SecretChecker {
    /// Records an object from a commit or a snapshot.
    pub(super) fn observe(&mut self, object: &Object) {
        match object {
            Object::Task(task) => {
                if let Some(node) = &task.node_id {
                    self.needed.entry(node.clone()).or_default().extend(task.spec.payloads());
                }
            }
            Object::Payload(payload) => {
                self.payload_ids
                    .entry(Bytes::copy_from_slice(payload.data.expose()))
                    .or_default()
                    .insert(payload.id.clone());
            }
            _ => {}
        }
    }

    /// Checks that every payload on a node, in memory or in a file, was at some point referenced by one of the node's
    /// tasks (S22).
    // Promise: S22
    pub(super) fn check(&self, host: &SimHost, id: &NodeId) -> Vec<Violation> {
        let none = BTreeSet::new();
        let needed = self.needed.get(id).unwrap_or(&none);
        let name = &host.name;
        let granted = host.node().and_then(|n| n.watch_granted()).unwrap_or_default();
        let in_memory = granted.into_iter().filter(|p| !needed.contains(p));
        let mut out: Vec<Violation> = in_memory
            .map(|p| Violation::new("S22", format!("{name} received {p}, which none of its tasks ever needed")))
            .collect();
        for file in host.engine.file_contents() {
            match self.payload_ids.get(file.data.expose()) {
                Some(ids) if !needed.is_disjoint(ids) => {}
                Some(ids) => {
                    out.push(Violation::new("S22", format!("{ids:?} is stored on {name}, which never needed it")))
                }
                None => out.push(Violation::new(
                    "S22",
                    format!("{} on {name} does not match any secret or config", file.path),
                )),
            }
        }
        out
    }

    /// Checks that, after convergence, a node holds exactly the payloads of its live tasks (S22).
    // Promise: S22
    pub(super) fn check_converged(&self, host: &SimHost, snapshot: &Snapshot, id: &NodeId) -> Vec<String> {
        let tasks = || snapshot.tasks_on_node(id).filter(|t| !t.status.state.is_terminal());
        let needed: BTreeSet<PayloadId> = tasks().flat_map(|t| t.spec.payloads()).collect();
        let granted: BTreeSet<PayloadId> =
            host.node().and_then(|n| n.watch_granted()).unwrap_or_default().into_iter().collect();
        let name = &host.name;
        let mut out: Vec<String> =
            granted.difference(&needed).map(|p| format!("S22: {name} still has {p} in memory")).collect();
        out.extend(needed.difference(&granted).map(|p| format!("S22: {name} did not receive {p}")));
        let in_files =
            host.engine.file_contents().into_iter().filter_map(|f| self.payload_ids.get(f.data.expose()).cloned());
        let leftover = in_files
            .filter(|ids| needed.is_disjoint(ids))
            .flatten()
            .map(|p| format!("S22: {p} is still stored on {name}"));
        out.extend(leftover);
        out
    }
}

/// Decrypts a host's agent state file and returns its assignment position.
pub(super) fn saved_position(host: &SimHost) -> Option<Position> {
    let disk: Arc<dyn Disk> = Arc::new(host.disk.clone());
    let (root, rand) = (Path::new(DATA_DIR), Arc::new(crate::rng::SeededRand::new(0, "nothing is sealed here")));
    let loaded = KeyStore::load(disk.clone(), rand, root.join(DATA_KEYS_FILE)).now_or_never()?.ok()??;
    let LoadedKeyStore::Unlocked(keys) = loaded else { return None };
    let disk = EncryptedDisk::new(disk, root, &[DATA_KEYS_FILE], keys.keyring());
    let bytes = disk.read(&root.join(ASSIGNMENTS_FILE)).now_or_never()?.ok()??;
    model::persisted::decode::<SavedAssignments>(&bytes).ok()?.position
}
