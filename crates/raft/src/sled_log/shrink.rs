//! Replaces a database that is mostly free space while the log is opened. sled reuses such space, but rarely returns it.

use super::db::Db;
use super::open::sync_tree;
use super::reserve::{Reserve, SPARE_FILE};
use super::writer::Writer;
use super::{SledLog, copy};
use crate::error::OpenLogError;
use crate::log::LogStore as _;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

/// A smaller file would soon grow to its size again.
pub(super) const FILE_BYTES_MIN: u64 = 64 << 20;
/// The file is replaced if it is this many times larger than its entries.
const WASTE_FACTOR: u64 = 8;

pub(super) async fn open(dir: &Path, reserve_bytes: u64, file_bytes_min: u64) -> Result<SledLog, OpenLogError> {
    let log = super::open::open(dir, reserve_bytes).await?;
    let warn = |error: &io::Error| tracing::warn!(%error, "failed to shrink the Raft log's file; it keeps its size");
    let Ok(Some(small)) = write_small_copy(&log, dir, file_bytes_min).await.inspect_err(warn) else { return Ok(log) };
    drop(log);
    // Both databases have the same content, so it does not matter which one a crash leaves in place.
    if let Err(error) = renameat_with(CWD, small.path(), CWD, dir.join("log"), RenameFlags::EXCHANGE) {
        warn(&error.into());
    }
    if let Err(source) = File::open(dir).and_then(|dir| dir.sync_all()) {
        drop(small.keep());
        return Err(OpenLogError::Io { dir: dir.to_owned(), source });
    }
    drop(small);
    super::open::open(dir, reserve_bytes).await
}

async fn write_small_copy(log: &SledLog, dir: &Path, file_bytes_min: u64) -> io::Result<Option<TempDir>> {
    let file_bytes = fs::metadata(dir.join("log/db"))?.len();
    if file_bytes < file_bytes_min {
        return Ok(None);
    }
    let range = log.bounds().await?.map_or(0..0, |(first, last)| first..last + 1);
    let entries = log.read(range.clone(), (file_bytes / WASTE_FACTOR).min(FILE_BYTES_MIN) as usize).await?;
    if entries.len() as u64 != range.end - range.start {
        return Ok(None);
    }
    let small = tempfile::Builder::new().prefix(copy::PREFIX).tempdir_in(dir)?;
    fs::set_permissions(small.path(), fs::metadata(dir.join("log"))?.permissions())?;
    let mut writer = Writer::new(Arc::new(Db::open(small.path())?), small.path(), Reserve::open(small.path(), 0)?)?;
    let records = log.shared.state.lock().records.clone();
    records.iter().try_for_each(|(key, (number, value))| writer.record(*key, *number, value))?;
    range.zip(&entries).try_for_each(|(index, entry)| writer.append(index, entry))?;
    writer.sync()?;
    drop(writer);
    fs::remove_file(small.path().join(SPARE_FILE))?;
    sync_tree(small.path())?;
    Ok(Some(small))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::MetaKey;
    use bytes::Bytes;

    // Promise: disk-size
    #[tokio::test]
    async fn file_shrinks_after_a_purge_and_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let entries: Vec<Bytes> = (0..100).map(|n| vec![n; 50_000].into()).collect();
        let log = SledLog::open(dir.path()).await.unwrap();
        log.append(0, entries.clone(), Box::new(drop)).await.unwrap();
        log.write_meta(MetaKey::Vote, "vote".into()).await.unwrap();
        log.purge(97, "purged".into()).await.unwrap();
        drop(log);
        let size = || fs::metadata(dir.path().join("log/db")).unwrap().len();
        assert!(size() > 5_000_000);

        let log = open(dir.path(), 0, 0).await.unwrap();
        assert!(size() < 2_500_000, "{}", size());
        assert!(log.read(98..100, usize::MAX).await.unwrap() == entries[98..]);
        assert_eq!(log.read_meta(MetaKey::Vote).await.unwrap().unwrap(), "vote");
        assert_eq!(log.read_meta(MetaKey::Purged).await.unwrap().unwrap(), "purged");
    }
}
