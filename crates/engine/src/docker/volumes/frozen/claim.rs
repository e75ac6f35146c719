//! The directories in which frozen backups keep their temporary files. All functions block.
//!
//! A backup locks its directories. One without a lock is therefore abandoned, even if several daemons share the engine.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

use crate::docker::volumes::directories::{create_private, failed, remove_tree};
use model::VolumeFailure;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The parent of all claims, in the engine's root directory. The engine would take a directory in `volumes` for a volume,
/// and the modification time of a volume's own directory tells when its data was replaced.
pub(super) const AREA: &str = "swarmlite-backups";

static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The content of a claim.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// Copies of volumes.
    Copies,
    /// An empty file for each container that the backup may have paused, named after its ID.
    Paused,
}

/// A locked directory. Dropping it abandons the directory.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) path: PathBuf,
    _lock: File,
}

fn lock(dir: &Path, operation: FlockOperation) -> io::Result<File> {
    let file = File::open(dir)?;
    flock(&file, operation)?;
    Ok(file)
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

// === impl Kind, Claim ===

impl Kind {
    fn prefix(self) -> &'static str {
        match self {
            Kind::Copies => "copies-",
            Kind::Paused => "paused-",
        }
    }
}

impl Claim {
    /// Creates an empty directory.
    pub(super) fn create(area: &Path, kind: Kind) -> Result<Claim, VolumeFailure> {
        create_private(area)?;
        // This keeps a search from finding the directory before it is locked.
        let _area = lock(area, FlockOperation::LockExclusive).map_err(failed("lock", area))?;
        loop {
            let number = LAST_NUMBER.fetch_add(1, Ordering::Relaxed);
            let path = area.join(format!("{}{}-{number}", kind.prefix(), std::process::id()));
            match fs::create_dir(&path).and_then(|()| lock(&path, FlockOperation::LockExclusive)) {
                Ok(lock) => return Ok(Claim { path, _lock: lock }),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(failed("create", &path)(error)),
            }
        }
    }

    /// Takes over the abandoned directories of one kind.
    pub(super) fn abandoned(area: &Path, kind: Kind) -> Result<Vec<Claim>, VolumeFailure> {
        let _area = match lock(area, FlockOperation::LockExclusive) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            locked => locked.map_err(failed("lock", area))?,
        };
        let all = names(area).map_err(failed("list", area))?;
        let paths = all.iter().filter(|name| name.starts_with(kind.prefix())).map(|name| area.join(name));
        let claim = |path: PathBuf| {
            let lock = lock(&path, FlockOperation::NonBlockingLockExclusive).ok()?;
            // Its owner may have removed it just before releasing the lock.
            path.exists().then_some(Claim { path, _lock: lock })
        };
        Ok(paths.filter_map(claim).collect())
    }

    /// Creates an empty file.
    pub(super) fn add(&self, name: &str) -> Result<(), VolumeFailure> {
        File::create(self.path.join(name)).map(drop).map_err(failed("write to", &self.path))
    }

    pub(super) fn entries(&self) -> Result<Vec<String>, VolumeFailure> {
        names(&self.path).map_err(failed("list", &self.path))
    }

    pub(super) fn remove(&self) -> Result<(), VolumeFailure> {
        remove_tree(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dropped_claim_is_abandoned() {
        let root = tempfile::tempdir().unwrap();
        let area = root.path().join(AREA);
        let abandoned = |kind| Claim::abandoned(&area, kind).unwrap();
        assert!(abandoned(Kind::Paused).is_empty());
        let (_held, dropped) =
            (Claim::create(&area, Kind::Paused).unwrap(), Claim::create(&area, Kind::Paused).unwrap());
        dropped.add("abc").unwrap();
        // A process that another test is starting would keep the lock after the file is closed.
        flock(&dropped._lock, FlockOperation::Unlock).unwrap();
        assert!(abandoned(Kind::Copies).is_empty());
        let found: Vec<_> = abandoned(Kind::Paused).iter().map(|claim| claim.entries().unwrap()).collect();
        assert_eq!(found, [["abc"]]);
    }
}
