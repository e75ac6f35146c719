//! Reads a `json-file` log from its files.
//!
//! The engine gives up on a file at its first damaged record, such as the NUL bytes that a power cut leaves. Here, a
//! warning takes the place of the damage, and the records behind it follow.
//!
//! When the engine's own follower reaches the end of a file, it continues with the newest one, and silently skips those
//! in between (moby daemon/logger/loggerutils/follow.go). Engine 20.10 also repeats files. Here, each file is opened as
//! soon as it appears, however slow the reader is, so it stays readable after the rotation has deleted it.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's log files

use crate::docker::thread::{self, Outcome};
use crate::{EngineError, LogChunk, LogOptions};
use bollard::models::ContainerInspectResponse;
use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::{self, error::TrySendError};

/// How often the files are checked while there is nothing to read, or no room for it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a reader that does not follow tries to open files that are being rotated.
const OPEN_ATTEMPTS: usize = 50;
/// The first bytes of a record. They cannot occur in its text, where quotes are escaped.
const RECORD_START: &[u8] = br#"{"log":""#;
/// The size of one read.
const BLOCK_BYTES: usize = 128 << 10;
/// The number of blocks that are decoded ahead of the reader.
const READ_AHEAD: usize = 4;
/// The limit on the files that one follower keeps open.
const OPEN_FILES_MAX: usize = 128;
/// The limit on the disk space that one follower keeps allocated to deleted files.
const DELETED_BYTES_MAX: u64 = 1 << 30;
/// The line that stands for lost ones.
const GAP_WARNING: &str = "warning: incomplete log stream. some lines are missing here, because log rotation deleted \
                           them before they were read, or because they are damaged\n";

/// The files of a log: `path`, and the older `path.1`, `path.2` and so on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RotatedLog {
    path: String,
    files: usize,
    /// Whether the container may still write to it.
    is_live: bool,
}

/// A file that has not been read to its end.
struct OpenFile {
    file: File,
    inode: u64,
    /// The reader of a compressed file.
    gzip: Option<GzDecoder<File>>,
    /// The position at which reading stops.
    end: u64,
    /// The position of the next read.
    offset: u64,
    /// Whether lines were lost just before `offset`.
    follows_gap: bool,
}

struct Follower {
    log: RotatedLog,
    options: LogOptions,
    /// Oldest first. The newest is never closed, so no other file can get its inode number.
    files: VecDeque<OpenFile>,
    /// The start of a record whose end has not been read.
    partial: Vec<u8>,
    /// Whether lines were lost since the last record.
    has_gap: bool,
}

// === impl RotatedLog ===

impl RotatedLog {
    /// Returns a container's log, unless this process cannot read it, or the engine may replace its files meanwhile.
    pub(super) fn of(container: &ContainerInspectResponse, follow: bool) -> Option<RotatedLog> {
        let config = container.host_config.as_ref()?.log_config.as_ref()?;
        let option = |name: &str| config.config.as_ref()?.get(name).map(String::as_str);
        let files: usize = option("max-file").unwrap_or("1").parse().ok()?;
        let (path, is_live) = (container.log_path.clone()?, container.state.as_ref()?.running?);
        let is_replaced = option("compress").is_some_and(|value| value != "false")
            || follow && files == 1 && option("max-size").is_some();
        let is_readable = config.typ.as_deref() == Some(model::LogDriver::JSON_FILE)
            && (1..=OPEN_FILES_MAX).contains(&files)
            && !(is_live && is_replaced)
            && fs::read_dir(Path::new(&path).parent()?).is_ok()
            && (is_live && follow || File::open(&path).is_ok());
        is_readable.then_some(RotatedLog { path, files, is_live })
    }

    /// Streams the selected records. With `follow`, continues until `stopped` has resolved and all have been read.
    pub(super) fn stream(
        self,
        options: LogOptions,
        stopped: Outcome,
    ) -> Result<BoxStream<'static, Result<LogChunk, EngineError>>, EngineError> {
        let follows = options.follow && self.is_live;
        let (batches, receiver) = mpsc::channel(READ_AHEAD);
        let is_stopped = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_stopped);
        let (reader, outcome) = thread::spawn("swarmlite-log", move || {
            let mut follower = Follower::new(self, options);
            let followed = if follows { follower.run(&batches, &flag) } else { follower.run_once(&batches) };
            followed.map_err(|error| EngineError::Failed(format!("failed to read {}: {error}", follower.log.path)))
        })?;
        let batches = thread::output(receiver, outcome).inspect(move |_| reader.unpark());
        let records = batches.map_ok(|batch: Vec<LogChunk>| stream::iter(batch).map(Ok)).try_flatten();
        if !follows {
            return Ok(records.boxed());
        }
        let stopped = Box::pin(async move { stopped.await.map(|()| is_stopped.store(true, Ordering::SeqCst)) });
        let all = stream::select(records, thread::failure(stopped));
        // An error ends the stream.
        Ok(stream::try_unfold(all, |mut all| async move { Ok(all.try_next().await?.map(|next| (next, all))) }).boxed())
    }

    /// Opens the file that has been rotated `age` times.
    fn open(&self, age: usize) -> io::Result<Option<OpenFile>> {
        let plain = if age == 0 { self.path.clone() } else { format!("{}.{age}", self.path) };
        let compressed = (!self.is_live).then(|| (format!("{plain}.gz"), true));
        for (path, is_compressed) in std::iter::once((plain, false)).chain(compressed) {
            let file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let gzip = if is_compressed { Some(GzDecoder::new(file.try_clone()?)) } else { None };
            let inode = file.metadata()?.ino();
            return Ok(Some(OpenFile { file, inode, gzip, end: u64::MAX, offset: 0, follows_gap: false }));
        }
        Ok(None)
    }

    /// Opens the files that are newer than the one with the inode `known`, oldest first. Returns none while a rotation
    /// makes their order uncertain.
    fn open_newer(&self, known: Option<u64>) -> io::Result<VecDeque<OpenFile>> {
        let (mut found, mut is_continuous) = (VecDeque::<OpenFile>::new(), known.is_none());
        // A rotation moves each file to the next age, so this order can meet a file twice, but cannot miss one.
        for age in 0..self.files {
            let Some(file) = self.open(age)? else { continue };
            if Some(file.inode) == known {
                is_continuous = true;
                break;
            }
            if found.iter().all(|other| other.inode != file.inode) {
                found.push_front(file);
            }
        }
        let Some(newest) = found.back() else { return Ok(found) };
        if self.open(0)?.is_none_or(|current| current.inode != newest.inode) {
            return Ok(VecDeque::new());
        }
        found[0].follows_gap = !is_continuous;
        Ok(found)
    }
}

// === impl OpenFile ===

impl OpenFile {
    /// Reads the next bytes. A damaged compressed file ends early, with `follows_gap` set.
    fn read(&mut self, block: &mut [u8]) -> io::Result<usize> {
        let room = usize::try_from(self.end.saturating_sub(self.offset)).unwrap_or(usize::MAX).min(block.len());
        let length = match &mut self.gzip {
            None => self.file.read_at(&mut block[..room], self.offset)?,
            Some(gzip) => gzip.read(block).inspect_err(|_| self.follows_gap = true).unwrap_or(0),
        };
        self.offset += length as u64;
        Ok(length)
    }

    /// Skips all but the last `count` records. If the file has no more than that, returns how many are still needed.
    fn skip_to_tail(&mut self, mut count: u64) -> io::Result<Option<u64>> {
        if self.gzip.is_some() {
            let (records, _) = self.scan_compressed(u64::MAX)?;
            let (_, offset) = self.scan_compressed(records.saturating_sub(count))?;
            if let Some(gzip) = &mut self.gzip {
                self.offset = io::copy(&mut gzip.take(offset), &mut io::sink())?;
            }
            return Ok(count.checked_sub(records));
        }
        let (mut block, mut end) = (vec![0; BLOCK_BYTES], self.file.metadata()?.len().min(self.end));
        while end > 0 {
            let start = end.saturating_sub(BLOCK_BYTES as u64);
            let block = &mut block[..usize::try_from(end - start).unwrap_or(BLOCK_BYTES)];
            self.file.read_exact_at(block, start)?;
            for (at, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                if count == 0 {
                    self.offset = start + at as u64 + 1;
                    return Ok(None);
                }
                count -= 1;
            }
            end = start;
        }
        Ok(Some(count))
    }

    /// Counts up to `limit` records of a compressed file, and rewinds it. Returns their number and their size.
    fn scan_compressed(&mut self, limit: u64) -> io::Result<(u64, u64)> {
        let (mut block, mut records, mut size) = (vec![0; BLOCK_BYTES], 0, 0);
        while records < limit
            && let length @ 1.. = self.read(&mut block)?
        {
            for part in block[..length].split_inclusive(|byte| *byte == b'\n') {
                if records < limit {
                    records += u64::from(part.ends_with(b"\n"));
                    size += part.len() as u64;
                }
            }
        }
        self.file.rewind()?;
        (self.gzip, self.offset, self.follows_gap) = (Some(GzDecoder::new(self.file.try_clone()?)), 0, false);
        Ok((records, size))
    }
}

// === impl Follower ===

impl Follower {
    fn new(log: RotatedLog, options: LogOptions) -> Follower {
        Follower { log, options, files: VecDeque::new(), partial: Vec::new(), has_gap: false }
    }

    fn run(&mut self, batches: &mpsc::Sender<Vec<LogChunk>>, is_stopped: &AtomicBool) -> io::Result<()> {
        loop {
            // The engine closes the log before it reports the stop, so the reads below see all of it.
            let is_complete = is_stopped.load(Ordering::SeqCst);
            self.open_new_files()?;
            match batches.try_reserve() {
                Err(TrySendError::Closed(())) => return Ok(()),
                Err(TrySendError::Full(())) => std::thread::park_timeout(POLL_INTERVAL),
                Ok(room) => match self.read()? {
                    Some(records) => room.send(records),
                    None if is_complete => return self.finish(true).map(|warning| room.send(warning)),
                    None => std::thread::park_timeout(POLL_INTERVAL),
                },
            }
        }
    }

    /// Sends the records that the log has now.
    fn run_once(&mut self, batches: &mpsc::Sender<Vec<LogChunk>>) -> io::Result<()> {
        for _ in 0..OPEN_ATTEMPTS {
            self.open_new_files()?;
            if self.files.is_empty() {
                std::thread::park_timeout(POLL_INTERVAL);
                continue;
            }
            while let Some(records) = self.read()? {
                if batches.blocking_send(records).is_err() {
                    return Ok(());
                }
            }
            let _reader_is_gone = batches.blocking_send(self.finish(!self.log.is_live)?);
            return Ok(());
        }
        Err(io::ErrorKind::NotFound.into())
    }

    /// Returns the warning about damage at the end of the log, if any. An incomplete record is damaged if `is_closed`.
    fn finish(&self, is_closed: bool) -> io::Result<Vec<LogChunk>> {
        let is_damaged = self.has_gap || is_closed && !self.partial.is_empty();
        let Some(newest) = self.files.back().filter(|_| is_damaged && self.options.stderr) else {
            return Ok(Vec::new());
        };
        // The times of files are coarser than those of records, so round up.
        let seconds = u64::try_from(newest.file.metadata()?.mtime()).unwrap_or(0) + 1;
        let warning = gap_warning(seconds.saturating_mul(1_000_000_000));
        Ok(if warning.at_unix_ns > self.options.since_unix_ns { vec![warning] } else { Vec::new() })
    }

    fn open_new_files(&mut self) -> io::Result<()> {
        let known = self.files.back().map(|file| file.inode);
        let mut new = self.log.open_newer(known)?;
        let Some(newest) = new.back_mut() else { return Ok(()) };
        if !self.options.follow {
            newest.end = newest.file.metadata()?.len();
        }
        self.files.extend(new);
        if let (None, Some(count)) = (known, self.options.tail) {
            self.skip_to_tail(count)?;
        }
        while self.files.len() > OPEN_FILES_MAX || self.deleted_bytes() > DELETED_BYTES_MAX && self.files.len() > 1 {
            self.files.pop_front();
            self.files[0].follows_gap = true;
        }
        Ok(())
    }

    fn deleted_bytes(&self) -> u64 {
        let files = self.files.iter().filter_map(|open| open.file.metadata().ok());
        files.filter(|file| file.nlink() == 0).map(|file| file.len()).sum()
    }

    /// Skips all but the last `count` records.
    fn skip_to_tail(&mut self, mut count: u64) -> io::Result<()> {
        for index in (0..self.files.len()).rev() {
            let Some(needed) = self.files[index].skip_to_tail(count)? else {
                self.files.drain(..index);
                break;
            };
            count = needed;
        }
        Ok(())
    }

    /// Reads one block, and returns its selected records. Returns `None` if there is nothing to read.
    fn read(&mut self) -> io::Result<Option<Vec<LogChunk>>> {
        let mut block = [0; BLOCK_BYTES];
        let length = loop {
            let Some(open) = self.files.front_mut() else { return Ok(None) };
            if std::mem::take(&mut open.follows_gap) {
                self.has_gap = true;
                self.partial.clear();
            }
            let length = open.read(&mut block)?;
            self.has_gap |= open.follows_gap;
            if length > 0 {
                break length;
            }
            // Someone has truncated the file to free space. The engine appends to it, so new records are at its start.
            if open.gzip.is_none() && open.file.metadata()?.len() < open.offset {
                self.has_gap |= !self.options.follow;
                open.offset = 0;
                self.partial.clear();
                continue;
            }
            if self.files.len() == 1 {
                return Ok(None);
            }
            self.files.pop_front();
            self.has_gap |= !std::mem::take(&mut self.partial).is_empty();
        };
        let mut records = Vec::new();
        for mut part in block[..length].split_inclusive(|byte| *byte == b'\n') {
            // A NUL in a container's output is escaped, so this one stands for data that never reached the disk.
            if part.contains(&0) {
                part = part.rsplit(|byte| *byte == 0).next().unwrap_or_default();
                self.has_gap = true;
                self.partial.clear();
            }
            self.partial.extend_from_slice(part);
            if part.ends_with(b"\n") || self.partial.len() > super::MAX_RECORD_BYTES {
                let whole = decode(&self.partial);
                self.has_gap |= whole.is_none();
                if let Some(record) = whole.or_else(|| decode_last(&self.partial)) {
                    self.select(record, &mut records);
                }
                self.partial.clear();
            }
        }
        Ok(Some(records))
    }

    fn select(&mut self, record: LogChunk, selected: &mut Vec<LogChunk>) {
        let has_gap = std::mem::take(&mut self.has_gap);
        if record.at_unix_ns <= self.options.since_unix_ns {
            return;
        }
        if has_gap && self.options.stderr {
            // It is older than the record, so a reader that resumes after it still gets the record.
            selected.push(gap_warning(record.at_unix_ns - 1));
        }
        if if record.stderr { self.options.stderr } else { self.options.stdout } {
            selected.push(record);
        }
    }
}

fn gap_warning(at_unix_ns: u64) -> LogChunk {
    LogChunk { stderr: true, at_unix_ns, data: Bytes::from_static(GAP_WARNING.as_bytes()) }
}

/// Decodes a record that was appended to an incomplete one, as after a full disk.
fn decode_last(line: &[u8]) -> Option<LogChunk> {
    decode(&line[line.windows(RECORD_START.len()).rposition(|window| window == RECORD_START)?..])
}

/// Decodes `{"log":"text\n","stream":"stdout","time":"2026-01-02T03:04:05.678901234Z"}`.
fn decode(line: &[u8]) -> Option<LogChunk> {
    let record: serde_json::Value = serde_json::from_slice(line).ok()?;
    let time: jiff::Timestamp = record["time"].as_str()?.parse().ok()?;
    Some(LogChunk {
        stderr: record["stream"] == "stderr",
        at_unix_ns: u64::try_from(time.as_nanosecond()).ok()?,
        data: Bytes::copy_from_slice(record["log"].as_str().unwrap_or_default().as_bytes()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    /// A log of three files, which is written and rotated as the engine does it.
    struct Writer(String);

    impl Writer {
        fn new(name: &str) -> Writer {
            let dir = std::env::temp_dir().join(format!("swarmlite-log-{name}-{}", std::process::id()));
            fs::create_dir_all(&dir).unwrap();
            Writer(dir.join("log").display().to_string())
        }

        fn append(&self, text: &str) {
            File::options().create(true).append(true).open(&self.0).unwrap().write_all(text.as_bytes()).unwrap();
        }

        fn write(&self, n: usize) {
            let time = jiff::Timestamp::from_second(n as i64).unwrap();
            self.append(&format!("{{\"log\":\"{n}\\n\",\"stream\":\"stdout\",\"time\":\"{time}\"}}\n"));
        }

        fn rotate_and_write(&self, n: usize) {
            let _missing_at_first = fs::rename(format!("{}.1", self.0), format!("{}.2", self.0));
            fs::rename(&self.0, format!("{}.1", self.0)).unwrap();
            self.write(n);
        }

        fn follower(&self, tail: Option<u64>, since_unix_ns: u64) -> Follower {
            let options = LogOptions { stdout: true, stderr: true, follow: true, tail, since_unix_ns };
            let mut follower = Follower::new(RotatedLog { path: self.0.clone(), files: 3, is_live: false }, options);
            follower.open_new_files().unwrap();
            follower
        }
    }

    impl Drop for Writer {
        fn drop(&mut self) {
            fs::remove_dir_all(Path::new(&self.0).parent().unwrap()).ok();
        }
    }

    fn read(follower: &mut Follower) -> String {
        follower.open_new_files().unwrap();
        let records = std::iter::from_fn(|| follower.read().unwrap()).flatten();
        let text: String = records.map(|record| String::from_utf8(record.data.into()).unwrap()).collect();
        text.replace(GAP_WARNING, "gap\n").replace('\n', " ")
    }

    #[test]
    fn slow_reader_gets_the_files_that_were_deleted_meanwhile() {
        let log = Writer::new("slow");
        log.write(1);
        let mut follower = log.follower(None, 0);
        for n in [2, 4, 6] {
            log.rotate_and_write(n);
            log.rotate_and_write(n + 1);
            follower.open_new_files().unwrap();
        }
        assert_eq!(read(&mut follower), "1 2 3 4 5 6 7 ");
        assert_eq!(read(&mut follower), "");
    }

    #[test]
    fn lost_lines_are_marked() {
        let log = Writer::new("lost");
        log.write(1);
        let mut follower = log.follower(None, 0);
        (2..=5).for_each(|n| log.rotate_and_write(n));
        log.append("\0\0\n");
        log.write(6);
        assert_eq!(read(&mut follower), "1 gap 3 4 5 gap 6 ");
        for n in 10..=10 + OPEN_FILES_MAX {
            log.rotate_and_write(n);
            follower.open_new_files().unwrap();
        }
        assert!(read(&mut follower).starts_with("gap 11 12 "));
    }

    #[test]
    fn records_behind_damage_are_read() {
        let log = Writer::new("damaged");
        log.write(1);
        log.append(&"\0".repeat(3 << 20));
        log.write(2);
        log.append(r#"{"log":"torn"#);
        log.write(3);
        log.append("\0\0");
        log.rotate_and_write(4);
        let check = || {
            for (tail, expected) in [(None, "1 gap 2 gap 3 gap 4 "), (Some(2), "gap 3 gap 4 ")] {
                assert_eq!(read(&mut log.follower(tail, 0)), expected);
            }
        };
        check();
        let older = format!("{}.1", log.0);
        let mut gzip = flate2::write::GzEncoder::new(File::create(format!("{older}.gz")).unwrap(), Default::default());
        gzip.write_all(&fs::read(&older).unwrap()).unwrap();
        gzip.finish().unwrap();
        fs::remove_file(older).unwrap();
        check();

        log.append("\0");
        let mut follower = log.follower(None, 0);
        read(&mut follower);
        assert_eq!(follower.finish(false).unwrap().len(), 1);
    }

    #[test]
    fn truncated_file_is_followed_from_its_start() {
        let log = Writer::new("truncated");
        (1..=3).for_each(|n| log.write(n));
        let mut follower = log.follower(None, 0);
        assert_eq!(read(&mut follower), "1 2 3 ");
        File::create(&log.0).unwrap();
        log.write(4);
        assert_eq!(read(&mut follower), "4 ");
    }

    #[test]
    fn tail_and_since_span_files_and_a_record_may_be_incomplete() {
        let log = Writer::new("tail");
        log.write(1);
        log.write(2);
        log.rotate_and_write(3);
        log.append(r#"{"log":"4\n","#);
        for (tail, since, expected) in [(Some(2), 0, "2 3 "), (Some(9), 0, "1 2 3 "), (None, 2_000_000_000, "3 ")] {
            assert_eq!(read(&mut log.follower(tail, since)), expected);
        }
        let mut follower = log.follower(Some(0), 0);
        assert_eq!(read(&mut follower), "");
        log.append("\"stream\":\"stderr\",\"time\":\"1970-01-01T00:00:04Z\"}\n");
        assert_eq!(read(&mut follower), "4 ");
    }
}
