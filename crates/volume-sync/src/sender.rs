//! The sending end of a volume transfer. Each pass (one run of the transfer) compares the source with the receiver's
//! index of the copy and sends the differences. Live passes run while the volume is in use. The final pass runs after
//! all writers have stopped.
//!
//! A file's version is a hash of its metadata, including its change time (ctime). The sender skips a file if the index
//! has the same version. However, a write does not always update the ctime. A version is therefore recorded in the
//! index only if the next write is certain to update the ctime; see [`trusted_before`].

use crate::state::Lifetime;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustix::fs::{self, FileType, OFlags, Timespec};
use rustix::io::Errno;

use crate::error::{Context as _, Result, SyncError};
use crate::index::{BlockList, IndexReader, Kind, Pages, Part, Record, add_block};
use crate::links::LinkTable;
use crate::message::{Entry, Message, Pass, Request, Summary, TreeDigest, VERSION, link_target_size};
use crate::metadata::{BLOCK, BLOCK_BYTES, DataReader, Handle, Stat, open_root};
use crate::progress::Progress;
use crate::walk::{Step, Walk};
use crate::wire::{BUSY, Decoder, MESSAGES, REPLY, REQUEST, Wire, hash};

/// Once a file's change time is this old, the next write is guaranteed to set a different change time. The margin
/// covers file systems that store whole seconds, and writes that have set the time but not yet copied their data.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The longest tick of the kernel's timer.
const TIMER_TICK_MAX: Duration = Duration::from_millis(10);
/// Messages are collected into frames of at least this size.
const FRAME_BYTES: usize = 64 << 10;
/// After this many bytes of messages without a request, the sender sends `Request::Check`. The receiver can report a
/// failure only in a reply, and it replies only to requests.
const CHECK_INTERVAL: usize = 64 << 20;
/// The magic numbers of ext4, XFS, Btrfs and F2FS. After these file systems flush a memory-mapped page, the next write
/// to that page updates the file's change time. Other file systems, such as tmpfs, do not guarantee this, so on them
/// every pass reads every file.
const TRACKS_MAPPED_WRITES: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

/// Sends the tree at `root` to a peer that calls [`receive`](crate::receive). Success means that the copy is durable.
/// The crate documentation says what the caller must do with the stream.
///
/// # Errors
///
/// Fails if either end or the stream fails, on cancellation, or if the source changes during a final pass.
pub fn send(
    root: &Path,
    pass: Pass,
    mut reader: impl Read + Send,
    mut writer: impl Write + Send,
    progress: &Progress,
) -> Result<Summary> {
    send_with(root, pass, &mut reader, &mut writer, progress, SETTLE_TIME)
}

pub(crate) fn send_with(
    root: &Path,
    pass: Pass,
    reader: &mut dyn Read,
    writer: &mut dyn Write,
    progress: &Progress,
    settle_time: Duration,
) -> Result<Summary> {
    send_over(Wire::new(reader, writer, progress, "target node"), root, pass, progress, settle_time, Lifetime::Durable)
}

pub(crate) fn send_over(
    wire: Wire<'_>,
    root: &Path,
    pass: Pass,
    progress: &Progress,
    settle_time: Duration,
    lifetime: Lifetime,
) -> Result<Summary> {
    let mut peer = Peer { wire, pending: Vec::new(), unchecked: 0 };
    run(root, pass, &mut peer, progress, settle_time, lifetime).inspect_err(|error| peer.wire.report(error))
}

fn run(
    root: &Path,
    pass: Pass,
    peer: &mut Peer<'_>,
    progress: &Progress,
    settle_time: Duration,
    lifetime: Lifetime,
) -> Result<Summary> {
    let root = open_root(root)?;
    // A temporary copy needs the files of one moment, whereas the source of a durable one must not change at all. If no
    // file has changed between the start and its visit, one walk has seen the files of the start.
    let mut start = (pass == Pass::Final && lifetime == Lifetime::Temporary && is_tracked(&root)?).then(next_tick);
    let index_length = Decoder(&peer.request(&Request::Start { version: VERSION, pass })?).u64()?;
    let mut sender = Sender {
        trusted_before: if pass == Pass::Live { trusted_before(&root, settle_time)? } else { None },
        walk: Walk::new(&root, progress)?,
        index: IndexReader::new(index_length),
        links: LinkTable::default(),
        link_offset: 0,
        digest: TreeDigest::default(),
        summary: Summary::default(),
        buffer: Vec::new(),
        pass,
        peer,
        progress,
    };
    let mut versions = 0;
    while let Some(step) = sender.walk.next()? {
        add_version(&mut versions, &step);
        let changed_at = match &step {
            // The walk has listed the directory since it entered it.
            Step::Leave(_, _, dir) if start.is_some() => Some(Stat::of(dir)?.ctime),
            Step::Entry(_, stat) => Some(stat.ctime),
            _ => None,
        };
        start.take_if(|start| changed_at >= Some(*start));
        sender.step(step)?;
    }
    if pass == Pass::Final && start.is_none() {
        // Walk the tree again to detect files that changed after the first walk visited them.
        sender.peer.flush()?;
        let (mut walk, mut versions_now) = (Walk::new(&root, progress)?, 0);
        while let Some(step) = walk.next()? {
            add_version(&mut versions_now, &step);
        }
        if versions_now != versions {
            return Err(SyncError::source_changed());
        }
    }
    sender.peer.request(&Request::Finish(sender.digest.0))?;
    Ok(Summary { digest: sender.digest.0, ..sender.summary })
}

/// Returns a time that is later than all change times so far, and no later than any that follow.
fn next_tick() -> Timespec {
    #[allow(clippy::disallowed_methods)] // compared with the kernel's file times, so it must be the real clock
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    // The kernel's file times lag by up to one tick of its timer.
    #[allow(clippy::disallowed_methods)] // this function runs in its own thread
    std::thread::sleep(TIMER_TICK_MAX);
    now.try_into().unwrap_or_default()
}

fn add_version(sum: &mut u128, step: &Step) {
    if let Step::Entry(_, stat) | Step::Leave(_, stat, _) = step {
        *sum = sum.wrapping_add(stat.version());
    }
}

/// Returns a cutoff time. If a file's change time is before the cutoff, the next write is certain to update the change
/// time. Returns `None` if the file system gives no such guarantee.
///
/// A process can write to a dirty memory-mapped page without the kernel noticing. This function therefore flushes the
/// file system, which write-protects all such pages, so that the kernel notices the next write. A final pass does not
/// call this function, because the flush would add to the downtime.
fn trusted_before(root: &File, settle_time: Duration) -> Result<Option<Timespec>> {
    if !is_tracked(root)? {
        return Ok(None);
    }
    #[allow(clippy::disallowed_methods)] // compared with the kernel's file times, so it must be the real clock
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    fs::syncfs(root).cannot("flush the volume to disk")?;
    Ok(now.saturating_sub(settle_time).try_into().ok())
}

/// Returns true if a write through `mmap` below `root` updates the file's change time, once the file system has been
/// flushed.
#[must_use]
pub fn tracks_mapped_writes(root: &Path) -> bool {
    open_root(root).and_then(|root| is_tracked(&root)).unwrap_or(false)
}

fn is_tracked(root: &File) -> Result<bool> {
    let file_system = fs::fstatfs(root).cannot("identify the volume's file system")?.f_type;
    Ok(u32::try_from(file_system).is_ok_and(|magic| TRACKS_MAPPED_WRITES.contains(&magic)))
}

/// The connection to the receiver.
struct Peer<'a> {
    wire: Wire<'a>,
    /// Encoded messages that have not been written yet.
    pending: Vec<u8>,
    /// The bytes that were written since the last request.
    unchecked: usize,
}

impl Peer<'_> {
    fn send(&mut self, message: &Message<'_>) -> Result<()> {
        message.encode(&mut self.pending);
        if self.pending.len() >= FRAME_BYTES {
            self.flush()?;
        }
        if self.unchecked >= CHECK_INTERVAL {
            self.request(&Request::Check)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if !self.pending.is_empty() {
            self.wire.write(MESSAGES, &self.pending)?;
            self.unchecked += self.pending.len();
            self.pending.clear();
        }
        Ok(())
    }

    fn request(&mut self, request: &Request) -> Result<Vec<u8>> {
        self.flush()?;
        self.wire.write(REQUEST, &request.encode())?;
        self.unchecked = 0;
        let mut reply = Vec::new();
        loop {
            match self.wire.read(&mut reply)? {
                BUSY => {}
                REPLY => return Ok(reply),
                _ => return Err(SyncError::invalid("an unexpected frame")),
            }
        }
    }
}

impl Pages for Peer<'_> {
    fn page(&mut self, part: Part, number: u64) -> Result<Vec<u8>> {
        self.request(&Request::Page(part, number))
    }
}

struct Sender<'a, 'w> {
    pass: Pass,
    peer: &'a mut Peer<'w>,
    progress: &'a Progress,
    walk: Walk<'a>,
    index: IndexReader,
    trusted_before: Option<Timespec>,
    links: LinkTable,
    /// The byte offset at which the receiver will append the next path to its list of hard link targets.
    link_offset: u64,
    digest: TreeDigest,
    summary: Summary,
    buffer: Vec<u8>,
}

impl Sender<'_, '_> {
    fn step(&mut self, step: Step) -> Result<()> {
        let depth = self.walk.depth();
        let (result, name) = match step {
            Step::Entry(name, stat) => (self.entry(&name, &stat), name),
            Step::Vanished(name) => (self.tolerate_change(), name),
            Step::Leave(name, stat, dir) => (self.leave(&name, &stat, dir), name),
            Step::Enter(name, _) => {
                self.find(depth - 1, Some(&name))?;
                return self.peer.send(&Message::Enter(&name));
            }
        };
        // Add the current path only to local errors. A stream or peer error is unrelated to the current file.
        result.map_err(|error| if self.peer.wire.is_usable() { error.at(&self.walk.path(&name)) } else { error })
    }

    fn find(&mut self, depth: usize, name: Option<&[u8]>) -> Result<Option<Record>> {
        self.index.find(self.peer, depth, name, |_| Ok(()))
    }

    fn tolerate_change(&self) -> Result<()> {
        if self.pass == Pass::Live { Ok(()) } else { Err(SyncError::source_changed()) }
    }

    fn leave(&mut self, name: &[u8], stat: &Stat, dir: File) -> Result<()> {
        let depth = self.walk.depth();
        self.find(depth + 1, None)?;
        let xattrs = Handle::from(dir).xattrs()?;
        self.digest.add(depth, name, &stat.metadata, 0, hash(&xattrs));
        self.peer.send(&Message::Leave { metadata: stat.metadata, xattrs: &xattrs })
    }

    fn entry(&mut self, name: &[u8], stat: &Stat) -> Result<()> {
        let depth = self.walk.depth();
        let old = self.find(depth, Some(name))?.unwrap_or_default();
        if let Some(offset) = self.links.find(stat) {
            self.digest.add_link(depth, name, offset);
            return self.peer.send(&Message::Link { name, offset });
        }
        let entry = Entry { name, metadata: stat.metadata, linked: stat.links > 1 };
        let (content, xattrs) = if old.source_version == stat.version() {
            self.peer.send(&Message::Unchanged(entry))?;
            (old.content, old.xattrs)
        } else {
            let handle = match Handle::pin(self.walk.dir(), name) {
                Err(Errno::NOENT) => return self.tolerate_change(),
                result => result.cannot("open the file")?,
            };
            let pinned = Stat::of(&handle.file)?;
            if (pinned.id, pinned.metadata.file_type()) != (stat.id, stat.metadata.file_type()) {
                return self.tolerate_change();
            }
            self.changed(entry, stat, handle, &old)?
        };
        self.digest.add(depth, name, &stat.metadata, content, xattrs);
        if entry.linked {
            self.links.insert(stat, self.link_offset)?;
            self.link_offset += link_target_size(&self.walk.path(name));
        }
        Ok(())
    }

    /// Sends a new or changed file, and returns the digests of its content and its extended attributes.
    fn changed(&mut self, entry: Entry<'_>, stat: &Stat, handle: Handle, old: &Record) -> Result<(u128, u128)> {
        let handle = if stat.metadata.is_file() { handle.open(OFlags::RDONLY)? } else { handle };
        let xattrs = handle.xattrs()?;
        let target = if stat.metadata.file_type() == FileType::Symlink { handle.link_target()? } else { Vec::new() };
        let version = if self.trusted_before.is_some_and(|limit| stat.ctime < limit) { stat.version() } else { 0 };
        self.peer.send(&Message::Changed { entry, version, xattrs: &xattrs, target: &target })?;
        let content = if stat.metadata.is_file() {
            let blocks = if old.kind == Kind::File { old.blocks } else { BlockList::default() };
            self.content(&handle.file, stat.metadata.size, blocks)?
        } else {
            hash(&target)
        };
        if self.pass == Pass::Final && Stat::of(&handle.file)?.version() != stat.version() {
            return Err(SyncError::source_changed());
        }
        Ok((content, hash(&xattrs)))
    }

    /// Sends the blocks that differ from those in `old`, and returns the digest of all blocks.
    fn content(&mut self, file: &File, size: u64, mut old: BlockList) -> Result<u128> {
        let mut reader = DataReader::new(file, size);
        let mut buffer = std::mem::take(&mut self.buffer);
        let (mut content, mut next) = (0, 0);
        while let Some(first) = reader.read(&mut buffer)? {
            self.progress.check()?;
            self.hole(next, first)?;
            // The start of the changed blocks that have not been sent yet, as (block number, offset in `buffer`).
            let mut unsent = (first, 0);
            next = first;
            for (position, block) in buffer.chunks(BLOCK).enumerate() {
                let block_hash = hash(block);
                add_block(&mut content, next, block_hash);
                let mut same = false;
                while let Some(known) = self.index.block_before(self.peer, &mut old, next + 1)? {
                    same = known == (next, block_hash);
                }
                next += 1;
                if same {
                    self.data(unsent.0, &buffer[unsent.1..position * BLOCK])?;
                    unsent = (next, position * BLOCK + block.len());
                }
            }
            self.data(unsent.0, &buffer[unsent.1..])?;
        }
        self.buffer = buffer;
        self.hole(next, size.div_ceil(BLOCK_BYTES))?;
        self.peer.send(&Message::Close(content))?;
        Ok(content)
    }

    fn hole(&mut self, first: u64, end: u64) -> Result<()> {
        if first < end { self.peer.send(&Message::Hole { first, end }) } else { Ok(()) }
    }

    fn data(&mut self, first: u64, bytes: &[u8]) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.summary.bytes += bytes.len() as u64;
        self.progress.add(bytes.len() as u64);
        self.peer.send(&Message::Data { first, bytes })
    }
}
