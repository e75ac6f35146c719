//! Tests of encrypted files and the key file on a real disk.
#![allow(clippy::disallowed_methods)] // inspects files directly, bypassing `Disk`

use bytes::Bytes;
use proptest::prelude::*;
use seams::Disk;
use seams::real::{FileDisk, OsRand};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_seal::{EncryptedDisk, Key, KeyFileLock, KeyId, KeyStore, LoadedKeyStore};
use tempfile::TempDir;

/// The files that stay unencrypted.
const CLEAR: &[&str] = &["certificates/public.crt"];
const MARKER: &[u8] = b"a known marker";

struct Fixture {
    dir: TempDir,
    keys: Arc<KeyStore>,
    disk: EncryptedDisk,
}

fn lock(generation: u64) -> KeyFileLock {
    KeyFileLock { generation, key: Key::generate(&OsRand) }
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

async fn load(dir: &Path) -> LoadedKeyStore {
    let loaded = KeyStore::load(Arc::new(FileDisk), Arc::new(OsRand), dir.join("data-keys")).await;
    loaded.expect("a valid key file").expect("the key file exists")
}

async fn open(dir: &Path) -> Arc<KeyStore> {
    match load(dir).await {
        LoadedKeyStore::Unlocked(keys) => keys,
        LoadedKeyStore::Locked(locked) => panic!("{locked:?}"),
    }
}

async fn setup() -> Fixture {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("data-keys");
    let keys = KeyStore::create(Arc::new(FileDisk), Arc::new(OsRand), path, None, at(7)).await.expect("a key file");
    let disk = EncryptedDisk::new(Arc::new(FileDisk), dir.path(), CLEAR, keys.keyring());
    Fixture { dir, keys, disk }
}

impl Fixture {
    async fn write(&self, name: &str, bytes: &'static [u8]) {
        self.disk
            .write_atomic(&self.dir.path().join(name), Bytes::from_static(bytes), 0o600)
            .await
            .expect("the write succeeds");
    }

    async fn read(&self, name: &str) -> std::io::Result<Option<Bytes>> {
        self.disk.read(&self.dir.path().join(name)).await
    }

    fn raw(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.dir.path().join(name)).expect("a file")
    }
}

fn contains_marker(bytes: &[u8]) -> bool {
    bytes.windows(MARKER.len()).any(|w| w == MARKER)
}

#[tokio::test]
async fn free_space_is_known() {
    let fixture = setup().await;
    assert!(fixture.disk.free_bytes(fixture.dir.path()).await.is_some());
}

// Promise: rest-moved
#[tokio::test]
async fn attack_25_file_is_encrypted_and_bound_to_its_path() {
    let fixture = setup().await;
    fixture.write("agent/one", MARKER).await;
    fixture.write("agent/two", b"").await;
    fixture.write("certificates/public.crt", MARKER).await;
    assert_eq!(fixture.read("agent/one").await.unwrap().unwrap(), MARKER);
    assert_eq!(fixture.read("agent/two").await.unwrap().unwrap(), Bytes::new());
    assert_eq!(fixture.read("agent/none").await.unwrap(), None);
    assert!(!contains_marker(&fixture.raw("agent/one")), "the marker is on the disk");
    assert!(contains_marker(&fixture.raw("certificates/public.crt")), "public files stay unencrypted");
    let mode = std::fs::metadata(fixture.dir.path().join("agent/one")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    std::fs::copy(fixture.dir.path().join("agent/one"), fixture.dir.path().join("agent/two")).unwrap();
    let message = fixture.read("agent/two").await.unwrap_err().to_string();
    assert!(message.contains("it failed authentication"), "{message}");
    std::fs::write(fixture.dir.path().join("agent/two"), "{}").unwrap();
    let message = fixture.read("agent/two").await.unwrap_err().to_string();
    assert!(message.contains("it is not encrypted"), "{message}");
}

#[tokio::test]
async fn files_outside_the_root_are_not_encrypted() {
    let (fixture, elsewhere) = (setup().await, tempfile::tempdir().unwrap());
    let path = elsewhere.path().join("file");
    fixture.disk.write_atomic(&path, Bytes::from_static(MARKER), 0o644).await.unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), MARKER);
    assert_eq!(fixture.disk.read(&path).await.unwrap().unwrap(), MARKER);
}

// Promise: rest-key-file
#[tokio::test]
async fn attack_25_key_file_is_private_and_lockable() {
    let fixture = setup().await;
    let path = fixture.dir.path().join("data-keys");
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    fixture.write("file", MARKER).await;

    let (first, second) = (lock(1), lock(2));
    assert!(fixture.keys.relock(Some(first.clone()), at(8)).await.unwrap());
    assert!(!fixture.keys.relock(Some(first.clone()), at(9)).await.unwrap(), "it is already locked with this key");
    assert!(fixture.keys.relock(Some(second.clone()), at(10)).await.unwrap());
    let LoadedKeyStore::Locked(locked) = load(fixture.dir.path()).await else { panic!("expected locked") };
    assert_eq!(locked.generation(), 2);
    assert_eq!(locked.unlock(&first.key).unwrap().unwrap_err().generation, 2, "the previous key no longer unlocks it");
    let keys = locked.unlock(&second.key).unwrap().unwrap();
    assert!(keys.is_locked_with(Some(&second)).await);

    // Each new lock added a data key. The file written earlier is still readable, because the older data keys are kept.
    let disk = EncryptedDisk::new(Arc::new(FileDisk), fixture.dir.path(), CLEAR, keys.keyring());
    assert_eq!(disk.read(&fixture.dir.path().join("file")).await.unwrap().unwrap(), MARKER);
    assert!(keys.relock(None, at(11)).await.unwrap());
    assert!(!open(fixture.dir.path()).await.is_locked().await);
}

// Promise: rest-data-keys
#[tokio::test]
async fn rotation_reencrypts_before_retiring_old_key() {
    let fixture = setup().await;
    for name in ["node.json", "agent/one", "raft/snapshots/9.snapshot", "raft/log/db", "certificates/public.crt"] {
        fixture.write(name, MARKER).await;
    }
    std::fs::write(fixture.dir.path().join("agent/one.tmp"), "left by a crash").unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(fixture.dir.path().join("api.sock")).unwrap();
    let first = fixture.keys.keyring().current();
    let second = fixture.keys.rotate(at(20)).await.unwrap();
    assert!(second > first && fixture.keys.keyring().has_older());
    assert_eq!(fixture.keys.current_since().await, at(20));
    // Simulate a restart during the rotation.
    assert!(open(fixture.dir.path()).await.keyring().has_older());

    let skip = [fixture.dir.path().join("raft/log")];
    assert_eq!(fixture.disk.reencrypt(&skip, &[]).await.unwrap(), 3);
    assert_eq!(fixture.disk.reencrypt(&skip, &[]).await.unwrap(), 0, "nothing is left to do");
    fixture.keys.retire_older(second).await.unwrap();
    let keys = open(fixture.dir.path()).await;
    assert_eq!((keys.keyring().current(), keys.keyring().has_older()), (second, false));
    for name in ["node.json", "agent/one", "raft/snapshots/9.snapshot"] {
        assert_eq!(fixture.read(name).await.unwrap().unwrap(), MARKER, "{name}");
    }
    let message = fixture.read("raft/log/db").await.unwrap_err().to_string();
    assert!(message.contains("data key 1, which this node does not have"), "{message}");
}

#[tokio::test]
async fn corrupt_file_fails_reencryption() {
    let fixture = setup().await;
    fixture.write("agent/one", MARKER).await;
    let mut corrupted = fixture.raw("agent/one");
    *corrupted.last_mut().unwrap() ^= 1;
    std::fs::write(fixture.dir.path().join("agent/one"), corrupted).unwrap();
    fixture.keys.rotate(at(20)).await.unwrap();
    assert!(fixture.disk.reencrypt(&[], &[]).await.is_err());
}

// Promise: rest-old-keys
#[tokio::test]
async fn corrupt_backup_does_not_block_reencryption() {
    let fixture = setup().await;
    for name in ["raft/snapshots/1.snapshot", "raft/snapshots/2.snapshot", "raft/snapshots/3.snapshot"] {
        fixture.write(name, MARKER).await;
    }
    let path = |n: u8| fixture.dir.path().join(format!("raft/snapshots/{n}.snapshot"));
    let mut corrupted = fixture.raw("raft/snapshots/2.snapshot");
    *corrupted.last_mut().unwrap() ^= 1;
    std::fs::write(path(2), &corrupted).unwrap();
    fixture.keys.rotate(at(20)).await.unwrap();
    let message = fixture.disk.reencrypt(&[], &[path(1)]).await.unwrap_err().to_string();
    assert!(message.contains("2.snapshot: it failed authentication"), "{message}");
    assert_eq!(
        fixture.disk.reencrypt(&[], &[path(1), path(2)]).await.unwrap(),
        1,
        "the first file was already re-encrypted"
    );
    assert_eq!(fixture.disk.reencrypt(&[], &[fixture.dir.path().join("raft/snapshots")]).await.unwrap(), 0);
    assert_eq!(fixture.raw("raft/snapshots/2.snapshot"), corrupted, "the corrupt file is unchanged");
    fixture.keys.retire_older(fixture.keys.keyring().current()).await.unwrap();
    for n in [1, 3] {
        assert_eq!(fixture.read(&format!("raft/snapshots/{n}.snapshot")).await.unwrap().unwrap(), MARKER);
    }
}

#[tokio::test]
async fn locking_works_at_the_key_limit() {
    let fixture = setup().await;
    let mut made = 1;
    let error = loop {
        match fixture.keys.rotate(at(made)).await {
            Ok(id) => {
                made += 1;
                assert_eq!(id, KeyId(made as u32));
            }
            Err(e) => break e,
        }
    };
    assert_eq!(made, 16);
    assert!(error.to_string().contains("has not removed the old keys"), "{error}");
    assert!(fixture.keys.relock(Some(lock(1)), at(99)).await.unwrap());
    assert!(matches!(load(fixture.dir.path()).await, LoadedKeyStore::Locked(_)));
}

#[tokio::test]
async fn corrupt_key_file_error_suggests_a_fix() {
    let fixture = setup().await;
    std::fs::write(fixture.keys.path(), "{}").unwrap();
    let message =
        KeyStore::load(Arc::new(FileDisk), Arc::new(OsRand), fixture.keys.path().to_owned()).await.err().unwrap();
    let message = message.to_string();
    assert!(message.contains("data-keys") && message.contains("restore the file"), "{message}");
}

// Promise: rest-key-file
#[tokio::test]
async fn failed_write_forces_the_next_write() {
    let fixture = setup().await;
    let lock = lock(1);
    let crashing = CrashingDisk { writes_left: 0.into(), last_write_persists: true };
    let loaded = KeyStore::load(Arc::new(crashing), Arc::new(OsRand), fixture.dir.path().join("data-keys")).await;
    let Ok(Some(LoadedKeyStore::Unlocked(keys))) = loaded else { panic!("expected unlocked") };
    keys.relock(Some(lock.clone()), at(8)).await.expect_err("the write reports failure but is persisted");
    assert!(matches!(load(fixture.dir.path()).await, LoadedKeyStore::Locked(_)));
    assert!(!keys.is_locked_with(None).await && !keys.is_locked_with(Some(&lock)).await, "the lock state is unknown");
    assert!(keys.relock(None, at(9)).await.is_err(), "relock must attempt a write while the state is unknown");
}

/// An operation on the key store or the disk.
#[derive(Debug, Clone)]
enum KeyOperation {
    Write(u8),
    Rotate,
    Relock(bool),
    Retire,
    Restart,
}

fn any_operation() -> impl Strategy<Value = KeyOperation> {
    prop_oneof![
        (0..4_u8).prop_map(KeyOperation::Write),
        Just(KeyOperation::Rotate),
        any::<bool>().prop_map(KeyOperation::Relock),
        Just(KeyOperation::Retire),
        Just(KeyOperation::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    /// The latest content of every file stays readable after any sequence of key changes and restarts.
    // Promise: rest-key-file
    #[test]
    fn key_changes_never_lose_a_file(operations in prop::collection::vec(any_operation(), 1..25)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut fixture = setup().await;
            let mut unlock: Option<KeyFileLock> = None;
            let mut written: std::collections::BTreeMap<String, Bytes> = Default::default();
            for (n, operation) in operations.into_iter().enumerate() {
                match operation {
                    KeyOperation::Write(file) => {
                        let (name, bytes) = (format!("agent/{file}"), Bytes::from(format!("content {n}")));
                        fixture.disk.write_atomic(&fixture.dir.path().join(&name), bytes.clone(), 0o600).await.unwrap();
                        written.insert(name, bytes);
                    }
                    KeyOperation::Rotate => drop(fixture.keys.rotate(at(n as u64)).await),
                    KeyOperation::Relock(on) => {
                        unlock = on.then(|| lock(n as u64));
                        fixture.keys.relock(unlock.clone(), at(n as u64)).await.unwrap();
                    }
                    KeyOperation::Retire => {
                        let keep = fixture.keys.keyring().current();
                        fixture.disk.reencrypt(&[], &[]).await.unwrap();
                        fixture.keys.retire_older(keep).await.unwrap();
                    }
                    KeyOperation::Restart => {
                        fixture.keys = match (load(fixture.dir.path()).await, &unlock) {
                            (LoadedKeyStore::Unlocked(keys), None) => keys,
                            (LoadedKeyStore::Locked(locked), Some(lock)) => locked.unlock(&lock.key).unwrap().unwrap(),
                            _ => panic!("the lock state differs from the requested one"),
                        };
                        fixture.disk = EncryptedDisk::new(Arc::new(FileDisk), fixture.dir.path(), CLEAR, fixture.keys.keyring());
                    }
                }
                for (name, bytes) in &written {
                    assert_eq!(&fixture.read(name).await.unwrap().unwrap(), bytes);
                }
            }
        });
    }
}

/// A disk that fails after `writes_left` writes. The first failing write is still persisted if `last_write_persists` is
/// set.
struct CrashingDisk {
    writes_left: std::sync::atomic::AtomicI64,
    last_write_persists: bool,
}

impl CrashingDisk {
    fn consume_write(&self) -> std::io::Result<bool> {
        match self.writes_left.fetch_sub(1, std::sync::atomic::Ordering::Relaxed) {
            n if n > 0 => Ok(true),
            0 if self.last_write_persists => Ok(false),
            _ => Err(std::io::Error::other("the power is cut")),
        }
    }

    async fn write(&self, write: impl Future<Output = std::io::Result<()>>) -> std::io::Result<()> {
        let survives = self.consume_write()?;
        write.await?;
        survives.then_some(()).ok_or_else(|| std::io::Error::other("the power is cut"))
    }
}

#[async_trait::async_trait]
impl Disk for CrashingDisk {
    async fn read(&self, path: &Path) -> std::io::Result<Option<Bytes>> {
        FileDisk.read(path).await
    }
    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> std::io::Result<()> {
        self.write(FileDisk.write_atomic(path, bytes, mode)).await
    }
    async fn remove(&self, path: &Path) -> std::io::Result<()> {
        self.write(FileDisk.remove(path)).await
    }
    async fn list(&self, dir: &Path) -> std::io::Result<Vec<std::path::PathBuf>> {
        FileDisk.list(dir).await
    }
    async fn create_dir(&self, dir: &Path) -> std::io::Result<()> {
        FileDisk.create_dir(dir).await
    }
    async fn remove_dir(&self, dir: &Path) -> std::io::Result<()> {
        FileDisk.remove_dir(dir).await
    }
}

/// Locks the key file, rotates the data key, re-encrypts all files and retires the old key, on a disk that may fail
/// midway.
async fn rotate_and_reencrypt(
    dir: &Path,
    disk: CrashingDisk,
    lock: &KeyFileLock,
) -> Result<(), Box<dyn std::error::Error>> {
    let disk = Arc::new(disk);
    let loaded = KeyStore::load(disk.clone(), Arc::new(OsRand), dir.join("data-keys")).await?;
    let Some(LoadedKeyStore::Unlocked(keys)) = loaded else { panic!("expected unlocked") };
    let sealed = EncryptedDisk::new(disk, dir, CLEAR, keys.keyring());
    keys.relock(Some(lock.clone()), at(50)).await?;
    keys.rotate(at(51)).await?;
    sealed.write_atomic(&dir.join("agent/one"), Bytes::from_static(MARKER), 0o600).await?;
    sealed.reencrypt(&[], &[]).await?;
    keys.retire_older(keys.keyring().current()).await?;
    Ok(())
}

// Promise: rest-key-file
#[tokio::test]
async fn power_loss_during_rotation_loses_nothing() {
    let mut completed = false;
    for (n, last_write_persists) in (0..40).flat_map(|n| [(n, false), (n, true)]) {
        let (fixture, lock) = (setup().await, lock(1));
        for name in ["node.json", "agent/one", "raft/snapshots/9.snapshot"] {
            fixture.write(name, MARKER).await;
        }
        let crashing = CrashingDisk { writes_left: n.into(), last_write_persists };
        completed |= rotate_and_reencrypt(fixture.dir.path(), crashing, &lock).await.is_ok();
        let keys = match load(fixture.dir.path()).await {
            LoadedKeyStore::Unlocked(keys) => keys,
            LoadedKeyStore::Locked(locked) => locked.unlock(&lock.key).unwrap().unwrap(),
        };
        let disk = EncryptedDisk::new(Arc::new(FileDisk), fixture.dir.path(), CLEAR, keys.keyring());
        // Finish the rotation, as the next start would. The files must be readable both before and after.
        for _ in 0..2 {
            for name in ["node.json", "agent/one", "raft/snapshots/9.snapshot"] {
                assert_eq!(disk.read(&fixture.dir.path().join(name)).await.unwrap().unwrap(), MARKER, "{n} {name}");
            }
            disk.reencrypt(&[], &[]).await.unwrap();
            keys.retire_older(keys.keyring().current()).await.unwrap();
        }
    }
    assert!(completed, "no run completed");
}
