//! Power-cut tests. A child process writes to a Raft log on a dedicated ext4 image, and records each acknowledged write
//! in a notes file on another disk. The test suspends the child and copies the image. The copy lacks any data that the
//! kernel has not written yet, just like a disk after a power cut. The copy must contain everything that was
//! acknowledged.
//!
//! Requires root and loop devices. `POWER_CUTS` sets the number of cuts for the mixed workload (default 3). The
//! compaction, truncation and reopening tests run `1 + POWER_CUTS / 10` times.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // the test needs real files and processes

use bytes::Bytes;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use swarmlite_raft::{LogStore as _, MetaKey, SledLog};
use tokio::sync::Semaphore;

const WRITER: &str = "POWER_CUT_WRITER";
const WORK: &str = "POWER_CUT_WORK";
const NOTES: &str = "POWER_CUT_NOTES";
/// The timeout for anything that should happen quickly.
const LIMIT: Duration = Duration::from_secs(60);
/// Once the writer has reached the operation under test (such as a purge), the test cuts the power repeatedly. These
/// are the times, in milliseconds, for which the writer runs before each cut. The first cuts are close together.
const STEPS_MS: [u64; 12] = [0, 2, 3, 5, 5, 10, 15, 20, 40, 60, 90, 150];

/// The writer's workload.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Workload {
    /// All operations, continuously.
    Mixed,
    /// Purges a long log of small entries, and goes idle.
    Compaction,
    /// Like `Compaction`, with large entries.
    LargeCompaction,
    /// Truncates much of the log, and goes idle.
    Truncation,
    /// Closes and reopens the log, with few writes in between.
    Reopening,
    /// Writes to plain sled, using only its `flush`.
    SledAlone,
}

const ALL: [Workload; 6] = [
    Workload::Mixed,
    Workload::Compaction,
    Workload::LargeCompaction,
    Workload::Truncation,
    Workload::Reopening,
    Workload::SledAlone,
];

fn run(program: &str, args: &[&str]) {
    let out = Command::new(program).args(args).output().unwrap_or_else(|e| panic!("cannot run {program}: {e}"));
    let text = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{program} {args:?} failed (this test needs root and loop devices): {text}");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are UTF-8")
}

/// Polls until `poll` returns a value.
fn wait<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(started.elapsed() < LIMIT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A mounted image; unmounted when dropped.
struct Mounted(PathBuf);

impl Mounted {
    fn new(image: &Path, at: &Path) -> Mounted {
        std::fs::create_dir_all(at).unwrap();
        // The journal commits automatically only once a minute, so only explicitly synced data reaches the disk.
        run("mount", &["-o", "loop,commit=60", text(image), text(at)]);
        Mounted(at.to_owned())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        for _ in 0..50 {
            if Command::new("umount").arg(&self.0).output().is_ok_and(|o| o.status.success()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Command::new("umount").arg("-l").arg(&self.0).status().ok();
    }
}

/// The writes that were acknowledged.
#[derive(Debug, Default, Clone, Copy)]
struct Acked {
    entry: u64,
    vote: u64,
    purged: u64,
    /// The number of lines in the notes file, where the writer records each acknowledgment.
    lines: usize,
}

impl Acked {
    fn read(notes: &Path) -> Acked {
        let mut acked = Acked::default();
        for line in std::fs::read_to_string(notes).unwrap_or_default().lines() {
            acked.take(line);
        }
        acked
    }

    fn take(&mut self, line: &str) {
        let mut message = line.split(' ');
        let (kind, number) = (message.next(), message.next().and_then(|n| n.parse().ok()).unwrap_or_default());
        self.lines += 1;
        match kind {
            Some("entry") => self.entry = self.entry.max(number),
            // The writer records this line before it truncates, so the entries from `number` on may already be gone.
            Some("truncate") => self.entry = self.entry.min(number - 1),
            Some("vote") => self.vote = number,
            Some("purged") => self.purged = number,
            _ => {}
        }
    }
}

fn content(work: Workload, index: u64) -> Bytes {
    let small = 20 + (index as usize * 31) % 600;
    let len = match (work, index % 97) {
        (Workload::LargeCompaction, n) => {
            if n % 3 == 0 {
                400_000
            } else {
                30_000 + 5 * small
            }
        }
        // About the size of the status updates of a few tasks.
        (Workload::Compaction, _) => 4 * small,
        // Mostly small, like real entries, but occasionally up to 1 MB.
        (Workload::Mixed, 0) => 1_000_000,
        (Workload::Mixed, 13) => 200_000 + (index as usize * 7919) % 360_000,
        (Workload::Mixed | Workload::Truncation, 50) => 12_000,
        _ => small,
    };
    let mut bytes = vec![(index % 251) as u8; len];
    bytes[..8].copy_from_slice(&index.to_be_bytes());
    bytes.into()
}

/// Records an acknowledgment on another disk.
fn note(line: &str) {
    let path = std::env::var_os(NOTES).expect("the parent sets POWER_CUT_NOTES");
    let mut notes = std::fs::OpenOptions::new().append(true).create(true).open(path).expect("notes");
    notes.write_all(format!("{line}\n").as_bytes()).expect("notes");
}

/// Runs in the child, until it is killed.
#[test]
#[ignore = "requires root"]
fn writer() {
    let Some(dir) = std::env::var_os(WRITER).map(PathBuf::from) else { return };
    let name = std::env::var(WORK).unwrap();
    let work = ALL.into_iter().find(|w| format!("{w:?}") == name).expect("a known workload");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    match work {
        Workload::Mixed => runtime.block_on(write(&dir)),
        Workload::Compaction => runtime.block_on(compact(&dir, work, 10_000, 9_500)),
        Workload::LargeCompaction => runtime.block_on(compact(&dir, work, 120, 115)),
        Workload::Truncation => runtime.block_on(truncate(&dir)),
        Workload::Reopening => runtime.block_on(reopen(&dir)),
        Workload::SledAlone => write_unsynced(&dir),
    }
}

/// Appends entries in batches until the log ends with `last`.
async fn fill(log: &SledLog, work: Workload, last: u64) {
    let mut next = log.bounds().await.unwrap().map_or(1, |(_, last)| last + 1);
    while next <= last {
        let batch: Vec<Bytes> = (next..=last.min(next + 99)).map(|index| content(work, index)).collect();
        let (done, synced) = tokio::sync::oneshot::channel();
        let first = next;
        next += batch.len() as u64;
        log.append(first, batch, Box::new(|result| drop(done.send(result)))).await.unwrap();
        synced.await.unwrap().unwrap();
        note(&format!("entry {}", next - 1));
    }
}

async fn purge(log: &SledLog, up_to: u64) {
    log.purge(up_to, Bytes::from(up_to.to_string())).await.unwrap();
    note(&format!("purged {up_to}"));
}

async fn compact(dir: &Path, work: Workload, last: u64, up_to: u64) {
    let log = SledLog::open(&dir.join("raft")).await.unwrap();
    fill(&log, work, last).await;
    note("now");
    purge(&log, up_to).await;
    std::future::pending().await
}

async fn truncate(dir: &Path) {
    let log = SledLog::open(&dir.join("raft")).await.unwrap();
    fill(&log, Workload::Truncation, 6_000).await;
    note("truncate 501");
    note("now");
    log.truncate(501).await.unwrap();
    std::future::pending().await
}

async fn reopen(dir: &Path) {
    for round in 1_u64.. {
        let log = SledLog::open(&dir.join("raft")).await.unwrap();
        // The first round is long, so that sled has disk segments to reuse in later rounds.
        let last = 5_000 + 40 * round;
        fill(&log, Workload::Reopening, last).await;
        purge(&log, last - 60).await;
        drop(log);
        if round == 1 {
            note("now");
        }
    }
}

async fn write(dir: &Path) {
    let log = SledLog::open(&dir.join("raft")).await.unwrap();
    let in_flight = Arc::new(Semaphore::new(8));
    let (mut next, mut votes) = (1_u64, 0_u64);
    for round in 1_u64.. {
        let permit = in_flight.clone().acquire_owned().await.unwrap();
        let entries: Vec<Bytes> = (next..next + 1 + next % 4).map(|index| content(Workload::Mixed, index)).collect();
        let last = next + entries.len() as u64 - 1;
        let synced = move |result: std::io::Result<()>| {
            result.unwrap();
            note(&format!("entry {last}"));
            drop(permit);
        };
        log.append(next, entries, Box::new(synced)).await.unwrap();
        log.write_meta_lazily(MetaKey::Committed, Bytes::from(last.to_string())).await.unwrap();
        next = last + 1;
        if round % 25 == 0 {
            votes += 1;
            log.write_meta(MetaKey::Vote, Bytes::from(votes.to_string())).await.unwrap();
            note(&format!("vote {votes}"));
        }
        if round % 80 == 0 {
            let _all = in_flight.acquire_many(8).await.unwrap();
            note(&format!("truncate {}", next - 2));
            log.truncate(next - 2).await.unwrap();
            next -= 2;
        }
        if round % 150 == 0 {
            let up_to = next - 300;
            log.purge(up_to, Bytes::from(up_to.to_string())).await.unwrap();
            note(&format!("purged {up_to}"));
        }
    }
}

/// Writes to plain sled, using only its `flush`.
fn write_unsynced(dir: &Path) {
    let db = sled::Config::new().path(dir.join("sled")).flush_every_ms(None).open().unwrap();
    for index in 1_u64.. {
        db.insert(index.to_be_bytes(), vec![7; 300]).unwrap();
        db.flush().unwrap();
        note(&format!("entry {index}"));
    }
}

/// A writer process with its own disk. Killed when dropped.
struct Writer {
    child: Child,
    dir: PathBuf,
    /// Dropped after the child.
    _disk: Mounted,
}

/// The disk as a power cut left it.
struct Cut {
    acked: Acked,
    disk: Mounted,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Writer {
    fn start(dir: &Path, work: Workload) -> Writer {
        let image = dir.join("disk.ext4");
        std::fs::File::create(&image).unwrap().set_len(512 << 20).unwrap();
        run("mkfs.ext4", &["-q", "-F", text(&image)]);
        let disk = Mounted::new(&image, &dir.join("disk"));
        // Syncs the empty file system, so that all later changes come from the writer.
        run("sync", &["-f", text(&disk.0)]);
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "writer", "--include-ignored", "--nocapture"]).stdout(Stdio::null());
        command.env(WRITER, &disk.0).env(WORK, format!("{work:?}")).env(NOTES, dir.join("notes"));
        Writer { child: command.spawn().unwrap(), dir: dir.to_owned(), _disk: disk }
    }

    fn acked(&self) -> Acked {
        Acked::read(&self.dir.join("notes"))
    }

    /// Waits until the writer reaches the operation under test.
    fn wait_for_event(&self) {
        let notes = self.dir.join("notes");
        wait("the writer", || std::fs::read_to_string(&notes).ok()?.lines().any(|l| l == "now").then_some(()));
    }

    fn signal(&self, signal: &str) {
        run("kill", &[signal, &self.child.id().to_string()]);
    }

    /// Checks that every thread is stopped, so that nothing changes while the disk is copied.
    fn is_stopped(&self) -> Option<()> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).expect("the writer is running");
        let mut states = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("stat")).ok());
        states.all(|stat| stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T'))).then_some(())
    }

    /// Simulates a power cut. The writer stays suspended until [`Writer::resume`].
    fn cut(&self) -> Cut {
        self.signal("-STOP");
        wait("the writer to stop", || self.is_stopped());
        let (image, copy) = (self.dir.join("disk.ext4"), self.dir.join("copy.ext4"));
        // Create a new file for each cut (`--remove-destination`). If another process created a mount namespace while
        // the previous copy was mounted, that copy is still mounted there. Given the same file, `mount` would reuse the
        // old loop device and show its cached, older content.
        run("cp", &["--sparse=always", "--remove-destination", text(&image), text(&copy)]);
        Cut { acked: self.acked(), disk: Mounted::new(&copy, &self.dir.join("copy")) }
    }

    fn resume(&self) {
        self.signal("-CONT");
    }
}

async fn check(cut: Cut, work: Workload) {
    let Cut { acked, disk } = cut;
    // Open the log twice. The first open may repair the log, and the repaired log must pass the same checks.
    for _ in 0..2 {
        let log = SledLog::open(&disk.0.join("raft")).await.unwrap_or_else(|e| panic!("{work:?}, {acked:?}: {e}"));
        let purged = log.read_meta(MetaKey::Purged).await.unwrap();
        // The last purge may be on disk without having been acknowledged. Therefore check the log's first index against
        // the purge record on disk, rather than against the last acknowledged purge.
        let purged: u64 = purged.map_or(0, |v| String::from_utf8_lossy(&v).parse().unwrap());
        assert!(purged >= acked.purged, "purged up to {} was acknowledged, {purged} is there", acked.purged);
        let (first, last) = log.bounds().await.unwrap().expect("the log has entries");
        assert!(last >= acked.entry, "acknowledged up to {}, the log ends at {last}", acked.entry);
        assert!(first <= purged + 1, "purged up to {purged}, begins at {first}");
        let entries = log.read(first..last + 1, usize::MAX).await.unwrap();
        assert_eq!(entries.len() as u64, last + 1 - first);
        for (index, entry) in (first..).zip(&entries) {
            assert!(*entry == content(work, index), "entry {index} has changed");
        }
        let vote = log.read_meta(MetaKey::Vote).await.unwrap();
        let vote: u64 = vote.map_or(0, |v| String::from_utf8_lossy(&v).parse().unwrap());
        assert!(vote >= acked.vote, "vote {} was acknowledged, {vote} is there", acked.vote);
        let blobs = std::fs::read_dir(disk.0.join("raft/log/blobs")).map_or(0, Iterator::count);
        assert_eq!(blobs, 0, "sled wrote blob files, which it never syncs");
    }
}

fn cuts() -> u64 {
    std::env::var("POWER_CUTS").ok().map_or(3, |v| v.parse().expect("POWER_CUTS is a number"))
}

// Promise: raft-writes
#[tokio::test]
#[ignore = "requires root"]
async fn acknowledged_writes_survive_power_cuts() {
    for n in 0..cuts() {
        let dir = tempfile::tempdir().unwrap();
        let writer = Writer::start(dir.path(), Workload::Mixed);
        wait("the writer", || (writer.acked().lines >= 20).then_some(()));
        std::thread::sleep(Duration::from_millis((n * 677) % 2400));
        let cut = writer.cut();
        assert!(cut.acked.entry > 0, "nothing was acknowledged before the cut");
        println!("cut {n}: {:?}", cut.acked);
        check(cut, Workload::Mixed).await;
    }
}

/// Cuts the power repeatedly during and after the operation that `work` tests.
async fn cut_after(work: Workload) {
    // If `POWER_CUTS` is 10 or more, repeat with new writers, because the location of sled's segments varies from run
    // to run.
    for _ in 0..=cuts() / 10 {
        let dir = tempfile::tempdir().unwrap();
        let writer = Writer::start(dir.path(), work);
        writer.wait_for_event();
        for step in STEPS_MS {
            std::thread::sleep(Duration::from_millis(step));
            check(writer.cut(), work).await;
            writer.resume();
        }
    }
}

// Promise: raft-compaction
#[tokio::test]
#[ignore = "requires root"]
async fn nothing_is_lost_after_a_compaction() {
    cut_after(Workload::Compaction).await;
}

// Promise: raft-compaction
#[tokio::test]
#[ignore = "requires root"]
async fn nothing_is_lost_after_a_compaction_of_large_entries() {
    cut_after(Workload::LargeCompaction).await;
}

// Promise: raft-compaction
#[tokio::test]
#[ignore = "requires root"]
async fn nothing_is_lost_after_a_truncation() {
    cut_after(Workload::Truncation).await;
}

// Promise: raft-compaction
#[tokio::test]
#[ignore = "requires root"]
async fn nothing_is_lost_while_a_log_is_opened() {
    cut_after(Workload::Reopening).await;
}

/// Validates the test method: plain sled must lose data that it reported as flushed, because it lacks the extra sync
/// that `SledLog` performs.
// Promise: raft-method
#[tokio::test]
#[ignore = "requires root"]
async fn plain_sled_loses_data_in_a_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let writer = Writer::start(dir.path(), Workload::SledAlone);
    wait("the writer", || (writer.acked().lines >= 20).then_some(()));
    std::thread::sleep(Duration::from_millis(1000));
    let Cut { acked, disk } = writer.cut();
    let path = disk.0.join("sled");
    let found = std::panic::catch_unwind(|| sled::open(path).map_or(0, |db| db.len())).unwrap_or(0);
    println!("sled alone: {} flushed, {found} found", acked.entry);
    assert!((found as u64) < acked.entry, "plain sled lost no data: the simulated power cut is ineffective");
}
