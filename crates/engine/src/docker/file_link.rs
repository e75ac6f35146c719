//! Creates the directory with which a volume takes over a single file (see [`crate::linked_file`]).
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

use crate::linked_file::directory_of;
use model::FILE_SUBPATH;
use model::VolumeFailure;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The file that has the inode number of the host's file at the time of the link.
const SOURCE_NAME: &str = "swarmlite-source";
/// The file that has the time of the host file's last status change before the link, in nanoseconds since 1970.
const CHANGED_NAME: &str = "swarmlite-changed";

/// Held during a link, because the tasks that share a volume start concurrently.
static LINK_LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// Links the file into its directory, and returns that directory.
pub(super) fn link(file: &str) -> Result<String, VolumeFailure> {
    let _guard = LINK_LOCK.lock();
    let linked = fs::canonicalize(file).and_then(|real| {
        let directory = directory_of(&real.to_string_lossy());
        link_into(&real, Path::new(&directory)).map(|()| directory)
    });
    linked.map_err(|error| {
        VolumeFailure::permanent(format!(
            "cannot create a hard link beside the file: {error}; move the file to a writable file system that has hard \
             links, or mount its absolute path"
        ))
    })
}

fn link_into(file: &Path, directory: &Path) -> io::Result<()> {
    let parent = directory.parent().unwrap_or(directory);
    if let Err(error) = fs::create_dir(directory)
        && !directory.symlink_metadata().is_ok_and(|found| found.is_dir())
    {
        return Err(error);
    }
    // The project's owner must be able to delete the project. Some file systems have no owners.
    let owner = parent.metadata()?;
    _ = lchown(directory, Some(owner.uid()), Some(owner.gid()));
    let (link, source, inode) = (directory.join(FILE_SUBPATH), directory.join(SOURCE_NAME), file.metadata()?.ino());
    let is_recorded = fs::read_to_string(&source).is_ok_and(|recorded| recorded == inode.to_string());
    match link.symlink_metadata() {
        // The link has another inode if a deployment has updated a tracked file.
        Ok(_) if is_recorded => return Ok(()),
        Ok(found) if found.ino() == inode => {}
        // A user has replaced the file. Like a bind mount, the next container gets the new one. The old one is kept,
        // because this may be its last name.
        Ok(_) => {
            let mut names = (1..).map(|number| directory.join(format!("{FILE_SUBPATH}.{number}")));
            fs::rename(&link, names.find(|name| name.symlink_metadata().is_err()).unwrap_or_default())?;
            hard_link(file, directory)?;
        }
        Err(error) if error.kind() == ErrorKind::NotFound => hard_link(file, directory)?,
        Err(error) => return Err(error),
    }
    replace(&directory.join(".gitignore"), "*\n")?;
    replace(&source, &inode.to_string())?;
    [directory, parent].into_iter().try_for_each(|path| File::open(path)?.sync_all())
}

fn hard_link(file: &Path, directory: &Path) -> io::Result<()> {
    replace(&directory.join(CHANGED_NAME), &status_time(&file.metadata()?).as_nanos().to_string())?;
    fs::hard_link(file, directory.join(FILE_SUBPATH))
}

/// Returns the time of a file's last status change. Its link into `directory` does not count, because a takeover would
/// otherwise find the file changed since Compose's container stopped.
pub(super) fn changed_at(file: &fs::Metadata, directory: Option<&Path>) -> SystemTime {
    let changed = UNIX_EPOCH + status_time(file);
    let before_link = |directory: &Path| {
        let linked_at = directory.join(SOURCE_NAME).symlink_metadata().ok()?.modified().ok()?;
        let nanos = fs::read_to_string(directory.join(CHANGED_NAME)).ok()?.parse().ok()?;
        (changed <= linked_at).then(|| UNIX_EPOCH + Duration::from_nanos(nanos))
    };
    directory.and_then(before_link).unwrap_or(changed)
}

/// Writes a new file, so that a symbolic link in its place is not followed.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let _absent = fs::remove_file(path);
    let mut file = File::create_new(path)?;
    io::Write::write_all(&mut file, text.as_bytes())?;
    file.sync_all()
}

/// Returns the time of a file's last status change, since 1970.
pub(super) fn status_time(file: &fs::Metadata) -> Duration {
    Duration::new(file.ctime().try_into().unwrap_or(0), file.ctime_nsec().try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_follows_the_file_and_loses_no_version() {
        let project = tempfile::tempdir().unwrap();
        let file = project.path().canonicalize().unwrap().join("app.db").display().to_string();
        let read = |path: &str| fs::read_to_string(path).unwrap();
        let swap = |path: &str, text: &str| {
            fs::write(project.path().join("new"), text).unwrap();
            fs::rename(project.path().join("new"), path).unwrap();
        };
        fs::write(&file, "compose").unwrap();
        let written_at = changed_at(&fs::metadata(&file).unwrap(), None);
        let directory = link(&file).unwrap();
        assert_eq!(changed_at(&fs::metadata(&file).unwrap(), Some(directory.as_ref())), written_at);
        assert_eq!(crate::linked_file::file_of(&directory).as_ref(), Some(&file));
        let inner = format!("{directory}/{FILE_SUBPATH}");
        assert_eq!(read(&inner), "compose");
        fs::write(&inner, "task").unwrap();
        assert_eq!(read(&file), "task");

        swap(&file, "user");
        link(&file).unwrap();
        assert_eq!([read(&inner), read(&format!("{inner}.1"))], ["user", "task"]);

        swap(&inner, "delivered");
        link(&file).unwrap();
        assert_eq!(read(&inner), "delivered");
    }
}
