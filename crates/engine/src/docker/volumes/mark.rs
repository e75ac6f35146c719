//! Stores a volume's [mark](model::Volume::marks) in a file beside its `_data`, where containers do not see it, and
//! where a snapshot of the disk includes it. The mark of a host directory is an extended attribute, for the same reasons.

#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the marks

use super::directories::failed;
use super::threads::blocking;
use crate::VolumeWork;
use crate::docker::{DockerEngine, Endpoint};
use model::{Timestamp, VolumeFailure, VolumeName};
use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const MARK_FILE: &str = "swarmlite-mark";
/// Only a process with `CAP_SYS_ADMIN` sees an attribute of this namespace.
const MARK_ATTRIBUTE: &str = "trusted.swarmlite.mark";

/// Returns the path of the mark, if the volume is a local one that this process can see.
async fn path(engine: &DockerEngine, name: &VolumeName) -> Result<Option<PathBuf>, VolumeFailure> {
    if matches!(engine.endpoint, Endpoint::Tcp(_)) || engine.find_engine_dirs().await?.is_empty() {
        return Ok(None);
    }
    let volume = engine.inspect_volume(name).await?.filter(|volume| volume.driver == "local");
    Ok(volume.map(|volume| Path::new(&volume.mountpoint).with_file_name(MARK_FILE)))
}

/// Without the file, the time of its directory counts, which is usually that of the volume's creation. A snapshot from
/// before the first mark is then noticed too, whereas a volume that a user has created again is not older.
pub(super) async fn read(engine: &DockerEngine, name: &VolumeName) -> Result<Option<Timestamp>, VolumeFailure> {
    let Some(path) = path(engine, name).await? else { return Ok(None) };
    blocking(&VolumeWork::default(), move |_| match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let modified = fs::metadata(path.with_file_name("")).and_then(|directory| directory.modified()).ok();
            Ok(modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map(Timestamp::from_unix))
        }
        text => Ok(text.map_err(failed("read", &path))?.trim().parse().ok().map(Timestamp)),
    })
    .await
}

/// On a full disk, the directory's time becomes the mark, because an outdated file would look like a restored disk.
pub(super) async fn write(engine: &DockerEngine, name: &VolumeName, mark: Timestamp) -> Result<(), VolumeFailure> {
    let Some(path) = path(engine, name).await? else { return Ok(()) };
    blocking(&VolumeWork::default(), move |_| {
        let (new, text) = (path.with_extension("new"), mark.0.to_string());
        // The directory's time tells `companions::mounted` when the data was exchanged, so a mark must not change it. The
        // mark is shorter than a sector, so no crash tears it.
        let overwrite = || {
            let file = File::options().write(true).open(&path)?;
            file.write_all_at(text.as_bytes(), 0).and_then(|()| file.sync_data())
        };
        if fs::read_to_string(&path).is_ok_and(|old| old == text || old.len() == text.len() && overwrite().is_ok()) {
            return Ok(());
        }
        let directory = File::open(path.with_file_name("")).map_err(failed("open the directory of", &path))?;
        let exchanged_at = directory.metadata().and_then(|own| own.modified());
        let written =
            File::create(&new).and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
        let stored = written
            .and_then(|()| fs::rename(&new, &path))
            .and_then(|()| directory.set_modified(exchanged_at?))
            .or_else(|_| {
                _ = fs::remove_file(&path);
                directory.set_modified(UNIX_EPOCH + Duration::from_nanos(mark.0))
            });
        stored.and_then(|()| directory.sync_all()).map_err(failed("write", &path))
    })
    .await
}

pub(super) async fn read_of_path(path: &str) -> Option<Timestamp> {
    let (path, work) = (path.to_owned(), VolumeWork::default());
    let read = blocking(&work, move |_| {
        let mut value = [0; 8];
        Ok((getxattr(path, MARK_ATTRIBUTE, &mut value) == Ok(8)).then_some(Timestamp(u64::from_be_bytes(value))))
    });
    read.await.ok().flatten()
}

/// A failure leaves no mark, because an outdated one would look like a restored disk.
pub(super) async fn write_of_path(path: &str, mark: Timestamp) {
    let (path, work) = (path.to_owned(), VolumeWork::default());
    let write = blocking(&work, move |_| {
        // The trailing dot fails for a single file, whose mark an editor would drop.
        let Ok(directory) = File::open(format!("{path}/.")) else { return Ok(()) };
        if fsetxattr(&directory, MARK_ATTRIBUTE, &mark.0.to_be_bytes(), XattrFlags::empty()).is_err() {
            _ = fremovexattr(&directory, MARK_ATTRIBUTE);
        }
        directory.sync_all().map_err(failed("write the mark of", Path::new(&path)))
    });
    if let Err(error) = write.await {
        tracing::warn!("{error}");
    }
}
