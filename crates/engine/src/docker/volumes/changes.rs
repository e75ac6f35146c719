//! Tells from modification times whether the files of a directory have changed.
//!
//! A write updates the time of its file, and a creation, rename or deletion that of its directory. The time of the last
//! status change is ignored, because the entrypoints of databases run `chown` and `chmod` at each start.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the host's paths

use model::{DataChangeQuery, Timestamp};
use std::collections::BTreeSet;
use std::path::PathBuf;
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

/// Returns true if everything in and below the roots is older than `since`. Follows no symbolic link below a root.
fn is_older(roots: Vec<PathBuf>, since: SystemTime, deadline: Instant) -> io::Result<bool> {
    let mut directories = Vec::new();
    for root in roots {
        let found = fs::metadata(&root)?;
        if found.modified()? >= since {
            return Ok(false);
        }
        directories.extend(found.is_dir().then_some(root));
    }
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let entry = entry?;
            let found = entry.metadata()?;
            if found.modified()? >= since {
                return Ok(false);
            }
            directories.extend(found.is_dir().then(|| entry.path()));
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;
    use std::time::Duration;

    #[tokio::test]
    async fn content_and_names_count_but_permissions_do_not() {
        type Change = fn(&Path) -> io::Result<()>;
        let cases: [(Change, bool); 6] = [
            (|file| fs::read(file).map(drop), true),
            (|file| fs::set_permissions(file, fs::Permissions::from_mode(0o600)), true),
            (|file| fs::write(file, "18"), false),
            (|file| fs::remove_file(file), false),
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
