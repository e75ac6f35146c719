//! Power cuts: a child writes through the log on an ext4 image of its own and notes elsewhere what is acknowledged; it is stopped,
//! the image is copied as the disk has it at that moment (what the kernel still holds back is lost, as in a power cut), and the
//! copy must have everything that was acknowledged.
//!
//! Needs root and loop devices. `POWER_CUTS` says how many cuts there are in mixed work (default 3); from 10 on there are more of the
//! others, too.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // real files and processes are the point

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
/// For anything that must happen soon.
const LIMIT: Duration = Duration::from_secs(60);
/// How long the writer runs on between two cuts of what follows one event: close together first.
const STEPS_MS: [u64; 12] = [0, 2, 3, 5, 5, 10, 15, 20, 40, 60, 90, 150];

/// What the writer does.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Workload {
    /// Everything, without a pause.
    Mixed,
    /// Purges a long log of small entries, and goes idle.
    Compaction,
    /// The same with large entries.
    LargeCompaction,
    /// Cuts much off the end, and goes idle.
    Truncation,
    /// Closes the log and opens it again, with little to write in between.
    Reopening,
    /// Writes with sled as it comes: its `flush` only.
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
    path.to_str().expect("temporary paths are text")
}

/// Looks again until there is an answer.
fn wait<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(started.elapsed() < LIMIT, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A mounted image; unmounted when dropped.
struct Mounted(PathBuf);

impl Mounted {
    fn new(image: &Path, at: &Path) -> Mounted {
        std::fs::create_dir_all(at).unwrap();
        // The journal commits by itself only after a minute: nothing reaches the disk that was not asked for.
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

/// What was acknowledged.
#[derive(Debug, Default, Clone, Copy)]
struct Acked {
    entry: u64,
    vote: u64,
    purged: u64,
    /// Lines of the notes.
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
            // Noted before the truncation: from then on these may be gone.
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
        // As large as the news of a few tasks.
        (Workload::Compaction, _) => 4 * small,
        // Mostly small, as the real ones are; every so often up to 1 MB.
        (Workload::Mixed, 0) => 1_000_000,
        (Workload::Mixed, 13) => 200_000 + (index as usize * 7919) % 360_000,
        (Workload::Mixed | Workload::Truncation, 50) => 12_000,
        _ => small,
    };
    let mut bytes = vec![(index % 251) as u8; len];
    bytes[..8].copy_from_slice(&index.to_be_bytes());
    bytes.into()
}

/// Notes what was acknowledged, on another disk.
fn note(line: &str) {
    let path = std::env::var_os(NOTES).expect("the parent says where");
    let mut notes = std::fs::OpenOptions::new().append(true).create(true).open(path).expect("notes");
    notes.write_all(format!("{line}\n").as_bytes()).expect("notes");
}

/// Runs in the child, until it is killed.
#[test]
fn writer() {
    let Some(dir) = std::env::var_os(WRITER).map(PathBuf::from) else { return };
    let name = std::env::var(WORK).unwrap();
    let work = ALL.into_iter().find(|w| format!("{w:?}") == name).expect("a kind of work");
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
        // Long at first, so that there are segments to use again.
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

/// sled as it comes: its `flush` only.
fn write_unsynced(dir: &Path) {
    let db = sled::Config::new().path(dir.join("sled")).flush_every_ms(None).open().unwrap();
    for index in 1_u64.. {
        db.insert(index.to_be_bytes(), vec![7; 300]).unwrap();
        db.flush().unwrap();
        note(&format!("entry {index}"));
    }
}

/// A writer at work on a disk of its own; killed when dropped.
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
        // The empty file system is on the disk: what follows is the writer's doing.
        run("sync", &["-f", text(&disk.0)]);
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "writer", "--nocapture"]).stdout(Stdio::null());
        command.env(WRITER, &disk.0).env(WORK, format!("{work:?}")).env(NOTES, dir.join("notes"));
        Writer { child: command.spawn().unwrap(), dir: dir.to_owned(), _disk: disk }
    }

    fn acked(&self) -> Acked {
        Acked::read(&self.dir.join("notes"))
    }

    /// Waits until the writer has come to what matters.
    fn wait_for_event(&self) {
        let notes = self.dir.join("notes");
        wait("the writer", || std::fs::read_to_string(&notes).ok()?.lines().any(|l| l == "now").then_some(()));
    }

    fn signal(&self, signal: &str) {
        run("kill", &[signal, &self.child.id().to_string()]);
    }

    /// Every thread stands still, so that nothing changes while the disk is copied.
    fn is_stopped(&self) -> Option<()> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).expect("the writer lives");
        let mut states = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("stat")).ok());
        states.all(|stat| stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T'))).then_some(())
    }

    /// Cuts the power. The writer stands still until it is told to go on.
    fn cut(&self) -> Cut {
        self.signal("-STOP");
        wait("the writer to stand still", || self.is_stopped());
        let (image, copy) = (self.dir.join("disk.ext4"), self.dir.join("copy.ext4"));
        // A new file for each cut. A mount namespace that another process created meanwhile keeps the previous copy mounted, and
        // `mount` would reuse that loop device and show its cached, older content.
        run("cp", &["--sparse=always", "--remove-destination", text(&image), text(&copy)]);
        Cut { acked: self.acked(), disk: Mounted::new(&copy, &self.dir.join("copy")) }
    }

    fn resume(&self) {
        self.signal("-CONT");
    }
}

async fn check(cut: Cut, work: Workload) {
    let Cut { acked, disk } = cut;
    // Twice: what the first opening repairs must hold, too.
    for _ in 0..2 {
        let log = SledLog::open(&disk.0.join("raft")).await.unwrap_or_else(|e| panic!("{work:?}, {acked:?}: {e}"));
        let purged = log.read_meta(MetaKey::Purged).await.unwrap();
        // The last purge may be on the disk though nobody was told yet: the log's own record says how far it may begin.
        let purged: u64 = purged.map_or(0, |v| String::from_utf8_lossy(&v).parse().unwrap());
        assert!(purged >= acked.purged, "purged up to {} was acknowledged, {purged} is there", acked.purged);
        let (first, last) = log.bounds().await.unwrap().expect("it has entries");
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

/// Cuts the power again and again in what follows one event.
async fn cut_after(work: Workload) {
    // More than one writer when there is time: where their segments lie differs.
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
async fn nothing_is_lost_after_a_compaction() {
    cut_after(Workload::Compaction).await;
}

// Promise: raft-compaction
#[tokio::test]
async fn nothing_is_lost_after_a_compaction_of_large_entries() {
    cut_after(Workload::LargeCompaction).await;
}

// Promise: raft-compaction
#[tokio::test]
async fn nothing_is_lost_after_a_truncation() {
    cut_after(Workload::Truncation).await;
}

// Promise: raft-compaction
#[tokio::test]
async fn nothing_is_lost_while_a_log_is_opened() {
    cut_after(Workload::Reopening).await;
}

/// The method must be able to see a loss: sled without our sync loses what it called flushed.
// Promise: raft-method
#[tokio::test]
async fn plain_sled_loses_data_in_a_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let writer = Writer::start(dir.path(), Workload::SledAlone);
    wait("the writer", || (writer.acked().lines >= 20).then_some(()));
    std::thread::sleep(Duration::from_millis(1000));
    let Cut { acked, disk } = writer.cut();
    let path = disk.0.join("sled");
    let found = std::panic::catch_unwind(|| sled::open(path).map_or(0, |db| db.len())).unwrap_or(0);
    println!("sled alone: {} flushed, {found} found", acked.entry);
    assert!((found as u64) < acked.entry, "this cut lost nothing, so the other test proves nothing");
}
