//! The fence: a file that is used to detect data loss in the Raft log's sled database. It records how many votes have
//! been written and which index the log has reached.
//!
//! After a power cut, sled can lose all its data and still open without an error. A member that has lost its stored
//! vote may vote twice in one term. A member that has lost entries may help elect a leader that lacks them. To prevent
//! both, the log refuses to open if its vote count or last index is lower than the value in the fence.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Lower bounds for the log's vote count and last index. The log had reached both when the fence was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Fence {
    /// The number of votes written so far.
    pub votes: u64,
    /// The index of the last entry that the log is known to have held, even if it was purged later. Zero if there was
    /// none.
    pub floor: u64,
}

/// The fence file.
#[derive(Debug)]
pub(super) struct FenceFile {
    dir: PathBuf,
}

const NAME: &str = "FENCE";
const FORMAT: &str = "swarmlite-raft-fence-1";

// === impl FenceFile ===

impl FenceFile {
    pub(super) fn new(dir: &Path) -> FenceFile {
        FenceFile { dir: dir.to_owned() }
    }

    /// Reads the fence, or returns `None` if there is none. A damaged file is `InvalidData`.
    pub(super) fn read(&self) -> io::Result<Option<Fence>> {
        let text = match fs::read_to_string(self.dir.join(NAME)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        parse(&text)
            .map(Some)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the integrity check file (FENCE) is damaged"))
    }

    /// Durably replaces the fence.
    pub(super) fn write(&self, fence: Fence) -> io::Result<()> {
        let tmp = self.dir.join("FENCE.tmp");
        let mut file = File::create(&tmp)?;
        file.write_all(serialize(fence).as_bytes())?;
        file.sync_all()?;
        fs::rename(&tmp, self.dir.join(NAME))?;
        File::open(&self.dir)?.sync_all()
    }
}

fn serialize(fence: Fence) -> String {
    let body = format!("{FORMAT} votes={} floor={}", fence.votes, fence.floor);
    format!("{body} crc32c={:08x}\n", crc32c::crc32c(body.as_bytes()))
}

fn parse(text: &str) -> Option<Fence> {
    let (body, crc) = text.trim_end().rsplit_once(" crc32c=")?;
    if u32::from_str_radix(crc, 16).ok()? != crc32c::crc32c(body.as_bytes()) {
        return None;
    }
    let (votes, floor) = body.strip_prefix(FORMAT)?.strip_prefix(" votes=")?.split_once(" floor=")?;
    Some(Fence { votes: votes.parse().ok()?, floor: floor.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_round_trips_and_detects_damage() {
        let fence = Fence { votes: 3, floor: 4096 };
        let text = serialize(fence);
        assert_eq!(parse(&text), Some(fence));
        assert_eq!(parse(""), None);
        assert_eq!(parse(&text.replace("4096", "4097")), None);
        assert_eq!(parse(&text[..text.len() - 4]), None);
    }

    #[test]
    fn write_replaces_the_fence() {
        let dir = tempfile::tempdir().unwrap();
        let file = FenceFile::new(dir.path());
        assert_eq!(file.read().unwrap(), None);
        for votes in 1..3 {
            file.write(Fence { votes, floor: 9 }).unwrap();
            assert_eq!(file.read().unwrap(), Some(Fence { votes, floor: 9 }));
        }
    }
}
