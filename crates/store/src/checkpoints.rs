//! Hashes of the recent states, which the managers compare.
//!
//! The hash of a state is the sum of its objects' hashes, so a commit costs only as much as it changes. It covers the
//! version and the timestamps of every object, which identify the write that produced it, and the main fields of the
//! first release. **Never add a field**: a manager of an earlier release drops those that it does not know, and keeps
//! that difference after its upgrade.

use crate::{Delta, Object, Snapshot};
use model::Timestamp;
use std::collections::VecDeque;
use twox_hash::XxHash3_128;

/// The number of log entries that are remembered.
const ENTRIES_MAX: usize = 8192;

/// The state after one log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Checkpoint {
    /// The log index.
    pub index: u64,
    /// The hash of the state.
    pub digest: u64,
    /// The time of the last transaction, or zero if it is unknown. It differs between two logs that have forked.
    pub written_at: Timestamp,
}

/// The recent checkpoints, in log order.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints(VecDeque<Checkpoint>);

impl Checkpoints {
    pub(crate) fn starting_at(state: &Snapshot) -> Checkpoints {
        let digest = state.objects().map(|object| hash(&object)).fold(0, u64::wrapping_add);
        Checkpoints([Checkpoint { index: state.index(), digest, ..Checkpoint::default() }].into())
    }

    /// Records a log entry. `at` is the time of its transaction, if it has one.
    pub(crate) fn record(&mut self, index: u64, at: Option<Timestamp>, deltas: &[Delta]) {
        let last = self.0.back().copied().unwrap_or_default();
        let change =
            |delta: &Delta| delta.after.as_ref().map_or(0, hash).wrapping_sub(delta.before.as_ref().map_or(0, hash));
        let digest = deltas.iter().map(change).fold(last.digest, u64::wrapping_add);
        if self.0.len() == ENTRIES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Checkpoint { index, digest, written_at: at.unwrap_or(last.written_at) });
    }

    pub(crate) fn at(&self, index: u64) -> Option<Checkpoint> {
        self.0.binary_search_by_key(&index, |checkpoint| checkpoint.index).ok().map(|found| self.0[found])
    }
}

fn hash(object: &Object) -> u64 {
    let content: &[u8] = match object {
        Object::Cluster(cluster) => cluster.root_ca.cert_pem.as_bytes(),
        Object::Node(node) => node.spec.role.as_str().as_bytes(),
        Object::Service(service) => service.spec.task.container().map_or(&[], |container| container.image.as_bytes()),
        Object::Task(task) => task.node_id.as_ref().map_or(&[], |node| node.as_str().as_bytes()),
        Object::Payload(payload) => payload.data.expose(),
        _ => &[],
    };
    let (id, meta) = (object.id(), object.meta());
    let write = [meta.version, meta.created_at.0, meta.updated_at.0].map(u64::to_le_bytes);
    let parts = [id.as_str().as_bytes(), write.as_flattened(), object.name().unwrap_or_default().as_bytes(), content];
    parts.into_iter().fold(0, |seed, part| XxHash3_128::oneshot_with_seed(seed, part) as u64)
}
