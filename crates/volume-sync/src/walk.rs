//! Walks a directory tree depth-first, using bounded memory. The entries of each directory are visited in the byte
//! order of their names.

use std::collections::BinaryHeap;
use std::fs::File;
use std::mem::MaybeUninit;

use rustix::fs::{self, RawDir, SeekFrom};
use rustix::io::Errno;

use crate::error::{Context as _, Result, SyncError};
use crate::metadata::{Stat, open_dir};
use crate::progress::Progress;

/// The maximum depth of directories below the root. Each level keeps a file descriptor open.
pub(crate) const MAX_DEPTH: usize = 256;
/// The maximum number of entries in a directory. If the names do not fit in memory, they are loaded in batches, and
/// each batch requires listing the whole directory again. This limit bounds the number of listings.
const MAX_DIRECTORY_ENTRIES: u64 = 5_000_000;
/// The memory budget for the entry names of all open directories. Each directory may use half of what remains after its
/// ancestors have loaded their names.
const NAME_MEMORY: usize = if cfg!(test) { 32 << 10 } else { 14 << 20 };
const MIN_BATCH_MEMORY: usize = 8 << 10;
/// The memory that a name takes in addition to its bytes.
const NAME_OVERHEAD: usize = 40;

pub(crate) enum Step {
    /// An entry of [`Walk::dir`] that is not a directory.
    Entry(Box<[u8]>, Stat),
    /// The walk has entered a subdirectory, which [`Walk::dir`] now returns. There is no `Enter` step for the root.
    Enter(Box<[u8]>, Stat),
    /// The walk has left a directory. The `Stat` was read when the walk entered that directory. Leaving the root is the
    /// last step.
    Leave(Box<[u8]>, Stat, File),
    /// An entry that was listed but has since been removed or replaced.
    Vanished(Box<[u8]>),
}

/// An open directory on the path from the root to the current entry.
struct Level {
    dir: File,
    name: Box<[u8]>,
    stat: Stat,
    /// The next names to visit, in reverse order.
    batch: Vec<Box<[u8]>>,
    batch_memory: usize,
    /// The first name after the batch, or `None` if there is none.
    resume_at: Option<Box<[u8]>>,
}

pub(crate) struct Walk<'a> {
    levels: Vec<Level>,
    progress: &'a Progress,
}

pub(crate) fn too_deep() -> SyncError {
    SyncError::permanent(format!("directories are nested more than {MAX_DEPTH} levels deep; remove or move them"))
}

/// Joins `directories`, starting with the root, and `name` into a relative path. The root's own path is ".".
pub(crate) fn join<'a>(directories: impl Iterator<Item = &'a [u8]>, name: &'a [u8]) -> Vec<u8> {
    let parts: Vec<_> = directories.chain([name]).filter(|part| !part.is_empty()).collect();
    if parts.is_empty() { b".".to_vec() } else { parts.join(&b'/') }
}

/// Calls `visit` with each name in a directory, in no particular order.
pub(crate) fn list(dir: &File, progress: &Progress, mut visit: impl FnMut(&[u8])) -> Result<()> {
    fs::seek(dir, SeekFrom::Start(0)).cannot("list the directory")?;
    let mut buffer = [MaybeUninit::uninit(); 16 << 10];
    let mut entries = RawDir::new(dir, &mut buffer);
    let mut count = 0;
    while let Some(entry) = entries.next() {
        progress.check()?;
        if matches!(entry, Err(Errno::NOENT)) {
            // The directory was removed.
            break;
        }
        let entry = entry.cannot("list the directory")?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            count += 1;
            visit(name);
        }
        if count > MAX_DIRECTORY_ENTRIES {
            let message = format!("the directory has more than {MAX_DIRECTORY_ENTRIES} entries; remove or move some");
            return Err(SyncError::permanent(message));
        }
    }
    Ok(())
}

impl Level {
    fn new(dir: File, name: Box<[u8]>, stat: Stat, listed: bool) -> Self {
        Self { dir, name, stat, batch: Vec::new(), batch_memory: 0, resume_at: listed.then(Box::default) }
    }

    /// Loads the next batch: as many names as fit in `budget` bytes, taken in byte order beginning at `start`.
    fn load(&mut self, start: &[u8], budget: usize, progress: &Progress) -> Result<()> {
        self.batch = Vec::new();
        let (mut names, mut memory) = (BinaryHeap::<Box<[u8]>>::new(), 0);
        let resume_at = &mut self.resume_at;
        list(&self.dir, progress, |name| {
            if name < start || resume_at.as_deref().is_some_and(|end| name >= end) {
                return;
            }
            memory += name.len() + NAME_OVERHEAD;
            names.push(name.into());
            while memory > budget
                && let Some(largest) = names.pop()
            {
                memory -= largest.len() + NAME_OVERHEAD;
                *resume_at = Some(largest);
            }
        })?;
        self.batch = names.into_vec();
        self.batch.sort_unstable_by(|a, b| b.cmp(a));
        // A name can be listed twice if it is removed and created again during the listing.
        self.batch.dedup();
        self.batch.retain(|name| self.resume_at.as_ref() != Some(name));
        self.batch_memory = memory;
        Ok(())
    }
}

impl<'a> Walk<'a> {
    pub(crate) fn new(root: &File, progress: &'a Progress) -> Result<Self> {
        let dir = open_dir(root, b".").cannot("open the directory")?;
        let stat = Stat::of(&dir)?;
        Ok(Self { levels: vec![Level::new(dir, Box::default(), stat, true)], progress })
    }

    /// Returns the innermost open directory. It must not be called after the last step.
    pub(crate) fn dir(&self) -> &File {
        &self.levels[self.levels.len() - 1].dir
    }

    /// Returns the number of open directories, including the root.
    pub(crate) fn depth(&self) -> usize {
        self.levels.len()
    }

    pub(crate) fn path(&self, name: &[u8]) -> Vec<u8> {
        join(self.levels.iter().map(|level| &*level.name), name)
    }

    pub(crate) fn next(&mut self) -> Result<Option<Step>> {
        loop {
            self.progress.check()?;
            let Some((level, ancestors)) = self.levels.split_last_mut() else { return Ok(None) };
            if let Some(name) = level.batch.pop() {
                let parent = level.stat;
                if let Some(step) = self.visit(&name, &parent).map_err(|error| error.at(&self.path(&name)))? {
                    return Ok(Some(step));
                }
            } else if let Some(start) = level.resume_at.take() {
                let used = ancestors.iter().map(|level| level.batch_memory).sum();
                let budget = (NAME_MEMORY.saturating_sub(used) / 2).max(MIN_BATCH_MEMORY);
                level.load(&start, budget, self.progress).map_err(|error| error.at(&self.path(b"")))?;
            } else {
                return Ok(self.levels.pop().map(|level| Step::Leave(level.name, level.stat, level.dir)));
            }
        }
    }

    /// Returns the step for an entry, or `None` for a file that is a mount point. A directory that is a mount point is
    /// entered, but its entries are not listed.
    fn visit(&mut self, name: &[u8], parent: &Stat) -> Result<Option<Step>> {
        let stat = match Stat::at(self.dir(), name) {
            Err(Errno::NOENT) => return Ok(Some(Step::Vanished(name.into()))),
            result => result.cannot("read the file's status")?,
        };
        if !stat.metadata.is_dir() {
            return Ok((!stat.is_mount_point(parent)).then(|| Step::Entry(name.into(), stat)));
        }
        if self.depth() > MAX_DEPTH {
            return Err(too_deep());
        }
        let dir = match open_dir(self.dir(), name) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(Some(Step::Vanished(name.into()))),
            result => result.cannot("open the directory")?,
        };
        let stat = Stat::of(&dir)?;
        self.levels.push(Level::new(dir, name.into(), stat, !stat.is_mount_point(parent)));
        Ok(Some(Step::Enter(name.into(), stat)))
    }
}
