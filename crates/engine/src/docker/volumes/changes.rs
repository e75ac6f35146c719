//! Tells from modification times whether the files of a directory have changed.
//!
//! Only regular files count, if they were written or renamed. A database that fails to start still runs `chown`, creates
//! directories and sockets, and creates and deletes its lock file, none of which affects an earlier version.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the host's paths

use crate::docker::file_link::status_time;
use model::{DataChangeQuery, Timestamp};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};
use tokio::sync::{Semaphore, oneshot};

/// Limits the threads, which never end on a hung disk.
static SEARCHES: Semaphore = Semaphore::const_new(16);

/// See [`crate::Host::are_unchanged_since`].
pub(super) async fn are_unchanged(paths: &BTreeSet<String>, since: Timestamp) -> bool {
    let (roots, since) = (Vec::from_iter(paths.iter().map(PathBuf::from)), UNIX_EPOCH + since.since(Timestamp(0)));
    let deadline = Instant::now() + DataChangeQuery::TIMEOUT;
    let search = async {
        let (permit, (done, result)) = (SEARCHES.acquire().await.ok()?, oneshot::channel());
        let run = move || {
            _ = done.send(is_older(roots, since, deadline));
            drop(permit);
        };
        std::thread::Builder::new().name("swarmlite-changes".into()).spawn(run).ok()?;
        result.await.ok()?.inspect_err(|error| tracing::info!("cannot tell whether data has changed: {error}")).ok()
    };
    tokio::time::timeout(DataChangeQuery::TIMEOUT, search).await == Ok(Some(true))
}

/// Returns true if the files in and below the roots are older than `since`. Follows no symbolic link below a root.
fn is_older(roots: Vec<PathBuf>, since: SystemTime, deadline: Instant) -> io::Result<bool> {
    let mut directories = Vec::new();
    for root in roots {
        let found = fs::metadata(&root)?;
        if is_changed(&root, &found, since, false)? {
            return Ok(false);
        }
        directories.extend(found.is_dir().then_some(root));
    }
    while let Some(directory) = directories.pop() {
        let has_other_names = fs::metadata(&directory)?.modified()? >= since;
        for entry in fs::read_dir(directory)? {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let entry = entry?;
            let (path, found) = (entry.path(), entry.metadata()?);
            if is_changed(&path, &found, since, has_other_names)? {
                return Ok(false);
            }
            directories.extend(found.is_dir().then_some(path));
        }
    }
    Ok(true)
}

/// A rename updates the time of the file's status, and the modification time of its directory (`has_other_names`).
fn is_changed(path: &Path, found: &fs::Metadata, since: SystemTime, has_other_names: bool) -> io::Result<bool> {
    if !found.is_file() || path.extension().is_some_and(|ending| ending == "pid" || ending == "lock") {
        return Ok(false);
    }
    Ok(found.modified()? >= since || has_other_names && UNIX_EPOCH + status_time(found) >= since)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    #[tokio::test]
    async fn content_and_names_count_but_permissions_and_locks_do_not() {
        type Change = fn(&Path) -> io::Result<()>;
        let cases: [(Change, bool); 7] = [
            (|file| fs::read(file).map(drop), true),
            (|file| fs::set_permissions(file, fs::Permissions::from_mode(0o600)), true),
            (|file| fs::write(file, "18"), false),
            (|file| fs::create_dir(file.parent().unwrap().with_file_name("18")), true),
            (|file| fs::write(file.parent().unwrap().with_file_name("postmaster.pid"), "1"), true),
            (|file| fs::rename(file, file.with_extension("old")), false),
            (|file| fs::remove_dir_all(file.ancestors().nth(2).unwrap()), false),
        ];
        for (at, (change, expected)) in cases.into_iter().enumerate() {
            let root = tempfile::tempdir().unwrap();
            let file = root.path().join("base/PG_VERSION");
            fs::create_dir(file.parent().unwrap()).unwrap();
            fs::write(&file, "17").unwrap();
            for path in file.ancestors().take(3) {
                fs::File::open(path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1000)).unwrap();
            }
            change(&file).unwrap();
            let (paths, since) = ([root.path().display().to_string()].into(), Duration::from_secs(2000));
            assert_eq!(are_unchanged(&paths, Timestamp::from_unix(since)).await, expected, "case {at}");
        }
    }
}
