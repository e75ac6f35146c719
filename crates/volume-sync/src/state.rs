//! The state directory on the node that receives a copy of a volume. The directory keeps an index of the copy between
//! passes. A pass is one run of the transfer.
//!
//! The index consists of an entry file, with a record for each directory entry, and a block file, with the hashes of
//! the files' blocks. The entry file exists only while it describes the copy exactly. A pass durably removes it before
//! changing the copy, and puts a new one in place after the copy is on disk. An interruption or a crash therefore
//! leaves no index, and the next pass builds one by reading the copy.

use crate::message::Pass;
use std::fs::{DirBuilder, File};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::Path;

use rustix::fs::{self, AtFlags, FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{Context as _, Result, SyncError};
use crate::index::{BLOCK_RECORD, BlockList, HEADER, Kind, PAGE, Pages, Part, Record, encode_block};
use crate::links::LinkTable;
use crate::message::VERSION;
use crate::metadata::{BLOCK, DataReader, Handle, Stat, open_root, read_at};
use crate::progress::Progress;
use crate::walk::{MAX_DEPTH, Step, Walk};
use crate::wire::{Encode as _, hash};

const ENTRIES: &str = "entries";
const NEW_ENTRIES: &str = "entries.new";
const BLOCKS: &str = "blocks";
const LINK_TARGETS: &str = "link-targets";
/// The index is discarded once its block file exceeds this many times the hashes in use, plus [`SLACK_BYTES`].
const GROWTH_MAX: u64 = 32;
const SLACK_BYTES: u64 = 1 << 20;
const WRITE_BUFFER: usize = 64 << 10;
/// While the index is rebuilt, the sender gets a heartbeat after this many steps. A step is one directory entry or one
/// read from a file.
const HEARTBEAT_INTERVAL: u64 = 256;
const READ: &str = "read the list of transferred files on the target node";
const WRITE: &str = "write the list of transferred files on the target node";

type Heartbeat<'a> = &'a mut dyn FnMut() -> Result<()>;

/// Whether a copy must survive a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Durable,
    /// Neither the copy nor its index is flushed, so neither may be used after a restart.
    Temporary,
}

/// The index from before this pass, and the one that this pass writes.
pub(crate) struct State {
    /// Locked for the duration of the pass.
    dir: File,
    lifetime: Lifetime,
    old_entries: File,
    new_entries: BufWriter<File>,
    /// The block file, which both indexes share. A pass appends a list of block hashes for each file that changed.
    blocks: BufWriter<File>,
    blocks_length: u64,
    /// The number of hashes to which the new index refers.
    used_blocks: u64,
    link_targets: File,
    buffer: Vec<u8>,
}

fn open(dir: &File, name: &str, flags: OFlags) -> Result<File, Errno> {
    let flags = flags | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
}

fn unlink(dir: &File, name: &str) -> Result<()> {
    match fs::unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        result => result.cannot(WRITE),
    }
}

/// Starts a new entry file. An existing `entries.new` is unlinked, but stays readable through any open descriptor.
fn create_entries(dir: &File) -> Result<File> {
    unlink(dir, NEW_ENTRIES)?;
    let mut file = open(dir, NEW_ENTRIES, OFlags::CREATE | OFlags::EXCL).cannot(WRITE)?;
    file.write_all(&[0; HEADER]).cannot(WRITE)?;
    Ok(file)
}

/// Returns the header of the entry file: a hash of the format version, the block file's length and the metadata of the
/// copy's root directory. The header prevents reuse of an index if the root was emptied or replaced after the last
/// pass.
fn header(root: &File, blocks_length: u64) -> Result<[u8; HEADER]> {
    Ok(hash(Vec::new().u32(VERSION).u64(blocks_length).u128(Stat::of(root)?.version())).to_le_bytes())
}

impl State {
    /// Opens the stored index and unlinks its entry file. Builds a new index if the stored one is missing or invalid.
    /// Building reads the whole copy, and calls `heartbeat` regularly.
    pub(crate) fn take(
        path: &Path,
        root: &File,
        lifetime: Lifetime,
        progress: &Progress,
        heartbeat: Heartbeat<'_>,
    ) -> Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .cannot("create the directory for the list of transferred files on the target node")?;
        let dir = open_root(path)?;
        match fs::flock(&dir, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => {
                let message = "another transfer is still writing to the copy on the target node; wait for it to end";
                return Err(SyncError::new(message, true));
            }
            result => result.cannot(&format!("lock the directory {} on the target node", path.display()))?,
        }
        let blocks = open(&dir, BLOCKS, OFlags::CREATE | OFlags::APPEND).cannot(WRITE)?;
        let blocks_length = Stat::of(&blocks)?.metadata.size;
        let (expected, mut found) = (header(root, blocks_length)?, [0; HEADER]);
        let stored = open(&dir, ENTRIES, OFlags::empty()).ok();
        let stored = stored.filter(|file| file.read_exact_at(&mut found, 0).is_ok() && found == expected);
        unlink(&dir, ENTRIES)?;
        if lifetime == Lifetime::Durable {
            dir.sync_all().cannot(WRITE)?;
        }
        let valid = stored.is_some();
        let mut state = Self {
            old_entries: stored.map_or_else(|| create_entries(&dir), Ok)?,
            new_entries: BufWriter::with_capacity(WRITE_BUFFER, create_entries(&dir)?),
            blocks: BufWriter::with_capacity(WRITE_BUFFER, blocks),
            blocks_length,
            used_blocks: 0,
            link_targets: open(&dir, LINK_TARGETS, OFlags::CREATE | OFlags::TRUNC).cannot(WRITE)?,
            buffer: Vec::new(),
            dir,
            lifetime,
        };
        if !valid {
            state.rebuild(root, progress, heartbeat)?;
            state.used_blocks = 0;
        }
        Ok(state)
    }

    /// Rebuilds the old index by reading the copy. The sender normally uses `Record::source_version` to recognize and
    /// skip unchanged files. That value describes the source file and cannot be recovered from the copy, so the sender
    /// will compare the content of every file.
    fn rebuild(&mut self, root: &File, progress: &Progress, heartbeat: Heartbeat<'_>) -> Result<()> {
        self.blocks.get_ref().set_len(0).cannot(WRITE)?;
        self.blocks_length = 0;
        let (mut walk, mut links, mut buffer) = (Walk::new(root, progress)?, LinkTable::default(), Vec::new());
        let mut steps = 0_u64;
        let mut count_step = || {
            steps += 1;
            if steps.is_multiple_of(HEARTBEAT_INTERVAL) { heartbeat() } else { progress.check() }
        };
        while let Some(step) = walk.next()? {
            count_step()?;
            let (Step::Entry(name, stat) | Step::Enter(name, stat)) = step else { continue };
            let mut record = Record { depth: walk.depth(), fingerprint: stat.fingerprint(), ..Record::default() };
            if stat.metadata.is_dir() {
                (record.kind, record.depth) = (Kind::Directory, walk.depth() - 1);
            } else if stat.metadata.is_file() && links.find(&stat).is_none() {
                links.insert(&stat, 0)?;
                (record.kind, record.blocks) = (Kind::File, self.new_list());
                let handle = Handle::pin(walk.dir(), &name)
                    .cannot("open a transferred file on the target node")
                    .map_err(|error| error.at(&walk.path(&name)))?;
                if Stat::of(&handle.file)?.fingerprint() != record.fingerprint {
                    return Err(SyncError::copy_differs().at(&walk.path(&name)));
                }
                let handle = handle.open(OFlags::RDONLY).map_err(|error| error.at(&walk.path(&name)))?;
                let mut reader = DataReader::new(&handle.file, stat.metadata.size);
                while let Some(first) = reader.read(&mut buffer).map_err(|error| error.at(&walk.path(&name)))? {
                    count_step()?;
                    for (number, block) in (first..).zip(buffer.chunks(BLOCK)) {
                        self.add_block(&mut record.blocks, number, hash(block))?;
                    }
                }
            }
            record.name = name.into();
            self.add_record(&record)?;
        }
        self.blocks.flush().and_then(|()| self.new_entries.flush()).cannot(WRITE)?;
        self.old_entries = std::mem::replace(self.new_entries.get_mut(), create_entries(&self.dir)?);
        Ok(())
    }

    /// Returns the size of the old index's entry file.
    pub(crate) fn old_length(&self) -> Result<u64> {
        Ok(Stat::of(&self.old_entries)?.metadata.size)
    }

    pub(crate) fn add_record(&mut self, record: &Record) -> Result<()> {
        self.used_blocks += record.blocks.count;
        self.buffer.clear();
        record.encode(&mut self.buffer);
        self.new_entries.write_all(&self.buffer).cannot(WRITE)
    }

    /// Starts a block list. Only the latest list can be extended.
    pub(crate) fn new_list(&self) -> BlockList {
        BlockList { offset: self.blocks_length, count: 0 }
    }

    pub(crate) fn add_block(&mut self, list: &mut BlockList, number: u64, block_hash: u128) -> Result<()> {
        list.count += 1;
        self.blocks_length += BLOCK_RECORD as u64;
        self.blocks.write_all(&encode_block(number, block_hash)).cannot(WRITE)
    }

    pub(crate) fn add_link_target(&mut self, path: &[u8]) -> Result<()> {
        self.link_targets.write_all(Vec::new().bytes(path)).cannot(WRITE)
    }

    /// Returns the path at `offset` in the file of hard link targets. The offset comes from the peer, so the caller
    /// must validate each component of the path.
    pub(crate) fn link_target(&self, offset: u64) -> Result<Vec<u8>> {
        let invalid = || SyncError::invalid("a hard link to an unknown file");
        let mut length = [0; 4];
        self.link_targets.read_exact_at(&mut length, offset).map_err(|_| invalid())?;
        let length = u32::from_le_bytes(length) as usize;
        if length > (MAX_DEPTH + 1) * 256 {
            return Err(invalid());
        }
        let mut path = vec![0; length];
        self.link_targets.read_exact_at(&mut path, offset + 4).map_err(|_| invalid())?;
        Ok(path)
    }

    /// Installs the new index. A durable copy is first flushed to disk.
    pub(crate) fn commit(&mut self, root: &File, pass: Pass) -> Result<()> {
        self.blocks.flush().and_then(|()| self.new_entries.flush()).cannot(WRITE)?;
        let entries = self.new_entries.get_ref();
        entries.write_all_at(&header(root, self.blocks_length)?, 0).cannot(WRITE)?;
        // Writers wait for the pass that follows a temporary copy's live one, so that must not have to rebuild the index.
        let is_bloated = self.blocks_length > SLACK_BYTES + GROWTH_MAX * self.used_blocks * BLOCK_RECORD as u64
            && (self.lifetime == Lifetime::Durable || pass == Pass::Final);
        let install = || match is_bloated {
            true => Ok(()),
            false => fs::renameat(&self.dir, NEW_ENTRIES, &self.dir, ENTRIES).cannot(WRITE),
        };
        if self.lifetime == Lifetime::Temporary {
            return install();
        }
        fs::syncfs(root).cannot("flush the transferred files to disk")?;
        self.blocks.get_ref().sync_all().and_then(|()| entries.sync_all()).cannot(WRITE)?;
        install()?;
        self.dir.sync_all().cannot(WRITE)
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // Flush before unlocking. Otherwise, buffered data could be appended after the next pass has taken the lock.
        let _ = self.blocks.flush();
        // Unlock explicitly. Closing the descriptor might not release the lock, because a child process that is being
        // spawned holds a copy of the descriptor.
        let _ = fs::flock(&self.dir, FlockOperation::Unlock);
    }
}

impl Pages for State {
    fn page(&mut self, part: Part, number: u64) -> Result<Vec<u8>> {
        let file = if part == Part::Entries { &self.old_entries } else { self.blocks.get_ref() };
        let mut page = vec![0; PAGE];
        let length = read_at(file, &mut page, number.saturating_mul(PAGE as u64)).cannot(READ)?;
        page.truncate(length);
        Ok(page)
    }
}
