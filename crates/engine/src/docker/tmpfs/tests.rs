//! Tests of storing secrets and configs on a tmpfs. An `attack_N` prefix refers to attack N in
//! `docs/internals/security.md`.

use super::*;
use crate::DockerOptions;
use model::Data;
use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary run directory on `/dev/shm`. Dropping it unmounts and removes its contents.
struct RunDir {
    base: PathBuf,
    files: TmpfsFiles,
}

impl RunDir {
    fn new() -> RunDir {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let base = PathBuf::from(format!("/dev/shm/swarmlite-test-{}-{number}", std::process::id()));
        let files = TmpfsFiles::new(&base);
        RunDir { base, files }
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        let _not_mounted = rustix::mount::unmount(self.base.join("n1"), UnmountFlags::DETACH);
        fs::remove_dir_all(&self.base).unwrap_or_else(|e| eprintln!("failed to remove {}: {e}", self.base.display()));
    }
}

fn file_set(owner: &str) -> FileSetId {
    FileSetId::new("n1", owner).unwrap()
}

fn file(path: &str, mode: u32, text: &str) -> HostFile {
    let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    HostFile { path: path.into(), uid, gid, mode, is_directory: false, data: Data::of_secret(text.as_bytes()).ok() }
}

fn mode(path: impl AsRef<Path>) -> u32 {
    fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
}

fn inode(path: impl AsRef<Path>) -> u64 {
    fs::symlink_metadata(path).unwrap().ino()
}

// Promise: secret-memory
#[tokio::test]
async fn attack_24_files_are_in_memory_with_strict_modes() {
    let run = RunDir::new();
    let files = [
        file("/run/secrets/key", 0o400, "one"),
        file("/run/secrets/a/b/c", 0o444, "two"),
        file("/etc/conf", 0o640, "three"),
    ];
    let mounts = run.files.put(&file_set("t1"), &files).await.unwrap();
    let dir = run.base.join("n1/t1");
    let at = |p: &str| dir.join(p).display().to_string();
    let mount = |source: &str, target: &str| FileMount { source: at(source), target: target.into() };
    assert_eq!(mounts, [mount("secrets", "/run/secrets"), mount("files/2", "/etc/conf")]);
    assert!(is_in_memory(&dir).unwrap() && is_in_memory(Path::new(&at("secrets/key"))).unwrap());
    for (path, expected, text) in
        [("secrets/key", 0o400, "one"), ("secrets/a/b/c", 0o444, "two"), ("files/2", 0o640, "three")]
    {
        assert_eq!((mode(at(path)), fs::read_to_string(at(path)).unwrap().as_str()), (expected, text));
    }
    // On the host, only the daemon's user can enter the directories. In the container, the secrets directory is
    // readable and each file has its own mode.
    assert_eq!([mode(run.base.join("n1")), mode(&dir), mode(at("files"))], [0o700; 3]);
    assert_eq!([mode(at("secrets")), mode(at("secrets/a/b"))], [0o755; 2]);
    assert!(!dir.join("new").exists());
    if rustix::process::getuid().is_root() {
        let options = rustix::fs::statvfs(run.base.join("n1")).unwrap().f_flag;
        let required_flags = rustix::fs::StatVfsMountFlags::NOSUID | rustix::fs::StatVfsMountFlags::NODEV;
        assert!(options.contains(required_flags), "{options:?}");
        assert!(!options.contains(rustix::fs::StatVfsMountFlags::NOEXEC), "a config may be a script");
    }
}

/// A node's first tasks may start concurrently, but only one may mount the shared tmpfs. A second mount would hide the
/// files in the first.
// Promise: secret-memory
#[test]
fn attack_24_concurrent_tasks_share_one_mount() {
    for _ in 0..50 {
        let run = RunDir::new();
        let start = std::sync::Barrier::new(4);
        std::thread::scope(|scope| {
            for n in 0..4 {
                let (files, start) = (&run.files, &start);
                scope.spawn(move || {
                    start.wait();
                    files.put_blocking(&file_set(&format!("t{n}")), &[file("/run/secrets/key", 0o400, "one")]).unwrap();
                });
            }
        });
        let space = run.base.join("n1");
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let here = mounts.lines().filter(|l| l.split(' ').nth(4).is_some_and(|at| Path::new(at) == space)).count();
        assert!(here <= 1, "{here} mounts at {}", space.display());
        let owners = fs::read_dir(&space).unwrap().count();
        assert_eq!(owners, 4, "every task's files are visible");
    }
}

// Promise: secret-files
#[tokio::test]
async fn file_owners_are_offset_by_container_root() {
    let run = RunDir::new();
    let ours = file("/etc/conf", 0o400, "one");
    // Only root can change a file's owner.
    let root = if ours.uid == 0 {
        ContainerRoot { uid: 1000, gid: 2000 }
    } else {
        ContainerRoot { uid: ours.uid, gid: ours.gid }
    };
    let engine = DockerEngine::new(&DockerOptions { host: "/nowhere".into(), ..DockerOptions::default() }).unwrap();
    *engine.root.lock() = Some(root);
    let files = TmpfsFiles { engine: Some(engine), ..run.files.clone() };
    files.put(&file_set("t1"), &[HostFile { uid: 0, gid: 0, ..ours }]).await.unwrap();
    let found = fs::symlink_metadata(run.base.join("n1/t1/files/0")).unwrap();
    assert_eq!((found.uid(), found.gid()), (root.uid, root.gid));
}

// Promise: secret-signal
#[tokio::test]
#[ignore = "requires root"]
async fn put_keeps_unchanged_files_and_updates_changed() {
    let run = RunDir::new();
    let t1 = file_set("t1");
    let first = [file("/run/secrets/key", 0o400, "one"), file("/etc/conf", 0o444, "two, and long")];
    run.files.put(&t1, &first).await.unwrap();
    let (secret, single) = (run.base.join("n1/t1/secrets/key"), run.base.join("n1/t1/files/1"));
    let before = (inode(&secret), inode(&single));
    run.files.put(&t1, &first).await.unwrap();
    let kept = first.clone().map(|f| HostFile { data: None, ..f });
    run.files.put(&t1, &kept).await.unwrap();
    assert_eq!((inode(&secret), inode(&single)), before);
    // A bind-mounted file keeps its inode. A file in a mounted directory is replaced.
    run.files.put(&t1, &[file("/run/secrets/key", 0o440, "uno"), file("/etc/conf", 0o444, "due")]).await.unwrap();
    assert_eq!(
        (fs::read_to_string(&secret).unwrap(), fs::read_to_string(&single).unwrap()),
        ("uno".into(), "due".into())
    );
    assert_eq!((mode(&secret), inode(&single)), (0o440, before.1));
    // A missing file cannot be restored without its data.
    fs::remove_file(&secret).unwrap();
    let error = run.files.put(&t1, &kept).await.unwrap_err().to_string();
    assert!(error.ends_with("this node has no copy of that secret or config to restore it from"), "{error}");
}

#[tokio::test]
async fn file_sets_are_listed_removed_and_cleared() {
    let run = RunDir::new();
    assert_eq!(run.files.list("n1").await.unwrap(), Vec::<String>::new());
    assert_eq!(run.files.note(&file_set("t1")).await.unwrap(), None);
    run.files.remove(&file_set("t1")).await.unwrap();
    for owner in ["t2", "t1"] {
        run.files.put(&file_set(owner), &[file("/run/secrets/key", 0o400, "one")]).await.unwrap();
    }
    run.files.set_note(&file_set("t1"), "v1").await.unwrap();
    assert_eq!(run.files.note(&file_set("t1")).await.unwrap().as_deref(), Some("v1"));
    // A restarted daemon finds the existing files.
    let again = TmpfsFiles::new(&run.base);
    assert_eq!(again.list("n1").await.unwrap(), ["t1", "t2"]);
    again.put(&file_set("t1"), &[file("/run/secrets/key", 0o400, "one")]).await.unwrap();
    assert_eq!(again.list("n1").await.unwrap(), ["t1", "t2"]);
    again.remove(&file_set("t1")).await.unwrap();
    assert_eq!(again.list("n1").await.unwrap(), ["t2"]);
    again.clear("n1").await.unwrap();
    assert!(!run.base.join("n1").exists());
    again.clear("n1").await.unwrap();
}

// Promise: secret-target
#[tokio::test]
async fn attack_23_symlinks_and_invalid_names_are_rejected() {
    let run = RunDir::new();
    let t1 = file_set("t1");
    run.files.put(&t1, &[file("/etc/conf", 0o444, "one")]).await.unwrap();
    let victim = run.base.join("victim");
    fs::write(&victim, "untouched").unwrap();
    let (single, scratch) = (run.base.join("n1/t1/files/0"), run.base.join("n1/t1/new"));
    fs::remove_file(&single).unwrap();
    symlink(&victim, &single).unwrap();
    assert!(run.files.put(&t1, &[file("/etc/conf", 0o444, "two")]).await.is_err());
    symlink(&victim, &scratch).unwrap();
    assert!(run.files.put(&t1, &[file("/run/secrets/key", 0o444, "two")]).await.is_err());
    symlink("/etc", run.base.join("n1/t1/secrets/dir")).unwrap();
    let error = run.files.put(&t1, &[file("/run/secrets/dir/passwd", 0o444, "two")]).await.unwrap_err();
    assert!(error.to_string().contains("is not a directory"), "{error}");
    assert_eq!(fs::read_to_string(&victim).unwrap(), "untouched");
    for bad in ["", "..", ".", "a/b", "A", "/", "a\0", "x".repeat(65).as_str()] {
        assert!(FileSetId::new(bad, "t1").is_err() && FileSetId::new("n1", bad).is_err(), "{bad:?}");
        assert!(run.files.list(bad).await.is_err() && run.files.clear(bad).await.is_err(), "{bad:?}");
    }
}

// Promise: secret-engine
#[tokio::test]
async fn remote_engine_rejects_files_with_clear_error() {
    let none = RemoteEngineFiles { endpoint: "tcp://10.0.0.9:2375".into() };
    let error = none.put(&file_set("t1"), &[file("/run/secrets/key", 0o400, "one")]).await.unwrap_err();
    assert!(
        matches!(&error, EngineError::Rejected(message) if message.contains("tcp://10.0.0.9:2375 may be on another host"))
    );
    assert_eq!((none.list("n1").await, none.clear("n1").await), (Ok(Vec::new()), Ok(())));
}

#[tokio::test]
async fn secret_in_a_directory_named_files_is_replaced_atomically() {
    let run = RunDir::new();
    let path = run.base.join("n1/t1/secrets/files/key");
    run.files.put(&file_set("t1"), &[file("/run/secrets/files/key", 0o600, "old")]).await.unwrap();
    let reader = fs::File::open(&path).unwrap();
    run.files.put(&file_set("t1"), &[file("/run/secrets/files/key", 0o600, "new")]).await.unwrap();
    assert_eq!(io::read_to_string(reader).unwrap(), "old");
    assert_eq!(fs::read_to_string(path).unwrap(), "new");
}

#[tokio::test]
#[ignore = "requires root"]
async fn files_get_the_selinux_label_of_their_container_and_keep_it() {
    const CONTAINER: &[u8] = b"system_u:object_r:container_file_t:s0:c1,c2\0";
    let run = RunDir::new();
    let files = |text| [file("/run/secrets/a/b", 0o444, text), file("/etc/c", 0o444, text)];
    let mounts = run.files.put(&file_set("t1"), &files("old")).await.unwrap();
    let others = run.files.put(&file_set("t2"), &files("old")).await.unwrap();
    let mut sources: Vec<String> = mounts.iter().map(|mount| mount.source.clone()).collect();
    sources.extend([&run.base, &run.base.join("n1")].map(|dir| dir.display().to_string()));
    run.files.label(&sources, CONTAINER);
    run.files.put(&file_set("t1"), &files("new")).await.unwrap();
    let is_labeled = |path: &str| label_of(Path::new(path)).as_deref() == Some(CONTAINER);
    let secrets = &mounts[0].source;
    assert!(
        [secrets, &format!("{secrets}/a"), &format!("{secrets}/a/b"), &mounts[1].source].map(|p| is_labeled(p))
            == [true; 4]
    );
    assert!(!others.iter().any(|mount| is_labeled(&mount.source)));
}
