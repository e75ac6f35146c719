//! Detects hard links during a directory walk, so that a file with several names is processed only once.

use std::collections::BTreeMap;

use crate::error::{Result, SyncError};
use crate::metadata::Stat;

/// The maximum number of files in a [`LinkTable`]. A full table takes about 16 MB.
const MAX_FILES: usize = if cfg!(test) { 500 } else { 250_000 };

/// Tracks files with several hard links. A file is added when the walk visits its first link, and removed when the walk
/// visits its last link.
#[derive(Default)]
pub(crate) struct LinkTable {
    /// Maps (device, inode number) to (the `value` passed to `insert`, the number of unvisited links).
    files: BTreeMap<(u64, u64), (u64, u32)>,
}

impl LinkTable {
    /// Counts one more hard link to the file as visited, and returns the value that `insert` stored for the file.
    pub(crate) fn find(&mut self, stat: &Stat) -> Option<u64> {
        if stat.links < 2 {
            return None;
        }
        let (value, remaining) = self.files.get_mut(&stat.id)?;
        let value = *value;
        *remaining -= 1;
        if *remaining == 0 {
            self.files.remove(&stat.id);
        }
        Some(value)
    }

    /// Records the first visit to a file, if the file has more than one hard link.
    pub(crate) fn insert(&mut self, stat: &Stat, value: u64) -> Result<()> {
        if stat.links < 2 {
            return Ok(());
        }
        if self.files.len() >= MAX_FILES {
            return Err(SyncError::permanent(format!(
                "the volume has more than {MAX_FILES} files with hard links; remove some, or use a backup and a restore"
            )));
        }
        self.files.insert(stat.id, (value, stat.links - 1));
        Ok(())
    }
}
