//! The [`StateMachine`] trait, which applies committed Raft commands, and the adapter that connects it to openraft.

use crate::error::ApplyError;
use crate::panics::catch_panic;
use crate::peer::PeerAddresses;
use crate::snapshot_file::SnapshotFiles;
use crate::types::{LogId, Response, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use seams::DedicatedRuntime;
use std::io;
use std::sync::Arc;

/// Encodes a state that was captured earlier.
pub type SnapshotFn = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// Applies committed commands one at a time, in log order. It starts empty; after a restart, the last snapshot is
/// restored and the entries after it are applied again.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies the command of a log entry and returns the response for the proposer. It must be deterministic. To
    /// reject a command, return `Ok` with the rejection in the response. Returning `Err` stops this Raft member.
    fn apply(&self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError>;
    /// Advances past an entry without a command, such as a new leader's first entry or a membership change.
    fn advance(&self, index: u64);
    /// Cheaply captures the current state. The closure encodes it later, on another task.
    fn snapshot(&self) -> SnapshotFn;
    /// Replaces the state with an encoded one. On error, the state is unchanged and the text gives the reason.
    fn restore(&self, bytes: &[u8]) -> Result<(), String>;
    /// Returns whether an encoded state is at least as far as this one, but lacks one of its commands.
    fn has_forked_from(&self, _bytes: &[u8]) -> bool {
        false
    }
    /// Returns a hash of the state after the entry `index`, if that entry is recent. It must be equal in all releases.
    fn digest_at(&self, _index: u64) -> Option<u64> {
        None
    }

    /// Returns how many older snapshots to keep in addition to the newest, as configured in the state.
    fn old_snapshots_kept(&self) -> usize {
        0
    }
    /// Returns the runtime that creates, reads and restores snapshots. For a large state, this work takes longer than
    /// the followers' heartbeat timeout, so it must not block Raft's runtime.
    fn snapshot_threads(&self) -> DedicatedRuntime {
        DedicatedRuntime::default()
    }
}

/// openraft's state machine: a [`StateMachine`], its position in the log, and the snapshot files.
pub(crate) struct StateMachineAdapter<RT: AsyncRuntime> {
    machine: Arc<dyn StateMachine>,
    files: SnapshotFiles,
    /// Updated with every membership change.
    addresses: PeerAddresses,
    applied: Option<LogId<RT>>,
    membership: StoredMembership<RT>,
}

/// A captured state that has yet to be written to a file.
pub(crate) struct SnapshotBuilder<RT: AsyncRuntime> {
    meta: SnapshotMeta<RT>,
    /// Behind a lock only because openraft requires the builder to be `Sync`.
    encode: Mutex<Option<SnapshotFn>>,
    files: SnapshotFiles,
    keep_old: usize,
    threads: DedicatedRuntime,
}

// === impl StateMachineAdapter ===

impl<RT: AsyncRuntime> StateMachineAdapter<RT> {
    pub(crate) fn new(
        machine: Arc<dyn StateMachine>,
        files: SnapshotFiles,
        addresses: PeerAddresses,
    ) -> StateMachineAdapter<RT> {
        StateMachineAdapter { machine, files, addresses, applied: None, membership: StoredMembership::<RT>::default() }
    }

    fn apply_one(&mut self, (entry, responder): EntryResponder<TypeConfig<RT>>) -> io::Result<()> {
        let index = entry.log_id.index;
        let response = match entry.payload {
            EntryPayload::Normal(command) => {
                let applied = match catch_panic(|| self.machine.apply(index, &command.0)) {
                    Ok(applied) => applied.map_err(|e| e.to_string()),
                    Err(message) => Err(format!("cannot apply Raft log entry {index}: {}", panic_message(&message))),
                };
                applied.map_err(|e| {
                    tracing::error!(index, error = %e, "failed to apply a Raft log entry; stopping Raft");
                    io::Error::other(e)
                })?
            }
            EntryPayload::Membership(membership) => {
                self.addresses.insert_all(membership.nodes());
                self.membership = StoredMembership::<RT>::new(Some(entry.log_id), membership);
                self.machine.advance(index);
                Bytes::new()
            }
            EntryPayload::Blank => {
                self.machine.advance(index);
                Bytes::new()
            }
        };
        self.applied = Some(entry.log_id);
        if let Some(responder) = responder {
            responder.send(Response(response));
        }
        Ok(())
    }
}

impl<RT: AsyncRuntime> RaftStateMachine<TypeConfig<RT>> for StateMachineAdapter<RT> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder<RT>;

    async fn applied_state(&mut self) -> Result<(Option<LogId<RT>>, StoredMembership<RT>), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig<RT>>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            self.apply_one(entry?)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<RT> {
        SnapshotBuilder {
            meta: SnapshotMeta::<RT> { last_log_id: self.applied, last_membership: self.membership.clone() },
            encode: Mutex::new(Some(self.machine.snapshot())),
            files: self.files.clone(),
            keep_old: self.machine.old_snapshots_kept(),
            threads: self.machine.snapshot_threads(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta<RT>, snapshot: Bytes) -> Result<(), io::Error> {
        let (machine, files, file_meta) = (Arc::clone(&self.machine), self.files.clone(), meta.clone());
        let install = async move {
            // Writes to disk first, because a restart must be able to recover every state that has been applied.
            files.write::<RT>(&file_meta, snapshot.clone(), machine.old_snapshots_kept()).await?;
            io::Result::Ok(
                catch_panic(|| machine.restore(&snapshot)).unwrap_or_else(|message| Err(panic_message(&message))),
            )
        };
        let restored = self.machine.snapshot_threads().run(install).await?;
        restored.map_err(|reason| {
            let at = meta.last_log_id.map_or(0, |id| id.index);
            io::Error::other(format!("cannot restore the Raft snapshot at log index {at}: {reason}"))
        })?;
        self.addresses.insert_all(meta.last_membership.nodes());
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<RT>>, io::Error> {
        let files = self.files.clone();
        match self.machine.snapshot_threads().run(async move { files.newest::<RT>().await }).await {
            Err(error) if self.applied.is_some() => {
                tracing::error!("{error}; writing a new snapshot from memory. Check this manager's disk");
                self.get_snapshot_builder().await.replace_damaged().await.map(Some)
            }
            read => read,
        }
    }
}

fn panic_message(message: &str) -> String {
    format!("internal error: the Raft state machine panicked: {message}; please report this bug")
}

// === impl SnapshotBuilder ===

impl<RT: AsyncRuntime> SnapshotBuilder<RT> {
    async fn encode(&mut self) -> io::Result<Bytes> {
        let text = "internal error: tried to build a Raft snapshot twice; report this bug";
        let encode = self.encode.get_mut().take().ok_or_else(|| io::Error::other(text))?;
        // Nothing awaits the enclosing task, so an uncaught panic would silently prevent all future snapshots.
        let encoded = self.threads.run(async move { catch_panic(encode) }).await;
        encoded.map(Bytes::from).map_err(|message| io::Error::other(panic_message(&message)))
    }

    /// Returns the snapshot even if it cannot be written, because an error would stop the member, whose memory may hold
    /// the last copy of the state.
    async fn replace_damaged(mut self) -> io::Result<Snapshot<RT>> {
        let (snapshot, meta, files) = (self.encode().await?, self.meta, self.files);
        let write = async move {
            if let Err(error) = files.overwrite::<RT>(&meta, snapshot.clone()).await {
                tracing::error!(%error, "failed to replace the Raft snapshot; run `swarmlite backup create` before a restart");
            }
            Ok(Snapshot::<RT> { meta, snapshot })
        };
        self.threads.run(write).await
    }
}

impl<RT: AsyncRuntime> RaftSnapshotBuilder<TypeConfig<RT>> for SnapshotBuilder<RT> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot<RT>, io::Error> {
        let state = self.encode().await?;
        let (meta, files, keep_old) = (self.meta.clone(), self.files.clone(), self.keep_old);
        let build = async move {
            files.write::<RT>(&meta, state, keep_old).await?;
            tracing::debug!(last = ?meta.last_log_id, "snapshot written");
            // openraft reads only the metadata. Returning the data would need a second copy of the state in memory.
            Ok(Snapshot::<RT> { meta, snapshot: Bytes::new() })
        };
        self.threads.run(build).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft_rt_tokio::TokioRuntime;
    use seams::MemoryDisk;
    use std::thread;

    /// A state machine whose snapshot is the name of the thread that encodes it.
    struct ThreadNameMachine(DedicatedRuntime);

    fn this_thread() -> Vec<u8> {
        thread::current().name().unwrap_or_default().into()
    }

    impl StateMachine for ThreadNameMachine {
        fn apply(&self, _: u64, _: &[u8]) -> Result<Bytes, ApplyError> {
            Ok(Bytes::new())
        }
        fn advance(&self, _: u64) {}
        fn snapshot(&self) -> SnapshotFn {
            Box::new(this_thread)
        }
        fn restore(&self, bytes: &[u8]) -> Result<(), String> {
            if bytes == this_thread() { Ok(()) } else { Err("on another thread".into()) }
        }
        fn snapshot_threads(&self) -> DedicatedRuntime {
            self.0.clone()
        }
    }

    // Promise: raft-first
    #[tokio::test]
    async fn snapshots_use_the_dedicated_runtime() {
        let files = SnapshotFiles::new(Arc::new(MemoryDisk::default()), "/snapshots".into());
        let inner = Arc::new(ThreadNameMachine(DedicatedRuntime::new("snapshots", 1)));
        let mut machine = StateMachineAdapter::<TokioRuntime>::new(inner, files, PeerAddresses::default());
        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let made = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(made.snapshot, "snapshots");
        machine.install_snapshot(&made.meta, made.snapshot.clone()).await.unwrap();
    }
}
