//! Serializes the requests of each volume operation, such as a move or a backup. Every request carries a fence: the
//! operation's ID and a version. A request with a lower version than the latest request is rejected, so that an
//! outdated leader cannot interfere.

use engine::VolumeWork;
use model::{OperationFence, TransferProgress, VolumeFailure, VolumeName, VolumeOperationId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Maximum number of tracked operations. At the limit, the least recently used idle operation is evicted.
const MAX_OPERATIONS: usize = 1024;

/// The most recent request of each operation.
#[derive(Default)]
pub(super) struct Fences(Mutex<BTreeMap<VolumeOperationId, LatestRequest>>);

struct LatestRequest {
    version: u64,
    received_at: Instant,
    /// The lock that serializes the operation's requests. A request holds the lock until all its work has ended.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Dropping this sender cancels the request. The channel closes when the request ends.
    cancel: oneshot::Sender<()>,
    volume: Option<VolumeName>,
    done_bytes: Arc<AtomicU64>,
}

// === impl Fences ===

impl Fences {
    /// Cancels the operation's previous request, waits until its work has ended, and runs `request`. `volume` and
    /// `done_bytes` are stored so that `progress` can report them.
    pub(super) async fn run<T, F: Future<Output = Result<T, VolumeFailure>>>(
        &self,
        fence: OperationFence,
        volume: Option<VolumeName>,
        done_bytes: Arc<AtomicU64>,
        request: impl FnOnce(VolumeWork) -> F,
    ) -> Result<T, VolumeFailure> {
        let superseded =
            || VolumeFailure::transient("canceled by a newer request from the leader for the same volume operation");
        let (cancel, canceled) = oneshot::channel();
        let turn = {
            let mut operations = self.0.lock();
            let turn = match operations.get(&fence.operation) {
                Some(latest) if latest.version > fence.version => return Err(superseded()),
                Some(latest) => Arc::clone(&latest.turn),
                None => {
                    make_room(&mut operations);
                    Arc::default()
                }
            };
            let latest = LatestRequest {
                version: fence.version,
                received_at: Instant::now(),
                turn: Arc::clone(&turn),
                cancel,
                volume,
                done_bytes: Arc::clone(&done_bytes),
            };
            operations.insert(fence.operation, latest);
            turn
        };
        tokio::select! {
            biased;
            _ = canceled => Err(superseded()),
            result = async { request(VolumeWork::new(done_bytes, turn.lock_owned().await)).await } => result,
        }
    }

    /// Returns the progress of the operation's running request, if there is one.
    pub(super) fn progress(&self, operation: &VolumeOperationId) -> Option<TransferProgress> {
        let operations = self.0.lock();
        let latest = operations.get(operation).filter(|latest| !latest.cancel.is_closed())?;
        Some(TransferProgress { volume: latest.volume.clone(), done_bytes: latest.done_bytes.load(Ordering::Relaxed) })
    }
}

fn make_room(operations: &mut BTreeMap<VolumeOperationId, LatestRequest>) {
    if operations.len() < MAX_OPERATIONS {
        return;
    }
    let idle = operations.iter().filter(|(_, latest)| Arc::strong_count(&latest.turn) == 1);
    if let Some(oldest) = idle.min_by_key(|(_, latest)| latest.received_at).map(|(id, _)| id.clone()) {
        operations.remove(&oldest);
    }
}
