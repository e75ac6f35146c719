//! Looks at arbitrary paths of the host.
//!
//! A system call on a dead network mount never returns. Each probe therefore has a thread of its own, outside the
//! blocking pool, and a later probe of the same path waits for that thread instead of starting another.

#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the host's paths

use futures::future::{FutureExt as _, Shared};
use model::FoundData;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Maximum number of threads, including hung ones.
const MAX_THREADS: usize = 512;
/// A tree with more entries than this counts as data, even if they are all directories.
const MAX_ENTRIES: usize = 2000;
/// The most mount points that are reported below one path.
const MAX_MOUNT_POINTS: usize = 32;
/// The entries that Git users and `mkfs` put into directories that are otherwise empty.
const PLACEHOLDERS: [&str; 4] = ["lost+found", ".gitkeep", ".gitignore", ".keep"];
/// The types of file systems that several hosts can mount, without the prefix `fuse.`.
const SHARED_TYPES: [&str; 20] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "smbfs",
    "ceph",
    "ceph-fuse",
    "glusterfs",
    "lustre",
    "gfs2",
    "ocfs2",
    "gpfs",
    "beegfs",
    "afs",
    "sshfs",
    "s3fs",
    "rclone",
    "juicefs",
    "seaweedfs",
    "gcsfuse",
];

type Outcome = Shared<oneshot::Receiver<Probe>>;

/// The probes in progress, by the arguments of [`probe`].
static RUNNING: Mutex<BTreeMap<(String, bool), Outcome>> = Mutex::new(BTreeMap::new());

/// A path as this process sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Probe {
    Missing,
    Unreadable,
    /// The path without symbolic links, and its content.
    Found(PathBuf, FoundData),
}

/// The mount points of this process, each with whether its file system is shared between hosts.
#[derive(Debug, Default)]
pub(super) struct MountTable(BTreeMap<PathBuf, bool>);

/// Probes a path. Returns `None` if there is no result by the deadline.
pub(super) async fn run(path: &str, reads_content: bool, deadline: Instant) -> Option<Probe> {
    let outcome = start((path.to_owned(), reads_content))?;
    timeout_at(deadline, outcome).await.ok()?.ok()
}

fn start(key: (String, bool)) -> Option<Outcome> {
    let mut running = RUNNING.lock();
    if running.contains_key(&key) || running.len() >= MAX_THREADS {
        return running.get(&key).cloned();
    }
    let ((done, outcome), own) = (oneshot::channel(), key.clone());
    let work = move || {
        let found = probe(Path::new(&own.0), own.1);
        RUNNING.lock().remove(&own);
        // All callers may have given up.
        let _ = done.send(found);
    };
    std::thread::Builder::new().name("swarmlite-probe".into()).spawn(work).ok()?;
    Some(running.entry(key).or_insert(outcome.shared()).clone())
}

fn probe(path: &Path, reads_content: bool) -> Probe {
    let found = fs::canonicalize(path).and_then(|resolved| {
        let content = if reads_content { content(&resolved)? } else { FoundData::default() };
        Ok(Probe::Found(resolved, content))
    });
    found.unwrap_or_else(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Probe::Missing,
        _ => Probe::Unreadable,
    })
}

fn content(path: &Path) -> io::Result<FoundData> {
    let metadata = fs::metadata(path)?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    Ok(FoundData {
        has_data: !metadata.is_dir() || has_files(path).unwrap_or(true),
        is_file: !metadata.is_dir(),
        identity: boot.map(|boot| format!("{}-{}-{}", boot.trim(), metadata.dev(), metadata.ino())),
        ..FoundData::default()
    })
}

fn has_files(root: &Path) -> io::Result<bool> {
    let (mut pending, mut count) = (VecDeque::from([root.to_owned()]), 0);
    while let Some(directory) = pending.pop_front() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if PLACEHOLDERS.iter().any(|name| entry.file_name() == *name) {
                continue;
            }
            count += 1;
            if count > MAX_ENTRIES || !entry.file_type()?.is_dir() {
                return Ok(true);
            }
            pending.push_back(entry.path());
        }
    }
    Ok(false)
}

// === impl MountTable ===

impl MountTable {
    /// Reads the kernel's table, which does not contact the file systems.
    pub(super) async fn read() -> MountTable {
        let bytes = seams::spawn_blocking(|| fs::read("/proc/self/mounts").unwrap_or_default()).await;
        MountTable::parse(&String::from_utf8_lossy(&bytes.unwrap_or_default()))
    }

    fn parse(text: &str) -> MountTable {
        let mut table = BTreeMap::new();
        for mut fields in text.lines().map(|line| line.split(' ')) {
            if let (Some(path), Some(kind)) = (fields.nth(1), fields.next()) {
                let is_shared = SHARED_TYPES.contains(&kind.trim_start_matches("fuse."));
                table.insert(path.replace("\\040", " ").into(), is_shared);
            }
        }
        MountTable(table)
    }

    pub(super) fn is_shared(&self, path: &Path) -> bool {
        path.ancestors().find_map(|ancestor| self.0.get(ancestor)) == Some(&true)
    }

    /// Returns the mount points below a directory, relative to it.
    pub(super) fn below(&self, directory: &Path) -> Vec<String> {
        let inner = self.0.keys().filter_map(|point| point.strip_prefix(directory).ok()?.to_str());
        inner.filter(|rest| !rest.is_empty()).take(MAX_MOUNT_POINTS).map(str::to_owned).collect()
    }

    /// Returns true if the path is on another mount than the root directory.
    pub(super) fn is_mounted(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| ancestor.parent().is_some() && self.0.contains_key(ancestor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_real_files_are_data() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for file in ["data/a/b/.gitkeep", "data/.gitignore", "data/lost+found/1"] {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), "x").unwrap();
        }
        assert!(!content(&at("data")).unwrap().has_data);
        fs::write(at("data/a/b/rows"), "").unwrap();
        assert!(content(&at("data")).unwrap().has_data);
        assert!(content(&at("data/a/b/rows")).unwrap().is_file);
        std::os::unix::fs::symlink("data", at("link")).unwrap();
        assert_eq!(probe(&at("link/"), true), probe(&at("data"), true));
        assert_eq!(probe(&at("data/a/b/rows/below"), true), Probe::Missing);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_probe_is_not_repeated() {
        let (_hung, outcome) = oneshot::channel();
        RUNNING.lock().insert(("/hung".into(), true), outcome.shared());
        assert_eq!(run("/hung", true, Instant::now() + std::time::Duration::from_secs(1)).await, None);
        assert!(RUNNING.lock().remove(&("/hung".to_owned(), true)).is_some());
    }

    #[test]
    fn innermost_mount_decides_whether_a_path_is_shared() {
        let table = MountTable::parse("a / ext4\nb /n autofs\nc /n nfs4\nd /n/own xfs\ne /my\\040files fuse.sshfs");
        let shared = ["/srv", "/n/db", "/n/own/db", "/new", "/my files"].map(|path| table.is_shared(Path::new(path)));
        assert_eq!(shared, [false, true, false, false, true]);
        assert_eq!(table.below(Path::new("/n")), ["own"]);
        assert!(table.below(Path::new("/n/own")).is_empty());
    }
}
