//! Tests of `SledLog`: reads, writes, reopening and the detection of damage.
//!
//! The fence is a file that is used to detect data loss. It records the number of votes written and the *floor*: the
//! last index that the log is known to have reached.

use super::fence::FenceFile;
use super::*;
use std::path::PathBuf;

async fn append(log: &SledLog, first: u64, entries: &[&[u8]]) {
    let (done, synced) = oneshot::channel();
    let entries = entries.iter().map(|e| Bytes::copy_from_slice(e)).collect();
    log.append(first, entries, Box::new(move |r| drop(done.send(r)))).await.unwrap();
    synced.await.unwrap().unwrap();
}

async fn all(log: &SledLog) -> Vec<Bytes> {
    let Some((first, last)) = log.bounds().await.unwrap() else { return Vec::new() };
    log.read(first..last + 1, usize::MAX).await.unwrap()
}

fn reason(error: OpenLogError) -> String {
    match error {
        OpenLogError::Damaged { reason, .. } => reason,
        other => panic!("{other}"),
    }
}

async fn damage(dir: &Path) -> String {
    reason(SledLog::open(dir).await.err().expect("a damaged log must not open"))
}

fn blobs(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir.join("log/blobs")).unwrap().map(|e| e.unwrap().path()).collect()
}

#[tokio::test]
async fn closed_log_does_not_write_into_the_directory_of_its_successor() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("raft");
    let old = SledLog::open(&dir).await.unwrap();
    append(&old, 1, &[b"one"]).await;
    // The fence now lags behind, so the flush thread has one more write to make.
    append(&old, 2, &[b"two"]).await;
    old.close().await;
    assert_eq!(FenceFile::new(&dir).read().unwrap().map(|fence| fence.floor), Some(2));
    assert!(old.write_meta(MetaKey::Vote, Bytes::from("vote")).await.is_err());
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::create_dir(&dir).unwrap();
    drop(old);
    assert_eq!(SledLog::open(&dir).await.unwrap().bounds().await.unwrap(), None);
}

#[tokio::test]
async fn data_survives_reopening_without_blob_files() {
    let dir = tempfile::tempdir().unwrap();
    let big = vec![9_u8; 1_500_000];
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        assert_eq!(log.bounds().await.unwrap(), None);
        append(&log, 1, &[b"one", b"", &big]).await;
        log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
        log.write_meta_lazily(MetaKey::Committed, Bytes::from("2")).await.unwrap();
    }
    let log = SledLog::open(dir.path()).await.unwrap();
    assert_eq!(log.bounds().await.unwrap(), Some((1, 3)));
    assert_eq!(all(&log).await, vec![Bytes::from("one"), Bytes::new(), Bytes::from(big)]);
    assert_eq!(log.read_meta(MetaKey::Vote).await.unwrap().unwrap(), "vote");
    assert_eq!(log.read_meta(MetaKey::Committed).await.unwrap().unwrap(), "2");
    assert_eq!(blobs(dir.path()), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn read_obeys_byte_limit_but_returns_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let log = SledLog::open(dir.path()).await.unwrap();
    append(&log, 1, &[&[1; 100], &[2; 100], &[3; 100]]).await;
    for (max, expected) in [(1, 1), (100, 1), (199, 1), (200, 2), (299, 2), (300, 3), (usize::MAX, 3)] {
        assert_eq!(log.read(1..9, max).await.unwrap().len(), expected, "{max}");
    }
    assert_eq!(log.read(4..9, 9).await.unwrap(), Vec::<Bytes>::new());
    assert_eq!(log.read(2..3, 999).await.unwrap(), vec![Bytes::from(vec![2; 100])]);
}

#[tokio::test]
async fn pending_entries_are_readable() {
    let dir = tempfile::tempdir().unwrap();
    let log = SledLog::open(dir.path()).await.unwrap();
    let entry = |index: u64| Bytes::from(index.to_string().repeat(500));
    for first in (1..400).step_by(3) {
        // Append without waiting for the sync, so that the reads below include pending entries.
        log.append(first, (first..first + 3).map(entry).collect(), Box::new(|r| r.unwrap())).await.unwrap();
        let from = (first / 2).max(1);
        let read = log.read(from..u64::MAX, usize::MAX).await.unwrap();
        assert_eq!(read, (from..first + 3).map(entry).collect::<Vec<_>>());
        assert_eq!(log.read(first + 1..first + 9, 600).await.unwrap(), [entry(first + 1)]);
    }
    log.write_meta_lazily(MetaKey::Committed, Bytes::from("400")).await.unwrap();
    assert_eq!(log.read_meta(MetaKey::Committed).await.unwrap().unwrap(), "400");
    log.truncate(100).await.unwrap();
    drop(log);
    let log = SledLog::open(dir.path()).await.unwrap();
    assert_eq!(log.read(1..u64::MAX, usize::MAX).await.unwrap(), (1..100).map(entry).collect::<Vec<_>>());
    assert_eq!(log.read_meta(MetaKey::Committed).await.unwrap().unwrap(), "400");
}

#[tokio::test]
async fn truncate_and_purge_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        append(&log, 1, &[b"1", b"2", &[3; 20_000], b"4", b"5"]).await;
        log.truncate(5).await.unwrap();
        log.truncate(9).await.unwrap();
        log.purge(2, Bytes::from("two")).await.unwrap();
        assert_eq!(log.bounds().await.unwrap(), Some((3, 4)));
        append(&log, 5, &[b"five"]).await;
    }
    let log = SledLog::open(dir.path()).await.unwrap();
    assert_eq!(all(&log).await, vec![Bytes::from(vec![3; 20_000]), Bytes::from("4"), Bytes::from("five")]);
    log.purge(40, Bytes::from("forty")).await.unwrap();
    assert_eq!(log.bounds().await.unwrap(), None);
    append(&log, 41, &[b"41"]).await;
    drop(log);
    let log = SledLog::open(dir.path()).await.unwrap();
    assert_eq!(log.bounds().await.unwrap(), Some((41, 41)));
    assert_eq!(log.read_meta(MetaKey::Purged).await.unwrap().unwrap(), "forty");
}

#[tokio::test]
async fn append_rejects_gaps_and_overwrites() {
    let dir = tempfile::tempdir().unwrap();
    let log = SledLog::open(dir.path()).await.unwrap();
    append(&log, 1, &[b"1"]).await;
    for first in [1, 3] {
        assert!(log.append(first, vec![Bytes::new()], Box::new(|_| ())).await.is_err(), "{first}");
    }
    assert_eq!(log.bounds().await.unwrap(), Some((1, 1)));
}

#[tokio::test]
async fn fence_floor_follows_appends_and_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let log = SledLog::open(dir.path()).await.unwrap();
    let entries = vec![b"x".as_slice(); 1500];
    append(&log, 1, &entries).await;
    append(&log, 1501, &[b"y"]).await;
    assert_eq!(FenceFile::new(dir.path()).read().unwrap().unwrap().floor, 1500);
    log.truncate(700).await.unwrap();
    assert_eq!(FenceFile::new(dir.path()).read().unwrap().unwrap().floor, 699);
    drop(log);
    assert_eq!(SledLog::open(dir.path()).await.unwrap().bounds().await.unwrap(), Some((1, 699)));
}

// Promise: raft-damage
#[tokio::test]
async fn open_rejects_an_emptied_store() {
    let dir = tempfile::tempdir().unwrap();
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        append(&log, 1, &[b"1"]).await;
    }
    drop(SledLog::open(dir.path()).await.unwrap());
    std::fs::remove_dir_all(dir.path().join("log")).unwrap();
    assert!(damage(dir.path()).await.contains("empty"));
    let text = SledLog::open(dir.path()).await.err().unwrap().to_string();
    assert!(text.contains(&format!("the Raft log in {} is damaged", dir.path().display())), "{text}");
}

// Promise: raft-damage
#[tokio::test]
async fn open_rejects_a_lost_vote_or_tail() {
    let dir = tempfile::tempdir().unwrap();
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        append(&log, 1, &vec![b"x".as_slice(); 1100]).await;
        log.write_meta(MetaKey::Vote, Bytes::from("a")).await.unwrap();
        log.write_meta(MetaKey::Vote, Bytes::from("b")).await.unwrap();
    }
    let fence = FenceFile::new(dir.path()).read().unwrap().unwrap();
    assert_eq!(fence, fence::Fence { votes: 2, floor: 1100 });
    for (written, expected) in [
        (fence::Fence { votes: 3, floor: 0 }, "2 of the 3 leader election records"),
        (
            fence::Fence { votes: 2, floor: 1200 },
            "ends at entry 1100, although entries up to 1200 had been written to it",
        ),
    ] {
        FenceFile::new(dir.path()).write(written).unwrap();
        let text = damage(dir.path()).await;
        assert!(text.contains(expected), "{text}");
    }
    std::fs::write(dir.path().join("FENCE"), "nonsense").unwrap();
    assert!(damage(dir.path()).await.contains("(FENCE) is damaged"));
}

/// Modifies rows directly, bypassing the log.
async fn tamper(dir: &Path, change: impl FnOnce(&sled::Tree)) {
    let db = loop {
        match sled::open(dir.join("log")) {
            Ok(db) => break db,
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
        }
    };
    change(&db.open_tree("log").unwrap());
    db.flush().unwrap();
}

// Promise: noise-disk
#[tokio::test]
async fn open_rejects_damage_but_drops_a_torn_tail() {
    let dir = tempfile::tempdir().unwrap();
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        append(&log, 1, &[b"1", b"2", &[3; 30_000]]).await;
    }
    let last_piece = rows::rows(3, &[3; 30_000]).len() as u32 - 1;
    tamper(dir.path(), |log| drop(log.remove(rows::key(3, last_piece)).unwrap())).await;
    assert!(damage(dir.path()).await.contains("entry 3 is truncated"), "the fence shows that entry 3 was synced");
    FenceFile::new(dir.path()).write(fence::Fence { votes: 0, floor: 2 }).unwrap();
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        assert_eq!(all(&log).await, vec![Bytes::from("1"), Bytes::from("2")]);
        append(&log, 3, &[b"3", b"4"]).await;
    }
    let mut row = None;
    tamper(dir.path(), |log| row = log.remove(rows::key(2, 0)).unwrap()).await;
    assert!(damage(dir.path()).await.contains("entry 2 is missing"));
    let mut row = row.unwrap().to_vec();
    *row.last_mut().unwrap() ^= 1;
    tamper(dir.path(), |log| drop(log.insert(rows::key(2, 0), row).unwrap())).await;
    assert!(damage(dir.path()).await.contains("checksum of log entry 2"));
}

// Promise: raft-damage
#[tokio::test]
async fn garbage_db_file_is_reported_as_damage() {
    let dir = tempfile::tempdir().unwrap();
    {
        let log = SledLog::open(dir.path()).await.unwrap();
        append(&log, 1, &vec![[7_u8; 300].as_slice(); 50]).await;
    }
    drop(SledLog::open(dir.path()).await.unwrap());
    let db = dir.path().join("log/db");
    let len = std::fs::metadata(&db).unwrap().len() as usize;
    std::fs::write(&db, vec![0xA5; len]).unwrap();
    let error = SledLog::open(dir.path()).await.err().expect("must not open");
    assert!(matches!(error, OpenLogError::Damaged { .. }), "{error}");
}

#[tokio::test]
async fn file_grows_by_whole_segments_and_keeps_its_entries() {
    let (dir, entry) = (tempfile::tempdir().unwrap(), [7_u8; 20_000]);
    let log = SledLog::open(dir.path()).await.unwrap();
    for index in 1..=40 {
        append(&log, index, &[entry.as_slice()]).await;
        let len = std::fs::metadata(dir.path().join("log/db")).unwrap().len();
        assert_eq!(len % writer::SEGMENT_BYTES, 0, "after entry {index}");
    }
    drop(log);
    assert_eq!(all(&SledLog::open(dir.path()).await.unwrap()).await, vec![Bytes::copy_from_slice(&entry); 40]);
}

#[tokio::test]
async fn open_reports_a_log_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let _open = SledLog::open(dir.path()).await.unwrap();
    let error = SledLog::open(dir.path()).await.err().expect("must not open twice");
    assert!(matches!(error, OpenLogError::InUse { .. }), "{error}");
}

#[tokio::test]
async fn page_table_left_unfinished_by_a_full_disk_is_not_damage() {
    let dir = tempfile::tempdir().unwrap();
    append(&SledLog::open(dir.path()).await.unwrap(), 1, &[b"entry"]).await;
    std::fs::write(dir.path().join("log/snap.0000000000FFFFFF.generating"), "").unwrap();
    assert_eq!(all(&SledLog::open(dir.path()).await.unwrap()).await, [Bytes::from("entry")]);
}

// Promise: raft-damage
#[tokio::test]
async fn fence_follows_a_log_that_is_never_idle() {
    let dir = tempfile::tempdir().unwrap();
    let log = SledLog::open(dir.path()).await.unwrap();
    let mut writes = tokio::time::interval(std::time::Duration::from_millis(50));
    for index in 0..1000 {
        writes.tick().await;
        append(&log, index, &[b"entry"]).await;
        if FenceFile::new(dir.path()).read().unwrap().is_some_and(|fence| fence.floor >= 10) {
            return;
        }
    }
    panic!("the fence was never raised");
}
