//! The receiving end of a volume transfer. It applies the sender's messages to the local copy of the volume. An index
//! lists the copy's files and their block hashes. Each pass (one run of the transfer) reads the old index and writes a
//! new index.
//!
//! A message cannot affect a file outside the copy. Every file is addressed by the descriptor of its parent directory
//! and a single validated name, and symbolic links are never followed.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{Context as _, Result, SyncError};
use crate::index::{BlockList, IndexReader, Kind, Pages as _, Record, add_block};
use crate::message::{Entry, Message, Pass, Request, Summary, TreeDigest};
use crate::metadata::{BLOCK, BLOCK_BYTES, Handle, Metadata, Stat, open_dir, open_root};
use crate::progress::Progress;
use crate::state::{Lifetime, State};
use crate::tree::{enter, remove};
use crate::walk::{MAX_DEPTH, join, list, too_deep};
use crate::wire::{BUSY, Decoder, MESSAGES, REPLY, REQUEST, Wire, hash, valid_name};

/// The permissions of a new file until it is complete.
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

/// Makes the existing directory `root` a durable copy of the tree that a peer passes to [`send`](crate::send).
/// The crate documentation says what the caller must do with the stream.
///
/// `state_dir` holds the index of the copy. It is created if necessary and must be outside `root`. Nothing else may
/// write to either directory. Each pass adds the block hashes of new and changed files to the index. The hashes take
/// about 0.3% of the size of those files, and an index that consists mostly of outdated ones is rebuilt.
/// After a failed pass, the next one reads all files at both ends, but it still
/// transfers only the differences.
///
/// # Errors
///
/// Fails if either end or the stream fails, on cancellation, or if the peer sends invalid data.
pub fn receive(
    root: &Path,
    state_dir: &Path,
    mut reader: impl Read + Send,
    mut writer: impl Write + Send,
    progress: &Progress,
) -> Result<Summary> {
    let wire = Wire::new(&mut reader, &mut writer, progress, "source node");
    receive_over(wire, root, state_dir, Lifetime::Durable, progress)
}

pub(crate) fn receive_over(
    mut wire: Wire<'_>,
    root: &Path,
    state_dir: &Path,
    lifetime: Lifetime,
    progress: &Progress,
) -> Result<Summary> {
    run(root, state_dir, lifetime, &mut wire, progress).inspect_err(|error| wire.report_at_next_request(error))
}

fn unexpected() -> SyncError {
    SyncError::invalid("a message out of order")
}

fn run(root: &Path, state_dir: &Path, lifetime: Lifetime, wire: &mut Wire<'_>, progress: &Progress) -> Result<Summary> {
    let mut payload = Vec::new();
    if wire.read(&mut payload)? != REQUEST {
        return Err(unexpected());
    }
    let Request::Start { pass, .. } = Request::decode(&payload)? else { return Err(unexpected()) };
    let root = open_root(root)?;
    let state = State::take(state_dir, &root, lifetime, progress, &mut || wire.write(BUSY, &[]))?;
    let index_length = state.old_length()?;
    let mut receiver = Receiver {
        levels: vec![Level::new(open_dir(&root, b".").cannot("open the directory")?, b"")],
        index: IndexReader::new(index_length),
        open: None,
        digest: TreeDigest::default(),
        summary: Summary::default(),
        pass,
        state,
        progress,
    };
    wire.write(REPLY, &index_length.to_le_bytes())?;
    loop {
        match wire.read(&mut payload)? {
            MESSAGES => {
                let mut input = Decoder(&payload);
                while !input.0.is_empty() {
                    receiver.apply(Message::decode(&mut input)?)?;
                }
            }
            REQUEST => match Request::decode(&payload)? {
                Request::Page(part, number) => wire.write(REPLY, &receiver.state.page(part, number)?)?,
                Request::Check => wire.write(REPLY, &[])?,
                Request::Finish(digest) if receiver.levels.is_empty() => {
                    if digest != receiver.digest.0 {
                        return Err(SyncError::copy_differs());
                    }
                    receiver.state.commit(&root, pass)?;
                    // Unlock the state directory before replying, because the reply can trigger the next pass, which
                    // needs the lock.
                    drop(receiver.state);
                    return wire.write(REPLY, &[]).map(|()| Summary { digest, ..receiver.summary });
                }
                Request::Start { .. } | Request::Finish(_) => return Err(unexpected()),
            },
            _ => return Err(unexpected()),
        }
    }
}

/// An open directory of the copy.
struct Level {
    handle: Handle,
    name: Vec<u8>,
    /// The name of the last entry received in this directory. `entries` counts the entries received so far.
    latest: Vec<u8>,
    entries: u64,
}

impl Level {
    fn new(dir: File, name: &[u8]) -> Self {
        Self { handle: dir.into(), name: name.to_vec(), latest: Vec::new(), entries: 0 }
    }
}

/// A regular file whose content is arriving.
struct OpenFile {
    handle: Handle,
    metadata: Metadata,
    xattrs: Vec<u8>,
    record: Record,
    /// The file's block hashes in the old index, starting at block `next`.
    old: BlockList,
    /// The number of the first block that has not been processed yet.
    next: u64,
    /// The current length of the copy.
    length: u64,
}

struct Receiver<'a> {
    pass: Pass,
    progress: &'a Progress,
    state: State,
    index: IndexReader,
    levels: Vec<Level>,
    open: Option<OpenFile>,
    digest: TreeDigest,
    summary: Summary,
}

impl Receiver<'_> {
    fn apply(&mut self, message: Message<'_>) -> Result<()> {
        self.progress.check()?;
        let result = match (message, self.open.take()) {
            (Message::Enter(name), None) => self.enter(name),
            (Message::Leave { metadata, xattrs }, None) => {
                return self.leave(&metadata, xattrs).map_err(|error| error.at(&self.path(b"")));
            }
            (Message::Unchanged(entry), None) => self.unchanged(&entry),
            (Message::Changed { entry, version, xattrs, target }, None) => {
                self.changed(&entry, version, xattrs, target)
            }
            (Message::Link { name, offset }, None) => self.link(name, offset),
            (Message::Data { first, bytes }, Some(file)) => self.data(file, first, bytes),
            (Message::Hole { first, end }, Some(file)) => self.hole(file, first, end),
            (Message::Close(content), Some(file)) => self.close(file, content),
            _ => return Err(unexpected()),
        };
        result.map_err(|error| error.at(&self.path(self.levels.last().map_or(&[], |level| &level.latest))))
    }

    fn path(&self, name: &[u8]) -> Vec<u8> {
        join(self.levels.iter().map(|level| &level.name[..]), name)
    }

    fn dir(&self) -> Result<&File> {
        self.levels.last().map(|level| &level.handle.file).ok_or_else(unexpected)
    }

    /// Advances the old index to `name`, or to the end of the directory if `name` is `None`. Entries that it skips were
    /// not mentioned by the sender, so they are deleted from the copy. Returns the old record for `name`, if any.
    fn advance(&mut self, name: Option<&[u8]>) -> Result<Option<Record>> {
        let depth = self.levels.len();
        let level = self.levels.last_mut().ok_or_else(unexpected)?;
        if let Some(name) = name {
            if *name <= *level.latest {
                return Err(unexpected());
            }
            name.clone_into(&mut level.latest);
            level.entries += 1;
        }
        self.index.find(&mut self.state, depth, name, |passed| remove(&level.handle.file, passed, self.progress))
    }

    fn record(&self, name: &[u8], kind: Kind) -> Record {
        Record { depth: self.levels.len(), name: name.to_vec(), kind, ..Record::default() }
    }

    /// Deletes `name` from the copy if it existed before this pass.
    fn discard(&self, name: &[u8], old: Option<&Record>) -> Result<()> {
        if old.is_some() { remove(self.dir()?, name, self.progress) } else { Ok(()) }
    }

    fn enter(&mut self, name: &[u8]) -> Result<()> {
        let old = self.advance(Some(name))?;
        if self.levels.len() > MAX_DEPTH {
            return Err(too_deep());
        }
        if old.as_ref().is_none_or(|old| old.kind != Kind::Directory) {
            self.discard(name, old.as_ref())?;
            as_indexed(fs::mkdirat(self.dir()?, name, Mode::RWXU), "create the directory")?;
        } else if !as_indexed(Stat::at(self.dir()?, name), "open the directory")?.metadata.is_dir() {
            return Err(SyncError::copy_differs());
        }
        self.state.add_record(&self.record(name, Kind::Directory))?;
        self.levels.push(Level::new(enter(self.dir()?, name)?, name));
        Ok(())
    }

    fn leave(&mut self, metadata: &Metadata, xattrs: &[u8]) -> Result<()> {
        self.advance(None)?;
        let (level, ancestors) = self.levels.split_last().filter(|_| metadata.is_dir()).ok_or_else(unexpected)?;
        if self.pass == Pass::Final {
            let mut entries = 0;
            list(&level.handle.file, self.progress, |_| entries += 1)?;
            if entries != level.entries {
                return Err(SyncError::copy_differs());
            }
        }
        let stat = level.handle.apply(metadata, xattrs)?;
        self.digest.add(ancestors.len(), &level.name, &stat.metadata, 0, hash(xattrs));
        self.levels.pop();
        Ok(())
    }

    /// Advances the old index to `entry` and returns its old record. If the file has other hard links, also records its
    /// path as a link target.
    fn begin(&mut self, entry: &Entry<'_>) -> Result<Option<Record>> {
        let old = self.advance(Some(entry.name))?;
        if entry.linked {
            self.state.add_link_target(&self.path(entry.name))?;
        }
        Ok(old)
    }

    /// Adds a finished file to the digest and the new index.
    fn finish(&mut self, mut record: Record, stat: &Stat) -> Result<()> {
        record.fingerprint = stat.fingerprint();
        self.digest.add(record.depth, &record.name, &stat.metadata, record.content, record.xattrs);
        self.state.add_record(&record)
    }

    fn unchanged(&mut self, entry: &Entry<'_>) -> Result<()> {
        let old = self.begin(entry)?.filter(|old| old.source_version != 0).ok_or_else(unexpected)?;
        let stat = as_indexed(Stat::at(self.dir()?, entry.name), "read the file's status")?;
        if stat.fingerprint() != old.fingerprint || stat.metadata.digest() != entry.metadata.digest() {
            return Err(SyncError::copy_differs());
        }
        if stat.metadata.atime != entry.metadata.atime {
            fs::utimensat(self.dir()?, entry.name, &entry.metadata.times(), AtFlags::SYMLINK_NOFOLLOW)
                .cannot("set the access time")?;
        }
        self.finish(old, &stat)
    }

    fn changed(&mut self, entry: &Entry<'_>, version: u128, xattrs: &[u8], target: &[u8]) -> Result<()> {
        let Entry { name, metadata, .. } = *entry;
        let old = self.begin(entry)?;
        let mut record = Record { source_version: version, xattrs: hash(xattrs), ..self.record(name, Kind::Special) };
        if metadata.is_file() {
            let (handle, old, length) = self.open_file(name, old.as_ref())?;
            (record.kind, record.blocks) = (Kind::File, self.state.new_list());
            self.open = Some(OpenFile { handle, metadata, xattrs: xattrs.to_vec(), record, old, next: 0, length });
            return Ok(());
        }
        self.discard(name, old.as_ref())?;
        let dir = self.dir()?;
        let created = match metadata.file_type() {
            FileType::Directory => return Err(unexpected()),
            FileType::Symlink => fs::symlinkat(target, dir, name),
            file_type => fs::mknodat(dir, name, file_type, PRIVATE, metadata.rdev),
        };
        as_indexed(created, "create the file")?;
        let handle = Handle::pin(dir, name).cannot("open the file")?;
        let stat = handle.apply(&metadata, xattrs)?;
        record.content = hash(target);
        self.finish(record, &stat)
    }

    /// Opens the previous copy of a regular file, or else creates an empty one. Also returns its blocks and length.
    fn open_file(&self, name: &[u8], old: Option<&Record>) -> Result<(Handle, BlockList, u64)> {
        if let Some(old) = old.filter(|old| old.kind == Kind::File) {
            let handle = as_indexed(Handle::pin(self.dir()?, name), "open the file")?;
            let stat = Stat::of(&handle.file)?;
            if stat.fingerprint() != old.fingerprint || !stat.metadata.is_file() {
                return Err(SyncError::copy_differs());
            }
            return Ok((handle.open(OFlags::WRONLY)?, old.blocks, stat.metadata.size));
        }
        self.discard(name, old)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = as_indexed(fs::openat(self.dir()?, name, flags, PRIVATE), "create the file")?;
        Ok((File::from(file).into(), BlockList::default(), 0))
    }

    fn add_block(&mut self, record: &mut Record, number: u64, block_hash: u128) -> Result<()> {
        add_block(&mut record.content, number, block_hash);
        self.state.add_block(&mut record.blocks, number, block_hash)
    }

    /// Prepares to replace the blocks `first..end`. Any unprocessed blocks before `first` are unchanged, so their
    /// hashes are copied from the old index to the new one. The old hashes in `first..end` are discarded. Returns
    /// whether any hash was discarded.
    fn replace_blocks(&mut self, file: &mut OpenFile, first: u64, end: u64) -> Result<bool> {
        if first < file.next || end < first || end > file.metadata.size.div_ceil(BLOCK_BYTES) {
            return Err(SyncError::invalid("a file block number that is out of range"));
        }
        file.next = end;
        let mut forgot = false;
        while let Some((number, block_hash)) = self.index.block_before(&mut self.state, &mut file.old, end)? {
            if number < first {
                self.add_block(&mut file.record, number, block_hash)?;
            } else {
                forgot = true;
            }
        }
        Ok(forgot)
    }

    fn data(&mut self, mut file: OpenFile, first: u64, bytes: &[u8]) -> Result<()> {
        let length = bytes.len() as u64;
        self.replace_blocks(&mut file, first, first.saturating_add(length.div_ceil(BLOCK_BYTES)))?;
        let offset = first * BLOCK_BYTES;
        if offset + length != file.metadata.size.min(file.next * BLOCK_BYTES) {
            return Err(SyncError::invalid("an incomplete block"));
        }
        file.handle.file.write_all_at(bytes, offset).cannot("write the file")?;
        file.length = file.length.max(offset + length);
        for (number, block) in (first..).zip(bytes.chunks(BLOCK)) {
            self.add_block(&mut file.record, number, hash(block))?;
        }
        self.summary.bytes += length;
        self.progress.add(length);
        self.open = Some(file);
        Ok(())
    }

    fn hole(&mut self, mut file: OpenFile, first: u64, end: u64) -> Result<()> {
        if self.replace_blocks(&mut file, first, end)? {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fs::fallocate(&file.handle.file, flags, first * BLOCK_BYTES, (end - first) * BLOCK_BYTES)
                .cannot("deallocate a range of the sparse file")?;
        }
        self.open = Some(file);
        Ok(())
    }

    fn close(&mut self, mut file: OpenFile, content: u128) -> Result<()> {
        let blocks = file.metadata.size.div_ceil(BLOCK_BYTES);
        self.replace_blocks(&mut file, blocks, blocks)?;
        if file.record.content != content {
            return Err(SyncError::copy_differs());
        }
        if file.length != file.metadata.size {
            file.handle.file.set_len(file.metadata.size).cannot("set the length of the file")?;
        }
        let stat = file.handle.apply(&file.metadata, &file.xattrs)?;
        self.finish(file.record, &stat)
    }

    fn link(&mut self, name: &[u8], offset: u64) -> Result<()> {
        let old = self.advance(Some(name))?;
        let path = self.state.link_target(offset)?;
        let mut names = path.split(|&byte| byte == b'/');
        let target = valid_name(names.next_back().unwrap_or_default())?;
        let root = &self.levels[0].handle.file;
        let mut parent = None;
        for directory in names {
            parent = Some(enter(parent.as_ref().unwrap_or(root), valid_name(directory)?)?);
        }
        let parent = parent.as_ref().unwrap_or(root);
        let id = as_indexed(Stat::at(parent, target), "find the target of the hard link")?.id;
        if !Stat::at(self.dir()?, name).is_ok_and(|stat| stat.id == id) {
            self.discard(name, old.as_ref())?;
            as_indexed(fs::linkat(parent, target, self.dir()?, name, AtFlags::empty()), "create the hard link")?;
        }
        self.digest.add_link(self.levels.len(), name, offset);
        self.state.add_record(&self.record(name, Kind::Link))
    }
}

/// Converts the result of a system call on the copy. The caller relied on the index to know whether the file exists, so
/// `ENOENT` or `EEXIST` means that the index is wrong. That error is retryable, because the next pass rebuilds the
/// index.
fn as_indexed<T>(result: Result<T, Errno>, action: &str) -> Result<T> {
    match result {
        Err(Errno::NOENT | Errno::EXIST) => Err(SyncError::copy_differs()),
        result => result.cannot(action),
    }
}
