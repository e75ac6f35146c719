//! The temporary copies of one backup's volumes. Each is identified by the position of its volume in the backup.

use super::claim::{Claim, Kind};
use crate::VolumeWork;
use crate::docker::companions::saved;
use crate::docker::volumes::directories::{create_private, disk_space, failed};
use crate::docker::volumes::replacement::FILE_ENTRY;
use crate::docker::volumes::threads::{blocking, sync_failure};
use model::VolumeFailure;
use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use volume_sync::{Pass, Summary};

/// The maximum number of passes before a freeze.
const LIVE_PASSES_MAX: usize = 3;
/// If a pass copies at most this many bytes, another one would not shorten the freeze.
const SMALL_PASS_BYTES: u64 = 16 << 20;
/// A pass that takes at most this long needs no other to tell how long the final one will take.
const QUICK_PASS: Duration = Duration::from_millis(200);
/// The interval at which the free space is measured during a pass.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);

/// The copies. If they are dropped without [`Copies::remove`], [`remove_abandoned`] deletes them.
pub(super) struct Copies {
    /// Each thread holds the lock, so that it waits for the end of a canceled one.
    claim: Arc<Mutex<Claim>>,
    path: PathBuf,
    /// The free space below which a pass fails.
    floor_bytes: u64,
    work: VolumeWork,
}

/// Deletes the copies of interrupted backups.
pub(super) async fn remove_abandoned(area: &Path) -> Result<(), VolumeFailure> {
    let area = area.to_owned();
    let remove = move |_: &_| Claim::abandoned(&area, Kind::Copies)?.iter().try_for_each(Claim::remove);
    blocking(&VolumeWork::default(), remove).await
}

/// Copies a host path that is a file. It counts no bytes, because every pass copies all of it.
#[allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes
fn copy_file(source: &Path, target: &Path, pass: Pass) -> Result<Summary, VolumeFailure> {
    let version = |own: &std::fs::Metadata| (own.ino(), own.len(), own.ctime(), own.ctime_nsec());
    let copy = || {
        let before = source.metadata()?;
        if !before.is_file() {
            return Err(std::io::Error::other("it is neither a file nor a directory"));
        }
        std::fs::copy(source, target)?;
        std::os::unix::fs::chown(target, Some(before.uid()), Some(before.gid()))?;
        File::open(target)?.set_modified(before.modified()?)?;
        Ok(pass == Pass::Live || version(&source.metadata()?) == version(&before))
    };
    if copy().map_err(failed("copy", source))? {
        Ok(Summary::default())
    } else {
        Err(VolumeFailure::transient("the file has changed"))
    }
}

impl Copies {
    pub(super) async fn create(area: &Path, floor_bytes: u64, work: &VolumeWork) -> Result<Copies, VolumeFailure> {
        let area = area.to_owned();
        let claim = blocking(work, move |_| Claim::create(&area, Kind::Copies)).await?;
        Ok(Copies { path: claim.path.clone(), claim: Arc::new(Mutex::new(claim)), floor_bytes, work: work.clone() })
    }

    /// Returns the directory of a copy.
    pub(super) fn data(&self, position: usize) -> PathBuf {
        self.path.join(format!("{position}.data"))
    }

    /// Returns the place for the companions of a copy's single file.
    pub(super) fn archive(&self, position: usize) -> PathBuf {
        self.path.join(format!("{position}.tar"))
    }

    /// Copies a volume that is in use, until little is left for the final pass. Returns the duration of the last pass.
    pub(super) async fn approach(&self, position: usize, source: &Path) -> Result<Duration, VolumeFailure> {
        let mut time = Duration::ZERO;
        for pass in 0..LIVE_PASSES_MAX {
            // A pass begins with a flush, which the final one omits. Doing that first keeps it out of the measurement.
            let own = source.to_owned();
            blocking(&self.work, move |_| Ok(sync_file_system(&own))).await?;
            let since = Instant::now();
            let bytes = self.update(position, source, Pass::Live).await?.bytes;
            time = since.elapsed();
            if bytes <= SMALL_PASS_BYTES && (pass > 0 || time <= QUICK_PASS) {
                break;
            }
        }
        Ok(time)
    }

    /// Runs one pass. A failure that is not retryable means that the
    /// volume cannot be copied.
    pub(super) async fn update(&self, position: usize, source: &Path, pass: Pass) -> Result<Summary, VolumeFailure> {
        let (claim, source) = (Arc::clone(&self.claim), source.to_owned());
        let (data, index) = (self.data(position), self.path.join(format!("{position}.index")));
        let copy = blocking(&self.work, move |progress| {
            let _claim = claim.lock();
            create_private(&data)?;
            if !source.is_dir() {
                return copy_file(&source, &data.join(FILE_ENTRY), pass);
            }
            volume_sync::copy(&source, &data, &index, pass, progress).map_err(|error| sync_failure(&error))
        });
        tokio::select! {
            biased;
            summary = copy => summary,
            () = self.space_runs_out() => Err(VolumeFailure::permanent("it would fill the disk")),
        }
    }

    /// Returns once the copies endanger the other users of their disk.
    pub(super) async fn space_runs_out(&self) {
        loop {
            tokio::time::sleep(SPACE_INTERVAL).await;
            let path = self.path.clone();
            let disk = blocking(&VolumeWork::default(), move |_| Ok(disk_space(&path))).await;
            if disk.ok().flatten().is_some_and(|disk| disk.free_bytes < self.floor_bytes) {
                return;
            }
        }
    }

    /// Replaces the companions in a finished copy with those in [`Copies::archive`], or with none.
    pub(super) async fn install_companions(&self, position: usize, has_archive: bool) -> Result<(), VolumeFailure> {
        let (file, archive) = (self.data(position).join(model::FILE_SUBPATH), self.archive(position));
        let install = move |_: &_| {
            saved::install(&file, has_archive.then_some(archive.as_path()))
                .map_err(failed("add the companions of", &file))
        };
        blocking(&self.work, install).await
    }

    pub(super) async fn remove(self) -> Result<(), VolumeFailure> {
        let claim = self.claim;
        blocking(&self.work, move |_| claim.lock().remove()).await
    }
}

#[allow(clippy::disallowed_methods)] // the directory is the engine's, which the simulation never has
fn sync_file_system(dir: &Path) -> bool {
    File::open(dir).is_ok_and(|file| rustix::fs::syncfs(file).is_ok())
}
