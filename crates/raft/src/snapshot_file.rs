//! Snapshot files: a header and the state, each with a checksum. Only the newest file is ever read. A configurable
//! number of older ones are kept as safety copies.

use crate::disk_full::DiskFull;
use crate::types::{Snapshot, SnapshotMeta, decode, encode};
use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use seams::Disk;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"SWLSNAP1";
/// Magic, header length (u32), header checksum (u32), state length (u64), state checksum (u32); little endian.
const PREFIX_BYTES: usize = 8 + 4 + 4 + 8 + 4;

/// The directory of snapshot files.
#[derive(Clone)]
pub(crate) struct SnapshotFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Serializes writes, so that a locally built snapshot and one from the leader do not remove each other's file.
    writing: Arc<tokio::sync::Mutex<()>>,
    disk_full: DiskFull,
    /// The newest snapshot that was read or written.
    expected: Arc<parking_lot::Mutex<Option<PathBuf>>>,
}

/// Returns the snapshots in a directory that are kept as safety copies: all except the newest.
///
/// # Errors
/// Fails if the directory cannot be read.
pub async fn old_snapshots(disk: Arc<dyn Disk>, dir: PathBuf) -> io::Result<Vec<PathBuf>> {
    SnapshotFiles::new(disk, dir).old().await
}

// === impl SnapshotFiles ===

impl SnapshotFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> SnapshotFiles {
        SnapshotFiles { disk, dir, writing: Arc::default(), disk_full: DiskFull::default(), expected: Arc::default() }
    }

    /// Sets the flag that records a write that fails for lack of space.
    pub(crate) fn reporting_to(self, disk_full: DiskFull) -> SnapshotFiles {
        SnapshotFiles { disk_full, ..self }
    }

    /// Writes a snapshot, then removes older ones until `keep_old` remain. Does nothing if the directory already has an
    /// equal or newer snapshot. If `state` is not shared, its buffer is reused.
    pub(crate) async fn write<RT: AsyncRuntime>(
        &self,
        meta: &SnapshotMeta<RT>,
        state: Bytes,
        keep_old: usize,
    ) -> io::Result<()> {
        let _guard = self.writing.lock().await;
        let path = self.dir.join(file_name::<RT>(meta));
        self.remove_unfinished().await?;
        let files = self.files().await?;
        if files.last().is_some_and(|newest| *newest >= path) {
            return Ok(());
        }
        let written = self.disk.write_atomic(&path, pack(&encode(meta)?, state), 0o600).await;
        written.inspect_err(|error| self.disk_full.record(error))?;
        *self.expected.lock() = Some(path);
        let surplus = files.len().saturating_sub(keep_old);
        for old in files.into_iter().take(surplus) {
            self.disk.remove(&old).await?;
        }
        Ok(())
    }

    /// Writes a snapshot, even if a file with its name exists.
    pub(crate) async fn overwrite<RT: AsyncRuntime>(&self, meta: &SnapshotMeta<RT>, state: Bytes) -> io::Result<()> {
        let _guard = self.writing.lock().await;
        self.disk.write_atomic(&self.dir.join(file_name::<RT>(meta)), pack(&encode(meta)?, state), 0o600).await
    }

    /// Returns all snapshots except the newest, oldest first.
    pub(crate) async fn old(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = self.files().await?;
        files.pop();
        Ok(files)
    }

    /// Returns the newest snapshot, or an error if its file is damaged. It never falls back to an older snapshot,
    /// because the log entries that follow that snapshot may have been purged.
    pub(crate) async fn newest<RT: AsyncRuntime>(&self) -> io::Result<Option<Snapshot<RT>>> {
        let _guard = self.writing.lock().await;
        let mut files = self.files().await?;
        if let Some(lost) = self.expected.lock().as_ref().filter(|expected| files.last() < Some(expected)) {
            return Err(unusable(lost, &files, "is missing"));
        }
        let Some(path) = files.pop() else { return Ok(None) };
        *self.expected.lock() = Some(path.clone());
        let damaged = |reason: String| unusable(&path, &files, &format!("is damaged: {reason}"));
        let incompatible = |reason: String| {
            let upgrade = "If a newer release wrote it, upgrade Swarmlite";
            unusable(&path, &files, &format!("is damaged or incompatible: {reason}. {upgrade}"))
        };
        let read = self.disk.read(&path).await.map_err(|e| match e.kind() {
            // The encrypted disk failed to authenticate the file.
            io::ErrorKind::InvalidData => match e.get_ref().and_then(|e| e.downcast_ref::<seal::DecryptError>()) {
                Some(seal::DecryptError::Version(_)) => incompatible(e.to_string()),
                _ => unusable(&path, &files, &format!("is damaged or unusable: {e}")),
            },
            _ if crate::error::is_damage(&e) => damaged(e.to_string()),
            _ => e,
        });
        let Some(bytes) = read? else { return Ok(None) };
        let is_unknown_format = bytes.len() >= PREFIX_BYTES && !bytes.starts_with(MAGIC);
        let (header, state) =
            unpack(bytes).map_err(|e| if is_unknown_format { incompatible(e) } else { damaged(e) })?;
        let meta = decode("the snapshot's header", &header).map_err(|e| damaged(e.to_string()))?;
        Ok(Some(Snapshot::<RT> { meta, snapshot: state }))
    }

    /// Removes temporary files left by a crash or a full disk. Each has a different name, so they would accumulate.
    async fn remove_unfinished(&self) -> io::Result<()> {
        for path in self.disk.list(&self.dir).await? {
            if path.extension().is_some_and(|e| e == "tmp") {
                self.disk.remove(&path).await?;
            }
        }
        Ok(())
    }

    /// Returns the complete snapshot files, oldest first.
    async fn files(&self) -> io::Result<Vec<PathBuf>> {
        let is_snapshot = |p: &PathBuf| p.extension().is_some_and(|e| e == "snapshot");
        let mut files: Vec<PathBuf> = self.disk.list(&self.dir).await?.into_iter().filter(is_snapshot).collect();
        files.sort();
        Ok(files)
    }
}

/// Returns the error for an unusable snapshot.
fn unusable(path: &Path, old: &[PathBuf], problem: &str) -> io::Error {
    let mut text = format!("the Raft snapshot {} {problem}", path.display());
    if let Some(last) = old.last() {
        text.push_str(&format!(" (older snapshots: {}, the latest is {})", old.len(), last.display()));
    }
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Returns a file name that sorts by log index, then by term.
fn file_name<RT: AsyncRuntime>(meta: &SnapshotMeta<RT>) -> String {
    let (index, term) = meta.last_log_id.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:020}-{term:020}.snapshot")
}

fn pack(header: &[u8], state: Bytes) -> Bytes {
    let mut out = Vec::with_capacity(PREFIX_BYTES + header.len());
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&u32::try_from(header.len()).unwrap_or(u32::MAX).to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(header).to_le_bytes());
    out.extend_from_slice(&(state.len() as u64).to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(&state).to_le_bytes());
    out.extend_from_slice(header);
    let mut file = Vec::from(state);
    file.reserve_exact(out.len());
    file.splice(..0, out);
    file.into()
}

fn unpack(bytes: Bytes) -> Result<(Bytes, Bytes), String> {
    let prefix = bytes.get(..PREFIX_BYTES).ok_or("it is truncated")?;
    let u32_at = |at: usize| prefix[at..at + 4].try_into().map(u32::from_le_bytes).unwrap_or_default();
    if &prefix[..8] != MAGIC {
        return Err("its format is unknown".into());
    }
    let (header_len, header_crc, state_crc) = (u32_at(8) as usize, u32_at(12), u32_at(24));
    let state_len = prefix[16..24].try_into().map(u64::from_le_bytes).unwrap_or_default();
    let rest = bytes.slice(PREFIX_BYTES..);
    let expected = state_len.saturating_add(header_len as u64);
    if rest.len() as u64 != expected {
        return Err(format!("its content has the wrong size: {} bytes, not {expected}", rest.len()));
    }
    let (header, state) = (rest.slice(..header_len), rest.slice(header_len..));
    match (crc32c::crc32c(&header) == header_crc, crc32c::crc32c(&state) == state_crc) {
        (true, true) => Ok((header, state)),
        (false, _) => Err("the checksum of its header is wrong".into()),
        (_, false) => Err("the checksum of its state is wrong".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft_rt_tokio::TokioRuntime;
    use seams::real::FileDisk;

    // Promise: rest-litter
    #[tokio::test]
    async fn write_removes_leftover_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::new(Arc::new(FileDisk), dir.path().to_owned());
        let meta = SnapshotMeta::<TokioRuntime>::default();
        let left = dir.path().join("00000000000000000007-00000000000000000001.snapshot.tmp");
        FileDisk.write_atomic(&left, Bytes::from("half of one"), 0o600).await.unwrap();
        files.write::<TokioRuntime>(&meta, Bytes::from("state"), 0).await.unwrap();
        let there = FileDisk.list(dir.path()).await.unwrap();
        assert_eq!(there, [dir.path().join(file_name::<TokioRuntime>(&meta))]);
    }

    fn meta(index: u64) -> SnapshotMeta<TokioRuntime> {
        let leader = openraft::alias::CommittedLeaderIdOf::<crate::types::TypeConfig<TokioRuntime>>::new(1);
        let last_log_id = Some(crate::types::LogId::<TokioRuntime>::new(leader, index));
        SnapshotMeta::<TokioRuntime> { last_log_id, ..Default::default() }
    }

    // Promise: raft-kept
    #[tokio::test]
    async fn configured_number_of_old_snapshots_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::new(Arc::new(FileDisk), dir.path().to_owned());
        for (index, keep_old, left) in [
            (1, 0, vec![1]),
            (2, 2, vec![1, 2]),
            (3, 2, vec![1, 2, 3]),
            (4, 2, vec![2, 3, 4]),
            // A late snapshot that is older than the newest is ignored.
            (3, 0, vec![2, 3, 4]),
            // The next write removes the surplus.
            (5, 1, vec![4, 5]),
            (6, 0, vec![6]),
        ] {
            files.write::<TokioRuntime>(&meta(index), Bytes::from("state"), keep_old).await.unwrap();
            let expected: Vec<PathBuf> =
                left.iter().map(|i| dir.path().join(file_name::<TokioRuntime>(&meta(*i)))).collect();
            assert_eq!(files.files().await.unwrap(), expected, "after {index}");
            assert_eq!(files.old().await.unwrap(), expected[..left.len() - 1]);
        }
    }

    // Promise: raft-old
    #[tokio::test]
    async fn damaged_snapshot_has_no_fallback() {
        let dir = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::new(Arc::new(FileDisk), dir.path().to_owned());
        for index in 1..=3 {
            files.write::<TokioRuntime>(&meta(index), Bytes::from("state"), 9).await.unwrap();
        }
        let path = |index| dir.path().join(file_name::<TokioRuntime>(&meta(index)));
        FileDisk.write_atomic(&path(3), Bytes::from("noise"), 0o600).await.unwrap();
        let error = files.newest::<TokioRuntime>().await.unwrap_err().to_string();
        let old = format!("older snapshots: 2, the latest is {})", path(2).display());
        assert!(error.contains("is damaged: it is truncated") && error.contains(&old), "{error}");
    }

    #[test]
    fn pack_round_trips_and_detects_corruption() {
        let packed = pack(b"header", Bytes::from("the state"));
        assert_eq!(unpack(packed.clone()).unwrap(), (Bytes::from("header"), Bytes::from("the state")));
        for at in 0..packed.len() {
            let mut bad = packed.to_vec();
            bad[at] ^= 0x40;
            assert!(unpack(bad.into()).is_err(), "byte {at}");
            assert!(unpack(packed.slice(..at)).is_err(), "cut at {at}");
        }
    }
}
